//! The course of a transaction over several shards, on the core of its client. It keeps nothing that must last.
//!
//! ```text
//!   lock ─ all granted ─▶ work ─ shares ─▶ commit ─ done ─▶ release ─▶ forget
//!    │ ▲──── more keys ────┘                 │ no answer: unknown, and nothing is released
//!    └─ a senior rival, a fence, no answer ──┴─▶ release without changes ─▶ the next try
//! ```
//!
//! **No deadlock** (wait-die): a try that meets a junior rival keeps its locks and asks again. Any other lets go of
//! all, and the next try has the same seniority. So each transaction is the most senior one in the end.
//!
//! Each lock and each release is a record in its shard's log. So a try over many shards first asks only the shard in
//! which the last try has met its rival. The other shards then get no records while that rival stays.
//!
//! Shares that would make the `Commit` too long are *staged* first: each goes to its own shard in pieces, and the
//! outcome has only its length. Long steps leave in waves, so that they neither fill the links nor lie in memory twice.
//!
//! The machine is a future. It reads no clock and sends nothing but through its [`TxnHost`], so a simulator runs it.
//!
//! Not here: what a step does (`table`), and what the work is (the driver's [`TxnWork`]).

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;

pub use super::step::PATIENCE_MS;
use super::step::{BULK_PATIENCE_MS, LockScope, ShardShare, StepReply, TxnStep, TxnTry};
use super::table::OverdueTxn;
use crate::planted::{Bug, Planted};

/// The first and the longest pause of a try that waits, and the longest before the next try, in microseconds.
const FIRST_PAUSE_US: u64 = 250;
const LONGEST_WAIT_US: u64 = 2000;
const LONGEST_PAUSE_US: u64 = 16_000;
/// A try with locks in at most so many shards always asks for all at once. A further round trip would cost more than
/// their records: it would hold the contended key for longer.
const FEW_SHARDS: usize = 4;
/// Most bytes of one piece of a staged share, and of the steps that are under way together, unless one is longer.
const PIECE_BYTES: usize = 1 << 20;
const WAVE_BYTES: usize = 4 << 20;
/// Work of this [weight](TxnWork::weight) is bulk. It gets a further millisecond for so much weight.
const BULK_WEIGHT: usize = 4 << 20;
const WEIGHT_PER_MS: usize = 2 << 10;
/// The time of so many tries of bulk work does not count if they are fenced, as by a new primary of their anchor.
const FENCED_BULK_TRIES: u64 = 2;

/// Why a step has no reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StepError {
    /// It has not run, and never will.
    NotDone,
    /// It may have run, or may still.
    Unknown,
}

/// The bytes of a [`StepReply`], or why there are none.
pub type StepResult = Result<Vec<u8>, StepError>;

/// The core on which a coordinator runs.
pub trait TxnHost {
    /// A clock that is never set back.
    fn now(&self) -> Millis;

    /// How much of that time has passed while cores were busy. It does not count against a deadline.
    fn excused_ms(&self) -> Millis {
        0
    }

    /// Shares of more bytes than this, in all, are staged. `None` if some shard may not know that.
    fn stages_beyond(&self) -> Option<usize> {
        None
    }

    /// Names a further try, in the anchor's present term. `None` while the node is no member.
    fn new_try(&mut self, anchor: ShardId, patience_ms: u32) -> Option<TxnTry>;

    /// Begins steps, and returns their results in the same order. Those for one shard run in the order of all calls.
    fn ask(&mut self, steps: Vec<(ShardId, Vec<u8>)>) -> impl Future<Output = Vec<StepResult>>;

    /// Begins steps whose results do not matter.
    fn tell(&mut self, steps: Vec<(ShardId, Vec<u8>)>);

    /// Waits for a random time between half of so many microseconds and all of them.
    fn pause(&mut self, micros: u64) -> impl Future<Output = ()>;
}

/// Keys to lock, by shard.
pub type WantedLocks = BTreeMap<ShardId, LockScope<'static>>;

/// What work says when it has the locks that it has asked for.
#[derive(Debug)]
pub enum WorkVerdict {
    /// It needs these, too.
    More(WantedLocks),
    /// It is ready to commit.
    Ready {
        /// The anchor's keys that are not locked.
        scope: LockScope<'static>,
        /// What the shards have to do. All but the anchor must be locked.
        shares: BTreeMap<ShardId, ShardShare<'static>>,
    },
    /// This try is of no use.
    Again,
    /// It has ended without changes.
    Over,
}

