//! Starts, stops and asks the nodes in the ways of OPERATIONS. A node that does not get there in time fails the run.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use serde_json::Value;

use crate::judges::Violation;
use crate::model::chance::Chance;
use crate::model::time::{MICRO, MILLI, NEVER, Nanos, SECOND};
use crate::scenario::{HTTP_PORT, MACHINES};
use crate::stage::{Connection, Exchange, Rush, Stage, Wire};
use crate::trace::bare_command;
use crate::world::ProcessEnd;

/// Covers the faults that run beside a change, and a link's half minute of bad repute after them.
const PATIENCE: Nanos = 150 * SECOND;
/// A crash shows so many lines of the node's log.
const LINES_SHOWN: usize = 3;

pub(crate) struct Fleet {
    pub(super) stage: Rc<Stage>,
    /// The machines whose nodes belong to the cluster, running or not.
    pub(super) members: RefCell<Vec<usize>>,
    /// So many machines have had a node.
    pub(super) used: Cell<usize>,
    /// The machines that run the last release.
    pub(super) old: RefCell<BTreeSet<usize>>,
    /// The end of the latest disturbance that holds up threads or syncs.
    pub(super) slowed_until: Cell<Nanos>,
    /// The exit code with which each node may end now.
    pub(super) allowed_exits: [Cell<Option<i32>>; MACHINES],
}

impl Fleet {
    pub(crate) fn new(stage: Rc<Stage>) -> Fleet {
        let (nodes, (old, slowed_until, allowed_exits)) = (stage.scenario.nodes, Default::default());
        Fleet {
            stage,
            members: RefCell::new((0..nodes).collect()),
            used: nodes.into(),
            old,
            slowed_until,
            allowed_exits,
        }
    }

    pub(super) fn members(&self) -> Vec<usize> {
        self.members.borrow().clone()
    }

    pub(super) fn is_running(&self, node: usize) -> bool {
        self.stage.simulation.world().machines[node].is_running()
    }

    /// Ends the run if a node has ended without a reason.
    pub(crate) async fn check_exits(&self) {
        for node in 0..MACHINES {
            let end = self.stage.simulation.world().machines[node].end.clone();
            let deed = match end {
                Some(ProcessEnd::Crash(deed)) => deed,
                Some(ProcessEnd::Exit(code)) if self.allowed_exits[node].get() != Some(code) => {
                    format!("has exited with {code}")
                }
                _ => continue,
            };
            let log = String::from_utf8_lossy(&self.stage.simulation.world().machines[node].hardware.log).into_owned();
            let lines = Vec::from_iter(log.lines().map(|line| format!("{line:.300}")));
            let end = lines[lines.len().saturating_sub(LINES_SHOWN)..].join("\n    ");
            let text = format!("node {node} {deed}; its log ends with:\n    {end}");
            self.stage.give_up::<()>(Violation::new("crash", text, [])).await;
        }
    }

    /// Makes all clients busy, and returns in the middle of that.
    pub(super) async fn rush(&self, chance: &mut Chance, is_last: bool) {
        let pause = chance.magnitude(20 * MICRO, 16 * MILLI);
        let (pipelines, is_in_step) = (chance.between(3, 10), !chance.one_in(3));
        self.stage.begin(Rush { began: self.stage.now(), pipelines, pause, is_in_step, is_last });
        self.stage.simulation.sleep(chance.between(0, 2 * pause + 4 * self.stage.scenario.links.delay)).await;
    }

    /// Repeats a try until it succeeds.
    pub(super) async fn until(&self, goal: &str, mut reach: impl AsyncFnMut() -> Result<(), String>) {
        let began = self.stage.now();
        while let Err(state) = reach().await {
            let waited = self.stage.now() - began;
            if waited > PATIENCE {
                let text = format!("the operator has waited in vain for {goal}: {state}");
                self.stage.give_up::<()>(Violation::new("progress", text, [])).await;
            }
            self.stage.simulation.sleep((waited / 4).clamp(20 * MILLI, SECOND)).await;
        }
    }

    /// Starts nodes, and sends clients to them once they are ready. A node may return with other cores.
    pub(super) async fn start(&self, nodes: &[usize], chance: &mut Chance) {
        let Stage { scenario, options, simulation, .. } = &*self.stage;
        self.check_exits().await;
        for &node in nodes {
            let old = options.old_program.as_ref().filter(|_| self.old.borrow().contains(&node));
            let cores = if chance.one_in(4) { chance.pick(&scenario.cores) } else { scenario.cores[node] };
            self.stage
                .note(format!("node {node} starts on {cores} cores{}", old.map_or("", |_| ", as the last release")));
            self.allowed_exits[node].set(None);
            let arguments = scenario.arguments(node, cores, &options.set);
            let mut command = bare_command(old.unwrap_or(&options.program), "gridkv-node", &arguments);
            // A program without this setting ignores the variable, and would refuse the flag.
            command.envs((scenario.is_cluster() && !scenario.wants_sequence).then_some(("GRIDKV_SEQUENCE", "off")));
            simulation.world().start(node, command);
            simulation.sleep(chance.magnitude(MICRO, 100 * MILLI)).await;
        }
        for &node in nodes {
            self.until(&format!("node {node} to be ready"), async || self.get(node, "/readyz").await).await;
            self.stage.serving.borrow_mut().push(node);
        }
    }

