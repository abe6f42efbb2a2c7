//! Memory for the records of one core, and for the buckets of its tables.
//!
//! A general allocator cannot move a block. After most values are replaced by values of another size, a few old
//! blocks keep all of their pages in use. Here every block holds one record, and one slot of a table owns it, so
//! it can be moved.
//!
//! ```text
//!   region: 32 MiB of addresses, aligned to their number
//!   +------+--------+--------+--------+-----------------+----
//!   | head | slab 1 | slab 2 | slab 3 | a run of 2 slabs| ...              a slab: 64 KiB
//!   +------+--------+--------+--------+-----------------+----
//!      │     [r|r|·|r|·|r| untouched ]  [ one large record | untouched ]
//!      └ state of each slab             r: record   ·: free block, which names the next one
//! ```
//!
//! - A record of up to 8 KiB gets a **block**. All blocks of a slab have the same **class**: 64 classes in steps
//!   of 8 bytes, then 16 for each doubling. A larger record gets a **run** of slabs, in one of four lengths for each
//!   doubling. So a record that grows moves only a few times until its size has doubled ([`extend`]).
//! - Pages have the size that the system names. The system gives a page when it is first written to. These pages are
//!   **held**. Empty slabs and runs go back to the system at once, except for a few runs.
//! - The pages of a run can be [touched](Arena::touch) in slices before its record comes. They count as used only then.
//! - Each class may keep idle a ninth of what it holds, plus [`CLASS_SLACK`]. Above that, [`Arena::next_to_move`]
//!   names the records of the sparsest slabs, one by one. Their owner moves them, and the slab is freed.
//!
//! Invariants: a block is free or owned by one [`crate::record::Record`]. If an arena is dropped while records are
//! left, their memory stays valid. An arena and its records stay on one thread.
//!
//! Buckets have an arena of their own, which treats a run of buckets like a record.

use std::mem::offset_of;
use std::ptr::{NonNull, null_mut};

use crate::buffer::{self, SLICE};
use crate::system::{self, advise_huge};

/// Bytes of a slab.
const SLAB: usize = 64 << 10;
/// Slabs of a region, its head included.
const SLABS: usize = if cfg!(miri) { 64 } else { 512 };
/// Bytes of a region.
const REGION: usize = SLAB * SLABS;
/// The largest huge page that is used. A larger one would hold too much memory that no record has touched.
const MOST_HUGE: usize = 2 << 20;
/// The first region changes to huge pages when it reaches this slab, if the system has them. So a small store stays
/// small.
const HUGE_FROM: usize = MOST_HUGE / SLAB * 3 / 4;
/// A record of so many bytes is *long*.
const LONG: usize = 256 << 10;
/// The largest block.
const BLOCK: usize = SLAB / 8;
/// Classes of blocks; the first two would be smaller than a record's header.
const CLASSES: usize = 129;
/// The class of a slab that begins a run.
const RUN: u8 = u8::MAX;
/// No free block.
const NONE: u32 = u32::MAX;
/// Marks a free block at offset [`LENGTH`], where a record has the length of its value and two flags. No record
/// has it.
const FREE: u32 = u32::MAX;
const LENGTH: usize = 8;

/// Bytes of each class that may lie idle, besides a ninth; see [`class_slack`].
const CLASS_SLACK: usize = 16 << 10;
/// Number of slabs searched for the sparsest one, and the limit of the search if these are all dense.
const FEW_LOOKED: usize = 16;
const MOST_LOOKED: usize = 1024;
/// Bytes of runs that are kept for the next large record.
const SPARE: usize = 1 << 20;
/// Held bytes that do not count as used: idle memory of the classes, spare runs, and the head of a region.
const UNCOUNTED: usize = 4 << 20;
const _: () = assert!(CLASSES * CLASS_SLACK + SPARE + size_of::<Region>() < UNCOUNTED);
/// The same for an arena of buckets, which has only runs, of five sizes.
const UNCOUNTED_BUCKETS: usize = 256 << 10;
const _: () = assert!(5 * CLASS_SLACK + size_of::<Region>() < UNCOUNTED_BUCKETS);

/// Bytes of a page of the system, and of a slab at most.
#[inline]
fn page() -> usize {
    system::page_size().min(SLAB)
}

/// Bytes of a class that may lie idle. The end of its last page always does: moving records would never free it.
fn class_slack() -> usize {
    CLASS_SLACK.max(page())
}

fn has_huge_pages() -> bool {
    system::huge_page_size().is_some_and(|huge| huge <= MOST_HUGE)
}

/// Bytes that a record of `size` bytes takes.
#[inline]
pub(crate) fn block_size(size: usize) -> usize {
    match size {
        0..=512 => size.next_multiple_of(8),
        513..=BLOCK => size.next_multiple_of(1 << ((size - 1).ilog2() - 4)),
        _ => size.next_multiple_of(page()),
    }
}

/// The class for blocks of `size` bytes.
#[inline]
fn class_of(size: usize) -> usize {
    if size <= 512 {
        return size.div_ceil(8);
    }
    let last = size - 1;
    let doubling = last.ilog2() as usize;
    // Sixteen classes from one power of two to the next: five leading bits name them.
    65 + (doubling - 9) * 16 + ((last >> (doubling - 4)) & 15)
}

/// Bytes of the blocks of a class.
fn size_of_class(class: usize) -> usize {
    match class {
        0..=64 => class * 8,
        _ => (17 + (class - 65) % 16) << (5 + (class - 65) / 16),
    }
}

