//! The keys and values of a load: a number identifies a pair, and determines its key and its value.
//!
//! ```text
//!   key of 42, 16 bytes    k e y : 0 0 0 0 0 0 0 0 0 0 4 2
//!   value of 42            pool[scatter(42) % 64 Ki ..][.. its length]
//! ```
//!
//! Values are slices of one random pool, so writing one is a copy and checking one is a comparison. A value of
//! another key is detected (except 1 in 65536) at almost no cost.
//!
//! Invariant: a key has at least as many digits as the highest number needs. The command line refuses shorter
//! keys.

use rand::RngExt;

use crate::load::distribution::SizeDistribution;
use crate::load::random::{reduce, scatter, seeded};

const PREFIX: &[u8] = b"key:";
/// Most digits in a key.
const MAX_DIGITS: u32 = 16;
/// Number of positions in the pool where a value may start.
const STARTS: u64 = 1 << 16;

/// Generates the text of keys.
#[derive(Clone, Debug)]
pub(crate) struct KeyNames {
    sizes: SizeDistribution,
}

impl KeyNames {
    /// Refuses sizes that are too short for `count` different keys.
    pub(crate) fn new(sizes: SizeDistribution, count: u64) -> Result<KeyNames, String> {
        let digits = count.max(2).ilog10() + 1;
        if digits > MAX_DIGITS {
            return Err(format!("{count} keys are too many"));
        }
        if sizes.smallest() < digits {
            return Err(format!("keys of {} bytes are too short for {count} different keys", sizes.smallest()));
        }
        if sizes.largest() > 65_535 {
            return Err("keys are at most 65535 bytes long".into());
        }
        Ok(KeyNames { sizes })
    }

    #[inline]
    pub(crate) fn len(&self, key: u64) -> usize {
        self.sizes.of(key) as usize
    }

    /// The length of all keys, if it is the same.
    pub(crate) fn fixed_len(&self) -> Option<usize> {
        match self.sizes {
            SizeDistribution::Fixed(size) => Some(size as usize),
            _ => None,
        }
    }

    /// Writes the key into `text`, which must have the key's length.
    #[inline]
    pub(crate) fn write(&self, key: u64, text: &mut [u8]) {
        if text.len() == 16 {
            // The usual length: no loop, no division by a variable.
            text[..4].copy_from_slice(PREFIX);
            let low = eight_digits((key % 100_000_000) as u32).to_le_bytes();
            let high = eight_digits((key / 100_000_000 % 10_000) as u32).to_le_bytes();
            text[4..8].copy_from_slice(&high[4..]);
            text[8..].copy_from_slice(&low);
            return;
        }
        text.fill(b'0');
        if text.len() >= PREFIX.len() + MAX_DIGITS as usize {
            text[..PREFIX.len()].copy_from_slice(PREFIX);
        }
        let low = eight_digits((key % 100_000_000) as u32).to_le_bytes();
        let high = eight_digits((key / 100_000_000) as u32).to_le_bytes();
        let mut digits = [0; 16];
        digits[..8].copy_from_slice(&high);
        digits[8..].copy_from_slice(&low);
        let shown = text.len().min(16);
        let at = text.len() - shown;
        text[at..].copy_from_slice(&digits[16 - shown..]);
    }
}

/// Turns the text of a key into that of its counter, which has the same length and is never the key of a value.
#[inline]
pub(crate) fn make_counter(key: &mut [u8]) {
    // A key begins with `k` or a digit. These become `;`, and '`' to `i`.
    key[0] ^= 0x50;
}

/// Eight decimal digits of a number below 10^8 as text, the first one in the lowest byte. All eight are computed
/// at once, by splitting into halves, pairs and digits with multiplications.
#[inline]
fn eight_digits(number: u32) -> u64 {
    debug_assert!(number < 100_000_000);
    let halves = u64::from(number / 10_000) | u64::from(number % 10_000) << 32;
    let hundreds = ((halves * 10_486) >> 20) & 0x0000_007f_0000_007f;
    let pairs = hundreds | (halves - 100 * hundreds) << 16;
    let tens = ((pairs * 103) >> 10) & 0x000f_000f_000f_000f;
    let digits = tens | (pairs - 10 * tens) << 8;
    digits | 0x3030_3030_3030_3030
}

/// Generates the bytes of values.
#[derive(Clone, Debug)]
pub(crate) struct ValuePool {
    sizes: SizeDistribution,
    pool: Box<[u8]>,
}

impl ValuePool {
    pub(crate) fn new(sizes: SizeDistribution) -> ValuePool {
        let mut random = seeded(0x0067_7269_646b_7600, 0);
        let pool = (0..STARTS + u64::from(sizes.largest())).map(|_| random.random_range(b'!'..=b'~')).collect();
        ValuePool { sizes, pool }
    }

    /// The value of a key.
    #[inline]
    pub(crate) fn of(&self, key: u64) -> &[u8] {
        let start = reduce(scatter(key), STARTS) as usize;
        &self.pool[start..start + self.sizes.of(key) as usize]
    }

    /// The length of all values, if it is the same.
    pub(crate) fn fixed_len(&self) -> Option<usize> {
        match self.sizes {
            SizeDistribution::Fixed(size) => Some(size as usize),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(sizes: &str, key: u64) -> String {
        let keys = KeyNames::new(sizes.parse().unwrap(), key + 1).unwrap();
        let mut text = vec![0; keys.len(key)];
        keys.write(key, &mut text);
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn keys_are_their_number_in_digits() {
        assert_eq!(text("16", 42), "key:000000000042");
        assert_eq!(text("16", 123_456_789_012), "key:123456789012");
        assert_eq!(text("8", 1234), "00001234");
        assert_eq!(text("20", 987_654_321), "key:0000000987654321");
        assert_eq!(text("17", 9_876_543_210), "00000009876543210");
        assert_eq!(text("24", 1), "key:00000000000000000001");
        for key in [0, 9, 10, 99, 100, 9_999, 10_000, 99_999_999, 100_000_000] {
            assert_eq!(text("16", key), format!("key:{key:012}"));
        }
        let mut random = seeded(9, 9);
        for _ in 0..100_000 {
            let number = random.random_range(0..100_000_000);
            assert_eq!(eight_digits(number).to_le_bytes()[..], *format!("{number:08}").as_bytes());
        }
    }

    #[test]
    fn keys_too_short_to_differ_are_refused() {
        assert!(KeyNames::new(SizeDistribution::Fixed(5), 100_000).is_err());
        assert!(KeyNames::new(SizeDistribution::Fixed(5), 99_999).is_ok());
        assert!(KeyNames::new(SizeDistribution::Fixed(70_000), 1).is_err());
    }

    #[test]
    fn values_belong_to_their_key() {
        let values = ValuePool::new("10-200".parse().unwrap());
        assert_eq!(values.of(7), values.of(7));
        let alike = (1..1000).filter(|&key| values.of(key)[..10] == values.of(key + 1)[..10]).count();
        assert_eq!(alike, 0);
    }
}
