//! The faults: when they may happen, and how they are healed.

use std::collections::BTreeSet;

use gridkv_cluster::map::ReplicationMode;

use super::*;

impl World {
    /// Whether a node may lose its memory now. A write is on `w` copies, so at most `w - 1` copies of a shard may
    /// be missing or incomplete at once. The rest is enough to fill the others. Under the log a majority takes the
    /// place of `w`.
    pub(super) fn may_lose(&self, node: usize) -> bool {
        let map = self.map();
        if map.epoch == 0 {
            return false;
        }
        // A founder that dies before its disk has the map founds a second cluster.
        let is_reckless = self.options.log.as_ref().is_some_and(|log| log.is_reckless);
        if self.options.disks().is_some() {
            return self.nodes[0].disk.map.is_some();
        }
        if self.options.is_on_disk || is_reckless && self.nodes[0].disk.map.is_some() {
            return true;
        }
        // Without a spare node, one that goes for good hands nothing over either. A week leaves that to chance.
        let staying = map.present().filter(|m| m.standing == Standing::Up && self.is_seen(m.no)).count();
        // Neither does one beside a node that restarts, which holds up the moves of their shards.
        let restarts = (0..self.nodes.len()).any(|at| self.nodes[at].next.is_some_and(|next| next.node == at));
        let keeps_copies =
            self.options.log.is_some() && !self.options.is_week && (staying <= map.quorums.n.into() || restarts);
        // Nor one that is cut off from some: its moves are aborted, and it may rely on a node that has just died.
        let is_cut = |index: usize| (0..self.nodes.len()).any(|other| !self.network.is_open(index, other));
        let is_away = |no: NodeNo| {
            let Some(&(index, boot)) = self.incarnations.get(&no) else { return true };
            let lost = map.member(no).is_none_or(|m| m.standing == Standing::Lost);
            lost || index == node
                || !self.is_incarnation(index, boot)
                // It restarts without handing its copies over, and its release may be on its way.
                || self.nodes[index].next.is_some_and(|next| next.node == index || keeps_copies || is_cut(index))
                || self.nodes[index].paused_until > self.time
                || self.nodes[index].no != no
                || !self.is_seen(no)
        };
        map.placements.iter().all(|placement| {
            let fits = |set: &[gridkv_cluster::map::Replica]| {
                let away = set.iter().filter(|r| r.filling || is_away(r.node)).count();
                match map.replication {
                    ReplicationMode::Log => away <= set.len() / 2,
                    _ => away < map.quorums.of(set.len()).0,
                }
            };
            fits(&placement.replicas) && (placement.stage == Stage::Normal || fits(&placement.new_set()))
        })
    }

    /// Whether the part that decides on the map considers an incarnation reachable.
    pub(super) fn is_seen(&self, no: NodeNo) -> bool {
        match self.options.control {
            Control::Authority => self.authority.sees(no),
            Control::Planes => self.leaders_see(no),
        }
    }

