//! What scripts answer, and how they are compiled and kept.

use gridkv_lua::{MOST_SOURCE_BYTES, ScriptFlags, ScriptHash};

use crate::rig::{Rig, assert_has, on_large_stack};

#[test]
fn scripts_answer_as_in_redis() {
    on_large_stack(compare_probes);
}

fn compare_probes() {
    let (mut rig, mut wrong) = (Rig::new(), Vec::new());
    let mut lines =
        include_str!("probes.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#')).peekable();
    while let Some(source) = lines.next() {
        let in_resp2 = lines.next().unwrap();
        let in_resp3 = lines.next_if(|line| line.starts_with(' ')).unwrap_or(in_resp2);
        for (resp3, expected) in [(false, in_resp2.trim()), (true, in_resp3.trim())] {
            rig.resp3 = resp3;
            let found = rig.eval(source);
            if found != expected {
                wrong.push(format!("{source}\n  Redis: {expected}\n  found: {found}"));
                break;
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn the_documented_differences_hold() {
    let mut rig = Rig::new();
    for (source, part) in [
        ("local function f(n) if n == 0 then return 7 end return f(n - 1) end return f(15000)", ":7|"),
        ("local function f() return f() end f()", "stack overflow"),
        ("return #setmetatable({}, {__len = function() return 7 end})", ":7|"),
        ("return select('#', unpack({}, 1, 7999))", ":7999|"),
        ("return select('#', unpack({}, 1, 8000))", "too many results to unpack"),
        ("local n: number = 6 n += 1 return n", ":7|"),
        ("return ('abc'):sub(2, 2^31)", "$0||"),
        ("return #{('abc'):byte(1, 2^31)}", ":0|"),
        ("return #{1, nil, 3, nil}", ":3|"),
        ("local t = {1} table.insert(t, 0, 9) return t[1]", ":1|"),
        ("return #string.format('%s%c', 'a\\0b', 0)", ":4|"),
        ("return ('abc'):match('%g+')", "|abc|"),
        ("local t = setmetatable({}, {__eq = function() return false end}) return t == t", "$-1|"),
        ("local t = {} for i = 1, 2 do t[i] = function() end end return t[1] == t[2]", ":1|"),
        ("return tostring(0xffffffffffffffffff)", "|1.844674407371e+19|"),
        ("return tostring(-0)", "|-0|"),
        ("return coroutine.wrap(function() pcall(coroutine.yield, 7) end)()", ":7|"),
        ("return {server.SERVER_NAME, server.VALKEY_VERSION}", "*1|$6|gridkv|"),
        ("return cmsgpack.unpack('\\207' .. ('\\255'):rep(8)) == 2^64", ":1|"),
        ("return server.REDIS_VERSION", "|8.4.0|"),
    ] {
        assert_has(&rig.eval(source), part, source);
    }
}

#[test]
fn a_source_with_syntax_of_luau_keeps_its_own_arg() {
    let mut rig = Rig::new();
    for source in [
        "local arg = 7 return (function(a: number, ...) return arg end)()",
        "local arg = 7 return (function(...): number return arg end)()",
        "do local arg = #`end 0x1p4` - 2 return (function(...) return arg end)() end",
    ] {
        assert_eq!(rig.eval(source), ":7|", "{source}");
    }
}

#[test]
fn a_library_has_the_implicit_arg_while_it_loads_and_later() {
    let mut rig = Rig::new();
    let body = "local function count(...) return arg.n end local early = count(nil, nil, nil)
        redis.register_function('f', function(...) return {early, count(), arg[2]} end)";
    let library = rig.load(body).unwrap();
    assert_eq!(rig.fcall(library, "f"), "*3|:3|:0|*1|$2|a1|");
}

#[test]
fn each_type_of_reply_passes_through_a_script() {
    let mut rig = Rig::new();
    let mut pass = |reply: &str, resp3| {
        rig.resp3 = resp3;
        rig.eval_with("redis.setresp(3) return redis.call('reply', ARGV[1])", &[reply.as_bytes()])
    };
    for (reply, in_resp2) in [
        ("*3|:-5|-A b|*1|+c|", "*3|:-5|-A b|*1|+c|"),
        ("%1|$1|a|,1.5|", "*2|$1|a|$3|1.5|"),
        ("~1|#f|", "*1|:0|"),
        ("(123|", "$3|123|"),
        (",-inf|", "$4|-inf|"),
        ("=7|txt:a:b|", "$3|a:b|"),
        ("_|", "$-1|"),
    ] {
        assert_eq!([pass(reply, true), pass(reply, false)], [reply, in_resp2]);
    }
    assert_has(&pass(&"*1|".repeat(100_000), true), "cannot be given to a script", "a deep reply");
}

#[test]
fn the_host_gets_long_commands_questions_and_the_log() {
    let mut rig = Rig::new();
    let source = "redis.log(redis.LOG_NOTICE, 'a', {}, 1.5)
        return {redis.acl_check_cmd('get', 'k'), redis.call('echo', unpack(ARGV))}";
    assert_eq!(rig.eval_with(source, &[vec![&b"a"[..]; 7_998], vec![b"z"]].concat()), "*2|$-1|$1|z|");
    assert_eq!(rig.host.seen, ["2: a 1.5", "echo"]);
}

#[test]
fn sources_are_read_or_refused() {
    let mut rig = Rig::new();
    for (source, part) in [
        ("#!lua flags=\n\nerror('a')", "-ERR user_script:3: a script: SHA, on @user_script:3.|"),
        ("\nstring.find()", "-ERR user_script:2: invalid argument #1"),
        ("#!lua", "ERR Invalid script shebang"),
        ("#!js\n", "ERR Unexpected engine in script shebang: #!js"),
        ("#!lua a=b\n", "ERR Unknown lua shebang option: a=b"),
        ("#!lua flags=no-writes,x\n", "ERR Unexpected flag in script shebang: x"),
        ("\n(", "ERR Error compiling script (new function): user_script:2: "),
        ("--\0\nreturn '\x001\\\0'", "$3|\\x001\\x00|"),
        ("return 1\0 + 1", "Error compiling"),
        ("\x06\x03\x01", "Error compiling"),
        (&" ".repeat(MOST_SOURCE_BYTES), "$-1|"),
        (&" ".repeat(MOST_SOURCE_BYTES + 1), "the limit is 262144"),
        ("return select(2, loadstring((' '):rep(262145)))", "the limit is 262144"),
    ] {
        assert_has(&rig.eval(source), part, source);
    }
}

#[test]
fn a_shebang_sets_flags() {
    let (mut lua, hash) = (Rig::new().lua, ScriptHash::of(b""));
    assert_eq!(lua.compile(hash, b""), Ok(ScriptFlags::default()));
    let flags = ScriptFlags { has_shebang: true, no_writes: true, no_cluster: true, ..ScriptFlags::default() };
    assert_eq!(lua.compile(hash, b"#!lua flags=no-cluster,no-writes\r\n"), Ok(flags));
    assert_eq!(lua.flags_of(hash).unwrap().names(), ["no-writes", "no-cluster"]);
}

#[test]
fn a_hash_is_read_in_any_case() {
    let hash = ScriptHash::of(b"a");
    assert_eq!(ScriptHash::parse(hash.to_string().to_uppercase().as_bytes()), Some(hash));
    assert_eq!([ScriptHash::parse(b"abcd"), ScriptHash::parse(&[b'g'; 40])], [None, None]);
}

#[test]
fn the_least_recently_used_code_goes_by_count_and_by_bytes() {
    for (count, padding) in [(1001, 0), (12, 200_000)] {
        let mut rig = Rig::new();
        let source = |number: usize| format!("return {number}{}", " ".repeat(padding));
        let [used, unused] = [0, 1].map(|number| ScriptHash::of(source(number).as_bytes()));
        for number in 0..count {
            assert_eq!(rig.eval(&source(number)), format!(":{number}|"));
            assert!(rig.lua.flags_of(used).is_some());
        }
        assert_eq!(rig.lua.flags_of(unused), None);
    }
}
