//! One blocking command, shared by its home and the owners of its keys.
//!
//! Only the holder of its *claim* makes an attempt or ends it. So it never pops twice, and a timeout never hides a pop.
//! It is born claimed, for its first pass. Whoever ends it keeps the claim for ever.

use std::sync::Arc;
use std::sync::atomic::Ordering::{AcqRel, Acquire, Relaxed};
use std::sync::atomic::{AtomicU8, AtomicU64};
use std::time::Duration;

use gridkv_engine::command::blocking::BlockingCommand;
use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::store::Store;
use gridkv_net::budget::Reservation;
use gridkv_net::mesh::CoreId;
use gridkv_net::resp::Protocol;

use crate::clock::unix_ms;

const CLAIMED: u8 = 1;
/// An owner has found it claimed.
const MISSED: u8 = 2;
/// Its first pass has found nothing.
const PARKED: u8 = 4;

/// Bytes of a call, of a word besides its copies, and of a key's line.
const PER_CALL: usize = 512;
const PER_WORD: usize = 64;
const PER_KEY: usize = 768;

/// Why a call waits no longer. Each is a bit of its state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    Timeout = 8,
    /// `CLIENT UNBLOCK … ERROR`.
    Unblocked = 16,
    /// Its connection ends, or its future was dropped.
    Gone = 32,
    /// Its user has lost a right that it needs.
    Denied = 64,
    /// One of its keys has moved. Its home begins it again.
    Moved = 128,
}

impl Interruption {
    fn of(state: u8) -> Option<Interruption> {
        use Interruption::{Denied, Gone, Moved, Timeout, Unblocked};
        [Gone, Denied, Unblocked, Timeout, Moved].into_iter().find(|why| state & *why as u8 != 0)
    }
}

/// What the holder of a claim must do after it has found nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ClaimRelease {
    Nothing,
    /// Have the owners look again.
    Look,
    /// End the call: it still holds the claim.
    End,
}

pub(crate) struct BlockedCall {
    /// Rises in the order of arrival.
    pub(crate) ticket: u64,
    pub(crate) command: BlockingCommand,
    /// Of the keys that it waits for.
    pub(crate) hashes: Vec<KeyHash>,
    pub(crate) terms: CallTerms,
    state: AtomicU8,
    work_ns: AtomicU64,
    memory: Arc<Reservation>,
}

/// Who has sent a call.
#[derive(Clone, Copy)]
pub(crate) struct CallTerms {
    pub(crate) home: CoreId,
    /// As in `CLIENT ID`; `None` for the application.
    pub(crate) client: Option<u64>,
    pub(crate) protocol: Protocol,
    pub(crate) level: u32,
}

impl BlockedCall {
    /// The memory that a call takes on all cores.
    pub(crate) fn bytes(spec: &Spec, args: &[&[u8]]) -> usize {
        PER_CALL + args.iter().map(|arg| 3 * arg.len() + PER_WORD).sum::<usize>() + spec.keys(args).count() * PER_KEY
    }

    /// # Errors
    /// The text for the caller.
    pub(crate) fn new(
        (spec, args): (&'static Spec, &[&[u8]]),
        keyspace: Keyspace,
        terms: CallTerms,
        memory: Reservation,
    ) -> Result<Arc<BlockedCall>, String> {
        static TICKETS: AtomicU64 = AtomicU64::new(1);
        let command = BlockingCommand::parse(spec, args, unix_ms())?;
        let hashes = command.keys().iter().map(|key| keyspace.locate(key)).collect();
        let (ticket, state) = (TICKETS.fetch_add(1, Relaxed), CLAIMED.into());
        Ok(Arc::new(BlockedCall { ticket, command, hashes, terms, state, work_ns: 0.into(), memory: memory.into() }))
    }

    /// The same call with the present names of its keys, before its first pass.
    pub(crate) fn renamed(&self, store: &Store) -> Arc<BlockedCall> {
        let (command, memory) = (self.command.renamed(store.together()), self.memory.clone());
        let hashes = command.keys().iter().map(|key| store.locate(key)).collect();
        let (state, work_ns) = (CLAIMED.into(), self.work_ns.load(Relaxed).into());
        Arc::new(BlockedCall { ticket: self.ticket, command, hashes, terms: self.terms, state, work_ns, memory })
    }

    /// Returns the state before.
    fn change(&self, next: impl Fn(u8) -> u8) -> u8 {
        self.state.try_update(AcqRel, Acquire, |state| Some(next(state))).unwrap_or_else(|state| state)
    }

    /// Returns whether the caller holds the claim now.
    pub(crate) fn claim(&self) -> bool {
        self.change(|state| state | if state & CLAIMED == 0 { CLAIMED } else { MISSED }) & CLAIMED == 0
    }

    pub(crate) fn release(&self) -> ClaimRelease {
        match self.change(|state| if Interruption::of(state).is_some() { state } else { PARKED }) {
            before if Interruption::of(before).is_some() => ClaimRelease::End,
            before if before & MISSED != 0 => ClaimRelease::Look,
            _ => ClaimRelease::Nothing,
        }
    }

    /// Returns whether the caller holds the claim now, and must end the call. Otherwise its holder does.
    #[must_use]
    pub(crate) fn interrupt(&self, why: Interruption) -> bool {
        self.state.fetch_or(CLAIMED | why as u8, AcqRel) & CLAIMED == 0
    }

    pub(crate) fn interruption(&self) -> Option<Interruption> {
        Interruption::of(self.state.load(Acquire))
    }

    /// Whether it may begin no further attempt. After a timeout it still ends its first pass.
    pub(crate) fn is_called_off(&self) -> bool {
        matches!(self.interruption(), Some(Interruption::Gone | Interruption::Denied))
    }

    /// Whether it may be in an attempt.
    pub(crate) fn is_claimed(&self) -> bool {
        self.state.load(Acquire) & CLAIMED != 0
    }

    /// Whether it stands in the lines of all its keys.
    pub(crate) fn is_parked(&self) -> bool {
        self.state.load(Acquire) & PARKED != 0
    }

    pub(crate) fn writes(&self) -> bool {
        self.command.spec.flags.contains(Flags::WRITE)
    }

    pub(crate) fn add_work(&self, took: Duration) {
        self.work_ns.fetch_add(took.as_nanos() as u64, Relaxed);
    }

    /// For how long its attempts have held a core of this node.
    pub(crate) fn work(&self) -> Duration {
        Duration::from_nanos(self.work_ns.load(Relaxed))
    }
}
