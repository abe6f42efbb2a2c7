//! A node in its cluster: runs the pure state machines of `gridkv-cluster` on the cores of this node.
//!
//! The machines decide. This module turns their messages into frames on peer links, and client requests into
//! operations.
//!
//! ```text
//!   core 0                                      every core
//!   ┌──────────────────────────┐  ControlNews   ┌─────────────────────────────────────────────────────┐
//!   │ ControlDriver: Control,  │───────────────▶│ ClusterPart: Replication, requests, routes to peers │
//!   │ gossip, disk             │◀───────────────│                                                     │
//!   └──────────────────────────┘  ControlInput  └─────────────────────────────────────────────────────┘
//! ```
//!
//! | file | contains |
//! |---|---|
//! | `part` | messages between a core and its peers about shards |
//! | `routes` | which link leads to the copy of a shard on another node |
//! | `backlog` | questions of peers that wait, because their answers may be long |
//! | `requests` | how client requests on replicated data reach their replication mode, and their results become replies |
//! | `paused` | requests that wait while the cluster switches to the replicated log |
//! | `control` | input and output of the control plane |
//! | `busy` | how other nodes are told that a core is busy |
//! | `lead_load` | whether the sequencer limits ordered writes |
//! | `network_news` | what the log says of broken links, slow members and too few shards |
//! | `backup_calls` | what nodes say to each other during a backup |
//! | `shutdown_calls` | the same when the whole cluster is shut down |
//! | `inquiry_calls` | the same when a command covers all nodes |
//! | `catalog`, `node_state` | the users, settings and functions that all nodes share; what core 0 keeps of them |
//! | `start_stage` | what a node that is starting waits for |
//! | `history` | what the log says about new maps |
//! | `directory` | a node's own files: its identity, its votes and the map |
//! | `holdings` | which shards a data directory has |
//! | `mode` | which replication mode a new cluster takes |
//! | `seeds` | the addresses that a new node asks |
//! | `sharing` | when a core with values on disk stops being solo |
//! | `standstill` | whether the process has just stood still |
//! | `unlogged` | answers and reports that wait for the log on disk |
//! | `view`, `public_view` | the cluster as one node sees it; the same for applications |
//!
//! Not here: the turns that run all this on the cores (`turn/`).
//!
//! A core is *solo* if its node stands alone or no other node holds its shards. Its requests then run as plain
//! function calls and never pass through this module.

mod backlog;
pub(crate) mod backup_calls;
pub(crate) mod busy;
pub(crate) mod catalog;
pub(crate) mod control;
pub(crate) mod directory;
pub(crate) mod door;
mod history;
pub(crate) mod holdings;
pub(crate) mod inquiry_calls;
mod lead_load;
pub(crate) mod mode;
pub(crate) mod network_news;
pub(crate) mod node_state;
pub(crate) mod part;
mod paused;
pub(crate) mod promotion;
pub(crate) mod public_view;
pub(crate) mod requests;
mod routes;
pub(crate) mod seeds;
pub(crate) mod sentinel_view;
mod sharing;
pub(crate) mod shutdown_calls;
mod standstill;
pub(crate) mod start_stage;
mod unlogged;
pub(crate) mod view;

pub use gridkv_cluster::control::ClusterEvent;
pub use gridkv_cluster::control::watch::Moved;
pub use gridkv_cluster::ids::{NodeId, NodeNo};
pub use gridkv_cluster::map::{Map, Placement, ReplicationMode};
pub use gridkv_cluster::quorum::Level;
pub(crate) use part::{ClusterPart, begin_here};
pub use public_view::{ClusterView, ShardPrimary};
pub(crate) use view::NodeView;
pub use view::SecretView;
