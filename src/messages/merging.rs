//! Puts the keyspace notifications of a run in the order of its commands, at the core of their subscribers. Pure.
//!
//! Each core that writes for a batch of runs marks its events with their commands' places, and then marks the end of
//! its part. The events wait here until all parts have ended, and later messages wait behind them.
//!
//! ```text
//!   from core 0    x │ 41: place 0, set a │ 41: place 2, set c │ 41: end │ y
//!   from core 1        41: place 1, set b │ 41: end
//!   delivered      x, set a, set b, set c, y
//! ```
//!
//! All cores run their parts by number, so no two batches wait for each other. A message that a core has made before
//! its part goes before the batch, however late it comes: its command has begun before the batch had a number.

use std::collections::{BTreeMap, VecDeque};

use super::topics::Neighbour;

/// What a message takes here besides its broker message.
const PER_MESSAGE: usize = 48;

/// `None` is this core.
type MailSender = Option<Neighbour>;

/// Says what the next messages of a core belong to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PartMark {
    /// The batch's number in the node's sequence, and the number of cores that mark a part of it.
    pub(crate) number: u64,
    pub(crate) parts: u16,
    /// The place of a command in the batch; `None` ends the part.
    pub(crate) place: Option<u64>,
}

#[derive(Debug, Default)]
struct AwaitedBatch {
    number: u64,
    missing: u16,
    events: Vec<(u64, Vec<u8>)>,
    /// The messages between it and the next batch.
    behind: Vec<(MailSender, Vec<u8>)>,
}

#[derive(Debug, Default)]
pub(super) struct EventMerge {
    /// The messages before the first batch.
    ready: Vec<(MailSender, Vec<u8>)>,
    /// By number.
    batches: VecDeque<AwaitedBatch>,
    /// The number and the place of each core that is within a part.
    places: BTreeMap<MailSender, (u64, u64)>,
    pub(super) bytes: usize,
}

impl EventMerge {
    /// Whether a message must go through [`EventMerge::on_message`].
    #[inline]
    pub(super) fn is_waiting(&self) -> bool {
        !self.batches.is_empty()
    }

    fn index_of(&self, number: u64) -> usize {
        self.batches.partition_point(|batch| batch.number < number)
    }

    pub(super) fn on_mark(&mut self, from: MailSender, PartMark { number, parts, place }: PartMark) {
        let at = self.index_of(number);
        if self.batches.get(at).is_none_or(|batch| batch.number != number) {
            self.batches.insert(at, AwaitedBatch { number, missing: parts, ..AwaitedBatch::default() });
        }
        if self.places.remove(&from).is_none() {
            let later = self.batches.range_mut(at..);
            let earlier = Vec::from_iter(later.flat_map(|it| it.behind.extract_if(.., move |(of, _)| *of == from)));
            at.checked_sub(1).map_or(&mut self.ready, |before| &mut self.batches[before].behind).extend(earlier);
        }
        match place {
            Some(place) => _ = self.places.insert(from, (number, place)),
            None => self.batches[at].missing -= 1,
        }
    }

    pub(super) fn on_message(&mut self, from: MailSender, broker_message: Vec<u8>) {
        self.bytes += PER_MESSAGE + broker_message.len();
        match self.places.get(&from).map(|&(number, place)| (self.index_of(number), place)) {
            Some((at, place)) => self.batches[at].events.push((place, broker_message)),
            None => {
                self.batches.back_mut().map_or(&mut self.ready, |last| &mut last.behind).push((from, broker_message))
            }
        }
    }

    /// The broker messages whose turn has come. Above `most_bytes` that is all of them: their order matters less than a
    /// loss.
    pub(super) fn take_ready(&mut self, most_bytes: usize) -> Vec<Vec<u8>> {
        let whole = self.batches.iter().take_while(|batch| batch.missing == 0).count();
        let due = if self.bytes > most_bytes { self.batches.len() } else { whole };
        let mut broker_messages = Vec::from_iter(self.ready.drain(..).map(|(_, broker_message)| broker_message));
        for AwaitedBatch { events, behind, .. } in self.batches.range_mut(..due) {
            events.sort_by_key(|(place, _)| *place);
            broker_messages.extend(std::mem::take(events).into_iter().map(|(_, broker_message)| broker_message));
            broker_messages.extend(std::mem::take(behind).into_iter().map(|(_, broker_message)| broker_message));
        }
        self.batches.drain(..whole);
        self.bytes -= broker_messages.iter().map(|broker_message| PER_MESSAGE + broker_message.len()).sum::<usize>();
        broker_messages
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A word is a core's digit, and then a message, or `number.place`, or `number.` for the end of a part.
    fn delivered(arrivals: &str, most_bytes: usize) -> String {
        let (mut merge, mut broker_messages) = (EventMerge::default(), Vec::new());
        for (core, word) in arrivals.split(' ').map(|word| word.split_at(1)) {
            let from = Some(Neighbour::Core(core.parse().unwrap()));
            match word.split_once('.') {
                Some((number, place)) => merge
                    .on_mark(from, PartMark { number: number.parse().unwrap(), parts: 2, place: place.parse().ok() }),
                None => merge.on_message(from, word.into()),
            }
            broker_messages.extend(merge.take_ready(most_bytes).concat());
        }
        assert!(!merge.is_waiting() && merge.bytes == 0);
        String::from_utf8(broker_messages).unwrap()
    }

    #[test]
    fn events_come_by_their_places_and_later_messages_behind_them() {
        assert_eq!(delivered("0x 07.0 0a 07.2 0c 07. 0y 2z 17.1 1b 17.", usize::MAX), "xabcyz");
    }

    #[test]
    fn a_message_from_before_a_part_goes_first_however_late_it_comes() {
        assert_eq!(delivered("07.0 0a 07. 1x 17.1 1b 17.", usize::MAX), "xab");
        // Batch 6 becomes known after 7 and 8, and after the message that core 2 has made before it.
        assert_eq!(delivered("07.0 0c 07. 2x 26.1 2b 26. 2y 28.0 2d 28. 16.0 1a 16. 17. 18.", usize::MAX), "xabcyd");
    }

    #[test]
    fn without_room_nothing_waits_and_nothing_is_lost() {
        assert_eq!(delivered("07.1 0b 07. 0y 17.0 1a 17.", 0), "bya");
    }
}
