//! The cores of other nodes that this core shares shards with: one batch for each per turn.
//!
//! The head of a batch does three jobs for all shards at once:
//!
//! - **Confirming reads.** A peer that echoes a round has, after that round began, adopted no term above the head's.
//! - **The window.** Bytes that the peer has not echoed are bounded, so a slow peer fills no queue.
//! - **The heartbeat** of primaries, whose absence makes replicas doubt them. While a core is
//!   [busy](crate::busy) or rests (`shards/rest`), the heartbeat of its node takes that place.
//!
//! Not here: the numbers of its records (`stream`), and connections. The driver may drop any message.

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::buffer::reserve_long;
use gridkv_engine::hash::{ShardCount, ShardId};

use super::api::{DiskRoom, SHORT_REPLY};
use super::distance::LinkDistance;
use super::parts::{LinkPayloads, ReplyHead};
use super::stream::{IncomingStream, OutgoingStream, SentRecord};
use super::untold_reads::UntoldReads;
use super::wire::{BatchHead, Forward, LogSection, StreamPlace, StreamedRecord, unpack_shards};
use crate::busy::BUSY_HOLDS_MS;
use crate::generation::BatchNumber;
use crate::ids::NodeNo;
use crate::map::Member;
use crate::outbox::{Class, Outbox};
use crate::view::View;

/// A primary sends something so often.
pub(super) const HEARTBEAT_MS: Millis = 100;
/// A replica doubts a primary that is silent for so long and a round trip, or whose link is closed for so long: time
/// for one dial.
const SILENT_MS: Millis = 500;
const CLOSED_MS: Millis = 60;
/// A core asks a peer for an echo that is silent for so long, and is held up from the second time on.
const ASK_MS: Millis = 120;
const HELD_UP_MS: Millis = 250;
/// How long the link to an incarnation that has left is kept: longer than the driver sends it answers for its last
/// clients.
const KEPT_LINK_MS: Millis = 2500;
/// A batch with more bytes is sent as several messages.
const MESSAGE_BYTES: usize = 256 << 10;

/// A [part](super::parts) has this share of the window. If that is fewer bytes than so many, payloads go whole.
const PARTS_OF_WINDOW: usize = 16;
const LEAST_PART: usize = 64;

/// While so many bytes of replies wait for a link, its peer's conditional writes wait, too.
const MOST_REPLY_BYTES: usize = 32 << 20;

/// Records get [advances](super::advance) while less than this share of the window is in use. With more under way, the
/// disks are short of bandwidth rather than of syncs.
const ADVANCES_OF_WINDOW: usize = 8;

/// Few records in a stream have fewer bytes.
const LEAST_RECORD: usize = 64;

/// The sections of a link's next messages.
#[derive(Clone, Debug, Default)]
struct SectionBatch {
    bytes: Vec<u8>,
    /// Where further messages begin, each with the number of its first item.
    cuts: Vec<(usize, u64)>,
}

impl SectionBatch {
    /// `item` is the number of the stream's next item, which may be this section.
    #[inline(always)]
    fn add(&mut self, shard: ShardId, term: u64, section: &LogSection<'_>, item: u64) {
        let (before, start) = (self.bytes.len(), self.cuts.last().map_or(0, |cut| cut.0));
        section.write(shard, term, &mut self.bytes);
        if self.bytes.len() - start > MESSAGE_BYTES && before > start {
            self.cuts.push((before, item));
        }
    }

    /// Empties it into one message at least. `head` gets the bytes of each, its first item, and whether more follow.
    fn send(
        &mut self,
        class: Class,
        first: u64,
        out: &mut Outbox,
        mut head: impl FnMut(usize, u64, bool) -> BatchHead,
    ) {
        let (mut start, mut first, all) = (0, first, self.bytes.len());
        for (end, next) in self.cuts.drain(..).chain([(all, 0)]) {
            let sections = &self.bytes[std::mem::replace(&mut start, end)..end];
            let head = head(sections.len(), std::mem::replace(&mut first, next), end < all);
            out.send_in_place(&[head.to], class, (head.shard, 0), |message| {
                reserve_long(message, sections.len());
                message.reserve(BatchHead::MOST_BYTES + sections.len());
                head.write(message);
                message.extend_from_slice(sections);
            });
        }
        self.bytes.clear();
        self.bytes.shrink_to(2 * MESSAGE_BYTES);
    }
}

