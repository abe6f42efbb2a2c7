//! A transaction as bytes: EXEC sends it to the core that owns its shard.
//!
//! ```text
//!   u16 watched │ each: u64 hash, u64 hlc, u16 node, u8 state, u32 len, key
//!   u32 steps   │ each: u16 command, u32 args, each: u32 len, bytes     or     u16 = RAW, u32 len, reply
//! ```
//!
//! All integers are little endian. A raw step is a reply that the session has already made (PING and the like).
//! The state of a watched key is a [`WatchedState`]: 0 absent, 1 present, 2 absent at that index and count of losses.
//! Reading checks every length, and reserves no memory for announced numbers.

use gridkv_engine::command::{self, CommandId, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hlc::{Hlc, Version};

const RAW: u16 = u16::MAX;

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
            (Some(version), _) => WatchedState::Present(version),
        }
    }
}

/// A watched key.
#[derive(Clone, Debug)]
pub struct Watched {
    /// Its inner key.
    pub key: Vec<u8>,
    /// The hash of that.
    pub hash: KeyHash,
    /// What it was at its WATCH.
    pub state: WatchedState,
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
    format!("EXECABORT Transaction discarded because of: {why}")
}

/// Writes a transaction.
#[derive(Debug)]
pub struct Packer {
    bytes: Vec<u8>,
}

impl Packer {
    /// Begins one that will have so many steps.
    pub fn new(watched: &[Watched], steps: usize) -> Packer {
        let mut bytes = Vec::new();
        bytes.extend_from_slice(&(watched.len() as u16).to_le_bytes());
        for key in watched {
            bytes.extend_from_slice(&key.hash.0.to_le_bytes());
            bytes.extend_from_slice(&key.state.to_bytes());
            push(&mut bytes, &key.key);
        }
        bytes.extend_from_slice(&(steps as u32).to_le_bytes());
        Packer { bytes }
    }

    /// As [`Packer::command`]. One that has no inner keys gets the number of its database as a last argument.
    pub fn command_in(&mut self, database: Database, spec: &Spec, args: &[&[u8]]) {
        match spec.first_key {
            0 => self.command(spec, &[args, &[&[database.index() as u8]]].concat()),
            _ => self.command(spec, args),
        }
    }

    /// Adds a command.
    pub fn command(&mut self, spec: &Spec, args: &[impl AsRef<[u8]>]) {
        self.bytes.reserve(6 + args.iter().map(|arg| 4 + arg.as_ref().len()).sum::<usize>());
        self.bytes.extend_from_slice(&spec.id.0.to_le_bytes());
        self.bytes.extend_from_slice(&(args.len() as u32).to_le_bytes());
        for arg in args {
            push(&mut self.bytes, arg.as_ref());
        }
    }

    /// Adds a reply.
    pub fn raw(&mut self, reply: &[u8]) {
        self.bytes.extend_from_slice(&RAW.to_le_bytes());
        push(&mut self.bytes, reply);
    }

    /// The transaction.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }
}

/// A transaction of these commands without watched keys, for callers without a session.
pub fn packed(commands: &[(&Spec, &[&[u8]])]) -> Vec<u8> {
    let mut packer = Packer::new(&[], commands.len());
    commands.iter().for_each(|(spec, args)| packer.command(spec, args));
    packer.into_bytes()
}

fn push(bytes: &mut Vec<u8>, part: &[u8]) {
    bytes.extend_from_slice(&(part.len() as u32).to_le_bytes());
    bytes.extend_from_slice(part);
}

/// The bytes are not a valid transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a packed transaction is cut short or names an unknown command")]
pub struct MalformedTransaction;

/// One step of a transaction.
#[derive(Debug)]
pub enum TransactionStep<'a> {
    /// A command to run; its arguments are in the vector passed to `step`.
    Command(&'static Spec),
    /// A reply to copy.
    Raw(&'a [u8]),
}

/// Reads a transaction: first all of [`Transaction::watched`], then [`Transaction::steps`]. A clone continues from
/// the same position.
#[derive(Clone, Debug)]
pub struct Transaction<'a> {
    rest: &'a [u8],
}

