//! All threads of a load: they connect together, run jobs together, and report to the thread that shows progress.
//!
//! Between jobs the threads sleep on their channel with open connections. So fleets for several servers can wait
//! for their turn without taking CPU time from each other.

use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use gridkv_net::trust::TlsKeys;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::figures::failure::RunFailure;
use crate::figures::progress::ProgressDisplay;
use crate::load::distribution::{KeyChooser, KeyDistribution};
use crate::load::pace::Arrivals;
use crate::load::random::seeded;
use crate::load::report::LoadReport;
use crate::load::requests::RequestTemplates;
use crate::load::routes::SlotRoutes;
use crate::load::worker::{LoadWorker, OperationsDone, RunLimit, SharedByWorkers, WorkerJob};
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::pin;
use crate::servers::replies::ServerProtocol;

/// How often progress is checked.
const LOOK: Duration = Duration::from_millis(50);
/// Least number of requests in flight per connection while all keys are written for the first time.
const LOAD_PIPELINE: usize = 32;

/// The servers that get the load, with the numbers of connections and threads.
#[derive(Clone, Debug)]
pub(crate) struct LoadTarget {
    /// One server, or the nodes of a cluster: connections go to them in turn.
    pub(crate) addrs: Vec<SocketAddr>,
    /// Like a client of Redis Cluster: the first server reports where each key belongs, and requests for the key
    /// go there.
    pub(crate) by_slots: bool,
    pub(crate) protocol: ServerProtocol,
    pub(crate) password: Option<String>,
    /// The servers to trust; without them the connections are plain.
    pub(crate) tls: Option<Arc<TlsKeys>>,
    pub(crate) connections: usize,
    pub(crate) threads: usize,
    /// Cores for the threads, in turn. If empty, the scheduler decides.
    pub(crate) pins: Vec<usize>,
    pub(crate) requests: RequestTemplates,
    /// Number of keys after the initial writes.
    pub(crate) keys: u64,
    pub(crate) distribution: KeyDistribution,
    pub(crate) check: bool,
    /// Sleep instead of polling when there is nothing to do. For a load that shares cores with the servers.
    pub(crate) sleeps: bool,
    /// Above 0, each batch of writes ends with a `WAIT` for so many replicas, and its requests count when that is
    /// answered. Only for closed loops with one kind of request.
    pub(crate) replicas: u8,
    /// It is a `WAITAOF`, for the server's own disk and those of the replicas.
    pub(crate) waits_for_disks: bool,
    pub(crate) seed: u64,
}

impl LoadTarget {
    /// One thread with one connection to each server, which asks for all keys alike and polls.
    pub(crate) fn new(addrs: Vec<SocketAddr>, requests: RequestTemplates, keys: u64) -> LoadTarget {
        LoadTarget {
            connections: addrs.len(),
            addrs,
            by_slots: false,
            protocol: requests.protocol(),
            password: None,
            tls: None,
            threads: 1,
            pins: Vec::new(),
            requests,
            keys,
            distribution: KeyDistribution::Uniform,
            check: false,
            sleeps: false,
            replicas: 0,
            waits_for_disks: false,
            seed: 1,
        }
    }
}

/// One run of all threads together.
#[derive(Clone, Debug)]
pub(crate) struct LoadRun {
    pub(crate) label: String,
    pub(crate) mix: OperationMix,
    pub(crate) pipeline: usize,
    /// Requests per second of all threads; `None` is a closed loop.
    pub(crate) rate: Option<(f64, Arrivals)>,
    /// A count applies to all threads together.
    pub(crate) limit: RunLimit,
}

struct LoadThread {
    jobs: Sender<WorkerJob>,
    done: Arc<OperationsDone>,
    thread: Option<JoinHandle<()>>,
}

type StageOutcome = Result<Option<LoadReport>, RunFailure>;

/// The threads. Dropping a fleet ends them.
pub(crate) struct LoadFleet {
    hands: Vec<LoadThread>,
    outcomes: Receiver<StageOutcome>,
    shared: Arc<SharedByWorkers>,
    connections: u64,
    chooser: KeyChooser,
    random: SmallRng,
}

