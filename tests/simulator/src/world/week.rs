//! An ordinary week: instances are restarted and redeployed, one by one or all at once, without waiting. The
//! promise:
//!
//! *If a shard had complete copies on N nodes when a fault began, and more than N/2 of those nodes live and can talk,
//! its keys are served again within 2 s (commands that depend on what they find: within 5 s), whatever other nodes do.*
//!
//! The nodes must also reach most voters (`docs/internals/decisions/0021-no-change-without-voters.md`).
//!
//! A fault is the end of a process with a complete copy, or a partition that cuts it off from most voters. Events on
//! other nodes do not count, and extend no deadline: a shard must not depend on those nodes. If half of the copies or
//! fewer are left, nothing is promised until the shard has been served again.
//!
//! A process that is told to stop ends when the others release it. After that nothing is missing: one other complete
//! copy is enough.

use gridkv_cluster::map::Replica;

use super::*;
use crate::node::Next;
use crate::options::THIRD;

/// Time limit until a shard is served again.
const SERVED: u64 = 2_000_000;
/// Time limit for commands that depend on the value that they find.
const ORDERED: u64 = 5_000_000;

/// Whether a shard must be served, when its last fault was, and since when it is not served: for reads, for writes,
/// and for commands that depend on the value that they find.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Service {
    is_promised: bool,
    since: u64,
    refused_since: [Option<u64>; 3],
}

/// A request whose service is judged.
#[derive(Clone, Copy, Debug)]
pub(super) struct Attempt {
    pub(super) node: usize,
    pub(super) shard: u16,
    /// Its index in [`Service::refused_since`]. Under the log, conditional commands are writes like others.
    pub(super) class: usize,
    pub(super) call: u64,
}

impl World {
    /// The running nodes with a complete copy in a set.
    fn complete(&self, set: &[Replica]) -> Vec<usize> {
        let runs = |no: NodeNo| {
            let &(node, boot) = self.incarnations.get(&no)?;
            (self.is_incarnation(node, boot) && self.nodes[node].no == no).then_some(node)
        };
        set.iter().filter(|replica| !replica.filling).filter_map(|replica| runs(replica.node)).collect()
    }

    /// Called before these processes end, or are cut off.
    pub(super) fn copies_go(&mut self, nodes: &[usize]) {
        let map = self.map().clone();
        for &node in nodes {
            let incarnation = (node, self.nodes[node].boot);
            for (shard, placement) in map.placements.iter().enumerate() {
                // When the others release a node, it knows already that its incarnation is over.
                let is_its = |replica: &Replica| self.incarnations.get(&replica.node) == Some(&incarnation);
                // A node that leaves a shard counts in the old set, as long as reads ask that one.
                let sets = [Some(placement.read_set()), placement.joining.map(|_| placement.replicas.clone())];
                let Some(set) = sets.into_iter().flatten().find(|set| set.iter().any(is_its)) else { continue };
                let others: Vec<usize> = self.complete(&set).into_iter().filter(|&other| other != node).collect();
                let left = others.iter().filter(|other| !nodes.contains(other)).count();
                let is_released = self.nodes[node].is_released && left > 0;
                let service = &mut self.services[shard];
                service.is_promised &= is_released || 2 * left > others.len() + 1;
                (service.since, service.refused_since) = (self.time, [None; 3]);
            }
        }
    }

    /// Checks that a finished operation was served as promised.
    pub(super) fn judge_service(&mut self, op: usize) {
        let op @ Op { client, node, key, is_counter, asked, quorum, call, came, .. } = self.history.ops[op];
        if !self.options.is_week || client == LAST {
            return;
        }
        let class = match asked {
            Asked::Get => 0,
            Asked::Set { .. } | Asked::Erase | Asked::Delete => 1,
            Asked::Count => 2,
        };
        let attempt = Attempt { node, shard: self.shard_of(key, is_counter), class, call };
        let served =
            (!matches!(came, Came::Failed | Came::Unknown)).then_some((quorum, matches!(came, Came::Written(_))));
        self.judge_attempt(attempt, served, (key, is_counter), || format!("{op:?}"));
    }

    /// The same for either mode. `served`: whether it asked for a quorum, and whether it has written.
    pub(super) fn judge_attempt(
        &mut self,
        Attempt { node, shard, class, call }: Attempt,
        served: Option<(bool, bool)>,
        key: (u64, bool),
        describe: impl FnOnce() -> String,
    ) {
        if !self.options.is_week || self.map().epoch == 0 || self.cut_off.contains(&node) {
            return;
        }
        let is_holder = self.complete(&self.map().placement(ShardId(shard)).read_set()).contains(&node);
        let service = &mut self.services[usize::from(shard)];
        if let Some((quorum, has_written)) = served {
            // Reads may need fewer copies than writes.
            service.is_promised |= quorum && has_written && call > service.since;
            if quorum {
                service.refused_since[class] = None;
            }
            return;
        }
        // A request to a node without a complete copy says nothing about the others.
        if !service.is_promised || !is_holder || call < service.since {
            return;
        }
        let since = *service.refused_since[class].get_or_insert(call);
        if call >= since + [SERVED, SERVED, ORDERED][class] {
            let (ms, op) = ((call - since) / MS, describe());
            let (placement, voters) = (set(self.map().placement(ShardId(shard))), &self.map().voters);
            let what = format!("shard {shard} is not served for {ms} ms: {op}; {placement}, voters {voters:?}");
            self.over = true;
            self.violation.get_or_insert(Violation { rule: Rule::Served, what, at: self.time, key: Some(key) });
        }
    }

