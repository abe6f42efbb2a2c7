//! The transfer of a collection that is longer than a page, within a full sync.
//!
//! The primary freezes it at the commit of its page. The records that build it are a stream of bytes, which the replica
//! pulls in *pieces*. So no element is too long for a message, and a lost piece costs only itself.
//!
//! ```text
//!   Page ─▶ Piece ─▶ Piece ─▶ last Piece ─▶ deferred changes, in slices ─▶ the cursor passes the hash
//!           └─ records are applied meanwhile; their changes at that hash are deferred ─┘
//! ```
//!
//! On a long link the primary sends pieces ahead of the questions, up to a window. A question that is repeated makes it
//! go back.
//!
//! Pieces and slices grow with the deferred changes, so writes of the key do not keep the transfer from its end.
//! The cursor stays at the hash until then. Either side may give up at any time, and the page is asked for again.
//!
//! Not here: pages (`sync`), and the part of the collection that the store holds meanwhile (the engine).

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::journal::Changes;
use gridkv_engine::store::{PendingCollections, Store, StoreError, key_of};

use super::context::{LONGEST_WAIT_MS, RETRY_MS, ShardContext};
use super::distance::TRIPS_FOR_PAGE;
use super::links::LinkIndex;
use super::wire::LogSection;
use crate::planted::Bug;

/// The longest piece, in usual ones.
const MOST_GROWTH: usize = 16;
/// On a long link, twice so many pieces are under way. They share what that link needs more.
const PIECES_AHEAD: usize = 4;
/// A primary keeps a frozen collection for so long after the last question.
const KEPT_MS: Millis = 2 * LONGEST_WAIT_MS;
/// No record in the stream is longer: one command logs at most half of it.
const LONGEST_RECORD: usize = 2 << 30;

/// The number and the commit of a page.
type PageName = [u64; 2];

/// Bytes of a usual piece. Elements take longer to apply than strings of the same length.
pub(super) fn piece_bytes(cx: &ShardContext<'_>) -> usize {
    cx.core.limits.page_bytes.div_ceil(2)
}

#[derive(Clone, Debug)]
struct FrozenStream {
    page: PageName,
    pending: PendingCollections,
    /// The stream from `start` on, as far as it is made.
    bytes: Vec<u8>,
    start: u64,
    /// The offset and the length of the last question, and whether it is still to be answered.
    wanted: (u64, usize),
    is_owed: bool,
    /// The offset of the next piece.
    sent: u64,
    expires_at: Millis,
}

/// What a primary keeps for one replica: one transfer at most.
#[derive(Clone, Debug, Default)]
pub(super) struct OutgoingTransfer(Option<Box<FrozenStream>>);

impl OutgoingTransfer {
    pub(super) fn begin(&mut self, now: Millis, page: PageName, pending: PendingCollections) {
        let (expires_at, (bytes, start, wanted, is_owed, sent)) = (now + KEPT_MS, Default::default());
        self.0 = Some(Box::new(FrozenStream { page, pending, bytes, start, wanted, is_owed, sent, expires_at }));
    }

    /// Whether a question for a page with this number is late or doubled.
    pub(super) fn is_as_new_as(&self, number: u64) -> bool {
        self.0.as_ref().is_some_and(|stream| stream.page[0] >= number)
    }

    pub(super) fn end(&mut self, store: &mut Store) {
        if let Some(mut stream) = self.0.take() {
            stream.pending.release(store);
        }
    }

    /// Gives up a transfer that nobody asks for, or that keeps a deleted collection in a full store.
    pub(super) fn expire(&mut self, now: Millis, store: &mut Store) {
        if self.0.as_ref().is_some_and(|stream| stream.expires_at <= now || stream.pending.is_in_vain(store)) {
            self.end(store);
        }
    }

    pub(super) fn on_wanted(
        &mut self,
        cx: &mut ShardContext<'_>,
        from: LinkIndex,
        (page, offset): (PageName, u64),
        len: usize,
    ) {
        let has =
            |it: &FrozenStream| it.page == page && (it.start..=it.start + it.bytes.len() as u64).contains(&offset);
        let Some(stream) = self.0.as_mut().filter(|stream| has(stream)) else {
            return cx.send(from, &LogSection::Piece { page, offset, is_last: false, bytes: &[] });
        };
        stream.expires_at = cx.now.mono + KEPT_MS;
        if offset < stream.wanted.0 {
            return;
        }
        if offset == stream.wanted.0 || offset >= stream.sent {
            (stream.sent, stream.is_owed) = (offset, true);
        }
        stream.wanted = (offset, len.clamp(1, MOST_GROWTH * piece_bytes(cx)));
        let confirmed = (offset - stream.start) as usize;
        if 2 * confirmed >= stream.bytes.len() {
            (stream.start, stream.bytes) = (offset, stream.bytes.split_off(confirmed));
        }
    }

