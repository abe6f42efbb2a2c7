//! Lets what links and watched descriptors bring overtake what clients bring, while more waits than one turn takes.
//!
//! The events of one connection stay in order, because all of them take the same lane.

use std::collections::VecDeque;

/// Clients get one of so many places, so a busy link does not shut them out.
const CLIENTS_SHARE: u32 = 4;

/// A driver takes from its own queue only while this is empty.
pub(super) struct Lanes<T> {
    urgent: VecDeque<T>,
    ordinary: VecDeque<T>,
    len: usize,
    taken: u32,
}

impl<T> Default for Lanes<T> {
    fn default() -> Lanes<T> {
        Lanes { urgent: VecDeque::new(), ordinary: VecDeque::new(), len: 0, taken: 0 }
    }
}

impl<T> Lanes<T> {
    #[inline]
    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// Whether something of a client waits.
    pub(super) fn has_ordinary(&self) -> bool {
        !self.ordinary.is_empty()
    }

    pub(super) fn push(&mut self, item: T, is_urgent: bool) {
        self.len += 1;
        if is_urgent { &mut self.urgent } else { &mut self.ordinary }.push_back(item);
    }

    pub(super) fn pop(&mut self) -> Option<T> {
        (self.len, self.taken) = (self.len.checked_sub(1)?, (self.taken + 1) % CLIENTS_SHARE);
        match self.taken {
            0 => self.ordinary.pop_front().or_else(|| self.urgent.pop_front()),
            _ => self.urgent.pop_front().or_else(|| self.ordinary.pop_front()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urgent_items_overtake_and_leave_the_others_a_share() {
        let mut lanes = Lanes::default();
        "abcUVWXY".chars().for_each(|item| lanes.push(item, item.is_uppercase()));
        assert_eq!(String::from_iter(std::iter::from_fn(|| lanes.pop())), "UVWaXYbc");
    }
}
