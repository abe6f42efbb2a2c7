//! Runs an ordinary test, and the nodes that it starts, on one simulated machine.
//!
//! The machine has no faults, and no thread of it stalls. So a wait takes no real time, and a busy host cannot change
//! the result. The seed chooses the order of the threads and their random numbers.

use std::net::Ipv4Addr;
use std::path::Path;
use std::rc::Rc;

use crate::judges::Violation;
use crate::kernel::Hardware;
use crate::model::network::LinkHabits;
use crate::model::time::{MICRO, MILLI, MachineClock, SECOND};
use crate::run::{RunReport, is_overdue};
use crate::stage::History;
use crate::trace::{bare_command, padded_path};
use crate::world::{Machine, ProcessEnd, Simulation, TurnHabits, World};

const CPUS: usize = 2;
const CLOCK: MachineClock = MachineClock { uptime: 10_000 * SECOND, rate: 1_000_000, error: 0 };
const TURNS: TurnHabits = TurnHabits { streak: 30, preempt_one_in: 0, stall_one_in: 0 };
const LOOPBACK: LinkHabits = LinkHabits { delay: 0, has_bursts: false, split_one_in: 0, window: 2 << 20 };

pub(crate) fn run_test(seed: u64, node: &Path, test: &Path, arguments: &[String]) -> RunReport {
    let machine = Machine::new(Hardware::new(Ipv4Addr::LOCALHOST, CPUS, CLOCK, 500 * MICRO));
    let simulation = Rc::new(Simulation::new(World::new(seed, TURNS, LOOPBACK, vec![machine])));
    let mut command = bare_command(test, "test", arguments);
    command.env("GRIDKV_NODE", padded_path(node));
    simulation.world().start(0, command);
    drop(simulation.spawn(await_end(simulation.clone())));
    simulation.run();

    let world = &mut simulation.world();
    let mut report = RunReport::new(world, History::default());
    let deed = match &world.machines[0].end {
        Some(ProcessEnd::Exit(0)) if report.logs[0].contains("ok. 0 passed") => Some("was not run".into()),
        Some(ProcessEnd::Exit(0)) => None,
        Some(ProcessEnd::Exit(code)) => Some(format!("has exited with {code}")),
        Some(ProcessEnd::Crash(deed)) => Some(deed.clone()),
        None => Some("does not end".into()),
    };
    let text = deed.map(|deed| format!("the test {deed}; its output is:\n{}", report.logs[0]));
    report.history.violations.extend(text.map(|text| Violation::new("test", text, [])));
    report
}

async fn await_end(simulation: Rc<Simulation>) {
    while simulation.world().machines[0].is_running() && !is_overdue(&simulation.world()) {
        simulation.sleep(50 * MILLI).await;
    }
    simulation.halt();
}
