//! Posted writes and shared copies: how a thread writes and reads short strings without a round trip to their owner.
//!
//! Keys share a *stripe* by their hash. The stripe's word is the only memory that decides a race.
//!
//! | word | meaning | set by |
//! |---|---|---|
//! | a version | the store is current, and the stripe's copies equal it | the owner |
//! | a lane and a position | the newest posted record; each record names the word before it | any thread, by compare-and-swap |
//! | `TAKEN` | threads must ask the owner | the owner, by a swap |
//!
//! ```text
//!   thread   loads the word ─▶ writes a record ─▶ moves its lane's tail ─▶ gate still open? ─▶ compare-and-swap
//!   owner    for each record before a tail:  takes its stripe ─▶ applies the chain ─▶ stores a new version
//!   shut     closes the gate ─▶ the same for all lanes
//! ```
//!
//! Invariants:
//!
//! 1. The value of a key is its newest posted record, or else what the store has.
//! 2. No version and no position repeats. So a reader that finds a word unchanged has read whole bytes.
//! 3. When the owner has passed a record, that record is applied or can never be posted: its thread has loaded the word
//!    before the owner's swap.
//! 4. A thread that finds the gate open has moved its tail before the owner shuts. So a shut core has no posted record,
//!    and may use its store as if there were no threads. It must only remove the copies of the keys that it changes.
//! 5. While the gate is open, the owner uses a key only with its stripe taken. It may remove any key: nobody can see
//!    that without a new version or a new opening, and either one fails a write that relies on the old value.
//!
//! The owner never waits for a thread, and nothing here has a lock.
//!
//! | file | has |
//! |---|---|
//! | this one | the board, and what any thread may do |
//! | `entry` | the bytes of a record and of a copy |
//! | `keeper` | the owner's side |
//! | `trial` | rules that tests break on purpose |
//!
//! Not here: which writes are posted, and when a core is open (the crate `gridkv`).

mod entry;
mod keeper;
mod trial;

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{self, Acquire, Relaxed, Release, SeqCst};

use entry::{COPY_WORDS, EntryHead, HASH, LINK, RECORD_WORDS};
pub use entry::{EntryBuffer, MOST_COPIED, MOST_POSTED, PostedEntry};
pub use keeper::{PostKeeper, PostTarget};
pub use trial::{PostBug, PostTrial};

use crate::Millis;
use crate::hash::KeyHash;
use crate::record::prefetch_to_write;

/// The word of a posted record is `POSTED: 1 │ 0: 1 │ lane: 6 │ position: 56`.
const POSTED: u64 = 1 << 63;
const TAKEN: u64 = 1 << 62;
const LANE_SHIFT: u32 = 56;
/// In the place of a record's link, once the owner need not look at it again.
const SETTLED: u64 = TAKEN;
/// Most lanes of a board.
pub const MOST_LANES: usize = 64;
/// Copies in a stripe: one for each byte of its tags.
const WAYS: usize = 8;
/// A reader passes so many records of other keys, and then asks the owner.
const LONGEST_WALK: usize = 24;

/// A word that threads share. A model checker brings its own.
pub trait BoardWord: Default {
    /// As [`AtomicU64::load`].
    fn load(&self, order: Ordering) -> u64;
    /// As [`AtomicU64::store`].
    fn store(&self, value: u64, order: Ordering);
    /// As [`AtomicU64::swap`], sequentially consistent.
    fn swap(&self, value: u64) -> u64;
    /// As [`AtomicU64::compare_exchange`], likewise. Returns whether it has.
    fn replace(&self, old: u64, new: u64) -> bool;
    /// As [`std::sync::atomic::fence`].
    fn fence(order: Ordering);
}

impl BoardWord for AtomicU64 {
    #[inline(always)]
    fn load(&self, order: Ordering) -> u64 {
        AtomicU64::load(self, order)
    }

    #[inline(always)]
    fn store(&self, value: u64, order: Ordering) {
        AtomicU64::store(self, value, order);
    }

    #[inline(always)]
    fn swap(&self, value: u64) -> u64 {
        AtomicU64::swap(self, value, SeqCst)
    }

    #[inline(always)]
    fn replace(&self, old: u64, new: u64) -> bool {
        self.compare_exchange(old, new, SeqCst, Relaxed).is_ok()
    }

    #[inline(always)]
    fn fence(order: Ordering) {
        std::sync::atomic::fence(order);
    }
}

#[derive(Default)]
#[repr(align(128))]
struct LoneWord<W>(W);

#[derive(Default)]
#[repr(align(16))]
struct KeyStripe<W> {
    word: W,
    /// For each way: a byte of the hash of its copy, or 0.
    tags: W,
}

#[repr(align(64))]
struct CopySlot<W>([W; COPY_WORDS]);

