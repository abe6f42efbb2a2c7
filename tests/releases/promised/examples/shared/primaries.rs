//! Waits until a kill means a failover. Not a part of the library beside it, which does not depend on GridKV.

use std::collections::BTreeMap;
use std::time::Duration;

use gridkv::{Error, GridKv};

/// Returns when each of three nodes is the primary of at least a quarter of the shards. At first one node has them all.
pub(crate) async fn spread(db: &GridKv) -> Result<(), Error> {
    loop {
        let map = db.cluster_status().await?.expect("it is in a cluster").map;
        let mut shards = BTreeMap::new();
        map.placements.iter().for_each(|placement| *shards.entry(placement.orderer()).or_insert(0) += 1);
        if shards.values().filter(|&&count| count * 4 >= map.placements.len()).count() == 3 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
