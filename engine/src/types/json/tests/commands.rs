//! The replies of the commands, in both protocols and for both forms of paths.

use super::{run, script};
use crate::command::replay::{SentCommand, StreamChange};
use crate::command::testing::Console;

use crate::evict::EvictionPolicy;
use crate::store::StoreConfig;

#[test]
fn values_are_set_under_conditions_and_read_back() {
    script(
        &mut Console::new(),
        r#"
        JSON.SET k $.a 1 => ERR new objects must be created at the root
        JSON.SET k $.a 1 XX => (nil)
        JSON.SET k $ 1 XX => (nil)
        JSON.SET k $ 1 NX XX => ERR syntax error
        JSON.SET k $ [1] FPHA FP16 => ERR the option FPHA of JSON.SET is not supported: numbers keep 64 bits
        JSON.GET k => (nil)
        JSON.SET k . {"b":[1],"a":{"b":2}} NX => OK
        TYPE k => ReJSON-RL
        EXPIRE k 9 => 1
        JSON.SET k $ 1 NX => (nil)
        JSON.SET k b 1 NX => (nil)
        JSON.SET k c 1 XX => (nil)
        JSON.SET k $.x.y 1 => (nil)
        JSON.SET k $.b[1] 1 => ERR array index out of range
        JSON.SET k $..c 1 => ERR wrong static path
        JSON.SET k a["c"] null NX => OK
        JSON.GET k => "{"b":[1],"a":{"b":2,"c":null}}"
        JSON.GET k $..b => "[[1],2]"
        JSON.GET k ..b => "[1]"
        JSON.GET k $.x => "[]"
        JSON.GET k x => ERR Path '$.x' does not exist
        JSON.GET k b NOESCAPE .a.b b => "{"b":[1],".a.b":2}"
        JSON.GET k b $.x => "{"b":[[1]],"$.x":[]}"
        JSON.SET k $ {"a":[1,{}],"b:":"[\",]"} => OK
        JSON.GET k INDENT - NEWLINE | SPACE _ => "{|-"a":_[|--1,|--{}|-],|-"b:":_"[\",]"|}"
        JSON.GET k $ => "[{"a":[1,{}],"b:":"[\",]"}]"
        JSON.GET k $.a[ => ERR Error occurred on position 5, "$.a[", expected a name in quotes, a number, `*` or `?`
        TTL k => 9
        JSON.DEL k $.x => 0
        JSON.FORGET k => 1
        JSON.DEL k $.x => 0
        EXISTS k => 0
        "#,
    );
}

#[test]
fn several_keys_are_written_all_or_none() {
    script(
        &mut Console::new(),
        r#"
        SET s text => OK
        JSON.MSET a $ {"x":1} b $ {"y":2} a $.z 3 => OK
        JSON.MSET a $.x 2 new $.x 1 => ERR new objects must be created at the root
        JSON.MSET a $.x 2 b $.no.x 1 => ERR Path '$.no.x' does not exist
        JSON.MSET new $ 1 s $ 1 => WRONGTYPE Existing key has wrong Redis type
        JSON.MSET a $ 1 b => ERR wrong number of arguments for 'json.mset' command
        JSON.MGET a b s new $.* => ["[1,3]", "[2]", (nil), (nil)]
        JSON.MGET a b .y => [(nil), "2"]
        "#,
    );
}

#[test]
fn a_key_of_another_type_is_refused() {
    let mut console = Console::new();
    script(&mut console, "SET k v => OK");
    let lines = "SET k $ 1;SET k $.a 1;GET k;MERGE k $ 1;DEL k;FORGET k $.a;CLEAR k;TOGGLE k $;TYPE k;NUMINCRBY k $ 1;\
        NUMMULTBY k $ 1;NUMPOWBY k $ 1;STRAPPEND k \"\";STRLEN k;ARRAPPEND k $ 1;ARRINDEX k $ 1;ARRINSERT k $ 0 1;\
        ARRLEN k;ARRPOP k;ARRTRIM k $ 0 0;OBJKEYS k;OBJLEN k;RESP k;DEBUG MEMORY k";
    for line in lines.split(';') {
        assert_eq!(run(&mut console, &format!("JSON.{line}")), "WRONGTYPE Existing key has wrong Redis type", "{line}");
    }
    script(&mut console, "GET k => \"v\"");
}