impl<W: Default> Default for CopySlot<W> {
    fn default() -> CopySlot<W> {
        CopySlot(std::array::from_fn(|_| W::default()))
    }
}

/// One thread at a time writes the ring and the tail. The owner writes the limit, which grants room and memory.
#[derive(Default)]
struct PostLane<W> {
    /// A record that begins near the end goes on in [`RECORD_WORDS`] further words.
    ring: OnceLock<Box<[W]>>,
    tail: LoneWord<W>,
    limit: LoneWord<W>,
}

/// The sizes of a board.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoardShape {
    /// A power of two.
    pub stripes: usize,
    /// At most [`MOST_LANES`].
    pub lanes: usize,
    /// A power of two.
    pub lane_bytes: usize,
}

impl BoardShape {
    /// The bytes of a stripe with all its copies.
    pub const STRIPE_BYTES: usize = size_of::<KeyStripe<AtomicU64>>() + WAYS * size_of::<CopySlot<AtomicU64>>();
}

/// What the threads share with one core. Copies and lanes get their memory at their first use.
pub struct PostBoard<W = AtomicU64> {
    stripes: Box<[KeyStripe<W>]>,
    /// Odd while the core is open. It grows with each change.
    gate: LoneWord<W>,
    /// For each way, a slot for each stripe.
    copies: [OnceLock<Box<[CopySlot<W>]>>; WAYS],
    lanes: Box<[PostLane<W>]>,
    lane_words: u64,
    /// A bit for each lane that a thread has.
    claimed: LoneWord<W>,
    /// 1 if a thread has found the core shut, or has posted lately.
    is_wanted: W,
    /// 1 if nothing has been posted or shared for a while. Readers then save their look at a stripe.
    is_dormant: W,
    /// 1 while the owner applies a backlog before a turn.
    is_draining: W,
    trial: OnceLock<PostTrial>,
}

impl<W> std::fmt::Debug for PostBoard<W> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("PostBoard").field("stripes", &self.stripes.len()).finish_non_exhaustive()
    }
}

/// One time for which a core is open.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct BoardOpening(u64);

/// A stripe at one moment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StripeMoment(u64);

/// What the board tells of a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BoardLook<'a> {
    /// Only the owner can tell.
    Busy,
    /// The store has its present value.
    InStore,
    /// Its value and its deadline, which may have passed.
    Known(StripeMoment, Option<&'a [u8]>, Millis),
}

/// What has become of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PostOutcome {
    /// It has taken effect. No result depends on the wake-up.
    Posted {
        /// Whether a further quarter of the lane is used.
        wakes_owner: bool,
    },
    /// Nothing was done, because the stripe or the gate has changed.
    Raced,
    /// Nothing was done, because the owner has not applied enough of the lane.
    Full,
    /// Nothing was done, because the owner has not granted the lane yet.
    Ungranted,
}

#[inline(always)]
fn tag_of(hash: KeyHash) -> u8 {
    ((hash.0 >> 24) as u8).max(1)
}

/// The ways that have this tag.
#[inline(always)]
fn ways_with(tags: u64, tag: u8) -> impl Iterator<Item = usize> {
    const LOW_BITS: u64 = u64::from_ne_bytes([0x7f; 8]);
    let differences = tags ^ u64::from_ne_bytes([tag; 8]);
    let mut equal = !(((differences & LOW_BITS) + LOW_BITS) | differences | LOW_BITS);
    std::iter::from_fn(move || {
        let way = (equal != 0).then_some(equal.trailing_zeros() as usize / 8)?;
        equal &= equal - 1;
        Some(way)
    })
}

impl<W: BoardWord> PostBoard<W> {
    /// A board whose core is shut.
    pub fn new(BoardShape { stripes, lanes, lane_bytes }: BoardShape) -> PostBoard<W> {
        assert!(stripes.is_power_of_two() && lane_bytes.is_power_of_two() && lanes <= MOST_LANES);
        let (gate, copies, claimed, is_wanted, is_dormant, is_draining, trial) = Default::default();
        PostBoard {
            stripes: (0..stripes).map(|_| KeyStripe::default()).collect(),
            lanes: (0..lanes).map(|_| PostLane::default()).collect(),
            lane_words: lane_bytes as u64 / 8,
            gate,
            copies,
            claimed,
            is_wanted,
            is_dormant,
            is_draining,
            trial,
        }
    }

    #[inline(always)]
    fn place_of(&self, hash: KeyHash) -> usize {
        hash.0 as usize & (self.stripes.len() - 1)
    }

    #[inline(always)]
    fn stripe(&self, hash: KeyHash) -> &KeyStripe<W> {
        &self.stripes[self.place_of(hash)]
    }

