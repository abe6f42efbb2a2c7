//! The requests that this core has begun on one shard: in which order they go on, and what their ends mean for it.
//!
//! The usual request is *attended* alone: when it begins, and when its echo, its record or its commit has come. A turn
//! of the shard goes through all of them. It is needed for one that is [held](OwnRequest::is_held), or late.
//!
//! Not here: the course of one request (`request`), and where it is kept (`request_table`).

use gridkv_engine::buffer::LONG;
use gridkv_engine::hash::ShardId;

use super::api::{RequestError, RequestKind, RequestRunner};
use super::context::ShardContext;
use super::copy::ShardCopy;
use super::early::EarlyWrites;
use super::origins::{OF_STEP, is_step};
use super::read_order::ChainVerdict;
use super::request::{EarlierReads, OwnRequest, RequestPass, RequestProgress, RequestRoute};
use super::request_table::{LISTS, RequestTable};
use super::wire::ReplyKind;
use crate::ids::LogPosition;
use crate::planted::Bug;
use crate::quorum::Level;

#[derive(Clone, Debug, Default)]
#[repr(C)]
pub(super) struct OwnRequests {
    /// The id and the copies of the last `Barrier` that was answered, and of the last `Sync`.
    barriers: [(u64, u8); 2],
    /// The oldest request of each list at the last tick.
    oldest: [u64; LISTS],
    /// The id of the last step with a share.
    pub(super) last_share: u64,
    pub(super) early: EarlyWrites,
    /// The last position that a reply has shown. Reads that may be old are not older.
    pub(super) seen: LogPosition,
    /// The last round in which an attended request has sent a `Where`.
    asked_in: u64,
    /// Whether a request may be held.
    pub(super) has_held: bool,
}

impl OwnRequests {
    /// Whether some write is not known to be on so many replicas, or with `syncs` on their disks.
    pub(super) fn needs_barrier(&self, table: &RequestTable, shard: ShardId, syncs: bool, copies: u8) -> bool {
        let last_write = table.last_write(shard);
        let covers = |&(id, held): &(u64, u8)| id > last_write && held >= copies;
        last_write > 0 && !self.barriers[usize::from(syncs)..].iter().any(covers)
    }

    /// Whether a step with a share has not ended, of those that have begun before the request with this id.
    #[inline]
    pub(super) fn owes_share(&self, table: &RequestTable, shard: ShardId, before: u64) -> bool {
        let [.., step] = table.oldest(shard);
        step > 0 && step <= self.last_share && step & !OF_STEP < before
    }

    /// It may be one of those that have confirmed the last barriers.
    pub(super) fn on_replica_gone(&mut self) {
        self.barriers = Default::default();
    }

    /// This incarnation has ended, and with it the meaning of its ids.
    pub(super) fn on_incarnation_over(&mut self, table: &mut RequestTable, shard: ShardId) {
        self.barriers = Default::default();
        table.on_incarnation_over(shard);
    }

    /// Returns whether a request is held, or has been there since the last tick.
    pub(super) fn on_tick(&mut self, table: &RequestTable, shard: ShardId) -> bool {
        let (now, before) = (table.oldest(shard), self.oldest);
        self.oldest = now;
        self.has_held || now.into_iter().zip(before).any(|(now, before)| now > 0 && now == before)
    }

    /// See [`OwnRequest::on_reply`].
    #[inline]
    pub(super) fn on_reply(
        &mut self,
        request: &mut OwnRequest,
        (at, is_current): (LogPosition, bool),
        kind: ReplyKind,
        reply: Vec<u8>,
    ) {
        request.on_reply(at, is_current, kind, reply);
        if request.kind != RequestKind::Read {
            self.seen = self.seen.max(request.at);
        }
    }

    /// Takes one request as far as it can go.
    #[inline]
    pub(super) fn attend(
        &mut self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        route: &mut RequestRoute<'_>,
        runner: &mut impl RequestRunner,
    ) {
        let (mut pass, round) = (RequestPass::default(), cx.core.links.round());
        pass.has_asked = self.asked_in == round;
        if let Some(write) = table.previous(id).filter(|previous| previous.kind != RequestKind::Read) {
            pass.last_write = write.id;
            pass.holds_writes = matches!(write.progress, RequestProgress::New | RequestProgress::Ended(_));
        } else if cx.core.leases.is_on && table.previous(id).is_some() {
            pass.earlier_reads = EarlierReads::Unseen;
        }
        self.advance(cx, (table, id), route, runner, &mut pass);
        if pass.has_asked {
            self.asked_in = round;
        }
    }

