//! Lets scripts fail in every way, in a program that is built with `panic = "abort"`: `scripts/test-long abort`.
//!
//! Such a program ends when an exception of Luau meets a frame of Rust. Cargo builds no test that way, so this is an
//! example.

#[path = "../tests/scripts/rig.rs"]
mod rig;

use rig::{MEMORY_BYTES, Rig, assert_has, on_large_stack};

/// Each with a part of its outcome.
const FAILURES: &[(&str, &str)] = &[
    ("error('own')", "own"),
    ("error({err = 'OWN text'})", "-OWN text"),
    ("error(setmetatable({}, {__tostring = error}))", "unknown error"),
    ("return {} + 1", "arithmetic"),
    ("return missing", "nonexistent global"),
    ("redis.call('nothing')", "Unknown Redis command"),
    ("redis.call({})", "must be strings"),
    ("redis.call('reply', '%1|_|:1|')", "index is nil"),
    ("redis.call('abort')", "Aborted"),
    ("cjson.decode('{')", "Expected"),
    ("cmsgpack.unpack('\\129' .. cmsgpack.pack(0/0, 1))", "index is NaN"),
    ("struct.unpack('i', '')", "too short"),
    ("bit.band({})", "bad argument"),
    ("assert(loadstring('('))", "loadstring:1"),
    ("local function g() g() end g()", "stack overflow"),
    ("local function g() loadstring('return x') string.gsub('a', 'a', g) end g()", "stack overflow"),
    // The time limit and SCRIPT KILL both arrive through `must_stop`.
    ("while true do end", "Interrupted"),
    ("string.find(('a'):rep(200), ('a*'):rep(20) .. 'b')", "Interrupted"),
    ("struct.size((' '):rep(5e6))", "Interrupted"),
    ("string.rep('a', 1e9)", "OutOfMemory"),
    ("local s = ('a'):rep(9e6) redis.call('join', s, 1)", "OutOfMemory"),
    ("local s = ('a'):rep(14e6) cjson.decode('[' .. ('[],'):rep(1e5) .. '1]')", "OutOfMemory"),
    ("local s = ('a'):rep(14e6) cjson.decode('[' .. ('1,'):rep(2e5) .. '1]')", "OutOfMemory"),
];

fn scripts_and_functions_fail(rig: &mut Rig) {
    for (body, part) in FAILURES {
        let library = rig.load(&format!("redis.register_function('f', function() {body} end)")).unwrap();
        rig.polls_left.set(500);
        assert_has(&rig.fcall(library, "f"), part, body);
        for catch in ["f()", "pcall(f) f()", "xpcall(f, f) f()", "coroutine.wrap(f)()"] {
            rig.polls_left.set(if *part == "Interrupted" { 3 } else { u64::MAX });
            assert_has(&rig.eval(&format!("local function f() {body} end {catch}")), part, body);
        }
    }
    assert_has(&rig.eval("("), "Error compiling", "(");
    assert_eq!(rig.eval_with("return 1", &[&vec![0; MEMORY_BYTES]]), "OutOfMemory");
}

fn libraries_fail_to_load(rig: &mut Rig) {
    for (body, part) in [
        ("(", "Error compiling"),
        ("missing()", "nonexistent global"),
        ("redis.register_function(1)", "register_function"),
        ("while true do end", "timeout"),
        ("local s = 'a' while true do s = s .. s end", "not enough memory"),
    ] {
        assert_has(&rig.load(body).unwrap_err(), part, body);
    }
}

/// The heap becomes full at another allocation in each round.
fn memory_runs_out_anywhere(rig: &mut Rig) {
    let source = "collectgarbage()
        local ballast, kept = ('a'):rep(ARGV[1] - collectgarbage('count') * 1024), {}
        for i = 1, 1e9 do
            local text = ('b'):rep(i * 37 % 900) .. i
            kept = {kept, redis.pcall('join', text), redis.pcall('nothing'), loadstring('return ' .. i),
                cjson.decode(cjson.encode({text, {}})), {pcall(error, text, 2)},
                {pcall(coroutine.wrap(cmsgpack.unpack), text)}}
        end";
    for round in 0..200 {
        let filled = (MEMORY_BYTES - round * 3001).to_string();
        assert_eq!(rig.eval_with(source, &[filled.as_bytes()]), "OutOfMemory");
    }
}

fn main() {
    on_large_stack(|| {
        let mut rig = Rig::new();
        for check in [scripts_and_functions_fail, libraries_fail_to_load, memory_runs_out_anywhere] {
            check(&mut rig);
            assert_eq!(rig.eval("return redis.call('ping')"), "+PONG|");
        }
    });
    println!("survived with panic = {}", if cfg!(panic = "abort") { "abort" } else { "unwind" });
}
