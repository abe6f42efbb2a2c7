//! Applies a change of another cluster's collection, which may come more than once.
//!
//! Edits of hashes and sets name their elements, so repeating them in order does no harm. The other kinds have edits by
//! rank. Such a collection takes the version of its source, and ignores changes that are not newer. A hash could not do
//! that: it gets a version of its own whenever a field expires here.
//!
//! ```text
//!   kind:u8 │ replaces:u8 │ version:u64 │ expires_at:u64 │ edits
//! ```

use super::Growth;
use crate::Millis;
use crate::collection::{CollectionEdit, CollectionKind};
use crate::hlc::{Hlc, Version};
use crate::store::{Store, StoreError};

/// A change of a collection, as the change feed gives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MirroredChange<'a> {
    /// The kind of the collection.
    pub kind: CollectionKind,
    /// Whether the edits begin at an empty collection, whatever the key has.
    pub replaces: bool,
    /// The time of the source's version afterwards.
    pub version: Hlc,
    /// When the key expires; 0 = never.
    pub expires_at: Millis,
    /// For [`CollectionEdit::take`].
    pub edits: &'a [u8],
}

impl<'a> MirroredChange<'a> {
    /// An argument of `APPLYEDITS`.
    pub fn to_bytes(self) -> Vec<u8> {
        let head = [self.kind as u8, self.replaces.into()];
        [&head[..], &self.version.0.to_le_bytes(), &self.expires_at.to_le_bytes(), self.edits].concat()
    }

    /// `None` if the bytes are malformed.
    pub fn read(bytes: &'a [u8]) -> Option<MirroredChange<'a>> {
        let (&[kind, replaces], bytes) = bytes.split_first_chunk()?;
        let (version, bytes) = bytes.split_first_chunk()?;
        let (expires_at, edits) = bytes.split_first_chunk()?;
        let (kind, mut rest) = (CollectionKind::from_number(kind)?, edits);
        while !rest.is_empty() {
            CollectionEdit::take(kind, &mut rest)?;
        }
        let version = Some(Hlc(u64::from_le_bytes(*version))).filter(|version| version.0 > 0)?;
        let expires_at = i64::from_le_bytes(*expires_at).try_into().ok()?;
        (replaces <= 1).then_some(MirroredChange { kind, replaces: replaces == 1, version, expires_at, edits })
    }
}

impl Store {
    /// Applies a change, unless the key is already past it.
    ///
    /// # Errors
    /// As [`Store::admit_growth`].
    pub fn mirror(&mut self, key: &[u8], change: MirroredChange<'_>, now: Millis) -> Result<(), StoreError> {
        let (hash, kind) = (self.locate(key), change.kind);
        let edits = || CollectionEdit::all(kind, change.edits);
        let elements =
            edits().filter(|edit| matches!(edit, CollectionEdit::Put(_) | CollectionEdit::Insert(..))).count();
        let growth = Growth { elements, bytes: if elements > 0 { change.edits.len() } else { 0 }, longest: 0 };
        self.admit_growth(hash, key, growth, now)?;
        let is_due = |known: Option<Version>| !kind.is_ordered() || known.is_some_and(|it| it.hlc < change.version);
        if change.replaces {
            self.delete(hash, key, now)?;
        } else if !self.writable(hash, key, kind, now).is_ok_and(|known| is_due(known.map(|meta| meta.version))) {
            return Ok(());
        }
        self.entries.resume_clock(change.version);
        let mut writer = self.write_collection(key, kind, growth, now)?;
        writer.version = kind.is_ordered().then_some(Version { hlc: change.version, node: 0 });
        writer.expire_at(change.expires_at);
        for edit in edits() {
            let len = writer.view().len();
            match edit {
                CollectionEdit::Put(element) => _ = writer.put(element),
                CollectionEdit::Remove(name) => _ = writer.remove(name),
                CollectionEdit::Insert(rank, item) => writer.insert(rank.min(len), item.name),
                CollectionEdit::Cut(rank, count) => writer.cut(rank.min(len)..rank.saturating_add(count).min(len)),
            }
        }
        Ok(())
    }
}
