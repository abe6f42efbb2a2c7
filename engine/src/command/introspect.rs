//! Descriptions of commands: the answers of COMMAND and of `… HELP`, made from the table.
//!
//! The formats are those of Redis 7.0, with which clients find the keys of a command that they do not know. The
//! texts are our own, and DOCS lists no arguments.

use super::{KeyFlags, KeyLayout, Spec, all, glob, lookup};
use crate::reply::Reply;

const SYNTAX: &str = "ERR syntax error";

/// Limit for the names in one COMMAND INFO or DOCS: the reply is some hundred times longer than the name.
const MOST_NAMES: usize = 1024;

/// Answers COMMAND or its subcommand `spec`. `args` are all arguments, name first; their number was checked.
///
/// # Panics
/// If `spec` is the row of another command.
pub fn answer(spec: &Spec, args: &[&[u8]], out: &mut dyn Reply) {
    match spec.name {
        "command" => describe_all(out),
        "command|count" => out.integer(all().count() as i64),
        "command|list" => list(&args[2..], out),
        "command|info" if args.len() == 2 => describe_all(out),
        "command|info" | "command|docs" if args.len() - 2 > MOST_NAMES => {
            out.error("ERR too many command names at once; ask for all, or in parts");
        }
        "command|info" => {
            out.array(args.len() - 2);
            for name in &args[2..] {
                match find(name) {
                    Some(found) => describe(found, out),
                    None => out.null(),
                }
            }
        }
        "command|docs" if args.len() == 2 => {
            out.map(all().count());
            all().for_each(|spec| document(spec, out));
        }
        "command|docs" => {
            let found: Vec<_> = args[2..].iter().filter_map(|name| find(name)).collect();
            out.map(found.len());
            found.into_iter().for_each(|spec| document(spec, out));
        }
        "command|getkeys" => keys(&args[2..], false, out),
        "command|getkeysandflags" => keys(&args[2..], true, out),
        "command|help" => help("command", out),
        other => unreachable!("{other} is no row of COMMAND"),
    }
}

/// Answers `HELP` of a container: its subcommands, each with a hint on its arguments and a summary.
///
/// # Panics
/// If the table has no such container.
pub fn help(container: &str, out: &mut dyn Reply) {
    let spec = lookup(container.as_bytes()).filter(|spec| spec.is_container()).expect("a container of the table");
    let alone = spec.accepts(1);
    out.array(1 + 2 * (usize::from(alone) + spec.subcommands().len()));
    out.simple(&format!("{} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", container.to_ascii_uppercase()));
    if alone {
        out.simple("(no subcommand)");
        out.simple(&format!("    {}", spec.summary));
    }
    let mut subcommands: Vec<_> = spec.subcommands().iter().collect();
    subcommands.sort_by_key(|sub| sub.last_name() == "help");
    for sub in subcommands {
        let mut usage = sub.last_name().to_ascii_uppercase();
        let least = vec![""; usize::from(sub.arity.unsigned_abs())];
        for at in 2..least.len() {
            usage.push_str(if sub.keys(&least).any(|key| key == at) { " <key>" } else { " <arg>" });
        }
        if sub.arity < 0 {
            usage.push_str(" [<arg> ...]");
        }
        out.simple(&usage);
        out.simple(&format!("    {}", sub.summary));
    }
}

/// Finds a command or subcommand (`client|id`) by name.
pub(super) fn find(name: &[u8]) -> Option<&'static Spec> {
    let mut parts = name.splitn(2, |&byte| byte == b'|');
    let spec = lookup(parts.next()?)?;
    match parts.next() {
        Some(sub) => spec.subcommand(sub),
        None => Some(spec),
    }
}

