//! Commands whose work grows with a collection. They work on frozen views, in a form that can pause.
//!
//! A read leaves the rest of its work to its client's connection, as a [`LongReply`]. A write is computed before it
//! runs (`ahead.rs`). Where neither is possible, as in a transaction, the work is done at once,
//! as far as the receiver of the reply [allows](Reply::spend).
//!
//! The functions here are the last thing that a command calls: it writes nothing after them.

use std::ops::Range;
use std::pin::{Pin, pin};

use super::failure::CommandFailure;
use super::{CommandContext, ahead};
use crate::Millis;
use crate::buffer::ReadyMemory;
use crate::collection::{Collection, CollectionDraft, CollectionView, Element};
pub(crate) use crate::reply::ReplyParts;
use crate::reply::{LongReply, Reply, ReplyPressure, TOO_MANY_STEPS};
pub(crate) use crate::store::ResultRoom;
use crate::work::advance;
pub(crate) use crate::work::{SHORT_WORK, STEP, STEP_BYTES, WorkMeter, without_pause};

/// What an element of a result takes, about.
pub(crate) const ELEMENT_BYTES: usize = 64;
pub(crate) const TOO_MUCH_WORK: CommandFailure = CommandFailure::Text(TOO_MANY_STEPS);

/// A reply that is one number.
pub(crate) fn integer(number: i64) -> ReplyParts {
    Box::new(move |out| {
        out.integer(number);
        false
    })
}

/// The reply `OK`.
pub(crate) fn ok() -> ReplyParts {
    Box::new(|out| {
        out.ok();
        false
    })
}

/// A reply that is one string, which may be long.
pub(crate) async fn bulk(bytes: Vec<u8>) -> ReplyParts {
    let mut ready = ReadyMemory::in_slices(bytes.len()).await;
    Box::new(move |out| {
        out.buffer().into_iter().for_each(|reply| ready.supply(reply, bytes.len()));
        out.bulk(&bytes);
        false
    })
}

/// The same reply, which keeps the room of its result until it is written.
pub(crate) fn keeping(room: ResultRoom, mut parts: ReplyParts) -> ReplyParts {
    Box::new(move |out| {
        let _kept = &room;
        parts(out)
    })
}

