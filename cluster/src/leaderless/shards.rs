//! The machines of one core: the operations it coordinates and the replicas it holds.
//!
//! The hub routes, it decides nothing: each input has one arm and each machine its own file.
//!
//! ```text
//!    client operations ──▶ coordinator ──┐                 ┌──▶ messages to peers
//!    messages of peers ──▶ replica ──────┼──▶  Outbox  ────┼──▶ ends of operations
//!                      ──▶ fill, repair ─┤                 └──▶ shards that became complete
//!    map, who is alive ──▶ all ──────────┘
//! ```
//!
//! The data is the engine's [`Store`], lent with every input. Time comes in as [`Now`]. So the same bytes run in a node
//! and in the simulator.
//!
//! While the map is at [`SwitchStage::Seal`], only `seal` and the replica's answers to it get any input.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::record::Entry;
use gridkv_engine::store::Store;
use rkyv::util::AlignedVec;

use crate::ids::{NodeNo, Now};
use crate::leaderless::cold::{ColdQuestions, DiskWaiter};
use crate::leaderless::context::{Context, MACHINES, Pages};
use crate::leaderless::coordinator::{self, Coordinator, CoordinatorStats};
use crate::leaderless::fill::{self, FILL, Fill, FillStats};
use crate::leaderless::hints::{self, HINT, HintStats, Hints};
use crate::leaderless::purge::{self, PURGE, Purge, PurgeStats};
use crate::leaderless::repair::{self, REPAIR, Repair, RepairStats, SweepStats};
use crate::leaderless::replica::{self, ReplicaStats};
use crate::leaderless::seal::{SEAL, Sealing};
use crate::leaderless::succession::Successions;
use crate::leaderless::wire::{Ask, Message, Why};
use crate::map::{Map, SwitchStage};
#[cfg(doc)]
use crate::outbox::Outcome;
use crate::outbox::{Changed, Class, Failure, Found, Outbox, Value};
use crate::planted::{Bug, Planted};
use crate::quorum::Level;
use crate::view::View;

/// A request that begins so only reads, and any replica may get it. The driver checks that its copy is complete.
#[doc(hidden)]
pub const FOR_ANY_REPLICA: &[u8] = &[0xFF; 64];

/// A request that a peer wants this core to run as the orderer of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OrderRequest {
    /// Who asks.
    pub from: NodeNo,
    /// Its question; handed back with the answer.
    pub ask: Ask,
    /// Hash of its first key.
    pub hash: KeyHash,
    /// What to run.
    pub request: Vec<u8>,
}

/// What a client wants of the shards; each ends as one [`Outcome`].
#[derive(Debug)]
pub enum Operation<'a> {
    /// An entry is written; `None` deletes it without looking. Ends as [`Outcome::Written`].
    Write {
        /// Its hash and its key.
        key: (KeyHash, &'a [u8]),
        /// Its value.
        value: Option<&'a [u8]>,
        /// When it expires, in unix milliseconds; 0 = never.
        expires_at: Millis,
        /// On how many replicas.
        level: Level,
    },
    /// A key is read. Ends as [`Outcome::Found`].
    Read {
        /// Its hash and the key.
        key: (KeyHash, &'a [u8]),
        /// From how many replicas.
        level: Level,
    },
    /// A key is deleted if it is there. Ends as [`Outcome::Deleted`].
    Delete {
        /// Its hash and the key.
        key: (KeyHash, &'a [u8]),
        /// On how many replicas.
        level: Level,
    },
    /// Keys are read, for a command that the driver runs on what is found. Ends as [`Outcome::Ready`]; then the driver
    /// runs the command at once, on [`Shards::freshest`] of what was found, and begins a [`Operation::Commit`] with
    /// what it changed.
    ///
    /// A command whose outcome depends on what it finds runs at the [`Shards::orderer`] of its shard, else two of them
    /// may both find the same.
    Prepare {
        /// Their hashes and the keys.
        keys: &'a [(KeyHash, &'a [u8])],
        /// Bytes of the command, which the driver holds meanwhile.
        payload: usize,
        /// Whether the command deletes the keys, and does not run at their orderer.
        deletes: bool,
        /// From how many replicas: [`Level::ordered`] if the command's outcome depends on what is found.
        level: Level,
        /// When it ends at the latest: a command is several operations, which share its time.
        deadline: Millis,
    },
    /// What a command changed is written. Ends as [`Outcome::Committed`].
    Commit {
        /// The keys and what they hold now.
        changes: Vec<Changed>,
        /// On how many replicas.
        level: Level,
        /// What such a command wrote is acknowledged in the shard epoch in which it ran, or not at all: in a later one
        /// another orderer may not have seen it.
        ordered: bool,
        /// When it ends at the latest.
        deadline: Millis,
    },
    /// A request goes to the orderer of its shard. Ends as [`Outcome::Ordered`].
    Forward {
        /// Hash of its first key.
        hash: KeyHash,
        /// What to run there.
        request: &'a [u8],
        /// The orderer.
        to: NodeNo,
        /// When it ends at the latest. The orderer is told how much is left.
        deadline: Millis,
    },
}

