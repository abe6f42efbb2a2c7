//! When a primary deletes the next slice of a shard with a flush mark. Each slice is a record, like expiry.
//!
//! A core works on one shard at a time, so the first shards serve the database again long before the last. A shard
//! that cannot go on leaves the list, and the next tick puts it back. A new primary finds its marks in the same way.
//!
//! Not here: the mark and the slices (`store/flushing.rs` of the engine), and the requests that wait (`steps`).

use super::LogShards;
use super::turns::LentDriver;
use crate::log::api::RequestRunner;

/// With so many uncommitted bytes on its core, a shard waits for the commit of its last slice. The records of clients
/// would otherwise queue behind those of the flush.
const MOST_TAIL_BYTES: usize = 1 << 20;

impl LogShards {
    /// Runs one slice.
    #[cold]
    pub(super) fn continue_flushes(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        while let Some(shard) = self.core.locks.flushing.pop_first() {
            let has_room =
                self.core.usage.tail_bytes < MOST_TAIL_BYTES || driver.store.recorder().undo_bytes(shard) == 0;
            if has_room && driver.store.continue_flush(shard, driver.now.wall) {
                match driver.store.flushed_database(shard) {
                    Some(_) => _ = self.core.locks.flushing.insert(shard),
                    None => self.core.unfinished.push(shard),
                }
                return self.record_upkeep(driver);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::database::Database;
    use gridkv_engine::evict::EvictionPolicy;

    use super::super::read_tests::{Key, begin};
    use crate::ids::NodeNo;
    use crate::log::RequestKind;
    use crate::log::testing::TrioWorld;
    use crate::quorum::Level;

    /// The primary finds the mark only at its next tick, as a new one would.
    #[test]
    fn a_marked_database_shows_no_old_key_and_loses_no_new_one_while_others_are_served() {
        let world = &mut TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let key = |number: u32| -> Key { format!("{{a}}{number:05}").as_bytes().try_into().unwrap() };
        let other: Key = Database::new(1).unwrap().inner(b"{a}one")[..].try_into().unwrap();
        let (log, store) = &world.nodes[0];
        let shard = log.view().shard(store.locate(&other));
        let NodeNo(primary) = log.view().map.placement(shard).primary;
        let (write, read) = ((RequestKind::Blind, Level::Quorum), (RequestKind::Read, Level::Quorum));
        for number in 0..10_000 {
            begin(world, 0, write, &key(number));
            world.run((number % 100 == 0).into(), 0);
        }
        world.run(100, 0);
        world.nodes[usize::from(primary) - 1].1.begin_flush(shard, Database::FIRST, world.now.wall);
        world.run(3, 0);

        world.runner.ended = 0;
        begin(world, 0, write, &other);
        (0..3).for_each(|node| begin(world, node, read, &key(node as u32)));
        begin(world, 1, write, &key(7));
        world.run(6, 0);
        assert_eq!(world.runner.ended, 1, "only the other database is served");
        world.run(1000, 0);
        assert_eq!((world.runner.ended, world.runner.refused, world.runner.found), (5, 0, 0));
        for (_, store) in &mut world.nodes {
            assert_eq!((store.len(), store.flushed_database(shard)), (2, None));
        }
    }
}
