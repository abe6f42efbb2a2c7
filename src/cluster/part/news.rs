//! A core and the control plane: adopts maps and other news, and reports what the machines have reached.

use std::collections::BTreeSet;
use std::sync::Arc;

use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::log::LogShards;
use gridkv_cluster::map::{Map, ReplicationMode};
use gridkv_engine::Millis;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_engine::store::{Store, StoreConfig};
use gridkv_net::peer::{Links, PeerIdentity};
use gridkv_net::request::KeyPlacement;

use super::{ClusterPart, is_alone, scratch};
use crate::Error;
use crate::cluster::control::{ControlInput, ControlNews};
use crate::cluster::sharing::WaitingMap;
use crate::data::CoreState;
use crate::data::keep::CoreLog;

/// Time between two checks whether further shards fit.
const ROOM_MS: Millis = 200;
const HAS_COLLECTIONS: &str = "its data has collections, and its leaderless cluster stores strings only: put the node's \
                               own data back, or send this data to a cluster with the log by `gridkv-node import`";

/// Whether another node may lock keys, even one that has no shard. A node that is alone would not look at that.
pub(crate) fn may_be_locked(map: &Map) -> bool {
    map.has_log() && map.present().count() > 1
}

impl ClusterPart {
    /// Keeps a map that must wait for requests on disk. Returns all other news.
    pub(crate) fn pass_news(&mut self, state: &CoreState, news: ControlNews) -> Option<ControlNews> {
        let ControlNews::Map(map, me) = &news else { return Some(news) };
        let (ends_solo, now) = (state.solo && !self.is_solo_in(map, *me), self.mono());
        match &mut self.waiting_map {
            Some(waiting) => waiting.news = news,
            None if ends_solo && state.cold.may_hold(&state.store) => {
                self.waiting_map = Some(WaitingMap::new(now, news))
            }
            None => return Some(news),
        }
        None
    }

    /// The map that has waited, when its time has come.
    pub(crate) fn due_news(&mut self, state: &mut CoreState) -> Option<ControlNews> {
        self.waiting_map.as_ref()?;
        let (now, are_lanes_served) = (self.mono(), !state.waits_for_disk());
        self.waiting_map.take_if(|map| map.is_due(now, &state.cold, are_lanes_served)).map(|map| map.news)
    }

    fn is_solo_in(&self, map: &Map, me: NodeNo) -> bool {
        !may_be_locked(map) && self.shards.view().owned.clone().all(|shard| is_alone(map.placement(ShardId(shard)), me))
    }

    /// Applies news of the control plane. Returns the answer for it, if any.
    ///
    /// # Errors
    /// The core cannot go on in this cluster.
    pub(crate) fn on_news(
        &mut self,
        state: &mut CoreState,
        links: &mut Links,
        owners: &KeyPlacement,
        news: ControlNews,
    ) -> Result<Option<ControlInput>, Error> {
        match news {
            ControlNews::Map(map, me) => {
                let keyspace = Keyspace { seed: map.seed, ..owners.keyspace() };
                if state.store.keyspace() != keyspace {
                    self.reseed(state, keyspace)?;
                }
                owners.set_spans(map.has_log() && map.following.is_none() && state.store.entries().holds_collections());
                owners.set_sequenced(map.keeps_sequence());
                if !state.store.set_leaderless(!map.has_log()) {
                    return Err(Error::Failed(HAS_COLLECTIONS));
                }
                owners.set_seed(map.seed);
                self.adopt(state, links, &map, me);
                if self.solo_after.is_some() {
                    // After the answer, sessions may take the node for alone. So it waits until the core is solo.
                    self.turn_log(state);
                    return Ok(self.become_solo(state));
                }
                return Ok(Some(ControlInput::Adopted(map.epoch)));
            }
            ControlNews::Alive { alive, isolated } => {
                self.shards.set_isolated(self.standstill.look(self.mono()) || isolated);
                (self.alive, self.is_isolated) = (alive, isolated);
                self.tell_alive(state);
            }
            ControlNews::Busy(notice) => {
                // A node that has greeted before its admission had no number yet.
                let busy = self.shards.view().map.member(notice.incarnation).filter(|_| notice.has_busy_core());
                links.excuse(|peer| busy.is_some_and(|member| member.about.id.0 == peer.node));
                let now = self.mono();
                self.shards.log_mut().into_iter().for_each(|log| log.on_busy(now, &notice));
            }
            ControlNews::Unheard(node) => {
                let now = self.mono();
                self.shards.log_mut().into_iter().for_each(|log| log.on_unheard(now, node));
            }
            ControlNews::HandOver(news) => {
                let (now, (leader, order)) = (self.mono(), &*news);
                self.shards.log_mut().into_iter().for_each(|log| log.on_hand_over(now, *leader, order, &mut self.out));
            }
            ControlNews::Stopping(left) => {
                self.shards.set_ends_at(left.map(|left| self.mono() + left.as_millis() as Millis));
            }
            ControlNews::Clock { quarantined, behind } => {
                self.shards.set_quarantined(self.now(), &mut state.store, quarantined, behind);
            }
        }
        Ok(None)
    }

