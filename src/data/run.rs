//! The only place that runs requests on this core's shards, whether they come from a session, a sibling, a foreign
//! thread, code on the core, or another node. So each request is guarded, counted and timed in the same way:
//!
//! - A panic discards the partial reply and answers with an error. It affects no other request.
//! - A command is counted by its result: done, failed or refused.
//! - A command that may take long is always timed, others are sampled. A client's slow command is recorded.
//! - Its keys are noted for the hot keys.
//!
//! [`Way`] says where a request goes.
//!
//! Not here: frames ([`crate::data::serve`]), and what a command does (the engine).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use gridkv_engine::Millis;
use gridkv_engine::command::{self, CommandContext, CommandId, Flags, Route, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hot::KeyUse;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::frame::{HAS_REST, OF_PRIMARY};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::resp::Protocol;
use gridkv_net::session::transaction::version_bytes;

use crate::config::settings::Settings;
use crate::data::cold;
use crate::data::flush::{Flushes, NO_FLUSH, empties};
use crate::data::replies::ReplySink;
use crate::data::room::TransactionRoom;
use crate::data::terms::ReplyTerms;
use crate::data::transaction::{self, ShardPast};
use crate::error::PANIC_REPLY;
use crate::metrics::notes::Notes;
use crate::metrics::{CoreMetrics, Watch, slowlog};
use crate::users::address::ClientAddress;

/// If the threshold of the slow log or the latency monitor is below this many microseconds, every command is timed.
const FINE_THRESHOLD_US: u128 = 1000;
/// A command with arguments of this size may be slow, so it is timed.
const LARGE: usize = 64 << 10;

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// This core runs it, as a function call.
    Here,
    /// Over the lane to the sibling that owns its key.
    Lane,
    /// This core owns the key and other nodes hold copies: the core's part in the cluster coordinates the request.
    Replicas,
}

/// The parts of a core that running a request needs.
pub(crate) struct Runner<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) metrics: &'a mut CoreMetrics,
    pub(crate) now: Millis,
    /// `None` for a scratch store and under the replicated log: the node that a client has asked counts the command.
    pub(crate) own: Option<OwnShards<'a>>,
}

/// State of the core's own shards.
pub(crate) struct OwnShards<'a> {
    pub(crate) flushes: &'a Flushes,
    /// Whether no other node holds copies.
    pub(crate) solo: bool,
    pub(crate) notes: Notes<'a>,
    pub(crate) slow: &'a mut Vec<SlowRequest>,
}

/// The sender of a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Asker<'a> {
    /// The client, for the slow log. `None` for the application and for other nodes.
    pub(crate) client: Option<AskingClient<'a>>,
    /// Whether the request is a command of a transaction. Such commands are counted wherever they run.
    pub(crate) in_transaction: bool,
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum AskingClient<'a> {
    /// A client of this core, with its address and name.
    Here(&'a ClientAddress, &'a str),
    /// A client of a sibling, with its connection there. Its session counts the errors that it forwards.
    There(CoreId, u64),
}

impl Asker<'_> {
    pub(crate) const APPLICATION: Asker<'static> = Asker { client: None, in_transaction: false };

    #[inline]
    pub(crate) fn client(client: AskingClient<'_>) -> Asker<'_> {
        Asker { client: Some(client), in_transaction: false }
    }
}

/// A client's slow request.
#[derive(Debug)]
pub(crate) struct SlowRequest {
    /// The core of the client; `None` for this core.
    pub(crate) core: Option<CoreId>,
    pub(crate) conn: u64,
    pub(crate) spec: &'static Spec,
    pub(crate) took: Duration,
    /// The arguments as the slow log shows them; empty if it keeps none.
    pub(crate) shown: Vec<Vec<u8>>,
}

/// The time at which a request with this level runs. For the changes of a primary nothing has expired: it decides when
/// keys end, and its changes come late.
#[inline]
pub(crate) fn time_of(level: u32, now: Millis) -> Millis {
    if level == OF_PRIMARY { 0 } else { now }
}

