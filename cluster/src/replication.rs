//! The seam between the driver of a core and the mode in which its shards are replicated.
//!
//! ```text
//!   driver, simulator ── inputs ──▶ Replication ──▶ leaderless::shards::Shards ──▶ Outbox ──▶ driver, simulator
//!                                                └─▶ log::LogShards ─────────────▶
//! ```
//!
//! A driver holds a [`Replication`], never the machines of a mode. The seam passes each input on, and decides nothing.
//! Besides it only `switch.rs` imports from a mode, which `tests/tidy/code.rs` checks.
//!
//! Not here: what an input does ([`Shards`], [`LogShards`]).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use crate::control::CoreReady;
use crate::generation::SequenceLetter;
use crate::health::HealthReport;
use crate::ids::{NodeNo, Now};
use crate::leaderless::repair::SweepStats;
use crate::leaderless::shards::{Limits, Operation, OrderRequest, ShardStats, Shards};
use crate::leaderless::wire::{Ask, Message, Why};
use crate::log::{CheckProgress, LogLimits, LogRecovery, LogShards};
use crate::map::{Map, ReplicationMode};
use crate::outbox::{Failure, Found, Outbox};
use crate::planted::Planted;
use crate::switch;
use crate::view::View;

/// The machines of one core, in the replication mode of its cluster.
#[derive(Debug)]
#[non_exhaustive]
pub enum Replication {
    /// Quorums, and the newest version wins: [`crate::leaderless`].
    ///
    /// It keeps what the log is made with, should a map name that mode.
    Leaderless(Box<Shards>, Box<LogProvisions>),
    /// One replicated log per shard: [`crate::log`]. Inputs that only the other mode has do nothing.
    Log(Box<LogShards>),
}

/// What a core keeps for its log until a map names that mode.
#[derive(Debug, Default)]
pub struct LogProvisions {
    limits: LogLimits,
    planted: Planted,
    disk: Option<LogRecovery>,
    /// From the cores that have that map already.
    letters: Vec<SequenceLetter>,
}

/// Inputs.
impl Replication {
    /// The machines of a core that owns these shards. Until [`Replication::on_map`] brings a map that names this node,
    /// client operations fail with [`Failure::NotAdmitted`].
    pub fn new(owned: Range<u16>, map: Arc<Map>, limits: Limits, planted: Planted) -> Replication {
        let shards = Box::new(Shards::new(owned, map, limits, planted));
        Replication::Leaderless(shards, Box::new(LogProvisions { planted, ..LogProvisions::default() }))
    }

    /// Sets the bounds of the replicated log. Call it before a map names that mode.
    pub fn set_log_limits(&mut self, limits: LogLimits) {
        if let Replication::Leaderless(_, for_log) = self {
            for_log.limits = limits;
        }
    }

    /// Says that the store's journal outlasts the process, and what it has kept. Call it before a map names the log.
    pub fn set_disk(&mut self, recovery: LogRecovery) {
        if let Replication::Leaderless(_, for_log) = self {
            for_log.disk = Some(recovery);
        }
    }

    /// Whether the journal has positions that wait for the first map. A snapshot would lose them.
    pub fn holds_positions(&self) -> bool {
        matches!(self, Replication::Leaderless(_, it) if it.disk.as_ref().is_some_and(LogRecovery::has_positions))
    }

    /// The replicated log, if that is the mode. It has requests and messages of its own.
    #[inline]
    pub fn log(&self) -> Option<&LogShards> {
        if let Replication::Log(log) = self { Some(log) } else { None }
    }

    /// As [`Replication::log`].
    #[inline]
    pub fn log_mut(&mut self) -> Option<&mut LogShards> {
        if let Replication::Log(log) = self { Some(log) } else { None }
    }

