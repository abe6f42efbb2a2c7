//! Learns which keys are used together, from samples of one node's requests, and when that has ended.
//!
//! A *stem* is a prefix that ends at a colon, or a whole key. Stems are proposed together if, in two windows in a row,
//!
//! | they | because otherwise |
//! |---|---|
//! | have all keys of 20 transactions a second, or of some that wait for half of the time | little is gained |
//! | have all keys of three in four that use them | those still span shards |
//! | have a few keys that half of those transactions use | the transactions run side by side as they are |
//! | each have a quarter of their uses in such transactions | a cache would be confined to one core |
//!
//! A rule is as narrow as the samples allow, so that it takes nothing along that no sample has shown.
//!
//! The first rules of a database share its group. Later ones get a group of their own if they have a common prefix, and
//! no sample uses them with any others. It joins that of the database when transactions come to use both.
//!
//! A rule ends when less than a sixteenth of its uses have been joint ones for ten minutes. That time doubles whenever
//! the rule is learned again within two days, so a job that runs now and then moves its keys only a few times.
//!
//! Not here: taking the samples ([`gridkv_engine::uses`]), and moving the keys ([`crate::spanning::moving`]). The
//! figures behind the thresholds: `docs/internals/decisions/0046-learning.md`.

mod groups;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::store::GroupSize;
use gridkv_engine::together::layout::{GroupLayout, LearnedRule, MOST_LEARNED, RuleNote, RuleSet, may_learn};
use gridkv_engine::uses::{SAMPLED_KEY_LEN, UseSample};

/// Transactions a second that are worth a move; and those that are worth adding to a group.
const LEAST_RATE: f64 = 20.0;
const LEAST_RATE_OF_STEM: f64 = 2.0;
/// Fewer samples may be chance.
const LEAST_SAMPLES: usize = 16;
const LEAST_SAMPLES_OF_STEM: usize = 4;
/// Seconds of waiting in each second that are worth a move at any rate, and the samples that must show it.
const LEAST_WAITING: f64 = 0.5;
const LEAST_WAITING_SAMPLES: usize = 4;
const HOT_KEYS: usize = 4;
const DEEPEST_STEM: usize = 4;
/// A stem with more kinds of keys below it stays whole.
const MOST_KINDS: usize = 16;
/// Most bytes of a group when it gets a further rule.
const LARGEST_GROUP: u64 = 1 << 30;

const MINUTE: Millis = 60_000;
const PATIENCE: Millis = 10 * MINUTE;
const DAY: Millis = 24 * 60 * MINUTE;
/// How long a rule that has filled a node is not learned again.
pub const BARRED_FOR: Millis = 60 * MINUTE;
const MOST_NOTES: usize = 2 * MOST_LEARNED;

/// The samples of a node in about a second.
#[derive(Clone, Debug, Default)]
pub struct UseWindow {
    /// Its length.
    pub ms: Millis,
    /// See [`gridkv_engine::uses::UseSamples`].
    pub plain: Vec<UseSample>,
    /// See there, too.
    pub joint: Vec<UseSample>,
}

/// Rules that are worth a move together.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Lesson {
    /// All of one database.
    pub rules: Vec<LearnedRule>,
    /// The transactions a second that they would keep in one shard.
    pub per_second: u64,
    /// The key that most of those use.
    pub hot_key: Vec<u8>,
    /// The prefix of the rules, if they could be a group of their own.
    pub apart: Option<LearnedRule>,
    /// Whether the rules are known, and must give up their own groups.
    pub joins: bool,
}

/// A sampled transaction that rules could keep in one shard.
struct JointUse<'a> {
    database: Database,
    /// Those that no rule has yet, and the others.
    keys: Vec<&'a [u8]>,
    grouped: Vec<&'a [u8]>,
    /// Its part of the rate in each window.
    rates: [f64; 2],
    /// Seconds that it has taken.
    waited: f64,
}

/// The stems of a key, from the shortest on.
fn stems(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let ends = key.iter().enumerate().filter(|(_, byte)| **byte == b':').map(|(at, _)| at + 1);
    let whole = (!key.is_empty() && key.len() < SAMPLED_KEY_LEN && !key.ends_with(b":")).then_some(key.len());
    ends.chain(whole).take(DEEPEST_STEM).map(|end| &key[..end])
}

