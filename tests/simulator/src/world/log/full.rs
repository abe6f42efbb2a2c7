//! Full disks and full memory: the limits of a node, and the progress that a calm world must make meanwhile.
//!
//! | when nothing has changed for a while | |
//! |---|---|
//! | a read | is answered, unless a write of its keys has an unknown end |
//! | a write | is done or refused; a refusal names a full node. Only a removal above the write quorum may be unknown |
//! | a key that its primary has removed | leaves every replica |
//! | a node whose memory is full | stays within its headroom, and gets its copies back after a restart |

use std::collections::BTreeMap;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{DiskRoom, LogRequest, RequestKind};
use gridkv_cluster::quorum::Level;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

use crate::authority::is_whole;
use crate::history::Rule;
use crate::log::ballast::{BALLAST_TOKEN, Ballast};
use crate::log::commands::is_removal;
use crate::log::history::{LogCommand, LogOp, Told};
use crate::node::Core;
use crate::options::FullOptions;
use crate::world::{MS, World};

/// The time that a calm world gets after a change, and for the refill of a node.
const SETTLING: u64 = 2000 * MS;
const REFILL: u64 = 5000 * MS;
/// Requests for ballast that each node begins at a sweep, and the most that those of all nodes add.
const BALLAST_REQUESTS: usize = 8;
const BALLAST_UNDER_WAY: u64 = 128 << 10;
/// With less room a replica may be unable to note even that it drops a copy.
const LEAST_ROOM: u64 = 100 << 10;

/// A limit of a node, which outlasts its incarnations.
#[derive(Clone, Copy, Debug)]
struct NodeLimit {
    /// What its logs may still take; or its memory.
    bytes: u64,
    until: u64,
}

/// What a world knows about its full nodes.
#[derive(Debug, Default)]
pub(super) struct FullNodes {
    limits: BTreeMap<usize, NodeLimit>,
    /// By node and core: its incarnation, the end of its log, and the room that it has told, at the last look.
    seen: BTreeMap<(usize, usize), (u64, u64, DiskRoom)>,
    /// When a limit has last begun or got tighter, or a process has begun or ended.
    pub(super) changed_at: u64,
    /// By node, shard and key: an entry that the primary lacks, and since when.
    lingering: BTreeMap<(usize, u16, usize), (u64, u64)>,
}

impl World {
    fn full_options(&self) -> Option<FullOptions> {
        self.options.log.as_ref()?.full
    }

    /// The disk of a node fills up, and leaves its logs so many bytes.
    pub(in crate::world) fn fill_disk(&mut self, node: usize, bytes: u64, ms: Millis) -> bool {
        self.trace.note(self.time, node, None, || format!("full, with {bytes} bytes for {ms} ms"));
        self.log.full.limits.insert(node, NodeLimit { bytes, until: self.time + ms * MS });
        self.log.full.changed_at = self.time;
        true
    }

    /// A node gets a memory limit so many bytes above its use.
    pub(in crate::world) fn fill_memory(&mut self, node: usize, spare: u64, ms: Millis) -> bool {
        let used: u64 = self.nodes[node].cores.iter().map(|core| core.store.needed_bytes()).sum();
        used > 0 && is_whole(&self.newest) && self.fill_disk(node, used + spare, ms)
    }

    fn limit_of(&self, node: usize) -> Option<u64> {
        self.log.full.limits.get(&node).filter(|limit| self.time < limit.until && !self.healed).map(|it| it.bytes)
    }

    /// Whether a disk has no room for a snapshot.
    pub(super) fn is_disk_full(&self, node: usize) -> bool {
        self.limit_of(node).is_some()
    }

    /// Gives a store its limits, as a driver does between two turns.
    pub(super) fn limit_core(&mut self, node: usize, core: usize) {
        let Some(options) = self.full_options().filter(|_| core < self.nodes[node].cores.len()) else { return };
        let (state, full) = (&self.nodes[node], &mut self.log.full);
        let (end, log) = (state.files.get(core).map_or(0, |files| files.log.end()), state.cores[core].shards.log());
        let own = log.and_then(|log| log.full_disks().find(|it| it.node == log.view().me));
        let now = (state.boot, end, own.map_or(DiskRoom::Plenty, |own| own.room));
        match full.seen.insert((node, core), now) {
            Some((boot, before, room)) if (boot, room) == (now.0, now.2) => {
                full.limits.entry(node).and_modify(|it| it.bytes = it.bytes.saturating_sub(end.saturating_sub(before)));
            }
            _ => full.changed_at = self.time,
        }
        let (limit, cores) = (self.limit_of(node), self.nodes[node].cores.len() as u64);
        let store = &mut self.nodes[node].cores[core].store;
        if options.ballast.is_none() {
            store.budget_mut().set_disk_full(limit.is_some());
            store.budget_mut().set_room_for_removals(limit.unwrap_or(u64::MAX));
        } else if store.budget().max_memory() != limit.unwrap_or(0) / cores {
            store.set_max_memory(limit.unwrap_or(0) / cores);
            self.log.full.changed_at = self.time;
        }
    }

    /// Whether the world is calm, and nothing has changed since some time before this one.
    fn is_settled_since(&self, time: u64) -> bool {
        let ends = self.log.full.limits.values().map(|limit| limit.until).filter(|until| *until <= self.time);
        let changed = ends.fold(self.changed_at.max(self.log.full.changed_at), u64::max);
        self.full_options().is_some_and(|options| options.is_calm) && !self.healed && changed + SETTLING <= time
    }

