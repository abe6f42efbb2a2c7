//! The hub's part in [read leases](crate::log::lease): its questions, its answers, and the reads that need no request.
//!
//! Not here: what a grant means for a primary (`followers`), and requests that run under a lease (`request`).

use gridkv_engine::Millis;
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::Store;

use super::turns::LentDriver;
use super::{CopyVerdict, LogShards};
use crate::ids::Now;
use crate::log::api::LeaseCounts;
use crate::log::context::ShardContext;
use crate::log::lease::LeaseEnds;
use crate::log::links::LinkIndex;
use crate::log::shard::SectionSource;
use crate::log::wire::{LeaseQuestion, LogSection, LogWireError, pack_grant, unpack_grants, unpack_shards};
use crate::map::{MAX_COPIES, Stage, majority};
use crate::planted::Bug;
use crate::quorum::Level;
use crate::spanning::moving::is_below_floor;

/// This core's part in a read that shows one moment together with other cores.
#[derive(Clone, Debug)]
pub struct LeasedRead {
    terms: (Level, u64),
    /// When it was first judged: the series of the leases, and for each key the last record of its shard.
    first: Option<(u64, Vec<u64>)>,
}

impl LeasedRead {
    /// A read of keys that the layout of this version has named.
    pub fn new(level: Level, layout: u64) -> LeasedRead {
        LeasedRead { terms: (level, layout), first: None }
    }
}

/// What the driver calls.
impl LogShards {
    /// Sets whether this core's reads use leases. It answers the questions of others in any case.
    pub fn set_leases(&mut self, store: &mut Store, is_wanted: bool) {
        self.core.leases.is_wanted = is_wanted;
        self.core.leases.switch(store, is_wanted);
    }

    /// Whether they do. The driver must then call [`LogShards::set_lease_clock`].
    #[inline]
    pub fn uses_leases(&self) -> bool {
        self.core.leases.is_on
    }

    /// Tells the time of a clock that also runs while the machine sleeps; above 0. It must have been read after each
    /// request and each message that the log gets has arrived.
    #[inline]
    pub fn set_lease_clock(&mut self, clock: Millis) {
        self.core.leases.clock = clock;
    }

    /// Has the core tell the threads when its leases end.
    pub fn share_leases(&mut self, ends: LeaseEnds) {
        self.core.leases.for_threads = Some(ends);
    }

    /// For judges: when the lease of a shard of this core ends.
    pub fn lease_end(&self, shard: ShardId) -> Millis {
        self.core.leases.end_of(shard)
    }

    /// What it has counted since the last call.
    pub fn take_lease_counts(&mut self) -> LeaseCounts {
        std::mem::take(&mut self.core.leases.counts)
    }

    /// Judges a read that may have earlier reads of its pipeline before it; `None` if leases are not for its level.
    /// Unless it is ready it must be a request, because only those keep their order beside leases.
    #[inline]
    pub fn judge_leased(
        &mut self,
        at: (Now, &mut Store),
        terms: (Level, u64),
        key: (KeyHash, &[u8]),
    ) -> Option<CopyVerdict> {
        let shard = &self.shards[self.place(self.view.shard(key.0))?];
        self.core.may_lease(&self.view, shard.copies.into(), terms.0).then_some(())?;
        let is_ready = !self.has_reads(shard.id) && self.shows_present(at, terms, [key].into_iter());
        Some(if is_ready { CopyVerdict::Ready } else { CopyVerdict::Unfit })
    }

    /// Threads have read a key so often in their caches.
    pub fn on_cached_reads(&mut self, hash: KeyHash, reads: u32) {
        if self.place(self.view.shard(hash)).is_some() {
            self.core.leases.count_reads(self.view.shard(hash), reads);
        }
    }

    /// Whether the store has the present values of all these inner keys, until the log gets its next input. The layout
    /// of this version has named them. A turn must follow if there [is work](LogShards::has_work).
    #[inline]
    pub fn shows_present<'k>(
        &mut self,
        at: (Now, &mut Store),
        terms: (Level, u64),
        keys: impl Iterator<Item = (KeyHash, &'k [u8])>,
    ) -> bool {
        let count = self.present_keys(at, terms, keys);
        self.core.leases.counts.leased += count;
        count > 0
    }

