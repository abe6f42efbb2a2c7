//! One shard's part of the change feed.

use gridkv_cluster::log::CommittedRecords;
use gridkv_engine::Millis;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::Store;

/// Runs a `ShardOrder::Feed`.
pub(crate) fn run_order(
    _: &mut Store,
    _: Option<&dyn CommittedRecords>,
    _: ShardId,
    _: &[u8],
    _: Millis,
) -> Result<Vec<u8>, String> {
    Err("ERR the order of the change feed is malformed".to_owned())
}
