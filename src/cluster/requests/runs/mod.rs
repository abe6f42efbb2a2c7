//! A run of a connection or of the application, in a cluster with [a sequencer](gridkv_cluster::generation): one
//! request.
//!
//! ```text
//!   session ── frames ──┬─ only reads ─▶ this core's copies, after an echo ─┬─▶ a reply for each request
//!                       │                        │ unfit                    │
//!                       └─ any other ──────────▶ the log ──▶ the sequencer ─┤
//!                                                   └──▶ its only shard ────┘   if the primaries are spread
//! ```
//!
//! For the sequencer it has a piece for each core with primaries. Either place may refuse a run from some request on,
//! as a core of a single node does. The session then reads those commands again. But if the replies are longer than
//! this core has foreseen, the sequencer undoes all, and the run is sent again with more room: other clients must not
//! come between. Long replies take turns in the core's [window](ReplyWindow). For the same reason a run that a lock
//! has refused waits for its keys, and goes whole.
//!
//! | file | decides |
//! |---|---|
//! | this one | where a run goes, and how its requests end |
//! | `bytes` | its bytes and those of its reply, in the log |
//! | `calls` | what an application's run may have, and what a session would say about it |
//! | `progress` | how much of it runs |
//! | `sequencer` | what the core of a piece checks first |

mod bytes;
mod calls;
mod progress;
mod sequencer;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use gridkv_cluster::generation::{PieceRefusal, PieceReplies, push_piece};
use gridkv_cluster::log::{CopyRead, CopyVerdict, LogRequest, LogShards, RequestError, RequestKind};
use gridkv_cluster::quorum::Level;
use gridkv_engine::command::{self, CommandId};
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::hot::KeyUse;
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, HEAD_LEN, ReplyStatus};
use gridkv_net::request::{PartIndex, RemoteAnswer, Request};
use gridkv_net::sequence::{RunRefusal, RunTerms};
use slab::Slab;
use smallvec::SmallVec;

use self::bytes::{PieceAnswers, PieceTerms, RequestPlace};
pub(super) use self::bytes::{needs_remote_reads, note_refusal, rewrite_errors};
pub(crate) use self::calls::{keys_of_run, may_join_run, terms_of_calls};
use self::progress::{RunExecution, foresee};
pub(super) use self::sequencer::{PieceShards, SequencerPlace, each_key_of_piece, each_needed_key, only_reads};
use super::encoding::{self, LayoutStamp};
use super::ending::{OF_RUN, RequestEnding, UNREADABLE, error_text};
use super::plan::each_key;
use super::replies::AskedRequest;
use super::reply_window::ReplyWindow;
use super::{Origin, RequestContext, RequestLoad, has_plain_values};
use crate::data::run::{CallSender, Runner, StoreRole, whole};

/// The bytes of replies that a run may always have. It holds no memory for them before they have come.
const LEAST_REPLIED: usize = 16 << 10;
/// A run with more takes a share of the window.
const WINDOWED: usize = 2 * LEAST_REPLIED;
/// A run that is sent again may have so many times more.
const MORE_REPLIED: usize = 16;
/// Buffers that are kept for later runs, and the capacity of each.
const KEPT: (usize, usize) = (64, 16 << 10);

/// Only the reply would tell whether the run has ended early.
pub(crate) const REPLY_LOST: &str = "UNKNOWN the replies to a pipeline were lost with a node or a link; this command \
    may have been done or not: read to find out";

/// A run that has begun on this core.
struct PendingRun {
    frames: Batch,
    conn: u64,
    /// The group that gathers its replies, if it is the application's.
    group: Option<u32>,
    requests: u32,
    /// The version of the layout by which its keys are named.
    layout: u64,
    /// As in its [`RunTerms`].
    wholes: Vec<Range<u32>>,
    cores: PrimaryCores,
    /// A hash of the shard whose record has its reply: usually that of a key of this core which it writes.
    home: KeyHash,
    /// Only the requests before this one are sent, because its shard does not answer.
    end: Option<u32>,
    /// Set if it is a plain write of this shard, which has all its keys.
    only_shard: Option<ShardId>,
    writes: bool,
    /// Whether this core has copies of all its keys.
    has_own_keys: bool,
    terms: PieceTerms,
    reserved: Reservation,
    /// Its bytes in the window.
    in_window: usize,
    /// As [`RequestContext::since`].
    begun: Duration,
}

