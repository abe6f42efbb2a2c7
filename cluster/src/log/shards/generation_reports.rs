//! What a core tells the control plane about [the sequence](crate::generation): the parts of a generation that is
//! ending, that an open generation stands still, and that shards which are left out can return.
//!
//! All that stops a spread generation has one remedy, also a [miss](crate::generation::caution). Its lead asks to close
//! it, and the shards that do not report in time are left out of the next one.
//!
//! Not here: who collects the reports (`control/generations.rs`), and the rule of the cut (`generation/cut.rs`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::LogShards;
use crate::generation::{GenerationReport, PartsReport};
use crate::ids::Now;
use crate::log::context::ShardContext;
use crate::log::shard::LoggedShard;
use crate::map::GenerationStage;
use crate::outbox::Outbox;
use crate::planted::Bug;

/// The time between two reports by one map.
const REPORT_MS: Millis = 50;
/// A spread generation is stalled after so long without progress. A failover of a primary closes it sooner.
const STALL_MS: Millis = 1000;
/// A batch gets a further millisecond for so many bytes, and the time of so many round trips.
const BYTES_PER_MS: usize = 4096;
const ROUND_TRIPS: Millis = 8;

/// What the hub keeps for that.
#[derive(Clone, Debug, Default)]
pub(super) struct GenerationReporter {
    /// The last spread generation of which this core was the lead.
    pub(super) led_generation: u64,
    /// The epoch of the map at the last report, and when that is repeated.
    epoch: u64,
    due: Millis,
    /// Whether the last report by that map has had all primaries of the core.
    was_whole: bool,
    /// For the undecided batch, and for the watermark: what the lead waits for, and since when.
    waits: [Option<((u64, u64), Millis)>; 2],
}

impl GenerationReporter {
    /// So much time of a busy core is no stall.
    pub(super) fn postpone(&mut self, ms: Millis) {
        self.waits.iter_mut().flatten().for_each(|(_, since)| *since += ms);
    }
}

impl LogShards {
    /// Reports on a generation that is ending, as soon as all primaries of this core can. If the generation may end
    /// without some of them, the others report after a while.
    #[inline]
    pub(super) fn report_generation(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        if self.view.map.sequence.is_ending() {
            self.report_parts(now, store, out);
        }
    }

    #[inline(never)]
    fn report_parts(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        let (map, me, reporter) = (self.view.map.clone(), self.view.me, &mut self.generation_reporter);
        self.is_busy = true;
        if std::mem::replace(&mut reporter.epoch, map.epoch) != map.epoch {
            (reporter.due, reporter.was_whole) = (now.mono + REPORT_MS, false);
        } else if reporter.was_whole && now.mono < reporter.due {
            return;
        }
        let may_leave_out = map.may_leave_out();
        let may_be_partial = may_leave_out && reporter.due <= now.mono;
        let (generation, first_shard) = (map.sequence.generation, self.view.owned.start);
        let mut report = PartsReport { generation, epoch: map.epoch, first_shard, ..PartsReport::default() };
        let (mut weights, mut is_whole) = (BTreeMap::new(), true);
        for at in 0..self.shards.len() {
            let (shard, cx) = lend!(self, at, now, store, out);
            if cx.placement().primary != me || map.left_out(shard.id).is_some() {
                continue;
            } else if may_report(shard, &cx, map.sequence.stage) {
                add_to_report(shard, &mut report, &mut weights);
                report.blocked.extend((may_leave_out && !shard.can_commit(cx.view)).then_some(shard.id.0));
            } else if may_be_partial {
                is_whole = false;
            } else {
                return;
            }
        }
        report.watermark =
            (self.generation_reporter.led_generation == report.generation).then(|| self.core.watermark.batch().number);
        if !report.shards.is_empty() || report.watermark.is_some() {
            out.report_generation(GenerationReport::Parts(PartsReport {
                open: weights.into_iter().collect(),
                ..report
            }));
        }
        (self.generation_reporter.due, self.generation_reporter.was_whole) = (now.mono + REPORT_MS, is_whole);
    }

