//! Holds the threads of a real program at their system calls, and lets one of them run to its next call.
//!
//! A seccomp filter passes the few calls that concern only the process's own memory and signal handlers. Every other
//! call stops its thread for `ptrace`. Not here: what a call means, and whose turn it is.

mod sys;
mod vdso;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::time::Duration;

use libc::{pid_t, sock_filter, user_regs_struct};
pub(crate) use sys::{current_cpu, reaping_orphans, stay_on_cpu};
pub(crate) use vdso::TICK;

/// The longest time between two looks at a running main thread.
const LONGEST_PAUSE: Duration = Duration::from_millis(5);

#[rustfmt::skip]
const UNWATCHED: &[i64] = &[
    libc::SYS_madvise, libc::SYS_mmap, libc::SYS_munmap, libc::SYS_mremap, libc::SYS_mprotect, libc::SYS_brk,
    libc::SYS_rt_sigaction, libc::SYS_rt_sigprocmask, libc::SYS_rt_sigreturn, libc::SYS_sigaltstack,
    libc::SYS_execve, libc::SYS_clone, libc::SYS_clone3, libc::SYS_arch_prctl, libc::SYS_prctl,
    libc::SYS_set_tid_address, libc::SYS_set_robust_list, libc::SYS_rseq,
];

fn filter() -> Vec<sock_filter> {
    let step = |code: u32, k: u32, skipped: usize| sock_filter { code: code as u16, jt: skipped as u8, jf: 0, k };
    let mut steps = vec![step(libc::BPF_LD | libc::BPF_W | libc::BPF_ABS, 0, 0)];
    for (nth, number) in UNWATCHED.iter().enumerate() {
        steps.push(step(libc::BPF_JMP | libc::BPF_JEQ, *number as u32, UNWATCHED.len() - nth));
    }
    steps.extend([libc::SECCOMP_RET_TRACE, libc::SECCOMP_RET_ALLOW].map(|verdict| step(libc::BPF_RET, verdict, 0)));
    steps
}

/// A name for a program's file that has the same length in every folder. The kernel puts that name on the stack, so its
/// length moves all addresses there.
pub(crate) fn padded_path(path: &Path) -> String {
    format!("{:/>1024}", std::path::absolute(path).as_deref().unwrap_or(path).display().to_string())
}

/// A command that inherits nothing from the environment of this process.
pub(crate) fn bare_command(path: &Path, name: &str, args: &[String]) -> Command {
    let mut command = Command::new(padded_path(path));
    command.arg0(name).args(args).env_clear().env("RUST_BACKTRACE", "1");
    command
}

/// A system call that a thread is about to make.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SystemCall {
    pub(crate) number: i64,
    pub(crate) args: [u64; 6],
}

/// The real id of a thread. It differs from run to run, so no decision may depend on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RealThread(pid_t);

/// Why a thread's turn has ended.
#[derive(Debug)]
pub(crate) enum TurnEnd {
    Calls(SystemCall),
    Started(RealThread),
    /// It has called `posix_spawn`. [`TracedProgram::adopt`] must come before its next turn.
    Spawned(RealThread),
    Ended,
    /// It got this signal, which the program does not survive.
    Crashed(i32),
}

/// The memory of a traced program.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ProgramMemory(pid_t);

impl ProgramMemory {
    pub(crate) fn read(self, address: u64, into: &mut [u8]) -> bool {
        into.is_empty() || sys::read(self.0, address, into)
    }

    pub(crate) fn write(self, address: u64, bytes: &[u8]) -> bool {
        bytes.is_empty() || sys::write(self.0, address, bytes)
    }
}

/// A process whose threads all stand still, except during [`TracedProgram::run`]. Dropping it kills the process.
pub(crate) struct TracedProgram {
    id: pid_t,
    threads: BTreeMap<pid_t, user_regs_struct>,
    /// Unlike [`ProgramMemory`], this file can write to code.
    memory_file: File,
    wall_lead_address: u64,
}

