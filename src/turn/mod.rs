//! The loop of a core, which repeats these steps in this order. It only routes work and decides nothing.
//!
//! ```text
//!   ┌─▶ 1  sockets      bytes arrive; sessions run local requests and append the others to lanes
//!   │   2  replies      of siblings go to the slots that wait for them
//!   │   3  requests     of siblings are served, and the replies appended to lanes
//!   │   4  inbox        requests of foreign threads are served; then blocking commands
//!   │   5  keep         changes are appended to the log, if there is one
//!   │   6  hand over    one batch per sibling and lane; output to sockets; replies to foreign threads
//!   └── 7  yield        other tasks run; after some idle turns the core sleeps until its next deadline
//! ```
//!
//! Between two turns, an embedded node's core may be open for posted writes (`posts.rs`).
//!
//! Output never shows a change made after step 5. Replies leave only if the log is on disk
//! ([`crate::data::gate`]); otherwise they wait for a later turn.
//!
//! Nothing here blocks except the executor's own sleep. A panic in one request becomes an error reply to that request.
//!
//! Not here: what a request does ([`crate::data::serve`]), and connections ([`crate::clients`]).

mod background;
mod blocked;
mod calls;
mod control;
mod defragment;
mod detours;
mod first_reads;
mod grouping;
mod inbox;
#[cfg(debug_assertions)]
mod invariants;
mod messages;
mod pace;
pub(crate) mod peers;
mod posts;
mod siblings;
pub(crate) mod snapshots;
mod spin;
pub(crate) mod timer;
pub(crate) mod watch;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::Rc;
use std::time::{Duration, Instant};

use gridkv_net::frame::{Batch, Mark};
use gridkv_net::mesh::WakeWhen;

use crate::clients::connections::{Connections, OwedToClients};
use crate::cluster::requests::Origin;
use crate::commands::{self, pages};
use crate::cores::Core;
use crate::cores::inbox::CoreMessage;
use crate::data::cold::ReplyWay;
use crate::data::keep::NOT_KEPT;
use crate::data::pace::LONG_WORK_SLICE;
use crate::data::serve::Serving;
use crate::data::{buffers, serve};
use crate::executor;
use crate::turn::posts::PostHistory;
use crate::turn::spin::SpinHabit;
use crate::turn::timer::CoreTimer;

/// After scripts of this length their replies leave at once. Otherwise the connections of two cores fall into step, and
/// the cores work in turn instead of side by side.
const LONG_SERVICE: Duration = Duration::from_micros(20);

/// Turns in which a stopping node tells the others.
const FAREWELL_TURNS: usize = 4;
/// How long a stopping core waits for its siblings, at most. They give up their clients a little sooner.
const LAST_ANSWERS: Duration = Duration::from_millis(8500);
/// The longest wait of a stopping core after a disk has failed. What waits for that disk can never leave.
const AFTER_DISK_FAILURE: Duration = Duration::from_millis(10);
/// Idle turns between two readings of the clock.
const IDLE_TURNS_PER_LOOK: u32 = 16;
/// The length of a nap if nobody knows when other tasks want to run. Their timers may be late by it.
const NAP: Duration = Duration::from_millis(1);
/// The longest nap while other tasks wait for their timers. Another thread may wake one of them.
const SHARED_NAP: Duration = Duration::from_millis(5);
/// Idle turns before other tasks of the core may run. More than one, so that requests of siblings are found sooner.
const IDLE_TURNS_PER_YIELD: u32 = 4;