/// Bounds of a core's machines.
#[derive(Clone, Copy, Debug, Default)]
pub struct Limits {
    /// Of its operations.
    pub coordinator: coordinator::Limits,
    /// Of its hints.
    pub hints: hints::Limits,
    /// Of filling.
    pub fill: fill::Limits,
    /// Of repair.
    pub repair: repair::Limits,
    /// Of purging.
    pub purge: purge::Limits,
    /// Of what is sent of a shard at a time.
    pub pages: Pages,
}

/// Counters of a core's machines.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Of its operations.
    pub coordinator: CoordinatorStats,
    /// Of its replicas.
    pub replica: ReplicaStats,
    /// Of its hints.
    pub hints: HintStats,
    /// Of the shards that are filled.
    pub fill: FillStats,
    /// Of repair.
    pub repair: RepairStats,
    /// Of purging.
    pub purge: PurgeStats,
}

/// The machines of one core.
#[derive(Debug)]
pub struct Shards {
    view: View,
    coordinator: Coordinator,
    hints: Hints,
    cold: ColdQuestions,
    fill: Fill,
    repair: Repair,
    purge: Purge,
    seal: Option<Sealing>,
    replica: ReplicaStats,
    orders: Vec<OrderRequest>,
    successions: Successions,
    planted: Planted,
    pages: Pages,
    /// When an operation of a client last began here, or reached a copy here.
    served_at: Option<Millis>,
    /// Parts of clients' operations that came before the map that they belong to.
    early: Vec<EarlyMessage>,
}

/// A message that waits for a map: from whom, and when it came.
#[derive(Debug)]
struct EarlyMessage {
    from: NodeNo,
    at: Millis,
    bytes: AlignedVec,
}

/// Splits the hub into a machine and what it is lent.
macro_rules! lend {
    ($self:ident, $now:expr, $store:expr, $out:expr) => {
        Context {
            now: Now { wall: $self.seal.as_ref().map_or($now.wall, |seal| seal.wall), ..$now },
            store: $store,
            view: &$self.view,
            hints: &mut $self.hints,
            cold: &mut $self.cold,
            planted: $self.planted,
            pages: $self.pages,
            busy: $self.served_at.is_some_and(|at| $now.mono < at + RESTING_MS),
            out: $out,
        }
    };
}

/// How far versions of a node whose clock is right may be ahead of it. What is less passes before anybody looks again;
/// going back has its price, for writes made from then on are older than what was written ahead of time.
const AHEAD_MS: Millis = 3000;

/// How long after its last operation for a client a core counts as busy: filling gives way.
const RESTING_MS: Millis = 1000;

/// How long a part of a client's operation waits for its map: until it is asked for again. How many do, and their
/// bytes, at most.
const EARLY_MS: Millis = 100;
const MAX_EARLY: usize = 1024;
const MAX_EARLY_BYTES: usize = 8 << 20;

/// Requests of peers to this core as an orderer that wait for the driver, at most.
const MAX_ORDERS: usize = 4096;

