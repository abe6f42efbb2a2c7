//! Errors of the crate, grouped by who can act on them.
//!
//! * [`Error::Config`] and [`Error::Start`]: the operator. One line says what is wrong, [`Error::hint`] what to do.
//! * [`Error::KeyTooLong`], [`Error::NotOwned`], [`Error::Reply`] and the like: the caller; nothing was changed.
//! * [`Error::Unknown`], [`Error::Closed`], [`Error::Failed`] and [`Error::Panicked`] are the only ones after which a
//!   write may or may not have been done.
//!
//! `Debug` prints an error in readable form with its hint, because `unwrap` and `fn main() -> Result<(), Error>`
//! print `Debug`.
//!
//! An error carries only texts and numbers, no `io::Error`, so it can be cloned into every affected reply.

use std::borrow::Cow;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use gridkv_engine::disk::DiskError;
use gridkv_engine::store::StoreError;
pub(crate) use gridkv_net::errors::PANIC_REPLY;
use gridkv_net::errors::{ErrorCause, ErrorCode};
use gridkv_net::ring::RingError;

/// Why a request to a node, or its start, failed.
#[derive(Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A setting makes no sense. Nothing was started; correct the setting.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The node cannot run here. Nothing keeps running; see [`Error::hint`].
    #[error(transparent)]
    Start(#[from] StartError),
    /// The node has stopped. A pending write may have been done.
    #[error("the node has stopped")]
    Closed,
    /// The key is too long. Nothing was changed; use a shorter key.
    #[error("the key has {len} bytes; the limit is {max}")]
    KeyTooLong {
        /// Length of the key in bytes.
        len: usize,
        /// Longest allowed key in bytes.
        max: usize,
    },
    /// The value is too long. Nothing was changed; split the value.
    #[error("the value has {len} bytes; the limit is {max}")]
    ValueTooLong {
        /// Length of the value in bytes.
        len: usize,
        /// Longest allowed value in bytes.
        max: usize,
    },
    /// The core that owns the key has no memory left. Nothing was changed; delete something, or raise `max_memory`.
    #[error("out of memory: the write would exceed max_memory")]
    OutOfMemory,
    /// Another core owns the key. Nothing was changed; ask the owner, or use an asynchronous operation.
    #[error("the key belongs to core {owner}, not to core {core}")]
    NotOwned {
        /// The core that got the request.
        core: usize,
        /// The core that owns the key.
        owner: usize,
    },
    /// The node has no such core. Nothing was done.
    #[error("there is no core {core}: this node has {cores}, counted from 0")]
    NoSuchCore {
        /// The requested core.
        core: usize,
        /// Number of cores of the node.
        cores: usize,
    },
    /// The request or task on a core panicked, perhaps after changing something; the core goes on. This is a bug
    /// in the node or in the task: the node's log has the place.
    #[error("the request panicked and was abandoned; the node goes on")]
    Panicked,
    /// The node stopped because it could not go on; returned by [`crate::GridKv::close`]. A pending write may have
    /// been done.
    #[error("the node has stopped: {0}")]
    Failed(&'static str),
    /// In a cluster: too few replicas answered in time, or only some keys were written. The write may be done, not
    /// done, or still happen: read the key to find out. The text is that of a RESP error reply.
    #[error("{0}")]
    Unknown(String),
    /// The request was refused. Nothing was changed. The text is that of a RESP error reply.
    #[error("{0}")]
    Reply(String),
    /// The key holds another type. Nothing was changed; use another key, or delete this one.
    #[error("WRONGTYPE Operation against a key holding the wrong kind of value")]
    WrongType,
    /// The keys of a call or a transaction are in several shards of a leaderless cluster. Nothing was changed.
    #[error("the keys are in several shards; keep them in one with `together`, or with a hash tag: {{jobs}}:new")]
    CrossShard,
    /// A key that a transaction watches has changed. Nothing was done.
    #[error("a watched key has changed; read it again, and repeat the transaction")]
    Conflict,
    /// The value in a typed map does not match the type. Nothing was changed.
    #[error("the value of {key:?} does not match its type: {problem}")]
    Json {
        /// The full key in the node.
        key: String,
        /// What is missing or wrong, and where.
        problem: String,
    },
    /// Two loads by other requests for the same value failed. Nothing was changed.
    #[error("loading the value failed: {0}")]
    LoadFailed(String),
    /// Too many values are being loaded already. Nothing was loaded; try again later.
    #[error("{most} values are being loaded already")]
    TooManyLoads {
        /// How many loads may run at once.
        most: usize,
    },
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{self}")?;
        match self.hint() {
            Some(hint) => write!(f, "\nhint: {hint}"),
            None => Ok(()),
        }
    }
}

