//! Runs unchanged `gridkv-node` programs under a seed and virtual time, with clients, faults and judges.
//!
//! The nodes are real processes with real threads. This crate takes the place of their kernel: it stops each thread at
//! its system calls, answers them from a simulated network, disk and clock, and lets one thread run at a time. So the
//! same seed and programs give the same run. Each module imports only from those below it:
//!
//! | module | job |
//! |---|---|
//! | `seeds` | runs many seeds, and reports |
//! | `test_program` | runs an ordinary test under one seed |
//! | `run` | runs one seed |
//! | `operator` | starts the nodes, and causes planned changes and faults |
//! | `clients` | the workloads |
//! | `stage` | what these two share: connections, the history, and the pace |
//! | `judges` | decides whether a history keeps the manual's promises |
//! | `scenario`, `options` | what a seed draws, and what the command line fixes |
//! | `world` | gives turns to threads and tasks |
//! | `kernel` | answers system calls |
//! | `model` | time, the scheduler, the network and disks as plain values |
//! | `trace` | stops and resumes real threads |

#![cfg(all(target_os = "linux", target_arch = "x86_64", target_env = "gnu"))]
#![deny(unsafe_code)]

mod clients;
mod judges;
mod kernel;
mod model;
mod operator;
mod options;
mod run;
mod scenario;
mod seeds;
mod stage;
mod test_program;
mod trace;
mod world;

pub use seeds::main;
