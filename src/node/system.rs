//! The steps of a start that only Linux has: pinning a thread, and the switch for huge pages.

/// Whether a thread can be bound to a CPU. macOS takes that as a hint at most.
pub(crate) const CAN_PIN: bool = cfg!(target_os = "linux");

/// Prevents huge pages in this process until it is dropped.
///
/// Memory registered with io_uring counts against the limit on locked memory in whole pages, once per ring. The 64
/// KiB that an executor registers with three rings count as 192 KiB with small pages and as 6 MiB with huge ones.
/// The usual limit is 8 MiB for all processes of a user.
#[derive(Debug)]
pub(crate) struct SmallPages {
    had_huge: bool,
}

impl SmallPages {
    pub(crate) fn only() -> SmallPages {
        // If this is forbidden, cores lock more memory, but still start if there is enough.
        SmallPages { had_huge: allow_huge_pages(false) }
    }
}

impl Drop for SmallPages {
    fn drop(&mut self) {
        if self.had_huge {
            allow_huge_pages(true);
        }
    }
}

/// Returns whether that has changed anything.
#[cfg(target_os = "linux")]
fn allow_huge_pages(allow: bool) -> bool {
    use rustix::thread::{disable_transparent_huge_pages, transparent_huge_pages_are_disabled};

    transparent_huge_pages_are_disabled() == Ok(allow) && disable_transparent_huge_pages(!allow).is_ok()
}

#[cfg(not(target_os = "linux"))]
fn allow_huge_pages(_: bool) -> bool {
    false
}