fn sum<'a>(uses: impl IntoIterator<Item = &'a JointUse<'a>>) -> [f64; 2] {
    uses.into_iter().fold([0.0; 2], |sum, it| [sum[0] + it.rates[0], sum[1] + it.rates[1]])
}

fn rate_of(sample: &UseSample, window: &UseWindow) -> f64 {
    f64::from(sample.weight) * 1000.0 / window.ms.max(1) as f64
}

#[derive(Debug, Default)]
pub struct Learner {
    last: UseWindow,
    /// Rules that were too large, until they are tried again. Narrower ones may be proposed meanwhile.
    too_large: BTreeMap<LearnedRule, Millis>,
    /// When each rule was last of use, or first seen.
    used_at: BTreeMap<LearnedRule, Millis>,
}

impl Learner {
    /// Takes the next window. Returns what is worth learning.
    pub fn on_window(&mut self, now: Millis, window: UseWindow, layout: &GroupLayout) -> Vec<Lesson> {
        self.too_large.retain(|_, until| now < *until);
        self.used_at.retain(|rule, _| layout.rules().learned.contains(rule));
        for rule in &layout.rules().learned {
            let weight = |samples: &[UseSample]| -> u64 {
                let is_of_rule = |key: &Vec<u8>| rule.matches(Database::of(key).0, Database::of(key).1);
                samples
                    .iter()
                    .map(|it| u64::from(it.weight) * it.keys.iter().filter(|key| is_of_rule(key)).count() as u64)
                    .sum()
            };
            let (joint, used_at) = (weight(&window.joint), self.used_at.entry(rule.clone()).or_insert(now));
            if joint > 0 && 16 * joint >= weight(&window.plain) {
                *used_at = now;
            }
        }
        let before = std::mem::replace(&mut self.last, window);
        let mut lessons = self.lessons(now, [&before, &self.last], layout);
        lessons.extend(groups::entangled([&before, &self.last], layout.rules()));
        lessons.retain(|it| !it.joins || it.rules.iter().all(|rule| !self.too_large.contains_key(rule)));
        lessons
    }

    fn lessons(&self, now: Millis, windows: [&UseWindow; 2], layout: &GroupLayout) -> Vec<Lesson> {
        let mut uses = joint_uses(windows, layout.rules());
        let mut joint = BTreeMap::<(Database, &[u8]), [f64; 2]>::new();
        for it in &uses {
            for stem in it.keys.iter().flat_map(|key| stems(key)) {
                let rates = joint.entry((it.database, stem)).or_default();
                *rates = [rates[0] + it.rates[0], rates[1] + it.rates[1]];
            }
        }
        joint.retain(|_, rates| rates[0].min(rates[1]) >= LEAST_RATE_OF_STEM);
        let mut plain = BTreeMap::<(Database, &[u8]), f64>::new();
        for sample in &windows[1].plain {
            let (database, key) = Database::of(&sample.keys[0]);
            for stem in stems(key).filter(|stem| joint.contains_key(&(database, stem))) {
                *plain.entry((database, stem)).or_default() += rate_of(sample, windows[1]);
            }
        }
        let is_related = |rule: &LearnedRule, (database, stem): (Database, &[u8])| {
            rule.database == database && (rule.stem.starts_with(stem) || rule.matches(database, stem))
        };
        joint.retain(|name, rates| {
            4.0 * rates[1] >= plain.get(name).copied().unwrap_or(0.0)
                && !self.too_large.keys().any(|rule| rule.database == name.0 && rule.stem.starts_with(name.1))
                && !layout.notes.iter().any(|note| now < note.barred_until && is_related(&note.rule, *name))
        });
        let (mut lessons, joint) = (Vec::new(), &joint);
        for depth in 0..DEEPEST_STEM {
            let stem_of = |database, key| {
                let fitting = || stems(key).filter(move |stem| joint.contains_key(&(database, *stem)));
                let is_deep = |stem: &&[u8]| !stem.ends_with(b":") || stems(stem).count() > depth;
                fitting().find(is_deep)
            };
            let (found, taken) = lessons_at(&uses, &stem_of);
            lessons.extend(found);
            let mut nth = 0..;
            uses.retain(|_| !taken.contains(&nth.next().expect("it has no end")));
        }
        lessons
    }

