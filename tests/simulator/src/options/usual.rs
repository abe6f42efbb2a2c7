//! The world of a seed for which no flag names a kind. Most are what a user gets without a setting.

use gridkv_cluster::quorum::Quorums;

use super::Options;
use crate::random::Random;

/// The random stream of this choice.
const USUAL: u64 = 99;
/// The faults of a leaderless world are so many times as far apart as those of the others.
const LEADERLESS_LENGTH: u64 = 4;

impl Options {
    /// Draws a world of any common kind. Three in four have the default settings, with gathered or spread generations.
    pub fn usual(seed: u64, seconds: u64) -> Options {
        let r = &mut Random::new(seed, USUAL);
        let with_generations = match r.chance(500) {
            true => Options::with_sequence,
            false => Options::with_spread_sequence,
        };
        match r.below(20) {
            0 => Options::draw(seed, LEADERLESS_LENGTH * seconds),
            1 => Options::of_log_on_disk(seed, seconds),
            2 => Options::of_log(seed, seconds).with_transactions(),
            3 => with_generations(Options::of_log(seed, seconds).with_transactions()).with_leases(),
            4 => with_generations(Options::of_log_on_disk(seed, seconds).with_transactions()),
            _ => with_generations(Options::of_default_cluster(seed, seconds).with_transactions()),
        }
    }

    /// Three copies on disk, which sync before they answer.
    fn of_default_cluster(seed: u64, seconds: u64) -> Options {
        let mut options = Options::of_log_on_disk(seed, seconds);
        (options.quorums, options.nodes, options.max_nodes) = (Quorums { n: 3, w: 2, r: 2 }, 3, 3);
        options.log.iter_mut().flat_map(|log| &mut log.disks).for_each(|disks| disks.interval_ms = None);
        options
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_worlds_have_the_default_settings_and_some_have_others() {
        let all = Vec::from_iter((1..=200).map(|seed| Options::usual(seed, 15)));
        let count = |has: &dyn Fn(&Options) -> bool| all.iter().filter(|it| has(it)).count();
        let is_default = |it: &Options| {
            let has_generations = it.log.iter().flat_map(|log| &log.lists).any(|lists| lists.sequenced > 0);
            has_generations && it.quorums.n == 3 && it.disks().is_some_and(|disks| disks.interval_ms.is_none())
        };
        assert!(count(&is_default) > 130);
        assert!(count(&|it| is_default(it) && it.nodes == 3) > 40 && count(&|it| is_default(it) && it.nodes > 3) > 40);
        assert!(count(&|it| it.log.is_none()) > 0 && count(&|it| it.leases().is_some()) > 0);
    }
}
