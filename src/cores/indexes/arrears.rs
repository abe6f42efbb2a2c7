//! How one index catches up with its store: shards to forget, changed keys, expired documents, shards to walk.
//!
//! The index takes all that the store has noted at once, as one *load*, and takes the next only when that is done. So a
//! question waits for two loads at most, however fast the writes come.
//!
//! An index that has no room forgets a changed document, and walks its shard again when there is room. Until then it
//! does not answer for that shard.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::{IndexArrears, Store};
use gridkv_search::{CoreIndex, SearchMeter, ShardMask};
use tokio::sync::{Mutex, MutexGuard};

use super::documents::DocumentSchema;
use super::pacing::SlicedTask;

/// For so long a task catches up before another one gets the index.
const TURN: Duration = Duration::from_millis(2);
/// Entries of a shard that one step of a walk looks at.
const WALKED: usize = 128;
/// An index tells from so many documents on how much a further one takes.
const TELLING_DOCUMENTS: usize = 1000;

const NO_ROOM: &str = "OOM the index needs more memory than 'maxmemory' leaves, so it cannot answer: raise \
                                  maxmemory, delete keys, or drop an index";

/// Why an index could not take a document. Its shard is walked again later.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum IndexingError {
    /// `maxmemory` leaves no room. Eviction may make some.
    #[error("{NO_ROOM}")]
    NoRoom,
    /// The document cannot be read, for this reason.
    #[error("{0}")]
    Unreadable(String),
}

/// What a task needs of an index.
pub(super) struct CatchUpGoal<'a> {
    /// It must have done the load with this number.
    pub(super) load: u64,
    /// It must have all documents of these shards; `None` stands for all.
    pub(super) shards: Option<&'a ShardMask>,
    /// It must have none that has expired at this time.
    pub(super) now: Millis,
}

/// An index, and what it has yet to do.
pub(super) struct IndexWork {
    pub(super) index: CoreIndex,
    arrears: IndexArrears,
    /// The number of the last load that is done.
    done: u64,
    /// The shards whose documents it may lack, each with the place where its walk goes on.
    unbuilt: BTreeMap<ShardId, KeyHash>,
    /// Still set after a panic. The index may then be in any state.
    is_changing: bool,
}

pub(super) struct KeptIndex {
    id: u64,
    pub(super) schema: Rc<DocumentSchema>,
    work: Mutex<IndexWork>,
    /// The number of the last load that was taken.
    taken: Cell<u64>,
    is_dropped: Cell<bool>,
    /// As of its last turn: its memory, that of one document, the new ones of its load, and whether it has more to do.
    bytes: Cell<usize>,
    per_document: Cell<usize>,
    added: Cell<usize>,
    is_behind: Cell<bool>,
}

impl IndexWork {
    fn new(schema: &DocumentSchema, store: &Store) -> IndexWork {
        let index = CoreIndex::new(schema.definition.clone(), store.keyspace().seed);
        IndexWork { index, arrears: IndexArrears::default(), done: 0, unbuilt: BTreeMap::new(), is_changing: false }
    }

    /// How many of these shards it has yet to walk.
    pub(super) fn unbuilt_in(&self, shards: &ShardMask) -> usize {
        let is_unbuilt = |shard: &ShardId| self.unbuilt.contains_key(shard) || self.arrears.stale.contains(shard);
        shards.iter().map(ShardId).filter(is_unbuilt).count()
    }
}

impl KeptIndex {
    pub(super) fn begin(id: u64, schema: DocumentSchema, store: &mut Store) -> KeptIndex {
        store.begin_index(id, schema.covered.clone());
        let (work, schema) = (Mutex::new(IndexWork::new(&schema, store)), Rc::new(schema));
        let (taken, is_dropped, bytes, per_document, added, is_behind) = Default::default();
        KeptIndex { id, schema, work, taken, is_dropped, bytes, per_document, added, is_behind }
    }

    /// Its definition is gone. [`KeptIndex::shed`] frees it.
    pub(super) fn end(&self, store: &mut Store) {
        store.end_index(self.id);
        self.is_dropped.set(true);
    }

    pub(super) fn is_dropped(&self) -> bool {
        self.is_dropped.get()
    }

    /// The load that has all changes so far.
    pub(super) fn next_load(&self) -> u64 {
        self.taken.get() + 1
    }

    pub(super) fn has_work(&self, store: &Store) -> bool {
        self.is_behind.get() || store.arrears(self.id).is_none_or(|arrears| !arrears.is_empty())
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes.get()
    }

    /// About the memory that the new documents which wait will take. A guess may evict keys, so it at most doubles
    /// the index.
    pub(super) fn foreseen_bytes(&self, store: &Store) -> usize {
        let added = self.added.get() + store.arrears(self.id).map_or(0, |arrears| arrears.added);
        (self.per_document.get() * added).min(self.bytes.get())
    }

