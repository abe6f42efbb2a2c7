//! The course of a run: faults happen one after the other while clients work, and each is recorded as an
//! [`Incident`].
//!
//! This file has what all faults share: choosing the nodes, asking the others whether they notice, watching the
//! clients meanwhile, and waiting until the cluster is complete again. Not here: the faults ([`super::fault`]) and
//! their evaluation ([`super::promises`]).

use std::collections::BTreeSet;
use std::fmt;
use std::time::{Duration, Instant};

use rand::seq::{IndexedRandom, SliceRandom};
use serde_json::{Value, json};

use super::clients::ChaosClients;
use super::collections::{CollectionWriters, WrittenCollections};
use super::copies::MapSide;
use super::fault::{ChaosFault, Damage};
use super::fills::{FillRole, SecondKill};
use super::findings::Findings;
use super::histories::KeyHistories;
use super::hot_keys::HotKeyReaders;
use super::leases::{LeaseClients, LeaseUse};
use super::observations::{Observations, OperationCounts};
use super::pressure::half_alive::zone_of;
use super::probes::{MOST_PROBES, ProbedShard, ShardProbes};
use super::regrouping::{RuleChanger, RuleChanges};
use super::saturation::{self, Saturation};
use super::scene::Scene;
use super::schedule::PlannedFault;
use super::transactions::{TransactionClients, TransactionRecord};
use super::{ChaosArgs, WHOLE, copies, mismatches};
use crate::figures::failure::RunFailure;
use crate::figures::{interrupt, units};
use crate::servers::mode::ClusterMode;

/// How long the clients are watched without faults: at the beginning, and after copies have moved.
const REST: Duration = Duration::from_secs(4);
/// Time limit for the others to notice a death.
const NOTICED: Duration = Duration::from_secs(60);
const GLANCE: Duration = Duration::from_millis(20);
/// How often the acknowledged writes are counted while a fault waits for them.
const TALLY: Duration = Duration::from_millis(100);

/// A period in which clients were watched.
#[derive(Clone, Debug, Default)]
pub(super) struct Stretch {
    pub(super) seconds: f64,
    pub(super) seen: Observations,
}

impl Stretch {
    fn add(&mut self, other: Stretch) {
        self.seconds += other.seconds;
        self.seen.add(&other.seen);
    }
}

/// Copies that moved because the members changed.
#[derive(Clone, Debug, Default)]
pub(super) struct MovedCopies {
    pub(super) copies: usize,
    pub(super) bytes: u64,
    /// The bytes for a single transfer of each copy.
    pub(super) ideal: u64,
    /// Copies on each node afterwards.
    pub(super) per_node: Vec<u64>,
    /// Observations of the clients afterwards.
    pub(super) rest: Observations,
}

/// The record of a fault.
#[derive(Clone, Debug)]
pub(super) struct Incident {
    pub(super) fault: ChaosFault,
    /// The nodes that it affected, in order, and the total number of nodes.
    pub(super) hit: Vec<usize>,
    pub(super) nodes: usize,
    /// How often it was repeated.
    pub(super) times: usize,
    pub(super) second: Option<SecondKill>,
    /// Whether it affected the leader of the control plane.
    pub(super) hit_leader: bool,
    /// Some of the shards whose primary it affected.
    pub(super) probed: Vec<ProbedShard>,
    /// Only of [`ChaosFault::Load`].
    pub(super) saturation: Option<Saturation>,
    /// The share of shards for which the other nodes have a quorum, and that for the affected nodes.
    pub(super) shards: [f64; 2],
    /// The part of the affected nodes' share that a move holds up: [`copies::QuorumShare::held_up`].
    pub(super) held_up: f64,
    /// Seconds until the first and the last of the other nodes noticed it.
    pub(super) noticed: Option<[f64; 2]>,
    /// From then until the fault ended.
    pub(super) during: Stretch,
    /// From the end of the fault until everything was complete.
    pub(super) healing: Stretch,
    /// Seconds from the end of the fault until there was one cluster again, if data survived, and until all was
    /// complete.
    pub(super) rejoined: Option<f64>,
    pub(super) whole: f64,
    /// Number of running processes whose incarnations the cluster gave up.
    pub(super) given_up: usize,
    /// Copies of the entries when all was complete, and the expected number.
    pub(super) copies: (u64, u64),
    pub(super) moved: Option<MovedCopies>,
    /// From the start of the fault until everything was complete.
    pub(super) all: Observations,
}

