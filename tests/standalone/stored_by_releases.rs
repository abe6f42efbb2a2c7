//! What users stored with a release opens, whole, in this one. `tests/releases/stored/` has directories that the
//! releases themselves wrote (`tests/releases/record_stored.py`); the tests work on copies. If one fails, mend the
//! node: a recording never changes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::support::resp::{Client, Reply};
use crate::support::{Node, Scratch, cpus, default_command, free_address, node_command, root, until};
use serde_json::Value;

/// Values and expiries (0: none) by database and key. A collection has the text of [`value_of`].
type Keys = BTreeMap<(u8, Vec<u8>), (Vec<u8>, i64)>;

/// A part of the warning about keys in doubt.
const WARNING: &str = "gridkv-node convert-keys";

/// What a start writes into a layout.
const PRESENT_FORMAT: &str = "\nformat = 2049\n";

/// Its recordings have tests of their own where they take long.
const LAST_RELEASE: &str = "864bf68e";

/// All files below a folder, by their paths in it.
fn files(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            found.extend(files(&entry.path()).into_iter().map(|(path, bytes)| (name.join(path), bytes)));
        } else if name != Path::new("LOCK") {
            found.insert(name, fs::read(entry.path()).unwrap());
        }
    }
    found
}

struct Recording {
    path: PathBuf,
    about: Value,
}

impl Recording {
    fn named(name: &str) -> Recording {
        Recording::at(root().join("tests/releases/stored").join(name))
    }

    fn at(path: PathBuf) -> Recording {
        let name = path.display();
        let about = fs::read(path.join("recording.json")).unwrap_or_else(|error| panic!("{name}: {error}"));
        Recording { path, about: serde_json::from_slice(&about).unwrap() }
    }

    /// Those of all releases. A failure names the last one in the test's output.
    fn all(kind: &'static str) -> impl Iterator<Item = Recording> {
        Recording::of(kind, |_| true)
    }

    /// Those of the releases whose names `is_wanted` takes.
    fn of(kind: &'static str, is_wanted: fn(&str) -> bool) -> impl Iterator<Item = Recording> {
        let folder = root().join("tests/releases/stored");
        let is_chosen = move |path: &PathBuf| is_wanted(path.iter().next().unwrap().to_str().unwrap());
        let paths = files(&folder).into_keys().filter(is_chosen).map(move |path| folder.join(path));
        let paths = paths.filter(|path| path.ends_with("recording.json"));
        let all = paths.map(|path| Recording::at(path.parent().unwrap().to_owned()));
        all.filter(move |found| found.about["kind"] == kind).inspect(|found| println!("{}", found.path.display()))
    }

    fn copy(&self) -> Scratch {
        let copy = Scratch::new("releases");
        for (path, bytes) in files(&self.path) {
            let path = copy.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, bytes).unwrap();
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
        }
        copy
    }

    /// A copy whose folder `dir` is a node's: a backup is restored there.
    fn for_node(&self) -> Scratch {
        let copy = self.copy();
        if self.path.join("dir/backup").exists() {
            fs::rename(copy.at("dir"), copy.at("backup")).unwrap();
            run(&["restore", &copy.at("backup"), &copy.at("dir")]);
        }
        copy
    }

    fn start(&self, dir: &str, cores: usize) -> Node {
        let cores = cores.min(cpus()).to_string();
        Node::start(&[&["--dir", dir, "--cores", &cores][..], &words(&self.about["flags"])].concat())
    }

    /// Asserts that a node has the functions, indexes, users and settings that were recorded, if any.
    fn assert_catalog(&self, node: &Node) {
        if self.about["functions"] == true {
            assert_eq!(node.connect().call(&["FCALL", "greet", "0", "you"]), Reply::bulk("hello you"));
            assert_eq!(node.connect().call(&["FUNCTION", "LIST"]).elements().len(), 1);
        }
        if self.about["indexes"] == true {
            assert_indexes(node);
        }
        if self.about["catalog"] == true {
            for (name, value) in [("slowlog-max-len", "77"), ("slowlog-log-slower-than", "7777")] {
                assert_eq!(node.connect().call(&["CONFIG", "GET", name]).elements()[1], Reply::bulk(value));
            }
            assert!(node.connect().call(&["AUTH", "deleted", "sesame"]).bytes().starts_with(b"WRONGPASS"));
            for user in ["early", "late"] {
                let mut client = node.connect();
                assert_eq!(client.call(&["AUTH", user, "sesame"]), Reply::ok());
                assert_eq!(client.call(&["GET", "shop:1"]), Reply::Null);
                assert!(client.call(&["GET", "other"]).bytes().starts_with(b"NOPERM"));
            }
        }
    }

    /// Asserts that all keys come to follow the rules that were changed or learned, if any.
    fn assert_rules(&self, node: &Node) {
        let Some(recorded) = self.about.get("rules") else { return };
        until("all keys have moved", || ask(node, "TOGETHER PROGRESS")["moving"].is_null().then_some(()));
        let shown = |rule: &Value| ["rule", "origin"].map(|part| rule[part].as_str().unwrap()).join(" ");
        let found = ask(node, "TOGETHER LIST");
        assert_eq!(Vec::from_iter(found["rules"].as_array().unwrap().iter().map(shown)), words(recorded));
    }

    /// Asserts what `import` sends of a copy's directory or backup.
    fn assert_imported(&self, dir: &str, keys: &Keys) {
        let (node, before) = (Node::start(&["--cores", "1", "--databases", "255"]), files(Path::new(dir)));
        run(&["import", dir, "--into", &node.resp.to_string()]);
        assert_keys(&[&node], keys);
        self.assert_catalog(&node);
        assert!(files(Path::new(dir)) == before, "an import changes no file");
    }

    /// The keys of a table that have not expired.
    fn table(&self, name: &str) -> Keys {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis() as i64;
        let row = |line: &str| {
            let [database, key, expiry, count, pattern] = line.split('\t').collect::<Vec<_>>()[..] else {
                panic!("no row: {line}")
            };
            let value = unquoted(pattern).repeat(count.parse().unwrap());
            ((database.parse().unwrap(), unquoted(key)), (value, expiry.parse().unwrap()))
        };
        let text = fs::read_to_string(self.path.join(format!("{name}.tsv"))).unwrap();
        text.lines().map(row).filter(|(_, (_, expiry))| *expiry == 0 || *expiry > now).collect()
    }
}

