//! Answers the system calls of a node in the place of Linux. This file routes each call by its number.
//!
//! The real kernel only manages memory, starts threads, and reads files of the system. A call that is not
//! listed here fails the run, so nothing of the real machine can slip into it. A call that must wait is tried again
//! whenever its thread wakes.

mod call;
mod children;
mod descriptors;
mod files;
mod sockets;
mod streams;
mod waits;

pub(crate) use call::{CallContext, Hardware, NoResult, ProcessState, ThreadState};
use call::{CallResult, MEMORY_BYTES, load_text};
use descriptors::{FIRST_DESCRIPTOR, OpenKind};
use files::HERE;
use waits::Timeout;

use crate::model::disk::FileEdit;
use crate::model::time::{MICRO, SECOND};
use crate::trace::{ProgramMemory, SystemCall};

/// Whether the call reads the program or a library, for the loader or a backtrace. The real kernel runs such a call.
pub(crate) fn reads_program(SystemCall { number, args }: SystemCall, memory: ProgramMemory) -> bool {
    let is_program =
        |path: String| ["/lib", "/usr/", "/etc/ld.so", "/proc/self/exe"].iter().any(|it| path.starts_with(it));
    match number {
        libc::SYS_openat => {
            args[2] as i32 & !libc::O_CLOEXEC == libc::O_RDONLY && load_text(memory, args[1]).is_ok_and(is_program)
        }
        libc::SYS_read
        | libc::SYS_pread64
        | libc::SYS_fstat
        | libc::SYS_newfstatat
        | libc::SYS_statx
        | libc::SYS_fcntl
        | libc::SYS_close => (3..FIRST_DESCRIPTOR).contains(&(args[0] as i32)),
        _ => false,
    }
}

/// The bytes of a write to the standard output, unless that is a file. Such a call ends no turn, so a `println!` that
/// is added to a node leaves its run as it is.
pub(crate) fn printed_text(call: SystemCall, memory: ProgramMemory, process: &ProcessState) -> Option<Vec<u8>> {
    let is_print = call.number == libc::SYS_write && call.args[0] == 1 && process.outputs[0].is_none();
    let mut text = is_print.then(|| vec![0; call.args[2] as usize])?;
    memory.read(call.args[1], &mut text).then_some(text)
}

/// Whether the call passes bytes or a wake-up to a socket, a file or another core.
pub(crate) fn moves_bytes(call: SystemCall) -> bool {
    matches!(
        call.number,
        libc::SYS_write | libc::SYS_writev | libc::SYS_pwrite64 | libc::SYS_sendto | libc::SYS_sendmsg
    )
}

