//! How far a reader of the change feed is. Pure.
//!
//! ```text
//!   text    base64url of:  1 │ source:u64 │ a mark for each shard │ check:u32
//!   mark    flags │ [term] │ index │ [offset] │ [hash:u64] │ [version elements scan]
//!           numbers without a size are LEB128
//! ```
//!
//! A mark names no node and no core, so it holds at every replica. A term is left out if the mark before has it.
//! Users store this text, so a new form needs a new first byte.

use std::fmt;
use std::str::FromStr;

use data_encoding::BASE64URL_NOPAD;
use gridkv_cluster::ids::LogPosition;
use gridkv_engine::coding::{push_varint, take_u64, take_varint};
use gridkv_engine::hash::{KeyHash, ShardCount};
use gridkv_engine::store::PiecePlace;
use xxhash_rust::xxh3::xxh3_64;

use crate::Error;

const FORMAT: u8 = 1;
/// Flipped in the source of a reader that takes patches. Other readers may lack a change that a patch builds on.
pub(crate) const PATCHED_SOURCE: u64 = 1 << 56;
const BEGUN: u8 = 1;
const NEW_TERM: u8 = 2;
const INSIDE: u8 = 4;
const COPYING: u8 = 8;
const IN_PIECES: u8 = 16;
/// Most bytes of a mark.
const LONGEST_MARK: usize = 64;
const NO_CURSOR: &str = "ERR invalid cursor: pass 0 for a copy of all data, $ for the changes from now on, or the whole \
                         cursor of an earlier reply";

/// How far a reader is in one shard.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct ShardMark {
    /// The last record of which it has changes.
    pub(crate) at: LogPosition,
    /// The bytes that it has of this record; 0 if it has all.
    pub(crate) offset: u32,
    /// During a copy: it lacks the keys from this hash on.
    pub(crate) copy: Option<KeyHash>,
    /// Of that hash it lacks only the rest of a large collection, as it was at this record.
    pub(crate) pieces: Option<PiecePlace>,
}

/// Where a reader begins or goes on.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum FeedPlace {
    #[default]
    Start,
    Now,
    /// A shard has no mark from its reset until its copy begins.
    Within {
        source: u64,
        marks: Vec<Option<ShardMark>>,
    },
}

/// A position in the [change feed](crate::GridKv::changes) of one cluster, or of one standalone node.
///
/// It holds at every node, also after failovers and moves. Store it as text: it prints and parses in the form that the
/// command `CHANGES` uses, about 2 KB with 256 shards.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct ChangeCursor(pub(crate) FeedPlace);

impl ChangeCursor {
    /// Before all data: the feed begins with a copy of it. This is the default; its text is `0`.
    pub fn start() -> ChangeCursor {
        ChangeCursor(FeedPlace::Start)
    }

    /// Behind all data, at the moment of the first read. Its text is `$`.
    ///
    /// A stream reads only when it is polled: take its first batch before the writes that it must show.
    pub fn now() -> ChangeCursor {
        ChangeCursor(FeedPlace::Now)
    }

    /// A number for its cluster; 0 for a node that is in none.
    #[doc(hidden)]
    pub fn cluster(&self) -> u64 {
        // The lowest bit says whether shards are ranges of slots, which a rule of `together` changes.
        if let FeedPlace::Within { source, .. } = self.0 { source & !(PATCHED_SOURCE | 1) } else { 0 }
    }

    /// Reads its text.
    pub(crate) fn parse(text: &[u8]) -> Result<ChangeCursor, &'static str> {
        match text.trim_ascii() {
            b"0" => Ok(ChangeCursor::start()),
            b"$" => Ok(ChangeCursor::now()),
            text => decode(text).map(ChangeCursor).ok_or(NO_CURSOR),
        }
    }
}

impl FromStr for ChangeCursor {
    type Err = Error;

    fn from_str(text: &str) -> Result<ChangeCursor, Error> {
        ChangeCursor::parse(text.as_bytes()).map_err(|why| Error::Reply(why.to_owned()))
    }
}

impl fmt::Display for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (source, marks) = match &self.0 {
            FeedPlace::Start => return f.write_str("0"),
            FeedPlace::Now => return f.write_str("$"),
            FeedPlace::Within { source, marks } => (source, marks),
        };
        let (mut bytes, mut term) = (vec![FORMAT], 0);
        bytes.extend(source.to_le_bytes());
        marks.iter().for_each(|mark| write_mark(*mark, &mut term, &mut bytes));
        bytes.extend(check(&bytes));
        f.write_str(&BASE64URL_NOPAD.encode(&bytes))
    }
}

impl fmt::Debug for ChangeCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "ChangeCursor({self})")
    }
}

fn check(bytes: &[u8]) -> [u8; 4] {
    (xxh3_64(bytes) as u32).to_le_bytes()
}

