//! The course of a call at the owners of its keys: the first pass, its turns in the lines, and undoing a pop.
//!
//! A call joins a line before its attempt at that key. So each change is seen by the attempt, or opens the line.

use std::sync::Arc;

use gridkv_engine::command::blocking::AwaitedElements;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::KeyListener;
use gridkv_net::errors::ErrorCode;

use super::BlockedStep;
use crate::cluster::ClusterPart;
use crate::cores::Core;
use crate::data::CoreState;
use crate::data::blocked::call::{BlockedCall, ClaimRelease};
use crate::data::blocked::callers::after_ms;
use crate::data::blocked::lines::LineTurn;
use crate::data::blocked::probe::ProbeAim;
use crate::data::blocked::reply::AttemptReply;
use crate::data::blocked::{AttemptPurpose, BlockedWork, FirstPass, probe};

/// The pause after an attempt that has failed, and between two looks for idle entries.
const RETRY_MS: u64 = 200;
/// Most streams of one attempt whose `$` must be looked up first.
const NEWEST_AT_ONCE: usize = 64;
const NOW_A_REPLICA: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

/// Whether a primary tells the changes of a key, because this core's store does not show them.
fn is_elsewhere(core: &Core, hash: KeyHash) -> bool {
    core.cluster_part.borrow().as_ref().and_then(ClusterPart::log).is_some_and(|log| log.awaits_elsewhere(hash))
}

