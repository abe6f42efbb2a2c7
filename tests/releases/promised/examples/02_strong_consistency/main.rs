//! Tickets with rising numbers, from a service of three instances of which one is killed: is an increment lost, or a
//! number given twice?
//!
//! ```text
//! cargo run --release --example 02_strong_consistency
//! ```
//!
//! 64 tasks increment 32 counters, and after two seconds one instance is killed: the primary of a third of the shards.
//! Each shard has a replicated log, and an increment is answered when two instances have its record. So another
//! instance can take over with everything that was answered.
//!
//! An increment ends in one of three ways: with a number; refused, and it is tried again; or nobody knows whether it
//! was done. The cluster itself repeats the increments that the kill interrupted, and runs each at most once. So a
//! failover within a request's time limit shows as one slow answer.
//!
//! Beside it the same with a redis-server and its replica, which is told to take over as soon as the first one is
//! killed. What the replica did not have yet is lost then. On one machine it is behind by microseconds, so that is
//! little or nothing; over a network it is more.

#[path = "../shared/primaries.rs"]
mod primaries;

use std::collections::HashSet;
use std::error::Error;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use gridkv::{Builder, GridKv, ReplicationMode};
use measured::{Instance, RedisServer};
use redis::aio::MultiplexedConnection;
use redis::{AsyncCommands, Client, cmd};
use tokio::task::JoinSet;
use tokio::time::sleep;

const TASKS: usize = 64;
const COUNTERS: usize = 32;
const BEFORE: Duration = Duration::from_secs(2);
const AFTER: Duration = Duration::from_secs(4);
const PAUSE: Duration = Duration::from_millis(5);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// How an increment ends.
enum Increment {
    Done(i64),
    /// Nothing was changed.
    Refused,
    /// It was done, or not.
    Unknown,
}

trait Counters: Clone + Send + 'static {
    fn increment(&mut self, key: &str) -> impl Future<Output = Outcome<Increment>> + Send;
}

impl Counters for GridKv {
    async fn increment(&mut self, key: &str) -> Outcome<Increment> {
        match self.incr(key, 1).await {
            Ok(number) => Ok(Increment::Done(number)),
            Err(gridkv::Error::Reply(_)) => Ok(Increment::Refused),
            Err(gridkv::Error::Unknown(_)) => Ok(Increment::Unknown),
            Err(error) => Err(error.into()),
        }
    }
}

/// A connection to whichever of two redis-servers counts. It is made when it is needed, so each task has its own.
#[derive(Clone)]
struct Failover {
    clients: [Client; 2],
    is_over: Arc<AtomicBool>,
    connection: Option<MultiplexedConnection>,
}

impl Counters for Failover {
    async fn increment(&mut self, key: &str) -> Outcome<Increment> {
        let client = &self.clients[usize::from(self.is_over.load(Ordering::Relaxed))];
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => match client.get_multiplexed_async_connection().await {
                Ok(connection) => connection,
                Err(_) => return Ok(Increment::Refused),
            },
        };
        let Ok(number) = connection.incr(key, 1).await else { return Ok(Increment::Unknown) };
        self.connection = Some(connection);
        Ok(Increment::Done(number))
    }
}

/// What came of the increments of a counter.
#[derive(Default)]
struct Tally {
    numbers: Vec<i64>,
    refused: usize,
    unknown: usize,
    longest: Duration,
}

async fn work(mut counters: impl Counters, key: String, tally: Arc<Mutex<Tally>>) -> Outcome<()> {
    let (end, mut last) = (Instant::now() + BEFORE + AFTER, Instant::now());
    while Instant::now() < end {
        let increment = counters.increment(&key).await?;
        let is_refused = matches!(increment, Increment::Refused);
        {
            let mut tally = tally.lock().expect("nobody panics in here");
            match increment {
                Increment::Done(number) => {
                    tally.numbers.push(number);
                    tally.longest = tally.longest.max(last.elapsed());
                    last = Instant::now();
                }
                Increment::Refused => tally.refused += 1,
                Increment::Unknown => tally.unknown += 1,
            }
        }
        if is_refused {
            sleep(PAUSE).await;
        }
    }
    let mut tally = tally.lock().expect("nobody panics in here");
    tally.longest = tally.longest.max(last.elapsed());
    Ok(())
}

