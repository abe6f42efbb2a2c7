//! On a node that is alone, a pipeline keeps its order, and nobody comes between the plain commands of a packet.

use std::io::Write;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use super::{ACCOUNTS, assert_error, statistic, words};
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Node, Scratch, until};

fn start(flags: &[&str]) -> Node {
    Node::start(&[&["--cores", "4", "--oversubscribe", "--together-learning=false"], flags].concat())
}

/// The commands of a line for each number, which `#` stands for.
fn for_each(count: usize, line: &str) -> Vec<Vec<Vec<u8>>> {
    (0..count).flat_map(|n| line.split(';').map(move |it| words(&it.replace('#', &n.to_string())))).collect()
}

fn number(reply: &Reply) -> i64 {
    match reply {
        Reply::Null => 0,
        Reply::Array(replies) => number(&replies[0]),
        Reply::Bulk(_) => text(reply).parse().unwrap(),
        reply => reply.integer(),
    }
}

/// Each client sends its line for all counters as one packet, again and again, and must find them equal.
fn assert_equal_counters(node: &Node, lines: &[&str]) {
    std::thread::scope(|threads| {
        for line in lines {
            let (mut client, commands) = (node.connect(), for_each(ACCOUNTS, line));
            threads.spawn(move || {
                for _ in 0..200 {
                    let replies = client.pipeline(&commands);
                    let found =
                        Vec::from_iter(replies.chunks(commands.len() / ACCOUNTS).flat_map(<[_]>::last).map(number));
                    assert!(found.iter().all(|count| *count == found[0]), "{line}: {found:?}");
                }
            });
        }
    });
}

const MIXED: [&str; 5] = ["INCR n#", "PING;INCR n#", "GET n#", "MULTI;INCR n#;EXEC", "MSET a# 1 b# 2;MGET n# a#"];

#[test]
fn nobody_comes_between_the_commands_of_a_packet() {
    let node = start(&[]);
    assert_equal_counters(&node, &MIXED);
    assert_eq!(statistic(&mut node.connect(), "holds"), 0);
}

#[test]
fn nobody_does_on_disk_or_with_a_limit_of_memory() {
    for backend in ["file", "tiered"] {
        let dir = Scratch::new("runs");
        assert_equal_counters(&start(&["--backend", backend, "--dir", dir.path(), "--maxmemory", "8mb"]), &MIXED);
    }
}

#[test]
fn nor_does_a_script_that_locks_the_same_keys() {
    let node = start(&[]);
    let script = format!("for\tn=0,{}\tdo\tredis.call('INCR','n'..n)\tend\treturn\t0", ACCOUNTS - 1);
    assert_equal_counters(&node, &["INCR n#", "GET n#", &format!("EVAL {script} 0")]);
}

#[test]
fn nor_does_a_transaction_that_locks_all_keys() {
    let (node, locking) = (start(&[]), "MULTI;GET none;DBSIZE;EXEC");
    assert_equal_counters(&node, &["INCR n#", "GET n#", locking]);
    assert_equal_counters(&node, &["INCR n#", "INCR n#;GET n#", locking]);
}

#[test]
fn a_command_that_fails_undoes_no_neighbour() {
    let node = start(&["--maxmemory", "8mb"]);
    let client = &mut node.connect();
    assert_eq!(ask(client, "ACL SETUSER app on nopass +@all ~k*"), Reply::ok());
    assert_eq!(ask(client, "AUTH app any"), Reply::ok());
    let replies = client.pipeline(&for_each(ACCOUNTS, "SET k# 1;LPUSH k# x;SET other# 1;NOSUCH;GET;INCR k#"));
    for replies in replies.chunks(6) {
        let errors = ["WRONGTYPE", "NOPERM", "unknown command", "wrong number"];
        replies[1..].iter().zip(errors).for_each(|(reply, part)| assert_error(reply.clone(), part));
        assert_eq!([&replies[0], &replies[5]], [&Reply::ok(), &Reply::Integer(2)]);
    }
    let mut refused = 0;
    for round in 0..2000 {
        let replies = client.pipeline(&for_each(3, &format!("SET k{round}:# {};EXISTS k{round}:#", "v".repeat(4000))));
        for pair in replies.chunks(2) {
            assert_eq!(pair[1], Reply::Integer((pair[0] == Reply::ok()).into()));
            refused += usize::from(matches!(&pair[0], Reply::Error(text) if text.starts_with("OOM")));
        }
    }
    assert!(refused > 1000, "{refused}");
}