impl<'a> Runner<'a> {
    /// For a request with this level.
    #[inline]
    pub(crate) fn at_time_of(self, level: u32) -> Runner<'a> {
        Runner { now: time_of(level, self.now), ..self }
    }
}

impl Runner<'_> {
    /// Runs any request. Returns the number that a command sets besides its reply.
    #[inline]
    pub(crate) fn run(
        &mut self,
        hash: KeyHash,
        request: Request<'_>,
        asker: Asker<'_>,
        answer: &mut impl ReplySink,
    ) -> i64 {
        match request {
            Request::Get(key) => self.short().get(hash, key, asker, answer),
            Request::Set(key, value, expires_at) => self.short().set(hash, key, value, expires_at, asker, answer),
            Request::Delete(key) => self.short().delete(hash, key, asker, answer),
            Request::Version(key) => match self.store.version(hash, key, self.now) {
                Some(version) => answer.put_value(Some(&version_bytes(version))),
                None => answer.put_value(None),
            },
            Request::Command(spec, args, _) => {
                return self.command(spec, args, asker, &mut ReplyTerms::default(), answer);
            }
            Request::Exec(packed, protocol) => self.exec(packed, protocol, asker, answer),
        }
        0
    }

    #[inline]
    pub(crate) fn short(&mut self) -> ShortRunner<'_> {
        ShortRunner { store: self.store, metrics: self.metrics, now: self.now }
    }

    /// Reads `keys` in order, and passes each value or error text to `put`, until that returns false. Returns how many
    /// keys were read. Each counts as a GET.
    #[inline]
    pub(crate) fn get_many<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        asker: Asker<'_>,
        mut put: impl FnMut(&K, Result<Option<&[u8]>, &str>) -> bool,
    ) -> usize {
        let get = self.metrics.get_id();
        let watch = self.metrics.is_next_due(get).then(Watch::sample);
        let mut read = 0;
        while read < keys.len() {
            let ended = catch_unwind(AssertUnwindSafe(|| {
                let (rest, mut more) = (&keys[read..], true);
                // An injected fault comes before its key is looked up, as it does in a single request.
                #[cfg(test)]
                let rest = rest.split(|key| located(key).1.starts_with(crate::fault::PANIC)).next().unwrap_or(rest);
                self.store.values(
                    rest,
                    &located,
                    self.now,
                    #[inline(always)]
                    |key, value| {
                        more = match value {
                            Ok(value) => put(key, Ok(value)),
                            Err(error) => put(key, Err(&error.to_string())),
                        };
                        read += 1;
                        more
                    },
                );
                if more && let Some(key) = keys.get(read) {
                    inject_fault(&[located(key).1]);
                }
            }));
            if ended.is_ok() {
                break;
            }
            self.metrics.panics += 1;
            count_error(self.metrics, get, PANIC_REPLY.as_bytes(), asker);
            read += 1;
            if !put(&keys[read - 1], Err(PANIC_REPLY)) {
                break;
            }
        }
        self.metrics.record_gets(read as u64);
        self.store.heat().note_reads(&keys[..read], &located);
        if let Some(watch) = watch {
            self.metrics.record_time(get, &watch, read as u64);
        }
        read
    }

    /// Runs a command. Returns the number that it set in [`CommandContext::aux`], or [`HAS_REST`].
    pub(crate) fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        asker: Asker<'_>,
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) -> i64 {
        self.command_by(|context| call(spec, context), (spec, args), asker, terms, answer)
    }

    /// As [`Runner::command`], with `function` in the place of the command's own.
    #[inline]
    pub(crate) fn command_by(
        &mut self,
        mut function: impl FnMut(&mut CommandContext<'_>),
        (spec, args): (&'static Spec, &[&[u8]]),
        asker: Asker<'_>,
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) -> i64 {
        let empties = empties(spec);
        let flushes = self.own.as_ref().filter(|_| empties).map(|own| own.flushes);
        let _part = flushes.map(Flushes::part);
        if spec.first_key != 0 && self.own.is_some() {
            spec.note_keys(args, self.store);
        }
        let counts = self.counts(asker);
        let due = counts && self.metrics.record_command(spec, 1);
        let each = counts && (self.own.as_ref().is_some_and(|own| is_fine(own.notes.settings)) || is_heavy(spec, args));
        let watch = if each { Some(Watch::each()) } else { due.then(Watch::sample) };
        let (aux, panicked) = guarded(answer, |answer| {
            if empties && self.own.as_ref().is_some_and(|own| !own.solo) {
                answer.put_error(NO_FLUSH);
                return Ok(0);
            }
            if self.store.entries().is_tiered() {
                cold::bring_values(self.store, spec, args)?;
            }
            let now = self.now;
            let mut call = |store: &mut Store, out: &mut dyn Reply| {
                let mut context = CommandContext { store, args, now, out, aux: 0 };
                function(&mut context);
                context.aux
            };
            let mut run = |out: &mut dyn Reply| match self.store.observers().notes_events() {
                false => call(self.store, out),
                true => with_events(self.store, now, (spec, args), asker, &mut |store| call(store, out)),
            };
            let written = answer.put_command(|out| {
                if !spec.shows_elements() {
                    return Ok(run(out));
                }
                let aux = terms.write(out, !spec.flags.contains(Flags::WRITE), run)?;
                Ok(if terms.rest.is_some() { HAS_REST } else { aux })
            });
            Ok(written.unwrap_or_else(|refusal| {
                answer.take_back();
                answer.put_error(&refusal);
                0
            }))
        });
        self.end(spec.id, panicked, asker, answer);
        if let Some(watch) = watch {
            let took = self.metrics.record_time(spec.id, &watch, 1);
            self.note(spec, took, args, asker);
        }
        aux
    }

    /// Runs a packed transaction. The client's session counts the EXEC; an application has none.
    pub(crate) fn exec(&mut self, packed: &[u8], protocol: Protocol, asker: Asker<'_>, answer: &mut impl ReplySink) {
        self.exec_within(None, packed, protocol, asker, answer);
    }

    /// As [`Runner::exec`]. A command whose reply does not fit into `room` is refused.
    pub(crate) fn exec_within(
        &mut self,
        room: Option<TransactionRoom<'_>>,
        packed: &[u8],
        protocol: Protocol,
        asker: Asker<'_>,
        answer: &mut impl ReplySink,
    ) {
        self.exec_after(None, room, packed, protocol, asker, answer);
    }

    /// Runs a request of the replicated log. Counts nothing but panics and the commands of a transaction.
    #[inline]
    pub(crate) fn run_logged(
        &mut self,
        hash: KeyHash,
        request: Request<'_>,
        past: ShardPast<'_>,
        (room, terms): (Option<TransactionRoom<'_>>, &mut ReplyTerms<'_>),
        answer: &mut impl ReplySink,
    ) {
        debug_assert!(self.own.is_none(), "the sender's node counts the request");
        let (store, now) = (&mut *self.store, self.now);
        let ((), panicked) = match request {
            Request::Get(key) => guarded(answer, |answer| {
                inject_fault(&[key]);
                store.value(hash, key, now).map(|value| answer.put_value(value))
            }),
            Request::Set(key, value, expires_at) => guarded(answer, |answer| {
                inject_fault(&[key, value]);
                store.set(hash, key, value, expires_at, now).map(|_| answer.put_done())
            }),
            Request::Delete(key) => guarded(answer, |answer| {
                inject_fault(&[key]);
                store.delete(hash, key, now).map(|deleted| answer.put_integer(i64::from(deleted)))
            }),
            Request::Version(key) => guarded(answer, |answer| {
                answer.put_value(Some(&past.state_of(store.version(hash, key, now)).to_bytes()));
                Ok(())
            }),
            Request::Command(spec, args, _) => {
                self.command(spec, args, Asker::APPLICATION, terms, answer);
                return;
            }
            Request::Exec(packed, protocol) => {
                return self.exec_after(Some(past), room, packed, protocol, Asker::APPLICATION, answer);
            }
        };
        self.metrics.panics += u64::from(panicked);
    }

    fn exec_after(
        &mut self,
        past: Option<ShardPast<'_>>,
        room: Option<TransactionRoom<'_>>,
        packed: &[u8],
        protocol: Protocol,
        asker: Asker<'_>,
        answer: &mut impl ReplySink,
    ) {
        let watch = self.own.is_some().then(Watch::each);
        let ((), panicked) = guarded(answer, |answer| {
            let ran = answer.put_encoded(|out| transaction::run(self, room, past, packed, protocol, asker, out));
            if let Err(error) = ran {
                answer.take_back();
                answer.put_error(&format!("ERR {error}"));
            }
            Ok(())
        });
        let id = self.metrics.exec_id();
        self.end(id, panicked, asker, answer);
        let (Some(own), Some(took)) = (&mut self.own, watch.map(|watch| watch.elapsed())) else { return };
        if let (Some(spec), None) = (command::by_id(id), asker.client) {
            self.metrics.record_command(spec, 1);
        }
        self.metrics.record_took(id, took);
        if let Some(spec) = command::by_id(id) {
            own.notes.sample(spec, took);
        }
    }

    /// Refuses a command that has not run.
    #[cold]
    pub(crate) fn refuse(&mut self, id: CommandId, text: &str, asker: Asker<'_>, answer: &mut impl ReplySink) {
        if let Some(spec) = command::by_id(id).filter(|_| self.counts(asker)) {
            self.metrics.record_command(spec, 1);
        }
        answer.put_error(text);
        self.end(id, false, asker, answer);
    }

    /// Counts an error result, if this core counts it.
    fn end(&mut self, id: CommandId, panicked: bool, asker: Asker<'_>, answer: &impl ReplySink) {
        if self.counts(asker) {
            end(self.metrics, |_| id, panicked, asker, answer);
        } else {
            self.metrics.panics += u64::from(panicked);
        }
    }

    /// Whether a command is counted where it runs.
    #[inline]
    fn counts(&self, asker: Asker<'_>) -> bool {
        self.own.is_some() || asker.in_transaction
    }

    /// Records a slow command.
    #[cold]
    pub(crate) fn note(&mut self, spec: &'static Spec, took: Duration, args: &[&[u8]], asker: Asker<'_>) {
        let Some(own) = self.own.as_mut().filter(|own| own.notes.settings.is_slow(took)) else { return };
        match asker.client {
            Some(AskingClient::Here(addr, name)) => own.notes.note(spec, took, args, addr, name),
            Some(AskingClient::There(core, conn)) => {
                let is_kept = own.notes.settings.config.slowlog_threshold.is_some_and(|least| took >= least);
                let shown = if is_kept { slowlog::shown(args) } else { Vec::new() };
                own.slow.push(SlowRequest { core: Some(core), conn, spec, took, shown });
            }
            None => {}
        }
    }
}

/// The short path of GET, SET and DEL on the core's own shards. Passed by value, so that it stays in registers.
pub(crate) struct ShortRunner<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) metrics: &'a mut CoreMetrics,
    pub(crate) now: Millis,
}

