//! The one timer of a core: how long its loop may sleep, and what the loop does when that time has come.
//!
//! No task wakes a core at intervals. Before a sleep the loop asks all its parts for their next deadline, and sleeps
//! until the earliest. Parts at rest name the same times, so that a single wake-up serves them all.
//!
//! | the core | comes back at least every |
//! |---|---|
//! | works, or has a task that may want to run | 5 ms |
//! | has had requests a moment ago, or sleeps in its executor | 100 ms |
//! | rests in the ring of its sockets | 500 ms |
//!
//! Not here: the sleep itself ([`super`]), and who notices that a core is late ([`super::watch`]).

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::background::BackgroundWork;
use super::watch::{CorePulse, Pulse};
use crate::cores::{Core, CoreRc};

/// Time between two beats while a core has work. A core that stalls does so for little longer.
const BUSY: Duration = Duration::from_millis(5);
/// The longest sleep in the executor, which may miss a wake-up.
const IDLE: Duration = Duration::from_millis(100);

/// The shortest time over which the load of a core is taken.
const LOAD_WINDOW: Duration = Duration::from_millis(50);

pub(crate) struct CoreTimer {
    pulse: CorePulse,
    background: BackgroundWork,
    due: Instant,
    /// The count of the ring at the last deadline.
    full_turns: u64,
    /// When the core has last shown its load, and its busy time until then.
    shown: (Instant, Duration),
}

impl CoreTimer {
    /// Call it before the core's first request.
    pub(crate) fn start(core: &CoreRc, pulse: Arc<Pulse>) -> CoreTimer {
        CoreTimer {
            pulse: CorePulse::new(core, pulse),
            background: BackgroundWork::new(core),
            due: Instant::now(),
            full_turns: 0,
            shown: (Instant::now(), Duration::ZERO),
        }
    }

    /// Whether to call [`CoreTimer::on_deadline`].
    #[inline]
    pub(super) fn is_due(&self, now: Instant) -> bool {
        now >= self.due
    }

    #[cold]
    pub(super) fn on_deadline(&mut self, core: &CoreRc, now: Instant) {
        self.due = now + BUSY;
        self.pulse.beat(core, now, self.due);
        if core.clustered && core.id.0 == 0 {
            let turns = core.connections.borrow_mut().as_mut().map_or(0, |it| it.ring().counters().full_turns);
            if std::mem::replace(&mut self.full_turns, turns) != turns {
                core.topology.busy.note_backlog();
            }
        }
        core.connections.borrow_mut().iter_mut().for_each(|all| all.look_for_standstill(&core.parts(), now));
        core.state.borrow_mut().attend_heat();
        if let Some(part) = &mut *core.cluster_part.borrow_mut() {
            part.note_busy_time(core.state.borrow().metrics.busy_time);
            // The probes wait behind its steps, so they would call the primary slow.
            if part.log().is_some_and(|log| log.has_bulk(part.mono())) {
                core.topology.busy.note_long_work();
            }
        }
        if core.topology.cores() > 1 {
            self.attend_siblings(core, now);
        }
        if self.background.next_deadline(core) <= now {
            #[cfg(debug_assertions)]
            core.invariants();
            self.background.on_deadline(core, now);
        }
    }

    /// Gives the siblings what they need to serve clients: the load of this core, and copies of its hot keys.
    fn attend_siblings(&mut self, core: &Core, now: Instant) {
        let (Some(connections), Some(changes)) = (&*core.connections.borrow(), &core.changes) else { return };
        core.keep();
        let state = &mut *core.state.borrow_mut();
        if now >= self.shown.0 + LOAD_WINDOW {
            let (then, before) = std::mem::replace(&mut self.shown, (now, state.metrics.busy_time));
            let part = state.metrics.busy_time.saturating_sub(before).div_duration_f32(now - then);
            connections.show_load(core.id, (100.0 * part.min(1.0)) as u8);
        }
        state.attend_hot_copies(&core.topology.hot_copies, changes);
    }

    /// The earliest deadline of all parts of a core.
    pub(super) fn next_deadline(&self, core: &Core) -> Instant {
        let of_sockets = core.connections.borrow_mut().as_mut().and_then(|connections| {
            connections.ring().deadline().into_iter().chain(connections.transport_deadline()).min()
        });
        let of_cluster = core.clustered.then(|| super::peers::next_deadline(core)).flatten();
        // Results that no request takes must give way.
        let of_results = core.state.borrow().store.is_preparing().then(|| Instant::now() + BUSY);
        let all = [of_sockets, of_cluster, of_results, core.state.borrow().blocked.next_deadline()];
        all.into_iter().flatten().fold(self.background.next_deadline(core), Instant::min)
    }

    /// The core begins to wait in its ring. It misses no wake-up there, so the watching thread need not look.
    pub(super) fn on_nap(&mut self, core: &Core, now: Instant, until: Instant) {
        self.pulse.beat(core, now, until + IDLE);
    }

    /// The core begins to sleep in its executor. Returns for how long at most.
    pub(super) fn on_sleep(&mut self, core: &Core, now: Instant, deadline: Instant) -> Instant {
        // No turns run while tasks work only on this core's data, but these tasks need the time.
        let until = deadline.min(now + if core.tasks.get() > 0 { BUSY } else { IDLE });
        self.pulse.beat(core, now, until);
        until
    }

    /// The core is awake. Its next turn may be a long one.
    pub(super) fn on_wake(&mut self, core: &Core, now: Instant, has_timed_out: bool) {
        self.pulse.beat(core, now, now + BUSY);
        if has_timed_out {
            self.due = now;
        }
    }
}
