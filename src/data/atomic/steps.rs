//! Runs the steps of atomic work in their order, each on the store that has its keys.
//!
//! Commands in a row that each need one core travel together, and the cores run them at the same time: they have no key
//! in common.

use std::collections::BTreeMap;

use gridkv_engine::command::{AtomicRole, Flags, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{FREE_BYTES, Urgency};
use gridkv_net::request::packed::{MalformedTransaction, Packer, Transaction, discarded};
use gridkv_net::resp::{Protocol, Writer};

use super::sources::ScriptName;
use super::work::{DeferredCommand, in_database, owned};
use super::{KeySpan, WorkHalt, WorkPart, WorkReach, WorkResult, script};
use crate::data::room;
use crate::data::run::exec::{self, KeyReach};

const TOO_LATE: &str = "ERR this transaction has kept other clients waiting for longer than script-time-limit; this \
    command has not run: send it without MULTI";

/// Runs work to its end, or changes nothing.
pub(crate) fn run(mut reach: WorkReach<'_, '_>) -> Result<WorkResult, WorkHalt> {
    let (work, mut reply) = (reach.work, Vec::new());
    let steps = Transaction::read(&work.packed)?;
    let mut run = |reach: &mut WorkReach<'_, '_>| {
        let mut all = WorkSteps { reach, result: WorkResult::default(), row: Vec::new(), packed: BTreeMap::new() };
        match work.is_transaction {
            true => exec::run(&mut all, &work.packed, work.protocol, &mut reply)?,
            false => exec::run_steps(&mut all, steps, work.protocol, &mut reply)?,
        }
        Ok::<_, WorkHalt>(all.result)
    };
    // A script may halt the work. Held cores keep no undo for that: it would limit what the other commands may replace.
    let is_script = |spec: &Spec, _: &[&[u8]]| spec.atomic_role() == AtomicRole::Script;
    let needs_undo = work.is_transaction && !matches!(reach.span, KeySpan::Node(_)) && steps.any(is_script);
    let mut result = if needs_undo { reach.attempt(false, run)? } else { run(&mut reach)? };
    if let Some(budget) = reach.own.budget().filter(|_| reply.len() > FREE_BYTES) {
        let bytes = result.counted.bytes().max(reply.len());
        budget.count(&mut result.counted, bytes);
    }
    result.reply = reply;
    Ok(result)
}

struct WorkSteps<'r, 'a, 'h> {
    reach: &'r mut WorkReach<'a, 'h>,
    result: WorkResult,
    /// The core of each command that has not run yet; and those commands, by their cores.
    row: Vec<usize>,
    packed: BTreeMap<usize, Packer>,
}

