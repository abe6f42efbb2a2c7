//! Read leases: their clocks, the readers that keep them alive, the faults that aim at them, and their invariant.
//!
//! Not here: the client that looks for a stale read after each answer (`probes`).

use std::collections::BTreeMap;

use gridkv_cluster::ids::LogPosition;
use gridkv_cluster::log::LeaseEnds;
use gridkv_cluster::map::{MapChange, ShardStep, Transition};
use gridkv_cluster::planted::Bug;
use gridkv_engine::Millis;
use gridkv_engine::changes::ChangeTable;
use gridkv_engine::hash::ShardId;

use super::LogEvent;
use crate::history::{Rule, Violation};
use crate::log::history::LEASED;
use crate::node::Core;
use crate::options::{Fault, Kind};
use crate::threads::ThreadCaches;
use crate::world::{MS, What, World};

/// The mean time between two faults that aim at a lease, and between two switches of a node's setting.
const AMBUSH: u64 = 2500 * MS;
const SWITCH: u64 = 1000 * MS;

/// Something happens to leases.
#[derive(Clone, Copy, Debug)]
pub(in crate::world) enum LeaseEvent {
    /// The clients of all nodes read.
    Read,
    /// A node gets its setting anew.
    Switch,
    /// Some copy of a shard is chosen for an ambush.
    Aim,
    /// That node is cut off or paused, while the others go on without it.
    Ambush {
        node: usize,
        shard: ShardId,
    },
    /// A client has the answer to this request, or to the transaction at this place.
    Answer(usize),
    ListAnswer(usize),
}

/// What a world knows about leases.
#[derive(Debug, Default)]
pub(super) struct LeaseWorld {
    /// The nodes whose setting is off.
    off: Vec<usize>,
    /// By node: the time that its clock has lost, up to the end of its last pause.
    lost: BTreeMap<usize, u64>,
    /// By shard: the highest commit of any copy.
    commits: BTreeMap<u16, LogPosition>,
}

impl World {
    pub(super) fn push_lease_event(&mut self, after: u64, event: LeaseEvent) {
        if self.options.leases().is_some() && !self.healed {
            self.push(after, What::Log(LogEvent::Lease(event)));
        }
    }

    pub(in crate::world) fn begin_leases(&mut self) {
        self.push_lease_event(MS, LeaseEvent::Read);
        self.push_lease_event(SWITCH, LeaseEvent::Switch);
        if !self.options.faults.is_empty() {
            self.push_lease_event(AMBUSH, LeaseEvent::Aim);
        }
    }

    pub(super) fn on_lease_event(&mut self, event: LeaseEvent) {
        let Some(options) = self.options.leases().filter(|_| !self.healed && !self.log.quiet.has_begun) else { return };
        let (share, lease) = (options.share, self.log_options().limits.lease_ms * MS);
        let again = match event {
            LeaseEvent::Answer(op) => return self.probe_keys(op),
            LeaseEvent::ListAnswer(place) => return self.probe_lists(place),
            LeaseEvent::Ambush { node, shard } => return self.ambush(node, shard, lease / MS),
            LeaseEvent::Read => {
                self.awake_nodes().into_iter().for_each(|node| self.read_steadily(node));
                self.chooser.within(lease / 4, lease * 3 / 4)
            }
            LeaseEvent::Switch => {
                let node = self.chooser.below(self.nodes.len() as u64) as usize;
                self.log.leases.off.retain(|&other| other != node);
                self.log.leases.off.extend((!self.chooser.chance(share)).then_some(node));
                self.chooser.exponential(SWITCH)
            }
            LeaseEvent::Aim => {
                self.aim(lease);
                self.chooser.exponential(AMBUSH)
            }
        };
        self.push_lease_event(again, event);
    }

    /// Whether a pause stops a node's lease clock.
    pub(super) fn stops_clocks(&self) -> bool {
        self.options.leases().is_some_and(|leases| leases.stops_clocks)
    }

    /// A node is paused for so long.
    pub(in crate::world) fn on_pause(&mut self, node: usize, ms: Millis) {
        if self.stops_clocks() || self.planted.has(Bug::ClockStops) {
            *self.log.leases.lost.entry(node).or_default() += ms * MS;
        }
    }

    pub(super) fn lease_clock(&self, node: usize) -> Millis {
        let rate = self.options.leases().map_or(0, |leases| leases.rates[node % leases.rates.len()]);
        let stopped = |lost: &u64| self.time.max(self.nodes[node].paused_until).saturating_sub(*lost);
        1 + 7000 * node as u64 + self.log.leases.lost.get(&node).map_or(self.time, stopped) * rate / 1000 / MS
    }

    /// Does what a driver does before it gives a core an input.
    pub(super) fn tell_lease_clock(&mut self, node: usize, core: usize, is_turn: bool) {
        if self.options.leases().is_none() {
            return;
        }
        let (clock, Core { shards, store, driver, .. }) = (self.lease_clock(node), &mut self.nodes[node].cores[core]);
        let Some(log) = shards.log_mut() else { return };
        driver.threads.get_or_insert_with(|| {
            let (changes, ends) = (ChangeTable::new(256), LeaseEnds::new(store.keyspace().shards));
            store.track_changes(Some(&changes));
            log.share_leases(ends.clone());
            ThreadCaches { changes, ends, reads: BTreeMap::new() }
        });
        log.set_leases(store, !self.log.leases.off.contains(&node));
        if is_turn || !self.planted.has(Bug::ClockOfTurn) {
            log.set_lease_clock(clock);
        }
    }

