//! How the long reply of a write outlives its primary. The reply of a pop is the only place where its element is.
//!
//! A reply of up to [`kept_reply_bytes`](super::LogLimits::kept_reply_bytes) is in its record. A longer one goes to its
//! origin *ahead* of the record:
//!
//! ```text
//!   origin                    primary                       replicas
//!     │◀── Reply, Ahead ────────┤ withholds the record
//!     ├─── HasReply ───────────▶│─── the record ──────────────▶│
//!     │◀── Reply, Lost ─────────┤◀── receipts ─────────────────┤
//! ```
//!
//! If the primary fails before the second step, no replica has the record, and the write runs again. Afterwards any
//! primary's [landmarks](super::landmarks) tell the origin whether its reply holds. Such replies count as a part of the
//! tail, which bounds their memory.
//!
//! Later records of the shard wait, too. So an origin that is silent, or far too slow, is not waited for.
//!
//! Not here: long replies of reads and of writes that have changed nothing. Their loss loses no data.

use std::sync::Arc;

use gridkv_engine::Millis;

use super::context::ShardContext;
use super::copy::ShardCopy;
use super::kept_replies::ReplyAhead;
use super::links::HEARTBEAT_MS;
use super::primary::{Primary, newest_landmarks, waiting};
use super::request::SENT_PER_MS;
use super::waiters::WaiterAnswer;
use super::wire::{Demand, ReplyKind};
use crate::ids::NodeNo;
use crate::map::HIGHEST_VERSION;

/// How long a record is withheld, besides the time for the round trip and for the bytes on its link.
const PATIENCE_MS: Millis = 500;

impl Primary {
    /// Sends the irreplaceable reply of the last record ahead of it. Returns a reply that must take the usual way.
    #[cold]
    pub(super) fn send_ahead(
        &mut self,
        cx: &mut ShardContext<'_>,
        (origin, id, demand): (NodeNo, u64, Demand),
        (index, bytes): (u64, Vec<u8>),
    ) -> Option<Vec<u8>> {
        let is_needed = bytes.len() > cx.core.limits.kept_reply_bytes
            && !self.followers.are_needless()
            && cx.view.map.version >= HIGHEST_VERSION;
        let link = cx.core.links.find(origin, cx.shard).map(|link| &cx.core.links[link]);
        let Some(link) = link.filter(|link| is_needed && link.is_alive && !link.holds_up()) else { return Some(bytes) };
        let sending_ms = ((link.reply_bytes() + bytes.len()) / SENT_PER_MS) as Millis;
        let (left_ms, looked_at) = (PATIENCE_MS + 2 * link.distance.ms() + sending_ms, cx.now.mono);
        self.ahead.bytes += bytes.len();
        let reply = ReplyAhead { origin, id, index, demand, bytes: Arc::new(bytes), left_ms, looked_at };
        reply.send(cx);
        self.origins.note(origin, id);
        self.ahead.queue.push_back(reply);
        self.withhold_records();
        None
    }

    /// An origin has got the reply to this request.
    pub(super) fn on_has_reply(&mut self, cx: &mut ShardContext<'_>, copy: &ShardCopy, (origin, id): (NodeNo, u64)) {
        if let Some(reply) = self.ahead.place_of(origin, id).map(|at| self.take_ahead(at)) {
            let (answer, landmarks) = (WaiterAnswer::Reply(ReplyKind::Lost), newest_landmarks(copy, reply.index));
            self.waiters.add_write(cx, reply.demand, waiting(cx, (origin, id), reply.index, answer, landmarks));
        }
    }

    /// Lets the records go whose origins do not confirm their replies. Those are sent again after the commit.
    #[cold]
    pub(super) fn give_up_late_origins(&mut self, cx: &mut ShardContext<'_>) {
        for at in (0..self.ahead.queue.len()).rev() {
            let reply = &mut self.ahead.queue[at];
            let passed = cx.now.mono.saturating_sub(std::mem::replace(&mut reply.looked_at, cx.now.mono));
            let link = cx.core.links.find(reply.origin, cx.shard).map(|link| &cx.core.links[link]);
            if link.is_none_or(|link| !link.is_busy()) {
                reply.left_ms = reply.left_ms.saturating_sub(passed.min(HEARTBEAT_MS));
            }
            if reply.left_ms == 0 || link.is_none_or(|link| !link.is_alive || link.holds_up()) {
                let ReplyAhead { origin, id, index, demand, bytes, .. } = self.take_ahead(at);
                let (answer, bytes) = (WaiterAnswer::Reply(ReplyKind::Final), Arc::unwrap_or_clone(bytes));
                self.waiters.add_write(cx, demand, waiting(cx, (origin, id), index, answer, bytes));
            }
        }
    }

