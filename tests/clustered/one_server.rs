//! An operator and a client of Redis Sentinel talk to any node as to the whole cluster: users, settings, functions,
//! scripts and connections.

use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::network::Network;
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, SPREAD, Scratch, Seeds, free_peer_address, refused, until};

fn three(flags: &[&str]) -> Cluster {
    start(Cluster::plan(3, flags))
}

fn three_in(folder: Scratch, flags: [&[&str]; 3]) -> Cluster {
    start(Cluster::plan_in(folder, 3, &[]).each_member(|at, member| member.with(flags[at])))
}

fn start(plan: Cluster) -> Cluster {
    // Their tests give the cluster passwords, and no secret.
    let cluster = plan.each_member(|_, member| member.with(&["--insecure"])).seeds(Seeds::All).start();
    until_well(&cluster);
    cluster
}

/// Sends a command, and returns when the node has begun it.
fn submit(cluster: &Cluster, at: usize, client: &mut Client, line: &str) {
    client.send_raw(&encode(&Vec::from_iter(line.split(' '))));
    cluster.ask(at, "PING");
}

fn until_well(cluster: &Cluster) {
    for node in &cluster.nodes {
        until("a node may stop", || (node.http_get("/safe-to-restart")?.0 == 200).then_some(()));
    }
}

fn logs_in(client: &mut Client, user: &str) -> bool {
    ask(client, &format!("AUTH {user} sesame")) == Reply::ok()
}

fn as_user(node: &Node, user: &str) -> Client {
    let mut client = node.connect();
    assert!(logs_in(&mut client, user));
    client
}

fn setting(client: &mut Client, name: &str) -> String {
    text(&ask(client, &format!("CONFIG GET {name}")).elements()[1])
}

fn library(name: &str, padding: usize) -> [String; 3] {
    let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return 7 end)");
    ["FUNCTION".into(), "LOAD".into(), code + &" ".repeat(padding)]
}

/// All that the nodes share, as one of them has it.
fn catalog(client: &mut Client) -> Vec<Reply> {
    ["ACL LIST", "CONFIG GET slowlog-*", "FUNCTION LIST"].map(|line| ask(client, line)).into()
}

#[test]
fn users_are_made_turned_off_and_deleted_on_all_nodes() {
    let cluster = three(&[]);
    for user in ["ann", "bob", "eve"] {
        cluster.run(0, &format!("ACL SETUSER {user} on >sesame ~* +@all"));
    }
    let connect = |user| Vec::from_iter(cluster.nodes.iter().map(|node| as_user(node, user)));
    let (mut ann, mut bob, mut eve) = (connect("ann"), connect("bob"), connect("eve"));
    let are_open =
        |clients: &mut [Client]| Vec::from_iter(clients.iter_mut().map(|it| it.try_call(&["PING"]).is_some()));
    cluster.run(2, "ACL SETUSER ann -set");
    assert!(ann.iter_mut().all(|client| text(&ask(client, "SET k v")).starts_with("NOPERM")));
    assert_eq!(cluster.ask(1, "ACL DELUSER ann nobody"), Reply::Integer(1));
    assert_eq!((cluster.each(|client| logs_in(client, "ann")), are_open(&mut ann)), (vec![false; 3], vec![false; 3]));
    // Only the connection that gives the order stays.
    assert_eq!(ask(&mut bob[1], "ACL SETUSER bob off"), Reply::ok());
    assert_eq!(are_open(&mut bob), [false, true, false]);

    let list = text(&cluster.ask(0, "CLIENT LIST CLUSTER TYPE normal"));
    for node in &cluster.nodes {
        let is_there = |line: &str| line.contains(" user=eve ") && line.ends_with(&format!(" node={}", node.resp));
        assert!(list.lines().any(is_there), "{list}");
    }
    assert_eq!(text(&cluster.ask(0, "CLIENT LIST")).matches(" user=eve ").count(), 3);
    assert_eq!(cluster.ask(2, "CLIENT KILL USER eve"), Reply::Integer(3));
    assert_eq!(are_open(&mut eve), [false; 3]);
}

