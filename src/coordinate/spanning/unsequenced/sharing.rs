//! Clients of one core that wait for the same key share a transaction.
//!
//! ```text
//!   line of the key:   host + guest + guest ◀── guest + guest          one lock and one commit for each group
//! ```
//!
//! The first that wants a key is the *host*. Later ones are its *guests*. When its turn comes, their works run in the
//! order of their arrival, each as one step, like those of a pipeline. Those that arrive afterwards are the next group.
//! But if the transaction meets a rival, it has to wait anyway, and begins again with them.
//!
//! A transaction may end after some of its works, and one that is refused runs only the first. The other guests then
//! wait again, in groups no larger than what has run. So nobody starves, and nobody gets the refusal of another's work.
//! If the host has waited for locks in vain, each guest goes on alone for the rest of its own time.
//!
//! Not here: the lines and who may join (`lines`), and after which work a transaction ends (`commands`,
//! `values`).

use std::time::Instant;

use crate::coordinate::round::WorkRound;
use crate::coordinate::spanning::lines::guests::{GuestNews, OpenRound, RoundTerms, tell_guests};
use crate::coordinate::spanning::lines::{CoreLines, TurnInLines};
use crate::coordinate::spanning::{SpanningWork, TxnPlaces, WorkResults};
use crate::cores::CoreRc;
use crate::data::atomic::{WorkError, WorkHalt};

/// Runs the first works of a round in a cluster: at least one, unless they are [joined](super::joining).
pub(in crate::coordinate::spanning) async fn run(core: &CoreRc, round: &WorkRound) -> WorkResults {
    let (places, own) = (TxnPlaces::Shards(core), Vec::from_iter(round.iter()));
    let work = SpanningWork::of(places, &own);
    let terms = RoundTerms::of(round, matches!(work, SpanningWork::Values(_)));
    let Some(terms) = terms.filter(|_| work.may_be_followed(own.len())) else { return work.run(None).await };
    let ((keys, shards), began, lines) = (work.line_keys(), Instant::now(), CoreLines::of(core));
    let news = match lines.find_host(&keys, |host| host.admit(terms, round)) {
        Some(told) => told.await,
        None => Ok(GuestNews::Opens(OpenRound::new(terms, own.len()))),
    };
    let (turn, mut guests) = match news {
        Ok(GuestNews::Ran(results)) => return results,
        Ok(GuestNews::Opens(open)) => (lines.join(keys, shards, Some(open)).await, Vec::new()),
        Ok(GuestNews::Hosts(guests)) => (lines.join(keys, shards, None).await, guests),
        Ok(GuestNews::Late) => {
            (TurnInLines { began, is_stuck: true, ..lines.join(keys, shards, None).await }, Vec::new())
        }
        Err(_) => return own.iter().map(|_| Err(WorkError::core_lost().into())).collect(),
    };
    let mut alone = Some(work);
    let mut results = loop {
        guests.append(&mut turn.place.take_guests());
        let results = match alone.take().filter(|_| guests.is_empty()) {
            Some(work) => work.run(Some(turn.clone())).await,
            None => {
                let all = Vec::from_iter(round.iter().chain(guests.iter().flat_map(|(round, _)| round.iter())));
                Box::pin(SpanningWork::of(places, &all).run(Some(turn.clone()))).await
            }
        };
        // Only a transaction that waits for further guests keeps its place.
        if !results.is_empty() || !turn.place.is_kept() {
            break results;
        }
    };
    let of_guests = results.split_off(own.len().min(results.len()));
    match results.first() {
        Some(Err(WorkHalt::Error(WorkError::Late))) => {
            guests.into_iter().for_each(|it| _ = it.1.send(GuestNews::Late));
        }
        _ => tell_guests(guests, of_guests),
    }
    results
}
