//! What the transactions of one core share: their names, and a line for each key that they lock.
//!
//! A refused `Lock` costs a record on every copy. So the transactions of a core take turns at a key, in the order of
//! their arrival, and a primary sees at most one rival from each core. The lines only save work: the locks decide.

use std::cell::{Cell, RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::Instant;

use gridkv_cluster::spanning::OverdueTxn;
use gridkv_engine::hash::{KeyHash, NumberMap, ShardId};

use super::LineKeys;
use crate::clock::{random_seed, unix_us};
use crate::cores::Core;

/// So many uses of shards still count when their transactions have ended: clients often begin and end all at once.
const RECENT_USES: usize = 16;

/// A handle to the [`CoreTransactions`] of one core.
#[derive(Clone, Default)]
pub(super) struct CoreLines(Rc<RefCell<CoreTransactions>>);

#[derive(Default)]
struct CoreTransactions {
    /// Random, and the number of the last try.
    name: Option<(u64, u64)>,
    last_age: u64,
    /// The last transaction in the line of each key.
    last: NumberMap<KeyHash, Rc<Turn>>,
    /// How many open and recent transactions use each shard, and the shards of the recent ones.
    uses: BTreeMap<ShardId, u32>,
    recent: VecDeque<ShardId>,
    finishing: BTreeSet<FinishedName>,
    forgets: Vec<(ShardId, Vec<u8>)>,
}

impl CoreLines {
    pub(super) fn of(core: &Core) -> &CoreLines {
        core.lines.get_or_init(|| Box::new(CoreLines::default())).downcast_ref().expect("nothing else sets it")
    }

    /// The coordinator of a further try, and its number.
    pub(super) fn next_try(&self) -> (u64, u64) {
        let mut core = self.0.borrow_mut();
        let name = core.name.get_or_insert_with(|| (getrandom::u64().unwrap_or_else(|_| random_seed()), 0));
        name.1 += 1;
        *name
    }

    /// The age of a further transaction.
    pub(super) fn next_age(&self) -> u64 {
        let mut core = self.0.borrow_mut();
        core.last_age = unix_us().max(core.last_age + 1);
        core.last_age
    }

    /// How many open and recent transactions of this core use a shard.
    pub(super) fn uses_of(&self, shard: ShardId) -> u32 {
        self.0.borrow().uses.get(&shard).copied().unwrap_or(0)
    }

    /// The `Forget` steps that have not left yet.
    pub(super) fn forgets(&self) -> RefMut<'_, Vec<(ShardId, Vec<u8>)>> {
        RefMut::map(self.0.borrow_mut(), |core| &mut core.forgets)
    }

    /// Waits until all earlier transactions with one of these keys have ended. It joins all lines at once, so no two
    /// wait for each other.
    pub(super) async fn join(&self, (keys, shards): LineKeys) -> TurnInLines {
        let turn = Rc::new(Turn { waiting: Some(Vec::new()).into(), is_in_vain: false.into() });
        let place = PlaceInLines { lines: self.clone(), turn, keys, shards };
        let (began, mut is_stuck) = (Instant::now(), false);
        let mut ahead: Vec<Rc<Turn>> = {
            let core = &mut *self.0.borrow_mut();
            place.shards.iter().for_each(|shard| *core.uses.entry(*shard).or_default() += 1);
            let join = |key: &KeyHash| {
                core.last.insert(*key, place.turn.clone()).filter(|last| !Rc::ptr_eq(last, &place.turn))
            };
            place.keys.iter().filter_map(join).collect()
        };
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
}

struct Turn {
    /// `None` once it is over; until then, who waits for that.
    waiting: RefCell<Option<Vec<Waker>>>,
    is_in_vain: Cell<bool>,
}

/// A place whose turn has come.
pub(super) struct TurnInLines {
    pub(super) place: PlaceInLines,
    /// When it began to wait.
    pub(super) began: Instant,
    /// Whether one ahead of it has waited in vain.
    pub(super) is_stuck: bool,
}

/// A transaction's place in the lines of its keys, until it is left or dropped.
pub(super) struct PlaceInLines {
    lines: CoreLines,
    turn: Rc<Turn>,
    keys: Vec<KeyHash>,
    shards: Vec<ShardId>,
}

impl PlaceInLines {
    /// Lets those behind it go on, and tells them whether it has waited for its keys in vain.
    pub(super) fn leave(&self, is_in_vain: bool) {
        let Some(waiting) = self.turn.waiting.take() else { return };
        self.turn.is_in_vain.set(is_in_vain);
        {
            let core = &mut *self.lines.0.borrow_mut();
            for key in &self.keys {
                if core.last.get(key).is_some_and(|last| Rc::ptr_eq(last, &self.turn)) {
                    core.last.remove(key);
                }
            }
            core.recent.extend(&self.shards);
            let ended = core.recent.drain(..core.recent.len().saturating_sub(RECENT_USES));
            ended.for_each(|shard| *core.uses.entry(shard).or_insert(1) -= 1);
        }
        waiting.into_iter().for_each(Waker::wake);
    }
}

impl Drop for PlaceInLines {
    fn drop(&mut self) {
        self.leave(false);
    }
}

type FinishedName = (u64, u64, ShardId);

/// This core finishes an overdue transaction, until this is dropped.
pub(super) struct Finishing(CoreLines, FinishedName);

impl Finishing {
    /// `None` if it does so already, or for too many.
    pub(super) fn begin(lines: &CoreLines, overdue: OverdueTxn, most: usize) -> Option<Finishing> {
        let name = (overdue.txn.coordinator, overdue.txn.number, overdue.shard);
        let finishing = &mut lines.0.borrow_mut().finishing;
        (finishing.len() < most && finishing.insert(name)).then(|| Finishing(lines.clone(), name))
    }
}

impl Drop for Finishing {
    fn drop(&mut self) {
        self.0.0.borrow_mut().finishing.remove(&self.1);
    }
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Context;

    use super::*;

    type Waiting<'a> = Pin<Box<dyn Future<Output = TurnInLines> + 'a>>;

    fn look(waiting: &mut Waiting<'_>) -> Option<(PlaceInLines, bool)> {
        if let Poll::Ready(turn) = waiting.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Some((turn.place, turn.is_stuck))
        } else {
            None
        }
    }

    #[test]
    fn a_transaction_waits_for_all_earlier_ones_with_its_keys_and_for_no_other() {
        let lines = &CoreLines::default();
        let join = |keys: &[u64]| -> Waiting<'_> {
            Box::pin(lines.join((keys.iter().copied().map(KeyHash).collect(), vec![ShardId(1)])))
        };
        let [mut first, mut second, mut both, mut other] = [join(&[1]), join(&[2]), join(&[2, 1, 1]), join(&[3])];
        let (first, second) = (look(&mut first).unwrap(), look(&mut second).unwrap());
        assert!(look(&mut both).is_none() && look(&mut other).is_some_and(|(_, is_stuck)| !is_stuck));
        drop(second);
        assert_eq!((look(&mut both).is_some(), lines.uses_of(ShardId(1))), (false, 4));
        first.0.leave(true);
        assert!(look(&mut both).is_some_and(|(_, is_stuck)| is_stuck));
        assert!(lines.0.borrow().last.is_empty());
    }
}