    /// Sends no new client to a node that is going to end.
    pub(super) fn withdraw(&self, node: usize, exit: Option<i32>) {
        self.stage.serving.borrow_mut().retain(|other| *other != node);
        self.allowed_exits[node].set(exit);
    }

    pub(super) async fn stop(&self, node: usize) {
        self.stage.note(format!("node {node} gets SIGTERM"));
        self.withdraw(node, Some(0));
        self.stage.excuses.borrow_mut().stops.push((node, self.stage.now()..NEVER));
        self.stage.simulation.world().terminate(node);
        self.await_exit(node).await;
        self.stage.excuses.borrow_mut().stops.last_mut().expect("it was added above").1.end = self.stage.now();
    }

    pub(super) async fn await_exit(&self, node: usize) {
        let has_ended = async || if self.is_running(node) { Err("it runs".into()) } else { Ok(()) };
        self.until(&format!("the end of node {node}"), has_ended).await;
        self.stage.note(format!("node {node} has ended"));
    }

    /// Waits until each member agrees to a restart.
    pub(super) async fn await_safety(&self) {
        for node in self.members().into_iter().filter(|_| self.stage.scenario.is_cluster()) {
            let is_safe = async || {
                let answer = self.get(node, "/safe-to-restart").await;
                if answer.is_err() && self.stage.scenario.sets("maxmemory") {
                    self.make_room().await;
                }
                answer
            };
            self.until("a safe restart", is_safe).await;
        }
    }

    /// Raises `maxmemory` if a status asks for that, because the clients have left no room for further copies.
    async fn make_room(&self) {
        for node in self.members() {
            let to_do = self.report(node, "STATUS").await.map(|status| status["to_do"].to_string());
            if to_do.is_ok_and(|to_do| to_do.contains("for lack of room: raise maxmemory")) {
                self.stage.note("all nodes get CONFIG SET maxmemory 64mb");
                for node in self.members() {
                    let _ = self.ask(node, "CONFIG SET maxmemory 64mb").await;
                }
            }
        }
    }

    /// Waits until each member is ready, and has the state `ok`. The clients may have filled a tiny memory.
    pub(super) async fn await_health(&self) {
        self.await_safety().await;
        for node in self.members().into_iter().filter(|_| self.stage.scenario.is_cluster()) {
            let is_well = async || {
                let status = self.report(node, "STATUS").await?;
                let is_ok = status["state"] == "ok"
                    || self.members().len() < 3 && status["troubles"][0].is_null()
                    || self.stage.scenario.sets("maxmemory") && status["state"] == "full";
                if is_ok {
                    self.get(node, "/readyz").await
                } else {
                    Err(format!("{} {}", status["state"], status["to_do"]))
                }
            };
            self.until(&format!("the state ok at node {node}"), is_well).await;
        }
    }

    async fn get(&self, node: usize, path: &str) -> Result<(), String> {
        let mut wire = Wire::open(&self.stage, node, HTTP_PORT).await.ok_or("no connection")?;
        wire.output.extend(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").bytes());
        while wire.fill(self.stage.now() + 2 * SECOND).await {}
        let page = String::from_utf8_lossy(&wire.input);
        if page.starts_with("HTTP/1.1 200") { Ok(()) } else { Err(page.lines().last().unwrap_or("no answer").into()) }
    }

    /// Sends a command once. Returns the text of its reply or of its error.
    pub(super) async fn ask(&self, node: usize, command: &str) -> Result<String, String> {
        let mut connection = Connection::open(&self.stage, node).await.ok_or("no connection")?;
        connection.expects_errors = true;
        let Exchange { reply, error, .. } = connection.call(command).await;
        reply.map(|it| it.text().unwrap_or_default().into()).ok_or(error.unwrap_or("no reply".into()))
    }

    pub(super) async fn report(&self, node: usize, name: &str) -> Result<Value, String> {
        serde_json::from_str(&self.ask(node, &format!("CLUSTER GRIDKV {name}")).await?).map_err(|it| it.to_string())
    }

    /// Repeats a command until it is accepted, or is refused with one of the words that say that it is done.
    pub(super) async fn order(&self, node: usize, command: &str, done: &[&str]) {
        self.stage.note(format!("node {node} gets {command}"));
        let obey = async || match self.ask(node, command).await {
            Err(error) if !done.iter().any(|words| error.contains(words)) => Err(error),
            _ => Ok(()),
        };
        self.until(command, obey).await;
    }
}
