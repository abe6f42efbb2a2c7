//! Follows a Redis or Valkey server, the node's **primary**: copies its keys, then applies its changes.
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
//! may prolong a key whose time is over when it arrives. Nothing is evicted either: a change may build on any value.
//!
//! In a cluster of several nodes one of them has the link, and writes to all shards as any client does. The map tells
//! the others to refuse writes, and whether the copy is whole.
//!
//! | file | decides |
//! |---|---|
//! | `link` | when the node copies, and when it continues |
//! | `socket` | one connection: TLS, logging in, the handshake |
//! | `failure` | why a connection ends, and when the next one is tried |
//! | `copy` | whether the data is only a part of the primary's, across restarts too |
//! | `apply` | how the snapshot and the changes reach this node |
//! | this file | what the cores know about it |

mod apply;
mod copy;
mod failure;
mod link;
mod refusals;
mod socket;

use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use arc_swap::ArcSwap;
use gridkv_cluster::map::ClusterFollowing;
use gridkv_engine::Millis;
use gridkv_engine::together::TogetherRules;
use gridkv_net::request::ClientAccess;

use crate::Error;
use crate::clock::unix_ms;
use crate::config::{Config, Secret};

pub(crate) use copy::CopyMark;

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
    /// Nothing is tried any more until an operator acts.
    Ended,
}

/// The settings that a new connection to the primary uses. A change of them ends a pause.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct LinkSettings {
    user: String,
    password: Option<Secret>,
    tls: Option<LinkTls>,
    /// Only compared: more memory is a reason to try again.
    max_memory: u64,
    /// Holds for the next change, on the present connection too.
    max_value: usize,
    /// The longest value that this node can ever hold, which does not change while it runs.
    longest_value: usize,
    databases: usize,
    together: TogetherRules,
    /// Whether clients can take this node for a Redis Cluster.
    shows_cluster: bool,
}

/// See the settings that begin with `tls_replication`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct LinkTls {
    ca: Option<PathBuf>,
    cert: Option<PathBuf>,
    key: Option<PathBuf>,
    name: String,
}

impl LinkSettings {
    /// `together` names the keys. It stays the same while a cluster follows, and so does the number of `databases`.
    pub(crate) fn of(config: &Config, together: &TogetherRules, databases: usize) -> LinkSettings {
        // As in Redis, the certificate for clients serves if there is no other.
        let (cert, key) = match (&config.tls_replication_cert, &config.tls_replication_key) {
            (None, None) => (config.tls_cert.clone(), config.tls_key.clone()),
            (cert, key) => (cert.clone(), key.clone()),
        };
        let (ca, name) = (config.tls_replication_ca.clone(), config.tls_replication_name.clone());
        LinkSettings {
            user: config.masteruser.clone(),
            password: config.masterauth.clone(),
            tls: config.tls_replication.then_some(LinkTls { ca, cert, key, name }),
            max_memory: config.max_memory,
            max_value: config.limits.max_value,
            longest_value: config.longest_value(),
            databases,
            together: together.clone(),
            shows_cluster: config.shows_cluster(),
        }
    }
}

/// The link to a primary, as its thread and all cores see it. Counters are updated by the thread.
#[derive(Debug)]
pub(crate) struct PrimaryLink {
    pub(crate) host: String,
    pub(crate) port: u16,
    stop: AtomicBool,
    state: AtomicU8,
    settings: ArcSwap<LinkSettings>,
    /// Why the link is not up, in one line; empty if nothing has failed since it was.
    failure: ArcSwap<String>,
    /// Belongs to the node, and outlives this link. A link for a cluster has its own.
    pub(crate) copy: Arc<CopyMark>,
    /// Whether `read` and `applied` describe the data of this node.
    has_position: AtomicBool,
    /// The position in the primary's history up to which changes were read, and applied.
    read: AtomicU64,
    applied: AtomicU64,
    /// Unix milliseconds when the primary last sent something, and when the link went down.
    heard: AtomicU64,
    down_since: AtomicU64,
    /// Bytes of the snapshot, if the primary has said it, and how many have arrived.
    copy_bytes: AtomicU64,
    copied_bytes: AtomicU64,
    /// Commands and keys that were left out.
    left_out: AtomicU64,
    /// Disconnected when the thread has ended.
    ended: flume::Receiver<()>,
}

