//! A core's part in a [hand-over](crate::hand_over): its primaries end their open work, and its requests wait.
//!
//! ```text
//!   an order ─▶ Committing ── all is committed and answered ─▶ Delivering ── each peer's echo ─▶ Through
//!                   └─ the same, and readers wait ─▶ CallingSuccessor ─┘ its echo
//! ```
//!
//! A closed primary runs no request, and lets no key expire. It opens again if the orders cease. A peer that has
//! stopped echoing is waited for only briefly: that is a fault, and the other shards should not pay for it.
//!
//! Not here: when terms end (`control/hand_over.rs`), and how the next primary begins (`promotion`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::{ShardRole, Store};

use super::LogShards;
use crate::hand_over::{EndingTerm, HandOverOrder, HandOverReport};
use crate::ids::NodeNo;
use crate::log::links::CoreLinks;
use crate::log::shard::LoggedShard;
use crate::log::wire::LogSection;
use crate::outbox::Outbox;

/// For how long an order holds, in the time in which this core listens.
const ORDER_MS: Millis = 1000;
/// For how long the notes on waiting readers are kept back for a successor that gives no echo.
const SUCCESSOR_MS: Millis = 1000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ClosingStage {
    Committing,
    /// The notes on waiting readers are sent only once. So the successor must first show that it is connected and knows
    /// the term, which a node that has just started may not.
    CallingSuccessor {
        round: u64,
        waited_ms: Millis,
    },
    /// The last replies have left in this round, or before.
    Delivering(u64),
    Through,
}

#[derive(Clone, Debug)]
struct ClosingPrimary {
    ending: EndingTerm,
    stage: ClosingStage,
    /// For how much longer its order holds.
    left_ms: Millis,
}

/// The primaries of a core that hand over.
#[derive(Clone, Debug, Default)]
pub(super) struct ClosingPrimaries {
    /// By the places of their shards.
    all: BTreeMap<usize, ClosingPrimary>,
    /// The leader that has sent the last order, and [when](HandOverOrder::sent).
    last_order: (NodeNo, u64),
    /// When this core has last got an order, also one for the primaries of others.
    ordered_at: Millis,
}

impl ClosingPrimaries {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    fn report(&self, out: &mut Outbox) {
        let ((leader, sent), through) =
            (self.last_order, self.all.values().filter(|it| it.stage == ClosingStage::Through));
        out.report_hand_over(leader, HandOverReport { sent, shards: through.map(|it| it.ending.shard).collect() });
    }
}

/// Whether a closed primary has sent all that it will ever have to say.
fn has_said_all(shard: &LoggedShard, store: &Store, links: &CoreLinks) -> bool {
    // One that is still being promoted has run nothing.
    let Some(primary) = shard.as_primary() else { return true };
    let (log, followers) = (&shard.copy.log, &primary.followers);
    let may_commit = followers.reached(|follower| (follower.is_whole && follower.is_responsive(links)).into()) > 0;
    let mut awaited = followers.all.iter().filter(|follower| follower.counts() && follower.is_responsive(links));
    store.recorder().role(shard.id) != ShardRole::Open
        && store.recorder().untaken_changes(shard.id).is_empty()
        && !links.iter().any(|link| link.is_responsive() && link.is_answering_for(shard.id))
        && (!may_commit
            || log.commit() == log.last().index
                && !primary.waiters.has_committing()
                && !(primary.waiters.has_unusual()
                    && followers.all.iter().all(|it| !it.counts() || it.is_whole && it.is_responsive(links)))
                && awaited.all(|follower| follower.knows_commit(log.commit())))
}

impl LogShards {
    /// A leader is about to end these terms. A turn must follow if there [is work](LogShards::has_work).
    pub fn on_hand_over(&mut self, now: Millis, leader: NodeNo, order: &HandOverOrder, out: &mut Outbox) {
        if self.closing.is_empty() {
            self.core.links.iter_mut().for_each(|link| link.expect_echoes());
        }
        // Requests of other shards wait, too: for the locks of transactions that need a closed one.
        let deadline = now + self.core.limits.timeout_ms;
        for shard in &self.shards {
            self.requests.for_each(shard.id, |request| request.deadline = request.deadline.max(deadline));
        }
        let since_last = now.saturating_sub(std::mem::replace(&mut self.closing.ordered_at, now));
        self.busy_ms += if since_last < ORDER_MS { since_last } else { 0 };
        for &ending in &order.terms {
            let Some(at) = self.place(ShardId(ending.shard)).filter(|&at| self.shards[at].term == ending.term) else {
                continue;
            };
            if self.view.map.placement(ShardId(ending.shard)).primary == self.view.me {
                let known = self.closing.all.get(&at).filter(|known| known.ending == ending);
                let stage = known.map_or(ClosingStage::Committing, |known| known.stage);
                self.closing.all.insert(at, ClosingPrimary { ending, stage, left_ms: ORDER_MS });
                self.shards[at].set_closed(true);
                self.mark(at);
            }
        }
        if !self.closing.is_empty() {
            (self.closing.last_order, self.is_busy) = ((leader, order.sent), true);
            self.closing.report(out);
        }
    }

