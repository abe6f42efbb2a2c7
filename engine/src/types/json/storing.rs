//! Takes a write to the store: it is computed on drafts of its keys, ahead if it is long, and stored only when all of
//! it has succeeded. So a command that fails has changed nothing.
//!
//! Only the commonest writes need no draft: a small new root, and the removal of a whole document.

use std::collections::BTreeMap;

use super::argument_list;
use super::document::JsonDocument;
use super::layout::{PIECE, ROOT};
use super::meter::{JsonMeter, JsonResult};
use super::minify::minify;
use super::path::JsonPath;
use super::reply::{JsonReply, store_failure};
use super::writes::{JsonWrite, condition};
use crate::collection::CollectionKind::Json;
use crate::collection::{CollectionDraft, Element, change_head};
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::CopiedArguments;
use crate::command::long::{self, ReplyParts, ResultRoom, SHORT_WORK, without_pause};
use crate::command::{CommandContext, ahead};
use crate::hlc::Version;
use crate::store::{Growth, InstallTerms};

/// Most bytes of edits that are made a second time, in place.
const SHORT_EDITS: usize = 16 << 10;
/// Most triples of `JSON.MSET`. Its drafts are made at one moment, and stored at another. Over several cores or shards
/// each key is also lent and taken over, some microseconds each, without a pause.
const MOST_TRIPLES: usize = 500;
/// Most bytes of the pieces that it writes to several keys. They go to their cores or shards in one step.
const MOST_CHANGED: usize = 8 << 20;
const MANY_TRIPLES: CommandFailure =
    CommandFailure::Text("ERR JSON.MSET takes at most 500 triples; nothing was done: use several commands");
const EVICTED: CommandFailure =
    CommandFailure::Text("TRYAGAIN a key was evicted to make room for this command; nothing was done");

/// Whether `JSON.SET` replaces a whole document by a short one.
pub(super) fn sets_short_root(args: &[&[u8]]) -> bool {
    matches!(args, [_, _, path, text, ..] if JsonPath::is_root(path) && text.len() <= 2 * PIECE)
}

/// Whether `JSON.DEL` removes a whole document.
pub(super) fn deletes_root(args: &[&[u8]]) -> bool {
    args.len() == 2 || args.len() == 3 && JsonPath::is_root(args[2])
}

/// `JSON.SET key path value [NX|XX]`
pub(super) fn set(ctx: &mut CommandContext<'_>) -> CommandResult {
    if !sets_short_root(ctx.args) {
        return write(ctx, JsonWrite::Set);
    }
    let must_exist = condition(&ctx.args[4..])?;
    let text = without_pause(minify(ctx.args[3], &mut JsonMeter::for_reads(ResultRoom::default())))?.text;
    if text.len() > PIECE {
        return write(ctx, JsonWrite::Set);
    }
    let mut open =
        ctx.store.open_collection(ctx.args[1], Json, Growth::of(&[&text]), ctx.now).map_err(store_failure)?;
    let mut editor = open.editor();
    if must_exist == Some(editor.view().is_empty()) {
        ctx.out.null();
        return Ok(());
    } else if !editor.view().is_empty() && JsonDocument(editor.view()).short_text().is_none() {
        editor.cut(0..editor.view().len());
    }
    editor.put(Element::pair(ROOT, &text));
    editor.touch();
    ctx.out.ok();
    Ok(())
}

/// `JSON.DEL key [path]`
pub(super) fn delete(ctx: &mut CommandContext<'_>) -> CommandResult {
    if !deletes_root(ctx.args) {
        return write(ctx, JsonWrite::Delete);
    }
    let (key, hash) = (ctx.args[1], ctx.store.locate(ctx.args[1]));
    if ctx.store.kind_of(hash, key, ctx.now) != Some(Json) {
        // That is a miss or a refusal.
        ctx.store.draft_of(key, Json, ctx.now).map_err(store_failure)?;
    }
    let was_there = ctx.store.delete(hash, key, ctx.now)?;
    ctx.out.integer(was_there.into());
    Ok(())
}

/// Runs any write.
pub(super) fn write(ctx: &mut CommandContext<'_>, command: JsonWrite) -> CommandResult {
    command.check_arity(ctx.args)?;
    if command == JsonWrite::SetMany && ctx.args.len() / 3 > MOST_TRIPLES {
        return Err(MANY_TRIPLES);
    }
    // Each key, and the arguments behind it.
    let step = if command == JsonWrite::SetMany { 3 } else { ctx.args.len() - 1 };
    let (mut keys, mut numbers) = (Vec::new(), BTreeMap::new());
    let mut draft_numbers = Vec::new();
    for &key in ctx.args[1..].iter().step_by(step) {
        draft_numbers.push(*numbers.entry(key).or_insert_with(|| {
            keys.push(key);
            keys.len() - 1
        }));
    }
    let (drafts, parts) = match ahead::take_all(ctx) {
        Some(prepared) => prepared?,
        None => {
            let mut work = DraftWork::new(ctx, command, &keys)?;
            if ahead::is_dry_run(ctx) {
                let args = CopiedArguments::of(&ctx.args[1..], ctx.store);
                ahead::leave_all(ctx, async move {
                    let args = argument_list(&args, &mut work.meter).await?;
                    work.run(&args, &draft_numbers).await
                });
                return Ok(());
            }
            let args = &ctx.args[1..];
            args.iter().for_each(|arg| work.meter.allow_argument(arg.len()));
            long::at_once(ctx, work.run(args, &draft_numbers))??
        }
    };
    match <[CollectionDraft; 1]>::try_from(drafts) {
        Ok([draft]) => store_one(ctx, keys[0], draft)?,
        Err(drafts) => store_all(ctx, &keys, drafts)?,
    }
    // A reply of more than one part is left to the connection.
    long::reply_parts(ctx.out, SHORT_WORK + 1, parts);
    Ok(())
}

