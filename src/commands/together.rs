//! `CLUSTER GRIDKV TOGETHER ADD rule … | REMOVE rule … | LIST | PROGRESS`, in a cluster or standalone. All answer in
//! JSON:
//!
//! ```text
//!   {"moving": {"done": 0.25, "keys": 1200, "obstacle": null},          null when all keys are in their places
//!    "waits_for_feed": true,                                             only while readers hold the learning up
//!    "learning": true, "rules": [                                        only for LIST
//!      {"rule": "bull:mail:", "origin": "learned", "database": 0, "keys": 4100, "bytes": 930000,
//!       "group": "bull:mail:",                                           null for the group of the database
//!       "group_bytes": 930000, "learned_at": 1767225600000, "transactions_per_second": 800,
//!       "hot_key": "bull:mail:wait"}, …]}
//! ```
//!
//! Not here: moving the keys, and learning (`turn/grouping/`).

use gridkv_cluster::learning;
use gridkv_engine::Millis;
use gridkv_engine::command::Spec;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::GroupSize;
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::{GroupLayout, LearnedRule, RuleSet};
use serde_json::{Value, json};

use super::hot_keys::escaped;
use super::{Answered, word};
use crate::clients::Caller;
use crate::clock::unix_ms;
use crate::coordinate::layout;
use crate::cores::CoreRc;
use crate::data::layout::ShardCensus;

/// How long a rule that an operator has removed is not learned again.
const BARRED_BY_OPERATOR: Millis = 24 * 60 * 60 * 1000;

const USAGE: &str = "ERR TOGETHER takes LIST, PROGRESS, ADD rule [rule ...] or REMOVE rule [rule ...]";

/// Runs the command; `args` is its whole line.
pub(super) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    let shown = match args[3..] {
        [order] if word(order, "progress") => json!({ "moving": progress(&layout::present(core).await?) }),
        [order] if word(order, "list") => {
            let layout = layout::present(core).await?;
            let shows_keys = caller.user.as_ref().is_none_or(|user| user.rights.may_read_all(spec, args));
            let rules = rows(core, &layout, &sizes(core, &layout).await?, shows_keys);
            let is_learning = core.state.borrow().settings.config.together_learning && layout::may_change(core).is_ok();
            let mut list = json!({ "moving": progress(&layout), "learning": is_learning, "rules": rules });
            // The learner asks in the same way.
            if is_learning
                && !layout.is_changing()
                && layout::census(core, &[], true).await.is_ok_and(|all| all.iter().any(|it| it.has_feed_readers))
            {
                list["waits_for_feed"] = true.into();
            }
            list
        }
        [order, ref rules @ ..] if !rules.is_empty() && (word(order, "add") || word(order, "remove")) => {
            let rules = Vec::from_iter(rules.iter().map(|rule| String::from_utf8_lossy(rule).into_owned()));
            if let Some(added) = parse(&rules.join(" ")).ok().filter(|_| word(order, "add")) {
                added.fit_databases(core.state.borrow().settings.databases()).map_err(|why| format!("ERR {why}"))?;
            }
            let change = if word(order, "add") { add } else { remove };
            let changed = layout::edit(core, &mut |layout| change(layout, &rules, unix_ms())).await;
            json!({ "moving": progress(&changed.map_err(|why| why.to_string())?) })
        }
        _ => return Err(USAGE.into()),
    };
    out.bulk(shown.to_string().as_bytes());
    Ok(())
}

fn parse(text: &str) -> Result<TogetherRules, String> {
    let rules: TogetherRules = text.parse().map_err(|error| format!("the rules were not changed: {error}"))?;
    match rules.is_loose() {
        true => Err("loose is no rule: put it into the setting together, and restart the nodes".into()),
        false => Ok(rules),
    }
}

fn add(layout: &mut GroupLayout, words: &[String], _: Millis) -> Result<(), String> {
    parse(&words.join(" "))?.has_rules().then_some(()).ok_or("name a rule, such as bull: or db:1")?;
    let RuleSet { named, mut learned, apart } = layout.rules().clone();
    let named = RuleSet::of_named(parse(&[named.placement(), &words.join(" ")].join(" "))?);
    learned.retain(|rule| !named.has(rule.database, &rule.stem));
    Ok(layout.change_to(RuleSet { learned, apart, ..named })?)
}

fn remove(layout: &mut GroupLayout, words: &[String], now: Millis) -> Result<(), String> {
    let RuleSet { named, learned, .. } = layout.rules().clone();
    let (mut kept, mut ended) = (Vec::from_iter(named.placement().split_whitespace()), Vec::new());
    for word in words {
        let is_meant = |rule: &&LearnedRule| escaped(&rule.stem) == *word;
        kept.retain(|rule| rule != word);
        ended.extend(learned.iter().filter(is_meant).cloned());
        if !named.placement().split_whitespace().any(|rule| rule == word) && !learned.iter().any(|it| is_meant(&it)) {
            return Err(format!("there is no rule {word:?}; `gridkv-node admin together list` shows the rules"));
        }
    }
    learning::forget(layout, &ended, now + BARRED_BY_OPERATOR)?;
    Ok(layout.change_to(RuleSet { named: parse(&kept.join(" "))?, ..layout.rules().clone() })?)
}

