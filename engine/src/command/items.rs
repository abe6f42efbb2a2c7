//! Commands that do the same for each of their arguments, such as `SADD` and `HMGET`. They may have a million.
//!
//! With [`MANY_ITEMS`] the work gets its own copy of the arguments, and can pause: a write is computed ahead, and a
//! read leaves the rest of its reply. A write that was not computed ahead, as in a transaction, edits in place.
//!
//! An *item* is the arguments for one element, such as a field and its value.

use super::CommandContext;
use super::ahead;
use super::elements::bulk_or_null;
use super::failure::CommandFailure;
use super::long::{self, ELEMENT_BYTES, ReplyParts, STEP, STEP_BYTES, WorkMeter};
use crate::collection::{CollectionDraft, CollectionEditor, CollectionKind, CollectionView, Element};
use crate::reply::Reply;
use crate::store::{Growth, InstallTerms, Store};
use crate::work::MANY_ITEMS;

/// Most bytes of a write's reply beyond the size of its keys. Such a reply is never refused once it has begun, and only
/// arguments that name the same thing again make it so long.
pub(crate) const MOST_REPEATED: usize = 16 << 20;
pub(crate) const TOO_REPEATED: CommandFailure = CommandFailure::Text(
    "ERR the reply would repeat more than 16 MiB; nothing was done: name each field or stream only once",
);

/// Most bytes of a collection that the reply to a write may show.
pub(crate) fn most_shown(view: CollectionView<'_>) -> usize {
    view.memory_bytes() + MOST_REPEATED
}

fn value_len(hash: CollectionView<'_>, name: &[u8]) -> usize {
    hash.get(name).map_or(0, |field| field.value.len())
}

/// A copy of arguments, in one block.
pub(crate) struct CopiedArguments {
    /// Where each begins, and where the last ends; then their bytes. A request is shorter than 4 GiB.
    bytes: Vec<u8>,
    count: usize,
}

impl CopiedArguments {
    const BORDER: usize = size_of::<u32>();

    pub(crate) fn of(args: &[&[u8]], store: &mut Store) -> CopiedArguments {
        let (mut bytes, borders) = (Vec::new(), (args.len() + 1) * Self::BORDER);
        store.reserve_request(&mut bytes, borders + args.iter().map(|arg| arg.len()).sum::<usize>());
        bytes.resize(borders, 0);
        for (nth, arg) in args.iter().chain([&&[][..]]).enumerate() {
            let border = u32::try_from(bytes.len()).expect("requests are bounded");
            bytes.as_chunks_mut().0[nth] = border.to_le_bytes();
            bytes.extend_from_slice(arg);
        }
        CopiedArguments { bytes, count: args.len() }
    }

    fn at(&self, nth: usize) -> &[u8] {
        let border = |nth: usize| u32::from_le_bytes(self.bytes.as_chunks().0[nth]) as usize;
        &self.bytes[border(nth)..border(nth + 1)]
    }

    pub(crate) fn items<const N: usize>(&self) -> impl Iterator<Item = [&[u8]; N]> + Clone {
        (0..self.count / N).map(|nth| std::array::from_fn(|at| self.at(nth * N + at)))
    }
}

/// Replies with an array: what `write` makes of the element of each name under the first key.
#[inline]
pub(crate) fn reply_each(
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
    let (frozen, copy) = (view.map(|view| view.freeze()), CopiedArguments::of(names, ctx.store));
    let weight = names.len() + copy.bytes.len() / ELEMENT_BYTES;
    let parts = array_parts(names.len(), move |nth, out| {
        let found = frozen.as_ref().and_then(|frozen| frozen.view().get(copy.at(nth)));
        write(found, out);
        found.map_or(0, |element| element.value.len())
    });
    long::reply_parts(ctx.out, weight, parts);
    Ok(())
}

