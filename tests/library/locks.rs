//! A lock has one holder, whatever its callers and the eviction do, and leaves nothing behind.

use std::time::Duration;

use futures_lite::future::{block_on, poll_once};
use gridkv::{Builder, Error, EvictionPolicy, GridKv, SetOptions};

use crate::support::until;

const HOUR: Duration = Duration::from_secs(3600);

fn one_core() -> Builder {
    GridKv::builder().cores("1").unwrap()
}

#[test]
fn a_call_that_is_dropped_at_any_step_holds_no_lock() {
    for nodes in [vec![one_core().spin(Duration::ZERO).start().unwrap()], super::embedded_cluster::three()] {
        let db = &nodes[0];
        for (round, polls) in (1..6).cycle().take(20).enumerate() {
            let key = format!("lock:{round}");
            let mut taking = db.lock(&key, HOUR, Duration::ZERO);
            // The last step of the call has ended when a later write of its key has.
            let step = |_| (db.command("HDEL").args([&key, "none"]).wait(), block_on(poll_once(&mut taking))).1;
            if let Some(lock) = (0..polls).find_map(step) {
                assert_eq!(lock.unwrap().unwrap().release().wait(), Ok(true));
            }
            drop(taking);
            _ = until("the lock is free", || db.lock(&key, HOUR, Duration::ZERO).wait().unwrap());
        }
    }
}

#[test]
fn eviction_spares_a_lock_only_while_it_is_held() -> Result<(), Error> {
    for policy in [EvictionPolicy::AllkeysLfu, EvictionPolicy::AllkeysLru, EvictionPolicy::AllkeysRandom] {
        let db = one_core().max_memory(2 << 20).eviction(policy).start()?.blocking();
        let lock = |number| db.lock(format!("job:{number}"), HOUR, Duration::ZERO).wait().unwrap();
        let held = Vec::from_iter((0..20).map(|number| lock(number).unwrap()));
        db.hash("plain").set_many([("fence", "1"), ("1", "")]).wait()?;
        for key in (0..4000).map(|page| format!("page:{page}")) {
            db.set_with(&key, [b'x'; 8000], SetOptions::new().ttl(HOUR))?;
            (0..3).try_for_each(|_| db.touch(&key).map(drop))?;
        }
        assert!((0..20).all(|number| lock(number).is_none()) && !db.exists("plain")?, "{policy:?}");
        assert!(held.into_iter().all(|lock| lock.release().wait() == Ok(true)));
    }
    Ok(())
}

#[test]
fn the_key_of_a_lock_goes_soon_after_its_end_and_the_numbers_go_on_rising() -> Result<(), Error> {
    let db = one_core().start()?.blocking();
    let lock = |key| db.lock(key, HOUR, Duration::ZERO).wait().unwrap();
    let [released, expired, extended] = ["a", "b", "c"].map(|key| lock(key).unwrap());
    let last = released.fence();
    assert!(released.release().wait()? && extended.extend(3 * HOUR).wait()?);
    db.advance_clock(Duration::from_secs(3))?;
    until("the released lock has no key", || (db.stats().unwrap().keys() == 2).then_some(()));
    db.advance_clock(HOUR)?;
    until("nor has the expired one", || (db.stats().unwrap().keys() == 1).then_some(()));
    assert!(lock("a").unwrap().fence() > last && lock("c").is_none());
    let next = lock("b").unwrap();
    assert!(!expired.extend(HOUR).wait()? && !expired.release().wait()? && lock("b").is_none());
    assert!(next.release().wait()? && extended.release().wait()?);
    Ok(())
}

#[test]
fn a_full_node_extends_and_releases_a_lock() -> Result<(), Error> {
    let node = one_core().max_memory(2 << 20).start()?;
    let db = node.blocking();
    let lock = db.lock("job", HOUR, Duration::ZERO).wait()?.unwrap();
    (0..).map(|number: u32| db.set(number.to_string(), [b'x'; 100])).find(Result::is_err);
    node.command("CONFIG").args(["SET", "maxmemory", "1mb"]).wait()?;
    assert_eq!(db.set("k", "v"), Err(Error::OutOfMemory));
    assert!(lock.extend(2 * HOUR).wait()? && lock.release().wait()?);
    assert_eq!(db.hash("job").len().wait()?, 1);
    Ok(())
}