impl TracedProgram {
    /// Starts a program, and holds it before its first instruction. `random` replaces the kernel's `AT_RANDOM`.
    pub(crate) fn start(mut command: Command, random: u128) -> io::Result<TracedProgram> {
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        // A traced thread stops at every signal, also at that of a terminal which changes its size.
        command.process_group(0);
        let id = sys::spawn(command, filter())?;
        if sys::wait(id)?.stopped_signal() != Some(libc::SIGTRAP) {
            return Err(io::Error::other("the program cannot be executed"));
        }
        sys::follow(id)?;
        TracedProgram::prepare(id, random)
    }

    /// Runs the child of a `posix_spawn` until it has loaded its program. Also returns the descriptors of its parent
    /// that it has taken as its standard output and error.
    pub(crate) fn adopt(RealThread(id): RealThread, random: u128) -> io::Result<(TracedProgram, [Option<u64>; 2])> {
        let mut outputs = [None; 2];
        sys::wait(id)?;
        loop {
            sys::resume(id, 0)?;
            let status = sys::wait(id)?;
            if status.into_raw() >> 8 == libc::SIGTRAP {
                return Ok((TracedProgram::prepare(id, random)?, outputs));
            }
            let registers = sys::registers(id)?;
            match (registers.orig_rax as i64, registers.rsi) {
                (libc::SYS_dup2, 0) => {}
                (libc::SYS_dup2, target @ (1 | 2)) => outputs[target as usize - 1] = Some(registers.rdi),
                (libc::SYS_exit_group, _) => return Err(io::Error::other("its child cannot be executed")),
                (number, _) => return Err(io::Error::other(format!("its child makes the system call {number}"))),
            }
            sys::set_registers(id, &user_regs_struct { orig_rax: u64::MAX, rax: registers.rsi, ..registers })?;
        }
    }

