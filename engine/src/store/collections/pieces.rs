//! A large collection in pieces, for a reader of the change feed.
//!
//! The store keeps a frozen view while it is read, so the copy ends although the key is written. A view is named by its
//! hash and version: any replica that still has this version can go on.
//!
//! A piece has the collection's version less the number of elements that are still missing. So versions ascend, and a
//! reader treats pieces like all other changes (`mirrored.rs`).
//!
//! Not here: how much memory the views may keep (`views.rs`).

use crate::Millis;
use crate::collection::{Collection, CollectionChange, CollectionEdit, MAX_ELEMENTS, TreeMark, change_head};
use crate::hash::KeyHash;
use crate::hlc::{Hlc, Version};
use crate::kind::ElementShape;
use crate::record::Meta;
use crate::store::Store;

/// Most views that a core keeps, for each of its shards.
const VIEWS_PER_SHARD: usize = 2;
/// Most bytes of a piece's record besides its key and its change.
const PIECE_OVERHEAD: usize = 32;
/// A piece ends after so many bytes, whatever its room.
const PIECE_BYTES: usize = 64 << 10;

/// How much a reader has of a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PiecePlace {
    /// The time of the collection's version.
    pub version: u64,
    /// The number of elements.
    pub elements: u64,
    /// In a hash or a set, whose ranks differ between replicas: the cursor of a scan.
    pub scan: u64,
}

/// What [`Store::copy_piece`] has done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PieceOutcome {
    /// It has appended a piece, and more follow.
    More(PiecePlace),
    /// It has appended the last piece.
    Last,
    /// Nothing: the next piece needs so many bytes.
    Needs(usize),
    /// Nothing: this version is gone.
    Gone,
}

/// A frozen collection that somebody copies.
#[derive(Debug)]
pub(super) struct CopiedCollection {
    name: (KeyHash, u64),
    key: Vec<u8>,
    collection: Collection,
    meta: Meta,
    read_at: Millis,
}

impl CopiedCollection {
    /// Its key and its state, if it is a tree.
    pub(super) fn mark(&self) -> Option<(KeyHash, &[u8], TreeMark)> {
        Some((self.name.0, &self.key, self.collection.view().mark()?))
    }

    fn piece(&self, from: PiecePlace, room: usize, to: &mut Vec<u8>) -> PieceOutcome {
        let (view, mut place, mut is_last) = (self.collection.view(), from, false);
        let Some(rank) = usize::try_from(from.elements).ok().filter(|rank| *rank <= view.len()) else {
            return PieceOutcome::Gone;
        };
        let (kind, mut ranked) = (view.kind(), view.range(rank..view.len()));
        let mut bytes = change_head(kind, if rank == 0 { Version::ZERO } else { self.meta.version }).to_vec();
        if kind.shape() == ElementShape::Items && rank > 0 {
            // The reader may have had a shorter piece from this place before.
            CollectionEdit::Cut(rank, MAX_ELEMENTS).write(kind, &mut bytes);
        }
        while !is_last && bytes.len() < PIECE_BYTES {
            let (before, mut next) = (bytes.len(), place);
            let mut put = |element| {
                CollectionEdit::Put(element).write(kind, &mut bytes);
                next.elements += 1;
            };
            match kind.is_ordered() {
                true => ranked.next().into_iter().for_each(put),
                false => next.scan = view.scan(place.scan, 16, &mut put),
            }
            let needs = PIECE_OVERHEAD + self.key.len() + bytes.len();
            if needs > room && place == from {
                return PieceOutcome::Needs(needs);
            } else if needs > room {
                bytes.truncate(before);
                break;
            }
            place = next;
            is_last = place.elements >= view.len() as u64 && kind.is_ordered() || place.scan == 0 && !kind.is_ordered();
        }
        let missing = if is_last { 0 } else { (view.len() as u64).saturating_sub(place.elements) };
        let version = Version { hlc: Hlc(from.version.saturating_sub(missing)), ..self.meta.version };
        CollectionChange::record(&self.key, &bytes, Meta { version, ..self.meta }).write(to);
        if is_last { PieceOutcome::Last } else { PieceOutcome::More(place) }
    }
}

impl Store {
    /// Appends the next piece of the collection with this hash, in at most `room` bytes.
    pub fn copy_piece(
        &mut self,
        (hash, from): (KeyHash, PiecePlace),
        (room, now): (usize, Millis),
        to: &mut Vec<u8>,
    ) -> PieceOutcome {
        let (name, views) = ((hash, from.version), &mut self.collections.copied);
        let kept = views.iter().position(|view| view.name == name).map(|at| views.remove(at));
        let Some(view) = kept.or_else(|| self.freeze_version(name)) else { return PieceOutcome::Gone };
        let outcome = view.piece(from, room, to);
        // Also after the last piece: its batch may be read again, and others may copy the same view.
        self.collections.copied.push(CopiedCollection { read_at: now, ..view });
        if self.collections.copied.len() > VIEWS_PER_SHARD * self.config.owned.len() {
            self.end_view_of_feed(0);
        }
        outcome
    }

    pub(super) fn end_view_of_feed(&mut self, at: usize) {
        let view = self.collections.copied.remove(at);
        self.entries.free_later(view.collection);
    }

    fn freeze_version(&mut self, name @ (hash, version): (KeyHash, u64)) -> Option<CopiedCollection> {
        let (shard, mut key) = (self.entries.shard_of(hash), None);
        self.entries.list(shard, hash, 1, &mut |found, entry| {
            if found == hash && entry.version.hlc.0 == version {
                key = Some(entry.key.to_vec());
            }
        });
        let key = key?;
        let (view, meta) = self.entries.raw_collection(hash, &key)?;
        Some(CopiedCollection { name, collection: view.freeze(), key, meta, read_at: 0 })
    }

    /// Frees the views of [`Store::copy_piece`], but those that were read at that time or later.
    pub fn end_pieces(&mut self, unless_read_since: Millis) {
        let ended: Vec<_> = self.collections.copied.extract_if(.., |view| view.read_at < unless_read_since).collect();
        ended.into_iter().for_each(|view| self.entries.free_later(view.collection));
    }
}
