//! What a start does only because an earlier release has written the node's directory. The files of the data are read
//! in `engine/src/migrations/` and `engine/src/disk/migrations/`.

pub(super) mod directories;
pub(super) mod old_keys;
pub(super) mod older_cluster;
