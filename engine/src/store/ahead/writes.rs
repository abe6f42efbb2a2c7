//! Writes that are computed ahead, in slices, while their requests wait: `SUNIONSTORE` of large sets, and the like.
//!
//! ```text
//!   dry run: the command runs, no write succeeds, and its computation is kept here ─▶ steps ─▶ ready
//!   the command runs again, and takes the result instead of computing it
//! ```
//!
//! A result is named by the command's request and the versions of its keys. The driver holds other writes of those
//! keys back, so that the command finds it. So only a request that is next for its keys may leave a computation; any
//! other only *probes*. A result that is not taken at once gives way all the same.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::{AheadClock, AheadStage, CONTESTED_MS};
use crate::Millis;
use crate::buffer::{ArgumentNeed, LONG};
use crate::collection::CollectionDraft;
use crate::hash::KeyHash;
use crate::reply::ReplyParts;
use crate::store::budget::BudgetBeforeDryRun;
use crate::store::{LoggedBytes, LongCopies, ResultRoom, Store};

/// Most writes of a core that are prepared at once.
const MOST_PREPARED: usize = 2;

/// The collections to store and the reply, or the text of an error.
pub(crate) type ComputedWrite = Result<(Vec<CollectionDraft>, ReplyParts), String>;
pub(crate) type WriteComputation = Pin<Box<dyn Future<Output = ComputedWrite>>>;

/// A string to store, and its memory.
pub(crate) type ComputedString = (Vec<u8>, ResultRoom);
/// One step towards it. Strings have no frozen views, so it reads the store; it ends with `None` if it cannot go on.
type StringComputation = Box<dyn FnMut(&mut Store) -> Poll<Option<ComputedString>>>;

/// What a dry run leaves.
pub(crate) enum LeftWork {
    Collections(WriteComputation),
    String(StringComputation),
}

/// What comes of [`LeftWork`].
pub(crate) enum PreparedResult {
    Collections(ComputedWrite),
    String(ComputedString),
}

impl LeftWork {
    fn step(&mut self, store: &mut Store) -> Poll<Option<PreparedResult>> {
        match self {
            LeftWork::Collections(work) => {
                let polled = work.as_mut().poll(&mut Context::from_waker(Waker::noop()));
                polled.map(|result| Some(PreparedResult::Collections(result)))
            }
            LeftWork::String(step) => step(store).map(|result| result.map(PreparedResult::String)),
        }
    }
}

#[derive(Default)]
pub(super) struct PreparedWrite {
    name: u128,
    keys: Vec<KeyHash>,
    /// A hash of their versions when it began.
    versions: u64,
    /// `None` when it has ended. After a panic there is no result.
    computation: Option<LeftWork>,
    result: Option<PreparedResult>,
    /// Ready since its last step. A computation is never late: its request would have to repeat it.
    clock: AheadClock,
    /// Its result is kept while the work for its own copies goes on.
    awaits_copies: bool,
    /// Another request has waited for it, or for its place.
    is_contested: bool,
}

impl PreparedWrite {
    pub(super) fn is_computing(&self) -> bool {
        self.computation.is_some()
    }

    fn is_unwanted(&mut self, now: Millis) -> bool {
        let is_in_the_way =
            self.is_contested && self.clock.since.is_some_and(|since| now.abs_diff(since) > CONTESTED_MS);
        self.clock.is_unwanted(now) || is_in_the_way
    }
}

/// Takes back what a dry run has set and counted, also after a panic.
struct DryRun<'a> {
    store: &'a mut Store,
    budget: BudgetBeforeDryRun,
    reads: (u64, u64),
}

impl Drop for DryRun<'_> {
    fn drop(&mut self) {
        let Store { budget, reads, ahead, .. } = &mut *self.store;
        budget.end_dry_run(self.budget);
        (reads.hits, reads.misses) = self.reads;
        ahead.dry_run = None;
    }
}

impl Store {
    /// Whether the write of this name may run. If it is unknown, `run_dry` runs its command, which may copy so many
    /// bytes of its arguments. A request that only `probes` begins nothing.
    pub(crate) fn prepare(
        &mut self,
        (name, probes): (u128, bool),
        (keys, versions, bytes): (Vec<KeyHash>, u64, usize),
        run_dry: impl FnOnce(&mut Store),
    ) -> bool {
        let shard = self.entries.shard_of(keys[0]);
        // A run that had its votes before may have changed the keys.
        let is_stale = |it: &mut PreparedWrite| !it.is_computing() && it.versions != versions && it.keys == keys;
        self.ahead.has_news |= self.ahead.writes.extract_if(.., is_stale).count() > 0;
        match self.ahead.writes.iter().find(|write| write.name == name).map(|write| write.computation.is_none()) {
            Some(_) if probes => return false,
            None if probes && (bytes >= LONG || keys.iter().any(|hash| self.is_prepared_for(*hash))) => return false,
            Some(true) => return self.prepare_copies_of(name, keys[0]) != Some(false),
            Some(false) => {}
            None if keys.iter().any(|hash| self.waits_for_prepared(*hash)) => {}
            None if bytes >= LONG && !self.prepare_arguments(None, ArgumentNeed { count: 0, tables: 0, bytes }) => {}
            None => {
                let reads = (self.reads.hits, self.reads.misses);
                let dry_run = DryRun { budget: self.budget.begin_dry_run(), reads, store: self };
                let store = &mut *dry_run.store;
                store.ahead.dry_run = Some(None);
                run_dry(store);
                let computation @ Some(_) = store.ahead.dry_run.take().flatten() else { return true };
                match &mut store.ahead.writes {
                    _ if probes => return false,
                    writes if writes.len() < MOST_PREPARED => {
                        writes.push(PreparedWrite { name, keys, versions, computation, ..PreparedWrite::default() });
                    }
                    writes => writes.iter_mut().for_each(|write| write.is_contested = true),
                }
            }
        }
        self.ahead.note_waiting(shard);
        false
    }

