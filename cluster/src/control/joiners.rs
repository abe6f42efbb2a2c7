//! Notices within a second that a node to which shards move has stopped answering.
//!
//! Writes of a moving shard need a quorum of the new set, too. So a joining node that dies may hold up a shard whose
//! complete copies are all there, and gossip takes three seconds to tell. Therefore the voters ask such nodes directly:
//!
//! ```text
//!   voter ── every 200 ms ──▶ joining node       five questions in a row without a message: it is silent
//! ```
//!
//! The leader may be gone with the joining node, so meanwhile each voter also asks those that would lead before it.
//!
//! A silent node does not lead, and the planner takes it for down: it turns its moves back, which is always safe. It
//! is never given up for that.
//!
//! - Questions are counted, not seconds, so a voter that stood still blames nobody.
//! - A silent node that answers again was only slow, perhaps because of the move itself. It is left to gossip until
//!   nothing has moved to it for a minute. Otherwise a move over a slow link might never end.
//!
//! Not here: which nodes are alive ([`crate::membership`]).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;

use crate::ids::NodeNo;

/// Time between two questions.
const ASK_MS: Millis = 200;
/// A node is silent when it has left this many questions unanswered.
const UNANSWERED: u8 = 5;
/// How long after its last move a node that was only slow is asked again.
const EXCUSED_MS: Millis = 60_000;

#[derive(Debug, Default)]
pub(super) struct JoinerWatch {
    /// The nodes that shards move to, and voters.
    watched: BTreeSet<NodeNo>,
    /// Questions to each node since its last message. Only watched and silent nodes are listed.
    unanswered: BTreeMap<NodeNo, u8>,
    /// Nodes that were only slow, and until when they are not asked.
    excused: BTreeMap<NodeNo, Millis>,
    ask_at: Option<Millis>,
}

impl JoinerWatch {
    /// Sets the nodes to watch. A silent node is asked until it answers, or is not `alive` any more.
    pub(super) fn watch(&mut self, now: Millis, watched: BTreeSet<NodeNo>, alive: &BTreeSet<NodeNo>) {
        self.excused.retain(|no, until| {
            if self.watched.contains(no) {
                *until = now + EXCUSED_MS;
            }
            *until > now
        });
        self.unanswered.retain(|no, count| alive.contains(no) && (watched.contains(no) || *count > UNANSWERED));
        self.watched = watched;
        let asks = !self.watched.is_empty() || !self.unanswered.is_empty();
        self.ask_at = asks.then(|| self.ask_at.unwrap_or(now));
    }

    /// A node has sent a message.
    pub(super) fn on_heard(&mut self, now: Millis, from: NodeNo) {
        if self.unanswered.remove(&from).is_some_and(|count| count > UNANSWERED) {
            self.excused.insert(from, now + EXCUSED_MS);
        }
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        self.ask_at
    }

    /// Returns the nodes to ask now.
    pub(super) fn on_deadline(&mut self, now: Millis) -> Vec<NodeNo> {
        for &no in self.watched.iter().filter(|no| !self.excused.contains_key(no)) {
            self.unanswered.entry(no).or_default();
        }
        self.unanswered.values_mut().for_each(|count| *count = count.saturating_add(1));
        self.ask_at = (!self.unanswered.is_empty()).then_some(now + ASK_MS);
        self.unanswered.keys().copied().collect()
    }

    pub(super) fn is_silent(&self, no: NodeNo) -> bool {
        self.unanswered.get(&no).is_some_and(|&count| count > UNANSWERED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const JOINER: NodeNo = NodeNo(2);

    /// Asks until the node is silent, and returns when. `None` if it is not asked.
    fn silent_at(watch: &mut JoinerWatch, begun: Millis) -> Option<Millis> {
        watch.watch(begun, [JOINER].into(), &[JOINER].into());
        loop {
            let now = watch.next_deadline()?;
            watch.on_deadline(now);
            if watch.is_silent(JOINER) {
                return Some(now);
            }
        }
    }

    #[test]
    fn a_node_stays_silent_after_its_moves_were_turned_back_until_gossip_knows() {
        let mut watch = JoinerWatch::default();
        assert_eq!(silent_at(&mut watch, 7_000), Some(8_000));
        watch.watch(8_010, [].into(), &[JOINER].into());
        assert!(watch.is_silent(JOINER) && watch.on_deadline(8_200) == [JOINER]);
        watch.watch(10_000, [].into(), &[].into());
        assert!(!watch.is_silent(JOINER) && watch.next_deadline().is_none());
    }

    #[test]
    fn a_voter_that_stood_still_blames_nobody() {
        let mut watch = JoinerWatch::default();
        watch.watch(0, [JOINER].into(), &[JOINER].into());
        watch.on_deadline(0);
        watch.on_deadline(60_000);
        assert!(!watch.is_silent(JOINER));
    }

    #[test]
    fn a_node_that_was_only_slow_may_finish_its_moves() {
        let mut watch = JoinerWatch::default();
        silent_at(&mut watch, 0);
        watch.on_heard(1_100, JOINER);
        assert_eq!(silent_at(&mut watch, 1_200), None);
        assert_eq!(silent_at(&mut watch, 600_000), None, "the move takes long");
        watch.watch(601_000, [].into(), &[JOINER].into());
        assert_eq!(silent_at(&mut watch, 661_000), Some(662_000));
    }
}
