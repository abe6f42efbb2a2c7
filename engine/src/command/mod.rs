//! Commands as data: one table with their names, numbers of arguments, positions of keys, and where they run.
//!
//! ```text
//!   args ──▶ resolve ──▶ &Spec ──▶ route ──▶ Session, Node             answered above this crate
//!              │                        └──▶ Key, Shard, Split, Every   spec.run(Context) beside the data
//!              └──▶ Refusal: unknown, absent and why, wrong number of arguments
//! ```
//!
//! Dispatch, error texts and the answers of `COMMAND` ([`introspect`]) use the same rows, so they cannot disagree.
//! Contract of a [`CommandFunction`]: the number of its arguments was checked. It checks the arguments before it
//! changes anything, and pushes exactly one reply. It sees only the keys in its arguments, as inner keys
//! ([`crate::database`]); this store owns them all. It reads and writes keys, and leaves replay, snapshots and settings
//! alone: `tests/tidy/commands.rs` lists what it may call.
//!
//! Not here: bytes of the protocol, transactions, authentication, and which core owns which shard.

mod absent;
pub(crate) mod ahead;
pub mod blocking;
mod copies;
#[cfg(test)]
mod copy_tests;
#[cfg(test)]
mod differences;
pub(crate) mod double;
mod dump;
pub(crate) mod elements;
mod events;
pub(crate) mod expire;
pub(crate) mod failure;
mod find;
pub(crate) mod flags;
pub mod forecast;
pub mod glob;
mod grisu;
pub mod introspect;
pub(crate) mod items;
pub(crate) mod keys;
pub(crate) mod long;
mod mirror;
pub(crate) mod movable;
pub mod number;
mod parts;
mod property;
pub(crate) mod ranking;
pub mod replay;
pub mod rights;
pub(crate) mod row;
pub mod scan;
mod script;
mod search_rows;
#[cfg(test)]
mod slice_tests;
mod sort;
mod sort_patterns;
mod table;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod type_tests;

use std::fmt;

use crate::Millis;
use crate::database::Database;
use crate::hot::KeyUse;
use crate::reply::Reply;
use crate::store::Store;
use crate::types::string;
use flags::KeyFlags;
use movable::{KeyLayout, KeyPlaces};

pub use crate::types::string::hyperloglog::test_hyperloglog;
pub use find::lookup;
pub use flags::{Categories, Flags};
pub use keys::accepts_flush;
pub use property::Property;
pub use script::{AtomicRole, script_keys};
pub use sort_patterns::{PatternKey, PatternReader, PatternValueSink};

/// Index of a command in the table: small, dense, the same in every build of one version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u16);

impl CommandId {
    pub const GET: CommandId = CommandId::of("get");
    pub const SET: CommandId = CommandId::of("set");
    pub const DEL: CommandId = CommandId::of("del");
    pub const EXEC: CommandId = CommandId::of("exec");
    pub const INCRBY: CommandId = CommandId::of("incrby");
    pub const DECRBY: CommandId = CommandId::of("decrby");
    pub const DELIFEQ: CommandId = CommandId::of("delifeq");

    const fn of(name: &str) -> CommandId {
        let mut at = 0;
        while !flags::same(table::SPECS[at].name.as_bytes(), name.as_bytes()) {
            at += 1;
        }
        CommandId(at as u16)
    }

    /// The row of one of these constants.
    #[inline]
    pub fn spec(self) -> &'static Spec {
        &table::SPECS[usize::from(self.0)]
    }
}

/// How the results of a command that ran in several places are merged into one reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Merge {
    /// The sum of integers.
    Sum,
    /// `OK` if all replied so, else the first error.
    Ok,
    /// 1 if all replied so, else the first error.
    One,
    /// An array of the parts' replies, in the order of the keys.
    Array,
    /// One array of all elements: a part writes its elements without a header and counts them in
    /// [`CommandContext::aux`].
    Concat,
}