/// The place of a link in [`CoreLinks`], until the next map.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkIndex(u32);

/// What a core says about its disk.
#[derive(Clone, Debug, Default)]
pub(super) struct DiskReport {
    pub(super) room: DiskRoom,
    /// The shards whose records it cannot confirm for lack of room, sorted.
    pub(super) left_behind: Vec<u16>,
}

impl DiskReport {
    pub(super) fn room_for(&self, shard: ShardId) -> DiskRoom {
        let is_left = self.room != DiskRoom::Plenty && self.left_behind.binary_search(&shard.0).is_ok();
        if is_left { DiskRoom::Nothing } else { self.room }
    }

    /// Takes the payload of a `LeftBehind`.
    pub(super) fn on_left_behind(&mut self, shards: &[u8]) {
        self.left_behind = unpack_shards(shards).map(|shard| shard.0).collect();
    }
}

/// One core of another node.
#[derive(Clone, Debug, Default)]
pub(super) struct CoreLink {
    pub(super) node: NodeNo,
    /// Which incarnation that is. A later one with the same number gets a new link.
    incarnation: (u128, u64),
    /// Its number, and that of its node's cores.
    core: (u16, u16),
    /// The first shard that it shares with this core.
    shard: u16,
    sections: SectionBatch,
    /// The number of the first item in `sections`.
    first_item: u64,
    /// `Forward`s and `Advance`s, which need not wait for the disk.
    aside: SectionBatch,
    /// The output of both cores waits for syncs.
    gets_advances: bool,
    pub(super) outgoing: OutgoingStream,
    pub(super) incoming: IncomingStream,
    /// Set while a long request or reply is under way.
    pub(super) payloads: Option<Box<LinkPayloads>>,
    sent_bytes: u64,
    echoed_bytes: u64,
    /// Bytes of replies that wait to be sent.
    pub(super) reserved: usize,
    pub(super) distance: LinkDistance,
    /// The highest round and bytes that have come.
    heard: (u64, u64),
    /// The last round that has asked for an echo.
    asked_round: u64,
    /// The highest round that it has echoed.
    pub(super) echoed_round: u64,
    /// The same, without a term that this core has not adopted.
    pub(super) confirmed_round: u64,
    /// The term that keeps `echoed_round` from being confirmed.
    echoed_term: u64,
    /// The next batch asks for an echo; the peer has asked for one.
    pub(super) wants_echo: bool,
    pub(super) owes_echo: bool,
    /// A shard waits for room in the window.
    pub(super) is_stalled: bool,
    pub(super) is_alive: bool,
    pub(super) reads: UntoldReads,
    /// For how much longer a part of a message means that the rest is on its way.
    receiving_ms: Millis,
    /// For how much longer the last notice means that the peer is busy.
    busy_ms: Millis,
    /// This core is the primary of a shard that the peer holds, and the other way round.
    pub(super) leads: bool,
    pub(super) follows: bool,
    /// Both hold one shard, in whichever roles.
    shares: bool,
    /// The series of the last question for leases that it has answered, and until when this core may rely on that.
    pub(super) bound: (u64, Millis),
    /// Its receipts were late, so it gets no grants until then.
    pub(super) grants_from: Millis,
    /// This core's use of memory at which the peer is full, if it has a limit.
    pub(super) ceiling: Option<u64>,
    /// When the keys that the peer evicts were written, by this node's clock.
    pub(super) horizon: Option<Millis>,
    /// The last [`BatchHead::room`] that was sent.
    pub(super) told_room: i64,
    /// The last watermark that was sent, and the last batch whose parts the peer cannot count.
    told_watermark: BatchNumber,
    pub(super) awaits_watermark: BatchNumber,
    /// What the peer has last said about its disk.
    pub(super) disk: DiskReport,
    pub(super) sent_at: Millis,
    /// Time in which this core ran, expected to hear the peer, and did not.
    silent_ms: Millis,
    /// This core has rested since it last heard the peer, so the silence is longer than that.
    has_rested: bool,
    /// The round and the bytes that it had echoed at the last tick, and for how long it has echoed no more.
    last_echo: ((u64, u64), Millis),
    closed_at: Option<Millis>,
    /// Set when its incarnation has ended.
    gone_at: Option<Millis>,
}

