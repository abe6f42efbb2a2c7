//! Counts the errors whose code is not one of [`ERROR_KINDS`](super::ERROR_KINDS), for `INFO errorstats`.
//!
//! A script may invent any code, so their number and their length have Valkey's bounds. The metrics page has only
//! their sum.

use std::collections::BTreeMap;

const MOST_CODES: usize = 128;
/// A longer first word is no code.
pub(super) const LONGEST_CODE: usize = 30;
/// Counts the errors of all further codes.
const OVERFLOW: &[u8] = b"ERRORSTATS_OVERFLOW";

#[derive(Clone, Debug, Default)]
pub(super) struct ErrorCodes(BTreeMap<Vec<u8>, u64>);

impl ErrorCodes {
    pub(super) fn count(&mut self, code: &[u8], errors: i64) {
        // These bytes would break a line of `INFO`.
        let harmless = |&byte: &u8| if byte.is_ascii_control() || b"#:".contains(&byte) { b'_' } else { byte };
        let code: Vec<u8> = code.iter().map(harmless).collect();
        let codes = self.0.len() - usize::from(self.0.contains_key(OVERFLOW));
        let has_room = codes < MOST_CODES || self.0.contains_key(&code);
        let count = self.0.entry(if has_room { code } else { OVERFLOW.to_vec() }).or_default();
        *count = count.saturating_add_signed(errors);
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], u64)> {
        self.0.iter().map(|(code, errors)| (&code[..], *errors)).filter(|(_, errors)| *errors > 0)
    }
}
