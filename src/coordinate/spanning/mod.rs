//! Coordination of work whose keys are in several *places*: shards of a cluster, or cores of a node that is alone. The
//! client's core is its coordinator.
//!
//! | the work | what travels | file |
//! |---|---|---|
//! | each command stays in one shard, or splits like `MSET` | commands: each shard runs its own | `commands` |
//! | the same, and all only read | the same, and then a check, without locks | `commands` |
//! | a script, `RENAME`, `LMOVE`, `…STORE`, `SORT`, `KEYS` | values come here, and changes go back | `values` |
//! | `FLUSHALL`, `FLUSHDB` | nothing | `flush` |
//! | `KEYS`, `DBSIZE` over cores | nothing | `moment` |
//! | the moment of a backup | nothing | `capture` |
//! | a change of the rules of `together` | the keys that move | `layout` |
//!
//! `host` carries steps and reads to the logs of shards, and `cores` to the cores themselves. `lines` lets this core's
//! transactions take turns at a key. `checks` says what is asked with a lock. `remote_reads` fetches keys, and
//! `guesses` names those that a script will probably use next. `ticket` gets the turn of messages.
//!
//! Not here: the protocol ([`gridkv_cluster::spanning`]), and what a shard does (`cluster/requests/spanning.rs`).

pub(super) mod capture;
mod checks;
mod commands;
mod cores;
mod flush;
mod guesses;
mod host;
pub(crate) mod layout;
mod lines;
mod moment;
mod remote_reads;
mod ticket;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use gridkv_cluster::planted::Planted;
use gridkv_cluster::quorum::Level;
use gridkv_cluster::spanning::coordinator::{self, TxnCoordinator, TxnEnd, TxnWork};
use gridkv_cluster::spanning::step::ShardShare;
use gridkv_engine::command::{AtomicRole, Route, script_keys};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_net::request::packed::{Transaction, discarded};
use gridkv_net::resp::Writer;

pub(crate) use flush::{flush, flush_cores};
pub(super) use host::ShardHost;
pub(crate) use moment::at_one_moment;

use super::round::{RoundResults, WorkRound};
use super::work::PlacedWork;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::CoreState;
use crate::data::atomic::{WorkError, WorkHalt, WorkResult, in_database};
use crate::data::share::CheckReply;
use commands::CommandShares;
use cores::CoreTransaction;
use gridkv_engine::reply::Reply;
use lines::{CoreLines, TurnInLines};
use values::RemoteKeysWork;

/// A transaction may wait and try again for so many times as long as a plain request may take.
const TIMEOUTS: u64 = 2;
/// Most overdue transactions that a core finishes at once. The others are reported again.
const MOST_FINISHED: usize = 1024;

/// A key adds as much to the [weight](TxnWork::weight) of work as so many bytes.
const KEY_WEIGHT: usize = 512;

const UNKNOWN: &str = "UNKNOWN the shard that decides this transaction did not confirm it in time; all of it may have \
    been done, or nothing: repeat it only if that is safe";
const REPLY_LOST: &str = "UNKNOWN the transaction is committed, but the reply of one of its shards was lost; do not \
    send it again: read to find out its result";
const PART_FAILED: &str = "UNKNOWN the transaction is committed, but one core could not make all its changes: ";

/// How a transaction has ended, and the error of its last step that has failed.
type TxnOutcome = (TxnEnd, Option<WorkError>);

type WorkResults = Vec<Result<WorkResult, WorkHalt>>;

/// The keys in whose lines a transaction waits, and the shards that it uses.
type LineKeys = (Vec<KeyHash>, Vec<ShardId>);

/// Who takes part in a transaction.
#[derive(Clone, Copy)]
enum TxnPlaces<'a> {
    Shards(&'a CoreRc),
    Cores(&'a CoreTransaction<'a>),
}