#[test]
fn a_node_that_was_away_has_all_changes_at_its_first_connection_and_so_has_a_cluster_that_was_down() {
    let mut cluster = three(&[]);
    cluster.run(0, "ACL SETUSER ann on >sesame +@all");
    // The first round stays in the map, and the second is trimmed from it.
    for (away, padding) in [(2, 0), (1, 100_000)] {
        cluster.kill(away);
        let script = text(&cluster.nodes[0].connect().call(&["SCRIPT", "LOAD", &format!("return {away}")]));
        cluster.run(0, &format!("CONFIG SET slowlog-max-len {away}"));
        assert_eq!(cluster.ask(0, "ACL DELUSER ann bob2"), Reply::Integer(1));
        cluster.run(0, &format!("ACL SETUSER bob{away} on >sesame +@all"));
        assert!(!cluster.nodes[0].connect().call(&library(&format!("f{away}"), padding)).is_error());
        let first = &mut cluster.restart(away);
        assert!(!logs_in(first, "ann"));
        assert_eq!(catalog(first), catalog(&mut cluster.nodes[0].connect()));
        assert_eq!(ask(first, &format!("EVALSHA {script} 0")), Reply::Integer(away as i64));
        until_well(&cluster);
    }
    let before = catalog(&mut cluster.nodes[0].connect());
    assert!(fs::metadata(cluster.folder.join("0/map")).unwrap().len() < 50_000);
    (0..3).for_each(|at| cluster.kill(at));
    fs::write(cluster.folder.join("0/catalog"), "damaged").unwrap();
    cluster.nodes = (0..3).map(|at| cluster.begin(at)).collect();
    for node in &cluster.nodes {
        assert_eq!(catalog(&mut until("the node listens", || Client::try_connect(node.resp).ok())), before);
    }
}

#[test]
fn a_node_without_a_quorum_refuses_changes_and_all_end_equal_after_kills_and_pauses() {
    let mut cluster = three(&[]);
    cluster.nodes[1..].iter().for_each(|node| node.signal(libc::SIGSTOP));
    for line in ["ACL SETUSER lonely on", "CONFIG SET slowlog-max-len 3"] {
        assert!(text(&cluster.ask(0, line)).starts_with("CLUSTERDOWN"), "{line}");
    }
    cluster.nodes[1..].iter().for_each(|node| node.signal(libc::SIGCONT));
    until_well(&cluster);

    let (goes_on, addresses) = (AtomicBool::new(true), [0, 1].map(|at| cluster.nodes[at].resp));
    let change = |at: usize| {
        let (client, mut acknowledged) = (&mut Client::connect(addresses[at]), Vec::new());
        for n in (0..).take_while(|n| goes_on.load(Ordering::Relaxed) || *n < 10) {
            let name = format!("u{at}-{n}");
            let is_made = ask(client, &format!("ACL SETUSER {name} on >sesame")) == Reply::ok();
            ask(client, &format!("CONFIG SET slowlog-max-len {n}{at}"));
            match n % 2 {
                0 => acknowledged.extend(is_made.then_some((name, true))),
                _ if is_made => match ask(client, &format!("ACL DELUSER {name}")) {
                    Reply::Error(_) => {}
                    deleted => {
                        assert_eq!(deleted, Reply::Integer(1));
                        acknowledged.push((name, false));
                    }
                },
                _ => {}
            }
        }
        acknowledged
    };
    let acknowledged = std::thread::scope(|threads| {
        let writers = [0, 1].map(|at| threads.spawn(move || change(at)));
        cluster.kill(2);
        cluster.restart(2);
        cluster.nodes[2].signal(libc::SIGSTOP);
        let users = || cluster.ask(0, "ACL USERS").elements().len();
        let before = users();
        until("changes go on without the frozen node", || (users() > before + 1).then_some(()));
        cluster.nodes[2].signal(libc::SIGCONT);
        goes_on.store(false, Ordering::Relaxed);
        writers.map(|writer| writer.join().unwrap()).concat()
    });
    until("all nodes are equal", || cluster.each(catalog).windows(2).all(|pair| pair[0] == pair[1]).then_some(()));
    let users = cluster.ask(2, "ACL USERS");
    let has = |name: &str| users.elements().contains(&Reply::bulk(name));
    assert!(acknowledged.len() >= 10 && acknowledged.iter().all(|(name, stays)| has(name) == *stays) && !has("lonely"));
}

