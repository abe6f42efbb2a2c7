//! A connection's run in a cluster with [a sequencer](gridkv_cluster::era): one request, and one round trip.
//!
//! ```text
//!   session ── frames ──┬─ only reads ─▶ this core's copies, after an echo ─┬─▶ a reply for each request
//!                       │                        │ unfit                    │
//!                       └─ any other ──────────▶ the log ──▶ the sequencer ─┘
//! ```
//!
//! Either place may refuse a run from some request on, as a core of a single node does. The session then reads those
//! commands again.
//!
//! | file | decides |
//! |---|---|
//! | this one | where a run goes, and how its requests end |
//! | `bytes` | its bytes and those of its reply, in the log |
//! | `progress` | how much of it runs |
//! | `sequencer` | what the sequencer checks first |

mod bytes;
mod progress;
mod sequencer;

use std::time::Duration;

use gridkv_cluster::log::{CopyRead, CopyVerdict, LogRequest, LogShards, RequestError, RequestKind};
use gridkv_cluster::quorum::Level;
use gridkv_engine::command::{self, CommandId};
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::hot::KeyUse;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use gridkv_net::request::{RemoteAnswer, Request};
use gridkv_net::sequence::RunRefusal;
use slab::Slab;

use self::progress::{RunExecution, foresee};
pub(super) use self::sequencer::SequencerPlace;
use super::encoding::{self, LayoutStamp};
use super::ending::{OF_RUN, RequestEnding, UNREADABLE, error, error_text};
use super::replies::AskedRequest;
use super::{Origin, RequestContext, RequestLoad, has_plain_values};
use crate::data::run::whole::writes;
use crate::data::run::{CallSender, Runner, StoreRole};

/// The bytes of replies that a run may always have. It holds no memory for them before they have come.
const LEAST_REPLIED: usize = 16 << 10;
/// Buffers that are kept for later runs, and the capacity of each.
const KEPT: (usize, usize) = (64, 16 << 10);

/// Only the reply would tell whether the run has ended early.
const REPLY_LOST: &str = "UNKNOWN the replies to a pipeline were lost with the sequencer or a link to it; this command \
    may have been done or not: read to find out";

/// A run that has begun on this core.
struct PendingRun {
    frames: Batch,
    conn: u64,
    requests: u32,
    /// The version of the layout by which its keys are named.
    layout: u64,
    /// A key that it writes, or any. The record of that shard has its reply.
    home: KeyHash,
    writes: bool,
    most_replied: usize,
    reserved: Reservation,
    /// As [`RequestContext::since`].
    begun: Duration,
}

/// Those of one core.
#[derive(Default)]
pub(super) struct PendingRuns {
    runs: Slab<PendingRun>,
    /// Those that await an echo, and [`LogShards::copy_news`] when they were last judged.
    reading: Vec<(usize, CopyRead)>,
    news: u64,
    spare: Vec<Batch>,
    reply: Vec<u8>,
}

