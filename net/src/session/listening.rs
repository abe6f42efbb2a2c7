//! A connection that listens: to channels, to changes of the keys that it has read, or to all commands.
//!
//! A [`Push`] takes its place behind the replies to all earlier requests. So no message comes before its subscription
//! is confirmed, no invalidation before the reply to its read, and nothing inside the reply to an EXEC. It passes
//! only a command like `BLPOP`, which may wait for ever. If an invalidation passes a read, the keys of that read are
//! invalidated behind its reply.
//!
//! Not here: who listens to what. The core keeps that, behind [`super::Listeners::listen`].

use gridkv_engine::command::{CommandId, Flags, Property, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::EventMark;

use super::commands::OwnResult;
use super::replies::Loudness;
use super::{Backplane, CommandOutcome, Listeners, Session};
use crate::resp::{Protocol, Writer};

/// What a client gets without a request.
#[derive(Clone, Copy, Debug)]
pub enum Push<'a> {
    /// An encoded message of a channel, without the first byte, in which the protocols differ.
    Message(&'a [u8]),
    /// An encoded line of MONITOR.
    Line(&'a [u8]),
    /// An encoded array of outdated keys; empty for all keys.
    Invalidation(&'a [u8]),
    /// The client with this id, which should get the invalidations, is gone.
    BrokenRedirect(u64),
}

impl Push<'_> {
    /// About the bytes that it adds to the output.
    #[inline]
    pub fn bytes(&self) -> usize {
        match self {
            Push::Message(bytes) | Push::Line(bytes) | Push::Invalidation(bytes) => bytes.len(),
            Push::BrokenRedirect(_) => 0,
        }
    }

    #[inline]
    pub(super) fn write(self, protocol: Protocol, is_subscribed: bool, out: &mut Vec<u8>) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Push::Message(rest) => {
                out.push(if is_resp3 { b'>' } else { b'*' });
                out.extend_from_slice(rest);
            }
            Push::Line(line) => out.extend_from_slice(line),
            Push::Invalidation(keys) if is_resp3 || is_subscribed => {
                let head: &[&[u8]] = if is_resp3 { &[b"invalidate"] } else { &[b"message", b"__redis__:invalidate"] };
                let mut writer = Writer::new(protocol, out);
                writer.push(head.len() + 1);
                head.iter().for_each(|word| writer.bulk(word));
                if keys.is_empty() { writer.null() } else { out.extend_from_slice(keys) }
            }
            Push::BrokenRedirect(id) if is_resp3 => {
                let mut writer = Writer::new(protocol, out);
                writer.push(2);
                writer.bulk(b"tracking-redir-broken");
                writer.integer(id as i64);
            }
            // The client would take it for a reply.
            Push::Invalidation(_) | Push::BrokenRedirect(_) => {}
        }
    }
}

/// A read that waits, of a client that tracks keys.
#[derive(Debug)]
pub(super) struct TrackedWait {
    /// Its keys, as in [`Push::Invalidation`].
    keys: Vec<u8>,
    is_passed: bool,
}

impl TrackedWait {
    pub(super) fn of(spec: &'static Spec, args: &[&[u8]]) -> TrackedWait {
        let mut keys = Vec::new();
        let mut writer = Writer::new(Protocol::Resp3, &mut keys);
        writer.array(spec.keys(args).count());
        spec.keys(args).for_each(|at| writer.bulk(Database::of(args[at]).1));
        TrackedWait { keys, is_passed: false }
    }
}

/// What a client listens to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Listening {
    /// Channels or patterns.
    pub is_subscribed: bool,
    /// All commands.
    pub is_monitor: bool,
    /// Changes of keys.
    pub is_tracking: bool,
}

impl Listening {
    /// Whether it listens at all.
    #[inline]
    pub fn is_any(self) -> bool {
        self.is_subscribed | self.is_monitor | self.is_tracking
    }
}

impl Session {
    /// What the client listens to.
    #[inline]
    pub fn listening(&self) -> Listening {
        self.listening
    }

    /// Takes over a change that the core has made to that.
    pub fn set_listening(&mut self, listening: Listening) {
        self.listening = listening;
        self.update_plain();
    }

    /// Sends the client something that it has not asked for, even if replies are off.
    #[inline]
    pub fn push(&mut self, push: Push<'_>, out: &mut Vec<u8>) {
        let (protocol, is_subscribed) = (self.client.protocol, self.listening.is_subscribed);
        match self.transaction.running.is_empty() && !self.is_sequenced() {
            _ if self.closing => {}
            _ if self.is_drafting() => self.push_in_run(push),
            true => self.replies.write(out, |out| push.write(protocol, is_subscribed, out)),
            false => push.write(protocol, is_subscribed, &mut self.replies.deferred),
        }
    }

