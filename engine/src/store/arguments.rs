//! The memory that a store prepares, in slices, for requests with very many arguments. They wait for it, and run at
//! once if there is no room. All such requests of a core share it.
//!
//! ```text
//!   Kept ── a request lacks some ──▶ Touching ──▶ Ready ── a request asks ──▶ Given ── the next step ──▶ Kept
//! ```
//!
//! Not here: the memory itself (`buffer/table.rs`), and long values (`copies.rs`).

use super::copies::{KEPT_MS, PATIENCE_MS};
use super::{ResultRoom, Store};
use crate::Millis;
use crate::buffer::{ArgumentMemory, ArgumentNeed};
use crate::hash::ShardId;

#[derive(Debug)]
enum ArgumentsStage {
    Touching(ArgumentMemory),
    /// Each request that asks may run, whatever it finds. So none waits for ever while others use the memory up.
    Ready,
    Given,
    Kept,
}

/// See the file's head.
#[derive(Debug)]
pub(super) struct ArgumentsAhead {
    stage: ArgumentsStage,
    /// When the stage has begun, or a request has last asked; `None` until the next step.
    since: Option<Millis>,
    room: ResultRoom,
}

impl ArgumentsAhead {
    pub(super) fn is_touching(&self) -> bool {
        matches!(self.stage, ArgumentsStage::Touching(_))
    }
}

impl Drop for ArgumentsAhead {
    fn drop(&mut self) {
        ArgumentMemory::free_kept();
    }
}

impl Store {
    /// Whether a request with so many arguments may go on; then let it in this turn. If not, the work has begun, and
    /// [`Store::take_unblocked`] will name that shard.
    #[doc(hidden)]
    pub fn prepare_arguments(&mut self, shard: Option<ShardId>, need: ArgumentNeed) -> bool {
        // It must leave room for the result, which is worth more.
        let (is_roomy, room) =
            (self.result_room().hold(4 * need.bytes + need.memory_bytes()).is_ok(), self.result_room());
        let ahead =
            self.arguments.get_or_insert_with(|| ArgumentsAhead { stage: ArgumentsStage::Kept, since: None, room });
        match ahead.stage {
            ArgumentsStage::Touching(_) => {}
            ArgumentsStage::Ready | ArgumentsStage::Given => (ahead.stage, ahead.since) = (ArgumentsStage::Given, None),
            ArgumentsStage::Kept => {
                let has_room = is_roomy && ahead.room.hold(need.memory_bytes()).is_ok();
                let missing = has_room.then(|| ArgumentMemory::missing(need)).flatten();
                (ahead.stage, ahead.since) = (missing.map_or(ArgumentsStage::Kept, ArgumentsStage::Touching), None);
            }
        }
        let waits = ahead.is_touching();
        shard.filter(|_| waits).into_iter().for_each(|shard| self.note_waiting(shard));
        !waits
    }

    /// Touches a slice, or frees memory that is not wanted. Returns whether it has worked, and whether a request may go
    /// on now.
    pub(super) fn step_arguments(&mut self, now: Millis) -> (bool, bool) {
        let Some(ahead) = &mut self.arguments else { return (false, false) };
        let age = now.abs_diff(*ahead.since.get_or_insert(now));
        match &mut ahead.stage {
            ArgumentsStage::Touching(memory) => {
                let is_ready = age > PATIENCE_MS || memory.touch_slice();
                if is_ready {
                    std::mem::take(memory).keep();
                    (ahead.stage, ahead.since) = (ArgumentsStage::Ready, None);
                }
                return (true, is_ready);
            }
            ArgumentsStage::Given => ahead.stage = ArgumentsStage::Kept,
            _ if age > KEPT_MS => self.arguments = None,
            _ => {}
        }
        (false, false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::buffer::{ArgumentTable, LONG, LONG_TABLE, SLICE, reserve};
    use crate::store::StoreConfig;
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
        reserve(&mut Vec::new(), NEED.bytes);
        assert!(store.prepare_arguments(None, NEED), "another request of the same turn goes on without a buffer");
        store.step_prepared(1);
        assert_eq!(steps_until_ready(store), NEED.bytes / SLICE + 2, "only the buffer is made again");
        assert_eq!(ArgumentTable::for_count(NEED.count).capacity(), NEED.count);
        [1, 1, 2 + KEPT_MS].into_iter().for_each(|now| _ = store.step_prepared(now));
        store.take_unblocked();
        assert!(!store.is_preparing() && ArgumentTable::for_count(NEED.count).capacity() == 0);
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn a_full_store_lets_the_request_run_at_once() {
        let store = &mut store(StoreConfig { max_memory: LONG as u64, ..StoreConfig::default() });
        store.join_pool(&Default::default(), 1);
        assert!(store.prepare_arguments(None, NEED));
    }
}
