//! Writes that are computed ahead, in slices, while their requests wait: `SUNIONSTORE` of large sets, and the like.
//!
//! ```text
//!   dry run: the command runs, no write succeeds, and its computation is kept here ─▶ steps ─▶ ready
//!   the command runs again, and takes the result instead of computing it
//! ```
//!
//! A result is only a cache. It is named by the command's request and the versions of its keys, so a command that
//! finds none, for whatever reason, computes at once and is as right. The driver holds other writes of those keys
//! back, so that it does find one.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use super::ResultRoom;
use crate::Millis;
use crate::collection::CollectionDraft;
use crate::hash::{KeyHash, ShardId};
use crate::reply::ReplyParts;
use crate::store::budget::BudgetBeforeDryRun;
use crate::store::{LoggedBytes, LongCopies, Store};

/// Most writes of a core that are prepared at once.
const MOST_PREPARED: usize = 2;
/// How long a result waits for its request, which may have been given up.
const KEPT_MS: Millis = 200;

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

struct PreparedWrite {
    name: u128,
    keys: Vec<KeyHash>,
    /// `None` when it has ended. After a panic there is no result.
    computation: Option<LeftWork>,
    result: Option<PreparedResult>,
    stepped_at: Millis,
    /// Its result is kept while the work for its own copies goes on.
    awaits_copies: bool,
}

/// See the file's head.
#[derive(Default)]
pub(super) struct PreparedWrites {
    writes: Vec<PreparedWrite>,
    /// During a dry run: the computation that the command has left.
    dry_run: Option<Option<LeftWork>>,
    /// Shards whose requests wait for a write here, or for a place.
    waiting: Vec<ShardId>,
    /// Whether such a request may get further now.
    has_news: bool,
}

/// Takes back what a dry run has set and counted, also after a panic.
struct DryRun<'a> {
    store: &'a mut Store,
    budget: BudgetBeforeDryRun,
    reads: (u64, u64),
}

impl Drop for DryRun<'_> {
    fn drop(&mut self) {
        let Store { budget, reads, collections, .. } = &mut *self.store;
        budget.end_dry_run(self.budget);
        (reads.hits, reads.misses) = self.reads;
        collections.prepared.dry_run = None;
    }
}

impl Store {
    /// Whether the write of this name may run. If it is unknown, `run_dry` runs its command.
    pub(crate) fn prepare(&mut self, name: u128, keys: Vec<KeyHash>, run_dry: impl FnOnce(&mut Store)) -> bool {
        let shard = self.entries.shard_of(keys[0]);
        match self
            .collections
            .prepared
            .writes
            .iter()
            .find(|write| write.name == name)
            .map(|write| write.computation.is_none())
        {
            Some(true) => return self.prepare_copies_of(name, keys[0]) != Some(false),
            Some(false) => {}
            None if keys.iter().any(|hash| self.waits_for_prepared(*hash)) => {}
            None => {
                let reads = (self.reads.hits, self.reads.misses);
                let dry_run = DryRun { budget: self.budget.begin_dry_run(), reads, store: self };
                let store = &mut *dry_run.store;
                store.collections.prepared.dry_run = Some(None);
                run_dry(store);
                let computation @ Some(_) = store.collections.prepared.dry_run.take().flatten() else { return true };
                if store.collections.prepared.writes.len() < MOST_PREPARED {
                    store.collections.prepared.writes.push(PreparedWrite {
                        name,
                        keys,
                        computation,
                        result: None,
                        stepped_at: 0,
                        awaits_copies: false,
                    });
                }
            }
        }
        self.note_waiting(shard);
        false
    }

    /// Prepares the copies of a result, for its record and for the logs.
    fn prepare_copies_of(&mut self, name: u128, hash: KeyHash) -> Option<bool> {
        let at = self.collections.prepared.writes.iter().position(|write| write.name == name)?;
        let (result, logs) = (self.collections.prepared.writes[at].result.take()?, self.logs_of(hash));
        let copies = match &result {
            PreparedResult::String((value, _)) => {
                let logged = self.request.filter(|_| self.has_undo(hash)).map(|_| LoggedBytes::Computed(value, name));
                let buffers = (logs - usize::from(logged.is_some()), value.len());
                LongCopies { record: value.len(), buffers, logged, ..LongCopies::default() }
            }
            PreparedResult::Collections(result) => {
                let changes = result.iter().flat_map(|(drafts, _)| drafts).filter_map(|draft| draft.change());
                LongCopies { buffers: (logs, changes.map(<[u8]>::len).max().unwrap_or(0)), ..LongCopies::default() }
            }
        };
        let may_run = self.prepare_copies(hash, copies);
        self.collections.prepared.writes[at].result = Some(result);
        self.collections.prepared.writes[at].awaits_copies = may_run == Some(false);
        may_run
    }

