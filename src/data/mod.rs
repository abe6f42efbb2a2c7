//! Runs requests on this core's own shards, and keeps their log.

pub(crate) mod atomic;
pub(crate) mod blocked;
pub(crate) mod buffers;
pub(crate) mod calls;
pub(crate) mod capture;
pub(crate) mod choice;
pub(crate) mod cold;
pub(crate) mod copies;
pub(crate) mod copy_readers;
#[cfg_attr(not(feature = "search"), expect(dead_code))]
pub(crate) mod definitions;
mod due;
pub(crate) mod feed;
pub(crate) mod flush;
pub(crate) mod gate;
pub(crate) mod gated;
pub(crate) mod gathered;
pub(crate) mod hot_copies;
#[cfg(debug_assertions)]
pub(crate) mod invariants;
pub(crate) mod keep;
pub(crate) mod layout;
pub(crate) mod lease;
pub(crate) mod lifecycle;
pub(crate) mod locks;
pub(crate) mod moved;
pub(crate) mod pace;
pub(crate) mod posts;
pub(crate) mod progress;
pub(crate) mod read_cache;
pub(crate) mod replies;
pub(crate) mod room;
pub(crate) mod run;
pub(crate) mod scan;
pub(crate) mod scan_cursor;
pub(crate) mod sequenced;
pub(crate) mod serve;
pub(crate) mod share;
mod space;
pub(crate) mod terms;
pub(crate) mod values;
pub(crate) mod waiters;
pub(crate) mod whole_reply;
pub(crate) mod work;

use std::sync::Arc;

use cold::{ColdRequests, ReplyWay};
use flush::Flushes;
use gate::Gate;
use gridkv_cluster::map::ClusterFollowing;
use gridkv_engine::Millis;
use gridkv_engine::changes::ChangeStamp;
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hot::HotKey;
use gridkv_engine::store::Store;
use gridkv_net::budget::FREE_BYTES;
use gridkv_net::frame::{Batch, FrameHead, Mark};
use gridkv_net::mesh::{CoreId, Mesh, REPLIES_PER_TURN};
use gridkv_net::request::{AccessRefusal, Request};
use keep::CoreLog;
use pace::TurnPace;
use read_cache::CachedReads;
use room::ReplyRoom;
use run::account::CallLogs;
use run::{CallSender, CoreAccounts, Runner, ShortRunner, StoreRole, Way};
use serve::Serving;
use waiters::Waiters;

use crate::clock::NodeClock;
use crate::config::settings::Settings;
use crate::follow::{CopyMark, Following, PrimaryLink};
use crate::messages::CoreMessages;
use crate::metrics::CoreMetrics;
use crate::metrics::seldom::Seldom;
use crate::users::NodeUsers;
use crate::users::address::ClientLabel;

/// `FrameHead::conn` of requests that a future of this core waits for. No connection has this number.
pub(crate) const LOCAL: u64 = u64::MAX;

/// Most entries evicted in one slice: takes less than half a millisecond, even with several cache misses each.
const EVICTED_AT_ONCE: usize = 512;

/// The state of a core.
pub(crate) struct CoreState {
    pub(crate) store: Store,
    pub(crate) mesh: Mesh,
    /// The core's data on disk, if it is kept there.
    pub(crate) kept: Option<CoreLog>,
    /// Output is held here until the log is on disk.
    pub(crate) gate: Gate,
    /// What waits behind it, apart from the output of connections and lanes.
    pub(crate) gated: gated::GatedWork,
    pub(crate) waiters: Waiters,
    pub(crate) blocked: blocked::BlockedCalls,
    /// Requests that wait for values on disk.
    pub(crate) cold: ColdRequests,
    pub(crate) locks: locks::CoreLockTable,
    pub(crate) sequence: sequenced::CoreSequence,
    pub(crate) feed: feed::FeedReaders,
    pub(crate) tools: atomic::WorkTools,
    pub(crate) shelf: atomic::questions::AnswerShelf,
    pub(crate) scripts: atomic::direct::ScriptRunner,
    pub(crate) messages: CoreMessages,
    pub(crate) metrics: CoreMetrics,
    /// The reads in the caches of application threads that `metrics` has counted.
    pub(crate) cached_reads: CachedReads,
    /// Reused for RESP replies to siblings.
    pub(crate) buffer: Vec<u8>,
    pub(crate) siblings: gathered::SiblingBatches,
    pub(crate) hot: hot_copies::HotCopies,
    /// The node's clock in unix milliseconds, read once per turn.
    pub(crate) now: Millis,
    pub(crate) clock: NodeClock,
    /// This core's copy of the settings that may change.
    pub(crate) settings: Settings,
    pub(crate) logs: CallLogs,
    /// The users of the node; the same on all cores.
    pub(crate) users: Arc<NodeUsers>,
    pub(crate) log_lines: RareLines,
    /// Whether no other node holds a copy of this core's shards, so that requests are function calls.
    pub(crate) solo: bool,
    /// Shared by the node; here for code without access to the topology.
    pub(crate) flushes: Arc<Flushes>,
    /// The server whose changes this node applies, if any.
    pub(crate) following: Following,
    /// Shared by the node: whether the data is only a part of that server's.
    pub(crate) copy_mark: Arc<CopyMark>,
}

