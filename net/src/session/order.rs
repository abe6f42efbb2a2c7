//! Ordered pipelines: each request of a connection takes effect after all earlier ones, whatever its keys.
//!
//! Without that, requests for different cores or shards run side by side, and only those for one key keep their order
//! (`claims`). With it a request waits for the replies to all earlier ones. On a node that is alone, the plain commands
//! that arrive together are one request (`runs`), and so they are in a cluster with a sequencer. In any other they go
//! one by one (`unsequenced`).

use std::ops::Range;

use gridkv_engine::command::{CommandId, Route, Spec};
use gridkv_engine::hash::ShardId;

use super::runs::{InputSpan, RUN_BYTES, are_bounded, stays_in_run};
use super::{Backplane, CoreFacts, Multi, ReplyMode, SequencedRuns, Session};
use crate::request::ShardSharing;
use crate::resp::ArgumentSpan;
use crate::sequence::ClusterSequencer;

/// How a session keeps its commands in order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum SessionOrder {
    #[default]
    PerKey,
    InRuns,
    OneByOne,
}

/// Whether this core's log has what a connection has done here. If not, a crash could leave a later command of
/// another core without it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum LogWait {
    #[default]
    Done,
    /// It has when the replies have left.
    Heard,
    /// Some command has no reply that would tell.
    Unheard,
    /// It has at this position.
    Until(u64),
}

/// Where a session is in its pipeline.
#[derive(Debug, Default)]
pub(super) struct PipelineCourse {
    /// As of the last command.
    pub(super) way: SessionOrder,
    /// Whether the present command is one of several in an ordered pipeline that run in place.
    pub(super) is_in_place: bool,
    /// The bytes of those commands before the present one.
    pub(super) bytes_in_span: usize,
    pub(super) log_wait: LogWait,
    /// While commands go one by one: the shard to which all pending requests write, if so.
    pub(super) written_shard: Option<ShardId>,
}

impl Session {
    /// Takes over its own choice, or that of the node. Returns the offsets of the input, from `at` on, at which
    /// commands may begin without a further look.
    #[inline]
    pub(super) fn choose_order(&mut self, at: usize, back: &(impl CoreFacts + SequencedRuns)) -> Range<usize> {
        let (limits, chosen) = (back.limits(), self.client.is_ordered);
        let (sharing, wants_runs) = (back.sharing(), chosen.unwrap_or(limits.are_runs_ordered));
        self.order.way = match sharing {
            ShardSharing::Alone if wants_runs => SessionOrder::InRuns,
            ShardSharing::Logged if wants_runs && back.sequencer() == ClusterSequencer::Present => SessionOrder::InRuns,
            ShardSharing::Logged if wants_runs => SessionOrder::OneByOne,
            _ if chosen.unwrap_or(limits.are_pipelines_ordered) => SessionOrder::OneByOne,
            _ => SessionOrder::PerKey,
        };
        if self.order.way != SessionOrder::InRuns {
            // It may move to a core with another log.
            self.order.log_wait = LogWait::Done;
        }
        if self.order.way != SessionOrder::OneByOne {
            self.order.written_shard = None;
        }
        let has_all_keys = || back.placement().cores() == 1 && !back.may_hold() && !self.is_waiting();
        self.order.is_in_place =
            self.order.way == SessionOrder::InRuns && sharing == ShardSharing::Alone && has_all_keys();
        at..if self.order.way != SessionOrder::InRuns || self.order.is_in_place { usize::MAX } else { at }
    }

    /// Whether the next command must wait for the end of the last one, or for its changes to be in the log.
    #[inline]
    pub(super) fn awaits_last(&mut self, back: &mut impl SequencedRuns, out: &[u8]) -> bool {
        let is_known = self.order.log_wait == LogWait::Done
            || self.order.log_wait == LogWait::Heard && out.is_empty() && self.reply_mode == ReplyMode::On;
        if self.is_waiting() {
            // A subscriber only waits until other cores know its channels.
            return !self.only_listens();
        }
        !is_known && self.awaits_log(back)
    }

    #[inline(never)]
    fn awaits_log(&mut self, back: &mut impl SequencedRuns) -> bool {
        let position = if let LogWait::Until(position) = self.order.log_wait { position } else { back.log_position() };
        let is_safe = back.is_logged(position);
        self.order.log_wait = if is_safe { LogWait::Done } else { LogWait::Until(position) };
        !is_safe
    }

    /// Lets the command at these offsets go by itself. Returns them.
    #[inline]
    pub(super) fn go_alone(&mut self, command: Range<usize>) -> Range<usize> {
        (self.order.is_in_place, self.order.log_wait) = (false, LogWait::Heard);
        command
    }

    /// Decides on the commands from an offset on. Returns the offsets at which commands may begin, which start
    /// behind those that are done; `None` if they have to wait.
    pub(super) fn next_span(
        &mut self,
        (input, start): (&[u8], usize),
        tools: (&mut Vec<ArgumentSpan>, bool),
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> Option<Range<usize>> {
        let span = self.begin_span(&input[start..], tools, back, out);
        let alone = self.go_alone(start..start + 1);
        match span {
            InputSpan::InPlace(len) => {
                self.order.is_in_place = true;
                Some(start..start + len)
            }
            InputSpan::Alone => Some(alone),
            InputSpan::Done(len) => Some(start + len..start + len),
            InputSpan::Waits => None,
        }
    }

    /// Whether a command goes on although the time of its pipeline is over, because it belongs to a run.
    #[cold]
    pub(super) fn keeps_core(&self, spec: &'static Spec, args: &[&[u8]], back: &mut impl SequencedRuns) -> bool {
        match (spec.route, &self.transaction.multi) {
            _ if self.is_drafting() => true,
            _ if !self.order.is_in_place || !(1..RUN_BYTES).contains(&self.order.bytes_in_span) => false,
            (Route::Key | Route::Shard | Route::Split(_), _) => {
                back.has_time_in_run(Some(self.client.database), spec, args)
            }
            (_, Some(Multi { queue, .. })) if spec.id == CommandId::EXEC => {
                are_bounded(queue, |spec, args| back.has_time_in_run(None, spec, args))
            }
            _ => stays_in_run(spec),
        }
    }
}
