//! Decides whose turn it is. An *actor* is a thread of a node, or a task of the tool, such as a client.
//!
//! An actor that gets a turn leaves the scheduler, until it is woken or its alarm rings. It must expect to wake
//! without a reason. A held actor gets no turn, but keeps its wake-up for the end of the hold.

use std::collections::BTreeSet;

use super::chance::Chance;
use super::time::{NEVER, Nanos};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct ActorId(pub(crate) usize);

#[derive(Debug)]
struct ActorState {
    is_ready: bool,
    alarm: Nanos,
    held_until: Nanos,
}

#[derive(Debug)]
pub(crate) struct Scheduler {
    actors: Vec<ActorState>,
    ready: Vec<ActorId>,
    alarms: BTreeSet<(Nanos, ActorId)>,
    last: Option<ActorId>,
    /// An actor that stays ready gets about so many turns in a row.
    streak: u64,
    chance: Chance,
}

impl Scheduler {
    pub(crate) fn new(streak: u64, chance: Chance) -> Scheduler {
        Scheduler { actors: Vec::new(), ready: Vec::new(), alarms: BTreeSet::new(), last: None, streak, chance }
    }

    /// Adds an actor that is ready.
    pub(crate) fn add(&mut self) -> ActorId {
        let id = ActorId(self.actors.len());
        self.actors.push(ActorState { is_ready: false, alarm: NEVER, held_until: 0 });
        self.wake(id);
        id
    }

    /// Makes an actor ready, and ends its alarm.
    pub(crate) fn wake(&mut self, id: ActorId) {
        let actor = &mut self.actors[id.0];
        self.alarms.remove(&(std::mem::replace(&mut actor.alarm, NEVER), id));
        if !std::mem::replace(&mut actor.is_ready, true) {
            self.ready.push(id);
        }
    }

    /// Of several alarms, the earliest one counts.
    pub(crate) fn wake_at(&mut self, id: ActorId, time: Nanos) {
        let actor = &mut self.actors[id.0];
        if time < actor.alarm {
            self.alarms.remove(&(std::mem::replace(&mut actor.alarm, time), id));
            self.alarms.insert((time, id));
        }
    }

    /// Gives an actor no turn before that time. [`NEVER`] retires it.
    pub(crate) fn hold(&mut self, id: ActorId, until: Nanos) {
        self.actors[id.0].held_until = until.max(self.actors[id.0].held_until);
    }

    pub(crate) fn next_deadline(&self) -> Nanos {
        self.alarms.first().map_or(NEVER, |(time, _)| *time)
    }

    /// The actor that runs next, or none if time must pass first.
    pub(crate) fn choose(&mut self, now: Nanos) -> Option<ActorId> {
        while let Some(&(_, id)) = self.alarms.first().filter(|(time, _)| *time <= now) {
            self.wake(id);
        }
        while !self.ready.is_empty() {
            let again = self.ready.iter().rposition(|id| Some(*id) == self.last);
            let again = again.filter(|_| !self.chance.one_in(self.streak));
            let id = self.ready.swap_remove(again.unwrap_or_else(|| self.chance.below(self.ready.len())));
            self.actors[id.0].is_ready = false;
            if self.actors[id.0].held_until <= now {
                self.last = Some(id);
                return self.last;
            }
            self.wake_at(id, self.actors[id.0].held_until);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_alone_decides_the_order() {
        let order = |seed| {
            let mut scheduler = Scheduler::new(1, Chance::new(seed, ""));
            [(); 12].map(|()| scheduler.add()).map(|_| scheduler.choose(0).unwrap())
        };
        assert_eq!(order(1), order(1));
        assert_ne!(order(1), order(2));
        assert_eq!(BTreeSet::from(order(1)).len(), 12);
    }

    #[test]
    fn a_hold_delays_an_alarm_and_does_not_lose_it() {
        let mut scheduler = Scheduler::new(1, Chance::new(1, ""));
        let id = scheduler.add();
        assert_eq!((scheduler.choose(0), scheduler.choose(0)), (Some(id), None));
        scheduler.wake_at(id, 5);
        scheduler.hold(id, 9);
        assert_eq!((scheduler.choose(5), scheduler.next_deadline()), (None, 9));
        assert_eq!((scheduler.choose(9), scheduler.next_deadline()), (Some(id), NEVER));
    }
}
