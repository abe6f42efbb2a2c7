//! Samples of a core's requests, from which rules of `together` are learned.
//!
//! Not here: learning itself (`gridkv_cluster::learning`), and the sampling of single keys ([`crate::hot`]).

use crate::database::{MARK_LEN, is_further};

/// A key is cut after so many bytes.
pub const SAMPLED_KEY_LEN: usize = 128;
/// Most keys of one sample.
const MOST_KEYS: usize = 32;
/// So many joint uses are all taken. Of further ones every so many is: a prime, so that no loop hides a kind.
const ALL_TAKEN: u32 = 256;
const ONE_IN: u32 = 61;
/// Most samples of each kind between two takes.
const MOST_SAMPLES: usize = 4096;

/// One request that stands for several.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UseSample {
    /// Its inner keys, each once.
    pub keys: Vec<Vec<u8>>,
    /// For how many it stands.
    pub weight: u32,
    /// How long it has taken, if it has run over several shards or cores.
    pub waited_ms: u32,
}

#[derive(Debug, Default)]
pub struct UseSamples {
    /// Whether requests within one shard or core are sampled. Those over several always may be.
    pub is_on: bool,
    /// Uses of a key by any command.
    pub plain: Vec<UseSample>,
    /// Transactions, scripts and commands that need several keys at once.
    pub joint: Vec<UseSample>,
    seen: u32,
}

fn cut(key: &[u8]) -> Vec<u8> {
    key[..key.len().min(SAMPLED_KEY_LEN + MARK_LEN + usize::from(is_further(key)))].to_vec()
}

impl UseSamples {
    pub(crate) fn add_plain(&mut self, key: &[u8], weight: u32) {
        if self.is_on && self.plain.len() < MOST_SAMPLES {
            self.plain.push(UseSample { keys: vec![cut(key)], weight, waited_ms: 0 });
        }
    }

    /// Counts work that may use several keys. Returns an empty sample if it is one.
    #[inline]
    pub fn draw(&mut self) -> Option<UseSample> {
        self.seen = self.seen.wrapping_add(1);
        let weight = if self.seen <= ALL_TAKEN { 1 } else { ONE_IN };
        (self.seen.is_multiple_of(weight) && self.joint.len() < MOST_SAMPLES).then(|| UseSample {
            keys: Vec::new(),
            weight,
            waited_ms: 0,
        })
    }

    /// The same for work within one shard or core.
    #[inline]
    pub fn draw_within(&mut self) -> Option<UseSample> {
        if self.is_on { self.draw() } else { None }
    }

    /// The same for a command with these keys, which is kept at once.
    #[inline]
    pub fn add_command<'k>(&mut self, keys: impl Iterator<Item = &'k [u8]>) {
        if let Some(mut sample) = self.draw_within() {
            keys.for_each(|key| sample.add(key));
            self.add_joint(sample);
        }
    }

    /// Whether there is nothing to take.
    pub fn is_empty(&self) -> bool {
        self.plain.is_empty() && self.joint.is_empty()
    }

    /// Keeps that sample, if it has several keys.
    pub fn add_joint(&mut self, sample: UseSample) {
        self.joint.extend(Some(sample).filter(|sample| sample.keys.len() > 1));
    }

    /// Takes the samples so far, and says whether to go on.
    #[must_use]
    pub fn take(&mut self, is_on: bool) -> UseSamples {
        std::mem::replace(self, UseSamples { is_on, ..UseSamples::default() })
    }
}

impl UseSample {
    /// Adds an inner key.
    pub fn add(&mut self, key: &[u8]) {
        if self.keys.len() < MOST_KEYS {
            let key = cut(key);
            if !self.keys.contains(&key) {
                self.keys.push(key);
            }
        }
    }
}
