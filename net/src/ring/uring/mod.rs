//! The ring's operations as entries of an io_uring, and its completions as values.
//!
//! ```text
//!   accept (multishot)   recv (multishot, lent buffers)   send (one per connection)   read (files)
//! ```
//!
//! One system call submits all operations of a turn. If nothing waits there is no call: the kernel announces work in
//! shared memory.
//!
//! Reasons for some details: `SINGLE_ISSUER` and `COOP_TASKRUN` keep the kernel from interrupting the core. The
//! completion of a send is not suppressed, because it returns the buffer. Zero-copy sends cost more than copying
//! for replies of usual size. Direct descriptors, bundled receives and gaps between the buffers gain nothing beyond
//! the noise of ±3 % in an echo of small messages: the kernel's TCP takes nearly all of the time.

mod buffers;
mod queues;
mod setup;

use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

use gridkv_engine::disk::FileRead;
use io_uring::{cqueue, opcode, types};
use slab::Slab;

pub(super) use buffers::{Buffers, Lease};
use queues::UringQueues;
use setup::memlock;

use super::RingConfig;
use super::conn::ConnId;
use super::error::RingError;
use super::kernel::{ACCEPT_REST, Completion, KernelOperation, Operands, ReceivedBytes};
use super::lanes::Lanes;

/// Most bytes of a file in one operation; the rest follows.
const MAX_READ: usize = 1 << 30;
static REST: types::Timespec = types::Timespec::new().nsec(ACCEPT_REST.as_nanos() as u32);

/// The low byte of an entry's `user_data` is one of these. The other bits are a [`ConnId`] or an index.
const CANCEL: u8 = 0;
const RECV: u8 = 1;
const SEND: u8 = 2;
const CONNECT: u8 = 3;
const ACCEPT: u8 = 4;
const RESTING: u8 = 5;
const WATCH: u8 = 6;
const READ: u8 = 7;
const HANG_UP: u8 = 8;

#[inline]
fn user_data(operation: KernelOperation) -> u64 {
    let (kind, bits) = match operation {
        KernelOperation::Recv(conn) => (RECV, conn.to_bits()),
        KernelOperation::Send(conn) => (SEND, conn.to_bits()),
        KernelOperation::Connect(conn) => (CONNECT, conn.to_bits()),
        KernelOperation::HangUp(conn) => (HANG_UP, conn.to_bits()),
        KernelOperation::Accept(index) => (ACCEPT, index.into()),
        KernelOperation::Rest(index) => (RESTING, index.into()),
        KernelOperation::Watch(index) => (WATCH, index.into()),
    };
    bits << 8 | u64::from(kind)
}

/// An io_uring, and the reads from files that it has.
pub(super) struct Uring {
    pub(super) queues: UringQueues,
    /// Completions that have left the kernel's queue.
    pub(super) lanes: Lanes<cqueue::Entry>,
    /// Reads with their tags, from the submission to the last completion.
    reads: Slab<(FileRead, u64)>,
}

impl Uring {
    /// An io_uring for the calling thread, and its receive buffers, which only [`Uring::release`] frees.
    pub(super) fn new(config: &RingConfig) -> Result<(Uring, Buffers), RingError> {
        let queues = UringQueues::new(config.entries)?;
        let buffers = Buffers::new(config.buffers, config.buffer_len).ok_or_else(|| RingError::Memory {
            what: "its receive buffers",
            memlock: memlock(),
            source: io::ErrorKind::OutOfMemory.into(),
        })?;
        let (addr, count) = buffers.registration();
        // SAFETY: the entries have no destructor, and `release` unregisters them before it frees them.
        if let Err(error) = unsafe { queues.register_buffers(addr, count) } {
            // SAFETY: not registered, and no operation was ever queued.
            unsafe { buffers.free() };
            return Err(error);
        }
        Ok((Uring { queues, lanes: Lanes::default(), reads: Slab::new() }, buffers))
    }