/// The cores refuse the rest of such a run, and the session sends it again.
#[test]
fn long_replies_end_a_run_early_and_each_command_runs_once_and_in_its_order() {
    let (node, long) = (start(&[]), "v".repeat(600_000));
    let client = &mut node.connect();
    (0..ACCOUNTS).for_each(|n| assert_eq!(client.call(&["SET", &format!("long{n}"), &long]), Reply::ok()));
    let line = "INCR count;GET long#;MULTI;APPEND long# x;INCR count;EXEC;GET long#";
    for (n, replies) in (0..).zip(client.pipeline(&for_each(ACCOUNTS, line)).chunks(7)) {
        assert_eq!(replies[0], Reply::Integer(2 * n + 1));
        assert_eq!(replies[5].elements(), [600_001, 2 * n + 2].map(Reply::Integer));
        assert_eq!([1, 6].map(|at| replies[at].bytes().len()), [600_000, 600_001]);
    }
    let counts = text(&ask(client, "INFO commandstats"));
    for (name, calls) in [("incr", 2), ("get", 2), ("append", 1), ("multi", 1), ("exec", 1)] {
        assert!(counts.contains(&format!("cmdstat_{name}:calls={},", calls * ACCOUNTS)), "{name}: {counts}");
    }
}

#[test]
fn a_refused_transaction_counts_once_however_often_its_run_is_repeated() {
    let node = start(&[]);
    let client = &mut node.connect();
    assert_eq!(client.call(&["SET", "long", &"v".repeat(1_100_000)]), Reply::ok());
    client.pipeline(&[for_each(8, "GET long;INCR n#"), for_each(1, "MULTI;GET;EXEC")].concat());
    let counts = text(&ask(client, "INFO errorstats"));
    assert!(counts.lines().any(|line| line == "errorstat_EXECABORT:count=1"), "{counts}");
}

#[test]
fn either_name_of_the_setting_takes_a_stored_order_back() {
    let dir = Scratch::new("runs-setting");
    let flags = ["--dir", dir.path(), "--backend", "file", "--shards", "32", "--peer-listen", "127.0.0.1:0"];
    for name in ["pipeline-order", "pipeline_order"] {
        let mut node = start(&flags);
        let client = &mut node.connect();
        assert_eq!(ask(client, "CONFIG GET pipeline-order").elements()[1], Reply::bulk("auto"));
        for line in ["CONFIG SET pipeline-order off", &format!("CLUSTER GRIDKV UNSET {name}")] {
            assert_eq!(ask(client, line), Reply::ok());
        }
        assert_eq!(ask(client, "CONFIG GET pipeline-order").elements()[1], Reply::bulk("auto"));
        node.signal(libc::SIGTERM);
        assert!(node.wait().success());
    }
}

#[test]
fn a_retired_setting_is_refused_with_its_upgrade_step() {
    let flag = crate::support::refused(&["--split-commands=no"]).output;
    assert!(flag.contains("Removed names"), "{flag}");
    let node = start(&["--peer-listen", "127.0.0.1:0"]);
    for line in ["CONFIG SET ordered-pipelines no", "CONFIG GET Split-Commands", "CLUSTER GRIDKV UNSET split_commands"]
    {
        let refusal = text(&ask(&mut node.connect(), line));
        assert!(
            refusal.starts_with("ERR") && refusal.contains("\"Removed names\" in CHANGELOG.md"),
            "{line}: {refusal}"
        );
    }
}

