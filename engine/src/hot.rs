//! Hot keys: which keys get a large share of a core's reads and writes now, and at what rate.
//!
//! ```text
//!   accesses ─▶ countdown ─▶ one in `interval`, at random ─▶ 64 sets of 8 counters ─▶ hot: at least 0.5 % of all
//!               one subtraction   weighs `interval`          halved every 5 s
//! ```
//!
//! **Sampling.** Each access is a sample with the same probability: the gaps are drawn from a geometric distribution.
//! So no position in a pipeline and no period of a loop is preferred, and a gap may be drawn anew at any time. The
//! interval follows the traffic: a quiet core counts every access, and a busy one takes about 2,000 samples a second.
//!
//! **Counting.** Each set is a Space-Saving summary: a new key replaces the lowest counter and inherits its count.
//! The inherited part only protects the key's place. Rates come from the key's own samples, so they are never
//! inflated by other keys. A key is known by its hash, and its name is copied only when it has enough samples.
//!
//! Time passes only in [`KeyHeat::age`], so an idle core needs no timer. Memory is bounded by 512 counters with
//! [`SHOWN_KEY_LEN`] bytes of a name each.
//!
//! Not here: the use counts of eviction ([`crate::evict`]), and who may see a key's name.
//!
//! Reference: Metwally et al., "Efficient computation of frequent and top-k elements in data streams" (ICDT 2005).

use std::f64::consts::LN_2;

use crate::Millis;
use crate::database::Database;
use crate::hash::KeyHash;
use crate::uses::UseSamples;

/// Most bytes of a key that [`HotKey::key`] has.
pub const SHOWN_KEY_LEN: usize = 256;

const SET_BITS: u32 = 6;
const WAYS: usize = 8;
/// A hot key has at least this share of the accesses. The summary holds every key with well over a 512th.
const LEAST_SHARE: f64 = 0.005;
/// Fewer samples of a key may be chance.
const LEAST_SAMPLES: u32 = 10;
/// A hot key has at least this many accesses a second, when rounded to a whole number.
const LEAST_RATE: f64 = 0.5;
/// A counter below this is free again.
const FORGOTTEN: f64 = 0.1;

/// Seconds in which a count falls to 1/e, for a half-life of 5 s.
const MEAN_LIFE: f64 = 5.0 / LN_2;
/// A rate is taken over at least so many seconds.
const LEAST_SPAN: f64 = 1.0;
/// Counts are aged and the interval is chosen once in this time.
const WINDOW_MS: Millis = 100;
const SAMPLES_PER_MS: u64 = 2;
/// The interval doubles after so many samples within a window: a burst has begun.
const BURST_SAMPLES: u32 = 512;
const LONGEST_INTERVAL: u64 = 1 << 16;

/// A key that gets at least 0.5 % of the reads and writes of its core. It need not exist: misses count, too.
///
/// The rates are estimates from samples, in which an access counts half as much after every 5 s.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct HotKey {
    /// The key, or its first 256 bytes.
    pub key: Vec<u8>,
    /// The length of the whole key in bytes.
    pub key_len: usize,
    /// The number of its database; an application's keys are in database 0.
    pub database: u8,
    /// Reads a second.
    pub reads_per_second: f64,
    /// Commands a second that may change the key.
    pub writes_per_second: f64,
}

impl HotKey {
    /// Reads and writes a second.
    pub fn per_second(&self) -> f64 {
        self.reads_per_second + self.writes_per_second
    }

    /// Whether [`HotKey::key`] is the whole key.
    pub fn is_whole(&self) -> bool {
        self.key.len() == self.key_len
    }

    /// Sorts keys, the hottest first.
    pub fn rank(keys: &mut [HotKey]) {
        keys.sort_by(|a, b| b.per_second().total_cmp(&a.per_second()));
    }
}

/// What a request does with a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyUse {
    /// It only reads.
    Read,
    /// It may write.
    Write,
}

/// The counter of one key. All numbers but `samples` age.
#[derive(Clone, Debug, Default)]
struct HeatCounter {
    hash: u64,
    /// The count of the key that had this place before.
    inherited: f64,
    reads: f64,
    writes: f64,
    /// Seconds from the key's first sample to the begin of this window.
    span: f64,
    samples: u32,
    /// From [`LEAST_SAMPLES`] on. Its rates are not kept.
    name: Option<Box<HotKey>>,
}