/// Asserts that a node has the indexes of `write_indexes` in `record_stored.py`, and that they follow a write.
fn assert_indexes(node: &Node) {
    let client = &mut node.connect();
    let names = BTreeSet::from_iter(flat(&client.call(&["FT._LIST"])));
    assert_eq!(names, BTreeSet::from(["notes", "shop"].map(Vec::from)));
    assert_eq!(client.call(&["HSET", "item:new", "name", "tent", "tags", "new", "price", "7"]), Reply::Integer(3));
    let query = ["FT.SEARCH", "current", "tents @tags:{new} @price:[5 8]", "NOCONTENT"];
    let found = until("the index is built", || Some(client.call(&query)).filter(|reply| !reply.is_error()));
    assert_eq!(found.elements(), [Reply::Integer(1), Reply::bulk("item:new")]);
    assert_eq!(client.call(&["DEL", "item:new"]), Reply::Integer(1));
}

fn words(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|word| word.as_str().unwrap()).collect()
}

fn unquoted(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap());
    for part in parts {
        bytes.push(u8::from_str_radix(&part[..2], 16).unwrap());
        bytes.extend_from_slice(&part.as_bytes()[2..]);
    }
    bytes
}

/// The output of a command of `gridkv-node` that must succeed.
fn run(words: &[&str]) -> String {
    let output = node_command(words).output().expect("gridkv-node runs");
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

fn in_database(node: &Node, database: u8) -> Client {
    let mut client = node.connect();
    assert_eq!(client.call(&["SELECT", &database.to_string()]), Reply::ok());
    client
}

fn flat(reply: &Reply) -> Vec<Vec<u8>> {
    match reply {
        Reply::Array(parts) => parts.iter().flat_map(flat).collect(),
        Reply::Integer(number) => vec![number.to_string().into()],
        Reply::Null => vec![Vec::new()],
        text => vec![text.bytes().to_vec()],
    }
}

/// A string; or the type and all parts of a collection, with colons between them, as `record_stored.py` writes them.
fn value_of(client: &mut Client, key: &[u8]) -> Vec<u8> {
    let mut ask = |command: &str, words: &str| {
        let words = words.split_whitespace().map(str::as_bytes);
        flat(&client.call(&Vec::from_iter([command.as_bytes(), key].into_iter().chain(words))))
    };
    let sorted = |words: Vec<Vec<u8>>| Vec::from_iter(BTreeSet::from_iter(words));
    let kind = ask("TYPE", "");
    let parts = match &kind[0][..] {
        b"hash" => {
            let fields = sorted(ask("HKEYS", ""));
            let names = String::from_utf8(fields.join(&b' ')).unwrap();
            let expiries = ask("HPEXPIRETIME", &format!("FIELDS {} {names}", fields.len()));
            [fields, ask("HMGET", &names), expiries].concat()
        }
        b"set" => sorted(ask("SMEMBERS", "")),
        b"list" => ask("LRANGE", "0 -1"),
        b"zset" => ask("ZRANGE", "0 -1 WITHSCORES"),
        b"stream" => [ask("XRANGE", "- +"), ask("XPENDING", "group")].concat(),
        b"ReJSON-RL" => ask("JSON.GET", ""),
        b"MBbloom--" => [ask("BF.CARD", ""), ask("BF.MEXISTS", "first later never")].concat(),
        _ => return ask("GET", "").concat(),
    };
    [kind, parts].concat().join(&b':')
}

/// Asserts that the nodes list these keys and no others, and that the first one has their values and expiries.
#[track_caller]
fn assert_keys(nodes: &[&Node], expected: &Keys) {
    let mut listed = BTreeSet::new();
    let databases = BTreeSet::from_iter((0..16).chain(expected.keys().map(|(database, _)| *database)));
    for (node, database) in nodes.iter().flat_map(|node| databases.iter().map(move |database| (node, *database))) {
        let keys = in_database(node, database).call(&["KEYS", "*"]);
        listed.extend(keys.elements().iter().map(|key| show(&(database, key.bytes().to_vec()))));
    }
    let names: BTreeSet<_> = expected.keys().map(show).collect();
    let (missing, others): (Vec<_>, Vec<_>) =
        (names.difference(&listed).collect(), listed.difference(&names).collect());
    assert!(missing.is_empty() && others.is_empty(), "missing: {missing:#?}, too many: {others:#?}");
    assert_values(nodes[0], expected);
}

fn show((database, key): &(u8, Vec<u8>)) -> String {
    format!("{database} {}", key.escape_ascii())
}

#[track_caller]
fn assert_values(node: &Node, expected: &Keys) {
    let mut client = node.connect();
    for (name @ (database, key), (value, expiry)) in expected {
        assert_eq!(client.call(&["SELECT", &database.to_string()]), Reply::ok());
        let found = [Reply::bulk(value_of(&mut client, key)), client.call(&[b"PEXPIRETIME", &key[..]])];
        let expiry = Reply::Integer(if *expiry == 0 { -1 } else { *expiry });
        assert_eq!(found, [Reply::bulk(value), expiry], "{}", show(name));
    }
}

/// Deletes some keys, overwrites others, and adds one.
fn write_over(node: &Node, keys: &mut Keys) {
    let names: Vec<_> = keys.keys().step_by(3).cloned().chain([(3, b"new".to_vec())]).collect();
    for (at, (database, key)) in names.into_iter().rev().enumerate() {
        let mut client = in_database(node, database);
        if at % 2 == 0 {
            assert_eq!(client.call(&[b"SET", &key[..], b"today"]), Reply::ok());
            keys.insert((database, key), (b"today".to_vec(), 0));
        } else {
            assert_eq!(client.call(&[b"DEL", &key[..]]), Reply::Integer(1));
            keys.remove(&(database, key));
        }
    }
}

/// Returns when snapshots have replaced all logs.
fn snapshot(node: &Node, dir: &str) {
    let paths = fs::read_dir(Path::new(dir).join("data")).unwrap().map(|entry| entry.unwrap().path());
    let logs: Vec<_> = paths.filter(|path| path.extension().is_some_and(|kind| kind == "log")).collect();
    until("a snapshot begins", || (!node.connect().call(&["BGSAVE"]).is_error()).then_some(()));
    until("the logs are replaced", || logs.iter().all(|log| !log.exists()).then_some(()));
}

/// The keys are there, and stay through writes, kills, other numbers of cores, and a snapshot.
fn assert_lasting(recording: &Recording, dir: &str, cores: usize, mut keys: Keys) {
    let node = recording.start(dir, cores);
    assert_keys(&[&node], &keys);
    recording.assert_rules(&node);
    write_over(&node, &mut keys);
    drop(node);
    let node = recording.start(dir, 3 - cores);
    assert_keys(&[&node], &keys);
    snapshot(&node, dir);
    drop(node);
    run(&["check", dir]);
    let node = recording.start(dir, cores);
    assert_keys(&[&node], &keys);
    recording.assert_catalog(&node);
    recording.assert_rules(&node);
    assert!(!node.output().contains(WARNING));
}

#[test]
fn no_recording_is_gone() {
    for name in ["file", "file-flushed", "cluster-in-memory"] {
        Recording::named(&format!("b5790df/{name}"));
    }
    let later = "file file-flushed file-backup tiered tiered-backup cluster-in-memory cluster-on-disk access \
                 first-alone first-then-log first-then-snapshot first-then-backup first-then-tiered";
    for name in later.split(' ') {
        Recording::named(&format!("a327891/{name}"));
    }
    let later = "file file-flushed file-backup tiered tiered-backup tiered-collections access format-05-backup \
                 format-11-backup cluster-in-memory cluster-on-disk cluster-replicated cluster-leaderless cluster-backup";
    for name in later.split(' ') {
        Recording::named(&format!("1152e539/{name}"));
    }
    let later = "file file-flushed file-backup tiered tiered-backup tiered-collections access learned moving \
                 cluster-in-memory cluster-on-disk cluster-replicated cluster-leaderless cluster-backup \
                 cluster-moving cluster-transactions";
    for name in later.split(' ') {
        Recording::named(&format!("a99fcc0a/{name}"));
        Recording::named(&format!("34661fe2/{name}"));
        Recording::named(&format!("864bf68e/{name}"));
    }
    let newest = "default-in-memory default-in-memory-with-password default-on-disk default-on-disk-with-password \
                  documents documents-backup place further-databases format-02 format-03 format-05 format-56 \
                  format-137 format-192 format-192-backup cluster-batches cluster-spread-batches \
                  cluster-replicated-moving cluster-draining";
    for name in newest.split(' ') {
        Recording::named(&format!("864bf68e/{name}"));
    }
    let layout = Recording::named("864bf68e/cluster-everything").path.join("node0/data/layout");
    assert!(fs::read_to_string(layout).unwrap().lines().any(|line| line == "format = 2048"));
    Recording::named("a99fcc0a/format-32-backup");
    Recording::named("34661fe2/format-64-backup");
    Recording::named("0.2.0/all-facts-backup");
    for (name, format) in [
        ("0.1.1/own-groups", 57),
        ("0.1.2/flush-marks", 67),
        ("0.1.2/named-members", 137),
        ("0.1.2/further-databases", 513),
        ("0.2.0/all-facts", 2049),
        ("0.2.0/no-facts", 2049),
    ] {
        let layout = fs::read_to_string(Recording::named(name).path.join("dir/data/layout")).unwrap();
        assert!(layout.lines().any(|line| line == format!("format = {format}")), "{layout}");
    }
    let layout = Recording::named("0.1.2/cluster-batches").path.join("node0/data/layout");
    assert!(fs::read_to_string(layout).unwrap().lines().any(|line| line == "format = 258"));
    // No node writes the odd formats from 17 to 23, or from 49 to 55.
    for format in (1..=16).chain([18, 20, 22, 24]).chain(25..=32).chain([50, 52, 54, 56]).chain(57..=64) {
        let release = match format {
            ..=16 => "1152e539",
            17..=32 => "a99fcc0a",
            _ => "34661fe2",
        };
        let layout = Recording::named(&format!("{release}/format-{format:02}")).path.join("dir/data/layout");
        assert!(fs::read_to_string(layout).unwrap().lines().any(|line| line == format!("format = {format}")));
    }
}

#[test]
fn the_recorded_checksums_reveal_a_changed_file() {
    for (name, file) in [("format-32", "data/layout"), ("format-32", "data/shards"), ("format-32-backup", "backup")] {
        let copy = Recording::named(&format!("a99fcc0a/{name}")).copy();
        let path = copy.join("dir").join(file);
        fs::write(&path, fs::read_to_string(&path).unwrap() + "added = 1\n").unwrap();
        let output = node_command(&["check", &copy.at("dir")]).output().unwrap();
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(&format!("{file} is damaged")), "{file}: {said}");
    }
}

