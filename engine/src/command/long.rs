//! Commands whose work grows with a collection. They work on frozen views, in a form that can pause.
//!
//! A read leaves the rest of its work to its client's connection, as a [`LongReply`]. A write is computed before it
//! runs (`store/collections/prepared.rs`). Where neither is possible, as in a transaction, the work is done at once,
//! as far as the receiver of the reply [allows](Reply::spend).
//!
//! The functions here are the last thing that a command calls: it writes nothing after them.

use std::hash::Hash;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::{Pin, pin};
use std::task::{Context, Poll, Waker};

use xxhash_rust::xxh3::Xxh3;

use super::failure::CommandFailure;
use super::number::parse_i64;
use super::table::FIRST_OF_TYPES;
use super::{CommandContext, Spec, resolve};
use crate::Millis;
use crate::collection::{CollectionDraft, CollectionView, Element};
pub(super) use crate::reply::ReplyParts;
use crate::reply::{Discard, LongReply, Reply, ReplyPressure, TOO_MANY_STEPS};
pub(super) use crate::store::ResultRoom;
use crate::store::Store;
pub(super) use crate::work::{STEP, WorkMeter, without_pause};

/// Up to so many elements a command runs at once.
pub(super) const SHORT_WORK: usize = 1024;
/// The same in bytes of a reply.
const STEP_BYTES: usize = 64 << 10;
/// What an element of a result takes, about.
const ELEMENT_BYTES: usize = 64;
pub(super) const TOO_MUCH_WORK: CommandFailure = CommandFailure::Text(TOO_MANY_STEPS);

/// A reply that is one number.
pub(super) fn integer(number: i64) -> ReplyParts {
    Box::new(move |out| {
        out.integer(number);
        false
    })
}