impl Incident {
    /// All affected nodes, including the second one that was killed.
    pub(super) fn victims(&self) -> Vec<usize> {
        self.hit.iter().copied().chain(self.second.map(|second| second.node)).collect()
    }

    /// The period in which the other nodes must continue to work: they know of the fault, and it is not over yet.
    /// After a death, this is the time in which copies are replaced.
    pub(super) fn tested(&self) -> &Stretch {
        if self.fault.damage() == Damage::Death { &self.healing } else { &self.during }
    }

    /// The share of successful operations at the other nodes in that period.
    pub(super) fn share_of_others(&self) -> f64 {
        self.tested().seen.without(&self.victims()).share()
    }

    /// The share of successful operations at the affected nodes.
    pub(super) fn share_of_hit(&self) -> f64 {
        self.counts_of_hit().share()
    }

    /// The longest time for which a probed shard took no writes, in seconds.
    pub(super) fn longest_gap(&self) -> Option<f64> {
        self.probed.iter().map(|shard| shard.gap_s).reduce(f64::max)
    }

    /// The operations at the affected nodes in the tested period.
    pub(super) fn counts_of_hit(&self) -> OperationCounts {
        let seen = &self.tested().seen;
        let mut counts = OperationCounts::default();
        self.hit.iter().filter_map(|&node| seen.counts.get(node)).for_each(|of| counts.add(of));
        counts
    }

    /// The longest time until a request succeeded, in seconds: for plain requests, and for increments. `None` for
    /// faults during which clients do not repeat their requests.
    pub(super) fn until_success(&self) -> Option<[f64; 2]> {
        self.fault.spares_a_majority().then(|| self.all.until_success.map(|time| time.as_secs_f64()))
    }

    pub(super) fn json(&self) -> Value {
        let moved = self.moved.as_ref().map(|moved| {
            json!({"copies": moved.copies, "bytes": moved.bytes, "ideal_bytes": moved.ideal, "copies_per_node": moved.per_node,
                   "took": self.all.took.percentiles(), "took_at_rest": moved.rest.took.percentiles()})
        });
        json!({"fault": self.fault, "nodes": self.hit, "times": self.times, "second": self.second,
               "leader": self.hit_leader, "probed": self.probed, "full_load": self.saturation,
               "noticed_s": self.noticed, "lasted_s": self.during.seconds, "rejoined_s": self.rejoined, "whole_s": self.whole,
               "shards": self.shards, "held_up": self.held_up, "done": [self.share_of_others(), self.share_of_hit()],
               "given_up": self.given_up, "copies": self.copies.0, "copies_wanted": self.copies.1, "moved": moved,
               "longest_s": self.all.longest(), "held": self.all.held, "unserved_s": self.all.unserved.map(|time| time.as_secs_f64()),
               "until_success_s": self.until_success(), "counts": self.all.total(), "errors": self.all.errors})
    }
}