    /// Whether a lesson's keys and those that its group has already fit there. `limit` is a node's memory, or 0.
    pub fn fits(
        &mut self,
        now: Millis,
        lesson: &Lesson,
        (sizes, of_group): (&[GroupSize], GroupSize),
        limit: u64,
    ) -> bool {
        let most = if limit == 0 { LARGEST_GROUP } else { LARGEST_GROUP.min(limit / 4) };
        let fits = sizes.iter().fold(of_group.bytes, |sum, size| sum.saturating_add(size.bytes)) <= most;
        if let Some((rule, _)) = lesson.rules.iter().zip(sizes).max_by_key(|(_, size)| size.bytes).filter(|_| !fits) {
            self.too_large.insert(rule.clone(), now + PATIENCE);
        }
        fits
    }

    /// Those of these rules that are of no use any more. Only the primary of a group sees its joint uses.
    pub fn unused(
        &mut self,
        now: Millis,
        layout: &GroupLayout,
        is_served: impl Fn(&LearnedRule) -> bool,
    ) -> Vec<LearnedRule> {
        self.used_at.iter_mut().filter(|(rule, _)| !is_served(rule)).for_each(|(_, used_at)| *used_at = now);
        let patience = |rule: &LearnedRule| {
            let times = layout.notes.iter().find(|note| note.rule == *rule).map_or(1, |note| note.times);
            DAY.min(PATIENCE << times.clamp(1, 16) >> 1)
        };
        let unused = self.used_at.iter().filter(|(rule, used_at)| now >= **used_at + patience(rule));
        unused.map(|(rule, _)| rule.clone()).collect()
    }
}

fn joint_uses<'a>(windows: [&'a UseWindow; 2], rules: &RuleSet) -> Vec<JointUse<'a>> {
    let (named, mut uses) = (RuleSet::of_named(rules.named.clone()), Vec::new());
    for (nth, window) in windows.into_iter().enumerate() {
        for sample in &window.joint {
            let (database, keys) = (Database::of(&sample.keys[0]).0, sample.keys.iter().map(|key| Database::of(key)));
            if keys.clone().all(|(of, key)| of == database && may_learn(key) && !named.has(of, key)) {
                let (grouped, keys): (_, Vec<_>) = keys.map(|(_, key)| key).partition(|key| rules.has(database, key));
                let rates = [0, 1].map(|at| if at == nth { rate_of(sample, window) } else { 0.0 });
                let waited = f64::from(sample.waited_ms) / 1000.0;
                uses.extend((!keys.is_empty()).then_some(JointUse { database, keys, grouped, rates, waited }));
            }
        }
    }
    uses
}

type StemFamily<'a> = BTreeSet<(Database, &'a [u8])>;