impl KeyReach for WorkSteps<'_, '_, '_> {
    type Halt = WorkHalt;

    /// Each core checks its own watched keys, and the commands that it runs alone.
    fn may_begin(&mut self, transaction: Transaction<'_>) -> Result<bool, WorkHalt> {
        let (reach, mut watched) = (&mut *self.reach, BTreeMap::<usize, Vec<_>>::new());
        // The shards that have lent them have checked them.
        let are_checked = matches!(reach.span, KeySpan::Lent(_));
        for key in transaction.watched().filter(|_| !are_checked) {
            watched.entry(reach.owner(key.key)?).or_default().push(key);
        }
        let mut shares: BTreeMap<_, _> =
            watched.iter().map(|(core, keys)| (*core, (Packer::new(keys), false))).collect();
        transaction.try_each(|spec, args| {
            match spec.atomic_role() {
                AtomicRole::Keyed => {
                    for at in spec.keys(args) {
                        shares.entry(reach.owner(args[at])?).or_default().1 |= spec.flags.contains(Flags::DENYOOM);
                    }
                    if let Some(core) = reach.sole_owner(spec, args)? {
                        shares.entry(core).or_default().0.command(spec, args);
                    }
                }
                AtomicRole::AllShards if !matches!(reach.span, KeySpan::Node(_) | KeySpan::Lent(_)) => {
                    return Err(WorkHalt::AllShards(spec.name));
                }
                _ => {}
            }
            Ok(())
        })?;
        let answers = reach.on_each(shares, |part, (share, takes_memory)| part.check_share(share, takes_memory))?;
        if answers.contains(&Ok(false)) {
            return Ok(false);
        }
        answers.into_iter().find(Result::is_err).unwrap_or(Ok(true)).map_err(WorkHalt::Error)
    }

    fn step(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        out: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let ((args, database), work) = (in_database(spec, args).ok_or(MalformedTransaction)?, self.reach.work);
        let role = spec.atomic_role();
        let core =
            if role == AtomicRole::Keyed && work.is_transaction { self.reach.sole_owner(spec, args)? } else { None };
        if let Some(core) = core.filter(|core| *core != self.reach.here() || !self.row.is_empty()) {
            self.reach.note_use(core, spec);
            self.row.push(core);
            self.packed.entry(core).or_default().command(spec, args);
            return Ok(());
        }
        self.catch_up(protocol, out)?;
        let (reach, start) = (&mut *self.reach, out.len());
        // Work that is one command is accounted by its sender.
        let watch = work.is_transaction.then(|| reach.own.runner.accounts.begin(spec, args));
        match role {
            AtomicRole::Deferred => {
                self.result.deferred.push(DeferredCommand { at: Some(start), spec, args: owned(args) });
                return Ok(());
            }
            _ if work.is_transaction && core.is_none() && reach.began.elapsed() > reach.settings.time => {
                Writer::new(protocol, out).error(TOO_LATE);
            }
            AtomicRole::Keyed => reach.command(spec, args, protocol, out)?,
            AtomicRole::AllShards => {
                self.result.flush = spec.flags.contains(Flags::WRITE).then_some(spec).or(self.result.flush);
                reach.on_all_shards((spec, args, database), protocol, out)?;
            }
            AtomicRole::Script => script::run(reach, (spec, args, database), &mut self.result, out)?,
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
        Ok(())
    }

    fn catch_up(&mut self, protocol: Protocol, out: &mut Vec<u8>) -> Result<(), WorkHalt> {
        if self.row.is_empty() {
            return Ok(());
        }
        let (packed, are_new) = (std::mem::take(&mut self.packed), self.reach.are_new(self.row.len()));
        let cores: Vec<usize> = packed.keys().copied().collect();
        let replies = self.reach.on_each(packed, move |part, commands| {
            let (mut bytes, mut places) = (Vec::new(), Vec::new());
            Transaction::each_command(&commands.into_bytes(), |spec, args| {
                let start = bytes.len();
                match are_new {
                    true => part.accounted_command(spec, args, protocol, &mut bytes),
                    false => _ = part.command(spec, args, protocol, &mut bytes),
                }
                places.push(start..bytes.len());
            });
            (bytes, places.into_iter())
        })?;
        let mut replies: BTreeMap<_, _> = cores.into_iter().zip(replies).collect();
        for core in self.row.drain(..) {
            let (bytes, places) = replies.get_mut(&core).expect("each core has answered");
            out.extend_from_slice(&bytes[places.next().expect("each command has a reply")]);
        }
        Ok(())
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

impl WorkPart<'_> {
    /// As [`WorkPart::check`]. No memory was granted for the replies, so this also asks whether there is room.
    fn check_share(&mut self, share: Packer, takes_memory: bool) -> Result<bool, String> {
        let share = share.into_bytes();
        let may_begin = self.check(Transaction::read(&share)?, takes_memory)?;
        let Some(budget) = self.budget().filter(|_| may_begin) else { return Ok(may_begin) };
        let need = room::of_transaction(self.runner.store, self.runner.now, &share);
        match need.bytes <= FREE_BYTES || budget.has_room(&Default::default(), need, Urgency::Next) {
            true => Ok(true),
            false => Err(discarded(&budget.refusal(&Default::default(), need))),
        }
    }
}
