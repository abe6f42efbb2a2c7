//! Where copies are, as reported by the nodes.

use std::collections::BTreeSet;

use serde_json::Value;

use super::WHOLE;
use crate::figures::failure::RunFailure;
use crate::servers::mode::ClusterMode;
use crate::servers::nodes::NodeProcesses;

/// Shares of all shards, for some nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct QuorumShare {
    /// The nodes have a quorum of the replicas. Under the log they also have the primary, or can name one.
    pub(super) held: f64,
    /// The part of `held` that is moving, and whose new set has no quorum among the nodes. Writes wait there until
    /// voters end the move.
    pub(super) held_up: f64,
}

/// One node's map, and some of the nodes in it.
#[derive(Clone, Debug)]
pub(super) struct MapSide {
    /// The answer to `SHARDS`.
    shards: Vec<Value>,
    /// Numbers of incarnations.
    side: Vec<u64>,
    voters: Vec<u64>,
    leader: Option<u64>,
}

fn numbers(list: &Value) -> Vec<u64> {
    list.as_array().into_iter().flatten().filter_map(Value::as_u64).collect()
}

/// Waits until the voters can spare one, if there are three of these nodes or more. New nodes get their votes some
/// seconds after their copies. Until then the status says that the cluster bears no failure.
pub(super) fn wait_for_voters(nodes: &NodeProcesses, staying: &[usize]) -> Result<(), RunFailure> {
    let [asked, _, _, ..] = *staying else { return Ok(()) };
    let has_three = || (numbers(&nodes.ask(asked, "STATUS")?["voters"]).len() >= 3).then_some(());
    nodes.wait(WHOLE, asked, "does not see three voters", has_three)
}

impl MapSide {
    /// The nodes `side`, in the map of the first one.
    pub(super) fn ask(nodes: &NodeProcesses, side: &[usize]) -> Result<MapSide, RunFailure> {
        nodes.wait(WHOLE, side[0], "does not list its shards", || {
            let status = nodes.ask(side[0], "STATUS")?;
            Some(MapSide {
                shards: nodes.ask(side[0], "SHARDS")?.as_array()?.clone(),
                side: side.iter().map(|&at| Some(nodes.incarnation(side[0], at)?.0)).collect::<Option<_>>()?,
                voters: numbers(&status["voters"]),
                leader: status["leader"].as_u64(),
            })
        })
    }

    fn has_most(&self, set: &[u64]) -> bool {
        set.iter().filter(|no| self.side.contains(no)).count() * 2 > set.len()
    }

    fn has_primary(&self, shard: &Value) -> bool {
        shard["orderer"].as_u64().is_some_and(|no| self.side.contains(&no))
    }

    /// The shards that these nodes can serve by themselves.
    pub(super) fn share(&self, mode: ClusterMode) -> QuorumShare {
        let (mut held, mut held_up) = (0, 0);
        for shard in &self.shards {
            let old = numbers(&shard["replicas"]);
            let stay = old.iter().copied().filter(|&no| shard["leaving"].as_u64() != Some(no));
            let new: Vec<u64> = stay.chain(shard["joining"].as_u64()).collect();
            let is_led = mode == ClusterMode::Leaderless || self.has_primary(shard) || self.has_most(&self.voters);
            if is_led && self.has_most(&old) {
                held += 1;
                held_up += u32::from(!self.has_most(&new));
            }
        }
        let all = self.shards.len().max(1) as f64;
        QuorumShare { held: f64::from(held) / all, held_up: f64::from(held_up) / all }
    }

    /// The shards whose primary is another node, and that these nodes can take over.
    pub(super) fn can_take_over(&self) -> Vec<usize> {
        let can = |shard: &Value| !self.has_primary(shard) && self.has_most(&numbers(&shard["replicas"]));
        (0..self.shards.len()).filter(|&at| self.has_most(&self.voters) && can(&self.shards[at])).collect()
    }

    /// Whether the `nth` of these nodes is the leader.
    pub(super) fn is_leader(&self, nth: usize) -> bool {
        self.leader == Some(self.side[nth])
    }

    /// Whether the `nth` of these nodes is the primary of any shard.
    pub(super) fn is_primary(&self, nth: usize) -> bool {
        self.shards.iter().any(|shard| shard["orderer"] == self.side[nth])
    }
}

/// The epoch of each shard.
pub(super) fn shard_epochs(nodes: &NodeProcesses) -> Result<Vec<u64>, RunFailure> {
    let asked = nodes.live()[0];
    nodes.wait(WHOLE, asked, "does not list its shards", || {
        nodes.ask(asked, "SHARDS")?.as_array()?.iter().map(|shard| shard["epoch"].as_u64()).collect()
    })
}

/// Pairs of an incarnation and a shard that it holds.
pub(super) fn incarnations_and_shards(nodes: &NodeProcesses) -> Result<BTreeSet<(u64, u64)>, RunFailure> {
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

/// Bytes that have travelled to fill copies. The log counts them at the receivers.
pub(super) fn sent_bytes(nodes: &NodeProcesses, mode: ClusterMode) -> Result<u64, RunFailure> {
    let field = if mode == ClusterMode::Log { "filled_bytes" } else { "sent_bytes" };
    let of = |at| {
        let what = "does not say how many bytes it has copied";
        nodes.wait(WHOLE, at, what, || nodes.ask(at, "STATUS")?["here"][field].as_u64())
    };
    nodes.live().into_iter().map(of).sum()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn side(shards: &[Value], side: &[u64]) -> MapSide {
        MapSide { shards: shards.to_vec(), side: side.to_vec(), voters: (1..=5).collect(), leader: Some(1) }
    }

    #[test]
    fn a_move_holds_up_a_side_that_has_only_the_old_quorum() {
        let shard = |joining: Option<u64>, leaving: Option<u64>| json!({"replicas": [1, 2, 3], "joining": joining, "leaving": leaving});
        let shards = [shard(None, None), shard(Some(4), Some(1)), shard(Some(4), Some(3)), shard(None, Some(3))];
        let share = |nodes| side(&shards, nodes).share(ClusterMode::Leaderless);
        assert_eq!(share(&[1, 2]), QuorumShare { held: 1.0, held_up: 0.25 });
        assert_eq!(share(&[3, 4]), QuorumShare::default());
    }

    #[test]
    fn under_the_log_a_side_needs_the_primary_or_most_voters() {
        let shard = |replicas: [u64; 3]| json!({"replicas": replicas, "orderer": replicas[0]});
        let shards = [shard([1, 2, 3]), shard([3, 1, 2]), shard([1, 3, 4]), shard([3, 4, 5])];
        let (few, most) = (side(&shards, &[1, 2]), side(&shards, &[3, 4, 5]));
        assert_eq!((few.share(ClusterMode::Leaderless).held, few.share(ClusterMode::Log).held), (0.5, 0.25));
        assert_eq!(most.share(ClusterMode::Log).held, 0.5);
        assert_eq!((few.can_take_over(), most.can_take_over()), (vec![], vec![2]));
    }
}