/// The slabs of a run for `size` bytes. Addresses cost nothing until they are written to.
fn slabs_of_run(size: usize) -> usize {
    let slabs = size.div_ceil(SLAB);
    slabs.next_multiple_of(slabs.next_power_of_two().div_ceil(8))
}

/// State of a slab. All zero: the slab is vacant and holds no pages.
#[repr(C)]
struct Slab {
    /// Neighbours in the ring of slabs of this class that have room; null if the slab is in no ring.
    next: *mut Slab,
    before: *mut Slab,
    /// Offset of the first free block.
    free: u32,
    /// Bytes from the start that have been used as blocks. For a run: its length.
    made: u32,
    /// Pages held.
    pages: u32,
    /// Records.
    used: u16,
    class: u8,
}

const _: () = assert!(size_of::<Slab>() == 32);

/// The head of a region.
#[repr(C)]
struct Region {
    /// The first one stands for this head.
    slabs: [Slab; SLABS],
    arena: *mut ArenaState,
    /// Length in bytes: more than [`REGION`] if the region was made for one larger record.
    len: usize,
    /// One bit per vacant slab.
    vacant: [u64; SLABS.div_ceil(64)],
    /// Index in the list of regions.
    place: usize,
    /// Whether huge pages were requested. They make reads faster, but they also fill pages that nobody has
    /// touched: the ends of runs, so regions of runs get none, and slabs that were given back, so a region gets no
    /// more after that.
    is_huge: bool,
    /// Whether pages have been given back.
    shrunk: bool,
}

const _: () = assert!(offset_of!(Region, slabs) == 0 && size_of::<Region>() <= SLAB);

/// An entry of the list of regions.
#[derive(Debug)]
struct ListedRegion {
    region: NonNull<Region>,
    /// Upper limit for the longest row of vacant slabs.
    room: usize,
    /// Whether the region holds runs; otherwise it holds slabs of blocks.
    has_runs: bool,
}

/// A run that waits for a record of about `size` bytes, and how many of them have their pages.
#[derive(Debug)]
struct TouchedRun {
    slab: *mut Slab,
    size: usize,
    touched: usize,
}

#[derive(Debug)]
pub(crate) struct Arena(NonNull<ArenaState>);

#[derive(Debug)]
struct ArenaState {
    /// For each class, the ring of slabs that have room. New blocks come from the first one.
    open: [*mut Slab; CLASSES],
    /// For each class, its records and the pages it holds.
    used: [usize; CLASSES],
    pages: [usize; CLASSES],
    regions: Vec<ListedRegion>,
    /// No region before this index has a vacant slab.
    first: usize,
    /// Unused runs, the newest last, and their pages.
    spare: Vec<*mut Slab>,
    spare_pages: usize,
    /// Their bytes are among the `uncounted`.
    touched: Vec<TouchedRun>,
    /// Bytes of all records, rounded up to blocks and pages.
    live: usize,
    /// Records of all sizes.
    records: usize,
    /// Bytes of the newest one.
    last_size: usize,
    /// About the bytes of the longest one so far.
    longest: usize,
    /// Pages held.
    held: usize,
    /// Bytes held, minus the idle memory that is tolerated.
    counted: usize,
    /// Bytes that do not count.
    uncounted: usize,
    /// Bytes of a page: a power of two.
    page: usize,
    has_huge_pages: bool,
    /// The addresses within the newest run for which huge pages are requested, and their length. There is one such
    /// range at most, because each splits a mapping, and a process may have only so many.
    huge_range: Option<(*mut u8, usize)>,
    /// Runs in use that have room for a long record, and for one of [`buffer::LONG`] bytes.
    long_runs: usize,
    sliced_runs: usize,
    /// The slab that is being emptied, how far it has been scanned, and the class where the next search begins.
    leaving: *mut Slab,
    looked: u32,
    class: usize,
}

impl Arena {
    /// An empty arena for records.
    pub(crate) fn new() -> Arena {
        Arena::with(UNCOUNTED + CLASSES * (class_slack() - CLASS_SLACK))
    }

    /// An empty arena for the buckets of tables.
    pub(crate) fn for_buckets() -> Arena {
        Arena::with(UNCOUNTED_BUCKETS + 5 * (class_slack() - CLASS_SLACK))
    }

    fn with(uncounted: usize) -> Arena {
        let inner = ArenaState {
            open: [null_mut(); CLASSES],
            used: [0; CLASSES],
            pages: [0; CLASSES],
            regions: Vec::new(),
            first: 0,
            spare: Vec::new(),
            spare_pages: 0,
            touched: Vec::new(),
            live: 0,
            records: 0,
            last_size: 0,
            longest: 0,
            held: 0,
            counted: 0,
            uncounted,
            page: page(),
            has_huge_pages: has_huge_pages(),
            huge_range: None,
            long_runs: 0,
            sliced_runs: 0,
            leaving: null_mut(),
            looked: 0,
            class: 0,
        };
        Arena(NonNull::from(Box::leak(Box::new(inner))))
    }

    /// Allocates `size` bytes for a record, aligned to 8. The owner frees them with [`release`].
    #[inline]
    pub(crate) fn take(&self, size: usize) -> NonNull<u8> {
        // SAFETY: `new` leaked it, `drop` alone frees it, and no other reference to it is alive: all are made for one
        // call, on one thread.
        let inner = unsafe { &mut *self.0.as_ptr() };
        (inner.records, inner.last_size) = (inner.records + 1, size);
        inner.live += block_size(size);
        if size <= BLOCK { inner.block(class_of(size), self.0) } else { inner.run(size, self.0) }
    }

