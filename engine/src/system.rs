//! What differs between machines and operating systems: pages, CPUs of threads, reads past the page cache.
//!
//! This is the only file of the engine that names an operating system. Where one lacks a call, the engine goes without:
//! none of them is needed to keep data.

pub(crate) use self::calls::*;

/// Bytes of a page of memory: 4 KiB on x86, and 4, 16 or 64 KiB on Arm.
#[inline]
pub(crate) fn page_size() -> usize {
    #[cfg(test)]
    if let Some(pretended) = PRETENDED_PAGE.get() {
        return pretended;
    }
    if cfg!(miri) { 4096 } else { rustix::param::page_size() }
}

#[cfg(test)]
thread_local! {
    /// Lets a test on this thread see larger pages than the machine has.
    pub(crate) static PRETENDED_PAGE: std::cell::Cell<Option<usize>> = const { std::cell::Cell::new(None) };
}

/// Lets the calling thread run on all CPUs of its process. A new thread has only those of the thread that started it.
pub fn unpin_thread() {
    Cpus::of_process().move_here();
}

#[cfg(all(target_os = "linux", not(miri)))]
mod calls {
    use std::fs::{self, File};
    use std::io;
    use std::num::NonZeroU64;
    use std::sync::OnceLock;

    use rustix::fs::{AtFlags, OFlags, StatxFlags, fadvise, fcntl_getfl, fcntl_setfl, statx};
    use rustix::mm::{Advice, madvise};
    use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

    /// Bytes of a transparent huge page, if the system has them.
    pub(crate) fn huge_page_size() -> Option<usize> {
        static TOLD: OnceLock<Option<usize>> = OnceLock::new();
        let read =
            || fs::read_to_string("/sys/kernel/mm/transparent_hugepage/hpage_pmd_size").ok()?.trim().parse().ok();
        // Without `/sys`: what one page of a page table maps.
        TOLD.get_or_init(read).or(Some(super::page_size().pow(2) / size_of::<usize>()))
    }

    /// Gives pages back; their addresses stay.
    ///
    /// # Safety
    /// They are whole pages of a private mapping, and nobody uses their bytes any more.
    pub(crate) unsafe fn discard_pages(at: *mut u8, len: usize) -> io::Result<()> {
        // SAFETY: as the caller says.
        Ok(unsafe { madvise(at.cast(), len, Advice::LinuxDontNeed) }?)
    }

    /// Allows or forbids huge pages for this memory.
    pub(crate) fn advise_huge(at: *mut u8, len: usize, yes: bool) {
        let advice = if yes { Advice::LinuxHugepage } else { Advice::LinuxNoHugepage };
        // SAFETY: this changes no byte, wherever it is.
        let _ = unsafe { madvise(at.cast(), len, advice) };
    }

    /// Has the system replace these small pages by huge ones now, if it can. That takes about a millisecond for 2 MiB.
    pub(crate) fn collapse(at: *mut u8, len: usize) {
        /// Since Linux 6.1; not all C libraries name it.
        const MADV_COLLAPSE: libc::c_int = 25;
        advise(at, len, MADV_COLLAPSE);
    }

    /// Has the system give these pages now, if it can, and not when each is first written to.
    pub(crate) fn populate(at: *mut u8, len: usize) {
        /// Since Linux 5.14.
        const MADV_POPULATE_WRITE: libc::c_int = 23;
        advise(at, len, MADV_POPULATE_WRITE);
    }

    fn advise(at: *mut u8, len: usize, advice: libc::c_int) {
        // SAFETY: the advice of both callers changes no byte, wherever it is.
        unsafe { libc::madvise(at.cast(), len, advice) };
    }

    /// Has the system replace the huge page around this page by small ones now. Until then it keeps all of a huge page
    /// of which parts were discarded, and charges it to the control group.
    pub(crate) fn split_huge(at: *mut u8) {
        // SAFETY: this changes no byte, wherever it is. To mark a part of a huge page as cold, Linux splits it.
        let _ = unsafe { madvise(at.cast(), super::page_size(), Advice::LinuxCold) };
    }

    /// Some of the machine's CPUs; none if the system does not tell.
    #[derive(Clone, Copy, Debug)]
    pub(crate) struct Cpus(CpuSet);

    impl Cpus {
        pub(crate) fn of_thread() -> Cpus {
            Cpus(sched_getaffinity(None).unwrap_or_default())
        }

        pub(crate) fn of_process() -> Cpus {
            Cpus(sched_getaffinity(Some(rustix::process::getpid())).unwrap_or_default())
        }

        pub(crate) fn without(mut self, others: &Cpus) -> Cpus {
            (0..CpuSet::MAX_CPU).filter(|cpu| others.0.is_set(*cpu)).for_each(|cpu| self.0.unset(cpu));
            self
        }

