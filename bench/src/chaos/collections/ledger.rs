//! What a collection may hold. It has one writer, who adds each element once and removes some.
//!
//! ```text
//!   acknowledged   the element is there once, and before all that were sent after it
//!   unknown        it is there at most once, perhaps behind later ones
//!   refused        it is not there, and neither is one whose removal was acknowledged
//! ```
//!
//! An element's name, value and score are its number. Every second field and member is made by an increment, so a
//! write that is applied twice doubles its value. Not here: connections.

use crate::chaos::ledger::WriteEnding;
use crate::load::collections::LoadedType;

/// How a collection contradicts the replies to its writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ElementFlaw {
    Lost,
    Twice,
    Misplaced,
    /// It was refused, removed or never written, or it has another value.
    Unexpected,
    CopiesDiffer,
}

/// A flaw, and where it is.
pub(super) type ElementFinding = (ElementFlaw, String);

/// A write of the element with this number, counted from 1.
#[derive(Clone, Copy, Debug)]
pub(super) enum ElementWrite {
    Add(usize),
    Remove(usize),
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum ElementFate {
    /// With its ID, in a stream.
    Present(Option<String>),
    Possible,
    Absent,
}

#[derive(Clone, Debug)]
pub(super) struct ElementLedger {
    pub(super) kind: LoadedType,
    pub(super) key: String,
    /// Bytes of an element's name.
    width: usize,
    fates: Vec<ElementFate>,
}

impl ElementLedger {
    pub(super) fn new(kind: LoadedType, key: String, width: usize) -> ElementLedger {
        ElementLedger { kind, key, width, fates: Vec::new() }
    }

    /// How many elements were sent.
    pub(super) fn sent(&self) -> usize {
        self.fates.len()
    }

    /// Bytes of the names that are certainly there.
    pub(super) fn bytes(&self) -> u64 {
        (self.width * (1..=self.sent()).filter(|&number| self.has(number)).count()) as u64
    }

    /// Whether an element is certainly there.
    pub(super) fn has(&self, number: usize) -> bool {
        matches!(self.fates.get(number.wrapping_sub(1)), Some(ElementFate::Present(_)))
    }

    fn name(&self, number: usize) -> String {
        format!("{number:x<width$}", width = self.width)
    }

    pub(super) fn command(&self, write: ElementWrite) -> String {
        use ElementWrite::{Add, Remove};
        let (Add(number) | Remove(number)) = write;
        let (key, name, increments) = (&self.key, self.name(number), number.is_multiple_of(2));
        match (write, self.kind) {
            (Add(_), LoadedType::Hash) if increments => format!("HINCRBY {key} {name} {number}"),
            (Add(_), LoadedType::Hash) => format!("HSET {key} {name} {number}"),
            (Add(_), LoadedType::List) => format!("RPUSH {key} {name}"),
            (Add(_), LoadedType::Set) => format!("SADD {key} {name}"),
            (Add(_), LoadedType::Zset) if increments => format!("ZINCRBY {key} {number} {name}"),
            (Add(_), LoadedType::Zset) => format!("ZADD {key} {number} {name}"),
            (Add(_), LoadedType::Stream) => format!("XADD {key} * {name} {number}"),
            (Remove(_), LoadedType::Hash) => format!("HDEL {key} {name}"),
            (Remove(_), LoadedType::List) => format!("LREM {key} 1 {name}"),
            (Remove(_), LoadedType::Set) => format!("SREM {key} {name}"),
            (Remove(_), LoadedType::Zset) => format!("ZREM {key} {name}"),
            (Remove(_), LoadedType::Stream) => format!("XDEL {key} {}", self.id(number).unwrap_or_default()),
        }
    }

    fn id(&self, number: usize) -> Option<&str> {
        match &self.fates[number - 1] {
            ElementFate::Present(id) => id.as_deref(),
            _ => None,
        }
    }