impl Core {
    /// Runs one turn. Returns whether there was any work.
    fn turn(self: &Rc<Self>, clock_due: bool) -> bool {
        let mut work = false;
        #[cfg(debug_assertions)]
        let rings = self.bell.rings();
        if clock_due {
            self.state.borrow_mut().now = self.topology.clock.now_ms();
        }
        self.follow_layout();
        if let Some(connections) = &mut *self.connections.borrow_mut() {
            work |= connections.turn(
                &self.parts(),
                || _ = self.catch_up(),
                |links, port, event| peers::on_event(self, links, port, event),
            );
            work |= peers::turn_transport(self, connections);
        }
        work |= if self.topology.cores() > 1 { self.turn_siblings() } else { self.catch_up() };
        if self.state.borrow().sequence.has_own_replies() {
            work |= self.take_own_replies();
        }
        if self.is_inbox_due() && !self.leaves_calls() {
            self.serve_inbox(clock_due);
            work = true;
        }
        if self.state.borrow().store.is_preparing() {
            work |= self.prepare_writes();
        }
        if self.state.borrow().may_hold_requests() {
            work |= self.serve_cold();
        }
        if !self.state.borrow().logs.slow.unnamed.is_empty() {
            commands::slow::name_later(self);
        }
        if self.clustered {
            work |= peers::turn(self, clock_due);
        }
        if self.state.borrow().blocked.is_used {
            work |= self.serve_blocked(clock_due);
        }
        if let Some(connections) = &mut *self.connections.borrow_mut() {
            work |= connections.resume(&self.parts());
        }
        if !self.state.borrow().sequence.drafts.is_empty() {
            if self.state.borrow().has_messages() {
                // The events of a run must not pass the messages of the commands before it.
                self.keep();
                self.pass_messages();
            }
            self.send_sequenced();
            work |= self.catch_up();
        }
        self.pass_questions_on();
        work |= self.free_room();
        self.keep();
        work |= self.pass_messages();
        #[cfg(debug_assertions)]
        crate::data::invariants::enforce(|| assert!(self.bell.has_answered(rings), "each turn follows the sequence"));
        self.hand_over(clock_due, work)
    }

    /// The steps of a turn that a single core lacks. They include catching up with the sequence.
    #[inline(never)]
    fn turn_siblings(self: &Rc<Self>) -> bool {
        while let Some((to, moved)) = self.connections.borrow_mut().as_mut().and_then(Connections::next_departure) {
            self.topology.post(to.index(), CoreMessage::TakeClient(moved));
        }
        let work = self.take_replies() | self.serve_siblings();
        if work && std::mem::take(&mut self.state.borrow_mut().scripts.served_for) > LONG_SERVICE {
            self.keep();
            self.pass_messages();
            self.answer_siblings();
        }
        if work {
            self.state.borrow().show_outline();
        }
        work
    }

    /// Evicts a slice, and wakes the siblings if they are to evict for this core. Returns whether there is more to do.
    #[inline]
    fn free_room(&self) -> bool {
        let state = &mut *self.state.borrow_mut();
        let has_more = state.free_room();
        if state.store.budget_mut().take_claim() {
            self.topology.inboxes.iter().for_each(|inbox| _ = inbox.post());
        }
        has_more
    }

    /// Has tasks answer the questions that connections cannot answer themselves.
    fn pass_questions_on(self: &Rc<Self>) {
        let Some(questions) = self.connections.borrow_mut().as_mut().map(Connections::take_questions) else { return };
        for question in questions {
            pages::answer(self, question);
        }
    }

    /// Releases the output that the gate lets pass. Returns whether this turn did any work; `work` tells about its
    /// earlier steps.
    fn hand_over(self: &Rc<Self>, clock_due: bool, mut work: bool) -> bool {
        let mut wake = WakeWhen::Now;
        if let Some(connections) = &mut *self.connections.borrow_mut() {
            work |= connections.flush(&self.parts());
            if let Some((links, mut port)) = connections.links() {
                peers::flush(self, links, &mut port, clock_due);
            }
            if work && connections.has_work() && !self.stopping.get() {
                wake = WakeWhen::NextCall;
            }
        }
        let state = &mut *self.state.borrow_mut();
        let gate = state.gate;
        if self.clustered
            && let Some(part) = &mut *self.cluster_part.borrow_mut()
        {
            let (owners, inboxes) = (&self.topology.owners, &self.topology.inboxes);
            work |= part
                .send_sequence_letters(&gate, |letter| inboxes[owners.owner(letter.to).index()].send_letter(letter));
        }
        if self.board().is_some() {
            self.share_logged(state);
        }
        state.gated.replies.seal(gate.position());
        while let Some((replies, to)) = state.gated.replies.pop(&gate) {
            work = true;
            to.send(replies);
        }
        if state.blocked.is_used {
            work |= self.hand_over_blocked(state);
        }
        state.gated.tasks.seal(gate.position());
        while let Some(task) = state.gated.tasks.pop(&gate) {
            work = true;
            let _ = task.send(());
        }
        let (batches, wakes) = state.mesh.hand_over(gate.position(), gate.safe(), wake);
        work |= batches > 0;
        state.metrics.record_turn(work, batches, wakes);
        work
    }