        /// Moves the calling thread to these CPUs. Without any, it stays where it is.
        pub(crate) fn move_here(&self) {
            let _ = sched_setaffinity(None, &self.0);
        }
    }

    /// Lets reads go past the page cache, if the file system can. Returns the size of the blocks that they need.
    pub(crate) fn read_directly(file: &File) -> Option<usize> {
        let about = statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN).ok()?;
        let block = about.stx_dio_offset_align.max(about.stx_dio_mem_align) as usize;
        (block > 0 && add_flag(file, OFlags::DIRECT)).then_some(block)
    }

    /// Keeps reads from noting their time. Only the file's owner may do that.
    pub(crate) fn read_without_time(file: &File) {
        add_flag(file, OFlags::NOATIME);
    }

    /// Returns whether the file has that flag now.
    fn add_flag(file: &File, flag: OFlags) -> bool {
        fcntl_getfl(file).and_then(|flags| fcntl_setfl(file, flags | flag)).is_ok()
    }

    /// Gives a file the extended attributes of another, such as its access list, as far as this process may.
    pub(crate) fn copy_attributes(from: &std::path::Path, to: &File) {
        /// The kernel's limit for all names, and for each value.
        const MOST: usize = 64 << 10;
        let (mut names, mut value) = (vec![0u8; MOST], vec![0u8; MOST]);
        let len = rustix::fs::listxattr(from, &mut names[..]).unwrap_or(0);
        for name in names[..len].split(|byte| *byte == 0).filter(|name| !name.is_empty()) {
            if let Ok(len) = rustix::fs::getxattr(from, name, &mut value[..]) {
                let _ = rustix::fs::fsetxattr(to, name, &value[..len], rustix::fs::XattrFlags::empty());
            }
        }
    }

    /// Takes space on the disk for a part of a file. The file keeps its length; setting that gives the space back.
    pub(crate) fn allocate(file: &File, offset: u64, len: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(file, rustix::fs::FallocateFlags::KEEP_SIZE, offset, len)?)
    }

    /// Whether the file system overwrites the blocks of a file. The others take new ones, and sync their maps of them.
    pub(crate) fn writes_in_place(file: &File) -> bool {
        const BTRFS: u32 = 0x9123_683e;
        const BCACHEFS: u32 = 0xca45_1a4e;
        const F2FS: u32 = 0xf2f5_2010;
        const ZFS: u32 = 0x2fc1_2fc1;
        rustix::fs::fstatfs(file).is_ok_and(|it| ![BTRFS, BCACHEFS, F2FS, ZFS].contains(&(it.f_type as u32)))
    }

    /// Has the kernel begin to write the first `bytes` of a file (0: all), and forget the pages it has written.
    pub(crate) fn uncache(file: &File, bytes: u64) {
        let _ = fadvise(file, 0, NonZeroU64::new(bytes), rustix::fs::Advice::DontNeed);
    }
}

#[cfg(not(all(target_os = "linux", not(miri))))]
mod calls {
    use std::fs::File;
    use std::io;

    pub(crate) fn huge_page_size() -> Option<usize> {
        None
    }

    /// # Safety
    /// They are whole pages of a private mapping, and nobody uses their bytes any more.
    pub(crate) unsafe fn discard_pages(at: *mut u8, len: usize) -> io::Result<()> {
        // SAFETY: as the caller says. The system takes the pages when it needs them, unless they were written again.
        let is_done = cfg!(miri) || unsafe { libc::madvise(at.cast(), len, libc::MADV_FREE) } == 0;
        if is_done { Ok(()) } else { Err(io::Error::last_os_error()) }
    }

    pub(crate) fn advise_huge(_: *mut u8, _: usize, _: bool) {}

    pub(crate) fn collapse(_: *mut u8, _: usize) {}

    pub(crate) fn populate(_: *mut u8, _: usize) {}

    pub(crate) fn split_huge(_: *mut u8) {}

    pub(crate) fn copy_attributes(_: &std::path::Path, _: &File) {}

    pub(crate) fn allocate(_: &File, _: u64, _: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub(crate) fn writes_in_place(_: &File) -> bool {
        false
    }

    /// The system alone places threads.
    #[derive(Clone, Copy, Debug)]
    pub(crate) struct Cpus;

    impl Cpus {
        pub(crate) fn of_thread() -> Cpus {
            Cpus
        }

        pub(crate) fn of_process() -> Cpus {
            Cpus
        }

        pub(crate) fn without(self, _: &Cpus) -> Cpus {
            self
        }

        pub(crate) fn move_here(&self) {}
    }

    pub(crate) fn read_directly(_: &File) -> Option<usize> {
        None
    }

    pub(crate) fn read_without_time(_: &File) {}

    pub(crate) fn uncache(_: &File, _: u64) {}
}
