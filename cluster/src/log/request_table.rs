//! The requests that a core has begun and not ended: one slot for each, which its id names.
//!
//! The low bits of an id are the number of its slot. Ids only have to rise, so one whose slot is taken is left out, and
//! a slow request holds up no other. The writes of each shard are linked in their order, and so are its reads, and
//! its steps of transactions.
//!
//! Invariant: at most half of the slots are taken.
//!
//! Not here: the course of a request (`request`).

use gridkv_engine::hash::ShardId;

use super::api::RequestKind;
use super::context::prefetch_whole;
use super::origins::{OF_STEP, is_step};
use super::read_chain::ChainEnds;
use super::request::OwnRequest;

/// The slots of an idle core.
const LEAST_SLOTS: usize = 64;
/// The lists of a shard.
pub(super) const LISTS: usize = 3;

#[derive(Clone, Debug)]
struct RequestSlot {
    request: OwnRequest,
    /// The ids of its neighbours in its list; 0 at an end.
    previous: u64,
    next: u64,
    list: u32,
}

/// The ids at the ends of a list; 0 if it is empty.
#[derive(Clone, Copy, Debug, Default)]
struct ListEnds {
    first: u64,
    last: u64,
}

#[derive(Clone, Debug)]
pub(super) struct RequestTable {
    /// Their number is a power of two.
    slots: Vec<Option<RequestSlot>>,
    first_shard: u16,
    /// For each shard, its writes, its reads and its steps.
    lists: Vec<ListEnds>,
    /// For each shard, the id of the last write that has begun.
    last_writes: Vec<u64>,
    pub(super) last_id: u64,
    pub(super) chain_ends: ChainEnds,
    len: usize,
    bytes: usize,
    /// The most requests at once since [`RequestTable::rest`].
    peak: usize,
}

