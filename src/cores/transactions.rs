//! A core's part in transactions over several cores: it grants locks, and runs its shares.
//!
//! ```text
//!   coordinator ── lock ──▶ each core of its keys
//!               ── decide: all shares enter the inboxes at once ──▶ each runs its share, and releases
//! ```
//!
//! No core waits for another. On disk a change of several cores is a [joint](gridkv_engine::disk) one, with its number
//! of the node's [sequence](super::sequence).
//!
//! Not here: who gets a lock ([`crate::data::locks`]), the course of a transaction (`coordinate/spanning/`), and code
//! that cannot wait for a lock ([`super::in_place`]).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_channel::oneshot;
use gridkv_cluster::spanning::step::{LockScope, StepReply};
use gridkv_engine::Millis;
use gridkv_engine::command::{Flags, Route};
use gridkv_engine::database::DatabaseSet;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::Hlc;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::budget::{ClientBudget, FREE_BYTES, Reservation};
use gridkv_net::request::packed::Transaction;
use gridkv_net::sequence::ALL_RUNS;

use super::gather::each_core;
use super::sequence::NewParts;
use super::{Core, CoreRc};
use crate::data::locks::{DecidedShare, LocalShare, LocalTerms, LocalTry};
use crate::data::run::{CallSender, Runner, WorkPart, time_of};
use crate::data::share::{CheckReply, Preparation, PreparedShare, ShareRequest, note_publisher};
use crate::data::terms::ReplyTerms;
use crate::data::{CoreState, room};
use crate::error::PANIC_REPLY;

/// Whether a log is about to end, and would lack its part of a joint change. A transaction holds it while it decides.
#[derive(Default)]
pub(crate) struct LogClosing(Mutex<bool>);

