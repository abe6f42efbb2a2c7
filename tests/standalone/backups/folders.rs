//! Backups in a folder: what they have, what they send, and which of them stay.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use super::{TestPlace, assert_equal, noise, set_ballast};
use crate::support::resp::{Reply, ask, text};
use crate::support::{Cluster, Node, Scratch, collections, new_secret, refused, root, until};

const LIBRARY: &str = "#!lua name=shop\nredis.register_function('price', function() return 7 end)";

fn run(node: &Node, lines: &[&str]) {
    let mut client = node.connect();
    for line in lines {
        let reply = ask(&mut client, line);
        assert!(!reply.is_error(), "{line}: {reply:?}");
    }
}

fn assert_catalog(node: &Node) {
    let mut client = node.connect();
    assert_eq!(ask(&mut client, "FCALL price 0"), Reply::Integer(7));
    assert_eq!(text(&ask(&mut client, "CONFIG GET maxmemory-policy").elements()[1]), "allkeys-lfu");
    assert_eq!(node.json("TOGETHER LIST")["rules"][0]["rule"], "jobs:");
    assert_eq!(ask(&mut client, "AUTH ann sesame"), Reply::ok());
}

fn fill(node: &Node) {
    collections::fill(&mut node.connect(), 3000);
    assert!(!node.connect().call(&["FUNCTION", "LOAD", LIBRARY]).is_error());
    run(node, &["CLUSTER GRIDKV TOGETHER ADD jobs:", "ACL SETUSER ann on >sesame ~* +@all"]);
    run(
        node,
        &["CONFIG SET maxmemory-policy allkeys-lfu", "SET jobs:1 a PXAT 99999999999999", "SELECT 3", "SET far b"],
    );
    run(node, &["HSET fields a 1 b 2", "HPEXPIREAT fields 9999999999999 FIELDS 1 a"]);
    assert_eq!(node.connect().call(&[&b"SET"[..], b"long", &noise(1, 5 << 20)]), Reply::ok());
}

#[test]
fn a_cluster_in_memory_is_restored_into_one_node_and_that_into_a_cluster() {
    let (first, there, back) = (Cluster::of_three(), TestPlace::new(), TestPlace::new());
    first.until_whole();
    fill(&first.nodes[0]);
    there.back_up(&first.nodes[1], &[]);
    let said = there.check("latest").unwrap();
    assert!(said.contains("1 users, 1 settings, 1 libraries and 1 rules"), "{said}");
    let alone = Node::with_cores(2);
    there.import("latest", &alone).unwrap();
    assert_equal(first.nodes[0].resp, alone.resp);
    assert_catalog(&alone);

    (0..2).for_each(|_| _ = back.back_up(&alone, &[]));
    assert!(back.list()[1]["sent"].as_u64().unwrap() < 5000);
    let second = Cluster::plan(2, &[]).start();
    second.until_all("no shard moves", |status| status["members"]["alive"] == 2 && status["shards"]["moving"] == 0);
    back.import(&back.names()[1], &second.nodes[1]).unwrap();
    assert_equal(first.nodes[2].resp, second.nodes[0].resp);
    assert_catalog(&second.nodes[0]);
    assert!(back.pieces().iter().all(|piece| fs::metadata(piece).unwrap().permissions().mode() & 0o77 == 0));
}

#[test]
fn a_later_backup_sends_only_what_is_new_and_retention_frees_the_rest() {
    let (data, place) = (Scratch::new("tiered"), TestPlace::new());
    let node = Node::start(&["--cores", "2", "--backend", "tiered", "--maxmemory", "6mb", "--dir", data.path()]);
    set_ballast(&node, 0..2500, 0);
    run(&node, &["SET last 1"]);
    let sent = |more: &[&str]| {
        place.back_up(&node, more);
        let latest = place.list().pop().unwrap();
        latest["sent"].as_f64().unwrap() / latest["bytes"].as_f64().unwrap()
    };
    assert_eq!(sent(&[]), 1.0);
    assert!(sent(&[]) < 0.001);
    set_ballast(&node, (0..2500).step_by(100), 1);
    run(&node, &["DEL ballast:1 ballast:2", "PEXPIREAT ballast:3 99999999999999"]);
    assert!((0.005..0.02).contains(&sent(&[])));
    let (names, restored) = (place.names(), Node::with_cores(1));
    place.import("latest", &restored).unwrap();
    assert_equal(node.resp, restored.resp);
    assert!(place.check(&names[0]).unwrap().contains("2501 keys") && names.len() == 3);

    run(&node, &["DELPREFIX ballast:"]);
    sent(&["--keep", "2"]);
    assert!(place.names()[0] == names[2] && place.check(&names[2]).is_ok());
    sent(&["--keep", "1"]);
    let kept: u64 = place.pieces().iter().map(|piece| fs::metadata(piece).unwrap().len()).sum();
    assert_eq!(Vec::from_iter(place.list().iter().map(|backup| backup["bytes"].as_u64())), [Some(kept)]);
    assert!(kept < 1000 && place.check("latest").unwrap().contains("1 keys"));
}

