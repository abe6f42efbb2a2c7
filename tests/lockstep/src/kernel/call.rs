//! One try to answer a system call: the state that it may use, its possible ends, and the caller's memory.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use super::descriptors::{Descriptors, Direction, OpenFile};
use crate::model::Errno;
use crate::model::chance::Chance;
use crate::model::disk::{Disk, DiskMark, FileId};
use crate::model::network::Network;
use crate::model::scheduler::{ActorId, Scheduler};
use crate::model::time::{MachineClock, Nanos, SECOND};
use crate::trace::ProgramMemory;

pub(super) const MEMORY_BYTES: u64 = 64 << 30;

/// The part of a machine that outlives its processes.
#[derive(Debug)]
pub(crate) struct Hardware {
    pub(crate) address: Ipv4Addr,
    pub(crate) cpus: usize,
    pub(crate) clock: MachineClock,
    pub(crate) disk: Disk,
    /// A sync takes between a quarter of this time and all of it.
    pub(crate) sync_time: Nanos,
    pub(crate) syncs_fail: bool,
    /// When the first sync of a `.log` file has failed.
    pub(crate) log_sync_failed: Option<Nanos>,
    /// All that its processes have printed, unless that went to a file.
    pub(crate) log: Vec<u8>,
}

impl Hardware {
    /// Its disk holds only the files from which a program learns about its machine.
    pub(crate) fn new(address: Ipv4Addr, cpus: usize, clock: MachineClock, sync_time: Nanos) -> Hardware {
        let mut disk = Disk::new();
        disk.install("/proc/meminfo", &format!("MemTotal: {} kB\n", MEMORY_BYTES >> 10));
        disk.install("/proc/thread-self/stat", "0 (thread) S ");
        disk.install("/sys/devices/system/cpu/online", &format!("0-{}\n", cpus - 1));
        disk.install("/dev/null", "");
        Hardware { address, cpus, clock, disk, sync_time, syncs_fail: false, log_sync_failed: None, log: Vec::new() }
    }
}

/// A thread that waits in `futex`.
#[derive(Debug)]
pub(crate) struct FutexSleeper {
    pub(super) thread: ActorId,
    pub(super) address: u64,
    /// `pthread_join` waits in this way, for a word that the real kernel clears.
    pub(super) is_shared: bool,
}

/// What the simulated kernel keeps for one process.
#[derive(Debug, Default)]
pub(crate) struct ProcessState {
    /// The result of `getpid`.
    pub(crate) pid: i64,
    /// The files of the standard output and error.
    pub(super) outputs: [Option<FileId>; 2],
    /// By their real ids, each with its status for `wait4` once it has ended.
    pub(crate) children: BTreeMap<i32, Option<i32>>,
    pub(crate) descriptors: Descriptors,
    pub(crate) cpu_time: Nanos,
    pub(super) futex_sleepers: Vec<FutexSleeper>,
}

/// What the simulated kernel keeps for one thread.
#[derive(Debug, Default)]
pub(crate) struct ThreadState {
    pub(crate) cpu_time: Nanos,
    /// Whether a signal waits to be handled.
    pub(crate) is_signalled: bool,
    /// When the thread's call gives up. It is set from the first try that waits until the call ends.
    pub(super) deadline: Option<Nanos>,
    pub(super) sync_begun: DiskMark,
}

/// Why a try has no result.
#[derive(Debug)]
pub(crate) enum NoResult {
    Fails(Errno),
    /// The thread is woken when another try makes sense.
    Waits,
    EndsThread,
    Exits(i32),
    Aborts,
    /// The call succeeds once this child has got this signal.
    Signals {
        child: i32,
        signal: i32,
    },
    /// The call is not simulated. The run fails, because the real kernel's answer would not follow the seed.
    Unknown,
}

impl From<Errno> for NoResult {
    fn from(errno: Errno) -> NoResult {
        NoResult::Fails(errno)
    }
}

pub(crate) type CallResult<T = i64> = Result<T, NoResult>;