impl<'a> ShortRunner<'a> {
    /// Reads a key.
    #[inline(always)]
    pub(crate) fn get(self, hash: KeyHash, key: &[u8], asker: Asker<'_>, answer: &mut impl ReplySink) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Read);
        let due = metrics.record_gets(1);
        short(metrics, due, CoreMetrics::get_id, asker, answer, |answer| {
            inject_fault(&[key]);
            answer.put_value(store.value(hash, key, now)?);
            Ok(())
        });
    }

    /// As [`ShortRunner::get`], if `fits` says yes to the length of the value. Otherwise nothing is written or counted.
    #[inline(always)]
    pub(crate) fn get_if(
        self,
        hash: KeyHash,
        key: &[u8],
        asker: Asker<'_>,
        answer: &mut impl ReplySink,
        fits: impl FnOnce(usize) -> bool,
    ) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Read);
        let (due, mut is_read) = (metrics.record_gets(1), true);
        short(metrics, due, CoreMetrics::get_id, asker, answer, |answer| {
            inject_fault(&[key]);
            let value = store.value(hash, key, now)?;
            is_read = value.is_none_or(|value| fits(value.len()));
            if is_read {
                answer.put_value(value);
            }
            Ok(())
        });
        if !is_read {
            ShortRunner { store, metrics, now }.take_back_get();
        }
    }

    /// Uncounts a GET whose value was found and not used.
    #[cold]
    pub(crate) fn take_back_get(self) {
        let (hits, misses) = self.store.take_reads();
        self.store.count_reads(hits.saturating_sub(1), misses);
        self.metrics.take_back_get();
    }

    /// Writes a key.
    #[inline(always)]
    pub(crate) fn set(
        self,
        hash: KeyHash,
        key: &[u8],
        value: &[u8],
        expires_at: Millis,
        asker: Asker<'_>,
        answer: &mut impl ReplySink,
    ) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Write);
        let due = metrics.record_sets(1);
        short(metrics, due, CoreMetrics::set_id, asker, answer, |answer| {
            inject_fault(&[key, value]);
            store.set(hash, key, value, expires_at, now).map(|_| answer.put_done())
        });
    }

    fn delete(self, hash: KeyHash, key: &[u8], asker: Asker<'_>, answer: &mut impl ReplySink) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Write);
        let due = metrics.record_deletes(1);
        short(metrics, due, CoreMetrics::delete_id, asker, answer, |answer| {
            inject_fault(&[key]);
            store.delete(hash, key, now).map(|deleted| answer.put_integer(i64::from(deleted)))
        });
    }

    /// Finds the value of a key for code that reads it in place. Counts as a GET. A panic in that code ends its task.
    #[inline(always)]
    pub(crate) fn get_in_place(self, hash: KeyHash, key: &[u8]) -> Result<Option<&'a [u8]>, StoreError> {
        self.store.heat().note_read_in_place(hash, key);
        self.store.value(hash, key, self.now)
    }

    /// Writes a key as a plain function call. Counts as a SET.
    #[inline(always)]
    pub(crate) fn set_in_place(self, hash: KeyHash, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.metrics.sets_in_place += 1;
        self.store.heat().note(hash, key, KeyUse::Write);
        let written = self.store.set(hash, key, value, 0, self.now).map(drop);
        if let Err(error) = &written {
            self.metrics.count_in_place();
            count_error(self.metrics, self.metrics.set_id(), error.to_string().as_bytes(), Asker::APPLICATION);
        }
        written
    }
}