impl Error {
    /// What to do about the error, if there is advice.
    pub fn hint(&self) -> Option<Cow<'_, str>> {
        match self {
            Error::Config(error) => error.hint.as_deref().map(Cow::Borrowed),
            Error::Start(error) => error.hint(),
            Error::OutOfMemory => Some("delete keys, let them expire, or raise `max_memory`".into()),
            Error::Json { .. } => Some(
                "after a read, give new fields of the type a default (`#[serde(default)]`), or delete the values that an \
                 older version wrote"
                    .into(),
            ),
            Error::TooManyLoads { .. } => {
                Some("try again later: the source cannot keep up with the requests for it".into())
            }
            _ => None,
        }
    }

    /// An operating system call failed while the node started.
    pub(crate) fn os(doing: &'static str, source: io::Error) -> Error {
        StartError::Os { doing, cause: source.to_string() }.into()
    }

    /// The node cannot use this directory, or file in it.
    pub(crate) fn directory(path: &Path, problem: &str, hint: &str) -> Error {
        StartError::Directory { path: path.to_owned(), problem: problem.into(), hint: hint.into() }.into()
    }

    /// The executor of a core did not start.
    pub(crate) fn executor(core: usize, cause: &str) -> Error {
        StartError::Executor { core, cause: cause.to_owned() }.into()
    }

    /// A value of a typed map that cannot be written or read as JSON.
    pub(crate) fn json(key: &[u8], problem: &serde_json::Error) -> Error {
        Error::Json { key: String::from_utf8_lossy(key).into_owned(), problem: problem.to_string() }
    }

    /// Converts an error reply; `bytes` is its text with the prefix.
    pub(crate) fn from_reply(bytes: &[u8]) -> Error {
        let text = || String::from_utf8_lossy(bytes).into_owned();
        match (ErrorCode::of(bytes), ErrorCause::of(bytes)) {
            (ErrorCode::OutOfMemory, _) => Error::OutOfMemory,
            (ErrorCode::Unknown, _) => Error::Unknown(text()),
            (_, ErrorCause::TypeOfKey) => Error::WrongType,
            (_, ErrorCause::Panic) => Error::Panicked,
            _ => Error::Reply(text()),
        }
    }

    /// The same error, as the reply of a script. That has run, whatever it says.
    pub(crate) fn of_script(self) -> Error {
        if let Error::Unknown(text) = self { Error::Reply(text) } else { self }
    }

    /// The code of an error reply that has no variant of its own.
    pub(crate) fn code(&self) -> Option<ErrorCode> {
        if let Error::Reply(text) = self { Some(ErrorCode::of(text)) } else { None }
    }
}

impl From<StoreError> for Error {
    fn from(error: StoreError) -> Error {
        match error {
            StoreError::OutOfMemory | StoreError::NoRoomForResult => Error::OutOfMemory,
            StoreError::WrongType => Error::WrongType,
            error => Error::Reply(error.to_string()),
        }
    }
}

/// An invalid setting: which one, why, and what would be valid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{setting}: {problem}")]
pub struct ConfigError {
    /// Name of the setting, as in the configuration file.
    pub setting: &'static str,
    /// What is wrong with its value.
    pub problem: String,
    /// What would be valid.
    pub hint: Option<String>,
}

impl ConfigError {
    /// An error about `setting`.
    pub fn new(setting: &'static str, problem: impl Into<String>) -> ConfigError {
        ConfigError { setting, problem: problem.into(), hint: None }
    }

    /// The same, with advice.
    pub fn with_hint(mut self, hint: impl Into<String>) -> ConfigError {
        self.hint = Some(hint.into());
        self
    }
}

