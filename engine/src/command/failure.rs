//! Why a command was refused, in Redis's words.
//!
//! Commands check arguments with `?`; their row turns a failure into the one reply. So a command must not have
//! replied before it fails.

use std::fmt;

use super::CommandContext;
use crate::store::StoreError;

/// Why a command was refused.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CommandFailure {
    /// The whole text with its prefix.
    Text(&'static str),
    /// The same, if it names an argument.
    Message(String),
    /// The expiry for the named command is not positive, or too large for milliseconds.
    ExpireTime(&'static str),
    /// An unknown option, for commands where Redis names it.
    Option(Box<str>),
    /// The store refused.
    Store(StoreError),
    /// The store refused after some of the keys had been written.
    Partly(StoreError),
}

impl CommandFailure {
    /// An option is unknown, incomplete, or contradicts another.
    pub(crate) const SYNTAX: CommandFailure = CommandFailure::Text("ERR syntax error");
    /// The argument is not a number, or too large.
    pub(crate) const NOT_AN_INTEGER: CommandFailure =
        CommandFailure::Text("ERR value is not an integer or out of range");
}

impl From<StoreError> for CommandFailure {
    fn from(error: StoreError) -> CommandFailure {
        CommandFailure::Store(error)
    }
}

impl fmt::Display for CommandFailure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            CommandFailure::Text(text) => f.write_str(text),
            CommandFailure::Message(text) => f.write_str(text),
            CommandFailure::ExpireTime(command) => write!(f, "ERR invalid expire time in '{command}' command"),
            CommandFailure::Option(option) => write!(f, "ERR Unsupported option {option}"),
            CommandFailure::Store(error) => error.fmt(f),
            // Sessions use the same words when a command on several cores was done partly.
            CommandFailure::Partly(error) => write!(
                f,
                "UNKNOWN part of the keys was written: read to find out which; the others were refused with {error}"
            ),
        }
    }
}

pub(crate) type CommandResult = Result<(), CommandFailure>;

/// What the function of a command returns: nothing, or a failure that becomes its reply.
pub(crate) trait ReplyEnd: Sized {
    fn end(self, _: &mut CommandContext<'_>) {}
}

impl ReplyEnd for () {}

impl ReplyEnd for CommandResult {
    #[inline]
    fn end(self, ctx: &mut CommandContext<'_>) {
        if let Err(failure) = self {
            refuse(ctx, &failure);
        }
    }
}

#[cold]
fn refuse(ctx: &mut CommandContext<'_>, failure: &CommandFailure) {
    ctx.out.error(&failure.to_string());
}
