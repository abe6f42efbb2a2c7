//! The databases above 15, which the setting `databases` opens.

use std::fs;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{Cluster, Node, SPREAD, Scratch, node_command, until};

const MANY: [&str; 2] = ["--databases", "255"];

fn selected(node: &Node, database: u8) -> Client {
    let mut client = node.connect();
    assert_eq!(ask(&mut client, &format!("SELECT {database}")), Reply::ok());
    client
}

fn sizes<const N: usize>(node: &Node, databases: [u8; N]) -> [i64; N] {
    databases.map(|database| ask(&mut selected(node, database), "DBSIZE").integer())
}

fn fill(node: &Node, databases: &[u8]) {
    for database in databases {
        let pairs: String = (0..20).map(|key| format!(" k{key} {database}")).collect();
        assert_eq!(ask(&mut selected(node, *database), &format!("MSET{pairs}")), Reply::ok());
    }
}

/// Databases 0, 16 and 32 differ only in the bits that the first 16 do not need.
fn use_databases(node: &Node) {
    const ALL: [u8; 4] = [0, 16, 32, 254];
    fill(node, &ALL);
    let client = &mut selected(node, 254);
    assert_eq!([ask(client, "DEL k0"), ask(client, "COPY k1 other DB 16")], [1, 1].map(Reply::Integer));
    assert_eq!(ask(&mut selected(node, 32), "MOVE k0 254"), Reply::Integer(1));
    assert_eq!((ask(client, "GET k0"), sizes(node, ALL)), (Reply::bulk("32"), [20, 21, 19, 20]));
    assert_eq!(ask(client, "KEYS k1?").elements().len(), 10);
    assert_eq!((ask(client, "SWAPDB 0 32"), sizes(node, ALL)), (Reply::ok(), [19, 21, 20, 20]));
    assert_eq!((ask(client, "FLUSHDB"), sizes(node, ALL)), (Reply::ok(), [19, 21, 20, 0]));
    let script = "redis.call('SELECT', 16) redis.call('FLUSHDB') redis.call('SET', 'a', 1) return redis.call('DBSIZE')";
    assert_eq!((client.call(&["EVAL", script, "0"]), sizes(node, ALL)), (Reply::Integer(1), [19, 1, 20, 0]));
    assert_eq!(client.call(&["EVAL", "return redis.call('FLUSHALL')", "0"]), Reply::ok());
    assert_eq!(sizes(node, ALL), [0; 4]);
    fill(node, &ALL);
    assert_eq!((ask(client, "FLUSHALL"), sizes(node, ALL)), (Reply::ok(), [0; 4]));
}

#[test]
fn a_node_keeps_its_databases_apart() {
    for rules in ["", "db:32"] {
        use_databases(&Node::start(&[&MANY[..], &["--cores", "2", "--together", rules]].concat()));
    }
}

#[test]
fn a_cluster_keeps_its_databases_apart() {
    for flags in [MANY.to_vec(), [&MANY[..], &[SPREAD]].concat()] {
        use_databases(&Cluster::with_cores([2, 1, 1], &flags).nodes[1]);
    }
}

#[test]
fn no_command_reaches_a_database_beyond_the_setting() {
    for count in [2, 16, 30] {
        let node = Node::start(&["--databases", &count.to_string()]);
        let client = &mut selected(&node, count - 1);
        assert_eq!(ask(client, "CONFIG GET databases").elements()[1], Reply::bulk(count.to_string()));
        ask(client, "SET k v");
        for line in ["SELECT N", "MOVE k N", "COPY k other DB N", "SWAPDB 0 N", "EVAL redis.call('select',N) 0"] {
            let reply = ask(client, &line.replace('N', &count.to_string()));
            assert!(text(&reply).contains("DB index is out of range"), "{line}: {reply:?}");
        }
        assert_eq!(ask(client, "MULTI"), Reply::ok());
        assert_eq!(text(&ask(client, &format!("COPY k other DB {count}"))), "QUEUED");
        assert!(ask(client, "EXEC").elements()[0].is_error());
        assert!(text(&ask(client, &format!("CLUSTER GRIDKV TOGETHER ADD db:{count}"))).contains("is no rule"));
    }
}

