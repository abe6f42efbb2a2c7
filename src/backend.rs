//! What a storage backend of your own needs: the trait [`Backend`], the types in its methods, and the test that every
//! backend must pass, [`conformance::run`].
//!
//! Register it with [`Builder::custom_backend`](crate::Builder::custom_backend). `examples/custom_backend.rs` is a
//! whole one.

pub use gridkv_engine::Millis;
pub use gridkv_engine::backend::{
    Backend, BackendConfig, BackendError, EntryFacts, MakeBackend, Old, ValuePart, conformance,
};
pub use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
pub use gridkv_engine::hlc::Version;
pub use gridkv_engine::record::{Entry, Meta};
