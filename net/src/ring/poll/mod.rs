//! The ring's operations as ordinary system calls, made when `mio` (epoll, kqueue) says that they will not block.
//!
//! ```text
//!   start ─┬─ send ──▶ sends ── enter: write ───────────────┐
//!          └─ others: wait for readiness ── enter: look ──▶ steps ── reap: read, accept ──▶ Completion
//! ```
//!
//! Readiness comes as edges: once, until a call has found the socket empty. So each connection remembers that it is
//! `readable`, also while its reads are paused. A read that does not fill the buffer has emptied the socket, which
//! saves the call that would say so. That does not hold once the peer has closed: its end is still to be read.
//!
//! Unlike io_uring, this shows new events only to a system call. [`Poller::has_news`] knows of earlier ones alone, and
//! a busy thread looks every [`BETWEEN_LOOKS`].
//!
//! Not here: reads from files, for which there is no readiness (`files`).

mod files;

use std::collections::VecDeque;
use std::io::{self, ErrorKind};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use gridkv_engine::disk::FileRead;
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use rustix::io::ioctl_fionbio;
use socket2::SockRef;

use files::FileReaders;

use super::RingConfig;
use super::conn::ConnId;
use super::error::RingError;
use super::kernel::{ACCEPT_REST, Completion, KernelOperation, Operands, ReceivedBytes};
use super::lanes::Lanes;
use crate::system;

/// Least time between two looks at the sockets. A turn that only serves siblings takes little more than a look.
pub(super) const BETWEEN_LOOKS: Duration = Duration::from_micros(4);
/// Completions of a turn beyond those known at its start: further reads of the same sockets, further accepts.
const FOLLOWING_STEPS: usize = 64;

/// The low bits of a token are one of these, the others an index. An event for a former owner of the index only
/// causes a call that finds nothing.
const CONNECTION: usize = 0;
const LISTENER: usize = 1;
const WATCH: usize = 2;
const FILES: usize = 3;

fn token(operation: KernelOperation) -> Token {
    let (kind, index) = match operation {
        KernelOperation::Recv(conn)
        | KernelOperation::Send(conn)
        | KernelOperation::Connect(conn)
        | KernelOperation::HangUp(conn) => (CONNECTION, conn.index()),
        KernelOperation::Accept(index) | KernelOperation::Rest(index) => (LISTENER, index as usize),
        KernelOperation::Watch(index) => (WATCH, index as usize),
    };
    Token(index << 2 | kind)
}

/// What `reap` does next.
pub(super) enum PollStep {
    Read(ConnId),
    Accept(u32),
    /// Reports that an alarm has rung.
    Alarm(u32),
    /// Reports the last completion of an operation, with this result.
    End(KernelOperation, i32),
}

/// What is known of a descriptor.
#[derive(Clone, Copy, Default)]
struct DescriptorState {
    /// The connection that this is about; none for listeners and watches.
    conn: Option<ConnId>,
    /// The events that are asked for, once it is registered.
    interest: Option<Interest>,
    /// A receive, an accept or a watch is under way.
    wanted: bool,
    /// A read or an accept may find something.
    readable: bool,
    /// The peer has closed, or the connection broke.
    ending: bool,
    /// A [`KernelOperation::HangUp`] is under way.
    awaits_reset: bool,
    /// A step that reads or accepts is in the queue.
    queued: bool,
    /// The send or connect that waits until the socket is writable.
    blocked: Option<KernelOperation>,
}

impl DescriptorState {
    /// Whether to queue a step now. If so, it counts as queued.
    #[inline]
    fn is_due(&mut self) -> bool {
        let due = self.wanted && self.readable && !self.queued;
        self.queued |= due;
        due
    }
}

/// The operations under way on one `mio::Poll`.
pub(super) struct Poller {
    poll: Poll,
    events: Events,
    /// By the kind in a token, then by index.
    known: [Vec<DescriptorState>; 3],
    /// Sends for the next enter.
    sends: Vec<ConnId>,
    steps: VecDeque<PollStep>,
    /// Steps that come before those.
    pub(super) lanes: Lanes<PollStep>,
    /// Listeners that pause, and until when; the earliest first.
    resting: VecDeque<(u32, Instant)>,
    files: FileReaders,
    next_look: Instant,
}

