//! Whether replicas of the log differed from their primary. Each such mismatch is a bug, even if no client saw it.
//!
//! A node's count ends with its process, so the nodes are asked before each fault, and at the end.

use super::WHOLE;
use crate::figures::failure::RunFailure;
use crate::servers::nodes::NodeProcesses;

/// The mismatches that the running nodes have counted.
pub(super) fn counted(nodes: &NodeProcesses) -> Result<u64, RunFailure> {
    let of = |at| {
        let what = "does not report its mismatches";
        nodes.wait(WHOLE, at, what, || nodes.ask(at, "STATUS")?["here"]["mismatches"].as_u64())
    };
    nodes.live().into_iter().map(of).sum()
}

/// Has each node compare all its shards now. Returns how many differed.
pub(super) fn compared(nodes: &NodeProcesses) -> Result<u64, RunFailure> {
    let of = |at| {
        nodes.wait(WHOLE, at, "does not compare its copies", || nodes.ask(at, "REPAIR"))?;
        nodes.wait(WHOLE, at, "does not finish comparing its copies", || {
            nodes.ask(at, "REPAIR-STATUS").filter(|sweep| sweep["running"] == false)?["differed"].as_u64()
        })
    };
    nodes.live().into_iter().map(of).sum()
}
