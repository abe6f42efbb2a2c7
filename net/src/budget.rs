//! The memory that a node holds for its clients: one sum for all cores, and who may add to it.
//!
//! Whatever holds bytes for a client has a [`Reservation`], which gives them back when it is dropped. Bytes that can
//! still be done without are [granted](ClientBudget::grant) before they are allocated. Bytes that only change their
//! holder are [counted](ClientBudget::count). How full the budget may get depends on what the bytes are for:
//!
//! ```text
//!   0                         1/2          3/4    7/8    limit
//!   ├─ work ahead of a client ─┤            │      │      │
//!   ├─ what a client waits for ─────────────┤      │      │
//!   ├─ input that has already arrived ─────────────┤      │
//!   ├─ holders of little ─────────────────────────────────┤
//! ```
//!
//! So a pipeline never takes the room that its own next reply needs, and large requests leave room for small ones.
//! Where the node has no other memory limit, one holder at a time may have a single value beyond all this.
//!
//! Small requests never write here: callers ask only for more than [`FREE_BYTES`], and count in steps.
//!
//! Not here: how many bytes a request needs, and what a client does while it has no room.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use crate::errors::{HELD_BY_OTHERS, NO_ROOM};

/// A request or a reply of up to this size needs no grant. It is counted with its holder afterwards.
pub const FREE_BYTES: usize = 4 << 10;
/// A holder of up to this much may use the whole budget.
pub(crate) const LITTLE: usize = 128 << 10;

/// Bytes that a request is about to take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct MemoryNeed {
    /// How many.
    pub bytes: usize,
    /// Whether they are for a single value, which cannot be asked for in parts.
    pub is_one_value: bool,
}

impl MemoryNeed {
    /// For a single value.
    pub fn of_value(bytes: usize) -> MemoryNeed {
        MemoryNeed { bytes, is_one_value: true }
    }

    /// For anything else.
    pub fn of(bytes: usize) -> MemoryNeed {
        MemoryNeed { bytes, is_one_value: false }
    }

    /// Both together. Small things beside a value leave it one value.
    pub fn and(self, other: MemoryNeed) -> MemoryNeed {
        let (less, more) = if self.bytes < other.bytes { (self, other) } else { (other, self) };
        let is_one_value = more.is_one_value && less.bytes <= FREE_BYTES;
        MemoryNeed { bytes: self.bytes.saturating_add(other.bytes), is_one_value }
    }

    /// The same need with another number of bytes.
    pub fn with(self, bytes: usize) -> MemoryNeed {
        MemoryNeed { bytes, ..self }
    }
}

/// What bytes are for; see the drawing above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Urgency {
    /// A reply behind others that its client may not have read yet.
    Ahead,
    /// The next thing that a client waits for.
    Next,
    /// Input that has arrived, and is lost without room.
    Arrived,
}

/// The sum of all reservations of a node, and its limit.
#[derive(Debug)]
#[repr(align(128))]
pub struct ClientBudget {
    limit: AtomicUsize,
    /// The longest value that may pass the limit; 0 if none may.
    passing: AtomicUsize,
    /// Without `beyond`.
    used: AtomicUsize,
    /// Bytes of the holder that has passed the limit. They do not stand in the way of others.
    beyond: AtomicUsize,
    waiters: AtomicUsize,
}

/// A part of a [`ClientBudget`]. It is given back when dropped.
#[derive(Debug, Default)]
pub struct Reservation {
    budget: Option<Arc<ClientBudget>>,
    bytes: usize,
    is_beyond: bool,
}

/// While one exists, a client waits for room.
#[derive(Debug)]
pub struct RoomWanted(Arc<ClientBudget>);

impl Default for ClientBudget {
    /// Without a limit.
    fn default() -> ClientBudget {
        let zero = || AtomicUsize::new(0);
        let limit = AtomicUsize::new(usize::MAX / 2);
        ClientBudget { limit, passing: zero(), used: zero(), beyond: zero(), waiters: zero() }
    }
}

impl ClientBudget {
    /// Sets the limit, and the longest value that may pass it: 0 for none. Present reservations stay.
    pub fn set_limit(&self, limit: usize, passing: usize) {
        self.limit.store(limit, Relaxed);
        self.passing.store(passing, Relaxed);
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit.load(Relaxed)
    }

    /// The longest value that may pass the limit.
    pub fn passing(&self) -> usize {
        self.passing.load(Relaxed)
    }

