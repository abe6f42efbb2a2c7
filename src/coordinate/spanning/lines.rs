//! What the transactions of one core share: their names, and a line for each key that they lock.
//!
//! A refused `Lock` costs a record on every copy. So the transactions of a core take turns at a key, in the order of
//! their arrival, and a primary sees at most one rival from each core. The lines only save work: the locks decide.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Instant;

use gridkv_cluster::spanning::OverdueTxn;
use gridkv_engine::hash::{KeyHash, NumberMap, ShardId};

use super::guests::OpenRound;
use crate::clock::{random_seed, unix_us};

thread_local! {
    static OF_CORE: RefCell<CoreTransactions> = RefCell::default();
}

#[derive(Default)]
struct CoreTransactions {
    /// Random, and the number of the last try.
    name: Option<(u64, u64)>,
    last_age: u64,
    /// The last transaction in the line of each key.
    last: NumberMap<KeyHash, Rc<Turn>>,
    /// How many open transactions use each shard.
    uses: BTreeMap<ShardId, u32>,
    finishing: BTreeSet<FinishedName>,
}

/// The coordinator of a further try, and its number.
pub(super) fn next_try() -> (u64, u64) {
    OF_CORE.with_borrow_mut(|core| {
        let name = core.name.get_or_insert_with(|| (getrandom::u64().unwrap_or_else(|_| random_seed()), 0));
        name.1 += 1;
        *name
    })
}

/// The age of a further transaction.
pub(super) fn next_age() -> u64 {
    OF_CORE.with_borrow_mut(|core| {
        core.last_age = unix_us().max(core.last_age + 1);
        core.last_age
    })
}

/// How many open transactions of this core use a shard.
pub(super) fn uses_of(shard: ShardId) -> u32 {
    OF_CORE.with_borrow(|core| core.uses.get(&shard).copied().unwrap_or(0))
}

struct Turn {
    /// `None` once it is over; until then, who waits for that.
    waiting: RefCell<Option<Vec<Waker>>>,
    is_in_vain: Cell<bool>,
    open: RefCell<Option<OpenRound>>,
}

/// Offers a guest to the last transaction in the line of each key, until one takes it.
pub(super) fn find_host<T>(keys: &[KeyHash], mut offer: impl FnMut(&mut OpenRound) -> Option<T>) -> Option<T> {
    OF_CORE.with_borrow(|core| keys.iter().find_map(|key| offer(core.last.get(key)?.open.borrow_mut().as_mut()?)))
}

/// A place whose turn has come.
pub(super) struct TurnInLines {
    pub(super) place: PlaceInLines,
    /// When it began to wait.
    pub(super) began: Instant,
    /// Whether one ahead of it has waited in vain.
    pub(super) is_stuck: bool,
}

/// A transaction's place in the lines of its keys, until it is dropped.
pub(super) struct PlaceInLines {
    turn: Rc<Turn>,
    keys: Vec<KeyHash>,
    shards: Vec<ShardId>,
}

impl PlaceInLines {
    /// Waits until all earlier transactions with one of these keys have ended. It joins all lines at once, so no two
    /// wait for each other. Meanwhile it may be `open` for guests.
    pub(super) async fn take(keys: Vec<KeyHash>, shards: Vec<ShardId>, open: Option<OpenRound>) -> TurnInLines {
        let turn = Rc::new(Turn { waiting: Some(Vec::new()).into(), is_in_vain: false.into(), open: open.into() });
        let (place, began, mut is_stuck) = (PlaceInLines { turn, keys, shards }, Instant::now(), false);
        let mut ahead: Vec<Rc<Turn>> = OF_CORE.with_borrow_mut(|core| {
            place.shards.iter().for_each(|shard| *core.uses.entry(*shard).or_default() += 1);
            place.keys.iter().filter_map(|key| core.last.insert(*key, place.turn.clone())).collect()
        });
        ahead.retain(|turn| !Rc::ptr_eq(turn, &place.turn));
        std::future::poll_fn(|context| {
            while let Some(turn) = ahead.pop() {
                if turn.waiting.borrow_mut().as_mut().map(|wakers| wakers.push(context.waker().clone())).is_some() {
                    ahead.push(turn);
                    return Poll::Pending;
                }
                is_stuck |= turn.is_in_vain.get();
            }
            Poll::Ready(())
        })
        .await;
        TurnInLines { place, began, is_stuck }
    }

    /// Takes no further guests.
    pub(super) fn close(&self) -> Option<OpenRound> {
        self.turn.open.take()
    }

    /// Tells those behind it that this transaction has not got its keys.
    pub(super) fn give_up(self) {
        self.turn.is_in_vain.set(true);
    }
}

impl Drop for PlaceInLines {
    fn drop(&mut self) {
        // The thread may be ending.
        let _ = OF_CORE.try_with(|core| {
            let core = &mut *core.borrow_mut();
            for key in &self.keys {
                if core.last.get(key).is_some_and(|last| Rc::ptr_eq(last, &self.turn)) {
                    core.last.remove(key);
                }
            }
            self.shards.iter().for_each(|shard| *core.uses.entry(*shard).or_insert(1) -= 1);
        });
        self.turn.waiting.take().into_iter().flatten().for_each(Waker::wake);
    }
}

type FinishedName = (u64, u64, ShardId);

/// This core finishes an overdue transaction, until this is dropped.
pub(super) struct Finishing(FinishedName);

impl Finishing {
    /// `None` if it does so already, or for too many.
    pub(super) fn begin(overdue: OverdueTxn, most: usize) -> Option<Finishing> {
        let name = (overdue.txn.coordinator, overdue.txn.number, overdue.shard);
        OF_CORE
            .with_borrow_mut(|core| core.finishing.len() < most && core.finishing.insert(name))
            .then(|| Finishing(name))
    }
}

impl Drop for Finishing {
    fn drop(&mut self) {
        let _ = OF_CORE.try_with(|core| core.borrow_mut().finishing.remove(&self.0));
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use super::*;

    type Waiting = Pin<Box<dyn Future<Output = TurnInLines>>>;

    fn look(waiting: &mut Waiting) -> Option<(PlaceInLines, bool)> {
        if let Poll::Ready(turn) = waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Some((turn.place, turn.is_stuck))
        } else {
            None
        }
    }

    #[test]
    fn a_transaction_waits_for_all_earlier_ones_with_its_keys_and_for_no_other() {
        let join = |keys: &[u64]| -> Waiting {
            Box::pin(PlaceInLines::take(keys.iter().copied().map(KeyHash).collect(), vec![ShardId(1)], None))
        };
        let [mut first, mut second, mut both, mut other] = [join(&[1]), join(&[2]), join(&[2, 1, 1]), join(&[3])];
        let (first, second) = (look(&mut first).unwrap(), look(&mut second).unwrap());
        assert!(look(&mut both).is_none() && look(&mut other).is_some_and(|(_, is_stuck)| !is_stuck));
        drop(second);
        assert_eq!((look(&mut both).is_some(), uses_of(ShardId(1))), (false, 2));
        first.0.give_up();
        assert!(look(&mut both).is_some_and(|(_, is_stuck)| is_stuck));
        assert!(uses_of(ShardId(1)) == 0 && OF_CORE.with_borrow(|core| core.last.is_empty()));
    }
}
