//! One core: an executor, its part of the data, its sockets and its inbox; and how others ask it.
//!
//! Invariant: the parts are borrowed only inside a turn or inside one call of a [`crate::CoreHandle`], never
//! across an await.
//!
//! Not here: the order in which a core does its work ([`crate::turn`]).

pub(crate) mod gather;
pub(crate) mod in_place;
pub(crate) mod inbox;
#[cfg(feature = "search")]
pub(crate) mod indexes;
pub(crate) mod lanes;
mod layout;
pub(crate) mod permits;
pub(crate) mod sequence;
pub(crate) mod slices;
mod threads;
pub(crate) mod topology;
pub(crate) mod transactions;

use std::any::Any;
use std::cell::{Cell, OnceCell, Ref, RefCell};
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_channel::oneshot;
use futures_lite::FutureExt;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::LogShards;
use gridkv_engine::changes::ChangeTable;
use gridkv_engine::hash::ShardId;
use gridkv_engine::posts::PostKeeper;
use gridkv_net::mesh::CoreId;
use gridkv_net::request::KeysByOwner;
use gridkv_net::sequence::SequenceBell;
use gridkv_net::signal::Signal;

use crate::clients::CoreParts;
use crate::clients::connections::Connections;
use crate::cluster::control::ControlDriver;
use crate::cluster::requests::{OrderReply, ShardOrder};
use crate::cluster::{ClusterPart, Level};
use crate::cores::inbox::CoreMessage;
use crate::cores::lanes::TakenCalls;
use crate::cores::permits::TaskPermits;
use crate::cores::topology::Topology;
use crate::data::CoreState;
use crate::data::atomic::NO_LOG;
use crate::data::keep::CoreLog;
use crate::data::locks::PutOff;
use crate::executor::CoreSleep;
use crate::metrics::timeline::CoreTotals;
use crate::metrics::{CoreMetrics, ShutReason};
use crate::{Error, executor};

/// A core, shared by the tasks of its executor.
pub(crate) struct Core {
    pub(crate) id: CoreId,
    pub(crate) topology: Arc<Topology>,
    pub(crate) state: RefCell<CoreState>,
    pub(crate) connections: RefCell<Option<Connections>>,
    /// This core's part in the cluster; `None` if the node stands alone.
    pub(crate) cluster_part: RefCell<Option<ClusterPart>>,
    /// The control plane of the node, on core 0 only.
    pub(crate) control: RefCell<Option<ControlDriver>>,
    /// For the group that a task of the application begins.
    pub(crate) keys_by_owner: RefCell<KeysByOwner>,
    /// The tries whose keys the running task has used in place since its last `await`.
    pub(crate) met: RefCell<Vec<PutOff>>,
    /// The `CoreLines` of the transactions that it coordinates. Only `coordinate`, a layer above, knows that type.
    pub(crate) lines: OnceCell<Box<dyn Any>>,
    /// The long replies of its coordinated work in a cluster.
    pub(crate) reply_window: RefCell<crate::cluster::requests::ReplyWindow<futures_channel::oneshot::Sender<()>>>,
    #[cfg(feature = "search")]
    pub(crate) indexes: indexes::CoreIndexes,
    /// Whether the node takes part in a cluster.
    pub(crate) clustered: bool,
    /// How often other threads have had code run here.
    pub(crate) visits: Cell<u64>,
    pub(crate) inbox: flume::Receiver<CoreMessage>,
    pub(crate) signal: Arc<Signal>,
    pub(crate) bell: Arc<SequenceBell>,
    /// Its change counters, if threads or siblings may keep copies of its keys.
    pub(crate) changes: Option<ChangeTable>,
    /// Its side of their board.
    pub(crate) keeper: RefCell<PostKeeper>,
    /// Whether the next turn may leave the calls of threads for the opening behind it.
    pub(crate) will_reopen: Cell<bool>,
    /// Whether its log takes no further joint change.
    pub(crate) is_log_closed: Cell<bool>,
    /// A turn takes them out while it serves them, so that a panic leaves no caller waiting.
    pub(crate) calls: Cell<Option<Box<TakenCalls>>>,
    pub(crate) sleeper: CoreSleep,
    pub(crate) asleep: Cell<bool>,
    /// Tasks that may want to run at any time: application code, answers that are made, background work.
    pub(crate) tasks: Cell<usize>,
    pub(crate) rounds: TaskPermits,
    pub(crate) starts: TaskPermits,
    pub(crate) stopping: Cell<bool>,
    pub(crate) spin: Duration,
}

