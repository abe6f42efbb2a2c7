//! Why a connection to the primary ends.

use std::io;

use gridkv_engine::rdb::RdbError;

/// Why a connection to the primary ended.
#[derive(Debug, thiserror::Error)]
pub(super) enum LinkError {
    #[error("{0}: {1}")]
    Io(&'static str, io::Error),
    #[error("the primary answers {0:?}")]
    Refused(String),
    #[error("the snapshot of the primary: {0}")]
    Snapshot(#[from] RdbError),
    #[error("this node cannot take the data: {0}")]
    NoRoom(String),
    #[error("the primary has exchanged its databases")]
    Exchanged,
    /// The thread cannot go on.
    #[error("the connection to this node is broken: {0}")]
    Node(io::Error),
}
