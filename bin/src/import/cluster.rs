//! Imports the files of a cluster so that each transaction is whole: the directories of its stopped nodes, or the parts
//! of its backup as of an earlier moment.

use std::path::{Path, PathBuf};
use std::time::Instant;

use gridkv::StoredCluster;
use gridkv_engine::Millis;
use gridkv_engine::disk::{self, DataDirectory, DiskError};

use super::users::StoredUsers;
use super::{Import, entries_of, libraries_in, send};
use crate::offline::{self, parts};
use crate::refusal::Refusal;

/// Whether a data directory is that of a node with replicas.
pub(super) fn has_replicas(data: &Path) -> bool {
    disk::read_shards_file(data).is_ok_and(|text| text.is_some_and(|text| text.contains("\ncopies = 1")))
}

/// The data directories in the subfolders of `dir`.
pub(super) fn directories_in(dir: &Path) -> Vec<PathBuf> {
    let folders = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| offline::data_of(&entry.path()));
    let mut found = Vec::from_iter(folders.filter(|data| DataDirectory::exists(data)));
    found.sort();
    found
}

fn refused(error: DiskError) -> Refusal {
    match error {
        DiskError::Locked(_) => Refusal::new(error.to_string()).with_hint("import a backup of that node, or stop it"),
        DiskError::Layout { ref why, .. } if why.contains("same cluster") => {
            Refusal::new(error.to_string()).with_hint("name a folder that has only the directories of one cluster")
        }
        error => parts::faulty(error),
    }
}

/// Empty if the directories of all nodes are there.
fn warning_of_absent(cluster: &StoredCluster, import: &Import) -> String {
    let why = match cluster.absent_nodes().as_deref() {
        Some([]) => return String::new(),
        Some(absent) => {
            format!("no directory of {}", Vec::from_iter(absent.iter().map(ToString::to_string)).join(", "))
        }
        None => "no file `map`, which tells whether a node is missing".into(),
    };
    format!(
        "warning: {} has {why}, so keys may be missing or have old values; copy the whole --dir of each node directly \
         into that folder, and import it again\n",
        import.file
    )
}

/// Sends the newest copy of each shard, as of a moment if there is one.
pub(super) fn run(import: &Import, dirs: &[PathBuf], until: Option<Millis>) -> Result<String, Refusal> {
    let (dirs, began) = (Vec::from_iter(dirs.iter().map(PathBuf::as_path)), Instant::now());
    let cluster = StoredCluster::open(&dirs, until).map_err(refused)?;
    if cluster.incomplete.is_none() && until.is_none() {
        return Err(Refusal::new(format!("the directories in {} are of no cluster with the log", import.file))
            .with_hint("import each directory by itself"));
    }
    let (libraries, counts) = libraries_in(import, &dirs)?;
    let users = StoredUsers::read(import, dirs[0])?;
    let items = (0..dirs.len()).flat_map(|node| {
        let cluster = &cluster;
        let (entries, failure) = match cluster.read(node) {
            Ok(store) => (Some(entries_of(store, None, move |shard| cluster.is_from(node, shard))), None),
            Err(error) => (None, Some(Err(refused(error)))),
        };
        entries.into_iter().flatten().map(|item| Ok((item, 0))).chain(failure)
    });
    let items = items.chain(libraries.into_iter().map(|item| Ok((item, 0))));
    let counts = send(import, users.marking(import, items), 0, counts)?;
    let what = until.map_or("directories".into(), |moment| format!("parts, as of {}", offline::written(moment)));
    let (keys, seconds) = (counts.keys(), began.elapsed().as_secs_f64());
    let mut text = format!("{keys} were imported from {} ({} {what}) in {seconds:.1} s\n", import.file, dirs.len());
    text += &format!("left out: {counts}\n{}", users.send(import)?);
    if let Some(shards @ 1..) = cluster.incomplete {
        text += &format!(
            "warning: {shards} shards have no whole copy here, so keys and parts of transactions are missing\n"
        );
    }
    if until.is_none() {
        text += &warning_of_absent(&cluster, import);
    }
    if until.is_some() && counts.strings + counts.collections == 0 {
        text += "warning: there was no key at that moment; --until is in UTC\n";
    }
    Ok(text)
}