    /// Takes each request as far as it can go: the oldest first, and steps last.
    pub(super) fn turn(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        route: &mut RequestRoute<'_>,
        runner: &mut impl RequestRunner,
    ) {
        let (mut passes, mut next) = (<[RequestPass; 2]>::default(), table.oldest(cx.shard));
        self.has_held = false;
        while let Some(id) = next.iter_mut().filter(|id| **id > 0).min() {
            let id = std::mem::replace(id, table.next(*id));
            self.advance(cx, (table, id), route, runner, &mut passes[usize::from(is_step(id))]);
        }
    }

    /// Ends a request that has only waited for the commit. Returns false if it is still there.
    #[inline]
    pub(super) fn end_if_committed(
        &mut self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        copy: &ShardCopy,
        runner: &mut impl RequestRunner,
    ) -> bool {
        let Some(request) = table.get(id).filter(|request| cx.view.shard(request.hash) == cx.shard) else {
            return true;
        };
        let is_committed = request.is_committed(copy.log.commit());
        if is_committed {
            self.end(cx, (table, id), copy, runner, Ok(()));
        }
        is_committed
    }

    /// Ends the oldest requests of a primary that have only waited for its commit. Returns false if others may have,
    /// behind one that waits for something else.
    #[inline]
    pub(super) fn on_commit(
        &mut self,
        cx: &mut ShardContext<'_>,
        table: &mut RequestTable,
        copy: &ShardCopy,
        runner: &mut impl RequestRunner,
    ) -> bool {
        let mut are_all_ended = true;
        for mut id in table.oldest(cx.shard) {
            while id > 0 {
                let (next, request) = (table.next(id), table.get_mut(id).expect("it is in a list"));
                if !request.is_committed(copy.log.commit()) {
                    are_all_ended &= next == 0 || request.holds_at.is_some() || request.is_held();
                    break;
                }
                self.end(cx, (table, id), copy, runner, Ok(()));
                id = next;
            }
        }
        are_all_ended
    }

    #[inline]
    fn advance(
        &mut self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        route: &mut RequestRoute<'_>,
        runner: &mut impl RequestRunner,
        pass: &mut RequestPass,
    ) {
        pass.owes_share = self.owes_share(table, cx.shard, id);
        let Some(request) = table.get_mut(id) else { return };
        if request.is_barrier() && request.progress == RequestProgress::New {
            request.is_early |= self.early.has_older_than(cx.term);
        }
        request.advance(cx, route, runner, pass, self.seen);
        match request.progress {
            RequestProgress::Ended(result) => {
                if self.end(cx, (table, id), route.copy, runner, result) == ChainVerdict::RunsAgain {
                    self.begin_again(cx, (table, id), route, runner, pass);
                }
            }
            _ => {
                self.has_held |= request.is_held();
                if request.may_read_clean_key() {
                    pass.earlier_reads = EarlierReads::MayOverlap;
                }
                pass.last_write = if request.kind == RequestKind::Read { pass.last_write } else { id };
            }
        }
    }

    /// Lets a read that runs again leave before those behind it. The next turn sees what has become of it.
    #[cold]
    #[inline(never)]
    fn begin_again(
        &self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        route: &mut RequestRoute<'_>,
        runner: &mut impl RequestRunner,
        pass: &mut RequestPass,
    ) {
        table.get_mut(id).expect("it has not ended").advance(cx, route, runner, pass, self.seen);
    }

