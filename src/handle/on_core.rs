//! [`CoreHandle`]: for application code that runs beside the data.

use std::future::{Future, poll_fn};
use std::task::{Poll, Waker, ready};
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{READ_WINDOW, Store};
use gridkv_net::frame::{FrameHead, GroupKey};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::resp::Protocol;

use crate::cluster;
use crate::commands::databases;
use crate::cores::{CoreRc, spawn_guarded};
use crate::data::replies::OwnedReply;
use crate::data::run::Way;
use crate::data::terms::ReplyTerms;
use crate::data::waiters::Waiters;
use crate::data::{CoreState, LOCAL};
use crate::handle::names::KeyNames;
use crate::handle::{
    SetArgs, SetOptions, SetOutcome, check_key, check_value, counted, counting, milliseconds, renamed, spec_of,
};
use crate::metrics::CoreMetrics;
use crate::{Error, Values, executor};

/// Most keys of a group that are begun before other work of the core gets its turn.
const KEYS_AT_ONCE: usize = 512;
/// From this many waiting requests on, a task or group sends them to siblings before the turn ends.
const WORTH_A_BATCH: usize = 32;

/// A handle of one core, for code that [`crate::GridKv::on_core`] runs there.
///
/// For keys of this core, [`CoreHandle::read`] and [`CoreHandle::write`] are plain function calls into its table.
/// The asynchronous operations take any key: they run at once if this core owns it, and with one hop to a sibling
/// otherwise. Requests made before the next `await` that really waits share one batch per sibling.
///
/// The type is neither `Send` nor `Sync`: it never leaves its core.
#[derive(Clone)]
pub struct CoreHandle {
    core: CoreRc,
}

impl std::fmt::Debug for CoreHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CoreHandle").field("core", &self.id()).finish_non_exhaustive()
    }
}

impl CoreHandle {
    pub(crate) fn new(core: CoreRc) -> CoreHandle {
        core.before_work_in_place();
        CoreHandle { core }
    }

    /// This core's number, from 0.
    pub fn id(&self) -> usize {
        self.core.id.index()
    }

    /// Number of cores of the node.
    pub fn cores(&self) -> usize {
        self.core.topology.cores()
    }

    /// Whether this core owns `key`. That changes only with the rules of [`together`](crate::Builder::together).
    #[inline]
    pub fn owns(&self, key: impl AsRef<[u8]>) -> bool {
        self.locate(&self.names().inner(key.as_ref())).1 == self.core.id
    }

