//! Moves the directory of a node that has no keys between memory and disk.
//!
//! A cluster never changes its storage. So a single node in memory that starts on disk founds a new cluster, with the
//! users, settings and functions of its old one. And a node that has tried to join a cluster in memory with an empty
//! disk removes what that try has left.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use gridkv_cluster::map::Map;
use gridkv_cluster::register::Ballot;
use gridkv_engine::disk::{DataDirectory, sync_directory};

use crate::Error;
use crate::cluster::directory::{Opened, write_map_in};
use crate::commands::catalog;
use crate::config::{Config, DataConfig};
use crate::node::remembered::has_several_nodes;

/// Lets a single node forget its cluster in memory. Returns whether it has: the directory must then be opened again.
///
/// The newest map is saved before the votes go, and goes last. So a start after a crash repeats all steps.
pub(super) fn leave_memory(dir: &Path, data: &DataConfig, own: &Opened) -> Result<bool, Error> {
    let is_single = |map: &Map| !map.is_on_disk() && !has_several_nodes(map) && map.last_life_of(own.id).is_some();
    let newest = own.remembered.map.as_ref().and_then(|_| own.remembered.newest());
    let Some(map) = newest.filter(|map| is_single(map) && !DataDirectory::exists(&data.dir)) else { return Ok(false) };
    if let Some(log) = &map.catalog {
        catalog::files::move_beside_data(dir, log, &data.dir)?;
    }
    let forget = || -> io::Result<()> {
        write_map_in(dir, &map.encode())?;
        for slot in ["voter.a", "voter.b"] {
            File::create(dir.join(slot))?.sync_all()?;
        }
        fs::remove_file(dir.join("map"))?;
        sync_directory(dir)
    };
    let hint = "let the node write its directory, or start it with --backend memory";
    forget().map_err(|error| Error::directory(dir, &format!("cannot be prepared for data on disk: {error}"), hint))?;
    tracing::info!(?dir, "this node had its data in memory, and keeps it on disk from now on");
    Ok(true)
}

/// Removes the files of a node that has never been a member, and has never stored anything. Leaves all others.
pub(super) fn remove_unused(config: &Config, dir: &Path, data: &DataConfig, own: &Opened) -> Result<(), Error> {
    let has_voted = own.remembered.map.is_some() || own.remembered.voter.promised != Ballot::default();
    if has_voted || DataDirectory::open(&data.dir, config.shards, None, 0)?.has_changes()? {
        return Ok(());
    }
    let remove = || -> io::Result<()> {
        let files = fs::read_dir(&data.dir)?.map(|file| Ok(file?.path())).collect::<io::Result<Vec<_>>>()?;
        let is_bare = |file: &Path| {
            file.extension().is_some_and(|kind| kind == "log")
                || ["LOCK", "files", "layout", "reserve"].iter().any(|name| file.ends_with(name))
        };
        if !files.iter().all(|file| is_bare(file)) {
            return Ok(());
        }
        // The list goes first and the layout last, so that a start after a crash misses no file.
        let (list, layout) = (data.dir.join("files"), data.dir.join("layout"));
        let own_files = ["identity", "voter.a", "voter.b", "server-mode", "LOCK"].map(|name| dir.join(name));
        for file in
            [&list].into_iter().chain(files.iter().filter(|it| **it != layout)).chain([&layout]).chain(&own_files)
        {
            fs::remove_file(file)
                .or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) })?;
        }
        // It may be a link, or a mount point.
        let _ = fs::remove_dir(&data.dir);
        Ok(())
    };
    remove().map_err(|error| Error::os("removing the files of an unused directory", error))
}