impl fmt::Display for Incident {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(Saturation { per_second, failovers, .. }) = self.saturation {
            let (rate, clients) = (units::rate(per_second), self.all.in_words());
            return write!(
                f,
                "Load of {rate}; {failovers} shards got another primary; the clients beside it: {clients}"
            );
        }
        write!(f, "{:?} of {:?}{}", self.fault, self.hit, if self.hit_leader { " (leader)" } else { "" })?;
        if let Some(SecondKill { node, role, hit }) = self.second {
            let role = if role == FillRole::Target { "which was being filled" } else { "a source" };
            write!(f, ", then of {node}, {role}, {} copies were filled", if hit { "while" } else { "just after" })?;
        }
        if let Some([first, last]) = self.noticed {
            write!(f, "; noticed after {first:.2} s by one and {last:.2} s by all")?;
        }
        if self.fault.is_sudden() {
            let [done, shards] = [self.share_of_others(), self.shards[0]].map(|share| share * 100.0);
            write!(f, "; the others served {done:.1} % of operations with a quorum for {shards:.0} % of shards")?;
        }
        if let Some(moved) = &self.moved {
            let ratio = moved.bytes as f64 / moved.ideal.max(1) as f64;
            write!(
                f,
                "; {} copies moved with {}, {ratio:.2}x the ideal",
                moved.copies,
                units::bytes(moved.bytes as f64)
            )?;
        }
        if self.fault.spares_a_majority() {
            let [plain, depending] = self.all.unserved.map(|time| time.as_secs_f64());
            write!(f, "; longest time without service: {plain:.2} s for a key, {depending:.2} s for a counter")?;
        }
        if let Some(gap) = self.longest_gap() {
            write!(f, "; its shards took writes again within {gap:.2} s")?;
        }
        if self.given_up > 0 {
            write!(f, "; {} nodes given up", self.given_up)?;
        }
        let (whole, longest) = (self.whole, self.all.longest());
        write!(
            f,
            "; all copies complete {whole:.2} s after its end, longest operation {longest:.2} s; {}",
            self.all.in_words()
        )
    }
}

/// The record of a whole run.
pub(super) struct ChaosRecord {
    pub(super) mode: ClusterMode,
    /// Under the log: the most mismatches that the nodes reported at a time, and the shards that differ at the end.
    pub(super) mismatches: Option<[u64; 2]>,
    /// Hits of the hot-key caches, if they are on.
    pub(super) hot_key_hits: Option<u64>,
    pub(super) incidents: Vec<Incident>,
    /// Observations without faults: at the beginning, and after copies have moved.
    pub(super) calm: Observations,
    /// Observations of the whole run, and of the final read of every key.
    pub(super) all: Observations,
    pub(super) last: Observations,
    /// Every operation of the clients, if linearizability is demanded.
    pub(super) histories: Option<KeyHistories>,
    pub(super) collections: Option<WrittenCollections>,
    pub(super) transactions: Option<TransactionRecord>,
    pub(super) rule_changes: Option<RuleChanges>,
    pub(super) leases: Option<LeaseUse>,
}

