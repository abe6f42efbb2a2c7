//! Values cross Luau's stack whole: on small stacks, while the collector runs, and after errors and panics.

use std::panic::{self, AssertUnwindSafe};
use std::rc::Rc;

use gridkv_lua::Interpreter;

use crate::rig::{MEMORY_BYTES, Rig, assert_has};

/// A coroutine has a small stack of its own, while `mlua` works on that of the main thread.
#[test]
fn builtins_answer_alike_in_a_coroutine() {
    let mut rig = Rig::new();
    for (source, reply) in [
        ("return select('#', cmsgpack.unpack(('a'):rep(8000)))", ":8000|"),
        ("return select('#', struct.unpack(('b'):rep(7000), ('a'):rep(7000)))", ":7001|"),
        ("return {cmsgpack.unpack_limit('abcd', 2, 1)}", "*3|:3|:98|:99|"),
        ("return #cjson.encode(cjson.decode(('['):rep(300) .. '1' .. (']'):rep(300)))", ":601|"),
        ("local t = {'kept'} collectgarbage() return loadstring('return ...')(t)", "*1|$4|kept|"),
        ("return (select(2, loadstring('('))):sub(1, 12)", "$12|loadstring:1|"),
        ("return string.format('%s%%%d%s', 0.5, 2, 'a', 'unused')", "$6|0.5%2a|"),
        ("return #redis.call('reply', ('*1|'):rep(100) .. ':1|')", ":1|"),
    ] {
        assert_eq!(rig.eval(source), reply, "{source}");
        assert_eq!(rig.eval(&format!("return coroutine.wrap(function() {source} end)()")), reply, "{source}");
    }
}

#[test]
fn numbers_and_strings_keep_their_places_in_a_command() {
    let mut rig = Rig::new();
    for count in [1, 31, 32, 33, 100] {
        let source = format!(
            "local words = {{}} for i = 1, {count} do words[i] = i % 3 == 0 and 'w' .. i or i + 0.5 end
            return redis.call('join', unpack(words))"
        );
        let words = (1..=count).map(|at| if at % 3 == 0 { format!("w{at}") } else { format!("{at}.5") });
        assert_eq!(rig.eval(&source), format!("+{}|", Vec::from_iter(words).join(" ")));
    }
}

/// Each input is held only by its slot, and the values that are made of it run the collector several times.
#[test]
fn an_argument_outlives_the_collector() {
    let source = "local items = {} for i = 1, 3000 do items[i] = {('a'):rep(200) .. i} end
        local json, packed = cjson.encode(items), cmsgpack.pack(items)
        for i = 1, 5 do
            assert(cjson.decode(json .. (' '):rep(i))[3000][1] == items[3000][1])
            assert(cmsgpack.unpack(packed .. i)[3000][1] == items[3000][1])
        end
        return 1";
    assert_eq!(Rig::new().eval(source), ":1|");
}

#[test]
fn a_field_makes_a_reply_of_a_table_of_any_length() {
    let mut rig = Rig::new();
    for count in [0, 1, 7, 8, 9, 100] {
        let items = format!("local t = {{}} for i = 1, {count} do t[i] = 1 end");
        assert_eq!(rig.eval(&format!("{items} t.ok = 'fine' return t")), "+fine|");
        assert_eq!(rig.eval(&format!("{items} t.other = 2 return t")), format!("*{count}|{}", ":1|".repeat(count)));
    }
}

#[test]
fn an_unpacked_array_with_holes_has_the_length_of_one_that_has_grown() {
    let source = "for holes = 0, 1023 do
            local packed, grown = '\\154', {}
            for i = 1, 10 do
                local item = bit.band(holes, 2 ^ (i - 1)) == 0 and i or nil
                packed = packed .. cmsgpack.pack(item)
                rawset(grown, i, item)
            end
            if #cmsgpack.unpack(packed) ~= #grown then return holes end
        end";
    assert_eq!(Rig::new().eval(source), "$-1|");
}

#[test]
fn an_error_that_luau_raises_inside_a_builtin_is_an_error_of_the_script() {
    let mut rig = Rig::new();
    for (call, part) in [
        ("cmsgpack.unpack('\\129\\192\\1')", "user_script:1: table index is nil"),
        ("cmsgpack.unpack('\\129' .. cmsgpack.pack(0/0, 1))", "user_script:1: table index is NaN"),
        ("redis.call('reply', '%1|_|:1|')", "table index is nil"),
    ] {
        assert_has(&rig.eval(call), part, call);
        let caught = format!("return {{select(2, pcall(function() {call} end)), redis.call('ping')}}");
        assert_has(&rig.eval(&caught), &format!("{part}|+PONG|"), call);
    }
}

#[test]
fn the_inputs_of_a_failed_script_do_not_reach_a_function() {
    let mut rig = Rig::new();
    let library = rig.load("redis.register_function('f', function() return loadstring('return ARGV')() end)").unwrap();
    for source in ["error('own')", "redis.call('abort')", "string.rep('a', 1e9)"] {
        rig.eval_with(source, &[b"secret"]);
        assert_has(&rig.fcall(library, "f"), "nonexistent global variable 'ARGV'", source);
    }
}

#[test]
fn a_panic_in_an_interrupt_reaches_the_caller() {
    let mut rig = Rig::new();
    rig.lua = Interpreter::new(MEMORY_BYTES, Rc::new(|| panic!("the host fails"))).unwrap();
    let endless = "pcall(coroutine.wrap(function() while true do end end)) redis.call('survived')";
    assert!(panic::catch_unwind(AssertUnwindSafe(|| rig.eval(endless))).is_err());
    assert_eq!(rig.eval("return redis.call('ping')"), "+PONG|");
    assert_eq!(rig.host.seen, ["ping"]);
}
