//! Gives the threads their turns.
//!
//! A turn answers the thread's system call, and runs the thread up to its next one. The turn takes virtual time for
//! the call and for each reading of a clock, but none for computing.

use std::io;

use super::machines::{Process, ProcessEnd, Thread, World};
use crate::kernel::{CallContext, NoResult, moves_bytes, printed_text, reads_program};
use crate::model::scheduler::ActorId;
use crate::model::time::{MICRO, MILLI, NEVER, Nanos, seconds};
use crate::trace::{TICK, TurnEnd};

const CALL_TIME: Nanos = MICRO;
/// More than a tick, so that even a slow clock never goes back from one turn to the next.
const READING_TIME: Nanos = TICK + TICK / 8;

const MOST_LOG_BYTES: usize = 128 << 20;

/// Threads spin if so many turns in a row only look for work, and no time passes in which all sleep.
const SPINNING_AFTER: u64 = 5_000;
/// A spinning thread's call takes this long, so that a spin of seconds does not cost minutes of CPU time.
const SPINNING_CALL_TIME: Nanos = 200 * MICRO;

impl World {
    /// Runs threads and lets time pass, until it is the turn of a task. Some task must have an alarm.
    pub(super) fn run_threads(&mut self) -> ActorId {
        loop {
            self.network.on_deadline(self.now);
            for (socket, events) in self.network.changes.drain(..) {
                self.listeners.remove(&socket).into_iter().for_each(|task| self.scheduler.wake(task));
                for process in self.processes.values_mut() {
                    process.state.descriptors.on_socket_change(socket, events, &mut self.scheduler);
                }
            }
            let Some(id) = self.scheduler.choose(self.now) else {
                self.now = self.scheduler.next_deadline().min(self.network.next_deadline());
                assert_ne!(self.now, NEVER, "some task has an alarm");
                self.idle_turns = 0;
                continue;
            };
            let Some(&Thread { owner, .. }) = self.threads.get(&id) else {
                // No two turns share a time, so that the judges can tell which came first.
                self.now += 1;
                return id;
            };
            match self.turn(id) {
                Ok(None) => {}
                Ok(Some(end)) => self.on_end(owner, end),
                Err(error) => self.on_lost_trace(owner, &error),
            }
        }
    }

    fn turn(&mut self, id: ActorId) -> io::Result<Option<ProcessEnd>> {
        let World { now, network, scheduler, chance, habits, .. } = self;
        let Thread { owner, real, state: thread, call } = self.threads.get_mut(&id).expect("the actor is a thread");
        let (owner, real, mut sent_signal) = (*owner, *real, None);
        let Process { machine, program, state: process, is_stopped, .. } =
            self.processes.get_mut(&owner).expect("a thread ends with its process");
        if *is_stopped {
            return Ok(None);
        }
        let hardware = &mut self.machines[*machine].hardware;
        let (memory, crash) = (program.memory(), |text: String| Ok(Some(ProcessEnd::Crash(text))));

        if let Some(call) = *call {
            let mut context =
                CallContext { now: *now, caller: id, memory, thread, process, hardware, network, scheduler, chance };
            let result = match context.answer(call) {
                Ok(result) => Some(result),
                Err(NoResult::Fails(errno)) => Some(-i64::from(errno)),
                Err(NoResult::Signals { child, signal }) => {
                    sent_signal = Some((child, signal));
                    Some(0)
                }
                Err(NoResult::EndsThread) if id == owner.0 => return crash("has ended its main thread".into()),
                Err(NoResult::EndsThread) => None,
                Err(NoResult::Waits) => return Ok(None),
                Err(NoResult::Exits(code)) => return Ok(Some(ProcessEnd::Exit(code))),
                Err(NoResult::Aborts) => return crash("has aborted".into()),
                Err(NoResult::Unknown) => {
                    return crash(format!("needs a call that tests/lockstep/src/kernel lacks: {call:?}"));
                }
            };
            result.into_iter().for_each(|result| program.answer(real, result));
            // `wait4` returns a real id.
            let result = result.filter(|_| call.number != libc::SYS_wait4);
            let facts = [*now as i64, id.0 as i64, call.number, result.unwrap_or(0)];
            self.fingerprint.update(facts.map(i64::to_le_bytes).as_flattened());
        }

        let readings = if chance.one_in(habits.preempt_one_in) { chance.magnitude(1, 32) as u8 - 1 } else { u8::MAX };
        program.set_clock(real, hardware.clock.monotonic(*now), readings);
        let mut end = program.run(real)?;
        while let TurnEnd::Calls(call) = end {
            if hardware.log.len() > MOST_LOG_BYTES {
                return crash("prints without end".into());
            } else if let Some(text) = printed_text(call, memory, process) {
                if hardware.log.last().is_none_or(|last| *last == b'\n') {
                    hardware.log.extend(format!("{} ", seconds(*now)).bytes());
                }
                hardware.log.extend(&text);
                program.answer(real, text.len() as i64);
            } else if !reads_program(call, memory) {
                break;
            }
            end = program.run(real)?;
        }
        self.idle_turns = if call.is_some_and(moves_bytes) { 0 } else { self.idle_turns + 1 };
        let spin = if self.idle_turns > SPINNING_AFTER { SPINNING_CALL_TIME } else { 0 };
        self.spinning_time += spin;
        let took =
            CALL_TIME + spin + READING_TIME * program.readings_left(real).map_or(0, |left| u64::from(readings - left));
        for time in [&mut *now, &mut thread.cpu_time, &mut process.cpu_time] {
            *time += took;
        }
        self.turns += 1;
        scheduler.wake(id);
        if chance.one_in(habits.stall_one_in) {
            scheduler.hold(id, *now + chance.magnitude(10 * MICRO, 5 * MILLI));
        }

        *call = None;
        match end {
            TurnEnd::Calls(next) => *call = Some(next),
            TurnEnd::Started(real) => drop(self.threads.insert(scheduler.add(), Thread::new(owner, real))),
            TurnEnd::Spawned(child) => self.adopt(owner, child)?,
            TurnEnd::Crashed(libc::SIGXCPU) => return crash("has used up its CPU time".into()),
            TurnEnd::Crashed(signal) => return crash(format!("has got the signal {signal}")),
            TurnEnd::Ended => {
                process.on_thread_end(scheduler);
                scheduler.hold(id, NEVER);
                self.threads.remove(&id);
            }
        }
        if let Some((child, signal)) = sent_signal {
            self.signal_child(child, signal);
        }
        Ok(None)
    }
}
