//! Serves batches of frames: requests of siblings, foreign threads and other nodes.
//!
//! Batches are read in windows, so that the cache misses of several keys overlap. Not here: running, counting and
//! timing a request ([`crate::data::run`]), and how much memory it needs ([`crate::data::room`]).

use gridkv_engine::buffer::{ArgumentTable, LONG};
use gridkv_engine::command::{self, AtomicRole, CommandId, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{READ_WINDOW, Store};
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Urgency};
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, Frames, GroupKey, HEAD_LEN, Mark, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::discarded;
use gridkv_net::request::{CallEnd, PartIndex, Request};
use gridkv_net::returns;

use crate::data::cold::{ColdRequests, ReplyWay};
use crate::data::pace::{TurnPace, may_take_long};
use crate::data::replies::{FrameReply, ReplySink};
use crate::data::room::{self, ReplyRoom};
use crate::data::run::{CallSender, Runner, account, time_of};
use crate::data::terms::ReplyTerms;
use crate::data::{blocked, buffers, copies};
use crate::metrics::Watch;

/// The parts of a core that serving frames needs. Borrowed separately, so that the reply batch can be a lane of
/// the mesh.
pub(crate) struct Serving<'a> {
    pub(crate) runner: Runner<'a>,
    /// Reused for RESP replies.
    pub(crate) buffer: &'a mut Vec<u8>,
    /// The sibling that sent the frames.
    pub(crate) from: Option<CoreId>,
    /// Where frames of a sibling wait; `None` if the frames have waited.
    pub(crate) cold: Option<&'a mut ColdRequests>,
    /// The memory for replies, if the frames are a core's.
    pub(crate) room: Option<ReplyRoom<'a>>,
    /// The time for commands; `None` if a batch must be served to its end.
    pub(crate) pace: Option<&'a mut TurnPace>,
}

/// Replies of up to this size are made without room: the lanes limit their number.
const SHORT_REPLY: usize = 256;

