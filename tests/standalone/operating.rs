//! What an operator meets: a log that clients cannot forge, SIGHUP, orders that say what they cost, tools for caches.

use std::fs;
use std::path::PathBuf;

use crate::support::resp::{Client, Reply, ask, text};
use crate::support::{self, Cluster, Node, Scratch, cpus, free_address, free_peer_address, node_command, until};
use serde_json::Value;

/// Text that would begin a line, clear a terminal, and end a line for readers of Unicode.
const FORGERY: &str = "x\r\nforged\u{1b}[2J\u{9b}\u{85}\u{2028}";

fn assert_not_forged(output: &str) {
    for line in output.lines() {
        assert!(!line.starts_with("forged") && !line.contains(|c: char| c.is_control() || c == '\u{2028}'), "{line:?}");
    }
}

/// What the program prints for a command that succeeds.
fn printed(arguments: &[&str]) -> String {
    let output = node_command(arguments).output().expect("gridkv-node runs");
    assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("it prints text")
}

/// A file that is removed at the end of the test.
struct TestFile(PathBuf, #[expect(dead_code, reason = "it removes the file")] Scratch);

impl TestFile {
    fn new(name: &str, content: &str) -> TestFile {
        let folder = Scratch::new("operating");
        TestFile(folder.file(name, &[content.as_bytes()]), folder)
    }

    fn write(&self, content: &str) {
        fs::write(&self.0, content).expect("a file in target/tmp");
    }

    fn path(&self) -> &str {
        self.0.to_str().expect("a path that can be printed")
    }
}

#[test]
fn no_text_of_a_client_forges_a_line() {
    for format in ["text", "json"] {
        let node = Node::start(&["--cores", "1", "--log-format", format]);
        let mut client = node.connect();
        for order in
            [&["CLIENT", "KILL", "USER", FORGERY][..], &["CONFIG", "SET", FORGERY, "1"], &["AUTH", FORGERY, "x"]]
        {
            let refusal = client.call(order);
            assert!(refusal.is_error(), "{refusal:?}");
            assert_not_forged(&text(&refusal));
        }
        // A name that is refused is as harmless as one that is escaped.
        let user = "ann\u{1b}[2J\u{9b}";
        client.call(&["ACL", "SETUSER", user, "on", "nopass", "+@all"]);
        client.call(&["AUTH", user, "x"]);
        assert_not_forged(&text(&ask(&mut client, "CLIENT LIST")));
        // The last order's line is written before its reply.
        assert_eq!(ask(&mut client, "SLOWLOG RESET"), Reply::ok());
        let log = node.output();
        assert!(log.contains("forged"), "{log}");
        assert_not_forged(&log);
        if format == "json" {
            log.lines().for_each(|line| assert!(serde_json::from_str::<Value>(line).is_ok(), "{line}"));
        }
    }
}

/// Sends SIGHUP, and returns the line that the log then has about it.
fn hang_up(node: &Node) -> String {
    let lines = || node.output().lines().filter(|line| line.contains("SIGHUP")).map(str::to_owned).collect::<Vec<_>>();
    let before = lines().len();
    node.signal(libc::SIGHUP);
    until("the node has handled SIGHUP", || lines().get(before).cloned())
}

#[test]
fn sighup_reloads_users_and_keys_and_a_bad_file_changes_nothing() {
    let users = TestFile::new("hangup.acl", "user default on nopass ~* +@all\n");
    let secret = TestFile::new("hangup.secret", &printed(&["secret"]));
    let mut node = Node::start(&["--cores", "1", "--aclfile", users.path(), "--secret-file", secret.path()]);
    let login = |node: &Node| ask(&mut node.connect(), "AUTH ann pw");
    assert!(login(&node).is_error());

    users.write("user default on nopass ~* +@all\nuser ann on >pw ~* +@all\n");
    secret.write(&printed(&["secret"]));
    assert!(hang_up(&node).ends_with(r#"keys="reloaded" users="reloaded""#));
    assert_eq!(login(&node), Reply::ok());
    let authority = TestFile::new("hangup.crt", &printed(&["secret", "ca", secret.path()]));
    let answer =
        node_command(&["admin", "status", "--node", &node.resp.to_string(), "--tls", authority.path()]).output();
    let answer = String::from_utf8(answer.expect("gridkv-node runs").stderr).expect("it prints text");
    assert!(answer.contains("this node has no cluster"), "the new certificate is served: {answer}");

    users.write("user ann nonsense\n");
    secret.write("nonsense");
    assert!(hang_up(&node).ends_with(r#"keys="kept" users="kept""#));
    assert!(node.output().contains("the present users stay"));
    assert_eq!(login(&node), Reply::ok());
    node.assert_well();
}

#[test]
fn sighup_ends_no_node_that_waits_for_its_cluster_or_has_nothing_to_reload() {
    let peers = [free_peer_address().to_string(), free_peer_address().to_string()];
    let mut joiner = Node::begin(&["--cores", "1", "--shards", "32", "--peer-listen", &peers[1], "--seed", &peers[0]]);
    until("the joiner has begun", || std::net::TcpStream::connect(&peers[1]).ok());
    joiner.signal(libc::SIGHUP);
    let founder = Node::start(&["--cores", "1", "--shards", "32", "--peer-listen", &peers[0]]);
    joiner.until_ready();
    until("the signal is handled after the start", || joiner.output().contains("SIGHUP").then_some(()));
    assert!(hang_up(&founder).ends_with(r#"keys="no file" users="no file""#));
    joiner.assert_well();
}

#[test]
fn a_drain_below_the_number_of_copies_says_what_is_left() {
    let cluster = Cluster::of_three();
    let first = &cluster.nodes[0];
    let [second, third] = [1, 2].map(|at| cluster.nodes[at].resp.to_string());
    assert_eq!(ask(&mut first.connect(), "FLUSHDB"), Reply::ok());
    let asked = first.admin(&["drain", &third, "--dry-run"]).success();
    assert!(asked.starts_with("nothing was changed") && asked.contains("2 of 3 copies"), "{asked}");
    assert_eq!(first.status()["members"]["draining"], 0);

    let done = first.admin(&["drain", &third]).success();
    assert!(done.starts_with("done\nwarning: ") && done.contains("2 of 3 copies"), "{done}");
    until("the node has the new map", || (first.status()["members"]["draining"] == 1).then_some(()));
    let done: Value = serde_json::from_str(&first.admin(&["drain", &second, "--json"]).success()).expect("JSON");
    assert!(done["ok"] == true && done["cost"].as_str().is_some_and(|cost| cost.contains("1 of 3 copies")), "{done}");
    assert!(first.output().lines().any(|line| line.contains("WARN") && line.contains("1 of 3 copies")));
    until("the status names the cause", || first.status()["to_do"].as_str()?.contains("1 of 3 copies").then_some(()));
    assert_eq!(first.admin(&["undrain", &second]).success(), "done\n");
}

#[test]
fn with_one_copy_each_node_empties_its_own_shards_and_counts_its_own_reads() {
    let (peers, cores) =
        ([free_peer_address().to_string(), free_peer_address().to_string()], cpus().min(2).to_string());
    let cache = ["--cores", &cores, "--shards", "32", "--replicas", "1", "--backend", "cache", "--maxmemory", "16mb"];
    let cache = [
        &cache[..],
        &["--scan-scope=node", "--replication", "leaderless", "--cluster-timeout", "20s", "--peer-listen"],
    ]
    .concat();
    let nodes = [
        Node::start(&[&cache[..], &[&peers[0]]].concat()),
        Node::start(&[&cache[..], &[&peers[1], "--seed", &peers[0]]].concat()),
    ];
    until("the shards are shared out and at rest", || {
        let is_at_rest = |status: Value| status["here"]["copies"] == 16 && status["shards"]["moving"] == 0;
        nodes.iter().map(Node::status).all(is_at_rest).then_some(())
    });
    let mut clients = nodes.each_ref().map(Node::connect);
    let keys: Vec<String> = (0..100).map(|number| format!("key:{number}")).collect();
    let fill =
        |client: &mut Client| keys.iter().for_each(|key| assert_eq!(client.call(&["SET", key, "v"]), Reply::ok()));
    let left = |client: &mut Client| ask(client, &format!("EXISTS {}", keys.join(" "))).integer();
    fill(&mut clients[0]);

    let own = text(&ask(&mut clients[1], "RANDOMKEY"));
    let before = clients[1].call(&["OBJECT", "FREQ", &own]).integer();
    (0..3).for_each(|_| assert_eq!(clients[0].call(&["GET", &own]), Reply::bulk("v")));
    (0..2).for_each(|_| assert_eq!(clients[1].call(&["OBJECT", "FREQ", &own]).integer(), before + 3));
    assert_eq!(clients[0].call(&["OBJECT", "FREQ", &own]).integer(), 0, "this node has no copy");

    assert_eq!(ask(&mut clients[0], "SELECT 1"), Reply::ok());
    fill(&mut clients[0]);
    let of_second = ask(&mut clients[1], "DBSIZE").integer();
    assert_eq!(ask(&mut clients[0], "FLUSHDB"), Reply::ok());
    assert!((1..100).contains(&of_second));
    assert_eq!([left(&mut clients[0]), left(&mut clients[1])], [of_second, 100]);
    clients.iter_mut().for_each(|client| assert_eq!(ask(client, "FLUSHALL"), Reply::ok()));
    assert_eq!(clients.each_mut().map(left), [0, 0]);
    fill(&mut clients[1]);
    assert_eq!(left(&mut clients[1]), 100);
}

#[test]
fn the_state_is_full_only_while_memory_is() {
    let peer = free_peer_address().to_string();
    let node = Node::start(&["--cores", "1", "--replicas", "1", "--peer-listen", &peer, "--maxmemory", "4mb"]);
    let (mut client, value) = (node.connect(), "v".repeat(16 << 10));
    assert!((0..1000).any(|key| client.call(&["SET", &key.to_string(), &value]).is_error()));
    until("the state is full", || (node.status()["state"] == "full").then_some(()));
    assert_eq!(ask(&mut client, "CONFIG SET maxmemory 6mb"), Reply::ok());
    assert_eq!(node.status()["state"], "ok");
}

#[test]
fn the_address_of_a_primary_forges_no_line_of_info() {
    let node = Node::with_cores(1);
    let mut client = node.connect();
    // The name has a zero byte, so no resolver is asked for it.
    let refusal = client.call(&["REPLICAOF", &format!("{FORGERY}\0"), &free_address().port().to_string()]);
    assert_not_forged(&text(&refusal));
    assert_not_forged(&text(&ask(&mut client, "INFO replication")));
    assert_not_forged(&node.output());
}

#[test]
fn a_users_file_that_turns_the_password_off_is_named_at_each_load() {
    let users = TestFile::new("open.acl", "user default on nopass ~* &* +@all\n");
    let node = Node::start(&["--cores", "1", "--aclfile", users.path(), "--requirepass", "sesame"]);
    hang_up(&node);
    assert_eq!(node.output().matches("`requirepass` protects nothing").count(), 2);
}

#[test]
fn a_dry_run_says_that_a_running_member_returns_and_that_voters_forbid_a_takeover() {
    let cluster = Cluster::of_three();
    let (first, third) = (&cluster.nodes[0], cluster.nodes[2].resp.to_string());
    let asked = first.admin(&["takeover", "--dry-run"]).success();
    assert!(asked.contains("a takeover is refused"), "{asked}");
    first.admin(&["drain", &third]).success();
    let asked = until("the member holds no shard", || {
        let reply = ask(&mut first.connect(), &format!("CLUSTER GRIDKV COST REMOVE {third}"));
        (!reply.is_error()).then(|| text(&reply))
    });
    assert!(asked.contains("joins again as a new member"), "{asked}");
}

#[test]
fn an_isolated_node_names_no_leader_and_its_advice_logs_in_as_the_status_did() {
    let (password, seed) = (TestFile::new("the operator's password", "sesame\n"), free_peer_address().to_string());
    let start = |more: &[&str]| {
        Node::start(
            &[&["--insecure", "--cores", "1", "--shards", "32", "--requirepass-file", password.path()], more].concat(),
        )
    };
    let first = start(&["--peer-listen", &seed]);
    let mut others = [(); 2].map(|()| start(&["--peer-listen", "127.0.0.1:0", "--seed", &seed]));
    let login = ["--password-file", password.path(), "status"];
    let json = || -> Value {
        serde_json::from_str(&first.admin(&[&login[..], &["--json"]].concat()).success()).expect("JSON")
    };
    until("all three vote", || Some(json()).filter(|now| now["voters"][2].is_u64() && now["next_voters"][0].is_null()));
    until("it leads", || (json()["leader"] == 1).then_some(()));
    for node in &mut others {
        node.signal(libc::SIGKILL);
        node.wait();
    }
    let isolated = until("it is isolated", || Some(json()).filter(|now| now["isolated"] == true));
    let (table, quoted) = (first.admin(&login).success(), password.path().replace('\'', r"'\''"));
    let command = format!("`gridkv-node admin --node {} --password-file '{quoted}' takeover`", first.resp);
    assert_eq!((&isolated["leader"], table.contains(&command)), (&Value::Null, true), "{table}");
}

#[test]
fn the_slips_of_a_first_backup_get_a_hint_that_helps() {
    let says = |arguments: &[&str], hint: &str| {
        let output = support::refused(arguments).output;
        assert!(output.contains(hint), "{arguments:?}: {output}");
    };
    let scratch = Scratch::new("slips");
    let dir = scratch.at("node");
    let node = Node::start(&["--cores", "1", "--backend", "file", "--dir", &dir]);
    says(&["backup", "monday"], "`gridkv-node admin backup`");
    says(&["admin", "--node", "127.0.0.1", "backup", "monday"], "add the port");
    node.admin(&["backup", "monday"]).success();
    let backup = format!("{dir}/data/backups/monday");
    let alone = ["--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", "none", "--backend", "file"];
    says(&[&alone[..], &["--dir", &backup]].concat(), "`gridkv-node restore BACKUP NEW`");
    let used = format!("{dir}/used");
    std::fs::create_dir_all(format!("{used}/data/something")).unwrap();
    says(&["restore", &backup, &used], "choose a new or empty directory");
}
