//! The checks that look into the replicas, after each turn that changes one.
//!
//! They find a fault when it happens, and also where no client looks: a committed position never leaves the log,
//! replicas at one position have the same contents, and no replica has found its digest different.

use std::collections::BTreeMap;

use gridkv_cluster::ids::LogPosition;
use gridkv_cluster::log::LogShards;
use gridkv_cluster::map::Map;
use gridkv_engine::hash::ShardId;

use super::CoreOutput;
use crate::held::CommitReport;
use crate::history::{Rule, Violation};
use crate::log::history::ShardContents;
use crate::node::Core;
use crate::world::World;

/// What the replicas of a shard have called committed.
#[derive(Clone, Debug, Default)]
pub(super) struct Commits {
    /// How many losses the map had counted. Each one begins another log.
    losses: u32,
    /// The term that began with the last one.
    since: u64,
    /// For each index, the term and the node that said so.
    terms: BTreeMap<u64, (u64, usize)>,
    /// For each position, the contents and the node that had them.
    contents: BTreeMap<LogPosition, (ShardContents, usize)>,
}

impl Commits {
    /// `may_part`: directories have gone back, so that an index may be committed twice.
    fn add(&mut self, report: &CommitReport, may_part: bool) -> Result<(), (Rule, String)> {
        let CommitReport { node, commit, .. } = *report;
        for &LogPosition { term, index } in report.records.iter().filter(|_| !may_part) {
            let (first, other) = *self.terms.entry(index).or_insert((term, node));
            if first != term {
                let what = format!("index {index} is committed in term {first} on n{other}, in {term} on n{node}");
                return Err((Rule::Committed, what));
            }
        }
        let Some((contents, count)) = report.contents else { return Ok(()) };
        let (first, other) = *self.contents.entry(commit).or_insert((contents, node));
        if first != contents || count != contents.count() as u64 {
            let what = format!("at {commit:?} n{other} has {first:x?}, and n{node} has {contents:x?}");
            return Err((Rule::EqualCopies, what));
        }
        Ok(())
    }

    /// A primary that serves has all that earlier ones have committed.
    fn check_primary(&self, log: &LogShards, shard: ShardId, node: usize) -> Result<(), String> {
        let last = log.copy(shard).last;
        let Some((&index, &(term, other))) = self.terms.iter().rev().find(|(_, (term, _))| *term < last.term) else {
            return Ok(());
        };
        if index >= last.index || log.term_at(shard, index).is_some_and(|own| own != term) {
            return Err(format!(
                "n{node} serves at {last:?} without index {index} of term {term}, which n{other} committed"
            ));
        }
        Ok(())
    }
}

impl World {
    pub(super) fn look_at_copies(&mut self, node: usize, core: usize) {
        if let Some(shard) = self.trace.only().filter(|shard| !self.log_options().shards.contains(shard)) {
            // A shard without keys is only drawn.
            let _ = self.look_at_copy(node, core, ShardId(shard));
        }
        for at in 0..self.log_options().shards.len() {
            let shard = self.log_options().shards[at];
            if let Err(broken) = self.look_at_copy(node, core, ShardId(shard)) {
                self.on_broken_copy(shard, broken);
            }
        }
    }

    fn on_broken_copy(&mut self, shard: u16, (rule, what): (Rule, String)) {
        let (what, key) = (format!("shard {shard}: {what}"), Some((shard.into(), false)));
        self.violation.get_or_insert(Violation { rule, what, at: self.time, key });
        self.over |= !self.options.is_patient;
    }

    pub(super) fn on_commit_report(&mut self, report: &CommitReport) {
        let (may_part, commits) = (self.has_rewound(), &mut self.log.commits[usize::from(report.shard)]);
        if commits.losses == report.losses
            && let Err(broken) = commits.add(report, may_part)
        {
            self.on_broken_copy(report.shard, broken);
        }
    }

