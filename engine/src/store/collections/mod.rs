//! Collections in a store: reading one, and the two ways to write one.
//!
//! An [`OpenCollection`] is edited in place, within one command. A [`CollectionDraft`] is edited apart from the store,
//! for any time, and is then installed. Either way the key gets one new version, and logs and replicas get the edits. A
//! collection without elements is removed.
//!
//! Not here: applying the changes of a log, and undoing them (`apply.rs`, `rehearsal.rs`); long collections in a walk
//! (`pending.rs`); computing drafts in slices (`store/ahead`), and their memory (`results.rs`); the change feed
//! (`pieces.rs`, `mirrored.rs`); the memory of frozen views (`views.rs`).

mod apply;
mod expiry;
mod mirrored;
mod pending;
mod pieces;
mod rehearsal;
mod remote;
mod remote_bytes;
mod results;
#[cfg(test)]
mod tests;
mod views;
mod writer;

use super::entries::lives;
use super::{Store, StoreError};
use crate::Millis;
use crate::backend::{EditSite, FoundEntry, WalkedValue};
use crate::buffer::HeadedBuffer;
use crate::collection::{
    Collection, CollectionChange, CollectionDraft, CollectionKind, CollectionPages, CollectionView, MAX_ELEMENTS,
};
use crate::facts::DataFact;
use crate::hash::{KeyHash, ShardId};
use crate::hlc::{Hlc, Version};
use crate::journal::JournalChange;
use crate::record::Meta;
#[cfg(doc)]
use crate::store::StoredEntries;

pub use mirrored::MirroredChange;
pub use pending::PendingCollections;
pub use remote::{RemoteEntry, ScratchKeys};

pub use pieces::{PieceOutcome, PiecePlace};

pub use rehearsal::ChangeRehearsal;

pub(crate) use results::ResultRoom;
pub use writer::{CollectionWriter, OpenCollection};

/// Most bytes of one change.
const MAX_CHANGE: usize = 1 << 30;

/// The collections that a store works on besides its entries.
#[derive(Default)]
pub(super) struct CollectionsInWork {
    /// Its memory serves one edit of a collection after the other.
    draft: Option<Box<CollectionDraft>>,
    /// See [`Store::offer_rehearsal`].
    rehearsed: Vec<rehearsal::RehearsedChange>,
    /// Those that readers of the feed are copying; the one that was read last is last.
    copied: Vec<pieces::CopiedCollection>,
    views: views::KeptViews,
    /// Set once the running transaction or script has stored a result.
    pub(super) stored: Option<results::StoredResults>,
}

/// The most that a write adds to a collection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Growth {
    elements: usize,
    bytes: usize,
    longest: usize,
}

impl Growth {
    /// For a write that is accepted when memory is full.
    pub const NONE: Growth = Growth { elements: 0, bytes: 0, longest: 0 };

    /// For elements that are made of these arguments.
    #[inline]
    pub fn of(args: &[&[u8]]) -> Growth {
        let (bytes, longest) = args.iter().fold((0, 0), |(sum, most), arg| (sum + arg.len() + 2, arg.len().max(most)));
        Growth { elements: args.len(), bytes, longest }
    }

    /// For so many short elements, of so many bytes together.
    pub(crate) fn by(elements: usize, bytes: usize) -> Growth {
        Growth { elements, bytes, longest: 0 }
    }

    /// The bytes of the longest argument.
    pub(crate) fn longest(self) -> usize {
        self.longest
    }
}

/// How a draft is stored.
#[derive(Clone, Copy, Debug)]
pub(crate) struct InstallTerms {
    /// As in [`Store::install`].
    pub(crate) expires_at: Millis,
    /// Whether [`Store::admit_growth`] has let it in, so that its memory does not matter any more.
    pub(crate) is_admitted: bool,
    /// For a [mirror](Store::mirror): the time of the source's version. Then `expires_at` holds for any draft.
    pub(crate) mirrors: Option<Hlc>,
}

impl InstallTerms {
    pub(crate) const NEW: InstallTerms = InstallTerms { expires_at: 0, is_admitted: false, mirrors: None };
}

impl Store {
    /// Checks whether this store can hold collections.
    ///
    /// # Errors
    /// The reason, and the way out.
    #[inline]
    pub fn allows_collections(&self) -> Result<(), StoreError> {
        match self.entries.in_memory() {
            None => Err(StoreError::BackendHasOnlyStrings),
            _ if self.config.keep_tombstones | self.is_leaderless => Err(StoreError::ClusterHasOnlyStrings),
            _ => Ok(()),
        }
    }

