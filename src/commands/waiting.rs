//! `WAIT` and `WAITAOF`: how many copies have a client's writes, in memory or on disk.
//!
//! A session begins them when its earlier writes are answered. Under the replicated log each core sends a barrier to
//! those of its shards that the connection has written to. The number of copies rises step by step: at the timeout the
//! last step that has ended is the answer. If a write is lost, the answer is an error, whatever the barriers say.
//!
//! An answer may be lower than the truth, and never higher. Not here: what a barrier is ([`gridkv_cluster::log`]).

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_lite::future;
use gridkv_cluster::log::LogShards;
use gridkv_cluster::map::{MAX_COPIES, Replica};
use gridkv_engine::hash::ShardId;
use gridkv_engine::reply::Reply;

use crate::clients::Caller;
use crate::clients::writes::ConnectionWrites;
use crate::cluster::Level;
use crate::cluster::part::CopyCounts;
use crate::cluster::requests::{ShardOrder, level_of};
use crate::commands::{Answered, LONGEST_WAIT, Refused, integer};
use crate::config::{Fsync, SCRATCH_BACKEND};
use crate::coordinate::{all_shards, pass_read_barriers};
use crate::cores::gather::each_core;
use crate::cores::{CoreRc, spawn_counted};
use crate::data::keep::CoreLog;
use crate::executor;

/// Pause after barriers have failed, or could not be sent.
const RETRY: Duration = Duration::from_millis(100);
/// The time between two looks at the connection of a client that waits.
const BETWEEN_LOOKS: Duration = Duration::from_secs(1);
const NO_DISK: &str = "ERR WAITAOF cannot be used when numlocal is set but appendonly is disabled.";
const ON_REPLICA: &str = "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas \
                          are just local and are not propagated.";
const NO_SYNC: &str = "ERR WAITAOF cannot sync the disks of other nodes in a leaderless cluster: start all nodes with \
                       --fsync always, or switch to the replicated log";

const UNDONE: &str = "ERR a failover has undone a write of this connection, or may have: read your keys, and write \
                      them again if they are old";

/// Whether the copies must be on disk, and whose writes they must have: a connection's, or all of this node.
type AwaitedWrites<'a> = (bool, Option<&'a Arc<ConnectionWrites>>);

/// `WAIT numreplicas timeout`. An acknowledged write is on as many copies as its level demands.
pub(super) async fn wait(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (wanted, until) = (with_primary(integer(args[1])?), deadline(args[2])?);
    follow_layout(core, caller);
    let acknowledged = fewest_acknowledged(core, caller);
    let mut held = acknowledged.unwrap_or_else(|| written_to(core, level_of(caller.level)));
    // The copies that have acknowledged a write may be those that are gone.
    let (_, missing) = copies_in_reach(core, caller.writes.as_ref());
    held = held.saturating_sub(missing).max(1);
    if held < wanted && core.replicated_log().is_some() {
        held = reach(core, (false, caller.writes.as_ref()), held, wanted, time_over(core, caller, until)).await;
    } else if held < wanted {
        time_over(core, caller, until).await;
    }
    check_writes(core, caller, held).await?;
    out.integer(held as i64 - 1);
    Ok(())
}

/// `WAITAOF numlocal numreplicas timeout`. The local copy is that of a key's primary.
pub(super) async fn wait_for_disks(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let local = match integer(args[1])? {
        local @ (0 | 1) => local as usize,
        _ => return Err("ERR value is out of range, value must between 0 and 1".into()),
    };
    let replicas = integer(args[2]).ok().filter(|replicas| *replicas >= 0);
    let replicas = replicas.ok_or("ERR value is out of range, must be positive")?;
    let (wanted, until) = (if replicas == 0 { local } else { with_primary(replicas) }, deadline(args[3])?);
    follow_layout(core, caller);
    let (follows, fsync) = {
        let state = core.state.borrow();
        let config = &state.settings.config;
        let data = config.data.as_ref().filter(|_| config.backend != SCRATCH_BACKEND);
        (state.following.is_on(), data.map(|data| data.fsync))
    };
    if follows {
        return Err(ON_REPLICA.into());
    }
    let (is_shared, is_logged) = (core.topology.flushes.is_shared(), core.replicated_log().is_some());
    let can_sync = fsync.is_some() && (!is_shared || is_logged);
    // Under the log this node's setting says nothing about the others.
    let mut synced = usize::from(fsync == Some(Fsync::Always) && !(is_shared && is_logged));
    if synced < wanted && can_sync {
        synced = reach(core, (true, caller.writes.as_ref()), synced, wanted, time_over(core, caller, until)).await;
    } else if synced < local {
        return Err(if fsync.is_some() { NO_SYNC } else { NO_DISK }.into());
    } else if synced < wanted {
        time_over(core, caller, until).await;
    }
    check_writes(core, caller, synced).await?;
    out.array(2);
    out.integer(synced.min(1) as i64);
    out.integer(synced.saturating_sub(1) as i64);
    Ok(())
}

