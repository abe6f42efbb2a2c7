// Throws and catches Luau's exceptions for binding.rs, so that none meets a frame of Rust, and takes the place of
// Luau's printer of numbers. It decides nothing.

#include <cstddef>
#include <exception>

struct lua_State;

// False if `step` has raised an error.
template <typename Step> static bool attempt(Step step) {
    try {
        step();
        return true;
    } catch (const std::exception &) {
        return false;
    }
}

extern "C" {

// Of Luau. The crate that builds it does not pass its headers on.
[[noreturn]] void lua_error(lua_State *);
void lua_createtable(lua_State *, int, int);
void lua_pushlstring(lua_State *, const char *, std::size_t);
void lua_pushnil(lua_State *);
void lua_rawcheckstack(lua_State *, int);
int lua_rawgetfield(lua_State *, int, const char *);
void lua_rawset(lua_State *, int);
void lua_rawsetfield(lua_State *, int, const char *);
void lua_rawseti(lua_State *, int, int);

// Of binding.rs.
int gridkv_lua_run_builtin(lua_State *);
bool gridkv_lua_must_end(lua_State *, int);
std::size_t gridkv_lua_print_number(char *, double);

// Luau calls these two.

int gridkv_lua_builtin(lua_State *thread) {
    const int results = gridkv_lua_run_builtin(thread);
    if (results < 0) {
        lua_error(thread);
    }
    return results;
}

void gridkv_lua_interrupt(lua_State *thread, int collector_phase) {
    if (gridkv_lua_must_end(thread, collector_phase)) {
        // A running Lua function may have no free slot.
        lua_rawcheckstack(thread, 1);
        lua_pushnil(thread);
        lua_error(thread);
    }
}

// Rust calls the others.

bool gridkv_lua_createtable(lua_State *thread, int items, int fields) {
    return attempt([=] { lua_createtable(thread, items, fields); });
}

bool gridkv_lua_pushlstring(lua_State *thread, const char *start, std::size_t length) {
    return attempt([=] { lua_pushlstring(thread, start, length); });
}

bool gridkv_lua_rawcheckstack(lua_State *thread, int slots) {
    return attempt([=] { lua_rawcheckstack(thread, slots); });
}

bool gridkv_lua_rawgetfield(lua_State *thread, int table, const char *name) {
    return attempt([=] { lua_rawgetfield(thread, table, name); });
}

bool gridkv_lua_rawset(lua_State *thread, int table) {
    return attempt([=] { lua_rawset(thread, table); });
}

bool gridkv_lua_rawsetfield(lua_State *thread, int table, const char *name) {
    return attempt([=] { lua_rawsetfield(thread, table, name); });
}

bool gridkv_lua_rawseti(lua_State *thread, int table, int index) {
    return attempt([=] { lua_rawseti(thread, table, index); });
}
}

// Luau turns each number into text with this function, as for `..`, and has no setting for it. It is the only symbol of
// Luau's lnumprint.cpp, so the linker leaves that file out. It must stay in this file, which is always linked: then a
// linker that takes Luau's file too reports a duplicate, instead of choosing in silence.
char *luai_num2str(char *text, double number) {
    return text + gridkv_lua_print_number(text, number);
}
