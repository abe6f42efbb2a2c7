//! A core's part in a batch of the sequencer: it runs its pieces, holds their shards, and writes its parts.
//!
//! ```text
//!   an order ─▶ it waits until all shards take records ─▶ the pieces have run ─┬─ a verdict ─▶ parts
//!       ▲                                                                      │
//!       └──────────────────── all is undone ◀── a further order ───────────────┘
//! ```
//!
//! After a speculative order the parts follow at once. With one core, all that usually happens within a turn. A
//! generation that ends takes its undecided batch along.
//!
//! Not here: forming and deciding batches ([`crate::generation::lead`]), the way of letters (`post`), lending keys
//! (`lending`), and what becomes of the parts (`sequence`).

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::{ShardRole, Store};

use super::LogShards;
use super::post::LetterPost;
use super::turns::LentDriver;
use crate::generation::caution::LeadCaution;
use crate::generation::lead::{BatchLead, BatchPolicy, LeadOutput};
use crate::generation::lent::LoanOrder;
use crate::generation::letters::{
    BatchOrder, BatchReport, BatchVerdict, LetterContent, LetterRoute, RanPiece, ReportedShards,
};
use crate::generation::pieces::{SequencedRequest, SequencedWay, pieces_of};
use crate::generation::{PartTag, PieceEnd, PieceRefusal, SequenceLetter};
use crate::ids::Now;
use crate::log::api::{DiskRoom, RequestKind, RequestRun, RequestRunner};
use crate::log::cold::fetch;
use crate::log::context::{ShardContext, USUAL_REPLY};
use crate::log::copy::ShardCopy;
use crate::outbox::Outbox;
use crate::planted::Bug;

/// For how long a batch waits for values on disk. Then the core itself reads those that are still missing.
const COLD_MS: Millis = 20;

/// What the lead wants of a core.
#[derive(Clone, Debug)]
enum CoreOrder {
    Run(BatchOrder),
    Lend(LoanOrder),
}

/// What the hub keeps for batches.
#[derive(Clone, Debug, Default)]
pub(super) struct BatchBooks {
    pub(super) lead: BatchLead,
    pub(super) caution: LeadCaution,
    /// The shard by which the lead knows this core, if that may have primaries.
    pub(super) name: Option<u16>,
    pub(super) post: LetterPost,
    /// Letters for this core, and those of a generation that it has yet to hear of.
    pub(super) letters: VecDeque<SequenceLetter>,
    early: Vec<SequenceLetter>,
    /// The order that waits, and since when.
    order: Option<(CoreOrder, Millis)>,
    /// The time of the last batch for which it has lent keys.
    pub(super) lent_at: Millis,
    /// Whether the next turn has something to do here.
    pub(super) is_due: bool,
    /// Whether a snapshot waits for a moment without held shards.
    pub(super) makes_way: bool,
}

impl BatchBooks {
    pub(super) fn is_waiting(&self) -> bool {
        self.order.is_some() || !self.lead.is_idle()
    }

    /// Whether this core has the primary of a shard, in an open generation.
    #[inline]
    pub(super) fn is_own(&self, shard: ShardId) -> bool {
        Some(self.lead.core_of(shard)) == self.name
    }
}

impl LogShards {
    /// A letter has come from a core of this node. A turn must follow.
    pub(crate) fn on_letter(&mut self, letter: SequenceLetter) {
        self.batches.letters.push_back(letter);
        self.batches.is_due = true;
    }

    /// Whether the store has changes that may never get a record. No slice of a snapshot may be taken then, and the
    /// next batch waits for a further call.
    pub fn make_way_for_slice(&mut self) -> bool {
        let has_waited = std::mem::replace(&mut self.batches.makes_way, !self.core.batch.held.is_empty());
        self.batches.is_due |= has_waited && !self.batches.makes_way;
        self.batches.makes_way
    }

    /// Whether this core leads a batch that has no verdict, or has yet to write its parts of one.
    pub fn is_within_batch(&self) -> bool {
        self.batches.lead.has_undecided() || !self.core.batch.held.is_empty()
    }

    /// Forgets all that is undecided. Call it when a generation has begun or closed.
    pub(super) fn reset_batches(&mut self) {
        let (generation, firsts) =
            (self.view.map.sequence.generation, self.primary_cores().first_shards(self.view.keyspace().shards));
        self.batches.name = self.name_in_generation();
        let (books, left_out) = (&mut self.batches, self.view.map.left_out.first().map(|it| it.shard));
        self.core.batch.held.set_foreign(firsts.iter().map(|first| Some(*first) != books.name).collect());
        (books.lead, books.order) = (BatchLead::new(generation, firsts, left_out, self.core.planted), None);
        books.post.keep_from(generation + u64::from(!self.core.watermark.is_spread));
        books.letters = books.early.drain(..).chain(books.letters.drain(..)).collect();
        books.is_due = !books.letters.is_empty() || books.post.has_arrivals();
        (self.core.batch.admitted, self.core.batch.admitted_bytes) = Default::default();
    }

