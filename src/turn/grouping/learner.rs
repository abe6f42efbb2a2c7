//! Gives the samples of all cores to the [`Learner`], checks what it proposes against the shards, and changes the
//! rules.

use std::sync::atomic::Ordering;
use std::time::Duration;

use gridkv_cluster::learning::{self, BARRED_FOR, Learner, Lesson, NEARLY_FULL, UseWindow, crowds_its_node};
use gridkv_cluster::map::Placement;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::together::layout::{GroupLayout, LearnedRule, RuleSet};
use gridkv_engine::uses::UseSample;

use super::is_primary;
use crate::clock::unix_ms;
use crate::commands::hot_keys::escaped;
use crate::coordinate::layout;
use crate::cores::CoreRc;
use crate::cores::gather::each_core;
use crate::data::layout::{ShardCensus, memory_of};

/// Most samples of each kind in a window. The core does nothing else while it looks at them.
const MOST_SAMPLES: usize = 384;
/// How long it leaves the shards alone after they have spoken against a change.
const AFTER_REFUSAL: Millis = 60_000;
/// The time between two looks at the groups of a node that is nearly full.
const WHILE_FULL: Millis = 5000;
/// How long it ends no further rule. The keys of the last one may have been too large to move, so that it is back.
const AFTER_END: Millis = 600_000;

#[derive(Debug, Default)]
pub(super) struct NodeLearner {
    learner: Learner,
    /// Whether the cores sample all requests.
    is_sampling: bool,
    waits_until: Millis,
    looks_for_room_at: Millis,
    ends_none_until: Millis,
}

/// Every so many of the samples, each for the others.
fn thinned(samples: Vec<UseSample>) -> Vec<UseSample> {
    // A step that divides the length of a client's loop would hide its other kinds.
    let step =
        [1, 2, 3, 7, 13, 31, 61, 127].into_iter().find(|step| samples.len() <= step * MOST_SAMPLES).unwrap_or(251);
    samples
        .into_iter()
        .step_by(step)
        .map(|it| UseSample { weight: it.weight.saturating_mul(step as u32), ..it })
        .collect()
}

fn set_of<'a>(rules: impl IntoIterator<Item = &'a LearnedRule>) -> RuleSet {
    RuleSet { learned: rules.into_iter().cloned().collect(), ..RuleSet::default() }
}

/// The learned rules that are in one group with a rule.
fn group_of(layout: &GroupLayout, rule: &LearnedRule) -> RuleSet {
    set_of(layout.rules().learned.iter().filter(|other| layout.rules().are_together(rule, other)))
}

fn shard_of_group(layout: &GroupLayout, rule: &LearnedRule) -> ShardId {
    let rules = RuleSet { apart: layout.rules().apart.clone(), ..set_of([rule]) };
    layout.keyspace.shard(layout.keyspace.locate(&rules.inner(rule.database, &rule.stem)))
}

fn shown(rules: &[LearnedRule]) -> String {
    Vec::from_iter(rules.iter().map(|rule| escaped(&rule.stem))).join(" ")
}

impl NodeLearner {
    /// Whether it needs windows although there are no samples.
    pub(super) fn has_work(&self, core: &CoreRc) -> bool {
        let has_rules =
            || core.topology.owners.rules().layout().is_some_and(|layout| !layout.rules().learned.is_empty());
        self.is_sampling || core.state.borrow().settings.config.together_learning && has_rules()
    }

    /// A window of this length has ended.
    pub(super) async fn on_window(&mut self, core: &CoreRc, length: Duration) {
        let (layout, is_on) = (layout::known(core), core.state.borrow().settings.config.together_learning);
        // A sequencer with all primaries has all keys, wherever they are.
        let is_on = is_on && !core.replicated_log().is_some_and(|log| log.view().map.gathers_primaries());
        let (is_on, has_rules) = (is_on && layout::may_change(core).is_ok(), !layout.rules().learned.is_empty());
        let mut window = UseWindow { ms: length.as_millis() as Millis, ..UseWindow::default() };
        let has_samples = core.topology.has_samples.swap(false, Ordering::Relaxed);
        // Cores that rest are not woken for nothing.
        if has_samples || self.is_sampling != (is_on && has_rules) {
            let taken = each_core(core, move |core| core.state.borrow_mut().store.heat().uses.take(is_on)).await;
            let (plain, joint): (Vec<_>, Vec<_>) = taken.into_iter().map(|it| (it.plain, it.joint)).unzip();
            let all = |samples: Vec<Vec<UseSample>>| thinned(samples.into_iter().flatten().collect());
            (window.plain, window.joint) = (all(plain), all(joint));
            self.is_sampling = is_on && (has_rules || !window.joint.is_empty());
            if is_on && !self.is_sampling {
                each_core(core, |core| core.state.borrow_mut().store.heat().uses.is_on = false).await;
            }
        }
        if is_on && let Err(why) = self.decide(core, window, &layout).await {
            tracing::debug!(why, "the learned rules could not be changed; that is tried again");
        }
    }