    /// This core has listened for so long since its last tick.
    pub(super) fn on_hand_over_tick(&mut self, ran_ms: Millis) {
        for (at, mut closing) in std::mem::take(&mut self.closing.all) {
            if let ClosingStage::CallingSuccessor { waited_ms, .. } = &mut closing.stage {
                *waited_ms += ran_ms;
            }
            match closing.left_ms.checked_sub(ran_ms) {
                Some(left_ms) => _ = self.closing.all.insert(at, ClosingPrimary { left_ms, ..closing }),
                None => self.shards[at].set_closed(false),
            }
            self.is_busy = true;
            self.mark(at);
        }
        if !self.closing.is_empty() {
            self.core.links.ask_all_for_echo();
        }
    }

    /// Takes each closed primary as far as it can go.
    #[cold]
    pub(super) fn go_on_closing(&mut self, store: &Store, wall: Millis, out: &mut Outbox) {
        let (links, mut has_news) = (&mut self.core.links, false);
        self.closing.all.retain(|&at, closing| self.shards[at].term == closing.ending.term);
        for (&at, ClosingPrimary { ending, stage, .. }) in &mut self.closing.all {
            let shard = &mut self.shards[at];
            // Its promotion may have ended since the order.
            shard.set_closed(true);
            match *stage {
                ClosingStage::Committing
                    if !self.core.batch.held.has(shard.id) && has_said_all(shard, store, links) =>
                {
                    links.ask_all_for_echo();
                    *stage = match store.pack_arrivals(shard.id, wall).is_empty() {
                        true => ClosingStage::Delivering(links.round()),
                        false => ClosingStage::CallingSuccessor { round: links.round(), waited_ms: 0 },
                    };
                }
                ClosingStage::CallingSuccessor { round, waited_ms } => {
                    let link = links.find(ending.successor, shard.id);
                    let placement = self.view.map.placement(shard.id);
                    let has_echoed = link.is_some_and(|link| links[link].has_echoed(round, placement.primary_epoch));
                    if waited_ms >= SUCCESSOR_MS || has_echoed {
                        let bytes = &store.pack_arrivals(shard.id, wall);
                        // A successor that turns out to be far behind leaves the shard to another replica.
                        let others = placement.replicas.iter().map(|it| it.node).filter(|no| *no != ending.successor);
                        for node in others.chain([ending.successor]).filter(|_| !bytes.is_empty()) {
                            if let Some(link) = links.find(node, shard.id) {
                                links.send(link, shard.id, shard.term, &LogSection::Arrivals { bytes });
                            }
                        }
                        links.ask_all_for_echo();
                        *stage = ClosingStage::Delivering(links.round());
                    }
                }
                // A batch may be several messages, so only the echo of a later one covers all of it.
                ClosingStage::Delivering(round) => {
                    // Without a quorum, the successor may be the peer that has failed, and would get the only copy.
                    let has_quorum = shard.as_primary().is_none_or(|it| it.followers.confirmed_round(links) > round);
                    if has_quorum && links.iter().all(|link| link.echoed_round > round || !link.is_responsive()) {
                        (*stage, has_news) = (ClosingStage::Through, true);
                    } else {
                        links.iter_mut().for_each(|link| link.ask_beyond(round));
                    }
                }
                ClosingStage::Committing | ClosingStage::Through => {}
            }
        }
        if has_news {
            self.closing.report(out);
        }
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::log::testing::TrioWorld;
    use crate::log::{LogRequest, RequestKind};
    use crate::map::{Map, MapChange, ShardStep, Transition};
    use crate::quorum::Level;

    fn world_with_replies_of(bytes: usize) -> TrioWorld {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        (world.runner.padding, world.delays) = (bytes, [9, 1, 2]);
        world.run(6, 3);
        world
    }

    /// The terms of the second node, and the map in which the third has its shards.
    fn planned(world: &TrioWorld) -> (Vec<EndingTerm>, Map) {
        let (map, successor) = (&world.nodes[0].0.view.map, NodeNo(3));
        let led = || (0..).zip(&map.placements).filter(|(_, placement)| placement.primary == NodeNo(2));
        let steps = led().map(|(shard, p)| ShardStep {
            shard,
            epoch: p.epoch,
            transition: Transition::First { node: successor },
        });
        let terms = led().map(|(shard, placement)| EndingTerm { shard, term: placement.term(), successor });
        (terms.collect(), map.apply(&MapChange::Steps(steps.collect())).unwrap())
    }

    /// Gives all nodes an order. Returns whether the primary is through.
    fn order(world: &mut TrioWorld) -> bool {
        let (order, out) = (HandOverOrder { sent: 0, terms: planned(world).0 }, &mut Outbox::new());
        world.nodes.iter_mut().for_each(|(log, _)| log.on_hand_over(world.now.mono, NodeNo(1), &order, out));
        out.take_hand_over().is_some_and(|(_, report)| report.shards.len() == order.terms.len())
    }

    /// What the former primary has sent to the clients' node does not arrive any more, as if it had stopped.
    fn unanswered_after_change(mut world: TrioWorld) -> usize {
        world.messages.retain(|(_, to, from, _)| (*from, *to) != (NodeNo(2), 0));
        world.adopt(planned(&world).1);
        world.run(1400, 0);
        world.written as usize - world.runner.ended + world.runner.refused
    }

    #[test]
    fn a_hand_over_loses_no_reply() {
        for bytes in [2000, 3 << 20] {
            let mut world = world_with_replies_of(bytes);
            assert!((0..1000).any(|ms| {
                world.run(1, u64::from(ms < 10));
                order(&mut world)
            }));
            assert_eq!(unanswered_after_change(world), 0, "{bytes} bytes");
        }
    }

    #[test]
    fn requests_outlast_their_timeout_while_orders_come_and_run_when_those_cease() {
        let mut world = world_with_replies_of(0);
        for _ in 0..40 {
            order(&mut world);
            world.run(1, 3);
            world.run(99, 0);
        }
        assert!(world.nodes[0].0.under_way() > 20);
        world.run(1400, 0);
        assert_eq!((world.runner.ended as u64, world.runner.refused), (world.written, 0));
    }

    /// With the level `all` the primary keeps the reply until the distant third node has confirmed.
    #[test]
    fn a_long_reply_waits_as_long_as_its_sender() {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        (world.runner.padding, world.delays) = (2000, [1, 1, 6000]);
        let (log, store) = &mut world.nodes[0];
        let mut keys = (0u64..).map(u64::to_le_bytes);
        let key = keys.find(|key| log.view().placement_of(store.locate(key)).primary == NodeNo(2)).unwrap();
        let (hash, kind, level) = (store.locate(&key), RequestKind::Conditional, Level::All);
        log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[&key] });
        for _ in 0..65 {
            let of_other_shards = HandOverOrder { sent: 0, terms: Vec::new() };
            world.nodes[0].0.on_hand_over(world.now.mono, NodeNo(1), &of_other_shards, &mut Outbox::new());
            world.run(100, 0);
        }
        assert_eq!(world.runner.last, Some(Ok(2001)));
    }

    /// A node that has just started is not connected yet, and misses what is sent to it.
    #[test]
    fn the_notes_on_waiting_readers_reach_a_successor_that_is_connected_late() {
        for (unconnected_ms, has_notes) in [(0, true), (50, true), (700, true), (60_000, false)] {
            let mut world = world_with_replies_of(0);
            // As in every new cluster, a term is more than its epoch.
            let mut map = Map::clone(&world.nodes[0].0.view.map);
            map.placements.iter_mut().for_each(|placement| placement.term_tag = 1);
            world.adopt(Map { epoch: map.epoch + 1, ..map });
            world.run(500, 0);
            let (shard, wall) = (ShardId(planned(&world).0[0].shard), world.now.wall);
            // One stream has readers, and no entry is kept.
            let mut notes = vec![1, 1];
            gridkv_engine::coding::push_varint(&mut notes, world.nodes[1].1.keyspace().first_hash(shard).0);
            notes.extend([0; 17]);
            world.nodes[1].1.unpack_arrivals(shard, &notes, wall).unwrap();
            let took = (0..2000).find(|ms| {
                world.run(1, 0);
                world.messages.retain(|(_, to, ..)| *to != 2 || *ms >= unconnected_ms);
                order(&mut world)
            });
            assert!(took.is_some_and(|ms| ms < unconnected_ms.min(SUCCESSOR_MS) + 200), "{took:?}");
            assert_eq!(world.nodes[2].1.pack_arrivals(shard, wall) == notes, has_notes, "{unconnected_ms} ms");
            assert_eq!(world.nodes[0].1.pack_arrivals(shard, wall), notes, "the replica that may have to step in");
        }
    }

    #[test]
    fn a_silent_peer_holds_a_hand_over_up_only_for_a_moment() {
        let mut world = world_with_replies_of(2000);
        world.delays[2] = 60_000;
        let took = (1..2000).find(|_| {
            world.run(1, 0);
            order(&mut world)
        });
        assert!(took.is_some_and(|ms| (400..700).contains(&ms)), "{took:?}");
    }
}