/// Limits the lines of a core's log that clients could make many.
#[derive(Default)]
pub(crate) struct RareLines {
    /// About connections that speak another protocol.
    strangers: Seldom,
    /// About FLUSHALL and FLUSHDB.
    flushes: Seldom,
    /// About refused orders of Sentinels.
    pub(crate) sentinels: Seldom,
    /// About transactions that run in parts.
    splits: Seldom,
    /// Whether the log already says that the eviction policy is not in force.
    has_told_eviction: bool,
}

impl CoreState {
    /// How to reach the core or nodes that serve a key owned by `owner`.
    #[inline]
    pub(crate) fn way_to(&self, owner: CoreId) -> Way {
        match owner == self.mesh.here() {
            true if self.solo => Way::Here,
            true => Way::Replicas,
            false => Way::Lane,
        }
    }

    /// Whether a new client of the Sentinel port, or of any other, must log in.
    pub(crate) fn needs_login(&self, is_at_sentinel: bool) -> bool {
        if is_at_sentinel { self.settings.config.sentinel_password.is_some() } else { self.users.need_login() }
    }

    /// Whether a request of this core has to wait for the disk, or for an earlier request that does.
    #[inline]
    pub(crate) fn waits(&mut self, hash: KeyHash, request: &Request<'_>) -> bool {
        self.cold.waits(&mut self.store, self.now, hash, request)
    }

    /// See [`ColdRequests::may_hold`].
    #[inline]
    pub(crate) fn may_hold_requests(&self) -> bool {
        self.cold.may_hold(&self.store)
    }

    /// Whether so much waits for the disk that further requests should stay where they are.
    #[inline]
    pub(crate) fn waits_for_disk(&mut self) -> bool {
        self.cold.is_full() || self.gate.is_congested() || !self.solo && self.store.is_disk_behind()
    }

    /// The position at which the log has all changes so far; 0 without a log.
    pub(crate) fn log_position(&mut self) -> u64 {
        let Some(kept) = &self.kept else { return 0 };
        // The log grows by whole frames, and the next one takes all these records.
        let has_records = self.store.entries_mut().journal().is_some_and(|journal| !journal.is_empty());
        kept.log.borrow().written() + u64::from(has_records)
    }

    /// Keeps a request that [`CoreState::waits`]. Its reply comes like that of a sibling. A client's session has asked
    /// for its memory.
    pub(crate) fn wait_here(&mut self, head: FrameHead, request: Request<'_>) {
        let mut kept = buffers::take();
        self.mesh.long_frame.give_to(&mut kept);
        request.write(head, &mut kept);
        if room::is_limited(&head) {
            let need = room::need_of(&mut self.store, self.now, KeyHash(head.hash), &request);
            let bytes = need.bytes + kept.bytes().len();
            if bytes > FREE_BYTES {
                self.mesh.budget().count(kept.reservation(), bytes);
            }
        }
        self.cold.keep_all(&mut self.store, kept, ReplyWay::Core(self.mesh.here()));
    }

    /// Ages the hot keys, and moves their count of reads in place to the metrics.
    pub(crate) fn attend_heat(&mut self) {
        self.store.heat().age(self.now);
        self.metrics.gets_in_place += self.store.heat().take_reads_in_place();
    }