impl<'a> TxnPlaces<'a> {
    fn core(self) -> &'a CoreRc {
        match self {
            TxnPlaces::Shards(core) => core,
            TxnPlaces::Cores(cores) => cores.core,
        }
    }

    fn is_alone(self) -> bool {
        matches!(self, TxnPlaces::Cores(_))
    }

    /// The place of a key. A core is named by its first shard.
    fn of(self, hash: KeyHash) -> ShardId {
        let owners = &self.core().topology.owners;
        if self.is_alone() { owners.first_shard(owners.owner_of(hash)) } else { owners.keyspace().shard(hash) }
    }

    fn all(self) -> BTreeSet<ShardId> {
        let keyspace = self.core().topology.owners.keyspace();
        (0..keyspace.shards.get()).map(|shard| self.of(keyspace.first_hash(ShardId(shard)))).collect()
    }

    /// Puts the signature of some work before its shares. Cores get its author with their terms.
    fn sign(self, placed: &PlacedWork, shares: &mut BTreeMap<ShardId, ShardShare<'static>>) {
        let Some(author) = placed.work.author().filter(|_| !self.is_alone()) else { return };
        for share in shares.values_mut() {
            if let ShardShare::Run(bytes) = share {
                bytes.to_mut().splice(..0, author.signature());
            }
        }
    }

    /// As [`transact`].
    async fn transact(self, placed: &PlacedWork, keys: LineKeys, work: &mut impl TxnWork) -> TxnOutcome {
        match self {
            TxnPlaces::Shards(core) => transact(core, ShardHost::of(core, placed), keys, work).await,
            TxnPlaces::Cores(cores) => {
                let _turn = CoreLines::of(cores.core).join((keys.0, Vec::new())).await;
                match (TxnCoordinator::new(cores, 1, Planted::default()).run(work).await, cores.take_error()) {
                    (TxnEnd::Unknown, Some(why)) => {
                        (TxnEnd::Unknown, Some(WorkError::Unknown(format!("{PART_FAILED}{}", String::from(why)))))
                    }
                    (TxnEnd::Unknown, None) => (TxnEnd::Unknown, Some(WorkError::core_lost())),
                    outcome => outcome,
                }
            }
        }
    }
}

/// Makes a round of the first works of a pipeline: those that need the same place.
pub(crate) fn first_round(core: &CoreRc, mut works: impl Iterator<Item = PlacedWork>) -> WorkRound {
    let mut round = Vec::from_iter(works.next());
    for placed in works {
        if !round[0].shares_round_with(&placed, core) {
            break;
        }
        round.push(placed);
    }
    round.into()
}

/// Runs the first works of a round as one transaction, at least one. The node `is_alone`, or its cluster spans.
pub(super) async fn run(core: &CoreRc, round: &WorkRound, is_alone: bool) -> RoundResults {
    let (began, works) = (Instant::now(), Vec::from_iter(round.iter()));
    let cores = is_alone.then(|| CoreTransaction::new(core, &round[0]));
    let places = cores.as_ref().map_or(TxnPlaces::Shards(core), TxnPlaces::Cores);
    let results = match CommandShares::of(places, &works) {
        Some(shares) => shares.run().await,
        None => RemoteKeysWork::new(places, &works).run_all().await,
    };
    let took = began.elapsed() / results.len().max(1) as u32;
    results.into_iter().map(|result| (result, took)).collect()
}

/// Counts work that has run, and keeps its keys if it is a sample for learning which keys are used together.
pub(super) fn note_use(core: &CoreRc, placed: &PlacedWork, undeclared: &mut dyn Iterator<Item = &Vec<u8>>) {
    let CoreState { store, settings, .. } = &mut *core.state.borrow_mut();
    let Some(mut sample) = settings.config.together_learning.then(|| store.heat().uses.draw()).flatten() else {
        return;
    };
    Transaction::each_command(&placed.work.packed, |spec, args| match in_database(spec, args) {
        Some((args, database)) if spec.atomic_role() == AtomicRole::Script => {
            let declared = script_keys(args).map_or(&[][..], |declared| &args[declared]);
            declared.iter().for_each(|key| sample.add(&store.together().inner(database, key)));
        }
        // The keys of an `MGET` do not belong together.
        _ if spec.first_key == 0 || !placed.work.is_transaction && matches!(spec.route_of(args), Route::Split(_)) => {}
        _ => spec.keys(args).for_each(|at| sample.add(args[at])),
    });
    undeclared.for_each(|key| sample.add(key));
    sample.waited_ms = placed.since.elapsed().as_millis().try_into().unwrap_or(u32::MAX);
    store.heat().uses.add_joint(sample);
}

