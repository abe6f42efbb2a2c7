//! The calls into the real kernel that start, stop and inspect a traced program. All `unsafe` of the crate is here.
//!
//! Each function lends the kernel a buffer for the length of one call. A wrong address in the traced program can harm
//! only that program.

#![allow(unsafe_code)]

use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, ExitStatus};

use libc::{c_long, iovec, pid_t, sock_filter, user_regs_struct};

/// A program that loops without a system call never stops by itself. This limit ends it with `SIGXCPU`.
const CPU_SECONDS: u64 = 300;
/// The addresses of all mappings depend on this limit.
const STACK_BYTES: u64 = 8 << 20;

fn checked(result: impl Into<c_long>) -> io::Result<c_long> {
    let result = result.into();
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Starts a program at fixed addresses and under a seccomp filter. Only the calling thread can trace it.
pub(super) fn spawn(mut command: Command, mut filter: Vec<sock_filter>) -> io::Result<pid_t> {
    let prepare = move || {
        let program = libc::sock_fprog { len: filter.len() as u16, filter: filter.as_mut_ptr() };
        // SAFETY: the pointers lead to the two limits, `program` and `filter`, each of which outlives its call.
        unsafe {
            checked(libc::personality(libc::ADDR_NO_RANDOMIZE as _))?;
            for (resource, limit) in [(libc::RLIMIT_CPU, CPU_SECONDS), (libc::RLIMIT_STACK, STACK_BYTES)] {
                let mut limits = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
                checked(libc::getrlimit(resource, &raw mut limits))?;
                checked(libc::setrlimit(resource, &libc::rlimit { rlim_cur: limit.min(limits.rlim_max), ..limits }))?;
            }
            checked(libc::ptrace(libc::PTRACE_TRACEME, 0, 0_usize, 0_usize))?;
            checked(libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1_usize, 0_usize, 0_usize, 0_usize))?;
            checked(libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER as usize, &raw const program)).map(drop)
        }
    };
    // SAFETY: between fork and exec, `prepare` only makes system calls. It allocates nothing and takes no lock.
    unsafe { command.pre_exec(prepare) };
    Ok(command.spawn()?.id() as pid_t)
}

/// Asks for stops at filtered calls, new threads and new processes, and for their death when their tracer ends.
pub(super) fn follow(thread: pid_t) -> io::Result<()> {
    let children = libc::PTRACE_O_TRACECLONE | libc::PTRACE_O_TRACEVFORK | libc::PTRACE_O_TRACEFORK;
    let options = libc::PTRACE_O_TRACESECCOMP | libc::PTRACE_O_EXITKILL | children;
    // SAFETY: this request takes no pointer.
    checked(unsafe { libc::ptrace(libc::PTRACE_SETOPTIONS, thread, 0_usize, options as usize) }).map(drop)
}

/// Lets a stopped thread go on, with the signal that has stopped it or with 0.
pub(super) fn resume(thread: pid_t, signal: i32) -> io::Result<()> {
    // SAFETY: this request takes no pointer.
    checked(unsafe { libc::ptrace(libc::PTRACE_CONT, thread, 0_usize, signal as usize) }).map(drop)
}

pub(super) fn wait(thread: pid_t) -> io::Result<ExitStatus> {
    wait_with(thread, 0).map(|status| status.expect("a blocking wait ends with a status"))
}

/// `None` if the thread has neither stopped nor ended since the last wait.
pub(super) fn try_wait(thread: pid_t) -> io::Result<Option<ExitStatus>> {
    wait_with(thread, libc::WNOHANG)
}

fn wait_with(thread: pid_t, flags: i32) -> io::Result<Option<ExitStatus>> {
    let mut status = 0;
    // SAFETY: the kernel writes one int to `status`.
    let found = checked(unsafe { libc::waitpid(thread, &raw mut status, libc::__WALL | flags) })?;
    Ok((found != 0).then(|| ExitStatus::from_raw(status)))
}

