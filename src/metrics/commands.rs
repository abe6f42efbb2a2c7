//! A core's statistics of each command: calls, refusals, failures and times.
//!
//! Reading the clock costs as much as a short command, so not every call is timed. A call is timed for one of two
//! reasons:
//!
//! ```text
//!   each      it may take long, or its start and end are known anyway            stands for itself
//!   sampled   its turn has come: one in `MEAN_INTERVAL`, at first every call     stands for untimed calls before it
//! ```
//!
//! The distance between two samples is random, so that no pattern in a pipeline is always sampled or never. It
//! begins at 1 and grows with the number of calls, so the first few calls are all timed.
//!
//! When a sample is taken, its time is added for all calls that it stands for, and never corrected later. So times
//! only rise, as counters must. But the calls since the last sample, at most twice [`MEAN_INTERVAL`] per core,
//! have no time yet.
//!
//! Invariant: the times of a command stand for no more calls than it had.

use std::time::{Duration, Instant};

use gridkv_engine::command::{self, CommandId};
use gridkv_net::errors::ErrorCode;

/// Average number of calls from one sample to the next, after many calls of a command.
pub(super) const MEAN_INTERVAL: u64 = 512;
/// At most one in this many of all calls so far may pass without a sample.
const SHARE: u64 = 8;
/// Number of time classes: the first goes up to a microsecond, each further one to twice as much, the last has the
/// rest.
pub(super) const TIME_CLASSES: usize = 26;

/// One command's counters on one core.
#[derive(Clone, Debug)]
struct CommandTally {
    calls: u64,
    /// The number of the next call to time as a sample.
    due: u64,
}

/// Values that most calls do not touch.
#[derive(Clone, Debug, Default)]
struct Rare {
    rejected: u64,
    failed: u64,
    /// Created with the first time.
    times: Option<Box<Times>>,
}

/// The times of a command's calls.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Times {
    calls: u64,
    ns: u64,
    classes: [u64; TIME_CLASSES],
}

impl Times {
    /// Number of calls that the times stand for.
    pub fn calls(&self) -> u64 {
        self.calls
    }

    /// Sum of the times.
    pub fn total(&self) -> Duration {
        Duration::from_nanos(self.ns)
    }

    /// For each class with calls: its upper bound in microseconds, and the number of calls that took no longer.
    pub fn classes(&self) -> impl Iterator<Item = (u64, u64)> + '_ {
        let mut below = 0;
        self.classes.iter().enumerate().filter(|(_, calls)| **calls > 0).map(move |(class, calls)| {
            below += calls;
            (1 << class, below)
        })
    }

    fn record(&mut self, ns: u64, calls: u64) {
        let class = (u64::BITS - (ns.saturating_sub(1) / 1000).leading_zeros()) as usize;
        self.classes[class.min(TIME_CLASSES - 1)] += calls;
        self.ns = self.ns.saturating_add(ns.saturating_mul(calls));
        self.calls += calls;
    }

    fn add(&mut self, other: &Times) {
        self.calls += other.calls;
        self.ns = self.ns.saturating_add(other.ns);
        for (sum, part) in self.classes.iter_mut().zip(other.classes) {
            *sum += part;
        }
    }
}

/// Statistics of one command.
#[derive(Clone, Copy, Debug)]
pub struct Called<'a> {
    /// Calls that ran.
    pub calls: u64,
    /// Requests that were refused and did nothing. They do not count as calls.
    pub rejected: u64,
    /// Calls that ended with an error.
    pub failed: u64,
    /// `None` if no call was timed.
    pub times: Option<&'a Times>,
}

impl Called<'_> {
    /// Total microseconds of all calls that the times stand for.
    pub fn usec(&self) -> u64 {
        self.times.map_or(0, |times| times.ns / 1000)
    }

    /// Average microseconds per call.
    pub fn usec_per_call(&self) -> f64 {
        self.times.map_or(0.0, |times| times.ns as f64 / 1000.0 / times.calls.max(1) as f64)
    }
}

/// Times a running call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Watch {
    /// How long reading the clock took, if measured.
    reading: Option<Duration>,
    started: Instant,
}

impl Watch {
    /// Times a call for itself only.
    #[inline]
    pub(crate) fn each() -> Watch {
        Watch { reading: None, started: Instant::now() }
    }

