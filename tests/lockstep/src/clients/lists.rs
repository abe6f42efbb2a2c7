//! Pipelines of transactions that append their ids to a few shared lists, and read the lengths of others.
//!
//! A transaction is a plain command, an `MGET`, a `MULTI` with or without `WATCH`, or a script that may leave keys
//! undeclared. Most lists are kept in strings, and some share a hash tag. New lists keep replacing the oldest ones.

use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;

use gridkv_judge::list_requests::{ID_DIGITS, ListKey, ListRequest};
use gridkv_judge::lists::{ListOutcome, ListTransaction};

use super::client::{self, Client, final_reads};
use crate::judges::excuses::is_of_fault;
use crate::judges::pipelines::{self, SentPipeline, SentRequest};
use crate::judges::{Fate, Violation};
use crate::options::Demand;
use crate::stage::{Exchange, Reply, Request, Stage};

/// Of each so many lists, the first ones share a hash tag, and all but the last are kept in strings.
const GROUP: u64 = 5;
const TAGGED: u64 = 3;
const PIPELINES_PER_GROUP: u64 = 64;
/// A pipeline of so many bytes fits the window of any link. A word takes at most so many more.
const WHOLE_BYTES: usize = 7 << 10;
const FRAMING: usize = 12;

struct ListRecord {
    /// So many lists are in use at a time.
    width: u64,
    pipelines: Vec<SentPipeline>,
}

impl ListRecord {
    fn lists_in_use(&self) -> Range<u64> {
        let first = self.pipelines.len() as u64 / PIPELINES_PER_GROUP * GROUP;
        first..first + self.width
    }
}

fn key_of(list: u64) -> ListKey {
    let name = if list % GROUP < TAGGED { format!("list:{{{}}}{list}", list / GROUP) } else { format!("list:{list}") };
    ListKey { name, is_string: list % GROUP < GROUP - 1 }
}

pub(super) async fn run(stage: &Rc<Stage>) {
    let width = stage.chance("width of lists").pick(&[1, 1, 2, 5]) * GROUP;
    let record = Rc::new(RefCell::new(ListRecord { width, pipelines: Vec::new() }));
    let readers = client::start(stage, "readers", &record, async |client, record| work(client, record, true).await);
    client::start(stage, "lists", &record, async |client, record| work(client, record, false).await).await;
    readers.await;

    let read =
        |ListKey { name, is_string }| if is_string { format!("GET {name}") } else { format!("LRANGE {name} 0 -1") };
    let count = record.borrow().lists_in_use().end;
    let replies = final_reads(stage, (0..count).map(key_of).map(read)).await;
    let lists = (0..).zip(replies.iter().map(ids_in)).collect();
    stage.report(pipelines::judge(&record.borrow().pipelines, &lists));
}

/// Anything but an id becomes 0, which no transaction has.
fn ids_in(reply: &Reply) -> Vec<u64> {
    let pieces = reply.items().iter().filter_map(Reply::text).flat_map(|text| text.as_bytes().chunks(ID_DIGITS));
    pieces.map(|digits| String::from_utf8_lossy(digits).parse().unwrap_or(0)).collect()
}

async fn work(mut client: Client, record: &RefCell<ListRecord>, only_reads: bool) {
    let asks_for_order = client.chance.one_in(5);
    client.greeting.extend(asks_for_order.then(|| "CLIENT ORDERED on".into()));
    let mut rules = client.stage.scenario.promises(asks_for_order);
    rules.extend(&client.stage.options.demand);
    let provokes_one_in = if client.stage.options.demand.is_empty() { 3 * u64::from(rules.len() > 1) } else { 1 };
    let watch_one_in = client.chance.pick(&[8, 8, 1]);
    while client.goes_on().await {
        // Plain commands for several cores are the first to overtake each other.
        let provokes = client.chance.one_in(provokes_one_in) && !client.chance.one_in(4);
        let plain_one_in = if provokes { 1 } else { client.chance.pick(&[1, 2, 2, 0]) };
        // Requests for one shard run side by side, while those over several shards wait for each other.
        let mut lists = record.borrow().lists_in_use();
        if !provokes && client.chance.one_in(2) {
            let first = client.chance.between(lists.start, lists.end - 1) / GROUP * GROUP;
            lists = first..first + TAGGED;
        }
        let mut plans = Vec::new();
        for id in client.next_ids() {
            let draw = |range: Range<u64>| client.chance.between(range.start, range.end - 1);
            let mut plan = ListRequest::draw(id, lists.clone(), key_of, draw);
            if client.chance.one_in(plain_one_in) {
                plan.steps = [client.chance.pick(&Vec::from_iter(plan.steps))].into();
            }
            plan.steps.values_mut().for_each(|appends| *appends &= !only_reads);
            plans.push(plan);
        }
        let (mut rules, mut are_plain) = (rules.clone(), vec![false; plans.len()]);
        let exchanges = if !provokes && client.chance.one_in(watch_one_in) {
            Vec::from_iter(send_watched(&mut client, &plans[0]).await)
        } else {
            let requests = Vec::from_iter(plans.iter().map(|plan| request(&mut client, plan)));
            are_plain =
                requests.iter().map(|it| matches!(&it.commands[..], [one] if !one.starts_with("EVAL"))).collect();
            let words = requests.iter().flat_map(|it| &it.commands).flat_map(|it| it.split(' '));
            let is_whole = words.map(|word| word.len() + FRAMING).sum::<usize>() <= WHOLE_BYTES;
            rules.retain(|rule| *rule != Demand::NoGaps || is_whole);
            client.send(&requests).await
        };
        let is_paused = exchanges.iter().any(|it| it.attempt.sent < client.stage.excuses.borrow().paused_until);
        rules.retain(|rule| *rule != Demand::NoGaps || !is_paused);
        let sent = |((plan, exchange), is_plain)| sent_request(&client, plan, exchange, is_plain);
        let requests = plans.iter().zip(&exchanges).zip(are_plain).map(sent).collect();
        record.borrow_mut().pipelines.push(SentPipeline { rules, requests });
    }
}

