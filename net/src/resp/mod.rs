//! RESP, Redis's wire protocol, in both versions.
//!
//! | file | decides |
//! |---|---|
//! | [`decode`] | where a command ends in the bytes received, and where its arguments are |
//! | [`encode`] | how a reply looks in RESP2 and in RESP3 |
//!
//! These files know no commands, no connections and no limits of their own: limits are arguments.

pub mod decode;
pub mod encode;
#[cfg(test)]
mod long_tests;
mod skip;

pub use decode::{ArgumentSpan, DecodeLimits, Decoder, ParsedInput, ProtocolError, Short};
pub use encode::{Protocol, Writer, encode_command};
pub(crate) use skip::SkippedCommand;