/// `CLIENT CONSISTENCY level` behind sequenced requests.
pub(super) async fn leave_sequence(core: &CoreRc, caller: &Caller, out: &mut dyn Reply) -> Answered {
    pass_read_barriers(core, all_shards(core)).await;
    caller.writes.iter().for_each(|writes| writes.on_all_barriers());
    out.ok();
    Ok(())
}

/// The replicas that `ROLE` and `INFO` show: as many other nodes as `WAIT` can count for any key.
pub(super) fn replicas(core: &CoreRc) -> Vec<SocketAddr> {
    let has_log = core.replicated_log().is_some();
    let copies = if has_log { copies_in_reach(core, None).0 } else { written_to(core, Level::Quorum) };
    let part = core.cluster_part.borrow();
    part.iter().flat_map(|part| part.others_in_reach()).take(copies.saturating_sub(1)).collect()
}

fn follow_layout(core: &CoreRc, caller: &Caller) {
    let (of_node, of_core) = (core.topology.owners.layout_version(), core.state.borrow().store.together().version());
    caller.writes.iter().for_each(|writes| writes.follow_layout(of_node, of_core));
}

fn copy_counts(core: &CoreRc) -> CopyCounts {
    core.cluster_part.borrow().as_ref().map(|part| part.copies).unwrap_or_default()
}

fn written_to(core: &CoreRc, level: Level) -> usize {
    core.cluster_part.borrow().as_ref().map_or(1, |part| part.written_to(level))
}

/// The fewest copies that a write of the caller's connection is known to have; `None` if there is no such write.
fn fewest_acknowledged(core: &CoreRc, caller: &Caller) -> Option<usize> {
    caller.writes.as_ref()?.levels().map(|level| written_to(core, level)).min()
}

/// Fails if a write of the caller is lost. Otherwise notes that so many `copies` have them all.
async fn check_writes(core: &CoreRc, caller: &Caller, copies: usize) -> Answered {
    let (Some(writes), Some(fewest)) = (&caller.writes, fewest_acknowledged(core, caller)) else { return Ok(()) };
    let Some(map) = core.replicated_log().map(|log| log.view().map.clone()) else { return Ok(()) };
    let (writer, since, counts) = (writes.writer(), writes.since_epoch(), copy_counts(core));
    let mut placements = (0..).map(ShardId).zip(&map.placements);
    if counts.loss_epoch > since
        && placements.any(|(shard, placement)| placement.loss_epoch > since && writes.has_shard(shard))
    {
        writes.fail();
    }
    let majority = counts.most / 2 + 1;
    if fewest < majority {
        let take_undone = move |core: &CoreRc| {
            core.cluster_part.borrow_mut().as_mut().is_some_and(|part| part.take_undone(writer, since))
        };
        if each_core(core, take_undone).await.contains(&true) {
            writes.fail();
        }
    }
    if writes.has_failed() {
        return Err(UNDONE.into());
    }
    if copies >= majority && copies > fewest {
        writes.confirm(copies);
    }
    Ok(())
}

/// The copies that so many replicas and their primary are.
fn with_primary(replicas: i64) -> usize {
    usize::try_from(replicas).unwrap_or(0).saturating_add(1)
}

/// `None` if there is no limit.
fn deadline(timeout: &[u8]) -> Result<Option<Instant>, Refused> {
    let timeout = integer(timeout).map_err(|_| "ERR timeout is not an integer or out of range")?;
    let timeout = u64::try_from(timeout).map_err(|_| "ERR timeout is negative")?;
    Ok(Instant::now().checked_add(Duration::from_millis(timeout)).filter(|_| timeout > 0))
}

/// Returns at the deadline, or soon after either side has begun to close the connection. Nobody tells when an
/// application gives up, so its wait ends after [`LONGEST_WAIT`].
async fn time_over(core: &CoreRc, caller: &Caller, until: Option<Instant>) {
    let left = || until.map_or(Duration::MAX, |until| until.saturating_duration_since(Instant::now()));
    let Some((conn, _)) = caller.reply_place else { return executor::sleep(left().min(LONGEST_WAIT)).await };
    loop {
        executor::sleep(left().min(BETWEEN_LOOKS)).await;
        if left().is_zero() || !core.connections.borrow().as_ref().is_some_and(|all| all.stays_open(conn)) {
            return;
        }
    }
}

