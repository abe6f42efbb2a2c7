//! Orders to whole shards under leaderless replication. No replica is sure to have every write, so a page of a scan is
//! a poll: all replicas in reach are asked, and the answers of a read quorum of one shard epoch are merged.
//!
//! The question travels like a command for an orderer, behind [`FOR_ANY_REPLICA`]. That is no frame, so a program that
//! knows no polls refuses it, and counts as a replica that has failed.
//!
//! Not here: the pages ([`crate::data::scan`]), and asking again (`commands/scans/`).

use futures_channel::oneshot;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::leaderless::coordinator::EXTRAS_MS;
use gridkv_cluster::leaderless::shards::{FOR_ANY_REPLICA, Operation};
use gridkv_cluster::leaderless::wire::{Ask, Why};
use gridkv_cluster::outbox::Outcome;
use gridkv_cluster::quorum::{Level, QuorumStanding, Tally};
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_net::frame::HEAD_LEN;
use slab::Slab;

use super::{OrderReply, Origin, RequestContext, RequestLoad, ShardOrder, failure_text, permits};
use crate::data::scan;

/// A token is this bit, the replica's number from bit 32 on, and the index of the order.
pub(super) const OF_POLL: u64 = 1 << 48;
const _: () = assert!(FOR_ANY_REPLICA.len() >= HEAD_LEN, "no byte of a client's pattern may be read as a frame's head");

struct ReplicaPoll {
    shard: ShardId,
    tally: Tally,
    answers: Vec<Vec<u8>>,
    /// Operations that have not ended. They may outlast the reply.
    open: usize,
    reply: Option<oneshot::Sender<OrderReply>>,
}

enum PendingOrder {
    Poll(ReplicaPoll),
    /// A delete or a revocation.
    Single(oneshot::Sender<OrderReply>),
}

/// The orders of one core.
#[derive(Default)]
pub(super) struct ReplicaPolls(Slab<PendingOrder>);

