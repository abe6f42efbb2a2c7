//! The calls that only Linux has, and what other systems do in their place.
//!
//! Everything else in this crate, except `ring/uring/`, is the same on every Unix.

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

#[cfg(target_os = "linux")]
pub use linux::{adopt_eventfd, eventfd_id};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::time::ClockId;
pub use this::alarm;
pub(crate) use this::{
    TakenName, keep_alarm_working, limit_tcp_unsent, set_tcp_min_rto, take_name, tcp_acknowledged, unacknowledged,
};

#[cfg(target_os = "linux")]
use linux as this;
#[cfg(not(target_os = "linux"))]
use portable as this;

/// What `poll` says of a socket whose peer sends no more.
#[cfg(target_os = "linux")]
const PEER_DONE: PollFlags = PollFlags::RDHUP;
#[cfg(not(target_os = "linux"))]
const PEER_DONE: PollFlags = PollFlags::HUP;

/// Whether the peer of a socket has closed or reset it.
pub(crate) fn has_hung_up(socket: &impl AsFd) -> bool {
    poll(&mut [PollFd::new(socket, PEER_DONE)], Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
}

/// A monotonic clock that goes on while the machine is suspended.
#[cfg(target_os = "linux")]
pub const CLOCK_WITH_SUSPEND: ClockId = ClockId::Boottime;
/// A monotonic clock that goes on while the machine is suspended, at least on macOS.
#[cfg(not(target_os = "linux"))]
pub const CLOCK_WITH_SUSPEND: ClockId = ClockId::Monotonic;

/// The two ends of a wake-up between threads.
#[derive(Debug)]
#[non_exhaustive]
pub struct AlarmEnds {
    /// Becomes readable when the other end is written: for a core's sleep, or for its ring.
    pub heard: OwnedFd,
    /// For a [`crate::signal::Signal`]. A write of eight bytes never blocks.
    pub rung: OwnedFd,
}

/// Reads what an alarm holds, which must be readable. It is silent afterwards, unless it was rung very often.
pub fn silence_alarm(heard: BorrowedFd<'_>) {
    // After an error it is heard once more.
    let _ = rustix::io::read(heard, &mut [0; 512]);
}

#[cfg(target_os = "linux")]
mod linux {
    use std::fs;
    use std::hash::{BuildHasher, RandomState};
    use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};
    use std::task::Waker;
    use std::time::Duration;

    use rustix::event::{EventfdFlags, eventfd};

    use super::{AlarmEnds, BorrowedFd, io};

    /// Makes an alarm.
    ///
    /// # Errors
    /// The process is out of descriptors.
    pub fn alarm() -> io::Result<AlarmEnds> {
        let heard = eventfd(0, EventfdFlags::CLOEXEC)?;
        Ok(AlarmEnds { rung: heard.try_clone()?, heard })
    }

    /// An eventfd reports each write and never fills up, so nobody needs to read it.
    pub(crate) fn keep_alarm_working(_heard: BorrowedFd<'_>) {}

    /// Tells the open eventfds apart: all descriptors of one have the same id. `None` for any other number, and
    /// without `/proc`.
    pub fn eventfd_id(number: RawFd) -> Option<u64> {
        descriptor_field(number, "eventfd-id:", 10)
    }

    fn eventfd_count(number: RawFd) -> Option<u64> {
        descriptor_field(number, "eventfd-count:", 16)
    }

    fn descriptor_field(number: RawFd, name: &str, radix: u32) -> Option<u64> {
        let fields = fs::read_to_string(format!("/proc/self/fdinfo/{number}")).ok()?;
        u64::from_str_radix(fields.lines().find_map(|line| line.strip_prefix(name))?.trim(), radix).ok()
    }

    /// Takes over the eventfd to which each wake-up of `writer` adds 1. It looks at `likely` first, and then at all
    /// descriptors. `None` unless exactly one descriptor fits.
    ///
    /// Only for an eventfd that its owner has leaked: nothing else may ever close it, or use it after the result is
    /// dropped.
    pub fn adopt_eventfd(likely: Option<RawFd>, writer: &Waker) -> Option<OwnedFd> {
        // A read that is pending takes this one.
        writer.wake_by_ref();
        let number = written_by(writer, likely.into_iter()).or_else(|| {
            let listed = fs::read_dir("/proc/self/fd").ok()?;
            written_by(writer, listed.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok()))
        })?;
        // SAFETY: the descriptor is open, and is the writer's: another one passes the test with a chance of 2^-63.
        // The caller knows that its owner has leaked it, so the result is the only one to close it.
        Some(unsafe { OwnedFd::from_raw_fd(number) })
    }

    /// The only one of `numbers` whose count follows 64 random choices to wake `writer` or not. Other threads may
    /// open, write and close descriptors meanwhile, and may run this test themselves.
    fn written_by(writer: &Waker, numbers: impl Iterator<Item = RawFd>) -> Option<RawFd> {
        let mut fitting: Vec<_> = numbers.filter_map(|number| Some((number, eventfd_count(number)?))).collect();
        let (choices, mut written) = (RandomState::new().hash_one(()) | 1, 0);
        for bit in 0..u64::BITS {
            if choices >> bit & 1 == 1 {
                writer.wake_by_ref();
                written += 1;
            }
            fitting.retain(|&(number, first)| eventfd_count(number) == Some(first.wrapping_add(written)));
        }
        if let [(number, _)] = fitting[..] { Some(number) } else { None }
    }

    pub(crate) fn limit_tcp_unsent(socket: &socket2::Socket, bytes: usize) -> io::Result<()> {
        socket.set_tcp_notsent_lowat(bytes.min(i32::MAX as usize) as u32)
    }

    /// Options of Linux 6.15, which neither `libc` nor `socket2` names.
    const TCP_RTO_MIN_US: libc::c_int = 45;
    const TCP_DELACK_MAX_US: libc::c_int = 46;

    /// Sets the shortest retransmission timeout, and the longest delay of an acknowledgement: a later one would look
    /// like a loss. The kernel takes two of its ticks to 200 ms.
    pub(crate) fn set_tcp_min_rto(socket: &socket2::Socket, time: Duration) -> io::Result<()> {
        let micros = libc::c_int::try_from(time.as_micros()).unwrap_or(libc::c_int::MAX);
        let (value, len) = ((&raw const micros).cast(), size_of_val(&micros) as libc::socklen_t);
        for option in [TCP_DELACK_MAX_US, TCP_RTO_MIN_US] {
            // SAFETY: the socket is borrowed, so it is open; the kernel reads `len` bytes of `micros` during the call.
            if unsafe { libc::setsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, option, value, len) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }

    /// The bytes that the peer has acknowledged. `None` if the socket is not of TCP, or the kernel does not count them.
    pub(crate) fn tcp_acknowledged(socket: &socket2::Socket) -> Option<u64> {
        // The start of `tcp_info`, up to `tcpi_bytes_acked`, which `libc` does not name for every C library.
        let mut words = [0_u64; 16];
        let (mut len, value) = (size_of_val(&words) as libc::socklen_t, words.as_mut_ptr().cast());
        // SAFETY: the socket is borrowed, so it is open; the kernel writes at most `len` bytes to `words`, in the call.
        let status =
            unsafe { libc::getsockopt(socket.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, value, &raw mut len) };
        let [.., bytes] = words;
        (status == 0 && bytes > 0).then_some(bytes)
    }

    /// The bytes that the kernel has taken to send, and the peer has not acknowledged.
    pub(crate) fn unacknowledged(socket: &socket2::Socket) -> usize {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the socket is borrowed, so it is open; for this request the kernel writes one int, in the call.
        let status = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut bytes) };
        if status == 0 { bytes.max(0) as usize } else { 0 }
    }

    pub(crate) type TakenName = UnixDatagram;

    /// Abstract names belong to a network namespace, as ports do, and vanish with their process.
    pub(crate) fn take_name(name: &str) -> io::Result<TakenName> {
        UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name)?)
    }
}

