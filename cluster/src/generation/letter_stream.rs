//! The letters between the sequencer and another node, as a stream of bytes in each direction (go-back-N).
//!
//! A link may lose, double or delay any message, but a batch relies on each of its letters. So the sender keeps its
//! bytes until the receiver has confirmed them, and sends them again after a while. A confirmation travels with the
//! next letter, or else after a tick. Both streams begin anew with each generation.
//!
//! Not here: what the bytes say (`letter_bytes`), and the links (`log/shards/post.rs`).

use std::collections::VecDeque;

use gridkv_engine::Millis;

/// No letter is longer.
const LONGEST_LETTER: usize = 1 << 30;
/// So many bytes may wait behind a whole letter, as when their generation has not begun here.
const MOST_AHEAD: usize = 64 << 20;
/// So many bytes are confirmed without a tick.
const CONFIRMED_BYTES: u64 = 256 << 10;
/// The capacity of each buffer that is kept while it is empty.
const KEPT_BYTES: usize = 256 << 10;

/// A stretch of one stream, with the confirmation of the other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LetterStretch<'a> {
    /// The generation of both streams.
    pub(crate) generation: u64,
    pub(crate) offset: u64,
    /// The sender has so many bytes of the receiver's stream.
    pub(crate) received: u64,
    pub(crate) bytes: &'a [u8],
}

/// Both streams with one node, in one generation.
#[derive(Clone, Debug, Default)]
pub(crate) struct LetterStream {
    pub(crate) generation: u64,
    /// The own stream from `confirmed` on, of which the first `sent` bytes are under way.
    unconfirmed: VecDeque<u8>,
    confirmed: u64,
    sent: usize,
    /// Since when no further byte has been confirmed, to within a tick.
    quiet_since: Option<Millis>,
    /// The last bytes of the other stream, of which the first `taken` are read. `received` is its length.
    arrived: Vec<u8>,
    taken: usize,
    received: u64,
    /// The last `received` that was sent, and whether the next stretch must not wait for a letter.
    told: u64,
    owes_confirmation: bool,
}

impl LetterStream {
    pub(crate) fn new(generation: u64) -> LetterStream {
        LetterStream { generation, ..LetterStream::default() }
    }

    pub(crate) fn add(&mut self, letter: &[u8]) {
        self.unconfirmed.extend((letter.len() as u32).to_le_bytes());
        self.unconfirmed.extend(letter);
    }

    #[inline]
    pub(crate) fn has_output(&self) -> bool {
        self.sent < self.unconfirmed.len() || self.owes_confirmation
    }

    /// The next stretch, of at most so many bytes. It counts as sent.
    pub(crate) fn next_stretch(&mut self, most: usize) -> LetterStretch<'_> {
        let (offset, (first, second)) = (self.confirmed + self.sent as u64, self.unconfirmed.as_slices());
        let rest = if self.sent < first.len() { &first[self.sent..] } else { &second[self.sent - first.len()..] };
        let bytes = &rest[..rest.len().min(most)];
        (self.sent, self.told, self.owes_confirmation) = (self.sent + bytes.len(), self.received, false);
        LetterStretch { generation: self.generation, offset, received: self.received, bytes }
    }

    /// Takes a stretch of its generation.
    pub(crate) fn on_stretch(&mut self, LetterStretch { offset, received, bytes, .. }: LetterStretch<'_>) {
        let confirmed = received.saturating_sub(self.confirmed).min(self.unconfirmed.len() as u64) as usize;
        if confirmed > 0 {
            self.unconfirmed.drain(..confirmed);
            self.confirmed += confirmed as u64;
            (self.sent, self.quiet_since) = (self.sent.saturating_sub(confirmed), None);
        }
        let known = self.received.checked_sub(offset).and_then(|known| usize::try_from(known).ok());
        let most = self.next_len().map_or(0, |len| len.min(LONGEST_LETTER)) + MOST_AHEAD;
        match known.and_then(|known| bytes.get(known..)).filter(|new| !new.is_empty()) {
            Some(new) if self.arrived.len() - self.taken < most => {
                self.arrived.drain(..std::mem::take(&mut self.taken));
                self.arrived.extend_from_slice(new);
                self.received += new.len() as u64;
                self.owes_confirmation |= self.received - self.told >= CONFIRMED_BYTES;
            }
            // The last confirmation may be lost.
            _ => self.owes_confirmation |= !bytes.is_empty(),
        }
    }

    fn next_len(&self) -> Option<usize> {
        self.arrived[self.taken..].first_chunk().map(|len| u32::from_le_bytes(*len) as usize)
    }

    /// The next letter, if all of it has come.
    pub(crate) fn take(&mut self) -> Option<&[u8]> {
        let start = self.taken + size_of::<u32>();
        let letter = self.arrived.get(start..start + self.next_len()?)?;
        self.taken = start + letter.len();
        Some(letter)
    }

    /// Whether ticks matter to it.
    pub(crate) fn is_waiting(&self) -> bool {
        !self.unconfirmed.is_empty() || self.told < self.received
    }

    /// Returns whether nothing has been confirmed for so long.
    pub(crate) fn on_tick(&mut self, now: Millis, patience_ms: Millis) -> bool {
        self.owes_confirmation |= self.told < self.received;
        if self.taken == self.arrived.len() {
            (self.taken, _) = (0, self.arrived.clear());
            self.arrived.shrink_to(KEPT_BYTES);
        }
        if self.unconfirmed.is_empty() {
            self.unconfirmed.shrink_to(KEPT_BYTES);
        }
        self.sent > 0 && *self.quiet_since.get_or_insert(now) + patience_ms <= now
    }

    /// Sends all again that is not confirmed.
    pub(crate) fn go_back(&mut self) {
        (self.sent, self.quiet_since) = (0, None);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn letters_arrive_once_and_in_order_whatever_the_link_does(
            letters in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..20),
            fates in prop::collection::vec((0..3usize, 0..4u64, 1..30usize), 0..200),
        ) {
            let mut ends = [LetterStream::new(1), LetterStream::new(1)];
            let (mut unsent, mut read, mut fates) = (letters.iter(), [Vec::new(), Vec::new()], fates.into_iter());
            let mut under_way = Vec::<(u64, usize, u64, u64, Vec<u8>)>::new();
            for now in 0..2000 {
                unsent.next().into_iter().for_each(|letter| ends.iter_mut().for_each(|end| end.add(letter)));
                for (from, end) in ends.iter_mut().enumerate() {
                    if end.on_tick(now, 5) {
                        end.go_back();
                    }
                    while end.has_output() {
                        let (copies, delay, most) = fates.next().unwrap_or((1, 0, 100));
                        let it = end.next_stretch(most);
                        let message = (now + delay, 1 - from, it.offset, it.received, it.bytes.to_vec());
                        under_way.extend(vec![message; copies]);
                    }
                }
                for (_, to, offset, received, bytes) in under_way.extract_if(.., |it| it.0 <= now) {
                    ends[to].on_stretch(LetterStretch { generation: 1, offset, received, bytes: &bytes });
                    read[to].extend(std::iter::from_fn(|| ends[to].take().map(<[u8]>::to_vec)));
                }
            }
            prop_assert_eq!(read, [letters.clone(), letters]);
            prop_assert!(!ends.iter().any(LetterStream::is_waiting));
        }
    }
}