/// Why a node cannot run here. Nothing keeps running after any of these.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The kernel is older than the sockets need.
    #[error("this kernel ({release}) is too old for io_uring, which needs Linux 6.1 or newer")]
    KernelTooOld {
        /// The kernel's release string.
        release: String,
    },
    /// The cluster refused this node, or no cluster was found.
    #[error("the node cannot join its cluster: {why}")]
    Cluster {
        /// The reason, in words.
        why: String,
        /// What to do, if known.
        hint: Option<String>,
    },
    /// This process may not use io_uring.
    #[error("io_uring is forbidden here ({cause})")]
    IoUringForbidden {
        /// The kernel's error.
        cause: String,
        /// Which switch is off, and how to turn it on.
        hint: String,
    },
    /// The node cannot listen on its Unix socket.
    #[error("cannot listen on the Unix socket {path:?}: {cause}")]
    #[non_exhaustive]
    UnixSocket {
        /// Its path.
        path: std::path::PathBuf,
        /// The reason, in words.
        cause: String,
        /// Whether another process listens there.
        is_in_use: bool,
    },
    /// The limit on locked memory is too low.
    #[error(
        "the limit on locked memory is {} KiB and this process may not raise it; a core needs {} KiB",
        .limit / 1024, .needed / 1024
    )]
    LockedMemory {
        /// The hard limit in bytes.
        limit: u64,
        /// The lowest limit that works, in bytes.
        needed: u64,
    },
    /// The limit on open files leaves no room for the node.
    #[error(
        "the limit on open files is {limit} and this process may not raise it; {cores} cores and one client need {needed}"
    )]
    OpenFiles {
        /// The hard limit.
        limit: u64,
        /// The lowest limit that works.
        needed: u64,
        /// Number of cores.
        cores: usize,
    },
    /// The requested core does not exist on this machine or is offline.
    #[error("core {core} does not exist; this machine has cores {online}")]
    NoSuchCore {
        /// The requested core.
        core: usize,
        /// The online cores, as a list of ranges.
        online: String,
    },
    /// This process may not use the requested core.
    #[error("this process may not use core {core}, only cores {allowed}")]
    CoreForbidden {
        /// The requested core.
        core: usize,
        /// The process's CPU affinity mask, as a list of ranges.
        allowed: String,
    },
    /// The process may not use as many cores as requested.
    #[error("{wanted} cores were requested, but this process may use only {available} (cores {allowed})")]
    TooFewCores {
        /// Requested number of cores.
        wanted: usize,
        /// Available number of cores.
        available: usize,
        /// The process's CPU affinity mask, as a list of ranges.
        allowed: String,
    },
    /// There are more cores than shards, so some cores would own nothing.
    #[error("{cores} cores are too many for {shards} shards: each core needs at least one")]
    TooFewShards {
        /// Number of cores.
        cores: usize,
        /// Number of shards.
        shards: u32,
    },
    /// Another socket already listens on the address.
    #[error("cannot listen on {addr}: the address is already in use")]
    AddressInUse {
        /// The requested address.
        addr: SocketAddr,
    },
    /// The node cannot listen on the address.
    #[error("cannot listen on {addr}: {cause}")]
    Listen {
        /// The requested address.
        addr: SocketAddr,
        /// The kernel's error.
        cause: String,
    },
    /// The backend could not be opened.
    #[error("the backend {name:?} cannot be opened: {cause}")]
    Backend {
        /// Its name.
        name: String,
        /// The backend's error.
        cause: String,
    },
    /// The node cannot use its directory.
    #[error("{} {problem}", .path.display())]
    Directory {
        /// The directory, or the file in it.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
        /// What to do.
        hint: String,
    },
    /// Another node uses the directory.
    #[error("{} is in use by {holder}", .path.display())]
    DirectoryInUse {
        /// The directory, or the file in it.
        path: PathBuf,
        /// The other process, if known.
        holder: String,
    },
    /// The data on disk cannot be read or written.
    #[error("{problem}")]
    Data {
        /// What is wrong, and with which file.
        problem: String,
        /// What to do.
        hint: String,
    },
    /// A core's executor did not start.
    #[error("the executor of core {core} did not start: {cause}")]
    Executor {
        /// The core, from 0.
        core: usize,
        /// The executor's error.
        cause: String,
    },
    /// A system call failed.
    #[error("{doing} failed: {cause}")]
    Os {
        /// What the node was doing.
        doing: &'static str,
        /// The kernel's error.
        cause: String,
    },
    /// Another socket has one of the UDP ports of QUIC.
    #[error("cannot listen on {addr} for QUIC: this UDP port of `quic_ports` is already in use")]
    QuicPortInUse {
        /// The address of one core.
        addr: SocketAddr,
    },
    /// The node has joined its cluster, and has then obeyed `admin shutdown`. Nothing is wrong; do not start it again.
    #[error("an operator has shut the cluster down while this node was starting")]
    ShutDown,
}

