//! The state that all tasks of a run can reach. The operator writes it, and the clients read it.

use std::cell::{Cell, RefCell};

use super::history::History;
use crate::judges::Violation;
use crate::judges::excuses::Excuses;
use crate::model::chance::Chance;
use crate::model::time::Nanos;
use crate::options::Options;
use crate::scenario::Scenario;
use crate::world::Simulation;

/// A burst of requests from all clients. Requests cost CPU time, so most are sent when something happens to a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Rush {
    pub(crate) began: Nanos,
    /// For each client.
    pub(crate) pipelines: u64,
    /// The longest pause before each.
    pub(crate) pause: Nanos,
    /// Whether the pauses of all clients end together.
    pub(crate) is_in_step: bool,
    /// Whether the clients stop after it. All faults have ended before.
    pub(crate) is_last: bool,
}

pub(crate) struct Stage {
    pub(crate) simulation: Simulation,
    pub(crate) options: Options,
    pub(crate) scenario: Scenario,
    pub(crate) history: RefCell<History>,
    pub(crate) excuses: RefCell<Excuses>,
    /// The nodes to which a load balancer would send new clients.
    pub(crate) serving: RefCell<Vec<usize>>,
    pub(crate) rush: Cell<Rush>,
    seed: u64,
    last_id: Cell<u64>,
}

impl Stage {
    pub(crate) fn new(seed: u64, options: Options, scenario: Scenario, simulation: Simulation) -> Stage {
        let is_memory_short = scenario.sets("maxmemory") || scenario.sets("maxmemory-clients");
        let excuses = RefCell::new(Excuses { is_memory_short, ..Excuses::default() });
        let (history, serving, rush, last_id) = Default::default();
        Stage { simulation, options, scenario, history, excuses, serving, rush, seed, last_id }
    }

    pub(crate) fn now(&self) -> Nanos {
        self.simulation.now()
    }

    pub(crate) fn chance(&self, purpose: &str) -> Chance {
        Chance::new(self.seed, purpose)
    }

    /// A number for a request or a connection, above all earlier ones.
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id.update(|id| id + 1);
        self.last_id.get()
    }

    pub(crate) fn begin(&self, rush: Rush) {
        self.rush.set(rush);
        self.simulation.wake_tasks();
    }

    /// Adds an event to the history.
    pub(crate) fn note(&self, text: impl Into<String>) {
        self.history.borrow_mut().add(self.now(), self.now(), None, text.into());
    }

    pub(crate) fn report(&self, violations: impl IntoIterator<Item = Violation>) {
        for violation in violations {
            let known = &mut self.history.borrow_mut().violations;
            known.extend(known.iter().all(|it| it.rule != violation.rule).then_some(violation));
        }
    }

    /// Ends the run with a violation after which nothing can be judged. It never returns.
    pub(crate) async fn give_up<T>(&self, violation: Violation) -> T {
        self.report([violation]);
        self.simulation.halt();
        std::future::pending().await
    }
}
