//! What a node's directory says before the node starts: whether it has data, a cluster, and a server mode.
//!
//! ```text
//!   <dir>/server-mode    `auto` or `standalone`; empty until a new member has asked the others
//!   <dir>/in-memory      empty; says that somebody has chosen memory
//! ```
//!
//! Not here: the identity, the votes and the map (`cluster/directory.rs`), and the choice of the backend (the program).

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use gridkv_cluster::map::{Map, Standing};
use gridkv_engine::disk::{FileRole, replace_file};

use crate::cluster::directory::map_in;
use crate::node::migrations::directories::UNRECORDED_MODE;
use crate::{Config, Error, ServerMode};

const MODE_FILE: &str = "server-mode";
const MEMORY_FILE: &str = "in-memory";

/// What a program must know of a node's directory to choose the settings that nobody has given.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DirectoryFacts {
    /// Whether it has files of data, or belongs to a cluster that has.
    pub is_on_disk: bool,
    /// Whether its cluster is in memory by somebody's choice, or has further members in memory.
    pub is_in_memory: bool,
    /// Whether its cluster is in memory, for whatever reason.
    pub was_in_memory: bool,
    /// Whether its cluster has other members.
    pub has_peers: bool,
}

impl DirectoryFacts {
    /// Reads a directory, which may be missing or in use. Changes nothing.
    pub fn of(dir: &Path) -> DirectoryFacts {
        let has_data = fs::read_dir(dir.join("data")).is_ok_and(|mut files| files.next().is_some());
        let Some(map) = map_in(dir) else { return DirectoryFacts { is_on_disk: has_data, ..Default::default() } };
        let (is_on_disk, has_peers) = (has_data || map.is_on_disk(), has_several_nodes(&map));
        DirectoryFacts {
            is_on_disk,
            is_in_memory: !is_on_disk && (has_peers || dir.join(MEMORY_FILE).exists()),
            was_in_memory: !is_on_disk,
            has_peers,
        }
    }
}

/// Notes in the directory of a node in memory, if it has one, that later starts are to be in memory, too.
pub(super) fn note_memory(config: &Config) -> Result<(), Error> {
    let file = config.cluster.as_ref().and_then(|cluster| Some(cluster.dir.as_ref()?.join(MEMORY_FILE)));
    let Some(file) = file.filter(|file| !file.exists()) else { return Ok(()) };
    replace_file(&file, b"", FileRole::Private).map_err(|error| Error::os("writing the node's directory", error))
}

/// Whether more than one node runs in this cluster, or may come back to it.
pub(super) fn has_several_nodes(map: &Map) -> bool {
    let seated = map.voters.iter().chain(&map.next_voters).filter_map(|seat| map.last_seated(*seat));
    let mut nodes = map.members.iter().filter(|it| it.standing != Standing::Lost).chain(seated).map(|it| it.about.id);
    nodes.next().is_some_and(|first| nodes.any(|other| other != first))
}

/// The server mode of a node whose settings may name none.
#[derive(Debug)]
pub(super) struct RememberedMode {
    file: Option<PathBuf>,
    pub(super) mode: ServerMode,
    /// Whether the older members of the cluster know better.
    pub(super) is_guess: bool,
}

impl RememberedMode {
    /// Finds the mode, and stores one that the settings name. The directory is locked, and remembers `map`.
    pub(super) fn open(config: &Config, map: Option<&Map>) -> Result<RememberedMode, Error> {
        let file = config.cluster.as_ref().and_then(|cluster| Some(cluster.dir.as_ref()?.join(MODE_FILE)));
        let stored = match file.as_ref().map(|file| (file, fs::read_to_string(file))) {
            Some((_, Ok(text))) => Some(text),
            Some((file, Err(error))) if error.kind() != ErrorKind::NotFound => return Err(unusable(file, &error)),
            _ => None,
        };
        let mut found = RememberedMode { file, mode: ServerMode::Standalone, is_guess: config.cluster.is_some() };
        match (config.named_mode(), stored.as_deref().map(str::trim), map) {
            (Some(mode), stored, _) if stored != Some(mode.word()) => found.settle(mode)?,
            (_, Some(word @ ("auto" | "standalone")), _) => {
                found.mode = if word == "auto" { ServerMode::Auto } else { ServerMode::Standalone };
                found.is_guess = false;
            }
            (_, Some(""), _) => {}
            (_, Some(_), _) => {
                return Err(unusable(found.file.as_deref().unwrap_or(MODE_FILE.as_ref()), &"it is damaged"));
            }
            (_, None, Some(map)) if has_several_nodes(map) => found.mode = UNRECORDED_MODE,
            (_, None, Some(_)) => found.settle(UNRECORDED_MODE)?,
            (_, None, None) => found.write("")?,
        }
        Ok(found)
    }

    /// Keeps this mode for later starts.
    pub(super) fn settle(&mut self, mode: ServerMode) -> Result<(), Error> {
        (self.mode, self.is_guess) = (mode, false);
        self.write(&format!("{}\n", mode.word()))
    }

    fn write(&self, text: &str) -> Result<(), Error> {
        let Some(file) = &self.file else { return Ok(()) };
        replace_file(file, text.as_bytes(), FileRole::Private).map_err(|error| unusable(file, &error))
    }
}

fn unusable(file: &Path, why: &dyn std::fmt::Display) -> Error {
    let hint = "the node must be able to read and write it; `--server-mode standalone` or `auto` writes it anew";
    Error::directory(file, &format!("cannot be used: {why}"), hint)
}