/// Where a command runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// In the session of the connection.
    Session,
    /// On the owner of its one key.
    Key,
    /// As one step on all its keys. A node coordinates their cores or shards; an older or leaderless cluster refuses
    /// keys in several shards with `CROSSSLOT`.
    Shard,
    /// Each owner runs it on its own keys, and the results are merged.
    Split(Merge),
    /// On every core; [`Spec::run`] does one core's part. An additional argument names the database, unless it is
    /// the first.
    Every(Merge),
    /// By the node: it needs several cores, or more than one store.
    Node,
}

/// Executes a command on the core that owns its keys.
pub type CommandFunction = fn(&mut CommandContext<'_>);

/// The input and output of a command.
pub struct CommandContext<'a> {
    /// The data of this core.
    pub store: &'a mut Store,
    /// The command's name, then its arguments. Their number matches [`Spec::arity`].
    pub args: &'a [&'a [u8]],
    /// Unix milliseconds.
    pub now: Millis,
    /// Receives the reply.
    pub out: &'a mut dyn Reply,
    /// A number for the merge: elements written, for [`Merge::Concat`]; the value replied, for [`Merge::Sum`].
    pub aux: i64,
}

impl CommandContext<'_> {
    /// The database of a command with [`Route::Every`], which has `len` arguments of its own. A database other
    /// than the first follows them, as the inner key of an empty key.
    fn database(&self, len: usize) -> Database {
        self.args.get(len).map_or(Database::FIRST, |inner| Database::of(inner).0)
    }
}

impl fmt::Debug for CommandContext<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Context").field("args", &self.args.len()).field("now", &self.now).finish_non_exhaustive()
    }
}

/// A row of the table: a command, or a subcommand (`client|id`).
#[derive(Clone, Copy, Debug)]
pub struct Spec {
    /// Its index in the table.
    pub id: CommandId,
    /// Lower case; subcommands with their container: `client|id`.
    pub name: &'static str,
    /// Number of arguments, name included: exactly this many, or, if negative, at least this many.
    pub arity: i16,
    /// Redis's command flags.
    pub flags: Flags,
    /// ACL categories.
    pub categories: Categories,
    /// Index of the first key among the arguments; 0 = no keys. [`Spec::keys`] knows movable keys, too.
    pub first_key: i16,
    /// Index of the last key; negative counts from the end. 0 if the argument before the first key gives the
    /// number of keys.
    pub last_key: i16,
    /// Distance between keys.
    pub step: i16,
    /// Where it runs.
    pub route: Route,
    /// Executes it next to the data; `None` if it does not run there.
    pub run: Option<CommandFunction>,
    /// One line for people.
    pub summary: &'static str,
    /// The first version of Redis that has it.
    pub since: &'static str,
    /// Redis's group of commands.
    pub group: &'static str,
    /// Time complexity.
    pub complexity: &'static str,
    subcommands: (u16, u16),
    layout: KeyLayout,
    /// First, last and step as the row has them. Sharded channels have places here, although they are no keys.
    places: (i16, i16, i16),
    /// What it does to its first key, and to the others.
    access: [KeyFlags; 2],
    /// In the words of the table.
    tips: &'static str,
    properties: Property,
    /// `row.rs` explains the rest.
    event: Option<&'static str>,
    effect: forecast::ValueEffect,
    replay: replay::ReplayRule,
    forecaster: Option<forecast::Forecaster>,
    is_short: Option<row::OfArguments<bool>>,
    access_of: Option<row::OfArguments<KeyFlags>>,
}

impl Spec {
    /// Whether it has subcommands. Their name is then the second argument.
    #[inline]
    pub fn is_container(&self) -> bool {
        self.subcommands.0 != self.subcommands.1
    }

