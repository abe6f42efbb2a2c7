//! Keys that somebody waits for, and which of them have changed since that listener last asked.
//!
//! The store only takes notes, so nobody is served in the middle of a command, a transaction or a record.
//!
//! Not here: what counts as a change (`store/stamps.rs`), and who waits.

use std::collections::BTreeMap;

use crate::hash::KeyHash;
use crate::store::KeyObservers;

/// Who wants to hear of changes. Each has its own keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyListener {
    /// The blocking commands of this node.
    Here,
    /// Those of nodes without a copy.
    Peers,
}

/// The keys of one listener.
#[derive(Debug, Default)]
pub(super) struct AwaitedKeys {
    /// Whether each is in `changed`.
    keys: BTreeMap<KeyHash, bool>,
    changed: Vec<KeyHash>,
}

impl KeyObservers {
    /// Notes the changes of a key from now on.
    pub fn await_key(&mut self, listener: KeyListener, hash: KeyHash) {
        self.awaited.get_or_insert_default()[listener as usize].keys.entry(hash).or_default();
    }

    /// Ends that.
    pub fn unawait_key(&mut self, listener: KeyListener, hash: KeyHash) {
        self.awaited.take_if(|all| {
            all[listener as usize].keys.remove(&hash);
            all.iter().all(|awaited| awaited.keys.is_empty())
        });
    }

    /// Whether [`KeyObservers::take_awaited_changes`] has any.
    #[inline]
    pub fn has_awaited_changes(&self, listener: KeyListener) -> bool {
        self.awaited.as_ref().is_some_and(|all| !all[listener as usize].changed.is_empty())
    }

    /// The keys that may have changed since the last call, in the order of their first change.
    pub fn take_awaited_changes(&mut self, listener: KeyListener) -> Vec<KeyHash> {
        let Some(all) = &mut self.awaited else { return Vec::new() };
        let AwaitedKeys { keys, changed } = &mut all[listener as usize];
        changed.retain(|hash| keys.get_mut(hash).is_some_and(std::mem::take));
        std::mem::take(changed)
    }

    /// Notes a change of one key, or of all.
    #[inline(never)]
    pub(super) fn note_awaited(&mut self, hash: Option<KeyHash>) {
        let hashes = hash.map_or(KeyHash::MIN..=KeyHash(u64::MAX), |hash| hash..=hash);
        for AwaitedKeys { keys, changed } in self.awaited.iter_mut().flat_map(|all| all.iter_mut()) {
            for (hash, is_listed) in keys.range_mut(hashes.clone()) {
                changed.extend((!std::mem::replace(is_listed, true)).then_some(*hash));
            }
        }
    }
}
