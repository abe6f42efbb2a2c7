//! Commands that do the same for each of their arguments, such as `SADD` and `HMGET`. They may have a million.
//!
//! With [`MANY_ITEMS`] the work gets its own copy of the arguments, and can pause: a write is computed ahead, and a
//! read leaves the rest of its reply. A write that was not computed ahead, as in a transaction, edits in place.
//!
//! An *item* is the arguments for one element, such as a field and its value.

use super::CommandContext;
use super::ahead;
use super::elements::{bulk_or_null, parts_of};
use super::failure::CommandFailure;
use super::long::{self, ReplyParts, WorkMeter};
use crate::collection::{CollectionDraft, CollectionKind, Element};
use crate::reply::Reply;
use crate::store::Growth;
use crate::work::MANY_ITEMS;

/// A copy of arguments, in one block.
pub(super) struct CopiedArguments {
    bytes: Vec<u8>,
    /// Where each begins, and where the last ends.
    borders: Vec<usize>,
}

impl CopiedArguments {
    fn of(args: &[&[u8]]) -> CopiedArguments {
        let mut bytes = Vec::with_capacity(args.iter().map(|arg| arg.len()).sum());
        let end_of = |arg: &&[u8]| {
            bytes.extend_from_slice(arg);
            bytes.len()
        };
        let borders = [0].into_iter().chain(args.iter().map(end_of)).collect();
        CopiedArguments { bytes, borders }
    }

    fn at(&self, nth: usize) -> &[u8] {
        &self.bytes[self.borders[nth]..self.borders[nth + 1]]
    }

    pub(super) fn items<const N: usize>(&self) -> impl Iterator<Item = [&[u8]; N]> + Clone {
        (0..(self.borders.len() - 1) / N).map(|nth| std::array::from_fn(|at| self.at(nth * N + at)))
    }
}

/// Replies with an array: what `write` makes of the element of each name under the first key.
#[inline]
pub(super) fn reply_each(
    ctx: &mut CommandContext<'_>,
    kind: CollectionKind,
    names: &[&[u8]],
    write: impl Fn(Option<Element<'_>>, &mut dyn Reply) + Send + 'static,
) -> Result<(), CommandFailure> {
    let view = ctx.store.collection(ctx.args[1], kind, ctx.now)?;
    if names.len() <= MANY_ITEMS {
        ctx.out.array(names.len());
        names.iter().for_each(|name| write(view.and_then(|view| view.get(name)), ctx.out));
        return Ok(());
    }
    let (frozen, copy) = (view.map(|view| view.freeze()), CopiedArguments::of(names));
    let parts = parts_of(
        names.len(),
        |out, len| out.array(len),
        move |step, out| step.for_each(|nth| write(frozen.as_ref().and_then(|it| it.view().get(copy.at(nth))), out)),
    );
    long::reply_parts(ctx.out, names.len(), parts);
    Ok(())
}

/// How the numbers that the edits of all items return become the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ItemsReply {
    Ok,
    Sum,
    /// The number of elements afterwards.
    Length,
    /// Each is a small code.
    Numbers,
    /// For each field of a hash the value that it had, or null if its number is 0.
    Values,
}

/// A write of the collection under the first key.
#[derive(Clone, Copy)]
pub(super) struct ItemsWrite<'a> {
    pub(super) kind: CollectionKind,
    /// The arguments of all items.
    pub(super) args: &'a [&'a [u8]],
    /// Whether they may become elements.
    pub(super) grows: bool,
}

