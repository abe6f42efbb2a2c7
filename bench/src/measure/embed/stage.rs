//! The stage for all cases: a node with its keys, and loops that start and stop together on its cores or on other
//! threads.
//!
//! A loop ends when the measuring thread sets `stop`. Each loop records when it began and ended, so a late start
//! does not change the result.

use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread;
use std::time::{Duration, Instant};

use futures_lite::future::{block_on, poll_once};
use gridkv::config::CoreSet;
use gridkv::{CoreHandle, GridKv};
use rand::seq::SliceRandom;
use rustix::time::{ClockId, clock_gettime};

use super::maps::{Dash, Papaya};
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::figures::latency::Latencies;
use crate::load::data::KeyNames;
use crate::load::distribution::SizeDistribution;
use crate::load::random::seeded;
use crate::servers::pin;

pub(crate) type Key = [u8; 16];

/// Number of keys that a loop handles before it checks whether to stop, and yields.
pub(crate) const BLOCK: usize = 1024;
/// The order of keys is the same in every run. Their distribution over the cores is not, because the node's hash
/// has a random seed.
const SEED: u64 = 7;
/// How often the measuring thread checks for an interrupt.
const LOOK: Duration = Duration::from_millis(50);

/// The settings of a stage.
#[derive(Clone, Debug)]
pub(crate) struct StageSetup {
    pub(crate) cores: String,
    pub(crate) keys: u64,
    pub(crate) value_size: usize,
    pub(crate) seconds: Duration,
}

/// A running node that holds all keys.
pub(crate) struct EmbeddedStage {
    pub(crate) db: GridKv,
    pub(crate) setup: StageSetup,
    pub(crate) value: Arc<[u8]>,
    /// The CPUs of the node's cores, for threads that take their place.
    pub(crate) cpus: Vec<usize>,
    /// All keys, shuffled.
    pub(crate) all: Arc<[Key]>,
    /// The keys of each core, in the same order.
    pub(crate) own: Vec<Arc<[Key]>>,
    /// Other maps, filled by the first case that needs them.
    pub(super) dashmap: OnceLock<Dash>,
    pub(super) papaya: OnceLock<Papaya>,
}

/// The core and the keys of one loop.
pub(crate) struct LoopPlace {
    pub(crate) core: usize,
    pub(crate) task: StageTask,
}

/// The keys, the value and the signal to stop of one loop.
pub(crate) struct StageTask {
    pub(crate) walk: KeyWalk,
    pub(crate) value: Arc<[u8]>,
    stop: Arc<AtomicBool>,
    begun: bool,
}

impl StageTask {
    /// Whether to end the loop. Never true before its first round, however late it began.
    #[inline]
    pub(crate) fn stopped(&mut self) -> bool {
        std::mem::replace(&mut self.begun, true) && self.stop.load(Ordering::Relaxed)
    }
}

/// Repeats the keys in their order.
pub(crate) struct KeyWalk {
    keys: Arc<[Key]>,
    at: usize,
}

impl KeyWalk {
    /// All keys that the walk goes over.
    pub(crate) fn keys(&self) -> Arc<[Key]> {
        self.keys.clone()
    }

    /// The next keys: at least one, at most `most`.
    #[inline]
    pub(crate) fn block(&mut self, most: usize) -> &[Key] {
        let from = self.at;
        let to = (from + most).min(self.keys.len());
        self.at = if to == self.keys.len() { 0 } else { to };
        &self.keys[from..to]
    }

    #[inline]
    pub(crate) fn next(&mut self) -> &Key {
        &self.block(1)[0]
    }
}

/// The operations of one loop.
#[derive(Debug, Default)]
pub(crate) struct StageTally {
    pub(crate) done: u64,
    pub(crate) found: u64,
    /// Sum of lengths and first bytes, so that the compiler cannot remove a read.
    sum: u64,
    pub(crate) latencies: Option<Latencies>,
}

impl StageTally {
    /// Counts an operation that found a value, or did not.
    #[inline]
    pub(crate) fn value(&mut self, value: Option<&[u8]>) {
        self.sum(value.map(touch));
    }

    /// Counts an operation with the result of [`touch`] for its value.
    #[inline]
    pub(crate) fn sum(&mut self, touched: Option<u64>) {
        self.done += 1;
        if let Some(touched) = touched {
            self.found += 1;
            self.sum = self.sum.wrapping_add(touched);
        }
    }

    /// Counts a write.
    #[inline]
    pub(crate) fn written(&mut self) {
        self.done += 1;
        self.found += 1;
    }
}

/// Reads a value's length and first byte.
#[inline]
pub(crate) fn touch(value: &[u8]) -> u64 {
    value.len() as u64 + u64::from(value.first().copied().unwrap_or(0))
}

/// The result of a finished loop.
struct EndedLoop {
    worker: usize,
    seen: StageTally,
    start: CpuMoment,
    end: CpuMoment,
}

