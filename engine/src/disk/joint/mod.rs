//! Joint changes: those that several cores make as one. After any crash all of their parts count, or none.
//!
//! Each has a number, and the numbers rise in each log. Each core that takes part ends a frame with a note for the
//! shard 65535, and its part is in that frame. The note has the number and the *members*: the first shards of those
//! logs. A new log repeats the last number.
//!
//! ```text
//!   core 0   ── 7 ──────────┤ 9 ──     core 2 lacks 8, so a start cuts core 1 before it
//!   core 1   ── 7 ──┤ 8 ───── 9 ──     then core 1 lacks 9, so it cuts core 0, too
//!   core 2   ───────                   nothing behind a cut was answered: `Log::safe`
//! ```
//!
//! A snapshot gets its name only when the joint changes in it are synced everywhere, so no cut goes back behind one.
//!
//! | file | decides |
//! |---|---|
//! | this one | the note |
//! | `progress` | when a part is safe while the node runs |
//! | `cuts` | where logs must end, for a start and for a backup |

mod cuts;
mod progress;

use std::sync::Arc;

pub use cuts::JointCut;
pub use progress::JointChange;
pub(super) use progress::{JointParts, JointProgress};

use crate::hash::ShardId;
use crate::journal::{FrameChanges, JournalChange, write_note};

const OF_JOINT: ShardId = ShardId(u16::MAX);

/// The first shards of the logs that have a part of a change.
type JointMembers = Arc<[u16]>;

/// What a frame says about a joint change.
pub(super) struct JointNote<'a> {
    pub(super) number: u64,
    members: &'a [[u8; 2]],
    /// The first frame of a log has no part.
    is_repeated: bool,
}

impl<'a> JointNote<'a> {
    fn write(number: u64, members: &[u16], records: &mut Vec<u8>) {
        let members = Vec::from_iter(members.iter().flat_map(|first| first.to_le_bytes()));
        write_note(OF_JOINT, &[&number.to_le_bytes(), &members], records);
    }

    fn read(records: &'a [u8]) -> Option<JointNote<'a>> {
        let mut changes = FrameChanges::new(records);
        let bytes = loop {
            match changes.next_note() {
                Some(note) if note.shard == OF_JOINT => break note.bytes,
                Some(_) => {}
                None => _ = changes.next()?,
            }
        };
        let (number, members) = bytes.split_first_chunk()?;
        let is_repeated = matches!(FrameChanges::new(records).next(), Some(Ok(JournalChange::After { .. })));
        Some(JointNote { number: u64::from_le_bytes(*number), members: members.as_chunks().0, is_repeated })
    }

    /// That of the change whose part a frame has.
    pub(super) fn of_part(records: &'a [u8]) -> Option<JointNote<'a>> {
        JointNote::read(records).filter(|note| !note.is_repeated)
    }

    pub(super) fn members(&self) -> impl ExactSizeIterator<Item = u16> {
        self.members.iter().copied().map(u16::from_le_bytes)
    }
}
