//! What the layout of a cluster cannot bear or cannot use, although nothing is wrong at present.

use std::collections::BTreeSet;

use super::reach::ShardReach;
use crate::map::{Map, Standing};

impl<'a> ShardReach<'a> {
    /// The zones whose loss would leave no majority of the voters, or block a shard that is served now. A cluster in
    /// one zone has none: it makes no such promise.
    pub fn critical_zones(self) -> Vec<&'a str> {
        let map = self.map;
        let zones: BTreeSet<&str> = map.present().map(|member| member.about.zone.as_str()).collect();
        let is_critical = |zone: &&str| {
            let others = map.present().filter(|member| member.about.zone != *zone).map(|member| member.no);
            let left = ShardReach { map, alive: &others.filter(|no| self.alive.contains(no)).collect() };
            left.spare_votes().is_none() && self.spare_votes().is_some()
                || map.placements.iter().any(|placement| left.is_blocked(placement) && !self.is_blocked(placement))
        };
        if zones.len() < 2 { Vec::new() } else { zones.into_iter().filter(is_critical).collect() }
    }
}

impl Map {
    /// The number of the members' cores, if there are too few shards for each of them to have a primary.
    pub fn cores_beyond_shards(&self) -> Option<usize> {
        let cores = self.present().filter(|it| it.standing == Standing::Up).map(|it| usize::from(it.about.cores)).sum();
        (cores > self.placements.len()).then_some(cores)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::NodeNo;
    use crate::map::testing::three;

    fn critical(zones: [&str; 3], alive: &[u16]) -> Vec<String> {
        let mut map = Map { voters: [1, 2, 3].map(NodeNo).into(), ..three().with_log() };
        map.members.iter_mut().zip(zones).for_each(|(member, zone)| member.about.zone = zone.into());
        let alive = &alive.iter().copied().map(NodeNo).collect();
        ShardReach { map: &map, alive }.critical_zones().into_iter().map(String::from).collect()
    }

    #[test]
    fn a_zone_is_critical_if_the_others_have_no_majority() {
        assert_eq!(critical(["a", "b", "c"], &[1, 2, 3]), [""; 0]);
        assert_eq!(critical(["a", "b", "a"], &[1, 2, 3]), ["a"]);
        assert_eq!(critical(["a", "b", "c"], &[1, 3]), ["a", "c"]);
        assert_eq!(critical(["", "", ""], &[1, 2, 3]), [""; 0]);
    }
}
