//! The interpreter of a core, which is made at first use, and the budgets of a script.
//!
//! A script's own error keeps its earlier writes, as in Redis. One that is ended for its time or its memory, or by
//! `SCRIPT KILL`, is undone, and so is the transaction around it.
//!
//! Not here: what it may call (`calls`), and Lua (the crate `gridkv-lua`).

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_engine::command::{Spec, script_keys};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_lua::{Interpreter, Invocation, LibraryFunction, ScriptEnd, ScriptFlags, ScriptHash};
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Urgency};
use gridkv_net::request::packed::discarded;
use gridkv_net::resp::{Protocol, Writer};
use rustix::time::{ClockId, clock_gettime};

use super::calls::{ScriptCalls, ScriptStop};
use super::libraries::StoredFunction;
use super::sources::{KnownScripts, ScriptName, ScriptSource};
use super::{AtomicWork, KeySpan, WorkHalt, WorkReach, WorkResult};
use crate::config::settings::Settings;
use crate::data::CoreState;
use crate::data::progress::note_progress;

/// An interpreter gets half of the memory for clients, within these bounds.
const LEAST_MEMORY: usize = 8 << 20;
const MOST_MEMORY: usize = 64 << 20;
/// The time for the body of a library.
const TIME_OF_LIBRARY: Duration = Duration::from_millis(200);
/// From then on a script counts as slow.
const MOMENT: Duration = Duration::from_millis(1);

const KILLED: &str = "ERR Script killed by user with SCRIPT KILL; nothing was done";
const TOO_LONG: &str =
    "ERR the script has run for longer than script-time-limit; nothing was done: work in several calls";
const TOO_LARGE: &str = "OOM the scripts of a core have 64 MiB, or half of maxmemory-clients, and this one needs \
    more; nothing was done: work in several calls";

/// The interpreter of a core, and the time of its scripts.
#[derive(Default)]
pub(super) struct CoreInterpreter {
    idle: Cell<Option<Box<Interpreter>>>,
    watch: Rc<RefCell<ScriptWatch>>,
}

/// The time of the running script. CPU time counts, so that a busy machine ends no short script.
#[derive(Default)]
struct ScriptWatch {
    /// `None` between scripts.
    began: Option<Instant>,
    allowed: Duration,
    may_be_killed: bool,
    /// Those of this core's node. It stays from script to script, because all cores share its count of references.
    known: Option<Arc<KnownScripts>>,
    /// The CPU time and the count of kills when it became slow.
    slow_since: Option<(Duration, u64)>,
}

impl ScriptWatch {
    fn begin(&mut self, now: Instant, allowed: Duration, known: Option<&Arc<KnownScripts>>) {
        // A panic may have skipped the end of the last script.
        self.end();
        (self.began, self.allowed, self.may_be_killed) = (Some(now), allowed, known.is_some());
        if self.known.is_none() {
            self.known = known.cloned();
        }
    }

    fn look(&mut self) -> Option<ScriptStop> {
        let elapsed = Some(self.began?.elapsed()).filter(|elapsed| *elapsed >= MOMENT)?;
        note_progress();
        let known = self.known.as_ref().filter(|_| self.may_be_killed);
        let kills = known.map_or(0, |known| known.kills.load(Ordering::Relaxed));
        let (since, kills_before) = *self.slow_since.get_or_insert_with(|| {
            known.iter().for_each(|known| _ = known.slow.fetch_add(1, Ordering::Relaxed));
            (cpu_time(), kills)
        });
        if kills != kills_before {
            return Some(ScriptStop::AtLimit(KILLED.into()));
        }
        (elapsed > self.allowed && cpu_time() - since > self.allowed).then_some(ScriptStop::OutOfTime)
    }

    /// Returns the CPU time at which the script became slow.
    fn end(&mut self) -> Option<Duration> {
        self.began = None;
        let (since, _) = self.slow_since.take()?;
        if let Some(known) = self.known.as_ref().filter(|_| self.may_be_killed) {
            known.slow.fetch_sub(1, Ordering::Relaxed);
        }
        Some(since)
    }
}

fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

fn memory_of(settings: &Settings) -> usize {
    (settings.config.limits.maxmemory_clients / 2).clamp(LEAST_MEMORY, MOST_MEMORY)
}

impl CoreInterpreter {
    /// Why the running script must end, if so.
    pub(super) fn why_stop(&self) -> Option<ScriptStop> {
        self.watch.borrow_mut().look()
    }

    fn with<T, E: From<String>>(
        &self,
        settings: &Settings,
        work: impl FnOnce(&mut Interpreter) -> Result<T, E>,
    ) -> Result<T, E> {
        let new = || {
            let watch = self.watch.clone();
            let must_stop = Rc::new(move || watch.borrow_mut().look().is_some());
            let lua = Interpreter::with_version(settings.config.redis_version.0, memory_of(settings), must_stop)?;
            lua.seed_random(crate::clock::random_seed());
            Ok::<_, String>(Box::new(lua))
        };
        let mut lua = self.idle.take().map_or_else(new, Ok)?;
        let result = work(&mut lua);
        self.idle.set(Some(lua));
        result
    }
}

/// The name of a script. Fails without the feature `lua`.
pub(crate) fn name_of(text: &[u8]) -> Result<ScriptName, &'static str> {
    Ok(ScriptHash::of(text).to_bytes())
}

/// Whether a script compiles.
pub(crate) fn check(source: &ScriptSource, state: &CoreState) -> Result<(), String> {
    let hash = ScriptHash::parse(&source.name).expect("`name_of` has made it");
    state.tools.lua.with(&state.settings, |lua| lua.compile(hash, &source.text).map(drop))
}

/// Runs the body of a library. Returns its name and its functions.
pub(crate) fn list_library(code: &[u8], state: &CoreState) -> Result<(String, Vec<StoredFunction>), String> {
    state.tools.lua.watch.borrow_mut().begin(Instant::now(), TIME_OF_LIBRARY, None);
    let library = state.tools.lua.with(&state.settings, |lua| lua.load_library(ScriptHash::of(code), code));
    state.tools.lua.watch.borrow_mut().end();
    let stored = |LibraryFunction { name, description, flags }| StoredFunction {
        name,
        description,
        flags: flags.names().into_iter().map(str::to_owned).collect(),
    };
    library.map(|library| (library.name, library.functions.into_iter().map(stored).collect()))
}

/// Has the interpreter know a script, or the library of a `function`.
fn compiled(
    lua: &mut Interpreter,
    watch: &RefCell<ScriptWatch>,
    name: &[u8],
    function: &[u8],
    work: &AtomicWork,
) -> Result<(ScriptHash, ScriptFlags), ScriptStop> {
    let hash = ScriptHash::parse(name).ok_or(WorkHalt::NoSource)?;
    let source = || work.sources.iter().find(|source| source.name == name).ok_or(WorkHalt::NoSource);
    // Compiling does not count.
    let restart_watch = || watch.borrow_mut().began = Some(Instant::now());
    if function.is_empty() {
        let flags = match lua.flags_of(hash) {
            Some(flags) => flags,
            None => lua.compile(hash, &source()?.text).inspect(|_| restart_watch())?,
        };
        return Ok((hash, flags));
    }
    if lua.library(hash).is_none() {
        lua.load_library(hash, &source()?.text)?;
        restart_watch();
    }
    let mut functions = lua.library(hash).into_iter().flat_map(|library| &library.functions);
    let found = functions.find(|known| known.name.as_bytes().eq_ignore_ascii_case(function));
    Ok((hash, found.ok_or_else(|| "ERR Function not found".to_owned())?.flags))
}