/// The lessons if each key is taken by this stem, and the numbers of the uses that they cover.
fn lessons_at<'a>(
    uses: &'a [JointUse<'a>],
    stem_of: &dyn Fn(Database, &'a [u8]) -> Option<&'a [u8]>,
) -> (Vec<Lesson>, BTreeSet<usize>) {
    // Stems that one transaction uses are in one family.
    let mut families: Vec<(StemFamily<'a>, Vec<usize>)> = Vec::new();
    for (nth, it) in uses.iter().enumerate() {
        let stems = it.keys.iter().map(|key| Some((it.database, stem_of(it.database, key)?)));
        let Some(stems) = stems.collect::<Option<BTreeSet<_>>>() else { continue };
        let mut related: Vec<_> = families.extract_if(.., |(known, _)| !known.is_disjoint(&stems)).collect();
        related.sort_by_key(|(_, covered)| covered.len());
        let mut family = related.pop().unwrap_or_default();
        for (stems, covered) in related.into_iter().chain([(stems, vec![nth])]) {
            family.0.extend(stems);
            family.1.extend(covered);
        }
        families.push(family);
    }
    let (mut lessons, mut taken) = (Vec::new(), BTreeSet::new());
    for (stems, numbers) in families {
        let covered: Vec<&JointUse<'_>> = numbers.iter().map(|nth| &uses[*nth]).collect();
        let (rates, adds_to_group) = (sum(covered.iter().copied()), covered.iter().all(|it| !it.grouped.is_empty()));
        let (least, samples) =
            if adds_to_group { (LEAST_RATE_OF_STEM, LEAST_SAMPLES_OF_STEM) } else { (LEAST_RATE, LEAST_SAMPLES) };
        let waiting = |window: usize| covered.iter().map(|it| it.rates[window] * it.waited).sum::<f64>();
        let hurts = waiting(0).min(waiting(1)) >= LEAST_WAITING && covered.len() >= LEAST_WAITING_SAMPLES;
        if !hurts && (rates[0].min(rates[1]) < least || covered.len() < samples) {
            continue;
        }
        let is_of_family =
            |it: &JointUse<'a>, key| stem_of(it.database, key).is_some_and(|stem| stems.contains(&(it.database, stem)));
        let touching = sum(uses.iter().filter(|it| it.keys.iter().any(|key| is_of_family(it, key))));
        if let Some(hot_key) =
            hot_key_of(&covered).filter(|_| 4.0 * (rates[0] + rates[1]) >= 3.0 * (touching[0] + touching[1]))
        {
            let narrow = |(database, stem): &(Database, &[u8])| {
                let (database, mut keys) = (*database, Vec::new());
                for it in &covered {
                    keys.extend(
                        it.keys.iter().filter(|key| stem_of(database, key) == Some(stem)).map(|key| (*key, it.rates)),
                    );
                }
                narrowed(stem, &keys).into_iter().map(move |stem| LearnedRule { database, stem })
            };
            let rules = Vec::from_iter(stems.iter().flat_map(narrow));
            let mut whole = Lesson { rules, per_second: rates[1].ceil() as u64, hot_key, apart: None, joins: false };
            lessons.extend(groups::split_off_independent(&mut whole, &covered));
            lessons.extend(Some(whole).filter(|rest| !rest.rules.is_empty()));
            taken.extend(numbers);
        }
    }
    (lessons, taken)
}

/// The key that most of these transactions use, if half of them use one of a few.
fn hot_key_of(uses: &[&JointUse<'_>]) -> Option<Vec<u8>> {
    let (weight, mut weights) = (|it: &JointUse<'_>| it.rates[0] + it.rates[1], BTreeMap::<&[u8], (f64, usize)>::new());
    for (key, it) in uses.iter().flat_map(|it| it.keys.iter().chain(&it.grouped).map(move |key| (key, it))) {
        let known = weights.entry(key).or_default();
        *known = (known.0 + weight(it), known.1 + 1);
    }
    // One sample may weigh much, and prove nothing.
    let mut hot = Vec::from_iter(weights.into_iter().filter(|(_, (_, samples))| 16 * samples >= uses.len().max(64)));
    hot.sort_by(|a, b| b.1.0.total_cmp(&a.1.0));
    hot.truncate(HOT_KEYS);
    let is_hot = |it: &&&JointUse<'_>| hot.iter().any(|(key, _)| it.keys.contains(key) || it.grouped.contains(key));
    let [of_hot, all]: [f64; 2] =
        [uses.iter().filter(is_hot).map(|it| weight(it)).sum(), uses.iter().map(|it| weight(it)).sum()];
    hot.first().filter(|_| 2.0 * of_hot >= all).map(|(key, _)| key.to_vec())
}

/// The longest stem that all these keys have; or the kinds of keys below that, if both windows show the same few.
fn narrowed(stem: &[u8], keys: &[(&[u8], [f64; 2])]) -> Vec<Vec<u8>> {
    let is_common = |stem: &&[u8]| stem.ends_with(b":") && keys.iter().all(|(key, _)| key.starts_with(stem));
    let common = stems(keys[0].0).filter(is_common).last().filter(|common| common.len() > stem.len()).unwrap_or(stem);
    let mut kinds = BTreeMap::<Option<&[u8]>, [f64; 2]>::new();
    for (key, rates) in keys {
        let known = kinds.entry(stems(key).find(|kind| kind.len() > common.len())).or_default();
        *known = [known[0] + rates[0], known[1] + rates[1]];
    }
    let all: f64 = kinds.values().flatten().sum();
    kinds.retain(|kind, rates| kind.is_some() && rates[0].min(rates[1]) > 0.0);
    let are_steady = kinds.len() <= MOST_KINDS && kinds.values().flatten().sum::<f64>() >= 0.95 * all;
    // Whole keys alone are rather the members of one kind.
    match are_steady && kinds.keys().flatten().any(|kind| kind.ends_with(b":")) {
        true => kinds.into_keys().flatten().map(<[u8]>::to_vec).collect(),
        false => vec![common.to_vec()],
    }
}

fn note_of<'a>(layout: &'a mut GroupLayout, rule: &LearnedRule) -> &'a mut RuleNote {
    let known = layout.notes.extract_if(.., |note| note.rule == *rule).next();
    if layout.notes.len() >= MOST_NOTES {
        let oldest = layout.notes.iter().position(|note| !layout.rules().learned.contains(&note.rule));
        layout.notes.remove(oldest.unwrap_or(0));
    }
    let (learned_at, times, per_second, hot_key, barred_until) = Default::default();
    layout.notes.push(known.unwrap_or(RuleNote {
        rule: rule.clone(),
        learned_at,
        times,
        per_second,
        hot_key,
        barred_until,
    }));
    layout.notes.last_mut().expect("it is pushed above")
}

/// Adds the rules of a lesson, unless they are there, or too many.
///
/// # Errors
/// As [`GroupLayout::change_to`].
pub fn learn(layout: &mut GroupLayout, lesson: &Lesson, now: Millis) -> Result<(), &'static str> {
    let mut rules = layout.rules().clone();
    let is_new =
        |rule: &&LearnedRule| !layout.rules().learned.iter().any(|known| known.matches(rule.database, &rule.stem));
    let new: Vec<LearnedRule> = lesson.rules.iter().filter(is_new).cloned().collect();
    rules.learned.retain(|known| !new.iter().any(|rule| rule.matches(known.database, &known.stem)));
    rules.learned.extend(new.iter().cloned());
    if rules.learned.len() > MOST_LEARNED {
        return Ok(());
    }
    groups::place(&mut rules, &layout.rules().learned, lesson);
    layout.change_to(rules)?;
    for rule in &new {
        let note = note_of(layout, rule);
        note.times = if now < note.learned_at + 2 * DAY { note.times + 1 } else { 1 };
        (note.learned_at, note.per_second, note.hot_key) = (now, lesson.per_second, lesson.hot_key.clone());
    }
    Ok(())
}

