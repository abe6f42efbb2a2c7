//! Runs the steps of atomic work in their order.

use gridkv_engine::command::{AtomicRole, Flags, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::budget::FREE_BYTES;
use gridkv_net::request::packed::{MalformedTransaction, Packer, Transaction};
use gridkv_net::resp::{Protocol, Writer};

use super::sources::ScriptName;
use super::work::{DeferredCommand, in_database, owned};
use super::{KeySpan, WorkHalt, WorkReach, WorkResult, script};
use crate::data::run::exec::{self, KeyReach};
use crate::data::run::whole;

/// Runs work to its end, or changes nothing.
pub(crate) fn run(mut reach: WorkReach<'_, '_>) -> Result<WorkResult, WorkHalt> {
    let (work, mut reply) = (reach.work, Vec::new());
    let steps = Transaction::read(&work.packed)?;
    let mut run = |reach: &mut WorkReach<'_, '_>| {
        let mut all = WorkSteps { reach, result: WorkResult::default() };
        match work.is_transaction {
            true => exec::run(&mut all, &work.packed, work.protocol, &mut reply)?,
            false => exec::run_steps(&mut all, steps, work.protocol, &mut reply)?,
        }
        Ok::<_, WorkHalt>(all.result)
    };
    // A script may halt the work, and so may any step on remote keys, which all share one undo.
    let is_lent = matches!(reach.span, KeySpan::Lent(_));
    let may_halt =
        |spec: &Spec, _: &[&[u8]]| spec.atomic_role() == AtomicRole::Script || is_lent && whole::writes(spec);
    let needs_undo = work.is_transaction && steps.any(may_halt);
    let mark = reach.own.runner.store.observers().event_mark();
    let mut result = if needs_undo { reach.attempt(false, run)? } else { run(&mut reach)? };
    work.author().into_iter().for_each(|author| author.sign(reach.own.runner.store, mark));
    reach.own.runner.store.keep_arrivals(reach.own.runner.now);
    if let Some(budget) = reach.own.budget().filter(|_| reply.len() > FREE_BYTES) {
        let bytes = result.counted.bytes().max(reply.len());
        budget.count(&mut result.counted, bytes);
    }
    (result.reply, result.used) = (reply, reach.used.take().unwrap_or_default());
    Ok(result)
}

struct WorkSteps<'r, 'a, 'h> {
    reach: &'r mut WorkReach<'a, 'h>,
    result: WorkResult,
}

impl KeyReach for WorkSteps<'_, '_, '_> {
    type Halt = WorkHalt;

    fn may_begin(&mut self, transaction: Transaction<'_>) -> Result<bool, WorkHalt> {
        let reach = &mut *self.reach;
        // The owners that have lent them have checked them.
        let watched = Vec::from_iter(transaction.watched().filter(|_| !matches!(reach.span, KeySpan::Lent(_))));
        watched.iter().try_for_each(|watched| reach.admit_watched(watched))?;
        let mut keyed = Packer::new(&watched);
        transaction.try_each(|spec, args| match spec.atomic_role() {
            AtomicRole::Keyed => reach.admit_keys(spec, args).map(|()| keyed.command(spec, args)),
            AtomicRole::AllShards if !matches!(reach.span, KeySpan::Lent(_)) => Err(WorkHalt::AllShards(spec.name)),
            _ => Ok(()),
        })?;
        reach.own.check_with_room(&keyed.into_bytes(), false).map_err(WorkHalt::refused)
    }

    fn guarded(
        &mut self,
        transaction: (Transaction<'_>, usize),
        steps: impl FnOnce(&mut Self) -> Result<(), WorkHalt>,
    ) -> Result<(), WorkHalt> {
        self.reach.own.begin_transaction(transaction);
        let result = steps(self);
        self.reach.own.end_transaction(result.is_ok());
        result
    }

    fn step(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let ((args, database), work) = (in_database(spec, args).ok_or(MalformedTransaction)?, self.reach.work);
        let (role, reach, start) = (spec.atomic_role(), &mut *self.reach, out.len());
        // Work that is one command is accounted by its sender.
        let watch = work.is_transaction.then(|| reach.own.runner.accounts.begin(spec, args));
        match role {
            AtomicRole::Deferred => {
                self.result.deferred.push(DeferredCommand { at: Some(start), spec, args: owned(args) });
                return Ok(());
            }
            AtomicRole::Keyed => reach.command(spec, args, protocol, out)?,
            AtomicRole::AllShards => {
                self.result.flush = spec.flags.contains(Flags::WRITE).then_some(spec).or(self.result.flush);
                reach.on_all_shards((spec, args, database), protocol, out)?;
            }
            AtomicRole::Script => {
                let names = args[1].split_at(args[1].len().min(size_of::<ScriptName>()));
                script::run(reach, (spec, args, database), names, &mut self.result, out)?;
            }
            AtomicRole::Session | AtomicRole::Apart => {
                Writer::new(protocol, out).error(&String::from(MalformedTransaction))
            }
        }
        match watch {
            Some(watch) if role == AtomicRole::Script => {
                let sent = [&[args[0], script_as_sent(reach, spec, args[1])], &args[2..]].concat();
                reach.account(spec, &sent, watch, &out[start..]);
            }
            Some(watch) => reach.account(spec, args, watch, &out[start..]),
            None => {}
        }
        // A script can give any error as its own.
        let reply = if role == AtomicRole::Script { &[][..] } else { &out[start..] };
        reach.own.after_step(spec, reply).map_err(WorkHalt::refused)?;
        match work.is_transaction && out.len() > work.allowance.bytes() && reach.own.may_undo() {
            true => Err(WorkHalt::Cramped(out.len())),
            false => Ok(()),
        }
    }
}

/// How a client has named the script or the function that packed work names like this, as far as that is known here.
fn script_as_sent<'a>(reach: &WorkReach<'a, '_>, spec: &Spec, name: &'a [u8]) -> &'a [u8] {
    match name.split_at_checked(size_of::<ScriptName>()) {
        Some((_, function @ [_, ..])) => function,
        _ if spec.name.starts_with("evalsha") => name,
        _ => reach.work.sources.iter().find(|source| source.name == name).map_or(name, |source| &source.text),
    }
}