    /// Waits until no other task has the index.
    pub(super) async fn lock(&self) -> MutexGuard<'_, IndexWork> {
        self.work.lock().await
    }

    /// Takes a turn in the background. Returns whether a further one gets anywhere.
    pub(super) async fn work_ahead(&self, task: &SlicedTask<'_>) -> bool {
        let goal = CatchUpGoal { load: self.next_load(), shards: None, now: task.core.topology.clock.now_ms() };
        let (mut work, began) = (self.lock().await, Instant::now());
        let reached = self.catch_up(task, &mut work, &goal).await;
        let may_go_on = |index: &CoreIndex| index.has_upkeep() && (index.has_removals() || has_room(task));
        while reached != Ok(false) && may_go_on(&work.index) && began.elapsed() < TURN {
            work.is_changing = true;
            task.run(work.index.upkeep(&mut SearchMeter::default())).await;
            work.is_changing = false;
        }
        self.publish(task, &work);
        reached == Ok(false) || may_go_on(&work.index)
    }

    /// Frees it in slices.
    pub(super) async fn shed(&self, task: &SlicedTask<'_>) {
        let mut work = self.lock().await;
        if !work.is_changing {
            task.run(work.index.shed(&mut SearchMeter::default())).await;
        }
    }

    /// Works for one turn. Returns whether the goal is reached.
    ///
    /// # Errors
    /// The text for a client: there is no room, or a document on disk cannot be read.
    pub(super) async fn catch_up(
        &self,
        task: &SlicedTask<'_>,
        work: &mut IndexWork,
        goal: &CatchUpGoal<'_>,
    ) -> Result<bool, IndexingError> {
        if self.is_dropped() {
            return Ok(false);
        }
        {
            let store = &mut task.core.state.borrow_mut().store;
            // A node that joins a cluster gets another store.
            if work.is_changing || store.arrears(self.id).is_none() {
                store.begin_index(self.id, self.schema.covered.clone());
                *work = IndexWork::new(&self.schema, store);
                // Whichever load a task waits for, it must first see that all shards are stale.
                work.arrears = store.take_arrears(self.id).unwrap_or_default();
            }
        }
        work.is_changing = true;
        let (began, mut reached) = (Instant::now(), Ok(false));
        while reached == Ok(false) && began.elapsed() < TURN && !self.is_dropped() {
            reached = task.run(self.step(task, work, goal)).await;
        }
        work.is_changing = false;
        self.publish(task, work);
        reached
    }

    fn publish(&self, task: &SlicedTask<'_>, IndexWork { index, arrears, unbuilt, .. }: &IndexWork) {
        self.is_behind.set(!arrears.is_empty() || !unbuilt.is_empty() || index.has_upkeep());
        let known = index.known_keys();
        self.per_document.set(if known < TELLING_DOCUMENTS { 0 } else { index.memory_bytes() / known });
        let bytes = index.memory_bytes() + arrears.bytes;
        if (self.bytes.replace(bytes), self.added.replace(arrears.added)) != (bytes, arrears.added) {
            task.core.count_index_memory();
        }
    }

    /// Does the next piece of work. Returns true if the goal needs none.
    async fn step(
        &self,
        task: &SlicedTask<'_>,
        work: &mut IndexWork,
        goal: &CatchUpGoal<'_>,
    ) -> Result<bool, IndexingError> {
        let keyspace = task.core.topology.owners.keyspace();
        let is_wanted = |shard: &ShardId| goal.shards.is_none_or(|shards| shards.contains(shard.0));
        if let Some(shard) = work.arrears.stale.pop_first() {
            work.index.clear_shard(shard.0, &mut SearchMeter::default()).await;
            work.unbuilt.insert(shard, keyspace.first_hash(shard));
        } else if work.done < goal.load {
            if let Some(inner) = work.arrears.pop() {
                let shard = keyspace.shard(keyspace.locate(&inner));
                // The walk of that shard will tell of a failure.
                let _ = self.update(task, work, (shard, Database::of(&inner).1), goal.now).await;
            } else if std::mem::replace(&mut work.done, self.taken.get()) == self.taken.get() {
                work.arrears = task.core.state.borrow_mut().store.take_arrears(self.id).unwrap_or_default();
                self.taken.update(|taken| taken + 1);
            }
        } else if let Some((shard, key)) = work.index.due(goal.now, 1).pop() {
            let _ = self.update(task, work, (ShardId(shard), &key), goal.now).await;
        } else if let Some((&shard, &from)) = work.unbuilt.iter().find(|(shard, _)| is_wanted(shard)) {
            let (mut keys, covered) = (Vec::new(), &self.schema.covered);
            let next = task.core.state.borrow_mut().store.list_documents((shard, from), WALKED, covered, &mut keys);
            if !keys.is_empty() && !has_room(task) {
                return Err(IndexingError::NoRoom);
            }
            for inner in keys {
                self.put(task, work, (shard, Database::of(&inner).1), goal.now).await?;
            }
            work.unbuilt.remove(&shard);
            work.unbuilt.extend(next.map(|next| (shard, next)));
        } else {
            return Ok(true);
        }
        Ok(false)
    }

    /// Gives the index the present state of a key that has changed. If that fails, its shard is walked again.
    async fn update(
        &self,
        task: &SlicedTask<'_>,
        work: &mut IndexWork,
        (shard, key): (ShardId, &[u8]),
        now: Millis,
    ) -> Result<(), IndexingError> {
        let is_gone =
            || task.core.state.borrow().store.find_document((shard, key), self.schema.covered.kind, now).is_none();
        let result = if has_room(task) || is_gone() {
            self.put(task, work, (shard, key), now).await
        } else {
            Err(IndexingError::NoRoom)
        };
        if result.is_err() {
            work.index.remove(shard.0, key, &mut SearchMeter::default()).await;
            work.unbuilt.insert(shard, task.core.topology.owners.keyspace().first_hash(shard));
        }
        result
    }

    async fn put(
        &self,
        task: &SlicedTask<'_>,
        work: &mut IndexWork,
        (shard, key): (ShardId, &[u8]),
        now: Millis,
    ) -> Result<(), IndexingError> {
        let mut meter = SearchMeter::default();
        match self.schema.read(task, (shard, key), now).await.map_err(IndexingError::Unreadable)? {
            Some(document) => work.index.put(document, &mut meter).await,
            None => work.index.remove(shard.0, key, &mut meter).await,
        }
        // A step of a walk may pause after each document.
        meter.pause().await;
        Ok(())
    }
}

fn has_room(task: &SlicedTask<'_>) -> bool {
    task.core.state.borrow_mut().store.has_room_for_index(task.core.indexes.foreseen.get())
}