/// What a task must do for the run with this number.
pub(crate) enum RunErrand {
    /// Carry it to its only shard, which another core has, and give the reply to [`PendingRuns::finish_carried`].
    Carry { number: usize, shard: ShardId, request: Vec<u8> },
    /// Wait for the locks of these keys, each with the first request of its command. [`PendingRuns::end_wait`] follows.
    AwaitKeys { number: usize, keys: Vec<(u32, Vec<u8>)>, waits: u8 },
}

/// Those of one core.
#[derive(Default)]
pub(super) struct PendingRuns {
    runs: Slab<PendingRun>,
    /// Those that await an echo, and [`LogShards::copy_news`] when they were last judged.
    reading: Vec<(usize, CopyRead)>,
    news: u64,
    /// Its line has those that must be sent again with more room.
    window: ReplyWindow<usize>,
    /// Those that no task has taken yet.
    pub(super) errands: Vec<RunErrand>,
    spare: Vec<Batch>,
    reply: Vec<u8>,
    /// Buffers for the requests of each core with primaries, with the shard of the first.
    pieces: Vec<(ShardId, Vec<u8>)>,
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

/// The same with the request itself.
#[inline]
fn each_request(frames: &Batch, mut each: impl FnMut(&FrameHead, Request<'_>)) {
    each_frame(frames, |frame| {
        encoding::with_request_of(frame, None, |request| each(&frame.head, request.expect("a session has written it")));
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

/// The shard that has all keys of a run, if there is one.
fn only_shard_of(frames: &Batch, keyspace: Keyspace) -> Option<ShardId> {
    let mut firsts = frames.frames().flatten().filter(|frame| frame.kind != FrameKind::Group);
    let first = firsts.next().map(|frame| keyspace.shard(KeyHash(frame.head.hash)));
    if firsts.any(|frame| Some(keyspace.shard(KeyHash(frame.head.hash))) != first) {
        return None;
    }
    let (mut shard, mut is_alone) = (None, true);
    keys_of_run(frames, &mut |key| {
        let own = keyspace.shard(keyspace.locate(key));
        is_alone &= *shard.get_or_insert(own) == own;
    });
    shard.filter(|_| is_alone)
}

impl PendingRun {
    /// Counts the uses of its keys, and takes memory for its replies, by this core's own copies. The keys of other
    /// cores are taken to be like those.
    fn new(lent: &mut RequestContext<'_>, (terms, group): (&RunTerms, Option<u32>), frames: Batch) -> PendingRun {
        let (store, now, budget) = (&mut *lent.store, lent.now.wall, lent.room.budget);
        let (mut requests, mut first, mut written, mut writes, mut replied) = (0, None, None, false, 0usize);
        let mut has_own_keys = true;
        let has_all = store.owned().len() == usize::from(store.keyspace().shards.get());
        each_request(&frames, |head, request| {
            let is_read = matches!(request, Request::Get(_))
                || matches!(request, Request::Command(spec, ..) if !whole::writes(spec));
            let (hash, mut is_here) = (KeyHash(head.hash), true);
            (requests, writes) = (requests + 1, writes || !is_read);
            match request {
                _ if has_all => {}
                Request::Get(_) | Request::Set(..) => is_here = store.entries().owns(hash),
                _ => each_key(&request, &mut |key| is_here = is_here && store.entries().owns(store.locate(key))),
            }
            if !is_here {
                has_own_keys = false;
                replied = replied.saturating_add(progress::guess_reply(store, &request));
                return;
            }
            match request {
                Request::Get(key) => store.heat().note(hash, key, KeyUse::Read),
                Request::Set(key, ..) => store.heat().note(hash, key, KeyUse::Write),
                Request::Command(spec, args, _) => spec.note_keys(args, store),
                _ => {}
            }
            let own = Some(hash).filter(|hash| store.entries().owns(*hash));
            (first, written) = (first.or(own), written.or(own.filter(|_| !is_read)));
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
        let first_hash = |shard| store.keyspace().first_hash(shard);
        let chosen = lent.shards.log().and_then(LogShards::home_of_runs).map(first_hash);
        let home = chosen.or(written).or(first).unwrap_or_else(|| first_hash(ShardId(store.owned().start)));
        let is_spread = lent.shards.log().is_some_and(LogShards::are_primaries_spread);
        let only_shard = is_spread.then(|| only_shard_of(&frames, store.keyspace())).flatten();
        let home = only_shard.map_or(home, first_hash);
        let (layout, begun) = (store.together().version(), lent.since);
        let (conn, wholes, cores) = (terms.conn, terms.wholes.clone(), terms.remote_cores.clone().unwrap_or_default());
        let cores = if only_shard.is_some() { PrimaryCores::default() } else { cores };
        let may_grow = most_replied < progress::MOST_REPLIED;
        let terms = PieceTerms { most_replied, may_grow, needs_remote_reads: terms.needs_remote_reads };
        PendingRun {
            frames,
            conn,
            group,
            requests,
            layout,
            wholes,
            cores,
            home,
            end: None,
            only_shard,
            writes,
            has_own_keys,
            terms,
            reserved,
            in_window: 0,
            begun,
        }
    }

    /// Takes memory for longer replies, if there is any.
    #[cold]
    fn grow(&mut self, budget: &Arc<ClientBudget>, wanted: usize) {
        let more = (2 * wanted).saturating_sub(self.reserved.bytes());
        let is_granted = budget.grant(&mut self.reserved, MemoryNeed::of(more), Urgency::Ahead);
        self.terms.most_replied = if is_granted { wanted } else { self.terms.most_replied };
        self.terms.may_grow = is_granted && wanted < progress::MOST_REPLIED;
    }

    #[inline]
    fn place_of(&self, head: &FrameHead) -> RequestPlace {
        let whole = self.wholes.get(self.wholes.partition_point(|whole| whole.end <= head.slot));
        let first = whole.map(|whole| whole.start).filter(|first| *first <= head.slot);
        let is_part = PartIndex::is_timed(head).is_some();
        RequestPlace { command: first.unwrap_or(head.slot), is_in_whole: first.is_some(), is_part }
    }

    #[inline]
    fn sends(&self, head: &FrameHead) -> bool {
        self.end.is_none_or(|end| head.slot < end)
    }

    /// The core that has the primaries of the keys of a request.
    #[inline]
    fn core_of(&self, head: &FrameHead, keyspace: Keyspace) -> usize {
        self.cores.of(keyspace.shard(KeyHash(head.hash))).into()
    }
}

impl PendingRuns {
    #[cfg(debug_assertions)]
    pub(super) fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// Begins a run, and leaves an empty buffer in the place of its frames.
    pub(super) fn begin(
        &mut self,
        lent: &mut RequestContext<'_>,
        load: &mut RequestLoad,
        terms: (&RunTerms, Option<u32>),
        frames: &mut Batch,
    ) {
        let run = PendingRun::new(lent, terms, std::mem::replace(frames, self.spare.pop().unwrap_or_default()));
        load.add(Origin::Here, run.requests as usize, run.frames.bytes().len());
        let (writes, has_own_keys, number) = (run.writes, run.has_own_keys, self.runs.insert(run));
        if terms.0.lock_waits > 0 && self.runs[number].only_shard.is_none() {
            return self.await_keys(number, terms.0.lock_waits);
        }
        let Some(log) = lent.shards.log().filter(|_| !writes) else { return self.send(lent, number) };
        if terms.0.is_lone && !has_own_keys && log.uses_leases() {
            // By itself it gets its keys from the other cores of this node.
            let refused = Some((0, PieceRefusal::Unfit));
            return self.answer((&mut RequestEnding::of(lent), load), number, refused, &mut std::iter::empty());
        }
        if self.reading.is_empty() {
            self.news = log.copy_news();
        }
        let read = CopyRead::new(log.read_ticket(lent.now, Level::Quorum));
        self.read((lent, load), number, read, true);
    }

    #[cold]
    fn await_keys(&mut self, number: usize, waits: u8) {
        let (run, mut keys) = (&self.runs[number], Vec::new());
        each_request(&run.frames, |head, request| {
            each_key(&request, &mut |key| keys.push((run.place_of(head).command, key.to_vec())));
        });
        self.errands.push(RunErrand::AwaitKeys { number, keys, waits });
    }

    /// Sends a run whose keys were free, up to the first command whose shard has not answered.
    pub(super) fn end_wait(
        &mut self,
        (lent, load): (&mut RequestContext<'_>, &mut RequestLoad),
        number: usize,
        end: Option<u32>,
    ) {
        self.runs[number].end = end;
        match end {
            Some(0) => self.answer((&mut RequestEnding::of(lent), load), number, None, &mut std::iter::empty()),
            _ => self.send(lent, number),
        }
    }

    /// Whether [`PendingRuns::go_on`] has something to do.
    #[inline]
    pub(super) fn has_news(&self, log: &LogShards) -> bool {
        !self.reading.is_empty() && self.news != log.copy_news() || self.window.may_admit()
    }

    /// Goes on with those that await their echoes, or more room.
    pub(super) fn go_on(&mut self, lent: &mut RequestContext<'_>, load: &mut RequestLoad) {
        self.news = lent.shards.log().map_or(0, LogShards::copy_news);
        for (number, read) in std::mem::take(&mut self.reading) {
            self.read((lent, load), number, read, false);
        }
        while let Some((bytes, number)) = self.window.admit() {
            self.runs[number].in_window = bytes;
            self.runs[number].grow(lent.room.budget, bytes);
            self.send(lent, number);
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
        let are_here = |keys: &Vec<(KeyHash, &[u8])>| keys.iter().all(|(hash, _)| lent.store.entries().owns(*hash));
        let keys = has_plain_values(lent.store).then(|| read_keys(&run.frames, lent.store.keyspace())).flatten();
        let keys = keys.filter(are_here);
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
                let mut progress = RunExecution::new(runner, (lent.room.budget, run.terms.most_replied), &mut reply);
                each_request(&run.frames, |head, it| progress.step(run.place_of(head), KeyHash(head.hash), it));
                let (refused, ending) = (progress.end().refused, &mut RequestEnding::of(lent));
                self.runs[number].cores = PrimaryCores::default();
                self.answer((ending, load), number, refused, &mut std::iter::once(Ok(&reply[..])));
                let (hits, misses) = ending.reads;
                lent.store.count_reads(hits, misses);
                reply.clear();
                reply.shrink_to(KEPT.1);
                self.reply = reply;
            }
        }
    }

    fn send(&mut self, lent: &mut RequestContext<'_>, number: usize) {
        let PendingRun { terms, in_window, reserved, .. } = &mut self.runs[number];
        if terms.most_replied > WINDOWED && *in_window == 0 {
            match self.window.try_enter(terms.most_replied) {
                true => *in_window = terms.most_replied,
                // Most forecasts are far too high.
                false => (terms.most_replied, terms.may_grow, *reserved) = (WINDOWED, true, Reservation::default()),
            }
        }
        let (run, log) = (&self.runs[number], lent.shards.log_mut().expect("a cluster with a sequencer keeps its log"));
        let is_signed = run.writes && run.group.is_none() && lent.store.observers().notes_events();
        let author = is_signed.then(|| lent.messages.author_of(lent.room.here.0, run.conn)).flatten();
        let (keyspace, pieces) = (lent.store.keyspace(), &mut self.pieces);
        pieces.resize_with(pieces.len().max(run.cores.count().into()), || (ShardId(0), Vec::new()));
        each_frame(&run.frames, |frame| {
            if !run.sends(&frame.head) {
                return;
            }
            let (shard, piece) = &mut pieces[run.core_of(&frame.head, keyspace)];
            if piece.is_empty() {
                *shard = keyspace.shard(KeyHash(frame.head.hash));
            }
            bytes::push_request(piece, run.place_of(&frame.head), frame);
        });
        let write = |piece: &mut Vec<u8>, out: &mut Vec<u8>| {
            author.into_iter().for_each(|author| out.extend(author.signature()));
            out.extend_from_slice(LayoutStamp::of(run.layout).bytes());
            bytes::begin_piece(out, run.terms);
            out.append(piece);
            piece.shrink_to(KEPT.1);
        };
        let (token, level) = (OF_RUN | number as u64, Level::Quorum);
        let request = |kind| LogRequest { token, hash: run.home, kind, level, bytes: &[] };
        match run.only_shard {
            None => log.begin_with(lent.now, request(RequestKind::Sequenced), |out| {
                for (shard, piece) in pieces.iter_mut().filter(|(_, piece)| !piece.is_empty()) {
                    push_piece(out, *shard, |out| write(piece, out));
                }
            }),
            Some(_) if lent.store.entries().owns(run.home) => {
                log.begin_with(lent.now, request(RequestKind::Conditional), |out| write(&mut pieces[0].1, out));
            }
            Some(shard) => {
                let mut request = Vec::new();
                write(&mut pieces[0].1, &mut request);
                self.errands.push(RunErrand::Carry { number, shard, request });
            }
        }
    }

    /// The log has ended a run.
    pub(super) fn finish(
        &mut self,
        (ending, load): (&mut RequestEnding<'_>, &mut RequestLoad),
        number: usize,
        result: Result<&[u8], RequestError>,
    ) {
        let (PendingRun { writes, home, only_shard, .. }, text) = (&self.runs[number], &mut String::new());
        let (refused, error) = match result {
            Ok(reply) if only_shard.is_some() => return self.finish_carried((ending, load), number, Ok(reply)),
            Ok(reply) => match PieceReplies::read(reply) {
                Some(replies) => return self.answer((ending, load), number, replies.refused, &mut replies.map(Ok)),
                None => (None, UNREADABLE),
            },
            Err(RequestError::ReplyLost) => ((!writes).then_some((0, PieceRefusal::Contended)), REPLY_LOST),
            Err(why) => {
                *text = error_text(why, ending.keyspace.shard(*home), ending.accounts.settings);
                ((!writes && why == RequestError::Unknown).then_some((0, PieceRefusal::Unfit)), &text[..])
            }
        };
        self.answer((ending, load), number, refused, &mut std::iter::repeat(Err(error)));
    }

    /// Its only shard has ended a run, or failed with this text.
    pub(super) fn finish_carried(
        &mut self,
        (ending, load): (&mut RequestEnding<'_>, &mut RequestLoad),
        number: usize,
        result: Result<&[u8], &str>,
    ) {
        let refused = match result {
            Ok(reply) => bytes::refusal_in(reply),
            Err(_) => (!self.runs[number].writes).then_some((0, PieceRefusal::Unfit)),
        };
        self.answer((ending, load), number, refused, &mut std::iter::once(result));
    }

    /// Accounts and answers each request of a run, or tells its session that it is refused. `pieces` has the reply or
    /// the error of each piece. One that only needs more room is sent again.
    fn answer<'r>(
        &mut self,
        (ending, load): (&mut RequestEnding<'_>, &mut RequestLoad),
        number: usize,
        refused: Option<(u32, PieceRefusal)>,
        pieces: &mut dyn Iterator<Item = Result<&'r [u8], &'r str>>,
    ) {
        let PendingRun { terms, in_window, .. } = &mut self.runs[number];
        self.window.leave(std::mem::take(in_window));
        if refused == Some((0, PieceRefusal::Cramped)) && terms.may_grow {
            return self.window.wait((MORE_REPLIED * terms.most_replied).min(progress::MOST_REPLIED), number);
        }
        let (mut run, keyspace) = (self.runs.remove(number), ending.keyspace);
        let refused = refused.or(run.end.map(|end| (end, PieceRefusal::Unfit)));
        load.remove(Origin::Here, run.requests as usize, run.frames.bytes().len());
        let mut answers: SmallVec<Option<PieceAnswers<'_>>, 8> = SmallVec::from_elem(None, run.cores.count().into());
        match &mut answers[..] {
            [only] => *only = Some(PieceAnswers::failed(UNREADABLE)),
            all => each_frame(&run.frames, |frame| {
                if run.sends(&frame.head) {
                    all[run.core_of(&frame.head, keyspace)] = Some(PieceAnswers::failed(UNREADABLE));
                }
            }),
        }
        for (answers, piece) in answers.iter_mut().flatten().zip(pieces) {
            let reads;
            (*answers, reads) = piece.map_or_else(|text| (PieceAnswers::failed(text), (0, 0)), PieceAnswers::read);
            ending.reads = (ending.reads.0 + reads.0, ending.reads.1 + reads.1);
        }
        let took = ending.since.saturating_sub(run.begun);
        let mut reserved = std::mem::take(&mut run.reserved);
        each_frame(&run.frames, |frame| {
            let reserved = std::mem::take(&mut reserved);
            let origin = run.group.map_or(Origin::Here, |group| Origin::Foreign(group, frame.head.slot));
            if let Some((_, why)) = refused.filter(|(first, _)| frame.head.slot >= *first) {
                let why = if why == PieceRefusal::Contended { RunRefusal::Contended } else { RunRefusal::TooMuch };
                let answer = RemoteAnswer { status: ReplyStatus::Done, aux: why as i64, bytes: b"" };
                return ending.replies.put(origin, &frame.head, answer, Duration::ZERO, reserved);
            }
            let answer = answers[run.core_of(&frame.head, keyspace)].as_mut().expect("it has a request").take();
            // Its session accounts an EXEC.
            if frame.kind == FrameKind::Exec {
                ending.replies.put(origin, &frame.head, answer, Duration::ZERO, reserved);
            } else {
                let asked = AskedRequest::of(origin, frame);
                ending.replies.end((&mut ending.accounts, ending.here), asked, took, answer, reserved);
            }
        });
        if self.spare.len() < KEPT.0 {
            run.frames.clear(KEPT.1);
            self.spare.push(run.frames);
        }
    }
}
