//! The bytes of steps, a shard's lock table, and a coordinator's patience. The simulator judges whole transactions.

use std::borrow::Cow;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::{RemoteEntry, Store, StoreConfig};
use gridkv_engine::together::layout::GroupLayout;
use proptest::prelude::*;

use super::coordinator::{
    PATIENCE_MS, StepResult, TxnCoordinator, TxnEnd, TxnHost, TxnWork, WantedLocks, WorkVerdict, scope_of,
};
use super::moving::{LONGEST_REST, is_resting, is_whole_walk};
use super::step::{LockScope, ShardShare, StepReply, TxnStep, TxnTry};
use super::{LockTables, OverdueTxn, StepPlace};
use crate::health::StuckLock;
use crate::ids::{NodeNo, Now};
use crate::map::testing::three;
use crate::planted::{Bug, Planted};
use crate::recorded::{assert_each_variant, assert_recorded};
use crate::view::View;

const DONE: StepReply<'_> = StepReply::Done(&[]);
const RUN: ShardShare<'_> = ShardShare::Run(Cow::Borrowed(b"share"));

/// The primary of the shard that has the keys with the tag `{t}`.
struct LonePrimary {
    tables: LockTables,
    store: Store,
    view: View,
    shard: ShardId,
    term: u64,
    now: Millis,
    /// How many requests of the driver have run.
    runs: usize,
}

impl LonePrimary {
    fn new() -> LonePrimary {
        let (map, alive) = (Arc::new(three().with_log()), (1..=3).map(NodeNo).collect());
        let view = View { me: NodeNo(1), map, alive, owned: 0..32, isolated: false, quarantined: false, ends_at: None };
        let config = StoreConfig { keyspace: view.keyspace(), owned: 0..32, ..StoreConfig::default() };
        let backend = Registry::default().make("memory-sharded", &config.backend()).unwrap();
        let store = Store::new(config, backend);
        let shard = view.shard(store.locate(b"{t}"));
        LonePrimary { tables: LockTables::default(), store, view, shard, term: 5, now: 1000, runs: 0 }
    }

    /// The first try of a transaction of this age, whose anchor is this shard.
    fn txn(&self, age: u64) -> TxnTry {
        let (term, anchor) = (self.term, self.shard);
        TxnTry { coordinator: age, number: 1, age, term, layout: 0, patience_ms: 800, incarnation: NodeNo(2), anchor }
    }

    #[track_caller]
    fn says(&mut self, txn: &TxnTry, step: TxnStep<'_>, expected: StepReply<'_>) {
        let (now, planted) = (Now { mono: self.now, wall: self.now }, Planted::default());
        let run = &mut |_: &mut Store, _: &[u8], _| {
            self.runs += 1;
            Vec::new()
        };
        let (store, shard, term, view) = (&mut self.store, self.shard, self.term, &self.view);
        let effect = self.tables.on_step(&mut StepPlace { store, shard, term, now, view, planted, run }, txn, &step);
        assert_eq!(StepReply::read(&effect.reply), Some(expected));
    }

    fn tick(&mut self, after: Millis) -> Vec<OverdueTxn> {
        self.now += after;
        self.tables.on_tick(&mut self.store, (self.shard, self.term), &self.view, self.now);
        std::mem::take(&mut self.tables.overdue)
    }
}

fn keys(names: &str) -> LockScope<'static> {
    scope_of(names.chars().map(|name| format!("{{t}}{name}").into_bytes()), Vec::new())
}

fn commit<'a>(names: &str, shares: &'a [u8]) -> TxnStep<'a> {
    TxnStep::Commit { scope: keys(names), own: RUN, shares }
}