/// Runs a request that is so short that it is timed only when a sample is due.
#[inline(always)]
fn short<A: ReplySink>(
    metrics: &mut CoreMetrics,
    due: bool,
    of: impl Fn(&CoreMetrics) -> CommandId,
    asker: Asker<'_>,
    answer: &mut A,
    work: impl FnOnce(&mut A) -> Result<(), StoreError>,
) {
    // `work` is called in one place only, or the compiler would not inline it.
    let watch = due.then(Watch::sample);
    let ((), panicked) = guarded(answer, work);
    end(metrics, &of, panicked, asker, answer);
    if let Some(watch) = &watch {
        metrics.record_time(of(metrics), watch, 1);
    }
}

/// Runs `work`, which answers a request unless it fails or panics. Returns its result, and whether it panicked.
#[inline(always)]
fn guarded<A: ReplySink, T: Default>(answer: &mut A, work: impl FnOnce(&mut A) -> Result<T, StoreError>) -> (T, bool) {
    match catch_unwind(AssertUnwindSafe(|| work(answer))) {
        Ok(Ok(result)) => (result, false),
        Ok(Err(error)) => {
            answer.put_error(&error.to_string());
            (T::default(), false)
        }
        Err(_) => {
            answer.take_back();
            answer.put_error(PANIC_REPLY);
            (T::default(), true)
        }
    }
}

