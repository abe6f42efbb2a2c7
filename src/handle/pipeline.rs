//! [`GridKv::pipeline`]: many calls of one task under way at once.
//!
//! ```text
//!   calls ─▶ window ─▶ a run ─▶ results, in the order of the calls
//! ```
//!
//! The first calls of the window form a run, as the commands of a client's packet do. The cores or the sequencer may
//! refuse it from some call on. That call then goes alone, as does one that fits no run, and the next run takes the
//! rest. In a cluster without a sequencer all calls go alone.
//!
//! An unordered pipeline sends a batch to each core instead. That leaves out the calls that must follow an earlier one,
//! and the next batch takes them. In a cluster that is a call whose key an earlier call uses, unless both read.

use std::collections::{HashMap, VecDeque};
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt, stream};
use gridkv_engine::command::{self, Flags};
use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::{Request, RequestPlan};
use gridkv_net::resp::Protocol;
use gridkv_net::session::{BEHIND_OUTAGE, is_outage, run_limits};

use super::runs::push_request;
use super::{blocking, call, check_key, check_value, milliseconds};
use crate::cluster::requests::may_join_run;
use crate::coordinate::{RunOutcome, first_refusal, run_in_order};
use crate::data::replies::OwnedReply;
use crate::data::sequenced::CallRun;
use crate::data::{LOCAL, buffers};
use crate::{Blocking, CommandReply, Error, GridKv};

/// The window takes no further call if it has so many, or so many bytes of requests and results.
const MOST_CALLS: usize = 1024;
const MOST_BYTES: usize = 1 << 20;
/// The calls of the first batch. Later ones have more while their replies stay short.
const FIRST_CALLS: usize = 16;

/// One call of a [`Pipeline`].
#[derive(Clone, Debug)]
pub struct PipelineCall(PipelineWords);

#[derive(Clone, Debug)]
enum PipelineWords {
    Get(Vec<u8>),
    Set(Vec<u8>, Vec<u8>),
    Delete(Vec<u8>),
    Command(Vec<Vec<u8>>),
}

impl PipelineCall {
    /// Reads a string. The result is [`CommandReply::Value`] or [`CommandReply::Nil`].
    pub fn get(key: impl AsRef<[u8]>) -> PipelineCall {
        PipelineCall(PipelineWords::Get(key.as_ref().into()))
    }

    /// Writes a string without an expiry.
    pub fn set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> PipelineCall {
        PipelineCall(PipelineWords::Set(key.as_ref().into(), value.as_ref().into()))
    }

    /// Writes a string that expires after `ttl`.
    pub fn set_with_ttl(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, ttl: Duration) -> PipelineCall {
        PipelineCall::command([b"SET", key.as_ref(), value.as_ref(), b"PX", milliseconds(ttl).as_bytes()])
    }

    /// Deletes a key. The result is [`CommandReply::Integer`]: 1 if the key has existed, and otherwise 0.
    pub fn delete(key: impl AsRef<[u8]>) -> PipelineCall {
        PipelineCall(PipelineWords::Delete(key.as_ref().into()))
    }

    /// Adds to a counter. The result is its new value.
    pub fn incr(key: impl AsRef<[u8]>, by: i64) -> PipelineCall {
        PipelineCall::command([b"INCRBY", key.as_ref(), by.to_string().as_bytes()])
    }