pub(crate) struct CallContext<'a> {
    pub(crate) now: Nanos,
    pub(crate) caller: ActorId,
    pub(crate) memory: ProgramMemory,
    pub(crate) thread: &'a mut ThreadState,
    pub(crate) process: &'a mut ProcessState,
    pub(crate) hardware: &'a mut Hardware,
    pub(crate) network: &'a mut Network,
    pub(crate) scheduler: &'a mut Scheduler,
    pub(crate) chance: &'a mut Chance,
}

/// Reads a C string in pieces that never cross the end of a page.
pub(super) fn load_text(memory: ProgramMemory, mut address: u64) -> CallResult<String> {
    let mut text = Vec::new();
    loop {
        let piece = &mut [0; 256][address as usize % 256..];
        memory.read(address, piece).then_some(()).ok_or(libc::EFAULT)?;
        text.extend(piece.iter().take_while(|byte| **byte != 0));
        if piece.contains(&0) {
            return Ok(String::from_utf8_lossy(&text).into_owned());
        }
        address += piece.len() as u64;
    }
}

impl CallContext<'_> {
    pub(super) fn load(&self, address: u64, len: u64) -> CallResult<Vec<u8>> {
        let mut bytes = vec![0; len as usize];
        Ok(self.memory.read(address, &mut bytes).then_some(bytes).ok_or(libc::EFAULT)?)
    }

    pub(super) fn load_int(&self, address: u64) -> CallResult<u32> {
        Ok(u32::from_le_bytes(self.load(address, 4)?.as_chunks().0[0]))
    }

    pub(super) fn load_words(&self, address: u64, count: u64) -> CallResult<Vec<u64>> {
        Ok(self.load(address, 8 * count)?.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect())
    }

    /// Reads a `timespec`.
    pub(super) fn load_time(&self, address: u64) -> CallResult<Nanos> {
        self.load_words(address, 2).map(|time| time[0].saturating_mul(SECOND).saturating_add(time[1]))
    }

    /// Reads the bytes of several `iovec`.
    pub(super) fn gather(&self, vectors: u64, count: u64) -> CallResult<Vec<u8>> {
        let vectors = self.load_words(vectors, 2 * count)?;
        Ok(vectors.chunks(2).map(|it| self.load(it[0], it[1])).collect::<CallResult<Vec<_>>>()?.concat())
    }

    /// Returns the number of bytes. A null pointer means that the caller does not want them.
    pub(super) fn store(&self, address: u64, bytes: &[u8]) -> CallResult {
        Ok((address == 0 || self.memory.write(address, bytes)).then_some(bytes.len() as i64).ok_or(libc::EFAULT)?)
    }

    /// Returns 0.
    pub(super) fn store_words(&self, address: u64, words: &[u64]) -> CallResult {
        self.store(address, &Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()))).and(Ok(0))
    }

    /// Waits for the deadline that the call's first try has computed, and then returns 0.
    pub(super) fn wait_until(&mut self, deadline: impl FnOnce(&mut Self) -> CallResult<Nanos>) -> CallResult {
        let deadline = self.thread.deadline.map_or_else(|| deadline(self), Ok)?;
        if deadline <= self.now {
            return Ok(0);
        }
        self.thread.deadline = Some(deadline);
        self.scheduler.wake_at(self.caller, deadline);
        Err(NoResult::Waits)
    }

    /// Turns `EAGAIN` into a wait, unless the descriptor or the flags of a `send` or `recv` forbid that.
    pub(super) fn or_wait<T>(
        &mut self,
        descriptor: u64,
        direction: Direction,
        flags: u64,
        result: Result<T, Errno>,
    ) -> CallResult<T> {
        let descriptors = &mut self.process.descriptors;
        let OpenFile { flags: mode, timeouts, .. } = *descriptors.get(descriptor)?;
        let may_wait = mode & libc::O_NONBLOCK == 0;
        if matches!(result, Err(libc::EAGAIN)) && may_wait && flags as i32 & libc::MSG_DONTWAIT == 0 {
            descriptors.sleep_on(descriptors.find(descriptor)?, self.caller);
            self.wait_until(|call| Ok(call.now.saturating_add(timeouts[direction as usize])))?;
        }
        Ok(result?)
    }
}
