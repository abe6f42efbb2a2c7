//! One backup of a cluster of real processes under the replicated log: it shows one moment, and is restored into any
//! number of nodes.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::SystemTime;

use crate::support::resp::{Reply, encode, text};
use crate::support::{Cluster, Node, RaiseOnDrop, Scratch, Seeds, refused, until};

/// Keys of a chain: more than there are shards.
const LINKS: u64 = 64;
const CHAINS: usize = 3;

/// Nodes on disk. Every second one has two cores.
fn on_disk(count: usize, more: &[&str]) -> Cluster {
    let plan = Cluster::plan(count, &["--backend", "file"]);
    let cluster = plan.each_member(|at, member| member.with(more).with_cores(1 + at % 2)).start();
    cluster.until_all("no shard moves", |status| {
        status["members"]["alive"] == count
            && status["voters"].as_array().is_some_and(|voters| count < 3 || voters.len() >= 3)
            && ["moving", "filling", "blocked"].iter().all(|what| status["shards"][what] == 0)
    });
    cluster.until_primaries_rest();
    cluster
}

fn backups_of(cluster: &Cluster, n: usize) -> Vec<String> {
    let found = fs::read_dir(cluster.folder.at(&format!("{n}/data/backups"))).into_iter().flatten().flatten();
    let mut names: Vec<String> = found.map(|entry| entry.file_name().into_string().unwrap()).collect();
    names.sort();
    names
}

fn copy(from: &str, to: &str) {
    assert!(Command::new("cp").args(["-r", from, to]).status().unwrap().success());
}

/// Makes a backup, and copies its parts into the subfolders 0, 1, … of a new folder.
pub(crate) fn gather(node: &Node, name: &str) -> Scratch {
    let (made, folder) = (node.json(&format!("BACKUP {name}")), Scratch::new("backup"));
    assert!(made["path"].is_string() && made["files"].as_u64() > Some(0) && made["bytes"].as_u64() > Some(0));
    for (n, part) in made["parts"].as_array().unwrap().iter().enumerate() {
        copy(part["path"].as_str().unwrap(), &folder.at(&n.to_string()));
    }
    folder
}

pub(crate) fn succeeds(arguments: &[&str]) -> String {
    let ended = refused(arguments);
    assert!(ended.status.success(), "{}", ended.output);
    ended.output
}

fn fails(arguments: &[&str]) -> String {
    let ended = refused(arguments);
    assert!(!ended.status.success(), "{}", ended.output);
    ended.output
}

fn import(backup: &Scratch, into: &Node) {
    succeeds(&["import", &backup.at(""), "--into", &into.resp.to_string()]);
}

/// Writes 1, 2, 3, … to the keys of a chain in turn, each after the one before was answered.
fn write_chain(
    node: &Node,
    chain: usize,
    written: &Arc<AtomicU64>,
    is_over: &Arc<AtomicBool>,
) -> impl FnOnce() + use<> {
    let (mut client, written, is_over) = (node.connect(), written.clone(), is_over.clone());
    move || {
        while !is_over.load(Ordering::Relaxed) {
            let next = written.load(Ordering::Relaxed) + 1;
            if client.call(&["SET", &format!("chain{chain}:{}", next % LINKS), &next.to_string()]) == Reply::ok() {
                written.store(next, Ordering::Relaxed);
            }
        }
    }
}

/// Asserts that a chain has no gap. Returns its last number.
fn end_of_chain(node: &Node, chain: usize) -> u64 {
    let mut client = node.connect();
    let mut number = |link| {
        let read = || Some(client.call(&["GET", &format!("chain{chain}:{link}")])).filter(|reply| !reply.is_error());
        str::from_utf8(until("the key is served", read).bytes()).unwrap().parse::<u64>().unwrap()
    };
    let mut numbers: Vec<u64> = (0..LINKS).map(&mut number).collect();
    numbers.sort_unstable();
    assert!(numbers.windows(2).all(|pair| pair[0] + 1 == pair[1]), "chain {chain} is of several moments: {numbers:?}");
    numbers[numbers.len() - 1]
}