    /// Any command that [`GridKv::command`] takes, with its name first.
    pub fn command(words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> PipelineCall {
        let words = Vec::from_iter(words.into_iter().map(|word| word.as_ref().to_vec()));
        PipelineCall(PipelineWords::Command(if words.is_empty() { vec![Vec::new()] } else { words }))
    }

    /// Calls `then` with its request, the first inner key of that, and its reach.
    fn with_request<T>(
        &self,
        db: &GridKv,
        then: impl FnOnce(Option<(Request<'_>, &[u8], CallReach)>) -> T,
    ) -> Result<T, Error> {
        let names = db.names();
        let (key, value) = match &self.0 {
            PipelineWords::Get(key) | PipelineWords::Delete(key) => (names.inner(key), &[][..]),
            PipelineWords::Set(key, value) => (names.inner(key), &value[..]),
            PipelineWords::Command(words) => {
                let (words, mut list) = (Vec::from_iter(words.iter().map(Vec::as_slice)), Vec::new());
                let (spec, call) = db.admit(&words)?;
                let words = call.args(&mut list);
                let mut keys = spec.keys(words).filter(|_| spec.key_pattern(words).is_none());
                let (first, writes) = (keys.next(), !spec.flags.contains(Flags::READONLY));
                let reach = match db.topology().owners.plan(db.sharing(), spec, words, true) {
                    Ok(RequestPlan::Owner(_)) => Some(CallReach { writes, is_one_key: keys.next().is_none() }),
                    // Only a sequencer takes a call for several cores in a run.
                    Ok(RequestPlan::Split(_) | RequestPlan::Coordinated) if db.topology().flushes.is_shared() => {
                        Some(CallReach { writes, is_one_key: false })
                    }
                    _ => None,
                };
                let request = Request::Command(spec, words, Some(Protocol::Resp2));
                return Ok(then(first.zip(reach).map(|(key, reach)| (request, words[key], reach))));
            }
        };
        check_value(value).and(check_key(&key))?;
        let (request, writes) = match self.0 {
            PipelineWords::Set(..) => (Request::Set(&key, value, 0), true),
            PipelineWords::Delete(_) => (Request::Delete(&key), true),
            _ => (Request::Get(&key), false),
        };
        Ok(then(Some((request, &key, CallReach { writes, is_one_key: true }))))
    }

    /// Whether it is known to have no effect.
    fn only_reads(&self) -> bool {
        match &self.0 {
            PipelineWords::Get(_) => true,
            PipelineWords::Set(..) | PipelineWords::Delete(_) => false,
            PipelineWords::Command(words) => command::resolve(&Vec::from_iter(words.iter().map(Vec::as_slice)))
                .is_ok_and(|spec| spec.flags.contains(Flags::READONLY)),
        }
    }

    fn bytes(&self) -> usize {
        match &self.0 {
            PipelineWords::Get(key) | PipelineWords::Delete(key) => key.len(),
            PipelineWords::Set(key, value) => key.len() + value.len(),
            PipelineWords::Command(words) => words.iter().map(Vec::len).sum(),
        }
    }
}

/// What a call with keys does, unless it blocks.
#[derive(Clone, Copy)]
struct CallReach {
    writes: bool,
    is_one_key: bool,
}

/// The results of some calls, in the order of the calls; made by [`GridKv::pipeline`].
///
/// Use it as a stream, or await it for all results at once.
#[must_use = "no call runs unless it is awaited or polled"]
pub struct Pipeline(stream::Boxed<Result<CommandReply, Error>>);

impl GridKv {
    /// Runs many calls without waiting for each, so that one task keeps a disk or a cluster busy.
    ///
    /// The calls take effect in their order, whatever their keys, as in a pipeline of Redis. It is no transaction:
    /// other clients may come in between, and a call that fails does not stop the others. But if a cluster cannot
    /// complete a write, as with [`Error::Unknown`], all later calls but reads fail with `TRYAGAIN`: they would run
    /// without it.
    ///
    /// A cluster without a sequencer runs the calls one by one. With [`PipelineOrder::Off`](crate::PipelineOrder::Off),
    /// and in a leaderless cluster, only the calls for one key keep their order.
    ///
    /// The pipeline takes calls from the iterator as results are taken from it, up to 1,024 calls or 1 MiB ahead, and
    /// fewer calls while their results are long. So the iterator may be endless, but must not block. If the pipeline is
    /// dropped, the calls that it has taken may or may not have run.
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// use futures_lite::StreamExt;
    /// use gridkv::PipelineCall;
    ///
    /// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
    /// # futures_lite::future::block_on(async {
    /// let results = db.pipeline([PipelineCall::set("visits", "7"), PipelineCall::incr("visits", 1)]).await;
    /// assert_eq!(results[1].clone()?.as_i64(), Some(8));
    ///
    /// let mut results = db.pipeline((0..10_000).map(|user| PipelineCall::set(format!("user:{user}"), "new")));
    /// while let Some(result) = results.next().await {
    ///     result?;
    /// }
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    pub fn pipeline(&self, calls: impl IntoIterator<Item = PipelineCall, IntoIter: Send + 'static>) -> Pipeline {
        let calls = Box::new(calls.into_iter().fuse());
        let (db, slots, way) = (self.clone(), VecDeque::new(), CallWay::Unasked);
        let window = CallWindow { db, calls, slots, bytes: 0, most_calls: FIRST_CALLS, way, is_behind_outage: false };
        let batches = stream::unfold(Box::new(window), async |mut window| Some((window.step().await?, window)));
        Pipeline(batches.flat_map(stream::iter).boxed())
    }
}

impl Blocking {
    /// See [`GridKv::pipeline`].
    pub fn pipeline<C: IntoIterator<Item = PipelineCall, IntoIter: Send + 'static>>(
        &self,
        calls: C,
    ) -> impl Iterator<Item = Result<CommandReply, Error>> + use<C> {
        blocking::items(self.db.pipeline(calls))
    }
}

impl Stream for Pipeline {
    type Item = Result<CommandReply, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(cx)
    }
}

impl IntoFuture for Pipeline {
    type Output = Vec<Result<CommandReply, Error>>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.0.collect())
    }
}