#[test]
fn a_place_refuses_another_cluster_until_that_adopts_it_and_keeps_the_last_backup_of_the_first() {
    let (first, second, place) = (Node::with_cores(1), Node::with_cores(1), TestPlace::new());
    run(&first, &["SET precious 1"]);
    place.back_up(&first, &[]);
    for _ in 0..2 {
        let refusal = place.begin_backup(second.resp, &["--keep", "1"]).end().unwrap_err();
        assert!(refusal.contains("has the backups of node") && refusal.contains("--adopt"), "{refusal}");
        fs::remove_file(place.at("gridkv-backups")).unwrap();
    }
    place.back_up(&second, &["--adopt", "--keep", "1"]);
    place.back_up(&second, &["--keep", "1"]);
    assert_eq!(Vec::from_iter(place.list().iter().map(|backup| backup["keys"].as_u64())), [Some(1), Some(0)]);
    assert!(place.begin_backup(first.resp, &[]).end().is_err());
    assert!(refused(&["restore", &place.at("latest"), &place.folder.at("new")]).output.contains("gridkv-node import"));
}

#[test]
fn neither_a_restart_nor_a_flush_pushes_the_last_backup_with_keys_out() {
    let (mut cluster, place) = (Cluster::restartable(1, &[]), TestPlace::new());
    let keys = || Vec::from_iter(place.list().iter().map(|backup| backup["keys"].as_u64().unwrap()));
    run(&cluster.nodes[0], &["MSET a 1 b 2 c 3 d 4"]);
    place.back_up(&cluster.nodes[0], &[]);
    cluster.kill(0);
    cluster.start_again(0);
    let node = &cluster.nodes[0];
    run(node, &["SET fresh 1"]);
    let refusal = place.begin_backup(node.resp, &["--keep", "1"]).end().unwrap_err();
    assert!(refusal.contains("has lost data") && keys() == [4], "{refusal}");
    place.import("latest", node).unwrap();
    place.back_up(node, &["--keep", "1"]);
    run(node, &["FLUSHALL"]);
    assert!(place.back_up(node, &["--keep", "1"]).contains("warning: this backup has no keys"));
    assert_eq!(keys(), [4, 5, 0]);
}

#[test]
fn a_slip_in_the_address_makes_no_place() {
    let (node, place) = (Node::with_cores(1), TestPlace::new());
    place.back_up(&node, &[]);
    for to in [&*place.at("latest"), &place.at(&place.names()[0]), "s3:/vault/shop", "~/shop"] {
        let mut backup = place.command(&["backup", "--to", to, "--node", &node.resp.to_string()]);
        assert!(!backup.current_dir(&*place.folder).output().unwrap().status.success(), "{to}");
        assert!(!place.folder.join(to).exists(), "{to}");
    }
}

