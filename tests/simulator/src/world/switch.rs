//! Worlds that are founded leaderless, and that an operator switches to the replicated log.
//!
//! The order is given until it is done, and each stage may draw a fault of its own. The clients are
//! those of a leaderless world throughout. Their history is judged in two parts:
//!
//! ```text
//!   leaderless operations ──▶ a read of what the sealed copies hold │ a write of the same ──▶ operations of the log
//!   the rules of `history`                                          │ linearizable
//! ```

use std::collections::{BTreeMap, BTreeSet};

use gridkv_cluster::log::{LogLimits, LogRequest, RequestError, RequestKind, RequestRun, RequestRunner};
use gridkv_cluster::map::{HIGHEST_VERSION, MapChange, ReplicationMode, SwitchStage, SwitchStep};
use gridkv_cluster::quorum::Quorums;
use gridkv_engine::hlc::Version;
use gridkv_engine::record::Entry;

use super::*;
use crate::options::Fault;

/// The random stream of these options.
const SWITCH: u64 = 30;

impl Options {
    /// Draws a world that switches. It has few faults besides those of the stages, or it would never be at rest.
    pub fn of_switch(seed: u64, seconds: u64) -> Options {
        let (mut options, r) = (Options::draw(seed, seconds).with_planes(), &mut Random::new(seed, SWITCH));
        if options.quorums.w == options.quorums.n {
            // The faults would kill more nodes than the log bears.
            options.quorums = Quorums { w: 2, r: 2, ..options.quorums };
        }
        let share = *r.pick(&[0, 100, 300]);
        options.faults.retain(|fault| r.chance(share) || fault.at > seconds * 700);
        // The pause has a second for two maps and a comparison.
        (options.delay_us, options.map_ms) = (options.delay_us.min(30_000), options.map_ms.min(300));
        Options { switches: true, loss: options.loss.min(*r.pick(&[0, 10, 300])), ..options }
    }
}

/// What a world knows about its switch.
#[derive(Debug, Default)]
pub(super) struct SwitchWorld {
    /// For each core of a node, the last epoch in which it has said that it is ready.
    ready: BTreeMap<(usize, usize), u64>,
    /// When the map with the log was chosen, and a read of each key in the sealed copies.
    done: Option<(u64, Vec<Op>)>,
    /// The operations that the log has run.
    logged: BTreeSet<usize>,
    /// The results of their runs. A reply is a place in it.
    results: Vec<Came>,
}

/// Runs the clients' operations under the log. A request is the number of one.
struct OpRunner<'a> {
    ops: &'a [Op],
    results: &'a mut Vec<Came>,
    value_bytes: usize,
    ended: Vec<(u64, Came)>,
}

fn number(bytes: &[u8]) -> usize {
    u64::from_le_bytes(bytes.try_into().expect("requests and replies are numbers")) as usize
}

fn seen(entry: Entry<'_>) -> Seen {
    Seen { value: value_of(entry.value), version: entry.version, expires_at: entry.expires_at }
}

impl RequestRunner for OpRunner<'_> {
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        let op = &self.ops[number(request)];
        each(&key_of(op.key, op.is_counter));
    }

    fn run(&mut self, RequestRun { store, request, wall, .. }: RequestRun<'_>, reply: &mut Vec<u8>) {
        let op = &self.ops[number(request)];
        let key = &key_of(op.key, op.is_counter);
        let hash = store.locate(key);
        let found = store.peek(hash, key, wall).map(seen);
        let came = match op.asked {
            Asked::Get => Ok(Came::Found(found)),
            Asked::Set { value, expires_at } => {
                store.set(hash, key, &bytes_of(value, self.value_bytes), expires_at, wall).map(Came::Written)
            }
            Asked::Erase => store.delete(hash, key, wall).map(|_| Came::Written(Version::ZERO)),
            Asked::Delete => store.delete(hash, key, wall).map(Came::Deleted),
            Asked::Count => {
                let count = found.map_or(0, |found| found.value) + 1;
                store.set(hash, key, &count.to_le_bytes(), 0, wall).map(|_| Came::Counted(count))
            }
        };
        reply.extend((self.results.len() as u64).to_le_bytes());
        self.results.push(came.unwrap_or(Came::Failed));
    }

    fn refuse_as_too_large(&mut self, _: &mut Vec<u8>) {
        panic!("no request of these clients is large");
    }

    fn finish(&mut self, token: u64, _: &[u8], result: Result<&[u8], RequestError>) {
        let came = match result {
            Ok(reply) => self.results[number(reply)],
            Err(RequestError::Failed(_)) => Came::Failed,
            Err(RequestError::Unknown | RequestError::ReplyLost) => Came::Unknown,
        };
        self.ended.push((token, came));
    }
}