    /// Its subcommands.
    pub fn subcommands(&self) -> &'static [Spec] {
        &table::SUBCOMMANDS[usize::from(self.subcommands.0)..usize::from(self.subcommands.1)]
    }

    /// Finds a subcommand by name, in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Spec> {
        self.subcommands().iter().find(|spec| spec.last_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// Where it runs with these arguments: as its row says, except that MSETEX with a condition needs all keys in
    /// one shard.
    #[inline]
    pub fn route_of(&self, args: &[&[u8]]) -> Route {
        if self.route == Route::Split(Merge::One) && string::is_conditional(self, args) {
            Route::Shard
        } else {
            self.route
        }
    }

    /// Whether it needs the present values of its keys, and not only whether they exist, or until when.
    pub fn needs_values(&self, args: &[&[u8]]) -> bool {
        !self.has(Property::NO_VALUES) || self.shows_strings(args) || self.compares_value(args)
    }

    /// Whether it may wait for a change of its keys. `WAIT` has the flag `blocking` too, but waits for replicas.
    #[inline]
    pub fn awaits_keys(&self) -> bool {
        self.flags.contains(Flags::BLOCKING) && self.first_key != 0
    }

    /// Whether it counts for the hot keys. Commands that inspect how a key is stored do not.
    pub fn uses_keys(&self) -> bool {
        !self.has(Property::INSPECTS)
    }

    /// Notes the keys of a command line for the hot keys of a store.
    #[inline]
    pub fn note_keys(&self, args: &[&[u8]], store: &mut Store) {
        let (keys, keyspace) = (self.keys(args), store.keyspace());
        store.heat().note_many(keys.size_hint().0, |nth| {
            let key = args[keys.clone().nth(nth).filter(|_| self.uses_keys())?];
            let kind = if self.flags.contains(Flags::WRITE) { KeyUse::Write } else { KeyUse::Read };
            Some((keyspace.locate(key), key, kind))
        });
    }

    /// Whether the command's purpose is to go through whole values or all keys, so that a short request may take long.
    #[inline]
    pub fn scans(&self) -> bool {
        self.has(Property::SCANS)
    }

    /// The name without its container: `id` of `client|id`.
    pub fn last_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }

    /// Whether this number of arguments, name included, is right.
    #[inline]
    pub fn accepts(&self, args: usize) -> bool {
        if self.arity >= 0 { args == self.arity as usize } else { args >= -self.arity as usize }
    }

    /// Indices of the keys among the arguments. Empty if an argument gives the number of keys, and that number is
    /// wrong.
    #[inline]
    pub fn keys<A: AsRef<[u8]>>(&self, args: &[A]) -> impl Iterator<Item = usize> + Clone + use<A> {
        if self.layout != KeyLayout::Fixed {
            return movable::find(self, args).unwrap_or(KeyPlaces::every(1, 0..0));
        }
        let end = match self.last_key {
            0 => 0,
            last @ 1.. => args.len().min(last as usize + 1),
            last => args.len().saturating_add_signed(last as isize + 1),
        };
        KeyPlaces::every(self.step.max(1) as usize, self.first_key as usize..end)
    }

    /// The place of the first argument with which it reads keys that [`Spec::keys`] does not list: a pattern of SORT.
    #[inline]
    pub fn key_pattern(&self, args: &[&[u8]]) -> Option<usize> {
        if self.has_patterns() { movable::sort_patterns(args).next() } else { None }
    }

    #[inline]
    pub fn has_patterns(&self) -> bool {
        self.layout == KeyLayout::Sort
    }
}

impl Spec {
    /// Whether its reply may show elements of collections, so that the length is not known before.
    #[inline]
    pub fn shows_elements(&self) -> bool {
        self.id.0 >= table::FIRST_OF_TYPES || self.has(Property::IN_PARTS)
    }

    /// Whether it only reads the values of the keys that it names, and never waits.
    #[inline]
    pub fn is_plain_read(&self) -> bool {
        self.flags.contains(Flags::READONLY)
            && self.atomic_role() == AtomicRole::Keyed
            && !(self.flags.contains(Flags::BLOCKING) || self.has_patterns())
            && !(self.has(Property::INSPECTS) || self.has(Property::MAY_WRITE))
    }

    /// Whether its work with these arguments may go in slices, and so take seconds.
    pub fn may_be_sliced(&self, args: &[&[u8]]) -> bool {
        match self.flags.contains(Flags::WRITE) {
            true => self.may_be_prepared(args),
            false => {
                self.shows_elements() && (!self.flags.contains(Flags::FAST) || args.len() > crate::work::SHORT_WORK)
            }
        }
    }
}

/// All commands without their subcommands, in the order of the table.
pub fn all() -> impl Iterator<Item = &'static Spec> {
    table::SPECS.iter().filter(|spec| !spec.name.contains('|'))
}

/// Number of rows in the table, subcommands included. All ids are below it.
pub const fn count() -> usize {
    table::SPECS.len()
}

