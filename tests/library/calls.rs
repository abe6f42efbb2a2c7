//! Updates, lifetimes, typed maps and pipelines; and what tests of applications need.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::config::Fsync;
use gridkv::{CommandReply, Error, GridKv, KeyLifetime, PipelineCall, SetOptions};

use crate::support::Scratch;

const HOUR: Duration = Duration::from_secs(3600);

fn node() -> GridKv {
    GridKv::builder().cores("2").unwrap().start().unwrap()
}

fn hours(lifetime: Result<KeyLifetime, Error>) -> Option<u64> {
    lifetime.unwrap().left().map(|left| (left.as_secs() + 1800) / 3600)
}

#[test]
fn no_update_is_lost_on_a_node_or_in_a_cluster() {
    for nodes in [vec![node()], super::embedded_cluster::three()] {
        let map = |at: usize| nodes[at % nodes.len()].blocking().map::<Vec<u32>>("lists");
        std::thread::scope(|threads| {
            for own in 0..3 {
                let push = move |n| map(own).update("l", |list| Some([list.unwrap_or_default(), vec![n]].concat()));
                threads.spawn(move || (0..30).for_each(|n| assert_eq!(push(n).unwrap().unwrap().last(), Some(&n))));
            }
        });
        assert_eq!(map(0).get("l").unwrap().unwrap().len(), 90);
        assert_eq!((map(1).update("l", |_| None), map(2).get("l")), (Ok(None), Ok(None)));
    }
}

#[test]
fn an_update_keeps_the_expiry_unless_its_map_has_a_ttl() -> Result<(), Error> {
    let db = node().blocking();
    assert_eq!(db.ttl("m:k")?, KeyLifetime::Absent);
    assert!(!db.compare_and_set("m:k", "", "1")? && !db.compare_and_delete("m:k", "")?);
    assert_eq!(db.update("m:k", |old| old.is_none().then_some("1"))?.unwrap(), "1");
    assert_eq!(db.ttl("m:k")?, KeyLifetime::Forever);
    db.expire("m:k", HOUR)?;
    assert!(db.compare_and_set("m:k", "1", "2")? && !db.compare_and_set("m:k", "1", "3")?);
    assert_eq!((db.update("m:k", |_| Some("4"))?.unwrap(), hours(db.ttl("m:k"))), ("4".into(), Some(1)));
    let map = db.map::<u32>("m").ttl(5 * HOUR);
    assert_eq!((map.update("k", |old| Some(old? + 1))?, hours(map.lifetime("k"))), (Some(5), Some(5)));
    db.list("list").push_back("item").wait()?;
    assert_eq!(db.update("list", |_| Some("v")), Err(Error::WrongType));
    Ok(())
}

#[test]
fn a_map_reads_lists_and_clears_only_its_own_keys() -> Result<(), Error> {
    let db = node().blocking();
    let (users, others) = (db.map::<u32>("user"), db.map::<u32>("users"));
    (0..600).try_for_each(|n| users.set(n.to_string(), &n))?;
    others.set("7", &0)?;
    assert_eq!(users.get_many(&["7", "none", "599"])?, [Some(7), None, Some(599)]);
    db.set("user:odd", "no json")?;
    assert!(matches!(users.get_many(&["7", "odd"]), Err(Error::Json { .. })));
    let (right, wrong): (Vec<_>, Vec<_>) = users.iter().partition(Result::is_ok);
    assert_eq!((right.len(), wrong.len()), (600, 1));
    assert!(right.into_iter().flatten().all(|(key, value)| key == value.to_string()));
    assert_eq!((users.clear()?, users.iter().count(), others.get("7")?), (601, 0, Some(0)));
    Ok(())
}

#[test]
fn a_moved_clock_ends_keys_and_locks_for_every_way_to_read_and_only_on_its_node() -> Result<(), Error> {
    let (moved, other) = (node(), node().blocking());
    let (db, keys) = (moved.blocking(), Vec::from_iter((0..8).map(|n| n.to_string())));
    for (key, db) in keys.iter().flat_map(|key| [(key, &db), (key, &other)]) {
        db.set_with(key, "1", SetOptions::new().ttl(2 * HOUR))?;
        assert_eq!((db.incr(key, 1)?, db.get(key)?.unwrap()), (2, "2".into()));
    }
    let lock = db.lock("lock", HOUR, Duration::ZERO).wait()?.unwrap();
    db.advance_clock(HOUR)?;
    assert_eq!([hours(db.ttl("0")), hours(other.ttl("0"))], [Some(1), Some(2)]);
    assert!(db.lock("lock", HOUR, Duration::ZERO).wait()?.unwrap().fence() > lock.fence() + 3_600_000_000);
    db.advance_clock(HOUR)?;
    assert_eq!((db.get("0")?, db.incr("1", 1)?, db.get_many(&keys)?.found()), (None, 1, 1));
    assert_eq!(moved.command("EXISTS").args(&keys).wait()?.as_i64(), Some(1));
    let mut tx = db.transaction();
    let reads = Vec::from_iter(keys[2..].iter().map(|key| tx.get(key)));
    tx.command(["RENAME", "1", "other"]);
    let replies = tx.commit().wait()?;
    assert!(reads.into_iter().all(|read| replies.get(read) == Ok(None)));
    db.set_with("new", "v", SetOptions::new().ttl(HOUR))?;
    assert_eq!(hours(db.ttl("new")), Some(1));

    let folder = Scratch::new("clock");
    assert!(GridKv::builder().data(&folder, Fsync::Never).start()?.blocking().advance_clock(HOUR).is_err());
    assert!(db.advance_clock(Duration::MAX).is_err());
    Ok(())
}

