//! Writes that change the bits of a filter. Each is first *planned* on a frozen view, and then made.
//!
//! A plan knows what the write adds to memory, so a refused write has changed nothing. It also edits each page once,
//! so no write logs more than the filter has.

use super::bits::{ChangedPages, FilterBits, ItemHashes, STORED_PAGE_BYTES};
use super::header::{FilterHeader, FilterTerms, HEADER};
use super::{NOT_FOUND, answer_parts};
use crate::collection::CollectionKind::Bloom;
use crate::collection::{Collection, CollectionEditor, CollectionView};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::CopiedArguments;
use crate::command::long::{self, ReplyParts, ResultRoom, WorkMeter, without_pause};
use crate::command::{CommandContext, ahead};
use crate::store::Growth;

/// The most that an edit copies of a frozen filter.
const LEAF_BYTES: usize = 4096;

/// What a command does with its last arguments.
#[derive(Clone, Copy, Debug)]
pub(super) enum FilterWrite {
    /// It adds them as items. With `terms` it makes a filter if there is none.
    Add { terms: Option<FilterTerms>, is_single: bool },
    /// It writes the one argument at this byte of all layers.
    Load { from: usize },
}

/// What a write has room for.
struct FilterRoom {
    /// The size beyond which a filter gets no layer.
    most_bytes: usize,
    result: ResultRoom,
    /// The bytes of the leaves that the edits may have to copy.
    shared: usize,
}

impl FilterRoom {
    fn hold(&mut self, pages: usize) -> Result<(), CommandFailure> {
        // The copies, the elements, and their edits.
        Ok(self.result.hold(3 * pages * STORED_PAGE_BYTES + self.shared.min(pages * LEAF_BYTES))?)
    }
}

/// The edits of a write.
struct FilterPlan {
    header: FilterHeader,
    pages: ChangedPages,
}

impl FilterPlan {
    fn growth(&self) -> Growth {
        match self.pages.len() {
            0 => Growth::NONE,
            // The header may get a layer.
            _ => Growth::by(self.pages.new + 1, (self.pages.new + 1) * STORED_PAGE_BYTES),
        }
    }

    async fn make(self, editor: &mut CollectionEditor<'_>) {
        editor.revise(HEADER, &self.header.stored());
        self.pages.store(editor, &self.header).await;
    }
}

impl FilterWrite {
    /// Runs it on the first key, with the arguments from this place on.
    pub(super) fn run(self, ctx: &mut CommandContext<'_>, first: usize) -> CommandResult {
        let (key, args) = (ctx.args[1], &ctx.args[first..]);
        let mut room =
            FilterRoom { most_bytes: ctx.store.budget().longest_value(), result: ctx.store.result_room(), shared: 0 };
        if ahead::is_dry_run(ctx) {
            let known = ctx.store.draft_of(key, Bloom, ctx.now)?;
            let mut draft = known.unwrap_or_else(|| ctx.store.new_draft(key, Bloom));
            let copy = CopiedArguments::of(args, ctx.store);
            room.shared = draft.view().memory_bytes();
            ahead::leave(ctx, async move {
                let (plan, reply) = self.plan(draft.view(), copy.items(), &mut room).await?;
                plan.make(&mut draft.editor()).await;
                Ok((draft, long::keeping(room.result, reply)))
            });
            return Ok(());
        } else if let Some(result) = ahead::take(ctx) {
            return long::store_and_reply(ctx, args.len(), (key, 0), result?);
        }
        // What is due is removed now, and not between the plan and its edits.
        ctx.store.admit_growth(ctx.store.locate(key), key, Growth::NONE, ctx.now)?;
        let known = ctx.store.draft_of(key, Bloom, ctx.now)?;
        let frozen = known.map_or_else(|| Collection::new(Bloom, 0), |draft| draft.into_collection());
        let planning = self.plan(frozen.view(), args.as_chunks().0.iter().copied(), &mut room);
        let (plan, reply) = long::at_once(ctx, planning)??;
        // Otherwise each edit would copy its leaf.
        let planned_on = { frozen }.view().len();
        let mut open = ctx.store.open_collection(key, Bloom, plan.growth(), ctx.now)?;
        if open.editor().view().len() != planned_on {
            return Err(CommandFailure::Text("TRYAGAIN the key was evicted while this command ran; nothing was done"));
        }
        without_pause(plan.make(&mut open.editor()));
        drop(open);
        long::reply_parts(ctx.out, args.len(), reply);
        Ok(())
    }

    /// The view is empty if the key has no filter.
    async fn plan<'a>(
        self,
        view: CollectionView<'_>,
        mut args: impl Iterator<Item = [&'a [u8]; 1]>,
        room: &mut FilterRoom,
    ) -> Result<(FilterPlan, ReplyParts), CommandFailure> {
        let mut header = match self {
            _ if !view.is_empty() => FilterHeader::of(view)?,
            FilterWrite::Add { terms: Some(terms), .. } => FilterHeader::new(terms, room.most_bytes)?,
            _ => return Err(NOT_FOUND),
        };
        let mut bits = FilterBits::new(view);
        let reply = match self {
            FilterWrite::Add { is_single, .. } => {
                let (answers, refusal) = add_items(&mut header, &mut bits, args, room).await?;
                answer_parts(answers, refusal, is_single)
            }
            FilterWrite::Load { from } => {
                let [chunk] = args.next().expect("the command has its chunk");
                load_chunk(&header, &mut bits, (from, chunk), room).await?;
                long::ok()
            }
        };
        Ok((FilterPlan { header, pages: bits.changed }, reply))
    }
}

/// Returns whether each item is new. As in Redis, it ends with the error of the first one that has no room.
async fn add_items<'a>(
    header: &mut FilterHeader,
    bits: &mut FilterBits<'_>,
    items: impl Iterator<Item = [&'a [u8]; 1]>,
    room: &mut FilterRoom,
) -> Result<(Vec<bool>, Option<&'static str>), CommandFailure> {
    let (mut answers, mut meter) = (Vec::new(), WorkMeter::default());
    for [item] in items {
        let item = ItemHashes::of(item).await;
        let is_new = !bits.has(header, item, &mut meter).await;
        if is_new {
            match header.count_item(room.most_bytes) {
                Ok(number) => bits.set(number, &header.layers[number], item, &mut meter).await,
                Err(refusal) => return Ok((answers, Some(refusal))),
            }
            room.hold(bits.changed.len())?;
        }
        answers.push(is_new);
    }
    Ok((answers, None))
}

async fn load_chunk(
    header: &FilterHeader,
    bits: &mut FilterBits<'_>,
    (from, chunk): (usize, &[u8]),
    room: &mut FilterRoom,
) -> Result<(), CommandFailure> {
    let (layer, from) = header.place_of(from).ok_or(CommandFailure::Text("ERR invalid offset - no link found"))?;
    if from + chunk.len() > header.layers[layer].bytes() {
        return Err(CommandFailure::Text("ERR invalid chunk - Too big for current filter"));
    }
    let (mut done, mut meter) = (0, WorkMeter::default());
    while done < chunk.len() {
        bits.make_room().await;
        done += bits.overwrite(layer, from + done, &chunk[done..]);
        room.hold(bits.changed.len())?;
        meter.tick().await;
    }
    Ok(())
}