impl Serving<'_> {
    /// Whether waiting clients must be [served](super::CoreState::serve_waiters) before the next request of a sibling.
    #[inline]
    fn has_waiters(&self) -> bool {
        self.runner.store.observers().has_awaited_changes(gridkv_engine::store::KeyListener::Here)
            && self.pace.is_some()
            && matches!(self.runner.role, super::run::StoreRole::Own { solo: true, .. })
    }

    /// Whether the frames have waited for the disk. Later requests may have been served, so they cannot be returned.
    fn have_waited(&self) -> bool {
        self.cold.is_none()
    }

    /// Whether a request has to wait for the next turn.
    #[inline]
    fn is_out_of_time(&mut self, frame: &Frame<'_>) -> bool {
        let is_long = || {
            let spec = command::by_id(CommandId(frame.head.spec)).filter(|_| frame.kind == FrameKind::Command);
            spec.is_none_or(|spec| may_take_long(spec, &[frame.payload]))
        };
        matches!(frame.kind, FrameKind::Command | FrameKind::Exec)
            && self.pace.as_mut().is_some_and(|pace| !pace.allows(is_long()))
    }

    /// Whether a request of a connection must be returned because an earlier one was.
    #[inline]
    fn follows_returned(&mut self, head: &FrameHead) -> bool {
        let (Some(room), Some(from)) = (&mut self.room, self.from) else { return false };
        room.returning.returns(from.0, head)
    }

    /// Gets the memory for a client's request: with the `replies`, or with the batch in which it is `kept`. Returns
    /// false if the request was returned or refused instead. `waited` are the bytes reserved while it waited.
    #[inline(never)]
    fn admit(
        &mut self,
        frame: &Frame<'_>,
        need: MemoryNeed,
        waited: usize,
        kept: Option<&mut Batch>,
        replies: &mut Batch,
    ) -> bool {
        let have_waited = self.have_waited();
        let reserved = if have_waited { Some(waited) } else { returns::reserved_for(&frame.head) };
        let is_behind = !have_waited && self.follows_returned(&frame.head);
        let (Some(room), Some(from)) = (&mut self.room, self.from) else { return true };
        if let Some(reserved) = reserved {
            // The connection counts its part until it has the reply. Counted twice, such replies would take the room of
            // input that has arrived.
            let promised = if have_waited || kept.is_some() { 0 } else { reserved.min(need.bytes) };
            let holder = kept.unwrap_or(replies).reservation();
            if let Err(text) = room::insist(room.budget, holder, need, (reserved, promised)) {
                self.refuse(frame, &text, replies);
                return false;
            }
            replies.add_promised(promised);
            return true;
        }
        let has_room = match kept {
            _ if is_behind => false,
            Some(kept) => need.bytes <= FREE_BYTES || room.budget.grant(kept.reservation(), need, Urgency::Ahead),
            None => need.bytes <= SHORT_REPLY || replies.make_room(room.budget, need.bytes),
        };
        if !has_room {
            room.returning.begin(from.0, frame.head.conn);
            let here = room.here;
            replies.push_reply(&frame.head, ReplyStatus::Nil, 0, &returns::payload(here.0, frame, need));
        }
        has_room
    }

    #[cold]
    fn refuse(&mut self, frame: &Frame<'_>, text: &str, replies: &mut Batch) {
        let (accounts, head) = (&mut self.runner.accounts, &frame.head);
        let text = if frame.kind == FrameKind::Exec { &discarded(text) } else { text };
        if let Some(spec) = account::command_of(frame.kind, head).filter(|_| PartIndex::is_timed(head).is_none()) {
            accounts.end(CallSender::of(head, self.from), spec, &[], None, CallEnd::Failed(text.as_bytes()));
        }
        replies.push_reply(head, ReplyStatus::Error, 0, text.as_bytes());
    }

    /// Whether a request of a sibling has to wait for the disk.
    #[inline]
    fn must_wait(&mut self, hash: KeyHash, request: &Request<'_>) -> bool {
        self.from.is_some()
            && self.cold.as_mut().is_some_and(|cold| cold.waits(self.runner.store, self.runner.now, hash, request))
    }

    /// Whether a sibling's long request has to wait in its lane for the memory that it will fill. To set it aside would
    /// be a long copy, too.
    #[cold]
    fn awaits_memory(&mut self, frame: &Frame<'_>) -> bool {
        let (store, len) = (&mut *self.runner.store, frame.payload.len());
        let awaits_copies = |store| {
            Request::read(frame, &mut Vec::new()).is_ok_and(|request| copies::prepare(store, &request) == Some(false))
        };
        match self.pace {
            None => false,
            _ if copies::has_long_table(frame) => copies::awaits_table(store, frame),
            _ => len >= LONG && awaits_copies(store),
        }
    }

    /// The same for a key of a group. Set aside, it would hold the memory for its reply twice.
    #[cold]
    fn awaits_value(&mut self, head: &FrameHead, key: &GroupKey<'_>) -> bool {
        self.pace.is_some()
            && !self.follows_returned(head)
            && copies::prepare(self.runner.store, &Request::Get(key.bytes)) == Some(false)
    }

    /// Whether a sibling's short command has to wait for its long copies.
    #[inline]
    fn awaits_copies(&mut self, frame: &Frame<'_>, request: &Request<'_>) -> bool {
        matches!(request, Request::Command(..))
            && self.from.is_some()
            && !self.have_waited()
            && frame.payload.len() < LONG
            && copies::prepare(self.runner.store, request) == Some(false)
    }

    /// Keeps such a request, if there is memory for it and its values.
    #[inline(never)]
    fn set_aside(&mut self, frame: &Frame<'_>, request: &Request<'_>, replies: &mut Batch) {
        let mut kept = buffers::take();
        if room::is_limited(&frame.head) {
            let need = room::need_of(self.runner.store, self.runner.now, KeyHash(frame.head.hash), request);
            if !self.admit(frame, need, 0, Some(&mut kept), replies) {
                return buffers::keep(kept);
            }
            if let Some(room) = self.room.as_ref().filter(|_| frame.payload.len() > FREE_BYTES) {
                let bytes = kept.reserved_bytes() + frame.payload.len();
                room.budget.count(kept.reservation(), bytes);
            }
        }
        request.write(frame.head, &mut kept);
        if let (Some(cold), Some(from)) = (&mut self.cold, self.from) {
            cold.keep_all(self.runner.store, kept, ReplyWay::Core(from));
        }
    }
}

