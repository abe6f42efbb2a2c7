//! Where a command runs: in the session, on one core, on several, or in a task of the node.
//!
//! Its keys are inner keys, and its user may run it. Not here: the fast path of GET and SET, and EXEC (`exec`).

use gridkv_engine::command::{self, Flags, Merge, Property, Route, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::together::apart;

use super::claims::Touch;
use super::replies::Loudness;
use super::{Backplane, CommandOutcome, Gathering, RemoteAnswer, Session};
use crate::budget::MemoryNeed;
use crate::frame::{HAS_REST, ReplyStatus};
use crate::mesh::CoreId;
use crate::request::Request;

/// Most commands that scan, of one connection, on their way to other cores or nodes.
const MOST_SCANS: u8 = 16;

impl Session {
    /// Runs a command, or sends it to where it runs.
    pub(super) fn route(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if spec.may_leave_shard(args, back.keyspace(), back.together()) && back.holds_cores() {
            return self.in_task(spec, args, loudness, back, out);
        }
        match spec.route_of(args) {
            Route::Session => self.own(spec, args, loudness, back, out),
            Route::Key => {
                let key = args[usize::try_from(spec.first_key).unwrap_or(1)];
                let hash = back.keyspace().locate(key);
                self.one(spec, args, hash, loudness, back, out)
            }
            Route::Shard => {
                if spec.name == "msetnx" && args.len().is_multiple_of(2) {
                    self.refuse(command::CommandRefusal::arity(spec).text(), loudness, back, out);
                    return CommandOutcome::Done;
                }
                let keyspace = back.keyspace();
                let mut keys = spec.keys(args).map(|at| (keyspace.locate(args[at]), args[at]));
                let (first, key) = keys.next().expect("a command without its keys was refused");
                if back.holds_cores() {
                    if keys.any(|(hash, _)| back.owner(hash) != back.owner(first)) {
                        return self.in_task(spec, args, loudness, back, out);
                    }
                } else if let Some((_, other)) = keys.find(|(hash, _)| keyspace.shard(*hash) != keyspace.shard(first)) {
                    self.refuse(&apart(key, other), loudness, back, out);
                    return CommandOutcome::Done;
                }
                self.one(spec, args, first, loudness, back, out)
            }
            Route::Split(merge) => self.split(spec, args, merge, loudness, back, out),
            Route::Every(merge) if !back.runs_as_task(&self.client, spec) => {
                self.every(spec, args, merge, loudness, back, out)
            }
            Route::Node if spec.has(Property::PUBLISHES) && !self.is_waiting() => {
                self.publish(spec, args, loudness, back, out)
            }
            Route::Every(_) | Route::Node => self.in_task(spec, args, loudness, back, out),
        }
    }

    /// Leaves a command to a task of the node, between the commands before and behind it.
    fn in_task(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        // Only a further script of a batch comes here behind a barrier.
        if self.replies.open() > 0 && self.barrier.is_none() {
            return CommandOutcome::Later;
        }
        let need = back.need_of_node(spec, args);
        if let Some(step) = self.lacks(need, loudness, back, out) {
            return step;
        }
        let slot = self.replies.wait(self.client.protocol, loudness);
        self.promise(need.bytes);
        self.barrier = Some(slot);
        back.node(slot, &self.client, spec, args);
        CommandOutcome::Done
    }

    /// Handles a command whose keys are all on one core.
    pub(super) fn one(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        hash: KeyHash,
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let owner = back.owner(hash);
        let protocol = self.client.protocol;
        let (touch, keyspace) = (touch_of(spec, back), back.keyspace());
        if self.are_claimed(hashes_of(spec, args, keyspace), touch) {
            return CommandOutcome::Later;
        }
        let request = Request::Command(spec, args, Some(protocol));
        let is_call = back.runs(owner) && !back.waits(hash, &request);
        if !is_call && (!back.has_room(owner) || !self.may_send(spec)) {
            return CommandOutcome::Later;
        }
        let need = back.need_of(owner, hash, &request);
        if let Some(step) = self.lacks(need, loudness, back, out) {
            return step;
        }
        if is_call {
            if self.reply(loudness, out, |out| back.run(spec, args, protocol, out)) == HAS_REST {
                back.finish_later(self.replies.wait(protocol, loudness));
                self.drain();
            }
        } else {
            let slot = self.replies.wait(protocol, loudness);
            self.claim(slot, hashes_of(spec, args, keyspace), touch, back);
            back.send(owner, hash, slot, 0, request);
        }
        CommandOutcome::Done
    }

    /// Handles a command with independent keys: each core gets its own keys in one request.
    fn split(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        merge: Merge,
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let (first, step) = (spec.first_key as usize, spec.step.max(1) as usize);
        if first == 1 && !(args.len() - 1).is_multiple_of(step) {
            self.refuse(command::CommandRefusal::arity(spec).text(), loudness, back, out);
            return CommandOutcome::Done;
        }
        let keyspace = back.keyspace();
        let owners = spec.keys(args).map(|at| back.owner(keyspace.locate(args[at])));
        let mut others = owners.clone();
        let owner = others.next().expect("the number of arguments was checked");
        if others.all(|other| other == owner) {
            return self.one(spec, args, keyspace.locate(args[first]), loudness, back, out);
        }
        let mut order: Vec<u16> = owners.map(|core| core.0).collect();
        let mut involved = vec![0u32; back.cores()];
        order.iter().for_each(|&core| involved[usize::from(core)] += 1);
        let here = back.here();
        let cores = || (0..involved.len()).filter(|&core| involved[core] > 0).map(|core| CoreId(core as u16));
        let touch = touch_of(spec, back);
        if self.are_claimed(hashes_of(spec, args, keyspace), touch)
            || !cores().all(|core| back.runs(core) || back.has_room(core))
        {
            return CommandOutcome::Later;
        }
        let mut parts: Vec<Vec<&[u8]>> = involved.iter().map(|&n| Vec::with_capacity(1 + n as usize * step)).collect();
        cores().for_each(|core| parts[core.index()].push(args[0]));
        let counts: Vec<String> = if first == 1 { Vec::new() } else { involved.iter().map(u32::to_string).collect() };
        counts.iter().zip(&mut parts).for_each(|(count, part)| part.push(count.as_bytes()));
        let (words, options) = args[first..].split_at(order.len() * step);
        for (&core, words) in order.iter().zip(words.chunks(step)) {
            parts[usize::from(core)].extend_from_slice(words);
        }
        cores().for_each(|core| parts[core.index()].extend_from_slice(options));
        let need = cores().fold(MemoryNeed::default(), |need, core| {
            need.and(back.need_of(core, KeyHash::MIN, &Request::Command(spec, &parts[core.index()], None)))
        });
        if let Some(step) = self.lacks(need, loudness, back, out) {
            return step;
        }
        if merge != Merge::Array {
            order = Vec::new();
        }
        let writes = spec.flags.contains(Flags::WRITE);
        let mut gathering = Gathering::new(merge, cores().count() as u32, back.cores(), order, writes);
        let protocol = self.client.protocol;
        let part = &parts[here.index()];
        let own = involved[here.index()] > 0
            && back.runs(here)
            && !back.waits(keyspace.locate(part[first]), &Request::Command(spec, part, Some(protocol)));
        if own {
            self.run_part(&mut gathering, spec, &parts[here.index()], back);
        }
        let slot = self.replies.gather(gathering, protocol, loudness);
        self.claim(slot, hashes_of(spec, args, keyspace), touch, back);
        for core in cores().filter(|&core| core != here || !own) {
            let part = &parts[core.index()];
            let hash = keyspace.locate(part[first]);
            back.send(core, hash, slot, u32::from(core.0), Request::Command(spec, part, Some(protocol)));
        }
        CommandOutcome::Done
    }

    /// Handles a command that runs on all cores.
    fn every(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        merge: Merge,
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let here = back.here();
        let writes = spec.flags.contains(Flags::WRITE);
        let asked = if self.client.is_at_core && !self.client.scans_cluster && !writes { 1 } else { back.cores() };
        let others = (0..back.cores() as u16).map(CoreId).filter(|&core| asked > 1 && core != here);
        // No part of a write may be returned behind an earlier request, and wait for its client. No read may overtake
        // a write that waits.
        if self.replies.open() > 0 {
            return CommandOutcome::Later;
        }
        if !others.clone().all(|core| back.has_room(core)) || !self.may_send(spec) {
            return CommandOutcome::Later;
        }
        let protocol = self.client.protocol;
        let database = self.client.database.inner(b"");
        // Commands that write on all cores concern all databases.
        let about = if writes || database.is_empty() { &[][..] } else { &[&*database][..] };
        let args = &[args, about].concat();
        let need = back.need_of(here, KeyHash::MIN, &Request::Command(spec, args, None));
        if let Some(step) = self.lacks(need, loudness, back, out) {
            return step;
        }
        if let Err(text) = back.begin_every(&self.client, spec) {
            self.refuse(text, loudness, back, out);
            return CommandOutcome::Done;
        }
        let mut gathering = Gathering::new(merge, asked as u32, back.cores(), Vec::new(), writes);
        self.run_part(&mut gathering, spec, args, back);
        if asked == 1 {
            self.reply(loudness, out, |out| gathering.finish(protocol, out));
            return CommandOutcome::Done;
        }
        let slot = self.replies.gather(gathering, protocol, loudness);
        if back.may_overtake() {
            self.barrier = Some(slot);
        }
        for core in others {
            back.send(core, KeyHash(0), slot, u32::from(core.0), Request::Command(spec, args, Some(protocol)));
        }
        CommandOutcome::Done
    }

    /// Whether a command may be sent away now. Requests of other clients wait behind it, so few of those that scan may.
    #[inline]
    fn may_send(&mut self, spec: &Spec) -> bool {
        if !spec.scans() {
            return true;
        }
        self.scans = if self.is_waiting() { self.scans.saturating_add(1) } else { 1 };
        self.scans <= MOST_SCANS
    }

    /// Whether a command with these keys has to wait for a pending request.
    #[inline]
    pub(super) fn are_claimed(&self, mut keys: impl Iterator<Item = KeyHash>, touch: Touch) -> bool {
        !self.claims.is_empty() && keys.any(|key| self.claims.forbid(key, touch))
    }

    /// Records the keys of a request that is about to be sent.
    #[inline]
    pub(super) fn claim(
        &mut self,
        slot: u32,
        keys: impl IntoIterator<Item = KeyHash>,
        touch: Touch,
        back: &impl Backplane,
    ) {
        if back.may_overtake() {
            self.claims.hold(slot, keys, touch);
        }
    }

    /// Runs this core's part of a command.
    fn run_part(&mut self, gathering: &mut Gathering, spec: &'static Spec, args: &[&[u8]], back: &mut impl Backplane) {
        let mut bytes = Vec::new();
        let aux = back.run(spec, args, self.client.protocol, &mut bytes);
        let answer = RemoteAnswer { status: ReplyStatus::Encoded, aux, bytes: &bytes };
        gathering.add(back.here().index(), &answer);
    }
}

/// The hashes of a command's keys.
fn hashes_of(spec: &'static Spec, args: &[&[u8]], keyspace: Keyspace) -> impl Iterator<Item = KeyHash> {
    spec.keys(args).map(move |at| keyspace.locate(args[at]))
}

/// How a command uses its keys.
#[inline]
pub(super) fn touch_of(spec: &Spec, back: &impl Backplane) -> Touch {
    match spec.flags.contains(Flags::WRITE) {
        true if back.orders_writes() => Touch::OrderedWrite,
        true => Touch::Write,
        false => Touch::Read,
    }
}