impl LogClosing {
    pub(crate) fn take(&self) -> MutexGuard<'_, bool> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Calls `work` with this store's part in a transaction of so many bytes, whose replies may be limited.
pub(crate) fn with_part<T>(
    state: &mut CoreState,
    (terms, bytes, is_limited): (&LocalTerms, usize, bool),
    work: impl FnOnce(&mut WorkPart<'_>) -> T,
) -> T {
    let budget: Option<Arc<ClientBudget>> = is_limited.then(|| state.mesh.budget().clone());
    let runner = state.runner().of(CallSender::Known(&terms.client), terms.level);
    work(&mut WorkPart::new(runner, ReplyTerms::new(budget.as_ref(), false).for_transaction(), bytes))
}

impl Core {
    /// Returns the bytes of the [`StepReply`], and for a refusal who tells when to ask again.
    pub(crate) fn lock_keys(
        &self,
        owner: &Arc<LocalTry>,
        scope: &LockScope<'_>,
    ) -> (Vec<u8>, Option<oneshot::Receiver<()>>) {
        // Their locks would only be in the way.
        self.guard_keys(NewParts::Welcome);
        self.take_shares(NewParts::Welcome);
        self.follow_layout();
        let state = &mut *self.state.borrow_mut();
        let rules = state.store.together();
        if owner.terms.layout < rules.version()
            && (scope.is_whole || scope.keys.iter().any(|key| rules.is_outdated(key)))
        {
            return (StepReply::Moved.to_bytes(), None);
        }
        let keys: Vec<KeyHash> = scope.keys.iter().map(|key| state.store.locate(key)).collect();
        if let Some(rival) = state.lock_place().rival(owner, &keys, scope.is_whole) {
            let (tell, told) = oneshot::channel();
            state.locks.add_hint(rival, (owner.terms.home, tell));
            return (StepReply::Busy(rival).to_bytes(), Some(told));
        }
        let mut reply = Vec::new();
        if let Some(ShareRequest::Prepare(preparation)) = scope.check.get(1..).and_then(ShareRequest::read)
            && let Err(refusal) = prepare(state, owner, preparation, &mut reply)
        {
            refusal.write(&mut reply);
            return (StepReply::Refused(&reply).to_bytes(), None);
        }
        let is_locked = state.lock_place().lock(owner, keys, scope.is_whole);
        (if is_locked { StepReply::Done(&reply) } else { StepReply::Fenced }.to_bytes(), None)
    }

    #[inline(never)]
    pub(super) fn run_share(
        &self,
        state: &mut CoreState,
        number: u64,
        DecidedShare { owner, share, time, joint, done }: DecidedShare,
    ) {
        let locked_at = state.lock_place().release(&owner);
        state.now = state.now.max(time);
        let mark = state.store.observers().event_mark();
        let mut memory = Reservation::default();
        let run = AssertUnwindSafe(|| apply(state, &owner.terms, share, (locked_at, time), &mut memory));
        let reply = catch_unwind(run).unwrap_or_else(|_| {
            state.metrics.panics += 1;
            Err(PANIC_REPLY.into())
        });
        owner.terms.author.into_iter().for_each(|author| author.sign(&mut state.store, mark));
        state.store.keep_arrivals(state.now);
        if let Some((kept, joint)) = state.kept.as_mut().zip(joint) {
            kept.keep_joint(&mut state.store, (number, &joint), Hlc::at(time));
        }
        if state.store.entries().has_layout_news() {
            // The decision is whole only when all cores have their shares.
            drop(owner.fate());
            self.adopt_copies(state);
        }
        if let Some(done) = done {
            let (tell, logged) = state.kept.is_some().then(oneshot::channel).unzip();
            tell.into_iter().for_each(|tell| state.gated.tasks.push(tell));
            self.answer_task(owner.terms.home, done, (reply, memory, logged));
        }
        state.cold.on_unlocked();
        state.locks.take_hints(&owner).for_each(|(home, tell)| self.answer_task(home, tell, ()));
        if state.store.pins().is_empty() {
            std::mem::take(&mut state.locks.unlocked_work).into_iter().for_each(|work| work(state));
        }
    }

    /// Runs `work`, which removes keys without naming them, as soon as no key of this core is locked.
    pub(crate) fn when_unlocked<T: 'static>(
        &self,
        work: impl FnOnce(&mut CoreState) -> T + 'static,
    ) -> oneshot::Receiver<T> {
        let (state, (tell, told)) = (&mut *self.state.borrow_mut(), oneshot::channel());
        match state.store.pins().is_empty() {
            true => _ = tell.send(work(state)),
            false => state.locks.unlocked_work.push(Box::new(move |state| _ = tell.send(work(state)))),
        }
        self.kick();
        told
    }

    /// Call it before the log ends, so that it has a part of each joint change.
    pub(crate) fn close_joint_changes(&self) {
        *self.topology.log_closing.take() = true;
        self.is_log_closed.set(true);
        self.state.borrow().sequence.held.iter().for_each(|part| _ = part.batch.ballot.veto(ALL_RUNS));
        self.follow_sequence(NewParts::Refused);
    }
}

/// [`Core::when_unlocked`] on every core, with its number. Omits cores that are gone because the node stops.
pub(crate) async fn each_core_unlocked<T: Send + 'static>(
    core: &CoreRc,
    work: impl Fn(&mut CoreState, usize) -> T + Clone + Send + 'static,
) -> Vec<T> {
    let begin = move |core: &CoreRc| {
        let (work, number) = (work.clone(), core.id.index());
        core.when_unlocked(move |state| work(state, number))
    };
    let mut results = Vec::new();
    for told in each_core(core, begin).await {
        results.extend(told.await.ok());
    }
    results
}