/// A key of a group as a request of its own.
fn single<'k>(group: &FrameHead, key: &GroupKey<'k>) -> Frame<'k> {
    let (kind, own) = (FrameKind::Get, group.of_key(key.index));
    let head = FrameHead { hash: key.hash, a: 0, flag: 0, kind: kind as u8, ..own };
    Frame { kind, head, payload: key.bytes, payload_at: HEAD_LEN }
}

/// Whether a frame is a [script](crate::data::atomic::direct), which only a sibling sends.
#[inline]
pub(crate) fn is_script(frame: &Frame<'_>) -> bool {
    let spec = || command::by_id(CommandId(frame.head.spec));
    frame.kind == FrameKind::Command
        && spec().is_some_and(|spec| spec.first_key == 0 && spec.atomic_role() == AtomicRole::Script)
}

/// Answers `requests` from `mark` on, in order, into `replies`. If the replies reach `stop_at` bytes, the time is
/// over, or a sibling's script or a waiting client comes, returns the position of the first request not served.
pub(crate) fn batch(
    serving: &mut Serving<'_>,
    requests: &Batch,
    mark: Mark,
    stop_at: usize,
    replies: &mut Batch,
) -> Option<Mark> {
    let mut args = ArgumentTable::default();
    let mut frames = Frames::from(requests.bytes(), mark.at).peekable();
    let (mut keys_done, mut fetched_to) = (mark.keys, 0);
    let mut window = Vec::new();
    let whole = "batches inside a node are written by Batch, which writes whole frames";
    while let Some(first) = frames.next() {
        let first = first.expect(whole);
        if first.kind == FrameKind::Group {
            let has_neighbours = (first.head.a as usize) < requests.len();
            if has_neighbours && (first.at() > fetched_to || first.at() == mark.at) {
                fetched_to = prefetch_groups(serving.runner.store, requests, first.at());
            }
            if let Some(keys) = group(serving, &first, keys_done, stop_at, replies) {
                return Some(Mark { at: first.at(), keys });
            }
            keys_done = 0;
            continue;
        } else if serving.pace.is_some() && is_script(&first) {
            return Some(Mark { at: first.at(), keys: 0 });
        }
        // Prefetch first all buckets of a window, then all entries, so that the cache misses overlap. Then serve
        // the requests.
        window.clear();
        window.reserve(requests.len().min(AHEAD));
        let mut next = Some(first);
        while let Some(frame) = next {
            serving.runner.store.entries().prefetch_place(KeyHash(frame.head.hash));
            window.push(frame);
            let is_alike = |frame: &Frame<'_>| frame.kind != FrameKind::Group && !is_script(frame);
            let more = |frame: &Result<_, _>| window.len() < AHEAD && frame.as_ref().is_ok_and(is_alike);
            next = frames.next_if(more).map(|frame| frame.expect(whole));
        }
        if window.len() > 1 {
            window.iter().for_each(|frame| serving.runner.store.entries().prefetch_entry(KeyHash(frame.head.hash)));
        }
        for frame in &window {
            if replies.bytes().len() >= stop_at || serving.has_waiters() || serving.is_out_of_time(frame) {
                return Some(Mark { at: frame.at(), keys: 0 });
            }
            if frame.payload.len() > Spec::SHORT_PAYLOAD {
                drop(args);
                if serving.awaits_memory(frame) {
                    return Some(Mark { at: frame.at(), keys: 0 });
                }
                args = serving.runner.store.kept_tables().lend(frame.payload.len() / size_of::<u32>());
            }
            one_of(serving, frame, requests.reserved_bytes(), &mut args, replies);
        }
    }
    None
}

