//! The clients of a world with the log: which requests they begin, and what their ends mean.

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{
    CacheableRead, LogRequest, RequestError, RequestKind, RequestRun, RequestRunner, ShardHistory,
};
use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::ShardId;

use super::leases::LeaseEvent;
use super::{CoreOutput, LogEvent};
use crate::history::Rule;
use crate::log::commands::{CommandRunner, request_of};
use crate::log::history::{CommandRun, LogCommand, LogOp, RunNo, Told};
use crate::node::Core;
use crate::values::value_of;
use crate::world::week::Attempt;
use crate::world::{LAST, MS, What, World};

/// A client. It sends one request or a pipeline of writes, and waits for all answers.
#[derive(Clone, Debug, Default)]
pub(super) struct LogClient {
    node: usize,
    pub(super) waits_for: usize,
    /// Its last linearizable read, until it has written on that knowledge.
    read: Option<RunNo>,
}

/// A core without the log keeps no records.
struct NoRecords;

impl ShardHistory for NoRecords {
    fn index(&self) -> u64 {
        0
    }

    fn has_changed(&self, _: &[u8], _: u64) -> bool {
        true
    }
}

impl World {
    /// A client turns to a node, often the same as before.
    pub(in crate::world) fn next_requests(&mut self, client: usize) {
        if self.healed || self.log.quiet.has_begun {
            return;
        }
        let (up, before) = (self.running_nodes(), self.log.clients[client].node);
        if up.is_empty() {
            return self.push(100 * MS, What::Client { client });
        }
        // All clients would soon wait at a paused node.
        let is_paused = |node: usize| self.nodes[node].paused_until > self.time;
        let node = if up.contains(&before) && self.chooser.chance(500) { before } else { *self.chooser.pick(&up) };
        if is_paused(node) && self.nodes[node].paused_until > self.time + 200 * MS {
            return self.push(10 * MS, What::Client { client });
        }
        self.log.clients[client].node = node;
        self.on_log_event(LogEvent::Submit { node, boot: self.nodes[node].boot, client });
    }

