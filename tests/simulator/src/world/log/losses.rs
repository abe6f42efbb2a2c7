//! When a cluster on disk may count a possible loss, and which answers it may then take back.
//!
//! | copies of the shard that have not caught up since | the map may count a loss | answers that may be taken back |
//! |---|---|---|
//! | a clean stop, or any crash under `always` | never | none |
//! | a torn end | after the patience | none |
//! | a kill under an interval, or a crash before an incarnation was noted | if a majority, or after the patience | none |
//! | a power cut under an interval | the same | the same condition: those of the interval and 0.5 s |
//! | a bad disk | the same | the same condition: all |
//! | old data that may show what a later power cut has undone | at once, one time | as for a bad disk |
//!
//! A filling copy is part of such a majority. So is one in a full sync, if a power cut or a bad disk has left no
//! sound copy.
//!
//! After a count in a generation, its cut may count one in each shard whose parts it drops. That takes back no more
//! than the earlier ones may. A generation has no cut if most copies of a shard are gone, or after a fork.
//!
//! All answers before a count must agree with each other. So a loss that is not counted is a violation.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::RequestKind;
use gridkv_cluster::map::{GenerationStage, Map, Replica, Standing};
use gridkv_engine::hash::ShardId;

use crate::history::{Rule, Violation};
use crate::log::history::{LogCommand, LogHistory, Told};
use crate::log::serial::{self, ShardFate};
use crate::world::{MS, World, set};

/// What a power cut may lose besides its interval.
const SYNC_SLACK_MS: u64 = 500;

/// What has happened to a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyHarm {
    /// The map does not call it complete.
    Absent,
    /// Its file has a torn end.
    Torn,
    /// It lacks nothing, but cannot know that.
    Doubted,
    /// It has lost power at that time, and may lack what was not synced.
    Cut(u64),
    /// It may lack anything.
    Bad,
    /// Besides that, it may call a record committed that the others never had.
    Old,
}

/// A counted loss that may be real.
#[derive(Clone, Copy, Debug)]
struct AllowedLoss {
    /// Answers from then on may be taken back.
    from: u64,
    /// When it was counted, and the term that began then.
    at: u64,
    term: u64,
}

#[derive(Debug, Default)]
pub(super) struct CopyFlaws {
    /// By node and shard: each harm, and when the copy had caught up again.
    harms: BTreeMap<(usize, u16), Vec<(CopyHarm, u64)>>,
    /// By shard: when its term began.
    term_began: BTreeMap<u16, u64>,
    allowed: BTreeMap<u16, Vec<AllowedLoss>>,
    /// The last generation in which a loss was counted, and from when on its losses may take answers back.
    lossy_generation: Option<(u64, Option<u64>)>,
    /// When the last loss was counted that leaves a generation without a cut.
    pub(super) last_without_cut: Option<u64>,
}

impl CopyFlaws {
    pub(super) fn add(&mut self, node: usize, shards: Range<u16>, harm: CopyHarm) {
        shards.for_each(|shard| self.harms.entry((node, shard)).or_default().push((harm, u64::MAX)));
    }

    pub(super) fn mend(&mut self, node: usize, shard: u16, at: u64) {
        self.harms.get_mut(&(node, shard)).into_iter().flatten().for_each(|(_, until)| *until = at.min(*until));
    }

    pub(super) fn has_open(&self, node: usize) -> bool {
        self.harms.range((node, 0)..(node + 1, 0)).flat_map(|(_, harms)| harms).any(|(_, until)| *until == u64::MAX)
    }

    /// Whether a loss of any shard may take back the answer to a request of this time.
    pub(super) fn may_take_back(&self, time: Range<u64>) -> bool {
        self.may_take_back_in(|_| true, time)
    }