impl ItemsWrite<'_> {
    #[inline]
    pub(super) fn growth(self) -> Growth {
        if self.grows { Growth::of(self.args) } else { Growth::NONE }
    }

    /// Makes an edit for each item, and replies.
    #[inline]
    pub(super) fn each<const N: usize>(
        self,
        ctx: &mut CommandContext<'_>,
        reply: ItemsReply,
        edit: impl Fn(&mut CollectionDraft, [&[u8]; N]) -> i64 + Copy + 'static,
    ) -> Result<(), CommandFailure> {
        self.each_checked(ctx, reply, |_| Ok(()), move |draft, item| Ok(edit(draft, item)))
    }

    /// The same if all items pass a check. `edit` may only refuse what `check` does.
    #[inline]
    pub(super) fn each_checked<const N: usize>(
        self,
        ctx: &mut CommandContext<'_>,
        reply: ItemsReply,
        check: impl Fn([&[u8]; N]) -> Result<(), CommandFailure>,
        edit: impl Fn(&mut CollectionDraft, [&[u8]; N]) -> Result<i64, CommandFailure> + Copy + 'static,
    ) -> Result<(), CommandFailure> {
        if let Some(done) = self.ahead(ctx, |draft, copy| edit_all(draft, copy, reply, edit)) {
            return done;
        }
        let (items, mut sum) = (self.args.as_chunks().0, 0);
        items.iter().try_for_each(|item| check(*item))?;
        let mut writer = ctx.store.write_collection(ctx.args[1], self.kind, self.growth(), ctx.now)?;
        if matches!(reply, ItemsReply::Numbers | ItemsReply::Values) {
            ctx.out.array(items.len());
        }
        for item in items {
            if reply == ItemsReply::Values {
                let field = writer.view().get(item[0]).filter(|field| field.lives(ctx.now));
                bulk_or_null(ctx.out, field.map(|field| field.value));
            }
            match edit(&mut writer, *item)? {
                number if reply == ItemsReply::Numbers => ctx.out.integer(number),
                number => sum += number,
            }
        }
        match reply {
            ItemsReply::Ok => ctx.out.ok(),
            ItemsReply::Sum => ctx.out.integer(sum),
            ItemsReply::Length => ctx.out.integer(writer.view().len() as i64),
            ItemsReply::Numbers | ItemsReply::Values => {}
        }
        Ok(())
    }

    /// Ends a command with many items: a dry run by leaving `work`, and the real one with its result. `None` if the
    /// command must edit in place. The draft of an absent key is empty.
    #[inline]
    pub(super) fn ahead<F>(
        self,
        ctx: &mut CommandContext<'_>,
        work: impl FnOnce(CollectionDraft, CopiedArguments) -> F,
    ) -> Option<Result<(), CommandFailure>>
    where
        F: Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + 'static,
    {
        let key = Some(ctx.args[1]).filter(|_| self.args.len() > MANY_ITEMS)?;
        if !ahead::is_dry_run(ctx) {
            let result = ahead::take(ctx)?;
            return Some(result.and_then(|result| long::store_and_reply(ctx, self.args.len(), (key, 0), result)));
        }
        // Whatever is wrong with the command, the real run reports it.
        let growth = self.growth();
        if let Ok(known) = ctx.store.draft_of(key, self.kind, ctx.now)
            && ctx.store.budget_mut().check_write(key, growth.longest()).is_ok()
            && let Some(room) = ctx.store.room_for_items(key, self.args.len(), growth)
        {
            let draft = known.unwrap_or_else(|| ctx.store.new_draft(key, self.kind));
            let work = work(draft, CopiedArguments::of(self.args));
            ahead::leave(ctx, async move { work.await.map(|(draft, parts)| (draft, long::keeping(room, parts))) });
        }
        Some(Ok(()))
    }
}

async fn edit_all<const N: usize>(
    mut draft: CollectionDraft,
    copy: CopiedArguments,
    reply: ItemsReply,
    edit: impl Fn(&mut CollectionDraft, [&[u8]; N]) -> Result<i64, CommandFailure>,
) -> Result<(CollectionDraft, ReplyParts), CommandFailure> {
    let before = (reply == ItemsReply::Values).then(|| draft.view().freeze());
    let (mut numbers, mut sum, mut meter) = (Vec::new(), 0, WorkMeter::default());
    for item in copy.items() {
        match edit(&mut draft, item)? {
            number if matches!(reply, ItemsReply::Numbers | ItemsReply::Values) => numbers.push(number as i8),
            number => sum += number,
        }
        meter.tick().await;
    }
    let parts = match reply {
        ItemsReply::Ok => long::ok(),
        ItemsReply::Sum => long::integer(sum),
        ItemsReply::Length => long::integer(draft.view().len() as i64),
        ItemsReply::Numbers | ItemsReply::Values => parts_of(
            numbers.len(),
            |out, len| out.array(len),
            move |step, out| {
                step.for_each(|nth| match &before {
                    None => out.integer(numbers[nth].into()),
                    Some(_) if numbers[nth] == 0 => out.null(),
                    Some(hash) => bulk_or_null(out, hash.view().get(copy.at(nth * N)).map(|field| field.value)),
                });
            },
        ),
    };
    Ok((draft, parts))
}
