//! The seam between the driver of a core and the mode in which its shards are replicated.
//!
//! ```text
//!   driver, simulator ── inputs ──▶ Replication ──▶ leaderless::shards::Shards ──▶ Outbox ──▶ driver, simulator
//! ```
//!
//! A driver holds a [`Replication`], never the machines of a mode. The seam passes each input on, and decides nothing.
//! No other module of this crate imports from a mode, which `tests/tidy.rs` checks.
//!
//! Not here: what an input does ([`Shards`]).

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use crate::ids::{NodeNo, Now};
use crate::leaderless::repair::SweepStats;
use crate::leaderless::shards::{Limits, Operation, OrderRequest, ShardStats, Shards};
use crate::leaderless::wire::{Ask, Message, Why};
use crate::map::Map;
use crate::outbox::{Failure, Found, Outbox};
use crate::planted::Planted;
use crate::view::View;

/// The machines of one core, in the replication mode of its cluster.
#[derive(Debug)]
#[non_exhaustive]
pub enum Replication {
    /// Quorums, and the newest version wins: [`crate::leaderless`].
    Leaderless(Shards),
}

/// Inputs.
impl Replication {
    /// The machines of a core that owns these shards. Until [`Replication::on_map`] brings a map that names this node,
    /// client operations fail with [`Failure::NotAdmitted`].
    pub fn new(owned: Range<u16>, map: Arc<Map>, limits: Limits, planted: Planted) -> Replication {
        Replication::Leaderless(Shards::new(owned, map, limits, planted))
    }

    /// Begins an operation. It ends under its `token` in [`Outbox::take_done`], perhaps at once.
    pub fn begin(&mut self, now: Now, store: &mut Store, token: u64, operation: Operation<'_>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.begin(now, store, token, operation, out),
        }
    }

    /// This core adopts a map. `me` is this node's present life.
    pub fn on_map(&mut self, now: Now, store: &mut Store, map: Arc<Map>, me: NodeNo, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.on_map(now, store, map, me, out),
        }
    }

    /// The reachable lives have changed.
    pub fn on_alive(&mut self, now: Now, store: &mut Store, alive: BTreeSet<NodeNo>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.on_alive(now, store, alive, out),
        }
    }

    /// A message came from a peer.
    pub fn on_message(&mut self, now: Now, store: &mut Store, from: NodeNo, message: &Message<'_>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.on_message(now, store, from, message, out),
        }
    }

    /// A message of that operation could not be sent.
    pub fn on_unsent(&mut self, now: Now, store: &mut Store, op: u64, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.on_unsent(now, store, op, out),
        }
    }

    /// The disk has made progress, and has read the values of these tickets.
    pub fn on_disk(&mut self, now: Now, store: &mut Store, arrived: &[u64], out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.on_disk(now, store, arrived, out),
        }
    }

    /// When to call [`Replication::on_deadline`], if nothing else happens.
    pub fn next_deadline(&self, now: Now) -> Option<Millis> {
        match self {
            Replication::Leaderless(shards) => shards.next_deadline(now),
        }
    }

    /// Does the work that is due.
    pub fn on_deadline(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.on_deadline(now, store, out),
        }
    }

    /// Sets [`View::isolated`].
    pub fn set_isolated(&mut self, isolated: bool) {
        match self {
            Replication::Leaderless(shards) => shards.set_isolated(isolated),
        }
    }

    /// Sets [`View::ends_at`].
    pub fn set_ends_at(&mut self, at: Option<Millis>) {
        match self {
            Replication::Leaderless(shards) => shards.set_ends_at(at),
        }
    }

    /// Sets [`View::quarantined`], and by how much the clock is behind. Report a right clock every few seconds.
    pub fn set_quarantined(&mut self, now: Now, store: &mut Store, quarantined: bool, behind_ms: Millis) {
        match self {
            Replication::Leaderless(shards) => shards.set_quarantined(now, store, quarantined, behind_ms),
        }
    }

    /// Limits the bytes that operations hold, and the bytes of the values that one command reads.
    pub fn limit_bytes(&mut self, bytes: usize, found_bytes: usize) {
        match self {
            Replication::Leaderless(shards) => shards.limit_bytes(bytes, found_bytes),
        }
    }

    /// Begins to compare the copies of all shards of this core, or of one. `false`: a comparison is under way.
    pub fn repair_now(&mut self, now: Now, store: &mut Store, only: Option<ShardId>, out: &mut Outbox) -> bool {
        match self {
            Replication::Leaderless(shards) => shards.repair_now(now, store, only, out),
        }
    }

    /// Checks the invariants.
    pub fn invariants(&self) {
        match self {
            Replication::Leaderless(shards) => shards.invariants(),
        }
    }
}

/// What the driver may look at.
impl Replication {
    /// What this core knows of the cluster.
    pub fn view(&self) -> &View {
        match self {
            Replication::Leaderless(shards) => shards.view(),
        }
    }

    /// Counters.
    pub fn stats(&self) -> ShardStats {
        match self {
            Replication::Leaderless(shards) => shards.stats(),
        }
    }

    /// How far the comparison of [`Replication::repair_now`] is, or how the last one ended.
    pub fn sweep(&self) -> SweepStats {
        match self {
            Replication::Leaderless(shards) => shards.sweep(),
        }
    }

    /// Shards that are complete here while the map still calls them filling, each with its epoch.
    pub fn filled(&self) -> impl Iterator<Item = (ShardId, u64)> + '_ {
        match self {
            Replication::Leaderless(shards) => shards.filled(),
        }
    }

    /// Bytes that the operations under way hold.
    pub fn operation_bytes(&self) -> usize {
        match self {
            Replication::Leaderless(shards) => shards.operation_bytes(),
        }
    }

    /// Bytes that are being read from disk, for answers that will follow.
    pub fn awaited_bytes(&self) -> usize {
        match self {
            Replication::Leaderless(shards) => shards.awaited_bytes(),
        }
    }

    /// How often filling had to wait because an entry did not fit.
    pub fn times_full(&self) -> u64 {
        match self {
            Replication::Leaderless(shards) => shards.times_full(),
        }
    }

    /// Whether writes of peers wait for the disk. Call [`Replication::on_disk`] in each turn then.
    pub fn holds_writes(&self) -> bool {
        match self {
            Replication::Leaderless(shards) => shards.holds_writes(),
        }
    }

    /// Whether work goes on in slices. Call [`Replication::on_deadline`] every few milliseconds then.
    pub fn is_walking(&self) -> bool {
        match self {
            Replication::Leaderless(shards) => shards.is_walking(),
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
            Replication::Leaderless(shards) => shards.orderer(now, hash),
        }
    }

    /// Replaces what was found by what this core's store has meanwhile, where that is newer.
    pub fn freshest(&self, now: Now, store: &mut Store, found: &mut [Found]) {
        match self {
            Replication::Leaderless(shards) => shards.freshest(now, store, found),
        }
    }

    /// Requests that peers want this core to run. Answer each with [`Replication::answer_order`].
    pub fn take_orders(&mut self) -> Vec<OrderRequest> {
        match self {
            Replication::Leaderless(shards) => shards.take_orders(),
        }
    }

    /// Answers a request of [`Replication::take_orders`]; `Err` if it was not run at all.
    pub fn answer_order(&mut self, from: NodeNo, ask: Ask, answer: Result<&[u8], Why>, out: &mut Outbox) {
        match self {
            Replication::Leaderless(shards) => shards.answer_order(from, ask, answer, out),
        }
    }
}
