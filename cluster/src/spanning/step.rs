//! The steps of a transaction, their replies, and the bytes of both. Whatever is read may come from another node.
//!
//! ```text
//!   step     MARK │ u8 kind │ try │ by kind:  Lock     scope
//!                                             Commit   scope │ own share │ shares
//!                                             Release  share
//!                                             Stage    u32 number │ a piece
//!                                             Resolve  u16 shard, if only its share is wanted
//!   try      u64 coordinator, number, age, term, layout │ u32 patience │ u16 incarnation, anchor
//!   scope    u8 is whole │ field: check │ u32 count │ a field for each key
//!   share    u8 kind │ field          shares   for each: u16 shard │ share          field   u32 length │ bytes
//!   reply    u8 kind │ the rest
//! ```
//!
//! Integers are little endian.

use std::borrow::Cow;

use gridkv_engine::Millis;
use gridkv_engine::coding::{push_field, take_field, take_numbers, take_u16, take_u32, take_u64};
use gridkv_engine::hash::ShardId;

use crate::ids::NodeNo;

/// No request of a driver begins so.
const MARK: [u8; 8] = [254; 8];

/// For how long primaries wait for a coordinator whose work is short. A failover of a frozen node takes less.
pub const PATIENCE_MS: Millis = 800;
/// The least patience of a try that [is bulk](TxnTry::is_bulk).
pub(super) const BULK_PATIENCE_MS: Millis = 10_000;

/// The name of a try's field in a ledger: a kind, and the name of the try.
pub(super) type TryField = [u8; 17];
/// The kind of the field that lists its locks.
pub(super) const HOLDER: u8 = b't';

/// One try of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TxnTry {
    /// Names one core in one start of its process.
    pub coordinator: u64,
    /// Rises with each try that the coordinator begins.
    pub number: u64,
    /// When its first try began, in microseconds. No two transactions of a coordinator have the same.
    pub age: u64,
    /// The term of the anchor in which alone it can commit.
    pub term: u64,
    /// The version of the layout by which its keys are named.
    pub layout: u64,
    /// For how long a primary waits for its next step. Only bulk work asks for a long and odd time: the length
    /// alone cannot tell, because it also grows in an outage.
    pub patience_ms: u32,
    /// The incarnation of its coordinator's node.
    pub incarnation: NodeNo,
    /// The shard that decides.
    pub anchor: ShardId,
}

/// Of two transactions that want one key, the lower one may wait, and the higher one begins again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Seniority(u64, u64);

impl TxnTry {
    /// The `layout` of a try that changes it. Each copy confirms its steps only when its disk has them: a power cut
    /// must not take keys that were written long before.
    pub const CHANGES_LAYOUT: u64 = u64::MAX;
    /// That of a try that names no key.
    pub const ANY_LAYOUT: u64 = u64::MAX - 1;

    /// It is the same in all tries.
    pub fn seniority(&self) -> Seniority {
        Seniority(self.age, self.coordinator)
    }

    /// Whether its work is so large that its steps, and the requests that they hold up, may outlast a timeout.
    pub fn is_bulk(&self) -> bool {
        self.patience_ms % 2 == 1 && Millis::from(self.patience_ms) >= BULK_PATIENCE_MS
    }

    /// The try as one names it who finishes it in the place of its coordinator: without patience.
    pub(super) fn for_recovery(self) -> TxnTry {
        TxnTry { patience_ms: 0, ..self }
    }

    pub(super) fn is_of_recovery(&self) -> bool {
        self.patience_ms == 0
    }

    pub(super) fn write(&self, to: &mut Vec<u8>) {
        to.extend(
            [self.coordinator, self.number, self.age, self.term, self.layout].map(u64::to_le_bytes).as_flattened(),
        );
        to.extend(self.patience_ms.to_le_bytes());
        to.extend([self.incarnation.0, self.anchor.0].map(u16::to_le_bytes).as_flattened());
    }

    pub(super) fn take(from: &mut &[u8]) -> Option<TxnTry> {
        let [coordinator, number, age, term, layout] = take_numbers(from)?;
        let (patience_ms, incarnation) = (take_u32(from)?, NodeNo(take_u16(from)?));
        Some(TxnTry {
            coordinator,
            number,
            age,
            term,
            layout,
            patience_ms,
            incarnation,
            anchor: ShardId(take_u16(from)?),
        })
    }
}

/// The keys of one shard that a step needs for itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LockScope<'a> {
    /// Inner keys.
    pub keys: Vec<Cow<'a, [u8]>>,
    /// All other keys too, in all databases.
    pub is_whole: bool,
    /// A request of the driver that runs once the keys are free, unless it is empty. It must change nothing. The step
    /// goes on if its reply begins with [`PASSED`].
    pub check: Cow<'a, [u8]>,
}