/// The work of a transaction.
pub trait TxnWork {
    /// The anchor and the first locks of a further try. `busy` is the shard where the last one has met a rival.
    fn plan(&mut self, busy: Option<ShardId>) -> (ShardId, WantedLocks);

    /// Goes on with further locks, each with the reply of its check.
    fn run(&mut self, txn: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> impl Future<Output = WorkVerdict>;

    /// What its steps cost, as the number of bytes that would take as long to write.
    fn weight(&self) -> usize {
        0
    }
}

/// How a transaction has ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TxnEnd {
    /// With the replies of its shares. One is missing if its shard has not answered, or has changed its primary.
    Committed(BTreeMap<ShardId, Vec<u8>>),
    /// It is committed, but the share of this shard was too large to run.
    Incomplete(ShardId),
    /// Its `Commit` got no answer.
    Unknown,
    /// Nothing was done: a check has given this reply.
    Refused(Vec<u8>),
    /// Nothing was done: the work has said [`WorkVerdict::Over`].
    Over,
    /// Nothing was done: the disks of this shard are full.
    NoRoom(ShardId),
    /// Nothing was done: the anchor's changes exceed a record.
    TooLarge,
    /// Nothing was done: a shard could not be reached.
    Unreachable,
    /// Nothing was done: its keys may have other names by now.
    Moved,
    /// Nothing was done: its time is over.
    Late,
}

/// What a transaction has taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TxnEffort {
    /// Tries after the first.
    pub retries: u64,
    /// Pauses of a try that has kept its locks.
    pub waits: u64,
}

/// Why a try ends without a commit.
enum TryEnd {
    /// Another one follows. It has met a rival in this shard, if so.
    Again(Option<ShardId>),
    /// Another one follows. A primary may have lost its patience with this one.
    Fenced,
    Over(TxnEnd),
}

/// One transaction.
#[derive(Debug)]
pub struct TxnCoordinator<H> {
    /// Its core.
    pub host: H,
    /// What it has taken so far.
    pub effort: TxnEffort,
    /// The shard in which a try has last had to give way to a rival.
    busy: Option<ShardId>,
    planted: Planted,
    /// No try begins or waits after this time. The time of the work itself puts it off.
    deadline: Millis,
    patience_ms: Millis,
    /// The shards where the present try may have a lock.
    locked: BTreeSet<ShardId>,
}

impl<H: TxnHost> TxnCoordinator<H> {
    /// For a transaction that may wait and try again for so long.
    pub fn new(host: H, timeout_ms: Millis, planted: Planted) -> TxnCoordinator<H> {
        let (deadline, effort) = (host.now() + timeout_ms, TxnEffort::default());
        TxnCoordinator {
            host,
            effort,
            busy: None,
            planted,
            deadline,
            patience_ms: PATIENCE_MS,
            locked: BTreeSet::new(),
        }
    }

    /// Runs work to its end.
    pub async fn run(&mut self, work: &mut impl TxnWork) -> TxnEnd {
        let mut pause = FIRST_PAUSE_US;
        let weight = work.weight();
        let is_bulk = weight >= BULK_WEIGHT;
        if is_bulk {
            self.patience_ms = BULK_PATIENCE_MS + (weight / WEIGHT_PER_MS) as Millis;
            self.deadline += self.patience_ms;
        }
        loop {
            let (anchor, wanted) = work.plan(self.busy);
            let patience = u32::try_from(self.patience_ms).unwrap_or(u32::MAX) & !1 | u32::from(is_bulk);
            let Some(txn) = self.host.new_try(anchor, patience) else {
                return TxnEnd::Unreachable;
            };
            let began = self.host.now();
            let end = self.attempt(&txn, wanted, work).await;
            let release = TxnStep::Release(ShardShare::Nothing).to_bytes(&txn);
            self.host.tell(std::mem::take(&mut self.locked).into_iter().map(|it| (it, release.clone())).collect());
            if matches!(end, Err(TryEnd::Fenced)) && is_bulk && self.effort.retries < FENCED_BULK_TRIES {
                self.deadline += self.host.now() - began;
            }
            match end {
                Ok(end) | Err(TryEnd::Over(end)) => return end,
                Err(_) if self.is_late() => return TxnEnd::Late,
                // Its locks may be slow to get. With the same patience each further try would be fenced, too.
                Err(TryEnd::Fenced) => self.allow_for(self.host.now() - began),
                Err(TryEnd::Again(rival)) => self.busy = rival.or(self.busy),
            }
            (self.effort.retries, pause) = (self.effort.retries + 1, LONGEST_PAUSE_US.min(2 * pause));
            self.host.pause(pause).await;
        }
    }