#[test]
fn a_key_has_one_holder_and_its_share_runs_once() {
    let mut primary = LonePrimary::new();
    let [holder, rival] = [2, 3].map(|age| primary.txn(age));
    primary.says(&holder, TxnStep::Lock(keys("ab")), DONE);
    primary.says(&rival, TxnStep::Lock(keys("bc")), StepReply::Busy(holder.seniority()));
    primary.says(&rival, commit("a", &[]), StepReply::Busy(holder.seniority()));
    primary.says(&rival, TxnStep::Lock(LockScope { is_whole: true, ..keys("") }), StepReply::Busy(holder.seniority()));
    primary.says(&rival, TxnStep::Release(RUN), StepReply::Absent);
    primary.says(&holder, TxnStep::Release(RUN), DONE);
    primary.says(&holder, TxnStep::Release(RUN), StepReply::Absent);
    assert!(primary.runs == 1 && primary.store.ledger(primary.shard).is_none());
    primary.says(&rival, TxnStep::Lock(keys("bc")), DONE);
}

#[test]
fn a_staged_share_runs_once_and_only_whole_and_ends_with_its_lock() {
    let mut primary = LonePrimary::new();
    let txn = primary.txn(1);
    let stage = |primary: &mut LonePrimary| {
        primary.says(&txn, TxnStep::Stage(0, b"sha"), StepReply::Fenced);
        primary.says(&txn, TxnStep::Lock(keys("a")), DONE);
        primary.says(&txn, TxnStep::Stage(1, b"re"), StepReply::Fenced);
        primary.says(&txn, TxnStep::Stage(0, b"sha"), DONE);
        primary.says(&txn, TxnStep::Stage(1, b"re"), DONE);
    };
    let commit = |length| TxnStep::Commit { scope: keys(""), own: ShardShare::Staged(length), shares: &[] };
    for (end, reply, runs) in [
        (TxnStep::Release(ShardShare::Nothing), DONE, 0),
        (TxnStep::Release(ShardShare::Staged(6)), StepReply::Absent, 0),
        (TxnStep::Release(ShardShare::Staged(5)), DONE, 1),
        (commit(5), DONE, 2),
    ] {
        stage(&mut primary);
        primary.says(&txn, commit(6), StepReply::Fenced);
        primary.says(&txn, end, reply);
        primary.says(&txn, TxnStep::Release(ShardShare::Staged(5)), StepReply::Absent);
        assert!(primary.runs == runs && primary.store.ledger(primary.shard).is_none());
    }
}

#[test]
fn a_freed_key_goes_to_the_most_senior_that_has_asked_and_to_a_plain_request_before_all() {
    let mut primary = LonePrimary::new();
    let [senior, holder, junior] = [1, 2, 3].map(|age| primary.txn(age));
    primary.says(&holder, TxnStep::Lock(keys("a")), DONE);
    primary.says(&senior, TxnStep::Lock(keys("a")), StepReply::Busy(holder.seniority()));
    primary.says(&holder, TxnStep::Release(ShardShare::Nothing), DONE);
    primary.says(&junior, TxnStep::Lock(keys("a")), StepReply::Busy(senior.seniority()));
    primary.tables.on_waiting(primary.shard, primary.term, Some(primary.store.locate(b"{t}a")));
    primary.says(&senior, TxnStep::Lock(keys("a")), StepReply::Busy(Default::default()));
    primary.tables.before_turn(primary.shard);
    primary.tables.after_turn(primary.shard);
    // The senior one has not come back.
    primary.now += 1000;
    primary.says(&junior, TxnStep::Lock(keys("a")), DONE);
}

#[test]
fn a_try_that_was_called_aborted_commits_in_no_term() {
    let mut primary = LonePrimary::new();
    let txn = primary.txn(1);
    primary.says(&TxnTry { term: 6, ..txn }, TxnStep::Resolve(None), StepReply::NotNow);
    primary.says(&txn, TxnStep::Resolve(None), StepReply::Absent);
    primary.says(&txn, commit("a", &[]), StepReply::Fenced);
    primary.term += 1;
    primary.says(&txn, commit("a", &[]), StepReply::Fenced);
    primary.says(&TxnTry { number: 2, ..primary.txn(1) }, commit("a", &[]), DONE);
    assert_eq!(primary.runs, 1);
}

