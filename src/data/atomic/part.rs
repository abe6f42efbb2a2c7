//! One core's part in atomic work. While it lasts nothing is evicted, and all changes go into one frame of the log.

use std::sync::Arc;

use gridkv_engine::command::{PatternReader, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{Store, StoreError};
use gridkv_net::budget::{ClientBudget, MemoryNeed};
use gridkv_net::resp::Protocol;

use super::hold::HeldCores;
use super::patterns;
use crate::data::replies::RespReply;
use crate::data::room::{self, TransactionRoom};
use crate::data::run::{Asker, Runner};
use crate::data::terms::ReplyTerms;

/// The most bytes of changes and inverses that an attempt holds on one core, if half of the clients' memory is more.
const MOST_ATTEMPTED: usize = 256 << 20;
const TOO_MUCH_UNDO: &str = "OOM a script may replace and write at most 256 MiB on a core, and half of \
    maxmemory-clients; nothing was done: work in several calls";

pub(crate) struct WorkPart<'a> {
    pub(super) runner: Runner<'a>,
    /// `None` if the work is not limited.
    pub(super) budget: Option<&'a Arc<ClientBudget>>,
    terms: ReplyTerms<'a>,
    room: Option<TransactionRoom<'a>>,
    /// Why writes that need memory are refused, as of the beginning.
    pub(super) full: Option<StoreError>,
    /// Whether a command on a scratch store is counted here. One that is the whole work is counted by its task.
    pub(super) counts_lent: bool,
    /// The open attempts: whether each is a script's.
    attempts: Vec<bool>,
}

fn reply_limits(budget: Option<&Arc<ClientBudget>>) -> (ReplyTerms<'_>, Option<TransactionRoom<'_>>) {
    (ReplyTerms::new(budget, false), budget.map(|budget| TransactionRoom::new(budget, 0)))
}

impl<'a> WorkPart<'a> {
    pub(crate) fn new(runner: Runner<'a>, budget: Option<&'a Arc<ClientBudget>>, work_bytes: usize) -> WorkPart<'a> {
        let full = runner.store.budget().is_disk_full().then_some(StoreError::DiskFull);
        let full = full.or_else(|| runner.store.is_full(runner.now).then_some(StoreError::OutOfMemory));
        if full.is_none() {
            runner.store.allow_overdraft(work_bytes, runner.now);
        }
        runner.store.hold_together(true);
        let (terms, room) = reply_limits(budget);
        WorkPart { runner, budget, terms, room, full, counts_lent: true, attempts: Vec::new() }
    }

    /// Call it before each use of a key.
    pub(super) fn touch(&mut self, key: &[u8]) -> KeyHash {
        let Runner { store, now, own, .. } = &mut self.runner;
        let hash = store.locate(key);
        store.attempt_on(hash);
        if own.is_none() && store.has_expired(hash, key, *now) {
            // The next primary's clock may be behind. If the backend fails, so does the command.
            let _ = store.remove_expired(hash, key, *now);
        }
        hash
    }

    /// Runs a command whose keys are all here, and appends its reply. Returns the number that it sets besides.
    pub(super) fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> i64 {
        spec.keys(args).for_each(|at| _ = self.touch(args[at]));
        self.run_on(None, spec, args, protocol, out)
    }

    /// The same on a scratch store, if there is one. The held cores then read the keys of patterns.
    pub(super) fn run_on(
        &mut self,
        scratch: Option<(&mut Store, &mut HeldCores<'_>)>,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> i64 {
        let (has_undo_room, reply) = (self.check_undo(), &mut RespReply::new(protocol, out));
        // The replies to a script are gone when it calls the next command.
        let mut passing = self.attempts.contains(&true).then(|| reply_limits(self.budget));
        let (terms, room) = passing.as_mut().map_or((&mut self.terms, &mut self.room), |(terms, room)| (terms, room));
        let asker = Asker { client: None, in_transaction: self.counts_lent };
        let run = |runner: &mut Runner<'_>, reader: Option<&mut PatternReader<'_>>| {
            let has_room =
                room.as_mut().map_or(Ok(()), |room| room.take(room::of_command(runner.store, runner.now, spec, args)));
            if let Err(text) = has_undo_room.and(has_room) {
                runner.refuse(spec.id, &text, asker, reply);
                return 0;
            }
            match reader.filter(|_| spec.key_pattern(args).is_some()) {
                Some(reader) => {
                    runner.command_by(|it| spec.run_with_reader(it, reader), (spec, args), asker, terms, reply)
                }
                None => runner.command(spec, args, asker, terms, reply),
            }
        };
        let Some((store, held)) = scratch else { return run(&mut self.runner, None) };
        let (own, now) = (&mut *self.runner.store, self.runner.now);
        let mut runner = Runner { store, metrics: self.runner.metrics, now, own: None };
        run(&mut runner, Some(&mut |keys, found| patterns::read(own, held, now, keys, found)))
    }

    /// Takes the memory for a reply that no command has made.
    pub(super) fn take_room(&mut self, bytes: usize) -> Result<(), String> {
        let room = self.room.as_mut().filter(|_| !self.attempts.contains(&true));
        room.map_or(Ok(()), |room| room.take(MemoryNeed::of(bytes)))
    }

    /// Whether the open attempts may hold more.
    pub(super) fn check_undo(&self) -> Result<(), String> {
        let most = self.budget.map_or(MOST_ATTEMPTED, |budget| MOST_ATTEMPTED.min(budget.limit() / 2));
        if self.runner.store.recorder().attempted_bytes() > most { Err(TOO_MUCH_UNDO.into()) } else { Ok(()) }
    }

    pub(super) fn begin_attempt(&mut self, is_script: bool) {
        self.attempts.push(is_script);
        self.runner.store.begin_attempt(self.runner.now);
    }

    pub(super) fn end_attempt(&mut self, is_kept: bool) {
        self.attempts.pop();
        if let Err(error) = self.runner.store.end_attempt(is_kept) {
            tracing::error!(%error, "the changes of a script or a command could not all be undone");
        }
    }
}

impl Drop for WorkPart<'_> {
    fn drop(&mut self) {
        while self.runner.store.recorder().is_attempting() {
            self.end_attempt(false);
        }
        self.runner.store.hold_together(false);
    }
}
