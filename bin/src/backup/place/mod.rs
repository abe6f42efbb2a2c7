//! A *place*: the folder or the prefix in a bucket that has the backups of one cluster, as objects with names.
//!
//! An object is whole or absent, and lasts once it is written. Names have `/` between their parts.
//!
//! Not here: which objects there are (`format`).

mod aws_keys;
mod aws_settings;
mod bucket;
mod folder;

use std::sync::Arc;
use std::time::SystemTime;

use crate::refusal::Refusal;

/// The bytes of an object.
pub(super) struct PlacedBytes {
    pub(super) bytes: Vec<u8>,
    /// Changes whenever the object does; empty if the place does not promise that.
    pub(super) tag: String,
}

/// An object in a list.
pub(super) struct ListedObject {
    pub(super) name: String,
    pub(super) bytes: u64,
    /// By the clock of the place.
    pub(super) written: Option<SystemTime>,
}

/// Each error names the object, and no secret.
pub(super) trait BackupPlace: Send + Sync {
    /// The path or address of an object, for people.
    fn shown(&self, name: &str) -> String;

    /// The first bytes of an object, so many at most; `None` if there is none.
    fn read(&self, name: &str, most: usize) -> Result<Option<PlacedBytes>, Refusal>;

    /// Writes an object, or replaces it. Returns its [tag](PlacedBytes::tag).
    fn write(&self, name: &str, bytes: &[u8]) -> Result<String, Refusal>;

    /// Writes an object unless there is one of that name. Returns whether it has.
    fn write_new(&self, name: &str, bytes: &[u8]) -> Result<bool, Refusal>;

    /// All objects whose names begin with this folder and a `/`, in any order.
    fn list(&self, folder: &str) -> Result<Vec<ListedObject>, Refusal>;

    /// Removes an object, if there is one.
    fn remove(&self, name: &str) -> Result<(), Refusal>;
}

/// Whether an address is no path.
pub(super) fn is_url(address: &str) -> bool {
    address.contains("://")
}

/// Opens the place at a path, or at `s3://BUCKET/PREFIX`.
pub(super) fn open(address: &str) -> Result<Arc<dyn BackupPlace>, Refusal> {
    match address.strip_prefix("s3://") {
        Some(rest) => Ok(Arc::new(bucket::BucketPlace::open(rest, aws_settings::AwsSettings::of_process())?)),
        // It may hold a password, so it is not shown.
        None if is_url(address) || address.is_empty() || address == "-" => Err(Refusal::new(
            "backups lie in a folder, or at s3://BUCKET/PREFIX",
        )
        .with_hint("name any other store that speaks S3 in AWS_ENDPOINT_URL; `redis-cli --rdb -` writes into a pipe")),
        None => Ok(Arc::new(folder::FolderPlace(address.into()))),
    }
}