fn progress(layout: &GroupLayout) -> Value {
    let done = layout.moves.last().map_or(1.0, |last| (last.position.0 >> 54) as f64 / 1024.0);
    let obstacle = Some(&layout.obstacle).filter(|why| !why.is_empty());
    if layout.is_changing() {
        json!({ "done": done, "keys": layout.moved_keys, "obstacle": obstacle })
    } else {
        Value::Null
    }
}

/// The estimated size of each rule, the named ones first. None in a cluster that runs no work over several
/// shards.
pub(super) async fn sizes(core: &CoreRc, layout: &GroupLayout) -> Result<Vec<GroupSize>, String> {
    let RuleSet { named, learned, .. } = layout.rules();
    let of_word = |word: &str| RuleSet::of_named(word.parse().unwrap_or_default());
    let of_learned = learned.iter().map(|rule| RuleSet { learned: vec![rule.clone()], ..RuleSet::default() });
    let sets = Vec::from_iter(named.placement().split_whitespace().map(of_word).chain(of_learned));
    if sets.is_empty() || !core.topology.owners.spans() && core.topology.flushes.is_shared() {
        return Ok(Vec::new());
    }
    Ok(ShardCensus::sum(&layout::census(core, &sets, false).await?))
}

/// The rules, with those sizes. `shows_keys` adds the hot key of each learned one.
pub(super) fn rows(core: &CoreRc, layout: &GroupLayout, sizes: &[GroupSize], shows_keys: bool) -> Value {
    let RuleSet { named, learned, .. } = layout.rules();
    let (words, size) = (Vec::from_iter(named.placement().split_whitespace()), |nth: usize| sizes.get(nth));
    let row = |nth: usize, rule: &str, origin: &str| {
        let (keys, bytes) = size(nth).map(|it| (it.keys, it.bytes)).unzip();
        json!({ "rule": rule, "origin": origin, "keys": keys, "bytes": bytes })
    };
    let is_set = |word: &str| core.topology.owners.together.placement().split_whitespace().any(|set| set == word);
    let mut rows = Vec::from_iter(
        (0..).zip(&words).map(|(nth, word)| row(nth, word, if is_set(word) { "setting" } else { "operator" })),
    );
    let numbered = || (words.len()..).zip(learned);
    for (nth, rule @ LearnedRule { database, stem }) in numbered() {
        let (mut row, note) =
            (row(nth, &escaped(stem), "learned"), layout.notes.iter().find(|note| note.rule == *rule));
        let group = numbered()
            .filter(|(_, other)| layout.rules().are_together(rule, other))
            .map(|(nth, _)| Some(size(nth)?.bytes));
        row["database"] = json!(database.index());
        row["group"] = json!(layout.rules().apart_of(*database, stem).map(|prefix| escaped(&prefix.stem)));
        row["group_bytes"] = json!(group.sum::<Option<u64>>());
        row["learned_at"] = json!(note.map(|note| note.learned_at));
        row["transactions_per_second"] = json!(note.map(|note| note.per_second));
        row["hot_key"] = json!(note.filter(|_| shows_keys).map(|note| escaped(&note.hot_key)));
        rows.push(row);
    }
    rows.into()
}

#[cfg(test)]
mod tests {
    use gridkv_engine::database::Database;

    use super::*;

    #[test]
    fn orders_change_named_and_learned_rules_or_nothing() {
        let learned = ["q:a:", "other"].map(|stem| LearnedRule { database: Database::FIRST, stem: stem.into() }).into();
        let layout = &mut GroupLayout {
            settled: RuleSet { learned, ..RuleSet::of_named("db:1".parse().unwrap()) },
            ..GroupLayout::default()
        };
        let words = |text: &str| Vec::from_iter(text.split(' ').map(str::to_owned));
        for wrong in ["loose", "q", "", "a: b"] {
            assert!(add(layout, &words(wrong), 0).is_err() && remove(layout, &words(wrong), 0).is_err(), "{wrong}");
        }
        assert_eq!(progress(layout), Value::Null);
        add(layout, &words("q: db:1"), 0).unwrap();
        assert_eq!((layout.rules().named.placement(), layout.rules().learned.len()), ("db:1 q:", 1));
        remove(layout, &words("other db:1"), 5).unwrap();
        assert_eq!(*layout.rules(), RuleSet::of_named("q:".parse().unwrap()));
        assert_eq!(layout.notes[0].barred_until, 5 + BARRED_BY_OPERATOR);
        assert_eq!(progress(layout), json!({ "done": 0.0, "keys": 0, "obstacle": null }));
    }
}