/// A release before `pipeline_order` has stored only the retired name.
#[test]
fn a_stored_retired_setting_holds_until_a_flag_overrules_it() {
    let dir = Scratch::new("runs-retired");
    let flags = ["--dir", dir.path(), "--backend", "file", "--shards", "32", "--peer-listen", "none"];
    let order = |more: &[&str]| {
        let mut node = start(&[&flags, more].concat());
        let order = text(&ask(&mut node.connect(), "CONFIG GET pipeline-order").elements()[1]);
        node.signal(libc::SIGTERM);
        assert!(node.wait().success());
        order
    };
    assert_eq!(order(&[]), "auto");
    let json = r#"[1,{"head":0,"all":{"users":{},"settings":{"ordered-pipelines":"no"},"functions":[]}}]"#;
    let sum = xxhash_rust::xxh3::xxh3_64(json.as_bytes());
    std::fs::write(dir.join("data/users-and-settings"), format!("{sum:016x}{json}")).unwrap();
    assert_eq!(order(&[]), "off");
    assert_eq!(order(&["--pipeline-order", "auto"]), "auto");
    assert_eq!(order(&[]), "auto");
}

#[test]
fn the_commands_behind_a_long_reply_have_no_gap() {
    let node = start(&[]);
    let client = &mut node.connect();
    assert_eq!(client.call(&["SET", "long", &"v".repeat(1_100_000)]), Reply::ok());
    let commands = [vec![words("GET long")], for_each(ACCOUNTS, "GET n#")].concat();
    std::thread::scope(|threads| {
        let counting = threads.spawn(|| assert_equal_counters(&node, &["INCR n#"; 2]));
        while !counting.is_finished() {
            let replies = client.pipeline(&commands);
            assert!(replies[1..].iter().all(|reply| *reply == replies[1]), "{:?}", &replies[1..]);
        }
    });
}

/// The first try tracks the key, and ends that with its write. Then it is refused, because of its long reply.
#[test]
fn a_read_that_is_repeated_is_still_tracked() {
    let node = start(&[]);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    ["HELLO 3", "CLIENT TRACKING on OPTIN"].into_iter().for_each(|line| assert!(!ask(client, line).is_error()));
    for n in 0..8 {
        assert_eq!(other.call(&["SET", &format!("k{n}"), &"v".repeat(1_100_000)]), Reply::ok());
        let line = format!("CLIENT CACHING yes;GET k{n};SET k{n} new;EXISTS a b c d");
        client.send_raw(&for_each(1, &line).iter().flat_map(|it| encode(it)).collect::<Vec<_>>());
        while !matches!(client.receive(), Reply::Bulk(_)) {}
        client.send_raw(&encode(&["ECHO", "end"]));
        let rest = std::iter::repeat_with(|| client.receive()).take_while(|reply| *reply != Reply::bulk("end"));
        assert!(rest.filter(|reply| matches!(reply, Reply::Push(_))).count() > 0, "k{n} stays in the cache");
    }
}

#[test]
fn a_subscriber_hears_of_the_commands_of_each_connection_in_their_order() {
    let node = start(&["--notify-keyspace-events", "E$"]);
    let mut subscribers = [0; 2].map(|_| node.connect());
    subscribers.iter_mut().for_each(|it| _ = ask(it, "SUBSCRIBE __keyevent@0__:set"));
    let name = |own, round, n| format!("{own}:{round}:{n}");
    let command = |name: String, is_message| match is_message {
        true => words(&format!("PUBLISH __keyevent@0__:set {name}")),
        false => words(&format!("SET {name} v")),
    };
    std::thread::scope(|threads| {
        for (own, mut client) in (0..3).map(|own| (own, node.connect())) {
            let packet = move |round| Vec::from_iter((0..20).map(|n| command(name(own, round, n), n == round % 40)));
            threads.spawn(move || (0..100).for_each(|round| _ = client.pipeline(&packet(round))));
        }
    });
    for subscriber in &mut subscribers {
        let mut counts = [0; 3];
        for _ in 0..3 * 100 * 20 {
            let heard = text(&subscriber.receive().elements()[2]);
            let own: usize = heard[..1].parse().unwrap();
            assert_eq!(heard, name(own, counts[own] / 20, counts[own] % 20));
            counts[own] += 1;
        }
    }
}