    /// Adopts a map, and decides whether this core is solo.
    fn adopt(&mut self, state: &mut CoreState, links: &mut Links, map: &Arc<Map>, me: NodeNo) {
        let now = self.now();
        if self.shards.view().me != me {
            self.routes.hang_up_all(links);
        }
        self.identity = PeerIdentity { cluster: map.cluster, number: me.0, boot: self.identity.boot, ..self.identity };
        if let Some(member) = map.member(me) {
            self.identity.boot = member.about.boot;
        }
        links.set_identity(self.identity);
        #[cfg(feature = "fault-injection")]
        crate::fault::maybe_freeze(map);
        self.paused.is_pausing = map.switch.is_pausing() && me != NodeNo(0);
        let is_lonely = self.is_solo_in(map, me);
        if map.replication == ReplicationMode::Log {
            self.prepare_disk(state, map, me);
            state.on_following(map.following);
            let stays_solo = is_lonely && state.solo && self.is_logged() && self.shards.view().me == me;
            if let Some(log) = self.shards.log_mut().filter(|_| state.solo && !stays_solo) {
                log.set_solo(&mut state.store, false);
            }
            state.store.keep_tombstones(false);
            (state.solo, self.solo_after) = (stays_solo, (is_lonely && !stays_solo).then_some(map.epoch));
        } else {
            // If no other node has a copy, tombstones are not needed.
            state.store.keep_tombstones(!is_lonely);
            state.store.set_shared(|shard| !is_alone(map.placement(shard), me));
            state.solo = is_lonely;
        }
        state.settings.copies = usize::from(map.quorums.n).min(map.present().count());
        (state.settings.has_log, state.settings.is_leaderless) = (map.has_log(), !map.has_log());
        let databases = usize::from(map.databases);
        let is_news = std::mem::replace(&mut state.settings.databases_of_cluster, databases) != databases;
        if is_news && databases > state.settings.config.limits.databases && state.mesh.here().0 == 0 {
            tracing::warn!("the cluster has {databases} databases, and so has this node, whose setting is lower");
        }
        state.settings.is_replicated = map.quorums.n > 1;
        state.tell_eviction();
        self.routes.on_map(now.mono, links, map, me, self.shards.view().owned.clone());
        let is_first = !self.is_logged();
        if state.settings.config.notify_keyspace_events.is_on() {
            self.doubt_events(state, map);
        }
        self.shards.on_map(now, &mut state.store, map.clone(), me, &mut self.out);
        if is_first {
            self.tell_return();
        }
        self.tell_alive(state);
    }

    /// A primary publishes the events of a write at its commit. So they may be lost if the next map replaces it.
    fn doubt_events(&self, state: &mut CoreState, next: &Map) {
        let (Some(log), view) = (self.shards.log(), self.shards.view()) else { return };
        let primaries = (0..).zip(view.map.placements.iter().zip(&next.placements));
        let mut deposed = BTreeSet::new();
        for (shard, (old, _)) in primaries.filter(|(_, (old, new))| old.primary != new.primary) {
            let copy = view.owned.contains(&shard).then(|| log.copy(ShardId(shard)));
            if old.primary != view.me {
                deposed.insert(old.primary);
            } else if copy.is_some_and(|copy| copy.applied > copy.commit.index)
                // After a hand-over, its last records may be the cluster's own, which have no events.
                && state.store.observers().has_uncommitted_events(ShardId(shard))
            {
                state.messages.lose_events();
            }
        }
        deposed.into_iter().for_each(|node| state.messages.on_deposed(node.0));
    }

