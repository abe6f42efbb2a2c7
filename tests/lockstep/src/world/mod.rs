//! Runs the threads of all nodes and the tasks of the tool, one at a time.

mod machines;
mod processes;
mod tasks;
mod turns;

pub(crate) use machines::{Machine, ProcessEnd, TurnHabits, World};
pub(crate) use tasks::Simulation;
