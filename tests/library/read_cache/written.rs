//! A thread keeps the value that it sets, if it also reads the key, and only while the key has that value.

use futures_lite::future::{block_on, poll_once};
use gridkv::{Error, GridKv};

use super::{cache, cached, start};

/// Starts the `calls` while core 0 stands still, among so many others that they share one message. Then awaits them.
fn in_one_message<F: Future<Output = Result<(), Error>>>(db: &GridKv, calls: impl IntoIterator<Item = F>) {
    let ((release, released), (tell, has_begun)) = (std::sync::mpsc::channel::<()>(), std::sync::mpsc::channel());
    let mut stall = Box::pin(db.on_core(0, move |_| async move { (tell.send(()), released.recv()) }));
    assert!(block_on(poll_once(&mut stall)).is_none());
    has_begun.recv().unwrap();
    let mut others: Vec<_> = (0..30).map(|_| Box::pin(db.incr("sum", 1))).collect();
    others.iter_mut().for_each(|call| assert!(block_on(poll_once(call)).is_none()));
    let mut calls: Vec<_> = calls.into_iter().map(Box::pin).collect();
    calls.iter_mut().for_each(|call| assert!(block_on(poll_once(call)).is_none()));
    drop(release);
    // The last first, so that an overwritten value would be the one that stays in the cache.
    calls.into_iter().rev().for_each(|call| block_on(call).unwrap());
}

#[test]
fn a_thread_reads_its_own_write_without_a_hop_until_another_one_writes() {
    let db = start(GridKv::builder());
    cached(&db, "k");
    let misses = cache(&db).misses;
    for number in 0..10 {
        db.set("k", number.to_string()).unwrap();
        assert_eq!(db.get("k").unwrap().unwrap(), number.to_string());
    }
    assert_eq!(cache(&db).misses, misses);
    db.set("k", "mine").unwrap();
    std::thread::scope(|scope| _ = scope.spawn(|| db.set("k", "theirs").unwrap()));
    assert_eq!(db.get("k").unwrap().unwrap(), "theirs");
}

#[test]
fn the_values_of_a_key_that_is_only_written_are_not_kept() {
    let db = start(GridKv::builder());
    cached(&db, "once read");
    for key in ["never read", "once read"] {
        (0..10).for_each(|_| db.set(key, "v").unwrap());
        let misses = cache(&db).misses;
        assert_eq!(db.get(key).unwrap().unwrap(), "v");
        assert_eq!(cache(&db).misses, misses + 1, "{key}");
    }
}

#[test]
fn a_value_that_a_later_request_of_the_same_message_replaces_is_not_kept() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    for key in ["set", "deleted", "retyped", "alone"].repeat(3) {
        cached(&db.blocking(), key);
    }
    let calls = [
        ("missed", None),
        ("set", Some("old")),
        ("deleted", Some("old")),
        ("retyped", Some("")),
        ("alone", Some("own")),
        ("set", Some("new")),
        ("deleted", Some("DEL")),
        ("retyped", Some("DEL")),
        ("retyped", Some("SADD")),
    ];
    let call = async |(key, value): (&str, Option<&str>)| match value {
        None => db.get(key).await.map(drop),
        Some("DEL") => db.delete(key).await.map(drop),
        Some("SADD") => db.command("SADD").args([key, "member"]).await.map(drop),
        Some(value) => db.set(key, value).await,
    };
    in_one_message(&db, calls.map(call));
    let (node, db) = (&db, db.blocking());
    let misses = cache(&db).misses;
    assert_eq!([db.get("set").unwrap().unwrap(), db.get("alone").unwrap().unwrap()], ["new", "own"]);
    assert_eq!(cache(&db).misses, misses);
    assert_eq!(db.get("deleted").unwrap(), None);
    assert!(db.get("retyped").is_err());
    node.command("APPEND").args(["alone", "!"]).wait().unwrap();
    assert_eq!(db.get("alone").unwrap().unwrap(), "own!");
}

#[test]
fn the_writes_of_one_thread_cost_another_one_no_miss() {
    let db = start(GridKv::builder());
    let ((order, orders), (tell, told)) = (std::sync::mpsc::channel::<String>(), std::sync::mpsc::channel());
    std::thread::scope(|scope| {
        scope.spawn(|| orders.into_iter().for_each(|value| tell.send(db.set("k", value)).unwrap()));
        let order = order;
        let misses_after = |value: String| {
            order.send(value.clone()).unwrap();
            told.recv().unwrap().unwrap();
            assert_eq!(db.get("k").unwrap().unwrap(), value);
            cache(&db).misses
        };
        let misses = Vec::from_iter((0..20).map(|number| misses_after(number.to_string())));
        assert_eq!(scope.spawn(|| db.get("k")).join().unwrap().unwrap().unwrap(), "19");
        let all = cache(&db).misses;
        assert!(all <= 2, "after its second miss the key has a copy, also for a new thread: {misses:?}, {all}");
        assert_eq!(misses_after("long".repeat(500)), all + 1);
    });
}
