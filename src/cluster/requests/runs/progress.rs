//! Runs the requests of a run on one store, as far as they fit.
//!
//! A run cannot be interrupted, and shares its batch with others. So it ends before a request whose work, changes or
//! reply would be too much. If only running it can tell, the request is tried, and undone. It also ends
//! before a pop that has to wait, and at a command in several requests that meets a limit. The log undoes those.

use std::sync::Arc;

use gridkv_cluster::generation::{PieceEnd, PieceRefusal};
use gridkv_engine::Millis;
use gridkv_engine::command::{Flags, Property, Route, Spec, blocking};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::resp::is_null;
use gridkv_engine::store::Store;
use gridkv_net::budget::ClientBudget;
use gridkv_net::errors::ErrorCode;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::Request;
use gridkv_net::request::packed::Transaction;

use super::super::plan::each_key;
use super::bytes::{self, RequestPlace};
use crate::data::pace::MOST_RUN_WORK;
use crate::data::replies::AppendedReply;
use crate::data::room;
use crate::data::run::Runner;
use crate::data::run::whole::{limit_in, writes};
use crate::data::sequenced::costs;
use crate::data::terms::ReplyTerms;

/// Most bytes of the replies of a run.
pub(super) const MOST_REPLIED: usize = 16 << 20;
/// It takes no further request when its changes have so many bytes.
const MOST_CHANGED: usize = 16 << 20;
/// The same for the steps of its commands about collections, as in [`ReplyTerms`]: a tenth of a second.
const MOST_STEPS: usize = 1 << 12;
/// The steps that its reads of documents and filters may take together: some milliseconds. The size of a value does
/// not tell the work of a path, so a read that needs more is given up, and goes alone, in slices.
const MOST_MODULE_STEPS: usize = 64;
/// A `GET` needs no look at its value if no string is longer.
const SHORT_VALUE: usize = 512;
/// A reply has at most so many bytes for each stored byte of the elements that it shows.
const FRAMING: usize = 8;
/// The changes of a shorter transaction are few, unless values are large.
const SHORT_TRANSACTION: usize = 16 << 10;

/// What a request may cost, by the present values.
#[derive(Clone, Copy, Default)]
pub(super) struct RequestForecast {
    /// The bytes of the strings in its reply.
    strings: usize,
    /// Those of the collections whose elements it may show.
    collections: usize,
    /// Those that it may go through.
    work: usize,
    /// Whether it may make a large value of short arguments.
    builds: bool,
}

impl RequestForecast {
    pub(super) fn most_replied(self) -> usize {
        self.strings.saturating_add(self.collections.saturating_mul(FRAMING))
    }

    #[inline]
    fn add(&mut self, store: &mut Store, now: Millis, spec: &Spec, args: &[&[u8]]) {
        self.strings += room::of_command(store, now, spec, args).bytes;
        let works = spec.may_work(args) || spec.may_be_prepared(args) || spec.route == Route::Shard && writes(spec);
        if works || spec.shows_elements() {
            self.builds |= works && spec.has(Property::PAYLOAD);
            let bytes = costs::value_bytes(store, now, spec.keys(args).map(|at| args[at]));
            // One like `HMGET` may ask for the same element again and again.
            let times = if spec.flags.contains(Flags::FAST) { args.len().max(3) - 2 } else { 1 };
            // One like `SRANDMEMBER` repeats elements as often as its count says.
            let times = if args.len() > 2 && spec.name.contains("rand") { MOST_REPLIED } else { times };
            self.work += if works { bytes + spec.filled_bytes(args) } else { 0 };
            let shown = if spec.shows_elements() { bytes.saturating_mul(times) } else { 0 };
            self.collections = self.collections.saturating_add(shown);
        }
    }
}

#[inline]
pub(super) fn foresee(store: &mut Store, now: Millis, hash: KeyHash, request: &Request<'_>) -> RequestForecast {
    let mut forecast = RequestForecast::default();
    match *request {
        Request::Get(_) if store.longest_string() <= SHORT_VALUE => forecast.strings = store.longest_string(),
        Request::Get(key) => forecast.strings = room::length(store, now, hash, key),
        Request::Command(spec, args, _) => forecast.add(store, now, spec, args),
        Request::Exec(packed, _) => {
            Transaction::each_command(packed, |spec, args| forecast.add(store, now, spec, args))
        }
        Request::Set(..) | Request::Delete(_) | Request::Version(_) => {}
    }
    forecast
}

