//! When a core moves its large collections out of sparse pages of the allocator.
//!
//! It looks only while the process has idle memory that counts against `maxmemory`, or would. A look and a walk take
//! time in proportion to the collections, so the pause after one that has gained nothing does, too.
//!
//! Not here: which pages are vacated, and how ([`Relocation`]).

use std::time::{Duration, Instant};

use gridkv_engine::collection::Relocation;

use crate::data::CoreState;

/// The shortest pause between two looks, and the bytes of collections for which it is once more as long.
const PAUSE: Duration = Duration::from_secs(1);
const BYTES_PER_PAUSE: usize = 256 << 20;
/// A walk must be able to gain so many bytes, and this part of the collections.
const LEAST_BYTES: usize = 1 << 20;
const LEAST_PART: usize = 32;

#[derive(Debug, Default)]
pub(super) struct Defragmenter {
    running: Option<Relocation>,
    rests_until: Option<Instant>,
}

impl Defragmenter {
    /// The process has too much memory besides its data.
    pub(super) fn on_overhead(&mut self, state: &CoreState) {
        let bytes = state.store.entries().all_tree_bytes();
        if bytes == 0 || self.running.is_some() || self.rests_until.is_some_and(|until| Instant::now() < until) {
            return;
        }
        let pages = (state.settings.config.pages_with_holes)();
        self.running = Relocation::plan(pages, LEAST_BYTES.max(bytes / LEAST_PART));
        self.rests_until = Some(Instant::now() + PAUSE * (1 + bytes / BYTES_PER_PAUSE) as u32);
    }

    /// Does about so many steps. Returns whether there is more to do.
    pub(super) fn step(&mut self, state: &mut CoreState, steps: usize) -> bool {
        let Some(relocation) = &mut self.running else { return false };
        if state.store.entries_mut().relocate(relocation, steps) {
            return true;
        }
        if relocation.has_succeeded() {
            (state.settings.config.give_memory_back)();
            self.rests_until = Some(Instant::now() + PAUSE);
        }
        self.running = None;
        false
    }
}
