//! Bytes, sockets and cores of a GridKV node.
//!
//! An internal crate: any version may change it. Programs use the crate `gridkv`.
//!
//! This crate has everything between a byte on a wire and a call into the engine: the RESP codec, the session of a
//! connection, the socket ring of a core, and the batches of frames between cores. It knows no executor: the
//! driver in the facade crate calls these parts, so each can be tested, fuzzed and measured alone.
//!
//! | module | decides |
//! |---|---|
//! | [`budget`] | how much memory all clients of a node may take together |
//! | [`errors`] | which type an error has that is a reply already |
//! | [`feed`] | how many commands are sent to a node at once, from outside |
//! | [`frame`] | how a request or reply between cores is laid out, read in place |
//! | [`gossip`] | datagrams between nodes: one socket, bounded, never fatal |
//! | [`line`](mod@line) | how the text of others is kept on its line |
//! | [`loan`] | how a value goes to another thread and comes back, without a lock |
//! | [`mesh`] | lanes between cores, their bounds and their back-pressure |
//! | [`peer`] | links between cores of different nodes: who may connect, frames, when a silent peer is given up |
//! | [`request`] | whether a command may run and where; what one core asks of another |
//! | [`resp`] | the bytes of Redis's protocol: where a command ends, how a reply looks |
//! | [`returns`] | how a request waits whose reply has no room on another core |
//! | [`ring`] | the sockets of one core: accept, receive, send, close, on io_uring or epoll |
//! | [`seal`] | datagrams that only nodes of the same cluster can read, each of them once |
//! | [`sequence`] | the one order of all steps that span several cores |
//! | [`session`] | a client's connection: commands in, replies in order, transactions |
//! | [`signal`] | when a sleeping core is woken |
//! | [`sleeper`] | how a core waits, and what ends the wait |
//! | [`system`] | what takes the place of Linux's own calls on other systems |
//! | [`text`] | how the text files that people write are read |
//! | [`transport`] | what carries the bytes of a link: the trait, and those that are built in |
//! | [`trust`] | the cluster's secret: who is a node, and what certificate clients see |

pub mod budget;
mod copy;
pub mod errors;
pub mod feed;
pub mod frame;
pub mod gossip;
pub mod line;
pub mod loan;
pub mod long_frame;
pub mod mesh;
pub mod peer;
#[cfg(test)]
#[path = "../../cluster/tests/golden/recorded.rs"]
mod recorded;
pub mod request;
pub mod resp;
pub mod returns;
pub mod ring;
pub mod seal;
pub mod sequence;
pub mod session;
pub mod signal;
pub mod sleeper;
pub mod system;
pub mod text;
pub mod transport;
pub mod trust;