/// A write with the drafts of its distinct keys.
struct DraftWork {
    command: JsonWrite,
    drafts: Vec<CollectionDraft>,
    meter: JsonMeter,
}

impl DraftWork {
    fn new(ctx: &mut CommandContext<'_>, command: JsonWrite, keys: &[&[u8]]) -> JsonResult<DraftWork> {
        let mut meter = JsonMeter::for_writes(ctx.store.result_room(), ctx.store.budget().longest_value());
        meter.pieces_left = (keys.len() > 1).then_some(MOST_CHANGED);
        let mut drafts = Vec::with_capacity(keys.len());
        for key in keys {
            let found = ctx.store.draft_of(key, Json, ctx.now).map_err(store_failure)?;
            let draft = found.unwrap_or_else(|| ctx.store.new_draft(key, Json));
            meter.allow_document(draft.view());
            drafts.push(draft);
        }
        Ok(DraftWork { command, drafts, meter })
    }

    /// The arguments are equal groups, each with a key first; `draft_numbers` has the draft of each group.
    async fn run(mut self, args: &[&[u8]], draft_numbers: &[usize]) -> JsonResult<(Vec<CollectionDraft>, ReplyParts)> {
        let mut reply = JsonReply::default();
        for (args, &number) in args.chunks(args.len() / draft_numbers.len()).zip(draft_numbers) {
            // Many triples may edit one small document, and each reads and writes a piece.
            self.meter.allow_argument(PIECE / 16);
            reply = Box::pin(self.command.run(&mut self.drafts[number], &args[1..], &mut self.meter)).await?;
        }
        Ok((self.drafts, reply.into_parts(self.meter)))
    }
}

/// By how many bytes the text of a draft is longer than that of its key.
fn growth_of(ctx: &mut CommandContext<'_>, key: &[u8], draft: &CollectionDraft) -> usize {
    let (hash, is_new) = (ctx.store.locate(key), draft.base() == Version::ZERO);
    let stored = ctx.store.entries_mut().raw_collection(hash, key).filter(|_| !is_new);
    JsonDocument(draft.view()).totals().0.saturating_sub(stored.map_or(0, |(view, _)| JsonDocument(view).totals().0))
}

/// A write that makes the text no longer is accepted when memory is full.
fn store_one(ctx: &mut CommandContext<'_>, key: &[u8], draft: CollectionDraft) -> CommandResult {
    let hash = ctx.store.locate(key);
    if !draft.is_changed() {
        ctx.store.note_read_of(hash, key, ctx.now);
        return Ok(());
    }
    let grows = growth_of(ctx, key, &draft);
    let edits = draft.change().map(|change| &change[change_head(Json, Version::ZERO).len()..]);
    // The undo of an installed draft keeps the old leaves, and that of edits in place only their inverses.
    if let Some(edits) = edits.filter(|edits| edits.len() <= SHORT_EDITS && draft.base() != Version::ZERO)
        && ctx.store.has_undo(hash)
    {
        let edits = edits.to_vec();
        drop(draft);
        let growth = if grows == 0 { Growth::NONE } else { Growth::by(1, grows) };
        let mut open = ctx.store.open_collection(key, Json, growth, ctx.now)?;
        if open.editor().view().is_empty() {
            return Err(EVICTED);
        }
        open.editor().apply(&edits).expect("the draft began with these elements");
        open.editor().touch();
        return Ok(());
    }
    match grows {
        0 => ctx.store.admit_growth(hash, key, Growth::NONE, ctx.now)?,
        // The store sees no growth in a draft that has fewer elements.
        _ => ctx.store.foresee(hash, key, grows, ctx.now)?,
    }
    Ok(ctx.store.install_on(InstallTerms { is_admitted: grows == 0, ..InstallTerms::NEW }, key, draft, ctx.now)?)
}

/// A lack of memory refuses all drafts or none.
fn store_all(ctx: &mut CommandContext<'_>, keys: &[&[u8]], drafts: Vec<CollectionDraft>) -> CommandResult {
    let lengths = Vec::from_iter(drafts.iter().map(|draft| JsonDocument(draft.view()).totals().0));
    ctx.store.foresee_all(keys.iter().copied().zip(lengths.iter().copied()), ctx.now)?;
    for (key, draft) in keys.iter().zip(&drafts).filter(|(_, draft)| draft.base() != Version::ZERO) {
        if ctx.store.version(ctx.store.locate(key), key, ctx.now) != Some(draft.base()) {
            return Err(EVICTED);
        }
    }
    for (nth, (key, draft)) in keys.iter().zip(drafts).enumerate() {
        let stored = ctx.store.install_on(InstallTerms { is_admitted: true, ..InstallTerms::NEW }, key, draft, ctx.now);
        stored.map_err(if nth == 0 { CommandFailure::Store } else { CommandFailure::Partly })?;
    }
    Ok(())
}