/// Counts the result of a request if it is an error.
#[inline(always)]
fn end(
    metrics: &mut CoreMetrics,
    of: impl Fn(&CoreMetrics) -> CommandId,
    panicked: bool,
    asker: Asker<'_>,
    answer: &impl ReplySink,
) {
    if let Some(text) = answer.error_text() {
        metrics.panics += u64::from(panicked);
        count_error(metrics, of(metrics), text, asker);
    }
}

#[cold]
fn count_error(metrics: &mut CoreMetrics, id: CommandId, text: &[u8], asker: Asker<'_>) {
    if asker.in_transaction || !matches!(asker.client, Some(AskingClient::There(..))) {
        metrics.record_error(text);
    }
    metrics.record_end(id, text);
}

/// Whether the thresholds are so low that every command must be timed.
#[inline]
pub(crate) fn is_fine(settings: &Settings) -> bool {
    let thresholds = [settings.config.slowlog_threshold, settings.config.latency_threshold()];
    let threshold = thresholds.into_iter().flatten().min();
    threshold.is_some_and(|least| least.as_micros() < FINE_THRESHOLD_US)
}

/// Whether a command may take so long that it is always timed, because reading the clock costs little in
/// comparison. That holds for large arguments, and for short commands on large values.
#[inline]
pub(crate) fn is_heavy(spec: &Spec, args: &[&[u8]]) -> bool {
    let on_large = || spec.first_key == 0 || spec.flags.contains(Flags::READONLY) || spec.route == Route::Shard;
    !spec.flags.contains(Flags::FAST) && (args.len() > 8 || on_large()) || args.iter().any(|arg| arg.len() > LARGE)
}