    /// The same for the shards that are meant.
    pub(super) fn may_take_back_in(&self, is_meant: impl Fn(u16) -> bool, time: Range<u64>) -> bool {
        let mut losses = self.allowed.iter().filter(|(shard, _)| is_meant(**shard)).flat_map(|(_, losses)| losses);
        losses.any(|loss| loss.from <= time.end && time.start <= loss.at)
    }

    /// An old copy shows the others once what they never had. Afterwards it is merely bad.
    fn use_up_old(&mut self, shard: u16) {
        let harms = self.harms.iter_mut().filter(|((_, of), _)| *of == shard).flat_map(|(_, harms)| harms);
        harms.filter(|(harm, _)| *harm == CopyHarm::Old).for_each(|(harm, _)| *harm = CopyHarm::Bad);
    }

    fn since(&self, node: usize, shard: u16, from: u64) -> Vec<CopyHarm> {
        let harms = self.harms.get(&(node, shard)).into_iter().flatten();
        harms.filter(|(_, until)| *until >= from).map(|(harm, _)| *harm).collect()
    }
}

impl World {
    /// Judges the losses that a map counts, before it becomes the newest one.
    pub(in crate::world) fn judge_counted_losses(&mut self, map: &Map) {
        let Some(disks) = self.options.disks() else { return };
        let former = self.newest.clone();
        for (shard, (before, after)) in (0..).zip(former.placements.iter().zip(&map.placements)) {
            let began = self.log.flaws.term_began.get(&shard).copied().unwrap_or(0);
            if after.primary_epoch != before.primary_epoch {
                self.log.flaws.term_began.insert(shard, self.time);
            }
            if after.losses == before.losses {
                continue;
            }
            let (generation, is_cut) =
                (former.sequence.generation, matches!(map.sequence.stage, GenerationStage::Cut(_)));
            let in_generation =
                self.log.flaws.lossy_generation.filter(|(lossy, _)| *lossy == generation).map(|(_, from)| from);
            if let Some(from) = in_generation.filter(|_| former.sequence.stage == GenerationStage::Closed && is_cut) {
                let loss = from.map(|from| AllowedLoss { from, at: self.time, term: after.term() });
                self.log.flaws.allowed.entry(shard).or_default().extend(loss);
                continue;
            }
            // A copy that is filling or given up counts in no promotion. Neither does one of an incarnation that has
            // ended before it heard of its admission.
            let harms = |replica: &Replica| {
                let incarnation = self.incarnations.get(&replica.node);
                let mut harms = incarnation
                    .map_or(vec![CopyHarm::Doubted], |incarnation| self.log.flaws.since(incarnation.0, shard, began));
                let is_lost = former.member(replica.node).is_none_or(|member| member.standing == Standing::Lost);
                harms.extend((replica.filling || is_lost).then_some(CopyHarm::Absent));
                harms
            };
            let mut copies: Vec<Vec<CopyHarm>> = before.replicas.iter().map(harms).collect();
            let gone = copies.iter().filter(|harms| harms.contains(&CopyHarm::Absent)).count();
            let awaits_cut = matches!(former.sequence.stage, GenerationStage::Open | GenerationStage::Closed);
            let has_forked = map.epoch > former.epoch + 1 || map.lineage.reunions != former.lineage.reunions;
            if has_forked || awaits_cut && 2 * gone > copies.len() && former.left_out(ShardId(shard)).is_none() {
                self.log.flaws.last_without_cut = Some(self.time);
            }
            let is_sound =
                |(replica, harms): (&Replica, &Vec<_>)| harms.is_empty() && !self.is_syncing(replica.node, shard);
            if copies.iter().flatten().any(|harm| matches!(harm, CopyHarm::Cut(_) | CopyHarm::Bad))
                && !before.replicas.iter().zip(&copies).any(is_sound)
            {
                copies.iter_mut().filter(|harms| harms.is_empty()).for_each(|harms| harms.push(CopyHarm::Absent));
            }
            let has_waited = self.time >= began + self.log_options().limits.patience_ms * MS;
            let are_enough = |is_harmed: &dyn Fn(CopyHarm) -> bool| {
                let count =
                    |is: &dyn Fn(CopyHarm) -> bool| copies.iter().filter(|of| of.iter().any(|&h| is(h))).count();
                has_waited && count(&|harm| harm != CopyHarm::Absent && is_harmed(harm)) > 0
                    || count(&|harm| harm == CopyHarm::Absent || is_harmed(harm)) > copies.len() / 2
            };
            let has_old = copies.iter().flatten().any(|harm| *harm == CopyHarm::Old);
            if !has_old && !are_enough(&|harm| has_waited || harm != CopyHarm::Torn) {
                let what = format!("shard {shard}: a loss is counted without a cause: {}; {copies:?}", set(before));
                let key = Some((shard.into(), false));
                self.violation.get_or_insert(Violation { rule: Rule::Durability, what, at: self.time, key });
                self.over = true;
            }
            self.log.flaws.use_up_old(shard);
            let lost_from = |harm: CopyHarm| match harm {
                CopyHarm::Cut(at) => Some(at.saturating_sub((disks.interval_ms.unwrap_or(0) + SYNC_SLACK_MS) * MS)),
                CopyHarm::Bad | CopyHarm::Old => Some(0),
                CopyHarm::Absent | CopyHarm::Torn | CopyHarm::Doubted => None,
            };
            let from = copies.iter().flatten().filter_map(|&harm| lost_from(harm)).min();
            let from = from.filter(|_| are_enough(&|harm| lost_from(harm).is_some()));
            if former.left_out(ShardId(shard)).is_none() {
                self.log.flaws.lossy_generation =
                    Some((generation, in_generation.flatten().into_iter().chain(from).min()));
            }
            self.stats.losses[usize::from(from.is_some())] += 1;
            if let Some(from) = from {
                let loss = AllowedLoss { from, at: self.time, term: after.term() };
                self.log.flaws.allowed.entry(shard).or_default().push(loss);
            }
        }
    }

