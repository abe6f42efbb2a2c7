//! Rules of `together` that change while an embedded node serves.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

use futures_lite::StreamExt;
use futures_lite::future::block_on;
use gridkv::{ChangeCursor, CoreHandle, Error, FeedState, GridKv};

use crate::support::{RaiseOnDrop, until};

/// Each changes the rules of all keys of the workload, and leaves others than the one before.
const ORDERS: [&str; 5] = ["ADD q:", "ADD db:0 db:1", "REMOVE q: db:0", "ADD q:*:", "REMOVE q:*: db:1"];

fn embedded() -> GridKv {
    let mut config =
        gridkv::Config { oversubscribe: true, pinned: false, listen: None, http: None, ..Default::default() };
    config.shards = gridkv::Config::shard_count(32).unwrap();
    gridkv::Builder::from_config(config).cores("2").unwrap().start().unwrap()
}

fn change_embedded(db: &GridKv, order: &str) {
    let run = |order: &str| db.command("CLUSTER").args(["GRIDKV", "TOGETHER"]).args(order.split(' ')).wait().unwrap();
    run(order);
    until("all keys have moved", || (run("PROGRESS").as_bytes() == Some(br#"{"moving":null}"#)).then_some(()));
}

/// Adds to each counter that its core owns, in place. Returns how often.
async fn count_in_place(core: CoreHandle, is_over: &AtomicBool) -> u64 {
    let mut added = 0;
    while !is_over.load(Ordering::Relaxed) {
        for key in (0..20).map(|n| format!("q:{n}:count")) {
            let count = core.read(&key, |value| u64::from_le_bytes(value.try_into().unwrap()));
            match count.and_then(|count| core.write(&key, (count.expect("it is never missing") + 1).to_le_bytes())) {
                Ok(()) => added += 1,
                Err(error) => assert!(matches!(error, Error::NotOwned { .. }), "{error}"),
            }
        }
        core.sleep(std::time::Duration::from_millis(1)).await;
    }
    added
}

#[test]
fn an_application_and_its_mirror_miss_nothing_while_rules_change() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let (db, mirror) = (embedded(), embedded().blocking());
    (0..20).for_each(|n| db.blocking().set(format!("q:{n}:count"), [0; 8]).unwrap());
    let mut changes = db.blocking().changes(ChangeCursor::start());
    let mut follow =
        || changes.next().map(|batch| batch.unwrap()).inspect(|batch| mirror.apply(&batch.changes).unwrap());
    let added: u64 = std::thread::scope(|scope| {
        let _end = RaiseOnDrop(&IS_OVER);
        let counters = scope.spawn(|| block_on(db.on_each_core(|core| count_in_place(core, &IS_OVER))).unwrap());
        scope.spawn(|| {
            let _end = RaiseOnDrop(&IS_OVER);
            for round in (1..).take_while(|_| !IS_OVER.load(Ordering::Relaxed)) {
                assert_eq!(block_on(db.incr_with_ttl("q:other:n", 1, crate::support::PATIENCE * 9)), Ok(round));
                assert_eq!(
                    block_on(db.get_many(&Vec::from_iter((0..20).map(|n| format!("q:{n}:count"))))).unwrap().found(),
                    20
                );
                let keys: BTreeSet<_> = block_on(db.scan_keys("q:").map(Result::unwrap).collect());
                assert_eq!(keys.len(), 21);
            }
        });
        for order in ORDERS {
            follow();
            change_embedded(&db, order);
        }
        IS_OVER.store(true, Ordering::Relaxed);
        counters.join().unwrap().into_iter().sum()
    });
    db.blocking().set("last", "").unwrap();
    until("the mirror is current", || follow().filter(|batch| batch.state == FeedState::Current));
    for db in [&db.blocking(), &mirror] {
        let count = |n| u64::from_le_bytes(db.get(format!("q:{n}:count")).unwrap().unwrap()[..].try_into().unwrap());
        assert_eq!((0..20).map(count).sum::<u64>(), added);
    }
}

/// Each write in place makes a transaction that has read its key begin again, and this task leaves no gap for one.
#[test]
fn a_task_that_keeps_writing_in_place_starves_neither_a_command_nor_a_move() {
    static IS_OVER: AtomicBool = AtomicBool::new(false);
    let db = embedded();
    db.blocking().set("q:hot", [0; 8]).unwrap();
    let write = async |core: CoreHandle| {
        let mut written = 0u64;
        while !IS_OVER.load(Ordering::Relaxed) {
            if let Ok(count) = core.read("q:hot", |value| u64::from_le_bytes(value.try_into().unwrap())) {
                written += u64::from(core.write("q:hot", (count.unwrap() + 1).to_le_bytes()).is_ok());
            }
            core.yield_now().await;
        }
        written
    };
    let written: u64 = std::thread::scope(|scope| {
        let _end = RaiseOnDrop(&IS_OVER);
        let writers = scope.spawn(|| block_on(db.on_each_core(write)).unwrap());
        until("the task writes", || db.blocking().get("q:hot").unwrap().filter(|value| value[..] != [0; 8]));
        let db = &db;
        let copy = move |n| db.command("COPY").args(["q:hot", &format!("copy:{n}")]).wait().unwrap();
        let copying = scope.spawn(move || (0..20).map(copy).count());
        until("all copies are made", || copying.is_finished().then_some(()));
        change_embedded(db, "ADD q:");
        IS_OVER.store(true, Ordering::Relaxed);
        writers.join().unwrap().into_iter().sum()
    });
    assert_eq!(db.blocking().get("q:hot").unwrap().unwrap()[..], written.to_le_bytes());
    assert!((0..20).all(|n| db.blocking().get(format!("copy:{n}")).unwrap().is_some()));
}
