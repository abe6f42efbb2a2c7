//! Why the target of a feed has refused a command. The target is another process, of any release or product, so its
//! errors are texts. Only this file reads them.

use gridkv_engine::store::StoreError;

use crate::errors::ErrorCode;

/// How the errors begin that are about a command or its value, and not about the state of the target.
const OF_THE_COMMAND: [&str; 10] = [
    "ERR string exceeds",
    "ERR key is longer",
    "ERR value is ",
    "ERR increment ",
    "ERR decrement ",
    "ERR bit ",
    "ERR Invalid ",
    "ERR invalid ",
    "ERR syntax error",
    "ERR the filter ",
];

/// The meaning of a target's error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FeedRefusal {
    /// The target does not know the command, or has no scripts.
    NoSuchCommand,
    /// It holds no collections.
    StringsOnly,
    /// The value is longer than it takes.
    ValueTooLong,
    /// A Bloom filter that cannot grow is full.
    FilterFull,
    /// The command or its value is wrong in another way.
    OfCommand,
    /// Another library has a function of that name.
    FunctionTaken,
    /// There is a library of that name.
    LibraryTaken,
    /// The libraries together would be too long.
    LibrariesFull,
    /// It would refuse all other writes, too.
    OfNode,
    /// Only the code is known.
    Other(ErrorCode),
}

impl FeedRefusal {
    /// The meaning of an error's text.
    pub fn of(text: &str) -> FeedRefusal {
        use ErrorCode::*;
        let is_taken = text.ends_with(" already exists");
        match ErrorCode::of(text) {
            OutOfMemory if text.starts_with("OOM all libraries") => FeedRefusal::LibrariesFull,
            NoAuth | NoPermission | OutOfMemory | Misconf | ReadOnly | Loading => FeedRefusal::OfNode,
            _ if text == StoreError::ValueTooLong.to_string() => FeedRefusal::ValueTooLong,
            _ if text == "ERR non scaling filter is full" => FeedRefusal::FilterFull,
            _ if is_taken && text.starts_with("ERR Function ") => FeedRefusal::FunctionTaken,
            _ if is_taken && text.starts_with("ERR Library ") => FeedRefusal::LibraryTaken,
            _ if text.starts_with("ERR unknown command") || text.contains(" no scripts") => FeedRefusal::NoSuchCommand,
            _ if text.contains(" stores strings only") => FeedRefusal::StringsOnly,
            _ if OF_THE_COMMAND.iter().any(|start| text.starts_with(start)) => FeedRefusal::OfCommand,
            code => FeedRefusal::Other(code),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::FeedRefusal::*;
    use super::*;

    #[test]
    fn errors_of_the_target_differ_from_those_of_a_command() {
        for (text, refusal) in [
            (&*StoreError::ValueTooLong.to_string(), ValueTooLong),
            ("ERR value is not an integer or out of range", OfCommand),
            ("ERR unknown command 'FUNCTION', with args beginning with: 'LOAD'", NoSuchCommand),
            ("ERR a custom backend stores strings only; the built-in backends have all types", StringsOnly),
            ("ERR Function f already exists", FunctionTaken),
            ("ERR Library 'l' already exists", LibraryTaken),
            ("OOM all libraries together may have 1 MiB", LibrariesFull),
            ("OOM command not allowed when used memory > 'maxmemory'.", OfNode),
            ("ERR Function not found", Other(ErrorCode::General)),
            ("TRYAGAIN later", Other(ErrorCode::TryAgain)),
        ] {
            assert_eq!(FeedRefusal::of(text), refusal, "{text}");
        }
    }
}
