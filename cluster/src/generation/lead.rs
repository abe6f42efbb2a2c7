//! The lead of the sequencer forms batches, one at a time, and numbers each when all its cores agree.
//!
//! A core runs its pieces before it knows how far the other cores get. It can undo them, because it holds their shards
//! until the verdict. So nobody has to foresee a refusal: a core that has run a command which another one has refused
//! runs its pieces again, up to that command. Limits only sink, so that ends.
//!
//! In a spread generation the orders may be [speculative](super::caution), except those for the cores of the homes. So
//! a batch is never whole without a verdict.
//!
//! Invariants: the requests of one home leave in the order in which they have come. A batch gets a number only if each
//! of its cores has done exactly the commands below the limits.
//!
//! Not here: running pieces and writing parts (`log/shards/batches.rs`), and the [letters](super::letters).

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::lent::{CoreLoan, LentBatch, LentEnd, LentRound};
use super::letters::{BatchOrder, BatchReport, BatchVerdict, LetterContent, ReportedShards};
use super::pieces::{PieceRefusal, SequencedRequest, SequencedWay, pieces_of, write_reply};
use super::tag::{BatchNumber, PartTag, WHOLE_WEIGHT};
use crate::planted::{Bug, Planted};

/// Most requests of a batch. All wait for its slowest shard.
const MOST_REQUESTS: usize = 256;
/// The same on lent keys, where all run again for a key that one of them has missed.
const MOST_ON_LOAN: usize = 64;
/// It takes no further request when it has so many bytes.
const FULL_BYTES: usize = 1 << 20;
/// A batch with more requests or bytes is not speculative, because a core may postpone some of them.
const MOST_SPECULATIVE: (usize, usize) = (64, 256 << 10);
/// The weight of the parts of a core, unless that is the last one. No core has more parts.
const CORE_WEIGHT: u32 = 1 << 20;
/// From this round of reports on, a further refusal ends the batch at its request.
const PATIENT_ROUNDS: u32 = 3;

/// Letters, each with the first shard of its core.
pub(crate) type LeadOutput = Vec<(u16, LetterContent)>;

/// How the lead treats the next batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BatchPolicy {
    /// No core writes a part before the verdict.
    Cautious,
    Speculative,
    /// It refuses all requests, which then go another way.
    Refusing,
}

#[derive(Clone, Debug)]
struct UndecidedBatch {
    order: BatchOrder,
    /// The reason for each limit, if that has sunk.
    refusals: Vec<Option<PieceRefusal>>,
    /// Its cores, with their answers to the last order.
    members: Vec<(u16, Option<BatchReport>)>,
    rounds: u32,
}

/// It lasts for one generation.
#[derive(Clone, Debug, Default)]
pub(crate) struct BatchLead {
    /// The last batch that has got a number.
    pub(crate) last: BatchNumber,
    /// For each shard, the first shard of its core.
    cores: Vec<u16>,
    /// What stands there for the shards that are left out.
    left_out: Option<u16>,
    /// The bytes of the requests in the last batch that has begun.
    pub(crate) last_bytes: usize,
    /// How many batches have begun.
    pub(crate) begun: u64,
    /// Whether parts of a batch are written that must not take effect. No further batch begins in this generation.
    pub(crate) has_missed: bool,
    queue: VecDeque<SequencedRequest>,
    /// At most one of these two is set.
    undecided: Option<UndecidedBatch>,
    lent: Option<LentBatch>,
    /// Whether a core could not run the first request. It is asked again after the next tick.
    pub(crate) is_paused: bool,
    planted: Planted,
}

impl BatchLead {
    pub(crate) fn new(generation: u64, cores: Vec<u16>, left_out: Option<u16>, planted: Planted) -> BatchLead {
        BatchLead { last: BatchNumber { generation, number: 0 }, cores, left_out, planted, ..BatchLead::default() }
    }

    #[inline]
    pub(crate) fn is_idle(&self) -> bool {
        self.queue.is_empty() && !self.has_undecided() && !self.has_missed
    }

    #[inline]
    pub(crate) fn may_begin(&self) -> bool {
        !self.queue.is_empty() && !self.has_undecided() && !self.is_paused && !self.has_missed
    }

