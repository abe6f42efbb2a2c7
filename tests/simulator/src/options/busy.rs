//! The options of a seed whose cores are busy for seconds.

use gridkv_cluster::log::LogLimits;
use gridkv_cluster::quorum::Quorums;

use super::Options;
use crate::random::Random;

/// The random stream of these options.
const BUSY: u64 = 90;
/// Seconds that a cluster without faults gets to spread its primaries.
const FOUNDING_SECONDS: u64 = 15;

/// What else happens in a world with busy cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BusyCompany {
    /// All faults of an ordinary world. Only safety and the recovery after healing are judged.
    Faults,
    /// Nothing. No request may fail, and no primary may change, until the last work gets stuck or is frozen.
    Calm,
}

impl Options {
    /// The same world with busy cores. In half of the seeds they are its only fault.
    pub fn with_busy_cores(mut self) -> Options {
        let r = &mut Random::new(self.seed, BUSY);
        let Some(log) = &mut self.log else { return self };
        if r.chance(500) {
            log.busy = Some(BusyCompany::Faults);
            return self;
        }
        let n = *r.pick(&[3, 3, 5]);
        let nodes = usize::from(n) + r.below(2) as usize;
        log.limits = LogLimits { patience_ms: log.limits.patience_ms, ..LogLimits::default() };
        (log.busy, log.meddle_ms, log.late_news, log.is_reckless) = (Some(BusyCompany::Calm), 0, 0, false);
        Options {
            nodes,
            max_nodes: nodes,
            quorums: Quorums { n, w: n / 2 + 1, r: n / 2 + 1 },
            timeout_ms: log.limits.timeout_ms,
            seconds: self.seconds + FOUNDING_SECONDS,
            faults: Vec::new(),
            loss: 0,
            delay_us: self.delay_us.min(1000),
            map_ms: 5,
            think_ms: self.think_ms.max(60),
            gossip: super::Gossip { disk_us: self.gossip.disk_us.min(2000), ..self.gossip },
            ..self
        }
    }
}
