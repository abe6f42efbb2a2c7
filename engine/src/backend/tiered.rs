//! The backend `tiered`: tables in memory whose values may be on disk.
//!
//! A record keeps its key, version and expiry, and the place of its value ([`crate::cold`]). Callers that read a value
//! bring it into memory first. Not here: which values leave memory (`store/eviction.rs`).

use super::memory::{InMemory, place, walk};
use crate::cold::{AwaitedValues, ColdError, ColdPlace, ColdShape, ColdValues, LEAST_COLD, LeavingValue};
use crate::collection::{CollectionKind, CollectionView, LeafView};
use crate::facts::DataFact;
use crate::hash::{KeyHash, ShardId};
use crate::record::{Entry, MAX_VALUE_LEN, Meta, Record};

/// What such tables have in addition.
#[derive(Debug, Default)]
pub(super) struct Tier {
    /// Keeps the values on disk, as soon as the node has opened its directory.
    pub(super) keeper: Option<Box<dyn ColdValues>>,
    /// By table, and of all tables.
    sizes: Vec<TierSize>,
    total: TierSize,
}

/// The entries whose values a peer wants.
#[derive(Clone, Copy, Debug)]
pub enum WantedEntries<'a> {
    /// Those of these hashes, in this order.
    Hashes(&'a [KeyHash]),
    /// Those of a shard in hash order from a position on, at most so many.
    From(ShardId, KeyHash, usize),
}

/// A value that is only on disk.
pub(crate) struct UnloadedValue<'a> {
    pub(crate) place: ColdPlace,
    pub(crate) len: usize,
    pub(crate) keeper: &'a mut dyn ColdValues,
}

/// What a walk that reads no disk shows besides an entry.
pub(crate) enum WalkedValue<'a> {
    /// The entry has the value.
    InEntry,
    Collection(CollectionView<'a>),
    /// With the kind of a packed collection.
    Cold(UnloadedValue<'a>, Option<CollectionKind>),
}

/// Since when a value is in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Warmed {
    /// It was there, or there is none.
    Before,
    /// It was only on disk.
    Now,
    /// It still is, and must be waited for.
    No,
}

/// Bytes of values: of one record, or of all records in a table.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TierSize {
    /// In memory, and long enough to leave it.
    pub(crate) held: u64,
    /// What they take on disk.
    pub(crate) placed: u64,
}

impl TierSize {
    pub(super) fn of(record: &Record) -> TierSize {
        let held = if can_leave(record) { record.value_len() as u64 } else { 0 };
        let placed = record.place().map_or(0, |place| place.room(record.key().len(), record.value_len()));
        TierSize { held, placed }
    }
}

/// Whether the value is in memory and could be on disk instead. The record of a large collection is too short for that,
/// and fields with deadlines stay for the sweep.
pub(crate) fn can_leave(record: &Record) -> bool {
    !record.is_cold()
        && (LEAST_COLD..MAX_VALUE_LEN).contains(&record.value_len())
        && record.collection_value().is_none_or(|packed| !LeafView::new(packed).may_have_deadlines())
}

impl Tier {
    /// Counts a record that replaces another one.
    pub(super) fn count(&mut self, table: usize, before: TierSize, after: TierSize) {
        if before == after {
            return;
        }
        if self.sizes.len() <= table {
            self.sizes.resize(table + 1, TierSize::default());
        }
        for size in [&mut self.sizes[table], &mut self.total] {
            size.held = size.held + after.held - before.held;
            size.placed = size.placed + after.placed - before.placed;
        }
    }

    /// The table was emptied.
    pub(super) fn clear(&mut self, table: usize) {
        if let Some(size) = self.sizes.get_mut(table).map(std::mem::take) {
            self.total.held -= size.held;
            self.total.placed -= size.placed;
        }
    }
}

impl InMemory {
    /// Whether values may be on disk only.
    #[inline]
    pub(crate) fn is_tiered(&self) -> bool {
        self.tier.is_some()
    }

    /// Sets who keeps the values that leave memory.
    pub(crate) fn keep_cold_in(&mut self, keeper: Box<dyn ColdValues>) {
        if let Some(tier) = &mut self.tier {
            tier.keeper = Some(keeper);
        }
    }

    /// Who keeps the values that have left memory.
    pub(crate) fn keeper(&mut self) -> Option<&mut dyn ColdValues> {
        // Not `as_deref_mut`, whose result would have to live as long as the box.
        match &mut self.tier.as_mut()?.keeper {
            Some(keeper) => Some(&mut **keeper),
            None => None,
        }
    }

