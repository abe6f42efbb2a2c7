//! A script reaches nothing outside the sandbox, and leaves nothing for the next one.

use crate::rig::{Rig, assert_has};

#[test]
fn other_globals_do_not_exist() {
    let mut rig = Rig::new();
    let names = "io debug package require print dofile loadfile getfenv setfenv newproxy utf8 typeof rawlen";
    for name in names.split(' ').chain(["vector.create", "bit32.band", "buffer.len"]) {
        assert_has(&rig.eval(&format!("local x = {name}(1, 2, 3) return x")), "nonexistent global variable", name);
    }
}

#[test]
fn every_table_that_scripts_share_is_read_only() {
    let walk = "local seen, count = {}, 0
        local function walk(value, path)
            if value == nil or seen[value] then return end
            seen[value] = true
            walk(getmetatable(value), path .. '^')
            if type(value) ~= 'table' then return end
            count = count + 1
            assert(not (pcall(rawset, value, 'x', 1) or pcall(setmetatable, value, {})), path)
            for key, inner in pairs(value) do walk(inner, path .. '.' .. key) end
        end
        walk(_G, '_G') walk(early, 'early') walk(coroutine.create(walk), 'thread')
        return count > 10";
    let mut rig = Rig::new();
    assert_eq!(rig.eval(&format!("local early {walk}")), ":1|");
    let library = rig.load(&format!("local early = _G redis.register_function('f', function() {walk} end)")).unwrap();
    assert_eq!(rig.fcall(library, "f"), ":1|");
    assert_has(&rig.eval("setmetatable(_G, {})"), "Attempt to modify a readonly table", "");
}

#[test]
fn settings_and_inputs_last_for_one_script() {
    let look = "return {cjson.encode({{1/3}}), redis.call('get', 'k') == false, math.random(1e9), KEYS[1]}";
    let mut rig = Rig::new();
    let change = "cjson.encode_max_depth(1) redis.setresp(3) math.randomseed(1) math.random() KEYS[1] = 'x' return 1";
    assert_eq!(rig.eval(change), ":1|");
    let first = rig.eval(look);
    assert_eq!(first, Rig::new().eval(look));
    assert_ne!(first, rig.eval(look), "the random numbers go on");
    let mut seeded = Rig::new();
    seeded.lua.seed_random(u64::MAX);
    assert_ne!(first, seeded.eval(look));
}

#[test]
fn a_caught_error_is_never_userdata() {
    let source = "local function f() cjson.decode('') end
        return {type(select(2, pcall(f))), select(2, xpcall(f, type)), type(select(2, pcall(coroutine.wrap(f)))),
            type(select(2, coroutine.resume(coroutine.create(f)))), type(select(2, xpcall(f, f)))}";
    for source in [source, &format!("return coroutine.wrap(function() {source} end)()")] {
        assert_eq!(Rig::new().eval(source), format!("*5|{}", "$6|string|".repeat(5)));
    }
}
