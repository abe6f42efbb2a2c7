//! How long one read takes: from a tokio task, on the core that owns the key, and from redis-server.
//!
//! ```text
//! cargo run --release --example 04_low_latency
//! ```
//!
//! **Idle**: a read each millisecond, and nothing else, so each finds the server asleep. **Busy**: 32 tasks read and
//! write without a pause meanwhile. A read on the core is a function call, timed once the code runs there; reading the
//! clock is part of the figure. Without redis-server the reference is missing, and the verdict says so.

#[path = "../shared/client.rs"]
mod client;

use std::error::Error;
use std::time::{Duration, Instant};

use gridkv::{CoreHandle, GridKv};
use measured::{Latencies, RedisServer};
use redis::AsyncCommands;
use redis::aio::MultiplexedConnection;
use tokio::task::JoinSet;

const KEYS: usize = 10_000;
const BUSY_TASKS: usize = 32;
const PAUSE: Duration = Duration::from_millis(1);
const ROUND: Duration = Duration::from_secs(3);
const SHARES: [f64; 4] = [0.5, 0.9, 0.99, 0.999];

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn key(number: usize) -> String {
    format!("key:{}", number * 7919 % KEYS)
}

/// Times one read after the other.
async fn measure(is_busy: bool, read: impl AsyncFn(String) -> Outcome<bool>) -> Outcome<Latencies> {
    let (mut latencies, end) = (Latencies::default(), Instant::now() + ROUND);
    for number in 0.. {
        let key = key(number);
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
    for key in (0..).map(key).filter(|key| core.owns(key)) {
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
    for number in task.. {
        db.get(key(number)).await?;
        db.set(key(number), "value").await?;
    }
    Ok(())
}

async fn load_redis(mut redis: MultiplexedConnection, task: usize) -> Outcome<()> {
    for number in task.. {
        let _: Option<Vec<u8>> = redis.get(key(number)).await?;
        let _: () = redis.set(key(number), "value").await?;
    }
    Ok(())
}

/// Prints a line; the median in microseconds.
fn report(name: &str, latencies: &mut Latencies) -> f64 {
    let times = latencies.quantiles(SHARES).map(|time| time.as_secs_f64() * 1e6);
    let columns: String = times.iter().map(|time| format!("{time:>10.1}")).collect();
    println!("  {name:<24}{columns}");
    times[0]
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
    for number in 0..KEYS {
        db.set(key(number), "value").await?;
        if let Some([redis, _]) = &mut redis {
            let _: () = redis.set(key(number), "value").await?;
        }
    }
    let mut verdicts = Vec::new();
    for is_busy in [false, true] {
        let state = if is_busy { "busy" } else { "idle" };
        println!("{state}, microseconds {:>18}{:>10}{:>10}{:>10}", "median", "p90", "p99", "p99.9");

        let others = is_busy.then(|| load(|task| load_gridkv(db.clone(), task)));
        let in_place = db.on_core(0, move |core| measure_in_place(core, is_busy)).await?;
        let on_core = report("GridKV, on the core", &mut in_place?);
        let read = async |key| Ok(db.get(key).await?.is_some());
        let from_tokio = report("GridKV, from tokio", &mut measure(is_busy, read).await?);
        drop(others);

        let Some([redis, for_load]) = &redis else { continue };
        let others = is_busy.then(|| load(|task| load_redis(for_load.clone(), task)));
        let read = async |key| Ok(redis.clone().get::<_, Option<Vec<u8>>>(key).await?.is_some());
        let reference = report("redis-server, from tokio", &mut measure(is_busy, read).await?);
        drop(others);
        verdicts.push(format!(
            "{from_tokio:.0} µs when {state} ({on_core:.1} µs on the core, {reference:.0} µs from redis-server)"
        ));
    }
    match verdicts.is_empty() {
        true => println!("\nverdict: none, as there is no redis-server to compare with"),
        false => println!("\nverdict: the median read takes {}", verdicts.join(" and ")),
    }
    Ok(())
}