/// A point in time, with the CPU time of the calling thread up to then.
#[derive(Clone, Copy)]
struct CpuMoment {
    wall: Instant,
    cpu: Duration,
}

impl CpuMoment {
    fn now() -> CpuMoment {
        let cpu = clock_gettime(ClockId::ThreadCPUTime);
        CpuMoment { wall: Instant::now(), cpu: Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32) }
    }
}

/// The results of a case in one round.
#[derive(Debug)]
pub(crate) struct StageOutcome {
    /// Operations per second, by core or thread.
    pub(crate) rates: Vec<f64>,
    /// Nanoseconds for which the workers' threads ran per operation. Time of other programs on their cores does
    /// not count.
    pub(crate) cpu_ns: f64,
    pub(crate) latencies: Option<Latencies>,
}

impl StageOutcome {
    /// Loops of one worker ran interleaved on one thread. The rates of workers are added.
    fn of(laps: Vec<EndedLoop>) -> StageOutcome {
        let workers = laps.iter().map(|lap| lap.worker + 1).max().unwrap_or(0);
        let mut outcome = StageOutcome { rates: Vec::new(), cpu_ns: 0.0, latencies: None };
        let (mut cpu, mut operations) = (Duration::ZERO, 0);
        for worker in 0..workers {
            let mine = || laps.iter().filter(move |lap| lap.worker == worker);
            let first = mine().map(|lap| lap.start).min_by_key(|moment| moment.wall);
            let last = mine().map(|lap| lap.end).max_by_key(|moment| moment.wall);
            let Some((first, last)) = first.zip(last) else { continue };
            let done: u64 = mine().map(|lap| lap.seen.done).sum();
            outcome.rates.push(done as f64 / last.wall.duration_since(first.wall).as_secs_f64().max(1e-9));
            cpu += last.cpu.saturating_sub(first.cpu);
            operations += done;
        }
        outcome.cpu_ns = cpu.as_nanos() as f64 / operations.max(1) as f64;
        for lap in laps {
            assert_eq!(lap.seen.found, lap.seen.done, "every key was written before, and nothing expires");
            std::hint::black_box(lap.seen.sum);
            if let Some(part) = lap.seen.latencies {
                outcome.latencies.get_or_insert_with(Latencies::new).add(&part);
            }
        }
        outcome
    }

    /// Operations per second of all workers.
    pub(crate) fn total(&self) -> f64 {
        self.rates.iter().sum()
    }
}

/// Checks an option that selects cores.
pub(crate) fn core_set(text: &str) -> Result<String, String> {
    text.parse::<CoreSet>().map(|_| text.to_owned()).map_err(|error| error.to_string())
}

/// The CPUs that the option selects. The measured node is always pinned to them.
fn cpus(text: &str) -> Result<Vec<usize>, RunFailure> {
    let allowed = pin::allowed()?;
    Ok(match text.parse::<CoreSet>().map_err(gridkv::Error::from)? {
        CoreSet::Half => allowed[..allowed.len().div_ceil(2)].to_vec(),
        CoreSet::All => allowed,
        CoreSet::Count(count) => allowed.into_iter().take(count).collect(),
        CoreSet::List(list) => list,
    })
}

impl EmbeddedStage {
    /// Starts a node and writes all keys.
    pub(crate) fn new(setup: StageSetup) -> Result<EmbeddedStage, RunFailure> {
        if setup.keys == 0 {
            return Err(RunFailure::Usage("there must be a key".into()));
        }
        let texts = KeyNames::new(SizeDistribution::Fixed(16), setup.keys).map_err(RunFailure::Usage)?;
        let mut all: Vec<Key> = (0..setup.keys)
            .map(|number| {
                let mut key = [0; 16];
                texts.write(number, &mut key);
                key
            })
            .collect();
        all.shuffle(&mut seeded(SEED, 0));
        let cpus = cpus(&setup.cores)?;
        let value: Arc<[u8]> = vec![b'v'; setup.value_size].into();
        let db = GridKv::builder().cores(&pin::words(&cpus))?.start()?;
        fill(&db, &all, &value)?;
        let mut own: Vec<Vec<Key>> = vec![Vec::new(); db.cores()];
        for key in &all {
            own[db.core_of(key)].push(*key);
        }
        if own.iter().any(Vec::is_empty) {
            return Err(RunFailure::Usage(format!("{} keys are too few: some core gets none", setup.keys)));
        }
        let own = own.into_iter().map(Into::into).collect();
        let (dashmap, papaya) = (OnceLock::new(), OnceLock::new());
        Ok(EmbeddedStage { db, setup, value, cpus, all: all.into(), own, dashmap, papaya })
    }

    /// Another node with the same cores and keys, on which each read is a hop. It may poll when idle, or not.
    pub(crate) fn node_without_cache(&self, spins: bool) -> Result<GridKv, RunFailure> {
        let node = GridKv::builder().cores(&pin::words(&self.cpus))?.read_cache(0);
        let db = if spins { node } else { node.spin(Duration::ZERO) }.start()?;
        fill(&db, &self.all, &self.value)?;
        Ok(db)
    }