    /// Releases output after the last turn, as far as the gate allows. The rest is lost with the core.
    fn let_go(self: &Rc<Self>) {
        self.hand_over(false, false);
        if let Some(connections) = &mut *self.connections.borrow_mut() {
            connections.submit();
        }
    }

    /// Computes long writes for a slice, and tells the requests that wait for them. Returns whether there was work.
    #[inline(never)]
    fn prepare_writes(&self) -> bool {
        let (state, until) = (&mut *self.state.borrow_mut(), Instant::now() + LONG_WORK_SLICE);
        let mut has_worked = state.store.has_work_ahead();
        // A command that panics does so again when it runs, and gets its error then.
        let _ =
            catch_unwind(AssertUnwindSafe(|| while state.store.step_prepared(state.now) && Instant::now() < until {}));
        for shard in state.store.take_unblocked() {
            state.cold.on_prepared();
            self.cluster_part.borrow_mut().iter_mut().for_each(|part| part.on_prepared(shard));
            has_worked = true;
        }
        has_worked
    }

    /// Has the kernel read values from disk, and meanwhile runs the requests whose values have come.
    fn serve_cold(self: &Rc<Self>) -> bool {
        if let (Some(connections), Some(kept)) =
            (&mut *self.connections.borrow_mut(), &mut self.state.borrow_mut().kept)
        {
            connections.fetch(kept);
        }
        self.state.borrow_mut().cold.on_fetching();
        let mut any = false;
        loop {
            let (way, replies) = {
                let state = &mut *self.state.borrow_mut();
                let Some((id, request)) = state.cold.next(&mut state.store, state.now) else { return any };
                any = true;
                if matches!(request.way, ReplyWay::Vote) {
                    state.cold.done(&mut state.store, id, &request);
                    state.on_part_ready(id);
                    continue;
                }
                if !state.solo
                    && let Some(part) = &mut *self.cluster_part.borrow_mut()
                {
                    // The core has begun to share its shards meanwhile. Sessions keep the order of these requests.
                    state.cold.done(&mut state.store, id, &request);
                    match request.way {
                        ReplyWay::Core(from) => {
                            let origin = if from == self.id { Origin::Here } else { Origin::Sibling(from) };
                            part.begin_all(state, request.requests, Mark::default(), origin);
                        }
                        ReplyWay::Thread(to) => part.begin_group(state, request.requests, to),
                        ReplyWay::Vote => {}
                    }
                    continue;
                }
                if state.cold.begins_detour(&mut state.store, &request) {
                    detours::begin_cold(self, id, request);
                    continue;
                }
                let from = match request.way {
                    ReplyWay::Core(from) => Some(from),
                    ReplyWay::Thread(_) | ReplyWay::Vote => None,
                };
                let mut replies = buffers::take();
                // They have waited, so they run now in any case.
                let mut serving = Serving { cold: None, ..state.serving(from) };
                serve::batch(&mut serving, &request.requests, Mark::default(), usize::MAX, &mut replies);
                state.cold.done(&mut state.store, id, &request);
                state.serve_waiters();
                buffers::keep(request.requests);
                (request.way, replies)
            };
            self.answer_cold(way, replies);
        }
    }

    /// Sends the replies to requests that have waited.
    fn answer_cold(&self, way: ReplyWay, mut replies: Batch) {
        match way {
            ReplyWay::Core(from) if from == self.id => self.give(&mut replies),
            ReplyWay::Core(from) => self.state.borrow_mut().mesh.replies(from).append_replies(&mut replies),
            ReplyWay::Thread(to) => return self.state.borrow_mut().gated.replies.push((replies, to)),
            ReplyWay::Vote => {}
        }
        buffers::keep(replies);
    }

    /// Whether a turn would find work.
    fn has_work(&self) -> bool {
        self.is_inbox_due() || self.has_own_work()
    }

    /// The same, apart from its inbox.
    fn has_own_work(&self) -> bool {
        self.state.borrow().has_work()
            || self.clustered && self.cluster_part.borrow().as_ref().is_some_and(|it| it.has_work(&self.state.borrow()))
            || self
                .connections
                .borrow_mut()
                .as_mut()
                .is_some_and(|c| c.has_work() || c.transport_deadline().is_some_and(|at| at <= Instant::now()))
    }