    /// Records how a write ended, with the string that it returned.
    pub(super) fn ended(&mut self, write: ElementWrite, ending: WriteEnding, reply: Option<String>) {
        let id = reply.filter(|_| self.kind == LoadedType::Stream);
        match (write, ending) {
            (ElementWrite::Add(_), WriteEnding::Acknowledged) => self.fates.push(ElementFate::Present(id)),
            (ElementWrite::Add(_), WriteEnding::Unknown) => self.fates.push(ElementFate::Possible),
            (ElementWrite::Add(_), WriteEnding::Refused) => self.fates.push(ElementFate::Absent),
            (ElementWrite::Remove(number), WriteEnding::Acknowledged) => self.fates[number - 1] = ElementFate::Absent,
            (ElementWrite::Remove(number), WriteEnding::Unknown) => self.fates[number - 1] = ElementFate::Possible,
            (ElementWrite::Remove(_), WriteEnding::Refused) => {}
        }
    }

    fn is_ordered(&self) -> bool {
        !matches!(self.kind, LoadedType::Hash | LoadedType::Set)
    }

    /// Splits the strings of a whole read into elements, in an order that all nodes share.
    fn elements<'a>(&self, read: &'a [String]) -> Vec<&'a [String]> {
        let strings = match self.kind {
            LoadedType::List | LoadedType::Set => 1,
            LoadedType::Hash | LoadedType::Zset => 2,
            LoadedType::Stream => 3,
        };
        let mut elements: Vec<_> = read.chunks(strings).collect();
        if !self.is_ordered() {
            elements.sort_unstable();
        }
        elements
    }

    /// Judges a linearizable read of the whole collection.
    pub(super) fn judge(&self, read: &[String]) -> Vec<ElementFinding> {
        let (mut flaws, mut seen, mut highest) = (Vec::new(), vec![false; self.sent() + 1], 0);
        for element in self.elements(read) {
            let (id, name, value) = match element {
                [id, name, value] => (Some(id.as_str()), name, Some(value)),
                _ => (None, &element[0], element.get(1)),
            };
            let number = name.trim_end_matches('x').parse().unwrap_or(0);
            if !(1..=self.sent()).contains(&number) || *name != self.name(number) {
                flaws.push((ElementFlaw::Unexpected, number));
                continue;
            }
            let value = value.map_or(Some(number), |value| value.parse().ok());
            let has_other_id = self.id(number).is_some_and(|returned| Some(returned) != id);
            if std::mem::replace(&mut seen[number], true) || value == Some(2 * number) {
                flaws.push((ElementFlaw::Twice, number));
            } else if self.fates[number - 1] == ElementFate::Absent || value != Some(number) || has_other_id {
                flaws.push((ElementFlaw::Unexpected, number));
            } else if number < highest && self.is_ordered() && (self.has(number) || self.kind == LoadedType::Zset) {
                flaws.push((ElementFlaw::Misplaced, number));
            }
            highest = highest.max(number);
        }
        let lost = (1..=self.sent()).filter(|&number| self.has(number) && !seen[number]);
        flaws.extend(lost.map(|number| (ElementFlaw::Lost, number)));
        flaws.into_iter().map(|(flaw, number)| (flaw, format!("element {number} of {}", self.key))).collect()
    }

    /// Compares a node's own copy with a linearizable read. They must also agree on writes with unknown outcomes.
    pub(super) fn compare(&self, read: &[String], copy: &[String]) -> Option<ElementFinding> {
        let (read, copy) = (self.elements(read), self.elements(copy));
        let text = || format!("{} with {} elements has a copy with {}", self.key, read.len(), copy.len());
        (read != copy).then(|| (ElementFlaw::CopiesDiffer, text()))
    }
}

#[cfg(test)]
mod tests {
    use super::ElementFlaw::{CopiesDiffer, Lost, Misplaced, Twice, Unexpected};
    use super::*;
    use crate::chaos::ledger::WriteEnding::{Acknowledged, Refused, Unknown};

    /// Elements 1 and 3 are acknowledged, 2 is unknown, and 4 is refused.
    fn ledger(kind: LoadedType) -> ElementLedger {
        let mut ledger = ElementLedger::new(kind, "key".into(), 2);
        for (number, ending) in (1..).zip([Acknowledged, Unknown, Acknowledged, Refused]) {
            ledger.ended(ElementWrite::Add(number), ending, Some(format!("{number}-0")));
        }
        ledger
    }