impl CoreLink {
    #[inline]
    fn unechoed(&self) -> usize {
        (self.sent_bytes - self.echoed_bytes) as usize + self.sections.bytes.len() + self.aside.bytes.len()
    }

    /// Whether a window of that size takes a further part.
    fn has_room_for_part(&self, window: usize) -> bool {
        self.unechoed() < window / 4 * 3
    }

    /// The number of long replies that it sends in parts.
    #[inline]
    fn long_replies(&self) -> usize {
        self.payloads.as_ref().map_or(0, |payloads| payloads.replies())
    }

    /// Whether the peer's request with this id has such a reply.
    #[inline]
    pub(super) fn is_answering(&self, id: u64) -> bool {
        self.payloads.as_ref().is_some_and(|payloads| payloads.has_reply(id))
    }

    /// Whether so many replies wait for it that no write may add a long one.
    #[inline]
    pub(super) fn is_flooded(&self) -> bool {
        // Reads can keep two long replies under way for ever.
        self.long_replies() > 2 && self.reserved + self.reply_bytes() > MOST_REPLY_BYTES
    }

    /// The bytes of the replies that it sends in parts.
    pub(super) fn reply_bytes(&self) -> usize {
        self.payloads.as_ref().map_or(0, |payloads| payloads.reply_bytes())
    }

    /// Whether some request of the peer to this shard has such a reply.
    pub(super) fn is_answering_for(&self, shard: ShardId) -> bool {
        self.payloads.as_ref().is_some_and(|payloads| payloads.has_reply_of(shard))
    }

    /// From now on the peer is asked for an echo at each tick.
    pub(super) fn expect_echoes(&mut self) {
        self.last_echo.1 = 0;
    }

    /// Asks for the echo of a later round if it has echoed just this one, unless that question is under way. To ask at
    /// each input would multiply the messages of slow peers.
    pub(super) fn ask_beyond(&mut self, round: u64) {
        self.wants_echo |= self.echoed_round == round && self.asked_round <= round && self.is_alive;
    }

    /// Whether it has kept giving them since, or is only busy.
    pub(super) fn is_responsive(&self) -> bool {
        self.is_alive && self.last_echo.1 < SILENT_MS + 2 * self.distance.ms()
    }

    /// Whether the peer has got a batch of this round or a later one, and knows the term that began in this epoch.
    pub(super) fn has_echoed(&self, round: u64, epoch: u64) -> bool {
        self.echoed_round >= round && self.echoed_term >= epoch
    }

    #[cold]
    fn send_long_replies(&mut self, window: usize) {
        while self.long_replies() > 0 && self.has_room_for_part(window) {
            let CoreLink { payloads: Some(payloads), sections, outgoing, .. } = self else { return };
            payloads
                .send_reply(part_bytes(window), |shard, term, part| sections.add(shard, term, part, outgoing.next()));
        }
        self.is_stalled |= self.long_replies() > 0;
    }

    #[inline(never)]
    fn send_advance(&mut self, window: usize, sent: SentRecord, bytes: &[u8]) {
        if self.unechoed() < window / ADVANCES_OF_WINDOW {
            self.aside.add(sent.shard, sent.term, &LogSection::Advance { index: sent.index, bytes }, 0);
        }
    }

    /// The number of its node's cores.
    pub(super) fn cores(&self) -> usize {
        usize::from(self.core.1.max(1))
    }

    pub(super) fn on_activity(&mut self) {
        (self.silent_ms, self.receiving_ms) = (0, 3 * HEARTBEAT_MS);
    }

    /// Its node has said that it is busy.
    pub(super) fn on_busy(&mut self, ends_silence: bool) {
        self.busy_ms = BUSY_HOLDS_MS;
        self.distance.on_stall();
        if ends_silence {
            self.silent_ms = 0;
        }
    }

    pub(super) fn is_busy(&self) -> bool {
        self.busy_ms > 0
    }

    /// Its node, and its number there.
    pub(super) fn peer(&self) -> (NodeNo, u16) {
        (self.node, self.core.0)
    }

    /// Whether it leads to that core.
    pub(super) fn ends_at(&self, node: NodeNo, core: u16) -> bool {
        self.peer() == (node, core)
    }

    /// Whether a long message is arriving.
    pub(super) fn is_receiving(&self) -> bool {
        self.receiving_ms > 0
    }

