//! The promises, and whether they were kept.
//!
//! | promise | for which faults |
//! |---|---|
//! | nothing that was acknowledged is lost, undone, or done twice; nothing that was refused is found | all |
//! | the history of each key is linearizable ([`super::histories`]) | all, under the log or with `--linearizable` |
//! | no replica differs from its primary ([`super::mismatches`]) | all, under the log |
//! | collections hold each acknowledged element once, in order ([`super::collections`]) | all, under the log |
//! | a hot-key cache has answered reads ([`super::hot_keys`]) | all, with `--hot-key-cache` |
//! | a cluster that calls itself whole serves every key, and has all copies of the entries | all |
//! | no operation takes longer than its deadline and a second, unless a node is paused | all |
//! | all keys are served again within 2 s, leaderless counters within 5 s | those that leave a majority of complete copies |
//! | a shard whose primary is gone takes writes again within 5 s | all, under the log |
//! | no failover and no error | [`Damage::Strain`] |
//! | those of [`super::pressure`]; no error beside long work | [`Damage::Pressure`] |
//! | the first status after a pause is not `ok` | [`ChaosFault::Pause`] |
//! | unaffected nodes accept all connections and answer all requests | all |
//! | the others notice the fault soon | those that last long enough |
//! | the others serve the shards for which they have a quorum, at nearly the full rate | [`Damage::Death`], [`Damage::Stillness`], [`Damage::Cut`] |
//! | there is one cluster again soon after the fault's end | [`Damage::Stillness`], [`Damage::Cut`] |
//! | no error, little delay, no unnecessary copy, and an even distribution | [`Damage::Move`] |
//!
//! Each line of a [`Verdict`] shows the figure and its limit. A line appears only if the run had such a fault.

use std::fmt;

use serde_json::{Value, json};

use super::course::{ChaosRecord, Incident};
use super::fault::{ChaosFault, Damage};
use super::fills::FillRole;
use super::observations::Observations;
use super::verdict::Verdict;
use crate::servers::mode::ClusterMode;

/// Largest difference between the share of operations and the share of shards, beyond chance.
const SLACK: f64 = 0.05;
/// Seconds until all other nodes have noticed that one node is gone: the median, and the 99th percentile. A paused
/// node is noticed later on a busy machine.
const DEATHS_NOTICED_P50: f64 = 3.2;
const PAUSES_NOTICED_P50: f64 = 4.0;
const NOTICED_P99: f64 = 5.0;
/// Seconds until there is one cluster again.
const REJOINED: f64 = 10.0;
/// The deadline of an operation, plus a second.
const LONGEST: f64 = 2.0;
/// The same while keys move: an operation may then run as a transaction, which begins requests for two seconds.
const LONGEST_IN_MOVE: f64 = 2.0 + LONGEST;
/// Seconds until each key is served again: for plain requests, and for those that depend on the value that they
/// find.
const SERVED: [f64; 2] = [2.0, 5.0];
/// Seconds until a shard takes writes again under the log. It only catches a failover that does not work: a busy
/// machine misses any tight limit.
const FAILED_OVER: f64 = 5.0;
/// Least share of the requested rate.
const OF_RATE: f64 = 0.5;
/// Shorter periods, in seconds, are ignored for shares, and for rates: a pause may be noticed just before its end.
const TELLING: f64 = 0.2;
const TELLING_RATE: f64 = 1.0;
/// Limits for ratios: bytes moved to the ideal, the fullest node to the mean, and the clients' p99 to that without
/// faults.
const MOVED: f64 = 1.2;
const BALANCE: f64 = 1.05;
const SLOWER: f64 = 2.0;

/// The load requested from the clients, and the replication mode that it met.
#[derive(Clone, Copy, Debug)]
pub(super) struct AskedLoad {
    pub(super) clients: usize,
    /// Operations per second; 0 means as many as possible.
    pub(super) rate: u64,
    pub(super) mode: ClusterMode,
    /// Whether rules of `together` change meanwhile.
    pub(super) do_keys_move: bool,
}

