//! The mark of a long flush on disk.

use super::*;
use crate::database::Database;

#[test]
fn a_flush_mark_outlasts_a_restart() {
    let (dir, flushed) = (Scratch::new(), Database::new(3).unwrap());
    let mut node = Node::open(&dir, 1).unwrap();
    for key in [b"a", b"b", b"c"] {
        node.set(key, b"stays");
        node.set(&flushed.inner(key), b"goes");
    }
    node.keep();
    (0..SHARDS).for_each(|shard| node.cores[0].store.begin_flush(ShardId(shard), flushed, NOW));
    node.keep();
    drop(node);

    let store = &mut Node::open(&dir, 1).unwrap().cores[0].store;
    store.finish_flushes(NOW).unwrap();
    assert_eq!([Database::FIRST, flushed].map(|database| store.count(database).keys), [3, 0]);
}