    fn look_at_copy(&mut self, node: usize, core: usize, shard: ShardId) -> Result<(), (Rule, String)> {
        let Core { shards, store, driver, .. } = &mut self.nodes[node].cores[core];
        let Some(log) = shards.log().filter(|log| log.view().owned.contains(&shard.0)) else { return Ok(()) };
        let copy = log.copy(shard);
        let before = driver.copies[shard.index()].replace(copy);
        if before == Some(copy) {
            return Ok(());
        }
        self.trace.note(self.time, node, Some(shard.0), || {
            let (commit, last) = (copy.commit, copy.last);
            let role = if copy.is_serving {
                " serves"
            } else if copy.is_returning && copy.is_whole {
                " returns"
            } else if copy.is_whole {
                ""
            } else {
                " not whole"
            };
            let positions = format!("c {}.{} l {}.{}", commit.term, commit.index, last.term, last.index);
            format!("s{} {positions} a {}{role}", shard.0, copy.applied)
        });
        if let Some(before) = before.filter(|before| before.is_whole && !copy.is_whole) {
            let map = log.view().map.clone();
            let is_kept = map.placement(shard).names(log.view().me);
            let verdict = if is_kept { self.judge_overwritten(shard, before.sure, &map) } else { Ok(()) };
            return verdict.map_err(|what| (Rule::Committed, format!("on n{node}, {what}")));
        }
        let (may_part, commits) = (self.log.rewinds.first_at.is_some(), &mut self.log.commits[shard.index()]);
        let placement = log.view().map.placement(shard);
        // After a loss, a replica may hold the former log until it has heard of the new primary.
        let is_current =
            placement.losses == commits.losses && (commits.losses == 0 || copy.commit.term >= commits.since);
        // Index 1 is no record: a primary without a log begins after it, and may be the only one to know.
        // A copy that is back from disk only treats what it shows as committed.
        if driver.is_solo || copy.commit.index <= 1 || !is_current || copy.is_returning {
            return Ok(());
        }
        let (commit, was_current) = (copy.commit, before.filter(|before| before.is_whole && !before.is_returning));
        let known = was_current.map_or(u64::MAX, |before| before.commit.index);
        let position = |index| Some(LogPosition { term: log.term_at(shard, index)?, index });
        let records =
            (known.clamp(1, commit.index - 1) + 1..commit.index).filter_map(position).chain([commit]).collect();
        let primary = match copy.is_serving && before.is_none_or(|before| !before.is_serving || before.is_returning) {
            true if !may_part => commits.check_primary(log, shard, node).map_err(|what| (Rule::Committed, what)),
            _ => Ok(()),
        };
        let shows_commit = copy.is_whole && copy.applied == commit.index && !store.recorder().has_changes();
        let contents = shows_commit.then(|| {
            let hidden = u64::from(store.entries().has_ledger(shard)) + u64::from(store.layout_floor(shard) > 0);
            (self.log.keys[shard.index()].contents(store), store.entries().digest(shard).count - hidden)
        });
        let report = CommitReport { shard: shard.0, node, losses: commits.losses, commit, records, contents };
        if self.log_options().shards.contains(&shard.0) {
            self.emit(node, core, CoreOutput::Commit(Box::new(report)));
        }
        primary
    }

    /// No replica has found itself different from its primary.
    pub(super) fn look_for_mismatches(&mut self, node: usize) {
        let logs = self.nodes[node].cores.iter().filter_map(|core| core.shards.log());
        if logs.map(|log| log.stats().mismatches).sum::<u64>() > 0 {
            let what = format!("n{node} has counted a mismatch");
            self.violation.get_or_insert(Violation { rule: Rule::EqualCopies, what, at: self.time, key: None });
            self.over |= !self.options.is_patient;
        }
    }

    /// Notes the losses that a new map counts. False if this world must have none.
    pub(in crate::world) fn bears_losses(&mut self, map: &Map) -> bool {
        for (shard, (placement, commits)) in (0..).zip(map.placements.iter().zip(&mut self.log.commits)) {
            if placement.losses > commits.losses {
                *commits = Commits { losses: placement.losses, since: placement.term(), ..Commits::default() };
                self.log.losses.entry(shard).or_insert(self.time);
                self.log.lists.last_losses.insert(shard, self.time);
            }
        }
        self.options.log.as_ref().is_some_and(|log| log.is_reckless || log.disks.is_some())
    }
}
