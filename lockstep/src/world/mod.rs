//! Runs the threads of all nodes and the tasks of the tool, one at a time.

mod machines;
mod processes;
mod tasks;

pub(crate) use machines::{Machine, TurnHabits, World};
pub(crate) use processes::ProcessEnd;
pub(crate) use tasks::Simulation;
