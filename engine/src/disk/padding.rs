//! Padding: bytes that a log writes behind its last frame, so that its next syncs are cheap.
//!
//! ```text
//!   head │ frame │ frame │ ~~~~~~~~~~~~~~~~~~~~~~ │ space that is only allocated (`space.rs`)
//!                        end of the log           length of the file
//! ```
//!
//! A sync of a file that has grown must also write the file's length, and on most file systems commit their journal. A
//! sync of blocks that were written before need not. That pays while a sync has few bytes, because each byte is written
//! twice. A log that ends gives its padding back, so only the logs of a running or killed node have any.
//!
//! Padding behind the last frame is no torn end. Its byte is neither 0 nor 255, which a failing disk returns.
//!
//! Not here: when a log is synced (`writers.rs`), and torn ends (`read.rs`).

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use super::device;
use crate::system;

const PADDING: u8 = b'~';
/// Padding pays while syncs have at most so many bytes on average.
const SHORT_SYNC: u64 = 8 << 10;
/// The most padding behind a log. A shorter log gets its own length.
const MOST_BYTES: u64 = 256 << 10;
/// Bytes of one write. The kernel may cache them as one unit, all of which each later frame makes dirty.
const AT_ONCE: u64 = 16 << 10;

/// The padding of one file.
#[derive(Debug, Default)]
pub(super) struct LogPadding {
    /// No padding lies beyond this offset.
    upto: u64,
    /// The moving average of the bytes of a sync.
    usual_sync: u64,
    is_useless: bool,
}

impl LogPadding {
    /// Whether the file may be longer than its frames, which end at `end`.
    pub(super) fn is_beyond(&self, end: u64) -> bool {
        self.upto > end
    }

    /// A sync has had so many bytes. Adds padding if the next one would need more. The frames end at `end`, and the
    /// file has space up to `held`.
    pub(super) fn on_sync(&mut self, file: &File, bytes: u64, (end, held): (u64, u64)) {
        self.usual_sync = (7 * self.usual_sync + bytes) / 8;
        if self.usual_sync > SHORT_SYNC || self.upto > end + 2 * self.usual_sync || self.is_useless {
            return;
        }
        self.is_useless = self.upto == 0 && !system::writes_in_place(file);
        let (mut from, until) = (self.upto.max(end), (end + end.min(MOST_BYTES)).next_multiple_of(AT_ONCE));
        while from < until && until <= held && !self.is_useless {
            self.upto = (from + 1).next_multiple_of(AT_ONCE);
            let padding = &[PADDING; AT_ONCE as usize][..(self.upto - from) as usize];
            // If the disk has failed, the next frame or sync reports that.
            self.is_useless = device::write_at(file, padding, from).is_err();
            from = self.upto;
        }
    }
}

/// Where a file of length `len` ends without its padding; at least at `least`.
pub(super) fn unpadded_length(file: &File, least: u64, mut len: u64) -> io::Result<u64> {
    let mut window = vec![0; AT_ONCE as usize];
    while len > least {
        let from = len.saturating_sub(AT_ONCE).max(least);
        let bytes = &mut window[..(len - from) as usize];
        file.read_exact_at(bytes, from)?;
        if let Some(last) = bytes.iter().rposition(|byte| *byte != PADDING) {
            return Ok(from + last as u64 + 1);
        }
        len = from;
    }
    Ok(least)
}