    /// Runs turns until the core is told to stop.
    pub(crate) async fn run(self: Rc<Self>, mut timer: CoreTimer) {
        let _calls = inbox::CallsGuard(&self);
        let (mut idle_turns, mut worked, mut has_timed_out) = (0u32, false, false);
        // How long an idle turn takes: those between two readings of the clock do not count as busy time.
        let (mut idle_since, mut idle_turn) = (Instant::now(), Duration::ZERO);
        let (mut last_look, mut last_work) = (idle_since, idle_since);
        let is_embedded = !self.state.borrow().settings.config.is_whole_process;
        let habit = if is_embedded { SpinHabit::beside_callers } else { SpinHabit::new };
        // The reply of a sibling says nothing about the next request, so the wait for it has a habit of its own.
        let mut habits = [habit(self.spin), habit(self.spin)];
        let (mut spin, mut pause) = (self.spin, None::<usize>);
        let has_one_cpu = std::thread::available_parallelism().is_ok_and(|cpus| cpus.get() == 1);
        let mut posts = PostHistory::default();
        while !self.stopping.get() {
            if timer.is_due(last_look) {
                timer.on_deadline(&self, last_look);
                idle_turns = idle_turns.next_multiple_of(IDLE_TURNS_PER_LOOK);
                if !executor::is_alone() {
                    futures_lite::future::yield_now().await;
                }
            }
            // Reading the clock costs as much as an idle turn, so idle turns read it only now and then.
            let has_worked = self.turn(idle_turns.is_multiple_of(IDLE_TURNS_PER_LOOK));
            if is_embedded && self.attend_posts(&mut timer, (&mut posts, &mut habits[0]), (has_worked, last_look)) {
                (idle_turns, worked, has_timed_out, pause, last_look) = (0, true, false, None, Instant::now());
                last_work = last_look;
                if executor::is_alone() {
                    continue;
                }
            } else if has_worked {
                if let Some(kind) = pause.take() {
                    habits[kind].on_pause(last_look.duration_since(last_work));
                }
                let unseen = idle_turns.saturating_sub(1) % IDLE_TURNS_PER_LOOK;
                (idle_turns, worked, has_timed_out) = (0, true, false);
                let took = self.note_turn(&mut last_look);
                let took = if unseen == 0 { took } else { took.saturating_sub(idle_turn * unseen) };
                self.state.borrow_mut().metrics.busy_time += took;
                last_work = last_look;
                // After a long pause the executor would make system calls for its timers, though none is due.
                let is_quiet = || executor::is_alone() || executor::quiet_until().is_some_and(|at| last_look < at);
                if habits[0].is_idle() && is_quiet() {
                    continue;
                }
            } else {
                if idle_turns.is_multiple_of(IDLE_TURNS_PER_LOOK) {
                    let took = self.note_turn(&mut last_look);
                    idle_turn = if idle_turns > 0 { took / IDLE_TURNS_PER_LOOK } else { idle_turn };
                }
                if idle_turns == 0 {
                    idle_since = last_look;
                    let state = self.state.borrow();
                    // While output waits for the log's thread, a spin would only take the CPU from that thread.
                    let may_spin = !has_one_cpu || state.gate.is_open();
                    let kind = may_spin.then(|| *pause.get_or_insert((state.mesh.in_flight() > 0).into()));
                    spin = kind.filter(|_| !has_timed_out).map_or(Duration::ZERO, |kind| habits[kind].spin());
                }
                // Other tasks run at least once between two sleeps, if any wants to.
                if (worked || has_timed_out || idle_turns > 0)
                    && last_look.duration_since(idle_since) >= spin
                    && idle_turns.is_multiple_of(IDLE_TURNS_PER_LOOK)
                {
                    let until = self.sleep(&mut timer, last_look, std::mem::take(&mut worked)).await;
                    (idle_turns, last_look) = (0, Instant::now());
                    has_timed_out = until <= last_look;
                    timer.on_wake(&self, last_look, has_timed_out);
                    continue;
                }
                if is_embedded && idle_turns == 0 && self.topology.inboxes[self.id.index()].lanes.return_cpu() {
                    // That time was neither work nor a spin.
                    last_look = Instant::now();
                    (idle_since, last_work) = (last_look, last_look);
                }
                idle_turns += 1;
                if !idle_turns.is_multiple_of(IDLE_TURNS_PER_YIELD) {
                    continue;
                }
            }
            futures_lite::future::yield_now().await;
        }
        #[cfg(debug_assertions)]
        self.invariants();
        self.answer_the_last().await;
        self.deliver_the_last().await;
        if self.clustered && self.id.0 == 0 {
            // Tell the other nodes, as far as a few turns allow.
            control::leave(&self);
            for _ in 0..FAREWELL_TURNS {
                self.turn(true);
                futures_lite::future::yield_now().await;
            }
        }
        if let Some(link) = &self.state.borrow().following.primary {
            // Its thread may wait for the primary, and would not notice the end of this node.
            link.stop();
        }
        self.finish_log().await;
        self.let_go();
    }

