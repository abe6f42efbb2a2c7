//! Clients of one core that wait for the same key share a transaction.
//!
//! ```text
//!   line of the key:   running ◀── host + guest + guest          one lock, one commit and one release for all
//! ```
//!
//! The first that has to wait is the *host*. Later ones are its *guests* until its turn comes. Then their works run in
//! the order of their arrival, each as one step, like those of a pipeline.
//!
//! A transaction may end after some of its works, and one that is refused runs only the first. The other guests then
//! wait again, in groups no larger than what has run. So nobody starves, and nobody gets the refusal of another's work.
//! If the host has waited for locks in vain, each guest goes on alone for the rest of its own time.
//!
//! Not here: the lines themselves (`lines`), and where a transaction of several works ends (`commands`, `values`).

use std::time::Instant;

use futures_channel::oneshot;

use super::lines::{self, PlaceInLines, TurnInLines};
use super::{LATE, SpanningWork, TxnPlaces, WorkResults};
use crate::coordinate::round::WorkRound;
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;
use crate::data::atomic::{CORE_LOST, WorkHalt};

/// Most works of a host and its guests, and most bytes of each.
const MOST_WORKS: usize = 64;
const LONGEST_WORK: usize = 4 << 10;

/// What all works of one transaction have in common.
#[derive(Clone, Copy, PartialEq, Eq)]
struct RoundTerms {
    level: u32,
    layout: u64,
    protocol: u8,
    is_read_only: bool,
    needs_values: bool,
}

impl RoundTerms {
    /// `None` if these works must not share. The future of an application may be dropped, and its guests with it.
    fn of(round: &[PlacedWork], needs_values: bool) -> Option<RoundTerms> {
        let PlacedWork { work, level, layout, .. } = &round[0];
        let (protocol, is_read_only) = (work.protocol.flag(), work.is_read_only);
        (work.is_limited && round.iter().all(|placed| placed.work.packed.len() <= LONGEST_WORK)).then_some(RoundTerms {
            level: *level,
            layout: *layout,
            protocol,
            is_read_only,
            needs_values,
        })
    }
}

type RoundGuest = (WorkRound, oneshot::Sender<GuestNews>);

/// What a guest hears from its host.
enum GuestNews {
    /// Its first works have run, at least one.
    Ran(WorkResults),
    /// None has. It is the host of these from now on.
    Hosts(Vec<RoundGuest>),
    /// None has, and the host's time is over.
    Late,
}

/// A host that still takes guests.
pub(super) struct OpenRound {
    terms: RoundTerms,
    works: usize,
    guests: Vec<RoundGuest>,
}

impl OpenRound {
    fn admit(&mut self, terms: RoundTerms, round: &WorkRound) -> Option<oneshot::Receiver<GuestNews>> {
        if terms != self.terms || self.works + round.len() > MOST_WORKS {
            return None;
        }
        let (tell, told) = oneshot::channel();
        self.works += round.len();
        self.guests.push((round.clone(), tell));
        Some(told)
    }
}

/// Runs the first works of a round in a cluster, at least one.
pub(super) async fn run(core: &CoreRc, round: &WorkRound) -> WorkResults {
    let (places, own) = (TxnPlaces::Shards(core), Vec::from_iter(round.iter()));
    let work = SpanningWork::of(places, &own);
    let terms = RoundTerms::of(round, matches!(work, SpanningWork::Values(_)));
    let Some(terms) = terms.filter(|_| work.may_be_followed(own.len())) else { return work.run(None).await };
    let ((keys, shards), began) = (work.line_keys(), Instant::now());
    let (turn, guests) = match lines::find_host(&keys, |host| host.admit(terms, round)) {
        Some(told) => match told.await {
            Ok(GuestNews::Ran(results)) => return results,
            Ok(GuestNews::Hosts(guests)) => (PlaceInLines::take(keys, shards, None).await, guests),
            Ok(GuestNews::Late) => {
                (TurnInLines { began, is_stuck: true, ..PlaceInLines::take(keys, shards, None).await }, Vec::new())
            }
            Err(_) => return own.iter().map(|_| Err(WorkHalt::Error(CORE_LOST.into()))).collect(),
        },
        None => {
            let open = OpenRound { terms, works: own.len(), guests: Vec::new() };
            let turn = PlaceInLines::take(keys, shards, Some(open)).await;
            let guests = turn.place.close().map_or_else(Vec::new, |open| open.guests);
            (turn, guests)
        }
    };
    if guests.is_empty() {
        return work.run(Some(turn)).await;
    }
    let all = Vec::from_iter(round.iter().chain(guests.iter().flat_map(|(round, _)| round.iter())));
    let mut results = Box::pin(SpanningWork::of(places, &all).run(Some(turn))).await;
    let of_guests = results.split_off(own.len().min(results.len()));
    match &results[0] {
        Err(WorkHalt::Error(text)) if text == LATE => guests.into_iter().for_each(|it| _ = it.1.send(GuestNews::Late)),
        _ => tell_guests(guests, of_guests),
    }
    results
}

/// Hands out the results of the guests' first works. Their tasks end only with the core.
fn tell_guests(guests: Vec<RoundGuest>, results: WorkResults) {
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