impl Verdict {
    /// Judges a run for which `planned` faults were planned.
    pub(super) fn judge(&mut self, record: &ChaosRecord, planned: usize, load: AskedLoad) {
        let incidents = &record.incidents;
        self.check("faults made", incidents.len() == planned, format!("{} of {planned}", incidents.len()));
        self.clean(&record.all, &record.last);
        self.noticed(incidents);
        self.served(incidents, load.mode);
        if load.mode == ClusterMode::Log {
            self.failovers(incidents);
        }
        self.full_load(incidents);
        if let Some([counted, differ]) = record.mismatches {
            let figure = format!("{counted} mismatches were counted; {differ} shards differ at the end");
            self.check("replicas are equal", counted + differ == 0, figure);
        }
        if let Some(hits) = record.hot_key_hits {
            self.check("hot keys cached", hits > 0, format!("{hits} hits, at least 1"));
        }
        self.others_serve(incidents, load);
        self.undisturbed(incidents, load);
        self.whole(incidents);
        self.kills_in_fills(incidents);
        self.pauses(incidents);
        self.moves(incidents, &record.calm);
    }

    /// Checks that no read contradicted an acknowledged write. `all` is from the time under load. `last` is from
    /// the final read of every key in a complete cluster, which had to answer at once.
    fn clean(&mut self, all: &Observations, last: &Observations) {
        let figure = |of: fn(&Observations) -> u64| format!("{} during the run, {} at the end", of(all), of(last));
        let lost = format!("{}; {} acknowledged", figure(|seen| seen.lost), all.total().written());
        self.check("lost writes", all.lost + last.lost == 0, lost);
        let resurrected = all.resurrected + last.resurrected;
        self.check("deletions undone", resurrected == 0, figure(|seen| seen.resurrected));
        self.check("refused writes found", all.unmade + last.unmade == 0, figure(|seen| seen.unmade));
        let figure = format!("{}; {} acknowledged", figure(|seen| seen.miscounted), all.total().increments);
        self.check("increments miscounted", all.miscounted + last.miscounted == 0, figure);
        self.check("acknowledged", all.total().done() > 0, format!("{}", all.total().done()));
        let unreached = last.total().unreached;
        let figure = format!("errors: {}; {unreached} connections failed", last.errors_in_words());
        self.check("whole means served", last.errors.is_empty() && unreached == 0, figure);
        let (done, cold) = last.cold;
        let figure = format!("{done} of {cold} got all their writes and were not touched again");
        self.check("cold keys", done > 0 || cold == 0, figure);
        self.told.extend(all.told.iter().chain(&last.told).cloned());
    }

    /// Checks that all other nodes noticed each fault that they had to notice, and that one lost node was noticed
    /// soon.
    fn noticed(&mut self, incidents: &[Incident]) {
        // If more than half of the nodes are paused, none is left to report it.
        let seen = incidents.iter().filter(|one| one.fault.is_noticed() && one.hit.len() * 2 < one.nodes);
        let (count, missed) =
            seen.fold((0, 0), |(count, missed), one| (count + 1, missed + u64::from(one.noticed.is_none())));
        if count > 0 {
            self.check("faults noticed", missed == 0, format!("{} of {count}", count - missed));
        }
        for (names, damage, bar) in [
            (["deaths noticed, p50", "deaths noticed, p99"], Damage::Death, DEATHS_NOTICED_P50),
            (["pauses noticed, p50", "pauses noticed, p99"], Damage::Stillness, PAUSES_NOTICED_P50),
        ] {
            let alone = incidents.iter().filter(|one| one.fault.damage() == damage && one.hit.len() == 1);
            let times = Quantiles::of(alone.filter_map(|one| one.noticed.map(|[_, last]| last)));
            if !times.is_empty() {
                let [p50, p99] = [0.5, 0.99].map(|quantile| times.at(quantile));
                self.check(names[0], p50 <= bar, format!("{p50:.2} s, at most {bar} s"));
                self.check(names[1], p99 <= NOTICED_P99, format!("{p99:.2} s, at most {NOTICED_P99} s"));
            }
        }
    }

    /// Checks that each key was served again soon if more than half of its complete copies were left.
    fn served(&mut self, incidents: &[Incident], mode: ClusterMode) {
        let spared: Vec<&Incident> = incidents.iter().filter(|one| one.fault.spares_a_majority()).collect();
        for (class, name) in ["keys served again", "counters served again"].into_iter().enumerate() {
            let longest = spared.iter().map(|one| one.all.unserved[class].as_secs_f64()).reduce(f64::max);
            if let Some(longest) = longest {
                let bar = SERVED[if mode == ClusterMode::Log { 0 } else { class }];
                self.check(name, longest <= bar, format!("{longest:.2} s, at most {bar} s"));
            }
        }
    }

