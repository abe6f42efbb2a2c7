//! The waiting calls of the crate.

use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use gridkv::collections::{CollectionCall, StreamId};
use gridkv::{Error, GridKv};

use crate::support::{cpus, until};

const EVER: Duration = Duration::MAX;

fn node() -> GridKv {
    GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().start().unwrap()
}

fn begun<T>(mut call: CollectionCall<T>) -> CollectionCall<T> {
    assert!(block_on(poll_once(&mut call)).is_none());
    call
}

#[test]
fn calls_wait_for_an_element_for_their_timeout_or_for_the_end_of_the_node() {
    let db = node();
    let (list, set, stream) = (db.list("a").json::<u8>(), db.sorted_set("b"), db.stream("c"));
    assert_eq!(list.pop_back_wait(Duration::ZERO).wait().unwrap(), None);
    stream.group("g").create(StreamId::ZERO).wait().unwrap();
    let (item, member) = (begun(list.pop_front_wait(EVER)), begun(set.pop_max_wait(EVER)));
    let reads = [stream.read_wait(StreamId::ZERO, 9, EVER), stream.group("g").read_wait("me", 9, EVER)].map(begun);
    list.push_back(&7).wait().unwrap();
    set.add_many([("x", 1.0), ("y", 2.5)]).wait().unwrap();
    let id = stream.add([("f", "v")]).wait().unwrap();
    assert_eq!((item.wait().unwrap(), member.wait().unwrap()), (Some(7), Some(("y".into(), 2.5))));
    assert_eq!(reads.map(|read| read.wait().unwrap()[0].id), [id; 2]);
    assert!(stream.read_wait(id, 9, Duration::ZERO).wait().unwrap().is_empty());
    let last = begun(list.pop_front_wait(EVER));
    block_on(db.close()).unwrap();
    assert!(matches!(last.wait(), Err(Error::Closed)));
}

#[test]
fn a_pop_that_is_dropped_loses_nothing() {
    let db = node();
    let (list, set) = (db.list("a"), db.sorted_set("b"));
    let until_both_have = |len| {
        until("both have that length", || {
            ([list.len(), set.len()].map(|it| it.wait().unwrap()) == [len; 2]).then_some(())
        })
    };
    drop(begun(list.pop_front_wait(EVER)));
    let pops = (begun(list.pop_front_wait(EVER)), begun(set.pop_min_wait(EVER)));
    list.extend(["x", "y"]).wait().unwrap();
    set.add_many([("x", 0.1), ("y", 2.0)]).wait().unwrap();
    until_both_have(1);
    drop(pops);
    until_both_have(2);
    assert_eq!(list.pop_front().wait().unwrap(), Some("x".into()));
    assert_eq!(set.pop_min().wait().unwrap(), Some(("x".into(), 0.1)));
}
