//! Reads the maps that releases have stored at the cluster versions 6 to 9, which this program does not speak.
//!
//! ```text
//!   version 6        the archive of a MapBase, and nothing behind it
//!   version 7        as today, with LogAdditions as its additions
//!   versions 8, 9    as today, with LineageAdditions
//! ```
//!
//! Such a map is *raised* to version 10 as it is read, and keeps its epoch. **The result depends only on the stored
//! bytes, and never changes.** So the nodes of a cluster that has stopped as a whole find equal maps and equal votes,
//! whenever each of them starts, and a ballot still stands for one value.
//!
//! Not here: a cluster that still runs at such a version. A node that meets one ends with [`OLDER_CLUSTER`]
//! (`control/versions.rs`, and `src/node/migrations/` in the crate `gridkv`).

use crate::map::Map;
use crate::map::bytes::{LineageAdditions, LogAdditions, MapBase, MapParts, unarchive};
use crate::register::Ballot;

const RAISED_VERSION: u16 = 10;

/// What the file `map` of b5790df begins with.
pub const FIRST_MAP_MAGIC: &[u8; 8] = b"GRIDMAP1";

/// Why a node does not start, and behind the colon what to do.
pub const OLDER_CLUSTER: &str = "its cluster runs at a version below 10, which this program does not speak: run GridKV \
    0.1.2 on all nodes, this one too, and `gridkv-node admin upgrade` there, and then upgrade node by node; or stop \
    the whole cluster, and start all nodes with this program, which keeps only data that is on disk";

/// Whether these bytes are a map of a version below 10, if they are a map.
pub fn is_older_map(bytes: &[u8]) -> bool {
    Map::version_of(bytes).is_none_or(|version| version < RAISED_VERSION)
}

/// Reads a stored map of any version up to this program's highest.
///
/// # Errors
/// As [`Map::decode`].
pub fn read_stored_map(bytes: &[u8]) -> Result<Map, String> {
    if !is_older_map(bytes) {
        return Map::decode(bytes);
    }
    let parts = MapParts::of(bytes);
    let mut map = unarchive::<MapBase>(parts.as_ref().map_or(bytes, |parts| parts.base))?.into_map(RAISED_VERSION);
    match parts {
        None => {}
        Some(MapParts { version: 7, additions, .. }) => unarchive::<LogAdditions>(additions)?.add_to(&mut map)?,
        Some(MapParts { version: 8 | 9, additions, .. }) => {
            unarchive::<LineageAdditions>(additions)?.add_to(&mut map)?
        }
        Some(MapParts { version, .. }) => return Err(format!("not a map: none names the version {version}")),
    }
    // b5790df stored `cores` in the place of `core_ports`, and zeros in those of `cores` and `storage`.
    for about in map.members.iter_mut().map(|member| &mut member.about).filter(|about| about.cores == 0) {
        about.cores = std::mem::take(&mut about.core_ports);
    }
    map.check()?;
    Ok(map)
}

/// Raises the value that a voter has accepted, if it is an older map.
pub fn raise_vote(accepted: &mut Option<(Ballot, Vec<u8>)>) {
    if let Some((_, value)) = accepted.as_mut().filter(|(_, value)| is_older_map(value))
        && let Ok(map) = read_stored_map(value)
    {
        *value = map.encode();
    }
}