impl BlockedStep<'_> {
    /// Goes on with the first pass: tries the next keys that one request can name.
    pub(super) fn visit(&mut self, call: Arc<BlockedCall>, pass: FirstPass) {
        let (owners, mut first) = (&self.core.topology.owners, pass.next_key);
        let is_solo = self.state.solo;
        let place_of = |hash: KeyHash| if is_solo { owners.owner_of(hash).0 } else { owners.keyspace().shard(hash).0 };
        let is_apart = || call.hashes.iter().any(|hash| place_of(*hash) != place_of(call.hashes[0]));
        if let Some(keys) = &pass.candidates {
            first = keys.get(keys.partition_point(|key| *key < first)).map_or(call.hashes.len(), |key| *key);
        } else if first == 0 && !pass.has_groups && call.command.question_for_group(0).is_some() && is_apart() {
            return self.begin_probe(&call, ProbeAim::Groups);
        } else if first == 0 && !self.state.solo && probe::is_worth(&call.hashes, owners.keyspace()) {
            return self.begin_probe(&call, ProbeAim::Elements);
        }
        let Some(&hash) = call.hashes.get(first).filter(|_| !call.is_called_off()) else {
            return match AttemptReply::joined(pass.found, self.state.mesh.budget()) {
                None if call.command.timeout_ms.is_some() => self.release(call),
                reply => self.finish(call, reply),
            };
        };
        if owners.owner_of(hash) != self.core.id {
            return self.send(owners.owner_of(hash), BlockedWork::Visit(call, pass));
        }
        if first == 0 && !pass.is_hinted && pass.candidates.is_none() && self.needs_hint(&call) {
            return self.begin_probe(&call, ProbeAim::Hint);
        }
        let most = if call.command.awaits == AwaitedElements::Entries { NEWEST_AT_ONCE } else { usize::MAX };
        let keys = first
            ..first + call.hashes[first..].iter().take(most).take_while(|it| place_of(**it) == place_of(hash)).count();
        if let Some((key, words)) = keys.clone().find_map(|key| Some((key, call.command.question_for_newest(key)?))) {
            return self.attempt(&call, &words, AttemptPurpose::Newest(pass, key));
        }
        keys.clone().for_each(|key| self.join(&call, key));
        let pass = FirstPass { first_key: first, next_key: keys.end, ..pass };
        if !self.is_behind_other_shards(&call, first) {
            self.attempt_at(&call, keys, AttemptPurpose::First(pass));
        } else if pass.candidates.is_some() {
            self.attempt_up_to(&call, keys.end, AttemptPurpose::First(pass));
        } else {
            let names = call.command.keys()[keys].iter().map(|name| &**name);
            self.attempt(
                &call,
                &Vec::from_iter([&b"exists"[..]].into_iter().chain(names)),
                AttemptPurpose::Trial(pass),
            );
        }
    }

    /// Whether this node's copy lacks the first key of a pop that has further ones in other shards.
    fn needs_hint(&mut self, call: &BlockedCall) -> bool {
        let (hash, now) = (call.hashes[0], self.state.now);
        self.is_behind_other_shards(call, call.hashes.len() - 1)
            && self.core.replicated_log().is_some_and(|log| log.view().placement_of(hash).is_readable(log.view().me))
            && !self.state.store.exists(hash, &call.command.keys()[0], now)
    }

    pub(super) fn join(&mut self, call: &Arc<BlockedCall>, key: usize) {
        if call.command.timeout_ms.and(call.command.min_idle_ms).is_some() {
            self.open_later(call.hashes[key]);
        }
        if call.command.timeout_ms.is_some() && self.state.blocked.lines.join(call, key) {
            self.state.store.observers_mut().await_key(KeyListener::Here, call.hashes[key]);
            if let Some(part) = &mut *self.core.cluster_part.borrow_mut() {
                let now = part.now();
                part.log_mut().into_iter().for_each(|log| log.await_key(now, call.hashes[key]));
            }
        }
    }

    pub(super) fn leave(&mut self, call: &BlockedCall) {
        for (key, &hash) in call.hashes.iter().enumerate() {
            if self.state.blocked.lines.leave(call, key) {
                self.state.store.observers_mut().unawait_key(KeyListener::Here, hash);
                if let Some(log) = self.core.cluster_part.borrow_mut().as_mut().and_then(ClusterPart::log_mut) {
                    log.unawait_key(hash);
                }
            }
        }
    }

    /// Opens the lines whose keys have changed on other nodes.
    pub(super) fn take_hints(&mut self) {
        if let Some(log) = self.core.cluster_part.borrow_mut().as_mut().and_then(ClusterPart::log_mut) {
            log.take_hints().into_iter().for_each(|hash| self.state.blocked.lines.on_change(hash));
        }
    }

    /// Gives turns until none is due; a move may open the next line. Returns whether it gave any.
    pub(super) fn serve_lines(&mut self) -> bool {
        let (core, mut any) = (self.core, false);
        loop {
            let CoreState { store, blocked, now, .. } = &mut *self.state;
            let changed = store.observers_mut().take_awaited_changes(KeyListener::Here).into_iter();
            changed.filter(|hash| !is_elsewhere(core, *hash)).for_each(|hash| blocked.lines.on_change(hash));
            let supply = |call: &BlockedCall, key: usize| match is_elsewhere(core, call.hashes[key]) {
                true => 1,
                false => call.command.supply(key, store, *now),
            };
            let next = if blocked.pause.is_none() { blocked.lines.next_turn(supply) } else { None };
            let Some((call, turn)) = next else { return any };
            any = true;
            self.take_turn(call, turn);
        }
    }

    pub(super) fn take_turn(&mut self, call: Arc<BlockedCall>, turn: LineTurn) {
        if call.writes() && self.state.following.is_on() {
            self.on_turn_over(call, turn, AttemptReply::error(NOW_A_REPLICA));
        } else if self.is_behind_other_shards(&call, turn.key) {
            self.attempt_up_to(&call, turn.key + 1, AttemptPurpose::WokenWithEarlier(turn));
        } else {
            self.attempt_in_turn(&call, turn);
        }
    }

    fn attempt_in_turn(&mut self, call: &Arc<BlockedCall>, turn: LineTurn) {
        self.attempt_at(call, turn.key..turn.key + 1, AttemptPurpose::Woken(turn));
    }

    pub(super) fn on_reply(&mut self, call: Arc<BlockedCall>, purpose: AttemptPurpose, reply: AttemptReply) {
        let has_failed = reply.error_text().is_some();
        let pass = match purpose {
            // An earlier key of another type must not keep the call from its own.
            AttemptPurpose::WokenWithEarlier(turn) if reply.error_code() == Some(ErrorCode::WrongType) => {
                return self.attempt_in_turn(&call, turn);
            }
            AttemptPurpose::Woken(turn) | AttemptPurpose::WokenWithEarlier(turn) => {
                return self.on_turn_over(call, turn, reply);
            }
            AttemptPurpose::Trial(pass) if reply.is_zero() => pass,
            AttemptPurpose::Trial(pass) if !has_failed => {
                return self.attempt_up_to(&call, pass.next_key, AttemptPurpose::First(pass));
            }
            AttemptPurpose::Probe(probe, key) => return self.on_answer(call, probe, key, reply),
            AttemptPurpose::Undo(taken) => return self.on_undone(call, taken, &reply),
            AttemptPurpose::Newest(pass, key) if !has_failed => {
                call.command.set_newest(key, reply.strings().next());
                pass
            }
            AttemptPurpose::First(pass) if reply.is_null() => {
                call.command.set_mark(pass.first_key..pass.next_key, reply.aux);
                pass
            }
            AttemptPurpose::First(mut pass) if !has_failed && call.command.reads_streams() => {
                pass.found.push(reply);
                pass
            }
            // What a group has delivered must reach the consumer. Its next call meets the error.
            AttemptPurpose::First(pass) if call.writes() && !pass.found.is_empty() => pass,
            AttemptPurpose::First(_) | AttemptPurpose::Trial(_) | AttemptPurpose::Newest(..) => {
                return self.finish(call, Some(reply));
            }
        };
        self.state.blocked.work.push_front(BlockedWork::Visit(call, pass));
    }

    fn on_turn_over(&mut self, call: Arc<BlockedCall>, turn: LineTurn, reply: AttemptReply) {
        // A key of another type is as good as none, except as the target of a move or the stream of a group.
        let minds_type =
            call.command.target().is_some() || matches!(call.command.awaits, AwaitedElements::Undelivered(_));
        let was_vain = reply.is_null()
            || reply.is_passing_failure()
            || !minds_type && reply.error_code() == Some(ErrorCode::WrongType);
        if reply.is_null() {
            call.command.set_mark(turn.key..turn.key + 1, reply.aux);
        }
        self.state.blocked.lines.end_turn(&call, turn, was_vain);
        if reply.is_passing_failure() {
            self.open_later(call.hashes[turn.key]);
        }
        if was_vain { self.release(call) } else { self.finish(call, Some(reply)) }
    }

    /// Opens the lines of a key in a moment, even if it does not change.
    pub(super) fn open_later(&mut self, hash: KeyHash) {
        let blocked = &mut self.state.blocked;
        blocked.delayed.extend(blocked.retried.is_empty().then(|| (after_ms(RETRY_MS), BlockedWork::Retry)));
        blocked.retried.insert(hash);
    }

    fn release(&mut self, call: Arc<BlockedCall>) {
        match call.release() {
            ClaimRelease::Nothing => {}
            ClaimRelease::Look => self.tell_owners(&call, BlockedWork::Look),
            ClaimRelease::End => self.finish(call, None),
        }
    }

    pub(super) fn finish(&mut self, call: Arc<BlockedCall>, reply: Option<AttemptReply>) {
        self.leave(&call);
        match call.terms.client {
            // The output of a connection has its own gate.
            Some(_) => self.send(call.terms.home, BlockedWork::Done(call, reply)),
            None => self.state.blocked.push_gated(call.terms.home, BlockedWork::Done(call, reply)),
        }
    }

    /// Puts the elements of a reply back.
    pub(super) fn undo(&mut self, call: Arc<BlockedCall>, taken: AttemptReply) {
        let Some(words) = call.command.undo(&taken.strings().collect::<Vec<_>>()) else { return };
        let owner = self.core.topology.owners.owner_of(self.state.store.locate(words[1]));
        if owner != self.core.id {
            return self.send(owner, BlockedWork::Undo(call, taken));
        }
        let words: Vec<Vec<u8>> = words.into_iter().map(<[u8]>::to_vec).collect();
        self.attempt(&call, &words, AttemptPurpose::Undo(taken));
    }

    fn on_undone(&mut self, call: Arc<BlockedCall>, taken: AttemptReply, reply: &AttemptReply) {
        if reply.is_passing_failure() || reply.error_code().is_some_and(ErrorCode::lacks_room) {
            self.state.blocked.delayed.push_back((after_ms(RETRY_MS), BlockedWork::Undo(call, taken)));
        } else if let Some(error) = reply.error_text().map(String::from_utf8_lossy) {
            let command = call.command.spec.name;
            tracing::warn!(command, %error, "the caller of a pop has left, and putting its elements back has failed");
        }
    }
}