/// An array whose items `write` makes. It returns their bytes: all names may mean the same large value.
pub(crate) fn array_parts(
    len: usize,
    mut write: impl FnMut(usize, &mut dyn Reply) -> usize + Send + 'static,
) -> ReplyParts {
    let mut done = 0;
    Box::new(move |out| {
        if done == 0 {
            out.array(len);
        }
        let (end, mut bytes) = (len.min(done + STEP), 0);
        while done < end && bytes < STEP_BYTES {
            bytes += write(done, out);
            done += 1;
        }
        done < len
    })
}

/// How the numbers that the edits of all items return become the reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ItemsReply {
    Ok,
    Sum,
    /// The number of elements afterwards.
    Length,
    /// Each is a small code.
    Numbers,
    /// For each field of a hash the value that it had, or null if its number is 0.
    Values {
        /// Whether the fields stay, so that one which is named again is shown again.
        stay: bool,
    },
}

/// A write of the collection under the first key.
#[derive(Clone, Copy)]
pub(crate) struct ItemsWrite<'a> {
    pub(crate) kind: CollectionKind,
    /// The arguments of all items.
    pub(crate) args: &'a [&'a [u8]],
    /// Whether they may become elements.
    pub(crate) grows: bool,
}

impl ItemsWrite<'_> {
    #[inline]
    pub(crate) fn growth(self) -> Growth {
        if self.grows { Growth::of(self.args) } else { Growth::NONE }
    }

    /// Makes an edit for each item, and replies.
    #[inline]
    pub(crate) fn each<const N: usize>(
        self,
        ctx: &mut CommandContext<'_>,
        reply: ItemsReply,
        edit: impl Fn(&mut CollectionEditor<'_>, [&[u8]; N]) -> i64 + Copy + 'static,
    ) -> Result<(), CommandFailure> {
        self.each_checked(ctx, reply, |_| Ok(()), move |draft, item| Ok(edit(draft, item)))
    }

    /// The same if all items pass a check. `edit` may only refuse what `check` does.
    #[inline]
    pub(crate) fn each_checked<const N: usize>(
        self,
        ctx: &mut CommandContext<'_>,
        reply: ItemsReply,
        check: impl Fn([&[u8]; N]) -> Result<(), CommandFailure>,
        edit: impl Fn(&mut CollectionEditor<'_>, [&[u8]; N]) -> Result<i64, CommandFailure> + Copy + 'static,
    ) -> Result<(), CommandFailure> {
        if let Some(done) = self.ahead(ctx, |draft, copy| edit_all(draft, copy, reply, edit)) {
            return done;
        }
        let (items, mut sum) = (self.args.as_chunks().0, 0);
        items.iter().try_for_each(|item| check(*item))?;
        let mut open = ctx.store.open_collection(ctx.args[1], self.kind, self.growth(), ctx.now)?;
        let mut writer = open.editor();
        if reply == (ItemsReply::Values { stay: true })
            && let hash = writer.view()
            && items.len() * hash.memory_bytes() > most_shown(hash)
            && items.iter().map(|item| value_len(hash, item[0])).sum::<usize>() > most_shown(hash)
        {
            return Err(TOO_REPEATED);
        }
        if matches!(reply, ItemsReply::Numbers | ItemsReply::Values { .. }) {
            ctx.out.array(items.len());
        }
        for item in items {
            if let ItemsReply::Values { .. } = reply {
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
            ItemsReply::Numbers | ItemsReply::Values { .. } => {}
        }
        Ok(())
    }

    /// Ends a command with many items: a dry run by leaving `work`, and the real one with its result. `None` if the
    /// command must edit in place. The draft of an absent key is empty.
    #[inline]
    pub(crate) fn ahead<F>(
        self,
        ctx: &mut CommandContext<'_>,
        work: impl FnOnce(CollectionDraft, CopiedArguments) -> F,
    ) -> Option<Result<(), CommandFailure>>
    where
        F: Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + 'static,
    {
        (self.args.len() > MANY_ITEMS).then(|| self.edits_ahead(ctx, |_| 0, work))?
    }

    /// The same for any number of items, if the work makes some `further` edits to the collection that it finds.
    pub(crate) fn edits_ahead<F>(
        self,
        ctx: &mut CommandContext<'_>,
        further: impl FnOnce(CollectionView<'_>) -> usize,
        work: impl FnOnce(CollectionDraft, CopiedArguments) -> F,
    ) -> Option<Result<(), CommandFailure>>
    where
        F: Future<Output = Result<(CollectionDraft, ReplyParts), CommandFailure>> + 'static,
    {
        let key = ctx.args[1];
        if !ahead::is_dry_run(ctx) {
            let result = ahead::take(ctx)?;
            return Some(result.and_then(|(draft, parts)| {
                // The log gets all items, even if the collection does not grow.
                ctx.store.admit_growth(ctx.store.locate(key), key, self.growth(), ctx.now)?;
                ctx.store.install_on(
                    InstallTerms { is_admitted: !self.grows, ..InstallTerms::NEW },
                    key,
                    draft,
                    ctx.now,
                )?;
                long::reply_parts(ctx.out, self.args.len(), parts);
                Ok(())
            }));
        }
        // Whatever is wrong with the command, the real run reports it.
        let growth = self.growth();
        if let Ok(known) = ctx.store.draft_of(key, self.kind, ctx.now)
            && ctx.store.budget_mut().check_write(key, growth.longest()).is_ok()
            && let edits = self.args.len() + known.as_ref().map_or(0, |draft| further(draft.view()))
            && let Some(room) = ctx.store.room_for_items(key, edits, growth)
        {
            let draft = known.unwrap_or_else(|| ctx.store.new_draft(key, self.kind));
            let work = work(draft, CopiedArguments::of(self.args, ctx.store));
            ahead::leave(ctx, async move { work.await.map(|(draft, parts)| (draft, long::keeping(room, parts))) });
        }
        Some(Ok(()))
    }
}

async fn edit_all<const N: usize>(
    mut draft: CollectionDraft,
    copy: CopiedArguments,
    reply: ItemsReply,
    edit: impl Fn(&mut CollectionEditor<'_>, [&[u8]; N]) -> Result<i64, CommandFailure>,
) -> Result<(CollectionDraft, ReplyParts), CommandFailure> {
    let before = matches!(reply, ItemsReply::Values { .. }).then(|| draft.view().freeze());
    let (mut numbers, mut sum, mut meter) = (Vec::new(), 0, WorkMeter::default());
    let mut left_to_show = most_shown(draft.view());
    for item in copy.items() {
        if reply == (ItemsReply::Values { stay: true }) {
            left_to_show = left_to_show.checked_sub(value_len(draft.view(), item[0])).ok_or(TOO_REPEATED)?;
        }
        match edit(&mut draft.editor(), item)? {
            number if matches!(reply, ItemsReply::Numbers | ItemsReply::Values { .. }) => numbers.push(number as i8),
            number => sum += number,
        }
        meter.tick().await;
    }
    let parts = match reply {
        ItemsReply::Ok => long::ok(),
        ItemsReply::Sum => long::integer(sum),
        ItemsReply::Length => long::integer(draft.view().len() as i64),
        ItemsReply::Numbers | ItemsReply::Values { .. } => array_parts(numbers.len(), move |nth, out| {
            let Some(hash) = &before else {
                out.integer(numbers[nth].into());
                return 0;
            };
            let value = hash.view().get(copy.at(nth * N)).filter(|_| numbers[nth] != 0).map(|field| field.value);
            bulk_or_null(out, value);
            value.map_or(0, <[u8]>::len)
        }),
    };
    Ok((draft, parts))
}

#[cfg(test)]
mod tests {
    use crate::buffer::LONG_TABLE;
    use crate::command::slice_tests::ReplyLines;
    use crate::command::{CommandContext, resolve};
    use crate::reply::LongReply;
    use crate::store::testing::store;
    use crate::store::{RequestName, Store, StoreConfig};
    use crate::work::MANY_ITEMS;

    /// Runs a command as the driver does. Returns the beginning of its reply, and the rest.
    fn run(store: &mut Store, args: &[&[u8]]) -> (String, Option<LongReply>) {
        let (spec, mut text) = (resolve(args).unwrap(), Vec::new());
        while spec.is_prepared(args, store, 1, None) == Some(false) {
            while store.step_prepared(1) {}
        }
        let mut out = ReplyLines { text: &mut text, rest: None };
        spec.run.unwrap()(&mut CommandContext { store, args, now: 1, out: &mut out, aux: 0 });
        let rest = out.rest;
        (String::from_utf8(text).unwrap(), rest)
    }

    /// The words of a line, and then these items.
    fn line<'a>(words: &'a str, items: impl IntoIterator<Item = &'a [u8]>) -> Vec<&'a [u8]> {
        words.split(' ').map(str::as_bytes).chain(items).collect()
    }

    #[test]
    fn a_step_of_a_reply_has_one_large_value_at_most() {
        let (store, mut text) = (&mut store(StoreConfig::default()), Vec::new());
        run(store, &[b"HSET", b"h", b"f", &[b'v'; 100_000]]);
        let (first, rest) = run(store, &line("HMGET h", [&b"f"[..]; 2 * MANY_ITEMS]));
        assert!(rest.unwrap().write_next(&mut ReplyLines { text: &mut text, rest: None }));
        assert_eq!([first.len() / 100_000, text.len() / 100_000], [1, 1]);
    }

    #[test]
    fn the_result_for_very_many_arguments_goes_only_to_the_request_of_its_name() {
        let (store, spec) = (&mut store(StoreConfig::default()), crate::command::lookup(b"sadd").unwrap());
        let names = Vec::from_iter((0..LONG_TABLE).map(usize::to_le_bytes));
        let (all, one) = (line("SADD s", names.iter().map(|it| &it[..])), line("SADD s", vec![&b"x"[..]; LONG_TABLE]));
        let is_prepared = |store: &mut Store, id, args: &[&[u8]]| {
            store.name_request(Some(RequestName::Queued(id)));
            spec.is_prepared(args, store, 1, None)
        };
        assert_eq!(is_prepared(store, 1, &all), Some(false));
        while store.step_prepared(1) {}
        assert_eq!([is_prepared(store, 2, &one), is_prepared(store, 1, &all)], [Some(false), Some(true)]);
        assert_eq!(run(store, &all).0, format!(":{LONG_TABLE}\n"));
        assert!(!store.waits_for_prepared(store.locate(b"s")), "the result is taken");
    }

    #[test]
    fn a_write_does_not_wait_for_its_own_stale_result() {
        let (store, lrem) = (&mut store(StoreConfig::default()), line("LREM jobs 1 other", []));
        let is_prepared = |store: &mut Store| resolve(&lrem).unwrap().is_prepared(&lrem, store, 1, None);
        (0..50).for_each(|_| _ = run(store, &line("RPUSH jobs", vec![&b"job"[..]; 100])));
        for _ in 0..2 {
            run(store, &line("RPUSH jobs further", []));
            assert_eq!(is_prepared(store), Some(false));
            while store.step_prepared(1) {}
            assert_eq!(is_prepared(store), Some(true));
        }
    }

    #[test]
    fn pfadd_of_many_items_goes_in_slices_and_sets_the_same_registers() {
        let [sliced, plain] = &mut [(); 2].map(|()| store(StoreConfig::default()));
        let items = Vec::from_iter((0..8 * MANY_ITEMS).map(usize::to_le_bytes));
        // It becomes sparse, stays as it is, and becomes dense.
        for (count, reply) in [(MANY_ITEMS, ":1\n"), (MANY_ITEMS, ":0\n"), (8 * MANY_ITEMS, ":1\n")] {
            let args = line("PFADD h", items[..count].iter().map(|item| &item[..]));
            assert_eq!(resolve(&args).unwrap().is_prepared(&args, sliced, 1, None), Some(false));
            assert_eq!(run(sliced, &args).0, reply);
            args[2..].chunks(100).for_each(|some| _ = run(plain, &line("PFADD h", some.iter().copied())));
            assert_eq!(run(sliced, &line("GET h", [])).0, run(plain, &line("GET h", [])).0);
            assert!(!sliced.waits_for_prepared(sliced.locate(b"h")), "the result is taken");
        }
        run(sliced, &line("SET h text", []));
        assert!(run(sliced, &line("PFADD h", items.iter().map(|item| &item[..]))).0.starts_with("-WRONGTYPE"));
    }

    #[test]
    fn the_reply_of_a_long_pop_knows_the_memory_that_it_keeps() {
        let store = &mut store(StoreConfig::default());
        run(store, &line("RPUSH l", [&[7; 1000][..]; 2000]));
        assert!(run(store, &[b"LPOP", b"l", b"2000"]).1.unwrap().held_bytes() >= 2_000_000);
    }

    #[test]
    fn a_full_disk_refuses_many_items_that_only_replace_others() {
        let store = &mut store(StoreConfig::default());
        let names = Vec::from_iter((0..2 * MANY_ITEMS).map(usize::to_le_bytes));
        let write = |store: &mut Store, value: &[u8]| {
            run(store, &line("HSET h", names.iter().flat_map(|name| [&name[..], value]))).0
        };
        write(store, b"a long value");
        store.budget_mut().set_disk_full(true);
        store.budget_mut().set_room_for_removals(1 << 20);
        assert!(write(store, b"short").starts_with("-MISCONF"));
    }

    #[test]
    fn many_fields_get_a_deadline_when_memory_is_full_as_a_few_do() {
        let store = &mut store(StoreConfig::default());
        let names = Vec::from_iter((0..2 * MANY_ITEMS).map(usize::to_le_bytes));
        run(store, &line("HSET h", names.iter().flat_map(|name| [&name[..]; 2])));
        store.set_max_memory(store.memory_bytes() as u64 / 2);
        let words = format!("HEXPIRE h 100 FIELDS {}", names.len());
        let (reply, _) = run(store, &line(&words, names.iter().map(|name| &name[..])));
        assert!(reply.starts_with("*2048\n:1\n"), "{reply}");
        assert_eq!(run(store, &line("HTTL h FIELDS 1", [&names[2000][..]])).0, "*1\n:100\n");
    }

    /// The reply to a write is never refused once it has begun, so it must not be much larger than its key.
    #[test]
    fn a_write_does_not_answer_with_one_large_value_again_and_again() {
        let (store, value) = (&mut store(StoreConfig::default()), &vec![b'v'; 1 << 20][..]);
        run(store, &line("HSET h f", [value]));
        for count in [40, 2 * MANY_ITEMS] {
            let words = format!("HGETEX h EX 100 FIELDS {count}");
            assert!(run(store, &line(&words, vec![&b"f"[..]; count])).0.starts_with("-ERR"), "{count}");
            assert_eq!(run(store, &line("HTTL h FIELDS 1 f", [])).0, "*1\n:-1\n");
        }
        assert_eq!(run(store, &line("HGETEX h EX 100 FIELDS 2 f f", [])).0.len() >> 20, 2);
        assert_eq!(run(store, &line("HGETDEL h FIELDS 40", [&b"f"[..]; 40])).0.len() >> 20, 1);

        run(store, &line("XADD q 1 f", [value]));
        run(store, &line("XGROUP CREATE q g 0", []));
        assert_eq!(run(store, &line("XREADGROUP GROUP g c STREAMS q q > 0", [])).0.len() >> 20, 2);
        let streams = [[&b"q"[..]; 40], [&b"0"[..]; 40]].concat();
        assert!(run(store, &line("XREADGROUP GROUP g c STREAMS", streams)).0.starts_with("-ERR"));
        assert!(run(store, &line("XCLAIM q g d 0", [&b"1"[..]; 40])).0.starts_with("*18\n"));
    }
}