#[test]
fn an_outcome_outlasts_a_term_until_it_is_forgotten() {
    let (mut primary, mut shares) = (LonePrimary::new(), [Vec::new(), Vec::new()]);
    let txn = primary.txn(1);
    RUN.write_for(ShardId(30), &mut shares[0]);
    ShardShare::Clear.write_for(ShardId(31), &mut shares[1]);
    primary.says(&txn, commit("a", &shares.concat()), DONE);
    primary.term += 1;
    primary.says(&txn, TxnStep::Resolve(None), StepReply::Done(&shares.concat()));
    primary.says(&txn, TxnStep::Resolve(Some(ShardId(31))), StepReply::Done(&shares[1]));
    primary.says(&txn, TxnStep::Forget, DONE);
    assert!(primary.store.ledger(primary.shard).is_none());
}

#[test]
fn a_lock_is_overdue_after_its_patience_or_with_its_coordinator_and_then_stuck() {
    let mut primary = LonePrimary::new();
    let (shard, txn) = (primary.shard, TxnTry { anchor: ShardId(9), ..primary.txn(1) });
    primary.says(&txn, TxnStep::Lock(keys("a")), DONE);
    assert!(primary.tick(0).is_empty() && primary.tick(799).is_empty());
    assert_eq!(primary.tick(1), [OverdueTxn { txn, shard }]);
    assert!(primary.tick(1).is_empty() && primary.tables.stuck(primary.now).next().is_none());
    assert_eq!(primary.tick(999), [OverdueTxn { txn, shard }]);
    assert_eq!(Vec::from_iter(primary.tables.stuck(primary.now)), [StuckLock { shard: shard.0, anchor: 9, ms: 1000 }]);
    primary.term += 1;
    primary.view.alive.remove(&txn.incarnation);
    assert_eq!(primary.tick(0), [OverdueTxn { txn, shard }]);
}

/// Shards whose locks take longer than the usual patience. A try that does not ask for more is fenced meanwhile.
struct SlowShards {
    now: Millis,
    lock_ms: Millis,
}

impl TxnHost for SlowShards {
    fn now(&self) -> Millis {
        self.now
    }

    fn new_try(&mut self, anchor: ShardId, patience_ms: u32) -> Option<TxnTry> {
        let (number, incarnation) = (self.now, NodeNo(1));
        Some(TxnTry { coordinator: 1, number, age: 1, term: 1, layout: 0, patience_ms, incarnation, anchor })
    }

    async fn ask(&mut self, steps: Vec<(ShardId, Vec<u8>)>) -> Vec<StepResult> {
        let (txn, step) = TxnStep::read(&steps[0].1).unwrap();
        self.now += if matches!(step, TxnStep::Lock(_)) { self.lock_ms } else { 1 };
        assert!(!txn.is_bulk(), "its patience must not put off the deadlines of other requests");
        let is_fenced = matches!(step, TxnStep::Commit { .. }) && self.now > txn.number + Millis::from(txn.patience_ms);
        vec![Ok(if is_fenced { StepReply::Fenced } else { DONE }.to_bytes())]
    }

    fn tell(&mut self, _: Vec<(ShardId, Vec<u8>)>) {}

    async fn pause(&mut self, _: u64) {}
}

/// Work that locks one key, and takes no time.
struct OneLock;

impl TxnWork for OneLock {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        (ShardId(0), [(ShardId(1), keys("a"))].into())
    }

    async fn run(&mut self, _: &TxnTry, _: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        WorkVerdict::Ready { scope: LockScope::default(), shares: [(ShardId(1), RUN)].into() }
    }
}

#[test]
fn a_try_that_is_fenced_while_it_gets_its_locks_is_followed_by_one_with_more_patience() {
    for lock_ms in [PATIENCE_MS + 200, 20_000] {
        let mut coordinator = TxnCoordinator::new(SlowShards { now: 0, lock_ms }, 3 * lock_ms, Planted::default());
        let end = pin!(coordinator.run(&mut OneLock)).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(end, Poll::Ready(TxnEnd::Committed(_))), "{end:?}");
        assert_eq!(coordinator.effort.retries, 1);
    }
}

