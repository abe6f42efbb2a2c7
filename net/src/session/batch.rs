//! Coordinated work that follows each other in a pipeline is passed on as a batch, so that it shares hops and commits.
//!
//! Such work may use any key, so other commands wait for it. Further work need not: the backplane runs it in order.
//!
//! In a cluster each such wait costs round trips. So there one plain command between two works joins the batch, too.
//!
//! Other clients may come between any two works. So nothing joins that would share a run with the next command.

use gridkv_engine::command::{self, AtomicRole, CommandId, Route, Spec};

use super::runs::{are_bounded, has_runs};
use super::{Backplane, CommandOutcome, Session, SessionOrder};
use crate::request::ShardSharing;
use crate::resp::{ArgumentSpan, DecodeLimits, Decoder, ParsedInput};

/// Most works in a batch, and most bytes of requests behind its first one.
const MOST_WORKS: usize = 32;
const MOST_BYTES: usize = 16 << 10;

/// Whether a command is a short one for one key.
fn is_plain(spec: &Spec) -> bool {
    spec.route == Route::Key && spec.first_key == 1 && spec.atomic_role() == AtomicRole::Keyed && !spec.scans()
}

/// Whether the next command is a script, or has several keys. With runs it must be none that a run takes.
fn is_work_next(input: &[u8], limits: &DecodeLimits, has_runs: bool) -> bool {
    let mut spans = Vec::new();
    let Ok(ParsedInput::Command { .. }) = Decoder::new().parse(input, limits, &mut spans) else { return false };
    let Some(spec) = command::lookup(spans[0].of(input)) else { return false };
    let has_several = spans.len() > 1 + spec.step as usize && !spec.awaits_keys();
    spec.atomic_role() == AtomicRole::Script
        || has_several && (spec.route == Route::Shard || matches!(spec.route, Route::Split(_)) && !has_runs)
}

impl Session {
    /// If the last command has begun a batch, adds the work at the start of `input`. Returns its bytes.
    #[inline(never)]
    pub(super) fn fill_batch(
        &mut self,
        input: &[u8],
        spans: &mut Vec<ArgumentSpan>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> usize {
        // A monitor sees the commands of each script before the next one.
        if self.barrier.batch != self.barrier.slot || !self.plain || back.is_short_of_memory() || back.is_monitored() {
            return 0;
        }
        let takes_all = back.sharing() == ShardSharing::Alone || back.placement().spans();
        let has_runs = self.order.way == SessionOrder::InRuns && has_runs(back);
        let (input, mut at) = (&input[..input.len().min(MOST_BYTES)], 0);
        while self.replies.open() < self.window.most.min(back.limits().max_pending).min(MOST_WORKS)
            && let Ok(ParsedInput::Command { consumed }) =
                self.input.decoder.parse(&input[at..], &back.limits().wire, spans)
            && let Some(spec) = command::lookup(spans[0].of(&input[at..]))
        {
            let (rest, wire) = (&input[at + consumed..], back.limits().wire);
            let leaves_run = has_runs
                && spec.id == CommandId::EXEC
                && self.transaction.multi.as_ref().is_some_and(|multi| are_bounded(&multi.queue, |_, _| true))
                && !(rest.is_empty() || is_work_next(rest, &wire, true));
            self.barrier.is_between_works = self.transaction.multi.is_none()
                && is_plain(spec)
                && self.client.level == 0
                && back.sharing() == ShardSharing::Logged
                && back.placement().is_all_atomic(back.sharing())
                && is_work_next(rest, &wire, has_runs);
            let may_join = self.barrier.is_between_works || !leaves_run && self.may_join_batch(spec, takes_all);
            if !may_join || self.dispatch(spans, &input[at..], back, out) != CommandOutcome::Done {
                break;
            }
            at += consumed;
        }
        self.barrier.is_between_works = false;
        self.input.decoder.reset();
        at
    }

    /// Whether a command may be dispatched behind a batch. It still waits if its plan is not to be coordinated.
    fn may_join_batch(&self, spec: &Spec, takes_all: bool) -> bool {
        let (role, is_queued) = (spec.atomic_role(), self.transaction.multi.is_some());
        match spec.route {
            _ if role == AtomicRole::Script => true,
            _ if !takes_all || self.barrier.scripts.is_some() => false,
            // The watched keys must be checked after the earlier work.
            Route::Session if spec.id == CommandId::EXEC => is_queued && self.transaction.watched.is_empty(),
            Route::Session => spec.name == "multi",
            _ if is_queued => matches!(role, AtomicRole::Keyed | AtomicRole::Deferred),
            // It begins a run, which the commands behind it join.
            Route::Split(_) => self.order.way != SessionOrder::InRuns,
            route => route == Route::Shard,
        }
    }
}