/// How tasks hold their core.
pub(crate) type CoreRc = Rc<Core>;

impl Core {
    /// The parts that its connections borrow.
    #[inline]
    pub(crate) fn parts(&self) -> CoreParts<'_> {
        let Topology { owners, lifecycle, busy, flushes, scripts, .. } = &*self.topology;
        let (state, cluster_part) = (&self.state, &self.cluster_part);
        CoreParts { id: self.id, owners, lifecycle, busy, flushes, scripts, state, cluster_part }
    }

    /// Whether the core was told to stop.
    pub(crate) fn stopping(&self) -> bool {
        self.stopping.get()
    }

    /// The replicated logs of this core's shards, if its cluster has that mode.
    pub(crate) fn replicated_log(&self) -> Option<Ref<'_, LogShards>> {
        Ref::filter_map(self.cluster_part.borrow(), |part| part.as_ref()?.log()).ok()
    }

    /// Wakes the turn loop after another task of this core has left work for it.
    #[inline]
    pub(crate) fn kick(&self) {
        if self.asleep.get() {
            self.sleeper.kick();
        }
    }

    /// Ends when the log has all changes so far, as a reply would; at once without a log. `false`: the core has ended.
    pub(crate) fn logged(&self) -> impl Future<Output = bool> + Send + use<> {
        let state = &mut *self.state.borrow_mut();
        let logged = state.kept.is_some().then(|| {
            let (tell, told) = oneshot::channel();
            state.gated.tasks.push(tell);
            self.signal.post();
            told
        });
        async move {
            match logged {
                Some(told) => told.await.is_ok(),
                None => true,
            }
        }
    }

    /// Begins a request to a whole shard of this core. The core must not be solo.
    pub(crate) fn order_shard(
        &self,
        shard: ShardId,
        order: ShardOrder<'_>,
        level: Level,
    ) -> impl Future<Output = OrderReply> + use<> {
        let (tell, told) = oneshot::channel();
        if let Some(part) = &mut *self.cluster_part.borrow_mut() {
            part.order(&mut self.state.borrow_mut(), shard, (order, level), tell);
        }
        self.kick();
        async move { told.await.unwrap_or_else(|_| Err(NO_LOG.to_owned())) }
    }

    /// Sends a call about a backup or a shutdown to a member of the cluster. Only core 0 can.
    pub(crate) fn call_member(&self, to: NodeNo, call: &impl serde::Serialize) {
        self.control.borrow_mut().iter_mut().for_each(|control| control.call(to, call));
        self.kick();
    }

    /// Does this core's part for the graphs of the web page, if the node has one.
    pub(crate) fn attend_timeline(&self) {
        let state = &mut *self.state.borrow_mut();
        if state.settings.config.http.is_none() {
            return;
        }
        let uptime = state.settings.facts.started.elapsed();
        self.topology.web.timeline.attend(self.id.index(), uptime, || {
            state.attend_heat();
            state.metrics.count_in_place();
            CoreTotals::new(uptime, &state.metrics, state.store.stats(), state.store.budget().max_memory())
        });
    }

    /// A copy of the metrics, with the present sizes filled in.
    pub(crate) fn metrics(&self) -> CoreMetrics {
        self.count_cached_reads();
        let state = &mut *self.state.borrow_mut();
        state.attend_heat();
        state.metrics.count_in_place();
        let mut metrics = state.metrics.clone();
        metrics.store = state.store.stats();
        metrics.further_databases = state.store.all_counts().into_iter().skip(metrics.store.databases.len()).collect();
        metrics.hot_keys = state.hot_keys();
        let may_post = self.topology.read_cache.as_ref().is_some_and(|cache| cache.has_lanes());
        let lasting = state.obstacle_to_posts().filter(|reason| *reason != ShutReason::Busy);
        metrics.shut_for = lasting.or((!may_post).then_some(ShutReason::NoCache)).or(metrics.shut_for);
        metrics.max_memory = state.store.budget().max_memory();
        metrics.memory_overhead_bytes = state.store.budget().taken_bytes();
        metrics.table_bytes = state.store.entries().table_bytes() as u64;
        let (taken, lanes) = (self.calls.take(), &self.topology.inboxes[self.id.index()].lanes);
        let calls = lanes.waiting() + taken.as_ref().map_or(0, |taken| taken.arrived.len());
        self.calls.set(taken);
        metrics.inbox_depth = (self.inbox.len() + calls) as u64;
        metrics.lane_depth = state.mesh.in_flight();
        metrics.disk = state.kept.as_ref().map(CoreLog::stats).unwrap_or_default();
        metrics.output_bytes = self.connections.borrow().as_ref().map_or(0, |connections| connections.held_bytes());
        metrics.ring_calls = self.connections.borrow_mut().as_mut().map_or(0, |it| it.ring().counters().enters);
        metrics.allocations = (state.settings.config.count_allocations)();
        metrics.client_memory_bytes = if self.id.0 == 0 { state.mesh.budget().used() as u64 } else { 0 };
        if let Some(cache) = self.topology.read_cache.as_ref().filter(|_| self.id.0 == 0) {
            (metrics.read_cache.bytes, metrics.read_cache.limit_bytes) = (cache.used() as u64, cache.limit() as u64);
        }
        metrics
    }
}

