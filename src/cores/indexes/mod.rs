//! The indexes of one core: one for each definition, over all shards that the core has a copy of.
//!
//! An index is derived from the store, and is neither logged nor sent. It may be behind: a task in the background
//! catches up in slices, and a question does the rest before it is answered. Invariant: an answer equals a scan.
//!
//! ```text
//!   a write ─▶ the store notes its key ─▶ `arrears`: the key's document is read, and put into the index
//!                                                 ▲
//!   a question ─▶ `answering`: the copies are current ─▶ the index catches up ─▶ it answers ─▶ what it saw commits
//! ```
//!
//! Writes never wait for an index. Tasks take turns at one, so it does not change while a query pauses.
//!
//! Not here: the structures and the queries (the crate `gridkv-search`), and asking all cores (`commands/search/`).

pub(crate) mod answering;
mod arrears;
pub(crate) mod documents;
pub(crate) mod pacing;
pub(crate) mod room;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::panic::AssertUnwindSafe;
use std::rc::Rc;
use std::time::Instant;

use futures_lite::FutureExt;
use gridkv_net::budget::Reservation;
use gridkv_search::AggregateCursor;

use super::permits::TaskPermits;
use super::{Core, CoreRc, Counted};
use crate::executor::BackgroundQueue;
use arrears::KeptIndex;
use documents::DocumentSchema;
use pacing::SlicedTask;

/// Queries that one core leads at a time. Each has a bounded size, so this bounds their memory.
const QUERIES: usize = 16;

/// The rows of an aggregation that a client has yet to read.
pub(crate) struct OpenCursor {
    /// With their memory; `None` while a page is made of them.
    pub(crate) rows: Option<(AggregateCursor, Reservation)>,
    /// The id of its index, and the name of its user.
    pub(crate) owner: (u64, String),
    pub(crate) idle_until: Instant,
}

pub(crate) struct CoreIndexes {
    /// By the ids of their definitions, each of which has an error instead if this program cannot read it.
    kept: RefCell<BTreeMap<u64, Result<Rc<KeptIndex>, String>>>,
    /// Those that were dropped, until their memory is freed.
    dropped: RefCell<Vec<Rc<KeptIndex>>>,
    /// The changes of the node's definitions that `kept` follows.
    followed: Cell<u64>,
    has_task: Cell<bool>,
    /// The bytes that count for documents which are not indexed yet.
    foreseen: Cell<usize>,
    pub(crate) queries: TaskPermits,
    /// On the first core, by their ids.
    pub(crate) cursors: RefCell<BTreeMap<u64, OpenCursor>>,
}

impl Default for CoreIndexes {
    fn default() -> CoreIndexes {
        let (kept, dropped, followed, has_task, foreseen, cursors) = Default::default();
        CoreIndexes { kept, dropped, followed, has_task, foreseen, queries: TaskPermits::new(QUERIES), cursors }
    }
}

impl Core {
    /// Begins and ends indexes as the node's definitions say.
    fn follow_definitions(&self) {
        let (catalog, indexes) = (&self.topology.scripts.functions, &self.indexes);
        let changes = catalog.changes();
        if indexes.followed.replace(changes) == changes {
            return;
        }
        let (catalog, mut kept) = (catalog.load(), indexes.kept.borrow_mut());
        let store = &mut self.state.borrow_mut().store;
        let wanted = BTreeMap::from_iter(catalog.indexes().indexes().map(|(_, index)| (index.id, index)));
        kept.retain(|id, index| {
            if let Some(index) = index.as_ref().ok().filter(|_| !wanted.contains_key(id)) {
                index.end(store);
                indexes.dropped.borrow_mut().push(index.clone());
            }
            wanted.contains_key(id)
        });
        for (id, stored) in wanted {
            let begin = || DocumentSchema::of(&stored.arguments()).map(|it| Rc::new(KeptIndex::begin(id, it, store)));
            kept.entry(id).or_insert_with(begin);
        }
    }

    /// The index of a definition; `None` if the node does not have that any more, or not yet.
    fn index(&self, id: u64) -> Option<Result<Rc<KeptIndex>, String>> {
        self.follow_definitions();
        self.indexes.kept.borrow().get(&id).cloned()
    }

    /// The meaning of a definition that the node has; `None` if it was dropped just now.
    pub(crate) fn index_schema(&self, id: u64) -> Option<Result<Rc<DocumentSchema>, String>> {
        self.index(id).map(|index| index.map(|index| index.schema.clone()))
    }

    fn all_indexes(&self) -> Vec<Rc<KeptIndex>> {
        self.indexes.kept.borrow().values().flatten().chain(&*self.indexes.dropped.borrow()).cloned().collect()
    }

    /// Tells the store how much memory the indexes take, or will take when they have caught up.
    fn count_index_memory(&self) {
        let (store, mut bytes, mut foreseen) = (&mut self.state.borrow_mut().store, 0, 0);
        for index in self.indexes.kept.borrow().values().flatten().chain(&*self.indexes.dropped.borrow()) {
            (bytes, foreseen) = (bytes + index.memory_bytes(), foreseen + index.foreseen_bytes(store));
        }
        self.indexes.foreseen.set(foreseen);
        store.set_index_bytes(bytes + foreseen);
    }
}

/// Does a round of background work: follows the definitions, ends idle cursors, and has a task catch up.
pub(crate) fn attend(core: &CoreRc, queue: BackgroundQueue) {
    let indexes = &core.indexes;
    core.follow_definitions();
    indexes.cursors.borrow_mut().retain(|_, cursor| Instant::now() < cursor.idle_until);
    core.count_index_memory();
    let has_work = core.all_indexes().iter().any(|index| index.has_work(&core.state.borrow().store));
    if has_work && !indexes.has_task.replace(true) {
        let (working, core) = (Counted::new(core), core.clone());
        queue.spawn_later(async move {
            let _working = working;
            if AssertUnwindSafe(catch_up_all(&core)).catch_unwind().await.is_err() {
                core.state.borrow_mut().metrics.panics += 1;
            }
            core.indexes.has_task.set(false);
        });
    }
}

/// Gives each index a turn, until none gets further.
async fn catch_up_all(core: &CoreRc) {
    let (task, mut has_more) = (SlicedTask::new(core), true);
    while std::mem::take(&mut has_more) && !core.stopping() {
        for index in core.all_indexes() {
            if index.is_dropped() {
                index.shed(&task).await;
                core.indexes.dropped.borrow_mut().retain(|other| !Rc::ptr_eq(other, &index));
            } else if index.has_work(&core.state.borrow().store) {
                has_more |= index.work_ahead(&task).await;
            }
        }
        core.count_index_memory();
    }
}