#[test]
fn a_user_of_the_first_16_databases_flushes_all_only_if_there_are_no_others() {
    for (count, start) in [("16", "OK"), ("17", "NOPERM")] {
        let node = Node::start(&["--databases", count]);
        let (client, numbers) = (&mut node.connect(), Vec::from_iter((0..16).map(|it| it.to_string())).join(","));
        assert_eq!(ask(client, &format!("ACL SETUSER ann on >word ~* +@all db={numbers}")), Reply::ok());
        assert_eq!(ask(client, "AUTH ann word"), Reply::ok());
        assert!(text(&ask(client, "FLUSHALL")).starts_with(start));
        assert_eq!(text(&ask(client, "SELECT 16")).starts_with("NOPERM"), count == "17");
    }
}

#[test]
fn a_node_with_fewer_databases_does_not_start() {
    let folder = Scratch::new("databases");
    let start = |count| Node::start(&["--backend", "file", "--dir", &folder.at("dir"), "--databases", count]);
    let tool = |words: &[&str]| node_command(words).output().unwrap();
    let node = start("255");
    fill(&node, &[0, 15, 16, 64, 254]);
    drop(node);

    let own = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", "none", "--backend", "file", "--dir"];
    let refused = tool(&[&own[..], &[&folder.at("dir")]].concat());
    assert!(!refused.status.success() && String::from_utf8_lossy(&refused.stderr).contains("has keys in database"));

    let (node, file, place) = (start("255"), folder.at("dump.rdb"), folder.at("place"));
    assert!(tool(&["export", &file, "--from", &node.resp.to_string()]).status.success());
    assert!(tool(&["backup", "--to", &place, "--node", &node.resp.to_string()]).status.success());
    for source in [file, format!("{place}/latest")] {
        let target = Node::start(&MANY);
        assert!(tool(&["import", &source, "--into", &target.resp.to_string()]).status.success());
        assert_eq!(sizes(&target, [0, 15, 16, 64, 254]), [20; 5], "{source}");
        assert_eq!(ask(&mut selected(&target, 64), "GET k7"), Reply::bulk("64"));
    }
}

fn until_all_have(cluster: &Cluster, count: &str) {
    let has_them = |client: &mut Client| ask(client, "CONFIG GET databases").elements()[1] == Reply::bulk(count);
    until("all nodes have the databases", || cluster.each(has_them).iter().all(|has| *has).then_some(()));
}

/// Otherwise a node would hide keys from its clients, and so from an export.
#[test]
fn all_nodes_have_the_most_databases_that_any_has_had() {
    let plan = Cluster::plan_restartable(3, &["--backend", "file"]);
    let fewer = plan.members[2].clone();
    let mut cluster = plan.each_member(|at, member| member.with(if at == 2 { &MANY } else { &[] })).start();
    cluster.until_whole();
    until_all_have(&cluster, "255");
    fill(&cluster.nodes[0], &[1, 40]);
    let script = "for number = 0, 15 do redis.call('SELECT', number) redis.call('FLUSHDB') end";
    assert!(!cluster.nodes[1].connect().call(&["EVAL", script, "0"]).is_error());

    cluster.members[2] = fewer;
    for at in 0..3 {
        cluster.end(at, libc::SIGTERM);
        if at == 1 {
            fs::remove_file(cluster.folder.at("1/map")).unwrap();
        }
        cluster.start_again(at);
    }
    assert!(cluster.nodes[2].output().contains("the cluster has 255 databases"));
    let (folder, target) = (Scratch::new("most"), Node::start(&MANY));
    let (file, from, into) = (folder.at("dump.rdb"), cluster.nodes[2].resp.to_string(), target.resp.to_string());
    for tool in [["export", &file, "--from", &from], ["import", &file, "--into", &into]] {
        assert!(node_command(&tool).output().unwrap().status.success(), "{tool:?}");
    }
    assert_eq!(sizes(&target, [1, 40]), [0, 20]);
}

#[test]
fn a_cluster_has_fewer_than_16_databases_until_a_node_with_more_joins() {
    let mut cluster = Cluster::plan(2, &[]).each_member(|at, member| member.with(&["--databases", ["2", "8"][at]]));
    cluster.grow_to(1);
    until_all_have(&cluster, "2");
    cluster.grow_to(2);
    until_all_have(&cluster, "8");
}
