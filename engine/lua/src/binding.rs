//! A safe view of Luau's stack, on its C interface. All unsafe code of the crate is here.
//!
//! `mlua` owns the state, and does what is rare. It wraps each value in a reference and each allocation in a protected
//! call. Here a run is protected as a whole, and values stay where Luau has them:
//!
//! ```text
//!   enter ─▶ lua_pcall ─▶ body ─▶ lua_pcall ─▶ script ─▶ builtin ─▶ host       (no Luau below the host)
//!                                                  └───▶ interrupt ─▶ must_stop
//! ```
//!
//! # Errors
//!
//! Luau raises an error by throwing a C++ exception. **No exception may meet a frame of Rust**: that would end a
//! program that is built with `panic = "abort"`. So `binding.cpp` stands on both sides of Rust:
//!
//! | what may raise | how Rust is kept out of it |
//! |---|---|
//! | a builtin, an interrupt | Rust returns, and then its caller in C++ raises |
//! | `push`, `push_table`, `set_*` | C++ catches. They try again after a collection, and then end the script |
//! | `get_field`, more stack | C++ catches. They try again without the heap's limit, so reading never collects |
//! | the script | [`LuaCall::call`] is a protected call |
//! | `mlua` | It works only while the heap has no limit, and gets no callback of ours |
//!
//! The heap has its limit inside `enter`, except in [`LuaCall::with_lua`]. Tables are used raw, so no metamethod runs,
//! and Luau has no finalizers: only `call` runs Lua code.
//!
//! # Panics
//!
//! The budget catches a **panic of the host**, which ends the script, and is resumed after the run. Any **other panic**
//! passes Luau, which catches only exceptions of C++. The state then stays as it is inside that builtin. Using or
//! closing it from there is sound, but it keeps the frames of the script, so its owner should drop it.

#![allow(unsafe_code)]

use std::cell::Cell;
use std::ffi::{CStr, c_char, c_int, c_void};
use std::ptr;
use std::rc::Rc;

use mlua::ffi::{self, lua_State};
use mlua::{Error, Function, Lua, RegistryKey, Result, Value, WeakLua};

use crate::host::{ScriptEnd, ScriptHost};
use crate::numbers;
use crate::state::ScriptState;

// Of `binding.cpp`. Those that return a `bool` are Luau's functions of the same name, with false for an error. The
// stack then has what it had before, and perhaps a message on top.
unsafe extern "C-unwind" {
    fn gridkv_lua_builtin(thread: *mut lua_State) -> c_int;
    fn gridkv_lua_interrupt(thread: *mut lua_State, collector_phase: c_int);
    fn gridkv_lua_createtable(thread: *mut lua_State, items: c_int, fields: c_int) -> bool;
    fn gridkv_lua_pushlstring(thread: *mut lua_State, start: *const c_char, length: usize) -> bool;
    fn gridkv_lua_rawcheckstack(thread: *mut lua_State, slots: c_int) -> bool;
    fn gridkv_lua_rawgetfield(thread: *mut lua_State, table: c_int, name: *const c_char) -> bool;
    fn gridkv_lua_rawset(thread: *mut lua_State, table: c_int) -> bool;
    fn gridkv_lua_rawsetfield(thread: *mut lua_State, table: c_int, name: *const c_char) -> bool;
    fn gridkv_lua_rawseti(thread: *mut lua_State, table: c_int, index: c_int) -> bool;
}

