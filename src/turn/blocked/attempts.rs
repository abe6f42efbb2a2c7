//! Runs a command for a call, on the owner of its first key: at once, after the disk, in the replicated log, or with
//! another core. Its reply always reaches [`BlockedStep::on_reply`]. The call is counted, not its attempts.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Instant;

use futures_lite::FutureExt;
use gridkv_engine::command::{self, Spec};
use gridkv_engine::database::Database;
use gridkv_net::frame::FrameHead;
use gridkv_net::request::Request;

use super::BlockedStep;
use crate::clients::Caller;
use crate::cores::{CoreRc, Counted};
use crate::data::blocked::call::{BlockedCall, CallTerms};
use crate::data::blocked::reply::AttemptReply;
use crate::data::blocked::{ATTEMPT_SLOT, AttemptPurpose, BlockedWork};
use crate::data::replies::RespReply;
use crate::data::run::{Asker, Runner};
use crate::data::terms::ReplyTerms;
use crate::data::{CoreState, LOCAL};
use crate::error::PANIC_REPLY;
use crate::{cluster, commands, executor};

const MOVE_APART: &str = "CROSSSLOT in a cluster both lists must be in one shard; nothing was done. Keep them in one \
                          with the setting together, or with a hash tag";

impl BlockedStep<'_> {
    pub(super) fn attempt(&mut self, call: &Arc<BlockedCall>, words: &[impl AsRef<[u8]>], purpose: AttemptPurpose) {
        let args: Vec<&[u8]> = words.iter().map(AsRef::as_ref).collect();
        let number = self.state.blocked.attempts.vacant_key();
        match self.begin(call, &args, number).unwrap_or_else(|text| Some(AttemptReply::error(&text))) {
            Some(reply) => self.on_reply(call.clone(), purpose, reply),
            None => _ = self.state.blocked.attempts.insert((call.clone(), purpose)),
        }
    }

    /// Returns the reply, unless it comes later, with this number.
    fn begin(
        &mut self,
        call: &Arc<BlockedCall>,
        args: &[&[u8]],
        number: usize,
    ) -> Result<Option<AttemptReply>, String> {
        // So no node of a leaderless cluster gets a command that it may not know.
        self.state.store.allows_collections().map_err(|error| error.to_string())?;
        let spec = command::resolve(args).map_err(|refusal| refusal.to_string())?;
        let (topology, keyspace) = (&self.core.topology, self.state.store.keyspace());
        let hash = spec.keys(args).next().map_or(call.hashes[0], |at| keyspace.locate(args[at]));
        let target = call.command.target().map_or(hash, |target| keyspace.locate(target));
        if keyspace.shard(target) != keyspace.shard(hash) && topology.flushes.is_shared() {
            return Err(MOVE_APART.to_owned());
        }
        let request = Request::Command(spec, args, Some(call.terms.protocol));
        let (index, level) = (number as u32, call.terms.level);
        let head = FrameHead { conn: LOCAL, hash: hash.0, slot: ATTEMPT_SLOT, index, level, ..FrameHead::default() };
        if topology.owners.owner_of(target) != self.core.id {
            // Only a move that may find an item is worth the other core's time.
            if !self.state.waits(hash, &Request::Get(args[1]))
                && !self.state.store.exists(hash, args[1], self.state.now)
            {
                // This checks the arguments, and names no key of that core.
                return Ok(Some(self.run_here(call, spec, &[&args[..2], &args[1..2], &args[3..]].concat())));
            }
            move_between_cores(self.core, call.clone(), number);
        } else if !self.state.solo {
            cluster::begin_here(&self.core.cluster_part, self.state, head, request);
        } else if self.state.waits(hash, &request) {
            self.state.wait_here(head, request);
        } else {
            spec.note_keys(args, &mut self.state.store);
            return Ok(Some(self.run_here(call, spec, args)));
        }
        Ok(None)
    }

    fn run_here(&mut self, call: &BlockedCall, spec: &'static Spec, args: &[&[u8]]) -> AttemptReply {
        let CoreState { store, metrics, now, mesh, .. } = &mut *self.state;
        let (began, mut bytes) = (Instant::now(), Vec::new());
        Runner { store, metrics, now: *now, own: None }.command(
            spec,
            args,
            Asker::APPLICATION,
            &mut ReplyTerms::new(call.terms.client.map(|_| mesh.budget()), false),
            &mut RespReply::new(call.terms.protocol, &mut bytes),
        );
        call.add_work(began.elapsed());
        AttemptReply::new(bytes, mesh.budget())
    }
}

/// Has a task run a move whose lists belong to two cores. The session has checked the rights.
fn move_between_cores(core: &CoreRc, call: Arc<BlockedCall>, number: usize) {
    let (core, counted) = (core.clone(), Counted::new(core));
    executor::spawn_later(async move {
        let (_counted, CallTerms { client, protocol, level, .. }) = (counted, call.terms);
        let (client, database) = (client.unwrap_or(0), Database::of(&call.command.keys()[0]).0);
        let caller = Caller { client, protocol, level, database, is_at_core: false, scans_cluster: false, user: None };
        let args: Vec<&[u8]> = call.command.words.iter().map(|word| &**word).collect();
        let moved = commands::atomic::command(&core, &caller, call.command.spec, &args);
        let reply = match AssertUnwindSafe(moved).catch_unwind().await {
            Ok(bytes) => AttemptReply::new(bytes, core.state.borrow().mesh.budget()),
            Err(_) => AttemptReply::error(PANIC_REPLY),
        };
        core.state.borrow_mut().blocked.push(BlockedWork::Tried(number, reply));
        core.kick();
    });
}