    /// Sets whether the store serves a leaderless cluster. It takes no collections then, even while its node is alone:
    /// a node that joins would get them as empty strings. Returns false, and changes nothing, if it has one already.
    /// If it has had one, it walks all entries to find that out.
    pub fn set_leaderless(&mut self, is_leaderless: bool) -> bool {
        let (mut has_none, may_have) =
            (true, self.entries.journal().is_none_or(|journal| journal.facts.get().has(DataFact::Collections)));
        if let Some(tables) = self.entries.in_memory_mut()
            && may_have
            && is_leaderless
            && !self.is_leaderless
        {
            for shard in self.config.owned.clone().map(ShardId) {
                tables.visit_without_loading(shard, KeyHash::MIN, &mut |_, _, value| {
                    has_none &= matches!(value, WalkedValue::InEntry | WalkedValue::Cold(_, None));
                    has_none
                });
            }
        }
        self.is_leaderless = is_leaderless && has_none;
        self.budget.set_equal_replicas(self.config.keep_tombstones || self.is_leaderless);
        has_none
    }

    /// The kind of the live collection under a key; `None` for a string, too. Counts nothing, and reads no disk.
    #[inline]
    pub fn kind_of(&self, hash: KeyHash, key: &[u8], now: Millis) -> Option<CollectionKind> {
        self.entries.typed_meta(hash, key).filter(|(meta, _)| lives(*meta, now))?.1
    }

    /// What a log or the feed would get of a key if it were written whole. 0 unless it is a tree.
    pub fn logged_bytes(&mut self, hash: KeyHash, key: &[u8]) -> usize {
        if self.entries.large_len(hash, key) == 0 || !self.needs_edits(self.entries.shard_of(hash)) {
            return 0;
        }
        self.entries.raw_collection(hash, key).map_or(0, |(view, _)| view.memory_bytes())
    }

    /// A frozen copy of [`StoredEntries::raw_collection`]. One that is only on disk stays out of memory, as a walk
    /// needs.
    pub fn frozen_collection(&mut self, hash: KeyHash, key: &[u8]) -> Option<Collection> {
        let was_cold = self.entries.is_cold(hash, key);
        let frozen = self.entries.raw_collection(hash, key)?.0.freeze();
        if was_cold {
            self.tiers.cool(&mut self.entries, hash, key);
        }
        Some(frozen)
    }