#[test]
fn settings_are_shared_unless_they_describe_a_machine_and_each_has_an_origin() {
    let flags: [&[&str]; 3] = [&[], &["--slowlog-len", "9"], &["--query-buffer", "4mb", "--max-value", "2mb"]];
    let mut cluster = three_in(Scratch::new("settings"), flags);
    let values = |cluster: &Cluster, name| cluster.each(|client| setting(client, name));
    let rows = |cluster: &Cluster, name: &str| {
        let table = cluster.nodes[0].admin(&["settings"]).text();
        let rows = table.lines().map(|line| Vec::from_iter(line.split_whitespace()));
        Vec::from_iter(rows.filter(|row| row[0] == name).map(|row| row[1..].join(" ")))
    };
    cluster.run(0, "CONFIG SET slowlog-max-len 5 node-maxmemory 1gb masterauth hush notify-keyspace-events Ex");
    assert_eq!(values(&cluster, "slowlog-max-len"), ["5"; 3]);
    assert_eq!(values(&cluster, "notify-keyspace-events"), ["xE"; 3]);
    assert_eq!(values(&cluster, "maxmemory"), ["1073741824", "0", "0"]);
    assert_eq!(values(&cluster, "masterauth"), ["(redacted)", "", ""]);
    assert_eq!(rows(&cluster, "slowlog_len"), ["all cluster 5"]);
    assert!(rows(&cluster, "maxmemory").contains(&format!("{} CONFIG SET on this node 1gb", cluster.nodes[0].resp)));

    let refusal = text(&cluster.ask(0, "CONFIG SET proto-max-bulk-len 32mb slowlog-max-len 6"));
    assert!(refusal.contains(&cluster.nodes[2].resp.to_string()), "{refusal}");
    cluster.kill(1);
    assert_eq!(setting(&mut cluster.restart(1), "slowlog-max-len"), "5");
    assert_eq!(cluster.nodes[2].admin(&["unset", "slowlog_len"]).code, 0);
    assert_eq!(values(&cluster, "slowlog-max-len"), ["128", "9", "128"]);
    assert!(rows(&cluster, "slowlog_len").contains(&format!("{} flag: --slowlog-len 9", cluster.nodes[1].resp)));
}

#[test]
fn with_an_aclfile_each_node_keeps_its_own_until_the_operator_has_seen_the_differences() {
    let folder = Scratch::new("share");
    let file = folder.at("users.acl");
    fs::write(&file, "user default on nopass ~* &* +@all\nuser ann on >sesame +@all\n").unwrap();
    let mut cluster = three_in(folder, [&[], &[], &["--aclfile", &file]]);
    cluster.run(0, "ACL SETUSER bob on >sesame +@all");
    cluster.run(0, "CONFIG SET slowlog-max-len 5");
    cluster.run(1, "CONFIG SET timeout 900");
    assert!(!cluster.nodes[1].connect().call(&library("f", 0)).is_error());
    assert_eq!(cluster.each(|client| logs_in(client, "bob")), [true, false, false]);
    assert_eq!(cluster.each(|client| setting(client, "slowlog-max-len")), ["5", "128", "128"]);
    let differing = serde_json::json!({ "shared": false, "differing": [cluster.nodes[1].resp, cluster.nodes[2].resp] });
    until("the status names the others", || (cluster.nodes[0].status()["users"] == differing).then_some(()));

    let ended = cluster.nodes[0].admin(&["share"]);
    let (code, shown) = (ended.code, ended.text());
    let parts = ["the user ann is deleted", "the user bob is added", "slowlog_len changes", "timeout changes", "--yes"];
    assert!(code != 0 && parts.iter().all(|part| shown.contains(part)), "{shown}");
    let (mut ann, mut bob) = (as_user(&cluster.nodes[2], "ann"), as_user(&cluster.nodes[0], "bob"));
    assert_eq!(cluster.nodes[0].admin(&["share", "--yes"]).code, 0);
    assert_eq!((ann.try_call(&["PING"]).is_some(), bob.try_call(&["PING"]).is_some()), (false, true));
    assert_eq!(cluster.each(|client| setting(client, "timeout")), ["0"; 3]);
    assert_eq!(cluster.each(|client| ask(client, "FCALL f 0").integer()), [7; 3]);

    // The file has no effect at a start any more.
    cluster.kill(2);
    assert_eq!(catalog(&mut cluster.restart(2)), catalog(&mut cluster.nodes[0].connect()));
    assert_eq!(cluster.nodes[0].status()["users"], serde_json::json!({ "shared": true, "differing": [] }));
    cluster.nodes[2].signal(libc::SIGHUP);
    until("the signal is handled", || cluster.nodes[2].output().contains("SIGHUP was handled").then_some(()));
    assert_eq!(cluster.each(|client| (logs_in(client, "ann"), logs_in(client, "bob"))), [(false, true); 3]);
    cluster.run(2, "ACL LOAD");
    assert_eq!(cluster.each(|client| (logs_in(client, "ann"), logs_in(client, "bob"))), [(true, false); 3]);
}