    /// Bytes of the newest record: a guess for the others.
    #[inline]
    pub(crate) fn last_size(&self) -> usize {
        self.state().last_size
    }

    #[inline]
    fn state(&self) -> &ArenaState {
        // SAFETY: as in `take`; callers read a field at once.
        unsafe { self.0.as_ref() }
    }

    /// Whether any record has about [`LONG`] bytes or more.
    #[inline]
    pub(crate) fn has_long_records(&self) -> bool {
        self.state().long_runs > 0
    }

    /// No record has many more bytes.
    #[inline]
    pub(crate) fn longest_record(&self) -> usize {
        if self.has_long_records() { self.state().longest } else { self.state().longest.min(LONG) }
    }

    /// Whether any record has about [`buffer::LONG`] bytes or more.
    #[inline]
    pub(crate) fn has_sliced_records(&self) -> bool {
        self.state().sliced_runs > 0
    }

    /// Bytes used by records: their blocks and pages, plus the idle memory that exceeds the tolerated amount.
    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        let inner = self.state();
        inner.live.max(inner.counted)
    }

    /// The idle part of [`Arena::memory_bytes`].
    #[inline]
    pub(crate) fn idle_bytes(&self) -> usize {
        let inner = self.state();
        inner.counted.saturating_sub(inner.live)
    }

    /// Bytes of memory that the system has given for records.
    pub(crate) fn held_bytes(&self) -> usize {
        self.state().held
    }

    /// The next record to move so that its slab becomes empty: its block and size. `None` if no class has too much
    /// idle memory. The caller allocates new memory, moves the record, and releases this block.
    pub(crate) fn next_to_move(&self) -> Option<(NonNull<u8>, usize)> {
        self.change(ArenaState::next_to_move)
    }

    /// Has the system give a slice of the pages for a coming record of about `size` bytes. Returns true if it has all.
    pub(crate) fn touch(&self, size: usize) -> bool {
        self.change(|inner| inner.touch(size, self.0))
    }

    /// Gives those pages back, unless a record has taken them.
    pub(crate) fn forget_touched(&self, size: usize) {
        self.change(|inner| inner.take_touched(size).into_iter().for_each(|slab| inner.end_run(slab)));
    }

    #[cfg(test)]
    pub(crate) fn has_touched(&self) -> bool {
        !self.state().touched.is_empty()
    }

    fn change<T>(&self, change: impl FnOnce(&mut ArenaState) -> T) -> T {
        // SAFETY: as in `take`; `change` is of this file, and reaches the arena in no other way.
        change(unsafe { &mut *self.0.as_ptr() })
    }
}

impl Drop for Arena {
    fn drop(&mut self) {
        // SAFETY: as in `take`.
        let inner = unsafe { self.0.as_mut() };
        if inner.records > 0 {
            // Somebody still has the records and will release them. Their memory is never freed.
            return;
        }
        while let Some(place) = inner.regions.pop() {
            // SAFETY: `map` made it with that length, and no record is left in it.
            unsafe { unmap(place.region, (*place.region.as_ptr()).len) };
        }
        // SAFETY: leaked by `new`; the regions, which have the only other pointers to it, are gone.
        drop(unsafe { Box::from_raw(self.0.as_ptr()) });
    }
}

/// Lets a record of `size` bytes grow to `grown` bytes where it is, if there is room. It then counts as given for that
/// size.
///
/// # Safety
/// [`Arena::take`] gave it for that size, on this thread, and the caller owns it. `grown` is not less than `size`.
pub(crate) unsafe fn extend(at: NonNull<u8>, size: usize, grown: usize) -> bool {
    if size <= BLOCK {
        return block_size(size) == block_size(grown);
    }
    let region = at.as_ptr().map_addr(|addr| addr & !(REGION - 1)).cast::<Region>();
    // SAFETY: as in `release`. A record of that size has a run, whose length is `made`.
    unsafe {
        let slab = &raw mut (*region).slabs[(at.as_ptr().addr() - region.addr()) / SLAB];
        if grown > (*slab).made as usize {
            return false;
        }
        let inner = &mut *(*region).arena;
        let more = grown.div_ceil(inner.page).saturating_sub((*slab).pages as usize);
        (*slab).pages += more as u32;
        inner.live += block_size(grown) - block_size(size);
        inner.hold(inner.held + more * inner.page);
    }
    true
}

/// Frees the memory of a record of `size` bytes.
///
/// # Safety
/// [`Arena::take`] gave it for that size, on this thread, and nobody uses it any more.
#[inline]
pub(crate) unsafe fn release(at: NonNull<u8>, size: usize) {
    let region = at.as_ptr().map_addr(|addr| addr & !(REGION - 1)).cast::<Region>();
    let offset = at.as_ptr().addr() - region.addr();
    // SAFETY: memory comes from a region, whose head lies at the multiple of `REGION` before it and names its arena;
    // that lives as long as there are records. The slab's index is below `SLABS` as `offset` is below `REGION`.
    unsafe {
        let slab = &raw mut (*region).slabs[offset / SLAB];
        let inner = &mut *(*region).arena;
        inner.records -= 1;
        inner.live -= block_size(size);
        if (*slab).class == RUN {
            inner.end_run(slab);
        } else {
            at.cast::<u32>().write((*slab).free);
            at.add(LENGTH).cast::<u32>().write(FREE);
            let was_full = (*slab).next.is_null() && slab != inner.leaving;
            (*slab).free = (offset % SLAB) as u32;
            (*slab).used -= 1;
            inner.used[usize::from((*slab).class)] -= 1;
            if was_full || (*slab).used == 0 {
                inner.has_room(slab);
            }
        }
    }
}