    async fn decide(&mut self, core: &CoreRc, window: UseWindow, layout: &GroupLayout) -> Result<(), String> {
        let (now, lessons) = (unix_ms(), self.learner.on_window(unix_ms(), window, layout));
        let unused = self.learner.unused(now, layout, |rule| is_primary(core, shard_of_group(layout, rule)));
        let (used, limit) = memory_of(&core.state.borrow().store, &core.state.borrow().settings);
        if limit > 0
            && used as f64 >= NEARLY_FULL * limit as f64
            && now >= self.looks_for_room_at
            && !layout.is_changing()
        {
            self.looks_for_room_at = now + WHILE_FULL;
            if make_room(core, layout, (used, limit)).await? {
                self.looks_for_room_at = now + AFTER_END;
            }
        }
        // A further change makes a move begin again.
        if now < self.waits_until || layout.moves.len() > 1 || !layout.obstacle.is_empty() {
            return Ok(());
        }
        for lesson in lessons {
            self.learn(core, &lesson, limit).await?;
        }
        if !unused.is_empty() && now >= self.ends_none_until && self.census(core, &[], &unused).await?.is_some() {
            self.ends_none_until = now + AFTER_END;
            forget(core, &unused, 0, "hardly any transaction has used their keys for a while").await?;
        }
        Ok(())
    }

    /// `None` if these rules must not change now.
    async fn census(
        &mut self,
        core: &CoreRc,
        sets: &[RuleSet],
        rules: &[LearnedRule],
    ) -> Result<Option<Vec<ShardCensus>>, String> {
        let censuses = layout::census(core, sets, true).await?;
        if !censuses.iter().any(|census| census.has_feed_readers) {
            return Ok(Some(censuses));
        } else if std::mem::replace(&mut self.waits_until, unix_ms() + AFTER_REFUSAL) == 0 {
            tracing::info!(
                rules = shown(rules),
                "learning changes no rule while the change feed has readers, because they would have to copy all keys \
                 again; `gridkv-node admin together` changes rules all the same"
            );
        }
        Ok(None)
    }

    async fn learn(&mut self, core: &CoreRc, lesson: &Lesson, limit: u64) -> Result<(), String> {
        let (mut trial, database) = (layout::known(core), lesson.rules[0].database);
        let before = trial.rules().clone();
        if learning::learn(&mut trial, lesson, 0).is_err() || *trial.rules() == before {
            return Ok(());
        }
        let is_joined = |known: &&LearnedRule| {
            !lesson.rules.contains(known) && lesson.rules.iter().any(|rule| trial.rules().are_together(rule, known))
        };
        let group = set_of(before.learned.iter().filter(is_joined));
        let sets = Vec::from_iter(lesson.rules.iter().map(|rule| set_of([rule])).chain([group]));
        let Some(censuses) = self.census(core, &sets, &lesson.rules).await? else { return Ok(()) };
        let mut sizes = ShardCensus::sum(&censuses);
        let (keys, bytes) = sizes.iter().fold((0, 0), |(keys, bytes), size| (keys + size.keys, bytes + size.bytes));
        let (of_group, rules, mut is_new) = (sizes.pop().unwrap_or_default(), shown(&lesson.rules), false);
        if !self.learner.fits(unix_ms(), lesson, (&sizes, of_group), limit) {
            tracing::info!(rules, keys, bytes, "keys are used together, but are too large to be kept in one shard");
            return Ok(());
        }
        let edit = &mut |layout: &mut GroupLayout| {
            let before = layout.rules().clone();
            learning::learn(layout, lesson, unix_ms())?;
            is_new = *layout.rules() != before;
            Ok(())
        };
        layout::edit(core, edit).await.map_err(|why| why.to_string())?;
        if is_new && lesson.joins {
            tracing::info!(
                rules,
                database = database.index(),
                "learned rules of together give up their own group: transactions use their keys with other learned ones"
            );
        } else if is_new {
            tracing::info!(
                rules,
                database = database.index(),
                transactions_per_second = lesson.per_second,
                group_keys = keys,
                group_bytes = bytes,
                "learned rules of together: transactions keep waiting for the same few of these keys, so all move to one shard"
            );
        }
        Ok(())
    }
}

/// Ends the groups that fill this node while others have room. Returns whether there was one.
async fn make_room(core: &CoreRc, layout: &GroupLayout, memory: (u64, u64)) -> Result<bool, String> {
    let Some((map, me)) = core.replicated_log().map(|log| (log.view().map.clone(), log.view().me)) else {
        return Ok(false);
    };
    let firsts = layout.rules().learned.iter().filter(|rule| group_of(layout, rule).learned[0] == **rule);
    let has_others = |placement: &Placement| map.placements.iter().any(|other| !placement.names(other.primary));
    let (groups, mut has_ended) =
        (firsts.map(|rule| (map.placement(shard_of_group(layout, rule)), group_of(layout, rule))), false);
    for (placement, group) in groups.filter(|(it, _)| it.names(me) && has_others(it)) {
        let censuses = layout::census(core, std::slice::from_ref(&group), true).await?;
        let others = map.placements.iter().zip(&censuses).filter(|(other, _)| !placement.names(other.primary));
        let used = |(used, limit): (u64, u64)| if limit == 0 { 0.0 } else { used as f64 / limit as f64 };
        if crowds_its_node(
            ShardCensus::sum(&censuses)[0],
            memory,
            &Vec::from_iter(others.map(|(_, census)| used(census.memory))),
        ) {
            let why = "their keys fill the memory of this node, and other nodes have room";
            forget(core, &group.learned, unix_ms() + BARRED_FOR, why).await?;
            has_ended = true;
        }
    }
    Ok(has_ended)
}

async fn forget(core: &CoreRc, rules: &[LearnedRule], barred_until: Millis, why: &str) -> Result<(), String> {
    let edit = &mut |layout: &mut GroupLayout| Ok(learning::forget(layout, rules, barred_until)?);
    layout::edit(core, edit).await.map_err(|why| why.to_string())?;
    tracing::info!(
        rules = shown(rules),
        database = rules[0].database.index(),
        why,
        "learned rules of together have ended"
    );
    Ok(())
}
