//! Splits a replication stream or an append-only file into commands, and holds a transaction back until it is whole.
//!
//! The other server has accepted these commands, so the limits on our clients do not apply. A word that is too long to
//! be of use is cut off while it arrives. All input is consumed: the caller keeps nothing between two calls.
//!
//! Not here: what a command means (`meaning`).

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::rdb::LONGEST_LIBRARY;
use gridkv_engine::record::MAX_KEY_LEN;

/// Most bytes that are held, unless the caller wants longer transactions whole. Few servers take a request of 1 GiB.
const MOST_HELD: usize = 3 << 30;
/// Longest line with a length or a remark.
const LONGEST_LINE: usize = 1024;
/// Bytes of a payload of `RESTORE` around its value.
const AROUND_PAYLOAD: usize = 64;
/// Memory that is kept for the next commands.
const KEPT: usize = 1 << 20;

/// Bytes that no server writes. Nothing behind them can be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bytes that are no command: {0}")]
pub struct SplitError(&'static str);

/// What the next bytes are.
#[derive(Clone, Copy, Debug, Default)]
enum Awaited {
    /// The line that begins a command or a word.
    #[default]
    Line,
    /// So many bytes of a word, of which the first `kept` are kept.
    Word { missing: u64, kept: usize },
    /// The rest of the line end behind a word.
    End(&'static [u8]),
}

/// Collects a **batch**: one command, or all commands of a transaction.
#[derive(Debug, Default)]
pub struct CommandSplitter {
    /// A word is cut off at this length, which no key and no value has that can be stored.
    longest_word: usize,
    /// A transaction of more bytes is passed on in parts.
    longest_transaction: usize,
    awaited: Awaited,
    line: Vec<u8>,
    /// Words that the present command still lacks.
    missing_words: u64,
    /// The words of the batch end to end, where each ends, and with which word each command ends.
    bytes: Vec<u8>,
    word_ends: Vec<usize>,
    command_ends: Vec<usize>,
    /// Bytes of input that the batch has taken.
    taken: u64,
    is_in_transaction: bool,
    is_whole: bool,
}

impl CommandSplitter {
    /// For a node that takes values of up to `max_value` bytes.
    pub fn new(max_value: usize, longest_transaction: usize) -> CommandSplitter {
        CommandSplitter { longest_word: longest_word(max_value), longest_transaction, ..CommandSplitter::default() }
    }

    /// Sets the longest value of the next batch.
    pub fn set_max_value(&mut self, bytes: usize) {
        self.longest_word = longest_word(bytes);
    }

    /// Takes bytes from the beginning of `input` until a batch is whole, and returns whether one is.
    ///
    /// # Errors
    /// [`SplitError`]. The splitter must not be used afterwards.
    pub fn take(&mut self, input: &mut &[u8]) -> Result<bool, SplitError> {
        if self.is_whole {
            self.forget_batch();
        }
        while !input.is_empty() && !self.is_whole {
            let (used, rest) = input.split_at(self.step(input)?);
            self.taken += used.len() as u64;
            *input = rest;
            if self.held() > MOST_HELD.max(self.longest_transaction) {
                return Err(SplitError("a command has more than 3 GiB"));
            }
        }
        Ok(self.is_whole)
    }

    /// The commands of the batch. Each has at least its name. An empty line or a remark is a batch without any.
    pub fn commands(&self) -> impl Iterator<Item = Vec<&[u8]>> {
        (0..self.command_ends.len()).map(|nth| {
            let first = nth.checked_sub(1).map_or(0, |before| self.command_ends[before]);
            (first..self.command_ends[nth]).map(|word| self.word(word)).collect()
        })
    }

    /// Bytes of input that belong to the batch, whole or not.
    pub fn taken(&self) -> u64 {
        self.taken
    }

    fn word(&self, nth: usize) -> &[u8] {
        &self.bytes[nth.checked_sub(1).map_or(0, |before| self.word_ends[before])..self.word_ends[nth]]
    }

    fn held(&self) -> usize {
        self.bytes.len() + (self.word_ends.len() + self.command_ends.len()) * size_of::<usize>()
    }

    fn forget_batch(&mut self) {
        if self.held() > KEPT {
            (self.bytes, self.word_ends, self.command_ends) = Default::default();
        }
        self.bytes.clear();
        self.word_ends.clear();
        self.command_ends.clear();
        (self.taken, self.is_whole) = (0, false);
    }

    /// Reads the first bytes of `input`, which is not empty, and returns how many.
    fn step(&mut self, input: &[u8]) -> Result<usize, SplitError> {
        match self.awaited {
            Awaited::Line => {
                let end = memchr::memchr(b'\n', input);
                let len = end.map_or(input.len(), |end| end + 1);
                if self.line.len() + len > LONGEST_LINE {
                    return Err(SplitError("a line does not end"));
                }
                self.line.extend_from_slice(&input[..len]);
                if end.is_some() {
                    self.on_line()?;
                    self.line.clear();
                } else if !matches!(self.line[0], b'*' | b'$' | b'#' | b'\r') {
                    return Err(SplitError("a line does not begin with `*` or `$`"));
                }
                Ok(len)
            }
            Awaited::Word { missing, kept } => {
                let len = missing.min(input.len() as u64) as usize;
                self.bytes.extend_from_slice(&input[..len.min(kept)]);
                self.awaited = match missing - len as u64 {
                    0 => Awaited::End(b"\r\n"),
                    missing => Awaited::Word { missing, kept: kept.saturating_sub(len) },
                };
                Ok(len)
            }
            Awaited::End(end) => {
                let len = end.len().min(input.len());
                if input[..len] != end[..len] {
                    return Err(SplitError("a word is longer than it said"));
                }
                self.awaited = Awaited::End(&end[len..]);
                if len == end.len() {
                    self.on_word();
                }
                Ok(len)
            }
        }
    }

    fn on_line(&mut self) -> Result<(), SplitError> {
        let length = |digits: &[u8]| {
            let number = digits.strip_suffix(b"\r\n").and_then(parse_i64);
            number.and_then(|number| u64::try_from(number).ok()).ok_or(SplitError("a length is no number"))
        };
        match (&self.line[..], self.missing_words) {
            ([b'$', digits @ ..], 1..) => {
                self.awaited = Awaited::Word { missing: length(digits)?, kept: self.kept_of_next_word() };
                return Ok(());
            }
            ([b'*', digits @ ..], 0) => self.missing_words = length(digits)?,
            // A sign of life, or a remark such as the time.
            ([b'\n'] | [b'\r', b'\n'] | [b'#', ..], 0) => {}
            _ => return Err(SplitError("a line does not begin with `*` or `$`")),
        }
        self.is_whole = self.missing_words == 0 && !self.is_in_transaction;
        Ok(())
    }

    /// Libraries of functions are no values. One that is cut off is longer than any node takes.
    fn kept_of_next_word(&self) -> usize {
        let name = self.command_ends.last().copied().unwrap_or(0);
        let has_libraries = name < self.word_ends.len() && self.word(name).eq_ignore_ascii_case(b"function");
        self.longest_word.max(if has_libraries { LONGEST_LIBRARY } else { 0 })
    }

    fn on_word(&mut self) {
        self.word_ends.push(self.bytes.len());
        self.awaited = Awaited::Line;
        self.missing_words -= 1;
        if self.missing_words > 0 {
            return;
        }
        let name = self.word(self.command_ends.last().copied().unwrap_or(0));
        let is = |expected: &[u8]| name.eq_ignore_ascii_case(expected);
        self.is_in_transaction = is(b"multi") || self.is_in_transaction && !is(b"exec");
        self.command_ends.push(self.word_ends.len());
        self.is_whole = !self.is_in_transaction || self.held() > self.longest_transaction;
    }
}

fn longest_word(max_value: usize) -> usize {
    max_value.max(MAX_KEY_LEN).saturating_add(AROUND_PAYLOAD)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::resp::encode_command;

    /// The whole batches in `input`, which arrives in pieces, with their lengths.
    fn batches(splitter: &mut CommandSplitter, input: &[u8], piece: usize) -> Vec<(Vec<Vec<Vec<u8>>>, u64)> {
        let mut found = Vec::new();
        for mut piece in input.chunks(piece) {
            while splitter.take(&mut piece).unwrap() {
                let commands = splitter.commands().map(|words| words.into_iter().map(<[u8]>::to_vec).collect());
                found.push((commands.collect(), splitter.taken()));
            }
        }
        found
    }

    #[test]
    fn a_transaction_is_held_until_it_is_whole_or_too_long() {
        let begun = [encode_command(&["multi"]), b"#TS:1\r\n".to_vec(), encode_command(&["INCR", "a"])].concat();
        let mut splitter = CommandSplitter::new(100, 100);
        assert_eq!(batches(&mut splitter, &[b"\n", &begun[..]].concat(), 9), [(vec![], 1)]);
        assert_eq!(splitter.taken(), begun.len() as u64);
        assert_eq!(batches(&mut splitter, &encode_command(&["EXEC"]), 9)[0].0.len(), 3);
        let long = [begun, encode_command(&["SET", "a", &"v".repeat(100)])].concat();
        assert_eq!(batches(&mut splitter, &long, 9)[0].0.len(), 3);
    }

    #[test]
    fn a_long_word_is_cut_off_and_stays_too_long() {
        let input = encode_command(&["SET", "k", &"v".repeat(200_000), "KEEPTTL"]);
        let [(commands, taken)] = &batches(&mut CommandSplitter::new(70_000, 0), &input, 999)[..] else { panic!() };
        assert_eq!(commands[0].iter().map(Vec::len).collect::<Vec<_>>(), [3, 1, 70_000 + AROUND_PAYLOAD, 7]);
        assert_eq!(*taken, input.len() as u64);
    }

    #[test]
    fn other_bytes_are_refused() {
        let endless = [b'#'; LONGEST_LINE + 1];
        for mut input in [&b"PING\r\n"[..], b"\0\0", b"*x\r\n", b"*1\r\n$-1\r\n", b"*1\r\n$1\r\nab\r\n", &endless] {
            assert!(CommandSplitter::new(9, 9).take(&mut input).is_err(), "{input:?}");
        }
    }

    proptest! {
        #[test]
        fn commands_come_back_however_they_arrive(
            commands in prop::collection::vec(prop::collection::vec("[\r\n*$#a1]{0,5}", 1..4), 0..9),
            piece in 1..40usize,
        ) {
            let input: Vec<u8> = commands.iter().flat_map(|words| encode_command(words)).collect();
            let expected = commands.iter().map(|words| {
                (vec![words.iter().map(|word| word.clone().into_bytes()).collect()], encode_command(words).len() as u64)
            });
            prop_assert_eq!(batches(&mut CommandSplitter::new(9, 9), &input, piece), expected.collect::<Vec<_>>());
        }
    }
}