/// Counts on all its keys in turn until the node is gone. The second half of a packet has a script before it.
fn count_on(mut client: Client, own: usize, acknowledged: &AtomicU64) -> Option<()> {
    let mut commands = for_each(ACCOUNTS, &format!("INCR {own}:#"));
    commands.insert(ACCOUNTS / 2, words("EVAL return 0"));
    let packet = commands.iter().flat_map(|it| encode(it)).collect::<Vec<_>>().repeat(8);
    loop {
        client.socket().write_all(&packet).ok()?;
        for _ in 0..8 {
            let replies: Option<Vec<_>> = commands.iter().map(|_| client.try_receive()).collect();
            acknowledged.store(replies?.last()?.integer() as u64, SeqCst);
        }
    }
}

#[test]
fn a_kill_leaves_a_prefix_of_each_pipeline() {
    let (dir, acknowledged) = (Scratch::new("runs-killed"), <[AtomicU64; 4]>::default());
    for _ in 0..8 {
        let node = start(&["--backend", "file", "--dir", dir.path()]);
        for (own, acknowledged) in acknowledged.iter().enumerate() {
            let client = &mut node.connect();
            let counts =
                Vec::from_iter(client.pipeline(&for_each(ACCOUNTS, &format!("GET {own}:#"))).iter().map(number));
            let least = counts[ACCOUNTS - 1];
            assert!(counts.is_sorted_by(|a, b| a >= b) && counts[0] - least <= 1, "{counts:?}");
            assert!(least as u64 >= acknowledged.swap(0, SeqCst), "{counts:?}");
            client.pipeline(&for_each(ACCOUNTS, &format!("DEL {own}:#")));
        }
        std::thread::scope(|threads| {
            let node = node;
            for (own, count) in acknowledged.iter().enumerate() {
                let client = node.connect();
                threads.spawn(move || count_on(client, own, count));
            }
            until("all have counted", || acknowledged.iter().all(|it| it.load(SeqCst) > 20).then_some(()));
            node.signal(libc::SIGKILL);
        });
    }
}

#[test]
fn a_pipeline_of_a_million_commands_takes_little_memory_and_lets_others_in() {
    let node = start(&["--maxmemory-clients", "16mb"]);
    let (client, other) = (&mut node.connect(), &mut node.connect());
    let value = "v".repeat(200);
    let packet: Vec<u8> = for_each(1000, &format!("SET k# {value};GET k#")).iter().flat_map(|it| encode(it)).collect();
    let (before, mut socket) = (node.peak_memory(), client.socket().try_clone().unwrap());
    std::thread::scope(|threads| {
        threads.spawn(move || (0..500).for_each(|_| socket.write_all(&packet).unwrap()));
        for count in 1..=500 {
            (0..1000)
                .for_each(|_| assert_eq!([client.receive(), client.receive()], [Reply::ok(), Reply::bulk(&value)]));
            assert_eq!(ask(other, "INCR other"), Reply::Integer(count));
        }
    });
    // The requests have 125 MB, and so do the replies.
    assert!(node.peak_memory() < before + (48 << 20), "{before} bytes at first, then {}", node.peak_memory());
}

fn core_of(client: &mut Client) -> String {
    text(&ask(client, "CLIENT INFO")).split_whitespace().find(|it| it.starts_with("core=")).unwrap().into()
}

/// Each reply is refused after some megabytes. Commands that a write follows cannot be left for a later run, if the
/// packet is short enough to be read at once.
#[test]
fn refused_replies_have_one_bound_for_their_whole_run() {
    // This seed gives the two tags different cores. A core that has all keys of a packet needs no run.
    let node = start(&["--maxmemory-clients", "16mb", "--hash-seed", "1"]);
    let mut client = node.connect();
    client.call(&["HSET", "{b}h", "f", &"v".repeat(1 << 20)]);
    let mut commands = vec![words(&format!("HMGET {{b}}h{}", " f".repeat(14))); 120];
    commands.extend(["INCR {b}n", "INCR {c}n"].map(words));
    assert!(commands.iter().map(|words| encode(words).len()).sum::<usize>() <= 16 << 10);
    let replies = client.pipeline(&commands);
    assert_error(replies[0].clone(), "OOM");
    assert_error(replies[119].clone(), "without MULTI and alone");
    assert_eq!(replies[120..], [Reply::Integer(1), Reply::Integer(1)]);
}