/// Counts, has a server killed meanwhile, and prints a line. Returns the increments that were acknowledged, how many of
/// these were lost, and how many numbers were given again.
async fn judge(
    name: &str,
    mut counters: impl Counters,
    kill: impl AsyncFnOnce() -> Outcome<()>,
) -> Outcome<[usize; 3]> {
    let tallies: Vec<Arc<Mutex<Tally>>> = (0..COUNTERS).map(|_| Arc::default()).collect();
    let key = |counter| format!("tickets:{counter}");
    let task = |task: usize| work(counters.clone(), key(task % COUNTERS), tallies[task % COUNTERS].clone());
    let mut tasks: JoinSet<_> = (0..TASKS).map(task).collect();
    sleep(BEFORE).await;
    kill().await?;
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    let ([mut acknowledged, mut lost, mut again, mut refused, mut unknown], mut longest) = ([0; 5], Duration::ZERO);
    for (counter, tally) in tallies.iter().enumerate() {
        // One more tells how many there were.
        let value = loop {
            if let Increment::Done(number) = counters.increment(&key(counter)).await? {
                break number as usize - 1;
            }
        };
        let tally = tally.lock().expect("nobody panics in here");
        let done = tally.numbers.len();
        if value > done + tally.unknown {
            return Err(format!("{name}: a counter is at {value} after {done} increments").into());
        }
        acknowledged += done;
        lost += done.saturating_sub(value);
        again += done - tally.numbers.iter().collect::<HashSet<_>>().len();
        refused += tally.refused;
        unknown += tally.unknown;
        longest = longest.max(tally.longest);
    }
    let longest = longest.as_secs_f64();
    println!("{name:<26}{acknowledged:>12}{lost:>6}{again:>13}{refused:>9}{unknown:>9}{longest:>13.2} s");
    Ok([acknowledged, lost, again])
}

/// An instance of the service: a node inside.
fn member() -> Result<Builder, gridkv::Error> {
    let any = "127.0.0.1:0".parse().expect("an address");
    // The service ends as a whole: nobody is left to take the data.
    Ok(GridKv::builder()
        .cores("1")?
        .replication(ReplicationMode::Log)
        .peer_listen(any)
        .shutdown_timeout(Duration::ZERO))
}

async fn with_gridkv() -> Outcome<[usize; 3]> {
    let db = member()?.start_async().await?;
    let seed = db.peer_addr().expect("it is in a cluster").to_string();
    let (killed, _other) = (Instance::start([&seed])?, Instance::start([&seed])?);
    db.ready().await?;
    primaries::spread(&db).await?;
    let kill = async || {
        drop(killed);
        Ok(())
    };
    judge("GridKV, 3 instances", db, kill).await
}

async fn with_redis() -> Outcome<Option<[usize; 3]>> {
    let (Some(first), Some(replica)) = (RedisServer::start(), RedisServer::start()) else { return Ok(None) };
    let clients = [Client::open(first.url())?, Client::open(replica.url())?];
    let mut on_replica = clients[1].get_multiplexed_async_connection().await?;
    let _: () = cmd("REPLICAOF").arg("127.0.0.1").arg(first.port()).query_async(&mut on_replica).await?;
    let _: () = clients[0].get_multiplexed_async_connection().await?.set("follow", "me").await?;
    while on_replica.get::<_, Option<String>>("follow").await.ok().flatten().is_none() {
        sleep(PAUSE).await;
    }
    let counters = Failover { clients, is_over: Arc::default(), connection: None };
    let is_over = counters.is_over.clone();
    let fail_over = async || {
        drop(first);
        let _: () = cmd("REPLICAOF").arg("NO").arg("ONE").query_async(&mut on_replica).await?;
        is_over.store(true, Ordering::Relaxed);
        Ok(())
    };
    judge("redis-server and replica", counters, fail_over).await.map(Some)
}

#[tokio::main]
async fn main() -> Outcome<()> {
    if let Some(seed) = std::env::args().nth(1) {
        let db = member()?.seeds([seed]).start_async().await?;
        db.ready().await?;
        return Ok(Instance::run()?);
    }
    println!("{:<26}increments  lost  given twice  refused  unknown   longest wait", "");
    let [acknowledged, lost, again] = with_gridkv().await?;
    let reference = match with_redis().await? {
        Some([acknowledged, lost, again]) => {
            format!("redis-server and its replica lost {lost} of {acknowledged}, and gave {again} numbers twice")
        }
        None => "there is no redis-server to compare with".into(),
    };
    println!("\nverdict: GridKV lost {lost} of {acknowledged} increments, and gave {again} numbers twice; {reference}");
    if lost + again > 0 { Err("an increment that was acknowledged is gone".into()) } else { Ok(()) }
}
