//! `EVAL_RO` and its like under read leases: they run on the copies of the core that has all their declared keys.
//!
//! A script that needs anything else has changed nothing. It begins again, and takes the way of any other.

use gridkv_engine::command::{AtomicRole, Flags, script_keys};
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::request::packed::{Transaction, TransactionStep};

use super::round::{RoundKeys, RoundResults, WorkRound, run_round};
use super::work::PlacedWork;
use crate::clock::unix_ms;
use crate::cluster::Level;
use crate::cluster::part::ClusterPart;
use crate::cluster::requests::level_of;
use crate::cores::CoreRc;
use crate::cores::gather::on_core;
use crate::data::atomic::in_database;

/// The inner keys that work declares, if it is one script that only reads.
fn declared_keys(core: &CoreRc, placed: &PlacedWork) -> Option<Vec<Vec<u8>>> {
    let (work, state, mut args) = (&placed.work, core.state.borrow(), Vec::new());
    let rules = Some(state.store.together()).filter(|rules| rules.version() == placed.layout)?;
    (!work.is_transaction && placed.level != OF_PRIMARY && level_of(placed.level) != Level::One).then_some(())?;
    let TransactionStep::Command(spec) = Transaction::read(&work.packed).ok()?.next_step(&mut args).ok()?? else {
        return None;
    };
    (spec.atomic_role() == AtomicRole::Script && spec.flags.contains(Flags::READONLY)).then_some(())?;
    let (args, database) = in_database(spec, &args)?;
    Some(args[script_keys(args).ok()?].iter().map(|key| rules.inner(database, key).into_owned()).collect())
}

/// Runs the first works whose keys are clean on this core.
fn run_here(core: &CoreRc, round: &[PlacedWork]) -> Option<RoundResults> {
    let (keyspace, mut judged, mut counts) = (core.topology.owners.keyspace(), Vec::new(), Vec::new());
    core.state.borrow_mut().now = unix_ms();
    for (keys, level) in round.iter().map_while(|placed| Some((declared_keys(core, placed)?, level_of(placed.level)))) {
        let located = keys.iter().map(|key| (keyspace.locate(key), &key[..]));
        if !core.cluster_part.borrow_mut().as_mut()?.shows(&mut core.state.borrow_mut(), level, located) {
            break;
        }
        counts.push(keys.len() as u64);
        judged.extend(keys);
    }
    judged.sort_unstable();
    let mut results = run_round(&mut core.state.borrow_mut(), &round[..counts.len()], RoundKeys::Leased(&judged));
    results.pop_if(|(last, _)| last.is_err());
    let mut part = core.cluster_part.borrow_mut();
    if let Some(log) = part.as_mut().and_then(ClusterPart::log_mut) {
        (results.len()..counts.len()).for_each(|nth| log.uncount_leased(counts[nth], nth == 0));
    }
    (!results.is_empty()).then_some(results)
}

/// Runs the first works of a round. `None` if the first one has to go another way.
pub(super) async fn run(core: &CoreRc, round: &WorkRound) -> Option<RoundResults> {
    core.replicated_log()?.uses_leases().then_some(())?;
    declared_keys(core, &round[0]).filter(|keys| !keys.is_empty())?;
    let (home, round) = (round[0].keys.home(core)?, round.clone());
    let run = move |core: &CoreRc| {
        let results = run_here(core, &round);
        core.kick();
        Some((results?, core.logged()))
    };
    let (results, logged) = on_core(core, home.index(), run).await??;
    logged.await.then_some(results)
}
