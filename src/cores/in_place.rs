//! Code on a core that uses keys in place, beside the transactions over several cores that have locked them.
//!
//! Such code cannot wait for a lock, and all that it does between two `await`s is one step. If the holder is decided,
//! the core runs its share first. Otherwise the step comes before the transaction: it puts the decision off until its
//! end, and a write makes a transaction that has read its keys begin again. The task then gives way at its next
//! `await`, so that it cannot hinder the transaction for ever.
//!
//! A run that writes the key comes first if it has all its votes. Otherwise it is refused, and comes again. So a core
//! on which such code has ever run votes on all runs that write.
//!
//! Not here: locks and shares ([`super::transactions`]).

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Weak;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::{Duration, Instant};

use gridkv_cluster::spanning::step::TxnTry;

use super::Core;
use super::sequence::NewParts;
use crate::data::locks::{LocalTerms, PutOff, TryFate};
use crate::executor;

/// How long a task gives way at most. A transaction may in turn wait for something that the task holds.
const LONGEST_GIVING_WAY: Duration = Duration::from_secs(10);
/// The time after which a task and a transaction look again whether the other one is out of the way.
pub(crate) const BETWEEN_LOOKS: Duration = Duration::from_micros(100);

impl Core {
    /// Call it before code of the application gets the means to use keys in place.
    pub(crate) fn before_work_in_place(&self) {
        if !std::mem::replace(&mut self.state.borrow_mut().sequence.has_code_in_place, true) {
            self.guard_keys(NewParts::Refused);
        }
    }

    /// Call it before code of the application uses an inner key in place.
    #[cold]
    #[inline(never)]
    pub(crate) fn before_use_in_place(&self, key: &[u8], writes: bool) {
        let keyspace = self.state.borrow().store.keyspace();
        let (hash, mut is_behind) = (keyspace.locate(key), self.bell.is_behind());
        for part in &self.state.borrow().sequence.held {
            is_behind |= !part.veto(keyspace, |written| written == hash);
        }
        if is_behind {
            self.follow_sequence(NewParts::Refused);
        }
        let state = self.state.borrow();
        let Some(owner) = state.store.pins().holder_of(hash, key).map(|holder| state.locks.holder(holder).clone())
        else {
            return;
        };
        let stays = || state.store.together().layout().is_none_or(|layout| layout.target_of(key).is_none());
        let is_bystander = owner.terms.layout == TxnTry::CHANGES_LAYOUT && stays();
        drop(state);
        let mut fate = owner.fate();
        if *fate == TryFate::Decided {
            drop(fate);
            return self.take_shares(NewParts::Refused);
        }
        if is_bystander {
            return;
        }
        if writes && owner.has_read() {
            *fate = TryFate::Ended;
            owner.terms.is_hindered.store(true, Ordering::Relaxed);
        }
        let mut met = self.met.borrow_mut();
        if !met.iter().any(|put_off| put_off.is_of(&owner)) {
            met.push(PutOff::new(&owner));
            // The turn ends the step of a task that does not run in `giving_way`.
            self.topology.inboxes[self.id.index()].post();
        }
    }

    /// Runs a task of the application. If it has hindered transactions, it goes on when these have ended.
    pub(super) async fn giving_way<T>(&self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let (step, hindered) = poll_fn(|cx| {
                // The first poll of a task can be a part of its parent's step.
                let earlier = self.met.borrow().len();
                let step = work.as_mut().poll(cx);
                let hindered = Vec::from_iter(self.met.borrow_mut().drain(earlier..).filter_map(PutOff::hindered));
                if step.is_pending() && hindered.is_empty() { Poll::Pending } else { Poll::Ready((step, hindered)) }
            })
            .await;
            if !hindered.is_empty() {
                self.give_way(hindered).await;
            }
            if let Poll::Ready(result) = step {
                return result;
            }
        }
    }

    async fn give_way(&self, transactions: Vec<Weak<LocalTerms>>) {
        let (began, are_under_way) = (Instant::now(), || transactions.iter().any(|terms| terms.strong_count() > 0));
        // In any case the core gets the turn for which the task may have yielded.
        executor::sleep(BETWEEN_LOOKS).await;
        while are_under_way() && began.elapsed() < LONGEST_GIVING_WAY && !self.stopping() {
            executor::sleep(BETWEEN_LOOKS).await;
        }
    }
}