pub(super) fn registers(thread: pid_t) -> io::Result<user_regs_struct> {
    // SAFETY: the struct holds only integers, so zeroes are valid. The kernel writes one such struct.
    unsafe {
        let mut registers: user_regs_struct = std::mem::zeroed();
        checked(libc::ptrace(libc::PTRACE_GETREGS, thread, 0_usize, &raw mut registers)).map(|_| registers)
    }
}

pub(super) fn set_registers(thread: pid_t, registers: &user_regs_struct) -> io::Result<()> {
    // SAFETY: the kernel reads one such struct.
    checked(unsafe { libc::ptrace(libc::PTRACE_SETREGS, thread, 0_usize, std::ptr::from_ref(registers)) }).map(drop)
}

/// The thread or process that `parent` has just started.
pub(super) fn new_thread(parent: pid_t) -> io::Result<pid_t> {
    let mut id: libc::c_ulong = 0;
    // SAFETY: the kernel writes one unsigned long to `id`.
    checked(unsafe { libc::ptrace(libc::PTRACE_GETEVENTMSG, parent, 0_usize, &raw mut id) })?;
    Ok(id as pid_t)
}

/// Sends a signal to the main thread of a process.
pub(super) fn signal(process: pid_t, signal: i32) -> io::Result<()> {
    let (process, signal) = (c_long::from(process), c_long::from(signal));
    // SAFETY: this call takes no pointer.
    checked(unsafe { libc::syscall(libc::SYS_tgkill, process, process, signal) }).map(drop)
}

/// Returns whether all bytes were read.
pub(super) fn read(process: pid_t, address: u64, into: &mut [u8]) -> bool {
    let here = iovec { iov_base: into.as_mut_ptr().cast(), iov_len: into.len() };
    let there = iovec { iov_base: address as *mut _, ..here };
    // SAFETY: in this process the kernel writes only to `into`, within its length.
    unsafe { libc::process_vm_readv(process, &here, 1, &there, 1, 0) == into.len() as isize }
}

/// Returns whether all bytes were written.
pub(super) fn write(process: pid_t, address: u64, bytes: &[u8]) -> bool {
    let here = iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    let there = iovec { iov_base: address as *mut _, ..here };
    // SAFETY: in this process the kernel only reads `bytes`. The caller got `process` from `spawn`, so it is another.
    unsafe { libc::process_vm_writev(process, &here, 1, &there, 1, 0) == bytes.len() as isize }
}

/// Runs `work`, and then reaps the children of the programs that it has traced. So their CPU time counts as ours.
pub(crate) fn reaping_orphans<T>(work: impl FnOnce() -> T) -> T {
    // SAFETY: this request takes no pointer.
    unsafe { libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1_usize, 0_usize, 0_usize, 0_usize) };
    let result = work();
    // SAFETY: with a null pointer the kernel writes no status.
    while unsafe { libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) } > 0 {}
    result
}

pub(crate) fn current_cpu() -> usize {
    // SAFETY: this call takes no pointer.
    unsafe { libc::sched_getcpu() }.max(0) as usize
}

/// Keeps this thread and its future children on one CPU, because a wake-up across CPUs is much slower. That is the
/// `nth` allowed one, counted from the CPU `first`.
pub(crate) fn stay_on_cpu(first: usize, nth: usize) {
    // SAFETY: the set holds only integers, each index is below its size, and both calls get its true length.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&set), &raw mut set);
        let cpus = (0..libc::CPU_SETSIZE as usize).map(|cpu| (first + cpu) % libc::CPU_SETSIZE as usize);
        let allowed = cpus.filter(|cpu| libc::CPU_ISSET(*cpu, &set));
        let Some(cpu) = allowed.cycle().nth(nth) else { return };
        libc::CPU_ZERO(&mut set);
        libc::CPU_SET(cpu, &mut set);
        libc::sched_setaffinity(0, size_of_val(&set), &raw const set);
    }
}
