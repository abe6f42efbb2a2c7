//! Decides when a running script gets a full collection.
//!
//! Luau's collector works in small steps, knows no limit, and does not run when an allocation fails. A few large
//! strings outrun it. So a full collection is due whenever the heap has taken a quarter of the room that was left.

use std::cell::Cell;

pub(crate) struct CollectionPace {
    memory_bytes: usize,
    due_at_bytes: Cell<usize>,
}

impl CollectionPace {
    pub(crate) fn new(memory_bytes: usize) -> Self {
        Self { memory_bytes, due_at_bytes: Cell::new(memory_bytes / 4) }
    }

    #[inline]
    pub(crate) fn is_due(&self, heap_bytes: usize) -> bool {
        heap_bytes > self.due_at_bytes.get()
    }

    pub(crate) fn on_collected(&self, heap_bytes: usize) {
        self.due_at_bytes.set(self.due_after(heap_bytes));
    }

    /// A step of Luau's own may have freed values that were alive at the last full collection.
    pub(crate) fn on_step(&self, heap_bytes: usize) {
        self.due_at_bytes.set(self.due_at_bytes.get().min(self.due_after(heap_bytes)));
    }

    /// The least distance lets a script with a nearly full heap fail, instead of collecting all the time.
    fn due_after(&self, heap_bytes: usize) -> usize {
        heap_bytes + (self.memory_bytes.saturating_sub(heap_bytes) / 4).max(self.memory_bytes / 16)
    }
}
