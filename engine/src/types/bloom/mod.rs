//! Bloom filters, with the commands and the bits of Redis.
//!
//! A filter is a header and its *layers*, which Redis calls sub-filters. A layer takes items up to its capacity, and
//! then a larger one is added. An item is there if any layer has all of its bits.
//!
//! | file | job |
//! |---|---|
//! | this one | the arguments of the commands, and the reads |
//! | `header.rs` | the sizes of layers, and their bounds |
//! | `bits.rs` | which bits an item has, and the elements that hold them |
//! | `write.rs` | plans a write on a frozen view, and then makes it |
//! | `rdb.rs` | the form in Redis's files |

mod bits;
mod header;
mod rdb;
mod rows;
#[cfg(test)]
mod tests;
mod write;

use crate::collection::CollectionKind::Bloom;
use crate::collection::{Collection, CollectionView};
use crate::command::CommandContext;
use crate::command::double::parse_double;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::{CopiedArguments, array_parts};
use crate::command::long::{self, ELEMENT_BYTES, STEP_BYTES, WorkMeter, without_pause};
use crate::command::number::parse_i64;
use crate::command::{Spec, ahead};
use crate::store::StoreError;
use bits::{FilterBits, ItemHashes};
use header::{FilterHeader, FilterTerms};
use write::FilterWrite;

pub(crate) use rows::{DESCRIPTION, ROWS};

const NOT_FOUND: CommandFailure = CommandFailure::Text("ERR not found");
const BAD_DATA: CommandFailure = CommandFailure::Text("ERR received bad data");
/// Most bytes of a reply to `BF.SCANDUMP`.
const CHUNK_BYTES: usize = 8 * STEP_BYTES;
/// A write of so few items is never computed ahead.
const FEW_ITEMS: usize = 8;

fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

/// Whether a write needs no slices.
fn is_short(args: &[&[u8]]) -> bool {
    args.len() <= 2 + FEW_ITEMS && args.iter().map(|arg| arg.len()).sum::<usize>() <= Spec::SHORT_PAYLOAD
}

fn error_rate(arg: &[u8]) -> Result<f64, CommandFailure> {
    match parse_double(arg).ok_or(CommandFailure::Text("ERR bad error rate"))? {
        rate if rate > 0.0 && rate < 1.0 => Ok(rate.min(0.25)),
        _ => Err(CommandFailure::Text("ERR error rate must be in the range (0.000000, 1.000000)")),
    }
}

fn capacity(arg: &[u8]) -> Result<u64, CommandFailure> {
    match parse_i64(arg).ok_or(CommandFailure::Text("ERR bad capacity"))? {
        capacity @ 1..=0x4000_0000 => Ok(capacity as u64),
        _ => Err(CommandFailure::Text("ERR capacity must be in the range [1, 1073741824]")),
    }
}

fn expansion(arg: &[u8]) -> Result<u32, CommandFailure> {
    match parse_i64(arg).ok_or(CommandFailure::Text("ERR bad expansion"))? {
        expansion @ 0..=32768 => Ok(expansion as u32),
        _ => Err(CommandFailure::Text("ERR expansion must be in the range [0, 32768]")),
    }
}

/// The filter under the first key, with its header.
fn filter<'a>(ctx: &'a mut CommandContext<'_>) -> Result<Option<(CollectionView<'a>, FilterHeader)>, CommandFailure> {
    let view = ctx.store.collection(ctx.args[1], Bloom, ctx.now)?;
    view.map(|view| Ok((view, FilterHeader::of(view)?))).transpose()
}

/// `BF.RESERVE key error_rate capacity [EXPANSION expansion] [NONSCALING]`
fn reserve(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (error, capacity) = (error_rate(ctx.args[2])?, capacity(ctx.args[3])?);
    let (mut terms, mut expands) = (FilterTerms { error, capacity, ..FilterTerms::DEFAULT }, false);
    let mut options = ctx.args[4..].iter();
    while let Some(option) = options.next() {
        if is(option, "nonscaling") {
            terms.scales = false;
        } else if is(option, "expansion") {
            terms.expansion = expansion(options.next().ok_or(CommandFailure::Text("ERR no expansion"))?)?;
            expands = terms.expansion > 0;
        } else {
            return Err(CommandFailure::SYNTAX);
        }
    }
    if expands && !terms.scales {
        return Err(CommandFailure::Text("ERR Nonscaling filters cannot expand"));
    } else if ctx.store.draft_of(ctx.args[1], Bloom, ctx.now)?.is_some() {
        return Err(CommandFailure::Text("ERR item exists"));
    }
    let header = FilterHeader::new(terms, ctx.store.budget().longest_value())?;
    create(ctx, &header)
}

