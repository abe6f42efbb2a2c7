//! How a write is repeated that a Redis or Valkey server has sent to its replicas.
//!
//! A server passes on only commands that have changed its data. So their conditions (`NX`, `IFEQ`, `GT`) held, and are
//! dropped: here they could fail, because a key was left out. Times to live, which servers before Redis 7
//! send, become moments.
//!
//! Not here: commands without keys, and carrying the changes out (`net/src/feed/replay/`).

use std::ops::RangeInclusive;

use super::number::parse_i64;
use super::{Property, Spec, lookup};
use crate::Millis;

/// The words of a command, or some of them.
pub(crate) type SentWords<'a> = &'a [&'a [u8]];

/// The expiry of a key after a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WrittenExpiry {
    /// The one that it had.
    Kept,
    /// This moment; 0 = never.
    At(Millis),
}

/// A change of whole databases, which no command of a node makes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WholeChange {
    /// Two databases change places.
    Swap(u64, u64),
    /// The keys of these slots of a Redis Cluster are removed.
    DropSlots(Vec<RangeInclusive<u64>>),
}

/// What a command does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StreamChange<'a> {
    /// It changes no data.
    Nothing,
    /// The primary asks how far its changes are applied.
    Acknowledge,
    Select(u64),
    /// Keys get values, whatever they had.
    Write(Vec<(&'a [u8], &'a [u8])>, WrittenExpiry),
    /// A key gets the value in a payload of `DUMP`, which may be of any type.
    Restore {
        key: &'a [u8],
        payload: &'a [u8],
        expires_at: Millis,
    },
    /// A key of any type gets this expiry; 0 = never.
    Expire(&'a [u8], Millis),
    Remove(SentWords<'a>),
    Append(&'a [u8], &'a [u8]),
    /// These commands change a key or make one. They need room for a string or an element of `reach` bytes.
    Edit {
        key: &'a [u8],
        commands: Vec<Vec<&'a [u8]>>,
        reach: u64,
    },
    /// Each of these commands changes or makes the key behind its name, and stores nothing longer than an argument.
    EditEach(Vec<Vec<&'a [u8]>>),
    /// A value of any type goes to another key or database, with its expiry.
    Carry {
        from: &'a [u8],
        to: &'a [u8],
        database: Option<u64>,
        is_copy: bool,
    },
    /// The command computes one key from others.
    Combine {
        to: &'a [u8],
        from: Vec<&'a [u8]>,
    },
    /// An item goes from one list to another. Each is a command and its key.
    Shift {
        pop: [&'a [u8]; 2],
        push: [&'a [u8]; 2],
    },
    /// A member goes from one set to another.
    Transfer {
        from: &'a [u8],
        to: &'a [u8],
        member: &'a [u8],
    },
    /// The keys may have changed in a way that cannot be repeated here.
    Spoil(SentWords<'a>),
    /// It is about no key, or it is a command of a module, which may have made this key.
    Other(Option<&'a [u8]>),
    EmptyDatabase,
    EmptyAll,
    Whole(WholeChange),
    /// It changes the libraries of functions, which belong to no database.
    Libraries(SentWords<'a>),
}

/// How a row's command is repeated.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ReplayRule {
    /// As it is, on its one key.
    Verbatim,
    /// It computes the key that it may change from its other keys.
    Derived,
    /// Servers send other commands in its place, because it is random, blocking or relative.
    Unsent,
    /// The function gives `None` for a command that makes no sense.
    Rewritten(for<'a> fn(SentCommand<'a>) -> Option<StreamChange<'a>>),
}

/// A command on keys, as a server has sent it.
#[derive(Clone, Copy, Debug)]
pub struct SentCommand<'a> {
    pub(crate) spec: &'static Spec,
    pub(crate) words: SentWords<'a>,
    pub(crate) now: Millis,
}

impl<'a> SentCommand<'a> {
    /// `None` if no row with keys has its name.
    pub fn on_keys(words: SentWords<'a>, now: Millis) -> Option<SentCommand<'a>> {
        let spec = lookup(words[0])?;
        // The key of an unknown subcommand is where its siblings have it.
        let spec = words.get(1).and_then(|name| spec.subcommand(name)).or(spec.subcommands().first()).unwrap_or(spec);
        (spec.first_key != 0).then_some(SentCommand { spec, words, now })
    }

    /// What it does; `None` if it makes no sense.
    pub fn change(self) -> Option<StreamChange<'a>> {
        let SentCommand { spec, words, .. } = self;
        let keys = || spec.keys(words).map(|at| words[at]);
        match spec.replay {
            _ if words.len() < usize::from(spec.arity.unsigned_abs()) => None,
            // Valkey's MOVE has an option, which is only a condition.
            _ if !spec.accepts(words.len()) && !spec.has(Property::OTHER_DATABASE) => self.spoil(),
            _ if spec.has_patterns() && super::movable::sort_patterns(words).any(|at| words[at].contains(&b'*')) => {
                self.spoil()
            }
            ReplayRule::Unsent => self.spoil(),
            ReplayRule::Verbatim => self.edit(words.to_vec()),
            ReplayRule::Derived => {
                let from = keys().enumerate().filter(|(nth, _)| spec.reads_key(*nth)).map(|(_, key)| key).collect();
                Some(StreamChange::Combine { to: words[self.target()?], from })
            }
            ReplayRule::Rewritten(rewrite) => rewrite(self),
        }
    }

    /// The place of the first key that it may change.
    fn target(self) -> Option<usize> {
        self.spec.keys(self.words).enumerate().find(|(nth, _)| self.spec.may_change_key(*nth)).map(|(_, at)| at)
    }

    pub(crate) fn spoil(self) -> Option<StreamChange<'a>> {
        self.target().map(|at| StreamChange::Spoil(&self.words[at..=at]))
    }

    /// This command takes its place, and stores nothing longer than an argument.
    pub(crate) fn edit(self, command: Vec<&'a [u8]>) -> Option<StreamChange<'a>> {
        let reach = self.words.iter().skip(2).map(|word| word.len() as u64).max().unwrap_or(0);
        Some(StreamChange::Edit { key: self.words[self.target()?], commands: vec![command], reach })
    }

    /// It is repeated as it is, and needs room for a string of so many bytes.
    pub(crate) fn reaching(self, reach: u64) -> Option<StreamChange<'a>> {
        Some(StreamChange::Edit { key: self.words[1], commands: vec![self.words.to_vec()], reach })
    }
}

/// An argument that is no negative number.
pub fn number(word: &[u8]) -> Option<u64> {
    u64::try_from(parse_i64(word)?).ok()
}
