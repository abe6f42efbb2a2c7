//! A client that knows where copies lag. Right after each answer it reads the same keys wherever it might get other
//! values: from the threads' caches, in a session, and as a request. The usual judges decide whether it was right.

use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::ShardId;
use gridkv_judge::lists::ListAccess;

use super::CoreOutput;
use crate::log::history::{CommandRun, LEASED, LogCommand, LogOp, Told};
use crate::node::Core;
use crate::threads::{CachedRead, CachedState};
use crate::world::{LAST, World};

impl World {
    /// What a `GET` finds in a core's store now.
    fn peek_run(&mut self, (node, core): (usize, usize), shard: u16, key: usize) -> CommandRun {
        let (wall, Core { shards, store, .. }) = (self.nodes[node].wall(self.time), &mut self.nodes[node].cores[core]);
        let found = self.log.keys[usize::from(shard)].contents_for(store, 1 << key, wall);
        let term = shards.view().map.placement(ShardId(shard)).term();
        CommandRun { node, term, is_passing: true, before: found, after: found, ..CommandRun::default() }
    }

    /// The threads of a node read some keys and all lists of a core, as at level `one`.
    pub(super) fn fill_caches(&mut self, node: usize, core: usize) {
        let (owned, rules) = (self.nodes[node].cores[core].store.owned(), self.log.lists.layouts.borrow().of(node));
        let mut wanted = Vec::new();
        for shard in self.log_options().shards.clone().into_iter().filter(|shard| owned.contains(shard)) {
            let key = self.chooser.below(self.log_options().keys as u64) as usize;
            let run = Box::new(self.peek_run((node, core), shard, key));
            wanted.push((self.log.keys[usize::from(shard)].key(key).1.to_vec(), CachedState::Run(run)));
        }
        let (now, Core { shards, store, .. }) = (self.nodes[node].now(self.time), &mut self.nodes[node].cores[core]);
        let mut cells = self.log.lists.cells.borrow_mut();
        for list in 0..cells.keys.len() {
            let name = cells.name_of(list, &rules);
            if let Some((_, name)) = Some(&cells.names[name]).filter(|(shard, _)| owned.contains(&shard.0)) {
                wanted.push((name.clone(), CachedState::List(list, cells.cell_in(store, name))));
            }
        }
        drop(cells);
        let stamped = |(key, state): (Vec<u8>, CachedState)| {
            let hash = store.locate(&key);
            let stamp = shards.log_mut()?.stamp((now, store), rules.version(), (hash, &key))?;
            Some(CachedRead { hash, shard: store.keyspace().shard(hash), stamp, state })
        };
        let reads = wanted.into_iter().filter_map(stamped).collect();
        self.emit(node, core, CoreOutput::Cached(reads));
    }

    /// What the threads of a node would answer by themselves.
    fn cache_hits(&self, node: usize) -> impl Iterator<Item = &CachedRead> {
        let (clock, wall) = (self.lease_clock(node), self.nodes[node].wall(self.time));
        self.nodes[node].cores.iter().flat_map(|core| &core.driver.threads).flat_map(move |it| it.hits(clock, wall))
    }

    /// Adds a read that has run to the history. Returns its number and its reply.
    fn note_probe(&mut self, read: LogOp, run: CommandRun) -> (usize, Told) {
        let (history, node) = (&mut self.log.history, run.node);
        let op = history.ops.len();
        history.ops.push(LogOp { origin: (node, self.nodes[node].no), ..read });
        history.runs.push(CommandRun { op, ..run });
        (op, Told::Reply(history.runs.len()))
    }

    pub(super) fn probe_keys(&mut self, answered: usize) {
        let LogOp { shard, keys: keys @ [key, _], told, .. } = self.log.history.ops[answered];
        let known = if let Told::Reply(run) = told { self.log.history.run(run).after.entries[key] } else { 0 };
        let (read, hash) =
            (self.request(LAST, shard, keys, LogCommand::Get, LEASED), self.log.keys[usize::from(shard)].key(key).0);
        for node in self.running_nodes() {
            let hit = self.cache_hits(node).find(|hit| hit.hash == hash).map(|hit| hit.state.clone());
            if let Some(CachedState::Run(run)) = hit {
                self.stats.leased[1] += 1;
                if run.before.entries[key] != known {
                    let (op, told) = self.note_probe(read, *run);
                    self.end_request(op, told, None);
                }
            }
            let is_awake = self.nodes[node].paused_until <= self.time;
            let Some(core) = self.nodes[node].core_of(shard).filter(|_| is_awake) else { continue };
            self.tell_lease_clock(node, core, false);
            let (now, run) = (self.nodes[node].now(self.time), self.peek_run((node, core), shard, key));
            let Core { shards, store, .. } = &mut self.nodes[node].cores[core];
            let Some(log) = shards.log_mut().filter(|log| log.copy(ShardId(shard)).is_whole) else { continue };
            let is_leased =
                log.shows_present((now, store), (LEASED, 0), [self.log.keys[usize::from(shard)].key(key)].into_iter());
            self.stats.leased[0] += u64::from(is_leased);
            if run.before.entries[key] != known && is_leased {
                let (op, told) = self.note_probe(read, run);
                self.emit(node, core, CoreOutput::End(op, told, None));
            }
            if run.before.entries[key] != known && self.chooser.chance(150) {
                let level = *self.chooser.pick(&[LEASED, LEASED, Level::All]);
                self.begin_requests(node, &[LogOp { level, ..read }]);
            }
            self.drain(node, core);
        }
    }

    pub(super) fn probe_lists(&mut self, answered: usize) {
        for access in self.log.lists.accesses(answered) {
            let (list, len) = (access.key as usize, access.len + usize::from(access.appends));
            for node in self.running_nodes() {
                let cached = |hit: &CachedRead| match hit.state {
                    CachedState::List(of, cell) => (of == list).then_some(cell),
                    CachedState::Run(_) => None,
                };
                for cell in Vec::from_iter(self.cache_hits(node).filter_map(cached)) {
                    let (found, last) = self.log.lists.cells.borrow().end_of(cell);
                    self.stats.leased[1] += 1;
                    if found < len && !self.stops_clocks() {
                        self.log.lists.note_read(self.time, ListAccess { len: found, last, appends: false, ..access });
                    }
                }
            }
        }
    }
}
