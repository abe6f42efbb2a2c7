//! The name of a script: the SHA-1 of its source.

use std::fmt;

use bstr::ByteSlice;
use sha1::{Digest, Sha1};

/// The SHA-1 of a source, shebang included. It prints as 40 hexadecimal digits in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScriptHash([u8; 40]);

impl ScriptHash {
    /// Hashes a source.
    pub fn of(source: &[u8]) -> Self {
        let digest = Sha1::digest(source);
        Self(std::array::from_fn(|at| b"0123456789abcdef"[usize::from((digest[at / 2] >> (4 - at % 2 * 4)) & 15)]))
    }

    /// The digits.
    pub fn to_bytes(self) -> [u8; 40] {
        self.0
    }

    /// Reads 40 hexadecimal digits in any case.
    pub fn parse(hex: &[u8]) -> Option<Self> {
        let mut digits = <[u8; 40]>::try_from(hex).ok()?;
        digits.make_ascii_lowercase();
        // Without an early exit all digits are checked at once.
        digits.iter().fold(true, |all, digit| all & digit.is_ascii_hexdigit()).then_some(Self(digits))
    }
}

impl fmt::Display for ScriptHash {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.as_bstr().fmt(to)
    }
}
