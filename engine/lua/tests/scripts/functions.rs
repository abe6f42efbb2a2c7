//! Libraries register functions, and the functions run.

use gridkv_lua::ScriptHash;

use crate::rig::{MEMORY_BYTES, Rig, assert_has};

#[test]
fn both_forms_register_functions_that_share_variables() {
    let mut rig = Rig::new();
    let body = "local count = 0 redis.log(redis.LOG_DEBUG, 'loading')
        redis.register_function('Add', function(keys, args) count = count + 1 return {keys[2], args[1]} end)
        server.register_function{function_name = 'look', description = 'text', flags = {'no-writes'},
            callback = function() return {math.abs(count), redis.call('ping')} end}";
    let hash = rig.load(body).unwrap();
    let library = rig.lua.library(hash).unwrap();
    let listed = library.functions.iter().map(|one| (&*one.name, one.description.as_deref(), one.flags.names()));
    assert_eq!(Vec::from_iter(listed), [("Add", None, vec![]), ("look", Some("text"), vec!["no-writes"])]);
    assert_eq!(rig.lua.flags_of(hash), None);
    assert_eq!(rig.fcall(hash, "aDD"), "*2|$2|k2|$2|a1|");
    assert_eq!(rig.fcall(hash, "look"), "*2|:1|+PONG|");
    assert_eq!(rig.fcall(hash, "other"), "-ERR Function not found|");
}

#[test]
fn the_shebang_names_the_library() {
    let mut rig = Rig::new();
    for (shebang, part) in [
        ("#!LUA name=\"a_1\"", "named a_1."),
        ("", "ERR Missing library metadata"),
        ("#!lua name='a", "ERR Invalid library metadata"),
        ("#! name=a", "ERR Engine '' not found"),
        ("#!lua", "ERR Library name was not given"),
        ("#!lua name=a b=c", "ERR Invalid metadata value given: b=c"),
        ("#!lua name=a name=b", "multiple times"),
        ("#!lua name=a-b", "can only contain"),
    ] {
        let source = format!("{shebang}\nredis.register_function('f', function() end)");
        let loaded = rig.lua.load_library(ScriptHash::of(source.as_bytes()), source.as_bytes());
        assert_has(&loaded.map_or_else(|error| error, |library| format!("named {}.", library.name)), part, shebang);
    }
}

#[test]
fn a_wrong_library_is_refused() {
    let mut rig = Rig::new();
    for (body, part) in [
        ("(", "ERR Error compiling function: user_function:2:"),
        (&format!("local n function g() {}", "n=(do ".repeat(40_000)), "ERR Error compiling function"),
        ("", "ERR No functions registered"),
        ("\nretrun f", "user_function:3: '=' expected near 'f'"),
        ("\nif f then f f end", "user_function:3: Incomplete statement"),
        ("add()", "wrong number of arguments"),
        ("add('f')", "single argument"),
        ("add(nil, f)", "first argument"),
        ("add('f', 1)", "second argument"),
        ("add('', f)", "ERR Function names can only contain"),
        ("add('f', f) add('F', f)", "already exists"),
        ("add{callback = f}", "must get a function name"),
        ("add{function_name = 'f'}", "must get a callback"),
        ("add{description = f}", "description argument given to server.register_function must be a string"),
        ("add{other = 1}", "unknown argument"),
        ("add{flags = 1}", "must be a table"),
        ("add{flags = {'other'}}", "unknown flag"),
        ("for i = 1, 1e5 do add('f' .. i, f) end", "too many functions"),
        ("redis.call('ping')", "nonexistent global variable 'call'"),
        ("return math.abs(1)", "nonexistent global variable 'math'"),
        ("x = 1", "Attempt to modify a readonly table"),
        ("while true do end", "FUNCTION LOAD timeout"),
        ("local s = ('a'):rep(1e9)", "not enough memory"),
        ("local s = ('a'):rep(9e6) add('f', function() return s end)", "not enough memory"),
    ] {
        let error = rig.load(&format!("local add, f = redis.register_function, function() end {body}")).unwrap_err();
        assert_has(&error, part, body);
    }
    assert!(rig.lua.used_bytes() < MEMORY_BYTES / 4);
}

