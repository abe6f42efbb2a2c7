//! When each key was last read, for `OBJECT IDLETIME`. The answer may be too short, but never too long: clean-up jobs
//! delete by it.
//!
//! A record has the *period* of its last read, in spare bits of its address. A read only compares that with the present
//! period. The first one of a period is listed, and its record is marked later, because reads change no table.
//!
//! ```text
//!   a first read ─▶ unmarked ─▶ the record ─▶ untold ─▶ the driver tells the key's core, or its primary
//! ```
//!
//! Marks are neither stored nor replicated. So the driver says when some may be missing, as after a start or a
//! failover, and all keys count as read at that time.

use super::Store;
use crate::Millis;
use crate::hash::{KeyHash, ShardId};

/// A period has 2^17 ms, a little over two minutes. Their numbers wrap after 99 days.
const PERIOD_BITS: u32 = 17;
/// A mark that is up to so many periods ahead is from a clock that was set back.
const MOST_AHEAD: u16 = 1024;
/// For how long a cache may answer after the read that has filled it.
pub const CACHED_FOR_MS: Millis = 150_000;
/// Records are marked when so many reads wait.
const MOST_UNMARKED: usize = 64;
/// More reads than this wait for no driver that works.
const MOST_UNTOLD: usize = 1 << 20;

/// The number of the period of a time. It is not 0, which is the mark of a record that nobody has read.
#[inline(always)]
fn period_of(now: Millis) -> u16 {
    ((now >> PERIOD_BITS) as u16).max(1)
}

/// The latest time at which a key with that mark may have been read.
fn latest_read(mark: u16, now: Millis) -> Millis {
    let ago = Some(period_of(now).wrapping_sub(mark)).filter(|ago| *ago <= u16::MAX - MOST_AHEAD).unwrap_or(0);
    let end = ((now >> PERIOD_BITS) + 1).saturating_sub(ago.into()) << PERIOD_BITS;
    if mark == 0 { 0 } else { end + CACHED_FOR_MS }
}

/// What a store knows of the reads of one key.
#[derive(Clone, Copy, Debug)]
pub(super) struct LastRead {
    mark: u16,
    known_since: Millis,
}

#[derive(Debug, Default)]
pub(super) struct FirstReads {
    unmarked: Vec<(KeyHash, Millis)>,
    /// `None` while nobody is told.
    untold: Option<Vec<KeyHash>>,
    /// Earlier reads may have left no mark.
    known_since: Millis,
    /// Whether the present ones may leave none.
    is_blind: bool,
    /// The shards whose reads are told to another node, sorted.
    followed: Vec<ShardId>,
    /// In a scratch store: what the owners know of the lent keys, if they have said so.
    lent: Option<Vec<(KeyHash, LastRead)>>,
}

impl FirstReads {
    /// A key is read whose record has that mark.
    #[inline(always)]
    pub(super) fn note(&mut self, hash: KeyHash, mark: u16, now: Millis) {
        if mark != period_of(now) {
            self.add(hash, now);
        }
    }

    #[cold]
    #[inline(never)]
    fn add(&mut self, hash: KeyHash, now: Millis) {
        // The commands of a server that the node follows have no time, and would leave an old mark.
        if now > 0 {
            self.unmarked.push((hash, now));
        }
    }

    /// Whether [`Store::mark_reads`] must be called.
    #[inline(always)]
    pub(super) fn is_full(&self) -> bool {
        self.unmarked.len() >= MOST_UNMARKED
    }

    pub(super) fn begin_loan(&mut self) {
        self.lent.get_or_insert_default().clear();
        self.untold.get_or_insert_default();
    }

    pub(super) fn add_lent(&mut self, hash: KeyHash, read_at: Option<LastRead>) {
        self.lent.iter_mut().for_each(|lent| lent.extend(read_at.map(|at| (hash, at))));
    }
}

impl Store {
    /// Notes a read that has not shown its record, or that another store has served.
    pub fn note_read(&mut self, hash: KeyHash, now: Millis) {
        self.reads.first.add(hash, now);
        if self.reads.first.is_full() {
            self.mark_reads();
        }
    }

