//! What `gridkv-node admin replication` makes of a node's status of the switch.

use serde_json::Value;

use crate::refusal::Refusal;

/// Whether the status is not the last one.
pub(crate) fn is_under_way(status: &Value) -> bool {
    !status["stage"].is_null()
}

/// The text for the `last` status. `first` is the answer to the order.
///
/// # Errors
/// The cluster has stayed leaderless.
pub(crate) fn outcome(first: &Value, last: &Value, plain: impl Fn(&Value) -> String) -> Result<String, Refusal> {
    if first["already"] == true {
        return Ok(format!("done: the cluster's replication mode is {} already\n", plain(&first["replication"])));
    }
    let waited = match last["paused_ms"].as_u64() {
        Some(ms @ 1..) => format!("; requests waited for {ms} ms"),
        _ => String::new(),
    };
    if last["replication"] == "log" {
        return Ok(format!("done: the cluster uses the replicated log{waited}\n"));
    }
    let why = if last["failure"].is_null() { "the switch was interrupted".to_owned() } else { plain(&last["failure"]) };
    let hint = format!("then run this command again; the cluster is still leaderless, and nothing is lost{waited}");
    Err(Refusal::new(why).with_hint(hint))
}
