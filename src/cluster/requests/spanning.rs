//! Runs one shard's part in a transaction over several shards, on the node that the log has chosen.
//!
//! Its commands are accounted by the coordinator, on the node of the client.
//!
//! Not here: locks and outcomes ([`gridkv_cluster::spanning`]), and the bytes of the requests ([`crate::data::share`]).

use std::time::Instant;

use gridkv_cluster::log::{RequestKind, RequestRun, UsedShards};
use gridkv_cluster::spanning::moving::source_of;
use gridkv_cluster::spanning::step::PASSED;
use gridkv_engine::Millis;
use gridkv_engine::coding::push_field;
use gridkv_engine::command::{AtomicRole, Flags, Property, Spec};
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::RemoteEntry;
use gridkv_engine::together::layout::{self, GroupLayout, LAYOUT_SHARD};
use gridkv_net::request::packed::{Transaction, WatchedState, fields};
use gridkv_net::resp::Protocol;

use super::encoding::MALFORMED;
use super::runner::{LogRunner, wrong_clock};
use super::{MAX_MESSAGE, plan};
use crate::data::atomic::distant::{self, DistantSteps};
use crate::data::atomic::remote_reads::{KeyListing, RemoteRead, RemoteReadRefusal};
use crate::data::atomic::{AtomicWork, ROUND_BYTES, ROUND_SLICE, foresee};
use crate::data::layout::{ShardCensus, is_too_large, sweep};
use crate::data::pace::SLICE;
use crate::data::run::{CallSender, Runner, ShardPast, StoreRole, WorkPart};
use crate::data::share::{
    CheckReply, MOST_FORESEEN, MOST_SHARED, Preparation, PreparedShare, READ_DONE, READ_REFUSED, READ_TOO_LARGE,
    ShareRequest, note_publisher,
};
use crate::data::terms::ReplyTerms;
use crate::data::work;
use crate::users::address::OF_CLUSTER;

/// Most bytes that the commands of one share may copy or fill. With their arguments that fits into a record.
const MOST_WORK: usize = 128 << 20;
/// Most bytes of their replies, so that these fit into a message.
const MOST_REPLIED: usize = MAX_MESSAGE - 1;

fn is_in_shard(run: &RequestRun<'_>, key: &[u8]) -> bool {
    run.store.keyspace().shard(run.store.locate(key)) == run.shard
}

/// A transaction whose commands are sound, and stay within the shard.
fn checked<'a>(run: &RequestRun<'_>, packed: &'a [u8], may_write: bool) -> Option<Transaction<'a>> {
    let is_unsound = |spec: &'static Spec, args: &[&[u8]]| {
        spec.atomic_role() != AtomicRole::Keyed
            || plan::fits(spec, args).is_err()
            || spec.key_pattern(args).is_some()
            || !may_write && spec.flags.contains(Flags::WRITE)
            || spec.keys(args).any(|at| !is_in_shard(run, args[at]))
    };
    let all = Transaction::read(packed).ok()?;
    (!all.any(is_unsound) && all.watched().all(|watched| is_in_shard(run, watched.key))).then_some(all)
}

