//! Blocking commands through nodes with and without a copy, while the cluster changes.

use serde_json::Value;

use super::rights::lost_rights_end_each_wait;
use super::{blocked, consumers_learn_that_their_group_is_gone, each_command_is_woken, items_arrive_once, next, run};
use crate::support::resp::Client;
use crate::support::{Node, Scratch, cpus, free_peer_address, until};

/// Nodes that join one by one. Every second one has two cores.
struct GrowingCluster {
    nodes: Vec<Node>,
    seed: String,
    replicas: &'static str,
    folder: Scratch,
}

impl GrowingCluster {
    fn of(nodes: usize, replicas: &'static str) -> GrowingCluster {
        let mut cluster = GrowingCluster {
            nodes: Vec::new(),
            seed: free_peer_address().to_string(),
            replicas,
            folder: Scratch::new("blocking"),
        };
        cluster.grow_to(nodes);
        cluster
    }

    fn grow_to(&mut self, nodes: usize) {
        for at in self.nodes.len()..nodes {
            let (cores, dir) = ((2 - at % 2).min(cpus()).to_string(), self.folder.at(&at.to_string()));
            let peer = free_peer_address().to_string();
            let mut flags = vec!["--cores", &cores, "--shards", "32", "--dir", &dir, "--replicas", self.replicas];
            flags.extend(["--replication", "log", "--cluster-timeout", "20s", "--peer-listen"]);
            flags.extend(if at == 0 { vec![&*self.seed] } else { vec![&peer, "--seed", &self.seed] });
            self.nodes.push(Node::start(&flags));
        }
        for node in &self.nodes {
            until("every shard has its copies", || {
                let status: Value = serde_json::from_str(&run(node, "CLUSTER GRIDKV STATUS")).ok()?;
                let rests = nodes == 1 || ["degraded", "filling", "moving"].iter().all(|it| status["shards"][it] == 0);
                let votes = nodes < 3 || status["voters"].as_array()?.len() >= 3;
                (status["members"]["alive"] == nodes && rests && votes).then_some(())
            });
        }
    }
}

/// Waits in most shards.
fn wait_everywhere(node: &Node) -> Vec<Client> {
    (0..48).map(|key| blocked(node, &format!("BLPOP q{key} 0"))).collect()
}

fn serve_everywhere(node: &Node, clients: Vec<Client>) {
    for (key, mut client) in clients.into_iter().enumerate() {
        until("the shard has a primary", || (run(node, &format!("LLEN q{key}")) == "0").then_some(()));
        assert_eq!(run(node, &format!("RPUSH q{key} x")), "1");
        assert_eq!([next(&mut client), run(node, &format!("LLEN q{key}"))], [format!("q{key} x"), "0".into()]);
    }
}

#[test]
fn a_wait_follows_the_only_copy_to_another_node() {
    let mut cluster = GrowingCluster::of(1, "1");
    let clients = wait_everywhere(&cluster.nodes[0]);
    cluster.grow_to(2);
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    serve_everywhere(second, clients);
    items_arrive_once(&cluster.nodes);
    each_command_is_woken(first, second);
}

#[test]
fn a_wait_for_keys_of_other_nodes_ends_with_its_rights_or_its_group() {
    let cluster = GrowingCluster::of(2, "1");
    lost_rights_end_each_wait(&cluster.nodes[0], &cluster.nodes[1]);
    consumers_learn_that_their_group_is_gone(&cluster.nodes[0], &cluster.nodes[1]);
}

#[test]
fn a_wait_outlasts_new_copies_and_a_failover() {
    let mut cluster = GrowingCluster::of(1, "3");
    let clients = wait_everywhere(&cluster.nodes[0]);
    cluster.grow_to(4);
    serve_everywhere(&cluster.nodes[3], clients);
    let clients = wait_everywhere(&cluster.nodes[2]);
    items_arrive_once(&cluster.nodes);
    each_command_is_woken(&cluster.nodes[1], &cluster.nodes[2]);
    let replies =
        run(&cluster.nodes[0], "XREAD STREAMS a b c 0 $ 0; XREAD STREAMS a b $ $; RPUSH x 1; BRPOPLPUSH x y 0");
    assert_eq!(replies, "a 1-0 f v c 1-0 f v; nil; 1; 1");
    cluster.nodes[0].signal(libc::SIGKILL);
    cluster.nodes[0].wait();
    serve_everywhere(&cluster.nodes[1], clients);
}
