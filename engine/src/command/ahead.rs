//! Writes that are computed ahead, in slices: which commands may need that, and how a command takes part.
//!
//! ```text
//!   is_prepared ─▶ dry run: the command leaves its computation ─▶ steps ─▶ the reply is encoded, if it must be whole
//!   the command runs ─▶ it takes the result, or else does the work at once
//! ```
//!
//! A read that combines keys of several cores or shards goes the same way, because its reply must be whole.
//!
//! Not here: keeping the computations (`store/ahead/writes.rs`), and holding requests back (the driver).

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::pin::Pin;
use std::task::Poll;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::failure::CommandFailure;
use super::number::parse_i64;
use super::{CommandContext, Flags, Property, Route, Spec, resolve};
use crate::Millis;
use crate::buffer::{LONG, LONG_TABLE, ReadyMemory, reserve_ahead};
use crate::collection::CollectionDraft;
use crate::reply::{Discard, Reply, ReplyEncoder, ReplyParts};
use crate::store::{ComputedString, LeftWork, PreparedResult, ResultRoom, Store, WriteComputation};
use crate::work::{MANY_ITEMS, SHORT_BYTES, SHORT_WORK, STEP, WorkMeter, advance};

/// Up to so many bytes of arguments and packed collections, a command with [`Property::BY_BYTES`] runs at once.
const SHORT_ARGUMENTS: usize = if cfg!(test) { 1 << 10 } else { Spec::SHORT_PAYLOAD };

/// What to store, and the reply.
type ComputedResult<T> = Result<(T, ReplyParts), CommandFailure>;

/// Whether the command only runs to [`leave`] its computation. No write succeeds meanwhile.
pub(crate) fn is_dry_run(ctx: &mut CommandContext<'_>) -> bool {
    ctx.store.dry_run().is_some()
}

/// Ends a dry run with the computation of one collection.
pub(crate) fn leave(
    ctx: &mut CommandContext<'_>,
    work: impl Future<Output = ComputedResult<CollectionDraft>> + 'static,
) {
    leave_boxed(ctx, Box::pin(work));
}

fn leave_boxed(ctx: &mut CommandContext<'_>, work: Pin<Box<dyn Future<Output = ComputedResult<CollectionDraft>>>>) {
    leave_all(ctx, async move { work.await.map(|(draft, parts)| (vec![draft], parts)) });
}

/// The same for any number of them.
pub(crate) fn leave_all(
    ctx: &mut CommandContext<'_>,
    work: impl Future<Output = ComputedResult<Vec<CollectionDraft>>> + 'static,
) {
    if let Some(left) = ctx.store.dry_run() {
        let work = async move { work.await.map_err(|failure| failure.to_string()) };
        *left = Some(LeftWork::Collections(Box::pin(work)));
    }
}

/// Ends a dry run with the steps towards a string of `len` bytes for a key, if there is room for that. They may give
/// up; the command then does its work at once.
pub(crate) fn leave_string(
    ctx: &mut CommandContext<'_>,
    key: &[u8],
    len: usize,
    mut step: impl FnMut(&mut Store) -> Poll<Option<Vec<u8>>> + 'static,
) {
    let mut room = ctx.store.result_room();
    if ctx.store.budget_mut().check_write(key, len).is_ok()
        && room.hold(len).is_ok()
        && let Some(left) = ctx.store.dry_run()
    {
        let step = move |store: &mut Store| step(store).map(|value| Some((value?, std::mem::take(&mut room))));
        *left = Some(LeftWork::String(Box::new(step)));
    }
}

/// The result of the computation that this command has [left](leave), if its keys have not changed since.
pub(crate) fn take(ctx: &mut CommandContext<'_>) -> Option<ComputedResult<CollectionDraft>> {
    Some(take_all(ctx)?.map(|(mut drafts, parts)| (drafts.pop().expect("the command has left one"), parts)))
}

