//! What becomes of backups when something dies, is damaged, or runs at the same time.

use std::fs::{self, File};
use std::io::Write;
use std::net::TcpListener;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use super::bucket::SeaweedServer;
use super::{Barrier, TestPlace, assert_equal, assert_sum, open_accounts, set_ballast, transfer};
use crate::support::resp::{Reply, ask, text};
use crate::support::{Cluster, Node, RaiseOnDrop, until};

/// Under transfers, kills the tool, a node and the store in the middle of a backup each. Then all nodes and their
/// directories go, and each listed backup is restored.
fn kill_each_in_turn(place: &TestPlace, mut store: Option<&mut SeaweedServer>) {
    let mut cluster = Cluster::restartable(3, &["--backend", "file"]);
    // The node that will be killed is the sequencer.
    cluster.nodes.swap(0, 2);
    open_accounts(&cluster.nodes[0]);
    set_ballast(&cluster.nodes[0], 0..2500, 0);
    let (done, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        for (seed, client) in (0..2).map(|seed| (seed, cluster.nodes[seed as usize % 2].connect())) {
            scope.spawn(move || transfer(client, seed, done, is_over));
        }
        let begin = |cluster: &Cluster| {
            let before = done.load(Ordering::Relaxed);
            until("transfers run", || (done.load(Ordering::Relaxed) > before + 20).then_some(()));
            let barrier = Barrier::before(&cluster.nodes[0], 1 << 20);
            let tool = place.begin_backup(barrier.address, &[]);
            barrier.until_reached();
            (tool, barrier)
        };
        place.back_up(&cluster.nodes[2], &[]);
        drop(begin(&cluster));
        assert_eq!(place.names().len(), 1);
        if let Some(store) = &mut store {
            let (tool, barrier) = begin(&cluster);
            store.kill();
            drop(barrier);
            // The tool may still be reading the pieces of the first backup.
            let said = tool.end().unwrap_err();
            assert!(["written", "read"].iter().any(|doing| said.contains(&format!("cannot be {doing}"))), "{said}");
            store.start_again();
            assert_eq!(place.names().len(), 1);
        }
        let (tool, barrier) = begin(&cluster);
        cluster.kill(2);
        drop(barrier);
        let said = tool.end().unwrap();
        assert!(said.contains("the backup begins again, and keeps what it has sent"), "{said}");
        place.back_up(&cluster.nodes[1], &[]);
    });
    drop(cluster);
    let (names, target) = (place.names(), Cluster::plan(2, &[]).start());
    target.until_all("no shard moves", |status| status["members"]["alive"] == 2 && status["shards"]["moving"] == 0);
    assert_eq!(names.len(), 3);
    let balances = Vec::from_iter(names.iter().map(|name| {
        target.run(0, "FLUSHALL");
        place.import(name, &target.nodes[0]).unwrap();
        assert_sum(&mut target.nodes[1].connect())
    }));
    assert_ne!(balances[0], balances[2]);
    assert_eq!(target.ask(1, "EXISTS ballast:0 ballast:2499"), Reply::Integer(2));
}

#[test]
fn each_backup_in_a_folder_has_the_right_sum_after_the_tool_and_a_node_were_killed() {
    kill_each_in_turn(&TestPlace::new(), None);
}

#[test]
#[ignore = "needs SeaweedFS"]
fn each_backup_in_a_bucket_has_the_right_sum_after_the_tool_the_store_and_a_node_were_killed() {
    let mut store = SeaweedServer::start();
    kill_each_in_turn(&store.place("shop"), Some(&mut store));
}

#[test]
fn backups_beside_transfers_between_the_cores_of_one_node_have_the_right_sum() {
    let (node, target, place) = (Node::with_cores(2), Node::with_cores(1), TestPlace::new());
    open_accounts(&node);
    set_ballast(&node, 0..500, 0);
    let (done, is_over) = (&AtomicU64::new(0), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _end = RaiseOnDrop(is_over);
        for (seed, client) in (0..4).map(|seed| (seed, node.connect())) {
            scope.spawn(move || transfer(client, seed, done, is_over));
        }
        until("transfers run", || (done.load(Ordering::Relaxed) > 20).then_some(()));
        (0..5).for_each(|_| _ = place.back_up(&node, &[]));
    });
    for name in place.names() {
        place.import(&name, &target).unwrap();
        assert_sum(&mut target.connect());
    }
}

#[test]
fn retention_spares_what_a_running_backup_needs_and_frees_what_a_killed_one_has_left() {
    let (node, place) = (Node::with_cores(1), TestPlace::new());
    set_ballast(&node, 0..3000, 0);
    place.back_up(&node, &[]);
    let begin = |version| {
        let (before, barrier) = (place.pieces().len(), Barrier::before(&node, 9 << 20));
        set_ballast(&node, 0..2000, version);
        let tool = place.begin_backup(barrier.address, &[]);
        barrier.until_reached();
        until("it has written a piece", || (place.pieces().len() > before).then_some(()));
        (tool, barrier)
    };
    let (running, barrier) = begin(1);
    // Only the running backup has these keys, from the pieces of the first one.
    assert_eq!(ask(&mut node.connect(), "DELPREFIX ballast:2"), Reply::Integer(1111));
    assert!(place.back_up(&node, &["--keep", "1"]).contains("1 older backups were removed"));
    let other = place.names();
    drop(barrier);
    running.end().unwrap();
    let (name, restored) = (place.names().into_iter().find(|name| *name != other[0]).unwrap(), Node::with_cores(1));
    place.import(&name, &restored).unwrap();
    assert_eq!(ask(&mut restored.connect(), "DELPREFIX ballast:2"), Reply::Integer(1111));
    assert_equal(node.resp, restored.resp);

    set_ballast(&node, 2000..3000, 0);
    drop(begin(3));
    assert_eq!(ask(&mut node.connect(), "FLUSHALL"), Reply::ok());
    // A backup without keys would leave the one before it.
    assert_eq!(ask(&mut node.connect(), "SET last 1"), Reply::ok());
    place.back_up(&node, &["--keep", "1"]);
    assert!(place.pieces().len() > 2);
    for lease in fs::read_dir(place.at("running")).unwrap() {
        File::open(lease.unwrap().path()).unwrap().set_modified(SystemTime::now() - Duration::from_secs(700)).unwrap();
    }
    place.back_up(&node, &["--keep", "1"]);
    assert_eq!((place.pieces().len(), fs::read_dir(place.at("running")).unwrap().count()), (2, 0));
}