    /// Goes as far as it can. Call it at the end of a turn, so that other requests come between two batches.
    pub(super) fn attend_batches(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) {
        if !self.core.batch.admitted.is_empty() {
            let admitted = LetterContent::Admitted(std::mem::take(&mut self.core.batch.admitted));
            self.write_to_lead(admitted, false, driver.out);
        }
        if self.batches.post.has_arrivals() {
            self.take_arrivals(driver.out);
        }
        let (mut has_run, mut has_sealed, mut output) = (false, false, LeadOutput::new());
        self.batches.is_due = loop {
            if let Some(letter) = self.batches.letters.pop_front() {
                has_sealed |= matches!(letter.content, LetterContent::Verdict(_));
                self.read_letter(driver, letter, &mut output);
            } else if self.batches.lead.may_begin()
                && self.core.watermark.has_room_behind(self.batches.lead.last)
                && driver.now.mono >= self.core.locks.paused_until
            {
                self.batches.lead.begin(driver.now.wall, self.batch_policy(driver.now.mono), &mut output);
                let is_speculative =
                    |(_, it): &(u16, _)| matches!(it, LetterContent::Order(BatchOrder { tag: Some(_), .. }));
                self.core.stats.speculative_batches += u64::from(output.iter().any(is_speculative));
            } else if self.batches.order.is_none() && !self.batches.lead.has_lent_round() {
                break false;
            } else if has_sealed && !self.due.is_empty() || has_run && !driver.runner.has_time() {
                break true;
            } else if self.batches.order.is_none() {
                self.batches.lead.run_lent(driver.store, |round| driver.runner.run_lent(round), &mut output);
                has_run = true;
            } else if self.follow_order(driver) {
                (has_run, has_sealed) = (true, has_sealed || self.core.watermark.is_spread);
            } else {
                break false;
            }
            output.drain(..).for_each(|(core, content)| self.write_to(ShardId(core), content, false, driver.out));
        };
        self.close_held(driver.store);
        self.is_busy |= self.batches.is_waiting();
    }

    fn batch_policy(&self, now: Millis) -> BatchPolicy {
        match () {
            () if !self.core.watermark.is_spread => BatchPolicy::Cautious,
            // The time of a batch is the lead's, and would let keys expire on all nodes.
            () if self.view.quarantined => BatchPolicy::Refusing,
            // A miss needs a change of the map.
            () if self.batches.caution.may_speculate(now) && !self.view.isolated => BatchPolicy::Speculative,
            () => BatchPolicy::Cautious,
        }
    }

    fn on_batch_report(&mut self, now: Millis, report: BatchReport, output: &mut LeadOutput) {
        if self.batches.lead.on_report(report, output) && self.core.watermark.is_spread {
            self.batches.caution.on_overrun(now, self.core.limits.caution_ms, self.batches.lead.has_missed);
            self.core.stats.missed_batches += u64::from(self.batches.lead.has_missed);
        }
    }

    pub(super) fn close_held(&self, store: &mut Store) {
        for shard in self.core.batch.held.all().iter().filter(|_| !self.core.planted.has(Bug::HeldShardIsOpen)) {
            if store.recorder().role(*shard) != ShardRole::Closed {
                store.set_role(*shard, ShardRole::Closed);
            }
        }
    }

    fn read_letter(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        letter: SequenceLetter,
        output: &mut LeadOutput,
    ) {
        if letter.generation > self.view.map.sequence.generation {
            return self.batches.early.push(letter);
        } else if letter.generation < self.view.map.sequence.generation || !self.core.watermark.is_open() {
            return;
        }
        match letter.route {
            LetterRoute::Onward(to) => return self.post_letter(to, &letter.content),
            LetterRoute::Arrived(from) if !self.is_fitting(driver.store, from, &letter) => return,
            LetterRoute::Arrived(_) | LetterRoute::Within => {}
        }
        match letter.content {
            LetterContent::Admitted(requests) => self.batches.lead.on_admitted(requests),
            LetterContent::Report(report) => self.on_batch_report(driver.now.mono, report, output),
            LetterContent::Order(order) => {
                self.take_batch_back(driver.now, driver.store, driver.out);
                self.batches.order = Some((CoreOrder::Run(order), driver.now.mono));
            }
            LetterContent::Borrow(order) => self.batches.order = Some((CoreOrder::Lend(order), driver.now.mono)),
            LetterContent::Loan(loan) => self.batches.lead.on_loan(loan),
            LetterContent::Verdict(BatchVerdict { tag: Some(tag), replies, changes }) if self.may_seal() => {
                if !changes.entries.is_empty() || !changes.publishers.is_empty() {
                    self.take_over(driver, changes);
                }
                self.seal(driver, tag, replies);
            }
            LetterContent::Verdict(_) => self.take_batch_back(driver.now, driver.store, driver.out),
            LetterContent::Held(held) => self.core.watermark.on_held_elsewhere(&held),
            LetterContent::Watermark(batch) => self.core.watermark.on_told_by_lead(batch),
        }
    }

