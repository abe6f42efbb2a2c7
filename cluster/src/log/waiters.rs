//! Replies at a primary that neither their request nor their record keeps, and when each may leave.
//!
//! | a reply of | waits until |
//! |---|---|
//! | a write | its record is committed, or on as many replicas as its level asks and on all holders of leases |
//! | a read | all that it may have seen is committed; if it is linearizable, also until a quorum has echoed its round |
//!
//! The echo proves that no later primary had been promoted when the read ran. The replies of one shard wait for no
//! other shard. They end with the term: their senders then ask the next primary.

use std::collections::VecDeque;

use gridkv_engine::Millis;

use super::api::SHORT_REPLY;
use super::context::ShardContext;
use super::followers::Followers;
use super::wire::{Demand, LogSection, ReplyKind};
use crate::ids::NodeNo;
use crate::map::majority;
use crate::planted::Bug;

/// The long reply of a write waits for so many timeouts after its sender has last asked.
const TIMEOUTS_OF_LONG_REPLY: Millis = 3;

/// What is said when the wait is over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WaiterAnswer {
    /// A `Reply` of this kind.
    Reply(ReplyKind),
    /// An `At`; the id is its round.
    At,
    /// A `Reply` of two bytes: whether a replica has differed, and whether one was not compared.
    Check,
}

/// A reply that waits.
#[derive(Clone, Debug)]
pub(super) struct WaitingReply {
    pub(super) origin: NodeNo,
    pub(super) id: u64,
    pub(super) index: u64,
    pub(super) answer: WaiterAnswer,
    pub(super) bytes: Vec<u8>,
    /// Its sender has given up by then.
    pub(super) expires_at: Millis,
}

impl WaitingReply {
    /// Sends it to its origin, or passes it to `own` if that is this core.
    #[inline]
    pub(super) fn deliver(self, cx: &mut ShardContext<'_>, own: &mut impl FnMut(u64, u64, ReplyKind, Vec<u8>)) {
        let WaitingReply { origin, id, index, answer, bytes, .. } = self;
        let kind = if let WaiterAnswer::Reply(kind) = answer { kind } else { ReplyKind::Final };
        if origin == cx.view.me {
            return own(id, index, kind, bytes);
        }
        if let Some(link) = cx.core.links.find(origin, cx.shard) {
            match answer {
                WaiterAnswer::At => cx.send(link, &LogSection::At { round: id, index, promises: false }),
                _ => return cx.reply(link, (id, index, kind), bytes),
            }
        }
        cx.core.recycle(bytes);
    }

    /// No record has the long reply of a write, and long messages or a hand-over put its sender's deadline off.
    #[inline]
    fn keep_if_long(&mut self, cx: &ShardContext<'_>) {
        if self.bytes.len() > SHORT_REPLY {
            self.expires_at = cx.now.mono + TIMEOUTS_OF_LONG_REPLY * cx.core.limits.timeout_ms;
        }
    }

