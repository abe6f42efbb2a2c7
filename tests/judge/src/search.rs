//! Searches for an order of the operations that explains all answers.
//!
//! A sweep goes through the history once, and holds all orders that explain it so far. Of an order it keeps only what
//! the future depends on, so memory follows the operations under way, not the length of the history. An operation is
//! placed as late as possible: when it ends, or when one that ends needs it (Lowe, "Testing for linearizability",
//! 2017: just-in-time linearization). Two more rules lose no order:
//!
//! - A read is placed as soon as the key fits it.
//! - A blind write *excuses* the other blind writes under way: they may have come just before it, unseen.
//!
//! Orders that differ only in their excuses and in the unknown writes that they have used can pile up. A sweep keeps a
//! few of them for a while, and so errs in one known direction:
//!
//! | the surplus is | a write that only some orders used long ago is | the sweep proves |
//! |---|---|---|
//! | dropped | taken from all | that an order exists, if it finds one |
//! | merged into one with the advantages of all | given back to all | that none exists, if it finds none |
//!
//! If neither proves anything, both run again and keep more, until the budget is spent.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;

use crate::operation::{KeyState, Operation, Request};
use crate::unknown::{UnknownWrites, UsedWrites, subtract};

/// Steps for any history, and for each of its operations.
const STEPS: [usize; 2] = [5_000_000, 1_000];
/// Most steps for the end of one operation. All that a sweep holds has cost such a step, so this limits memory.
const STEPS_AT_ONCE: usize = 1_000_000;

/// A set of the operations under way; a bit stands for an index of [`Sweep::slots`].
type Slots = u128;

/// Why a check ended without a result.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum GaveUp {
    /// At this time, in microseconds, too many operations overlap or have an unknown outcome.
    TooWide(u64),
    /// All steps were spent.
    TooLong,
}

impl fmt::Display for GaveUp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            GaveUp::TooWide(at_us) => write!(f, "too many orders are possible at {:.6} s", *at_us as f64 / 1e6)?,
            GaveUp::TooLong => write!(f, "the search took too many steps")?,
        }
        write!(f, "; use fewer clients on a key, or more keys")
    }
}

/// The steps that are left.
pub(crate) struct Budget(pub(crate) usize);

impl Budget {
    pub(crate) fn of(operations: usize) -> Budget {
        Budget(STEPS[0].saturating_add(STEPS[1].saturating_mul(operations)))
    }

    fn spend(&mut self, steps: usize) -> Result<(), GaveUp> {
        self.0 = self.0.checked_sub(steps).ok_or(GaveUp::TooLong)?;
        Ok(())
    }
}

/// The time that is judged. An operation that reaches beyond it may take effect outside.
#[derive(Clone, Copy)]
pub(crate) struct Span<'a> {
    pub(crate) from_us: u64,
    pub(crate) until_us: u64,
    /// What the key may hold at the beginning.
    pub(crate) initial: &'a [KeyState],
}

impl Span<'_> {
    pub(crate) const WHOLE: Span<'static> = Span { from_us: 0, until_us: u64::MAX, initial: &[KeyState::ABSENT] };
}

