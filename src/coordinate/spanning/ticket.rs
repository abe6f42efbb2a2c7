//! The [ticket](gridkv_cluster::spanning::tickets) of a transaction over several places that publishes messages.
//!
//! Each place notes the name while it still has the locks, and tells the names before it with the reply of its share.
//! A message needs a ticket even if it has no subscriber yet: one may come before the commit.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_cluster::spanning::step::ShardShare;
use gridkv_cluster::spanning::tickets::{MessageTicket, TicketName};
use gridkv_engine::coding::take_field;
use gridkv_engine::hash::ShardId;

use super::TxnPlaces;
use crate::data::atomic::{MessageTurn, WorkResult};
use crate::data::share::ShareRequest;

pub(super) struct SpanningTicket<'a> {
    places: TxnPlaces<'a>,
    /// Whether the work has messages.
    is_needed: bool,
    /// One for all tries.
    name: Option<TicketName>,
    /// The places that were given it in the last try, and the names that they have told.
    asked: BTreeSet<ShardId>,
    after: BTreeSet<TicketName>,
}

impl<'a> SpanningTicket<'a> {
    pub(super) fn new(places: TxnPlaces<'a>) -> SpanningTicket<'a> {
        SpanningTicket { places, is_needed: false, name: None, asked: BTreeSet::new(), after: BTreeSet::new() }
    }

    /// Sets whether the last run of the work publishes.
    pub(super) fn set_messages(&mut self, has_messages: bool) {
        self.is_needed = has_messages;
    }

    pub(super) fn is_needed(&self) -> bool {
        self.is_needed
    }

    /// Has the shares of a try note its keys, if that is needed.
    pub(super) fn add_to<'k>(
        &mut self,
        shares: &mut BTreeMap<ShardId, ShardShare<'static>>,
        keys: impl Iterator<Item = &'k [u8]>,
    ) {
        self.asked.clear();
        if !self.is_needed() {
            return;
        }
        let (core, mut hashes) = (self.places.core(), BTreeMap::<ShardId, Vec<u8>>::new());
        let name = *self.name.get_or_insert_with(|| core.state.borrow_mut().messages.new_name());
        for hash in keys.map(|key| core.topology.owners.keyspace().locate(key)) {
            hashes.entry(self.places.of(hash)).or_default().extend(hash.0.to_le_bytes());
        }
        for (place, hashes) in hashes {
            let whole = shares.entry(place).or_default();
            let share = if let ShardShare::Run(bytes) = whole { &bytes[1..] } else { &[] };
            *whole = ShardShare::Run(ShareRequest::Publishing { name, hashes: &hashes, share }.to_bytes().into());
            self.asked.insert(place);
        }
    }

    /// Takes the names out of the replies of a commit.
    pub(super) fn on_replies(&mut self, replies: &mut BTreeMap<ShardId, Vec<u8>>) {
        for (_, reply) in replies.iter_mut().filter(|(place, _)| self.asked.contains(place)) {
            let mut rest = &reply[..];
            let Some(names) = take_field(&mut rest) else { continue };
            self.after.extend(TicketName::read_all(names));
            reply.drain(..reply.len() - rest.len());
        }
    }

    /// Gives the result of the work with the messages their turn.
    pub(super) fn give_to(&mut self, result: Option<&mut WorkResult>) {
        if let Some(result) = result
            && let Some(name) = self.name.take_if(|_| self.is_needed)
        {
            result.turn = MessageTurn::Ticket(MessageTicket { name, after: self.after.iter().copied().collect() });
        }
    }
}

/// Later work may wait for a name whose messages are lost.
impl Drop for SpanningTicket<'_> {
    fn drop(&mut self) {
        let core = self.places.core();
        if let Some((name, mut state)) = self.name.zip(core.state.try_borrow_mut().ok()) {
            let ticket = MessageTicket { name, after: self.after.iter().copied().collect() };
            drop(state.messages.publish_in_turn(&ticket, &[], None));
            drop(state);
            core.kick();
        }
    }
}