    fn prepare(id: pid_t, random: u128) -> io::Result<TracedProgram> {
        let memory_file = File::options().read(true).write(true).open(format!("/proc/{id}/mem"))?;
        let threads = BTreeMap::from([(id, sys::registers(id)?)]);
        let mut program = TracedProgram { id, threads, memory_file, wall_lead_address: 0 };

        let vector = fs::read(format!("/proc/{id}/auxv"))?;
        let words: Vec<u64> = vector.as_chunks().0.iter().copied().map(u64::from_le_bytes).collect();
        let auxiliary = |key| words.chunks(2).find(|pair| pair[0] == key).map_or(0, |pair| pair[1]);
        const HWCAP2_FSGSBASE: u64 = 2;
        if auxiliary(libc::AT_HWCAP2) & HWCAP2_FSGSBASE == 0 {
            return Err(io::Error::new(io::ErrorKind::Unsupported, "the processor or the kernel lacks FSGSBASE"));
        }
        let (memory, address) = (program.memory(), auxiliary(libc::AT_RANDOM));
        if !memory.read(address, &mut [0]) || !memory.write(address, &random.to_le_bytes()) {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "the memory of a child is out of reach"));
        }
        program.wall_lead_address = vdso::replace(&program.memory_file, auxiliary(libc::AT_SYSINFO_EHDR))?;
        Ok(program)
    }

    /// The id by which its parent knows the process. It differs from run to run.
    pub(crate) fn real_id(&self) -> i32 {
        self.id
    }

    pub(crate) fn main_thread(&self) -> RealThread {
        RealThread(self.id)
    }

    pub(crate) fn memory(&self) -> ProgramMemory {
        ProgramMemory(self.id)
    }

    /// Says by how many nanoseconds the wall clock is ahead of the monotonic one.
    pub(crate) fn set_wall_lead(&self, lead: u64) -> io::Result<()> {
        self.memory_file.write_all_at(&lead.to_le_bytes(), self.wall_lead_address)
    }

    /// Makes the main thread handle `SIGTERM` at the start of its next turn.
    pub(crate) fn terminate(&self) -> io::Result<()> {
        sys::signal(self.id, libc::SIGTERM)
    }

    fn registers(&mut self, thread: RealThread) -> &mut user_regs_struct {
        self.threads.get_mut(&thread.0).expect("only a living thread gets a turn")
    }

    /// Gives the thread's call this result. Without an answer, the real kernel runs the call.
    pub(crate) fn answer(&mut self, thread: RealThread, result: i64) {
        let registers = self.registers(thread);
        (registers.orig_rax, registers.rax) = (u64::MAX, result as u64);
    }

    /// Sets the thread's monotonic clock, and how often it may read a clock before its turn ends.
    pub(crate) fn set_clock(&mut self, thread: RealThread, nanos: u64, readings: u8) {
        self.registers(thread).gs_base = nanos / TICK * TICK + u64::from(readings);
    }

    pub(crate) fn readings_left(&self, thread: RealThread) -> Option<u8> {
        self.threads.get(&thread.0).map(|registers| registers.gs_base as u8)
    }

    /// Waits for the running thread. If the process is killed from outside, the kernel reports its main thread only
    /// after all others have been reaped. So that wait must not block.
    fn wait(&mut self, thread: pid_t) -> io::Result<ExitStatus> {
        let mut pause = Duration::from_micros(20);
        while thread == self.id && self.threads.len() > 1 {
            if let Some(status) = sys::try_wait(thread)? {
                return Ok(status);
            }
            if pause == LONGEST_PAUSE {
                self.threads.retain(|other, _| *other == thread || matches!(sys::try_wait(*other), Ok(None)));
            }
            std::thread::sleep(pause);
            pause = LONGEST_PAUSE.min(2 * pause);
        }
        sys::wait(thread)
    }

    /// Runs one thread until it stops again.
    pub(crate) fn run(&mut self, thread: RealThread) -> io::Result<TurnEnd> {
        sys::set_registers(thread.0, self.registers(thread))?;
        sys::resume(thread.0, 0)?;
        let mut status = self.wait(thread.0)?;
        while let Some(signal @ (libc::SIGTERM | libc::SIGCHLD)) = status.stopped_signal() {
            sys::resume(thread.0, if signal == libc::SIGTERM { signal } else { 0 })?;
            status = self.wait(thread.0)?;
        }
        let Some(signal) = status.stopped_signal() else {
            self.threads.remove(&thread.0);
            return Ok(status.signal().map_or(TurnEnd::Ended, TurnEnd::Crashed));
        };
        let registers = sys::registers(thread.0)?;
        *self.registers(thread) = registers;
        Ok(match status.into_raw() >> 16 {
            libc::PTRACE_EVENT_SECCOMP => {
                let user_regs_struct { orig_rax, rdi, rsi, rdx, r10, r8, r9, .. } = registers;
                TurnEnd::Calls(SystemCall { number: orig_rax as i64, args: [rdi, rsi, rdx, r10, r8, r9] })
            }
            libc::PTRACE_EVENT_CLONE => {
                let child = sys::new_thread(thread.0)?;
                sys::wait(child)?;
                self.threads.insert(child, sys::registers(child)?);
                TurnEnd::Started(RealThread(child))
            }
            libc::PTRACE_EVENT_VFORK => TurnEnd::Spawned(RealThread(sys::new_thread(thread.0)?)),
            libc::PTRACE_EVENT_FORK => return Err(io::Error::other("it forks, and only posix_spawn is simulated")),
            _ => TurnEnd::Crashed(signal),
        })
    }
}

impl Drop for TracedProgram {
    fn drop(&mut self) {
        // Once the main thread is reaped, its id may belong to another process.
        if self.threads.remove(&self.id).is_some() && sys::signal(self.id, libc::SIGKILL).is_ok() {
            // The kernel reports the main thread only after all others.
            for thread in self.threads.keys().chain([&self.id]) {
                while sys::wait(*thread).is_ok_and(|status| status.stopped_signal().is_some()) {}
            }
        }
    }
}
