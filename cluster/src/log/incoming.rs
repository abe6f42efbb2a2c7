//! Requests of peers for one shard that cannot run where they lie in their message.
//!
//! They wait: for a map that their sender already has, for a promotion, for room in the tail, or behind others that
//! do. One that cannot run here, or finds no room, is dropped without a word: its sender asks again.

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::command::Spec;
use gridkv_engine::hash::ShardId;

use super::api::{RequestKind, RequestRunner};
use super::cold::is_at_hand;
use super::context::{RETRY_MS, ShardContext};
use super::copy::{ShardCopy, meets_tail};
use super::origins::is_step;
use super::parts::ReplyHead;
use super::primary::{Primary, ServedRequest};
use super::wire::{Demand, Forward, ReplyKind};
use crate::ids::{LogPosition, NodeNo};
use crate::planted::Bug;
use crate::view::View;

#[derive(Clone, Debug)]
struct IncomingRequest {
    from: NodeNo,
    term: u64,
    expires_at: Millis,
    /// The request without its bytes, or the round of a `Where`.
    asks: Result<Forward<'static>, u64>,
    bytes: Vec<u8>,
}

impl IncomingRequest {
    fn size(&self) -> usize {
        size_of::<IncomingRequest>() + self.bytes.len()
    }
}

#[derive(Clone, Debug, Default)]
pub(super) struct IncomingRequests {
    queue: VecDeque<IncomingRequest>,
    bytes: usize,
}

impl IncomingRequests {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Adds a `Forward`, or the round of a `Where`.
    #[inline]
    pub(super) fn add(&mut self, cx: &mut ShardContext<'_>, from: NodeNo, term: u64, asks: Result<Forward<'_>, u64>) {
        self.add_owned(cx, (from, term), asks, None);
    }

    /// The same with bytes that stand for those of the `Forward`, if they have come in parts.
    #[inline]
    pub(super) fn add_owned(
        &mut self,
        cx: &mut ShardContext<'_>,
        (from, term): (NodeNo, u64),
        asks: Result<Forward<'_>, u64>,
        owned: Option<Vec<u8>>,
    ) {
        let is_long = |request: &Forward<'_>| owned.is_some() || request.bytes.len() > Spec::SHORT_PAYLOAD;
        if asks.is_ok_and(|request| is_long(&request) && self.renew(cx, from, term, &request)) {
            return;
        }
        // Half of the room is for shards with a short queue, so that one that is stuck does not stop the others.
        let (all, limits) = (cx.core.usage.incoming_bytes, &cx.core.limits);
        // Writes that wait for a lock must not take that of the step which frees it.
        let is_crowded = self.bytes >= limits.shard_tail_bytes && !asks.is_ok_and(|request| is_step(request.id));
        if all >= limits.core_tail_bytes || all >= limits.core_tail_bytes / 2 && is_crowded {
            return;
        }
        if !self.queue.is_empty() && asks.is_ok_and(|request| self.has_read(cx, from, term, &request)) {
            return;
        }
        let bytes = asks.map_or(Vec::new(), |request| {
            cx.core.prefetch(cx.store, request.hash);
            owned.unwrap_or_else(|| cx.core.copy_of(request.bytes))
        });
        let asks = asks.map(|Forward { id, after, hash, kind, demand, may_lease, .. }| Forward {
            id,
            after,
            hash,
            kind,
            demand,
            may_lease,
            bytes: &[],
        });
        let request = IncomingRequest { from, term, expires_at: cx.now.mono + cx.core.limits.timeout_ms, asks, bytes };
        self.bytes += request.size();
        self.queue.push_back(request);
    }

    /// Keeps all requests for so much longer.
    pub(super) fn postpone(&mut self, ms: Millis) {
        self.queue.iter_mut().for_each(|request| request.expires_at += ms);
    }

    /// Lets a request that waits here stand for its repetition, so that copies of a long one do not take all the room.
    /// Returns false if it is not here.
    #[cold]
    fn renew(&mut self, cx: &ShardContext<'_>, from: NodeNo, term: u64, again: &Forward<'_>) -> bool {
        let is_same = |known: &&mut IncomingRequest| {
            (known.from, known.term) == (from, term)
                && known.asks.is_ok_and(|it| (it.id, it.after, it.demand) == (again.id, again.after, again.demand))
        };
        let known = self.queue.iter_mut().find(is_same);
        known.map(|known| known.expires_at = cx.now.mono + cx.core.limits.timeout_ms).is_some()
    }