const SHARDS: u16 = 32;
const CONTENDED: ShardId = ShardId(7);

/// Shards of which one has a senior rival until its patience is over.
#[derive(Default)]
struct StalledRival {
    now_us: u64,
    /// The shard of each step so far.
    steps: Vec<ShardId>,
}

impl TxnHost for StalledRival {
    fn now(&self) -> Millis {
        self.now_us / 1000
    }

    fn new_try(&mut self, anchor: ShardId, patience_ms: u32) -> Option<TxnTry> {
        SlowShards { now: self.now_us, lock_ms: 0 }.new_try(anchor, patience_ms)
    }

    async fn ask(&mut self, steps: Vec<(ShardId, Vec<u8>)>) -> Vec<StepResult> {
        let is_busy = |shard| shard == CONTENDED && self.now() < PATIENCE_MS;
        let reply = |shard| if is_busy(shard) { StepReply::Busy(Default::default()) } else { DONE };
        let results = steps.iter().map(|(shard, _)| Ok(reply(*shard).to_bytes())).collect();
        self.tell(steps);
        results
    }

    fn tell(&mut self, steps: Vec<(ShardId, Vec<u8>)>) {
        self.steps.extend(steps.iter().map(|(shard, _)| *shard));
    }

    async fn pause(&mut self, micros: u64) {
        self.now_us += micros;
    }
}

/// Work that locks each shard, as a flush does.
struct AllLocks;

impl TxnWork for AllLocks {
    fn plan(&mut self, _: Option<ShardId>) -> (ShardId, WantedLocks) {
        let whole = |shard| (ShardId(shard), LockScope { is_whole: true, ..keys("") });
        (ShardId(0), (0..SHARDS).map(whole).collect())
    }

    async fn run(&mut self, _: &TxnTry, granted: Vec<(ShardId, Vec<u8>)>) -> WorkVerdict {
        assert_eq!(granted.len(), usize::from(SHARDS));
        WorkVerdict::Ready { scope: LockScope::default(), shares: [(CONTENDED, RUN)].into() }
    }
}

/// A wait for one shard must not fill the logs of all. Only the first try and the last one lock and release the others.
#[test]
fn tries_over_many_shards_ask_only_the_shard_of_their_rival_until_it_is_free() {
    let steps_elsewhere = |planted| {
        let mut coordinator = TxnCoordinator::new(StalledRival::default(), 3000, planted);
        let end = pin!(coordinator.run(&mut AllLocks)).poll(&mut Context::from_waker(Waker::noop()));
        assert!(matches!(end, Poll::Ready(TxnEnd::Committed(_))), "{end:?}");
        coordinator.host.steps.iter().filter(|shard| **shard == ShardId(1)).count()
    };
    assert_eq!(steps_elsewhere(Planted::default()), 4);
    assert!(steps_elsewhere(Planted::with(Bug::RetriesLockAll)) > 100);
}

#[test]
fn a_try_below_the_floor_gets_no_key_and_may_still_be_decided_there() {
    let mut primary = LonePrimary::new();
    let copy = RemoteEntry::of_layout(primary.shard, &GroupLayout { version: 4, ..GroupLayout::default() }, true);
    primary.store.take_over(copy, 1).unwrap();
    let [old, new] = [3, 4].map(|layout| TxnTry { layout, ..primary.txn(layout) });
    primary.says(&old, TxnStep::Lock(keys("a")), StepReply::Moved);
    primary.says(&old, commit("a", &[]), StepReply::Moved);
    primary.says(&old, commit("", &[]), DONE);
    primary.says(&new, TxnStep::Lock(keys("a")), DONE);
}

