//! Whether the link to one member is *lossy*: it loses many packets, or fails again and again.
//!
//! A transport turns a lost packet into a delay, and a busy machine has delays too. So a late echo only raises a
//! doubt, and [pings](super::pings) settle it. They are datagrams, which nobody sends again.
//!
//! ```text
//!   no pings ── a late echo ──▶ 2 in each round ── some are lost ──▶ 16 ── many are lost ──▶ lossy
//! ```
//!
//! - A ping is lost only when one of a later round is answered. So no stall of either end looks like a loss, and
//!   neither does a firewall that passes no datagram at all.
//! - Rounds without any answer are one *outage*, however many they are. A single outage makes no link lossy.
//!
//! Not here: the rounds and broken links (`probes`), and what follows from a finding ([`crate::health`]).

use std::collections::VecDeque;

use gridkv_engine::Millis;

/// An echo is late if it takes so much longer than the fastest of the last ones. Pings then go on for so long.
pub(super) const LATE_MS: u16 = 10;
const DOUBT_MS: Millis = 30_000;
/// The pings of a round, without and with a sign of loss.
pub(super) const FEW_PINGS: u8 = 2;
const MANY_PINGS: u8 = 16;
/// So many rounds are judged, and as many may be unanswered.
const ROUNDS: usize = 20;
/// A link becomes lossy with so many lost pings, which is 7.5 % at least, in so many of those rounds.
const MANY_LOST: u32 = 24;
const LOSSY_ROUNDS: usize = 5;
/// A greater share of lost pings is a sign of loss. A ping and its answer are two packets.
const SOME_PERCENT: u32 = 3;
/// A link stays lossy until it has lost no more than this share for so long. The share is far below the one that makes
/// a link lossy, or a steady loss between the two would change the verdict by chance.
const RECOVERED_PERCENT: u32 = 1;
const RECOVERY_MS: Millis = 10_000;
/// Silence is no recovery: it also stays lossy for so long after rounds without an answer.
const UNHEARD_MS: Millis = 2000;
/// An outage has at least so many pings, and counts as no more lost ones.
const OUTAGE_PINGS: u32 = 4;
/// A link flaps at its second outage after a short pause, and at its third after long ones.
const SHORT_PAUSE_MS: Millis = 8000;
const LONG_PAUSE_MS: Millis = 30_000;

#[derive(Clone, Copy, Debug)]
struct PingRound {
    at: Millis,
    pings: u8,
    /// A bit for each ping that is answered.
    answered: u16,
}

/// The outages of a link, as one kind of sign shows them.
#[derive(Debug, Default)]
struct LinkOutages {
    last_end: Option<Millis>,
    is_repeated: bool,
}

impl LinkOutages {
    /// Returns until when the link is lossy because of this outage: for longer than its last pause, or not at all.
    fn on_outage(&mut self, began: Millis, ended: Millis) -> Millis {
        let pause = self.last_end.replace(ended).map_or(Millis::MAX, |end| began.saturating_sub(end));
        let was_repeated = std::mem::replace(&mut self.is_repeated, pause < LONG_PAUSE_MS);
        if pause < SHORT_PAUSE_MS || was_repeated && self.is_repeated { ended + pause + RECOVERY_MS } else { 0 }
    }
}

#[derive(Debug, Default)]
pub(super) struct LinkLosses {
    doubted_until: Millis,
    lossy_until: Millis,
    /// The rounds after which no ping is answered yet, the oldest first.
    open: VecDeque<PingRound>,
    /// The pings of the rounds before those, and how many were lost.
    judged: VecDeque<(u32, u32)>,
    /// A transport recovers later than datagrams do. In one list, a single outage would count twice.
    outages_of_pings: LinkOutages,
    outages_of_probes: LinkOutages,
}

impl LinkLosses {
    pub(super) fn is_lossy(&self, now: Millis) -> bool {
        now < self.lossy_until
    }

    /// An echo is late, or a ping is lost.
    pub(super) fn on_doubt(&mut self, now: Millis) {
        self.doubted_until = now + DOUBT_MS;
    }

    /// The link has been broken since that time, and an echo has come.
    pub(super) fn on_mended(&mut self, now: Millis, broken_at: Millis) {
        self.lossy_until = self.lossy_until.max(self.outages_of_probes.on_outage(broken_at, now));
    }

    /// Begins a round, which is named by its time. Returns the number of its pings.
    pub(super) fn begin_round(&mut self, now: Millis, may_send_many: bool) -> u8 {
        if self.doubted_until <= now {
            self.open.clear();
            self.judged.clear();
            return 0;
        }
        // Pings must not fill the socket of a member that does not read it.
        let is_reading = self.open.iter().rev().take(2).any(|round| round.answered != 0);
        let pings = if may_send_many && is_reading && self.loses_some(now) { MANY_PINGS } else { FEW_PINGS };
        if self.is_lossy(now) && !is_reading {
            self.lossy_until = self.lossy_until.max(now + UNHEARD_MS);
        }
        if self.open.len() == ROUNDS {
            // The first ones tell when the outage has begun.
            self.open.remove(ROUNDS / 2);
        }
        self.open.push_back(PingRound { at: now, pings, answered: 0 });
        pings
    }

