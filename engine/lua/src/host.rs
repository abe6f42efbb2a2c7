//! The border between a script and the node that runs it.

/// What a running script may ask of the node. A panic in a method ends the script, and then reaches the caller.
pub trait ScriptHost {
    /// Runs a command, name first, and appends exactly one reply in RESP2 or RESP3. `args` is never empty.
    ///
    /// An `Err` ends the script at once; no `pcall` can catch it.
    fn call(&mut self, args: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Result<(), ScriptAbort>;

    /// Answers `redis.acl_check_cmd`. An `Err` is raised in the script; it gets the prefix `ERR` if it lacks it.
    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, String>;

    /// Takes a line of `redis.log`. The levels go from 0 (debug) to 3 (warning).
    fn log(&mut self, level: u8, text: &[u8]);
}

/// The host ends the script, and remembers why.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ScriptAbort;

/// How a script ended. Only `Replied` adds bytes to the output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScriptEnd {
    /// The output has one more reply, which may be the script's own error.
    Replied,
    /// The host returned [`ScriptAbort`].
    Aborted,
    /// `must_stop` returned true.
    Interrupted,
    /// The script needed more memory than the interpreter has.
    OutOfMemory,
}

/// The inputs of one run.
#[derive(Clone, Copy, Debug)]
pub struct Invocation<'a> {
    /// `KEYS`, or a function's first argument.
    pub keys: &'a [&'a [u8]],
    /// `ARGV`, or a function's second argument.
    pub args: &'a [&'a [u8]],
    /// The client's protocol.
    pub resp3: bool,
    /// An error takes the place of a longer result.
    pub most_reply_bytes: usize,
}
