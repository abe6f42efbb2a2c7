//! The lines of `MONITOR`. They hide passwords as the slow log does.

use std::fmt::Display;

use gridkv_engine::database::Database;
use gridkv_net::request::packed::{fields, joined};

use super::CoreMessages;
use super::topics::TopicKind;
use crate::metrics::slowlog;

/// A line shows no further bytes of arguments from this length on.
const LONGEST_LINE: usize = 64 << 10;
/// The most bytes of lines that wait for the end of one script or transaction.
const MOST_HELD_BYTES: usize = 1 << 20;

/// The lines about the commands of scripts. They wait until it is certain that the work does not run again.
#[derive(Debug, Default)]
pub(crate) struct ScriptLines {
    lines: Vec<Vec<u8>>,
    bytes: usize,
    dropped: u64,
    /// Whether the node of the script's client has asked for them.
    pub(crate) are_for_sender: bool,
}

impl ScriptLines {
    /// Adds a command as the script has sent it.
    #[cfg_attr(not(feature = "lua"), expect(dead_code))]
    pub(crate) fn add(&mut self, unix_us: u64, database: Database, args: &[&[u8]]) {
        if self.bytes >= MOST_HELD_BYTES {
            self.dropped += 1;
            return;
        }
        let line = line(unix_us, database, &"lua", args);
        self.bytes += line.len();
        self.lines.push(line);
    }

    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.lines.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// For another node: fields with the number of the dropped lines, and with each other line.
    pub(crate) fn to_bytes(&self) -> Vec<u8> {
        joined([&self.dropped.to_le_bytes()[..]].into_iter().chain(self.lines.iter().map(Vec::as_slice)))
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<ScriptLines> {
        let all = fields(bytes)?;
        let (dropped, lines) = all.split_first()?;
        let (dropped, lines) = (u64::from_le_bytes(*dropped.first_chunk()?), lines.iter().map(|line| line.to_vec()));
        Some(ScriptLines { lines: lines.collect(), bytes: bytes.len(), dropped, are_for_sender: false })
    }
}

impl CoreMessages {
    /// Whether any client of the node has sent `MONITOR`.
    #[inline]
    pub(crate) fn is_monitored(&self) -> bool {
        !self.topics().of_kind(TopicKind::Monitor).is_empty()
    }

    /// Shows a command, which has inner keys.
    pub(crate) fn show_to_monitors(&mut self, unix_us: u64, database: Database, from: &dyn Display, args: &[&[u8]]) {
        self.offer(TopicKind::Monitor, b"", &line(unix_us, database, from, &slowlog::as_sent(args)));
    }

    pub(crate) fn show_script_lines(&mut self, shown: &ScriptLines) {
        shown.lines.iter().for_each(|line| self.offer(TopicKind::Monitor, b"", line));
        self.dropped += shown.dropped;
    }
}

fn line(unix_us: u64, database: Database, from: &dyn Display, args: &[&[u8]]) -> Vec<u8> {
    let (seconds, micros) = (unix_us / 1_000_000, unix_us % 1_000_000);
    let mut line = format!("+{seconds}.{micros:06} [{} {from}]", database.index()).into_bytes();
    let is_secret = slowlog::secrets(args);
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
    line
}