/// A Lua function that is written in Rust, with its name. Its results are what it leaves above its arguments.
pub(crate) type Builtin = (&'static str, fn(&mut LuaCall) -> Result<()>);

/// Pushes the value that a builtin raises for its error.
type PushError = fn(&mut LuaCall, Error) -> Result<()>;

type RunBody<'a> = &'a mut dyn FnMut(&mut LuaCall);

/// A value on the stack.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum LuaItem<'a> {
    Nil,
    /// `cjson.null`.
    Null,
    Boolean(bool),
    Number(f64),
    String(&'a [u8]),
    Table,
    /// With the name of its type.
    Other(&'static str),
}

/// The data of Luau's main thread. The state owns it, so it outlives each call from Luau.
struct BindingContext {
    lua: WeakLua,
    state: Rc<ScriptState>,
    push_error: PushError,
    /// Null, or a `&mut dyn ScriptHost` of the running `enter`. Whoever uses it takes it out meanwhile.
    host: Cell<*mut c_void>,
    /// The same for a [`RunBody`].
    body: Cell<*mut c_void>,
}

pub(crate) struct LuauBinding {
    /// Lives as long as `lua`.
    main: *mut lua_State,
    entry: RegistryKey,
    context: Rc<BindingContext>,
    lua: Lua,
}

impl LuauBinding {
    pub(crate) fn new(lua: &Lua, state: &Rc<ScriptState>, push_error: PushError) -> Result<Self> {
        let (host, body) = Default::default();
        let context = Rc::new(BindingContext { lua: lua.weak(), state: Rc::clone(state), push_error, host, body });
        assert!(lua.set_app_data(Rc::clone(&context)).is_none(), "a state has one binding");
        let mut main = ptr::null_mut();
        // SAFETY: the stack is not touched. `mlua` does not use the data of threads, and it now owns the context.
        unsafe {
            lua.exec_raw::<()>((), |thread| main = ffi::lua_mainthread(thread))?;
            ffi::lua_setthreaddata(main, Rc::as_ptr(&context).cast_mut().cast());
        }
        let entry = lua.create_registry_value(function(lua, &("enter", run_body))?)?;
        Ok(Self { main, entry, context, lua: lua.clone() })
    }

    pub(crate) fn function(&self, builtin: &'static Builtin) -> Result<Function> {
        function(&self.lua, builtin)
    }

    /// From now on all Lua code spends the budget.
    pub(crate) fn start_interrupts(&self) {
        // SAFETY: the state is alive, and has the context that an interrupt needs.
        unsafe { (*ffi::lua_callbacks(self.main)).interrupt = Some(gridkv_lua_interrupt) }
    }

    /// Runs `body` with an empty stack, and lends `host` to the builtins. `None` if Luau has found no room for it.
    pub(crate) fn enter<T>(
        &mut self,
        mut host: Option<&mut dyn ScriptHost>,
        mut body: impl FnMut(&mut LuaCall) -> T,
    ) -> Option<T> {
        struct EndOfLoan<'a>(&'a BindingContext);
        impl Drop for EndOfLoan<'_> {
            fn drop(&mut self) {
                self.0.host.take();
                self.0.body.take();
            }
        }
        let mut answer = None;
        let mut body: RunBody = &mut |call| answer = Some(body(call));
        let loan = EndOfLoan(&self.context);
        self.context.host.set(host.as_mut().map_or(ptr::null_mut(), ptr::from_mut).cast());
        self.context.body.set((&raw mut body).cast());
        limit_heap(&self.lua, self.context.state.budget.memory_bytes);
        // SAFETY: no Lua code is running, because `self` is borrowed. With a free slot, neither reading the registry
        // nor the protected call raises. That call pops the function, and leaves one value if it fails.
        unsafe {
            if ffi::lua_checkstack(self.main, 1) != 0 {
                ffi::lua_rawgeti_(self.main, ffi::LUA_REGISTRYINDEX, self.entry.id());
                if ffi::lua_pcall(self.main, 0, 0, 0) != ffi::LUA_OK {
                    ffi::lua_pop(self.main, 1);
                }
            }
        }
        limit_heap(&self.lua, NO_LIMIT);
        drop(loan);
        answer
    }
}

const NO_LIMIT: usize = 0;

/// Returns the former limit.
fn limit_heap(lua: &Lua, bytes: usize) -> usize {
    lua.set_memory_limit(bytes).expect("the state has the allocator of `mlua`")
}

