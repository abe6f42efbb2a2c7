//! Work whose commands each stay within one shard, or split like `MSET`. The commands travel, and no value does.
//!
//! No command of a transaction depends on the reply of another, and none is undone if a later one fails. So once all
//! keys are locked and checked, each shard can run its own commands by itself. Those that could meet a limit are
//! rehearsed with the check, so nothing is refused after the commit.
//!
//! In a cluster each locked shard rehearses all its commands, and tells their replies. So the client gets its reply
//! even if that shard fails after the commit. If a further run could differ, as `SPOP` does, it also tells the changes,
//! and gets those as its share.
//!
//! The anchor's keys are not locked: its commands run with the commit. So a hot key with cold partners keeps its rate,
//! and the anchor is the shard that most other transactions want. On a node that is alone it is the client's core.
//! They are locked, too, if the [time](TxnClock) of the transaction depends on the anchor's clock.
//!
//! Works that follow each other in a pipeline run as one transaction, and so share its commits.

use std::collections::{BTreeMap, BTreeSet};

use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::clock::TxnClock;
use gridkv_cluster::spanning::coordinator::{TxnEnd, TxnWork, WantedLocks, WorkVerdict, scope_of};
use gridkv_cluster::spanning::reading::{ReadAge, TxnReads, read_without_locks};
use gridkv_cluster::spanning::step::{LockScope, ShardShare, TxnTry};
use gridkv_engine::Millis;
use gridkv_engine::coding::take_field;
use gridkv_engine::command::{AtomicRole, Flags, Property, Route, Spec};
use gridkv_engine::database::DatabaseSet;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_engine::reply::Reply;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::errors::ErrorCode;
use gridkv_net::frame::ReplyStatus;
use gridkv_net::request::packed::{Packer, Transaction, TransactionStep, Watched, WatchedState, fields};
use gridkv_net::request::{CallEnd, Gathering, MOST_SPANNING_KEYS, RemoteAnswer, SplitCommand};
use gridkv_net::resp::Writer;

use super::checks::{GrantedLock, LookAhead};
use super::host::most_shared;
use super::lines::CoreLines;
use super::ticket::SpanningTicket;
use super::{KEY_WEIGHT, LineKeys, REPLY_LOST, ShardHost, TxnPlaces, WorkResults, note_use, refusal, without_commit};
use crate::cluster::requests::{ShareAnswer, ShareKind, level_of};
use crate::coordinate::work::{PlacedWork, is_oversized};
use crate::cores::CoreRc;
use crate::data::atomic::{AtomicWork, DeferredCommand, WorkError, WorkHalt, WorkResult, in_database};
use crate::data::progress::note_progress;
use crate::data::run::CallSender;
use crate::data::run::whole::{may_meet_limit, writes};
use crate::data::share::{CheckReply, MOST_SHARED, PreparedShare, READ_DONE, ShareRequest, push_shared};

/// Reads without locks ask for about so many keys at a time, so that each is answered within its timeout.
const KEYS_PER_WAVE: usize = 8192;

/// Where the reply to a step comes from.
enum ReplySource<'a> {
    Known(&'a [u8]),
    Deferred(&'static Spec, Vec<&'a [u8]>),
    /// From the next replies of these shards. Those of several are gathered.
    Shards(&'static Spec, Vec<&'a [u8]>, Vec<ShardId>, Option<Gathering>),
}

/// The replies of each shard that are not used yet.
type ShardReplies<'a> = BTreeMap<ShardId, std::vec::IntoIter<&'a [u8]>>;

/// Whether a reply may be as long as stored data.
fn may_show_data(spec: &Spec, args: &[&[u8]]) -> bool {
    !spec.flags.contains(Flags::WRITE) || spec.has(Property::RETURNS_ELEMENTS) || spec.shows_strings(args)
}

/// What one shard gets.
#[derive(Default)]
struct ShardCommands<'a> {
    packer: Packer,
    /// Those of the packer, once all commands are in.
    packed: Vec<u8>,
    /// The keys of its commands, in their order.
    keys: Vec<&'a [u8]>,
    watched: Vec<Watched<&'a [u8]>>,
    takes_memory: bool,
    sets_expiry: bool,
    /// Whether its commands are looked at with the lock.
    is_checked: bool,
    /// How many it has, and how many of the first are rehearsed.
    commands: u64,
    rehearsed: u64,
    /// Whether any reply depends on its keys: that of `MSET` does not.
    has_replies: bool,
}

