//! Writers on every door beside readers with every cached call; the history of each key must be linearizable.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::{Builder, Error, GridKv, LoadOptions, SetOptions};

use super::history::{Sighting, TimedCall, judge};
use crate::support::resp::{Client, Reply};
use crate::support::{RaiseOnDrop, until};

const KEYS: usize = 6;
const WRITERS: u64 = 2;
const READERS: usize = 3;
/// How often each writer goes through all doors.
const ROUNDS: usize = 25;

/// What a writer has, to write a number under a key.
pub(crate) struct WriterKit<'a> {
    pub(crate) db: &'a GridKv,
    client: Client,
    pub(crate) key: String,
    pub(crate) number: u64,
    before: Option<u64>,
}

impl WriterKit<'_> {
    /// All values have the same length, so that some are overwritten in place.
    pub(crate) fn text(&self) -> String {
        self.number.to_string()
    }

    fn resp(&mut self, line: &str) -> Reply {
        let line = line.replace("$k", &self.key).replace("$v", &self.text());
        let reply = self.client.call(&line.split(' ').collect::<Vec<_>>());
        assert!(!reply.is_error(), "{line}: {reply:?}");
        reply
    }

    fn resp_all(&mut self, lines: &[&str]) {
        lines.iter().for_each(|line| _ = self.resp(line));
    }
}

/// What a door leaves behind.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum DoorEffect {
    Writes,
    Removes,
    RemovesAll,
}