    fn is_late(&self) -> bool {
        self.host.now() >= self.deadline + self.host.excused_ms()
    }

    /// Has further tries ask for the patience that a try of this length needs.
    fn allow_for(&mut self, took_ms: Millis) {
        self.patience_ms = self.patience_ms.max(PATIENCE_MS + 2 * took_ms);
    }

    /// One try. Whatever `locked` has afterwards may be released without changes.
    async fn attempt(
        &mut self,
        txn: &TxnTry,
        mut wanted: WantedLocks,
        work: &mut impl TxnWork,
    ) -> Result<TxnEnd, TryEnd> {
        let mut worked_ms = 0;
        let (scope, mut shares) = loop {
            let is_wide = wanted.len() > FEW_SHARDS && !self.planted.has(Bug::RetriesLockAll);
            let contended = self.busy.filter(|_| is_wide).and_then(|shard| wanted.remove_entry(&shard));
            let mut granted = Vec::new();
            if let Some(contended) = contended {
                self.lock(txn, [contended].into(), &mut granted).await?;
            }
            self.lock(txn, wanted, &mut granted).await?;
            let began = self.host.now();
            let verdict = work.run(txn, granted).await;
            let took = self.host.now() - began;
            // If primaries have lost their patience meanwhile, the next try asks for more.
            worked_ms += took;
            self.allow_for(worked_ms);
            match verdict {
                WorkVerdict::More(more) => (wanted, self.deadline) = (more, self.deadline + took),
                WorkVerdict::Ready { scope, shares } => {
                    self.deadline += if self.effort.retries < 2 { took } else { 0 };
                    break (scope, shares);
                }
                WorkVerdict::Again => return Err(TryEnd::Again(None)),
                WorkVerdict::Over => return Ok(TxnEnd::Over),
            }
        };
        self.stage(txn, &mut shares).await?;
        let own = match shares.get(&txn.anchor) {
            Some(ShardShare::Clear) => ShardShare::Clear,
            _ => shares.remove(&txn.anchor).unwrap_or_default(),
        };
        shares.retain(|_, share| *share != ShardShare::Nothing);
        let mut outcome = Vec::new();
        shares.iter().for_each(|(shard, share)| share.write_for(*shard, &mut outcome));
        let step = TxnStep::Commit { scope, own, shares: &outcome }.to_bytes(txn);
        drop(outcome);
        let reply = self.commit(txn, step).await?;
        self.locked.retain(|shard| *shard != txn.anchor && !shares.contains_key(shard));
        // The keys that were only read are free from now on.
        let release = TxnStep::Release(ShardShare::Nothing).to_bytes(txn);
        self.host.tell(std::mem::take(&mut self.locked).into_iter().map(|it| (it, release.clone())).collect());
        let mut end = release_all(&mut self.host, txn, shares.into_iter().collect(), self.planted).await;
        if let TxnEnd::Committed(replies) = &mut end {
            replies.insert(txn.anchor, reply);
        }
        Ok(end)
    }

    /// Adds the replies of the checks to `granted`.
    async fn lock(
        &mut self,
        txn: &TxnTry,
        wanted: WantedLocks,
        granted: &mut Vec<(ShardId, Vec<u8>)>,
    ) -> Result<(), TryEnd> {
        let mut steps: Vec<_> =
            wanted.into_iter().map(|(shard, it)| (shard, TxnStep::Lock(it).to_bytes(txn))).collect();
        let mut pause = FIRST_PAUSE_US;
        while !steps.is_empty() {
            let (mut results, mut left, mut end) = (Vec::new(), steps.iter().cloned(), None);
            while let Some(wave) = next_wave(&mut left, |(_, step)| step.len()) {
                results.extend(self.host.ask(wave).await);
            }
            for ((shard, step), result) in std::mem::take(&mut steps).into_iter().zip(results) {
                let reply = read(&result);
                if matches!(reply, Ok(StepReply::Done(_)) | Err(StepError::Unknown)) {
                    self.locked.insert(shard);
                }
                match reply {
                    Ok(StepReply::Done(reply)) => granted.push((shard, reply.to_vec())),
                    reply => match self.after_refusal(txn, shard, reply) {
                        Ok(()) => steps.push((shard, step)),
                        Err(over @ TryEnd::Over(_)) => end = Some(over),
                        Err(again) => end = end.or(Some(again)),
                    },
                }
            }
            end.map_or(Ok(()), Err)?;
            if !steps.is_empty() {
                self.wait(&mut pause).await?;
            }
        }
        Ok(())
    }