    #[inline(always)]
    fn record_at(&self, lane: usize, position: u64) -> Option<&[W]> {
        Some(&self.lanes.get(lane)?.ring.get()?[(position & (self.lane_words - 1)) as usize..][..RECORD_WORDS])
    }

    #[inline(always)]
    fn record(&self, word: u64) -> Option<&[W]> {
        self.record_at((word >> LANE_SHIFT) as usize % MOST_LANES, word)
    }

    /// The way and the slot of the copy for a hash.
    #[inline(always)]
    fn copy(&self, hash: KeyHash) -> Option<(usize, &[W])> {
        let slot = |way: usize| Some((way, &self.copies[way].get()?[self.place_of(hash)].0[..]));
        let mut slots = ways_with(self.stripe(hash).tags.load(Acquire), tag_of(hash)).filter_map(slot);
        slots.find(|(_, slot)| slot[HASH].load(Relaxed) == hash.0)
    }

    /// Whether the store has all writes of a key.
    #[inline(always)]
    pub fn is_settled(&self, hash: KeyHash) -> bool {
        self.stripe(hash).word.load(SeqCst) < TAKEN
    }

    #[inline(always)]
    fn is_dormant(&self) -> bool {
        self.is_dormant.load(SeqCst) != 0
    }

    /// Whether that is so, and a look is not worth it.
    #[inline(always)]
    pub fn is_silent(&self, hash: KeyHash) -> bool {
        self.is_dormant()
            || self.is_settled(hash) && ways_with(self.stripe(hash).tags.load(Relaxed), tag_of(hash)).next().is_none()
    }

    /// Whether a key has a copy.
    #[inline]
    pub fn has_copy(&self, hash: KeyHash) -> bool {
        self.copy(hash).is_some()
    }

    /// The present moment of a key's stripe; `None` while the owner has it.
    #[inline(always)]
    pub fn moment(&self, hash: KeyHash) -> Option<StripeMoment> {
        Some(StripeMoment(self.stripe(hash).word.load(SeqCst))).filter(|moment| moment.0 != TAKEN)
    }

