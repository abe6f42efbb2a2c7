//! The permits of loads in a leaderless cluster. A shard's orderer keeps them, because it runs the write of a load.
//!
//! | what ends a permit | how the orderer learns of it |
//! |---|---|
//! | a write | its read for the next step repairs its own copy, whose version the permit has |
//! | an ordered command | it runs the command |
//! | `DEL` and `UNLINK` | their read includes the orderer, and says that it is for a delete |
//! | `DELPREFIX` | a request behind [`REVOCATION`] |
//!
//! Not here: what a permit is (`store/permits.rs` of the engine), and the load (`handle/permit.rs`).

use gridkv_cluster::outbox::Found;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::store::{PermitStep, Store};
use gridkv_net::frame::{Frame, FrameKind, HEAD_LEN};
use gridkv_net::request::packed::{Transaction, WatchedState};

use super::RequestContext;
use crate::data::choice::KeyChoice;

/// Replicas may refuse a write that is a minute old, because they purge tombstones of that age.
const OLDEST_WRITE_MS: Millis = 20_000;
/// Stands before a [`KeyChoice`] whose permits end. It is no frame.
pub(super) const REVOCATION: &[u8] = &[0xFE; 64];
const _: () = assert!(REVOCATION.len() >= HEAD_LEN, "no byte of a client's prefix may be read as a frame's head");

pub(super) fn revoke(store: &mut Store, shard: ShardId, choice: &[u8]) {
    if let Some(choice) = KeyChoice::read(choice) {
        store.revoke_permits_in(shard, &choice.matcher());
    }
}

/// The key, the step and the token, if a request is a step of a load.
pub(super) fn step_of<'f>(frame: &Frame<'f>) -> Option<(&'f [u8], PermitStep, u64)> {
    let transaction = (frame.kind == FrameKind::Exec).then(|| Transaction::read(frame.payload))?.ok()?;
    let watched = transaction.watched().next()?;
    if let WatchedState::Permit(step, token) = watched.state { Some((watched.key, step, token)) } else { None }
}

/// Takes the step of a load, if the request is one. If its permit holds, the scratch store gets one for this run.
pub(super) fn take_step(lent: &mut RequestContext<'_>, scratch: &mut Store, frame: &Frame<'_>, found: &mut [Found]) {
    let (Some((key, step, token)), [found]) = (step_of(frame), found) else { return };
    let epoch = lent.shards.view().placement_of(found.hash).epoch;
    if step_holds(lent.store, (lent.now.wall, epoch), (step, token), found) {
        scratch.use_permit((scratch.locate(key), key), PermitStep::Grant, token, 0);
    }
}

/// Also dates the write of the load back to its grant, so that it loses against a write that is still on its way.
fn step_holds(
    store: &mut Store,
    (now, epoch): (Millis, u64),
    (step, token): (PermitStep, u64),
    found: &mut Found,
) -> bool {
    let granted = store.reserved_version(found.hash, token).and_then(|it| *it).unwrap_or(found.since);
    let holds = store.use_permit((found.hash, &found.key), step, token, epoch);
    store.reserved_version(found.hash, token).into_iter().for_each(|reserved| *reserved = Some(granted));
    found.since = Version { hlc: granted.hlc.max(Hlc::at(now.saturating_sub(OLDEST_WRITE_MS))), ..granted };
    // A full copy may have refused its repair.
    holds && found.newest <= store.entries_mut().newest(found.hash, &found.key)
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
    use gridkv_engine::store::StoreConfig;

    use super::*;

    #[test]
    fn a_loaded_value_is_older_than_a_write_during_its_load() {
        let config = StoreConfig::default();
        let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
        let (store, at) = (&mut Store::new(config, backend), |ms| Version { hlc: Hlc::at(ms), node: 1 });
        let mut take = |step, now, newest| {
            let mut found =
                Found { hash: store.locate(b"k"), key: b"k"[..].into(), value: None, newest, since: at(now) };
            step_holds(store, (now, 1), (step, 7), &mut found).then(|| found.version()).flatten()
        };
        for (ends, newest, written) in
            [(200, Version::ZERO, Some(100)), (OLDEST_WRITE_MS + 500, Version::ZERO, Some(500)), (200, at(150), None)]
        {
            assert!(take(PermitStep::Grant, 100, Version::ZERO).is_some());
            assert!(take(PermitStep::Check, 120, Version::ZERO).is_some());
            assert_eq!(take(PermitStep::Spend, ends, newest), written.map(at));
        }
    }
}
