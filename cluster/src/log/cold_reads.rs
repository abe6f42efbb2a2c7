//! The reads of values on disk that a core has under way, and who waits for each. Not here: who must wait (`cold`).

use std::collections::BTreeMap;

use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

/// The driver tells the tickets of the cluster's machines by this bit.
const TICKET_BIT: u64 = 1 << 63;
/// Most reads of a core that are under way, for requests.
const MOST_READS: usize = 1024;
/// Most reads whose values are kept while their shards wait for others.
const MOST_KEPT: usize = 256;

/// Who waits for a read: the requests of a key, or a page.
type ValueReader = (ShardId, Option<KeyHash>);

/// The reads of a core.
#[derive(Clone, Debug, Default)]
pub(super) struct ColdReads {
    last: u64,
    /// By ticket, with the number of values that are missing.
    awaited: BTreeMap<u64, (ValueReader, usize)>,
    tickets: BTreeMap<ValueReader, u64>,
    arrived: Vec<(ShardId, u64)>,
    /// A key of the shard that has the input, whose value cannot be read.
    pub(super) damaged: Option<Vec<u8>>,
}

impl ColdReads {
    /// Whether a request may begin a further read.
    pub(super) fn has_room(&self) -> bool {
        self.awaited.len() < MOST_READS
    }

    /// A new ticket, unless that reader still waits.
    pub(super) fn ticket_for(&mut self, reader: ValueReader) -> Option<u64> {
        self.last += 1;
        (!self.tickets.contains_key(&reader)).then_some(TICKET_BIT | self.last)
    }

    /// So many values were asked for under a ticket, and have not arrived.
    pub(super) fn expect(&mut self, reader: ValueReader, ticket: u64, missing: usize) {
        if missing == 0 {
            return self.arrived.push((reader.0, ticket));
        }
        self.awaited.insert(ticket, (reader, missing));
        self.tickets.insert(reader, ticket);
    }

    /// A value has arrived. Returns its shard, if it was the last one of its ticket.
    pub(super) fn on_arrived(&mut self, ticket: u64) -> Option<ShardId> {
        let (reader, missing) = self.awaited.get_mut(&ticket)?;
        *missing -= 1;
        let reader = (*missing == 0).then_some(*reader)?;
        self.awaited.remove(&ticket);
        self.tickets.remove(&reader);
        self.arrived.push((reader.0, ticket));
        Some(reader.0)
    }

    /// Call it after a turn: lets go of the values whose shards wait for no others.
    #[inline]
    pub(super) fn release(&mut self, store: &mut Store) {
        let keeps = self.arrived.len() <= MOST_KEPT;
        self.arrived.retain(|&(shard, ticket)| {
            let waits =
                keeps && self.tickets.range((shard, None)..).next().is_some_and(|(reader, _)| reader.0 == shard);
            if !waits {
                store.release(ticket);
            }
            waits
        });
    }
}