impl<'a> Transaction<'a> {
    /// Starts reading `bytes`.
    pub fn new(bytes: &'a [u8]) -> Transaction<'a> {
        Transaction { rest: bytes }
    }

    /// Calls `check(hash, key, state)` for every watched key. Returns whether it was true for all.
    ///
    /// # Errors
    /// [`MalformedTransaction`].
    pub fn watched(
        &mut self,
        mut check: impl FnMut(KeyHash, &'a [u8], WatchedState) -> bool,
    ) -> Result<bool, MalformedTransaction> {
        let mut held = true;
        for _ in 0..u16::from_le_bytes(self.take()?) {
            let hash = KeyHash(u64::from_le_bytes(self.take()?));
            let state = WatchedState::from_bytes(&self.take::<11>()?);
            let key = self.bytes()?;
            held &= check(hash, key, state);
        }
        Ok(held)
    }

    /// The number of steps. Call it after `watched`.
    ///
    /// # Errors
    /// [`MalformedTransaction`].
    pub fn steps(&mut self) -> Result<u32, MalformedTransaction> {
        Ok(u32::from_le_bytes(self.take()?))
    }

    /// The next step. Puts the arguments of a command into `args` (cleared first).
    ///
    /// # Errors
    /// [`MalformedTransaction`].
    pub fn step(&mut self, args: &mut Vec<&'a [u8]>) -> Result<TransactionStep<'a>, MalformedTransaction> {
        args.clear();
        let id = u16::from_le_bytes(self.take()?);
        if id == RAW {
            return Ok(TransactionStep::Raw(self.bytes()?));
        }
        let spec = command::by_id(CommandId(id)).ok_or(MalformedTransaction)?;
        for _ in 0..u32::from_le_bytes(self.take()?) {
            args.push(self.bytes()?);
        }
        if args.is_empty() { Err(MalformedTransaction) } else { Ok(TransactionStep::Command(spec)) }
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], MalformedTransaction> {
        let (chunk, rest) = self.rest.split_first_chunk::<N>().ok_or(MalformedTransaction)?;
        self.rest = rest;
        Ok(*chunk)
    }

    fn bytes(&mut self) -> Result<&'a [u8], MalformedTransaction> {
        let len = u32::from_le_bytes(self.take()?) as usize;
        let (bytes, rest) = self.rest.split_at_checked(len).ok_or(MalformedTransaction)?;
        self.rest = rest;
        Ok(bytes)
    }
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
        let mut packer = Packer::new(&watched, 2);
        packer.command(get, &[b"GET".to_vec(), b"a".to_vec()]);
        packer.raw(b"+PONG\r\n");
        let bytes = packer.into_bytes();
        let read = |bytes: &[u8]| -> Result<(), MalformedTransaction> {
            let mut args = Vec::new();
            let mut transaction = Transaction::new(bytes);
            let mut seen = Vec::new();
            transaction.watched(|hash, key, state| {
                seen.push((hash.0, key[0], state));
                true
            })?;
            assert_eq!(seen, [(1, b'a', states[0]), (2, b'b', states[1]), (3, b'c', states[2])]);
            assert_eq!(transaction.steps()?, 2);
            assert!(matches!(transaction.step(&mut args)?, TransactionStep::Command(spec) if spec.name == "get"));
            assert_eq!(args, [&b"GET"[..], b"a"]);
            assert!(matches!(transaction.step(&mut args)?, TransactionStep::Raw(b"+PONG\r\n")));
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
            let mut args = Vec::new();
            let mut transaction = Transaction::new(&bytes);
            if transaction.watched(|_, _, _| true).is_ok() && transaction.steps().is_ok() {
                while transaction.step(&mut args).is_ok() {}
            }
        }
    }

    #[test]
    fn a_transaction_has_its_recorded_bytes() {
        use WatchedState::*;
        let states = [Absent, Present(Version { hlc: Hlc(1), node: 2 }), AbsentAt { index: 3, losses: 4 }];
        assert_each_variant!(states, Absent, Present(_), AbsentAt { .. });
        assert_recorded("transactions-7.txt", &states, |state, to| {
            let mut packer = Packer::new(&[Watched { key: b"w".to_vec(), hash: KeyHash(5), state: *state }], 3);
            for words in [&[&b"hset"[..], b"k", b"f", b"v"][..], &[b"dbsize"]] {
                packer.command_in(Database::new(6).unwrap(), command::resolve(words).unwrap(), words);
            }
            packer.raw(b"+PONG\r\n");
            to.extend(packer.into_bytes());
        });
    }
}
