//! The tests of documents: here their format, parser and limits; `commands.rs` has the replies, and `model.rs` compares
//! random commands with a model. Pieces have 64 bytes in tests, so short documents have all shapes.

mod commands;
mod model;

use std::collections::{BTreeMap, BTreeSet};

use super::canonical::{JsonKind, take_child};
use super::document::JsonDocument;
use super::layout::{JsonNode, ROOT, name_hash, page_entry, references};
use super::meter::JsonMeter;
use super::minify::minify;
use super::{JsonPath, select, text};
use crate::collection::{Collection, CollectionDraft, CollectionView, Element};
use crate::command::long::ResultRoom;
use crate::command::testing::Console;
use crate::store::{ShardRole, StoreConfig};
use crate::work::{TOUCHES, advance, without_pause};

/// Seeded chance.
struct JsonDice(u64);

impl JsonDice {
    fn below(&mut self, end: usize) -> usize {
        self.0 += 1;
        xxhash_rust::xxh3::xxh3_64(&self.0.to_le_bytes()) as usize % end
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

/// Runs a line whose words have no blanks. The reply has no escapes, so JSON in it can be read.
fn run(console: &mut Console, line: &str) -> String {
    let reply = console.run_args(&Vec::from_iter(line.split(' ').map(str::as_bytes)));
    reply.replace("(integer) ", "").replace("\\\\", "\0").replace("\\\"", "\"").replace('\0', "\\")
}

/// Runs lines `command => reply`.
fn script(console: &mut Console, lines: &str) {
    for (line, reply) in lines.lines().filter_map(|line| line.trim().split_once(" => ")) {
        assert_eq!(run(console, line), reply, "{line}");
    }
}

fn stored(console: &mut Console, key: &str) -> Option<Collection> {
    console.store.frozen_collection(console.store.locate(key.as_bytes()), key.as_bytes())
}

fn text_of(console: &mut Console, key: &str) -> String {
    let document = stored(console, key).unwrap();
    assert_sound(document.view());
    String::from_utf8(without_pause(text(document.view())).unwrap()).unwrap()
}

/// Checks that the totals, directories and indexes are right, and that no element is left over.
fn assert_sound(view: CollectionView<'_>) {
    let document = JsonDocument(view);
    assert_eq!(document.totals().0, without_pause(text(view)).unwrap().len());
    let (mut pieces, mut reached) = (vec![document.root().unwrap()], 0);
    while let Some(piece) = pieces.pop() {
        for node in references(piece).map(|at| JsonNode::of(&piece[at..]).unwrap().unwrap()) {
            let prefix = &node.number.to_be_bytes()[3..];
            let own = view.range(view.rank_of(Element::plain(prefix))..view.len());
            let own = Vec::from_iter(own.take_while(|it| it.name.starts_with(prefix)));
            let of_class = |class: u8| own.iter().filter(move |it| it.name[5] == class);
            let mut names = BTreeSet::new();
            for run in of_class(1) {
                let (mut rest, label) = (run.value, u32::from_be_bytes(run.name[6..].try_into().unwrap()));
                while node.kind == JsonKind::Object && !rest.is_empty() {
                    names.insert(page_entry(name_hash(take_child(&mut rest, true).unwrap().0), label));
                }
                pieces.push(run.value);
            }
            assert!(of_class(3).flat_map(|page| page.value.as_chunks().0).eq(&names), "a wrong index");
            if node.kind == JsonKind::Array {
                let entries: usize = of_class(2).map(|page| page.value.len() / 8).sum();
                assert_eq!(entries, own.len().saturating_sub(2), "all but the head and the top are in a page");
            }
            reached += own.len();
        }
    }
    assert_eq!(view.len(), if reached == 0 { 1 } else { 2 + reached }, "an element is left over");
}

fn minified(input: &[u8]) -> Result<String, String> {
    let mut meter = JsonMeter::for_reads(ResultRoom::default());
    meter.allow_argument(input.len());
    let minified = without_pause(minify(input, &mut meter)).map_err(|failure| failure.to_string())?;
    Ok(String::from_utf8(minified.text.into_owned()).unwrap())
}

fn list(count: usize, child: impl Fn(usize) -> String) -> String {
    Vec::from_iter((0..count).map(child)).join(",")
}

#[test]
fn the_stored_format_stays_as_it_is() {
    let mut console = Console::new();
    let mut elements = |text: &str| {
        run(&mut console, &format!("JSON.SET k $ {text}"));
        let shown = |it: Element<'_>| format!("{} {}", it.name.escape_ascii(), it.value.escape_ascii());
        Vec::from_iter(
            stored(&mut console, "k").unwrap().view().iter().map(|it| shown(it).replace("\\x", "%").replace('\\', "")),
        )
    };
    assert_eq!(elements(r#"{"a":[1,2.50]}"#), [r#" {"a":[1,2.5]}"#]);
    let long = format!(r#"{{"a":[{}],"s":"{}"}}"#, list(12, |n| (100_000 + n).to_string()), "x".repeat(70));
    let expected = [
        " %020000000001",
        "%00 %00%00%00%00%00%00%00%a8%00%00%00%00%00%00%00%04",
        "%00%00%00%00%01%00 %00%00%00%02%00%00%00%01%00%00%00%00%00%00%00%00",
        r#"%00%00%00%00%01%01%00%00%00%00 "a":%010000000002,"s":%030000000003,"#,
        "%00%00%00%00%01%03%00%00%00%00%00%00%00%00 F%b0G;%00%00%00%00%ec%c3%89%00%00%00%00",
        "%00%00%00%00%02%00 %00%00%00%0c%00%00%00%03%00%00%00%02%00%00%00%01",
        "%00%00%00%00%02%01%00%00%00%00 100000,100001,100002,100003,100004,100005,100006,100007,100008,",
        "%00%00%00%00%02%01%00%00%00%01 100009,100010,100011,",
        "%00%00%00%00%02%02%00%00%00%02 %00%00%00%00%00%00%00t%00%00%00%01%00%00%00%03",
        "%00%00%00%00%03%00 %00%00%00F%00%00%00%02%00%00%00%00%00%00%00%00",
        &format!("%00%00%00%00%03%01%00%00%00%00 {}", "x".repeat(64)),
        "%00%00%00%00%03%01%00%00%00%01 xxxxxx",
    ];
    assert_eq!(elements(&long), expected);
}

#[test]
fn text_becomes_canonical() {
    for (input, expected) in [
        (" { \"a\" :\t[ 1 , true ,\r\nnull ] } ", r#"{"a":[1,true,null]}"#),
        (
            "[0,-0,-0.0,1.50,1.0,1e2,1E-7,1e30,0.00001,100000000000000000.0]",
            "[0,-0.0,-0.0,1.5,1.0,100.0,1e-7,1e30,0.00001,1e17]",
        ),
        ("[18446744073709551615,18446744073709551616]", "[18446744073709551615,1.8446744073709552e19]"),
        (r#""\u00e9\/\u000A\u001F\ud83d\ude00\u0022""#, r#""é/\n\u001f😀\"""#),
        (r#"{"a":1,"b":{"c":1,"c":2},"\u0061":3}"#, r#"{"a":3,"b":{"c":2}}"#),
    ] {
        assert_eq!(minified(input.as_bytes()).as_deref(), Ok(expected));
    }
    let wide = format!("{{{}}}", list(3000, |n| format!(r#""é{}": {n}"#, n % 1000)));
    assert_eq!(minified(wide.as_bytes()), Ok(format!("{{{}}}", list(1000, |n| format!(r#""é{n}":{}"#, n + 2000)))));
    for (input, reason) in [
        ("", "EOF while parsing a value at line 1 column 0"),
        ("x", "expected value at line 1 column 1"),
        ("1e400", "number out of range at line 1 column 5"),
        ("[1,\n 2,]", "trailing comma at line 2 column 4"),
        ("{} 1", "trailing characters at line 1 column 4"),
        (&"[".repeat(129), "recursion limit exceeded at line 1 column 129"),
    ] {
        assert_eq!(minified(input.as_bytes()), Err(format!("ERR {reason}")));
    }
}

#[test]
fn every_float_is_read_back_exactly() {
    let floats = Vec::from_iter((1..2000).map(|n| f64::from(n).sin() * 10f64.powi(n % 60 - 30)));
    let text = minified(format!("{floats:?}").as_bytes()).unwrap();
    assert_eq!(serde_json::from_str::<Vec<f64>>(&text).unwrap(), floats);
    assert_eq!(minified(text.as_bytes()), Ok(text));
}

#[test]
fn the_parser_agrees_with_serde_on_damaged_text() {
    let whole =
        r#"{"a":[1,-20.25e-3,0.125,true,false,null,[],{}], "é\n":"x\u00e9\ud83d\ude00\\", "b":{"a":10,"b":-0.5}}"#;
    let (mut dice, mut accepted) = (JsonDice(1), 0);
    for _ in 0..20_000 {
        let mut input = whole.as_bytes().to_vec();
        for _ in 0..=dice.below(2) {
            let (at, byte) = (dice.below(input.len()), dice.pick(b"\"\\{}[],: 0019.eE+-abu\n\x01\xc3\xa9"));
            match dice.below(3) {
                0 => input.insert(at, byte),
                1 => input[at] = byte,
                _ => _ = input.remove(at),
            }
        }
        let (ours, theirs) = (minified(&input).ok(), serde_json::from_slice::<serde_json::Value>(&input).ok());
        let read_again = ours.as_ref().map(|text| serde_json::from_str(text).unwrap());
        assert_eq!(read_again, theirs, "{}", input.escape_ascii());
        if let Some((ours, theirs)) = ours.zip(theirs) {
            // The members are in another order.
            assert_eq!(ours.replace("e+", "e").len(), theirs.to_string().replace("e+", "e").len(), "{ours}");
            accepted += 1;
        }
    }
    assert!(accepted > 1000, "{accepted}");
}

#[test]
fn a_small_edit_of_a_large_document_logs_and_touches_little() {
    let mut console = Console::new();
    let (items, members) = (list(20_000, |n| n.to_string()), list(20_000, |n| format!(r#""m{n}":{n}"#)));
    run(&mut console, &format!(r#"JSON.SET k $ {{"a":[{items}],"o":{{{members}}},"s":"{items}"}}"#));
    let (shard, whole) = (console.store.keyspace().shard(console.store.locate(b"k")), 4 * items.len());
    console.store.set_role(shard, ShardRole::Open);
    for line in [
        "JSON.SET k $.a[12345] true",
        "JSON.NUMINCRBY k $.o.m12345 1000000",
        "JSON.SET k $.o.new 1",
        "JSON.DEL k $.o.m777",
        "JSON.MERGE k $ {\"o\":{\"m5\":null,\"m19000\":[],\"newer\":2}}",
        "JSON.ARRAPPEND k $.a 1",
        "JSON.ARRINSERT k $.a 10000 1",
        "JSON.ARRPOP k $.a 0",
        "JSON.STRAPPEND k $.s \"end\"",
    ] {
        let logged = |console: &Console| console.store.recorder().untaken_changes(shard).len();
        let (args, before, touches) =
            (Vec::from_iter(line.split(' ').map(str::as_bytes)), logged(&console), TOUCHES.get());
        let (store, now) = (&mut console.store, console.now);
        let function = crate::command::resolve(&args).unwrap().run.unwrap();
        function(&mut crate::command::CommandContext {
            store,
            args: &args,
            now,
            out: &mut crate::reply::Discard,
            aux: 0,
        });
        let (bytes, touches) = (logged(&console) - before, TOUCHES.get() - touches);
        assert!((1..400).contains(&bytes) && touches < 3000, "{line}: {bytes} bytes, {touches} touches");
    }
    assert!(text_of(&mut console, "k").len() > whole);
    let before = console.store.recorder().untaken_changes(shard).len();
    script(&mut console, "JSON.DEL k $.o => 1");
    assert!(console.store.recorder().untaken_changes(shard).len() < before + 200, "a container goes with one cut");
}

#[test]
fn members_with_one_hash_are_told_apart() {
    let mut seen = BTreeMap::new();
    let (a, b) = (0..).find_map(|n| Some((seen.insert(name_hash(format!("\"{n}\"").as_bytes()), n)?, n))).unwrap();
    for between in [0, 30] {
        let filling = |count| String::from_iter((0..count).map(|n| format!(r#""f{n}":0,"#)));
        let mut console = Console::new();
        run(
            &mut console,
            &format!(r#"JSON.SET k $ {{"{a}":1,{}"{b}":2,{}"z":0}}"#, filling(between), filling(20).replace('f', "g")),
        );
        script(&mut console, &format!("JSON.GET k $['{a}','{b}'] => \"[1,2]\"\nJSON.DEL k $.{a} => 1"));
        script(&mut console, &format!("JSON.GET k $['{a}','{b}'] => \"[2]\""));
        text_of(&mut console, "k");
    }
}

#[test]
fn a_command_beyond_a_limit_is_refused_and_changes_nothing() {
    let mut console = Console::with(StoreConfig { max_value: 5000, ..StoreConfig::default() });
    let nested = |depth| format!("{}{}", "[".repeat(depth), "]".repeat(depth));
    let whole = format!(r#"{{"a":[{}],"d":{},"n":[1,9223372036854775807]}}"#, list(500, |_| "0".into()), nested(127));
    script(&mut console, &format!("JSON.SET k $ {whole} => OK"));
    for (line, reason) in [
        (format!("JSON.SET k $.a[0] {}", nested(127)), "128 levels"),
        (format!("JSON.ARRAPPEND k $.d{} []", "[0]".repeat(126)), "128 levels"),
        (format!("JSON.MERGE k $.a {}", nested(128)), "128 levels"),
        ("JSON.SET k $.a[*] \"0123456789\"".into(), "max"),
        (format!("JSON.MSET k $.x 1 k $.y \"{}\"", "y".repeat(4000)), "max"),
        ("JSON.NUMINCRBY k $.n[*] 1".into(), "numeric overflow"),
        ("JSON.ARRINSERT k $.* 2 1".into(), "index out of bounds"),
        ("JSON.DEL k $..*..*..*..*..*..x".into(), "far more work"),
        (format!("JSON.GET k ${}", ".a".repeat(40_000)), "64 KiB"),
        (format!("JSON.GET k $[?{}@{}]", "(".repeat(40), ")".repeat(40)), "32 levels"),
        ("JSON.GET k $[?@=~'(a{999}){999}']".into(), "too large"),
        (format!("JSON.GET k $[?@=~'{}']", "()".repeat(500)), "capturing groups"),
        (format!("JSON.GET k $[?search('{}','(?:a?){{600}}b')]", "a".repeat(1000)), "too long"),
        (format!("JSON.GET k{}", format!(" $.{}", "a".repeat(60_000)).repeat(18)), "1 MiB together"),
        (format!("JSON.MSET{}", " k $ 1".repeat(501)), "500 triples"),
        (format!("JSON.MGET{} $", " k".repeat(1001)), "1000 keys"),
        ("JSON.GET k $[?@=~'\\p{L}']".into(), "Unicode classes"),
        (format!("JSON.SET k $ {{\"{}\":1}}", "n".repeat(70_000)), "64 KiB"),
    ] {
        let reply = run(&mut console, &line);
        assert!(reply.starts_with("ERR ") && reply.contains(reason), "{}: {reply}", &line[..20]);
        assert_eq!(text_of(&mut console, "k"), whole);
    }
}

#[test]
fn a_write_of_several_documents_has_a_bound_that_one_of_a_single_document_has_not() {
    let (mut console, long) = (Console::with(StoreConfig::default()), format!("\"{}\"", "x".repeat(5 << 20)));
    let reply = run(&mut console, &format!("JSON.MSET a $ {long} b $ {long}"));
    assert!(reply.starts_with("ERR JSON.MSET writes at most"), "{reply}");
    assert_eq!(run(&mut console, "JSON.TYPE a"), run(&mut console, "JSON.TYPE absent"));
    for line in [format!("JSON.MSET a $ {long} a $ [{long}]"), format!("JSON.MSET a $[0] 1 b $ {long}")] {
        assert_eq!(run(&mut console, &line), run(&mut console, "JSON.SET c $ 1"));
    }
}

#[test]
fn a_reply_takes_no_memory_far_beyond_its_document() {
    let mut console = Console::new();
    script(&mut console, &format!("JSON.SET k $ [[{}]] => OK", list(20_000, |_| "0".into())));
    assert!(run(&mut console, "JSON.RESP k $[0,0]").starts_with("[[["));
    assert!(run(&mut console, &format!("JSON.RESP k $[{}]", list(12, |_| "0".into()))).contains("far more memory"));
}

#[test]
fn malformed_elements_give_replies_and_no_panic() {
    let (mut console, mut dice) = (Console::new(), JsonDice(2));
    let whole = format!(
        r#"{{"a":[{}],"s":"{}",{}}}"#,
        list(40, |n| format!("[{n},true]")),
        "\\n.".repeat(50),
        list(20, |n| format!(r#""m{n}":{n}"#))
    );
    run(&mut console, &format!("JSON.SET k $ {whole}"));
    let sound = stored(&mut console, "k").unwrap();
    let lines = "GET k;GET k INDENT - $..*;RESP k;OBJKEYS k;STRLEN k $..*;ARRINDEX k $.a [39,true];GET k $[?@==$.a];\
        GET k $.a[::-1] $.m7;SET k $.a[7] 1;SET k $.new 1;DEL k $..[0];DEL k $.*;ARRINSERT k $..* 0 1;\
        ARRPOP k $.a;ARRTRIM k $.a 9 30;STRAPPEND k $..* \"x\";NUMINCRBY k $..* 1;TOGGLE k $..*;CLEAR k $.*;\
        ARRAPPEND k $.a 1;MERGE k $ {\"m1\":null,\"a\":{},\"z\":1}";
    let mut refused = 0;
    for _ in 0..120 {
        let (mut draft, victim) =
            (CollectionDraft::new(sound.clone()), sound.view().at(dice.below(sound.view().len())).unwrap());
        let mut value = victim.value.to_vec();
        let at = dice.below(value.len());
        match dice.below(5) {
            0 => value.truncate(at),
            1 => value = sound.view().at(dice.below(sound.view().len())).unwrap().value.to_vec(),
            2 => _ = value.splice(at..at, sound.view().get(ROOT).unwrap().value.iter().copied()),
            _ => value[at] = dice.pick(b"\0\x01\x02\x03\xff\"\\[]{},:12"),
        }
        draft.put(Element::pair(victim.name, &value));
        let damaged = draft.into_collection();
        for line in lines.split(';') {
            console.store.install(b"k", CollectionDraft::new(damaged.clone()), 0, console.now).unwrap();
            refused += usize::from(run(&mut console, &format!("JSON.{line}")).contains("malformed"));
        }
        script(&mut console, "JSON.SET k $ 1 => OK\nJSON.GET k => \"1\"");
    }
    assert!(refused > 150, "{refused}");
}

#[test]
fn an_index_reads_documents_without_commands() {
    let mut console = Console::new();
    run(
        &mut console,
        &format!(r#"JSON.SET k $ {{"prod:name":"x","a":[{}]}}"#, list(50, |n| format!(r#"{{"n":{n}}}"#))),
    );
    let document = stored(&mut console, "k").unwrap();
    let found = |path: &str| {
        without_pause(select(document.view(), &JsonPath::parse(path.as_bytes()).unwrap(), &Default::default())).unwrap()
    };
    assert_eq!(found("$.prod:name").unwrap(), br#"["x"]"#);
    assert_eq!(found("a[48:].n").unwrap(), b"[48,49]");
    assert_eq!(found("$.b"), None);
}

/// A transaction's limit counts pauses, so a filter must not do much between two.
#[test]
fn a_filter_pauses_by_its_tests_and_not_only_by_its_bytes() {
    let mut console = Console::new();
    run(&mut console, &format!("JSON.SET k $ [{}]", list(2000, |_| "1".into())));
    let (document, written) = (stored(&mut console, "k").unwrap(), Default::default());
    let path = JsonPath::parse(b"$[?(@<0)]").unwrap();
    assert_eq!(advance(std::pin::pin!(select(document.view(), &path, &written)), 200), None);
}
