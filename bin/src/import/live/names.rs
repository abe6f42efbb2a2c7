//! Names the keys that an import makes for itself: a draft on the target, and a probe on the source.

use gridkv_net::feed::random_seed;

use crate::server::DatabaseKey;

const PREFIX: &str = "gridkv:import:";

/// A name that no other key has, in this hash slot.
pub(super) fn scratch_key(database: u32, slot: u16) -> DatabaseKey {
    let stem = format!("{PREFIX}{:016x}:", random_seed());
    let name = (0u64..).map(|nth| format!("{stem}{nth}").into_bytes()).find(|name| gridkv::slot_of(name) == slot);
    DatabaseKey { database, name: name.expect("the names never end") }
}

/// Whether a key belongs to an import or an export, and is nobody's data.
pub(super) fn is_of_tool(key: &DatabaseKey) -> bool {
    key.name.starts_with(PREFIX.as_bytes()) || key.is_of_export()
}