/// The head of the region that a slab is in.
fn region_of(slab: *mut Slab) -> *mut Region {
    slab.map_addr(|addr| addr & !(REGION - 1)).cast()
}

/// The start of a slab's memory.
#[inline]
fn memory_of(slab: *mut Slab) -> *mut u8 {
    let region = region_of(slab).cast::<u8>();
    region.wrapping_add((slab.addr() - region.addr()) / size_of::<Slab>() * SLAB)
}

// Below, slabs are pointers into the head of a mapped region. They are derived from the pointer to the region, so
// that they may reach its other parts. They are valid while the region is mapped, which is until all its slabs are
// vacant. A vacant slab is in no ring, holds no record, and is neither spare nor leaving.
impl ArenaState {
    /// Allocates a block of a class.
    #[inline]
    fn block(&mut self, class: usize, arena: NonNull<ArenaState>) -> NonNull<u8> {
        let mut slab = self.open[class];
        if slab.is_null() {
            slab = self.open_slab(class, arena);
        }
        self.used[class] += 1;
        // SAFETY: the slab is mapped (see above). What `free` names is a free block inside of it; otherwise there is
        // room behind `made`, or the slab would not be in the ring.
        unsafe {
            (*slab).used += 1;
            let at = if (*slab).free == NONE {
                self.new_block(slab, size_of_class(class))
            } else {
                let at = memory_of(slab).add((*slab).free as usize);
                (*slab).free = at.cast::<u32>().read();
                at
            };
            if (*slab).free == NONE && (*slab).made as usize + size_of_class(class) > SLAB {
                self.unlist(slab);
            }
            NonNull::new_unchecked(at)
        }
    }

    /// Adds a block after the existing ones of a slab, which must have room.
    fn new_block(&mut self, slab: *mut Slab, size: usize) -> *mut u8 {
        // SAFETY: the slab is mapped.
        unsafe {
            let at = memory_of(slab).add((*slab).made as usize);
            (*slab).made += size as u32;
            let pages = ((*slab).made + self.page as u32 - 1) >> self.page.trailing_zeros();
            let more = (pages - (*slab).pages) as usize;
            (*slab).pages = pages;
            self.pages[usize::from((*slab).class)] += more;
            self.hold(self.held + more * self.page);
            at
        }
    }

    /// Opens an empty slab for a class. It becomes the only one in its ring.
    #[cold]
    fn open_slab(&mut self, class: usize, arena: NonNull<ArenaState>) -> *mut Slab {
        let slab = self.vacant(1, false, arena);
        self.longest = self.longest.max(self.last_size.min(BLOCK));
        // SAFETY: the slab is mapped, and vacant until now.
        unsafe {
            slab.write(Slab { next: slab, before: slab, free: NONE, made: 0, pages: 0, used: 0, class: class as u8 })
        };
        self.open[class] = slab;
        slab
    }

    /// Called when a slab has a free block again, or is empty.
    #[cold]
    fn has_room(&mut self, slab: *mut Slab) {
        // SAFETY: the slab is mapped.
        unsafe {
            let class = usize::from((*slab).class);
            if (*slab).used == 0 {
                let only = self.open[class].is_null() || (self.open[class] == slab && (*slab).next == slab);
                if only && (*slab).pages as usize * self.page <= class_slack() && slab != self.leaving {
                    // Kept, so that one entry that comes and goes does not call the system each time.
                    if (*slab).next.is_null() {
                        self.list(slab, class);
                    }
                    return;
                }
                if slab == self.leaving {
                    self.leaving = null_mut();
                }
                if !(*slab).next.is_null() {
                    self.unlist(slab);
                }
                self.pages[class] -= (*slab).pages as usize;
                self.vacate(slab, 1);
            } else {
                self.list(slab, class);
            }
        }
    }

    /// Puts a slab at the end of its ring.
    fn list(&mut self, slab: *mut Slab, class: usize) {
        let first = self.open[class];
        // SAFETY: both are mapped, and the first one is in a ring.
        unsafe {
            if first.is_null() {
                ((*slab).next, (*slab).before) = (slab, slab);
                self.open[class] = slab;
            } else {
                let last = (*first).before;
                ((*slab).next, (*slab).before) = (first, last);
                ((*last).next, (*first).before) = (slab, slab);
            }
        }
    }

    /// Takes a slab out of its ring.
    fn unlist(&mut self, slab: *mut Slab) {
        // SAFETY: the slab is in a ring, whose slabs are mapped.
        unsafe {
            let (next, before, class) = ((*slab).next, (*slab).before, usize::from((*slab).class));
            ((*next).before, (*before).next) = (before, next);
            if self.open[class] == slab {
                self.open[class] = if next == slab { null_mut() } else { next };
            }
            ((*slab).next, (*slab).before) = (null_mut(), null_mut());
        }
    }

    /// Allocates a run for a record that is too large for a block.
    #[cold]
    fn run(&mut self, size: usize, arena: NonNull<ArenaState>) -> NonNull<u8> {
        NonNull::new(memory_of(self.run_at(size, arena))).expect("a region is mapped")
    }

