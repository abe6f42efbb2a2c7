//! Values that are only on disk: a request or a page waits until they are read, and the core goes on meanwhile.
//!
//! Each replica has its own cold values, and none travels as such. One that cannot be read is dropped, and a full sync
//! brings it again, if another complete replica is in reach. Otherwise its request runs, and gets the error.
//!
//! Not here: the files (the engine), and the sync (`sync`).

use super::api::RequestRunner;
use super::context::ShardContext;

/// Has a damaged value replaced, if another replica can do that. Returns whether it will be.
pub(super) fn repairs(cx: &mut ShardContext<'_>, key: &[u8]) -> bool {
    let mut others = cx.placement().replicas.iter().filter(|r| !r.filling && r.node != cx.view.me);
    let can = others.any(|r| cx.view.is_alive(r.node));
    cx.core.cold.damaged = can.then(|| key.to_vec());
    can
}

/// Whether a request can run without waiting for the disk. If not, its shard gets a turn when it can.
#[inline]
pub(super) fn is_at_hand(cx: &mut ShardContext<'_>, runner: &mut impl RequestRunner, request: &[u8]) -> bool {
    let mut has_all = true;
    if cx.store.entries().is_tiered() {
        runner.needed_keys(request, &mut |key| has_all &= fetch(cx, key));
    }
    has_all
}

/// The same for one key, which counts only if it is in this shard.
pub(super) fn fetch(cx: &mut ShardContext<'_>, key: &[u8]) -> bool {
    let hash = cx.store.locate(key);
    if cx.view.shard(hash) != cx.shard {
        return true;
    }
    match cx.store.is_at_hand(hash, key) {
        Ok(true) => true,
        Ok(false) => {
            let reader = (cx.shard, Some(hash));
            if let Some(ticket) = cx.core.cold.ticket_for(reader).filter(|_| cx.core.cold.has_room()) {
                let missing = usize::from(cx.store.entries_mut().ask(hash, key, ticket).is_some());
                cx.core.cold.expect(reader, ticket, missing);
            }
            false
        }
        Err(_) => !repairs(cx, key),
    }
}
