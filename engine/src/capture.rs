//! The *pages* in which a capture gives its keys, as bytes. They travel between nodes, and to `gridkv-node backup`.
//!
//! A capture is the keys of a node or a cluster as of one moment, read while writes go on.
//!
//! ```text
//!   page   item*
//!   item   flags:u8 │ length:u32 │ [hash:u64] │ a record, or a part of one
//! ```
//!
//! A [record](crate::rdb::KeyRecords) has a hash if the walk has met its key, and those hashes rise. One without a hash
//! comes out of turn, because a write was about to change its key. No other item lies between the parts of a record.
//!
//! Not here: making pages (`store/captures.rs`).

use crate::coding::{take_u32, take_u64};
use crate::hash::KeyHash;

const HAS_HASH: u8 = 1;
const UNFINISHED: u8 = 2;

/// A record, or a part of one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CaptureItem<'a> {
    /// The place of its key in the walk. Only the first part of a record may have one.
    pub hash: Option<KeyHash>,
    /// Its bytes.
    pub bytes: &'a [u8],
    /// Whether the next item continues it.
    pub is_unfinished: bool,
}

impl<'a> CaptureItem<'a> {
    /// Takes the next item of a page; `None` if it is malformed.
    pub fn take(page: &mut &'a [u8]) -> Option<CaptureItem<'a>> {
        let flags = *page.split_off_first().filter(|flags| **flags <= HAS_HASH | UNFINISHED)?;
        let len = take_u32(page)? as usize;
        let hash = if flags & HAS_HASH != 0 { Some(KeyHash(take_u64(page)?)) } else { None };
        Some(CaptureItem { hash, bytes: page.split_off(..len)?, is_unfinished: flags & UNFINISHED != 0 })
    }

    /// Appends an item whose bytes `write` appends. That returns whether its record ends with them.
    pub fn write(page: &mut Vec<u8>, hash: Option<KeyHash>, write: impl FnOnce(&mut Vec<u8>) -> bool) -> bool {
        let head = page.len();
        page.extend_from_slice(&[0; 5]);
        hash.into_iter().for_each(|hash| page.extend_from_slice(&hash.0.to_le_bytes()));
        let (start, is_last) = (page.len(), write(page));
        page[head] = if hash.is_some() { HAS_HASH } else { 0 } | if is_last { 0 } else { UNFINISHED };
        let len = (page.len() - start) as u32;
        page[head + 1..head + 5].copy_from_slice(&len.to_le_bytes());
        is_last
    }
}

/// What follows a page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaptureProgress {
    /// All that was asked for is given.
    Done,
    /// There is more.
    More,
    /// There is more. The store has other requests, so the page is short, and the next one should wait a little.
    Busy,
    /// There is more, when values have come from disk.
    Awaiting,
}

/// Why a capture has ended early. No key was changed, and a new capture may succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CaptureFault {
    /// This store has no such capture, or not of that shard.
    #[error("a shard has got another primary, or its node has restarted")]
    Gone,
    /// The store has as many captures as it allows.
    #[error("four other backups are being read")]
    TooMany,
    /// A whole shard was emptied before it was read.
    #[error("the keys were flushed or replaced meanwhile")]
    Cleared,
    /// The earlier values of changed keys take too much memory.
    #[error("keys change faster than they are read, and their earlier values have no more room")]
    Outrun,
    /// A value on disk cannot be read.
    #[error("{0}")]
    Unreadable(String),
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn items_are_read_as_they_were_written_and_no_cut_one_is() {
        let (mut page, hash) = (Vec::new(), Some(KeyHash(7)));
        for (hash, is_last) in [(hash, false), (None, true)] {
            CaptureItem::write(&mut page, hash, |to| {
                to.extend(b"ab");
                is_last
            });
        }
        assert_eq!(page, b"\x03\x02\0\0\0\x07\0\0\0\0\0\0\0ab\0\x02\0\0\0ab");
        let rest = &mut &page[..];
        assert_eq!(CaptureItem::take(rest), Some(CaptureItem { hash, bytes: b"ab", is_unfinished: true }));
        assert_eq!(CaptureItem::take(rest), Some(CaptureItem { hash: None, bytes: b"ab", is_unfinished: false }));
        assert!((0..15).all(|cut| CaptureItem::take(&mut &page[..cut]).is_none()));
    }
}