#[test]
fn directories_open_with_every_key_and_any_number_of_cores() {
    assert_directories_open(|release| release != LAST_RELEASE);
}

#[test]
fn directories_of_the_last_release_open_with_every_key_and_any_number_of_cores() {
    assert_directories_open(|release| release == LAST_RELEASE);
}

fn assert_directories_open(is_wanted: fn(&str) -> bool) {
    for recording in Recording::of("node", is_wanted) {
        for cores in [1, 2] {
            let copy = recording.copy();
            assert!(run(&["check", &copy.at("dir")]).contains("are in order"));
            let layout = || fs::read_to_string(copy.at("dir/data/layout")).unwrap();
            assert_eq!(layout(), fs::read_to_string(recording.path.join("dir/data/layout")).unwrap());
            assert_lasting(&recording, &copy.at("dir"), cores, recording.table("keys"));
            assert!(layout().contains(PRESENT_FORMAT), "{}", layout());
        }
    }
}

#[test]
fn directories_are_imported_and_salvaged_with_every_key() {
    for recording in Recording::all("node") {
        let (copy, keys) = (recording.copy(), recording.table("keys"));
        recording.assert_imported(&copy.at("dir"), &keys);
        assert!(run(&["salvage", &copy.at("dir"), &copy.at("new")]).contains("; 0 bytes could not be used"));
        assert_keys(&[&recording.start(&copy.at("new"), 2)], &keys);
    }
}