    /// Bytes of values, in memory and on disk.
    pub(crate) fn tier_size(&self) -> TierSize {
        self.tier.as_ref().map_or(TierSize::default(), |tier| tier.total)
    }

    /// Replaces a record by another one of the same entry.
    fn swap(&mut self, hash: KeyHash, key: &[u8], record: Record) {
        let at = self.index(hash);
        let Some(known) = self.tables[at].get_mut(hash, key) else { return };
        let (before, after) = (TierSize::of(known), TierSize::of(&record));
        self.large.release(self.keyspace.shard(hash), known);
        known.replace(record);
        self.tier.iter_mut().for_each(|tier| tier.count(at, before, after));
    }

    /// The place, shape and metadata of a value that is only on disk.
    pub(crate) fn cold_value(&mut self, hash: KeyHash, key: &[u8]) -> Option<(ColdPlace, ColdShape, Meta)> {
        self.tier.as_ref()?;
        let record = self.table(hash).get(hash, key).filter(|record| record.is_cold())?;
        Some((record.place()?, record.shape(), record.meta()))
    }

    /// Whether the value of a key is only on disk. `candidate` is the record that probably has the key.
    #[inline(always)]
    pub(crate) fn is_cold(&self, candidate: Option<&Record>, hash: KeyHash, key: &[u8]) -> bool {
        candidate.filter(|record| record.is_under(key)).or_else(|| self.record(hash, key)).is_some_and(Record::is_cold)
    }

    /// Brings a value into memory, if it is only on disk. Without `waits`, only if that takes no time.
    pub(crate) fn warm(&mut self, hash: KeyHash, key: &[u8], waits: bool) -> Result<Warmed, ColdError> {
        let Some((place, ColdShape { len, kind }, meta)) = self.cold_value(hash, key) else {
            return Ok(Warmed::Before);
        };
        let keeper = self.keeper().ok_or_else(no_keeper)?;
        let value = match keeper.load_at_once(place, key, len) {
            Some(value) => value?,
            None if waits => keeper.load(place, key, len)?,
            None => return Ok(Warmed::No),
        };
        self.swap(hash, key, Record::placed(&self.arena, key, Ok(&value), meta, place).of_kind(kind));
        Ok(Warmed::Now)
    }

    /// As [`InMemory::warm`], for callers that cannot handle an error. They come after a check, so that an error is
    /// rare.
    #[inline]
    pub(crate) fn bring(&mut self, hash: KeyHash, key: &[u8]) {
        if self.is_tiered() {
            self.warm(hash, key, true).unwrap_or_else(|error| panic!("a value cannot be read: {error}"));
        }
    }

    /// Has a value read that is only on disk, for the request `ticket`. Returns its length if it must be waited for.
    pub(crate) fn ask(&mut self, hash: KeyHash, key: &[u8], ticket: u64) -> Option<usize> {
        let (place, ColdShape { len, .. }, _) = self.cold_value(hash, key)?;
        self.keeper()?.ask(place, key, len, ticket).then_some(len)
    }

    /// See [`crate::store::StoredEntries::ask_for_entries`].
    pub(crate) fn ask_for_entries(
        &mut self,
        wanted: WantedEntries<'_>,
        bytes: usize,
        ticket: u64,
    ) -> Result<AwaitedValues, ColdError> {
        let InMemory { tables, tier, keyspace, bits, first, .. } = self;
        let keeper = tier.as_mut().and_then(|tier| tier.keeper.as_mut()).ok_or_else(no_keeper)?;
        let (mut awaited, mut failed, mut seen) = (AwaitedValues::default(), None, 0);
        let mut ask = |record: &Record| {
            let (key, len) = (record.key(), record.value_len());
            match record.place().filter(|_| record.is_cold()) {
                Some(place) if keeper.ask(place, key, len, ticket) => awaited.add(len),
                Some(place) => failed = keeper.load_at_once(place, key, len).and_then(Result::err).or(failed.take()),
                None => {}
            }
            seen += key.len() + len;
            seen < bytes
        };
        match wanted {
            WantedEntries::Hashes(hashes) => {
                let (mut hashes, mut more) = (hashes.iter(), true);
                while more && let Some(&hash) = hashes.next() {
                    tables[place(hash, *bits, *first)].by_hash(hash, &mut |record| more = ask(record));
                }
            }
            WantedEntries::From(shard, from, mut left) => {
                walk(tables, (*keyspace, *bits, *first), shard, from, false, &mut |_, record| {
                    left = left.saturating_sub(1);
                    ask(record) && left > 0
                });
            }
        }
        failed.filter(|_| awaited.values == 0).map_or(Ok(awaited), Err)
    }

