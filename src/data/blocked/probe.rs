//! The first look of a call at keys in many shards of a cluster. Pure.
//!
//! One attempt after the other would take a round trip for each shard, whatever the timeout is. So the keys are asked
//! side by side, in [`LANES`]. Streams get their first attempts that way. A pop must take from the first key that has
//! something, so it only asks which keys exist, and then tries those in their order.
//!
//! With few keys, a probe of this node's own copies is a *hint*. It costs no round trip, and only chooses the key up
//! to which a first transaction looks.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use gridkv_engine::hash::{KeyHash, Keyspace};

use super::reply::AttemptReply;

/// So many keys of a call are asked at once. The n-th lane asks every such key from the n-th on.
pub(crate) const LANES: usize = 128;
/// Up to so many attempts are made in turn.
const FEW_ATTEMPTS: usize = 16;

/// Whether keys change their shard so often that a probe is faster.
pub(crate) fn is_worth(hashes: &[KeyHash], keyspace: Keyspace) -> bool {
    hashes.chunk_by(|a, b| keyspace.shard(*a) == keyspace.shard(*b)).nth(FEW_ATTEMPTS).is_some()
}

/// What a probe finds out.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ProbeAim {
    Elements,
    Hint,
    /// Whether all streams have a group. None may deliver before another one is found to lack it.
    Groups,
}

pub(crate) struct KeyProbe {
    pub(crate) aim: ProbeAim,
    /// The lanes that have not ended, and the replies that say something, by the numbers of their keys.
    state: Mutex<(usize, BTreeMap<usize, AttemptReply>)>,
}

impl KeyProbe {
    pub(crate) fn of(keys: usize, aim: ProbeAim) -> KeyProbe {
        KeyProbe { aim, state: Mutex::new((keys.min(LANES), BTreeMap::new())) }
    }

    pub(crate) fn note(&self, key: usize, reply: AttemptReply) {
        self.state.lock().unwrap_or_else(PoisonError::into_inner).1.insert(key, reply);
    }

    /// Ends a lane. The last one gets the replies.
    pub(crate) fn end_lane(&self) -> Option<BTreeMap<usize, AttemptReply>> {
        let (lanes, replies) = &mut *self.state.lock().unwrap_or_else(PoisonError::into_inner);
        *lanes -= 1;
        (*lanes == 0).then(|| std::mem::take(replies))
    }
}
