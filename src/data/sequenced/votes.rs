//! A core's vote on its part: the promise that nothing will refuse its writes, and that its values are in memory.
//!
//! A vote locks nothing. Until the last one, whoever needs a key to stay as it is refuses the runs that write it.

use gridkv_engine::command::Flags;
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::Frame;
use gridkv_net::request::Request;
use gridkv_net::sequence::{ALL_RUNS, RunSet};

use super::HeldPart;
use crate::data::cold::{ReplyWay, ValueNeed, each_key_of_frame};
use crate::data::{CoreState, buffers};

impl HeldPart {
    /// Refuses the runs that write a key which `is_meant`. Returns false if it is too late, and the part must run.
    pub(crate) fn veto(&self, keyspace: Keyspace, is_meant: impl Fn(KeyHash) -> bool) -> bool {
        let (mut runs, args) = (0, &mut Vec::new());
        for (run, frame) in self.frames().take_while(|_| self.batch.writes) {
            each_key_of_frame(keyspace, &frame, args, &mut |hash, _, _| runs |= if is_meant(hash) { run } else { 0 });
        }
        self.batch.ballot.veto(runs)
    }
}

impl CoreState {
    /// Takes the parts that have come, and votes on them. It refuses all unless it `may_promise`.
    pub(crate) fn take_parts(&mut self, may_promise: bool) {
        let (mut held, here) = (std::mem::take(&mut self.sequence.held), self.mesh.here());
        let known = held.len();
        self.sequence.lanes.take(|batch| {
            held.push(HeldPart { batch, here, promised: 0, keeps_alone: false, brought: None });
        });
        for part in held[known..].iter_mut().filter(|part| part.batch.needs_votes) {
            if !may_promise {
                part.batch.ballot.vote(ALL_RUNS);
            } else if self.store.entries().is_tiered() && self.cold.must_any_wait(&mut self.store, part.requests()) {
                self.bring_values(part);
            } else {
                self.vote(part);
            }
        }
        self.sequence.held = held;
    }

    /// Lets a part wait for the disk like any request, before its vote.
    #[cold]
    fn bring_values(&mut self, part: &mut HeldPart) {
        let (store, budget) = (&mut self.store, self.mesh.budget());
        let (mut requests, mut reserved, mut refused) = (buffers::take(), Reservation::default(), 0);
        for (run, frame) in part.frames() {
            let mut bytes = 0;
            each_key_of_frame(store.keyspace(), &frame, &mut Vec::new(), &mut |hash, key, need| {
                bytes += store.entries_mut().cold_len(hash, key).filter(|_| need == ValueNeed::Always).unwrap_or(0);
            });
            let fits = reserved.bytes() + bytes <= store.tiers().most_brought();
            if bytes <= FREE_BYTES || fits && budget.grant(&mut reserved, MemoryNeed::of(bytes), Urgency::Ahead) {
                requests.push(frame.head, frame.kind, &[frame.payload]);
            } else {
                refused |= run;
            }
        }
        part.batch.ballot.veto(refused);
        self.cold.keep_all(store, requests, ReplyWay::Vote);
        part.brought = Some((self.cold.last(), reserved));
    }

    /// Votes on the part that has waited for the disk with this ticket.
    pub(crate) fn on_values_brought(&mut self, ticket: u64) {
        let is_meant = |part: &HeldPart| part.brought.as_ref().is_some_and(|(own, _)| *own == ticket);
        let at = self.sequence.held.iter().position(is_meant).expect("no part runs before its vote");
        let mut part = self.sequence.held.swap_remove(at);
        self.vote(&mut part);
        self.sequence.lanes.number(&part.batch);
        self.sequence.held.push(part);
    }

    fn vote(&mut self, part: &mut HeldPart) {
        let refused = if part.batch.writes { self.promise(part) } else { 0 };
        part.batch.ballot.vote(refused);
    }

    /// Returns the runs whose writes it cannot promise.
    fn promise(&mut self, part: &mut HeldPart) -> RunSet {
        let may_share = self.settings.config.cluster.is_some();
        part.keeps_alone = may_share && self.flushes.begin(1);
        let is_alone = self.solo && part.keeps_alone == may_share;
        if !is_alone || self.blocked.pause.is_some() || self.store.budget().is_disk_full() {
            return ALL_RUNS;
        }
        let (mut refused, before) = (part.batch.ballot.refused(), self.sequence.promised);
        let mut args = Vec::new();
        for (run, frame) in part.frames() {
            if refused & run == 0 && (self.is_in_the_way(&frame, true) || !self.promise_room(&frame, &mut args)) {
                refused |= run;
            }
        }
        part.promised = self.sequence.promised - before;
        refused
    }

    fn promise_room<'f>(&mut self, frame: &Frame<'f>, args: &mut Vec<&'f [u8]>) -> bool {
        let Ok(Request::Command(spec, args, _)) = Request::read(frame, args) else { return false };
        if !spec.flags.contains(Flags::DENYOOM) {
            return true;
        }
        let writes = spec.keys(args).map(|at| (args[at].len(), args[at + 1].len()));
        self.store.promise_room(writes, &mut self.sequence.promised, self.now)
    }

    /// Whether a key of a frame has moved, or has a lock that does not go with it. A transaction changes its keys only
    /// at its own place in the sequence. So it minds a write only if it has read, and a read only if the key has
    /// expired: the transaction may have an earlier time, and prolong it.
    #[inline]
    pub(super) fn is_in_the_way(&mut self, frame: &Frame<'_>, writes: bool) -> bool {
        let (store, mut is_met) = (&mut self.store, false);
        if !store.pins().is_empty() || store.entries().may_have_layout() {
            each_key_of_frame(store.keyspace(), frame, &mut Vec::new(), &mut |hash, key, _| {
                is_met |= store.together().is_outdated(key)
                    || store.pins().holder_of(hash, key).is_some_and(|holder| {
                        store.pins().whole.is_some()
                            || if writes {
                                self.locks.holder(holder).has_read()
                            } else {
                                store.has_expired(hash, key, self.now)
                            }
                    });
            });
        }
        is_met
    }
}
