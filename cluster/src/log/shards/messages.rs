//! A message of a peer: its head goes to its link, and each section to its shard.
//!
//! Requests run where they lie in the message, and records are applied from there. One receipt answers all of these
//! records. The reads whose echo has come are left to the next turn, so that they run together.
//!
//! Not here: the bytes (`wire`), and what a shard does with a section (`shard`, `shard/usual`).

use std::ops::Range;

use gridkv_engine::store::Store;

use super::turns::LentDriver;
use super::{AT_ONCE, LogShards};
use crate::ids::{LogPosition, NodeNo, Now};
use crate::log::api::RequestRunner;
use crate::log::first_reads;
use crate::log::links::LinkIndex;
use crate::log::shard::SectionSource;
use crate::log::wire::{
    BatchHead, Forward, LogSection, LogWireError, PayloadPart, ReplyKind, StreamPlace, StreamedRecord,
};
use crate::outbox::Outbox;
use crate::planted::Bug;

/// A message while its sections are handled.
struct OpenMessage {
    source: SectionSource,
    /// The last items of the stream that were taken in a row. It ends at the number of the next item.
    taken: Range<u64>,
    is_numbered: bool,
    /// Whether the hub has been prepared for requests.
    is_prepared: bool,
}

impl LogShards {
    /// A message came from a peer. Its first byte is at a multiple of 8. Requests may run and end in this call, and a
    /// turn must follow if there [is work](LogShards::has_work).
    ///
    /// # Errors
    /// It is malformed.
    pub fn on_message(
        &mut self,
        now: Now,
        store: &mut Store,
        (from, mut bytes): (NodeNo, &[u8]),
        runner: &mut impl RequestRunner,
        out: &mut Outbox,
    ) -> Result<(), LogWireError> {
        let head = BatchHead::read(&mut bytes)?;
        if head.term > self.view.map.epoch {
            out.want_map(head.term);
        }
        let link = self.place(head.shard).and_then(|_| self.core.links.find(from, head.shard));
        let Some(link) = link.filter(|_| head.to == self.view.me) else { return Ok(()) };
        let (confirms, opens) = match head.place {
            StreamPlace::Aside => (false, false),
            _ => self.core.links.on_head(now.mono, link, &head, self.view.map.epoch, store.needed_bytes()),
        };
        if opens {
            self.mark_all();
        }
        let stream = &mut self.core.links[link].incoming;
        let (echoed, first) =
            (stream.echoed_round, if let StreamPlace::Numbered { first, .. } = head.place { first } else { 0 });
        let gaps = (first > 0 && stream.begin_message(first)).then_some(stream.gaps);
        let source = SectionSource { from, link, round: head.round, echo_round: head.echo_round, gaps };
        let message = &mut OpenMessage { source, taken: first..first, is_numbered: first > 0, is_prepared: false };
        let driver = &mut LentDriver { now: self.time_for_requests(now), store, runner, out };
        self.on_sections(driver, message, bytes)?;
        self.core.links.on_message_end(link, &head, message.taken.end);
        self.send_receipt(message);
        if confirms || self.core.links[link].incoming.echoed_round > echoed {
            self.on_echo(driver, link, confirms);
        }
        self.attend_sequence(driver, false);
        if !self.closing.is_empty() {
            self.go_on_closing(driver.store, now.wall, driver.out);
        }
        self.look_for_freed_room();
        Ok(())
    }