/// Checks a share whose keys are free, and appends the reply.
fn prepare(
    state: &mut CoreState,
    owner: &LocalTry,
    Preparation { check, rehearsed, protocol, is_limited, .. }: Preparation<'_>,
    reply: &mut Vec<u8>,
) -> Result<(), CheckReply> {
    let sound = "this node has packed it";
    let Some(ShareRequest::Check { packed, takes_memory, .. }) = ShareRequest::read(check) else {
        unreachable!("{sound}")
    };
    if owner.terms.is_command && takes_memory {
        let mut room = Ok(());
        Transaction::each_command(packed, |spec, args| {
            if room.is_ok() && matches!(spec.route, Route::Split(_)) && spec.flags.contains(Flags::DENYOOM) {
                let pairs = spec.keys(args).filter_map(|at| Some((args[at], args.get(at + 1)?.len())));
                room = state.store.foresee_part(pairs, &owner.growth, state.now);
            }
        });
        room.map_err(|error| CheckReply::Refused(error.to_string()))?;
    } else if owner.terms.is_command && is_limited {
        // Parts that never fit together would blame other clients, and wait for them.
        let need = owner.add_reply_need(room::of_transaction(&mut state.store, state.now, packed));
        if !state.mesh.budget().could_grant(&Reservation::default(), need) {
            return Err(CheckReply::Refused(state.mesh.budget().refusal(&Reservation::default(), need)));
        }
    }
    with_part(state, (&owner.terms, packed.len(), is_limited), |part| {
        if !part.check_with_room(packed, takes_memory).map_err(CheckReply::Refused)? {
            return Err(CheckReply::WatchFailed);
        }
        let all = Transaction::read(packed).expect(sound);
        let reply_bytes = part.rehearse(all, rehearsed, protocol, None)?;
        let Runner { store, now, .. } = &mut part.runner;
        let ends = all.watched().filter_map(|it| store.describe(it.hash, it.key, *now)).map(|it| it.meta.expires_at);
        ends.filter(|end| *end != 0).for_each(|end| _ = owner.valid_until.fetch_min(end, Ordering::Relaxed));
        let (now, first_end, room_to_finish) = (*now, Millis::MAX, store.room_to_finish());
        PreparedShare { now, first_end, room_to_finish, reply_bytes, ..PreparedShare::default() }.write(reply);
        CheckReply::Passed { keys: [0; 2], full: part.full.as_ref().map(ToString::to_string) }.write(reply);
        Ok(())
    })
}

/// The locks were granted while there was room, so a store that has filled up since refuses nothing.
fn apply(
    state: &mut CoreState,
    terms: &LocalTerms,
    share: LocalShare,
    (locked_at, time): (Option<Millis>, Millis),
    memory: &mut Reservation,
) -> Result<Vec<u8>, String> {
    let mut reply = Vec::new();
    match share {
        LocalShare::Nothing => {}
        LocalShare::Publishing(name, hashes, share) => {
            note_publisher(&mut state.messages, state.now, (name, &hashes), &mut reply);
            reply.append(&mut apply(state, terms, *share, (locked_at, time), memory)?);
        }
        LocalShare::Commands(packed, protocol, is_limited) => {
            with_part(state, (terms, packed.len(), is_limited), |part| {
                // What is left of a full disk is for removals, each of which asks for its room.
                let takes_memory = || Transaction::read(&packed).is_ok_and(WorkPart::takes_memory);
                let is_lifted = !part.runner.store.budget().is_disk_full() || takes_memory();
                let before = is_lifted.then(|| part.runner.store.budget_mut().lift_limits());
                part.runner.now = time_of(terms.level, time);
                part.committed_commands(&packed, protocol, &mut reply);
                before.into_iter().for_each(|before| part.runner.store.budget_mut().restore_limits(before));
            });
            // The grant has ended with the run, and the next share would get the same room.
            if is_limited && reply.len() > FREE_BYTES {
                state.mesh.budget().count(memory, reply.len());
            }
        }
        LocalShare::BeginFlush(database) => {
            let CoreState { store, now, .. } = state;
            store.keep_unsplit(true);
            store.owned().for_each(|shard| store.begin_flush(ShardId(shard), database, *now));
            store.keep_unsplit(false);
        }
        LocalShare::Changes(flushed, entries) => {
            with_part(state, (terms, 0, false), |part| {
                // So no key has expired since the work has seen it.
                let now = locked_at.map_or(part.runner.now, |then| then.min(part.runner.now));
                part.runner.store.without_limits(|store| {
                    let flushed = flush(store, flushed, now);
                    entries.into_iter().map(|entry| store.take_over(entry, now)).fold(flushed, Result::and)
                })
            })
            .map_err(|error| error.to_string())?;
        }
    }
    Ok(reply)
}

fn flush(store: &mut Store, databases: DatabaseSet, now: u64) -> Result<(), StoreError> {
    let has_no_others = || databases.iter().map(|database| store.count(database).keys).sum::<u64>() >= store.len();
    if databases == DatabaseSet::ALL || !databases.is_empty() && has_no_others() {
        return store.clear(now);
    }
    for database in databases.iter() {
        let (until, mut next) = (store.entries().last_hlc(), Some(KeyHash::MIN));
        while let Some(from) = next {
            next = store.empty_database(database, until, from, 512, now)?;
        }
    }
    Ok(())
}
