//! The requests of the callers, drawn ahead, so that choosing one takes a load and a few multiplications.
//!
//! ```text
//!   key     user:key pacdaaaa                 the key's number, a letter for each four bits
//!   value   pacdaaaa 8 bytes vvvvvv…          the same letters, and the position of the request that wrote it
//! ```
//!
//! All loops take blocks from one sequence, and each run goes on where the last one stopped. So a slow or short run
//! uses other keys than the run before it, and no cache sees fewer keys than the case names.

use std::sync::atomic::{AtomicU64, Ordering};

use rand::seq::SliceRandom;

use crate::load::distribution::{KeyDistribution, Zipf};
use crate::load::random::{reduce, scatter, seeded};
use crate::measure::embed::stage::Key;

/// Requests that a loop takes at once. A task yields after each block.
const BLOCK: usize = 256;
/// With this many draws, the rarest of 10 000 zipf keys occurs about ten times.
const LEAST_DRAWS: usize = 1 << 20;
/// Bytes of a value that name its key and its write.
pub(super) const LEAST_VALUE: usize = 16;
const SEED: u64 = 7;

/// A sequence of key numbers, and how far the loops have come.
pub(super) struct KeyDraws {
    numbers: Vec<u32>,
    taken: TakenDraws,
}

/// Has its cache lines to itself: all loops write it.
#[repr(align(128))]
struct TakenDraws(AtomicU64);

impl KeyDraws {
    /// At least two draws per key. Uniform keys all occur equally often.
    pub(super) fn new(keys: u32, distribution: KeyDistribution) -> KeyDraws {
        let length = keys as usize * LEAST_DRAWS.div_ceil(keys as usize).max(2);
        let random = &mut seeded(SEED, 0);
        let mut shuffled = |length: usize| {
            let mut numbers: Vec<u32> = (0..keys).cycle().take(length).collect();
            numbers.shuffle(random);
            numbers
        };
        let numbers = match distribution {
            KeyDistribution::Zipf(skew) => {
                // A permutation, not a hash: a hash would give some ranks the same key, and leave a third unused.
                let by_rank = shuffled(keys as usize);
                let zipf = Zipf::new(keys.into(), skew);
                (0..length).map(|_| by_rank[zipf.rank(random) as usize]).collect()
            }
            _ => shuffled(length),
        };
        KeyDraws { numbers, taken: TakenDraws(AtomicU64::new(0)) }
    }

    /// The position of the next block, and its keys.
    #[inline]
    pub(super) fn take(&self) -> (u64, &[u32]) {
        let position = self.taken.0.fetch_add(BLOCK as u64, Ordering::Relaxed);
        let from = (position % self.numbers.len().next_multiple_of(BLOCK) as u64) as usize;
        (position, &self.numbers[from..(from + BLOCK).min(self.numbers.len())])
    }

    /// Requests that loops have taken so far.
    pub(super) fn taken(&self) -> u64 {
        self.taken.0.load(Ordering::Relaxed)
    }
}

/// Whether the request at this position is one of the `percent` that write.
#[inline]
pub(super) fn is_write(position: u64, percent: u8) -> bool {
    percent > 0 && reduce(scatter(position), 100) < u64::from(percent)
}

#[inline]
pub(super) fn key(number: u32) -> Key {
    let mut letters = u64::from(number);
    letters = (letters | (letters << 16)) & 0x0000_ffff_0000_ffff;
    letters = (letters | (letters << 8)) & 0x00ff_00ff_00ff_00ff;
    letters = (letters | (letters << 4)) & 0x0f0f_0f0f_0f0f_0f0f;
    let mut key = *b"user:key--------";
    key[8..].copy_from_slice(&(letters + u64::from_le_bytes(*b"aaaaaaaa")).to_le_bytes());
    key
}

/// Makes `value` one of this key, and different from that of any other position.
#[inline]
pub(super) fn stamp(value: &mut [u8], key: &Key, position: u64) {
    value[..8].copy_from_slice(&key[8..]);
    value[8..LEAST_VALUE].copy_from_slice(&position.to_le_bytes());
}

/// Whether `value` has `size` bytes and was written for this key.
#[inline]
pub(super) fn belongs(value: &[u8], key: &Key, size: usize) -> bool {
    value.len() == size && value[..8] == key[8..]
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn one_pass_over_the_draws_uses_every_key() {
        for distribution in [KeyDistribution::Uniform, KeyDistribution::Zipf(0.99)] {
            let (draws, mut uses) = (KeyDraws::new(1001, distribution), vec![0; 1001]);
            while draws.taken() < draws.numbers.len() as u64 {
                draws.take().1.iter().for_each(|&number| uses[number as usize] += 1);
            }
            let (least, most) = (*uses.iter().min().unwrap(), *uses.iter().max().unwrap());
            assert!(least > 0);
            assert!(if distribution == KeyDistribution::Uniform { most == least } else { most > 500 * least });
            assert_eq!(draws.take().1, &draws.numbers[..BLOCK]);
        }
    }

    #[test]
    fn writes_have_their_share() {
        let writes = |percent| (0..100_000).filter(|&position| is_write(position, percent)).count();
        assert_eq!((writes(0), writes(100)), (0, 100_000));
        assert!((4700..5300).contains(&writes(5)));
    }

    #[test]
    fn a_value_belongs_to_one_key() {
        let keys: BTreeSet<Key> = (0..32).map(|bit| key(1 << bit)).collect();
        assert_eq!((keys.len(), &key(0x320f)), (32, b"user:keypacdaaaa"));
        let mut value = [0; 20];
        stamp(&mut value, &key(1), 9);
        assert!(belongs(&value, &key(1), 20) && !belongs(&value, &key(2), 20) && !belongs(&value, &key(1), 21));
    }
}
