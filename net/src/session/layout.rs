//! A session takes over a changed layout of keys only when none of its requests is pending.
//!
//! A request that was named by the old one may have to follow its keys, and a later one must not overtake it.

use super::{CoreFacts, Session};
use crate::request::packed::QueuedCommand;

impl Session {
    /// Renames the keys that it keeps. Returns false if it must wait for replies first.
    #[cold]
    pub(super) fn follow_layout(&mut self, back: &impl CoreFacts) -> bool {
        if self.is_waiting() {
            return false;
        }
        let (rules, keyspace) = (back.rules(), back.placement().keyspace());
        let queued = self.transaction.multi.iter_mut().filter(|multi| !multi.broken).flat_map(|multi| &mut multi.queue);
        for QueuedCommand { spec, args } in
            queued.chain(&mut self.transaction.running).filter(|step| step.spec.first_key != 0)
        {
            for at in Vec::from_iter(spec.keys(args)) {
                args[at] = rules.renamed(&args[at]).into_owned();
            }
        }
        self.transaction.watched.iter_mut().for_each(|watched| watched.follow(rules, keyspace));
        self.transaction.running_bytes =
            self.transaction.running.iter().map(|step| super::transaction::bytes_of(&step.args)).sum();
        self.layout_version = rules.version();
        true
    }
}
