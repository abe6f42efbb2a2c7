//! The allocator of the process, and when it returns idle memory to the system.
//!
//! mimalloc keeps the memory that a thread has freed until that thread allocates again. A quiet core may not do so
//! for long. With large buffers that is several times what is in use, which a small control group has no room for. So
//! there each large block is a mapping of its own, and gone when it is freed.
//!
//! mimalloc also asks for huge pages. Their untouched and returned parts take about 10 MiB a core, so a process in a
//! small group, or with a small `maxmemory`, gets none. The latter also returns free pages at once: those that
//! mimalloc keeps for later would take up to 20 MiB a core.
//!
//! Each free page costs a system call, and a dropped index leaves thousands at once. So a thread of its own, the
//! *purger*, returns them. A core does so itself only for a very large block, or with a small `maxmemory`.
//!
//! The allocator moves no block. It only lists its pages with holes, and the cores move their collections out of those.

#![allow(unsafe_code)]

use std::alloc::{GlobalAlloc, Layout};
use std::cell::Cell;
use std::ffi::{c_long, c_void};
use std::ptr::null_mut;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

use gridkv_engine::collection::AllocatorPage;
use libmimalloc_sys::{mi_block_visit_fun, mi_heap_area_t, mi_heap_t, mi_option_set, mi_theap_get_default, mi_theap_t};
use mimalloc::MiMalloc;
use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};

/// A block is large from this part of the control group on, but never below [`LEAST_MAPPED`].
const PART_OF_GROUP: u64 = 512;
/// Buffers of an ordinary turn are smaller, and are used again at once.
const LEAST_MAPPED: usize = 512 << 10;
/// No system has smaller pages, so a mapping is aligned to this.
const MAPPING_ALIGN: usize = 4096;
/// The smallest control group that has room for huge pages.
const LEAST_FOR_HUGE_PAGES: u64 = 1 << 30;
/// The smallest `maxmemory` whose margin of 15 % has room for the huge pages of two cores.
const LEAST_LIMIT_FOR_HUGE_PAGES: u64 = 128 << 20;
/// One page of small blocks. By default mimalloc returns only whole huge pages, which few deletions leave empty.
const LEAST_RETURNED_KIB: c_long = 64;
/// After a multiple of this time, any thread that allocates returns all free pages. The cores ask much sooner if there
/// are many.
const PURGE_DELAY_MS: c_long = 60_000;
/// A core asks once a second at most, and free pages count against `maxmemory`. So the purger goes on for as long.
const PURGES: usize = 10;
const BETWEEN_PURGES: Duration = Duration::from_millis(100);
/// A look at the pages of a core may take so long, and so much longer for each page.
const LONGEST_LOOK: Duration = Duration::from_millis(4);
const LOOK_PER_PAGE: Duration = Duration::from_nanos(500);

/// The thread that returns free pages whenever it is unparked.
static PURGER: OnceLock<Thread> = OnceLock::new();

unsafe extern "C" {
    /// As in `mimalloc.h`. The binding has only the visit of a whole heap, which all threads share.
    fn mi_theap_visit_blocks(
        theap: *const mi_theap_t,
        visit_blocks: bool,
        visitor: Option<mi_block_visit_fun>,
        argument: *mut c_void,
    ) -> bool;
}

/// mimalloc, except for large blocks.
pub(crate) struct NodeAllocator {
    /// Blocks of this many bytes or more are mappings. It changes only while none is in use.
    large: AtomicUsize,
}

#[global_allocator]
static ALLOCATOR: NodeAllocator = NodeAllocator { large: AtomicUsize::new(usize::MAX) };

thread_local! {
    /// It has no destructor, so using it allocates nothing.
    static ALLOCATIONS: Cell<u64> = const { Cell::new(0) };
}

/// How many blocks the calling thread has asked for, or had moved.
pub(crate) fn allocations() -> u64 {
    ALLOCATIONS.get()
}