impl Poller {
    pub(super) fn new(config: &RingConfig) -> Result<Poller, RingError> {
        let failed = |source| RingError::Setup { what: "make its event queue", source };
        let poll = Poll::new().map_err(failed)?;
        let files = FileReaders::new(mio::Waker::new(poll.registry(), Token(FILES)).map_err(failed)?);
        Ok(Poller {
            poll,
            events: Events::with_capacity(config.entries as usize),
            known: Default::default(),
            sends: Vec::new(),
            steps: VecDeque::new(),
            lanes: Lanes::default(),
            resting: VecDeque::new(),
            files,
            next_look: Instant::now(),
        })
    }

    /// Begins an operation. A send is written by the next enter, as io_uring would.
    #[inline]
    pub(super) fn start(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        let started = match operation {
            KernelOperation::Send(conn) => return self.sends.push(conn),
            KernelOperation::Rest(index) => return self.resting.push_back((index, Instant::now() + ACCEPT_REST)),
            KernelOperation::Connect(conn) => self.connect(conn, operands),
            KernelOperation::Recv(_) | KernelOperation::Accept(_) => self.want(operation, operands),
            KernelOperation::HangUp(_) => {
                self.prepare(operation, operands).map(|()| self.readiness(operation).awaits_reset = true)
            }
            // Asking again repeats the edge, if data is left.
            KernelOperation::Watch(_) => {
                self.ask(operation, operands, Interest::READABLE).map(|()| self.readiness(operation).wanted = true)
            }
        };
        if let Err(error) = started {
            self.end(operation, failure(&error));
        }
    }

    /// Ends an operation, unless it has ended already.
    pub(super) fn cancel(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        let before = self.sends.len() + self.resting.len();
        let known = self.readiness(operation);
        let waited = match operation {
            KernelOperation::Recv(_) | KernelOperation::Accept(_) | KernelOperation::Watch(_) => {
                std::mem::take(&mut known.wanted)
            }
            KernelOperation::HangUp(_) => std::mem::take(&mut known.awaits_reset),
            _ => known.blocked.take_if(|blocked| *blocked == operation).is_some(),
        };
        match operation {
            KernelOperation::Recv(_) | KernelOperation::Connect(_) | KernelOperation::HangUp(_) => {}
            KernelOperation::Send(conn) => self.sends.retain(|other| *other != conn),
            KernelOperation::Accept(_) | KernelOperation::Watch(_) => self.forget(operation, operands),
            KernelOperation::Rest(index) => {
                self.resting.retain(|(other, _)| *other != index);
                self.forget(operation, operands);
            }
        }
        if waited || self.sends.len() + self.resting.len() < before {
            self.end(operation, -libc::ECANCELED);
        }
    }

    /// Asks for no more events of the operation's descriptor. Closing it does that only if it has no duplicate.
    pub(super) fn forget(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        if self.readiness(operation).interest.take().is_some() {
            // If this fails, further events find nothing that waits for them.
            let _ = self.poll.registry().deregister(&mut SourceFd(&operands.fd(operation).as_raw_fd()));
        }
    }

    pub(super) fn read(&mut self, read: FileRead, tag: u64) {
        self.files.start(read, tag);
    }

    /// Whether there is something to send, or to reap.
    #[inline]
    pub(super) fn has_news(&self) -> bool {
        !self.sends.is_empty() || self.reapable() > 0
    }

    /// Whether an enter is due.
    #[inline]
    pub(super) fn wants_enter(&self) -> bool {
        !self.sends.is_empty() || Instant::now() >= self.next_look
    }

    /// Most completions to reap in this turn; 0 if there is none.
    #[inline]
    pub(super) fn reapable(&self) -> usize {
        match self.steps.len() + self.lanes.len() + self.files.finished() {
            0 => 0,
            known => known + FOLLOWING_STEPS,
        }
    }