    /// The ping with this number in its round is answered.
    pub(super) fn on_answer(&mut self, now: Millis, round: Millis, number: u8) {
        let Some(place) = self.open.iter().position(|it| it.at == round && number < it.pings) else { return };
        self.open[place].answered |= 1 << number;
        let (heard, silent): (Vec<_>, Vec<_>) = self.open.drain(..place).partition(|it| it.answered != 0);
        for round in heard {
            self.judge(now, round.pings.into(), u32::from(round.pings) - round.answered.count_ones());
        }
        if let Some(first) = silent.first() {
            let lost = silent.iter().map(|round| u32::from(round.pings)).sum::<u32>().min(OUTAGE_PINGS);
            self.judge(now, lost, lost);
            if lost == OUTAGE_PINGS {
                self.lossy_until = self.lossy_until.max(self.outages_of_pings.on_outage(first.at, now));
            }
        }
    }

    /// One end has been too busy to read its socket, which may have dropped datagrams.
    pub(super) fn on_busy(&mut self) {
        self.open.clear();
    }

    fn judge(&mut self, now: Millis, pings: u32, lost: u32) {
        self.judged.drain(..self.judged.len().saturating_sub(ROUNDS - 1));
        self.judged.push_back((pings, lost));
        if lost == 0 || !self.loses_some(now) {
            return;
        }
        self.on_doubt(now);
        let rounds = self.judged.iter().filter(|(_, lost)| *lost > 0).count();
        if self.is_lossy(now) || self.lost() >= MANY_LOST && rounds >= LOSSY_ROUNDS {
            self.lossy_until = self.lossy_until.max(now + RECOVERY_MS);
        }
    }

    fn lost(&self) -> u32 {
        self.judged.iter().map(|(_, lost)| lost).sum()
    }

    fn loses_some(&self, now: Millis) -> bool {
        let percent = if self.is_lossy(now) { RECOVERED_PERCENT } else { SOME_PERCENT };
        100 * self.lost() > percent * self.judged.iter().map(|(pings, _)| pings).sum::<u32>()
    }
}

#[cfg(test)]
mod tests {
    use xxhash_rust::xxh3::xxh3_64_with_seed;

    use super::*;

    /// The times at which a link in doubt changes its state within an hour. `percent` tells how many of a round's pings
    /// are lost, and answers come every so many rounds.
    fn changes(every: Millis, percent: impl Fn(Millis) -> u64) -> Vec<Millis> {
        let (mut losses, mut answers, mut changes) = (LinkLosses::default(), Vec::new(), Vec::new());
        for now in (0..3_600_000).step_by(500) {
            losses.on_doubt(now);
            let arrives = |number: &u8| xxh3_64_with_seed(&[*number; 32], now) % 100 >= percent(now);
            answers.extend((0..losses.begin_round(now, true)).filter(arrives).map(|number| (now, number)));
            if now.is_multiple_of(500 * every) {
                answers.drain(..).for_each(|(round, number)| losses.on_answer(now, round, number));
            }
            changes.extend((losses.is_lossy(now) != (changes.len() % 2 == 1)).then_some(now));
        }
        changes
    }

    #[test]
    fn a_link_is_lossy_without_a_pause_until_its_loss_has_ended() {
        for percent in [10, 20, 50, 75, 90] {
            let changes = changes(1, |now| if now < 600_000 { percent } else { 0 });
            assert!(matches!(changes[..], [..30_000, 600_000..630_000]), "{percent} %: {changes:?}");
        }
    }

    #[test]
    fn a_steady_loss_near_the_threshold_changes_the_verdict_once_at_most() {
        for percent in 3..10 {
            let changes = changes(1, |_| percent);
            assert!(changes.len() <= 1, "{percent} %: {changes:?}");
        }
    }

    #[test]
    fn rare_losses_late_answers_single_outages_and_a_firewall_make_no_link_lossy() {
        assert_eq!(changes(1, |_| 2), [0; 0]);
        [2, 7, 50].into_iter().for_each(|every| assert_eq!(changes(every, |_| 0), [0; 0]));
        assert_eq!(changes(1, |now| if now % 100_000 < 40_000 { 100 } else { 0 }), [0; 0]);
        assert_eq!(changes(1, |_| 100), [0; 0]);
    }

    #[test]
    fn a_flapping_link_stays_lossy_between_its_outages() {
        for (down, up) in [(1000, 1000), (5000, 5000), (3000, 20_000)] {
            let changes = changes(1, |now| if now % (down + up) < down { 100 } else { 0 });
            assert!(matches!(changes[..], [at] if at < 3 * (down + up)), "{down}, {up}: {changes:?}");
        }
    }
}