    /// Answers the order that waits. Returns false if it must wait on.
    fn follow_order(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>) -> bool {
        let Some((order, since)) = self.batches.order.take() else { return false };
        // A core that has lent keys has closed their shards itself.
        let is_first = self.core.batch.held.is_empty();
        let must_wait = is_first && (self.has_closed_primaries(driver.store) || self.batches.makes_way)
            || matches!(&order, CoreOrder::Lend(order) if self.wants_closed_shard(driver.store, order))
            || driver.store.entries().is_tiered()
                && driver.now.mono < since + COLD_MS
                && !self.has_values_at_hand(driver, &order);
        // To wait would keep the held shards of other cores from ending their hand-over.
        if must_wait && self.closing.is_empty() {
            self.batches.order = Some((order, since));
            return false;
        }
        let answer = match order {
            CoreOrder::Run(order) => LetterContent::Report(self.run_order(driver, &order)),
            CoreOrder::Lend(order) => {
                self.batches.lent_at = order.wall;
                LetterContent::Loan(self.lend(driver, order))
            }
        };
        self.write_to_lead(answer, false, driver.out);
        true
    }

    #[inline]
    fn has_closed_primaries(&self, store: &Store) -> bool {
        let is_closed = |shard| self.batches.is_own(shard) && store.recorder().role(shard) == ShardRole::Closed;
        store.recorder().has_closed_shards() && self.view.owned.clone().map(ShardId).any(is_closed)
    }

    fn run_order(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, order: &BatchOrder) -> BatchReport {
        self.record_upkeep(driver);
        let mut report = BatchReport { core: self.batches.name.unwrap_or_default(), ..BatchReport::default() };
        let (first, mut is_full) = (self.view.owned.start, !self.closing.is_empty());
        for (at, (request, &limit)) in order.requests.iter().zip(&order.limits).enumerate() {
            let (SequencedRequest { home, bytes, .. }, is_long) = (request, request.way == SequencedWay::Alone);
            let is_home = self.batches.is_own(*home);
            if is_full && (is_home || pieces_of(bytes).any(|(shard, _)| self.batches.is_own(shard))) {
                report.postponed = Some(at);
                break;
            }
            for (nth, (shard, piece)) in pieces_of(bytes).enumerate() {
                if !self.batches.is_own(shard) {
                    continue;
                }
                let (start, mut end) = (report.replies.len(), PieceEnd::default());
                self.step(usize::from(shard.0 - first), driver, |shard, cx, _, runner| {
                    let terms = (order.wall, limit, is_long);
                    end = run_piece(cx, &shard.copy, runner, (piece, terms), &mut report.replies);
                    false
                });
                let (changed, limits) = (self.held_bytes(driver.store), &self.core.limits);
                if is_long && (changed > limits.record_bytes || report.replies.len() > limits.message_bytes - 16) {
                    self.take_batch_back(driver.now, driver.store, driver.out);
                    report.replies.truncate(start);
                    driver.runner.refuse_as_too_large(&mut report.replies);
                }
                is_full =
                    changed + report.replies.len() > self.core.limits.shard_tail_bytes || !driver.runner.has_time();
                report.pieces.push(RanPiece { request: at, nth, end, reply: start..report.replies.len() });
            }
            if is_home {
                self.core.batch.held.add(*home);
            }
        }
        let has_run_all = report.postponed.is_none() && report.pieces.iter().all(|it| it.end.refused.is_none());
        report.shards = match order.tag {
            _ if self.core.batch.held.is_empty() => ReportedShards::Unused,
            Some(tag) if has_run_all && self.may_seal() => {
                self.seal(driver, tag, Vec::new());
                ReportedShards::Sealed
            }
            _ => ReportedShards::Held,
        };
        report
    }

    fn held_bytes(&self, store: &Store) -> usize {
        self.core.batch.held.all().iter().map(|shard| store.recorder().untaken_changes(*shard).len()).sum()
    }

