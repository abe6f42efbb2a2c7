//! A core's part in [the sequence](crate::era): it commits what its watermark has passed, tells the watermark to
//! other cores and nodes, and reports at the end of an era.
//!
//! Not here: running batches (`batches`), and counting their parts (`watermark`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_engine::store::Store;

use super::LogShards;
use super::turns::LentDriver;
use crate::era::letters::{LEAD_SHARD, LetterContent};
use crate::era::{BatchNumber, EraReport};
use crate::ids::Now;
use crate::log::api::RequestRunner;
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
    /// Whether a shard of this core has a single complete copy, so that no replica confirms its parts.
    has_lone_copies: bool,
    /// See the functions of these names.
    primary_cores: PrimaryCores,
    near_lead: Option<ShardId>,
    /// The last batch of which a snapshot may have an open part, once its walk has ended.
    pub(super) snapshot_awaits: Option<BatchNumber>,
}

impl LogShards {
    /// Follows the map that the core has just adopted.
    pub(super) fn follow_era(&mut self, now: Millis) {
        let (sequence, was_open) = (self.view.map.sequence, self.core.watermark.is_open());
        let (map, is_spread) = (&self.view.map, !self.view.map.gathers_primaries());
        let has_siblings = self.view.owned.len() < map.placements.len();
        self.core.watermark.on_map(sequence, self.name_in_era().filter(|_| has_siblings || is_spread), is_spread);
        self.sequence.primary_cores = map.primary_cores();
        let is_near = |shard: &ShardId| is_spread && map.placement(*shard).primary == map.placement(LEAD_SHARD).primary;
        self.sequence.near_lead = self.view.owned.clone().map(ShardId).find(is_near);
        let copies = |shard| self.view.map.placement(ShardId(shard)).replicas.iter().filter(|it| !it.filling).count();
        self.sequence.has_lone_copies = self.view.owned.clone().any(|shard| copies(shard) < 2);
        if !self.view.map.keeps_sequence() {
            self.core.batch.awaits_era_until = 0;
        } else if was_open && sequence.stage != EraStage::Open {
            // A request that has waited in vain needs the other half for another way.
            self.core.batch.awaits_era_until = now + self.core.limits.timeout_ms / 2;
        }
    }

    /// The shard by which a lead knows this core: its first one, or in a spread era the first of its primaries.
    pub(super) fn name_in_era(&self) -> Option<u16> {
        let (map, is_gathered) = (&self.view.map, self.view.map.gathers_primaries());
        self.view.owned.clone().find(|shard| is_gathered || map.placement(ShardId(*shard)).primary == self.view.me)
    }

    /// How a sequenced request is divided into pieces.
    #[inline]
    pub fn primary_cores(&self) -> &PrimaryCores {
        &self.sequence.primary_cores
    }

    /// A shard of this core that should admit sequenced requests, if the shards of their keys are no good choice. Any
    /// primary on another node than the sequencer would add a round trip.
    #[inline]
    pub fn shard_near_lead(&self) -> Option<ShardId> {
        self.sequence.near_lead
    }

    /// Call it after the sections of a message, and after the work of a turn.
    #[inline(always)]
    pub(super) fn attend_sequence(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, is_turn: bool) {
        if self.core.watermark.sequence.stage != EraStage::Over || self.batches.is_due {
            self.attend_era(driver, is_turn);
        }
    }

    #[inline(never)]
    fn attend_era(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, is_turn: bool) {
        let has_primaries = self.view.map.sequencer() == Some(self.view.me) || self.core.watermark.is_spread;
        if is_turn {
            if let Some(held) = self.core.watermark.take_held() {
                // A primary's journal has had each part that a replica has confirmed.
                let is_confirmed = has_primaries && !self.sequence.has_lone_copies;
                let is_hasty = is_confirmed || self.core.planted.has(Bug::CountsBeforeJournal);
                self.write_to(LEAD_SHARD, LetterContent::Held(held), self.core.disk.is_some() && !is_hasty, driver.out);
            }
            self.attend_batches(driver);
        }
        if self.core.watermark.has_risen {
            let mut passed = std::mem::take(&mut self.sequence.passed);
            self.core.watermark.take_passed(&mut passed);
            let first = self.view.owned.start;
            for at in passed.drain(..).map(|shard| usize::from(shard.0 - first)) {
                self.step(at, driver, |shard, cx, requests, runner| shard.on_watermark(cx, requests, runner));
            }
            self.sequence.passed = passed;
            self.is_busy = true;
            self.batches.is_due |= self.batches.is_waiting();
        }
        while let Some(core) = self.core.watermark.next_to_tell() {
            self.write_to(core, LetterContent::Watermark(self.core.watermark.batch()), false, driver.out);
        }
        if has_primaries {
            self.send_stretches();
            self.core.links.tell_watermark(self.core.watermark.batch());
            // This input may have opened a shard, or freed a number.
            self.batches.is_due |= !is_turn && self.batches.is_waiting();
        }
        self.report_era(driver.now, driver.store, driver.out);
    }

    /// Goes on with all that no input may wake.
    pub(super) fn on_sequence_tick(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        (self.batches.lead.is_paused, self.batches.makes_way) = (false, false);
        self.batches.is_due |= self.batches.is_waiting();
        self.is_busy |= self.batches.is_waiting();
        self.core.watermark.on_tick();
        self.on_post_tick(now.mono);
        self.report_era(now, store, out);
    }

    /// Whether a snapshot may end whose walk is over: all parts that it may have are committed or undone. The journal
    /// then gets notes that say so, and the snapshot must not count without them.
    pub fn settle_snapshot(&mut self, store: &mut Store) -> bool {
        if self.view.map.sequence.era == 0 || self.core.planted.has(Bug::SnapshotHasOpenParts) {
            return true;
        }
        let shown = self.shards.iter().flat_map(|LoggedShard { copy, .. }| {
            copy.log.open_parts().iter().filter(|part| part.index <= copy.applied).map(|part| part.tag.batch)
        });
        let last = *self.sequence.snapshot_awaits.get_or_insert_with(|| shown.clone().max().unwrap_or_default());
        let is_settled = shown.min().is_none_or(|first| first > last);
        if is_settled {
            self.note_states(store);
        }
        is_settled
    }

    /// Reports on an era that is ending, as soon as all primaries of this core can.
    fn report_era(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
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
        self.batches.lead.last.number.saturating_sub(self.core.watermark.batch().number)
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
