//! What a thread has for its posts to one core: its lane, and the calls that a post must not overtake.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{Ordering, fence};

use gridkv_engine::hash::KeyHash;
use gridkv_engine::posts::BoardOpening;

/// Further calls share a mark, which stands for all keys.
const MOST_MARKS: usize = 256;

#[derive(Debug, Default)]
pub(super) struct ThreadPosts {
    pub(super) lane: Option<usize>,
    /// The last opening that it has seen. The keys that it names afterwards have the names which that opening knows.
    pub(super) opening: Option<BoardOpening>,
    /// Its latest calls that may write a key, or any keys. Each holds a clone of its mark until the core has served it.
    unserved: VecDeque<(Option<KeyHash>, Arc<()>)>,
}

impl ThreadPosts {
    /// Forgets the oldest calls, as far as they are served. Returns a mark that is free.
    fn forget_served(&mut self) -> Option<Arc<()>> {
        let served = self.unserved.iter().take_while(|(_, mark)| Arc::strong_count(mark) == 1).count();
        fence(Ordering::Acquire);
        self.unserved.drain(..served).next_back().map(|(_, mark)| mark)
    }

    /// Whether an unserved call may write this key.
    #[inline(always)]
    pub(super) fn may_overtake(&mut self, hash: KeyHash) -> bool {
        !self.unserved.is_empty() && self.has_unserved(hash)
    }

    #[inline(never)]
    fn has_unserved(&mut self, hash: KeyHash) -> bool {
        self.forget_served();
        let mut for_key = self.unserved.iter().filter(|(key, _)| key.is_none_or(|key| key == hash));
        let is_unserved = for_key.any(|(_, mark)| Arc::strong_count(mark) > 1);
        fence(Ordering::Acquire);
        is_unserved
    }

    pub(super) fn mark(&mut self, hash: Option<KeyHash>) -> Arc<()> {
        let free = self.forget_served();
        if let Some((key, mark)) = self.unserved.get_mut(MOST_MARKS - 1) {
            *key = None;
            return mark.clone();
        }
        let mark = free.unwrap_or_default();
        self.unserved.push_back((hash, mark.clone()));
        mark
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_keys_of_unserved_calls_wait_until_there_are_too_many() {
        let (mut posts, other) = (ThreadPosts::default(), KeyHash(u64::MAX));
        let mut marks = Vec::from_iter((0..MOST_MARKS as u64).map(|key| Some(posts.mark(Some(KeyHash(key))))));
        marks[5] = None;
        assert_eq!([0, 5, 6, other.0].map(|key| posts.may_overtake(KeyHash(key))), [true, false, true, false]);
        let further = posts.mark(Some(other));
        marks.clear();
        assert!(posts.may_overtake(other) && posts.unserved.len() == 1);
        drop(further);
        assert!(!posts.may_overtake(other) && posts.unserved.is_empty());
    }
}
