//! The driver of a world whose rules of `together` change without pause, and the judgement of where its keys are.
//!
//! | what must hold | unless |
//! |---|---|
//! | after healing, the primary of shard 0 ends the move | |
//! | an append that a disk has had is in its list | a disk was bad |
//! | each version has one content; each list has one entry, named by the last layout | a loss may be real |
//! | a walk within one even epoch finds each list once that had an append before | the same |
//!
//! Not here: what the tasks do (`log/moves.rs`), and how they are polled (`tasks.rs`).

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::{LAYOUT_SHARD, LearnedRule, RuleSet};

use super::LogEvent;
use super::tasks::{TaskEvent, event};
use crate::history::{Rule, Violation};
use crate::log::lists::CellNo;
use crate::log::moves::{LayoutErrand, is_move_due};
use crate::world::{MS, What, World};

/// The time between two looks of the nodes for a move that is due.
const ROUND: u64 = 50 * MS;
/// Most errands at a time, besides those of movers.
const MOST_ERRANDS: usize = 3;
/// In each fifth seed, a walk pauses a move by a clock that is so far ahead.
const WRONG_CLOCK_MS: Millis = 5 * 3_600_000;

/// The entries of each list in the primaries: their inner keys and their cells.
pub(super) type ListEntries = Vec<Vec<(Vec<u8>, CellNo)>>;

impl World {
    pub(super) fn has_moves(&self) -> bool {
        self.list_options().is_some_and(|options| options.errand_ms > 0)
    }

    fn begin_errand(&mut self, node: usize, errand: LayoutErrand) -> u64 {
        self.trace.note(self.time, node, None, || format!("begins {errand:?}").chars().take(60).collect());
        let (timeout, planted) = (self.options.timeout_ms, self.planted);
        self.spawn(node, 0, None, async move |host| errand.run(host, timeout, planted).await.map(|()| Vec::new()))
    }

    /// Each node that takes itself for the primary of shard 0 moves keys, if that is due.
    pub(super) fn attend_movers(&mut self) {
        for node in self.awake_nodes() {
            let (lists, state) = (&self.log.lists, &self.nodes[node]);
            let (view, rules) = (state.cores[0].shards.view(), lists.layouts.borrow().of(node));
            if rules.layout().is_some_and(|layout| is_move_due(layout, state.wall(self.time), self.planted))
                && view.map.placement(LAYOUT_SHARD).primary == view.me
                && !lists.errands.movers.get(&node).is_some_and(|task| lists.is_running(*task))
            {
                let task = self.begin_errand(node, LayoutErrand::Move);
                self.log.lists.errands.movers.insert(node, task);
            }
        }
        self.push(ROUND, event(TaskEvent::Round));
    }

    /// Any node begins an edit, a walk, a rest or a flush.
    pub(super) fn draw_errand(&mut self) {
        let Some(mean) = self.list_options().map(|options| options.errand_ms).filter(|_| !self.healed) else { return };
        let (mut open, awake) = (std::mem::take(&mut self.log.lists.errands.others), self.awake_nodes());
        open.retain(|task| self.log.lists.is_running(*task));
        if open.len() < MOST_ERRANDS && !awake.is_empty() {
            let (node, count) = (*self.chooser.pick(&awake), u64::from(self.options.shards));
            let shard = ShardId(self.chooser.below(count) as u16);
            let errand = match self.chooser.below(20) {
                0 => LayoutErrand::Rest,
                1 | 2 => LayoutErrand::Flush(shard, ShardId(self.log_options().shards[0])),
                3..9 => LayoutErrand::Edit(self.draw_rules()),
                _ => {
                    let (first, rest) = (0..self.options.shards).map(ShardId).partition(|_| self.chooser.chance(500));
                    let ahead = if self.options.seed % 5 == 4 { WRONG_CLOCK_MS } else { 0 };
                    LayoutErrand::Walk([first, rest], self.chooser.chance(150).then_some(ahead))
                }
            };
            open.push(self.begin_errand(node, errand));
        }
        self.log.lists.errands.others = open;
        let after = 1 + self.chooser.exponential(mean * MS);
        self.push(after, event(TaskEvent::Errand));
    }

    /// Lets a power cut wait for the next step that moves keys. False if another one waits.
    pub(in crate::world) fn await_moved_keys(&mut self, after_ms: Millis) -> bool {
        let moved = self.log.lists.layouts.borrow().counts[0];
        self.log.lists.errands.power_cut.replace((moved, after_ms)).is_none()
    }

    /// Lets all nodes lose power, if a cut has waited for the step that a task has just committed.
    pub(super) fn cut_power_after_step(&mut self) {
        let moved = self.log.lists.layouts.borrow().counts[0];
        if let Some((_, after_ms)) = self.log.lists.errands.power_cut.take_if(|(before, _)| *before < moved) {
            for node in 0..self.nodes.len() {
                self.push(after_ms * MS, What::Log(LogEvent::Crash { node, cuts_power: true }));
            }
        }
    }

