//! Whether a cluster is well: the verdict behind `admin status`, `/readyz`, `/safe-to-restart` and the metrics.
//!
//! The map and gossip do not show a full disk, a replica that is behind, or a node that froze a moment ago. So the node
//! that is asked first asks all members, in a **health poll**. Each answers with facts that it has gathered after the
//! question. A verdict of `ok` therefore rests on no old news.
//!
//! ```text
//!   cores of a member ──▶ HealthReport ──┐
//!   cores of another  ──▶ HealthReport ──┼──▶ HealthPoll ────┐
//!   a third is silent ───────────────────┘                   ├──▶ HealthVerdict
//!   this node's map, and who is alive ─────▶ ClusterFacts ───┘
//! ```
//!
//! | file | decides |
//! |---|---|
//! | `report` | what a node says about itself, and about the replicas of its primaries |
//! | `network` | which links are broken, and which members are slow |
//! | `layout` | which zones the cluster cannot lose; whether it has shards for all its cores |
//! | `reach` | which shards have their quorums among some nodes |
//! | `verdict` | the state of each shard and of the cluster, and what is wrong with which member |
//!
//! A verdict changes nothing in the cluster; the findings of `network` move primaries. Not here: the messages of a
//! health poll (`control/health_poll.rs`), and the words for an operator (the facade).

mod layout;
mod network;
mod reach;
mod report;
#[cfg(test)]
mod tests;
mod verdict;

pub(crate) use network::NetworkJudge;
pub use network::{Hindrance, NetworkFindings, ProbedLink, Sighting};
pub use reach::ShardReach;
pub use report::{BEHIND_MS, CopyBehind, HealthPoll, HealthReport, NodeFault, STALLED_MS, STUCK_LOCK_MS, StuckLock};
pub use verdict::{ClusterFacts, ClusterState, HealthVerdict, MemberTrouble, ShardCondition, ShardCounts};
