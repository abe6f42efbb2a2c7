//! The time between two turns in which a core is open for [posted writes](gridkv_engine::posts).
//!
//! ```text
//!   turn ─▶ open ─▶ apply records ─▶ serve simple calls ─▶ other work? ─ yes ─▶ shut ─▶ turn
//!                        ▲─────────────── sleep ◀───────────── no
//! ```
//!
//! Invariant: a core is open only within [`Core::attend_posts`], which runs no turn and no task. So all other code
//! finds the store current, and knows nothing of posts.
//!
//! Not here: what a record does, and most reasons to stay shut ([`crate::data::posts`]).

use std::rc::Rc;
use std::time::{Duration, Instant};

use gridkv_engine::Millis;
use gridkv_engine::posts::PostBoard;

use super::spin::SpinHabit;
use super::timer::CoreTimer;
use super::{NAP, SHARED_NAP};
use crate::clients::connections::Connections;
use crate::cores::Core;
use crate::cores::lanes::{LaneCall, LaneWork};
use crate::executor;
use crate::metrics::ShutReason;

/// A core stays shut after this time without a post, until a thread asks again.
const WANTED_FOR: Duration = Duration::from_millis(200);
/// A core without room looks for it again after this time, because it may search long for keys to evict.
const BETWEEN_SEARCHES_MS: Millis = 100;
/// A byte of a lane or of a request takes at most so many in the store, with what comes before the next look.
const GROWTH: usize = 2;

/// What the loop of a core remembers from one opening to the next.
#[derive(Default)]
pub(super) struct PostHistory {
    /// When the count of posted writes was last found changed, and that count.
    active: Option<(Instant, u64)>,
    /// The count of waiting calls at the last try to open.
    calls: u64,
    has_failed: bool,
    full_at: Millis,
}

/// What an open core has done about the calls that wait.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OpenCalls {
    None,
    Served,
    /// They are left for a turn.
    NeedTurn,
}

impl Core {
    /// Opens the core if threads want that and nothing is in the way, until a turn is due. Returns whether it has.
    /// The last turn has begun at the `last_look`. If it `has_worked` it may have left more, so the core does not
    /// sleep.
    #[inline]
    pub(super) fn attend_posts(
        self: &Rc<Self>,
        timer: &mut CoreTimer,
        (history, habit): (&mut PostHistory, &mut SpinHabit),
        (has_worked, mut last_look): (bool, Instant),
    ) -> bool {
        let Some(board) = self.board().filter(|board| board.is_wanted()) else { return false };
        self.will_reopen.set(false);
        if !self.try_to_open(board, history) {
            return false;
        }
        if has_worked {
            let took = self.note_turn(&mut last_look);
            self.state.borrow_mut().metrics.busy_time += took;
        }
        let has_timed_out = self.stay_open(board, timer, habit, has_worked);
        let began = Instant::now();
        self.keeper.borrow_mut().shut(board, &mut *self.state.borrow_mut());
        let now = Instant::now();
        timer.on_wake(self, now, has_timed_out);
        let metrics = &mut self.state.borrow_mut().metrics;
        metrics.busy_time += now - began;
        history.active.take_if(|(_, posted)| *posted != metrics.posted);
        if now - history.active.get_or_insert((now, metrics.posted)).0 > WANTED_FOR {
            history.active = None;
            self.keeper.borrow_mut().rest(board);
        }
        true
    }

    /// Whether this turn leaves the calls that wait. Threads have sent them only because the core was shut. If it
    /// served them, it would need another turn soon, and so would be shut again and again.
    #[inline]
    pub(super) fn leaves_calls(&self) -> bool {
        self.will_reopen.take() && !self.signal.has_post()
    }

    #[inline(never)]
    fn try_to_open(&self, board: &PostBoard, history: &mut PostHistory) -> bool {
        let (obstacle, now) = {
            let state = self.state.borrow();
            let is_behind = state.store.together().version() != self.topology.owners.layout_version();
            let is_busy = is_behind || self.tasks.get() > 0 || self.stopping() || self.needs_turn();
            (state.obstacle_to_posts().or(is_busy.then_some(ShutReason::Busy)), state.now)
        };
        let has_room = |history: &mut PostHistory| {
            if now.abs_diff(history.full_at) < BETWEEN_SEARCHES_MS {
                return false;
            }
            let has_room = self.open_with_room(board, 0);
            history.full_at = if has_room { 0 } else { now };
            has_room
        };
        let obstacle = obstacle.or_else(|| (!has_room(history)).then_some(ShutReason::Memory));
        let metrics = &mut self.state.borrow_mut().metrics;
        let has_served = std::mem::replace(&mut history.calls, metrics.foreign) != metrics.foreign;
        let has_failed = std::mem::replace(&mut history.has_failed, obstacle.is_some());
        // One busy turn tells nothing: it may be the one that is asked for this very reason.
        if obstacle.is_none() || has_served && (has_failed || obstacle != Some(ShutReason::Busy)) {
            metrics.shut_for = obstacle;
        }
        obstacle.is_none()
    }

