//! Leads a query: has each of its questions answered for each shard exactly once, or fails.
//!
//! A shard is asked at this node if that has a copy. If the copy cannot answer, or there is none, the node of its
//! primary is asked, with one request for all its shards. Shards without an answer are asked again after a pause.
//!
//! A query is a [walk](crate::coordinate::walks): it begins again if keys have moved between shards meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use gridkv_cluster::ids::NodeNo;
use gridkv_engine::hash::ShardId;
use gridkv_net::budget::Reservation;
use gridkv_net::errors::ErrorCode;
use gridkv_search::{AggregateCursor, InquiryKind, InquiryStep, ReplyValue, SearchInquiry, SearchMeter};

use super::{NamedIndex, SearchCall, wire};
use crate::cluster::Level;
use crate::cluster::requests::{ShardOrder, level_of};
use crate::commands::Refused;
use crate::coordinate::walks;
use crate::cores::CoreRc;
use crate::cores::gather::{ASK_ANOTHER, begin_task};
use crate::cores::indexes::answering::{self, IndexFindings, IndexQuestion};
use crate::cores::indexes::pacing::{GrowingPause, SlicedTask};
use crate::cores::indexes::room::{QueryRoom, check_peer_bytes};

/// For so long a query waits for an index that is being built, or is far behind the writes.
const FOR_INDEX: Duration = Duration::from_secs(30);
/// For so long `FT.INFO` waits, so that it counts the documents which its client has just written.
const FOR_INFO: Duration = Duration::from_secs(2);
/// A query waits so long for shards that cannot answer, unless the cluster's timeout is longer.
const FOR_SHARDS: Duration = Duration::from_secs(2);
/// An answer is in memory as bytes, as values, and in the reply.
const COPIES: usize = 3;

const REPLACED: &str = "TRYAGAIN the index was changed or dropped while this query ran";

/// What a query has found.
pub(super) enum QueryOutcome {
    Reply(ReplyValue),
    Cursor(AggregateCursor),
}

/// What one round of a query has taken.
pub(super) struct RoundCost {
    pub(super) took: Duration,
    pub(super) shards: usize,
    /// Of the answers.
    pub(super) bytes: usize,
}

/// One query. It holds the memory for its reply.
pub(super) struct QueryRounds<'a> {
    call: SearchCall<'a>,
    index: &'a NamedIndex,
    task: &'a SlicedTask<'a>,
    /// The shards that have answered at this node, with their setbacks then.
    cleared: BTreeMap<ShardId, u64>,
    /// Those that could not.
    unfit: BTreeSet<ShardId>,
    /// Its room has the answers and the reply. What the cores hold while they answer has a room of its own.
    meter: SearchMeter,
    /// Of all rounds.
    answer_bytes: usize,
    /// What the last walk has found, until that is known to be whole.
    outcome: Option<QueryOutcome>,
    pub(super) costs: Vec<RoundCost>,
}

