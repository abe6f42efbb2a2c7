//! The rows of an aggregation that a client has not read yet.
//!
//! They are packed into large blocks, so a cursor can be dropped anywhere without a pause.
//!
//! ```text
//!   row   = ROW bytes │ MAP pairs │ value …          each mark is a byte, and a number of 4 bytes follows it
//!   value = NULL 0  or  BULK length text  or  ARRAY items │ value …
//! ```

use std::collections::VecDeque;

use super::arguments::PagingOptions;
use super::shapes::{ShownRow, row_reply, rows_reply};
use crate::json_items::{append, copied};
use crate::{ReplyValue, SearchMeter};

/// A page ends at these bytes or rows, whatever its count is.
const PAGE_BYTES: usize = 4 << 20;
const PAGE_ROWS: usize = 16_384;
/// Blocks grow from the first size to the second, so that a short cursor is small. A longer text has its own.
const FIRST_BLOCK_BYTES: usize = 256;
const BLOCK_BYTES: usize = 64 << 10;

const ROW: u8 = 0;
const MAP: u8 = 1;
const ARRAY: u8 = 2;
const BULK: u8 = 3;
const NULL: u8 = 4;
const MARK_BYTES: usize = 5;

/// The rows of an aggregation that a client has not read yet. Later writes do not change them.
#[derive(Debug)]
pub struct AggregateCursor {
    /// A mark and its text lie in one block. No block is read to its end.
    blocks: VecDeque<Vec<u8>>,
    /// What is read of the first block.
    read: usize,
    /// The capacities of the blocks.
    bytes: usize,
    total: u64,
    paging: PagingOptions,
}

impl AggregateCursor {
    pub(super) fn new(total: u64, paging: PagingOptions) -> AggregateCursor {
        AggregateCursor { blocks: VecDeque::new(), read: 0, bytes: 0, total, paging }
    }

    /// Adds a row that takes so many bytes in a reply.
    pub(super) async fn push(&mut self, row: ShownRow, bytes: usize, meter: &mut SearchMeter) {
        self.push_mark(ROW, bytes, 0);
        self.push_mark(MAP, row.len(), 0);
        for value in row.into_iter().flat_map(<[ReplyValue; 2]>::from) {
            if let ReplyValue::Array(items) = value {
                self.push_mark(ARRAY, items.len(), 0);
                for item in items {
                    self.push_scalar(item, meter).await;
                }
            } else {
                self.push_scalar(value, meter).await;
            }
        }
        meter.spend(4).await;
    }

    async fn push_scalar(&mut self, value: ReplyValue, meter: &mut SearchMeter) {
        match value {
            ReplyValue::Bulk(text) => append(self.push_mark(BULK, text.len(), text.len()), &text, meter).await,
            ReplyValue::Null => _ = self.push_mark(NULL, 0, 0),
            _ => unreachable!("a row has only texts, nulls, and lists of them"),
        }
        meter.spend(4).await;
    }

    /// Returns its block, which has room for so many more bytes.
    fn push_mark(&mut self, mark: u8, number: usize, room: usize) -> &mut Vec<u8> {
        if self.blocks.back().is_none_or(|last| last.capacity() - last.len() < MARK_BYTES + room) {
            let block = Vec::with_capacity(self.bytes.clamp(FIRST_BLOCK_BYTES, BLOCK_BYTES).max(MARK_BYTES + room));
            self.bytes += block.capacity();
            self.blocks.push_back(block);
        }
        let block = self.blocks.back_mut().expect("there is a block with room");
        block.push(mark);
        block.extend_from_slice(&u32::try_from(number).expect("all rows together are bounded").to_le_bytes());
        block
    }

    /// The next mark with its number, and the text of a `BULK`.
    async fn take_mark(&mut self, meter: &mut SearchMeter) -> (u8, usize, ReplyValue) {
        let block = &self.blocks[0];
        let ([mark, number @ ..], rest) =
            block[self.read..].split_first_chunk::<MARK_BYTES>().expect("a row is written whole");
        let (mark, number) = (*mark, u32::from_le_bytes(*number) as usize);
        let text = (mark == BULK).then(|| &rest[..number]);
        let scalar = match text {
            Some(text) => ReplyValue::Bulk(copied(text, meter).await),
            None => ReplyValue::Null,
        };
        meter.spend(4).await;
        self.read += MARK_BYTES + text.map_or(0, <[u8]>::len);
        if self.read == block.len() {
            (self.read, self.bytes) = (0, self.bytes - block.capacity());
            self.blocks.pop_front();
        }
        (mark, number, scalar)
    }

    async fn take_value(&mut self, meter: &mut SearchMeter) -> ReplyValue {
        let (mark, count, scalar) = self.take_mark(meter).await;
        if mark != ARRAY {
            return scalar;
        }
        let mut items = Vec::with_capacity(count);
        for _ in 0..count {
            items.push(self.take_mark(meter).await.2);
        }
        ReplyValue::Array(items)
    }

    /// The whole reply of `FT.AGGREGATE … WITHCURSOR` or `FT.CURSOR READ`: the next rows and `id`, or 0 after the last
    /// row. A `count` above 0 replaces the former one, also for later pages. A page that would be large has fewer.
    ///
    /// If the future is dropped before its end, the cursor is of no further use.
    pub async fn next_page(
        &mut self,
        count: Option<usize>,
        id: u64,
        is_resp3: bool,
        meter: &mut SearchMeter,
    ) -> ReplyValue {
        self.paging.rows = count.filter(|&count| count > 0).unwrap_or(self.paging.rows);
        let (mut rows, mut page_bytes) = (Vec::new(), 0);
        while rows.len() < self.paging.rows.min(PAGE_ROWS) && page_bytes < PAGE_BYTES && !self.is_done() {
            page_bytes += self.take_mark(meter).await.1;
            let pairs = self.take_mark(meter).await.1;
            let mut row = Vec::with_capacity(pairs);
            for _ in 0..pairs {
                row.push((self.take_value(meter).await, self.take_value(meter).await));
            }
            rows.push(row_reply(row, is_resp3));
        }
        let id = if self.is_done() { 0 } else { id as i64 };
        ReplyValue::Array(vec![rows_reply(rows, self.total, is_resp3), ReplyValue::Integer(id)])
    }

    /// As [`AggregateCursor::next_page`], without a pause. A row with a long list may hold the thread.
    #[cfg(test)]
    pub(crate) fn page(&mut self, count: Option<usize>, id: u64, is_resp3: bool) -> ReplyValue {
        crate::without_pause(self.next_page(count, id, is_resp3, &mut SearchMeter::default()))
    }

    /// Whether all rows have been read.
    pub fn is_done(&self) -> bool {
        self.blocks.is_empty()
    }

    /// How long it must be kept after a page.
    pub fn max_idle_ms(&self) -> u64 {
        self.paging.max_idle_ms
    }

    /// About what it has not given out yet. It shrinks with each page.
    pub fn memory_bytes(&self) -> usize {
        size_of::<AggregateCursor>() + self.blocks.capacity() * size_of::<Vec<u8>>() + self.bytes - self.read
    }
}
