//! Libraries of functions travel with the data: in backups, imports, exports and from a followed server. One that is
//! left out is named. The backup of a cluster is in `cluster_backup.rs`.

use std::fs;

use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, Scratch, refused, until};

/// Libraries in the format of RDB, between a head and a tail, and then the checksum.
fn rdb(head: &[u8], codes: &[impl AsRef<[u8]>], tail: &[u8]) -> Vec<u8> {
    // The opcode of a library, and the mark of a length of 32 bits.
    let entry = |code: &[u8]| [&[0xf5, 0x80][..], &(code.len() as u32).to_be_bytes(), code].concat();
    let mut bytes = [head, &Vec::from_iter(codes.iter().flat_map(|code| entry(code.as_ref()))), tail].concat();
    bytes.extend(crc_fast::checksum(crc_fast::CrcAlgorithm::Crc64Redis, &bytes).to_le_bytes());
    bytes
}

/// Writes an RDB file with one key and these libraries, and returns its path.
fn snapshot(folder: &Scratch, codes: &[impl AsRef<[u8]>]) -> String {
    fs::write(folder.at("dump.rdb"), rdb(b"REDIS0010", codes, b"\xfe\0\0\x03key\x05value\xff")).unwrap();
    folder.at("dump.rdb")
}

/// A library with one function, which returns the value of an expression.
fn library(name: &str, function: &str, result: &str) -> String {
    let callback = format!("callback = function() return {result} end");
    format!(
        "#!lua name={name}\nredis.register_function{{function_name = '{function}', flags = {{'no-writes'}}, {callback}}}"
    )
}

/// A server compiles it, and a node refuses its length.
fn not_for_luau(name: &str, function: &str) -> String {
    library(name, function, "0") + &" ".repeat(300_000)
}

fn load(client: &mut Client, code: &str) {
    let reply = client.call(&["FUNCTION", "LOAD", "REPLACE", code]);
    assert!(!reply.is_error(), "{reply:?}");
}

/// What the functions with these one-letter names return; `-` for one that is not there.
fn results(client: &mut Client, functions: &str) -> String {
    let result = |function| match ask(client, &format!("FCALL_RO {function} 0")) {
        Reply::Integer(number) => number.to_string(),
        reply if text(&reply).contains("Function not found") => "-".to_owned(),
        reply => text(&reply),
    };
    functions.chars().map(result).collect()
}

/// Runs `gridkv-node`, and checks its exit code and its output.
fn assert_run(arguments: &[&str], code: i32, parts: &[&str]) -> String {
    let ended = refused(arguments);
    let is_right = ended.status.code() == Some(code) && parts.iter().all(|part| ended.output.contains(part));
    assert!(is_right, "{}: {}", ended.status, ended.output);
    ended.output
}

fn assert_import(file: &str, node: &Node, flags: &[&str], code: i32, parts: &[&str]) -> String {
    assert_run(&[&["import", file, "--into", &node.resp.to_string()], flags].concat(), code, parts)
}

fn assert_export(file: &str, node: &Node, flags: &[&str], parts: &[&str]) -> String {
    assert_run(&[&["export", file, "--from", &node.resp.to_string()], flags].concat(), 0, parts)
}

