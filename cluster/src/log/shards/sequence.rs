//! A core's part in [the sequence](crate::era): it seals batches, commits what its watermark has passed, tells the
//! watermark to other cores, and reports at the end of an era.
//!
//! Not here: the tags of a batch (`open_batch`), and counting its parts (`watermark`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::LogShards;
use super::turns::LentDriver;
use crate::era::{BatchNumber, EraReport};
use crate::ids::Now;
use crate::log::api::{RequestKind, RequestRunner};
use crate::log::context::ShardContext;
use crate::log::shard::LoggedShard;
use crate::map::EraStage;
use crate::outbox::Outbox;
use crate::planted::Bug;

/// The time between two reports by one map.
const REPORT_MS: Millis = 50;

/// What the hub keeps for the sequence.
#[derive(Clone, Debug, Default)]
pub(super) struct SequenceBooks {
    /// The epoch of the last report, and when it is repeated.
    reported: (u64, Millis),
    /// A buffer for the shards that the watermark has passed.
    passed: Vec<ShardId>,
}

impl LogShards {
    /// Follows the map that the core has just adopted.
    pub(super) fn follow_era(&mut self, now: Millis) {
        let (sequence, was_open) = (self.view.map.sequence, self.core.watermark.is_open());
        self.core.watermark.on_map(sequence);
        if !self.view.map.gathers_primaries() {
            self.core.batch.awaits_era_until = 0;
        } else if was_open && sequence.stage != EraStage::Open {
            // A request that has waited in vain needs the other half for another way.
            self.core.batch.awaits_era_until = now + self.core.limits.timeout_ms / 2;
        }
    }

    /// Whether a request may run before the open batch is sealed.
    pub(super) fn joins_batch(&self, runner: &mut impl RequestRunner, kind: RequestKind, request: &[u8]) -> bool {
        kind == RequestKind::Sequenced && !self.core.batch.is_full && !runner.may_take_long(request)
    }

    /// Gives each shard that the open batch has used its part.
    #[inline(never)]
    pub(super) fn seal_batch(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        while let Some((shard, tag)) = self.core.batch.next_to_seal(self.view.map.sequence.era) {
            let at = self.place(shard).expect("the sequencer's core has all shards");
            self.step(at, driver, |shard, cx, requests, runner| {
                shard.on_part(cx, tag);
                shard.follow_up(cx, requests, runner)
            });
        }
    }

    /// Call it after the sections of a message, and after the work of a turn.
    #[inline(always)]
    pub(super) fn attend_sequence(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        if self.core.watermark.sequence.stage != EraStage::Over {
            self.attend_era(driver);
        }
    }

    #[inline(never)]
    fn attend_era(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        if self.core.watermark.has_risen {
            let mut passed = std::mem::take(&mut self.sequence.passed);
            self.core.watermark.take_passed(&mut passed);
            let first = self.view.owned.start;
            for at in passed.drain(..).map(|shard| usize::from(shard.0 - first)) {
                self.step(at, driver, |shard, cx, requests, runner| shard.on_watermark(cx, requests, runner));
            }
            self.sequence.passed = passed;
        }
        if self.view.map.sequencer() == Some(self.view.me) {
            self.core.links.tell_watermark(self.core.watermark.batch());
            if !self.core.batch.waiting.is_empty() && self.core.may_number(driver.store) {
                while let Some(at) = self.core.batch.waiting.pop().and_then(|shard| self.place(shard)) {
                    self.mark(at);
                }
            }
        }
        self.report_era(driver.now, driver.store, driver.out);
    }

    /// Reports on an era that is ending, as soon as all primaries of this core can.
    pub(super) fn report_era(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        if !self.view.map.sequence.is_ending() {
            return;
        }
        let (map, me, (epoch, due)) = (self.view.map.clone(), self.view.me, self.sequence.reported);
        self.is_busy = true;
        if epoch == map.epoch && now.mono < due {
            return;
        }
        let mut report = EraReport { era: map.sequence.era, epoch: map.epoch, ..EraReport::default() };
        let mut weights = BTreeMap::new();
        for at in 0..self.shards.len() {
            let (shard, cx) = lend!(self, at, now, store, out);
            if cx.placement().primary != me {
                continue;
            } else if !may_report(shard, &cx) {
                return;
            }
            add_to_report(shard, &mut report, &mut weights);
        }
        if report.shards > 0 {
            out.report_era(EraReport { open: weights.into_iter().collect(), ..report });
        }
        self.sequence.reported = (map.epoch, now.mono + REPORT_MS);
    }

    /// The number of batches that this core has numbered, and that its watermark has not reached.
    pub(super) fn open_batches(&self) -> u64 {
        let BatchNumber { era, number } = self.core.watermark.batch();
        if self.core.watermark.is_open() { self.core.batch.last_of(era).saturating_sub(number) } else { 0 }
    }
}

/// Whether no failover can change the parts of a shard any more. After the cut, none may be open.
fn may_report(shard: &LoggedShard, cx: &ShardContext<'_>) -> bool {
    let (Some(primary), parts) = (shard.as_primary(), shard.copy.log.open_parts()) else { return false };
    match cx.view.map.sequence.stage {
        EraStage::Closed if cx.core.planted.has(Bug::ReportsBeforeHeld) => true,
        EraStage::Closed => primary.held(cx).is_some_and(|held| parts.back().is_none_or(|last| last.index <= held)),
        _ => (primary.held(cx).is_some() || cx.core.planted.has(Bug::EraEndsBeforeDrop)) && parts.is_empty(),
    }
}

fn add_to_report(shard: &LoggedShard, report: &mut EraReport, weights: &mut BTreeMap<u64, u32>) {
    let (log, era) = (&shard.copy.log, report.era);
    if report.shards == 0 {
        report.first_shard = shard.id.0;
    }
    report.shards += 1;
    if log.origins.last_batch.era == era {
        report.committed = report.committed.max(log.origins.last_batch.number);
    }
    let open = log.open_parts().iter().map(|part| part.tag).filter(|tag| tag.batch.era == era);
    for tag in open.clone() {
        let weight = weights.entry(tag.batch.number).or_default();
        *weight = weight.saturating_add(tag.weight);
    }
    report.ends.extend(open.map(|tag| (shard.id.0, tag.batch.number)).next_back());
}