#[test]
fn backups_are_checked_restored_and_imported_as_of_their_moment() {
    for recording in Recording::all("backup") {
        let (copy, keys) = (recording.for_node(), recording.table("keys"));
        assert!(run(&["check", &copy.at("backup")]).contains("are in order"));
        recording.assert_imported(&copy.at("backup"), &keys);
        assert_lasting(&recording, &copy.at("dir"), 2, keys);
    }
}

#[test]
fn backups_of_clusters_are_checked_and_imported() {
    for recording in Recording::all("cluster-backup") {
        let copy = recording.copy();
        run(&["check", &copy.at("dir")]);
        recording.assert_imported(&copy.at("dir"), &recording.table("keys"));
    }
}

#[test]
fn places_of_the_backup_tool_are_checked_and_imported() {
    for recording in Recording::all("place") {
        let (copy, node) = (recording.copy(), Node::start(&["--cores", "1", "--peer-listen", "127.0.0.1:0"]));
        for backup in fs::read_dir(copy.at("dir/backups")).unwrap() {
            run(&["check", copy.join("dir").join(backup.unwrap().file_name()).to_str().unwrap()]);
        }
        run(&["import", &copy.at("dir/latest"), "--into", &node.resp.to_string()]);
        assert_keys(&[&node], &recording.table("keys"));
        recording.assert_catalog(&node);
    }
}

