//! One store's part in a transaction or a script. While it lasts nothing is evicted, and all changes go into one frame
//! of the log.

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::command::{AtomicRole, Flags, PatternKey, PatternReader, PatternValueSink, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Hlc;
use gridkv_engine::store::{PermitStep, Store, StoreError};
use gridkv_engine::uses::UseSample;
use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Urgency};
use gridkv_net::request::CallEnd;
use gridkv_net::request::packed::{Transaction, WatchedState, discarded};
use gridkv_net::resp::Protocol;

use crate::data::progress::note_progress;
use crate::data::replies::{ReplySink, RespReply};
use crate::data::room::{self, TransactionRoom};
use crate::data::run::{Runner, ShardPast, StoreRole, WITHOUT_LOG, whole};
use crate::data::share::{CheckReply, MOST_FORESEEN, push_shared};
use crate::data::terms::ReplyTerms;
use crate::data::work::{self, TOO_MUCH_WORK};

/// The most bytes of changes and inverses that an attempt holds on one core, if half of the clients' memory is more.
const MOST_ATTEMPTED: usize = 256 << 20;
/// A guard may also hold the values of its transaction and as many that they replace, with their heads.
const GUARDED_PER_BYTE: usize = 3;
/// If parts are allowed, a guard keeps at most so many bytes of results that its own transaction has replaced.
const MOST_REWRITTEN: usize = 8 << 20;
/// The bytes before the reply to each command of a share.
const SHARED_HEAD: usize = 12;
const REPLY_WITHOUT_ROOM: &str = "UNKNOWN the command has run, but its reply exceeds what is left of maxmemory-clients";
const TOO_MUCH_UNDO: &str = "OOM a script or a transaction may replace and write at most 256 MiB on a core, and half \
    of maxmemory-clients; nothing was done: work in several calls";
const TOO_LARGE_TO_UNDO: &str = "OOM the transaction replaces too much to be undone if one of its commands meets a \
    limit; nothing was done: send fewer writes at once, and the reads behind them apart";

/// A [`PatternReader`] that is given the store of the part.
pub(crate) type OwnPatternReader<'a> =
    dyn FnMut(&mut Store, &[PatternKey], &mut PatternValueSink<'_>) -> Result<(), String> + 'a;

/// What becomes of the running transaction if a command meets a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AtLimit {
    /// That command fails alone: the transaction writes nothing.
    GoesOn,
    /// It is discarded, because it has not written yet.
    Discarded,
    /// It is undone by an attempt of its own, which is given up if it grows too large.
    Guarded,
    /// That attempt was given up. It stops, because later commands may rely on this one.
    Stops,
    /// It is undone by an attempt of the caller.
    Undone,
}

pub(crate) struct WorkPart<'a> {
    pub(crate) runner: Runner<'a>,
    terms: ReplyTerms<'a>,
    room: Option<TransactionRoom<'a>>,
    /// Why writes that need memory are refused, as of the beginning.
    pub(crate) full: Option<StoreError>,
    /// The number of open attempts.
    attempts: u8,
    /// How many were open when that of the running script began.
    script_attempt: Option<u8>,
    at_limit: AtLimit,
    /// Whether the running transaction has neither a write nor a script.
    only_reads: bool,
    /// The bytes of the running transaction.
    transaction_bytes: usize,
    /// The open attempt is a rehearsal, which ends by itself before it holds too much.
    is_rehearsal: bool,
    /// Its keys so far, if it is a sample for learning.
    sample: Option<UseSample>,
}