    /// Queues an operation.
    ///
    /// # Safety
    ///
    /// The buffer of a send and the target of a connect must stay unchanged and in place until the last completion.
    #[inline(always)]
    pub(super) unsafe fn start(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        let fd = types::Fd(operands.fd(operation).as_raw_fd());
        let entry = match operation {
            KernelOperation::Recv(conn) if operands.reads_once(conn) => {
                let receive = opcode::Recv::new(fd, std::ptr::null_mut(), 0).buf_group(0);
                receive.build().flags(io_uring::squeue::Flags::BUFFER_SELECT)
            }
            KernelOperation::Recv(_) => opcode::RecvMulti::new(fd, 0).build(),
            KernelOperation::Send(conn) => {
                let part = operands.part_to_send(conn);
                opcode::Send::new(fd, part.as_ptr(), part.len() as u32)
                    .flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL)
                    .build()
            }
            KernelOperation::Connect(conn) => {
                let target = operands.target(conn);
                opcode::Connect::new(fd, target.as_ptr().cast(), target.len()).build()
            }
            KernelOperation::Accept(index) if operands.listeners[index as usize].is_local => {
                opcode::Accept::new(fd, std::ptr::null_mut(), std::ptr::null_mut()).flags(libc::SOCK_CLOEXEC).build()
            }
            KernelOperation::Accept(_) => opcode::AcceptMulti::new(fd).flags(libc::SOCK_CLOEXEC).build(),
            KernelOperation::HangUp(_) => opcode::PollAdd::new(fd, (libc::POLLERR | libc::POLLHUP) as u32).build(),
            KernelOperation::Rest(_) => opcode::Timeout::new(&REST).build(),
            // An alarm's poll goes on: it completes with each write.
            KernelOperation::Watch(index) => {
                opcode::PollAdd::new(fd, libc::POLLIN as u32).multi(operands.watches[index as usize].is_alarm).build()
            }
        };
        // SAFETY: the caller answers for buffer and target. The time is a static, the receive buffers outlive every
        // operation (see `release`), and the other entries point to nothing.
        unsafe { self.queues.push(entry.user_data(user_data(operation))) };
    }

    /// Asks to end an operation. The result of that is ignored: the operation itself reports everything.
    pub(super) fn cancel(&mut self, operation: KernelOperation) {
        let entry = opcode::AsyncCancel::new(user_data(operation)).build().user_data(CANCEL.into());
        // SAFETY: the entry points to nothing.
        unsafe { self.queues.push(entry) };
    }

    /// Begins to read a part of a file.
    pub(super) fn read(&mut self, read: FileRead, tag: u64) {
        let index = self.reads.insert((read, tag));
        self.read_on(index);
    }

    fn read_on(&mut self, index: usize) {
        let (file, offset, rest) = self.reads[index].0.rest();
        let fd = types::Fd(file.as_raw_fd());
        let entry = opcode::Read::new(fd, rest.as_mut_ptr(), rest.len().min(MAX_READ) as u32)
            .offset(offset)
            .build()
            .user_data((index as u64) << 8 | u64::from(READ));
        // SAFETY: the bytes are the heap memory of a buffer that stays in `reads`, untouched, until the completion;
        // `drop` forgets it if that does not come.
        unsafe { self.queues.push(entry) };
    }

    /// Whether the kernel uses the memory of a read.
    pub(super) fn is_reading(&self) -> bool {
        !self.reads.is_empty()
    }

    /// Moves all completions into the lanes.
    pub(super) fn sort(&mut self, operands: Operands<'_>) {
        while let Some(entry) = self.queues.reap() {
            let bits = entry.user_data() >> 8;
            let is_urgent = match entry.user_data() as u8 {
                RECV | SEND | CONNECT | HANG_UP => operands.is_urgent(KernelOperation::Recv(ConnId::from_bits(bits))),
                ACCEPT | RESTING => operands.is_urgent(KernelOperation::Accept(bits as u32)),
                kind => kind == WATCH,
            };
            self.lanes.push(entry, is_urgent);
        }
    }

    #[cold]
    fn reap_sorted(&mut self, operands: Operands<'_>) -> Option<cqueue::Entry> {
        self.sort(operands);
        self.lanes.pop()
    }

    /// Takes one completion.
    #[inline(always)]
    pub(super) fn reap<'a>(&mut self, buffers: &'a mut Buffers, operands: Operands<'_>) -> Option<Completion<'a>> {
        let entry = if self.lanes.len() == 0 { self.queues.reap() } else { self.reap_sorted(operands) }?;
        let (result, flags, bits) = (entry.result(), entry.flags(), entry.user_data() >> 8);
        let (conn, index, more) = (ConnId::from_bits(bits), bits as u32, cqueue::more(flags));
        Some(match entry.user_data() as u8 {
            RECV => {
                let bytes = cqueue::buffer_select(flags).map(|bid| buffers.lease(bid, result.max(0) as usize));
                Completion::Recv { conn, result, bytes: bytes.map(ReceivedBytes::Lent), more }
            }
            SEND => Completion::Send { conn, result },
            CONNECT => Completion::Connect { conn, result },
            HANG_UP => Completion::HangUp { conn, result },
            ACCEPT => {
                // SAFETY: the kernel has just made this descriptor for us; nobody else knows it.
                let socket = if result >= 0 { Ok(unsafe { OwnedFd::from_raw_fd(result) }) } else { Err(-result) };
                Completion::Accept { index, socket, more }
            }
            RESTING => Completion::Rest { index },
            WATCH => Completion::Watch { index, result, more },
            READ => self.on_read(index as usize, result),
            CANCEL => Completion::Nothing,
            other => unreachable!("no operation was submitted as {other}"),
        })
    }

    fn on_read(&mut self, index: usize, result: i32) -> Completion<'static> {
        let has_ended = match result {
            0.. => self.reads[index].0.advance(result as usize),
            _ => !matches!(-result, libc::EAGAIN | libc::EINTR),
        };
        if !has_ended {
            self.read_on(index);
            return Completion::Nothing;
        }
        let (read, tag) = self.reads.remove(index);
        Completion::Read {
            tag,
            read: Box::new(read),
            result: if result < 0 { Err(io::Error::from_raw_os_error(-result)) } else { Ok(()) },
        }
    }

    /// Frees the receive buffers, or leaks them if the kernel does not give them back.
    ///
    /// # Safety
    ///
    /// Every receive must have had its last completion, and none may be started afterwards.
    pub(super) unsafe fn release(&mut self, buffers: Buffers) {
        if self.queues.unregister_buffers() {
            // SAFETY: they are unregistered, and the caller answers for the receives.
            unsafe { buffers.free() };
        }
    }
}

impl Drop for Uring {
    fn drop(&mut self) {
        if self.is_reading() {
            std::mem::forget(std::mem::take(&mut self.reads));
        }
    }
}