    /// Writes what is to be sent, and looks at the sockets. Never blocks.
    pub(super) fn enter(&mut self, operands: Operands<'_>) -> io::Result<()> {
        self.enter_and_wait(Some(Duration::ZERO), operands)
    }

    /// As [`Poller::enter`], but waits for an event or the end of `timeout`, which counts in whole milliseconds.
    pub(super) fn enter_and_wait(&mut self, timeout: Option<Duration>, operands: Operands<'_>) -> io::Result<()> {
        let mut sends = std::mem::take(&mut self.sends);
        sends.drain(..).for_each(|conn| self.write(conn, operands));
        self.sends = sends;

        let rest = self.deadline().map(|until| until.saturating_duration_since(Instant::now()));
        let timeout = if self.reapable() > 0 { Some(Duration::ZERO) } else { timeout.into_iter().chain(rest).min() };
        let mut events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        let looked = self.poll.poll(&mut events, timeout);
        events.iter().for_each(|event| self.on_event(event, operands));
        self.events = events;

        let now = Instant::now();
        self.next_look = now + BETWEEN_LOOKS;
        while let Some(&(index, _)) = self.resting.front().filter(|(_, until)| *until <= now) {
            self.resting.pop_front();
            self.end(KernelOperation::Rest(index), 0);
        }
        looked.or_else(|error| if error.kind() == ErrorKind::Interrupted { Ok(()) } else { Err(error) })
    }

    /// When an enter is due although no event has come.
    pub(super) fn deadline(&self) -> Option<Instant> {
        self.resting.front().map(|(_, until)| *until)
    }

