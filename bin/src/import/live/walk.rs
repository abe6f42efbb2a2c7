//! Goes through all keys once, a page at a time: those of each primary, and then those that only the target has.
//!
//! Of the target's keys it names only those that the import has met before, because the source may have lost them.

use std::collections::BTreeSet;

use super::names::is_of_tool;
use super::ownership::KeyOwnership;
use super::source::ImportSource;
use super::target::ImportTarget;
use crate::server::{DatabaseKey, ServerFault};

/// Its cursor holds only for the connections with which it began.
pub(super) struct KeyWalk {
    /// The databases that are left, the next one last. Each has the number of its primary, or `None` for the target.
    places: Vec<(Option<usize>, u32)>,
    cursor: u64,
    /// The keys that it has named so far.
    pub(super) keys: usize,
}

impl KeyWalk {
    /// The facts of the source must be new.
    pub(super) fn new(source: &ImportSource, target: &ImportTarget) -> KeyWalk {
        let mut places = Vec::from_iter(target.link.facts.databases().into_iter().map(|database| (None, database)));
        for (primary, link) in source.links.iter().enumerate() {
            places.extend(link.facts.databases().into_iter().map(|database| (Some(primary), database)));
        }
        KeyWalk { places, cursor: 0, keys: 0 }
    }

    /// The next keys to read from the source; `None` at the end.
    pub(super) fn step(
        &mut self,
        source: &mut ImportSource,
        target: &mut ImportTarget,
        ownership: &KeyOwnership,
    ) -> Result<Option<BTreeSet<DatabaseKey>>, ServerFault> {
        let (cursor, mut keys) = match self.places.last() {
            None => return Ok(None),
            Some((None, _)) if self.cursor == 0 && !ownership.has_unvisited() => return Ok(None),
            Some(&(Some(primary), database)) => source.links[primary].scan(database, self.cursor)?,
            Some(&(None, database)) => {
                let (cursor, mut keys) = target.link.scan(database, self.cursor)?;
                keys.retain(|key| ownership.is_unvisited(ownership.id_of(key)));
                (cursor, keys)
            }
        };
        keys.retain(|key| !is_of_tool(key));
        (self.cursor, self.keys) = (cursor, self.keys + keys.len());
        self.places.pop_if(|_| cursor == 0);
        Ok(Some(keys.into_iter().collect()))
    }
}
