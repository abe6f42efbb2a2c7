//! The workloads of the target, and the stores that they run on.
//!
//! They follow the benchmarks of GridKV in Go (github.com/feellmoose/gridkv at b9920e4). As there, the time of a
//! request includes formatting its key.

use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_lite::StreamExt;
use futures_lite::future::block_on;
use gridkv::{CommandReply, Error, GridKv, PipelineCall};

use super::super::cluster;
use super::super::crew::{CallerCrew, CallerKind, CallerOutcome};
use super::super::stores::count_keys;
use crate::figures::failure::RunFailure;
use crate::load::random::{reduce, scatter};
use crate::measure::embed::maps::{Dash, Xxh3};
use crate::servers::pin;

const READ_KEYS: u64 = 10_000;
const MIXED_KEYS: u64 = 5000;
const VALUE_BYTES: usize = 100;
/// A run ends soon after so many new keys, which take about a gigabyte.
const MOST_NEW_KEYS: u64 = 5_000_000;
/// A task yields after so many requests. A store that answers at once would otherwise let it keep its worker.
const BLOCK: u64 = 256;

/// What each task does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetLoad {
    /// It reads the same keys as the others, in the same order.
    Reads,
    /// It writes keys that do not exist.
    NewKeys,
    /// 60 % reads, 30 % writes of short values and 10 % deletes, of random keys.
    Mixed,
    /// The same through a pipeline.
    Pipelined,
    /// 95 % reads and 5 % writes, of the same keys.
    MostlyReads,
}

/// The stores of a row. The tasks are spread over them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TargetSetup {
    /// So many nodes that do not know each other.
    Nodes(usize),
    Maps(usize),
    /// Five nodes with so many copies of each key. Reads are linearizable.
    Cluster(u8),
}

#[derive(Clone)]
pub(super) enum TargetStore {
    Node(GridKv),
    Map(Arc<Dash>),
}

impl TargetStore {
    /// Whether the value begins with its key; `None` if there is none.
    async fn read(&self, key: &[u8]) -> Result<Option<bool>, Error> {
        Ok(match self {
            TargetStore::Node(db) => db.get(key).await?.map(|value| value.starts_with(key)),
            TargetStore::Map(map) => map.get(key).map(|it| std::hint::black_box(it.value().clone()).starts_with(key)),
        })
    }

    async fn write(&self, key: &[u8], value: &[u8]) -> Result<(), Error> {
        match self {
            TargetStore::Node(db) => db.set(key, value).await?,
            TargetStore::Map(map) => drop(map.insert(key.into(), value.into())),
        }
        Ok(())
    }

    async fn delete(&self, key: &[u8]) -> Result<(), Error> {
        match self {
            TargetStore::Node(db) => _ = db.delete(key).await?,
            TargetStore::Map(map) => drop(map.remove(key)),
        }
        Ok(())
    }

    /// The number of keys, when the store has applied all writes. A cluster has done so with each reply.
    async fn settle(&self) -> Result<Option<u64>, Error> {
        Ok(match self {
            TargetStore::Node(db) if db.peer_addr().is_some() => None,
            TargetStore::Node(db) => Some(count_keys(db).await?),
            TargetStore::Map(map) => Some(map.len() as u64),
        })
    }

    /// Makes one more write behind all others of a task, and finds it in the store itself.
    async fn check_last_write(&self, task: u64, done: u64) -> Result<(), RunFailure> {
        let TargetStore::Node(db) = self else { return Ok(()) };
        let (key, value) = (format!("last-{task}"), done.to_string());
        db.set(&key, &value).await?;
        if db.command("GET").arg(&key).await?.as_str() == Some(&value) {
            Ok(())
        } else {
            Err(RunFailure::WrongValue(key))
        }
    }

    /// The requests for which callers have waited for a core.
    pub(super) fn round_trips(&self) -> Result<u64, Error> {
        let TargetStore::Node(db) = self else { return Ok(0) };
        Ok(db.blocking().stats()?.cores.iter().map(|core| core.foreign).sum())
    }
}

/// The request of a task with this number, under the load `Mixed`.
fn mixed_call(task: u64, number: u64) -> (String, PipelineCall) {
    let draw = scatter(task << 40 | number);
    let key = format!("key-{}", reduce(draw, MIXED_KEYS));
    let call = match draw % 10 {
        0..6 => PipelineCall::get(&key),
        6..9 => PipelineCall::set(&key, &key),
        _ => PipelineCall::delete(&key),
    };
    (key, call)
}

/// Makes such requests through one pipeline until `stop`, and returns their number.
async fn call_in_pipeline(db: &GridKv, task: u64, stop: Arc<AtomicBool>) -> Result<u64, RunFailure> {
    let numbers = (0..).take_while(move |number| *number == 0 || !stop.load(Ordering::Relaxed));
    let (mut results, mut done) = (db.pipeline(numbers.map(move |number| mixed_call(task, number).1)), 0);
    while let Some(result) = results.next().await {
        if let CommandReply::Value(value) = result?
            && let (key, _) = mixed_call(task, done)
            && value != key
        {
            return Err(RunFailure::WrongValue(key));
        }
        done += 1;
    }
    Ok(done)
}

