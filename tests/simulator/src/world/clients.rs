//! The clients of a world, and the part of a driver that runs their commands on the machines.

use super::*;

impl World {
    pub(super) fn next_op(&mut self, client: usize) {
        if self.healed {
            return;
        }
        let (options, r) = (&self.options, &mut self.chooser);
        let up: Vec<usize> = (0..self.nodes.len()).filter(|&node| self.nodes[node].up).collect();
        if up.is_empty() {
            return self.push(100 * MS, What::Client { client });
        }
        let node = *r.pick(&up);
        let is_counter = r.chance(150);
        let key = match () {
            () if is_counter => r.below(options.counters),
            () if options.new_key_ms > 0 => self.time / MS / options.new_key_ms % options.keys,
            () if r.chance(400) => r.below(options.keys.min(2)),
            () => r.below(options.keys),
        };
        let value = self.next_value;
        self.next_value += 1;
        let asked = match r.below(100) {
            0..60 if is_counter => Asked::Count,
            _ if is_counter => Asked::Get,
            0..45 => Asked::Get,
            45..78 => Asked::Set { value, expires_at: 0 },
            78..86 => Asked::Set { value, expires_at: self.nodes[node].wall(self.time) + r.within(20, 8_000) },
            86..96 => Asked::Delete,
            _ => Asked::Erase,
        };
        let level = if is_counter && asked == Asked::Count { 0 } else { r.below(10) };
        let quorum = level < 8 || self.options.linearizable;
        self.start_op(client, node, (key, is_counter), asked, quorum);
    }

    pub(super) fn start_op(
        &mut self,
        client: usize,
        node: usize,
        (key, is_counter): (u64, bool),
        asked: Asked,
        quorum: bool,
    ) {
        let op = self.history.ops.len();
        let (call, end, came) = (self.time, u64::MAX, Came::Unknown);
        self.history.ops.push(Op { client, node, key, is_counter, asked, quorum, call, end, wall: 0, came });
        if self.awake(node, || What::Begin { op }) {
            self.begin_op(op);
        }
    }

    pub(super) fn begin_op(&mut self, op: usize) {
        let Op { node, key, is_counter, asked, quorum, .. } = self.history.ops[op];
        let name = key_of(key, is_counter);
        let time = self.time;
        let level = match () {
            () if !quorum => Level::One,
            () if op.is_multiple_of(7) && !self.options.is_week && self.last.is_empty() && !self.looking => Level::All,
            () => Level::Quorum,
        };
        self.trace.hash(&[3, time, node as u64, key]);
        let state = &mut self.nodes[node];
        let hash = state.cores[0].store.locate(&name);
        let Some(core) = state.core_of_hash(hash) else { return self.end(op, Came::Failed) };
        let now = state.now(time);
        let shard = state.cores[core].shards.view().shard(hash).0;
        self.trace.note(time, node, Some(shard), || format!("call {op}: {asked:?} {key} {level:?}"));
        if self.begin_around_switch(op, core) {
            return;
        }
        if asked == Asked::Count {
            let me = self.number(node, core);
            let state = &mut self.nodes[node];
            match state.cores[core].shards.orderer(now, hash) {
                Ok(no) if no == me => self.prepare(node, core, Asker::Here(op), key),
                Ok(no) => {
                    let token = state.token(Pending::Forwarded(op));
                    let Core { shards, store, out, .. } = &mut state.cores[core];
                    let deadline = now.mono + 2 * self.options.timeout_ms + self.options.again_ms;
                    let forward = Operation::Forward { hash, request: &key.to_le_bytes(), to: no, deadline };
                    shards.begin(now, store, token, forward, out);
                }
                Err(_) => return self.end(op, Came::Failed),
            }
            return self.drain(node, core);
        }
        let state = &mut self.nodes[node];
        let token = state.token(Pending::Plain(op));
        let Core { shards, store, out, .. } = &mut state.cores[core];
        let bytes;
        let key = (hash, &name[..]);
        let operation = match asked {
            Asked::Set { value, expires_at } => {
                bytes = bytes_of(value, self.options.value_bytes);
                Operation::Write { key, value: Some(&bytes), expires_at, level }
            }
            Asked::Erase => Operation::Write { key, value: None, expires_at: 0, level },
            Asked::Delete => Operation::Delete { key, level },
            Asked::Get | Asked::Count => Operation::Read { key, level },
        };
        shards.begin(now, store, token, operation, out);
        self.drain(node, core);
    }