    /// Replaces the empty stores by new ones with the hash seed of the cluster that this node joins, because
    /// tables place entries by hash. Happens only before the first map: a cluster's seed never changes, and
    /// clients come later.
    fn reseed(&mut self, state: &mut CoreState, keyspace: Keyspace) -> Result<(), Error> {
        if !state.store.is_empty() || state.store.entries().may_have_layout() {
            return Err(Error::Failed("it read its data without the cluster's map, which it has now: start it again"));
        }
        let config = StoreConfig { keyspace, ..state.store.config().clone() };
        self.requests.scratch.set_scratch(scratch(&config)?);
        let backend = self.config.new_backend(&config)?;
        let mut old = std::mem::replace(&mut state.store, Store::new(config, backend));
        state.store.take_files_of(&mut old);
        state.store.set_together(old.together().clone());
        state.settings.limit(&mut state.store);
        Ok(())
    }

    /// Makes the core solo if it is alone and its log has ended all work. Returns the answer to the map then.
    pub(crate) fn become_solo(&mut self, state: &mut CoreState) -> Option<ControlInput> {
        let is_through = self.requests.under_way() == 0 && self.waiting.is_empty() && !self.paused.holds();
        let is_due = self.solo_after.is_some() && is_through && !state.store.recorder().has_changes();
        let log = self.shards.log_mut().filter(|_| is_due && !state.flushes.awaits_spanning())?;
        let epoch = self.solo_after.take_if(|_| log.is_idle() && log.locked_shard(&mut state.store).is_none())?;
        log.set_solo(&mut state.store, true);
        state.solo = true;
        Some(ControlInput::Adopted(epoch))
    }

    /// Takes this core's input for the control plane. The log must have got all changes.
    pub(crate) fn take_reports(&mut self, state: &CoreState) -> Vec<ControlInput> {
        let (wanted, doubts) = (self.out.take_wanted(), self.out.take_doubts());
        let is_syncing = self.looked_at >= self.look_for_room_at && self.log().is_some_and(LogShards::is_catching_up);
        let mut filled = self.out.take_filled();
        if let Some(kept) = &state.kept {
            filled = self.unlogged.synced(&mut kept.log.borrow_mut(), filled);
        }
        // No chain of iterators: it would copy these large values in each turn.
        let mut reports = Vec::from_iter(filled.into_iter().map(|(shard, epoch)| ControlInput::Filled(shard, epoch)));
        if wanted > 0 {
            reports.push(ControlInput::Wanted(wanted));
        }
        if !doubts.is_empty() {
            reports.push(ControlInput::Doubts(doubts));
        }
        if let Some((leader, report)) = self.out.take_hand_over() {
            reports.push(ControlInput::HandedOver(leader, report));
        }
        if let Some(report) = self.out.take_generation_report() {
            reports.push(ControlInput::Generation(report));
        }
        if is_syncing {
            reports.push(ControlInput::Syncing);
        }
        if let Some(ready) = self.take_switch_report(&state.store) {
            reports.push(ready);
        }
        if self.lacks_room(state) {
            reports.push(ControlInput::Full);
        }
        reports
    }

    /// Says once in each stage of the switch to the log that this core is ready.
    fn take_switch_report(&mut self, store: &Store) -> Option<ControlInput> {
        let map = &self.shards.view().map;
        map.switch.stage.filter(|_| self.switch_ready != map.epoch)?;
        let ready = self.shards.switch_readiness(store, self.requests.under_way() == 0)?;
        self.switch_ready = ready.epoch;
        Some(ControlInput::SwitchReady(ready))
    }

    /// Whether further shards do not fit into this core. It says so a few times a second.
    fn lacks_room(&mut self, state: &CoreState) -> bool {
        if self.looked_at < self.look_for_room_at {
            return false;
        }
        self.look_for_room_at = self.looked_at + ROOM_MS;
        let before = std::mem::replace(&mut self.times_full, self.shards.times_full());
        let is_hanging = self.is_logged() && state.kept.as_ref().is_some_and(CoreLog::is_hanging);
        state.store.budget().is_disk_full() || is_hanging || before < self.times_full
    }
}
