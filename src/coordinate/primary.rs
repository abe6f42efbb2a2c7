//! Coordination in a cluster. Work runs on the primary of its first key, within that shard. If it needs
//! further shards and the cluster [spans](gridkv_net::request::KeyPlacement::spans), it is passed on to `spanning`.
//!
//! A sequencer reaches all shards, so it passes on only what needs whole shards, or meets locks again and again.
//!
//! Work that names no key is tried here first: it ends, or tells the first key that it uses.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Instant;

use gridkv_cluster::generation::{PieceRefusal, PieceReplies};
use gridkv_engine::command::Route;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_net::request::MOST_DIRECT_BYTES;
use gridkv_net::request::packed::{Transaction, discarded, fields, joined};

use super::barriers::{await_copies, copies_may_lag};
use super::leased::{LeasedWork, is_leased_read};
use super::reply_room::WorkReplyRoom;
use super::round::{RoundResults, WorkRound, failed, on_one_core};
use super::work::{KeySet, PlacedWork, has_lone_sequencer_core, has_sequencer, may_meet_old_primary};
use super::{Coordination, WorkRetry, copies, spanning};
use crate::cluster::requests::{LONG_COMMAND, MAX_MESSAGE, ShardOrder, ShareKind, error_in, level_of};
use crate::cores::CoreRc;
use crate::cores::gather::on_core;
use crate::data::atomic::{ReplyAllowance, WorkError, WorkHalt, WorkResult, read_result};
use crate::data::share::ShareRequest;

const LEADERLESS: &str = "ERR a leaderless cluster runs no script that uses keys: switch it to the replicated log with \
    `gridkv-node admin replication log`";

pub(super) struct OnPrimary<'a>(pub(super) &'a CoreRc);

/// For a command like `MSET` that was planned as one step, and would have to run in parts now.
const NOW_SHARED: &str = "TRYAGAIN the cluster has changed while this command waited; nothing was done";

/// Work whose reply has outgrown its room so often may have any length. Its core has no other long reply under way.
const MOST_CRAMPINGS: u32 = 3;

impl Coordination for OnPrimary<'_> {
    async fn run(&self, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry> {
        let mut leased = LeasedWork::of(self.0, keys, round);
        if let Some(leased) = &mut leased
            && let Some(results) = Box::pin(leased.run()).await
        {
            return Ok(results);
        }
        self.ask_shards(keys, round).await.inspect(|results| leased.iter().for_each(|it| it.on_unleased(results)))
    }
}

