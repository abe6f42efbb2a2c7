//! No slot, claim, lock or reservation outlives its request. Compiled only with `debug_assertions`.
//!
//! A core checks this before each round of background work, and when it begins to stop. Each rule holds between any
//! two turns, whatever the other cores do, and none depends on time. The checks allocate nothing.
//!
//! Wherever a request is, the core of its client has a trace of it: a task, a count in a lane, or a place in a queue.
//! A core without any such trace has no open reply slot. So a new place where requests wait must be added to a
//! `may_owe_replies`.
//!
//! Not here: the rules of each part, which stand beside its fields.

use crate::cores::Core;
use crate::data::invariants::enforce;

impl Core {
    /// Ends the process if an invariant is broken. Call it between two turns.
    pub(super) fn invariants(&self) {
        enforce(|| {
            let (state, inbox) = (self.state.borrow(), &self.topology.inboxes[self.id.index()]);
            state.invariants(|| inbox.has_shares(), || self.topology.lifecycle.is_stopping());
            state.siblings.invariants();
            let mut may_owe = self.tasks.get() > 0 || state.may_owe_replies();
            if let Some(part) = &*self.cluster_part.borrow() {
                part.invariants();
                may_owe |= part.may_owe_replies();
            }
            if let Some(connections) = &mut *self.connections.borrow_mut() {
                connections.invariants(may_owe);
            }
        });
    }
}
