//! The limits of documents, and the meter at which all work on them is counted, pauses, and may be refused.
//!
//! Work is counted in bytes that are read or written. Each value costs [`VALUE_WORK`] more.

use crate::buffer::make_room;
use crate::collection::CollectionView;
use crate::command::failure::CommandFailure;
use crate::command::long::ResultRoom;
use crate::store::StoreError;
use crate::work::WorkMeter;

/// Most containers around a value.
pub(super) const MOST_DEPTH: usize = 128;
/// Most bytes of a member's name, with its escapes and quotes; and of a path.
pub(super) const LONGEST_NAME: usize = 64 << 10;
/// Most bytes of a reply.
const LONGEST_REPLY: usize = 1 << 30;

const VALUE_WORK: usize = 24;
/// The time of one test of a filter, and of a step to the next child, as work.
pub(super) const TEST_TIME: usize = 512;
pub(super) const CHILD_TIME: usize = 32;
/// The work between two pauses. It takes some tens of microseconds.
pub(super) const STEP_WORK: usize = if cfg!(test) { 4 << 10 } else { 32 << 10 };
/// What any command may do, and what it may do for each byte of its documents and of its arguments. A short request
/// on a small document runs without pauses, so these keep it below some milliseconds.
const FREE_WORK: usize = 2 << 20;
const WORK_PER_STORED: usize = 512;
const WORK_PER_GIVEN: usize = 64;
/// The memory that any result may take, also without `maxmemory`; and more for each byte of the command's documents and
/// arguments. A write may take more for each byte that a document may have, so that no text within that limit fails.
const FREE_MEMORY: usize = if cfg!(test) { 2 << 20 } else { 32 << 20 };
const MEMORY_PER_BYTE: usize = 16;
const MEMORY_PER_WRITABLE: usize = 32;

pub(super) type JsonResult<T> = Result<T, CommandFailure>;
/// The future of a function that calls itself.
pub(super) type NestedWork<'a, T> = std::pin::Pin<Box<dyn Future<Output = JsonResult<T>> + Send + 'a>>;

pub(super) const DAMAGED: CommandFailure =
    CommandFailure::Text("ERR the stored JSON document is malformed; nothing was done: set its root, or delete it");
pub(super) const TOO_DEEP: CommandFailure =
    CommandFailure::Text("ERR recursion limit exceeded: a JSON document has at most 128 levels; nothing was done");
pub(super) const TOO_MUCH_WORK: CommandFailure = CommandFailure::Text(
    "ERR the command would do far more work than the size of its JSON document warrants; nothing was done: \
     use a simpler path, or several commands",
);
const TOO_MUCH_MEMORY: CommandFailure = CommandFailure::Text(
    "ERR the result would take far more memory than its JSON documents; nothing was done: ask for less at once",
);
const TOO_MUCH_CHANGE: CommandFailure = CommandFailure::Text(
    "ERR JSON.MSET writes at most 8 MiB to several keys; nothing was done: use JSON.SET, within MULTI if need be",
);
const TOO_LONG_REPLY: CommandFailure = CommandFailure::Text("ERR the reply would exceed 1 GiB; ask for less at once");

#[derive(Debug)]
pub(super) struct JsonMeter {
    done: usize,
    next_pause: usize,
    allowed: usize,
    room: ResultRoom,
    held: usize,
    most_held: usize,
    /// The most bytes of a document that it writes.
    longest_document: usize,
    /// The bytes of the pieces that it may still write, if it changes several documents.
    pub(super) pieces_left: Option<usize>,
}

impl JsonMeter {
    pub(super) fn for_reads(room: ResultRoom) -> JsonMeter {
        JsonMeter::for_writes(room, 0)
    }

    pub(super) fn for_writes(room: ResultRoom, longest_document: usize) -> JsonMeter {
        let most_held = longest_document.saturating_mul(MEMORY_PER_WRITABLE).saturating_add(FREE_MEMORY);
        JsonMeter {
            done: 0,
            next_pause: STEP_WORK,
            allowed: FREE_WORK,
            room,
            held: 0,
            most_held,
            longest_document,
            pieces_left: None,
        }
    }

    pub(super) fn allow_document(&mut self, view: CollectionView<'_>) {
        self.allow(view.memory_bytes(), WORK_PER_STORED);
    }

    pub(super) fn allow_argument(&mut self, len: usize) {
        self.allow(len + 1, WORK_PER_GIVEN);
    }

    fn allow(&mut self, bytes: usize, work_per_byte: usize) {
        self.allowed = self.allowed.saturating_add(bytes.saturating_mul(work_per_byte));
        self.most_held = self.most_held.saturating_add(bytes.saturating_mul(MEMORY_PER_BYTE));
    }

    /// Counts work without a chance to pause.
    #[inline]
    pub(super) fn count(&mut self, work: usize) {
        self.done += work + VALUE_WORK;
    }

    /// Brings the next pause nearer, for work that takes longer than its bytes tell. Transactions count pauses.
    #[inline]
    pub(super) fn count_time(&mut self, work: usize) {
        self.next_pause = self.next_pause.saturating_sub(work);
    }

    /// Counts work. The computation may pause here, or be refused.
    #[inline]
    pub(super) async fn tick(&mut self, work: usize) -> JsonResult<()> {
        self.count(work);
        if self.done >= self.next_pause {
            if self.done > self.allowed {
                return Err(TOO_MUCH_WORK);
            }
            self.next_pause = self.done + STEP_WORK;
            WorkMeter::pause().await;
        }
        Ok(())
    }

    /// Counts further memory of the result.
    #[inline]
    pub(super) fn hold(&mut self, bytes: usize) -> JsonResult<()> {
        self.held += bytes;
        if self.held > self.most_held {
            return Err(TOO_MUCH_MEMORY);
        }
        Ok(self.room.hold(self.held)?)
    }

    pub(super) fn swap_longest_document(&mut self, longest: usize) -> usize {
        std::mem::replace(&mut self.longest_document, longest)
    }

    /// Refuses a document of so many bytes of text, if that is too long.
    #[inline]
    pub(super) fn check_document(&self, len: usize) -> JsonResult<()> {
        if len > self.longest_document { Err(StoreError::ValueTooLong.into()) } else { Ok(()) }
    }

    /// Counts a piece that is written.
    #[inline]
    pub(super) fn on_piece(&mut self, len: usize) -> JsonResult<()> {
        self.pieces_left = self.pieces_left.map(|left| left.checked_sub(len).ok_or(TOO_MUCH_CHANGE)).transpose()?;
        Ok(())
    }

    /// Appends bytes to a text that may become long.
    pub(super) async fn append(&mut self, text: &mut Vec<u8>, bytes: &[u8]) -> JsonResult<()> {
        if text.len() + bytes.len() > LONGEST_REPLY {
            return Err(TOO_LONG_REPLY);
        }
        // Short texts come and go.
        if text.len() + bytes.len() > STEP_WORK {
            self.hold(bytes.len())?;
            make_room(text, bytes.len()).await;
        }
        for part in bytes.chunks(STEP_WORK) {
            text.extend_from_slice(part);
            self.tick(part.len()).await?;
        }
        Ok(())
    }

    /// The memory of the result, which its reply keeps.
    pub(super) fn into_room(self) -> ResultRoom {
        self.room
    }
}