    /// The same for a key of this store. It costs a look at its record.
    pub(crate) fn note_read_of(&mut self, hash: KeyHash, key: &[u8], now: Millis) {
        let tables = self.entries.in_memory();
        if let Some(mark) = tables.map_or(Some(0), |tables| Some(tables.record(hash, key)?.read_mark())) {
            self.reads.first.note(hash, mark, now);
        }
    }

    #[cold]
    pub(super) fn mark_reads(&mut self) {
        let FirstReads { unmarked, untold, known_since, .. } = &mut self.reads.first;
        for (hash, at) in unmarked.drain(..) {
            let is_news = match (self.entries.owns(hash), self.entries.in_memory_mut()) {
                (true, Some(tables)) => tables.mark_read(hash, period_of(at)),
                _ => {
                    // This backend has no room for marks.
                    *known_since = at.max(*known_since);
                    true
                }
            };
            if let Some(untold) = untold.as_mut().filter(|untold| is_news && untold.len() < MOST_UNTOLD) {
                untold.push(hash);
            }
        }
    }

    /// Takes the hashes of the keys that were first read since the last call, and says whether to collect further ones.
    pub fn take_first_reads(&mut self, goes_on: bool) -> Vec<KeyHash> {
        self.mark_reads();
        std::mem::replace(&mut self.reads.first.untold, goes_on.then(Vec::new)).unwrap_or_default()
    }

    /// The same for a scratch store, whose records need no marks any more.
    pub fn move_first_reads(&mut self, to: &mut Vec<KeyHash>) {
        let FirstReads { unmarked, untold, .. } = &mut self.reads.first;
        let all = untold.iter_mut().flat_map(|untold| untold.drain(..)).chain(unmarked.drain(..).map(|(hash, _)| hash));
        to.extend(all.take(MOST_UNTOLD.saturating_sub(to.len())));
    }

    /// Whether [`Store::take_first_reads`] may have any.
    #[inline]
    pub fn has_first_reads(&self) -> bool {
        let first = &self.reads.first;
        first.untold.as_ref().is_some_and(|untold| !untold.is_empty() || !first.unmarked.is_empty())
    }

    /// Whether the key with that hash may have been read in the present period. Call it after
    /// [`Store::take_first_reads`].
    pub fn may_be_read(&self, hash: KeyHash, now: Millis) -> bool {
        let record = self.entries.in_memory().and_then(|tables| tables.candidate(hash));
        record.is_none_or(|record| record.read_mark() == period_of(now))
    }

    /// Some reads up to now may have left no mark here.
    pub fn doubt_reads(&mut self, now: Millis) {
        self.reads.first.known_since = now.max(self.reads.first.known_since);
    }

    /// Says whether that goes on.
    pub fn doubt_reads_while(&mut self, is_blind: bool, now: Millis) {
        if std::mem::replace(&mut self.reads.first.is_blind, is_blind) {
            self.doubt_reads(now);
        }
    }

    /// Names the shards whose primary is another node. Only that one knows their reads.
    pub fn follow_reads(&mut self, is_followed: impl Fn(&ShardId) -> bool) {
        self.reads.first.followed = self.owned().map(ShardId).filter(is_followed).collect();
    }

    pub(super) fn last_read(&mut self, hash: KeyHash, key: &[u8]) -> LastRead {
        if !self.reads.first.unmarked.is_empty() {
            self.mark_reads();
        }
        let mark = self.entries.in_memory().and_then(|tables| tables.record(hash, key)).map_or(0, |it| it.read_mark());
        let FirstReads { known_since, is_blind, ref followed, .. } = self.reads.first;
        let is_blind = is_blind || followed.binary_search(&self.entries.shard_of(hash)).is_ok();
        LastRead { mark, known_since: if is_blind { Millis::MAX } else { known_since } }
    }