/// Ends a reply, whose header is written, with the elements of these ranks.
#[inline]
pub(crate) fn reply_elements(
    out: &mut dyn Reply,
    view: CollectionView<'_>,
    (ranks, is_reversed): (Range<usize>, bool),
    each: impl Fn(Element<'_>, &mut dyn Reply) + Send + 'static,
) {
    let mut left = ranks.start..ranks.end.min(view.len());
    if left.len() > SHORT_WORK || write_elements(out, view, (&mut left, is_reversed), SHORT_WORK, &each) {
        let parts = element_parts(view.freeze(), (left, is_reversed), each);
        leave_rest(out, LongReply::new(parts, view.memory_bytes(), false));
    }
}

fn element_parts(
    frozen: Collection,
    (mut left, is_reversed): (Range<usize>, bool),
    each: impl Fn(Element<'_>, &mut dyn Reply) + Send + 'static,
) -> ReplyParts {
    Box::new(move |out| write_elements(out, frozen.view(), (&mut left, is_reversed), STEP, &each))
}

/// Removes many ranks of a key's [draft](crate::store::Store::draft_of), and replies with their elements behind a
/// header. The removal is short, but the reply may have to be encoded ahead.
pub(crate) fn pop_ranks(
    ctx: &mut CommandContext<'_>,
    (key, mut draft): (&[u8], CollectionDraft),
    (ranks, is_reversed): (Range<usize>, bool),
    header: impl FnOnce(&mut dyn Reply) + Send + 'static,
    each: impl Fn(Element<'_>, &mut dyn Reply) + Send + 'static,
) -> Result<(), CommandFailure> {
    let (mut header, mut elements) =
        (Some(header), element_parts(draft.view().freeze(), (ranks.clone(), is_reversed), each));
    let parts: ReplyParts = Box::new(move |out| {
        header.take().into_iter().for_each(|header| header(out));
        elements(out)
    });
    // Until the reply is written, it may be all that holds the collection.
    let (popped, weight) = (ranks.len(), ranks.len().max(draft.view().memory_bytes() / ELEMENT_BYTES));
    match draft.view().len() {
        len if len == popped => draft = ctx.store.new_draft(key, draft.view().kind()),
        _ => draft.cut(ranks),
    }
    compute_and_store(ctx, weight, key, async move { Ok((draft, parts)) })
}

/// Writes some of the elements that are left. Returns whether there are more.
#[inline]
fn write_elements(
    out: &mut dyn Reply,
    view: CollectionView<'_>,
    (left, is_reversed): (&mut Range<usize>, bool),
    most: usize,
    each: &impl Fn(Element<'_>, &mut dyn Reply),
) -> bool {
    let (mut elements, mut count, mut bytes) = (view.range(left.clone()), 0, 0);
    while count < most
        && bytes < STEP_BYTES
        && let Some(element) = if is_reversed { elements.next_back() } else { elements.next() }
    {
        each(element, out);
        (count, bytes) = (count + 1, bytes + element.name.len() + element.value.len());
    }
    *left = if is_reversed { left.start..left.end - count } else { left.start + count..left.end };
    left.start < left.end
}

fn leave_rest(out: &mut dyn Reply, rest: LongReply) {
    if let Some(mut rest) = out.take_rest(rest) {
        while out.pressure() != ReplyPressure::Refused && rest.write_next(out) {
            out.spend(1);
        }
    }
}

/// Ends a reply with parts that have about so many elements in all.
pub(crate) fn reply_parts(out: &mut dyn Reply, elements: usize, mut parts: ReplyParts) {
    while parts(out) {
        if elements > SHORT_WORK || out.pressure() != ReplyPressure::None {
            return leave_rest(out, LongReply::new(parts, elements.saturating_mul(ELEMENT_BYTES), false));
        }
    }
}

/// Replies with what was computed ahead for this command, if anything. It saves freezing the views again.
pub(crate) fn reply_prepared(ctx: &mut CommandContext<'_>) -> Option<Result<(), CommandFailure>> {
    Some(ahead::take_all(ctx)?.map(|(_, parts)| reply_parts(ctx.out, SHORT_WORK + 1, parts)))
}

/// Computes a whole reply from frozen views of about so many elements.
pub(crate) fn compute(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    work: impl Future<Output = Result<ReplyParts, CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    compute_boxed(ctx, elements, Box::pin(work))
}

fn compute_boxed(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    mut work: Pin<Box<dyn Future<Output = Result<ReplyParts, CommandFailure>> + Send>>,
) -> Result<(), CommandFailure> {
    // Its reply must be whole on lent keys; and for `SORT` or `GEORADIUS`, which count as writes in any case.
    if ahead::is_dry_run(ctx) {
        if ctx.out.encoded(&[]) {
            ahead::leave_all(ctx, async move { Ok((Vec::new(), work.await?)) });
        }
        return Ok(());
    } else if let Some(result) = reply_prepared(ctx) {
        return result;
    }
    let mut computed = None;
    if let Some(result) = advance(work.as_mut(), SHORT_WORK / STEP) {
        return result.map(|parts| reply_parts(ctx.out, elements, parts));
    }
    let parts = move |out: &mut dyn Reply| {
        if computed.is_none() {
            computed = if out.spend(0) { advance(work.as_mut(), 1) } else { Some(Err(TOO_MUCH_WORK)) };
        }
        match &mut computed {
            None => true,
            Some(Ok(parts)) => parts(out),
            Some(Err(failure)) => {
                out.error(&failure.to_string());
                false
            }
        }
    };
    leave_rest(ctx.out, LongReply::new(Box::new(parts), elements.saturating_mul(ELEMENT_BYTES), true));
    Ok(())
}

/// The same, and [installs](crate::store::Store::install) a draft under a key before the reply. It pauses
/// only for a command that [`super::Spec::is_prepared`] knows.
pub(crate) fn compute_and_store(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    key: &[u8],
    work: impl Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    compute_and_store_until(ctx, elements, (key, 0), work)
}

/// The same for a new draft that expires at that time.
pub(crate) fn compute_and_store_until(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    (key, expires_at): (&[u8], Millis),
    work: impl Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    if ahead::is_dry_run(ctx) {
        ahead::leave(ctx, work);
        return Ok(());
    }
    let result = match ahead::take(ctx) {
        Some(result) => result,
        None => at_once(ctx, work)?,
    };
    store_and_reply(ctx, elements, (key, expires_at), result?)
}

pub(crate) fn store_and_reply(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    (key, expires_at): (&[u8], Millis),
    (draft, parts): (CollectionDraft, ReplyParts),
) -> Result<(), CommandFailure> {
    ctx.store.install(key, draft, expires_at, ctx.now)?;
    reply_parts(ctx.out, elements, parts);
    Ok(())
}

/// Runs a computation without a pause. A short one is never refused.
pub(crate) fn at_once<T>(ctx: &mut CommandContext<'_>, work: impl Future<Output = T>) -> Result<T, CommandFailure> {
    let mut work = pin!(work);
    if let Some(result) = advance(work.as_mut(), SHORT_WORK / STEP) {
        return Ok(result);
    }
    ctx.store.entries_mut().free_dropped_trees();
    while ctx.out.spend(1) {
        if let Some(result) = advance(work.as_mut(), 1) {
            return Ok(result);
        }
    }
    Err(TOO_MUCH_WORK)
}