    /// Counts it on its link, or ends that.
    #[inline]
    fn reserve(&self, cx: &mut ShardContext<'_>, begins: bool) {
        if let Some(link) =
            Some(self.origin).filter(|&no| no != cx.view.me).and_then(|no| cx.core.links.find(no, cx.shard))
        {
            let (reserved, bytes) = (&mut cx.core.links[link].reserved, self.bytes.len() + size_of::<WaitingReply>());
            *reserved = if begins { *reserved + bytes } else { reserved.saturating_sub(bytes) };
        }
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct WaitingReplies {
    /// Each with the round that must be echoed, or 0. Indexes and rounds rise, but for retries.
    committing: VecDeque<(u64, WaitingReply)>,
    /// Reads that [pass the tail](super::stuck), each with its round.
    passing: Vec<(u64, WaitingReply)>,
    /// Those with another demand than the commit.
    others: VecDeque<(Demand, WaitingReply)>,
}

impl WaitingReplies {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.committing.is_empty() && self.passing.is_empty() && self.others.is_empty()
    }

    /// Whether some wait for more than a commit and an echo.
    #[inline]
    pub(super) fn has_unusual(&self) -> bool {
        !self.passing.is_empty() || !self.others.is_empty()
    }

    /// Whether a reply waits that needs no more than a commit, as that of a write does.
    pub(super) fn has_committing(&self) -> bool {
        self.committing.iter().any(|(round, _)| *round == 0)
    }

    /// Keeps the reply to that request, whose sender has asked again. Returns false if it does not wait here.
    pub(super) fn renew(&mut self, cx: &ShardContext<'_>, origin: NodeNo, id: u64) -> bool {
        let mut replies =
            self.committing.iter_mut().map(|it| &mut it.1).chain(self.others.iter_mut().map(|it| &mut it.1));
        let reply = replies.find(|reply| reply.answer != WaiterAnswer::At && (reply.origin, reply.id) == (origin, id));
        reply.map(|reply| reply.keep_if_long(cx)).is_some()
    }

    /// Whether a reply waits for replicas to apply its record.
    #[inline]
    pub(super) fn needs_applied(&self) -> bool {
        self.others.iter().any(|(demand, _)| *demand == Demand::Applied)
    }

    /// Whether the next reply waits for an echo.
    #[inline]
    pub(super) fn needs_echo(&self) -> bool {
        self.committing.front().is_some_and(|(round, _)| *round > 0) || !self.passing.is_empty()
    }

    #[inline]
    pub(super) fn add_write(&mut self, cx: &mut ShardContext<'_>, demand: Demand, mut reply: WaitingReply) {
        reply.keep_if_long(cx);
        reply.reserve(cx, true);
        match demand {
            Demand::Commit => self.committing.push_back((0, reply)),
            _ => self.others.push_back((demand, reply)),
        }
    }

    /// Adds a read. With `confirms`, the followers are asked for an echo.
    #[inline]
    pub(super) fn add_read(&mut self, cx: &mut ShardContext<'_>, confirms: Option<&Followers>, reply: WaitingReply) {
        reply.reserve(cx, true);
        let confirms = confirms.filter(|_| !cx.core.planted.has(Bug::UnconfirmedRead));
        confirms.inspect(|followers| followers.ask_for_echo(&mut cx.core.links));
        self.committing.push_back((confirms.map_or(0, |_| cx.core.links.round()), reply));
    }

    /// Adds a read that waits for an echo, and for no commit.
    #[cold]
    pub(super) fn add_passing_read(&mut self, cx: &mut ShardContext<'_>, followers: &Followers, reply: WaitingReply) {
        reply.reserve(cx, true);
        followers.ask_for_echo(&mut cx.core.links);
        self.passing.push((cx.core.links.round(), reply));
    }

    /// Delivers the replies whose wait is over.
    #[inline]
    pub(super) fn release(
        &mut self,
        cx: &mut ShardContext<'_>,
        followers: &Followers,
        commit: u64,
        own: &mut impl FnMut(u64, u64, ReplyKind, Vec<u8>),
    ) {
        let mut confirmed = None;
        while let Some((round, reply)) = self.committing.front() {
            let echoed = || followers.confirmed_round(&cx.core.links);
            let is_hasty = *round > 0 && cx.core.planted.has(Bug::UncommittedRead);
            if reply.index > commit && !is_hasty || *round > 0 && *round > *confirmed.get_or_insert_with(echoed) {
                break;
            }
            let (_, reply) = self.committing.pop_front().expect("seen just now");
            reply.reserve(cx, false);
            reply.deliver(cx, own);
        }
        if !self.passing.is_empty() {
            let echoed = followers.confirmed_round(&cx.core.links);
            for (_, reply) in self.passing.extract_if(.., |(round, _)| *round <= echoed) {
                reply.reserve(cx, false);
                reply.deliver(cx, own);
            }
        }
        for _ in 0..self.others.len() {
            let (demand, mut reply) = self.others.pop_front().expect("counted just now");
            if !is_met(cx, followers, commit, demand, &reply) {
                self.others.push_back((demand, reply));
                continue;
            }
            reply.reserve(cx, false);
            if reply.answer == WaiterAnswer::Check {
                let differed = followers.all.iter().any(|follower| follower.differed_at >= reply.index);
                let compared = followers.all.iter().filter(|follower| {
                    follower.differed_at >= reply.index || follower.is_whole && follower.applied >= reply.index
                });
                reply.bytes =
                    vec![u8::from(differed), u8::from(compared.count() + 1 < cx.placement().written().count())];
            }
            reply.deliver(cx, own);
        }
    }

    /// Keeps all replies for so much longer.
    pub(super) fn postpone(&mut self, ms: Millis) {
        self.committing.iter_mut().for_each(|(_, reply)| reply.expires_at += ms);
        self.passing.iter_mut().for_each(|(_, reply)| reply.expires_at += ms);
        self.others.iter_mut().for_each(|(_, reply)| reply.expires_at += ms);
    }

    /// Drops the replies that expire up to that time.
    pub(super) fn expire(&mut self, cx: &mut ShardContext<'_>, until: Millis) {
        let mut stays = |reply: &WaitingReply| {
            if reply.expires_at <= until {
                reply.reserve(cx, false);
            }
            reply.expires_at > until
        };
        self.committing.retain(|(_, reply)| stays(reply));
        self.passing.retain(|(_, reply)| stays(reply));
        self.others.retain(|(_, reply)| stays(reply));
    }
}

fn is_met(cx: &ShardContext<'_>, followers: &Followers, commit: u64, demand: Demand, reply: &WaitingReply) -> bool {
    let (copies, index) = (cx.placement().replicas.len(), reply.index);
    let is_alive = |link| cx.core.links[link].is_alive;
    match demand {
        Demand::Commit => index <= commit,
        Demand::Copies(need) => {
            let need = usize::from(need).clamp(1, copies);
            let is_on_holders =
                followers.held_by_holders() >= index || cx.core.planted.has(Bug::EarlyWriteSkipsHolders);
            followers.held_by(need) >= index && (need < majority(copies) && is_on_holders || index <= commit)
        }
        Demand::Applied if reply.answer == WaiterAnswer::Check => {
            index <= commit && followers.all.iter().all(|f| f.applied >= index || !f.is_whole || !is_alive(f.link))
        }
        // A replica that is whole may count in the next map, and answer reads alone.
        Demand::Applied => {
            let mut needed = followers.all.iter().filter(|f| f.counts() || f.is_whole && is_alive(f.link));
            index <= commit && followers.held_by(copies) >= index && needed.all(|f| f.is_whole && f.applied >= index)
        }
    }
}
