//! Notices work that a primary has run, and whose messages nobody publishes. Pure.
//!
//! The client's node publishes them when it has the result. If that node dies, or its link to the primary breaks, only
//! the primary's node knows their channels. So its first core expects each ticket that its cores have given out.
//!
//! Work that is undone, or runs again, leaves a ticket unused, too. So only a broken link makes a missing one a loss.

use std::collections::{BTreeMap, VecDeque};

use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::Millis;

/// For how long a ticket is expected. A silent link ends sooner.
const EXPECTED_MS: Millis = 5000;
/// What a ticket takes here besides its tally.
const PER_TICKET: usize = 96;

#[derive(Debug, Default)]
pub(super) struct ExpectedTickets {
    /// The [tally](super::tally) of the messages of each ticket that has not come.
    tallies: BTreeMap<TicketName, Vec<u8>>,
    /// Since when each is expected; also some that have come.
    order: VecDeque<(Millis, TicketName)>,
    pub(super) bytes: usize,
    /// The members without a link, and since when.
    broken: BTreeMap<u16, Millis>,
    /// The latest start and the latest end of the outages that are over.
    past: Option<(Millis, Millis)>,
}

impl ExpectedTickets {
    pub(super) fn expect(&mut self, now: Millis, name: TicketName, tally: &[u8]) {
        self.bytes += PER_TICKET + tally.len();
        self.tallies.insert(name, tally.to_vec());
        self.order.push_back((now, name));
    }

    pub(super) fn on_broken_link(&mut self, now: Millis, node: u16) {
        self.broken.insert(node, now);
    }

    /// A member has stopped in order, so the end of its link has cost no ticket. Its farewell may be read after that.
    pub(super) fn on_farewell(&mut self, node: u16) {
        self.broken.remove(&node);
    }

    /// Ends the outages of the nodes that have a link again, or are no members any more.
    pub(super) fn end_outages(&mut self, now: Millis, is_over: impl Fn(u16) -> bool) {
        if let Some(began) = self.broken.iter().filter(|(node, _)| is_over(**node)).map(|(_, began)| *began).max() {
            self.past = Some((self.past.map_or(began, |(other, _)| other.max(began)), now));
            self.broken.retain(|node, _| !is_over(*node));
        }
    }

    /// Whether a link was broken at or after this time. A member that stays away soon sends no further work.
    fn has_outage_since(&self, since: Millis) -> bool {
        let mut outages = self.broken.values().map(|began| (*began, Millis::MAX)).chain(self.past);
        outages.any(|(began, end)| began + EXPECTED_MS > since && end >= since)
    }

    /// Ends the wait for a ticket, and returns its tally.
    pub(super) fn take(&mut self, name: TicketName) -> Option<Vec<u8>> {
        self.tallies.remove(&name).inspect(|tally| self.bytes -= tally.len())
    }

    /// The tally of the next ticket that is lost. Above `most_bytes`, the oldest are given up before their time.
    pub(super) fn next_lost(&mut self, now: Millis, most_bytes: usize) -> Option<Vec<u8>> {
        loop {
            let &(since, name) = self.order.front()?;
            if self.tallies.contains_key(&name) && now.abs_diff(since) < EXPECTED_MS && self.bytes <= most_bytes {
                return None;
            }
            self.order.pop_front();
            self.bytes -= PER_TICKET;
            if let Some(tally) = self.take(name).filter(|_| self.has_outage_since(since)) {
                return Some(tally);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A generation that ends leaves tickets unused, also right after the restart of a node.
    #[test]
    fn an_unused_ticket_is_no_loss_if_all_links_were_whole_again_before_its_work() {
        let mut tickets = ExpectedTickets::default();
        tickets.on_broken_link(100, 2);
        tickets.expect(150, TicketName { origin: 1, number: 1 }, b"during");
        tickets.end_outages(200, |_| true);
        tickets.expect(300, TicketName { origin: 1, number: 2 }, b"after");
        assert_eq!([(); 2].map(|()| tickets.next_lost(6000, usize::MAX)), [Some(b"during".to_vec()), None]);
    }
}