impl World {
    /// Raises the cluster version, or begins the switch.
    pub(super) fn order_switch(&mut self) {
        if self.switch.done.is_some() || self.looking {
            return;
        }
        let after = self.random.within(200, 1500) * MS;
        self.push(after, What::OrderSwitch);
        let is_due = self.time > 4000 * MS && (!self.healed || self.must_switch());
        let Some(shell) = self.shell().filter(|_| is_due) else { return };
        let (now, token) = (self.nodes[shell].now(self.time), self.random.next());
        let Some(plane::Plane { control, out, .. }) = &mut self.nodes[shell].plane else { return };
        let Some(map) = control.map().cloned() else { return };
        if map.version < HIGHEST_VERSION {
            control.upgrade(now, token, out);
        } else if map.switch_obstacle().is_none() && map.present().all(|m| control.alive().contains(&m.no)) {
            let begin = MapChange::Switch { epoch: map.epoch, step: SwitchStep::Begin(control.me()) };
            control.propose(now, token, begin, out);
        }
        self.turn(shell);
    }

    /// Whether the switch has to succeed once all is healed. A wrong clock may have expired keys hours too early.
    fn must_switch(&self) -> bool {
        let is_drained = |m: &gridkv_cluster::map::Member| m.standing == Standing::Draining;
        !self.options.clocks_are_apart() && !self.newest.members.iter().any(is_drained)
    }

    /// Why a healed world is not at rest as far as the switch goes.
    pub(super) fn switch_unrest(&self) -> Option<String> {
        let (map, cores) = (&self.newest, || self.nodes.iter().flat_map(|node| &node.cores));
        if self.switch.done.is_some() {
            let tombstones: u64 = cores().map(|core| core.store.stats().tombstones).sum();
            return (tombstones > 0).then(|| format!("{tombstones} tombstones are left under the log"));
        }
        (map.switch.stage.is_some() || self.options.switches && self.must_switch()).then(|| {
            let ends: Vec<_> = self.nodes.iter().filter_map(|node| node.plane.as_ref()?.control.switch_end()).collect();
            format!("the cluster has not switched: {:?}, {:?}, {ends:?}", map.switch, map.switch_obstacle())
        })
    }

