//! Which nodes fill copies, according to a node's map; which of them may be killed meanwhile; and killing one.
//!
//! An acknowledged write is on `w` copies, so `w − 1` copies of each shard may be missing or incomplete at a time.
//! If more are, data may be lost without breaking a promise (docs/CONSISTENCY.md). A target that is being filled
//! already counts as missing, and may always die. A source may die only if enough copies are left: with three
//! copies and `w` 2 while a shard moves, with five and `w` 3 also while a lost copy is replaced.

use std::collections::BTreeSet;

use rand::RngExt;
use rand::rngs::SmallRng;
use serde_json::Value;

use super::WHOLE;
use crate::figures::failure::RunFailure;
use crate::servers::nodes::NodeProcesses;

/// A node that was killed while copies were filled after another node's death.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
pub(super) struct SecondKill {
    pub(super) node: usize,
    pub(super) role: FillRole,
    /// Whether the filling was still in progress when it died.
    pub(super) hit: bool,
}

/// A node's part in filling a copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum FillRole {
    Target,
    Source,
}

/// The copies of one shard, by the numbers of incarnations.
#[derive(Clone, Debug)]
struct ShardCopies {
    replicas: Vec<u64>,
    filling: Vec<u64>,
    /// If reads already go to the new copy of a move: the new incarnation, and the one that it replaces.
    moved: Option<(u64, Option<u64>)>,
}

/// The copies according to a node's map.
#[derive(Clone, Debug)]
struct FillView {
    shards: Vec<ShardCopies>,
    /// Incarnations that can be reached.
    alive: BTreeSet<u64>,
    write_quorum: usize,
}

impl FillView {
    /// Parses a node's replies to `SHARDS`, `MEMBERS` and `STATUS`.
    fn of(shards: &Value, members: &Value, status: &Value) -> Option<FillView> {
        let numbers = |list: &Value| list.as_array()?.iter().map(Value::as_u64).collect::<Option<Vec<_>>>();
        let shard = |shard: &Value| {
            let joining = shard["joining"].as_u64().filter(|_| shard["stage"] == "read new");
            let moved = joining.map(|joining| (joining, shard["leaving"].as_u64()));
            Some(ShardCopies { replicas: numbers(&shard["replicas"])?, filling: numbers(&shard["filling"])?, moved })
        };
        let here = |member: &&Value| member["alive"] == true && member["standing"] != "lost";
        Some(FillView {
            shards: shards.as_array()?.iter().map(shard).collect::<Option<_>>()?,
            alive: members.as_array()?.iter().filter(here).filter_map(|member| member["no"].as_u64()).collect(),
            write_quorum: status["write_quorum"].as_u64()? as usize,
        })
    }

    /// Whether an incarnation is being filled.
    fn fills(&self, target: u64) -> bool {
        self.shards.iter().any(|shard| shard.filling.contains(&target))
    }

    /// Whether an incarnation has a complete copy of a shard that `target` is being filled with.
    fn is_source(&self, incarnation: u64, target: u64) -> bool {
        let has = |shard: &&ShardCopies| shard.replicas.contains(&incarnation) && !shard.filling.contains(&incarnation);
        self.shards.iter().filter(has).any(|shard| shard.filling.contains(&target))
    }

    /// Whether all acknowledged data survives the end of this incarnation.
    fn may_die(&self, incarnation: u64) -> bool {
        self.shards.iter().all(|shard| {
            let bears = |set: &[u64]| {
                let is_away = |no: &u64| *no == incarnation || shard.filling.contains(no) || !self.alive.contains(no);
                !set.contains(&incarnation) || set.iter().filter(|no| is_away(no)).count() < self.write_quorum
            };
            let new: Option<Vec<u64>> = shard.moved.map(|(joining, leaving)| {
                let stays = shard.replicas.iter().copied().filter(|no| Some(*no) != leaving && *no != joining);
                stays.chain([joining]).collect()
            });
            bears(&shard.replicas) && new.is_none_or(|new| bears(&new))
        })
    }
}

