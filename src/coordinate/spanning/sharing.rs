//! Clients of one core that wait for the same key share a transaction.
//!
//! ```text
//!   line of the key:   running ◀── host + guest + guest          one lock, one commit and one release for all
//! ```
//!
//! The first that has to wait is the *host*. Later ones are its *guests* until its turn comes. Then their works run in
//! the order of their arrival, each as one step, like those of a pipeline. A guest that the transaction has not run,
//! for whatever reason, gets a turn of its own. So nobody starves, and nobody gets the refusal of another one's work.
//!
//! Not here: the lines themselves (`lines`), and where a transaction of several works ends (`commands`, `values`).

use futures_channel::oneshot;

use super::lines::{self, PlaceInLines};
use super::{SpanningWork, TxnPlaces, WorkResults};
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

/// A guest's works, and where the results of the first ones go.
type RoundGuest = (WorkRound, oneshot::Sender<WorkResults>);

/// A host that still takes guests.
pub(super) struct OpenRound {
    terms: RoundTerms,
    works: usize,
    guests: Vec<RoundGuest>,
}

impl OpenRound {
    fn admit(&mut self, terms: RoundTerms, round: &WorkRound) -> Option<oneshot::Receiver<WorkResults>> {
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
    let (keys, shards) = work.line_keys();
    if let Some(told) = lines::find_host(&keys, |host| host.admit(terms, round)) {
        return match told.await {
            Ok(results) if results.is_empty() => work.run(None).await,
            Ok(results) => results,
            Err(_) => own.iter().map(|_| Err(WorkHalt::Error(CORE_LOST.into()))).collect(),
        };
    }
    let open = OpenRound { terms, works: own.len(), guests: Vec::new() };
    let turn = PlaceInLines::take(keys, shards, Some(open)).await;
    let guests = turn.place.close().map_or_else(Vec::new, |open| open.guests);
    if guests.is_empty() {
        return work.run(Some(turn)).await;
    }
    let all = Vec::from_iter(round.iter().chain(guests.iter().flat_map(|(round, _)| round.iter())));
    let mut results = Box::pin(SpanningWork::of(places, &all).run(Some(turn))).await.into_iter();
    let of_host = results.by_ref().take(own.len()).collect();
    for (round, tell) in guests {
        // Its task ends only with the core.
        let _ = tell.send(results.by_ref().take(round.len()).collect());
    }
    of_host
}