    pub(super) fn fault(&mut self, at: usize, tries: u32) {
        let kind = self.options.faults[at].kind.clone();
        let nodes = self.nodes.len();
        let happened = match &kind {
            Kind::Kill { node, down_ms } => self.kill(node % nodes, *down_ms),
            Kind::Replace { node, down_ms } => self.replace_machine(node % nodes, *down_ms),
            Kind::PowerCut { node, down_ms } => self.cut_power(*node, *down_ms),
            Kind::CrashAtAnswer { .. } => self.await_answer(at),
            Kind::KillInBatch { .. } | Kind::BlockInBatch { .. } => self.await_batch(at),
            Kind::KillAllInBatch { .. } | Kind::SnapshotInBatch { .. } => self.await_batch(at),
            Kind::LoseLeadAtAnswer { .. } => self.await_answer_of_lead(at),
            Kind::PowerCutInMove { after_ms } => self.await_moved_keys(*after_ms),
            Kind::BadDisk { node, damage, down_ms } => self.damage_disk(node % nodes, *damage, *down_ms),
            Kind::CopyDirectories => self.copy_directories(),
            Kind::Rewind { node, back, part, down_ms } => self.rewind(node % nodes, *back, *part, *down_ms),
            Kind::FullDisk { node, room, ms } => self.fill_disk(node % nodes, *room, *ms),
            Kind::FullMemory { node, spare, ms } => self.fill_memory(node % nodes, *spare, *ms),
            Kind::KillMover { pick, down_ms } => {
                let map = self.map().clone();
                let filling =
                    map.placements.iter().flat_map(|p| p.replicas.iter().filter(|r| r.filling).map(|r| r.node));
                let moving = map.placements.iter().flat_map(|p| p.joining.into_iter().chain(p.leaving));
                let movers = filling
                    .chain(moving)
                    .filter_map(|no| self.incarnations.get(&no))
                    .map(|incarnation| incarnation.0)
                    .collect();
                self.kill_one_of(movers, *pick, *down_ms)
            }
            Kind::KillInStage { stage, pick, down_ms } => self.kill_in_stage(*stage, *pick, *down_ms),
            Kind::CutInStage { stage, pick, ms } => {
                let happened = self.cut_in_stage(*stage, *pick);
                if happened {
                    self.push(ms * MS, What::FaultEnd { at });
                }
                happened
            }
            Kind::Pause { node, ms } => {
                let node = node % nodes;
                // The pause ends before all faults are healed.
                let ms = &(*ms).min((self.options.seconds * 1000).saturating_sub(self.time / MS + 1));
                let is_long = 2 * ms > self.options.replace_after_ms;
                let may = self.nodes[node].up && self.nodes[node].paused_until <= self.time && !self.is_far(node);
                let happens = may && (!is_long || self.may_lose(node));
                if happens {
                    self.nodes[node].paused_until = self.time + ms * MS;
                    self.nodes[node].stood_until = self.time + ms * MS;
                    self.paused.insert(at, node);
                    self.on_pause(node, *ms);
                    self.trace.note(self.time, node, None, || format!("pauses for {ms} ms"));
                    self.changed(node);
                    self.push(ms * MS, What::FaultEnd { at });
                }
                happens
            }
            Kind::Slow { node, extra_ms, ms } => {
                self.network.slow(node % nodes, extra_ms * MS, self.time + ms * MS);
                self.nodes[node % nodes].up
            }
            Kind::Partition { cut, .. } if !cut.iter().any(|&(a, b)| a != b && a < nodes && b < nodes) => false,
            Kind::Partition { cut, far, ms } => {
                self.network.cut(cut);
                // No node may be away for so long, through several faults in a row, that it is given up with its
                // data.
                let is_new = |node: &usize| {
                    let seen = self.nodes.get(*node).is_none_or(|state| self.is_seen(state.no));
                    seen && !self.is_far(*node) && self.nodes.get(*node).is_none_or(|n| n.paused_until <= self.time)
                };
                let far: Vec<usize> = if far.iter().all(is_new) { far.clone() } else { Vec::new() };
                self.made_far.insert(at, far.clone());
                far.iter().for_each(|&node| *self.far.entry(node).or_default() += 1);
                self.trace.note(self.time, AUTHORITY, None, || format!("partition {cut:?} for {ms} ms"));
                (0..nodes).for_each(|node| self.changed(node));
                self.push(ms * MS, What::FaultEnd { at });
                true
            }
            Kind::Clog { from, to, ms } => {
                let ms = (*ms).min((self.options.seconds * 1000).saturating_sub(self.time / MS + 1));
                self.network.clog(from % nodes, to % nodes, self.time + ms * MS);
                from % nodes != to % nodes
            }
            // A node that holds a shard alone acknowledges writes even with a wrong clock.
            Kind::Clock { offset_ms, .. } if *offset_ms > self.options.skew_ms && self.has_single_copies() => false,
            Kind::Clock { node, offset_ms } => {
                let before = std::mem::replace(&mut self.nodes[node % nodes].offset_ms, *offset_ms);
                self.trace.note(self.time, node % nodes, None, || format!("clock {offset_ms} ms off"));
                before != *offset_ms
            }
            Kind::Join => {
                let room = nodes < self.options.max_nodes;
                if room {
                    let offset = self.random.signed(-self.options.skew_ms, self.options.skew_ms);
                    self.nodes.push(Node::new(nodes, offset));
                    self.start(nodes);
                }
                room
            }
            Kind::Drain { node } => self.drain_node(node % nodes),
            Kind::Restart { pick, down_ms } => self.restart(*pick, *down_ms),
            Kind::Redeploy { pick, polite, down_ms } => self.redeploy(*pick, *polite, *down_ms),
        };
        if self.options.is_week {
            if !happened && !self.healed && matches!(kind, Kind::KillInStage { .. } | Kind::CutInStage { .. }) {
                let after = self.random.within(1, 40) * MS;
                self.push(after, What::Fault { at, tries });
            }
            *self.stats.faults.entry(kind.name()).or_default() += u64::from(happened);
            return;
        }
        let has_one_trouble = self.options.network().is_some_and(|network| network.trouble.is_some());
        if has_one_trouble || self.options.log.as_ref().and_then(|log| log.full).is_some_and(|full| full.is_calm) {
            *self.stats.faults.entry(kind.name()).or_default() += u64::from(happened);
            return;
        }
        let may_wait = matches!(
            kind,
            Kind::Kill { .. }
                | Kind::KillMover { .. }
                | Kind::Replace { .. }
                | Kind::BadDisk { .. }
                | Kind::Pause { .. }
                | Kind::Drain { .. }
                | Kind::Clock { .. }
        );
        let left = (self.options.seconds * 1000 * MS).saturating_sub(self.time);
        if happened {
            *self.stats.faults.entry(kind.name()).or_default() += 1;
        } else if may_wait && tries < 6 && left > 1000 * MS {
            self.push(700 * MS, What::Fault { at, tries: tries + 1 });
        } else if self.other_fault(left) {
            self.stats.skipped += 1;
        } else if left > 1000 * MS {
            self.push(700 * MS, What::Fault { at, tries });
        }
    }