impl OnPrimary<'_> {
    async fn ask_shards(&self, keys: &KeySet, round: &WorkRound) -> Result<RoundResults, WorkRetry> {
        let (core, placed, began) = (self.0, &round[0], Instant::now());
        let (keyspace, spans) = (core.topology.owners.keyspace(), core.topology.owners.spans());
        // Work within one shard runs on all cores of a sequencer at once, and its lead runs any other.
        let stays_in_shard = || {
            let stays = |it: &PlacedWork| !it.work.sources.iter().any(|source| source.strays.load(Relaxed));
            keys.shard(keyspace).is_some_and(|shard| round.iter().all(|it| it.keys.shard(keyspace) == Some(shard)))
                && round.iter().all(stays)
        };
        let has_sequencer = has_sequencer(core, placed.level);
        let may_lag = placed.work.client.id == 0 && has_sequencer && copies_may_lag(core);
        let needs_barriers = may_lag && core.topology.copy_readers.exist();
        let has_scripts = || round.iter().any(|it| !it.work.sources.is_empty());
        // A read that goes the other way can be repeated. Nobody knows which shards a script has used.
        let only_reads = || round.iter().all(|it| it.is_read || is_leased_read(core, it));
        let is_long = placed.work.packed.len() > MOST_DIRECT_BYTES;
        // The keys that a script declares do not tell its work.
        let is_oversized = is_long || placed.is_oversized() && !has_scripts() && keys.shard(keyspace).is_none();
        let is_sequenced = spans
            && !is_oversized
            && !(keys.needs_locks || only_reads() || needs_barriers && has_scripts())
            && has_sequencer
            && (has_lone_sequencer_core(core) && !needs_barriers || !stays_in_shard());
        if let Some(first) = keys.first.filter(|_| is_sequenced) {
            if let Some(results) = copies::read(core, round).await {
                return Ok(results);
            }
            let results = at_primary_of(core, (keyspace.shard(first), ShareKind::Sequenced), keys, round).await?;
            if core.replicated_log().is_some_and(|log| log.are_primaries_spread()) {
                // Keys that are learned to belong together need no sequencer.
                let spread = round.iter().take(results.len()).filter(|it| it.keys.shard(keyspace).is_none());
                spread.for_each(|placed| spanning::note_use(core, placed, &mut std::iter::empty()));
            }
            if may_lag {
                await_copies(core, (!has_scripts()).then(|| round.iter().flat_map(|it| it.keys.hashes()).collect()))
                    .await;
            }
            return Ok(results);
        }
        // A read needs no record, and no room on the disks.
        match keys.shard(keyspace).filter(|_| !placed.is_read && !is_long) {
            Some(shard) if spans => return at_primary_of(core, (shard, ShareKind::Write), keys, round).await,
            None if spans && !keys.is_empty() => {
                if let Some(results) = copies::read(core, round).await {
                    return Ok(results);
                }
                let results = spanning::run(core, round, false).await;
                return match results[0] {
                    (Err(WorkHalt::Error(WorkError::NoLog)), _) => Err(WorkRetry::Moved),
                    _ => Ok(results),
                };
            }
            _ => {}
        }
        let Some(hash) = keys.first else {
            let (results, mut keys) = (on_one_core(core, core.id, round, 1).await, keys.clone());
            match &results[0].0 {
                Err(WorkHalt::Beyond(key)) => keys.add(keyspace.locate(key)),
                Err(WorkHalt::AllShards(_)) if spans => keys.is_open = true,
                _ => return Ok(results),
            }
            return Err(WorkRetry::MissingKeys(keys));
        };
        let splits = |all: Transaction<'_>| all.any(|spec, args| matches!(spec.route_of(args), Route::Split(_)));
        if !placed.work.is_transaction
            && keys.shard(keyspace).is_none()
            && Transaction::read(&placed.work.packed).is_ok_and(splits)
        {
            return Ok(failed(1, &WorkError::Unavailable(NOW_SHARED.into())));
        } else if core.state.borrow().settings.is_leaderless {
            return Ok(failed(1, &WorkError::Refused(LEADERLESS.into())));
        }
        let result = match at_primary(core, hash, placed, placed.work.to_bytes(false, ReplyAllowance::ANY)).await {
            Err(WorkHalt::NoSource) => {
                at_primary(core, hash, placed, placed.work.to_bytes(true, ReplyAllowance::ANY)).await
            }
            result => result,
        };
        match result {
            Err(WorkHalt::Error(WorkError::NoLog)) => Err(WorkRetry::Moved),
            result => Ok(vec![(result, began.elapsed())]),
        }
    }
}

