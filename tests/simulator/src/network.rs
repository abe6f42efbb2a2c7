//! The links between nodes: which messages arrive, when, and how often.
//!
//! A message sent over a cut link is lost; one that is already in transit when the link is cut arrives. A clogged
//! link holds back everything. Without reordering, messages of one directed link arrive in the order in which they
//! were sent.
//!
//! In every world, a request to an orderer is never delivered twice, because TCP guarantees that. Neither is a write
//! whose version is ahead of the receiver's clock: refused the first time, it could be stored the second time.

use std::collections::BTreeMap;

use crate::options::Options;
use crate::random::Random;

/// Counters of a network.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct NetworkStats {
    /// Messages sent.
    pub sent: u64,
    /// Messages lost by chance or on a cut link.
    pub lost: u64,
    /// Messages delivered twice.
    pub duplicated: u64,
    /// How often cuts were removed.
    pub mended: u64,
}

#[derive(Debug)]
pub struct Network {
    random: Random,
    loss: u64,
    duplicates: u64,
    delay_us: u64,
    /// What the distance adds to each message, also after the healing.
    latency_us: u64,
    reorder: bool,
    /// For each directed link, the number of faults that cut it.
    cut: BTreeMap<(usize, usize), u32>,
    /// For each directed link, when its clogging ends.
    clogged: BTreeMap<(usize, usize), u64>,
    /// For each node, the additional delay of messages to it, and when that ends.
    slow: BTreeMap<usize, (u64, u64)>,
    /// For each directed link, the time of the last arrival.
    last: BTreeMap<(usize, usize), u64>,
    /// Counters.
    pub stats: NetworkStats,
}

impl Network {
    /// The network of a world.
    pub fn new(options: &Options) -> Network {
        Network {
            random: Random::new(options.seed, 2),
            loss: options.loss,
            duplicates: options.duplicates,
            delay_us: options.delay_us,
            latency_us: options.network().map_or(0, |network| network.round_trip_ms * 500),
            reorder: options.reorder,
            cut: BTreeMap::new(),
            clogged: BTreeMap::new(),
            slow: BTreeMap::new(),
            last: BTreeMap::new(),
            stats: NetworkStats::default(),
        }
    }

    /// Cuts links.
    pub fn cut(&mut self, links: &[(usize, usize)]) {
        links.iter().for_each(|&link| *self.cut.entry(link).or_default() += 1);
    }

    /// Removes cuts from links.
    pub fn mend(&mut self, links: &[(usize, usize)]) {
        self.stats.mended += 1;
        for link in links {
            if let Some(cuts) = self.cut.get_mut(link) {
                *cuts = cuts.saturating_sub(1);
            }
        }
    }

    /// Holds back messages on a link until that time.
    pub fn clog(&mut self, from: usize, to: usize, until: u64) {
        let at = self.clogged.entry((from, to)).or_default();
        *at = until.max(*at);
    }

    /// Delays messages to a node until that time.
    pub fn slow(&mut self, node: usize, extra_us: u64, until: u64) {
        self.slow.insert(node, (extra_us, until));
    }

    /// Ends all faults.
    pub fn heal(&mut self) {
        self.stats.mended += 1;
        self.cut.clear();
        self.clogged.clear();
        self.slow.clear();
        (self.loss, self.duplicates) = (0, 0);
        self.delay_us = self.delay_us.min(5_000);
    }

    /// Whether the link is not cut.
    pub fn is_open(&self, from: usize, to: usize) -> bool {
        self.cut.get(&(from, to)).is_none_or(|&cuts| cuts == 0)
    }

    /// The arrival times of a message: none, one or two.
    pub fn arrivals(&mut self, now: u64, from: usize, to: usize, once: bool) -> [Option<u64>; 2] {
        self.stats.sent += 1;
        if !self.is_open(from, to) || self.random.chance(self.loss) {
            self.stats.lost += 1;
            return [None; 2];
        }
        let first = self.arrival(now, from, to);
        let second = (!once && self.random.chance(self.duplicates)).then(|| self.arrival(now, from, to));
        self.stats.duplicated += u64::from(second.is_some());
        [Some(first), second]
    }

    fn arrival(&mut self, now: u64, from: usize, to: usize) -> u64 {
        let mut at = now + 50 + self.latency_us + self.random.exponential(self.delay_us);
        if let Some(&until) = self.clogged.get(&(from, to)) {
            at = at.max(until);
        }
        if let Some(&(extra, until)) = self.slow.get(&to)
            && now < until
        {
            at += extra;
        }
        if !self.reorder {
            let last = self.last.entry((from, to)).or_default();
            at = at.max(*last);
            *last = at;
        }
        at
    }
}
