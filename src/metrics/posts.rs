//! Why the writes of an application wait for a core.

/// Why a core is *shut*: it takes no posted writes, so each write of the application waits for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ShutReason {
    /// The node keeps its data on disk, and a write must be in the log before it returns.
    Disk,
    /// Other nodes hold copies, and a write must be on them before it returns.
    Cluster,
    /// The backend is a custom one, which may refuse a write.
    Backend,
    /// The node follows a Redis server.
    Following,
    /// Somebody is told of each write in its order: the change feed, keyspace notifications, `CLIENT TRACKING`, or a
    /// slow log with the threshold 0.
    Observed,
    /// Keys are moving between shards.
    Moving,
    /// The memory is so nearly full that a write might be refused.
    Memory,
    /// The core has other work, such as Redis clients, a transaction, or a task of the application.
    Busy,
    /// The [read cache](crate::Builder::read_cache), from which posted writes get their memory, is off or too small.
    NoCache,
}

impl ShutReason {
    pub(super) const ALL: [ShutReason; 9] = {
        use ShutReason::{Backend, Busy, Cluster, Disk, Following, Memory, Moving, NoCache, Observed};
        [Disk, Cluster, Backend, Following, Observed, Moving, Memory, Busy, NoCache]
    };

    /// Its label on the metrics page.
    pub fn name(self) -> &'static str {
        match self {
            ShutReason::Disk => "disk",
            ShutReason::Cluster => "cluster",
            ShutReason::Backend => "backend",
            ShutReason::Following => "following",
            ShutReason::Observed => "observed",
            ShutReason::Moving => "moving",
            ShutReason::Memory => "memory",
            ShutReason::Busy => "busy",
            ShutReason::NoCache => "no_cache",
        }
    }
}