/// What a lock does with a command.
#[derive(Clone, Copy, PartialEq, PartialOrd)]
enum CommandCare {
    None,
    Checked,
    Rehearsed,
}

impl<'a> ShardCommands<'a> {
    fn add(
        &mut self,
        (spec, args): (&'static Spec, &[&[u8]]),
        keys: impl Iterator<Item = &'a [u8]>,
        care: CommandCare,
    ) {
        self.packer.command(spec, args);
        self.keys.extend(keys);
        self.takes_memory |= spec.flags.contains(Flags::DENYOOM);
        self.sets_expiry |= spec.sets_expiry(args);
        self.is_checked |= care >= CommandCare::Checked;
        self.commands += 1;
        self.has_replies |= spec.name != "mset" || args.len().is_multiple_of(2);
        if care == CommandCare::Rehearsed {
            self.rehearsed = self.commands;
        }
    }

    fn named_keys(&self) -> impl Iterator<Item = &'a [u8]> {
        self.keys.iter().copied().chain(self.watched.iter().map(|watched| watched.key))
    }

    /// The check of the watched keys, and of the commands if they need that or it `has_commands`.
    fn with_check<T>(&self, has_commands: bool, then: impl FnOnce(ShareRequest<'_>) -> T) -> T {
        let (mut check, &ShardCommands { takes_memory, sets_expiry, .. }) = (Packer::new(&self.watched), self);
        if has_commands || self.is_checked {
            Transaction::each_command(&self.packed, |spec, args| check.command(spec, args));
        }
        then(ShareRequest::Check { packed: &check.into_bytes(), takes_memory, sets_expiry, counted: None })
    }

    /// Whether its lock fits into a message. That has the names of its keys, and its commands if they are checked.
    fn has_short_lock(&self) -> bool {
        let names: usize = self.named_keys().map(|key| 4 + key.len()).sum();
        names + if self.is_checked { self.packed.len() } else { 0 } <= MOST_SHARED + MOST_SHARED / 8
    }

    fn needs_check(&self) -> bool {
        self.is_checked || self.takes_memory || self.sets_expiry || !self.watched.is_empty()
    }
}

/// The first works of a round, as the commands of their shards.
pub(super) struct CommandShares<'a> {
    core: &'a CoreRc,
    places: TxnPlaces<'a>,
    works: &'a [&'a PlacedWork],
    /// Whether a further work could follow them.
    is_open: bool,
    /// For each work, one for each of its steps.
    sources: Vec<Vec<ReplySource<'a>>>,
    shards: BTreeMap<ShardId, ShardCommands<'a>>,
    anchor: ShardId,
    only_reads: bool,
    /// Whether it is so large that its locks tell no replies, which would cost a second run of all commands.
    is_oversized: bool,
    /// Whether the anchor's keys are locked in all tries, and in this one.
    locks_anchor: [bool; 2],
    clock: TxnClock,
    /// What the locked shards have told in this try.
    told: BTreeMap<ShardId, PreparedShare>,
    /// The memory for the replies that are foreseen, and why there is none.
    promised: Reservation,
    refusal: Option<String>,
    ticket: SpanningTicket<'a>,
    /// Of each shard's last collect: the replies, the check that repeats what it has seen, and the replies' memory.
    replies: BTreeMap<ShardId, Vec<u8>>,
    seen: BTreeMap<ShardId, Vec<u8>>,
    memory: BTreeMap<ShardId, Reservation>,
}