/// The row with that id.
#[inline]
pub fn by_id(id: CommandId) -> Option<&'static Spec> {
    table::SPECS.get(usize::from(id.0))
}

/// Finds the command or subcommand that `args` (name first, not empty) call, and checks the number of arguments.
///
/// # Errors
/// A [`CommandRefusal`], to be sent as an error.
#[inline]
pub fn resolve(args: &[&[u8]]) -> Result<&'static Spec, CommandRefusal> {
    let Some(mut spec) = lookup(args[0]) else { return Err(CommandRefusal::unknown(args)) };
    if spec.is_container() && args.len() > 1 {
        match spec.subcommand(args[1]) {
            Some(sub) => spec = sub,
            None => return Err(CommandRefusal::unknown_subcommand(spec, args[1])),
        }
    }
    if spec.accepts(args.len()) { Ok(spec) } else { Err(CommandRefusal::arity(spec)) }
}

/// Why a request was refused before it ran: the error text, in Redis's words.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommandRefusal {
    text: Box<str>,
    command: Option<CommandId>,
}

impl CommandRefusal {
    /// The text with its prefix.
    pub fn text(&self) -> &str {
        &self.text
    }

    /// The command that was called wrongly; `None` if there is no command of that name.
    pub fn command(&self) -> Option<CommandId> {
        self.command
    }

    fn nameless(text: String) -> CommandRefusal {
        CommandRefusal { text: text.into(), command: None }
    }

    /// For a command of Redis that GridKV does not have, with the reason. `None` if Redis has no such command
    /// either.
    fn absent(name: &[u8]) -> Option<CommandRefusal> {
        let name = std::str::from_utf8(name).ok()?;
        let why = absent::why(name)?;
        let name = name.to_ascii_lowercase().replace('|', " ");
        Some(CommandRefusal::nameless(format!("ERR '{name}' is not supported: {why}")))
    }

    /// For a name that neither GridKV nor Redis has. Shows the name and the beginning of the arguments.
    #[cold]
    fn unknown(args: &[&[u8]]) -> CommandRefusal {
        const SHOWN: usize = 128;
        if let Some(refusal) = CommandRefusal::absent(args[0]) {
            return refusal;
        }
        let mut shown = String::new();
        for arg in &args[1..] {
            if shown.len() >= SHOWN {
                break;
            }
            let room = SHOWN - shown.len();
            shown.push('\'');
            shown.push_str(&one_line(&arg[..arg.len().min(room)]));
            shown.push_str("' ");
        }
        let name = one_line(&args[0][..args[0].len().min(SHOWN)]);
        CommandRefusal::nameless(format!("ERR unknown command '{name}', with args beginning with: {shown}"))
    }

    #[cold]
    fn unknown_subcommand(spec: &Spec, name: &[u8]) -> CommandRefusal {
        if let Some(refusal) = CommandRefusal::absent(&[spec.name.as_bytes(), b"|", name].concat()) {
            return refusal;
        }
        let name = one_line(&name[..name.len().min(128)]);
        let container = spec.name.to_ascii_uppercase();
        CommandRefusal::nameless(format!("ERR unknown subcommand '{name}'. Try {container} HELP."))
    }

    /// For arguments that give a wrong number of keys; `None` if the number is right.
    pub fn keyless(spec: &Spec, args: &[&[u8]]) -> Option<CommandRefusal> {
        if spec.layout == KeyLayout::Fixed {
            return None;
        }
        let text = movable::find(spec, args).err()?.to_string();
        Some(CommandRefusal { text: text.into(), command: Some(spec.id) })
    }

    /// For a wrong number of arguments.
    #[cold]
    pub fn arity(spec: &Spec) -> CommandRefusal {
        let text = format!("ERR wrong number of arguments for '{}' command", spec.name);
        CommandRefusal { text: text.into(), command: Some(spec.id) }
    }
}

impl fmt::Display for CommandRefusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

impl std::error::Error for CommandRefusal {}

/// Text from a client, made fit for an error line.
pub(crate) fn one_line(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).chars().map(|c| if c == '\r' || c == '\n' { ' ' } else { c }).collect()
}