fn decode(text: &[u8]) -> Option<FeedPlace> {
    let most = usize::from(ShardCount::MAX.get());
    let bytes = BASE64URL_NOPAD.decode(Some(text).filter(|text| text.len() <= 2 * LONGEST_MARK * most)?).ok()?;
    let (bytes, _) = bytes.split_last_chunk().filter(|(bytes, sum)| check(bytes) == **sum)?;
    let (source, mut rest) = bytes.strip_prefix(&[FORMAT])?.split_first_chunk()?;
    let (mut marks, mut term) = (Vec::new(), 0);
    while !rest.is_empty() && marks.len() <= most {
        marks.push(read_mark(&mut rest, &mut term)?);
    }
    ShardCount::new(marks.len() as u32)?;
    Some(FeedPlace::Within { source: u64::from_le_bytes(*source), marks })
}

/// Appends a mark. `term` is that of the one before, and becomes this one's.
pub(super) fn write_mark(mark: Option<ShardMark>, term: &mut u64, to: &mut Vec<u8>) {
    let Some(ShardMark { at, offset, copy, pieces }) = mark else { return to.push(0) };
    let is_new = std::mem::replace(term, at.term) != at.term;
    let flag = |is_set, flag| if is_set { flag } else { 0 };
    to.push(
        BEGUN
            | flag(is_new, NEW_TERM)
            | flag(offset > 0, INSIDE)
            | flag(copy.is_some(), COPYING)
            | flag(pieces.is_some(), IN_PIECES),
    );
    let numbers = [is_new.then_some(at.term), Some(at.index), (offset > 0).then_some(offset.into())];
    numbers.into_iter().flatten().for_each(|number| push_varint(to, number));
    to.extend(copy.iter().flat_map(|hash| hash.0.to_le_bytes()));
    pieces
        .iter()
        .flat_map(|place| [place.version, place.elements, place.scan])
        .for_each(|number| push_varint(to, number));
}

/// Takes a mark from the front; `None` if it is malformed.
#[expect(clippy::option_option, reason = "a shard may have no mark")]
pub(super) fn read_mark(bytes: &mut &[u8], term: &mut u64) -> Option<Option<ShardMark>> {
    let flags = *bytes.split_off_first()?;
    if flags & BEGUN == 0 || flags >= 2 * IN_PIECES {
        return (flags == 0).then_some(None);
    }
    if flags & NEW_TERM != 0 {
        *term = take_varint(bytes)?;
    }
    let at = LogPosition { term: *term, index: take_varint(bytes)? };
    let offset = if flags & INSIDE != 0 { take_varint(bytes)?.try_into().ok()? } else { 0 };
    let copy = if flags & COPYING != 0 { Some(KeyHash(take_u64(bytes)?)) } else { None };
    let pieces = match flags & IN_PIECES {
        0 => None,
        _ => {
            Some(PiecePlace { version: take_varint(bytes)?, elements: take_varint(bytes)?, scan: take_varint(bytes)? })
        }
    };
    Some(Some(ShardMark { at, offset, copy, pieces }))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn mark(term: u64, index: u64, offset: u32, copy: Option<u64>) -> Option<ShardMark> {
        Some(ShardMark { at: LogPosition { term, index }, offset, copy: copy.map(KeyHash), pieces: None })
    }

    fn sample() -> ChangeCursor {
        let mut marks = vec![mark(3, 300, 0, None), mark(3, 1, 77, Some(9)), None, mark(u64::MAX, 0, 0, None)];
        marks.resize(32, None);
        ChangeCursor(FeedPlace::Within { source: 7, marks })
    }

    #[test]
    fn the_text_of_a_cursor_stays_as_it_is() {
        let text = "AQcAAAAAAAAAAwOsAg0BTQkAAAAAAAAAAAP___________8BAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAxY3Xl";
        assert_eq!(sample().to_string(), text);
        assert_eq!(format!("{text}\n").parse(), Ok(sample()), "as read from a file");
    }

    #[test]
    fn a_cursor_that_is_cut_or_changed_is_refused() {
        let text = sample().to_string().into_bytes();
        for at in 0..text.len() {
            let mut changed = text.clone();
            changed[at] = if text[at] == b'x' { b'y' } else { b'x' };
            assert_eq!([&text[..at], &changed].map(ChangeCursor::parse), [Err(NO_CURSOR), Err(NO_CURSOR)], "{at}");
        }
    }

    proptest! {
        #[test]
        fn every_cursor_is_read_as_it_was_written(
            marks in prop::collection::vec(any::<Option<(u64, u64, u32, Option<u64>)>>(), 32),
        ) {
            let marks =
                marks.into_iter().map(|it| it.and_then(|(term, index, offset, copy)| mark(term, index, offset, copy)));
            let cursor = ChangeCursor(FeedPlace::Within { source: 1, marks: marks.collect() });
            prop_assert_eq!(cursor.to_string().parse(), Ok(cursor));
        }

        #[test]
        fn any_bytes_with_a_right_check_are_read_or_refused(mut bytes in prop::collection::vec(0u8..20, 0..200)) {
            bytes.insert(0, FORMAT);
            bytes.extend(check(&bytes));
            if let Some(FeedPlace::Within { marks, .. }) = decode(BASE64URL_NOPAD.encode(&bytes).as_bytes()) {
                prop_assert!(marks.len().is_power_of_two());
            }
        }
    }
}
