//! The owner's side of a [`PostBoard`]: opens and shuts it, applies its records, and makes its copies.

use std::sync::atomic::Ordering::{Acquire, Relaxed, Release, SeqCst};

use super::entry::{EntryHead, HASH, LINK};
use super::{
    BoardWord, CopySlot, EntryBuffer, MOST_COPIED, POSTED, PostBoard, PostBug, PostedEntry, SETTLED, TAKEN, WAYS,
    tag_of, ways_with,
};
use crate::hash::KeyHash;
use crate::record::prefetch_to_write;

/// Records whose cache misses overlap.
const WINDOW: usize = 16;
/// A lane is prefetched so many words ahead.
const WORDS_AHEAD: u64 = 320;

/// What a keeper needs of the store.
pub trait PostTarget {
    /// Does a write, and [removes](PostBoard::remove_copy) the copy of its key if that changes.
    fn apply(&mut self, entry: &PostedEntry<'_>);

    /// Whether that write may have a copy, because the next change would remove it.
    fn may_have_copies(&self) -> bool;

    /// Has the CPU fetch the places of these keys.
    fn prefetch(&self, _hashes: &[KeyHash]) {}
}

/// A board has one.
#[derive(Debug, Default)]
pub struct PostKeeper {
    version: u64,
    /// For each lane that is granted: the position up to which its records are passed.
    heads: Vec<u64>,
    /// The records of a stripe, newest first.
    chain: Vec<u64>,
    buffer: Box<EntryBuffer>,
}

impl PostKeeper {
    /// The lanes that have a grant or wait for one. They may hold so many bytes.
    pub fn asked_bytes<W: BoardWord>(&self, board: &PostBoard<W>) -> (usize, usize) {
        let has_ring = |lane: &usize| board.lanes[*lane].ring.get().is_some();
        let lanes = self.heads.len() + (self.heads.len()..board.lanes.len()).take_while(has_ring).count();
        (lanes, lanes * board.lane_bytes())
    }

    /// Lets threads post through so many first lanes. The store must have room for all that they may hold.
    pub fn open<W: BoardWord>(&mut self, board: &PostBoard<W>, lanes: usize) {
        for lane in &board.lanes[self.heads.len()..lanes] {
            lane.limit.0.store(board.lane_words, Release);
            self.heads.push(0);
        }
        let gate = board.gate.0.load(Relaxed);
        if gate & 1 == 0 {
            board.set_dormant(false);
            board.gate.0.store(gate + 1, SeqCst);
        }
    }

    /// Ends the posts, and applies all that there are. Afterwards the store is current.
    pub fn shut<W: BoardWord>(&mut self, board: &PostBoard<W>, target: &mut impl PostTarget) {
        let is_backlogged = self.is_backlogged(board);
        if is_backlogged {
            board.is_draining.store(1, Relaxed);
        }
        if !board.has(PostBug::ShutOnlyDrains) {
            board.gate.0.store(board.gate.0.load(Relaxed).next_multiple_of(2), SeqCst);
        }
        W::fence(SeqCst);
        (0..self.heads.len()).for_each(|lane| self.drain_lane(board, (lane, u64::MAX), target));
        if is_backlogged {
            board.is_draining.store(0, Relaxed);
        }
        board.pause();
    }

    /// Lets readers pass the board over, until it is opened or gets a copy. The core must be shut.
    pub fn rest<W: BoardWord>(&mut self, board: &PostBoard<W>) {
        board.set_wanted(false);
        board.set_dormant(true);
    }

    /// Whether a lane has records for a quarter of its room. Its thread asks for no further wake-up before it has
    /// filled the next quarter.
    pub fn is_backlogged<W: BoardWord>(&self, board: &PostBoard<W>) -> bool {
        self.heads.iter().zip(&board.lanes).any(|(head, lane)| lane.tail.0.load(Acquire) - head >= board.lane_words / 4)
    }

    /// Applies up to about a quarter of each lane.
    pub fn drain<W: BoardWord>(&mut self, board: &PostBoard<W>, target: &mut impl PostTarget) {
        let most = board.lane_words / 4 + board.lane_words / 16;
        (0..self.heads.len()).for_each(|lane| self.drain_lane(board, (lane, most), target));
    }

