//! Uses the embedded node like an application: with any runtime, from any thread. No thread may be left behind.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_lite::{StreamExt, future};
use gridkv::{Bytes, CommandReply, Error, GridKv, LoadOptions, SetOptions};
use serde::{Deserialize, Serialize};

fn node(cores: &str) -> GridKv {
    GridKv::builder().cores(cores).unwrap().start().unwrap()
}

/// Operations that must work in every runtime.
async fn exercise(db: GridKv) -> Result<(), Error> {
    assert_eq!(db.get("absent").await?, None);
    db.set("k", "v").await?;
    assert_eq!(db.get("k").await?.as_deref(), Some(&b"v"[..]));
    assert!(db.exists("k").await?);
    assert!(db.delete("k").await?);
    assert!(!db.delete("k").await?);
    assert_eq!(db.incr("n", 5).await?, 5);
    assert_eq!(db.decr("n", 7).await?, -2);
    let pairs: Vec<_> = (0..500).map(|i| (format!("many:{i}"), i.to_string())).collect();
    assert!(db.set_many(&pairs).await?.into_iter().all(|r| r.is_ok()));
    let keys: Vec<_> = (0..600).map(|i| format!("many:{i}")).collect();
    let values = db.get_many(&keys).await?;
    assert_eq!(values.found(), 500);
    for (i, value) in values.iter().enumerate() {
        assert_eq!(value?.is_some(), i < 500);
    }
    assert_eq!(values.get(7), Some(&b"7"[..]));
    let deleted = db.delete_many(&keys).await?;
    assert_eq!(deleted.into_iter().filter(|r| matches!(r, Ok(true))).count(), 500);
    Ok(())
}

#[test]
fn works_under_tokio() {
    let db = node("2");
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(2).build().unwrap();
    runtime.block_on(async {
        let tasks: Vec<_> = (0..8).map(|_| tokio::spawn(solo(db.clone()))).collect();
        for task in tasks {
            task.await.unwrap().unwrap();
        }
        exercise(db.clone()).await.unwrap();
        db.close().await.unwrap();
    });
}

/// Concurrent users work on separate keys.
async fn solo(db: GridKv) -> Result<(), Error> {
    for i in 0..200 {
        db.set(format!("solo:{i}"), "x").await?;
        assert!(db.get(format!("solo:{i}")).await?.is_some());
    }
    Ok(())
}

#[test]
fn works_under_smol() {
    smol::block_on(async {
        let db = node("2");
        exercise(db.clone()).await.unwrap();
        db.close().await.unwrap();
    });
}

#[test]
fn works_under_a_plain_block_on_and_blocking() {
    let db = node("1");
    future::block_on(exercise(db.clone())).unwrap();
    let blocking = db.blocking();
    blocking.set("a", "1").unwrap();
    assert_eq!(blocking.get("a").unwrap().unwrap(), "1");
    blocking.close().unwrap();
    assert!(matches!(blocking.get("a"), Err(Error::Closed)));
}

#[test]
fn conditional_writes_say_what_they_did() {
    let db = node("2");
    let blocking = db.blocking();
    for key in ["one", "two", "three", "four"] {
        let nx = SetOptions::new().nx();
        assert!(blocking.set_with(key, "first", nx).unwrap().applied);
        assert!(!blocking.set_with(key, "second", nx).unwrap().applied);
        let swapped = blocking.set_with(key, "third", SetOptions::new().get()).unwrap();
        assert_eq!(swapped.previous.unwrap(), "first");
        assert!(!blocking.set_with(format!("{key}?"), "x", SetOptions::new().xx()).unwrap().applied);
        let kept = blocking.set_with(key, "fourth", nx.get()).unwrap();
        assert!(!kept.applied && kept.previous.unwrap() == "third");
    }
}

#[test]
fn an_entry_expires_and_keep_ttl_keeps_its_end() {
    let db = node("1");
    let blocking = db.blocking();
    blocking.set_with("gone", "x", SetOptions::new().ttl(Duration::from_millis(20))).unwrap();
    blocking.set_with("gone", "y", SetOptions::new().keep_ttl()).unwrap();
    blocking.set("stays", "x").unwrap();
    let deadline = Instant::now() + Duration::from_secs(10);
    while blocking.get("gone").unwrap().is_some() {
        assert!(Instant::now() < deadline, "the entry outlived its TTL");
        std::thread::yield_now();
    }
    assert!(blocking.exists("stays").unwrap());
}