    fn run_at(&mut self, size: usize, arena: NonNull<ArenaState>) -> *mut Slab {
        let (slabs, pages) = (slabs_of_run(size), size.div_ceil(self.page));
        self.longest = self.longest.max(size);
        // SAFETY: spare runs are mapped; `vacant` gives as many slabs as asked for.
        unsafe {
            let same = self.spare.iter().rposition(|&spare| (*spare).made as usize == slabs * SLAB);
            let touched = self.take_touched(size);
            let slab = if let Some(slab) = touched {
                slab
            } else if let Some(at) = same {
                let slab = self.spare.remove(at);
                self.spare_pages -= (*slab).pages as usize;
                slab
            } else {
                let slab = self.vacant(slabs, true, arena);
                (*slab).class = RUN;
                (*slab).made = (slabs * SLAB) as u32;
                slab
            };
            let more = pages.saturating_sub((*slab).pages as usize);
            (*slab).pages += more as u32;
            self.hold(self.held + more * self.page);
            self.long_runs += usize::from(touched.is_none() && slabs * SLAB >= LONG);
            self.sliced_runs += usize::from(touched.is_none() && slabs * SLAB >= buffer::LONG);
            self.request_huge_pages(memory_of(slab), size);
            slab
        }
    }

    /// See [`Arena::touch`]. The record is a long one.
    fn touch(&mut self, size: usize, arena: NonNull<ArenaState>) -> bool {
        let at = self.find_touched(size).unwrap_or_else(|| {
            let slab = self.run_at(size, arena);
            self.uncounted += size;
            self.hold(self.held);
            self.touched.push(TouchedRun { slab, size, touched: 0 });
            self.touched.len() - 1
        });
        let TouchedRun { slab, size, touched } = self.touched[at];
        if touched < size {
            // Another run may have ended the request.
            self.request_huge_pages(memory_of(slab), size);
            system::populate(memory_of(slab).wrapping_add(touched), SLICE.min(size - touched));
            self.touched[at].touched += SLICE;
        }
        touched >= size
    }

    /// Whoever foresees a record may not know its key and its expiry.
    fn find_touched(&self, size: usize) -> Option<usize> {
        self.touched.iter().position(|run| run.size.abs_diff(size) <= SLAB && slabs_of_run(run.size) * SLAB >= size)
    }

    fn take_touched(&mut self, size: usize) -> Option<*mut Slab> {
        let run = self.touched.swap_remove(self.find_touched(size)?);
        self.uncounted -= run.size;
        self.hold(self.held);
        Some(run.slab)
    }

    /// Requests the huge pages that a new record fills wholly. With small ones, their faults take five times as long as
    /// the copy of its value.
    fn request_huge_pages(&mut self, record: *mut u8, size: usize) {
        let (start, end) = (record.addr().next_multiple_of(MOST_HUGE), (record.addr() + size) / MOST_HUGE * MOST_HUGE);
        if start < end && self.has_huge_pages {
            self.end_huge_range();
            advise_huge(record.with_addr(start), end - start, true);
            self.huge_range = Some((record.with_addr(start), end - start));
        }
    }

    /// The record keeps the pages that it has got.
    fn end_huge_range(&mut self) {
        self.huge_range.take().into_iter().for_each(|(at, len)| advise_huge(at, len, false));
    }

    /// Frees the run of a record. A few runs are kept with their pages.
    #[cold]
    fn end_run(&mut self, slab: *mut Slab) {
        self.end_huge_range();
        self.spare.push(slab);
        // SAFETY: spare runs are mapped.
        unsafe {
            self.long_runs -= usize::from((*slab).made as usize >= LONG);
            self.sliced_runs -= usize::from((*slab).made as usize >= buffer::LONG);
            self.spare_pages += (*slab).pages as usize;
            while self.spare_pages * self.page > SPARE {
                // If this run would push out all others, it is freed instead.
                let is_large = (*slab).pages as usize * self.page > SPARE / 4;
                let at = if is_large && self.spare.last() == Some(&slab) { self.spare.len() - 1 } else { 0 };
                let old = self.spare.remove(at);
                self.spare_pages -= (*old).pages as usize;
                self.vacate(old, (*old).made as usize / SLAB);
            }
        }
    }

