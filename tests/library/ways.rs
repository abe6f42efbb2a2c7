//! A command does the same whichever way it comes, and wherever it runs.
//!
//! The same commands go each way into each kind of deployment. All that a user can see of them must equal what one core
//! shows for commands that come alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::resp::{Client, Reply, ask, encode, text};
use crate::support::until;
use gridkv::{Builder, CommandReply, Config, GridKv};

/// Each has a name of its own. Keys with the tag share a shard; the others lie on several cores and nodes.
const COMMANDS: [&str; 15] = [
    "SET a 1",
    "GET a",
    "INCR b",
    "LPUSH a not-a-list",
    "RPUSH {t}list 2 1",
    "SORT {t}list STORE {t}sorted",
    "RENAME {t}sorted {t}moved",
    "BLPOP {t}moved 1",
    "HSET c field value",
    "EXPIRE c 1000",
    "MSET {t}x 1 {t}y 2",
    "MGET a b d e f g",
    "PUBLISH news text",
    "ECHO text",
    "APPEND secret text",
];
/// A cluster refuses these, or runs them on the keys of one node.
const ON_ONE_NODE: [&str; 6] =
    ["DBSIZE", "KEYS a", "EXISTS a d e f g", "SUNIONSTORE d e f g a", "MSETNX d 1 e 2 f 3 g 4", "UNLINK d e f g"];
const KEYS: [&str; 9] = ["a", "b", "c", "{t}list", "{t}sorted", "{t}moved", "{t}x", "{t}y", "secret"];
/// The user may use all keys but `secret`.
const USER: &str = "ACL SETUSER ann on nopass +@all &* ~? ~{t}*";
const CALL: &str = "return redis.pcall(unpack(ARGV))";

#[derive(Clone, Copy, Debug, PartialEq)]
enum Way {
    Alone,
    Pipeline,
    Multi,
    /// A transaction that also names keys of all cores.
    WideMulti,
    Script,
    ScriptInMulti,
    Crate,
    CrateTransaction,
}

