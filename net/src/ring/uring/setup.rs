//! Why the kernel has refused an io_uring, in words that tell an operator what to change.

use std::io;

use crate::ring::error::RingError;

/// Turns an error of `io_uring_setup` into advice.
pub(super) fn setup_error(source: io::Error) -> RingError {
    match source.raw_os_error() {
        Some(libc::EPERM | libc::EACCES) => RingError::Forbidden { why: forbidden_why(), source },
        Some(libc::ENOSYS) => RingError::Forbidden {
            why:
                "the kernel was built without it, or a seccomp filter hides it; containers need a profile that allows \
                  io_uring_setup, io_uring_enter and io_uring_register"
                    .into(),
            source,
        },
        Some(libc::EINVAL) => RingError::TooOld { release: release(), source },
        Some(libc::ENOMEM) => RingError::Memory { what: "its queues", memlock: memlock(), source },
        _ => RingError::Setup { what: "be created", source },
    }
}

fn forbidden_why() -> String {
    let disabled = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled").unwrap_or_default();
    match disabled.trim() {
        "2" => "kernel.io_uring_disabled is 2; allow it with `sysctl kernel.io_uring_disabled=0`".into(),
        "1" => {
            "kernel.io_uring_disabled is 1, so only members of kernel.io_uring_group may use it; join that group or \
                `sysctl kernel.io_uring_disabled=0`"
                .into()
        }
        _ => "a seccomp filter or security module refuses it; containers need a profile that allows io_uring_setup, \
              io_uring_enter and io_uring_register (for Docker: `--security-opt seccomp=unconfined` or an own profile)"
            .into(),
    }
}

fn release() -> String {
    rustix::system::uname().release().to_string_lossy().into_owned()
}

pub(super) fn memlock() -> String {
    match rustix::process::getrlimit(rustix::process::Resource::Memlock).current {
        Some(bytes) => format!("{} KiB", bytes / 1024),
        None => "unlimited".into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_the_kernel_says_becomes_advice() {
        let text = |errno| setup_error(io::Error::from_raw_os_error(errno)).to_string();
        assert!(text(libc::EPERM).starts_with("io_uring is forbidden here: "));
        assert!(text(libc::ENOSYS).contains("seccomp"));
        assert!(text(libc::EINVAL).contains("Linux 6.1"));
        assert!(text(libc::ENOMEM).contains("ulimit -l"));
    }
}
