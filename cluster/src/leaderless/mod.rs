//! Leaderless replication: any node coordinates an operation, quorums answer it, and the newest version wins.
//!
//! | module | decides |
//! |---|---|
//! | [`shards`] | the hub of a core: which machine gets which input |
//! | [`coordinator`] | one client operation from its first message to its answer, with its deadline |
//! | `read_sources` | when a read asks more replicas than its level needs |
//! | [`replica`] | how a replica answers requests |
//! | [`fill`], [`repair`], [`purge`] | how a replica is filled; how replicas become equal; when tombstones are purged |
//! | [`sync`] | one exchange that makes a shard equal to a peer's copy |
//! | `seal` | when all copies are equal, before the switch to the log |
//! | `succession` | how long a new orderer waits for the writes of the last one |
//! | [`context`] | nothing: it is what the hub lends to the machines above |
//! | [`hints`] | writes kept for a replica that is down: limited, replayed, and recorded if dropped |
//! | [`cold`] | questions that wait for the disk |
//! | [`wire`] | the bytes of the messages |
//!
//! In this crate only [`crate::replication`] and `switch.rs` use this folder. Not here: the map, the
//! [`View`](crate::view::View) and the [`Outbox`](crate::outbox::Outbox), which do not depend on the mode.

pub mod cold;
pub mod context;
pub mod coordinator;
pub mod fill;
pub mod hints;
pub mod purge;
mod read_sources;
pub mod repair;
pub mod replica;
mod seal;
pub mod shards;
mod succession;
pub mod sync;
pub mod wire;
