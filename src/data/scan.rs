//! One shard's part of a scan of the whole cluster.

use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

/// Runs a `ShardOrder::Scan`.
pub(crate) fn run_order(_: &mut Store, _: ShardId, _: &[u8], _: Millis) -> Result<Vec<u8>, String> {
    Err("ERR the order of a scan is malformed".to_owned())
}
