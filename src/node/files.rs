//! Opens the directories of a node, and checks that its data and its place in a cluster belong together.

use std::path::Path;
use std::sync::Arc;

use gridkv_cluster::map::NodeStorage;
use gridkv_engine::disk::DataDirectory;

use crate::clock::{random_seed, unix_ms};
use crate::cluster::directory::{Directory, Opened};
use crate::config::{ClusterConfig, SCRATCH_BACKEND};
use crate::node::platform::Patience;
use crate::{Config, Error, StartError};

/// What a node finds at its start.
pub(super) struct NodeFiles {
    /// Its identity and what it tells about its data, in a cluster.
    pub(super) member: Option<(Opened, NodeStorage)>,
    /// Its data, if it has files for that.
    pub(super) place: Option<Arc<DataDirectory>>,
}

impl NodeFiles {
    /// Opens them. A new data directory gets `seed`.
    ///
    /// # Errors
    /// [`Error::Start`], with what to do.
    pub(super) fn open(config: &Config, patience: &Patience, seed: u64) -> Result<NodeFiles, Error> {
        let random = u128::from(random_seed()) << 64 | u128::from(random_seed());
        let open = |of: &ClusterConfig| patience.wait_for(|| Directory::open(of.dir.as_deref(), unix_ms(), random));
        let own = config.cluster.as_ref().map(open).transpose()?;
        let Some(data) = &config.data else {
            return Ok(NodeFiles { member: own.map(|own| (own, NodeStorage::Memory)), place: None });
        };
        let is_scratch = config.backend == SCRATCH_BACKEND;
        if !is_scratch && own.as_ref().is_some_and(holds_shards) && !DataDirectory::exists(&data.dir) {
            return Err(refusal(
                &data.dir,
                "has no data, but this node holds the only copy of some shards",
                "mount its disk, or restore its backup there; to go on without that data, `gridkv-node admin remove` \
                 this node and empty all of its --dir",
            ));
        }
        let open = if is_scratch { DataDirectory::open_scratch } else { DataDirectory::open };
        let place = patience.wait_for(|| open(&data.dir, config.shards, config.seed, seed).map_err(Error::from))?;
        if own.is_some() && !place.keyspace().by_slots {
            return Err(refusal(
                &data.dir,
                "was made by an earlier version, with other shards than a cluster has",
                "start with an empty --dir; `gridkv-node import OLD_DIR` sends the data there",
            ));
        }
        let storage = match () {
            () if is_scratch => NodeStorage::Scratch,
            () if place.has_changes()? => NodeStorage::UsedDisk,
            () => NodeStorage::EmptyDisk,
        };
        Ok(NodeFiles { member: own.map(|own| (own, storage)), place: Some(Arc::new(place)) })
    }
}

/// Whether the last map that a node knows counts on data on its disk.
fn holds_shards(own: &Opened) -> bool {
    let Some(map) = own.remembered.known().filter(|map| map.is_on_disk()) else { return false };
    map.last_life_of(own.id).is_some_and(|life| map.placements.iter().any(|placement| placement.names(life.no)))
}

fn refusal(path: &Path, problem: &str, hint: &str) -> Error {
    StartError::Directory { path: path.to_owned(), problem: problem.into(), hint: hint.into() }.into()
}