    /// Bytes of all reservations.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed) + self.beyond.load(Relaxed)
    }

    /// Bytes that may still be added until the budget is tight.
    #[inline]
    pub fn ease(&self) -> usize {
        (self.limit() / 2).saturating_sub(self.used.load(Relaxed))
    }

    /// Whether no work should be done ahead of clients.
    #[inline]
    pub fn is_tight(&self) -> bool {
        self.ease() == 0 || self.is_wanted()
    }

    /// Whether only input that has arrived and holders of little still get room. No more should be read ahead.
    pub fn is_crowded(&self) -> bool {
        self.used.load(Relaxed) >= self.most_of_one()
    }

    /// Whether a client waits for room.
    #[inline]
    pub fn is_wanted(&self) -> bool {
        self.waiters.load(Relaxed) > 0
    }

    /// Says that a client waits for room.
    pub fn want(self: &Arc<Self>) -> RoomWanted {
        self.waiters.fetch_add(1, Relaxed);
        RoomWanted(self.clone())
    }

    /// Most bytes of one holder within the limit.
    fn most_of_one(&self) -> usize {
        self.limit() / 4 * 3
    }

    /// The sum that may be reached by a grant to this holder.
    fn ceiling(&self, holder: &Reservation, more: usize, urgency: Urgency) -> usize {
        let limit = self.limit();
        match urgency {
            Urgency::Ahead if self.is_wanted() => 0,
            // Room for a further reply of this size stays free.
            Urgency::Ahead => (limit / 2).saturating_sub(more),
            _ if holder.bytes.saturating_add(more) <= LITTLE => limit,
            // The last read of a socket, which is not read again while the budget is crowded.
            Urgency::Arrived if more <= LITTLE => limit - limit / 16,
            Urgency::Next => self.most_of_one(),
            Urgency::Arrived => limit / 8 * 7,
        }
    }

    /// Whether the holder would be beyond the limit with these bytes, and may be there if nobody else is.
    fn may_pass(&self, holder: &Reservation, need: MemoryNeed, urgency: Urgency) -> bool {
        let (passing, total) = (self.passing(), holder.bytes.saturating_add(need.bytes));
        match () {
            _ if passing == 0 || urgency == Urgency::Ahead => false,
            _ if holder.is_beyond => total <= passing + self.limit() / 2,
            _ => need.is_one_value && total > self.most_of_one(),
        }
    }

    /// Whether [`ClientBudget::grant`] would say yes now.
    pub fn has_room(&self, holder: &Reservation, need: MemoryNeed, urgency: Urgency) -> bool {
        if self.may_pass(holder, need, urgency) {
            return holder.is_beyond || self.beyond.load(Relaxed) == 0;
        }
        let sum = self.used.load(Relaxed).saturating_add(need.bytes);
        !holder.is_beyond && sum <= self.ceiling(holder, need.bytes, urgency)
    }

    /// Whether the holder would get these bytes if all others held nothing.
    pub fn could_grant(&self, holder: &Reservation, need: MemoryNeed) -> bool {
        holder.bytes.saturating_add(need.bytes) <= self.most_of_one() || self.may_pass(holder, need, Urgency::Next)
    }

    /// Adds bytes to a reservation if there is room for them.
    #[must_use]
    pub fn grant(self: &Arc<Self>, holder: &mut Reservation, need: MemoryNeed, urgency: Urgency) -> bool {
        let total = holder.bytes.saturating_add(need.bytes);
        if self.may_pass(holder, need, urgency) {
            if holder.is_beyond {
                self.beyond.fetch_add(need.bytes, Relaxed);
            } else if self.beyond.compare_exchange(0, total, Relaxed, Relaxed).is_ok() {
                self.used.fetch_sub(holder.bytes, Relaxed);
                holder.is_beyond = true;
            } else {
                return false;
            }
        } else {
            let ceiling = self.ceiling(holder, need.bytes, urgency);
            let add = |used: usize| used.checked_add(need.bytes).filter(|sum| *sum <= ceiling);
            if holder.is_beyond || self.used.try_update(Relaxed, Relaxed, add).is_err() {
                return false;
            }
        }
        holder.budget.get_or_insert_with(|| self.clone());
        holder.bytes = total;
        true
    }

    /// Sets a reservation to the bytes that its holder has, room or not.
    pub fn count(self: &Arc<Self>, holder: &mut Reservation, bytes: usize) {
        // A value that passes changes its holder in one step. What grows bit by bit does not pass.
        let has_value = holder.is_beyond || bytes.saturating_sub(holder.bytes) > self.limit() / 2;
        let is_beyond = has_value && bytes > self.most_of_one() && self.passing() > 0;
        if is_beyond == holder.is_beyond {
            self.sum(is_beyond).fetch_add(bytes.wrapping_sub(holder.bytes), Relaxed);
        } else {
            self.sum(is_beyond).fetch_add(bytes, Relaxed);
            self.sum(holder.is_beyond).fetch_sub(holder.bytes, Relaxed);
        }
        holder.budget.get_or_insert_with(|| self.clone());
        (holder.bytes, holder.is_beyond) = (bytes, is_beyond);
    }

    fn sum(&self, is_beyond: bool) -> &AtomicUsize {
        if is_beyond { &self.beyond } else { &self.used }
    }

    /// The error for a request that gets no room.
    pub fn refusal(&self, holder: &Reservation, need: MemoryNeed) -> String {
        let (total, limit) = (holder.bytes.saturating_add(need.bytes), self.limit());
        let (why, cure) = match self.could_grant(holder, need) {
            true => (HELD_BY_OTHERS, "try again later"),
            false => ("copies included, and one client may have only three quarters", "send or ask for less at once"),
        };
        format!(
            "{NO_ROOM} {total} bytes, {why} of maxmemory_clients ({limit} bytes); \
             nothing was done: {cure}, or raise maxmemory_clients"
        )
    }
}