/// The same after [`leave_all`].
pub(crate) fn take_all(ctx: &mut CommandContext<'_>) -> Option<ComputedResult<Vec<CollectionDraft>>> {
    let PreparedResult::Collections(result) = take_result(ctx)? else { return None };
    Some(result.map_err(CommandFailure::Message))
}

/// The same after [`leave_string`].
pub(crate) fn take_string(ctx: &mut CommandContext<'_>) -> Option<ComputedString> {
    let PreparedResult::String(result) = take_result(ctx)? else { return None };
    Some(result)
}

fn take_result(ctx: &mut CommandContext<'_>) -> Option<PreparedResult> {
    let spec = (ctx.store.is_preparing() && !is_dry_run(ctx)).then(|| resolve(ctx.args).ok())?;
    let spec = spec.filter(|spec| spec.may_be_prepared(ctx.args) || spec.combines_keys())?;
    let (name, _) = spec.name_of_write(ctx.args, ctx.store, ctx.now);
    let encoded = ctx.out.encoded(&[]).then(|| with_protocol(name, Some(ctx.out.is_resp3())));
    let result = encoded.into_iter().chain([with_protocol(name, None)]).find_map(|name| ctx.store.take_prepared(name));
    if result.is_none() && spec.route == Route::Key && spec.flags.contains(Flags::WRITE) {
        spec.keys(ctx.args).for_each(|at| ctx.store.forget_prepared(ctx.store.locate(ctx.args[at])));
    }
    result
}

/// A copy of the collection under a key, whose elements are already written down for logs and replicas. `None` if that
/// is not needed, or was not prepared. In a dry run the command must end after this call.
pub(crate) fn logged_copy(ctx: &mut CommandContext<'_>, key: &[u8]) -> Option<CollectionDraft> {
    if !is_dry_run(ctx) {
        return take(ctx)?.ok().map(|(copy, _)| copy);
    }
    let (hash, mut room) = (ctx.store.locate(key), ctx.store.result_room());
    let bytes = Some(ctx.store.logged_bytes(hash, key)).filter(|bytes| *bytes > 0 && room.hold(*bytes).is_ok())?;
    let frozen = ctx.store.entries_mut().raw_collection(hash, key)?.0.freeze();
    leave(ctx, async move {
        let copy = CollectionDraft::noting_all(frozen, bytes).await;
        let no_reply: ReplyParts = Box::new(move |_| {
            let _kept = &room;
            false
        });
        Ok((copy, no_reply))
    });
    None
}

/// The name of a result whose reply is encoded in that protocol, or not at all.
fn with_protocol(name: u64, is_resp3: Option<bool>) -> u128 {
    u128::from(name) << 2 | is_resp3.map_or(0, |is_resp3| 2 + u128::from(is_resp3))
}

fn hash_of(args: &[&[u8]], seed: u64) -> [u64; 4] {
    // The CPU works on four chains at once.
    let mut chains = [seed; 4];
    for args in args.chunks(chains.len()) {
        chains.iter_mut().zip(args).for_each(|(chain, arg)| *chain = xxh3_64_with_seed(arg, *chain));
    }
    chains
}

/// The same computation, which goes on until its reply is bytes. Only a read, which has a `room`, may fail for those.
fn encoding(work: WriteComputation, encoder: ReplyEncoder, mut room: Option<ResultRoom>) -> WriteComputation {
    Box::pin(async move {
        let (drafts, mut parts) = work.await?;
        let (mut bytes, mut has_more) = (Vec::new(), true);
        loop {
            (encoder.append)(encoder.is_resp3, &mut bytes, &mut |out| has_more = parts(out));
            if let Some(room) = &mut room {
                room.hold(2 * bytes.len()).map_err(|error| CommandFailure::from(error).to_string())?;
            }
            if !has_more {
                break;
            }
            reserve_ahead(&mut bytes);
            WorkMeter::pause().await;
        }
        let mut ready = ReadyMemory::in_slices(bytes.len()).await;
        let whole: ReplyParts = Box::new(move |out| {
            // The parts keep the room of the result.
            let _kept = (&parts, &room);
            out.buffer().into_iter().for_each(|reply| ready.supply(reply, bytes.len()));
            out.encoded(&bytes);
            false
        });
        Ok((drafts, whole))
    })
}

