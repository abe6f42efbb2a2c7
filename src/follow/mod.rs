//! Follows a Redis or Valkey server, the node's **primary**: copies its strings, then applies its changes.
//!
//! ```text
//!   primary ── snapshot (RDB), then its changes ──▶ thread ── commands ──▶ a connection of core 0
//!      ▲                                              │  ▲                        │
//!      └──────────── how far they are applied ────────┘  └──────── replies ───────┘
//! ```
//!
//! To the cores the primary is one more client, whose writes are accepted while those of others are refused. So its
//! changes take the ordinary path, in order, into the log on disk too. The thread may block; no core waits for it.
//!
//! The primary also decides when keys end. Nothing expires here by itself meanwhile, because its changes come late: one
//! may prolong a key whose time is over when it arrives.
//!
//! | file | decides |
//! |---|---|
//! | `link` | connecting, copying, and what happens after a failure |
//! | `failure` | why a connection to the primary ends |
//! | `apply` | how the snapshot and the changes reach this node |
//! | this file | what the cores know about it |

mod apply;
mod failure;
mod link;

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::thread;

use gridkv_engine::Millis;
use gridkv_engine::hash::Keyspace;
use gridkv_net::session::ClientAccess;

use crate::Error;
use crate::clock::unix_ms;
use crate::config::Secret;

/// How far the link to the primary is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum LinkState {
    /// There is no connection; the thread tries again and again.
    Down,
    /// The primary makes a snapshot.
    Waiting,
    /// The snapshot arrives.
    Copying,
    /// Changes arrive and are applied.
    Up,
}

/// The link to a primary, as its thread and all cores see it. Counters are updated by the thread.
#[derive(Debug)]
pub(crate) struct PrimaryLink {
    pub(crate) host: String,
    pub(crate) port: u16,
    stop: AtomicBool,
    state: AtomicU8,
    /// The node has only a part of the primary's data.
    is_partial: AtomicBool,
    /// The position in the primary's history up to which changes were read, and applied.
    read: AtomicU64,
    applied: AtomicU64,
    /// Unix milliseconds when the primary last sent something, and when the link went down.
    heard: AtomicU64,
    down_since: AtomicU64,
    /// Bytes of the snapshot, if the primary has said it, and how many have arrived.
    copy_bytes: AtomicU64,
    copied_bytes: AtomicU64,
    /// Commands and keys that were left out, because there are only strings here.
    left_out: AtomicU64,
    /// Disconnected when the thread has ended.
    ended: flume::Receiver<()>,
}

/// What a thread needs to follow a primary.
pub(crate) struct LinkStart {
    pub(crate) link: Arc<PrimaryLink>,
    pub(crate) user: String,
    pub(crate) password: Option<Secret>,
    /// The port of this node that the primary shows.
    pub(crate) listens: u16,
    pub(crate) keyspace: Keyspace,
    /// Longest value that this node takes.
    pub(crate) max_value: usize,
    /// Dropped with the thread.
    _alive: flume::Sender<()>,
}

impl PrimaryLink {
    /// A link that is not started yet. Whoever drops the sender ends it.
    pub(crate) fn new(host: String, port: u16) -> (Arc<PrimaryLink>, flume::Sender<()>) {
        let (alive, ended) = flume::bounded(0);
        let link = PrimaryLink {
            host,
            port,
            stop: AtomicBool::new(false),
            state: AtomicU8::new(LinkState::Down as u8),
            is_partial: AtomicBool::new(false),
            read: AtomicU64::new(0),
            applied: AtomicU64::new(0),
            heard: AtomicU64::new(unix_ms()),
            down_since: AtomicU64::new(unix_ms()),
            copy_bytes: AtomicU64::new(0),
            copied_bytes: AtomicU64::new(0),
            left_out: AtomicU64::new(0),
            ended,
        };
        (Arc::new(link), alive)
    }

    pub(crate) fn state(&self) -> LinkState {
        match self.state.load(Ordering::Relaxed) {
            1 => LinkState::Waiting,
            2 => LinkState::Copying,
            3 => LinkState::Up,
            _ => LinkState::Down,
        }
    }

    fn set_state(&self, state: LinkState) {
        if state == LinkState::Down && self.state() != LinkState::Down {
            self.down_since.store(unix_ms(), Ordering::Relaxed);
        }
        self.state.store(state as u8, Ordering::Relaxed);
    }

    /// What other clients may do: write never, and read unless the data is being replaced.
    pub(crate) fn access(&self) -> ClientAccess {
        if self.is_partial.load(Ordering::Relaxed) { ClientAccess::Loading } else { ClientAccess::ReadOnly }
    }

    /// Tells the thread to end when it has applied what it has read.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
    }

    fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Waits for the end of the thread.
    pub(crate) async fn ended(&self) {
        // Nothing is ever sent.
        let _ = self.ended.recv_async().await;
    }

    /// Whether the thread has ended.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.is_disconnected()
    }

    /// How far the link is, in numbers.
    pub(crate) fn numbers(&self) -> LinkNumbers {
        let at = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let (read, applied) = (at(&self.read), at(&self.applied));
        LinkNumbers {
            read,
            applied: applied.min(read),
            heard: at(&self.heard),
            down_since: at(&self.down_since),
            copy_bytes: at(&self.copy_bytes),
            copied_bytes: at(&self.copied_bytes),
            left_out: at(&self.left_out),
        }
    }
}

/// See the fields of [`PrimaryLink`].
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LinkNumbers {
    pub(crate) read: u64,
    pub(crate) applied: u64,
    pub(crate) heard: Millis,
    pub(crate) down_since: Millis,
    pub(crate) copy_bytes: u64,
    pub(crate) copied_bytes: u64,
    pub(crate) left_out: u64,
}

/// Whom the node follows. Every core has a copy, and takes only newer ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Following {
    /// Counts the changes.
    pub(crate) number: u64,
    pub(crate) primary: Option<Arc<PrimaryLink>>,
}

impl Following {
    /// Takes over a newer state.
    pub(crate) fn adopt(&mut self, other: &Following) {
        if other.number > self.number {
            *self = other.clone();
        }
    }
}

impl LinkStart {
    pub(crate) fn new(
        link: Arc<PrimaryLink>,
        alive: flume::Sender<()>,
        (user, password): (String, Option<Secret>),
        listens: u16,
        keyspace: Keyspace,
        max_value: usize,
    ) -> LinkStart {
        LinkStart { link, user, password, listens, keyspace, max_value, _alive: alive }
    }

    /// Starts the thread. Returns the other end of its connection to this node, to be taken by a core.
    ///
    /// # Errors
    /// The system's error.
    pub(crate) fn begin(self) -> Result<OwnedFd, Error> {
        let (here, there) = UnixStream::pair().map_err(|error| Error::os("making a pair of sockets", error))?;
        let run = move || {
            // A thread inherits the CPU of the core that starts it. It must not compete with that core alone.
            gridkv_engine::system::unpin_thread();
            link::run(self, here);
        };
        let thread = thread::Builder::new().name("gridkv-follow".to_owned()).spawn(run);
        thread.map_err(|error| Error::os("starting a thread", error))?;
        Ok(there.into())
    }
}