#[inline]
fn count() {
    ALLOCATIONS.set(ALLOCATIONS.get().wrapping_add(1));
}

/// Adapts the allocator to the control group of the process, if it has one. The first thing that `main` does.
pub(crate) fn start() {
    // SAFETY: it takes no pointer, and no other thread runs yet that could read the option meanwhile.
    unsafe { mi_option_set(libmimalloc_sys::mi_option_arena_purge_min_size, LEAST_RETURNED_KIB) }
    if let Some(group) = gridkv::config::SystemMemory::read().group {
        let large = usize::try_from(group / PART_OF_GROUP).unwrap_or(usize::MAX);
        // No other thread runs yet, and no large block is in use: none is freed otherwise than it was made.
        ALLOCATOR.large.store(large.max(LEAST_MAPPED), Ordering::Relaxed);
        if group < LEAST_FOR_HUGE_PAGES {
            crate::system::forbid_huge_pages();
        }
    }
}

/// Adapts the allocator to the `maxmemory` of the start, and starts the purger, before the cores exist.
pub(crate) fn fit_to(max_memory: u64) {
    let is_small = (1..LEAST_LIMIT_FOR_HUGE_PAGES).contains(&max_memory);
    if is_small {
        crate::system::forbid_huge_pages();
    }
    // SAFETY: it takes no pointer, and no core runs yet that could read the option meanwhile.
    unsafe { mi_option_set(libmimalloc_sys::mi_option_purge_delay, if is_small { 0 } else { PURGE_DELAY_MS }) }
    // If there can be no such thread, the cores do its work.
    if let Ok(purger) = thread::Builder::new().name("gridkv-purge".into()).spawn(purge_when_unparked) {
        PURGER.get_or_init(|| purger.thread().clone());
    }
}

fn purge_when_unparked() {
    loop {
        thread::park();
        for _ in 0..PURGES {
            // SAFETY: it takes no pointer, may be called at any time on any thread, and touches only free pages.
            unsafe { libmimalloc_sys::mi_arenas_purge() }
            thread::sleep(BETWEEN_PURGES);
        }
    }
}

/// Has the idle memory of the calling thread returned to the system, soon.
pub(crate) fn give_back() {
    let purger = PURGER.get();
    // SAFETY: it takes no pointer, may be called at any time on any thread, and frees nothing that is in use.
    unsafe { libmimalloc_sys::mi_collect(purger.is_none()) }
    purger.into_iter().for_each(Thread::unpark);
}

/// The pages of the calling thread that are not full; none if the look takes too long. A full page belongs to no
/// thread, and returns to the one that has filled it when that frees a block there.
///
/// mimalloc goes through all blocks that were freed since the last look, and a search frees millions in a second. A
/// look that gives up has done a part of that for the next one.
pub(crate) fn pages_with_holes() -> Vec<AllocatorPage> {
    let (mut count, mut deadline) = (0, Instant::now() + LONGEST_LOOK);
    let is_in_time = visit_pages(&mut |page| {
        (count, deadline) = (count + usize::from(page.used < page.blocks), deadline + LOOK_PER_PAGE);
        Instant::now() < deadline
    });
    if !is_in_time {
        return Vec::new();
    }
    let mut pages = Vec::with_capacity(count);
    visit_pages(&mut |page| {
        if page.used < page.blocks && pages.len() < pages.capacity() {
            pages.push(page);
        }
        true
    });
    pages
}