/// Removes learned rules. They are not learned again before a time.
///
/// # Errors
/// As [`GroupLayout::change_to`].
pub fn forget(layout: &mut GroupLayout, ended: &[LearnedRule], barred_until: Millis) -> Result<(), &'static str> {
    let mut rules = layout.rules().clone();
    let ended: Vec<LearnedRule> = rules.learned.extract_if(.., |rule| ended.contains(rule)).collect();
    layout.change_to(rules)?;
    ended.iter().for_each(|rule| note_of(layout, rule).barred_until = barred_until);
    Ok(())
}

/// Takes back a change whose keys cannot move, unless an operator has a part in it. Returns whether it has.
pub fn take_back(layout: &mut GroupLayout, now: Millis) -> bool {
    let (before, after) = (layout.settled.clone(), layout.rules().clone());
    let is_ordered = |note: &RuleNote| before.learned.contains(&note.rule) && note.barred_until > now + BARRED_FOR;
    if before == after
        || before.named != after.named
        || layout.notes.iter().any(is_ordered)
        || layout.change_to(before.clone()).is_err()
    {
        return false;
    }
    let added = after.learned.iter().filter(|rule| !before.learned.contains(rule));
    added.for_each(|rule| note_of(layout, rule).barred_until = now + BARRED_FOR);
    true
}

/// The used part of a node's memory limit from which its groups are looked at.
pub const NEARLY_FULL: f64 = 0.8;

/// Whether a group fills a node with this use and this limit, while nodes without a copy of it have room. `others` is
/// the used part of their limits.
pub fn crowds_its_node(group: GroupSize, (used, limit): (u64, u64), others: &[f64]) -> bool {
    let (own, mean) = (used as f64 / limit.max(1) as f64, others.iter().sum::<f64>() / others.len().max(1) as f64);
    limit > 0 && own >= NEARLY_FULL && !others.is_empty() && mean <= own - 0.15 && group.bytes >= limit / 10
}
