//! The order of the faults, how many nodes each affects, and how long it lasts. All of this is fixed before the
//! run.
//!
//! ```text
//!   kill          one node, once              pause/2:5    two nodes at once, five times
//!   kill:40       one node, forty times       partition    fewer than half of the nodes
//! ```
//!
//! Not here: which nodes are affected. That depends on which ones run by then ([`super::course`]).

use std::str::FromStr;
use std::time::Duration;

use clap::ValueEnum;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::SliceRandom;

use super::fault::{ChaosFault, Damage};
use crate::figures::failure::RunFailure;
use crate::load::options::count;

/// The pause between two repetitions of a fault on the same nodes, in milliseconds.
const BETWEEN: [u64; 2] = [50, 1000];
/// Most nodes on one machine.
const MOST_NODES: usize = 9;

/// One word of a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ScheduledFault {
    fault: ChaosFault,
    /// Number of nodes affected at once.
    hit: Option<usize>,
    times: usize,
}

/// A fault to come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PlannedFault {
    pub(super) fault: ChaosFault,
    /// Number of nodes affected at once.
    pub(super) hit: usize,
    /// The length of each repetition, and the rest after it.
    pub(super) beats: Vec<[Duration; 2]>,
}

impl FromStr for ScheduledFault {
    type Err = String;

    fn from_str(text: &str) -> Result<ScheduledFault, String> {
        let (rest, times) = text.split_once(':').map_or((text, Ok(1)), |(rest, times)| (rest, count(times)));
        let (name, hit) = rest.split_once('/').map_or((rest, None), |(name, hit)| (name, Some(count(hit))));
        let fault = ChaosFault::from_str(name, false).map_err(|_| {
            let names = ChaosFault::value_variants().iter().filter_map(ChaosFault::to_possible_value);
            let names: Vec<_> = names.map(|value| value.get_name().to_owned()).collect();
            format!("unknown fault '{name}'; the faults are {}", names.join(", "))
        })?;
        Ok(ScheduledFault { fault, hit: hit.transpose()?, times: times? })
    }
}

/// The help text: how to write a schedule, and all faults.
pub(super) fn help() -> String {
    let mut text = "Faults to cause, in this order: NAME[/NODES][:TIMES]. `kill:3 pause/2` kills a node three times, then pauses two nodes together.\n"
        .to_owned();
    for value in ChaosFault::value_variants().iter().filter_map(ChaosFault::to_possible_value) {
        text += &format!("\n{:<13} {}", value.get_name(), value.get_help().cloned().unwrap_or_default());
    }
    text
}

/// Number of nodes that join in the whole schedule.
pub(super) fn joins(schedule: &[ScheduledFault]) -> usize {
    let joins = schedule.iter().filter(|word| word.fault == ChaosFault::Join);
    joins.map(|word| word.times * word.hit.unwrap_or(1)).sum()
}

/// Plans all faults in the given order. With `shuffle` the order is random, but the last fault stays the last.
pub(super) fn plan(
    schedule: &[ScheduledFault],
    nodes: usize,
    replicas: usize,
    lasts: Option<Duration>,
    shuffle: bool,
    random: &mut SmallRng,
) -> Result<Vec<PlannedFault>, RunFailure> {
    if nodes < 3 || nodes + joins(schedule) > MOST_NODES {
        return Err(RunFailure::Usage(format!(
            "--nodes must be from 3 to {MOST_NODES}, including the nodes that join"
        )));
    }
    let mut planned = Vec::new();
    for word in schedule {
        let hit = word.hit.unwrap_or(word.fault.usual_hit(nodes));
        // Acknowledged data is on a majority of the copies.
        let most = match word.fault.damage() {
            Damage::Death => (replicas - 1) / 2,
            // The nodes wait for each other.
            Damage::Handover => nodes,
            Damage::Pressure
                if matches!(word.fault, ChaosFault::Backup | ChaosFault::Busy | ChaosFault::OldMajority) =>
            {
                1
            }
            Damage::Pressure if word.fault.needs_workaround() => 1,
            Damage::Pressure => nodes,
            Damage::Stillness | Damage::Cut | Damage::Move | Damage::Strain => nodes - 1,
        };
        if hit > most {
            return Err(RunFailure::Usage(format!(
                "{}/{hit}: at most {most} of {nodes} nodes with {replicas} copies of each shard",
                word.fault.name()
            )));
        }
        if matches!(word.fault, ChaosFault::Squeeze | ChaosFault::Blackout) && hit < nodes {
            let name = word.fault.name();
            return Err(RunFailure::Usage(format!("{name} affects all nodes: give it no number of nodes")));
        }
        if word.fault == ChaosFault::OldMajority && (nodes + joins(schedule), replicas) != (3, 3) {
            return Err(RunFailure::Usage("old-majority needs --nodes 3 with three copies, and no join".into()));
        }
        for _ in 0..word.times {
            planned.push(PlannedFault::draw(word.fault, hit, nodes, lasts, random));
        }
    }
    if let (true, Some((_, others))) = (shuffle, planned.split_last_mut()) {
        others.shuffle(random);
    }
    Ok(planned)
}

