-- Builds the globals of scripts and functions. A name that is not listed here does not exist for them.
--
-- Every table that two scripts can reach is frozen. This chunk keeps Luau's own globals, which no script can reach.
-- Its argument holds the functions that are written in Rust: see `builtins` and `errors`.

local builtins = ...
local base, handlers = builtins.base, builtins.handlers

-- Adds the named fields of `source` to `own`.
local function pick(source, names, own)
    for name in string.gmatch(names, "%S+") do
        own[name] = assert(source[name], name)
    end
    return own
end

local function merge(source, own)
    for name, value in source do
        own[name] = value
    end
    return own
end

-- What lasts for one run: `KEYS` and `ARGV`, or under `false` the variables of its library that a function has set.
-- It has the key `true` while a library loads.
local inputs = {}

local function set_library_variable(name)
    local own = rawget(inputs, false) or {}
    own[name] = true
    rawset(inputs, false, own)
end

local function extend_library_variable(name, value)
    local is_blank = not value or value == 0 or value == "" or type(value) == "table" and rawlen(value) == 0
    if is_blank or rawget(inputs, true) then
        return set_library_variable(name)
    end
    local own, outer = rawget(inputs, false), name
    while own and outer do
        if own[outer] then
            return
        end
        outer = string.match(outer, "^(.*)[.[]")
    end
    error(`a function cannot count or collect in '{name}', because each core has its own copy of a library's \z
        variables: keep it in a key, or set it at the start of each call`, 2)
end

-- The globals that only the translation uses: see `implicit_arg` and `library_variables`.
local unlisted = setmetatable({
    __pack_implicit_arg = table.pack,
    __set_library_variable = set_library_variable,
    __extend_library_variable = extend_library_variable,
}, table.freeze({ __index = base.missing_global }))
local strict = table.freeze({ __index = table.freeze(unlisted) })

-- Strings and tables. Luau cannot interrupt its plain search, its sort, or one repetition in a pattern.

-- These bound the product of the lengths of a text and a pattern.
local QUICK_SEARCH, QUICK_MATCH, LONGEST_MATCH = 2 ^ 14, 2 ^ 22, 2 ^ 31

local function work(text, pattern)
    return if type(text) == "string" and type(pattern) == "string" then #text * #pattern else 0
end

local function admit(text, pattern)
    local steps = work(text, pattern)
    if steps > LONGEST_MATCH then
        error("pattern too complex for a string of this length")
    elseif steps > QUICK_MATCH then
        base.poll_at_every_step()
    end
end

-- In Lua 5.1 a search that starts beyond the end starts at the end.
local function within(text, start)
    return if type(start) == "number" and type(text) == "string" and start > #text then #text + 1 else start
end

local strings = pick(string, "byte char format len lower rep reverse sub upper", {})

function strings.find(text, pattern, start, is_plain)
    if work(text, pattern) > QUICK_SEARCH then
        if is_plain or base.is_plain(pattern) then
            return base.find(text, pattern, start)
        end
        admit(text, pattern)
    end
    return string.find(text, pattern, within(text, start), is_plain)
end

function strings.match(text, pattern, start)
    admit(text, pattern)
    return string.match(text, pattern, within(text, start))
end

function strings.gmatch(text, pattern)
    admit(text, pattern)
    return string.gmatch(text, pattern)
end
strings.gfind = strings.gmatch

function strings.gsub(text, pattern, replacement, most)
    admit(text, pattern)
    if type(replacement) == "string" and string.find(replacement, "%", 1, true) then
        replacement = base.replacement(replacement)
    end
    return string.gsub(text, pattern, replacement, most)
end

getmetatable("").__index = table.freeze(strings)
table.freeze(getmetatable(""))

local tables = pick(table, "getn insert maxn remove", { concat = base.concat })

-- A loop in C is interrupted only if the function that it calls is written in Lua.
local function interruptible(callback)
    return function(left, right)
        return callback(left, right)
    end
end

local function is_less(left, right)
    return left < right
end

function tables.sort(list, order)
    table.sort(list, if order == nil then is_less else interruptible(order))
end

function tables.foreach(list, visit)
    return table.foreach(list, interruptible(visit))
end

function tables.foreachi(list, visit)
    return table.foreachi(list, interruptible(visit))
end

local maths = pick(base, "random randomseed", { mod = math.fmod })
pick(math, "abs acos asin atan atan2 ceil cos cosh deg exp floor fmod frexp huge ldexp log10", maths)
pick(math, "max min modf pi pow rad sin sinh sqrt tan tanh", maths)

-- Luau would take a second argument for the base.
function maths.log(number)
    return math.log(number)
end

-- Coroutines.

