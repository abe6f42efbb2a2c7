//! Work that only reads keys of this core, in a cluster: it runs once, on the core's own copies, as on a node that is
//! alone. Unless it accepts old values, it first awaits one echo.
//!
//! Not here: when copies may answer ([`LogShards::judge_copies`](gridkv_cluster::log::LogShards::judge_copies)), and
//! all other reads of several shards (`spanning`).

use std::time::Instant;

use gridkv_cluster::log::CopyVerdict;
use gridkv_engine::hash::KeyHash;
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::request::packed::{Transaction, TransactionStep};

use super::round::{RoundResults, run_round};
use super::work::PlacedWork;
use crate::cluster::requests::level_of;
use crate::cores::CoreRc;

/// Most keys that are judged in one go.
const MOST_KEYS: usize = 1024;

/// Adds the keys of work that only has short reads. `None` for any other.
fn add_keys<'a>(core: &CoreRc, placed: &'a PlacedWork, keys: &mut Vec<(KeyHash, &'a [u8])>) -> Option<()> {
    let (mut steps, mut args) = (Transaction::read(&placed.work.packed).ok()?, Vec::new());
    (steps.watched().next().is_none() && placed.keys.home(core) == Some(core.id)).then_some(())?;
    while let Some(step) = steps.next_step(&mut args).ok()? {
        if let TransactionStep::Command(spec) = step {
            (spec.is_plain_read() && !spec.scans() && !spec.may_be_sliced(&args)).then_some(())?;
            (keys.len() + args.len() <= MOST_KEYS).then_some(())?;
            keys.extend(spec.keys(&args).map(|at| (core.topology.owners.keyspace().locate(args[at]), args[at])));
        }
    }
    Some(())
}

/// Runs the first works of a round. `None` if nothing has run, because the first one has to go another way.
pub(super) async fn read(core: &CoreRc, round: &[PlacedWork]) -> Option<RoundResults> {
    let (first, began, mut keys, mut works) = (&round[0], Instant::now(), Vec::new(), 0);
    for placed in round.iter().take_while(|placed| placed.work.sources.is_empty() && placed.level != OF_PRIMARY) {
        let known = keys.len();
        if add_keys(core, placed, &mut keys).is_none() {
            keys.truncate(known);
            break;
        }
        works += 1;
    }
    (!keys.is_empty()).then_some(())?;
    let mut read = None;
    loop {
        let news = {
            let (mut part, state) = (core.cluster_part.borrow_mut(), &mut *core.state.borrow_mut());
            let (part, terms) = (part.as_mut()?, (level_of(first.level), first.layout));
            match part.judge_copies(state, &mut read, terms, keys.iter().copied()) {
                CopyVerdict::Ready => break,
                CopyVerdict::AwaitsEcho => part.await_copy_news(),
                CopyVerdict::Unfit => return None,
            }
        };
        core.kick();
        news.await.ok()?;
    }
    let waited = began.elapsed();
    let results = run_round(&mut core.state.borrow_mut(), &round[..works], true);
    let share = waited / results.len() as u32;
    results[0].0.is_ok().then(|| results.into_iter().map(|(result, took)| (result, took + share)).collect())
}