    /// Sends the pieces that are wanted, as far as the window allows.
    #[inline]
    pub(super) fn send(&mut self, cx: &mut ShardContext<'_>, to: LinkIndex) {
        if let Some(stream) = &mut self.0 {
            stream.send(cx, to);
        }
    }
}

impl FrozenStream {
    fn end(&self) -> u64 {
        self.start + self.bytes.len() as u64
    }

    fn is_all_sent(&self) -> bool {
        self.pending.is_empty() && self.sent == self.end()
    }

    #[cold]
    fn send(&mut self, cx: &mut ShardContext<'_>, to: LinkIndex) {
        let ((offset, asked), stretch) = (self.wanted, cx.core.links[to].distance.stretch());
        let len = asked.max(piece_bytes(cx) * stretch.div_ceil(PIECES_AHEAD));
        // No piece leaves before the first question, which has a length.
        let ahead = if stretch > 1 && asked > 0 { 2 * PIECES_AHEAD * len } else { 0 };
        let until = offset + ahead.min(cx.core.limits.window_bytes) as u64;
        while (self.is_owed || self.sent < until && !self.is_all_sent()) && cx.core.links.has_room(to) {
            if self.sent == self.end() {
                self.pending.next_page(cx.store, len, &mut |page| page.write(&mut self.bytes));
            }
            // A record is a little longer than was asked for. Only one with a long element is cut.
            let (offset, at) = (self.sent, (self.sent - self.start) as usize);
            let bytes = &self.bytes[at..self.bytes.len().min(at + 2 * len)];
            (self.sent, self.is_owed) = (offset + bytes.len() as u64, false);
            cx.send(to, &LogSection::Piece { page: self.page, offset, is_last: self.is_all_sent(), bytes });
            if bytes.is_empty() {
                return;
            }
        }
    }
}

/// How far a transfer is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum TransferState {
    Running,
    /// The primary has given it up.
    Lost,
    Done,
}

/// A transfer at its replica.
#[derive(Clone, Debug)]
pub(super) struct IncomingTransfer {
    page: PageName,
    /// How far the stream is, and its length so far.
    stream: TransferState,
    received: u64,
    /// Its end, which is not applied yet.
    unapplied: Vec<u8>,
    /// Whole changes, about a piece in each part.
    deferred: VecDeque<Vec<u8>>,
    deferred_bytes: usize,
    /// The bytes of those that have come since the last step.
    fresh_bytes: usize,
    /// Until when a piece is waited for.
    asked_until: Option<Millis>,
    wait_ms: Millis,
}

impl IncomingTransfer {
    pub(super) fn new(page: PageName) -> IncomingTransfer {
        IncomingTransfer {
            page,
            stream: TransferState::Running,
            received: 0,
            unapplied: Vec::new(),
            deferred: VecDeque::new(),
            deferred_bytes: 0,
            fresh_bytes: 0,
            asked_until: None,
            wait_ms: RETRY_MS,
        }
    }

    pub(super) fn is_asking(&self) -> bool {
        self.asked_until.is_some()
    }

    /// Bytes that have come, and that the store has not got.
    pub(super) fn waiting_bytes(&self) -> usize {
        self.unapplied.len() + self.deferred_bytes
    }

    /// Asks for the next piece, unless one is expected. After the last one, each empty answer brings the next turn.
    pub(super) fn ask(&mut self, cx: &mut ShardContext<'_>, primary: LinkIndex) {
        if self.asked_until.is_none() {
            let len = piece_bytes(cx) + self.deferred_bytes.saturating_sub(self.received as usize);
            cx.send(primary, &LogSection::PieceWanted { page: self.page, offset: self.received, len });
            self.wait_ms = LONGEST_WAIT_MS.min(2 * self.wait_ms);
            let trips_ms = TRIPS_FOR_PAGE * cx.core.links[primary].distance.ms();
            self.asked_until = Some(cx.now.mono + self.wait_ms + trips_ms);
        }
    }

