//! The read cache of an embedded node changes no answer, stays within its bytes, and lets other tasks run.
//!
//! `read_cache_model.rs` checks the counters, and `following.rs` the changes of a primary.

pub(crate) mod backend;
mod cluster;
mod history;
mod leases;
mod stress;
mod types;
mod written;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::support::{Scratch, free_peer_address, until};
use backend::{BEHIND, LeakyBackend};
use futures_lite::future::block_on;
use gridkv::config::Fsync;
use gridkv::metrics::ReadCacheStats;
use gridkv::{Blocking, Builder, Error, EvictionPolicy, GridKv, LoadOptions, SetOptions};
use stress::{DOORS, DoorEffect, stress};

fn start(builder: Builder) -> Blocking {
    builder.cores("2").unwrap().start().unwrap().blocking()
}

fn cache(db: &Blocking) -> ReadCacheStats {
    db.stats().unwrap().read_cache()
}

/// Reads a key until this thread has it.
fn cached(db: &Blocking, key: &str) -> Option<gridkv::Bytes> {
    until("a read is a hit", || {
        let (before, value) = (cache(db).hits, db.get(key).unwrap());
        (cache(db).hits > before).then_some(value)
    })
}

#[test]
fn histories_are_linearizable_with_writers_on_every_door() {
    assert_eq!(stress(GridKv::builder(), &DOORS), Ok(()));
}

#[test]
fn histories_are_linearizable_on_disk_and_in_a_cluster_of_one() {
    let folder = Scratch::new("stress");
    let doors: Vec<_> = DOORS.into_iter().step_by(2).collect();
    assert_eq!(
        stress(GridKv::builder().backend("tiered").max_memory(256 << 20).data(&folder, Fsync::Never), &doors),
        Ok(())
    );
    assert_eq!(stress(GridKv::builder().peer_listen(free_peer_address()), &doors), Ok(()));
}

#[test]
fn the_stress_notices_an_invalidation_that_is_left_out() {
    let leaky = || GridKv::builder().custom_backend("leaky", LeakyBackend::<true>::make);
    assert_eq!(stress(leaky(), &DOORS[..3]), Ok(()));
    let verdict = stress(
        leaky(),
        &[(DoorEffect::Writes, |w| _ = BEHIND.lock().unwrap().insert(w.key.clone().into(), w.text().into()))],
    );
    assert!(verdict.unwrap_err().starts_with("not linearizable"));
}

#[test]
fn a_backend_that_has_not_allowed_it_is_not_cached() {
    let db = start(GridKv::builder().custom_backend("leaky", LeakyBackend::<false>::make));
    db.set("unallowed", "old").unwrap();
    (0..3).for_each(|_| assert_eq!(db.get("unallowed").unwrap().unwrap(), "old"));
    BEHIND.lock().unwrap().insert("unallowed".into(), "new".into());
    assert_eq!(db.get("unallowed").unwrap().unwrap(), "new");
    assert_eq!(cache(&db).hits, 0);
}

#[test]
fn every_reading_call_is_served_without_a_hop_or_a_copy_and_counts_as_a_read() {
    let db = GridKv::builder().cores("2").unwrap().start().unwrap();
    let (map, stale) = (db.map::<u32>("m"), LoadOptions::from(Duration::from_secs(3600)).stale(Duration::from_secs(1)));
    let load = || async { Err::<&str, _>(Error::Panicked) };
    block_on(async {
        db.set_with("k", "v", SetOptions::new().ttl(Duration::from_secs(3600))).await?;
        db.set("other", "w").await?;
        map.set("n", &7).await?;
        let read_all = || async {
            assert!(db.exists("other").await? && !db.exists("absent").await?);
            assert_eq!(db.get_or_load("k", stale, load).await?, "v");
            assert_eq!(db.get_or_load("k", LoadOptions::new(), load).await?, "v");
            let values = db.get_many(&["other", "absent", "k"]).await?;
            assert_eq!([0, 1, 2].map(|at| values.get(at)), [Some(&b"w"[..]), None, Some(b"v")]);
            assert_eq!(map.get("n").await?, Some(7));
            Ok::<_, Error>((db.get("k").await?.unwrap(), db.stats().await?.total()))
        };
        let ((first, before), (second, after)) = (read_all().await?, read_all().await?);
        assert_eq!((after.foreign, first.as_ptr()), (before.foreign, second.as_ptr()));
        assert_eq!(after.read_cache.hits - before.read_cache.hits, 9);
        assert_eq!((after.store.hits - before.store.hits, after.store.misses - before.store.misses), (7, 2));
        let calls = |metrics: &gridkv::metrics::CoreMetrics| metrics.commands().map(|(_, n)| n.calls).sum::<u64>();
        assert_eq!(calls(&after) - calls(&before), 9);
        Ok::<_, Error>(())
    })
    .unwrap();
}