    /// Times a call as a sample, which also stands for the untimed calls before it.
    pub(crate) fn sample() -> Watch {
        let before = Instant::now();
        let started = Instant::now();
        Watch { reading: Some(started - before), started }
    }

    /// Time since the call began.
    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }
}

/// How long a call has taken.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallTime {
    pub(crate) took: Duration,
    /// Whether it also stands for the untimed calls before it.
    pub(crate) is_sample: bool,
}

impl From<Duration> for CallTime {
    fn from(took: Duration) -> CallTime {
        CallTime { took, is_sample: false }
    }
}

/// The statistics of all commands on one core.
#[derive(Clone, Debug)]
pub(crate) struct Commands {
    tallies: Box<[CommandTally]>,
    rare: Box<[Rare]>,
    /// The shortest time seen for reading the clock; subtracted from each call's time.
    reading: Duration,
    random: u64,
}

impl Default for Commands {
    fn default() -> Commands {
        Commands {
            tallies: vec![CommandTally { calls: 0, due: 1 }; command::count()].into(),
            rare: vec![Rare::default(); command::count()].into(),
            reading: Duration::MAX,
            random: 0x9e37_79b9_7f4a_7c15,
        }
    }
}

impl Commands {
    /// Counts calls. Returns whether the last of them should be timed as a sample.
    #[inline]
    pub(crate) fn count(&mut self, at: usize, calls: u64) -> bool {
        let tally = &mut self.tallies[at];
        tally.calls += calls;
        tally.calls >= tally.due
    }

    /// Whether the next call should be timed as a sample.
    pub(crate) fn is_next_due(&self, at: usize) -> bool {
        self.tallies[at].calls + 1 >= self.tallies[at].due
    }

    /// The time of a call that ends now, without that for reading the clock.
    pub(crate) fn time_of(&mut self, watch: &Watch) -> CallTime {
        let took = watch.elapsed();
        self.reading = self.reading.min(watch.reading.unwrap_or(Duration::MAX));
        let took = if self.reading == Duration::MAX { took } else { took.saturating_sub(self.reading) };
        CallTime { took, is_sample: watch.reading.is_some() }
    }

    /// Ends a timed call that is counted, or so many that ran `together`.
    #[cold]
    pub(crate) fn stop(&mut self, at: usize, watch: &Watch, together: u64) {
        let time = self.time_of(watch);
        self.add_time(at, time, together);
    }

    /// Adds the time of such calls.
    pub(crate) fn add_time(&mut self, at: usize, time: CallTime, together: u64) {
        let calls = self.tallies[at].calls;
        let open = calls.saturating_sub(self.rare[at].times.as_ref().map_or(0, |times| times.calls));
        let each = time.took / u32::try_from(together.max(1)).unwrap_or(u32::MAX);
        if time.is_sample {
            self.record(at, each, open);
            let mean = (calls / SHARE).clamp(1, MEAN_INTERVAL);
            // xorshift64: its low bits are good enough to spread samples.
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            self.tallies[at].due = calls + 1 + self.random % (2 * mean - 1);
        } else {
            self.record(at, each, open.min(together));
        }
    }

    /// Records `calls` calls that took this long each.
    pub(crate) fn record(&mut self, at: usize, took: Duration, calls: u64) {
        if calls > 0 {
            let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
            self.rare[at].times.get_or_insert_default().record(ns, calls);
        }
    }

    pub(crate) fn reject(&mut self, at: usize) {
        self.rare[at].rejected += 1;
    }

    pub(crate) fn fail(&mut self, at: usize) {
        self.rare[at].failed += 1;
    }

    /// Removes a call that was just counted. Nobody has seen it: metrics are copied between two requests, and code
    /// that learns later how a call ended also counts it only then.
    pub(crate) fn take_back(&mut self, at: usize) {
        self.tallies[at].calls = self.tallies[at].calls.saturating_sub(1);
    }

