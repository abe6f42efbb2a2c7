//! The sequence of a cluster: one node numbers the requests that use several shards, and replication is their only
//! commit.
//!
//! ```text
//!   shard 3    │ 40 │ plain │ 42 │            the parts of batch 41 are in the shards 7 and 9
//!   shard 7    │ 40 │ 41 │ plain │ 42 │       if that of 9 is on no quorum, the watermark stays at 40
//!   shard 9    │ plain │ 41 │                 if it is lost in a failover, the cut is 40
//! ```
//!
//! A *batch* has one or more such requests, and a *part* in the log of each shard that they have used. No copy commits
//! a part, or anything behind it, before all parts up to its number are on quorums. A *generation* is the time in which
//! one sequencer numbers batches. At its end the primaries report their open parts, and the map gets the *cut*.
//!
//! | file | decides |
//! |---|---|
//! | `pieces` | nothing: the bytes of a request, which has a piece for each core with primaries, and of its reply |
//! | `lead` | which requests share a batch, how far each runs, and the number of the batch |
//! | `caution` | when the cores of a batch must agree before any writes its parts |
//! | `lent` | which cores lend their keys for requests that cannot be divided |
//! | `letters`, `letter_bytes` | nothing: what the cores tell each other, and its bytes between nodes |
//! | `letter_stream` | which of those bytes are sent again |
//! | `tag` | nothing: what makes a record a part |
//! | `cut` | which batches of a generation take effect |
//! | [`stored`] | where the files of a moment have whole batches |
//!
//! `docs/internals/protocols/sequence.md` has the whole protocol.

pub(crate) mod caution;
mod cut;
pub(crate) mod lead;
pub(crate) mod lent;
mod letter_bytes;
pub(crate) mod letter_stream;
pub(crate) mod letters;
pub(crate) mod pieces;
pub mod stored;
mod tag;

pub(crate) use cut::next_step;
pub use cut::{GenerationReport, PartsReport};
pub use lent::{BorrowedKey, KeyWish, LentChanges, LentEnd, LentReply, LentRound, LoanRemarks};
pub use letters::SequenceLetter;
pub use pieces::{PieceEnd, PieceRefusal, PieceReplies, push_piece};
pub(crate) use tag::{BatchNumber, PartTag, WHOLE_WEIGHT};
