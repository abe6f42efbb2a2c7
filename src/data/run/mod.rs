//! The only place that runs requests on this core's shards, whether they come from a session, a sibling, a foreign
//! thread, code on the core, a script, or another node.
//!
//! A panic discards the partial reply and answers with an error. It affects no other request.
//!
//! | file | decides |
//! |---|---|
//! | this one | how one command runs |
//! | `short` | the same for plain GET, SET and DEL |
//! | `exec` | how the steps of a transaction run, on one core or on several |
//! | `part` | what one store does for a transaction or a script |
//! | `whole` | which transactions can be undone if they meet a limit |
//! | `account` | what is counted and logged when a command has ended |
//!
//! Not here: frames ([`crate::data::serve`]), and what a command does (the engine).

pub(crate) mod account;
pub(crate) mod exec;
mod part;
mod short;
pub(crate) mod whole;

use gridkv_cluster::log::ShardHistory;
use gridkv_engine::Millis;
use gridkv_engine::command::{CommandContext, CommandId, Flags, Route, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Version;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::Store;
use gridkv_engine::together::layout::GroupLayout;
use gridkv_net::frame::{HAS_REST, OF_PRIMARY};
use gridkv_net::request::Request;
use gridkv_net::request::packed::{WatchedState, version_bytes};
use gridkv_net::resp::Protocol;

pub(crate) use account::{CallSender, CoreAccounts};
pub(crate) use part::{WorkPart, is_unchanged};
pub(crate) use short::{ShortRunner, inject_fault};

use crate::data::cold;
use crate::data::flush::{Flushes, NO_FLUSH, empties};
use crate::data::moved::STILL_MOVING;
use crate::data::replies::ReplySink;
use crate::data::terms::ReplyTerms;
use crate::metrics::Watch;
use short::guarded;

/// In the place of the losses of [`WatchedState::AbsentAt`]: its index is a time of the store's clock.
const WITHOUT_LOG: u16 = u16::MAX;

/// The state of an absent key that a client of a node without replicas begins to watch.
pub(crate) fn watch_absent(store: &mut Store, hash: KeyHash, key: &[u8]) -> WatchedState {
    WatchedState::AbsentAt { index: store.watch_absent(hash, key).0, losses: WITHOUT_LOG }
}

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Way {
    /// This core runs it, as a function call.
    Here,
    /// Over the lane to the sibling that owns its key.
    Lane,
    /// This core owns the key and other nodes hold copies: the core's part in the cluster coordinates the request.
    Replicas,
}

/// The parts of a core that running a request needs.
pub(crate) struct Runner<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) role: StoreRole<'a>,
    pub(crate) now: Millis,
    pub(crate) sender: CallSender<'a>,
    pub(crate) accounts: CoreAccounts<'a>,
}

/// What a store is to the request that runs on it.
#[derive(Clone, Copy)]
pub(crate) enum StoreRole<'a> {
    /// The core's own shards, with whether no other node holds copies.
    Own { flushes: &'a Flushes, solo: bool },
    /// The same, for a request that the replicated log has ordered.
    Logged(&'a ShardPast<'a>),
    /// Copies of the entries that the request needs; or the core's own, for a read that leaves no rest behind.
    Scratch,
    /// The same for work over several shards or cores, whose changes go back to them.
    Lent,
}

/// What a request knows of the replicated log of its shard.
pub(crate) struct ShardPast<'a> {
    pub(crate) history: &'a dyn ShardHistory,
    /// How often the shard has lost its data. After a loss, other records may get the indexes of committed ones.
    pub(crate) losses: u32,
    /// The epoch in which the shard has got its primary.
    pub(crate) primary_epoch: u64,
    /// Whether the request must change nothing.
    pub(crate) is_read: bool,
}

impl ShardPast<'_> {
    /// The state for a WATCH of a key with this version.
    pub(crate) fn state_of(&self, version: Option<Version>) -> WatchedState {
        let absent = || WatchedState::AbsentAt { index: self.history.index(), losses: self.losses as u16 };
        version.map_or_else(absent, WatchedState::Present)
    }
}