    /// A map is chosen, and no core has it yet.
    pub(super) fn on_switch_map(&mut self, map: &Map) {
        let stage = match (map.switch.stage, map.replication) {
            (Some(SwitchStage::Repair), _) => "stage repair",
            (Some(SwitchStage::Pause), _) => "stage pause",
            (Some(_), _) => "stage seal",
            (None, ReplicationMode::Log) if self.options.switches && self.switch.done.is_none() => {
                self.switch.done = Some((self.time, self.read_sealed_copies(map)));
                "switched"
            }
            (None, _) => return,
        };
        self.trace.note(self.time, AUTHORITY, None, || format!("switch: {stage}"));
        let left_ms = (self.options.seconds * 1000).saturating_sub(self.time / MS);
        if left_ms == 0 {
            return;
        }
        // The statistics show how often each stage was reached before healing.
        *self.stats.faults.entry(stage).or_default() += 1;
        let (r, nodes) = (&mut self.random, self.nodes.len() as u64);
        if left_ms < 1000 || !r.chance(if stage == "switched" { 700 } else { 250 }) {
            return;
        }
        let (node, other) = (r.below(nodes) as usize, r.below(nodes) as usize);
        let most = *r.pick(&[300, 1500, 7000]);
        let ms = r.within(20, most);
        let cut = (0..nodes as usize).filter(|&peer| peer != node).flat_map(|peer| [(node, peer), (peer, node)]);
        let kinds = [
            Kind::Kill { node, down_ms: ms },
            Kind::Kill { node, down_ms: 1 },
            Kind::Pause { node, ms },
            Kind::Partition { cut: cut.collect(), far: Vec::new(), ms },
            Kind::Clog { from: node, to: other, ms },
            Kind::Restart { pick: node, down_ms: ms },
        ];
        let (kind, after) = (r.pick(&kinds).clone(), r.exponential(3 * self.options.delay_us + 5 * MS));
        self.options.faults.push(Fault { at: self.time / MS, kind });
        self.push(after, What::Fault { at: self.options.faults.len() - 1, tries: 0 });
    }

    /// Reads every key in the first copy that is still there, and checks that the others have the same.
    fn read_sealed_copies(&mut self, map: &Map) -> Vec<Op> {
        let keys = (0..self.options.keys).map(|key| (key, false));
        let keys = keys.chain((0..self.options.counters).map(|key| (key, true)));
        let (wall, mut reads) = (map.switch.expired_until, Vec::new());
        for (key, is_counter) in keys {
            let (name, shard) = (key_of(key, is_counter), self.shard_of(key, is_counter));
            let mut found = Vec::new();
            for replica in &map.placement(ShardId(shard)).replicas {
                let node = &mut self.nodes[self.incarnations[&replica.node].0];
                let Some(core) = node.core_of(shard).map(|core| &mut node.cores[core]) else { continue };
                if core.shards.view().me == replica.node {
                    found.push(core.store.peek(core.store.locate(&name), &name, wall).map(seen));
                }
            }
            if found.iter().any(|other| *other != found[0]) && !self.options.is_patient {
                self.violate(Rule::EqualCopies, format!("the log starts from {found:?} for key {key}"));
            }
            let (call, end, came) = (self.time, self.time, Came::Found(*found.first().expect("a copy is left")));
            let (client, asked) = (LAST, Asked::Get);
            reads.push(Op { client, node: 0, key, is_counter, asked, quorum: true, call, end, wall, came });
        }
        reads
    }

    /// Lets an operation wait for the end of the pause, or gives it to the log. False if the core is leaderless.
    pub(super) fn begin_around_switch(&mut self, op: usize, core: usize) -> bool {
        let Op { node, key, is_counter, asked, .. } = self.history.ops[op];
        let view = self.nodes[node].cores[core].shards.view();
        if view.map.switch.is_pausing() && view.me != NodeNo(0) {
            // Its time begins when the operation does.
            self.history.ops[op].call = self.time + 5 * MS;
            self.push(5 * MS, What::Begin { op });
            return true;
        }
        if view.map.replication != ReplicationMode::Log {
            return false;
        }
        let Quorums { n, w, .. } = self.options.quorums;
        let (kind, level) = match asked {
            Asked::Get => (RequestKind::Read, Level::Quorum),
            // Below a majority it would be answered before its commit.
            Asked::Set { .. } | Asked::Erase => {
                (RequestKind::Blind, if w > n / 2 { Level::Quorum } else { Level::All })
            }
            Asked::Delete | Asked::Count => (RequestKind::Conditional, Level::Quorum),
        };
        self.history.ops[op].quorum = true;
        self.switch.logged.insert(op);
        let (now, token) = (self.nodes[node].now(self.time), self.nodes[node].token(Pending::Plain(op)));
        let Core { shards, store, .. } = &mut self.nodes[node].cores[core];
        let (hash, bytes) = (store.locate(&key_of(key, is_counter)), (op as u64).to_le_bytes());
        let log = shards.log_mut().expect("its map has the log");
        log.begin(now, LogRequest { token, hash, kind, level, bytes: &[&bytes] });
        self.drain(node, core);
        true
    }