    /// Whether a read repeats one that has waited here. Each copy would get its own reply, and long replies would then
    /// make further reads wait for the window, and be repeated.
    fn has_read(&self, cx: &ShardContext<'_>, from: NodeNo, term: u64, read: &Forward<'_>) -> bool {
        let latest = cx.now.mono + cx.core.limits.timeout_ms;
        let mut waited = self.queue.iter().take_while(|known| known.expires_at + RETRY_MS / 2 <= latest);
        read.kind == RequestKind::Read
            && waited.any(|known| {
                (known.from, known.term) == (from, term)
                    && known.asks.is_ok_and(|known| (known.id, known.demand) == (read.id, read.demand))
            })
    }

    /// Runs requests in their order, until one must wait. A write that waits for a computation or a lock only holds up
    /// the later writes of its origin. A read that waits for a lock, or whose reply is being written, holds up nothing.
    #[inline]
    pub(super) fn turn(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        mut primary: Option<&mut Primary>,
        runner: &mut impl RequestRunner,
    ) {
        let (mut held, mut held_origins) = (0, Vec::new());
        while let Some(next) = self.queue.get(held) {
            let is_write = next.asks.is_ok_and(|request| request.kind != RequestKind::Read);
            let sequence = (next.from, next.asks.is_ok_and(|request| is_step(request.id)));
            let asks = next.asks.map(|request| Forward { bytes: &next.bytes, ..request });
            let is_over = next.expires_at <= cx.now.mono
                || match (primary.as_deref_mut(), asks) {
                    _ if is_write && held_origins.contains(&sequence) => false,
                    (primary, Ok(request)) => {
                        run_forwarded(cx, (copy, primary), runner, (next.from, next.term), &request)
                    }
                    _ if next.term > cx.term => false,
                    (Some(primary), Err(round)) => {
                        primary.on_where(cx, copy, next.from, round);
                        true
                    }
                    (None, Err(_)) => cx.placement().primary != cx.view.me,
                };
            let may_be_locked = cx.store.entries().has_ledger(cx.shard) && !cx.core.planted.has(Bug::OneQueue);
            if !is_over && (may_be_locked || cx.store.is_preparing() || !is_write && runner.has_long_reads()) {
                held_origins.extend(Some(sequence).filter(|it| is_write && !held_origins.contains(it)));
                held += 1;
                continue;
            } else if !is_over {
                return;
            }
            let request = self.queue.remove(held).expect("seen just now");
            self.bytes -= request.size();
            cx.core.recycle(request.bytes);
            if !runner.has_time() {
                return;
            }
        }
        self.queue.shrink_to(64);
    }
}

/// Runs or drops the request that a peer has sent in a term. Returns false if it must wait.
#[inline]
pub(super) fn run_forwarded(
    cx: &mut ShardContext<'_>,
    (copy, primary): (&mut ShardCopy, Option<&mut Primary>),
    runner: &mut impl RequestRunner,
    (from, term): (NodeNo, u64),
    request: &Forward<'_>,
) -> bool {
    read_alone(cx, copy, runner, (from, term), request)
        || match primary {
            _ if term > cx.term => false,
            Some(primary) => !matches!(primary.serve(cx, copy, runner, (from, None), request), ServedRequest::Later),
            // This copy may answer it when its memory is prepared.
            None if is_weak_read(request) && cx.store.is_preparing() => false,
            None => cx.placement().primary != cx.view.me,
        }
}

#[inline]
fn is_weak_read(request: &Forward<'_>) -> bool {
    request.kind == RequestKind::Read && request.demand != Demand::Commit
}

/// Answers a read that may be old from this copy alone, if it can.
#[inline]
fn read_alone(
    cx: &mut ShardContext<'_>,
    copy: &ShardCopy,
    runner: &mut impl RequestRunner,
    (from, term): (NodeNo, u64),
    request: &Forward<'_>,
) -> bool {
    let seen = LogPosition { term, index: request.after };
    if !is_weak_read(request) || !can_read_alone(cx.view, cx.shard, copy, seen) {
        return false;
    }
    let link = cx.core.links.find(from, cx.shard).filter(|&link| cx.core.links.has_room_for_reply(link));
    let Some(link) = link.filter(|_| !meets_tail(cx, runner, request.bytes) && is_at_hand(cx, runner, request.bytes))
    else {
        return false;
    };
    let Some(reply) = copy.read(cx, runner, (from, request.id, None), (request.bytes, false)) else {
        return false;
    };
    let LogPosition { term, index } = copy.position_of_read(runner);
    let head = ReplyHead { shard: cx.shard, term, id: request.id, index, kind: ReplyKind::Final };
    let spare = cx.core.links.reply(link, head, reply);
    cx.core.recycle(spare);
    true
}

/// Whether this copy may answer reads that may be old, for a core whose replies have shown `seen`.
#[inline]
pub(super) fn can_read_alone(view: &View, shard: ShardId, copy: &ShardCopy, seen: LogPosition) -> bool {
    !view.isolated
        && copy.shows(seen)
        && view.map.placement(shard).replicas.iter().any(|r| r.node == view.me && !r.filling)
}
