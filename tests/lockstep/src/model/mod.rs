//! Time, turns, the network and disks as plain values. Nothing here knows of a real process.

pub(crate) mod chance;
pub(crate) mod disk;
pub(crate) mod network;
pub(crate) mod scheduler;
pub(crate) mod time;

/// An error number of Linux.
pub(crate) type Errno = i32;
