//! The way of [letters](crate::generation::letters) between the nodes of a spread generation.
//!
//! ```text
//!   any core ──▶ the first core of its node ══ a stream ══▶ the first core of the other node ──▶ the core of a shard
//! ```
//!
//! Links join only cores that share a shard, and all first cores do. Each letter goes to the sequencer or comes from
//! it, so another node has one stream. Letters keep their order on that way.
//!
//! Not here: the stream itself (`generation/letter_stream`), and what a core does with a letter (`batches`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

use super::LogShards;
use crate::generation::SequenceLetter;
use crate::generation::letter_stream::{LetterStream, LetterStretch};
use crate::generation::letters::{BatchVerdict, LetterContent, LetterRoute};
use crate::ids::NodeNo;
use crate::log::context::RETRY_MS;
use crate::log::wire::LogSection;
use crate::map::Map;
use crate::outbox::Outbox;

/// The shard that makes a core the first one of its node.
const FIRST_SHARD: ShardId = ShardId(0);

/// The generation of a stretch may have begun in a map that is so much newer. The sender repeats any other later.
const MAPS_AHEAD: u64 = 16;

/// What the first core of a node keeps for that.
#[derive(Clone, Debug, Default)]
pub(super) struct LetterPost {
    /// Each with the round of the links in which it has last sent bytes.
    streams: BTreeMap<NodeNo, (LetterStream, u64)>,
    /// Whether a stream may have a whole letter.
    has_arrivals: bool,
    buffer: Vec<u8>,
}

impl LetterPost {
    /// Drops the streams of all generations before this one.
    pub(super) fn keep_from(&mut self, generation: u64) {
        self.streams.retain(|_, (stream, _)| stream.generation >= generation);
        self.has_arrivals = !self.streams.is_empty();
    }

    #[inline]
    pub(super) fn has_arrivals(&self) -> bool {
        self.has_arrivals
    }

    /// `None` if that node has begun a later generation.
    fn stream(&mut self, node: NodeNo, generation: u64) -> Option<&mut LetterStream> {
        let (stream, _) = self.streams.entry(node).or_default();
        if stream.generation < generation {
            *stream = LetterStream::new(generation);
        }
        (stream.generation == generation).then_some(stream)
    }
}

impl LogShards {
    /// Sends a letter of the present generation to the core of a shard: that of its primary, if the generation is
    /// spread.
    pub(super) fn write_to(&mut self, to: ShardId, content: LetterContent, awaits_log: bool, out: &mut Outbox) {
        let is_abroad = self.core.watermark.is_spread && self.view.map.placement(to).primary != self.view.me;
        let (to, route) = if is_abroad { (FIRST_SHARD, LetterRoute::Onward(to)) } else { (to, LetterRoute::Within) };
        self.deliver(
            SequenceLetter { to, awaits_log, generation: self.view.map.sequence.generation, route, content },
            out,
        );
    }

    pub(super) fn write_to_lead(&mut self, content: LetterContent, awaits_log: bool, out: &mut Outbox) {
        self.write_to(self.view.map.lead_shard(), content, awaits_log, out);
    }

    fn deliver(&mut self, letter: SequenceLetter, out: &mut Outbox) {
        match (self.place(letter.to).filter(|_| !letter.awaits_log), letter.route) {
            (Some(_), LetterRoute::Onward(to)) => self.post_letter(to, &letter.content),
            (Some(_), _) => self.batches.letters.push_back(letter),
            (None, _) => out.write_letter(letter),
        }
    }

    /// Puts a letter of the open generation into the stream to the primary of a shard.
    pub(super) fn post_letter(&mut self, to: ShardId, content: &LetterContent) {
        let (map, lead, post) = (&self.view.map, &self.batches.lead, &mut self.batches.post);
        let mut letter = std::mem::take(&mut post.buffer);
        content.write(to, |shard| lead.core_of(shard) == lead.core_of(to), &mut letter);
        post.stream(map.placement(to).primary, map.sequence.generation)
            .into_iter()
            .for_each(|stream| stream.add(&letter));
        letter.clear();
        letter.shrink_to(self.core.limits.page_bytes);
        post.buffer = letter;
    }

    /// A stretch has come. A turn must follow.
    pub(super) fn on_stretch(&mut self, from: NodeNo, stretch: LetterStretch<'_>) {
        let Map { sequence, epoch, .. } = &*self.view.map;
        let generations = sequence.generation + u64::from(!self.core.watermark.is_spread)..epoch + MAPS_AHEAD;
        if self.place(FIRST_SHARD).is_some()
            && sequence.is_wanted
            && generations.contains(&stretch.generation)
            && let Some(stream) = self.batches.post.stream(from, stretch.generation)
        {
            stream.on_stretch(stretch);
            self.is_busy |= stream.is_waiting();
            self.batches.is_due |= !stretch.bytes.is_empty();
            self.batches.post.has_arrivals |= !stretch.bytes.is_empty();
        }
    }