    /// The same if the last command is one like `BLPOP`, and only its reply is missing. Returns false otherwise. No
    /// part of that reply may be in the output.
    #[inline]
    pub fn push_past_wait(&mut self, push: Push<'_>, out: &mut Vec<u8>) -> bool {
        // An invalidation must follow the reply that has the value.
        let may_pass = |spec: &Spec| {
            spec.categories.contains("blocking")
                && (!(self.listening.is_tracking && spec.flags.contains(Flags::READONLY))
                    || self.tracked_wait.is_some())
        };
        let passes = self.replies.open() == 1
            && self.barrier.slot == self.replies.first_open()
            && self.backlog_bytes() == 0
            && self.transaction.running.is_empty()
            && !(self.closing || self.is_sequenced() || self.is_drafting())
            && self.client.last.is_some_and(|last| may_pass(last.spec()));
        if passes {
            push.write(self.client.protocol, self.listening.is_subscribed, out);
            self.tracked_wait.iter_mut().for_each(|wait| wait.is_passed |= matches!(push, Push::Invalidation(_)));
        }
        passes
    }

    /// Follows the reply to a [`TrackedWait`]. Its keys may not be tracked any more.
    #[cold]
    pub(super) fn end_tracked_wait(&mut self, out: &mut Vec<u8>) {
        if let Some(wait) = self.tracked_wait.take().filter(|wait| wait.is_passed) {
            self.push(Push::Invalidation(&wait.keys), out);
        }
    }

    /// Bytes of replies and pushes that wait for earlier replies.
    #[inline]
    pub fn backlog_bytes(&self) -> usize {
        self.replies.parked() + self.replies.deferred.len()
    }

    /// Follows each command of an EXEC that runs them one by one. After the last, it writes the pushes that waited.
    pub(super) fn after_queued(&mut self, since: EventMark, back: &mut impl Listeners, out: &mut Vec<u8>) {
        if self.listening.is_tracking {
            back.end_tracked(since, false);
        }
        if self.transaction.running.is_empty() {
            self.write_deferred(out);
        }
    }

    /// Writes the pushes that have waited for the end of a transaction or a run.
    #[inline]
    pub(super) fn write_deferred(&mut self, out: &mut Vec<u8>) {
        if !self.replies.deferred.is_empty() {
            let pushes = std::mem::take(&mut self.replies.deferred);
            self.replies.write(out, |out| out.extend_from_slice(&pushes));
        }
    }

    /// Whether the client cannot tell replies from messages, and so may send few commands.
    pub(super) fn only_listens(&self) -> bool {
        self.listening.is_subscribed && self.client.protocol == Protocol::Resp2
    }

    /// Handles an allowed command while this client listens, or any client monitors.
    #[inline(never)]
    pub(super) fn observed(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let ends = spec.has(Property::RESETS);
        if self.only_listens() && !ends && spec.name != "ping" && !spec.has(Property::SUBSCRIBES) {
            let allowed = "only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context";
            self.refuse(&format!("ERR Can't execute '{}': {allowed}", spec.name), back, out);
            return CommandOutcome::Done;
        }
        let is_tracking = self.listening.is_tracking;
        match &self.transaction.multi {
            None if is_tracking => back.track(spec, args),
            Some(multi) if is_tracking && spec.id == CommandId::EXEC && !multi.broken => {
                multi.queue.iter().for_each(|step| back.track(step.spec, &step.args));
            }
            _ => {}
        }
        let mark = back.event_mark();
        if self.queue_or_route(spec, args, back, out) == CommandOutcome::Later {
            return CommandOutcome::Later;
        }
        if is_tracking {
            back.end_tracked(mark, self.transaction.multi.is_some() || spec.name.starts_with("client|"));
            let is_vain = !self.is_waiting()
                && !self.is_drafting()
                && self.transaction.running.is_empty()
                && back.event_mark() == mark;
            back.own_invalidations(is_vain).iter().for_each(|keys| self.push(Push::Invalidation(keys), out));
        }
        if ends {
            back.stop_listening();
            self.set_listening(Listening::default());
        }
        if back.is_monitored() && !spec.flags.contains(Flags::ADMIN) && !self.is_repeating() {
            back.show_to_monitors(self.requester().database, args);
        }
        CommandOutcome::Done
    }

    /// Runs a command with [`Property::LISTENS`].
    pub(super) fn listen(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Listeners,
        out: &mut Vec<u8>,
    ) -> OwnResult {
        let mut reply = Vec::new();
        self.set_listening(back.listen(&self.client, spec, args, &mut reply)?);
        // No other core needs to know the subscribers of a Sentinel.
        if spec.has(Property::SUBSCRIBES) && !self.client.is_at_sentinel || spec.name == "monitor" {
            let slot = self.replies.wait(self.client.protocol, Loudness::Quiet);
            back.confirm_later(slot);
            if !self.only_listens() {
                self.barrier.slot = Some(slot);
            }
        }
        // A confirmation is a push.
        if spec.has(Property::SUBSCRIBES) || self.loudness() == Loudness::Heard {
            self.replies.write(out, |out| out.extend_from_slice(&reply));
        }
        Ok(())
    }

    /// Runs PUBLISH or SPUBLISH without a task. All earlier requests are answered.
    pub(super) fn publish(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Listeners,
        out: &mut Vec<u8>,
    ) -> OwnResult<CommandOutcome> {
        let Some(receivers) = back.publish(spec, args)? else { return Ok(CommandOutcome::Later) };
        self.say(out, |w| w.integer(receivers as i64));
        Ok(CommandOutcome::Done)
    }
}
