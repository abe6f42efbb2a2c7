//! A cluster of embedded nodes on loopback, whose first node the callers call.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_lite::future::block_on;
use gridkv::{Blocking, Builder, Error, GridKv, Level};

use super::draws;
use super::stores::CalledStore;
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::measure::cluster::facade::{wait_until_settled, wait_until_whole};
use crate::measure::embed::stage::Key;

/// So many of the keys written last are awaited: enough to meet every shard, which applies its writes in order.
const LAST_KEYS: usize = 4096;
/// Time limit for that, and the pause between two looks.
const PATIENCE: Duration = Duration::from_secs(60);
const LOOK: Duration = Duration::from_millis(5);

/// A node that is read at some level, through either handle.
#[derive(Clone)]
pub(super) struct ReadAtLevel<H>(pub(super) H, pub(super) Level);

/// Starts the nodes, and waits until all are ready and all copies are complete.
pub(super) fn start(builders: Vec<Builder>) -> Result<Vec<GridKv>, RunFailure> {
    let (mut nodes, any) = (Vec::new(), SocketAddr::from((Ipv4Addr::LOCALHOST, 0)));
    for builder in builders {
        let seeds = nodes.first().and_then(GridKv::peer_addr).map(|addr| addr.to_string());
        nodes.push(builder.shutdown_timeout(Duration::ZERO).peer_listen(any).seeds(seeds).start()?);
    }
    wait_until_whole(&nodes)?;
    wait_until_settled(&nodes)?;
    nodes.iter().try_for_each(|node| block_on(node.ready()))?;
    Ok(nodes)
}

/// Waits until every node finds the loaded keys. A copy may lag, and a missing key would end the run.
pub(super) fn wait_for_keys(nodes: &[GridKv], keys: u32) -> Result<(), RunFailure> {
    let deadline = Instant::now() + PATIENCE;
    for (at, node) in nodes.iter().enumerate() {
        for key in (0..keys).rev().take(LAST_KEYS).map(draws::key) {
            while !interrupt::requested() && block_on(node.get_with(key, Level::One))?.is_none() {
                if Instant::now() > deadline {
                    let what = "does not find the keys that were written".into();
                    return Err(RunFailure::Program { program: format!("embedded node {at}"), what });
                }
                std::thread::sleep(LOOK);
            }
        }
    }
    Ok(())
}

impl CalledStore for ReadAtLevel<GridKv> {
    type Value = Bytes;

    async fn read(&self, key: &Key) -> Result<Option<Bytes>, Error> {
        self.0.get_with(key, self.1).await
    }

    async fn write(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.0.set(key, value).await
    }
}

impl CalledStore for ReadAtLevel<Blocking> {
    type Value = Bytes;

    async fn read(&self, key: &Key) -> Result<Option<Bytes>, Error> {
        self.0.get_with(key, self.1)
    }

    async fn write(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.0.set(key, value)
    }
}
