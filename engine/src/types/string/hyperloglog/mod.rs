//! HyperLogLog commands. They work on strings, and write only the parts that change, so logs and replicas get patches.
//!
//! PFCOUNT never stores its result in the header: it stays a read, which any replica may answer.

mod estimate;
mod format;
#[cfg(test)]
mod tests;

use std::task::Poll;

use crate::Millis;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::CopiedArguments;
use crate::command::{CommandContext, ahead, one_line};
use crate::reply::Reply;
use crate::store::{Store, StoreError};
use crate::work::{MANY_ITEMS, WorkMeter, advance};
use estimate::{count, observe};
use format::{DenseRegister, EMPTY, HllRegisters, REGISTERS};

/// The checked bytes under a key.
fn read<'s>(store: &'s mut Store, key: &[u8], now: Millis) -> Result<Option<&'s [u8]>, CommandFailure> {
    let hash = store.locate(key);
    if store.kind_of(hash, key, now).is_some() {
        return Err(StoreError::WrongType.into());
    }
    store.get(hash, key, now).map(|entry| format::check(entry.value)).transpose()
}

/// Replaces the value of a key, in one write, and keeps its expiry.
fn write(ctx: &mut CommandContext<'_>, key: &[u8], new: &[u8]) -> Result<(), StoreError> {
    let hash = ctx.store.locate(key);
    let (old, expires_at) = ctx.store.peek(hash, key, ctx.now).map_or((&[][..], 0), |old| (old.value, old.expires_at));
    if new.len() < old.len() {
        return ctx.store.set(hash, key, new, expires_at, ctx.now).map(drop);
    }
    let parts = (0..new.len()).step_by(16).map(|at| at..new.len().min(at + 16));
    let mut changed = Vec::from_iter(parts.filter(|part| old.get(part.clone()) != new.get(part.clone())));
    // A sparse one with only some of its patches would be malformed.
    changed.dedup_by(|next, part| (old.is_empty() || !format::is_dense(old)).then(|| part.end = next.end).is_some());
    // A merge that raises no register is a write, too.
    changed.extend(changed.is_empty().then_some(0..1));
    ctx.store.edit_parts((hash, key), changed, ctx.now, |part, bytes| bytes.copy_from_slice(&new[part]))
}

/// `PFADD key [item …]`
pub(super) fn pfadd(ctx: &mut CommandContext<'_>) -> CommandResult {
    add(ctx).map(|is_changed| ctx.out.integer(is_changed.into()))
}

/// Ends a dry run with the steps towards the new value, and the real one with that. `None` if there is none.
#[cold]
fn add_many(ctx: &mut CommandContext<'_>) -> Result<Option<bool>, CommandFailure> {
    let (key, computed) = (ctx.args[1], ahead::take_string(ctx));
    if computed.is_none() && !ahead::is_dry_run(ctx) {
        return Ok(None);
    }
    let old = read(ctx.store, key, ctx.now)?;
    if let Some((new, _room)) = computed {
        let is_changed = old != Some(&new);
        if is_changed {
            write(ctx, key, &new)?;
        }
        return Ok(Some(is_changed));
    }
    let (mut new, copy) = (old.unwrap_or(EMPTY).to_vec(), CopiedArguments::of(&ctx.args[2..], ctx.store));
    let mut work = Box::pin(async move {
        let mut meter = WorkMeter::default();
        for [item] in copy.items() {
            format::raise(&mut new, observe(item)).ok()?;
            meter.tick().await;
        }
        Some(new)
    });
    ahead::leave_string(ctx, key, EMPTY.len(), move |_| advance(work.as_mut(), 1).map_or(Poll::Pending, Poll::Ready));
    Ok(Some(false))
}

