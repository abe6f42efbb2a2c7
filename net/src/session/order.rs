//! Ordered pipelines: each request of a connection takes effect after all earlier ones, whatever its keys.
//!
//! Without that, requests for different cores or shards run side by side, and only those for one key keep their order
//! (`claims`). With it a request waits for the replies to all earlier ones. On a node that is alone, the plain commands
//! that arrive together are one request (`runs`), and so they are in a cluster with a sequencer. In any other, only
//! writes to one shard of the replicated log go on together, because they enter that log in their order.

use std::ops::Range;

use gridkv_engine::command::{CommandId, Route, Spec};

use super::claims::Touch;
use super::route::touch_of;
use super::runs::{InputSpan, RUN_BYTES, are_bounded, stays_in_run};
use super::{Ahead, Backplane, LogWait, Multi, ReplyMode, Session, SessionOrder};
use crate::request::{RequestPlan, ShardSharing};
use crate::resp::{ArgumentSpan, Short};
use crate::sequence::ClusterSequencer;

impl Session {
    /// Takes over its own choice, or that of the node. Returns the offsets of the input, from `at` on, at which
    /// commands may begin without a further look.
    #[inline]
    pub(super) fn choose_order(&mut self, at: usize, back: &impl Backplane) -> Range<usize> {
        let (limits, chosen) = (back.limits(), self.client.is_ordered);
        let (sharing, wants_runs) = (back.sharing(), chosen.unwrap_or(limits.are_runs_ordered));
        let sequencer = if sharing == ShardSharing::Logged { back.sequencer() } else { ClusterSequencer::Unwanted };
        self.order = match sequencer {
            _ if sharing == ShardSharing::Alone && wants_runs => SessionOrder::InRuns,
            ClusterSequencer::Present if wants_runs => SessionOrder::InRuns,
            ClusterSequencer::Missing if wants_runs => SessionOrder::OneByOne,
            _ if chosen.unwrap_or(limits.are_pipelines_ordered) => SessionOrder::OneByOne,
            _ => SessionOrder::PerKey,
        };
        if self.order != SessionOrder::InRuns {
            // It may move to a core with another log.
            self.log_wait = LogWait::Done;
        }
        let has_all_keys = || back.placement().cores() == 1 && !back.may_hold() && !self.is_waiting();
        self.is_in_place = self.order == SessionOrder::InRuns && sharing == ShardSharing::Alone && has_all_keys();
        at..if self.order != SessionOrder::InRuns || self.is_in_place { usize::MAX } else { at }
    }

    /// Whether the next command must wait for the end of the last one, or for its changes to be in the log.
    #[inline]
    pub(super) fn awaits_last(&mut self, back: &mut impl Backplane, out: &[u8]) -> bool {
        let is_known = self.log_wait == LogWait::Done
            || self.log_wait == LogWait::Heard && out.is_empty() && self.reply_mode == ReplyMode::On;
        if self.is_waiting() {
            // A subscriber only waits until other cores know its channels.
            return !self.only_listens();
        }
        !is_known && self.awaits_log(back)
    }

    #[inline(never)]
    fn awaits_log(&mut self, back: &mut impl Backplane) -> bool {
        let position = if let LogWait::Until(position) = self.log_wait { position } else { back.log_position() };
        let is_safe = back.is_logged(position);
        self.log_wait = if is_safe { LogWait::Done } else { LogWait::Until(position) };
        !is_safe
    }

    /// Lets the command at these offsets go by itself. Returns them.
    #[inline]
    pub(super) fn go_alone(&mut self, command: Range<usize>) -> Range<usize> {
        (self.is_in_place, self.log_wait) = (false, LogWait::Heard);
        command
    }

    /// Decides on the commands from an offset on, and moves it behind those that are done. Returns the offsets at which
    /// commands may begin; `None` if the session has stalled.
    pub(super) fn next_span(
        &mut self,
        (input, at): (&[u8], &mut usize),
        tools: (&mut Vec<ArgumentSpan>, bool),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> Option<Range<usize>> {
        let (start, span) = (*at, self.begin_span(&input[*at..], tools, back, out));
        let alone = self.go_alone(start..start + 1);
        match span {
            InputSpan::InPlace(len) => {
                self.is_in_place = true;
                Some(start..start + len)
            }
            InputSpan::Alone => Some(alone),
            InputSpan::Done(len) => {
                *at += len;
                Some(*at..*at)
            }
            InputSpan::Waits => {
                self.stalled = true;
                None
            }
        }
    }

    /// Whether a command goes on although the time of its pipeline is over, because it belongs to a run.
    #[cold]
    pub(super) fn keeps_core(&self, spec: &'static Spec, args: &[&[u8]], back: &mut impl Backplane) -> bool {
        match (spec.route, &self.multi) {
            _ if self.is_drafting() => true,
            _ if !self.is_in_place || !(1..RUN_BYTES).contains(&self.bytes_in_span) => false,
            (Route::Key | Route::Shard | Route::Split(_), _) => {
                back.has_time_in_run(Some(self.client.database), spec, args)
            }
            (_, Some(Multi { queue, .. })) if spec.id == CommandId::EXEC => {
                are_bounded(queue, |spec, args| back.has_time_in_run(None, spec, args))
            }
            _ => stays_in_run(spec),
        }
    }

    /// Runs the command at an offset on the short path, if it is a usual GET or SET. Returns where reading goes on;
    /// the session has stalled if that is the same offset. `ahead` is empty.
    #[inline(never)]
    pub(super) fn run_short_in_order(
        &mut self,
        ahead: &mut Vec<Ahead>,
        (input, at): (&[u8], usize),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> Option<usize> {
        let Short { key, value, consumed } = self.decoder.short(&input[at..], &back.limits().wire)?;
        self.may_run_short(key.of(&input[at..]), value.is_some()).then_some(())?;
        self.look_ahead(input, at..at + consumed, back);
        let command = Ahead::new(input, at, (key, value), self.client.database, &mut self.inner_keys, back);
        let id = if value.is_some() { CommandId::SET } else { CommandId::GET };
        if self.awaits_earlier(id.spec(), &RequestPlan::Owner(command.hash), back) {
            self.stalled = true;
            return Some(at);
        }
        ahead.push(command);
        Some(self.run_ahead(ahead, input, back, out).unwrap_or(at + consumed))
    }

    /// Whether a command of an ordered pipeline must wait for earlier replies.
    #[inline(never)]
    pub(super) fn awaits_earlier(&mut self, spec: &Spec, plan: &RequestPlan, back: &impl Backplane) -> bool {
        let shard = match plan {
            RequestPlan::Owner(hash) if touch_of(spec, back) == Touch::OrderedWrite => {
                Some(back.placement().keyspace().shard(*hash))
            }
            _ => None,
        };
        // Behind a barrier only the MULTI and EXEC of a batch come here, and those run in turn.
        if self.is_waiting() && self.barrier.is_none() {
            return shard.is_none() || shard != self.written_shard;
        }
        self.written_shard = shard;
        false
    }
}
