//! The stores that the callers use, behind one trait. Each read returns a value that the caller owns.
//!
//! | store | a read | a write |
//! |---|---|---|
//! | the node | `get` | `set` |
//! | DashMap | clones the `Vec` under the shard's lock | changes the value in place |
//! | moka, without a size limit | clones the `Bytes` | inserts a copy |
//!
//! The maps hash with XXH3, as the node does; their default is slower.

use std::sync::Arc;

use bytes::Bytes;
use gridkv::{Blocking, Error, GridKv};

use super::cluster::{self, ReadAtLevel};
use super::crew::{CallerCrew, CallerKind, CallerLoad, CallerOutcome, CallerSpan};
use super::draws;
use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::measure::embed::maps::{Dash, Xxh3};
use crate::measure::embed::stage::{BLOCK, Key};

type Moka = moka::sync::Cache<Box<[u8]>, Bytes, Xxh3>;

/// A store, as the command line names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum CalledStoreName {
    Gridkv,
    /// One node, to compare with a cluster of --nodes
    Single,
    Dashmap,
    Moka,
}

/// What a caller's loop needs of a store.
pub(super) trait CalledStore: Clone + Send + Sync + 'static {
    type Value: AsRef<[u8]>;

    fn read(&self, key: &Key) -> impl Future<Output = Result<Option<Self::Value>, Error>> + Send;

    fn write(&self, key: &Key, value: &[u8]) -> impl Future<Output = Result<(), Error>> + Send;

    /// Waits until the store has done all its work for the writes so far.
    fn settle(&self) -> impl Future<Output = Result<(), Error>> + Send {
        std::future::ready(Ok(()))
    }
}

/// The number of keys of a node that is alone. Its cores apply all posted writes first.
pub(super) async fn count_keys(db: &GridKv) -> Result<u64, Error> {
    Ok(db.command("DBSIZE").await?.as_i64().unwrap_or_default() as u64)
}

/// A store that holds all keys.
pub(super) enum LoadedStore {
    Node(GridKv),
    /// With the level of its reads.
    Cluster(Vec<GridKv>, gridkv::Level),
    Dashmap(Arc<Dash>),
    Moka(Moka),
}

impl CalledStoreName {
    pub(super) fn word(self) -> &'static str {
        match self {
            CalledStoreName::Gridkv => "gridkv",
            CalledStoreName::Single => "single",
            CalledStoreName::Dashmap => "dashmap",
            CalledStoreName::Moka => "moka",
        }
    }
}

impl LoadedStore {
    /// Makes the store and writes the keys. `nodes` are used only for ours; several form a cluster.
    pub(super) fn new(
        name: CalledStoreName,
        (mut nodes, level): (Vec<gridkv::Builder>, gridkv::Level),
        keys: u32,
        value_size: usize,
    ) -> Result<LoadedStore, RunFailure> {
        let store = match name {
            CalledStoreName::Gridkv if nodes.len() > 1 => LoadedStore::Cluster(cluster::start(nodes)?, level),
            CalledStoreName::Gridkv | CalledStoreName::Single => LoadedStore::Node(nodes.remove(0).start()?),
            CalledStoreName::Dashmap => {
                LoadedStore::Dashmap(Dash::with_capacity_and_hasher(keys as usize, Xxh3).into())
            }
            CalledStoreName::Moka => {
                LoadedStore::Moka(moka::sync::Cache::builder().initial_capacity(keys as usize).build_with_hasher(Xxh3))
            }
        };
        for first in (0..keys).step_by(BLOCK).take_while(|_| !interrupt::requested()) {
            let pairs = (first..keys).take(BLOCK).map(draws::key).map(|key| {
                let mut value = vec![b'v'; value_size];
                draws::stamp(&mut value, &key, 0);
                (key, value)
            });
            match &store {
                LoadedStore::Node(_) | LoadedStore::Cluster(..) => {
                    let db = &store.nodes()[0];
                    db.blocking()
                        .set_many_in_parts(&pairs.collect::<Vec<_>>())?
                        .into_iter()
                        .collect::<Result<(), _>>()?
                }
                LoadedStore::Dashmap(map) => pairs.for_each(|(key, value)| drop(map.insert(key.into(), value))),
                LoadedStore::Moka(cache) => pairs.for_each(|(key, value)| cache.insert(key.into(), value.into())),
            }
        }
        if let LoadedStore::Cluster(nodes, _) = &store {
            cluster::wait_for_keys(nodes, keys)?;
        }
        Ok(store)
    }

    /// The store's nodes, of which the first is called. A map has none.
    pub(super) fn nodes(&self) -> &[GridKv] {
        match self {
            LoadedStore::Node(db) => std::slice::from_ref(db),
            LoadedStore::Cluster(nodes, _) => nodes,
            LoadedStore::Dashmap(_) | LoadedStore::Moka(_) => &[],
        }
    }

    /// Puts the load on the store. Threads call a single node through [`GridKv::blocking`].
    pub(super) fn run(
        &self,
        crew: &CallerCrew,
        load: &CallerLoad,
        span: CallerSpan,
    ) -> Result<CallerOutcome, RunFailure> {
        match (self, load.caller) {
            (LoadedStore::Node(db), CallerKind::Tasks(_)) => crew.run(db, load, span),
            (LoadedStore::Node(db), CallerKind::Threads(_)) => crew.run(&db.blocking(), load, span),
            (LoadedStore::Cluster(nodes, level), CallerKind::Tasks(_)) => {
                crew.run(&ReadAtLevel(nodes[0].clone(), *level), load, span)
            }
            (LoadedStore::Cluster(nodes, level), CallerKind::Threads(_)) => {
                crew.run(&ReadAtLevel(nodes[0].blocking(), *level), load, span)
            }
            (LoadedStore::Dashmap(map), _) => crew.run(map, load, span),
            (LoadedStore::Moka(cache), _) => crew.run(cache, load, span),
        }
    }

    /// The nodes of a cluster just stop when they are dropped: nobody is left to take their copies.
    pub(super) fn close(self) -> Result<(), RunFailure> {
        if let LoadedStore::Node(db) = self {
            db.blocking().close()?;
        }
        Ok(())
    }
}

impl CalledStore for GridKv {
    type Value = Bytes;

    fn read(&self, key: &Key) -> impl Future<Output = Result<Option<Bytes>, Error>> + Send {
        self.get(key)
    }

    fn write(&self, key: &Key, value: &[u8]) -> impl Future<Output = Result<(), Error>> + Send {
        self.set(key, value)
    }

    async fn settle(&self) -> Result<(), Error> {
        count_keys(self).await.map(drop)
    }
}

impl CalledStore for Blocking {
    type Value = Bytes;

    async fn read(&self, key: &Key) -> Result<Option<Bytes>, Error> {
        self.get(key)
    }

    async fn write(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.set(key, value)
    }

    async fn settle(&self) -> Result<(), Error> {
        self.stats().map(drop)
    }
}

impl CalledStore for Arc<Dash> {
    type Value = Vec<u8>;

    async fn read(&self, key: &Key) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.get(&key[..]).map(|entry| entry.value().clone()))
    }

    async fn write(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.get_mut(&key[..]).expect("every key is loaded").copy_from_slice(value);
        Ok(())
    }
}

impl CalledStore for Moka {
    type Value = Bytes;

    async fn read(&self, key: &Key) -> Result<Option<Bytes>, Error> {
        Ok(self.get(&key[..]))
    }

    async fn write(&self, key: &Key, value: &[u8]) -> Result<(), Error> {
        self.insert(key[..].into(), Bytes::copy_from_slice(value));
        Ok(())
    }
}
