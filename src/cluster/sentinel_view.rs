//! The cluster as clients of Redis Sentinel see it, and the events between two such views. Pure.
//!
//! Not here: which node is the master, and the commands (`commands/sentinel/`).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Instant;

use gridkv_cluster::ids::NodeNo;

use super::promotion::MasterPromotion;

/// The only event that the port for data publishes, too.
pub(crate) const SWITCH: &str = "+switch-master";

/// What core 0 remembers between two looks for the master.
#[derive(Default)]
pub(crate) struct NamedMaster {
    /// The time and the result of the last look.
    pub(crate) looked: Option<(Instant, SentinelView)>,
    /// The last master that was ready.
    pub(crate) last: Option<SocketAddr>,
    /// The Sentinel port and the host name of each other member that has told whether it has them.
    pub(crate) addresses: BTreeMap<NodeNo, (Option<SocketAddr>, Option<String>)>,
    /// Set by `SENTINEL FAILOVER`: this node is the master only if no other one can be.
    pub(crate) stands_back: bool,
    /// Set while this node is the master, if it has reported the role of a replica before.
    pub(crate) promotion: Option<MasterPromotion>,
    /// When this node has last ceased to be the master.
    pub(crate) demoted_at: Option<Instant>,
    /// When a look has last found a node newly down or gone.
    pub(crate) lost_node_at: Option<Instant>,
    pub(crate) was_asked: bool,
    pub(crate) is_looking: bool,
}

/// A node with a port for clients.
#[derive(Clone, Debug)]
pub(crate) struct SeenNode {
    pub(crate) at: SocketAddr,
    /// The name that clients get in place of the IP address of `at`.
    pub(crate) hostname: Option<String>,
    pub(crate) sentinel_at: Option<SocketAddr>,
    pub(crate) id: String,
    /// Whether it runs, and whether clients should use it.
    pub(crate) runs: bool,
    pub(crate) is_up: bool,
    pub(crate) is_here: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct SentinelView {
    /// If no node is ready, it is the last master, and down.
    pub(crate) master: SeenNode,
    pub(crate) replicas: Vec<SeenNode>,
    /// How many voters a failover needs, and whether they run.
    pub(crate) quorum: usize,
    pub(crate) has_quorum: bool,
}

impl SeenNode {
    pub(crate) fn host(&self) -> String {
        self.hostname.clone().unwrap_or_else(|| self.at.ip().to_string())
    }

    /// Its host and its port, with a colon between.
    pub(crate) fn address(&self) -> String {
        self.hostname.as_ref().map_or_else(|| self.at.to_string(), |name| format!("{name}:{}", self.at.port()))
    }

    fn words(&self) -> String {
        format!("{} {}", self.host(), self.at.port())
    }
}

impl SentinelView {
    pub(crate) fn nodes(&self) -> impl Iterator<Item = &SeenNode> {
        std::iter::once(&self.master).chain(&self.replicas)
    }

    /// Whether a node that is up in the `old` view is down or gone.
    pub(crate) fn has_lost_node_since(&self, old: &SentinelView) -> bool {
        let up = BTreeSet::from_iter(self.nodes().filter(|node| node.is_up).map(|node| node.at));
        old.nodes().any(|node| node.is_up && !up.contains(&node.at))
    }

    /// The other nodes as Sentinels. A client of a Sentinel port must be sent only to further such ports.
    pub(crate) fn sentinels(&self, is_at_sentinel: bool) -> Vec<SeenNode> {
        let seen = |node: &SeenNode| match is_at_sentinel {
            true => node.sentinel_at.map(|at| {
                let hostname = node.hostname.clone().filter(|_| at.ip() == node.at.ip());
                SeenNode { at, hostname, is_up: node.runs, ..node.clone() }
            }),
            false => Some(node.clone()),
        };
        self.nodes().filter(|node| !node.is_here).filter_map(seen).collect()
    }