/// Calls `each` with a frame for each request of a run.
#[inline]
fn each_frame(frames: &Batch, mut each: impl FnMut(&Frame<'_>)) {
    for frame in frames.frames().map(|frame| frame.expect("a session has written it")) {
        if frame.kind != FrameKind::Group {
            each(&frame);
            continue;
        }
        for key in frame.keys(0).map_while(Result::ok) {
            let (kind, head) =
                Request::Get(key.bytes).head(FrameHead { hash: key.hash, slot: key.index, ..frame.head });
            each(&Frame { kind, head, payload: key.bytes, payload_at: HEAD_LEN });
        }
    }
}

/// The same with the hash of its first key, and the request itself.
#[inline]
fn each_request(frames: &Batch, mut each: impl FnMut(KeyHash, Request<'_>)) {
    each_frame(frames, |frame| {
        encoding::with_request_of(frame, None, |request| {
            each(KeyHash(frame.head.hash), request.expect("a session has written it"));
        });
    });
}

/// The keys of a run, if any copy could answer all its requests.
fn read_keys(frames: &Batch, keyspace: Keyspace) -> Option<Vec<(KeyHash, &[u8])>> {
    let (mut keys, mut args) = (Vec::with_capacity(16), Vec::new());
    for frame in frames.frames().flatten() {
        if frame.kind == FrameKind::Group {
            keys.extend(frame.keys(0).map_while(Result::ok).map(|key| (KeyHash(key.hash), key.bytes)));
            continue;
        }
        let spec = command::by_id(CommandId(frame.head.spec)).filter(|_| frame.kind == FrameKind::Command)?;
        let args = frame.args(&mut args).ok().filter(|_| spec.is_plain_read())?;
        keys.extend(spec.keys(args).map(|at| (keyspace.locate(args[at]), args[at])));
    }
    Some(keys)
}

impl PendingRun {
    /// Counts the uses of its keys, and takes memory for its replies, by this core's own copies.
    fn new(lent: &mut RequestContext<'_>, conn: u64, frames: Batch) -> PendingRun {
        let (store, now, budget) = (&mut *lent.store, lent.now.wall, lent.room.budget);
        let (mut requests, mut first, mut written, mut replied) = (0, None, None, 0usize);
        each_request(&frames, |hash, request| {
            match request {
                Request::Get(key) => store.heat().note(hash, key, KeyUse::Read),
                Request::Set(key, ..) => store.heat().note(hash, key, KeyUse::Write),
                Request::Command(spec, args, _) => spec.note_keys(args, store),
                _ => {}
            }
            let is_read =
                matches!(request, Request::Get(_)) || matches!(request, Request::Command(it, ..) if !writes(it));
            (requests, first, written) = (requests + 1, first.or(Some(hash)), written.or((!is_read).then_some(hash)));
            replied = replied.saturating_add(foresee(store, now, hash, &request).most_replied());
        });
        let (wanted, mut reserved) = (replied.min(progress::MOST_REPLIED), Reservation::default());
        let most_replied = match () {
            () if wanted > LEAST_REPLIED && budget.grant(&mut reserved, MemoryNeed::of(2 * wanted), Urgency::Ahead) => {
                wanted + LEAST_REPLIED
            }
            () if budget.is_tight() => FREE_BYTES,
            () => 2 * LEAST_REPLIED,
        };
        let (home, writes) = (written.or(first).unwrap_or(KeyHash::MIN), written.is_some());
        let (layout, begun) = (store.together().version(), lent.since);
        PendingRun { frames, conn, requests, layout, home, writes, most_replied, reserved, begun }
    }
}

impl PendingRuns {
    #[cfg(debug_assertions)]
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Begins a connection's run, and leaves an empty buffer in the place of its frames.
    pub(super) fn begin(&mut self, lent: &mut RequestContext<'_>, load: &mut RequestLoad, conn: u64, of: &mut Batch) {
        let run = PendingRun::new(lent, conn, std::mem::replace(of, self.spare.pop().unwrap_or_default()));
        load.add(Origin::Here, run.requests as usize, run.frames.bytes().len());
        let (writes, number) = (run.writes, self.runs.insert(run));
        let Some(log) = lent.shards.log().filter(|_| !writes) else { return self.send(lent, number) };
        if self.reading.is_empty() {
            self.news = log.copy_news();
        }
        let read = CopyRead::new(log.read_ticket(lent.now, Level::Quorum));
        self.read((lent, load), number, read, true);
    }

    /// Whether [`PendingRuns::go_on`] has something to do.
    #[inline]
    pub(super) fn has_news(&self, log: &LogShards) -> bool {
        !self.reading.is_empty() && self.news != log.copy_news()
    }

    /// Goes on with those that await their echoes.
    pub(super) fn go_on(&mut self, lent: &mut RequestContext<'_>, load: &mut RequestLoad) {
        self.news = lent.shards.log().map_or(0, LogShards::copy_news);
        for (number, read) in std::mem::take(&mut self.reading) {
            self.read((lent, load), number, read, false);
        }
    }

    /// Answers a run from this core's copies, lets it wait for its echo, or sends it.
    fn read(
        &mut self,
        (lent, load): (&mut RequestContext<'_>, &mut RequestLoad),
        number: usize,
        mut read: CopyRead,
        is_new: bool,
    ) {
        let (run, now) = (&self.runs[number], lent.now);
        let keys = read_keys(&run.frames, lent.store.keyspace()).filter(|_| has_plain_values(lent.store));
        let verdict = lent.shards.log_mut().zip(keys).map_or(CopyVerdict::Unfit, |(log, keys)| {
            let keys = keys.iter().copied();
            match is_new && log.shows_present((now, lent.store), (Level::Quorum, run.layout), keys.clone()) {
                true => CopyVerdict::Ready,
                false => log.judge_copies((now, lent.store), &mut read, run.layout, keys),
            }
        });
        match verdict {
            CopyVerdict::AwaitsEcho => self.reading.push((number, read)),
            CopyVerdict::Unfit => self.send(lent, number),
            CopyVerdict::Ready => {
                let (mut reply, sender) =
                    (std::mem::take(&mut self.reply), CallSender::Connection(lent.room.here, run.conn));
                let (store, accounts) = (&mut *lent.store, lent.accounts.lend());
                let runner = Runner { store, role: StoreRole::Scratch, now: now.wall, sender, accounts };
                let mut progress = RunExecution::new(runner, (lent.room.budget, run.most_replied), &mut reply);
                each_request(&run.frames, |hash, request| progress.step(hash, request));
                progress.end();
                let ending = &mut RequestEnding::of(lent);
                self.finish((ending, load), number, Ok(&reply));
                let (hits, misses) = ending.reads;
                lent.store.count_reads(hits, misses);
                reply.clear();
                reply.shrink_to(KEPT.1);
                self.reply = reply;
            }
        }
    }

    fn send(&mut self, lent: &mut RequestContext<'_>, number: usize) {
        let (run, log) = (&self.runs[number], lent.shards.log_mut().expect("a cluster with a sequencer keeps its log"));
        let is_signed = run.writes && lent.store.observers().notes_events();
        let author = is_signed.then(|| lent.messages.author_of(lent.room.here.0, run.conn)).flatten();
        let (token, kind) = (OF_RUN | number as u64, RequestKind::Sequenced);
        log.begin_with(lent.now, LogRequest { token, hash: run.home, kind, level: Level::Quorum, bytes: &[] }, |out| {
            author.into_iter().for_each(|author| out.extend(author.signature()));
            out.extend_from_slice(LayoutStamp::of(run.layout).bytes());
            bytes::begin_run(out, run.most_replied);
            each_frame(&run.frames, |frame| bytes::push_request(out, frame));
        });
    }

    /// Accounts and answers each request of a run, or tells its session that it is refused.
    pub(super) fn finish(
        &mut self,
        (ending, load): (&mut RequestEnding<'_>, &mut RequestLoad),
        number: usize,
        result: Result<&[u8], RequestError>,
    ) {
        let PendingRun { mut frames, requests, home, writes, mut reserved, begun, .. } = self.runs.remove(number);
        load.remove(Origin::Here, requests as usize, frames.bytes().len());
        let text = &mut String::new();
        // The replies of the first requests, and what the others get.
        let (mut answers, rest) = match result.map(bytes::read_reply) {
            Ok(Some(reply)) => {
                ending.reads = (ending.reads.0 + reply.reads.0, ending.reads.1 + reply.reads.1);
                (reply.answers, reply.rest)
            }
            Ok(None) => (&[][..], Err(error(UNREADABLE))),
            Err(RequestError::ReplyLost) if !writes => (&[][..], Ok(RunRefusal::Contended)),
            Err(RequestError::ReplyLost) => (&[][..], Err(error(REPLY_LOST))),
            Err(RequestError::Unknown) if !writes => (&[][..], Ok(RunRefusal::TooMuch)),
            Err(why) => {
                *text = error_text(why, ending.keyspace.shard(home), ending.accounts.settings);
                (&[][..], Err(error(text)))
            }
        };
        let (took, origin) = (ending.since.saturating_sub(begun), Origin::Here);
        each_frame(&frames, |frame| {
            let reserved = std::mem::take(&mut reserved);
            let (answer, is_accounted) = match (bytes::take_answer(&mut answers), rest) {
                // Its session accounts an EXEC.
                (Some(answer), _) | (None, Err(answer)) => (answer, frame.kind != FrameKind::Exec),
                (None, Ok(why)) => (RemoteAnswer { status: ReplyStatus::Done, aux: why as i64, bytes: b"" }, false),
            };
            if is_accounted {
                let asked = AskedRequest::of(origin, frame);
                ending.replies.end((&mut ending.accounts, ending.here), asked, took, answer, reserved);
            } else {
                ending.replies.put(origin, &frame.head, answer, Duration::ZERO, reserved);
            }
        });
        if self.spare.len() < KEPT.0 {
            frames.clear(KEPT.1);
            self.spare.push(frames);
        }
    }
}
