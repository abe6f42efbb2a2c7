//! Serves the calls of an application's threads.
//!
//! The calls of all lanes are served in windows, so that their cache misses overlap. A call that has to wait, for a
//! disk, a lock or another node, holds up no other.
//!
//! Not here: when they are due ([`super::inbox`]), and what a request does ([`crate::data::serve`]).

use std::rc::Rc;

use gridkv_engine::hash::KeyHash;
use gridkv_engine::posts::{PostBoard, PostBug};
use gridkv_engine::store::KeyStamp;
use gridkv_net::frame::{Batch, Frame, FrameKind, Mark};

use crate::cores::Core;
use crate::cores::lanes::{LaneCall, LaneWork, TakenCalls};
use crate::data::calls::ReplyTo;
use crate::data::cold::{self, ReplyWay};
use crate::data::{CoreState, serve};

const CALLS_PER_TURN: usize = 256;
/// Calls that are prefetched before the first is served, and whose replies leave together.
const WINDOW: usize = 16;
/// Limits for preallocating the replies to a group: frames, and the expected bytes of each.
const MOST_ROOM: usize = 1024;
const EXPECTED_REPLY: usize = 64;

/// A stamp of a key, if it has this value: its write may have failed. A store with values on disk gives none,
/// because it might have to read there.
fn stamp_if_stored(state: &mut CoreState, hash: KeyHash, key: &[u8], value: &[u8]) -> Option<KeyStamp> {
    let stamp = state.store.stamp(hash, key).filter(|_| !state.store.entries().is_tiered())?;
    (state.store.peek_string(hash, key, state.now).ok()??.value == value).then_some(stamp)
}

/// First all parcels and buckets, then all entries.
#[inline]
fn prefetch(state: &CoreState, window: &[LaneCall]) {
    let singles = window.iter().filter_map(|call| match call.work {
        LaneWork::Single(_, hash, place) => Some((hash, place)),
        _ => None,
    });
    for (hash, place) in singles.clone() {
        place.prefetch();
        state.store.entries().prefetch_place(hash);
    }
    singles.for_each(|(hash, _)| state.store.entries().prefetch_entry(hash));
}

impl Core {
    /// Serves calls that are due, as many as a turn takes. While a board is `open`, each must be for one key.
    pub(super) fn serve_calls(self: &Rc<Self>, taken: &mut TakenCalls, open: Option<&PostBoard>) {
        let TakenCalls { arrived, due, answered, spare, .. } = taken;
        let mut calls = arrived.drain(..CALLS_PER_TURN.min(*due));
        *due -= calls.len();
        while let Some(window) = calls.as_slice().chunks(WINDOW).next() {
            prefetch(&self.state.borrow(), window);
            for call in calls.by_ref().take(WINDOW) {
                // No reply waits for a group, or for code of the application.
                if !matches!(call.work, LaneWork::Single(..)) {
                    answered.drain(..).for_each(ReplyTo::send_loaded);
                }
                match (call.work, open) {
                    (LaneWork::Single(call, hash, _), Some(board)) => {
                        answered.extend(self.with_stripe(board, hash, || self.serve_call(call, spare)));
                    }
                    (LaneWork::Single(call, ..) | LaneWork::Group(call), _) => {
                        answered.extend(self.serve_call(call, spare));
                    }
                    (LaneWork::Run(run), _) => self.visit(run),
                }
            }
            answered.drain(..).for_each(ReplyTo::send_loaded);
        }
        drop(calls);
        if arrived.is_empty() && self.state.borrow().cold.is_empty() {
            self.topology.inboxes[self.id.index()].lanes.on_served();
        }
    }

    /// Does work on one key of an open core, with all its posted writes applied, and none coming in between.
    fn with_stripe<T>(&self, board: &PostBoard, hash: KeyHash, work: impl FnOnce() -> T) -> T {
        self.keeper.borrow_mut().take(board, hash, &mut *self.state.borrow_mut());
        if board.has(PostBug::CallOnlyDrains) {
            self.keeper.borrow_mut().release(board, hash);
            board.pause();
            return work();
        }
        let done = work();
        self.keeper.borrow_mut().release(board, hash);
        done
    }

    /// Returns the call with its replies, unless it has to wait. `spare` is empty before and after.
    fn serve_call(&self, mut call: ReplyTo, spare: &mut Batch) -> Option<ReplyTo> {
        let state = &mut *self.state.borrow_mut();
        state.metrics.record_foreign(call.requests().len());
        if !state.solo {
            if self.stopping() {
                // Its caller gets `Error::Closed`, so that those under way can end.
                return None;
            }
            let mut part = self.cluster_part.borrow_mut();
            let part = part.as_mut().expect("a core that is not solo has a part in a cluster");
            call.stamp_read(|hash, key| part.stamp(state, hash, key));
            part.begin_group(state, call.take_frames(), call);
            return None;
        }
        call.stamp_read(|hash, key| state.store.stamp(hash, key));
        let requests = call.requests();
        if state.cold.may_hold(&state.store) && state.cold.must_any_wait(&mut state.store, requests)
            || !cold::is_prepared(&mut state.store, state.now, requests)
        {
            state.cold.keep_all(&mut state.store, call.take_frames(), ReplyWay::Thread(call));
            return None;
        }
        let single = requests.frames().next().and_then(Result::ok).filter(|_| requests.len() == 1);
        // A write removes the copy of its key, and threads would miss that.
        let is_shared = |frame: &&Frame<'_>| {
            self.board().is_some_and(|board| call.wants_copy() || board.has_copy(KeyHash(frame.head.hash)))
        };
        let shared = single.as_ref().filter(is_shared);
        match &single {
            Some(frame) if matches!(frame.kind, FrameKind::Get | FrameKind::Set) => {
                serve::one(&mut state.serving(None), frame, &mut Vec::new(), spare);
            }
            _ => {
                requests.prefetch(requests.bytes().len());
                spare.reserve(requests.len().min(MOST_ROOM), EXPECTED_REPLY);
                spare.prefetch(requests.len() * EXPECTED_REPLY * 3);
                serve::batch(&mut state.serving(None), requests, Mark::default(), call.stop_at(), spare);
            }
        }
        shared.into_iter().for_each(|frame| self.share_key_of(state, frame));
        call.stamp_written(|hash, key, value| stamp_if_stored(state, hash, key, value));
        call.load(spare);
        if state.gate.may_shut() {
            state.gated.replies.push((call.take_frames(), call));
            return None;
        }
        Some(call)
    }
}
