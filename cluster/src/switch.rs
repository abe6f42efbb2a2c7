//! A core's part in the switch from leaderless replication to the log: when it is ready for the next step, and what the
//! log starts from. Besides the seam, only this file knows both modes.
//!
//! | stage | the core | is ready when |
//! |---|---|---|
//! | repair | serves, and compares its copies with all others | that pass is over |
//! | pause | serves its peers; its driver begins no request | no request is under way |
//! | seal | only merges entries of other copies | the copies are equal that it compares |
//!
//! The last step needs every core of every member. So an incarnation that finds itself in a map with the log, and was
//! leaderless before, has been sealed ever since: whichever maps it has missed, its copies are those of the switch.
//!
//! Not here: the steps ([`crate::map::SwitchStep`]), and when they are taken ([`crate::control`]).
//! `docs/internals/protocols/switch.md` says why nothing is lost.

use gridkv_engine::store::Store;

use crate::control::CoreReady;
use crate::ids::{NodeNo, Now};
use crate::leaderless::shards::Shards;
use crate::log::{LogLimits, LogShards};
use crate::map::SwitchStage;
use crate::outbox::Outbox;
use crate::planted::Planted;

/// What a core tells the control plane, if it has done its part of a stage. `is_idle`: its driver has no request under
/// way, of a client or of a peer.
pub(crate) fn readiness(shards: &Shards, store: &Store, is_idle: bool) -> Option<CoreReady> {
    let view = shards.view();
    let clock = match view.map.switch.stage? {
        SwitchStage::Repair => (!shards.sweep().running).then_some(0),
        SwitchStage::Pause => is_idle.then_some(0),
        SwitchStage::Seal => shards.equal_at().filter(|_| is_idle),
    }?;
    let expired_until = store.entries().expired_until().max(clock);
    (view.me != NodeNo(0)).then_some(CoreReady { epoch: view.map.epoch, first_shard: view.owned.start, expired_until })
}

/// Ends the leaderless mode of a core, and returns its log. `me` is this node's incarnation in the map that has the
/// log.
pub(crate) fn into_log(
    shards: &mut Shards,
    (now, me): (Now, NodeNo),
    store: &mut Store,
    (limits, planted): (LogLimits, Planted),
    out: &mut Outbox,
) -> LogShards {
    let view = shards.view().clone();
    let has_switched = view.me == me && shards.equal_at().is_some();
    shards.close(now, store, out);
    match has_switched {
        true => LogShards::from_equal_copies(view, limits, planted),
        // It joins, or the cluster has given up its former incarnation.
        false => LogShards::new(view, limits, planted),
    }
}

#[cfg(test)]
mod tests;