    #[inline]
    pub(crate) fn has_undecided(&self) -> bool {
        self.undecided.is_some() || self.lent.is_some()
    }

    pub(crate) fn on_admitted(&mut self, requests: Vec<SequencedRequest>) {
        self.queue.extend(requests);
    }

    /// Takes the first request from the queue, and later ones that run alike.
    fn take_alike(&mut self) -> Vec<SequencedRequest> {
        let (way, mut taken, mut passed, mut bytes) = (self.queue[0].way, Vec::new(), Vec::new(), 0);
        let most = match way {
            SequencedWay::InPieces => MOST_REQUESTS,
            SequencedWay::Alone => 1,
            SequencedWay::OnLoan => MOST_ON_LOAN,
        };
        while taken.len() < most
            && passed.len() < MOST_ON_LOAN
            && bytes < FULL_BYTES
            && let Some(request) = self.queue.pop_front()
        {
            if request.way == way && passed.iter().all(|other: &SequencedRequest| other.home != request.home) {
                bytes += request.bytes.len();
                taken.push(request);
            } else {
                passed.push(request);
            }
        }
        self.put_back(&passed);
        taken
    }

    fn put_back(&mut self, requests: &[SequencedRequest]) {
        requests.iter().rev().for_each(|request| self.queue.push_front(request.clone()));
    }

    /// Begins the next batch.
    pub(crate) fn begin(&mut self, wall: Millis, policy: BatchPolicy, out: &mut LeadOutput) {
        let (requests, mut members) = (self.take_alike(), Vec::new());
        (self.begun, self.last_bytes) = (self.begun + 1, requests.iter().map(|it| it.bytes.len()).sum());
        if requests[0].way == SequencedWay::OnLoan && policy != BatchPolicy::Refusing {
            self.lent = Some(LentBatch { wall, requests, ..LentBatch::default() });
            return;
        }
        let (mut limits, mut refusals) = (vec![u32::MAX; requests.len()], vec![None; requests.len()]);
        for (at, request) in requests.iter().enumerate() {
            for core in
                pieces_of(&request.bytes).map(|(shard, _)| shard).chain([request.home]).map(|it| self.core_of(it))
            {
                if Some(core) == self.left_out || policy == BatchPolicy::Refusing {
                    (limits[at], refusals[at]) = (0, Some(PieceRefusal::Unfit));
                }
                if Some(core) != self.left_out && !members.iter().any(|(known, _)| *known == core) {
                    members.push((core, None));
                }
            }
        }
        let is_small = requests.len() <= MOST_SPECULATIVE.0 && self.last_bytes <= MOST_SPECULATIVE.1;
        let next = PartTag { batch: BatchNumber { number: self.last.number + 1, ..self.last }, weight: CORE_WEIGHT };
        let tag = (policy == BatchPolicy::Speculative && is_small).then_some(next);
        let order = BatchOrder { wall, requests: requests.into(), limits, tag: None };
        for &(core, _) in &members {
            let tag = tag.filter(|_| order.requests.iter().all(|request| self.core_of(request.home) != core));
            out.push((core, LetterContent::Order(BatchOrder { tag, ..order.clone() })));
        }
        self.undecided = Some(UndecidedBatch { order, refusals, members, rounds: 0 });
    }

    /// Whether a batch on lent keys has all that it has wished.
    #[inline]
    pub(crate) fn has_lent_round(&self) -> bool {
        self.lent.as_ref().is_some_and(|batch| batch.awaited.is_empty())
    }

