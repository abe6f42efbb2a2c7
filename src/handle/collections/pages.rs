//! Reads of many elements: with one command if they are awaited, and with one for each page as a stream.

use std::ops::{Bound, RangeBounds};
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_lite::{Stream, StreamExt, stream};

use super::call::{CallWords, CollectionCall, CollectionKey, parsed, part};
use crate::handle::blocking::block_on;
use crate::{CommandReply, Error};

/// Elements of a page.
pub(super) const PAGE: usize = 256;

/// Reads the elements of a reply about a key.
type PageReader<T> = fn(&[u8], &CommandReply) -> Result<Vec<T>, Error>;

/// Elements of a collection. Await it, or `wait()` for it, to get all of them as they were at one moment.
///
/// As a stream it reads pages of about 256, so a large key needs little memory at a time, and it ends after an error.
/// Each page is of one moment, but the whole stream is not. Of a hash, a set or a stream it has every element that is
/// there throughout. In a list or a sorted set, a write that shifts ranks between two pages repeats or skips elements.
///
/// The entries that a consumer group delivers, and the rest of a stream that has begun, always come in pages.
#[must_use = "nothing is read unless it is awaited or polled"]
pub struct ElementPages<T> {
    pages: stream::Boxed<Result<T, Error>>,
    /// The command that reads all elements, until the stream has begun.
    whole: Option<CollectionCall<Vec<T>>>,
}

impl<T: Send + 'static> ElementPages<T> {
    /// `page` gives the elements at a place, and the next place.
    pub(super) fn new<P: Send + 'static>(
        first: Option<P>,
        page: impl Fn(P) -> CollectionCall<(Vec<T>, Option<P>)> + Send + 'static,
    ) -> Self {
        let pages = stream::unfold(first, move |place| {
            let call = place.map(&page);
            async move {
                Some(match call?.await {
                    Ok((elements, next)) => (elements.into_iter().map(Ok).collect(), next),
                    Err(error) => (vec![Err(error)], None),
                })
            }
        });
        ElementPages { pages: pages.flat_map(stream::iter).boxed(), whole: None }
    }

    /// Gives it the command that reads all its elements at once.
    pub(super) fn or_whole(self, command: Option<CallWords>, read: PageReader<T>) -> Self {
        ElementPages { whole: command.map(|command| command.read(move |key, reply| read(key, &reply))), ..self }
    }

    /// The first command reads a page, and the second all elements.
    pub(super) fn scanned(key: CollectionKey, [command, whole]: [&'static str; 2], read: PageReader<T>) -> Self {
        let whole = key.command(whole);
        Self::new(Some(0u64), move |cursor| {
            key.command(command).text(cursor).arg("COUNT").text(PAGE).read(move |key, reply| {
                let next: u64 = parsed(part(&reply, 0)?)?;
                Ok((read(key, part(&reply, 1)?)?, (next != 0).then_some(next)))
            })
        })
        .or_whole(Some(whole), read)
    }

    /// `ask` gets the first and the last rank of a page.
    pub(super) fn ranked(
        ranks: impl RangeBounds<usize>,
        ask: impl Fn(usize, usize) -> CallWords + Send + 'static,
        read: PageReader<T>,
    ) -> Self {
        let start = match ranks.start_bound() {
            Bound::Included(rank) => *rank,
            Bound::Excluded(rank) => rank.saturating_add(1),
            Bound::Unbounded => 0,
        };
        let end = match ranks.end_bound() {
            Bound::Included(rank) => rank.saturating_add(1),
            Bound::Excluded(rank) => *rank,
            Bound::Unbounded => usize::MAX,
        };
        let end = end.min(gridkv_engine::collection::MAX_ELEMENTS);
        let whole = (start < end).then(|| ask(start, end - 1));
        Self::new((start < end).then_some(start), move |from| {
            let next = end.min(from + PAGE);
            ask(from, next - 1).read(move |key, reply| {
                let page = read(key, &reply)?;
                let goes_on = page.len() == PAGE && next < end;
                Ok((page, goes_on.then_some(next)))
            })
        })
        .or_whole(whole, read)
    }

    /// All elements as they were at one moment, for threads that may block.
    ///
    /// # Errors
    /// As [`CollectionCall::wait`].
    pub fn wait(self) -> Result<Vec<T>, Error> {
        self.into_future().wait()
    }

    /// One element after the other, in pages, for threads that may block.
    pub fn blocking(mut self) -> impl Iterator<Item = Result<T, Error>> {
        std::iter::from_fn(move || block_on(self.next()))
    }
}

impl<T> Stream for ElementPages<T> {
    type Item = Result<T, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.whole = None;
        self.pages.as_mut().poll_next(cx)
    }
}

impl<T: Send + 'static> IntoFuture for ElementPages<T> {
    type Output = Result<Vec<T>, Error>;
    type IntoFuture = CollectionCall<Vec<T>>;

    fn into_future(self) -> Self::IntoFuture {
        self.whole.unwrap_or_else(|| CollectionCall::of(self.pages.try_collect()))
    }
}

impl<T> std::fmt::Debug for ElementPages<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ElementPages").finish_non_exhaustive()
    }
}
