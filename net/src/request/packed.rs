//! A transaction as bytes: EXEC sends it to the core that owns its shard.
//!
//! ```text
//!   u16 watched │ each: u64 hash, u64 hlc, u16 node, u8 state, u32 len, key
//!   u32 steps   │ each: u16 command, u32 args, each: u32 len, bytes     or     u16 = RAW, u32 len, reply
//! ```
//!
//! All integers are little endian. A raw step is a reply that the session has already made (PING and the like).
//! The state of a watched key is a [`WatchedState`]: 0 absent, 1 present, 2 absent at that index and count of losses.
//! 3 to 5 are the steps of a permit, with its token in the place of the hlc.
//! Reading checks every length, and reserves no memory for announced numbers.

use gridkv_engine::coding::{push_field, take_array, take_field, take_u16, take_u32, take_u64};
use gridkv_engine::command::{self, CommandId, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::store::PermitStep;
use gridkv_engine::together::TogetherRules;

use crate::errors::DISCARDED;

const RAW: u16 = u16::MAX;
/// Most transactions fit into these without growing.
const USUAL_BYTES: usize = 256;
/// So many arguments are rarely exceeded.
pub const USUAL_ARGUMENTS: usize = 16;

/// A key at the time of its WATCH.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchedState {
    /// It did not exist.
    Absent,
    /// It had this version.
    Present(Version),
    /// It did not exist at this position of its shard's replicated log.
    AbsentAt {
        /// The last record, which is committed.
        index: u64,
        /// How often the shard had lost its data, in 16 bits.
        losses: u16,
    },
    /// The key counts as unchanged if the permit with this token holds.
    Permit(PermitStep, u64),
}

impl From<Option<Version>> for WatchedState {
    fn from(version: Option<Version>) -> WatchedState {
        version.map_or(WatchedState::Absent, WatchedState::Present)
    }
}

impl WatchedState {
    /// Its form in a transaction. The reply to a request for a version may have it, too.
    pub fn to_bytes(self) -> [u8; 11] {
        let (version, state) = match self {
            WatchedState::Absent => (Version::default(), 0),
            WatchedState::Present(version) => (version, 1),
            WatchedState::AbsentAt { index, losses } => (Version { hlc: Hlc(index), node: losses }, 2),
            WatchedState::Permit(step, token) => (Version { hlc: Hlc(token), node: u16::MAX }, 3 + step as u8),
        };
        let mut bytes = [state; 11];
        bytes[..10].copy_from_slice(&version_bytes(version));
        bytes
    }

    /// Reads [`WatchedState::to_bytes`], [`version_bytes`], or the empty reply for an absent key.
    pub fn from_bytes(bytes: &[u8]) -> WatchedState {
        match (bytes.get(..10).and_then(version_of), bytes.get(10)) {
            (None, _) | (_, Some(0)) => WatchedState::Absent,
            (Some(at), Some(2)) => WatchedState::AbsentAt { index: at.hlc.0, losses: at.node },
            (Some(token), Some(3)) => WatchedState::Permit(PermitStep::Grant, token.hlc.0),
            (Some(token), Some(4)) => WatchedState::Permit(PermitStep::Check, token.hlc.0),
            (Some(token), Some(5)) => WatchedState::Permit(PermitStep::Spend, token.hlc.0),
            (Some(version), _) => WatchedState::Present(version),
        }
    }
}

/// A watched key.
#[derive(Clone, Debug)]
pub struct Watched<K = Vec<u8>> {
    /// Its inner key.
    pub key: K,
    /// The hash of that.
    pub hash: KeyHash,
    /// What it was at its WATCH.
    pub state: WatchedState,
}

impl Watched {
    /// Gives it its present inner key. A key that has moved counts as changed.
    pub fn follow(&mut self, rules: &TogetherRules, keyspace: Keyspace) {
        if rules.is_outdated(&self.key) {
            self.key = rules.renamed(&self.key).into_owned();
            (self.hash, self.state) = (keyspace.locate(&self.key), WatchedState::Present(Version::ZERO));
        }
    }
}

/// An admitted command of a transaction that has not run yet.
#[derive(Debug)]
pub struct QueuedCommand {
    /// The command.
    pub spec: &'static Spec,
    /// Its arguments, with inner keys.
    pub args: Vec<Vec<u8>>,
}