/// Begins a node in a copy with its ports for clients, one core, these flags and no other setting.
fn begin_plainly(copy: &Path, flags: &[&str]) -> Node {
    let (resp, http) = (free_address(), free_address());
    let own = ["--listen", &resp.to_string(), "--http", &http.to_string(), "--cores", "1"];
    let mut node = Node::spawn(default_command(copy, &[&own, flags].concat()));
    (node.resp, node.http) = (resp, http);
    node
}

fn info_says(node: &Node, line: &str) -> bool {
    String::from_utf8_lossy(node.connect().call(&["INFO", "everything"]).bytes()).lines().any(|found| found == line)
}

/// Asserts the password and the settings of a default node, and leaves it open to all.
fn assert_password_and_drop_it(recording: &Recording, node: &Node, password: &str) {
    let client = &mut node.connect();
    assert!(client.call(&["GET", "a"]).bytes().starts_with(b"NOAUTH"));
    assert_eq!(client.call(&["AUTH", "late", "sesame"]), Reply::ok());
    assert!(client.call(&["GET", "other"]).bytes().starts_with(b"NOPERM"));
    assert_eq!(client.call(&["AUTH", "default", password]), Reply::ok());
    for (name, value) in recording.about["settings"].as_object().unwrap() {
        assert_eq!(client.call(&["CONFIG", "GET", name]).elements()[1], Reply::bulk(value.as_str().unwrap()));
    }
    assert_eq!(client.call(&["CONFIG", "SET", "requirepass", ""]), Reply::ok());
}

/// A release's default node was a cluster of one with a peer port. It keeps its mode and its catalog, also through a
/// kill. It is on disk from now on, unless it is told to stay in memory.
#[test]
fn default_nodes_open_without_a_peer_port_and_keep_all_that_they_had() {
    for recording in Recording::all("default") {
        assert_default_node_opens(&recording, &[]);
        if recording.table("keys").is_empty() {
            assert_default_node_opens(&recording, &["--backend", "memory"]);
        }
    }
}

fn assert_default_node_opens(recording: &Recording, backend: &[&str]) {
    let (copy, mut keys, is_on_disk) = (recording.copy(), recording.table("keys"), backend.is_empty());
    for is_first_start in [true, false] {
        let mut node = begin_plainly(&copy, &[&["--dir", "dir"], backend].concat());
        node.until_ready();
        if let Some(password) = recording.about["password"].as_str().filter(|_| is_first_start) {
            assert_password_and_drop_it(recording, &node, password);
        }
        recording.assert_catalog(&node);
        assert_keys(&[&node], &keys);
        assert_eq!(info_says(&node, "aof_enabled:1"), is_on_disk);
        assert_eq!(info_says(&node, "cluster_enabled:1"), recording.about["is_redis_cluster"]);
        assert!(!has_udp_socket(&node), "a peer port has one for gossip");
        if is_first_start {
            assert_eq!(node.connect().call(&["ACL", "SETUSER", "today", "on", ">sesame"]), Reply::ok());
        }
        assert_eq!(node.connect().call(&["AUTH", "today", "sesame"]), Reply::ok());
        write_over(&node, &mut keys);
        keys.retain(|_, _| is_on_disk);
    }
}