#[test]
fn a_backup_and_an_export_beside_transactions_have_none_by_half_and_no_lock() {
    let (cluster, is_over, done) = (on_disk(3, &[]), AtomicBool::new(false), AtomicU64::new(0));
    let pair = |n: usize| [format!("left:{n}"), format!("right:{n}")];
    let exported = cluster.folder.at("export.rdb");
    let backups = std::thread::scope(|scope| {
        for n in 0..9 {
            let (mut client, [left, right], is_over, done) = (cluster.nodes[n % 3].connect(), pair(n), &is_over, &done);
            assert_eq!(client.call(&["MSET", &left, "0", &right, "0"]), Reply::ok());
            scope.spawn(move || {
                for next in (1..20_000).map(|n| n.to_string()).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    done.fetch_add(
                        u64::from(!client.call(&["MSET", &left, &next, &right, &next]).is_error()),
                        Ordering::Relaxed,
                    );
                }
            });
        }
        until("transactions run", || (done.load(Ordering::Relaxed) > 20).then_some(()));
        let backups = [0, 1, 2].map(|n| gather(&cluster.nodes[n], &format!("b{n}")));
        succeeds(&["export", &exported, "--from", &cluster.nodes[0].resp.to_string()]);
        is_over.store(true, Ordering::Relaxed);
        backups
    });
    for backup in &backups {
        let node = Node::with_cores(1);
        import(backup, &node);
        let mut client = node.connect();
        for [left, right] in (0..9).map(pair) {
            assert_eq!(client.call(&["GET", &left]), client.call(&["GET", &right]));
        }
        assert_eq!(client.call(&["DBSIZE"]), Reply::Integer(18));
    }
    // An export is of no one moment.
    let node = Node::with_cores(1);
    succeeds(&["import", &exported, "--into", &node.resp.to_string()]);
    assert_eq!(node.connect().call(&["KEYS", "*"]).elements().len(), 18);
}

#[test]
fn an_import_of_a_moment_or_of_the_directories_of_killed_nodes_has_whole_transactions() {
    let (mut cluster, is_over) = (on_disk(4, &["--together-learning=false"]), AtomicBool::new(false));
    let (done, keys) = (AtomicU64::new(0), Vec::from_iter((0..50).map(|n| format!("account:{n}"))));
    let (script, mut moments) =
        ("redis.call('DECRBY', KEYS[1], 5) return redis.call('INCRBY', KEYS[2], 5)", Vec::new());
    let backup = std::thread::scope(|scope| {
        let _cleanup = RaiseOnDrop(&is_over);
        for (n, mut client) in (0..12).map(|n| (n, cluster.nodes[n % 4].connect())) {
            let (keys, is_over, done) = (&keys, &is_over, &done);
            scope.spawn(move || {
                for round in (0..).take_while(|_| !is_over.load(Ordering::Relaxed)) {
                    let [from, to] = [7 * round + n, 11 * round + 3 * n + 1].map(|at| &keys[at % 50][..]);
                    let multi = [&["MULTI"][..], &["DECR", from], &["INCR", to], &["EXEC"]];
                    let lines = if n % 2 == 0 { &multi[..] } else { &[&["EVAL", script, "2", from, to][..]] };
                    if !lines.iter().all(|words| client.try_call(words).is_some()) {
                        return;
                    }
                    done.fetch_add(1, Ordering::Relaxed);
                }
            });
        }
        for _ in 0..6 {
            let before = done.load(Ordering::Relaxed);
            until("transactions run", || (done.load(Ordering::Relaxed) > before + 100).then_some(()));
            moments.push(humantime::format_rfc3339_millis(SystemTime::now()).to_string());
        }
        let backup = gather(&cluster.nodes[0], "b");
        let before = done.load(Ordering::Relaxed);
        until("transactions run again", || (done.load(Ordering::Relaxed) > before + 100).then_some(()));
        cluster.nodes.iter().for_each(|node| node.signal(libc::SIGKILL));
        backup
    });
    cluster.nodes.iter_mut().for_each(|node| _ = node.wait());
    let (parts, directories, mut states) = (backup.at(""), cluster.folder.at(""), BTreeSet::new());
    for source in moments[..5].iter().map(|moment| vec![&parts[..], "--until", moment]).chain([vec![&directories[..]]])
    {
        let node = Node::with_cores(1);
        let said = succeeds(&[&["import"], &source[..], &["--into", &node.resp.to_string()]].concat());
        let all = node.connect().call(&[&["MGET".to_owned()], &keys[..]].concat());
        let number = |reply: &Reply| if *reply == Reply::Null { 0 } else { text(reply).parse::<i64>().unwrap() };
        let all = Vec::from_iter(all.elements().iter().map(number));
        assert!(all.iter().sum::<i64>() == 0 && !said.contains("warning"), "{source:?}: {all:?}, {said}");
        states.insert(all);
    }
    assert!(states.len() > 3, "{states:?}");
    let (part, new) = (backup.at("0"), backup.at("new"));
    assert!(succeeds(&["restore", &part, &new, "--until", &moments[0]]).contains("only a part of a transaction"));
    let into = Node::with_cores(1);
    assert!(succeeds(&["import", &new, "--into", &into.resp.to_string()]).contains("only a part of a transaction"));
    assert!(fails(&["import", &new, "--until", &moments[0]]).contains("restore BACKUP NEW"));
    let folders = fs::read_dir(&directories).unwrap().map(|entry| entry.unwrap().path());
    fs::remove_dir_all(folders.into_iter().find(|folder| folder.join("map").exists()).unwrap()).unwrap();
    let said = succeeds(&["import", &directories, "--into", &into.resp.to_string()]);
    assert!(said.contains("has no directory of 127.") && !said.contains(", 127."), "{said}");
}

