//! Reads under leases that need the values of their keys in one place: `EVAL_RO` and its like, and commands such as
//! `SINTER` over several shards. This node's copies lend the keys, without a lock.
//!
//! ```text
//!   each core lends its clean keys ─▶ each finds them unchanged ─▶ run here ─▶ it has missed keys: again, with those
//! ```
//!
//! So all keys had their present values when the last one was lent. Work that needs anything else has changed nothing,
//! and takes the way of any other.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use gridkv_cluster::log::LeasedRead;
use gridkv_engine::Millis;
use gridkv_engine::command::{AtomicRole, Flags, Route, script_keys};
use gridkv_engine::hash::KeyHash;
use gridkv_net::budget::{FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::request::packed::Transaction;

use super::round::RoundResults;
use super::work::{KeySet, PlacedWork};
use crate::clock::random_seed;
use crate::cluster::Level;
use crate::cluster::requests::level_of;
use crate::cores::CoreRc;
use crate::cores::gather::begin_on_core;
use crate::data::atomic::remote_reads::RemoteRead;
use crate::data::atomic::{RemoteKeys, WorkHalt, WorkResult, in_database};

/// Most keys of a round, and most bytes that one core copies for it.
const MOST_KEYS: usize = 1024;
const MOST_COPIED: usize = 1 << 20;
/// Most runs of a round. Each finds the keys whose names follow from those of the last.
const MOST_RUNS: usize = 4;
/// After so long, none begins.
const LONGEST_SEARCH: Duration = Duration::from_millis(50);

/// The first works of a round, which only read.
pub(super) struct LeasedWork<'a> {
    core: &'a CoreRc,
    works: &'a [PlacedWork],
    /// The inner keys that they are known to use.
    keys: BTreeSet<Vec<u8>>,
}

/// The keys that one core lends.
struct LendingCore {
    keys: Vec<(KeyHash, Vec<u8>)>,
    read: LeasedRead,
    lent_at: Millis,
}

impl LendingCore {
    /// Whether they have their present values, and the same ones as in the first call.
    fn judge(&mut self, core: &CoreRc) -> bool {
        let (keys, mut part) = (self.keys.iter().map(|(hash, key)| (*hash, &key[..])), core.cluster_part.borrow_mut());
        let shows =
            part.as_mut().is_some_and(|part| part.judge_loan(&mut core.state.borrow_mut(), &mut self.read, keys));
        drop(part);
        core.kick();
        shows
    }

    fn lend(&mut self, core: &CoreRc) -> Option<RemoteRead> {
        self.judge(core).then_some(())?;
        let (state, mut remote_read, mut copied) = (&mut *core.state.borrow_mut(), RemoteRead::default(), 0);
        for (hash, key) in &self.keys {
            state.store.note_uses(*hash, key, 1, state.now);
            let entry = state.store.lend(key.clone(), true, state.now).ok()?;
            copied += entry.copied_bytes();
            remote_read.entries.push((copied <= MOST_COPIED).then_some(entry)?);
        }
        self.lent_at = state.now;
        Some(remote_read)
    }
}

/// Whether work only reads; and whether it needs remote reads, because no shard can answer its part alone.
fn demands(core: &CoreRc, placed: &PlacedWork) -> (bool, bool) {
    let is_spread = placed.keys.shard(core.topology.owners.keyspace()).is_none();
    let mut only_reads = Transaction::read(&placed.work.packed).is_ok_and(|steps| steps.watched().next().is_none());
    let mut needs_remote_reads = !placed.work.sources.is_empty();
    Transaction::each_command(&placed.work.packed, |spec, _| {
        only_reads &= matches!(spec.atomic_role(), AtomicRole::Keyed | AtomicRole::Script)
            && spec.flags.contains(Flags::READONLY)
            && !spec.flags.contains(Flags::BLOCKING);
        needs_remote_reads |= is_spread && spec.route == Route::Shard || spec.has_patterns();
    });
    (only_reads, needs_remote_reads)
}

/// Whether this is a transaction of reads that the shards of this node may answer under leases.
pub(super) fn is_leased_read(core: &CoreRc, placed: &PlacedWork) -> bool {
    core.replicated_log().is_some_and(|log| log.uses_leases()) && demands(core, placed) == (true, false)
}

