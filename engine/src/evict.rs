//! Eviction policies: which entry is evicted when memory is full, with read counters and traces of evicted
//! entries.
//!
//! ```text
//!   a sample: the entries of a few neighbouring buckets            reads   written
//!     expired?  evicted at once                                      2       9:02
//!     else the fewest reads; of equals the one written first         0       9:03  ◀── evicted
//!     the two written last are safe                                  0       9:07
//!     were the fewest above 0? all of the sample lose them           4       9:01
//!
//!   ghosts: two bytes for each evicted entry. One that comes back from there begins with some reads.
//! ```
//!
//! Reads are counted from 0 to [`MOST_READS`]: a table has three bits for them beside each record, and overwriting
//! an entry counts too. Every new entry is admitted; a key that nobody reads is evicted soon enough.
//!
//! All functions here depend only on their arguments, including the random numbers. Not here: where the sample
//! comes from (the table), and when an entry must be evicted (`store/eviction.rs`).
//!
//! References: Yang et al., "FIFO queues are all you need for cache eviction" (SOSP 2023), for the ghosts.

use std::fmt;
use std::str::FromStr;

use crate::Millis;
use crate::hash::KeyHash;
use crate::hlc::Version;
pub use crate::record::MOST_READS;

/// Least number of entries in a complete sample, if there are that many nearby. A larger sample costs time, a
/// smaller one hits.
pub const SAMPLE: usize = 21;
/// Most entries of a complete sample that are evicted, all with equally few reads. More would cost hits, fewer
/// time.
pub const LEAVING: usize = 8;
/// An entry that returns soon after its eviction begins with this many reads.
pub const READS_OF_GHOST: u8 = 2;

/// A horizon is much older than another if its age is so many quarters of that one's, and more by so long.
const MUCH_OLDER_QUARTERS: u64 = 5;
const LEAST_DIFFERENCE_MS: Millis = 500;

/// Whether the first of two *horizons* is much older: the times at which the keys that two stores evict were written.
pub fn is_much_older(first: Millis, second: Millis, now: Millis) -> bool {
    let [first, second] = [first, second].map(|horizon| now.saturating_sub(horizon));
    first >= second + LEAST_DIFFERENCE_MS && first / MUCH_OLDER_QUARTERS >= second / 4
}

/// What happens if a write finds memory full. The policies and their names are those of Redis.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum EvictionPolicy {
    /// The write is refused.
    #[default]
    NoEviction,
    /// Evicts entries that are not read, beginning with the oldest.
    AllkeysLru,
    /// The same: one method serves both names, because it beats plain LRU and LFU.
    AllkeysLfu,
    /// Evicts any entry.
    AllkeysRandom,
    /// As `allkeys-lru`, but only for entries with an expiry.
    VolatileLru,
    /// The same as `volatile-lru`.
    VolatileLfu,
    /// Evicts any entry with an expiry.
    VolatileRandom,
    /// Of the entries with an expiry, evicts those that would expire next.
    VolatileTtl,
}

impl EvictionPolicy {
    /// All policies with their names.
    pub const NAMES: [(EvictionPolicy, &str); 8] = [
        (EvictionPolicy::NoEviction, "noeviction"),
        (EvictionPolicy::AllkeysLru, "allkeys-lru"),
        (EvictionPolicy::AllkeysLfu, "allkeys-lfu"),
        (EvictionPolicy::AllkeysRandom, "allkeys-random"),
        (EvictionPolicy::VolatileLru, "volatile-lru"),
        (EvictionPolicy::VolatileLfu, "volatile-lfu"),
        (EvictionPolicy::VolatileRandom, "volatile-random"),
        (EvictionPolicy::VolatileTtl, "volatile-ttl"),
    ];

    /// Whether it only evicts entries with an expiry.
    pub fn is_volatile(self) -> bool {
        use EvictionPolicy::{VolatileLfu, VolatileLru, VolatileRandom, VolatileTtl};
        matches!(self, VolatileLru | VolatileLfu | VolatileRandom | VolatileTtl)
    }

    /// Whether it uses the number of reads.
    pub fn counts_reads(self) -> bool {
        use EvictionPolicy::{AllkeysLfu, AllkeysLru, VolatileLfu, VolatileLru};
        matches!(self, AllkeysLru | AllkeysLfu | VolatileLru | VolatileLfu)
    }

    /// Whether it may evict the entry.
    pub fn takes(self, entry: &EvictableEntry) -> bool {
        self != EvictionPolicy::NoEviction && (!self.is_volatile() || entry.expires_at != 0)
    }