impl Spec {
    /// A longer request may need preparation even in a store without large collections.
    pub const SHORT_PAYLOAD: usize = 32 << 10;

    /// Whether it is a write that may be computed in slices with these arguments.
    #[inline]
    pub fn may_be_prepared(&self, args: &[&[u8]]) -> bool {
        self.has(Property::SLICED) && !self.is_short.is_some_and(|is_short| is_short(args))
            || self.has(Property::POPS) && args.len() > 2 && parse_i64(args[args.len() - 1]) > Some(SHORT_WORK as i64)
            || self.has_many_items(args)
    }

    /// Whether a pass through these arguments would hold the core. Their work ahead is then known by the
    /// [name of their request](Store::name_request), so it should not begin before they have one.
    #[inline]
    pub fn needs_name(args: &[&[u8]]) -> bool {
        args.len() >= LONG_TABLE || args.iter().map(|arg| arg.len()).sum::<usize>() >= LONG
    }

    /// So many first arguments tell its keys, and whether it may take long.
    #[inline]
    pub fn telling_arguments(&self) -> usize {
        if self.route == Route::Key { MANY_ITEMS + 1 } else { usize::MAX }
    }

    #[inline]
    fn has_many_items(&self, args: &[&[u8]]) -> bool {
        args.len() > MANY_ITEMS && self.has(Property::ITEMS)
    }

    /// Whether it is a read that computes its reply from several keys.
    #[inline]
    fn combines_keys(&self) -> bool {
        self.route == Route::Shard
            && self.shows_elements()
            && !(self.flags.contains(Flags::WRITE) || self.awaits_keys() || self.has(Property::MAY_WRITE))
    }

    /// Whether it can be computed ahead, and its arguments and values are large enough for that to be needed.
    #[inline]
    pub fn has_long_inputs(&self, args: &[&[u8]], store: &mut Store, now: Millis) -> bool {
        (self.may_be_prepared(args) || self.combines_keys()) && self.are_long(args, store, now)
    }

    fn are_long(&self, args: &[&[u8]], store: &mut Store, now: Millis) -> bool {
        let length = |store: &mut Store, key: &[u8]| {
            let hash = Some(store.locate(key)).filter(|hash| store.entries().owns(*hash));
            hash.and_then(|hash| store.describe(hash, key, now)).map_or(0, |entry| entry.value_len)
        };
        let elements = |store: &mut Store, key: &[u8]| {
            let hash = store.locate(key);
            store.entries_mut().large_len(hash, key)
        };
        let mut keys = self.keys(args).map(|at| args[at]);
        // The name of a result of SORT would lack the keys of its patterns.
        if self.key_pattern(args).is_some() {
            false
        } else if self.effect == super::forecast::ValueEffect::Combine {
            args[3..].iter().map(|key| length(store, key)).sum::<usize>() > SHORT_BYTES
        } else if self.has(Property::BY_BYTES) {
            let mut bytes = args.iter().map(|arg| arg.len()).sum::<usize>();
            args.len() > MANY_ITEMS
                || keys.any(|key| {
                    bytes += length(store, key);
                    bytes > SHORT_ARGUMENTS || elements(store, key) > 0
                })
        } else {
            self.has(Property::PAYLOAD)
                || self.has_many_items(args)
                || store.entries().has_large_collections()
                    && keys.map(|key| elements(store, key)).sum::<usize>() > SHORT_WORK
        }
    }

    /// Whether the command can run without a long computation. If not, that has begun or waits for a place, and
    /// [`Store::take_unblocked`] will name its shard. `None` if it needs no preparation.
    ///
    /// With an `encoder` the computation includes the reply, for a caller that cannot write it in parts.
    pub fn is_prepared(
        &self,
        args: &[&[u8]],
        store: &mut Store,
        now: Millis,
        encoder: Option<ReplyEncoder>,
    ) -> Option<bool> {
        (self.may_be_prepared(args) && self.are_long(args, store, now)).then_some(())?;
        self.prepare(args, store, now, (encoder, false))
    }