#[test]
fn zero_turns_it_off_and_a_memory_limit_makes_it_smaller() {
    let db = start(GridKv::builder().read_cache(0));
    (0..3).for_each(|_| assert_eq!(db.get("k").unwrap(), None));
    assert_eq!(cache(&db), ReadCacheStats::default());
    assert_eq!(cache(&start(GridKv::builder())).limit_bytes, 64 << 20);
    assert_eq!(cache(&start(GridKv::builder().max_memory(32 << 20))).limit_bytes, 2 << 20);
}

#[test]
fn a_value_ends_at_its_time_although_nobody_removes_it() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    db.blocking().set_with("k", "v", SetOptions::new().ttl(Duration::from_millis(1500))).unwrap();
    let ends = std::time::Instant::now() + Duration::from_millis(1502);
    cached(&db.blocking(), "k");
    // The core stands still, so the read either hits or waits.
    let (release, released) = std::sync::mpsc::channel::<()>();
    let mut stall = Box::pin(db.on_core(0, move |_| async move { released.recv() }));
    assert!(block_on(futures_lite::future::poll_once(&mut stall)).is_none());
    until("its time is over", || (std::time::Instant::now() > ends).then_some(()));
    let mut read = Box::pin(db.get("k"));
    let early = (0..3).find_map(|_| block_on(futures_lite::future::poll_once(&mut read)));
    drop(release);
    assert_eq!(early.unwrap_or_else(|| block_on(read)).unwrap(), None);
}

#[test]
fn the_keys_of_one_core_in_a_group_are_read_at_one_moment() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    db.blocking().set_many(&[("a", "old"), ("b", "old")]).unwrap();
    cached(&db.blocking(), "a");
    let ((release, released), (tell, has_begun)) = (std::sync::mpsc::channel::<()>(), std::sync::mpsc::channel());
    let mut write = Box::pin(db.on_core(0, move |core| async move {
        let _ = (tell.send(()), released.recv());
        core.write("a", "new").and_then(|()| core.write("b", "new"))
    }));
    assert!(block_on(futures_lite::future::poll_once(&mut write)).is_none());
    has_begun.recv().unwrap();
    // `a` is a hit, and the request for `b` is served after the write.
    let mut read = Box::pin(db.get_many(&["a", "b"]));
    assert!(block_on(futures_lite::future::poll_once(&mut read)).is_none());
    drop(release);
    let values = block_on(read).unwrap();
    assert_eq!([values.get(0), values.get(1)], [Some(&b"new"[..]); 2]);
}

#[test]
fn keys_of_a_group_that_expire_together_are_not_seen_apart() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    let ends = std::time::SystemTime::now() + Duration::from_millis(1500);
    let at = ends.duration_since(std::time::UNIX_EPOCH).unwrap().as_millis().to_string();
    for key in ["a", "b"] {
        db.command("SET").args([key, "v", "PXAT", &at]).wait().unwrap();
    }
    cached(&db.blocking(), "a");
    let ((release, released), (tell, has_begun)) = (std::sync::mpsc::channel::<()>(), std::sync::mpsc::channel());
    let mut stall = Box::pin(db.on_core(0, move |_| async move { (tell.send(()), released.recv()) }));
    assert!(block_on(futures_lite::future::poll_once(&mut stall)).is_none());
    has_begun.recv().unwrap();
    let mut read = Box::pin(db.get_many(&["a", "b"]));
    assert!(block_on(futures_lite::future::poll_once(&mut read)).is_none());
    until("their time is over", || ends.elapsed().ok());
    drop(release);
    assert_eq!(block_on(read).unwrap().found(), 0);
}

