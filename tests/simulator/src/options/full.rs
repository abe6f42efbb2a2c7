//! The options of a seed in which disks or memory fill up.
//!
//! Half of the worlds are *calm*: nothing else happens but a restart now and then, so progress can be demanded while
//! nodes are full. The others keep all their faults, and must be safe.

use gridkv_cluster::log::LogLimits;
use gridkv_cluster::quorum::Quorums;
use gridkv_engine::Millis;
use gridkv_engine::collection::CollectionKind;

use super::{Fault, Kind, Options, node};
use crate::random::Random;

/// The random stream of these options.
const FULL: u64 = 60;
/// Time in which a cluster usually has all its copies and voters.
const FOUNDING_MS: Millis = 4_000;
/// What a full disk leaves a log: much, or a little more than each bound of the protocol, or nothing.
const ROOMS: [u64; 6] = [100 << 20, (4 << 20) + 3000, (4 << 20) - 1, (1 << 20) + 3000, (128 << 10) + 3000, 0];

/// What only a world with full nodes has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FullOptions {
    pub is_calm: bool,
    /// The kind of the large collections that fill the memory, and the bytes of their elements.
    pub ballast: Option<(CollectionKind, usize)>,
}

impl Options {
    /// The same world with full disks, or with full memory if it has no disks.
    pub fn with_full_nodes(mut self) -> Options {
        let r = &mut Random::new(self.seed, FULL);
        let (is_calm, has_disks) = (r.chance(500), self.disks().is_some());
        if is_calm {
            self.calm_down(r, has_disks);
        }
        let ballast = (!has_disks).then(|| (*r.pick(&CollectionKind::ALL), *r.pick(&[40, 200, 1100])));
        let rooms = if r.chance(150) { &ROOMS[..1] } else { &ROOMS[..] };
        if let Some(log) = &mut self.log {
            log.full = Some(FullOptions { is_calm, ballast });
            if has_disks && rooms.len() > 1 {
                // Without room for its removal, an expired key is only hidden. The checker would take it for one
                // that has come back.
                log.expiries = 0;
            } else if !has_disks {
                (log.limits.page_bytes, log.limits.page_entries) = (log.limits.page_bytes.max(16 << 10), 64);
                log.limits.window_bytes = log.limits.window_bytes.max(64 << 10);
                log.limits.message_bytes = LogLimits::default().message_bytes;
            }
        }
        let (mut at, end) = (FOUNDING_MS + r.below(2000), self.seconds * 1000);
        while at + 2000 < end {
            let ms = if is_calm { r.within(8000, 14_000) } else { r.within(100, 5000) };
            let (first, count) = (node(r, &self), r.within(1, self.nodes as u64) as usize);
            for node in (first..first + count).map(|node| node % self.nodes) {
                let kind = match has_disks {
                    true => Kind::FullDisk { node, room: *r.pick(rooms), ms },
                    false => Kind::FullMemory { node, spare: *r.pick(&[0, 20_000, 100_000]), ms },
                };
                self.faults.push(Fault { at: at + *r.pick(&[0, 0, 700]), kind });
            }
            if is_calm && r.chance(600) {
                let down_ms = *r.pick(&[10, 500, if has_disks { 5000 } else { 1000 }]);
                let node = if has_disks { node(r, &self) } else { first % self.nodes };
                self.faults.push(Fault { at: at + r.within(800, 2000), kind: Kind::Kill { node, down_ms } });
            }
            at += ms + r.within(800, 2000);
        }
        self.faults.retain(|fault| fault.at + 300 < end);
        self.faults.sort_by_key(|fault| fault.at);
        self
    }

    fn calm_down(&mut self, r: &mut Random, has_disks: bool) {
        let (nodes, n) = if has_disks { *r.pick(&[(3, 3), (3, 3), (4, 3), (5, 5)]) } else { (3, 3) };
        let w = if has_disks && self.seed.is_multiple_of(7) { n } else { n / 2 + 1 };
        (self.nodes, self.max_nodes, self.quorums) = (nodes, nodes, Quorums { n, w, r: n / 2 + 1 });
        (self.loss, self.delay_us, self.map_ms, self.outlier) = (0, self.delay_us.min(1000), 5, false);
        (self.replace_after_ms, self.moves_at_once, self.gossip.disk_us) = (30_000, 64, 100);
        self.faults.clear();
        let Some(log) = &mut self.log else { return };
        let backlog_bytes = log.limits.backlog_bytes;
        if backlog_bytes < LogLimits::default().backlog_bytes {
            // A late or doubled request finds its reply no more.
            (self.duplicates, self.reorder) = (0, false);
        }
        log.limits = LogLimits { backlog_bytes, patience_ms: self.replace_after_ms, ..LogLimits::default() };
        (log.meddle_ms, log.late_news, log.is_reckless, log.closes_links) = (0, 0, false, true);
        self.timeout_ms = log.limits.timeout_ms;
        match &mut log.disks {
            // A copy that may have lost its end cannot stand in for a node that is left behind.
            Some(disks) => disks.interval_ms = None,
            None => log.cores = vec![1],
        }
    }
}