local coroutines = pick(coroutine, "create running status yield", {})

local function resumed(succeeded, ...)
    if succeeded then
        return true, ...
    end
    return false, handlers.as_value(...)
end

local function unwrapped(succeeded, ...)
    if succeeded then
        return ...
    end
    error((...), 0)
end

function coroutines.resume(...)
    return resumed(coroutine.resume(...))
end

function coroutines.wrap(body)
    local thread = coroutine.create(body)
    return function(...)
        return unwrapped(coroutine.resume(thread, ...))
    end
end

-- `cjson.new`: a copy of `cjson`, whose own settings are in force during each of its calls.
local function new_json()
    local copy, own = merge(builtins.cjson, { new = new_json }), nil
    local function restored(others, ...)
        own = base.swap_json_settings(others)
        return unwrapped(...)
    end
    for name, member in builtins.cjson do
        if type(member) == "function" then
            copy[name] = function(...)
                return restored(base.swap_json_settings(own), pcall(member, ...))
            end
        end
    end
    return copy
end

-- The globals that scripts and functions share.

local shared = {
    _VERSION = "Lua 5.1",
    string = strings,
    table = table.freeze(tables),
    math = table.freeze(maths),
    coroutine = table.freeze(coroutines),
    os = table.freeze({ clock = os.clock }),
    cjson = table.freeze(merge(builtins.cjson, { new = new_json })),
    cmsgpack = table.freeze(merge(builtins.cmsgpack, { _NAME = "cmsgpack", _VERSION = "lua-cmsgpack 0.4.0" })),
}
pick(_G, "gcinfo getmetatable ipairs next pairs rawequal rawget rawset", shared)
pick(_G, "select tonumber tostring type", shared)
pick(base, "collectgarbage loadstring", shared)
pick(builtins, "bit struct", shared)

-- Libraries probe for this limit of Redis, and Luau's own takes long to reach.
function shared.unpack(items, first, last)
    if type(items) == "table" and (tonumber(last) or rawlen(items)) - (tonumber(first) or 1) + 1 >= 8000 then
        error("too many results to unpack", 2)
    end
    return unpack(items, first, last)
end

-- Keeps the text of a script's error from passing for one of Luau: see `errors`.
local function marked(value)
    return if type(value) == "string" then "\0" .. value else value
end

-- A call that holds, and whose results are not used, does not come here.
function shared.assert(holds, ...)
    if holds then
        return holds, ...
    end
    local message = ...
    if type(message) == "string" then
        error(marked(message))
    end
    assert(holds, message)
end

function shared.error(value, level)
    level = tonumber(level) or 1
    if level < 1 then
        error(marked(value), 0)
    end
    error(marked(value), level + 1)
end

function shared.setmetatable(target, ...)
    if type(target) == "table" and table.isfrozen(target) then
        error("Attempt to modify a readonly table")
    end
    return setmetatable(target, ...)
end

function shared.pcall(body, ...)
    return xpcall(body, handlers.for_pcall, ...)
end

function shared.xpcall(body, handler)
    return xpcall(body, function(failure)
        return handler(handlers.as_value(failure))
    end)
end

function shared.load(read, name)
    local pieces = {}
    repeat
        local piece = read() or ""
        table.insert(pieces, piece)
    until piece == ""
    return base.loadstring(table.concat(pieces), name)
end

-- The table `redis`.

local redis = merge(builtins.redis, {})

local function_redis = merge(redis, {})

-- Luau's own message for a call of nil would not name the field.
function function_redis.register_function()
    error("attempt to call field 'register_function' (a nil value)")
end

local loading_redis = pick(redis, "log LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING", {})
pick(redis, "REDIS_VERSION REDIS_VERSION_NUM", loading_redis)
pick(base, "register_function", loading_redis)

-- The entries from Rust.

-- `KEYS` and `ARGV` change, so they lie behind the frozen globals, in a table that `getmetatable` does not show.
-- It is empty between runs, and has room for both.
inputs.KEYS, inputs.ARGV = true, true
table.clear(setmetatable(inputs, strict))

local function globals(names, api, metatable)
    local all = merge(names, { redis = table.freeze(api), server = api })
    all._G = all
    -- A table with a hidden metatable cannot be frozen, so the metatable is filled last.
    local own = {}
    table.freeze(setmetatable(all, own))
    table.freeze(merge(metatable, own))
    return all
end

return {
    inputs = inputs,
    uncaught = handlers.uncaught,
    script_globals = globals(shared, redis, { __index = inputs, __metatable = strict }),
    function_globals = globals(shared, function_redis, strict),
    loading_globals = globals({}, setmetatable(loading_redis, strict), strict),
}
