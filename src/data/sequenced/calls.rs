//! A run of the application on a node that is alone. A task stands in for the session: it gives each core its part,
//! and gathers the replies.
//!
//! Not here: which calls join a run, and what follows a refusal ([`crate::handle`]).

use futures_channel::oneshot;
use gridkv_engine::command::{Flags, Property};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::LongReply;
use gridkv_net::frame::{Batch, Frame, FrameHead, FrameKind, ReplyStatus};
use gridkv_net::request::{KeyPlacement, Request};
use gridkv_net::sequence::{RunCosts, RunTerms};
use slab::Slab;

use crate::config::PipelineOrder;
use crate::data::{CoreState, LOCAL, buffers};

/// The runs of a batch differ in their `conn`. That of the application's has its number above these bits, which are
/// all set, as in [`LOCAL`]: they name the place of no connection.
const PLACE_BITS: u32 = 24;

/// Calls of the application that take effect in their order.
pub(crate) struct CallRun {
    /// Each request has its number as its `slot`, or as the `index` of its key in a group of GETs. A delete is a
    /// command.
    pub(crate) frames: Batch,
    /// The version of the layout by which its keys are named.
    pub(crate) layout: u64,
    /// Whether its writes are done all or none. They must be commands then: only those get a promise of memory.
    pub(crate) is_whole: bool,
    /// As [`RunTerms::is_insistent`].
    pub(crate) is_insistent: bool,
}

/// A run that waits for replies.
struct AwaitedRun {
    /// One frame for each request, in any order.
    replies: Batch,
    requests: usize,
    to: oneshot::Sender<Batch>,
}

/// Those of one core. The drafts and the lanes bound their number.
#[derive(Default)]
pub(crate) struct AwaitedRuns(Slab<AwaitedRun>);

impl AwaitedRuns {
    fn next_conn(&self) -> u64 {
        LOCAL - ((self.0.vacant_key() as u64 + 1) << PLACE_BITS)
    }

    /// Takes a reply, with its rest if it has one.
    #[inline(never)]
    pub(crate) fn answer(&mut self, frame: &Frame<'_>, rest: Option<LongReply>) {
        let number = ((LOCAL - frame.head.conn) >> PLACE_BITS) as usize - 1;
        let AwaitedRun { replies, requests, .. } = &mut self.0[number];
        if frame.status() == ReplyStatus::Values {
            for (slot, place) in frame.values().map(|value| value.expect("batches inside a node are whole")) {
                let status = if place.is_some() { ReplyStatus::Value } else { ReplyStatus::Nil };
                let value = &frame.payload[place.unwrap_or_default()];
                replies.push_reply(&FrameHead { slot, ..frame.head }, status, 0, value);
            }
        } else {
            replies.push(frame.head, frame.kind, &[frame.payload]);
            replies.rests().extend(rest);
        }
        if replies.len() == *requests {
            let AwaitedRun { replies, to, .. } = self.0.remove(number);
            // Its caller may have given up.
            let _ = to.send(replies);
        }
    }
}

impl CoreState {
    /// Whether the calls of a pipeline take effect in their order, whatever their keys.
    pub(crate) fn orders_calls(&self) -> bool {
        match self.settings.config.limits.pipeline_order {
            PipelineOrder::Auto => self.solo || !self.settings.is_leaderless,
            order => order == PipelineOrder::On,
        }
    }

    /// Adds a run to this core's next batch, and returns where its replies will arrive. `None` if the core takes no
    /// run at present, or not this one. Nothing is done then.
    pub(crate) fn add_calls(&mut self, run: &CallRun, owners: &KeyPlacement) -> Option<oneshot::Receiver<Batch>> {
        let drafts = &mut self.sequence.drafts;
        if self.store.together().version() != run.layout || !drafts.begin_run(self.mesh.budget(), owners.cores()) {
            return None;
        }
        let (mut terms, mut costs, mut args) = (RunTerms::default(), RunCosts::default(), Vec::new());
        (terms.conn, terms.is_ordered, terms.is_insistent) = (self.sequence.calls.next_conn(), true, run.is_insistent);
        let longest = if run.is_whole { self.store.budget().longest_value() } else { usize::MAX };
        for frame in run.frames.frames().map(|frame| frame.expect("batches inside a node are whole")) {
            let head = FrameHead { conn: terms.conn, ..frame.head };
            if frame.kind == FrameKind::Group {
                for key in frame.keys(0).map_while(Result::ok) {
                    drafts.part(owners.owner_of(KeyHash(key.hash)), false).push_keys(&head, [key].into_iter());
                    costs.strings += 1;
                }
                continue;
            }
            let (owner, mut writes) = (owners.owner_of(KeyHash(head.hash)), true);
            if let Request::Command(spec, args, _) = Request::read(&frame, &mut args).expect("a handle has written it")
            {
                let is_elsewhere = |at: usize| owners.owner_of(owners.keyspace().locate(args[at])) != owner;
                // The first was planned while the node shared its shards. The second would fail alone.
                if spec.keys(args).skip(1).any(is_elsewhere) || args.iter().any(|arg| arg.len() > longest) {
                    return None;
                }
                costs.add(spec, args);
                writes = spec.flags.contains(Flags::WRITE) || spec.has(Property::MAY_WRITE);
            }
            drafts.part(owner, writes).push(head, frame.kind, &[frame.payload]);
            if writes {
                (terms.firm, terms.costs) = (head.slot + 1, costs);
            }
        }
        if run.is_whole && terms.firm > 0 {
            terms.wholes.push(0..terms.firm);
        }
        let ((to, replies), requests) = (oneshot::channel(), run.frames.len());
        self.sequence.calls.0.insert(AwaitedRun { replies: buffers::take(), requests, to });
        self.add_run(&terms, owners);
        self.metrics.record_foreign(requests);
        Some(replies)
    }
}