    /// Updates the key of a command at its orderer.
    pub(super) fn prepare(&mut self, node: usize, core: usize, asker: Asker, key: u64) {
        let time = self.time;
        let state = &mut self.nodes[node];
        let (now, name) = (state.now(time), key_of(key, true));
        let token = state.token(Pending::Prepare(asker));
        let Core { shards, store, out, .. } = &mut state.cores[core];
        let hash = store.locate(&name);
        let deadline = now.mono + self.options.timeout_ms;
        let level = Level::Quorum.ordered(shards.view().placement_of(hash), self.options.quorums);
        let prepare = Operation::Prepare { keys: &[(hash, &name)], payload: 0, deletes: false, level, deadline };
        shards.begin(now, store, token, prepare, out);
    }

    /// Runs a command on the values found for it, and begins to store its change.
    pub(super) fn run_count(&mut self, node: usize, core: usize, asker: Asker, mut found: Vec<Found>) -> bool {
        let time = self.time;
        let me = self.number(node, core);
        let state = &mut self.nodes[node];
        let now = state.now(time);
        let Core { shards, store, .. } = &mut state.cores[core];
        shards.freshest(now, store, &mut found);
        let Some(found) = found.pop() else { return false };
        let version = found.version();
        let Found { hash, key, value, .. } = found;
        if shards.orderer(now, hash) != Ok(me) {
            return false;
        }
        let count = value.map_or(0, |value| value_of(&value.bytes)) + 1;
        let shard = shards.view().shard(hash).0;
        let token = state.token(Pending::Commit(asker, count));
        let changed = Changed { hash, key, value: Some(count.to_le_bytes().to_vec()), expires_at: 0, version };
        let Core { shards, store, out, .. } = &mut state.cores[core];
        let deadline = now.mono + self.options.timeout_ms;
        let commit = Operation::Commit { changes: vec![changed], level: Level::Quorum, ordered: true, deadline };
        shards.begin(now, store, token, commit, out);
        self.trace.note(time, node, Some(shard), || format!("run count -> {count}"));
        true
    }

    pub(super) fn on_done(&mut self, node: usize, core: usize, token: u64, outcome: Outcome) {
        let Some(pending) = self.nodes[node].pending.remove(&token) else {
            return self.violate(Rule::Invariants, format!("operation {token} ended twice: {outcome:?}"));
        };
        match (pending, outcome) {
            (Pending::Plain(op), outcome) => {
                let came = match outcome {
                    Outcome::Written { version } => Came::Written(version),
                    Outcome::Deleted(was) => Came::Deleted(was),
                    Outcome::Found(found) => Came::Found(found.map(|value| Seen {
                        value: value_of(&value.bytes),
                        version: value.version,
                        expires_at: value.expires_at,
                    })),
                    Outcome::Failed(failure) => {
                        *self.stats.failures.entry(reason(failure)).or_default() += 1;
                        Came::Failed
                    }
                    _ => Came::Unknown,
                };
                self.end(op, came);
            }
            (Pending::Forwarded(op), outcome) => {
                let came = match outcome {
                    Outcome::Ordered(answer) => match <[u8; 8]>::try_from(&answer[..]) {
                        Ok(count) => Came::Counted(u64::from_le_bytes(count)),
                        Err(_) => Came::Unknown,
                    },
                    Outcome::Failed(_) => Came::Failed,
                    _ => Came::Unknown,
                };
                self.end(op, came);
            }
            (Pending::Prepare(asker), Outcome::Ready(found)) => {
                if !self.run_count(node, core, asker, found) {
                    self.answer(node, core, asker, None);
                }
            }
            (Pending::Prepare(asker), _) => self.answer(node, core, asker, None),
            (Pending::Commit(asker, count), Outcome::Committed) => self.answer(node, core, asker, Some(Some(count))),
            (Pending::Commit(asker, _), Outcome::Failed(_)) => self.answer(node, core, asker, None),
            (Pending::Commit(asker, _), _) => self.answer(node, core, asker, Some(None)),
        }
    }

