//! Keeps a second cluster equal to the first, with the change feed.
//!
//! Three nodes take writes, and two others are their mirror. The node that the feed is read from stops half way, and
//! the reader goes on at another one, from the cursor that it has stored.
//!
//! `cargo run --release --example mirror`

use std::collections::BTreeMap;
use std::time::Duration;

use futures_lite::StreamExt;
use gridkv::{Bytes, Change, ChangeCursor, Error, FeedState, GridKv};

const KEYS: u64 = 2000;

async fn cluster(nodes: usize) -> Result<Vec<GridKv>, Error> {
    let mut cluster: Vec<GridKv> = Vec::new();
    for _ in 0..nodes {
        let seed = cluster.first().and_then(GridKv::peer_addr).map(|addr| addr.to_string());
        let builder = GridKv::builder().cores("1")?.peer_listen(([127, 0, 0, 1], 0).into()).seeds(seed);
        let node = builder.shutdown_timeout(Duration::ZERO).start_async().await?;
        node.ready().await?;
        cluster.push(node);
    }
    Ok(cluster)
}

/// Applies the changes behind `stored` until the mirror has all. A real mirror never ends this loop, and keeps the
/// cursor in a file.
async fn follow(source: &GridKv, mirror: &GridKv, stored: &mut String) -> Result<usize, Error> {
    let (mut feed, mut applied) = (source.changes(stored.parse()?), 0);
    while let Some(batch) = feed.next().await {
        // After an error the stream goes on at the same place.
        let Ok(batch) = batch.inspect_err(|error| println!("reading: {error}")) else { continue };
        while let Err(error) = mirror.apply(&batch.changes).await {
            println!("writing: {error}");
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        // Only now: a crash before this line repeats the batch, and loses nothing.
        (*stored, applied) = (batch.cursor.to_string(), applied + batch.changes.len());
        if batch.state == FeedState::Current {
            return Ok(applied);
        }
    }
    Err(Error::Closed)
}

async fn write(db: &GridKv, round: u64) -> Result<(), Error> {
    for n in 0..KEYS {
        let key = format!("user:{n}");
        match (n + round) % 3 {
            0 => db.set(key, round.to_string()).await?,
            1 => drop(db.incr_with_ttl(key, 1, Duration::from_secs(3600)).await?),
            _ => drop(db.delete(key).await?),
        }
    }
    Ok(())
}

/// All keys and values of a cluster that nobody writes to.
async fn contents(db: &GridKv) -> Result<BTreeMap<Bytes, Bytes>, Error> {
    let (mut snapshot, mut contents) = (db.snapshot(), BTreeMap::new());
    while let Some(batch) = snapshot.try_next().await? {
        for change in batch.changes {
            if let Change::Set { key, value, .. } = change {
                contents.insert(key, value);
            }
        }
    }
    Ok(contents)
}

#[tokio::main]
async fn main() -> Result<(), Error> {
    let (source, mirror) = (cluster(3).await?, cluster(2).await?);
    let mut stored = ChangeCursor::start().to_string();

    write(&source[0], 0).await?;
    println!("the first copy: {} changes", follow(&source[2], &mirror[0], &mut stored).await?);

    write(&source[0], 1).await?;
    source[2].close().await?;
    println!("its node has stopped; through another: {} changes", follow(&source[1], &mirror[0], &mut stored).await?);

    let (first, second) = (contents(&source[0]).await?, contents(&mirror[1]).await?);
    assert!(first == second && !first.is_empty(), "the clusters differ");
    println!("both clusters have the same {} keys", first.len());
    Ok(())
}

#[test]
fn the_mirror_is_equal() {
    main().unwrap();
}