    /// Begins an operation. It ends under its `token` in [`Outbox::take_done`], perhaps at once.
    pub fn begin(&mut self, now: Now, store: &mut Store, token: u64, operation: Operation<'_>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.begin(now, store, token, operation, out),
            Replication::Log(_) => out.fail(token, Failure::NoOrderer { shard: 0 }),
        }
    }

    /// This core adopts a map. `me` is this node's present incarnation.
    pub fn on_map(&mut self, now: Now, store: &mut Store, map: Arc<Map>, me: NodeNo, out: &mut Outbox) {
        if let (Replication::Leaderless(shards, for_log), ReplicationMode::Log) = (&mut *self, map.replication) {
            let LogProvisions { limits, planted, disk, letters } = std::mem::take(for_log.as_mut());
            let mut log = Box::new(switch::into_log(shards, (now, me), store, (limits, planted), out));
            if let Some(recovery) = disk {
                log.keep_on_disk(store, recovery);
            }
            letters.into_iter().for_each(|letter| log.on_letter(letter));
            *self = Replication::Log(log);
        }
        match self {
            Replication::Leaderless(shards, ..) => shards.on_map(now, store, map, me, out),
            Replication::Log(log) => log.on_map(now, store, map, me, out),
        }
    }

    /// A letter has come from a core of this node.
    pub fn on_letter(&mut self, letter: SequenceLetter) {
        match self {
            Replication::Leaderless(_, for_log) => for_log.letters.push(letter),
            Replication::Log(log) => log.on_letter(letter),
        }
    }

    /// The reachable incarnations have changed.
    pub fn on_alive(&mut self, now: Now, store: &mut Store, alive: BTreeSet<NodeNo>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.on_alive(now, store, alive, out),
            Replication::Log(log) => log.on_alive(now, store, alive, out),
        }
    }

    /// A message came from a peer.
    pub fn on_message(&mut self, now: Now, store: &mut Store, from: NodeNo, message: &Message<'_>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.on_message(now, store, from, message, out),
            Replication::Log(_) => {}
        }
    }

    /// A message of that operation could not be sent.
    pub fn on_unsent(&mut self, now: Now, store: &mut Store, op: u64, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.on_unsent(now, store, op, out),
            Replication::Log(_) => {}
        }
    }

    /// The disk has made progress, and has read the values of these tickets.
    pub fn on_disk(&mut self, now: Now, store: &mut Store, arrived: &[u64], out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.on_disk(now, store, arrived, out),
            Replication::Log(log) => log.on_disk(arrived),
        }
    }

    /// When to call [`Replication::on_deadline`], if nothing else happens.
    pub fn next_deadline(&self, now: Now) -> Option<Millis> {
        match self {
            Replication::Leaderless(shards, ..) => shards.next_deadline(now),
            Replication::Log(log) => log.next_deadline(),
        }
    }

    /// Does the work that is due.
    pub fn on_deadline(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.on_deadline(now, store, out),
            Replication::Log(log) => log.on_deadline(now, store, out),
        }
    }

    /// Sets [`View::isolated`].
    pub fn set_isolated(&mut self, isolated: bool) {
        match self {
            Replication::Leaderless(shards, ..) => shards.set_isolated(isolated),
            Replication::Log(log) => log.view_mut().isolated = isolated,
        }
    }

    /// Sets [`View::ends_at`].
    pub fn set_ends_at(&mut self, at: Option<Millis>) {
        match self {
            Replication::Leaderless(shards, ..) => shards.set_ends_at(at),
            Replication::Log(log) => log.view_mut().ends_at = at,
        }
    }

    /// Sets [`View::quarantined`], and by how much the clock is behind. Report a right clock every few seconds.
    pub fn set_quarantined(&mut self, now: Now, store: &mut Store, quarantined: bool, behind_ms: Millis) {
        match self {
            Replication::Leaderless(shards, ..) => shards.set_quarantined(now, store, quarantined, behind_ms),
            Replication::Log(log) => log.view_mut().quarantined = quarantined,
        }
    }

    /// Limits the bytes that operations hold, and the bytes of the values that one command reads.
    pub fn limit_bytes(&mut self, bytes: usize, found_bytes: usize) {
        match self {
            Replication::Leaderless(shards, ..) => shards.limit_bytes(bytes, found_bytes),
            Replication::Log(_) => {}
        }
    }

    /// Begins to compare the copies of all shards of this core, or of one. `false`: a comparison is under way.
    pub fn repair_now(&mut self, now: Now, store: &mut Store, only: Option<ShardId>, out: &mut Outbox) -> bool {
        match self {
            Replication::Leaderless(shards, ..) => shards.repair_now(now, store, only, out),
            Replication::Log(log) => log.check_now(now, store, only),
        }
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        match self {
            Replication::Leaderless(shards, ..) => shards.invariants(),
            Replication::Log(log) => log.invariants(),
        }
    }
}

/// The counters of the log that have a meaning in both modes, under their common names.
fn common_stats(log: &LogShards) -> ShardStats {
    let (of, mut stats) = (log.stats(), ShardStats::default());
    let (requests, fill) = (&mut stats.coordinator, &mut stats.fill);
    (requests.begun, requests.under_way, requests.asked_again) = (of.begun, log.under_way() as u64, of.retried);
    (requests.unknown, requests.failed) = (of.unknown, of.failed);
    (fill.filling, fill.blocked, fill.filled) = (of.incomplete, of.sync_blocked, of.syncs);
    (fill.left, fill.speed) = (of.sync_left, of.sync_speed);
    (fill.sync.pulled, fill.sync.bytes) = (of.synced_entries, of.synced_bytes);
    stats
}

/// What the driver may look at.
impl Replication {
    /// What this core knows of the cluster.
    pub fn view(&self) -> &View {
        match self {
            Replication::Leaderless(shards, ..) => shards.view(),
            Replication::Log(log) => log.view(),
        }
    }

