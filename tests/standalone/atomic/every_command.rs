//! No command of the table splits a transaction: it runs as one step, or is refused before anything has happened.

use std::collections::BTreeSet;

use super::script_calls::commands;
use super::{assert_error, multi, statistic};
use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node};

/// They end the transaction or the connection, and are not queued.
const NOT_QUEUED: [&str; 6] = ["multi", "exec", "discard", "watch", "quit", "reset"];

/// The orders to the node, and the commands that walk through keys, which no step can wait for.
const REFUSED: &str = "acl|deluser acl|load acl|setuser client|kill client|pause client|unblock client|unpause \
    cluster|countkeysinslot cluster|getkeysinslot cluster|gridkv config|set debug delprefix function|delete \
    function|flush function|load function|restore replicaof script|flush sentinel|failover slaveof";

fn assert_no_command_splits(node: &Node) {
    let (mut observer, mut refused) = (node.connect(), BTreeSet::new());
    let all = commands(&mut observer);
    assert!(all.len() > 300);
    for (round, (name, words, _)) in all.iter().enumerate().filter(|(_, it)| !NOT_QUEUED.contains(&&*it.0)) {
        let line = Vec::from_iter(name.split('|').chain(std::iter::repeat("1")).take(*words)).join(" ");
        let [first, last] = ["first", "last"].map(|key| format!("SET {key} {round}"));
        let reply = multi(&mut node.connect(), &[first, line, last]);
        let seen = ask(&mut observer, "MGET first last");
        match &reply {
            Reply::Error(why) => {
                assert!(why.starts_with("EXECABORT"), "{name}: {why}");
                assert!(!seen.elements().contains(&Reply::bulk(round.to_string())), "{name} has had an effect");
                refused.extend(why.contains("send it outside MULTI").then_some(name.as_str()));
            }
            _ => assert!(matches!(reply.elements(), [first, _, last] if [first, last] == [&Reply::ok(); 2]), "{name}"),
        }
        assert_eq!(statistic(&mut observer, "split_transactions"), 0, "{name}");
    }
    assert_eq!(refused, REFUSED.split_whitespace().collect());
}

#[test]
fn on_a_node_each_command_is_a_part_of_one_step_or_refuses_it_whole() {
    assert_no_command_splits(&Node::with_cores(2));
}

#[test]
fn in_a_cluster_each_command_is_a_part_of_one_step_or_refuses_it_whole() {
    assert_no_command_splits(&Cluster::of_three().nodes[0]);
}

fn assert_scripts_are_loaded_in_their_place(client: &mut Client) {
    let [one, two] = ["return(1)", "return(2)"].map(|script| text(&client.call(&["SCRIPT", "LOAD", script])));
    assert_eq!(ask(client, "SCRIPT FLUSH"), Reply::ok());
    let (load, call) = ("SCRIPT LOAD return(1)".to_owned(), format!("EVALSHA {one} 1 b"));
    let replies = multi(client, &["SET a 1".into(), call.clone(), load, call, "CLUSTER KEYSLOT a".into()]);
    assert_error(replies.elements()[1].clone(), "NOSCRIPT");
    assert_eq!(replies.elements()[2..], [Reply::bulk(&one), Reply::Integer(1), ask(client, "CLUSTER KEYSLOT a")]);
    assert_eq!([ask(client, "WATCH a"), ask(client, "SET a 2")], [Reply::ok(), Reply::ok()]);
    assert!(!matches!(multi(client, &["SCRIPT LOAD return(2)", "SET b 1"]), Reply::Array(_)));
    assert_eq!(client.call(&["SCRIPT", "EXISTS", &one, &two]).elements(), [1, 0].map(Reply::Integer));
}

#[test]
fn a_transaction_calls_the_script_that_it_has_loaded_and_an_aborted_one_loads_none() {
    assert_scripts_are_loaded_in_their_place(&mut Node::with_cores(2).connect());
    assert_scripts_are_loaded_in_their_place(&mut Cluster::of_three().nodes[0].connect());
}

#[test]
fn one_order_to_the_node_may_stand_in_a_transaction_without_keys() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    assert_eq!(ask(client, "SET kept 1"), Reply::ok());
    assert_eq!(multi(client, &["CONFIG SET timeout 100", "PING", "CONFIG GET timeout"]).elements()[0], Reply::ok());
    for other in ["CONFIG SET timeout 300", "FLUSHALL", "DBSIZE", "DELPREFIX k"] {
        assert_error(multi(client, &["CONFIG SET timeout 200", other]), "'config set' cannot run in one step");
    }
    assert_error(multi(client, &["DELPREFIX k"]), "'delprefix' cannot run in one step");
    assert_eq!(ask(client, "CONFIG GET timeout").elements()[1], Reply::bulk("100"));
    assert_eq!(ask(client, "EXISTS kept"), Reply::Integer(1));
}

#[test]
fn only_those_who_ask_for_parts_get_them() {
    for flags in [["--refuse-parts=no", "--oversubscribe"], ["--together", "loose"], ["--replication", "leaderless"]] {
        let cluster = Cluster::of_three_with(&flags);
        let replies = multi(&mut cluster.nodes[0].connect(), &["SET a 1", "CONFIG SET timeout 100", "SET b 1"]);
        assert_eq!(replies.elements(), [(); 3].map(|()| Reply::ok()), "{flags:?}");
    }
}