impl TargetLoad {
    /// Starts the stores, with the keys that this load expects.
    pub(super) fn start(self, setup: TargetSetup) -> Result<Vec<TargetStore>, RunFailure> {
        let stores: Vec<TargetStore> = match setup {
            TargetSetup::Maps(count) => {
                // DashMap's default, which it would work out only once, for the first number of CPUs.
                let shards = (4 * pin::allowed()?.len()).next_power_of_two();
                (0..count).map(|_| TargetStore::Map(Dash::with_hasher_and_shard_amount(Xxh3, shards).into())).collect()
            }
            TargetSetup::Nodes(count) => {
                (0..count).map(|_| GridKv::builder().start().map(TargetStore::Node)).collect::<Result<_, _>>()?
            }
            TargetSetup::Cluster(copies) => {
                let builders = (0..5).map(|_| GridKv::builder().replicas(copies, copies / 2 + 1, copies / 2 + 1));
                cluster::start(builders.collect())?.into_iter().map(TargetStore::Node).collect()
            }
        };
        for store in stores.iter().filter(|_| self == TargetLoad::Reads) {
            for key in (0..READ_KEYS).map(|number| format!("key-{number}")) {
                block_on(store.write(key.as_bytes(), format!("{key:v<VALUE_BYTES$}").as_bytes()))?;
            }
        }
        if let (TargetLoad::MostlyReads, TargetStore::Node(db)) = (self, &stores[0]) {
            let keys = (0..MIXED_KEYS).map(|number| format!("key-{number}"));
            db.blocking().pipeline(keys.map(|key| PipelineCall::set(&key, &key))).try_for_each(|set| set.map(drop))?;
        }
        Ok(stores)
    }

    /// Runs so many tasks for a time.
    pub(super) fn run(
        self,
        crew: &CallerCrew,
        stores: &[TargetStore],
        (tasks, time): (usize, Duration),
    ) -> Result<CallerOutcome, RunFailure> {
        let new_keys = Arc::new(AtomicU64::new(0));
        let has_enough = || new_keys.load(Ordering::Relaxed) >= MOST_NEW_KEYS;
        let outcome = crew.run_loops(CallerKind::Tasks(tasks), time, has_enough, |task, stop| {
            self.call(stores[task % stores.len()].clone(), task as u64, stop, new_keys.clone())
        })?;
        match block_on(stores[0].settle())?.filter(|keys| self == TargetLoad::NewKeys && *keys != outcome.requests) {
            None => Ok(outcome),
            Some(keys) => {
                let what = format!("has {keys} keys after {} were written", outcome.requests);
                Err(RunFailure::Program { program: "the store".into(), what })
            }
        }
    }

    /// Makes requests until `stop`, at least one, and returns their number when the store has applied them.
    async fn call(
        self,
        store: TargetStore,
        task: u64,
        stop: Arc<AtomicBool>,
        new_keys: Arc<AtomicU64>,
    ) -> Result<u64, RunFailure> {
        if let (TargetLoad::Pipelined, TargetStore::Node(db)) = (self, &store) {
            return call_in_pipeline(db, task, stop).await;
        }
        let (mut key, mut done) = (Vec::new(), 0);
        loop {
            let draw = scatter(task << 40 | done);
            key.clear();
            let written = match self {
                TargetLoad::Reads => write!(key, "key-{}", done % READ_KEYS),
                TargetLoad::NewKeys => write!(key, "key-{task}-{done}"),
                _ => write!(key, "key-{}", reduce(draw, MIXED_KEYS)),
            };
            written.expect("a vector takes all bytes");
            let is_right = match (self, draw % 10) {
                (TargetLoad::Reads, _) => store.read(&key).await? == Some(true),
                (TargetLoad::NewKeys, _) => store.write(&key, &[b'v'; VALUE_BYTES]).await.map(|()| true)?,
                (TargetLoad::MostlyReads, _) if draw.is_multiple_of(20) => {
                    store.write(&key, &key).await.map(|()| true)?
                }
                (TargetLoad::MostlyReads, _) => store.read(&key).await? == Some(true),
                (_, 0..6) => store.read(&key).await? != Some(false),
                (_, 6..9) => store.write(&key, &key).await.map(|()| true)?,
                _ => store.delete(&key).await.map(|()| true)?,
            };
            if !is_right {
                return Err(RunFailure::WrongValue(String::from_utf8_lossy(&key).into_owned()));
            }
            done += 1;
            if stop.load(Ordering::Relaxed) {
                if self == TargetLoad::Mixed {
                    store.check_last_write(task, done).await?;
                }
                store.settle().await?;
                return Ok(done);
            }
            if done.is_multiple_of(BLOCK) {
                if self == TargetLoad::NewKeys {
                    new_keys.fetch_add(BLOCK, Ordering::Relaxed);
                }
                tokio::task::yield_now().await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_write_adds_a_key_and_a_wrong_value_ends_the_reads() {
        let (crew, map) = (CallerCrew::new(&[]).unwrap(), Arc::new(Dash::with_hasher(Xxh3)));
        let stores = [TargetStore::Map(map.clone())];
        let written = TargetLoad::NewKeys.run(&crew, &stores, (3, Duration::from_millis(5))).unwrap();
        assert_eq!(written.requests, map.len() as u64);
        map.insert(b"key-0"[..].into(), b"key-1".into());
        let read = TargetLoad::Reads.run(&crew, &stores, (1, Duration::ZERO));
        assert!(matches!(read, Err(RunFailure::WrongValue(key)) if key == "key-0"));
    }
}
