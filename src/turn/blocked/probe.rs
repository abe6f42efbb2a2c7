//! Carries out the [probe](crate::data::blocked::probe) of a call's keys, and begins its first pass with the result.

use std::collections::BTreeMap;
use std::sync::Arc;

use gridkv_engine::command::blocking::IN_XREADGROUP;
use gridkv_net::errors::ErrorCode;

use super::BlockedStep;
use crate::data::blocked::call::BlockedCall;
use crate::data::blocked::probe::{KeyProbe, LANES, ProbeAim};
use crate::data::blocked::reply::AttemptReply;
use crate::data::blocked::{AttemptPurpose, BlockedWork, FirstPass};

impl BlockedStep<'_> {
    pub(super) fn begin_probe(&mut self, call: &Arc<BlockedCall>, aim: ProbeAim) {
        let probe = Arc::new(KeyProbe::of(call.hashes.len(), aim));
        (0..call.hashes.len().min(LANES)).for_each(|key| self.go_to(call.clone(), probe.clone(), key));
    }

    /// Takes a lane to a key, or ends it.
    fn go_to(&mut self, call: Arc<BlockedCall>, probe: Arc<KeyProbe>, key: usize) {
        if let Some(&hash) = call.hashes.get(key).filter(|_| !call.is_called_off()) {
            self.send(self.core.topology.owners.owner_of(hash), BlockedWork::Probe(call, probe, key));
        } else if let Some(replies) = probe.end_lane() {
            match probe.aim {
                ProbeAim::Elements => self.end_probe(call, replies),
                ProbeAim::Hint => self.follow_hint(call, &replies),
                ProbeAim::Groups => self.on_groups(call, replies),
            }
        }
    }

    pub(super) fn ask_key(&mut self, call: &Arc<BlockedCall>, probe: Arc<KeyProbe>, key: usize) {
        if let Some(words) = call.command.question_for_group(key).filter(|_| probe.aim == ProbeAim::Groups) {
            return self.attempt(call, &words, AttemptPurpose::Probe(probe, key));
        }
        self.join(call, key);
        let purpose = AttemptPurpose::Probe(probe, key);
        match call.command.question_for_newest(key) {
            Some(words) => self.attempt(call, &words, purpose),
            None if call.command.reads_streams() => self.attempt_at(call, key..key + 1, purpose),
            None => self.attempt(call, &[b"exists", &*call.command.keys()[key]], purpose),
        }
    }

    pub(super) fn on_answer(&mut self, call: Arc<BlockedCall>, probe: Arc<KeyProbe>, key: usize, reply: AttemptReply) {
        if reply.error_text().is_none() && call.command.question_for_newest(key).is_some() {
            call.command.set_newest(key, reply.strings().next());
            return self.go_to(call, probe, key);
        } else if reply.is_null() {
            call.command.set_mark(key..key + 1, reply.aux);
        } else if !reply.is_zero() {
            probe.note(key, reply);
        }
        self.go_to(call, probe, key + LANES);
    }

    fn on_groups(&mut self, call: Arc<BlockedCall>, replies: BTreeMap<usize, AttemptReply>) {
        let Some(mut error) = replies.into_values().find(|reply| reply.error_text().is_some()) else {
            return self
                .state
                .blocked
                .push(BlockedWork::Visit(call, FirstPass { has_groups: true, ..FirstPass::default() }));
        };
        if error.error_code() == Some(ErrorCode::NoGroup) {
            error.bytes = [error.bytes.trim_ascii_end(), IN_XREADGROUP.as_bytes(), b"\r\n"].concat();
        }
        self.finish(call, Some(error));
    }

    fn follow_hint(&mut self, call: Arc<BlockedCall>, replies: &BTreeMap<usize, AttemptReply>) {
        let pass = FirstPass { is_hinted: true, ..FirstPass::default() };
        match replies.first_key_value().filter(|(_, reply)| reply.error_text().is_none() && !call.is_called_off()) {
            Some((&key, _)) if self.is_behind_other_shards(&call, key) => {
                self.attempt_up_to(&call, key + 1, AttemptPurpose::First(FirstPass { next_key: key + 1, ..pass }));
            }
            _ => self.state.blocked.push(BlockedWork::Visit(call, pass)),
        }
    }

    fn end_probe(&mut self, call: Arc<BlockedCall>, replies: BTreeMap<usize, AttemptReply>) {
        let mut pass = FirstPass::default();
        if call.command.reads_streams() {
            let (errors, found): (Vec<_>, _) = replies.into_values().partition(|reply| reply.error_text().is_some());
            // What a group has delivered must reach the consumer. Its next call meets the error.
            if let Some(error) = errors.into_iter().next().filter(|_| !call.writes() || found.is_empty()) {
                return self.finish(call, Some(error));
            }
            (pass.found, pass.candidates) = (found, Some(Vec::new()));
        } else {
            // One attempt at least checks the other arguments.
            pass.candidates = Some(replies.into_keys().chain([call.hashes.len() - 1]).collect());
        }
        self.state.blocked.push(BlockedWork::Visit(call, pass));
    }
}