/// Runs a transaction in its turn at the keys that it locks, and counts it.
async fn transact(core: &CoreRc, mut host: ShardHost<'_>, keys: LineKeys, work: &mut impl TxnWork) -> TxnOutcome {
    let TurnInLines { place, began, is_stuck } = CoreLines::of(core).join(keys).await;
    let Some(_spanning) = core.topology.flushes.begin_spanning() else {
        place.leave(false);
        return (TxnEnd::Unreachable, Some(WorkError::NoLog));
    };
    let timeout = core.replicated_log().map_or(0, |log| log.limits().timeout_ms);
    // The time in a line that moves does not count, so nobody starves. Behind a stuck lock each waits only once.
    let waited = if is_stuck { began.elapsed().as_millis() as u64 } else { 0 };
    let left = (TIMEOUTS * timeout).saturating_sub(waited);
    host.has_client = true;
    let mut coordinator = TxnCoordinator::new(host, left, Planted::default());
    let end = if waited > 0 && left == 0 { TxnEnd::Late } else { coordinator.run(work).await };
    // The next transaction's locks follow these steps.
    coordinator.host.send_told().await;
    place.leave(matches!(end, TxnEnd::Late | TxnEnd::Unreachable | TxnEnd::Unknown));
    let counts = &mut core.state.borrow_mut().metrics;
    counts.spanning_transactions += 1;
    counts.spanning_retries += coordinator.effort.retries;
    counts.spanning_waits += coordinator.effort.waits;
    counts.spanning_microseconds += began.elapsed().as_micros() as u64;
    (end, coordinator.host.last_error)
}

/// The result of work whose transaction has not ended with all its replies.
fn without_commit(placed: &PlacedWork, (end, last_error): TxnOutcome) -> Result<WorkResult, WorkHalt> {
    Err(WorkHalt::Error(match end {
        TxnEnd::Refused(reply) => return after_check(placed, CheckReply::read(&reply)),
        TxnEnd::TooLarge => return Err(WorkHalt::TooLarge),
        TxnEnd::Moved => WorkError::Moved,
        TxnEnd::Committed(_) => WorkError::Unknown(REPLY_LOST.into()),
        TxnEnd::Unknown => {
            let cause = last_error.filter(|error| matches!(error, WorkError::Unknown(_)));
            cause.unwrap_or_else(|| WorkError::Unknown(UNKNOWN.into()))
        }
        TxnEnd::Incomplete(shard) => WorkError::Unknown(format!(
            "UNKNOWN the transaction is committed, but its changes in shard {} exceed 256 MiB and were left out; read \
             to find out its result, and send such work in parts",
            shard.0
        )),
        TxnEnd::NoRoom(shard) => refusal(
            placed,
            &format!(
                "MISCONF the disks of shard {} are full; nothing was done: see `gridkv-node admin status`",
                shard.0
            ),
        ),
        TxnEnd::Unreachable => last_error.unwrap_or(WorkError::Late),
        TxnEnd::Late | TxnEnd::Over => WorkError::Late,
    }))
}

fn after_check(placed: &PlacedWork, reply: CheckReply) -> Result<WorkResult, WorkHalt> {
    match reply {
        CheckReply::WatchFailed => {
            let mut result = WorkResult::default();
            Writer::new(placed.work.protocol, &mut result.reply).null_array();
            Ok(result)
        }
        CheckReply::TooLarge => Err(WorkHalt::TooLarge),
        CheckReply::Refused(text) if placed.work.is_transaction => {
            Err(WorkHalt::Error(refusal(placed, text.trim_start_matches(&discarded("")))))
        }
        CheckReply::Refused(text) => Err(WorkError::decode(text.trim_start_matches(&discarded(""))).into()),
        CheckReply::Passed { .. } | CheckReply::Outdated => Err(WorkError::Late.into()),
    }
}

/// The error for work that has not begun.
fn refusal(placed: &PlacedWork, why: &str) -> WorkError {
    WorkError::Refused(if placed.work.is_transaction { discarded(why) } else { why.into() })
}

/// Starts the tasks that finish the transactions whose coordinators this core's primaries have waited for too long.
pub(crate) fn finish_overdue(core: &CoreRc) {
    let overdue = core.cluster_part.borrow_mut().as_mut().and_then(|part| Some(part.log_mut()?.take_overdue()));
    for overdue in overdue.into_iter().flatten() {
        let Some(finishing) = lines::Finishing::begin(CoreLines::of(core), overdue, MOST_FINISHED) else { continue };
        drop(spawn_counted(core, async move |core| {
            // Whatever its client has asked for, a majority is enough to free the keys.
            let (_finishing, mut host) = (finishing, ShardHost::new(core, Level::One, 0));
            coordinator::finish(&mut host, overdue, Planted::default()).await;
            host.send_told().await;
        }));
    }
}