#[test]
fn a_lifetime_can_be_given_later() {
    let db = node("2");
    let blocking = db.blocking();
    let long = Duration::from_secs(100);
    assert!(!blocking.expire("k", long).unwrap() && !blocking.touch("k").unwrap());
    blocking.set("k", "v").unwrap();
    assert!(blocking.touch("k").unwrap());
    assert_eq!(db.command("TTL").arg("k").wait().unwrap().as_i64(), Some(-1), "touching is no lifetime");
    assert!(blocking.expire("k", long).unwrap());
    assert_eq!(db.command("TTL").arg("k").wait().unwrap().as_i64(), Some(100));
    assert!(blocking.expire("k", Duration::ZERO).unwrap());
    wait_until("the entry outlived its TTL", || !blocking.exists("k").unwrap());
}

fn wait_until(what: &str, mut done: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(10);
    while !done() {
        assert!(Instant::now() < deadline, "{what}");
        std::thread::yield_now();
    }
}

/// The first hit creates the counter with its expiry. With INCR and then EXPIRE, a process that dies in between
/// would leave a counter that never expires.
#[test]
fn a_counter_ends_after_its_first_hit() {
    let db = node("2");
    let blocking = db.blocking();
    let hit = |ttl| blocking.incr_with_ttl("hits", 1, Duration::from_millis(ttl)).unwrap();
    assert_eq!([hit(100_000), hit(900_000), hit(1)], [1, 2, 3]);
    let left = db.command("PTTL").arg("hits").wait().unwrap().as_i64().unwrap();
    assert!((1..=100_000).contains(&left), "{left} ms are left");
    blocking.delete("hits").unwrap();
    hit(20);
    wait_until("a new window begins", || hit(100_000) == 1);
    // A value that is not a counter stays as it is.
    blocking.set("text", "v").unwrap();
    assert!(matches!(blocking.incr_with_ttl("text", 1, Duration::from_secs(1)), Err(Error::Reply(_))));
    assert_eq!(db.command("PTTL").arg("text").wait().unwrap().as_i64(), Some(-1));
    let on_core = |core: gridkv::CoreHandle| async move { core.incr_with_ttl("both", 1, Duration::from_secs(9)).await };
    assert!(blocking.on_each_core(on_core).unwrap().into_iter().all(|count| count.is_ok()));
    assert_eq!(blocking.get("both").unwrap().unwrap(), "2");
}

/// Requests `key` in a task. Its load waits for `end` and has that outcome. The second value gets a message when
/// it loads.
fn ask(
    db: &GridKv,
    options: LoadOptions,
    outcome: Result<&'static str, Error>,
) -> (smol::Task<Result<Bytes, Error>>, smol::channel::Receiver<()>, smol::channel::Sender<()>) {
    let (begun, loads) = smol::channel::bounded(1);
    let (end, ended) = smol::channel::bounded::<()>(1);
    let db = db.clone();
    let task = smol::spawn(async move {
        let load = || async move {
            begun.send(()).await.unwrap();
            let _ = ended.recv().await;
            outcome
        };
        db.get_or_load("page", options, load).await
    });
    (task, loads, end)
}

#[test]
fn however_many_ask_one_loads() {
    let db = node("2");
    smol::block_on(async {
        let (first, loads, end) = ask(&db, LoadOptions::new(), Ok("made"));
        loads.recv().await.unwrap();
        let others: Vec<_> = (0..100).map(|_| ask(&db, LoadOptions::new(), Ok("made again"))).collect();
        smol::Timer::after(Duration::from_millis(50)).await;
        drop(end);
        assert_eq!(first.await.unwrap(), "made");
        for (other, loads, _) in others {
            assert_eq!(other.await.unwrap(), "made");
            assert!(loads.recv().await.is_err(), "it did not load");
        }
        assert_eq!(db.get("page").await.unwrap().unwrap(), "made");
    });
}