/// The time at which a request with this level runs. For the changes of a primary nothing has expired: it decides when
/// keys end, and its changes come late.
#[inline]
pub(crate) fn time_of(level: u32, now: Millis) -> Millis {
    if level == OF_PRIMARY { 0 } else { now }
}

impl<'a> Runner<'a> {
    /// For a request of this sender, with this level.
    #[inline]
    pub(crate) fn of(self, sender: CallSender<'a>, level: u32) -> Runner<'a> {
        Runner { sender, now: time_of(level, self.now), ..self }
    }
}

impl Runner<'_> {
    /// Runs and accounts any request.
    #[inline]
    pub(crate) fn run(
        &mut self,
        hash: KeyHash,
        request: Request<'_>,
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) {
        match request {
            Request::Get(key) => self.short().get(hash, key, answer),
            Request::Set(key, value, expires_at) => self.short().set(hash, key, value, expires_at, answer),
            Request::Delete(key) => self.short().delete(hash, key, answer),
            Request::Version(_) => self.run_for_sender(hash, request, terms, answer),
            Request::Command(spec, args, _) => self.command(spec, args, terms, answer),
            Request::Exec(packed, protocol) => {
                let watch = Some(Watch::each());
                self.exec(packed, protocol, terms, answer);
                self.store.keep_arrivals(self.now);
                self.accounts.end(self.sender, CommandId::EXEC.spec(), &[], watch, answer.end());
            }
        }
    }

    /// Runs a request that its sender accounts. Only the commands of a transaction are accounted here.
    #[inline]
    pub(crate) fn run_for_sender(
        &mut self,
        hash: KeyHash,
        request: Request<'_>,
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) {
        let (store, role, now) = (&mut *self.store, self.role, self.now);
        let ((), panicked) = match request {
            Request::Get(key) => guarded(answer, |answer| {
                inject_fault(&[key]);
                CommandId::GET.spec().reserve_reply(&[b"get", key], store, || answer.buffer());
                store.value(hash, key, now).map(|value| answer.put_value(value))
            }),
            Request::Set(key, value, expires_at) => guarded(answer, |answer| {
                inject_fault(&[key, value]);
                store.set(hash, key, value, expires_at, now).map(|_| answer.put_done())
            }),
            Request::Delete(key) => guarded(answer, |answer| {
                inject_fault(&[key]);
                store.delete(hash, key, now).map(|deleted| answer.put_integer(i64::from(deleted)))
            }),
            Request::Version(key) => guarded(answer, |answer| {
                match (store.version(hash, key, now), role) {
                    (version, StoreRole::Logged(past)) => answer.put_value(Some(&past.state_of(version).to_bytes())),
                    (None, StoreRole::Own { solo: true, .. }) => {
                        answer.put_value(Some(&watch_absent(store, hash, key).to_bytes()));
                    }
                    (version, _) => answer.put_value(version.map(version_bytes).as_ref().map(|bytes| &bytes[..])),
                }
                Ok(())
            }),
            Request::Command(spec, args, _) => {
                self.call(spec, args, terms, answer);
                return;
            }
            Request::Exec(packed, protocol) => return self.exec(packed, protocol, terms, answer),
        };
        self.accounts.metrics.panics += u64::from(panicked);
    }

