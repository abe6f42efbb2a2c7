//! How long one read takes: from a tokio task, on the core that owns the key, and from redis-server.
//!
//! ```text
//! cargo run --release --example 04_low_latency
//! ```
//!
//! An application reads most of its keys again and again: its **working set**. A **first read** of a key must ask the
//! core that owns it. A read on that core is a function call, timed once the code runs there. Reading the clock is part
//! of every figure.
//!
//! **Idle**: a read each millisecond, and nothing else, so each finds the server asleep. **Busy**: meanwhile 32 tasks
//! read the working set and write keys of their own, without a pause. Without redis-server the reference is missing,
//! and the verdict says so.
//!
//! Last comes a **cluster** of three embedded nodes. Its reads are linearizable, so each asks another node, unless the
//! nodes have **read leases**. These rely on clocks: see `docs/CONSISTENCY.md`.

#[path = "../shared/client.rs"]
mod client;
#[path = "../shared/primaries.rs"]
mod primaries;

use std::error::Error;
use std::time::{Duration, Instant};

use gridkv::{CoreHandle, GridKv};
use measured::{Latencies, RedisServer};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;

/// The keys below this number are the working set. Each of the others is read at most once.
const WORKING_SET: usize = 1000;
const KEYS: usize = 100_000;
/// Bounds the memory for the times of a round.
const MOST_READS: usize = 1_000_000;
const BUSY_TASKS: usize = 32;
const PAUSE: Duration = Duration::from_millis(1);
const ROUND: Duration = Duration::from_secs(3);
const SHARES: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn key(number: usize) -> String {
    format!("key:{number}")
}

/// The keys of the working set, without end.
fn working_set() -> impl Iterator<Item = String> {
    (0..WORKING_SET).cycle().map(|number| key(number * 7919 % WORKING_SET))
}

/// Times one read after the other.
async fn measure(
    is_busy: bool,
    keys: impl Iterator<Item = String>,
    read: impl AsyncFn(String) -> Outcome<bool>,
) -> Outcome<Latencies> {
    let (mut latencies, end) = (Latencies::default(), Instant::now() + ROUND);
    for key in keys.take(MOST_READS) {
        let asked = Instant::now();
        if !read(key).await? {
            return Err("a key that was written is not there".into());
        }
        latencies.record(asked.elapsed());
        if Instant::now() > end {
            break;
        }
        if !is_busy {
            tokio::time::sleep(PAUSE).await;
        }
    }
    Ok(latencies)
}

/// The same on a core, where nobody waits for an answer.
async fn measure_in_place(core: CoreHandle, is_busy: bool) -> Result<Latencies, gridkv::Error> {
    let (mut latencies, end) = (Latencies::default(), Instant::now() + ROUND / 3);
    for key in working_set().filter(|key| core.owns(key)).take(MOST_READS) {
        let asked = Instant::now();
        core.read(&key, |value| value.len())?;
        latencies.record(asked.elapsed());
        if Instant::now() > end {
            break;
        }
        if is_busy || latencies.count().is_multiple_of(64) {
            core.yield_now().await;
        }
    }
    Ok(latencies)
}

/// Tasks that keep a server busy until this is dropped.
fn load<F: Future<Output = Outcome<()>> + Send + 'static>(task: impl Fn(usize) -> F) -> JoinSet<Outcome<()>> {
    (0..BUSY_TASKS).map(task).collect()
}

async fn load_gridkv(db: GridKv, task: usize) -> Outcome<()> {
    for key in working_set().skip(task) {
        db.get(key).await?;
        db.set(format!("task:{task}"), "value").await?;
    }
    Ok(())
}

async fn load_redis(mut redis: MultiplexedConnection, task: usize) -> Outcome<()> {
    for key in working_set().skip(task) {
        let _: Option<Vec<u8>> = redis.get(key).await?;
        let _: () = redis.set(format!("task:{task}"), "value").await?;
    }
    Ok(())
}

