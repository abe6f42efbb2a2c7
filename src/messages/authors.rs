//! What travels with the requests of a client that keeps a cache, and back. Pure.
//!
//! Such a client signs its writes, so that its core knows them among all changes (`NOLOOP`). A write that loses its
//! signature on the way only causes an invalidation too many. Its scripts tell which keys they have used.
//!
//! Not here: what its core does with them (`tracking`, `own_requests`).

use std::collections::BTreeSet;

use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::store::{EventMark, Store};
use gridkv_net::request::packed::{fields, joined};

/// The first byte of a signature in the log, beside those of `cluster/requests/encoding.rs`.
const SIGNED: u8 = 15;
pub(crate) const SIGNATURE_LEN: usize = 9;
/// In the place of the writer's core in an event: its number is a [`KeyAuthor`].
pub(super) const ANY_CORE: u16 = u16::MAX - 1;
/// Most bytes of a [`UsedKeys`], and what a key takes there besides its name.
const MOST_BYTES: usize = 1 << 20;
const PER_KEY: usize = 48;

/// A connection, among all of the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeyAuthor(pub(super) u64);

impl KeyAuthor {
    /// `node` is random, and `conn` has 56 bits. Given an author's number as `conn`, it returns the connection.
    pub(super) fn of(node: u64, core: u16, conn: u64) -> KeyAuthor {
        KeyAuthor(node ^ u64::from(core).reverse_bits() ^ conn)
    }

    /// What stands before its requests.
    pub(crate) fn signature(self) -> [u8; SIGNATURE_LEN] {
        let mut bytes = [SIGNED; SIGNATURE_LEN];
        bytes[1..].copy_from_slice(&self.0.to_le_bytes());
        bytes
    }

    /// The author of a request, if it is signed, and the rest of it.
    #[inline]
    pub(crate) fn split_from(request: &[u8]) -> (Option<KeyAuthor>, &[u8]) {
        match request.split_first_chunk::<SIGNATURE_LEN>() {
            Some(([SIGNED, number @ ..], rest)) => (Some(KeyAuthor(u64::from_le_bytes(*number))), rest),
            _ => (None, request),
        }
    }

    /// Makes the changes of a store since a mark its own.
    pub(crate) fn sign(self, store: &mut Store, since: EventMark) {
        store.observers_mut().credit_events(since, (ANY_CORE, self.0));
    }
}

/// Says that the client of coordinated work keeps a cache.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct TrackedWork {
    /// Set with `NOLOOP`.
    pub(crate) author: Option<KeyAuthor>,
}

/// The keys that some commands have read, and those that they may have changed; without their databases.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct UsedKeys {
    pub(super) read: BTreeSet<Vec<u8>>,
    pub(super) written: BTreeSet<Vec<u8>>,
    /// Whether there were others, too.
    pub(crate) is_partial: bool,
    bytes: usize,
}

impl UsedKeys {
    /// Adds those of a command with inner keys.
    pub(crate) fn note(&mut self, spec: &Spec, args: &[impl AsRef<[u8]>]) {
        let writes = spec.flags.contains(Flags::WRITE);
        self.is_partial |= writes && spec.first_key == 0 && spec.group != "scripting";
        let keys = if writes { &mut self.written } else { &mut self.read };
        for (_, at) in spec.keys(args).enumerate().filter(|(nth, _)| !writes || spec.may_change_key(*nth)) {
            let key = Database::of(args[at].as_ref()).1;
            self.is_partial |= self.bytes > MOST_BYTES;
            if !self.is_partial && keys.insert(key.to_vec()) {
                self.bytes += PER_KEY + key.len();
            }
        }
    }

    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        joined([vec![self.is_partial.into()], joined(&self.read), joined(&self.written)])
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<UsedKeys> {
        let [partial, read, written] = fields(bytes)?[..] else { return None };
        let keys = |all| Some(fields(all)?.into_iter().map(<[u8]>::to_vec).collect());
        Some(UsedKeys { read: keys(read)?, written: keys(written)?, is_partial: partial != [0], bytes: bytes.len() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::assert_recorded;

    #[test]
    fn a_signature_and_used_keys_have_their_recorded_bytes() {
        let used = UsedKeys { read: [b"r".into()].into(), written: [b"w".into()].into(), is_partial: true, bytes: 0 };
        let samples = [KeyAuthor(7).signature().to_vec(), used.to_bytes()];
        assert_recorded("authors-9.txt", &samples, |bytes, to| to.extend(bytes));
    }
}