    /// Whether the pieces of this core can run without waiting for the disk. If not, a turn follows when they may.
    #[cold]
    fn has_values_at_hand(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, order: &CoreOrder) -> bool {
        let (mut missing, mut has_all, store) = (Vec::new(), true, &mut *driver.store);
        let look = &mut |key: &[u8]| {
            let hash = store.locate(key);
            if self.batches.is_own(self.view.shard(hash)) && !matches!(store.is_at_hand(hash, key), Ok(true)) {
                missing.push((hash, key.to_vec()));
            }
        };
        match order {
            CoreOrder::Run(order) => {
                let pieces = order.requests[..order.limits.len()].iter().flat_map(|request| pieces_of(&request.bytes));
                let own = pieces.filter(|(shard, _)| self.batches.is_own(*shard));
                own.for_each(|(_, piece)| driver.runner.needed_keys(piece, look));
            }
            CoreOrder::Lend(order) => order.wishes.iter().for_each(|wish| look(&wish.key)),
        }
        for (hash, key) in missing {
            self.step(self.place_of(hash), driver, |_, cx, _, _| {
                has_all &= fetch(cx, &key);
                false
            });
        }
        has_all
    }

    /// Undoes what the undecided batch has done here, and frees its shards.
    pub(super) fn take_batch_back(&mut self, now: Now, store: &mut Store, out: &mut Outbox) {
        while let Some(at) = self.core.batch.held.pop().and_then(|shard| self.place(shard)) {
            let (shard, mut cx) = lend!(self, at, now, store, out);
            shard.on_batch_undone(&mut cx);
            self.mark(at);
        }
    }

    /// A shard whose store has failed has lost its changes. It gets another primary, which ends the generation.
    fn may_seal(&self) -> bool {
        let first = self.view.owned.start;
        self.core.batch.held.all().iter().all(|shard| self.shards[usize::from(shard.0 - first)].state().is_serving)
    }

    /// Writes the records of this core's requests, and a part for each other held shard. `share` has their weight.
    fn seal(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        share: PartTag,
        replies: Vec<(ShardId, u64, Vec<u8>)>,
    ) {
        let (first, held, store) = (self.view.owned.start, &mut self.core.batch.held, &*driver.store);
        let skips_read = self.core.planted.has(Bug::ReadShardGetsNoPart) && !replies.is_empty();
        held.retain(|shard| {
            let is_read = store.recorder().untaken_changes(shard).is_empty();
            replies.iter().all(|(home, ..)| *home != shard) && !(skips_read && is_read)
        });
        let parts = (held.all().len() + replies.len()) as u32;
        let mut tags =
            (1..=parts).map(|nth| PartTag { weight: if nth < parts { 1 } else { share.weight - parts + 1 }, ..share });
        for ((home, id, reply), tag) in replies.into_iter().zip(tags.by_ref()) {
            self.step(usize::from(home.0 - first), driver, |shard, cx, requests, runner| {
                shard.on_part(cx, requests, tag, Some((id, reply)), runner);
                shard.follow_up(cx, requests, runner)
            });
        }
        while let Some((shard, tag)) = self.core.batch.held.pop().zip(tags.next()) {
            self.step(usize::from(shard.0 - first), driver, |shard, cx, requests, runner| {
                shard.on_part(cx, requests, tag, None, runner);
                shard.follow_up(cx, requests, runner)
            });
        }
        while let Some(at) = self.core.batch.waiting.pop().and_then(|shard| self.place(shard)) {
            self.mark(at);
        }
    }
}

/// Runs a piece at a time and up to a command, and appends its reply. `copy` is that of the shard which it names.
fn run_piece(
    cx: &mut ShardContext<'_>,
    copy: &ShardCopy,
    runner: &mut impl RequestRunner,
    (piece, (wall, limit, is_long)): (&[u8], (Millis, u32, bool)),
    replies: &mut Vec<u8>,
) -> PieceEnd {
    if limit == 0 {
        return PieceEnd::default();
    } else if is_long && cx.store.is_preparing() && !runner.is_prepared(cx.store, cx.shard, piece, wall) {
        return PieceEnd::refusing(PieceRefusal::Unfit);
    }
    let (shortage, mut reply) = (cx.shortage(0), cx.core.buffer());
    let before = shortage.map(|shortage| cx.store.budget_mut().begin_shortage(shortage.room == DiskRoom::Removals));
    let (shard, kind) = (cx.shard, RequestKind::Sequenced);
    let run = RequestRun { store: cx.store, shard, kind, request: piece, wall, token: None, history: copy };
    let end = runner.run_piece(run, limit, &mut cx.core.batch.held, &mut reply);
    before.into_iter().for_each(|before| cx.store.budget_mut().end_shortage(before));
    if reply.len() > USUAL_REPLY {
        let [memory, disk] = cx.full_nodes();
        runner.name_full_node(piece, memory, disk, &mut reply);
    }
    match replies.is_empty() && reply.len() > cx.core.limits.page_bytes {
        true => std::mem::swap(replies, &mut reply),
        false => replies.extend_from_slice(&reply),
    }
    cx.core.recycle(reply);
    end
}