    /// Chooses the entries of the sample to evict, and puts their indices into `leaving`, which stays empty if
    /// none may be evicted. `random` is any 64-bit number. Returns how many reads each entry of the sample loses.
    ///
    /// Taking a sample costs more than the rest of an eviction, so a complete one makes room for several writes.
    pub fn choose(self, sample: &[EvictableEntry], now: Millis, random: u64, leaving: &mut Vec<usize>) -> u8 {
        leaving.clear();
        if self != EvictionPolicy::NoEviction
            && let Some(at) = sample.iter().position(|entry| entry.has_expired(now))
        {
            leaving.push(at);
            return 0;
        }
        let mut may_go = sample.iter().enumerate().filter(|(_, entry)| self.takes(entry));
        if self.counts_reads() {
            let young = first_young(may_go.clone().map(|(_, entry)| entry.written));
            let old = may_go.filter(|(_, entry)| entry.written < young);
            let least = old.clone().map(|(_, entry)| entry.reads).min().unwrap_or(0);
            leaving.extend(old.filter(|(_, entry)| entry.reads == least).map(|(at, _)| at));
            leaving.sort_unstable_by_key(|&at| sample[at].written);
            leaving.truncate(if sample.len() < SAMPLE { 1 } else { LEAVING });
            return least;
        }
        if self == EvictionPolicy::VolatileTtl {
            leaving.extend(may_go.min_by_key(|(_, entry)| entry.expires_at).map(|(at, _)| at));
            return 0;
        }
        let count = may_go.clone().count() as u128;
        leaving.extend(may_go.nth(((u128::from(random) * count) >> 64) as usize).map(|(at, _)| at));
        0
    }
}

/// Entries with this version or a higher one are too new to be evicted for few reads: the last two of a complete
/// sample, the last one of a smaller sample, but never the only one.
fn first_young(written: impl Iterator<Item = Version>) -> Version {
    let (mut last, mut last_but_one, mut count) = (Version::ZERO, Version::ZERO, 0);
    for version in written {
        count += 1;
        if version > last {
            (last, last_but_one) = (version, last);
        } else {
            last_but_one = last_but_one.max(version);
        }
    }
    match count {
        0 | 1 => Version::MAX,
        2..SAMPLE => last,
        _ => last_but_one,
    }
}

impl fmt::Display for EvictionPolicy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let named = EvictionPolicy::NAMES.iter().find(|(policy, _)| policy == self);
        f.write_str(named.expect("every policy has a name").1)
    }
}

impl FromStr for EvictionPolicy {
    type Err = UnknownPolicy;

    fn from_str(text: &str) -> Result<EvictionPolicy, UnknownPolicy> {
        let named = EvictionPolicy::NAMES.iter().find(|(_, name)| name.eq_ignore_ascii_case(text));
        named.map(|(policy, _)| *policy).ok_or(UnknownPolicy)
    }
}

/// There is no policy with that name. The text lists the existing ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "noeviction, allkeys-lru, allkeys-lfu, allkeys-random, volatile-lru, volatile-lfu, volatile-random, volatile-ttl"
)]
pub struct UnknownPolicy;

/// The data of an entry that the choice uses. Never made for tombstones.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictableEntry {
    /// Number of reads up to [`MOST_READS`], minus those lost by ageing.
    pub reads: u8,
    /// Which write made it.
    pub written: Version,
    /// Unix milliseconds after which it is gone; 0 = never.
    pub expires_at: Millis,
}

impl EvictableEntry {
    fn has_expired(&self, now: Millis) -> bool {
        self.expires_at != 0 && self.expires_at <= now
    }
}

/// Fingerprints of evicted entries: a table with two bytes each, in which newer ones overwrite older ones.
#[derive(Clone, Debug, Default)]
pub struct GhostPrints {
    prints: Vec<u16>,
}

impl GhostPrints {
    /// Makes room for about as many ghosts as there are entries. Forgets all ghosts if the size changes.
    pub fn fit(&mut self, entries: usize) {
        let slots = self.prints.len();
        if entries > slots + slots / 2 || entries < slots / 8 * 5 {
            // The new size is between 3/4 and 3/2 of the number of entries.
            let slots = (entries - entries / 4).next_power_of_two();
            self.prints = vec![0; slots];
        }
    }

    /// Remembers an entry that is evicted.
    pub fn came(&mut self, hash: KeyHash) {
        if let Some((slot, print)) = self.place(hash) {
            *slot = print;
        }
    }

    /// Whether a new entry was evicted lately. It is then removed from the ghosts.
    pub fn returns(&mut self, hash: KeyHash) -> bool {
        self.place(hash).is_some_and(|(slot, print)| *slot == print && std::mem::take(slot) == print)
    }

