//! Requests that wait for values on disk (backend `tiered`). The core goes on meanwhile.
//!
//! A request runs when all values that it needs are in memory. One that finds a value on disk is kept here, with the
//! place of its reply, and runs when the ring of the sockets has read the value. Requests for the same key keep their
//! order: each key has a queue of the requests that touch it, and a request runs when it is the first in all of its
//! queues.
//!
//! ```text
//!   GET a   on disk: kept ──────────── read ──▶ runs, and its reply takes its place in the queue of replies
//!   GET b   in memory: runs at once                │
//!   SET a   behind GET a: kept ────────────────────┴──▶ runs
//! ```
//!
//! **A write that is computed ahead**, such as a large `SUNIONSTORE`, waits here in the same way, with any backend.
//! So does a request of a sibling or a thread whose [long copies](crate::data::copies) are prepared.
//!
//! **A request for a key that a transaction has [locked](crate::data::locks)** waits here, too. A flush waits until no
//! key is locked.
//!
//! **A request for a key that has moved** to another name takes a *detour* from here, and keeps its place in the queues
//! until it has run there.
//!
//! **If the disk is behind** with the values that leave memory, writes are kept here, too, until it has caught up.
//! Reads go on.
//!
//! **Values that are asked for take memory**, so a command with several of them is refused above
//! `Tiers::most_brought`. A transaction or a batch asks for that much ahead; its further commands wait for the disk.
//!
//! Not here: files ([`gridkv_engine::disk`]), and how requests run ([`crate::data::run`]).

use std::collections::VecDeque;

use gridkv_cluster::leaderless::cold::CLUSTER_TICKET;
use gridkv_engine::Millis;
use gridkv_engine::buffer::LONG;
use gridkv_engine::cold::AwaitedValues;
use gridkv_engine::command::forecast::ValueEffect;
use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace, NumberMap};
use gridkv_engine::store::{RequestName, Store, StoreError};
#[cfg(test)]
use gridkv_net::frame::FrameHead;
use gridkv_net::frame::{Batch, Frame, FrameKind};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::request::packed::Transaction;

use crate::data::calls::ReplyTo;
use crate::data::copies;
use crate::data::run::time_of;

/// From this many waiting requests on, or bytes of them and their values, connections and siblings must wait with
/// further ones.
const MOST_WAITING: usize = 4096;
const MOST_BYTES: usize = 64 << 20;
/// To copy very many arguments takes some milliseconds, and to begin their computation some more. So the two have turns
/// of their own, with so many between them that other clients get their replies.
const RESTING_TURNS: u8 = 3;
/// The queue of requests that have no key.
const ALL_KEYS: KeyHash = KeyHash::MAX;

/// Where the replies to a request go.
#[derive(Debug)]
pub(crate) enum ReplyWay {
    /// To a connection or a task of a core: this one or a sibling.
    Core(CoreId),
    /// To a foreign thread.
    Thread(ReplyTo),
    /// Nowhere: they are a copy of a [sequenced part](crate::data::sequenced), whose core then votes.
    Vote,
}

/// Requests that run together: a single one, or all of a foreign thread's batch.
#[derive(Debug)]
pub(crate) struct WaitingRequest {
    pub(crate) requests: Batch,
    pub(crate) way: ReplyWay,
    keys: Vec<KeyHash>,
    /// Values that were not read yet.
    missing: usize,
    /// Whether it may need room, which others have to leave.
    writes: bool,
    /// Its part of [`ColdRequests::bytes`].
    bytes: usize,
}

impl WaitingRequest {
    /// As [`is_prepared`]. If so, the store knows a single request of a core by its `id` until it has run.
    fn is_prepared(&self, store: &mut Store, id: u64, now: Millis) -> bool {
        // A vote refuses a long write, whose result would then only be in the way.
        if matches!(self.way, ReplyWay::Vote) {
            return true;
        }
        let is_named = self.requests.len() == 1 && matches!(self.way, ReplyWay::Core(_));
        let name = is_named.then_some(RequestName::Queued(id));
        store.name_request(name);
        let is_prepared = is_prepared(store, now, &self.requests);
        store.name_request(name.filter(|_| is_prepared));
        is_prepared
    }
}