    pub(super) fn running_nodes(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|&node| self.nodes[node].up).collect()
    }

    pub(super) fn submit(&mut self, client: usize, node: usize) {
        let Some(options) = self.options.log.as_ref().filter(|_| !self.healed) else { return };
        let r = &mut self.chooser;
        let (shard, reads) = (*r.pick(&options.shards), r.chance(options.reads));
        let count = if !reads && r.chance(200) { r.within(2, 6) } else { 1 };
        let mut ops: Vec<LogOp> = (0..count).map(|_| self.draw_request(client, shard, reads)).collect();
        if let Some(read) = self.log.clients[client].read.take().filter(|_| !reads && self.chooser.chance(400)) {
            let LogOp { shard, keys, .. } = self.log.history.ops[self.log.history.run(read).op];
            let command = *self.chooser.pick(&[LogCommand::SetIfEqual(read), LogCommand::Watched(read)]);
            ops = vec![LogOp { shard, keys, command, ..ops[0] }];
        }
        self.log.clients[client].waits_for = ops.len();
        self.begin_requests(node, &ops);
    }

    /// The first client, which waits for nothing, sends one more write.
    pub(super) fn write_once(&mut self, node: usize, shard: ShardId) {
        self.log.clients[0] = LogClient { node, waits_for: 1, read: None };
        self.begin_requests(node, &[self.request(0, shard.0, [0, 1], LogCommand::Increment, Level::Quorum)]);
    }

    fn draw_request(&mut self, client: usize, shard: u16, reads: bool) -> LogOp {
        use LogCommand::*;
        let (options, r) = (self.options.log.as_ref().expect("it has the log"), &mut self.chooser);
        let command = match () {
            () if reads => *r.pick(&[Get, Get, GetAll]),
            () if r.chance(options.clears) => Clear,
            () if r.chance(options.expiries) => {
                let most = *r.pick(&[50, 500, 3000]);
                let ms = r.within(1, most);
                *r.pick(&[Set(ms), Set(ms), Expire(ms), Expire(0)])
            }
            () if options.collections > 0 && r.chance(options.collections) => Edit,
            () if r.chance(300) => Set(0),
            () => *r.pick(&[
                Swap,
                Erase,
                Delete,
                SetIfAbsent,
                Increment,
                Increment,
                Append,
                SetRange,
                Rename,
                Transaction,
            ]),
        };
        let level = match r.chance(options.other_levels) {
            true => {
                let exactly = Level::Exactly(r.within(1, 5) as u8);
                *r.pick(&[Level::One, Level::One, Level::All, exactly])
            }
            false if reads && options.leases.is_some() && r.chance(200) => Level::All,
            false => Level::Quorum,
        };
        let count = options.keys as u64;
        let first = r.below(count);
        let keys = [first, (first + r.within(1, count - 1)) % count].map(|key| key as usize);
        self.request(client, shard, keys, command, level)
    }

    /// A request that is begun now.
    pub(super) fn request(
        &self,
        client: usize,
        shard: u16,
        keys: [usize; 2],
        command: LogCommand,
        level: Level,
    ) -> LogOp {
        let (origin, call) = ((0, NodeNo(0)), self.time);
        LogOp { client, origin, shard, keys, command, level, call, end: u64::MAX, told: Told::Nothing }
    }

    /// Begins requests of one shard at a node, in one turn.
    pub(super) fn begin_requests(&mut self, node: usize, ops: &[LogOp]) {
        let shard = ops[0].shard;
        let core = self.nodes[node].core_of(shard).expect("it runs");
        let (now, is_solo) = (self.nodes[node].now(self.time), self.goes_solo(node, core));
        for op in ops {
            let number = self.log.history.ops.len();
            self.log.history.ops.push(LogOp { origin: (node, self.number(node, core)), ..*op });
            self.trace.hash(&[3, self.time, node as u64, shard.into()]);
            let text = || format!("call {number}: {:?} {:?} {:?}", op.command, op.keys, op.level);
            self.trace.note(self.time, node, Some(shard), text);
            let Core { shards, driver, .. } = &mut self.nodes[node].cores[core];
            driver.requests.push(number);
            let (kind, (hash, key)) = (op.command.kind(), self.log.keys[usize::from(shard)].key(op.keys[0]));
            let bytes =
                if kind == RequestKind::Clear { Vec::new() } else { request_of(number, self.options.value_bytes) };
            match shards.log_mut() {
                None => self.end_request(number, Told::Failed, None),
                Some(_) if is_solo => self.run_solo(node, core, number, &bytes),
                Some(log) => {
                    if op.command == LogCommand::Get
                        && log.has_hot_key_cache()
                        && let Some(reply) =
                            log.read_cached(now, op.level, CacheableRead { hash, key, bytes: &[&bytes] })
                    {
                        let run = value_of(&reply[..8]) as RunNo;
                        self.answer_cached(node, core, number, run);
                        continue;
                    }
                    let (head, rest) = bytes.split_at(bytes.len() / 3);
                    let request =
                        LogRequest { token: number as u64, hash, kind, level: op.level, bytes: &[head, rest] };
                    log.begin(now, request);
                }
            }
        }
        self.drain(node, core);
    }

    fn answer_cached(&mut self, node: usize, core: usize, op: usize, run: RunNo) {
        let history = &mut self.log.history;
        let [asked, kept] = [op, history.run(run).op].map(|op| (history.ops[op].shard, history.ops[op].keys[0]));
        assert_eq!(asked, kept, "request {op} got the reply for another key");
        history.runs.push(CommandRun { op, is_cached: true, ..*history.run(run) });
        let told = Told::Reply(history.runs.len());
        self.emit(node, core, CoreOutput::End(op, told, None));
    }

    fn run_solo(&mut self, node: usize, core: usize, op: usize, request: &[u8]) {
        let (wall, first_run) = (self.nodes[node].wall(self.time), self.log.history.runs.len());
        let Core { shards, store, .. } = &mut self.nodes[node].cores[core];
        let (shard, kind) = (ShardId(self.log.history.ops[op].shard), self.log.history.ops[op].command.kind());
        let told = if kind == RequestKind::Clear {
            store.drop_shard(shard, usize::MAX).expect("it is in memory");
            Told::Done
        } else {
            let (history, keys, map) = (&mut self.log.history, &self.log.keys[..], &*shards.view().map);
            let value_bytes = self.options.value_bytes;
            let mut runner = CommandRunner {
                history,
                keys,
                lists: &self.log.lists.cells,
                node,
                map,
                value_bytes,
                is_solo: true,
                ended: Vec::new(),
            };
            let run = RequestRun { store, shard, kind, request, wall, token: Some(op as u64), history: &NoRecords };
            runner.run(run, &mut Vec::new());
            Told::Reply(first_run + 1)
        };
        self.note_runs(core, first_run);
        self.emit(node, core, CoreOutput::End(op, told, None));
    }

    /// Asks a core for the fates of the writes that it has answered early, as `WAIT` does. The writer of each is its
    /// number. On disk a later loss may take back even those that are committed.
    pub(super) fn look_at_early_writes(
        &mut self,
        node: usize,
        core: usize,
        ended: &[(usize, Told, Option<RequestError>)],
    ) {
        let (Core { shards, driver, .. }, history) = (&mut self.nodes[node].cores[core], &mut self.log.history);
        let Some(log) = shards.log_mut().filter(|_| self.options.disks().is_none()) else { return };
        let is_early = |op: &LogOp| op.command.kind() == RequestKind::Blind && op.is_weak(self.options.quorums);
        let answered =
            ended.iter().filter(|(op, told, _)| matches!(told, Told::Reply(_)) && is_early(&history.ops[*op]));
        driver.early.extend(answered.map(|ended| ended.0));
        driver.early.retain(|&op| {
            let is_open = log.has_open_write(ShardId(history.ops[op].shard), op as u64);
            if !is_open && !log.take_undone(op as u64, 0) {
                history.confirmed.insert(op, self.time);
            }
            is_open
        });
    }

    /// The clients of a process that ends hear nothing more.
    pub(super) fn abandon_requests(&mut self, node: usize) {
        let open: Vec<usize> = self.nodes[node].cores.iter().flat_map(|core| core.driver.requests.clone()).collect();
        open.into_iter().for_each(|op| self.end_request(op, Told::Nothing, None));
    }

    pub(super) fn end_request(&mut self, number: usize, told: Told, error: Option<RequestError>) {
        let op = &mut self.log.history.ops[number];
        assert!(op.end == u64::MAX, "request {number} ended twice");
        (op.end, op.told) = (self.time, told);
        let (op, node) = (*op, op.origin.0);
        self.nodes[node].cores.iter_mut().for_each(|core| core.driver.requests.retain(|&open| open != number));
        let how = match told {
            Told::Done | Told::Reply(_) => 0,
            Told::Failed => 1,
            Told::Nothing => 2,
        };
        self.stats.ended[how] += 1;
        self.stats.checked += u64::from(how == 0);
        if let Some(RequestError::Failed(failure)) = error {
            *self.stats.failures.entry(crate::world::clients::reason(failure)).or_default() += 1;
        }
        self.trace.hash(&[4, self.time, number as u64, how as u64]);
        let text = || error.map_or(format!("end {number}: {told:?}"), |error| format!("end {number}: {error:?}"));
        self.trace.note(self.time, node, Some(op.shard), text);
        let allowed = (self.options.timeout_ms + self.log.allowance_ms + 250) * MS + self.excused_since(node, op.call);
        let began = self.log.renewed_at.get(&node).map_or(op.call, |at| op.call.max(*at));
        if self.time - began > allowed && self.nodes[node].stood_until <= op.call {
            return self.violate(Rule::Liveness, format!("past its deadline: {op}"));
        }
        if op.client == LAST {
            return;
        }
        self.judge_progress(&op);
        self.judge_troubled_request(&op);
        let reads = op.command.kind() == RequestKind::Read;
        let attempt = Attempt { node, shard: op.shard, class: usize::from(!reads), call: op.call };
        let served = (how == 0).then_some((true, !reads));
        self.judge_attempt(attempt, served, (op.shard.into(), false), || op.to_string());
        if how == 0 {
            self.push_lease_event(1, LeaseEvent::Answer(number));
        }
        // No `WATCH` rests on a lease.
        let is_sure = !self.log.history.has_leases || op.level == Level::All;
        let client = &mut self.log.clients[op.client];
        if let (Told::Reply(run), true) = (told, reads && is_sure && !op.is_weak(self.options.quorums)) {
            client.read = Some(run);
        }
        client.waits_for -= 1;
        if client.waits_for == 0 {
            let refused = u64::from(told == Told::Failed) * 30 * MS;
            // Often the next request follows at once: only then can it overtake what its answer has not waited for.
            let mean = if self.chooser.chance(300) { 100 } else { self.options.think_ms * MS };
            let think = 1 + self.chooser.exponential(mean) + refused;
            self.push(think, What::Client { client: op.client });
        }
    }
}