    /// Readable while events wait.
    pub(super) fn wake_fd(&self) -> BorrowedFd<'_> {
        self.poll.registry().as_fd()
    }

    /// Its descriptor always tells. After a sleep, events probably wait.
    pub(super) fn set_wakeups(&mut self, on: bool) {
        if !on {
            self.next_look = Instant::now();
        }
    }

    /// Moves all steps into the lanes.
    pub(super) fn sort(&mut self, operands: Operands<'_>) {
        for step in self.steps.drain(..) {
            let operation = match step {
                PollStep::Read(conn) => KernelOperation::Recv(conn),
                PollStep::Accept(index) => KernelOperation::Accept(index),
                PollStep::Alarm(index) => KernelOperation::Watch(index),
                PollStep::End(operation, _) => operation,
            };
            self.lanes.push(step, operands.is_urgent(operation));
        }
    }

    #[cold]
    fn next_sorted(&mut self, operands: Operands<'_>) -> Option<PollStep> {
        self.sort(operands);
        self.lanes.pop()
    }

    /// Takes one completion. Received bytes are in `buffer`.
    #[inline]
    pub(super) fn reap<'a>(&mut self, buffer: &'a mut [u8], operands: Operands<'_>) -> Option<Completion<'a>> {
        if let Some((read, tag, result)) = self.files.take() {
            return Some(Completion::Read { tag, read: Box::new(read), result });
        }
        Some(match if self.lanes.len() == 0 { self.steps.pop_front() } else { self.next_sorted(operands) }? {
            PollStep::Read(conn) => self.receive(conn, buffer, operands),
            PollStep::Accept(index) => self.accept(index, operands),
            PollStep::Alarm(index) => Completion::Watch { index, result: libc::POLLIN.into(), more: true },
            PollStep::End(operation, result) => match operation {
                KernelOperation::Recv(conn) => Completion::Recv { conn, result, bytes: None, more: false },
                KernelOperation::Send(conn) => Completion::Send { conn, result },
                KernelOperation::Connect(conn) => Completion::Connect { conn, result },
                KernelOperation::HangUp(conn) => Completion::HangUp { conn, result },
                KernelOperation::Accept(index) => Completion::Accept { index, socket: Err(-result), more: false },
                KernelOperation::Rest(index) => Completion::Rest { index },
                KernelOperation::Watch(index) => Completion::Watch { index, result, more: false },
            },
        })
    }

    #[inline]
    fn end(&mut self, operation: KernelOperation, result: i32) {
        self.steps.push_back(PollStep::End(operation, result));
    }

    /// What is known of an operation's descriptor. That of a former connection at the same place is forgotten.
    #[inline(always)]
    fn readiness(&mut self, operation: KernelOperation) -> &mut DescriptorState {
        let Token(token) = token(operation);
        let (all, index) = (&mut self.known[token & 3], token >> 2);
        if all.len() <= index {
            all.resize(index + 1, DescriptorState::default());
        }
        if let KernelOperation::Recv(conn)
        | KernelOperation::Send(conn)
        | KernelOperation::Connect(conn)
        | KernelOperation::HangUp(conn) = operation
            && all[index].conn != Some(conn)
        {
            all[index] = DescriptorState { conn: Some(conn), ..DescriptorState::default() };
        }
        &mut all[index]
    }

    /// Asks for these events of the operation's descriptor from now on.
    fn ask(&mut self, operation: KernelOperation, operands: Operands<'_>, interest: Interest) -> io::Result<()> {
        let source = &mut SourceFd(&operands.fd(operation).as_raw_fd());
        match self.readiness(operation).interest {
            Some(_) => self.poll.registry().reregister(source, token(operation), interest)?,
            None => self.poll.registry().register(source, token(operation), interest)?,
        }
        self.readiness(operation).interest = Some(interest);
        Ok(())
    }

    /// Makes a socket ready for its first operation.
    #[inline]
    fn prepare(&mut self, operation: KernelOperation, operands: Operands<'_>) -> io::Result<()> {
        if self.readiness(operation).interest.is_none() {
            ioctl_fionbio(operands.fd(operation), true)?;
            self.ask(operation, operands, Interest::READABLE)?;
        }
        Ok(())
    }

    /// Begins a receive or an accept.
    fn want(&mut self, operation: KernelOperation, operands: Operands<'_>) -> io::Result<()> {
        self.prepare(operation, operands)?;
        self.readiness(operation).wanted = true;
        self.queue_if_due(operation);
        Ok(())
    }

    #[inline]
    fn queue_if_due(&mut self, operation: KernelOperation) {
        if self.readiness(operation).is_due() {
            self.steps.push_back(match operation {
                KernelOperation::Recv(conn) => PollStep::Read(conn),
                KernelOperation::Accept(index) => PollStep::Accept(index),
                other => unreachable!("{other:?} does not read"),
            });
        }
    }

    /// Lets a send or a connect wait until its socket is writable.
    fn block(&mut self, operation: KernelOperation, operands: Operands<'_>) -> io::Result<()> {
        self.ask(operation, operands, Interest::READABLE | Interest::WRITABLE)?;
        self.readiness(operation).blocked = Some(operation);
        Ok(())
    }

    fn connect(&mut self, conn: ConnId, operands: Operands<'_>) -> io::Result<()> {
        let operation = KernelOperation::Connect(conn);
        let fd = operands.fd(operation);
        ioctl_fionbio(fd, true)?;
        match SockRef::from(&fd).connect(operands.target(conn)) {
            Err(error) if !matches!(error.raw_os_error(), Some(libc::EINPROGRESS | libc::EINTR)) => Err(error),
            _ => self.block(operation, operands),
        }
    }

    #[inline]
    fn write(&mut self, conn: ConnId, operands: Operands<'_>) {
        let operation = KernelOperation::Send(conn);
        let (fd, part) = (operands.fd(operation), operands.part_to_send(conn));
        let prepared = self.prepare(operation, operands);
        match prepared.and_then(|()| SockRef::from(&fd).send_with_flags(part, libc::MSG_NOSIGNAL)) {
            Ok(sent) => self.end(operation, sent as i32),
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                if let Err(error) = self.block(operation, operands) {
                    self.end(operation, failure(&error));
                }
            }
            Err(error) => self.end(operation, failure(&error)),
        }
    }

    #[inline]
    fn on_event(&mut self, event: &Event, operands: Operands<'_>) {
        let (kind, index) = (event.token().0 & 3, event.token().0 >> 2);
        if kind == FILES {
            return self.files.collect();
        }
        let known = &mut self.known[kind][index];
        known.ending |= event.is_read_closed() || event.is_error();
        known.readable |= event.is_readable() || known.ending;
        let index = index as u32;
        match known.conn {
            Some(conn) => {
                let is_reset = event.is_error() && std::mem::take(&mut known.awaits_reset);
                if let Some(blocked) = known.blocked.filter(|_| event.is_writable() || event.is_write_closed()) {
                    self.unblock(blocked, operands);
                }
                self.queue_if_due(KernelOperation::Recv(conn));
                if is_reset {
                    self.end(KernelOperation::HangUp(conn), libc::POLLERR.into());
                }
            }
            None if kind == LISTENER => self.queue_if_due(KernelOperation::Accept(index)),
            None if !known.wanted => {}
            None if operands.watches[index as usize].is_alarm => {
                system::keep_alarm_working(operands.fd(KernelOperation::Watch(index)));
                self.steps.push_back(PollStep::Alarm(index));
            }
            None => {
                known.wanted = false;
                self.end(KernelOperation::Watch(index), libc::POLLIN.into());
            }
        }
    }

    #[cold]
    fn unblock(&mut self, operation: KernelOperation, operands: Operands<'_>) {
        let fd = operands.fd(operation);
        let socket = SockRef::from(&fd);
        let result = match operation {
            KernelOperation::Connect(_) => match socket.take_error() {
                Ok(Some(error)) | Err(error) => failure(&error),
                Ok(None) if socket.peer_addr().is_ok() => 0,
                // The event was not about this socket.
                Ok(None) => return,
            },
            // The ring starts it again.
            _ => -libc::EAGAIN,
        };
        self.readiness(operation).blocked = None;
        // Some sockets report each byte that their peer takes. If this fails, they go on doing so, to no harm.
        let _ = self.ask(operation, operands, Interest::READABLE);
        self.end(operation, result);
    }

    #[inline]
    fn receive<'a>(&mut self, conn: ConnId, buffer: &'a mut [u8], operands: Operands<'_>) -> Completion<'a> {
        let operation = KernelOperation::Recv(conn);
        let known = &mut self.known[CONNECTION][conn.index()];
        // The place may belong to another connection by now.
        if known.conn != Some(conn) || !(std::mem::take(&mut known.queued) && known.wanted) {
            return Completion::Nothing;
        }
        let result = match rustix::net::recv(operands.fd(operation), &mut *buffer, rustix::net::RecvFlags::empty()) {
            Ok((len @ 1.., _)) => {
                known.readable = len == buffer.len() || known.ending;
                self.queue_if_due(operation);
                let bytes = Some(ReceivedBytes::Own(&mut buffer[..len]));
                return Completion::Recv { conn, result: len as i32, bytes, more: true };
            }
            Err(rustix::io::Errno::AGAIN) => {
                known.readable = false;
                return Completion::Nothing;
            }
            Ok(_) => 0,
            Err(errno) => -errno.raw_os_error(),
        };
        known.wanted = false;
        Completion::Recv { conn, result, bytes: None, more: false }
    }

    fn accept(&mut self, index: u32, operands: Operands<'_>) -> Completion<'static> {
        let operation = KernelOperation::Accept(index);
        let known = self.readiness(operation);
        if !(std::mem::take(&mut known.queued) && known.wanted) {
            return Completion::Nothing;
        }
        match SockRef::from(&operands.fd(operation)).accept() {
            Ok((socket, _)) => {
                // Asking again repeats the edge at the next look, if another ring has not taken the next client.
                if operands.listeners[index as usize].is_local {
                    self.readiness(operation).readable = self.ask(operation, operands, Interest::READABLE).is_err();
                }
                self.queue_if_due(operation);
                Completion::Accept { index, socket: Ok(OwnedFd::from(socket)), more: true }
            }
            Err(error) if error.kind() == ErrorKind::WouldBlock => {
                known.readable = false;
                Completion::Nothing
            }
            Err(error) => {
                known.wanted = false;
                Completion::Accept { index, socket: Err(-failure(&error)), more: false }
            }
        }
    }
}

/// An error as the result of a completion.
fn failure(error: &io::Error) -> i32 {
    -error.raw_os_error().unwrap_or(libc::EIO)
}