fn names(plan: &ListRequest) -> String {
    Vec::from_iter(plan.steps.keys().map(|list| key_of(*list).name)).join(" ")
}

fn request(client: &mut Client, plan: &ListRequest) -> Request {
    let (id, only_reads) = (plan.id, plan.steps.values().all(|appends| !appends));
    let reads_strings = only_reads && plan.steps.keys().all(|list| key_of(*list).is_string);
    match client.chance.below(if plan.steps.len() == 1 { 16 } else { 8 }) {
        0 if only_reads => Request::single(id, plan.as_script(client.chance.below(4)).replacen("EVAL", "EVAL_RO", 1)),
        0 | 1 => Request::single(id, plan.as_script(client.chance.below(6))),
        2 => Request::multi(id, plan.commands()),
        3..8 if reads_strings => Request::single(id, format!("MGET {}", names(plan))),
        8..14 if reads_strings => Request::single(id, format!("GET {}", names(plan))),
        _ => Request { id, commands: plan.as_transaction() },
    }
}

/// Watches the lists and reads their lengths. If `EXEC` then runs the transaction, it must find the same lengths.
async fn send_watched(client: &mut Client, plan: &ListRequest) -> Option<Exchange> {
    let look = ListRequest { steps: plan.steps.keys().map(|list| (*list, false)).collect(), ..*plan };
    let commands = [format!("WATCH {}", names(plan))].into_iter().chain(look.commands());
    let requests = Vec::from_iter(commands.map(|it| Request::single(client.stage.next_id(), it)));
    let Some(replies) = client.send(&requests).await.into_iter().map(|it| it.reply).collect::<Option<Vec<_>>>() else {
        client.connection().call("UNWATCH").await;
        return None;
    };
    let mut exchange = client.connection().send(&[Request::multi(plan.id, plan.commands())]).await.remove(0);
    if exchange.reply.take_if(|reply| *reply == Reply::Nil).is_some() {
        exchange.attempt.fate = Fate::Refused;
    }
    let found = exchange.reply.as_ref().map(|reply| outcome(plan, reply.items(), 0));
    if let (ListOutcome::Done(_, seen), Some(ListOutcome::Done(_, found))) = (outcome(&look, &replies[1..], 0), found)
        && seen.iter().zip(found).any(|(seen, found)| seen.len != found.len)
    {
        let requests = requests.iter().map(|it| it.id).chain([plan.id]);
        client.stage.report([Violation::new("watch", "EXEC has run although a watched key had changed", requests)]);
    }
    Some(exchange)
}

fn outcome(plan: &ListRequest, replies: &[Reply], now: u64) -> ListOutcome {
    let length = |reply: &Reply| match reply {
        Reply::Number(len) => Some(*len as usize),
        Reply::Nil => Some(0),
        _ => reply.text().map(str::len),
    };
    let mut outcome = plan.outcome(&Vec::from_iter(replies.iter().filter_map(length)), now);
    if let ListOutcome::Done(_, accesses) = &mut outcome {
        accesses.iter_mut().zip(replies).for_each(|(access, reply)| access.last = ids_in(reply).pop());
    }
    outcome
}

fn sent_request(client: &Client, plan: &ListRequest, exchange: &Exchange, is_plain: bool) -> SentRequest {
    let Exchange { attempt, reply, error, .. } = exchange;
    let outcome = match attempt.fate {
        Fate::Refused => ListOutcome::Failed,
        _ => outcome(plan, reply.as_ref().map_or(&[], Reply::items), attempt.ended),
    };
    if reply.is_some() && !matches!(outcome, ListOutcome::Done(..)) {
        client.reject(exchange);
    }
    let excuses = client.stage.excuses.borrow();
    // No write runs behind one that the cluster has failed. Any other error may have been lost with the connection.
    let may_fail = error.as_ref().is_some_and(|text| !is_of_fault(text) || excuses.has_old_nodes)
        || error.is_none() && reply.is_none() && (!is_plain || excuses.is_memory_short);
    let transaction = ListTransaction { id: plan.id, call: attempt.sent, outcome };
    SentRequest { transaction, appends: plan.steps.values().any(|appends| *appends), is_plain, may_fail }
}
