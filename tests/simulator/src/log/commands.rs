//! What a request does to a store: the simulator's [`RequestRunner`].
//!
//! Every change leaves the number of its run in the shard: at the start of a value that never expires, or else in the
//! shard's last key, which no command names. The greatest number in a shard is thus its last change, and each run
//! knows which one it follows.

use std::cell::RefCell;

use gridkv_cluster::generation::{LentChanges, LentEnd, LentRound, PieceEnd};
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::{
    DiskRoom, DiskShortage, RequestError, RequestKind, RequestRun, RequestRunner, SHORT_REPLY, UsedShards,
};
use gridkv_cluster::map::Map;
use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, Keyspace, ShardId};
use gridkv_engine::store::{Store, StoreError};
use gridkv_engine::together::layout::{self, LAYOUT_SHARD};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::ballast::{BALLAST_TOKEN, Ballast};
use super::history::{CommandRun, LogCommand, LogHistory, LogOp, RunNo, ShardContents, Told};
use super::layouts::LayoutRequest;
use super::lists::{LIST_TOKEN, ListAction, ListCells};
use super::marks::MarkAction;
use super::{collections, lent};
use crate::options::LogOptions;
use crate::values::{bytes_of, value_of};

/// The length at which a value stops growing.
const LONGEST: usize = 2000;
/// The reply to a write that a full store has refused. It is as long as an error.
const REFUSED: &[u8] = &[b'-'; 64];

/// The keys of a shard.
#[derive(Clone, Debug, Default)]
pub struct ShardKeys(Vec<(KeyHash, Vec<u8>)>);

impl ShardKeys {
    /// The keys of all shards. Most have none.
    pub fn all(keyspace: Keyspace, options: &LogOptions) -> Vec<ShardKeys> {
        let mut all = vec![ShardKeys::default(); keyspace.shards.get().into()];
        let mut missing = options.shards.len() * (options.keys + 1);
        for name in (0..).map(|number: u64| format!("k{number}").into_bytes()) {
            let hash = keyspace.locate(&name);
            let shard = keyspace.shard(hash);
            if options.shards.contains(&shard.0) && all[shard.index()].0.len() <= options.keys {
                all[shard.index()].0.push((hash, name));
                missing -= 1;
            }
            if missing == 0 {
                break;
            }
        }
        all
    }

    /// The hash and the name of a key.
    pub fn key(&self, key: usize) -> (KeyHash, &[u8]) {
        (self.0[key].0, &self.0[key].1)
    }

    /// What a store holds, expired or not.
    pub fn contents(&self, store: &mut Store) -> ShardContents {
        self.contents_for(store, 0, 0)
    }

    /// The same, without those of the `named` keys that have expired.
    pub fn contents_for(&self, store: &mut Store, named: u16, wall: Millis) -> ShardContents {
        let mut contents = ShardContents::default();
        for (key, (hash, name)) in self.0.iter().enumerate() {
            let entry = if named >> key & 1 == 1 {
                store.peek(*hash, name, wall)
            } else {
                store.entries_mut().raw(*hash, name)
            };
            let Some(entry) = entry else { continue };
            let (hlc, node) = (entry.version.hlc, u64::from(entry.version.node));
            let facts = [hlc.millis(), u64::from(hlc.counter()), node, entry.expires_at, u64::from(entry.tombstone)];
            let seed = facts.into_iter().fold(0, |seed: u64, fact| (seed ^ fact).wrapping_mul(0x9e37_79b9_7f4a_7c15));
            contents.entries[key] = xxh3_64_with_seed(entry.value, seed) | 1;
            if entry.expires_at != 0 {
                contents.expiring |= 1 << key;
            } else if let Some(number) = entry.value.first_chunk() {
                contents.last_change = contents.last_change.max(u64::from_le_bytes(*number) as RunNo);
            }
            if let Some((view, _)) = store.entries_mut().raw_collection(*hash, name) {
                contents.entries[key] = collections::hash_of(view, seed) | 1;
            }
        }
        contents
    }
}

/// The bytes of a request: its number, and a padding.
pub fn request_of(op: usize, value_bytes: usize) -> Vec<u8> {
    bytes_of(op as u64, value_bytes)
}