    /// The shards that have keys or lists from the start.
    fn used_shards(&self) -> impl Iterator<Item = u16> {
        self.log_options().shards.iter().chain(self.list_options().into_iter().flat_map(|it| &it.shards)).copied()
    }

    /// Reads without a record in the history, so that a node renews its leases and its threads have values.
    fn read_steadily(&mut self, node: usize) {
        for core in 0..self.nodes[node].cores.len() {
            self.tell_lease_clock(node, core, false);
            let (now, Core { shards, store, .. }) =
                (self.nodes[node].now(self.time), &mut self.nodes[node].cores[core]);
            let Some(log) = shards.log_mut().filter(|log| log.uses_leases()) else { continue };
            let (owned, keyspace) = (store.owned(), store.keyspace());
            owned.clone().for_each(|shard| log.on_cached_reads(keyspace.first_hash(ShardId(shard)), 100));
            let key = (keyspace.first_hash(ShardId(owned.start)), &[][..]);
            log.shows_present((now, store), (LEASED, 0), [key].into_iter());
            self.fill_caches(node, core);
            self.drain(node, core);
        }
    }

    fn aim(&mut self, lease: u64) {
        let shards = Vec::from_iter(self.used_shards());
        let shard = ShardId(*self.chooser.pick(&shards));
        let incarnation = self.chooser.pick(&self.newest.placement(shard).replicas).node;
        let Some(&(node, _)) = self.incarnations.get(&incarnation) else { return };
        // Its last answers come late.
        let after = if self.chooser.chance(250) { lease } else { 0 };
        self.network.slow(node, lease * 3 / 4, self.time + after);
        self.push_lease_event(after, LeaseEvent::Ambush { node, shard });
    }

    fn ambush(&mut self, node: usize, shard: ShardId, lease_ms: Millis) {
        let (map, r, all) = (self.newest.clone(), &mut self.chooser, 0..self.nodes.len());
        let (placement, incarnation, ms) =
            (map.placement(shard), self.nodes[node].no, r.within(lease_ms, 2 * lease_ms + 200));
        // Of five copies, the primary may stay with it.
        let primary =
            self.incarnations.get(&placement.primary).filter(|_| placement.replicas.len() > 4 && r.chance(500));
        let side = [node, primary.map_or(node, |incarnation| incarnation.0)];
        let others = Vec::from_iter(all.filter(|other| !side.contains(other) && self.nodes[*other].up));
        if others.is_empty() {
            return;
        }
        let cut = others.iter().flat_map(|&other| side.into_iter().flat_map(move |it| [(it, other), (other, it)]));
        let kind = match r.chance(250) {
            true => Kind::Pause { node, ms },
            false => Kind::Partition { cut: cut.collect(), far: Vec::new(), ms },
        };
        let (other, closes, restarts) = (self.nodes[*r.pick(&others)].no, r.chance(300), r.chance(300));
        let transition = match placement.names(other) {
            true => Transition::First { node: other },
            false => Transition::Begin { joining: Some(other), leaving: Some(incarnation) },
        };
        self.options.faults.push(Fault { at: self.time / MS, kind });
        self.fault(self.options.faults.len() - 1, u32::MAX);
        self.propose(MapChange::Steps(vec![ShardStep { shard: shard.0, epoch: placement.epoch, transition }]));
        for other in others {
            if restarts && self.options.disks().is_some() {
                self.crash(other, false);
            } else if closes && self.nodes[other].paused_until <= self.time {
                self.blink(other, node);
            }
        }
    }

    /// The links from a node to a peer close, and are opened again.
    fn blink(&mut self, node: usize, peer: usize) {
        let (now, incarnation) = (self.nodes[node].now(self.time), self.nodes[peer].no);
        for core in 0..self.nodes[node].cores.len() {
            let Core { shards, store, out, .. } = &mut self.nodes[node].cores[core];
            let alive = shards.view().alive.clone();
            shards.on_alive(now, store, alive.iter().copied().filter(|&no| no != incarnation).collect(), out);
            shards.on_alive(now, store, alive, out);
            self.drain(node, core);
        }
    }

    /// A copy with a lease has every record that any copy calls committed.
    pub(super) fn look_at_leases(&mut self, node: usize, core: usize) {
        if self.options.leases().is_none() || self.stops_clocks() || self.options.is_patient {
            return;
        }
        let Some(log) = self.nodes[node].cores[core].shards.log() else { return };
        let is_judged = |shard: &u16| log.view().owned.contains(shard) && !self.log.losses.contains_key(shard);
        for shard in Vec::from_iter(self.used_shards().filter(is_judged)) {
            let (copy, highest) = (log.copy(ShardId(shard)), self.log.leases.commits.entry(shard).or_default());
            let is_new = copy.sure > *highest && copy.sure.index > 1;
            *highest = if is_new { copy.sure } else { *highest };
            let (commit, mut suspects) = (*highest, if is_new { 0..self.nodes.len() } else { node..node + 1 });
            let lacks = |&holder: &usize| {
                let (state, id) = (&self.nodes[holder], ShardId(shard));
                let log = state.core_of(shard).and_then(|core| state.cores[core].shards.log());
                log.is_some_and(|log| self.lease_clock(holder) < log.lease_end(id) && log.copy(id).last < commit)
            };
            if let Some(holder) = suspects.find(lacks) {
                let what = format!("shard {shard}: n{holder} has a lease, and lacks the commit {commit:?}");
                let (rule, key) = (Rule::Linearizable, Some((shard.into(), false)));
                self.violation.get_or_insert(Violation { rule, what, at: self.time, key });
                self.over = true;
            }
        }
    }
}