    /// Gives the driver the result of a request, unless the order of its reader's reads forbids that.
    #[inline]
    fn end(
        &mut self,
        cx: &mut ShardContext<'_>,
        (table, id): (&mut RequestTable, u64),
        copy: &ShardCopy,
        runner: &mut impl RequestRunner,
        result: Result<(), RequestError>,
    ) -> ChainVerdict {
        let mut request = table.get_mut(id).expect("a request ends once");
        if request.chain.is_linked {
            request.progress = RequestProgress::Ended(result);
            let verdict = table.judge_order(cx, id, self.has_held);
            if verdict != ChainVerdict::Ends {
                self.has_held |= verdict == ChainVerdict::RunsAgain;
                return verdict;
            }
            request = table.get_mut(id).expect("it is seen above");
        }
        if result.is_ok() && (request.kind != RequestKind::Read || request.at.index > 0) {
            self.seen = self.seen.max(request.at);
        }
        match result {
            Ok(()) if request.is_barrier() => self.on_barrier(cx, request, copy),
            Ok(()) if request.is_early && !cx.core.planted.has(Bug::UndoneWritesUnnoticed) => {
                runner.writer(request.token).inspect(|&writer| self.early.add(cx.now.mono, request.at, writer));
            }
            Ok(()) => {}
            Err(RequestError::Failed(_)) => cx.core.stats.failed += 1,
            Err(_) => cx.core.stats.unknown += 1,
        }
        if !cx.core.hot.is_empty() || cx.store.observers().has_stamps() {
            request.outdate_caches(cx, copy, runner, self.seen);
        }
        match result {
            Ok(()) if request.reply.len() >= LONG => {
                runner.finish_long(request.token, &request.bytes, std::mem::take(&mut request.reply));
            }
            _ => runner.finish(request.token, &request.bytes, result.map(|()| &request.reply[..])),
        }
        if self.has_held && is_step(id) {
            cx.core.unfinished.push(cx.shard);
        }
        let [bytes, reply] = table.remove(id);
        cx.core.recycle(bytes);
        cx.core.recycle(reply);
        ChainVerdict::Ends
    }