/// For each aspect and command, what was seen.
type Seen = BTreeMap<(&'static str, String), String>;

fn builder(cores: usize) -> Builder {
    let config = Config { oversubscribe: true, http: None, ..Config::default() };
    let builder = Builder::from_config(config).cores(&cores.to_string()).unwrap().shards(32).unwrap();
    builder.listen("127.0.0.1:0".parse().unwrap())
}

fn connect(node: &GridKv) -> Client {
    Client::connect(node.resp_addr().expect("it listens"))
}

fn name_of(line: &str) -> String {
    line.split(' ').next().unwrap().to_lowercase()
}

/// A reply as all ways can show it: of an error only its code, and of a refusal only that it is one.
fn shown(reply: &Reply) -> String {
    match reply {
        Reply::Error(text) if text.contains("permissions") => "refused".to_owned(),
        Reply::Error(text) => text.split(' ').next().unwrap().to_owned(),
        Reply::Array(items) => format!("{:?}", items.iter().map(shown).collect::<Vec<_>>()),
        other => format!("{other:?}"),
    }
}

fn as_reply(reply: Result<CommandReply, gridkv::Error>) -> Reply {
    match reply {
        Ok(CommandReply::Nil) => Reply::Null,
        Ok(CommandReply::Status(word)) => Reply::Simple(word),
        Ok(CommandReply::Integer(number)) => Reply::Integer(number),
        Ok(CommandReply::Value(value)) => Reply::bulk(value),
        Ok(CommandReply::List(items)) => Reply::Array(items.into_iter().map(Ok).map(as_reply).collect()),
        Err(gridkv::Error::WrongType) => Reply::Error("WRONGTYPE".into()),
        Err(error) => Reply::Error(error.to_string()),
    }
}

/// The reply to the last of these commands in a transaction, or its refusal.
fn in_multi(client: &mut Client, commands: &[&[&str]]) -> Reply {
    ask(client, "MULTI");
    let queued = commands.iter().map(|words| client.call(words)).last().unwrap();
    match ask(client, "EXEC") {
        Reply::Array(mut replies) => replies.pop().unwrap(),
        _ if queued.is_error() => queued,
        refusal => refusal,
    }
}

fn send(way: Way, node: &GridKv, lines: &[&str]) -> Vec<Reply> {
    let client = &mut connect(node);
    assert_eq!(ask(client, "AUTH ann any"), Reply::ok());
    if way == Way::Pipeline {
        return client.pipeline(&lines.iter().map(|it| it.split(' ').map(Vec::from).collect()).collect::<Vec<_>>());
    }
    let each = |line: &&str| {
        let words: Vec<&str> = line.split(' ').collect();
        let script = [&["EVAL", CALL, "0"], &words[..]].concat();
        match way {
            Way::Alone | Way::Pipeline => client.call(&words),
            Way::Multi => in_multi(client, &[&words]),
            Way::WideMulti => in_multi(client, &[&["TOUCH", "h", "i", "j", "k", "l", "m", "n", "o"], &words]),
            Way::Script => client.call(&script),
            Way::ScriptInMulti => in_multi(client, &[&script]),
            Way::Crate => as_reply(node.command(words[0]).args(&words[1..]).wait()),
            Way::CrateTransaction => {
                let mut transaction = node.transaction();
                let queued = transaction.command(words);
                as_reply(transaction.commit().wait().and_then(|replies| replies.get(queued)))
            }
        }
    };
    lines.iter().map(each).collect()
}

/// The events of each key, up to one that is caused here.
fn events(listener: &mut Client, writer: &mut Client) -> BTreeMap<String, Vec<String>> {
    let (mut events, mut open) = (BTreeMap::<String, Vec<String>>::new(), BTreeSet::from(KEYS));
    for key in KEYS {
        assert_eq!(ask(writer, &format!("SETEX {key} 1000 last")), Reply::ok());
        assert_eq!(ask(writer, &format!("PERSIST {key}")), Reply::Integer(1));
    }
    while !open.is_empty() {
        let message = listener.receive();
        let (channel, event) = (text(&message.elements()[2]), text(&message.elements()[3]));
        let key = channel.split_once(':').unwrap().1;
        if event == "persist" {
            open.remove(key);
        }
        events.entry(key.to_owned()).or_default().push(event);
    }
    events
}

fn observe(way: Way, nodes: &[GridKv]) -> Seen {
    let mut admins: Vec<Client> = nodes.iter().map(connect).collect();
    let setup = [
        "FLUSHALL",
        USER,
        "CONFIG SET notify-keyspace-events KA slowlog-log-slower-than 0",
        "ACL LOG RESET",
        "SLOWLOG RESET",
    ];
    for line in setup.into_iter().chain(["CONFIG RESETSTAT"]) {
        admins.iter_mut().for_each(|admin| assert_eq!(ask(admin, line), Reply::ok(), "{line}"));
    }
    let mut listener = connect(&nodes[0]);
    ask(&mut listener, "PSUBSCRIBE __keyspace@0__:*");
    // An application has no user, and no connection.
    let is_crate = matches!(way, Way::Crate | Way::CrateTransaction);
    let applies = |line: &&str| !is_crate || !line.contains("secret") && !line.starts_with("ECHO");
    let lines = COMMANDS.into_iter().chain(ON_ONE_NODE.into_iter().filter(|_| nodes.len() == 1));
    let lines: Vec<&str> = lines.filter(applies).collect();
    let replies = send(way, &nodes[0], &lines);

    let mut of_all = |line: &str| admins.iter_mut().map(|admin| ask(admin, line)).collect::<Vec<_>>();
    let (slow, refused, statistics) = (of_all("SLOWLOG GET 128"), of_all("ACL LOG"), of_all("INFO commandstats"));
    let (errors, mut seen) = (of_all("INFO errorstats"), Seen::new());
    for (line, reply) in lines.iter().zip(&replies) {
        let name = name_of(line);
        let mut note = |aspect, what: String| seen.insert((aspect, name.clone()), what);
        note("reply", shown(reply));
        let words = |entry: &Reply| entry.elements()[3].elements().iter().map(text).collect::<Vec<_>>().join(" ");
        let logged = slow.iter().flat_map(Reply::elements).map(words).filter(|words| name_of(words) == name);
        note("SLOWLOG", logged.collect::<Vec<_>>().join("; ").to_lowercase());
        let names_key = |entry: &&Reply| line.split(' ').any(|word| entry.elements()[7] == Reply::bulk(word));
        note("ACL LOG", refused.iter().flat_map(Reply::elements).filter(names_key).count().to_string());
        let count = |field: &str| -> u64 {
            let of_page = |page: &Reply| {
                let page = text(page);
                let figures = page.lines().find_map(|it| it.strip_prefix(&format!("cmdstat_{name}:")))?;
                figures.split(',').find_map(|it| it.strip_prefix(field)?.strip_prefix('=')?.parse::<u64>().ok())
            };
            statistics.iter().filter_map(of_page).sum()
        };
        note("commandstats", format!("{:?}", ["calls", "rejected_calls", "failed_calls"].map(count)));
    }
    let wrong_types =
        |page: &Reply| text(page).split_once("errorstat_WRONGTYPE:count=")?.1.lines().next()?.parse::<usize>().ok();
    let expected = replies.iter().filter(|reply| shown(reply) == "WRONGTYPE").count();
    assert_eq!(errors.iter().filter_map(wrong_types).sum::<usize>(), expected, "errorstats, {way:?}");
    let events = events(&mut listener, &mut admins[0]);
    seen.extend(events.into_iter().map(|(key, events)| (("events", key), events.join(" "))));
    seen
}

#[test]
fn every_way_shows_the_same_replies_refusals_logs_counts_and_events() {
    let one_core = vec![builder(1).start().unwrap()];
    let wanted = observe(Way::Alone, &one_core);
    let of = |aspect, name: &str| wanted[&(aspect, name.to_owned())].as_str();
    assert_eq!([of("reply", "append"), of("ACL LOG", "append"), of("SLOWLOG", "incr")], ["refused", "1", "incr b"]);
    assert_eq!([of("commandstats", "lpush"), of("events", "c")], ["[1, 0, 1]", "hset expire set expire persist"]);

    let deployments = [
        ("one core", one_core),
        ("four cores", vec![builder(4).start().unwrap()]),
        ("cluster", super::embedded_cluster::three()),
    ];
    let (mut found, mut details) = (BTreeMap::<String, Vec<String>>::new(), String::new());
    for (deployment, nodes) in &deployments {
        use Way::*;
        // A cluster has no transaction over several shards.
        let exists = |way: &Way| *way != WideMulti || nodes.len() == 1;
        for way in [Alone, Pipeline, Multi, WideMulti, Script, ScriptInMulti, Crate, CrateTransaction]
            .into_iter()
            .filter(exists)
        {
            for (what, seen) in observe(way, nodes).into_iter().filter(|(what, seen)| *seen != wanted[what]) {
                let place = format!("{}, {deployment}, {way:?}", what.0);
                details += &format!("{place}: {} shows {seen}, not {}\n", what.1, wanted[&what]);
                found.entry(place).or_default().push(what.1);
            }
        }
    }
    let found: Vec<String> = found.iter().map(|(place, names)| format!("{place}: {}", names.join(" "))).collect();
    assert!(found.is_empty(), "{details}\nthe differences are:\n{}", found.join("\n"));
}

fn calls(client: &mut Client, name: &str) -> String {
    let page = text(&ask(client, "INFO commandstats"));
    let figures = page.split_once(&format!("cmdstat_{name}:")).map_or("", |(_, rest)| rest);
    figures.split(',').next().unwrap().to_owned()
}

/// A script that uses a key of another core, or asks for `INFO`, is undone and runs again.
#[test]
fn the_commands_of_a_script_that_runs_twice_are_accounted_once() {
    let node = builder(4).start().unwrap();
    let client = &mut connect(&node);
    let script = "for n = 1, 16 do redis.call('INCR', 'k' .. n) end redis.call('INFO') return redis.call('GET', 'k16')";
    assert_eq!(
        in_multi(client, &[&["STRLEN", "k1"], &["EVAL", "redis.call('INFO') return 1", "0"]]),
        Reply::Integer(1)
    );
    assert_eq!(client.call(&["EVAL", script, "1", "k1"]), Reply::bulk("1"));
    let counts = ["incr", "get", "strlen", "eval", "exec"].map(|name| calls(client, name));
    assert_eq!(counts, ["calls=16", "calls=1", "calls=1", "calls=2", "calls=1"]);

    let passes_on = "local failed = redis.pcall('LPUSH', 'k1', 1) redis.call('INFO') return failed";
    assert!(client.call(&["EVAL", passes_on, "0"]).is_error());
    assert!(text(&ask(client, "INFO errorstats")).contains("errorstat_WRONGTYPE:count=1\r"));
}

#[test]
fn the_logs_name_the_client_of_a_script_and_of_a_command_on_any_core() {
    let node = builder(4).start().unwrap();
    let (admin, client) = (&mut connect(&node), &mut connect(&node));
    for line in [USER, "CONFIG SET slowlog-log-slower-than 0"] {
        assert_eq!(ask(admin, line), Reply::ok());
    }
    for line in ["AUTH ann any", "CLIENT SETNAME worker"] {
        assert_eq!(ask(client, line), Reply::ok());
    }
    ask(admin, "SLOWLOG RESET");
    for key in ["a", "b", "c", "d", "e", "f"] {
        client.call(&["STRLEN", key]);
    }
    in_multi(client, &[&["EVAL", CALL, "0", "GET", "secret"], &["EVAL", CALL, "0", "INCR", "a"]]);
    assert!(in_multi(client, &[&["EVALSHA", "unknown", "0"]]).is_error());
    node.command("DECR").arg("a").wait().unwrap();

    let log = ask(admin, "SLOWLOG GET 128");
    let of = |command: &str, field: usize| -> Vec<String> {
        let entries = log.elements().iter().map(Reply::elements);
        entries.filter(|it| it[3].elements()[0] == Reply::bulk(command)).map(|it| text(&it[field])).collect()
    };
    assert_eq!([of("STRLEN", 5), of("INCR", 5), of("EVAL", 5), of("EVALSHA", 5)].concat(), ["worker"; 10]);
    assert_eq!(of("DECR", 4), ["application:0"]);
    assert!(log.elements().iter().any(|it| it.elements()[3].elements().get(1) == Some(&Reply::bulk(CALL))));
    let refused = ask(admin, "ACL LOG");
    let fields: Vec<String> = [5, 7, 13].map(|at| text(&refused.elements()[0].elements()[at])).into();
    assert!(fields[..2] == ["lua", "secret"] && fields[2].contains("name=worker"), "{fields:?}");
}

#[test]
fn a_command_that_has_waited_is_accounted_once() {
    for nodes in [vec![builder(4).start().unwrap()], super::embedded_cluster::three()] {
        let (waiter, client) = (&mut connect(&nodes[0]), &mut connect(&nodes[0]));
        let targets = if nodes.len() == 1 { ["a", "b", "c", "d"] } else { ["{t}a", "{t}b", "{t}c", "{t}d"] };
        for target in targets {
            waiter.send_raw(&encode(&["BLMOVE", "{t}source", target, "LEFT", "LEFT", "0"]));
            until("the client waits", || {
                text(&ask(client, "INFO clients")).contains("blocked_clients:1").then_some(())
            });
            assert_eq!(ask(client, "RPUSH {t}source item"), Reply::Integer(1));
            assert_eq!(waiter.receive(), Reply::bulk("item"));
        }
        assert_eq!(calls(client, "blmove"), "calls=4");
    }
}

#[test]
fn a_wait_for_replicas_is_not_slow_and_a_monitor_sees_the_database_of_a_queued_command() {
    let node = builder(1).start().unwrap();
    let (monitor, client) = (&mut connect(&node), &mut connect(&node));
    assert_eq!(ask(client, "CONFIG SET slowlog-log-slower-than 100000"), Reply::ok());
    assert_eq!(ask(client, "WAIT 5 150"), Reply::Integer(0));
    assert!(!format!("{:?}", ask(client, "SLOWLOG GET")).contains(&format!("{:?}", Reply::bulk("WAIT"))));

    assert_eq!(ask(monitor, "MONITOR"), Reply::ok());
    in_multi(client, &[&["SELECT", "4"], &["INCR", "a"]]);
    let line = until("the command is shown", || Some(text(&monitor.receive())).filter(|line| line.contains("INCR")));
    assert!(line.contains(" [4 "), "{line}");
}

/// GETs have a short path, which reads those of a pipeline, and those for another core, together.
#[test]
fn a_plain_get_that_fails_is_counted_on_any_core_and_in_a_pipeline() {
    let node = builder(4).start().unwrap();
    let (client, keys) = (&mut connect(&node), ('a'..='p').map(String::from));
    keys.clone().for_each(|key| assert_eq!(client.call(&["RPUSH", &key, "item"]), Reply::Integer(1)));
    let gets: Vec<Vec<Vec<u8>>> = keys.map(|key| vec![b"GET".into(), key.into()]).collect();
    assert!(gets.iter().all(|get| client.call(get).is_error()) && client.pipeline(&gets).iter().all(Reply::is_error));
    let page = text(&ask(client, "INFO commandstats errorstats"));
    let line = page.lines().find(|line| line.starts_with("cmdstat_get:calls=32,"));
    assert!(line.is_some_and(|line| line.ends_with("failed_calls=32")), "{page}");
    assert!(page.contains("errorstat_WRONGTYPE:count=32\r"), "{page}");
}