    /// Runs the turns of a core that has switched.
    pub(super) fn turn_switched(&mut self, node: usize, core: usize, message: Option<(NodeNo, &[u8])>) {
        let now = self.nodes[node].now(self.time);
        let core = self.nodes[node].cores.get_mut(core).filter(|_| self.options.switches);
        let Some(Core { shards, store, out, .. }) = core else { return };
        // Small limits make a few keys cause full syncs, and take the removal of tombstones several slices.
        let usual = LogLimits { timeout_ms: self.options.timeout_ms, check_ms: 1000, ..LogLimits::default() };
        let small = LogLimits { backlog_bytes: 1000, page_entries: 2, ..usual };
        shards.set_log_limits(if self.options.seed.is_multiple_of(2) { small } else { usual });
        let Some(log) = shards.log_mut() else { return };
        let (ops, results, value_bytes) = (&self.history.ops[..], &mut self.switch.results, self.options.value_bytes);
        let mut runner = OpRunner { ops, results, value_bytes, ended: Vec::new() };
        if let Some(message) = message {
            log.on_message(now, store, message, &mut runner, out).expect("a message is well formed");
        }
        while log.has_work() || store.recorder().has_changes() {
            log.turn(now, store, &mut runner, out);
        }
        self.log.allowance_ms = self.log.allowance_ms.max(log.allowance_ms());
        for (token, came) in runner.ended {
            match self.nodes[node].pending.remove(&token) {
                Some(Pending::Plain(op)) => self.end(op, came),
                _ => self.violate(Rule::Invariants, format!("request {token} ended twice")),
            }
        }
    }

    /// Tells the control plane if a core has become ready for the next step.
    pub(super) fn report_readiness(&mut self, node: usize, core: usize) {
        let Core { shards, store, .. } = &self.nodes[node].cores[core];
        if shards.view().map.switch.stage.is_some()
            && let Some(ready) = shards.switch_readiness(store, shards.stats().coordinator.under_way == 0)
            && self.switch.ready.insert((node, core), ready.epoch) != Some(ready.epoch)
        {
            let after = self.random.within(1, MS);
            self.note(node, after, planes::Note::SwitchReady(ready));
        }
    }

    /// Judges the operations of the log, and leaves in the history what the leaderless rules apply to.
    pub(super) fn judge_switched(&mut self) -> Option<Violation> {
        let (at, reads) = self.switch.done.take()?;
        let (mut before, mut after) = (Vec::new(), Vec::new());
        for (number, op) in std::mem::take(&mut self.history.ops).into_iter().enumerate() {
            if self.switch.logged.contains(&number) { &mut after } else { &mut before }.push(op);
        }
        let late =
            before.iter().find(|op| op.quorum && op.end > at && !matches!(op.came, Came::Failed | Came::Unknown));
        let late = late.map(|op| {
            let what = format!("served leaderless after the switch: {op:?}");
            Violation { rule: Rule::Durability, what, at: op.end, key: Some((op.key, op.is_counter)) }
        });
        after.extend(reads.iter().filter_map(|read| {
            let Came::Found(Some(Seen { value, version, expires_at })) = read.came else { return None };
            Some(Op { asked: Asked::Set { value, expires_at }, came: Came::Written(version), call: 0, end: 1, ..*read })
        }));
        before.extend(reads);
        self.history.ops = before;
        late.or_else(|| crate::linearizable::violation(&History { ops: after, ..History::default() }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clusters_switch_under_faults_and_keep_their_promises() {
        let switches_before_healing = |seed: &u64| {
            let run = crate::run(&Options::of_switch(*seed, 20), Planted::default());
            assert_eq!(run.violation, None, "seed {seed}");
            run.stats.faults.contains_key("switched")
        };
        assert_eq!((1..=20).filter(switches_before_healing).take(2).count(), 2);
    }
}
