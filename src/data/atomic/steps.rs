//! Runs the steps of atomic work in their order.
//!
//! All that can discard a transaction is checked before its first step. Commands in a row that each need one core
//! travel together, and the cores run them at the same time: they have no key in common.

use std::collections::BTreeMap;

use gridkv_engine::command::{AtomicRole, Flags, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{FREE_BYTES, Urgency};
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::transaction::{Transaction, Watched, discarded, packed};

use super::work::{DeferredCommand, owned};
use super::{AtomicWork, KeySpan, WorkHalt, WorkPart, WorkReach, WorkResult, WorkStep, script};
use crate::data::transaction::is_unchanged;
use crate::data::work::{self, TOO_MUCH_WORK};

const MALFORMED: &str = "ERR another node has sent a malformed transaction";
const TOO_LATE: &str = "ERR this transaction has kept other clients waiting for longer than script-time-limit; this \
    command has not run: send it without MULTI";

type CommandLine<'a> = (&'static Spec, &'a [&'a [u8]]);

/// What a core is asked before a transaction begins.
#[derive(Default)]
struct CoreCheck<'a> {
    watched: Vec<Watched>,
    takes_memory: bool,
    /// Those that it runs alone.
    commands: Vec<CommandLine<'a>>,
}

/// Runs work to its end, or changes nothing.
pub(crate) fn run(work: &AtomicWork, mut reach: WorkReach<'_, '_>) -> Result<WorkResult, WorkHalt> {
    let (watched, steps) = WorkStep::all_of(&work.packed).ok_or_else(|| WorkHalt::Error(MALFORMED.into()))?;
    let mut result = WorkResult::default();
    if work.is_transaction {
        if !may_begin(&mut reach, watched, &steps)? {
            Writer::new(work.protocol, &mut result.reply).null_array();
            return Ok(result);
        }
        Writer::new(work.protocol, &mut result.reply).array(steps.len());
    }
    let is_script = |step: &_| matches!(step, WorkStep::Command(spec, ..) if spec.atomic_role() == AtomicRole::Script);
    reach.own.counts_lent = work.is_transaction || steps.iter().any(is_script);
    // A script may halt the work. Held cores keep no undo for that: it would limit what the other commands may replace.
    match work.is_transaction && !matches!(reach.span, KeySpan::Node(_)) && steps.iter().any(is_script) {
        true => reach.attempt(false, |reach| run_steps(work, reach, &steps, &mut result))?,
        false => run_steps(work, &mut reach, &steps, &mut result)?,
    }
    if let Some(budget) = reach.own.budget.filter(|_| result.reply.len() > FREE_BYTES) {
        let bytes = result.counted.bytes().max(result.reply.len());
        budget.count(&mut result.counted, bytes);
    }
    Ok(result)
}