impl QueuedCommand {
    /// The inner keys of a transaction, including watched ones, but not those of its scripts.
    pub fn keys<'a>(queue: &'a [QueuedCommand], watched: &'a [Watched]) -> impl Iterator<Item = &'a [u8]> {
        let keyed = queue.iter().filter(|step| step.spec.first_key != 0);
        let keys = keyed.flat_map(|step| step.spec.keys(&step.args).map(|at| step.args[at].as_slice()));
        keys.chain(watched.iter().map(|watched| watched.key.as_slice()))
    }
}

/// A version as bytes, for a reply.
pub fn version_bytes(version: Version) -> [u8; 10] {
    let mut bytes = [0; 10];
    bytes[..8].copy_from_slice(&version.hlc.0.to_le_bytes());
    bytes[8..].copy_from_slice(&version.node.to_le_bytes());
    bytes
}

/// Reads a version from such bytes.
fn version_of(bytes: &[u8]) -> Option<Version> {
    let (hlc, node) = bytes.split_first_chunk::<8>()?;
    Some(Version { hlc: Hlc(u64::from_le_bytes(*hlc)), node: u16::from_le_bytes(node.try_into().ok()?) })
}

/// The error of an EXEC that runs nothing, because of another error.
pub fn discarded(why: &str) -> String {
    format!("{DISCARDED}{why}")
}

/// Writes a transaction.
#[derive(Debug)]
pub struct Packer {
    bytes: Vec<u8>,
    /// Where the number of steps stands, and that number.
    steps: (usize, u32),
}

impl Default for Packer {
    fn default() -> Packer {
        Packer::new::<&[u8]>(&[])
    }
}

impl Packer {
    /// Begins one with these watched keys.
    pub fn new<K: AsRef<[u8]>>(watched: &[Watched<K>]) -> Packer {
        let mut bytes = Vec::with_capacity(USUAL_BYTES);
        bytes.extend_from_slice(&(watched.len() as u16).to_le_bytes());
        for key in watched {
            bytes.extend_from_slice(&key.hash.0.to_le_bytes());
            bytes.extend_from_slice(&key.state.to_bytes());
            push_field(&mut bytes, key.key.as_ref());
        }
        let steps = (bytes.len(), 0);
        bytes.extend_from_slice(&[0; 4]);
        Packer { bytes, steps }
    }

    /// As [`Packer::command`]. One that has no inner keys gets the number of its database as a last argument.
    pub fn command_in(&mut self, database: Database, spec: &Spec, args: &[impl AsRef<[u8]>]) {
        self.command_with(spec, args, (spec.first_key == 0).then_some(&[database.index() as u8]));
    }

    /// Adds a command.
    pub fn command(&mut self, spec: &Spec, args: &[impl AsRef<[u8]>]) {
        self.command_with(spec, args, None);
    }

    fn command_with(&mut self, spec: &Spec, args: &[impl AsRef<[u8]>], last: Option<&[u8]>) {
        self.steps.1 += 1;
        self.bytes.reserve(16 + args.iter().map(|arg| 4 + arg.as_ref().len()).sum::<usize>());
        self.bytes.extend_from_slice(&spec.id.0.to_le_bytes());
        self.bytes.extend_from_slice(&(args.len() as u32 + u32::from(last.is_some())).to_le_bytes());
        args.iter().for_each(|arg| push_field(&mut self.bytes, arg.as_ref()));
        last.into_iter().for_each(|arg| push_field(&mut self.bytes, arg));
    }

    /// Adds a reply.
    pub fn raw(&mut self, reply: &[u8]) {
        self.steps.1 += 1;
        self.bytes.extend_from_slice(&RAW.to_le_bytes());
        push_field(&mut self.bytes, reply);
    }

    /// The transaction.
    pub fn into_bytes(mut self) -> Vec<u8> {
        self.bytes[self.steps.0..][..4].copy_from_slice(&self.steps.1.to_le_bytes());
        self.bytes
    }
}

/// A transaction of these commands without watched keys, for callers without a session.
pub fn packed(commands: &[(&Spec, &[&[u8]])]) -> Vec<u8> {
    let mut packer = Packer::default();
    commands.iter().for_each(|(spec, args)| packer.command(spec, args));
    packer.into_bytes()
}