#[test]
fn a_backup_under_load_shows_one_moment_in_one_two_and_five_nodes() {
    let cluster = on_disk(3, &[]);
    let (written, is_over) = ([(); CHAINS].map(|()| Arc::new(AtomicU64::new(0))), Arc::new(AtomicBool::new(false)));
    let writers = (0..CHAINS).map(|n| std::thread::spawn(write_chain(&cluster.nodes[n], n, &written[n], &is_over)));
    let writers: Vec<_> = writers.collect();
    let now = || written.each_ref().map(|written| written.load(Ordering::Relaxed));
    until("the chains are closed", || now().iter().all(|written| *written > LINKS).then_some(()));
    let make = |round: usize| {
        if round == 4 {
            cluster.nodes.iter().for_each(|node| assert!(!node.connect().call(&["BGSAVE"]).is_error()));
        }
        (now(), gather(&cluster.nodes[round % 3], &format!("b{round}")), now())
    };
    let backups: Vec<_> = (0..9).map(make).collect();
    is_over.store(true, Ordering::Relaxed);
    writers.into_iter().for_each(|writer| writer.join().unwrap());
    drop(cluster);

    for (count, backups) in [(1, &backups[..]), (2, &backups[4..5]), (5, &backups[8..])] {
        let restored = on_disk(count, &[]);
        for (before, backup, after) in backups {
            assert!(succeeds(&["check", &backup.at("")]).contains("has all its 3 parts"));
            import(backup, &restored.nodes[0]);
            for chain in 0..CHAINS {
                let end = end_of_chain(&restored.nodes[count - 1], chain);
                assert!(before[chain] <= end && end <= after[chain] + 1, "{before:?} {end} {after:?}");
            }
        }
    }
}

