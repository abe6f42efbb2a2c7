//! Collections of all five types that only take memory, and the limit that they are to reach.
//!
//! They grow by small edits, as those of an application do, so their layout is not that of a fresh copy. Nobody checks
//! their elements but the nodes, which compare their replicas.

use std::time::Duration;

use super::{errors, pipeline, prepare};
use crate::figures::failure::RunFailure;
use crate::load::collections::LoadedType::{self, Hash, List, Set, Stream, Zset};
use crate::servers::link::{ServerAnswer, ServerLink};
use crate::servers::nodes::NodeProcesses;

/// The type of each key, in turn. Most are hashes, whose size depends most on the order of their edits.
const TYPES: [LoadedType; 16] =
    [Hash, Hash, Set, Hash, Zset, Hash, Hash, Hash, List, Hash, Hash, Set, Hash, Stream, Hash, Hash];
const KEYS: usize = 32;
/// Elements of one command, and their bytes. One step adds about 300 kB.
const AT_ONCE: usize = 40;
const WIDTH: usize = 200;

/// What all its keys match.
pub(super) const PATTERN: &str = "ballast:*";

#[derive(Debug, Default)]
pub(super) struct Ballast {
    /// The number of the next element, and of the next key to remove.
    added: usize,
    removed: usize,
}

impl Ballast {
    pub(super) fn keys() -> Vec<String> {
        (0..KEYS).map(|key| format!("ballast:{key}")).collect()
    }

    /// Adds some elements to each key. Returns whether any write got `OOM`.
    pub(super) fn grow(&mut self, nodes: &NodeProcesses, through: usize) -> bool {
        let numbers = self.added..self.added + AT_ONCE;
        self.added = numbers.end;
        let add = |(key, kind): (&String, &LoadedType)| {
            let element = |number: usize| match kind {
                Hash | Stream => format!(" {number} {number:x<WIDTH$}"),
                Zset => format!(" {number} {number:y<WIDTH$}"),
                List | Set => format!(" {number:x<WIDTH$}"),
            };
            let head = match kind {
                Hash => format!("HSET {key}"),
                List => format!("RPUSH {key}"),
                Set => format!("SADD {key}"),
                Zset => format!("ZADD {key}"),
                Stream => format!("XADD {key} *"),
            };
            head + &numbers.clone().map(element).collect::<String>()
        };
        let lines: Vec<String> = Ballast::keys().iter().zip(TYPES.iter().cycle()).map(add).collect();
        errors(&pipeline(nodes, through, &lines)).any(|text| text.starts_with("OOM"))
    }

    /// Reads one key whole, and removes it.
    pub(super) fn shrink(&mut self, nodes: &NodeProcesses, through: usize) {
        let (key, kind) = (&Ballast::keys()[self.removed % KEYS], TYPES[self.removed % TYPES.len()]);
        self.removed += 1;
        pipeline(nodes, through, &[kind.read_whole(key), format!("DEL {key}")]);
    }
}

/// Gives these nodes a `maxmemory`, for later starts too; 0 is none.
pub(super) fn set_limit(nodes: &mut NodeProcesses, of: &[usize], bytes: u64) -> Result<(), RunFailure> {
    for &at in of {
        if bytes > 0 && used(nodes, at).is_some_and(|used| used > bytes / 4 * 3) {
            return Err(RunFailure::Usage(format!("node {at} is nearly full already: raise --maxmemory")));
        }
        prepare(nodes, at, &[format!("CONFIG SET node-maxmemory {bytes}")])?;
        nodes.set_own(at, (bytes > 0).then(|| format!("--maxmemory={bytes}")));
    }
    Ok(())
}

/// The bytes that count against a node's limit.
pub(super) fn used(nodes: &NodeProcesses, at: usize) -> Option<u64> {
    let mut link = ServerLink::connect(nodes.clients()[at], Duration::from_secs(5)).ok()?;
    let ServerAnswer::Value(text) = link.call(&[b"INFO", b"memory"]).ok()? else { return None };
    let field = |name| crate::servers::procfs::line(&String::from_utf8_lossy(&text), name);
    Some(field("used_memory:")? + field("maxmemory_overhead:").unwrap_or(0))
}