/// These fields, one after the other.
pub fn joined(fields: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(USUAL_BYTES);
    fields.into_iter().for_each(|field| push_field(&mut bytes, field.as_ref()));
    bytes
}

/// Reads [`joined`] fields; `None` if one is cut short.
pub fn fields(mut bytes: &[u8]) -> Option<Vec<&[u8]>> {
    let mut fields = Vec::with_capacity(USUAL_ARGUMENTS);
    while !bytes.is_empty() {
        fields.push(take_field(&mut bytes)?);
    }
    Some(fields)
}

/// The bytes are not a valid transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a packed transaction is cut short or names an unknown command")]
pub struct MalformedTransaction;

impl From<MalformedTransaction> for String {
    fn from(error: MalformedTransaction) -> String {
        format!("ERR {error}")
    }
}

/// One step of a transaction.
#[derive(Debug)]
pub enum TransactionStep<'a> {
    /// A command to run; its arguments are in the vector passed to [`Transaction::next_step`].
    Command(&'static Spec),
    /// A reply to copy.
    Raw(&'a [u8]),
}

/// Reads a transaction in place, step by step. A copy continues from the same step.
#[derive(Clone, Copy, Debug)]
pub struct Transaction<'a> {
    watched: &'a [u8],
    steps_left: u32,
    rest: &'a [u8],
}

impl<'a> Transaction<'a> {
    /// Reads up to the first step.
    ///
    /// # Errors
    /// [`MalformedTransaction`].
    pub fn read(mut rest: &'a [u8]) -> Result<Transaction<'a>, MalformedTransaction> {
        let (count, from) = (take_u16(&mut rest).ok_or(MalformedTransaction)?, rest);
        (0..count).try_for_each(|_| take_watched(&mut rest).map(drop)).ok_or(MalformedTransaction)?;
        let watched = &from[..from.len() - rest.len()];
        Ok(Transaction { watched, steps_left: take_u32(&mut rest).ok_or(MalformedTransaction)?, rest })
    }

    /// The watched keys.
    pub fn watched(&self) -> impl Iterator<Item = Watched<&'a [u8]>> + use<'a> {
        let mut rest = self.watched;
        std::iter::from_fn(move || take_watched(&mut rest))
    }

    /// The number of steps that are not read yet.
    pub fn steps_left(&self) -> usize {
        self.steps_left as usize
    }

    /// The next step, if there is one. Replaces the content of `args` by the arguments of a command.
    ///
    /// # Errors
    /// [`MalformedTransaction`].
    #[inline]
    pub fn next_step(&mut self, args: &mut Vec<&'a [u8]>) -> Result<Option<TransactionStep<'a>>, MalformedTransaction> {
        let Some(left) = self.steps_left.checked_sub(1) else { return Ok(None) };
        let (id, rest) = (take_u16(&mut self.rest).ok_or(MalformedTransaction)?, &mut self.rest);
        self.steps_left = left;
        args.clear();
        if id == RAW {
            return Ok(Some(TransactionStep::Raw(take_field(rest).ok_or(MalformedTransaction)?)));
        }
        let spec = command::by_id(CommandId(id)).ok_or(MalformedTransaction)?;
        for _ in 0..take_u32(rest).ok_or(MalformedTransaction)? {
            args.push(take_field(rest).ok_or(MalformedTransaction)?);
        }
        if args.is_empty() { Err(MalformedTransaction) } else { Ok(Some(TransactionStep::Command(spec))) }
    }

    /// Calls `each` with the remaining commands, until it fails.
    ///
    /// # Errors
    /// That of `each`, or a [`MalformedTransaction`].
    pub fn try_each<E: From<MalformedTransaction>>(
        mut self,
        mut each: impl FnMut(&'static Spec, &[&'a [u8]]) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut args = Vec::with_capacity(USUAL_ARGUMENTS);
        while let Some(step) = self.next_step(&mut args)? {
            if let TransactionStep::Command(spec) = step {
                each(spec, &args)?;
            }
        }
        Ok(())
    }

    /// Whether `is_meant` holds for one of the remaining commands. Those behind a malformed step are not asked: the
    /// transaction gets its error when it runs.
    pub fn any(self, mut is_meant: impl FnMut(&'static Spec, &[&'a [u8]]) -> bool) -> bool {
        let mut is_found = false;
        let _ = self.try_each(|spec, args| {
            is_found = is_found || is_meant(spec, args);
            Ok::<(), MalformedTransaction>(())
        });
        is_found
    }