/// Gives the first key a filter without bits, whatever it has.
fn create(ctx: &mut CommandContext<'_>, header: &FilterHeader) -> CommandResult {
    let mut draft = ctx.store.new_draft(ctx.args[1], Bloom);
    bits::begin(&mut draft.editor(), header);
    ctx.store.install(ctx.args[1], draft, 0, ctx.now)?;
    ctx.out.ok();
    Ok(())
}

/// `BF.ADD key item`, and `BF.MADD key item [item ...]`
fn add(ctx: &mut CommandContext<'_>, is_single: bool) -> CommandResult {
    FilterWrite::Add { terms: Some(FilterTerms::DEFAULT), is_single }.run(ctx, 2)
}

/// `BF.INSERT key [CAPACITY capacity] [ERROR error] [EXPANSION expansion] [NOCREATE] [NONSCALING] ITEMS item ...`
fn insert(ctx: &mut CommandContext<'_>) -> CommandResult {
    const NO_ITEMS: CommandFailure = CommandFailure::Text("ERR wrong number of arguments for 'bf.insert' command");
    let (mut terms, mut creates, mut is_sized) = (FilterTerms::DEFAULT, true, false);
    let mut rest = ctx.args[2..].iter();
    loop {
        let mut next = || rest.next().ok_or(NO_ITEMS);
        match next()? {
            option if is(option, "items") => break,
            option if is(option, "capacity") => (terms.capacity, is_sized) = (capacity(next()?)?, true),
            option if is(option, "error") => (terms.error, is_sized) = (error_rate(next()?)?, true),
            option if is(option, "expansion") => terms.expansion = expansion(next()?)?,
            option if is(option, "nocreate") => creates = false,
            option if is(option, "nonscaling") => terms.scales = false,
            _ => return Err(CommandFailure::Text("ERR Unknown argument received")),
        }
    }
    if rest.len() == 0 {
        return Err(NO_ITEMS);
    } else if is_sized && !creates {
        return Err(CommandFailure::Text("ERR NOCREATE cannot be used together with CAPACITY or ERROR"));
    }
    FilterWrite::Add { terms: creates.then_some(terms), is_single: false }.run(ctx, ctx.args.len() - rest.len())
}

/// `BF.EXISTS key item`, and `BF.MEXISTS key item [item ...]`. As in Redis, a key of another type has no items.
fn exists(ctx: &mut CommandContext<'_>, is_single: bool) -> CommandResult {
    let items = &ctx.args[2..];
    let found = match filter(ctx) {
        Err(CommandFailure::Store(StoreError::WrongType)) => None,
        found => found?,
    };
    if is_single && items[0].len() <= STEP_BYTES {
        let has = found.is_some_and(|(view, header)| {
            let hashes = without_pause(ItemHashes::of(items[0]));
            without_pause(FilterBits::new(view).has(&header, hashes, &mut WorkMeter::default()))
        });
        ctx.out.boolean(has);
        return Ok(());
    }
    let frozen: Option<(Collection, FilterHeader)> = found.map(|(view, header)| (view.freeze(), header));
    let (copy, count) = (CopiedArguments::of(items, ctx.store), items.len());
    let weight = count + items.iter().map(|item| item.len()).sum::<usize>() / ELEMENT_BYTES;
    long::compute(ctx, weight, async move {
        let (mut answers, mut meter) = (vec![false; count], WorkMeter::default());
        if let Some((frozen, header)) = frozen {
            let (bits, mut nth) = (FilterBits::new(frozen.view()), 0);
            for [item] in copy.items() {
                answers[nth] = bits.has(&header, ItemHashes::of(item).await, &mut meter).await;
                nth += 1;
            }
        }
        Ok(answer_parts(answers, None, is_single))
    })
}

/// The answers for some items, and perhaps the error for the next one, with which the reply ends.
fn answer_parts(answers: Vec<bool>, refusal: Option<&'static str>, is_single: bool) -> long::ReplyParts {
    let len = answers.len() + usize::from(refusal.is_some());
    let write = move |nth: usize, out: &mut dyn crate::reply::Reply| {
        match answers.get(nth) {
            Some(answer) => out.boolean(*answer),
            None => out.error(refusal.unwrap_or_default()),
        }
        0
    };
    if is_single { Box::new(move |out| write(0, out) > 0) } else { array_parts(len, write) }
}