impl<'a> QueryRounds<'a> {
    pub(super) fn new(call: SearchCall<'a>, index: &'a NamedIndex, task: &'a SlicedTask<'a>) -> QueryRounds<'a> {
        let (cleared, unfit, meter, answer_bytes, outcome, costs) = Default::default();
        QueryRounds { call, index, task, cleared, unfit, meter, answer_bytes, outcome, costs }
    }

    /// Runs the query with these arguments behind the name of its index.
    pub(super) async fn run(
        &mut self,
        kind: InquiryKind,
        args: &[&[u8]],
        is_resp3: bool,
    ) -> Result<QueryOutcome, Refused> {
        let (core, level) = (self.call.core, level_of(self.call.caller.level));
        let mut walked = walks::at_rest(core, level, async || self.run_once(kind, args, is_resp3).await).await;
        if walked.is_ok() {
            let is_same = |()| self.call.id_of(self.call.args[1]) == Some(self.index.id);
            let followed = self.call.follow_definitions().await.map(is_same);
            walked = followed.and_then(|is_same| if is_same { Ok(()) } else { Err(REPLACED.into()) });
        }
        if walked.is_err() {
            self.shed_outcome().await;
        }
        walked.map(|()| self.outcome.take().expect("a walk that has ended has an outcome"))
    }

    /// Frees in slices a reply that nobody will get. A cursor needs no slices.
    async fn shed_outcome(&mut self) {
        if let Some(QueryOutcome::Reply(reply)) = self.outcome.take() {
            self.task.run(reply.shed(&mut self.meter)).await;
        }
    }

    fn new_room(&self) -> Arc<QueryRoom> {
        let is_client = self.call.caller.client.id != 0;
        QueryRoom::new(is_client.then(|| self.call.core.state.borrow().mesh.budget().clone()))
    }

    async fn run_once(&mut self, kind: InquiryKind, args: &[&[u8]], is_resp3: bool) -> Result<(), Refused> {
        self.shed_outcome().await;
        let definition = self.index.schema.definition.clone();
        let mut inquiry = SearchInquiry::new(definition, kind, args, is_resp3, self.call.default_dialect())?;
        (self.cleared, self.answer_bytes, self.costs) = Default::default();
        self.meter = SearchMeter::within(self.new_room());
        let outcome = self.lead(&mut inquiry, kind).await;
        self.task.run(inquiry.shed(&mut self.meter)).await;
        outcome.map(|outcome| self.outcome = Some(outcome))
    }

    async fn lead(&mut self, inquiry: &mut SearchInquiry, kind: InquiryKind) -> Result<QueryOutcome, Refused> {
        let all = self.call.core.topology.owners.keyspace().shards.get();
        loop {
            let (bytes, shards) = match self.task.run(inquiry.next(&mut self.meter)).await? {
                InquiryStep::Reply(reply) => return Ok(QueryOutcome::Reply(reply)),
                InquiryStep::Cursor(rows) => return Ok(QueryOutcome::Cursor(rows)),
                InquiryStep::Ask { question, shards } => (question, shards),
            };
            let shards = shards.map_or_else(|| (0..all).map(ShardId).collect(), |it| it.iter().map(ShardId).collect());
            let takes_any = matches!(kind, InquiryKind::Info);
            let (index, level) = (self.index.id, self.call.caller.level);
            let patience = if takes_any { FOR_INFO } else { FOR_INDEX };
            let question = IndexQuestion { index, level, takes_any, patience, bytes };
            let began = Instant::now();
            let found = self.ask(Arc::new(question), shards).await?;
            self.costs.push(RoundCost { took: began.elapsed(), shards: found.shards.len(), bytes: found.bytes() });
            if found.is_behind {
                inquiry.note_indexing(1.0 - found.unbuilt as f64 / f64::from(all));
            }
            for answer in found.answers {
                self.task.run(inquiry.take(&answer, &mut self.meter)).await?;
            }
        }
    }

    /// One round. Its answers cover each of these shards once.
    async fn ask(
        &mut self,
        question: Arc<IndexQuestion>,
        mut left: BTreeSet<ShardId>,
    ) -> Result<IndexFindings, Refused> {
        let (core, mut all, mut pause) = (self.call.core, IndexFindings::default(), GrowingPause::default());
        let timeout = core.state.borrow().settings.config.cluster.as_ref().map(|cluster| cluster.timeout);
        let (began, mut failing_since, mut cause) = (Instant::now(), None, String::new());
        if left.last().is_some_and(|last| last.0 >= core.topology.owners.keyspace().shards.get()) {
            return Err(wire::UNREADABLE.into());
        }
        loop {
            let (here, elsewhere) = self.place(&left);
            let asked = Vec::from_iter(elsewhere.into_values().map(|shards| ask_peer(core, &question, shards)));
            let known = Vec::from_iter(here.iter().map(|shard| (*shard, self.cleared.get(shard).copied())));
            let mut found = ask_cores(core, &question, self.new_room(), known).await?;
            self.reserve(&found)?;
            self.cleared.append(&mut found.shards.iter().copied().collect());
            if (!found.is_behind || found.unbuilt > 0) && found.shards.len() < here.len() {
                let answered = BTreeSet::from_iter(found.shards.iter().map(|(shard, _)| *shard));
                self.unfit.extend(here.iter().filter(|shard| !answered.contains(shard)));
            }
            for answer in asked {
                match answer.await {
                    Ok(findings) => found.add(findings.and_then(|own| self.reserve(&own).map(|()| own))?),
                    Err(why) if ErrorCode::of(&why) == ErrorCode::General => return Err(why.into()),
                    Err(why) => cause = format!(" ({why})"),
                }
            }
            // Only shards that were asked for can have an answer, and each has one at most.
            match found.shards.len() == left.len() {
                true => left.clear(),
                false => found.shards.iter().for_each(|(shard, _)| _ = left.remove(shard)),
            }
            let is_behind = found.is_behind;
            all.add(if question.takes_any { found } else { IndexFindings { is_behind: false, ..found } });
            let Some(first) = left.first() else { return Ok(all) };
            if core.stopping() {
                return Err(ASK_ANOTHER.into());
            } else if core.index_schema(question.index).is_none() {
                return Err(REPLACED.into());
            } else if is_behind && began.elapsed() > FOR_INDEX {
                return Err("TRYAGAIN the index is still being built: FT.INFO shows how far it is".into());
            }
            let since = *failing_since.insert(failing_since.filter(|_| !is_behind).unwrap_or_else(Instant::now));
            if since.elapsed() > FOR_SHARDS.max(timeout.unwrap_or_default()) {
                let (count, first) = (left.len(), first.0);
                return Err(
                    format!("TRYAGAIN {count} shards cannot answer the query, first shard {first}{cause}").into()
                );
            }
            self.task.sleep(pause.next()).await;
        }
    }

    /// The shards to ask at this node, and those for each other one. A shard without a primary is in neither.
    fn place(&self, shards: &BTreeSet<ShardId>) -> (Vec<ShardId>, BTreeMap<NodeNo, Vec<ShardId>>) {
        let (core, mut here, mut elsewhere) = (self.call.core, Vec::new(), BTreeMap::<_, Vec<_>>::new());
        let Some(log) = core.replicated_log().filter(|_| core.topology.flushes.is_shared()) else {
            return (shards.iter().copied().collect(), elsewhere);
        };
        let view = log.view();
        for &shard in shards {
            let placement = view.map.placement(shard);
            match placement.orderer() {
                _ if placement.is_readable(view.me) && !self.unfit.contains(&shard) => here.push(shard),
                Some(primary) if primary == view.me => here.push(shard),
                Some(primary) => elsewhere.entry(primary).or_default().push(shard),
                None => {}
            }
        }
        (here, elsewhere)
    }

    /// Counts the memory for these answers, if the clients have room for them.
    fn reserve(&mut self, found: &IndexFindings) -> Result<(), String> {
        self.answer_bytes += found.bytes();
        self.meter.hold(COPIES * self.answer_bytes).map_err(|error| error.to_string())
    }
}