/// See [`LockScope::check`].
pub const PASSED: u8 = 0;

impl<'a> LockScope<'a> {
    fn write(&self, to: &mut Vec<u8>) {
        to.push(self.is_whole.into());
        push_field(to, &self.check);
        to.extend((self.keys.len() as u32).to_le_bytes());
        self.keys.iter().for_each(|key| push_field(to, key));
    }

    fn take(from: &mut &'a [u8]) -> Option<LockScope<'a>> {
        let (is_whole, check) = (*from.split_off_first()? != 0, take_field(from)?.into());
        let keys = (0..take_u32(from)?).map(|_| take_field(from).map(Cow::from));
        Some(LockScope { keys: keys.collect::<Option<_>>()?, is_whole, check })
    }
}

/// What one shard has to do for a transaction that is committed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ShardShare<'a> {
    /// It has only lent its keys.
    #[default]
    Nothing,
    /// A request of the driver. No lack of room refuses it.
    Run(Cow<'a, [u8]>),
    /// It is emptied, with its ledger. So the transaction must have locked all shards whole.
    Clear,
    /// From version 11 on: as `Run`, with the request of this length that the shard has got by [`TxnStep::Stage`].
    Staged(u64),
}

impl<'a> ShardShare<'a> {
    /// The length of its request.
    pub fn request_bytes(&self) -> usize {
        match self {
            ShardShare::Nothing | ShardShare::Clear => 0,
            ShardShare::Run(request) => request.len(),
            ShardShare::Staged(length) => *length as usize,
        }
    }

    /// Whether it runs a request of the driver.
    pub fn runs(&self) -> bool {
        matches!(self, ShardShare::Run(_) | ShardShare::Staged(_))
    }

    fn write(&self, to: &mut Vec<u8>) {
        let (kind, bytes) = match self {
            ShardShare::Nothing => (0, &[][..]),
            ShardShare::Run(bytes) => (1, &bytes[..]),
            ShardShare::Clear => (2, &[][..]),
            ShardShare::Staged(length) => (3, &length.to_le_bytes()[..]),
        };
        to.push(kind);
        push_field(to, bytes);
    }