impl LogRunner<'_> {
    /// Calls `each` with the keys for whose locks a read must wait.
    pub(super) fn each_key_of_share(request: ShareRequest<'_>, each: &mut dyn FnMut(&[u8])) {
        if let ShareRequest::Layout { is_final: true } = request {
            each(&layout::key_of(LAYOUT_SHARD));
        } else if let ShareRequest::Check { packed, .. }
        | ShareRequest::Collect { packed, .. }
        | ShareRequest::AwaitKeys { packed, .. } = request
        {
            Transaction::read(packed).iter().flat_map(Transaction::watched).for_each(|watched| each(watched.key));
            Transaction::each_command(packed, |spec, args| {
                spec.keys(args).filter(|_| plan::fits(spec, args).is_ok()).for_each(|at| each(args[at]));
            });
        }
    }

    /// Appends the reply. A malformed request gets none.
    pub(super) fn run_share(&mut self, run: &mut RequestRun<'_>, request: ShareRequest<'_>, reply: &mut Vec<u8>) {
        let may_write = run.kind != RequestKind::Read;
        match request {
            ShareRequest::Check { sets_expiry: true, .. } if self.is_quarantined => {
                CheckReply::Refused(wrong_clock(run.shard)).write(reply);
            }
            ShareRequest::Check { packed, takes_memory, counted, .. } => {
                let refused = CheckReply::Refused(MALFORMED.into());
                checked(run, packed, true)
                    .map_or(refused, |all| self.check(run, all, takes_memory, counted))
                    .write(reply);
            }
            ShareRequest::Prepare(preparation) if may_write => self.prepare(run, preparation, reply),
            ShareRequest::CommandsAt { time, packed, protocol, is_limited } => {
                run.wall = time;
                self.run_share(run, ShareRequest::Commands { packed, protocol, is_limited }, reply);
            }
            ShareRequest::Commands { packed, protocol, is_limited }
                if may_write && checked(run, packed, true).is_some() =>
            {
                self.run_commands(run, packed, (protocol, is_limited), reply);
            }
            ShareRequest::Collect { packed, protocol, is_limited } if checked(run, packed, false).is_some() => {
                let mut states = Vec::new();
                Self::each_key_of_share(request, &mut |key| states.extend(self.collected_state(run, key).to_bytes()));
                reply.push(READ_DONE);
                push_field(reply, &states);
                self.run_commands(run, packed, (protocol, is_limited), reply);
            }
            ShareRequest::Changes { flushed, entries } if may_write => {
                flush(run, flushed);
                take_over(run, entries);
            }
            ShareRequest::Flush(database) if may_write => flush(run, DatabaseSet::of(database)),
            ShareRequest::BeginFlush(database) if may_write => run.store.begin_flush(run.shard, database, run.wall),
            ShareRequest::FlushRest => {
                if let Some(database) = run.store.flushed_database(run.shard) {
                    reply.extend(run.store.count_in(run.shard, Some(database)).to_le_bytes());
                }
            }
            ShareRequest::Capture(step) => step.run(run.store, run.shard, run.wall, reply),
            ShareRequest::Publishing { name, hashes, share } if may_write => {
                note_publisher(self.messages, run.wall, (name, hashes), reply);
                let share = ShareRequest::read(share).filter(|it| !matches!(it, ShareRequest::Publishing { .. }));
                share.into_iter().for_each(|share| self.run_share(run, share, reply));
            }
            ShareRequest::Lend(wanted) => self.lend(run, wanted, usize::MAX, reply),
            ShareRequest::LendSmall(wanted) => self.lend(run, wanted, distant::SMALL, reply),
            ShareRequest::Distant(steps) => {
                if let Some(steps) = DistantSteps::read(steps).filter(|steps| is_in_shard(run, steps.key)) {
                    steps.answer((run.store, self.tools, self.ending.accounts.lend()), self.ending.budget, reply);
                }
            }
            ShareRequest::Works(works) if may_write => self.run_works(run, works, None, reply),
            ShareRequest::Layout { .. } => {
                reply.extend(run.store.layout_after(run.shard, 0).iter().flat_map(GroupLayout::to_bytes))
            }
            ShareRequest::Sweep(layout) => {
                if let Some(layout) = GroupLayout::read(layout).filter(|layout| source_of(layout) == run.shard) {
                    let fits = |loan: &RemoteRead| !is_too_large(loan);
                    let loan = sweep(run.store, &layout).map_err(RemoteReadRefusal::Failed);
                    self.give(
                        loan.and_then(|loan| Some(loan).filter(fits).ok_or(RemoteReadRefusal::TooLarge)),
                        run.token,
                        reply,
                    );
                }
            }
            ShareRequest::Census(question) => {
                ShardCensus::of((run.store, self.ending.accounts.settings), run.shard, question, run.wall).write(reply);
            }
            _ => {}
        }
        self.ending.since = self.started.elapsed();
    }

    /// The state that a later check compares a collected key with.
    fn collected_state(&self, run: &mut RequestRun<'_>, key: &[u8]) -> WatchedState {
        let (hash, may_be_old) = (run.store.locate(key), self.read.is_some_and(|name| !name.is_linearizable()));
        let version = run.store.version(hash, key, run.wall);
        match self.past_of(run).state_of(version) {
            // Such a read does not wait for a primary's tail, whose indexes a failover may give to other records.
            WatchedState::AbsentAt { losses, .. } if may_be_old => {
                WatchedState::AbsentAt { index: run.history.committed_index(), losses }
            }
            // By the primary's clock its fields may still live. No check in a log passes this state.
            WatchedState::Present(_) if may_be_old && run.store.has_expired(hash, key, run.wall) => {
                WatchedState::Absent
            }
            state => state,
        }
    }

    #[inline]
    pub(super) fn past_of<'a>(&self, run: &RequestRun<'a>) -> ShardPast<'a> {
        let (placement, is_read) = (self.map.placement(run.shard), run.kind == RequestKind::Read);
        ShardPast { history: run.history, losses: placement.losses, primary_epoch: placement.primary_epoch, is_read }
    }

    fn with_part<T>(
        &mut self,
        run: &mut RequestRun<'_>,
        is_limited: bool,
        work: impl FnOnce(&mut WorkPart<'_>) -> T,
    ) -> T {
        let (past, terms) = (self.past_of(run), ReplyTerms::new(is_limited.then_some(self.ending.budget), false));
        let (role, accounts) = (StoreRole::Logged(&past), self.ending.accounts.lend());
        let runner = Runner { store: run.store, role, now: run.wall, sender: CallSender::Known(&OF_CLUSTER), accounts };
        work(&mut WorkPart::new(runner, terms.for_transaction(), 0))
    }

    fn check(
        &mut self,
        run: &mut RequestRun<'_>,
        all: Transaction<'_>,
        takes_memory: bool,
        counted: Option<Database>,
    ) -> CheckReply {
        let shard = run.shard;
        self.with_part(run, false, |part| match part.check(all, takes_memory) {
            Ok(false) => CheckReply::WatchFailed,
            Err(text) => CheckReply::Refused(text),
            Ok(true) if work::is_more_than(MOST_WORK, part.runner.store, part.runner.now, all) => CheckReply::TooLarge,
            Ok(true) => CheckReply::Passed {
                keys: [counted, None].map(|database| part.runner.store.count_in(shard, database)),
                full: part.full.as_ref().map(ToString::to_string),
            },
        })
    }

    fn prepare(&mut self, run: &mut RequestRun<'_>, preparation: Preparation<'_>, reply: &mut Vec<u8>) {
        let Some(check @ ShareRequest::Check { packed, .. }) = ShareRequest::read(preparation.check) else { return };
        let mut checked = Vec::new();
        self.run_share(run, check, &mut checked);
        let passed = Transaction::read(packed).ok().filter(|_| checked.first() == Some(&PASSED));
        match passed.map(|all| self.look_ahead(run, all, preparation)) {
            Some(Err(refusal)) => return refusal.write(reply),
            Some(Ok(prepared)) => prepared.write(reply),
            None => {}
        }
        reply.append(&mut checked);
    }

    fn look_ahead(
        &mut self,
        run: &mut RequestRun<'_>,
        all: Transaction<'_>,
        Preparation { keys, rehearsed, protocol, is_limited, time, before, at, tells, .. }: Preparation<'_>,
    ) -> Result<PreparedShare, CheckReply> {
        if all.steps_left() == 0 {
            revoke_lent_permits(run, keys);
        }
        let (now, mut first_end) = (run.wall, Millis::MAX);
        if run.store.entries().has_expiring(run.shard) {
            let named = keys.and_then(fields).filter(|keys| keys.iter().all(|key| is_in_shard(run, key)));
            // Without the keys, any may end at once.
            first_end = if named.is_some() { first_end } else { now };
            for key in named.into_iter().flatten().chain(all.watched().map(|it| it.key)) {
                first_end = first_end.min(run.store.first_deadline(run.store.locate(key), key, now));
            }
        }
        if now >= before || first_end <= time {
            return Err(CheckReply::Outdated);
        }
        let mut told =
            PreparedShare { now, first_end, room_to_finish: run.store.room_to_finish(), ..Default::default() };
        if rehearsed == 0 {
            return Ok(told);
        }
        let varies = tells && all.any(|spec, _| spec.has(Property::VARIES));
        run.wall = now.min(at);
        // As in the share, no lack of room refuses a write.
        let (limits, replies) = (run.store.budget_mut().lift_limits(), (tells && !varies).then_some(&mut told.replies));
        let reply_bytes = self.with_part(run, is_limited, |part| part.rehearse(all, rehearsed, protocol, replies));
        run.store.budget_mut().restore_limits(limits);
        told.reply_bytes =
            Some(reply_bytes?).filter(|bytes| *bytes <= MOST_REPLIED as u64).ok_or(CheckReply::TooLarge)?;
        if varies && told.reply_bytes <= MOST_FORESEEN as u64 {
            let place = (&mut *run.store, self.tools, self.ending.accounts.lend(), run.wall);
            (told.replies, told.changes) = foresee(place, all, protocol)
                .map_or_else(Default::default, |(replies, changes)| (replies, Some(changes)));
        }
        Ok(told)
    }

    fn run_commands(
        &mut self,
        run: &mut RequestRun<'_>,
        packed: &[u8],
        (protocol, is_limited): (Protocol, bool),
        to: &mut Vec<u8>,
    ) {
        self.with_part(run, is_limited, |part| part.committed_commands(packed, protocol, to));
    }

    /// A coordinator on this node gets the entries as they are, so a collection costs it nothing at any size. Any other
    /// gets only the name of one that has more than `longest` bytes.
    fn lend(&mut self, run: &mut RequestRun<'_>, wanted: &[u8], longest: usize, reply: &mut Vec<u8>) {
        let wanted = fields(wanted).unwrap_or_default();
        let [listings, keys @ ..] = &wanted[..] else { return };
        let listings =
            fields(listings).and_then(|all| all.into_iter().map(KeyListing::read).collect::<Option<Vec<_>>>());
        let Some(listings) = listings.filter(|_| keys.iter().all(|key| is_in_shard(run, key))) else { return };
        let (is_here, mut bytes) = (run.token.is_some(), 0);
        let stays = |entry: &RemoteEntry| !is_here && entry.is_collection() && entry.bytes() > longest;
        let allowed = &mut |entry: &RemoteEntry| {
            bytes += if is_here || stays(entry) { entry.copied_bytes() } else { entry.bytes() };
            if bytes > MOST_SHARED { Err(RemoteReadRefusal::TooLarge) } else { Ok(()) }
        };
        // The work decides by its own clock what has expired.
        let (place, keys) = ((run.shard.0..run.shard.0 + 1, 0), keys.iter().map(|key| key.to_vec()).collect());
        let mut loan = RemoteRead::of(run.store, place, ([keys, Vec::new()], &listings), allowed);
        if let Ok(RemoteRead { entries, names, .. }) = &mut loan {
            names.extend(entries.extract_if(.., |entry| stays(entry)).map(RemoteEntry::without_value));
        }
        self.give(loan, run.token, reply);
    }

    fn give(&mut self, loan: Result<RemoteRead, RemoteReadRefusal>, token: Option<u64>, reply: &mut Vec<u8>) {
        match (loan, token) {
            (Err(RemoteReadRefusal::TooLarge), _) => reply.push(READ_TOO_LARGE),
            (Err(RemoteReadRefusal::Failed(text)), _) => reply.extend([READ_REFUSED].into_iter().chain(text.bytes())),
            (Ok(loan), Some(token)) => {
                self.requests.keep_lent(token, loan);
                reply.push(READ_DONE);
            }
            (Ok(loan), None) => {
                reply.push(READ_DONE);
                loan.write(reply);
            }
        }
    }

    /// The reply has a field for each work that has run. A sequencer, which notes the `used` shards, leaves a further
    /// command that may take long to the next round, which then runs on lent keys.
    pub(super) fn run_works(
        &mut self,
        run: &mut RequestRun<'_>,
        works: &[u8],
        mut used: Option<&mut UsedShards>,
        reply: &mut Vec<u8>,
    ) {
        // A round on the sequencer takes the place of one on lent keys, and has as much time.
        let (began, start, slice) = (Instant::now(), reply.len(), if used.is_some() { ROUND_SLICE } else { SLICE });
        for work in fields(works).unwrap_or_default() {
            if used.is_some() && reply.len() > start && AtomicWork::has_long_inputs(work, run.store) {
                break;
            }
            let result = self.run_work(run, work, true, used.as_deref_mut());
            // Any other result has halted the work, or defers commands that must run before the next one.
            let is_complete = result.as_ref().is_ok_and(|result| result.first() == Some(&0));
            push_result(reply, result);
            if !is_complete || reply.len() - start > ROUND_BYTES || began.elapsed() > slice {
                break;
            }
        }
    }
}

