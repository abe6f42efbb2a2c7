//! A busy core is not a dead node.

use std::sync::atomic::{AtomicBool, Ordering};

use super::{SHARDS, log_cluster};
use crate::support::resp::{Reply, ask, text};
use crate::support::{SPREAD, UNORDERED, until};

const TROUBLES: [&str; 2] = ["failover", "cannot be reached"];

/// The first node has one core, so its gossip and its links fall silent, too. The script lasts for longer than they, a
/// primary's replicas or a request wait for a silent node.
#[test]
fn a_long_script_runs_once_and_costs_no_failover_and_no_error() {
    let cluster = log_cluster(3, &["--cluster-timeout", "2s", "--script-time-limit", "4s", SPREAD, UNORDERED]);
    for node in &cluster.nodes {
        until("the primaries are spread", || {
            (node.membership()["orders"].as_u64()? >= SHARDS as u64 / 3).then_some(())
        });
    }
    let (sender, bystander) = (&mut cluster.nodes[1].connect(), &mut cluster.nodes[0].connect());
    // The first node has dialled the last one before that had a number.
    let watcher = &mut cluster.nodes[0].connect();
    let logged = |line: &str| cluster.nodes.iter().map(|node| node.output().matches(line).count()).collect::<Vec<_>>();
    let key = (0..).map(|n| format!("k{n}")).find(|key| {
        let line = format!("the primary of {key}!");
        assert_eq!(sender.call(&["EVAL", "redis.log(redis.LOG_WARNING, ARGV[1])", "1", key, &line]), Reply::Null);
        until("its line", || Some(logged(&line)).filter(|counts| counts.contains(&1)))[2] == 1
    });
    let (before, is_over) = (TROUBLES.map(logged), AtomicBool::new(false));
    let script = "redis.log(redis.LOG_WARNING, 'it begins') while true do end";
    let reply = std::thread::scope(|threads| {
        threads.spawn(|| {
            for n in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                assert_eq!(ask(bystander, &format!("INCR other:{n}")), Reply::Integer(1));
            }
        });
        threads.spawn(|| {
            while !is_over.load(Ordering::Relaxed) {
                let status: serde_json::Value =
                    serde_json::from_str(&text(&ask(watcher, "CLUSTER GRIDKV STATUS"))).unwrap();
                assert_eq!(status["members"]["alive"], 3);
            }
        });
        let reply = sender.call(&["EVAL", script, "1", &key.unwrap()]);
        is_over.store(true, Ordering::Relaxed);
        reply
    });
    assert!(reply.is_error() && text(&reply).contains("script-time-limit; nothing was done"), "{reply:?}");
    assert_eq!(logged("it begins"), [0, 0, 1]);
    assert_eq!(TROUBLES.map(logged), before);
}