/// Runs the requests of one turn of a core.
pub struct CommandRunner<'a> {
    /// It gets the runs.
    pub history: &'a mut LogHistory,
    /// By shard.
    pub keys: &'a [ShardKeys],
    /// The lists of transactions.
    pub lists: &'a RefCell<ListCells>,
    /// The node.
    pub node: usize,
    /// The map of the core.
    pub map: &'a Map,
    /// Most bytes of a value besides its number.
    pub value_bytes: usize,
    /// Whether the core runs its requests without the log.
    pub is_solo: bool,
    /// The requests that have ended, with the reason of those that have no reply.
    pub ended: Vec<(usize, Told, Option<RequestError>)>,
}

impl CommandRunner<'_> {
    fn op_of(&self, request: &[u8]) -> (usize, LogOp) {
        let number = value_of(request) as usize;
        assert!(request == request_of(number, self.value_bytes), "a request has changed on its way");
        (number, self.history.ops[number])
    }

    fn execute(
        &self,
        op: &LogOp,
        notes: &mut CommandRun,
        run: &mut RequestRun<'_>,
        reply: &mut Vec<u8>,
    ) -> Result<(), StoreError> {
        let (keys, store, wall) = (&self.keys[usize::from(op.shard)], &mut *run.store, run.wall);
        let ((hash, key), second) = (keys.key(op.keys[0]), keys.key(op.keys[1]));
        let value = bytes_of(self.history.runs.len() as u64 + 1, self.value_bytes);
        let after = |ms: Millis| if ms == 0 { 0 } else { wall + ms };
        let found = notes.before.entries[op.keys[0]];
        match op.command {
            LogCommand::Get | LogCommand::Swap | LogCommand::Append | LogCommand::SetRange
                if store.kind_of(hash, key, wall).is_some() =>
            {
                reply.extend(found.to_le_bytes())
            }
            LogCommand::Edit => collections::edit(store, (hash, key), value_of(&value), wall)?,
            LogCommand::Get => reply.extend(store.value(hash, key, wall)?.unwrap_or_default()),
            LogCommand::GetAll => {
                for (hash, key) in &keys.0 {
                    reply.push(store.get(*hash, key, wall).is_some().into());
                }
            }
            LogCommand::Set(ms) => _ = store.set(hash, key, &value, after(ms), wall)?,
            LogCommand::Swap => {
                reply.extend(store.value(hash, key, wall)?.unwrap_or_default());
                reply.extend([0; SHORT_REPLY]);
                store.set(hash, key, &value, 0, wall)?;
            }
            LogCommand::Erase => _ = store.delete(hash, key, wall)?,
            LogCommand::Delete => reply.push(store.delete(hash, key, wall)?.into()),
            LogCommand::SetIfAbsent if found != 0 => {}
            LogCommand::SetIfEqual(seen) if found != self.history.run(seen).after.entries[op.keys[0]] => {}
            LogCommand::SetIfAbsent | LogCommand::SetIfEqual(_) => _ = store.set(hash, key, &value, 0, wall)?,
            LogCommand::Increment => {
                let old = store.get(hash, key, wall);
                let count = old.and_then(|old| old.value.get(8..)?.first_chunk().copied()).unwrap_or_default();
                let count = u64::from_le_bytes(count).wrapping_add(1).to_le_bytes();
                let expires_at = old.map_or(0, |old| old.expires_at);
                store.set(hash, key, &[&value[..8], &count].concat(), expires_at, wall)?;
                reply.extend(count);
            }
            LogCommand::Append | LogCommand::SetRange => {
                let len = store.peek(hash, key, wall).map_or(0, |old| old.value.len());
                let appends = op.command == LogCommand::Append && len < LONGEST;
                let from = if appends { len.max(8) } else { 8 + value.len() % 16 };
                store.edit(hash, key, from..from + value.len(), wall, &mut |part| part.copy_from_slice(&value))?;
            }
            LogCommand::Expire(ms) => reply.push(store.set_expiry(hash, key, after(ms), wall)?.into()),
            LogCommand::Rename => reply.push(store.rename((hash, key), second, wall)?.into()),
            LogCommand::Transaction | LogCommand::Watched(_) => {
                if let LogCommand::Watched(watch) = op.command {
                    let index = self.history.run(watch).index;
                    notes.is_watch_intact = index.is_some_and(|index| !run.history.has_changed(key, index));
                    if !notes.is_watch_intact {
                        return Ok(());
                    }
                }
                store.set(hash, key, &value, 0, wall)?;
                store.set(second.0, second.1, &value, 0, wall)?;
            }
            LogCommand::Clear => panic!("the log empties a shard by itself"),
        }
        Ok(())
    }
}