#[test]
fn a_walk_in_an_odd_epoch_and_a_rest_by_a_wrong_clock_do_not_count() {
    let (layout, planted) =
        (|epoch, rests_until| GroupLayout { epoch, rests_until, ..GroupLayout::default() }, Planted::default());
    let walks = [(2, 2), (3, 3), (2, 4)].map(|(before, after)| is_whole_walk(before, &layout(after, 0), planted));
    assert_eq!(walks, [true, false, false]);
    let rests = [0, 1, LONGEST_REST + 1].map(|left| is_resting(&layout(0, 1000 + left), 1000, planted));
    assert_eq!(rests, [false, true, false]);
}

#[test]
fn steps_replies_and_the_ledger_have_their_recorded_bytes() {
    use {StepReply::*, TxnStep::*};
    let txn = TxnTry {
        coordinator: 1,
        number: 2,
        age: 3,
        term: 4,
        layout: 9,
        patience_ms: 5,
        incarnation: NodeNo(6),
        anchor: ShardId(7),
    };
    let steps = [
        Lock(LockScope { is_whole: true, check: b"check".into(), ..keys("ab") }),
        commit("a", b"shares"),
        Release(ShardShare::Nothing),
        Release(ShardShare::Clear),
        Resolve(None),
        Resolve(Some(ShardId(8))),
        Forget,
    ];
    let staged = [Stage(8, b"piece"), Release(ShardShare::Staged(9))];
    let all = [&steps[..], &staged].concat();
    assert_each_variant!(all.clone(), Lock(_), Commit { .. }, Release(_), Resolve(_), Forget, Stage(..));
    let piece = super::staging::piece_field(&[b't'; 17], 8).to_vec();
    let later = Vec::from_iter(staged.iter().map(|step| step.to_bytes(&txn)).chain([piece]));
    assert_recorded("transactions-11.txt", &later, |bytes, to| to.extend(bytes));
    all.iter().for_each(|step| assert_eq!(TxnStep::read(&step.to_bytes(&txn)), Some((txn, step.clone()))));
    let replies =
        [Done(b"reply"), Busy(txn.seniority()), Refused(b"why"), Fenced, Absent, NotNow, NoRoom, TooLarge, Moved];
    assert_each_variant!(replies, Done(_), Busy(_), Refused(_), Fenced, Absent, NotNow, NoRoom, TooLarge, Moved);
    replies.iter().for_each(|reply| assert_eq!(StepReply::read(&reply.to_bytes()), Some(*reply)));
    let mut primary = LonePrimary::new();
    primary.says(&primary.txn(1), commit("", b"shares"), DONE);
    primary.says(&primary.txn(2), Lock(LockScope { is_whole: true, ..keys("a") }), DONE);
    let ledger = primary.store.ledger(primary.shard).unwrap();
    let mut fields = Vec::from_iter(ledger.iter().map(|field| [field.name, field.value].concat()));
    fields.sort();
    let all = steps.iter().map(|step| step.to_bytes(&txn)).chain(replies.map(StepReply::to_bytes)).chain(fields);
    assert_recorded("transactions-8.txt", &Vec::from_iter(all), |bytes, to| to.extend(bytes));
}

proptest! {
    #[test]
    fn a_damaged_step_is_read_or_refused(at: prop::sample::Index, byte: u8, cut: prop::sample::Index) {
        let mut primary = LonePrimary::new();
        let mut bytes = commit("ab", b"\x01\x00\x01\x01\x00\x00\x00x").to_bytes(&primary.txn(1));
        let (at, len) = (at.index(bytes.len()), cut.index(2 * bytes.len()));
        bytes[at] = byte;
        bytes.truncate(len);
        if let Some((txn, step)) = TxnStep::read(&bytes) {
            let (now, planted) = (Now::default(), Planted::default());
            let run = &mut |_: &mut Store, _: &[u8], _| Vec::new();
            let (store, shard, term, view) = (&mut primary.store, primary.shard, primary.term, &primary.view);
            let mut place = StepPlace { store, shard, term, now, view, planted, run };
            for step in [step, TxnStep::Resolve(None)] {
                prop_assert!(StepReply::read(&primary.tables.on_step(&mut place, &txn, &step).reply).is_some());
            }
        }
    }
}