    fn take(from: &mut &'a [u8]) -> Option<ShardShare<'a>> {
        Some(match (*from.split_off_first()?, take_field(from)?) {
            (0, _) => ShardShare::Nothing,
            (1, bytes) => ShardShare::Run(bytes.into()),
            (2, _) => ShardShare::Clear,
            (3, mut length) => ShardShare::Staged(take_u64(&mut length)?),
            _ => return None,
        })
    }

    /// Appends it to the shares of an outcome.
    pub(super) fn write_for(&self, shard: ShardId, to: &mut Vec<u8>) {
        to.extend(shard.0.to_le_bytes());
        self.write(to);
    }

    /// The shares of an outcome.
    pub fn read_all(mut bytes: &'a [u8]) -> Option<Vec<(ShardId, ShardShare<'a>)>> {
        let mut shares = Vec::new();
        while !bytes.is_empty() {
            shares.push((ShardId(take_u16(&mut bytes)?), ShardShare::take(&mut bytes)?));
        }
        Some(shares)
    }
}

/// What a primary is asked to do for a try.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnStep<'a> {
    /// Locks further keys, unless another transaction has or claims one of them.
    Lock(LockScope<'a>),
    /// At the anchor: if the keys are free and the try is not fenced, runs the anchor's share, drops its lock, and
    /// keeps the shares of the others as the *outcome*. With [`ShardShare::Clear`] the anchor is among those others.
    Commit {
        /// The anchor's keys that are not locked.
        scope: LockScope<'a>,
        /// The anchor's share.
        own: ShardShare<'a>,
        /// The bytes of the outcome.
        shares: &'a [u8],
    },
    /// If the try has a lock here, drops it and runs the share.
    Release(ShardShare<'a>),
    /// At the anchor: tells the outcome, or only one shard's share of it. Without one the try is *fenced*.
    Resolve(Option<ShardId>),
    /// At the anchor: drops the outcome.
    Forget,
    /// From version 11 on: if the try has a lock here, keeps the piece of its share that has this number.
    Stage(u32, &'a [u8]),
}

impl<'a> TxnStep<'a> {
    /// Whether these bytes are meant as a step.
    #[inline]
    pub fn is_step(request: &[u8]) -> bool {
        request.starts_with(&MARK)
    }

    /// The try of a `Release` that runs a share.
    pub fn try_of_share(request: &[u8]) -> Option<TxnTry> {
        match request.get(MARK.len()).filter(|kind| **kind == 3).and_then(|_| TxnStep::read(request))? {
            (txn, TxnStep::Release(share)) if share.runs() => Some(txn),
            _ => None,
        }
    }

    /// The try of any step.
    pub(crate) fn try_of(request: &[u8]) -> Option<TxnTry> {
        TxnTry::take(&mut request.strip_prefix(&MARK)?.get(1..)?)
    }

    /// The keys that a step names.
    pub(crate) fn keys(request: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let keys = match TxnStep::read(request) {
            Some((_, TxnStep::Lock(scope) | TxnStep::Commit { scope, .. })) => scope.keys,
            _ => Vec::new(),
        };
        keys.into_iter().filter_map(|key| if let Cow::Borrowed(key) = key { Some(key) } else { None })
    }

    /// The request for this step of a try.
    pub fn to_bytes(&self, txn: &TxnTry) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(256);
        let mut head = |kind: u8| {
            bytes.extend(MARK);
            bytes.push(kind);
            txn.write(&mut bytes);
        };
        match self {
            TxnStep::Lock(scope) => {
                head(1);
                scope.write(&mut bytes);
            }
            TxnStep::Commit { scope, own, shares } => {
                head(2);
                scope.write(&mut bytes);
                own.write(&mut bytes);
                bytes.extend_from_slice(shares);
            }
            TxnStep::Release(share) => {
                head(3);
                share.write(&mut bytes);
            }
            TxnStep::Resolve(only) => {
                head(4);
                bytes.extend(only.iter().flat_map(|shard| shard.0.to_le_bytes()));
            }
            TxnStep::Forget => head(5),
            TxnStep::Stage(number, piece) => {
                head(6);
                bytes.extend(number.to_le_bytes());
                bytes.extend_from_slice(piece);
            }
        }
        bytes
    }

    /// `None` if the bytes are malformed.
    pub fn read(request: &'a [u8]) -> Option<(TxnTry, TxnStep<'a>)> {
        let from = &mut request.strip_prefix(&MARK)?;
        let (kind, txn) = (*from.split_off_first()?, TxnTry::take(from)?);
        let step = match kind {
            1 => TxnStep::Lock(LockScope::take(from)?),
            2 => TxnStep::Commit { scope: LockScope::take(from)?, own: ShardShare::take(from)?, shares: from },
            3 => TxnStep::Release(ShardShare::take(from)?),
            4 => TxnStep::Resolve(take_u16(from).map(ShardId)),
            5 => TxnStep::Forget,
            6 => TxnStep::Stage(take_u32(from)?, from),
            _ => return None,
        };
        Some((txn, step))
    }
}

/// The reply to a step.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepReply<'a> {
    /// With the reply of its check or its share; for `Resolve`, with the outcome.
    Done(&'a [u8]),
    /// Nothing was done, because of a transaction with this seniority or a later one.
    Busy(Seniority),
    /// Nothing was done, because the check has given this reply.
    Refused(&'a [u8]),
    /// This try cannot commit any more.
    Fenced,
    /// The try has no lock here, or no outcome. Or the reply of its share is too long to be sent.
    Absent,
    /// Nothing was done, for a reason that passes.
    NotNow,
    /// Nothing was done, because the disks take no further record but a flush.
    NoRoom,
    /// The share was not run, because its changes exceed a record. A `Release` has dropped its lock all the same.
    TooLarge,
    /// Nothing was done, because the layout of the try is below the floor of the shard.
    Moved,
}

impl<'a> StepReply<'a> {
    /// Its bytes.
    pub fn to_bytes(self) -> Vec<u8> {
        match self {
            StepReply::Done(bytes) => [&[1], bytes].concat(),
            StepReply::Busy(Seniority(age, coordinator)) => {
                [&[2], [age, coordinator].map(u64::to_le_bytes).as_flattened()].concat()
            }
            StepReply::Refused(bytes) => [&[3], bytes].concat(),
            StepReply::Fenced => vec![4],
            StepReply::Absent => vec![5],
            StepReply::NotNow => vec![6],
            StepReply::NoRoom => vec![7],
            StepReply::TooLarge => vec![8],
            StepReply::Moved => vec![9],
        }
    }

    /// `None` if the bytes are malformed.
    pub fn read(mut bytes: &'a [u8]) -> Option<StepReply<'a>> {
        Some(match bytes.split_off_first()? {
            1 => StepReply::Done(bytes),
            2 => StepReply::Busy(Seniority(take_u64(&mut bytes)?, take_u64(&mut bytes)?)),
            3 => StepReply::Refused(bytes),
            4 => StepReply::Fenced,
            5 => StepReply::Absent,
            6 => StepReply::NotNow,
            7 => StepReply::NoRoom,
            8 => StepReply::TooLarge,
            9 => StepReply::Moved,
            _ => return None,
        })
    }
}