/// The requests of a core that wait for values, or for earlier requests that do.
#[derive(Debug, Default)]
pub(crate) struct ColdRequests {
    waiting: NumberMap<u64, WaitingRequest>,
    queues: NumberMap<KeyHash, VecDeque<u64>>,
    /// Requests whose turn it may be.
    candidates: VecDeque<u64>,
    /// Writes that only wait for the disk to catch up.
    held_back: Vec<u64>,
    /// Writes that only wait for their computations.
    unprepared: Vec<u64>,
    /// Requests that wait for locks, and whether one has been released since they were looked at.
    locked_out: (Vec<u64>, bool),
    /// Requests that are on a detour.
    detours: usize,
    /// Long requests that have just come, and the turns until they are candidates.
    resting: Vec<(u64, u8)>,
    /// Tickets of values that have arrived for the cluster's machines.
    pub(crate) for_cluster: Vec<u64>,
    /// Whether values were asked for that the kernel does not know yet.
    is_fresh: bool,
    bytes: usize,
    /// Whether `bytes` is so high that further requests should wait.
    holds_much: bool,
    last: u64,
}

impl ColdRequests {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// The number of the newest request.
    pub(crate) fn last(&self) -> u64 {
        self.last
    }

    /// Whether all requests up to that number have run.
    pub(crate) fn has_run(&self, last: u64) -> bool {
        self.detours == 0 && self.waiting.keys().all(|id| *id > last)
    }

    /// Whether there may be something to run, or to read.
    #[inline]
    pub(crate) fn has_work(&self) -> bool {
        self.is_fresh || !self.candidates.is_empty() || !self.resting.is_empty() || self.locked_out.1
    }

    /// Whether further requests should wait where they are.
    #[inline]
    pub(crate) fn is_full(&self) -> bool {
        self.waiting.len() + self.detours >= MOST_WAITING || self.holds_much
    }

    fn set_bytes(&mut self, bytes: usize, store: &Store) {
        // The other cores hold as much.
        let cores = usize::from(store.keyspace().shards.get()).div_ceil(store.owned().len());
        (self.bytes, self.holds_much) = (bytes, bytes >= MOST_BYTES.min(store.tiers().most_brought() / cores).max(1));
    }

    /// Whether even a GET or a SET may have to wait.
    #[inline]
    pub(crate) fn may_hold(&self, store: &Store) -> bool {
        store.entries().is_tiered() | store.entries().may_have_layout() | !self.is_empty() | !store.pins().is_empty()
    }

    /// Whether a request has to wait, for any reason.
    #[inline(always)]
    pub(crate) fn waits(&self, store: &mut Store, now: Millis, hash: KeyHash, request: &Request<'_>) -> bool {
        self.may_hold(store) && self.must_wait(store, hash, request)
            || matches!(request, Request::Command(spec, args, _)
                if spec.may_be_prepared(args)
                    && (Spec::needs_name(args) || spec.needs_preparation(args, store, now, None)))
    }

    /// A computation has ended, or left its place.
    pub(crate) fn on_prepared(&mut self) {
        self.candidates.extend(self.unprepared.drain(..));
    }

    /// A transaction has released its locks.
    pub(crate) fn on_unlocked(&mut self) {
        self.locked_out.1 = !self.locked_out.0.is_empty();
    }

    /// Whether a request that waits for a lock may need this key, or any.
    pub(crate) fn awaits_lock(&self, key: Option<KeyHash>) -> bool {
        let is_needed = |key| self.queues.contains_key(&key) || self.queues.contains_key(&ALL_KEYS);
        !self.locked_out.0.is_empty() && key.is_none_or(is_needed)
    }

    /// Whether a request has to wait: for a lock, for a value on disk, or for an earlier request with the same key.
    #[inline(never)]
    pub(crate) fn must_wait(&self, store: &mut Store, hash: KeyHash, request: &Request<'_>) -> bool {
        if let Request::Get(key) = request {
            return self.is_taken(store, hash, key) || store.entries().is_cold(hash, key);
        } else if let Request::Command(spec @ Spec { first_key: 0, .. }, ..) = request {
            return store.pins().whole.is_some() || spec.flags.contains(Flags::WRITE) && !store.pins().is_empty();
        }
        let keyspace = store.keyspace();
        let mut waits = takes_room(request) && store.entries().is_tiered() && store.is_disk_behind();
        each_key(keyspace, hash, request, &mut |hash, key, need| {
            waits = waits
                || self.is_taken(store, hash, key)
                || (need.applies(store, hash, key) && store.entries().is_cold(hash, key));
        });
        waits
    }

