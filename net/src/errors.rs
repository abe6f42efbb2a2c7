//! The types of errors that are replies already: their codes, and the few causes that a code does not tell.
//!
//! A command writes its error into its reply. Cores, nodes and scripts pass those bytes on, and RESP gives an error no
//! other field than its text. So this file is the border at which such an error gets its type back, and all other code
//! decides by [`ErrorCode`] and [`ErrorCause`]. An error that has not been a reply yet keeps the enum of its module.
//!
//! The words here are a part of the protocol between nodes: the nodes of one cluster must agree on them.

use gridkv_engine::reply::{LCS_TOO_LONG, TOO_MANY_STEPS};

/// The error of a request that has panicked.
pub const PANIC_REPLY: &str = "ERR internal error: this request panicked and was abandoned; the node goes on";
/// How the error begins for a request without room in the memory for clients.
pub const NO_ROOM: &str = "OOM the request and its reply need";
/// A part of that error, if the room may come.
pub(crate) const HELD_BY_OTHERS: &str = "and other clients hold too much";
/// How the error of an EXEC begins that runs nothing, because of the error that follows.
pub(crate) const DISCARDED: &str = "EXECABORT Transaction discarded because of: ";

/// The first word of an error, if some code decides by it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCode {
    /// `ERR`: the request is wrong.
    General,
    /// `WRONGTYPE`: the key, or a part of its value, has another type.
    WrongType,
    /// `CROSSSLOT`: the keys must share a slot.
    CrossSlot,
    /// `EXECABORT`: the transaction has run nothing.
    ExecAbort,
    /// `BUSYGROUP`: the stream has that group already.
    BusyGroup,
    /// `NOGROUP`: the stream lacks that group.
    NoGroup,
    /// `NOAUTH`: the client must log in.
    NoAuth,
    /// `NOPERM`: the user lacks a right.
    NoPermission,
    /// `READONLY`: the node takes no writes.
    ReadOnly,
    /// `OOM`: some memory is full.
    OutOfMemory,
    /// `MISCONF`: a disk is full, or has failed.
    Misconf,
    /// `CLOCK`: the node's clock is wrong.
    Clock,
    /// `LOADING`: the node does not have its data yet.
    Loading,
    /// `OVERLOADED`: too many requests wait.
    Overloaded,
    /// `CLUSTERDOWN`: too few nodes answer.
    ClusterDown,
    /// `TRYAGAIN`: nothing was done, and a later try may succeed.
    TryAgain,
    /// `TIMEOUT`: no answer has come in time, and nothing was written.
    Timeout,
    /// `UNKNOWN`: all or a part may have been done.
    Unknown,
    /// Any other word. A script may choose its own.
    Other,
}

impl ErrorCode {
    /// The code of an error's text.
    pub fn of(text: impl AsRef<[u8]>) -> ErrorCode {
        ErrorCode::of_word(ErrorCode::word(text.as_ref()))
    }

    /// The code of a reply in RESP, if that is an error.
    #[inline]
    pub fn in_reply(reply: &[u8]) -> Option<ErrorCode> {
        error_in(reply).map(ErrorCode::of)
    }

    /// The first word of an error's text, as it is written.
    pub fn word(text: &[u8]) -> &[u8] {
        text.split(|byte| *byte == b' ').next().unwrap_or_default()
    }

    fn of_word(word: &[u8]) -> ErrorCode {
        match word {
            b"ERR" => ErrorCode::General,
            b"WRONGTYPE" => ErrorCode::WrongType,
            b"CROSSSLOT" => ErrorCode::CrossSlot,
            b"EXECABORT" => ErrorCode::ExecAbort,
            b"BUSYGROUP" => ErrorCode::BusyGroup,
            b"NOGROUP" => ErrorCode::NoGroup,
            b"NOAUTH" => ErrorCode::NoAuth,
            b"NOPERM" => ErrorCode::NoPermission,
            b"READONLY" => ErrorCode::ReadOnly,
            b"OOM" => ErrorCode::OutOfMemory,
            b"MISCONF" => ErrorCode::Misconf,
            b"CLOCK" => ErrorCode::Clock,
            b"LOADING" => ErrorCode::Loading,
            b"OVERLOADED" => ErrorCode::Overloaded,
            b"CLUSTERDOWN" => ErrorCode::ClusterDown,
            b"TRYAGAIN" => ErrorCode::TryAgain,
            b"TIMEOUT" => ErrorCode::Timeout,
            b"UNKNOWN" => ErrorCode::Unknown,
            _ => ErrorCode::Other,
        }
    }

    /// Whether nothing was done, for a reason that passes.
    pub fn is_passing(self) -> bool {
        use ErrorCode::*;
        matches!(self, TryAgain | Timeout | ClusterDown | Overloaded | Loading)
    }

