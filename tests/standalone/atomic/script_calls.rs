//! The commands that scripts call: which ones they may, their cursors, and what `MONITOR` and `INFO` show of them.

use super::{ACCOUNTS, assert_error, eval, multi, statistic};
use crate::support::redis::RedisServer;
use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::{Cluster, Node, until};

/// The names of all commands and subcommands but the containers, each with its least number of words and its flags.
pub(super) fn commands(client: &mut Client) -> Vec<(String, usize, Vec<String>)> {
    let all = ask(client, "COMMAND");
    let rows = all.elements().iter().flat_map(|row| match row.elements()[9].elements() {
        [] => std::slice::from_ref(row),
        subcommands => subcommands,
    });
    let flags = |row: &[Reply]| row[2].elements().iter().map(text).collect();
    rows.map(Reply::elements).map(|row| (text(&row[0]), row[1].integer().unsigned_abs() as usize, flags(row))).collect()
}

/// Calls a command in a script, with `1` for each argument. Returns whether the script may.
fn may_call(client: &mut Client, name: &str, words: usize) -> bool {
    let script = "local reply = redis.pcall(unpack(ARGV)) return type(reply) == 'table' and reply.err or ''";
    let line = name.split('|').chain(std::iter::repeat("1")).take(words);
    let reply = client.call(&["EVAL", script, "0"].into_iter().chain(line).collect::<Vec<_>>());
    !reply.is_error() && !text(&reply).contains("script")
}

#[test]
fn a_script_may_call_each_command_without_the_flag_noscript() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    let all = commands(client);
    assert!(all.len() > 300);
    for (name, words, flags) in all {
        assert_eq!(may_call(client, &name, words), !flags.contains(&"noscript".into()), "{name}");
    }
}

#[test]
#[ignore = "needs Valkey"]
fn a_script_may_call_the_commands_that_it_may_in_valkey() {
    let program = std::env::var("VALKEY_SERVER").expect("VALKEY_SERVER names the program of Valkey");
    let (node, valkey) = (Node::with_cores(2), RedisServer::of_program(&program, &[]));
    let (ours, theirs) = (&mut node.connect(), &mut valkey.connect());
    assert!(text(&ask(theirs, "INFO server")).contains("valkey_version:9"), "this is no Valkey 9");
    let known = commands(theirs);
    let shared: Vec<_> = commands(ours).into_iter().filter(|ours| known.iter().any(|it| it.0 == ours.0)).collect();
    assert!(shared.len() > 300);
    for (name, words, _) in shared {
        assert_eq!(may_call(ours, &name, words), may_call(theirs, &name, words), "{name}");
    }
}

/// The script writes before it asks, so a try that is not undone would count.
fn assert_questions_are_answered(client: &mut Client, listener: &mut Client) {
    let script = "local n = redis.call('INCR', KEYS[1]) return {n, redis.call('INFO', 'server'):match('redis_version:(%d)'), \
        type(redis.call('SLOWLOG', 'LEN')), redis.call('PUBSUB', 'NUMSUB', 'news'), \
        redis.call('CLUSTER', 'KEYSLOT', 'a')}";
    ask(listener, "SUBSCRIBE news");
    for key in (0..ACCOUNTS).map(|n| format!("count{n}")) {
        let reply = eval(client, script, &[&key]);
        let [count, version, kind, listeners, slot] = reply.elements() else { panic!("{reply:?}") };
        assert_eq!(
            (count.integer(), text(version), text(kind), slot.integer()),
            (1, "8".into(), "number".into(), 15495)
        );
        assert_eq!(listeners.elements(), [Reply::bulk("news"), Reply::Integer(1)]);
    }
    let resp3 = "redis.setresp(3) return redis.call('INFO', 'cpu').verbatim_string.format";
    assert_eq!(eval(client, resp3, &[]), Reply::bulk("txt"));
    assert!(eval(client, "return redis.call('WAIT', 9, 0)", &["a"]).integer() < 9);
}