    /// Grants all lanes that threads have, if the store has room for their records and for requests of so many bytes.
    fn open_with_room(&self, board: &PostBoard, requests: usize) -> bool {
        let (state, keeper) = (&mut *self.state.borrow_mut(), &mut *self.keeper.borrow_mut());
        let (lanes, bytes) = keeper.asked_bytes(board);
        let has_room = state.store.has_room_for_posts(GROWTH * (bytes + requests), state.now);
        if has_room {
            keeper.open(board, lanes);
        }
        has_room
    }

    /// Whether anything but the calls and the posts of threads needs this core.
    fn needs_turn(&self) -> bool {
        self.signal.has_post() || self.has_own_work()
    }

    /// Returns whether a deadline has ended it.
    fn stay_open(
        self: &Rc<Self>,
        board: &PostBoard,
        timer: &mut CoreTimer,
        habit: &mut SpinHabit,
        has_worked: bool,
    ) -> bool {
        let mut now = Instant::now();
        let until = match executor::quiet_until() {
            _ if has_worked || self.connections.borrow().as_ref().is_some_and(Connections::has_early_replies) => {
                Some(now + NAP)
            }
            _ if executor::is_alone() => None,
            until => Some(until.map_or(now + SHARED_NAP, |until| until.clamp(now + NAP, now + SHARED_NAP))),
        };
        let deadline = until.into_iter().fold(timer.next_deadline(self), Instant::min);
        let (mut last_call, mut is_due) = (now, false);
        loop {
            if is_due {
                let state = &mut *self.state.borrow_mut();
                state.read_clock();
                self.keeper.borrow_mut().drain(board, state);
            }
            let calls = self.serve_while_open(board);
            let is_evicting = self.free_room();
            let has_applied = is_due || calls == OpenCalls::Served;
            let has_room = !has_applied || self.open_with_room(board, 0);
            let before = std::mem::replace(&mut now, Instant::now());
            if has_applied {
                self.state.borrow_mut().metrics.busy_time += now - before;
                timer.on_wake(self, now, false);
            }
            if calls == OpenCalls::Served {
                habit.on_pause(before.saturating_duration_since(std::mem::replace(&mut last_call, now)));
                self.topology.inboxes[self.id.index()].lanes.return_cpu();
            }
            let is_needed = calls == OpenCalls::NeedTurn || !has_room || self.needs_turn();
            self.will_reopen.set(!is_needed);
            if is_needed || now >= deadline {
                return now >= deadline;
            }
            is_due = is_evicting || self.keeper.borrow().is_backlogged(board);
            if is_due || now - last_call < habit.spin() {
                self.wait_for_sockets(Duration::ZERO);
            } else if has_worked {
                return false;
            } else {
                self.sleep_open(board, timer, (now, deadline));
                (now, is_due) = (Instant::now(), true);
            }
        }
    }

    /// Waits so long at most for an event of its sockets, or for its signal. Returns false if it has no sockets.
    fn wait_for_sockets(&self, time: Duration) -> bool {
        // If it fails, the next turn reports it.
        self.connections.borrow_mut().as_mut().map(|connections| connections.ring().wait(Some(time))).is_some()
    }

    fn sleep_open(&self, board: &PostBoard, timer: &mut CoreTimer, (now, until): (Instant, Instant)) {
        self.signal.announce_sleep();
        if self.has_work() || self.keeper.borrow().is_backlogged(board) {
            self.wait_for_sockets(Duration::ZERO);
        } else {
            self.state.borrow_mut().metrics.sleeps += 1;
            timer.on_nap(self, now, until);
            if !self.wait_for_sockets(until - now) {
                self.signal.park(until - now);
            }
        }
        self.signal.awake();
    }

    /// Serves the calls that wait, if each uses only its own key.
    fn serve_while_open(self: &Rc<Self>, board: &PostBoard) -> OpenCalls {
        let lanes = &self.topology.inboxes[self.id.index()].lanes;
        if lanes.waiting() == 0 {
            return OpenCalls::None;
        }
        let mut calls = self.calls.take().unwrap_or_default();
        calls.due = lanes.take(&mut calls.arrived);
        self.state.borrow_mut().read_clock();
        let bytes_of = |call: &LaneCall| {
            let LaneWork::Single(call, ..) = &call.work else { return None };
            self.state.borrow_mut().runs_while_open(call.requests()).then(|| call.requests().bytes().len())
        };
        // A part of a run, or the share of a transaction, goes before the calls that have come after its number.
        let is_next = !self.signal.has_post() && !self.bell.is_behind();
        let bytes = calls.arrived.iter().map(bytes_of).sum::<Option<usize>>().filter(|_| is_next);
        if bytes.is_some_and(|bytes| self.open_with_room(board, bytes)) {
            self.serve_calls(&mut calls, Some(board));
        }
        let is_done = calls.arrived.is_empty();
        self.calls.set(Some(calls));
        if !is_done {
            self.signal.post();
        }
        if is_done { OpenCalls::Served } else { OpenCalls::NeedTurn }
    }
}