    /// Checks that shards got a new primary, and that the leader was among the killed nodes.
    fn failovers(&mut self, incidents: &[Incident]) {
        if let Some(gap) = incidents.iter().filter_map(Incident::longest_gap).reduce(f64::max) {
            self.check("writes taken again", gap <= FAILED_OVER, format!("{gap:.2} s, at most {FAILED_OVER} s"));
        }
        let kills = incidents.iter().filter(|one| one.fault.damage() == Damage::Death);
        let (count, leaders) = (kills.clone().count(), kills.filter(|one| one.hit_leader).count());
        if count > 0 {
            self.check("leader killed", leaders > 0, format!("in {leaders} of {count} kills"));
        }
    }

    /// Checks that load alone caused no failover and no error.
    fn full_load(&mut self, incidents: &[Incident]) {
        let loads: Vec<_> = incidents.iter().filter_map(|one| Some((one, one.saturation?))).collect();
        if loads.is_empty() {
            return;
        }
        let seconds: f64 = loads.iter().map(|(one, _)| one.during.seconds).sum();
        let failovers: usize = loads.iter().map(|(_, load)| load.failovers).sum();
        let figure = format!("{failovers} shards got another primary in {seconds:.0} s");
        self.check("no false failover", failovers == 0, figure);
        let errors: u64 = loads.iter().map(|(one, load)| load.errors + one.all.errors.values().sum::<u64>()).sum();
        self.check("errors at full load", errors == 0, errors.to_string());
    }

    /// Checks that the others continued to serve the shards for which they have a quorum. If a majority is paused,
    /// they need not serve, but must not return wrong values.
    fn others_serve(&mut self, incidents: &[Incident], load: AskedLoad) {
        let tested: Vec<&Incident> = incidents
            .iter()
            .filter(|one| one.fault.is_sudden() && one.hit.len() * 2 < one.nodes && one.tested().seconds >= TELLING)
            .collect();
        if tested.is_empty() {
            return;
        }
        let off = |one: &Incident| one.share_of_others() - one.shards[0];
        let of_others = |one: &Incident| slack(one.shards[0], one.tested().seen.without(&one.victims()).sample());
        let good = tested.iter().filter(|one| off(one) >= -of_others(one)).count();
        let least = tested.iter().map(|one| off(one)).fold(0.0, f64::min) * 100.0;
        let figure =
            format!("{good} of {} times they served all shards with a quorum; {least:.1} % at worst", tested.len());
        self.check("the others serve", good == tested.len(), figure);

        let cut: Vec<&&Incident> = tested.iter().filter(|one| one.fault.damage() == Damage::Cut).collect();
        let agrees = |one: &Incident| {
            let slack = slack(one.shards[1], one.counts_of_hit().sample());
            let of_hit = one.shards[1] - one.held_up - slack..=one.shards[1] + slack;
            off(one).abs() <= of_others(one) && of_hit.contains(&one.share_of_hit())
        };
        if !cut.is_empty() {
            let good = cut.iter().filter(|one| agrees(one)).count();
            let figure = format!("{good} of {} times each side served exactly its shards with a quorum", cut.len());
            self.check("both sides of a cut", good == cut.len(), figure);
        }

        // Half of the clients keep asking a paused node, and wait. A client that waits for a coordinator that has
        // just died does nothing else.
        let turning = load.clients.div_ceil(2) as f64 / load.clients as f64;
        let of_rate = |one: &&Incident| {
            let (mut seconds, damage) = (one.tested().seconds, one.fault.damage());
            if load.mode == ClusterMode::Log && damage == Damage::Death {
                // All clients soon wait for a shard that has no primary. That time has a promise of its own.
                seconds -= (one.longest_gap().unwrap_or(0.0) - one.during.seconds).max(0.0);
                if seconds < TELLING {
                    return None;
                }
            }
            let share = match damage {
                Damage::Death if one.second.is_none_or(|second| second.role == FillRole::Target) => 1.0,
                Damage::Stillness if one.fault.is_noticed() && one.hit.len() == 1 && seconds >= TELLING_RATE => turning,
                _ => return None,
            };
            Some(one.tested().seen.total().done() as f64 / (load.rate as f64 * share * seconds).max(1.0))
        };
        if load.rate > 0 && tested.iter().any(|one| of_rate(one).is_some()) {
            let least = tested.iter().filter_map(of_rate).fold(1.0, f64::min);
            let figure = format!(
                "{:.1} % of the rate in the worst case; at least {:.0} % required",
                least * 100.0,
                OF_RATE * 100.0
            );
            self.check("the load goes on", least >= OF_RATE, figure);
        }
    }