    #[inline]
    fn is_taken(&self, store: &Store, hash: KeyHash, key: &[u8]) -> bool {
        !self.is_empty() && self.queues.contains_key(&hash)
            || store.pins().holder_of(hash, key).is_some()
            || store.together().is_outdated(key)
    }

    /// The first of these keys, as far as their GETs need not wait.
    #[inline(never)]
    pub(crate) fn at_hand<'a, 'k, K>(
        &self,
        store: &Store,
        keys: &'a [K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
    ) -> &'a [K] {
        let in_memory = &keys[..store.count_in_memory(keys, &located)];
        let is_free = |key: &&K| {
            let (hash, key) = located(key);
            !self.is_taken(store, hash, key)
        };
        &keys[..in_memory.iter().take_while(is_free).count()]
    }

    /// As [`ColdRequests::must_wait`], for any of a batch.
    pub(crate) fn must_any_wait(&self, store: &mut Store, requests: &Batch) -> bool {
        let mut args = Vec::new();
        requests.frames().any(|frame| {
            let frame = frame.expect("batches inside a node are whole");
            if frame.kind == FrameKind::Group {
                let mut keys = frame.keys(0).map(|key| key.expect("groups are made inside a node"));
                return keys.any(|key| self.must_wait(store, KeyHash(key.hash), &Request::Get(key.bytes)));
            }
            let request = Request::read_start(&frame, &mut args);
            // A malformed request gets its error when it runs.
            request.is_ok_and(|request| self.must_wait(store, KeyHash(frame.head.hash), &request))
        })
    }

    /// As [`ColdRequests::keep_all`], for one request.
    #[cfg(test)]
    pub(crate) fn keep(&mut self, store: &mut Store, core: CoreId, head: FrameHead, request: Request<'_>) {
        let mut requests = Batch::new();
        request.write(head, &mut requests);
        self.keep_all(store, requests, ReplyWay::Core(core));
    }

    /// Keeps requests that run together until they can.
    pub(crate) fn keep_all(&mut self, store: &mut Store, requests: Batch, way: ReplyWay) {
        self.last += 1;
        let (id, mut keys) = (self.last, Vec::new());
        let (awaited, writes) = ask_for_values(store, &requests, id, |hash| keys.push(hash));
        let (missing, bytes) = (awaited.values, awaited.bytes + requests.bytes().len());
        keys.extend(keys.is_empty().then_some(ALL_KEYS));
        keys.sort_unstable();
        keys.dedup();
        for key in &keys {
            self.queues.entry(*key).or_default().push_back(id);
        }
        self.set_bytes(self.bytes + bytes, store);
        let is_long = requests.frames().flatten().next().is_some_and(|frame| copies::has_long_table(&frame));
        self.waiting.insert(id, WaitingRequest { requests, way, keys, missing, writes, bytes });
        match missing {
            0 if is_long => self.resting.push((id, RESTING_TURNS)),
            0 => self.candidates.push_back(id),
            _ => self.is_fresh = true,
        }
    }

    /// The kernel was told what to read.
    pub(crate) fn on_fetching(&mut self) {
        self.is_fresh = false;
    }

    /// Takes the next request that can run. Call [`ColdRequests::done`] when it has run.
    pub(crate) fn next(&mut self, store: &mut Store, now: Millis) -> Option<(u64, WaitingRequest)> {
        store.entries_mut().arrived(&mut |id| {
            if id & CLUSTER_TICKET != 0 {
                self.for_cluster.push(id);
            } else if let Some(request) = self.waiting.get_mut(&id) {
                request.missing -= 1;
                if request.missing == 0 {
                    self.candidates.push_back(id);
                }
            }
        });
        let is_behind = store.entries().is_tiered() && store.is_disk_behind();
        if !is_behind {
            self.candidates.extend(self.held_back.drain(..));
        }
        if std::mem::take(&mut self.locked_out.1) {
            self.candidates.extend(self.locked_out.0.drain(..));
        }
        while let Some(id) = self.candidates.pop_front() {
            let Some(request) = self.waiting.get_mut(&id) else { continue };
            let is_first = |key: &KeyHash| self.queues.get(key).is_some_and(|queue| queue.front() == Some(&id));
            if request.missing == 0 && request.keys.iter().all(is_first) {
                let pins = store.pins();
                if request.keys.iter().any(|key| pins.holder(*key).is_some() || *key == ALL_KEYS && !pins.is_empty()) {
                    self.locked_out.0.push(id);
                    continue;
                }
                if request.writes && is_behind {
                    self.held_back.push(id);
                    continue;
                }
                // Values may have left memory, or moved on disk, while it waited.
                if store.entries().is_tiered() {
                    request.missing = ask_for_values(store, &request.requests, id, drop).0.values;
                }
                if request.missing > 0 {
                    self.is_fresh = true;
                    continue;
                }
                // To ask would take a pass through all of its arguments.
                let is_long = request.requests.bytes().len() > Spec::SHORT_PAYLOAD;
                if is_long && request.keys.iter().any(|key| store.is_computing(*key))
                    || !request.is_prepared(store, id, now)
                {
                    self.unprepared.push(id);
                    continue;
                }
                let request = self.waiting.remove(&id)?;
                self.set_bytes(self.bytes - request.bytes, store);
                return Some((id, request));
            }
        }
        self.resting.iter_mut().for_each(|(_, turns)| *turns -= 1);
        self.candidates.extend(self.resting.extract_if(.., |(_, turns)| *turns == 0).map(|(id, _)| id));
        None
    }

    /// Whether a request that can run names a key that has moved. If so, it is on a detour from now on.
    pub(crate) fn begins_detour(&mut self, store: &mut Store, request: &WaitingRequest) -> bool {
        let mut has_moved = false;
        if store.together().layout().is_some() {
            let look = &mut |hash, key: &[u8], _| has_moved |= hash != ALL_KEYS && store.together().is_outdated(key);
            each_key_of_batch(store.keyspace(), &request.requests, look);
        }
        self.detours += usize::from(has_moved);
        if has_moved {
            store.name_request(None);
        }
        has_moved
    }

    /// As [`ColdRequests::done`], after a detour.
    pub(crate) fn end_detour(&mut self, store: &mut Store, id: u64, request: &WaitingRequest) {
        self.detours -= 1;
        self.done(store, id, request);
    }

    /// Lets the requests behind one that has run take their turn.
    pub(crate) fn done(&mut self, store: &mut Store, id: u64, request: &WaitingRequest) {
        if !matches!(request.way, ReplyWay::Vote) {
            store.release(id);
        }
        store.name_request(None);
        for key in &request.keys {
            let Some(queue) = self.queues.get_mut(key) else { continue };
            queue.pop_front();
            match queue.front() {
                Some(next) => self.candidates.push_back(*next),
                None => _ = self.queues.remove(key),
            }
        }
    }
}

