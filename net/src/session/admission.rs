//! The way of a parsed command up to its route: it is looked up and admitted, and inside MULTI it is queued.
//!
//! Not here: the rules of admission ([`crate::request`]), and where a command runs (`route`).

use gridkv_engine::command::{self, CommandId, CommandRefusal, Flags, Property, Spec};

use super::order::LogWait;
use super::user::rules_of;
use super::{Backplane, CallAccounts, CommandOutcome, ReplyMode, Session, sentinel};
use crate::request::packed::discarded;
use crate::resp::ArgumentSpan;

impl Session {
    #[inline]
    pub(super) fn dispatch(
        &mut self,
        spans: &[ArgumentSpan],
        bytes: &[u8],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if spans.len() <= 8 {
            let mut args: [&[u8]; 8] = [b""; 8];
            for (arg, span) in args.iter_mut().zip(spans) {
                *arg = span.of(bytes);
            }
            self.command(&args[..spans.len()], back, out)
        } else if let Some(step) = self.lacks_tables(spans.len(), back, out) {
            step
        } else {
            let mut args = back.kept_tables().lend(spans.len());
            args.extend(spans.iter().map(|span| span.of(bytes)));
            self.command(&args, back, out)
        }
    }

    /// Handles a command as received from the client.
    pub(super) fn command(&mut self, args: &[&[u8]], back: &mut impl Backplane, out: &mut Vec<u8>) -> CommandOutcome {
        let skipping = self.reply_mode == ReplyMode::SkipNext;
        let spec = match command::resolve(args) {
            Ok(spec) => spec,
            Err(refusal) => {
                self.refuse_unknown(&refusal, back, out);
                self.after_skip(skipping);
                return CommandOutcome::Done;
            }
        };
        // Work that joins a batch does not run in this turn, and the batch has its own bounds.
        if !back.has_time(spec, args) && self.barrier.batch.is_none() && !self.keeps_core(spec, args, back) {
            return CommandOutcome::Later;
        }
        self.asked = Some(spec.id);
        let step = self.admit(spec, args, back, out);
        if step == CommandOutcome::Done {
            self.client.last = Some(spec.id);
            self.client.commands += 1;
            // A second SKIP is about the command behind it.
            self.after_skip(skipping && (spec.name != "client|reply" || !args[2].eq_ignore_ascii_case(b"skip")));
        }
        step
    }

    pub(super) fn after_skip(&mut self, skipping: bool) {
        if skipping && self.reply_mode == ReplyMode::SkipNext {
            (self.reply_mode, self.order.log_wait) = (ReplyMode::On, LogWait::Unheard);
            self.update_plain();
        }
    }

    /// Refuses an unknown command, or one with a wrong number of arguments.
    #[cold]
    fn refuse_unknown(&mut self, refusal: &CommandRefusal, back: &mut impl CallAccounts, out: &mut Vec<u8>) {
        self.asked = refusal.command();
        if self.asked == Some(CommandId::EXEC) {
            // Its sender takes the transaction for ended, whatever the reply.
            self.end_multi();
            return self.refuse(&discarded(refusal.text().trim_start_matches("ERR ")), back, out);
        }
        self.refuse(refusal.text(), back, out);
    }

    /// Passes a command on if it is admitted, and clients are not paused.
    pub(super) fn admit(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if !self.plain && self.leaves_out(spec, back, out) {
            return CommandOutcome::Done;
        }
        let call = match self.requester().admit(&rules_of(back), spec, args) {
            Ok(call) => call,
            Err(refusal) => {
                self.log_denial(&refusal, self.transaction.multi.is_some(), back);
                self.refuse(refusal.text(), back, out);
                return CommandOutcome::Done;
            }
        };
        if back.paused().is_some_and(|paused| self.meets_pause(spec, paused)) {
            return CommandOutcome::Later;
        }
        let list = &mut back.kept_tables().lend(args.len());
        match self.listening.is_any() | back.is_monitored() {
            true => self.observed(spec, call.args(list), back, out),
            false => self.queue_or_route(spec, call.args(list), back, out),
        }
    }

    /// Ends a command that this port lacks, that follows an outage, or whose only effect would be a reply that nobody
    /// reads.
    #[inline]
    fn leaves_out(&mut self, spec: &Spec, back: &mut impl CallAccounts, out: &mut Vec<u8>) -> bool {
        if self.client.is_at_sentinel && !spec.has(Property::OF_SENTINEL) {
            self.refuse(&sentinel::unknown_at_port(spec), back, out);
            return true;
        } else if self.outage.is_behind && self.stops_behind_outage(spec, back, out) {
            return true;
        }
        self.is_unheard
            && self.transaction.multi.is_none()
            && spec.flags.contains(Flags::READONLY)
            && !spec.awaits_keys()
    }

    /// Queues a command inside MULTI; otherwise routes it.
    #[inline]
    pub(super) fn queue_or_route(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if self.transaction.multi.is_some() && !spec.has(Property::UNQUEUED) {
            if spec.flags.contains(Flags::NO_MULTI) && !self.keeps_replies_on(spec, args) {
                self.refuse("ERR Command not allowed inside a transaction", back, out);
                return CommandOutcome::Done;
            }
            return self.queue(spec, args, back, out);
        }
        self.route((spec, args), !self.client.is_primary, back, out)
    }
}
