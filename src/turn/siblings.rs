//! The steps of a turn that take the replies of siblings, and serve their requests.
//!
//! On many cores most batches have one or two requests. So a core takes a batch from each lane first, and serves them
//! as one: their cache misses overlap, and they share all that a batch costs besides its requests.
//!
//! Not here: the lanes ([`gridkv_net::mesh`]), and what a request does ([`crate::data::serve`]).

use std::rc::Rc;

use gridkv_net::frame::{Batch, Frames, Mark};
use gridkv_net::mesh::{REPLIES_PER_TURN, WakeWhen};

use crate::cluster::requests::Origin;
use crate::cores::Core;
use crate::data::blocked::is_attempt;
use crate::data::gathered::{SiblingBatches, TakenBatch};
use crate::data::pace::TurnPace;
use crate::data::waiters::is_of_application;
use crate::data::{CoreState, LOCAL};

/// Most batches of one sibling served per turn.
const BATCHES_PER_TURN: usize = 8;

/// Takes the next batches of each sibling that may be served, in their order.
#[inline]
fn take_batches(state: &mut CoreState) {
    for from in state.mesh.watched() {
        if state.mesh.has_requests(from)
            && state.mesh.waiting_replies(from) < REPLIES_PER_TURN
            && !state.siblings.is_behind_with(from)
            && !state.waits_for_disk()
        {
            for requests in std::iter::from_fn(|| state.mesh.next_requests(from)).take(BATCHES_PER_TURN) {
                state.metrics.record_served(requests.len());
                state.siblings.taken.push(TakenBatch { from, requests, next: Some(Mark::default()) });
            }
        }
    }
}

impl Core {
    /// Passes replies to their receivers on this core: connections and tasks of the application.
    #[inline]
    pub(super) fn give(&self, replies: &mut Batch) {
        let at = self.connections.borrow_mut().as_mut().map_or(0, |connections| connections.answer_values(replies));
        if at < replies.bytes().len() {
            self.give_from(at, replies);
        }
    }

    #[inline(never)]
    fn give_from(&self, at: usize, replies: &mut Batch) {
        let mut rests = std::mem::take(replies.rests()).into_iter();
        let mut connections = self.connections.borrow_mut();
        let frames = Frames::from(replies.bytes(), at).map(|frame| frame.expect("batches inside a node are whole"));
        let mut frames = frames.peekable();
        while let Some(frame) = frames.next() {
            let rest = frame.has_rest().then(|| rests.next().expect("the rests of replies stay with their frames"));
            if is_attempt(&frame.head) {
                self.state.borrow_mut().on_attempt_reply(&frame, rest);
            } else if is_of_application(frame.head.conn) {
                match frame.head.conn {
                    LOCAL => self.state.borrow_mut().waiters.answer(&frame),
                    _ => self.state.borrow_mut().sequence.calls.answer(&frame, rest),
                }
            } else if let Some(connections) = &mut *connections {
                match rest {
                    None => connections.answer(&self.parts(), frame, &mut frames),
                    Some(rest) => connections.answer_long(&self.parts(), &frame, rest),
                }
            }
        }
    }

    /// Takes the replies of all lanes before it reads any.
    pub(super) fn take_replies(&self) -> bool {
        let mut batches = {
            let CoreState { mesh, metrics, siblings: SiblingBatches { replies, .. }, .. } =
                &mut *self.state.borrow_mut();
            mesh.take_replies(|from, batch| {
                metrics.record_replies(from, batch.len());
                replies.push(batch);
            });
            if replies.is_empty() {
                return false;
            }
            std::mem::take(replies)
        };
        batches.iter_mut().for_each(|batch| self.give(batch));
        let state = &mut *self.state.borrow_mut();
        batches.drain(..).for_each(|batch| state.mesh.recycle(batch));
        state.siblings.replies = batches;
        true
    }

    /// The same for this core's own parts of runs, as far as the log has them. Returns whether there were any.
    #[inline(never)]
    pub(super) fn take_own_replies(&self) -> bool {
        let mut any = false;
        loop {
            let Some(mut replies) = self.state.borrow_mut().next_own_replies() else { return any };
            self.give(&mut replies);
            self.state.borrow_mut().mesh.recycle(replies);
            any = true;
        }
    }

    /// Between two turns: serves siblings and sends them waiting batches. With many tasks, the next turn may come
    /// late, and two busy cores would keep waiting for each other.
    pub(crate) fn attend_siblings(self: &Rc<Self>) {
        self.serve_siblings();
        self.keep();
        self.pass_messages();
        self.answer_siblings();
    }

    /// Hands the waiting batches over before the end of a turn. The log must have all changes.
    pub(super) fn answer_siblings(&self) {
        let state = &mut *self.state.borrow_mut();
        let (batches, wakes) = state.mesh.hand_over(state.gate.position(), state.gate.safe(), WakeWhen::Now);
        state.metrics.record_turn(true, batches, wakes);
    }

    /// Returns whether there was any work. The core has caught up afterwards, also for the replies that it took before.
    pub(super) fn serve_siblings(&self) -> bool {
        take_batches(&mut self.state.borrow_mut());
        let mut any = self.catch_up();
        let state = &mut *self.state.borrow_mut();
        if state.siblings.taken.is_empty() {
            return any;
        }
        let mut taken = std::mem::take(&mut state.siblings.taken);
        any |= taken.len() > state.siblings.unfinished;
        if state.solo {
            state.begin_together(&mut taken[state.siblings.unfinished..]);
        }
        for of_sibling in taken.chunk_by_mut(|one, next| one.from == next.from) {
            let mut pace = TurnPace::default();
            for TakenBatch { from, requests, next } in of_sibling {
                let Some(mark) = *next else { continue };
                if state.mesh.waiting_replies(*from) >= REPLIES_PER_TURN || state.waits_for_disk() {
                    break;
                }
                any = true;
                *next = if state.solo {
                    state.serve_sibling(*from, requests, mark, &mut pace)
                } else {
                    let mut part = self.cluster_part.borrow_mut();
                    let part = part.as_mut().expect("a core that is not solo has a part in a cluster");
                    // The batch may have been started when this core did not share its shards yet.
                    part.begin_all(state, std::mem::take(requests), mark, Origin::Sibling(*from));
                    None
                };
                if next.is_some() {
                    break;
                }
            }
        }
        let served = taken.extract_if(.., |batch| batch.next.is_none()).map(|batch| batch.requests);
        served.filter(|batch| batch.capacity() > 0).for_each(|batch| state.mesh.recycle(batch));
        (state.siblings.unfinished, state.siblings.taken) = (taken.len(), taken);
        any
    }
}
