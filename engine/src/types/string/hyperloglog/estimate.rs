//! From items to registers, and from registers to a count: the improved estimator of Otmar Ertl, "New cardinality
//! estimation algorithms for HyperLogLog sketches" (2017). The standard error is 0.81 %.

use super::format::{HllRegisters, INDEX_BITS, REGISTERS};

/// The bits of a hash that do not choose the register.
const VALUE_BITS: usize = 64 - INDEX_BITS as usize;

/// The register of an item, and its value there.
pub(super) fn observe(item: &[u8]) -> (usize, u8) {
    let hash = murmur(item);
    (hash as usize % REGISTERS, (hash >> INDEX_BITS | 1 << VALUE_BITS).trailing_zeros() as u8 + 1)
}

/// Austin Appleby's MurmurHash64A. It and its seed are part of the format.
fn murmur(item: &[u8]) -> u64 {
    let (scale, fold) = (|word: u64| word.wrapping_mul(0xc6a4_a793_5bd1_e995), |word: u64| word ^ word >> 47);
    let (words, tail) = item.as_chunks();
    let words = words.iter().map(|word| scale(fold(scale(u64::from_le_bytes(*word)))));
    let tail = tail.iter().rev().map(|byte| u64::from(*byte)).reduce(|word, byte| word << 8 | byte);
    fold(scale(fold(words.chain(tail).fold(0xadc8_3b19 ^ scale(item.len() as u64), |hash, word| scale(hash ^ word)))))
}

pub(super) fn count(registers: &HllRegisters) -> i64 {
    // Neighbours are often equal. With several histograms they do not wait for one counter.
    let mut histograms = [[0_u32; 64]; 8];
    for values in registers.as_chunks::<8>().0 {
        histograms.iter_mut().zip(values).for_each(|(histogram, value)| histogram[usize::from(value & 63)] += 1);
    }
    let times = |value: usize| f64::from(histograms.iter().map(|histogram| histogram[value]).sum::<u32>());
    let all = REGISTERS as f64;
    let saturated = all * tau(1.0 - times(VALUE_BITS + 1) / all);
    let sum = (1..=VALUE_BITS).rev().fold(saturated, |sum, value| (sum + times(value)) / 2.0);
    (std::f64::consts::LOG2_E / 2.0 * all * all / (sum + all * sigma(times(0) / all))).round() as i64
}

/// The paper's correction for a share of empty registers. Later terms of both series are below the precision.
fn sigma(share: f64) -> f64 {
    let squares = std::iter::successors(Some(share * share), |power| Some(power * power));
    squares.zip(0..32).fold(share, |sum, (power, nth)| sum + power * 2_f64.powi(nth))
}

/// Its correction for a share of registers that are not saturated.
fn tau(share: f64) -> f64 {
    let roots = std::iter::successors(Some(share.sqrt()), |root| Some(root.sqrt()));
    roots.zip(1..32).fold(1.0 - share, |sum, (root, nth)| sum - (1.0 - root).powi(2) * 0.5_f64.powi(nth)) / 3.0
}