    /// Visits a shard like [`Backend::visit_while`](super::Backend::visit_while), but reads no disk.
    pub(crate) fn visit_without_loading(
        &mut self,
        shard: ShardId,
        from: KeyHash,
        look: &mut dyn FnMut(KeyHash, Entry<'_>, WalkedValue<'_>) -> bool,
    ) -> Option<KeyHash> {
        let InMemory { tables, large, tier, keyspace, bits, first, .. } = self;
        let mut keeper = tier.as_mut().and_then(|tier| tier.keeper.as_mut());
        walk(tables, (*keyspace, *bits, *first), shard, from, true, &mut |hash, record| {
            let value = match record.place().filter(|_| record.is_cold()).zip(keeper.as_mut()) {
                Some((place, keeper)) => {
                    let ColdShape { len, kind } = record.shape();
                    WalkedValue::Cold(UnloadedValue { place, len, keeper: &mut ***keeper }, kind)
                }
                None => large.view(shard, record, keyspace.seed).map_or(WalkedValue::InEntry, WalkedValue::Collection),
            };
            look(hash, record.entry(), value)
        })
    }

    /// Takes the keeper away, for other tables.
    pub(crate) fn take_keeper(&mut self) -> Option<Box<dyn ColdValues>> {
        self.tier.as_mut()?.keeper.take()
    }

    /// Moves a value to disk, if that frees memory. Returns whether it did.
    pub(crate) fn cool(&mut self, hash: KeyHash, key: &[u8]) -> Result<bool, ColdError> {
        let InMemory { tables, bits, first, tier: Some(tier), .. } = self else { return Ok(false) };
        let Some(keeper) = &mut tier.keeper else { return Ok(false) };
        let Some(record) = tables[place(hash, *bits, *first)].get(hash, key) else { return Ok(false) };
        if !can_leave(record) {
            return Ok(false);
        }
        let (ColdShape { len, kind }, meta) = (record.shape(), record.meta());
        let value = record.collection_value().unwrap_or(record.entry().value);
        let place = match record.place() {
            Some(place) => place,
            None => keeper.store(LeavingValue { key, value, version: meta.version, expires_at: meta.expires_at })?,
        };
        self.swap(hash, key, Record::placed(&self.arena, key, Err(len), meta, place).of_kind(kind));
        Ok(true)
    }

    /// Adds an entry whose value is on disk. Replaces one with the same key.
    pub(crate) fn put_cold(&mut self, hash: KeyHash, key: &[u8], shape: ColdShape, meta: Meta, place: ColdPlace) {
        if let (Some(journal), Some(_)) = (&self.journal, shape.kind) {
            journal.facts.add(DataFact::Collections);
        }
        let record = Record::placed(&self.arena, key, Err(shape.len), meta, place).of_kind(shape.kind);
        let at = self.index(hash);
        if self.tables[at].get(hash, key).is_some() {
            return self.swap(hash, key, record);
        }
        let size = TierSize::of(&record);
        let table = &mut self.tables[at];
        let before = table.memory_bytes();
        table.insert(hash, record);
        let after = table.memory_bytes();
        self.tables_bytes = self.tables_bytes + after - before;
        self.tier.iter_mut().for_each(|tier| tier.count(at, TierSize::default(), size));
    }

    /// Whether a value is in memory and on disk, and was read less than `reads` times.
    pub(crate) fn is_idle(&mut self, hash: KeyHash, key: &[u8], reads: u8) -> bool {
        let record = self.table(hash).get(hash, key);
        record.is_some_and(|record| record.place().is_some() && can_leave(record) && record.uses() < reads)
    }

    /// Where the value of a key is on disk, if it is there.
    pub(crate) fn cold_place(&mut self, hash: KeyHash, key: &[u8]) -> Option<ColdPlace> {
        self.table(hash).get(hash, key)?.place()
    }

    /// Notes that a value on disk was copied to another place.
    pub(crate) fn move_cold(&mut self, hash: KeyHash, key: &[u8], to: ColdPlace) {
        self.table(hash).get_mut(hash, key).into_iter().for_each(|record| record.set_place(to));
    }
}

pub(super) fn no_keeper() -> ColdError {
    ColdError("the value is on disk, and nobody reads it".into())
}