    /// Reports the result of a command: not done, unknown, or a count.
    pub(super) fn answer(&mut self, node: usize, core: usize, asker: Asker, count: Option<Option<u64>>) {
        match (asker, count) {
            (Asker::Here(op), None) => self.end(op, Came::Failed),
            (Asker::Here(op), Some(count)) => self.end(op, count.map_or(Came::Unknown, Came::Counted)),
            (Asker::There(from, ask), count) => {
                let bytes = count.map(|count| count.map_or(vec![b'?'], |count| count.to_le_bytes().to_vec()));
                let Core { shards, out, .. } = &mut self.nodes[node].cores[core];
                shards.answer_order(from, ask, bytes.as_deref().ok_or(Why::Busy), out);
            }
        }
    }

    pub(super) fn end(&mut self, op: usize, came: Came) {
        let wall = self.nodes[self.history.ops[op].node].wall(self.time);
        let record = &mut self.history.ops[op];
        (record.end, record.wall, record.came) = (self.time, wall, came);
        let Op { client, node, key, is_counter, asked, call, .. } = *record;
        // A command waits for its orderer, which reads and writes.
        let most = 2 * self.options.timeout_ms + self.options.again_ms + 1_000;
        // After a switch, the log allows for far peers, and each order of a hand-over gives requests a whole timeout.
        let most = most + self.log.allowance_ms;
        let began = self.log.renewed_at.get(&node).map_or(call, |at| call.max(*at));
        if self.time - began > most * MS && self.nodes[node].stood_until <= call {
            let what = format!("past its deadline: {:?}", self.history.ops[op]);
            return self.violate(Rule::Liveness, what);
        }
        let how = match came {
            Came::Failed => 1,
            Came::Unknown => 2,
            _ => 0,
        };
        self.stats.ended[how] += 1;
        self.judge_service(op);
        self.trace.hash(&[4, self.time, op as u64, how as u64]);
        let shard = self.trace.only().map(|_| self.shard_of(key, is_counter));
        self.trace.note(self.time, node, shard, || format!("end {op}: {}", ended(came)));
        if client == LAST {
            if how != 0 && !self.nodes[node].up {
                // The node was drained, and left during the operation: ask another one.
                self.last.push((node, key, is_counter, asked));
            } else if how == 1 && self.time < self.looked_at + REPAIRED {
                // Nothing was done: the map has changed again, or copies differ below their floors until they are
                // repaired.
                self.last.push((node, key, is_counter, asked));
                return self.push(500 * MS, What::Settled);
            } else if how != 0 {
                let what = format!("after healing: {:?}", self.history.ops[op]);
                return self.violate(Rule::Liveness, what);
            }
            return self.push(MS, What::Settled);
        }
        let refused = u64::from(came == Came::Failed) * 30;
        let think = (self.chooser.exponential(self.options.think_ms) + refused) * MS;
        self.push(think, What::Client { client });
    }
}

/// The reason for a failed operation, in short.
pub(super) fn reason(failure: Failure) -> &'static str {
    match failure {
        Failure::NoQuorum { .. } => "no quorum",
        Failure::NoOrderer { .. } => "no orderer",
        Failure::TimedOut { .. } => "timed out",
        Failure::Full => "full",
        Failure::Clock => "clock",
        Failure::Busy | Failure::TooLarge { .. } => "busy",
        Failure::NotAdmitted => "not admitted",
        #[allow(unreachable_patterns)]
        _ => "other",
    }
}

/// The result of an operation, in short.
fn ended(came: Came) -> String {
    match came {
        Came::Written(at) => format!("written v{}", version(at)),
        Came::Found(Some(seen)) => format!("found {} v{}", seen.value, version(seen.version)),
        other => format!("{other:?}"),
    }
}