impl<'a> CommandShares<'a> {
    /// As many works as can run together. `None` if the first needs the values of several shards.
    pub(super) fn of(places: TxnPlaces<'a>, works: &'a [&'a PlacedWork]) -> Option<CommandShares<'a>> {
        let core = places.core();
        let (sources, shards, locks_anchor, clock, promised, refusal, replies, seen, memory) = Default::default();
        let mut all = CommandShares {
            core,
            places,
            works,
            is_open: true,
            sources,
            shards,
            anchor: ShardId(0),
            only_reads: true,
            is_oversized: false,
            locks_anchor,
            clock,
            told: BTreeMap::new(),
            promised,
            refusal,
            ticket: SpanningTicket::new(places),
            replies,
            seen,
            memory,
        };
        for (nth, placed) in works.iter().enumerate() {
            let only_read = std::mem::replace(&mut all.only_reads, true);
            // Reads need no locks, so they do not join writes.
            match all.add_work(placed).filter(|_| nth == 0 || all.is_open && only_read == all.only_reads) {
                Some(may_go_on) => all.is_open = may_go_on,
                None => return works.get(..nth).filter(|_| nth > 0).and_then(|works| CommandShares::of(places, works)),
            }
        }
        all.shards.values_mut().for_each(|shard| shard.packed = std::mem::take(&mut shard.packer).into_bytes());
        let worth = |(shard, commands): (&ShardId, &ShardCommands<'_>)| {
            (CoreLines::of(places.core()).uses_of(*shard), commands.packed.len() / FREE_BYTES, *shard)
        };
        all.anchor = match places {
            TxnPlaces::Shards(_) => all.shards.iter().map(worth).max()?.2,
            TxnPlaces::Cores(cores) => {
                // A rehearsal relies on the sizes that it has seen.
                let reads = |it: &&ShardCommands<'_>| !it.watched.is_empty() || it.rehearsed > 0 && all.is_rehearsed();
                all.shards.values().filter(reads).for_each(|_| cores.will_read());
                core.topology.owners.first_shard(core.id)
            }
        };
        Some(all)
    }

    /// Returns whether a further work may follow: this one watches nothing, defers nothing, and has a short reply or
    /// can run again.
    fn add_work(&mut self, placed: &'a PlacedWork) -> Option<bool> {
        let keyspace = self.core.topology.owners.keyspace();
        let max_value = self.core.state.borrow().store.budget().longest_value();
        let (mut steps, mut args) = (Transaction::read(&placed.work.packed).ok()?, Vec::new());
        let (mut sources, mut may_go_on, mut shows_data) = (Vec::new(), true, false);
        for watched in steps.watched() {
            (self.only_reads, may_go_on) = (false, false);
            self.shards.entry(self.places.of(watched.hash)).or_default().watched.push(watched);
        }
        while let Some(step) = steps.next_step(&mut args).ok()? {
            note_progress();
            sources.push(match step {
                TransactionStep::Raw(reply) => ReplySource::Known(reply),
                TransactionStep::Command(spec) => match spec.atomic_role() {
                    AtomicRole::Deferred => {
                        may_go_on = false;
                        if spec.has(Property::PUBLISHES) {
                            self.ticket.set_messages(true);
                            // Its place among the others follows from its locks.
                            self.only_reads &= !self.ticket.is_needed();
                        }
                        ReplySource::Deferred(spec, args[..in_database(spec, &args)?.0.len()].to_vec())
                    }
                    // One part of an `MSET` would fail alone.
                    AtomicRole::Keyed if args.iter().all(|arg| arg.len() <= max_value) => {
                        let shows = may_show_data(spec, &args);
                        shows_data |= shows;
                        self.add(keyspace, (spec, &args), shows)?
                    }
                    _ => return None,
                },
            });
        }
        self.sources.push(sources);
        Some(may_go_on && (self.only_reads || !shows_data))
    }

    fn add(
        &mut self,
        keyspace: Keyspace,
        (spec, args): (&'static Spec, &[&'a [u8]]),
        shows_data: bool,
    ) -> Option<ReplySource<'a>> {
        let places = self.places;
        let (shard_of, keys) = (|key| places.of(keyspace.locate(key)), || spec.keys(args).map(|at| args[at]));
        let first = shard_of(keys().next().filter(|_| spec.key_pattern(args).is_none())?);
        self.only_reads &= !writes(spec);
        // The reply of a pop is never refused, but must fit into a message.
        let is_risky = may_meet_limit(spec, args) || shows_data && writes(spec) && !places.is_alone();
        let care = match () {
            () if is_risky => CommandCare::Rehearsed,
            // A core also asks whether the replies have room.
            () if spec.may_work(args) || shows_data && places.is_alone() => CommandCare::Checked,
            () if places.is_alone() && !self.works[0].work.is_transaction => CommandCare::Checked,
            () => CommandCare::None,
        };
        if keys().skip(1).all(|key| shard_of(key) == first) {
            self.shards.entry(first).or_default().add((spec, args), keys(), care);
            return Some(ReplySource::Shards(spec, args.to_vec(), vec![first], None));
        }
        let Route::Split(merge) = spec.route_of(args) else { return None };
        let step = spec.step as usize;
        // Only the whole command knows what is wrong with it.
        spec.keys(args).last().filter(|last| last + step <= args.len())?;
        (spec.first_key > 1 || (args.len() - 1).is_multiple_of(step)).then_some(())?;
        let (split, mut shards) = (SplitCommand::new(spec, args, keyspace, |hash| places.of(hash).0), Vec::new());
        for part in split.parts() {
            self.shards.entry(ShardId(part.place)).or_default().add((spec, &part.args), std::iter::empty(), care);
            shards.push(ShardId(part.place));
        }
        keys().for_each(|key| self.shards.entry(shard_of(key)).or_default().keys.push(key));
        Some(ReplySource::Shards(spec, args.to_vec(), shards, Some(split.gathering(merge))))
    }

