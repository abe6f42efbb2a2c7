//! Reads all cores of a node that is alone at one moment: it locks them whole, and changes nothing.

use gridkv_cluster::planted::Planted;
use gridkv_cluster::spanning::coordinator::{TxnCoordinator, TxnEnd, TxnWork, WantedLocks, WorkVerdict};
use gridkv_cluster::spanning::step::{LockScope, TxnTry};
use gridkv_engine::hash::ShardId;

use super::{CoreTransaction, TxnPlaces};
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::data::atomic::WorkError;

struct CoreLooks<'a, F, T> {
    places: TxnPlaces<'a>,
    look: F,
    seen: Option<Vec<T>>,
}

/// What `look` sees on each core, with no write between those looks.
pub(crate) async fn at_one_moment<T: Send + 'static>(
    core: &CoreRc,
    look: impl Fn(&CoreRc) -> T + Clone + Send + 'static,
) -> Result<Vec<T>, WorkError> {
    let cores = CoreTransaction::of_node(core, TxnTry::ANY_LAYOUT);
    let mut work = CoreLooks { places: TxnPlaces::Cores(&cores), look, seen: None };
    let end = TxnCoordinator::new(&cores, 1, Planted::default()).run(&mut work).await;
    let seen = work.seen.filter(|seen| matches!(end, TxnEnd::Committed(_)) && seen.len() == core.topology.cores());
    seen.ok_or_else(|| cores.take_error().unwrap_or_else(WorkError::core_lost))
}

impl<T: Send + 'static, F: Fn(&CoreRc) -> T + Clone + Send + 'static> TxnWork for CoreLooks<'_, F, T> {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let (whole, core) = (LockScope { is_whole: true, ..LockScope::default() }, self.places.core());
        let locks = self.places.all().into_iter().map(|place| (place, whole.clone()));
        (core.topology.owners.first_shard(core.id), locks.collect())
    }

    async fn run(&mut self, _: &TxnTry, _: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        self.seen = Some(each_core(self.places.core(), self.look.clone()).await);
        // The commit waits until the logs have what was seen.
        WorkVerdict::Ready { scope: LockScope::default(), shares: Default::default() }
    }
}