impl Reservation {
    /// Its size.
    #[inline]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether it has a value that passes the limit.
    pub fn is_beyond(&self) -> bool {
        self.is_beyond
    }

    /// Counts as many bytes more as another reservation has, whose holder was copied.
    pub(crate) fn add_copy_of(&mut self, other: &Reservation) {
        if let Some(budget) = &other.budget {
            budget.count(self, self.bytes + other.bytes);
        }
    }
}

impl Drop for Reservation {
    #[inline]
    fn drop(&mut self) {
        if let Some(budget) = &self.budget {
            budget.sum(self.is_beyond).fetch_sub(self.bytes, Relaxed);
        }
    }
}

impl Drop for RoomWanted {
    fn drop(&mut self) {
        self.0.waiters.fetch_sub(1, Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Urgency::{Ahead, Arrived, Next};

    const MIB: usize = 1 << 20;

    fn budget(limit: usize, passing: usize) -> Arc<ClientBudget> {
        let budget = Arc::new(ClientBudget::default());
        budget.set_limit(limit, passing);
        budget
    }

    fn take(budget: &Arc<ClientBudget>, need: MemoryNeed, urgency: Urgency) -> Option<Reservation> {
        let mut holder = Reservation::default();
        let expected = budget.has_room(&holder, need, urgency);
        assert_eq!(budget.grant(&mut holder, need, urgency), expected);
        expected.then_some(holder)
    }

    #[test]
    fn each_urgency_leaves_room_for_the_next_and_all_comes_back() {
        let (budget, mut held) = (budget(32 * MIB, 0), Vec::new());
        for (bytes, urgency, reached) in [(MIB, Ahead, 15), (MIB, Next, 24), (MIB, Arrived, 28), (64 << 10, Next, 32)] {
            held.extend(std::iter::from_fn(|| take(&budget, MemoryNeed::of_value(bytes), urgency)));
            assert_eq!(budget.used(), reached * MIB, "{urgency:?}");
        }
        held.clear();
        assert_eq!(budget.used(), 0);
    }

    #[test]
    fn nothing_is_done_ahead_while_a_client_waits() {
        let budget = budget(32 * MIB, 0);
        let wanted = budget.want();
        assert!(budget.is_tight() && take(&budget, MemoryNeed::of(1), Ahead).is_none());
        drop(wanted);
        assert!(!budget.is_tight() && take(&budget, MemoryNeed::of(1), Ahead).is_some());
    }

    #[test]
    fn one_value_at_a_time_passes_the_limit_and_hinders_nobody() {
        let (value, strict, budget) =
            (MemoryNeed::of_value(100 * MIB), budget(32 * MIB, 0), budget(32 * MIB, 100 * MIB));
        assert!(take(&strict, value, Next).is_none());
        assert!(take(&budget, MemoryNeed::of(100 * MIB), Next).is_none(), "it can be asked for in parts");
        let mut first = take(&budget, value, Next).expect("it is alone");
        assert!(take(&budget, value, Next).is_none() && !budget.grant(&mut first, value, Next));
        assert!(budget.grant(&mut first, MemoryNeed::of(MIB), Next));
        assert!(!budget.is_tight() && take(&budget, MemoryNeed::of(24 * MIB), Next).is_some());
        assert_eq!(budget.used(), 101 * MIB);
        budget.count(&mut first, MIB);
        assert!(take(&budget, value, Next).is_some());
        assert_eq!(budget.used(), MIB);
    }

    #[test]
    fn a_refusal_says_whether_waiting_helps() {
        let (budget, holder) = (budget(32 * MIB, 0), Reservation::default());
        assert!(budget.refusal(&holder, MemoryNeed::of(24 * MIB)).contains("try again later"));
        assert!(budget.refusal(&holder, MemoryNeed::of(25 * MIB)).contains("less at once"));
    }
}