    /// Gives the locked shards their shares if those are too long for the `Commit`.
    async fn stage(&mut self, txn: &TxnTry, shares: &mut BTreeMap<ShardId, ShardShare<'static>>) -> Result<(), TryEnd> {
        let bytes = || shares.values().map(ShardShare::request_bytes).sum::<usize>();
        let Some(most) = self.host.stages_beyond().filter(|most| bytes() > *most) else { return Ok(()) };
        let mut staged = Vec::new();
        for (shard, share) in shares.iter_mut().filter(|(shard, _)| self.locked.contains(shard)) {
            if let ShardShare::Run(request) = share {
                let request = std::mem::take(request);
                *share = ShardShare::Staged(request.len() as u64);
                staged.push((*shard, request));
            }
        }
        let mut pieces = staged.iter().flat_map(|(shard, request)| {
            let pieces = (0..).zip(request.chunks(most.clamp(1, PIECE_BYTES)));
            pieces.map(|(number, piece)| (*shard, TxnStep::Stage(number, piece).to_bytes(txn)))
        });
        while let Some(wave) = next_wave(&mut pieces, |(_, step)| step.len()) {
            let shards = Vec::from_iter(wave.iter().map(|(shard, _)| *shard));
            for (shard, result) in shards.into_iter().zip(self.host.ask(wave).await) {
                match read(&result) {
                    Ok(StepReply::Done(_)) => {}
                    reply => return Err(self.after_refusal(txn, shard, reply).err().unwrap_or(TryEnd::Again(None))),
                }
            }
        }
        Ok(())
    }

    /// Returns the reply of the anchor's share.
    async fn commit(&mut self, txn: &TxnTry, step: Vec<u8>) -> Result<Vec<u8>, TryEnd> {
        let mut pause = FIRST_PAUSE_US;
        loop {
            let result = self.host.ask(vec![(txn.anchor, step.clone())]).await.swap_remove(0);
            match read(&result) {
                Ok(StepReply::Done(reply)) => return Ok(reply.to_vec()),
                Err(StepError::Unknown) | Ok(StepReply::Absent) => {
                    // Only the anchor knows. An outcome that is forgotten looks like none, so the work never runs
                    // again.
                    if !self.planted.has(Bug::AbortOnTimeout) {
                        self.locked.clear();
                    }
                    if self.planted.has(Bug::RetryAfterTimeout) {
                        self.deadline = self.host.now() + 1;
                        return Err(TryEnd::Again(None));
                    }
                    return Err(TryEnd::Over(TxnEnd::Unknown));
                }
                reply => self.after_refusal(txn, txn.anchor, reply)?,
            }
            self.wait(&mut pause).await?;
        }
    }

    /// Whether a step that has done nothing, or a `Lock` without a reply, may be sent again in this try.
    fn after_refusal(
        &self,
        txn: &TxnTry,
        shard: ShardId,
        reply: Result<StepReply<'_>, StepError>,
    ) -> Result<(), TryEnd> {
        Err(match reply {
            Ok(StepReply::Busy(rival)) if txn.seniority() < rival || self.planted.has(Bug::YoungerWaits) => {
                return Ok(());
            }
            Ok(StepReply::Busy(_)) => TryEnd::Again(Some(shard)),
            Ok(StepReply::Fenced) => TryEnd::Fenced,
            Ok(StepReply::Refused(reply)) => TryEnd::Over(TxnEnd::Refused(reply.to_vec())),
            Ok(StepReply::Moved) => TryEnd::Over(TxnEnd::Moved),
            Ok(StepReply::NoRoom) => TryEnd::Over(TxnEnd::NoRoom(shard)),
            Ok(StepReply::TooLarge) => TryEnd::Over(TxnEnd::TooLarge),
            Err(StepError::NotDone) => TryEnd::Over(TxnEnd::Unreachable),
            _ => TryEnd::Again(None),
        })
    }