#[test]
fn an_old_path_gets_one_reply_and_errors_where_the_other_gets_nulls() {
    script(
        &mut Console::new(),
        r#"
        JSON.SET k $ {"s":"\u00e9","a":[1,2.0,2],"o":{"t":true,"a":[]},"n":5} => OK
        JSON.TYPE k $.* => ["string", "array", "object", "integer"]
        JSON.TYPE k a[1] => "number"
        JSON.TYPE k x => (nil)
        JSON.STRLEN k $.* => [2, (nil), (nil), (nil)]
        JSON.STRLEN k n => WRONGTYPE wrong type of path value - expected string but found integer
        JSON.STRLEN none => (nil)
        JSON.STRLEN none $ => ERR could not perform this operation on a key that doesn't exist
        JSON.STRAPPEND k .* "\n" => 3
        JSON.STRAPPEND k "x" => ERR Path '$' does not exist or not a string
        JSON.STRAPPEND k s 1 => WRONGTYPE wrong type of path value - expected string but found integer
        JSON.OBJKEYS k $.*  => ERR wrong number of arguments for 'json.objkeys' command
        JSON.OBJKEYS k $['o','n'] => [["t", "a"], (nil)]
        JSON.OBJLEN k => 4
        JSON.OBJLEN k x => (nil)
        JSON.ARRLEN k ..a => 3
        JSON.ARRLEN k x => ERR Path '$.x' does not exist
        JSON.ARRINDEX k $..a 2 => [2, -1]
        JSON.ARRINDEX k a 2 99 => 2
        JSON.ARRINDEX k a 2 0 -1 => -1
        JSON.ARRPOP k $..a 99 => ["2", (nil)]
        JSON.ARRAPPEND k ..a 7 8 => 2
        JSON.ARRINSERT k a -1 [] => 5
        JSON.ARRTRIM k a -3 99 => 3
        JSON.ARRPOP k n => ERR Path '$.n' does not exist or not an array
        JSON.TOGGLE k o.t => "false"
        JSON.TOGGLE k $.o.* => [1, (nil)]
        JSON.NUMINCRBY k $.* 1 => "[null,null,null,6]"
        JSON.NUMMULTBY k n 0.5 => "3.0"
        JSON.NUMPOWBY k o.a[0] 2 => "49"
        JSON.NUMPOWBY k n 1e9 => ERR result is not a number
        JSON.NUMINCRBY k n "1" => ERR bad input number
        JSON.NUMINCRBY k s 1 => ERR Path '$.s' does not exist or does not contains a number
        JSON.RESP k => [{, "s", "\xc3\xa9\n", "a", [[, 7, [[], 8], "o", [{, "t", true, "a", [[, 49, 8]], "n", (double) 3]
        JSON.DEBUG MEMORY k $.a => [8]
        JSON.CLEAR k $.* => 3
        JSON.CLEAR k $.* => 0
        JSON.CLEAR none => ERR could not perform this operation on a key that doesn't exist
        "#,
    );
}

#[test]
fn resp3_has_arrays_for_types_and_numbers() {
    script(
        &mut Console { is_resp3: true, ..Console::new() },
        r#"
        JSON.SET k $ [1,1.5,"x"] => OK
        JSON.TYPE k => ["array"]
        JSON.TYPE k $[0] => [["integer"]]
        JSON.TYPE none => [(nil)]
        JSON.NUMINCRBY k $[*] 1 => [2, (double) 2.5, (nil)]
        JSON.NUMINCRBY k [0] 1 => [3]
        JSON.NUMINCRBY k x 1 => []
        "#,
    );
}

#[test]
fn filters_compare_search_and_call_functions() {
    let mut console = Console::new();
    let items = r#"[{"i":0,"v":1},{"i":1,"v":2.0},{"i":2,"v":"Alloy","p":"^A"},{"i":3,"v":[1,{"a":1,"b":2}]},{"i":4}]"#;
    run(&mut console, &format!(r#"JSON.SET k $ {{"all":{items},"w":[1.0,{{"b":2,"a":1}}]}}"#));
    for (filter, expected) in [
        ("@.v==2", "1"),
        ("(@.v < 2 || @.v>='A') && !@.x", "0,2"),
        ("@.v != 1", "1,2,3,4"),
        ("@.v==@.none", "4"),
        ("@.v==$.w", "3"),
        ("!(@.v)", "4"),
        ("@.v =~ '(?i)^al\\w'", "2"),
        ("@.v =~ @.p", "2"),
        ("match(@.v, 'A.')||search(@.v,\"x\")", ""),
        ("length(@.v)==5 || count(@..*)>5", "2,3"),
        ("value(@..b)==2 && @.v[?@.a]", "3"),
    ] {
        let path = format!("$.all[?{filter}].i");
        assert_eq!(console.run_args(&[b"JSON.GET", b"k", path.as_bytes()]), format!("\"[{expected}]\""), "{filter}");
    }
    for wrong in ["$[?@.*==1]", "$[?1]", "$[?length(@)]", "$[?f(@)]", "$[?@=~'(']", "$.", "$..", "$['a", "a b", ""] {
        assert!(console.run_args(&[b"JSON.GET", b"k", wrong.as_bytes()]).starts_with("ERR Error occurred"), "{wrong}");
    }
}

#[test]
fn a_write_of_a_followed_server_is_repeated_key_by_key_without_its_condition() {
    let words = |line: &'static str| Vec::from_iter(line.split(' ').map(str::as_bytes));
    let [set, typed, many] = ["JSON.SET k $ 1 NX", "JSON.SET k $ 1 FPHA FP16", "JSON.MSET a $ 1 b .x 2"].map(words);
    let change = |words| SentCommand::on_keys(words, 0).unwrap().change().unwrap();
    assert_eq!(change(&set), StreamChange::Edit { key: b"k", commands: vec![words("JSON.SET k $ 1")], reach: 2 });
    assert_eq!(change(&typed), StreamChange::Spoil(&[b"k"]));
    assert_eq!(change(&many), StreamChange::EditEach(vec![words("JSON.SET a $ 1"), words("JSON.SET b .x 2")]));
}

#[test]
fn a_write_has_the_event_of_its_command_unless_it_changes_nothing() {
    let mut console = Console::new();
    for (line, expected) in [
        ("JSON.SET k $ {\"a\":[1]}", "json.set"),
        ("JSON.SET k $.a [1]", "json.set"),
        ("JSON.SET k $.a 1 NX", ""),
        ("JSON.ARRPOP k $.a", "json.arrpop"),
        ("JSON.ARRPOP k $.a", ""),
        ("JSON.TOGGLE k $.a", ""),
        ("JSON.MSET k $.b 1 other $ 1", "json.mset json.mset"),
        ("JSON.FORGET k $.a", "json.del"),
        ("JSON.DEL k", "json.del del"),
    ] {
        assert_eq!(console.events_of(line), expected, "{line}");
    }
}

#[test]
fn a_full_store_refuses_growth_as_a_whole_and_takes_removals() {
    let config = StoreConfig { max_memory: 1 << 20, eviction: EvictionPolicy::NoEviction, ..StoreConfig::default() };
    let (mut console, long) = (Console::with(config), format!("\"{}\"", "x".repeat(50_000)));
    script(&mut console, &format!("JSON.MSET a $ [1,{long}] b $ [2] => OK"));
    let full = (0..).find(|n| run(&mut console, &format!("JSON.SET k{n} $ {long}")) != "OK").unwrap();
    for line in [format!("JSON.MSET a $[0] 7 b $[0] {long} c $ {long} d $ {long}"), format!("JSON.SET b $[0] {long}")] {
        assert!(run(&mut console, &line).starts_with("OOM "), "after {full} documents");
    }
    script(&mut console, "JSON.MGET a b c [0] => [\"1\", \"2\", (nil)]\nJSON.DEL a $[1] => 1\nJSON.GET a => \"[1]\"");
}