/// The bytes of the strings in the reply to a request for keys of another core, if those are like this store's.
pub(super) fn guess_reply(store: &Store, request: &Request<'_>) -> usize {
    let strings = |spec: &Spec, args: &[&[u8]]| if spec.shows_strings(args) { spec.keys(args).count() } else { 0 };
    let mut count = 0;
    match *request {
        Request::Get(_) => count = 1,
        Request::Command(spec, args, _) => count = strings(spec, args),
        Request::Exec(packed, _) => Transaction::each_command(packed, |spec, args| count += strings(spec, args)),
        Request::Set(..) | Request::Delete(_) | Request::Version(_) => {}
    }
    count.saturating_mul(store.longest_string())
}

pub(super) struct RunExecution<'a> {
    pub(super) runner: Runner<'a>,
    budget: &'a Arc<ClientBudget>,
    reply: &'a mut Vec<u8>,
    /// The offsets of its first answer, and behind the last one that may be.
    start: usize,
    limit: usize,
    work: usize,
    changed: usize,
    steps: usize,
    /// What is left of [`MOST_MODULE_STEPS`].
    module_steps: usize,
    /// The store's hits and misses before the run, and the run's own.
    earlier_reads: (u64, u64),
    reads: (u64, u64),
    /// The command whose requests are held together at present.
    whole: Option<u32>,
    end: PieceEnd,
    /// Whether it has ended for the length of a reply.
    pub(super) is_cramped: bool,
}

impl<'a> RunExecution<'a> {
    pub(super) fn new(
        runner: Runner<'a>,
        (budget, most_replied): (&'a Arc<ClientBudget>, usize),
        reply: &'a mut Vec<u8>,
    ) -> RunExecution<'a> {
        let (start, earlier_reads) = (reply.len(), runner.store.take_reads());
        let (limit, (work, changed, steps, reads, whole, end, is_cramped)) =
            (start + most_replied.min(2 * MOST_REPLIED), Default::default());
        RunExecution {
            runner,
            budget,
            reply,
            start,
            limit,
            work,
            changed,
            steps,
            module_steps: MOST_MODULE_STEPS,
            earlier_reads,
            reads,
            whole,
            end,
            is_cramped,
        }
    }

    pub(super) fn has_refused(&self) -> bool {
        self.end.refused.is_some()
    }

    /// Ends it at a command.
    pub(super) fn refuse(&mut self, command: u32) {
        self.end.refused.get_or_insert((command, PieceRefusal::Unfit));
    }

    /// Runs the next request, whose first key has this hash, unless it or an earlier one is refused.
    #[inline]
    pub(super) fn step(&mut self, place: RequestPlace, hash: KeyHash, request: Request<'_>) {
        if self.has_refused() {
            return;
        } else if self.whole != place.is_in_whole.then_some(place.command) {
            self.hold_together(place.is_in_whole.then_some(place.command));
        }
        if !self.run(place, hash, request) {
            self.refuse(place.command);
        }
    }

    /// A request of a transaction must find what an earlier one has written, and waiting readers see only its end.
    fn hold_together(&mut self, whole: Option<u32>) {
        let (store, now) = (&mut *self.runner.store, self.runner.now);
        if std::mem::replace(&mut self.whole, whole).is_some() {
            store.hold_together(false);
            store.keep_arrivals(now);
        }
        if whole.is_some() {
            if !store.is_full(now) {
                store.allow_overdraft(SHORT_TRANSACTION, now);
            }
            store.hold_together(true);
        }
    }