/// `lua` must have a context.
fn function(lua: &Lua, definition: &'static Builtin) -> Result<Function> {
    // SAFETY: `exec_raw` protects this, and has room for three values. The upvalue is what a builtin expects.
    unsafe {
        lua.exec_raw((), |thread| {
            ffi::lua_pushlightuserdata(thread, ptr::from_ref(definition).cast_mut().cast());
            ffi::lua_pushcclosure(thread, gridkv_lua_builtin, 1);
        })
    }
}

fn run_body(call: &mut LuaCall) -> Result<()> {
    // SAFETY: `enter` has lent the body, and resets the pointer before the body is gone. It is taken, so it is unique.
    let body = unsafe { call.context.body.take().cast::<RunBody>().as_mut() };
    body.expect("only `enter` calls this")(call);
    Ok(())
}

/// Returns the number of results, or -1 with an error on top of the stack.
// SAFETY: no other crate has symbols with this prefix.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn gridkv_lua_run_builtin(thread: *mut lua_State) -> c_int {
    // SAFETY: `function` has set the upvalue, which no script can reach, and `LuauBinding::new` the context. Luau gives
    // a C function its arguments and `LUA_MINSTACK` free slots.
    let (&(name, body), context, len) = unsafe {
        let definition = &*ffi::lua_tolightuserdata(thread, ffi::lua_upvalueindex(1)).cast::<Builtin>();
        (definition, context_of(thread), ffi::lua_gettop(thread) as usize)
    };
    let mut call = LuaCall { thread, context, name, arguments: len, len, room: len + ffi::LUA_MINSTACK as usize };
    let Err(error) = body(&mut call) else { return (call.len - call.arguments) as c_int };
    if (context.push_error)(&mut call, error).is_err() {
        call.push(LuaItem::Nil).expect("`nil` takes no room in the heap");
    }
    assert!(call.len > 0, "the error is on the stack");
    -1
}

/// Luau interrupts code, with a negative phase, and also before and after each step of its collector.
// SAFETY: no other crate has symbols with this prefix.
#[unsafe(no_mangle)]
unsafe extern "C-unwind" fn gridkv_lua_must_end(thread: *mut lua_State, collector_phase: c_int) -> bool {
    // SAFETY: only a state with a binding has this interrupt. Both only read.
    let (state, heap_bytes) = unsafe { (&*context_of(thread).state, ffi::lua_totalbytes(thread, -1)) };
    if state.pace.is_due(heap_bytes) {
        // SAFETY: an interrupt of code may use Luau's whole interface. Around a step, the collector is between two
        // pieces of its work, and its caller is ready for any of them, such as the last marking or a moved stack.
        unsafe { collect(thread, state) }
    }
    if collector_phase >= 0 {
        state.pace.on_step(heap_bytes);
        return false;
    }
    state.budget.on_interrupt(heap_bytes).is_err()
}

/// Writes a number as Lua 5.1 prints it, and returns the length.
// SAFETY: no other crate has symbols with this prefix.
#[unsafe(no_mangle)]
unsafe extern "C" fn gridkv_lua_print_number(target: *mut u8, number: f64) -> usize {
    /// Luau's `LUAI_MAXNUM2STR`.
    const TARGET_BYTES: usize = 48;
    let text = numbers::text(number);
    assert!(text.len() < TARGET_BYTES, "14 digits, a point, two signs and an exponent");
    // SAFETY: Luau gives a buffer of `TARGET_BYTES` on its own stack.
    unsafe { ptr::copy_nonoverlapping(text.as_ptr(), target, text.len()) };
    text.len()
}

/// # Safety
///
/// The thread must be at a point where Luau's collector may run.
#[cold]
unsafe fn collect(thread: *mut lua_State, state: &ScriptState) {
    // SAFETY: the caller's promise. The collector catches the failures of its own allocations.
    state.pace.on_collected(unsafe {
        ffi::lua_gc(thread, ffi::LUA_GCCOLLECT, 0);
        ffi::lua_totalbytes(thread, -1)
    });
    state.budget.poll_at_next_step();
}