    pub(super) fn on_piece(&mut self, place: (PageName, u64), is_last: bool, bytes: &[u8]) {
        if place != (self.page, self.received) {
            return;
        }
        (self.asked_until, self.wait_ms) = (self.asked_until.and(Some(0)), RETRY_MS);
        if self.stream == TransferState::Running {
            self.unapplied.extend_from_slice(bytes);
            self.received += bytes.len() as u64;
            self.stream = match (bytes, is_last) {
                ([], _) => TransferState::Lost,
                (_, true) => TransferState::Done,
                (_, false) => TransferState::Running,
            };
        }
    }

    /// Keeps the changes of a record at this hash. Returns false if the transfer must be given up: the shard is
    /// emptied, or they exceed the stream by more than the longest record.
    pub(super) fn defer(&mut self, cx: &ShardContext<'_>, hash: KeyHash, changes: &[u8]) -> bool {
        for change in Changes::new(changes).flatten() {
            let Some(key) = key_of(&change) else { return false };
            if cx.store.locate(key) == hash && !cx.core.planted.has(Bug::TransferMissesEdits) {
                let has_room = self.deferred.back().is_some_and(|last| last.len() < piece_bytes(cx));
                let mut part = has_room.then(|| self.deferred.pop_back()).flatten().unwrap_or_default();
                let before = part.len();
                change.write(&mut part);
                self.deferred_bytes += part.len() - before;
                self.fresh_bytes += part.len() - before;
                self.deferred.push_back(part);
            }
        }
        self.deferred_bytes.saturating_sub(self.received as usize) <= cx.core.limits.record_bytes
    }

    /// Applies the whole records that have come, and behind the last one a slice of the deferred changes.
    pub(super) fn step(&mut self, cx: &mut ShardContext<'_>) -> Result<TransferState, StoreError> {
        self.asked_until.take_if(|until| *until <= cx.now.mono);
        let (mut changes, mut whole) = (Changes::new(&self.unapplied), 0);
        while let Some(Ok(_)) = changes.next() {
            whole = self.unapplied.len() - changes.rest().len();
        }
        if whole > 0 {
            cx.store.journaled(|store| store.replay(cx.shard, &self.unapplied[..whole], None))?;
            self.unapplied = self.unapplied.split_off(whole);
            cx.core.stats.synced_bytes += whole as u64;
        }
        let mut room = piece_bytes(cx) + std::mem::take(&mut self.fresh_bytes);
        if self.unapplied.len() > if self.stream == TransferState::Done { 0 } else { LONGEST_RECORD } {
            return Err(StoreError::Misfit("the pieces of a collection make no sense"));
        }
        if self.stream != TransferState::Done {
            return Ok(self.stream);
        }
        while room > 0
            && let Some(part) = self.deferred.pop_front()
        {
            cx.store.journaled(|store| store.replay(cx.shard, &part, None))?;
            (room, self.deferred_bytes) = (room.saturating_sub(part.len()), self.deferred_bytes - part.len());
        }
        Ok(if self.deferred.is_empty() { TransferState::Done } else { TransferState::Running })
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use super::super::testing::TrioWorld;
    use super::super::{LogRequest, RequestKind};
    use crate::ids::NodeNo;
    use crate::quorum::Level;

    /// The queue gets more bytes in each round trip than a usual piece has.
    #[test]
    fn a_long_collection_comes_in_short_pieces_while_it_is_written() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let view = world.nodes[0].0.view();
        let is_own = |key: &[u8; 8]| view.map.placement(view.shard(view.keyspace().locate(key))).primary == NodeNo(1);
        let key = (0..).map(u64::to_le_bytes).find(is_own).unwrap();
        let hash = view.keyspace().locate(&key);
        let shard = view.shard(hash);
        world.runner.queued = 3000;
        for ms in 0..200 {
            let (log, kind, level) = (&mut world.nodes[0].0, RequestKind::Blind, Level::Quorum);
            for token in 50 * ms..50 * (ms + 1) {
                log.begin(world.now, LogRequest { token, hash, kind, level, bytes: &[&key] });
            }
            if ms == 60 {
                world.nodes[2].1.discard(shard, &key);
            }
            world.run(1, 0);
            assert!(world.messages.iter().all(|(.., bytes)| bytes.len() < 200_000));
        }
        assert!(world.nodes[2].0.copy(shard).is_whole);
        world.run(10, 0);
        let [(_, primary), _, (log, replica)] = &mut world.nodes[..] else { unreachable!() };
        assert!(
            primary.entries_mut().raw_collection(hash, &key).unwrap()
                == replica.entries_mut().raw_collection(hash, &key).unwrap()
        );
        assert_eq!((log.stats().mismatches, world.runner.refused), (1, 0));
    }
}
