//! Holds the output of a publisher until the other nodes have its messages.
//!
//! Not here: when they have (`messages/relays.rs`).

use std::collections::VecDeque;

use super::{ConnectionTable, live, mark};

/// The relays that a connection's output waits for, oldest first, each with the offset from which on it does.
#[derive(Debug, Default)]
pub(super) struct AwaitedRelays(VecDeque<(u64, usize)>);

impl AwaitedRelays {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    #[cold]
    pub(super) fn add(&mut self, relay: u64, offset: usize) {
        if self.0.back().is_none_or(|(last, _)| *last < relay) {
            self.0.push_back((relay, offset));
        }
    }

    /// How many of the first `bytes` of the output leave now, if the relays up to this one have `ended`.
    fn let_go(&mut self, ended: u64, bytes: usize) -> usize {
        while self.0.pop_front_if(|(relay, _)| *relay <= ended).is_some() {}
        let leaving = self.0.front().map_or(bytes, |(_, offset)| bytes.min(*offset));
        self.0.iter_mut().for_each(|(_, offset)| *offset -= leaving);
        leaving
    }
}

/// The connections of a core whose output waits for relays.
#[derive(Debug, Default)]
pub(super) struct RelayingClients {
    waiting: std::collections::BTreeSet<u64>,
    /// The last relay that had ended when they were marked.
    ended: u64,
}

impl RelayingClients {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// As [`AwaitedRelays::let_go`], for the connection with these bits.
    #[cold]
    pub(super) fn let_go(&mut self, (conn, relays): (u64, &mut AwaitedRelays), ended: u64, bytes: usize) -> usize {
        let leaving = relays.let_go(ended, bytes);
        self.waiting.extend((!relays.is_empty()).then_some(conn));
        leaving
    }
}

impl ConnectionTable {
    /// Marks those connections if a further relay has ended.
    #[cold]
    pub(super) fn look_at_relays(&mut self, ended: u64) {
        if std::mem::replace(&mut self.relaying.ended, ended) != ended {
            for id in std::mem::take(&mut self.relaying.waiting).into_iter().map(super::ConnId::from_bits) {
                live(&mut self.conns, id).into_iter().for_each(|conn| mark(&mut self.marked, conn));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_reply_waits_only_for_the_relays_before_it() {
        let mut relays = AwaitedRelays::default();
        [(1, 10), (1, 14), (2, 30)].into_iter().for_each(|(relay, offset)| relays.add(relay, offset));
        assert_eq!([relays.let_go(0, 50), relays.let_go(0, 40), relays.let_go(1, 40)], [10, 0, 20]);
        assert_eq!((relays.let_go(2, 20), relays.is_empty()), (20, true));
    }
}
