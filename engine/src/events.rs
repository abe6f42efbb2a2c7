//! The events of keys, and the letters of `notify-keyspace-events` that choose among them.
//!
//! Not here: when a store notes and releases an event (`store/observers/`), and the names that commands give to their
//! changes (`command/events.rs`).

use std::fmt;
use std::str::FromStr;

use crate::hash::ShardId;

/// One bit each. `A` stands for those before `n`.
const LETTERS: &str = "g$lshzxetdnKE";
const ALL: u16 = (1 << 10) - 1;

/// Which keyspace notifications are published. It is parsed from Redis's letters, such as `KEA`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyspaceEvents(u16);

impl KeyspaceEvents {
    /// Whether it has that letter.
    #[doc(hidden)]
    pub fn has(self, letter: char) -> bool {
        LETTERS.find(letter).is_some_and(|at| self.0 >> at & 1 == 1)
    }

    /// Whether it names a kind of channel. Nothing is published otherwise.
    #[doc(hidden)]
    pub fn is_on(self) -> bool {
        self.has('K') || self.has('E')
    }
}

impl FromStr for KeyspaceEvents {
    type Err = String;

    fn from_str(letters: &str) -> Result<KeyspaceEvents, String> {
        let add = |bits, letter| match LETTERS.find(letter) {
            Some(at) => Ok(bits | 1 << at),
            None if letter == 'A' => Ok(bits | ALL),
            None if letter == 'm' => Err("reads of missing keys are no events: leave out 'm'".to_owned()),
            None => Err(format!("{letter:?} is no class of events: use letters of 'A{LETTERS}'")),
        };
        letters.chars().try_fold(0, add).map(KeyspaceEvents)
    }
}

impl fmt::Display for KeyspaceEvents {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (all, rest) = if self.0 & ALL == ALL { ("A", KeyspaceEvents(self.0 & !ALL)) } else { ("", *self) };
        write!(f, "{all}{}", LETTERS.chars().filter(|letter| rest.has(*letter)).collect::<String>())
    }
}

/// One change of a key.
#[derive(Clone, Debug)]
pub struct KeyEvent {
    /// The inner key.
    pub key: Box<[u8]>,
    /// The core and the connection of the client that made the change, if the key's owner knows them.
    pub writer: Option<(u16, u64)>,
    /// Redis's names; unused ones are empty. A change without a name only outdates caches.
    pub(crate) names: [&'static str; 2],
    pub(crate) is_new: bool,
    pub(crate) is_gone: bool,
    pub(crate) expires: bool,
    pub(crate) shard: ShardId,
    /// Whether its shard recorded the change, so that it may be rolled back.
    pub(crate) is_recorded: bool,
    pub(crate) serial: u64,
}

impl KeyEvent {
    /// Whether time or lack of memory has caused it, and no command.
    pub(crate) fn is_upkeep(&self) -> bool {
        matches!(self.names[0], "expired" | "evicted" | "hexpired")
    }

    pub(crate) fn bytes(&self) -> usize {
        2 * size_of::<KeyEvent>() + self.key.len()
    }
}
