//! Endless, greedy and deep scripts end, and the interpreter serves the next script.

use std::panic::{self, AssertUnwindSafe};

use crate::rig::{MEMORY_BYTES, Rig, assert_has, on_large_stack};

/// The ways in which a script may try to outlive the failure of `f`.
const CATCHES: [&str; 6] = [
    "f()",
    "pcall(f)",
    "xpcall(f, f)",
    "coroutine.resume(coroutine.create(f))",
    "pcall(coroutine.wrap(function() pcall(f) end))",
    "pcall(table.sort, {1, 2}, f)",
];

fn assert_ends(rig: &mut Rig, body: &str, polls: u64, end: &str) {
    for catch in CATCHES {
        rig.polls_left.set(polls);
        let source = format!("local function f() {body} end {catch} redis.pcall('survived')");
        assert_eq!(rig.eval(&source), end, "{source}");
        assert!(rig.host.seen.drain(..).all(|name| name != "survived"), "{source}");
        rig.polls_left.set(u64::MAX);
        assert_eq!(rig.eval("return #ARGV[1]:rep(4e6)"), ":8000000|", "after {source}");
    }
}

#[test]
fn an_endless_script_is_interrupted() {
    let mut rig = Rig::new();
    for body in [
        "while true do end",
        "while true do redis.pcall('ping') end",
        "for _ in math.abs, 1 do end",
        "string.find(('a'):rep(200), ('a*'):rep(20) .. 'b')",
        "string.match(('a'):rep(1e5), '[' .. ('b'):rep(50) .. 'a]*')  string.match('aaaa', 'b')",
        "table.sort({('ab'):rep(5000):byte(1, -1)})",
        "table.foreach({('ab'):rep(5000):byte(1, -1)}, redis.debug)",
        "local t = {} for i = 1, 60 do t = {t, t} end cjson.encode(t)",
        "cjson.encode_sparse_array(false, 0) cjson.encode({[2^31 - 1] = 1})",
        "cjson.decode('[' .. ('1,'):rep(1e5) .. '1]')",
        "local t = {} for i = 1, 9 do t[i] = t end cmsgpack.pack(t)",
        "cmsgpack.unpack('\\220\\255\\255' .. ('a'):rep(65535))",
        "struct.size((' '):rep(1e5))",
        "for i = 1, 9 do loadstring('') end",
        "for i = 1, 9 do collectgarbage() end",
        "local s = ('a'):rep(8e6) for i = 1, 1000 do end",
    ] {
        assert_ends(&mut rig, body, 3, "Interrupted");
    }
}

#[test]
fn a_greedy_script_runs_out_of_memory() {
    let mut rig = Rig::new();
    let repeated = "local s, t = ('a'):rep(1e6), {} for i = 1, 5000 do t[i] = s end";
    for body in [
        "string.rep('a', 1e9)",
        "local s = 'a' while true do s = s .. s end",
        "local s, t = ('a'):rep(11e6) while true do t = {t} end",
        "local s = ('a'):rep(11e6) cjson.decode('[' .. ('[],'):rep(3e5) .. '1]')",
        // Only small inputs allocate in the second loop.
        "local t, json = {}, '[' .. ('[],'):rep(600) .. '1]'
            for i = 1, 2000 do t[i] = 0 end for i = 1, 2000 do t[i] = cjson.decode(json) end",
        "local s, t = ('a'):rep(14e6), {} for i = 1, 99 do t[i] = loadstring('x=[[' .. i .. s:sub(-1e5) .. ']]') end",
        &format!("{repeated} table.concat(t)"),
        &format!("{repeated} cmsgpack.pack(t)"),
        &format!("{repeated} struct.pack(('s'):rep(#t), unpack(t))"),
        &format!("{repeated} redis.pcall('echo', unpack(t))"),
        &format!("{repeated} redis.log(0, unpack(t))"),
    ] {
        assert_ends(&mut rig, body, u64::MAX, "OutOfMemory");
    }
    assert_eq!(rig.eval(&format!("{repeated} cjson.encode(t)")), "OutOfMemory");
    assert_eq!(rig.eval_with("return 1", &[&vec![0; MEMORY_BYTES]]), "OutOfMemory");
    assert_eq!(rig.eval("for i = 1, 200 do local s = ('a'):rep(1e6 + i) end return 1"), ":1|", "garbage is collected");
}