/// Whether a batch can run without waiting for a computation or for long copies. Only its first long request gets them.
pub(crate) fn is_prepared(store: &mut Store, now: Millis, requests: &Batch) -> bool {
    let has_command = || requests.frames().flatten().any(|frame| frame.kind == FrameKind::Command);
    if !store.entries().has_large_values() && requests.bytes().len() <= Spec::SHORT_PAYLOAD && !has_command() {
        return true;
    } else if requests.frames().flatten().next().is_some_and(|first| copies::awaits_table(store, &first)) {
        return false;
    }
    let mut args = store.kept_tables().lend(requests.bytes().len() / size_of::<u32>());
    let may_copy = store.has_long_strings() || requests.bytes().len() >= LONG;
    let is_asked = |kind| kind == FrameKind::Command || may_copy && kind == FrameKind::Set;
    let mut frames = requests.frames().flatten().filter(|frame| is_asked(frame.kind));
    let look = |frame| {
        let request = Request::read(&frame, &mut args).ok()?;
        let computed = match request {
            Request::Command(spec, args, _) => spec.is_prepared(args, store, time_of(frame.head.level, now), None),
            _ => None,
        };
        computed.or_else(|| copies::prepare(store, &request))
    };
    frames.find_map(look) != Some(false)
}

/// The values on disk that a request needs, each once.
#[derive(Default)]
struct NeededValues {
    keys: NumberMap<KeyHash, ()>,
    bytes: usize,
}

