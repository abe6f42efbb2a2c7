//! What one Redis has in one place, and a cluster must show through each node.

use crate::support::resp::{Reply, ask, text};
use crate::support::{Cluster, Node, SPREAD, until};

#[test]
fn each_node_runs_a_script_that_another_has_evaluated() {
    let cluster = Cluster::of_three();
    let evaluated = |number: i64| {
        let script = format!("return({number})");
        assert_eq!(cluster.ask(0, &format!("EVAL {script} 0")), Reply::Integer(number));
        text(&cluster.ask(0, &format!("EVAL return(redis.sha1hex(ARGV[1])) 0 {script}")))
    };
    assert_eq!(cluster.ask(1, &format!("EVALSHA {} 0", evaluated(1))), Reply::Integer(1));
    let unknown = "0".repeat(40);
    assert_eq!(
        cluster.ask(2, &format!("SCRIPT EXISTS {unknown} {}", evaluated(2))).elements(),
        [0, 1].map(Reply::Integer)
    );
    let client = &mut cluster.nodes[1].connect();
    for line in ["MULTI".into(), format!("EVALSHA {} 1 a", evaluated(3))] {
        ask(client, &line);
    }
    assert_eq!(ask(client, "EXEC").elements(), [Reply::Integer(3)]);
    assert!(text(&ask(client, &format!("EVALSHA {unknown} 0"))).starts_with("NOSCRIPT"));
}

#[test]
fn a_key_that_was_read_through_any_node_is_not_idle() {
    const SCRIPT: &str = "return {redis.call('GET', ARGV[1]), redis.call('GET', ARGV[2])}";
    for flags in [&[][..], &[SPREAD], &["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru"]] {
        let cluster = Cluster::with_cores([2; 3], flags);
        let keys = Vec::from_iter((0..12).map(|n| format!("key{n}")));
        keys.iter().chain([&"resting".into()]).for_each(|key| cluster.run(0, &format!("SET {key} v")));
        for (at, keys) in keys.chunks(4).enumerate() {
            let client = &mut cluster.nodes[at].connect();
            client.call(&["GET", &keys[0]]);
            client.call(&["TOUCH", &keys[1]]);
            client.call(&["EVAL", SCRIPT, "0", &keys[2], &keys[3]]);
            ["TYPE", "TTL", "EXISTS"].iter().for_each(|looks| _ = client.call(&[*looks, "resting"]));
        }
        for at in 0..3 {
            let idle = |key: &str| cluster.ask(at, &format!("OBJECT IDLETIME {key}")).integer();
            until("a key that rests is idle", || (idle("resting") >= 2).then_some(()));
            assert_eq!(Vec::from_iter(keys.iter().map(|key| idle(key))), [0; 12], "{flags:?}");
        }
    }
}

#[test]
fn cluster_maxmemory_is_the_limit_of_all_nodes_also_after_a_restart() {
    let mut cluster = Cluster::restartable(3, &["--maxmemory", "64mb"]);
    let until_all = |cluster: &Cluster, limit: u64| {
        let has_it = |at| text(&cluster.ask(at, "CONFIG GET maxmemory").elements()[1]) == limit.to_string();
        until("all nodes have the limit", || (0..3).all(has_it).then_some(()));
    };
    cluster.until_whole();
    cluster.run(1, "CONFIG SET cluster-maxmemory 96mb");
    until_all(&cluster, 96 << 20);
    for line in ["CONFIG SET node-maxmemory 80mb", "CLUSTER GRIDKV UNSET maxmemory"] {
        assert!(text(&cluster.ask(0, line)).contains("cluster-maxmemory gives all nodes their limit"), "{line}");
    }
    cluster.restart(2);
    until_all(&cluster, 96 << 20);
    cluster.run(0, "CONFIG SET cluster-maxmemory 0");
    until_all(&cluster, 64 << 20);
    cluster.run(0, "CONFIG SET maxmemory 80mb");
    until_all(&cluster, 80 << 20);
    assert!(text(&cluster.ask(0, "CONFIG SET maxmemory 0")).contains("which 0 does not lift"));
}