    /// Selects a running instance, counted from the youngest, or the one that is redeployed again and again, if it
    /// runs.
    fn running(&self, pick: usize) -> Option<usize> {
        if self.map().present().count() < 2 {
            // The last one ends at once, with the cluster.
            return None;
        }
        if pick == THIRD {
            return Some(self.third).filter(|&node| self.nodes[node].up && self.nodes[node].next.is_none());
        }
        let running: Vec<usize> = (0..self.nodes.len())
            .rev()
            .filter(|&node| self.nodes[node].up && self.nodes[node].next.is_none())
            .collect();
        (!running.is_empty()).then(|| running[pick % running.len()])
    }

    pub(super) fn restart(&mut self, pick: usize, down_ms: u64) -> bool {
        let Some(node) = self.running(pick) else { return false };
        self.terminate(node, Next { node, down_ms });
        true
    }

    pub(super) fn redeploy(&mut self, pick: usize, polite: bool, down_ms: u64) -> bool {
        // A node that has not joined again yet ends at once, and takes its vote with it.
        let is_member = |node: &usize| self.options.is_week || self.nodes[*node].no != NodeNo(0);
        let Some(node) = self.running(pick).filter(is_member) else { return false };
        let offset = self.random.signed(-self.options.skew_ms, self.options.skew_ms);
        self.nodes.push(Node::new(self.nodes.len(), offset));
        let next = Next { node: self.nodes.len() - 1, down_ms };
        if pick == THIRD {
            self.third = next.node;
        }
        match polite {
            true => self.terminate(node, next),
            false => {
                self.stop(node);
                self.follow(node, next);
            }
        }
        true
    }

    /// Kills a node that joins or leaves a shard in this stage, unless it is stopping. False if there is none.
    pub(super) fn kill_in_stage(&mut self, stage: Stage, pick: usize, down_ms: u64) -> bool {
        let moving = self.map().placements.iter().filter(|placement| placement.stage == stage);
        let incarnations =
            moving.flat_map(|p| p.joining.into_iter().chain(p.leaving)).filter_map(|no| self.incarnations.get(&no));
        let movers =
            incarnations.map(|incarnation| incarnation.0).filter(|&node| self.nodes[node].next.is_none()).collect();
        !self.healed && self.kill_one_of(movers, pick, down_ms)
    }

    /// Cuts some nodes off from most voters, if a shard is in this stage.
    pub(super) fn cut_in_stage(&mut self, stage: Stage, pick: usize) -> bool {
        let map = self.map().clone();
        if self.healed || map.placements.iter().all(|placement| placement.stage != stage) {
            return false;
        }
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].up).collect();
        let side =
            |bits: usize| up.iter().enumerate().filter(move |(at, _)| bits >> at & 1 == 1).map(|(_, &node)| node);
        let spares_voters = |side: &Vec<usize>| {
            map.is_majority(|no| {
                self.incarnations
                    .get(&no)
                    .is_some_and(|incarnation| up.contains(&incarnation.0) && !side.contains(&incarnation.0))
            })
        };
        let sides: Vec<Vec<usize>> =
            (1..1 << up.len()).map(|bits| side(bits).collect()).filter(spares_voters).collect();
        let Some(side) = sides.get(pick % sides.len().max(1)) else { return false };
        self.trace.note(self.time, AUTHORITY, None, || format!("{side:?} are cut off"));
        self.copies_go(side);
        self.cut_off = side.clone();
        let links = self.links_of(side);
        self.network.cut(&links);
        true
    }

    /// Ends the partition. Requests to the nodes that return are judged again.
    pub(super) fn end_cut(&mut self) {
        self.trace.note(self.time, AUTHORITY, None, || "partition over".into());
        let side = std::mem::take(&mut self.cut_off);
        let links = self.links_of(&side);
        self.network.mend(&links);
    }

    /// The links between these nodes and all others, in both directions.
    pub(super) fn links_of(&self, side: &[usize]) -> Vec<(usize, usize)> {
        let others = (0..self.nodes.len()).filter(|other| !side.contains(other));
        others.flat_map(|other| side.iter().flat_map(move |&node| [(node, other), (other, node)])).collect()
    }

    /// Tells a process to stop. It ends when the others release it.
    fn terminate(&mut self, node: usize, next: Next) {
        self.trace.note(self.time, node, None, || "is told to stop".into());
        self.nodes[node].next = Some(next);
        self.ask_to_stop(node, next.node == node);
    }

    /// The others have released a node.
    pub(super) fn release(&mut self, node: usize) {
        self.say_goodbye(node);
        self.nodes[node].is_released = true;
        self.stop(node);
        self.nodes[node].is_released = false;
        if let Some(next) = self.nodes[node].next.take() {
            self.follow(node, next);
        }
    }

    pub(super) fn follow(&mut self, node: usize, next: Next) {
        self.nodes[node].gone = next.node != node;
        let down_ms = if self.healed { next.down_ms.min(1000) } else { next.down_ms };
        self.push(down_ms * MS, What::Start { node: next.node });
    }
}
