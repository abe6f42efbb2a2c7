//! The *ledger* of a shard: the one entry that holds its locks and the outcomes of its open transactions.
//!
//! It is a hash under an inner key that no client can name. So records, undo, digests, full syncs and snapshots carry
//! it like any other entry. It is never counted, listed, evicted or announced, and it exists only while a transaction
//! over several shards is open, or a flush is unfinished (`store/flushing.rs`).
//!
//! The engine knows two kinds of fields, because a locked key must neither expire nor be evicted:
//!
//! ```text
//!   'k' hash of a key    that key is locked
//!   's'                  all keys of the shard are
//! ```
//!
//! Not here: the values of those fields, all other fields, and who may write them (`gridkv_cluster::spanning`).

use crate::hash::{KeyHash, LEDGER_NAME, ShardId, shard_of_hidden};

/// The field that locks all keys.
pub const SHARD_LOCK: &[u8] = b"s";

/// The field that locks the keys with this hash.
pub fn key_lock(hash: KeyHash) -> [u8; 9] {
    let mut field = [b'k'; 9];
    field[1..].copy_from_slice(&hash.0.to_le_bytes());
    field
}

/// The inner key of a shard's ledger.
pub fn key_of(shard: ShardId) -> [u8; 18] {
    let mut key = [0; 18];
    key[..LEDGER_NAME.len()].copy_from_slice(LEDGER_NAME);
    key[LEDGER_NAME.len()..].copy_from_slice(&shard.0.to_be_bytes());
    key
}

/// Whether an inner key is that of a ledger.
#[inline]
pub fn is_ledger(key: &[u8]) -> bool {
    key.len() == LEDGER_NAME.len() + 2 && key.starts_with(LEDGER_NAME)
}

/// Whether it is that of a ledger or of a copy of the [layout](crate::together::layout), which no client sees.
#[inline]
pub fn is_hidden(key: &[u8]) -> bool {
    shard_of_hidden(key).is_some()
}
