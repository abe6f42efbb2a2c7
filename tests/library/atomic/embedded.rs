//! Transactions and locks of the crate.

use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::{CoreHandle, Error, GridKv};

use crate::support::{PATIENCE, cpus};

/// Enough keys to lie on all cores.
const ACCOUNTS: usize = 16;

fn start() -> GridKv {
    GridKv::builder().cores(&cpus().min(2).to_string()).unwrap().start().unwrap()
}

#[test]
fn a_transaction_takes_any_keys_and_fails_after_a_change_of_a_watched_one() {
    let db = start();
    for n in 0..ACCOUNTS as u64 {
        let key = format!("a{n}");
        let mut tx = db.transaction().watch(&key).wait().unwrap();
        tx.add(db.list("log").push_back("never"));
        db.blocking().set(&key, "5").unwrap();
        assert_eq!(tx.commit().wait().unwrap_err(), Error::Conflict);

        let mut tx = db.transaction().watch(&key).wait().unwrap();
        let (len, wrong, count) = (tx.add(db.list("log").push_back("x")), tx.get("log"), tx.incr(&key, 2));
        let replies = tx.commit().wait().unwrap();
        assert_eq!((replies.get(len), replies.get(count)), (Ok(n + 1), Ok(7)));
        assert_eq!((replies.get(wrong), replies.check()), (Err(Error::WrongType), Err(Error::WrongType)));
    }
    let mut tx = db.transaction();
    tx.delete("log");
    tx.command(["NONSENSE"]);
    assert!(tx.commit().wait().is_err());
    (0..ACCOUNTS).for_each(|n| assert!(db.list("log").move_front_to(format!("q{n}")).wait().unwrap().is_some()));
}

#[test]
fn a_lock_has_one_holder_and_rising_numbers() {
    let (db, hour) = (start(), Duration::from_secs(3600));
    let late = db.lock("lock", Duration::from_millis(1), Duration::ZERO).wait().unwrap().unwrap();
    let next = db.lock("lock", hour, PATIENCE).wait().unwrap().unwrap();
    assert!(next.fence() > late.fence());
    assert_eq!((late.extend(hour).wait(), late.release().wait()), (Ok(false), Ok(false)));
    assert!(db.lock("lock", hour, Duration::ZERO).wait().unwrap().is_none());
    assert_eq!((next.extend(hour).wait(), next.release().wait()), (Ok(true), Ok(true)));

    let highest = std::sync::Mutex::new(0);
    let work = || {
        for _ in 0..20 {
            let lock = db.lock("lock", hour, PATIENCE).wait().unwrap().unwrap();
            let mut alone = highest.try_lock().unwrap();
            assert!(lock.fence() > std::mem::replace(&mut *alone, lock.fence()) && lock.extend(hour).wait().unwrap());
            drop(alone);
            assert!(lock.release().wait().unwrap());
        }
    };
    std::thread::scope(|scope| (0..4).for_each(|_| _ = scope.spawn(work)));
}

#[test]
fn closing_the_node_ends_every_wait() {
    for _ in 0..8 {
        let db = start();
        let (ended, ends) = std::sync::mpsc::channel::<()>();
        let (list, mut news) = (db.list("empty"), db.blocking().subscribe(["news"]).unwrap());
        let mut feed = db.blocking().changes(gridkv::ChangeCursor::now());
        let waits: [Box<dyn FnOnce() + Send>; 3] = [
            Box::new(move || assert!(matches!(list.pop_front_wait(Duration::MAX).wait(), Err(Error::Closed)))),
            Box::new(move || assert!(news.next().is_none())),
            Box::new(move || assert!(feed.any(|batch| matches!(batch, Err(Error::Closed))))),
        ];
        for wait in waits {
            let ended = ended.clone();
            std::thread::spawn(move || {
                wait();
                ended.send(()).unwrap();
            });
        }
        // A later wait that has run out shows that the cores have taken the others.
        assert!(db.list("other").pop_front_wait(Duration::from_millis(50)).wait().unwrap().is_none());
        futures_lite::future::block_on(db.close()).unwrap();
        (0..3).for_each(|_| ends.recv_timeout(PATIENCE).expect("a caller still waits"));
    }
}

#[test]
fn the_patterns_of_sort_read_any_keys() {
    let db = start();
    for n in 0..ACCOUNTS {
        db.list("ids").push_back(n.to_string()).wait().unwrap();
        db.blocking().set(format!("w{n}"), format!("-{n}")).unwrap();
    }
    let line = ["SORT", "ids", "BY", "w*", "LIMIT", "0", "1", "GET", "w*", "STORE", "{ids}first"];
    assert_eq!(db.command(line[0]).args(&line[1..]).wait().unwrap().as_i64(), Some(1));
    assert_eq!(db.list("{ids}first").pop_front().wait().unwrap().unwrap(), "-15");
    let mut tx = db.transaction();
    tx.command(line);
    tx.commit().wait().unwrap().check().unwrap();
    assert_eq!(db.list("{ids}first").pop_front().wait().unwrap().unwrap(), "-15");
}

/// Adds 1 to each account of its core in place, so many times. Returns how much it has added.
async fn add_in_place(core: CoreHandle, rounds: usize) -> i64 {
    let own = Vec::from_iter((0..ACCOUNTS).map(|n| format!("a{n}")).filter(|key| core.owns(key)));
    for _ in 0..rounds {
        for key in &own {
            let balance: i64 = core.read(key, |text| str::from_utf8(text).unwrap().parse().unwrap()).unwrap().unwrap();
            // Time for another core to decide a transaction.
            std::thread::sleep(Duration::from_micros(20));
            core.write(key, (balance + 1).to_string()).unwrap();
        }
        core.sleep(Duration::from_micros(200)).await;
    }
    (rounds * own.len()) as i64
}

#[test]
fn code_on_a_core_loses_no_write_and_gets_no_error_while_its_keys_are_locked() {
    let db = start();
    let script = "redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) - 1) return redis.call('INCR', KEYS[2])";
    (0..ACCOUNTS).for_each(|n| db.blocking().set(format!("a{n}"), "0").unwrap());
    let added: i64 = std::thread::scope(|scope| {
        let adders = scope.spawn(|| block_on(db.on_each_core(|core| add_in_place(core, 500))).unwrap());
        for step in (0..).take_while(|_| !adders.is_finished()) {
            let [from, to] = [step * 7, step / 3].map(|n| format!("a{}", n % ACCOUNTS));
            if step % 2 == 0 {
                db.command("EVAL").args([script, "2", &from, &to]).wait().unwrap();
            } else {
                let mut transaction = db.transaction();
                let _ = (transaction.incr(from, -1), transaction.incr(to, 1));
                transaction.commit().wait().unwrap().check().unwrap();
            }
        }
        adders.join().unwrap().into_iter().sum()
    });
    assert_eq!((0..ACCOUNTS).map(|n| db.blocking().incr(format!("a{n}"), 0).unwrap()).sum::<i64>(), added);
}
