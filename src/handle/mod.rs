//! [`GridKv`], the handle of an embedded node: for any thread and any async runtime.
//!
//! The handle knows which core owns a key and sends the request straight to it (`hop.rs`), unless the thread's read
//! cache has the answer, or the thread can post the write (`cache/`). The core serves it in its next turn. The futures
//! use only the waker that they are polled with, nothing else of a runtime.
//!
//! ```text
//!   your thread                      core that owns the key
//!   read cache ─ miss, or a write ─▶ serve, in its turn
//!   value ◀── spin, or park ──────── reply
//! ```

mod apply;
mod blocked;
pub(crate) mod blocking;
pub(crate) mod builder;
mod cache;
pub(crate) mod call;
pub(crate) mod changes;
pub(crate) mod channels;
pub mod collections;
#[cfg(all(test, feature = "fault-injection"))]
mod doors;
mod hop;
mod json;
pub(crate) mod load;
pub(crate) mod lock;
mod many;
pub(crate) mod map;
mod names;
pub(crate) mod on_core;
mod permit;
pub(crate) mod pipeline;
mod runs;
pub(crate) mod scan;
mod testing;
pub(crate) mod transaction;
pub(crate) mod update;
mod waiting;
mod writes;

use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_channel::oneshot;
use gridkv_engine::command::{self, Spec};
use gridkv_net::errors::why_discarded;
use gridkv_net::frame::{Batch, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::request::packed::packed;
use gridkv_net::resp::Protocol;

use crate::cluster::requests::level_word;
use crate::cluster::{ClusterEvent, ClusterView, Level};
use crate::commands::{self, readiness};
use crate::coordinate::{all_shards, pass_read_barriers};
use crate::cores::topology::Topology;
use crate::cores::{CoreRc, spawn_guarded};
use crate::data::buffers;
use crate::data::calls::CallHints;
use crate::data::replies::OwnedReply;
use crate::executor;
use crate::handle::blocking::Blocking;
use crate::handle::cache::CacheLookup;
use crate::handle::call::CommandReply;
use crate::handle::hop::{GroupPart, Hop};
use crate::handle::load::Loads;
use crate::handle::names::KeyNames;
use crate::handle::on_core::CoreHandle;
use crate::handle::scan::{Scan, ScanKeys};
use crate::handle::writes::ShortWrite;
use crate::node::RunningNode;
use crate::{Builder, Error, Stats};

/// Time between two checks in [`GridKv::ready`].
const READY_PAUSE: Duration = Duration::from_millis(20);

/// An embedded node. Cloning is cheap; every clone reaches the same node, from any thread.
///
/// The node stops when the last clone is dropped or [`GridKv::close`] is called.
///
/// ```
/// # fn main() -> Result<(), gridkv::Error> {
/// let db = gridkv::GridKv::builder().cores("1")?.start()?;
/// let blocking = db.blocking();
/// blocking.set("user:1001", "Alice")?;
/// assert_eq!(blocking.get("user:1001")?.as_deref(), Some(&b"Alice"[..]));
/// blocking.close()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct GridKv {
    running: Arc<RunningNode>,
    /// Dropped after `running`.
    handles: Arc<NodeHandles>,
}

/// What the handles of a node share besides the node.
struct NodeHandles {
    loads: Loads,
    /// See [`Builder::never_park`].
    may_park: bool,
    /// Whether the node can ever take posted writes.
    may_post: bool,
}

impl Drop for NodeHandles {
    fn drop(&mut self) {
        cache::forget_stopped();
    }
}

impl std::fmt::Debug for GridKv {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("GridKv").field("cores", &self.cores()).finish_non_exhaustive()
    }
}

/// The result of [`GridKv::set_with`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetOutcome {
    /// Whether the value was written; `nx` and `xx` may prevent it.
    pub applied: bool,
    /// The previous value, if [`SetOptions::get`] asked for it and there was one.
    pub previous: Option<Bytes>,
}

