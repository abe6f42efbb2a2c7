//! A command does the same whichever way it comes, and wherever it runs.
//!
//! The same commands go each way into each kind of deployment. All that a user can see of them must equal what one core
//! shows for commands that come alone.

use std::collections::{BTreeMap, BTreeSet};

use crate::support::resp::{Client, Reply, ask, text};
use futures_lite::future::block_on;
use gridkv::{Builder, CommandReply, Config, GridKv};

/// Each has a name of its own. Keys with the tag share a shard; the others lie on several cores and nodes.
const COMMANDS: [&str; 14] = [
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
    "ECHO text",
    "APPEND secret text",
];
const KEYS: [&str; 9] = ["a", "b", "c", "{t}list", "{t}sorted", "{t}moved", "{t}x", "{t}y", "secret"];
/// The user may use all keys but `secret`.
const USER: &str = "ACL SETUSER ann on nopass +@all &* ~? ~{t}*";
const CALL: &str = "return redis.pcall(unpack(ARGV))";

/// What still depends on the way, as `aspect, deployment, way: commands`. This list may only shrink.
const KNOWN_DIFFERENCES: &str = "
    ACL LOG, cluster, Script: append
    ACL LOG, cluster, ScriptInMulti: append
    ACL LOG, four cores, Script: append
    ACL LOG, four cores, ScriptInMulti: append
    ACL LOG, one core, Script: append
    ACL LOG, one core, ScriptInMulti: append
    SLOWLOG, cluster, Crate: blpop expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, cluster, Multi: blpop expire get hset incr lpush mset rename rpush set sort
    SLOWLOG, cluster, Script: blpop echo expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, cluster, ScriptInMulti: blpop echo expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, four cores, Alone: mget
    SLOWLOG, four cores, Crate: blpop expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, four cores, Multi: mget
    SLOWLOG, four cores, Pipeline: mget
    SLOWLOG, four cores, Script: blpop echo expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, four cores, ScriptInMulti: blpop echo expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, four cores, WideMulti: blpop expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, one core, Crate: blpop expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, one core, Script: blpop echo expire get hset incr lpush mget mset rename rpush set sort
    SLOWLOG, one core, ScriptInMulti: blpop echo expire get hset incr lpush mget mset rename rpush set sort
    commandstats, cluster, Script: append mget
    commandstats, cluster, ScriptInMulti: append mget
    commandstats, four cores, Alone: mget
    commandstats, four cores, Crate: mget
    commandstats, four cores, Pipeline: mget
    commandstats, four cores, Script: append
    commandstats, four cores, ScriptInMulti: append
    commandstats, one core, Script: append
    commandstats, one core, ScriptInMulti: append
    reply, cluster, Script: mget
    reply, cluster, ScriptInMulti: mget
";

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

fn as_reply(reply: CommandReply) -> Reply {
    match reply {
        CommandReply::Nil => Reply::Null,
        CommandReply::Status(word) => Reply::Simple(word),
        CommandReply::Integer(number) => Reply::Integer(number),
        CommandReply::Value(value) => Reply::bulk(value),
        CommandReply::List(items) => Reply::Array(items.into_iter().map(as_reply).collect()),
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
            Way::Crate => match block_on(node.command(words[0]).args(&words[1..]).into_future()) {
                Ok(reply) => as_reply(reply),
                Err(gridkv::Error::WrongType) => Reply::Error("WRONGTYPE".into()),
                Err(error) => Reply::Error(error.to_string()),
            },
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
    let applies = |line: &&str| way != Way::Crate || !line.contains("secret") && !line.starts_with("ECHO");
    let lines: Vec<&str> = COMMANDS.into_iter().filter(applies).collect();
    let replies = send(way, &nodes[0], &lines);

    let mut of_all = |line: &str| admins.iter_mut().map(|admin| ask(admin, line)).collect::<Vec<_>>();
    let (slow, refused, statistics) = (of_all("SLOWLOG GET 128"), of_all("ACL LOG"), of_all("INFO commandstats"));
    let mut seen = Seen::new();
    for (line, reply) in lines.iter().zip(&replies) {
        let name = name_of(line);
        let mut note = |aspect, what: String| seen.insert((aspect, name.clone()), what);
        note("reply", shown(reply));
        let is_it = |entry: &&Reply| text(&entry.elements()[3].elements()[0]).to_lowercase() == name;
        note("SLOWLOG", slow.iter().flat_map(Reply::elements).filter(is_it).count().to_string());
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
    let events = events(&mut listener, &mut admins[0]);
    seen.extend(events.into_iter().map(|(key, events)| (("events", key), events.join(" "))));
    seen
}

#[test]
fn every_way_shows_the_same_replies_refusals_logs_counts_and_events() {
    let one_core = vec![builder(1).start().unwrap()];
    let wanted = observe(Way::Alone, &one_core);
    let of = |aspect, name: &str| wanted[&(aspect, name.to_owned())].as_str();
    assert_eq!([of("reply", "append"), of("ACL LOG", "append"), of("SLOWLOG", "incr")], ["refused", "1", "1"]);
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
        for way in [Alone, Pipeline, Multi, WideMulti, Script, ScriptInMulti, Crate].into_iter().filter(exists) {
            for (what, seen) in observe(way, nodes).into_iter().filter(|(what, seen)| *seen != wanted[what]) {
                let place = format!("{}, {deployment}, {way:?}", what.0);
                details += &format!("{place}: {} shows {seen}, not {}\n", what.1, wanted[&what]);
                found.entry(place).or_default().push(what.1);
            }
        }
    }
    let found: Vec<String> = found.iter().map(|(place, names)| format!("{place}: {}", names.join(" "))).collect();
    let known: Vec<&str> = KNOWN_DIFFERENCES.lines().map(str::trim).filter(|line| !line.is_empty()).collect();
    assert!(found == known, "{details}\nthe differences are now:\n{}", found.join("\n"));
}