#[test]
fn no_file_and_no_log_has_a_password_and_the_secret_lets_a_locked_out_operator_in() {
    let folder = Scratch::new("recovery");
    let [secret, other] = ["secret", "other"].map(|name| folder.at(name));
    assert!([&secret, &other].iter().all(|file| refused(&["secret", "init", file]).status.success()));
    let flags = ["--secret-file", &secret, "--backend", "file"];
    let cluster = three_in(folder, [&flags; 3]);
    cluster.run(0, "ACL SETUSER ann on >sesame");
    cluster.run(1, "CONFIG SET masterauth sesame requirepass sesame");
    assert_eq!(cluster.each(|client| (ask(client, "PING").is_error(), logs_in(client, "default"))), [(true, true); 3]);
    assert_eq!(ask(&mut as_user(&cluster.nodes[0], "default"), "ACL SETUSER default off"), Reply::ok());
    assert_eq!(cluster.each(|client| logs_in(client, "default")), [false; 3]);

    let login = |file: &str| format!("AUTH {}", refused(&["secret", "password", file]).output.trim());
    let operator = &mut cluster.nodes[2].connect();
    assert!(ask(operator, &login(&other)).is_error());
    assert_eq!(ask(operator, &login(&secret)), Reply::ok());
    assert_eq!(ask(operator, "ACL SETUSER default on"), Reply::ok());
    assert_eq!(cluster.each(|client| logs_in(client, "default")), [true; 3]);

    // The rules of a user are stored in Base64, so this covers all three alignments of the password in it, too.
    let forms = ["sesame", "c2VzYW1l", "Nlc2FtZ", "zZXNhbW"];
    let dirs = (0..3).flat_map(|at| [format!("{at}"), format!("{at}/data")]).map(|dir| cluster.folder.join(dir));
    let files = dirs.flat_map(|dir| fs::read_dir(dir).unwrap()).filter_map(|file| fs::read(file.unwrap().path()).ok());
    let texts = files.map(|bytes| String::from_utf8_lossy(&bytes[..bytes.len().min(1 << 20)]).into_owned());
    for text in texts.chain(cluster.nodes.iter().map(Node::output)) {
        assert!(!forms.iter().any(|form| text.contains(form)), "{text:.2000}");
    }
}

#[test]
fn a_backup_brings_users_and_settings_only_to_a_new_node() {
    let cluster = three(&["--backend", "file"]);
    cluster.run(0, "ACL SETUSER ann on >sesame ~a:* +get (~b +set)");
    cluster.run(1, "CONFIG SET slowlog-max-len 5");
    cluster.run(2, "SET k v");
    assert!(!cluster.nodes[2].connect().call(&library("f", 0)).is_error());
    until("a backup is made", || (!cluster.ask(0, "CLUSTER GRIDKV BACKUP b").is_error()).then_some(()));
    let (gathered, wanted) = (cluster.folder.at("gathered"), catalog(&mut cluster.nodes[0].connect()));
    fs::create_dir(&gathered).unwrap();
    for at in 0..3 {
        // A node that is no primary has no part.
        let _ = fs::rename(cluster.folder.join(format!("{at}/data/backups/b")), format!("{gathered}/{at}"));
    }
    let node = Node::start(&["--insecure", "--cores", "1", "--peer-listen", &free_peer_address().to_string()]);
    let import = || refused(&["import", &gathered, "--into", &node.resp.to_string()]).output;
    assert!(import().contains("1 users and 1 settings were restored"));
    assert_eq!(catalog(&mut node.connect()), wanted);
    assert_eq!(ask(&mut node.connect(), "ACL DELUSER ann"), Reply::Integer(1));
    assert!(import().contains("left out: 1 users") && !logs_in(&mut node.connect(), "ann"));

    let (part, restored) = (format!("{gathered}/0"), cluster.folder.at("restored"));
    assert!(refused(&["restore", &part, &restored]).status.success());
    fs::remove_file(format!("{restored}/data/shards")).unwrap();
    let alone = Node::start(&["--cores", "1", "--shards", "32", "--backend", "file", "--dir", &restored]);
    assert_eq!(catalog(&mut alone.connect()), wanted);
}

