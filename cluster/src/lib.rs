//! The pure protocols of a GridKV cluster: which nodes are there, which hold what, and how copies stay equal.
//!
//! An internal crate: any version may change it. Programs use the crate `gridkv`.
//!
//! Two hubs, which route and decide nothing, and the state machines behind them:
//!
//! | module | decides |
//! |---|---|
//! | [`control`] | the control plane of a node: which machine gets which input |
//! | [`founding`] | which of several instances that start together founds their cluster |
//! | [`membership`] | which nodes are alive, suspect, down or left: SWIM, with a boot number for each incarnation of a node |
//! | [`busy`] | whether a late core is busy or stuck, and how its node says so |
//! | [`map`] | which incarnations hold each shard, and how one map follows from another |
//! | [`migrations`] | what becomes of the stored maps and votes of older cluster versions |
//! | [`register`] | which map holds: CASPaxos among a few voters |
//! | [`planner`] | what should change: placement by weighted rendezvous, few moves, voters, the dead |
//! | [`replication`] | the machines of a core: which replication mode gets their inputs |
//! | [`log`] | one mode: a replicated log per shard, with its primary, promotion, full sync and retries |
//! | [`generation`] | which requests over several shards outlast a failover, if one node numbers them |
//! | [`leaderless`] | the other: coordinators, replicas, hints, filling, repair, purging |
//! | `switch` | when a core is ready for a step of the switch between the modes, and what the log starts from |
//! | [`health`] | whether the cluster is well, from what all its members report |
//! | [`quorum`] | when enough replicas have answered, for every level; hints and filling replicas never count |
//!
//! # Purity
//!
//! Everything here gets values, `now` and a seeded generator, and returns values. So it runs in the simulator
//! exactly as in production.
//!
//! - No socket, no file, no thread, no clock, no source of randomness, no map with a random order of iteration.
//! - All machines have the same form: `on_<input>(&mut self, now, input, out: &mut Outbox)`, `next_deadline()` and
//!   `on_deadline(now, out)`. A machine can only add to its outbox, and the driver can only drain it.
//! - Deadlines are state of the machine. There are no timer events, so none can be stale.
//! - Every machine has `invariants(&self)`, called after each input in debug builds and in the simulator.
//! - Anything that a peer sends may be wrong. It is validated into another type, or refused; it never reaches an
//!   assertion.
//! - Everything that a peer or a client can make grow has a limit.
//!
//! # What does not belong here
//!
//! Entries and their storage (the engine), bytes and sockets (the net crate), and the code that connects them (the
//! facade). The driver reads the clock, sends the contents of the outbox, and passes on what arrives.

#![forbid(unsafe_code)]

pub mod busy;
pub mod control;
pub mod founding;
pub mod generation;
pub mod hand_over;
pub mod health;
pub mod ids;
pub mod leaderless;
pub mod learning;
pub mod log;
pub mod map;
pub mod membership;
pub mod migrations;
pub mod outbox;
pub mod planner;
pub mod planted;
pub mod quorum;
#[cfg(test)]
#[path = "../tests/golden/recorded.rs"]
mod recorded;
pub mod register;
pub mod replication;
pub mod spanning;
mod switch;
pub mod view;