    #[cold]
    fn on_barrier(&mut self, cx: &mut ShardContext<'_>, barrier: &mut OwnRequest, copy: &ShardCopy) {
        if let Level::Exactly(copies) = barrier.level {
            self.barriers[usize::from(barrier.kind == RequestKind::Sync)] = (barrier.id, copies);
        }
        // A second attempt may get the reply to a first one that has not asked.
        let has_asked = barrier.is_early && barrier.attempts == 1 || !barrier.reply.is_empty();
        let (landmarks, epoch) = (has_asked.then_some(&barrier.reply[..]), cx.view.map.epoch);
        self.early.on_commit(cx.now.mono, copy.current_log(), &mut cx.core.undone, epoch);
        self.early.on_barrier(barrier.at, landmarks, &mut cx.core.undone, epoch);
        barrier.reply.clear();
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::Millis;
    use gridkv_engine::evict::EvictionPolicy;

    use super::*;
    use crate::ids::NodeNo;
    use crate::log::LogRequest;
    use crate::log::testing::TrioWorld;
    use crate::map::{GenerationStage, Map};
    use crate::outbox::Outbox;

    /// A world in which the first node has begun a write of so many bytes, whose primary is the second.
    fn forwarding(bytes: usize, delay: Millis) -> TrioWorld {
        forwarding_kind(RequestKind::Conditional, bytes, delay)
    }

    fn forwarding_kind(kind: RequestKind, bytes: usize, delay: Millis) -> TrioWorld {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let (log, store) = &mut world.nodes[0];
        let mut keys = (0u64..).map(u64::to_le_bytes);
        let key = keys.find(|key| log.view().placement_of(store.locate(key)).primary.0 == 2).unwrap();
        let (hash, level) = (store.locate(&key), Level::Quorum);
        log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[&key, &vec![0; bytes]] });
        world.delays = [delay; 3];
        world
    }

    /// The first node adopts the next map, and goes on for a moment.
    fn change_map(world: &mut TrioWorld, change: impl FnOnce(&mut Map)) {
        let (log, store) = &mut world.nodes[0];
        let mut map = Map { epoch: log.view().map.epoch + 1, ..(*log.view().map).clone() };
        change(&mut map);
        log.on_map(world.now, store, map.into(), NodeNo(1), &mut Outbox::new());
        world.run(2, 0);
    }

    #[test]
    fn a_loss_in_any_shard_ends_only_a_sequenced_request_that_has_left() {
        for (kind, end) in
            [(RequestKind::Sequenced, Some(Err(RequestError::Unknown))), (RequestKind::Conditional, None)]
        {
            let mut world = forwarding_kind(kind, 0, 10_000);
            world.run(2, 0);
            change_map(&mut world, |map| map.placements.iter_mut().find(|it| it.primary.0 == 3).unwrap().losses += 1);
            assert_eq!(world.runner.last, end, "{kind:?}");
        }
    }

    #[test]
    fn a_sequenced_request_is_repeated_only_after_the_cut() {
        let mut world = forwarding_kind(RequestKind::Sequenced, 0, 10_000);
        world.run(2, 0);
        change_map(&mut world, |map| {
            map.sequence.stage = GenerationStage::Closed;
            for placement in map.placements.iter_mut().filter(|it| it.primary.0 == 2) {
                (placement.primary, placement.epoch, placement.primary_epoch) = (NodeNo(3), map.epoch, map.epoch);
            }
        });
        assert_eq!(world.nodes[0].0.stats().retried, 0);
        change_map(&mut world, |map| map.sequence.stage = GenerationStage::Cut(0));
        assert_eq!(world.nodes[0].0.stats().retried, 1);
    }

    #[test]
    fn a_node_that_hears_nobody_does_not_wait_for_a_computation() {
        let mut world = forwarding(0, 10_000);
        world.runner.computes = true;
        world.run(1700, 0);
        assert_eq!(world.runner.last, Some(Err(RequestError::Unknown)));
    }

    /// The record does not keep a long reply. It travels in a message of its own, and the record's is lost.
    #[test]
    fn a_reply_that_waits_for_its_commit_outlasts_a_retry() {
        let mut world = forwarding(0, 1);
        world.runner.padding = 300_000;
        for _ in 0..150 {
            world.run(1, 0);
            world.messages.retain(|(_, to, _, bytes)| *to != 0 || bytes.len() > 300_000);
        }
        assert_eq!((world.runner.last, world.nodes[0].0.stats().retried), (None, 1));
        world.run(1000, 0);
        assert_eq!(world.runner.last, Some(Ok(300_001)));
    }

    /// The first node has the reply, or gets it late, but not the record. A new term keeps that, or drops it.
    #[test]
    fn a_long_reply_outlasts_its_term_only_with_its_record() {
        for (is_late, is_kept) in [(false, true), (true, true), (false, false)] {
            let mut world = forwarding(0, 1);
            world.runner.padding = 300_000;
            let mut late = Vec::new();
            for _ in 0..20 {
                world.run(1, 0);
                world.messages.retain(|(_, to, _, bytes)| match to {
                    0 => bytes.len() > 300_000,
                    1 => true,
                    _ => is_kept,
                });
                late.extend(world.messages.extract_if(.., |(_, to, ..)| is_late && *to == 0));
            }
            assert_eq!(world.runner.last, None);
            let mut map = (*world.nodes[0].0.view().map).clone();
            map.epoch += 1;
            for placement in map.placements.iter_mut().filter(|it| it.primary.0 == 2) {
                (placement.primary, placement.epoch, placement.primary_epoch) = (NodeNo(3), map.epoch, map.epoch);
            }
            world.adopt(map);
            world.messages.extend(late);
            // A write that runs again has another reply, which does not arrive.
            world.runner.padding = 200_000;
            for _ in 0..1000 {
                world.run(1, 0);
                world.messages.retain(|(_, _, from, bytes)| bytes.len() < 200_000 && (is_kept || from.0 != 2));
            }
            let end = if is_kept { Ok(300_001) } else { Err(RequestError::ReplyLost) };
            assert_eq!(world.runner.last, Some(end), "late: {is_late}, kept: {is_kept}");
        }
    }

    #[test]
    fn a_request_waits_for_a_long_message_only_while_its_parts_keep_coming() {
        for (parts, end) in [(1, Some(Err(RequestError::Unknown))), (16, None)] {
            let mut world = forwarding(0, 10_000);
            for part in 0..16 {
                world.run(100, 0);
                if part < parts {
                    world.nodes[0].0.on_link_activity(NodeNo(2), ShardId(0));
                }
            }
            assert_eq!(world.runner.last, end, "{parts} parts");
        }
    }

    #[test]
    fn a_long_write_gets_the_time_that_its_bytes_take() {
        for (bytes, end) in [(0, Err(RequestError::Unknown)), (1 << 20, Ok(1))] {
            // The round trip takes a little longer than the timeout, and the long write still fits into one window.
            let mut world = forwarding(bytes, 770);
            world.run(2000, 0);
            assert_eq!(world.runner.last, Some(end), "{bytes} bytes");
        }
    }

    #[test]
    fn a_write_in_parts_has_time_as_long_as_they_get_further() {
        let mut world = forwarding(16 << 20, 150);
        world.run(7000, 0);
        assert_eq!(world.runner.last, Some(Ok(1)));
        let mut world = forwarding(8 << 20, 10_000);
        world.run(3000, 0);
        assert!(matches!(world.runner.last, Some(Err(RequestError::Failed(_)))), "{:?}", world.runner.last);
    }
}