    pub(crate) fn called(&self, at: usize) -> Called<'_> {
        let Rare { rejected, failed, times } = &self.rare[at];
        Called { calls: self.tallies[at].calls, rejected: *rejected, failed: *failed, times: times.as_deref() }
    }

    pub(crate) fn len(&self) -> usize {
        self.tallies.len()
    }

    pub(crate) fn calls(&self) -> u64 {
        self.tallies.iter().map(|tally| tally.calls).sum()
    }

    pub(crate) fn add(&mut self, other: &Commands) {
        for (sum, part) in self.tallies.iter_mut().zip(&other.tallies) {
            sum.calls += part.calls;
        }
        for (sum, part) in self.rare.iter_mut().zip(&other.rare) {
            sum.rejected += part.rejected;
            sum.failed += part.failed;
            if let Some(times) = &part.times {
                sum.times.get_or_insert_default().add(times);
            }
        }
    }
}

/// Whether an error means that the command did nothing at all. Redis counts such commands as rejected.
pub(crate) fn is_refusal(text: &[u8]) -> bool {
    use ErrorCode::*;
    matches!(
        ErrorCode::of(text),
        OutOfMemory | Misconf | NoAuth | CrossSlot | ClusterDown | TryAgain | Loading | Overloaded | Clock
    )
}

/// The index of a command in the statistics.
#[inline]
pub(crate) fn place(id: CommandId) -> usize {
    usize::from(id.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);

    #[test]
    fn times_fall_into_classes_that_double() {
        let mut times = Times::default();
        for (took, class) in
            [(Duration::ZERO, 1), (US, 1), (US * 3 / 2, 2), (US * 2, 2), (US * 2049, 4096), (US * 4096, 4096)]
        {
            let mut one = Times::default();
            one.record(took.as_nanos() as u64, 7);
            assert_eq!(one.classes().collect::<Vec<_>>(), [(class, 7)], "{took:?}");
            times.add(&one);
        }
        times.record(u64::MAX, 1);
        assert_eq!(times.classes().collect::<Vec<_>>(), [(1, 14), (2, 28), (4096, 42), (1 << (TIME_CLASSES - 1), 43)]);
        assert_eq!(
            (times.calls(), times.total()),
            (43, Duration::from_nanos(u64::MAX)),
            "a sum that is too large stays so"
        );
    }

    /// However many calls there were, only a few have no time yet, and only a few were timed.
    #[test]
    fn samples_stand_for_all_calls_before_them() {
        const AT: usize = 3;
        let mut commands = Commands::default();
        let (mut samples, mut longest, mut last) = (0, 0, 0);
        for call in 1..=200_000u64 {
            assert_eq!(commands.is_next_due(AT), commands.count(AT, 1));
            if commands.called(AT).calls >= commands.tallies[AT].due {
                commands.stop(AT, &Watch::sample(), 1);
                samples += 1;
                longest = longest.max(call - last);
                last = call;
            }
            let timed = commands.called(AT).times.map_or(0, Times::calls);
            assert!(timed <= call && call - timed <= (call / 4).min(2 * MEAN_INTERVAL), "{timed} of {call}");
        }
        assert!((200..1000).contains(&samples), "{samples} samples");
        assert!(longest > MEAN_INTERVAL, "distances differ: the longest is {longest}");
    }

    /// A call that is timed for itself tells nothing about the calls around it.
    #[test]
    fn a_call_timed_for_itself_stands_for_one() {
        let mut commands = Commands::default();
        commands.count(0, 100);
        commands.stop(0, &Watch::each(), 1);
        assert_eq!(commands.called(0).times.map(Times::calls), Some(1));
        commands.stop(0, &Watch::sample(), 1);
        assert_eq!(commands.called(0).times.map(Times::calls), Some(100));
        commands.stop(0, &Watch::each(), 1);
        assert_eq!(commands.called(0).times.map(Times::calls), Some(100), "no call is timed twice");
    }

    #[test]
    fn what_was_refused_is_no_call() {
        let mut commands = Commands::default();
        commands.count(1, 2);
        commands.take_back(1);
        commands.reject(1);
        commands.fail(1);
        let Called { calls, rejected, failed, times } = commands.called(1);
        assert_eq!((calls, rejected, failed, times), (1, 1, 1, None));
        assert!(is_refusal(b"OOM") && is_refusal(b"CROSSSLOT") && !is_refusal(b"UNKNOWN") && !is_refusal(b"TIMEOUT"));
    }
}
