//! Which learned rules get groups of their own, and when those have to join the group of their database.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::database::Database;
use gridkv_engine::together::layout::{LearnedRule, RuleSet};

use super::{JointUse, LEAST_RATE_OF_STEM, LEAST_SAMPLES_OF_STEM, Lesson, UseWindow, rate_of, stems, sum};

/// Makes a lesson of each set of the rules that could be a group of its own. The others stay.
pub(super) fn split_off_independent(whole: &mut Lesson, uses: &[&JointUse<'_>]) -> Vec<Lesson> {
    let describe = |lesson: &mut Lesson| {
        let is_named = |database, key: &[u8]| lesson.rules.iter().any(|rule| rule.matches(database, key));
        let own =
            Vec::from_iter(uses.iter().copied().filter(|it| it.keys.iter().any(|key| is_named(it.database, key))));
        (lesson.per_second, lesson.hot_key) = (sum(own.iter().copied())[1].ceil() as u64, most_used(&own));
    };
    let mut lessons = Vec::new();
    for prefix in independent(&whole.rules, uses) {
        let rules = whole.rules.extract_if(.., |rule| rule.overlaps(&prefix)).collect();
        lessons.push(Lesson { rules, apart: Some(prefix), ..whole.clone() });
    }
    if lessons.len() + usize::from(!whole.rules.is_empty()) > 1 {
        lessons.iter_mut().chain([whole]).for_each(describe);
    }
    lessons
}

fn most_used(uses: &[&JointUse<'_>]) -> Vec<u8> {
    let mut counts = BTreeMap::<&[u8], usize>::new();
    uses.iter().flat_map(|it| it.keys.iter().chain(&it.grouped)).for_each(|key| *counts.entry(key).or_default() += 1);
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(key, _)| key.to_vec()).unwrap_or_default()
}

/// The prefixes of the sets of these rules that no transaction uses with other rules.
fn independent(rules: &[LearnedRule], uses: &[&JointUse<'_>]) -> Vec<LearnedRule> {
    // Each rule has the lowest number of its set. A number more stands for all older rules.
    let mut sets = Vec::from_iter(0..=rules.len());
    for it in uses {
        let rule_of = |key: &&[u8]| rules.iter().position(|rule| rule.matches(it.database, key));
        let older = (!it.grouped.is_empty()).then_some(rules.len());
        let used = BTreeSet::from_iter(it.keys.iter().filter_map(rule_of).chain(older).map(|rule| sets[rule]));
        let Some(&lowest) = used.first() else { continue };
        sets.iter_mut().filter(|set| used.contains(set)).for_each(|set| *set = lowest);
    }
    let prefix_of = |set: usize| {
        let LearnedRule { database, stem } = &rules[set];
        let is_exact = |prefix: &LearnedRule| {
            rules.iter().zip(&sets).all(|(rule, its)| prefix.matches(rule.database, &rule.stem) == (*its == set))
        };
        let prefixes = stems(stem).map(|stem| LearnedRule { database: *database, stem: stem.to_vec() });
        prefixes.filter(|prefix| prefix.parts().is_some() && is_exact(prefix)).last()
    };
    (0..rules.len()).filter(|set| sets[*set] == *set && *set != sets[rules.len()]).filter_map(prefix_of).collect()
}

/// Gives the rules of a lesson their groups. `rules` has them already, and `known` are those before.
pub(super) fn place(rules: &mut RuleSet, known: &[LearnedRule], lesson: &Lesson) {
    if lesson.joins {
        return rules.apart.retain(|prefix| !lesson.rules.iter().any(|rule| rule.overlaps(prefix)));
    }
    if let Some(prefix) = lesson.apart.as_ref().filter(|prefix| !known.iter().any(|rule| rule.overlaps(prefix))) {
        let takes_database = |rule: &LearnedRule| {
            rule.database == prefix.database
                && !rule.overlaps(prefix)
                && rules.apart_of(rule.database, &rule.stem).is_none()
        };
        if rules.learned.iter().any(takes_database) {
            rules.apart.push(prefix.clone());
        }
    }
}

/// A lesson for each own group that transactions keep using with another learned one.
pub(super) fn entangled(windows: [&UseWindow; 2], rules: &RuleSet) -> Vec<Lesson> {
    let (named, mut uses) =
        (RuleSet::of_named(rules.named.clone()), BTreeMap::<&LearnedRule, ([f64; 2], usize)>::new());
    for (nth, window) in windows.into_iter().enumerate().filter(|_| !rules.apart.is_empty()) {
        for sample in &window.joint {
            let (database, keys) = (Database::of(&sample.keys[0]).0, sample.keys.iter().map(|key| Database::of(key)));
            let is_learned = |(of, key)| of == database && rules.has(of, key) && !named.has(of, key);
            let groups = BTreeSet::from_iter(keys.clone().map(|(of, key)| rules.apart_of(of, key)));
            for prefix in groups.iter().flatten().filter(|_| groups.len() > 1 && keys.clone().all(is_learned)) {
                let (rates, samples) = uses.entry(prefix).or_default();
                (rates[nth], *samples) = (rates[nth] + rate_of(sample, window), *samples + 1);
            }
        }
    }
    uses.retain(|_, (rates, samples)| {
        rates[0].min(rates[1]) >= LEAST_RATE_OF_STEM && *samples >= LEAST_SAMPLES_OF_STEM
    });
    let lesson = |(prefix, (rates, _)): (&LearnedRule, ([f64; 2], usize))| {
        let rules = rules.learned.iter().filter(|rule| rule.overlaps(prefix)).cloned().collect();
        Lesson { rules, per_second: rates[1] as u64, hot_key: Vec::new(), apart: None, joins: true }
    };
    uses.into_iter().map(lesson).filter(|lesson| !lesson.rules.is_empty()).collect()
}
