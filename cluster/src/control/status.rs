//! What this node reports to the leader, and when: each second, and soon after a change.
//!
//! Not here: what the leader does with the reports (`leading`).

use std::collections::BTreeSet;

use gridkv_engine::Millis;

use super::message::{Body, MAX_FILLED};
use crate::ids::Now;
use crate::map::Map;

/// How often a node sends its status, and the delay after a change.
const STATUS_MS: Millis = 1000;
const STATUS_SOON_MS: Millis = 20;
/// How long a node that lacked room takes no shard.
const FULL_MS: Millis = 30_000;
/// How long a core's word holds that it is in a full sync.
const SYNCING_MS: Millis = 1000;

/// One report of a member: the fields of [`Body::Status`].
#[derive(Clone, Debug)]
pub(super) struct MemberStatus {
    pub(super) adopted: u64,
    pub(super) filled: Vec<(u16, u64)>,
    pub(super) quarantined: bool,
    pub(super) leaving: Option<bool>,
    pub(super) is_full: bool,
}

impl MemberStatus {
    pub(super) fn into_body(self) -> Body {
        let MemberStatus { adopted, filled, quarantined, leaving, is_full } = self;
        Body::Status { adopted, filled, quarantined, leaving, is_full }
    }
}

#[derive(Debug)]
pub(super) struct StatusReporter {
    /// The newest epoch that all cores have adopted.
    adopted: u64,
    /// The shards that are complete here, each with its present shard epoch.
    filled: BTreeSet<(u16, u64)>,
    /// Until when this node says that it has no room for further shards.
    full_until: Millis,
    /// Until when it says that a complete replica is in a full sync.
    syncing_until: Millis,
    /// When the next report is due; `Millis::MAX` for never.
    report_at: Millis,
}

impl StatusReporter {
    pub(super) fn new() -> StatusReporter {
        StatusReporter { adopted: 0, filled: BTreeSet::new(), full_until: 0, syncing_until: 0, report_at: Millis::MAX }
    }

    /// Begins the reports of an incarnation.
    pub(super) fn on_admitted(&mut self, now: Now) {
        self.report_at = now.mono;
    }

    pub(super) fn report_now(&mut self, now: Now) {
        self.report_at = self.report_at.min(now.mono);
    }

    pub(super) fn report_soon(&mut self, now: Now) {
        self.report_at = self.report_at.min(now.mono + STATUS_SOON_MS);
    }

    pub(super) fn on_adopted(&mut self, now: Now, epoch: u64) {
        self.adopted = self.adopted.max(epoch);
        self.report_soon(now);
    }

    /// Notes a complete shard, unless its shard epoch is over.
    pub(super) fn on_filled(&mut self, now: Now, map: &Map, shard: u16, epoch: u64) {
        if map.placements.get(usize::from(shard)).is_some_and(|p| p.epoch == epoch) {
            self.filled.insert((shard, epoch));
            self.report_soon(now);
        }
    }

    /// A core has no room. Returns whether that is news.
    pub(super) fn on_full(&mut self, now: Now) -> bool {
        let is_news = std::mem::replace(&mut self.full_until, now.mono + FULL_MS) <= now.mono;
        if is_news {
            self.report_now(now);
        }
        is_news
    }

    /// A complete replica of a core is in a full sync.
    pub(super) fn on_syncing(&mut self, now: Now) {
        if !self.is_syncing(now) {
            self.report_now(now);
        }
        self.syncing_until = now.mono + SYNCING_MS;
    }

    pub(super) fn is_syncing(&self, now: Now) -> bool {
        now.mono < self.syncing_until
    }

    pub(super) fn on_map(&mut self, map: &Map) {
        self.filled.retain(|(shard, epoch)| map.placements[usize::from(*shard)].epoch == *epoch);
    }

    /// Reports no more: this incarnation is over.
    pub(super) fn on_over(&mut self) {
        self.report_at = Millis::MAX;
    }

    /// The next incarnation has adopted and filled nothing.
    pub(super) fn rejoin(&mut self) {
        self.adopted = 0;
        self.filled.clear();
    }

    pub(super) fn next_deadline(&self) -> Option<Millis> {
        Some(self.report_at)
    }

    /// Returns the report, if one is due.
    pub(super) fn on_deadline(&mut self, now: Now, quarantined: bool, leaving: Option<bool>) -> Option<MemberStatus> {
        if self.report_at > now.mono {
            return None;
        }
        self.report_at = now.mono + STATUS_MS;
        let filled = self.filled.iter().copied().take(MAX_FILLED).collect();
        Some(MemberStatus { adopted: self.adopted, filled, quarantined, leaving, is_full: now.mono < self.full_until })
    }
}
