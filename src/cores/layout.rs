//! When a core takes over a newer [layout](gridkv_engine::together::layout) of keys.
//!
//! The node has the newest one that any of its cores has seen. A core's own one is never older than the floors of its
//! shards, so it knows each key that has left it.

use gridkv_engine::store::Store;
use gridkv_engine::together::layout::GroupLayout;

use super::Core;
use super::sequence::NewParts;
use crate::data::CoreState;

impl Core {
    /// Call it before keys are named or checked.
    #[inline]
    pub(crate) fn follow_layout(&self) {
        let has_news = |store: &Store| {
            store.entries().has_layout_news() | (store.together().version() != self.topology.owners.layout_version())
        };
        if has_news(&self.state.borrow().store) {
            self.adopt_layout();
        }
    }

    #[cold]
    #[inline(never)]
    fn adopt_layout(&self) {
        let rules = self.topology.owners.rules().clone();
        // The log must have its part of a step before any write that relies on that step.
        self.take_shares(NewParts::Refused);
        let state = &mut *self.state.borrow_mut();
        state.adopt_rules(rules);
        self.adopt_copies(state);
        self.kick();
    }

    /// Takes over the copies that this core's shards have got.
    pub(super) fn adopt_copies(&self, state: &mut CoreState) {
        for shard in state.store.entries_mut().take_layout_news() {
            if let Some(layout) = state.store.layout_after(shard, state.store.together().version()) {
                state.adopt_rules(self.topology.owners.together.with_layout(layout.clone()));
                self.adopt_for_node(layout);
            }
        }
    }

    /// Makes a layout known to all cores, unless they know a newer one.
    pub(crate) fn adopt_for_node(&self, layout: GroupLayout) {
        if self.topology.owners.adopt(layout) {
            // A call that is blocked on a sleeping core may wait at an old name.
            self.topology.inboxes.iter().for_each(|inbox| _ = inbox.post());
        }
    }
}