/// Returns a time by which no order explains the answers; `None` if one explains all. `history` is sorted by start.
pub(crate) fn decide(history: &[&Operation], span: Span<'_>, budget: &mut Budget) -> Result<Option<u64>, GaveUp> {
    let mut width = 2;
    loop {
        let mut dropping = Sweep::new(history, span, width, Surplus::Dropped, budget);
        let stuck = dropping.run(history, span)?;
        if stuck.is_none() || dropping.is_exact {
            return Ok(stuck);
        }
        if let Some(at_us) = Sweep::new(history, span, width, Surplus::Merged, budget).run(history, span)? {
            return Ok(Some(at_us));
        }
        width *= 4;
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Surplus {
    Dropped,
    Merged,
}

/// An order of the operations so far.
#[derive(Clone)]
struct Order {
    key: KeyState,
    /// The operations under way that have taken effect.
    placed: Slots,
    /// Those that may still take effect, but need not. None of them is placed.
    excused: Slots,
    used: UsedWrites,
    /// Whether the last operation is a blind write that nobody has seen. No blind write need follow: it would excuse
    /// this one anyway.
    is_unseen: bool,
}

impl Order {
    /// Whether this order can go on in every way that `other` can, given the same key and placed operations.
    fn covers(&self, other: &Order) -> bool {
        other.excused & !self.excused == 0
            && self.used.iter().all(|(kind, count)| other.used.get(kind).is_some_and(|theirs| count <= theirs))
    }

    /// Makes this order cover `other`.
    fn merge(&mut self, other: &Order) {
        self.excused |= other.excused;
        self.used = shared(&self.used, &other.used);
    }
}

fn shared(one: &BTreeMap<Request, usize>, other: &BTreeMap<Request, usize>) -> UsedWrites {
    Rc::new(one.iter().filter_map(|(kind, count)| Some((*kind, *count.min(other.get(kind)?)))).collect())
}

/// Orders of which none covers another.
#[derive(Default)]
struct OrderSet(BTreeMap<(KeyState, Slots, bool), Vec<Order>>);

impl OrderSet {
    /// Returns whether the order adds anything.
    fn insert(&mut self, order: &Order, budget: &mut Budget) -> Result<bool, GaveUp> {
        let alike = self.0.entry((order.key, order.placed, order.is_unseen)).or_default();
        budget.spend(1 + order.used.len() + alike.len() / 4)?;
        if alike.iter().any(|known| known.covers(order)) {
            return Ok(false);
        }
        alike.retain(|known| !order.covers(known));
        alike.push(order.clone());
        Ok(true)
    }
}

struct Sweep<'a> {
    orders: Vec<Order>,
    /// The operations under way that will be answered.
    slots: Vec<Option<&'a Operation>>,
    unknown: UnknownWrites,
    /// Whether the key ever holds a value that expires.
    has_expiry: bool,
    /// Most orders with the same key and placed operations.
    width: usize,
    surplus: Surplus,
    /// The most that any order had used at the last [`Sweep::settle`].
    disputed: BTreeMap<Request, usize>,
    /// Whether no order was ever dropped, merged or settled.
    is_exact: bool,
    budget: &'a mut Budget,
}

impl<'a> Sweep<'a> {
    fn new(history: &[&Operation], span: Span<'_>, width: usize, surplus: Surplus, budget: &'a mut Budget) -> Self {
        let order = |&key| Order { key, placed: 0, excused: 0, used: UsedWrites::default(), is_unseen: false };
        let has_expiry = span.initial.iter().any(|key| key.expires)
            || history.iter().any(|op| matches!(op.request, Request::Set { expires: true, .. }));
        let (orders, unknown) = (span.initial.iter().map(order).collect(), UnknownWrites::new(history));
        Sweep {
            orders,
            slots: Vec::new(),
            unknown,
            has_expiry,
            width,
            surplus,
            disputed: BTreeMap::new(),
            is_exact: true,
            budget,
        }
    }

    /// Returns the time at which no order is left, if there is one.
    fn run(&mut self, history: &[&'a Operation], span: Span<'_>) -> Result<Option<u64>, GaveUp> {
        self.budget.spend(history.len())?;
        let (period, mut count) = (self.width * (history.len() / 8).clamp(1, 32), 0usize);
        let (mut starts, mut ends) = (history.iter().peekable(), BTreeSet::<(u64, usize)>::new());
        loop {
            if let Some(op) = starts.next_if(|op| ends.first().is_none_or(|&(end_us, _)| op.start_us <= end_us)) {
                match op.end_us() {
                    Some(end_us) => {
                        assert!(op.start_us <= end_us, "answered before its start: {op}");
                        ends.insert((end_us, self.on_start(op, op.start_us < span.from_us)?));
                    }
                    None => self.unknown.begin(op.request),
                }
                continue;
            }
            let Some((now, slot)) = ends.pop_first().filter(|&(end_us, _)| end_us <= span.until_us) else {
                return Ok(None);
            };
            let (all, share) = (self.budget.0, self.budget.0.min(STEPS_AT_ONCE));
            self.budget.0 = share;
            let ended = self.on_end(now, slot);
            self.budget.0 += all - share;
            ended.map_err(|why| if share == STEPS_AT_ONCE { GaveUp::TooWide(now) } else { why })?;
            if self.orders.is_empty() {
                return Ok(Some(now));
            }
            count += 1;
            if count.is_multiple_of(period) {
                self.settle();
            }
        }
    }

    fn on_start(&mut self, op: &'a Operation, is_excused: bool) -> Result<usize, GaveUp> {
        let slot = self.slots.iter().position(Option::is_none).unwrap_or(self.slots.len());
        if slot == Slots::BITS as usize {
            return Err(GaveUp::TooWide(op.start_us));
        }
        self.slots.resize(self.slots.len().max(slot + 1), None);
        self.slots[slot] = Some(op);
        if is_excused {
            self.orders.iter_mut().for_each(|order| order.excused |= 1 << slot);
        }
        Ok(slot)
    }

    /// Continues each order in all ways until it has the operation that ends.
    fn on_end(&mut self, now: u64, ending: usize) -> Result<(), GaveUp> {
        self.fade(now)?;
        let bit: Slots = 1 << ending;
        let without = |order: &Order| Order {
            placed: order.placed & !bit,
            excused: order.excused & !bit,
            is_unseen: false,
            ..order.clone()
        };
        let (mut visited, mut ended, mut queue) = (OrderSet::default(), OrderSet::default(), VecDeque::new());
        for mut order in std::mem::take(&mut self.orders) {
            self.place_reads(&mut order);
            if order.excused & bit != 0 {
                ended.insert(&without(&order), self.budget)?;
            }
            queue.push_back(order);
        }
        while let Some(order) = queue.pop_front() {
            if order.placed & bit != 0 {
                ended.insert(&without(&order), self.budget)?;
            } else if visited.insert(&order, self.budget)? {
                for slot in (0..self.slots.len()).filter(|slot| order.placed & 1 << slot == 0) {
                    self.place(&order, slot, &mut queue)?;
                }
            }
        }
        self.slots[ending] = None;
        self.keep(ended);
        Ok(())
    }

    /// Adds each way in which the operation in `slot` can come next, after the unknown writes that it needs.
    fn place(&mut self, order: &Order, slot: usize, next: &mut VecDeque<Order>) -> Result<(), GaveUp> {
        let Some(op) = self.slots[slot] else { return Ok(()) };
        let is_blind = op.request.is_blind();
        if is_blind && order.is_unseen {
            return Ok(());
        }
        let (mut visited, mut queue, mut first) = (OrderSet::default(), VecDeque::new(), true);
        let mut before = order.clone();
        loop {
            self.budget.spend(1)?;
            let after = op.after(before.key);
            if let Some(key) = after {
                let mut order = Order { key, placed: before.placed | 1 << slot, ..before.clone() };
                if is_blind {
                    order.excused |= self.those(|other| other.request.is_blind());
                }
                order.is_unseen = !self.place_reads(&mut order) && is_blind;
                next.push_back(order);
            }
            // If the key fits, more writes can wait, or change nothing. But an increment passes an expiry on.
            if !is_blind && (after.is_none() || op.request == Request::Increment && self.has_expiry) {
                let expired = before.key.expires.then(|| Order { key: KeyState::ABSENT, ..before.clone() });
                let written = self.unknown.toward(op, before.key, &before.used, first).map(|write| {
                    let mut order = Order { key: before.key.run(write).0, ..before.clone() };
                    *Rc::make_mut(&mut order.used).entry(write).or_default() += 1;
                    order
                });
                for order in expired.into_iter().chain(written) {
                    if visited.insert(&order, self.budget)? {
                        queue.push_back(order);
                    }
                }
            }
            let Some(order) = queue.pop_front() else { return Ok(()) };
            (before, first) = (order, false);
        }
    }

    /// Places the reads that fit the key. Returns whether there was one.
    fn place_reads(&self, order: &mut Order) -> bool {
        let reads = self.those(|op| op.only_reads() && op.after(order.key).is_some()) & !order.placed;
        order.placed |= reads;
        order.excused &= !order.placed;
        reads != 0
    }

    fn those(&self, wanted: impl Fn(&Operation) -> bool) -> Slots {
        let slots = self.slots.iter().enumerate().filter(|(_, op)| op.is_some_and(&wanted));
        slots.fold(0, |set, (slot, _)| set | 1 << slot)
    }

    fn fade(&mut self, now: u64) -> Result<(), GaveUp> {
        while let Some([old, new]) = self.unknown.fade(now) {
            self.budget.spend(self.orders.len() / 16)?;
            for order in self.orders.iter_mut().filter(|order| order.used.contains_key(&old)) {
                let used = Rc::make_mut(&mut order.used);
                let count = used.remove(&old).expect("it is there");
                *used.entry(new).or_default() += count;
            }
        }
        Ok(())
    }

    /// Ends the differences in used writes that were there at the last call. They would otherwise stay for good.
    fn settle(&mut self) {
        let mut most = BTreeMap::<Request, usize>::new();
        for (&kind, &count) in self.orders.iter().flat_map(|order| order.used.iter()) {
            most.entry(kind).and_modify(|most| *most = count.max(*most)).or_insert(count);
        }
        for (&kind, &count) in shared(&self.disputed, &most).iter() {
            self.is_exact = false;
            if self.surplus == Surplus::Dropped {
                self.unknown.spend(kind, count);
            }
            subtract(&mut most, kind, count);
            self.orders.iter_mut().for_each(|order| subtract(Rc::make_mut(&mut order.used), kind, count));
        }
        self.disputed = most;
    }

    /// Goes on with these orders, less the surplus.
    fn keep(&mut self, orders: OrderSet) {
        for mut alike in orders.0.into_values() {
            if alike.len() > self.width {
                self.is_exact = false;
                alike.sort_by_key(|order| (self.unknown.cost(&order.used), Reverse(order.excused.count_ones())));
                let surplus = alike.split_off(self.width);
                if self.surplus == Surplus::Merged {
                    surplus.iter().for_each(|other| alike[self.width - 1].merge(other));
                }
            }
            self.orders.append(&mut alike);
        }
        if self.orders.iter().any(|order| order.used.is_empty()) {
            return;
        }
        let by_all = self.orders.iter().map(|order| order.used.clone()).reduce(|one, other| shared(&one, &other));
        for (&kind, &count) in by_all.unwrap_or_default().iter() {
            self.unknown.spend(kind, count);
            self.orders.iter_mut().for_each(|order| subtract(Rc::make_mut(&mut order.used), kind, count));
        }
    }
}