/// Waits until `target`, which was restarted, is being filled. Then kills it or a source, and restarts that node.
/// Kills nothing if all copies are complete before that.
pub(super) fn kill_in_fill(
    nodes: &mut NodeProcesses,
    target: usize,
    random: &mut SmallRng,
) -> Result<Option<SecondKill>, RunFailure> {
    let others: Vec<usize> = nodes.live().into_iter().filter(|&at| at != target).collect();
    let (witness, count) = (others[0], nodes.live().len());
    let fills = |nodes: &NodeProcesses, asked: usize| {
        FillView::of(&nodes.ask(asked, "SHARDS")?, &nodes.ask(asked, "MEMBERS")?, &nodes.ask(asked, "STATUS")?)
    };
    let what = "sees neither copies being filled nor all copies complete";
    let found = nodes.wait(WHOLE, witness, what, || {
        let (incarnation, _) = nodes.incarnation(witness, target)?;
        let fills = fills(nodes, witness)?;
        if fills.fills(incarnation) {
            return Some(Some((incarnation, fills)));
        }
        nodes.health(witness)?.is_whole(count).then_some(None)
    })?;
    let Some((incarnation, fills_then)) = found else { return Ok(None) };
    let mut sources = Vec::new();
    for &at in &others {
        let (no, _) = nodes.wait(WHOLE, witness, "does not know a source", || nodes.incarnation(witness, at))?;
        if fills_then.is_source(no, incarnation) && fills_then.may_die(no) {
            sources.push(at);
        }
    }
    let (node, role) = match sources.len() {
        count if count > 0 && random.random() => (sources[random.random_range(..count)], FillRole::Source),
        _ => (target, FillRole::Target),
    };
    nodes.kill(node);
    let left = nodes.live();
    let asked = *left.iter().find(|&&at| at != target).expect("of three nodes two others are left");
    let hit = nodes
        .wait(WHOLE, asked, "does not say which copies are being filled", || fills(nodes, asked))?
        .fills(incarnation);
    nodes.start(node, &left)?;
    Ok(Some(SecondKill { node, role, hit }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn fills(shards: Value, alive: &[u64], write_quorum: u64) -> FillView {
        let member = |no| json!({"no": no, "standing": "up", "alive": alive.contains(&no)});
        let mut members: Vec<Value> = (1..=6).map(member).collect();
        members.push(json!({"no": 9, "standing": "lost", "alive": true}));
        FillView::of(&shards, &json!(members), &json!({"write_quorum": write_quorum})).unwrap()
    }

    fn shard(replicas: &[u64], filling: &[u64]) -> Value {
        json!({"replicas": replicas, "filling": filling, "stage": "normal", "joining": null, "leaving": null})
    }

    #[test]
    fn sources_have_what_a_target_lacks() {
        let fills = fills(json!([shard(&[1, 2, 3], &[3]), shard(&[3, 4, 5], &[])]), &[1, 2, 3, 4, 5], 2);
        assert!(fills.fills(3) && !fills.fills(1));
        assert!(fills.is_source(1, 3) && fills.is_source(2, 3));
        assert!(!fills.is_source(4, 3) && !fills.is_source(3, 3));
    }

    #[test]
    fn a_target_may_die_and_a_source_where_enough_is_left() {
        let of = |replicas: &[u64], w| fills(json!([shard(replicas, &[3])]), &[1, 2, 3, 4, 5], w);
        let three = of(&[1, 2, 3], 2);
        assert!(three.may_die(3) && three.may_die(4));
        assert!(!three.may_die(1), "what 1 and 3 had acknowledged is on 2 only if 1 has not died");
        assert!(of(&[1, 2, 3, 4, 5], 3).may_die(1));
        let away = fills(json!([shard(&[1, 2, 3, 4, 5], &[3])]), &[1, 2, 3, 4], 3);
        assert!(!away.may_die(1), "5 is away already");
        let over = fills(json!([shard(&[1, 2, 9], &[])]), &[1, 2, 3], 2);
        assert!(!over.may_die(1), "9 is over");
    }

    #[test]
    fn in_a_move_both_sets_count_once_the_new_one_is_read() {
        let moves = |stage: &str, filling: &[u64], alive: &[u64]| {
            let shard = json!({"replicas": [1, 2, 3], "filling": filling, "stage": stage, "joining": 4, "leaving": 1});
            fills(json!([shard]), alive, 2)
        };
        let fill = moves("write both", &[4], &[1, 2, 3, 4]);
        assert!(fill.may_die(2) && fill.may_die(4) && fill.is_source(2, 4));
        assert!(moves("read new", &[], &[1, 2, 3, 4]).may_die(2));
        assert!(!moves("read new", &[], &[1, 2, 3]).may_die(2), "of 2, 3 and 4 one would be left");
        assert!(moves("read new", &[], &[2, 3, 4]).may_die(4), "1 does not count for the new set");
        assert!(!moves("read new", &[], &[2, 3, 4]).may_die(2), "nor has it left the old one");
    }
}
