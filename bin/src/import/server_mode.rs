//! Points to `--server-mode standalone` when the data of a plain Redis goes to a node that presents itself as a
//! cluster.

use gridkv_net::feed::FeedReply;

use crate::client::{self, NodeAccess};

/// Whether the beginning of a snapshot has the sizes of a slot, as clusters write them since Redis 7.4 and Valkey 8.
/// No other file tells.
pub(super) fn is_of_cluster(head: &[u8]) -> bool {
    fn behind_length(bytes: &[u8]) -> Option<&[u8]> {
        bytes.get(
            match bytes.first()? {
                ..0x40 => 1,
                0x40..0x80 => 2,
                0x80 => 5,
                _ => 9,
            }..,
        )
    }
    // Database 0, with the numbers of its keys and of those that expire.
    let sizes = head.windows(3).position(|it| it == b"\xfe\0\xfb").map(|at| &head[at + 3..]);
    let first = sizes.and_then(behind_length).and_then(behind_length).unwrap_or_default();
    first.starts_with(b"\xf4") || first.starts_with(b"\xfa\x09slot-info")
}

/// Prints the note if the node answers `CLUSTER INFO`, by which clients tell.
pub(super) fn advise(node: &NodeAccess) {
    let reply = node.connect().ok().and_then(|mut node| client::ask(&mut node, &["CLUSTER", "INFO"]).ok());
    if let Some(FeedReply::Value(Some(_))) = reply {
        eprintln!(
            "note: {} presents itself as a Redis Cluster, and programs such as JuiceFS then look for other key names; \
             unless this data comes from a cluster, start the nodes with --server-mode standalone",
            node.node
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_sizes_of_a_slot_show_a_cluster() {
        assert!(is_of_cluster(b"REDIS0012\xfe\0\xfb\x41\x00\x00\xf4"));
        assert!(is_of_cluster(b"VALKEY080\xfe\0\xfb\x01\x00\xfa\x09slot-info"));
        assert!(!is_of_cluster(b"REDIS0012\xfe\0\xfb\x41\xf4\x00\x00\x09slot-info") && !is_of_cluster(b"\xfe\0\xfb"));
    }
}