#[test]
fn a_task_that_works_between_its_hits_yields_at_each() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    cached(&db.blocking(), "k");
    let cpu = || Duration::try_from(rustix::time::clock_gettime(rustix::time::ClockId::ThreadCPUTime)).unwrap();
    until("a hundred reads in a row yield", || {
        let yields = |_: &u32| {
            let until = cpu() + Duration::from_micros(200);
            while cpu() < until {}
            block_on(futures_lite::future::poll_once(db.get("k"))).is_none()
        };
        ((0..100).filter(yields).count() == 100).then_some(())
    });
}

#[test]
fn a_thread_may_call_while_it_ends() {
    struct LastWrite(Blocking);
    impl Drop for LastWrite {
        fn drop(&mut self) {
            self.0.incr("ends", 1).unwrap();
            assert!(self.0.get("ends").unwrap().is_some() && self.0.scan_keys("").count() == 1);
        }
    }
    thread_local! {
        static LAST: std::cell::OnceCell<LastWrite> = const { std::cell::OnceCell::new() };
    }
    let db = start(GridKv::builder());
    let own = db.clone();
    let thread = std::thread::spawn(move || LAST.with(|last| last.get_or_init(|| LastWrite(own)).0.get("ends")));
    assert_eq!(thread.join().unwrap().unwrap(), None);
    assert_eq!(db.get("ends").unwrap().unwrap(), "1");
}

#[test]
fn nothing_is_shown_before_it_is_synced() {
    let folder = Scratch::new("always");
    let db = GridKv::builder().cores("1").unwrap().data(&folder, Fsync::Always).start().unwrap().blocking();
    let synced = || db.stats().unwrap().total().disk.log.synced;
    db.set("k", "1000").unwrap();
    let first = synced();
    db.set("k", "1001").unwrap();
    let each = synced() - first;
    assert!(each > 0);
    std::thread::scope(|scope| {
        scope.spawn(|| (1002..=1060).for_each(|number| db.set("k", number.to_string()).unwrap()));
        let mut last = 1001;
        while last < 1060 {
            let number: u64 = std::str::from_utf8(&db.get("k").unwrap().unwrap()).unwrap().parse().unwrap();
            assert!(number == last || synced() >= first + (number - 1000) * each, "{number} is not on disk");
            last = number;
        }
    });
}

#[test]
fn a_node_that_begins_to_share_its_data_stops_caching_linearizable_reads() {
    let node =
        || GridKv::builder().cores("2").unwrap().peer_listen(free_peer_address()).shutdown_timeout(Duration::ZERO);
    let first = node().start().unwrap();
    let db = first.blocking();
    db.set("k", "old").unwrap();
    cached(&db, "k");
    let second = node().seeds([first.peer_addr().unwrap().to_string()]).start().unwrap();
    second.blocking().ready().unwrap();
    let hits = cache(&db).hits;
    (0..3).for_each(|_| assert_eq!(db.get("k").unwrap().unwrap(), "old"));
    until("the write is done", || second.blocking().set("k", "new").ok());
    (0..3).for_each(|_| assert_eq!(db.get("k").unwrap().unwrap(), "new"));
    assert_eq!(cache(&db).hits, hits);
}

#[test]
fn hits_keep_a_key_from_eviction() {
    let builder = GridKv::builder().cores("1").unwrap().max_memory(4 << 20).read_cache(8 << 20);
    let node = builder.eviction(EvictionPolicy::AllkeysLfu).start().unwrap();
    let (db, value) = (node.blocking(), [7; 1000]);
    let keys =
        |prefix: &str, numbers: std::ops::Range<u32>| numbers.map(|n| format!("{prefix}{n}")).collect::<Vec<_>>();
    let (read, unread) = (keys("read", 0..100), keys("unread", 0..100));
    for key in read.iter().chain(&unread) {
        db.set(key, value).unwrap();
        db.get(key).unwrap();
    }
    // The store turns over some fifteen times, and the read keys are read five times in each.
    for round in 0..75 {
        let pairs: Vec<_> = keys("new", round * 700..round * 700 + 700).into_iter().map(|key| (key, value)).collect();
        // Written twice, they have been used, too.
        pairs.chunks(50).for_each(|pairs| _ = db.set_many(&[pairs, pairs].concat()).unwrap());
        read.iter().for_each(|key| _ = db.get(key).unwrap());
    }
    let stored = |keys: &[String]| node.command("EXISTS").args(keys).wait().unwrap().as_i64().unwrap() as usize;
    assert!(stored(&read) >= 95 && stored(&unread) <= 50, "{} and {}", stored(&read), stored(&unread));
    assert!(cache(&db).hits > 5000);
}

