//! The texts of the scripts that a node knows, shared by its cores. Each core compiles for itself.
//!
//! A script of `SCRIPT LOAD` stays until `SCRIPT FLUSH`. Of those of `EVAL` the newest ones stay; a client that misses
//! one gets `NOSCRIPT`, and sends it again.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize};

use arc_swap::ArcSwap;

/// Most scripts and bytes of each kind.
const MOST_LOADED: (usize, usize) = (10_000, 16 << 20);
const MOST_EVALUATED: (usize, usize) = (500, 8 << 20);
const TOO_MANY: &str = "OOM a node keeps at most 10000 loaded scripts, with 16 MiB in all: pass what changes as \
    arguments, and send SCRIPT FLUSH";

pub(crate) const UNKNOWN_SCRIPT: &str = "NOSCRIPT No matching script. Please use EVAL.";

/// The SHA-1 of a script, as hexadecimal digits in lower case.
pub(crate) type ScriptName = [u8; 40];

#[derive(Debug)]
pub(crate) struct ScriptSource {
    pub(crate) name: ScriptName,
    pub(crate) text: Box<[u8]>,
    /// Whether a run has published a message. Such a script needs a task, which publishes when its changes are safe.
    pub(crate) publishes: AtomicBool,
    /// Whether a run in a cluster has left the shard of its declared keys.
    pub(crate) strays: AtomicBool,
    /// So many further calls that meet a lock take locks at once, because one has needed them lately.
    pub(crate) impatient_calls: AtomicU8,
    /// The length of its long replies in a cluster. It sinks with each shorter one.
    pub(crate) reply_bytes: AtomicUsize,
}

impl ScriptSource {
    pub(crate) fn new(name: ScriptName, text: &[u8]) -> Arc<ScriptSource> {
        let (publishes, strays, impatient_calls, reply_bytes) = Default::default();
        Arc::new(ScriptSource { name, text: text.into(), publishes, strays, impatient_calls, reply_bytes })
    }
}

#[derive(Clone, Debug, Default)]
struct ScriptShelf {
    by_name: HashMap<ScriptName, Arc<ScriptSource>>,
    oldest_first: VecDeque<ScriptName>,
    bytes: usize,
}

impl ScriptShelf {
    fn with(&self, source: &Arc<ScriptSource>) -> ScriptShelf {
        let mut next = self.clone();
        if next.by_name.insert(source.name, source.clone()).is_none() {
            next.oldest_first.push_back(source.name);
            next.bytes += source.text.len();
        }
        next
    }

    fn fits(&self, (count, bytes): (usize, usize)) -> bool {
        self.by_name.len() <= count && self.bytes <= bytes
    }
}

#[derive(Debug, Default)]
pub(crate) struct KnownScripts {
    loaded: ArcSwap<ScriptShelf>,
    evaluated: ArcSwap<ScriptShelf>,
    pub(crate) functions: super::libraries::SharedCatalog,
    /// Scripts that have run for more than a moment.
    pub(crate) slow: AtomicU64,
    /// Counts `SCRIPT KILL`. A slow script ends when this changes.
    pub(crate) kills: AtomicU64,
}

// `GridKv` promises this. A shelf is replaced in one step.
impl std::panic::RefUnwindSafe for KnownScripts {}

impl KnownScripts {
    /// The script of a name, in any case.
    pub(crate) fn get(&self, name: &[u8]) -> Option<Arc<ScriptSource>> {
        self.with(name, Arc::clone)
    }

    /// Reads it in place: all cores share its count of references.
    pub(crate) fn with<T>(&self, name: &[u8], read: impl Fn(&Arc<ScriptSource>) -> T) -> Option<T> {
        let name = ScriptName::try_from(name).ok()?.map(|digit| digit.to_ascii_lowercase());
        [&self.loaded, &self.evaluated].into_iter().find_map(|shelf| shelf.load().by_name.get(&name).map(&read))
    }

    /// Keeps a script of `SCRIPT LOAD`.
    pub(crate) fn load(&self, source: &Arc<ScriptSource>) -> Result<(), &'static str> {
        let mut fits = self.loaded.load().by_name.contains_key(&source.name);
        if !fits {
            self.loaded.rcu(|shelf| {
                let next = shelf.with(source);
                fits = next.fits(MOST_LOADED);
                if fits { Arc::new(next) } else { shelf.clone() }
            });
        }
        if fits { Ok(()) } else { Err(TOO_MANY) }
    }

    /// The scripts of `SCRIPT LOAD`.
    pub(crate) fn loaded(&self) -> Vec<Arc<ScriptSource>> {
        self.loaded.load().by_name.values().cloned().collect()
    }

    /// Keeps a script of `EVAL`.
    pub(crate) fn remember(&self, source: &Arc<ScriptSource>) {
        self.evaluated.rcu(|shelf| {
            let mut next = shelf.with(source);
            while !next.fits(MOST_EVALUATED)
                && let Some(oldest) = next.oldest_first.pop_front()
            {
                next.bytes -= next.by_name.remove(&oldest).map_or(0, |gone| gone.text.len());
            }
            next
        });
    }

    pub(crate) fn flush(&self) {
        self.loaded.store(Arc::default());
        self.evaluated.store(Arc::default());
    }

    /// The number of scripts, and their bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        let (loaded, evaluated) = (self.loaded.load(), self.evaluated.load());
        let others = evaluated.by_name.values().filter(|source| !loaded.by_name.contains_key(&source.name));
        others.fold((loaded.by_name.len(), loaded.bytes), |(count, bytes), it| (count + 1, bytes + it.text.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn evaluated_scripts_make_room_and_loaded_ones_are_refused() {
        let known = KnownScripts::default();
        let source =
            |n: usize, len| ScriptSource::new(format!("{n:040x}").into_bytes().try_into().unwrap(), &vec![0; len]);
        (0..16).for_each(|n| known.load(&source(n, 1 << 20)).unwrap());
        assert_eq!((known.load(&source(16, 1)), known.load(&source(0, 1 << 20))), (Err(TOO_MANY), Ok(())));
        (100..601).for_each(|n| known.remember(&source(n, 1)));
        let has = |n: usize| known.get(format!("{n:040X}").as_bytes()).is_some();
        assert_eq!([15, 16, 100, 101, 600].map(has), [true, false, false, true, true]);
        assert_eq!(known.size(), (516, (16 << 20) + 500));
    }
}
