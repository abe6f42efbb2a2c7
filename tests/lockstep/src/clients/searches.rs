//! `FT.SEARCH` and `FT.AGGREGATE` through any nodes, while other clients write the documents.
//!
//! Two indexes last for the whole run, and searchers build and drop further ones. In the end each node answers queries
//! between two scans. Not here: the writes (`documents`), and the commands and replies of queries (`queries`).

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::client::{self, Client, timed_final_reads};
use super::documents::{DocumentWriter, read_fields};
use super::queries::{CreatedIndex, PlannedQuery, QueryForm};
use crate::judges::Violation;
use crate::judges::documents::{DocumentHistory, DocumentKey, DocumentWrite};
use crate::judges::searches::{AnsweredQuery, ReadAtRest, judge_at_rest};
use crate::model::time::MILLI;
use crate::scenario::EvictedKeys;
use crate::stage::{Connection, Reply, Request, Stage};

/// A query asks all shards, which costs much CPU time.
const DEEPEST_PIPELINE: usize = 2;
/// Some twenty keys of this size fill a node that evicts.
const BALLAST_BYTES: usize = 100_000;

#[derive(Default)]
struct SearchRecord {
    /// The indexes that nobody drops.
    indexes: Vec<CreatedIndex>,
    pipelines: Vec<Vec<DocumentWrite>>,
    queries: Vec<AnsweredQuery>,
}

/// For the summary, which thus shows whether errors have left anything to judge.
#[derive(Debug)]
enum SearchCount {
    JudgedQuery,
    QueryAtRest,
}

pub(super) async fn run(stage: &Rc<Stage>) {
    let record = Rc::<RefCell<SearchRecord>>::default();
    let writers = client::start(stage, "documents", &record, write);
    let mut client = Client::new(stage, "indexes");
    (client.expects_errors, client.is_restless) = (true, false);
    let indexes = create_both(&mut client).await;
    record.borrow_mut().indexes = indexes;
    client::start(stage, "searches", &record, search).await;
    writers.await;

    let SearchRecord { mut indexes, pipelines, queries } = record.take();
    let history = DocumentHistory::of(&pipelines, stage.scenario.evicted_keys(), &stage.excuses.borrow());
    for query in queries {
        stage.history.borrow_mut().count(SearchCount::JudgedQuery);
        stage.report(query.judge(&history).err());
    }

    let before = scan(stage, &history).await;
    let mut client = Client::new(stage, "queries at rest");
    (client.expects_errors, client.is_restless) = (true, false);
    // These get their documents from a walk, and the others have followed the writes.
    indexes.extend(create_both(&mut client).await);
    let (nodes, mut queries) = (stage.serving.borrow().clone(), Vec::new());
    for node in nodes {
        queries.extend(ask_at_rest(&mut client, node, &indexes).await);
    }
    queries.iter().for_each(|_| stage.history.borrow_mut().count(SearchCount::QueryAtRest));
    let after = scan(stage, &history).await;
    let scans = before.into_iter().zip(after.into_values()).map(|((key, before), after)| (key, [before, after]));
    stage.report(judge_at_rest(history, &scans.collect(), &queries).err());
}

/// Returns an index of hashes and one of JSON documents.
async fn create_both(client: &mut Client) -> Vec<CreatedIndex> {
    let mut indexes = Vec::new();
    while indexes.len() < 2 {
        match CreatedIndex::create(client, indexes.len() == 1).await {
            Some(index) => indexes.push(index),
            None => client.stage.simulation.sleep(100 * MILLI).await,
        }
    }
    indexes
}