/// # Safety
///
/// The thread must belong to a state with a binding, and that state must outlive `'a`.
unsafe fn context_of<'a>(thread: *mut lua_State) -> &'a BindingContext {
    // SAFETY: `LuauBinding::new` has set the pointer, and the state owns its target. That of a coroutine is null.
    unsafe {
        let own = ffi::lua_getthreaddata(thread).cast::<BindingContext>().as_ref();
        own.unwrap_or_else(|| &*ffi::lua_getthreaddata(ffi::lua_mainthread(thread)).cast())
    }
}

/// One call of a [`Builtin`], with its part of the stack. Positions count from zero; a wrong one panics.
///
/// ```text
///   0 .. arguments            .. len               .. room
///   never popped or changed   pushed by the call   free slots that Luau has promised
/// ```
///
/// Each unsafe block below relies on this picture, on `slot` and `table` for its positions, on `grow` for the slots
/// that it fills, on `shrink` for the values that it pops, and on the head of this file for its errors.
pub(crate) struct LuaCall<'a> {
    thread: *mut lua_State,
    context: &'a BindingContext,
    pub(crate) name: &'static str,
    arguments: usize,
    len: usize,
    room: usize,
}

/// How far [`LuaCall::next_pair`] has come.
#[derive(Default)]
pub(crate) struct TableCursor(u32);