    /// Whether it needs a long computation, or would spoil one. Nothing begins, so a request may ask before it is next
    /// for its keys.
    pub fn needs_preparation(
        &self,
        args: &[&[u8]],
        store: &mut Store,
        now: Millis,
        encoder: Option<ReplyEncoder>,
    ) -> bool {
        self.may_be_prepared(args)
            && self.are_long(args, store, now)
            && self.prepare(args, store, now, (encoder, true)) == Some(false)
    }

    /// The same on lent keys, where reads are computed ahead, too.
    pub fn is_prepared_whole(&self, args: &[&[u8]], store: &mut Store, now: Millis, encoder: ReplyEncoder) -> bool {
        !self.has_long_inputs(args, store, now) || self.prepare(args, store, now, (Some(encoder), false)) != Some(false)
    }

    fn prepare(
        &self,
        args: &[&[u8]],
        store: &mut Store,
        now: Millis,
        (encoder, probes): (Option<ReplyEncoder>, bool),
    ) -> Option<bool> {
        let run = self.run?;
        let (name, versions) = self.name_of_write(args, store, now);
        let name = with_protocol(name, encoder.map(|encoder| encoder.is_resp3));
        let (keys, mut is_ready) = (self.keys(args).map(|at| store.locate(args[at])).collect(), true);
        let run_dry = |store: &mut Store| {
            let mut reply_to = |out: &mut dyn Reply| run(&mut CommandContext { store, args, now, out, aux: 0 });
            match encoder {
                Some(encoder) => (encoder.append)(encoder.is_resp3, &mut Vec::new(), &mut reply_to),
                None => reply_to(&mut Discard),
            }
            let room = self.combines_keys().then(|| store.result_room());
            let Some(left) = store.dry_run() else { return };
            *left = left.take().and_then(|work| {
                let LeftWork::Collections(work) = work else { return Some(work) };
                let mut work = match encoder {
                    Some(encoder) => encoding(work, encoder, room),
                    None => work,
                };
                advance(work.as_mut(), SHORT_WORK / STEP).is_none().then_some(LeftWork::Collections(work))
            });
        };
        // Very many arguments have their memory before they are read.
        let bytes = if args.len() < LONG_TABLE { args.iter().map(|arg| size_of::<u32>() + arg.len()).sum() } else { 0 };
        // A command that panics does so again when it runs, and gets its error then.
        let _ = catch_unwind(AssertUnwindSafe(|| {
            is_ready = store.prepare((name, probes), (keys, versions, bytes), run_dry)
        }));
        Some(is_ready)
    }

    /// A hash of all that the result of a write depends on, and one of the versions of its keys alone. Clients do not
    /// know their seed.
    fn name_of_write(&self, args: &[&[u8]], store: &mut Store, now: Millis) -> (u64, u64) {
        let mut versions = store.keyspace().seed;
        let mut name = xxh3_64_with_seed(self.name.as_bytes(), store.keyspace().seed);
        let request = store.request_name().filter(|_| Spec::needs_name(args));
        let words = request.map_or_else(|| hash_of(&args[1..], name), |request| request.to_words());
        name = xxh3_64_with_seed(words.map(u64::to_le_bytes).as_flattened(), name ^ args.len() as u64);
        for at in self.keys(args) {
            name = xxh3_64_with_seed(args[at], name);
            let version = store.version(store.locate(args[at]), args[at], now);
            let bits = version.map_or(u128::MAX, |it| u128::from(it.hlc.0) << 16 | u128::from(it.node));
            versions = xxh3_64_with_seed(&bits.to_le_bytes(), versions);
        }
        (xxh3_64_with_seed(&versions.to_le_bytes(), name), versions)
    }
}