/// The same reply, which keeps the room of its result until it is written.
pub(super) fn keeping(room: ResultRoom, mut parts: ReplyParts) -> ReplyParts {
    Box::new(move |out| {
        let _kept = &room;
        parts(out)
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
    let mut left = ranks.start..ranks.end.min(view.len());
    if left.len() > SHORT_WORK || write_elements(out, view, (&mut left, is_reversed), SHORT_WORK, &each) {
        let frozen = view.freeze();
        let parts =
            move |out: &mut dyn Reply| write_elements(out, frozen.view(), (&mut left, is_reversed), STEP, &each);
        leave_rest(out, LongReply::new(Box::new(parts), view.memory_bytes(), false));
    }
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
pub(super) fn reply_parts(out: &mut dyn Reply, elements: usize, mut parts: ReplyParts) {
    while parts(out) {
        if elements > SHORT_WORK || out.pressure() != ReplyPressure::None {
            return leave_rest(out, LongReply::new(parts, elements.saturating_mul(ELEMENT_BYTES), false));
        }
    }
}

/// Computes a whole reply from frozen views of about so many elements.
pub(super) fn compute(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    work: impl Future<Output = Result<ReplyParts, CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    let (mut work, mut computed) = (Box::pin(work), None);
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

/// The same, and [installs](Store::install) a draft under a key before the reply. It pauses only for a command that
/// [`Spec::is_prepared`] knows.
pub(super) fn compute_and_store(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    key: &[u8],
    work: impl Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    compute_and_store_until(ctx, elements, (key, 0), work)
}

/// The same for a new draft that expires at that time.
pub(super) fn compute_and_store_until(
    ctx: &mut CommandContext<'_>,
    elements: usize,
    (key, expires_at): (&[u8], Millis),
    work: impl Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + Send + 'static,
) -> Result<(), CommandFailure> {
    let mut work = Box::pin(async move { work.await.map_err(|failure| failure.to_string()) });
    if let Some(left) = ctx.store.dry_run() {
        if advance(work.as_mut(), SHORT_WORK / STEP).is_none() {
            *left = Some(work);
        }
        return Ok(());
    }
    let spec = ctx.store.is_preparing().then(|| resolve(ctx.args).ok()).flatten();
    let name = spec.map(|spec| spec.name_of_write(ctx.args, ctx.store, ctx.now));
    let result = match name.and_then(|name| ctx.store.take_prepared(name)) {
        Some(result) => result,
        None => at_once(ctx, work)?,
    };
    let (draft, parts) = result.map_err(CommandFailure::Message)?;
    ctx.store.install(key, draft, expires_at, ctx.now)?;
    reply_parts(ctx.out, elements, parts);
    Ok(())
}

/// Runs a computation without a pause. A short one is never refused.
pub(super) fn at_once<T>(ctx: &mut CommandContext<'_>, work: impl Future<Output = T>) -> Result<T, CommandFailure> {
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

/// The result, if the computation ends within so many steps.
fn advance<T>(mut work: Pin<&mut impl Future<Output = T>>, steps: usize) -> Option<T> {
    (0..steps).find_map(|_| match work.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => Some(result),
        Poll::Pending => None,
    })
}

#[doc(hidden)]
impl Spec {
    /// A longer request may need preparation even in a store without large collections.
    pub const SHORT_PAYLOAD: usize = 32 << 10;

    /// Whether its reply may show elements of collections, so that the length is not known before.
    #[inline]
    pub fn shows_elements(&self) -> bool {
        self.id.0 >= FIRST_OF_TYPES || self.name == "dump"
    }

    /// Whether it is a write that may be computed in slices.
    #[inline]
    pub fn may_be_prepared(&self) -> bool {
        self.has(super::Property::SLICED)
    }

    /// Whether the command can run without a long computation. If not, that has begun or waits for a place, and
    /// [`Store::take_unblocked`] will name its shard. `None` if it needs no preparation.
    pub fn is_prepared(&self, args: &[&[u8]], store: &mut Store, now: Millis) -> Option<bool> {
        let unpacks = self.name == "restore" && args[3].len() > Self::SHORT_PAYLOAD && args[3][0] != crate::rdb::STRING;
        let run = self.run.filter(|_| unpacks || self.may_be_prepared() && store.entries().has_large_collections())?;
        let is_short = match self.name {
            "restore" => !unpacks,
            "xreadgroup" => args.windows(2).any(|pair| {
                pair[0].eq_ignore_ascii_case(b"count")
                    && parse_i64(pair[1]).is_some_and(|count| (1..=SHORT_WORK as i64).contains(&count))
            }),
            "spop" => args.len() == 2,
            // The name of its result would lack the keys of its patterns.
            "sort" => args[2..].iter().any(|arg| arg.contains(&b'*')),
            _ => false,
        };
        let keyspace = store.keyspace();
        let length = |at: usize| store.entries_mut().large_len(keyspace.locate(args[at]), args[at]);
        if is_short || !unpacks && self.keys(args).map(length).sum::<usize>() <= SHORT_WORK {
            return None;
        }
        let (name, keys) =
            (self.name_of_write(args, store, now), self.keys(args).map(|at| store.locate(args[at])).collect());
        let mut is_ready = true;
        // A command that panics does so again when it runs, and gets its error then.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            let run_dry = |store: &mut Store| run(&mut CommandContext { store, args, now, out: &mut Discard, aux: 0 });
            is_ready = store.prepare(name, keys, run_dry);
        }));
        Some(is_ready)
    }

    /// A hash of all that the result of a write depends on.
    fn name_of_write(&self, args: &[&[u8]], store: &mut Store, now: Millis) -> u128 {
        let mut hasher = Xxh3::with_seed(store.keyspace().seed);
        (self.id, &args[1..]).hash(&mut hasher);
        for at in self.keys(args) {
            store.version(store.locate(args[at]), args[at], now).map(|it| (it.hlc.0, it.node)).hash(&mut hasher);
        }
        hasher.digest128()
    }
}
