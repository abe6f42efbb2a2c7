//! How much one key of TLS 1.2 may seal.
//!
//! TLS 1.2 cannot change its keys, so a connection must end before they are worn out. The library ends it after 2^24
//! records with AES-GCM, as if each had 16 KiB. A busy client gets that many short replies within an hour.
//!
//! What wears a key is the number of blocks: with `s` of them an attacker tells the cipher from random bytes with an
//! advantage of about `s^2 / 2^129`. So the library's count is turned off, and [`KeyWear`] counts blocks. At its limit,
//! 4 PiB, the advantage is 2^-33. The connection then ends between two buffers of its owner, with a notice.
//!
//! Not here: TLS 1.3, whose keys are changed in time (`ring/records.rs`, and the library).

use std::sync::LazyLock;

use rustls::crypto::CipherSuiteCommon;
use rustls::crypto::ring::DEFAULT_CIPHER_SUITES;
use rustls::{SupportedCipherSuite, Tls12CipherSuite};

const MOST_BLOCKS: u64 = 1 << 48;
const BLOCK: usize = 16;

/// The same suite. If it is one of TLS 1.2, the library does not count its records.
pub(crate) fn lasting(suite: SupportedCipherSuite) -> SupportedCipherSuite {
    static LASTING: LazyLock<Vec<Tls12CipherSuite>> = LazyLock::new(|| {
        let copy = |suite: &SupportedCipherSuite| {
            let SupportedCipherSuite::Tls12(suite) = *suite else { return None };
            let common = CipherSuiteCommon { confidentiality_limit: u64::MAX, ..suite.common };
            Some(Tls12CipherSuite { common, ..*suite })
        };
        DEFAULT_CIPHER_SUITES.iter().filter_map(copy).collect()
    });
    LASTING.iter().find(|copy| copy.common.suite == suite.suite()).map_or(suite, SupportedCipherSuite::Tls12)
}

/// Blocks that a key has sealed, at most.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KeyWear(u64);

impl KeyWear {
    /// A key that may seal one more buffer.
    #[cfg(test)]
    pub(crate) const NEARLY_OUT: KeyWear = KeyWear(MOST_BLOCKS - 1);

    /// Counts a buffer, unless the key is worn out. Returns whether it may be sealed.
    pub(crate) fn admits(&mut self, bytes: usize) -> bool {
        let is_sound = self.0 < MOST_BLOCKS;
        // Each record of 16 KiB takes a block for its tag, and the last one a part of a block.
        self.0 += (bytes / BLOCK + bytes / (16 << 10) + 2) as u64;
        is_sound
    }
}