    #[inline]
    fn run(&mut self, place: RequestPlace, hash: KeyHash, request: Request<'_>) -> bool {
        let (store, now, before) = (&mut *self.runner.store, self.runner.now, self.reply.len());
        let (forecast, left) = (foresee(store, now, hash, &request), self.limit.saturating_sub(before));
        self.work += forecast.work;
        self.is_cramped = left <= forecast.strings;
        if self.is_cramped || self.work > MOST_RUN_WORK || self.changed > MOST_CHANGED || self.steps > MOST_STEPS {
            return false;
        }
        let is_doubtful = forecast.most_replied() > left;
        let (protocol, is_read, is_tried) = match request {
            Request::Command(spec, _, protocol) => (protocol, !writes(spec), is_doubtful && writes(spec)),
            Request::Exec(packed, protocol) => {
                // Its commands count their steps among themselves.
                self.work = self.work.saturating_add(forecast.collections.min(MOST_RUN_WORK / 16));
                let may_change_much =
                    forecast.builds || packed.len() > SHORT_TRANSACTION || store.entries().has_large_values();
                (Some(protocol), false, is_doubtful || may_change_much)
            }
            _ => (None, matches!(request, Request::Get(_)), false),
        };
        if is_tried {
            store.begin_attempt(now);
            each_key(&request, &mut |key| store.attempt_on(store.locate(key)));
        }
        let shard = store.keyspace().shard(hash);
        let changes = |store: &Store| if is_read { 0 } else { store.recorder().untaken_changes(shard).len() };
        let (earlier_changes, start) = (changes(store), bytes::begin_answer(self.reply));

        let budget = (is_doubtful || matches!(request, Request::Exec(..))).then_some(self.budget);
        let takes_rest = is_read && forecast.collections > left;
        let mut terms = ReplyTerms::new(budget, takes_rest).with_promise(forecast.strings);
        if is_read && forecast.collections > 0 && matches!(request, Request::Command(spec, ..) if spec.is_of_module()) {
            terms.computing_steps = Some(self.module_steps);
        }
        let mut answer = AppendedReply::new(protocol, self.reply);
        self.runner.run_for_sender(hash, request, &mut terms, &mut answer);
        let (AppendedReply { status, aux, .. }, store) = (answer, &mut *self.runner.store);
        let (hits, misses) = store.take_reads();
        self.steps += terms.steps;
        self.module_steps = terms.computing_steps.unwrap_or(self.module_steps);

        let attempted = if is_tried { store.recorder().attempted_bytes() } else { 0 };
        let is_cramped = takes_rest && terms.rest.is_some() || self.reply.len() > self.limit;
        // By itself a transaction may give its undo up, and so pass that limit.
        let is_discarded = is_tried && ErrorCode::in_reply(&self.reply[start..]) == Some(ErrorCode::ExecAbort);
        let fits = !is_cramped && terms.rest.is_none() && !is_discarded && attempted <= MOST_CHANGED;
        if is_tried && let Err(error) = store.end_attempt(fits) {
            tracing::error!(%error, "the changes of a command could not all be undone");
        }
        let may_wait = |spec: &Spec, args| spec.awaits_keys() && blocking::may_wait(spec, args);
        let must_wait =
            matches!(request, Request::Command(spec, args, _) if may_wait(spec, args)) && is_null(&self.reply[start..]);
        if must_wait || !fits && (is_read || is_tried) {
            self.is_cramped = is_cramped;
            self.reply.truncate(before);
            return false;
        }
        self.end.untouched = if is_read { self.end.untouched } else { place.command + 1 };
        if !place.is_in_whole {
            store.keep_arrivals(now);
        } else if status == ReplyStatus::Error || limit_in(&self.reply[start..]).is_some() {
            return false;
        }
        self.changed += changes(store).saturating_sub(earlier_changes).max(attempted);
        self.reads = (self.reads.0 + hits, self.reads.1 + misses);
        // The number of an encoded reply matters only for a part of a command.
        let aux = if status == ReplyStatus::Encoded && !place.is_part { 0 } else { aux };
        bytes::end_answer(self.reply, start, status, aux);
        true
    }

    /// Ends the reply.
    pub(super) fn end(mut self) -> PieceEnd {
        self.hold_together(None);
        self.runner.store.count_reads(self.earlier_reads.0, self.earlier_reads.1);
        bytes::end_reply(self.reply, self.start, self.reads);
        self.end
    }
}
