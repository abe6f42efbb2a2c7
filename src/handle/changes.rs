//! The change feed as a stream. Each batch is one task on a core, begun only when the stream is polled.
//!
//! Not here: what a batch has (`commands/changes/`), and writing one to another node (`apply.rs`).

use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures_lite::future::Boxed;
use futures_lite::{FutureExt, Stream};

use super::blocking::{Blocking, items};
use crate::commands::changes::{self, BATCH_BYTES, FeedRead};
use crate::{ChangeBatch, ChangeCursor, Error, FeedState, GridKv, clock, executor};

/// How long a task waits for changes, and so how long it may outlive its stream.
const PATIENCE: Duration = Duration::from_secs(1);
/// The pause before the read that follows an error.
const AFTER_ERROR: Duration = Duration::from_millis(100);

impl GridKv {
    /// The changes of all keys of the cluster, or of this standalone node, behind a cursor.
    ///
    /// Changes come in order for each shard, at least once, and only when they are committed. A reader never slows a
    /// writer: one that falls too far behind gets a [`Change::Reset`](crate::Change::Reset), and then a copy.
    /// `docs/FEED.md` has the details.
    ///
    /// ```no_run
    /// # futures_lite::future::block_on(async {
    /// use futures_lite::StreamExt;
    /// use gridkv::{ChangeCursor, GridKv};
    ///
    /// # let (source, mirror) = (GridKv::builder().start()?, GridKv::builder().start()?);
    /// let mut changes = source.changes(ChangeCursor::start());
    /// while let Some(batch) = changes.try_next().await? {
    ///     mirror.apply(&batch.changes).await?;
    ///     // To go on after a restart, store `batch.cursor.to_string()` now.
    /// }
    /// # Ok::<_, gridkv::Error>(())
    /// # }).unwrap();
    /// ```
    pub fn changes(&self, cursor: ChangeCursor) -> ChangeFeed {
        let core = clock::random_seed() as usize % self.cores();
        ChangeFeed { db: Some(self.clone()), core, cursor, ends_with_copy: false, last: None, read: None }
    }

    /// A copy of all data, taken while writes go on: [`GridKv::changes`] from the start, until no key is missing. Pass
    /// the cursor of the last batch to `changes` to follow from there.
    ///
    /// It begins with a [`Change::Reset`](crate::Change::Reset), and may name a key again or remove it. It is of no
    /// single moment, but has every write that was acknowledged before it began.
    ///
    /// An error does not end it, so stop at one that lasts: a leaderless cluster has no feed.
    pub fn snapshot(&self) -> ChangeFeed {
        ChangeFeed { ends_with_copy: true, ..self.changes(ChangeCursor::start()) }
    }
}

impl Blocking {
    /// See [`GridKv::changes`].
    pub fn changes(&self, cursor: ChangeCursor) -> impl Iterator<Item = Result<ChangeBatch, Error>> + use<> {
        items(self.db.changes(cursor))
    }

    /// See [`GridKv::snapshot`].
    pub fn snapshot(&self) -> impl Iterator<Item = Result<ChangeBatch, Error>> + use<> {
        items(self.db.snapshot())
    }
}

/// Batches of changes; made by [`GridKv::changes`] and [`GridKv::snapshot`].
///
/// A stream for any runtime. The first batch comes at once; while nothing changes, an empty one comes each second.
/// After an error the stream goes on at the same place. It ends after [`Error::Closed`].
#[must_use = "a stream reads nothing unless it is polled"]
pub struct ChangeFeed {
    /// `None` when it has ended.
    db: Option<GridKv>,
    core: usize,
    cursor: ChangeCursor,
    ends_with_copy: bool,
    /// Whether the last read has succeeded.
    last: Option<bool>,
    read: Option<Boxed<Result<ChangeBatch, Error>>>,
}

impl std::fmt::Debug for ChangeFeed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ChangeFeed").field("cursor", &self.cursor).finish_non_exhaustive()
    }
}

async fn next_batch(db: GridKv, core: usize, cursor: ChangeCursor, last: Option<bool>) -> Result<ChangeBatch, Error> {
    let patience = if last == Some(true) { PATIENCE } else { Duration::ZERO };
    let read = db.task_on(core, move |handle| async move {
        if last == Some(false) {
            executor::sleep(AFTER_ERROR).await;
        }
        let read = FeedRead { cursor, bytes: BATCH_BYTES, patience, wants_patches: false };
        changes::read(handle.core(), read, None, || Ok(())).await
    });
    read.await?.map_err(|why| Error::from_reply(why.as_bytes()))
}

impl Stream for ChangeFeed {
    type Item = Result<ChangeBatch, Error>;

    fn poll_next(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let feed = self.get_mut();
        let Some(db) = &feed.db else { return Poll::Ready(None) };
        let begin = || next_batch(db.clone(), feed.core, feed.cursor.clone(), feed.last).boxed();
        let batch = ready!(feed.read.get_or_insert_with(begin).poll(cx));
        (feed.read, feed.last) = (None, Some(batch.is_ok()));
        match &batch {
            Ok(batch) if feed.ends_with_copy && batch.state != FeedState::Copying => feed.db = None,
            Ok(batch) => feed.cursor = batch.cursor.clone(),
            Err(Error::Closed | Error::Failed(_)) => feed.db = None,
            Err(_) => {}
        }
        Poll::Ready(Some(batch))
    }
}