impl HeatCounter {
    fn own(&self) -> f64 {
        self.reads + self.writes
    }

    fn count(&self) -> f64 {
        self.inherited + self.own()
    }
}

/// Samples the accesses of one core and keeps its hot keys. Keys are inner keys.
#[derive(Debug)]
pub struct KeyHeat {
    /// Accesses to skip before the next sample.
    skip: i64,
    /// The same for reads in place. It is also their counter, so that such a read changes one number only.
    skip_in_place: i64,
    /// `skip_in_place` plus the reads in place that were not taken yet.
    drawn_in_place: i64,
    /// Mean number of accesses for each sample, and so a sample's weight.
    interval: u64,
    chance: u64,
    window_began: Millis,
    /// The sum of the weights of this window's samples.
    window_accesses: u64,
    /// Samples since the interval was set.
    samples: u32,
    /// The aged sum of all weights.
    total: f64,
    /// The sets, one after the other. Empty until the first sample, and when all is forgotten.
    counters: Vec<HeatCounter>,
    /// It gets the samples, too.
    pub uses: UseSamples,
}

impl KeyHeat {
    /// An empty summary. The same seed and the same calls give the same result.
    pub fn new(seed: u64) -> KeyHeat {
        KeyHeat {
            skip: 0,
            skip_in_place: 0,
            drawn_in_place: 0,
            interval: 1,
            chance: seed,
            window_began: 0,
            window_accesses: 0,
            samples: 0,
            total: 0.0,
            counters: Vec::new(),
            uses: UseSamples::default(),
        }
    }

    /// Notes one access.
    #[inline(always)]
    pub fn note(&mut self, hash: KeyHash, key: &[u8], kind: KeyUse) {
        self.skip -= 1;
        if self.skip < 0 {
            self.sample_one(hash, key, kind);
        }
    }

