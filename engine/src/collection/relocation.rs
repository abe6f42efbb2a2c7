//! Moves the nodes of trees out of sparse pages of the allocator, so that it can return those pages.
//!
//! Collections that have grown side by side share their pages. When some are deleted, each page keeps a few leaves, and
//! the allocator moves nothing. So the sparsest pages of each size are *vacated* into the holes of the others:
//!
//! ```text
//!   kept      ███░██░░  ██░░█░█░          ████████  ████████
//!   vacated   ░█░░█░█░  █░░░█░░█    ─▶    (returned)
//! ```
//!
//! Nobody can tell the allocator where to put a block. A copy that lands in a page to be vacated stays there as a
//! *plug* until the end, and the next copy is tried. Plugs fill only holes, so the process does not grow meanwhile.
//!
//! Nodes that a frozen view shares stay where they are. Not here: records, which the arena moves, and when to begin.

use std::cmp::Reverse;
use std::fmt::Debug;
use std::ops::Range;
use std::task::Poll;

/// One relocation vacates at most so many bytes of pages. That bounds its plugs.
const MOST_VACATED: usize = 256 << 20;
/// To copy so many bytes is about as much work as to look at a node.
const BYTES_PER_STEP: usize = 1024;

/// A page of the allocator, whose blocks have one size.
#[derive(Clone, Copy, Debug)]
pub struct AllocatorPage {
    /// The address of its first block.
    pub start: usize,
    /// The size of a block.
    pub block_bytes: usize,
    /// Its blocks.
    pub blocks: usize,
    /// Those in use.
    pub used: usize,
}

/// Where a walk through all large collections of a backend goes on.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RelocationCursor {
    pub(crate) shard: usize,
    pub(crate) place: usize,
    /// The ranks of a sorted set's second tree follow those of its first.
    pub(crate) rank: usize,
}

#[derive(Debug)]
pub struct Relocation {
    /// Sorted.
    vacated: Vec<Range<usize>>,
    /// The bytes in use there, and how many of them it has moved.
    used_bytes: usize,
    moved_bytes: usize,
    plugs: Vec<Box<dyn Debug>>,
    /// Each block of those pages takes one plug at most, unless the allocator has said something wrong.
    plugs_left: usize,
    /// What the present slice may still do.
    steps: usize,
    pub(crate) cursor: RelocationCursor,
}

impl Relocation {
    /// Chooses the pages to vacate, of those that are not full. `None` if they have fewer than `least_bytes`.
    pub fn plan(mut pages: Vec<AllocatorPage>, least_bytes: usize) -> Option<Relocation> {
        pages.sort_unstable_by_key(|page| (page.block_bytes, Reverse(page.used)));
        let mut sparse = Vec::new();
        for of_size in pages.chunk_by(|a, b| a.block_bytes == b.block_bytes) {
            let mut homeless: usize = of_size.iter().map(|page| page.used).sum();
            sparse.extend(of_size.iter().filter(|page| {
                let is_spare = homeless == 0;
                homeless = homeless.saturating_sub(page.blocks);
                is_spare
            }));
        }
        sparse.sort_unstable_by_key(|page: &&AllocatorPage| (page.used << 10) / page.blocks.max(1));
        let (mut vacated, mut vacated_bytes, mut used_bytes, mut plugs_left) = (Vec::new(), 0, 0, 0);
        for page in sparse {
            let bytes = page.blocks * page.block_bytes;
            if vacated_bytes + bytes > MOST_VACATED {
                break;
            }
            vacated.push(page.start..page.start + bytes);
            (vacated_bytes, plugs_left) = (vacated_bytes + bytes, plugs_left + page.blocks);
            used_bytes += page.used * page.block_bytes;
        }
        vacated.sort_unstable_by_key(|page| page.start);
        let (plugs, cursor) = Default::default();
        let relocation = Relocation { vacated, used_bytes, moved_bytes: 0, plugs, plugs_left, steps: 0, cursor };
        (vacated_bytes >= least_bytes.min(MOST_VACATED / 2)).then_some(relocation)
    }

    /// Whether most of what was in those pages has moved. Otherwise another relocation would gain as little.
    pub fn has_succeeded(&self) -> bool {
        self.moved_bytes > self.used_bytes / 2
    }

    pub(crate) fn begin_slice(&mut self, steps: usize) {
        self.steps = steps;
    }

    /// Takes a step of the slice. Returns false if none is left.
    pub(crate) fn step(&mut self) -> bool {
        self.steps.checked_sub(1).map(|left| self.steps = left).is_some()
    }

    fn vacates(&self, address: usize) -> bool {
        let next = self.vacated.partition_point(|page| page.end <= address);
        self.plugs_left > 0 && self.vacated.get(next).is_some_and(|page| page.start <= address)
    }

    /// A new block for the one at `old`, unless that may stay. `Pending` if the slice has ended before. `make` gives a
    /// block with its address and bytes, or `None` if the old one is shared.
    pub(super) fn new_block<T: Debug + 'static>(
        &mut self,
        old: usize,
        make: impl Fn() -> Option<(T, usize, usize)>,
    ) -> Poll<Option<T>> {
        while self.step() {
            let Some((new, address, bytes)) = self.vacates(old).then(&make).flatten() else { return Poll::Ready(None) };
            self.steps = self.steps.saturating_sub(bytes / BYTES_PER_STEP);
            if !self.vacates(address) {
                self.moved_bytes += bytes;
                return Poll::Ready(Some(new));
            }
            self.plugs.push(Box::new(new));
            self.plugs_left -= 1;
        }
        Poll::Pending
    }

    /// Frees plugs for the rest of the slice. Returns whether some are left.
    pub(crate) fn unplug(&mut self) -> bool {
        self.plugs.truncate(self.plugs.len().saturating_sub(self.steps));
        !self.plugs.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    /// Pages of ten blocks, one after the other, each with the size of its blocks and so many in use.
    fn pages(all: &[(usize, usize)]) -> Vec<AllocatorPage> {
        let page = |(at, &(block_bytes, used))| AllocatorPage { start: at * 1000, block_bytes, blocks: 10, used };
        all.iter().enumerate().map(page).collect()
    }

    #[test]
    fn the_sparsest_pages_of_each_size_are_vacated_as_far_as_the_others_have_holes() {
        let all = pages(&[(100, 5), (100, 2), (50, 1), (100, 9), (100, 4), (20, 9), (20, 2)]);
        assert_eq!(Relocation::plan(all.clone(), 2000).unwrap().vacated, [1000..2000, 4000..5000]);
        assert!(Relocation::plan(all, 2001).is_none());
    }

    #[test]
    fn copies_that_land_in_a_vacated_page_stay_there_until_the_end() {
        let mut relocation = Relocation::plan(pages(&[(100, 1), (100, 5)]), 0).unwrap();
        // Here a block is its address, and the allocator hands them out in order.
        let next = Cell::new(100);
        let mut slice = || {
            relocation.begin_slice(6);
            relocation.new_block(0, || Some((next.get(), next.replace(next.get() + 100), 100)))
        };
        assert_eq!([slice(), slice()], [Poll::Pending, Poll::Ready(Some(1000))]);
        assert_eq!((relocation.plugs.len(), relocation.has_succeeded()), (9, true));
        relocation.begin_slice(5);
        assert_eq!([relocation.unplug(), relocation.unplug()], [true, false]);
    }
}