    /// The number of its keys, and the bytes of its commands.
    fn size(&self) -> (usize, usize) {
        let keys = self.shards.values().map(|shard| shard.keys.len() + shard.watched.len()).sum();
        let of_works: usize = self.works.iter().map(|placed| placed.work.packed.len()).sum();
        (keys, of_works.max(self.shards.values().map(|shard| shard.packed.len()).sum()))
    }

    /// These shards in groups that are read one after the other.
    fn waves<'s>(&self, shards: &'s [ShardId]) -> std::slice::Chunks<'s, ShardId> {
        let keys: usize = shards.iter().map(|shard| self.shards[shard].keys.len()).sum();
        shards.chunks(shards.len().div_ceil(keys / KEYS_PER_WAVE + 1).max(1))
    }

    fn line_keys(&self) -> LineKeys {
        let (keyspace, locked) = (self.core.topology.owners.keyspace(), self.shards.iter());
        let locked = locked.filter(|(shard, _)| **shard != self.anchor).flat_map(|(_, shard)| shard.named_keys());
        (locked.map(|key| keyspace.locate(key)).collect(), self.shards.keys().copied().collect())
    }

    /// Returns the results of the first works, at least one.
    pub(super) async fn run(self) -> WorkResults {
        let (places, works) = (self.places, self.works);
        match self.run_all().await {
            Ok(results) => {
                works
                    .iter()
                    .take(results.len())
                    .for_each(|placed| note_use(places.core(), placed, &mut std::iter::empty()));
                results.into_iter().map(Ok).collect()
            }
            // Any of them may have run, or each has waited as long as it may.
            Err(Err(WorkHalt::Error(error @ (WorkError::Unknown(_) | WorkError::Late)))) => {
                works.iter().map(|_| Err(error.clone().into())).collect()
            }
            // Nothing was done, and that may not be the fault of the first work.
            Err(_) if works.len() > 1 => {
                Box::pin(CommandShares::of(places, &works[..1]).expect("it is among the others").run()).await
            }
            Err(result) => vec![result],
        }
    }

    /// Fails with the result of the first work, if there is no reply for each.
    #[expect(clippy::result_large_err, reason = "it is the result of a work, which the caller returns")]
    async fn run_all(mut self) -> Result<Vec<WorkResult>, Result<WorkResult, WorkHalt>> {
        let (core, placed) = (self.core, self.works[0]);
        let ((keys, bytes), is_alone) = (self.size(), self.places.is_alone());
        self.is_oversized = !is_alone && is_oversized(keys, bytes);
        let fits = || {
            keys <= MOST_SPANNING_KEYS
                && bytes <= most_shared(core)
                && self.shards.values().all(ShardCommands::has_short_lock)
        };
        if self.is_oversized && !fits() {
            return Err(Err(WorkHalt::TooLarge));
        }
        // The shares, the steps and the log's requests.
        let (budget, mut copies) = (core.state.borrow().mesh.budget().clone(), Reservation::default());
        if placed.work.is_limited && bytes > FREE_BYTES {
            // The session has been granted these copies for a command, but not for a transaction.
            let need = MemoryNeed::of(3 * bytes);
            let is_granted = !placed.work.is_transaction && is_oversized(keys, bytes);
            if !self.is_oversized && !is_granted {
                budget.count(&mut copies, need.bytes);
            } else if !is_granted && !budget.grant(&mut copies, need, Urgency::Next) {
                return Err(Err(WorkHalt::Error(refusal(placed, &budget.refusal(&copies, need)))));
            }
        }
        if is_alone || !self.only_reads || !read_without_locks(&mut self, Planted::default()).await.map_err(Err)? {
            // The step of its commit would have the anchor's commands twice.
            self.locks_anchor[0] = !is_alone && bytes > MOST_SHARED / 4;
            self.replies = self.commit().await?;
            self.ticket.on_replies(&mut self.replies);
            self.add_foreseen();
        }
        let lost = || Err(WorkHalt::Error(WorkError::Unknown(REPLY_LOST.into())));
        let read = |(shard, bytes): (&ShardId, _)| Some((*shard, fields(bytes)?.into_iter()));
        let replies = self.replies.iter().map(|(shard, it)| read((shard, &it[..]))).collect::<Option<_>>();
        let mut replies: ShardReplies<'_> = replies.ok_or_else(lost)?;
        // Together they may lack the room that each has alone.
        let lacks_room = |field: &&[u8]| field.get(8..).and_then(ErrorCode::in_reply) == Some(ErrorCode::OutOfMemory);
        if self.only_reads && self.works.len() > 1 && replies.values().flat_map(|it| it.as_slice()).any(lacks_room) {
            return Err(Err(WorkHalt::TooLarge));
        }
        let merge =
            |(placed, sources): (&&PlacedWork, _)| CommandShares::merged(core, &placed.work, sources, &mut replies);
        let mut results =
            self.works.iter().zip(self.sources).map(merge).collect::<Option<Vec<_>>>().ok_or_else(lost)?;
        if let TxnPlaces::Cores(cores) = self.places {
            cores.release_replies();
        }
        for (placed, result) in self.works.iter().zip(&mut results) {
            if placed.work.is_limited && result.reply.len() > FREE_BYTES {
                budget.count(&mut result.counted, result.reply.len());
            }
        }
        self.ticket.give_to(results.last_mut());
        Ok(results)
    }

    /// Runs the transaction, and returns the replies of its shares.
    #[expect(clippy::result_large_err, reason = "it is the result of a work, which the caller returns")]
    async fn commit(&mut self) -> Result<BTreeMap<ShardId, Vec<u8>>, Result<WorkResult, WorkHalt>> {
        let placed = self.works[0];
        loop {
            match (self.places.transact(placed, self.line_keys(), self).await, self.refusal.take()) {
                ((TxnEnd::Committed(replies), _), _) => return Ok(replies),
                ((TxnEnd::Over, _), Some(why)) => return Err(Err(WorkHalt::Error(refusal(placed, &why)))),
                ((TxnEnd::Refused(reply), _), _)
                    if CheckReply::read(&reply) == CheckReply::Outdated && !self.locks_anchor[0] =>
                {
                    self.locks_anchor[0] = true;
                }
                (end, _) => return Err(without_commit(placed, end)),
            }
        }
    }

    /// Takes what a shard has told for the reply that its share has not given.
    fn add_foreseen(&mut self) {
        for (shard, told) in std::mem::take(&mut self.told) {
            let (commands, mut replies) = (&self.shards[&shard], told.replies);
            if !commands.has_replies {
                (0..commands.commands).for_each(|_| push_shared(&mut replies, 0, b"+OK\r\n"));
            }
            if told.changes.is_some() || !self.replies.contains_key(&shard) {
                self.replies.insert(shard, replies);
            }
        }
    }

    /// Whether its replies are foreseen, so that none may be refused. Reads on cores have nothing to lose.
    fn is_rehearsed(&self) -> bool {
        !(self.only_reads && self.places.is_alone())
    }

    /// What is rehearsed in a shard that `is_locked` before the commit, or not.
    fn look_ahead(&self, shard: &ShardCommands<'_>, is_locked: bool) -> LookAhead<'static> {
        let tells = is_locked && shard.has_replies && !self.places.is_alone() && !self.is_oversized;
        let rehearsed = if tells { shard.commands } else { shard.rehearsed };
        LookAhead { rehearsed: if self.is_rehearsed() { rehearsed } else { 0 }, tells, ..LookAhead::default() }
    }

    /// What a shard's lock takes and checks. `times` are those for an anchor that is not locked.
    fn scope(&self, shard: &ShardCommands<'_>, times: Option<(Millis, Millis)>) -> LockScope<'static> {
        note_progress();
        let (keys, is_alone) = (Vec::from_iter(BTreeSet::from_iter(shard.named_keys())), self.places.is_alone());
        let ahead =
            LookAhead { keys: if is_alone { &[] } else { &keys }, times, ..self.look_ahead(shard, times.is_none()) };
        let check = match !is_alone || shard.needs_check() {
            true => shard.with_check(ahead.tells, |it| ahead.around(it, &self.works[0].work)),
            false => Vec::new(),
        };
        scope_of(keys.iter().map(|key| key.to_vec()), check)
    }

    /// Takes what shards have told with their locks. Returns what must be asked before the commit.
    fn on_locks(&mut self, granted: &[(ShardId, Vec<u8>)]) -> Result<WantedLocks, String> {
        let told = |(shard, reply): &(ShardId, Vec<u8>)| Some((*shard, GrantedLock::read(reply).prepared?));
        let (told, work) = (Vec::from_iter(granted.iter().filter_map(told)), &self.works[0].work);
        // The replies of the shards, and the one that is made of them.
        let need = MemoryNeed::of_value(2 * told.iter().map(|(_, it)| it.reply_bytes as usize).sum::<usize>());
        if work.is_limited && need.bytes > FREE_BYTES {
            let budget = self.core.state.borrow().mesh.budget().clone();
            if !budget.grant(&mut self.promised, need, Urgency::Next) {
                return Err(budget.refusal(&self.promised, need));
            }
        }
        if self.places.is_alone() {
            return Ok(WantedLocks::new());
        }
        let is_first = !self.clock.is_asking();
        self.clock.on_answers(told.iter().map(|(shard, it)| (*shard, it.time())));
        self.told.extend(told);
        if !self.clock.is_calm() && !std::mem::replace(&mut self.locks_anchor[1], true) {
            return Ok([(self.anchor, self.scope(&self.shards[&self.anchor], None))].into());
        }
        let (mut doubts, at) = (BTreeSet::from_iter(self.clock.take_doubts()), self.clock.latest());
        // Lifetimes that begin in changes must begin at the time of the transaction, too.
        let is_early = |(shard, told): &(&ShardId, &PreparedShare)| {
            is_first && told.changes.is_some() && self.shards[shard].sets_expiry && Some(told.now) < at
        };
        doubts.extend(self.told.iter().filter(is_early).map(|(shard, _)| *shard));
        if !doubts.is_empty() {
            self.clock.ask_again();
        }
        let ask = |shard: &ShardCommands<'_>| {
            let ahead = LookAhead { at, ..self.look_ahead(shard, true) };
            scope_of([], shard.with_check(ahead.tells, |check| ahead.around(check, work)))
        };
        Ok(doubts.into_iter().map(|shard| (shard, ask(&self.shards[&shard]))).collect())
    }

    /// Puts the next replies of the shards together, and accounts the commands. `None` if one is missing.
    fn merged(
        core: &CoreRc,
        work: &AtomicWork,
        sources: Vec<ReplySource<'_>>,
        replies: &mut ShardReplies<'_>,
    ) -> Option<WorkResult> {
        let mut result = WorkResult::default();
        let (out, state) = (&mut result.reply, &mut *core.state.borrow_mut());
        if work.is_transaction {
            Writer::new(work.protocol, out).array(sources.len());
        }
        for source in sources {
            note_progress();
            let start = out.len();
            let (spec, args, shards, mut gathering) = match source {
                ReplySource::Known(reply) => {
                    out.extend_from_slice(reply);
                    continue;
                }
                ReplySource::Deferred(spec, args) => {
                    let args = args.into_iter().map(<[u8]>::to_vec).collect();
                    result.deferred.push(DeferredCommand { at: Some(start), spec, args });
                    continue;
                }
                ReplySource::Shards(spec, args, shards, gathering) => (spec, args, shards, gathering),
            };
            for (number, shard) in shards.iter().enumerate() {
                let (aux, bytes) = replies.get_mut(shard)?.next()?.split_first_chunk()?;
                let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux: i64::from_le_bytes(*aux), bytes };
                match &mut gathering {
                    Some(gathering) => gathering.add(number, &answer),
                    None => out.extend_from_slice(bytes),
                }
            }
            gathering.into_iter().for_each(|gathering| gathering.finish(work.protocol, out));
            if !state.solo {
                spec.note_keys(&args, &mut state.store);
            }
            // Work that is one command is accounted by its sender.
            if work.is_transaction {
                let (mut accounts, end) = (state.accounts(), CallEnd::of_reply(&out[start..]));
                let watch = accounts.begin(spec, &args);
                accounts.end(CallSender::Known(&work.client), spec, &args, watch, end);
            }
        }
        Some(result)
    }
}