/// Frames that are prefetched before the first is served.
const AHEAD: usize = 32;
/// Most keys of a group that is prefetched with its neighbours.
const SHORT_GROUP: usize = 16;
/// Most keys of a group that gets a small window.
const FEW_KEYS: usize = 4;

/// Prefetches the entries of the short groups from `from` on, a window of them at most: each connection has a group of
/// its own, with too few keys to hide their cache misses. Returns the offset of the last such group.
#[inline(never)]
fn prefetch_groups(store: &Store, requests: &Batch, from: usize) -> usize {
    let (mut hashes, mut known, mut last) = ([KeyHash(0); READ_WINDOW], 0, from);
    for frame in Frames::from(requests.bytes(), from).map_while(Result::ok) {
        let keys = frame.head.a as usize;
        if frame.kind != FrameKind::Group || keys > SHORT_GROUP || known + keys > READ_WINDOW {
            break;
        }
        for (hash, key) in hashes[known..].iter_mut().zip(frame.keys(0).map_while(Result::ok)) {
            *hash = KeyHash(key.hash);
            store.entries().prefetch_place(*hash);
        }
        (known, last) = (known + keys, frame.at());
    }
    hashes[..known].iter().for_each(|hash| store.entries().prefetch_entry(*hash));
    last
}

/// Reads the keys of a group after the first `done`. If the replies reach `stop_at` bytes, returns how many are done.
#[inline(never)]
fn group(
    serving: &mut Serving<'_>,
    frame: &Frame<'_>,
    mut done: usize,
    stop_at: usize,
    replies: &mut Batch,
) -> Option<usize> {
    let mut keys = frame.keys(done).map(|key| key.expect("groups are made inside a node"));
    let is_limited = room::is_limited(&frame.head);
    let may_wait = serving.cold.as_ref().is_some_and(|cold| cold.may_hold(serving.runner.store));
    // With many cores most groups have one key, and to clear a whole window takes longer than to read it.
    let none = GroupKey { hash: 0, index: 0, bytes: b"" };
    let window: &mut [_] =
        if frame.head.a as usize <= FEW_KEYS { &mut [none; FEW_KEYS] } else { &mut [none; READ_WINDOW] };
    loop {
        let mut known = 0;
        for (place, key) in window.iter_mut().zip(&mut keys) {
            *place = key;
            known += 1;
        }
        if known == 0 {
            return None;
        }
        if may_wait {
            window[..known].iter().for_each(|key| serving.runner.store.entries().prefetch_place(KeyHash(key.hash)));
            window[..known].iter().for_each(|key| serving.runner.store.entries().prefetch_entry(KeyHash(key.hash)));
        }
        // Where values may be on disk, a key is read or kept before the next one is looked at: so `done` counts both.
        let at_once = if may_wait { 1 } else { known };
        let mut rest = &window[..known];
        while let Some(key) = rest.first() {
            if replies.bytes().len() >= stop_at {
                return Some(done);
            }
            let mut read = 0;
            if !serving.follows_returned(&frame.head) && !serving.must_wait(KeyHash(key.hash), &Request::Get(key.bytes))
            {
                let budget = serving.room.as_ref().filter(|_| is_limited).map(|room| room.budget);
                let mut lacks_room = false;
                read = serving.runner.short().get_many(
                    &rest[..at_once.min(rest.len())],
                    |key| (KeyHash(key.hash), key.bytes),
                    #[inline(always)]
                    |key, value| {
                        match value {
                            Ok(Some(value))
                                if value.len() > SHORT_REPLY
                                    && budget.is_some_and(|budget| {
                                        value.len() >= LONG || !replies.make_room(budget, value.len())
                                    }) =>
                            {
                                lacks_room = true;
                                return false;
                            }
                            Ok(value) => replies.push_value(&frame.head, key.index, value),
                            Err(text) => replies.push_error_of_key(&frame.head, key.index, text),
                        }
                        replies.bytes().len() < stop_at
                    },
                );
                if lacks_room {
                    serving.runner.short().take_back_get();
                    read -= 1;
                }
            }
            if read == 0 {
                // It is kept, returned, or long.
                if serving.awaits_value(&frame.head, key) {
                    return Some(done);
                }
                one(serving, &single(&frame.head, key), &mut Vec::new(), replies);
                read = 1;
            }
            (done, rest) = (done + read, &rest[read..]);
        }
    }
}

