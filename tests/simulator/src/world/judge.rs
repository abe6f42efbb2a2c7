//! The final checks: everything has settled, copies are equal, and every key has a valid value.

use super::*;

impl World {
    /// Waits until everything has settled, then reads everything once more.
    pub(super) fn look(&mut self) {
        if self.looking {
            if let Some((node, key, is_counter, asked)) = self.last.pop() {
                // A node that was drained may have left meanwhile.
                let others = (0..self.nodes.len()).filter(|&other| self.nodes[other].up);
                let node = [node].into_iter().filter(|&node| self.nodes[node].up).chain(others).next().unwrap_or(node);
                return self.start_op(LAST, node, (key, is_counter), asked, true);
            }
            match self.differs() {
                None => self.look_inside(),
                Some(what) if self.time - self.looked_at > REPAIRED => self.violate(Rule::Convergence, what),
                Some(_) => self.push(500 * MS, What::Settled),
            }
            return;
        }
        let waited = self.time - self.options.seconds * 1000 * MS;
        if self.options.is_poisoned() {
            self.over = true;
            return;
        }
        // If one shard moves at a time, draining three nodes alone takes most of a minute.
        let patience = if self.options.moves_at_once == 1 { 2 * PATIENCE } else { PATIENCE };
        let unrest = self.unrest();
        match unrest {
            Some(why) if waited > patience => {
                self.violate(Rule::Liveness, format!("{} s after healing, {why}", patience / 1_000_000));
            }
            Some(_) => self.push(500 * MS, What::Settled),
            None => {
                self.stats.settled = waited;
                self.looking = true;
                self.looked_at = self.time;
                self.last_ops();
                self.push(MS, What::Settled);
            }
        }
    }

