//! A core's part in [the sequence](crate::generation): it commits what its watermark has passed, and tells the
//! watermark to other cores and nodes.
//!
//! Not here: running batches (`batches`), counting their parts (`watermark`), and the end of a generation
//! (`generation_reports`).

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_engine::store::Store;

use super::LogShards;
use super::turns::LentDriver;
use crate::generation::BatchNumber;
use crate::generation::letters::LetterContent;
use crate::ids::Now;
use crate::log::api::RequestRunner;
use crate::log::context::ShardContext;
use crate::log::shard::LoggedShard;
use crate::map::{GenerationStage, Map};
use crate::outbox::Outbox;
use crate::planted::Bug;

/// What the hub keeps for the sequence.
#[derive(Clone, Debug, Default)]
pub(super) struct SequenceBooks {
    /// A buffer for the shards that the watermark has passed.
    passed: Vec<ShardId>,
    /// Whether a shard of this core has a single complete copy, so that no replica confirms its parts.
    has_lone_copies: bool,
    /// See the functions of these names.
    primary_cores: PrimaryCores,
    home: Option<ShardId>,
    are_primaries_spread: bool,
    is_generation_overdue: bool,
    /// As [`Map::keeps_sequence`].
    is_kept: bool,
    /// The last batch of which a snapshot may have an open part, once its walk has ended.
    pub(super) snapshot_awaits: Option<BatchNumber>,
}

impl LogShards {
    /// Follows the map that the core has just adopted.
    pub(super) fn follow_generation(&mut self, now: Millis) {
        let (sequence, was_open) = (self.view.map.sequence, self.core.watermark.is_open());
        let (map, is_spread) = (&self.view.map, !self.view.map.gathers_primaries());
        let has_siblings = self.view.owned.len() < map.placements.len();
        let (name, lead) = (self.name_in_generation().filter(|_| has_siblings || is_spread), map.lead_shard());
        self.core.watermark.on_map(sequence, name.map(|name| (name, lead)), is_spread);
        self.core.watermark.on_left_out(&map.left_out);
        self.batches.caution.on_map(now, self.core.limits.caution_ms);
        if self.core.watermark.is_spread && name == Some(lead.0) {
            self.generation_reporter.led_generation = sequence.generation;
        }
        (self.sequence.primary_cores, self.sequence.are_primaries_spread) = (map.primary_cores(), is_spread);
        let copies = |shard| self.view.map.placement(ShardId(shard)).replicas.iter().filter(|it| !it.filling).count();
        self.sequence.has_lone_copies = self.view.owned.clone().any(|shard| copies(shard) < 2);
        self.sequence.is_kept = self.view.map.keeps_sequence();
        if !self.sequence.is_kept {
            self.core.batch.awaits_generation_until = 0;
        } else if was_open && sequence.stage != GenerationStage::Open {
            // A request that has waited in vain needs the other half for another way.
            self.core.batch.awaits_generation_until = now + self.core.limits.timeout_ms / 2;
        }
        self.check_generation_overdue(now);
    }

    fn check_generation_overdue(&mut self, now: Millis) {
        let is_ending = self.view.map.sequence.is_ending();
        self.sequence.is_generation_overdue = is_ending && now >= self.core.batch.awaits_generation_until;
        self.is_busy |= is_ending && !self.sequence.is_generation_overdue;
    }

    /// Whether requests no longer wait for the next generation. They must then take another way at once: a refusal
    /// needs a record in the shard that admits them, and that shard may wait for the cut.
    #[inline]
    pub fn is_generation_overdue(&self) -> bool {
        self.sequence.is_generation_overdue
    }

    /// Commits the batches that the cut of the next map lets take effect. Call it before that map begins new terms: a
    /// long reply that waits for such a batch would be lost with its term, although nothing has failed.
    pub(super) fn commit_until_cut(&mut self, now: Now, store: &mut Store, next: &Map, out: &mut Outbox) {
        let (GenerationStage::Cut(number), generation) = (next.sequence.stage, next.sequence.generation) else {
            return;
        };
        if next.member(self.view.me).is_some() && self.core.watermark.on_cut(BatchNumber { generation, number }) {
            for at in 0..self.shards.len() {
                let (shard, mut cx) = lend!(self, at, now, store, out);
                shard.on_cut(&mut cx, &mut self.requests);
            }
        }
    }

