//! The lines of `MONITOR`. They hide passwords as the slow log does.

use std::fmt::Display;

use gridkv_engine::database::Database;

use super::CoreMessages;
use super::topics::TopicKind;
use crate::metrics::slowlog;

/// A line shows no further bytes of arguments from this length on.
const LONGEST_LINE: usize = 64 << 10;

impl CoreMessages {
    /// Whether any client of the node has sent `MONITOR`.
    #[inline]
    pub(crate) fn is_monitored(&self) -> bool {
        !self.topics().of_kind(TopicKind::Monitor).is_empty()
    }

    /// Shows a command, which has inner keys.
    pub(crate) fn show_to_monitors(&mut self, unix_us: u64, database: Database, from: &dyn Display, args: &[&[u8]]) {
        let (seconds, micros) = (unix_us / 1_000_000, unix_us % 1_000_000);
        let mut line = format!("+{seconds}.{micros:06} [{} {from}]", database.index()).into_bytes();
        let args = slowlog::as_sent(args);
        let is_secret = slowlog::secrets(&args);
        for (at, arg) in args.iter().enumerate() {
            let arg = if is_secret(at) { &b"(redacted)"[..] } else { arg };
            let room = LONGEST_LINE.saturating_sub(line.len());
            line.extend_from_slice(b" \"");
            for &byte in &arg[..arg.len().min(room)] {
                match byte {
                    b'\'' => line.push(byte),
                    _ => line.extend(byte.escape_ascii()),
                }
            }
            line.push(b'"');
            if arg.len() >= room {
                line.extend_from_slice(b" \"...\"");
                break;
            }
        }
        line.extend_from_slice(b"\r\n");
        self.offer(TopicKind::Monitor, b"", &line);
    }
}