    /// Checks that running nodes accepted all connections and answered all requests in time.
    fn undisturbed(&mut self, incidents: &[Incident], load: AskedLoad) {
        let (mut unreached, mut silent) = (0, 0);
        for one in incidents {
            let gone = if one.fault.ends_processes() { one.victims() } else { Vec::new() };
            let others = one.all.without(&gone);
            (unreached, silent) = (unreached + others.unreached, silent + others.cut);
        }
        self.check("nodes reached", unreached == 0, format!("{unreached} connections to nodes that were up failed"));
        self.check("clear errors", silent == 0, format!("{silent} requests to nodes that were up had no answer"));
        // Beside long work and busy loops, at a disk that hangs, or while all nodes start, an operation may wait.
        let may_wait = [ChaosFault::Backup, ChaosFault::Busy, ChaosFault::Squeeze, ChaosFault::Blackout];
        let (waiting, others): (Vec<_>, Vec<_>) =
            incidents.iter().partition(|one| may_wait.contains(&one.fault) || one.fault == ChaosFault::SlowDisk);
        let mut beside = Observations::default();
        let is_long_work = |fault| matches!(fault, ChaosFault::Backup | ChaosFault::Busy);
        waiting.iter().filter(|one| is_long_work(one.fault)).for_each(|one| beside.add(&one.during.seen));
        if !beside.counts.is_empty() {
            self.check("errors beside long work", beside.errors.is_empty(), beside.errors_in_words());
        }
        let longest = others.iter().map(|one| one.all.longest()).fold(0.0, f64::max);
        let limit = if load.do_keys_move { LONGEST_IN_MOVE } else { LONGEST };
        self.check("longest operation", longest <= limit, format!("{longest:.2} s, at most {limit} s"));
    }

    /// Checks that there was one cluster soon, and that it had all copies of the entries when it reported itself
    /// as complete.
    fn whole(&mut self, incidents: &[Incident]) {
        let most = incidents
            .iter()
            .filter_map(|one| one.rejoined)
            .fold(None, |most: Option<f64>, time| Some(most.unwrap_or(0.0).max(time)));
        if let Some(most) = most {
            self.check("one cluster again", most <= REJOINED, format!("{most:.2} s, at most {REJOINED} s"));
        }
        // A surplus in one case does not make up for a missing copy in another.
        let copies = incidents.iter().map(|one| one.copies);
        let (lacked, of) =
            copies.fold((0, 0), |(lacked, of), (held, wanted)| (lacked + wanted.saturating_sub(held), of + wanted));
        let figure = format!("{lacked} of {of} copies of entries were missing, summed over all faults");
        self.check("whole means filled", lacked == 0, figure);
    }

    /// Checks that kills hit the copying as planned. One hit is enough, because the speed of copying cannot be
    /// controlled.
    fn kills_in_fills(&mut self, incidents: &[Incident]) {
        let tried = incidents.iter().filter(|one| one.fault == ChaosFault::KillInFill);
        let count = tried.clone().count();
        let hits: Vec<FillRole> =
            tried.filter_map(|one| one.second).filter(|second| second.hit).map(|second| second.role).collect();
        if count > 0 {
            let targets = hits.iter().filter(|&&role| role == FillRole::Target).count();
            let figure = format!("{} of {count}: {targets} targets, {} sources", hits.len(), hits.len() - targets);
            self.check("kills in fills", !hits.is_empty(), figure);
        }
    }