    /// Judges the end of a client's request.
    pub(super) fn judge_progress(&mut self, op: &LogOp) {
        if matches!(op.told, Told::Done | Told::Reply(_)) || !self.is_settled_since(op.call) {
            return;
        }
        let is_unknown = |write: &&LogOp| {
            let meets = write.command == LogCommand::Clear || write.named_keys() & op.named_keys() != 0;
            // Each write also changes the last key of its shard, which only `GetAll` names.
            write.shard == op.shard && write.command.kind() != RequestKind::Read && meets && {
                matches!(write.told, Told::Nothing) || write.is_weak(self.options.quorums)
            }
        };
        let is_wrong = match op.command.kind() {
            RequestKind::Read => !self.log.history.ops.iter().any(|write| is_unknown(&write)),
            // The removal that leaves a replica behind does not reach it.
            _ if self.options.disks().is_some()
                && (is_removal(op.command) || op.command == LogCommand::Clear)
                && op.is_strong(self.options.quorums) =>
            {
                false
            }
            _ => op.told == Told::Nothing,
        };
        if is_wrong {
            self.violate(Rule::Served, format!("shard {} makes no progress beside full nodes: {op}", op.shard));
        }
    }

    /// Judges the nodes that the refusals of the last turn have named.
    pub(super) fn judge_refusals(&mut self) {
        for no in std::mem::take(&mut self.log.history.named_full) {
            let is_full = self.running_as(no).is_some_and(|node| self.limit_of(node).is_some());
            if !is_full && self.is_settled_since(self.time) {
                self.violate(Rule::Served, format!("a refusal names {no:?}, which is not full"));
            }
        }
    }

    fn running_as(&self, no: NodeNo) -> Option<usize> {
        self.nodes.iter().position(|node| node.up && node.no == no)
    }

    /// What is due at each sweep of a node.
    pub(super) fn attend_full(&mut self, node: usize) {
        match self.full_options().filter(|_| !self.healed) {
            Some(FullOptions { ballast: Some(_), is_calm }) => {
                if is_calm {
                    self.judge_memory(node);
                }
                self.add_ballast(node);
            }
            Some(_) => self.judge_removals(node),
            None => {}
        }
    }

    fn judge_removals(&mut self, node: usize) {
        if !self.is_settled_since(self.time) || self.limit_of(node).is_some_and(|room| room < LEAST_ROOM) {
            return self.log.full.lingering.retain(|(at, ..), _| *at != node);
        }
        for shard in self.log_options().shards.clone() {
            let Some(primary) = self.running_as(self.newest.placement(ShardId(shard)).primary) else { continue };
            let [(own, _), (primarys, is_committed)] = [node, primary].map(|node| {
                let core = self.nodes[node].core_of(shard).expect("it runs");
                let Core { shards, store, .. } = &mut self.nodes[node].cores[core];
                let copy = shards.log().map(|log| log.copy(ShardId(shard)));
                let is_committed = copy.is_some_and(|copy| copy.is_serving && copy.commit == copy.last);
                (self.log.keys[usize::from(shard)].contents(store).entries, is_committed)
            });
            for key in 0..own.len() {
                if own[key] == 0 || primarys[key] != 0 || !is_committed {
                    self.log.full.lingering.remove(&(node, shard, key));
                    continue;
                }
                let (entry, since) =
                    *self.log.full.lingering.entry((node, shard, key)).or_insert((own[key], self.time));
                if entry != own[key] {
                    self.log.full.lingering.remove(&(node, shard, key));
                } else if since + SETTLING / 2 <= self.time {
                    self.violate(Rule::Served, format!("the removal of key {key} of shard {shard} misses n{node}"));
                }
            }
        }
    }

    fn judge_memory(&mut self, node: usize) {
        let Some(limit) = self.limit_of(node) else { return };
        let (used, no) = (self.nodes[node].cores[0].store.needed_bytes(), self.nodes[node].no);
        let is_filling = self.newest.placements.iter().any(|placement| placement.is_filling(no));
        if is_filling && self.log.full.changed_at + REFILL <= self.time {
            self.violate(Rule::Served, format!("n{node} does not get its copies back: {used} of {limit} bytes"));
        } else if used > limit + limit / 16 + BALLAST_UNDER_WAY {
            self.violate(Rule::Served, format!("n{node} uses {used} bytes, far above its limit of {limit}"));
        }
    }

    /// The data grows only while all copies are there, so what a node gets back has once fitted.
    fn add_ballast(&mut self, node: usize) {
        let Some(elements) = self.full_options().and_then(|options| options.ballast) else { return };
        if !is_whole(&self.newest) || self.nodes.iter().any(|node| !node.up && !node.gone || node.no == NodeNo(0)) {
            return;
        }
        for _ in 0..BALLAST_REQUESTS {
            let ballast = Ballast { key: [b'b', 0, 0, self.random.below(6) as u8], elements, seed: self.random.next() };
            let (now, hash) = (self.nodes[node].now(self.time), self.nodes[node].cores[0].store.locate(&ballast.key));
            let Some(core) = self.nodes[node].core_of_hash(hash) else { return };
            let is_judged = |shard: ShardId| self.options.log.iter().any(|log| log.shards.contains(&shard.0));
            let Core { shards, driver, .. } = &mut self.nodes[node].cores[core];
            if let Some(log) = shards.log_mut().filter(|log| !driver.is_solo && !is_judged(log.view().shard(hash))) {
                let (token, kind, level) = (BALLAST_TOKEN, RequestKind::Conditional, Level::Quorum);
                log.begin(now, LogRequest { token, hash, kind, level, bytes: &[&ballast.to_bytes()] });
                self.drain(node, core);
            }
        }
    }
}