#[test]
fn a_backup_neither_replaces_the_password_of_a_new_node_nor_brings_users_back_after_a_restart() {
    let (folder, peer) = (Scratch::new("restored"), free_peer_address().to_string());
    let flags = ["--cores", "1", "--backend", "file", "--dir", folder.path()];
    let member = Node::start(&[&flags[..], &["--insecure", "--peer-listen", &peer]].concat());
    let client = &mut member.connect();
    for line in ["ACL SETUSER ann on >sesame", "ACL SETUSER bob on >sesame", "CONFIG SET requirepass sesame"] {
        assert_eq!(ask(client, line), Reply::ok());
    }
    let client = &mut as_user(&member, "default");
    until("a backup is made", || (!ask(client, "CLUSTER GRIDKV BACKUP b").is_error()).then_some(()));
    let (backup, restored) = (folder.at("data/backups/b"), folder.at("restored"));

    let new = Node::start(&["--cores", "1", "--requirepass", "new"]);
    let said = refused(&["import", &backup, "--into", &new.resp.to_string(), "--password", "new"]).output;
    let logins = ["ann", "default"].map(|user| logs_in(&mut new.connect(), user));
    let is_kept = logins == [true, false] && said.contains("left out: the user default");

    assert!(refused(&["restore", &backup, &restored]).status.success());
    let _ = fs::remove_file(format!("{restored}/data/shards"));
    let start = || Node::start(&[&flags[..5], &[&restored]].concat());
    let alone = start();
    let client = &mut as_user(&alone, "default");
    assert_eq!(ask(client, "ACL DELUSER ann"), Reply::Integer(1));
    assert_eq!(ask(client, "CONFIG SET requirepass other"), Reply::ok());
    drop(alone);
    let alone = start();
    let logins = ["ann", "bob", "default"].map(|user| logs_in(&mut alone.connect(), user));
    assert_eq!((is_kept, logins), (true, [false, true, false]), "{said}");
    assert_eq!(ask(&mut alone.connect(), "AUTH other"), Reply::ok());
}

/// A full log refuses every change. So it must not take a successful one to trim it.
#[test]
fn a_log_that_could_not_be_trimmed_is_trimmed_even_if_the_next_change_is_refused() {
    let (folder, peer) = (Scratch::new("full"), free_peer_address().to_string());
    let node = Node::start(&["--insecure", "--cores", "1", "--peer-listen", &peer, "--dir", folder.path()]);
    fs::create_dir(folder.join("catalog")).unwrap();
    let client = &mut node.connect();
    assert!(!client.call(&library("f", 30_000)).is_error());
    let is_long = || fs::metadata(folder.join("map")).unwrap().len() > 30_000;
    until("the map has the library", || is_long().then_some(()));
    fs::remove_dir(folder.join("catalog")).unwrap();
    assert!(ask(client, "ACL DELUSER default").is_error());
    assert!(folder.join("catalog").is_file());
    until("the log is trimmed", || (!is_long()).then_some(()));
}

#[test]
fn a_file_without_default_leaves_the_default_of_the_cluster_as_it_is() {
    let (folder, peer) = (Scratch::new("load"), free_peer_address().to_string());
    let file = folder.at("users.acl");
    fs::write(&file, "user ann on >sesame +@all\n").unwrap();
    let node = Node::start(&[
        "--insecure",
        "--cores",
        "1",
        "--peer-listen",
        &peer,
        "--aclfile",
        &file,
        "--requirepass",
        "old",
    ]);
    let ann = &mut as_user(&node, "ann");
    assert!(!ask(ann, "CLUSTER GRIDKV SHARE YES").is_error());
    assert_eq!(ask(ann, "ACL SETUSER default resetpass >sesame -flushall"), Reply::ok());
    let before = ask(ann, "ACL LIST");
    assert_eq!(ask(ann, "ACL LOAD"), Reply::ok());
    assert!(ask(&mut node.connect(), "AUTH old").is_error());
    assert_eq!(ask(ann, "ACL LIST"), before);
}

