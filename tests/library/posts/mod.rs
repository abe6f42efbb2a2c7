//! A posted write differs from one that waits for its core only in its speed.

mod history;
mod model;

use std::sync::Barrier;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use gridkv::config::Fsync;
use gridkv::metrics::{CoreMetrics, ShutReason, render_prometheus};
use gridkv::{Blocking, Builder, Error, EvictionPolicy, GridKv, SetOptions};

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{RaiseOnDrop, Scratch, until};

const HOUR: Duration = Duration::from_secs(3600);

fn one_core() -> Builder {
    GridKv::builder().cores("1").unwrap()
}

fn total(db: &Blocking) -> CoreMetrics {
    db.stats().unwrap().total()
}

/// Writes until the core is open for this thread.
fn warm_up(db: &Blocking) {
    let before = total(db).posted;
    until("writes are posted", || {
        (0..200).for_each(|_| db.set("warm", "up").unwrap());
        (total(db).posted > before).then_some(())
    });
}

/// A seeded call on one of a few keys. Returns all that it shows.
fn any_call(db: &Blocking, draw: u64) -> String {
    let long = "l".repeat(300);
    let values = ["7", "-3", "text", "", "007", "9223372036854775807", &long];
    let (key, value) = (format!("k{}", draw % 5), values[(draw >> 8) as usize % values.len()]);
    let (by, plain) = ([1, -4, i64::MAX, i64::MIN, 2, 3][(draw >> 16) as usize % 6], SetOptions::new());
    let options = [plain.nx(), plain.xx(), plain.ttl(HOUR), plain.keep_ttl(), plain.xx().ttl(2 * HOUR), plain.get()];
    match (draw >> 24) % 24 {
        0 | 1 => format!("{:?}", db.set(key, value)),
        2..=7 => format!("{:?}", db.set_with(key, value, options[(draw >> 32) as usize % options.len()])),
        8 | 9 => format!("{:?}", db.delete(key)),
        10 | 11 => format!("{:?}", db.incr(key, by)),
        12 => format!("{:?}", db.decr(key, by)),
        13 | 14 => format!("{:?}", db.incr_with_ttl(key, by, 3 * HOUR)),
        15 | 16 => format!("{:?}", db.compare_and_set(key, values[(draw >> 32) as usize % 4], value)),
        17 => format!("{:?}", db.compare_and_delete(key, value)),
        18 if draw >> 32 & 7 == 0 => format!("{:?}", db.list(key).push_back("item").wait()),
        18 | 19 => format!("{:?}", db.ttl(key).map(|ttl| ttl.left().map(|left| (left.as_secs() + 1800) / 3600))),
        20 => format!("{:?}", db.exists(key)),
        _ => format!("{:?}", db.get(key)),
    }
}

#[test]
fn results_errors_lifetimes_and_statistics_are_those_of_writes_that_wait() {
    let [posting, waiting] = [one_core(), one_core().read_cache(0)].map(|it| it.start().unwrap().blocking());
    let draws = || (0..10_000u64).map(|n| xxhash_rust::xxh3::xxh3_64(&n.to_le_bytes()));
    let [posted, waited] = [&posting, &waiting].map(|db| Vec::from_iter(draws().map(|draw| any_call(db, draw))));
    posted.iter().zip(&waited).enumerate().for_each(|(nth, (posted, waited))| assert_eq!(posted, waited, "{nth}"));
    let counts = |db| {
        let total = total(db);
        let calls = Vec::from_iter(total.commands().map(|(spec, called)| (spec.name, called.calls, called.failed)));
        (calls, total.store.hits, total.store.misses, total.store.keys, total.store.expiring)
    };
    assert_eq!(counts(&posting), counts(&waiting));
    assert!(total(&posting).posted > 500 && total(&waiting).posted == 0);
}

#[test]
fn the_limit_of_memory_holds_and_no_accepted_write_is_lost() {
    let accepted = [one_core(), one_core().read_cache(0)].map(|builder| {
        let db = builder.max_memory(4 << 20).start().unwrap().blocking();
        let keys = (0u64..).take_while(|n| db.set(format!("key:{n}"), [7; 100]) != Err(Error::OutOfMemory)).count();
        let total = total(&db);
        assert!(total.store.keys == keys as u64 && total.store.memory_bytes <= (4 << 20) + (64 << 10));
        (keys, total.posted, total.shut_for)
    });
    assert!(accepted[0].0.abs_diff(accepted[1].0) < 500 && accepted[0].1 > 0, "{accepted:?}");
    assert_eq!(accepted.map(|it| it.2), [Some(ShutReason::Memory), Some(ShutReason::NoCache)]);
}

#[test]
fn a_full_cache_evicts_ahead_and_goes_on_posting() {
    let db = one_core().max_memory(4 << 20).eviction(EvictionPolicy::AllkeysLru).start().unwrap().blocking();
    let fill = |keys: std::ops::Range<u64>| keys.for_each(|n| db.set(format!("key:{n}"), [7; 500]).unwrap());
    fill(0..15_000);
    let full = total(&db);
    fill(15_000..30_000);
    let later = total(&db);
    assert!(full.store.evicted > 0 && later.posted > full.posted && later.store.memory_bytes <= 17 << 18);
}

