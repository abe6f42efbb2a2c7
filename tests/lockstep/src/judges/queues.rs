//! Accounts for every job of one queue. A job has the id of the request that has pushed it.
//!
//! A pushed job is taken once, or is still there. Each pop of unknown fate may take one job with it (BLOCKING, "When
//! an element can be lost"), but none that came after it was over. A pop may find nothing only if no job was there all
//! the time.

use std::collections::BTreeMap;

use super::excuses::Excuses;
use super::{Attempt, Fate, Violation};
use crate::model::time::{MILLI, Nanos, SECOND};

/// Without a fault, a push wakes a waiting client within this time.
const WAKING: Nanos = 700 * MILLI;
/// Without a fault, the pop of a client that has hung up is over within this time.
const LINGERING: Nanos = 2 * SECOND;

#[derive(Debug)]
pub(crate) struct Pop {
    pub(crate) attempt: Attempt,
    /// The timeout of a blocking pop, or 0.
    pub(crate) wait: Nanos,
    pub(crate) job: Option<u64>,
    /// Whether the node has replied with an error.
    pub(crate) has_error: bool,
}

impl Pop {
    /// While a majority lives, a client of a healthy node gets its job. So `UNKNOWN` excuses a loss only otherwise.
    fn may_lose_job(&self, excuses: &Excuses) -> bool {
        let Attempt { sent, ended, fate, .. } = self.attempt;
        fate == Fate::Unknown && (!self.has_error || excuses.is_in_grave_fault(sent..ended))
    }
}

/// Until when a pop of unknown fate may still take a job, or hold one.
fn end_of_doubt(pop: &Attempt, excuses: &Excuses) -> Nanos {
    let is_troubled = excuses.is_troubled(pop.sent..pop.ended + LINGERING);
    pop.ended.max(if is_troubled { excuses.trouble.end } else { 0 }).saturating_add(LINGERING)
}

#[derive(Debug, Default)]
pub(crate) struct QueueHistory {
    pub(crate) pushes: BTreeMap<u64, Attempt>,
    pub(crate) pops: Vec<Pop>,
    /// The jobs in the queue at the end.
    pub(crate) left: Vec<u64>,
    /// Of a queue whose pops keep each job in another place: the jobs there at the end.
    pub(crate) kept: Option<Vec<u64>>,
}