    fn take_ahead(&mut self, at: usize) -> ReplyAhead {
        let reply = self.ahead.queue.remove(at).expect("the caller has seen it");
        self.ahead.bytes -= reply.bytes.len();
        self.withhold_records();
        reply
    }

    fn withhold_records(&mut self) {
        self.followers.withhold_from(self.ahead.queue.front().map(|reply| reply.index));
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;
    use gridkv_engine::hash::ShardId;

    use super::*;
    use crate::log::testing::TrioWorld;
    use crate::log::{LogRequest, RequestKind};
    use crate::map::Map;
    use crate::quorum::Level;

    /// Its primary is the second node.
    const SHARD: ShardId = ShardId(1);

    /// The first node has begun a write whose reply has so many bytes.
    fn world_with_write(reply_bytes: usize) -> TrioWorld {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let map = &*world.nodes[0].0.view().map;
        world.adopt(Map { epoch: map.epoch + 1, version: HIGHEST_VERSION, ..map.clone() });
        world.runner.padding = reply_bytes - 1;
        let (log, store) = &mut world.nodes[0];
        let key = (0..).map(u64::to_le_bytes).find(|key| log.view().shard(store.locate(key)) == SHARD).unwrap();
        let (hash, kind, level) = (store.locate(&key), RequestKind::Conditional, Level::Quorum);
        log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[&key] });
        world
    }

    /// Lets time pass for these nodes. All messages to a node that `is_deaf` are lost.
    fn run(world: &mut TrioWorld, ms: Millis, nodes: &[usize], is_deaf: impl Fn(usize) -> bool) {
        for _ in 0..ms {
            world.now.mono += 1;
            for &at in nodes {
                world.turn(at);
                world.messages.retain(|(_, to, ..)| !is_deaf(*to));
            }
        }
    }

    #[test]
    fn a_reply_of_any_length_outlives_its_primary_at_any_moment() {
        for (bytes, lived_ms) in [2000, 100_000, 5 << 20].into_iter().flat_map(|it| (0..16).map(move |ms| (it, ms))) {
            for is_origin_deaf in [false, true] {
                let mut world = world_with_write(bytes);
                run(&mut world, lived_ms, &[0, 1, 2], |to| to == 0 && is_origin_deaf);
                let mut map = Map::clone(&world.nodes[0].0.view().map);
                map.epoch += 1;
                let placement = &mut map.placements[SHARD.index()];
                (placement.primary, placement.primary_epoch) = (NodeNo(3), map.epoch);
                world.adopt(map);
                run(&mut world, 1000, &[0, 2], |to| to == 1);
                let case = format!("{bytes} bytes, {lived_ms} ms, deaf: {is_origin_deaf}");
                assert_eq!((world.runner.ended, world.runner.last), (1, Some(Ok(bytes))), "{case}");
            }
        }
    }

    #[test]
    fn a_reply_that_its_link_has_lost_is_sent_again() {
        let mut world = world_with_write(100_000);
        run(&mut world, 20, &[0, 1, 2], |to| to == 0);
        run(&mut world, 1000, &[0, 1, 2], |_| false);
        assert_eq!(world.runner.last, Some(Ok(100_000)));
    }

    #[test]
    fn a_frozen_origin_holds_a_shard_up_for_half_a_second_at_most() {
        let mut world = world_with_write(100_000);
        run(&mut world, 1, &[0], |_| false);
        run(&mut world, 20, &[1, 2], |_| false);
        assert_eq!(world.nodes[2].1.len(), 0);
        run(&mut world, 600, &[1, 2], |_| false);
        assert_eq!(world.nodes[2].1.len(), 1);
    }
}