/// Of the shards that were written to under the log: the fewest complete copies in reach, and the most other ones.
fn copies_in_reach(core: &CoreRc, writes: Option<&Arc<ConnectionWrites>>) -> (usize, usize) {
    let Some(log) = core.replicated_log() else { return (1, 0) };
    if let Some(copies) = copy_counts(core).of_each_shard() {
        return (copies, 0);
    }
    let (view, writes) = (log.view(), writes.filter(|writes| writes.levels().next().is_some()));
    let is_there = |replica: &&Replica| CopyCounts::is_there(view, replica);
    let placements = (0..).map(ShardId).zip(&view.map.placements);
    let written = placements.filter(|(shard, _)| writes.is_none_or(|writes| writes.has_shard(*shard)));
    written.fold((MAX_COPIES, 0), |(fewest, missing), (_, placement)| {
        let there = placement.replicas.iter().filter(is_there).count();
        (fewest.min(there), missing.max(placement.replicas.len() - there))
    })
}

/// Raises the number of copies that hold the writes so far. Returns it when it is `wanted` or more, or at the `end`.
pub(super) async fn reach(
    core: &CoreRc,
    awaited: AwaitedWrites<'_>,
    mut known: usize,
    wanted: usize,
    end: impl Future<Output = ()>,
) -> usize {
    let (before, epoch) = (known, core.replicated_log().map_or(0, |log| log.view().map.epoch));
    let rise = async {
        while known < wanted && !core.stopping() {
            let (most, _) = copies_in_reach(core, awaited.1);
            // Every barrier waits for a majority.
            let next = (known + 1).max(most / 2 + 1);
            if next <= most && pass_barriers(core, awaited, next as u8).await {
                known = next;
            } else {
                executor::sleep(RETRY).await;
            }
        }
    };
    future::or(rise, end).await;
    awaited.1.filter(|_| known > before).inspect(|writes| writes.on_barriers((known as u8, awaited.0, epoch)));
    known
}

/// Whether so many copies have confirmed the writes of all cores.
async fn pass_barriers(core: &CoreRc, (syncs, writes): AwaitedWrites<'_>, copies: u8) -> bool {
    let writes = writes.cloned();
    let begin = move |core: &CoreRc| {
        let writes = writes.clone();
        spawn_counted(core, async move |core| pass_own_barriers(core, (syncs, writes.as_ref()), copies).await)
    };
    let mut passed = 0;
    for end in each_core(core, begin).await {
        passed += usize::from(end.await == Ok(true));
    }
    passed == core.topology.cores()
}

async fn pass_own_barriers(core: &CoreRc, (syncs, writes): AwaitedWrites<'_>, copies: u8) -> bool {
    if core.state.borrow().solo {
        if syncs {
            core.state.borrow_mut().kept.iter_mut().for_each(CoreLog::sync_first);
        }
        return copies == 1 && core.logged().await;
    }
    let owned = core.state.borrow().store.owned().map(ShardId);
    let shards = owned.filter(|shard| writes.is_none_or(|writes| writes.has_shard(*shard)));
    let is_open = |log: &LogShards, shard| writes.is_some_and(|writes| log.has_open_write(shard, writes.writer()));
    // The core of a shard does not know who has written there through a sequencer.
    let is_sequenced = |log: &LogShards, shard| {
        let map = &log.view().map;
        writes.map_or(map.sequence.generation > 0, |writes| writes.lacks_barrier(shard, (copies, syncs, map.epoch)))
    };
    let needs = |log: &LogShards, it| log.needs_barrier(it, syncs, copies) || is_open(log, it) || is_sequenced(log, it);
    let written: Vec<ShardId> = match core.replicated_log() {
        Some(log) => shards.filter(|&shard| needs(&log, shard)).collect(),
        None => return false,
    };
    let send = |shard| core.order_shard(shard, ShardOrder::Barrier { syncs }, Level::Exactly(copies));
    let (barriers, mut have_passed) = (written.iter().copied().map(send).collect::<Vec<_>>(), true);
    for barrier in barriers {
        have_passed &= barrier.await.is_ok();
    }
    have_passed && core.replicated_log().is_some_and(|log| !written.iter().any(|&shard| is_open(&log, shard)))
}