#[test]
fn a_function_cannot_change_its_library() {
    let mut rig = Rig::new();
    for (body, part) in [
        ("x = 1", "-ERR user_function:2: Attempt to modify a readonly table script: on @user_function:2.|"),
        ("early.register_function('g', type)", "can only be called on FUNCTION LOAD command"),
        ("redis.register_function('g', type)", "attempt to call field 'register_function'"),
        ("local job\nreturn 'a'..job.id", "user_function:3: attempt to index local 'job' (a nil value)"),
        ("local job = {at = 1} job.at:len()", "attempt to index field 'at' (a number value)"),
        ("local a, b = {} return a.id, b.id", "attempt to index nil with 'id'"),
        ("return ({})[1].id", "attempt to index nil with 'id'"),
        ("return select(2, pcall(function() return 1 > nil end))", "attempt to compare nil with number"),
        ("return {} < {}", "attempt to compare two table values"),
        ("error('attempt to compare a < b')", "attempt to compare a < b"),
        ("return KEYS", "nonexistent global variable 'KEYS'"),
    ] {
        let hash = rig.load(&format!("local early = redis early.register_function('f', function() {body} end)"));
        assert_has(&rig.fcall(hash.unwrap(), "f"), part, body);
    }
}

#[test]
fn a_library_that_hoards_memory_is_dropped() {
    let mut rig = Rig::new();
    let body = "local t = {} redis.register_function('f', function() rawset(t, #t + 1, ('a'):rep(1e6 + #t)) end)";
    let hash = rig.load(body).unwrap();
    while rig.lua.library(hash).is_some() {
        assert_eq!(rig.fcall(hash, "f"), "$-1|");
    }
    assert!(rig.lua.used_bytes() < MEMORY_BYTES / 4);
}

#[test]
fn a_function_cannot_count_in_its_library_but_may_cache_there() {
    let mut rig = Rig::new();
    let head = "local n, none, t, list = 0, nil, {n = 0}, {}
        local function add(x) n = n + x end add(0)
        redis.register_function('f', function(keys)";
    for (body, variable) in [
        ("n = n + 1", "n"),
        ("add(1)", "n"),
        ("if keys then n = (n % 3) + 1 end", "n"),
        ("n = n - 1 if n < -9 then n = 0 end", "n"),
        ("n += 1", "n"),
        ("t[1e-5] = (t[1e-5] or 0) + 1", "t[]"),
        ("none, n = 1, n + 1", "n"),
        ("t.k = t.k or 0 t.k = t.k + 1", "t.k"),
        ("none = none or {} none[#none + 1] = 1", "none"),
        ("t[tostring 'n'] = t[tostring 'n'] + 1", "t[]"),
        ("none = (none or 0) + 1", "none"),
        ("none = not none", "none"),
        ("t.last = 1; t.n = 1 + t.n", "t.n"),
        ("if not t[keys[1]] then t[keys[1]] = 0 end t[keys[1]] = t[keys[1]] + 1", "t[]"),
        ("list[#list + 1] = 'a'", "list"),
        ("do local list end table.insert(list, 'a')", "list"),
    ] {
        let hash = rig.load(&format!("{head} {body} end)")).unwrap();
        rig.fcall(hash, "f");
        assert_has(&rig.fcall(hash, "f"), &format!("cannot count or collect in '{variable}'"), body);
    }
    for body in [
        "n = 0 for i = 1, 2 do n = n + 1 end return n",
        "n = 1 add(1) return n",
        "none, n = 0, 1 n = n + 1 return n",
        "rawset(t, 'n', 0) t['n'] = t['n'] + 2 return t.n",
        "n = n + 2 local depth = n n = n - 2 return depth",
        "t = {n = 1} t.n = t.n + 1 return t.n",
        "none = none or 1 + 1 return none",
        "t[keys[1]] = t[keys[1]] or #keys + 0 return t[keys[1]]",
        "if #list == 0 then table.insert(list, 1) list[#list + 1] = 2 end return #list",
        "local n = n + 1 n = n + 1 return n",
        "return (function(n) n = n + 1 return n end)(1)",
        "for _, n in ipairs{1} do n = n + 1 return n end",
        "local copy = {n = n + 2} copy.n = copy.n + n return copy.n",
        "n = 2 local m = n + 1 return if m == n + 1 then n else m",
    ] {
        let hash = rig.load(&format!("{head} {body} end)")).unwrap();
        assert_eq!([(); 2].map(|()| rig.fcall(hash, "f")), [":2|"; 2], "{body}");
    }
}