#[cfg(any(test, not(target_os = "linux")))]
#[cfg_attr(test, allow(unreachable_pub))]
mod portable {
    use std::fs::{File, TryLockError};

    use rustix::io::ioctl_fionbio;

    use super::{AlarmEnds, BorrowedFd, io};

    /// Makes an alarm.
    ///
    /// # Errors
    /// The process is out of descriptors.
    pub fn alarm() -> io::Result<AlarmEnds> {
        let (heard, rung) = io::pipe()?;
        ioctl_fionbio(&heard, true)?;
        ioctl_fionbio(&rung, true)?;
        Ok(AlarmEnds { heard: heard.into(), rung: rung.into() })
    }

    /// A pipe that is full takes no further write, and wakes nobody.
    pub(crate) fn keep_alarm_working(heard: BorrowedFd<'_>) {
        super::silence_alarm(heard);
    }

    /// Does nothing: no control group counts that memory.
    #[cfg(not(target_os = "linux"))]
    pub(crate) fn limit_tcp_unsent(_: &socket2::Socket, _: usize) -> io::Result<()> {
        Ok(())
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn set_tcp_min_rto(_: &socket2::Socket, _: std::time::Duration) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn unacknowledged(_: &socket2::Socket) -> usize {
        0
    }

    #[cfg(not(target_os = "linux"))]
    pub(crate) fn tcp_acknowledged(_: &socket2::Socket) -> Option<u64> {
        None
    }

    pub(crate) type TakenName = File;

    /// A lock on a file ends with its process.
    pub(crate) fn take_name(name: &str) -> io::Result<TakenName> {
        let file = File::create(std::env::temp_dir().join(format!("{name}.lock")))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::AddrInUse.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;

    use rustix::event::{PollFd, PollFlags, Timespec, poll};

    use super::*;

    #[test]
    fn the_alarm_of_other_systems_is_heard_more_often_than_a_pipe_holds() {
        let AlarmEnds { heard, rung } = portable::alarm().unwrap();
        let is_heard = || poll(&mut [PollFd::new(&heard, PollFlags::IN)], Some(&Timespec::default())).unwrap() == 1;
        for _ in 0..10_000 {
            assert_eq!(rustix::io::write(&rung, &[1; 8]), Ok(8));
            assert!(is_heard());
            portable::keep_alarm_working(heard.as_fd());
            assert!(!is_heard());
        }
    }

    #[test]
    fn a_name_on_other_systems_has_one_holder() {
        let name = format!("gridkv test {}", std::process::id());
        let taken = portable::take_name(&name).unwrap();
        assert_eq!(portable::take_name(&name).unwrap_err().kind(), io::ErrorKind::AddrInUse);
        drop(taken);
        portable::take_name(&name).unwrap();
        std::fs::remove_file(std::env::temp_dir().join(format!("{name}.lock"))).unwrap();
    }
}
