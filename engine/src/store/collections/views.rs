//! The memory that frozen views keep alive: what their collections have replaced, deleted or evicted since.
//!
//! | a view of | may keep | beyond that |
//! |---|---|---|
//! | the change feed | half of the room for [results](super::results) | it is freed, and its copy begins again |
//! | any other reader, such as a snapshot | a 32nd of the store's limit, with all others | it counts as used memory |
//!
//! So a reader of the feed never costs a key or a write. The others have to reach their end, unless their owner finds
//! that they are [a burden](KeptView::is_burden), and can do without them.
//!
//! Not here: how the bytes of one view are known (`collection/mark.rs`).

use std::cmp::Reverse;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use super::ResultRoom;
use crate::collection::{Collection, KeptView, TreeMark};
use crate::hash::KeyHash;
use crate::reply::LongReply;
use crate::store::Store;

/// What views may keep without being counted, as a divisor of the memory limit.
const UNCOUNTED_PART: u64 = 32;
/// Views are counted again when collections have turned over so many bytes.
const TURNOVER_BYTES: usize = 1 << 20;

/// A view, and the key whose collection may share its nodes.
#[derive(Debug)]
struct CountedView {
    hash: KeyHash,
    key: Vec<u8>,
    view: Weak<KeptView>,
}

/// The views of a store.
#[derive(Debug, Default)]
pub(super) struct KeptViews {
    /// All but those of the feed.
    counted: Vec<CountedView>,
    of_feed: ResultRoom,
    /// The turnover at the last count.
    turnover: usize,
}

impl KeptViews {
    pub(super) fn on_rename(&mut self, from: &[u8], (hash, to): (KeyHash, &[u8])) {
        for counted in self.counted.iter_mut().filter(|counted| counted.key == from) {
            (counted.hash, counted.key) = (hash, to.to_vec());
        }
    }
}

impl Store {
    /// Counts a frozen view of a key from now on. A packed one is too small for that.
    pub(in crate::store) fn keep_view(&mut self, key: &[u8], frozen: &Collection) -> Option<Arc<KeptView>> {
        Some(self.keep_mark(key, frozen.view().mark()?))
    }

    fn keep_mark(&mut self, key: &[u8], mark: TreeMark) -> Arc<KeptView> {
        let (hash, view) = (self.locate(key), Arc::new(KeptView { mark, is_burden: false.into() }));
        let counted = &mut self.collections.views.counted;
        if counted.len() == counted.capacity() {
            counted.retain(|counted| counted.view.strong_count() > 0);
        }
        counted.push(CountedView { hash, key: key.to_vec(), view: Arc::downgrade(&view) });
        view
    }

    /// Counts the view that a long reply has just taken of a key.
    pub fn keep_view_for(&mut self, reply: &mut LongReply, key: &[u8]) {
        if let Some(mark) = self.live_mark(self.locate(key), key) {
            reply.views.push(self.keep_mark(key, mark));
        }
    }

    fn live_mark(&self, hash: KeyHash, key: &[u8]) -> Option<TreeMark> {
        let tables = self.entries.in_memory().filter(|_| self.entries.owns(hash))?;
        tables.view(self.entries.shard_of(hash), tables.record(hash, key)?)?.mark()
    }

    /// The bytes that each view keeps alone. What several share counts for the newest of them.
    fn bytes_kept_by(&self, views: &[(KeyHash, &[u8], TreeMark)]) -> Vec<usize> {
        let (mut order, mut bytes) = (Vec::from_iter(0..views.len()), vec![0; views.len()]);
        order.sort_by_key(|&at| Reverse((views[at].0, views[at].2)));
        let mut newer: Option<(KeyHash, TreeMark)> = None;
        for at in order {
            let (hash, key, mark) = views[at];
            let newer = newer.replace((hash, mark)).filter(|newer| newer.0 == hash && newer.1.is_related(mark));
            bytes[at] = mark.bytes_apart_from(newer.map(|newer| newer.1).or_else(|| self.live_mark(hash, key)));
        }
        bytes
    }

    /// [`Store::count_views`], if much has changed since the last time.
    #[inline]
    pub(in crate::store) fn attend_views(&mut self) {
        let turnover = self.entries.in_memory().map_or(0, |tables| tables.large.turnover);
        if turnover.wrapping_sub(self.collections.views.turnover) >= TURNOVER_BYTES {
            self.collections.views.turnover = turnover;
            self.count_views();
        }
    }

    /// Counts what frozen views keep alive, and frees those of the feed that have no room. Call it now and then.
    pub fn count_views(&mut self) {
        self.count_kept_views();
        self.limit_views_of_feed();
    }

    pub(super) fn count_kept_views(&mut self) {
        let counted = &mut self.collections.views.counted;
        counted.retain(|counted| counted.view.strong_count() > 0);
        let views =
            Vec::from_iter(self.collections.views.counted.iter().filter_map(|it| Some((it, it.view.upgrade()?))));
        let bytes =
            self.bytes_kept_by(&Vec::from_iter(views.iter().map(|(it, view)| (it.hash, &it.key[..], view.mark))));
        let limit = self.budget.max_memory();
        let excess = bytes.iter().sum::<usize>().saturating_sub((limit / UNCOUNTED_PART) as usize);
        let excess = if limit == 0 { 0 } else { excess };
        // A value that has gone to disk is meant to leave memory. Counting its view would only send others after it.
        self.budget.set_viewed(&self.entries, if self.entries.is_tiered() { 0 } else { excess });
        let is_full = self.memory_bytes() as u64 + limit / UNCOUNTED_PART >= self.budget.pooled_limit();
        for (counted, view) in &views {
            let keeps = view.mark.bytes_apart_from(self.live_mark(counted.hash, &counted.key));
            view.is_burden.store(is_full && excess > 0 && keeps * views.len() >= excess, Relaxed);
        }
    }

    /// Frees views of the feed until the others have room, first those that were not read for longest.
    fn limit_views_of_feed(&mut self) {
        self.collections.views.of_feed = ResultRoom::default();
        while !self.collections.copied.is_empty() {
            let views = self.collections.copied.iter().enumerate().filter_map(|(at, view)| Some((at, view.mark()?)));
            let (places, views): (Vec<_>, Vec<_>) = views.unzip();
            let bytes = self.bytes_kept_by(&views);
            let Some(first) = bytes.iter().position(|bytes| *bytes > 0) else { return };
            let (sum, mut room) = (bytes.iter().sum(), self.result_room());
            if self.result_room().hold(2 * sum).is_ok() && room.hold(sum).is_ok() {
                self.collections.views.of_feed = room;
                return;
            }
            self.end_view_of_feed(places[first]);
        }
    }
}

#[cfg(test)]
mod tests;