/// Prints a line; the median in microseconds.
fn report(name: &str, latencies: &mut Latencies) -> f64 {
    let times = latencies.quantiles(SHARES).map(|time| time.as_secs_f64() * 1e6);
    let columns: String = times.iter().map(|time| format!("{time:>10.2}")).collect();
    println!("  {name:<32}{columns}");
    times[0]
}

/// Times reads of the working set at one node of three.
async fn measure_cluster(read_leases: bool) -> Outcome<Latencies> {
    let mut nodes: Vec<GridKv> = Vec::new();
    for _ in 0..3 {
        let seed = nodes.first().and_then(GridKv::peer_addr).map(|addr| addr.to_string());
        let node = GridKv::builder().cores("1")?.peer_listen("127.0.0.1:0".parse()?).seeds(seed);
        nodes.push(node.read_leases(read_leases).shutdown_timeout(Duration::ZERO).start_async().await?);
    }
    let db = &nodes[2];
    db.ready().await?;
    primaries::spread(db).await?;
    for key in working_set().take(WORKING_SET) {
        nodes[0].set(&key, "value").await?;
        db.get(key).await?;
    }
    measure(true, working_set(), async |key: String| Ok(db.get(key).await?.is_some())).await
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let db = GridKv::builder().start_async().await?;
    let server = RedisServer::start();
    // The first connection is for the reads that are timed, the other one for the load.
    let mut redis = match &server {
        Some(server) => Some([client::connect(server.url()).await?, client::connect(server.url()).await?]),
        None => None,
    };
    let pairs: Vec<_> = (0..KEYS).map(|number| (key(number), "value")).collect();
    for some in pairs.chunks(1000) {
        db.set_many(some).await?.into_iter().collect::<Result<(), _>>()?;
    }
    if let Some([redis, _]) = &mut redis {
        let _: () = redis.mset(&pairs[..WORKING_SET]).await?;
    }
    // The application has been running for a while.
    for key in working_set().take(10 * WORKING_SET) {
        db.get(key).await?;
    }
    let (mut unread, mut verdicts) = ((WORKING_SET..KEYS).map(key), Vec::new());
    for is_busy in [false, true] {
        let state = if is_busy { "busy" } else { "idle" };
        println!("{state}, microseconds {:>26}{:>10}{:>10}{:>10}", "median", "p90", "p99", "p99.9");

        let others = is_busy.then(|| load(|task| load_gridkv(db.clone(), task)));
        let read = async |key: String| Ok(db.get(key).await?.is_some());
        let again = report("GridKV from tokio, working set", &mut measure(is_busy, working_set(), read).await?);
        let first = report("GridKV from tokio, first read", &mut measure(is_busy, &mut unread, read).await?);
        let in_place = db.on_core(0, move |core| measure_in_place(core, is_busy)).await?;
        report("GridKV on the core", &mut in_place?);
        drop(others);

        let Some([redis, for_load]) = &redis else { continue };
        let others = is_busy.then(|| load(|task| load_redis(for_load.clone(), task)));
        let read = async |key| Ok(redis.clone().get::<_, Option<Vec<u8>>>(key).await?.is_some());
        let reference = report("redis-server from tokio", &mut measure(is_busy, working_set(), read).await?);
        drop(others);
        verdicts.push(format!(
            "{again:.1} µs when {state} ({first:.0} µs the first time, {reference:.0} µs from redis-server)"
        ));
    }
    println!("a cluster of three, one read after the other");
    report("GridKV from tokio", &mut measure_cluster(false).await?);
    report("the same with read leases", &mut measure_cluster(true).await?);
    match verdicts.is_empty() {
        true => println!("\nverdict: none, as there is no redis-server to compare with"),
        false => println!("\nverdict: the median read takes {}", verdicts.join(" and ")),
    }
    Ok(())
}
