//! What the cores are told about the runs of a batch, and how one is refused.
//!
//! The requests of a run are numbered from 0, in the `slot` of a frame or the `index` of a key. A run is refused from
//! some request on. Before it has its number that may be any request. Afterwards it is only a read that no write
//! follows, because other cores may have run their parts.

use std::ops::Range;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use gridkv_engine::command::{Property, Spec};
use gridkv_engine::primary_cores::PrimaryCores;

use crate::frame::{Batch, Frame, FrameHead, NO_SLOT, ReplyStatus};

/// The `slot` of a group with the keys of an `MGET`. That of a group of GETs is [`NO_SLOT`].
pub const KEYS_OF_MGET: u32 = NO_SLOT - 1;

/// Why nothing of a run is done from some request on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum RunRefusal {
    /// That request needs more memory or time than a run gets.
    TooMuch = 1,
    /// Other work has its keys, or they have moved. That passes.
    Contended = 2,
}

impl RunRefusal {
    /// The refusal that has this number.
    pub fn from_number(number: i64) -> Option<RunRefusal> {
        [RunRefusal::TooMuch, RunRefusal::Contended].into_iter().find(|why| *why as i64 == number)
    }

    /// The refusal that a reply is, if any.
    #[inline]
    pub fn of_reply(reply: &Frame<'_>) -> Option<RunRefusal> {
        RunRefusal::from_number(reply.head.aux).filter(|_| reply.status() == ReplyStatus::Done)
    }

    /// Appends it as the reply to a request of a connection.
    #[cold]
    pub fn reply(self, conn: u64, request: u32, replies: &mut Batch) {
        let to = FrameHead { conn, slot: request, ..FrameHead::default() };
        replies.push_reply(&to, ReplyStatus::Done, self as i64, b"");
    }
}

/// Whether a node of a cluster numbers the runs of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ClusterSequencer {
    /// None does, so the commands of an ordered pipeline go one by one.
    Missing,
    /// One does.
    Present,
}

/// What some commands may cost if their values are large.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct RunCosts {
    /// The number of strings that their replies may show, or that they may scan or copy.
    pub strings: u32,
    /// Whether one may show elements of a collection.
    pub shows_elements: bool,
    /// Whether one may go through a whole collection.
    pub walks: bool,
    /// Whether one may need slices whatever the values are.
    pub builds: bool,
}

impl RunCosts {
    /// Adds a command.
    #[inline]
    pub fn add(&mut self, spec: &Spec, args: &[&[u8]]) {
        if spec.has(Property::LONG_REPLY) && spec.shows_strings(args) || spec.may_work(args) {
            self.strings += spec.keys(args).count() as u32;
        }
        self.shows_elements |= spec.shows_elements();
        if spec.may_be_prepared(args) {
            (self.walks, self.builds) = (true, self.builds || spec.has(Property::PAYLOAD));
        }
    }
}

/// What a session says about its run.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct RunTerms {
    /// The connection.
    pub conn: u64,
    /// So many first requests are *firm*: none may be refused once the run has its number. 0 if it only reads.
    pub firm: u32,
    /// Those of the firm requests.
    pub costs: RunCosts,
    /// The requests of each transaction or command that writes in several steps. No limit may stop those halfway.
    pub wholes: Vec<Range<u32>>,
    /// Whether its pipeline is ordered.
    pub is_ordered: bool,
    /// Whether it waits for locks, and transactions give way to it.
    pub is_insistent: bool,
    /// In a cluster it waits for locks before it is sent. This is the number of that wait, or 0.
    pub lock_waits: u8,
    /// The cores with a cluster's primaries, if it goes to the sequencer. Each request then has the keys of one.
    pub remote_cores: Option<PrimaryCores>,
    /// Whether one of its commands needs several of those at once. It then goes whole, as if to one core.
    pub needs_remote_reads: bool,
    /// Whether it has a single command or transaction, which needs no run to keep other clients out.
    pub is_lone: bool,
}

impl RunTerms {
    /// Whether it goes to a cluster's sequencer.
    #[inline]
    pub fn is_remote(&self) -> bool {
        self.remote_cores.is_some()
    }

    pub(crate) fn clear(&mut self) {
        (self.firm, self.costs, self.needs_remote_reads) = Default::default();
        self.wholes.clear();
    }
}

/// A run in its batch.
#[derive(Debug)]
#[non_exhaustive]
pub struct BatchedRun {
    /// As in its [`RunTerms`].
    pub conn: u64,
    /// Likewise.
    pub firm: u32,
    /// The place of its [`RunTerms::wholes`] among those of the batch.
    pub wholes: Range<usize>,
    /// `request: 30 │ refusal: 2`; all ones if none is refused.
    end: AtomicU32,
}

impl BatchedRun {
    /// Appends the run's wholes to those of a batch.
    pub fn new(terms: &RunTerms, wholes: &mut Vec<Range<u32>>) -> BatchedRun {
        let first = wholes.len();
        wholes.extend_from_slice(&terms.wholes);
        BatchedRun { conn: terms.conn, firm: terms.firm, wholes: first..wholes.len(), end: u32::MAX.into() }
    }

    /// Refuses it from a request on. A core may do so until it has voted.
    pub fn refuse_from(&self, request: u32, why: RunRefusal) {
        self.end.fetch_min(request << 2 | why as u32, SeqCst);
    }

    /// The first request that a voter has refused.
    #[inline]
    pub fn refused(&self) -> Option<(u32, RunRefusal)> {
        let end = self.end.load(SeqCst);
        RunRefusal::from_number((end & 3).into()).map(|why| (end >> 2, why))
    }
}