#[test]
fn an_import_replaces_libraries_unless_it_keeps_existing_ones() {
    let (node, folder) = (Node::with_cores(2), Scratch::new("replace"));
    let client = &mut node.connect();
    [library("a", "f", "1"), library("b", "g", "2"), library("own", "o", "3")].iter().for_each(|it| load(client, it));
    // The functions change places.
    let file = snapshot(&folder, &[library("a", "g", "4"), library("b", "f", "5"), library("c", "h", "6")]);

    assert_import(&file, &node, &["--no-functions"], 0, &[r#"3 function libraries, because of --no-functions ("a", "#]);
    assert_eq!(results(client, "fgoh"), "123-");
    assert_import(&file, &node, &["--keep-existing"], 0, &["and 1 function libraries were", r#"had ("a", "b")"#]);
    assert_eq!(results(client, "fgoh"), "1236");
    assert!(!assert_import(&file, &node, &[], 0, &["1 strings and 3 function libraries were"]).contains("left out"));
    assert_eq!(results(client, "fgoh"), "5436");
}

#[test]
fn an_import_names_each_library_that_the_node_refuses_and_brings_the_rest() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("refused"));
    let client = &mut node.connect();
    [library("own", "o", "1"), library("z", "f", "2")].iter().for_each(|it| load(client, it));
    let mut codes = vec![
        // It takes over a function of a library that comes later.
        library("a", "f", "3").into_bytes(),
        library("z", "g", "4").into_bytes(),
        library("clash", "o", "5").into_bytes(),
        not_for_luau("endless", "e").into_bytes(),
        b"#!js api_version=1.0 name=engine\n".to_vec(),
        [library("latin", "l", "6").as_bytes(), b" -- \xe9"].concat(),
    ];
    codes.extend((0..6).map(|n| (library(&format!("n{n}"), &format!("n{n}"), "0") + &" ".repeat(200_000)).into()));
    let errors = [
        "refused 5 function libraries, 1 strings and 7 function libraries were imported",
        r#"library "clash": ERR Function o already exists"#,
        r#"library "endless": ERR Error compiling"#,
        r#"library "engine": ERR "#,
        r#"library "latin": ERR a library must be UTF-8"#,
        r#"library "n5": OOM all libraries together"#,
    ];
    assert_import(&snapshot(&folder, &codes), &node, &[], 1, &errors);
    assert_eq!((results(client, "fgoel"), ask(client, "GET key")), ("341--".to_owned(), Reply::bulk("value")));
}

#[test]
fn a_user_without_the_right_and_a_small_max_value_are_told_about_their_libraries() {
    let (node, folder) = (Node::start(&["--cores", "1", "--max-value", "4kb"]), Scratch::new("rights"));
    let client = &mut node.connect();
    let file = snapshot(&folder, &[library("a", "f", "1"), library("long", "g", "2") + &" ".repeat(5000)]);
    assert_eq!(ask(client, "ACL SETUSER ann on >secret ~* +set +config|get +@read +@connection"), Reply::ok());
    let ann = ["--user", "ann", "--password", "secret"];
    let long = r#"longer than the node's max_value ("long")"#;

    assert_import(&file, &node, &ann, 0, &[r#"because the user lacks +function|load ("a")"#, long]);
    assert_import(&file, &node, &[], 0, &[long]);
    assert_eq!(results(client, "fg"), "1-");
    assert_export(&file, &node, &ann, &["1 strings were", "left out: all function libraries", "+function|dump"]);
}

#[test]
fn an_append_only_file_brings_the_libraries_of_its_end_and_removes_none_of_the_node() {
    let (node, folder) = (Node::with_cores(1), Scratch::new("log"));
    let client = &mut node.connect();
    load(client, &library("own", "o", "1"));
    let payload = rdb(b"", &[library("b", "b", "2"), library("c", "c", "3")], &10_u16.to_le_bytes());
    let log = [
        fs::read(snapshot(&folder, &[library("a", "a", "4")])).unwrap(),
        encode(&["FUNCTION", "FLUSH"]),
        encode(&["SELECT", "20"]),
        encode(&[&b"FUNCTION"[..], b"RESTORE", &payload]),
        encode(&["MULTI"]),
        encode(&["function", "load", "replace", &library("b", "b", "5")]),
        encode(&["FUNCTION", "DELETE", "c"]),
        encode(&["EXEC"]),
        encode(&["FLUSHALL"]),
    ];
    fs::write(folder.at("log.aof"), log.concat()).unwrap();
    let said = assert_import(&folder.at("log.aof"), &node, &[], 0, &["0 strings and 1 function libraries"]);
    assert_eq!((results(client, "oabc").as_str(), said.contains("left out")), ("1-5-", false));
}

#[test]
fn libraries_come_back_from_a_backup_a_directory_and_a_salvage() {
    let folder = Scratch::new("backup");
    let on_disk = |dir: &str| Node::start(&["--cores", "1", "--backend", "file", "--dir", &folder.at(dir)]);
    let (mut old, backup) = (on_disk("old"), folder.at("old/data/backups/b"));
    let client = &mut old.connect();
    [library("a", "f", "1"), library("gone", "g", "2")].iter().for_each(|it| load(client, it));
    assert_eq!(ask(client, "FUNCTION DELETE gone"), Reply::ok());
    assert!(!ask(client, "CLUSTER GRIDKV BACKUP b").is_error());
    old.signal(libc::SIGTERM);
    old.wait();

    for source in [&backup, &folder.at("old")] {
        let node = Node::with_cores(1);
        assert_import(source, &node, &[], 0, &["1 function libraries were", "left out: nothing"]);
        assert_eq!(results(&mut node.connect(), "fg"), "1-");
    }
    assert_run(&["restore", &backup, &folder.at("restored")], 0, &[]);
    assert_run(&["salvage", &folder.at("old"), &folder.at("saved")], 0, &["1 function libraries were saved"]);
    for dir in ["restored", "saved"] {
        assert_eq!(results(&mut on_disk(dir).connect(), "fg"), "1-", "{dir}");
    }

    let (node, file) = (Node::with_cores(1), format!("{backup}/functions"));
    fs::write(&file, "damage").unwrap();
    assert_run(&["check", &backup], 1, &["functions: damaged"]);
    assert_import(&backup, &node, &[], 1, &[&file, "nothing was imported"]);
    assert_import(&backup, &node, &["--no-functions"], 0, &["left out: 1 files of function libraries"]);
    fs::remove_file(&file).unwrap();
    assert_run(&["check", &backup], 1, &["functions: missing"]);
    assert_run(&["restore", &backup, &folder.at("again")], 1, &[&file]);
    assert_import(&backup, &node, &[], 1, &[&file]);
    fs::write(folder.at("old/data/functions"), "damage").unwrap();
    assert_run(&["salvage", &folder.at("old"), &folder.at("keys")], 0, &["left out: all function libraries"]);
}

/// A node with a library for all servers (`f`), one for Valkey (`v`), and one that only Luau compiles (`l`).
fn node_with_three_dialects() -> Node {
    let node = Node::with_cores(1);
    let valkey = library("valkey", "v", "2").replace("redis.", "server.");
    let all = [library("plain", "f", "1"), valkey, library("luau", "l", "if true then 3 else 0")];
    all.iter().for_each(|code| load(&mut node.connect(), code));
    node
}

#[test]
fn an_export_has_the_libraries_that_its_servers_load_and_names_the_others() {
    let (node, folder) = (node_with_three_dialects(), Scratch::new("export"));
    let luau = r#"line 2 of the library "luau" is not Lua 5.1"#;
    for (flags, parts, expected) in [
        (&[][..], &[luau, r#"only Valkey loads ("valkey")"#][..], "1--"),
        (&["--format", "valkey-9"], &[luau, "2 function libraries were exported"], "12-"),
        (&["--no-functions"], &["left out: 3 function libraries"], "---"),
    ] {
        let other = Node::with_cores(1);
        assert_export(&folder.at("dump.rdb"), &node, flags, parts);
        assert_import(&folder.at("dump.rdb"), &other, &[], 0, &[]);
        assert_eq!(results(&mut other.connect(), "fvl"), expected);
    }
}

#[test]
fn a_change_sends_other_nodes_only_its_own_library() {
    let cluster = Cluster::of_three();
    let client = &mut cluster.nodes[0].connect();
    (0..4).for_each(|n| load(client, &(library(&format!("n{n}"), &format!("n{n}"), "0") + &" ".repeat(200_000))));
    let sent = || cluster.nodes.iter().map(|node| node.count("gridkv_cluster_sent_bytes_total")).sum::<u64>();
    // The nodes pass the large libraries on, and have other things to say.
    until("two changes cost fewer bytes than one of the other libraries has", || {
        let before = sent();
        load(client, &library("a", "f", "1"));
        assert!(cluster.nodes.iter().all(|node| results(&mut node.connect(), "f") == "1"));
        assert_eq!(ask(client, "FUNCTION DELETE a"), Reply::ok());
        assert!(cluster.nodes.iter().all(|node| results(&mut node.connect(), "f") == "-"));
        let bytes = until("the page has counted them", || Some(sent() - before).filter(|bytes| *bytes > 0));
        (bytes < 200_000).then_some(())
    });
}

#[test]
#[ignore = "needs redis-server"]
fn files_and_payloads_with_libraries_go_to_a_server_and_back() {
    let (node, folder) = (node_with_three_dialects(), Scratch::new("server"));
    assert_export(&folder.at("dump.rdb"), &node, &[], &["1 function libraries were exported"]);
    let server = RedisServer::start(&["--dir", &folder.at("")]);
    let theirs = &mut server.connect();
    until("the server has loaded the file", || (results(theirs, "fvl") == "1--").then_some(()));

    // Its files have a long library compressed.
    load(theirs, &(library("long", "g", "2") + &" ".repeat(5000)));
    assert_eq!(ask(theirs, "SAVE"), Reply::ok());
    assert_eq!(ask(theirs, "CONFIG SET appendonly yes"), Reply::ok());
    until("the base file", || {
        let info = text(&ask(theirs, "INFO persistence"));
        (info.contains("aof_rewrite_in_progress:0") && info.contains("aof_rewrite_scheduled:0")).then_some(())
    });
    assert_eq!(ask(theirs, "CONFIG SET appendfsync always"), Reply::ok());
    load(theirs, &library("late", "h", "3"));
    assert_eq!(ask(theirs, "FUNCTION DELETE plain"), Reply::ok());
    for (file, expected) in [("dump.rdb", "12-"), ("appendonlydir", "-23")] {
        let other = Node::with_cores(1);
        assert_import(&folder.at(file), &other, &[], 0, &["2 function libraries were imported"]);
        assert_eq!(results(&mut other.connect(), "fgh"), expected, "{file}");
    }

    let copy = |from: &mut Client, to: &mut Client| {
        let payload = ask(from, "FUNCTION DUMP");
        assert_eq!(to.call(&[&b"FUNCTION"[..], b"RESTORE", payload.bytes(), b"FLUSH"]), Reply::ok());
    };
    let ours = &mut node.connect();
    copy(theirs, ours);
    load(ours, &library("back", "b", "4"));
    copy(ours, theirs);
    assert_eq!([results(ours, "fghb"), results(theirs, "fghb")], ["-234"; 2]);
}

/// The first node follows a server, and all nodes must have its libraries after each change.
fn assert_libraries_follow(nodes: &[Node]) {
    let server = RedisServer::start(&["--repl-diskless-sync-delay", "0"]);
    let (theirs, ours) = (&mut server.connect(), &mut nodes[0].connect());
    let assert_level = |theirs: &mut Client, expected: &str, left_out: usize| {
        let field = |client: &mut Client, name: &str| {
            let info = text(&ask(client, "INFO replication"));
            info.lines().find_map(|line| line.strip_prefix(name)?.parse::<i64>().ok()).expect("it is there")
        };
        let (end, ours) = (field(theirs, "master_repl_offset:"), &mut nodes[0].connect());
        until("the node is level", || (field(ours, "slave_repl_offset:") >= end).then_some(()));
        for node in nodes {
            let found = until("the copy is whole", || {
                Some(results(&mut node.connect(), "oabce")).filter(|found| !found.contains("LOADING"))
            });
            assert_eq!(found, expected);
        }
        assert_eq!(field(ours, "slave_left_out:"), left_out as i64);
    };
    load(ours, &library("own", "o", "9"));
    [library("a", "a", "1"), not_for_luau("endless", "e")].iter().for_each(|code| load(theirs, code));
    assert_eq!(ask(ours, &format!("REPLICAOF 127.0.0.1 {}", server.address.port())), Reply::ok());
    assert_level(theirs, "-1---", 1);
    let log = nodes[0].output();
    assert!(log.lines().any(|line| line.contains("is left out") && line.contains("endless")), "{log}");
    assert!(text(&ask(ours, "FUNCTION FLUSH")).contains("READONLY"));

    let payload = ask(theirs, "FUNCTION DUMP");
    for line in ["FLUSHALL", "MULTI", "FUNCTION DELETE endless", "SET key value"] {
        ask(theirs, line);
    }
    // The limit on values does not apply.
    load(theirs, &(library("b", "b", "2") + &" ".repeat(100_000)));
    load(theirs, &library("c", "c", "3"));
    assert_eq!(ask(theirs, "EXEC").elements().len(), 4);
    assert_level(theirs, "-123-", 1);

    // An old version must not pass for the new one.
    load(theirs, &not_for_luau("a", "a"));
    assert_eq!(ask(theirs, "FUNCTION DELETE c"), Reply::ok());
    assert_level(theirs, "--2--", 2);
    for (policy, expected, left_out) in [("REPLACE", "-12--", 3), ("FLUSH", "-1---", 4)] {
        assert_eq!(theirs.call(&[&b"FUNCTION"[..], b"RESTORE", payload.bytes(), policy.as_bytes()]), Reply::ok());
        assert_level(theirs, expected, left_out);
    }
    assert_eq!(ask(theirs, "FUNCTION FLUSH ASYNC"), Reply::ok());
    load(theirs, &library("c", "c", "4"));
    assert_level(theirs, "---4-", 4);
    assert_eq!((ask(ours, "REPLICAOF NO ONE"), results(ours, "c")), (Reply::ok(), "4".to_owned()));
}

#[test]
#[ignore = "needs redis-server"]
fn a_node_that_follows_has_the_libraries_of_its_primary() {
    let folder = Scratch::new("follower");
    assert_libraries_follow(&[Node::start(&["--max-value", "4kb", "--backend", "file", "--dir", &folder.at("")])]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_cluster_that_follows_has_the_libraries_of_its_primary() {
    assert_libraries_follow(&Cluster::of_three().nodes);
}
