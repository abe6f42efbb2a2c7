//! What one shard gives a reader of the change feed, in one step of bounded size and work.
//!
//! ```text
//!   records   ──────── mark ═══ changes ═══ last        first the changes behind the mark,
//!   hashes    ═══ copied ═══ mark ═ page ═ ┄┄┄┄┄┄       then, if none is left, a page of the copy
//! ```
//!
//! So a page shows the shard exactly at the mark's record. Changes of keys whose page is still to come are left out,
//! but for removals: a reader that sends a cursor again may have had that page.
//!
//! Most readers get whole strings. For a change of a part, or of the expiry alone, the entry is looked up; if it has
//! changed again, the later change tells. A copy may have let the key expire meanwhile, and could not mend it.
//!
//! A reader that takes patches gets those instead, so a later change may not tell. If a solo backlog has left out a
//! long value that patches build on, the reader gets the present one. The patches that led there end at it again.
//!
//! Changes of collections pass as they are. While a large one is copied in pieces, the mark stays at its record.
//!
//! It must run as a linearizable read: on a primary it shows the tail.

use gridkv_cluster::log::ShardRecords;
use gridkv_cluster::outbox::Failure;
use gridkv_cluster::spanning::walks::has_old_lock;
use gridkv_engine::Millis;
use gridkv_engine::collection::CollectionChange;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::journal::{Changes, JournalChange};
use gridkv_engine::ledger::is_hidden;
use gridkv_engine::store::{CopyEnd, CopyRoom, PageObstacle, PieceOutcome, Store, key_of};
use gridkv_engine::together::layout::{is_layout, numbers_in};

use super::SOLO_TERM;
use super::cursor::ShardMark;
use super::wire::{FeedAnswer, FeedAsk, FeedQuestion, ShardProgress};

/// A step looks at one record, change or entry for so many bytes of its room, within these bounds.
const BYTES_PER_LOOK: usize = 32;
const LOOKS: (usize, usize) = (16, 4096);
/// The last change of a string up to this length is never a patch, so it mends a copy that has expired. That covers a
/// HyperLogLog, in whose header a Redis caches a count.
const SHORT_STRING: usize = if cfg!(test) { 64 } else { 16 << 10 };

/// The tickets under which a shard's cold values are read: for changes, and for pages. Nobody waits for them; readers
/// ask again.
pub(super) fn tickets(shard: ShardId) -> [u64; 2] {
    [0, 1].map(|kind| 1 << 62 | kind << 16 | u64::from(shard.0))
}

/// One answer while it is made.
pub(super) struct FeedStep {
    shard: ShardId,
    room: usize,
    takes_patches: bool,
    looks: usize,
    now: Millis,
    changes: Vec<u8>,
    /// For each of its [`tickets`], whether it has taken the cold values that were read.
    pub(super) has_taken: [bool; 2],
}

impl FeedStep {
    pub(super) fn new(shard: ShardId, FeedQuestion { room, takes_patches, .. }: FeedQuestion, now: Millis) -> FeedStep {
        let looks = (room / BYTES_PER_LOOK).clamp(LOOKS.0, LOOKS.1);
        FeedStep { shard, room, takes_patches, looks, now, changes: Vec::new(), has_taken: [false; 2] }
    }

    /// The answer to a question.
    pub(super) fn answer(
        &mut self,
        store: &mut Store,
        records: &dyn ShardRecords,
        ask: FeedAsk,
    ) -> Result<Vec<u8>, String> {
        let now = ShardMark { at: records.last(), ..ShardMark::default() };
        let mut mark = match ask {
            FeedAsk::Changes(Some(mark)) => mark,
            FeedAsk::Changes(None) => ShardMark { copy: Some(KeyHash::MIN), ..now },
            FeedAsk::Now => now,
        };
        if records.term_at(mark.at.index) != Some(mark.at.term) {
            return self.finish(mark, Ok(ShardProgress::Lost));
        }
        if let Some(progress) = self.piece(store, &mut mark) {
            return self.finish(mark, Ok(progress));
        }
        let progress = match self.follow(store, records, &mut mark) {
            Ok(ShardProgress::Through) => self.page(store, &mut mark),
            progress => progress,
        };
        // The transaction of that lock may be answered, and this read has not waited for its share.
        match progress {
            Ok(ShardProgress::Through) if has_old_lock(store, self.shard, self.now) => {
                self.finish(mark, Ok(ShardProgress::Awaiting(0)))
            }
            progress => self.finish(mark, progress),
        }
    }

