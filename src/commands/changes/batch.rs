//! What a reader of the change feed gets.

use std::ops::RangeInclusive;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use gridkv_engine::collection::{CollectionChange, CollectionEdit, CollectionKind};
use gridkv_engine::database::Database;
use gridkv_engine::hlc::Version;
use gridkv_engine::journal::{Changes, JournalChange};
use gridkv_engine::store::RemovalCause;

use crate::data::feed::cursor::ChangeCursor;

/// One step of the [change feed](crate::GridKv::changes). It may come more than once.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// A key has this value and this expiry.
    Set {
        /// Its database; 0 unless a Redis client has selected another one.
        database: u8,
        /// The key.
        key: Bytes,
        /// Its whole value.
        value: Bytes,
        /// When it expires, if it does.
        expires_at: Option<SystemTime>,
    },
    /// A collection has changed, or a piece of it is copied. Unless it `replaces`, skip it if your copy is missing, is
    /// of another kind, or has this version or a higher one.
    #[non_exhaustive]
    Edit {
        /// Its database.
        database: u8,
        /// The key.
        key: Bytes,
        /// Whether the edits begin at an empty collection, whatever the key has had.
        replaces: bool,
        /// The version of the collection afterwards.
        version: u64,
        /// What has changed; nothing, if only the expiry has.
        edits: CollectionEdits,
        /// When the key expires, if it does.
        expires_at: Option<SystemTime>,
    },
    /// A key is gone.
    Remove {
        /// Its database.
        database: u8,
        /// The key.
        key: Bytes,
        /// Why.
        cause: RemovalCause,
    },
    /// A flush has removed all keys of these slots, in all databases.
    Clear {
        /// Slots of Redis Cluster: see [`slot_of`](crate::slot_of).
        slots: RangeInclusive<u16>,
    },
    /// The feed cannot tell what has changed in these slots. Drop all their keys, in all databases: a copy follows.
    Reset {
        /// Slots of Redis Cluster: see [`slot_of`](crate::slot_of).
        slots: RangeInclusive<u16>,
    },
    /// A string has these bytes from an offset on. Only the command `CHANGES` can ask for it.
    #[doc(hidden)]
    #[non_exhaustive]
    Patch { database: u8, key: Bytes, offset: u32, bytes: Bytes, expires_at: Option<SystemTime> },
}

/// The edits of a [`Change::Edit`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CollectionEdits {
    kind: CollectionKind,
    pub(crate) bytes: Bytes,
}

impl CollectionEdits {
    /// The type of their collection.
    pub fn kind(&self) -> CollectionKind {
        self.kind
    }

    /// The edits, in order. A cut may reach beyond the end. [Opaque](CollectionEdits::are_opaque) ones are left out.
    pub fn iter(&self) -> impl Iterator<Item = CollectionEdit<'_>> {
        CollectionEdit::all(self.kind, if self.are_opaque() { &[] } else { &self.bytes })
    }

    /// Whether they change a JSON document or a Bloom filter. Only [`GridKv::apply`](crate::GridKv::apply) can make
    /// such edits. Any other reader takes the [text](CollectionEdits::json_text), or else reads the key.
    pub fn are_opaque(&self) -> bool {
        self.kind.has_private_elements() && !self.bytes.is_empty()
    }

    /// The whole JSON document after these edits, if they have it. They do when they replace one of up to 4 KiB.
    pub fn json_text(&self) -> Option<&[u8]> {
        (self.kind == CollectionKind::Json).then(|| gridkv_engine::json::text_after(&self.bytes))?
    }
}

/// What a reader has after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FeedState {
    /// Keys are missing: the copy after a [`Change::Reset`] is under way.
    Copying,
    /// More changes may be waiting.
    Behind,
    /// Every write that was acknowledged before the batch was asked for.
    Current,
}

/// Some changes, and the place behind them.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ChangeBatch {
    /// Those of one shard, and so those of one key, are in the order in which they happened.
    pub changes: Vec<Change>,
    /// Where to go on. Store it only after the changes.
    pub cursor: ChangeCursor,
    /// How far the reader is with them.
    pub state: FeedState,
    /// The places of the changes after which a collection lacks further pieces of its copy, in rising order.
    pub(crate) unfinished: Vec<usize>,
}

/// The changes in a shard's answer, which share its bytes. `slots` are the shard's. `None` if they are malformed.
pub(super) fn read_changes(answer: &Bytes, changes: &[u8], slots: &RangeInclusive<u16>) -> Option<Vec<Change>> {
    let (mut changes, mut read) = (Changes::new(changes), Vec::new());
    let named = |inner| {
        let (database, key) = Database::of(inner);
        (database.index() as u8, answer.slice_ref(key))
    };
    let expiry = |ms| UNIX_EPOCH.checked_add(Duration::from_millis(ms)).filter(|_| ms > 0);
    let patch =
        |(database, key), offset, bytes, ms| Change::Patch { database, key, offset, bytes, expires_at: expiry(ms) };
    loop {
        let cause = RemovalCause::of(changes.rest());
        read.push(match changes.next().transpose().ok()? {
            None => return Some(read),
            Some(JournalChange::Put { key, value, meta }) => {
                let (database, key) = named(key);
                Change::Set { database, key, value: answer.slice_ref(value), expires_at: expiry(meta.expires_at) }
            }
            Some(JournalChange::Meta { key, meta }) => patch(named(key), 0, Bytes::new(), meta.expires_at),
            Some(JournalChange::Patch { key, at, bytes, meta }) => {
                patch(named(key), at, answer.slice_ref(bytes), meta.expires_at)
            }
            Some(JournalChange::Remove { key }) => {
                let (database, key) = named(key);
                Change::Remove { database, key, cause }
            }
            Some(JournalChange::Clear { .. }) => Change::Clear { slots: slots.clone() },
            Some(other) => {
                let CollectionChange { key, kind, base, meta, edits, .. } = CollectionChange::of(&other)?;
                let ((database, key), edits) = (named(key), CollectionEdits { kind, bytes: answer.slice_ref(edits) });
                let (replaces, version) = (base == Version::ZERO, meta.version.hlc.0);
                Change::Edit { database, key, replaces, version, edits, expires_at: expiry(meta.expires_at) }
            }
        });
    }
}

/// Unix milliseconds of an expiry; 0 for none.
pub(crate) fn expiry_ms(expires_at: Option<SystemTime>) -> u64 {
    let ms = |at: SystemTime| at.duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    expires_at.map_or(0, |at| ms(at).clamp(1, i64::MAX as u128) as u64)
}
