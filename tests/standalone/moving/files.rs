//! Imports of append-only files, of files with more than a snapshot, and by users with few rights.

use std::io::Write;
use std::process::{Output, Stdio};

use super::stream::{commands, snapshot};
use super::{ask, import, text};
use crate::support::resp::Reply;
use crate::support::{Node, Scratch, free_peer_address, node_command};

#[track_caller]
pub(crate) fn assert_ends(output: &Output, is_success: bool, words: &str) {
    let said = text(&output.stdout) + &text(&output.stderr);
    assert!(output.status.success() == is_success && said.contains(words), "{said}");
}

fn piped(bytes: &[u8], node: &Node) -> Output {
    let mut command = node_command(&["import", "-", "--into", &node.resp.to_string()]);
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(bytes).unwrap();
    child.wait_with_output().unwrap()
}

const TEN: &[u8] = b"\x00\x01n\x0210";

#[test]
fn a_snapshot_that_valkey_has_compressed_is_imported_and_newer_types_are_named() {
    let (folder, node) = (Scratch::new("compressed"), Node::with_cores(1));
    let start = b"VALKEY080\x00\x01k\x28x";
    // One block of LZ4: these 14 bytes, a copy of the last one for 39 bytes, and the 9 bytes that end a snapshot.
    let block = [&[0xef][..], start, &[1, 0, 39 - 19, 0x90, 0xff], &[0; 8]].concat();
    let frame = [b"\x04\x22\x4d\x18\x60\x40\x82", &(block.len() as u32).to_le_bytes()[..], &block, &[0; 4]].concat();
    let file = |head: &[u8], frame: &[u8]| import(&folder.file("dump.rdb", &[head, frame]), &node);
    assert_ends(&file(b"VCS\x01\x02\x00\x01", &frame), false, "codec 2");
    assert_ends(&file(b"VCS\x01\x01\x00\x01", &frame[..20]), false, "dump.rdb");
    assert_eq!(ask(&mut node.connect(), "DBSIZE"), Reply::Integer(0));
    assert_ends(&file(b"VCS\x01\x01\x00\x01", &frame), true, "1 strings were imported");
    assert_eq!(ask(&mut node.connect(), "GET k"), Reply::bulk("x".repeat(40)));
    assert_ends(&piped(&[b"VCS\x01\x01\x00\x01", &frame[..]].concat(), &node), true, "1 strings were imported");
    for (head, name) in
        [(&b"REDIS0017\x21"[..], "bitmap"), (b"VALKEY081\x17", "path hash"), (b"VALKEY081\xf2", "command")]
    {
        assert_ends(&file(head, b"\x01k\x01v\xff\0\0\0\0\0\0\0\0"), false, name);
    }
}

#[test]
fn commands_behind_a_snapshot_are_imported_and_touch_nothing_else() {
    let (folder, node) = (Scratch::new("preamble"), Node::with_cores(2));
    let mut client = node.connect();
    ask(&mut client, "MSET mine 1 n 500");
    let changes = commands(&["INCR n", "DEL mine", "SELECT 1", "SET x 1", "FLUSHDB", "RPUSH l a", "SWAPDB 0 2"]);
    let file = folder.file("appendonly.aof", &[&snapshot(TEN), &changes]);
    for _ in 0..2 {
        assert_ends(&import(&file, &node), true, "1 strings and 1 collections were imported");
    }
    assert_eq!(ask(&mut client, "MGET mine n").elements(), [Reply::bulk("1"), Reply::bulk("500")]);
    ask(&mut client, "SELECT 2");
    assert_eq!(ask(&mut client, "GET n"), Reply::bulk("11"));
}

#[test]
fn commands_alone_are_imported_up_to_an_unfinished_transaction() {
    let node = Node::with_cores(1);
    let whole =
        commands(&["SET kept 1 PXAT 5", "PERSIST kept", "SET over 1 PXAT 5", "SET b 1", "CLUSTER FLUSHSLOT 3300"]);
    let output = piped(&[b"#TS:1\r\n", &whole[..], &commands(&["MULTI", "DEL kept"])].concat(), &node);
    assert_ends(&output, true, "left out: 38 bytes of an unfinished command or transaction at the end, 1 expired keys");
    assert_eq!(ask(&mut node.connect(), "KEYS *").elements(), [Reply::bulk("kept")]);
}

#[test]
fn limits_on_clients_do_not_apply_to_the_commands_of_a_file() {
    let node = Node::start(&["--cores", "1", "--max-args", "16", "--multi-queue", "16"]);
    let long = format!("SREM s a{}", " x".repeat(1 << 20));
    let file = commands(&[&["MULTI", "SADD s a b", &long][..], &["INCR n"; 100], &["EXEC"]].concat());
    assert_ends(&piped(&file, &node), true, "1 strings and 1 collections");
    assert_eq!(ask(&mut node.connect(), "SMEMBERS s").elements(), [Reply::bulk("b")]);
    assert_eq!(ask(&mut node.connect(), "GET n"), Reply::bulk("100"));
}

