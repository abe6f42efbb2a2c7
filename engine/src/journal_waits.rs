//! Which frames of a journal the output of its core must wait for.
//!
//! That is usually all of them. But a replica writes a record *ahead*, before it may tell anybody about it, and writes
//! it *again* when it applies it. Output that shows the record waits for the first of these frames only.
//!
//! ```text
//!   frames    ── ahead: record 7 ── ahead: record 8 ── again: record 7 ──▶
//!                       ▲ the receipt for record 7 waits for this frame, and for no later one
//! ```
//!
//! Not here: the bytes of frames (`journal.rs`), and the output that waits (the driver).

use std::collections::VecDeque;

/// Names the frame that has a note which was written ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct FrameMark(u64);

/// Positions in the log of a journal, at the end of a turn.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct AwaitedEnds {
    /// The output of that turn waits for the log up to here.
    pub output: u64,
    /// Later output may wait for the log up to here, so its sync should begin now.
    pub soon: u64,
}

#[derive(Debug, Default)]
pub(crate) struct JournalWaits {
    /// The mark of the next frame, and how many of its bytes are written ahead or again.
    next: FrameMark,
    unawaited_bytes: usize,
    has_ahead: bool,
    /// The frames written ahead that no output has waited for, each with its end.
    ahead: VecDeque<(FrameMark, u64)>,
    /// The last of them that the output of this turn needs.
    needed: Option<FrameMark>,
    /// The length of the log after the last turn.
    length: u64,
    ends: AwaitedEnds,
}

impl JournalWaits {
    pub(crate) fn on_ahead(&mut self, bytes: usize) -> FrameMark {
        (self.unawaited_bytes, self.has_ahead) = (self.unawaited_bytes + bytes, true);
        self.next
    }

    pub(crate) fn on_again(&mut self, bytes: usize) {
        self.unawaited_bytes += bytes;
    }

    pub(crate) fn need(&mut self, mark: FrameMark) {
        self.needed = self.needed.max(Some(mark));
    }

    /// Ends a turn, whose last frame has so many bytes of records. The log has that `length` so far. `append` is told
    /// whether output will wait for the frame, and returns the new length.
    #[inline]
    pub(crate) fn end_turn(&mut self, length: u64, bytes: usize, append: impl FnOnce(bool) -> u64) -> AwaitedEnds {
        // A frame that the log has got within the turn may have any change.
        let is_awaited = bytes > std::mem::take(&mut self.unawaited_bytes) || length != self.length;
        let has_ahead = std::mem::take(&mut self.has_ahead);
        self.length = if bytes > 0 { append(is_awaited || has_ahead) } else { length };
        if is_awaited {
            self.ends = AwaitedEnds { output: self.length, soon: self.length };
            self.ahead.clear();
        } else if has_ahead {
            self.ends.soon = self.length;
            self.ahead.push_back((self.next, self.length));
        }
        self.next.0 += u64::from(has_ahead);
        if let Some(needed) = self.needed.take() {
            while let Some((_, end)) = self.ahead.pop_front_if(|(mark, _)| *mark <= needed) {
                self.ends.output = end;
            }
        }
        self.ends
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Ends a turn with so many bytes. Returns the two ends, and whether a sync was asked for.
    fn end_turn(waits: &mut JournalWaits, bytes: usize) -> (u64, u64, bool) {
        let (length, mut syncs) = (waits.length, false);
        let ends = waits.end_turn(length, bytes, |is_awaited| {
            syncs = is_awaited;
            length + bytes as u64
        });
        (ends.output, ends.soon, syncs)
    }

    #[test]
    fn output_waits_for_the_frame_that_was_written_ahead_and_for_no_later_one() {
        let waits = &mut JournalWaits::default();
        let first = waits.on_ahead(10);
        assert_eq!(end_turn(waits, 10), (0, 10, true));
        let second = waits.on_ahead(10);
        assert_eq!(end_turn(waits, 10), (0, 20, true));
        for mark in [first, second] {
            waits.need(mark);
            waits.on_again(5);
            assert_eq!(end_turn(waits, 5), (if mark == first { 10 } else { 20 }, 20, false));
        }
        let of_this_turn = waits.on_ahead(10);
        waits.need(of_this_turn);
        assert_eq!(end_turn(waits, 10), (40, 40, true));
    }

    #[test]
    fn output_waits_for_any_other_byte_and_all_before_it() {
        let waits = &mut JournalWaits::default();
        let mark = waits.on_ahead(10);
        end_turn(waits, 10);
        waits.on_again(5);
        assert_eq!(end_turn(waits, 6), (16, 16, true));
        waits.need(mark);
        assert_eq!(end_turn(waits, 0), (16, 16, false));
        // The journal has spilled a frame, so its count of bytes says nothing.
        waits.on_again(5);
        assert_eq!(waits.end_turn(100, 5, |_| 105), AwaitedEnds { output: 105, soon: 105 });
    }
}