/// Founds a cluster, puts load on it and causes all planned faults, until a contradiction is found or somebody
/// presses Ctrl-C.
pub(super) fn run(
    args: &ChaosArgs,
    planned: &[PlannedFault],
    scene: &mut Scene<'_>,
    keeps_directories: bool,
) -> Result<ChaosRecord, RunFailure> {
    let nodes = &mut *scene.nodes;
    nodes.found(args.nodes, WHOLE)?;
    let mode = nodes.mode()?;
    if mode == ClusterMode::Log {
        nodes.wait_until_settled(WHOLE)?;
    } else if let Some(planned) = planned.iter().find(|planned| planned.fault.damage() == Damage::Pressure) {
        return Err(RunFailure::Usage(format!("{} needs --replication log", planned.fault.name())));
    }
    eprintln!("{} nodes are up, and every shard has all its copies; replication: {}", args.nodes, mode.name());
    args.entries.write(nodes)?;
    let clients = ChaosClients::start(&args.load, mode, nodes.clients(), args.nodes);
    let readers = args.hot_key_cache.then(|| HotKeyReaders::start(&nodes.clients(), args.load.clients()));
    let has_collections = mode == ClusterMode::Log && !args.no_collections;
    let writers = has_collections.then(|| CollectionWriters::start(&nodes.clients(), args.load.seed));
    let lease_clients = args.read_leases.then(|| LeaseClients::start(&nodes.clients(), args.embedded, args.load.seed));
    let rule_changer = args.regroup.then(|| RuleChanger::start(&nodes.clients()));
    let transactions =
        args.transactions.map(|_| TransactionClients::start(&nodes.clients(), 4 * args.load.clients(), args.load.seed));
    std::thread::sleep(REST);
    let all = clients.take();
    eprintln!("before: {}", all.in_words());
    let mut record = ChaosRecord {
        mode,
        mismatches: None,
        hot_key_hits: None,
        incidents: Vec::new(),
        calm: all.clone(),
        all,
        last: Observations::default(),
        histories: None,
        collections: None,
        transactions: None,
        rule_changes: None,
        leases: None,
    };
    let mut course = Course { args, mode, mismatches: 0, writers, clients, scene, drained: BTreeSet::new() };
    for (at, fault) in planned.iter().enumerate() {
        if interrupt::requested() {
            break;
        }
        if let Some(transport) = args.peer_transport {
            transport.wait_until_used(course.scene.nodes)?;
        }
        course.wait_for_writes(args.writes * (at as u64 + 1) / planned.len() as u64, &mut record.all)?;
        if let Some((clients, count)) = transactions.as_ref().zip(args.transactions) {
            course.wait_for_transactions(clients, count * (at as u64 + 1) / planned.len() as u64, &mut record.all)?;
        }
        if keeps_directories {
            course.copy_a_directory(&mut record.all)?;
        }
        let nth = record.incidents.iter().filter(|one| one.fault == fault.fault).count();
        let incident = course.strike(fault, nth)?;
        eprintln!("{:>2}: {incident}", at + 1);
        incident.all.told.iter().for_each(|told| eprintln!("  {told}"));
        record.all.add(&incident.all);
        if let Some(moved) = &incident.moved {
            record.calm.add(&moved.rest);
            record.all.add(&moved.rest);
        }
        let goes_on = incident.all.is_clean();
        record.incidents.push(incident);
        if !goes_on {
            break;
        }
    }
    let (nodes, (rested, rest)) = (&mut *course.scene.nodes, course.clients.stop());
    record.all.add(&rest);
    record.collections = course.writers.map(CollectionWriters::stop);
    record.rule_changes = rule_changer.map(RuleChanger::stop);
    record.transactions = transactions.map(TransactionClients::stop);
    nodes.wait_until_whole(WHOLE)?;
    record.transactions.iter_mut().try_for_each(|transactions| transactions.read_back(nodes))?;
    (record.last, record.histories) = rested.check(&nodes.live());
    record.leases = lease_clients.map(|clients| clients.stop(&mut record.histories));
    record.collections.iter_mut().try_for_each(|collections| collections.read_back(nodes))?;
    record.hot_key_hits = readers.map(HotKeyReaders::stop);
    if mode == ClusterMode::Log {
        let differ = mismatches::compared(nodes)?;
        record.mismatches = Some([course.mismatches.max(mismatches::counted(nodes)?), differ]);
    }
    Ok(record)
}

/// Clients at work while faults happen.
struct Course<'a, 'b> {
    args: &'a ChaosArgs,
    mode: ClusterMode,
    /// The most mismatches that the nodes have reported at a time.
    mismatches: u64,
    writers: Option<CollectionWriters>,
    clients: ChaosClients,
    scene: &'a mut Scene<'b>,
    /// Nodes that were drained.
    drained: BTreeSet<usize>,
}

impl Course<'_, '_> {
    /// Waits until so many transactions are committed, or until a whole rest has passed without one.
    fn wait_for_transactions(
        &mut self,
        clients: &TransactionClients,
        count: u64,
        all: &mut Observations,
    ) -> Result<(), RunFailure> {
        let mut before = None;
        while clients.committed() < count && before.replace(clients.committed()) != before && !interrupt::requested() {
            std::thread::sleep(REST);
            all.add(&self.clients.take());
            self.scene.nodes.check()?;
        }
        Ok(())
    }

    /// Pauses a random node, and keeps its directory as a crash at this moment would leave it.
    fn copy_a_directory(&mut self, all: &mut Observations) -> Result<(), RunFailure> {
        let hit = [*self.scene.nodes.live().choose(&mut self.scene.random).expect("nodes run")];
        ChaosFault::Pause.begin(&hit, self.scene, &self.clients)?;
        // The signal takes a moment.
        nap(GLANCE);
        self.scene.directories.keep(self.scene.nodes, hit[0], &mut self.scene.random)?;
        ChaosFault::Pause.end(&hit, self.scene, &self.clients)?;
        self.scene.nodes.wait_until_whole(WHOLE)?;
        all.add(&self.clients.take());
        Ok(())
    }

