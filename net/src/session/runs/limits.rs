//! The limits of a command that joins a run, whether a connection or the application has sent it.

/// A longer command or transaction takes locks.
pub const MOST_BYTES: usize = 256 << 10;
/// A command that makes or shows more than this by its arguments alone runs by itself, in slices.
pub const MOST_MADE: usize = 1 << 20;
/// A command with more is computed in slices.
pub const MOST_ARGUMENTS: usize = 4096;