#[test]
fn no_call_meets_a_timeout_under_a_paused_clock() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let calls = async {
        let db = GridKv::builder().cores("2")?.spin(Duration::ZERO).never_park().start_async().await?;
        for round in 0..50 {
            db.set("long", [round; 5000]).await?;
            db.get_many(&["a", "b", "c", "long"]).await?;
            db.lock("lock", HOUR, Duration::ZERO).await?.unwrap().release().await?;
            db.stats().await?;
        }
        db.close().await
    };
    assert_eq!(runtime.block_on(async { tokio::time::timeout(Duration::from_secs(30), calls).await }), Ok(Ok(())));
}

#[test]
fn a_paused_clock_goes_on_while_a_task_waits_for_a_lock() -> Result<(), Error> {
    let db = GridKv::builder().cores("1")?.never_park().start()?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
    let held = db.lock("lock", HOUR, Duration::ZERO).wait()?.unwrap();
    runtime.spawn(async move {
        tokio::time::sleep(HOUR).await;
        held.release().await
    });
    assert!(runtime.block_on(db.lock("lock", HOUR, Duration::from_secs(20)))?.is_some());
    Ok(())
}

#[test]
fn a_pipeline_keeps_the_order_of_each_key_and_has_a_result_for_each_call() {
    let folder = Scratch::new("pipeline");
    let on_disk = GridKv::builder().cores("2").unwrap().data(&folder, Fsync::Always).start().unwrap();
    for nodes in [vec![node()], vec![on_disk], super::embedded_cluster::three(), super::sequence::three(2)] {
        let (db, text) = (&nodes[0], |text: String| Ok(CommandReply::Value(text.into())));
        let of_round = |round: i64| {
            let (key, ok) = (format!("k{}", round % 7), Ok(CommandReply::Status("OK".into())));
            [
                (PipelineCall::set(&key, round.to_string()), ok),
                (PipelineCall::incr(&key, 2), Ok(CommandReply::Integer(round + 2))),
                (PipelineCall::command(["LPUSH", &key, "item"]), Err(Error::WrongType)),
                (PipelineCall::get(&key), text((round + 2).to_string())),
                (PipelineCall::command(["EXISTS", &key]), Ok(CommandReply::Integer(1))),
                (PipelineCall::delete(&key), Ok(CommandReply::Integer(1))),
                (PipelineCall::get(&key), Ok(CommandReply::Nil)),
            ]
        };
        let (calls, wanted): (Vec<_>, Vec<_>) = (0..100).flat_map(of_round).unzip();
        assert_eq!(block_on(db.pipeline(calls).into_future()), wanted);

        let items = Vec::from_iter((0..3000).map(|n| format!("{n:0100}")));
        let results = Vec::from_iter(db.blocking().pipeline([
            PipelineCall::command([] as [&str; 0]),
            PipelineCall::set(vec![b'k'; 1 << 20], "v"),
            PipelineCall::set_with_ttl("a", "1", HOUR),
            PipelineCall::command(["RPUSH", "list"].into_iter().chain(items.iter().map(String::as_str))),
            PipelineCall::command(["EXISTS", "a", "list", "b"]),
            PipelineCall::set("b", "2"),
            PipelineCall::command(["LRANGE", "list", "0", "-1"]),
        ]));
        assert!(matches!(results[..2], [Err(Error::Reply(_)), Err(Error::KeyTooLong { .. })]));
        assert_eq!(results[4], Ok(CommandReply::Integer(2)));
        let all = CommandReply::List(items.into_iter().map(|item| text(item).unwrap()).collect());
        assert!(results[6] == Ok(all));
    }
}

#[test]
fn an_endless_pipeline_takes_its_calls_only_a_little_ahead_and_fails_them_after_a_close() {
    let (db, taken) = (node().blocking(), Arc::new(AtomicUsize::new(0)));
    db.set("long", vec![7; 256 << 10]).unwrap();
    for (key, most_ahead) in [("absent", 1024), ("long", 16)] {
        let (count, before) = (taken.clone(), taken.load(SeqCst));
        let mut results =
            db.pipeline(std::iter::repeat_with(move || (count.fetch_add(1, SeqCst), PipelineCall::get(key)).1));
        for read in 0..most_ahead * 5 {
            assert!(results.next().unwrap().is_ok() && taken.load(SeqCst) - before <= read + most_ahead);
        }
    }
    let hits = || db.stats().unwrap().total().store.hits;
    let (before, keys) = (hits(), (0..5000).map(|at| if at < 3000 { "absent" } else { "long" }));
    let mut results = db.pipeline(keys.map(PipelineCall::get)).skip(3000);
    assert!(results.next().unwrap().is_ok() && hits() - before <= 8, "long results have piled up");
    assert_eq!(results.filter(|result| matches!(result, Ok(CommandReply::Value(_)))).count(), 1999);
    db.close().unwrap();
    assert_eq!(
        Vec::from_iter(db.pipeline([PipelineCall::get("k"), PipelineCall::command(["DBSIZE"])])),
        vec![Err(Error::Closed); 2]
    );
}