/// Conditions and lifetime of a write; see [`GridKv::set_with`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SetOptions {
    ttl: Option<Duration>,
    keep_ttl: bool,
    condition: Option<Condition>,
    get: bool,
    pub(crate) level: Level,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Condition {
    Absent,
    Present,
}

impl SetOptions {
    /// Writes unconditionally and without an expiry.
    pub fn new() -> SetOptions {
        SetOptions::default()
    }

    /// The entry expires after this time, in whole milliseconds, at least one. Overrides [`SetOptions::keep_ttl`].
    pub fn ttl(mut self, ttl: Duration) -> SetOptions {
        self.ttl = Some(ttl);
        self
    }

    /// Keeps the expiry that the key already has.
    pub fn keep_ttl(mut self) -> SetOptions {
        self.keep_ttl = true;
        self
    }

    /// Writes only if the key does not exist. Replaces [`SetOptions::xx`].
    pub fn nx(mut self) -> SetOptions {
        self.condition = Some(Condition::Absent);
        self
    }

    /// Writes only if the key exists. Replaces [`SetOptions::nx`].
    pub fn xx(mut self) -> SetOptions {
        self.condition = Some(Condition::Present);
        self
    }

    /// Acknowledges the write when this many replicas have it. Conditional writes always need at least a quorum.
    pub fn level(mut self, level: Level) -> SetOptions {
        self.level = level;
        self
    }

    /// Returns the previous value.
    pub fn get(mut self) -> SetOptions {
        self.get = true;
        self
    }

    /// Sets the TTL unless these options already say something about it.
    fn or_ttl(mut self, ttl: Option<Duration>) -> SetOptions {
        if !self.keep_ttl {
            self.ttl = self.ttl.or(ttl);
        }
        self
    }
}

/// Code of the application for a core. It may call glommio directly.
fn from_outside<Fut>(work: impl FnOnce(CoreHandle) -> Fut + Send) -> impl FnOnce(CoreHandle) -> Fut + Send {
    move |handle| {
        crate::executor::allow_plain_wakers();
        work(handle)
    }
}

impl GridKv {
    /// Configures a new node.
    pub fn builder() -> Builder {
        Builder::new()
    }

    pub(crate) fn new(running: Arc<RunningNode>, may_park: bool) -> GridKv {
        let may_post = running.topology.read_cache.as_ref().is_some_and(|cache| cache.has_lanes());
        GridKv { running, handles: Arc::new(NodeHandles { loads: Loads::default(), may_park, may_post }) }
    }

    fn topology(&self) -> &Topology {
        &self.running.topology
    }