/// Runs the script of this name, or a function of that library. Appends its reply to `out`, and adds its messages to
/// `result`.
pub(super) fn run(
    reach: &mut WorkReach<'_, '_>,
    (spec, args, database): (&'static Spec, &[&[u8]], Database),
    (name, function): (&[u8], &[u8]),
    result: &mut WorkResult,
    out: &mut Vec<u8>,
) -> Result<(), WorkHalt> {
    let (own, memory) = (&reach.tools.lua, memory_of(reach.settings));
    // The scripts of a transaction have one budget.
    let allowed = reach.settings.script_time().saturating_sub(reach.script_time);
    let (work, start) = (reach.work, out.len());
    let began = if work.is_transaction { Instant::now() } else { reach.began };
    reach.last_error = None;
    let ran = own.with(reach.settings, |lua| {
        let keys = script_keys(args).map_err(str::to_owned)?;
        own.watch.borrow_mut().begin(began, allowed, work.known.as_ref());
        let (hash, flags) = compiled(lua, &own.watch, name, function, work)?;

        let (keys, args, resp3) = (&args[keys.clone()], &args[keys.end..], work.protocol == Protocol::Resp3);
        if let (KeySpan::Shard(..), Some(first)) = (&reach.span, keys.first()) {
            reach.admit_key(&reach.together.inner(database, first))?;
        }
        if let KeySpan::Lent(lent) = &mut reach.span {
            lua.seed_random(lent.next_seed());
        }
        reach.attempt(true, |reach| {
            let budget = reach.own.budget();
            let mut calls =
                ScriptCalls::new(reach, (&mut result.shown, &mut result.of_scripts), database, (spec, flags), memory)?;
            let call = Invocation { keys, args, resp3, most_reply_bytes: memory };
            let end = match function {
                [] => lua.run(hash, &call, &mut calls, out),
                _ => lua.run_function(hash, function, &call, &mut calls, out),
            };
            match end {
                ScriptEnd::Replied => {}
                ScriptEnd::Aborted => return Err(calls.stop.expect("each abort has its reason")),
                ScriptEnd::Interrupted => return Err(own.why_stop().unwrap_or(ScriptStop::OutOfTime)),
                ScriptEnd::OutOfMemory => return Err(ScriptStop::AtLimit(TOO_LARGE.into())),
            }
            if out.len() > work.allowance.bytes() && !work.is_transaction {
                return Err(WorkHalt::Cramped(out.len()).into());
            }
            let need = MemoryNeed::of(out.len() - start + calls.message_bytes);
            if let Some(budget) = budget.filter(|_| need.bytes > FREE_BYTES || work.is_transaction)
                && !budget.grant(&mut result.counted, need, Urgency::Next)
            {
                return Err(ScriptStop::AtLimit(budget.refusal(&result.counted, need)));
            }
            if let Some(source) = work.sources.iter().find(|source| !calls.messages.is_empty() && source.name == name) {
                source.publishes.store(true, Ordering::Relaxed);
            }
            result.deferred.append(&mut calls.messages);
            result.flush = calls.flush.or(result.flush);
            Ok(())
        })
    });
    let slow_since = own.watch.borrow_mut().end();
    if work.is_transaction {
        reach.script_time +=
            began.elapsed().min(MOMENT) + slow_since.map_or(Duration::ZERO, |since| cpu_time() - since);
    }
    let ends_transaction = work.is_transaction && matches!(ran, Err(ScriptStop::AtLimit(_) | ScriptStop::OutOfTime));
    if let Err(stop) = ran {
        let text = match stop {
            ScriptStop::Halted(halt) => return Err(halt),
            ScriptStop::Refused(text) | ScriptStop::AtLimit(text) => text,
            ScriptStop::OutOfTime => TOO_LONG.to_owned(),
        };
        if ends_transaction {
            return Err(WorkHalt::refused(discarded(&text)));
        }
        out.truncate(start);
        Writer::new(work.protocol, out).error(&text);
    }
    reach.end_script(&out[start..]);
    Ok(())
}