    /// Checks that short pauses ended no incarnation, and that requests were waiting at the paused nodes.
    fn pauses(&mut self, incidents: &[Incident]) {
        let short: Vec<&Incident> = incidents.iter().filter(|one| one.fault == ChaosFault::Blink).collect();
        if !short.is_empty() {
            let given_up: usize = short.iter().map(|one| one.given_up).sum();
            let figure = format!("{given_up} nodes were given up in {} short pauses", short.len());
            self.check("short pauses pass", given_up == 0, figure);
        }
        let mut still = incidents.iter().filter(|one| one.fault.damage() == Damage::Stillness).peekable();
        if still.peek().is_some() {
            let (mut done, mut refused, mut unknown) = (0, 0, 0);
            for held in still.map(|one| one.all.held) {
                (done, refused, unknown) = (done + held.done, refused + held.refused, unknown + held.unknown);
            }
            let figure = format!(
                "of the requests sent to paused nodes, {done} were done later, {refused} refused, {unknown} unknown"
            );
            self.check("asked while stopped", done + refused + unknown > 0, figure);
        }
    }

    /// Checks that copies moved without errors, almost without effect on clients and without unnecessary
    /// transfers, and were evenly distributed afterwards.
    fn moves(&mut self, incidents: &[Incident], calm: &Observations) {
        let (mut busy, mut worst, mut fullest) = (Observations::default(), 0.0f64, 0.0f64);
        let mut ideal = 0;
        let mut moves = incidents.iter().filter_map(|one| Some((one, one.moved.as_ref()?))).peekable();
        if moves.peek().is_none() {
            return;
        }
        for (one, moved) in moves {
            busy.add(&one.all);
            ideal += moved.ideal;
            worst = worst.max(moved.bytes as f64 / moved.ideal.max(1) as f64);
            let (most, sum) = (moved.per_node.iter().max().copied().unwrap_or(0), moved.per_node.iter().sum::<u64>());
            fullest = fullest.max(most as f64 * moved.per_node.len() as f64 / sum.max(1) as f64);
        }
        // Nodes that report no bytes at all prove nothing.
        self.check(
            "bytes moved",
            worst <= MOVED && (worst > 0.0 || ideal == 0),
            format!("{worst:.2}x the ideal, at most {MOVED}x"),
        );
        self.check("max/mean shards", fullest <= BALANCE, format!("{fullest:.3}, at most {BALANCE}"));
        self.check("errors while they move", busy.errors.is_empty(), busy.errors_in_words());
        // All moves together, and all calm periods together: a single one is too short for a p99.
        let [busy, calm] = [&busy, calm].map(|seen| seen.took.at_us(0.99) / 1e3);
        let slower = busy / calm.max(0.001);
        let figure = format!("{busy:.2} ms, without moves {calm:.2} ms: {slower:.2}x, at most {SLOWER}x");
        self.check("p99 while they move", slower <= SLOWER, figure);
    }
}

/// How far the share of so many random `operations` may be from the share of shards. Chance counts with three standard
/// deviations: clients that wait for time limits make few operations.
fn slack(shards: f64, operations: u64) -> f64 {
    SLACK + 3.0 * (shards * (1.0 - shards) / operations.max(1) as f64).sqrt()
}

/// Durations in seconds, one for each event, in ascending order.
#[derive(Clone, Debug)]
pub(super) struct Quantiles(Vec<f64>);

impl Quantiles {
    pub(super) fn of(seconds: impl Iterator<Item = f64>) -> Quantiles {
        let mut sorted: Vec<f64> = seconds.collect();
        sorted.sort_by(f64::total_cmp);
        Quantiles(sorted)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The value below which the share `quantile` of them lies; 0 if there are none.
    pub(super) fn at(&self, quantile: f64) -> f64 {
        let at = (self.0.len() as f64 * quantile).ceil() as usize;
        self.0.get(at.saturating_sub(1)).copied().unwrap_or(0.0)
    }

    pub(super) fn json(&self) -> Value {
        json!({"p50": self.at(0.5), "p95": self.at(0.95), "p99": self.at(0.99), "max": self.at(1.0)})
    }
}

impl fmt::Display for Quantiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {:.2} s, p99 {:.2} s, max {:.2} s", self.at(0.5), self.at(0.99), self.at(1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::super::course::Stretch;
    use super::super::fills::SecondKill;
    use super::super::observations::OperationCounts;
    use super::super::outages::Outages;
    use super::super::probes::ProbedShard;
    use super::super::saturation::Saturation;
    use super::*;

    const LOAD: AskedLoad = AskedLoad { clients: 4, rate: 100, mode: ClusterMode::Leaderless, do_keys_move: false };