#[test]
fn a_script_asks_about_its_node_and_changes_its_keys_once() {
    let node = Node::start(&["--cores", "2", "--oversubscribe", "--server-mode=auto"]);
    let client = &mut node.connect();
    assert_questions_are_answered(client, &mut node.connect());

    let hash = text(&client.call(&["SCRIPT", "LOAD", "return redis.call('INFO', 'cpu'):sub(1, 5)"]));
    let asks = format!("EVALSHA {hash} 0");
    let lines: Vec<_> = [asks.clone()].into_iter().chain((0..ACCOUNTS).map(|n| format!("INCR count{n}"))).collect();
    let expected = [vec![Reply::bulk("# CPU")], vec![Reply::Integer(2); ACCOUNTS]].concat();
    assert_eq!(multi(client, &lines).elements(), expected);
    assert_eq!(client.pipeline(&vec![super::words(&asks); 5]), vec![Reply::bulk("# CPU"); 5]);

    assert_error(
        eval(client, "redis.call('DEL', 'count0') for n = 1, 17 do redis.call('INFO', n) end", &[]),
        "16 different",
    );
    assert_eq!(ask(client, "GET count0"), Reply::bulk("2"));
    let replies = multi(client, &["FLUSHALL", "INCR count0", &asks]);
    assert_eq!(replies.elements(), [Reply::ok(), Reply::Integer(1), Reply::bulk("# CPU")]);
}

#[test]
fn a_script_asks_about_the_primary_that_runs_it() {
    let cluster = Cluster::of_three_with(&["--server-mode=auto"]);
    let client = &mut cluster.nodes[0].connect();
    assert_questions_are_answered(client, &mut cluster.nodes[1].connect());
    assert!(text(&eval(client, "return redis.call('CLUSTER', 'INFO')", &["a"])).starts_with("cluster_state:ok"));
    assert_eq!(eval(client, "return redis.call('FLUSHALL')", &["a"]), Reply::ok());
    assert_error(eval(client, "for n = 1, 17 do redis.call('INFO', n) end", &["a"]), "16 different");
    // Nobody has checked the copies, so none is claimed.
    let waits = eval(client, "return {redis.call('WAIT', 1, 0), redis.call('WAITAOF', 0, 1, 0)}", &["a"]);
    assert_eq!(waits.elements(), [Reply::Integer(0), Reply::Array(vec![Reply::Integer(0); 2])]);
}

#[test]
fn a_script_does_not_limit_what_the_other_commands_of_a_transaction_over_several_cores_replace() {
    let node = Node::start(&["--cores", "2", "--oversubscribe", "--maxmemory-clients", "32mb"]);
    let client = &mut node.connect();
    (0..60).for_each(|n| _ = ask(client, &format!("SETRANGE k{n} 1000000 x")));
    let lines: Vec<_> = ["EVAL return(1) 0".into()].into_iter().chain((0..60).map(|n| format!("DEL k{n}"))).collect();
    assert_eq!(multi(client, &lines).elements(), vec![Reply::Integer(1); 61]);
}

#[test]
fn the_flush_of_a_script_is_undone_with_it() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    let fill = "for db = 0, 1 do redis.call('SELECT', db) for n = 1, 600 do redis.call('SADD', n, 'a') end end";
    let sizes = |client: &mut Client| {
        let reply = eval(
            client,
            "local first = redis.call('DBSIZE') redis.call('SELECT', 1) return {first, redis.call('DBSIZE')}",
            &[],
        );
        reply.elements().iter().map(Reply::integer).collect::<Vec<_>>()
    };
    eval(client, fill, &[]);
    assert_error(eval(client, "redis.call('FLUSHALL') local s = 'x' while true do s = s .. s end", &[]), "nothing was");
    assert_eq!((sizes(client), ask(client, "SCARD 600")), (vec![600, 600], Reply::Integer(1)));
    assert_eq!(eval(client, "redis.call('FLUSHDB') return redis.call('SET', 'a', 1)", &[]), Reply::ok());
    assert_eq!(sizes(client), [1, 600]);
    assert_eq!(eval(client, "return redis.call('FLUSHALL')", &[]), Reply::ok());
    assert_eq!(sizes(client), [0, 0]);
    until("the log names the flush", || node.output().contains("FLUSHDB").then_some(()));
}

