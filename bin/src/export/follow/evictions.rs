//! Decides whether the target's count of evicted keys has run without a break. Pure.
//!
//! The count begins again in another process, and at `CONFIG RESETSTAT`. Nobody can tell what was evicted before.

use gridkv_engine::hlc::Hlc;
use serde::{Deserialize, Serialize};

use super::source::CLOCK_SLACK_MS;
use crate::server::ServerFacts;

/// Names one run of that count.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct CountingPeriod {
    run_id: Option<String>,
    /// The target's `master_replid2`. It changes if the process has been a replica meanwhile.
    promotion: Option<String>,
    /// Counts that fall only when the statistics are reset.
    connections: u64,
    commands: u64,
}

impl CountingPeriod {
    pub(super) fn of(facts: &ServerFacts) -> CountingPeriod {
        CountingPeriod {
            run_id: facts.get("run_id").map(str::to_owned),
            promotion: facts.get("master_replid2").filter(|id| id.bytes().any(|it| it != b'0')).map(str::to_owned),
            connections: facts.number("total_connections_received").unwrap_or(0),
            commands: facts.number("total_commands_processed").unwrap_or(0),
        }
    }

    pub(super) fn continues(&self, earlier: &CountingPeriod) -> bool {
        self.run_id == earlier.run_id
            && (self.promotion.is_none() || self.promotion == earlier.promotion)
            && self.connections >= earlier.connections
            && self.commands >= earlier.commands
    }

    /// For a position that names no period: whether the target has been the primary since the time of that horizon.
    pub(super) fn reaches_back(facts: &ServerFacts, horizon: u64) -> bool {
        let times = facts.number("server_time_usec").zip(facts.number("uptime_in_seconds"));
        let started = times.map(|(now, uptime)| (now / 1_000_000).saturating_sub(uptime));
        CountingPeriod::of(facts).promotion.is_none()
            && started.is_some_and(|second| Hlc::at((1000 * second).saturating_sub(CLOCK_SLACK_MS)).0 <= horizon)
    }
}