    /// Has the driver run that batch.
    pub(crate) fn run_lent(
        &mut self,
        store: &mut Store,
        run: impl FnOnce(LentRound<'_>) -> LentEnd,
        out: &mut LeadOutput,
    ) {
        let mut batch = self.lent.take().expect("the caller has asked");
        let (replies, changes) = match (!batch.is_postponed).then(|| run(batch.round(store))) {
            Some(LentEnd::Wants(wishes)) => {
                let orders = batch.borrow(wishes, store, (&self.cores, self.left_out));
                out.extend(orders.into_iter().map(|(core, order)| (core, LetterContent::Borrow(order))));
                self.lent = Some(batch);
                return;
            }
            Some(LentEnd::Done(replies, changes)) => (replies, changes),
            None => Default::default(),
        };
        let mut verdicts = self.number((batch.members.into_iter(), 0), batch.requests.split_at(replies.len()));
        let shard_of = |hash| store.keyspace().shard(hash);
        for entry in changes.entries {
            self.verdict_for(&mut verdicts, shard_of(store.locate(&entry.key))).changes.entries.push(entry);
        }
        for publisher in changes.publishers {
            self.verdict_for(&mut verdicts, shard_of(publisher.0)).changes.publishers.push(publisher);
        }
        for (SequencedRequest { home, id, .. }, (piece, refused)) in batch.requests.iter().zip(replies) {
            let mut reply = Vec::with_capacity(9 + piece.len());
            write_reply(&mut reply, refused, [&piece[..]].into_iter());
            self.verdict_for(&mut verdicts, *home).replies.push((*home, *id, reply));
        }
        out.extend(verdicts.into_iter().map(|(core, verdict)| (core, LetterContent::Verdict(verdict))));
    }

    /// Whether a loan answers an order, with keys of its own core.
    pub(crate) fn awaits_loan(&self, loan: &CoreLoan, store: &Store) -> bool {
        let is_its_own = |(key, _): &(Vec<u8>, _)| self.core_of(store.keyspace().shard(store.locate(key))) == loan.core;
        self.lent.as_ref().is_some_and(|batch| batch.awaited.contains(&loan.core))
            && loan.keys.iter().flatten().all(is_its_own)
    }

    /// Whether a report answers the last order, and its core holds the homes that it has got.
    pub(crate) fn awaits_report(&self, report: &BatchReport) -> bool {
        self.undecided.as_ref().is_some_and(|UndecidedBatch { order, members, .. }| {
            let taken = &order.requests[..order.limits.len().min(report.postponed.unwrap_or(usize::MAX))];
            members.iter().any(|(core, known)| *core == report.core && known.is_none())
                && (report.shards == ReportedShards::Held
                    || taken.iter().all(|request| self.core_of(request.home) != report.core))
        })
    }

    pub(crate) fn on_loan(&mut self, loan: CoreLoan) {
        self.lent.as_mut().expect("a loan answers an order").on_loan(loan);
    }

    /// Returns whether the reports show that a core has run a command which another one has refused.
    pub(crate) fn on_report(&mut self, report: BatchReport, out: &mut LeadOutput) -> bool {
        let batch = self.undecided.as_mut().expect("a report answers an order");
        let member = batch.members.iter_mut().find(|(core, _)| *core == report.core).expect("it has got one");
        member.1 = Some(report);
        if batch.members.iter().any(|(_, report)| report.is_none()) {
            return false;
        }
        batch.lower_limits();
        let (order, mut is_agreed) = (&batch.order, true);
        let has_overrun = |report: &BatchReport| {
            let limit = |request: usize| order.limits.get(request).copied().unwrap_or(0);
            order.limits.is_empty() || report.pieces.iter().any(|piece| piece.end.untouched > limit(piece.request))
        };
        let is_sealed = |report: &BatchReport| report.shards == ReportedShards::Sealed;
        let reports = || batch.members.iter().filter_map(|(_, report)| report.as_ref());
        if reports().any(|it| is_sealed(it) && has_overrun(it)) && !self.planted.has(Bug::MissIsNumbered) {
            let holders = reports().filter(|report| report.shards == ReportedShards::Held);
            out.extend(holders.map(|report| (report.core, LetterContent::Verdict(BatchVerdict::default()))));
            (self.undecided, self.has_missed) = (None, true);
            return true;
        }
        let may_repeat = !order.limits.is_empty() && !self.planted.has(Bug::OverrunIsSealed);
        for (core, report) in batch.members.iter_mut().filter(|_| may_repeat) {
            if report.take_if(|report| !is_sealed(report) && has_overrun(report)).is_some() {
                out.push((*core, LetterContent::Order(order.clone())));
                is_agreed = false;
            }
        }
        if let Some(batch) = self.undecided.take_if(|_| is_agreed) {
            self.decide(batch, out);
        }
        !is_agreed
    }

    fn decide(&mut self, UndecidedBatch { order, refusals, members, .. }: UndecidedBatch, out: &mut LeadOutput) {
        let requests @ (taken, _) = order.requests.split_at(order.limits.len());
        let reports = || members.iter().filter_map(|(_, report)| report.as_ref());
        let cores = |shards| reports().filter(move |report| report.shards == shards).map(|report| report.core);
        let sealed = cores(ReportedShards::Sealed).count() as u32;
        let mut verdicts = self.number((cores(ReportedShards::Held), sealed), requests);

        let mut pieces = Vec::from_iter(reports().flat_map(|report| {
            report.pieces.iter().map(|piece| ((piece.request, piece.nth), &report.replies[piece.reply.clone()]))
        }));
        pieces.sort_unstable_by_key(|(place, _)| *place);
        let mut rest = &pieces[..];
        for (at, SequencedRequest { home, id, .. }) in taken.iter().enumerate() {
            let own;
            (own, rest) = rest.split_at(rest.partition_point(|((request, _), _)| *request == at));
            let mut reply = Vec::with_capacity(5 + own.iter().map(|(_, reply)| 4 + reply.len()).sum::<usize>());
            write_reply(&mut reply, refusals[at].map(|why| (order.limits[at], why)), own.iter().map(|it| it.1));
            self.verdict_for(&mut verdicts, *home).replies.push((*home, *id, reply));
        }
        out.extend(verdicts.into_iter().map(|(core, verdict)| (core, LetterContent::Verdict(verdict))));
    }

    /// Gives a batch its number, unless it has taken no request. Returns a verdict for each core that holds shards.
    /// So many other cores have sealed theirs.
    fn number(
        &mut self,
        (holders, sealed): (impl Iterator<Item = u16>, u32),
        (taken, postponed): (&[SequencedRequest], &[SequencedRequest]),
    ) -> Vec<(u16, BatchVerdict)> {
        self.put_back(postponed);
        self.is_paused = taken.is_empty();
        self.last.number += u64::from(!taken.is_empty());
        let mut verdicts = Vec::from_iter(holders.map(|core| (core, BatchVerdict::default())));
        let count = verdicts.len() as u32;
        for (nth, (_, verdict)) in (1..).zip(&mut verdicts).filter(|_| !taken.is_empty()) {
            let weight = if nth < count { CORE_WEIGHT } else { WHOLE_WEIGHT - (count - 1 + sealed) * CORE_WEIGHT };
            verdict.tag = Some(PartTag { batch: self.last, weight });
        }
        verdicts
    }

    fn verdict_for<'a>(&self, verdicts: &'a mut [(u16, BatchVerdict)], shard: ShardId) -> &'a mut BatchVerdict {
        let verdict = verdicts.iter_mut().find(|(core, _)| *core == self.core_of(shard));
        &mut verdict.expect("a core holds each shard that its batch uses").1
    }

    /// The first shard of the core that has the primary of this one.
    #[inline]
    pub(crate) fn core_of(&self, shard: ShardId) -> u16 {
        self.cores[shard.index()]
    }
}

