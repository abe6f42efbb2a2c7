//! A core's vote on its part: the promise that no lock, move or limit will stand in the way of its firm requests, and
//! that its values are in memory. A single command may still meet the limit of memory, and fails alone.
//!
//! A vote locks nothing. Until the last one, whoever needs a key to stay as it is refuses the runs that use it.

use gridkv_engine::command::forecast::ValueEffect;
use gridkv_engine::command::{Flags, Route, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::store::Store;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{Frame, FrameKind};
use gridkv_net::request::Request;
use gridkv_net::sequence::{ALL_RUNS, RunRefusal, RunSet};

use super::costs::{self, MOST_REPLY_BYTES, RunSpending};
use super::{HeldPart, PartOfRun, first_of, frames_of};
use crate::data::cold::{ReplyWay, ValueNeed, each_key_of_frame};
use crate::data::terms::PIECE;
use crate::data::{CoreState, buffers, room};

/// What a collection may take for an argument, besides its bytes.
const PER_ELEMENT: usize = 64;

impl HeldPart {
    /// The runs that write, and use a key which `is_meant`.
    fn runs_at(&self, keyspace: Keyspace, is_meant: impl Fn(KeyHash) -> bool) -> RunSet {
        let (mut runs, args) = (0, &mut Vec::new());
        for (run, frame) in frames_of(&self.batch, self.here).take_while(|_| self.batch.writes) {
            let look = &mut |hash, _: &[u8], _| runs |= if run.run.firm > 0 && is_meant(hash) { run.bit } else { 0 };
            each_key_of_frame(keyspace, &frame, args, look);
        }
        runs
    }

    /// Refuses those runs. Returns false if it is too late, and the part must run.
    pub(crate) fn veto(&self, keyspace: Keyspace, is_meant: impl Fn(KeyHash) -> bool) -> bool {
        self.batch.ballot.veto(self.runs_at(keyspace, is_meant))
    }

    /// The same for a transaction, which must wait for a part that insists.
    pub(crate) fn gives_way(&self, keyspace: Keyspace, is_meant: impl Fn(KeyHash) -> bool) -> bool {
        let runs = self.runs_at(keyspace, is_meant) & !self.batch.ballot.refused();
        // One that waits for a lock has promised nothing, and the holder may need further keys.
        runs == 0 || self.is_waiting || !self.batch.is_insistent && self.batch.ballot.veto(runs)
    }
}

impl CoreState {
    /// Takes the parts that have come, and votes on them. It refuses all unless it `may_promise`.
    pub(crate) fn take_parts(&mut self, may_promise: bool) {
        let (mut held, here) = (std::mem::take(&mut self.sequence.held), self.mesh.here());
        let known = held.len();
        for part in held.iter_mut().filter(|part| part.is_withdrawn) {
            part.is_withdrawn = false;
            part.batch.ballot.vote(if may_promise { 0 } else { ALL_RUNS });
        }
        self.sequence.lanes.take(|batch| {
            let (promised, ticket, is_waiting, is_withdrawn, withdrawals, reserved) = Default::default();
            held.push(HeldPart { batch, here, promised, ticket, is_waiting, is_withdrawn, withdrawals, reserved });
        });
        for part in held[known..].iter_mut().filter(|part| part.batch.voters.contains(&here)) {
            let may_wait = self.store.entries().is_tiered() || part.batch.is_insistent;
            if !may_promise || !self.solo {
                part.batch.ballot.vote(ALL_RUNS);
            } else if may_wait && self.cold.must_any_wait(&mut self.store, part.requests()) {
                self.wait_before_vote(part);
            } else {
                self.vote(part);
            }
        }
        self.sequence.held = held;
    }

    /// Lets those requests of a part wait that have to, like any others: for the disk, or for locks. One that insists
    /// waits with all, so that no lock comes meanwhile.
    #[cold]
    fn wait_before_vote(&mut self, part: &mut HeldPart) {
        let (store, cold, budget) = (&mut self.store, &self.cold, self.mesh.budget());
        let (mut requests, mut reserved, mut full) = (buffers::take(), Reservation::default(), 0);
        let (mut brought, most_brought, args) = (0, store.tiers().most_brought(), &mut Vec::new());
        let mut admit = |run: PartOfRun<'_>, request: u32, bytes: usize| {
            let mut fits = || {
                brought + bytes <= most_brought && budget.grant(&mut reserved, MemoryNeed::of(bytes), Urgency::Ahead)
            };
            let is_admitted = full & run.bit == 0 && (bytes <= FREE_BYTES || fits());
            if is_admitted {
                brought += bytes;
            } else {
                run.refuse_from(request, RunRefusal::TooMuch);
                full |= run.bit;
            }
            is_admitted
        };
        let waits = |store: &mut Store, hash: u64, request: &Request<'_>| {
            part.batch.is_insistent || cold.must_wait(store, KeyHash(hash), request)
        };
        for (run, frame) in frames_of(&part.batch, part.here) {
            if frame.kind == FrameKind::Group {
                for key in frame.keys(0).map_while(Result::ok) {
                    if waits(store, key.hash, &Request::Get(key.bytes))
                        && admit(
                            run,
                            key.index,
                            store.entries_mut().cold_len(KeyHash(key.hash), key.bytes).unwrap_or(0),
                        )
                    {
                        requests.push_keys(&frame.head, [key].into_iter());
                    }
                }
            } else if Request::read_start(&frame, args).is_ok_and(|request| waits(store, frame.head.hash, &request)) {
                let mut bytes = 0;
                each_key_of_frame(store.keyspace(), &frame, args, &mut |hash, key, need| {
                    bytes += store.entries_mut().cold_len(hash, key).filter(|_| need == ValueNeed::Always).unwrap_or(0);
                });
                if admit(run, frame.head.slot, bytes) {
                    requests.push(frame.head, frame.kind, &[frame.payload]);
                }
            }
        }
        self.cold.keep_all(store, requests, ReplyWay::Vote);
        (part.ticket, part.is_waiting, part.reserved) = (Some(self.cold.last()), true, reserved);
    }

    /// Votes on the part that has waited with this ticket.
    pub(crate) fn on_part_ready(&mut self, ticket: u64) {
        let at = self.sequence.held.iter().position(|part| part.ticket == Some(ticket));
        let mut part = self.sequence.held.swap_remove(at.expect("no part runs before its vote"));
        part.is_waiting = false;
        self.vote(&mut part);
        self.sequence.lanes.number(&part.batch);
        self.sequence.held.push(part);
    }

    fn vote(&mut self, part: &mut HeldPart) {
        let (before, vetoed) = (self.sequence.promised, part.batch.ballot.refused());
        let (mut args, mut last, mut spent, mut shown) = (Vec::new(), 0, RunSpending::default(), 0);
        for (run, frame) in frames_of(&part.batch, part.here).take_while(|_| part.batch.writes) {
            if std::mem::replace(&mut last, run.bit) != run.bit {
                (spent, shown) = (RunSpending::default(), 0);
            }
            let end = run.refused(vetoed).map_or(run.run.firm, |(request, _)| request.min(run.run.firm));
            // The promise also covers the reads behind the last write: to refuse them later would leave a gap.
            if end > 0 && self.is_in_the_way(&frame, true) {
                run.refuse_from(0, RunRefusal::Contended);
                continue;
            } else if first_of(&frame) >= end {
                continue;
            }
            let budget = self.mesh.budget().clone();
            let mut fits = |reply_bytes, work| {
                // Short replies take their memory as they are written.
                let is_free = spent.add(reply_bytes, work) && spent.reply_bytes - shown <= FREE_BYTES;
                is_free
                    || spent.add(0, 0) && {
                        let need = MemoryNeed::of(spent.reply_bytes - std::mem::replace(&mut shown, spent.reply_bytes));
                        budget.grant(&mut part.reserved, need, Urgency::Ahead)
                    }
            };
            let too_much = match frame.kind {
                FrameKind::Group => {
                    let mut keys = frame.keys(0).map_while(Result::ok).take_while(|key| key.index < end);
                    let (store, now) = (&mut self.store, self.now);
                    keys.find(|key| !fits(room::length(store, now, KeyHash(key.hash), key.bytes), 0)).map(|it| it.index)
                }
                _ => (!self.promise_request((run, &frame), &mut args, fits)).then_some(frame.head.slot),
            };
            too_much.inspect(|request| run.refuse_from(*request, RunRefusal::TooMuch));
        }
        part.promised = self.sequence.promised - before;
        part.batch.ballot.vote(0);
    }

    /// Whether a request can run. `fits` gets the bytes of its reply and of its work.
    fn promise_request<'f>(
        &mut self,
        (run, frame): (PartOfRun<'_>, &Frame<'f>),
        args: &mut Vec<&'f [u8]>,
        mut fits: impl FnMut(usize, usize) -> bool,
    ) -> bool {
        let Ok(Request::Command(spec, args, _)) = Request::read(frame, args) else { return true };
        let (store, now, is_whole) = (&mut self.store, self.now, run.whole_of(frame.head.slot).is_some());
        let mut reply_bytes = room::of_command(store, now, spec, args).bytes;
        let is_tight = self.mesh.budget().is_tight();
        if spec.shows_elements() && (is_tight || is_whole && !spec.flags.contains(Flags::FAST)) {
            let bytes = costs::value_bytes(store, now, spec.keys(args).map(|at| args[at]));
            if is_whole && bytes > MOST_REPLY_BYTES && !spec.flags.contains(Flags::FAST) {
                return false;
            }
            reply_bytes += if is_tight { bytes.min(PIECE) } else { 0 };
        }
        fits(reply_bytes, costs::work_of(store, now, spec, args))
            && !(spec.may_be_prepared(args) && spec.needs_preparation(args, store, now, None))
            && (!is_whole || self.promise_room(spec, args))
    }

    /// Whether a command may later run without limits.
    fn promise_room(&mut self, spec: &Spec, args: &[&[u8]]) -> bool {
        if spec.flags.contains(Flags::WRITE) && self.store.budget().is_disk_full() {
            return false;
        } else if !spec.flags.contains(Flags::DENYOOM) {
            return true;
        }
        let (store, promised, now) = (&mut self.store, &mut self.sequence.promised, self.now);
        if matches!(spec.route, Route::Split(_)) {
            return store.promise_room(spec.keys(args).map(|at| (args[at].len(), args[at + 1].len())), promised, now);
        }
        let key = args[spec.first_key as usize];
        let bytes = match spec.forecast(args, &mut |_| 0).effect {
            ValueEffect::Write(offset, len) => offset.saturating_add(len),
            _ => args[2..].iter().map(|arg| arg.len() + PER_ELEMENT).sum(),
        };
        store.promise_room([(key.len(), bytes)].into_iter(), promised, now)
    }

    /// Whether a key of a frame has moved, or has a lock that does not go with it.
    #[inline]
    pub(super) fn is_in_the_way(&mut self, frame: &Frame<'_>, writes: bool) -> bool {
        let mut is_met = false;
        if self.may_be_in_the_way() {
            each_key_of_frame(self.store.keyspace(), frame, &mut Vec::new(), &mut |hash, key, _| {
                is_met |= self.is_key_in_the_way((hash, key), writes);
            });
        }
        is_met
    }

    #[inline]
    pub(super) fn may_be_in_the_way(&self) -> bool {
        !self.store.pins().is_empty() || self.store.entries().may_have_layout()
    }

    /// A transaction changes its keys only at its own place in the sequence. So it minds a run that writes only if it
    /// has read, and another run only if the key has expired: the transaction may have an earlier time, and prolong it.
    pub(super) fn is_key_in_the_way(&mut self, (hash, key): (KeyHash, &[u8]), writes: bool) -> bool {
        let store = &mut self.store;
        store.together().is_outdated(key)
            || store.pins().holder_of(hash, key).is_some_and(|holder| {
                store.pins().whole.is_some()
                    || if writes {
                        self.locks.holder(holder).has_read()
                    } else {
                        store.has_expired(hash, key, self.now)
                    }
            })
    }
}