    /// Answers all requests that were read, and reads no more: a client whose connection ends without an answer may
    /// send its request again elsewhere, and it is done once. Goes on until all cores are through, because they may
    /// need each other.
    async fn answer_the_last(self: &Rc<Self>) {
        let (began, mut is_through) = (Instant::now(), false);
        self.connections.borrow_mut().iter_mut().for_each(Connections::close_doors);
        while !self.topology.lifecycle.have_all_answered() && self.may_delay_stop(began, LAST_ANSWERS) {
            let waits = control::end_clients(self) != OwedToClients::Nothing
                || self.cluster_part.borrow().as_ref().is_some_and(|part| part.has_calls());
            if !waits && !std::mem::replace(&mut is_through, true) {
                self.topology.lifecycle.note_answered();
            }
            match self.turn(true) {
                true => futures_lite::future::yield_now().await,
                false => executor::sleep(NAP / 10).await,
            }
        }
    }

    /// Whether a wait of a stopping core, which usually may take that long, goes on.
    fn may_delay_stop(&self, began: Instant, usual: Duration) -> bool {
        began.elapsed() < if self.topology.lifecycle.failure() == Some(NOT_KEPT) { AFTER_DISK_FAILURE } else { usual }
    }

    /// Waits with one system call until the `deadline`, as long as no other task of this core wants to run.
    /// Returns whether a turn is due.
    fn nap(&self, timer: &mut CoreTimer, now: Instant, deadline: Instant) -> bool {
        if self.tasks.get() > 0 {
            return false;
        }
        if !self.has_work() {
            let connections = &mut *self.connections.borrow_mut();
            self.state.borrow_mut().metrics.sleeps += 1;
            let until = match executor::quiet_until() {
                _ if connections.as_ref().is_some_and(Connections::has_early_replies) => now + NAP,
                _ if executor::is_alone() => deadline,
                Some(until) => until.clamp(now + NAP, now + SHARED_NAP),
                None => now + NAP,
            };
            let until = until.min(deadline);
            timer.on_nap(self, now, until);
            match (connections, until.saturating_duration_since(now)) {
                // If it fails, the next turn reports it.
                (Some(connections), time) => _ = connections.ring().wait(Some(time)),
                (None, time) if self.signal.park(time) => return true,
                (None, _) => {}
            }
        }
        self.has_work() || deadline <= Instant::now()
    }

    /// Records and returns the time since the last look at the clock.
    #[inline]
    fn note_turn(&self, last_look: &mut Instant) -> Duration {
        let now = Instant::now();
        let took = now.duration_since(std::mem::replace(last_look, now));
        self.state.borrow_mut().metrics.record_turn_time(took);
        took
    }

    /// Sleeps until there is work, or until the time that it returns. The way to the executor's sleep and back takes a
    /// dozen system calls instead of one. So a core first takes a nap if it has no other task, or has `worked` since
    /// its last sleep: more work often comes soon.
    async fn sleep(&self, timer: &mut CoreTimer, now: Instant, worked: bool) -> Instant {
        self.state.borrow_mut().forget_idle_siblings();
        self.signal.announce_sleep();
        let deadline = timer.next_deadline(self);
        if (worked || executor::is_alone()) && self.nap(timer, now, deadline) {
            self.signal.awake();
            return deadline;
        }
        if let Some(connections) = &mut *self.connections.borrow_mut() {
            connections.send_early(&self.parts());
            connections.ring().set_wakeups(true);
        }
        let until = timer.on_sleep(self, Instant::now(), timer.next_deadline(self));
        self.asleep.set(true);
        if !self.has_work() {
            self.state.borrow_mut().metrics.sleeps += 1;
            self.sleeper.sleep(Some(until)).await;
        }
        self.asleep.set(false);
        if let Some(connections) = &mut *self.connections.borrow_mut() {
            connections.ring().set_wakeups(false);
        }
        self.signal.awake();
        until
    }
}
