//! A batch on *lent keys*: the lead runs requests that cannot be divided among the cores, such as scripts.
//!
//! ```text
//!   the lead ── Borrow ──▶ the core of each key: it lends the key, and holds its shard
//!            ◀─ Loan ────  again, for as long as the requests find further keys
//!            ── Verdict ─▶ it makes the changes, and writes its parts
//! ```
//!
//! Invariant: a lent key does not change before the verdict. No store changes before it either, so such a batch needs
//! no undo.
//!
//! Not here: lending (`log/shards/lending.rs`), and running requests on lent keys (the driver).

use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::{RemoteEntry, Store};

use super::pieces::{PieceRefusal, SequencedRequest, pieces_of};
use crate::spanning::tickets::TicketName;

/// Asks the owner of an inner key for it.
#[derive(Clone, Debug)]
pub struct KeyWish {
    /// That key.
    pub key: Vec<u8>,
    /// What [`RequestRunner::look_at_loan`](crate::log::RequestRunner::look_at_loan) gets as its request.
    pub check: Vec<u8>,
}

/// What the driver of an owner says about a key.
#[derive(Clone, Copy, Debug, Default)]
pub struct LoanRemarks {
    /// Whether it has passed its check.
    pub has_passed: bool,
    /// The last work with messages that has used it.
    pub publisher: Option<TicketName>,
}

/// The answer to a [`KeyWish`].
#[derive(Clone, Debug)]
pub struct BorrowedKey {
    /// The key as it is stored, expired or not; or why no request of this batch may use it.
    pub entry: Result<RemoteEntry, PieceRefusal>,
    /// The floor of its shard: it may have left since an older layout.
    pub floor: u64,
    /// See that type.
    pub remarks: LoanRemarks,
}

/// What the lead's driver gets to run a batch on lent keys.
pub struct LentRound<'a> {
    /// The lead's own store. Its keys must not be used.
    pub store: &'a mut Store,
    /// The time of the batch.
    pub wall: Millis,
    /// How many rounds this batch has had.
    pub number: u32,
    /// The one piece of each request.
    pub pieces: Vec<&'a [u8]>,
    /// All that has been wished so far.
    pub keys: &'a BTreeMap<Vec<u8>, BorrowedKey>,
}

/// What requests have done to lent keys.
#[derive(Clone, Debug, Default)]
pub struct LentChanges {
    /// Each is for [`Store::take_over`].
    pub entries: Vec<RemoteEntry>,
    /// The new [publishers](LoanRemarks::publisher) of keys.
    pub publishers: Vec<(KeyHash, TicketName)>,
}

/// The reply of a piece, and the first command that is not done.
pub type LentReply = (Vec<u8>, Option<(u32, PieceRefusal)>);

/// How a [`LentRound`] has ended.
#[derive(Debug)]
pub enum LentEnd {
    /// Nothing counts yet. None of these keys has been wished before, and there is one unless it is the first round.
    Wants(Vec<KeyWish>),
    /// The first requests have these replies, at least one. The others wait for a later batch.
    Done(Vec<LentReply>, LentChanges),
}

/// Has a core lend keys, and hold their shards and the homes.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoanOrder {
    pub(crate) wall: Millis,
    pub(crate) wishes: Vec<KeyWish>,
    pub(crate) homes: Vec<ShardId>,
}

/// The answer to that.
#[derive(Clone, Debug)]
pub(crate) struct CoreLoan {
    /// The first shard of its core.
    pub(crate) core: u16,
    /// `None` if that takes part in no batch at present.
    pub(crate) keys: Option<Vec<(Vec<u8>, BorrowedKey)>>,
}

/// The lead's notes on such a batch.
#[derive(Clone, Debug, Default)]
pub(super) struct LentBatch {
    pub(super) wall: Millis,
    pub(super) requests: Vec<SequencedRequest>,
    pub(super) keys: BTreeMap<Vec<u8>, BorrowedKey>,
    /// The cores that hold shards for it, and those of them that have yet to answer.
    pub(super) members: BTreeSet<u16>,
    pub(super) awaited: Vec<u16>,
    pub(super) rounds: u32,
    pub(super) is_postponed: bool,
}

impl LentBatch {
    pub(super) fn round<'a>(&'a self, store: &'a mut Store) -> LentRound<'a> {
        let pieces = self.requests.iter().flat_map(|request| pieces_of(&request.bytes)).map(|(_, piece)| piece);
        LentRound { store, wall: self.wall, number: self.rounds, pieces: pieces.collect(), keys: &self.keys }
    }

    /// The order for each core that must be asked. `cores` has the core of each shard, or `left_out`.
    pub(super) fn borrow(
        &mut self,
        wishes: Vec<KeyWish>,
        store: &Store,
        (cores, left_out): (&[u16], Option<u16>),
    ) -> BTreeMap<u16, LoanOrder> {
        let mut orders = BTreeMap::<u16, LoanOrder>::new();
        for wish in wishes {
            let shard = store.keyspace().shard(store.locate(&wish.key));
            orders.entry(cores[shard.index()]).or_default().wishes.push(wish);
        }
        for home in self.requests.iter().map(|request| request.home).filter(|_| self.rounds == 0) {
            orders.entry(cores[home.index()]).or_default().homes.push(home);
        }
        assert!(!orders.is_empty(), "a round without an end wants a key");
        let refused = BorrowedKey { entry: Err(PieceRefusal::Unfit), floor: 0, remarks: LoanRemarks::default() };
        let in_vain = left_out.and_then(|core| orders.remove(&core)).unwrap_or_default();
        self.keys.extend(in_vain.wishes.into_iter().map(|wish| (wish.key, refused.clone())));
        orders.values_mut().for_each(|order| order.wall = self.wall);
        self.members.extend(orders.keys());
        (self.awaited, self.rounds) = (orders.keys().copied().collect(), self.rounds + 1);
        orders
    }

    pub(super) fn on_loan(&mut self, loan: CoreLoan) {
        self.awaited.retain(|core| *core != loan.core);
        self.is_postponed |= loan.keys.is_none();
        self.keys.extend(loan.keys.into_iter().flatten());
    }
}
