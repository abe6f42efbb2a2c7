//! Bursts of writers, and readers that are gone, cost a reader that keeps up nothing.

use crate::mirror::keys;
use crate::support::resp::{Reply, encode};
use crate::support::{Cluster, Node, until};
use crate::{changes, error};

#[test]
fn a_burst_in_one_shard_of_a_full_backlog_resets_nobody() {
    let (small, value) = (["--backlog-size", "1mb"], "v".repeat(10_000));
    let (alone, cluster) = (Node::start(&[&["--cores", "1"], &small[..]].concat()), Cluster::of_three_with(&small));
    for node in [&alone, &cluster.nodes[0]] {
        let (mut client, cursor) = (node.connect(), &mut "$".to_owned());
        changes(&mut client, &mut "$".to_owned());
        keys(300).for_each(|key| assert_eq!(client.call(&["SET", &key, &value]), Reply::ok()));
        changes(&mut client, cursor);
        for key in keys(10) {
            (0..25).for_each(|_| assert_eq!(client.call(&["SET", &key, &value]), Reply::ok()));
            assert!(changes(&mut client, cursor).iter().all(|line| line.starts_with("set ")), "{key} was reset");
        }
    }
}

#[test]
fn readers_that_wait_give_way_on_a_full_core() {
    let node = Node::start(&["--cores", "1", "--shards", "32"]);
    let (begun, mut readers) = (std::time::Instant::now(), (0..128).map(|_| node.connect()).collect::<Vec<_>>());
    readers.iter_mut().for_each(|reader| reader.send_raw(&encode(&["CHANGES", "$", "BLOCK", "0"])));
    drop(readers);
    until("a further reader has waited", || match node.connect().call(&["CHANGES", "$", "BLOCK", "100"]) {
        reply if reply.is_error() => {
            assert!(error(reply).starts_with("TRYAGAIN") && begun.elapsed().as_secs() < 40);
            None
        }
        _ => Some(()),
    });
}