impl NeededValues {
    /// Returns whether the value of that key is on disk, and was not added before.
    fn add(&mut self, store: &mut Store, hash: KeyHash, key: &[u8]) -> bool {
        let new = store.entries_mut().cold_len(hash, key).filter(|_| self.keys.insert(hash, ()).is_none());
        self.bytes += new.unwrap_or(0);
        new.is_some()
    }

    /// Whether they may be in memory together. A single value always may.
    fn fit(&self, store: &Store) -> bool {
        self.keys.len() <= 1 || self.bytes <= store.tiers().most_brought()
    }
}

/// Has the disk read the values that `requests` need, and calls `touches` with each of their keys. Returns what must
/// be waited for, and whether one of them may need more memory.
fn ask_for_values(
    store: &mut Store,
    requests: &Batch,
    ticket: u64,
    mut touches: impl FnMut(KeyHash),
) -> (AwaitedValues, bool) {
    let (keyspace, mut awaited, mut needed) = (store.keyspace(), AwaitedValues::default(), NeededValues::default());
    let mut add = |hash: KeyHash, key: &[u8], need: ValueNeed| {
        touches(hash);
        let asks = need.applies(store, hash, key) && needed.add(store, hash, key) && needed.fit(store);
        if let Some(len) = asks.then(|| store.entries_mut().ask(hash, key, ticket)).flatten() {
            awaited.add(len);
        }
    };
    let writes = each_key_of_batch(keyspace, requests, &mut add);
    (awaited, writes)
}

/// As [`each_key`], for all requests. Returns whether one of them may need more memory.
fn each_key_of_batch(keyspace: Keyspace, requests: &Batch, look: &mut impl FnMut(KeyHash, &[u8], ValueNeed)) -> bool {
    let (mut writes, mut args) = (false, Vec::new());
    for frame in requests.frames() {
        writes |= each_key_of_frame(keyspace, &frame.expect("batches inside a node are whole"), &mut args, look);
    }
    writes
}

/// The same for the requests of one frame.
pub(super) fn each_key_of_frame<'f>(
    keyspace: Keyspace,
    frame: &Frame<'f>,
    args: &mut Vec<&'f [u8]>,
    look: &mut impl FnMut(KeyHash, &[u8], ValueNeed),
) -> bool {
    if frame.kind == FrameKind::Group {
        for key in frame.keys(0) {
            let key = key.expect("groups are made inside a node");
            look(KeyHash(key.hash), key.bytes, ValueNeed::Always);
        }
    } else if let Ok(request) = Request::read_start(frame, args) {
        each_key(keyspace, KeyHash(frame.head.hash), &request, look);
        return takes_room(&request);
    }
    false
}

/// Whether a request may need more memory.
fn takes_room(request: &Request<'_>) -> bool {
    match request {
        Request::Get(_) | Request::Delete(_) | Request::Version(_) => false,
        Request::Set(..) | Request::Exec(..) => true,
        Request::Command(spec, ..) => spec.flags.contains(Flags::DENYOOM),
    }
}

/// Calls `look` with each key of a request, and whether the request needs its value.
#[inline]
fn each_key(
    keyspace: Keyspace,
    hash: KeyHash,
    request: &Request<'_>,
    look: &mut impl FnMut(KeyHash, &[u8], ValueNeed),
) {
    let mut of_command = |spec: &'static Spec, args: &[&[u8]]| {
        let need = ValueNeed::of(spec, args);
        spec.keys(args).for_each(|at| look(keyspace.locate(args[at]), args[at], need));
    };
    match *request {
        Request::Get(key) => look(hash, key, ValueNeed::Always),
        Request::Set(key, ..) | Request::Delete(key) | Request::Version(key) => look(hash, key, ValueNeed::Never),
        Request::Command(Spec { first_key: 0, .. }, ..) => look(ALL_KEYS, &[], ValueNeed::Never),
        Request::Command(spec, args, _) => of_command(spec, args),
        Request::Exec(packed, _) => {
            Transaction::each_command(packed, of_command);
            let watched = Transaction::read(packed).into_iter().flat_map(|all| all.watched());
            watched.for_each(|watched| look(watched.hash, watched.key, ValueNeed::Never));
        }
    }
}

