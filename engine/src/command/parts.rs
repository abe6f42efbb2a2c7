//! `DUMPPART` and `RESTOREPART`: `DUMP` and `RESTORE` in short steps, for values beyond one request or reply.
//!
//! The node keeps no state between two steps. Not here: the bytes of a part (`rdb/parts.rs`).

use super::CommandContext;
use super::dump::BAD_FORMAT;
use super::elements::{bulk_or_null, count_from};
use super::failure::{CommandFailure, CommandResult};
use crate::collection::{CollectionKind, Element};
use crate::hlc::Version;
use crate::rdb::{DumpedPart, longest_in};
use crate::store::{Growth, StoreError};

const OUT_OF_STEP: CommandFailure =
    CommandFailure::Text("ERR Invalid part: the key has changed since the part before; begin again");

/// `DUMPPART key start`
pub(super) fn dump_part(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, mut start) = (ctx.args[1], count_from(0, ctx.args[2], "ERR the start of a part is a number from 0")?);
    let (hash, stamp) = (ctx.store.locate(key), |version: Version| version.hlc.0 ^ u64::from(version.node) << 48);
    let part = match ctx.store.kind_of(hash, key, ctx.now) {
        Some(_) => ctx.store.entries_mut().raw_collection(hash, key).map(|(view, meta)| {
            DumpedPart::of_collection(view, [meta.expires_at, stamp(meta.version)], &mut start, usize::MAX)
        }),
        None => (ctx.store.peek(hash, key, ctx.now))
            .map(|it| DumpedPart::of_string(it.value, [it.expires_at, stamp(it.version)], start)),
    };
    bulk_or_null(ctx.out, part.as_deref());
    Ok(())
}

/// `RESTOREPART key REPLACE|NX bytes [bytes ...]`. The bytes together are one part of a collection.
pub(super) fn restore_part(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (key, bytes, keeps) = (ctx.args[1], ctx.args[3..].concat(), ctx.args[2].eq_ignore_ascii_case(b"nx"));
    if !keeps && !ctx.args[2].eq_ignore_ascii_case(b"replace") {
        return Err(CommandFailure::SYNTAX);
    }
    let (part, hash) = (DumpedPart::parse(&bytes).ok_or(BAD_FORMAT)?, ctx.store.locate(key));
    let (kind, elements) = part.kind.zip(part.elements()).ok_or(BAD_FORMAT)?;
    ctx.store.allows_collections()?;
    let longest = elements.iter().map(|element| longest_in(kind, *element)).max().unwrap_or(0);
    ctx.store.budget_mut().check_write(key, longest)?;
    if keeps && part.start == 0 && ctx.store.exists(hash, key, ctx.now) {
        ctx.out.null();
        return Ok(());
    }
    if part.start == 0 {
        let mut draft = ctx.store.new_draft(key, kind);
        elements.iter().for_each(|element| _ = draft.put(*element));
        ctx.store.install(key, draft, part.expires_at, ctx.now)?;
    } else if !(1..=ctx.now).contains(&part.expires_at) {
        let len = ctx.store.collection(key, kind, ctx.now)?.ok_or(OUT_OF_STEP)?.len();
        // Fields may have expired meanwhile.
        if len != part.start && kind != CollectionKind::Hash {
            return Err(OUT_OF_STEP);
        }
        // Half a collection must not pass for a whole one.
        extend(ctx, kind, &elements).inspect_err(|_| _ = ctx.store.delete(hash, key, ctx.now))?;
    }
    ctx.out.ok();
    Ok(())
}

fn extend(ctx: &mut CommandContext<'_>, kind: CollectionKind, elements: &[Element<'_>]) -> Result<(), StoreError> {
    let mut writer = ctx.store.write_collection(ctx.args[1], kind, Growth::of(&ctx.args[3..]), ctx.now)?;
    elements.iter().for_each(|element| _ = writer.put(*element));
    Ok(())
}