    /// The live collection under a key; counts as a hit or a miss.
    ///
    /// # Errors
    /// [`StoreError::WrongType`], and as [`Store::allows_collections`].
    #[inline]
    pub fn collection(
        &mut self,
        key: &[u8],
        kind: CollectionKind,
        now: Millis,
    ) -> Result<Option<CollectionView<'_>>, StoreError> {
        self.allows_collections()?;
        self.settle(now);
        let hash = self.locate(key);
        self.bring_collection(hash, key)?;
        let shard = self.entries.shard_of(hash);
        let Some(tables) = self.entries.in_memory_mut() else { unreachable!("checked above") };
        if tables.counts_uses {
            tables.read(hash, key);
        }
        let found = tables.record(hash, key);
        let live = found.filter(|record| lives(record.meta(), now));
        self.reads.count(hash, key, live.is_some(), found.is_some_and(|record| !record.is_tombstone()));
        let Some(record) = live else { return Ok(None) };
        self.reads.first.note(hash, record.read_mark(), now);
        tables.view(shard, record).filter(|view| view.kind() == kind).map(Some).ok_or(StoreError::WrongType)
    }

    /// Brings the value of a key into memory, if it is a collection on disk.
    #[inline]
    fn bring_collection(&mut self, hash: KeyHash, key: &[u8]) -> Result<(), StoreError> {
        let is_needed =
            self.entries.is_tiered() && self.entries.is_cold(hash, key) && self.kind_of(hash, key, 0).is_some();
        if is_needed { self.bring(hash, key) } else { Ok(()) }
    }

    /// The live collection under a key, which is to be written.
    #[inline]
    fn writable(
        &self,
        hash: KeyHash,
        key: &[u8],
        kind: CollectionKind,
        now: Millis,
    ) -> Result<Option<FoundEntry>, StoreError> {
        let found = self.entries.in_memory().and_then(|tables| tables.find(hash, key));
        match found.filter(|found| lives(found.meta, now)) {
            Some(found) if found.kind != Some(kind) => Err(StoreError::WrongType),
            found => Ok(found),
        }
    }

    /// Whether anybody needs the edits of a shard's collections.
    #[inline]
    fn needs_edits(&mut self, shard: ShardId) -> bool {
        self.recorder.is_recorded(shard) || self.entries.journal().is_some_and(|journal| journal.is_on())
    }

    /// An empty collection that will replace whatever a key has when it is [installed](Store::install).
    pub fn new_draft(&mut self, key: &[u8], kind: CollectionKind) -> CollectionDraft {
        let mut draft = CollectionDraft::new(Collection::new(kind, self.config.keyspace.seed));
        draft.begin(kind, Version::ZERO, self.needs_edits(self.entries.shard_of(self.locate(key))), false);
        draft
    }

    /// A frozen copy of the live collection under a key, to be edited and [installed](Store::install).
    ///
    /// # Errors
    /// As [`Store::collection`].
    pub fn draft_of(
        &mut self,
        key: &[u8],
        kind: CollectionKind,
        now: Millis,
    ) -> Result<Option<CollectionDraft>, StoreError> {
        self.allows_collections()?;
        let hash = self.locate(key);
        self.bring_collection(hash, key)?;
        Ok(self.writable(hash, key, kind, now)?.and_then(|_| self.entries.raw_collection(hash, key)).map(
            |(view, meta)| {
                let mut draft = CollectionDraft::new(view.freeze());
                draft.begin(kind, meta.version, true, false);
                draft
            },
        ))
    }

    /// Stores a draft under a key. One of [`Store::draft_of`] keeps its expiry; any other gets `expires_at`.
    ///
    /// # Errors
    /// As [`Store::set`]; and if the key has changed since [`Store::draft_of`]. Nothing is changed.
    pub fn install(
        &mut self,
        key: &[u8],
        draft: CollectionDraft,
        expires_at: Millis,
        now: Millis,
    ) -> Result<(), StoreError> {
        self.install_on(InstallTerms { expires_at, ..InstallTerms::NEW }, key, draft, now)
    }

    /// [`Store::install`] on other terms.
    pub(crate) fn install_on(
        &mut self,
        terms: InstallTerms,
        key: &[u8],
        mut draft: CollectionDraft,
        now: Millis,
    ) -> Result<(), StoreError> {
        self.allows_collections()?;
        self.settle(now);
        let installed = self.admit_and_install((self.locate(key), key), &mut draft, terms, now);
        self.entries.tables().large.dropped.append(&mut draft.dropped);
        self.entries.free_later(draft.into_collection());
        installed
    }

    /// Stores [drafts](Store::draft_of) that are not empty under their distinct keys, all or none. Their growth is
    /// not refused, as that of a group's pending entries never is.
    ///
    /// # Errors
    /// One of the keys has changed, or the disk is full.
    pub(crate) fn install_all(
        &mut self,
        keys: &[&[u8]],
        drafts: Vec<CollectionDraft>,
        now: Millis,
    ) -> Result<(), StoreError> {
        self.settle(now);
        let mut expiries = Vec::new();
        for (key, draft) in keys.iter().zip(&drafts) {
            self.budget.admit_removal(key)?;
            let known = self.entries.raw_collection(self.locate(key), key).map(|(_, meta)| meta);
            expiries.push(known.filter(|meta| meta.version == draft.base()).ok_or(StoreError::KeyChanged)?.expires_at);
        }
        for ((key, mut draft), expires_at) in keys.iter().zip(drafts).zip(expiries).filter(|it| it.0.1.is_changed()) {
            self.install_admitted((self.locate(key), key), &mut draft, (None, expires_at), now)?;
        }
        Ok(())
    }

    fn admit_and_install(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        draft: &mut CollectionDraft,
        InstallTerms { mut expires_at, is_admitted, mirrors }: InstallTerms,
        now: Millis,
    ) -> Result<(), StoreError> {
        let mut grows = draft.view().memory_bytes();
        if draft.base() != Version::ZERO {
            if !draft.is_changed() {
                return Ok(());
            }
            let known = self.entries.raw_collection(hash, key).filter(|(_, meta)| meta.version == draft.base());
            let (view, meta) = known.ok_or(StoreError::KeyChanged)?;
            grows = if draft.view().len() < view.len() { 0 } else { grows.saturating_sub(view.memory_bytes()) };
            expires_at = if mirrors.is_some() { expires_at } else { meta.expires_at };
        }
        if draft.view().is_empty() {
            return self.delete(hash, key, now).map(drop);
        }
        if draft.view().len() > MAX_ELEMENTS {
            return Err(StoreError::TooManyElements);
        }
        self.check(key, 0)?;
        self.admit_result(hash, grows)?;
        match grows {
            _ if is_admitted => {}
            0 => self.budget.admit_removal(key)?,
            _ => self.admit(hash, key, grows, now)?,
        }
        let version = mirrors.and_then(|time| mirrored::kept_version(draft.view().kind(), time));
        self.install_admitted((hash, key), draft, (version, expires_at), now)
    }

    /// Stores a draft that is not empty. Without a version it gets the clock's next.
    fn install_admitted(
        &mut self,
        (hash, key): (KeyHash, &[u8]),
        draft: &mut CollectionDraft,
        (version, expires_at): (Option<Version>, Millis),
        now: Millis,
    ) -> Result<(), StoreError> {
        let shard = self.entries.shard_of(hash);
        let meta = Meta { version: version.unwrap_or_else(|| self.entries.mint(now)), expires_at, tombstone: false };
        if self.needs_edits(shard) {
            if draft.change().map_or(draft.view().memory_bytes(), <[u8]>::len) > MAX_CHANGE {
                return Err(StoreError::ChangeTooLong);
            }
            if self.recorder.is_recorded(shard) {
                self.recorder.save_entry(&mut self.entries, shard, hash, key);
            }
            // One record, so that a crash leaves all of it or nothing.
            let mut pages = CollectionPages::new(draft.view().freeze(), meta);
            let change = draft.change().map(|bytes| CollectionChange::record(key, bytes, meta));
            self.note_edits(shard, change.or_else(|| pages.next_page(key, usize::MAX)).expect("it has an element"));
        }
        self.place((hash, key), (&mut draft.collection, EditSite::Apart), meta);
        Ok(())
    }

    /// [`Store::rename`] for a live collection. A log gets it whole, because a snapshot may miss both names.
    /// `copy` is that collection, with its change for the log.
    pub(crate) fn rename_collection(
        &mut self,
        from: (KeyHash, &[u8]),
        to: (KeyHash, &[u8]),
        copy: Option<CollectionDraft>,
        now: Millis,
    ) -> Result<bool, StoreError> {
        self.check(to.1, 0)?;
        self.settle(now);
        self.bring_collection(from.0, from.1)?;
        let Some((view, meta)) = self.entries.raw_collection(from.0, from.1) else { return Ok(false) };
        let mut draft = copy.unwrap_or_else(|| CollectionDraft::new(view.freeze()));
        self.admit_exchange(to.1.len(), from.1.len(), now)?;
        self.install_admitted(to, &mut draft, (None, meta.expires_at), now)?;
        self.collections.views.on_rename(from.1, to);
        self.observers.arrivals.on_moved(from.0);
        self.delete(from.0, from.1, now).map(|_| true)
    }

    /// Notes a change for the log on disk, and for replicas or the feed.
    #[inline]
    fn note_edits(&mut self, shard: ShardId, change: JournalChange<'_>) {
        self.entries.journal().into_iter().for_each(|journal| journal.note_edits(change));
        if self.recorder.is_recorded(shard) {
            self.recorder.note_change(shard, change, &mut self.ahead.ready);
        }
    }

    /// The same for a change with a long element. The recorder takes its buffer over.
    #[cold]
    fn note_long_edits(&mut self, shard: ShardId, key: &[u8], edits: HeadedBuffer, meta: Meta) {
        let change = CollectionChange::record(key, &edits, meta);
        self.entries.journal().into_iter().for_each(|journal| journal.note_edits(change));
        if self.recorder.is_recorded(shard) {
            self.recorder.note_long_edits(shard, key, edits, meta);
        }
    }

    /// Stores a new state of a collection.
    #[inline]
    fn place(&mut self, (hash, key): (KeyHash, &[u8]), collection: (&mut Collection, EditSite), meta: Meta) {
        let old = self.entries.put_collection((hash, key), collection, meta);
        self.after_write(self.entries.shard_of(hash), hash, key, old.is_none(), meta);
    }
}