#[test]
fn an_evicted_key_is_gone() {
    let node = GridKv::builder().cores("1").unwrap().eviction(EvictionPolicy::AllkeysRandom).start().unwrap();
    let (db, keys) = (node.blocking(), (0..1000).map(|number| format!("key:{number}")).collect::<Vec<_>>());
    db.set_many(&keys.iter().map(|key| (key, [7; 3000])).collect::<Vec<_>>()).unwrap();
    assert_eq!(db.get_many(&keys).unwrap().found(), 1000);
    // No write makes it evict, so nothing else outdates a stamp.
    node.command("CONFIG").args(["SET", "maxmemory", "2mb"]).wait().unwrap();
    let stored = until("keys are evicted", || Some(db.stats().unwrap().keys()).filter(|stored| *stored < 800));
    assert!(db.get_many(&keys).unwrap().found() as u64 <= stored && cache(&db).hits > 0);
}

#[test]
fn a_key_that_is_only_read_from_the_cache_is_hot() {
    let db = start(GridKv::builder());
    db.set("star", "v").unwrap();
    until("it is hot", || {
        (0..5000).for_each(|_| _ = db.get("star").unwrap());
        db.stats().unwrap().hot_keys().first().filter(|hot| hot.key[..] == *b"star").map(drop)
    });
}

#[test]
fn few_hits_and_hits_of_absent_keys_count_for_hot_keys() {
    let db = start(GridKv::builder());
    let reader = db.clone();
    std::thread::spawn(move || (0..40).for_each(|_| _ = reader.get("absent").unwrap())).join().unwrap();
    assert_eq!(db.stats().unwrap().hot_keys().iter().map(|hot| &hot.key[..]).collect::<Vec<_>>(), [b"absent"]);
}

#[test]
fn a_closed_node_answers_with_its_error_also_to_calls_that_are_under_way() {
    for _ in 0..20 {
        let db = start(GridKv::builder());
        db.set("k", "v").unwrap();
        let (ready, is_closed) = (std::sync::Barrier::new(4), AtomicBool::new(false));
        std::thread::scope(|scope| {
            for me in 0..3 {
                let (db, ready, is_closed) = (&db, &ready, &is_closed);
                scope.spawn(move || {
                    cached(db, "k");
                    ready.wait();
                    while !is_closed.load(Ordering::Acquire) {
                        let _ = if me == 0 { db.get("k").map(drop) } else { db.set(me.to_string(), "v") };
                    }
                    assert!(matches!(db.get("k"), Err(Error::Closed)) && matches!(db.exists("k"), Err(Error::Closed)));
                    assert!(matches!(db.get_many(&["k"]), Err(Error::Closed)));
                });
            }
            ready.wait();
            db.close().unwrap();
            is_closed.store(true, Ordering::Release);
        });
    }
}

#[test]
fn all_threads_together_stay_within_the_limit_and_leave_nothing_behind() {
    let db = start(GridKv::builder().read_cache(1 << 20));
    let keys: Vec<String> = (0..1500).map(|number| format!("key:{number}")).collect();
    db.set_many(&keys.iter().map(|key| (key, [7; 1000])).collect::<Vec<_>>()).unwrap();
    let (empty, mut most) = (cache(&db).bytes, 0);
    for _ in 0..3 {
        let reader = || {
            keys.chunks(50)
                .flat_map(|keys| [keys; 3])
                .for_each(|keys| assert_eq!(db.get_many(keys).unwrap().found(), 50));
            cache(&db).bytes
        };
        // Only `join` waits for the end of a thread's own storage.
        let held =
            std::thread::scope(|scope| [(); 4].map(|()| scope.spawn(reader)).map(|thread| thread.join().unwrap()));
        most = held.into_iter().fold(most, u64::max);
        assert_eq!(cache(&db).bytes, empty);
    }
    assert!((400 << 10..=1 << 20).contains(&most), "{most}");
    assert!(cache(&db).hits > 0, "the hits of threads that have ended still count");
}

