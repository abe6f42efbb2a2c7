//! Waits until a transaction has freed some keys, for a request that its lock has refused.
//!
//! That request could take the locks itself. But it would then refuse the next one, and under load one lock would turn
//! all later requests for its keys into locks. A run would also have to go command by command.
//!
//! A wait also claims the keys for a moment after their release, so that the next try comes before the next lock. In a
//! cluster it is a read of each shard, and so has the deadlines of a plain request.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::step::TxnTry;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::packed::{Packer, Watched, WatchedState};

use super::spanning::ShardHost;
use crate::cluster::requests::ShareKind;
use crate::cores::CoreRc;
use crate::cores::gather::on_core;
use crate::cores::inbox::CoreMessage;
use crate::data::share::{MOST_CLAIM_MS, ShareRequest};

/// Returns the shards that have not answered. `waits` counts this one: each further wait claims the keys for longer.
pub(super) async fn await_keys(core: &CoreRc, keys: impl Iterator<Item = &[u8]>, waits: u8) -> BTreeSet<ShardId> {
    let (keyspace, claim_ms) = (core.topology.owners.keyspace(), waits.saturating_mul(waits).clamp(1, MOST_CLAIM_MS));
    let mut by_shard = BTreeMap::<ShardId, Vec<_>>::new();
    for (key, hash) in BTreeSet::from_iter(keys).into_iter().map(|key| (key, keyspace.locate(key))) {
        by_shard.entry(keyspace.shard(hash)).or_default().push(Watched { key, hash, state: WatchedState::Absent });
    }
    let requests = by_shard.iter().map(|(shard, keys)| {
        (*shard, ShareRequest::AwaitKeys { claim_ms, packed: &Packer::new(keys).into_bytes() }.to_bytes())
    });
    let host = ShardHost::new(core, Level::Quorum, TxnTry::ANY_LAYOUT);
    let replies = host.request(ShareKind::Read, requests.collect()).await;
    by_shard.into_keys().zip(replies).filter(|(_, reply)| reply.is_err()).map(|(shard, _)| shard).collect()
}

/// No transaction gets its first lock on the core of a key, if it wants that key, while this exists.
pub(super) struct CoreKeyClaim<'a> {
    core: &'a CoreRc,
    owner: CoreId,
    key: KeyHash,
    token: Option<Arc<()>>,
}

/// The wait on a node that is alone. Keep the result until the next try has ended. It is `None` if the node stops.
pub(super) async fn await_key_of_core(core: &CoreRc, owner: CoreId, key: KeyHash) -> Option<CoreKeyClaim<'_>> {
    let home = core.id;
    let begin = move |core: &CoreRc| core.state.borrow_mut().lock_place().await_key(key, home);
    let (token, released) = on_core(core, owner.index(), begin).await?;
    let claim = CoreKeyClaim { core, owner, key, token: Some(token) };
    if let Some(released) = released {
        released.await.ok()?;
    }
    Some(claim)
}

impl Drop for CoreKeyClaim<'_> {
    fn drop(&mut self) {
        drop(self.token.take());
        let key = self.key;
        let end = move |core: &CoreRc| {
            let hints = core.state.borrow_mut().locks.end_wait(key);
            hints.into_iter().for_each(|(home, tell)| core.answer_task(home, tell, ()));
        };
        // Its executor may be ending. A transaction asks again without a hint, too.
        if !self.core.stopping() {
            self.core.topology.post(self.owner.index(), CoreMessage::Run(Box::new(end)));
        }
    }
}