/// Answers one request; it always gets a reply.
#[inline]
pub(crate) fn one<'f>(serving: &mut Serving<'_>, frame: &Frame<'f>, args: &mut Vec<&'f [u8]>, replies: &mut Batch) {
    one_of(serving, frame, 0, args, replies);
}

/// As [`one`], for a request whose batch has reserved so many bytes.
#[inline]
fn one_of<'f>(
    serving: &mut Serving<'_>,
    frame: &Frame<'f>,
    reserved: usize,
    args: &mut Vec<&'f [u8]>,
    replies: &mut Batch,
) {
    let request = match Request::read(frame, args) {
        Ok(request) => request,
        Err(error) => {
            return FrameReply::new(&frame.head, replies, serving.buffer)
                .put_error(&format!("ERR malformed request: {error}"));
        }
    };
    let hash = KeyHash(frame.head.hash);
    if serving.must_wait(hash, &request) || serving.awaits_copies(frame, &request) {
        return serving.set_aside(frame, &request, replies);
    }
    let (is_limited, mut need) = (serving.room.is_some() && room::is_limited(&frame.head), MemoryNeed::default());
    if is_limited {
        need = room::need_of(serving.runner.store, serving.runner.now, hash, &request);
        let asks = need.bytes > SHORT_REPLY || serving.follows_returned(&frame.head);
        if asks && !serving.admit(frame, need, reserved, None, replies) {
            return;
        }
    }
    let Serving { runner, buffer, from, room, .. } = serving;
    let (head, now) = (&frame.head, runner.now);
    runner.now = time_of(head.level, now);
    match request {
        Request::Get(key) => {
            let mut reply = FrameReply::new(head, replies, buffer);
            reply.takes_long = is_limited;
            runner.short().get(hash, key, &mut reply);
        }
        Request::Set(key, value, at) => {
            runner.short().set(hash, key, value, at, &mut FrameReply::new(head, replies, buffer))
        }
        _ => {
            let budget = room.as_ref().filter(|_| is_limited).map(|room| room.budget);
            // The others go on writing: the step for blocking commands, and the thread of the application.
            let takes_rest = is_limited
                || blocked::is_attempt(head)
                || from.is_none() && matches!(request, Request::Command(.., Some(_)));
            let terms = &mut ReplyTerms::new(budget, takes_rest).with_promise(need.bytes);
            runner.sender = CallSender::of(head, *from);
            answer(runner, (head, request), terms, buffer, replies);
        }
    }
    runner.now = now;
}