    #[inline]
    fn names(&self) -> KeyNames<'_> {
        KeyNames(self.topology().owners.rules())
    }

    /// The same operations for threads that may block.
    ///
    /// Never call them on a core (inside [`GridKv::on_core`]): a call that would wait for that core panics.
    pub fn blocking(&self) -> Blocking {
        Blocking { db: self.clone() }
    }

    /// Number of cores that own shards.
    pub fn cores(&self) -> usize {
        self.topology().cores()
    }

    /// The core, from 0, that owns `key`.
    pub fn core_of(&self, key: impl AsRef<[u8]>) -> usize {
        self.locate(&self.names().inner(key.as_ref())).0.index()
    }

    /// Waits until this node can take client traffic. A node of a cluster is ready when it has all copies that it
    /// should have; a node that stands alone is ready from the start. `/readyz` reports the same. Filling the
    /// copies can take long: put a timeout around this call if you need one. When it first returns, the next node may
    /// stop, if the cluster has three nodes or more.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn ready(&self) -> Result<(), Error> {
        let look = |handle: CoreHandle| async move {
            let is_ready = readiness::look(handle.core()).await;
            if !is_ready {
                executor::sleep(READY_PAUSE).await;
            }
            is_ready
        };
        // Each check is a task of its own, so a cancelled wait leaves nothing behind.
        while !self.task_on(0, look).await? {}
        Ok(())
    }

    /// Address of the RESP server, if there is one.
    pub fn resp_addr(&self) -> Option<std::net::SocketAddr> {
        self.running.resp_addr
    }

    /// Address where other nodes connect, if this node is part of a cluster. They can use it as a seed.
    pub fn peer_addr(&self) -> Option<std::net::SocketAddr> {
        self.running.peer_addr
    }

    /// The cluster as this node sees it now; `None` if the node stands alone.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn cluster_status(&self) -> Result<Option<ClusterView>, Error> {
        let view = self.task_on(0, |handle| async move { commands::view::gather(handle.core()).await }).await?;
        Ok(view.map(|view| self.running.views.publish(view)))
    }

    /// Events of the cluster from now on: nodes that come and go, new maps, copies of shards that have moved, shards at
    /// risk. The stream ends when the node stops, or at once if it stands alone. Several streams share the events: each
    /// event goes to one of them. Up to 1024 events wait for a slow listener; further ones are lost.
    pub fn cluster_events(&self) -> impl futures_lite::Stream<Item = ClusterEvent> + Send + use<> {
        let Some(events) = &self.running.events else { return flume::bounded(0).1.into_stream() };
        if events.receiver_count() == 1 {
            // Nobody has listened until now: drop old events.
            events.drain();
        }
        events.clone().into_stream()
    }

    /// Address of the HTTP server (`/metrics`, `/healthz`, `/readyz`), if there is one.
    pub fn http_addr(&self) -> Option<std::net::SocketAddr> {
        self.running.http_addr
    }

    /// Address of the port for clients of Redis Sentinel, if there is one.
    pub fn sentinel_addr(&self) -> Option<std::net::SocketAddr> {
        self.running.sentinel_addr
    }

    /// Reads a key. If this thread has read it before and it has not changed, the value comes from the
    /// [read cache](Builder::read_cache), without a hop or a copy. In a cluster that needs [`GridKv::get_with`], or
    /// [read leases](Builder::read_leases).
    ///
    /// # Errors
    /// [`Error::Closed`] when the node has stopped; [`Error::KeyTooLong`]; [`Error::Reply`] when the request
    /// failed on its core. Nothing was changed in any case.
    pub fn get(&self, key: impl AsRef<[u8]>) -> impl Future<Output = Result<Option<Bytes>, Error>> {
        self.get_with(key, Level::Quorum)
    }

    /// Writes a key without an expiry. On a node that is alone and has no disk, a short write is usually *posted*: it
    /// takes effect in this thread, without waiting for the core.
    ///
    /// # Errors
    /// As [`GridKv::get`], and [`Error::OutOfMemory`], after which nothing was changed. After [`Error::Closed`],
    /// and in a cluster after [`Error::Unknown`], the write may or may not have been applied.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        check_value(value)?;
        match self.post(key, &ShortWrite::Set(value, &SetOptions::new())).await {
            Ok(_) => Ok(()),
            Err(_) => self.write_value(key, value).await,
        }
    }

    /// Writes a key with options: a condition, a TTL, or returning the previous value.
    ///
    /// # Errors
    /// As [`GridKv::set`]. A condition that does not hold is no error: the outcome says `applied: false`.
    pub async fn set_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        options: SetOptions,
    ) -> Result<SetOutcome, Error> {
        let (key, value) = (key.as_ref(), value.as_ref());
        check_value(value)?;
        let posted =
            if options.get { Err(CallHints::NONE) } else { self.post(key, &ShortWrite::Set(value, &options)).await };
        let hints = match posted {
            Ok(applied) => return Ok(SetOutcome { applied: applied != 0, previous: None }),
            Err(hints) => hints,
        };
        let level = level_word(options.level);
        let args = SetArgs::new(options);
        let reply = self.run_with_hints(key, &args.words(key, value), level, hints).await?;
        args.outcome(reply)
    }

    /// Deletes a key. Returns whether it existed.
    ///
    /// # Errors
    /// As [`GridKv::set`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        match self.post(key, &ShortWrite::Delete).await {
            Ok(existed) => Ok(existed != 0),
            Err(hints) => Ok(self.ask(key, 0, Request::Delete(key), hints).await?.integer()? != 0),
        }
    }

    /// Reads a key from as many replicas as `level` says; `docs/CONSISTENCY.md` explains what each level promises.
    /// All levels are the same on a node that stands alone. In a cluster, [`Level::One`] uses the
    /// [read cache](Builder::read_cache). With [read leases](Builder::read_leases) all but [`Level::All`] do.
    ///
    /// # Errors
    /// As [`GridKv::get`].
    pub async fn get_with(&self, key: impl AsRef<[u8]>, level: Level) -> Result<Option<Bytes>, Error> {
        let key = key.as_ref();
        if waiting::must_yield(1) {
            futures_lite::future::yield_now().await;
        }
        self.before_reading_at(level).await?;
        match self.cached_value(key, level) {
            CacheLookup::Hit(value) => Ok(value),
            CacheLookup::Miss(hints) => Box::pin(self.fetch_value(key, level_word(level), hints)).await,
        }
    }

    /// Makes a read at this level show all that a sequencer has answered to the application.
    #[inline]
    async fn before_reading_at(&self, level: Level) -> Result<(), Error> {
        if !matches!(level, Level::Quorum | Level::All) && self.topology().copy_readers.on_read() {
            let wait = |core: CoreHandle| async move { pass_read_barriers(core.core(), all_shards(core.core())).await };
            Box::pin(self.task_on(0, wait)).await?;
            self.topology().copy_readers.on_caught_up();
        }
        Ok(())
    }

    /// Whether a key exists.
    ///
    /// # Errors
    /// As [`GridKv::get`].
    pub async fn exists(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.read_existence(key.as_ref()).await
    }

    /// Sets a TTL that begins now, in whole milliseconds, at least one. Returns whether the key exists.
    ///
    /// # Errors
    /// As [`GridKv::set`].
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error> {
        let key = key.as_ref();
        Ok(self.run(key, &[b"PEXPIRE", key, milliseconds(ttl).as_bytes()]).await?.integer()? != 0)
    }

    /// Marks a key as just used, without reading it. Returns whether it exists. The expiry does not change; use
    /// [`GridKv::expire`] to extend it.
    ///
    /// # Errors
    /// As [`GridKv::get`].
    pub async fn touch(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        let key = key.as_ref();
        Ok(self.run(key, &[b"TOUCH", key]).await?.integer()? != 0)
    }

    /// Adds `by` to the number under the key (0 if absent) and returns the sum. The expiry does not change.
    ///
    /// # Errors
    /// As [`GridKv::set`]; [`Error::Reply`] when the value is not a 64-bit integer or the sum does not fit.
    pub async fn incr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        let key = key.as_ref();
        match self.post(key, &ShortWrite::Add(by, None)).await {
            Ok(sum) => Ok(sum),
            Err(hints) => {
                self.run_with_hints(key, &[b"INCRBY", key, by.to_string().as_bytes()], 0, hints).await?.integer()
            }
        }
    }

    /// Adds `by` to the number under the key and returns the sum. An absent counter starts at 0 and expires after
    /// `ttl`; later calls do not change its expiry. The operation is atomic, in a cluster too.
    ///
    /// A rate limit needs no other call:
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # use std::time::Duration;
    /// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
    /// # futures_lite::future::block_on(async {
    /// let requests = db.incr_with_ttl("requests:10.0.0.7", 1, Duration::from_secs(60)).await?;
    /// let allowed = requests <= 100;
    /// # assert!(allowed);
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`GridKv::incr`].
    pub async fn incr_with_ttl(&self, key: impl AsRef<[u8]>, by: i64, ttl: Duration) -> Result<i64, Error> {
        let key = key.as_ref();
        let hints = match self.post(key, &ShortWrite::Add(by, Some(ttl))).await {
            Ok(sum) => return Ok(sum),
            Err(hints) => hints,
        };
        let key: &[u8] = &self.names().inner(key);
        let packed = counting(key, by, ttl);
        counted(self.ask(key, 0, Request::Exec(&packed, Protocol::Resp2), hints).await?)
    }

    /// Subtracts `by`; see [`GridKv::incr`].
    ///
    /// # Errors
    /// As [`GridKv::incr`].
    pub async fn decr(&self, key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error> {
        let key = key.as_ref();
        match self.post(key, &ShortWrite::Subtract(by)).await {
            Ok(sum) => Ok(sum),
            Err(hints) => {
                self.run_with_hints(key, &[b"DECRBY", key, by.to_string().as_bytes()], 0, hints).await?.integer()
            }
        }
    }

    /// Deletes all keys that start with `prefix`, in the whole cluster, and returns their number.
    ///
    /// It walks all keys, in slices between other requests. So it is not atomic: a key that is written meanwhile may
    /// stay. Once begun, it runs to its end even if the future is dropped.
    ///
    /// # Errors
    /// [`Error::Closed`]. [`Error::Unknown`] if a shard has not confirmed it: some keys may be left, so call it again.
    /// [`Error::Reply`] for an empty prefix: [`GridKv::clear`] deletes all keys.
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let deleted = self.command("DELPREFIX").arg(prefix).await?;
        Ok(deleted.as_i64().expect("DELPREFIX answers with a number") as u64)
    }

    /// Streams all pairs whose key starts with `prefix`, in no useful order. Collections are left out.
    ///
    /// A key that exists during the whole scan is seen exactly once. A key that is added or removed meanwhile may or
    /// may not be seen.
    ///
    /// In a cluster the scan covers the keys of all nodes, also while shards move, and ends with an error if a shard
    /// cannot answer. In one that is leaderless or has one copy of each shard it covers only this node's copies, unless
    /// [`ScanScope`](crate::ScanScope) says otherwise.
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> Scan {
        Scan::new(self.clone(), prefix.as_ref(), true)
    }

    /// Streams the keys of all types that start with `prefix`; see [`GridKv::scan`].
    pub fn scan_keys(&self, prefix: impl AsRef<[u8]>) -> ScanKeys {
        ScanKeys(Scan::new(self.clone(), prefix.as_ref(), false))
    }

    /// Metrics of every core.
    ///
    /// # Errors
    /// [`Error::Closed`].
    pub async fn stats(&self) -> Result<Stats, Error> {
        self.report_hits();
        let mut cores = Vec::with_capacity(self.cores());
        for core in 0..self.cores() {
            // The reports of hits that have come with this call are counted first.
            let metrics = async |core: CoreHandle| {
                core.yield_now().await;
                core.metrics()
            };
            cores.push(self.task_on(core, metrics).await?);
        }
        Ok(Stats { cores, uptime: self.running.started.elapsed() })
    }

    /// Reads the files with the secret and the certificates now, and waits for that. Returns whether their keys are in
    /// use; `None` without such files.
    #[doc(hidden)]
    pub fn reload_keys(&self) -> Option<bool> {
        self.running.reload_keys()
    }

    /// Whether the node's users are those of its cluster.
    #[doc(hidden)]
    pub fn shares_users(&self) -> bool {
        self.running.topology.shares_catalog.load(std::sync::atomic::Ordering::Acquire)
    }

    /// Deletes every key on every core. Under the replicated log those are the keys of the whole cluster.
    /// In a leaderless cluster with one copy of each shard, they are the keys of this node.
    ///
    /// # Errors
    /// [`Error::Closed`]. [`Error::Unknown`] if a shard has not confirmed it: some keys may be left. [`Error::Reply`]
    /// while other nodes of a leaderless cluster hold copies: nothing is deleted.
    pub async fn clear(&self) -> Result<(), Error> {
        self.task_on(0, |handle| async move { handle.clear_all().await }).await?
    }

    /// Stops the node: closes its connections and ends every thread. Other clones then return [`Error::Closed`].
    ///
    /// A node of a cluster first waits until the others no longer need its copies, for at most
    /// [`shutdown_timeout`](crate::config::ClusterConfig::shutdown_timeout). It serves meanwhile. The last of
    /// several expected nodes waits that long for a successor, if it holds keys.
    ///
    /// # Errors
    /// [`Error::Panicked`] if a core's thread panicked. [`Error::Failed`] if the node had stopped by itself
    /// because it could not go on, or stopped while the others still needed its copies.
    pub async fn close(&self) -> Result<(), Error> {
        self.running.topology.stop().await;
        let running = self.running.clone();
        // Joining blocks, so a separate thread does it.
        let (done, ended) = oneshot::channel();
        std::thread::spawn(move || {
            let ended = running.join();
            drop(running);
            let _ = done.send(ended);
        });
        let ended = self.answer(ended).await;
        cache::forget_stopped();
        ended.map_err(|_| Error::Closed)?
    }

    /// Waits until the node has stopped, by [`GridKv::close`] on another clone or by a client's `SHUTDOWN`. Every
    /// core has left its loop by then; [`GridKv::close`] also waits for the threads.
    pub async fn closed(&self) {
        let _ = self.running.ended.recv_async().await;
    }

    /// The I/O driver that the node has chosen; never [`crate::Io::Auto`].
    pub fn io(&self) -> crate::Io {
        self.running.io
    }

    /// Runs `work` as a task on a core, beside the data: keys of that core need no hop.
    ///
    /// The future stays on that core, so it need not be `Send`. It shares the core with all other work: a loop
    /// that rarely awaits should call [`CoreHandle::yield_now`]. Use [`CoreHandle::sleep`] and
    /// [`CoreHandle::spawn`] for timers and further tasks: the executor depends on the I/O driver.
    ///
    /// # Errors
    /// [`Error::NoSuchCore`], [`Error::Closed`]; [`Error::Panicked`] when the task panicked (the core goes on).
    pub async fn on_core<F, Fut, T>(&self, core: usize, work: F) -> Result<T, Error>
    where
        F: FnOnce(CoreHandle) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        self.before_reading_at(Level::One).await?;
        self.task_on(core, from_outside(work)).await
    }

    /// As [`GridKv::on_core`], for this crate's own code.
    pub(crate) async fn task_on<Fut: Future<Output: Send> + 'static>(
        &self,
        core: usize,
        work: impl FnOnce(CoreHandle) -> Fut + Send + 'static,
    ) -> Result<Fut::Output, Error> {
        if core >= self.cores() {
            return Err(Error::NoSuchCore { core, cores: self.cores() });
        }
        self.answer(self.begin_on(core, work).await?).await.map_err(|_| Error::Closed)?
    }

    /// The same for work that uses no key in place. A [`CoreHandle`] would make its core vote on all later runs.
    async fn lead_on<T: Send + 'static>(
        &self,
        core: CoreId,
        work: impl AsyncFnOnce(CoreRc) -> T + Send + 'static,
    ) -> Result<T, Error> {
        let (done, result) = oneshot::channel();
        self.tell(core.index(), move |core| spawn_guarded(core, work(core.clone()), done)).await?;
        self.answer(result).await.map_err(|_| Error::Closed)?
    }

    /// Runs `work` on every core at once. Returns the results in core order.
    ///
    /// # Errors
    /// As [`GridKv::on_core`]; the first error.
    pub async fn on_each_core<F, Fut, T>(&self, work: F) -> Result<Vec<T>, Error>
    where
        F: FnOnce(CoreHandle) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        self.before_reading_at(Level::One).await?;
        let mut pending = Vec::new();
        for core in 0..self.cores() {
            pending.push(self.begin_on(core, from_outside(work.clone())).await?);
        }
        let mut results = Vec::with_capacity(pending.len());
        for result in pending {
            results.push(self.answer(result).await.map_err(|_| Error::Closed)??);
        }
        Ok(results)
    }

    /// Starts a task on a core. Returns where its result will arrive.
    async fn begin_on<Fut: Future<Output: Send> + 'static>(
        &self,
        core: usize,
        work: impl FnOnce(CoreHandle) -> Fut + Send + 'static,
    ) -> Result<oneshot::Receiver<Result<Fut::Output, Error>>, Error> {
        let (done, result) = oneshot::channel();
        let run = move |core: &CoreRc| {
            let handle = CoreHandle::new(core.clone());
            spawn_guarded(core, async move { work(handle).await }, done);
        };
        self.tell(core, run).await.map(|()| result)
    }

    /// Runs a function on a core between two turns and returns its result.
    pub(crate) async fn call<T: Send + 'static>(
        &self,
        core: usize,
        f: impl FnOnce(&CoreHandle) -> T + Send + 'static,
    ) -> Result<T, Error> {
        self.task_on(core, move |handle| async move { f(&handle) }).await
    }

    /// Runs one command of the command table on the owner of `key`.
    fn run(&self, key: &[u8], args: &[&[u8]]) -> impl Future<Output = Result<OwnedReply, Error>> + use<'_> {
        self.run_with_hints(key, args, 0, CallHints::NONE)
    }

    /// As [`GridKv::run`], with a consistency level in the encoding of a frame head.
    fn run_with_hints(
        &self,
        key: &[u8],
        args: &[&[u8]],
        level: u32,
        hints: CallHints,
    ) -> impl Future<Output = Result<OwnedReply, Error>> + use<'_> {
        self.ask(key, level, Request::Command(spec_of(args), args, None), hints)
    }

    /// Sends one request to the core that owns `key`. The future waits for the reply; poll it at once.
    #[inline]
    fn ask(
        &self,
        key: &[u8],
        level: u32,
        request: Request<'_>,
        hints: CallHints,
    ) -> impl Future<Output = Result<OwnedReply, Error>> + use<'_> {
        let mut hop = match self.names().differ_in(key, &request) {
            true => self.hop_renamed(key, level, request, hints),
            false => self.hop(self.locate(key), level, &request, hints),
        };
        poll_fn(move |cx| Pin::new(&mut hop).poll(cx).map_ok(|(reply, _)| reply))
    }

    /// For keys whose inner key differs.
    #[cold]
    fn hop_renamed(&self, key: &[u8], level: u32, request: Request<'_>, hints: CallHints) -> Hop<'_> {
        let names = self.names();
        let (key, args) = (names.inner(key), names.inner_arguments(&request));
        let args: Vec<&[u8]> = args.iter().map(AsRef::as_ref).collect();
        self.hop(self.locate(&key), level, &renamed(request, &key, &args), hints)
    }

    /// Sends each batch that is not empty to the core of its position, and returns the replies.
    async fn ask_all(&self, batches: Vec<Batch>, stop_at: Option<usize>) -> Result<Vec<Batch>, Error> {
        let mut parts = Vec::with_capacity(batches.len());
        for (core, requests) in (0..).map(CoreId).zip(batches) {
            if requests.is_empty() {
                buffers::keep(requests);
            } else {
                parts.push(GroupPart { core, requests, watched: Vec::new() });
            }
        }
        Ok(self.hop_all(parts, stop_at).await?.into_iter().map(|(replies, _)| replies).collect())
    }
}