impl<'a> LeasedWork<'a> {
    /// `None` if the first work, which is known to use these keys, is no such read, or may use no lease.
    pub(super) fn of(core: &'a CoreRc, keys: &KeySet, round: &'a [PlacedWork]) -> Option<LeasedWork<'a>> {
        let first = &round[0];
        let may_lease = core.replicated_log().is_some_and(|log| log.uses_leases() && !log.view().quarantined)
            && core.topology.owners.spans()
            && first.level != OF_PRIMARY
            && !matches!(level_of(first.level), Level::One | Level::All);
        (may_lease && !keys.is_empty() && demands(core, first) == (true, true)).then_some(())?;
        let rules = Some(core.state.borrow().store.together().clone()).filter(|it| it.version() == first.layout)?;
        let (mut keys, mut works) = (BTreeSet::new(), 0);
        for placed in round.iter().take_while(|placed| placed.layout == first.layout && demands(core, placed).0) {
            if keys.len() + placed.keys.hashes().count() > MOST_KEYS {
                break;
            }
            Transaction::each_command(&placed.work.packed, |spec, args| match in_database(spec, args) {
                Some((args, database)) if spec.atomic_role() == AtomicRole::Script => {
                    let declared = script_keys(args).map_or(&[][..], |declared| &args[declared]);
                    keys.extend(declared.iter().map(|key| rules.inner(database, key).into_owned()));
                }
                _ => keys.extend(spec.keys(args).map(|at| args[at].to_vec())),
            });
            works += 1;
        }
        (works > 0).then(|| LeasedWork { core, works: &round[..works], keys })
    }

    /// The keys as they were at one moment during this call, and its time. None has expired by then.
    async fn borrow(&self) -> Option<(Vec<RemoteRead>, Millis)> {
        let (owners, first, mut by_core) = (&self.core.topology.owners, &self.works[0], BTreeMap::<_, Vec<_>>::new());
        for key in &self.keys {
            let hash = owners.keyspace().locate(key);
            by_core.entry(owners.owner_of(hash).index()).or_default().push((hash, key.clone()));
        }
        let ask = |(at, keys): (usize, Vec<_>)| {
            let mut lender =
                LendingCore { keys, read: LeasedRead::new(level_of(first.level), first.layout), lent_at: 0 };
            begin_on_core(self.core, at, move |core| Some((lender.lend(core)?, core.logged(), (at, lender))))
        };
        let (mut remote_reads, mut syncs, mut lenders) = (Vec::new(), Vec::new(), Vec::new());
        for answer in Vec::from_iter(by_core.into_iter().map(ask)) {
            let (remote_read, logged, lender) = answer.await.ok()??;
            remote_reads.push(remote_read);
            syncs.push(logged);
            lenders.push(lender);
        }
        let now =
            lenders.iter().map(|(_, lender)| lender.lent_at).max().unwrap_or_else(|| self.core.topology.clock.now_ms());
        if lenders.len() > 1 {
            let check =
                |(at, mut lender): (_, LendingCore)| begin_on_core(self.core, at, move |core| lender.judge(core));
            for answer in Vec::from_iter(lenders.into_iter().map(check)) {
                answer.await.ok()?.then_some(())?;
            }
        }
        for logged in syncs {
            logged.await.then_some(())?;
        }
        Some((remote_reads, now))
    }

    /// Runs the works on their keys. The results count unless `lent` is doomed.
    async fn run_on(&self, lent: &mut RemoteKeys) -> Option<Vec<Result<WorkResult, WorkHalt>>> {
        let (core, (remote_reads, now), mut memory) = (self.core, self.borrow().await?, Reservation::default());
        // The scratch store has a second copy.
        let bytes = 2 * remote_reads.iter().map(RemoteRead::copied_bytes).sum::<usize>();
        let budget = core.state.borrow().mesh.budget().clone();
        (bytes <= FREE_BYTES || budget.grant(&mut memory, MemoryNeed::of(bytes), Urgency::Next)).then_some(())?;
        lent.add(remote_reads, &[]);
        (lent.now_us, lent.is_leased) = (now * 1000, true);
        let mut store = lent.in_store(&mut core.state.borrow_mut(), now);
        while !store.prepare(&self.works[0].work) {
            futures_lite::future::yield_now().await;
        }
        let state = &mut *core.state.borrow_mut();
        // A script names its keys by this layout.
        (state.store.together().version() == self.works[0].layout).then_some(())?;
        let works = self.works.iter().map(|placed| (&placed.work, placed.answers().clone()));
        let (results, changed) = lent.run((state, store), works, &mut |_, _| None);
        (changed.is_empty() && lent.unlisted.is_empty()).then_some(results)
    }

    /// Runs the first works. `None` if they have to go another way.
    pub(super) async fn run(&mut self) -> Option<RoundResults> {
        let (began, seed) = (Instant::now(), random_seed());
        for _ in 0..MOST_RUNS {
            let mut lent = RemoteKeys::new(seed, false, true);
            let mut results = self.run_on(&mut lent).await?;
            if !lent.is_doomed() {
                results.pop_if(|last| match last {
                    // Only a primary orders messages.
                    Ok(result) => !result.deferred.is_empty(),
                    Err(halt) => !matches!(halt, WorkHalt::Error(_)),
                });
                let took = began.elapsed().checked_div(results.len() as u32)?;
                self.core.state.borrow_mut().metrics.leased_reads += self.keys_of(results.len());
                return Some(results.into_iter().map(|result| (result, took)).collect());
            }
            self.keys.append(&mut lent.missing);
            (self.keys.len() <= MOST_KEYS && began.elapsed() < LONGEST_SEARCH).then_some(())?;
        }
        None
    }

    /// Counts the works that have gone another way.
    pub(super) fn on_unleased(&self, results: &RoundResults) {
        let works = results.iter().take_while(|(result, _)| result.is_ok()).count();
        self.core.state.borrow_mut().metrics.unleased_reads += self.keys_of(works);
    }

    /// How many keys the first works name. Each counts as one at least.
    fn keys_of(&self, works: usize) -> u64 {
        self.works.iter().take(works).map(|placed| placed.keys.hashes().count().max(1) as u64).sum()
    }
}