    /// The digests are equal, but they only cover hashes and versions. So this compares the entries themselves.
    /// After that, time passes for rounds of repair and purge, and everything is read again.
    pub(super) fn look_inside(&mut self) {
        for node in &mut self.nodes {
            node.cores.iter_mut().for_each(|core| core.store.invariants());
        }
        let map = self.map().clone();
        for (shard, placement) in map.placements.iter().enumerate() {
            let shard = ShardId(shard as u16);
            let held = placement.replicas.iter().map(|r| (r.node, self.contents(r.node, shard)));
            let held: Vec<_> = held.collect();
            if let Some((no, _)) = held.iter().find(|(_, entries)| *entries != held[0].1) {
                let texts = [self.held(held[0].0, shard), self.held(*no, shard)].join("; ");
                let what = format!("replicas of shard {} agree on versions and not on what they are: {texts}", shard.0);
                return self.violate(Rule::Convergence, what);
            }
        }
        if self.is_again {
            self.over = true;
            return;
        }
        self.is_again = true;
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].up).collect();
        let keys = (0..self.options.keys).map(|key| (key, false));
        let keys = keys.chain((0..self.options.counters).map(|key| (key, true)));
        let reads = keys.enumerate().flat_map(|(at, (key, is_counter))| {
            let read = |turn: usize| (up[(at + turn) % up.len()], key, is_counter, Asked::Get);
            [read(1), read(2)]
        });
        self.last = reads.collect();
        let rest = self.options.quiet_ms * MS;
        self.looked_at = self.time + rest;
        self.push(rest.max(MS), What::Settled);
    }

    /// A replica's entries of a shard: key, version, whether it is deleted or expired, expiry and value.
    #[allow(clippy::type_complexity)]
    pub(super) fn contents(
        &mut self,
        no: NodeNo,
        shard: ShardId,
    ) -> Vec<(Vec<u8>, gridkv_engine::hlc::Version, bool, u64, Vec<u8>)> {
        let now = EPOCH_MS + self.time / MS + EXPIRY_SLACK_MS;
        let node = &mut self.nodes[self.incarnations[&no].0];
        let Some(core) = node.core_of(shard.0) else { return Vec::new() };
        let store = &mut node.cores[core].store;
        let first = store.keyspace().first_hash(shard);
        let mut entries = Vec::new();
        store.entries_mut().snapshot(shard, first, usize::MAX, &mut |entry| {
            // Each replica converts an expired entry to a tombstone at its own time.
            let gone = entry.tombstone || entry.expires_at != 0 && entry.expires_at <= now;
            let value = if gone { Vec::new() } else { entry.value.to_vec() };
            entries.push((entry.key.to_vec(), entry.version, gone, entry.expires_at, value));
        });
        entries.sort_unstable();
        entries
    }

    pub(super) fn unrest(&self) -> Option<String> {
        let map = self.map();
        if map.epoch == 0 {
            return Some("there is no map".into());
        }
        if !is_whole(map) {
            let (shard, placement) = map.placements.iter().enumerate().find(|(shard, _)| {
                let mut one = (**map).clone();
                one.placements = vec![one.placements[*shard].clone()];
                !is_whole(&one)
            })?;
            let node = |m: &gridkv_cluster::map::Member| plane::index_of(m.about.peer).unwrap_or(usize::MAX);
            let member = |m: &gridkv_cluster::map::Member| format!("{} of n{} {:?}", m.no, node(m), m.standing);
            let members: Vec<String> = map.members.iter().map(member).collect();
            let gone: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].gone).collect();
            let members = members.join(", ");
            let (shards, voters) = (set(placement), (&map.voters, &map.next_voters));
            return Some(format!("shard {shard} is not whole: {shards} [{members}], gone {gone:?}, voters {voters:?}"));
        }
        // A node that joined a moment ago orders nothing yet. When it does, the map changes once more.
        let calm = match &self.options.log {
            Some(log) => log.calm_ms,
            None if self.has_planes() => 6_000,
            None => 1_500,
        };
        if self.time - self.changed_at < calm * MS {
            return Some("the map still changes".into());
        }
        if self.has_planes() {
            return self.planes_unrest().or_else(|| self.switch_unrest());
        }
        for (index, node) in self.nodes.iter().enumerate().filter(|(_, node)| !node.gone) {
            if !node.up || node.no == NodeNo(0) || node.adopted() < map.epoch {
                return Some(format!("node {index} has not adopted map {}", map.epoch));
            }
            let others = self.nodes.iter().filter(|other| !other.gone && other.id != node.id);
            if !others.clone().all(|other| node.sees.values().any(|&no| no == other.no)) {
                return Some(format!("node {index} does not see all"));
            }
            if !node.pending.is_empty() {
                return Some(format!("node {index} has operations {:?}", node.pending));
            }
        }
        None
    }

    pub(super) fn last_ops(&mut self) {
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].up).collect();
        let keys = (0..self.options.keys).map(|key| (key, false));
        let keys: Vec<_> = keys.chain((0..self.options.counters).map(|key| (key, true))).collect();
        for (at, &(key, is_counter)) in keys.iter().enumerate() {
            for turn in (0..2).rev() {
                let asked = match turn {
                    0 => Asked::Get,
                    _ if is_counter => Asked::Count,
                    _ if at % 5 > 0 => Asked::Get,
                    _ => {
                        self.next_value += 1;
                        Asked::Set { value: self.next_value, expires_at: 0 }
                    }
                };
                self.last.push((up[(at + turn) % up.len()], key, is_counter, asked));
            }
        }
        // The list is processed from its end: each key is read before it is changed.
        self.last.sort_by_key(|(_, _, _, asked)| *asked == Asked::Get);
    }

    /// Finds replicas of a shard that are not equal.
    pub(super) fn differs(&mut self) -> Option<String> {
        let map = self.map().clone();
        for (shard, placement) in map.placements.iter().enumerate() {
            let shard = ShardId(shard as u16);
            let digest = |no: NodeNo| {
                let node = &self.nodes[self.incarnations[&no].0];
                node.core_of(shard.0).map(|core| node.cores[core].store.entries().digest(shard))
            };
            let mut digests = placement.replicas.iter().map(|r| digest(r.node));
            let first = digests.next();
            if digests.any(|other| Some(other) != first) {
                let held: Vec<String> = placement.replicas.iter().map(|r| self.held(r.node, shard)).collect();
                return Some(format!("replicas of shard {} differ: {}", shard.0, held.join("; ")));
            }
        }
        None
    }

    /// A replica's entries of a shard, as text.
    pub(super) fn held(&mut self, no: NodeNo, shard: ShardId) -> String {
        let node = &mut self.nodes[self.incarnations[&no].0];
        let Some(core) = node.core_of(shard.0) else { return format!("{no} is down") };
        let store = &mut node.cores[core].store;
        let floor = version(store.entries().tombstone_floor(shard));
        let mut text = format!("{no} refuses up to {floor} and holds");
        let first = store.keyspace().first_hash(shard);
        store.entries_mut().snapshot(shard, first, 100, &mut |entry| {
            let grave = if entry.tombstone { " grave" } else { "" };
            let expires = entry.expires_at.saturating_sub(EPOCH_MS);
            let key = String::from_utf8_lossy(entry.key).into_owned();
            text += &format!(" [{key} v{}{grave} until {expires}]", version(entry.version));
        });
        text
    }
}