/// Builds the words of a SET with options, and reads its reply.
pub(crate) struct SetArgs {
    options: SetOptions,
    ttl_ms: Option<String>,
}

impl SetArgs {
    pub(crate) fn new(options: SetOptions) -> SetArgs {
        let ttl_ms = options.ttl.map(milliseconds);
        SetArgs { options, ttl_ms }
    }

    pub(crate) fn words<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> Vec<&'a [u8]> {
        let mut words: Vec<&[u8]> = vec![b"SET", key, value];
        if let Some(ttl) = &self.ttl_ms {
            words.extend([&b"PX"[..], ttl.as_bytes()]);
        } else if self.options.keep_ttl {
            words.push(b"KEEPTTL");
        }
        match self.options.condition {
            Some(Condition::Absent) => words.push(b"NX"),
            Some(Condition::Present) => words.push(b"XX"),
            None => {}
        }
        if self.options.get {
            words.push(b"GET");
        }
        words
    }

    /// With GET, the reply is the previous value, which tells whether the condition held. Without it, the reply is
    /// OK or nil.
    pub(crate) fn outcome(&self, reply: OwnedReply) -> Result<SetOutcome, Error> {
        if !self.options.get {
            let applied = reply.status != ReplyStatus::Nil;
            if applied {
                reply.done()?;
            }
            return Ok(SetOutcome { applied, previous: None });
        }
        let previous = reply.value()?;
        let applied = match self.options.condition {
            Some(Condition::Absent) => previous.is_none(),
            Some(Condition::Present) => previous.is_some(),
            None => true,
        };
        Ok(SetOutcome { applied, previous })
    }
}