    #[inline(always)]
    pub(super) fn names(&self) -> KeyNames<'_> {
        KeyNames(self.core.topology.owners.rules())
    }

    #[inline(always)]
    fn locate(&self, key: &[u8]) -> (KeyHash, CoreId) {
        let topology = &self.core.topology;
        let hash = topology.owners.keyspace().locate(key);
        (hash, topology.owners.owner_of(hash))
    }

    #[cold]
    fn not_owned(&self, hash: KeyHash) -> Error {
        Error::NotOwned { core: self.id(), owner: self.core.topology.owners.owner_of(hash).index() }
    }

    /// Calls `work` with the state of this core, and with the hash and the inner key of one of its keys.
    #[inline(always)]
    fn in_place<T>(
        &self,
        key: &[u8],
        writes: bool,
        work: impl FnOnce(&mut CoreState, KeyHash, &[u8]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let mut state = self.core.state.borrow_mut();
        if state.store.pins().is_empty() & !state.sequence.is_active()
            && state.store.together().mark(Database::FIRST, key).is_none()
        {
            let hash = state.store.locate(key);
            if state.store.entries().owns(hash) {
                return work(&mut state, hash, key);
            }
        }
        drop(state);
        self.in_place_with_care(key, writes, work)
    }

    /// Out of line, it leaves the length of all other keys known to the compiler.
    #[cold]
    #[inline(never)]
    fn in_place_with_care<T>(
        &self,
        key: &[u8],
        writes: bool,
        work: impl FnOnce(&mut CoreState, KeyHash, &[u8]) -> Result<T, Error>,
    ) -> Result<T, Error> {
        let version = || self.core.state.borrow().store.together().version();
        loop {
            self.core.follow_layout();
            let (named_by, key) = (version(), self.core.state.borrow().store.together().inner(Database::FIRST, key));
            self.core.before_use_in_place(&key, writes);
            // The share of a transaction may have moved the key.
            if version() == named_by {
                let state = &mut *self.core.state.borrow_mut();
                let hash = state.store.locate(&key);
                return if state.store.entries().owns(hash) {
                    work(state, hash, &key)
                } else {
                    Err(self.not_owned(hash))
                };
            }
        }
    }

    /// Reads a key of this core in place: no copy, no hop, no allocation. With the backend `tiered` the core waits for
    /// the disk if the value is only there; [`CoreHandle::get`] lets it go on.
    ///
    /// # Errors
    /// [`Error::NotOwned`] when the key belongs to a sibling.
    ///
    /// # Panics
    /// When `look` uses a handle of the core, whose data is borrowed during the call.
    #[inline]
    pub fn read<T>(&self, key: impl AsRef<[u8]>, look: impl FnOnce(&[u8]) -> T) -> Result<Option<T>, Error> {
        self.in_place(
            key.as_ref(),
            false,
            #[inline(always)]
            |state, hash, key| Ok(state.short().get_in_place(hash, key)?.map(look)),
        )
    }

    /// Reads many keys of this core in place. Calls `look` for each key, in order, with its position. Faster than
    /// [`CoreHandle::read`] for each key, because the cache misses of several keys overlap.
    ///
    /// # Errors
    /// [`Error::NotOwned`] for the first key that belongs to a sibling, after `look` was called for the keys before it.
    ///
    /// # Panics
    /// As [`CoreHandle::read`].
    pub fn read_many<K: AsRef<[u8]>>(
        &self,
        keys: &[K],
        mut look: impl FnMut(usize, Option<&[u8]>),
    ) -> Result<(), Error> {
        self.core.follow_layout();
        let needs_care = |store: &Store| {
            !store.pins().is_empty()
                || keys.iter().any(|key| store.together().mark(Database::FIRST, key.as_ref()).is_some())
        };
        if needs_care(&self.core.state.borrow().store) || self.core.state.borrow().sequence.is_active() {
            return keys.iter().enumerate().try_for_each(|(at, key)| {
                let found = self.read(key, |value| look(at, Some(value)))?;
                found.unwrap_or_else(|| look(at, None));
                Ok(())
            });
        }
        let CoreState { store, metrics, now, .. } = &mut *self.core.state.borrow_mut();
        let (keyspace, mut at, mut result) = (store.keyspace(), 0, Ok(()));
        let mut located = [(KeyHash::MIN, 0); READ_WINDOW];
        while at < keys.len() && result.is_ok() {
            let first = at;
            for (place, key) in located.iter_mut().zip(&keys[first..]) {
                *place = (keyspace.locate(key.as_ref()), at);
                if !store.entries().owns(place.0) {
                    result = Err(self.not_owned(place.0));
                    break;
                }
                at += 1;
            }
            metrics.gets_in_place += (at - first) as u64;
            store.heat().note_reads(&located[..at - first], |&(hash, at)| (hash, keys[at].as_ref()));
            store.values(
                &located[..at - first],
                |&(hash, at)| (hash, keys[at].as_ref()),
                *now,
                #[inline(always)]
                |&(_, at), value| {
                    value.map(|value| look(at, value)).map_err(|error| result = Err(error.into())).is_ok()
                },
            );
        }
        result
    }

    /// Writes a key of this core without an expiry.
    ///
    /// # Errors
    /// [`Error::NotOwned`], [`Error::OutOfMemory`], [`Error::KeyTooLong`], [`Error::ValueTooLong`]; nothing was
    /// changed.
    #[inline]
    pub fn write(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.in_place(
            key.as_ref(),
            true,
            #[inline(always)]
            |state, hash, key| {
                if !state.solo {
                    return Err(replicated());
                }
                self.core.kick();
                state.short().set_in_place(hash, key, value.as_ref()).map_err(Error::from)
            },
        )
    }

    /// Reads any key.
    ///
    /// # Errors
    /// [`Error::KeyTooLong`], [`Error::Reply`].
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> impl Future<Output = Result<Option<Bytes>, Error>> {
        // Not through `ask`: here the compiler knows the kind of the request, and often the length of the key.
        let mut held = HeldSlot { core: &self.core, slot: None };
        poll_fn(
            #[inline]
            move |cx| {
                let key = key.as_ref();
                self.poll_request(&mut held, key, 0, Request::Get(key), cx.waker()).map(|reply| reply?.value())
            },
        )
    }

    /// Writes any key without an expiry.
    ///
    /// # Errors
    /// As [`CoreHandle::write`], without [`Error::NotOwned`].
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        check_value(value)?;
        self.ask(key, 0, Request::Set(key, value, 0)).await?.done()
    }

    /// Writes any key with options; see [`crate::GridKv::set_with`].
    ///
    /// # Errors
    /// As [`CoreHandle::set`].
    pub async fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<SetOutcome, Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        check_value(value)?;
        let args = SetArgs::new(options);
        let level = cluster::requests::level_word(options.level);
        args.outcome(self.run_at(key, &args.words(key, value), level).await?)
    }

    /// Deletes any key. Returns whether it existed.
    ///
    /// # Errors
    /// As [`CoreHandle::set`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        Ok(self.ask(key, 0, Request::Delete(key)).await?.integer()? != 0)
    }

    /// Sets the TTL of any key; see [`crate::GridKv::expire`].
    ///
    /// # Errors
    /// As [`CoreHandle::set`].
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        let key = key.as_ref();
        Ok(self.run(key, &[b"PEXPIRE", key, milliseconds(ttl).as_bytes()]).await?.integer()? != 0)
    }

    /// Marks any key as just used; see [`crate::GridKv::touch`].
    ///
    /// # Errors
    /// As [`CoreHandle::get`].
    pub async fn touch(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        Ok(self.run(key, &[b"TOUCH", key]).await?.integer()? != 0)
    }

    /// Adds `by` to any counter, which expires `ttl` after its creation; see [`crate::GridKv::incr_with_ttl`].
    ///
    /// # Errors
    /// As [`crate::GridKv::incr`].
    pub async fn incr_with_ttl(&self, key: impl AsRef<[u8]>, by: i64, ttl: Duration) -> Result<i64, Error> {
        let key: &[u8] = &self.names().inner(key.as_ref());
        let packed = counting(key, by, ttl);
        counted(self.ask(key, 0, Request::Exec(&packed, Protocol::Resp2)).await?)
    }

    /// Adds `by` to the number under any key; see [`crate::GridKv::incr`].
    ///
    /// # Errors
    /// As [`crate::GridKv::incr`].
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        let key = key.as_ref();
        self.run(key, &[b"INCRBY", key, by.to_string().as_bytes()]).await?.integer()
    }

    /// Reads any number of keys, each at a moment of its own: those of this core at once, the others with one message
    /// per sibling. Unlike [`CoreHandle::get_many`], it may show a part of a transaction.
    ///
    /// # Errors
    /// [`Error::KeyTooLong`] for the whole call; other errors are per key.
    pub async fn get_many_in_parts<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        if keys.iter().any(|key| self.names().differ(key.as_ref())) {
            let keys: Vec<_> = keys.iter().map(|key| self.names().inner(key.as_ref())).collect();
            return self.get_inner(&keys).await;
        }
        self.get_inner(keys).await
    }

    /// Whether [`CoreHandle::get_many_in_parts`] would read these keys in one go: none needs a hop, a lock or a disk.
    pub(super) fn reads_at_once<K: AsRef<[u8]>>(&self, keys: &[K]) -> bool {
        self.core.catch_up();
        let state = self.core.state.borrow();
        let is_free = state.solo && !state.cold.may_hold(&state.store) && !state.sequence.is_active();
        is_free && keys.len() <= KEYS_AT_ONCE && keys.iter().all(|key| self.owns(key))
    }

    /// As [`CoreHandle::get_many_in_parts`], for inner keys.
    async fn get_inner<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        for key in keys {
            check_key(key.as_ref())?;
        }
        let slot = self.core.state.borrow_mut().waiters.many(keys.len());
        let mut held = HeldSlot { core: &self.core, slot: Some(slot) };
        let mut next = 0;
        while next < keys.len() {
            next = self.begin_gets(keys, next, slot);
            self.core.attend_siblings();
            self.core.kick();
            if next < keys.len() {
                self.yield_now().await;
            }
        }
        Ok(poll_fn(|cx| held.poll(|waiters, slot| waiters.poll_many(slot, cx.waker()))).await.into_values())
    }

    /// Requests a part of `keys[next..]` from siblings, and reads this core's own keys meanwhile. Returns the position
    /// to continue from, which is the same if a lane is full or too many operations on other nodes are pending.
    #[inline(never)]
    fn begin_gets<K: AsRef<[u8]>>(&self, keys: &[K], next: usize, slot: u32) -> usize {
        self.core.catch_up();
        let state = &mut *self.core.state.borrow_mut();
        let room = match &*self.core.cluster_part.borrow() {
            Some(part) if !state.solo => part.room_for_task().min(KEYS_AT_ONCE),
            _ => KEYS_AT_ONCE,
        };
        let (end, here) = (keys.len().min(next + room), self.core.id);
        let by_owner = &mut *self.core.keys_by_owner.borrow_mut();
        by_owner.sort(&self.core.topology.owners, keys, next..end);
        if by_owner.others(here).any(|(owner, _)| !state.mesh.has_room(owner)) {
            return next;
        }
        let bytes = |index: u32| keys[index as usize].as_ref();
        let head = |hash: KeyHash, index| FrameHead { conn: LOCAL, hash: hash.0, slot, index, ..FrameHead::default() };
        for (owner, theirs) in by_owner.others(here) {
            let theirs = theirs.iter().map(|&(hash, index)| GroupKey { hash: hash.0, index, bytes: bytes(index) });
            state.mesh.keys(owner, &head(KeyHash::MIN, 0), theirs);
        }
        if end - next >= WORTH_A_BATCH {
            // Send now, so that the siblings work while this core does.
            let (batches, wakes) = state.mesh.flush();
            state.metrics.record_turn(true, batches, wakes);
        }
        let own = by_owner.of(here);
        if !state.solo {
            for (hash, index) in own.drain(..) {
                cluster::begin_here(&self.core.cluster_part, state, head(hash, index), Request::Get(bytes(index)));
            }
        } else if state.cold.may_hold(&state.store) {
            own.retain(|&(hash, index)| {
                let request = Request::Get(bytes(index));
                let waits = state.waits(hash, &request);
                if waits {
                    state.wait_here(head(hash, index), request);
                }
                !waits
            });
        }
        // Taken out while it is written, so that the rest of the state can be borrowed.
        let mut group = std::mem::take(state.waiters.group(slot));
        group.missing += (end - next - own.len()) as u32;
        state.short().get_many(
            own,
            |&(hash, index)| (hash, bytes(index)),
            #[inline(always)]
            |&(_, index), value| {
                match value {
                    Ok(Some(value)) => group.add(index, value),
                    Ok(None) => {}
                    Err(text) => group.fail(index, Error::from_reply(text.as_bytes())),
                }
                true
            },
        );
        *state.waiters.group(slot) = group;
        end
    }

    /// Reads one page of this core's keys in hash order, starting at `from`. Returns the position to continue
    /// from, or `None` at the end.
    pub(crate) fn scan_page(&self, from: KeyHash, limit: usize, mut look: impl FnMut(&[u8], &[u8])) -> Option<KeyHash> {
        let mut state = self.core.state.borrow_mut();
        let now = state.now;
        state.store.scan(from, limit, now, &mut |entry| {
            if let (Database::FIRST, key) = Database::of(entry.key) {
                look(key, entry.value);
            }
        })
    }

    /// Empties all cores or none. It runs to its end as a task of a core, even if nobody waits for it any more.
    pub(crate) async fn clear_all(&self) -> Result<(), Error> {
        let emptied = databases::empty(&self.core, None, crate::cluster::Level::Quorum).await;
        match emptied.map_err(|refused| refused.to_string()) {
            Err(_) if self.core.stopping() => Err(Error::Closed),
            emptied => emptied.map_err(|text| Error::from_reply(text.as_bytes())),
        }
    }

    /// A copy of this core's metrics.
    pub(crate) fn metrics(&self) -> CoreMetrics {
        self.core.metrics()
    }

    /// The time of its turns that had work, for benchmarks.
    #[doc(hidden)]
    pub fn busy_time(&self) -> Duration {
        self.core.state.borrow().metrics.busy_time
    }

    /// The core's time in unix milliseconds, at most about 10 ms old. Expiries are compared with it.
    pub fn now_ms(&self) -> Millis {
        self.core.state.borrow().now
    }

    /// Lets other work of the core run: its turn and other tasks.
    pub async fn yield_now(&self) {
        futures_lite::future::yield_now().await;
    }

    /// Lets the core do other work for this time. Unlike the timers of a runtime, it works with every I/O driver.
    pub async fn sleep(&self, time: Duration) {
        executor::sleep(time).await;
    }

    /// Runs `work` as another task of this core, with every I/O driver. It begins when the caller awaits, and goes on
    /// if the returned future is dropped.
    ///
    /// # Errors
    /// The future gives [`Error::Panicked`] if the task has panicked, and [`Error::Closed`] if the node has ended.
    pub fn spawn<F: Future + 'static>(&self, work: F) -> impl Future<Output = Result<F::Output, Error>> + use<F> {
        let (done, result) = oneshot::channel();
        let work = async move {
            futures_lite::future::yield_now().await;
            work.await
        };
        spawn_guarded(&self.core, work, done);
        async move { result.await.map_err(|_| Error::Closed)? }
    }

    pub(crate) fn core(&self) -> &CoreRc {
        &self.core
    }

    pub(super) async fn run(&self, key: &[u8], args: &[&[u8]]) -> Result<OwnedReply, Error> {
        self.run_at(key, args, 0).await
    }

    /// As [`CoreHandle::run`], with a consistency level in the encoding of a frame head.
    async fn run_at(&self, key: &[u8], args: &[&[u8]], level: u32) -> Result<OwnedReply, Error> {
        self.ask(key, level, Request::Command(spec_of(args), args, None)).await
    }

    /// Runs a request where its key is: at once on this core, or with a hop to a sibling or to other nodes. Waits for
    /// room if the lane is full.
    #[inline]
    fn ask(&self, key: &[u8], level: u32, request: Request<'_>) -> impl Future<Output = Result<OwnedReply, Error>> {
        let mut held = HeldSlot { core: &self.core, slot: None };
        poll_fn(move |cx| self.poll_request(&mut held, key, level, request, cx.waker()))
    }

    #[inline(always)]
    fn poll_request(
        &self,
        held: &mut HeldSlot<'_>,
        key: &[u8],
        level: u32,
        request: Request<'_>,
        waker: &Waker,
    ) -> Poll<Result<OwnedReply, Error>> {
        if held.slot.is_some() {
            return held.poll(|waiters, slot| waiters.poll_one(slot, waker)).map(Ok);
        }
        let begun = match self.names().differ_in(key, &request) {
            true => self.begin_renamed(key, level, request, waker),
            false => self.begin(key, level, request, waker),
        };
        match begun {
            BegunRequest::Ended(result) => return Poll::Ready(result),
            BegunRequest::Waits(slot) => held.slot = Some(slot),
            BegunRequest::NoRoom => waker.wake_by_ref(),
        }
        Poll::Pending
    }

    /// As [`CoreHandle::begin`], for keys whose inner key differs.
    #[cold]
    #[inline(never)]
    fn begin_renamed(&self, key: &[u8], level: u32, request: Request<'_>, waker: &Waker) -> BegunRequest {
        let names = self.names();
        let (key, args) = (names.inner(key), names.inner_arguments(&request));
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        self.begin(&key, level, renamed(request, &key, &args), waker)
    }

    /// Runs a request for an inner key, or sends it on its way. Its reply will wake `waker`.
    #[inline(always)]
    fn begin(&self, key: &[u8], level: u32, request: Request<'_>, waker: &Waker) -> BegunRequest {
        if let Err(error) = check_key(key) {
            return BegunRequest::Ended(Err(error));
        }
        self.core.kick();
        self.core.catch_up();
        let (hash, owner) = self.locate(key);
        let mut borrowed = self.core.state.borrow_mut();
        let state = &mut *borrowed;
        let way = state.way_to(owner);
        match way {
            Way::Here if !state.waits(hash, &request) => {
                // Else the value's lines would be asked for only when the key's has come.
                state.store.entries().prefetch_entry(hash);
                let mut reply = OwnedReply::default();
                match request {
                    Request::Get(key) => state.short().get(hash, key, &mut reply),
                    _ => state.runner().run(hash, request, &mut ReplyTerms::default(), &mut reply),
                }
                return BegunRequest::Ended(Ok(reply));
            }
            Way::Lane if !state.mesh.has_room(owner) => return BegunRequest::NoRoom,
            _ => {}
        }
        let slot = state.waiters.one(waker);
        let head = FrameHead { conn: LOCAL, hash: hash.0, slot, level, ..FrameHead::default() };
        match way {
            Way::Here => state.wait_here(head, request),
            Way::Replicas => cluster::begin_here(&self.core.cluster_part, state, head, request),
            Way::Lane => {
                let sent = match request {
                    Request::Get(key) => state.mesh.key(owner, &head.in_group(), key),
                    _ => state.mesh.request(owner, head, request),
                };
                sent.expect("room was seen, and nobody ran in between");
                if state.mesh.open_requests(owner) >= WORTH_A_BATCH {
                    drop(borrowed);
                    self.core.attend_siblings();
                }
            }
        }
        BegunRequest::Waits(slot)
    }
}

/// How far a request has come without waiting.
enum BegunRequest {
    Ended(Result<OwnedReply, Error>),
    /// Its reply will come to this slot.
    Waits(u32),
    /// The lane to its core is full.
    NoRoom,
}

/// Error for a write in place that would change only one of several copies.
fn replicated() -> Error {
    Error::Reply("ERR other nodes hold copies of this key: use `set`, which writes them all".into())
}

/// The slot of a future while replies are under way to it. Frees the slot if the future is dropped early.
struct HeldSlot<'a> {
    core: &'a CoreRc,
    slot: Option<u32>,
}

impl HeldSlot<'_> {
    #[inline(always)]
    fn poll<T>(&mut self, poll: impl FnOnce(&mut Waiters, u32) -> Poll<T>) -> Poll<T> {
        let slot = self.slot.expect("not polled again after it was ready");
        let replies = ready!(poll(&mut self.core.state.borrow_mut().waiters, slot));
        self.slot = None;
        Poll::Ready(replies)
    }
}

impl Drop for HeldSlot<'_> {
    #[inline]
    fn drop(&mut self) {
        if let Some(slot) = self.slot {
            self.core.state.borrow_mut().waiters.abandon(slot);
        }
    }
}
