//! Lends a stored collection for the edits of one command or one record of a log, and takes it back.
//!
//! The key is looked up once. Until it is back nothing else may read that key, or add or remove any other.
//!
//! | the collection | is edited | and then |
//! |---|---|---|
//! | packed | in its record | the record gets its new version |
//! | packed, but also on disk, or wanted as a draft, or it has left its record | as a copy | it is stored like a new one |
//! | a tree | in the borrower's draft, whose own collection keeps its place meanwhile | the two are exchanged again |

use super::InMemory;
use super::collections::{bytes_of, place_of};
use super::tiered::TierSize;
use crate::collection::{Collection, CollectionKind, CollectionView, LeafView, LentRecord};
use crate::hash::KeyHash;
use crate::record::Meta;
use crate::table::RecordSlot;

/// The entry of a key, expired or not.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoundEntry {
    pub(crate) meta: Meta,
    /// `None` unless it is a collection.
    pub(crate) kind: Option<CollectionKind>,
    slot: RecordSlot,
}

/// Where a lent collection is.
#[derive(Debug, Default)]
pub(crate) enum EditSite {
    /// The borrower has a collection of its own.
    #[default]
    Apart,
    /// In its record, unless it has left that. The tier does not count the record meanwhile.
    InRecord { table: usize, slot: RecordSlot, is_left: bool },
    /// With the bytes that its place still counts for it.
    Tree { slot: RecordSlot, place: usize, bytes: usize },
}

impl EditSite {
    pub(crate) fn is_tree(&self) -> bool {
        matches!(self, EditSite::Tree { .. })
    }
}

impl InMemory {
    #[inline]
    pub(crate) fn find(&self, hash: KeyHash, key: &[u8]) -> Option<FoundEntry> {
        let table = &self.tables[self.index(hash)];
        let slot = table.slot_of(hash, key)?;
        let record = table.in_slot(slot);
        Some(FoundEntry { meta: record.meta(), kind: record.collection_kind(), slot })
    }

    /// Lends a collection that was found. Unless it `may_stay` in its record, `into` has it afterwards.
    #[inline]
    pub(crate) fn lend_collection(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        FoundEntry { slot, .. }: FoundEntry,
        into: &mut Collection,
        may_stay: bool,
    ) -> EditSite {
        self.bring(hash, key);
        let table = self.index(hash);
        let record = self.tables[table].in_slot(slot);
        if let Some(place) = place_of(record) {
            self.large.swap(self.keyspace.shard(hash), place, into);
            return EditSite::Tree { slot, place, bytes: bytes_of(into) };
        }
        if !may_stay || record.place().is_some() {
            into.load(LeafView::new(record.collection_value().expect("the caller has seen it")));
            return EditSite::Apart;
        }
        self.tier.iter_mut().for_each(|tier| tier.count(table, TierSize::of(record), TierSize::default()));
        EditSite::InRecord { table, slot, is_left: false }
    }

    /// The record of a lent collection, while that is in it.
    #[inline(always)]
    pub(crate) fn lent_record<'a>(&'a mut self, site: &'a mut EditSite) -> Option<LentRecord<'a>> {
        match site {
            EditSite::InRecord { table, slot, is_left } if !*is_left => {
                Some(LentRecord { record: self.tables[*table].in_slot_mut(*slot), is_left })
            }
            _ => None,
        }
    }

    /// A lent collection, of which the borrower has `own`.
    #[inline(always)]
    pub(crate) fn lent_view<'a>(&'a self, site: &EditSite, own: &'a Collection) -> CollectionView<'a> {
        match *site {
            EditSite::InRecord { table, slot, is_left: false } => {
                CollectionView::packed(LeafView::new(self.tables[table].in_slot(slot).packed()), self.keyspace.seed)
            }
            _ => own.view(),
        }
    }

    /// Takes it back. Returns the slot of its record if the collection is stored there now. Otherwise `own` has it, and
    /// unless it is unchanged the key must be written or removed.
    #[inline]
    pub(crate) fn end_edits(&mut self, hash: KeyHash, site: EditSite, own: &mut Collection) -> Option<RecordSlot> {
        match site {
            EditSite::Apart => None,
            EditSite::InRecord { table, slot, is_left } => {
                if let Some(tier) = &mut self.tier {
                    tier.count(table, TierSize::default(), TierSize::of(self.tables[table].in_slot(slot)));
                }
                (!is_left).then_some(slot)
            }
            EditSite::Tree { slot, place, bytes } => {
                // A cut of all its elements makes a tree packed again, and a place is only for trees.
                let (shard, packed) = (self.keyspace.shard(hash), own.view().is_packed().then(|| own.clone()));
                self.large.swap(shard, place, own);
                self.large.count_edits(shard, place, bytes);
                packed.map_or(Some(slot), |packed| {
                    *own = packed;
                    None
                })
            }
        }
    }

    /// Takes it back, and stores it as [`InMemory::put_collection`] does.
    #[inline]
    pub(crate) fn return_collection(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        (own, site): (&mut Collection, EditSite),
        meta: Meta,
    ) -> Option<Meta> {
        let Some(slot) = self.end_edits(hash, site, own) else { return self.put_collection((hash, key), own, meta) };
        self.on_collection_write();
        let table = self.index(hash);
        let record = self.tables[table].in_slot_mut(slot);
        let old = record.meta();
        record.describe_collection(&self.arena, meta);
        if self.counts_uses {
            record.count_use();
        }
        Some(old)
    }
}