    fn draw_rules(&mut self) -> RuleSet {
        let (cells, r) = (self.log.lists.cells.borrow(), &mut self.chooser);
        let (database, mut named, mut learned) = (cells.database, Vec::new(), Vec::new());
        for prefix in &cells.prefixes {
            match r.below(4) {
                0 => named.push(prefix.clone()),
                1 => learned.push(LearnedRule { database, stem: prefix.clone().into_bytes() }),
                _ => {}
            }
        }
        learned.extend(r.chance(200).then(|| LearnedRule { database, stem: r.pick(&cells.keys).clone() }));
        // The keys of plain requests are in the first one.
        named.extend((database != Database::FIRST && r.chance(100)).then(|| format!("db:{}", database.index())));
        // Such a group is where that of the named rule would be.
        let apart = learned.iter().filter(|rule| rule.parts().is_some()).skip(1).cloned().collect();
        RuleSet { named: named.join(" ").parse().expect("these are rules"), learned, apart }
    }

    fn primary_of(&self, shard: ShardId) -> Option<usize> {
        self.nodes.iter().position(|node| node.up && node.no == self.newest.placement(shard).primary)
    }

    fn store_of_primary(&mut self, shard: ShardId) -> Option<&mut Store> {
        let node = self.primary_of(shard).map(|node| &mut self.nodes[node])?;
        node.core_of(shard.0).map(|core| &mut node.cores[core].store)
    }

    /// Why the keys are not at rest.
    pub(super) fn move_unrest(&self) -> Option<String> {
        let rules = self.log.lists.layouts.borrow().of(self.primary_of(LAYOUT_SHARD)?);
        rules.is_changing().then(|| format!("the move has not ended: {:?}", rules.layout()))
    }

    /// `None` if a shard has no primary.
    pub(super) fn list_entries(&mut self) -> Option<ListEntries> {
        let cells = self.log.lists.cells.clone();
        let (cells, mut names) = (cells.borrow(), Vec::new());
        let mut entries = vec![Vec::new(); cells.keys.len()];
        for shard in (0..self.options.shards).map(ShardId) {
            let store = self.store_of_primary(shard)?;
            store.list_keys(shard, KeyHash::MIN, usize::MAX, 0, &mut |_, entry, _| names.push(entry.key.to_vec()));
            for name in names.drain(..) {
                if let Some(list) = cells.list_named(Database::of(&name).1) {
                    let cell = cells.cell_in(store, &name);
                    entries[list].push((name, cell));
                }
            }
        }
        Some(entries)
    }

    /// Whether a loss of any shard may be real. Each one takes part in moves.
    pub(super) fn may_have_lost(&self) -> bool {
        match self.options.disks() {
            Some(_) => self.log.flaws.may_take_back(0..u64::MAX),
            None => !self.log.losses.is_empty(),
        }
    }

    /// The first broken rule of the table in the file's head.
    pub(super) fn judge_moves(&mut self, entries: &ListEntries) -> Option<Violation> {
        let last = self.store_of_primary(LAYOUT_SHARD)?.layout_after(LAYOUT_SHARD, 0);
        let rules = last.map_or(TogetherRules::NONE, |layout| TogetherRules::NONE.with_layout(layout));
        let (cells, layouts) = (self.log.lists.cells.borrow(), self.log.lists.layouts.borrow());
        let broken = |rule, at, what| Some(Violation { rule, what, at, key: None });
        if self.options.disks().is_some() && !self.log.flaws.may_take_back(0..1) {
            let ids = |of: &Vec<(_, CellNo)>| of.iter().flat_map(|(_, cell)| cells.list_of(*cell)).collect();
            let lists: Vec<std::collections::BTreeSet<u64>> = entries.iter().map(ids).collect();
            let mut kept = cells.appends.iter().filter(|it| !self.log.flaws.may_take_back(it.time.clone()));
            if let Some(lost) = kept.find(|it| !lists[it.list].contains(&it.id.into())) {
                return broken(Rule::Durability, self.time, format!("the disks have had {lost:?}, and it is lost"));
            }
        }
        if self.may_have_lost() {
            return None;
        } else if let Some(version) = layouts.forked {
            return broken(Rule::OneName, self.time, format!("nodes have seen two layouts with version {version}"));
        } else if let Some((version, _)) = layouts.by_version.last_key_value().filter(|it| *it.0 > rules.version()) {
            return broken(Rule::OneName, self.time, format!("shard 0 lacks version {version} of the layout"));
        }
        for (list, entries) in entries.iter().enumerate() {
            let name = rules.inner(cells.database, &cells.keys[list]);
            if let Some((other, _)) = entries.iter().find(|(other, _)| other[..] != name[..]) {
                let [name, other] = [&name[..], other].map(<[u8]>::escape_ascii);
                return broken(Rule::OneName, self.time, format!("list {list} is named {name}, and is at {other}"));
            }
        }
        layouts.wrong_walk.clone().and_then(|(at, what)| broken(Rule::WholeWalk, at, what))
    }
}
