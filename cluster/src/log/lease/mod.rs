//! Read leases: for a short time a copy answers linearizable reads without a message.
//!
//! ```text
//!   a core that reads ── LeaseWanted: my map, my clock, these shards ──▶ each core with a copy of one of its shards
//!                     ◀───────── Lease: that clock, my grants ────────── which is now bound
//! ```
//!
//! A lease needs the answers of a majority of its shard, and at a replica the primary's *grant*. It counts from the
//! question, and ends with its map. Two rules make it true, and both last a quarter longer than the lease:
//!
//! - A *bound* core helps with no change of a placement. So no other primary serves meanwhile (`bonds`).
//! - A record is committed only when each *holder* of a grant has it (`holders`).
//!
//! So a key has its present value unless a record in the copy's tail changes it. Only a read under a lease relies on a
//! clock. `docs/internals/protocols/leases.md` has the argument.
//!
//! Not here: the hub's part (`shards/leases.rs`), and which keys such a read may see (`clean`).

mod bonds;
mod ends;
mod held;
mod holders;

pub(super) use bonds::LeaseBonds;
pub use ends::LeaseEnds;
pub(super) use held::HeldLeases;
pub(super) use holders::LeaseHolders;