    /// Adds the clients' observations to `all` until that has so many acknowledged writes, or a contradiction.
    fn wait_for_writes(&self, writes: u64, all: &mut Observations) -> Result<(), RunFailure> {
        let (nodes, mut deadline) = (&*self.scene.nodes, Instant::now() + WHOLE);
        loop {
            let seen = self.clients.take();
            all.add(&seen);
            if all.total().written() >= writes || !all.is_clean() {
                return Ok(());
            }
            if seen.total().written() > 0 {
                deadline = Instant::now() + WHOLE;
            }
            nodes.pause(deadline, nodes.live()[0], "acknowledges no writes")?;
            nap(TALLY);
        }
    }

    /// Causes the `nth` fault of its kind, and waits until everything is complete again.
    fn strike(&mut self, planned: &PlannedFault, nth: usize) -> Result<Incident, RunFailure> {
        let (fault, damage, live) = (planned.fault, planned.fault.damage(), self.scene.nodes.live());
        let mut hit = self.choose(planned, &live, nth)?;
        let others: Vec<usize> = live.iter().copied().filter(|at| !hit.contains(at)).collect();
        let (mut shares, mut incarnations, mut placed) = (None, Vec::new(), None);
        if damage == Damage::Move {
            placed = Some((
                copies::incarnations_and_shards(self.scene.nodes)?,
                copies::sent_bytes(self.scene.nodes, self.mode)?,
            ));
        } else if fault.is_sudden() {
            incarnations = self.incarnations(others[0], &hit)?;
            shares = Some(self.shares(&others, &hit)?);
        }

        let (mut hit_leader, mut probes, mut saturation) = (false, None, None);
        if fault.is_sudden() || damage == Damage::Handover {
            let side = MapSide::ask(self.scene.nodes, &hit)?;
            hit_leader = (0..hit.len()).any(|nth| side.is_leader(nth));
            probes = self.probe(&others)?;
        }

        let (mut all, mut during) = (self.clients.take(), Stretch::default());
        let (mut noticed, mut second, mut ended) = (None, None, Instant::now());
        let mut victims = hit.clone();
        self.clients.insist(fault.spares_a_majority());
        for (at, &[lasts, rest]) in planned.beats.iter().enumerate() {
            if self.mode == ClusterMode::Log {
                self.mismatches = self.mismatches.max(mismatches::counted(self.scene.nodes)?);
            }
            fault.begin(&hit, self.scene, &self.clients)?;
            let mut start = Instant::now();
            let end = start + lasts;
            all.add(&self.clients.take());
            if fault.is_noticed() {
                let patience = if damage == Damage::Death { NOTICED } else { lasts };
                let nodes = &*self.scene.nodes;
                let (times, status) = std::thread::scope(|threads| {
                    let status = threads.spawn(|| (fault == ChaosFault::Pause).then(|| nodes.ask(others[0], "STATUS")));
                    (self.until_noticed(damage, &others, &hit, patience), status.join().expect("asking does not panic"))
                });
                noticed = times;
                if let Some(status) = status {
                    check_first_status(&mut self.scene.findings, &hit, status);
                }
                if damage == Damage::Cut {
                    // Shards may have moved until the cut. Each side goes by its own map now.
                    shares = Some(self.shares(&others, &hit)?);
                }
                all.add(&self.clients.take());
                start = Instant::now();
            }
            match damage {
                Damage::Strain => saturation = Some(saturation::run(self.scene.nodes, lasts)?),
                Damage::Pressure => fault.press(&hit, nth, lasts, self.scene)?,
                _ => nap(end.saturating_duration_since(start)),
            }
            during.add(Stretch { seconds: start.elapsed().as_secs_f64(), seen: self.clients.take() });
            ended = Instant::now();
            second = fault.end(&hit, self.scene, &self.clients)?;
            if at + 1 < planned.beats.len() {
                nap(rest);
                all.add(&self.clients.take());
                if damage == Damage::Handover {
                    hit = self.choose(planned, &live, nth + at + 1)?;
                    victims.extend(&hit);
                }
            }
        }

        let mut rejoined = None;
        if matches!(damage, Damage::Stillness | Damage::Cut) {
            self.scene.nodes.wait_until_one_cluster(WHOLE, hit[0], "does not see all nodes in one cluster again")?;
            rejoined = Some(ended.elapsed().as_secs_f64());
        }
        self.scene.nodes.wait_until_whole(WHOLE)?;
        self.clients.insist(false);
        let whole = ended.elapsed().as_secs_f64();
        let healing = Stretch { seconds: whole, seen: self.clients.take() };
        let probed = probes.map(ShardProbes::stop).unwrap_or_default();
        all.add(&during.seen);
        all.add(&healing.seen);
        let given_up = match rejoined {
            Some(_) => self
                .incarnations(others[0], &hit)?
                .iter()
                .zip(&incarnations)
                .filter(|(now, before)| now != before)
                .count(),
            None => 0,
        };
        let moved = placed.map(|(before, sent)| self.moved(&before, sent)).transpose()?;
        let what = "does not list its entries";
        let count = || self.args.entries.copies(self.scene.nodes, self.args.regroup);
        let copies = self.scene.nodes.wait(WHOLE, hit[0], what, count)?;
        let times = planned.beats.len();
        Ok(Incident {
            fault,
            hit: victims,
            nodes: live.len(),
            times,
            second,
            hit_leader,
            probed,
            saturation,
            shards: shares.map_or([1.0, 0.0], |shares| shares.map(|share| share.held)),
            held_up: shares.map_or(0.0, |[_, hit]| hit.held_up),
            noticed,
            during,
            healing,
            rejoined,
            whole,
            given_up,
            copies,
            moved,
            all,
        })
    }