impl std::fmt::Debug for Pipeline {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pipeline").finish_non_exhaustive()
    }
}

enum CallSlot {
    Unsent(PipelineCall),
    Ended(Result<CommandReply, Error>),
}

/// The calls that were taken, and whose results were not.
struct CallWindow {
    db: GridKv,
    calls: Box<dyn Iterator<Item = PipelineCall> + Send>,
    /// Each with its bytes.
    slots: VecDeque<(CallSlot, usize)>,
    bytes: usize,
    most_calls: usize,
    way: CallWay,
    /// Whether the cluster has failed a write of this ordered pipeline.
    is_behind_outage: bool,
}

/// How the next calls go, by what a core has said about the last run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CallWay {
    /// In runs, unless the order turns out to be off.
    Unasked,
    InRuns,
    /// So many go alone, before the pipeline looks for a sequencer again.
    OneByOne(usize),
    SideBySide,
}

/// A batch for each core, while it is written.
struct PipelineBatches<'a> {
    db: &'a GridKv,
    batches: Vec<Batch>,
    /// The keys of the calls so far, each with whether a further read must wait; `None` if the cores keep the order.
    used: Option<HashMap<KeyHash, bool>>,
    sent: Vec<usize>,
}

impl PipelineBatches<'_> {
    /// Adds a call, unless it must wait.
    fn push(&mut self, at: usize, key: &[u8], request: Request<'_>, writes: bool) {
        let (core, hash, _) = self.db.locate(key);
        let mut must_wait = false;
        if let Some(used) = &mut self.used {
            // Only reads go beside each other, and nothing passes a call that waits.
            let hold_back = |blocks: &mut bool| {
                *blocks |= writes;
                must_wait = *blocks;
            };
            used.entry(hash).and_modify(hold_back).or_insert(writes);
        }
        if !must_wait {
            let head = FrameHead { conn: LOCAL, hash: hash.0, index: at as u32, ..FrameHead::default() };
            request.write(head, &mut self.batches[core.index()]);
            self.sent.push(at);
        }
    }
}

