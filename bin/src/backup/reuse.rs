//! Finds the records of a new backup in the pieces of an earlier one, so that only new ones are sent.
//!
//! ```text
//!   hashes of keys ──────────────────▲───────────────▶     Records come by rising hashes. So only the pieces whose
//!   first backup     [════][════][═══│][════][════]        ranges have the present hash are looked into, and memory
//!   its changes      [═══════════════│═══][═══════]        does not grow with the data.
//! ```
//!
//! A piece that is missing or damaged is not used, so no backup inherits a fault.

use std::collections::{BTreeMap, HashMap};
use std::iter::Peekable;

use xxhash_rust::xxh3::xxh3_64;

use super::format::{PieceKind, RecordPrint, UsedPiece};
use super::place::BackupPlace;
use super::shelf::read_piece;
use crate::refusal::Refusal;

/// A backup uses pieces of at most so many earlier runs.
const MOST_RUNS: usize = 12;

/// A piece that is whole, with its fingerprints.
pub(super) type OfferedPiece = (UsedPiece, Vec<u8>);

fn range_of(piece: &UsedPiece) -> Option<(u64, u64)> {
    if let PieceKind::Walked { first, last, .. } = piece.kind { Some((first, last)) } else { None }
}

/// The pieces of whole records that are worth using, by their first hashes. One that is half outdated is not, so a
/// backup takes about twice the space of its keys at most. Of too many runs, those with the fewest keys are left out.
pub(super) fn worth_using(pieces: &[UsedPiece]) -> Vec<&UsedPiece> {
    let mut worthy = Vec::from_iter(pieces.iter().filter(|it| range_of(it).is_some() && 2 * it.keys() >= it.records));
    let mut keys = BTreeMap::<u64, usize>::new();
    worthy.iter().for_each(|piece| *keys.entry(piece.name.run).or_default() += piece.keys());
    let mut runs = Vec::from_iter(keys.into_iter().map(|(run, keys)| (keys, run)));
    runs.sort_by(|a, b| b.cmp(a));
    runs.truncate(MOST_RUNS);
    worthy.retain(|piece| runs.iter().any(|(_, run)| *run == piece.name.run));
    worthy.sort_by_key(|piece| range_of(piece));
    worthy
}

/// Checks a piece. Only its start is read if the place vouches for the rest.
pub(super) fn offer(place: &dyn BackupPlace, piece: &UsedPiece, seed: u64) -> Result<Option<OfferedPiece>, Refusal> {
    let (name, len) = (&piece.name, piece.prints_len());
    let are_its_prints = |prints: &[u8]| match piece.kind {
        PieceKind::Walked { prints_sum, .. } => xxh3_64(prints) == prints_sum,
        _ => true,
    };
    if !name.tag.is_empty()
        && let Some(start) = place.read(&name.object(), len.max(1))?
        && let Some(prints) = start.bytes.get(..len).filter(|prints| start.tag == name.tag && are_its_prints(prints))
    {
        return Ok(Some((piece.clone(), prints.to_vec())));
    }
    Ok(match read_piece(place, name, seed)? {
        Ok(bytes) => bytes.get(..len).map(|prints| (piece.clone(), prints.to_vec())),
        Err(fault) => {
            let object = place.shown(&name.object());
            eprintln!("warning: {object} {fault}: earlier backups that need it are lost, and its keys are sent again");
            None
        }
    })
}

pub(super) struct RecordMatcher<I: Iterator> {
    ahead: Peekable<I>,
    /// The pieces whose ranges have the last hash, each with the places of its records.
    open: Vec<(UsedPiece, HashMap<RecordPrint, u32>)>,
    used: Vec<UsedPiece>,
}

impl<I: Iterator<Item = Result<OfferedPiece, Refusal>>> RecordMatcher<I> {
    /// The pieces come by their first hashes.
    pub(super) fn new(offered: I) -> RecordMatcher<I> {
        RecordMatcher { ahead: offered.peekable(), open: Vec::new(), used: Vec::new() }
    }

    /// Whether some piece has this record. It is a part of the new backup then.
    pub(super) fn takes(&mut self, hash: u64, print: &RecordPrint) -> Result<bool, Refusal> {
        let is_passed = |piece: &UsedPiece| range_of(piece).is_none_or(|(_, last)| last < hash);
        self.close(is_passed);
        let is_ahead = |(piece, _): &OfferedPiece| range_of(piece).is_some_and(|(first, _)| first > hash);
        while let Some(next) = self.ahead.next_if(|next| !next.as_ref().is_ok_and(is_ahead)) {
            let (mut piece, prints) = next?;
            if !is_passed(&piece) {
                piece.omitted = vec![0; piece.records.div_ceil(8)];
                (0..piece.records).for_each(|nth| piece.omitted[nth / 8] |= 1 << (nth % 8));
                self.open.push((piece, prints.as_chunks().0.iter().copied().zip(0..).collect()));
            }
        }
        let found = self.open.iter_mut().find_map(|(piece, places)| Some((piece, *places.get(print)? as usize)));
        Ok(found.map(|(piece, nth)| piece.omitted[nth / 8] &= !(1 << (nth % 8))).is_some())
    }

    fn close(&mut self, is_over: impl Fn(&UsedPiece) -> bool) {
        for (mut piece, _) in self.open.extract_if(.., |(piece, _)| is_over(piece)).filter(|it| it.0.keys() > 0) {
            if piece.keys() == piece.records {
                piece.omitted = Vec::new();
            }
            self.used.push(piece);
        }
    }

    /// The pieces that have records of the new backup.
    pub(super) fn finish(mut self) -> Vec<UsedPiece> {
        self.close(|_| true);
        self.used
    }
}
