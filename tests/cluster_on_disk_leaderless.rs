//! The tests of `cluster_on_disk.rs` in the leaderless mode, which the clusters on disk of a327891 have.

#[path = "cluster_on_disk.rs"]
mod one_copy;
