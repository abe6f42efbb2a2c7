//! Opens the directories of a node, and checks that its data and its place in a cluster belong together.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use gridkv_cluster::map::{Map, NodeStorage, ReplicationMode};
use gridkv_engine::database::Database;
use gridkv_engine::disk::{self, BackupManifest, DataDirectory, DiskError, FileState, SHARDS_FILE};

use crate::clock::{random_seed, unix_ms};
use crate::cluster::directory::{Directory, Opened, map_in};
use crate::cluster::holdings::Holdings;
use crate::config::together::require_rules;
use crate::config::{ClusterConfig, SCRATCH_BACKEND};
use crate::node::migrations::{directories, old_keys, older_cluster};
use crate::node::platform::Patience;
use crate::node::remembered::RememberedMode;
use crate::node::{change_of_backend, remembered};
use crate::{Config, Error};

/// What a node finds at its start.
pub(super) struct NodeFiles {
    /// Its identity and what it tells about its data, in a cluster.
    pub(super) member: Option<(Opened, NodeStorage)>,
    /// Its data, if it has files for that.
    pub(super) place: Option<Arc<DataDirectory>>,
    /// The cluster with the replicated log that it remembers, or 0.
    pub(super) logged_cluster: u64,
    /// Whether the node remembers itself as the only member of its cluster.
    pub(super) was_alone: bool,
    /// The databases in which it may have keys. The map of its peers may have more than the one that it remembers.
    pub(super) databases: usize,
    pub(super) mode: RememberedMode,
}

impl NodeFiles {
    /// Opens them. A new data directory gets `seed`.
    ///
    /// # Errors
    /// [`Error::Start`], with what to do.
    pub(super) fn open(config: &Config, patience: &Patience, seed: u64) -> Result<NodeFiles, Error> {
        older_cluster::refuse_if_running(config)?;
        config.data.iter().for_each(|data| DataDirectory::make_room_for_start(&data.dir));
        let rules = config.together_rules();
        let open = |of: &ClusterConfig| patience.wait_for(|| open_own(config, of));
        let mut own = config.cluster.as_ref().map(open).transpose()?;
        let mode = RememberedMode::open(config, own.as_ref().and_then(|own| own.remembered.known()).as_ref())?;
        let Some(data) = &config.data else {
            remembered::note_memory(config)?;
            return Ok(NodeFiles {
                mode,
                member: own.map(|own| (own, NodeStorage::Memory)),
                place: None,
                logged_cluster: 0,
                was_alone: false,
                databases: config.limits.databases,
            });
        };
        let is_scratch = config.backend == SCRATCH_BACKEND;
        let mut forgotten_cluster = None;
        if !is_scratch {
            check_level(&data.dir)?;
            if let (Some(dir), Some(opened)) = (config.cluster.as_ref().and_then(|it| it.dir.as_ref()), &own)
                && change_of_backend::leave_memory(dir, data, opened)?
            {
                drop(own);
                own = config.cluster.as_ref().map(|of| open_own(config, of)).transpose()?;
            }
            if DataDirectory::is_half_set_aside(&data.dir) {
                DataDirectory::set_aside(&data.dir)?;
            }
            match (read_holdings(&data.dir, own.as_ref())?, &mut own) {
                (Some(found), Some(own)) if found.is_of(own.id) && own.remembered.known().is_none() => {
                    forgotten_cluster = Some(own.lost_map.insert(found).cluster);
                }
                (found, own) => check_shards(&data.dir, found, config.shards.get().into(), own.as_ref())?,
            }
        }
        let open = if is_scratch { DataDirectory::open_scratch } else { DataDirectory::open };
        let place = patience.wait_for(|| open(&data.dir, config.shards, config.seed, seed).map_err(Error::from))?;
        if own.is_some() {
            directories::require_slots(&place)?;
        }
        if own.as_ref().is_some_and(can_be_refilled) && !place.has_notes() && place.has_changes()? {
            return Err(Error::directory(
                &data.dir,
                "has data that no member of this cluster has written, and the other copies would replace it",
                "move it away: the other nodes then send this one its copies; `gridkv-node import` sends it to them",
            ));
        }
        require_rules(&data.dir, &place.offer_rules(&rules)?, &rules)?;
        let place = old_keys::migrate(place)?;
        let storage = match () {
            () if is_scratch => NodeStorage::Scratch,
            () if place.has_changes()? => NodeStorage::UsedDisk,
            () => NodeStorage::EmptyDisk,
        };
        let known = own.as_ref().and_then(|own| own.remembered.known());
        let replication = config.cluster.as_ref().and_then(|cluster| cluster.replication);
        if known.is_none() && replication == Some(ReplicationMode::Leaderless) {
            let refusal =
                |why| Err(Error::directory(&data.dir, why, "start with --replication log, or with an empty --dir"));
            if place.has_had_collections() {
                return refusal("has been used for collections, and a leaderless cluster stores strings only");
            } else if place.has_changed_rules() {
                return refusal(
                    "has keys that a rule of together has moved, and a leaderless cluster would not find them",
                );
            }
        }
        let was_alone = known.as_ref().is_some_and(|map| map.present().count() == 1 && map.holders().len() == 1);
        let of_cluster = known.as_ref().map_or(0, |map| map.databases.into());
        let has_peers = match &known {
            Some(map) => map.present().count() > 1,
            None => forgotten_cluster.is_some() && config.cluster.as_ref().is_some_and(|it| !it.seeds.is_empty()),
        };
        let databases = if has_peers { Database::MOST } else { config.limits.databases.max(of_cluster) };
        let logged_cluster = known.filter(Map::has_log).map(|map| map.cluster);
        let logged_cluster = logged_cluster.or(forgotten_cluster.filter(|_| place.has_notes())).unwrap_or(0);
        Ok(NodeFiles {
            member: own.map(|own| (own, storage)),
            place: Some(Arc::new(place)),
            logged_cluster,
            was_alone,
            databases,
            mode,
        })
    }
}