/// A TTL as commands take it.
pub(crate) fn milliseconds(ttl: Duration) -> String {
    ttl.as_millis().clamp(1, i64::MAX as u128 / 2).to_string()
}

/// A transaction that creates the counter with a TTL if it is absent, then adds to it. A value that is not a
/// number stays as it is.
fn counting(inner: &[u8], by: i64, ttl: Duration) -> Vec<u8> {
    let (by, ttl) = (by.to_string(), milliseconds(ttl));
    let make: [&[u8]; 6] = [b"SET", inner, b"0", b"PX", ttl.as_bytes(), b"NX"];
    let add: [&[u8]; 3] = [b"INCRBY", inner, by.as_bytes()];
    packed(&[(spec_of(&make), &make), (spec_of(&add), &add)])
}

/// The sum from the reply to `counting`.
fn counted(reply: OwnedReply) -> Result<i64, Error> {
    let replies = CommandReply::of(reply).map_err(|error| match error {
        // An error in a command aborts the transaction.
        Error::Reply(text) => Error::from_reply(why_discarded(text.as_bytes())),
        error => error,
    })?;
    let number = replies.as_list().and_then(|replies| replies.last()?.as_i64());
    number.ok_or_else(|| Error::Unknown(format!("UNKNOWN another node answered {replies:?} to an addition")))
}