    /// Asks to close a spread generation in which a core does not answer its order, or a part is not held.
    pub(super) fn report_stall(&mut self, now: Millis, out: &mut Outbox) {
        let (lead, watermark) = (&self.batches.lead, &self.core.watermark);
        if !watermark.is_spread {
            return;
        }
        let patience =
            STALL_MS + (lead.last_bytes / BYTES_PER_MS) as Millis + ROUND_TRIPS * self.core.links.farthest_ms();
        let awaited =
            [lead.has_undecided().then_some(lead.begun), (self.open_batches() > 0).then_some(watermark.batch().number)];
        let mut is_stalled = false;
        for (wait, awaited) in self.generation_reporter.waits.iter_mut().zip(awaited) {
            let awaited = awaited.map(|number| (watermark.sequence.generation, number));
            *wait = awaited.map(|awaited| wait.filter(|(known, _)| *known == awaited).unwrap_or((awaited, now)));
            is_stalled |= wait.is_some_and(|(_, since)| since + patience <= now);
            self.is_busy |= wait.is_some();
        }
        if is_stalled {
            self.ask_to_close(now, out);
        }
    }

    /// Asks to close a generation after a miss. It lets the earlier batches commit first, so that no reply is lost.
    #[inline]
    pub(super) fn report_miss(&mut self, now: Millis, out: &mut Outbox) {
        if self.batches.lead.has_missed && self.open_batches() == 0 {
            self.ask_to_close(now, out);
        }
    }

    fn ask_to_close(&mut self, now: Millis, out: &mut Outbox) {
        if self.is_report_due(now) {
            out.report_generation(GenerationReport::Stalled(self.view.map.sequence.generation));
        }
    }

    /// Asks to readmit the shards that can commit again. That waits while a generation ends.
    pub(super) fn report_returns(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        if self.view.map.left_out.is_empty() || self.view.map.sequence.is_ending() {
            return;
        }
        let (map, mut returned) = (self.view.map.clone(), Vec::new());
        for left_out in &map.left_out {
            let Some(at) = self.place(ShardId(left_out.shard)) else { continue };
            let (shard, cx) = lend!(self, at, now, store, out);
            self.is_busy |= shard.as_primary().is_some();
            if may_report(shard, &cx, GenerationStage::Cut(left_out.cut)) && shard.can_commit(cx.view) {
                returned.push(*left_out);
            }
        }
        if !returned.is_empty() && self.is_report_due(now.mono) {
            out.report_generation(GenerationReport::Returned(returned));
        }
    }

    /// If so, the next one is due a while later.
    fn is_report_due(&mut self, now: Millis) -> bool {
        let is_due = self.generation_reporter.due <= now;
        self.generation_reporter.due = if is_due { now + REPORT_MS } else { self.generation_reporter.due };
        is_due
    }
}

/// Whether no failover can change the parts of a shard any more. After the cut, none may be open.
fn may_report(shard: &LoggedShard, cx: &ShardContext<'_>, stage: GenerationStage) -> bool {
    let (Some(primary), parts) = (shard.as_primary(), shard.copy.log.open_parts()) else { return false };
    match stage {
        GenerationStage::Closed if cx.core.planted.has(Bug::ReportsBeforeHeld) => true,
        GenerationStage::Closed => {
            primary.held(cx).is_some_and(|held| parts.back().is_none_or(|last| last.index <= held))
        }
        _ => (primary.held(cx).is_some() || cx.core.planted.has(Bug::GenerationEndsBeforeDrop)) && parts.is_empty(),
    }
}

fn add_to_report(shard: &LoggedShard, report: &mut PartsReport, weights: &mut BTreeMap<u64, u32>) {
    let (log, generation) = (&shard.copy.log, report.generation);
    report.shards.push(shard.id.0);
    if log.origins.last_batch.generation == generation {
        report.committed = report.committed.max(log.origins.last_batch.number);
    }
    let open = log.open_parts().iter().map(|part| part.tag).filter(|tag| tag.batch.generation == generation);
    for tag in open.clone() {
        let weight = weights.entry(tag.batch.number).or_default();
        *weight = weight.saturating_add(tag.weight);
    }
    report.ends.extend(open.map(|tag| (shard.id.0, tag.batch.number)).next_back());
}