    /// Takes this many vacant slabs in a row, for a run or for blocks. The caller sets their state.
    fn vacant(&mut self, slabs: usize, is_run: bool, arena: NonNull<ArenaState>) -> *mut Slab {
        while self.regions.get(self.first).is_some_and(|place| place.room == 0) {
            self.first += 1;
        }
        let fits = |place: &&mut ListedRegion| place.room >= slabs && place.has_runs == is_run;
        for place in self.regions.iter_mut().skip(self.first).filter(fits) {
            let region = place.region.as_ptr();
            // SAFETY: the regions of the list are mapped.
            unsafe {
                if let Some(at) = row(&(*region).vacant, slabs) {
                    (at..at + slabs).for_each(|at| (*region).vacant[at / 64] &= !(1 << (at % 64)));
                    if self.has_huge_pages && !is_run && at >= HUGE_FROM && !(*region).is_huge {
                        // All slabs before this one are in use, whatever was given back earlier.
                        ((*region).is_huge, (*region).shrunk) = (true, false);
                        advise_huge(region.cast(), REGION, true);
                        system::collapse(region.cast(), MOST_HUGE);
                    }
                    return &raw mut (*region).slabs[at];
                }
            }
            place.room = slabs - 1;
        }
        // A record that is larger than a region gets its own region.
        let len = REGION.max((slabs + 1) * SLAB);
        let region = map(len);
        if is_run || !self.has_huge_pages {
            // This matters on systems that use huge pages by default.
            advise_huge(region.as_ptr().cast(), len, false);
        }
        // A store that has filled a region with blocks is not small.
        let is_huge = self.has_huge_pages && !is_run && self.regions.iter().any(|place| !place.has_runs);
        if is_huge {
            advise_huge(region.as_ptr().cast(), len, true);
        }
        // SAFETY: `map` gives zeroed memory of that length, aligned to its number, that nobody else has.
        unsafe {
            let head = region.as_ptr();
            ((*head).arena, (*head).len, (*head).place) = (arena.as_ptr(), len, self.regions.len());
            (*head).is_huge = is_huge;
            // The slab of the head and the slabs that are taken now are not vacant.
            (slabs + 1..SLABS).for_each(|at| (*head).vacant[at / 64] |= 1 << (at % 64));
            self.regions.push(ListedRegion { region, room: SLABS.saturating_sub(slabs + 1), has_runs: is_run });
            self.hold(self.held + size_of::<Region>());
            &raw mut (*head).slabs[1]
        }
    }

    /// Gives slabs back to the system, and their region too if it is empty then.
    fn vacate(&mut self, slab: *mut Slab, slabs: usize) {
        let region = region_of(slab);
        // SAFETY: the slabs are mapped, follow each other in one region, and nobody uses their memory any more.
        unsafe {
            let held = (*slab).pages as usize * self.page;
            self.hold(self.held - held);
            let (at, place) = ((slab.addr() - region.addr()) / size_of::<Slab>(), (*region).place);
            if (*region).len == REGION {
                (at..at + slabs).for_each(|at| (*region).vacant[at / 64] |= 1 << (at % 64));
            }
            let vacant: u32 = (*region).vacant.iter().map(|word| word.count_ones()).sum();
            if (*region).len > REGION || (vacant as usize == SLABS - 1 && self.regions.len() > 1) {
                self.hold(self.held - size_of::<Region>());
                self.regions.swap_remove(place);
                if let Some(moved) = self.regions.get(place) {
                    (*moved.region.as_ptr()).place = place;
                }
                self.first = self.first.min(place);
                unmap(NonNull::new_unchecked(region), (*region).len);
                return;
            }
            if (*region).is_huge {
                if !(*region).shrunk {
                    advise_huge(region.cast(), REGION, false);
                }
                system::split_huge(memory_of(slab));
            }
            give_back(memory_of(slab), held);
            (*region).shrunk = true;
            slab.write(Slab { next: null_mut(), before: null_mut(), free: 0, made: 0, pages: 0, used: 0, class: 0 });
            self.regions[place].room = vacant as usize;
            self.first = self.first.min(place);
        }
    }

    /// Records a change of the bytes held.
    fn hold(&mut self, bytes: usize) {
        self.held = bytes;
        let counts = bytes.saturating_sub(self.uncounted);
        self.counted = counts - counts / 9;
    }

    fn next_to_move(&mut self) -> Option<(NonNull<u8>, usize)> {
        if self.leaving.is_null() && !self.choose() {
            return None;
        }
        let slab = self.leaving;
        // SAFETY: the slab is mapped, and in its first `made` bytes is one block after the other, free or a record:
        // both have the word at `LENGTH`.
        unsafe {
            let size = size_of_class(usize::from((*slab).class));
            while self.looked < (*slab).made {
                let at = memory_of(slab).add(self.looked as usize);
                self.looked += size as u32;
                if at.add(LENGTH).cast::<u32>().read() != FREE {
                    return Some((NonNull::new_unchecked(at), size));
                }
            }
            // If all its records had moved, the slab would be gone by now: some did not move.
            self.leaving = null_mut();
            self.list(slab, usize::from((*slab).class));
        }
        None
    }

    /// Finds a slab to empty, in a class that has too much idle memory. Returns whether there is one.
    fn choose(&mut self) -> bool {
        for _ in 0..CLASSES {
            self.class = (self.class + 1) % CLASSES;
            let (class, size) = (self.class, size_of_class(self.class));
            let live = self.used[class] * size;
            if self.pages[class] * self.page <= live + live / 8 + class_slack() {
                continue;
            }
            // Search from the end of the ring, where slabs are added that were full. Take the sparsest of a few,
            // and look at more if these are all dense.
            let (mut slab, mut sparsest, mut most) = (self.open[class], null_mut(), 0);
            for looked in 0..MOST_LOOKED {
                if slab.is_null() || (looked >= FEW_LOOKED && most > 0) {
                    break;
                }
                // SAFETY: slabs in a ring are mapped.
                unsafe {
                    slab = (*slab).before;
                    let held = (*slab).pages as usize * self.page;
                    let idle = held - usize::from((*slab).used) * size;
                    if idle > held / 12 && idle > most {
                        (sparsest, most) = (slab, idle);
                    }
                }
                if slab == self.open[class] {
                    break;
                }
            }
            if !sparsest.is_null() {
                // New blocks use the searched slabs first; the next search reaches them last.
                self.open[class] = slab;
                self.unlist(sparsest);
                (self.leaving, self.looked) = (sparsest, 0);
                return true;
            }
        }
        false
    }
}