    /// Whether a single node acknowledges writes of some shard alone, as in a cluster that has just been founded.
    pub(super) fn has_single_copies(&self) -> bool {
        let map = self.map();
        self.has_planes()
            && self.options.log.is_none()
            && map.placements.iter().any(|p| map.quorums.of(p.replicas.len()).0 < 2)
    }

    /// Replaces a fault that never fitted by one that is always allowed.
    pub(super) fn other_fault(&mut self, left: u64) -> bool {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].up).collect();
        if up.len() < 2 {
            return false;
        }
        let from = self.random.below(up.len() as u64) as usize;
        let to = up[(from + self.random.within(1, up.len() as u64 - 1) as usize) % up.len()];
        let time = (self.random.within(100, 3_000) * MS).min(left);
        let name = if self.random.chance(500) {
            self.network.clog(up[from], to, self.time + time);
            "clog"
        } else {
            let extra = self.random.within(5, 500) * MS;
            self.network.slow(to, extra, self.time + time);
            "slow"
        };
        self.trace.note(self.time, to, None, || format!("{name} for {} ms", time / MS));
        *self.stats.faults.entry(name).or_default() += 1;
        true
    }

    pub(super) fn kill(&mut self, node: usize, down_ms: u64) -> bool {
        // A node that leaves for good would take its vote with it. A week leaves that to chance.
        let returns = self.options.is_week || self.nodes[node].next.is_none_or(|next| next.node == node);
        let may = self.nodes[node].up && returns && self.may_lose(node);
        if may {
            self.stop(node);
            match self.nodes[node].next.take() {
                // It was stopping already.
                Some(next) => self.follow(node, next),
                None => self.push(down_ms * MS, What::Start { node }),
            }
        }
        may
    }

    /// Kills the node that `pick` selects among these. False if there is none, or if it may not be killed now.
    pub(super) fn kill_one_of(&mut self, nodes: BTreeSet<usize>, pick: usize, down_ms: u64) -> bool {
        nodes.iter().nth(pick % nodes.len().max(1)).is_some_and(|&node| self.kill(node, down_ms))
    }

    pub(super) fn drain_node(&mut self, node: usize) -> bool {
        let map = self.map().clone();
        let up = map.present().filter(|m| m.standing == Standing::Up).count();
        let no = self.nodes[node].no;
        let may = self.nodes[node].up && up > usize::from(map.quorums.n).max(2) && no != NodeNo(0);
        if self.has_planes() {
            return may && self.ask_to_drain(node);
        }
        let happens = may && self.authority.ask(&MapChange::Drain(no, true)).is_ok();
        if happens {
            self.trace.note(self.time, node, None, || "is to be emptied".into());
            self.distribute();
        }
        happens
    }

    pub(super) fn fault_end(&mut self, at: usize) {
        if self.healed {
            return;
        }
        match self.options.faults[at].kind.clone() {
            Kind::Pause { .. } => {
                if let Some(node) = self.paused.remove(&at) {
                    self.changed(node);
                }
            }
            Kind::Partition { cut, .. } => {
                self.network.mend(&cut);
                for node in self.made_far.remove(&at).unwrap_or_default() {
                    let faults = self.far.entry(node).or_default();
                    *faults = faults.saturating_sub(1);
                }
                self.trace.note(self.time, AUTHORITY, None, || "partition over".into());
                (0..self.nodes.len()).for_each(|node| self.changed(node));
            }
            Kind::CutInStage { .. } => self.end_cut(),
            _ => {}
        }
    }

    pub(super) fn heal(&mut self) {
        self.trace.note(self.time, AUTHORITY, None, || "all is healed".into());
        self.healed = true;
        self.network.heal();
        self.far.clear();
        self.options.map_ms = self.options.map_ms.min(100);
        self.options.memory = 0;
        self.nodes.iter_mut().flat_map(|node| &mut node.cores).for_each(|core| core.store.set_max_memory(0));
        for node in 0..self.nodes.len() {
            let skew = self.options.skew_ms;
            let state = &mut self.nodes[node];
            state.paused_until = state.paused_until.min(self.time);
            state.offset_ms = state.offset_ms.clamp(-skew, skew);
            if !state.up && !state.gone {
                self.start(node);
            }
        }
        (0..self.nodes.len()).for_each(|node| self.changed(node));
        self.push(1000 * MS, What::Settled);
    }
}