    /// Starts probes at the nodes `others`, on shards that these are to take over.
    fn probe(&mut self, others: &[usize]) -> Result<Option<ShardProbes>, RunFailure> {
        if others.is_empty() {
            return Ok(None);
        }
        let nodes = &*self.scene.nodes;
        let all = MapSide::ask(nodes, others)?.can_take_over();
        let shards: Vec<usize> = all.iter().copied().step_by(all.len().div_ceil(MOST_PROBES).max(1)).collect();
        let addresses: Vec<_> = others.iter().map(|&at| nodes.clients()[at]).collect();
        Ok(Some(ShardProbes::start(&shards, self.args.each.shards() as usize, &addresses)))
    }

    /// Chooses the nodes for the `nth` fault of its kind: random ones, or for a join the next ones that do not run yet.
    ///
    /// Under the log, the first of each four faults affects the leader, and the next two a primary: a node that has
    /// just come back is neither, and its loss needs no failover.
    fn choose(&mut self, planned: &PlannedFault, live: &[usize], nth: usize) -> Result<Vec<usize>, RunFailure> {
        let mut hit: Vec<usize> = match planned.fault {
            ChaosFault::Join => (0..self.scene.nodes.count()).filter(|at| !live.contains(at)).collect(),
            _ => live.iter().copied().filter(|at| !self.drained.contains(at)).collect(),
        };
        if planned.fault.is_sudden() {
            copies::wait_for_voters(self.scene.nodes, &hit)?;
        }
        if planned.fault != ChaosFault::Join {
            hit.shuffle(&mut self.scene.random);
        }
        let needs_primary = planned.fault == ChaosFault::Busy;
        if self.mode == ClusterMode::Log && (planned.fault.is_sudden() || needs_primary) && !hit.is_empty() {
            let side = MapSide::ask(self.scene.nodes, &hit)?;
            let is_wanted = |&at: &usize| match nth % 4 {
                _ if needs_primary => side.is_primary(at),
                0 => side.is_leader(at),
                1 | 2 => side.is_primary(at),
                _ => true,
            };
            let first = (0..hit.len()).find(is_wanted).unwrap_or(0);
            hit.swap(0, first);
        }
        if hit.len() < planned.hit {
            return Err(RunFailure::Usage(format!(
                "{:?}: only {} nodes are left for this fault",
                planned.fault,
                hit.len()
            )));
        }
        hit.truncate(planned.hit);
        if planned.fault == ChaosFault::ZoneLoss {
            let zone = |at| zone_of(at, self.scene.nodes.count());
            hit = live.iter().copied().filter(|&at| zone(at) == zone(hit[0])).collect();
        }
        if planned.fault == ChaosFault::Drain {
            self.drained.extend(&hit);
        }
        Ok(hit)
    }