/// Holds the cores of a transaction. False if a watched key has changed.
fn may_begin(reach: &mut WorkReach<'_, '_>, watched: Vec<Watched>, steps: &[WorkStep<'_>]) -> Result<bool, WorkHalt> {
    let mut checks = BTreeMap::<usize, CoreCheck<'_>>::new();
    for key in watched {
        checks.entry(reach.owner(&key.key)?).or_default().watched.push(key);
    }
    for step in steps {
        let WorkStep::Command(spec, args, _) = step else { continue };
        match spec.atomic_role() {
            AtomicRole::Keyed => {
                for at in spec.keys(args) {
                    checks.entry(reach.owner(args[at])?).or_default().takes_memory |=
                        spec.flags.contains(Flags::DENYOOM);
                }
                if let Some(core) = reach.sole_owner(spec, args)? {
                    checks.entry(core).or_default().commands.push((spec, args));
                }
            }
            AtomicRole::AllShards if !matches!(reach.span, KeySpan::Node(_)) => {
                return Err(WorkHalt::AllShards(spec.name));
            }
            _ => {}
        }
    }
    let states: Vec<Watched> = checks.values().flat_map(|check| check.watched.clone()).collect();
    let inputs = checks.into_iter().map(|(core, it)| (core, (it.watched, it.takes_memory, packed(&it.commands))));
    let answers = reach.on_each(inputs, |part, (watched, takes_memory, commands)| {
        let version = |Watched { key, .. }| {
            let hash = part.touch(&key);
            part.runner.store.version(hash, &key, part.runner.now)
        };
        (watched.into_iter().map(version).collect::<Vec<_>>(), part.refusal(takes_memory, &commands))
    })?;
    let past = if let KeySpan::Shard(_, past) = reach.span { Some(past) } else { None };
    let versions = answers.iter().flat_map(|(versions, _)| versions);
    if !states.iter().zip(versions).all(|(watched, version)| is_unchanged(past, &watched.key, watched.state, *version))
    {
        return Ok(false);
    }
    answers.into_iter().find_map(|(_, refusal)| refusal).map_or(Ok(true), |why| Err(WorkHalt::Error(discarded(&why))))
}

fn run_steps(
    work: &AtomicWork,
    reach: &mut WorkReach<'_, '_>,
    steps: &[WorkStep<'_>],
    result: &mut WorkResult,
) -> Result<(), WorkHalt> {
    let mut row = Vec::new();
    for step in steps {
        if let WorkStep::Command(spec, args, _) = step
            && spec.first_key != 0
            && let Some(core) = reach.sole_owner(spec, args)?
        {
            row.push((core, (*spec, &args[..])));
            continue;
        }
        run_row(reach, &std::mem::take(&mut row), work.protocol, &mut result.reply)?;
        match step {
            WorkStep::Reply(reply) => result.reply.extend_from_slice(reply),
            WorkStep::Command(spec, args, database) => match spec.atomic_role() {
                AtomicRole::Deferred => {
                    result.deferred.push(DeferredCommand { at: Some(result.reply.len()), spec, args: owned(args) });
                }
                _ if work.is_transaction && reach.began.elapsed() > reach.settings.time => result.put_error(TOO_LATE),
                AtomicRole::Keyed => reach.command(spec, args, work.protocol, &mut result.reply)?,
                AtomicRole::AllShards => {
                    reach.on_all_shards((spec, args, *database), work.protocol, &mut result.reply)?
                }
                AtomicRole::Script => script::run(work, reach, (spec, args, *database), result)?,
                AtomicRole::Session | AtomicRole::Apart => result.put_error(MALFORMED),
            },
        }
    }
    run_row(reach, &row, work.protocol, &mut result.reply)
}

/// Runs commands, each on its core, and appends their replies.
fn run_row(
    reach: &mut WorkReach<'_, '_>,
    row: &[(usize, CommandLine<'_>)],
    protocol: Protocol,
    out: &mut Vec<u8>,
) -> Result<(), WorkHalt> {
    row.iter().for_each(|(core, (spec, _))| reach.note_use(*core, spec));
    if row.iter().all(|(core, _)| *core == reach.here()) {
        row.iter().for_each(|(_, (spec, args))| _ = reach.own.command(spec, args, protocol, out));
        return Ok(());
    }
    let mut by_core = BTreeMap::<usize, Vec<CommandLine<'_>>>::new();
    row.iter().for_each(|(core, line)| by_core.entry(*core).or_default().push(*line));
    let replies = reach.on_each(by_core.iter().map(|(core, lines)| (*core, packed(lines))), move |part, lines| {
        let (mut bytes, mut places) = (Vec::new(), Vec::new());
        for step in WorkStep::all_of(&lines).expect("the holder has packed them").1 {
            let (WorkStep::Command(spec, args, _), start) = (step, bytes.len()) else { continue };
            part.command(spec, &args, protocol, &mut bytes);
            places.push(start..bytes.len());
        }
        (bytes, places.into_iter())
    })?;
    let mut replies: BTreeMap<_, _> = by_core.into_keys().zip(replies).collect();
    for (core, _) in row {
        let (bytes, places) = replies.get_mut(core).expect("each core has answered");
        out.extend_from_slice(&bytes[places.next().expect("each command has a reply")]);
    }
    Ok(())
}

impl WorkPart<'_> {
    /// Why this core will not run its packed commands, if so.
    fn refusal(&mut self, takes_memory: bool, commands: &[u8]) -> Option<String> {
        if let Some(why) = self.full.as_ref().filter(|_| takes_memory) {
            return Some(why.to_string());
        }
        let (budget, mut transaction) = (self.budget?, Transaction::new(commands));
        let (store, now) = (&mut *self.runner.store, self.runner.now);
        let need = crate::data::room::of_transaction(store, now, commands);
        if need.bytes > FREE_BYTES && !budget.has_room(&Default::default(), need, Urgency::Next) {
            return Some(budget.refusal(&Default::default(), need));
        }
        let is_too_much = transaction.watched(|_, _, _| true).and_then(|_| work::is_too_much(store, now, transaction));
        (is_too_much == Ok(true)).then(|| TOO_MUCH_WORK.to_owned())
    }
}
