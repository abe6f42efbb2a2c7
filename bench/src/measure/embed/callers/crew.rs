//! The application's side: a tokio runtime and plain threads, and the one loop that they run on every store.
//!
//! The threads live as long as the crew, as an application's do. So a thread still has in a measurement what it has
//! cached in the warm-up.

use std::fmt;
use std::pin::pin;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::task::{Context, Poll, Waker};
use std::thread;
use std::time::{Duration, Instant};

use rustix::time::{ClockId, clock_gettime};

use super::draws::{self, KeyDraws};
use super::stores::CalledStore;
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::load::options::count;

/// How often the measuring thread checks whether a run is over.
const LOOK: Duration = Duration::from_millis(20);
const MOST_TASKS: usize = 100_000;
const MOST_THREADS: usize = 1000;

/// Who calls, and how many of them. Each waits for one request before it makes the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CallerKind {
    Tasks(usize),
    Threads(usize),
}

/// The requests of a case.
#[derive(Clone)]
pub(super) struct CallerLoad {
    pub(super) caller: CallerKind,
    pub(super) draws: Arc<KeyDraws>,
    pub(super) write_percent: u8,
    pub(super) value_size: usize,
}

/// A run ends at the first of these limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallerSpan {
    pub(super) time: Duration,
    pub(super) requests: u64,
}

/// The result of one run.
#[derive(Clone, Copy, Debug)]
pub(super) struct CallerOutcome {
    pub(super) requests: u64,
    pub(super) per_second: f64,
    /// CPU time of the whole process per request: of callers, runtime and node.
    pub(super) cpu_ns: f64,
}

type ThreadJob = Box<dyn FnOnce() + Send>;

/// The threads of the application.
pub(super) struct CallerCrew {
    runtime: tokio::runtime::Runtime,
    /// A thread ends when its sender is dropped.
    threads: Vec<mpsc::Sender<ThreadJob>>,
}

impl CallerCrew {
    /// A runtime with a worker for each CPU of the calling thread, and enough plain threads for these callers.
    pub(super) fn new(callers: &[CallerKind]) -> Result<CallerCrew, RunFailure> {
        let runtime = tokio::runtime::Builder::new_multi_thread().build().map_err(RunFailure::io("starting tokio"))?;
        let needed = callers.iter().map(|caller| if let CallerKind::Threads(count) = caller { *count } else { 0 });
        let start = |_| {
            let (sender, jobs) = mpsc::channel::<ThreadJob>();
            let thread = thread::Builder::new().name("caller".into());
            thread.spawn(move || jobs.into_iter().for_each(|job| job())).map(|_| sender)
        };
        let threads = (0..needed.max().unwrap_or(0)).map(start).collect::<Result<_, _>>();
        Ok(CallerCrew { runtime, threads: threads.map_err(RunFailure::io("starting a thread"))? })
    }

    /// Worker threads of the runtime.
    pub(super) fn workers(&self) -> usize {
        self.runtime.metrics().num_workers()
    }

    /// Runs the loops. For plain threads, the calls of `store` must block instead of returning `Pending`.
    pub(super) fn run(
        &self,
        store: &impl CalledStore,
        load: &CallerLoad,
        span: CallerSpan,
    ) -> Result<CallerOutcome, RunFailure> {
        let taken_before = load.draws.taken();
        let has_enough = || load.draws.taken() - taken_before >= span.requests;
        self.run_loops(load.caller, span.time, has_enough, |_, stop| call(store.clone(), load.clone(), stop))
    }