#[test]
fn a_core_says_why_it_is_shut_and_its_listeners_hear_of_each_write_in_order() {
    let folder = Scratch::new("posts");
    let on_disk = one_core().data(&folder, Fsync::Never).start().unwrap().blocking();
    (0..100).for_each(|_| on_disk.set("k", "v").unwrap());
    assert_eq!((total(&on_disk).posted, total(&on_disk).shut_for), (0, Some(ShutReason::Disk)));

    let node = one_core().listen(([127, 0, 0, 1], 0).into()).start().unwrap();
    let (db, mut listener) = (node.blocking(), Client::connect(node.resp_addr().unwrap()));
    warm_up(&db);
    assert_eq!(ask(&mut listener, "CONFIG SET notify-keyspace-events E$"), Reply::ok());
    ask(&mut listener, "SUBSCRIBE __keyevent@0__:set");
    (0..200).for_each(|n| db.set(n.to_string(), "v").unwrap());
    (0..200).for_each(|n| assert_eq!(text(&listener.receive().elements()[2]), n.to_string()));
    assert!(render_prometheus(&db.stats().unwrap()).contains("gridkv_shut_cores{reason=\"observed\"} 1\n"));
    drop(listener);
    warm_up(&db);
}

#[test]
fn a_posted_delete_of_an_absent_key_ends_its_load() {
    let db = one_core().start().unwrap().blocking();
    for _ in 0..20 {
        let load = || {
            warm_up(&db);
            db.delete("k").map(|_| "old")
        };
        (0..2).for_each(|_| _ = db.delete("k"));
        assert_eq!(db.get_or_load("k", HOUR, load).unwrap(), "old");
        assert_eq!(db.get("k").unwrap(), None);
    }
}

#[test]
fn a_post_overtakes_neither_an_earlier_call_of_its_thread_nor_a_dropped_call_of_another() {
    let node = one_core().start().unwrap();
    let (db, long) = (node.blocking(), vec![b'l'; 2000]);
    warm_up(&db);
    for _ in 0..300 {
        let (first, second) = block_on(futures_lite::future::zip(node.set("k", &long), node.set("k", "second")));
        assert_eq!((first.and(second), db.get("k").unwrap().unwrap()), (Ok(()), "second".into()));
    }
    let (turns, is_over) = (AtomicU64::new(0), AtomicBool::new(false));
    let wait_for = |turn| {
        while turns.load(SeqCst) != turn && !is_over.load(SeqCst) {
            std::thread::yield_now();
        }
    };
    std::thread::scope(|threads| {
        let _ends = RaiseOnDrop(&is_over);
        threads.spawn(|| {
            for round in 0..300 {
                wait_for(2 * round);
                block_on(poll_once(node.set("k", &long)));
                turns.fetch_add(1, SeqCst);
            }
        });
        for round in 0..300 {
            wait_for(2 * round + 1);
            db.set("k", "later").unwrap();
            assert_eq!(node.command("STRLEN").arg("k").wait().unwrap().as_i64(), Some(5));
            turns.fetch_add(1, SeqCst);
        }
    });
}

#[test]
fn a_closed_node_takes_no_post_and_shows_no_copy() {
    for _ in 0..10 {
        let (db, is_closed) = (one_core().start().unwrap().blocking(), AtomicBool::new(false));
        std::thread::scope(|threads| {
            threads.spawn(|| {
                while !is_closed.load(SeqCst) {
                    assert!(matches!(db.incr("n", 1), Ok(_) | Err(Error::Closed)));
                }
                assert_eq!([db.set("n", "1").err(), db.get("n").err()], [Some(Error::Closed), Some(Error::Closed)]);
            });
            let _ends = RaiseOnDrop(&is_closed);
            until("writes are posted", || (total(&db).posted > 0).then_some(()));
            db.close().unwrap();
        });
    }
}

#[test]
fn a_joining_node_gets_all_that_was_posted_before_and_meanwhile() {
    let any = "127.0.0.1:0".parse().unwrap();
    let builder = || one_core().shards(32).unwrap().peer_listen(any).shutdown_timeout(Duration::ZERO);
    let (first, is_over) = (builder().start().unwrap(), AtomicBool::new(false));
    let db = first.blocking();
    db.ready().unwrap();
    let (second, (added, unknown)) = std::thread::scope(|threads| {
        let adder = threads.spawn(|| {
            let (mut added, mut unknown) = (0, 0);
            while !is_over.load(SeqCst) {
                match db.incr("n", 1) {
                    Ok(sum) => (added, unknown) = (sum, assert_within(sum - 1, added, unknown)),
                    Err(_) => unknown += 1,
                }
            }
            (added, unknown)
        });
        let ends = RaiseOnDrop(&is_over);
        until("writes are posted", || (total(&db).posted > 0).then_some(()));
        let second = builder().seeds([first.peer_addr().unwrap().to_string()]).start().unwrap().blocking();
        second.ready().unwrap();
        drop(ends);
        (second, adder.join().unwrap())
    });
    assert_within(until("the key is served", || second.incr("n", 0).ok()), added, unknown);
    assert_eq!(total(&db).shut_for, Some(ShutReason::Cluster));
}

/// Returns the calls whose result is unknown from now on.
#[track_caller]
fn assert_within(sum: i64, added: i64, unknown: i64) -> i64 {
    assert!((added..=added + unknown).contains(&sum), "{sum} after {added} additions and {unknown} errors");
    0
}

#[test]
fn a_thousand_threads_stay_within_the_bytes_of_the_read_cache_and_leave_their_lanes_to_others() {
    let (db, all_there) = (one_core().read_cache(4 << 20).start().unwrap().blocking(), Barrier::new(1000));
    std::thread::scope(|threads| {
        for _ in 0..1000 {
            let work = || (all_there.wait(), (0..10).for_each(|_| _ = db.incr("n", 1).unwrap()), all_there.wait());
            std::thread::Builder::new().stack_size(256 << 10).spawn_scoped(threads, work).unwrap();
        }
    });
    assert_eq!(db.get("n").unwrap().unwrap(), "10000");
    assert!(total(&db).read_cache.bytes <= 4 << 20);
    warm_up(&db);
}