#[test]
fn parts_that_are_missing_mixed_or_damaged_are_refused_and_a_failed_backup_leaves_nothing() {
    let (cluster, target) = (on_disk(3, &[]), Node::with_cores(1));
    let (first, into) = (&cluster.nodes[0], target.resp.to_string());
    (0..100).for_each(|key| assert_eq!(first.connect().call(&["SET", &format!("k{key}"), "v"]), Reply::ok()));
    let printed = succeeds(&["admin", "backup", "shown", "--node", &first.resp.to_string()]);
    assert!(cluster.nodes.iter().all(|node| printed.contains(&node.resp.to_string())), "{printed}");
    let (backup, other, aside) = (gather(first, "monday"), gather(first, "tuesday"), Scratch::new("backup"));
    let both_refuse = |dir: &str, why: &str| {
        for output in [fails(&["check", dir]), fails(&["import", dir, "--into", &into])] {
            assert!(output.contains(why) && output.contains("hint: "), "{output}");
        }
    };
    assert!(fails(&["restore", &backup.at(""), &aside.at("new")]).contains("gridkv-node import"));
    let node = ["--backend", "file", "--listen", "127.0.0.1:0", "--http", "none", "--peer-listen", "none"];
    assert!(fails(&[&node[..], &["--dir", backup.path()]].concat()).contains("has the parts of a cluster's backup"));
    fs::create_dir_all(aside.at("deep/first")).unwrap();
    copy(&backup.at("0"), &aside.at("deep/first/monday"));
    both_refuse(&aside.at("deep"), "move all parts directly into one folder");
    fs::rename(backup.at("2"), aside.at("2")).unwrap();
    let refusal = fails(&["import", &backup.at(""), "--into", &into, "--until", "2020-01-01 00:00"]);
    assert!(refusal.contains("has 3 parts; missing are those of: 127."), "{refusal}");
    copy(&other.at("2"), &backup.at("2"));
    both_refuse(&backup.at(""), "parts of different backups");
    fs::copy(aside.at("2/manifest"), backup.at("2/manifest")).unwrap();
    both_refuse(&backup.at(""), "belongs to another backup");
    let files = fs::read_dir(other.at("2")).unwrap().map(|entry| entry.unwrap().path());
    files.filter(|path| path.extension().is_some_and(|end| end == "log")).for_each(|log| fs::remove_file(log).unwrap());
    both_refuse(&other.at(""), "copy that part again");
    assert_eq!(target.connect().call(&["DBSIZE"]).integer(), 0);

    assert!(succeeds(&["restore", &aside.at("2"), &aside.at("own")]).contains("may lack the last writes"));
    assert!(!Path::new(&aside.at("own/data/manifest")).exists());
    succeeds(&["import", &aside.at("own"), "--into", &into]);

    succeeds(&["admin", "backup", "taken", "--local", "--node", &cluster.nodes[1].resp.to_string()]);
    let refusal = fails(&["admin", "backup", "taken", "--node", &first.resp.to_string()]);
    assert!(refusal.contains("there is a backup of this name already"), "{refusal}");
    let have_it = [0, 1, 2].map(|n| backups_of(&cluster, n).contains(&"taken".to_owned()));
    assert_eq!(have_it, [false, true, false]);
}

/// The bytes of all files in the parts of a backup.
fn files_of(made: &serde_json::Value) -> Vec<(std::path::PathBuf, u64)> {
    let folders = made["parts"].as_array().unwrap().iter().map(|part| part["path"].as_str().unwrap());
    let paths = BTreeSet::from_iter(folders.flat_map(|it| fs::read_dir(it).unwrap()).map(|it| it.unwrap().path()));
    let with_sum = |path| Some((xxhash_rust::xxh3::xxh3_64(&fs::read(&path).ok()?), path));
    paths.into_iter().filter_map(with_sum).map(|(sum, path)| (path, sum)).collect()
}

#[test]
fn a_finished_backup_changes_neither_by_writes_nor_by_a_restart() {
    let plan = Cluster::plan(2, &["--backend", "file"]).seeds(Seeds::Others);
    let mut cluster = plan.each_member(|_, member| member.patient().on_own_host().with_cores(1)).start();
    cluster.until_whole();
    let write = |cluster: &Cluster, keys: u32, len: usize| {
        let (mut client, value) = (cluster.nodes[0].connect(), "v".repeat(len));
        for key in (0..keys).map(|key| format!("k{key}")) {
            until("it is written", || (client.call(&["SET", &key, &value]) == Reply::ok()).then_some(()));
        }
    };
    // The first backup ends the long logs and links them. The second copies short ones.
    let backups = [(20, 1 << 20), (10, 10)].map(|(keys, len)| {
        write(&cluster, keys, len);
        let made = cluster.nodes[0].json(&format!("BACKUP b{keys}"));
        (files_of(&made), made)
    });
    let is_linked = |path: &Path| std::os::unix::fs::MetadataExt::nlink(&fs::metadata(path).unwrap()) > 1;
    assert!(backups[0].0.iter().all(|(path, _)| fs::metadata(path).unwrap().len() < 1 << 20 || is_linked(path)));
    write(&cluster, 10, 11);
    cluster.end_all(libc::SIGKILL);
    cluster.nodes = (0..2).map(|at| cluster.begin(at)).collect();
    cluster.nodes.iter_mut().for_each(Node::until_ready);
    assert_eq!(cluster.ask(1, "STRLEN k1"), Reply::Integer(11));
    assert_eq!(cluster.ask(1, "STRLEN k19"), Reply::Integer(1 << 20));
    backups.iter().for_each(|(files, made)| assert_eq!(*files, files_of(made)));
}