    /// Whether a write of this key is being computed. If so, [`Store::take_unblocked`] will name its shard.
    pub fn is_computing(&mut self, hash: KeyHash) -> bool {
        let writes = &self.collections.prepared.writes;
        writes.iter().any(|write| write.computation.is_some() && write.keys.contains(&hash))
            && self.waits_for_prepared(hash)
    }

    pub(in crate::store) fn note_waiting(&mut self, shard: ShardId) {
        if !self.collections.prepared.waiting.contains(&shard) {
            self.collections.prepared.waiting.push(shard);
        }
    }

    /// During a dry run: where the command leaves its computation.
    pub(crate) fn dry_run(&mut self) -> Option<&mut Option<LeftWork>> {
        self.collections.prepared.dry_run.as_mut()
    }

    pub(crate) fn take_prepared(&mut self, name: u128) -> Option<PreparedResult> {
        let at = self
            .collections
            .prepared
            .writes
            .iter()
            .position(|write| write.name == name && write.computation.is_none())?;
        self.collections.prepared.has_news = true;
        self.collections.prepared.writes.remove(at).result
    }

    pub(super) fn is_prepared_for(&self, hash: KeyHash) -> bool {
        self.collections.prepared.writes.iter().any(|write| write.keys.contains(&hash))
    }

    /// Whether a write of this key would spoil a prepared one. If so, [`Store::take_unblocked`] will name its shard.
    pub fn waits_for_prepared(&mut self, hash: KeyHash) -> bool {
        let waits = self.is_prepared_for(hash);
        if waits {
            self.note_waiting(self.entries.shard_of(hash));
        }
        waits
    }

    /// Whether [`Store::step_prepared`] or [`Store::take_unblocked`] has something to do, now or soon.
    #[inline]
    pub fn is_preparing(&self) -> bool {
        let PreparedWrites { writes, has_news, .. } = &self.collections.prepared;
        !writes.is_empty() || *has_news || !self.copies.is_empty() || self.arguments.is_some()
    }

    /// Takes each computation some microseconds further, and the work for long copies. Returns whether any goes on.
    pub fn step_prepared(&mut self, now: Millis) -> bool {
        // A panic may have left it.
        self.name_request(None);
        let (is_copying, has_copies) = self.step_copies(now);
        let (is_touching, has_arguments) = self.step_arguments(now);
        self.collections.prepared.has_news |= has_copies || has_arguments;
        for write in self.collections.prepared.writes.iter_mut().filter(|write| write.awaits_copies || is_touching) {
            write.awaits_copies &= self.copies.iter().any(|ahead| ahead.is_working_for(write.keys[0]));
            write.stepped_at = now;
        }
        for at in 0..self.collections.prepared.writes.len() {
            let PreparedWrites { writes, has_news, .. } = &mut self.collections.prepared;
            let Some(mut computation) = writes[at].computation.take() else { continue };
            let had_news = std::mem::replace(has_news, true);
            writes[at].stepped_at = now;
            let polled = computation.step(self);
            let PreparedWrites { writes, has_news, .. } = &mut self.collections.prepared;
            match polled {
                Poll::Ready(result) => writes[at].result = result,
                Poll::Pending => (writes[at].computation, *has_news) = (Some(computation), had_news),
            }
        }
        let PreparedWrites { writes, has_news, .. } = &mut self.collections.prepared;
        *has_news |= writes.extract_if(.., |write| now.abs_diff(write.stepped_at) > KEPT_MS).count() > 0;
        is_copying || is_touching || writes.iter().any(|write| write.computation.is_some())
    }

    /// The shards whose waiting writes should be tried again.
    pub fn take_unblocked(&mut self) -> Vec<ShardId> {
        let PreparedWrites { waiting, has_news, .. } = &mut self.collections.prepared;
        if std::mem::take(has_news) { std::mem::take(waiting) } else { Vec::new() }
    }
}
