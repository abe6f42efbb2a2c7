//! The descriptors of one process, and which of them are ready: `eventfd`, and the bookkeeping of `epoll`.

use std::collections::BTreeMap;

use crate::model::Errno;
use crate::model::disk::FileId;
use crate::model::network::{BROKEN, Network, READABLE, Readiness, SocketId, WRITABLE};
use crate::model::scheduler::{ActorId, Scheduler};
use crate::model::time::{NEVER, Nanos};

/// Lower numbers are left to the real kernel, which opens the program's libraries.
pub(super) const FIRST_DESCRIPTOR: i32 = 256;

/// An open file, which several descriptors may share.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct OpenId(usize);

#[derive(Clone, Copy, Debug)]
pub(super) enum OpenKind {
    File { id: FileId, position: usize },
    Socket(SocketId),
    Counter(u64),
    Poller,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Direction {
    In,
    Out,
}

/// What an `epoll` instance wants to know about one descriptor.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interest {
    pub(super) poller: OpenId,
    pub(super) descriptor: i32,
    pub(super) events: Readiness,
    pub(super) token: u64,
}

#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) kind: OpenKind,
    pub(super) flags: i32,
    /// Of a socket: how long a call may wait, by [`Direction`].
    pub(super) timeouts: [Nanos; 2],
    pub(super) interests: Vec<Interest>,
    /// Of a folder: the last name that was listed.
    pub(super) listed: String,
    /// Of a poller: the descriptors that have changed since it has last reported them.
    changed: Vec<(OpenId, i32)>,
    sleepers: Vec<ActorId>,
}

#[derive(Debug, Default)]
pub(crate) struct Descriptors {
    numbers: Vec<Option<OpenId>>,
    open: Vec<OpenFile>,
    sockets: BTreeMap<SocketId, OpenId>,
}

impl Descriptors {
    pub(super) fn add(&mut self, kind: OpenKind, flags: i32) -> i64 {
        let (id, (interests, listed, changed, sleepers)) = (OpenId(self.open.len()), Default::default());
        self.open.push(OpenFile { kind, flags, timeouts: [NEVER; 2], interests, listed, changed, sleepers });
        if let OpenKind::Socket(socket) = kind {
            self.sockets.insert(socket, id);
        }
        self.duplicate(id)
    }

    /// Takes the lowest free number, as Linux does, so that a stale descriptor meets another file.
    pub(super) fn duplicate(&mut self, id: OpenId) -> i64 {
        let free = self.numbers.iter().position(Option::is_none).unwrap_or(self.numbers.len());
        self.numbers.resize(self.numbers.len().max(free + 1), None);
        self.numbers[free] = Some(id);
        i64::from(FIRST_DESCRIPTOR) + free as i64
    }

    fn place(descriptor: u64) -> usize {
        (descriptor as i32).wrapping_sub(FIRST_DESCRIPTOR) as usize
    }

    pub(super) fn find(&self, descriptor: u64) -> Result<OpenId, Errno> {
        self.numbers.get(Self::place(descriptor)).copied().flatten().ok_or(libc::EBADF)
    }

    pub(super) fn get(&mut self, descriptor: u64) -> Result<&mut OpenFile, Errno> {
        self.find(descriptor).map(|id| &mut self.open[id.0])
    }

    /// Returns the socket that has lost its last descriptor.
    pub(super) fn close(&mut self, descriptor: u64) -> Result<Option<SocketId>, Errno> {
        let id = self.find(descriptor)?;
        self.numbers[Self::place(descriptor)] = None;
        if self.numbers.contains(&Some(id)) {
            return Ok(None);
        }
        self.open[id.0].interests.clear();
        let OpenKind::Socket(socket) = self.open[id.0].kind else { return Ok(None) };
        Ok(self.sockets.remove(&socket).map(|_| socket))
    }

    pub(crate) fn sockets(&self) -> impl Iterator<Item = SocketId> {
        self.sockets.keys().copied()
    }

    /// Wakes the thread at the next change of the file.
    pub(super) fn sleep_on(&mut self, id: OpenId, thread: ActorId) {
        let sleepers = &mut self.open[id.0].sleepers;
        sleepers.extend((!sleepers.contains(&thread)).then_some(thread));
    }

    pub(crate) fn on_socket_change(&mut self, socket: SocketId, events: Readiness, scheduler: &mut Scheduler) {
        if let Some(&id) = self.sockets.get(&socket) {
            self.on_change(id, events, scheduler);
        }
    }

    pub(super) fn on_change(&mut self, id: OpenId, events: Readiness, scheduler: &mut Scheduler) {
        self.open[id.0].sleepers.drain(..).for_each(|thread| scheduler.wake(thread));
        for interest in self.open[id.0].interests.clone() {
            self.tell_poller(id, interest, events, scheduler);
        }
    }

    pub(super) fn tell_poller(&mut self, id: OpenId, interest: Interest, events: Readiness, scheduler: &mut Scheduler) {
        if events & (interest.events | BROKEN) != 0 {
            let (changed, entry) = (&mut self.open[interest.poller.0].changed, (id, interest.descriptor));
            changed.extend((!changed.contains(&entry)).then_some(entry));
            self.on_change(interest.poller, READABLE, scheduler);
        }
    }

    pub(super) fn readiness(&self, id: OpenId, network: &Network) -> Readiness {
        let has_event = |entry: &(OpenId, i32)| self.event(id, *entry, network).is_some();
        match self.open[id.0].kind {
            OpenKind::Socket(socket) => network.readiness(socket),
            OpenKind::Counter(0) => WRITABLE,
            OpenKind::Counter(_) | OpenKind::File { .. } => READABLE | WRITABLE,
            OpenKind::Poller if self.open[id.0].changed.iter().any(has_event) => READABLE,
            OpenKind::Poller => 0,
        }
    }

    fn event(&self, poller: OpenId, (id, number): (OpenId, i32), network: &Network) -> Option<(Readiness, Interest)> {
        let interest = self.open[id.0].interests.iter().find(|it| (it.poller, it.descriptor) == (poller, number))?;
        let events = self.readiness(id, network) & (interest.events | BROKEN);
        (events != 0).then_some((events, *interest))
    }

    /// The events of a poller, each with its token.
    pub(super) fn take_events(&mut self, poller: OpenId, most: usize, network: &Network) -> Vec<(Readiness, u64)> {
        let mut found = Vec::new();
        for entry in std::mem::take(&mut self.open[poller.0].changed) {
            let Some((events, interest)) = self.event(poller, entry, network) else { continue };
            if found.len() == most || interest.events & libc::EPOLLET as u32 == 0 {
                self.open[poller.0].changed.push(entry);
            }
            found.extend((found.len() < most).then_some((events, interest.token)));
        }
        found
    }
}