    /// A fault at the first of three nodes, observed for a second, with these operations at the second node.
    fn incident(fault: ChaosFault, others: OperationCounts) -> Incident {
        let hit = OperationCounts { refused: 500, ..OperationCounts::default() };
        let seen = Observations { counts: vec![hit, others, OperationCounts::default()], ..Observations::default() };
        let stretch = Stretch { seconds: 1.0, seen: seen.clone() };
        let mut all = seen;
        all.held.done = 1;
        Incident {
            fault,
            hit: vec![0],
            nodes: 3,
            times: 1,
            second: None,
            hit_leader: true,
            probed: Vec::new(),
            saturation: None,
            shards: [1.0, 0.0],
            held_up: 0.0,
            noticed: Some([1.0, 2.0]),
            during: stretch.clone(),
            healing: stretch,
            rejoined: Some(1.0),
            whole: 1.0,
            given_up: 0,
            copies: (15, 15),
            moved: None,
            all,
        }
    }

    fn reads(reads: u64) -> OperationCounts {
        OperationCounts { reads, ..OperationCounts::default() }
    }

    /// The names of the promises that these incidents break.
    fn broken(incidents: &[Incident]) -> Vec<&'static str> {
        let mut verdict = Verdict::default();
        verdict.noticed(incidents);
        verdict.served(incidents, LOAD.mode);
        verdict.failovers(incidents);
        verdict.full_load(incidents);
        verdict.others_serve(incidents, LOAD);
        verdict.undisturbed(incidents, LOAD);
        verdict.whole(incidents);
        verdict.kills_in_fills(incidents);
        verdict.pauses(incidents);
        verdict.moves(incidents, &Observations::default());
        verdict.promises.iter().filter(|(_, kept, _)| !kept).map(|(name, ..)| *name).collect()
    }

    #[test]
    fn an_operation_has_the_time_of_a_transaction_only_while_keys_move() {
        let is_kept = |seconds: u64, do_keys_move| {
            let (mut verdict, mut cut) = (Verdict::default(), incident(ChaosFault::Partition, reads(100)));
            cut.all.took.record(seconds * 1_000_000_000, 1);
            verdict.undisturbed(&[cut], AskedLoad { do_keys_move, ..LOAD });
            verdict.promises.iter().all(|(_, kept, _)| *kept)
        };
        assert_eq!([1, 3, 5].map(|seconds| is_kept(seconds, false)), [true, false, false]);
        assert_eq!([1, 3, 5].map(|seconds| is_kept(seconds, true)), [true, true, false]);
    }

    #[test]
    fn others_that_refuse_what_they_have_a_quorum_of_break_a_promise() {
        let refuses = |reads, refused| OperationCounts { reads, refused, ..OperationCounts::default() };
        for fault in [ChaosFault::Kill, ChaosFault::Pause, ChaosFault::Blink, ChaosFault::Partition] {
            assert!(broken(&[incident(fault, refuses(96, 4))]).is_empty(), "{fault:?}");
            let broken = broken(&[incident(fault, reads(100)), incident(fault, refuses(90, 10))]);
            assert_eq!(broken[0], "the others serve", "{fault:?}");
        }
        let half = refuses(60, 40);
        assert!(broken(&[Incident { shards: [0.62, 0.0], ..incident(ChaosFault::Pause, half) }]).is_empty());
        let mut majority = incident(ChaosFault::Pause, half);
        majority.hit = vec![0, 2];
        assert!(broken(&[majority]).is_empty(), "nobody has a majority");
        let mut late = incident(ChaosFault::Pause, refuses(0, 1));
        late.during.seconds = 0.01;
        assert!(broken(&[late]).is_empty(), "it was noticed just before its end");
    }

    #[test]
    fn a_key_whose_copies_are_there_is_served_soon() {
        let with = |fault, ms: [u64; 2]| {
            let mut one = incident(fault, reads(100));
            one.all.unserved = ms.map(std::time::Duration::from_millis);
            one
        };
        for fault in [ChaosFault::Kill, ChaosFault::Restart, ChaosFault::Redeploy] {
            assert!(broken(&[with(fault, [1900, 4900])]).is_empty(), "{fault:?}");
            assert_eq!(broken(&[with(fault, [2100, 0]), with(fault, [0, 0])]), ["keys served again"], "{fault:?}");
            assert_eq!(broken(&[with(fault, [0, 5100])]), ["counters served again"], "{fault:?}");
        }
    }

    #[test]
    fn failovers_are_summed_up_by_fault_and_must_come() {
        let with = |fault, gaps: &[f64]| Incident {
            probed: gaps.iter().map(|&gap_s| ProbedShard { gap_s, errors: 1 }).collect(),
            ..incident(fault, OperationCounts { unknown: 2, ..reads(100) })
        };
        let all =
            [with(ChaosFault::Kill, &[0.1, 0.3]), with(ChaosFault::Pause, &[0.7]), with(ChaosFault::Kill, &[0.2])];
        assert!(broken(&all).is_empty());
        let text = Outages::text(&Outages::of(&all));
        let rows: Vec<String> = text.lines().map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(rows[2..4], ["kill 2 3 200 ms 300 ms 300 ms 3 4", "pause 1 1 700 ms 700 ms 700 ms 1 2"]);
        assert_eq!(broken(&[with(ChaosFault::Pause, &[0.1, 6.0])]), ["writes taken again"]);
        assert_eq!(broken(&[Incident { hit_leader: false, ..with(ChaosFault::Kill, &[]) }]), ["leader killed"]);
    }

    #[test]
    fn load_alone_causes_no_failover_and_no_error() {
        let with = |failovers, errors| Incident {
            saturation: Some(Saturation { per_second: 1.0, errors, failovers }),
            ..incident(ChaosFault::Load, reads(100))
        };
        assert!(broken(&[with(0, 0)]).is_empty());
        assert_eq!(broken(&[with(0, 0), with(1, 0)]), ["no false failover"]);
        assert_eq!(broken(&[with(0, 1)]), ["errors at full load"]);
    }

    #[test]
    fn a_load_that_stops_breaks_a_promise() {
        assert_eq!(broken(&[incident(ChaosFault::Kill, reads(40))]), ["the load goes on"]);
        assert!(broken(&[incident(ChaosFault::Pause, reads(40))]).is_empty(), "half of the clients wait");
        assert_eq!(broken(&[incident(ChaosFault::Pause, reads(20))]), ["the load goes on"]);
        let second = Some(SecondKill { node: 2, role: FillRole::Source, hit: true });
        assert!(broken(&[Incident { second, ..incident(ChaosFault::KillInFill, reads(40)) }]).is_empty());
    }

    #[test]
    fn a_cut_cluster_serves_no_shard_on_both_sides() {
        let both = Incident { shards: [0.6, 0.4], ..incident(ChaosFault::Partition, reads(100)) };
        assert_eq!(broken(&[both]), ["both sides of a cut"]);
    }

    #[test]
    fn only_nodes_that_died_may_leave_requests_without_an_answer() {
        let cut = OperationCounts { reads: 100, cut: 1, unreached: 1, ..OperationCounts::default() };
        assert_eq!(broken(&[incident(ChaosFault::Kill, cut)]), ["nodes reached", "clear errors"]);
        let mut dead = incident(ChaosFault::Kill, reads(100));
        dead.all.counts[0] = cut;
        assert!(broken(&[dead.clone()]).is_empty());
        dead.fault = ChaosFault::Pause;
        assert_eq!(broken(&[dead]), ["nodes reached", "clear errors"]);
        let mut twice = incident(ChaosFault::KillInFill, reads(100));
        twice.all.counts[2] = cut;
        twice.second = Some(SecondKill { node: 2, role: FillRole::Source, hit: true });
        assert!(broken(&[twice]).is_empty());
    }

    #[test]
    fn a_fault_is_noticed_soon_and_a_short_pause_costs_no_incarnation() {
        let good = |fault| incident(fault, reads(100));
        assert_eq!(broken(&[Incident { noticed: None, ..good(ChaosFault::Pause) }]), ["faults noticed"]);
        assert!(broken(&[Incident { noticed: None, ..good(ChaosFault::Blink) }]).is_empty());
        let late = |fault| Incident { noticed: Some([1.0, 3.5]), ..good(fault) };
        assert_eq!(broken(&[late(ChaosFault::Kill)]), ["deaths noticed, p50"]);
        assert!(broken(&[late(ChaosFault::Pause)]).is_empty());
        assert!(broken(&[Incident { given_up: 1, ..good(ChaosFault::Pause) }]).is_empty());
        assert_eq!(broken(&[Incident { given_up: 1, ..good(ChaosFault::Blink) }]), ["short pauses pass"]);
    }

    #[test]
    fn a_fault_that_missed_its_aim_is_told() {
        let hit = |hit| Some(SecondKill { node: 2, role: FillRole::Target, hit });
        let with = |second| Incident { second, ..incident(ChaosFault::KillInFill, reads(100)) };
        assert!(broken(&[with(hit(false)), with(hit(true))]).is_empty(), "one is enough");
        assert_eq!(broken(&[with(hit(false)), with(None)]), ["kills in fills"]);
        let mut idle = incident(ChaosFault::Pause, reads(100));
        idle.all.held = Default::default();
        assert_eq!(broken(&[idle]), ["asked while stopped"]);
    }

    #[test]
    fn a_copy_that_is_missing_when_all_is_whole_breaks_a_promise() {
        let with = |copies| Incident { copies, ..incident(ChaosFault::Kill, reads(100)) };
        assert!(broken(&[with((18, 15)), with((15, 15))]).is_empty());
        assert_eq!(broken(&[with((18, 15)), with((14, 15))]), ["whole means filled"]);
    }

    #[test]
    fn moves_are_cheap_even_and_free_of_errors() {
        let moved = |bytes, per_node: [u64; 2]| {
            let mut one = incident(ChaosFault::Join, reads(100));
            one.moved = Some(super::super::course::MovedCopies {
                bytes,
                ideal: 100,
                per_node: per_node.into(),
                ..Default::default()
            });
            one
        };
        let mut good = moved(110, [50, 51]);
        good.all.counts[0].refused = 0;
        assert!(broken(&[good.clone()]).is_empty());
        assert_eq!(broken(&[moved(0, [50, 51])]), ["bytes moved"]);
        assert_eq!(broken(&[moved(130, [50, 51])]), ["bytes moved"]);
        assert_eq!(broken(&[moved(110, [50, 60])]), ["max/mean shards"]);
        good.all.errors.insert("TIMEOUT".into(), 1);
        assert_eq!(broken(&[good]), ["errors while they move"]);
    }

    #[test]
    fn each_contradiction_that_clients_saw_has_its_promise() {
        let broken = |all: fn(&mut Observations), last: fn(&mut Observations)| {
            let counts = vec![reads(1)];
            let mut seen = [(); 2].map(|()| Observations { counts: counts.clone(), ..Observations::default() });
            all(&mut seen[0]);
            last(&mut seen[1]);
            let mut verdict = Verdict::default();
            verdict.clean(&seen[0], &seen[1]);
            verdict.promises.iter().filter(|(_, kept, _)| !kept).map(|(name, ..)| *name).collect::<Vec<_>>()
        };
        assert!(broken(|_| (), |last| last.cold = (1, 4)).is_empty());
        assert!(
            broken(|all| _ = all.errors.insert("TIMEOUT".into(), 1), |_| ()).is_empty(),
            "the load may meet errors"
        );
        assert_eq!(broken(|all| all.lost = 1, |last| last.lost = 1), ["lost writes"]);
        assert_eq!(broken(|_| (), |last| last.resurrected = 1), ["deletions undone"]);
        assert_eq!(broken(|all| all.unmade = 1, |_| ()), ["refused writes found"]);
        assert_eq!(broken(|all| all.miscounted = 1, |_| ()), ["increments miscounted"]);
        assert_eq!(broken(|_| (), |last| _ = last.errors.insert("TIMEOUT".into(), 1)), ["whole means served"]);
        assert_eq!(broken(|_| (), |last| last.counts[0].unreached = 1), ["whole means served"]);
        assert_eq!(broken(|_| (), |last| last.cold = (0, 4)), ["cold keys"]);
        assert_eq!(broken(|all| all.counts.clear(), |_| ()), ["acknowledged"]);
    }

    #[test]
    fn quantiles_of_few_figures_are_among_them() {
        let of = |times: &[u32]| Quantiles::of(times.iter().map(|&time| f64::from(time)));
        let forty = of(&(1..=40).rev().collect::<Vec<_>>());
        assert_eq!([0.5, 0.99, 1.0].map(|quantile| forty.at(quantile)), [20.0, 40.0, 40.0]);
        assert_eq!(forty.json(), json!({"p50": 20.0, "p95": 38.0, "p99": 40.0, "max": 40.0}));
        assert_eq!((of(&[]).at(0.5), of(&[3]).at(0.0)), (0.0, 3.0));
    }
}