    /// The shards for which each side has a quorum.
    fn shares(&self, others: &[usize], hit: &[usize]) -> Result<[copies::QuorumShare; 2], RunFailure> {
        let share = |side| MapSide::ask(self.scene.nodes, side).map(|side| side.share(self.mode));
        Ok([share(others)?, share(hit)?])
    }

    /// The numbers of these nodes' current incarnations.
    fn incarnations(&self, asked: usize, of: &[usize]) -> Result<Vec<u64>, RunFailure> {
        let (nodes, what) = (&*self.scene.nodes, "does not know the nodes for the next fault");
        of.iter().map(|&at| nodes.wait(WHOLE, asked, what, || nodes.incarnation(asked, at).map(|(no, _)| no))).collect()
    }

    /// Waits until each of `others` considers all of `hit` unreachable; if a network is cut, also the other way
    /// round. Returns the seconds until the first and the last of them did, or `None` if it took longer than
    /// `patience`.
    fn until_noticed(&self, damage: Damage, others: &[usize], hit: &[usize], patience: Duration) -> Option<[f64; 2]> {
        let (start, nodes) = (Instant::now(), &*self.scene.nodes);
        let mut left: Vec<(usize, &[usize])> = others.iter().map(|&asked| (asked, hit)).collect();
        if damage == Damage::Cut {
            left.extend(hit.iter().map(|&asked| (asked, others)));
        }
        let (count, mut first) = (left.len(), None);
        while !left.is_empty() {
            if start.elapsed() > patience || interrupt::requested() {
                return None;
            }
            let reaches = |asked: usize, of: usize| nodes.incarnation(asked, of).is_some_and(|(_, alive)| alive);
            // A node that does not answer has not reported that they are gone.
            left.retain(|&(asked, gone)| {
                nodes.ask(asked, "MEMBERS").is_none() || gone.iter().any(|&node| reaches(asked, node))
            });
            if left.len() < count {
                first.get_or_insert(start.elapsed());
            }
            std::thread::sleep(GLANCE);
        }
        Some([first.unwrap_or_default().as_secs_f64(), start.elapsed().as_secs_f64()])
    }

    /// Counts the copies that have moved since `before`, and then watches the clients for a while without moves.
    fn moved(&self, before: &BTreeSet<(u64, u64)>, sent: u64) -> Result<MovedCopies, RunFailure> {
        let nodes = &*self.scene.nodes;
        let copies = copies::incarnations_and_shards(nodes)?.difference(before).count();
        let bytes = copies::sent_bytes(nodes, self.mode)? - sent;
        let stored = self.args.entries.bytes() + self.writers.as_ref().map_or(0, CollectionWriters::bytes);
        let ideal = copies as u64 * stored / u64::from(self.args.each.shards());
        let per_node = nodes.wait(WHOLE, nodes.live()[0], "does not list its members", || copies::per_node(nodes))?;
        std::thread::sleep(REST);
        Ok(MovedCopies { copies, bytes, ideal, per_node, rest: self.clients.take() })
    }
}

/// Checks the status that another node has given right after the nodes `hit` were paused.
fn check_first_status(findings: &mut Findings, hit: &[usize], status: Option<Value>) {
    let state = status.as_ref().and_then(|status| status["state"].as_str());
    let seen = format!("{hit:?} are paused; another node says {state:?}");
    findings.check("status shows a pause", state.is_some_and(|state| state != "ok"), seen);
}

/// Sleeps, unless the run is interrupted.
fn nap(time: Duration) {
    let start = Instant::now();
    while start.elapsed() < time && !interrupt::requested() {
        std::thread::sleep(GLANCE.min(time.saturating_sub(start.elapsed())));
    }
}
