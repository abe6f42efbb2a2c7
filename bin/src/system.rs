//! What the allocator needs of Linux alone: the switch for huge pages.

/// Keeps this process from getting further transparent huge pages, where the system allows that.
pub(crate) fn forbid_huge_pages() {
    #[cfg(target_os = "linux")]
    let _ = rustix::thread::disable_transparent_huge_pages(true);
}