/// Whether a full disk allows it while the log has room.
pub fn is_removal(command: LogCommand) -> bool {
    matches!(command, LogCommand::Erase | LogCommand::Delete)
}

impl RequestRunner for CommandRunner<'_> {
    fn keys(&mut self, request: &[u8], each: &mut dyn FnMut(&[u8])) {
        if let Some((_, actions)) = ListCells::actions(request) {
            let named = actions.filter(|(_, action)| !matches!(action, ListAction::Walk));
            return named.for_each(|(name, _)| each(&self.lists.borrow().names[name].1));
        } else if let Some(request) = LayoutRequest::read(request) {
            if request == LayoutRequest::FinalCopy {
                each(&layout::key_of(LAYOUT_SHARD));
            }
            return;
        } else if let Some(ballast) = Ballast::read(request) {
            return each(&ballast.key);
        } else if MarkAction::read(request).is_some() {
            return;
        }
        let (_, op) = self.op_of(request);
        let keys = &self.keys[usize::from(op.shard)];
        let named = op.named_keys();
        keys.0.iter().enumerate().filter(|(key, _)| named >> key & 1 == 1).for_each(|(_, (_, name))| each(name));
    }

    fn sees_all_keys(&mut self, _: &mut Store, _: ShardId, request: &[u8], _: Millis) -> bool {
        ListCells::actions(request).is_some_and(|(_, mut all)| all.any(|(_, it)| matches!(it, ListAction::Walk)))
            || LayoutRequest::read(request) == Some(LayoutRequest::Walk)
    }

    fn run_piece(&mut self, run: RequestRun<'_>, _: u32, used: &mut UsedShards, reply: &mut Vec<u8>) -> PieceEnd {
        self.lists.borrow_mut().run_piece(run, self.map, used, reply)
    }

    fn needs_remote_reads(&mut self, _: &mut Store, piece: &[u8]) -> bool {
        lent::needs_remote_reads(piece)
    }

    fn run_lent(&mut self, round: LentRound<'_>) -> LentEnd {
        self.lists.borrow_mut().run_lent(round)
    }

    fn take_over(&mut self, store: &mut Store, changes: LentChanges, wall: Millis) {
        changes.entries.into_iter().for_each(|entry| store.take_over(entry, wall).expect("it has no limits"));
    }

    fn run(&mut self, mut run: RequestRun<'_>, reply: &mut Vec<u8>) {
        if let Some(actions) = ListCells::actions(run.request) {
            return self.lists.borrow_mut().run(run, actions, reply);
        } else if let Some(request) = LayoutRequest::read(run.request) {
            return request.run(run, &self.lists.borrow(), reply);
        } else if let Some(ballast) = Ballast::read(run.request) {
            return ballast.run(run.store, run.wall);
        } else if let Some(action) = MarkAction::read(run.request) {
            let term = self.map.placement(run.shard).term();
            return self.lists.borrow_mut().marks.run(run, (action, term), reply);
        }
        let (number, op) = self.op_of(run.request);
        assert_eq!((run.shard.0, run.kind), (op.shard, op.command.kind()), "request {number} has changed on its way");
        let (keys, no, start) = (&self.keys[usize::from(op.shard)], self.history.runs.len() + 1, reply.len());
        let (named, wall) = (op.named_keys(), run.wall);
        if self.is_solo {
            // With a single clock an expired key may stay. The checker would take it for one that has come back.
            keys.0.iter().for_each(|(hash, key)| _ = run.store.get(*hash, key, wall));
            run.store.sweep(wall, 0);
        }
        let mut notes = CommandRun {
            op: number,
            node: self.node,
            term: self.map.placement(run.shard).term(),
            before: keys.contents_for(run.store, named, wall),
            index: (!self.is_solo).then(|| run.history.index()),
            is_passing: run.history.is_passing()
                || self.history.has_leases
                    && run.token.is_some()
                    && op.may_lease(self.map.quorums)
                    && run.history.has_tail(),
            ..CommandRun::default()
        };
        let (is_disk_full, is_write) = (run.store.budget().is_disk_full(), run.kind != RequestKind::Read);
        let has_room = match is_removal(op.command) {
            _ if !is_write || self.is_solo => true,
            true => run.store.budget().has_room_for_removals(),
            false => !is_disk_full && !run.store.is_full(wall),
        };
        if !has_room {
            self.history.runs.push(CommandRun { after: notes.before, may_be_refused: true, ..notes });
            return reply.extend(REFUSED);
        }
        // Even a removal leaves the number of its run.
        let room = run.store.budget().room_in_log();
        if is_write {
            run.store.budget_mut().set_disk_full(false);
            run.store.budget_mut().set_room_for_removals(u64::MAX);
            run.store.budget_mut().grant_rest(true);
        }
        let stamp = (no as u64).to_le_bytes();
        reply.extend(stamp);
        self.execute(&op, &mut notes, &mut run, reply).expect("a store without limits takes every write");
        notes.after = keys.contents_for(run.store, named, wall);
        if !notes.has_changed(named) {
            // The store may have removed an expired key that an earlier read has met.
            notes.before = notes.after;
        } else if notes.after.last_change != no {
            let (hash, key) = keys.key(keys.0.len() - 1);
            run.store.set(hash, key, &stamp, 0, wall).expect("a store without limits takes every write");
            notes.after = keys.contents_for(run.store, named, wall);
        }
        run.store.budget_mut().set_disk_full(is_disk_full);
        run.store.budget_mut().set_room_for_removals(room);
        run.store.budget_mut().grant_rest(false);
        notes.reply = xxh3_64(&reply[start..]);
        self.history.runs.push(notes);
    }

    fn may_take_long(&mut self, request: &[u8]) -> bool {
        let is_of_client = !request.is_empty()
            && ListCells::actions(request).is_none()
            && LayoutRequest::read(request).is_none()
            && MarkAction::read(request).is_none()
            && Ballast::read(request).is_none();
        is_of_client && self.op_of(request).1.command == LogCommand::Transaction
    }

    fn refuse_as_too_large(&mut self, reply: &mut Vec<u8>) {
        self.history.runs.last_mut().into_iter().for_each(|run| run.may_be_refused = true);
        reply.push(b'-');
    }

    fn writer(&mut self, token: u64) -> Option<u64> {
        Some(token)
    }

    fn refuse_for_disk(&mut self, request: &[u8], shortage: DiskShortage, reply: &mut Vec<u8>) -> bool {
        let is_refused = shortage.room > DiskRoom::Removals || !is_removal(self.op_of(request).1.command);
        if is_refused {
            reply.extend(REFUSED);
            self.history.named_full.push(shortage.node);
        }
        is_refused
    }

    fn name_full_node(&mut self, _: &[u8], memory: NodeNo, disk: NodeNo, reply: &mut Vec<u8>) {
        let node = if self.map.is_on_disk() { disk } else { memory };
        self.history.named_full.extend((reply == REFUSED).then_some(node));
    }

    fn finish(&mut self, token: u64, _: &[u8], result: Result<&[u8], RequestError>) {
        if token == BALLAST_TOKEN {
            return;
        } else if token & LIST_TOKEN != 0 {
            return self.lists.borrow_mut().ended.push((token, result.map(<[u8]>::to_vec)));
        }
        let op = token as usize;
        let told = match result {
            Ok([]) if self.history.ops[op].command == LogCommand::Clear => Told::Done,
            Ok(b"-" | REFUSED) | Err(RequestError::Failed(_)) => Told::Failed,
            Ok(reply) => {
                let no = reply.first_chunk().map_or(0, |no| u64::from_le_bytes(*no) as RunNo);
                let run = self.history.runs.get(no.wrapping_sub(1));
                let is_its = run.is_some_and(|run| run.op == op && run.reply == xxh3_64(reply));
                assert!(is_its, "request {op} got a reply that none of its runs gave");
                Told::Reply(no)
            }
            Err(RequestError::ReplyLost) => Told::Done,
            Err(RequestError::Unknown) => Told::Nothing,
        };
        self.ended.push((op, told, result.err()));
    }
}
