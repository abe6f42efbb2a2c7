//! Packs the pages of one moment into pieces, and has a few threads compress and write them.
//!
//! ```text
//!   pages ─▶ records ─┬─ an earlier piece has it ─▶ a bit in the contents
//!                     ├─ walked, or loose ────────▶ the open piece of its kind ─┬─▶ threads ─▶ place
//!                     └─ longer than a piece ─────▶ pieces of its own ──────────┘
//! ```
//!
//! Each thread holds one piece, so memory does not grow with the data or with a value.
//!
//! Not here: which earlier pieces are used (`reuse`), and what makes pieces a backup (`making`).

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use gridkv_engine::capture::CaptureItem;
use gridkv_engine::coding::push_varint;
use xxhash_rust::xxh3::xxh3_64;

use super::format::{
    PIECE_BYTES, PIECE_RECORDS, PieceKind, PieceName, RecordPrint, UsedPiece, print_of, sum_of, write_piece,
};
use super::place::BackupPlace;
use super::reuse::{OfferedPiece, RecordMatcher, offer, worth_using};
use super::source::DumpSource;
use crate::progress::{ProgressLine, size};
use crate::refusal::Refusal;
use crate::server::ServerFault;

/// Pieces that are written at once.
const WRITERS: usize = 4;
const UNPOISONED: &str = "no thread panics with it";

/// Writes the pieces of one run, over all its tries.
pub(super) struct PieceWriter<'a> {
    pub(super) place: &'a dyn BackupPlace,
    pub(super) run: u64,
    pub(super) seed: u64,
    /// How many pieces it has begun, and the bytes of those that it has written.
    pub(super) begun: AtomicU64,
    pub(super) sent: AtomicU64,
}

impl PieceWriter<'_> {
    pub(super) fn write(&self, bytes: &[u8]) -> Result<PieceName, Refusal> {
        let (number, sum) = (self.begun.fetch_add(1, Ordering::Relaxed), sum_of(bytes, self.seed));
        let mut name = PieceName { run: self.run, number, bytes: bytes.len(), sum, tag: String::new() };
        name.tag = self.place.write(&name.object(), bytes)?;
        self.sent.fetch_add(bytes.len() as u64, Ordering::Relaxed);
        Ok(name)
    }

    /// Reads all pages, and returns the pieces that have their keys. `known` are pieces that the place should have;
    /// after a failure they have those that were written, too. `expected` is about the number of keys.
    pub(super) fn pack(
        &self,
        source: &mut DumpSource<'_>,
        expected: u64,
        known: &mut Vec<UsedPiece>,
    ) -> Result<Vec<UsedPiece>, ServerFault> {
        let (written, failure) = (Mutex::new(BTreeMap::new()), Mutex::new(None));
        let ((hand_over, drafts), (tell, offered)) = (sync_channel(0), sync_channel(1));
        let (drafts, earlier) = (Mutex::new(drafts), &known[..]);
        let reused = std::thread::scope(|threads| {
            for _ in 0..WRITERS {
                threads.spawn(|| self.write_drafts(&drafts, earlier, &written, &failure));
            }
            threads.spawn(move || {
                let offers = worth_using(earlier).into_iter().map(|piece| offer(self.place, piece, self.seed));
                offers.filter_map(Result::transpose).try_for_each(|offer| tell.send(offer).ok())
            });
            let (walked, loose, long) = Default::default();
            let (matcher, seed) = (RecordMatcher::new(offered.into_iter()), self.seed);
            let mut packer = RecordPacker { seed, matcher, hand_over, handed: 0, keys: 0, walked, loose, long };
            let (mut line, mut read) = (ProgressLine::new(), 0);
            while let Some(page) = source.next_page()? {
                let mut rest = &page[..];
                while !rest.is_empty() {
                    let item = CaptureItem::take(&mut rest).ok_or_else(|| source.garbled())?;
                    packer.add(item).map_err(ServerFault::Lasting)?;
                }
                failure.lock().expect(UNPOISONED).clone().map_or(Ok(()), |why| Err(ServerFault::Lasting(why)))?;
                read += page.len() as u64;
                line.show(|seconds| {
                    let (part, rate) = ((100 * packer.keys / expected.max(1)).min(99), read as f64 / seconds);
                    let sent = size(self.sent.load(Ordering::Relaxed));
                    format!("{part} %, {} keys read at {}/s, {sent} sent", packer.keys, size(rate as u64))
                });
            }
            packer.finish().ok_or_else(|| source.garbled())
        });
        let written = written.into_inner().expect(UNPOISONED).into_values();
        match failure.into_inner().expect(UNPOISONED).map_or(reused, |why| Err(ServerFault::Lasting(why))) {
            Ok(reused) => Ok(reused.into_iter().chain(written).collect()),
            Err(fault) => {
                known.extend(written);
                Err(fault)
            }
        }
    }

    /// The work of one thread. After a failure it still takes drafts, so that nobody waits for it.
    fn write_drafts(
        &self,
        drafts: &Mutex<Receiver<(u64, PieceDraft)>>,
        earlier: &[UsedPiece],
        written: &Mutex<BTreeMap<u64, UsedPiece>>,
        failure: &Mutex<Option<Refusal>>,
    ) {
        let next = || drafts.lock().expect(UNPOISONED).recv().ok();
        for (nth, draft) in std::iter::from_fn(next).filter(|_| failure.lock().expect(UNPOISONED).is_none()) {
            match self.write_draft(draft, earlier) {
                Ok(piece) => _ = written.lock().expect(UNPOISONED).insert(nth, piece),
                Err(why) => _ = failure.lock().expect(UNPOISONED).get_or_insert(why),
            }
        }
    }

    fn write_draft(&self, draft: PieceDraft, earlier: &[UsedPiece]) -> Result<UsedPiece, Refusal> {
        let (kind, records, bytes) = (draft.kind(), draft.records, write_piece(&draft.prints, &draft.block));
        drop(draft);
        let sum = matches!(kind, PieceKind::Long { .. }).then(|| sum_of(&bytes, self.seed));
        let same = earlier.iter().rfind(|piece| Some(&piece.name.sum) == sum.as_ref());
        let name = match same.map(|piece| offer(self.place, piece, self.seed)).transpose()?.flatten() {
            Some((piece, _)) => piece.name,
            None => self.write(&bytes)?,
        };
        Ok(UsedPiece { name, kind, records, omitted: Vec::new() })
    }
}