impl From<DiskError> for Error {
    fn from(error: DiskError) -> Error {
        match error {
            DiskError::Locked(path) => StartError::DirectoryInUse { path, holder: "another process".into() }.into(),
            error => StartError::Data { problem: error.to_string(), hint: error.hint() }.into(),
        }
    }
}

/// Where all nodes of a cluster keep their data.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StorageKind {
    /// In memory only.
    Memory,
    /// In files, too.
    Disk,
}

impl StartError {
    /// Parses the refusal of a cluster member: the reason, and after the last colon what to do.
    pub(crate) fn refused(text: &str) -> StartError {
        let (why, hint) = text.rsplit_once(": ").map_or((text, None), |(why, hint)| (why, Some(hint.to_owned())));
        StartError::Cluster { why: why.to_owned(), hint }
    }

    /// Where the cluster keeps its data, if it has refused the node for keeping its own elsewhere.
    #[doc(hidden)]
    pub fn storage_of_cluster(&self) -> Option<StorageKind> {
        let StartError::Cluster { why, .. } = self else { return None };
        [
            ("the cluster keeps its data on disk", StorageKind::Disk),
            ("the cluster keeps its data in memory", StorageKind::Memory),
        ]
        .into_iter()
        .find_map(|(text, kind)| why.contains(text).then_some(kind))
    }

    /// Whether another process holds a resource that the node needs, and may release it.
    pub(crate) fn is_held(&self) -> bool {
        matches!(
            self,
            StartError::AddressInUse { .. }
                | StartError::QuicPortInUse { .. }
                | StartError::DirectoryInUse { .. }
                | StartError::UnixSocket { is_in_use: true, .. }
        )
    }

    /// What to do about the error, if there is advice.
    pub fn hint(&self) -> Option<Cow<'_, str>> {
        Some(match self {
            StartError::KernelTooOld { .. } => "set `io` to `auto`, or run it on a newer kernel; a container uses the kernel of its host".into(),
            StartError::IoUringForbidden { hint, .. } => hint.as_str().into(),
            StartError::UnixSocket { is_in_use: true, .. } => "stop that process, or choose another `unixsocket`".into(),
            StartError::UnixSocket { .. } => {
                "set `unixsocket` to a free name in a directory that the node may write; a path has 100 bytes at most".into()
            }
            StartError::Cluster { hint, .. } => hint.as_deref()?.into(),
            StartError::LockedMemory { needed, .. } => format!(
                "set `io` to `auto`, or raise it: `ulimit -l {0}` as root, `LimitMEMLOCK={0}K` in a systemd unit, `--ulimit memlock={1}` for \
                 docker, or a `memlock` line in /etc/security/limits.conf",
                needed / 1024,
                needed
            )
            .into(),
            StartError::OpenFiles { needed, .. } => format!(
                "raise it: `ulimit -n {needed}`, `LimitNOFILE={needed}` in a systemd unit, or `--ulimit nofile={needed}` \
                 for docker; or use fewer cores"
            )
            .into(),
            StartError::NoSuchCore { .. } => {
                "`lscpu -e` lists the cores, counted from 0; as `cores`, `2` means two cores and `@2` means core 2".into()
            }
            StartError::CoreForbidden { .. } => {
                "choose allowed cores, or allow more: taskset, the container's cpuset or the service manager (`AllowedCPUs`) sets them"
                    .into()
            }
            StartError::TooFewCores { .. } => {
                "use `all`, or fewer; to name one core instead of a number of cores, write `@3`".into()
            }
            StartError::TooFewShards { .. } => "use more shards (a power of two, up to 16384) or fewer cores".into(),
            StartError::AddressInUse { addr } => {
                let port = addr.port();
                format!(
                    "`ss -ltnp 'sport = :{port}'` shows which process uses it; stop that process, or choose another address \
                     with --listen, --http or --peer-listen"
                )
                .into()
            }
            StartError::QuicPortInUse { addr } => format!(
                "`ss -lunp 'sport = :{}'` shows which process uses it; stop that process, or give --quic-ports the \
                 first of one free port for each core",
                addr.port()
            ).into(),
            StartError::Listen { .. } => {
                "choose an address of this machine; ports below 1024 need privileges".into()
            }
            StartError::DirectoryInUse { .. } => "stop the other node, or give this one another directory".into(),
            StartError::Directory { hint, .. } | StartError::Data { hint, .. } => hint.as_str().into(),
            StartError::Backend { .. } | StartError::Executor { .. } | StartError::Os { .. } => return None,
            StartError::ShutDown => return None,
        })
    }
}

