//! Waits for the sequencer of a cluster. Not a part of the library beside it, which does not depend on GridKV.

use std::time::Duration;

use gridkv::{Error, GridKv};

/// Returns when three nodes vote, and one of them is the sequencer: the primary of all shards. At first that is the
/// node which has founded the cluster.
pub(crate) async fn wait(db: &GridKv) -> Result<(), Error> {
    loop {
        let view = db.cluster_status().await?.expect("it is in a cluster");
        if view.sequencer.is_some() && view.map.voters.len() == 3 {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}
