//! Commands whose work grows with a collection. They work on frozen views, in a form that can pause.
//!
//! The functions here are the last thing that a command calls: it writes nothing after them.

use std::ops::Range;
use std::pin::pin;
use std::task::{Context, Poll, Waker};

use super::CommandContext;
use super::failure::CommandFailure;
use crate::collection::{CollectionDraft, CollectionView, Element};
use crate::reply::Reply;

/// Up to so many elements a command runs at once.
pub(super) const SHORT_WORK: usize = 1024;
/// Elements between two chances to pause.
pub(super) const STEP: usize = 128;

/// Writes the next part of a reply, [`STEP`] elements or so. Returns whether there is more.
pub(super) type ReplyParts = Box<dyn FnMut(&mut dyn Reply) -> bool + Send>;

/// Counts the work of a computation.
#[derive(Debug, Default)]
pub(super) struct WorkMeter(usize);

impl WorkMeter {
    /// Call it for each element. The computation may pause here.
    #[inline]
    pub(super) fn tick(&mut self) -> impl Future<Output = ()> + use<> {
        self.0 += 1;
        let mut pauses = self.0.is_multiple_of(STEP);
        std::future::poll_fn(move |_| if std::mem::take(&mut pauses) { Poll::Pending } else { Poll::Ready(()) })
    }
}

/// A reply that is one number.
pub(super) fn integer(number: i64) -> ReplyParts {
    Box::new(move |out| {
        out.integer(number);
        false
    })
}

/// Ends a reply, whose header is written, with the elements of these ranks.
#[inline]
pub(super) fn reply_elements(
    out: &mut dyn Reply,
    view: CollectionView<'_>,
    (ranks, is_reversed): (Range<usize>, bool),
    each: impl Fn(Element<'_>, &mut dyn Reply) + Send + 'static,
) {
    match is_reversed {
        false => view.range(ranks).for_each(|element| each(element, out)),
        true => view.range(ranks).rev().for_each(|element| each(element, out)),
    }
}

/// Ends a reply with parts that have about so many elements in all.
pub(super) fn reply_parts(out: &mut dyn Reply, _elements: usize, mut parts: ReplyParts) {
    while parts(out) {}
}

/// Computes a whole reply from frozen views of about so many elements.
pub(super) fn compute(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    work: impl Future<Output = Result<ReplyParts, CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    finish(work).map(|parts| reply_parts(ctx.out, elements, parts))
}

/// The same, and [installs](crate::store::Store::install) a draft under a key before the reply.
pub(super) fn compute_and_store(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    key: &[u8],
    work: impl Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    let (draft, parts) = finish(work)?;
    ctx.store.install(key, draft, 0, ctx.now)?;
    reply_parts(ctx.out, elements, parts);
    Ok(())
}

pub(super) fn finish<T>(work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    loop {
        if let Poll::Ready(result) = work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return result;
        }
    }
}