/// `BF.CARD key`
fn card(ctx: &mut CommandContext<'_>) -> CommandResult {
    let items = filter(ctx)?.map_or(0, |(_, header)| header.items());
    ctx.out.integer(items as i64);
    Ok(())
}

/// `BF.INFO key [CAPACITY | SIZE | FILTERS | ITEMS | EXPANSION]`
fn info(ctx: &mut CommandContext<'_>) -> CommandResult {
    if ctx.args.len() > 3 {
        return Err(CommandFailure::Text("ERR wrong number of arguments for 'bf.info' command"));
    }
    let (_, header) = filter(ctx)?.ok_or(NOT_FOUND)?;
    // Redis counts these bytes besides the bits.
    let size = 32 + 64 * header.layers.len() + header.bytes();
    let all = [
        ("capacity", "Capacity", Some(header.layers.iter().map(|layer| layer.capacity).sum())),
        ("size", "Size", Some(size as u64)),
        ("filters", "Number of filters", Some(header.layers.len() as u64)),
        ("items", "Number of items inserted", Some(header.items())),
        ("expansion", "Expansion rate", header.scales.then_some(header.expansion.into())),
    ];
    let shown = match ctx.args.get(2) {
        None => &all[..],
        Some(asked) => std::slice::from_ref(
            all.iter()
                .find(|(word, ..)| is(asked, word))
                .ok_or(CommandFailure::Text("ERR Invalid information value"))?,
        ),
    };
    let has_names = shown.len() > 1 || ctx.out.is_resp3();
    match has_names {
        true => ctx.out.map(shown.len()),
        false => ctx.out.array(1),
    }
    for (_, name, number) in shown {
        if has_names {
            ctx.out.simple(name);
        }
        match number {
            Some(number) => ctx.out.integer(*number as i64),
            None => ctx.out.null(),
        }
    }
    Ok(())
}

/// `BF.DEBUG key`
fn debug(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (_, header) = filter(ctx)?.ok_or(NOT_FOUND)?;
    ctx.out.array(1 + header.layers.len());
    ctx.out.bulk(format!("size:{}", header.items()).as_bytes());
    for layer in &header.layers {
        let header::FilterLayer { bits, hashes, capacity, items, error, .. } = layer;
        let sizes = format!("bytes:{} bits:{bits} hashes:{hashes} hashwidth:64", layer.bytes());
        ctx.out.bulk(format!("{sizes} capacity:{capacity} size:{items} ratio:{error}").as_bytes());
    }
    Ok(())
}

/// The cursor of a chunk. It is 1 for the header, and else 1 more than the bytes of all layers up to the chunk's end.
fn cursor(arg: &[u8]) -> Result<usize, CommandFailure> {
    let cursor = parse_i64(arg).and_then(|cursor| usize::try_from(cursor).ok());
    cursor.ok_or(CommandFailure::Text("ERR Second argument must be numeric"))
}

/// `BF.SCANDUMP key iterator`
fn scan_dump(ctx: &mut CommandContext<'_>) -> CommandResult {
    let cursor = cursor(ctx.args[2])?;
    let (view, header) = filter(ctx)?.ok_or(NOT_FOUND)?;
    let (next, chunk) = match cursor.checked_sub(1).map(|done| header.place_of(done)) {
        None => (1, header.dumped()),
        Some(None) => (0, Vec::new()),
        Some(Some((layer, from))) => {
            let to = header.layers[layer].bytes().min(from + CHUNK_BYTES);
            (cursor + to - from, bits::bytes_of(view, layer, from..to))
        }
    };
    ctx.out.array(2);
    ctx.out.integer(next as i64);
    ctx.out.bulk(&chunk);
    Ok(())
}

/// `BF.LOADCHUNK key iterator data`
fn load_chunk(ctx: &mut CommandContext<'_>) -> CommandResult {
    match cursor(ctx.args[2])? {
        1 if ahead::is_dry_run(ctx) => Ok(()),
        1 => {
            // A key of another type is refused.
            ctx.store.draft_of(ctx.args[1], Bloom, ctx.now)?;
            let header = FilterHeader::of_dump(ctx.args[3]).ok_or(BAD_DATA)?;
            header.check_size(ctx.store.budget().longest_value())?;
            create(ctx, &header)
        }
        cursor => FilterWrite::Load { from: cursor.checked_sub(1 + ctx.args[3].len()).ok_or(BAD_DATA)? }.run(ctx, 3),
    }
}