    /// Counters.
    pub fn stats(&self) -> ShardStats {
        match self {
            Replication::Leaderless(shards, ..) => shards.stats(),
            Replication::Log(log) => common_stats(log),
        }
    }

    /// How far the comparison of [`Replication::repair_now`] is, or how the last one ended.
    pub fn sweep(&self) -> SweepStats {
        match self {
            Replication::Leaderless(shards, ..) => shards.sweep(),
            Replication::Log(log) => {
                let CheckProgress { only, shards, done, differed, incomplete } = log.check();
                SweepStats { running: done < shards, only, shards, done, differed, incomplete, ..SweepStats::default() }
            }
        }
    }

    /// Shards that are complete here while the map still calls them filling, each with its epoch.
    pub fn filled(&self) -> impl Iterator<Item = (ShardId, u64)> + '_ {
        let leaderless = if let Replication::Leaderless(shards, ..) = self { Some(shards.filled()) } else { None };
        leaderless.into_iter().flatten().chain(self.log().into_iter().flat_map(LogShards::filled))
    }

    /// What to tell the control plane, once for each epoch, if this core has done its part of a stage of the switch to
    /// the log. `is_idle`: the driver has no request under way. It must begin none while the map
    /// [pauses](crate::map::ModeSwitch::is_pausing), but for those of peers.
    pub fn switch_readiness(&self, store: &Store, is_idle: bool) -> Option<CoreReady> {
        match self {
            Replication::Leaderless(shards, ..) => switch::readiness(shards, store, is_idle),
            Replication::Log(_) => None,
        }
    }

    /// Bytes that the operations under way hold.
    pub fn operation_bytes(&self) -> usize {
        match self {
            Replication::Leaderless(shards, ..) => shards.operation_bytes(),
            Replication::Log(_) => 0,
        }
    }

    /// Bytes that are being read from disk, for answers that will follow.
    pub fn awaited_bytes(&self) -> usize {
        match self {
            Replication::Leaderless(shards, ..) => shards.awaited_bytes(),
            Replication::Log(_) => 0,
        }
    }

    /// How often filling had to wait because an entry did not fit.
    pub fn times_full(&self) -> u64 {
        match self {
            Replication::Leaderless(shards, ..) => shards.times_full(),
            Replication::Log(log) => log.stats().times_full,
        }
    }

    /// What this core has to report. `has_refused`: its node has lately refused a write for lack of memory.
    pub fn health(&self, now: Now, store: &mut Store, has_refused: bool) -> HealthReport {
        let me = self.view().me;
        let fullest = self.log().and_then(LogShards::fullest_replica).unwrap_or(me);
        let mut report = HealthReport::of_store(now.wall, me, store, has_refused.then_some(fullest));
        self.log().inspect(|log| log.add_health(now, &mut report));
        report
    }

    /// Whether writes of peers wait for the disk. Call [`Replication::on_disk`] in each turn then.
    pub fn holds_writes(&self) -> bool {
        match self {
            Replication::Leaderless(shards, ..) => shards.holds_writes(),
            Replication::Log(_) => false,
        }
    }

    /// Whether work goes on in slices. Call [`Replication::on_deadline`] every few milliseconds then.
    pub fn is_walking(&self) -> bool {
        match self {
            Replication::Leaderless(shards, ..) => shards.is_walking(),
            Replication::Log(log) => log.is_busy(),
        }
    }
}

/// Commands whose outcome depends on what they find. The driver runs them at the orderer of their shard.
impl Replication {
    /// The node that orders the commands of this hash's shard.
    ///
    /// # Errors
    /// [`Failure::NoOrderer`] if that node is not ready.
    pub fn orderer(&self, now: Now, hash: KeyHash) -> Result<NodeNo, Failure> {
        match self {
            Replication::Leaderless(shards, ..) => shards.orderer(now, hash),
            Replication::Log(log) => Err(Failure::NoOrderer { shard: log.view().shard(hash).0 }),
        }
    }

    /// Replaces what was found by what this core's store has meanwhile, where that is newer.
    pub fn freshest(&self, now: Now, store: &mut Store, found: &mut [Found]) {
        match self {
            Replication::Leaderless(shards, ..) => shards.freshest(now, store, found),
            Replication::Log(_) => {}
        }
    }

    /// Requests that peers want this core to run. Answer each with [`Replication::answer_order`].
    pub fn take_orders(&mut self) -> Vec<OrderRequest> {
        match self {
            Replication::Leaderless(shards, ..) => shards.take_orders(),
            Replication::Log(_) => Vec::new(),
        }
    }

    /// Answers a request of [`Replication::take_orders`]; `Err` if it was not run at all.
    pub fn answer_order(&mut self, from: NodeNo, ask: Ask, answer: Result<&[u8], Why>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards, ..) => shards.answer_order(from, ask, answer, out),
            Replication::Log(_) => {}
        }
    }
}