    /// Notes `count` accesses at the price of one. `nth` is asked only for those that are samples, and returns `None`
    /// for one that does not count.
    #[inline(always)]
    pub fn note_many<'k>(&mut self, count: usize, nth: impl Fn(usize) -> Option<(KeyHash, &'k [u8], KeyUse)>) {
        self.skip -= count as i64;
        if self.skip < 0 {
            self.sample_among(count, &nth);
        }
    }

    /// Notes a read of each key. `located` tells the hash and the bytes of a key.
    #[inline(always)]
    pub fn note_reads<'k, K>(&mut self, keys: &[K], located: impl Fn(&K) -> (KeyHash, &'k [u8])) {
        self.note_many(keys.len(), |nth| {
            let (hash, key) = located(&keys[nth]);
            Some((hash, key, KeyUse::Read))
        });
    }

    /// Notes a read by code on the core, and counts it for [`KeyHeat::take_reads_in_place`].
    #[inline(always)]
    pub fn note_read_in_place(&mut self, hash: KeyHash, key: &[u8]) {
        self.skip_in_place -= 1;
        if self.skip_in_place < 0 {
            self.sample_in_place(hash, key);
        }
    }

    /// The number of reads in place since the last call.
    pub fn take_reads_in_place(&mut self) -> u64 {
        (std::mem::replace(&mut self.drawn_in_place, self.skip_in_place) - self.skip_in_place) as u64
    }

    #[cold]
    #[inline(never)]
    fn sample_one(&mut self, hash: KeyHash, key: &[u8], kind: KeyUse) {
        self.sample(hash, key, kind);
        self.skip = self.gap();
    }

    #[cold]
    #[inline(never)]
    fn sample_among<'k>(&mut self, count: usize, nth: &dyn Fn(usize) -> Option<(KeyHash, &'k [u8], KeyUse)>) {
        while self.skip < 0 {
            let skip = self.skip;
            if let Some((hash, key, kind)) = nth((count as i64 + skip) as usize) {
                self.sample(hash, key, kind);
            }
            self.skip = skip + 1 + self.gap();
        }
    }

    #[cold]
    #[inline(never)]
    fn sample_in_place(&mut self, hash: KeyHash, key: &[u8]) {
        self.sample(hash, key, KeyUse::Read);
        self.draw_in_place();
    }

    fn draw_in_place(&mut self) {
        let gap = self.gap();
        self.drawn_in_place += gap - std::mem::replace(&mut self.skip_in_place, gap);
    }

    /// A number of accesses to skip, if each is a sample with the probability 1 / `interval`.
    fn gap(&mut self) -> i64 {
        if self.interval == 1 {
            return 0;
        }
        let uniform = ((splitmix(&mut self.chance) >> 11) + 1) as f64 / (1u64 << 53) as f64;
        (uniform.ln() / (-1.0 / self.interval as f64).ln_1p()) as i64
    }

    fn sample(&mut self, hash: KeyHash, key: &[u8], kind: KeyUse) {
        self.add(hash, key, kind, self.interval as f64);
        self.uses.add_plain(key, self.interval as u32);
        self.window_accesses += self.interval;
        self.samples += 1;
        if self.samples >= BURST_SAMPLES {
            self.set_interval(2 * self.interval);
        }
    }

    fn set_interval(&mut self, interval: u64) {
        (self.interval, self.samples) = (interval.clamp(1, LONGEST_INTERVAL), 0);
        self.skip = self.gap();
        self.draw_in_place();
    }

    /// Counts one sample that stands for `weight` accesses.
    pub(crate) fn add(&mut self, hash: KeyHash, key: &[u8], kind: KeyUse, weight: f64) {
        self.counters.resize_with(WAYS << SET_BITS, HeatCounter::default);
        self.total += weight;
        let set = &mut self.counters[first_of_set(hash)..][..WAYS];
        let at = set.iter().position(|counter| counter.hash == hash.0).unwrap_or_else(|| {
            let lowest =
                (1..WAYS).fold(0, |lowest, at| if set[at].count() < set[lowest].count() { at } else { lowest });
            set[lowest] = HeatCounter { hash: hash.0, inherited: set[lowest].count(), ..HeatCounter::default() };
            lowest
        });
        let counter = &mut set[at];
        match kind {
            KeyUse::Read => counter.reads += weight,
            KeyUse::Write => counter.writes += weight,
        }
        counter.samples = counter.samples.saturating_add(1);
        if counter.samples == LEAST_SAMPLES {
            let (database, key) = Database::of(key);
            counter.name = Some(Box::new(HotKey {
                key: key[..key.len().min(SHOWN_KEY_LEN)].to_vec(),
                key_len: key.len(),
                database: database.index() as u8,
                reads_per_second: 0.0,
                writes_per_second: 0.0,
            }));
        }
    }

    /// Lets time pass. Call it whenever the core has read its clock; it mostly costs one comparison.
    #[inline]
    pub fn age(&mut self, now: Millis) {
        if now.wrapping_sub(self.window_began) >= WINDOW_MS {
            self.end_window(now);
        }
    }

    #[cold]
    fn end_window(&mut self, now: Millis) {
        // A clock that was set back ends one window.
        let elapsed_ms = now.checked_sub(self.window_began).unwrap_or(WINDOW_MS);
        self.window_began = now;
        let accesses = std::mem::take(&mut self.window_accesses);
        self.set_interval(accesses / elapsed_ms / SAMPLES_PER_MS);
        let kept = (elapsed_ms as f64 / -1000.0 / MEAN_LIFE).exp();
        self.total *= kept;
        if self.total < FORGOTTEN {
            return self.forget();
        }
        for counter in self.counters.iter_mut().filter(|counter| counter.samples > 0) {
            counter.inherited *= kept;
            counter.reads *= kept;
            counter.writes *= kept;
            counter.span = counter.span * kept + MEAN_LIFE * (1.0 - kept);
            if counter.count() < FORGOTTEN {
                *counter = HeatCounter::default();
            }
        }
    }

    /// Forgets all keys.
    pub fn forget(&mut self) {
        (self.total, self.counters) = (0.0, Vec::new());
    }

    /// Reads and writes a second, if the counter's key is hot.
    fn rates(&self, counter: &HeatCounter, now: Millis) -> Option<(f64, f64)> {
        let in_window = now.saturating_sub(self.window_began).min(WINDOW_MS) as f64 / 1000.0;
        let span = (counter.span + in_window).max(LEAST_SPAN);
        // Two standard deviations less: among many keys, some are sampled too often by chance.
        let at_least = counter.own() * (1.0 - 2.0 / f64::from(counter.samples).sqrt());
        let is_hot = counter.samples >= LEAST_SAMPLES
            && at_least >= self.total * LEAST_SHARE
            && counter.own() >= span * LEAST_RATE;
        is_hot.then(|| (counter.reads / span, counter.writes / span))
    }

    /// Reads and writes a second of a key; 0 unless it is hot.
    pub fn per_second(&mut self, hash: KeyHash, now: Millis) -> f64 {
        self.age(now);
        let mut set = self.counters.iter().skip(first_of_set(hash)).take(WAYS);
        let rates = set.find(|counter| counter.hash == hash.0).and_then(|counter| self.rates(counter, now));
        rates.map_or(0.0, |(reads, writes)| reads + writes)
    }

    /// The hot keys, the hottest first: at most 200.
    pub fn hot_keys(&mut self, now: Millis) -> Vec<HotKey> {
        self.age(now);
        let shown = |counter: &HeatCounter| {
            let (reads_per_second, writes_per_second) = self.rates(counter, now)?;
            Some(HotKey { reads_per_second, writes_per_second, ..counter.name.as_deref()?.clone() })
        };
        let mut keys: Vec<HotKey> = self.counters.iter().filter_map(shown).collect();
        HotKey::rank(&mut keys);
        keys
    }
}

