//! The data of one core of a GridKV node: records, tables, commands, versions, expiry.
//!
//! An internal crate: any version may change it. Programs use the crate `gridkv`.
//!
//! **Pure**, except for [`disk`]. Nothing else here reads a clock, draws a random number, starts a thread or opens
//! a file: `now` and random numbers are arguments. So a core's data can be tested, fuzzed and simulated exactly as
//! it runs in production.
//!
//! Reading order; each module builds on those before it:
//!
//! | module | decides |
//! |---|---|
//! | `coding` | how numbers and fields are read from bytes |
//! | [`database`] | how a key contains its database |
//! | [`hash`] | which shard a key belongs to, and its position in hash space |
//! | [`together`] | which keys a setting keeps in one shard |
//! | [`hlc`] | which of two writes is newer |
//! | [`cold`] | where values are that are not in memory |
//! | [`record`] | the layout of an entry in memory |
//! | `arena` | where that memory comes from, and how it is freed |
//! | `table` | how entries are found, and how a table grows without a pause |
//! | `facts` | what a start must know about a data directory before it reads the entries |
//! | `lines`, `migrations` | how its small files are read; what earlier releases stored there |
//! | [`journal`] | the format of recorded changes |
//! | [`collection`] | the structure of hashes, lists, sets, sorted sets and streams, and their edits |
//! | `stream` | which elements hold the entries and groups of a stream |
//! | [`backend`] | where entries are stored, behind one trait |
//! | [`digest`] | what replicas compare |
//! | [`evict`] | which entry is evicted when memory is full |
//! | [`hot`] | which keys get most requests now |
//! | `posts` | how other threads write and read short strings without asking the owner |
//! | [`changes`] | how other threads learn that a key has changed |
//! | [`store`] | what a write means: version, expiry, tombstone, limit |
//! | [`disk`] | the files that keep the data of the backends `file` and `tiered` after their process has ended |
//! | `buffer` | how much room a buffer gets for a long value, and when its pages are touched |
//! | `work` | where a long computation can pause |
//! | [`rdb`] | the files of Redis and Valkey: how they are read and written |
//! | [`resp`] | how the bytes of a reply are read |
//! | [`reply`], [`command`] | the commands of clients, as data, and their replies |
//! | `types` | the commands of each type, whose rows the table of [`command`] collects |

mod arena;
pub mod backend;
pub mod buffer;
pub mod capture;
pub mod changes;
pub mod coding;
pub mod cold;
pub mod collection;
pub mod command;
pub mod database;
pub mod digest;
pub mod disk;
pub mod events;
pub mod evict;
mod facts;
pub mod hash;
pub mod hlc;
pub mod hot;
mod integer;
pub mod journal;
mod journal_waits;
/// JSON documents, for code outside their commands.
pub mod json {
    pub use crate::types::json::{JsonPath, fill_draft, select, text, text_after};
}
mod kind;
pub mod ledger;
mod lines;
mod migrations;
pub mod posts;
pub mod primary_cores;
pub mod rdb;
pub mod record;
pub mod reply;
pub mod resp;
pub mod store;
mod stream;
pub mod system;
mod table;
pub mod together;
mod types;
pub mod uses;
mod work;

/// Unix time in milliseconds.
pub type Millis = u64;
