//! What worlds with the replicated log need besides their options and the world itself.
//!
//! | file | |
//! |---|---|
//! | [`ballast`] | the large collections that fill memory |
//! | [`commands`] | what a request does to a store |
//! | [`history`] | the requests, their runs and their replies |
//! | [`lists`], [`transactions`] | the same for transactions over several shards |
//! | [`marks`], [`mark_work`] | the same for their keys that expire, are evicted and are flushed, and for their messages |
//! | [`layouts`], [`moves`] | the same for keys that move to other shards |
//! | [`serial`] | whether a single copy of each shard explains that history |
//!
//! Not here: the driver of a core, and the checks that look into nodes (`world/log/`).

pub mod ballast;
mod collections;
pub mod commands;
pub mod history;
pub mod layouts;
pub mod lent;
pub mod lists;
pub mod mark_work;
pub mod marks;
pub mod moves;
pub mod serial;
pub mod transactions;