/// The hash is mixed, because the keys of a core have similar high bits.
fn first_of_set(hash: KeyHash) -> usize {
    (hash.0.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> (u64::BITS - SET_BITS)) as usize * WAYS
}

/// The next random number of the whole range (splitmix64).
#[inline]
pub fn splitmix(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mut x = *state;
    x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ x >> 31
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use crate::hash::Keyspace;

    const START: Millis = 1_800_000_000_000;

    /// A core whose keys are numbers.
    struct Load {
        heat: KeyHeat,
        keys: Vec<(KeyHash, [u8; 4])>,
        now: Millis,
    }

    impl Load {
        fn new(seed: u64, keys: u32) -> Load {
            let key = |number: u32| (Keyspace::default().locate(&number.to_be_bytes()), number.to_be_bytes());
            Load { heat: KeyHeat::new(seed), keys: (0..keys).map(key).collect(), now: START }
        }

        /// Reads in batches of `per_ms` keys. `pick` gets the position in the batch.
        fn run(&mut self, ms: Millis, per_ms: usize, pick: impl Fn(usize) -> usize) {
            for _ in 0..ms {
                self.heat.age(self.now);
                self.heat.note_many(per_ms, |at| {
                    let (hash, key) = &self.keys[pick(at)];
                    Some((*hash, key, KeyUse::Read))
                });
                self.now += 1;
            }
        }

        fn hot(&mut self) -> Vec<(usize, f64)> {
            let number = |hot: &HotKey| u32::from_be_bytes(hot.key[..].try_into().unwrap()) as usize;
            self.heat.hot_keys(self.now).iter().map(|hot| (number(hot), hot.per_second())).collect()
        }
    }

    fn uniform(seed: u64) -> impl Fn() -> f64 {
        let state = std::cell::Cell::new(!seed);
        move || {
            let mut next = state.get();
            let drawn = splitmix(&mut next);
            state.set(next);
            (drawn >> 11) as f64 / (1u64 << 53) as f64
        }
    }

    #[track_caller]
    fn assert_near(seen: f64, expected: f64, part: f64) {
        assert!((seen / expected - 1.0).abs() <= part, "{seen} is not within {part} of {expected}");
    }

    #[test]
    fn the_hottest_keys_of_a_zipf_load_are_found_with_their_rates() {
        let mut sums: Vec<f64> = (1..=100_000).map(|rank| f64::from(rank).powf(-0.99)).collect();
        (1..sums.len()).for_each(|at| sums[at] += sums[at - 1]);
        let sum = sums[sums.len() - 1];
        for (seed, per_ms) in [(1, 2), (2, 100), (3, 30_000)] {
            let (mut load, random) = (Load::new(seed, 100_000), uniform(seed));
            load.run(15_000, per_ms, |_| {
                let drawn = random() * sum;
                sums.partition_point(|&below| below < drawn)
            });
            let hot = load.hot();
            assert_eq!((hot[0].0, hot[1].0), (0, 1), "{hot:?}");
            assert!(hot.iter().all(|&(rank, _)| rank < 30), "{hot:?}");
            for rank in 0..10 {
                let rate = hot.iter().find(|hot| hot.0 == rank).map_or(0.0, |hot| hot.1);
                let expected = per_ms as f64 * 1000.0 * (rank as f64 + 1.0).powf(-0.99) / sum;
                assert_near(rate, expected, if rank == 0 { 0.08 } else { 0.25 });
            }
        }
    }

    #[test]
    fn a_uniform_load_has_no_hot_key_at_any_moment() {
        for (seed, keys, per_ms) in [(1, 1000, 1), (2, 1000, 10_000), (3, 5000, 50), (4, 100_000, 30_000)] {
            let (mut load, random) = (Load::new(seed, keys), uniform(seed));
            for _ in 0..200 {
                load.run(50, per_ms, |_| (random() * f64::from(keys)) as usize);
                assert_eq!(load.hot(), [], "{keys} keys, {per_ms} a millisecond");
            }
        }
    }

    #[test]
    fn no_position_in_a_batch_or_a_loop_is_preferred() {
        let mut batched = Load::new(1, 64);
        batched.run(20_000, 64, |at| at);
        let (mut single, mut in_place) = (Load::new(2, 64), Load::new(3, 64));
        for now in START..START + 20_000 {
            single.heat.age(now);
            in_place.heat.age(now);
            for (hash, key) in &single.keys {
                single.heat.note(*hash, key, KeyUse::Write);
                in_place.heat.note_read_in_place(*hash, key);
            }
        }
        (single.now, in_place.now) = (batched.now, batched.now);
        assert_eq!([0; 2].map(|_| in_place.heat.take_reads_in_place()), [64 * 20_000, 0]);
        assert_eq!(single.heat.hot_keys(single.now)[0].reads_per_second, 0.0);
        for mut load in [batched, single, in_place] {
            let hot = load.hot();
            assert_eq!(hot.len(), 64);
            hot.iter().for_each(|&(_, rate)| assert_near(rate, 1000.0, 0.2));
            assert_near(hot.iter().map(|hot| hot.1).sum(), 64_000.0, 0.03);
        }
    }

    #[test]
    fn heat_moves_with_the_load_and_ends_with_it() {
        let mut load = Load::new(1, 2);
        load.run(20_000, 1000, |_| 0);
        load.run(2000, 1000, |_| 1);
        let hot = load.hot();
        assert_eq!((hot[0].0, hot[1].0), (1, 0));
        assert_near(hot[0].1, 1e6, 0.1);
        load.now += 3000;
        assert_near(load.heat.per_second(load.keys[0].0, load.now), 5e5, 0.1);
        load.now += 150_000;
        assert!(load.hot().is_empty() && load.heat.counters.is_empty());
        // A quiet core counts every access, however busy it was.
        load.run(1, 25, |_| 0);
        assert_eq!(load.hot(), [(0, 25.0)]);
        load.now -= 3_600_000;
        assert_near(load.hot()[0].1, 25.0, 0.05);
        load.now += 60_000;
        assert_eq!(load.hot(), [], "time goes on from where the clock was set back to");
    }

    #[test]
    fn a_busy_core_takes_few_samples_even_if_no_time_passes() {
        let (mut load, samples) = (Load::new(1, 1), std::cell::Cell::new(0));
        let count = |_| {
            samples.set(samples.get() + 1);
            0
        };
        load.run(1, 10_000_000, count);
        assert!(samples.get() < 8000, "{samples:?}");
        assert_near(load.hot()[0].1, 1e7, 0.1);
        load.run(1000, 10_000, count);
        samples.set(0);
        load.run(5000, 10_000, count);
        assert_near(f64::from(samples.get()), 10_000.0, 0.1);
    }

    #[test]
    fn names_are_cut_and_have_their_database() {
        let mut heat = KeyHeat::new(1);
        let (third, long) = (Database::new(3).unwrap(), [b'k'; 60_000]);
        let keys = [third.inner(&long), third.inner(b"\xff"), Database::FIRST.inner(b"\xff")];
        for (key, times) in keys.iter().zip([40, 30, 20]) {
            (0..times).for_each(|_| heat.note(Keyspace::default().locate(key), key, KeyUse::Read));
        }
        let hot = heat.hot_keys(0);
        let seen: Vec<_> = hot.iter().map(|hot| (hot.database, &hot.key[..], hot.key_len, hot.is_whole())).collect();
        assert_eq!(seen, [(3, &long[..256], 60_000, false), (3, b"\xff", 1, true), (0, b"\xff", 1, true)]);
    }
}