fn has_udp_socket(node: &Node) -> bool {
    let table = fs::read_to_string(format!("/proc/{}/net/udp", node.pid())).unwrap();
    let sockets = table.lines().filter_map(|line| Some(format!("socket:[{}]", line.split_whitespace().nth(9)?)));
    let sockets = BTreeSet::from_iter(sockets.map(PathBuf::from));
    let mut open = fs::read_dir(format!("/proc/{}/fd", node.pid())).unwrap().flatten();
    open.any(|file| fs::read_link(file.path()).is_ok_and(|target| sockets.contains(&target)))
}

/// Asserts that the change feed goes on from a recorded cursor, with the keys of database 0 that its reader lacked.
fn assert_feed_goes_on(node: &Node, recorded: &Value) {
    let (mut cursor, mut changed) = (Vec::from(recorded["cursor"].as_str().unwrap()), BTreeSet::new());
    until("the reader is current", || {
        let reply = Some(node.connect().call(&[b"CHANGES", &cursor[..]])).filter(|reply| !reply.is_error())?;
        let [next, state, changes] = reply.elements() else { panic!("{reply:?}") };
        for change in changes.elements().iter().map(flat) {
            assert!(change[0] != b"reset", "the cursor is not understood");
            changed.extend((change[1] == b"0").then(|| String::from_utf8(change[2].clone()).unwrap()));
        }
        cursor = next.bytes().to_vec();
        (state.bytes() == b"current").then_some(())
    });
    assert_eq!(changed, words(&recorded["lacks"]).into_iter().map(String::from).collect());
}

fn ask(node: &Node, what: &str) -> Value {
    let words = Vec::from_iter(["CLUSTER", "GRIDKV"].into_iter().chain(what.split(' ')));
    serde_json::from_slice(node.connect().call(&words).bytes()).expect("the answer is JSON")
}

#[test]
fn clusters_come_back_with_their_members_keys_functions_and_cursors() {
    assert_clusters_come_back(|release| release != LAST_RELEASE);
}

#[test]
fn clusters_of_the_last_release_come_back_with_all_that_they_had() {
    assert_clusters_come_back(|release| release == LAST_RELEASE);
}

fn assert_clusters_come_back(is_wanted: fn(&str) -> bool) {
    for recording in Recording::of("cluster", is_wanted) {
        let (copy, members) = (recording.copy(), recording.about["nodes"].as_array().unwrap());
        // The nodes listen where their maps say, so one test on a machine has these addresses at a time.
        let lock = format!("gridkv-recorded-{}.lock", members[0]["peer"].as_str().unwrap());
        let addresses = File::create(std::env::temp_dir().join(lock)).unwrap();
        addresses.lock().unwrap();
        // Without seeds a node that does not understand its files founds a cluster of its own.
        let begin = |member: &Value| {
            let (dir, peer) = (copy.at(member["dir"].as_str().unwrap()), member["peer"].as_str().unwrap());
            let own = ["--dir", &dir, "--peer-listen", peer, "--cluster-timeout", "20s"];
            begin_plainly(&copy, &[&own[..], &words(&recording.about["flags"]), &words(&member["flags"])].concat())
        };
        let start = || {
            let mut nodes: Vec<Node> = members.iter().map(begin).collect();
            nodes.iter_mut().for_each(Node::until_ready);
            for node in &nodes {
                until("all members serve", || {
                    let status = ask(node, "STATUS");
                    let is_idle = ["moving", "filling", "blocked"].iter().all(|what| status["shards"][what] == 0);
                    (is_idle && status["members"]["alive"] == members.len()).then_some(())
                });
                assert!(!node.output().contains("the saved map is ignored"));
            }
            nodes
        };
        let (nodes, mut keys) = (start(), recording.table("keys"));
        let found = ask(&nodes[0], "MEMBERS");
        for member in members {
            let lives = Vec::from_iter(found.as_array().unwrap().iter().filter(|life| life["peer"] == member["peer"]));
            let is_same = |life: &&Value| life["id"] == member["id"] && life["zone"] == member["flags"][1];
            assert!(!lives.is_empty() && lives.iter().all(|life| is_same(life) && life["cores"] == 1), "{found:#}");
        }
        // With one copy each node lists only its own keys, so a key that moves between two lists is in neither.
        assert_values(&nodes[0], &keys);
        nodes.iter().for_each(|node| recording.assert_rules(node));
        assert_keys(&Vec::from_iter(&nodes), &keys);
        for (node, cursor) in nodes.iter().zip(recording.about["cursors"].as_array().into_iter().flatten()) {
            assert_feed_goes_on(node, cursor);
        }
        nodes.iter().for_each(|node| recording.assert_catalog(node));
        let is_on_disk = !keys.is_empty();
        // Rules of `together` hide the cluster from its clients.
        let has_rules = words(&recording.about["flags"]).contains(&"--together") || !recording.about["rules"].is_null();
        for node in &nodes {
            assert_eq!(info_says(node, "aof_enabled:1"), is_on_disk);
            assert!(has_rules || info_says(node, "cluster_enabled:1"), "the cluster has lost its server mode");
        }
        assert_eq!(ask(&nodes[0], "STATUS")["version"], 10, "an older map is raised, and only so far");
        until("the cluster takes the next version", || nodes[0].admin(&["upgrade"]).result().ok());
        write_over(&nodes[1], &mut keys);
        if is_on_disk {
            snapshot(&nodes[0], &copy.at("node0"));
            drop(nodes);
            assert_keys(&Vec::from_iter(&start()), &keys);
        }
    }
}