impl UndecidedBatch {
    /// Takes over what the cores have refused and postponed.
    fn lower_limits(&mut self) {
        let (limits, mut first_refused) = (&mut self.order.limits, usize::MAX);
        for report in self.members.iter().filter_map(|(_, report)| report.as_ref()) {
            limits.truncate(report.postponed.unwrap_or(usize::MAX));
            for piece in &report.pieces {
                let (Some((command, why)), Some(limit)) = (piece.end.refused, limits.get_mut(piece.request)) else {
                    continue;
                };
                if command < *limit {
                    (*limit, self.refusals[piece.request]) = (command, Some(why));
                    first_refused = first_refused.min(piece.request);
                }
            }
        }
        self.rounds += 1;
        if self.rounds >= PATIENT_ROUNDS {
            limits.truncate(first_refused.saturating_add(1));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::letters::RanPiece;
    use super::super::pieces::{PieceEnd, PieceReplies, push_piece};
    use super::*;

    /// Of three cores with one shard each. Each request has its home, and the shards of its pieces.
    fn lead_with(way: SequencedWay, requests: &[(u16, &[u16])]) -> BatchLead {
        let mut lead = BatchLead::new(5, vec![0, 1, 2], None, Planted::default());
        let request = |(home, shards): &(u16, &[u16])| {
            let mut bytes = Vec::new();
            shards.iter().for_each(|shard| push_piece(&mut bytes, ShardId(*shard), |_| {}));
            SequencedRequest { home: ShardId(*home), id: 0, way, bytes: bytes.into() }
        };
        lead.on_admitted(requests.iter().map(request).collect());
        lead
    }

    /// Each piece has its request, its place there, its first untouched command, and whether it refuses that.
    fn report(core: u16, pieces: &[(usize, usize, u32, bool)]) -> BatchReport {
        let piece = |&(request, nth, untouched, refuses): &(usize, usize, u32, bool)| {
            let refused = refuses.then_some((untouched, PieceRefusal::Unfit));
            RanPiece { request, nth, end: PieceEnd { untouched, refused }, reply: 0..1 }
        };
        let (pieces, replies) = (pieces.iter().map(piece).collect(), vec![b'a' + core as u8]);
        BatchReport { core, postponed: None, shards: ReportedShards::Held, pieces, replies }
    }

    fn shown(out: LeadOutput) -> Vec<String> {
        let reply = |(.., bytes): &(ShardId, u64, Vec<u8>)| {
            let replies = PieceReplies::read(bytes).unwrap();
            let limit = replies.refused.map_or(String::new(), |(command, _)| format!("<{command}"));
            format!(" {}{limit}", String::from_utf8(replies.flatten().copied().collect()).unwrap())
        };
        let letter = |(core, content)| match content {
            LetterContent::Order(order) => {
                let tag = order.tag.map_or(String::new(), |tag| format!(" as {}", tag.batch.number));
                format!("{core}: run {:?}{tag}", Vec::from_iter(order.limits.iter().map(|limit| *limit as i32)))
            }
            LetterContent::Verdict(BatchVerdict { tag: None, .. }) => format!("{core}: undo"),
            LetterContent::Verdict(BatchVerdict { tag: Some(tag), replies, .. }) => {
                format!(
                    "{core}: seal {} {:#x}{}",
                    tag.batch.number,
                    tag.weight,
                    String::from_iter(replies.iter().map(reply))
                )
            }
            _ => unreachable!(),
        };
        out.into_iter().map(letter).collect()
    }

    fn begin(lead: &mut BatchLead) -> Vec<String> {
        begin_with(lead, BatchPolicy::Cautious)
    }

    fn begin_with(lead: &mut BatchLead, policy: BatchPolicy) -> Vec<String> {
        let mut out = Vec::new();
        lead.begin(0, policy, &mut out);
        shown(out)
    }

    fn tell(lead: &mut BatchLead, report: BatchReport) -> Vec<String> {
        let mut out = Vec::new();
        lead.on_report(report, &mut out);
        shown(out)
    }

    #[test]
    fn only_a_core_that_has_passed_a_refused_command_runs_again() {
        let lead = &mut lead_with(SequencedWay::InPieces, &[(2, &[0, 1]), (0, &[1])]);
        assert_eq!(begin(lead), ["0: run [-1, -1]", "1: run [-1, -1]", "2: run [-1, -1]"]);
        assert!(tell(lead, report(1, &[(0, 1, 9, false), (1, 0, 3, false)])).is_empty());
        assert!(tell(lead, report(2, &[])).is_empty());
        assert_eq!(tell(lead, report(0, &[(0, 0, 4, true)])), ["1: run [4, -1]"]);
        let verdicts = tell(lead, report(1, &[(0, 1, 3, false), (1, 0, 3, false)]));
        assert_eq!(verdicts, ["0: seal 1 0x100000 b", "1: seal 1 0x100000", "2: seal 1 0x7fe00000 ab<4"]);
        assert!(lead.is_idle());
    }

    fn sealed(core: u16, pieces: &[(usize, usize, u32, bool)]) -> BatchReport {
        BatchReport { shards: ReportedShards::Sealed, ..report(core, pieces) }
    }

    #[test]
    fn a_core_that_has_sealed_gets_no_verdict_and_the_home_gets_the_rest_of_the_weight() {
        let lead = &mut lead_with(SequencedWay::InPieces, &[(0, &[1, 2])]);
        assert_eq!(begin_with(lead, BatchPolicy::Speculative), ["1: run [-1] as 1", "2: run [-1] as 1", "0: run [-1]"]);
        tell(lead, report(0, &[]));
        tell(lead, sealed(1, &[(0, 0, 2, false)]));
        // No sealed command is at or behind the refused one.
        assert_eq!(tell(lead, report(2, &[(0, 1, 2, true)])), ["2: seal 1 0x100000", "0: seal 1 0x7fe00000 bc<2"]);
    }

    #[test]
    fn a_batch_with_a_sealed_command_behind_a_refused_one_stays_incomplete_and_is_the_last() {
        let lead = &mut lead_with(SequencedWay::InPieces, &[(0, &[1, 2])]);
        begin_with(lead, BatchPolicy::Speculative);
        lead.on_admitted(lead_with(SequencedWay::InPieces, &[(0, &[1])]).queue.into());
        tell(lead, report(0, &[]));
        tell(lead, sealed(1, &[(0, 0, 3, false)]));
        assert_eq!(tell(lead, report(2, &[(0, 1, 2, true)])), ["2: undo", "0: undo"]);
        assert!(lead.has_missed && !lead.may_begin() && lead.last.number == 0);
    }

    #[test]
    fn a_lead_that_refuses_all_runs_nothing_on_lent_keys_either() {
        let lead = &mut lead_with(SequencedWay::OnLoan, &[(0, &[0])]);
        assert_eq!(begin_with(lead, BatchPolicy::Refusing), ["0: run [0]"]);
        assert_eq!(tell(lead, report(0, &[(0, 0, 0, false)])), ["0: seal 1 0x80000000 <0"]);
    }

    #[test]
    fn postponed_requests_come_first_in_the_next_batch_and_take_no_number() {
        let lead = &mut lead_with(SequencedWay::InPieces, &[(0, &[0, 1]), (0, &[1])]);
        begin(lead);
        tell(lead, report(0, &[(0, 0, 1, false)]));
        let stalled = BatchReport { postponed: Some(0), shards: ReportedShards::Unused, ..report(1, &[]) };
        assert_eq!(tell(lead, stalled), ["0: undo"]);
        assert!(!lead.may_begin());

        lead.is_paused = false;
        begin(lead);
        tell(lead, report(0, &[(0, 0, 1, false)]));
        let verdicts = tell(lead, BatchReport { postponed: Some(1), ..report(1, &[(0, 1, 1, false)]) });
        assert_eq!(verdicts, ["0: seal 1 0x100000 ab", "1: seal 1 0x7ff00000"]);
        assert_eq!(begin(lead), ["1: run [-1]", "0: run [-1]"]);
    }

    #[test]
    fn refusals_that_cause_further_ones_end_the_batch() {
        let lead = &mut lead_with(SequencedWay::InPieces, &[(0, &[0][..]); 5]);
        let refusing = |request| BatchReport {
            pieces: vec![RanPiece {
                request,
                nth: 0,
                end: PieceEnd { untouched: 2, refused: Some((1, PieceRefusal::Unfit)) },
                reply: 0..0,
            }],
            ..report(0, &[])
        };
        begin(lead);
        assert_eq!(tell(lead, refusing(0)), ["0: run [1, -1, -1, -1, -1]"]);
        assert_eq!(tell(lead, refusing(1)), ["0: run [1, 1, -1, -1, -1]"]);
        assert_eq!(tell(lead, refusing(2)), ["0: run [1, 1, 1]"]);
    }

    #[test]
    fn a_request_passes_those_of_another_way_unless_they_have_its_home() {
        use SequencedWay::{Alone, InPieces, OnLoan};
        let lead = &mut lead_with(InPieces, &[0, 1, 2, 1, 0, 2, 2].map(|home| (home, &[0][..])));
        let ways = [InPieces, OnLoan, InPieces, InPieces, OnLoan, Alone, Alone];
        lead.queue.iter_mut().zip(ways).for_each(|(request, way)| request.way = way);
        let batches = [(); 5].map(|()| Vec::from_iter(lead.take_alike().iter().map(|request| request.home.0)));
        assert_eq!(batches, [&[0, 2][..], &[1, 0], &[1], &[2], &[2]]);
    }
}