#[test]
fn the_surviving_parts_restore_the_same_moment_if_they_have_every_shard() {
    let (cluster, is_over) = (on_disk(4, &[]), Arc::new(AtomicBool::new(false)));
    let written = [(); CHAINS].map(|()| Arc::new(AtomicU64::new(0)));
    let backup = std::thread::scope(|scope| {
        let _end = RaiseOnDrop(&is_over);
        for (chain, written) in written.iter().enumerate() {
            scope.spawn(write_chain(&cluster.nodes[chain], chain, written, &is_over));
        }
        until("the chains are long", || written.iter().all(|it| it.load(Ordering::Relaxed) > LINKS).then_some(()));
        gather(&cluster.nodes[0], "night")
    });
    let ends = |backup: &Scratch| {
        let node = Node::with_cores(1);
        import(backup, &node);
        Vec::from_iter((0..CHAINS).map(|chain| end_of_chain(&node, chain)))
    };
    let whole = ends(&backup);
    // Each shard has three copies, so any two nodes have all.
    for lost in ["0", "1"] {
        fs::remove_dir_all(backup.at(lost)).unwrap();
        assert!(succeeds(&["check", &backup.at("")]).contains("the others have every shard"));
        assert_eq!(ends(&backup), whole);
    }
    let into = cluster.nodes[0].resp.to_string();
    for refusal in [fails(&["check", &backup.at("2")]), fails(&["import", &backup.at("2"), "--into", &into])] {
        assert!(refusal.contains("the others lack") && refusal.contains("restore PART NEW"), "{refusal}");
    }
}

#[test]
fn a_backup_is_made_while_one_node_of_three_is_dead() {
    let (mut cluster, target) = (on_disk(3, &[]), Node::with_cores(1));
    let mut client = cluster.nodes[1].connect();
    (0..200).for_each(|key| assert_eq!(client.call(&["SET", &format!("k{key}"), "v"]), Reply::ok()));
    cluster.nodes[0].signal(libc::SIGKILL);
    cluster.nodes[0].wait();
    let backup = gather(&cluster.nodes[1], "monday");
    assert!(succeeds(&["check", &backup.at("")]).contains("has all its 2 parts"));
    import(&backup, &target);
    assert_eq!(target.connect().call(&["DBSIZE"]).integer(), 200);
}

#[test]
fn the_others_go_on_when_the_node_that_conducts_a_backup_dies() {
    // Of four nodes each has primaries. Of three, the conductor would leave the frozen one out.
    let mut cluster = on_disk(4, &[]);
    let mut client = cluster.nodes[0].connect();
    // The conductor waits for this node, while the other ones have begun.
    cluster.nodes[2].signal(libc::SIGSTOP);
    client.send_raw(&encode(&["CLUSTER", "GRIDKV", "BACKUP", "monday"]));
    until("a part is begun", || (!backups_of(&cluster, 1).is_empty()).then_some(()));
    cluster.nodes[0].signal(libc::SIGKILL);
    cluster.nodes[0].wait();
    cluster.nodes[2].signal(libc::SIGCONT);
    let backup = gather(&cluster.nodes[1], "tuesday");
    assert!(succeeds(&["check", &backup.at("")]).contains("has all its"));
    // A failover may let the first backup end before the kill. Only parts without a manifest must go.
    let is_sealed =
        |n, name: &str| Path::new(&cluster.folder.at(&format!("{n}/data/backups/{name}/manifest"))).exists();
    until("no unfinished part is left", || {
        (1..4).all(|n| backups_of(&cluster, n).iter().all(|name| is_sealed(n, name))).then_some(())
    });
}