impl<'a> LuaCall<'a> {
    pub(crate) fn state(&self) -> &'a ScriptState {
        &self.context.state
    }

    /// `None` while a library loads.
    pub(crate) fn with_host<T>(&self, work: impl FnOnce(&mut dyn ScriptHost) -> T) -> Option<T> {
        let lent = self.context.host.take();
        // SAFETY: `enter` has lent the host, and resets the pointer before the host is gone. It is taken, so it is
        // unique. `work` cannot keep it.
        let answer = unsafe { lent.cast::<&mut dyn ScriptHost>().as_mut() }.map(|host| work(*host));
        self.context.host.set(lent);
        answer
    }

    /// Lends `mlua` for work of a bounded size. The script ends afterwards if the heap is above its limit.
    pub(crate) fn with_lua<T>(&self, work: impl FnOnce(&Lua) -> Result<T>) -> Result<T> {
        let (answer, budget) = (self.without_limit(work), &self.state().budget);
        if self.heap_bytes() > budget.memory_bytes {
            self.collect();
        }
        if self.heap_bytes() > budget.memory_bytes { Err(budget.end(ScriptEnd::OutOfMemory)) } else { answer }
    }

    /// A value of the stack, for use in `with_lua`.
    pub(crate) fn value(&self, at: usize) -> Result<Value> {
        // SAFETY: without a limit the registry can grow. `exec_raw` has room for the one value, and pops it.
        self.without_limit(|lua| unsafe {
            let kept = ffi::lua_ref(self.thread, self.slot(at));
            let value = lua.exec_raw((), |main| _ = ffi::lua_rawgeti_(main, ffi::LUA_REGISTRYINDEX, kept));
            ffi::lua_unref(self.thread, kept);
            value
        })
    }

    /// Garbage included.
    pub(crate) fn heap_bytes(&self) -> usize {
        self.context.lua.upgrade().used_memory()
    }

    pub(crate) fn collect(&self) {
        // SAFETY: a C function may run the collector. Borrowed strings are on the stack, so they stay.
        unsafe { collect(self.thread, self.state()) }
    }

    /// The chunk and the line of each Lua function below this call, the innermost first.
    pub(crate) fn callers(&self) -> impl Iterator<Item = (String, u32)> {
        // SAFETY: zeroes are a valid `lua_Debug`. With these options `lua_getinfo` neither pushes nor allocates, and
        // points `short_src` to a C string in `frame` or in the running function.
        let frames = (1..).map_while(|level| unsafe {
            let mut frame: ffi::lua_Debug = std::mem::zeroed();
            (ffi::lua_getinfo(self.thread, level, c"sl".as_ptr(), &raw mut frame) != 0)
                .then(|| (CStr::from_ptr(frame.short_src).to_string_lossy().into_owned(), frame.currentline))
        });
        frames.filter_map(|(chunk, line)| Some((chunk, line.try_into().ok()?)))
    }

    pub(crate) fn arguments(&self) -> usize {
        self.arguments
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// `None` beyond the last one. A string lasts for the whole call: its slot keeps it, and Luau moves no string.
    #[inline]
    pub(crate) fn argument(&self, at: usize) -> Option<LuaItem<'a>> {
        (at < self.arguments).then(|| self.read(at))
    }

    /// A string lasts until the stack changes.
    #[inline]
    pub(crate) fn item(&self, at: usize) -> LuaItem<'_> {
        self.read(at)
    }

    /// Both callers bound the lifetime.
    #[inline(always)]
    fn read<'s>(&self, at: usize) -> LuaItem<'s> {
        let (thread, slot, mut length) = (self.thread, self.slot(at), 0);
        // SAFETY: these only read. `lua_tolstring` would convert a number, but gets a string.
        unsafe {
            match ffi::lua_type(thread, slot) {
                ffi::LUA_TSTRING => {
                    let start = ffi::lua_tolstring(thread, slot, &raw mut length);
                    LuaItem::String(std::slice::from_raw_parts(start.cast(), length))
                }
                ffi::LUA_TNUMBER => LuaItem::Number(ffi::lua_tonumber(thread, slot)),
                ffi::LUA_TNIL => LuaItem::Nil,
                ffi::LUA_TBOOLEAN => LuaItem::Boolean(ffi::lua_toboolean(thread, slot) != 0),
                ffi::LUA_TLIGHTUSERDATA => LuaItem::Null,
                ffi::LUA_TTABLE => LuaItem::Table,
                ffi::LUA_TFUNCTION => LuaItem::Other("function"),
                ffi::LUA_TTHREAD => LuaItem::Other("thread"),
                _ => LuaItem::Other("userdata"),
            }
        }
    }

    /// A number, or a string that Lua reads as one.
    pub(crate) fn as_number(&self, at: usize) -> Option<f64> {
        let mut is_number = 0;
        // SAFETY: this only reads; the slot keeps its string.
        let number = unsafe { ffi::lua_tonumberx(self.thread, self.slot(at), &raw mut is_number) };
        (is_number != 0).then_some(number)
    }

    /// Pushes anything but a table or another object.
    #[inline(always)]
    pub(crate) fn push(&mut self, item: LuaItem) -> Result<()> {
        assert!(!matches!(item, LuaItem::Table | LuaItem::Other(_)));
        self.grow(1);
        // SAFETY: each pushes one value. Luau copies the string.
        unsafe {
            match item {
                LuaItem::Null => ffi::lua_pushlightuserdata(self.thread, ptr::null_mut()),
                LuaItem::Boolean(truth) => ffi::lua_pushboolean(self.thread, truth.into()),
                LuaItem::Number(number) => ffi::lua_pushnumber(self.thread, number),
                LuaItem::String(text) => {
                    return self
                        .allocate(-1, move |thread| gridkv_lua_pushlstring(thread, text.as_ptr().cast(), text.len()));
                }
                _ => ffi::lua_pushnil(self.thread),
            }
        }
        Ok(())
    }

    pub(crate) fn push_copy(&mut self, at: usize) {
        let slot = self.slot(at);
        self.grow(1);
        // SAFETY: it pushes one value.
        unsafe { ffi::lua_pushvalue(self.thread, slot) }
    }

    /// Pushes a value of the registry, and returns its position.
    pub(crate) fn push_kept(&mut self, key: &RegistryKey) -> usize {
        self.grow(1);
        // SAFETY: it pushes one value, whatever the number is.
        unsafe { ffi::lua_rawgeti_(self.thread, ffi::LUA_REGISTRYINDEX, key.id()) };
        self.len - 1
    }

    /// Pushes a new table with room for so many items and other fields, and returns its position.
    #[inline]
    pub(crate) fn push_table(&mut self, items: usize, fields: usize) -> Result<usize> {
        let [items, fields] = [items, fields].map(|count| c_int::try_from(count).unwrap_or(c_int::MAX));
        self.grow(1);
        // SAFETY: it pushes one value. The counts are not negative.
        self.allocate(-1, move |thread| unsafe { gridkv_lua_createtable(thread, items, fields) })?;
        Ok(self.len - 1)
    }

    /// Pushes `table[index]`. False if that is `nil`.
    #[inline]
    pub(crate) fn get_index(&mut self, table: usize, index: usize) -> bool {
        let table = self.table(table);
        self.grow(1);
        // SAFETY: it pushes one value, whatever the index is.
        unsafe { ffi::lua_rawgeti_(self.thread, table, index as c_int) != ffi::LUA_TNIL }
    }

    /// Pushes `table[name]`, and returns it.
    pub(crate) fn get_field(&mut self, table: usize, name: &CStr) -> LuaItem<'_> {
        let table = self.table(table);
        self.grow(1);
        // SAFETY: it pushes one value.
        self.insist(move |thread| unsafe { gridkv_lua_rawgetfield(thread, table, name.as_ptr()) });
        self.item(self.len - 1)
    }

    /// Pushes the next key and its value, and returns the position of the key. `None` after the last pair.
    #[inline]
    pub(crate) fn next_pair(&mut self, table: usize, cursor: &mut TableCursor) -> Option<usize> {
        let table = self.table(table);
        self.grow(2);
        // SAFETY: it pushes two values, or none and returns -1. It takes any cursor that is not negative.
        let next = u32::try_from(unsafe { ffi::lua_rawiter(self.thread, table, cursor.0 as c_int) });
        let Ok(next) = next else {
            self.len -= 2;
            return None;
        };
        cursor.0 = next;
        Some(self.len - 2)
    }

    /// What `#` gives without a metatable.
    pub(crate) fn table_len(&self, table: usize) -> usize {
        // SAFETY: this only reads.
        unsafe { ffi::lua_objlen(self.thread, self.table(table)) }
    }

    /// Pops a value into `table[index]`.
    #[inline]
    pub(crate) fn set_index(&mut self, table: usize, index: usize) -> Result<()> {
        let table = self.table(table);
        self.shrink(1);
        // SAFETY: it pops one value, whatever the index is.
        self.allocate(1, move |thread| unsafe { gridkv_lua_rawseti(thread, table, index as c_int) })
    }

    /// Pops a value into `table[name]`.
    pub(crate) fn set_field(&mut self, table: usize, name: &CStr) -> Result<()> {
        let table = self.table(table);
        self.shrink(1);
        // SAFETY: it pops one value.
        self.allocate(1, move |thread| unsafe { gridkv_lua_rawsetfield(thread, table, name.as_ptr()) })
    }

    /// Pops a value and the key below it into a table.
    #[inline]
    pub(crate) fn set_pair(&mut self, table: usize) -> Result<()> {
        let table = self.table(table);
        self.shrink(2);
        // SAFETY: it pops two values.
        let step = move |thread| unsafe { gridkv_lua_rawset(thread, table) };
        if step(self.thread) {
            return Ok(());
        }
        self.undo(2);
        match self.item(self.len - 2) {
            LuaItem::Nil => Err(Error::runtime("table index is nil")),
            LuaItem::Number(number) if number.is_nan() => Err(Error::runtime("table index is NaN")),
            _ => self.retry(step),
        }
    }

    /// Empties a table that is not read-only. It keeps its room.
    pub(crate) fn clear(&mut self, table: usize) {
        // SAFETY: the stack stays as it is.
        unsafe { ffi::lua_cleartable(self.thread, self.table(table)) }
    }

    /// Moves the value on top down to this position.
    pub(crate) fn sink(&mut self, at: usize) {
        assert!(at >= self.arguments);
        // SAFETY: it only moves values above the arguments.
        unsafe { ffi::lua_insert(self.thread, self.slot(at)) }
    }

    /// Pops all values from this position on.
    #[inline]
    pub(crate) fn truncate(&mut self, len: usize) {
        let count = self.len.saturating_sub(len);
        self.shrink(count);
        // SAFETY: it pops so many values.
        unsafe { ffi::lua_pop(self.thread, count as c_int) }
    }

    /// Calls a function with all values above it. Its first result takes its place; if this returns false, the result
    /// of `handler` for its error does, or a string if the handler has failed too.
    pub(crate) fn call(&mut self, function: usize, handler: usize) -> bool {
        assert!(handler < function && function < self.len);
        let count = self.len - function;
        self.shrink(count);
        self.len += 1;
        // SAFETY: it pops so many values and pushes one. The code cannot yield: this function has no continuation.
        unsafe { ffi::lua_pcall(self.thread, count as c_int - 1, 1, self.slot(handler)) == ffi::LUA_OK }
    }

    /// Takes a step that may find the heap full. It pops so many values, or pushes one for -1; `len` counts that.
    #[inline(always)]
    fn allocate(&mut self, pops: isize, step: impl Fn(*mut lua_State) -> bool) -> Result<()> {
        if step(self.thread) {
            return Ok(());
        }
        self.undo(pops);
        self.retry(step)
    }

    /// Brings the stack and its count back to where they were before a step that has failed.
    #[cold]
    fn undo(&mut self, pops: isize) {
        self.len = self.len.wrapping_add_signed(pops);
        // SAFETY: it pops at most the message of that step.
        unsafe { ffi::lua_settop(self.thread, self.len as c_int) }
    }

    #[cold]
    fn retry(&mut self, step: impl Fn(*mut lua_State) -> bool) -> Result<()> {
        self.collect();
        if !step(self.thread) {
            self.undo(0);
            return Err(self.state().budget.end(ScriptEnd::OutOfMemory));
        }
        // SAFETY: this only reads.
        self.len = unsafe { ffi::lua_gettop(self.thread) } as usize;
        Ok(())
    }

    /// Takes a step that only the heap's limit can refuse, which leaves no message.
    #[inline(never)]
    fn insist(&self, step: impl Fn(*mut lua_State) -> bool) {
        let is_done = step(self.thread) || self.without_limit(|_| step(self.thread));
        assert!(is_done, "the heap's limit keeps a stack far below Luau's bound of 1 GiB");
    }

    #[cold]
    fn without_limit<T>(&self, work: impl FnOnce(&Lua) -> T) -> T {
        let lua = self.context.lua.upgrade();
        let limit = limit_heap(&lua, NO_LIMIT);
        let answer = work(&lua);
        limit_heap(&lua, limit);
        answer
    }

    /// Luau's index of a position. It fits, because a stack has at most 2²⁶ slots.
    #[inline(always)]
    fn slot(&self, at: usize) -> c_int {
        assert!(at < self.len);
        at as c_int + 1
    }

    #[inline(always)]
    fn table(&self, at: usize) -> c_int {
        let slot = self.slot(at);
        // SAFETY: this only reads.
        assert!(unsafe { ffi::lua_type(self.thread, slot) } == ffi::LUA_TTABLE);
        slot
    }

    /// Counts one or two values that are about to be pushed.
    #[inline(always)]
    fn grow(&mut self, count: usize) {
        if self.len + count > self.room {
            // SAFETY: it makes so many free slots.
            self.insist(|thread| unsafe { gridkv_lua_rawcheckstack(thread, ffi::LUA_MINSTACK) });
            self.room = self.len + ffi::LUA_MINSTACK as usize;
        }
        self.len += count;
    }

    /// Counts values that are about to be popped.
    #[inline(always)]
    fn shrink(&mut self, count: usize) {
        assert!(count <= self.len - self.arguments);
        self.len -= count;
    }
}
