//! A primary's part in a request over several shards: it admits the request, and later writes its record.
//!
//! In between, the request runs on the cores of its pieces (`shards/batches`). It counts as the last write of its
//! origin meanwhile: a repetition is dropped, and a later plain write waits. So the ids in a log still rise.
//!
//! If the generation ends first, the record says that nothing was done. That is true even if other cores have written
//! their parts: the batch lacks this one, so it lies behind the cut. A loss may end a generation without a cut, so the
//! record waits while the generation is closed.

use super::api::{RequestKind, RequestRunner, SHORT_REPLY};
use super::context::ShardContext;
use super::copy::ShardCopy;
use super::kept_replies::is_in_record;
use super::open_batch::AdmittedRequest;
use super::origins::is_step;
use super::primary::{Primary, ServedRequest, demand_here, push_changes, push_request};
use super::record::{LogRecord, RecordKind};
use super::request_table::RequestTable;
use super::waiters::WaiterAnswer;
use super::wire::{Forward, ReplyKind};
use crate::generation::pieces::{SequencedRequest, SequencedWay, are_pieces, pieces_of, write_refusal};
use crate::generation::{PartTag, PieceRefusal};
use crate::ids::{LogPosition, NodeNo};
use crate::map::GenerationStage;

impl Primary {
    /// Takes a new write that is sequenced, or that comes while such requests wait. `last` is the last id of its origin
    /// in the log. `None` if it goes on like any write.
    #[inline(never)]
    pub(super) fn admit(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        runner: &mut impl RequestRunner,
        (origin, last): (NodeNo, u64),
        request: &Forward<'_>,
    ) -> Option<ServedRequest> {
        let earlier = self.admitted.iter().rev().find(|it| it.origin == origin).map(|it| it.id);
        if is_step(request.id) || earlier.is_none() && request.kind != RequestKind::Sequenced {
            return None;
        } else if earlier >= Some(request.id) || request.after > earlier.unwrap_or(last) {
            return Some(ServedRequest::Taken);
        }
        let (generation, is_open) = (cx.view.map.sequence.generation, cx.core.watermark.is_open());
        if request.kind != RequestKind::Sequenced
            || self.is_closed
            || self.has_outlived_admissions(cx)
            || !is_open && cx.now.mono < cx.core.batch.awaits_generation_until
            || cx.core.links.find(origin, cx.shard).is_some_and(|link| cx.core.links[link].is_flooded())
        {
            return Some(ServedRequest::Later);
        }
        let (id, demand, bytes) = (request.id, demand_here(cx, copy, request), request.bytes.len());
        let mut admitted = AdmittedRequest { origin, id, demand, generation, bytes, pieces: None };
        if !is_open
            || cx.view.map.left_out(cx.shard).is_some()
            || !are_pieces(request.bytes, cx.view.map.placements.len())
        {
            let may_record = self.admitted.is_empty() && !cx.core.batch.held.has(cx.shard) && self.has_room(cx, copy);
            return Some(match may_record {
                true => self.refuse(cx, copy, &admitted, PieceRefusal::Unfit),
                false => ServedRequest::Later,
            });
        } else if cx.core.batch.admitted_bytes >= cx.core.limits.core_tail_bytes {
            cx.core.batch.waiting.add(cx.shard);
            return Some(ServedRequest::Later);
        }
        let mut pieces = pieces_of(request.bytes);
        let way = match (pieces.next(), pieces.next()) {
            (Some((_, only)), None) if runner.needs_remote_reads(cx.store, only) => SequencedWay::OnLoan,
            // It may find keys whose primaries are on other nodes.
            (Some((_, only)), None) if runner.may_take_long(only) && cx.core.watermark.is_spread => {
                SequencedWay::OnLoan
            }
            (Some((_, only)), None) if runner.may_take_long(only) => SequencedWay::Alone,
            _ => SequencedWay::InPieces,
        };
        let sequenced = SequencedRequest { home: cx.shard, id, way, bytes: request.bytes.into() };
        admitted.pieces = (origin != cx.view.me).then(|| sequenced.bytes.clone());
        cx.core.batch.admitted.push(sequenced);
        cx.core.batch.admitted_bytes += bytes;
        self.admitted.push_back(admitted);
        Some(ServedRequest::Taken)
    }

    fn has_outlived_admissions(&self, cx: &ShardContext<'_>) -> bool {
        let is_over =
            |it: &AdmittedRequest| it.generation != cx.view.map.sequence.generation || !cx.core.watermark.is_open();
        self.admitted.front().is_some_and(is_over)
    }

    /// The map counts a loss, so parts of the admitted requests may stay. They get no record, and never run again.
    #[cold]
    pub(super) fn abandon_admitted(&mut self) {
        for request in self.admitted.drain(..) {
            self.origins.note(request.origin, request.id);
        }
    }

    /// Refuses the requests whose generation has ended.
    #[cold]
    pub(super) fn refuse_outlived(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        table: &mut RequestTable,
    ) {
        let may_record = self.is_serving(copy) && !self.is_closed && !cx.core.batch.held.has(cx.shard);
        let is_cut = cx.view.map.sequence.stage != GenerationStage::Closed;
        while may_record && is_cut && self.has_outlived_admissions(cx) {
            let request = self.admitted.pop_front().expect("seen just now");
            let served = self.refuse(cx, copy, &request, PieceRefusal::Contended);
            keep_own_reply(cx, table, request.id, served);
        }
    }

    fn refuse(
        &mut self,
        cx: &mut ShardContext<'_>,
        copy: &mut ShardCopy,
        &AdmittedRequest { origin, id, demand, .. }: &AdmittedRequest,
        why: PieceRefusal,
    ) -> ServedRequest {
        let mut reply = cx.core.buffer();
        write_refusal(&mut reply, why);
        let index = push_request(cx, copy, (origin, id), &reply, || false);
        self.answer(cx, copy, (origin, id, demand), (index, WaiterAnswer::Reply(ReplyKind::Final), reply))
    }