fn owner_of(core: &CoreRc, shard: ShardId) -> usize {
    core.topology.owners.owner(shard).index()
}

/// Asks the cores of this node, all at once. The shards ascend.
async fn ask_cores(
    core: &CoreRc,
    question: &Arc<IndexQuestion>,
    room: Arc<QueryRoom>,
    shards: Vec<(ShardId, Option<u64>)>,
) -> Result<IndexFindings, String> {
    let (mut asked, mut all, mut result) = (Vec::new(), IndexFindings::default(), Ok(()));
    for its in shards.chunk_by(|a, b| owner_of(core, a.0) == owner_of(core, b.0)) {
        let (owner, question, room, its) = (owner_of(core, its[0].0), question.clone(), room.clone(), its.to_vec());
        asked.push(begin_task(core, owner, async move |core| answering::answer(core, question, room, its).await));
    }
    // A query that has failed keeps its permit until no core works for it any more.
    for found in asked {
        // The shards of a core that has stopped are without an answer.
        if let Some(found) = found.await {
            result = result.and(found.map(|found| all.add(found)));
        }
    }
    result.map(|()| all)
}

/// Asks the node that has the primary of the first of these shards. The outer error is that of the way there.
fn ask_peer(
    core: &CoreRc,
    question: &IndexQuestion,
    shards: Vec<ShardId>,
) -> impl Future<Output = Result<Result<IndexFindings, String>, String>> + use<> {
    let (first, bytes) = (shards[0], wire::write_question(question, &shards));
    let asked = begin_task(core, owner_of(core, first), async move |core| {
        let answer = core.order_shard(first, ShardOrder::Search(&bytes), Level::All).await?;
        Ok(SlicedTask::new(core).run(wire::read_findings(&answer, &shards)).await)
    });
    async move { asked.await.unwrap_or_else(|| Err(ASK_ANOTHER.to_owned())) }
}

/// Answers the question of another node. `memory` counts the answer until it has left.
pub(in crate::commands) async fn answer_peer(
    core: &CoreRc,
    question: &[u8],
    memory: &mut Reservation,
) -> Result<Vec<u8>, String> {
    let all = core.topology.owners.keyspace().shards.get();
    let (question, shards) = wire::read_question(question, all).ok_or(wire::UNREADABLE)?;
    let room = QueryRoom::of_peer(core.state.borrow().mesh.budget().clone());
    let shards = shards.into_iter().map(|shard| (shard, None)).collect();
    let found = ask_cores(core, &Arc::new(question), room.clone(), shards).await;
    let found = found.and_then(|found| check_peer_bytes(found.bytes()).map(|()| found).map_err(|it| it.to_string()));
    let bytes = SlicedTask::new(core).run(wire::write_findings(&found)).await;
    drop((found, room));
    core.state.borrow().mesh.budget().count(memory, bytes.len());
    Ok(bytes)
}
