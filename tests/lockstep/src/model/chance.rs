//! The random choices of a run, which all follow from its seed.

/// One stream of choices.
#[derive(Debug)]
pub(crate) struct Chance(fastrand::Rng);

impl Chance {
    /// Each purpose has a stream of its own, so a change in one part of the tool leaves the draws of the others alone.
    pub(crate) fn new(seed: u64, purpose: &str) -> Chance {
        Chance(fastrand::Rng::with_seed(xxhash_rust::xxh3::xxh3_64_with_seed(purpose.as_bytes(), seed)))
    }

    pub(crate) fn any(&mut self) -> u64 {
        self.0.u64(..)
    }

    pub(crate) fn below(&mut self, bound: usize) -> usize {
        self.0.usize(..bound)
    }

    /// Includes both ends.
    pub(crate) fn between(&mut self, low: u64, high: u64) -> u64 {
        self.0.u64(low..=high)
    }

    /// As [`Chance::between`], but each power of two is equally likely. `low` is at least 1.
    pub(crate) fn magnitude(&mut self, low: u64, high: u64) -> u64 {
        let floor = 1 << self.0.u32(low.ilog2()..=high.ilog2());
        self.between(low.max(floor), high.min(2 * floor - 1))
    }

    /// Is never true for 0.
    pub(crate) fn one_in(&mut self, count: u64) -> bool {
        count > 0 && self.0.u64(..count) == 0
    }

    /// Each choice has a weight, and says whether it is possible.
    pub(crate) fn weighted<T: Copy>(&mut self, choices: &[(T, usize, bool)]) -> T {
        let possible = choices.iter().filter(|(.., is_possible)| *is_possible);
        self.pick(&Vec::from_iter(possible.flat_map(|(choice, weight, _)| std::iter::repeat_n(*choice, *weight))))
    }

    pub(crate) fn pick<T: Clone>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len())].clone()
    }
}