    #[inline]
    pub(crate) fn short(&mut self) -> ShortRunner<'_> {
        ShortRunner { store: self.store, metrics: self.accounts.metrics, now: self.now }
    }

    /// Runs and accounts a command.
    #[inline]
    pub(crate) fn command(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) {
        let watch = self.accounts.begin(spec, args);
        self.call(spec, args, terms, answer);
        self.store.keep_arrivals(self.now);
        self.accounts.end(self.sender, spec, args, watch, answer.end());
    }

    /// Runs a command, and accounts nothing. Returns the number that it set in [`CommandContext::aux`], or
    /// [`HAS_REST`].
    pub(crate) fn call(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) -> i64 {
        let function = |context: &mut CommandContext<'_>| {
            inject_fault(context.args);
            match spec.run {
                Some(run) => run(context),
                None => context.out.error("ERR this command does not run on a core"),
            }
        };
        self.call_by(function, (spec, args), terms, answer)
    }

    /// As [`Runner::call`], with `function` in the place of the command's own.
    #[inline]
    pub(crate) fn call_by(
        &mut self,
        mut function: impl FnMut(&mut CommandContext<'_>),
        (spec, args): (&'static Spec, &[&[u8]]),
        terms: &mut ReplyTerms<'_>,
        answer: &mut impl ReplySink,
    ) -> i64 {
        let _flush = match self.role {
            StoreRole::Own { flushes, solo } if empties(spec) => {
                let part = flushes.part();
                if !solo {
                    answer.put_error(NO_FLUSH);
                    return 0;
                }
                Some(part)
            }
            StoreRole::Own { .. } if spec.first_key != 0 => {
                spec.note_keys(args, self.store);
                None
            }
            _ => None,
        };
        match spec.route {
            Route::Shard => self.store.heat().uses.add_command(spec.keys(args).map(|at| args[at])),
            // Its sender did not know yet that the cores are about to exchange keys.
            Route::Every(_) if self.store.together().layout().is_some_and(GroupLayout::is_moving) => {
                if matches!(self.role, StoreRole::Own { solo: true, .. }) {
                    answer.put_error(STILL_MOVING);
                    return 0;
                }
            }
            _ => {}
        }
        // A command may change several keys, as `RENAME` does.
        self.store.keep_unsplit(true);
        let (aux, panicked) = guarded(answer, |answer| {
            if self.store.entries().is_tiered() {
                cold::bring_values(self.store, spec, args)?;
            }
            let now = self.now;
            let mut call = |store: &mut Store, out: &mut dyn Reply| {
                let mut context = CommandContext { store, args, now, out, aux: 0 };
                function(&mut context);
                context.aux
            };
            let written = answer.put_command(|out| {
                spec.reserve_reply(args, self.store, || out.buffer());
                let mut run = |out: &mut dyn Reply| match self.store.observers().notes_events() {
                    false => call(self.store, out),
                    true => with_events(self.store, now, (spec, args), self.sender, &mut |store| call(store, out)),
                };

                if !spec.shows_elements() {
                    return Ok(run(out));
                }
                let aux = terms.write(out, !spec.flags.contains(Flags::WRITE), run)?;
                Ok(if terms.rest.is_some() { HAS_REST } else { aux })
            });
            Ok(written.unwrap_or_else(|refusal| {
                answer.take_back();
                answer.put_error(&refusal);
                0
            }))
        });
        self.store.keep_unsplit(false);
        self.accounts.metrics.panics += u64::from(panicked);
        if let Some(rest) = terms.rest.as_mut().filter(|_| !matches!(self.role, StoreRole::Scratch | StoreRole::Lent)) {
            spec.keys(args).for_each(|at| self.store.keep_view_for(rest, args[at]));
        }
        aux
    }

    /// Runs a packed transaction whose keys are all in this store.
    fn exec(&mut self, packed: &[u8], protocol: Protocol, terms: &ReplyTerms<'_>, answer: &mut impl ReplySink) {
        let ((), panicked) = guarded(answer, |answer| {
            let runner = Runner { store: self.store, accounts: self.accounts.lend(), ..*self };
            let part = &mut WorkPart::new(runner, terms.for_transaction(), packed.len());
            answer.put_encoded(|out| exec::on_one_store(part, packed, protocol, out));
            Ok(())
        });
        self.accounts.metrics.panics += u64::from(panicked);
    }
}

/// Calls a command while somebody listens to changes of keys.
#[inline(never)]
fn with_events(
    store: &mut Store,
    now: Millis,
    (spec, args): (&Spec, &[&[u8]]),
    sender: CallSender<'_>,
    call: &mut dyn FnMut(&mut Store) -> i64,
) -> i64 {
    let mark = store.observers().event_mark();
    let aux = spec.with_events(args, store, now, call);
    if let CallSender::Connection(core, conn) = sender {
        store.observers_mut().credit_events(mark, (core.0, conn));
    }
    aux
}