impl CallContext<'_> {
    pub(crate) fn answer(&mut self, call: SystemCall) -> CallResult {
        let result = self.route(call);
        if !matches!(result, Err(NoResult::Waits)) {
            (self.thread.deadline, self.thread.is_signalled) = (None, false);
        }
        result
    }

    fn route(&mut self, SystemCall { number, args }: SystemCall) -> CallResult {
        let [a, b, c, d, e, _] = args;
        match number {
            libc::SYS_clock_gettime => self.read_clock(a, b, 1),
            libc::SYS_gettimeofday => self.read_clock(0, a, MICRO),
            libc::SYS_time if a == 0 => Ok((self.hardware.clock.wall(self.now) / SECOND) as i64),
            libc::SYS_nanosleep => self.sleep(Timeout::After(a)),
            libc::SYS_clock_nanosleep if b == 0 => self.sleep(Timeout::After(c)),
            libc::SYS_clock_nanosleep => self.sleep(Timeout::At { address: c, is_wall: a == 0 }),
            libc::SYS_futex => self.futex(a, b as i32, c as u32, d),
            libc::SYS_poll => self.poll(a, b, Timeout::Millis(c)),
            libc::SYS_ppoll => self.poll(a, b, Timeout::After(c)),
            libc::SYS_epoll_create1 => Ok(self.process.descriptors.add(OpenKind::Poller, 0)),
            libc::SYS_epoll_ctl => self.epoll_control(a, b as i32, c, d),
            libc::SYS_epoll_wait | libc::SYS_epoll_pwait => self.epoll_wait(a, b, c, Timeout::Millis(d)),
            libc::SYS_epoll_pwait2 => self.epoll_wait(a, b, c, Timeout::After(d)),
            libc::SYS_eventfd2 => Ok(self.process.descriptors.add(OpenKind::Counter(a), b as i32)),

            libc::SYS_read => self.read(a, b, c),
            libc::SYS_write => self.write(a, self.load(b, c)?),
            libc::SYS_writev => self.write(a, self.gather(b, c)?),
            libc::SYS_close => self.close(a),
            libc::SYS_fcntl => self.fcntl(a, b as i32, c as i32),
            libc::SYS_ioctl => self.ioctl(a, b, c),

            libc::SYS_socket => self.open_socket(a as i32, b),
            libc::SYS_socketpair => self.open_socket_pair(b, d),
            libc::SYS_bind => self.socket(a).and_then(|id| self.bind(id, b)),
            libc::SYS_listen => self.socket(a).map(|id| self.network.listen(id)).and(Ok(0)),
            libc::SYS_accept4 => self.accept(a, b, c, d),
            libc::SYS_connect => self.connect(a, b),
            libc::SYS_getsockname => self.socket_name(a, b, c, false),
            libc::SYS_getpeername => self.socket_name(a, b, c, true),
            libc::SYS_getsockopt => self.socket_option(a, (b as i32, c as i32), d, e),
            libc::SYS_setsockopt => self.set_socket_option(a, (b as i32, c as i32), d),
            libc::SYS_sendto => self.send(a, self.load(b, c)?, d, e),
            libc::SYS_sendmsg => self.send_message(a, b, c),
            libc::SYS_recvfrom => self.receive(args),
            libc::SYS_shutdown => self.socket(a).map(|id| self.network.shut_down(self.now, id, b as i32)).and(Ok(0)),

            libc::SYS_open => self.open(HERE, a, b as i32),
            libc::SYS_openat => self.open(a, b, c as i32),
            libc::SYS_pread64 => self.read_at(a, b, c, d as usize),
            libc::SYS_pwrite64 => self.edit(a, FileEdit::Write { at: d as usize, bytes: self.load(b, c)? }),
            libc::SYS_ftruncate => self.edit(a, FileEdit::Resize(b as usize)),
            libc::SYS_lseek => self.seek(a, b as i64, c as i32),
            libc::SYS_fsync | libc::SYS_fdatasync => self.sync(a),
            libc::SYS_mkdir => self.make_folder(HERE, a),
            libc::SYS_unlink => self.remove(HERE, a, false),
            libc::SYS_rmdir => self.remove(HERE, a, true),
            libc::SYS_unlinkat => self.remove(a, b, c as i32 == libc::AT_REMOVEDIR),
            libc::SYS_rename => self.rename(a, b),
            libc::SYS_linkat => self.find(a, b).and_then(|id| self.link(id, c, d)),
            libc::SYS_getdents64 => self.list(a, b, c),
            libc::SYS_fstat => self.file(a).and_then(|(id, _)| self.describe(id, b, false)),
            libc::SYS_newfstatat => self.find(a, b).and_then(|id| self.describe(id, c, false)),
            libc::SYS_statx => self.find(a, b).and_then(|id| self.describe(id, e, true)),
            libc::SYS_statfs | libc::SYS_fstatfs => self.describe_disk(b),
            libc::SYS_access | libc::SYS_chmod | libc::SYS_listxattr => self.find(HERE, a).and(Ok(0)),
            libc::SYS_readlink if load_text(self.memory, a)? == "/proc/self/exe" => self.store(b, b"/proc/self/exe"),
            libc::SYS_readlink => self.find(HERE, a).and(Err(libc::EINVAL.into())),
            libc::SYS_getcwd => self.store(a, b"/\0"),

            libc::SYS_getrandom => {
                let bytes = Vec::from_iter((0..b).map(|_| self.chance.any() as u8));
                self.store(a, &bytes)
            }
            libc::SYS_getpid | libc::SYS_gettid => Ok(self.process.pid),
            libc::SYS_sched_getaffinity => self.store(c, &((1_u64 << self.hardware.cpus) - 1).to_le_bytes()),
            libc::SYS_getcpu => self.store(a, &[0; 4]).and(self.store(b, &[0; 4])).and(Ok(0)),
            libc::SYS_prlimit64 => {
                self.store_words(d, &[if b as u32 == libc::RLIMIT_NOFILE { 1 << 20 } else { !0 }; 2])
            }
            libc::SYS_getrusage => self.store_words(b, &[0; 18]),
            libc::SYS_sysinfo => self.store_words(a, &[0, 0, 0, 0, MEMORY_BYTES, MEMORY_BYTES, 0, 0, 0, 0, 0, 0, 0, 1]),
            libc::SYS_uname => {
                let fields = ["Linux", "lockstep", "6.1.0", "", "x86_64", ""].map(|field| format!("{field:\0<65}"));
                self.store(a, fields.concat().as_bytes()).and(Ok(0))
            }

            // These change nothing on a machine with one user, enough room, and a folder for each node.
            libc::SYS_fallocate if b as i32 == libc::FALLOC_FL_KEEP_SIZE => Ok(0),
            libc::SYS_flock | libc::SYS_fchmod | libc::SYS_fchown | libc::SYS_fadvise64 => Ok(0),
            libc::SYS_getuid | libc::SYS_geteuid | libc::SYS_getgid | libc::SYS_getegid => Ok(0),
            libc::SYS_sched_setaffinity | libc::SYS_sched_yield => Ok(0),
            // Programs have another way for these.
            libc::SYS_copy_file_range | libc::SYS_sendfile | libc::SYS_io_uring_setup => Err(libc::ENOSYS.into()),

            libc::SYS_kill => self.signal_child(a as i32, b as i32),
            libc::SYS_wait4 => self.wait_for_child(a as i32, b, c as i32),
            libc::SYS_exit => Err(NoResult::EndsThread),
            libc::SYS_exit_group => Err(NoResult::Exits(a as i32)),
            libc::SYS_tgkill if c as i32 == libc::SIGABRT => Err(NoResult::Aborts),
            _ => Err(NoResult::Unknown),
        }
    }
}