    /// Reads a key from its newest record, or from its copy.
    #[inline]
    pub fn look<'b>(&self, hash: KeyHash, key: &[u8], buffer: &'b mut EntryBuffer) -> BoardLook<'b> {
        let Some(moment) = self.moment(hash) else { return BoardLook::Busy };
        self.pause();
        let found = self.search(if self.has(PostBug::ReaderSkipsRecords) { 0 } else { moment.0 }, hash, key, buffer);
        W::fence(Acquire);
        match found {
            _ if self.stripe(hash).word.load(Relaxed) != moment.0 && !self.has(PostBug::ReaderLooksOnce) => {
                BoardLook::Busy
            }
            Ok(Some((head, expires_at))) => BoardLook::Known(moment, head.value(buffer), expires_at),
            Ok(None) => BoardLook::InStore,
            Err(()) => BoardLook::Busy,
        }
    }

    /// It may read bytes that are being replaced. Then the stripe has another word afterwards.
    #[inline(always)]
    fn search(
        &self,
        mut word: u64,
        hash: KeyHash,
        key: &[u8],
        buffer: &mut EntryBuffer,
    ) -> Result<Option<(EntryHead, Millis)>, ()> {
        for _ in 0..LONGEST_WALK {
            if word & POSTED == 0 {
                let copy = self.copy(hash);
                self.pause();
                return Ok(copy.and_then(|(_, slot)| entry::read_value(slot, key, buffer)));
            }
            let record = self.record(word).ok_or(())?;
            if record[HASH].load(Relaxed) == hash.0
                && let Some(found) = entry::read_value(record, key, buffer)
            {
                return Ok(Some(found));
            }
            word = record[LINK].load(Relaxed);
        }
        Err(())
    }

    /// Notes that a copy was read in a round of its owner's eviction. Returns whether that is news.
    pub fn note_use(&self, hash: KeyHash, round: u32) -> bool {
        // A copy has no link.
        let mark = self.copy(hash).map(|(_, slot)| &slot[LINK]).filter(|mark| mark.load(Relaxed) != u64::from(round));
        mark.inspect(|mark| mark.store(round.into(), Relaxed)).is_some()
    }

    /// `None` while the core is shut.
    #[inline(always)]
    pub fn opening(&self) -> Option<BoardOpening> {
        Some(BoardOpening(self.gate.0.load(SeqCst))).filter(|opening| opening.0 & 1 == 1)
    }

    /// Whether the core is shut and still has many posts to apply, which a call would have to wait for, too. No result
    /// depends on it.
    #[inline]
    pub fn is_draining(&self) -> bool {
        self.is_draining.load(Relaxed) != 0
    }

    /// Whether the owner should open the core.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Relaxed) != 0
    }

    /// Sets that. No result depends on it.
    #[inline]
    pub fn set_wanted(&self, is_wanted: bool) {
        if self.is_wanted() != is_wanted {
            self.is_wanted.store(is_wanted.into(), Relaxed);
        }
    }

    /// Gives this thread a lane, if one is free. `may_grow` is asked for the bytes of a lane that has none yet.
    pub fn claim_lane(&self, may_grow: impl FnOnce(usize) -> bool) -> Option<usize> {
        let lane = loop {
            let claimed = self.claimed.0.load(Relaxed);
            let lane = Some(claimed.trailing_ones() as usize).filter(|lane| *lane < self.lanes.len())?;
            if self.claimed.0.replace(claimed, claimed | 1 << lane) {
                break lane;
            }
        };
        let (ring, words) = (&self.lanes[lane].ring, self.lane_words as usize + RECORD_WORDS);
        if ring.get().is_none() && !may_grow(8 * words) {
            self.free_lane(lane);
            return None;
        }
        ring.get_or_init(|| (0..words).map(|_| W::default()).collect());
        Some(lane)
    }

    /// Leaves a lane to another thread. Its records stay.
    pub fn free_lane(&self, lane: usize) {
        let mut claimed = self.claimed.0.load(Relaxed);
        while !self.claimed.0.replace(claimed, claimed & !(1 << lane)) {
            claimed = self.claimed.0.load(Relaxed);
        }
    }

    /// The bytes of each lane.
    pub fn lane_bytes(&self) -> usize {
        8 * self.lane_words as usize
    }

    /// Has the CPU fetch the stripe for a write.
    #[inline(always)]
    pub fn prefetch(&self, hash: KeyHash) {
        prefetch_to_write(std::ptr::from_ref(self.stripe(hash)).cast(), 1);
    }

    /// Writes an entry through a lane of this thread, unless its stripe has changed `since` a moment, or the core has
    /// been shut since an opening.
    ///
    /// # Panics
    /// If key and value have more than [`MOST_POSTED`] bytes.
    #[inline]
    pub fn post(&self, lane: usize, entry: &PostedEntry<'_>, since: (BoardOpening, StripeMoment)) -> PostOutcome {
        let (own, stripe, (opening, mut moment)) = (&self.lanes[lane], self.stripe(entry.hash), since);
        let (at, limit) = (own.tail.0.load(Relaxed), own.limit.0.load(Acquire));
        let end = at + entry.words() as u64;
        if end > limit {
            return if limit == 0 { PostOutcome::Ungranted } else { PostOutcome::Full };
        }
        // A reader that finds these bytes in the place of an older record must also find its stripe changed.
        if !self.has(PostBug::WriterLacksFence) {
            W::fence(Release);
        }
        self.pause();
        if self.has(PostBug::WriterIgnoresRace) {
            moment = self.moment(entry.hash).unwrap_or(moment);
        }
        let record = self.record_at(lane, at).expect("a claimed lane has a ring");
        record[LINK].store(moment.0, Relaxed);
        entry.write(record);
        own.tail.0.store(end, Release);
        W::fence(SeqCst);
        let is_open = self.gate.0.load(SeqCst) == opening.0 || self.has(PostBug::WriterIgnoresGate);
        self.pause();
        if !is_open || !stripe.word.replace(moment.0, POSTED | (lane as u64) << LANE_SHIFT | at) {
            return PostOutcome::Raced;
        }
        // The owner has read these lines last, and the next fence would wait for them.
        let next = self.record_at(lane, end + 24).expect("as above");
        prefetch_to_write(next.as_ptr().cast(), 8 * entry.words());
        PostOutcome::Posted { wakes_owner: (at ^ end) >= self.lane_words / 4 }
    }

    /// Removes the copy of a key. Only the owner may, before anybody can learn of the key's change.
    #[inline]
    pub fn remove_copy(&self, hash: KeyHash) {
        if let Some((way, _)) = self.copy(hash) {
            let tags = &self.stripe(hash).tags;
            tags.store(tags.load(Relaxed) & !(0xff << (8 * way)), Release);
        }
    }

    /// The same for all keys.
    pub fn remove_copies(&self) {
        let used =
            self.stripes.iter().filter(|stripe| self.copies[0].get().is_some() && stripe.tags.load(Relaxed) != 0);
        used.for_each(|stripe| stripe.tags.store(0, Release));
    }

    /// Takes all stripes for good. Call it when the owner has ended.
    pub fn close(&self) {
        self.gate.0.store(u64::MAX - 1, SeqCst);
        self.is_dormant.store(0, SeqCst);
        self.stripes.iter().for_each(|stripe| _ = stripe.word.swap(TAKEN));
    }
}