#[test]
fn a_cache_that_restarts_under_cluster_maxmemory_keeps_its_keys() {
    let flags = ["--backend", "file", "--maxmemory", "8mb", "--maxmemory-policy", "allkeys-lru"];
    let mut cluster = Cluster::restartable(1, &flags);
    cluster.run(0, "CONFIG SET cluster-maxmemory 96mb");
    (0..200).for_each(|n| assert_eq!(cluster.ask(0, &format!("SETRANGE key{n} 99999 x")), Reply::Integer(100_000)));
    assert_eq!(ask(&mut cluster.restart(0), "DBSIZE"), Reply::Integer(200));
    cluster.run(0, "CONFIG SET cluster-maxmemory 0");
    cluster.restart(0);
    until("its own limit holds", || (cluster.ask(0, "DBSIZE").integer() < 100).then_some(()));
}

#[test]
fn clients_of_sentinel_and_of_redis_cluster_are_sent_to_host_names() {
    let names = ["a.example", "b.example", "c.example"];
    let cluster = Cluster::plan(3, &["--server-mode=auto"])
        .each_member(|at, member| member.with(&["--advertise-hostname", names[at]]))
        .start();
    cluster.until_whole();
    for at in 0..3 {
        until("the slots have all names", || {
            let slots = cluster.ask(at, "CLUSTER SLOTS");
            let hosts = slots.elements().iter().map(|range| text(&range.elements()[2].elements()[0]));
            hosts.collect::<std::collections::BTreeSet<_>>().iter().eq(names).then_some(())
        });
        let nodes = text(&cluster.ask(at, "CLUSTER NODES"));
        assert!(names.iter().all(|name| nodes.contains(&format!(",{name} "))), "{nodes}");
        let master = cluster.ask(at, "SENTINEL get-master-addr-by-name mymaster");
        assert!(names.contains(&&*text(&master.elements()[0])), "{master:?}");
    }
    let named = Node::start(&["--advertise-client", "localhost:7379", "--sentinel-name=mymaster"]);
    assert_eq!(
        text(&ask(&mut named.connect(), "SENTINEL get-master-addr-by-name mymaster").elements()[0]),
        "localhost"
    );
}

#[test]
fn the_reported_version_and_the_level_of_the_log_are_settings() {
    let node = Node::start(&["--redis-version", "8.2"]);
    let client = &mut node.connect();
    assert!(text(&ask(client, "INFO server")).contains("redis_version:8.2.0\r\n"));
    assert_eq!(text(&ask(client, "HELLO 2").elements()[3]), "8.2.0");
    assert_eq!(text(&ask(client, "EVAL return(redis.REDIS_VERSION) 0")), "8.2.0");
    assert!(ask(client, "CONFIG SET loglevel loud").is_error());
    for (level, line) in [("nothing", "unseen"), ("notice", "shown")] {
        assert_eq!(ask(client, &format!("CONFIG SET loglevel {level}")), Reply::ok());
        ask(client, &format!("EVAL redis.log(redis.LOG_WARNING,'{line}') 0"));
    }
    until("the log has the second line", || node.output().contains("shown").then_some(()));
    assert!(!node.output().contains("unseen"));
}

#[test]
fn a_consumer_that_waits_claims_an_entry_when_it_has_been_idle_long_enough() {
    let (node, cluster) = (Node::with_cores(2), Cluster::of_three());
    for node in [&node, &cluster.nodes[1]] {
        let (client, other) = (&mut node.connect(), &mut node.connect());
        for stream in ["empty", "s"] {
            ask(client, &format!("XGROUP CREATE {stream} g 0 MKSTREAM"));
        }
        // It stands first in line, and claims nothing.
        other.send_raw(b"XREADGROUP GROUP g ann BLOCK 0 STREAMS s >\r\nXREADGROUP GROUP g ann BLOCK 0 STREAMS s >\r\n");
        ask(client, "XADD s 1 f v");
        other.receive();
        let reply = ask(client, "XREADGROUP GROUP g bob BLOCK 0 CLAIM 500 STREAMS empty s > >");
        let [id, _, idle, deliveries] = reply.elements()[0].elements()[1].elements()[0].elements() else { panic!() };
        assert!(id.bytes() == b"1-0" && idle.integer() >= 500 && deliveries.integer() == 1, "{reply:?}");
    }
}

#[test]
fn a_limit_for_all_nodes_that_lacks_its_unit_is_refused() {
    let node = Node::with_cores(1);
    assert!(text(&ask(&mut node.connect(), "CONFIG SET cluster-maxmemory 4")).contains("at least 1mb"));
    assert_eq!(ask(&mut node.connect(), "CONFIG SET cluster-maxmemory 4gb"), Reply::ok());
}