    pub(crate) fn cores(&self) -> usize {
        self.db.cores()
    }

    /// Stops the node.
    pub(crate) fn close(self) -> Result<(), RunFailure> {
        Ok(self.db.blocking().close()?)
    }

    fn task(&self, keys: &Arc<[Key]>, at: usize) -> StageTask {
        StageTask {
            walk: KeyWalk { keys: keys.clone(), at },
            value: self.value.clone(),
            stop: Arc::default(),
            begun: false,
        }
    }

    /// One loop on each core, with the core's own keys.
    pub(crate) fn beside_the_data(&self) -> Vec<LoopPlace> {
        (0..self.cores()).map(|core| LoopPlace { core, task: self.task(&self.own[core], 0) }).collect()
    }

    /// `tasks` loops on each core, with all keys, each from another start.
    pub(crate) fn everywhere(&self, tasks: usize) -> Vec<LoopPlace> {
        let loops = self.cores() * tasks;
        let start = |i: usize| i * self.all.len() / loops;
        (0..loops).map(|i| LoopPlace { core: i / tasks, task: self.task(&self.all, start(i)) }).collect()
    }

    /// One loop on the first core, with the keys of the second.
    pub(crate) fn across(&self) -> Vec<LoopPlace> {
        vec![LoopPlace { core: 0, task: self.task(&self.own[1], 0) }]
    }

    /// Runs loops as tasks on the node's cores.
    pub(crate) fn on_cores<F, Fut>(&self, posts: Vec<LoopPlace>, work: F) -> Result<StageOutcome, RunFailure>
    where
        F: Fn(CoreHandle, StageTask) -> Fut + Copy + Send + 'static,
        Fut: Future<Output = Result<StageTally, gridkv::Error>> + 'static,
    {
        let stop: Arc<AtomicBool> = Arc::default();
        let mut laps = Vec::new();
        let mut running = Vec::new();
        for LoopPlace { core: worker, mut task } in posts {
            task.stop = stop.clone();
            let mut lap = Box::pin(self.db.on_core(worker, move |core| async move {
                let start = CpuMoment::now();
                let seen = work(core, task).await?;
                Ok::<_, gridkv::Error>(EndedLoop { worker, seen, start, end: CpuMoment::now() })
            }));
            // The first poll sends the task to its core.
            match block_on(poll_once(&mut lap)) {
                Some(lap) => laps.push(lap??),
                None => running.push(lap),
            }
        }
        self.pause();
        stop.store(true, Ordering::Relaxed);
        for lap in running {
            laps.push(block_on(lap)??);
        }
        Ok(StageOutcome::of(laps))
    }

    /// Runs loops in separate threads. A thread with a CPU is bound to it, and uses the keys of the core that it
    /// replaces. Other threads run anywhere, with all keys.
    pub(crate) fn on_threads(
        &self,
        cpus: &[Option<usize>],
        work: impl Fn(StageTask) -> Result<StageTally, gridkv::Error> + Sync,
    ) -> Result<StageOutcome, RunFailure> {
        let stop: Arc<AtomicBool> = Arc::default();
        let laps = thread::scope(|scope| {
            let threads: Vec<_> = cpus
                .iter()
                .enumerate()
                .map(|(worker, &cpu)| {
                    let mut task = match cpu {
                        Some(_) => self.task(&self.own[worker], 0),
                        None => self.task(&self.all, worker * self.all.len() / cpus.len()),
                    };
                    task.stop = stop.clone();
                    let work = &work;
                    scope.spawn(move || -> Result<EndedLoop, RunFailure> {
                        if let Some(cpu) = cpu {
                            pin::this_thread(&[cpu])?;
                        }
                        let start = CpuMoment::now();
                        let seen = work(task)?;
                        Ok(EndedLoop { worker, seen, start, end: CpuMoment::now() })
                    })
                })
                .collect();
            self.pause();
            stop.store(true, Ordering::Relaxed);
            let join = |thread: thread::ScopedJoinHandle<'_, _>| thread.join().expect("a loop does not panic");
            threads.into_iter().map(join).collect::<Result<Vec<EndedLoop>, RunFailure>>()
        })?;
        Ok(StageOutcome::of(laps))
    }

    /// Waits while the loops run. Ends early after an interrupt.
    fn pause(&self) {
        let until = Instant::now() + self.setup.seconds;
        while !interrupt::requested() {
            let left = until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                break;
            }
            thread::sleep(left.min(LOOK));
        }
    }
}

fn fill(db: &GridKv, keys: &[Key], value: &[u8]) -> Result<(), RunFailure> {
    for some in keys.chunks(BLOCK) {
        let pairs: Vec<(&Key, &[u8])> = some.iter().map(|key| (key, value)).collect();
        for written in db.blocking().set_many_in_parts(&pairs)? {
            written?;
        }
    }
    Ok(())
}