/// Passes a cursor through all that makes text of a number.
const KEEP: &str = "local n = cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(tonumber(ARGV[1]))))) \
    return tostring(tonumber(n .. ''))";

/// Each element comes once. So many share the bits of a cursor with another one, also among keys with one tag.
fn assert_walks_survive_lua(client: &mut Client) {
    const ELEMENTS: usize = 16_000;
    for names in (0..ELEMENTS).map(|n| format!("{{t}}{n}")).collect::<Vec<_>>().chunks(500) {
        let with = |form: &str| names.iter().map(|name| form.replace('#', name)).collect::<String>();
        let lines = [("MSET", " # 1"), ("HSET h", " # 1"), ("SADD s", " #"), ("ZADD z", " 1 #")];
        lines
            .into_iter()
            .for_each(|(command, form)| assert!(!ask(client, &format!("{command}{}", with(form))).is_error()));
    }
    for command in ["SCAN", "HSCAN h", "SSCAN s", "ZSCAN z"] {
        let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
        while cursor != "0" || found.is_empty() {
            let reply = ask(client, &format!("{command} {cursor} COUNT 100"));
            found.extend(reply.elements()[1].elements().iter().map(text).filter(|name| name.starts_with("{t}")));
            cursor = text(&reply.elements()[0]);
            assert_eq!(client.call(&["EVAL", KEEP, "0", &cursor]), Reply::bulk(&cursor), "{command}");
        }
        let count = found.len();
        found.sort();
        found.dedup();
        assert_eq!([count, found.len()], [ELEMENTS; 2], "{command}");
    }
}

#[test]
fn the_cursors_of_a_node_survive_lua() {
    (1..=2).for_each(|cores| assert_walks_survive_lua(&mut Node::with_cores(cores).connect()));
}

#[test]
fn the_cursors_of_a_cluster_survive_lua() {
    assert_walks_survive_lua(&mut Cluster::of_three().nodes[0].connect());
}

/// The next line of a monitor, from its database on; a client's address is left out.
fn shown(monitor: &mut Client) -> String {
    let line = text(&monitor.receive());
    let (from, command) = line.split_once('[').unwrap().1.split_once("] ").unwrap();
    format!("{} {}", if from.ends_with("lua") { from } else { "client" }, command.replace('"', ""))
}

#[test]
fn a_monitor_sees_the_commands_of_a_script_once_and_behind_its_call() {
    let node = Node::with_cores(2);
    let (client, monitor) = (&mut node.connect(), &mut node.connect());
    // It runs again for the keys of the other core, and again for `LASTSAVE`.
    let script = "for n = 0, 15 do redis.call('GET', 'a' .. n) end redis.call('SELECT', 3) redis.call('LASTSAVE') \
        redis.call('SLOWLOG', 'LEN') redis.pcall('nothing') redis.call('SET', KEYS[1], 0.1)";
    let hash = text(&client.call(&["SCRIPT", "LOAD", script]));
    assert_eq!(ask(monitor, "MONITOR"), Reply::ok());
    let calls = ["a0", "a1", "a2"].map(|key| format!("EVALSHA {hash} 1 {key}"));
    client.pipeline(&calls.each_ref().map(|line| super::words(line)));
    for (n, call) in calls.iter().enumerate() {
        let mut expected = vec![format!("client {call}")];
        expected.extend((0..16).map(|n| format!("0 lua GET a{n}")));
        expected.extend(["3 lua SELECT 3".into(), "3 lua LASTSAVE".into(), format!("3 lua SET a{n} 0.1")]);
        assert_eq!(expected.iter().map(|_| shown(monitor)).collect::<Vec<_>>(), expected);
    }
}

