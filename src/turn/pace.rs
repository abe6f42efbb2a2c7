//! What the round trip of a probe does not show: whether a late core works or waits for a CPU, and how long its output
//! waits for the disk.
//!
//! Not here: what follows from that ([`gridkv_cluster::health`]).

use gridkv_engine::Millis;

use crate::data::gate::Gate;

/// A late core that has had at least this part of the time, as a divisor, is late because of its work.
const WORKING_SHARE: Millis = 6;
/// A thread that runs or wants to for so much of the time has none to spare.
const FULL_PERCENT: u8 = 70;

/// What a thread has done between two looks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CpuUse {
    Worked,
    /// It has had little CPU time, and has waited so long for more.
    Queued(Millis),
}

/// Compares the CPU time of a thread with the time that passes.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct CpuShare {
    pub(super) looked_at: Millis,
    ran_ms: Millis,
    queued_ms: Millis,
}

impl CpuShare {
    /// The percentage of the time for which the thread has run since the last look; 0 if it has had time to spare. The
    /// times are those of `look`.
    pub(super) fn percent(&mut self, now: Millis, (ran_ms, queued_ms): (Millis, Millis)) -> u8 {
        let before = std::mem::replace(self, CpuShare { looked_at: now, ran_ms, queued_ms });
        let percent = |ms: Millis| (100 * ms / (now - before.looked_at).max(1)).min(100) as u8;
        let (ran_ms, queued_ms) = (ran_ms.saturating_sub(before.ran_ms), queued_ms.saturating_sub(before.queued_ms));
        if percent(ran_ms + queued_ms) >= FULL_PERCENT { percent(ran_ms) } else { 0 }
    }

    /// Takes all the time for which the thread has run, and has waited for a CPU.
    pub(super) fn look(&mut self, now: Millis, (ran_ms, queued_ms): (Millis, Millis)) -> CpuUse {
        let before = std::mem::replace(self, CpuShare { looked_at: now, ran_ms, queued_ms });
        match WORKING_SHARE * ran_ms.saturating_sub(before.ran_ms) >= now - before.looked_at {
            true => CpuUse::Worked,
            false => CpuUse::Queued(queued_ms.saturating_sub(before.queued_ms)),
        }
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
    /// last look. Time by which the core is `late` for this look does not count.
    pub(super) fn look(&mut self, now: Millis, late: Millis, gate: &Gate) -> Option<Millis> {
        self.timed.iter_mut().for_each(|(_, since)| *since = now.min(*since + late));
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
        let looks = [(100, (95, 0)), (200, (105, 90)), (300, (130, 160))].map(|(now, times)| share.look(now, times));
        assert_eq!(looks, [CpuUse::Worked, CpuUse::Queued(90), CpuUse::Worked]);
        assert_eq!([(1300, (330, 900)), (2300, (630, 950))].map(|(now, times)| share.percent(now, times)), [20, 0]);
    }

    #[test]
    fn a_gate_that_never_opens_wholly_shows_the_wait_of_one_write() {
        let (mut wait, mut gate) = (GateWait::default(), Gate::default());
        assert_eq!(wait.look(0, 0, &gate), None);
        let mut at = |now, noted, safe| {
            gate.note(noted);
            gate.release(safe);
            wait.look(now, 0, &gate)
        };
        assert_eq!([at(10, 1, 0), at(60, 2, 0), at(210, 3, 1)], [None, Some(50), Some(200)]);
        assert_eq!([at(215, 4, 2), at(220, 4, 4), at(230, 4, 4)], [Some(200), Some(10), None]);
        assert_eq!(at(240, 5, 4), None);
        gate.release(5);
        assert_eq!(wait.look(445, 200, &gate), Some(5), "a long script is no wait for the disk");
    }
}