/// Calls a command while somebody listens to changes of keys.
#[inline(never)]
fn with_events(
    store: &mut Store,
    now: Millis,
    (spec, args): (&Spec, &[&[u8]]),
    asker: Asker<'_>,
    call: &mut dyn FnMut(&mut Store) -> i64,
) -> i64 {
    let mark = store.observers().event_mark();
    let aux = spec.with_events(args, store, now, call);
    if let Some(AskingClient::There(core, conn)) = asker.client {
        store.observers_mut().credit_events(mark, (core.0, conn));
    }
    aux
}

/// Calls the function of a command.
#[inline]
fn call(spec: &Spec, context: &mut CommandContext<'_>) {
    inject_fault(context.args);
    match spec.run {
        Some(run) => run(context),
        None => context.out.error("ERR this command does not run on a core"),
    }
}

#[inline(always)]
fn inject_fault(_args: &[&[u8]]) {
    #[cfg(feature = "fault-injection")]
    crate::fault::maybe_panic(_args);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_may_take_long_is_timed_each_time() {
        let heavy = |words: &[&[u8]]| is_heavy(command::resolve(words).unwrap(), words);
        for line in ["LCS a b", "BITCOUNT k", "GETRANGE k 0 -1", "COPY a b", "RENAME a b", "KEYS *"] {
            assert!(heavy(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()), "{line}");
        }
        for line in
            ["GET k", "SET k v EX 9", "SETEX k 9 v", "INCR k", "DEL k", "MGET a b", "MSET a 1 b 2", "GETBIT k 7"]
        {
            assert!(!heavy(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>()), "{line}");
        }
        assert!(heavy(&[b"SET", b"k", &[b'v'; LARGE + 1], b"XX"]));
        assert!(heavy(&[&b"DEL"[..]; 9]));
    }
}
