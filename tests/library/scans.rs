//! Scans of the whole cluster and deletion by prefix, through the crate.

use std::time::Duration;

use futures_lite::future::block_on;
use gridkv::Change;

use crate::support::resp::{Client, Reply, ask};
use crate::support::{Cluster, free_peer_address, until};

/// Writes so many keys, and returns them sorted.
fn fill(client: &mut Client, prefix: &str, count: usize) -> Vec<String> {
    let keys: Vec<String> = (0..count).map(|number| format!("{prefix}{number:04}")).collect();
    let sets: Vec<_> = keys.iter().map(|key| ["SET", key, key].map(Vec::from).to_vec()).collect();
    until("all are written", || client.pipeline(&sets).iter().all(|reply| *reply == Reply::ok()).then_some(()));
    keys
}

fn sorted(keys: impl IntoIterator<Item = String>) -> Vec<String> {
    let mut keys = Vec::from_iter(keys);
    keys.sort();
    keys
}

#[test]
fn an_application_scans_and_deletes_in_its_whole_cluster() {
    for mode in ["log", "leaderless"] {
        let plan = Cluster::plan(4, &["--replication", mode]);
        let cluster = plan.each_member(|at, member| member.patient().without_dir().with_cores(1 + at % 2)).start();
        until("the cluster is at rest", || cluster.is_at_rest(4).then_some(()));
        let client = &mut cluster.nodes[0].connect();
        let (keys, _) = (fill(client, "key:", 1200), fill(client, "other:", 100));
        let scope = if mode == "log" { gridkv::ScanScope::Auto } else { gridkv::ScanScope::Cluster };
        let mut config = gridkv::Config::default();
        config.cluster.get_or_insert_default().timeout = Duration::from_secs(20);
        let builder = gridkv::Builder::from_config(config).cores("1").unwrap().shards(32).unwrap().scan_scope(scope);
        let builder = builder.peer_listen(free_peer_address()).seeds([&cluster.members[0].peer]);
        let node = builder.shutdown_timeout(Duration::ZERO).start().unwrap();
        block_on(node.ready()).unwrap();
        let (db, word) = (node.blocking(), |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap());
        assert_eq!(sorted(db.scan_keys("key:").map(|key| word(&key.unwrap()))), keys);
        let pairs = db.scan("key:").map(Result::unwrap).inspect(|(key, value)| assert_eq!(key, value));
        assert_eq!(sorted(pairs.map(|(key, _)| word(&key))), keys);
        until("the cluster is at rest", || cluster.is_at_rest(5).then_some(()));
        assert_eq!(node.command("DBSIZE").wait().unwrap().as_i64(), Some(1300));
        let (mut begun, set_scope) =
            (db.scan("key:"), |to| node.command("CONFIG").arg("SET").arg("scan-scope").arg(to).wait());
        begun.next().unwrap().unwrap();
        set_scope("node").unwrap();
        assert_eq!(begun.flatten().count(), 1199, "a scan keeps its scope");
        set_scope("cluster").unwrap();
        assert_eq!(db.delete_prefix("key:"), Ok(1200));
        assert_eq!(ask(client, &format!("EXISTS other:0000 {}", keys.join(" "))).integer(), 1);
        assert_eq!(db.scan_keys("").count(), 100);
        let slot = crate::support::resp::slot_of(b"other:0007");
        db.apply(&[Change::Reset { slots: 0..=slot - 1 }, Change::Reset { slots: slot + 1..=16383 }]).unwrap();
        assert_eq!(sorted(db.scan_keys("").map(|key| word(&key.unwrap()))), ["other:0007"]);
    }
}