/// The first core gets short scripts and runs in turn, and then a script that runs until it is killed.
#[test]
fn a_long_script_behind_short_ones_holds_no_log_of_another_core() {
    for fsync in ["never", "always"] {
        let dir = Scratch::new("runs-scripts");
        let flags = ["--backend", "file", "--dir", dir.path(), "--fsync", fsync, "--script-time-limit", "10m"];
        let node = start(&[&flags[..], &["--pin-connections", "--peer-listen", "127.0.0.1:0"]].concat());
        let mut clients = Vec::from_iter((0..12).map(|_| node.connect()));
        clients.retain_mut(|client| core_of(client) != "core=0");
        let (mut busy, mut other) = (clients.pop().unwrap(), clients.pop().unwrap());
        let is_over = &AtomicBool::new(false);
        std::thread::scope(|threads| {
            for mut client in clients {
                threads.spawn(move || {
                    while !is_over.load(SeqCst) {
                        client.pipeline(&["INCR {b}n", "INCR {c}n", "INCR {d}n", "INCR {a}n"].map(words));
                    }
                });
            }
            let rounds = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
                for _ in 0..20 {
                    (0..5).for_each(|_| _ = busy.call(&["EVAL", "return 0", "1", "{b}"]));
                    busy.send_raw(&encode(&["EVAL", "while true do end", "1", "{b}"]));
                    for _ in 0..20 {
                        let replies = other.pipeline(&["INCR {c}m", "INCR {d}m", "INCR {a}m"].map(words));
                        assert!(replies.iter().all(|reply| *reply == replies[0]), "{replies:?}");
                    }
                    until("the script is killed", || (ask(&mut other, "SCRIPT KILL") == Reply::ok()).then_some(()));
                    assert_error(busy.receive(), "ERR Script killed");
                }
            }));
            is_over.store(true, SeqCst);
            rounds.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        });
    }
}

#[test]
fn scripts_on_all_cores_starve_no_run_on_disk() {
    let dir = Scratch::new("runs-among-scripts");
    let node = start(&["--backend", "file", "--dir", dir.path()]);
    let script = "EVAL for\tn=0,2000\tdo\tend\treturn\t0 1 s#";
    assert_equal_counters(&node, &["INCR n#", "GET n#", script, script, script]);
}

/// The script runs until it is killed. Keys with the tag `b` are on the first core, and the others are not.
#[test]
fn a_script_that_keeps_a_core_delays_no_run_of_the_other_cores() {
    for backend in ["memory", "file"] {
        let dir = Scratch::new("runs-script");
        let flags = ["--backend", backend, "--dir", dir.path(), "--script-time-limit", "10m", "--pin-connections"];
        let node = start(&[&flags[..], &["--peer-listen", "127.0.0.1:0"]].concat());
        let mut clients = Vec::from_iter((0..8).map(|_| node.connect()));
        clients.retain_mut(|client| core_of(client) != "core=0");
        let mut busy = clients.pop().unwrap();
        busy.send_raw(&encode(&["EVAL", "while true do end", "1", "{b}"]));
        let mut stuck = clients.pop().unwrap();
        stuck.socket().set_read_timeout(Some(std::time::Duration::from_millis(300))).unwrap();
        until("the script has its core", || {
            stuck.send_raw(&[encode(&["INCR", "{b}n"]), encode(&["INCR", "{c}n"])].concat());
            let is_stuck = stuck.socket().peek(&mut [0]).is_err();
            is_stuck.then_some(()).or_else(|| (stuck.receive(), stuck.receive(), None).2)
        });
        for client in &mut clients {
            let replies = client.pipeline(&for_each(20, "INCR {c}#;INCR {d}#;INCR {a}#"));
            assert!(replies.iter().all(|reply| *reply == replies[0] && !reply.is_error()), "{replies:?}");
        }
    }
}