#[test]
fn in_a_cluster_the_node_of_the_client_shows_the_commands_of_a_script_or_else_the_primary() {
    let cluster = Cluster::with_cores([2; 3], &[]);
    let monitor_of = |n: usize| {
        let mut monitor = cluster.nodes[n].connect();
        assert_eq!(ask(&mut monitor, "MONITOR"), Reply::ok());
        monitor
    };
    let lines_of = |n: usize, monitor: &mut Client| {
        ask(&mut cluster.nodes[n].connect(), "ECHO end");
        let lines = std::iter::repeat_with(|| shown(monitor)).take_while(|line| line != "client ECHO end");
        Vec::from_iter(lines.filter(|line| line.starts_with("0 lua")))
    };
    let run = |n: usize, keys: &[&str]| {
        eval(&mut cluster.nodes[n].connect(), "for _, key in ipairs(KEYS) do redis.call('INCR', key) end", keys);
        Vec::from_iter(keys.iter().map(|key| format!("0 lua INCR {key}")))
    };
    let primary = cluster.sequencer();
    let (other, mut at_primary) = ((primary + 1) % 3, monitor_of(primary));
    let expected = run(other, &["a"]);
    assert_eq!(until("the line", || Some(lines_of(primary, &mut at_primary)).filter(|it| !it.is_empty())), expected);

    let mut at_other = monitor_of(other);
    for keys in [&["a"][..], &["a", "b", "c", "d", "e", "f"]] {
        let expected = run(other, keys);
        assert_eq!(until("the lines", || Some(lines_of(other, &mut at_other)).filter(|it| !it.is_empty())), expected);
    }
    assert_eq!(lines_of(primary, &mut at_primary), [""; 0]);
}

#[test]
fn errorstats_counts_the_codes_of_scripts_up_to_a_limit() {
    let node = Node::with_cores(2);
    let client = &mut node.connect();
    let fail = |client: &mut Client, error: &[u8]| {
        assert!(client.call(&[&b"EVAL"[..], b"return {err = ARGV[1]}", b"0", error]).is_error());
    };
    ["MINE a", "MINE b", "A:B#C d", "word", &format!("{} e", "X".repeat(31))]
        .into_iter()
        .for_each(|error| fail(client, error.as_bytes()));
    let hash = text(&client.call(&["SCRIPT", "LOAD", "error({err = 'MINE c'})"]));
    multi(client, &[format!("EVALSHA {hash} 0")]);
    let counts = ["errorstat_MINE", "errorstat_A_B_C", "errorstat_ERR"];
    let count_of = |client: &mut Client, name: &str| {
        let page = text(&ask(client, "INFO errorstats"));
        page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(":count=")?.parse::<u64>().ok())
    };
    assert_eq!(counts.map(|name| count_of(client, name)), [3, 1, 2].map(Some));

    ask(client, "CONFIG RESETSTAT");
    (0..200).chain([0]).for_each(|n| fail(client, format!("E{n} a").as_bytes()));
    let counts =
        ["errorstat_MINE", "errorstat_E0", "errorstat_E127", "errorstat_E128", "errorstat_ERRORSTATS_OVERFLOW"];
    assert_eq!(counts.map(|name| count_of(client, name)), [None, Some(2), Some(1), None, Some(72)]);
    assert_eq!(statistic(client, "total_error_replies"), 201);

    ask(client, "CONFIG RESETSTAT");
    client.send_raw(&encode(&["CLIENT", "REPLY", "SKIP"]));
    client.send_raw(&encode(&["EVAL", "return {err = '\\255 a'}", "0"]));
    assert_eq!(ask(client, "INFO errorstats").bytes(), b"# Errorstats\r\nerrorstat_\xff:count=1\r\n");
}
