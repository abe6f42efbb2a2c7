//! Why a primary has refused a step of the handshake. It is Redis, Valkey or another server, so its errors are texts.
//! Only this file reads them.

use gridkv_net::errors::ErrorCode;

/// The meaning of a primary's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrimaryRefusal {
    /// The replica must log in.
    NeedsLogin,
    /// The replica's user lacks a right.
    NeedsRight,
    /// The replica has sent a password, and the primary has none.
    HasNoPassword,
    /// The primary does not know the command.
    NoSuchCommand,
    /// The primary is no node of a Redis Cluster.
    NoCluster,
    /// The server is GridKV, which takes no replicas.
    IsGridKv,
    /// The primary loads its data, lacks its own primary, or runs a long script.
    NotReady,
    Other,
}

impl PrimaryRefusal {
    /// The meaning of the line of an answer, if that is an error.
    pub(super) fn of(line: &str) -> Option<PrimaryRefusal> {
        let text = line.strip_prefix('-')?;
        let has = |words: &str| text.contains(words);
        Some(match ErrorCode::word(text.as_bytes()) {
            b"NOAUTH" => PrimaryRefusal::NeedsLogin,
            b"NOPERM" => PrimaryRefusal::NeedsRight,
            b"LOADING" | b"NOMASTERLINK" | b"MASTERDOWN" | b"BUSY" => PrimaryRefusal::NotReady,
            b"ERR" if has("gridkv-node") => PrimaryRefusal::IsGridKv,
            _ if has("without any password configured") || has("no password is set") => PrimaryRefusal::HasNoPassword,
            _ if text.starts_with("ERR unknown") => PrimaryRefusal::NoSuchCommand,
            _ if has("cluster support disabled") => PrimaryRefusal::NoCluster,
            _ => PrimaryRefusal::Other,
        })
    }

    /// Whether a primary that answers PSYNC so has certainly begun no snapshot.
    pub(super) fn precedes_snapshot(self) -> bool {
        use PrimaryRefusal::*;
        matches!(self, NeedsLogin | NeedsRight | NoSuchCommand | NotReady)
    }
}