fn open_own(config: &Config, cluster: &ClusterConfig) -> Result<Opened, Error> {
    let random = u128::from(random_seed()) << 64 | u128::from(random_seed());
    Directory::open(cluster.dir.as_deref(), unix_ms(), random, &config.together_rules())
}

/// Reads the file `shards`. A node whose copies the log compares with others can do without it.
fn read_holdings(data: &Path, own: Option<&Opened>) -> Result<Option<Holdings>, Error> {
    let path = data.join(SHARDS_FILE);
    let damaged = || DiskError::Damaged { path, position: 0, why: "it makes no sense".to_owned() };
    match disk::read_shards_file(data)
        .and_then(|text| text.map(|it| Holdings::parse(&it).ok_or_else(damaged)).transpose())
    {
        Err(error) if error.is_damage() && own.is_some_and(can_be_refilled) => {
            tracing::warn!(%error, "the file `shards` is damaged, and is written again: check the disk");
            Ok(None)
        }
        // Opening the directory says better what is wrong with it.
        Err(DiskError::Io { .. }) if !DataDirectory::exists(data) => Ok(None),
        read => Ok(read?),
    }
}

/// Whether other nodes have a copy of all that this one has.
fn can_be_refilled(own: &Opened) -> bool {
    own.remembered
        .known()
        .is_some_and(|map| map.last_life_of(own.id).is_some_and(|incarnation| map.can_refill(incarnation.no)))
}

/// Sets the data files aside after a start has failed, if they are damaged and other nodes can replace them. Returns
/// whether the next start begins empty.
pub(super) fn set_damage_aside(config: &Config, error: &Error) -> bool {
    let (Some(data), Some(cluster)) = (&config.data, &config.cluster) else { return false };
    let map_if_refilled = || open_own(config, cluster).ok().filter(can_be_refilled)?.remembered.known();
    let is_damaged = || match disk::check(&data.dir) {
        Ok(reports) => reports.iter().any(|report| matches!(&report.state, FileState::Faulty(why) if why.is_damage())),
        // Its layout is missing, or makes no sense.
        Err(DiskError::Layout { .. }) => !DataDirectory::is_of_later_format(&data.dir),
        Err(why) => why.is_damage(),
    };
    let is_about_files = matches!(error, Error::Start(why) if why.to_string().contains(&*data.dir.to_string_lossy()));
    let has_files = || fs::read_dir(&data.dir).is_ok_and(|mut files| files.any(|file| file.is_ok_and(is_log)));
    if !is_about_files || DataDirectory::is_backup(&data.dir) || !has_files() {
        return false;
    }
    let Some(map) = map_if_refilled().filter(|_| is_damaged()) else { return false };
    match DataDirectory::set_aside(&data.dir) {
        Ok(folder) => {
            // Without the note the files only stay longer.
            let _ = DataDirectory::note_losses(&data.dir, map.losses());
            tracing::error!(
                %error,
                ?folder,
                "the data on disk is damaged: its files are set aside, and this node gets its copies from the others"
            );
        }
        Err(why) => tracing::error!(%why, "the damaged files cannot be set aside"),
    }
    !DataDirectory::exists(&data.dir)
}