impl CallWindow {
    /// Runs one batch, or one command. Returns the next results; `None` after the last.
    async fn step(&mut self) -> Option<Vec<Result<CommandReply, Error>>> {
        while self.slots.len() < self.most_calls
            && self.bytes < MOST_BYTES
            && let Some(call) = self.calls.next()
        {
            let bytes = call.bytes();
            self.bytes += bytes;
            self.slots.push_back((CallSlot::Unsent(call), bytes));
        }
        self.slots.front()?;
        if self.is_behind_outage {
            self.refuse_writes();
        }
        let calls = match &mut self.way {
            CallWay::SideBySide => self.most_calls,
            CallWay::OneByOne(left @ 1..) => {
                *left -= 1;
                1
            }
            CallWay::Unasked | CallWay::InRuns | CallWay::OneByOne(_) => self.send_run().await,
        };
        let (batches, sent) = self.write_batches(calls);
        if !sent.is_empty() {
            self.send(batches, sent).await;
        } else if let (CallSlot::Unsent(PipelineCall(PipelineWords::Command(words))), _) = &self.slots[0] {
            match self.db.command_of(words.clone()).run_to_end().await {
                Ok(end) => self.keep(0, end.into_result(), 0),
                Err(error) => self.end(0, Err(error), 0),
            }
        }
        let ended = self.slots.iter().take_while(|(slot, _)| matches!(slot, CallSlot::Ended(_))).count();
        let results = self.slots.drain(..ended).filter_map(|(slot, bytes)| {
            self.bytes -= bytes;
            if let CallSlot::Ended(result) = slot { Some(result) } else { None }
        });
        Some(results.collect())
    }