async fn write(mut client: Client, record: &RefCell<SearchRecord>) {
    client.expects_errors = true;
    let (mut writer, evicts) =
        (DocumentWriter::new(&client), client.stage.scenario.evicted_keys() != EvictedKeys::None);
    while client.goes_on().await {
        let writes = writer.send_pipeline(&mut client).await;
        record.borrow_mut().pipelines.push(writes);
        // No query comes sooner after an acknowledgement than one of the writer.
        let indexes = record.borrow().indexes.clone();
        if !indexes.is_empty() && client.chance.one_in(4) {
            ask(&mut client, &indexes, record).await;
        }
        if evicts && client.chance.one_in(2) {
            add_ballast(&mut client).await;
        }
    }
}

async fn add_ballast(client: &mut Client) {
    let id = client.stage.next_id();
    let key = format!("searched:ballast:{id}");
    let request = Request::multi(id, [format!("SETRANGE {key} {BALLAST_BYTES} x"), format!("EXPIRE {key} 86400")]);
    let exchange = client.send(&[request]).await.remove(0);
    client.judge_error(&exchange, None);
}

async fn search(mut client: Client, record: &RefCell<SearchRecord>) {
    client.expects_errors = true;
    let mut own: Option<CreatedIndex> = None;
    while client.goes_on().await {
        if client.chance.one_in(12) {
            if let Some(index) = own.take() {
                index.remove(&mut client).await;
            } else {
                let is_json = client.chance.one_in(2);
                own = CreatedIndex::create(&mut client, is_json).await;
            }
        }
        let indexes = Vec::from_iter(record.borrow().indexes.iter().copied().chain(own));
        ask(&mut client, &indexes, record).await;
    }
}

async fn ask(client: &mut Client, indexes: &[CreatedIndex], record: &RefCell<SearchRecord>) {
    let (mut plans, mut requests) = (Vec::new(), Vec::new());
    for id in client.next_ids().into_iter().take(DEEPEST_PIPELINE) {
        let plan = PlannedQuery::draw(client.chance.pick(indexes), &mut client.chance);
        requests.push(plan.request(id));
        plans.push(plan);
    }
    let exchanges = client.send(&requests).await;
    record.borrow_mut().queries.extend(plans.iter().zip(&exchanges).filter_map(|(plan, it)| plan.conclude(client, it)));
}

/// A query for keys alone shows what the index has, even where the node could not load the document.
async fn ask_at_rest(client: &mut Client, node: usize, indexes: &[CreatedIndex]) -> Vec<AnsweredQuery> {
    let Some(mut connection) = Connection::open(&client.stage, node).await else {
        return client.stage.give_up(Violation::new("progress", format!("node {node} takes no client"), [])).await;
    };
    connection.expects_errors = true;
    let mut queries = Vec::new();
    for &index in indexes {
        let whole = [QueryForm::Keys, QueryForm::Documents].map(|form| PlannedQuery::new(index, form));
        for plan in whole.into_iter().chain([(); 2].map(|()| PlannedQuery::draw(index, &mut client.chance))) {
            let exchange = connection.send(&[plan.request(client.stage.next_id())]).await.remove(0);
            queries.extend(plan.conclude(client, &exchange));
        }
    }
    queries
}

/// Waits until all is quiet, and reads each key that a client has tried to write.
async fn scan(stage: &Rc<Stage>, history: &DocumentHistory) -> BTreeMap<DocumentKey, ReadAtRest> {
    let read = |key: DocumentKey| format!("{} {key}", if key.is_json { "JSON.GET" } else { "HGETALL" });
    let mut documents = BTreeMap::new();
    for (key, (attempt, reply)) in history.keys().zip(timed_final_reads(stage, history.keys().map(read)).await) {
        let pairs = match reply {
            Reply::Nil => Vec::new(),
            Reply::List(pairs) => pairs,
            document => vec![Reply::Text("$".into()), document],
        };
        let Some(fields) = read_fields(&pairs) else {
            return stage
                .give_up(Violation::new("model", format!("no client has written {key} so"), [attempt.id]))
                .await;
        };
        documents.insert(key, ReadAtRest { attempt, fields: (!pairs.is_empty()).then_some(fields) });
    }
    documents
}