#[test]
fn a_runtime_with_one_thread_runs_its_other_tasks_beside_hits_and_beside_spins() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(async {
        for way in 0..4 {
            let has_run = Arc::new(AtomicBool::new(false));
            db.get("k").await.unwrap();
            let other = has_run.clone();
            tokio::spawn(async move { other.store(true, Ordering::Relaxed) });
            for calls in 0.. {
                match way {
                    0 => _ = db.get("k").await.unwrap(),
                    1 => _ = db.exists("k").await.unwrap(),
                    2 => _ = db.get_many(&["k"]).await.unwrap(),
                    _ => db.set("k", "v").await.unwrap(),
                }
                if has_run.load(Ordering::Relaxed) {
                    break;
                }
                assert!(calls < 100_000, "way {way} never yields");
            }
        }
    });
}

#[test]
fn many_tasks_of_one_thread_each_get_their_own_reply_of_any_size() {
    let db = GridKv::builder().cores("2").unwrap().start().unwrap();
    tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap().block_on(async {
        let task = |me: usize| {
            let db = db.clone();
            tokio::spawn(async move {
                for round in 0..40 {
                    let (key, value) =
                        (format!("task:{me}"), vec![(me + round) as u8; [0, 9, 2000, 40_000][(me + round) % 4]]);
                    // A call that is given up still runs, and disturbs nobody.
                    futures_lite::future::poll_once(db.get(format!("task:{}", me + 1))).await;
                    db.set(&key, &value).await.unwrap();
                    assert_eq!(db.get(&key).await.unwrap().unwrap(), value);
                    db.incr("sum", 1).await.unwrap();
                }
            })
        };
        for task in (0..200).map(task).collect::<Vec<_>>() {
            task.await.unwrap();
        }
        assert_eq!(db.get("sum").await.unwrap().unwrap(), "8000");
    });
}

#[test]
fn no_call_depends_on_another_one_being_polled() {
    let db = GridKv::builder().cores("1").unwrap().start().unwrap();
    for round in 1..=200 {
        // So many wait that they share exchanges, and whoever has opened one never calls the core.
        let mut held: Vec<_> = (0..40).map(|_| Box::pin(db.incr("sum", 1))).collect();
        held.iter_mut().for_each(|call| _ = block_on(futures_lite::future::poll_once(call)));
        assert_eq!(db.blocking().incr("sum", 0).unwrap(), round * 40, "the requests of a thread keep their order");
    }
}

#[test]
fn a_thread_keeps_the_values_of_several_nodes_apart() {
    let nodes = ["a", "b", "c"].map(|value| (start(GridKv::builder()), value));
    nodes.iter().for_each(|(db, value)| db.set("k", value).unwrap());
    for (db, value) in nodes.iter().cycle().take(9) {
        assert_eq!(db.get("k").unwrap().unwrap(), *value);
    }
    assert!(nodes.iter().all(|(db, _)| cache(db).hits == 2));
}

#[test]
fn a_key_that_begins_with_any_byte_is_found_by_every_call() {
    let (db, key) = (start(GridKv::builder()), b"\xff\x01key");
    let stale = LoadOptions::from(Duration::from_secs(3600)).stale(Duration::from_secs(1));
    db.set(key, "v").unwrap();
    for _ in 0..2 {
        assert_eq!(db.get_or_load(key, stale, || Err::<&str, _>(Error::Panicked)).unwrap(), "v");
        assert!(db.exists(key).unwrap() && db.get(key).unwrap().is_some() && db.get_many(&[key]).unwrap().found() == 1);
    }
    assert_eq!(cache(&db).hits, 7);
}

#[test]
fn a_blocking_call_on_its_own_core_fails_and_does_not_hang() {
    let (db, other) = (GridKv::builder().cores("1").unwrap().start().unwrap().blocking(), start(GridKv::builder()));
    let calls: [fn(&Blocking); 3] = [|db| _ = db.get("k"), |db| _ = db.get_many(&["k"]), |db| _ = db.stats()];
    for call in calls {
        let (own, other) = (db.clone(), other.clone());
        assert!(matches!(db.on_core(0, move |_| async move { call(&own) }), Err(Error::Panicked)));
        db.on_core(0, move |_| async move { call(&other) }).unwrap();
    }
}
