//! A summary of a shard in 136 bytes, for comparing replicas without sending data.
//!
//! Each entry adds a mixed word of its hash and version to one of sixteen leaves, chosen by the hash. Removing the
//! entry subtracts the same word. So the digest depends only on the contents, not on their history, and costs a
//! few instructions per write. The leaves that differ show which sixteenths of the shard differ. A version names
//! one write, so value and expiry are left out. So is the fact that an entry expired: each replica notices that at
//! its own time.
//!
//! It finds differences. It is no proof of equality against an attacker: sums of mixed words can be forged.

use crate::hash::KeyHash;
use crate::hlc::Version;

/// Leaves of a digest.
pub const LEAVES: usize = 16;

/// Sums over the entries of a shard, tombstones included.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest {
    /// Number of entries.
    pub count: u64,
    /// One sum per sixteenth of the shard.
    pub leaves: [u64; LEAVES],
}

/// The leaf of a hash. The first `shard_bits` bits are the same for the whole shard.
#[inline]
fn leaf(hash: KeyHash, shard_bits: u32) -> usize {
    (hash.0 << shard_bits >> 60) as usize
}

#[inline]
fn word(hash: KeyHash, version: Version) -> u64 {
    // Two rounds of a 64-bit finalizer (MurmurHash3's constants) over hash and version.
    let mut x = hash.0 ^ version.hlc.0.rotate_left(32) ^ u64::from(version.node) << 17;
    x = (x ^ x >> 33).wrapping_mul(0xff51_afd7_ed55_8ccd);
    x = (x ^ x >> 33).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    x ^ x >> 33
}

impl Digest {
    /// The sum that has the entries of a hash.
    #[inline]
    pub(crate) fn leaf_of(&self, hash: KeyHash, shard_bits: u32) -> &u64 {
        &self.leaves[leaf(hash, shard_bits)]
    }

    /// Adds an entry.
    #[inline]
    pub fn add(&mut self, hash: KeyHash, version: Version, shard_bits: u32) {
        self.count += 1;
        let leaf = &mut self.leaves[leaf(hash, shard_bits)];
        *leaf = leaf.wrapping_add(word(hash, version));
    }

    /// Removes an entry.
    #[inline]
    pub fn remove(&mut self, hash: KeyHash, version: Version, shard_bits: u32) {
        self.count -= 1;
        let leaf = &mut self.leaves[leaf(hash, shard_bits)];
        *leaf = leaf.wrapping_sub(word(hash, version));
    }

    /// Replaces the version of an entry.
    #[inline(always)]
    pub fn replace(&mut self, hash: KeyHash, old: Version, new: Version, shard_bits: u32) {
        let leaf = &mut self.leaves[leaf(hash, shard_bits)];
        *leaf = leaf.wrapping_sub(word(hash, old)).wrapping_add(word(hash, new));
    }
}