/// Runs a request that has its memory. The sender of a part, or of an attempt of a blocking command, accounts it.
pub(super) fn answer(
    runner: &mut Runner<'_>,
    (head, request): (&FrameHead, Request<'_>),
    terms: &mut ReplyTerms<'_>,
    buffer: &mut Vec<u8>,
    replies: &mut Batch,
) {
    let (hash, mut reply) = (KeyHash(head.hash), FrameReply::new(head, replies, buffer));
    match PartIndex::is_timed(head) {
        Some(is_timed) => {
            reply.watch = is_timed.then(Watch::each);
            runner.run_for_sender(hash, request, terms, &mut reply);
        }
        None if blocked::is_attempt(head) => runner.run_for_sender(hash, request, terms, &mut reply),
        None => {
            // A session looks into the reply to a transaction.
            reply.takes_long = terms.budget.is_some() && matches!(request, Request::Command(..));
            runner.run(hash, request, terms, &mut reply);
        }
    }
    if let Some(rest) = terms.rest.take() {
        replies.rests().push(rest);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::settings::tests::settings;
    use crate::data::run::account::CallLogs;
    use crate::data::run::{CoreAccounts, StoreRole};
    use crate::metrics::CoreMetrics;
    use gridkv_engine::Millis;
    use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
    use gridkv_engine::store::{Store, StoreConfig};
    use proptest::prelude::*;

    const NOW: Millis = 1_800_000_000_000;
    /// The slot of requests that wait already.
    const EARLIER: u32 = 99;

    fn store() -> Store {
        let config = StoreConfig::default();
        let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        for number in 0..40 {
            let key = format!("key:{number}");
            store.set(store.locate(key.as_bytes()), key.as_bytes(), &vec![b'v'; number * 7], 0, NOW).unwrap();
        }
        store
    }

    /// The answer to each request of a batch, regardless of how frames group them.
    fn answers(replies: &Batch) -> Vec<(u32, u32, Option<Vec<u8>>)> {
        let mut answers = Vec::new();
        for frame in replies.frames().map(Result::unwrap) {
            let (slot, index, payload) = (frame.head.slot, frame.head.index, frame.payload);
            match frame.status() {
                ReplyStatus::Values => answers.extend(
                    frame
                        .values()
                        .map(Result::unwrap)
                        .map(|(index, place)| (slot, index, place.map(|place| payload[place].to_vec()))),
                ),
                ReplyStatus::Nil => answers.push((slot, index, None)),
                _ => answers.push((slot, index, Some(payload.to_vec()))),
            }
        }
        answers
    }

    #[test]
    fn the_reply_to_a_request_that_comes_again_counts_only_for_its_connection() {
        const LEN: usize = 100_000;
        let (mut store, mut metrics, mut buffer) = (store(), CoreMetrics::default(), Vec::new());
        let head = FrameHead { conn: 7, hash: store.locate(b"long").0, ..FrameHead::default() };
        store.set(KeyHash(head.hash), b"long", &[b'v'; LEN], 0, NOW).unwrap();
        let (mut requests, mut replies, mut again) = (Batch::new(), Batch::new(), Batch::new());
        Request::Get(b"long").write(head, &mut requests);
        let (first, need) = (requests.frames().next().unwrap().unwrap(), MemoryNeed::of_value(LEN + 16));
        replies.push_reply(&head, ReplyStatus::Nil, 0, &returns::payload(0, &first, need));
        let returned = returns::ReturnedRequest::read(&replies.frames().next().unwrap().unwrap()).unwrap();
        again.push(returned.again(need.bytes).head, FrameKind::Get, &[b"long"]);

        let (logs, settings) = (&mut CallLogs::new(0, 1), &settings());
        let accounts = CoreAccounts { metrics: &mut metrics, logs, settings };
        let (role, sender) = (StoreRole::Scratch, CallSender::APPLICATION);
        let runner = Runner { store: &mut store, role, now: NOW, sender, accounts };
        let (budget, returning, cold) = (&Default::default(), &mut Default::default(), &mut ColdRequests::default());
        let room = Some(room::ReplyRoom { budget, returning, here: CoreId(0) });
        let serving =
            &mut Serving { runner, buffer: &mut buffer, from: Some(CoreId(1)), cold: Some(cold), room, pace: None };
        batch(serving, &again, Mark::default(), usize::MAX, &mut replies);
        replies.count_in(budget);
        assert!(replies.bytes().len() > LEN && budget.used() < LEN / 2, "{}", budget.used());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_failure_persistence(
            proptest::test_runner::FileFailurePersistence::SourceParallel("tests/proptest-regressions"),
        ))]

        /// Serves single reads and groups, of existing and absent keys, in pieces or at once, or flattened from
        /// the position where a piece ended. Some keys have a request that waits for the disk, so further ones are
        /// kept behind it. Each request must be kept, or get the same single answer, in order.
        #[test]
        fn wherever_serving_stops_it_goes_on_with_the_next_key(
            asks in proptest::collection::vec((0u32..3, 0u32..50, any::<bool>()), 1..150),
            stops in proptest::collection::vec(1usize..3000, 0..10),
            waiting in proptest::collection::btree_set(0u32..50, 0..8),
        ) {
            let mut store = store();
            let (mut metrics, mut buffer) = (CoreMetrics::default(), Vec::new());
            let mut cold = ColdRequests::default();
            for number in &waiting {
                let key = format!("key:{number}");
                let head = FrameHead { hash: store.locate(key.as_bytes()).0, slot: EARLIER, ..FrameHead::default() };
                cold.keep(&mut store, CoreId(1), head, Request::Get(key.as_bytes()));
            }
            let (logs, settings) = (&mut CallLogs::new(0, 1), &settings());
            let accounts = CoreAccounts { metrics: &mut metrics, logs, settings };
            let (role, sender) = (StoreRole::Scratch, CallSender::APPLICATION);
            let runner = Runner { store: &mut store, role, now: NOW, sender, accounts };
            let from = Some(CoreId(1));
            let mut serving =
                Serving { runner, buffer: &mut buffer, from, cold: Some(&mut cold), room: None, pace: None };
            let mut requests = Batch::new();
            let (mut expected, mut kept) = (Vec::new(), Vec::new());
            for (at, &(slot, number, grouped)) in asks.iter().enumerate() {
                let (key, index) = (format!("key:{number}"), at as u32);
                let hash = serving.runner.store.locate(key.as_bytes());
                let head = FrameHead { hash: hash.0, slot, index, ..FrameHead::default() };
                match grouped {
                    true => requests.push_key(&head, key.as_bytes()),
                    false => requests.push(head, FrameKind::Get, &[key.as_bytes()]),
                }
                match waiting.contains(&number) {
                    true => kept.push((slot, index)),
                    false => expected.push((slot, index, (number < 40).then(|| vec![b'v'; number as usize * 7]))),
                }
            }
            prop_assert_eq!(requests.len(), asks.len());

            let (mut seen, mut mark) = (Vec::new(), Some(Mark::default()));
            for stop_at in stops {
                let Some(from) = mark else { break };
                let mut replies = Batch::new();
                mark = batch(&mut serving, &requests, from, stop_at, &mut replies);
                prop_assert!(!replies.is_empty() || !waiting.is_empty(), "a piece does something");
                seen.extend(answers(&replies));
            }
            if let Some(from) = mark {
                let flat = requests.flat(from);
                prop_assert!(flat.frames().all(|frame| frame.unwrap().kind == FrameKind::Get));
                let mut replies = Batch::new();
                prop_assert_eq!(batch(&mut serving, &flat, Mark::default(), usize::MAX, &mut replies), None);
                seen.extend(answers(&replies));
            }
            prop_assert_eq!(seen, expected);
            let mut behind = Vec::new();
            while let Some((id, request)) = cold.next(&mut store, 0) {
                let heads = request.requests.frames().map(|frame| frame.unwrap().head);
                behind.extend(heads.map(|head| (head.slot, head.index)));
                cold.done(&mut store, id, &request);
            }
            behind.retain(|&(slot, _)| slot != EARLIER);
            behind.sort_unstable_by_key(|&(_, index)| index);
            prop_assert_eq!(behind, kept);
        }
    }
}
