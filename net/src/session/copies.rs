//! Reads in a cluster that accept old values or have a lease. They run on this core's copies as on a single node.
//!
//! Not here: whether a copy may answer ([`OwnCopies::shows`](super::OwnCopies::shows)).

use gridkv_engine::command::Spec;
use gridkv_engine::hash::KeyHash;

use super::{CommandOutcome, KeyedRequests, OwnCopies, Session};
use crate::frame::LEVEL_ONE;

/// A command with more arguments goes the way of any other.
const MOST_ARGUMENTS: usize = 1024;

impl Session {
    /// Whether a GET may run here. Only the core knows whether it may pass earlier requests under a lease, or
    /// earlier reads of its key.
    #[inline]
    pub(super) fn may_read_copy(&self, key: (KeyHash, &[u8]), back: &mut impl OwnCopies) -> bool {
        back.reads_copies()
            && (self.client.level == LEVEL_ONE && !self.claims.may_have(key.0) || !self.is_waiting())
            && back.shows([key].into_iter())
    }

    /// Runs a command here, if it is such a read.
    #[inline(never)]
    pub(super) fn read_copies(
        &mut self,
        (spec, args): (&'static Spec, &[&[u8]]),
        back: &mut impl KeyedRequests,
        out: &mut Vec<u8>,
    ) -> Option<CommandOutcome> {
        let (keyspace, protocol) = (back.placement().keyspace(), self.client.protocol);
        let keys = || spec.keys(args).map(|at| (keyspace.locate(args[at]), args[at]));
        let is_meant = !self.is_waiting() && args.len() <= MOST_ARGUMENTS && spec.is_plain_read();
        // Of several shards, only work that is coordinated computes in slices.
        let is_short = || !spec.scans() || keys().nth(1).is_none();
        (is_meant && is_short() && back.shows(keys())).then_some(())?;
        let need = back.need_of_read(spec, args);
        if let Some(step) = self.lacks(need, back, out) {
            return Some(step);
        }
        if self.reply(out, |out| back.run(spec, args, protocol, out)) {
            back.finish_later(self.open_slot());
            self.drain();
        }
        Some(CommandOutcome::Done)
    }
}