#[test]
fn users_keep_their_passwords_and_rights_and_a_secret_its_authority() {
    for recording in Recording::all("access") {
        let copy = recording.copy();
        let trusted = fs::read_to_string(copy.at("dir/ca.pem")).unwrap();
        assert_eq!(run(&["secret", "ca", &copy.at("dir/secret")]), trusted);
        let node = Node::start(&["--cores", "1", "--aclfile", &copy.at("dir/users")]);
        for (user, password, command, answer) in [
            ("writer", "päss word", "SET shop:1 a", "OK"),
            ("writer", "päss word", "SET other a", "NOPERM"),
            ("writer", "päss word", "FLUSHALL", "NOPERM"),
            ("reader", "first", "GET shop:1", "a"),
            ("reader", "second", "SET shop:1 b", "NOPERM"),
            ("reader", "second", "KEYS *", "NOPERM"),
            ("reader", "third", "PING", "WRONGPASS"),
            ("former", "gone", "PING", "WRONGPASS"),
        ] {
            let mut client = node.connect();
            let login = client.call(&["AUTH", user, password]);
            let reply = if login.is_error() { login } else { client.call(&Vec::from_iter(command.split(' '))) };
            assert!(reply.bytes().starts_with(answer.as_bytes()), "{user}: {command}: {reply:?}");
        }
    }
}

/// What a node has before anybody converts: all that a327891 showed, and in database 0 all that it lost.
fn before_conversion(recording: &Recording) -> Keys {
    let (shown, mut keys) = (recording.table("shown"), recording.table("keys"));
    keys.retain(|name, entry| match name {
        (0, key) if key.len() > 1 && key[0] == 0xff => shown.get(&(key[1], key[2..].to_vec())) != Some(entry),
        _ => true,
    });
    keys.extend(shown);
    keys
}