    /// Whether the peer has been expected, and not heard, for so long.
    pub(super) fn is_silent_for(&self, ms: Millis) -> bool {
        self.follows && self.silent_ms > ms
    }

    /// Whether the peer has been asked for a sign of life, and has given none.
    pub(super) fn is_asked(&self) -> bool {
        self.silent_ms >= ASK_MS
    }

    /// Whether it has had the time to give one.
    pub(super) fn holds_up(&self) -> bool {
        self.silent_ms >= HELD_UP_MS + self.distance.ms() && self.is_alive
    }

    /// The peer may have been silent for so long. That is news only if this core has not listened all the time.
    pub(super) fn on_alert(&mut self, ms: Millis, is_resting: bool) {
        if self.has_rested || is_resting {
            self.silent_ms = self.silent_ms.max(ms);
        }
    }

    /// Whether the peer should not be a primary any more.
    pub(super) fn is_doubted(&self, now: Millis) -> bool {
        let is_closed = self.closed_at.is_some_and(|at| at + CLOSED_MS + 2 * self.distance.ms() <= now);
        self.follows && (self.silent_ms >= SILENT_MS + self.distance.ms() || is_closed)
    }

    #[inline]
    fn has_batch(&self) -> bool {
        !self.sections.bytes.is_empty() || self.wants_echo || self.owes_echo
    }
}

fn part_bytes(window: usize) -> usize {
    window / PARTS_OF_WINDOW
}

#[derive(Clone, Debug)]
pub(super) struct CoreLinks {
    /// Sorted by node and core.
    links: Vec<CoreLink>,
    shards: ShardCount,
    window: usize,
    /// The round of the next batches.
    round: u64,
    /// See [`BatchHead::term`].
    term: u64,
    /// Above the numbers of all items on links that are gone, so that a new link to the same core begins with a gap.
    unused_item: u64,
    /// The number of the last payload that has gone in parts.
    last_payload: u64,
    /// Sections sent so far.
    pub(super) sent_sections: u64,
    /// Whether this core's output waits for syncs.
    pub(super) syncs_always: bool,
}

impl std::ops::Index<LinkIndex> for CoreLinks {
    type Output = CoreLink;

    #[inline]
    fn index(&self, link: LinkIndex) -> &CoreLink {
        &self.links[link.0 as usize]
    }
}

impl std::ops::IndexMut<LinkIndex> for CoreLinks {
    #[inline]
    fn index_mut(&mut self, link: LinkIndex) -> &mut CoreLink {
        &mut self.links[link.0 as usize]
    }
}

impl CoreLinks {
    pub(super) fn new(window: usize) -> CoreLinks {
        let (links, shards) = (Vec::new(), ShardCount::DEFAULT);
        CoreLinks {
            links,
            shards,
            window,
            round: 1,
            term: 0,
            unused_item: 1,
            last_payload: 0,
            sent_sections: 0,
            syncs_always: false,
        }
    }