fn list(filter: &[&[u8]], out: &mut dyn Reply) {
    let rows = all().flat_map(|spec| std::iter::once(spec).chain(spec.subcommands()));
    let names: Vec<&str> = match filter {
        [] => rows.map(|spec| spec.name).collect(),
        [by, kind, value] if by.eq_ignore_ascii_case(b"filterby") => {
            let value = value.to_ascii_lowercase();
            if kind.eq_ignore_ascii_case(b"module") {
                Vec::new()
            } else if kind.eq_ignore_ascii_case(b"aclcat") {
                let has = |spec: &&Spec| spec.categories.names().any(|name| name.as_bytes() == value);
                rows.filter(has).map(|spec| spec.name).collect()
            } else if kind.eq_ignore_ascii_case(b"pattern") {
                if let Err(text) = glob::check(&value) {
                    return out.error(text);
                }
                let pattern = glob::GlobPattern::new(&value);
                rows.map(|spec| spec.name).filter(|name| pattern.matches(name.as_bytes())).collect()
            } else {
                return out.error(SYNTAX);
            }
        }
        _ => return out.error(SYNTAX),
    };
    out.array(names.len());
    names.iter().for_each(|name| out.bulk(name.as_bytes()));
}

fn describe_all(out: &mut dyn Reply) {
    out.array(all().count());
    all().for_each(|spec| describe(spec, out));
}

/// Writes the ten parts of an element of COMMAND INFO.
fn describe(spec: &Spec, out: &mut dyn Reply) {
    out.array(10);
    out.bulk(spec.name.as_bytes());
    out.integer(i64::from(spec.arity));
    words(spec.flags.names(), out);
    let (first, last, step) = places(spec);
    [first, last, step].into_iter().for_each(|place| out.integer(i64::from(place)));
    out.set(spec.categories.names().count());
    spec.categories.names().for_each(|name| out.simple(&format!("@{name}")));
    let tips = spec.tips.split_whitespace();
    out.set(tips.clone().count());
    tips.for_each(|word| out.bulk(tip(word).as_bytes()));
    let specs = key_specs(spec);
    out.set(specs.len());
    specs.iter().for_each(|(keys, access)| keys.tell(*access, out));
    if spec.is_container() {
        out.array(spec.subcommands().len());
        spec.subcommands().iter().for_each(|sub| describe(sub, out));
    } else {
        out.set(0);
    }
}

/// Writes a pair of COMMAND DOCS: name, facts.
fn document(spec: &Spec, out: &mut dyn Reply) {
    out.bulk(spec.name.as_bytes());
    out.map(4 + usize::from(spec.is_container()));
    for (field, text) in
        [("summary", spec.summary), ("since", spec.since), ("group", spec.group), ("complexity", spec.complexity)]
    {
        out.bulk(field.as_bytes());
        out.bulk(text.as_bytes());
    }
    if spec.is_container() {
        out.bulk(b"subcommands");
        out.map(spec.subcommands().len());
        spec.subcommands().iter().for_each(|sub| document(sub, out));
    }
}

fn words(words: impl Iterator<Item = &'static str> + Clone, out: &mut dyn Reply) {
    out.set(words.clone().count());
    words.for_each(|word| out.simple(word));
}

/// The tip that a word of the table stands for.
fn tip(word: &str) -> String {
    match word.split_at(1) {
        (">", policy) => format!("request_policy:{policy}"),
        ("<", policy) => format!("response_policy:{policy}"),
        _ if word == "varies" => "nondeterministic_output".to_owned(),
        _ if word == "unordered" => "nondeterministic_output_order".to_owned(),
        _ => unreachable!("the table has the unknown tip {word}"),
    }
}

/// Where a client finds keys with the same access.
#[derive(Clone, Copy, Debug)]
enum KeySpec {
    /// `last` is counted from `first`, or, if negative, from the end of the arguments.
    Range { first: i16, last: i16, step: i16 },
    /// The argument at `count` gives the number of the keys behind it.
    Counted { count: i16, step: i16 },
    /// Behind a word, which is at `from` or later: one key, or half of the remaining arguments.
    Behind { word: &'static str, from: i16, is_half: bool },
    /// Only `COMMAND GETKEYS` can tell.
    Unknown,
}

impl KeySpec {
    fn tell(self, access: KeyFlags, out: &mut dyn Reply) {
        out.map(3);
        out.bulk(b"flags");
        words(access.names(), out);
        out.bulk(b"begin_search");
        match self {
            KeySpec::Range { first: at, .. } | KeySpec::Counted { count: at, .. } => {
                located(out, "index", &[("index", at)])
            }
            KeySpec::Behind { word, from, .. } => {
                out.map(2);
                ["type", "keyword", "spec"].iter().for_each(|text| out.bulk(text.as_bytes()));
                out.map(2);
                ["keyword", word, "startfrom"].iter().for_each(|text| out.bulk(text.as_bytes()));
                out.integer(from.into());
            }
            KeySpec::Unknown => located(out, "unknown", &[]),
        }
        out.bulk(b"find_keys");
        let range = |last, step, limit| [("lastkey", last), ("keystep", step), ("limit", limit)];
        match self {
            KeySpec::Range { last, step, .. } => located(out, "range", &range(last, step, 0)),
            KeySpec::Counted { step, .. } => {
                located(out, "keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", step)])
            }
            KeySpec::Behind { is_half: true, .. } => located(out, "range", &range(-1, 1, 2)),
            KeySpec::Behind { .. } => located(out, "range", &range(0, 1, 0)),
            KeySpec::Unknown => located(out, "unknown", &[]),
        }
    }
}

