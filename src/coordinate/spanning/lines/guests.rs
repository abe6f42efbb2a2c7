//! The guests of a transaction that several clients share: who may join, and what each is told.
//!
//! Not here: the course of such a transaction (`unsequenced/sharing`).

use futures_channel::oneshot;

use crate::coordinate::round::WorkRound;
use crate::coordinate::spanning::WorkResults;
use crate::coordinate::work::PlacedWork;

/// Most works of a host and its guests, and most bytes of each.
const MOST_WORKS: usize = 64;
const LONGEST_WORK: usize = 4 << 10;

/// What all works of one transaction have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::coordinate::spanning) struct RoundTerms {
    level: u32,
    layout: u64,
    protocol: u8,
    is_read_only: bool,
    needs_values: bool,
}

impl RoundTerms {
    /// `None` if these works must not share. The future of an application may be dropped, and its guests with it.
    pub(in crate::coordinate::spanning) fn of(round: &[PlacedWork], needs_values: bool) -> Option<RoundTerms> {
        let PlacedWork { work, level, layout, .. } = &round[0];
        let (protocol, is_read_only) = (work.protocol.flag(), work.is_read_only);
        // All changes of a transaction have one author.
        (work.is_limited
            && work.author().is_none()
            && round.iter().all(|placed| placed.work.packed.len() <= LONGEST_WORK))
        .then_some(RoundTerms { level: *level, layout: *layout, protocol, is_read_only, needs_values })
    }
}

pub(in crate::coordinate::spanning) type RoundGuest = (WorkRound, oneshot::Sender<GuestNews>);

/// What a guest hears from its host.
pub(in crate::coordinate::spanning) enum GuestNews {
    /// Its first works have run, at least one.
    Ran(WorkResults),
    /// None has. It is the host of this round from now on.
    Opens(OpenRound),
    /// The same, but it takes no further guests.
    Hosts(Vec<RoundGuest>),
    /// None has, and the host's time is over.
    Late,
}

/// A host that still takes guests.
pub(in crate::coordinate::spanning) struct OpenRound {
    terms: RoundTerms,
    works: usize,
    pub(in crate::coordinate::spanning) guests: Vec<RoundGuest>,
}

impl OpenRound {
    /// For a host with so many works.
    pub(in crate::coordinate::spanning) fn new(terms: RoundTerms, works: usize) -> OpenRound {
        OpenRound { terms, works, guests: Vec::new() }
    }

    /// The host has ended before it has taken these guests. The first of them takes its place, unless it `is_late`.
    pub(in crate::coordinate::spanning) fn pass_on(mut self, is_late: bool) {
        if is_late {
            self.guests.into_iter().for_each(|(_, tell)| _ = tell.send(GuestNews::Late));
        } else if !self.guests.is_empty() {
            self.works = self.guests.iter().map(|(round, _)| round.len()).sum();
            let _ = self.guests.remove(0).1.send(GuestNews::Opens(self));
        }
    }

    pub(in crate::coordinate::spanning) fn admit(
        &mut self,
        terms: RoundTerms,
        round: &WorkRound,
    ) -> Option<oneshot::Receiver<GuestNews>> {
        if terms != self.terms || self.works + round.len() > MOST_WORKS {
            return None;
        }
        let (tell, told) = oneshot::channel();
        self.works += round.len();
        self.guests.push((round.clone(), tell));
        Some(told)
    }
}

/// Hands out the results of the guests' first works. Their tasks end only with the core.
pub(in crate::coordinate::spanning) fn tell_guests(guests: Vec<RoundGuest>, results: WorkResults) {
    let (mut guests, mut results, mut served) = (guests.into_iter(), results.into_iter(), 0);
    while let Some((round, tell)) = guests.next() {
        let _ = tell.send(if results.as_slice().is_empty() {
            GuestNews::Hosts(guests.by_ref().take(served).collect())
        } else {
            served += 1;
            GuestNews::Ran(results.by_ref().take(round.len()).collect())
        });
    }
}
