//! What clients cannot make a node do: outgrow its memory, stall, or fail.

mod big_keys;
mod client_memory;
mod control_group;
mod kept_alive;
mod long_commands;
mod memory;
mod robustness;
mod slices;

use gridkv_tests as support;