#[test]
fn who_waits_for_a_load_that_fails_or_is_dropped_is_next() {
    let failure = || Error::Reply("ERR no database".into());
    for is_dropped in [false, true] {
        let db = node("1");
        smol::block_on(async {
            let (first, loads, end) = ask(&db, LoadOptions::new(), Err(failure()));
            loads.recv().await.unwrap();
            let (second, second_loads, second_end) = ask(&db, LoadOptions::new(), Ok("made"));
            assert!(second_loads.is_empty());
            if is_dropped {
                drop(first);
            } else {
                drop(end);
                assert_eq!(first.await, Err(failure()));
            }
            second_loads.recv().await.unwrap();
            drop(second_end);
            assert_eq!(second.await.unwrap(), "made");
        });
    }
}

/// A thousand requests that wait for a broken database must not try it one after the other.
#[test]
fn who_has_waited_for_two_failures_gives_up() {
    let db = node("1");
    let loads = Arc::new(AtomicUsize::new(0));
    smol::block_on(async {
        let ask = |_| {
            let (db, loads) = (db.clone(), loads.clone());
            smol::spawn(async move {
                let load = || async {
                    loads.fetch_add(1, Ordering::Relaxed);
                    smol::Timer::after(Duration::from_millis(100)).await;
                    Err::<Bytes, _>(Error::Reply("ERR no database".into()))
                };
                db.get_or_load("page", LoadOptions::new(), load).await.unwrap_err()
            })
        };
        let asked: Vec<_> = (0..100).map(ask).collect();
        let mut told = 0;
        for error in asked {
            told += usize::from(error.await == Error::LoadFailed("ERR no database".into()));
        }
        let loads = loads.load(Ordering::Relaxed);
        assert!(loads < 20 && told + loads == 100, "{loads} loads, {told} told");
    });
}

