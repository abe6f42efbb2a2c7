//! Runs a core's part of a batch, at its place in the sequence.
//!
//! Writes have been promised, so no limit applies to them. A read has no effect, so a core may still refuse it here.

use std::panic::{AssertUnwindSafe, catch_unwind};

use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::Hlc;
use gridkv_net::frame::{Batch, Frame, FrameKind, GroupKey, ReplyStatus};
use gridkv_net::mesh::{CoreId, REPLIES_PER_TURN};
use gridkv_net::request::Request;
use gridkv_net::sequence::ALL_RUNS;

use super::HeldPart;
use crate::clock::unix_ms;
use crate::data::run::{CallSender, inject_fault};
use crate::data::serve::{self, Serving};
use crate::data::terms::ReplyTerms;
use crate::data::{CoreState, room};

/// Keys whose cache misses overlap.
const WINDOW: usize = 16;

/// Refuses the requests of a frame, but for the first keys of a group that are `done`.
#[cold]
fn refuse(frame: &Frame<'_>, done: usize, replies: &mut Batch) {
    if frame.kind != FrameKind::Group {
        return replies.push_reply(&frame.head, ReplyStatus::Done, 0, b"");
    }
    for key in frame.keys(done).map_while(Result::ok) {
        replies.push_reply(&frame.head.of_key(key.index), ReplyStatus::Done, 0, b"");
    }
}

impl CoreState {
    /// Advances the time of a core that cannot catch up now, unless a part with an earlier time may be waiting.
    pub(crate) fn read_clock(&mut self) {
        let now = unix_ms();
        if !self.sequence.lanes.bell.is_behind() {
            self.now = now;
        }
    }

    /// Runs a part that has its number. It refuses all reads unless it `may_read`.
    pub(crate) fn run_sequenced(&mut self, part: HeldPart, may_read: bool) {
        let (home, writes, ballot) = (part.batch.home, part.batch.writes, &part.batch.ballot);
        let mut refused = if writes || may_read && self.solo { ballot.refused() } else { ALL_RUNS };
        let time = ballot.time(unix_ms);
        let later = std::mem::replace(&mut self.now, time).max(time);
        let mut replies = std::mem::take(self.replies_to(home));
        let limits = writes.then(|| self.store.budget_mut().lift_limits());
        self.store.keep_unsplit(true);
        let (mut args, mut last_run, mut stop_at) = (Vec::new(), 0, 0);
        for (run, frame) in part.frames() {
            if std::mem::replace(&mut last_run, run) != run {
                stop_at = replies.bytes().len() + REPLIES_PER_TURN;
            }
            let before = replies.len();
            let is_done = match frame.kind {
                _ if refused & run != 0 || !writes && self.is_in_the_way(&frame, false) => false,
                FrameKind::Group => self.read_group(&frame, stop_at, &mut replies),
                _ => self.run_frame((home, &frame), &mut args, (!writes).then_some(stop_at), &mut replies),
            };
            if !is_done {
                refused |= run;
                refuse(&frame, replies.len() - before, &mut replies);
            }
        }
        if let Some(kept) = self.kept.as_mut().filter(|_| writes && ballot.refused() != ALL_RUNS) {
            kept.keep_joint(&mut self.store, Hlc::at(time));
        }
        self.store.keep_unsplit(false);
        limits.into_iter().for_each(|limits| self.store.budget_mut().restore_limits(limits));
        *self.replies_to(home) = replies;
        (self.now, self.sequence.promised) = (later, self.sequence.promised - part.promised);
        if home != part.here {
            self.metrics.record_served(part.requests().len());
        }
        part.brought.iter().for_each(|(ticket, _)| self.store.release(*ticket));
        drop(part.keeps_alone.then(|| self.flushes.part()));
    }

    fn replies_to(&mut self, home: CoreId) -> &mut Batch {
        if home == self.mesh.here() { &mut self.sequence.own_replies } else { self.mesh.replies(home) }
    }

    /// Runs a command, unless it reads and its reply would end behind `stop_at`, or has no room.
    fn run_frame<'f>(
        &mut self,
        (home, frame): (CoreId, &Frame<'f>),
        args: &mut Vec<&'f [u8]>,
        stop_at: Option<usize>,
        replies: &mut Batch,
    ) -> bool {
        let request = Request::read(frame, args).expect("a session has written it");
        if let Some(stop_at) = stop_at {
            let need = room::need_of(&mut self.store, self.now, KeyHash(frame.head.hash), &request).bytes;
            if replies.bytes().len() + need > stop_at || !replies.make_room(self.mesh.budget(), need) {
                return false;
            }
        }
        let Serving { mut runner, buffer, .. } = self.serving(None);
        runner.sender = CallSender::of(&frame.head, Some(home));
        serve::answer(&mut runner, (&frame.head, request), ReplyTerms::default(), buffer, replies);
        true
    }

    /// Reads strings under the same conditions. Returns whether it has read all; a task will report an error.
    fn read_group(&mut self, frame: &Frame<'_>, stop_at: usize, replies: &mut Batch) -> bool {
        let (store, budget, now) = (&mut self.store, self.mesh.budget(), self.now);
        let mut keys = frame.keys(0).map_while(Result::ok);
        let (mut window, mut goes_on) = ([GroupKey { hash: 0, index: 0, bytes: b"" }; WINDOW], true);
        let read = AssertUnwindSafe(|| {
            while goes_on && let len @ 1.. = window.iter_mut().zip(&mut keys).map(|(place, key)| *place = key).count() {
                window[..len].iter().for_each(|key| inject_fault(&[key.bytes]));
                store.heat().note_reads(&window[..len], |key| (KeyHash(key.hash), key.bytes));
                let put = |key: &GroupKey<'_>, value: Result<Option<&[u8]>, gridkv_engine::store::StoreError>| {
                    goes_on = value.as_ref().err().is_none_or(|error| error.is_wrong_type());
                    let value = value.unwrap_or(None);
                    let len = value.map_or(0, <[u8]>::len);
                    goes_on &= replies.bytes().len() + len <= stop_at && replies.make_room(budget, len);
                    if goes_on {
                        replies.push_value(&frame.head, key.index, value);
                    }
                    goes_on
                };
                store.values(&window[..len], |key| (KeyHash(key.hash), key.bytes), now, put);
            }
        });
        catch_unwind(read).is_ok() && goes_on
    }
}
