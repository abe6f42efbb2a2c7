//! A distributed in-memory key-value store that runs inside your service. Repeated reads come from a
//! [read cache](Builder::read_cache) in your own threads that is never out of date, and on a single node in memory
//! short writes end there, too. Other calls take a short hop to the core that owns the key. Several services can form a
//! cluster that keeps copies of the data. It stays in memory until you give the node [a directory](Builder::data).
//!
//! ```
//! # futures_lite::future::block_on(async {
//! use gridkv::{GridKv, SetOptions};
//! use std::time::Duration;
//!
//! let db = GridKv::builder().max_memory(1 << 30).start_async().await?; // Clone it, send it, share it.
//! db.set_with("session:7", "token", SetOptions::new().ttl(Duration::from_secs(60))).await?;
//! assert_eq!(db.get("session:7").await?.unwrap(), "token");
//!
//! // A value that is not there is made, once, however many ask for it at the same time.
//! let page = db.get_or_load("page:7", Duration::from_secs(60), || async {
//!     Ok::<_, gridkv::Error>("<h1>slow to make</h1>")
//! });
//! assert_eq!(page.await?, "<h1>slow to make</h1>");
//!
//! // A counter whose minute begins with the first hit: a rate limit.
//! let requests = db.incr_with_ttl("requests:10.0.0.7", 1, Duration::from_secs(60)).await?;
//! assert!(requests <= 100);
//!
//! // Values of your own types.
//! #[derive(serde::Serialize, serde::Deserialize)]
//! struct User {
//!     name: String,
//! }
//! let users = db.map::<User>("user").ttl(Duration::from_secs(3600));
//! users.set("1001", &User { name: "Alice".into() }).await?;
//! assert_eq!(users.get("1001").await?.unwrap().name, "Alice");
//! db.close().await
//! # }).unwrap();
//! ```
//!
//! It works under any async runtime. Without one, [`GridKv::blocking`] offers the same calls for threads that may
//! block. It runs on Linux, with io_uring or without ([`Io`]). If something is missing, the error says what to do,
//! also when `main` returns it.
//!
//! # Guarantees
//!
//! The calls behave as the commands of one Redis server, on any number of cores and nodes, and need no setting for
//! that. A [pipeline](GridKv::pipeline) keeps its order. [`GridKv::get_many`], [`GridKv::set_many`],
//! [`GridKv::delete_many`], a [transaction](GridKv::transaction) and an awaited [range](collections::ElementPages) are
//! each one step. A call that gives this up says so in its name, as [`GridKv::set_many_in_parts`] does.
//!
//! # A cluster
//!
//! Start every instance of the service with the same lines and its own address. Three instances keep each key, and
//! an acknowledged write survives the loss of any one of them.
//!
//! ```no_run
//! # futures_lite::future::block_on(async {
//! let all = ["10.0.0.1:7380", "10.0.0.2:7380", "10.0.0.3:7380"];
//! let db = gridkv::GridKv::builder()
//!     .peer_listen("10.0.0.1:7380".parse().unwrap())
//!     .seeds(all)
//!     .expect_nodes(3)
//!     .insecure() // No stranger can reach this network.
//!     .start_async()
//!     .await?;
//! db.ready().await?; // It has its copies: take traffic from here on.
//! # Ok::<_, gridkv::Error>(())
//! # }).unwrap();
//! ```
//!
//! # More
//!
//! | | |
//! |---|---|
//! | [`GridKv`] | all calls; [`GridKv::command`] runs any other Redis command |
//! | [`Builder`] | cores, memory, disk, cluster, and [`Builder::listen`] for Redis clients |
//! | [`GridKv::update`] | change a value in one step |
//! | [`GridKv::pipeline`] | many calls of one task under way at once |
//! | [`GridKv::advance_clock`], [`Builder::never_park`] | time in your tests |
//! | [`GridKv::on_core`] | your code beside the data, where a read is a function call |
//! | [`Level`] | how many copies must answer, and what that guarantees |
//! | [`GridKv::changes`] | the change feed: follow all writes, or keep a mirror |
//! | [`GridKv::subscribe`] | publish and subscribe, over all nodes |
//! | [`GridKv::stats`] | metrics of the node, for your log or your monitoring |
//! | [`backend`] | a storage backend of your own |
//!
//! # Cargo features
//!
//! | feature | adds | needs |
//! |---|---|---|
//! | `glommio` (default) | the I/O driver `io_uring` | a glibc older than 2.43 to compile |
//! | `glommio-ng` | the same driver, on the maintained fork of glommio | `default-features = false` |
//! | `lua` | scripts and functions: `EVAL`, `FCALL` | a C++ compiler, no other Lua in the program, and the feature on all nodes |
//! | `search` | indexes and queries: `FT.CREATE`, `FT.SEARCH` | the feature on all nodes |
//! | `quic` | `transport::Quic`, for links between nodes | |
//! | `fault-injection` | a request that panics, only for GridKV's own tests | |
//!
//! Without `glommio` and `glommio-ng`, a node always uses [`Io::Poll`].
//!
//! # How it works
//!
//! One thread runs on each core that the node may use. The key space is divided into shards. Only the core that
//! owns a shard touches it, so it needs no lock. A request for a shard of another
//! core travels to it in a batch, which is read in place.
//!
//! [`gridkv_engine`] holds data and commands, [`gridkv_net`] bytes, sockets and the lanes between cores,
//! [`gridkv_cluster`] the protocols between nodes. This crate connects them to one executor per core.

