//! Runs a command for a call, on the owner of its first key: at once, after the disk, in the replicated log, or with
//! another core. Its reply always reaches [`BlockedStep::on_reply`]. The call is counted, not its attempts.

use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use futures_lite::FutureExt;
use gridkv_cluster::quorum::Level;
use gridkv_engine::command;
use gridkv_net::frame::FrameHead;
use gridkv_net::request::{MOST_SPANNING_KEYS, Request};

use super::BlockedStep;
use crate::clients::Caller;
use crate::coordinate::{self, PlacedWork, WorkRound};
use crate::cores::{CoreRc, Counted};
use crate::data::LOCAL;
use crate::data::blocked::call::{BlockedCall, CallTerms};
use crate::data::blocked::probe::ProbeAim;
use crate::data::blocked::reply::AttemptReply;
use crate::data::blocked::{ATTEMPT_SLOT, AttemptPurpose, BlockedWork};
use crate::data::pace::LONG_WORK_SLICE;
use crate::error::PANIC_REPLY;
use crate::users::address::{APPLICATION, ClientLabel};
use crate::{cluster, executor};

const MOVE_APART: &str = "CROSSSLOT in this cluster both lists must be in one shard; nothing was done. Keep them in one \
                          with the setting together or a hash tag";

impl BlockedStep<'_> {
    pub(super) fn attempt(&mut self, call: &Arc<BlockedCall>, words: &[impl AsRef<[u8]>], purpose: AttemptPurpose) {
        let args: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let number = self.state.blocked.attempts.vacant_key();
        let level = match &purpose {
            AttemptPurpose::Probe(probe, _) if probe.aim == ProbeAim::Hint => cluster::requests::level_word(Level::One),
            // A pop relies on any other probe, so an old copy must not answer that.
            AttemptPurpose::Probe(..) if !call.command.reads_streams() => cluster::requests::level_word(Level::All),
            _ => call.terms.level,
        };
        match self.begin(call, &args, (number, level)).unwrap_or_else(|text| Some(AttemptReply::error(&text))) {
            Some(reply) => self.on_reply(call.clone(), purpose, reply),
            None => _ = self.state.blocked.attempts.insert((call.clone(), purpose)),
        }
    }

    /// Runs the command of a call on some of its keys.
    pub(super) fn attempt_at(&mut self, call: &Arc<BlockedCall>, keys: Range<usize>, purpose: AttemptPurpose) {
        let is_first = !matches!(purpose, AttemptPurpose::Woken(_));
        self.attempt(call, &call.command.marked_attempt(keys, is_first), purpose);
    }

    /// Whether a pop from this key needs a transaction, because it must find keys of other shards empty at that moment.
    pub(super) fn is_behind_other_shards(&self, call: &BlockedCall, key: usize) -> bool {
        let owners = &self.core.topology.owners;
        let shard_of = |key: usize| owners.keyspace().shard(call.hashes[key]);
        owners.spans()
            && self.core.topology.flushes.is_shared()
            && !owners.together.is_loose()
            && !call.command.reads_streams()
            && key < MOST_SPANNING_KEYS
            && (0..key).any(|earlier| shard_of(earlier) != shard_of(key))
    }

    /// Pops from the first of the keys before `end` that has something, as a transaction.
    pub(super) fn attempt_up_to(&mut self, call: &Arc<BlockedCall>, end: usize, purpose: AttemptPurpose) {
        let number = self.state.blocked.attempts.insert((call.clone(), purpose));
        coordinate_attempt(self.core, call.clone(), &call.command.attempt(0..end, false), number);
    }

    /// Returns the reply, unless it comes later, with this number.
    fn begin(
        &mut self,
        call: &Arc<BlockedCall>,
        args: &[&[u8]],
        (number, level): (usize, u32),
    ) -> Result<Option<AttemptReply>, String> {
        // So no node of a leaderless cluster gets a command that it may not know.
        self.state.store.allows_collections().map_err(|error| error.to_string())?;
        let spec = command::resolve(args).map_err(|refusal| refusal.to_string())?;
        let (topology, keyspace) = (&self.core.topology, self.state.store.keyspace());
        let hash = spec.keys(args).next().map_or(call.hashes[0], |at| keyspace.locate(args[at]));
        let target = call.command.target().map_or(hash, |target| keyspace.locate(target));
        if keyspace.shard(target) != keyspace.shard(hash) && topology.flushes.is_shared() {
            topology.owners.spans().then_some(()).ok_or(MOVE_APART)?;
            coordinate_attempt(self.core, call.clone(), args, number);
            return Ok(None);
        }
        let request = Request::Command(spec, args, Some(call.terms.protocol));
        let index = number as u32;
        let head = FrameHead { conn: LOCAL, hash: hash.0, slot: ATTEMPT_SLOT, index, level, ..FrameHead::default() };
        if topology.owners.owner_of(target) != self.core.id {
            // Only a move that may find an item is worth the other core's time.
            if !self.state.waits(hash, &Request::Get(args[1]))
                && !self.state.store.exists(hash, args[1], self.state.now)
            {
                // This checks the arguments, and names no key of that core.
                return Ok(self.state.attempt_here(
                    call,
                    (spec, &[&args[..2], &args[1..2], &args[3..]].concat()),
                    number,
                ));
            }
            coordinate_attempt(self.core, call.clone(), args, number);
        } else if !self.state.solo {
            cluster::begin_here(&self.core.cluster_part, self.state, head, request);
        } else if self.state.waits(hash, &request) {
            self.state.wait_here(head, request);
        } else {
            return Ok(self.state.attempt_here(call, (spec, args), number));
        }
        Ok(None)
    }

    /// Works on the next long reply for a slice. Returns whether there was one.
    pub(super) fn write_reply(&mut self) -> bool {
        let (blocked, budget) = (&mut self.state.blocked, self.state.mesh.budget());
        let Some((number, mut reply)) = blocked.unwritten.pop_front() else { return false };
        match reply.write_slice(Some(budget), Instant::now() + LONG_WORK_SLICE) {
            Ok(true) => blocked.unwritten.push_back((number, reply)),
            Ok(false) => blocked.push(BlockedWork::Tried(number, AttemptReply::new(reply.bytes, budget))),
            Err(text) => blocked.push(BlockedWork::Tried(number, AttemptReply::error(&text))),
        }
        true
    }
}

