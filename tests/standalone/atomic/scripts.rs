//! Scripts: their budgets and rights, on one node and on three.

use super::{ACCOUNTS, assert_error, eval, multi, statistic};
use crate::support::resp::{Client, Reply, ask};
use crate::support::{self, Cluster, Node, Scratch, until};

/// Changes a key in each way that has an undo of its own.
const CHANGES: &str = "local p = KEYS[1] redis.call('APPEND', p .. 's', 'x') redis.call('LPOP', p .. 'l') \
    redis.call('RENAME', p .. 'l', p .. 'm') redis.call('EXPIRE', p .. 's', 9) redis.call('HSET', p .. 'h', 1, 2) ";

fn assert_runaways_are_undone(client: &mut Client, prefix: &str) {
    let mut tell = |line: &str| ask(client, &line.replace('#', prefix));
    assert_eq!((tell("SET #s v"), tell("RPUSH #l 1 2")), (Reply::ok(), Reply::Integer(2)));
    for end in ["while true do pcall(redis.call, 'INCR', p) end", "local s = 'x' while true do s = s .. s end"] {
        let Reply::Error(text) = eval(client, &format!("{CHANGES}{end}"), &[prefix]) else { panic!("{end} has ended") };
        assert!(text.contains("nothing was"), "{text}");
        let state = ["GET #s", "TTL #s", "LLEN #l", "EXISTS # #m #h"]
            .map(|line| until("a reply", || Some(ask(client, &line.replace('#', prefix))).filter(|it| !it.is_error())));
        assert_eq!(state, [Reply::bulk("v"), Reply::Integer(-1), Reply::Integer(2), Reply::Integer(0)]);
    }
}

fn assert_rights_hold_for_each_call(client: &mut Client) {
    ask(client, "ACL SETUSER ann on >secret ~{*}mine +@all -del");
    ask(client, "AUTH ann secret");
    for n in 0..ACCOUNTS {
        let mut call = |line: &str| eval(client, &format!("return redis.call({line})"), &[&format!("{{{n}}}mine")]);
        assert_eq!(call("'SET', KEYS[1], 1"), Reply::ok());
        assert_error(call("'GET', KEYS[1] .. 'not'"), "No permissions to access a key");
        assert_error(call("'DEL', KEYS[1]"), "no permissions to run the 'del' command");
    }
    assert_error(eval(client, "return 1", &["yours"]), "NOPERM");
}

#[test]
fn a_node_undoes_endless_and_greedy_scripts_and_checks_rights() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    assert_eq!(ask(client, "CONFIG SET script-time-limit 50"), Reply::ok());
    ["{a}", "b", "c"].into_iter().for_each(|prefix| assert_runaways_are_undone(client, prefix));
    assert_rights_hold_for_each_call(client);
}

#[test]
fn a_script_that_runs_twice_counts_once_and_its_own_error_keeps_its_writes() {
    let node = Node::with_cores(2);
    let (client, listener) = (&mut node.connect(), &mut node.connect());
    ask(listener, "SUBSCRIBE news");
    let script = "redis.call('PUBLISH', 'news', 'once') for n = 0, 15 do redis.call('INCR', 'a' .. n) end error('own')";
    assert_error(eval(client, script, &["a0"]), "own");
    (0..ACCOUNTS).for_each(|n| assert_eq!(ask(client, &format!("GET a{n}")), Reply::bulk("1")));
    assert_eq!(eval(client, "return redis.call('PUBLISH', 'news', 'end')", &[]), Reply::Integer(1));
    assert_eq!([(); 2].map(|()| listener.receive().elements()[2].clone()), ["once", "end"].map(Reply::bulk));
}

#[test]
fn in_a_cluster_work_outlives_its_primary() {
    let mut cluster = Cluster::of_three_with(&["--script-time-limit", "300ms"]);
    let (client, listener) = (&mut cluster.nodes[0].connect(), &mut cluster.nodes[1].connect());
    ask(listener, "SUBSCRIBE news");
    let hash = client.call(&["SCRIPT", "LOAD", "return redis.call('RPUSH', ARGV[1], 'job')"]);
    let push = |n| format!("EVALSHA {} 0 q{n}", support::resp::text(&hash));
    for n in 0..ACCOUNTS {
        assert_eq!(ask(client, &push(n)), Reply::Integer(1));
        let replies = multi(client, &[push(n), format!("PUBLISH news {n}"), format!("LLEN q{n}")]);
        assert_eq!(replies.elements(), [2, 1, 2].map(Reply::Integer));
        assert_eq!(listener.receive().elements()[2], Reply::bulk(n.to_string()));
    }
    assert_eq!(multi(client, &[push(0), push(1)]).elements(), [3, 3].map(Reply::Integer));
    assert_eq!(eval(client, "redis.call('LPOP', 'q0') return redis.call('LPOP', 'q1')", &[]), Reply::bulk("job"));
    assert_eq!(multi(client, &["SET a 1", "SET b 1"]).elements(), [Reply::ok(), Reply::ok()]);
    assert_eq!(statistic(client, "split_transactions"), 0);
    assert_rights_hold_for_each_call(&mut cluster.nodes[0].connect());

    cluster.nodes[2].signal(libc::SIGKILL);
    cluster.nodes[2].wait();
    for n in 0..ACCOUNTS {
        until("the jobs", || (ask(client, &format!("LLEN q{n}")) == Reply::Integer(2)).then_some(()));
    }
    assert_runaways_are_undone(client, "{q0}");
}

fn library(name: &str) -> String {
    format!(
        "#!lua name={name}\nredis.register_function('{name}', function(keys) return redis.call('INCR', keys[1]) end)"
    )
}

#[test]
fn functions_are_in_backups_outlive_a_kill_and_reach_a_node_that_joins() {
    let scratch = Scratch::new("functions");
    let dir = scratch.at("node");
    let peers = [(); 2].map(|()| support::free_peer_address().to_string());
    let start = |n: usize, more: &[&str]| {
        let flags = ["--backend", "file", "--cores", "1", "--shards", "32", "--peer-listen", &peers[n], "--dir"];
        Node::start(&[&flags[..], &[&format!("{dir}/{n}")], more].concat())
    };
    let mut first = start(0, &[]);
    assert_eq!(first.connect().call(&["FUNCTION", "LOAD", &library("early")]), Reply::bulk("early"));
    assert!(!ask(&mut first.connect(), "CLUSTER GRIDKV BACKUP b").is_error());
    assert!(std::fs::exists(format!("{dir}/0/data/backups/b/functions")).unwrap());
    first.signal(libc::SIGKILL);
    first.wait();

    let nodes = [start(0, &[]), start(1, &["--seed", &peers[0]])];
    let [a, b] = &mut nodes.each_ref().map(Node::connect);
    until("the function", || (!ask(b, "FCALL early 1 count").is_error()).then_some(()));
    assert_eq!(b.call(&["FUNCTION", "LOAD", &library("late")]), Reply::bulk("late"));
    assert_eq!(ask(a, "FUNCTION DELETE late"), Reply::ok());
    assert_error(ask(b, "FCALL late 1 count"), "Function not found");
}