/// The third node runs, but cannot follow: it has missed changes that were trimmed, and its file hangs. So a change
/// takes seconds, and meanwhile a node with an `aclfile` ends the sharing.
#[test]
fn a_change_names_a_running_node_that_has_not_confirmed_it_and_none_begins_a_catalog_that_has_ended() {
    let cluster = three(&[]);
    cluster.nodes[2].signal(libc::SIGSTOP);
    // Maps go to every member with a link, which may outlast the verdict that it is down.
    let is_missed = |at: usize| {
        let status = cluster.nodes[at].status();
        status["members"]["alive"] == 2 && status["transport"]["links"]["tcp"] == 2
    };
    until("it gets no maps any more", || (0..2).all(is_missed).then_some(()));
    assert!(!cluster.nodes[0].connect().call(&library("f", 100_000)).is_error());
    // The last 64 messages for a member wait some seconds for its link. The map with that change must not be one.
    (0..64).for_each(|n| cluster.run(0, &format!("CONFIG SET slowlog-log-slower-than {}", 20_000 + n)));
    assert!(std::process::Command::new("mkfifo").arg(cluster.folder.join("2/catalog")).status().unwrap().success());
    cluster.nodes[2].signal(libc::SIGCONT);
    until_well(&cluster);

    let (mut first, mut second) = (cluster.nodes[0].connect(), cluster.nodes[0].connect());
    submit(&cluster, 0, &mut first, "CONFIG SET slowlog-max-len 5");
    until("it is agreed", || (setting(&mut cluster.nodes[1].connect(), "slowlog-max-len") == "5").then_some(()));
    submit(&cluster, 0, &mut second, "CONFIG SET slowlog-max-len 6");
    let (file, peer) = (cluster.folder.at("users.acl"), free_peer_address().to_string());
    fs::write(&file, "user default on nopass +@all\n").unwrap();
    let flags =
        ["--insecure", "--cores", "1", "--shards", "32", "--peer-listen", &peer, "--seed", &cluster.members[0].peer];
    let _fourth = Node::start(&[&flags[..], &["--aclfile", &file]].concat());
    let (first, second) = (first.receive(), second.receive());
    let names_it = first.is_error()
        && text(&first).starts_with("UNKNOWN")
        && text(&first).contains(&cluster.nodes[2].resp.to_string());
    let is_shared = cluster.nodes[0].status()["users"]["shared"] == true;
    assert!(names_it && !is_shared && second.is_error(), "{first:?}, {second:?}, shared: {is_shared}");
}

/// While a node is frozen, each change takes a second, so others happen meanwhile.
#[test]
fn a_user_who_loses_his_rights_while_his_change_waits_changes_nothing_and_is_not_spared() {
    let cluster = three(&[]);
    for user in ["ann", "bob", "eve"] {
        cluster.run(0, &format!("ACL SETUSER {user} on >sesame +@all"));
    }
    let [mut ann, mut bob, mut eve] = ["ann", "bob", "eve"].map(|user| as_user(&cluster.nodes[0], user));
    let mut operators = [0, 1].map(|at| cluster.nodes[at].connect());
    cluster.nodes[2].signal(libc::SIGSTOP);
    submit(&cluster, 0, &mut bob, "ACL SETUSER first");
    until("it is agreed", || (cluster.ask(1, "ACL GETUSER first") != Reply::Null).then_some(()));
    submit(&cluster, 0, &mut operators[0], "ACL DELUSER ann");
    submit(&cluster, 0, &mut ann, "ACL SETUSER ann on >sesame");
    submit(&cluster, 0, &mut eve, "ACL SETUSER eve +@all >second");
    submit(&cluster, 1, &mut operators[1], "ACL SETUSER bob off");
    until("bob is off", || {
        text(&cluster.ask(0, "ACL GETUSER bob").elements()[1].elements()[0]).eq("off").then_some(())
    });
    assert_eq!(operators[1].receive(), Reply::ok());
    cluster.run(1, "ACL SETUSER eve -acl");
    assert_eq!(operators[0].receive(), Reply::Integer(1));
    eve.receive();
    cluster.nodes[2].signal(libc::SIGCONT);
    cluster.run(0, "ACL SETUSER last");
    bob.try_receive();
    let has_rights = cluster.ask(0, "ACL DRYRUN eve acl list") == Reply::ok();
    let is_back = logs_in(&mut cluster.nodes[0].connect(), "ann");
    assert_eq!((bob.try_call(&["PING"]).is_some(), is_back, has_rights), (false, false, false));
}