#[test]
fn a_backup_logs_in_over_tls_and_needs_the_right_to_read_all_keys() {
    let place = TestPlace::new();
    let secret = new_secret(&place.folder);
    let node = Node::start(&["--cores", "1", "--secret-file", &secret, "--requirepass", "hunter2"]);
    let users = ["ACL SETUSER all on >sesame +dumpall +toolreport %R~*", "ACL SETUSER few on >sesame +@all ~a*"];
    run(&node, &["AUTH hunter2", "SET k v", users[0], users[1]]);
    let (authority, password) = (place.folder.at("ca.crt"), place.folder.at("password"));
    fs::write(&authority, place.command(&["secret", "ca", &secret]).output().unwrap().stdout).unwrap();
    fs::write(&password, "sesame").unwrap();
    let back_up = |login: &[&str]| place.begin_backup(node.resp, &[&["--tls", &authority], login].concat()).end();
    assert!(back_up(&[]).unwrap_err().contains("--password-file"));
    assert!(back_up(&["--user", "few", "--password-file", &password]).unwrap_err().contains("%R~*"));
    assert!(place.list().is_empty());
    let said = back_up(&["--user", "all", "--password-file", &password]).unwrap() + &node.output();
    assert!(said.contains("has 1 keys") && said.contains("DUMPALL") && !said.contains("monitoring"), "{said}");
    assert!(!said.contains("sesame") && !said.contains("hunter2"), "{said}");
}

#[test]
fn a_schedule_goes_on_and_every_node_shows_the_age_of_its_last_backup_also_after_a_restart() {
    let (mut cluster, place) = (Cluster::restartable(3, &["--backend", "file"]), TestPlace::new());
    cluster.until_whole();
    let made = |node: &Node| node.metric("gridkv_remote_backup_timestamp_seconds");
    assert!(made(&cluster.nodes[2]) == 0.0 && cluster.nodes[2].status().get("remote_backup").is_none());
    let schedule = place.begin_backup(cluster.nodes[0].resp, &["--every", "200ms", "--keep", "2"]);
    until("an old backup is removed", || schedule.output().contains("1 older backups were removed").then_some(()));
    drop(schedule);
    cluster.until_all("the backup is overdue", |status| {
        status["remote_backup"]["overdue"] == true && status["remote_backup"]["age_seconds"].is_u64()
    });
    assert!(cluster.nodes[1].admin(&["status"]).text().contains("ago; overdue after"));
    place.back_up(&cluster.nodes[0], &["--alert-after", "2h"]);
    assert_eq!(cluster.ask(0, "TOOLREPORT EXPORT old:6379 4000"), Reply::ok());
    cluster.until_all("the lag is known", |status| status["exports"][0]["lag_ms"].as_u64() >= Some(4000));
    assert!(cluster.nodes[1].metric("gridkv_export_lag_seconds{target=\"old:6379\"}") >= 4.0);
    let page = cluster.nodes[1].http_get("/ui/state").unwrap().1;
    assert!(page.contains("\"overdue\":false") && page.contains("\"export_lag_ms\"") && !page.contains("old:6379"));

    let before = made(&cluster.nodes[0]);
    cluster.end_all(libc::SIGKILL);
    cluster.nodes = (0..3).map(|at| cluster.begin(at)).collect();
    cluster.nodes[0].until_ready();
    assert_eq!(
        [made(&cluster.nodes[0]), cluster.nodes[0].metric("gridkv_remote_backup_max_age_seconds")],
        [before, 7200.0]
    );
}

/// Each later program must read these files. The second backup uses a part of the first one's pieces.
#[test]
fn the_recorded_backups_of_format_1_are_restored() {
    let address = root().join("tests/standalone/backups/format-1").display().to_string();
    let (place, node) = (TestPlace { address, ..TestPlace::new() }, Node::with_cores(1));
    assert!(place.check(&place.names()[0]).unwrap().contains("10 keys"));
    place.import("latest", &node).unwrap();
    assert_catalog(&node);
    let mut client = node.connect();
    let mut number = |line| ask(&mut client, line).integer();
    assert_eq!(["DBSIZE", "EXISTS gone", "STRLEN changed", "STRLEN long"].map(&mut number), [8, 0, 6, 4_200_001]);
    assert_eq!(["LLEN list", "SCARD set", "ZCARD ranks", "XLEN events"].map(&mut number), [3, 2, 2, 1]);
    assert_eq!(number("PEXPIRETIME jobs:1"), 99_999_999_999_999);
    assert_eq!(ask(&mut client, "HPEXPIRETIME fields FIELDS 1 a").elements(), [Reply::Integer(9_999_999_999_999)]);
    assert_eq!([ask(&mut client, "SELECT 3"), ask(&mut client, "GET far")], [Reply::ok(), Reply::bulk("b")]);
}