pub(crate) type WriterDoor = (DoorEffect, fn(&mut WriterKit<'_>));

pub(crate) const DOORS: [WriterDoor; 23] = [
    (DoorEffect::Writes, |w| w.db.blocking().set(&w.key, w.text()).unwrap()),
    (DoorEffect::Writes, |w| {
        let options = SetOptions::new().ttl(Duration::from_secs(3600));
        w.db.blocking().set_with(&w.key, w.text(), options).unwrap();
    }),
    (DoorEffect::Writes, |w| w.db.blocking().set_many(&[(&w.key, w.text())]).unwrap().remove(0).unwrap()),
    (DoorEffect::Writes, |w| _ = w.db.blocking().incr(&w.key, (w.number - w.before.unwrap_or(0)) as i64).unwrap()),
    (DoorEffect::Writes, |w| _ = w.db.command("SETRANGE").arg(&w.key).arg("0").arg(w.text()).wait().unwrap()),
    (DoorEffect::Writes, |w| block_on(w.db.map::<u64>("n").set(&w.key[2..], &w.number)).unwrap()),
    (DoorEffect::Writes, |w| {
        let (key, text) = (w.key.clone(), w.text());
        w.db.blocking().on_core(w.db.core_of(&key), |core| async move { core.write(key, text) }).unwrap().unwrap();
    }),
    (DoorEffect::Writes, |w| {
        let (key, text, other) = (w.key.clone(), w.text(), (w.db.core_of(&w.key) + 1) % w.db.cores());
        w.db.blocking().on_core(other, |core| async move { core.set(key, text).await }).unwrap().unwrap();
    }),
    (DoorEffect::Writes, |w| w.resp_all(&["SET $k $v"])),
    (DoorEffect::Writes, |w| w.resp_all(&["MSET $k $v other $v"])),
    (DoorEffect::Writes, |w| w.resp_all(&["MULTI", "SET $k 0", "SET $k $v", "EXEC"])),
    (DoorEffect::Writes, |w| w.resp_all(&["MULTI", "SET {$k}:new $v", "RENAME {$k}:new $k", "EXEC"])),
    (DoorEffect::Writes, |w| w.resp_all(&["MULTI", "SET {$k}:new $v", "COPY {$k}:new $k REPLACE", "EXEC"])),
    (DoorEffect::Writes, |w| w.resp_all(&["GETSET $k $v"])),
    (DoorEffect::Removes, |w| _ = w.db.blocking().delete(&w.key).unwrap()),
    (DoorEffect::Removes, |w| _ = w.db.blocking().delete_many(&[&w.key]).unwrap()),
    (DoorEffect::Removes, |w| w.resp_all(&["UNLINK $k"])),
    (DoorEffect::Removes, |w| w.resp_all(&["MOVE $k 1", "SELECT 1", "DEL $k", "SELECT 0"])),
    (DoorEffect::Removes, |w| w.resp_all(&["PEXPIREAT $k 1"])),
    (DoorEffect::Removes, |w| {
        // Its time ends while readers have it.
        w.resp("PEXPIRE $k 3");
        until("the key has expired", || (w.resp("EXISTS $k").integer() == 0).then_some(()));
    }),
    (DoorEffect::RemovesAll, |w| w.db.blocking().clear().unwrap()),
    (DoorEffect::RemovesAll, |w| w.resp_all(&["FLUSHALL"])),
    (DoorEffect::RemovesAll, |w| w.resp_all(&["SELECT 2", "SET kept $v", "SELECT 0", "FLUSHDB"])),
];

type KeyWrites = Vec<TimedCall<Option<u64>>>;

fn name(key: usize) -> String {
    format!("n:{key}")
}

fn next_random(state: &mut u64) -> usize {
    *state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
    (*state >> 33) as usize
}

fn sighting(value: Option<&[u8]>) -> Sighting {
    value.map_or(Sighting::Absent, |text| Sighting::Number(std::str::from_utf8(text).unwrap().parse().unwrap()))
}

async fn read(db: &GridKv, key: usize, way: usize) -> Result<Sighting, Error> {
    Ok(match way % 6 {
        0 => sighting(db.get(name(key)).await?.as_deref()),
        1 => sighting(db.get_many(&[name((key + 1) % KEYS), name(key)]).await?.get(1)),
        2 if db.exists(name(key)).await? => Sighting::Present,
        2 => Sighting::Absent,
        3 => db.map::<u64>("n").get(key.to_string()).await?.map_or(Sighting::Absent, Sighting::Number),
        way => {
            // A load that fails writes nothing.
            let options = LoadOptions::new().stale(Duration::from_millis(way as u64 - 4));
            match db.get_or_load(name(key), options, || async { Err::<&str, _>(Error::Panicked) }).await {
                Err(Error::Panicked | Error::LoadFailed(_)) => Sighting::Absent,
                loaded => sighting(Some(&loaded?)),
            }
        }
    })
}

/// Runs the doors on a new node. Returns the judge's first complaint.
pub(crate) fn stress(builder: Builder, doors: &[WriterDoor]) -> Result<(), String> {
    let db = builder.cores("2").unwrap().listen("127.0.0.1:0".parse().unwrap()).start().unwrap();
    let writes: Vec<Mutex<KeyWrites>> = (0..KEYS).map(|_| Mutex::new(vec![TimedCall::of(|| None)])).collect();
    let (numbers, is_over) = (AtomicU64::new(1_000_000), AtomicBool::new(false));
    // How often each reader has read all keys.
    let passes = [(); READERS].map(|()| AtomicU64::new(0));

    let reader = |me: usize| {
        let (mut random, mut reads) = (me as u64, vec![Vec::new(); KEYS]);
        while !is_over.load(Ordering::Relaxed) {
            for (key, reads) in reads.iter_mut().enumerate() {
                let way = next_random(&mut random);
                reads.push(TimedCall::of(|| block_on(read(&db, key, way)).unwrap()));
            }
            passes[me].fetch_add(1, Ordering::Relaxed);
            std::thread::yield_now();
        }
        reads
    };
    let write = |kit: &mut WriterKit<'_>, key: usize, (effect, door): WriterDoor| {
        let keys = if effect == DoorEffect::RemovesAll { 0..KEYS } else { key..key + 1 };
        let mut held: Vec<MutexGuard<'_, KeyWrites>> = writes[keys].iter().map(|key| key.lock().unwrap()).collect();
        (kit.key, kit.before) = (name(key), held[0].last().unwrap().value);
        kit.number = numbers.fetch_add(1, Ordering::Relaxed);
        let call = TimedCall::of(|| (door(kit), (effect == DoorEffect::Writes).then_some(kit.number)).1);
        held.iter_mut().for_each(|writes| writes.push(call.clone()));
        // Some reader sees each state, and keeps it.
        let passes = &passes[kit.number as usize % READERS];
        let enough = passes.load(Ordering::Relaxed) + 2;
        while passes.load(Ordering::Relaxed) < enough && !is_over.load(Ordering::Relaxed) {
            std::thread::yield_now();
        }
    };
    let writer = |mut random: u64| {
        let client = Client::connect(db.resp_addr().unwrap());
        let kit = &mut WriterKit { db: &db, client, key: String::new(), number: 0, before: None };
        for door in doors.iter().cycle().take(ROUNDS * doors.len()) {
            let key = next_random(&mut random) % KEYS;
            write(kit, key, DOORS[0]);
            write(kit, key, *door);
        }
    };

    let mut reads = std::thread::scope(|scope| {
        let (reader, writer, is_over) = (&reader, &writer, &is_over);
        let readers: Vec<_> =
            (0..READERS).map(|me| scope.spawn(move || (RaiseOnDrop(is_over), reader(me)).1)).collect();
        let writers: Vec<_> = (0..WRITERS).map(|seed| scope.spawn(move || writer(100 + seed))).collect();
        let end = RaiseOnDrop(is_over);
        writers.into_iter().for_each(|writer| writer.join().unwrap());
        drop(end);
        readers.into_iter().map(|reader| reader.join().unwrap()).collect::<Vec<_>>()
    });
    let cache = db.blocking().stats().unwrap().read_cache();
    // A shared copy saves the miss after a write.
    assert!(
        cache.hits > 100.max(cache.misses / 2) && cache.misses > 0,
        "the run says little about the cache: {cache:?}"
    );
    writes.iter().enumerate().try_for_each(|(key, writes)| {
        judge(&writes.lock().unwrap(), reads.iter_mut().flat_map(|reads| std::mem::take(&mut reads[key])).collect())
    })
}