impl PlannedFault {
    /// Makes a kill last that long. Other faults stay as they are.
    pub(super) fn stay_dead(&mut self, time: Duration) {
        if self.fault.damage() == Damage::Death {
            self.beats.iter_mut().for_each(|[lasts, _]| *lasts = time);
        }
    }

    fn draw(
        fault: ChaosFault,
        hit: usize,
        nodes: usize,
        lasts: Option<Duration>,
        random: &mut SmallRng,
    ) -> PlannedFault {
        let between =
            |[least, most]: [u64; 2], random: &mut SmallRng| Duration::from_millis(random.random_range(least..=most));
        let times = random.random_range(1..=fault.most_times());
        let mut beat = |_| {
            let drawn = between(fault.lasts_ms(hit, nodes), random);
            let lasts = lasts.filter(|_| fault.has_free_length()).unwrap_or(drawn);
            [lasts, between(BETWEEN, random)]
        };
        PlannedFault { fault, hit, beats: (0..times).map(&mut beat).collect() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::random::seeded;

    fn planned(schedule: &str, shuffle: bool, seed: u64) -> Result<Vec<PlannedFault>, RunFailure> {
        let schedule: Vec<ScheduledFault> = schedule.split(' ').map(|word| word.parse().unwrap()).collect();
        plan(&schedule, 5, 3, None, shuffle, &mut seeded(seed, 0))
    }

    #[test]
    fn a_word_says_fault_nodes_and_times() {
        let read = |text: &str| text.parse::<ScheduledFault>().map(|word| (word.fault, word.hit, word.times));
        assert_eq!(read("kill"), Ok((ChaosFault::Kill, None, 1)));
        assert_eq!(read("kill-in-fill:4"), Ok((ChaosFault::KillInFill, None, 4)));
        assert_eq!(read("pause/2:5"), Ok((ChaosFault::Pause, Some(2), 5)));
        assert!(read("kill:0").is_err() && read("pause/x").is_err());
        assert!(
            read("kil")
                .unwrap_err()
                .contains("the faults are kill, kill-in-fill, restart, redeploy, blink, pause, partition, join, drain")
        );
    }

    #[test]
    fn a_shuffled_schedule_keeps_its_last_fault() {
        let faults = |seed| {
            let planned = planned("blink:12 pause:12 pause/2:5 pause/3", true, seed).unwrap();
            planned.iter().map(|one| (one.fault, one.hit)).collect::<Vec<_>>()
        };
        assert_eq!((faults(1).len(), faults(1)[29]), (30, (ChaosFault::Pause, 3)));
        assert_eq!(faults(1), faults(1));
        assert_ne!(faults(1), faults(2));
    }

    #[test]
    fn a_fault_lasts_as_long_as_its_kind_allows() {
        for one in (0..50).flat_map(|seed| planned("blink:3 pause:3 pause/2 pause/3 partition", false, seed).unwrap()) {
            let [least, most] = one.fault.lasts_ms(one.hit, 5).map(Duration::from_millis);
            assert!(one.beats.iter().all(|[lasts, _]| (least..=most).contains(lasts)), "{one:?}");
            assert!((1..=one.fault.most_times() as usize).contains(&one.beats.len()), "{one:?}");
        }
    }

    #[test]
    fn a_schedule_that_must_lose_data_is_refused() {
        let text = planned("kill/2", false, 1).unwrap_err().to_string();
        assert!(text.starts_with("kill/2: at most 1 of 5 nodes with 3 copies"), "{text}");
        assert!(planned("pause/5", false, 1).is_err() && planned("join:5", false, 1).is_err());
    }

    #[test]
    fn any_subset_of_the_nodes_may_be_full() {
        let hit = |schedule| planned(schedule, false, 1).map(|planned| planned[0].hit).ok();
        assert_eq!(["full-disk", "full-disk/5", "full-memory/2", "squeeze"].map(hit), [1, 5, 2, 5].map(Some));
        assert_eq!(["full-disk/6", "busy/2", "squeeze/2", "old-majority"].map(hit), [None; 4]);
    }

    #[test]
    fn only_killed_nodes_stay_dead() {
        let lasts = |fault| {
            let mut planned = PlannedFault { fault, hit: 1, beats: vec![[Duration::from_secs(1); 2]] };
            planned.stay_dead(Duration::from_secs(5));
            planned.beats[0].map(|time| time.as_secs())
        };
        assert_eq!([ChaosFault::Kill, ChaosFault::KillInFill, ChaosFault::Pause].map(lasts), [[5, 1], [5, 1], [1, 1]]);
    }
}