#[test]
fn an_old_value_does_while_another_one_loads_and_while_loading_fails() {
    let db = node("1");
    let options = LoadOptions::new().ttl(Duration::from_millis(5)).stale(Duration::from_secs(100));
    smol::block_on(async {
        let (first, _loads, end) = ask(&db, options, Ok("old"));
        drop(end);
        assert_eq!(first.await.unwrap(), "old");
        smol::Timer::after(Duration::from_millis(50)).await;
        let (second, loads, end) = ask(&db, options, Err(Error::Closed));
        loads.recv().await.unwrap();
        let (third, third_loads, _end) = ask(&db, options, Ok("new"));
        assert_eq!(third.await.unwrap(), "old");
        assert!(third_loads.is_empty());
        drop(end);
        assert_eq!(second.await.unwrap(), "old");
        let (fourth, _loads, end) = ask(&db, options, Ok("new"));
        drop(end);
        assert_eq!(fourth.await.unwrap(), "new");
    });
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Session {
    user: u64,
    #[serde(default)]
    roles: Vec<String>,
}

#[test]
fn a_map_has_values_of_a_type() {
    let db = node("2");
    future::block_on(async {
        let sessions = db.map::<Session>("session").ttl(Duration::from_secs(100));
        let alice = Session { user: 7, roles: vec!["admin".into()] };
        assert_eq!(sessions.get("a").await?, None);
        sessions.set("a", &alice).await?;
        assert!(!sessions.set_with("a", &alice, SetOptions::new().nx()).await?);
        assert_eq!(sessions.get("a").await?.as_ref(), Some(&alice));
        assert_eq!(db.get("session:a").await?.unwrap(), r#"{"user":7,"roles":["admin"]}"#);
        assert_eq!(db.command("TTL").arg(sessions.key("a")).await?.as_i64(), Some(100));
        db.expire("session:a", Duration::from_secs(5)).await?;
        assert!(sessions.renew("a").await? && !sessions.renew("b").await?);
        assert_eq!(db.command("TTL").arg("session:a").await?.as_i64(), Some(100));

        // Data of an older version is an error for a read, but counts as absent for a load.
        db.set("session:b", r#"{"name":"bob"}"#).await?;
        let error = sessions.get("b").await.unwrap_err();
        assert!(matches!(&error, Error::Json { key, .. } if key == "session:b"), "{error}");
        let bob = || async { Ok::<_, Error>(Session { user: 8, roles: Vec::new() }) };
        assert_eq!(sessions.get_or_load("b", bob).await?.user, 8);
        assert_eq!(sessions.get("b").await?.unwrap().user, 8);
        assert!(sessions.delete("a").await?);
        Ok::<_, Error>(())
    })
    .unwrap();
}

#[test]
fn any_command_goes_to_all_cores_that_it_concerns() {
    let db = node("2");
    let run = |line: &str| {
        let mut words = line.split(' ');
        db.command(words.next().unwrap()).args(words).wait()
    };
    let value = |text: &'static str| CommandReply::Value(Bytes::from_static(text.as_bytes()));
    let keys: Vec<String> = (0..100).map(|key| format!("k{key}")).collect();
    let pairs: Vec<String> = keys.iter().map(|key| format!("{key} {key}")).collect();
    assert_eq!(run(&format!("MSET {}", pairs.join(" "))), Ok(CommandReply::Status("OK".into())));
    assert_eq!(
        run("MGET k7 none k3 k99"),
        Ok(CommandReply::List(vec![value("k7"), CommandReply::Nil, value("k3"), value("k99"),]))
    );
    assert_eq!(run("DBSIZE"), Ok(CommandReply::Integer(100)));
    assert_eq!(run("KEYS k1*").unwrap().as_list().unwrap().len(), 11);
    assert_eq!(run("DEL k1 k2 k3 k4 none"), Ok(CommandReply::Integer(4)));
    assert!(run("INFO keyspace").unwrap().as_str().unwrap().contains("keys=96"));
    for (line, error) in [
        ("MULTI", "ERR 'multi' is about a connection"),
        ("SHUTDOWN", "ERR an application calls `close`"),
        ("NOSUCH k", "ERR unknown command 'NOSUCH'"),
        ("MSET a", "ERR wrong number of arguments for 'mset' command"),
        ("MSET a 1 b", "ERR wrong number of arguments for 'mset' command"),
        ("GET", "ERR wrong number of arguments for 'get' command"),
    ] {
        let told = run(line).unwrap_err().to_string();
        assert!(told.starts_with(error), "{line}: {told}");
    }
    (0..10).for_each(|key| assert_eq!(run(&format!("MSETNX one{key} 1 other{key} 2")), Ok(CommandReply::Integer(1))));
    assert_eq!(run("FLUSHALL"), Ok(CommandReply::Status("OK".into())));
    assert_eq!(run("DBSIZE"), Ok(CommandReply::Integer(0)));
}

#[test]
fn a_node_starts_under_a_runtime_and_its_numbers_can_be_logged() {
    smol::block_on(async {
        let db = GridKv::builder().cores("1").unwrap().unpinned().start_async().await.unwrap();
        db.ready().await.unwrap();
        db.set("k", "v").await.unwrap();
        let stats = serde_json::to_value(db.stats().await.unwrap()).unwrap();
        assert_eq!(stats["total"]["keys"], 1);
        db.close().await.unwrap();
        assert_eq!(db.ready().await, Err(Error::Closed));
        assert!(GridKv::builder().backend("abacus").start_async().await.is_err());
    });
}

#[test]
fn a_group_of_large_values_comes_in_pieces_and_whole() {
    let db = node("2");
    let value = |i: usize| vec![i as u8; 1000 * (i % 60)];
    let pairs: Vec<_> = (0..400).map(|i| (format!("large:{i}"), value(i))).collect();
    assert!(db.blocking().set_many(&pairs).unwrap().into_iter().all(|written| written.is_ok()));
    // Some keys appear twice, some do not exist.
    let keys: Vec<String> = (0..900).map(|i| format!("large:{}", i * 7 % 450)).collect();
    let check = |values: gridkv::Values| {
        for i in 0..900 {
            let number = i * 7 % 450;
            assert_eq!(values.get(i), (number < 400).then(|| value(number)).as_deref(), "{i}");
        }
    };
    check(db.blocking().get_many(&keys).unwrap());
    check(db.blocking().on_core(0, |core| async move { core.get_many(&keys).await.unwrap() }).unwrap());
}

#[test]
fn a_scan_sees_every_key_once() {
    for cores in ["1", "2"] {
        let db = node(cores);
        let mut expected = BTreeMap::new();
        for i in 0..3000 {
            let key = format!("{}:{i}", if i % 3 == 0 { "fizz" } else { "plain" });
            db.blocking().set(&key, i.to_string()).unwrap();
            if i % 3 == 0 {
                expected.insert(key, i.to_string());
            }
        }
        let mut seen = BTreeMap::new();
        future::block_on(async {
            let mut scan = db.scan("fizz:");
            while let Some(pair) = scan.next().await {
                let (key, value) = pair.unwrap();
                let key = String::from_utf8(key.to_vec()).unwrap();
                let twice = seen.insert(key, String::from_utf8(value.to_vec()).unwrap());
                assert_eq!(twice, None, "a key came twice");
            }
        });
        assert_eq!(seen, expected);
        assert_eq!(db.blocking().scan_keys("fizz:").count(), expected.len());
        db.blocking().clear().unwrap();
        assert_eq!(db.blocking().scan_keys("").count(), 0);
    }
}

#[test]
fn code_on_a_core_reads_its_keys_in_place_and_any_key_by_a_hop() {
    let db = node("2");
    for i in 0..1000 {
        db.blocking().set(format!("k{i}"), format!("v{i}")).unwrap();
    }
    let owned = db.blocking().on_each_core(|core| async move {
        let mut owned = 0;
        let keys: Vec<_> = (0..1000).map(|i| format!("k{i}")).collect();
        for (i, key) in keys.iter().enumerate() {
            if core.owns(key) {
                owned += 1;
                assert_eq!(core.read(key, |v| v.to_vec()).unwrap().unwrap(), format!("v{i}").as_bytes());
            } else {
                assert!(matches!(core.read(key, |_| ()), Err(Error::NotOwned { .. })));
            }
            assert_eq!(core.get(key).await.unwrap().unwrap(), format!("v{i}"));
        }
        let values = core.get_many(&keys).await.unwrap();
        assert!((0..1000).all(|i| values.get(i) == Some(format!("v{i}").as_bytes())));
        core.set(format!("from:{}", core.id()), "x").await.unwrap();
        core.incr("counter", 10).await.unwrap();
        owned
    });
    assert_eq!(owned.unwrap().iter().sum::<usize>(), 1000);
    assert_eq!(db.blocking().incr("counter", 0).unwrap(), 20);
}

/// Client keys of other databases begin with a mark; an application's key may begin with the same bytes.
#[test]
fn a_key_may_begin_with_any_bytes() {
    let db = GridKv::builder().cores("2").unwrap().listen("127.0.0.1:0".parse().unwrap()).start().unwrap();
    let keys: Vec<Vec<u8>> =
        (0..=255).flat_map(|byte| [vec![0xff, byte], vec![0xff, byte, b'k'], vec![byte]]).collect();
    let blocking = db.blocking();
    for (number, key) in keys.iter().enumerate() {
        blocking.set(key, number.to_string()).unwrap();
        assert_eq!(blocking.incr(key, 1000).unwrap(), number as i64 + 1000);
    }
    let unique: BTreeSet<&Vec<u8>> = keys.iter().collect();
    let values = blocking.get_many(&keys).unwrap();
    assert_eq!(values.found(), keys.len());
    let asked = keys.clone();
    let on_cores = blocking.on_each_core(|core| async move {
        let values = core.get_many(&asked).await.unwrap();
        let mut read = 0;
        for (at, key) in asked.iter().enumerate() {
            let value = values.get(at).unwrap();
            assert_eq!(core.get(key).await.unwrap().unwrap(), value);
            if core.owns(key) {
                assert!(core.read(key, |found| found == value).unwrap().unwrap());
                read += 1;
            }
        }
        read
    });
    assert_eq!(on_cores.unwrap().iter().sum::<usize>(), keys.len());
    let scanned: BTreeSet<_> = blocking.scan_keys("").map(Result::unwrap).collect();
    assert_eq!(scanned.len(), unique.len());
    let mut client = std::net::TcpStream::connect(db.resp_addr().unwrap()).unwrap();
    client.write_all(b"SELECT 1\r\nGET k\r\nSET k other\r\nSELECT 0\r\nDBSIZE\r\nQUIT\r\n").unwrap();
    let mut said = String::new();
    client.read_to_string(&mut said).unwrap();
    assert_eq!(said, format!("+OK\r\n$-1\r\n+OK\r\n+OK\r\n:{}\r\n+OK\r\n", unique.len()));
    let deleted = blocking.delete_many(&keys).unwrap();
    assert_eq!(deleted.into_iter().filter(|deleted| matches!(deleted, Ok(true))).count(), unique.len());
    assert_eq!(blocking.scan_keys("").count(), 0, "that of database 1 is no key of the application");
}

#[test]
fn a_task_that_panics_on_a_core_hurts_nobody_else() {
    let db = node("1");
    let panicked = db.blocking().on_core(0, |_| async { panic!("a bug in application code") });
    assert!(matches!(panicked, Err::<(), _>(Error::Panicked)));
    db.blocking().set("still", "here").unwrap();
    assert!(db.blocking().exists("still").unwrap());
    assert!(matches!(db.blocking().on_core(9, |_| async {}), Err(Error::NoSuchCore { core: 9, cores: 1 })));
}

#[test]
fn futures_that_are_dropped_early_leave_nothing_behind() {
    let db = node("2");
    db.blocking().set("k", "v").unwrap();
    for _ in 0..2000 {
        let mut pending = Box::pin(db.get("k"));
        let _ = future::block_on(future::poll_once(&mut pending));
        drop(pending);
    }
    db.blocking()
        .on_each_core(|core| async move {
            let keys: Vec<_> = (0..64).map(|i| format!("k{i}")).collect();
            for _ in 0..2000 {
                let _ = future::poll_once(Box::pin(core.get_many(&keys))).await;
            }
        })
        .unwrap();
    assert_eq!(db.blocking().get("k").unwrap().unwrap(), "v");
}

/// Keeps the first core busy until the sender is dropped.
fn hold_core(db: &GridKv) -> flume::Sender<()> {
    let ((release, released), (hold, held)) = (flume::bounded::<()>(0), flume::bounded::<()>(0));
    let work = db.on_core(0, move |_| async move {
        drop(hold);
        let _ = released.recv();
    });
    assert!(future::block_on(future::poll_once(work)).is_none() && held.recv().is_err());
    release
}

/// They are more than a lane and its detour hold together.
#[test]
fn the_calls_of_a_thread_keep_their_order_however_many_wait() {
    let db = node("1");
    let release = hold_core(&db);
    let mut calls = Vec::from_iter((0..6000).map(|_| Box::pin(db.incr("n", 1))));
    calls.iter_mut().for_each(|call| assert!(future::block_on(future::poll_once(call)).is_none()));
    drop(release);
    // The last first: none needs another to be polled.
    assert!(calls.into_iter().rev().map(|call| future::block_on(call).unwrap()).eq((1..=6000).rev()));
}

/// As if a task met its timeouts, and moved between threads.
#[test]
fn a_write_that_was_given_up_does_not_replace_a_later_one_of_another_thread() {
    let db = node("1");
    let give_up = |key, value| assert!(future::block_on(future::poll_once(db.set(key, value))).is_none());
    let release = hold_core(&db);
    assert!(future::block_on(future::poll_once(db.stats())).is_none());
    give_up("a", "old");
    std::thread::scope(|scope| _ = scope.spawn(|| [give_up("a", "new"), give_up("b", "old")]));
    give_up("b", "new");
    drop(release);
    assert_eq!(["a", "b"].map(|key| db.blocking().get(key).unwrap().unwrap()), ["new"; 2]);
}

/// The calls are more than a few turns take.
#[test]
fn the_end_of_a_node_overtakes_no_earlier_call() {
    let db = node("1");
    let release = hold_core(&db);
    let (mut calls, mut close) = (Vec::from_iter((0..2000).map(|_| Box::pin(db.incr("n", 1)))), Box::pin(db.close()));
    calls.iter_mut().for_each(|call| assert!(future::block_on(future::poll_once(call)).is_none()));
    assert!(future::block_on(future::poll_once(&mut close)).is_none());
    drop(release);
    future::block_on(close).unwrap();
    assert_eq!(calls.into_iter().map(future::block_on).filter(Result::is_ok).count(), 2000);
}

fn threads_named_gridkv() -> usize {
    std::fs::read_dir("/proc/self/task")
        .unwrap()
        .filter_map(|task| std::fs::read_to_string(task.ok()?.path().join("comm")).ok())
        .filter(|name| name.starts_with("gridkv-lone"))
        .count()
}

/// The kernel releases a ring and its sockets only some time after a node was closed.
#[test]
fn a_node_starts_at_once_where_another_one_was_closed() {
    let free = crate::support::free_address();
    for _ in 0..20 {
        let db = GridKv::builder().cores("1").unwrap().shards(32).unwrap().listen(free).start().unwrap();
        let client = std::net::TcpStream::connect(free).unwrap();
        future::block_on(db.close()).unwrap();
        drop(client);
    }
}

#[test]
fn dropping_the_last_handle_ends_every_thread() {
    let db = GridKv::builder().cores("2").unwrap().thread_name("gridkv-lone").start().unwrap();
    let clone = db.clone();
    // Each core's executor has a helper thread for blocking calls, which inherits its name.
    assert!(threads_named_gridkv() >= 2);
    drop(db);
    clone.blocking().set("a", "b").unwrap();
    drop(clone);
    // The drop has joined the threads; the kernel may need a moment to remove the last one.
    let deadline = Instant::now() + Duration::from_secs(10);
    while threads_named_gridkv() > 0 {
        assert!(Instant::now() < deadline, "threads outlived the last handle");
        std::thread::yield_now();
    }
}

#[test]
fn writes_beyond_the_memory_limit_fail_and_reads_go_on() {
    let db = GridKv::builder().cores("1").unwrap().max_memory(4 << 20).start().unwrap();
    let blocking = db.blocking();
    blocking.set("kept", "value").unwrap();
    let large = vec![7; 64 << 10];
    let refused = (0..200).find_map(|i| blocking.set(format!("big:{i}"), &large).err());
    assert!(matches!(refused, Some(Error::OutOfMemory)), "{refused:?}");
    assert_eq!(blocking.get("kept").unwrap().unwrap(), "value");
    assert!(blocking.delete("big:0").unwrap());
}

#[test]
fn keys_of_a_core_are_read_in_place_in_groups() {
    let db = node("2");
    let blocking = db.blocking();
    let keys: Vec<String> = (0..200).map(|n| format!("key:{n}")).collect();
    for key in keys.iter().filter(|key| !key.ends_with('7')) {
        blocking.set(key, key).unwrap();
    }
    let (own, others): (Vec<_>, Vec<_>) = keys.iter().cloned().partition(|key| db.core_of(key) == 0);
    let expected: Vec<_> = own.iter().map(|key| (!key.ends_with('7')).then(|| key.clone())).collect();
    let (read, refused) = blocking
        .on_core(0, move |core| async move {
            let mut read = Vec::new();
            let text = |value: &[u8]| String::from_utf8_lossy(value).into_owned();
            core.read_many(&own, |at, value| {
                assert_eq!(at, read.len());
                read.push(value.map(text));
            })
            .unwrap();
            let mut looked = 0;
            let mixed = [own[0].as_str(), others[0].as_str(), own[1].as_str()];
            let refused = core.read_many(&mixed, |_, _| looked += 1);
            (read, (looked, matches!(refused, Err(Error::NotOwned { core: 0, owner: 1 }))))
        })
        .unwrap();
    assert_eq!(read, expected);
    assert_eq!(refused, (1, true));
    blocking.close().unwrap();
}

#[test]
fn an_embedder_brings_its_own_backend() {
    use gridkv_engine::backend::Registry;
    // Stands for any backend that an application adds under its own name.
    let db = GridKv::builder()
        .cores("2")
        .unwrap()
        .custom_backend("mine", |config| Registry::default().make("memory", config))
        .start()
        .unwrap();
    let blocking = db.blocking();
    for n in 0..100 {
        blocking.set(format!("key:{n}"), n.to_string()).unwrap();
    }
    assert_eq!(blocking.get("key:42").unwrap().as_deref(), Some(&b"42"[..]));
    assert_eq!(future::block_on(db.stats()).unwrap().keys(), 100);
    blocking.close().unwrap();
    let refused = GridKv::builder().backend("abacus").start();
    assert!(matches!(refused, Err(Error::Config(_))));
}

/// The callers share one exchange with the core, and each writes the rest of its own reply.
#[test]
fn long_replies_of_commands_reach_their_own_callers() {
    let db = node("1");
    let items = || (0..10_000).map(|number| number.to_string());
    assert_eq!(db.command("RPUSH").arg("list").args(items()).wait().unwrap().as_i64(), Some(10_000));
    let from = |first: usize| db.command("LRANGE").args(["list", &first.to_string(), "-1"]).into_future();
    let all = future::zip(future::zip(from(0), from(9998)), from(5000));
    let ((long, short), other) = future::block_on(all);
    for (reply, first) in [(long, 0), (short, 9998), (other, 5000)] {
        let expected = items().skip(first).map(|item| CommandReply::Value(item.into())).collect();
        assert!(reply.unwrap() == CommandReply::List(expected), "from {first} on");
    }
}