    fn finish(&mut self, mark: ShardMark, progress: Result<ShardProgress, PageObstacle>) -> Result<Vec<u8>, String> {
        let progress = match progress {
            Ok(progress) => progress,
            Err(PageObstacle::Awaited(_)) => ShardProgress::Awaiting(self.left()),
            Err(_) => return Err(Failure::Unreadable { shard: self.shard.0 }.to_string()),
        };
        Ok(FeedAnswer::finish(std::mem::take(&mut self.changes), mark, progress))
    }

    fn left(&self) -> usize {
        self.room - self.changes.len()
    }

    /// Adds the changes behind a mark, and moves it.
    fn follow(
        &mut self,
        store: &mut Store,
        records: &dyn ShardRecords,
        mark: &mut ShardMark,
    ) -> Result<ShardProgress, PageObstacle> {
        while mark.offset > 0 || mark.at.index < records.last().index {
            let index = mark.at.index + u64::from(mark.offset == 0);
            let (Some(term), Some(record)) = (records.term_at(index), records.changes(index)) else {
                return Ok(ShardProgress::Lost);
            };
            let Some(mut rest) = record.get(mark.offset as usize..) else { return Ok(ShardProgress::Lost) };
            loop {
                if self.looks == 0 {
                    return Ok(ShardProgress::More(0));
                }
                self.looks -= 1;
                let mut changes = Changes::new(rest);
                let Ok(change) = changes.next().transpose() else { return Ok(ShardProgress::Lost) };
                let bytes;
                (bytes, rest) = rest.split_at(rest.len() - changes.rest().len());
                let later = std::iter::once(rest).chain((index + 1..).map_while(|index| records.changes(index)));
                if let Some(change) = change
                    && let Some(end) = self.add(store, (change, bytes), later, mark)?
                {
                    return Ok(end);
                }
                (mark.at.term, mark.at.index) = (term, index);
                mark.offset = if rest.is_empty() { 0 } else { (record.len() - rest.len()) as u32 };
                if rest.is_empty() {
                    break;
                }
            }
        }
        Ok(ShardProgress::Through)
    }

    /// Adds a change with these bytes, or leaves it out. Otherwise returns why the step ends before it.
    fn add<'a>(
        &mut self,
        store: &mut Store,
        (change, bytes): (JournalChange<'_>, &[u8]),
        later: impl Iterator<Item = &'a [u8]>,
        &ShardMark { at, copy, .. }: &ShardMark,
    ) -> Result<Option<ShardProgress>, PageObstacle> {
        if key_of(&change).is_some_and(is_hidden) {
            // Keys have left for other shards, whose later changes the reader may have already.
            let has_moved = matches!(change, JournalChange::Put { key, value, .. }
                if is_layout(key) && numbers_in(value).is_some_and(|(floor, version)| floor == version));
            return Ok(has_moved.then_some(ShardProgress::Lost));
        }
        let is_removal = matches!(change, JournalChange::Remove { .. });
        let is_whole =
            is_removal || matches!(change, JournalChange::Put { .. }) || CollectionChange::of(&change).is_some();
        // Only a forged offset leads to a key of another shard.
        match key_of(&change).filter(|_| copy.is_some() || !is_whole).map(|key| store.locate(key)) {
            Some(hash) if store.keyspace().shard(hash) != self.shard => return Ok(Some(ShardProgress::Lost)),
            Some(_) if is_removal => {}
            Some(hash) if copy.is_some_and(|copy| hash >= copy) => return Ok(None),
            _ => {}
        }
        Ok(match change {
            JournalChange::Meta { key, mut meta } | JournalChange::Patch { key, mut meta, .. } if !is_whole => {
                let (hash, mut growth) = (store.locate(key), 0);
                if self.takes_patches
                    && let (Some(present), None) = (store.describe(hash, key, 0), store.kind_of(hash, key, 0))
                {
                    let is_last = present.meta.version == meta.version;
                    let is_left_out = at.term & SOLO_TERM != 0 && matches!(change, JournalChange::Meta { .. });
                    // A later change has the expiry, too.
                    let has_bytes = matches!(change, JournalChange::Patch { bytes: [_, ..], .. });
                    if !is_left_out && (!is_last && has_bytes || present.value_len > SHORT_STRING) {
                        return Ok(self.pass(bytes));
                    } else if is_left_out && !is_last && !self.is_replaced_next(key, later) {
                        // Appends may go on until the reader asks again with more room.
                        (meta, growth) = (present.meta, present.value_len / 8);
                    }
                }
                let before = self.changes.len();
                let room = CopyRoom { bytes: self.left(), entries: 1, ticket: tickets(self.shard)[0] };
                let end = store.copy_entry((key, meta), room, &mut self.changes)?;
                self.has_taken[0] |= self.changes.len() > before;
                end.next.map(|_| ShardProgress::More(end.needs + growth))
            }
            _ if !is_whole && change != (JournalChange::Clear { shard: self.shard }) => Some(ShardProgress::Lost),
            _ => self.pass(bytes),
        })
    }

