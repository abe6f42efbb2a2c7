//! Finds the steps of a batch on lent keys, and the keys that they name. Pure.

use std::collections::BTreeSet;

use gridkv_cluster::generation::{KeyWish, LentRound};
use gridkv_net::request::packed::{Transaction, Watched, WatchedState, fields};

use super::super::encoding::{self, LoggedRequest};
use super::super::lent_steps::{LentStep, StepContent};
use super::super::runs;
use crate::data::atomic::AtomicWork;
use crate::data::share::ShareRequest;

/// Whether some work watches a key that was absent. Only the owner of that key can check it.
fn watches_absent(work: &AtomicWork) -> bool {
    let is_absent = |key: Watched<&[u8]>| matches!(key.state, WatchedState::AbsentAt { .. });
    Transaction::read(&work.packed).is_ok_and(|all| all.watched().any(is_absent))
}

/// Those of the first requests. They end before one that is malformed, or that can only be the first.
pub(super) fn steps_of(round: &LentRound<'_>) -> Vec<LentStep> {
    let mut steps = Vec::new();
    for (request, piece) in round.pieces.iter().enumerate() {
        let (stamp, before) = (encoding::unstamped(piece).0, steps.len());
        encoding::with_start(piece, None, |logged| match logged {
            Ok(LoggedRequest::Run(_)) => {
                steps.push(LentStep { request, layout: stamp, content: StepContent::Run(None) });
            }
            Ok(LoggedRequest::Share(ShareRequest::Works(works))) => {
                // This core names the keys of scripts.
                let layout = stamp.min(round.store.together().version());
                for work in fields(works).into_iter().flatten().map_while(AtomicWork::read) {
                    if !steps.is_empty() && watches_absent(&work) {
                        break;
                    }
                    steps.push(LentStep { request, layout, content: StepContent::Work(work) });
                }
            }
            _ => {}
        });
        if steps.len() == before {
            break;
        }
    }
    steps
}

/// The bytes of a run behind its form.
pub(super) fn run_in(piece: &[u8]) -> &[u8] {
    &encoding::unstamped(piece).1[1..]
}

/// The keys that steps name, those of earlier ones first. Drops the steps with which they would be more than `most`.
pub(super) fn named_keys(steps: &mut Vec<LentStep>, round: &LentRound<'_>, most: usize) -> Vec<KeyWish> {
    let (mut wishes, mut known, rules) = (Vec::new(), BTreeSet::new(), round.store.together());
    let fitting = steps.iter().take_while(|step| {
        let before = wishes.len();
        let mut wish = |key: &[u8], check: &[u8]| {
            if known.insert(key.to_vec()) {
                wishes.push(KeyWish { key: key.to_vec(), check: check.to_vec() });
            }
        };
        match &step.content {
            StepContent::Run(_) => {
                runs::each_key_of_piece(run_in(round.pieces[step.request]), &mut |_, key| wish(key, &[]))
            }
            StepContent::Work(work) => {
                for watched in Transaction::read(&work.packed).iter().flat_map(Transaction::watched) {
                    let is_absent = matches!(watched.state, WatchedState::AbsentAt { .. });
                    let state = watched.state.to_bytes();
                    wish(watched.key, if is_absent { &state } else { &[] });
                }
                work.each_key(rules, &mut |key| wish(key, &[]));
            }
        }
        let fits = wishes.len() <= most;
        wishes.truncate(if fits { most } else { before });
        fits
    });
    let fitting = fitting.count();
    steps.truncate(fitting);
    wishes
}
