//! Counts messages by their channels, in a fixed room. Pure.
//!
//! When there are too many channels, their beginnings stand for them. So a tally may concern a subscriber of whom it
//! has no message, but it never overlooks one.
//!
//! ```text
//!   an entry:   kind of topic: 1 │ is a beginning: 1 │ messages: 8 │ length: 4, name
//! ```
//!
//! Not here: which messages are counted (`members`), and what follows for subscribers (`gaps`).

use std::collections::BTreeMap;
use std::ops::Bound;

use gridkv_engine::coding::{push_field, take_array, take_field, take_u64};

use super::topics::{Topic, TopicKind, Topics};

const MOST_NAMES: usize = 256;
const LONGEST_NAME: usize = 128;
const KINDS: [TopicKind; 2] = [TopicKind::Channel, TopicKind::Sharded];

/// The messages of one channel, or of all channels that begin with a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TallyEntry<'a> {
    pub(super) kind: TopicKind,
    pub(super) name: &'a [u8],
    pub(super) is_prefix: bool,
    pub(super) messages: u64,
}

impl<'a> TallyEntry<'a> {
    /// The topics that its messages may have been meant for.
    pub(super) fn concerned(self, topics: &Topics) -> Vec<&Topic> {
        let TallyEntry { kind, name, is_prefix, .. } = self;
        if !is_prefix {
            return topics.matching(kind, name).map(|(_, topic)| topic).collect();
        }
        let channels = topics.of_kind(kind).range::<[u8], _>((Bound::Included(name), Bound::Unbounded));
        let patterns = topics.of_kind(TopicKind::Pattern).iter().filter(|(pattern, _)| {
            let plain = pattern.iter().take_while(|byte| !b"*?[\\".contains(byte));
            kind == TopicKind::Channel && plain.zip(name).all(|(wanted, found)| wanted == found)
        });
        channels.take_while(|(channel, _)| channel.starts_with(name)).chain(patterns).map(|(_, topic)| topic).collect()
    }

    /// The entries in these bytes, up to a malformed one.
    pub(super) fn read_all(mut bytes: &'a [u8]) -> impl Iterator<Item = TallyEntry<'a>> {
        let next = move || {
            let [kind, is_prefix] = take_array(&mut bytes)?;
            let kind = KINDS.into_iter().find(|known| *known as u8 == kind)?;
            let (messages, name) = (take_u64(&mut bytes)?, take_field(&mut bytes)?);
            Some(TallyEntry { kind, name, is_prefix: is_prefix != 0, messages })
        };
        std::iter::from_fn(next).take(MOST_NAMES)
    }
}

type TalliedNames = BTreeMap<Box<[u8]>, (bool, u64)>;

#[derive(Debug, Default)]
pub(super) struct ChannelTally {
    /// For each of [`KINDS`]: whether a name is a beginning, and its messages.
    names: [TalliedNames; 2],
    /// By so many bytes its names are shorter than [`LONGEST_NAME`], at least.
    shortened: usize,
}

impl ChannelTally {
    pub(super) fn is_empty(&self) -> bool {
        self.names.iter().all(BTreeMap::is_empty)
    }

    /// Counts messages of a channel. Other topics are ignored.
    pub(super) fn note(&mut self, kind: TopicKind, name: &[u8], messages: u64) {
        self.add(TallyEntry { kind, name, is_prefix: false, messages });
    }

    pub(super) fn add(&mut self, entry: TallyEntry<'_>) {
        let Some(at) = KINDS.iter().position(|kind| *kind == entry.kind) else { return };
        let name = &entry.name[..entry.name.len().min(LONGEST_NAME - self.shortened)];
        let is_prefix = entry.is_prefix || name.len() < entry.name.len();
        match self.names[at].get_mut(name) {
            Some(known) => *known = (known.0 || is_prefix, known.1.saturating_add(entry.messages)),
            None => _ = self.names[at].insert(name.into(), (is_prefix, entry.messages)),
        }
        if self.names.iter().map(BTreeMap::len).sum::<usize>() > MOST_NAMES {
            let longest = self.entries().map(|entry| entry.name.len()).max().unwrap_or(0);
            let shorter = ChannelTally { shortened: LONGEST_NAME - longest * 3 / 4, ..ChannelTally::default() };
            let all = std::mem::replace(self, shorter);
            self.merge(&all);
        }
    }

    pub(super) fn merge(&mut self, other: &ChannelTally) {
        other.entries().for_each(|entry| self.add(entry));
    }

    fn entries(&self) -> impl Iterator<Item = TallyEntry<'_>> {
        KINDS.into_iter().zip(&self.names).flat_map(|(kind, names)| {
            names.iter().map(move |(name, &(is_prefix, messages))| TallyEntry { kind, name, is_prefix, messages })
        })
    }

    /// Empties it, and returns the bytes of its entries if it had any.
    pub(super) fn take_bytes(&mut self) -> Option<Vec<u8>> {
        let (all, mut bytes) = ((!self.is_empty()).then(|| std::mem::take(self))?, Vec::new());
        for entry in all.entries() {
            bytes.extend([entry.kind as u8, entry.is_prefix.into()]);
            bytes.extend(entry.messages.to_le_bytes());
            push_field(&mut bytes, entry.name);
        }
        Some(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_channels_become_beginnings_that_cover_each_of_them_and_spare_others() {
        let (mut tally, own) = (ChannelTally::default(), ["news".to_owned(), "x".repeat(1000)]);
        let names = Vec::from_iter((0..5000).map(|n| format!("result:{n}")).chain(own));
        names.iter().for_each(|name| tally.note(TopicKind::Channel, name.as_bytes(), 1));
        let bytes = tally.take_bytes().unwrap();
        let covers = |name: &[u8]| {
            TallyEntry::read_all(&bytes).any(|it| it.name == name || it.is_prefix && name.starts_with(it.name))
        };
        assert!(names.iter().all(|name| covers(name.as_bytes())));
        assert!(!covers(b"newsroom") && !covers(b"other"));
        assert_eq!(TallyEntry::read_all(&bytes).map(|entry| entry.messages).sum::<u64>(), 5002);
        assert_eq!(tally.take_bytes(), None);
    }
}
