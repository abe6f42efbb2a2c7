//! What a node that is alone makes of a log whose end is lost, and of small files that are damaged.

use std::fs;

use crate::support::resp::{Reply, ask};
use crate::support::{Node, Scratch, free_peer_address, refused};

/// More than a core collects before it appends within a turn.
const LONG: usize = 5 << 20;

fn start(dir: &Scratch, peer: &str) -> Node {
    let flags = ["--backend", "file", "--dir", dir.path(), "--shards", "32", "--cores", "1", "--peer-listen", peer];
    Node::start(&flags)
}

/// Kills the node, and takes the last byte of its log, as a power failure may.
fn tear(mut node: Node, dir: &Scratch) {
    node.signal(libc::SIGKILL);
    node.wait();
    let paths = fs::read_dir(dir.join("data")).unwrap().map(|entry| entry.unwrap().path());
    let log = paths.filter(|path| path.extension().is_some_and(|kind| kind == "log")).max().expect("a log");
    let last = fs::read(&log).unwrap().iter().rposition(|byte| *byte != b'~').expect("frames in front of the padding");
    fs::File::options().write(true).open(log).unwrap().set_len(last as u64).unwrap();
}

#[test]
fn a_crash_leaves_all_or_nothing_of_a_long_command_or_transaction() {
    let long = "v".repeat(LONG);
    let writes: [&[&[&str]]; 4] = [
        &[&["MULTI"], &["SET", "{k}new", &long], &["DEL", "{k}string"], &["EXEC"]],
        &[&["MSET", "{k}new", &long, "{k}string", "other"]],
        &[&["RENAME", "{k}string", "{k}new"]],
        &[&["LMOVE", "{k}list", "{k}new", "LEFT", "LEFT"]],
    ];
    for peer in ["none".to_owned(), free_peer_address().to_string()] {
        let dir = Scratch::new("unsplit");
        let mut node = start(&dir, &peer);
        assert_eq!(node.connect().call(&["SET", "{k}string", &long]), Reply::ok());
        assert_eq!(node.connect().call(&["RPUSH", "{k}list", &long]), Reply::Integer(1));
        for commands in writes {
            let mut client = node.connect();
            commands.iter().for_each(|words| assert!(!client.call(words).is_error()));
            tear(node, &dir);
            node = start(&dir, &peer);
            let found =
                ["EXISTS {k}new", "STRLEN {k}string", "LLEN {k}list"].map(|line| ask(&mut node.connect(), line));
            assert_eq!(found, [0, LONG as i64, 1].map(Reply::Integer), "{} at {peer}", commands[0][0]);
        }
    }
}

#[test]
fn a_damaged_layout_or_list_of_shards_is_named_with_its_remedy() {
    let (dir, peer) = (Scratch::new("small-files"), free_peer_address().to_string());
    let mut node = start(&dir, &peer);
    assert_eq!(ask(&mut node.connect(), "SET k v"), Reply::ok());
    node.signal(libc::SIGTERM);
    node.wait();
    let flags = ["--backend", "file", "--dir", dir.path(), "--shards", "32", "--peer-listen", &peer];
    let flags = [&flags[..], &["--listen", "127.0.0.1:0", "--http", "none"]].concat();
    for (name, from, to) in [("layout", "has = notes", "has ="), ("shards", "1111\n", "1101\n")] {
        let path = dir.join("data").join(name);
        let whole = fs::read_to_string(&path).unwrap();
        fs::write(&path, whole.replace(from, to)).unwrap();
        for said in [refused(&flags), refused(&["check", dir.path()])] {
            assert!(!said.status.success() && said.output.contains(&format!("{name} is damaged")), "{}", said.output);
        }
        assert!(refused(&flags).output.contains(" this file"));
        fs::write(&path, whole).unwrap();
    }
    fs::remove_file(dir.join("data/shards")).unwrap();
    assert_eq!(ask(&mut start(&dir, &peer).connect(), "GET k"), Reply::bulk("v"));
}