    /// The same, if the keys are also unchanged since the first call for this read. The caller counts them.
    pub fn judge_loan<'k>(
        &mut self,
        at: (Now, &mut Store),
        read: &mut LeasedRead,
        keys: impl Iterator<Item = (KeyHash, &'k [u8])> + Clone,
    ) -> bool {
        if self.present_keys(at, read.terms, keys.clone()) == 0 {
            return false;
        }
        let applied = keys.clone().map(|(hash, _)| self.shards[self.place_of(hash)].copy.applied);
        let (series, applied) = read.first.get_or_insert_with(|| (self.core.leases.series, applied.collect()));
        *series == self.core.leases.series && keys.zip(applied).all(|(key, index)| !self.has_changed(key, *index))
    }

    /// The number of the keys, if all of them are clean under a lease; otherwise 0.
    #[inline]
    fn present_keys<'k>(
        &mut self,
        (now, store): (Now, &mut Store),
        (level, layout): (Level, u64),
        keys: impl Iterator<Item = (KeyHash, &'k [u8])>,
    ) -> u64 {
        let (wall, planted, mut count) = (self.time_for_requests(now).wall, self.core.planted, 0);
        for (hash, key) in keys {
            let id = self.view.shard(hash);
            let Some(shard) = self.place(id).map(|at| &self.shards[at]) else { return 0 };
            if !self.core.may_lease(&self.view, shard.copies.into(), level)
                || !self.core.leases.want(id)
                || is_below_floor(layout, store.layout_floor(id), planted) && !planted.has(Bug::LeaseIgnoresFloor)
                || !shard.copy.is_clean((store, wall), (id, hash, key), planted)
            {
                return 0;
            }
            self.core.leases.count_reads(id, 1);
            count += 1;
        }
        count
    }
}

/// The reader's side.
impl LogShards {
    /// Asks each core with a copy of a shard of this one.
    #[inline(never)]
    pub(super) fn ask_for_leases(&mut self, store: &mut Store) {
        let leases = &mut self.core.leases;
        let passed_ms = leases.on_question(self.core.limits.renewal_ms());
        let question = LeaseQuestion { series: leases.series, asked_at: leases.clock };
        let mut wanted: Vec<(LinkIndex, Vec<u8>)> = self.core.links.sharing().map(|link| (link, Vec::new())).collect();
        // The end of a holder would hold up the writers.
        for shard in self.shards.iter().filter(|shard| shard.copy.is_whole() && self.view.ends_at.is_none()) {
            if leases.of(shard.id).is_worth_a_grant(shard.copy.log.last().index, passed_ms)
                && let Some((_, shards)) = wanted.iter_mut().find(|(link, _)| Some(*link) == shard.link_to_primary())
            {
                shards.extend(shard.id.0.to_le_bytes());
            }
        }
        for (link, shards) in &wanted {
            self.core.links.offer(*link, &LogSection::LeaseWanted { epoch: self.view.map.epoch, question, shards });
        }
        // The only copy of a shard is its own majority.
        for at in 0..self.shards.len() {
            if self.shards[at].copies == 1 {
                self.extend_lease(store, at, question.asked_at + self.core.limits.lease_ms);
            }
        }
    }

    /// A peer has answered.
    pub(super) fn on_lease(
        &mut self,
        store: &mut Store,
        source: &SectionSource,
        (question, grants): (LeaseQuestion, &[u8]),
    ) -> Result<(), LogWireError> {
        let (leases, planted) = (&self.core.leases, self.core.planted);
        if !leases.is_on || question.series != leases.series || question.asked_at > leases.clock {
            return Ok(());
        }
        let began = if planted.has(Bug::LeaseFromArrival) { leases.clock } else { question.asked_at };
        let (until, link) = (began + self.core.limits.lease_ms, &mut self.core.links[source.link]);
        link.bound = link.bound.max((question.series, until));
        for (id, last) in unpack_grants(grants) {
            let shard = &self.shards[self.place(id).ok_or(LogWireError)?];
            if shard.has_from_primary(source.from, last) || planted.has(Bug::GrantWithoutIndex) {
                let lease = self.core.leases.of(id);
                lease.granted_until = lease.granted_until.max(until);
            }
        }
        (0..self.shards.len()).for_each(|at| self.extend_lease(store, at, until));
        Ok(())
    }