fn add(ctx: &mut CommandContext<'_>) -> Result<bool, CommandFailure> {
    if ctx.args.len() > MANY_ITEMS
        && let Some(is_changed) = add_many(ctx)?
    {
        return Ok(is_changed);
    }
    let (key, observed) = (ctx.args[1], ctx.args[2..].iter().map(|item| observe(item)));
    let old = read(ctx.store, key, ctx.now)?;
    // Most additions to a dense one change no register, or one. They need no copy.
    if let Some(old) = old.filter(|old| format::is_dense(old)) {
        let registers = observed.clone().map(|(index, value)| (DenseRegister::new(index), value));
        let mut raised = registers.filter(|(register, value)| register.get(old) < *value);
        let Some((register, value)) = raised.next() else { return Ok(false) };
        if raised.next().is_none() && format::cached_count(old).is_none() {
            let hash = ctx.store.locate(key);
            ctx.store.edit(hash, key, register.bytes(), ctx.now, &mut |bytes| register.set(bytes, value))?;
            return Ok(true);
        }
    }
    let (mut new, mut is_changed) = (old.unwrap_or(EMPTY).to_vec(), old.is_none());
    for register in observed {
        is_changed |= format::raise(&mut new, register)?;
    }
    if is_changed {
        write(ctx, key, &new)?;
    }
    Ok(is_changed)
}

/// The union of all keys of a command, and whether all are sparse.
fn union(ctx: &mut CommandContext<'_>) -> Result<(HllRegisters, bool), CommandFailure> {
    let (mut registers, mut are_sparse, mut seen) = ([0; REGISTERS], true, std::collections::BTreeSet::new());
    for key in ctx.args[1..].iter().filter(|key| seen.insert(**key)) {
        if let Some(hll) = read(ctx.store, key, ctx.now)? {
            format::merge(hll, &mut registers)?;
            are_sparse &= !format::is_dense(hll);
        }
    }
    Ok((registers, are_sparse))
}

/// `PFCOUNT key …`
pub(super) fn pfcount(ctx: &mut CommandContext<'_>) -> CommandResult {
    union(ctx).map(|(registers, _)| ctx.out.integer(count(&registers)))
}

/// `PFMERGE target [source …]`
pub(super) fn pfmerge(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (registers, are_sparse) = union(ctx)?;
    write(ctx, ctx.args[1], &format::encode(&registers, are_sparse))?;
    ctx.out.ok();
    Ok(())
}

/// `PFDEBUG GETREG | DECODE | ENCODING | TODENSE key`
pub(super) fn pfdebug(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (name, key) = (one_line(&ctx.args[1][..ctx.args[1].len().min(128)]), ctx.args[2]);
    let hll = read(ctx.store, key, ctx.now)?.ok_or(CommandFailure::Text("ERR The specified key does not exist"))?;
    let is_sparse = !format::is_dense(hll);
    match &*name.to_ascii_lowercase() {
        "encoding" => ctx.out.simple(if is_sparse { "sparse" } else { "dense" }),
        "decode" if is_sparse => {
            let runs = format::runs(hll).map(|run| match (run.value, run.bytes.len(), run.registers.len()) {
                (0, 1, len) => format!("z:{len}"),
                (0, _, len) => format!("Z:{len}"),
                (value, _, len) => format!("v:{value},{len}"),
            });
            ctx.out.bulk(runs.collect::<Vec<_>>().join(" ").as_bytes());
        }
        "decode" => return Err(CommandFailure::Text("ERR HLL encoding is not sparse")),
        name @ ("getreg" | "todense") => {
            let registers = format::decode(hll)?;
            if is_sparse {
                write(ctx, key, &format::encode(&registers, false))?;
            }
            if name == "todense" {
                ctx.out.integer(is_sparse.into());
            } else {
                ctx.out.array(REGISTERS);
                registers.iter().for_each(|value| ctx.out.integer((*value).into()));
            }
        }
        _ => return Err(CommandFailure::Message(format!("ERR Unknown PFDEBUG subcommand '{name}'"))),
    }
    Ok(())
}

/// Answers `PFSELFTEST`: both encodings must keep their registers, and estimate within 5 %.
pub fn test_hyperloglog(out: &mut dyn Reply) {
    let passes = |is_sparse, items: i64| {
        let mut registers = [0; REGISTERS];
        let mut hll = format::encode(&registers, is_sparse);
        let are_raised = (0..items).map(|item| observe(&item.to_le_bytes())).all(|(index, value)| {
            let was_lower = registers[index] < value;
            registers[index] = registers[index].max(value);
            format::raise(&mut hll, (index, value)) == Ok(was_lower)
        });
        are_raised && format::decode(&hll) == Ok(registers) && (count(&registers) - items).abs() <= items / 20
    };
    if passes(true, 300) && passes(false, 30_000) { out.ok() } else { out.error("TESTFAILED wrong registers or count") }
}
