//! The replicated log: each shard's primary runs its commands, and the other replicas apply what they changed.
//!
//! ```text
//!   any core            primary                            replica
//!   requests ─Forward─▶ primary: runs it, ahead ──Record──▶ replica: keeps the record
//!            ◀─ reply ─ waiters ◀── followers ◀───Receipt── copy: applies what is committed
//! ```
//!
//! | module | decides |
//! |---|---|
//! | `shards`, `shard` | the hubs of a core and of one shard: which machine gets which input |
//! | `request` | where a request of this core runs, and when it is sent again or given up |
//! | `requests`, `request_table` | in which order those of a shard go on; the one slot of each |
//! | `incoming` | how long requests of peers wait for a shard that cannot run them yet |
//! | `primary`, `waiters` | what a request does to the log, once; when its reply may leave |
//! | `kept_replies`, `replies_ahead` | where a long reply is kept; which records wait until their origins have the replies |
//! | `read_order`, `read_chain` | which read of a connection runs again, because it shows less than the last one |
//! | `steps` | which requests wait for a lock; what a step of a transaction may take |
//! | `admission`, `open_batch`, `used_shards` | when a sequenced request gets its record; which shards its batch holds |
//! | `watermark`, `held` | up to which batch all of those are on quorums; what a copy may commit meanwhile |
//! | `origins` | which requests a log has had |
//! | `followers` | what each replica is sent, and what is committed |
//! | `replica`, `sync` | which records a replica takes; how it gets the entries of records that are gone |
//! | `comparison` | when digests are compared; whether the primary may overrule a replica |
//! | `early`, `landmarks` | whose writes a failover has undone; whether a log has a record that it has trimmed |
//! | `lease`, `clean` | for how long a copy answers linearizable reads by itself; of which keys |
//! | `promotion` | whose log a new primary continues |
//! | `copy`, `backlog`, `record` | what is applied to the store; the records that are kept; their bytes |
//! | `parts` | how a request or a reply travels that is longer than the window of its link |
//! | `notes`, `recovery`, `returning`, `worth` | what a copy writes to disk; what a start makes of it; what that is worth |
//! | `advance` | which records a replica syncs while its primary does; which notes its output waits for |
//! | `withheld` | which changes on disk a start leaves out, because a cut may drop them |
//! | `recent` | which records the backlog drops last |
//! | `hot` | which keys of other nodes are cached here, and for how long |
//! | `awaited` | when a node without a copy hears that a key has changed |
//! | `internal` | nothing: keeps the log's own requests from the driver |
//! | `cold`, `cold_reads` | when a request waits for a value on disk |
//! | `memory` | at which use of memory a primary evicts, or refuses writes |
//! | `disk_room`, `stuck` | which writes and records are taken when disks are full; which reads go on without a commit |
//! | `progress` | nothing: how far the full syncs are |
//! | `tombstones` | when those of a cluster that was leaderless are removed |
//! | `links`, `wire` | one batch per peer core and turn, its window and its silence; its bytes |
//! | `distance` | how far away a peer core is |
//! | `stream` | which records of all shards a receipt confirms; whether a link has had a gap |
//! | `api`, `feed`, `context` | nothing: what the driver and the change feed see, and what the hubs lend to the machines |
//!
//! [`LogShards::on_message`] and [`LogShards::turn`] run requests and apply records, and only the turn sends. Only
//! reads under a lease rely on a clock. `docs/internals/protocols/log.md` has the rules, and why they are safe.
//!
//! Not here: which replica is the primary. The [map](crate::map) says that.

mod admission;
mod advance;
mod api;
mod applying;
mod awaited;
mod backlog;
mod clean;
mod cold;
mod cold_reads;
mod comparison;
mod context;
mod copy;
mod disk_room;
mod distance;
mod early;
mod feed;
mod first_reads;
mod followers;
mod health;
mod held;
mod hot;
mod incoming;
mod internal;
mod kept_replies;
mod landmarks;
mod lease;
mod links;
mod memory;
mod notes;
mod open_batch;
mod origins;
mod parts;
mod primary;
mod progress;
mod promotion;
mod read_chain;
mod read_order;
mod recent;
mod record;
mod recovery;
mod replica;
mod replies_ahead;
mod request;
mod request_table;
mod requests;
mod returning;
mod shard;
mod shards;
mod steps;
mod stream;
mod stuck;
mod sync;
#[cfg(test)]
mod testing;
mod tombstones;
mod transfer;
mod untold_reads;
mod used_shards;
mod waiters;
mod watermark;
mod wire;
mod withheld;
mod worth;

pub use api::*;
pub use feed::ShardRecords;
pub use hot::{CacheableRead, MOST_AGE_MS};
pub use lease::LeaseEnds;
pub use recovery::LogRecovery;
pub use shards::{CopyRead, CopyVerdict, LeasedRead, LogShards, REST_MS, ReadTicket, WholeReadWait, WholeShardsRead};
pub use used_shards::UsedShards;
pub use wire::{LogWireError, is_log_message, shard_of_message};
