//! The order of the messages that transactions and scripts publish. Pure.
//!
//! Such work commits at the owners of its keys, but its client's core publishes afterwards. So each owner notes which
//! work has used a key last. The work gets a *ticket*: its own name, and the names of those before it. The first core
//! of each node gets all tickets, and holds messages back until it has let those of the earlier names go.
//!
//! The names follow the order of the commits, so they form no circle. A name may never come, as when its node fails.
//! Therefore each wait has an end.
//!
//! Not here: the way of tickets between cores and nodes (the driver).

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use gridkv_engine::Millis;
use gridkv_engine::hash::KeyHash;

/// For how long a name is awaited: the core of its client may run a long script.
const PATIENCE_MS: Millis = 5000;
/// The same for so long after a name has not come, or a link has ended.
const SHORT_PATIENCE_MS: Millis = 250;
/// For how long an owner knows who has used a key, and of how many keys.
const KEPT_MS: Millis = 2 * PATIENCE_MS;
const MOST_KEYS: usize = 1 << 16;
/// Most runs of numbers that a node knows to have passed.
const MOST_RUNS: usize = 1 << 16;
/// Most of them that it tells another.
const MOST_TOLD: usize = 1 << 13;

/// Names the messages of one work.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct TicketName {
    /// One core in one start of its process.
    pub origin: u64,
    /// Rises with each name that it gives.
    pub number: u64,
}

impl TicketName {
    /// Appends its 16 bytes.
    pub fn write(self, to: &mut Vec<u8>) {
        to.extend([self.origin, self.number].map(u64::to_le_bytes).as_flattened());
    }

