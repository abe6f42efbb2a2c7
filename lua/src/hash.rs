//! The name of a script: the SHA-1 of its source.

use std::fmt;

use data_encoding::HEXLOWER_PERMISSIVE;
use sha1::{Digest, Sha1};

/// The SHA-1 of a source, shebang included. It prints as 40 hexadecimal digits in lower case.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ScriptHash([u8; 20]);

impl ScriptHash {
    /// Hashes a source.
    pub fn of(source: &[u8]) -> Self {
        Self(Sha1::digest(source).into())
    }

    /// Reads 40 hexadecimal digits in any case.
    pub fn parse(hex: &[u8]) -> Option<Self> {
        let mut bytes = [0; 20];
        (hex.len() == 40 && HEXLOWER_PERMISSIVE.decode_mut(hex, &mut bytes).is_ok()).then_some(Self(bytes))
    }
}

impl fmt::Display for ScriptHash {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        HEXLOWER_PERMISSIVE.encode_write(&self.0, to)
    }
}