impl PrimaryLink {
    /// A link that is not started yet. Whoever drops the sender ends it.
    pub(crate) fn new(
        host: String,
        port: u16,
        copy: Arc<CopyMark>,
        settings: LinkSettings,
    ) -> (Arc<PrimaryLink>, flume::Sender<()>) {
        let (alive, ended) = flume::bounded(0);
        let link = PrimaryLink {
            host,
            port,
            stop: AtomicBool::new(false),
            state: AtomicU8::new(LinkState::Down as u8),
            settings: ArcSwap::from_pointee(settings),
            failure: ArcSwap::default(),
            copy,
            has_position: AtomicBool::new(false),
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

    /// Starts the thread, which keeps `alive` until it ends. `listens` is the port of this node that the primary shows.
    /// Returns the other end of the thread's connection to this node, to be taken by a core.
    ///
    /// # Errors
    /// The system's error.
    pub(crate) fn start(self: Arc<Self>, alive: flume::Sender<()>, listens: u16) -> Result<OwnedFd, Error> {
        let (here, there) = UnixStream::pair().map_err(|error| Error::os("making a pair of sockets", error))?;
        let run = move || {
            let _alive = alive;
            // A thread inherits the CPU of the core that starts it. It must not compete with that core alone.
            gridkv_engine::system::unpin_thread();
            link::run(self, listens, here);
        };
        let thread = thread::Builder::new().name("gridkv-follow".to_owned()).spawn(run);
        thread.map_err(|error| Error::os("starting a thread", error))?;
        Ok(there.into())
    }

    pub(crate) fn state(&self) -> LinkState {
        match self.state.load(Ordering::Relaxed) {
            1 => LinkState::Waiting,
            2 => LinkState::Copying,
            3 => LinkState::Up,
            4 => LinkState::Ended,
            _ => LinkState::Down,
        }
    }

    fn set_state(&self, state: LinkState) {
        if state == LinkState::Up {
            self.failure.store(Arc::default());
        } else if self.state() == LinkState::Up {
            self.down_since.store(unix_ms(), Ordering::Relaxed);
        }
        self.state.store(state as u8, Ordering::Relaxed);
    }

    fn settings(&self) -> LinkSettings {
        LinkSettings::clone(&self.settings.load())
    }

    /// Gives the next connection these settings.
    pub(crate) fn configure(&self, config: &Config) {
        let old = self.settings.load();
        self.settings.store(Arc::new(LinkSettings::of(config, &old.together, old.databases)));
    }

    /// Why the link is not up; empty if nothing has failed.
    pub(crate) fn failure(&self) -> Arc<String> {
        self.failure.load_full()
    }

    /// Keeps a cause for INFO. Returns whether it is new.
    fn keep_failure(&self, why: &str) -> bool {
        // It may quote the primary.
        let why = Arc::new(why.replace(char::is_control, " "));
        self.failure.swap(why.clone()) != why
    }

    /// Says why an attempt has failed. The log does not repeat it each second.
    fn note_failure(&self, why: &str, pause: Duration) {
        if self.keep_failure(why) || pause.as_secs() > 1 {
            let why = self.failure();
            tracing::warn!(host = self.host, port = self.port, ?pause, "no link to the primary, trying again: {why}");
        }
    }

    /// Says why no attempt follows.
    pub(crate) fn give_up(&self, why: &str) {
        self.keep_failure(why);
        tracing::error!(
            host = self.host,
            port = self.port,
            "this node has given up following its primary: {}; remove the cause, then send REPLICAOF again",
            self.failure()
        );
        self.set_state(LinkState::Ended);
    }

    /// Whether the node has only a part of the primary's data.
    pub(crate) fn is_incomplete(&self) -> bool {
        self.copy.is_incomplete()
    }

    /// What other clients may do: write never, and read only a whole copy.
    pub(crate) fn access(&self) -> ClientAccess {
        match self.is_incomplete() {
            false => ClientAccess::ReadOnly,
            true if matches!(self.state(), LinkState::Waiting | LinkState::Copying) => ClientAccess::Loading,
            true => ClientAccess::Incomplete,
        }
    }

    /// Tells the thread to end when it has applied what it has read.
    pub(crate) fn stop(&self) {
        self.stop.store(true, Ordering::Release);
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.load(Ordering::Acquire)
    }

    /// Blocks until the map says what the mark does, if this link is for a cluster. False if it must stop first.
    fn wait_for_map(&self) -> bool {
        while self.copy.unpublished().is_some() && !self.is_stopping() {
            thread::sleep(Duration::from_millis(5));
        }
        self.copy.unpublished().is_none()
    }

    /// Waits for the end of the thread.
    pub(crate) async fn ended(&self) {
        // Nothing is ever sent.
        let _ = self.ended.recv_async().await;
    }

    /// How far the link is, in numbers.
    pub(crate) fn numbers(&self) -> LinkNumbers {
        let at = |number: &AtomicU64| number.load(Ordering::Relaxed);
        let has_position = self.has_position.load(Ordering::Acquire) && !self.is_incomplete();
        let (read, applied) = (at(&self.read), at(&self.applied));
        LinkNumbers {
            has_position,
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
    has_position: bool,
    pub(crate) read: u64,
    pub(crate) applied: u64,
    pub(crate) heard: Millis,
    pub(crate) down_since: Millis,
    pub(crate) copy_bytes: u64,
    pub(crate) copied_bytes: u64,
    pub(crate) left_out: u64,
}

impl LinkNumbers {
    /// A position for clients: -1, which no primary has, unless this node holds the primary's state there.
    pub(crate) fn shown(&self, position: u64) -> i64 {
        if self.has_position { position.cast_signed() } else { -1 }
    }
}

/// Whom the node follows. Every core has a copy.
#[derive(Clone, Debug, Default)]
pub(crate) struct Following {
    /// The link of a node that is alone. Never `None` while its copy is incomplete.
    pub(crate) primary: Option<Arc<PrimaryLink>>,
    /// The link that this node has for its cluster.
    pub(crate) for_cluster: Option<Arc<PrimaryLink>>,
    /// From the map: some node follows for the whole cluster.
    pub(crate) cluster: Option<ClusterFollowing>,
}

impl Following {
    /// Whether only a primary changes the data.
    pub(crate) fn is_on(&self) -> bool {
        self.link().is_some() || self.cluster.is_some()
    }

    /// This node's link, of either kind.
    #[inline]
    pub(crate) fn link(&self) -> Option<&Arc<PrimaryLink>> {
        self.primary.as_ref().or(self.for_cluster.as_ref())
    }

    /// Whether the map says that the cluster has only a part of the primary's data.
    #[inline]
    pub(crate) fn is_cluster_incomplete(&self) -> bool {
        self.cluster.is_some_and(|cluster| !cluster.is_whole)
    }

    /// What clients other than the primary may do.
    #[inline]
    pub(crate) fn access(&self) -> ClientAccess {
        match self.link().map(|link| link.access()) {
            None if self.cluster.is_none() => ClientAccess::Full,
            None | Some(ClientAccess::ReadOnly) if self.is_cluster_incomplete() => ClientAccess::Loading,
            access => access.unwrap_or(ClientAccess::ReadOnly),
        }
    }

    /// The link of a node that has found an incomplete copy on disk. It does not begin by itself: if the copy has
    /// killed the process, each restart would make the primary fork.
    pub(crate) fn left_over(copy: &Arc<CopyMark>) -> Option<Arc<PrimaryLink>> {
        let (host, port) = copy.found()?.clone();
        let (link, _) = PrimaryLink::new(host, port, copy.clone(), LinkSettings::default());
        link.keep_failure("this node was restarted with an incomplete copy");
        link.set_state(LinkState::Ended);
        Some(link)
    }
}
