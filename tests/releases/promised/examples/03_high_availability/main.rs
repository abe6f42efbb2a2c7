//! One of three instances of a service is killed under load and started again: what do its clients notice?
//!
//! ```text
//! cargo run --release --example 03_high_availability
//! ```
//!
//! 32 clients write and read, each a request per millisecond, and try again what failed. The reference are the same
//! clients in the seconds before. A read must find the write before it, and in the end every write must be there.
//!
//! The killed instance is the primary of a third of the shards. Requests for these wait inside the cluster until
//! another instance has taken over, so the longest wait is the time of that failover. The instance comes back without
//! data, and gets a full sync while the others serve.

#[path = "../shared/primaries.rs"]
mod primaries;

use std::error::Error;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use gridkv::{Builder, GridKv, ReplicationMode};
use measured::{Instance, Latencies, ScratchDir};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::sleep;

const CLIENTS: usize = 32;
const KEYS: usize = 1000;
const PAUSE: Duration = Duration::from_millis(1);
const PHASES: [&str; 3] = ["three instances", "one is killed", "it is back"];
const QUIET: Duration = Duration::from_secs(4);
const AWAY: Duration = Duration::from_secs(2);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

/// What clients notice in a phase.
#[derive(Default)]
struct Noticed {
    latencies: Latencies,
    failed: usize,
    /// The longest time from one answer to the next that a client got.
    gap: Duration,
}

/// Writes rising numbers and reads each, until the last phase is over. Returns the last number under each of its keys.
async fn client(db: GridKv, name: usize, phase: Arc<AtomicUsize>) -> Outcome<([Noticed; 3], Vec<usize>)> {
    let (mut phases, mut written) = (<[Noticed; 3]>::default(), vec![0; KEYS]);
    let (mut number, mut answered) = (1, Instant::now());
    while let Some(noticed) = phases.get_mut(phase.load(Ordering::Relaxed)) {
        let (slot, asked) = (number % KEYS, Instant::now());
        let key = format!("{name}:{slot}");
        let answer = match written[slot] == number {
            false => db.set(&key, number.to_string()).await.map(|()| written[slot] = number),
            true => match db.get(&key).await {
                Ok(Some(value)) if value == number.to_string() => {
                    number += 1;
                    Ok(())
                }
                Ok(value) => return Err(format!("{key} is {value:?} after {number} was written").into()),
                Err(error) => Err(error),
            },
        };
        match answer {
            Ok(()) => {
                noticed.latencies.record(asked.elapsed());
                noticed.gap = noticed.gap.max(answered.elapsed());
                answered = Instant::now();
            }
            Err(_) => noticed.failed += 1,
        }
        sleep(PAUSE).await;
    }
    Ok((phases, written))
}

/// An instance of the service: a node inside. By its directory the others know it when it is back; data is in memory.
fn member(dir: &Path) -> Result<Builder, gridkv::Error> {
    let any = "127.0.0.1:0".parse().expect("an address");
    // The service ends as a whole: nobody is left to take the data.
    let builder = GridKv::builder().cores("1")?.replication(ReplicationMode::Log);
    Ok(builder.peer_listen(any).dir(dir).shutdown_timeout(Duration::ZERO))
}

#[tokio::main]
async fn main() -> Outcome<()> {
    if let [_, seed, dir] = &std::env::args().collect::<Vec<_>>()[..] {
        let db = member(dir.as_ref())?.seeds([seed]).start_async().await?;
        db.ready().await?;
        return Ok(Instance::run()?);
    }
    let dir = ScratchDir::new()?;
    let db = member(&dir.path().join("1"))?.start_async().await?;
    let seed = db.peer_addr().expect("it is in a cluster").to_string();
    let start = |name| {
        let (seed, dir) = (seed.clone(), dir.path().join(name).display().to_string());
        spawn_blocking(move || Instance::start([&seed, &dir]))
    };
    let (second, _third) = (start("2").await??, start("3").await??);
    db.ready().await?;
    primaries::spread(&db).await?;

    let (phase, mut clients) = (Arc::new(AtomicUsize::new(0)), JoinSet::new());
    for name in 0..CLIENTS {
        let client = client(db.clone(), name, phase.clone());
        clients.spawn(async move { (name, client.await) });
    }
    sleep(QUIET).await;
    phase.store(1, Ordering::Relaxed);
    drop(second);
    sleep(AWAY).await;
    let _second = start("2").await??;
    phase.store(2, Ordering::Relaxed);
    sleep(QUIET).await;
    phase.store(3, Ordering::Relaxed);

    let (mut all, mut kept) = (<[Noticed; 3]>::default(), 0);
    while let Some(done) = clients.join_next().await {
        let (name, done) = done?;
        let (phases, written) = done?;
        for (sum, noticed) in all.iter_mut().zip(phases) {
            sum.latencies.add(noticed.latencies);
            sum.failed += noticed.failed;
            sum.gap = sum.gap.max(noticed.gap);
        }
        let keys: Vec<String> = (0..KEYS).map(|slot| format!("{name}:{slot}")).collect();
        let values = db.get_many(&keys).await?;
        for (slot, number) in written.iter().enumerate().filter(|(_, number)| **number > 0) {
            let value = values.result(slot)?.unwrap_or_default();
            // The very last write may be there without an answer.
            if std::str::from_utf8(&value)?.parse().is_ok_and(|value: usize| value >= *number) {
                kept += 1;
            } else {
                return Err(format!("{} is {value:?}, and {number} was written", keys[slot]).into());
            }
        }
    }

    println!("{:<18}{:>9}{:>9}{:>13}{:>13}{:>16}", "", "requests", "failed", "median", "p99", "longest wait");
    let figures = PHASES.iter().zip(&mut all).map(|(name, noticed)| {
        let (requests, failed) = (noticed.latencies.count(), noticed.failed);
        let [p50, p99] = noticed.latencies.quantiles([0.5, 0.99]).map(|time| time.as_secs_f64() * 1000.0);
        let gap = noticed.gap.as_secs_f64() * 1000.0;
        println!("{name:<18}{requests:>9}{failed:>9}{p50:>10.2} ms{p99:>10.2} ms{gap:>13.0} ms");
        (requests + failed, failed, p99, gap)
    });
    if let [(_, _, p99, gap), (away, failed, p99_away, gap_away), (back, failed_after, ..)] =
        figures.collect::<Vec<_>>()[..]
    {
        println!(
            "\nverdict: {} of {} requests failed; p99 was {p99_away:.0} ms, and {p99:.0} ms before; a client waited \
             {gap_away:.0} ms at most, and {gap:.0} ms before; all {kept} keys are there",
            failed + failed_after,
            away + back
        );
    }
    Ok(())
}