/// Has a task coordinate an attempt whose keys belong to several cores, or to several shards of a cluster.
fn coordinate_attempt(core: &CoreRc, call: Arc<BlockedCall>, words: &[impl AsRef<[u8]>], number: usize) {
    let words: Vec<Vec<u8>> = words.iter().map(|word| word.as_ref().to_vec()).collect();
    let (core, counted) = (core.clone(), Counted::new(core));
    executor::spawn_later(async move {
        let (_counted, CallTerms { client, protocol, level, .. }) = (counted, call.terms);
        let client = ClientLabel { id: client.unwrap_or(0), ..APPLICATION.clone() };
        let caller = Caller { protocol, ..Caller::trusted(client, level) };
        let args: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        let round = WorkRound::from([PlacedWork::command(&core, &caller, call.command.spec, &args)]);
        let results = AssertUnwindSafe(coordinate::run(&core, &round)).catch_unwind().await;
        let reply = match results.map(|mut results| results.swap_remove(0).0) {
            Ok(Ok(result)) => AttemptReply::new(result.reply, core.state.borrow().mesh.budget()),
            Ok(Err(halt)) => AttemptReply::error(&halt.into_text()),
            Err(_) => AttemptReply::error(PANIC_REPLY),
        };
        core.state.borrow_mut().blocked.push(BlockedWork::Tried(number, reply));
        core.kick();
    });
}