/// Runs the first works of a round as one request, so that they share its commit.
async fn at_primary_of(
    core: &CoreRc,
    (shard, kind): (ShardId, ShareKind),
    keys: &KeySet,
    round: &WorkRound,
) -> Result<RoundResults, WorkRetry> {
    let (began, host) = (Instant::now(), spanning::ShardHost::new(core, level_of(round[0].level), round[0].layout));
    let wider_keys = || if kind == ShareKind::Sequenced { keys.with_locks() } else { keys.opened() };
    let wider = || {
        if kind == ShareKind::Sequenced {
            round[0].note_need_of_locks();
        }
        WorkRetry::MissingKeys(wider_keys())
    };
    let (first, mut has_sources, mut crampings) = (&round[0], false, 0);
    let usual =
        if first.work.is_limited && !may_meet_old_primary(core) { ReplyAllowance::SHORT } else { ReplyAllowance::ANY };
    let mut room = WorkReplyRoom::unreserved(usual);
    if let Some(bytes) = first.expected_reply().filter(|_| usual != ReplyAllowance::ANY) {
        room = Box::pin(WorkReplyRoom::take(core, (bytes, false), first.since)).await.unwrap_or(room);
    }
    let mut results = loop {
        let later = round[1..].iter().map(|placed| placed.work.to_bytes(false, usual));
        let works = std::iter::once(first.work.to_bytes(has_sources, room.allowance)).chain(later);
        let request = ShareRequest::Works(&joined(works)).to_bytes();
        if request.len() >= MAX_MESSAGE {
            return Ok(failed(1, &WorkError::Refused(LONG_COMMAND.into())));
        }
        let results = match host.request(kind, vec![(shard, request)]).await.swap_remove(0) {
            Ok(reply) if kind == ShareKind::Sequenced => match PieceReplies::read(&reply.bytes) {
                Some(PieceReplies { refused: Some((_, PieceRefusal::Contended)), .. }) => return Err(WorkRetry::Moved),
                Some(PieceReplies { refused: Some(_), .. }) => return Err(wider()),
                replies => read_results(replies.and_then(|mut it| it.next()).unwrap_or_default(), round.len()),
            },
            Ok(reply) => read_results(&reply.bytes, round.len()),
            // Any of them may have run.
            Err(error @ WorkError::Unknown(_)) => return Ok(failed(round.len(), &error)),
            Err(error) => vec![Err(error.into())],
        };
        match results[0] {
            Err(WorkHalt::NoSource) if !has_sources => has_sources = true,
            Err(WorkHalt::Cramped(bytes)) if crampings < MOST_CRAMPINGS => {
                drop(room);
                crampings += 1;
                let is_open_ended = crampings == MOST_CRAMPINGS;
                room = match Box::pin(WorkReplyRoom::take(core, (bytes, is_open_ended), first.since)).await {
                    Ok(room) => room,
                    Err(why) if first.work.is_transaction => {
                        return Ok(failed(1, &WorkError::Refused(discarded(&why))));
                    }
                    Err(why) => return Ok(failed(1, &WorkError::Refused(why))),
                };
            }
            _ => break results,
        }
    };
    for (result, placed) in results.iter_mut().zip(&**round) {
        match result {
            Ok(result) => {
                placed.note_reply(result.reply.len());
                result.counted = std::mem::take(&mut room.reserved);
            }
            Err(WorkHalt::Cramped(bytes)) => placed.note_reply(*bytes),
            Err(_) => {}
        }
    }
    // A work that has halted behind others begins the next round.
    let is_final = |halt: &WorkHalt| matches!(halt, WorkHalt::Error(error) if *error != WorkError::NoLog);
    match results.pop_if(|last| last.as_ref().is_err_and(|halt| !is_final(halt))) {
        Some(Err(WorkHalt::Beyond(_))) => {
            let strayed =
                Some(&round[results.len()]).filter(|it| it.keys.shard(core.topology.owners.keyspace()) == Some(shard));
            strayed.iter().flat_map(|it| &it.work.sources).for_each(|source| source.strays.store(true, Relaxed));
        }
        Some(Err(WorkHalt::Locked(_))) if results.is_empty() => {
            let waits = has_sequencer(core, first.level) && !first.is_impatient();
            return Err(if waits { WorkRetry::Locked(wider_keys()) } else { WorkRetry::MissingKeys(wider_keys()) });
        }
        Some(Err(WorkHalt::Locked(_))) | None => {}
        Some(_) if results.is_empty() => return Err(WorkRetry::Moved),
        Some(_) => {}
    }
    let Some(took) = began.elapsed().checked_div(results.len() as u32) else {
        return Err(wider());
    };
    Ok(results.into_iter().map(|result| (result, took)).collect())
}

/// The results in the reply to a request with so many works; at least one.
fn read_results(reply: &[u8], works: usize) -> Vec<Result<WorkResult, WorkHalt>> {
    let read = |field: &[u8]| match field {
        [1, text @ ..] => Err(WorkError::decode(String::from_utf8_lossy(text)).into()),
        _ => read_result(field.get(1..).unwrap_or_default()),
    };
    match fields(reply).filter(|all| (1..=works).contains(&all.len())) {
        Some(all) => all.into_iter().map(read).collect(),
        None => (0..works).map(|_| Err(WorkError::decode(error_in(reply)).into())).collect(),
    }
}

async fn at_primary(core: &CoreRc, hash: KeyHash, placed: &PlacedWork, work: Vec<u8>) -> Result<WorkResult, WorkHalt> {
    if work.len() >= MAX_MESSAGE {
        return Err(WorkHalt::refused(LONG_COMMAND));
    }
    let (shard, owner) = (core.topology.owners.keyspace().shard(hash), core.topology.owners.owner_of(hash));
    let (level, layout) = (level_of(placed.level), placed.layout);
    let order = move |core: &CoreRc| core.order_shard(shard, ShardOrder::Work(&work, layout), level);
    let ordered = on_core(core, owner.index(), order).await.ok_or_else(WorkError::core_lost)?;
    read_result(&ordered.await.map_err(WorkError::decode)?)
}