    /// Prepares the copies of a result, for its record and for the logs.
    fn prepare_copies_of(&mut self, name: u128, hash: KeyHash) -> Option<bool> {
        let at = self.ahead.writes.iter().position(|write| write.name == name)?;
        let (result, logs) = (self.ahead.writes[at].result.take()?, self.logs_of(hash));
        let copies = match &result {
            PreparedResult::String((value, _)) => {
                let logged =
                    self.ahead.request.filter(|_| self.has_undo(hash)).map(|_| LoggedBytes::Computed(value, name));
                let buffers = (logs - usize::from(logged.is_some()), value.len());
                LongCopies { record: value.len(), buffers, logged, ..LongCopies::default() }
            }
            PreparedResult::Collections(result) => {
                let changes = result.iter().flat_map(|(drafts, _)| drafts).filter_map(|draft| draft.change());
                LongCopies { buffers: (logs, changes.map(<[u8]>::len).max().unwrap_or(0)), ..LongCopies::default() }
            }
        };
        let may_run = self.prepare_copies(hash, copies);
        self.ahead.writes[at].result = Some(result);
        self.ahead.writes[at].awaits_copies = may_run == Some(false);
        may_run
    }

    /// Whether a write of this key is being computed. If so, [`Store::take_unblocked`] will name its shard.
    pub fn is_computing(&mut self, hash: KeyHash) -> bool {
        let writes = &self.ahead.writes;
        writes.iter().any(|write| write.computation.is_some() && write.keys.contains(&hash))
            && self.waits_for_prepared(hash)
    }

    /// During a dry run: where the command leaves its computation.
    pub(crate) fn dry_run(&mut self) -> Option<&mut Option<LeftWork>> {
        self.ahead.dry_run.as_mut()
    }

    pub(crate) fn take_prepared(&mut self, name: u128) -> Option<PreparedResult> {
        let at = self.ahead.writes.iter().position(|write| write.name == name && write.computation.is_none())?;
        self.ahead.has_news = true;
        self.ahead.writes.remove(at).result
    }

    /// A write changes this key without its result. So no other result for that key will be taken.
    pub(crate) fn forget_prepared(&mut self, hash: KeyHash) {
        let is_stale = |write: &mut PreparedWrite| !write.is_computing() && write.keys.contains(&hash);
        self.ahead.has_news |= self.ahead.writes.extract_if(.., is_stale).count() > 0;
    }

    pub(in crate::store) fn is_prepared_for(&self, hash: KeyHash) -> bool {
        self.ahead.writes.iter().any(|write| write.keys.contains(&hash))
    }

    /// Whether a write of this key would spoil a prepared one. If so, [`Store::take_unblocked`] will name its shard.
    pub fn waits_for_prepared(&mut self, hash: KeyHash) -> bool {
        let waits = self.is_prepared_for(hash);
        if waits {
            self.ahead.writes.iter_mut().for_each(|write| write.is_contested |= write.keys.contains(&hash));
            self.ahead.note_waiting(self.entries.shard_of(hash));
        }
        waits
    }

    /// Takes each computation some microseconds further. Returns whether any goes on. No result is freed while its
    /// request may wait for other work.
    pub(super) fn step_writes(&mut self, now: Millis, awaits_arguments: bool) -> bool {
        for at in 0..self.ahead.writes.len() {
            let write = &mut self.ahead.writes[at];
            if write.computation.is_some() || write.awaits_copies || awaits_arguments {
                write.clock.enter(AheadStage::Ready, Some(now));
            }
            write.awaits_copies &= self.ahead.copies.iter().any(|ahead| ahead.is_working_for(write.keys[0]));
            let Some(mut computation) = write.computation.take() else { continue };
            // After a panic the write is ready, without a result.
            let had_news = std::mem::replace(&mut self.ahead.has_news, true);
            let (polled, write) = (computation.step(self), &mut self.ahead.writes[at]);
            match polled {
                Poll::Ready(result) => write.result = result,
                Poll::Pending => (write.computation, self.ahead.has_news) = (Some(computation), had_news),
            }
        }
        self.ahead.has_news |= self.ahead.writes.extract_if(.., |write| write.is_unwanted(now)).count() > 0;
        self.ahead.writes.iter().any(|write| write.computation.is_some())
    }
}
