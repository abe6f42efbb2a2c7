//! `WAIT`, `WAITAOF`, `REPLICAOF`, `import` and `CLUSTER GRIDKV REPLICAS` in clusters of real processes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, PATIENCE, SPREAD, UNORDERED, node_command, until};
use serde_json::Value;

const ON_DISK: &[&str] = &["--backend", "file"];
const KEYS: usize = 200;

fn until_all_say(cluster: &Cluster, line: &str, start: &str) {
    cluster.nodes.iter().for_each(|node| until_says(node, line, start));
}

/// A reply in one line.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Integer(number) => number.to_string(),
        Reply::Array(all) => all.iter().map(shown).collect::<Vec<_>>().join(" "),
        Reply::Simple(_) | Reply::Error(_) | Reply::Bulk(_) => text(reply),
        _ => "nil".to_owned(),
    }
}

#[track_caller]
fn says(client: &mut Client, line: &str, start: &str) {
    let reply = shown(&ask(client, line));
    assert!(reply.starts_with(start), "{line}: {reply:?} instead of {start:?}");
}

fn until_says(node: &Node, line: &str, start: &str) {
    let client = &mut node.connect();
    until(&format!("{line} gets {start:?}"), || shown(&ask(client, line)).starts_with(start).then_some(()));
}

fn write_keys(client: &mut Client) {
    (0..KEYS).for_each(|at| says(client, &format!("SET k{at} v{at}"), "OK"));
}

fn read_keys(client: &mut Client) {
    (0..KEYS).for_each(|at| assert_eq!(ask(client, &format!("GET k{at}")), Reply::bulk(format!("v{at}"))));
}