    #[inline]
    fn drain_lane<W: BoardWord>(
        &mut self,
        board: &PostBoard<W>,
        (lane, most_words): (usize, u64),
        target: &mut impl PostTarget,
    ) {
        let (own, mut head) = (&board.lanes[lane], self.heads[lane]);
        let end = own.tail.0.load(Acquire).min(head.saturating_add(most_words));
        let record_at = |position| board.record_at(lane, position).expect("a granted lane has a ring");
        while head < end {
            let (mut hashes, mut positions, mut count) = ([KeyHash::MIN; WINDOW], [0; WINDOW], 0);
            while count < WINDOW && head < end {
                let record = record_at(head);
                let (hash, words) = (KeyHash(record[HASH].load(Relaxed)), EntryHead::of(record).words());
                prefetch_to_write(record_at(end.min(head + WORDS_AHEAD)).as_ptr().cast(), 8 * words);
                if record[LINK].load(Relaxed) != SETTLED {
                    board.prefetch(hash);
                    (hashes[count], positions[count], count) = (hash, head, count + 1);
                }
                head += words as u64;
            }
            target.prefetch(&hashes[..count]);
            hashes[..count].iter().for_each(|hash| board.prefetch_copy(*hash));
            for (hash, position) in hashes.into_iter().zip(positions).take(count) {
                if record_at(position)[LINK].load(Relaxed) != SETTLED {
                    self.take(board, hash, target);
                    self.release(board, hash);
                }
            }
            if head >= end || head - self.heads[lane] >= board.lane_words / 16 {
                self.heads[lane] = head;
                own.limit.0.store(head + board.lane_words, Release);
            }
        }
    }

    /// Takes the stripe of a key, and applies its records. No thread uses it until [`PostKeeper::release`].
    #[inline]
    pub fn take<W: BoardWord>(&mut self, board: &PostBoard<W>, hash: KeyHash, target: &mut impl PostTarget) {
        let mut word = board.seize(hash);
        while word & POSTED != 0 {
            self.chain.push(word);
            let link = &board.record(word).expect("it was posted")[LINK];
            word = link.load(Relaxed);
            link.store(SETTLED, Relaxed);
        }
        if board.has(PostBug::NewestFirst) {
            self.chain.reverse();
        }
        while let Some(word) = self.chain.pop() {
            let entry = PostedEntry::read(board.record(word).expect("it was posted"), &mut self.buffer);
            let way = board.copy(entry.hash).map(|(way, _)| way);
            target.apply(&entry);
            if let Some(way) = way.filter(|_| entry.bytes() <= MOST_COPIED && target.may_have_copies()) {
                board.put_copy(way, &entry);
            }
        }
    }

    /// Gives a stripe back.
    #[inline]
    pub fn release<W: BoardWord>(&mut self, board: &PostBoard<W>, hash: KeyHash) {
        self.version += u64::from(!board.has(PostBug::VersionRepeats));
        board.stripe(hash).word.store(self.version, Release);
    }

    /// Gives a key a copy, if it is short enough. The core must be shut, or have taken the stripe.
    pub fn share<W: BoardWord>(&mut self, board: &PostBoard<W>, entry: &PostedEntry<'_>) {
        if entry.bytes() > MOST_COPIED {
            return;
        }
        board.set_dormant(false);
        let word = board.seize(entry.hash);
        assert_eq!(word & POSTED, 0, "the store is current");
        let free = || ways_with(board.stripe(entry.hash).tags.load(Relaxed), 0).next();
        let way = board.copy(entry.hash).map(|(way, _)| way).or_else(free);
        // Versions choose unevenly enough that two keys do not go on replacing each other.
        board.put_copy(way.unwrap_or(self.version as usize % WAYS), entry);
        if word != TAKEN {
            self.release(board, entry.hash);
        }
    }
}

impl<W: BoardWord> PostBoard<W> {
    #[inline]
    fn set_dormant(&self, is_dormant: bool) {
        if self.is_dormant() != is_dormant {
            self.is_dormant.store(is_dormant.into(), SeqCst);
        }
    }

    /// Takes a stripe. Returns its word.
    #[inline(always)]
    fn seize(&self, hash: KeyHash) -> u64 {
        let word = self.stripe(hash).word.swap(TAKEN);
        // A reader that finds bytes of a new copy must also find the stripe changed.
        if !self.has(PostBug::OwnerLacksFence) {
            W::fence(Release);
        }
        self.pause();
        word
    }

    #[inline(always)]
    fn prefetch_copy(&self, hash: KeyHash) {
        let way = ways_with(self.stripe(hash).tags.load(Relaxed), tag_of(hash)).next();
        if let Some(slots) = way.and_then(|way| self.copies[way].get()) {
            prefetch_to_write(std::ptr::from_ref(&slots[self.place_of(hash)]).cast(), 64);
        }
    }

    #[inline]
    fn put_copy(&self, way: usize, entry: &PostedEntry<'_>) {
        let slots = self.copies[way].get_or_init(|| self.stripes.iter().map(|_| CopySlot::default()).collect());
        entry.write(&slots[self.place_of(entry.hash)].0);
        let (tags, shift) = (&self.stripe(entry.hash).tags, 8 * way);
        tags.store(tags.load(Relaxed) & !(0xff << shift) | u64::from(tag_of(entry.hash)) << shift, Release);
    }
}