    fn words(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    fn read(kind: LoadedType, numbers: &[usize]) -> Vec<String> {
        let element = |n| match kind {
            LoadedType::List | LoadedType::Set => format!("{n}x"),
            LoadedType::Hash | LoadedType::Zset => format!("{n}x {n}"),
            LoadedType::Stream => format!("{n}-0 {n}x {n}"),
        };
        numbers.iter().flat_map(|&number| words(&element(number))).collect()
    }

    fn flaws_in(ledger: &ElementLedger, read: &[String]) -> Vec<ElementFlaw> {
        ledger.judge(read).into_iter().map(|(flaw, _)| flaw).collect()
    }

    fn flaws(kind: LoadedType, numbers: &[usize]) -> Vec<ElementFlaw> {
        flaws_in(&ledger(kind), &read(kind, numbers))
    }

    #[test]
    fn only_an_acknowledged_element_must_be_there() {
        for kind in LoadedType::ALL {
            assert!(flaws(kind, &[1, 2, 3]).is_empty() && flaws(kind, &[1, 3]).is_empty());
            assert_eq!(flaws(kind, &[1, 2]), [Lost]);
            assert_eq!(flaws(kind, &[]), [Lost, Lost]);
        }
    }

    #[test]
    fn a_write_that_is_applied_twice_is_found_even_if_its_outcome_was_unknown() {
        assert_eq!(flaws(LoadedType::List, &[1, 3, 3]), [Twice]);
        assert_eq!(flaws(LoadedType::Stream, &[1, 2, 3, 2]), [Twice]);
        let hash = ledger(LoadedType::Hash);
        assert_eq!(hash.command(ElementWrite::Add(2)), "HINCRBY key 2x 2");
        assert_eq!(flaws_in(&hash, &words("1x 1 2x 4 3x 3")), [Twice]);
    }

    #[test]
    fn an_unknown_write_may_come_late_but_nothing_comes_early() {
        for kind in [LoadedType::List, LoadedType::Stream] {
            assert!(flaws(kind, &[1, 3, 2]).is_empty());
            assert_eq!(flaws(kind, &[3, 1]), [Misplaced]);
            assert_eq!(flaws(kind, &[2, 1, 3]), [Misplaced]);
        }
        assert_eq!(flaws(LoadedType::Zset, &[1, 3, 2]), [Misplaced]);
        assert!(flaws(LoadedType::Set, &[3, 1]).is_empty());
    }

    #[test]
    fn refused_removed_and_altered_elements_are_found() {
        assert_eq!(flaws(LoadedType::Set, &[1, 3, 4, 5]), [Unexpected, Unexpected]);
        assert_eq!(flaws_in(&ledger(LoadedType::Hash), &words("1x 7 3x 3")), [Unexpected]);
        assert_eq!(flaws_in(&ledger(LoadedType::Stream), &words("1-0 1x 1 3-1 3x 3")), [Unexpected]);
        for (ending, if_there, if_gone) in [(Acknowledged, 1, 0), (Unknown, 0, 0), (Refused, 0, 1)] {
            let mut list = ledger(LoadedType::List);
            list.ended(ElementWrite::Remove(1), ending, None);
            assert_eq!(["1x 3x", "3x"].map(|read| list.judge(&words(read)).len()), [if_there, if_gone]);
        }
    }

    #[test]
    fn copies_must_agree_even_if_each_is_possible() {
        for kind in LoadedType::ALL {
            let of =
                |copy: &[usize]| ledger(kind).compare(&read(kind, &[1, 2, 3]), &read(kind, copy)).map(|found| found.0);
            assert_eq!((of(&[1, 2, 3]), of(&[1, 3])), (None, Some(CopiesDiffer)));
            assert_eq!(of(&[1, 3, 2]).is_none(), matches!(kind, LoadedType::Hash | LoadedType::Set));
        }
    }
}