    #[inline]
    pub(super) fn round(&self) -> u64 {
        self.round
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &CoreLink> {
        self.links.iter()
    }

    pub(super) fn iter_mut(&mut self) -> impl Iterator<Item = &mut CoreLink> {
        self.links.iter_mut()
    }

    /// The link to the core of a node that owns a shard of this core.
    #[inline]
    pub(super) fn find(&self, node: NodeNo, shard: ShardId) -> Option<LinkIndex> {
        let first = self.links.partition_point(|link| link.node < node);
        let (core, cores) = self.links.get(first).filter(|link| link.node == node)?.core;
        Some(LinkIndex(first as u32 + u32::from(self.shards.core_of(shard, cores) - core)))
    }

    /// Forgets all links: this node has begun another incarnation.
    pub(super) fn clear(&mut self) {
        self.note_used_items();
        self.links.clear();
    }

    fn note_used_items(&mut self) {
        self.unused_item = self.links.iter().map(|link| link.outgoing.next() + 1).fold(self.unused_item, u64::max);
    }

    /// Follows the members of a new map. Every [`LinkIndex`] must be found again.
    pub(super) fn on_map(&mut self, now: Millis, view: &View) {
        let life_of = |member: &Member| (member.about.id.0, member.about.boot);
        self.shards = view.keyspace().shards;
        self.note_used_items();
        self.links.retain_mut(|link| {
            let member = view.map.member(link.node);
            if member.is_some_and(|member| life_of(member) != link.incarnation) {
                return false;
            }
            let is_present = member.is_some_and(|member| !member.is_over());
            link.gone_at.take_if(|_| is_present);
            is_present || now < *link.gone_at.get_or_insert(now) + KEPT_LINK_MS
        });
        let mut added = Vec::new();
        let others = view.map.present().filter(|member| member.no != view.me);
        for member in others.filter(|member| self.find(member.no, ShardId(view.owned.start)).is_none()) {
            let core_of = |shard| self.shards.core_of(ShardId(shard), member.about.cores);
            for core in core_of(view.owned.start)..=core_of(view.owned.end - 1) {
                let shard = view.owned.clone().find(|&shard| core_of(shard) >= core).unwrap_or(view.owned.start);
                let (node, incarnation, core) = (member.no, life_of(member), (core, member.about.cores));
                let (first_item, outgoing) = (self.unused_item, OutgoingStream::beginning_at(self.unused_item));
                let new = CoreLink { first_item, outgoing, told_room: i64::MAX, ..CoreLink::default() };
                added.push(CoreLink { node, incarnation, core, shard, ..new });
            }
        }
        self.links.append(&mut added);
        self.links.sort_by_key(|link| (link.node, link.core));

        self.links.iter_mut().for_each(|link| (link.leads, link.follows, link.shares) = (false, false, false));
        for shard in view.owned.clone().map(ShardId) {
            let placement = view.map.placement(shard);
            self.term = self.term.max(placement.primary_epoch);
            for node in placement.written().filter(|_| placement.names(view.me)) {
                let Some(link) = self.find(node, shard) else { continue };
                self[link].shares = true;
                self[link].leads |= placement.primary == view.me;
                self[link].follows |= placement.primary == node;
            }
        }
        for link in self.links.iter_mut().filter(|link| link.echoed_term <= view.map.epoch) {
            link.confirmed_round = link.echoed_round;
        }
        self.on_alive(now, view);
    }

    pub(super) fn on_alive(&mut self, now: Millis, view: &View) {
        for link in &mut self.links {
            link.is_alive = view.is_alive(link.node);
            link.reads.are_lost |= !link.is_alive && link.sent_bytes > 0;
            link.closed_at = (!link.is_alive).then(|| link.closed_at.unwrap_or(now));
        }
    }

    /// Takes the head of a batch. Returns whether reads are confirmed, and whether the window has opened.
    #[inline]
    pub(super) fn on_head(
        &mut self,
        now: Millis,
        link: LinkIndex,
        head: &BatchHead,
        map_epoch: u64,
        used: u64,
    ) -> (bool, bool) {
        let (window, latest, syncs_always) = (self.window, self.round - 1, self.syncs_always);
        let link = &mut self[link];
        link.gets_advances = head.wants_advances && syncs_always;
        if head.round >= link.heard.0 {
            link.ceiling = (head.room != i64::MAX).then(|| used.saturating_add_signed(head.room));
            link.disk.room = head.disk;
            if head.disk == DiskRoom::Plenty {
                link.disk.left_behind.clear();
            }
        }
        link.heard = (link.heard.0.max(head.round), link.heard.1.max(head.bytes));
        link.owes_echo |= head.wants_echo;
        (link.silent_ms, link.receiving_ms, link.has_rested) = (0, 0, false);
        link.echoed_bytes = link.echoed_bytes.max(head.echo_bytes.min(link.sent_bytes));
        let (before, round) = (link.confirmed_round, head.echo_round.min(latest));
        link.echoed_round = link.echoed_round.max(round);
        link.distance.on_echo(now, round);
        link.echoed_term = link.echoed_term.max(head.term);
        if head.term <= map_epoch {
            link.confirmed_round = before.max(round);
        }
        let opens = link.is_stalled && link.unechoed() + link.reserved <= window / 2;
        link.is_stalled &= !opens;
        (link.confirmed_round > before, opens)
    }

    /// A message has come with all its sections, which have the stream's items up to `end`.
    #[inline]
    pub(super) fn on_message_end(&mut self, link: LinkIndex, head: &BatchHead, end: u64) {
        let StreamPlace::Numbered { is_continued, .. } = head.place else { return };
        let (latest, stream) = (self.round - 1, &mut self[link].incoming);
        stream.end_message(end);
        if !is_continued {
            stream.echoed_round = stream.echoed_round.max(head.echo_round.min(latest));
        }
    }

    /// Whether the window takes more. If not, the shards get a turn when it does.
    #[inline]
    pub(super) fn has_room(&mut self, link: LinkIndex) -> bool {
        self.has_room_beside(link, 0)
    }

    /// The same for a further reply that will wait.
    #[inline]
    pub(super) fn has_room_for_reply(&mut self, link: LinkIndex) -> bool {
        // One long reply holds up no reads.
        let waiting = if self[link].long_replies() > 1 { self.window } else { 0 };
        self.has_room_beside(link, self[link].reserved + waiting)
    }

    #[inline]
    fn has_room_beside(&mut self, link: LinkIndex, bytes: usize) -> bool {
        let has_room = self[link].unechoed() + bytes < self.window;
        self[link].is_stalled |= !has_room;
        has_room
    }

    /// The size of a page or a piece for this link, if the usual one has so many bytes. A long link needs more under
    /// way. Each takes half of what is left of the window, so many shards share it, and a single one fills it.
    pub(super) fn stretched(&self, link: LinkIndex, bytes: usize) -> usize {
        (self.window.saturating_sub(self[link].unechoed()) / 2).clamp(bytes, bytes * self[link].distance.stretch())
    }

    /// The longest round trip to a peer.
    pub(super) fn farthest_ms(&self) -> Millis {
        self.farthest().map_or(0, LinkDistance::ms)
    }

    pub(super) fn farthest(&self) -> Option<&LinkDistance> {
        self.links.iter().filter(|link| link.gone_at.is_none()).map(|link| &link.distance).max_by_key(|it| it.ms())
    }

    /// Adds a section to the link's next batch.
    pub(super) fn send(&mut self, link: LinkIndex, shard: ShardId, term: u64, section: &LogSection<'_>) {
        self.sent_sections += 1;
        let link = &mut self[link];
        link.sections.add(shard, term, section, link.outgoing.next());
    }

    /// Adds a request. It shows nothing of the store, so it need not wait for the disk if this core `has_disk`.
    #[inline]
    pub(super) fn forward(&mut self, link: LinkIndex, shard: ShardId, term: u64, request: Forward<'_>, has_disk: bool) {
        self.sent_sections += 1;
        let link = &mut self[link];
        let batch = if has_disk { &mut link.aside } else { &mut link.sections };
        batch.add(shard, term, &LogSection::Forward(request), link.outgoing.next());
    }

    /// Whether a request or a reply of so many bytes goes in [parts](super::parts).
    #[inline]
    pub(super) fn is_long(&self, bytes: usize) -> bool {
        bytes > self.window && part_bytes(self.window) >= LEAST_PART
    }

    /// As [`CoreLinks::forward`], as far as the window allows. Returns about how many bytes have gone, and
    /// whether the last part has.
    #[cold]
    pub(super) fn forward_in_parts(
        &mut self,
        link: LinkIndex,
        (shard, term): (ShardId, u64),
        request: Forward<'_>,
        has_disk: bool,
    ) -> (usize, bool) {
        self.last_payload += 1;
        let (window, number, link) = (self.window, self.last_payload, &mut self.links[link.0 as usize]);
        let (whole, mut sent) = (LogSection::Forward(Forward { bytes: &[], ..request }), 0);
        while link.payloads.get_or_insert_default().admits(request.id, number) && link.has_room_for_part(window) {
            let CoreLink { payloads: Some(payloads), sections, aside, outgoing, .. } = link else { break };
            let batch = if has_disk { aside } else { sections };
            let send = |part: &LogSection<'_>| batch.add(shard, term, part, outgoing.next());
            if payloads.send_request((request.bytes, part_bytes(window)), (shard, term, &whole), send) {
                return (sent, true);
            }
            sent += part_bytes(window);
        }
        link.is_stalled = true;
        (sent, false)
    }

    /// Adds a reply. Returns its buffer, unless the link keeps that to send it in parts.
    #[inline]
    pub(super) fn reply(&mut self, link: LinkIndex, head: ReplyHead, bytes: Vec<u8>) -> Vec<u8> {
        // This one answers a repetition of the request, and may only say that the reply is lost.
        if self[link].is_answering(head.id) {
            return bytes;
        }
        if self.needs_parts(link, bytes.len()) {
            self.reply_in_parts(link, head, Arc::new(bytes));
            return Vec::new();
        }
        self.send(link, head.shard, head.term, &head.with(&bytes));
        bytes
    }

    /// Adds a reply that its sender keeps.
    pub(super) fn shared_reply(&mut self, link: LinkIndex, head: ReplyHead, bytes: &Arc<Vec<u8>>) {
        match () {
            () if self[link].is_answering(head.id) => {}
            () if self.needs_parts(link, bytes.len()) => self.reply_in_parts(link, head, bytes.clone()),
            () => self.send(link, head.shard, head.term, &head.with(bytes)),
        }
    }

    #[inline]
    fn needs_parts(&self, link: LinkIndex, bytes: usize) -> bool {
        // A full queue would drop the reply, which its record may lack.
        let beyond_slack = || (self[link].unechoed() + bytes).saturating_sub(self.window / 2);
        let is_backed_up = || self[link].payloads.as_ref().is_some_and(|payloads| payloads.is_backed_up());
        self.is_long(bytes) || bytes > SHORT_REPLY && (self.is_long(beyond_slack()) || is_backed_up())
    }

    #[cold]
    fn reply_in_parts(&mut self, link: LinkIndex, head: ReplyHead, bytes: Arc<Vec<u8>>) {
        self.last_payload += 1;
        let number = self.last_payload;
        self[link].payloads.get_or_insert_default().add_reply(number, head, bytes);
    }

    /// Adds a record to the link's stream.
    #[inline(always)]
    pub(super) fn stream(&mut self, link: LinkIndex, sent: SentRecord, record: StreamedRecord<'_>) {
        self.sent_sections += 1;
        let (window, most, link) = (self.window, self.window / LEAST_RECORD + 1, &mut self[link]);
        if link.gets_advances {
            link.send_advance(window, sent, record.bytes);
        }
        link.sections.add(sent.shard, sent.term, &LogSection::Record(record), link.outgoing.next());
        link.outgoing.add(Some(sent), most);
    }

    /// Adds the `Pause` of a shard to the link's stream, whatever its window says.
    #[cold]
    pub(super) fn pause(&mut self, link: LinkIndex, shard: ShardId, term: u64) {
        self.send(link, shard, term, &LogSection::Pause);
        let most = self.window / LEAST_RECORD + 1;
        self[link].outgoing.add(None, most);
    }

    /// Confirms items of the link's stream.
    pub(super) fn send_receipt(&mut self, link: LinkIndex, taken: std::ops::Range<u64>) {
        self.send(link, ShardId(self[link].shard), 0, &LogSection::Receipt { first: taken.start, end: taken.end });
    }

    /// Adds a section about no shard to the next batch of a peer in reach, unless its window is full.
    pub(super) fn offer(&mut self, link: LinkIndex, section: &LogSection<'_>) {
        if self[link].is_alive && self[link].unechoed() < self.window {
            self.send(link, ShardId(self[link].shard), 0, section);
        }
    }

    /// Sends the [reads](super::first_reads) that wait for each peer, if it can hear them now.
    pub(super) fn send_reads(&mut self) {
        for link in (0..self.links.len() as u32).map(LinkIndex) {
            if self[link].is_alive && !self[link].is_stalled {
                let UntoldReads { hashes, are_lost } = std::mem::take(&mut self[link].reads);
                if are_lost || !hashes.is_empty() {
                    let hashes = if are_lost { &[][..] } else { &hashes };
                    self.send(link, ShardId(self[link].shard), 0, &LogSection::Reads { hashes });
                }
            }
        }
    }

    /// Offers a section to each peer.
    pub(super) fn send_to_all(&mut self, section: &LogSection<'_>) {
        (0..self.links.len() as u32).for_each(|link| self.offer(LinkIndex(link), section));
    }

    /// Tells a new watermark to each peer that waits for it, or gets a message anyway.
    pub(super) fn tell_watermark(&mut self, watermark: BatchNumber) {
        for index in (0..self.links.len() as u32).map(LinkIndex) {
            let link = &mut self[index];
            let is_due = link.has_batch() || link.awaits_watermark > link.told_watermark;
            if is_due && link.is_alive && watermark.number > 0 && watermark > link.told_watermark {
                link.told_watermark = watermark;
                let shard = ShardId(link.shard);
                self.send(index, shard, 0, &LogSection::Watermark(watermark));
            }
        }
    }

    /// Has the next batches ask all peers in reach for an echo.
    pub(super) fn ask_all_for_echo(&mut self) {
        self.links.iter_mut().for_each(|link| link.wants_echo |= link.is_alive);
    }

    /// The links to cores with a copy of a shard that this core holds, too.
    pub(super) fn sharing(&self) -> impl Iterator<Item = LinkIndex> {
        (0..self.links.len() as u32).map(LinkIndex).filter(|&link| self[link].shares)
    }

    #[inline]
    pub(super) fn has_output(&self) -> bool {
        self.links.iter().any(|link| {
            link.has_batch()
                || !link.aside.bytes.is_empty()
                || link.long_replies() > 0 && link.has_room_for_part(self.window)
        })
    }

    /// A number that changes with each section that leaves or comes.
    pub(super) fn traffic(&self) -> u64 {
        self.links.iter().fold(0, |sum, link| sum.wrapping_add(link.sent_bytes).wrapping_add(link.heard.1))
    }

    /// This core has run for so long since the last call. If peers `may_rest`, one that is silent must be asked.
    pub(super) fn on_tick(&mut self, now: Millis, ran_ms: Millis, rests: bool) {
        for link in &mut self.links {
            let is_expected = !rests && (link.follows || link.leads && link.is_alive);
            link.silent_ms = if is_expected { link.silent_ms + ran_ms } else { 0 };
            link.has_rested |= rests;
            link.receiving_ms = link.receiving_ms.saturating_sub(ran_ms);
            link.busy_ms = link.busy_ms.saturating_sub(ran_ms);
            link.outgoing.rest();
            let waited_ms = if link.is_busy() { 0 } else { ran_ms };
            let echo = (link.echoed_round, link.echoed_bytes);
            let is_quiet = echo == link.last_echo.0 && !link.is_busy() && !link.is_receiving();
            link.last_echo = (echo, if is_quiet { link.last_echo.1 + ran_ms } else { 0 });
            link.payloads.take_if(|payloads| !payloads.on_tick(waited_ms));
            if now >= link.sent_at + HEARTBEAT_MS / 2 && link.gone_at.is_none() {
                link.owes_echo |= link.leads && !rests;
                link.wants_echo |= link.is_asked();
                // The last message may have been lost, and with it the echo that opens the window.
                link.wants_echo |= link.is_stalled;
            }
        }
    }

    /// Adds as many parts of long replies as the windows take.
    #[inline]
    pub(super) fn send_long_replies(&mut self) {
        for link in self.links.iter_mut().filter(|link| link.payloads.is_some()) {
            link.send_long_replies(self.window);
        }
    }

    /// Sends the batches of this round, and begins the next.
    pub(super) fn flush(&mut self, now: Millis, room: i64, disk: DiskRoom, out: &mut Outbox) {
        let (round, term, wants_advances) = (self.round, self.term, self.syncs_always);
        self.send_long_replies();
        for link in &mut self.links {
            let (to, shard, (echo_round, echo_bytes)) = (link.node, ShardId(link.shard), link.heard);
            let has_sections = !link.sections.bytes.is_empty() || !link.aside.bytes.is_empty();
            link.wants_echo |= has_sections && link.unechoed() > self.window / 4;
            if !link.aside.bytes.is_empty() {
                // The next batch counts these bytes, and its echo covers them.
                link.sent_bytes += link.aside.bytes.len() as u64;
                link.aside.send(Class::Request, 0, out, |_, _, _| BatchHead::aside(to, shard, term));
            }
            if !link.has_batch() {
                continue;
            }
            let wants_echo = link.distance.on_batch(now, round) | link.wants_echo;
            link.asked_round = if wants_echo { round } else { link.asked_round };
            let first = std::mem::replace(&mut link.first_item, link.outgoing.next());
            link.sections.send(Class::Answer, first, out, |len, first, is_continued| {
                link.sent_bytes += len as u64;
                let place = StreamPlace::Numbered { first, is_continued };
                let bytes = link.sent_bytes;
                BatchHead {
                    to,
                    shard,
                    round,
                    echo_round,
                    bytes,
                    echo_bytes,
                    term,
                    room,
                    disk,
                    wants_echo,
                    wants_advances,
                    place,
                }
            });
            (link.wants_echo, link.owes_echo, link.sent_at, link.told_room) = (false, false, now, room);
        }
        self.round += 1;
    }
}
