//! Begins the transactions on [marks](crate::log::marks), lets primaries evict those keys, and judges them at the end.

use gridkv_cluster::planted::Bug;
use gridkv_engine::evict::EvictionPolicy;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::tasks::{TaskEvent, event};
use crate::history::{Rule, Violation};
use crate::log::mark_work::MarkWork;
use crate::log::marks::{FAR, MarkAction};
use crate::world::{MS, World};

/// The mean time between two such events, and most of these transactions at a time.
const BETWEEN: u64 = 25 * MS;
const MOST_TASKS: usize = 2;

impl World {
    /// A node begins such a transaction, or evicts.
    pub(super) fn draw_mark_event(&mut self) {
        if self.healed || self.log.quiet.has_begun {
            return;
        }
        let (mut open, awake) = (std::mem::take(&mut self.log.lists.mark_tasks), self.awake_nodes());
        open.retain(|task| self.log.lists.is_running(*task));
        if let Some(&node) = awake.get(self.chooser.below(awake.len().max(1) as u64) as usize) {
            let near = self.nodes[node].wall(self.time) + self.chooser.within(2, 60);
            let action = match self.chooser.below(20) {
                0 => Some(MarkAction::Flush),
                1..4 => Some(MarkAction::Renew(self.time, FAR)),
                4..8 => Some(MarkAction::Renew(self.time, near)),
                8..18 => Some(MarkAction::Look(0)),
                _ => None,
            };
            let terms = (self.options.timeout_ms, self.is_calm());
            match action {
                Some(action) if open.len() < MOST_TASKS => {
                    self.trace.note(self.time, node, None, || format!("begins {action:?}"));
                    open.push(self.spawn(node, 0, None, async move |host| {
                        MarkWork::run_to_end(host, action, terms).await;
                        Ok(Vec::new())
                    }));
                }
                Some(_) => {}
                None => (0..self.nodes[node].cores.len()).for_each(|core| self.evict_marks(node, core)),
            }
        }
        self.log.lists.mark_tasks = open;
        let after = 1 + self.chooser.exponential(BETWEEN);
        self.push(after, event(TaskEvent::Mark));
    }

    /// Gives a core a limit of one byte for a moment, unless it has plain keys that could go.
    fn evict_marks(&mut self, node: usize, core: usize) {
        let (wall, plain, cells) =
            (self.nodes[node].wall(self.time), self.log_options().shards[0], self.log.lists.cells.clone());
        let Some(state) = self.nodes[node].cores.get_mut(core) else { return };
        let (view, store) = (state.shards.view(), &mut state.store);
        if state.shards.log().is_none()
            || view.map.placement(ShardId(plain)).primary == view.me && view.owned.contains(&plain)
        {
            return;
        }
        let mut cells = cells.borrow_mut();
        let marks = &mut cells.marks;
        let id_in = |store: &mut Store, key: &[u8]| {
            let found = store.entries().owns(store.locate(key)).then(|| store.peek(store.locate(key), key, 0))??;
            found.value.first_chunk().map(|id| u64::from_le_bytes(*id))
        };
        let before = Vec::from_iter(marks.keys.values().map(|[key, _]| id_in(store, key)));
        store.set_eviction(EvictionPolicy::VolatileRandom);
        store.share_limit(Some((u64::MAX, 1)));
        store.evict(wall, 512);
        store.share_limit(None);
        store.set_eviction(EvictionPolicy::NoEviction);
        for ((shard, [key, _]), id) in marks.keys.iter().zip(before) {
            let is_serving = id.is_some() && state.shards.log().is_some_and(|log| log.copy(*shard).is_serving);
            if is_serving && self.planted.has(Bug::LockedKeyEvicted) {
                _ = store.delete(store.locate(key), key, wall);
            }
            if let Some(id) = id.filter(|_| id_in(store, key).is_none()) {
                marks.evicted.insert((*shard, id));
                *self.stats.faults.entry("evicted").or_default() += 1;
            }
        }
        drop(cells);
        self.drain(node, core);
    }

    /// The first broken rule of the marks.
    pub(super) fn judge_marks(&mut self) -> Option<Violation> {
        let (cells, has_lost) = (self.log.lists.cells.borrow(), self.may_have_lost());
        let [always, without_loss] = cells.marks.broken.clone();
        let (rule, what) = match always.or(without_loss.filter(|_| !has_lost)) {
            Some(what) => (Rule::OneMoment, what),
            None => (Rule::MessageOrder, cells.marks.wrong_order(&mut self.chooser)?),
        };
        Some(Violation { rule, what, at: self.time, key: None })
    }
}