#[test]
fn a_frozen_node_is_named_by_commands_about_connections_and_ends_those_of_a_deleted_user_when_it_goes_on() {
    let cluster = three(&[]);
    cluster.run(0, "ACL SETUSER ann on >sesame +@all");
    let mut ann = Vec::from_iter(cluster.nodes.iter().map(|node| as_user(node, "ann")));
    let frozen = cluster.nodes[2].resp;
    cluster.nodes[2].signal(libc::SIGSTOP);
    let (list, killed) = (text(&cluster.ask(0, "CLIENT LIST CLUSTER")), cluster.ask(0, "CLIENT KILL USER ann"));
    assert!(list.ends_with(&format!("\nnode={frozen} error=no-answer\n")) && killed.is_error(), "{list}{killed:?}");
    assert!(text(&killed).starts_with("UNKNOWN 2 ") && text(&killed).contains(&frozen.to_string()), "{killed:?}");
    assert!(ann[..2].iter_mut().all(|client| client.try_call(&["PING"]).is_none()));

    assert_eq!(cluster.ask(0, "ACL DELUSER ann"), Reply::Integer(1));
    let mut early = cluster.nodes[2].connect();
    early.send_raw(&encode(&["AUTH", "ann", "sesame"]));
    cluster.nodes[2].signal(libc::SIGCONT);
    if early.try_receive() == Some(Reply::ok()) {
        until("a login of the first moment ends", || early.try_call(&["PING"]).is_none().then_some(()));
    }
    until("the old connection ends", || ann[2].try_call(&["PING"]).is_none().then_some(()));
    until("ann is unknown", || cluster.ask(2, "ACL GETUSER ann").eq(&Reply::Null).then_some(()));
}

#[test]
fn a_node_that_is_cut_off_refuses_changes_and_all_end_equal_after_partitions_and_kills() {
    let plan = Cluster::plan(3, &[]);
    let network = Network::between(plan.members.iter().map(|member| member.peer.parse().unwrap()).collect());
    let mut cluster = start(plan.each_member(|at, member| member.with(&["--advertise", &network.advertised[at]])));
    // The oldest node leads, and is cut off first. The second one is killed before its partition ends.
    for (lonely, other) in [(0, 1), (1, 2)] {
        cluster.run(other, "ACL SETUSER ann on >sesame +@all");
        let mut ann = as_user(&cluster.nodes[lonely], "ann");
        network.cut_off(lonely);
        let mut refused = ["ACL SETUSER lonely on", "CONFIG SET slowlog-log-slower-than 3"].map(|line| {
            let mut client = cluster.nodes[lonely].connect();
            submit(&cluster, lonely, &mut client, line);
            client
        });
        for line in ["ACL DELUSER ann", &format!("CONFIG SET slowlog-max-len {other}")] {
            until("the majority goes on", || (!cluster.ask(other, line).is_error()).then_some(()));
        }
        assert_eq!(cluster.each(|client| logs_in(client, "ann")), [0, 1, 2].map(|at| at == lonely));
        for reply in refused.iter_mut().map(Client::receive) {
            assert!(text(&reply).starts_with("CLUSTERDOWN"), "{reply:?}");
        }
        let wanted = catalog(&mut cluster.nodes[other].connect());
        if lonely == 1 {
            cluster.kill(lonely);
        }
        network.heal();
        if lonely == 1 {
            assert_eq!(catalog(&mut cluster.restart(lonely)), wanted);
        }
        until("all nodes are equal", || cluster.each(catalog).iter().all(|it| *it == wanted).then_some(()));
        until("the deleted user's connection ends", || ann.try_call(&["PING"]).is_none().then_some(()));
        until_well(&cluster);
        assert_eq!(cluster.ask(lonely, "ACL USERS").elements(), [Reply::bulk("default")]);
    }
}

#[test]
fn a_node_that_has_lost_its_catalog_starts_only_when_its_operator_says_so() {
    let (folder, peer) = (Scratch::new("lost"), free_peer_address().to_string());
    let flags = ["--insecure", "--cores", "1", "--peer-listen", &peer, "--dir", &folder.at("")];
    let node = Node::start(&flags);
    assert_eq!(ask(&mut node.connect(), "ACL SETUSER ann on >sesame"), Reply::ok());
    assert!(!node.connect().call(&library("f", 100_000)).is_error());
    drop(node);
    fs::remove_file(folder.join("catalog")).unwrap();
    let output = refused(&[&flags[..], &["--listen", "127.0.0.1:0", "--http", "none"]].concat()).output;
    assert!(output.contains("echo reset"), "{output}");
    fs::write(folder.join("catalog"), "reset\n").unwrap();
    assert_eq!(ask(&mut Node::start(&flags).connect(), "ACL USERS").elements(), [Reply::bulk("default")]);
}