    /// The channels and texts with which a Sentinel reports the way from the `old` view to this one.
    pub(crate) fn events_since(&self, old: &SentinelView, name: &str) -> Vec<(&'static str, String)> {
        let (mut events, [from, to]) = (Vec::new(), [old, self].map(|view| view.master.words()));
        let (master, has_switched) = (format!("master {name} {from}"), old.master.at != self.master.at);
        match (old.master.is_up, self.nodes().any(|node| node.at == old.master.at && node.is_up)) {
            (true, false) => {
                events.push(("+sdown", master.clone()));
                events.extend(self.has_quorum.then(|| ("+odown", format!("{master} #quorum {0}/{0}", self.quorum))));
            }
            (false, true) => {
                events.push(("-sdown", master.clone()));
                events.extend(old.has_quorum.then(|| ("-odown", master.clone())));
            }
            _ => {}
        }
        if has_switched {
            events.extend(["+try-failover", "+elected-leader", "+failover-end"].map(|step| (step, master.clone())));
            events.push((SWITCH, format!("{name} {from} {to}")));
        }
        // Some clients notice a switch only by the replicas of the new master.
        let replicas = if has_switched { &[][..] } else { &old.replicas };
        for (added, before, now) in
            [("+slave", replicas, &self.replicas), ("+sentinel", &old.sentinels(true), &self.sentinels(true))]
        {
            let text = |node: &SeenNode| {
                let own = if added == "+slave" { node.address() } else { node.id.clone() };
                format!("{} {own} {} @ {name} {to}", &added[1..], node.words())
            };
            for node in now {
                let was_up = before.iter().find(|known| known.at == node.at).map(|known| known.is_up);
                events.extend(was_up.is_none().then(|| (added, text(node))));
                if was_up.unwrap_or(true) != node.is_up {
                    events.push((if node.is_up { "-sdown" } else { "+sdown" }, text(node)));
                }
            }
            let gone = before.iter().filter(|known| known.is_up && now.iter().all(|node| node.at != known.at));
            events.extend(gone.map(|node| ("+sdown", text(node))));
        }
        events
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first node is the master, a negative one is down, and node 2 is this one.
    fn view(nodes: &[i16]) -> SentinelView {
        let mut nodes = nodes.iter().map(|&number| {
            let at = |port| SocketAddr::from(([10, 0, 0, number.unsigned_abs() as u8], port));
            SeenNode {
                at: at(1),
                hostname: None,
                sentinel_at: Some(at(2)),
                id: format!("id{}", number.abs()),
                runs: number > 0,
                is_up: number > 0,
                is_here: number == 2,
            }
        });
        SentinelView { master: nodes.next().unwrap(), replicas: nodes.collect(), quorum: 2, has_quorum: true }
    }

    fn events(old: &[i16], new: &[i16]) -> Vec<String> {
        view(new).events_since(&view(old), "m").into_iter().map(|(channel, text)| format!("{channel} {text}")).collect()
    }

    #[test]
    fn the_death_of_the_master_is_reported_in_the_words_of_a_sentinel() {
        let expected = [
            "+sdown master m 10.0.0.1 1",
            "+odown master m 10.0.0.1 1 #quorum 2/2",
            "+try-failover master m 10.0.0.1 1",
            "+elected-leader master m 10.0.0.1 1",
            "+failover-end master m 10.0.0.1 1",
            "+switch-master m 10.0.0.1 1 10.0.0.2 1",
            "+slave slave 10.0.0.1:1 10.0.0.1 1 @ m 10.0.0.2 1",
            "+sdown slave 10.0.0.1:1 10.0.0.1 1 @ m 10.0.0.2 1",
            "+sdown sentinel id1 10.0.0.1 2 @ m 10.0.0.2 1",
        ];
        assert_eq!(events(&[1, 2], &[2, -1]), expected);
    }

    #[test]
    fn each_change_has_its_events_and_rest_has_none() {
        for (old, new, expected) in [
            (&[1, 2, -3][..], &[1, 2, -3][..], ""),
            (&[1, 2], &[1, 2, 3], "+slave +sentinel"),
            (&[1, 2, 3], &[1, 2], "+sdown +sdown"),
            (&[1, 2, -3], &[1, 2, 3], "-sdown -sdown"),
            (&[-1, 2], &[1, 2], "-sdown -odown -sdown"),
            (&[1, 2], &[2, 1], "+try-failover +elected-leader +failover-end +switch-master +slave"),
        ] {
            let all = events(old, new);
            assert_eq!(Vec::from_iter(all.iter().filter_map(|event| event.split(' ').next())).join(" "), expected);
        }
    }
}
