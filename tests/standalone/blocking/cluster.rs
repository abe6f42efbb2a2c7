//! Blocking commands through nodes with and without a copy, while the cluster changes.

use super::rights::lost_rights_end_each_wait;
use super::{blocked, consumers_learn_that_their_group_is_gone, each_command_is_woken, items_arrive_once, next, run};
use crate::support::resp::Client;
use crate::support::{Cluster, Node, until};

/// So many nodes of at most four. Every second one has two cores.
fn start(nodes: usize, replicas: &str) -> Cluster {
    let plan = Cluster::plan(4, &["--replicas", replicas, "--replication", "log"]);
    let mut cluster = plan.each_member(|at, member| member.patient().with_cores(2 - at % 2));
    grow_to(&mut cluster, nodes);
    cluster
}

fn grow_to(cluster: &mut Cluster, nodes: usize) {
    cluster.grow_to(nodes);
    for node in &cluster.nodes {
        until("every shard has its copies", || {
            let status = node.try_status()?;
            let rests = nodes == 1 || ["degraded", "filling", "moving"].iter().all(|it| status["shards"][it] == 0);
            let votes = nodes < 3 || status["voters"].as_array()?.len() >= 3;
            (status["members"]["alive"] == nodes && rests && votes).then_some(())
        });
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
    let mut cluster = start(1, "1");
    let clients = wait_everywhere(&cluster.nodes[0]);
    grow_to(&mut cluster, 2);
    let [first, second] = &cluster.nodes[..] else { unreachable!() };
    serve_everywhere(second, clients);
    items_arrive_once(&cluster.nodes);
    each_command_is_woken(first, second);
}

#[test]
fn a_wait_for_keys_of_other_nodes_ends_with_its_rights_or_its_group() {
    let cluster = start(2, "1");
    lost_rights_end_each_wait(&cluster.nodes[0], &cluster.nodes[1]);
    consumers_learn_that_their_group_is_gone(&cluster.nodes[0], &cluster.nodes[1]);
}

#[test]
fn a_wait_outlasts_new_copies_and_a_failover() {
    let mut cluster = start(1, "3");
    let clients = wait_everywhere(&cluster.nodes[0]);
    grow_to(&mut cluster, 4);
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