    /// Extends the lease of the shard at a place as far as the answers allow, but not beyond `most`.
    fn extend_lease(&mut self, store: &mut Store, at: usize, most: Millis) {
        let (shard, links, leases) = (&self.shards[at], &self.core.links, &mut self.core.leases);
        let granted = match shard.as_primary() {
            Some(primary) if primary.is_serving(&shard.copy) => most,
            Some(_) => return,
            None => most.min(leases.of(shard.id).granted_until),
        };
        let placement = self.view.map.placement(shard.id);
        if granted <= leases.end_of(shard.id)
            || placement.stage != Stage::Normal
            || !placement.is_readable(self.view.me)
            || !shard.copy.is_whole()
            || shard.copy.returned.is_some()
        {
            return;
        }
        let mut bound = [0; MAX_COPIES];
        for (until, replica) in bound.iter_mut().zip(&placement.replicas).filter(|(_, replica)| !replica.filling) {
            let answer = links.find(replica.node, shard.id).map(|link| links[link].bound);
            *until = answer.filter(|answer| answer.0 == leases.series).map_or(0, |answer| answer.1);
            if replica.node == self.view.me || self.core.planted.has(Bug::GrantAlone) && shard.as_primary().is_none() {
                *until = most;
            }
        }
        bound.sort_unstable();
        let lease = leases.of(shard.id);
        lease.until = lease.until.max(granted.min(bound[MAX_COPIES - majority(placement.replicas.len())]));
        self.show_lease(store, at);
    }

    /// Lets the threads use the lease of the shard at a place, if their stamps tell all that happens there.
    pub(super) fn show_lease(&mut self, store: &mut Store, at: usize) {
        let (shard, planted) = (&self.shards[at], self.core.planted);
        if store.observers().has_stamps() && !store.entries().has_ledger(shard.id) && !shard.copy.awaits_change(None) {
            let floor = if planted.has(Bug::LayoutKeepsStamps) { 0 } else { store.layout_floor(shard.id) };
            self.core.leases.show(store, shard.id, floor);
        }
    }

    /// Ends the leases of the former map, and frees the cores that they have bound.
    pub(super) fn end_leases_of_map(&mut self, store: &mut Store) {
        if !self.core.planted.has(Bug::GrantOutlivesTerm) {
            self.core.leases.end_all(store);
        }
        if std::mem::take(&mut self.core.leases.has_asked) {
            let (epoch, question) = (self.view.map.epoch, LeaseQuestion::NONE);
            self.core.links.send_to_all(&LogSection::LeaseWanted { epoch, question, shards: &[] });
        }
        self.set_leases(store, self.core.leases.is_wanted);
    }
}

/// The other side.
impl LogShards {
    /// A peer with the map of this epoch asks, and wants grants of these shards.
    pub(super) fn on_lease_wanted<R>(
        &mut self,
        driver: &mut LentDriver<'_, R>,
        source: &SectionSource,
        (epoch, question, shards): (u64, LeaseQuestion, &[u8]),
    ) -> Result<(), LogWireError> {
        let (peer, planted, own) = (self.core.links[source.link].peer(), self.core.planted, self.view.map.epoch);
        if self.core.bonds.on_map_of(peer, epoch) {
            self.mark_all();
        }
        self.core.bonds.was_asked = true;
        let is_of_map = epoch == own || epoch < own && planted.has(Bug::EchoOfLaterTerm);
        if question == LeaseQuestion::NONE || !is_of_map || !self.core.links.has_room(source.link) {
            return Ok(());
        }
        let limits = &self.core.limits;
        let until = driver.now.mono + if planted.has(Bug::NoMargin) { limits.lease_ms } else { limits.bond_ms() };
        self.core.bonds.add(peer, epoch, until);
        self.is_busy = true;
        let mut grants = Vec::new();
        for id in unpack_shards(shards).take(self.shards.len()) {
            let at = self.place(id).ok_or(LogWireError)?;
            let (shard, cx) = lend!(self, at, driver.now, driver.store, driver.out);
            shard.grant(&cx, source.from, until).into_iter().for_each(|last| pack_grant(&mut grants, id, last));
        }
        self.core.links.offer(source.link, &LogSection::Lease { question, grants: &grants });
        Ok(())
    }

    /// An earlier process of this node may have been bound until just before this one began.
    pub(super) fn respect_predecessor(&mut self, now: Millis) {
        let until = self.core.limits.started_at + self.core.limits.bond_ms();
        let may_have_peers = self.core.links.sharing().next().is_some();
        if now < until && may_have_peers && !self.core.planted.has(Bug::RestartForgets) {
            self.core.bonds.add_unknown(until);
        }
    }

    /// Lets the shards go on that have waited for the end of a bond.
    pub(super) fn expire_bonds(&mut self, now: Millis) {
        if self.core.bonds.expire(now, self.view.map.epoch) {
            self.mark_all();
        }
        self.is_busy |= self.core.bonds.next_end().is_some();
    }
}