impl TxnWork for CommandShares<'_> {
    fn plan(&mut self, busy: Option<ShardId>) -> (ShardId, WantedLocks) {
        self.anchor = busy.filter(|_| !self.places.is_alone()).unwrap_or(self.anchor);
        let (anchor, is_timed) = (self.anchor, !self.places.is_alone());
        // Equal lifetimes must give equal deadlines, and none may begin before its primary's clock.
        let setters = || self.shards.iter().filter(|(_, commands)| commands.sets_expiry).map(|(shard, _)| *shard);
        let shares_lifetimes = is_timed && setters().any(|it| it == anchor) && setters().any(|it| it != anchor);
        self.locks_anchor[1] = self.locks_anchor[0] || shares_lifetimes;
        (self.clock, self.told, self.promised) = Default::default();
        let locked = self.shards.iter().filter(|(shard, _)| **shard != anchor || self.locks_anchor[1]);
        (anchor, locked.map(|(shard, commands)| (*shard, self.scope(commands, None))).collect())
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        match self.is_rehearsed().then(|| self.on_locks(&granted)) {
            Some(Ok(more)) if !more.is_empty() => return WorkVerdict::More(more),
            Some(Err(why)) => {
                self.refusal = Some(why);
                return WorkVerdict::Over;
            }
            _ => {}
        }
        // All shares must fit into one step.
        let mut room = MOST_SHARED.saturating_sub(self.shards.values().map(|shard| shard.packed.len()).sum());
        self.told.retain(|_, told| {
            let left = room.checked_sub(told.changes.as_ref().map_or(0, Vec::len));
            left.map(|left| room = left).is_some()
        });
        let (work, time) = (&self.works[0].work, self.clock.time());
        let (protocol, is_limited) = (work.protocol, work.is_limited && !self.is_rehearsed());
        let is_unlocked = |shard: &ShardId| *shard == self.anchor && !self.locks_anchor[1];
        let share = |(shard, commands): (&ShardId, &ShardCommands<'_>)| {
            let packed = &commands.packed;
            let changes = self.told.get(shard).and_then(|told| told.changes.as_deref());
            let request = match (changes, time.filter(|_| !(is_unlocked(shard) && commands.sets_expiry))) {
                (Some(entries), _) => ShareRequest::Changes { flushed: DatabaseSet::NONE, entries },
                (_, Some(time)) => ShareRequest::CommandsAt { time, packed, protocol, is_limited },
                (_, None) => ShareRequest::Commands { packed, protocol, is_limited },
            };
            (*shard, ShardShare::Run(request.to_bytes().into()))
        };
        let mut shares = self.shards.iter().filter(|(_, commands)| !commands.keys.is_empty()).map(share).collect();
        self.ticket.add_to(&mut shares, self.shards.values().flat_map(ShardCommands::named_keys));
        self.places.sign(self.works[0], &mut shares);
        let (anchor, times) = (self.shards.get(&self.anchor), (time.unwrap_or(0), self.clock.first_end()));
        let scope = anchor.filter(|_| is_unlocked(&self.anchor)).map(|commands| self.scope(commands, Some(times)));
        WorkVerdict::Ready { scope: scope.unwrap_or_default(), shares }
    }

    fn weight(&self) -> usize {
        let (keys, bytes) = self.size();
        bytes + KEY_WEIGHT * keys
    }
}