thread_local! {
    /// The signal of the core that this thread is; it is only compared.
    pub(crate) static ON_CORE: Cell<Option<*const Signal>> = const { Cell::new(None) };
}

/// Whether the calling thread is a core of any node. Such a thread must not wait for cores.
pub(crate) fn on_core() -> bool {
    ON_CORE.get().is_some()
}

/// Counts as a task of its core until it is dropped.
pub(crate) struct Counted(CoreRc);

impl Counted {
    pub(crate) fn new(core: &CoreRc) -> Counted {
        core.tasks.set(core.tasks.get() + 1);
        Counted(core.clone())
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.tasks.set(self.0.tasks.get() - 1);
    }
}

/// Runs `work` as a task of its own, which ends its work even if nobody waits for the result any more.
pub(crate) fn spawn_counted<T: 'static>(
    core: &CoreRc,
    work: impl AsyncFnOnce(&CoreRc) -> T + 'static,
) -> oneshot::Receiver<T> {
    let (counted, (done, result)) = (Counted::new(core), oneshot::channel());
    executor::spawn_later(async move {
        let _ = done.send(work(&counted.0).await);
        drop(counted);
    });
    result
}

/// Spawns a task of application code on this core. If it panics, only this task fails, with [`Error::Panicked`].
/// Its result waits for the log, like a reply.
pub(crate) fn spawn_guarded<T: 'static>(
    core: &CoreRc,
    work: impl Future<Output = T> + 'static,
    done: oneshot::Sender<Result<T, Error>>,
) {
    let counted = Counted::new(core);
    executor::note_application();
    executor::spawn(async move {
        let work = counted.0.giving_way(AssertUnwindSafe(work).catch_unwind());
        let result = work.await.map_err(|_| Error::Panicked);
        if counted.0.logged().await {
            let _ = done.send(result);
        }
        drop(counted);
    });
}
