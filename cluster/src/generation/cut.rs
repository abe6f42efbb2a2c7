//! The end of a generation: what the primaries report, and the rule of the cut.
//!
//! Not here: when they report (`log/shards/generation_reports.rs`), and who collects the reports
//! (`control/generations.rs`).

use std::collections::BTreeMap;

use rkyv::{Archive, Deserialize, Serialize};

use super::tag::WHOLE_WEIGHT;
use crate::map::{GenerationStep, LeftOutShard};
use crate::planted::{Bug, Planted};

/// What a core with primaries tells the control plane.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum GenerationReport {
    /// The generation is ending.
    Parts(PartsReport),
    /// The core is the lead of this open generation, and cannot go on.
    Stalled(u64),
    /// These shards are left out, and have dropped their parts on a quorum.
    Returned(Vec<LeftOutShard>),
}

/// What the primaries of one core hold of a generation that is ending. No failover changes that: all of it is on
/// quorums.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct PartsReport {
    /// The generation.
    pub generation: u64,
    /// The epoch of the map that names these primaries. The reports of one epoch have each shard once.
    pub epoch: u64,
    /// The first shard of the core.
    pub first_shard: u16,
    /// Their shards. One that cannot report yet is missing.
    pub shards: Vec<u16>,
    /// Those of them that have no quorum in reach, and so would stall the next generation.
    pub blocked: Vec<u16>,
    /// The highest batch of which one of them has committed a part.
    pub committed: u64,
    /// Each batch with parts that are not committed, and the sum of their weights. Ascending.
    pub open: Vec<(u64, u32)>,
    /// Each shard with such parts, and the batch of its last one.
    pub ends: Vec<(u16, u64)>,
    /// The last watermark of the core, if it was the lead of a spread generation. No other core has had a higher one.
    pub watermark: Option<u64>,
}

/// The next step of a closed generation. The reports are about all shards, or have the lead's watermark.
///
/// The cut is the highest batch that is committed or below that watermark, and each next one whose parts are all there.
/// So it is at least as high as any watermark has been.
pub(crate) fn next_step<'a>(
    reports: impl Iterator<Item = &'a PartsReport> + Clone,
    left_out: Vec<u16>,
    planted: Planted,
) -> GenerationStep {
    let mut weights = BTreeMap::<u64, u64>::new();
    for &(number, weight) in reports.clone().flat_map(|report| &report.open) {
        *weights.entry(number).or_default() += u64::from(weight);
    }
    if weights.is_empty() && left_out.is_empty() {
        return GenerationStep::End(left_out);
    }
    let is_whole = |weight: &u64| *weight == u64::from(WHOLE_WEIGHT) || planted.has(Bug::CutKeepsIncomplete);
    let watermark = |report: &PartsReport| report.watermark.filter(|_| !planted.has(Bug::CutIgnoresWatermark));
    let mut number = reports.clone().map(|it| it.committed.max(watermark(it).unwrap_or(0))).max().unwrap_or(0);
    while let Some(next) = number.checked_add(1).filter(|next| weights.get(next).is_some_and(is_whole)) {
        number = next;
    }
    if planted.has(Bug::CutSkipsGaps) {
        number = weights.iter().filter(|(_, weight)| is_whole(weight)).fold(number, |cut, (next, _)| cut.max(*next));
    }
    let ends = reports.flat_map(|report| &report.ends);
    let shards = ends.filter(|(_, last)| *last > number).map(|(shard, _)| *shard).collect();
    GenerationStep::Cut { number, shards, left_out }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REST: u32 = WHOLE_WEIGHT - 1;

    fn report(shard: u16, committed: u64, open: &[(u64, u32)]) -> PartsReport {
        let ends = open.last().map(|(number, _)| (shard, *number)).into_iter().collect();
        PartsReport { committed, open: open.to_vec(), ends, ..PartsReport::default() }
    }

    #[test]
    fn the_cut_is_the_last_batch_before_one_that_lacks_a_part() {
        let cut =
            |number, shards: &[u16]| GenerationStep::Cut { number, shards: shards.to_vec(), left_out: Vec::new() };
        let cases = [
            ([report(0, 4, &[]), report(1, 3, &[])], GenerationStep::End(Vec::new())),
            // The other part of batch 4 is committed, so it is not among the open ones.
            ([report(0, 4, &[]), report(1, 3, &[(4, 1)])], cut(4, &[])),
            ([report(0, 4, &[(5, 1), (6, 1)]), report(1, 0, &[(5, REST)])], cut(5, &[0])),
            // Batch 6 is whole, and may have seen batch 5.
            ([report(0, 4, &[(5, 1), (6, 1)]), report(1, 0, &[(6, REST)])], cut(4, &[0, 1])),
            ([report(0, 0, &[(2, 1)]), report(1, 0, &[(2, REST)])], cut(0, &[0, 1])),
        ];
        for (reports, step) in cases {
            assert_eq!(next_step(reports.iter(), Vec::new(), Planted::default()), step, "{reports:?}");
        }
    }

    #[test]
    fn without_the_report_of_a_shard_no_batch_below_the_watermark_of_the_lead_is_lost() {
        // Shard 2 has the other parts of the batches 5 and 6.
        let reports = [PartsReport { watermark: Some(5), ..report(0, 4, &[(5, 1)]) }, report(1, 4, &[(6, 1)])];
        let step = GenerationStep::Cut { number: 5, shards: vec![1], left_out: vec![2] };
        assert_eq!(next_step(reports.iter(), vec![2], Planted::default()), step);
    }
}