/// Returns false if `look` has ended the visit. That must neither allocate nor free: mimalloc is walking its pages.
fn visit_pages(mut look: &mut dyn FnMut(AllocatorPage) -> bool) -> bool {
    unsafe extern "C" fn visit(
        _: *const mi_heap_t,
        area: *const mi_heap_area_t,
        _: *mut c_void,
        _: usize,
        look: *mut c_void,
    ) -> bool {
        // SAFETY: mimalloc passes an area that is valid during this call, and the argument from below.
        let (area, look) = unsafe { (&*area, &mut *look.cast::<&mut dyn FnMut(AllocatorPage) -> bool>()) };
        let (block_bytes, used) = (area.full_block_size, area.used);
        let blocks = area.reserved / block_bytes.max(1);
        look(AllocatorPage { start: area.blocks.addr(), block_bytes, blocks, used })
    }
    // SAFETY: the heap is this thread's, both callers leave it alone meanwhile, and `look` outlives the call.
    unsafe { mi_theap_visit_blocks(mi_theap_get_default(), false, Some(visit), (&raw mut look).cast()) }
}

impl NodeAllocator {
    #[inline]
    fn is_mapped(&self, size: usize, align: usize) -> bool {
        size >= LEAST_MAPPED && size >= self.large.load(Ordering::Relaxed) && align <= MAPPING_ALIGN
    }
}

/// New memory, all zero; null if there is none.
#[cold]
fn map(size: usize) -> *mut u8 {
    // SAFETY: the system chooses the address, so nothing that exists is replaced.
    let mapped = unsafe { mmap_anonymous(null_mut(), size, ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE) };
    mapped.map_or(null_mut(), |at| at.cast())
}

// SAFETY: the layout of a block decides who makes it, and the caller passes the same layout to free it. A mapping has
// the size, and an alignment that `is_mapped` has checked.
unsafe impl GlobalAlloc for NodeAllocator {
    #[inline]
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count();
        if self.is_mapped(layout.size(), layout.align()) {
            return map(layout.size());
        }
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.alloc(layout) }
    }

    #[inline]
    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count();
        if self.is_mapped(layout.size(), layout.align()) {
            return map(layout.size());
        }
        // SAFETY: the caller's promises are passed on.
        unsafe { MiMalloc.alloc_zeroed(layout) }
    }

    #[inline]
    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if self.is_mapped(layout.size(), layout.align()) {
            // SAFETY: `map` made it with that size, and the caller uses it no more. After an error it only stays.
            let _ = unsafe { munmap(block.cast(), layout.size()) };
        } else {
            // SAFETY: mimalloc made it.
            unsafe { MiMalloc.dealloc(block, layout) }
        }
    }

    #[inline]
    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !self.is_mapped(layout.size().max(size), layout.align()) {
            count();
            // SAFETY: mimalloc made it, and the caller's promises are passed on.
            return unsafe { MiMalloc.realloc(block, layout, size) };
        }
        // SAFETY: the caller promises that the new size is valid for the alignment, and that the block has the old
        // layout. The two blocks do not overlap, and both have the bytes that are copied.
        unsafe {
            let new = self.alloc(Layout::from_size_align_unchecked(size, layout.align()));
            if !new.is_null() {
                new.copy_from_nonoverlapping(block, layout.size().min(size));
                self.dealloc(block, layout);
            }
            new
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_block_keeps_its_bytes_while_it_grows_into_a_mapping_and_shrinks_out_of_it() {
        let allocator = NodeAllocator { large: AtomicUsize::new(LEAST_MAPPED) };
        let layout = |size| Layout::from_size_align(size, 64).unwrap();
        // SAFETY: each block is used within its size, and passed on with its layout.
        unsafe {
            let (mut block, mut size) = (allocator.alloc_zeroed(layout(100)), 100);
            block.add(99).write(7);
            for next in [LEAST_MAPPED - 1, LEAST_MAPPED, 3 * LEAST_MAPPED + 1, LEAST_MAPPED + 5, 100] {
                (block, size) = (allocator.realloc(block, layout(size), next), next);
                assert_eq!((block.read(), block.add(99).read(), block.addr() % 64), (0, 7, 0));
                assert_eq!(libmimalloc_sys::mi_any_heap_contains(block.cast()), size < LEAST_MAPPED);
                block.add(size - 1).write(7);
            }
            allocator.dealloc(block, layout(size));
        }
    }
}