impl TxnReads for CommandShares<'_> {
    type Error = WorkHalt;

    fn shards(&self) -> Vec<ShardId> {
        self.shards.keys().copied().collect()
    }

    async fn collect(&mut self, shards: &[ShardId], age: ReadAge) -> Result<(), WorkHalt> {
        for wave in self.waves(shards) {
            self.collect_wave(wave, age).await?;
        }
        Ok(())
    }

    async fn changed(&mut self, shards: &[ShardId]) -> Result<Vec<ShardId>, WorkHalt> {
        let mut changed = Vec::new();
        for wave in self.waves(shards) {
            changed.append(&mut self.changed_in_wave(wave).await?);
        }
        Ok(changed)
    }
}

impl CommandShares<'_> {
    async fn collect_wave(&mut self, shards: &[ShardId], age: ReadAge) -> Result<(), WorkHalt> {
        let (protocol, is_limited) = (self.works[0].work.protocol, self.works[0].work.is_limited);
        let request = |packed| ShareRequest::Collect { packed, protocol, is_limited }.to_bytes();
        let requests = shards.iter().map(|shard| (*shard, request(&self.shards[shard].packed))).collect();
        shards.iter().for_each(|shard| drop((self.replies.remove(shard), self.memory.remove(shard))));
        let host = ShardHost::of(self.core, self.works[0]);
        let host = if age == ReadAge::MayBeOld { host.at(Level::One) } else { host };
        let keyspace = self.core.topology.owners.keyspace();
        for (shard, reply) in shards.iter().zip(host.request(ShareKind::Read, requests).await) {
            let ShareAnswer { bytes: reply, memory, .. } = reply?;
            self.memory.extend(memory.filter(|memory| memory.bytes() > 0).map(|memory| (*shard, memory)));
            let mut replies = reply.strip_prefix(&[READ_DONE]).ok_or(WorkHalt::TooLarge)?;
            let states = take_field(&mut replies).ok_or(WorkHalt::TooLarge)?;
            let watched = self.shards[shard].keys.iter().zip(states.chunks(11)).map(|(key, state)| Watched {
                key: *key,
                hash: keyspace.locate(key),
                state: WatchedState::from_bytes(state),
            });
            let packed = &Packer::new(&watched.collect::<Vec<_>>()).into_bytes();
            let check = ShareRequest::Check { packed, takes_memory: false, sets_expiry: false, counted: None };
            self.seen.insert(*shard, check.to_bytes());
            self.replies.insert(*shard, replies.to_vec());
        }
        Ok(())
    }

    async fn changed_in_wave(&self, shards: &[ShardId]) -> Result<Vec<ShardId>, WorkHalt> {
        let (level, mut changed) = (level_of(self.works[0].level), Vec::new());
        // A client that accepts old values has not asked for one moment.
        if level == Level::One {
            return Ok(changed);
        }
        let (host, checks) = (
            ShardHost::new(self.core, level, self.works[0].layout),
            shards.iter().map(|shard| (*shard, self.seen[shard].clone())).collect(),
        );
        for (shard, reply) in shards.iter().zip(host.request(ShareKind::Read, checks).await) {
            if !matches!(CheckReply::read(&reply?.bytes), CheckReply::Passed { .. }) {
                changed.push(*shard);
            }
        }
        Ok(changed)
    }
}