/// Whether a request needs the value of a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ValueNeed {
    Never,
    /// A new expiry is an edit of a collection.
    IfCollection,
    Always,
}

impl ValueNeed {
    fn of(spec: &Spec, args: &[&[u8]]) -> ValueNeed {
        match spec.needs_values(args) {
            true => ValueNeed::Always,
            false if matches!(spec.forecast(args, &mut |_| 0).effect, ValueEffect::Expire(_)) => {
                ValueNeed::IfCollection
            }
            false => ValueNeed::Never,
        }
    }

    fn applies(self, store: &Store, hash: KeyHash, key: &[u8]) -> bool {
        self == ValueNeed::Always || self == ValueNeed::IfCollection && store.kind_of(hash, key, 0).is_some()
    }
}

/// Brings the values that a command needs into memory. Waits for the disk if nobody has asked for them before.
///
/// # Errors
/// [`StoreError::Backend`]: one of them cannot be read. [`StoreError::TooMuchFromDisk`].
pub(crate) fn bring_values(store: &mut Store, spec: &Spec, args: &[&[u8]]) -> Result<(), StoreError> {
    if spec.needs_values(args) {
        let mut needed = NeededValues::default();
        spec.keys(args).for_each(|at| _ = needed.add(store, store.locate(args[at]), args[at]));
        if !needed.fit(store) {
            return Err(StoreError::TooMuchFromDisk);
        }
        for at in spec.keys(args) {
            store.bring(store.locate(args[at]), args[at])?;
        }
    }
    Ok(())
}