    /// Whether memory or a disk is full.
    pub fn lacks_room(self) -> bool {
        matches!(self, ErrorCode::OutOfMemory | ErrorCode::Misconf)
    }
}

/// The cause of an error, where its code has several that are handled differently.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ErrorCause {
    /// The request has panicked.
    Panic,
    /// The command would hold its core for too long.
    TooMuchWork,
    /// The key has another type. `WRONGTYPE` may also be about a part of a document, or a damaged counter.
    TypeOfKey,
    /// The memory for clients has no room for the request or its reply.
    ClientMemory {
        /// Whether there is room when other clients hold less.
        is_held_by_others: bool,
    },
    /// A cluster could not serve the command in time, or with a right clock. A script may choose the same words, so
    /// its errors are [marked](crate::request::RemoteAnswer::OF_SCRIPT).
    Outage,
    /// The code says all that is known.
    Plain,
}

impl ErrorCause {
    /// The cause of an error's text.
    pub fn of(text: impl AsRef<[u8]>) -> ErrorCause {
        ErrorCause::of_bytes(text.as_ref())
    }

    #[cold]
    fn of_bytes(text: &[u8]) -> ErrorCause {
        let begins = |words: &str| text.starts_with(words.as_bytes());
        let has = |words: &str| memchr::memmem::find(text, words.as_bytes()).is_some();
        match ErrorCode::of(text) {
            ErrorCode::General if text == PANIC_REPLY.as_bytes() => ErrorCause::Panic,
            ErrorCode::General if begins(TOO_MANY_STEPS) || begins(LCS_TOO_LONG) => ErrorCause::TooMuchWork,
            ErrorCode::WrongType if begins("WRONGTYPE Operation ") || begins("WRONGTYPE Existing key ") => {
                ErrorCause::TypeOfKey
            }
            ErrorCode::OutOfMemory if begins(NO_ROOM) => {
                ErrorCause::ClientMemory { is_held_by_others: has(HELD_BY_OTHERS) }
            }
            ErrorCode::Unknown | ErrorCode::ClusterDown | ErrorCode::Overloaded | ErrorCode::Clock => {
                ErrorCause::Outage
            }
            ErrorCode::Timeout if begins("TIMEOUT the replicas ") => ErrorCause::Outage,
            ErrorCode::TryAgain if begins("TRYAGAIN this core ") || has("; nothing was done") => ErrorCause::Outage,
            _ => ErrorCause::Plain,
        }
    }
}

/// The text of a reply in RESP, if that is an error.
#[inline]
pub fn error_in(reply: &[u8]) -> Option<&[u8]> {
    reply.strip_prefix(b"-").map(<[u8]>::trim_ascii_end)
}

/// The error for which a transaction was discarded. Any other error stays as it is.
pub fn why_discarded(text: &[u8]) -> &[u8] {
    text.strip_prefix(DISCARDED.as_bytes()).unwrap_or(text)
}

#[cfg(test)]
mod tests {
    use gridkv_engine::store::StoreError;

    use super::*;
    use crate::request::packed::discarded;

    #[test]
    fn a_code_is_the_whole_first_word_of_an_error() {
        for (reply, code) in [
            ("-OOM no UNKNOWN\r\n", Some(ErrorCode::OutOfMemory)),
            ("-TRYAGAIN\r\n", Some(ErrorCode::TryAgain)),
            ("-TIMEOUTS of a script\r\n", Some(ErrorCode::Other)),
            ("-\r\n", Some(ErrorCode::Other)),
            ("+OOM \r\n", None),
            ("*1\r\n-OOM \r\n", None),
        ] {
            assert_eq!(ErrorCode::in_reply(reply.as_bytes()), code, "{reply:?}");
        }
    }

    #[test]
    fn an_error_gets_its_cause_back_and_that_of_a_script_has_none() {
        for (text, cause) in [
            (PANIC_REPLY, ErrorCause::Panic),
            (TOO_MANY_STEPS, ErrorCause::TooMuchWork),
            (LCS_TOO_LONG, ErrorCause::TooMuchWork),
            (&StoreError::WrongType.to_string(), ErrorCause::TypeOfKey),
            (NO_ROOM, ErrorCause::ClientMemory { is_held_by_others: false }),
            (&format!("{NO_ROOM} 1 byte, {HELD_BY_OTHERS}"), ErrorCause::ClientMemory { is_held_by_others: true }),
            (crate::session::BEHIND_OUTAGE, ErrorCause::Outage),
            ("CLOCK the clock of this node", ErrorCause::Outage),
            ("WRONGTYPE wrong type of path value", ErrorCause::Plain),
            ("TRYAGAIN says a script", ErrorCause::Plain),
            ("ERR no; nothing was done", ErrorCause::Plain),
        ] {
            assert_eq!(ErrorCause::of(text), cause, "{text}");
            assert_eq!(ErrorCause::of(why_discarded(discarded(text).as_bytes())), cause, "{text}");
        }
    }
}