    /// The same for any loops. Each gets its number and the flag that ends it, and returns the count of its requests.
    pub(super) fn run_loops<F: Future<Output = Result<u64, RunFailure>> + Send + 'static>(
        &self,
        caller: CallerKind,
        time: Duration,
        has_enough: impl Fn() -> bool,
        new_loop: impl Fn(usize, Arc<AtomicBool>) -> F,
    ) -> Result<CallerOutcome, RunFailure> {
        let stop = Arc::new(AtomicBool::new(false));
        let (report, reports) = mpsc::channel();
        let (CallerKind::Tasks(loops) | CallerKind::Threads(loops)) = caller;
        let (began, cpu_before) = (Instant::now(), process_cpu());
        for index in 0..loops {
            let (calls, report) = (new_loop(index, stop.clone()), report.clone());
            let calls = async move { drop(report.send(calls.await)) };
            match caller {
                CallerKind::Tasks(_) => drop(self.runtime.spawn(calls)),
                CallerKind::Threads(_) => {
                    self.threads[index].send(Box::new(move || finish(calls))).expect("a loop does not panic")
                }
            }
        }
        drop(report);
        while began.elapsed() < time && !has_enough() {
            if interrupt::requested() {
                break;
            }
            thread::sleep(time.saturating_sub(began.elapsed()).min(LOOK));
        }
        stop.store(true, Ordering::Relaxed);
        let done: Vec<Result<u64, RunFailure>> = reports.into_iter().collect();
        let (elapsed, cpu) = (began.elapsed(), process_cpu() - cpu_before);
        assert_eq!(done.len(), loops, "a loop does not panic");
        let requests = done.into_iter().sum::<Result<u64, _>>()?;
        let done = requests as f64;
        Ok(CallerOutcome { requests, per_second: done / elapsed.as_secs_f64(), cpu_ns: cpu.as_nanos() as f64 / done })
    }
}

/// Makes requests until `stop`, at least one, and returns their number.
async fn call(store: impl CalledStore, load: CallerLoad, stop: Arc<AtomicBool>) -> Result<u64, RunFailure> {
    let (mut value, mut done) = (vec![b'v'; load.value_size], 0);
    loop {
        let (first, numbers) = load.draws.take();
        for (position, &number) in (first..).zip(numbers) {
            let key = draws::key(number);
            if draws::is_write(position, load.write_percent) {
                draws::stamp(&mut value, &key, position);
                store.write(&key, &value).await?;
            } else {
                let read = std::hint::black_box(store.read(&key).await?);
                if !read.is_some_and(|read| draws::belongs(read.as_ref(), &key, load.value_size)) {
                    return Err(RunFailure::WrongValue(String::from_utf8_lossy(&key).into_owned()));
                }
            }
            done += 1;
            if stop.load(Ordering::Relaxed) {
                store.settle().await?;
                return Ok(done);
            }
        }
        // A store that answers at once would otherwise let one task keep its worker for the whole run.
        if let CallerKind::Tasks(_) = load.caller {
            tokio::task::yield_now().await;
        }
    }
}

/// Runs a future that never waits. Not `block_on`: the node's own, nested in it, would allocate for each call.
fn finish(calls: impl Future<Output = ()>) {
    let polled = pin!(calls).poll(&mut Context::from_waker(Waker::noop()));
    assert_eq!(polled, Poll::Ready(()), "the calls of a plain thread block");
}

fn process_cpu() -> Duration {
    let cpu = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(cpu.tv_sec as u64, cpu.tv_nsec as u32)
}

impl FromStr for CallerKind {
    type Err = String;

    fn from_str(text: &str) -> Result<CallerKind, String> {
        let at_most = |number, most| match count(number)? {
            number if number <= most => Ok(number),
            _ => Err(format!("the number must be at most {most}")),
        };
        match text.split_once(':') {
            Some(("tasks", number)) => at_most(number, MOST_TASKS).map(CallerKind::Tasks),
            Some(("threads", number)) => at_most(number, MOST_THREADS).map(CallerKind::Threads),
            _ => Err("expected tasks:COUNT or threads:COUNT".into()),
        }
    }
}

impl fmt::Display for CallerKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CallerKind::Tasks(count) => write!(f, "tasks:{count}"),
            CallerKind::Threads(count) => write!(f, "threads:{count}"),
        }
    }
}