#[cfg(debug_assertions)]
impl ColdRequests {
    pub(super) fn invariants(&self, store: &Store) {
        let bytes: usize = self.waiting.values().map(|request| request.bytes).sum();
        assert_eq!(self.bytes, bytes, "the waiting requests are counted");
        assert_eq!(self.is_empty(), self.waiting.len() + self.detours == 0, "a place in a queue ends with its request");
        let (locked_out, is_due) = &self.locked_out;
        assert!(
            locked_out.is_empty() || *is_due || !store.pins().is_empty(),
            "a request waits only for a lock that exists"
        );
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;
    use gridkv_engine::backend::{DEFAULT_BACKEND, Registry, TIERED_BACKEND};
    use gridkv_engine::cold::{ColdError, ColdPlace, ColdValues, LeavingValue};
    use gridkv_engine::command::CommandContext;
    use gridkv_engine::store::StoreConfig;
    use gridkv_net::resp::{Protocol, Writer};

    /// Requests without cold values wait only for each other.
    #[test]
    fn requests_of_a_key_keep_their_order_and_others_do_not_wait() {
        let config = StoreConfig::default();
        let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        let mut cold = ColdRequests::default();
        let keyspace = store.keyspace();
        let hash = |key: &[u8]| keyspace.locate(key);
        let (a, b, c) = (hash(b"a"), hash(b"b"), hash(b"c"));
        let mset = gridkv_engine::command::lookup(b"mset").unwrap();
        let both: [&[u8]; 5] = [b"MSET", b"a", b"1", b"b", b"2"];
        let head = |slot| FrameHead { slot, ..FrameHead::default() };
        assert!(!cold.must_wait(&mut store, a, &Request::Get(b"a")));
        cold.keep(&mut store, CoreId(0), FrameHead { hash: a.0, ..head(1) }, Request::Get(b"a"));
        assert!(cold.must_wait(&mut store, a, &Request::Command(mset, &both, None)));
        cold.keep(&mut store, CoreId(0), FrameHead { hash: a.0, ..head(2) }, Request::Command(mset, &both, None));
        cold.keep(&mut store, CoreId(0), FrameHead { hash: b.0, ..head(3) }, Request::Set(b"b", b"3", 0));
        cold.keep(&mut store, CoreId(0), FrameHead { hash: c.0, ..head(4) }, Request::Delete(b"c"));
        assert!(cold.must_wait(&mut store, b, &Request::Set(b"b", b"4", 0)));
        assert!(!cold.must_wait(&mut store, hash(b"d"), &Request::Set(b"d", b"4", 0)));
        let mut order = Vec::new();
        while let Some((id, request)) = cold.next(&mut store, 0) {
            order.push(request.requests.frames().next().unwrap().unwrap().head.slot);
            cold.done(&mut store, id, &request);
        }
        order.sort_by_key(|slot| *slot == 4);
        assert_eq!(order, [1, 2, 3, 4]);
        assert!(cold.is_empty() && cold.queues.is_empty() && cold.bytes == 0);
    }

    #[test]
    fn only_a_request_that_runs_next_begins_a_computation() {
        let config = StoreConfig::default();
        let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
        let (store, mut cold) = (&mut Store::new(config, backend), ColdRequests::default());
        let [rpush, lrem] = [&b"rpush"[..], b"lrem"].map(|name| gridkv_engine::command::lookup(name).unwrap());
        let args = &[&[&b"RPUSH"[..], b"jobs"][..], &vec![&b"job"[..]; 5000]].concat();
        let mut reply = Vec::new();
        let out = &mut Writer::new(Protocol::Resp2, &mut reply);
        rpush.run.unwrap()(&mut CommandContext { store, args, now: 1, out, aux: 0 });
        let (hash, request) = (store.locate(b"jobs"), Request::Command(lrem, &[b"LREM", b"jobs", b"1", b"x"], None));
        assert!(cold.waits(store, 1, hash, &request) && !store.is_preparing());
        let (head, mut requests) = (FrameHead { hash: hash.0, ..FrameHead::default() }, Batch::new());
        request.write(head, &mut requests);
        cold.keep_all(store, requests, ReplyWay::Vote);
        let (id, vote) = cold.next(store, 1).expect("a vote waits for no computation");
        cold.done(store, id, &vote);
        assert!(!store.is_preparing());
        cold.keep(store, CoreId(0), head, request);
        assert!(cold.next(store, 1).is_none() && store.is_preparing());
    }

    /// A disk of which a test says whether it is behind.
    #[derive(Debug)]
    struct SlowDisk(Rc<Cell<bool>>);

    impl ColdValues for SlowDisk {
        fn store(&mut self, _: LeavingValue<'_>) -> Result<ColdPlace, ColdError> {
            Err(ColdError("no value leaves memory here".into()))
        }

        fn load(&mut self, _: ColdPlace, _: &[u8], _: usize) -> Result<Vec<u8>, ColdError> {
            Err(ColdError("no value is on disk here".into()))
        }

        fn load_at_once(&mut self, _: ColdPlace, _: &[u8], _: usize) -> Option<Result<Vec<u8>, ColdError>> {
            None
        }

        fn ask(&mut self, _: ColdPlace, _: &[u8], _: usize, _: u64) -> bool {
            false
        }

        fn arrived(&mut self, _: &mut dyn FnMut(u64)) {}

        fn release(&mut self, _: u64) {}

        fn is_behind(&mut self) -> bool {
            self.0.get()
        }
    }

    #[test]
    fn writes_wait_for_a_disk_that_is_behind_and_reads_do_not() {
        let config = StoreConfig::default();
        let backend = Registry::default().make(TIERED_BACKEND, &config.backend()).unwrap();
        let mut store = Store::new(config, backend);
        let is_behind = Rc::new(Cell::new(true));
        store.entries_mut().keep_cold_in(Box::new(SlowDisk(is_behind.clone())));
        let mut cold = ColdRequests::default();
        let hash = store.locate(b"a");
        let set = Request::Set(b"a", b"1", 0);
        assert!(cold.must_wait(&mut store, hash, &set));
        assert!(!cold.must_wait(&mut store, hash, &Request::Get(b"a")));
        assert!(!cold.must_wait(&mut store, hash, &Request::Delete(b"a")));
        cold.keep(&mut store, CoreId(0), FrameHead { hash: hash.0, ..FrameHead::default() }, set);
        assert!(cold.must_wait(&mut store, hash, &Request::Get(b"a")), "behind the write of the same key");
        assert!(cold.next(&mut store, 0).is_none() && !cold.has_work());
        is_behind.set(false);
        let (id, request) = cold.next(&mut store, 0).expect("the disk has caught up");
        cold.done(&mut store, id, &request);
        assert!(cold.is_empty() && cold.next(&mut store, 0).is_none());
    }
}
