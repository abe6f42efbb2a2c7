//! A cluster grows from five nodes to twenty and shrinks again, all in this process: how much of its data moves?
//!
//! ```text
//! cargo run --release --example 05_large_cluster
//! ```
//!
//! The keys are cut into 256 shards, and three nodes have a copy of each. A new node must get its share of the copies,
//! and one that leaves must hand them over; whatever moves beyond that is waste. A client reads all the while, and in
//! the end every key must be there.

use std::collections::BTreeMap;
use std::error::Error;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures_lite::StreamExt;
use gridkv::GridKv;
use gridkv::cluster::{ClusterEvent, NodeNo};
use tokio::task::JoinSet;
use tokio::time::sleep;

const FEW: usize = 5;
const MANY: usize = 20;
const SHARDS: usize = 256;
const COPIES: usize = 3;
const KEYS: usize = 100_000;
const PAUSE: Duration = Duration::from_millis(2);

type Outcome<T> = Result<T, Box<dyn Error + Send + Sync>>;

fn value(key: usize) -> String {
    format!("{key:0100}")
}

/// Starts a node, which joins the one at `seed`, or founds a cluster.
async fn start(seed: Option<String>) -> Result<GridKv, gridkv::Error> {
    let any = "127.0.0.1:0".parse().expect("an address");
    GridKv::builder().cores("1")?.shards(SHARDS as u32)?.peer_listen(any).seeds(seed).start_async().await
}

/// Starts further nodes, all at once.
async fn grow(nodes: &mut Vec<GridKv>, count: usize) -> Outcome<()> {
    let seed = nodes[0].peer_addr().map(|seed| seed.to_string());
    let mut starting: JoinSet<_> = (nodes.len()..count).map(|_| start(seed.clone())).collect();
    while let Some(node) = starting.join_next().await {
        nodes.push(node??);
    }
    Ok(())
}

/// Stops nodes, all at once. Each goes when the others can do without it.
async fn shrink(nodes: &mut Vec<GridKv>, count: usize) -> Outcome<()> {
    let mut closing: JoinSet<_> = nodes.drain(count..).map(|node| async move { node.close().await }).collect();
    while let Some(closed) = closing.join_next().await {
        closed??;
    }
    Ok(())
}

/// Waits until all copies are there and spread evenly, and tells how many each node has.
async fn spread(nodes: &[GridKv]) -> Outcome<BTreeMap<NodeNo, usize>> {
    let fair = SHARDS * COPIES / nodes.len();
    loop {
        let view = nodes[0].cluster_status().await?.ok_or("the node is in no cluster")?;
        let mut copies = BTreeMap::new();
        for replica in view.map.placements.iter().flat_map(|placement| &placement.replicas) {
            *copies.entry(replica.node).or_default() += usize::from(!replica.filling);
        }
        let is_even = copies.values().all(|count: &usize| count.abs_diff(fair) <= 1 + fair / 20);
        if copies.len() == nodes.len() && copies.values().sum::<usize>() == SHARDS * COPIES && is_even {
            return Ok(copies);
        }
        sleep(PAUSE).await;
    }
}

/// Reads one key after the other, and counts: all reads, and those that failed.
async fn read(db: GridKv, reads: Arc<[AtomicUsize; 2]>) {
    for key in (0..KEYS).map(|number| number * 7919 % KEYS).cycle() {
        let answer = db.get(format!("key:{key}")).await;
        let is_right = answer.is_ok_and(|found| found.is_some_and(|found| found == value(key)));
        reads[0].fetch_add(1, Ordering::Relaxed);
        reads[1].fetch_add(usize::from(!is_right), Ordering::Relaxed);
        sleep(PAUSE).await;
    }
}

#[tokio::main]
async fn main() -> Outcome<()> {
    let mut nodes = vec![start(None).await?];
    let (moved, reads) = (Arc::new(AtomicUsize::new(0)), Arc::<[AtomicUsize; 2]>::default());
    let (mut events, count) = (nodes[0].cluster_events(), moved.clone());
    tokio::spawn(async move {
        while let Some(event) = events.next().await {
            if let ClusterEvent::Moved { copies, .. } = event {
                count.fetch_add(copies.iter().filter(|copy| copy.to.is_some()).count(), Ordering::Relaxed);
            }
        }
    });
    grow(&mut nodes, FEW).await?;
    let mut copies = spread(&nodes).await?;
    let keys: Vec<usize> = (0..KEYS).collect();
    for keys in keys.chunks(1000) {
        let pairs: Vec<_> = keys.iter().map(|key| (format!("key:{key}"), value(*key))).collect();
        for written in nodes[0].set_many(&pairs).await? {
            written?;
        }
    }
    println!("{FEW} nodes have {KEYS} keys in {SHARDS} shards, {COPIES} copies of each\n");
    println!("{:<20}{:>9}{:>14}{:>11}{:>9}{:>9}", "", "seconds", "copies moved", "must move", "reads", "failed");
    moved.store(0, Ordering::Relaxed);
    tokio::spawn(read(nodes[0].clone(), reads.clone()));

    let mut sums = [0; 4];
    for count in [MANY, FEW] {
        let (began, from) = (Instant::now(), nodes.len());
        if count > from {
            grow(&mut nodes, count).await?
        } else {
            shrink(&mut nodes, count).await?
        }
        let before = std::mem::replace(&mut copies, spread(&nodes).await?);
        let seconds = began.elapsed().as_secs_f64();
        // The last events are on their way.
        sleep(50 * PAUSE).await;
        // What nodes have that were not there before, or had that are there no more.
        let (most, least) = if count > from { (&copies, &before) } else { (&before, &copies) };
        let must: usize = most.iter().filter(|(node, _)| !least.contains_key(node)).map(|(_, copies)| copies).sum();
        let [reads, failed] = [0, 1].map(|at| reads[at].swap(0, Ordering::Relaxed));
        let moved = moved.swap(0, Ordering::Relaxed);
        println!("from {from:>2} to {count:>2} nodes {seconds:>9.1}{moved:>14}{must:>11}{reads:>9}{failed:>9}");
        sums.iter_mut().zip([moved, must, reads, failed]).for_each(|(sum, count)| *sum += count);
    }
    let mut found = 0;
    for keys in keys.chunks(1000) {
        let names: Vec<_> = keys.iter().map(|key| format!("key:{key}")).collect();
        let values = nodes[0].get_many(&names).await?;
        found += (0..keys.len()).filter(|at| values.get(*at) == Some(value(keys[*at]).as_bytes())).count();
    }
    let [moved, must, reads, failed] = sums;
    println!(
        "\nverdict: {moved} copies moved, and {must} had to; {failed} of {reads} reads failed; {found} of {KEYS} \
         keys are there"
    );
    if found < KEYS { Err("keys were lost".into()) } else { Ok(()) }
}