    /// Bytes of the table.
    pub fn memory_bytes(&self) -> usize {
        self.prints.capacity() * size_of::<u16>()
    }

    fn place(&mut self, hash: KeyHash) -> Option<(&mut u16, u16)> {
        // Multiplied, because all hashes of a core begin with the same bits.
        let mixed = hash.0.wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let at = ((u128::from(mixed) * self.prints.len() as u128) >> 64) as usize;
        // 0 means empty.
        Some((self.prints.get_mut(at)?, (mixed as u16).max(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hlc::Hlc;

    /// splitmix64
    fn scatter(number: u64) -> u64 {
        let mut x = number.wrapping_add(0x9e37_79b9_7f4a_7c15);
        x = (x ^ x >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        x = (x ^ x >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
        x ^ x >> 31
    }

    fn entry(reads: u8, written: u64, expires_at: Millis) -> EvictableEntry {
        EvictableEntry { reads, written: Version { hlc: Hlc(written), node: 1 }, expires_at }
    }

    fn chosen(policy: &str, sample: &[EvictableEntry]) -> Option<(usize, u8)> {
        let policy: EvictionPolicy = policy.parse().unwrap();
        let mut leaving = Vec::new();
        let aging = policy.choose(sample, 100, u64::MAX, &mut leaving);
        leaving.first().map(|at| (*at, aging))
    }

    #[test]
    fn each_policy_takes_whom_it_says() {
        let sample = [entry(3, 1, 0), entry(2, 2, 900), entry(4, 3, 500), entry(0, 4, 0), entry(1, 5, 700)];
        for (policy, goes) in [
            ("noeviction", None),
            ("allkeys-lru", Some((3, 0))),
            ("allkeys-lfu", Some((3, 0))),
            ("allkeys-random", Some((4, 0))),
            ("volatile-lru", Some((1, 2))),
            ("Volatile-LFU", Some((1, 2))),
            ("volatile-random", Some((4, 0))),
            ("volatile-ttl", Some((2, 0))),
        ] {
            assert_eq!(chosen(policy, &sample), goes, "{policy}");
            let lasting = [entry(0, 1, 0), entry(0, 2, 0)];
            let is_allkeys = policy.starts_with("allkeys");
            assert_eq!(chosen(policy, &lasting).is_some(), is_allkeys, "{policy}: nothing has an expiry");
            let expired = [entry(0, 1, 0), entry(7, 2, 100)];
            let first = (policy != "noeviction").then_some((1, 0));
            assert_eq!(chosen(policy, &expired), first, "{policy}: what has expired goes first");
            assert_eq!(chosen(policy, &[]), None);
        }
        assert!("allkeys".parse::<EvictionPolicy>().is_err());
        for (policy, name) in EvictionPolicy::NAMES {
            assert!(policy.to_string() == name && UnknownPolicy.to_string().contains(name));
        }
    }

    #[test]
    fn a_complete_sample_makes_room_for_several() {
        let mut sample: Vec<_> = (0..SAMPLE as u64).map(|n| entry((n % 2) as u8, 100 - n, 0)).collect();
        let mut leaving = Vec::new();
        assert_eq!(EvictionPolicy::AllkeysLfu.choose(&sample, 0, 0, &mut leaving), 0);
        let unread: Vec<usize> = (0..SAMPLE).step_by(2).rev().take(LEAVING).collect();
        assert_eq!(leaving, unread, "those that nobody read, the oldest first");
        sample.pop();
        EvictionPolicy::AllkeysLfu.choose(&sample, 0, 0, &mut leaving);
        assert_eq!(leaving.len(), 1, "there may be few in all");
    }

    /// Among keys that are read, a new key used to be evicted first, although its `SET` was answered with OK.
    #[test]
    fn what_was_just_written_stays_while_there_is_something_older() {
        let old = |n| entry(7, n, 0);
        for len in 2..=40 {
            let mut sample: Vec<_> = (1..len).map(old).collect();
            sample.insert(len as usize / 2, entry(0, 100, 0));
            let (at, aging) = chosen("allkeys-lfu", &sample).unwrap();
            assert_eq!((sample[at], aging), (old(1), 7), "of {len}");
        }
        assert_eq!(chosen("allkeys-lfu", &[entry(0, 1, 0)]), Some((0, 0)), "unless it is alone");
    }

    #[test]
    fn ghosts_come_back_once_and_fade() {
        let mut ghosts = GhostPrints::default();
        ghosts.came(KeyHash(1));
        assert!(!ghosts.returns(KeyHash(1)), "there is no room yet");
        ghosts.fit(1000);
        assert!((1500..4000).contains(&ghosts.memory_bytes()), "{}", ghosts.memory_bytes());
        let hash = |n| KeyHash(scatter(n));
        (0..1000).for_each(|n| ghosts.came(hash(n)));
        let known = (0..1000).filter(|n| ghosts.returns(hash(*n))).count();
        assert!(known > 600, "{known} of the last 1000");
        assert_eq!((0..1000).filter(|n| ghosts.returns(hash(*n))).count(), 0, "once");
        (0..5000).for_each(|n| ghosts.came(hash(n)));
        let known = (0..1000).filter(|n| ghosts.returns(hash(*n))).count();
        assert!(known < 50, "{known} of those that went 4000 entries ago");
    }

    /// Entries in buckets, as in a table, with the rules of this file. The policy `None` means LRU.
    struct CacheOfBuckets {
        policy: Option<EvictionPolicy>,
        buckets: Vec<Vec<(u64, EvictableEntry)>>,
        hand: usize,
        held: usize,
        clock: u64,
        ghosts: GhostPrints,
    }

    impl CacheOfBuckets {
        fn new(room: usize, policy: Option<EvictionPolicy>) -> CacheOfBuckets {
            let (buckets, ghosts) = (vec![Vec::new(); room / 5], GhostPrints::default());
            CacheOfBuckets { policy, buckets, hand: 0, held: 0, clock: 0, ghosts }
        }

        fn request(&mut self, key: u64, room: usize) -> bool {
            self.clock += 1;
            let (hash, home) = (KeyHash(scatter(key)), (scatter(!key) % self.buckets.len() as u64) as usize);
            let now = entry(0, self.clock, 0).written;
            if let Some((_, found)) = self.buckets[home].iter_mut().find(|(held, _)| *held == key) {
                found.reads = (found.reads + 1).min(MOST_READS);
                if self.policy.is_none() {
                    found.written = now;
                }
                return true;
            }
            while self.held >= room {
                self.evict();
            }
            let reads = if self.ghosts.returns(hash) { READS_OF_GHOST } else { 0 };
            self.buckets[home].push((key, EvictableEntry { reads, written: now, expires_at: 0 }));
            self.held += 1;
            false
        }

        fn evict(&mut self) {
            let (mut places, mut sample) = (Vec::new(), Vec::new());
            while sample.len() < SAMPLE {
                self.hand = (self.hand + 1) % self.buckets.len();
                places.extend((0..self.buckets[self.hand].len()).map(|at| (self.hand, at)));
                sample.extend(self.buckets[self.hand].iter().map(|(_, entry)| *entry));
            }
            let mut leaving = Vec::new();
            let aging = match self.policy {
                Some(policy) => policy.choose(&sample, 0, scatter(self.clock), &mut leaving),
                None => {
                    leaving.extend((0..sample.len()).min_by_key(|at| sample[*at].written));
                    0
                }
            };
            for (bucket, at) in &places {
                let reads = &mut self.buckets[*bucket][*at].1.reads;
                *reads = reads.saturating_sub(aging);
            }
            // In reverse order, so that the indices stay valid.
            leaving.sort_unstable();
            for goes in leaving.into_iter().rev() {
                let (key, _) = self.buckets[places[goes].0].remove(places[goes].1);
                self.held -= 1;
                self.ghosts.fit(self.held);
                self.ghosts.came(KeyHash(scatter(key)));
            }
        }
    }

    /// Keys with lower numbers are more popular. `scans` adds keys that are requested once.
    fn hits(policy: Option<EvictionPolicy>, scans: bool) -> f64 {
        const KEYS: f64 = 20_000.0;
        const REQUESTS: u64 = 150_000;
        let mut cache = CacheOfBuckets::new(2000, policy);
        let mut hits = 0;
        for n in 0..REQUESTS {
            // Approximately a skew of 1.
            let rank = KEYS.powf(scatter(n) as f64 / u64::MAX as f64) as u64;
            let key = if scans && n % 16_000 > 13_000 { n + (1 << 32) } else { rank };
            hits += u64::from(cache.request(key, 2000));
        }
        hits as f64 * 100.0 / REQUESTS as f64
    }

    #[test]
    #[cfg_attr(miri, ignore)]
    fn generated_traces_find_more_than_with_lru() {
        let lfu = Some(EvictionPolicy::AllkeysLfu);
        for (scans, ahead) in [(false, 2.0), (true, 3.0)] {
            let (ours, lru, random) =
                (hits(lfu, scans), hits(None, scans), hits(Some(EvictionPolicy::AllkeysRandom), scans));
            assert!(ours > lru + ahead, "{ours:.1} % are found, with LRU {lru:.1} %, scans: {scans}");
            assert!(lru > random, "{lru:.1} %, at random {random:.1} %");
        }
    }
}
