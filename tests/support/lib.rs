//! Starts real nodes for the black-box tests and connects to them.
//!
//! These tests see only what a user sees: a process, its exit code, its log, a port. So this crate does not depend on
//! `gridkv`. Tests run side by side, as threads or as processes, and share no port and no folder.
//!
//! - [`Node`] owns one `gridkv-node` process, which ends when the value is dropped. If the test fails, the node's
//!   output is printed.
//! - [`Cluster`] starts several nodes. Each is a [`Member`], whose address and directory outlive its process.
//! - [`Relay`] carries the traffic between nodes, and counts the round trips that a client waits for.
//! - [`resp`] is a small RESP client of our own, which can also send invalid bytes.
//! - [`Scratch`] is a folder for the files of one test, and [`free_address`] gives it a port.
//! - [`until`] waits for a condition; no test waits for a fixed time.

mod cluster;
pub mod collections;
pub mod dialogue;
mod member;
mod node;
mod operator;
mod ports;
pub mod primary;
mod program;
pub mod redis;
mod relay;
pub mod resp;
mod scratch;
mod waiting;

pub use cluster::{Cluster, SPREAD, Seeds, UNORDERED, sequencer_of};
pub use member::Member;
pub use node::Node;
pub use operator::AdminOutput;
pub use ports::{free_address, free_address_on_own_host, free_peer_address, free_port_pair, free_ports};
pub use program::{Refusal, cpus, default_command, new_secret, node_binary, node_command, refused, root};
pub use relay::Relay;
pub use scratch::Scratch;
pub use waiting::{PATIENCE, RaiseOnDrop, until};