/// Finds the start of a row of `len` set bits.
fn row(bits: &[u64], len: usize) -> Option<usize> {
    if len == 1 {
        let word = bits.iter().position(|word| *word != 0)?;
        return Some(word * 64 + bits[word].trailing_zeros() as usize);
    }
    let mut found = 0;
    for at in 0..bits.len() * 64 {
        found = if bits[at / 64] >> (at % 64) & 1 == 1 { found + 1 } else { 0 };
        if found == len {
            return Some(at + 1 - len);
        }
    }
    None
}

/// Zeroed addresses for a region, aligned to [`REGION`].
#[cfg(not(miri))]
fn map(len: usize) -> NonNull<Region> {
    use rustix::mm::{MapFlags, ProtFlags, mmap_anonymous, munmap};
    let (protection, flags) = (ProtFlags::READ | ProtFlags::WRITE, MapFlags::PRIVATE | MapFlags::NORESERVE);
    // SAFETY: new addresses, that nobody else has; what lies outside of the aligned part is given back.
    unsafe {
        let Ok(start) = mmap_anonymous(null_mut(), len + REGION, protection, flags) else { out_of_memory(len) };
        let before = start.addr().next_multiple_of(REGION) - start.addr();
        let region = start.wrapping_byte_add(before);
        for (at, len) in [(start, before), (region.wrapping_byte_add(len), REGION - before)] {
            if len > 0 {
                // If this fails, only addresses without memory are lost.
                let _ = munmap(at, len);
            }
        }
        NonNull::new_unchecked(region.cast())
    }
}

#[cfg(not(miri))]
fn out_of_memory(len: usize) -> ! {
    std::alloc::handle_alloc_error(layout(len))
}

fn layout(len: usize) -> std::alloc::Layout {
    std::alloc::Layout::from_size_align(len, REGION).expect("records are bounded")
}

/// Unmaps a region.
///
/// # Safety
/// [`map`] made it with that length, and nobody uses it any more.
#[cfg(not(miri))]
unsafe fn unmap(region: NonNull<Region>, len: usize) {
    // SAFETY: as the caller says. Where the system cannot, it keeps the memory.
    let _ = unsafe { rustix::mm::munmap(region.as_ptr().cast(), len) };
}

/// Gives the pages of a slab or run back; the addresses stay.
///
/// # Safety
/// They lie in one region, and nobody uses their bytes any more.
unsafe fn give_back(at: *mut u8, len: usize) {
    // A page that is larger than a slab has other slabs too.
    if system::page_size() > SLAB {
        return;
    }
    // SAFETY: as the caller says; slabs begin where pages do.
    if let Err(error) = unsafe { system::discard_pages(at, len) } {
        debug_assert!(false, "the system takes its pages back: {error}");
    }
}

// Miri does not support these system calls.

#[cfg(miri)]
fn map(len: usize) -> NonNull<Region> {
    // SAFETY: the length is not zero.
    let region = unsafe { std::alloc::alloc_zeroed(layout(len)) };
    NonNull::new(region.cast()).expect("Miri has memory")
}

