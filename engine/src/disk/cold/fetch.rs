//! Values that requests wait for: which are to be read, which are being read, and which are here. Pure.
//!
//! Requests for the same value share one read. A value stays until all requests that asked for it are released, so they
//! find it however long they wait for each other.

use std::collections::VecDeque;

use crate::cold::{ColdError, ColdPlace};
use crate::hash::NumberMap;

/// Most reads that the kernel has at once. It stops the core when the queue of the device is full, usually at 256 for
/// all cores together.
const MOST_UNDER_WAY: usize = 64;

/// A value that requests wait for, or that has arrived for them.
#[derive(Debug)]
pub(super) struct AskedValue {
    pub(super) key: Vec<u8>,
    pub(super) len: usize,
    /// Once for each time that a request asked.
    tickets: Vec<u64>,
    value: Option<Result<Vec<u8>, ColdError>>,
}

#[derive(Debug, Default)]
pub(super) struct Fetches {
    asked: NumberMap<ColdPlace, AskedValue>,
    by_ticket: NumberMap<u64, Vec<ColdPlace>>,
    /// To be read.
    queue: VecDeque<ColdPlace>,
    under_way: usize,
    /// Tickets of values that have arrived.
    arrived: Vec<u64>,
}

impl Fetches {
    /// The value, if it has arrived.
    pub(super) fn value(&self, place: ColdPlace) -> Option<&Result<Vec<u8>, ColdError>> {
        self.asked.get(&place)?.value.as_ref()
    }

    /// See [`crate::cold::ColdValues::ask`].
    pub(super) fn ask(&mut self, place: ColdPlace, key: &[u8], len: usize, ticket: u64) -> bool {
        if self.asked.get(&place).is_some_and(|asked| asked.value.is_some() && asked.tickets.contains(&ticket)) {
            return false;
        }
        self.by_ticket.entry(ticket).or_default().push(place);
        let queue = &mut self.queue;
        let asked = self.asked.entry(place).or_insert_with(|| {
            queue.push_back(place);
            AskedValue { key: key.to_vec(), len, tickets: Vec::new(), value: None }
        });
        asked.tickets.push(ticket);
        asked.value.is_none()
    }

    /// The next value to be read.
    pub(super) fn next(&mut self) -> Option<(ColdPlace, &AskedValue)> {
        if self.under_way == MOST_UNDER_WAY {
            return None;
        }
        let place = self.queue.pop_front()?;
        self.under_way += 1;
        Some((place, self.asked.get(&place).expect("a value that is not read yet is waited for")))
    }

    /// What a read is for.
    pub(super) fn asked(&self, place: ColdPlace) -> Option<&AskedValue> {
        self.asked.get(&place)
    }

    /// A read that [`Fetches::next`] has named has ended.
    pub(super) fn done(&mut self, place: ColdPlace, value: Result<Vec<u8>, ColdError>) {
        self.under_way -= 1;
        if let Some(asked) = self.asked.get_mut(&place) {
            asked.value = Some(value);
            // A request counts its values, so it is told once for each.
            self.arrived.extend_from_slice(&asked.tickets);
            if asked.tickets.is_empty() {
                self.asked.remove(&place);
            }
        }
    }

    pub(super) fn arrived(&mut self, look: &mut dyn FnMut(u64)) {
        self.arrived.drain(..).for_each(look);
    }

    /// A value that is still being read goes when it arrives, unless somebody has asked for it again.
    pub(super) fn release(&mut self, ticket: u64) {
        for place in self.by_ticket.remove(&ticket).unwrap_or_default() {
            if let Some(asked) = self.asked.get_mut(&place) {
                asked.tickets.retain(|waits| *waits != ticket);
                if asked.tickets.is_empty() && asked.value.is_some() {
                    self.asked.remove(&place);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_serves_all_who_ask_and_its_value_stays_until_the_last_has_run() {
        let mut fetches = Fetches::default();
        let at = |n: u64| ColdPlace::new(1, 16 * n, 8);
        assert!(fetches.ask(at(1), b"a", 1, 7) && fetches.ask(at(1), b"a", 1, 8) && fetches.ask(at(1), b"a", 1, 7));
        assert_eq!(fetches.next().map(|(place, asked)| (place, asked.key.clone())), Some((at(1), b"a".to_vec())));
        assert!(fetches.next().is_none() && fetches.value(at(1)).is_none());
        fetches.done(at(1), Ok(b"v".to_vec()));
        let mut told = Vec::new();
        fetches.arrived(&mut |ticket| told.push(ticket));
        assert_eq!(told, [7, 8, 7]);
        assert!(!fetches.ask(at(1), b"a", 1, 9), "it is here");
        fetches.release(7);
        fetches.release(8);
        assert_eq!(fetches.value(at(1)), Some(&Ok(b"v".to_vec())));
        fetches.release(9);
        assert!(fetches.asked.is_empty() && fetches.by_ticket.is_empty());
    }

    #[test]
    fn the_kernel_gets_a_limited_number_of_reads() {
        let mut fetches = Fetches::default();
        (0..100).for_each(|n| _ = fetches.ask(ColdPlace::new(1, 16 * n, 8), b"", 1, n));
        let mut begun: Vec<ColdPlace> = std::iter::from_fn(|| fetches.next().map(|(place, _)| place)).collect();
        assert_eq!(begun.len(), MOST_UNDER_WAY);
        while let Some(place) = begun.pop() {
            fetches.done(place, Err(ColdError("lost".into())));
            begun.extend(fetches.next().map(|(place, _)| place));
        }
        let mut told = 0;
        fetches.arrived(&mut |_| told += 1);
        assert_eq!(told, 100);
    }
}