#[test]
fn the_files_of_a_manifest_are_imported_together() {
    let (folder, node) = (Scratch::new("manifest"), Node::with_cores(1));
    let lines = b"file base.rdb seq 1 type b\nfile one.aof seq 1 type i\nfile two.aof seq 2 type i\n";
    let manifest = folder.file("appendonly.aof.manifest", &[lines]);
    let base = folder.file("base.rdb", &[&snapshot(TEN)]);
    let one = folder.file("one.aof", &[&commands(&["INCR n", "SELECT 1"])]);
    assert_ends(&import(&folder, &node), false, "two.aof cannot be opened");
    folder.file("two.aof", &[&commands(&["INCR n"])]);
    assert_ends(&import(&one, &node), false, "hint: import all of them: name ");
    assert_ends(&import(&base, &node), true, "left out: later changes");
    for path in [&*folder, &manifest] {
        ask(&mut node.connect(), "DEL n");
        assert_ends(&import(path, &node), true, "1 strings were imported");
        assert_eq!(ask(&mut node.connect(), "GET n"), Reply::bulk("12"));
    }
    for (damaged, why) in [(&b"*2\r\n$3\r\nDEL"[..], "an unfinished command"), (b"\0\0\0", "no command")] {
        folder.file("one.aof", &[&commands(&["INCRBY n 5"]), damaged]);
        assert_ends(&import(&folder, &node), false, why);
        assert_eq!(ask(&mut node.connect(), "GET n"), Reply::bulk("12"));
    }
}

#[test]
fn bytes_behind_a_snapshot_are_named() {
    let (node, data) = (Node::with_cores(1), snapshot(TEN));
    assert_ends(&piped(&[&data[..], &data].concat(), &node), true, "left out: 24 bytes behind the end");
    assert_ends(&piped(&[data.clone(), commands(&["INCR n"])].concat(), &node), false, "commands follow its snapshot");
    assert_ends(&piped(b"", &node), false, "- is empty");
    let marked = piped(&[data, vec![b'f'; 40]].concat(), &node);
    assert!(marked.status.success() && !text(&marked.stdout).contains("left out"), "the mark of a server is no data");
    let preamble = snapshot(&[b"\xfa\x0caof-preamble\xc0\x01", TEN].concat());
    assert_ends(&piped(&[preamble, commands(&["INCR n"])].concat(), &node), true, "1 strings");
    assert_eq!(ask(&mut node.connect(), "GET n"), Reply::bulk("11"));
}

#[test]
fn an_import_stops_at_a_refused_select() {
    let (folder, node) = (Scratch::new("select"), Node::with_cores(1));
    let mut client = node.connect();
    assert_eq!(ask(&mut client, "ACL SETUSER loader on >pw ~* +@write"), Reply::ok());
    let file = folder.file("dump.rdb", &[&snapshot(&[TEN, b"\xfe\x01\x00\x01n\x0299"].concat())]);
    let into = node.resp.to_string();
    let arguments = ["import", file.to_str().unwrap(), "--into", &into, "--user", "loader", "--password", "pw"];
    assert_ends(&node_command(&arguments).output().unwrap(), false, "refused SELECT 1");
    assert_eq!(ask(&mut client, "GET n"), Reply::bulk("10"));
}

#[test]
fn an_import_that_is_repeated_after_a_failure_restores_the_users_once() {
    let folder = Scratch::new("repeated");
    let member = |flags: &[&str]| {
        Node::start(&[&["--cores", "1", "--peer-listen", &free_peer_address().to_string()], flags].concat())
    };
    let old = member(&["--backend", "file", "--dir", folder.path()]);
    let (source, value) = (&mut old.connect(), "v".repeat(100_000));
    (0..200).for_each(|nth| assert_eq!(source.call(&["SET", &format!("k{nth}"), &value]), Reply::ok()));
    assert_eq!(ask(source, "ACL SETUSER app on >sesame ~* +@all"), Reply::ok());
    old.admin(&["backup", "night"]).success();
    let (node, backup) = (member(&["--maxmemory", "16mb"]), folder.join("data/backups/night"));
    assert!(text(&import(&backup, &node).stderr).contains("OOM"));
    let target = &mut node.connect();
    assert_eq!(ask(target, "CONFIG SET maxmemory 1gb"), Reply::ok());
    assert!(text(&import(&backup, &node).stdout).contains("were restored"));
    assert_eq!([ask(target, "DBSIZE"), ask(target, "ACL DELUSER app")], [200, 1].map(Reply::Integer));
    assert!(text(&import(&backup, &node).stdout).contains("left out: 1 users"));
}
