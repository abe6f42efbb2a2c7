//! Checks the change counters of the read cache under every schedule and every result of a load that the memory model
//! allows (loom). The counters are the product's; around them stand an owner with two keys and a reader with a cache.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use gridkv_engine::changes::{ChangeStamp, ChangeTable, ChangeTracker, SharedWord};
use gridkv_engine::hash::KeyHash;
use loom::sync::Mutex;
use loom::sync::atomic::{AtomicU32, AtomicU64};
use loom::thread;

#[derive(Default)]
struct CheckedWord(AtomicU32);

impl SharedWord for CheckedWord {
    /// So that counters wrap within a run.
    const LAST_COUNT: u32 = 1;

    fn load(&self, order: Ordering) -> u32 {
        self.0.load(order)
    }

    fn store(&self, value: u32, order: Ordering) {
        self.0.store(value, order);
    }
}

/// How the owner treats the counters.
#[derive(Clone, Copy, PartialEq)]
enum OwnerConduct {
    Right,
    LeavesOutAWrite,
    LeavesOutAClear,
    CountsAfterItsReply,
    StampsAfterItsRead,
}

/// A core. The lock around it stands for its inbox: it does one thing at a time.
struct ModelOwner {
    tracker: ChangeTracker<CheckedWord>,
    value: u64,
}

const KEY: KeyHash = KeyHash(0);
/// It has the same counter.
const NEIGHBOUR: KeyHash = KeyHash(2);

struct ModelWorld {
    conduct: OwnerConduct,
    table: ChangeTable<CheckedWord>,
    owner: Mutex<ModelOwner>,
    /// The last value whose write has completed, or that a read has returned.
    known: AtomicU64,
    /// For all runs of a model. A panic within one would drop the locks of its other threads outside loom, and abort.
    has_old_read: Arc<AtomicBool>,
}

impl ModelWorld {
    fn write(&self, value: u64, is_clear: bool) {
        let mut owner = self.owner.lock().unwrap();
        owner.value = value;
        if self.conduct == OwnerConduct::CountsAfterItsReply {
            self.known.fetch_max(value, Ordering::AcqRel);
        }
        match is_clear {
            false if self.conduct != OwnerConduct::LeavesOutAWrite => owner.tracker.on_change(KEY),
            true if self.conduct != OwnerConduct::LeavesOutAClear => owner.tracker.on_change_of_all(),
            _ => {}
        }
        drop(owner);
        self.known.fetch_max(value, Ordering::AcqRel);
    }

    /// Stamp and read are two steps of the owner, as they are for a request that waits for the disk.
    fn fetch(&self) -> (u64, ChangeStamp) {
        let (read, stamp) =
            (|| self.owner.lock().unwrap().value, || self.owner.lock().unwrap().tracker.stamp(KEY).unwrap());
        if self.conduct == OwnerConduct::StampsAfterItsRead {
            return (read(), stamp());
        }
        let stamp = stamp();
        (read(), stamp)
    }

    fn read(&self, cache: &mut Option<(u64, ChangeStamp)>) {
        let least = self.known.load(Ordering::Acquire);
        let hit = cache.filter(|(_, stamp)| self.table.current(KEY) == *stamp);
        let (value, _) = *cache.insert(hit.unwrap_or_else(|| self.fetch()));
        self.has_old_read.fetch_or(value < least, Ordering::Relaxed);
        self.known.fetch_max(value, Ordering::AcqRel);
    }
}

/// Runs `writes` beside so many readers with so many reads each.
fn check(conduct: OwnerConduct, readers: usize, reads: usize, writes: fn(&ModelWorld)) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = (readers > 1).then_some(2);
    let has_old_read = Arc::new(AtomicBool::new(false));
    let verdict = has_old_read.clone();
    model.check(move || {
        let table = ChangeTable::new(2);
        let owner = Mutex::new(ModelOwner { tracker: ChangeTracker::new(table.clone()), value: 0 });
        let world = Arc::new(ModelWorld {
            conduct,
            table,
            owner,
            known: AtomicU64::new(0),
            has_old_read: has_old_read.clone(),
        });
        let reader = |_| {
            let world = world.clone();
            thread::spawn(move || {
                let mut cache = None;
                (0..reads).for_each(|_| world.read(&mut cache));
            })
        };
        let readers: Vec<_> = (0..readers).map(reader).collect();
        writes(&world);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
    assert!(!verdict.load(Ordering::Relaxed), "a read is out of date");
}

fn write_and_clear(world: &ModelWorld) {
    world.write(1, false);
    world.write(2, true);
}

#[test]
fn a_read_sees_every_write_that_has_completed() {
    check(OwnerConduct::Right, 1, 3, write_and_clear);
}

#[test]
fn a_key_stays_watched_whatever_its_neighbour_does() {
    check(OwnerConduct::Right, 1, 3, |world| {
        world.owner.lock().unwrap().tracker.on_change(NEIGHBOUR);
        world.write(1, false);
    });
}

#[test]
fn a_counter_that_wraps_brings_no_old_value_back() {
    check(OwnerConduct::Right, 1, 2, |world| {
        world.write(1, false);
        world.fetch();
        world.write(2, false);
    });
}

#[test]
fn a_read_sees_what_another_thread_has_read() {
    check(OwnerConduct::Right, 2, 2, |world| world.write(1, false));
}

#[test]
#[should_panic(expected = "a read is out of date")]
fn the_model_notices_a_write_that_is_not_counted() {
    check(OwnerConduct::LeavesOutAWrite, 1, 2, write_and_clear);
}

#[test]
#[should_panic(expected = "a read is out of date")]
fn the_model_notices_a_clear_that_is_not_counted() {
    check(OwnerConduct::LeavesOutAClear, 1, 2, write_and_clear);
}

#[test]
#[should_panic(expected = "a read is out of date")]
fn the_model_notices_a_count_after_the_reply() {
    check(OwnerConduct::CountsAfterItsReply, 1, 2, write_and_clear);
}

#[test]
#[should_panic(expected = "a read is out of date")]
fn the_model_notices_a_stamp_after_the_read() {
    check(OwnerConduct::StampsAfterItsRead, 1, 2, write_and_clear);
}