    /// The latest time at which a key may have been read. It may lie ahead.
    pub(crate) fn read_at(&mut self, hash: KeyHash, key: &[u8], now: Millis) -> Millis {
        let latest = |LastRead { mark, known_since }| latest_read(mark, now).max(known_since);
        let at_owner =
            self.reads.first.lent.as_ref().map_or(0, |lent| {
                lent.iter().rfind(|(known, _)| *known == hash).map_or(now, |(_, read)| latest(*read))
            });
        latest(self.last_read(hash, key)).max(at_owner)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::command::testing::Console;
    use crate::store::testing::*;

    const START: Millis = 1_800_000_000_000;
    const MINUTE: Millis = 60_000;

    proptest! {
        #[test]
        fn a_mark_is_at_most_five_minutes_too_young(read in START..2 * START, rest in 0..90 * 1440 * MINUTE) {
            let latest = latest_read(period_of(read), read + rest);
            prop_assert!(latest >= read + CACHED_FOR_MS);
            // Two periods share the first number.
            prop_assert!(latest <= read + 5 * MINUTE || period_of(read) == 1 || period_of(read + rest) == 1);
            prop_assert!(latest_read(period_of(read), read - rest % (1440 * MINUTE)) >= read - rest % (1440 * MINUTE));
        }
    }

    fn is_idle(store: &mut Store, key: &str, now: Millis) -> bool {
        store.read_at(store.locate(key.as_bytes()), key.as_bytes(), now) + 5 * MINUTE <= now
    }

    #[test]
    fn a_mark_outlasts_a_new_record_and_a_read_is_told_once_in_a_period() {
        let mut store = plain();
        ["read", "resting"].iter().for_each(|key| store.put(key, "v", 0, START));
        store.take_first_reads(true);
        (0..1000).for_each(|_| drop(store.read("read", START + 10 * MINUTE)));
        assert_eq!(store.take_first_reads(true), [store.locate(b"read")]);
        store.read("read", 0);
        store.put("read", &"long".repeat(100), 0, START);
        let idle_at =
            |store: &mut Store, minutes| ["read", "resting"].map(|key| is_idle(store, key, START + minutes * MINUTE));
        assert_eq!([idle_at(&mut store, 14), idle_at(&mut store, 20)], [[false, true], [true, true]]);
        store.doubt_reads(START + 19 * MINUTE);
        assert_eq!(idle_at(&mut store, 20), [false, false]);
    }

    #[test]
    fn a_read_before_a_flush_leaves_no_mark_on_a_new_key() {
        let mut console = Console::new();
        ["set k v", "get k", "flushall", "set k v"].into_iter().for_each(|line| _ = console.run(line));
        console.now += 3000;
        assert_eq!(console.run("object idletime k"), "(integer) 3");
    }

    #[test]
    fn a_write_that_changes_nothing_is_a_use() {
        for (makes, uses) in [
            ("set k v", "set k w nx"),
            ("set k v", "set k w nx get"),
            ("set k v", "setnx k w"),
            ("set k v", "copy k other"),
            ("setbit k 1 1", "setbit k 1 1"),
            ("sadd k a", "sadd k a"),
        ] {
            let mut console = Console::new();
            console.run(makes);
            console.now += 10 * MINUTE;
            assert_eq!(console.run("object idletime k"), "(integer) 600");
            console.run(uses);
            assert_eq!(console.run("object idletime k"), "(integer) 0", "{uses}");
        }
    }

    #[test]
    fn a_scratch_store_knows_what_the_owner_knows_and_tells_its_own_reads() {
        let (mut owner, mut scratch, now) = (plain(), plain(), START + 10 * MINUTE);
        ["read", "resting"].iter().for_each(|key| owner.put(key, "v", 0, START));
        owner.read("read", now);
        let lent = ["read", "resting"].map(|key| owner.lend(key.into(), true, now).unwrap());
        scratch.run_on_lent(lent.into(), now, |scratch| {
            assert_eq!(["read", "resting"].map(|key| is_idle(scratch, key, now)), [false, true]);
            scratch.read("resting", now);
        });
        assert!(is_idle(&mut owner, "resting", now));
        let mut read = Vec::new();
        scratch.move_first_reads(&mut read);
        read.into_iter().for_each(|hash| owner.note_read(hash, now));
        assert!(!is_idle(&mut owner, "resting", now));
    }
}