#[test]
fn a_backup_follows_a_change_of_the_number_of_copies() {
    let (cluster, target) = (on_disk(2, &["--replicas", "1"]), Node::with_cores(1));
    let (mut client, at) = (cluster.nodes[0].connect(), cluster.nodes[1].resp.to_string());
    (0..200).for_each(|key| assert_eq!(client.call(&["SET", &format!("k{key}"), "v"]), Reply::ok()));
    import(&gather(&cluster.nodes[0], "one"), &target);
    assert_eq!(target.connect().call(&["DBSIZE"]).integer(), 200);
    assert!(succeeds(&["admin", "replicas", "2", "--dry-run", "--node", &at]).contains("2 instead of 1 copies"));
    assert!(succeeds(&["admin", "replicas", "2", "--node", &at]).contains("done: copies are added"));
    assert_eq!(target.connect().call(&["FLUSHALL"]), Reply::ok());
    import(&gather(&cluster.nodes[0], "two"), &target);
    assert_eq!(target.connect().call(&["DBSIZE"]).integer(), 200);
}

#[test]
fn the_leader_makes_backups_by_schedule_and_every_node_keeps_the_last_ones() {
    let cluster = on_disk(3, &["--backup-interval", "1s", "--backups-kept", "2"]);
    let same_two = || {
        let names = backups_of(&cluster, 0);
        (names.len() == 2 && (1..3).all(|n| backups_of(&cluster, n) == names)).then_some(names)
    };
    let first = until("all nodes have the same two backups", same_two);
    until("both are replaced", || same_two().filter(|names| names[0] > first[1]));
    until("one is copied before it is removed", || {
        let (name, folder) = (same_two()?.remove(1), Scratch::new("backup"));
        for n in 0..3 {
            let part = cluster.folder.at(&format!("{n}/data/backups/{name}"));
            Command::new("cp").args(["-r", &part, &folder.at(&n.to_string())]).output().unwrap();
        }
        refused(&["check", &folder.at("")]).output.contains("has all its 3 parts").then_some(())
    });
    for node in &cluster.nodes {
        let started = node.metric("gridkv_last_snapshot_timestamp_seconds");
        assert!(started > 1e9 && node.metric("gridkv_last_backup_timestamp_seconds") >= started);
        assert_eq!(node.metric("gridkv_backup_interval_seconds"), 1.0);
        assert_eq!(node.metric("gridkv_cluster_log_lost_commits_total"), 0.0);
    }
}

#[test]
fn the_libraries_of_all_parts_are_merged_and_a_deleted_one_stays_away() {
    let cluster = on_disk(3, &[]);
    let mut client = cluster.nodes[0].connect();
    for name in ["kept", "gone"] {
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() return 42 end)");
        assert_eq!(client.call(&["FUNCTION", "LOAD", &code]), Reply::bulk(name));
    }
    let earlier = fs::read(cluster.folder.at("0/data/functions")).unwrap();
    assert_eq!(client.call(&["FUNCTION", "DELETE", "gone"]), Reply::ok());
    let backup = gather(&cluster.nodes[1], "b");
    assert_eq!(succeeds(&["check", &backup.at("")]).matches("functions: 1 libraries, whole").count(), 3);
    // The node of this part has missed the last change.
    fs::write(backup.at("0/functions"), earlier).unwrap();

    let new = on_disk(2, &[]);
    let said = succeeds(&["import", &backup.at(""), "--into", &new.nodes[0].resp.to_string()]);
    assert!(said.contains("1 function libraries were imported") && said.ends_with("left out: nothing\n"), "{said}");
    let mut client = new.nodes[1].connect();
    assert_eq!(client.call(&["FCALL", "kept", "0"]), Reply::Integer(42));
    assert!(client.call(&["FCALL", "gone", "0"]).is_error());
}