#[test]
fn keys_that_begin_with_0xff_return_at_the_start_or_by_the_command_of_the_warning() {
    for recording in Recording::all("marked") {
        let (copy, before) = (recording.for_node(), before_conversion(&recording));
        let dir = copy.at("dir");
        assert!(before.contains_key(&(0, b"\xff".to_vec())) && before.contains_key(&(0, b"\xff\x10a1".to_vec())));
        assert!(before.keys().any(|(database, _)| *database == 15));
        recording.assert_imported(&dir, &before);
        // A snapshot must not lose what the command needs.
        for cores in [2, 1] {
            let node = recording.start(&dir, cores);
            assert_keys(&[&node], &before);
            assert!(node.output().contains(WARNING));
            snapshot(&node, &dir);
        }
        // Where a snapshot or a backup mixes the writes of both releases, only the operator knows their border.
        let border = recording.about["upgraded"].as_str().map_or(Vec::new(), |time| vec!["--before", time]);
        let (command, unchanged) = ([&["convert-keys", &dir][..], &border].concat(), files(&copy));
        let announced = run(&command);
        assert!(announced.contains("keys would be converted") && announced.contains(r#"-> database 0 "\xff\x"#));
        assert!(files(&copy) == unchanged, "without --yes nothing changes");
        let done = run(&[&command[..], &["--yes"]].concat());
        assert!(announced.replace("would be", "were").replace("would stay", "stay").starts_with(&done), "{done}");
        assert_eq!(run(&["convert-keys", &dir, "--yes"]), "no key needs a conversion\n");
        assert_lasting(&recording, &dir, 2, recording.table("keys"));
    }
}

#[test]
fn the_command_works_before_any_start() {
    let recording = Recording::named("a327891/first-then-log");
    let (copy, keys) = (recording.copy(), recording.table("keys"));
    run(&["convert-keys", &copy.at("dir"), "--yes"]);
    let node = recording.start(&copy.at("dir"), 1);
    assert_keys(&[&node], &keys);
    let in_first = keys.keys().filter(|(database, _)| *database == 0).count();
    assert_eq!(node.connect().call(&["DBSIZE"]), Reply::Integer(in_first as i64));
    let in_use = node_command(&["convert-keys", &copy.at("dir"), "--yes"]).output().unwrap();
    assert!(String::from_utf8_lossy(&in_use.stderr).contains("in use by another process"));
}

#[test]
fn keys_can_be_kept_in_their_databases_which_ends_the_warning() {
    let recording = Recording::named("a327891/first-then-snapshot");
    let copy = recording.copy();
    assert!(run(&["convert-keys", &copy.at("dir"), "--keep"]).contains("stay in their databases"));
    assert_lasting(&recording, &copy.at("dir"), 1, before_conversion(&recording));
}

#[test]
fn a_conversion_undoes_no_later_write() {
    let recording = Recording::named("a327891/first-then-snapshot");
    let (copy, mut keys) = (recording.copy(), recording.table("keys"));
    let node = recording.start(&copy.at("dir"), 2);
    let mut set = |database, key: &[u8]| {
        assert_eq!(in_database(&node, database).call(&[b"SET", key, b"today"]), Reply::ok());
        keys.insert((database, key.to_vec()), (b"today".to_vec(), 0));
    };
    // A migrated key, a key in doubt under each of its two names, and a new one.
    set(0, b"\xff\x80a1");
    set(3, b"a1");
    set(0, b"\xff\x03a3");
    set(9, b"new");
    assert_eq!(node.connect().call(&[&b"DEL"[..], b"\xff"]), Reply::Integer(1));
    drop(node);
    keys.remove(&(0, b"\xff".to_vec()));
    keys.remove(&(0, b"\xff\x03a1".to_vec()));
    keys.insert((3, b"a3".to_vec()), (b"3 a03".to_vec(), 4_102_444_800_000));
    let upgraded = recording.about["upgraded"].as_str().unwrap();
    let future = node_command(&["convert-keys", &copy.at("dir"), "--yes", "--before", "2200-01-01 00:00:00"]).output();
    assert!(String::from_utf8_lossy(&future.unwrap().stderr).contains("is in the future; nothing was changed"));
    let done = run(&["convert-keys", &copy.at("dir"), "--yes", "--before", upgraded]);
    assert!(done.contains("1 keys stay: their names are in use"), "{done}");
    assert_keys(&[&recording.start(&copy.at("dir"), 1)], &keys);
}

#[test]
fn a_backup_knows_what_was_migrated_and_a_restore_to_an_earlier_moment_migrates_again() {
    let recording = Recording::named("a327891/first-then-backup");
    let copy = recording.for_node();
    let node = recording.start(&copy.at("dir"), 2);
    assert_eq!(node.connect().call(&[&b"DEL"[..], b"\xff"]), Reply::Integer(1));
    run(&["admin", "--node", &node.resp.to_string(), "backup", "later"]);
    drop(node);
    let (backup, upgraded) = (copy.at("dir/data/backups/later"), recording.about["upgraded"].as_str().unwrap());
    run(&["restore", &backup, &copy.at("latest")]);
    run(&["convert-keys", &copy.at("latest"), "--yes", "--before", upgraded]);
    let mut keys = recording.table("keys");
    keys.remove(&(0, b"\xff".to_vec()));
    assert_keys(&[&recording.start(&copy.at("latest"), 1)], &keys);

    run(&["restore", &backup, &copy.at("earlier"), "--until", upgraded]);
    let node = recording.start(&copy.at("earlier"), 1);
    for (key, value) in [(&b"\xff"[..], "alone"), (b"\xff\x80written again", "old")] {
        assert_eq!(node.connect().call(&[b"GET", key]), Reply::bulk(value));
    }
}

#[test]
fn check_names_a_damaged_file_by_the_path_that_it_was_given() {
    let copy = Recording::named("a327891/file-flushed").copy();
    let log = "dir/data/000001-000000-00000-00032.log";
    let mut bytes = fs::read(copy.at(log)).unwrap();
    bytes[200] ^= 1;
    fs::write(copy.at(log), bytes).unwrap();
    let output = node_command(&["check", "dir"]).current_dir(&copy).output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(!output.status.success() && said.contains(&format!(" {log} is damaged")), "{said}");
}

#[test]
fn check_and_salvage_know_an_incomplete_copy() {
    let copy = Recording::named("a327891/file-flushed").copy();
    fs::write(copy.at("dir/data/incomplete"), "").unwrap();
    assert!(run(&["salvage", &copy.at("dir"), &copy.at("new")]).contains("an incomplete copy"));
    assert!(run(&["check", &copy.at("new")]).contains("an incomplete copy"));
}