impl QueueHistory {
    pub(crate) fn judge(&self, excuses: &Excuses) -> Result<(), Violation> {
        // For each job that has turned up, the pop that has taken it.
        let mut takers: BTreeMap<u64, Option<&Attempt>> = BTreeMap::new();
        let popped = self.pops.iter().filter_map(|pop| Some((pop.job?, Some(&pop.attempt))));
        for (job, taker) in popped.chain(self.left.iter().map(|job| (*job, None))) {
            let earlier = takers.insert(job, taker);
            let requests = [taker, earlier.flatten()].into_iter().flatten().map(|it| it.id).chain([job]);
            if earlier.is_some() || self.pushes.get(&job).is_none_or(|push| push.fate == Fate::Refused) {
                return Err(Violation::new("extra-job", format!("job {job} is doubled, or was not pushed"), requests));
            }
        }
        let pushed = self.pushes.values().filter(|push| push.fate == Fate::Done);
        let unknown = self.pops.iter().filter(|pop| pop.attempt.fate == Fate::Unknown).map(|pop| pop.attempt);
        let gone = pushed.clone().filter(|push| !takers.contains_key(&push.id));
        for since in gone.clone().map(|push| push.sent) {
            let missing = Vec::from_iter(gone.clone().filter(|push| push.sent >= since).map(|push| push.id));
            let is_excuse = |pop: &&Pop| pop.may_lose_job(excuses) && end_of_doubt(&pop.attempt, excuses) > since;
            let excused = self.pops.iter().filter(is_excuse).count();
            if missing.len() > excused {
                let text = format!("the jobs {missing:?} are gone, and {excused} pops may have lost one");
                return Err(Violation::new("lost-job", text, missing.into_iter().chain(unknown.map(|pop| pop.id))));
            }
        }
        let places = |kept: &[u64], job| kept.iter().chain(&self.left).filter(|it| **it == job).count();
        if let Some(push) = self.kept.as_ref().and_then(|kept| pushed.clone().find(|push| places(kept, push.id) != 1)) {
            return Err(Violation::new("lost-job", format!("job {} is not in exactly one place", push.id), [push.id]));
        }

        // The pop of a client that has left may hold a job for a while, and put it back.
        let is_in_doubt =
            |it: &Attempt| unknown.clone().any(|pop| pop.sent < it.ended && it.sent < end_of_doubt(&pop, excuses));
        for Pop { attempt, wait, .. } in self.pops.iter().filter(|it| it.attempt.fate == Fate::Done && it.job.is_none())
        {
            let is_troubled = excuses.is_troubled(attempt.sent..attempt.ended);
            let last_look = attempt.sent + if is_troubled { 0 } else { wait.saturating_sub(WAKING) };
            let stays = |job| takers.get(&job).is_some_and(|taker| taker.is_none_or(|it| it.sent > attempt.ended));
            let overlooked = pushed.clone().find(|push| push.ended < last_look && stays(push.id));
            if let Some(push) = overlooked.filter(|_| !is_in_doubt(attempt)) {
                let text = format!("{} has found nothing while job {} was waiting", attempt.id, push.id);
                return Err(Violation::new("overlooked-job", text, [push.id, attempt.id]));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::Fate::{Done, Refused, Unknown};
    use super::*;

    fn broken(push: Fate, pop: Fate, job: Option<u64>, left: &[u64], kept: Option<Vec<u64>>) -> Option<&'static str> {
        let pops = vec![Pop { attempt: Attempt::example(2, pop), wait: 0, job, has_error: false }];
        let history = QueueHistory { pushes: [(1, Attempt::example(1, push))].into(), pops, left: left.into(), kept };
        history.judge(&Excuses::default()).err().map(|it| it.rule)
    }

    #[test]
    fn a_job_is_in_one_place() {
        assert_eq!(broken(Done, Done, Some(1), &[], None), None);
        assert_eq!(broken(Done, Done, Some(1), &[1], None), Some("extra-job"));
        assert_eq!(broken(Refused, Done, Some(1), &[], None), Some("extra-job"));
        assert_eq!(broken(Done, Refused, None, &[], None), Some("lost-job"));
        assert_eq!(broken(Done, Done, None, &[1], None), Some("overlooked-job"));
    }

    #[test]
    fn an_unknown_pop_excuses_nothing_after_it_is_over() {
        let pop = |id, fate| Pop { attempt: Attempt::example(id, fate), wait: 0, job: None, has_error: false };
        for (left, rule) in [(vec![], "lost-job"), (vec![7], "overlooked-job")] {
            let (pushes, pops) = ([(7, Attempt::example(7, Done))].into(), vec![pop(1, Unknown), pop(9, Done)]);
            let history = QueueHistory { pushes, pops, left, kept: None };
            assert_eq!(history.judge(&Excuses::default()).unwrap_err().rule, rule);
            assert_eq!(history.judge(&Excuses { trouble: 0..8 * SECOND, ..Excuses::default() }), Ok(()));
        }
    }

    #[test]
    fn the_death_of_another_node_excuses_no_job_that_is_gone_with_an_error() {
        let pops = vec![Pop { attempt: Attempt::example(2, Unknown), wait: 0, job: None, has_error: true }];
        let history = QueueHistory { pushes: [(1, Attempt::example(1, Done))].into(), pops, ..QueueHistory::default() };
        let mut excuses = Excuses { trouble: 0..9 * SECOND, ..Excuses::default() };
        assert_eq!(history.judge(&excuses).unwrap_err().rule, "lost-job");
        excuses.grave_faults.push(0..9 * SECOND);
        assert_eq!(history.judge(&excuses), Ok(()));
    }

    #[test]
    fn an_unknown_pop_may_lose_a_job_and_an_unknown_move_may_not() {
        assert_eq!(broken(Done, Unknown, None, &[], None), None);
        assert_eq!(broken(Done, Unknown, None, &[], Some(vec![1])), None);
        assert_eq!(broken(Done, Unknown, None, &[], Some(vec![])), Some("lost-job"));
    }
}