/// Runs `gridkv-node`, and returns what it has printed.
fn run(arguments: &[&str]) -> String {
    let output = node_command(arguments).output().expect("gridkv-node runs");
    assert!(output.status.success(), "{arguments:?}: {output:?}");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// An RDB file with the keys of [`write_keys`].
fn snapshot() -> Vec<u8> {
    let string = |text: String| [&[text.len() as u8], text.as_bytes()].concat();
    let entries = (0..KEYS).flat_map(|at| [vec![0], string(format!("k{at}")), string(format!("v{at}"))].concat());
    [b"REDIS0009\xfe\0", &entries.collect::<Vec<u8>>()[..], b"\xff\0\0\0\0\0\0\0\0"].concat()
}

/// A primary that does what the test says.
struct PlayedPrimary(TcpListener);

impl PlayedPrimary {
    fn new() -> PlayedPrimary {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        PlayedPrimary(listener)
    }

    fn order(&self) -> String {
        format!("REPLICAOF 127.0.0.1 {}", self.0.local_addr().expect("an address").port())
    }

    /// Takes a connection that asks for a full sync, and sends the snapshot except its last `missing` bytes.
    fn copy(&self, missing: usize) -> TcpStream {
        let (mut socket, _) = until("the node connects", || self.0.accept().ok());
        socket.set_nonblocking(false).and_then(|()| socket.set_read_timeout(Some(PATIENCE))).expect("a socket");
        let mut lines = BufReader::new(socket.try_clone().expect("a socket")).lines();
        let mut line = || lines.next().expect("the node goes on").expect("a line");
        loop {
            let count: usize = line()[1..].parse().expect("a list");
            let words: Vec<String> = (0..count).map(|_| (line(), line()).1).collect();
            if words[0] == "PSYNC" {
                break assert_eq!(words[1], "?");
            }
            socket.write_all(b"+OK\r\n").expect("the node reads");
        }
        let file = snapshot();
        write!(socket, "+FULLRESYNC first 0\r\n${}\r\n", file.len()).expect("the node reads");
        socket.write_all(&file[..file.len() - missing]).expect("the node reads");
        socket
    }
}

/// Sends changes of the primary. Returns their bytes.
fn send(link: &mut TcpStream, lines: &str) -> usize {
    let bytes: Vec<u8> = lines.split(';').flat_map(|line| encode(&line.split(' ').collect::<Vec<_>>())).collect();
    link.write_all(&bytes).expect("the node reads");
    bytes.len()
}

fn until_applied(follower: &Node, position: usize) {
    let (client, end) = (&mut follower.connect(), format!(" connected {position}"));
    until("the changes are applied", || shown(&ask(client, "ROLE")).ends_with(&end).then_some(()));
}

#[test]
fn a_node_that_is_alone_syncs_for_waitaof_or_says_why_not() {
    let node = Node::start(&[]);
    let client = &mut node.connect();
    for (line, reply) in [
        ("WAITAOF 1 0 0", "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled."),
        ("WAITAOF 2 0 0", "ERR value is out of range, value must between 0 and 1"),
        ("WAITAOF 0 -1 0", "ERR value is out of range, must be positive"),
        ("WAITAOF 0 0 -1", "ERR timeout is negative"),
        ("WAITAOF 0 0", "ERR wrong number of arguments"),
        ("WAITAOF 0 1 1", "0 0"),
        ("MULTI", "OK"),
        ("WAITAOF 0 1 0", "QUEUED"),
        ("EXEC", "0 0"),
    ] {
        says(client, line, reply);
    }
    let members = Cluster::restartable(1, &["--backend", "file", "--fsync", "never"]);
    let client = &mut members.nodes[0].connect();
    write_keys(client);
    says(client, "WAITAOF 0 0 0", "0 0");
    says(client, "WAITAOF 1 0 0", "1 0");
}

#[test]
fn wait_and_waitaof_count_only_copies_that_have_the_writes() {
    let mut members = Cluster::restartable(3, ON_DISK);
    let client = &mut members.nodes[1].connect();
    write_keys(client);
    says(client, "WAIT 1 0", "1");
    says(client, "WAIT 2 0", "2");
    says(client, "WAITAOF 1 2 0", "1 2");
    says(client, "WAIT 3 2000", "2");

    members.kill(2);
    until("a dead replica counts no more", || (shown(&ask(client, "WAIT 2 20")) == "1").then_some(()));
    write_keys(client);
    says(client, "WAIT 2 300", "1");
    says(client, "WAITAOF 1 1 0", "1 1");
    says(client, "WAITAOF 1 2 2000", "1 1");

    client.send_raw(&encode(&["WAITAOF", "1", "2", "0"]));
    members.start_again(2);
    assert_eq!(shown(&client.receive()), "1 2");
}

/// Keys of two shards whose primary is that node, and which one core owns on every node.
fn two_keys_led_by(node: &Node) -> [String; 2] {
    let client = &mut node.connect();
    let port = i64::from(client.socket().peer_addr().unwrap().port());
    until("the node has primaries", || {
        let slots = ask(client, "CLUSTER SLOTS");
        let own = slots.elements().iter().map(Reply::elements).filter(|it| it[2].elements()[1].integer() == port);
        let own: Vec<_> = own.map(|it| it[0].integer()..=it[1].integer()).collect();
        let keys =
            (0..50).map(|at| (ask(client, &format!("CLUSTER KEYSLOT led{at}")).integer(), format!("{{led{at}}}")));
        let mut keys: Vec<_> = keys.filter(|(slot, _)| own.iter().any(|slots| slots.contains(slot))).collect();
        keys.sort();
        let pair = keys.windows(2).find(|it| it[0].0 / 512 != it[1].0 / 512 && it[0].0 / 8192 == it[1].0 / 8192)?;
        Some([0, 1].map(|at| pair[at].1.clone()))
    })
}

/// A core sends a part of a long record in each turn while its link has room, and each look at it takes a turn.
fn until_nothing_more_is_sent(node: &Node) {
    let sent = || node.metric("gridkv_cluster_log_sections_total") as u64;
    let mut before = sent();
    until("the links are full", || (std::mem::replace(&mut before, sent()) == before).then_some(()));
}

#[test]
fn wait_speaks_about_the_writes_of_its_connection_and_fails_if_a_failover_has_undone_one() {
    const UNDONE: &str = "ERR a failover has undone a write";
    let members = Cluster::restartable(3, &[ON_DISK, &[SPREAD, UNORDERED, "--server-mode=auto"]].concat());
    let signal = |nodes: &[usize], signal| nodes.iter().for_each(|&at| members.nodes[at].signal(signal));
    let [loser, filler, keeper, idle] = &mut [(); 4].map(|()| members.nodes[0].connect());
    [&mut *loser, &mut *filler, &mut *keeper].into_iter().for_each(|it| says(it, "CLIENT CONSISTENCY one", "OK"));
    let key = until("a failover undoes a write", || {
        // Until the primaries are spread, the planner may move one of these keys to a node that is then frozen.
        members.nodes.iter().all(|node| node.metric("gridkv_cluster_log_primaries") >= 10.0).then_some(())?;
        let [tag, other] = two_keys_led_by(&members.nodes[0]);
        let key = format!("{tag}{:?}", SystemTime::now().duration_since(UNIX_EPOCH).unwrap());
        says(keeper, &format!("SET {key}kept v"), "OK");
        says(&mut members.nodes[0].connect(), &format!("INCR {key}behind"), "1");
        signal(&[1, 2], libc::SIGSTOP);
        // This comes first, because frozen replicas count only until their node is found to be silent.
        filler.call(&["SET", &other, "v"]);
        let others = shown(&ask(idle, "WAIT 2 20000"));
        // A long value fills the links to the frozen replicas, so that the last write stays on its primary.
        filler.call(&["SET", &other, &"v".repeat(3 << 20)]);
        until_nothing_more_is_sent(&members.nodes[0]);
        let is_written = loser.call(&["SET", &key, "v"]) == Reply::ok();
        says(loser, "CLIENT CONSISTENCY all", "OK");
        let own = shown(&ask(loser, "WAIT 2 20"));
        says(loser, "CLIENT CONSISTENCY one", "OK");
        signal(&[0], libc::SIGSTOP);
        signal(&[1, 2], libc::SIGCONT);
        until_says(&members.nodes[1], &format!("SET {key}later v"), "OK");
        signal(&[0], libc::SIGCONT);
        assert!(!is_written || own == "0", "the level of the write counts, not the present one: {own}");
        assert_eq!(others, "2", "the writes of other connections do not count");
        (is_written && ask(&mut members.nodes[1].connect(), &format!("EXISTS {key}")) == Reply::Integer(0))
            .then_some(key)
    });
    says(loser, "WAIT 2 0", UNDONE);
    says(loser, "WAITAOF 1 2 0", UNDONE);
    says(keeper, "WAITAOF 1 2 0", "1 2");
    members.until_whole();
    says(loser, &format!("SET {key} again"), "OK");
    says(loser, "WAIT 2 0", "2");
}

#[test]
fn a_leaderless_cluster_refuses_what_needs_the_log() {
    let members = Cluster::restartable(
        2,
        &["--backend", "file", "--fsync", "5s", "--replication", "leaderless", "--replicas", "1"],
    );
    let client = &mut members.nodes[0].connect();
    // The first node is alone until a shard has moved.
    until_says(&members.nodes[0], "WAITAOF 1 0 0", "ERR WAITAOF cannot sync the disks of other nodes");
    says(client, "CLUSTER GRIDKV REPLICAS 3", "ERR only the replicated log");
    says(client, &PlayedPrimary::new().order(), "ERR REPLICAOF replaces all data");
}

#[test]
fn the_number_of_copies_changes_and_imported_data_stays() {
    let mut members = Cluster::restartable(3, &["--backend", "file", "--replicas", "1"]);
    let (client, file) = (&mut members.nodes[0].connect(), members.folder.join("dump.rdb"));
    for count in ["0", "8", "many"] {
        says(client, &format!("CLUSTER GRIDKV REPLICAS {count}"), "ERR the number of copies must be from 1 to 7");
    }
    let set = |members: &Cluster, copies: usize| {
        says(&mut members.nodes[0].connect(), &format!("CLUSTER GRIDKV REPLICAS {copies}"), "OK");
        until("each shard has that many copies", || {
            let shards = members.nodes[0].json("SHARDS");
            let has = |shard: &Value| shard["serving"] == copies && shard["stage"] == "normal";
            shards.as_array()?.iter().all(has).then_some(())
        });
        members.until_whole();
    };
    says(client, "SET early 1", "OK");
    assert_eq!(members.nodes[0].json("COST REPLICAS 3")["cost"], Value::Null);
    set(&members, 3);
    fs::write(&file, snapshot()).expect("a file in target/tmp");
    run(&["import", file.to_str().expect("a plain path"), "--into", &members.nodes[1].resp.to_string()]);
    members.kill(1);
    read_keys(client);
    members.start_again(1);

    let cost = members.nodes[0].json("COST REPLICAS 1")["cost"].to_string();
    assert!(cost.contains("1 instead of 3 copies"), "{cost}");
    set(&members, 1);
    read_keys(client);
    says(client, "GET early", "1");
}

#[test]
fn the_status_names_damaged_files_while_they_exist() {
    let members = Cluster::restartable(1, ON_DISK);
    let folder = members.folder.join("0/data/damaged");
    fs::create_dir(&folder).expect("a directory in target/tmp");
    let (status, name) = (members.nodes[0].status(), folder.display().to_string());
    assert_eq!(status["here"]["damaged_files"], name);
    assert!(status["to_do"].to_string().contains(&name), "{status}");
    fs::remove_dir(&folder).expect("it is empty");
    assert_eq!(members.nodes[0].status()["here"]["damaged_files"], Value::Null);
}

#[test]
fn a_cluster_follows_through_one_node_and_is_read_only_on_all() {
    let (mut members, primary) = (Cluster::restartable(3, ON_DISK), PlayedPrimary::new());
    let (follower, other) = (&mut members.nodes[1].connect(), &mut members.nodes[0].connect());
    says(other, "SET old 1", "OK");
    says(follower, &primary.order(), "OK");
    until_all_say(&members, "DEL nothing", "READONLY");
    let refusal = shown(&ask(other, "REPLICAOF NO ONE"));
    assert!(refusal.starts_with("ERR") && refusal.contains(&members.nodes[1].resp.to_string()), "{refusal}");

    let mut link = primary.copy(1);
    until_all_say(&members, "GET old", "LOADING");
    assert_eq!(members.nodes[2].http_get("/readyz").expect("a page").0, 503);
    let status = run(&["admin", "--node", &members.nodes[2].resp.to_string(), "status"]);
    assert!(status.contains("answers LOADING") && status.contains("REPLICAOF NO ONE"), "{status}");
    link.write_all(&[0]).expect("the node reads");
    until_all_say(&members, "GET old", "nil");
    read_keys(other);

    // The keys of these commands lie in different shards.
    let mut position = send(&mut link, "MSET a 1 b 2 c 3 d 4;RENAME a e;COPY b f;BITOP OR g b d;DEL c k0;MOVE d 1");
    until_applied(&members.nodes[1], position);
    says(other, "MGET a b c d e f g k0", "nil 2 nil nil 1 2 6 nil");

    // A node that returns is admitted, and refuses writes, too.
    members.kill(2);
    position += send(&mut link, "MULTI;INCR b;APPEND e x;EXEC");
    members.start_again(2);
    until_applied(&members.nodes[1], position);
    says(&mut members.nodes[2].connect(), "SET a 1", "READONLY");

    assert_eq!(ask(follower, "REPLICAOF NO ONE"), Reply::ok());
    until_all_say(&members, "SET a 1", "OK");
    says(other, "MGET b e", "3 1x");
}

#[test]
fn a_late_change_of_the_primary_prolongs_a_key_in_a_cluster() {
    let (members, primary) = (Cluster::restartable(3, &[]), PlayedPrimary::new());
    says(&mut members.nodes[0].connect(), &primary.order(), "OK");
    let mut link = primary.copy(0);
    let soon = SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() + 300;
    let mut position = send(&mut link, &format!("SET a 1 PXAT {soon};SET b 1 PXAT 1000"));
    until_applied(&members.nodes[0], position);
    until_all_say(&members, "MGET a b", "nil nil");
    position += send(&mut link, "INCR a;PERSIST a;PEXPIREAT b 99999999999999");
    until_applied(&members.nodes[0], position);
    says(&mut members.nodes[1].connect(), "MGET a b", "2 1");
}

#[test]
fn after_the_death_of_the_follower_any_node_takes_the_next_order() {
    let (mut members, primary) = (Cluster::restartable(3, &[]), PlayedPrimary::new());
    says(&mut members.nodes[0].connect(), &primary.order(), "OK");
    let _link = primary.copy(0);
    until_applied(&members.nodes[0], 0);
    until_all_say(&members, "GET k1", "v1");
    members.kill(0);
    until("the status says so", || members.nodes[1].status()["to_do"].as_str()?.find("at any node"));
    says(&mut members.nodes[2].connect(), "SET a 1", "READONLY");
    until_says(&members.nodes[1], &primary.order(), "OK");
    let _link = primary.copy(0);
    until_applied(&members.nodes[1], 0);
    members.start_again(0);

    says(&mut members.nodes[1].connect(), "REPLICAOF NO ONE", "OK");
    until_all_say(&members, "SET a 1", "OK");
    says(&mut members.nodes[1].connect(), &primary.order(), "OK");
    let _link = primary.copy(1);
    until_all_say(&members, "GET k1", "LOADING");
    members.kill(1);
    until_says(&members.nodes[2], "REPLICAOF NO ONE", "OK The copy was not complete");
    until_says(&members.nodes[0], "DBSIZE", "0");
    until_says(&members.nodes[0], "SET a 1", "OK");
}

#[test]
fn a_change_that_the_cluster_does_not_confirm_causes_a_new_copy() {
    let (members, primary) = (Cluster::restartable(3, &["--cluster-timeout", "2s"]), PlayedPrimary::new());
    let follower = &members.nodes[0];
    says(&mut follower.connect(), &primary.order(), "OK");
    let mut link = primary.copy(0);
    until_applied(follower, 0);
    members.nodes[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    send(&mut link, "INCR a");
    until("the link has ended", || text(&ask(&mut follower.connect(), "INFO")).find("has not confirmed"));
    members.nodes[1..].iter().for_each(|node| node.signal(libc::SIGCONT));
    let _link = primary.copy(0);
    until_applied(follower, 0);
    until_all_say(&members, "MGET a k1", "nil v1");
}

/// The old follower must not remove what clients have written since.
#[test]
fn a_follower_that_was_replaced_in_a_pause_ends_its_link() {
    let (members, primary) = (Cluster::restartable(3, &[]), PlayedPrimary::new());
    says(&mut members.nodes[0].connect(), &primary.order(), "OK");
    let _link = primary.copy(0);
    until_applied(&members.nodes[0], 0);
    until_all_say(&members, "GET k1", "v1");
    members.nodes[0].signal(libc::SIGSTOP);
    until_says(&members.nodes[1], "REPLICAOF NO ONE", "OK The link to the primary was not up");
    members.nodes[0].signal(libc::SIGCONT);
    until_says(&members.nodes[0], "ROLE", "master");
    until_all_say(&members, "SET a 1", "OK");
    read_keys(&mut members.nodes[0].connect());
}