/// Each script keeps less than half of the heap, and drops several times its size.
#[test]
fn garbage_does_not_fill_the_heap() {
    let in_a_row = String::from_iter((0..12).map(|at| format!("made = big .. {at} ")));
    let mut failed = Vec::new();
    for body in [
        "made = redis.call('join', big, i)",
        "made = big .. i",
        "made = big:sub(i)",
        "made = ('b'):rep(#big + i)",
        "made = big:sub(i):upper():reverse()",
        "made = ('%s%d'):format(big, i)",
        "made = ('x'):rep(30 + i):gsub('x', big:sub(1, #big / 42))",
        "local t, piece = {}, big:sub(1, #big / 100) for j = 1, 100 + i do t[j] = piece end made = table.concat(t)",
        "made = cjson.decode(cjson.encode({big .. i}))",
        "made = cmsgpack.unpack(cmsgpack.pack(big .. i))",
        "made = struct.pack('si', big, i)",
        "made = {} for j = 1, 2 ^ 17 do made[j] = j end",
        "made = coroutine.wrap(function() return big .. i end)()",
        &in_a_row,
    ] {
        for bytes in [MEMORY_BYTES / 8, MEMORY_BYTES / 6, MEMORY_BYTES / 5] {
            let source = format!("local big = ('a'):rep({bytes}) for i = 1, 8 do local made {body} end return 1");
            if Rig::new().eval(&source) != ":1|" {
                failed.push(source);
            }
        }
    }
    assert!(failed.is_empty(), "{failed:#?}");
}

#[test]
fn a_reply_gets_the_room_of_values_that_were_just_dropped() {
    let source = "local piece, kept = ('a'):rep(2e6), {}
        local function fill() for i = 1, 5 do kept[i] = piece .. i end end
        fill() collectgarbage() kept = nil
        return #redis.call('join', piece, piece, piece).ok";
    assert_eq!(Rig::new().eval(source), ":6000002|");
}

#[test]
fn no_text_of_a_script_passes_for_an_error_of_the_interpreter() {
    let mut rig = Rig::new();
    for text in [
        "not enough memory",
        "error in error handling",
        "the script was ended",
        "[sandbox]:1: text",
        "attempt to modify a readonly table",
        "\0not enough memory\0",
    ] {
        for (caught, place) in [
            ("pcall(error, text, 0)", ""),
            ("pcall(error, text)", ""),
            ("pcall(error, text, 99)", ""),
            ("pcall(error, {err = text})", ""),
            ("pcall(function() error(select(2, pcall(f)), 0) end)", ""),
            ("xpcall(f, tostring)", ""),
            ("coroutine.resume(coroutine.create(f))", ""),
            ("pcall(coroutine.wrap(f))", ""),
            ("coroutine.wrap(function() return pcall(f) end)()", ""),
            ("pcall(table.sort, {1, 2}, f)", ""),
            ("pcall(function() error(text) end)", "user_script:1: "),
            ("pcall(function() assert(false, text) end)", "user_script:1: "),
        ] {
            let source = format!(
                "local text = ARGV[1] local function f() error(text, 0) end local _, found = {caught}
                return found == '{place}' .. text or found"
            );
            assert_eq!(rig.eval_with(&source, &[text.as_bytes()]), ":1|", "{text}: {caught}");
        }
        let reply = format!("-ERR {} script: SHA, on @user_script:1.|", text.replace('\0', "\\x00"));
        assert_eq!(rig.eval_with("error(ARGV[1], 0)", &[text.as_bytes()]), reply);
    }
    let twice = "local function f() error('own') end return (select(2, xpcall(f, f)))";
    for source in [twice, &format!("return coroutine.wrap(function() {twice} end)()")] {
        assert_eq!(rig.eval(source), "$23|error in error handling|");
    }
}

