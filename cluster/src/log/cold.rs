//! Values that are only on disk: a request or a page waits until they are read, and the core goes on meanwhile.
//!
//! Each replica has its own cold values, and none travels as such. One that cannot be read is dropped, and a full sync
//! brings it again, if another complete replica is in reach. Otherwise its request runs, and gets the error.
//!
//! Not here: the files (the engine), and the sync (`sync`).

use std::collections::BTreeMap;

use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use super::api::RequestRunner;
use super::context::ShardContext;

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
        let reader = Some(*reader).filter(|_| *missing == 0)?;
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

/// Has a damaged value replaced, if another replica can do that. Returns whether it will be.
pub(super) fn repairs(cx: &mut ShardContext<'_>, key: &[u8]) -> bool {
    let mut others = cx.placement().replicas.iter().filter(|r| !r.filling && r.node != cx.view.me);
    let can = others.any(|r| cx.view.is_alive(r.node));
    cx.core.cold.damaged = can.then(|| key.to_vec());
    can
}

/// Whether a request can run without waiting for the disk. If not, its shard gets a turn when it can.
#[inline]
pub(super) fn is_at_hand(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    let mut has_all = true;
    if cx.store.is_tiered() {
        runner.keys(request, &mut |key| has_all &= fetch(cx, key));
    }
    has_all
}

fn fetch(cx: &mut ShardContext<'_>, key: &[u8]) -> bool {
    let hash = cx.store.locate(key);
    if cx.view.shard(hash) != cx.shard {
        return true;
    }
    match cx.store.is_at_hand(hash, key) {
        Ok(true) => true,
        Ok(false) => {
            let reader = (cx.shard, Some(hash));
            if let Some(ticket) = cx.core.cold.ticket_for(reader).filter(|_| cx.core.cold.awaited.len() < MOST_READS) {
                let missing = usize::from(cx.store.ask(hash, key, ticket).is_some());
                cx.core.cold.expect(reader, ticket, missing);
            }
            false
        }
        Err(_) => !repairs(cx, key),
    }
}