    fn is_syncing(&self, incarnation: NodeNo, shard: u16) -> bool {
        let Some(node) = self.incarnations.get(&incarnation).map(|incarnation| &self.nodes[incarnation.0]) else {
            return false;
        };
        let log = node.core_of(shard).and_then(|core| node.cores[core].shards.log());
        log.is_some_and(|log| !log.copy(ShardId(shard)).is_whole)
    }

    /// Judges a shard's history up to each loss that may be real, and then without the answers that it may take back.
    pub(super) fn judge_across_losses(&self, shard: u16, fate: ShardFate) -> Result<(), Violation> {
        let (mut history, quorums) = (Cow::Borrowed(&self.log.history), self.options.quorums);
        for loss in self.log.flaws.allowed.get(&shard).into_iter().flatten() {
            serial::check(&history, quorums, shard, ShardFate::JudgedUntil(loss.at))?;
            let LogHistory { ops, runs, .. } = history.to_mut();
            for (number, op) in ops.iter_mut().enumerate().filter(|(_, op)| op.shard == shard && op.end >= loss.from) {
                let is_taken_back = match op.told {
                    // A replica shows the former log until it has heard of the new primary.
                    Told::Reply(_) if op.command.kind() == RequestKind::Read && op.is_weak(quorums) => {
                        self.log.first_probe.is_none_or(|first| number < first)
                    }
                    Told::Reply(run) => runs[run - 1].term < loss.term,
                    Told::Done => op.call <= loss.at,
                    Told::Nothing | Told::Failed => false,
                };
                op.told = if is_taken_back { Told::Nothing } else { op.told };
            }
            // The index that a `WATCH` remembers may be one of the former log.
            for at in 0..runs.len() {
                if let LogCommand::Watched(watch) = ops[runs[at].op].command {
                    runs[at].is_watch_intact &= ops[runs[watch - 1].op].told != Told::Nothing;
                }
            }
        }
        serial::check(&history, quorums, shard, fate)
    }
}
