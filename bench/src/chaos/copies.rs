//! Where copies are, as reported by the nodes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::WHOLE;
use crate::figures::failure::RunFailure;
use crate::servers::nodes::NodeProcesses;

/// Shares of all shards, for some nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct QuorumShare {
    /// The nodes have a quorum of the replicas.
    pub(super) held: f64,
    /// The part of `held` that is moving, and whose new set has no quorum among the nodes. Writes wait there until
    /// voters end the move.
    pub(super) held_up: f64,
}

impl QuorumShare {
    /// Counts in an answer to `SHARDS`. `side` are numbers of lives.
    fn of(shards: &[Value], side: &[u64]) -> QuorumShare {
        let has_most = |set: &[u64]| set.iter().filter(|no| side.contains(no)).count() * 2 > set.len();
        let (mut held, mut held_up) = (0, 0);
        for shard in shards {
            let old: Vec<u64> = shard["replicas"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
            let stay = old.iter().copied().filter(|&no| shard["leaving"].as_u64() != Some(no));
            let new: Vec<u64> = stay.chain(shard["joining"].as_u64()).collect();
            held += u32::from(has_most(&old));
            held_up += u32::from(has_most(&old) && !has_most(&new));
        }
        let all = shards.len().max(1) as f64;
        QuorumShare { held: f64::from(held) / all, held_up: f64::from(held_up) / all }
    }
}

/// The shards for which these nodes have a quorum, by the map of the first one.
pub(super) fn share_with_quorum(nodes: &NodeProcesses, side: &[usize]) -> Result<QuorumShare, RunFailure> {
    nodes.wait(WHOLE, side[0], "does not list its shards", || {
        let numbers: Option<Vec<u64>> = side.iter().map(|&at| Some(nodes.life(side[0], at)?.0)).collect();
        Some(QuorumShare::of(nodes.ask(side[0], "SHARDS")?.as_array()?, &numbers?))
    })
}

/// Pairs of a life and a shard that it holds.
pub(super) fn lives_and_shards(nodes: &NodeProcesses) -> Result<BTreeSet<(u64, u64)>, RunFailure> {
    let asked = nodes.live()[0];
    nodes.wait(WHOLE, asked, "does not list its shards", || {
        let shards = nodes.ask(asked, "SHARDS")?;
        let mut copies = BTreeSet::new();
        for shard in shards.as_array()? {
            let replicas = shard["replicas"].as_array()?.iter().filter_map(Value::as_u64);
            let number = shard["shard"].as_u64()?;
            copies.extend(replicas.map(|no| (no, number)));
        }
        Some(copies)
    })
}

/// Number of copies on each node that is not drained.
pub(super) fn per_node(nodes: &NodeProcesses) -> Option<Vec<u64>> {
    copies_of(&nodes.ask(*nodes.live().first()?, "MEMBERS")?, "up")
}

/// Whether drained nodes have no copies, the others have about equally many, and no shard is moving.
pub(super) fn are_spread(nodes: &NodeProcesses) -> Option<bool> {
    // Ask only one question until this is true: each one takes time away from the clients.
    let asked = *nodes.live().first()?;
    let members = nodes.ask(asked, "MEMBERS")?;
    let copies = copies_of(&members, "up")?;
    let (least, most) = (copies.iter().min()?, copies.iter().max()?);
    if least * 10 < most * 9 || copies_of(&members, "draining")?.iter().any(|&copies| copies > 0) {
        return Some(false);
    }
    let health = nodes.health(asked)?;
    Some(health.moving + health.filling == 0)
}

/// The number of copies of each member with that standing.
fn copies_of(members: &Value, standing: &str) -> Option<Vec<u64>> {
    let members = members.as_array()?.iter().filter(|member| member["standing"] == standing);
    members.map(|member| member["shards"].as_u64()).collect()
}

/// Bytes that all nodes have sent to fill copies on others.
pub(super) fn sent_bytes(nodes: &NodeProcesses) -> Result<u64, RunFailure> {
    let of = |at| {
        let what = "does not say how many bytes it has sent";
        nodes.wait(WHOLE, at, what, || nodes.ask(at, "STATUS")?["here"]["sent_bytes"].as_u64())
    };
    nodes.live().into_iter().map(of).sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_move_holds_up_a_side_that_has_only_the_old_quorum() {
        let shard = |joining: Option<u64>, leaving: Option<u64>| json!({"replicas": [1, 2, 3], "joining": joining, "leaving": leaving});
        let shards = [shard(None, None), shard(Some(4), Some(1)), shard(Some(4), Some(3)), shard(None, Some(3))];
        assert_eq!(QuorumShare::of(&shards, &[1, 2]), QuorumShare { held: 1.0, held_up: 0.25 });
        assert_eq!(QuorumShare::of(&shards, &[3, 4]), QuorumShare::default());
    }
}