fn located(out: &mut dyn Reply, kind: &str, fields: &[(&str, i16)]) {
    out.map(2);
    out.bulk(b"type");
    out.bulk(kind.as_bytes());
    out.bulk(b"spec");
    out.map(fields.len());
    for (name, value) in fields {
        out.bulk(name.as_bytes());
        out.integer(i64::from(*value));
    }
}

/// First key, last key and step, as reported to clients. All 0 if an argument gives the number of keys. The second
/// key of MOVE stands for a database, and is left out.
fn places(spec: &Spec) -> (i16, i16, i16) {
    match spec.places {
        (_, 0, _) => (0, 0, 0),
        (first, _, step) if spec.name == "move" => (first, first, step),
        places => places,
    }
}

fn key_specs(spec: &Spec) -> Vec<(KeySpec, KeyFlags)> {
    let ((first, last, step), [of_first, others]) = (places(spec), spec.access);
    let one = (KeySpec::Range { first, last: 0, step }, of_first);
    match spec.layout {
        KeyLayout::Fixed if first == 0 => Vec::new(),
        KeyLayout::Fixed if of_first == others => {
            vec![(KeySpec::Range { first, last: if last < 0 { last } else { last - first }, step }, others)]
        }
        KeyLayout::Fixed => vec![one, (KeySpec::Range { first: first + 1, last: last.min(0), step }, others)],
        KeyLayout::Script => vec![(KeySpec::Counted { count: 2, step: 1 }, others)],
        KeyLayout::Counted => vec![(KeySpec::Counted { count: spec.first_key - 1, step: spec.step }, others)],
        KeyLayout::StoreCounted => vec![one, (KeySpec::Counted { count: 2, step }, others)],
        KeyLayout::Streams(from) => {
            vec![(KeySpec::Behind { word: "STREAMS", from: from.into(), is_half: true }, others)]
        }
        // The keys of its patterns, and the one behind STORE.
        KeyLayout::Sort if of_first == others => vec![one, (KeySpec::Unknown, of_first)],
        KeyLayout::Sort => vec![one, (KeySpec::Unknown, of_first), (KeySpec::Unknown, others)],
        KeyLayout::Radius(from) => {
            let behind = |word| (KeySpec::Behind { word, from: from.into(), is_half: false }, others);
            vec![one, behind("STORE"), behind("STOREDIST")]
        }
    }
}

/// The keys of a command line: the place of each, and what the command does to it.
pub(super) fn accessed_keys(spec: &Spec, line: &[&[u8]]) -> impl Iterator<Item = (usize, KeyFlags)> + Clone {
    let [first, others] = spec.access;
    let first = spec.access_of.map_or(first, |flags| flags(line));
    let places = spec.keys(line).take(if spec.name == "move" { 1 } else { usize::MAX });
    places.zip(std::iter::once(first).chain(std::iter::repeat(others)))
}

/// Writes the keys of a command line and, with `flags`, their access.
fn keys(line: &[&[u8]], flags: bool, out: &mut dyn Reply) {
    let spec = match lookup(line[0]) {
        Some(spec) if spec.is_container() && line.len() > 1 => spec.subcommand(line[1]),
        found => found,
    };
    let Some(spec) = spec else { return out.error("ERR Invalid command specified") };
    let is_script = spec.layout == KeyLayout::Script;
    if spec.first_key == 0 && !is_script {
        return out.error("ERR The command has no key arguments");
    }
    if !spec.accepts(line.len()) {
        return out.error("ERR Invalid number of arguments specified for command");
    }
    if spec.keys(line).next().is_none() && !is_script {
        return out.error("ERR Invalid arguments specified for command");
    }
    let keys = accessed_keys(spec, line);
    out.array(keys.clone().count());
    for (at, access) in keys {
        if flags {
            out.array(2);
        }
        out.bulk(line[at]);
        if flags {
            words(access.names(), out);
        }
    }
}