    /// Handles a few sections at a time.
    #[inline]
    fn on_sections(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        message: &mut OpenMessage,
        mut bytes: &[u8],
    ) -> Result<(), LogWireError> {
        while !bytes.is_empty() {
            for _ in 0..self.load_sections(driver.store, bytes).max(1) {
                let (shard, term, section) = LogSection::read(&mut bytes)?;
                let at = self.place(shard).ok_or(LogWireError)?;
                // The head of the answer tells a sender that has missed a term.
                let is_late = term < self.shards[at].term && section.names_term();
                self.core.links[message.source.link].owes_echo |= is_late;
                match section {
                    LogSection::Record(record) => self.on_record(driver, message, (at, term), &record),
                    LogSection::Forward(request) => self.on_forward(driver, message, (at, term), &request),
                    _ => self.on_section(driver, message, (at, term), &section)?,
                }
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn on_record(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        message: &mut OpenMessage,
        (at, term): (usize, u64),
        record: &StreamedRecord<'_>,
    ) {
        let mut is_taken = false;
        self.step(at, driver, |shard, cx, requests, runner| {
            let needs_turn;
            (needs_turn, is_taken) = shard.on_record(cx, requests, (&message.source, term, record), runner);
            needs_turn
        });
        if is_taken || self.core.planted.has(Bug::ReceiptAcrossTerms) && term != self.shards[at].term {
            message.taken.end += 1;
        } else {
            self.send_receipt(message);
            message.taken = message.taken.end + 1..message.taken.end + 1;
        }
    }

    #[inline(never)]
    fn on_forward(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        message: &mut OpenMessage,
        (at, term): (usize, u64),
        request: &Forward<'_>,
    ) {
        if self.core.links[message.source.link].is_answering(request.id) {
            return;
        }
        if !std::mem::replace(&mut message.is_prepared, true) {
            self.prepare_for_requests(driver);
        }
        self.step(at, driver, |shard, cx, requests, runner| {
            shard.on_forward(cx, requests, (&message.source, term, request), runner)
        });
        self.record_upkeep(driver);
    }

    /// Handles any other section.
    #[inline(never)]
    fn on_section(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        message: &mut OpenMessage,
        (at, term): (usize, u64),
        section: &LogSection<'_>,
    ) -> Result<(), LogWireError> {
        let source = message.source;
        match *section {
            LogSection::Part(ref part) => self.on_part(driver, &source, at, part)?,
            LogSection::Reply { id, index, kind, bytes } => {
                self.confirm_reply(source.link, (at, term), section);
                self.step(at, driver, |shard, cx, requests, _| {
                    shard.on_reply(cx, (requests, id), (LogPosition { term, index }, kind), bytes);
                    false
                });
                self.attended.extend(self.requests.get(id).map(|request| (id, request.hash)));
            }
            LogSection::Advance { index, bytes } => self.step(at, driver, |shard, cx, _, _| {
                shard.on_advance(cx, (source.from, term), (index, bytes));
                false
            }),
            LogSection::Receipt { first, end } => self.on_receipt(driver, &source, first..end),
            LogSection::Commit { index } => self.step(at, driver, |shard, cx, requests, runner| {
                shard.on_commit(cx, requests, LogPosition { term, index }, runner)
            }),
            LogSection::LeaseWanted { epoch, question, shards } => {
                self.on_lease_wanted(driver, &source, (epoch, question, shards))?;
            }
            LogSection::Lease { question, grants } => self.on_lease(driver.store, &source, (question, grants))?,
            LogSection::Watermark(batch) => self.core.watermark.raise(batch),
            LogSection::Letters(stretch) => self.on_stretch(source.from, stretch),
            LogSection::Pause => {
                self.shards[at].on_pause();
                message.taken.end += 1;
            }
            LogSection::Reads { .. }
            | LogSection::Horizon { .. }
            | LogSection::LeftBehind { .. }
            | LogSection::Arrivals { .. }
            | LogSection::Await { .. }
            | LogSection::Changed { .. } => {
                return self.on_hint(driver.now, driver.store, &source, (at, term), section);
            }
            _ => self.step(at, driver, |shard, cx, requests, _| {
                shard.on_section(cx, requests, &source, term, section);
                true
            }),
        }
        Ok(())
    }

    /// Answers a reply whose record waits for that.
    #[inline]
    fn confirm_reply(&mut self, link: LinkIndex, (at, term): (usize, u64), reply: &LogSection<'_>) {
        if let LogSection::Reply { id, kind: ReplyKind::Ahead, .. } = *reply {
            self.core.links.send(link, self.shards[at].id, term, &LogSection::HasReply { id });
        }
    }

    /// Keeps a part of a long request or reply, and gives the whole to its shard after the last.
    #[cold]
    fn on_part(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        source: &SectionSource,
        at: usize,
        part: &PayloadPart<'_>,
    ) -> Result<(), LogWireError> {
        let (link, limits) = (&mut self.core.links[source.link], &self.core.limits);
        if part.is_reply {
            self.requests
                .get_mut(part.id)
                .into_iter()
                .for_each(|it| it.on_reply_part(driver.now.mono, part.bytes.len()));
        }
        let Some(bytes) = link.payloads.get_or_insert_default().on_part(part, limits.message_bytes) else {
            return Ok(());
        };
        let (_, term, section) = LogSection::read(&mut { part.bytes })?;
        self.confirm_reply(source.link, (at, term), &section);
        self.step(at, driver, |shard, cx, requests, _| {
            shard.on_long_section(cx, requests, (source.from, term, &section), bytes);
            true
        });
        Ok(())
    }

    /// Handles a section that is for no shard's machine.
    fn on_hint(
        &mut self,
        now: Now,
        store: &mut Store,
        source: &SectionSource,
        (at, term): (usize, u64),
        section: &LogSection<'_>,
    ) -> Result<(), LogWireError> {
        let (links, view, shard) = (&mut self.core.links, &self.view, &self.shards[at]);
        match *section {
            LogSection::Reads { hashes } => first_reads::on_reads(now, store, hashes),
            LogSection::Horizon { age } => links[source.link].horizon = Some(now.wall.saturating_sub(age)),
            LogSection::LeftBehind { shards } => links[source.link].disk.on_left_behind(shards),
            LogSection::Arrivals { bytes } if term == shard.term => {
                store.unpack_arrivals(shard.id, bytes, now.wall).ok_or(LogWireError)?;
            }
            LogSection::Await { hash, .. } | LogSection::Changed { hash, .. } if view.shard(hash) != shard.id => {
                return Err(LogWireError);
            }
            LogSection::Changed { hash, stamp } => {
                self.own_awaits.on_changed(now.mono, links, view, hash, (source.from, term, stamp));
            }
            LogSection::Await { .. } if term != shard.term => links[source.link].owes_echo = true,
            LogSection::Await { hash, stamp } => {
                self.peer_awaits.on_await(now.mono, store, (links, view), source.from, (hash, stamp));
            }
            _ => {}
        }
        Ok(())
    }

    fn send_receipt(&mut self, message: &OpenMessage) {
        // Without a number in its head, a message has no items that a receipt could name.
        if !message.taken.is_empty() && message.is_numbered {
            self.core.links.send_receipt(message.source.link, message.taken.clone());
        }
    }

    fn on_receipt(
        &mut self,
        driver: &mut LentDriver<'_, impl RequestRunner>,
        source: &SectionSource,
        taken: Range<u64>,
    ) {
        let (mut confirmed, first) = (std::mem::take(&mut self.confirmed), self.view.owned.start);
        self.core.links[source.link].outgoing.on_receipt(taken, &mut confirmed);
        for records in confirmed.chunks(AT_ONCE) {
            self.load_confirmed(driver.store, records);
            for record in records {
                self.step(usize::from(record.shard.0 - first), driver, |shard, cx, requests, runner| {
                    shard.on_receipt(cx, requests, (source, record), runner)
                });
            }
        }
        confirmed.clear();
        self.confirmed = confirmed;
    }

    /// A link has echoed a further round. With `confirms`, that counts for the reads of this core's primaries.
    fn on_echo(&mut self, driver: &mut LentDriver<'_, impl RequestRunner>, link: LinkIndex, confirms: bool) {
        self.copy_news += 1;
        let (of_primary, of_follower) =
            (self.core.links[link].incoming.echoed_round, self.core.links[link].confirmed_round);
        let echoed = self.core.echoes.extract_if(.., |echo| match echo.link {
            Some(awaited) => awaited == link && echo.round <= of_primary,
            None => confirms && echo.round <= of_follower,
        });
        self.attended.extend(echoed.map(|echo| (echo.id, echo.hash)));
        // Those that must wait on are added again, behind these.
        let count = if confirms { self.confirming.len() } else { 0 };
        for nth in 0..count {
            self.step(usize::from(self.confirming[nth]), driver, |shard, cx, requests, runner| {
                shard.is_confirming = false;
                shard.follow_up(cx, requests, runner)
            });
        }
        self.confirming.drain(..count);
    }
}
