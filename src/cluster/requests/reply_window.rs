//! Bounds the long replies that a core has ordered from other nodes. Pure.
//!
//! A short request waits behind all that is under way, at its sequencer and on its link. So requests with long replies
//! wait here instead, in the order of their arrival.
//!
//! Not here: the memory for those replies (`runs`, `coordinate/reply_room.rs`).

use std::collections::VecDeque;

/// Twice the window of a link. One reply of any length always fits.
pub(crate) const WINDOW_BYTES: usize = 4 << 20;

#[derive(Debug)]
pub(crate) struct ReplyWindow<T> {
    under_way: usize,
    line: VecDeque<(usize, T)>,
}

impl<T> Default for ReplyWindow<T> {
    fn default() -> ReplyWindow<T> {
        ReplyWindow { under_way: 0, line: VecDeque::new() }
    }
}

impl<T> ReplyWindow<T> {
    fn fits(&self, bytes: usize) -> bool {
        self.under_way == 0 || self.under_way + bytes <= WINDOW_BYTES
    }

    /// Counts a reply if it fits, and no other waits.
    pub(crate) fn try_enter(&mut self, bytes: usize) -> bool {
        let enters = self.line.is_empty() && self.fits(bytes);
        self.under_way += if enters { bytes } else { 0 };
        enters
    }

    /// Puts a request into the line.
    pub(crate) fn wait(&mut self, bytes: usize, request: T) {
        self.line.push_back((bytes, request));
    }

    #[inline]
    pub(crate) fn leave(&mut self, bytes: usize) {
        self.under_way -= bytes;
    }

    #[inline]
    pub(crate) fn may_admit(&self) -> bool {
        self.line.front().is_some_and(|(bytes, _)| self.fits(*bytes))
    }

    /// Counts the first request of the line if it fits now.
    pub(crate) fn admit(&mut self) -> Option<(usize, T)> {
        self.may_admit().then(|| self.line.pop_front())?.inspect(|(bytes, _)| self.under_way += bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_of_any_length_gets_its_turn_and_none_passes_it() {
        let mut window = ReplyWindow::default();
        assert!(window.try_enter(1 << 20) && !window.try_enter(60 << 20));
        window.wait(60 << 20, "long");
        assert!(!window.try_enter(1 << 20) && window.admit().is_none());
        window.wait(1 << 20, "short");
        window.leave(1 << 20);
        assert_eq!([window.admit(), window.admit()], [Some((60 << 20, "long")), None]);
        window.leave(60 << 20);
        assert_eq!(window.admit(), Some((1 << 20, "short")));
    }
}