impl LoadFleet {
    /// Starts the threads. Returns when all connections are established.
    pub(crate) fn connect(target: LoadTarget) -> Result<LoadFleet, RunFailure> {
        if target.addrs.is_empty() || target.connections == 0 || target.threads == 0 {
            return Err(RunFailure::Usage("a load needs at least one server, one connection and one thread".into()));
        }
        let threads = target.threads.min(target.connections);
        let ask = || SlotRoutes::ask(target.addrs[0], target.password.as_deref(), &target.requests, target.keys);
        let routes = if target.by_slots { Some(ask()?) } else { None };
        let places = routes.as_ref().map_or(0, |routes| routes.places.len());
        if places > target.connections / threads {
            return Err(RunFailure::Usage(format!(
                "each thread needs a connection to each of {places} addresses: use more connections"
            )));
        }
        let shared = Arc::new(SharedByWorkers {
            addrs: routes.as_ref().map_or(target.addrs, |routes| routes.places.clone()),
            routes,
            protocol: target.protocol,
            requests: target.requests,
            password: target.password,
            tls: target.tls,
            check: target.check,
            sleeps: target.sleeps,
            replicas: target.replicas,
            waits_for_disks: target.waits_for_disks,
            keys: target.keys,
            newest: AtomicU64::new(target.keys),
        });
        let (tell, outcomes) = mpsc::channel();
        let mut fleet = LoadFleet {
            hands: Vec::with_capacity(threads),
            outcomes,
            shared,
            connections: target.connections as u64,
            chooser: KeyChooser::new(target.distribution, target.keys, 0, 1),
            random: seeded(target.seed, 0),
        };
        let mut first = 0;
        for index in 0..threads {
            let which = first..first + share(target.connections as u64, index, threads) as usize;
            first = which.end;
            let core = (!target.pins.is_empty()).then(|| target.pins[index % target.pins.len()]);
            let (jobs, orders) = mpsc::channel();
            let done = Arc::new(OperationsDone::default());
            let (shared, tell, its_done) = (Arc::clone(&fleet.shared), tell.clone(), Arc::clone(&done));
            let thread = std::thread::Builder::new()
                .name(format!("load-{index}"))
                .spawn(move || hand(core, which, shared, its_done, &orders, &tell))
                .map_err(RunFailure::io("starting a thread"))?;
            fleet.hands.push(LoadThread { jobs, done, thread: Some(thread) });
        }
        for _ in 0..threads {
            fleet.outcomes.recv().expect("every thread says how its start went")?;
        }
        Ok(fleet)
    }

    /// Writes every key once.
    pub(crate) fn load(&mut self, pipeline: usize, progress: ProgressDisplay) -> Result<LoadReport, RunFailure> {
        self.load_by(OperationKind::Set, pipeline, progress)
    }

    /// The same with that kind of write.
    pub(crate) fn load_by(
        &mut self,
        kind: OperationKind,
        pipeline: usize,
        progress: ProgressDisplay,
    ) -> Result<LoadReport, RunFailure> {
        let run = LoadRun {
            label: format!("writing {} keys", crate::figures::units::count(self.shared.keys as f64)),
            mix: OperationMix::only(kind),
            pipeline: pipeline.max(LOAD_PIPELINE),
            rate: None,
            limit: RunLimit::Count(self.shared.keys),
        };
        let (keys, threads) = (self.shared.keys, self.hands.len() as u64);
        let report = self.start(&run, progress, |thread| {
            KeyChooser::new(KeyDistribution::Sequential, keys, thread as u64, threads)
        })?;
        match report.errors.first_key_value() {
            Some((prefix, count)) => Err(RunFailure::Refused {
                addr: self.shared.addrs[0],
                reply: format!("{prefix} (for {count} of the first {keys} writes)"),
            }),
            None => Ok(report),
        }
    }

    /// From now on, runs use only one of `step` keys.
    pub(crate) fn use_every(&mut self, step: u64) {
        self.chooser = KeyChooser::Spread { count: self.shared.keys / step, step };
    }

    /// Starts a run and waits for its end.
    pub(crate) fn run(&mut self, run: &LoadRun, progress: ProgressDisplay) -> Result<LoadReport, RunFailure> {
        let chooser = self.chooser.clone();
        self.start(run, progress, |_| chooser.clone())
    }

    fn start(
        &mut self,
        run: &LoadRun,
        progress: ProgressDisplay,
        chooser: impl Fn(usize) -> KeyChooser,
    ) -> Result<LoadReport, RunFailure> {
        let threads = self.hands.len();
        for (index, hand) in self.hands.iter().enumerate() {
            let job = WorkerJob {
                mix: run.mix.clone(),
                chooser: chooser(index),
                pipeline: run.pipeline,
                rate: run.rate.map(|(rate, arrivals)| (rate / threads as f64, arrivals)),
                limit: match run.limit {
                    RunLimit::Time(length) => RunLimit::Time(length),
                    RunLimit::Count(count) => RunLimit::Count(share(count, index, threads)),
                },
                random: seeded(self.random.next_u64(), index as u64),
                window: self.connections * run.pipeline as u64,
            };
            hand.done.0.store(0, Ordering::Relaxed);
            // A thread that has ended has sent its reason, which is read below.
            let _ = hand.jobs.send(job);
        }
        let start = Instant::now();
        let mut phase = progress.phase(run.label.clone());
        let mut sum = LoadReport::new();
        let mut missing = threads;
        while missing > 0 {
            match self.outcomes.recv_timeout(LOOK) {
                Ok(outcome) => {
                    sum.add(&outcome?.unwrap_or_else(LoadReport::new));
                    missing -= 1;
                }
                Err(RecvTimeoutError::Timeout) => {
                    let done = self.hands.iter().map(|hand| hand.done.0.load(Ordering::Relaxed)).sum();
                    let part = match run.limit {
                        RunLimit::Time(length) => start.elapsed().as_secs_f64() / length.as_secs_f64().max(1e-9),
                        RunLimit::Count(count) => done as f64 / count.max(1) as f64,
                    };
                    phase.show(part, done);
                }
                Err(RecvTimeoutError::Disconnected) => {
                    return Err(RunFailure::Usage("a thread of the load generator ended too early".into()));
                }
            }
        }
        Ok(sum)
    }
}