/// A piece before it is compressed.
#[derive(Default)]
struct PieceDraft {
    block: Vec<u8>,
    records: usize,
    /// Only walked records have these.
    prints: Vec<RecordPrint>,
    hashes: Option<(u64, u64)>,
    /// Whether it is a part of a long record. The last one counts that record.
    is_long: bool,
}

impl PieceDraft {
    fn kind(&self) -> PieceKind {
        match self.hashes {
            Some((first, last)) => PieceKind::Walked { first, last, prints_sum: xxh3_64(self.prints.as_flattened()) },
            None if self.is_long => PieceKind::Long { is_last: self.records > 0 },
            None => PieceKind::Loose,
        }
    }
}

/// A record whose parts are arriving.
struct PartedRecord {
    hash: Option<u64>,
    /// Those that no piece has yet.
    bytes: Vec<u8>,
    is_long: bool,
}

/// Sorts records into pieces.
struct RecordPacker<I: Iterator> {
    seed: u64,
    matcher: RecordMatcher<I>,
    hand_over: SyncSender<(u64, PieceDraft)>,
    handed: u64,
    keys: u64,
    walked: PieceDraft,
    loose: PieceDraft,
    long: Option<PartedRecord>,
}

impl<I: Iterator<Item = Result<OfferedPiece, Refusal>>> RecordPacker<I> {
    fn add(&mut self, CaptureItem { hash, bytes, is_unfinished }: CaptureItem<'_>) -> Result<(), Refusal> {
        let hash = hash.map(|hash| hash.0);
        self.keys += u64::from(!is_unfinished);
        if self.long.is_none() && !is_unfinished {
            return self.add_record(hash, bytes);
        }
        let mut record = self.long.take().unwrap_or(PartedRecord { hash, bytes: Vec::new(), is_long: false });
        record.bytes.extend_from_slice(bytes);
        while record.bytes.len() > PIECE_BYTES {
            let rest = record.bytes.split_off(PIECE_BYTES);
            let block = std::mem::replace(&mut record.bytes, rest);
            self.write(PieceDraft { block, is_long: true, ..PieceDraft::default() });
            record.is_long = true;
        }
        match record {
            record if is_unfinished => self.long = Some(record),
            PartedRecord { bytes, is_long: true, .. } => {
                self.write(PieceDraft { block: bytes, records: 1, is_long: true, ..PieceDraft::default() });
            }
            PartedRecord { hash, bytes, .. } => self.add_record(hash, &bytes)?,
        }
        Ok(())
    }

    fn add_record(&mut self, hash: Option<u64>, record: &[u8]) -> Result<(), Refusal> {
        let walked = hash.map(|hash| (hash, print_of(record, self.seed)));
        if let Some((hash, print)) = &walked
            && self.matcher.takes(*hash, print)?
        {
            return Ok(());
        }
        let draft = if walked.is_some() { &mut self.walked } else { &mut self.loose };
        // Ten bytes are enough for its length.
        let is_full = draft.records == PIECE_RECORDS || draft.block.len() + record.len() + 10 > PIECE_BYTES;
        let full = (is_full && draft.records > 0).then(|| std::mem::take(draft));
        push_varint(&mut draft.block, record.len() as u64);
        draft.block.extend_from_slice(record);
        draft.records += 1;
        if let Some((hash, print)) = walked {
            draft.prints.push(print);
            draft.hashes = Some(draft.hashes.map_or((hash, hash), |(first, last)| (first.min(hash), last.max(hash))));
        }
        full.into_iter().for_each(|full| self.write(full));
        Ok(())
    }

    fn write(&mut self, draft: PieceDraft) {
        self.handed += 1;
        self.hand_over.send((self.handed, draft)).expect("the receiver outlives the packer");
    }

    /// Returns the earlier pieces that are used; `None` if the pages have ended within a record.
    fn finish(mut self) -> Option<Vec<UsedPiece>> {
        let drafts = [std::mem::take(&mut self.walked), std::mem::take(&mut self.loose)];
        drafts.into_iter().filter(|draft| draft.records > 0).for_each(|draft| self.write(draft));
        self.long.is_none().then(|| self.matcher.finish())
    }
}