/// Appends the field of a work: its result behind a 0, or its error behind a 1.
pub(super) fn push_result(reply: &mut Vec<u8>, result: Result<Vec<u8>, String>) {
    match result {
        Ok(result) => push_field(reply, &[&[0][..], &result].concat()),
        Err(text) => push_field(reply, &[&[1], text.as_bytes()].concat()),
    }
}

fn flush(run: &mut RequestRun<'_>, databases: DatabaseSet) {
    let (is_chosen, all) = (|key: &[u8]| databases.has(Database::of(key).0), (usize::MAX, usize::MAX));
    run.store.revoke_permits_in(run.shard, &is_chosen);
    if !databases.is_empty()
        && let Err(error) = run.store.delete_in(run.shard, &is_chosen, KeyHash::MIN, all, run.wall)
    {
        tracing::error!(%error, shard = run.shard.0, "a shard could not do its part of a FLUSHDB");
    }
}

/// Work without steps of its own here may borrow these keys from any replica. If it deletes one that is absent, the
/// primary hears nothing.
fn revoke_lent_permits(run: &mut RequestRun<'_>, keys: Option<&[u8]>) {
    let Some(keys) = keys.and_then(fields) else { return run.store.revoke_permits_in(run.shard, &|_| true) };
    keys.into_iter().for_each(|key| run.store.revoke_permits(run.store.locate(key)));
}

fn take_over(run: &mut RequestRun<'_>, entries: &[u8]) {
    let entries = RemoteEntry::read_all(entries, run.store.keyspace(), run.store.observers().notes_events());
    for entry in entries.into_iter().flatten() {
        if is_in_shard(run, &entry.key)
            && let Err(error) = run.store.take_over(entry, run.wall)
        {
            tracing::error!(%error, shard = run.shard.0, "a change of a committed transaction could not be made");
        }
    }
}
