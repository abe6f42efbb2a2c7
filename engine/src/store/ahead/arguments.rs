//! The memory that a store prepares, in slices, for requests with very many arguments, and for the copy of long ones
//! that a computation gets. They wait for it, and run at once if there is no room. All requests of a core share it.
//!
//! Not here: the memory itself (`buffer/table.rs`), and long values (`copies.rs`).

use super::{AheadClock, AheadStage, WorkAhead};
use crate::Millis;
use crate::buffer::{ArgumentMemory, ArgumentNeed, KeptTables, LONG, reserve};
use crate::hash::ShardId;
use crate::store::{ResultRoom, Store};

#[derive(Debug)]
pub(super) struct ArgumentsAhead {
    pub(super) clock: AheadClock,
    pub(super) memory: ArgumentMemory,
    room: ResultRoom,
}

impl Store {
    /// Whether a request with so many arguments may go on; then let it in this turn. If not, the work has begun, and
    /// [`Store::take_unblocked`] will name that shard.
    pub fn prepare_arguments(&mut self, shard: Option<ShardId>, need: ArgumentNeed) -> bool {
        // It must leave room for the result, which is worth more.
        let (is_roomy, room) =
            (self.result_room().hold(4 * need.bytes + need.memory_bytes()).is_ok(), self.result_room());
        let (clock, memory) = (AheadClock { stage: AheadStage::Kept, since: None }, ArgumentMemory::default());
        let ahead = self.ahead.arguments.get_or_insert_with(|| ArgumentsAhead { clock, memory, room });
        match ahead.clock.stage {
            AheadStage::Working => {}
            AheadStage::Ready | AheadStage::Given => ahead.clock.enter(AheadStage::Given, None),
            AheadStage::Kept => {
                let has_room = is_roomy && ahead.room.hold(need.memory_bytes()).is_ok();
                let lacks = has_room && ahead.memory.add_missing(need, &self.ahead.tables);
                ahead.clock.enter(if lacks { AheadStage::Working } else { AheadStage::Kept }, None);
            }
        }
        let waits = ahead.clock.is_working();
        shard.filter(|_| waits).into_iter().for_each(|shard| self.ahead.note_waiting(shard));
        !waits
    }

    #[inline]
    pub fn kept_tables(&self) -> &KeptTables {
        &self.ahead.tables
    }

    /// Makes room for a copy of a request or its arguments, with the pages that were touched for it.
    #[inline]
    pub fn reserve_request(&mut self, buffer: &mut Vec<u8>, len: usize) {
        if len >= LONG && buffer.capacity() - buffer.len() < len {
            match self.ahead.arguments.as_mut().and_then(|it| it.memory.take_buffer(buffer.len() + len)) {
                Some(ready) => {
                    let before = std::mem::replace(buffer, ready);
                    buffer.extend(before);
                }
                None => self.ahead.ready.supply(buffer, len),
            }
        }
        reserve(buffer, len);
    }
}

impl WorkAhead {
    /// Touches a slice, or frees memory that is not wanted. Returns whether it has worked.
    pub(super) fn step_arguments(&mut self, now: Millis) -> bool {
        self.arguments.take_if(|ahead| ahead.clock.is_unwanted(now)).inspect(|_| self.tables.free());
        let Some(ArgumentsAhead { clock, memory, .. }) = &mut self.arguments else { return false };
        let is_working = clock.is_working();
        if is_working && (clock.is_late(now) || memory.touch_slice()) {
            memory.give_tables(&self.tables);
            clock.enter(AheadStage::Ready, None);
            self.has_news = true;
        } else if clock.stage == AheadStage::Given {
            clock.stage = AheadStage::Kept;
        }
        is_working
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::{LONG_TABLE, SLICE};
    use crate::store::StoreConfig;
    use crate::store::ahead::KEPT_MS;
    use crate::store::testing::store;

    const NEED: ArgumentNeed = ArgumentNeed { count: 4 * LONG_TABLE, tables: 1, bytes: 2 * LONG };

    fn steps_until_ready(store: &mut Store) -> usize {
        let is_ready = |_: &usize| store.prepare_arguments(Some(ShardId(3)), NEED) || !store.step_prepared(1);
        (0..).find(is_ready).unwrap()
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn the_memory_is_touched_in_slices_kept_for_the_next_turn_and_freed_when_nobody_asks() {
        let store = &mut store(StoreConfig::default());
        assert_eq!(steps_until_ready(store), NEED.memory_bytes() / SLICE + 2);
        assert_eq!(store.take_unblocked(), [ShardId(3)]);
        store.reserve_request(&mut Vec::new(), NEED.bytes);
        assert!(store.prepare_arguments(None, NEED), "another request of the same turn goes on without a buffer");
        store.step_prepared(1);
        assert_eq!(steps_until_ready(store), NEED.bytes / SLICE + 2, "only the buffer is made again");
        assert_eq!(store.kept_tables().lend(NEED.count).capacity(), NEED.count);
        [1, 1, 2 + KEPT_MS].into_iter().for_each(|now| _ = store.step_prepared(now));
        store.take_unblocked();
        assert!(!store.is_preparing() && store.kept_tables().lend(NEED.count).capacity() == 0);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_full_store_lets_the_request_run_at_once() {
        let store = &mut store(StoreConfig { max_memory: LONG as u64, ..StoreConfig::default() });
        store.join_pool(&Default::default(), 1);
        assert!(store.prepare_arguments(None, NEED));
    }
}
