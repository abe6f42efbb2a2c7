//! What the round trip of a probe does not show: whether a late core works or waits for a CPU, and how long its output
//! waits for the disk.
//!
//! Not here: what follows from that ([`gridkv_cluster::health`]).

use gridkv_engine::Millis;

use crate::data::gate::Gate;

/// A late core that has had at least this part of the time, as a divisor, is late because of its work.
const WORKING_SHARE: Millis = 6;

/// Compares the CPU time of a thread with the time that passes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CpuShare {
    pub(super) looked_at: Millis,
    ran_ms: Millis,
}

impl CpuShare {
    /// Whether the thread has worked since the last look. `ran_ms` is all of its CPU time.
    pub(super) fn look(&mut self, now: Millis, ran_ms: Millis) -> bool {
        let before = std::mem::replace(self, CpuShare { looked_at: now, ran_ms });
        WORKING_SHARE * ran_ms.saturating_sub(before.ran_ms) >= now - before.looked_at
    }
}

/// Times one wait at a gate after the other.
#[derive(Debug, Default)]
pub(super) struct GateWait {
    /// The position that is waited for, and since when.
    timed: Option<(u64, Millis)>,
    last_ms: Millis,
}

impl GateWait {
    /// The length of the last wait, or of the present one if that is longer. `None` if nothing has waited since the
    /// last look.
    pub(super) fn look(&mut self, now: Millis, gate: &Gate) -> Option<Millis> {
        let waited = self.timed.map(|(_, since)| now - since);
        if self.timed.is_none_or(|(position, _)| gate.passes(position)) {
            self.last_ms = waited.unwrap_or(self.last_ms);
            self.timed = (!gate.is_open()).then(|| (gate.position(), now));
        }
        Some(waited?.max(self.last_ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_with_a_tenth_of_the_time_waits_for_a_cpu() {
        let mut share = CpuShare::default();
        let looks = [(100, 95), (200, 105), (300, 130)].map(|(now, ran_ms)| share.look(now, ran_ms));
        assert_eq!(looks, [true, false, true]);
    }

    #[test]
    fn a_gate_that_never_opens_wholly_shows_the_wait_of_one_write() {
        let (mut wait, mut gate) = (GateWait::default(), Gate::default());
        assert_eq!(wait.look(0, &gate), None);
        let mut at = |now, noted, safe| {
            gate.note(noted);
            gate.release(safe);
            wait.look(now, &gate)
        };
        assert_eq!([at(10, 1, 0), at(60, 2, 0), at(210, 3, 1)], [None, Some(50), Some(200)]);
        assert_eq!([at(215, 4, 2), at(220, 4, 4), at(230, 4, 4)], [Some(200), Some(10), None]);
    }
}