#![forbid(unsafe_code)]
#![warn(missing_docs)]

pub mod backend;
mod clients;
mod clock;
pub mod cluster;
mod commands;
pub mod config;
mod coordinate;
mod cores;
mod data;
mod error;
mod executor;
mod follow;
mod handle;
mod messages;
pub mod metrics;
mod node;
pub mod transport;
mod turn;
mod users;

#[cfg(feature = "fault-injection")]
mod fault;
#[cfg(test)]
#[path = "../cluster/tests/golden/recorded.rs"]
mod recorded;
#[cfg(test)]
#[allow(dead_code, unreachable_pub, reason = "the test programs use more of it")]
#[path = "../tests/support/scratch.rs"]
mod scratch;

pub use bytes::Bytes;
pub use cluster::Level;
pub use commands::changes::batch::{Change, ChangeBatch, CollectionEdits, FeedState};
pub use config::{Config, Io, PipelineOrder, ReplicationMode, ScanScope, ServerMode};
pub use data::feed::cursor::ChangeCursor;
pub use data::values::Values;
pub use error::{ConfigError, Error, StartError};
pub use handle::blocking::Blocking;
pub use handle::builder::Builder;
pub use handle::call::{CommandCall, CommandReply};
pub use handle::changes::ChangeFeed;
pub use handle::channels::BlockingSubscription;
pub use handle::collections;
pub use handle::load::LoadOptions;
pub use handle::lock::FencedLock;
pub use handle::map::{BlockingMap, TypedMap};
pub use handle::on_core::CoreHandle;
pub use handle::pipeline::{Pipeline, PipelineCall};
pub use handle::scan::{Scan, ScanKeys};
pub use handle::transaction::{QueuedReply, TransactionBuilder, TransactionReplies};
pub use handle::update::KeyLifetime;
pub use handle::{GridKv, SetOptions, SetOutcome};
pub use messages::stream::{ChannelMessage, Lagged, Subscription};
pub use metrics::NodeMetrics as Stats;

pub use gridkv_engine::collection::{CollectionEdit, CollectionKind, Element};
pub use gridkv_engine::events::KeyspaceEvents;
pub use gridkv_engine::evict::EvictionPolicy;
pub use gridkv_engine::hash::slot_of;
pub use gridkv_engine::store::RemovalCause;

// For `gridkv-node`, which reads directories that no node uses.
#[doc(hidden)]
pub use commands::catalog::files::stored_catalog;
#[doc(hidden)]
pub use commands::functions::keeping::stored_libraries;
#[doc(hidden)]
pub use error::StorageKind;
#[doc(hidden)]
pub use node::{remembered::DirectoryFacts, stand_in::StandInPart, stored::StoredCluster};

/// Compiles the code examples of the README with the tests.
#[cfg(doctest)]
#[doc = include_str!("../README.md")]
struct FrontPage;