    /// Adds a change as it is, if it fits.
    fn pass(&mut self, bytes: &[u8]) -> Option<ShardProgress> {
        if bytes.len() > self.left() {
            return Some(ShardProgress::More(bytes.len()));
        }
        self.changes.extend_from_slice(bytes);
        None
    }

    /// Whether a key's value is soon replaced in these records of a solo backlog, before a patch builds on it.
    fn is_replaced_next<'a>(&mut self, key: &[u8], later: impl Iterator<Item = &'a [u8]>) -> bool {
        let changes = later.flat_map(Changes::new).flatten().take(LOOKS.1);
        let mut changes = changes.inspect(|_| self.looks = self.looks.saturating_sub(1));
        let next = changes.find(|it| key_of(it) == Some(key) && !matches!(it, JournalChange::Patch { bytes: [], .. }));
        next.is_some_and(|next| !matches!(next, JournalChange::Patch { .. } | JournalChange::Edits { .. }))
    }

    /// Adds the next page of a copy, if one is under way, and moves the mark.
    fn page(&mut self, store: &mut Store, mark: &mut ShardMark) -> Result<ShardProgress, PageObstacle> {
        let Some(from) = mark.copy else { return Ok(ShardProgress::Through) };
        let from = from.clamp(store.keyspace().first_hash(self.shard), store.keyspace().last_hash(self.shard));
        let room = CopyRoom { bytes: self.left(), entries: self.looks.max(1), ticket: tickets(self.shard)[1] };
        let CopyEnd { next, needs, pieces } =
            store.copy_entries(self.shard, (from, self.now), room, &mut self.changes)?;
        (mark.copy, mark.pieces, self.has_taken[1]) = (next, pieces, true);
        Ok(self.piece(store, mark).unwrap_or(next.map_or(ShardProgress::Through, |_| ShardProgress::More(needs))))
    }

    /// Adds the next piece of a large collection, and moves the mark. `None` if none is under way, or if it must begin
    /// again.
    fn piece(&mut self, store: &mut Store, mark: &mut ShardMark) -> Option<ShardProgress> {
        let (keyspace, shard) = (store.keyspace(), self.shard);
        let is_here = |hash: &KeyHash| keyspace.shard(*hash) == shard;
        let (place, hash) = (mark.pieces.take()?, mark.copy.filter(is_here)?);
        let mut needs = 0;
        match store.copy_piece((hash, place), (self.left(), self.now), &mut self.changes) {
            PieceOutcome::More(next) => mark.pieces = Some(next),
            PieceOutcome::Needs(bytes) => (mark.pieces, needs) = (Some(place), bytes),
            PieceOutcome::Last => mark.copy = hash.next().filter(is_here),
            PieceOutcome::Gone => return None,
        }
        Some(ShardProgress::More(needs))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use gridkv_engine::backend::Registry;
    use gridkv_engine::store::StoreConfig;
    use proptest::prelude::*;

    use super::super::run_order;
    use super::*;

    /// A store, and a reader of the one shard that is written.
    struct Pair {
        store: Store,
        mark: Option<ShardMark>,
        mirror: BTreeMap<Vec<u8>, (Vec<u8>, Millis)>,
        now: Millis,
        takes_patches: bool,
    }

    fn key(number: u8) -> Vec<u8> {
        format!("{{a}}{number}").into_bytes()
    }

    impl Pair {
        fn new(backlog: usize) -> Pair {
            let config = StoreConfig::default();
            let mut store = Store::new(config.clone(), Registry::default().make("memory", &config.backend()).unwrap());
            store.recorder_mut().limit_backlog(backlog);
            Pair { store, mark: None, mirror: BTreeMap::new(), now: 1, takes_patches: false }
        }

        fn read(&mut self, room: usize) -> ShardProgress {
            let shard = self.store.keyspace().shard(self.store.locate(&key(0)));
            let question =
                FeedQuestion { ask: FeedAsk::Changes(self.mark), room, takes_patches: self.takes_patches }.to_bytes();
            let bytes = run_order(&mut self.store, None, shard, &question, self.now).unwrap();
            let FeedAnswer { changes, mark, progress } = FeedAnswer::read(&bytes).unwrap();
            assert!(changes.len() <= room);
            // A copy lets its keys expire by itself, unless it takes patches.
            self.mirror.retain(|_, (_, expires_at)| self.takes_patches || *expires_at == 0 || *expires_at > self.now);
            for change in Changes::new(changes) {
                match change.unwrap() {
                    JournalChange::Put { key, value, meta } => {
                        self.mirror.insert(key.to_vec(), (value.to_vec(), meta.expires_at));
                    }
                    JournalChange::Patch { key, at, bytes, meta } if self.takes_patches => {
                        let Some((value, expires_at)) = self.mirror.get_mut(key) else { continue };
                        value.resize(value.len().max(at as usize + bytes.len()), 0);
                        value[at as usize..][..bytes.len()].copy_from_slice(bytes);
                        *expires_at = meta.expires_at;
                    }
                    JournalChange::Remove { key } => drop(self.mirror.remove(key)),
                    JournalChange::Clear { .. } => self.mirror.clear(),
                    other => panic!("{other:?}"),
                }
            }
            self.mark = (progress != ShardProgress::Lost).then_some(mark);
            if self.mark.is_none() {
                self.mirror.clear();
            }
            progress
        }

        fn assert_equal(&mut self) {
            for key in (0..40).map(key) {
                let here = self.store.peek(self.store.locate(&key), &key, self.now);
                let there = self.mirror.get(&key).filter(|(_, at)| *at == 0 || *at > self.now);
                assert_eq!(there.cloned(), here.map(|entry| (entry.value.to_vec(), entry.expires_at)), "{key:?}");
            }
        }
    }

    #[test]
    fn a_reader_that_repeats_a_page_hears_of_the_keys_that_are_gone_since() {
        let mut pair = Pair::new(16 << 20);
        for name in (0..40).map(key) {
            pair.store.set(pair.store.locate(&name), &name, b"v", 0, 1).unwrap();
        }
        assert_ne!(pair.read(100), ShardProgress::Through);
        let stored = pair.mark;
        while pair.read(10_000) != ShardProgress::Through {}
        for name in (0..40).map(key) {
            pair.store.delete(pair.store.locate(&name), &name, 1).unwrap();
        }
        pair.mark = stored;
        while pair.read(10_000) != ShardProgress::Through {}
        pair.assert_equal();
    }

    proptest! {
        #[test]
        fn a_reader_that_is_through_has_what_the_store_has(
            backlog in prop_oneof![Just(600), Just(16 << 20)],
            takes_patches in any::<bool>(),
            steps in prop::collection::vec((0u8..40, 0u8..40, 0usize..150), 0..300),
        ) {
            let mut pair = Pair { takes_patches, ..Pair::new(backlog) };
            for (nth, (kind, number, size)) in steps.into_iter().enumerate() {
                let (Pair { store, now, .. }, name) = (&mut pair, key(number));
                let (hash, soon) = (store.locate(&name), *now + 1 + size as u64 / 10);
                match kind {
                    0..10 => drop(store.set(hash, &name, &vec![nth as u8; size], 0, *now).unwrap()),
                    10..15 => drop(store.set(hash, &name, &vec![nth as u8; size], soon, *now).unwrap()),
                    15..19 => drop(store.edit(hash, &name, size..size + 1, *now, &mut |it| it[0] = nth as u8).unwrap()),
                    19..24 => drop(store.set_expiry(hash, &name, soon * u64::from(kind % 2), *now).unwrap()),
                    24..27 => drop(store.delete(hash, &name, *now).unwrap()),
                    27 if number > 0 => drop(store.rename((hash, &name), (store.locate(&key(0)), &key(0)), *now)),
                    28 if size < 20 => store.clear(*now).unwrap(),
                    29 => drop(store.sweep(*now, 1000)),
                    30..33 => *now += 3,
                    _ if pair.read(2 * size) == ShardProgress::Through => pair.assert_equal(),
                    _ => {}
                }
            }
            let mut room = 0;
            let is_through = (0..1000).any(|_| match pair.read(room) {
                ShardProgress::More(needs) => { room = needs; false }
                progress => progress == ShardProgress::Through,
            });
            prop_assert!(is_through, "the room that a step asks for takes it further");
            pair.assert_equal();
        }

        #[test]
        fn a_forged_mark_gets_an_answer(index in 0u64..4, offset in 0u32..400, copy: Option<u64>, value: [u8; 32]) {
            let mut pair = Pair::new(16 << 20);
            pair.read(1000);
            for name in (0..5).map(key) {
                pair.store.set(pair.store.locate(&name), &name, &value.map(|byte| byte % 6), 0, 1).unwrap();
            }
            let mark = pair.mark.as_mut().unwrap();
            (mark.at.index, mark.offset, mark.copy) = (index, offset, copy.map(KeyHash));
            prop_assert!(index <= 1 || pair.read(1000) == ShardProgress::Lost);
            pair.read(1000);
        }
    }
}