/// The names and versions of the modules of Redis whose commands GridKV has. Libraries look for them.
pub fn modules() -> impl Iterator<Item = (&'static str, u32)> + Clone {
    crate::collection::CollectionKind::EVERY.iter().filter_map(|kind| kind.module()).chain([("search", 80_000)])
}

/// The reply to `MODULE LIST`, which `HELLO` has, too.
pub fn list_modules(out: &mut dyn Reply) {
    out.array(modules().count());
    for (name, version) in modules() {
        out.map(4);
        [&b"name"[..], name.as_bytes(), b"ver"].into_iter().for_each(|word| out.bulk(word));
        out.integer(version.into());
        [&b"path"[..], b"", b"args"].into_iter().for_each(|word| out.bulk(word));
        out.array(0);
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::Transcript;
    use super::super::{count, resolve};
    use super::*;

    fn run(line: &str) -> String {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        let spec = resolve(&args).unwrap();
        let mut out = Transcript::default();
        answer(spec, &args, &mut out);
        out.finish()
    }

    #[test]
    fn info_has_the_shape_that_clients_read() {
        assert_eq!(
            run("command info get nope MGET|x"),
            r#"[["get", (integer) 2, ~readonly, fast~, (integer) 1, (integer) 1, (integer) 1, ~@read, @string, @fast~, "#
                .to_owned()
                + r#"~~, ~{"flags": ~RO, access~, "begin_search": {"type": "index", "spec": {"index": (integer) 1}}, "#
                + r#""find_keys": {"type": "range", "spec": {"lastkey": (integer) 0, "keystep": (integer) 1, "#
                + r#""limit": (integer) 0}}}~, ~~], (nil), (nil)]"#
        );
        let rename = run("command info rename");
        assert!(
            rename
                .contains(r#"~RW, access, delete~, "begin_search": {"type": "index", "spec": {"index": (integer) 1}"#)
        );
        assert!(rename.contains(r#"~OW, update~, "begin_search": {"type": "index", "spec": {"index": (integer) 2}"#));
        let bitop = run("command info bitop");
        assert!(bitop.contains(r#"(integer) 2, (integer) -1, (integer) 1, ~@write"#), "{bitop}");
        assert!(bitop.contains(r#""spec": {"lastkey": (integer) -1, "keystep": (integer) 1"#), "{bitop}");
        let msetex = run("command info msetex");
        assert!(msetex.contains(r#"movablekeys~, (integer) 0, (integer) 0, (integer) 0"#), "{msetex}");
        assert!(msetex.contains(r#""keynum", "spec": {"keynumidx": (integer) 0, "firstkey": (integer) 1"#), "{msetex}");
        let mset = run("command info mset");
        assert!(mset.contains(r#""lastkey": (integer) -1, "keystep": (integer) 2"#), "{mset}");
        assert!(mset.contains(r#"~"request_policy:multi_shard", "response_policy:all_succeeded"~"#), "{mset}");
        assert!(run("command info object").contains(r#"["object|encoding", (integer) 3, ~readonly~, (integer) 2"#));
        assert!(run("command info OBJECT|ENCODING").starts_with(r#"[["object|encoding", (integer) 3"#));
    }

    #[test]
    fn clients_learn_where_they_may_send_a_command() {
        for (name, facts) in [
            ("eval_ro", "~readonly, noscript, stale, skip_monitor, no_mandatory_keys, movablekeys~"),
            ("eval_ro", "~@slow, @scripting~"),
            ("fcall", "~noscript, stale, skip_monitor, no_mandatory_keys, movablekeys~"),
            ("spublish", "(integer) 1, (integer) 1, (integer) 1, ~@pubsub, @fast~, ~~, ~{\"flags\": ~not_key~"),
            ("wait", r#"~@slow, @blocking, @connection~, ~"request_policy:all_shards", "response_policy:agg_min"~"#),
            ("keys", r#"~"request_policy:all_shards", "nondeterministic_output_order"~"#),
            ("spop", r#"~"nondeterministic_output"~"#),
        ] {
            let info = run(&format!("command info {name}"));
            assert!(info.contains(facts), "{info}");
        }
    }

    #[test]
    fn everything_is_described_once() {
        let number = all().count();
        assert_eq!(run("command count"), format!("(integer) {number}"));
        assert_eq!(run("command").matches("(integer)").count(), run("command info").matches("(integer)").count());
        assert_eq!(run("command list").matches('"').count(), 2 * count());
        assert_eq!(run("command docs").matches(r#""summary": "#).count(), count());
        assert_eq!(run("command docs get nope").matches(r#""summary": "#).count(), 1);
        assert_eq!(run("command docs nope"), "{}");
        let docs = run("command docs object|freq");
        assert!(docs.starts_with(r#"{"object|freq": {"summary": "Uses"#), "{docs}");
    }

    #[test]
    fn lists_are_filtered() {
        let bitmaps = r#"["setbit", "getbit", "bitcount", "bitpos", "bitop", "bitfield", "bitfield_ro"]"#;
        assert_eq!(run("command list FILTERBY aclcat Bitmap"), bitmaps);
        assert_eq!(run("command list filterby pattern MEMORY|[d-h]*"), r#"["memory|doctor", "memory|help"]"#);
        for nothing in ["aclcat nope", "aclcat @bitmap", "module nope", "pattern nope*"] {
            assert_eq!(run(&format!("command list filterby {nothing}")), "[]");
        }
        for wrong in ["filterby", "filterby foo bar", "by pattern x", "filterby pattern"] {
            assert_eq!(run(&format!("command list {wrong}")), "ERR syntax error");
        }
    }

    #[test]
    fn keys_are_found_in_a_command_line() {
        for (line, keys) in [
            ("get a", r#"["a"]"#),
            ("mset a 1 b 2", r#"["a", "b"]"#),
            ("MGET a b c", r#"["a", "b", "c"]"#),
            ("object encoding x", r#"["x"]"#),
            ("lcs a b len", r#"["a", "b"]"#),
            ("msetex 2 a 1 b 2 ex 5", r#"["a", "b"]"#),
            ("bitop and a b c", r#"["a", "b", "c"]"#),
            ("move a 1", r#"["a"]"#),
            ("nope a", "ERR Invalid command specified"),
            ("object nope a", "ERR Invalid command specified"),
            ("ping a", "ERR The command has no key arguments"),
            ("config get a", "ERR The command has no key arguments"),
            ("get a b", "ERR Invalid number of arguments specified for command"),
        ] {
            assert_eq!(run(&format!("command getkeys {line}")), keys, "{line}");
        }
        for (line, keys) in [
            ("set a b", r#"[["a", ~OW, update~]]"#),
            ("set a get GET", r#"[["a", ~RW, access, update~]]"#),
            ("set a get", r#"[["a", ~OW, update~]]"#),
            ("rename a b", r#"[["a", ~RW, access, delete~], ["b", ~OW, update~]]"#),
            ("del a b", r#"[["a", ~RM, delete~], ["b", ~RM, delete~]]"#),
            ("nope a", "ERR Invalid command specified"),
        ] {
            assert_eq!(run(&format!("command getkeysandflags {line}")), keys, "{line}");
        }
    }

    #[test]
    fn help_names_every_subcommand_of_every_container() {
        for spec in all().filter(|spec| spec.is_container()) {
            let mut out = Transcript::default();
            help(spec.name, &mut out);
            let text = out.finish();
            let head = spec.name.to_ascii_uppercase() + " <subcommand> [<arg> [value] [opt] ...]. Subcommands are:, ";
            assert!(text.starts_with(&format!("[{head}")), "{text}");
            for sub in spec.subcommands() {
                assert!(text.contains(&format!(", {}", sub.last_name().to_ascii_uppercase())), "{text}");
                assert!(text.contains(sub.summary), "{text}");
            }
            assert!(text.ends_with("HELP,     Prints this help.]"), "{text}");
        }
        let memory = {
            let mut out = Transcript::default();
            help("memory", &mut out);
            out.finish()
        };
        assert!(memory.contains("USAGE <key> [<arg> ...],     Bytes that"), "{memory}");
    }
}