    /// Appends the record of the oldest admitted request as a part, with the changes that its batch has made here.
    pub(super) fn record_admitted(
        &mut self,
        cx: &mut ShardContext<'_>,
        (copy, table): (&mut ShardCopy, &mut RequestTable),
        tag: PartTag,
        (answered, mut reply): (u64, Vec<u8>),
        runner: &mut impl RequestRunner,
    ) {
        let AdmittedRequest { origin, id, demand, bytes, pieces, .. } =
            self.admitted.pop_front().expect("it is in a batch");
        assert_eq!(id, answered, "no letter is lost, and the lead keeps the order of a shard's requests");
        cx.core.batch.admitted_bytes -= bytes;
        cx.core.stats.sequenced += 1;
        let is_irreplaceable = reply.len() > SHORT_REPLY
            && pieces.is_some_and(|pieces| !pieces_of(&pieces).all(|(_, piece)| runner.only_reads(piece)));
        let (kind, kept) = match is_in_record(cx, (origin, reply.len()), || is_irreplaceable) {
            true => (RecordKind::Part, &reply[..]),
            false => (RecordKind::LongPart, &[][..]),
        };
        let mut note = cx.core.copy_of(&tag.to_bytes());
        note.extend_from_slice(kept);
        let index = push_changes(cx, copy, LogRecord { kind, origin, id, note: &note, changes: &[] });
        cx.core.recycle(note);
        if is_irreplaceable {
            let Some(unsent) = self.send_ahead(cx, (origin, id, demand), (index, reply)) else { return };
            reply = unsent;
        }
        let served = self.answer(cx, copy, (origin, id, demand), (index, WaiterAnswer::Reply(ReplyKind::Final), reply));
        keep_own_reply(cx, table, id, served);
    }
}

/// Gives a request of this core the reply that holds with a commit.
fn keep_own_reply(cx: &ShardContext<'_>, table: &mut RequestTable, id: u64, served: ServedRequest) {
    if let (ServedRequest::Held { index, reply, .. }, Some(request)) = (served, table.get_mut(id)) {
        request.on_reply(LogPosition { term: cx.term, index }, true, ReplyKind::AtCommit, reply);
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::evict::EvictionPolicy;
    use gridkv_engine::hash::ShardId;

    use super::*;
    use crate::generation::pieces::push_piece;
    use crate::log::LogRequest;
    use crate::log::testing::TrioWorld;
    use crate::map::{ClusterSequence, Map};
    use crate::outbox::Outbox;
    use crate::quorum::Level;

    fn next_map(world: &TrioWorld, stage: GenerationStage) -> Map {
        let map = &*world.nodes[0].0.view().map;
        Map { epoch: map.epoch + 1, sequence: ClusterSequence { stage, ..map.sequence }, ..map.clone() }
    }

    /// The first node has admitted a request of the second, and its generation has closed before a verdict.
    fn closed_world() -> TrioWorld {
        let mut world = TrioWorld::new([0; 3], EvictionPolicy::NoEviction);
        let mut open = next_map(&world, GenerationStage::Open);
        (open.sequence.is_wanted, open.sequence.generation) = (true, open.epoch);
        for placement in &mut open.placements {
            (placement.primary, placement.epoch, placement.primary_epoch) = (NodeNo(1), open.epoch, open.epoch);
        }
        world.adopt(open);
        world.run(500, 0);
        world.nodes[0].0.pause_transactions(u64::MAX);
        let (mut bytes, (log, store)) = (Vec::new(), &mut world.nodes[1]);
        push_piece(&mut bytes, ShardId(0), |piece| piece.extend([0; 8]));
        let (hash, kind, level) = (store.locate(b"key"), RequestKind::Sequenced, Level::Quorum);
        log.begin(world.now, LogRequest { token: 0, hash, kind, level, bytes: &[&bytes] });
        world.run(10, 0);
        world.adopt(next_map(&world, GenerationStage::Closed));
        world.run(10, 0);
        world
    }

    #[test]
    fn an_admitted_request_is_refused_only_after_the_cut() {
        let mut world = closed_world();
        assert_eq!(world.runner.last, None);
        world.adopt(next_map(&world, GenerationStage::Cut(0)));
        world.run(10, 0);
        assert!(matches!(world.runner.last, Some(Ok(_))), "{:?}", world.runner.last);
    }

    #[test]
    fn each_node_stops_waiting_for_the_next_generation_after_half_of_the_timeout() {
        let mut world = closed_world();
        let overdue =
            |world: &TrioWorld| Vec::from_iter(world.nodes.iter().map(|(log, _)| log.is_generation_overdue()));
        assert_eq!(overdue(&world), [false; 3]);
        world.run(5000, 0);
        assert_eq!(overdue(&world), [true; 3]);
        let mut open = next_map(&world, GenerationStage::Open);
        open.sequence.generation = open.epoch;
        world.adopt(open);
        assert_eq!(overdue(&world), [false; 3]);
    }

    #[test]
    fn after_a_loss_an_admitted_request_is_not_refused_even_to_a_node_with_an_old_map() {
        let mut world = closed_world();
        let mut lost = next_map(&world, GenerationStage::Over);
        lost.placements[0].losses += 1;
        let (log, store) = &mut world.nodes[0];
        log.on_map(world.now, store, lost.into(), NodeNo(1), &mut Outbox::new());
        world.run(5000, 0);
        assert!(matches!(world.runner.last, Some(Err(_))), "{:?}", world.runner.last);
    }
}