    /// Passes the letters that have come in the present generation to their cores.
    #[inline(never)]
    pub(super) fn take_arrivals(&mut self, out: &mut Outbox) {
        let (generation, keyspace, mut letters) = (self.view.map.sequence.generation, self.view.keyspace(), Vec::new());
        self.batches.post.has_arrivals = false;
        for (from, (stream, _)) in self.batches.post.streams.iter_mut().filter(|(_, it)| it.0.generation == generation)
        {
            while let Some(bytes) = stream.take() {
                letters.extend(LetterContent::read(bytes, keyspace).map(|it| (LetterRoute::Arrived(*from), it)));
            }
        }
        for (route, (to, content)) in letters {
            self.deliver(SequenceLetter { to, awaits_log: false, generation, route, content }, out);
        }
    }

    /// Gives the links as much of the streams as their windows take.
    #[inline]
    pub(super) fn send_stretches(&mut self) {
        let (links, most) = (&mut self.core.links, self.core.limits.page_bytes);
        for (node, (stream, round)) in self.batches.post.streams.iter_mut().filter(|(_, it)| it.0.has_output()) {
            let Some(link) = links.find(*node, FIRST_SHARD) else { continue };
            while stream.has_output() && links[link].is_alive && links.has_room(link) {
                let stretch = stream.next_stretch(most);
                *round = if stretch.bytes.is_empty() { *round } else { links.round() };
                links.send(link, FIRST_SHARD, 0, &LogSection::Letters(stretch));
            }
            self.is_busy = true;
        }
    }

    /// Confirms what has come, and repeats what may be lost.
    pub(super) fn on_post_tick(&mut self, now: Millis) {
        for (node, (stream, round)) in &mut self.batches.post.streams {
            let Some(link) = self.core.links.find(*node, FIRST_SHARD) else { continue };
            let link = &mut self.core.links[link];
            // A peer that has not echoed the round is only slow, or the echo will show the loss.
            match stream.on_tick(now, RETRY_MS + link.distance.ms()) {
                true if link.echoed_round >= *round => stream.go_back(),
                true => link.wants_echo |= link.is_alive,
                false => {}
            }
            self.is_busy |= stream.is_waiting();
        }
        self.send_stretches();
    }

    /// Whether a letter from another node is one that this core can follow. Only a broken sender writes any other.
    pub(super) fn is_fitting(&self, store: &Store, from: NodeNo, letter: &SequenceLetter) -> bool {
        let (map, books) = (&self.view.map, &self.batches);
        let shard_of = |key: &[u8]| store.keyspace().shard(store.locate(key));
        let is_theirs = |shard: ShardId| map.placement(shard).primary == from && map.left_out(shard).is_none();
        let (is_of_lead, is_for_lead) = (map.sequencer() == Some(from), letter.to == map.lead_shard());
        books.is_own(letter.to)
            && match &letter.content {
                LetterContent::Admitted(requests) => is_for_lead && requests.iter().all(|it| is_theirs(it.home)),
                LetterContent::Held(held) => is_for_lead && is_theirs(ShardId(held.core)),
                LetterContent::Report(report) => books.lead.awaits_report(report) && is_theirs(ShardId(report.core)),
                LetterContent::Loan(loan) => books.lead.awaits_loan(loan, store) && is_theirs(ShardId(loan.core)),
                LetterContent::Borrow(order) => {
                    let wished = order.wishes.iter().map(|wish| shard_of(&wish.key));
                    is_of_lead && wished.chain(order.homes.iter().copied()).all(|shard| books.is_own(shard))
                }
                LetterContent::Verdict(verdict) => is_of_lead && self.is_fitting_verdict(verdict, shard_of),
                LetterContent::Order(order) => {
                    let has_home = || order.requests.iter().any(|request| books.is_own(request.home));
                    is_of_lead && order.tag.is_none_or(|tag| tag.weight as usize >= self.shards.len() && !has_home())
                }
                LetterContent::Watermark(_) => is_of_lead,
            }
    }

    fn is_fitting_verdict(&self, verdict: &BatchVerdict, shard_of: impl Fn(&[u8]) -> ShardId) -> bool {
        let (BatchVerdict { tag, replies, changes }, held) = (verdict, &self.core.batch.held);
        let mut answered = BTreeMap::<ShardId, usize>::new();
        let is_next = |(home, id, _): &(ShardId, u64, Vec<u8>)| {
            let primary = self.place(*home).filter(|_| held.has(*home)).and_then(|at| self.shards[at].as_primary());
            let nth = answered.entry(*home).and_modify(|nth| *nth += 1).or_default();
            primary.and_then(|primary| primary.admitted.get(*nth)).is_some_and(|admitted| admitted.id == *id)
        };
        tag.is_none_or(|tag| tag.weight as usize >= held.all().len() + replies.len())
            && changes.entries.iter().all(|entry| held.has(shard_of(&entry.key)))
            && replies.iter().all(is_next)
    }
}