impl Shards {
    /// The machines of a core that owns these shards. Until [`Shards::on_map`] brings a map that names this node,
    /// client operations fail with [`Failure::NotAdmitted`].
    pub fn new(owned: Range<u16>, map: Arc<Map>, limits: Limits, planted: Planted) -> Shards {
        Shards {
            view: View {
                me: NodeNo(0),
                map,
                alive: BTreeSet::new(),
                owned,
                isolated: false,
                quarantined: false,
                ends_at: None,
            },
            coordinator: Coordinator::new(limits.coordinator),
            hints: Hints::new(limits.hints),
            cold: ColdQuestions::default(),
            fill: Fill::new(limits.fill),
            repair: Repair::new(limits.repair),
            purge: Purge::new(limits.purge),
            seal: None,
            replica: ReplicaStats::default(),
            orders: Vec::new(),
            successions: Successions::default(),
            planted,
            pages: limits.pages,
            served_at: None,
            early: Vec::new(),
        }
    }

    /// What this core knows of the cluster.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Counters.
    pub fn stats(&self) -> ShardStats {
        ShardStats {
            coordinator: self.coordinator.stats(),
            replica: self.replica,
            hints: self.hints.stats(),
            fill: self.fill.stats(),
            repair: self.repair.stats(),
            purge: self.purge.stats(),
        }
    }

    /// Changes [`coordinator::Limits::bytes`] and [`coordinator::Limits::found_bytes`].
    pub fn limit_bytes(&mut self, bytes: usize, found_bytes: usize) {
        self.coordinator.limit_bytes(bytes, found_bytes);
    }

    /// Bytes that the operations under way hold.
    pub fn operation_bytes(&self) -> usize {
        self.coordinator.bytes()
    }

    /// How often filling had to wait because an entry did not fit.
    pub fn times_full(&self) -> u64 {
        self.fill.times_full()
    }

    /// Begins to compare the copies of all shards of this core, or of one, with all their other copies, and to exchange
    /// what differs. `false`: such a sweep is under way. [`Shards::sweep`] tells how far it is.
    pub fn repair_now(&mut self, now: Now, store: &mut Store, only: Option<ShardId>, out: &mut Outbox) -> bool {
        let cx = &mut lend!(self, now, store, out);
        self.seal.is_none() && self.repair.begin_now(cx, only)
    }

    /// How far the comparison of [`Shards::repair_now`] is, or how the last one ended.
    pub fn sweep(&self) -> SweepStats {
        self.repair.sweep()
    }