    /// Offers `take` the unsent ones among so many first calls, until it returns false. Ends those that are wrong.
    fn offer(&mut self, calls: usize, mut take: impl FnMut(usize, usize, (Request<'_>, &[u8], CallReach)) -> bool) {
        let mut refused = Vec::new();
        for (at, (slot, bytes)) in self.slots.iter().enumerate().take(calls) {
            let CallSlot::Unsent(call) = slot else { continue };
            match call.with_request(&self.db, |request| request.is_some_and(|request| take(at, *bytes, request))) {
                Ok(true) => {}
                Ok(false) => break,
                Err(error) => refused.push((at, error)),
            }
        }
        refused.into_iter().for_each(|(at, error)| self.end(at, Err(error), 0));
    }

    /// Writes so many first calls. Also returns the places of those that it has taken.
    fn write_batches(&mut self, calls: usize) -> (Vec<Batch>, Vec<usize>) {
        let db = &self.db.clone();
        let keeps_order = db.peer_addr().is_none() && db.topology().owners.layout_version() == 0;
        let (batches, used) = ((0..db.cores()).map(|_| buffers::take()).collect(), (!keeps_order).then(HashMap::new));
        let mut batches = PipelineBatches { db, batches, used, sent: Vec::new() };
        self.offer(calls, |at, _, (request, key, reach)| {
            reach.is_one_key.then(|| batches.push(at, key, request, reach.writes)).is_some()
        });
        (batches.batches, batches.sent)
    }

    /// Ends the calls in the window that may have an effect.
    #[cold]
    fn refuse_writes(&mut self) {
        for at in 0..self.slots.len() {
            if matches!(&self.slots[at].0, CallSlot::Unsent(call) if !call.only_reads()) {
                self.end(at, Err(Error::Reply(BEHIND_OUTAGE.into())), 0);
            }
        }
    }

    /// Sends the first calls as a run. Returns how many first calls may go without one, if they have not ended.
    async fn send_run(&mut self) -> usize {
        let (db, mut frames, mut sent) = (self.db.clone(), buffers::take(), Vec::new());
        let (layout, is_shared) = (db.names().0.version(), db.topology().flushes.is_shared());
        // The cores of a node that is alone serve nobody else during a run.
        let (mut room, mut first, mut written) =
            (if is_shared { usize::MAX } else { run_limits::MOST_BYTES }, None, None);
        self.offer(self.most_calls, |at, bytes, (request, key, reach)| {
            let may_join = matches!(request, Request::Delete(_)) || may_join_run(&request);
            if bytes > room.min(run_limits::MOST_BYTES) || !may_join {
                return false;
            }
            let (core, hash, _) = db.locate(key);
            (room, first, written) = (room - bytes, first.or(Some(core)), written.or(reach.writes.then_some(core)));
            push_request(&mut frames, (hash, key), request);
            sent.push(at);
            true
        });
        let has_layout = db.names().0.version() == layout;
        let is_fit = sent.len() > 1 && has_layout && db.may_send_run().await;
        let Some(home) = written.or(first).filter(|_| is_fit) else {
            buffers::keep(frames);
            return self.calls_without_run().await;
        };
        let run = CallRun { frames, layout, is_whole: false, is_insistent: false };
        self.way = CallWay::InRuns;
        match db.lead_on(home, async move |core| run_in_order(&core, run).await).await.flatten() {
            Ok(RunOutcome::Unordered) => {
                self.way = CallWay::SideBySide;
                return self.most_calls;
            }
            Ok(RunOutcome::Unsequenced) => self.way = CallWay::OneByOne(sent.len() - 1),
            Ok(RunOutcome::Refused) => {}
            Ok(RunOutcome::Replies(replies)) => {
                let done = first_refusal(&replies).map_or(sent.len(), |(request, _)| request as usize);
                self.take_replies(vec![replies], Some(&sent[..done])).await;
            }
            Err(error) => sent.into_iter().for_each(|at| self.end(at, Err(error.clone()), 0)),
        }
        1
    }

    /// How many first calls may go if they form no run. Calls that never do would not learn that the order is off.
    async fn calls_without_run(&mut self) -> usize {
        if self.way == CallWay::Unasked && self.slots.len() > 1 {
            let is_ordered = self.db.lead_on(CoreId(0), async |core| core.state.borrow().orders_calls()).await;
            self.way = if is_ordered == Ok(false) { CallWay::SideBySide } else { CallWay::InRuns };
        }
        if self.way == CallWay::SideBySide { self.most_calls } else { 1 }
    }

    async fn send(&mut self, batches: Vec<Batch>, sent: Vec<usize>) {
        match self.db.ask_all(batches, Some(MOST_BYTES)).await {
            Ok(replies) => self.take_replies(replies, None).await,
            Err(error) => sent.into_iter().for_each(|at| self.end(at, Err(error.clone()), 0)),
        }
    }

    /// Ends the calls that have a reply; the others have not run. `run` has the places of the first requests of a run,
    /// as far as their replies count.
    async fn take_replies(&mut self, replies: Vec<Batch>, run: Option<&[usize]>) {
        let (mut all_bytes, mut answered) = (0, 0);
        for mut batch in replies {
            let mut rests = std::mem::take(batch.rests()).into_iter();
            for frame in batch.frames().map(|frame| frame.expect("batches inside a node are whole")) {
                let rest = frame.has_rest().then(|| rests.next()).flatten();
                let at = run.map_or(Some(frame.head.index as usize), |run| run.get(frame.head.slot as usize).copied());
                let Some(at) = at else { continue };
                let mut reply = OwnedReply::copied(&frame);
                let is_whole = match rest {
                    None => Ok(()),
                    Some(rest) => {
                        let whole = call::with_rest(std::mem::take(&mut reply.bytes).into(), rest).await;
                        whole.map(|bytes| reply.bytes = Bytes::from(bytes))
                    }
                };
                let bytes = reply.bytes.len();
                (all_bytes, answered) = (all_bytes + bytes, answered + 1);
                self.end(at, is_whole.and_then(|()| CommandReply::of(reply)), bytes);
            }
            buffers::keep(batch);
        }
        let fitting = MOST_BYTES / (1 + all_bytes / answered.max(1));
        // Most of a run would be sent in vain again while its keys are locked.
        let most = if answered == 0 { self.most_calls / 2 } else { 2 * self.most_calls };
        self.most_calls = fitting.min(most).clamp(1, MOST_CALLS);
    }

    fn end(&mut self, at: usize, result: Result<CommandReply, Error>, bytes: usize) {
        if let (Err(Error::Unknown(text) | Error::Reply(text)), CallSlot::Unsent(call)) = (&result, &self.slots[at].0) {
            let is_ordered = self.way != CallWay::SideBySide && self.db.topology().flushes.is_shared();
            self.is_behind_outage |= is_ordered && is_outage(text.as_bytes()) && !call.only_reads();
        }
        self.keep(at, result, bytes);
    }

    /// Ends a call with a result that stops no later one.
    fn keep(&mut self, at: usize, result: Result<CommandReply, Error>, bytes: usize) {
        let (_, before) = std::mem::replace(&mut self.slots[at], (CallSlot::Ended(result), bytes));
        self.bytes = self.bytes - before + bytes;
    }
}