#[test]
fn a_script_that_one_node_has_loaded_runs_through_all_until_it_is_flushed() {
    let mut cluster = three(&[]);
    let load = |cluster: &Cluster, at: usize| {
        text(&cluster.nodes[at].connect().call(&["SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"]))
    };
    let name = load(&cluster, 0);
    assert_eq!(cluster.each(|client| ask(client, &format!("EVALSHA {name} 1 n")).integer()), [1, 2, 3]);
    cluster.run(1, "SCRIPT FLUSH");
    assert_eq!(cluster.each(|client| ask(client, &format!("SCRIPT EXISTS {name}")).elements()[0].integer()), [0; 3]);
    load(&cluster, 2);
    cluster.kill(2);
    assert_eq!(cluster.ask(0, &format!("SCRIPT EXISTS {name}")).elements(), [Reply::Integer(1)]);
}

/// The port that a node names as the master's.
fn master(client: &mut Client) -> Option<u16> {
    match ask(client, "SENTINEL GET-MASTER-ADDR-BY-NAME shop") {
        Reply::Array(address) => text(&address[1]).parse().ok(),
        _ => None,
    }
}

fn field(node: &Reply, name: &str) -> String {
    text(&node.elements().chunks(2).find(|pair| text(&pair[0]) == name).expect("the field is there")[1])
}

#[test]
fn all_nodes_name_one_that_is_ready_and_announce_another_when_it_dies_or_is_drained() {
    let mut cluster = three(&["--sentinel-name", "shop", SPREAD]);
    for name in ["my shop", "a\r\nb"] {
        assert!(cluster.nodes[0].connect().call(&["CONFIG", "SET", "sentinel-name", name]).is_error(), "{name:?}");
    }
    let ports = [0, 1, 2].map(|at| cluster.nodes[at].resp.port());
    until("all name the oldest node", || (cluster.each(master) == [Some(ports[0]); 3]).then_some(()));
    assert_eq!(cluster.ask(1, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"), Reply::Null);
    assert!(cluster.ask(1, "SENTINEL MASTER mymaster").is_error());
    let described = cluster.ask(1, "SENTINEL MASTERS").elements()[0].clone();
    assert_eq!(described, cluster.ask(1, "SENTINEL MASTER shop"));
    assert_eq!(["name", "flags", "num-other-sentinels"].map(|name| field(&described, name)), ["shop", "master", "2"]);
    let listed = |line| Vec::from_iter(cluster.ask(1, line).elements().iter().map(|node| field(node, "port")));
    assert_eq!(listed("SENTINEL REPLICAS shop"), [ports[1], ports[2]].map(|port| port.to_string()));
    assert_eq!(listed("SENTINEL SENTINELS shop"), [ports[0], ports[2]].map(|port| port.to_string()));

    let mut listener = cluster.nodes[2].connect();
    ask(&mut listener, "SUBSCRIBE +switch-master");
    let mut until_switch_to = |port: u16| {
        let is_it = |message: &String| message.starts_with("shop 127.0.0.1 ") && message.ends_with(&format!(" {port}"));
        until("the switch is announced", || Some(text(&listener.receive().elements()[2])).filter(is_it));
    };
    cluster.kill(0);
    until_switch_to(ports[1]);
    cluster.restart(0);
    until_well(&cluster);
    until("the node that is back takes no clients", || (cluster.each(master) == [Some(ports[1]); 3]).then_some(()));
    cluster.run(0, &format!("CLUSTER GRIDKV DRAIN {}", cluster.members[1].peer));
    until_switch_to(ports[2]);
    until("all name the third", || (cluster.each(master) == [Some(ports[2]); 3]).then_some(()));
}

#[test]
fn role_info_and_wait_count_the_same_replicas() {
    let mut cluster = three(&[]);
    let counts = |cluster: &Cluster| {
        let client = &mut cluster.nodes[0].connect();
        ask(client, "SET k v");
        let (info, role) = (text(&ask(client, "INFO replication")), ask(client, "ROLE"));
        let shown = info.lines().find_map(|line| line.strip_prefix("connected_slaves:")?.parse().ok()).unwrap();
        let waited = ask(client, &format!("WAIT {shown} 1000"));
        (shown, info.matches(",state=online,").count(), role.elements()[2].elements().len(), waited)
    };
    until("there are two", || (counts(&cluster) == (2, 2, 2, Reply::Integer(2))).then_some(()));
    cluster.kill(2);
    until("there is one", || (counts(&cluster) == (1, 1, 1, Reply::Integer(1))).then_some(()));
}