impl<'a> WorkPart<'a> {
    /// Without a budget in `terms` neither memory nor work is limited. `work_bytes` is the size of the request.
    #[inline]
    pub(crate) fn new(runner: Runner<'a>, terms: ReplyTerms<'a>, work_bytes: usize) -> WorkPart<'a> {
        // This may evict entries, also watched ones, so it comes first.
        let may_evict = !matches!(
            runner.role,
            StoreRole::Logged(ShardPast { is_read: true, .. }) | StoreRole::Own { solo: false, .. }
        );
        let full = runner.store.budget().is_disk_full().then_some(StoreError::DiskFull);
        let full = full.or_else(|| (may_evict && runner.store.is_full(runner.now)).then_some(StoreError::OutOfMemory));
        if full.is_none() && may_evict {
            runner.store.allow_overdraft(work_bytes, runner.now);
        }
        // A later command must still find what an earlier one has written or read.
        runner.store.hold_together(true);
        let room = terms.budget.map(|budget| TransactionRoom::new(budget, terms.promised));
        let sample = runner.store.heat().uses.draw_within();
        let (at_limit, is_rehearsal) = (AtLimit::GoesOn, false);
        WorkPart {
            runner,
            terms,
            room,
            full,
            attempts: 0,
            script_attempt: None,
            at_limit,
            only_reads: false,
            transaction_bytes: 0,
            is_rehearsal,
            sample,
        }
    }

    /// `None` if the work is not limited.
    pub(crate) fn budget(&self) -> Option<&'a Arc<ClientBudget>> {
        self.terms.budget
    }

    /// Checks all that can discard a transaction. False if a watched key has changed. `takes_memory` says that further
    /// commands will write here.
    pub(crate) fn check(&mut self, transaction: Transaction<'_>, takes_memory: bool) -> Result<bool, String> {
        for watched in transaction.watched() {
            let hash = self.touch(watched.key);
            let Runner { store, role, now, .. } = &mut self.runner;
            if !is_unchanged((store, *role, *now), (hash, watched.key), watched.state) {
                return Ok(false);
            }
        }
        if let Some(why) = &self.full
            && (takes_memory || WorkPart::takes_memory(transaction))
        {
            return Err(discarded(&why.to_string()));
        }
        if self.budget().is_some() && work::is_too_much(self.runner.store, self.runner.now, transaction) {
            return Err(discarded(TOO_MUCH_WORK));
        }
        Ok(true)
    }

    /// Whether a full store refuses a transaction.
    pub(crate) fn takes_memory(transaction: Transaction<'_>) -> bool {
        transaction.any(|spec, _| spec.flags.contains(Flags::DENYOOM))
    }

    /// As [`WorkPart::check`]. No memory was granted for the replies, so this also asks whether there is room.
    pub(crate) fn check_with_room(&mut self, packed: &[u8], takes_memory: bool) -> Result<bool, String> {
        let may_begin = self.check(Transaction::read(packed)?, takes_memory)?;
        let Some(budget) = self.budget().filter(|_| may_begin) else { return Ok(may_begin) };
        let need = room::of_transaction(self.runner.store, self.runner.now, packed);
        match need.bytes <= FREE_BYTES || budget.has_room(&Default::default(), need, Urgency::Next) {
            true => Ok(true),
            false => Err(discarded(&budget.refusal(&Default::default(), need))),
        }
    }

    /// The steps of a transaction of so many bytes begin.
    #[inline]
    pub(crate) fn begin_transaction(&mut self, transaction: (Transaction<'_>, usize)) {
        let may_refuse = |bytes| self.runner.store.may_refuse(bytes);
        self.at_limit = match self.runner.role {
            StoreRole::Scratch | StoreRole::Logged(ShardPast { is_read: true, .. }) => AtLimit::GoesOn,
            _ if self.attempts > 0 => AtLimit::Undone,
            _ if whole::needs_guard(transaction, self.room.is_some(), may_refuse) => AtLimit::Guarded,
            _ if transaction.0.any(|spec, _| whole::writes(spec)) => AtLimit::Discarded,
            _ => AtLimit::GoesOn,
        };
        let may_write = |spec: &Spec| whole::writes(spec) || spec.atomic_role() == AtomicRole::Script;
        self.only_reads = self.at_limit == AtLimit::GoesOn && !transaction.0.any(|spec, _| may_write(spec));
        self.transaction_bytes = transaction.1;
        if self.at_limit == AtLimit::Guarded {
            self.begin_attempt(false);
        }
    }

    /// A command of that transaction has this reply. Fails with the error of its EXEC if all must be undone.
    #[inline]
    pub(crate) fn after_step(&mut self, spec: &Spec, reply: &[u8]) -> Result<(), String> {
        if self.at_limit == AtLimit::GoesOn {
            return Ok(());
        }
        match (self.at_limit, whole::limit_in(reply)) {
            // The attempt of a sequencer's run still undoes it.
            (AtLimit::Stops, Some(why)) if !self.runner.store.recorder().is_attempting() => {
                return Err(stopped(spec, &why));
            }
            (_, Some(why)) => return Err(discarded(&why)),
            (AtLimit::Discarded, _) if whole::writes(spec) => self.at_limit = AtLimit::GoesOn,
            (AtLimit::Guarded, _) if self.check_undo().is_err() || self.has_rewritten_too_much() => {
                return self.give_up_guard().then_some(()).ok_or_else(|| discarded(TOO_LARGE_TO_UNDO));
            }
            _ => {}
        }
        Ok(())
    }

    /// Whether the running transaction would leave no change if it halted now.
    pub(crate) fn may_undo(&self) -> bool {
        self.only_reads || matches!(self.at_limit, AtLimit::Discarded | AtLimit::Guarded | AtLimit::Undone)
    }

    fn has_rewritten_too_much(&self) -> bool {
        let bytes = self.runner.store.rewritten_bytes();
        bytes > MOST_REWRITTEN && (self.may_run_in_parts() || bytes > self.most_undo())
    }

    fn may_run_in_parts(&self) -> bool {
        !whole::refuses_parts(self.runner.accounts.settings, self.runner.store)
    }

    /// Keeps what the transaction has done so far. False if the settings forbid that.
    fn give_up_guard(&mut self) -> bool {
        let may = self.may_run_in_parts();
        if may {
            self.end_transaction(true);
            self.at_limit = AtLimit::Stops;
        }
        may
    }

    #[inline]
    pub(crate) fn end_transaction(&mut self, is_kept: bool) {
        if std::mem::replace(&mut self.at_limit, AtLimit::GoesOn) == AtLimit::Guarded {
            self.end_attempt(is_kept);
        }
    }

    /// Call it before each use of a key.
    pub(crate) fn touch(&mut self, key: &[u8]) -> KeyHash {
        let Runner { store, now, role, .. } = &mut self.runner;
        let hash = store.locate(key);
        store.attempt_on(hash);
        let may_remove = matches!(role, StoreRole::Logged(ShardPast { is_read: false, .. }) | StoreRole::Lent);
        if may_remove && store.has_expired(hash, key, *now) {
            // The next primary's clock may be behind. If the backend fails, so does the command.
            let _ = store.remove_expired(hash, key, *now);
        }
        hash
    }

    /// As [`WorkPart::command`], and accounts it.
    #[inline]
    pub(crate) fn accounted_command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) {
        let (watch, start) = (self.runner.accounts.begin(spec, args), out.len());
        self.command(spec, args, protocol, out);
        self.runner.accounts.end(self.runner.sender, spec, args, watch, CallEnd::of_reply(&out[start..]));
    }

    /// Runs a command whose keys are all here, and appends its reply. Returns the number that it sets besides.
    #[inline]
    pub(crate) fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> i64 {
        if self.attempts > 0 || matches!(self.runner.role, StoreRole::Logged(_) | StoreRole::Lent) {
            spec.keys(args).for_each(|at| _ = self.touch(args[at]));
        }
        if let Some(sample) = &mut self.sample {
            spec.keys(args).for_each(|at| sample.add(args[at]));
        }
        let (start, aux) = (out.len(), self.run_on(None, (spec, args), protocol, out));
        match self.at_limit == AtLimit::Guarded && whole::limit_in(&out[start..]).is_some() {
            true => self.without_guard((spec, args), protocol, (out, start)).unwrap_or(aux),
            false => aux,
        }
    }

    /// A guard keeps the results that later ones have replaced. If only those stand in a command's way, it is given up.
    #[cold]
    fn without_guard(
        &mut self,
        command: (&'static Spec, &[&[u8]]),
        protocol: Protocol,
        (out, start): (&mut Vec<u8>, usize),
    ) -> Option<i64> {
        (self.may_run_in_parts() && self.runner.store.forget_stored_results()).then(|| out.truncate(start))?;
        let aux = self.run_on(None, command, protocol, out);
        if whole::limit_in(&out[start..]).is_none() {
            self.give_up_guard();
        }
        Some(aux)
    }

    /// Runs the packed commands of a transaction that is committed. Appends a field for each: the number that it sets
    /// besides, and its reply.
    pub(crate) fn committed_commands(&mut self, packed: &[u8], protocol: Protocol, to: &mut Vec<u8>) {
        // Its coordinator knows all its keys.
        self.sample = None;
        Transaction::each_command(packed, |spec, args| {
            note_progress();
            let start = to.len();
            to.extend([0; SHARED_HEAD]);
            let aux = self.committed_command(spec, args, protocol, to);
            let len = (to.len() - start - 4) as u32;
            to[start..start + 4].copy_from_slice(&len.to_le_bytes());
            to[start + 4..start + 12].copy_from_slice(&aux.to_le_bytes());
        });
    }

    /// Runs the first commands of a share, and undoes them. Returns the bytes of their replies. `told` gets those
    /// as [`WorkPart::committed_commands`] gives them, unless they are too long.
    ///
    /// # Errors
    /// The share would meet a limit, and so its transaction must not commit.
    pub(crate) fn rehearse(
        &mut self,
        all: Transaction<'_>,
        commands: u64,
        protocol: Protocol,
        mut told: Option<&mut Vec<u8>>,
    ) -> Result<u64, CheckReply> {
        if commands == 0 {
            return Ok(0);
        }
        let (hits, misses) = self.runner.store.take_reads();
        let (mut left, mut bytes, mut reply, mut limit) = (commands, 0, Vec::new(), None);
        (self.sample, self.is_rehearsal) = (None, true);
        self.begin_attempt(false);
        all.any(|spec, args| {
            note_progress();
            reply.clear();
            let aux = self.command(spec, args, protocol, &mut reply);
            (left, bytes, limit) = (left - 1, bytes + (SHARED_HEAD + reply.len()) as u64, whole::limit_in(&reply));
            told.take_if(|_| bytes > MOST_FORESEEN as u64).into_iter().for_each(Vec::clear);
            told.iter_mut().for_each(|told| push_shared(told, aux, &reply));
            left == 0 || limit.is_some() || self.check_undo().is_err()
        });
        let is_too_large = self.check_undo().is_err();
        self.end_attempt(false);
        self.is_rehearsal = false;
        self.runner.store.take_reads();
        self.runner.store.count_reads(hits, misses);
        match limit {
            Some(why) => Err(CheckReply::Refused(why)),
            None if is_too_large && matches!(self.runner.role, StoreRole::Logged(_)) => Err(CheckReply::TooLarge),
            None => Ok(bytes),
        }
    }

    /// A write runs even if its reply has no room.
    fn committed_command(&mut self, spec: &'static Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64 {
        let mut room = self.room.take_if(|_| spec.flags.contains(Flags::WRITE));
        let Runner { store, now, .. } = &mut self.runner;
        let has_room = room.as_mut().is_none_or(|room| room.take(room::of_command(store, *now, spec, args)).is_ok());
        let (start, aux) = (out.len(), self.command(spec, args, protocol, out));
        self.room = self.room.take().or(room);
        if !has_room {
            out.truncate(start);
            RespReply::new(protocol, out).put_error(REPLY_WITHOUT_ROOM);
        }
        aux
    }

    /// As [`WorkPart::command`], on a scratch store if there is one. Then `read` finds the keys of patterns; it gets
    /// this part's store.
    pub(crate) fn run_on(
        &mut self,
        scratch: Option<(&mut Store, &mut OwnPatternReader<'_>)>,
        (spec, args): (&'static Spec, &[&[u8]]),
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> i64 {
        let (has_undo_room, reply) = (self.check_undo(), &mut RespReply::new(protocol, out));
        // The replies to a script are gone when it calls the next command.
        let passing = |budget| (ReplyTerms::new(budget, false), budget.map(|budget| TransactionRoom::new(budget, 0)));
        let mut passing = self.script_attempt.map(|_| passing(self.terms.budget));
        let (terms, room) = passing.as_mut().map_or((&mut self.terms, &mut self.room), |(terms, room)| (terms, room));
        let Runner { store: own, now, role, sender, accounts } = &mut self.runner;
        let (store, role, read) = match scratch {
            Some((store, read)) => (store, StoreRole::Scratch, Some((&mut **own, read))),
            None => (&mut **own, *role, None),
        };
        let has_room = room.as_mut().map_or(Ok(()), |room| room.take(room::of_command(store, *now, spec, args)));
        if let Err(text) = has_undo_room.and(has_room) {
            reply.put_error(&text);
            return 0;
        }
        let mut runner = Runner { store, role, now: *now, sender: *sender, accounts: accounts.lend() };
        match read.filter(|_| spec.key_pattern(args).is_some()) {
            Some((own, read)) => {
                let reader: &mut PatternReader<'_> = &mut |keys, found| read(own, keys, found);
                runner.call_by(|it| spec.run_with_reader(it, reader), (spec, args), terms, reply)
            }
            None => runner.call(spec, args, terms, reply),
        }
    }

    /// Takes the memory for a reply that no command has made.
    pub(crate) fn take_room(&mut self, bytes: usize) -> Result<(), String> {
        let room = self.room.as_mut().filter(|_| self.script_attempt.is_none());
        room.map_or(Ok(()), |room| room.take(MemoryNeed::of(bytes)))
    }

    /// Whether the open attempts may hold more.
    pub(crate) fn check_undo(&self) -> Result<(), String> {
        let is_too_much = self.runner.store.recorder().attempted_bytes() > self.most_undo();
        if is_too_much { Err(TOO_MUCH_UNDO.into()) } else { Ok(()) }
    }

    fn most_undo(&self) -> usize {
        let most = MOST_ATTEMPTED + GUARDED_PER_BYTE * self.transaction_bytes;
        self.budget().filter(|_| !self.is_rehearsal).map_or(most, |budget| most.min(budget.limit() / 2))
    }

    pub(crate) fn begin_attempt(&mut self, is_script: bool) {
        self.script_attempt = self.script_attempt.or(is_script.then_some(self.attempts));
        self.attempts += 1;
        self.runner.store.begin_attempt(self.runner.now);
    }

    pub(crate) fn end_attempt(&mut self, is_kept: bool) {
        self.attempts -= 1;
        self.script_attempt.take_if(|open| *open == self.attempts);
        self.sample.take_if(|_| !is_kept);
        if let Err(error) = self.runner.store.end_attempt(is_kept) {
            tracing::error!(%error, "the changes of a script or a command could not all be undone");
        }
    }
}

impl Drop for WorkPart<'_> {
    fn drop(&mut self) {
        while self.attempts > 0 {
            self.end_attempt(false);
        }
        self.runner.store.hold_together(false);
        if let Some(sample) = self.sample.take() {
            self.runner.store.heat().uses.add_joint(sample);
        }
    }
}

/// The error of a transaction that [stops](AtLimit::Stops) at this command.
#[cold]
fn stopped(spec: &Spec, why: &str) -> String {
    let hint = "send fewer or smaller writes at once, or turn refuse-parts on again; see docs/TRANSACTIONS.md";
    tracing::warn!(command = spec.name, why, hint, "a transaction that is too large to undo has stopped halfway");
    format!("UNKNOWN the transaction is too large to undo, and has run up to a '{}' that has failed: {why}", spec.name)
}

/// Whether a watched key is known not to have changed.
pub(crate) fn is_unchanged(
    (store, role, now): (&mut Store, StoreRole<'_>, Millis),
    (hash, key): (KeyHash, &[u8]),
    watched: WatchedState,
) -> bool {
    let version = store.version(hash, key, now);
    let past = if let StoreRole::Logged(past) = role { Some(past) } else { None };
    match (watched, past) {
        (WatchedState::Present(watched), _) => version == Some(watched),
        // The orderer has taken the step in its own store.
        (WatchedState::Permit(_, token), _) if matches!(role, StoreRole::Scratch) => {
            store.use_permit((hash, key), PermitStep::Spend, token, 0)
        }
        (WatchedState::Permit(step, token), _) => {
            let sees_all_deletes =
                matches!(role, StoreRole::Own { solo: true, .. } | StoreRole::Logged(ShardPast { is_read: false, .. }));
            sees_all_deletes && store.use_permit((hash, key), step, token, past.map_or(0, |past| past.primary_epoch))
        }
        (WatchedState::Absent, None) => version.is_none(),
        (WatchedState::AbsentAt { index, losses: WITHOUT_LOG }, None) => {
            version.is_none() && store.has_stayed_absent(hash, key, Hlc(index))
        }
        (WatchedState::AbsentAt { index, losses }, Some(past)) => {
            let is_known = losses == past.losses as u16 && index <= past.history.index();
            version.is_none() && is_known && !past.history.has_changed(key, index)
        }
        // The shard has got a log since the WATCH, or has ceased to write one.
        (WatchedState::Absent, Some(_)) | (WatchedState::AbsentAt { .. }, None) => false,
    }
}