impl ReplicaPolls {
    /// Begins an order. One that needs the log is dropped.
    pub(super) fn begin(
        &mut self,
        (lent, load): (&mut RequestContext<'_>, &mut RequestLoad),
        shard: ShardId,
        (order, level): (ShardOrder<'_>, Level),
        deadline: Millis,
        reply: oneshot::Sender<OrderReply>,
    ) {
        let token = OF_POLL | self.0.vacant_key() as u64;
        let pending = match order {
            ShardOrder::Scan(question) => {
                let (poll, others) = ReplicaPoll::begin(lent, shard, question, level, reply);
                if others.is_empty() {
                    return;
                }
                let (hash, request) = (lent.store.keyspace().first_hash(shard), &[FOR_ANY_REPLICA, question].concat());
                for to in others {
                    lent.start(token | u64::from(to.0) << 32, Operation::Forward { hash, request, to, deadline });
                }
                PendingOrder::Poll(poll)
            }
            ShardOrder::Delete(key) if lent.store.keyspace().shard(lent.store.locate(key)) == shard => {
                lent.start(token, Operation::Delete { key: (lent.store.locate(key), key), level });
                PendingOrder::Single(reply)
            }
            ShardOrder::Revoke(choice) => {
                permits::revoke(lent.store, shard, choice);
                let view = lent.shards.view();
                let Some(to) = view.map.placement(shard).orderer().filter(|&it| it != view.me && view.is_alive(it))
                else {
                    return drop(reply.send(Ok(Vec::new())));
                };
                let (hash, request) =
                    (lent.store.keyspace().first_hash(shard), &[permits::REVOCATION, choice].concat());
                let deadline = deadline.min(lent.now.mono + EXTRAS_MS);
                lent.start(token, Operation::Forward { hash, request, to, deadline });
                PendingOrder::Single(reply)
            }
            _ => return,
        };
        self.0.insert(pending);
        load.add(Origin::Here, 1, 0);
    }

    /// Handles the end of an operation.
    pub(super) fn done(&mut self, lent: &RequestContext<'_>, load: &mut RequestLoad, token: u64, outcome: Outcome) {
        let index = token as u32 as usize;
        if let PendingOrder::Poll(poll) = &mut self.0[index] {
            poll.open -= 1;
            if let (Outcome::Ordered(answer), Some(_)) = (outcome, &poll.reply) {
                poll.tally.answer(NodeNo((token >> 32) as u16));
                poll.answers.push(answer);
            }
            poll.judge(lent);
            if poll.open > 0 {
                return;
            }
            self.0.remove(index);
        } else if let PendingOrder::Single(reply) = self.0.remove(index) {
            let _ = reply.send(match outcome {
                Outcome::Deleted(existed) => Ok(vec![existed.into()]),
                Outcome::Ordered(answer) => Ok(answer),
                Outcome::Failed(failure) => Err(failure_text(failure, lent.accounts.settings)),
                _ => Err("UNKNOWN too few replicas have confirmed a deletion".to_owned()),
            });
        }
        load.remove(Origin::Here, 1, 0);
    }
}

impl ReplicaPoll {
    /// Takes this node's own answer. Returns the other replicas that are to be asked.
    fn begin(
        lent: &mut RequestContext<'_>,
        shard: ShardId,
        question: &[u8],
        level: Level,
        reply: oneshot::Sender<OrderReply>,
    ) -> (ReplicaPoll, Vec<NodeNo>) {
        let view = lent.shards.view();
        let mut tally = Tally::of_read(view.map.placement(shard), view.map.quorums, level);
        let (mut others, mut answers) = (tally.counted(), Vec::new());
        let is_only_copy = view.map.quorums.n == 1 && view.map.placement(shard).written().eq([view.me]);
        // The others may have gone on without a node that is cut off.
        if view.isolated && tally.need() <= 1 && !is_only_copy {
            others.clear();
        }
        if others.contains(&view.me)
            && let Some(answer) = scan::stamped_page(lent.store, shard, question, lent.now.wall)
        {
            tally.answer(view.me);
            answers.push(answer);
        }
        others.retain(|&node| node != view.me && view.is_alive(node) && tally.standing() == QuorumStanding::Open);
        let mut poll = ReplicaPoll { shard, tally, answers, open: others.len(), reply: Some(reply) };
        poll.judge(lent);
        (poll, others)
    }

    /// Replies if the result is certain.
    fn judge(&mut self, lent: &RequestContext<'_>) {
        let is_reached = self.tally.standing() == QuorumStanding::Reached && !self.answers.is_empty();
        let Some(reply) = self.reply.take_if(|_| is_reached || self.open == 0) else { return };
        let (answers, (have, need)) = (std::mem::take(&mut self.answers), self.tally.progress());
        let _ = reply.send(match is_reached {
            true => scan::merge(lent.store.keyspace(), &answers).ok_or_else(|| scan::UNREADABLE.to_owned()),
            false => Err(format!(
                "TRYAGAIN {have} of the {need} replicas that shard {} needs have listed its keys: the others are \
                 out of reach",
                self.shard.0
            )),
        });
    }
}

/// Answers the poll of a peer, if this node has a complete copy in the same shard epoch.
pub(super) fn answer(lent: &mut RequestContext<'_>, from: NodeNo, ask: Ask, question: &[u8]) {
    let view = lent.shards.view();
    let placement = view.map.placement(ask.shard);
    let (epoch, is_complete) = (placement.epoch, placement.names(view.me) && !placement.is_filling(view.me));
    let page = match () {
        _ if ask.epoch < epoch => Err(Why::Stale),
        _ if ask.epoch > epoch || !is_complete => Err(Why::NotHere),
        _ => scan::stamped_page(lent.store, ask.shard, question, lent.now.wall).ok_or(Why::Broken),
    };
    lent.shards.answer_order(from, Ask { epoch, ..ask }, page.as_deref().map_err(|why| *why), lent.out);
}