    /// Calls `each` with the commands of a packed transaction, as far as it can be read.
    pub fn each_command(packed: &'a [u8], mut each: impl FnMut(&'static Spec, &[&'a [u8]])) {
        let _ = Transaction::read(packed).and_then(|all| {
            all.try_each(|spec, args| {
                each(spec, args);
                Ok(())
            })
        });
    }
}

fn take_watched<'a>(rest: &mut &'a [u8]) -> Option<Watched<&'a [u8]>> {
    let (hash, state) = (KeyHash(take_u64(rest)?), WatchedState::from_bytes(&take_array::<11>(rest)?));
    Some(Watched { key: take_field(rest)?, hash, state })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};
    use proptest::prelude::*;

    #[test]
    fn what_is_packed_is_read_back_and_every_cut_is_noticed() {
        let version = Version { hlc: Hlc(77), node: 3 };
        let states =
            [WatchedState::Present(version), WatchedState::Absent, WatchedState::AbsentAt { index: 9, losses: 4 }];
        let watched = [
            Watched { key: b"a".to_vec(), hash: KeyHash(1), state: states[0] },
            Watched { key: b"b".to_vec(), hash: KeyHash(2), state: states[1] },
            Watched { key: b"c".to_vec(), hash: KeyHash(3), state: states[2] },
        ];
        let get = command::lookup(b"get").unwrap();
        let mut packer = Packer::new(&watched);
        packer.command(get, &[b"GET".to_vec(), b"a".to_vec()]);
        packer.raw(b"+PONG\r\n");
        let bytes = packer.into_bytes();
        let read = |bytes: &[u8]| -> Result<(), MalformedTransaction> {
            let mut args = Vec::new();
            let mut transaction = Transaction::read(bytes)?;
            let seen: Vec<_> = transaction.watched().map(|it| (it.hash.0, it.key[0], it.state)).collect();
            assert_eq!(seen, [(1, b'a', states[0]), (2, b'b', states[1]), (3, b'c', states[2])]);
            assert_eq!(transaction.steps_left(), 2);
            assert!(
                matches!(transaction.next_step(&mut args)?, Some(TransactionStep::Command(spec)) if spec.name == "get")
            );
            assert_eq!(args, [&b"GET"[..], b"a"]);
            assert!(matches!(transaction.next_step(&mut args)?, Some(TransactionStep::Raw(b"+PONG\r\n"))));
            Ok(())
        };
        assert_eq!(read(&bytes), Ok(()));
        for cut in bytes.len() - 20..bytes.len() {
            assert_eq!(read(&bytes[..cut]), Err(MalformedTransaction), "cut at {cut}");
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..200)) {
            if let Ok(transaction) = Transaction::read(&bytes) {
                prop_assert!(transaction.watched().all(|it| it.key.len() < bytes.len()));
                prop_assert!(!transaction.any(|_, args| args.is_empty()));
            }
        }
    }

    #[test]
    fn a_transaction_has_its_recorded_bytes() {
        use WatchedState::*;
        let states = [Absent, Present(Version { hlc: Hlc(1), node: 2 }), AbsentAt { index: 3, losses: 4 }];
        let permits = [PermitStep::Grant, PermitStep::Check, PermitStep::Spend].map(|step| Permit(step, 7));
        assert_each_variant!([states, permits].concat(), Absent, Present(_), AbsentAt { .. }, Permit(..));
        assert_recorded("permits-10.txt", &permits, |state, to| to.extend(state.to_bytes()));
        assert_eq!(permits.map(|state| WatchedState::from_bytes(&state.to_bytes())), permits);
        assert_recorded("transactions-7.txt", &states, |state, to| {
            let mut packer = Packer::new(&[Watched { key: b"w".to_vec(), hash: KeyHash(5), state: *state }]);
            for words in [&[&b"hset"[..], b"k", b"f", b"v"][..], &[b"dbsize"]] {
                packer.command_in(Database::new(6).unwrap(), command::resolve(words).unwrap(), words);
            }
            packer.raw(b"+PONG\r\n");
            to.extend(packer.into_bytes());
        });
    }
}
