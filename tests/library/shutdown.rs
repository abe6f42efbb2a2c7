//! The end of an embedded node: by `close`, or by `gridkv-node admin shutdown` in its cluster.

use futures_lite::future::block_on;
use gridkv::config::Fsync;
use gridkv::{Error, GridKv};

use crate::support::{Node, Scratch, free_peer_address, until};

#[track_caller]
fn assert_says(text: &str, words: &str) {
    assert!(text.contains(words), "{words:?} is missing in:\n{text}");
}

#[test]
fn the_directory_is_free_when_either_of_two_closes_has_returned() {
    let folder = Scratch::new("two-closes");
    let start = || GridKv::builder().cores("1").unwrap().data(&folder, Fsync::Always).start().unwrap().blocking();
    for _ in 0..10 {
        let (db, (tell, told)) = (start(), std::sync::mpsc::channel());
        db.set_many(&Vec::from_iter((0..2000).map(|key| (key.to_string(), [0; 100])))).unwrap();
        std::thread::scope(|threads| {
            (0..2).for_each(|_| _ = threads.spawn(|| tell.send(db.close())));
            told.recv().unwrap().unwrap();
            drop(start());
        });
    }
}

#[test]
fn an_embedded_node_without_a_port_for_clients_closes_with_consent_and_can_give_the_order() {
    for is_ordered_by_application in [false, true] {
        let peer = free_peer_address().to_string();
        let mut node = Node::start(&["--cores", "1", "--shards", "32", "--peer-listen", &peer]);
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap();
        let db = builder.peer_listen(free_peer_address()).seeds([peer]).start().unwrap();
        until("both know each other", || (node.status()["members"]["alive"] == 2).then_some(()));
        assert_says(&node.admin(&["shutdown"]).result().unwrap_err(), "their requests fail: 1 embedded node");
        match is_ordered_by_application {
            true => drop(db.command("CLUSTER").args(["GRIDKV", "SHUTDOWN", "YES"]).wait().unwrap()),
            false => {
                assert_says(&node.admin(&["shutdown", "--yes"]).result().unwrap(), "stops; its application goes on")
            }
        }
        assert!(node.wait().success());
        until("the handle is closed", || matches!(block_on(db.get("k")), Err(Error::Closed)).then_some(()));
        block_on(db.close()).unwrap();
    }
}