    async fn wait(&mut self, pause: &mut u64) -> Result<(), TryEnd> {
        if self.is_late() {
            return Err(TryEnd::Over(TxnEnd::Late));
        }
        self.effort.waits += 1;
        self.host.pause(std::mem::replace(pause, LONGEST_WAIT_US.min(2 * *pause))).await;
        Ok(())
    }
}

fn read(result: &StepResult) -> Result<StepReply<'_>, StepError> {
    result.as_ref().map_err(|error| *error).and_then(|bytes| StepReply::read(bytes).ok_or(StepError::Unknown))
}

/// The next items whose steps leave together.
fn next_wave<T>(items: &mut impl Iterator<Item = T>, bytes_of: impl Fn(&T) -> usize) -> Option<Vec<T>> {
    let (mut wave, mut bytes) = (Vec::with_capacity(items.size_hint().0), 0);
    while bytes < WAVE_BYTES
        && let Some(item) = items.next()
    {
        bytes += bytes_of(&item);
        wave.push(item);
    }
    (!wave.is_empty()).then_some(wave)
}

/// Gives shards their shares of an outcome. If all have theirs, the anchor forgets it.
async fn release_all(
    host: &mut impl TxnHost,
    txn: &TxnTry,
    mut shares: Vec<(ShardId, ShardShare<'_>)>,
    planted: Planted,
) -> TxnEnd {
    let (forget, has_outcome) = (vec![(txn.anchor, TxnStep::Forget.to_bytes(txn))], !shares.is_empty());
    if planted.has(Bug::ForgetEarly) {
        host.tell(forget.clone());
    }
    // An anchor that is emptied loses the outcome.
    let last: Vec<_> = shares.extract_if(.., |(shard, _)| *shard == txn.anchor).collect();
    let (mut replies, mut too_large, mut have_all) = (BTreeMap::new(), None, true);
    for shares in [shares, last] {
        if shares.is_empty() || !have_all {
            continue;
        }
        let mut left = shares.into_iter();
        while let Some(wave) = next_wave(&mut left, |(_, share)| share.request_bytes()) {
            let (shards, steps): (Vec<_>, _) =
                wave.into_iter().map(|(shard, it)| (shard, (shard, TxnStep::Release(it).to_bytes(txn)))).unzip();
            for (shard, result) in shards.into_iter().zip(host.ask(steps).await) {
                match read(&result) {
                    Ok(StepReply::Done(reply)) => _ = replies.insert(shard, reply.to_vec()),
                    Ok(StepReply::Absent) => {}
                    Ok(StepReply::TooLarge) => too_large = Some(shard),
                    _ => have_all = false,
                }
            }
        }
    }
    if has_outcome && have_all {
        host.tell(forget);
    }
    too_large.map_or(TxnEnd::Committed(replies), TxnEnd::Incomplete)
}

/// Takes an overdue transaction to its end, as far as one of its shards needs that. Anyone may do so at any time.
pub async fn finish(host: &mut impl TxnHost, OverdueTxn { txn, shard }: OverdueTxn, planted: Planted) {
    let (txn, only) = (txn.for_recovery(), Some(shard).filter(|shard| *shard != txn.anchor));
    let result = host.ask(vec![(txn.anchor, TxnStep::Resolve(only).to_bytes(&txn))]).await.swap_remove(0);
    let mut shares = match read(&result) {
        Ok(StepReply::Done(shares)) => ShardShare::read_all(shares).unwrap_or_default(),
        Ok(StepReply::Absent) => Vec::new(),
        _ => return,
    };
    if only.is_none() && !shares.is_empty() {
        release_all(host, &txn, shares, planted).await;
    } else {
        let share = shares.pop().map(|(_, share)| share).unwrap_or_default();
        host.ask(vec![(shard, TxnStep::Release(share).to_bytes(&txn))]).await;
    }
}

/// The scope of these inner keys.
pub fn scope_of(keys: impl IntoIterator<Item = Vec<u8>>, check: Vec<u8>) -> LockScope<'static> {
    LockScope { keys: keys.into_iter().map(Cow::Owned).collect(), is_whole: false, check: check.into() }
}
