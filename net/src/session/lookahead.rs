//! Prefetches the keys of a pipeline's next commands, so that their cache misses overlap, as those of GET and SET do.
//!
//! It is only a hint. So it skims, takes each first argument for a key, and stops at anything unusual.

use std::ops::Range;

use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;

use super::reads::uses_store_soon;
use super::{CoreFacts, KeyHints, OwnData, Session};

const COMMANDS: usize = 16;

/// Takes a line such as `$12`, of at most four digits.
#[inline(always)]
fn take_length(input: &mut &[u8], sign: u8) -> Option<usize> {
    let mut length = 0;
    input.split_off_first().filter(|first| **first == sign)?;
    for _ in 0..5 {
        match *input.split_off_first()? {
            b'\r' => return input.split_off_first().map(|_| length),
            digit => length = length * 10 + usize::from(digit & 15),
        }
    }
    None
}

/// Takes a command, and returns its first argument.
#[inline]
fn take_command<'a>(input: &mut &'a [u8]) -> Option<&'a [u8]> {
    let mut key: &[u8] = &[];
    for at in 0..take_length(input, b'*')? {
        let length = take_length(input, b'$')?;
        let word = input.split_off(..length + 2)?;
        key = if at == 1 { &word[..length] } else { key };
    }
    Some(key)
}

impl Session {
    /// Prefetches from a command of the input on, if others follow it. None is skimmed twice, however often it stalls.
    #[inline(always)]
    pub(super) fn look_ahead(
        &mut self,
        input: &[u8],
        command: Range<usize>,
        back: &(impl CoreFacts + OwnData + KeyHints),
    ) {
        let start = self.input.handled + command.start as u64;
        if command.end < input.len() && start >= self.input.skimmed && self.plain && uses_store_soon(back) {
            self.input.skimmed = start + prefetch_keys(&input[command.start..], self.client.database, back) as u64;
        }
    }
}

/// Returns the number of bytes that it has skimmed.
#[inline(never)]
fn prefetch_keys(input: &[u8], database: Database, back: &(impl CoreFacts + KeyHints)) -> usize {
    let (mut rest, mut hashes, mut count, mut last) = (input, [KeyHash::MIN; COMMANDS], 0, &[][..]);
    for at in 0..COMMANDS {
        let Some(key) = take_command(&mut rest) else { break };
        let is_repeated = std::mem::replace(&mut last, key) == key;
        if is_repeated && at == 1 {
            // Probably all have this key.
            return input.len();
        } else if is_repeated || key.is_empty() {
            continue;
        }
        hashes[count] = back.placement().keyspace().locate(&back.rules().inner(database, key));
        back.prefetch_place(hashes[count]);
        count += 1;
    }
    hashes[..count].iter().for_each(|hash| back.prefetch_entry(*hash));
    back.prefetch_collections(&hashes[..count]);
    input.len() - rest.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_the_key_of_a_whole_command_only() {
        let command = b"*3\r\n$4\r\nHGET\r\n$10\r\nuser:12345\r\n$0\r\n\r\n";
        assert_eq!(take_command(&mut &command[..]), Some(&b"user:12345"[..]));
        assert!((0..command.len()).all(|end| take_command(&mut &command[..end]).is_none()));
        assert_eq!(take_command(&mut &b"*1\r\n$99999999999999999999999\r\n"[..]), None);
    }
}