    /// The whole names in these bytes.
    pub fn read_all(bytes: &[u8]) -> impl Iterator<Item = TicketName> {
        let words = bytes.as_chunks::<8>().0.as_chunks::<2>().0.iter();
        words.map(|words| words.map(u64::from_le_bytes)).map(|[origin, number]| TicketName { origin, number })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MessageTicket {
    /// Its own.
    pub name: TicketName,
    /// Those that come first.
    pub after: Vec<TicketName>,
}

impl MessageTicket {
    /// All its names.
    pub fn to_bytes(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        [self.name].iter().chain(&self.after).for_each(|name| name.write(&mut bytes));
        bytes
    }

    /// `None` if there is no name.
    pub fn read(bytes: &[u8]) -> Option<MessageTicket> {
        let mut names = TicketName::read_all(bytes);
        Some(MessageTicket { name: names.next()?, after: names.collect() })
    }
}

/// For the keys of one core: the work with messages that has used each of them last.
#[derive(Debug, Default)]
pub struct LastPublishers {
    /// Two generations. The older one is dropped whole.
    names: [BTreeMap<KeyHash, TicketName>; 2],
    began: Millis,
}

impl LastPublishers {
    /// The name that [`LastPublishers::note`] would return for a key.
    pub fn of(&self, now: Millis, key: KeyHash) -> Option<TicketName> {
        let generations = 2usize.saturating_sub((now.abs_diff(self.began) / KEPT_MS) as usize);
        self.names[..generations].iter().find_map(|names| names.get(&key)).copied()
    }

    /// Notes that work commits. Returns the names before it.
    pub fn note(&mut self, now: Millis, name: TicketName, keys: impl Iterator<Item = KeyHash>) -> Vec<TicketName> {
        let (age, mut before) = (now.abs_diff(self.began), BTreeSet::new());
        if age >= KEPT_MS || self.names[0].len() >= MOST_KEYS {
            let last = std::mem::take(&mut self.names[0]);
            (self.names[1], self.began) = (if age < 2 * KEPT_MS { last } else { BTreeMap::new() }, now);
        }
        let [new, old] = &mut self.names;
        keys.for_each(|key| before.extend(new.insert(key, name).or_else(|| old.remove(&key))));
        before.into_iter().filter(|other| *other != name).collect()
    }
}

#[derive(Debug)]
struct WaitingItem<T> {
    /// `None` if nothing can wait for it.
    name: Option<TicketName>,
    after: Vec<TicketName>,
    item: T,
}

/// Holds items back until the names before them have passed.
#[derive(Debug)]
pub struct TicketLine<T> {
    /// The first name of each run of numbers, and its last number.
    passed: BTreeMap<TicketName, u64>,
    /// By one of the names that they wait for.
    waiting: BTreeMap<TicketName, Vec<WaitingItem<T>>>,
    /// The names of those items, each with the name that it waits for.
    present: BTreeMap<TicketName, TicketName>,
    /// Since when each name is awaited, and whether that wait has been prolonged.
    awaited: VecDeque<(Millis, TicketName, bool)>,
    impatient_until: Millis,
    /// In their order.
    pub ready: VecDeque<T>,
}

impl<T> Default for TicketLine<T> {
    fn default() -> TicketLine<T> {
        let (passed, waiting, present, awaited, impatient_until, ready) = Default::default();
        TicketLine { passed, waiting, present, awaited, impatient_until, ready }
    }
}

impl<T> TicketLine<T> {
    /// Whether the item of this name is ready, or given up. One that has come after all, and waits, has not passed.
    pub fn has_passed(&self, name: TicketName) -> bool {
        let run = self.passed.range(..=name).next_back();
        run.is_some_and(|(first, last)| first.origin == name.origin && name.number <= *last)
            && !self.present.contains_key(&name)
    }

    /// Whether any item waits.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Takes an item that must come after these names.
    pub fn add(&mut self, now: Millis, name: Option<TicketName>, after: Vec<TicketName>, item: T) {
        self.go_on(now, [WaitingItem { name, after, item }].into());
    }

    /// Some names may never come.
    pub fn lose_patience(&mut self, now: Millis) {
        self.impatient_until = now + 2 * KEPT_MS;
    }

    /// Gives up the names that are overdue; all, if there is no room for waiting.
    pub fn give_up(&mut self, now: Millis, is_flooded: bool) {
        while let Some(&(since, name, is_prolonged)) = self.awaited.front() {
            let patience = if now < self.impatient_until { SHORT_PATIENCE_MS } else { PATIENCE_MS };
            let is_awaited = self.waiting.contains_key(&name);
            if is_awaited && !is_flooded && now.abs_diff(since) < patience {
                return;
            }
            self.awaited.pop_front();
            // It has come, and waits for another itself.
            if is_awaited && !is_prolonged && self.present.contains_key(&name) {
                self.awaited.push_back((now, name, true));
            } else if is_awaited {
                self.lose_patience(now);
                self.force(now, name);
            }
        }
    }

    /// Lets a name pass. If its item is here, all that it waits for passes first, so that nothing overtakes it.
    fn force(&mut self, now: Millis, name: TicketName) {
        let mut chain = vec![name];
        while let Some(&last) = chain.last() {
            match self.present.get(&last) {
                // A longer chain is a circle.
                Some(&earlier) if chain.len() <= self.present.len() => chain.push(earlier),
                _ => {
                    let freed = self.pass(last);
                    self.go_on(now, freed.into());
                    while chain.pop_if(|name| self.has_passed(*name)).is_some() {}
                    chain.pop_if(|name| *name == last);
                }
            }
        }
    }

    fn go_on(&mut self, now: Millis, mut items: VecDeque<WaitingItem<T>>) {
        while let Some(mut item) = items.pop_front() {
            while item.after.pop_if(|name| self.has_passed(*name)).is_some() {}
            let Some(&awaited) = item.after.last() else {
                items.extend(item.name.map(|name| self.pass(name)).unwrap_or_default());
                self.ready.push_back(item.item);
                continue;
            };
            self.present.extend(item.name.map(|name| (name, awaited)));
            let others = self.waiting.entry(awaited).or_default();
            self.awaited.extend(others.is_empty().then_some((now, awaited, false)));
            others.push(item);
        }
    }

    /// The first and the last name of the runs that have passed, for a node that may have missed them.
    pub fn passed_runs(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (first, last) in self.passed.iter().rev().take(MOST_TOLD) {
            [*first, TicketName { number: *last, ..*first }].into_iter().for_each(|name| name.write(&mut bytes));
        }
        bytes
    }

    /// Takes those of another node.
    pub fn on_passed_runs(&mut self, now: Millis, bytes: &[u8]) {
        for [first, last] in Vec::from_iter(TicketName::read_all(bytes)).as_chunks().0.iter().take(MOST_TOLD) {
            let freed = self.pass_run(*first, last.number.max(first.number));
            self.go_on(now, freed.into());
        }
    }

    /// Returns the items that have waited for the name.
    fn pass(&mut self, name: TicketName) -> Vec<WaitingItem<T>> {
        self.present.remove(&name);
        self.pass_run(name, name.number)
    }

    /// The same for all names from one up to a number.
    fn pass_run(&mut self, first: TicketName, last: u64) -> Vec<WaitingItem<T>> {
        let named = |number| TicketName { number, ..first };
        let (mut start, mut end) = (first.number, last);
        while let Some((&other, &until)) = self.passed.range(named(0)..=named(end.saturating_add(1))).next_back()
            && until.saturating_add(1) >= start
        {
            self.passed.remove(&other);
            (start, end) = (start.min(other.number), end.max(until));
        }
        if self.passed.len() >= MOST_RUNS {
            self.passed.pop_first();
        }
        self.passed.insert(named(start), end);
        let awaited = Vec::from_iter(self.waiting.range(first..=named(last)).map(|(name, _)| *name));
        awaited.into_iter().flat_map(|name| self.waiting.remove(&name).unwrap_or_default()).collect()
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn name(number: u64) -> TicketName {
        TicketName { origin: number % 3, number: number / 3 }
    }

    fn add(line: &mut TicketLine<u64>, now: Millis, number: u64, after: &[u64]) {
        line.add(now, Some(name(number)), after.iter().copied().map(name).collect(), number);
    }

    #[test]
    fn nothing_overtakes_an_item_that_waits_for_one_lost_name_after_another() {
        let mut line = TicketLine::default();
        add(&mut line, 0, 1, &[100, 101, 102, 103, 104]);
        add(&mut line, 0, 2, &[1]);
        (0..4 * PATIENCE_MS).for_each(|now| line.give_up(now, false));
        assert_eq!(line.ready, [1, 2]);
    }

    #[test]
    fn nothing_overtakes_an_item_that_has_come_after_its_name_was_given_up() {
        let mut line = TicketLine::default();
        add(&mut line, 0, 3, &[2]);
        line.give_up(PATIENCE_MS, false);
        add(&mut line, PATIENCE_MS, 2, &[1]);
        add(&mut line, PATIENCE_MS, 4, &[2]);
        add(&mut line, PATIENCE_MS, 1, &[]);
        assert_eq!(line.ready, [3, 1, 2, 4]);
    }

    proptest! {
        #[test]
        fn work_that_shares_a_key_passes_in_its_order_however_it_arrives(
            keys in prop::collection::vec(prop::collection::vec(0..5u64, 1..3), 30),
            arrivals in Just(Vec::from_iter(0..30u64)).prop_shuffle(),
        ) {
            let (mut owner, mut line) = (LastPublishers::default(), TicketLine::default());
            let note = |(at, keys): (u64, &Vec<u64>)| owner.note(1, name(at), keys.iter().copied().map(KeyHash));
            let after = Vec::from_iter((0..).zip(&keys).map(note));
            for number in arrivals {
                line.add(1, Some(name(number)), after[number as usize].clone(), number);
                line.give_up(1, false);
            }
            for key in 0..5 {
                prop_assert!(line.ready.iter().filter(|number| keys[**number as usize].contains(&key)).is_sorted());
            }
            prop_assert_eq!((line.ready.len(), line.passed.len(), line.present.len()), (30, 3, 0));
            prop_assert!(!line.is_waiting() && line.awaited.is_empty());
        }
    }

    #[test]
    fn a_name_that_never_comes_is_given_up_and_those_behind_it_keep_their_order() {
        let mut line = TicketLine::default();
        add(&mut line, 0, 3, &[2]);
        add(&mut line, 10, 2, &[1]);
        line.give_up(PATIENCE_MS, false);
        assert!(line.ready.is_empty());
        line.give_up(PATIENCE_MS + 10, false);
        assert_eq!(line.ready, [2, 3]);
        add(&mut line, 6000, 5, &[4]);
        line.give_up(6000 + SHORT_PATIENCE_MS, false);
        assert_eq!(line.ready, [2, 3, 5]);
    }

    #[test]
    fn a_new_node_waits_for_no_name_that_another_has_let_go() {
        let (mut old, mut new) = (TicketLine::default(), TicketLine::default());
        [3, 6, 12, 1].into_iter().for_each(|number| add(&mut old, 0, number, &[]));
        [(20, 6), (21, 9), (22, 12)].into_iter().for_each(|(number, after)| add(&mut new, 0, number, &[after]));
        new.on_passed_runs(0, &old.passed_runs());
        assert_eq!(new.ready, [22, 20]);
    }

    #[test]
    fn a_flood_ends_every_wait_even_one_in_a_circle() {
        let mut line = TicketLine::default();
        add(&mut line, 0, 1, &[2]);
        add(&mut line, 0, 2, &[1]);
        line.give_up(0, true);
        assert_eq!((line.ready.len(), line.is_waiting()), (2, false));
    }

    #[test]
    fn an_owner_forgets_old_keys_and_keeps_recent_ones() {
        let mut owner = LastPublishers::default();
        owner.note(KEPT_MS - 1, name(1), [KeyHash(1), KeyHash(2)].into_iter());
        assert_eq!(owner.note(KEPT_MS, name(2), [KeyHash(1), KeyHash(1)].into_iter()), [name(1)]);
        assert_eq!(owner.note(2 * KEPT_MS, name(3), [KeyHash(1), KeyHash(2)].into_iter()), [name(2)]);
    }
}