/// Empties the directory of a node that cannot join a cluster in memory or of an older version, if nothing depends on
/// its files.
pub(super) fn remove_unused(config: &Config) {
    let (Some(data), Some(cluster @ ClusterConfig { dir: Some(dir), .. })) = (&config.data, &config.cluster) else {
        return;
    };
    // Even to open the directory of a member would change its identity.
    if map_in(dir).is_some() {
        return;
    }
    if let Err(error) =
        open_own(config, cluster).and_then(|own| change_of_backend::remove_unused(config, dir, data, &own))
    {
        tracing::warn!(%error, "the files of this start stay in the directory");
    }
}

fn is_log(file: fs::DirEntry) -> bool {
    file.path().extension().is_some_and(|kind| kind == "log" || kind == "snapshot") || file.file_name() == "files"
}

/// Refuses a backup, and to begin a data directory one level from an existing one: `--dir DIR` keeps its data in
/// `DIR/data`.
fn check_level(data: &Path) -> Result<(), Error> {
    let (above, below) = (data.parent().filter(|_| data.ends_with("data")), data.join("data"));
    if let Some(backup) = above.into_iter().chain([data]).find(|near| DataDirectory::is_backup(near)) {
        let hint = "`gridkv-node restore BACKUP NEW` makes a directory for a node of it; then start with `--dir NEW`";
        return Err(Error::directory(backup, "is a backup", hint));
    }
    let has_parts = |dir: &&Path| {
        let mut folders = fs::read_dir(dir).into_iter().flatten().flatten();
        !DataDirectory::exists(data) && folders.any(|folder| BackupManifest::is_in(&folder.path()))
    };
    if let Some(gathered) = above.into_iter().chain([data]).find(has_parts) {
        let hint =
            "start the node with an empty --dir, and send it the data: `gridkv-node import BACKUP --into ADDRESS`";
        return Err(Error::directory(gathered, "has the parts of a cluster's backup", hint));
    }
    match above.into_iter().chain([&*below]).find(|near| DataDirectory::exists(near)) {
        Some(near) if !DataDirectory::exists(data) => Err(Error::directory(
            data,
            &format!("has no data, but {} has", near.display()),
            "`--dir DIR` reads DIR/data, and `Builder::data` the directory that it gets: change the path, or move the \
             files",
        )),
        _ => Ok(()),
    }
}

/// Checks that a data directory has the shards that the node will serve: all `total`, or those of its last map.
fn check_shards(data: &Path, found: Option<Holdings>, total: usize, own: Option<&Opened>) -> Result<(), Error> {
    let expected = own.and_then(|own| Some(Holdings::of(&own.remembered.known().filter(Map::is_on_disk)?, own.id)));
    let is_refilled = own.is_some_and(can_be_refilled);
    let (problem, hint) = match (found, expected) {
        (None, Some(expected)) if is_refilled => {
            if expected.count() > 0 && !DataDirectory::exists(data) {
                tracing::warn!(dir = ?data, "the data directory is empty: this node gets its copies from the others");
            }
            return Ok(());
        }
        // The log finds out how old it is.
        (Some(found), Some(expected)) if is_refilled && found.is_of_same_cluster(&expected) => return Ok(()),
        (Some(_), Some(_)) if is_refilled => (
            "has the data of another cluster".to_owned(),
            "put the node's own data there, or move this away: the other nodes then send it its copies",
        ),
        (_, Some(expected)) if expected.count() > 0 && !DataDirectory::exists(data) => (
            "has no data, but this node holds the only copy of some shards".to_owned(),
            "mount its disk, or restore its backup there; to go on without that data, `gridkv-node admin remove` this \
             node and empty all of its --dir",
        ),
        (Some(found), Some(expected)) if found.lacks(&expected) > 0 => (
            format!(
                "lacks {} of this node's shards: it is another node's, or older than their move",
                found.lacks(&expected)
            ),
            "put the node's own data there, or its newest backup; to serve these shards as empty, remove the file \
             `shards` in it",
        ),
        // Its copies would lose their positions in the log, and then count for nothing.
        (Some(found), None) if found.has_copies && own.is_none() && data.with_file_name("identity").exists() => (
            "belongs to a member of a cluster with several copies".to_owned(),
            "start its node as before, with --peer-listen; to use the data alone, copy the folder `data` into a new \
             --dir, and remove the file `shards` of the copy",
        ),
        (Some(found), None) if (1..total).contains(&found.count()) => (
            format!("is a part of a cluster, with {} of {total} shards", found.count()),
            "start its node as before, with --peer-listen; `gridkv-node import` sends the data to any \
             cluster; to use this part alone, copy it, and remove the file `shards` of the copy",
        ),
        _ => return Ok(()),
    };
    Err(Error::directory(data, &problem, hint))
}