#[cfg(miri)]
unsafe fn unmap(region: NonNull<Region>, len: usize) {
    // SAFETY: as the caller says.
    unsafe { std::alloc::dealloc(region.as_ptr().cast(), layout(len)) };
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn each_size_has_a_class_whose_blocks_hold_it_and_waste_little() {
        for size in 16..=BLOCK {
            let class = class_of(size);
            assert!(class < CLASSES);
            let block = size_of_class(class);
            assert_eq!(block, block_size(size));
            assert!(block >= size && block - size < 8.max(size / 16) && block.is_multiple_of(8), "{block} for {size}");
            assert!(size_of_class(class - 1) < size);
        }
        assert_eq!(
            (block_size(96), block_size(BLOCK + 1), class_of(BLOCK)),
            (96, (BLOCK + 1).next_multiple_of(page()), CLASSES - 1)
        );
    }

    /// A record for these tests: some bytes, of which the word at [`LENGTH`] is never [`FREE`].
    struct Owned(NonNull<u8>, usize, u8);

    impl Owned {
        fn new(arena: &Arena, size: usize, byte: u8) -> Owned {
            let at = arena.take(size);
            // SAFETY: the arena gave it for that size.
            unsafe { at.write_bytes(byte, size) };
            Owned(at, size, byte)
        }

        fn is_whole(&self) -> bool {
            // SAFETY: written by `new`.
            let bytes = unsafe { std::slice::from_raw_parts(self.0.as_ptr(), self.1) };
            bytes == vec![self.2; self.1]
        }
    }

    impl Drop for Owned {
        fn drop(&mut self) {
            // SAFETY: taken in `new`, and used by nobody else.
            unsafe { release(self.0, self.1) };
        }
    }

    /// Moves the records that the arena wants moved, as their owner does. Returns their number.
    fn tidy(arena: &Arena, records: &mut [Owned]) -> usize {
        let mut moved = 0;
        while let Some((block, _)) = arena.next_to_move() {
            let record =
                records.iter_mut().find(|record| record.0 == block).expect("a block that is not free is a record");
            *record = Owned::new(arena, record.1, record.2);
            moved += 1;
        }
        moved
    }

    fn sizes() -> impl Strategy<Value = usize> {
        prop_oneof![8 => 16..200usize, 4 => 16..BLOCK, 2 => BLOCK..4 * SLAB]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(if cfg!(miri) { 2 } else { 30 }))]

        /// No record's bytes change, whatever is added, removed and moved. The arena's counters match the records,
        /// and in the end it holds nothing.
        #[test]
        fn records_keep_their_bytes(
            page in proptest::sample::select(page_sizes()),
            steps in proptest::collection::vec(
                (sizes(), any::<u8>(), any::<prop::sample::Index>()),
                1..if cfg!(miri) { 60 } else { 400 },
            ),
        ) {
            system::PRETENDED_PAGE.set(Some(page));
            let arena = Arena::new();
            let mut records: Vec<Owned> = Vec::new();
            for (size, byte, at) in steps {
                if byte % 3 == 0 && !records.is_empty() {
                    prop_assert!(records.swap_remove(at.index(records.len())).is_whole());
                } else {
                    records.push(Owned::new(&arena, size, byte % 100));
                }
                if byte % 16 == 0 {
                    tidy(&arena, &mut records);
                }
            }
            prop_assert!(records.iter().all(Owned::is_whole));
            let live: usize = records.iter().map(|record| block_size(record.1)).sum();
            prop_assert!(arena.memory_bytes() >= live && arena.held_bytes() >= live);
            drop(records);
            let most = UNCOUNTED + CLASSES * (class_slack() - CLASS_SLACK);
            prop_assert!(arena.memory_bytes() == 0 && arena.held_bytes() < most, "{} held", arena.held_bytes());
        }
    }

    /// The sizes of pages that Linux has on Arm, as far as this machine can pretend them.
    fn page_sizes() -> Vec<usize> {
        [4 << 10, 16 << 10, 64 << 10].into_iter().filter(|size| *size >= system::page_size()).collect()
    }

    /// The memory limit counts pages as the system gives them, and the rest of a page is no reason to move records.
    #[test]
    fn memory_is_held_in_pages_of_the_system() {
        for page in page_sizes() {
            system::PRETENDED_PAGE.set(Some(page));
            let arena = Arena::new();
            let small: Vec<Owned> = (2..CLASSES).map(|class| Owned::new(&arena, size_of_class(class), 1)).collect();
            let pages: usize = small.iter().map(|record| record.1.next_multiple_of(page)).sum();
            assert_eq!(arena.held_bytes(), size_of::<Region>() + pages, "pages of {page}");
            assert_eq!((arena.next_to_move(), arena.idle_bytes()), (None, 0), "pages of {page}");
            let before = arena.memory_bytes();
            let _large = Owned::new(&arena, BLOCK + 1, 2);
            assert_eq!(arena.memory_bytes() - before, (BLOCK + 1).next_multiple_of(page), "pages of {page}");
        }
    }

    /// The main case of this file: of many records a few are left, in all slabs. Their memory is still freed.
    #[test]
    fn what_a_few_records_are_spread_over_goes_back() {
        let arena = Arena::new();
        let count = if cfg!(miri) { 4000 } else { 30_000 };
        let mut records: Vec<Owned> = (0..count).map(|n| Owned::new(&arena, 96, (n % 100) as u8)).collect();
        let full = arena.held_bytes();
        let mut n = 0;
        records.retain(|_| {
            n += 1;
            n % 10 == 0
        });
        assert_eq!(arena.held_bytes(), full, "each slab has some");
        let moved = tidy(&arena, &mut records);
        assert!(moved < records.len() * 3 / 2, "{moved} moves of {} records", records.len());
        let live = records.len() * 96;
        assert!(arena.held_bytes() <= live + live / 8 + class_slack() + 2 * SLAB, "{} for {live}", arena.held_bytes());
        assert!(records.iter().all(Owned::is_whole));
    }

    /// Huge pages at the ends of a run, or in a freed one, would hold memory that nothing counts.
    #[test]
    #[cfg_attr(miri, ignore)]
    fn huge_pages_are_requested_only_within_the_newest_long_record() {
        let arena = Arena::new();
        let records = [(); 2].map(|()| Owned::new(&arena, 3 * MOST_HUGE, 1));
        let within = |(at, len): (*mut u8, usize)| {
            let start = records[1].0.addr().get();
            at.addr() >= start && at.addr() + len <= start + records[1].1 && len >= 2 * MOST_HUGE
        };
        assert_eq!(arena.state().huge_range.map(within), has_huge_pages().then_some(true));
        assert!(arena.has_long_records());
        drop(records);
        assert!(arena.state().huge_range.is_none() && !arena.has_long_records());
    }

    /// A record that does not fit into a region gets its own region.
    #[test]
    fn a_record_may_be_larger_than_a_region() {
        let arena = Arena::new();
        let small = Owned::new(&arena, 100, 1);
        for size in [REGION - SLAB, REGION - SLAB + 1, 3 * REGION] {
            let at = arena.take(size);
            // SAFETY: the arena gave it for that size, and it is given back once.
            unsafe {
                at.add(size - 1).write(1);
                assert!(arena.memory_bytes() >= size);
                release(at, size);
            }
            assert!(small.is_whole() && arena.held_bytes() < UNCOUNTED);
        }
    }

    /// A store may be dropped before its last record.
    #[test]
    #[cfg_attr(miri, ignore = "it leaks, as it should")]
    fn a_record_may_outlive_its_arena() {
        let arena = Arena::new();
        let record = Owned::new(&arena, 40, 7);
        drop(arena);
        assert!(record.is_whole());
    }
}
