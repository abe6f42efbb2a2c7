//! Starts, signals and ends processes: the one that the tool starts on a machine, and the children of that one.

use std::io;
use std::process::Command;

use super::machines::{Process, ProcessEnd, ProcessId, Thread, World};
use crate::kernel::ProcessState;
use crate::model::scheduler::ActorId;
use crate::model::time::NEVER;
use crate::trace::{RealThread, TracedProgram};

fn lost_trace(error: &io::Error) -> ProcessEnd {
    ProcessEnd::Crash(format!("cannot be traced: {error}"))
}

impl World {
    pub(crate) fn start(&mut self, machine: usize, command: Command) {
        assert!(!self.machines[machine].is_running(), "the tool starts one process on a machine");
        let program = TracedProgram::start(command, u128::from(self.chance.any()));
        let added = program.and_then(|program| self.add(machine, None, program, ProcessState::default()));
        self.machines[machine].end = added.as_ref().err().map(lost_trace);
        self.machines[machine].process = added.ok();
    }

    pub(super) fn adopt(&mut self, parent: ProcessId, child: RealThread) -> io::Result<()> {
        let (program, outputs) = TracedProgram::adopt(child, u128::from(self.chance.any()))?;
        let Process { machine, state, .. } = self.processes.get_mut(&parent).expect("the parent has the turn");
        let (machine, state) = (*machine, state.add_child(program.real_id(), outputs));
        self.machines[machine].hardware.show_child(program.real_id(), false);
        self.add(machine, Some(parent), program, state).map(drop)
    }

    fn add(
        &mut self,
        machine: usize,
        parent: Option<ProcessId>,
        program: TracedProgram,
        mut state: ProcessState,
    ) -> io::Result<ProcessId> {
        program.set_wall_lead(self.machines[machine].hardware.clock.wall_lead())?;
        let id = ProcessId(self.scheduler.add());
        // As in a container, each start of a machine's program has the same id.
        state.pid = 2 + parent.map_or(0, |_| id.0.0 as i64);
        self.threads.insert(id.0, Thread::new(id, program.main_thread()));
        self.processes.insert(id, Process { machine, program, state, is_stopped: false, parent });
        Ok(id)
    }

    fn processes_on(&self, machine: usize) -> Vec<ProcessId> {
        self.processes.iter().filter(|(_, process)| process.machine == machine).map(|(id, _)| *id).collect()
    }

    fn threads_in(&self, process: ProcessId) -> Vec<ActorId> {
        self.threads.iter().filter(|(_, thread)| thread.owner == process).map(|(id, _)| *id).collect()
    }

    pub(crate) fn threads_of(&self, machine: usize) -> Vec<ActorId> {
        self.processes_on(machine).into_iter().flat_map(|process| self.threads_in(process)).collect()
    }

    fn wake(&mut self, process: ProcessId) {
        self.threads_in(process).into_iter().for_each(|thread| self.scheduler.wake(thread));
    }

    pub(crate) fn move_wall_clock(&mut self, machine: usize, nanos: i64) {
        self.machines[machine].hardware.clock.error += nanos;
        let lead = self.machines[machine].hardware.clock.wall_lead();
        for id in self.processes_on(machine) {
            if let Err(error) = self.processes[&id].program.set_wall_lead(lead) {
                return self.on_lost_trace(id, &error);
            }
        }
    }

    /// Sends `SIGTERM` to the process that the tool has started.
    pub(crate) fn terminate(&mut self, machine: usize) {
        self.machines[machine].process.into_iter().for_each(|id| self.terminate_process(id));
    }

    fn terminate_process(&mut self, id: ProcessId) {
        if let Err(error) = self.processes[&id].program.terminate() {
            self.on_lost_trace(id, &error);
        }
        if let Some(main) = self.threads.get_mut(&id.0) {
            main.state.is_signalled = true;
            self.scheduler.wake(id.0);
        }
    }

    pub(super) fn signal_child(&mut self, child: i32, signal: i32) {
        let found = self.processes.iter_mut().find(|(_, process)| process.program.real_id() == child);
        let (&id, process) = found.expect("only a living child gets a signal");
        match signal {
            libc::SIGKILL => self.remove(id, signal),
            libc::SIGTERM => self.terminate_process(id),
            _ => {
                process.is_stopped = signal == libc::SIGSTOP;
                self.machines[process.machine].hardware.show_child(child, process.is_stopped);
                self.wake(id);
            }
        }
    }

    /// Kills all processes of a machine.
    pub(crate) fn kill(&mut self, machine: usize) {
        self.machines[machine].process = None;
        self.processes_on(machine).into_iter().for_each(|id| self.remove(id, libc::SIGKILL));
    }

    /// `status` is for the parent's `wait4`.
    fn remove(&mut self, id: ProcessId, status: i32) {
        for thread in self.threads_in(id) {
            self.threads.remove(&thread);
            self.scheduler.hold(thread, NEVER);
        }
        let Process { program, state, parent, .. } = self.processes.remove(&id).expect("a process ends once");
        state.descriptors.sockets().for_each(|socket| self.network.close(self.now, socket));
        if let Some(parent) = parent {
            self.processes.entry(parent).and_modify(|it| _ = it.state.children.insert(program.real_id(), Some(status)));
            self.wake(parent);
        }
    }

    /// The crash of a child ends its whole machine, so that no test can overlook it.
    pub(super) fn on_end(&mut self, id: ProcessId, end: ProcessEnd) {
        let Process { machine, parent, .. } = self.processes[&id];
        let end = match (parent, end) {
            (Some(_), ProcessEnd::Exit(code)) => return self.remove(id, code << 8),
            (Some(_), ProcessEnd::Crash(deed)) => ProcessEnd::Crash(format!("has a child that {deed}")),
            (None, end) => end,
        };
        self.kill(machine);
        (self.machines[machine].end, self.machines[machine].ended) = (Some(end), self.now);
    }

    pub(super) fn on_lost_trace(&mut self, id: ProcessId, error: &io::Error) {
        self.on_end(id, lost_trace(error));
    }
}