    /// The shard by which a lead knows this core: its first one, or in a spread generation the first of its primaries.
    pub(super) fn name_in_generation(&self) -> Option<u16> {
        let (map, is_gathered) = (&self.view.map, self.view.map.gathers_primaries());
        let is_own = |shard| map.placement(shard).primary == self.view.me && map.left_out(shard).is_none();
        self.view.owned.clone().find(|shard| is_gathered || is_own(ShardId(*shard)))
    }

    /// How a sequenced request is divided into pieces.
    #[inline]
    pub fn primary_cores(&self) -> &PrimaryCores {
        &self.sequence.primary_cores
    }

    /// Whether the primaries are meant to be on several nodes.
    #[inline]
    pub fn are_primaries_spread(&self) -> bool {
        self.sequence.are_primaries_spread
    }

    /// The batches that this core has begun in the present generation, if that is spread.
    #[inline]
    pub fn spread_batches(&self) -> u64 {
        if self.core.watermark.is_spread { self.batches.lead.begun } else { 0 }
    }

    /// The shard of this core that should admit runs, if the primaries are spread.
    #[inline]
    pub fn home_of_runs(&self) -> Option<ShardId> {
        self.sequence.home
    }

    /// Chooses that shard, after a change of the map or of who is alive. It needs a quorum, or runs on healthy keys
    /// would fail. Any primary on another node than the sequencer would add round trips.
    pub(super) fn choose_home(&mut self) {
        let (map, is_needed) = (&self.view.map, self.sequence.is_kept && self.sequence.are_primaries_spread);
        let lead = map.placement(map.lead_shard()).primary;
        let is_fit =
            |shard: &&LoggedShard| is_needed && shard.can_commit(&self.view) && map.left_out(shard.id).is_none();
        let fit = self.shards.iter().filter(is_fit).map(|shard| shard.id);
        self.sequence.home = fit.min_by_key(|shard| map.placement(*shard).primary != lead);
    }

    /// Call it after the sections of a message, and after the work of a turn.
    #[inline(always)]
    pub(super) fn attend_sequence(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, is_turn: bool) {
        if self.core.watermark.sequence.stage != GenerationStage::Over || self.batches.is_due {
            self.attend_generation(driver, is_turn);
        }
    }

    #[inline(never)]
    fn attend_generation(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, is_turn: bool) {
        let has_primaries = self.view.map.sequencer() == Some(self.view.me) || self.core.watermark.is_spread;
        if is_turn {
            if let Some(held) = self.core.watermark.take_held() {
                // A primary's journal has had each part that a replica has confirmed.
                let is_confirmed = has_primaries && !self.sequence.has_lone_copies;
                let is_hasty = is_confirmed || self.core.planted.has(Bug::CountsBeforeJournal);
                self.write_to_lead(LetterContent::Held(held), self.core.disk.is_some() && !is_hasty, driver.out);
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
        self.report_miss(driver.now.mono, driver.out);
        self.report_generation(driver.now, driver.store, driver.out);
    }

    /// Goes on with all that no input may wake.
    pub(super) fn on_sequence_tick(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        (self.batches.lead.is_paused, self.batches.makes_way) = (false, false);
        self.batches.is_due |= self.batches.is_waiting();
        self.is_busy |= self.batches.is_waiting();
        self.core.watermark.on_tick();
        self.check_generation_overdue(now.mono);
        self.on_post_tick(now.mono);
        self.report_stall(now.mono, out);
        self.report_miss(now.mono, out);
        self.report_returns(now, store, out);
        self.report_generation(now, store, out);
    }

    /// Whether a snapshot may end whose walk is over: all parts that it may have are committed or undone. The journal
    /// then gets notes that say so, and the snapshot must not count without them.
    pub fn settle_snapshot(&mut self, store: &mut Store) -> bool {
        if self.view.map.sequence.generation == 0 || self.core.planted.has(Bug::SnapshotHasOpenParts) {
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

    /// The number of batches that this core has numbered, and that its watermark has not reached.
    pub(super) fn open_batches(&self) -> u64 {
        self.batches.lead.last.number.saturating_sub(self.core.watermark.batch().number)
    }
}
