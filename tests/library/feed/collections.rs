//! A mirror of all five types, through `changes` and `apply`.

use gridkv::{Change, ChangeCursor, FeedState, GridKv};

use super::embedded::{builder, cluster_with};
use crate::support::collections::{edit, elements, fill, names, read};
use crate::support::resp::Client;
use crate::support::until;

/// Applies each batch, forgets its cursor, and reads from the same place again, after `between`. Returns the resets.
fn follow_twice(source: &GridKv, mirror: &GridKv, cursor: &mut ChangeCursor, mut between: impl FnMut()) -> usize {
    let mut resets = 0;
    loop {
        let [_, batch] = [(); 2].map(|()| {
            between();
            let batch = until("a batch is read", || source.blocking().changes(cursor.clone()).next()?.ok());
            until("it is applied", || mirror.blocking().apply(&batch.changes).inspect_err(|it| eprintln!("{it}")).ok());
            batch
        });
        resets += batch.changes.iter().filter(|change| matches!(change, Change::Reset { .. })).count();
        *cursor = batch.cursor;
        if batch.state == FeedState::Current {
            return resets;
        }
    }
}

#[test]
fn a_mirror_stays_equal_over_repeated_batches_resets_and_a_lost_node() {
    let alone = || vec![builder("2").backlog_size(256 << 10).start().unwrap()];
    for (source, mirror) in [(cluster_with(32, 256 << 10), alone()), (alone(), cluster_with(32, 16 << 20))] {
        let [mut from, mut to] = [&source, &mirror].map(|nodes| Client::connect(nodes[0].resp_addr().unwrap()));
        let (mut cursor, mut seed) = (ChangeCursor::start(), 2);
        for round in 0..5 {
            match round {
                0 | 2 => fill(&mut from, 1000),
                3 => source.iter().skip(2).chain(mirror.get(2)).for_each(|node| node.blocking().close().unwrap()),
                _ => {}
            }
            let resets = follow_twice(&source[0], &mirror[0], &mut cursor, || edit(&mut from, &mut seed, 100));
            assert!(round != 2 || resets > 0);
            for (kind, key) in names() {
                let [here, there] = [&mut from, &mut to]
                    .map(|client| (elements(client, kind, &key), read(client, &format!("PEXPIRETIME {key}"))));
                assert!(here == there, "{key} in round {round}");
            }
        }
    }
}

#[test]
fn a_batch_that_prolongs_a_large_collection_may_be_applied_again_after_its_first_expiry() {
    let [source, mirror] = [(); 2].map(|()| builder("1").start().unwrap());
    let [mut from, mut to] = [&source, &mirror].map(|node| Client::connect(node.resp_addr().unwrap()));
    let fields = String::from_iter((0..300).map(|field| format!(" {field} v")));
    let mut cursor = ChangeCursor::start();
    read(&mut from, &format!("HSET h{fields}"));
    follow_twice(&source, &mirror, &mut cursor, || {});
    for line in ["MULTI", "PEXPIRE h 200", "HSET h new v", "PERSIST h", "SET clock v PX 200", "EXEC"] {
        read(&mut from, line);
    }
    until("the first expiry is over", || (read(&mut from, "EXISTS clock").integer() == 0).then_some(()));
    follow_twice(&source, &mirror, &mut cursor, || {});
    assert_eq!(["HLEN h", "TTL h"].map(|line| read(&mut to, line).integer()), [301, -1]);
}