#[test]
fn no_script_outlives_an_abort_or_a_panic_of_the_host() {
    let mut rig = Rig::new();
    assert_ends(&mut rig, "redis.pcall('abort')", u64::MAX, "Aborted");
    assert!(panic::catch_unwind(AssertUnwindSafe(|| rig.eval("pcall(redis.call, 'panic')"))).is_err());
    assert_eq!(rig.eval("return redis.call('ping')"), "+PONG|");
}

#[test]
fn a_result_is_bounded_in_depth_size_and_time() {
    let mut rig = Rig::new();
    assert_eq!(rig.eval("local t = {} t[1] = t return t"), "*1|".repeat(128) + "-ERR reached lua stack limit|");
    let branching = "local t = {} t[1], t[2] = t, {map = t} return t";
    assert_eq!(rig.eval(branching), "-ERR The script's reply is longer than 1048576 bytes|");
    rig.polls_left.set(1);
    assert_eq!(rig.eval(branching), "Interrupted");
}

#[test]
fn searches_that_luau_cannot_interrupt_are_linear_or_refused() {
    let mut rig = Rig::new();
    assert_eq!(rig.eval("return ('a'):rep(4e6):find(('a'):rep(2e6) .. 'b')"), "$-1|");
    for name in ["find", "match", "gmatch", "gsub"] {
        let source = format!("string.{name}(('a'):rep(1e6), '[' .. ('b'):rep(1e4) .. 'a]*', 1)");
        assert_has(&rig.eval(&source), "pattern too complex", &source);
    }
}

#[test]
fn the_compiler_does_not_fold_huge_constants() {
    assert_eq!(Rig::new().eval(&format!("local s = 'a' {} return s", "local s = s .. s ".repeat(28))), "OutOfMemory");
}

/// Each recursion runs below as many nested calls from C as Luau allows.
#[test]
fn the_deepest_scripts_fit_on_the_stack() {
    on_large_stack(|| {
        let mut rig = Rig::new();
        let mut below_calls = |body: &str| {
            let source = format!(
                "local function f(n) if n == 0 then {body} else string.gsub('a', 'a', function() f(n - 1) end) end end f(190)"
            );
            rig.eval(&source)
        };
        for (body, part) in [
            ("f(190)", "stack overflow"),
            ("cjson.decode_max_depth(1e9) cjson.decode(('{\"a\":'):rep(1e5))", "too many nested"),
            ("cjson.encode_max_depth(1e9) local t = {} t.t = t cjson.encode(t)", "excessive nesting"),
            ("cmsgpack.unpack(('\\145'):rep(1e5))", "Too many nested"),
            ("string.find(('a'):rep(9999), ('a?'):rep(9999))", "too complex"),
        ] {
            assert_has(&below_calls(body), part, body);
        }
        let nests =
            [("(", ")"), ("{", "}"), ("f(", ")"), ("", "+x"), ("", ".x"), ("", "()"), ("x..", ""), ("`{", "}`")];
        for (open, close) in nests.into_iter().chain([("function() return ", " end"), ("x::typeof(", ")")]) {
            for depth in [240, 330, 490, 990, 10_000] {
                let body =
                    format!("loadstring('return ' .. ('{open}'):rep({depth}) .. 'x' .. ('{close}'):rep({depth}))");
                assert_eq!(below_calls(&body), "$-1|", "{body}");
            }
        }
    });
}

/// The heap becomes full at another allocation in each round.
#[test]
fn memory_may_run_out_anywhere() {
    let source = "local ballast, kept = ('a'):rep(ARGV[1] - collectgarbage('count') * 1024), {}
        for i = 1, 1e9 do
            local text = ('b'):rep(i * 37 % 900)
            kept = {kept, redis.pcall('echo', text .. i), redis.pcall('nothing'), loadstring('return ' .. i),
                cjson.decode(cjson.encode({text, {}})), {pcall(error, text)},
                {pcall(coroutine.wrap(cjson.decode), text)}}
        end";
    let mut rig = Rig::new();
    for round in 0..100 {
        let filled = (MEMORY_BYTES - round * 3001).to_string();
        assert_eq!(rig.eval_with(source, &[filled.as_bytes()]), "OutOfMemory");
        assert_eq!(rig.eval("return redis.call('ping')"), "+PONG|");
    }
}
