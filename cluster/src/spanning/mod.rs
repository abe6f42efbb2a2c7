//! Transactions over several shards: two-phase commit, with a lock as the prepare.
//!
//! ```text
//!   coordinator            participants                 anchor
//!       ├── Lock ─────────▶ notes the lock
//!       ├── Commit ───────────────────────────────────▶ runs its own share, and notes those of the others
//!       ├─▶ the client's reply, if the work has foreseen it
//!       ├── Release ──────▶ runs its share, drops the lock
//!       └── Forget ───────────────────────────────────▶ drops its note
//! ```
//!
//! Each step is one record in the log of its shard, and is answered after its commit. The record of `Commit` decides.
//! Locks and outcomes are fields of the shard's [ledger](gridkv_engine::ledger), so every copy has them.
//!
//! A *share* is what one shard has to do: a request of the driver, which this module never reads.
//!
//! | file | decides |
//! |---|---|
//! | [`step`] | nothing: the steps, their replies, and the bytes of both |
//! | `table` | what a step does at a primary; who must wait; which transactions are overdue |
//! | `staging` | how a share that is too long for the `Commit` waits in its own shard |
//! | `replies` | which replies a primary keeps for a coordinator that is late |
//! | [`coordinator`] | in which order steps are sent, and when a try is given up; how anyone finishes a transaction |
//! | [`reading`] | when reads need no lock |
//! | [`walks`] | for which locks a read waits that names no key |
//! | [`clock`] | the one time of a transaction |
//! | [`tickets`] | in which order its messages are delivered |
//! | [`cut`] | where stored logs end, so that each transaction is whole |
//! | [`moving`] | the transactions that change the rules of `together`, and move keys |
//!
//! No rule of safety reads a clock. `docs/internals/protocols/transactions.md` has the rules, and why they are safe.
//!
//! Not here: how steps travel and pass waiting writes (`log/steps.rs`), and what a share is made of (the driver).

pub mod clock;
pub mod coordinator;
pub mod cut;
pub mod moving;
pub mod reading;
mod replies;
mod staging;
pub mod step;
mod table;
#[cfg(test)]
mod tests;
pub mod tickets;
pub mod walks;

pub use table::OverdueTxn;
pub(crate) use table::{LockTables, StepEffect, StepPlace, drop_lock, drop_locks, has_bulk_lock, locked_by};