    /// Shards of this core that are complete while the map still calls this node filling, each with its epoch: what
    /// [`Outbox::take_filled`] told once.
    pub fn filled(&self) -> impl Iterator<Item = (ShardId, u64)> + '_ {
        self.fill.filled()
    }

    /// Begins an operation. It ends under its `token` in [`Outbox::take_done`], perhaps at once.
    pub fn begin(&mut self, now: Now, store: &mut Store, token: u64, operation: Operation<'_>, out: &mut Outbox) {
        if self.seal.is_some() {
            // The driver holds its clients' requests back. This is the command of a peer that has given it up.
            return out.fail(token, Failure::NoOrderer { shard: self.view.owned.start });
        }
        if let Operation::Commit { changes, ordered: true, .. } = &operation
            && let Some(Changed { hash, .. }) = changes.first()
        {
            let shard = self.view.shard(*hash);
            if self.orderer(now, *hash) != Ok(self.view.me) {
                // The map has changed while its keys were read. Nothing was written.
                return out.fail(token, Failure::NoOrderer { shard: shard.0 });
            }
            self.successions.end(shard);
        }
        self.served_at = Some(now.mono);
        let cx = &mut lend!(self, now, store, out);
        match operation {
            Operation::Write { key, value, expires_at, level } => {
                self.coordinator.write(cx, token, key, value, expires_at, level);
            }
            Operation::Read { key: (hash, key), level } => self.coordinator.read(cx, token, hash, key, level),
            Operation::Delete { key: (hash, key), level } => self.coordinator.delete(cx, token, hash, key, level),
            Operation::Prepare { keys, payload, deletes, level, deadline } => {
                self.coordinator.prepare(cx, token, keys, payload, (level, deletes), deadline);
            }
            Operation::Commit { changes, level, ordered, deadline } => {
                self.coordinator.commit(cx, token, changes, level, ordered, deadline);
            }
            Operation::Forward { hash, request, to, deadline } => {
                self.coordinator.forward(cx, token, hash, request, to, deadline);
            }
        }
    }

    /// Who orders the commands of this hash's shard.
    ///
    /// # Errors
    /// [`Failure::NoOrderer`] when it cannot be reached, is being filled, or is this node and its clock is wrong, or
    /// the last orderer may still have writes for it.
    pub fn orderer(&self, now: Now, hash: KeyHash) -> Result<NodeNo, Failure> {
        let shard = self.view.shard(hash);
        let orderer = self.view.placement_of(hash).orderer();
        let can = |no: NodeNo| match no == self.view.me {
            true => !self.view.quarantined && !self.successions.waits(now, shard),
            false => self.view.is_alive(no),
        };
        orderer.filter(|&no| can(no)).ok_or(Failure::NoOrderer { shard: shard.0 })
    }

    /// Replaces what was found by what this core's store has meanwhile, where that is newer: an ordered command sees
    /// all that ran before it.
    pub fn freshest(&self, now: Now, store: &mut Store, found: &mut [Found]) {
        for Found { hash, key, value, newest, .. } in found {
            if store.entries_mut().newest(*hash, key) <= *newest {
                continue;
            }
            let Some(entry) = store.entries_mut().raw(*hash, key) else { continue };
            *newest = entry.version;
            let live = !entry.tombstone && (entry.expires_at == 0 || entry.expires_at > now.wall);
            let Entry { value: bytes, version, expires_at, .. } = entry;
            *value = live.then(|| Value { bytes: bytes.to_vec(), version, expires_at });
        }
    }

    /// Requests that peers want this core to run as an orderer; each must be answered with [`Shards::answer_order`].
    pub fn take_orders(&mut self) -> Vec<OrderRequest> {
        std::mem::take(&mut self.orders)
    }

    /// Answers a request of [`Shards::take_orders`]; `Err` when it was not run at all.
    pub fn answer_order(&mut self, from: NodeNo, ask: Ask, answer: Result<&[u8], Why>, out: &mut Outbox) {
        let message = match answer {
            Ok(bytes) => Message::Ordered(ask, bytes),
            Err(why) => Message::Refused(ask, why),
        };
        out.send(&[from], Class::Answer, &message);
    }

    /// A message came from a peer.
    pub fn on_message(&mut self, now: Now, store: &mut Store, from: NodeNo, message: &Message<'_>, out: &mut Outbox) {
        if message.ask().op & MACHINES == 0 {
            self.served_at = Some(now.mono);
            if self.is_early(message) {
                return self.keep_early(now, from, message, out);
            }
        }
        if self.seal.is_some() && message.ask().op & MACHINES != SEAL {
            return;
        }
        if matches!(message, Message::Write(..) | Message::Inherit(..)) && store.is_disk_behind() {
            return self.cold.keep_write(now.mono, DiskWaiter::peer(from, message));
        }
        let message = &match *message {
            Message::Inherit(ask, _) if !self.successions.takes(from, ask.shard) => {
                return out.send(&[from], Class::Answer, &Message::Refused(ask, Why::NotHere));
            }
            Message::Inherit(ask, stored) => Message::Write(ask, stored),
            other => other,
        };
        let cx = &mut lend!(self, now, store, out);
        if replica::serve(cx, &mut self.replica, &mut self.purge.fences, from, message) {
            return;
        }
        let ask = message.ask();
        if ask.shard.index() >= cx.view.map.placements.len() {
            return;
        }
        match *message {
            _ if ask.op & MACHINES == FILL => self.fill.on_answer(cx, from, message),
            _ if ask.op & MACHINES == PURGE => self.purge.on_answer(cx, from, message),
            _ if ask.op & MACHINES == REPAIR => self.repair.on_answer(cx, from, message),
            _ if ask.op & MACHINES == SEAL => self.seal.iter_mut().for_each(|seal| seal.on_answer(cx, from, message)),
            Message::Wrote(ask) if ask.op & HINT != 0 => cx.hints.on_answer(from, ask.op, true),
            Message::Wrote(ask) => self.coordinator.on_wrote(cx, from, ask),
            Message::Found(ask, found, whole) => self.coordinator.on_found(cx, from, ask, found, whole),
            Message::Ordered(ask, answer) => self.coordinator.on_ordered(cx, from, ask, answer),
            // A hint that met another epoch or a full replica waits for the next look.
            Message::Refused(ask, Why::Stale | Why::Behind | Why::Full | Why::Busy) if ask.op & HINT != 0 => {}
            Message::Refused(ask, _) if ask.op & HINT != 0 => cx.hints.on_answer(from, ask.op, false),
            Message::Refused(ask, why) => self.coordinator.on_refused(cx, from, ask, why),
            Message::Order(ask, hash, request) => {
                let why = match () {
                    _ if !cx.view.owned.contains(&ask.shard.0) => Some(Why::NotHere),
                    _ if cx.view.shard(hash) != ask.shard => Some(Why::Broken),
                    // The asker may have an older map: this node orders in its own, whoever asks.
                    _ if cx.view.placement_of(hash).epoch < ask.epoch => Some(Why::Behind),
                    _ if request.starts_with(FOR_ANY_REPLICA) && self.orders.len() < MAX_ORDERS => None,
                    _ if cx.view.placement_of(hash).orderer() != Some(cx.view.me) => Some(Why::NotHere),
                    // Another one takes over.
                    _ if cx.view.quarantined => Some(Why::NotHere),
                    _ if self.successions.waits(now, ask.shard) => Some(Why::NotHere),
                    _ if self.orders.len() >= MAX_ORDERS => Some(Why::Busy),
                    _ => None,
                };
                match why {
                    None => self.orders.push(OrderRequest { from, ask, hash, request: request.to_vec() }),
                    Some(why) => {
                        let epoch = cx.view.map.placement(ask.shard).epoch;
                        self.answer_order(from, Ask { epoch, ..ask }, Err(why), out);
                    }
                }
            }
            _ => {}
        }
    }

    /// Whether a message asks for something in a map that this core has not adopted yet, and there is room to keep it.
    /// Its sender has that map, so it is on its way. A refusal would cost the client more than the moment until it is
    /// here.
    fn is_early(&self, message: &Message<'_>) -> bool {
        let asks =
            matches!(message, Message::Write(..) | Message::Inherit(..) | Message::Read(..) | Message::Order(..));
        let Ask { shard, epoch, .. } = message.ask();
        asks && self.view.owned.contains(&shard.0)
            && epoch > self.view.map.placement(shard).epoch
            && !self.planted.has(Bug::AnyEpoch)
            && self.early.len() < MAX_EARLY
            && self.early.iter().map(|early| early.bytes.len()).sum::<usize>() < MAX_EARLY_BYTES
    }

    fn keep_early(&mut self, now: Now, from: NodeNo, message: &Message<'_>, out: &mut Outbox) {
        out.want_map(message.ask().epoch);
        self.early.retain(|early| now.mono < early.at + EARLY_MS);
        self.early.push(EarlyMessage { from, at: now.mono, bytes: message.to_aligned() });
    }

    /// Takes what has waited for a map.
    fn take_early(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        for EarlyMessage { from, at, bytes } in std::mem::take(&mut self.early) {
            if now.mono < at + EARLY_MS
                && let Ok(message) = Message::read(&bytes)
            {
                self.on_message(now, store, from, &message, out);
            }
        }
    }

    /// Bytes that are being read from disk, for answers that will follow.
    pub fn awaited_bytes(&self) -> usize {
        self.cold.read_bytes()
    }

    /// Whether writes of peers wait for the disk. Call [`Shards::on_disk`] in each turn then.
    pub fn holds_writes(&self) -> bool {
        self.cold.has_writes()
    }

    /// The disk has made progress. `arrived` are the tickets of finished reads that have the mark
    /// [`CLUSTER_TICKET`](crate::leaderless::cold::CLUSTER_TICKET).
    pub fn on_disk(&mut self, now: Now, store: &mut Store, arrived: &[u64], out: &mut Outbox) {
        for &ticket in arrived {
            if let Some(waiter) = self.cold.on_value(ticket) {
                self.ask_again(now, store, waiter, out);
                store.release(ticket);
            }
        }
        while let Some(waiter) = self.cold.next_unasked().or_else(|| self.cold.next_write(now.mono, store)) {
            self.ask_again(now, store, waiter, out);
        }
    }

    fn ask_again(&mut self, now: Now, store: &mut Store, waiter: DiskWaiter, out: &mut Outbox) {
        match waiter {
            DiskWaiter::Peer(from, bytes) => {
                self.on_message(now, store, from, &Message::read(&bytes).expect("it was read before"), out);
            }
            DiskWaiter::Operation(number) => self.coordinator.on_value(&mut lend!(self, now, store, out), number),
        }
    }

    /// A question could not be sent: the driver names its operation.
    pub fn on_unsent(&mut self, now: Now, store: &mut Store, op: u64, out: &mut Outbox) {
        let cx = &mut lend!(self, now, store, out);
        match op & MACHINES {
            0 => self.coordinator.on_unsent(cx, op),
            FILL => self.fill.on_unsent(cx, op),
            // The others ask again when it is time.
            _ => {}
        }
    }

    /// This core adopts a map. `me` is this node's present incarnation.
    pub fn on_map(&mut self, now: Now, store: &mut Store, map: Arc<Map>, me: NodeNo, out: &mut Outbox) {
        if map.epoch <= self.view.map.epoch && self.view.me == me {
            return;
        }
        let follows = map.epoch == self.view.map.epoch + 1 && self.view.me == me;
        let before = std::mem::replace(&mut self.view.map, map);
        self.view.me = me;
        self.note_orderers(now, &before, follows);
        store.set_node(me.0);
        self.unseal(store);
        let cx = &mut lend!(self, now, store, out);
        let stage = cx.view.map.switch.stage.filter(|_| me != NodeNo(0));
        if stage == Some(SwitchStage::Seal) {
            self.coordinator.expire_all(cx);
            self.seal = Some(Sealing::new(cx));
            return;
        }
        // What a copy gives up goes before an operation that begins anew meets it.
        self.fill.on_map(cx);
        self.coordinator.on_map(cx, follows);
        self.repair.on_map(cx);
        self.purge.on_change(cx);
        if stage == Some(SwitchStage::Repair) {
            self.repair.begin_now(cx, None);
        }
        self.take_early(now, store, out);
    }

    /// Whether this core is sealed, and has found the copies equal that it compares. If so, the time at which its
    /// store's clock stands.
    pub(crate) fn equal_at(&self) -> Option<Millis> {
        self.seal.as_ref().filter(|seal| seal.is_done()).map(|seal| seal.wall)
    }

    /// Ends the operations under way, because this mode ends.
    pub(crate) fn close(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        self.coordinator.expire_all(&mut lend!(self, now, store, out));
        self.unseal(store);
    }

    /// Lets entries expire again, if this core was sealed.
    fn unseal(&mut self, store: &mut Store) {
        if self.seal.take().is_some_and(|seal| seal.stops_expiry) {
            store.keep_expired(false);
        }
    }

    /// Notes which shards another node ordered in the map before, and this one orders now.
    fn note_orderers(&mut self, now: Now, before: &Map, follows: bool) {
        let (view, me) = (&self.view, Some(self.view.me));
        if !follows {
            return self.successions.clear();
        }
        for shard in view.owned.clone().map(ShardId) {
            let last = before.placement(shard).orderer().filter(|&no| Some(no) != me && view.is_alive(no));
            self.successions.on_orderer(now, shard, last, view.map.placement(shard).orderer() == me);
        }
    }

    /// Whether this node has to think that it is cut off. Then it answers no read alone and begins no write that one
    /// copy is enough for: others may have gone on without it.
    pub fn set_isolated(&mut self, isolated: bool) {
        self.view.isolated = isolated;
    }

    /// Until when this node waits for others to take over its copies, while it does. Those that fill from it then stop
    /// giving way to clients.
    pub fn set_ends_at(&mut self, at: Option<Millis>) {
        self.view.ends_at = at;
    }

    /// Whether this node's clock is wrong, and by how much it is behind the others. Then it makes no versions: what
    /// clients write through it fails, and it orders nothing. It reads, stores what others write, be it ahead of its
    /// clock by so much, and forwards commands to their orderers.
    ///
    /// That its clock is right has to be said again every few seconds. The wall clock may have been far ahead for a
    /// moment, and back before anybody looked: then versions from here follow what it said, and are refused until that
    /// time has come.
    pub fn set_quarantined(&mut self, now: Now, store: &mut Store, quarantined: bool, behind_ms: Millis) {
        let mended = self.view.quarantined && !quarantined;
        self.view.quarantined = quarantined;
        store.entries_mut().set_behind(if quarantined { behind_ms } else { 0 });
        let ahead = store.entries_mut().mint(now.wall).hlc.millis().saturating_sub(now.wall);
        if mended || !quarantined && ahead > AHEAD_MS {
            store.entries_mut().settle_clock(now.wall);
        }
    }

    /// Who can be reached has changed.
    pub fn on_alive(&mut self, now: Now, store: &mut Store, alive: BTreeSet<NodeNo>, out: &mut Outbox) {
        let away: Vec<NodeNo> = self.view.alive.difference(&alive).copied().collect();
        let back: Vec<NodeNo> = alive.difference(&self.view.alive).copied().collect();
        self.view.alive = alive;
        if self.seal.is_some() {
            return;
        }
        let cx = &mut lend!(self, now, store, out);
        for node in away {
            self.coordinator.on_away(cx, node);
        }
        self.fill.on_alive(cx);
        self.repair.on_alive(cx, &back);
        self.purge.on_change(cx);
        cx.hints.wake();
        cx.deliver_hints();
    }

    /// Whether this core is on its way through a shard, a slice per call of [`Shards::on_deadline`], or fills one, a
    /// few milliseconds' worth per call: these should come every few milliseconds then.
    pub fn is_walking(&self) -> bool {
        self.seal.is_some() || self.purge.fences.next_deadline().is_some() || self.fill.is_asking()
    }

    /// When to call [`Shards::on_deadline`], if nothing else happens.
    pub fn next_deadline(&self, now: Now) -> Option<Millis> {
        if let Some(seal) = &self.seal {
            return seal.next_deadline();
        }
        let machines = [
            self.coordinator.next_deadline(),
            self.hints.next_deadline(),
            self.fill.next_deadline(now.mono),
            self.repair.next_deadline(),
            self.purge.next_deadline(),
        ];
        machines.into_iter().flatten().min()
    }

    /// Time has passed.
    pub fn on_deadline(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        let cx = &mut lend!(self, now, store, out);
        if let Some(seal) = &mut self.seal {
            return seal.on_deadline(cx);
        }
        self.coordinator.on_deadline(cx);
        self.fill.on_deadline(cx);
        self.repair.on_deadline(cx);
        self.purge.found_uneven(self.repair.take_uneven());
        self.purge.on_deadline(cx);
        cx.deliver_hints();
    }

    /// Whether everything that is counted is there, and everything bounded within its bounds.
    pub fn invariants(&self) {
        self.coordinator.invariants();
        self.hints.invariants();
        self.fill.invariants();
        self.repair.invariants();
        self.purge.invariants();
        self.seal.iter().for_each(Sealing::invariants);
        assert!(self.orders.len() <= MAX_ORDERS, "orders are bounded");
        assert!(self.early.len() <= MAX_EARLY, "messages that wait for a map are bounded");
    }
}