impl From<RingError> for StartError {
    fn from(error: RingError) -> StartError {
        match error {
            RingError::Forbidden { why, source } => StartError::IoUringForbidden {
                cause: source.to_string(),
                hint: format!("set `io` to `auto`, or allow io_uring: {why}"),
            },
            RingError::TooOld { release, .. } => StartError::KernelTooOld { release },
            RingError::AddressInUse { addr } => StartError::AddressInUse { addr },
            RingError::Listen { addr, source } => StartError::Listen { addr, cause: source.to_string() },
            other => StartError::Os { doing: "setting up the socket ring", cause: other.to_string() },
        }
    }
}

impl From<RingError> for Error {
    fn from(error: RingError) -> Error {
        Error::Start(error.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_gets_its_meaning_back() {
        let of = |text: &str| Error::from_reply(text.as_bytes());
        assert_eq!(of("OOM command not allowed when used memory > 'maxmemory'."), Error::OutOfMemory);
        assert_eq!(of(PANIC_REPLY), Error::Panicked);
        let text = "ERR value is not an integer or out of range";
        assert_eq!(of(text), Error::Reply(text.into()));
        let text = "UNKNOWN 1 of 2 replicas confirmed the write in time";
        assert_eq!(of(text), Error::Unknown(text.into()));
    }

    #[test]
    fn what_main_prints_has_the_hint() {
        let addr = "127.0.0.1:7379".parse().unwrap();
        let main = || -> Result<(), Error> { Err(StartError::AddressInUse { addr }.into()) };
        let printed = format!("Error: {:?}", main().unwrap_err());
        let (problem, hint) = printed.split_once('\n').unwrap();
        assert_eq!(problem, "Error: cannot listen on 127.0.0.1:7379: the address is already in use");
        assert!(hint.starts_with("hint: `ss -ltnp"), "{hint}");
    }

    #[test]
    fn a_node_that_is_not_admitted_is_told_what_to_do_about_it() {
        let hint = |text: &str| StartError::refused(text).hint().map(|hint| hint.into_owned());
        let error = StartError::refused("the cluster has 32 shards and the node 64: start it with --shards 32");
        assert_eq!(error.to_string(), "the node cannot join its cluster: the cluster has 32 shards and the node 64");
        assert_eq!(error.hint().as_deref(), Some("start it with --shards 32"));
        let text = "another process with this node's id runs at 10.0.0.1:7380: stop it";
        assert_eq!(hint(text).as_deref(), Some("stop it"));
        assert_eq!(hint("the cluster has 1024 members, which is the most"), None);
    }

    #[test]
    fn every_refusal_to_start_is_one_line_with_a_hint() {
        let addr = "127.0.0.1:7379".parse().unwrap();
        for error in [
            StartError::KernelTooOld { release: "5.10.0".into() },
            StartError::LockedMemory { limit: 65536, needed: 524288 },
            StartError::OpenFiles { limit: 10, needed: 100, cores: 2 },
            StartError::NoSuchCore { core: 9, online: "0-3".into() },
            StartError::CoreForbidden { core: 3, allowed: "0-1".into() },
            StartError::TooFewCores { wanted: 8, available: 2, allowed: "0-1".into() },
            StartError::TooFewShards { cores: 64, shards: 32 },
            StartError::AddressInUse { addr },
            StartError::Listen { addr, cause: "denied".into() },
        ] {
            assert!(!error.to_string().contains('\n'), "{error}");
            let hint = error.hint().unwrap_or_else(|| panic!("no hint for: {error}"));
            assert!(!hint.contains('\n') && !hint.contains("  "), "{hint}");
        }
    }
}
