//! All work that a store does ahead, in slices, while a request waits: tables for its `arguments`, the results of
//! `writes`, and long `copies`. The request then runs in one step like any other.
//!
//! All of it is only a cache. A request that finds nothing does the work at once and is as right. That happens if
//! another request has changed its key, or if there is no place or no memory.
//!
//! Not here: holding requests back (the driver).

mod arguments;
mod copies;
mod writes;

use super::Store;
use crate::Millis;
use crate::buffer::{KeptTables, ReadyMemory};
use crate::hash::ShardId;

pub(crate) use copies::{CopiedString, LoggedBytes, LongCopies};
pub(crate) use writes::{ComputedString, LeftWork, PreparedResult, WriteComputation};

/// On a core whose turns are long, a request runs after this time with what is ready. Others may time out behind it.
pub const PATIENCE_MS: Millis = 1000;
/// How long the results wait for their request, which may have been given up.
const KEPT_MS: Millis = 200;
/// The same if the result of a write keeps another request waiting. Its own request may stand behind that one.
const CONTESTED_MS: Millis = 10;

/// What tells one request from all others while it waits. Under one name a driver shows only the same bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RequestName {
    /// In the replicated log: its origin, and its id.
    Logged(u16, u64),
    /// In the input of a session: the client's id, and the offset in its stream.
    Received(u64, u64),
    /// In the queue of a core: its number there.
    Queued(u64),
}

impl RequestName {
    pub(crate) fn to_words(self) -> [u64; 4] {
        match self {
            RequestName::Logged(origin, id) => [0, 0, origin.into(), id],
            RequestName::Received(client, offset) => [0, 1, client, offset],
            RequestName::Queued(number) => [0, 2, 0, number],
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum AheadStage {
    #[default]
    Working,
    /// Each request that asks may run, whatever it finds. So none waits for ever while others use the memory up.
    Ready,
    /// A request has run in this turn.
    Given,
    /// What that has left may serve the next one.
    Kept,
}

/// How far one piece of work is, and since when; `None` stands for the next step.
#[derive(Debug, Default)]
struct AheadClock {
    stage: AheadStage,
    since: Option<Millis>,
}

impl AheadClock {
    fn enter(&mut self, stage: AheadStage, since: Option<Millis>) {
        *self = AheadClock { stage, since };
    }

    fn is_working(&self) -> bool {
        self.stage == AheadStage::Working
    }

    fn is_late(&mut self, now: Millis) -> bool {
        now.abs_diff(*self.since.get_or_insert(now)) > if self.is_working() { PATIENCE_MS } else { KEPT_MS }
    }

    fn is_unwanted(&mut self, now: Millis) -> bool {
        !self.is_working() && self.is_late(now)
    }
}

#[derive(Default)]
pub(super) struct WorkAhead {
    arguments: Option<arguments::ArgumentsAhead>,
    writes: Vec<writes::PreparedWrite>,
    copies: Vec<copies::CopiesAhead>,
    tables: KeptTables,
    /// What `copies` has offered, except to the journal. The store's draft has it while it edits a collection.
    pub(super) ready: ReadyMemory,
    /// See [`Store::name_request`].
    request: Option<RequestName>,
    /// During a dry run: the computation that the command has left.
    dry_run: Option<Option<LeftWork>>,
    /// Shards whose requests wait for work here, or for a place.
    waiting: Vec<ShardId>,
    /// Whether such a request may get further now.
    has_news: bool,
}

impl WorkAhead {
    fn note_waiting(&mut self, shard: ShardId) {
        if !self.waiting.contains(&shard) {
            self.waiting.push(shard);
        }
    }
}

impl Store {
    /// Says which single request is prepared and run from now on; `None` after that. Its work ahead is then known by
    /// this name, without a look at all of its bytes. Those must stay where they are until the next call.
    #[inline]
    pub fn name_request(&mut self, name: Option<RequestName>) {
        if std::mem::replace(&mut self.ahead.request, name).is_some() && !self.ahead.copies.is_empty() {
            self.ahead.ready.withdraw_copies();
        }
    }

    #[inline]
    pub(crate) fn ready_memory(&mut self) -> &mut ReadyMemory {
        &mut self.ahead.ready
    }

    #[inline]
    pub(crate) fn request_name(&self) -> Option<RequestName> {
        self.ahead.request
    }

    /// Whether [`Store::step_prepared`] or [`Store::take_unblocked`] has something to do, now or soon.
    #[inline]
    pub fn is_preparing(&self) -> bool {
        let WorkAhead { arguments, writes, copies, has_news, .. } = &self.ahead;
        !writes.is_empty() || *has_news || !copies.is_empty() || arguments.is_some()
    }

    /// Whether they have something to do now. Otherwise they only free what no request takes within some milliseconds.
    pub fn has_work_ahead(&self) -> bool {
        let WorkAhead { arguments, writes, copies, has_news, .. } = &self.ahead;
        let mut clocks = copies.iter().map(|it| &it.clock).chain(arguments.iter().map(|it| &it.clock));
        *has_news
            || writes.iter().any(writes::PreparedWrite::is_computing)
            || clocks.any(|clock| matches!(clock.stage, AheadStage::Working | AheadStage::Given))
    }

    /// Takes each computation some microseconds further, and the work for long copies. Returns whether any goes on.
    pub fn step_prepared(&mut self, now: Millis) -> bool {
        // A panic may have left it.
        self.name_request(None);
        let is_copying = self.ahead.step_copies(&mut self.entries, now);
        let is_touching = self.ahead.step_arguments(now);
        self.step_writes(now, is_touching) || is_copying || is_touching
    }

    /// The shards whose waiting writes should be tried again.
    pub fn take_unblocked(&mut self) -> Vec<ShardId> {
        if std::mem::take(&mut self.ahead.has_news) { std::mem::take(&mut self.ahead.waiting) } else { Vec::new() }
    }
}
