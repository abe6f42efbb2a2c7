//! Runs one seed: builds its world, starts its tasks, and collects the results.

use std::rc::Rc;

use crate::clients;
use crate::judges::Violation;
use crate::kernel::Hardware;
use crate::model::chance::Chance;
use crate::model::time::{MILLI, MachineClock, Nanos, SECOND};
use crate::operator::{self, Fleet};
use crate::options::Options;
use crate::scenario::{MACHINES, MOST_CORES, SECRET_FILE, Scenario, host};
use crate::stage::{History, Stage};
use crate::world::{Machine, Simulation, World};

/// Only simulated clusters have this secret.
const SECRET: &str = "gridkv-secret-1 53ZEPOZR3BNLY3HZP4TWJGHSUUSE7FA446YQ66E7VBFZWD2PE2OB6W42\n";
const LONGEST_RUN: Nanos = 900 * SECOND;
/// About ten times as many as a large seed takes. Threads that wake each other without end get there.
const MOST_TURNS: u64 = 20_000_000;

pub(crate) struct RunReport {
    pub(crate) history: History,
    /// By machine.
    pub(crate) logs: Vec<String>,
    /// A hash of all turns, the history and the logs.
    pub(crate) fingerprint: u64,
    pub(crate) turns: u64,
    pub(crate) virtual_time: Nanos,
    pub(crate) spinning_time: Nanos,
}

impl RunReport {
    pub(crate) fn new(world: &mut World, history: History) -> RunReport {
        let logs = logs(world);
        logs.iter().chain([&history.whole()]).for_each(|text| world.fingerprint.update(text.as_bytes()));
        let World { turns, now: virtual_time, spinning_time, .. } = *world;
        RunReport { history, logs, fingerprint: world.fingerprint.digest(), turns, virtual_time, spinning_time }
    }
}

fn logs(world: &World) -> Vec<String> {
    world.machines.iter().map(|it| String::from_utf8_lossy(&it.hardware.log).into_owned()).collect()
}

pub(crate) fn is_overdue(world: &World) -> bool {
    world.now >= LONGEST_RUN || world.turns >= MOST_TURNS
}

/// Even without a fault, clocks are some milliseconds apart, and drift.
fn machine(node: usize, scenario: &Scenario, chance: &mut Chance) -> Machine {
    let clock = MachineClock {
        uptime: chance.between(100 * SECOND, 10_000 * SECOND),
        rate: chance.between(999_950, 1_000_050),
        error: chance.magnitude(1, 20 * MILLI) as i64 * chance.pick(&[1, -1]),
    };
    let mut hardware = Hardware::new(host(node), MOST_CORES, clock, scenario.sync_time);
    hardware.disk.install(SECRET_FILE, SECRET);
    Machine::new(hardware)
}

pub(crate) fn run(seed: u64, options: &Options) -> RunReport {
    let (scenario, chance) = (Scenario::draw(seed, options), &mut Chance::new(seed, "machines"));
    let machines = (0..MACHINES).map(|node| machine(node, &scenario, chance)).collect();
    let simulation = Simulation::new(World::new(seed, scenario.turns, scenario.links, machines));
    let stage = Rc::new(Stage::new(seed, options.clone(), scenario, simulation));
    let fleet = Rc::new(Fleet::new(stage.clone()));
    drop(stage.simulation.spawn(supervise(stage.clone(), fleet.clone())));
    drop(stage.simulation.spawn(play(stage.clone(), fleet)));
    stage.simulation.run();

    let mut world = stage.simulation.world();
    for (node, log) in logs(&world).iter().enumerate() {
        let panic = Vec::from_iter(log.lines().skip_while(|line| !line.contains("panicked")).take(2)).join(" ");
        stage.report((!panic.is_empty()).then(|| Violation::new("panic", format!("node {node}: {panic}"), [])));
    }
    RunReport::new(&mut world, stage.history.take())
}

async fn play(stage: Rc<Stage>, fleet: Rc<Fleet>) {
    operator::start_nodes(&fleet).await;
    let start = |workload| stage.simulation.spawn(clients::run(stage.clone(), workload));
    let workloads = Vec::from_iter(stage.scenario.workloads.iter().copied().map(start));
    operator::direct(&fleet).await;
    for workload in workloads {
        workload.await;
    }
    operator::clear_up(&fleet).await;
    fleet.check_exits().await;
    stage.simulation.halt();
}

async fn supervise(stage: Rc<Stage>, fleet: Rc<Fleet>) {
    while !is_overdue(&stage.simulation.world()) {
        stage.simulation.sleep(50 * MILLI).await;
        fleet.check_exits().await;
    }
    stage.give_up(Violation::new("progress", "the run does not end", [])).await
}