    /// The hot keys of this core, the hottest first.
    pub(crate) fn hot_keys(&mut self) -> Vec<HotKey> {
        self.store.heat().hot_keys(self.now)
    }

    /// The parts of this core that the short path of GET and SET needs.
    #[inline(always)]
    pub(crate) fn short(&mut self) -> ShortRunner<'_> {
        ShortRunner { store: &mut self.store, metrics: &mut self.metrics, now: self.now }
    }

    /// The parts of this core that running a request of the application needs.
    #[inline]
    pub(crate) fn runner(&mut self) -> Runner<'_> {
        self.parts_for_work().0
    }

    /// The same, beside the subscriptions and the tools that atomic work needs.
    #[inline]
    pub(crate) fn parts_for_work(&mut self) -> (Runner<'_>, &CoreMessages, &atomic::WorkTools) {
        let CoreState { store, metrics, now, settings, logs, solo, flushes, messages, tools, .. } = self;
        let (role, accounts) = (StoreRole::Own { flushes, solo: *solo }, CoreAccounts { metrics, logs, settings });
        (Runner { store, role, now: *now, sender: CallSender::APPLICATION, accounts }, messages, tools)
    }

    /// The parts of this core that accounting a command needs.
    #[inline]
    pub(crate) fn accounts(&mut self) -> CoreAccounts<'_> {
        self.runner().accounts
    }

    /// The parts of this core that serving a batch needs; `from` is the sibling that sent the batch.
    #[inline]
    pub(crate) fn serving(&mut self, from: Option<CoreId>) -> Serving<'_> {
        let CoreState { store, metrics, buffer, now, settings, logs, solo, flushes, cold, .. } = self;
        let (here, (budget, returning)) = (self.mesh.here(), self.mesh.reply_room());
        let room = from.map(|_| ReplyRoom { budget, returning, here });
        let (role, accounts) = (StoreRole::Own { flushes, solo: *solo }, CoreAccounts { metrics, logs, settings });
        Serving {
            runner: Runner { store, role, now: *now, sender: CallSender::APPLICATION, accounts },
            buffer,
            from,
            cold: Some(cold),
            room,
            pace: None,
        }
    }

    /// Serves a sibling's batch from `mark` on, until its replies are long or its time is over. Returns where it goes
    /// on.
    #[inline]
    pub(crate) fn serve_sibling(
        &mut self,
        from: CoreId,
        requests: &Batch,
        mut mark: Mark,
        pace: &mut TurnPace,
    ) -> Option<Mark> {
        loop {
            // Taken out while it is written, so that the rest of the state can be borrowed.
            let mut replies = std::mem::take(self.mesh.replies(from));
            let mut serving = Serving { pace: Some(pace), ..self.serving(Some(from)) };
            let left = serve::batch(&mut serving, requests, mark, REPLIES_PER_TURN, &mut replies);
            *self.mesh.replies(from) = replies;
            if self.serve_waiters() {
                mark = left?;
                continue;
            }
            mark = self.serve_scripts(from, (requests, left?), pace)?;
            if mark.at == left?.at {
                return left;
            }
        }
    }

    /// Applies the settings to the store, and to the link to a primary.
    pub(crate) fn follow_settings(&mut self) {
        self.settings.limit(&mut self.store);
        self.messages.on_settings();
        self.tell_eviction();
        if let Some(link) = self.following.link().filter(|_| self.mesh.here() == CoreId(0)) {
            link.configure(&self.settings.config);
        }
    }

    /// Takes over whom the node follows.
    pub(crate) fn follow(&mut self, primary: Option<Arc<PrimaryLink>>) {
        self.following.primary = primary;
        self.apply_following();
    }

    /// Takes over what a map says about a server that the cluster follows.
    pub(crate) fn on_following(&mut self, following: Option<ClusterFollowing>) {
        if std::mem::replace(&mut self.following.cluster, following) == following {
            return;
        }
        if self.mesh.here() == CoreId(0) {
            self.copy_mark.set_whole(!self.following.is_cluster_incomplete());
        }
        self.apply_following();
    }

    /// Takes over the link that this node has for its cluster.
    pub(crate) fn follow_for_cluster(&mut self, link: Option<Arc<PrimaryLink>>) {
        self.following.for_cluster = link;
        self.apply_following();
    }

    fn apply_following(&mut self) {
        self.settings.follows = self.following.is_on();
        self.store.keep_expired(self.following.is_on());
        self.follow_settings();
    }

    /// Evicts a slice of entries if writes have exceeded the memory limit. Returns whether there is more to do.
    #[inline]
    pub(crate) fn free_room(&mut self) -> bool {
        self.store.attend_pool();
        self.store.budget().owes_room() && self.store.evict(self.now, EVICTED_AT_ONCE)
    }

    /// Logs, once per node, that an eviction policy was set but is not in force.
    pub(crate) fn tell_eviction(&mut self) {
        let halted = self.settings.eviction_halted();
        if let Some(why) = &halted
            && !self.log_lines.has_told_eviction
            && self.mesh.here() == CoreId(0)
        {
            tracing::warn!("{why}: at the memory limit writes are refused");
        }
        self.log_lines.has_told_eviction = halted.is_some();
    }

    /// Logs that a connection was closed because it speaks another protocol than its port, or lacks the secret.
    pub(crate) fn log_stranger(&mut self, from: &dyn std::fmt::Display, why: &str) {
        if let Some(left_out) = self.log_lines.strangers.due(self.now) {
            tracing::warn!(%from, why, left_out, "closed a connection that does not belong on this port");
        }
    }

    /// Adds an entry to `ACL LOG`.
    pub(crate) fn deny(&mut self, client: (&ClientLabel, Database), refusal: AccessRefusal<'_>) {
        // Name and password may have been exchanged.
        let user = if self.users.get(refusal.user).is_some() { refusal.user } else { b"(unknown)" };
        self.accounts().deny(client, AccessRefusal { user, ..refusal });
    }

    /// Logs that a client empties a database, or all. Tests of applications do that all the time, so not each is
    /// logged.
    pub(crate) fn log_flush(&mut self, user: &str, from: impl FnOnce() -> String, order: &str) {
        if let Some(left_out) = self.log_lines.flushes.due(self.now) {
            let from = from();
            tracing::info!(target: "gridkv::audit", user, from, order, left_out, "an order to delete all keys");
        }
    }

    pub(crate) fn refuses_parts(&self) -> bool {
        run::whole::refuses_parts(&self.settings, &self.store)
    }

    /// Counts and logs a request that cannot be one step, and runs in parts. Who has chosen that gets no warning.
    pub(crate) fn note_parts(&mut self, from: &dyn std::fmt::Display) {
        self.metrics.split_transactions += 1;
        let hint = "send commands about the node apart, and less at once, and keep room on the disk; see \
            docs/TRANSACTIONS.md";
        if !self.store.together().is_loose()
            && !self.settings.is_leaderless
            && let Some(left_out) = self.log_lines.splits.due(self.now)
        {
            let text = "a transaction runs in parts: other clients may see some of its writes before the rest";
            tracing::warn!(%from, left_out, hint, "{text}");
        }
    }

    #[inline]
    pub(crate) fn has_messages(&self) -> bool {
        self.messages.has_work() || self.store.has_events()
    }

    /// Makes messages of the store's events now, so that they go before the next message.
    #[inline]
    pub(crate) fn stage_events(&mut self) {
        if self.store.has_events() {
            self.messages.on_events(self.store.take_events(), self.settings.config.notify_keyspace_events);
        }
    }

    pub(crate) fn has_work(&self) -> bool {
        let safe = self.gate.safe();
        self.mesh.has_work(safe)
            || self.sequence.has_work(safe)
            || self.cold.has_work()
            || self.blocked.has_work(&self.store)
            || self.has_messages()
            || self.store.is_preparing() && self.store.has_work_ahead()
            || self.siblings.taken.iter().any(|batch| !self.mesh.is_gated(batch.from, safe))
    }

    /// Has the next turns pass over the siblings with which nothing is under way.
    pub(crate) fn forget_idle_siblings(&mut self) {
        self.mesh.forget_idle(|from| self.siblings.has_batch_of(from));
    }
}