impl RequestTable {
    pub(super) fn new(shards: &std::ops::Range<u16>) -> RequestTable {
        let (slots, lists) = (vec![None; LEAST_SLOTS], vec![ListEnds::default(); LISTS * shards.len()]);
        let last_writes = vec![0; shards.len()];
        RequestTable {
            slots,
            first_shard: shards.start,
            lists,
            last_writes,
            last_id: 0,
            chain_ends: ChainEnds::new(),
            len: 0,
            bytes: 0,
            peak: 0,
        }
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The bytes of all requests.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    #[inline]
    fn place(&self, id: u64) -> usize {
        id as usize & (self.slots.len() - 1)
    }

    #[inline]
    fn slot(&self, id: u64) -> Option<&RequestSlot> {
        self.slots[self.place(id)].as_ref().filter(|slot| slot.request.id == id)
    }

    #[inline]
    fn slot_mut(&mut self, id: u64) -> Option<&mut RequestSlot> {
        let place = self.place(id);
        self.slots[place].as_mut().filter(|slot| slot.request.id == id)
    }

    #[inline]
    pub(super) fn prefetch(&self, id: u64) {
        prefetch_whole(&self.slots[self.place(id)]);
    }

    #[inline]
    pub(super) fn get(&self, id: u64) -> Option<&OwnRequest> {
        self.slot(id).map(|slot| &slot.request)
    }

    #[inline]
    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut OwnRequest> {
        self.slot_mut(id).map(|slot| &mut slot.request)
    }

    /// The ids of a shard's oldest write, read and step; 0 if there is none.
    #[inline]
    pub(super) fn oldest(&self, shard: ShardId) -> [u64; LISTS] {
        self.lists.as_chunks::<LISTS>().0[usize::from(shard.0 - self.first_shard)].map(|list| list.first)
    }

    /// The id of a shard's newest read; 0 if there is none.
    pub(super) fn newest_read(&self, shard: ShardId) -> u64 {
        self.lists[LISTS * usize::from(shard.0 - self.first_shard) + 1].last
    }

    /// The id of the next request in the same list; 0 if there is none.
    #[inline]
    pub(super) fn next(&self, id: u64) -> u64 {
        self.slot(id).map_or(0, |slot| slot.next)
    }

    /// The request before this one in the same list.
    #[inline]
    pub(super) fn previous(&self, id: u64) -> Option<&OwnRequest> {
        self.get(Some(self.slot(id)?.previous).filter(|&id| id > 0)?)
    }

    /// The id of the last request of a shard that may have changed it; 0 if there was none.
    pub(super) fn last_write(&self, shard: ShardId) -> u64 {
        self.last_writes[usize::from(shard.0 - self.first_shard)]
    }

    /// This incarnation has ended, and with it the meaning of its ids.
    pub(super) fn on_incarnation_over(&mut self, shard: ShardId) {
        self.last_writes[usize::from(shard.0 - self.first_shard)] = self.last_write(shard).min(1);
        self.for_each(shard, OwnRequest::on_incarnation_over);
    }

    /// Calls `each` with the requests of a shard.
    pub(super) fn for_each(&mut self, shard: ShardId, mut each: impl FnMut(&mut OwnRequest)) {
        for mut id in self.oldest(shard) {
            while let Some(slot) = self.slot_mut(id) {
                each(&mut slot.request);
                id = slot.next;
            }
        }
    }

    /// Adds the request that `make` makes for an id, or for that id with [`OF_STEP`]. Returns its id.
    #[inline]
    pub(super) fn add(&mut self, shard: ShardId, make: impl FnOnce(u64) -> OwnRequest) -> u64 {
        self.len += 1;
        self.peak = self.peak.max(self.len);
        if 2 * self.len > self.slots.len() {
            self.grow();
        }
        self.last_id += 1;
        while self.slots[self.place(self.last_id)].is_some() {
            self.last_id += 1;
        }
        let (request, place) = (make(self.last_id), self.place(self.last_id));
        let (id, is_read) = (request.id, request.kind == RequestKind::Read);
        let list = LISTS as u32 * u32::from(shard.0 - self.first_shard) + if is_step(id) { 2 } else { is_read.into() };
        let previous = std::mem::replace(&mut self.lists[list as usize].last, id);
        if request.kind.may_change() {
            self.last_writes[usize::from(shard.0 - self.first_shard)] = id & !OF_STEP;
        }
        self.bytes += request.bytes.len();
        self.slots[place] = Some(RequestSlot { request, previous, next: 0, list });
        match previous {
            0 => self.lists[list as usize].first = id,
            _ => self.slot_mut(previous).expect("a list has only requests").next = id,
        }
        id
    }

    /// Frees the slot of a request. Returns its two buffers.
    #[inline(always)]
    pub(super) fn remove(&mut self, id: u64) -> [Vec<u8>; 2] {
        let place = self.place(id);
        let RequestSlot { request, previous, next, list } = self.slots[place].take().expect("a request ends once");
        match previous {
            0 => self.lists[list as usize].first = next,
            _ => self.slot_mut(previous).expect("a list has only requests").next = next,
        }
        match next {
            0 => self.lists[list as usize].last = previous,
            _ => self.slot_mut(next).expect("a list has only requests").previous = previous,
        }
        (self.len, self.bytes) = (self.len - 1, self.bytes - request.bytes.len());
        [request.bytes, request.reply]
    }

    /// Ids that differ in their low bits also differ in one more.
    #[cold]
    fn grow(&mut self) {
        let more = vec![None; 2 * self.slots.len()];
        for slot in std::mem::replace(&mut self.slots, more).into_iter().flatten() {
            let place = self.place(slot.request.id);
            self.slots[place] = Some(slot);
        }
    }

    /// Halves the slots if few were needed since the last call, and no two requests would get the same.
    pub(super) fn rest(&mut self) {
        let half = self.slots.len() / 2;
        if std::mem::replace(&mut self.peak, self.len) > half / 4 || half < LEAST_SLOTS {
            return;
        }
        let (low, high) = self.slots.split_at_mut(half);
        if low.iter().zip(&*high).all(|(low, high)| low.is_none() || high.is_none()) {
            low.iter_mut().zip(high).filter(|(_, high)| high.is_some()).for_each(|(low, high)| *low = high.take());
            self.slots.truncate(half);
            self.slots.shrink_to_fit();
        }
    }

    pub(super) fn invariants(&self) {
        let mut linked = 0;
        for (list, ends) in (0..).zip(&self.lists) {
            let (mut previous, mut id) = (0, ends.first);
            while let Some(slot) = self.slot(id) {
                assert_eq!((slot.previous, slot.list), (previous, list), "a request knows its place");
                (previous, id, linked) = (id, slot.next, linked + 1);
            }
            assert_eq!((id, ends.last), (0, previous), "a list has only requests");
        }
        assert!(
            linked == self.len && 2 * self.len <= self.slots.len(),
            "each request is in a list, and slots are free"
        );
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::hash::KeyHash;

    use super::*;
    use crate::log::LogRequest;
    use crate::quorum::Level;

    fn add(table: &mut RequestTable, shard: u16, kind: RequestKind) -> u64 {
        let request = LogRequest { token: 0, hash: KeyHash(0), kind, level: Level::Quorum, bytes: &[] };
        table.add(ShardId(shard), |id| OwnRequest::new(id, &request, vec![0; 3], 0))
    }

    #[test]
    fn a_slow_request_keeps_one_slot_however_many_pass_it() {
        let mut table = RequestTable::new(&(4..6));
        let mut last = add(&mut table, 4, RequestKind::Blind);
        let slow = last;
        for _ in 0..1000 {
            let id = add(&mut table, 4, RequestKind::Blind);
            assert!(id > std::mem::replace(&mut last, id) && table.previous(id).unwrap().id == slow);
            table.remove(id);
            assert!(table.get(id).is_none());
        }
        assert_eq!((table.slots.len(), table.oldest(ShardId(4)), table.bytes()), (LEAST_SLOTS, [slow, 0, 0], 3));
    }

    #[test]
    fn the_order_outlasts_growing_and_shrinking() {
        let mut table = RequestTable::new(&(4..6));
        let kinds = [RequestKind::Blind, RequestKind::Read, RequestKind::Conditional];
        let ids: Vec<u64> = (0..3000).map(|at| add(&mut table, 4 + at as u16 % 2, kinds[at % 3])).collect();
        ids.iter().filter(|&&id| id > 12 && id != 2995).for_each(|&id| drop(table.remove(id)));
        (0..10).for_each(|_| table.rest());
        table.invariants();
        let mut left = Vec::new();
        table.for_each(ShardId(4), |request| left.push(request.id));
        assert_eq!((left, table.slots.len()), (vec![1, 3, 7, 9, 2995, 5, 11], LEAST_SLOTS));
    }
}