impl Drop for LoadFleet {
    fn drop(&mut self) {
        for hand in &mut self.hands {
            // Closes the channel, which ends the thread's wait.
            hand.jobs = mpsc::channel().0;
        }
        for hand in &mut self.hands {
            if let Some(thread) = hand.thread.take() {
                let _ = thread.join();
            }
        }
    }
}

/// The loop of one thread. It ends after its first failure, or when no more jobs can come.
fn hand(
    core: Option<usize>,
    which: Range<usize>,
    shared: Arc<SharedByWorkers>,
    done: Arc<OperationsDone>,
    orders: &Receiver<WorkerJob>,
    tell: &Sender<StageOutcome>,
) {
    let started = core.map_or(Ok(()), |core| pin::this_thread(&[core]));
    let mut worker = match started.and_then(|()| LoadWorker::connect(shared, done, which)) {
        Ok(worker) => worker,
        Err(failure) => return tell.send(Err(failure)).unwrap_or(()),
    };
    if tell.send(Ok(None)).is_err() {
        return;
    }
    while let Ok(job) = orders.recv() {
        let outcome = worker.run(job).map(Some);
        let last = outcome.is_err();
        if tell.send(outcome).is_err() || last {
            return;
        }
    }
}

/// The share of one part in `whole`, which is divided into `parts`.
fn share(whole: u64, index: usize, parts: usize) -> u64 {
    let (index, parts) = (index as u64, parts as u64);
    whole / parts + u64::from(index < whole % parts)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::data::{KeyNames, ValuePool};
    use crate::load::distribution::SizeDistribution;

    #[test]
    fn connections_go_to_all_servers_in_turn() {
        let servers: Vec<_> = (0..3).map(|_| std::net::TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let keys = KeyNames::new(SizeDistribution::Fixed(16), 1).unwrap();
        let addrs = servers.iter().map(|server| server.local_addr().unwrap()).collect();
        let values = ValuePool::new(SizeDistribution::Fixed(1));
        let requests = RequestTemplates::new(ServerProtocol::Resp, keys, values);
        let target = LoadTarget { connections: 7, threads: 2, ..LoadTarget::new(addrs, requests, 1) };
        let fleet = LoadFleet::connect(target).unwrap();
        let waiting = |server: std::net::TcpListener| {
            server.set_nonblocking(true).unwrap();
            std::iter::from_fn(|| server.accept().ok()).count()
        };
        assert_eq!(servers.into_iter().map(waiting).collect::<Vec<_>>(), [3, 2, 2]);
        drop(fleet);
    }

    #[test]
    fn writes_count_only_with_the_wait_behind_their_batch() {
        let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let keys = KeyNames::new(SizeDistribution::Fixed(16), 9).unwrap();
        let requests = RequestTemplates::new(ServerProtocol::Resp, keys, ValuePool::new(SizeDistribution::Fixed(1)));
        let target = LoadTarget::new(vec![server.local_addr().unwrap()], requests, 9);
        let mut fleet = LoadFleet::connect(LoadTarget { replicas: 1, sleeps: true, ..target }).unwrap();
        let (mut stream, _) = server.accept().unwrap();
        let serve = std::thread::spawn(move || {
            for wait in [":1", "-ERR no replicas"] {
                let (mut batch, mut byte) = (Vec::new(), [0]);
                while !batch.ends_with(b"WAIT\r\n$1\r\n1\r\n$1\r\n0\r\n") {
                    std::io::Read::read_exact(&mut stream, &mut byte).unwrap();
                    batch.extend(byte);
                }
                std::io::Write::write_all(&mut stream, format!(":1\r\n:1\r\n:1\r\n{wait}\r\n").as_bytes()).unwrap();
            }
            stream
        });
        let mix = OperationMix::only(OperationKind::Incr);
        let run = LoadRun { label: String::new(), mix, pipeline: 3, rate: None, limit: RunLimit::Count(6) };
        let report = fleet.run(&run, ProgressDisplay::unless(true)).unwrap();
        assert_eq!((report.of(OperationKind::Incr).count(), report.error_count()), (3, 1));
        serve.join().unwrap();
    }

    #[test]
    fn shares_make_the_whole() {
        for (whole, parts) in [(10, 3), (2, 3), (0, 1), (9, 9)] {
            let shares: Vec<u64> = (0..parts).map(|index| share(whole, index, parts)).collect();
            assert_eq!(shares.iter().sum::<u64>(), whole);
            assert!(shares.iter().max().unwrap() - shares.iter().min().unwrap() <= 1);
        }
    }
}