#[test]
fn retention_spares_a_backup_while_it_is_imported() {
    let (node, target, place) = (Node::with_cores(1), Node::with_cores(1), TestPlace::new());
    set_ballast(&node, 0..6000, 0);
    place.back_up(&node, &[]);
    assert_eq!(ask(&mut target.connect(), "CLIENT PAUSE 600000 WRITE"), Reply::ok());
    let import = place.begin(&["import", &place.at("latest"), "--into", &target.resp.to_string()]);
    until("it writes", || text(&ask(&mut target.connect(), "CLIENT LIST")).contains("flags=b").then_some(()));

    assert_eq!(ask(&mut node.connect(), "FLUSHALL"), Reply::ok());
    assert_eq!(ask(&mut node.connect(), "SET last 1"), Reply::ok());
    assert!(place.back_up(&node, &["--keep", "1"]).contains("1 older backups were removed"));
    assert_eq!(ask(&mut target.connect(), "CLIENT UNPAUSE"), Reply::ok());
    import.end().unwrap();
    assert_eq!(ask(&mut target.connect(), "DBSIZE"), Reply::Integer(6000));
    place.back_up(&node, &["--keep", "1"]);
    assert_eq!((place.pieces().len(), fs::read_dir(place.at("running")).unwrap().count()), (2, 0));
}

#[test]
fn a_silent_node_is_passed_over_and_a_port_of_another_kind_is_not_tried_again() {
    let (node, place, silent) = (Node::with_cores(1), TestPlace::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let said = place.begin_backup(format!("{},{}", silent.local_addr().unwrap(), node.resp), &[]).end().unwrap();
    assert!(said.contains("the next node is asked") && said.contains("is silent"), "{said}");

    let wrong = silent.local_addr().unwrap();
    std::thread::spawn(move || silent.incoming().flatten().for_each(|mut it| _ = it.write_all(b"HTTP/1.1 400\r\n")));
    let said = place.begin_backup(wrong, &[]).end().unwrap_err();
    assert!(!said.contains("begins again"), "{said}");
}

#[test]
fn damage_is_named_before_anything_is_written_and_the_next_backup_does_not_inherit_it() {
    let (node, target, place) = (Node::with_cores(1), Node::with_cores(1), TestPlace::new());
    set_ballast(&node, 0..3000, 0);
    place.back_up(&node, &[]);
    let flip = |path: &str| {
        let mut bytes = fs::read(path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 1;
        fs::write(path, bytes).unwrap();
    };
    let assert_named = |faults: &[String]| {
        for refusal in [place.check("latest"), place.import("latest", &target)].map(Result::unwrap_err) {
            assert!(faults.iter().all(|fault| refusal.contains(fault)), "{refusal}");
        }
        assert_eq!(ask(&mut target.connect(), "DBSIZE"), Reply::Integer(0));
    };
    let pieces = place.pieces();
    flip(&pieces[1]);
    fs::remove_file(&pieces[2]).unwrap();
    assert_named(&[format!("{} is damaged", pieces[1]), format!("{} is missing", pieces[2])]);
    assert!(place.back_up(&node, &[]).contains("its keys are sent again"));
    assert!(place.check("latest").unwrap().contains("3000 keys"));

    let (manifest, pieces) = (place.at(&format!("backups/{}", place.names()[1])), place.pieces());
    flip(&manifest);
    assert_named(&[format!("{manifest} is damaged")]);
    assert!(place.back_up(&node, &["--keep", "1"]).contains("no space was freed"));
    assert!(pieces.iter().all(|piece| place.pieces().contains(piece)));
}

#[test]
fn a_backup_that_cannot_be_written_or_is_flushed_meanwhile_is_never_listed_by_half() {
    let (node, place) = (Node::with_cores(1), TestPlace::new());
    set_ballast(&node, 0..2500, 0);
    fs::create_dir(&place.address).unwrap();
    fs::write(place.at("pieces"), "in the way").unwrap();
    assert!(place.begin_backup(node.resp, &[]).end().unwrap_err().contains("cannot be written"));
    assert!(place.list().is_empty() && node.metric("gridkv_remote_backup_timestamp_seconds") == 0.0);
    fs::remove_file(place.at("pieces")).unwrap();
    let barrier = Barrier::before(&node, 1 << 20);
    let tool = place.begin_backup(barrier.address, &[]);
    barrier.until_reached();
    assert_eq!(ask(&mut node.connect(), "FLUSHALL"), Reply::ok());
    drop(barrier);
    assert!(tool.end().unwrap().contains("the keys were flushed"));
    assert!(place.list().len() == 1 && place.check("latest").unwrap().contains(" 0 keys"));
}