/// The table entry of a command this crate itself uses.
pub(crate) fn spec_of(args: &[&[u8]]) -> &'static Spec {
    command::resolve(args).expect("the facade calls commands of the table")
}

/// The request with another key, or with other arguments.
pub(crate) fn renamed<'a>(request: Request<'a>, key: &'a [u8], args: &'a [&'a [u8]]) -> Request<'a> {
    match request {
        Request::Get(_) => Request::Get(key),
        Request::Set(_, value, expires_at) => Request::Set(key, value, expires_at),
        Request::Delete(_) => Request::Delete(key),
        Request::Version(_) => Request::Version(key),
        Request::Command(spec, _, protocol) => Request::Command(spec, args, protocol),
        Request::Exec(packed, protocol) => Request::Exec(packed, protocol),
    }
}

#[inline]
pub(crate) fn check_key(key: &[u8]) -> Result<(), Error> {
    let max = gridkv_engine::record::MAX_KEY_LEN;
    if key.len() > max { Err(Error::KeyTooLong { len: key.len(), max }) } else { Ok(()) }
}

pub(crate) fn check_value(value: &[u8]) -> Result<(), Error> {
    let max = gridkv_engine::record::MAX_VALUE_LEN;
    if value.len() > max { Err(Error::ValueTooLong { len: value.len(), max }) } else { Ok(()) }
}
