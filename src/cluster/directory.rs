//! A node's own files: its identity, its promises as a voter, and the last map.
//!
//! ```text
//!   <dir>/LOCK       held while the node runs; names the process
//!   <dir>/identity   id = <32 hex digits>, boot = <number of the last incarnation>;
//!                    version = <the highest that the node has met in a map, if any>; together = <its rules, if any>
//!   <dir>/voter.a    the voter's two slots, written in turn (gridkv_cluster::register::slots)
//!   <dir>/voter.b
//!   <dir>/map        the last adopted map, after a checksum
//!   <dir>/second-cluster   only if the node has founded its cluster by mistake: a member of the right one
//! ```
//!
//! - **Boot numbers only increase.** A new incarnation's number is on disk before the incarnation begins. It is higher
//!   than all earlier ones, whatever the clock says, and higher than any number in the map. So two incarnations never
//!   share a number.
//! - **A vote is never forgotten silently.** If promises may be lost (both slots are bad, or a slot or the
//!   identity is missing), the node does not start. Only a person may decide to give the vote up.
//! - **An older program does not start on newer files.** It would ignore a map that it cannot read, but refuses an
//!   identity with an unknown line. So the version is in the identity before a vote or a map of that version is stored.
//! - **The map is a cache.** If it is bad, the node only has to ask its peers.
//! - **First the disk, then the answer.** A callback given to [`DiskThread::voter`] runs when its own state and
//!   all earlier ones are on disk. After a failed write, no callback ever runs again, because nobody knows what
//!   reached the disk: the voter is silent until the node is restarted. A full disk is known to have refused the
//!   write: the voter is silent only until there is room.
//!
//! Data is not here: see [`gridkv_engine::disk`].

use std::fs::{File, OpenOptions};
use std::io::{self, ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use gridkv_cluster::control::{Remembered, boot_after};
use gridkv_cluster::ids::NodeId;
use gridkv_cluster::map::{HIGHEST_VERSION, Map};
use gridkv_cluster::migrations::{FIRST_MAP_MAGIC, is_older_map, raise_vote, read_stored_map};
use gridkv_cluster::register::slots::{self, Slot};
use gridkv_cluster::register::{AcceptorState, MAX_VALUE};
use gridkv_engine::Millis;
use gridkv_engine::disk::{FileRole, SHARDS_FILE, is_full, make_directory, replace_file, sync_directory};
use gridkv_engine::together::TogetherRules;
use rustix::fs::{FlockOperation, flock};
use xxhash_rust::xxh3::xxh3_64;

use crate::cluster::holdings::Holdings;
use crate::config::together::require_rules;
use crate::error::{Error, StartError};

const LOCK: &str = "LOCK";
const IDENTITY: &str = "identity";
const MAP: &str = "map";
const SECOND_CLUSTER: &str = "second-cluster";
/// Largest size of an identity, which is a few short lines.
const MAX_IDENTITY: usize = 4096;
/// The header of a map: its type, and the checksum of the rest.
const MAP_MAGIC: &[u8; 8] = b"GRIDMAP2";
const MAP_HEADER: usize = 16;
/// Most writes that may wait for the disk. Each message of a proposer causes one, and there are few proposers.
const QUEUE: usize = 64;
/// Time between two attempts to write to a full disk.
const AFTER_FULL: Duration = Duration::from_secs(1);

fn slot_name(slot: Slot) -> &'static str {
    match slot {
        Slot::A => "voter.a",
        Slot::B => "voter.b",
    }
}

/// What a node has when its incarnation begins.
#[derive(Debug)]
pub(crate) struct Opened {
    /// The node's id, the same in all its incarnations.
    pub(crate) id: NodeId,
    /// The boot number of this incarnation.
    pub(crate) boot: u64,
    /// What it remembers of earlier incarnations.
    pub(crate) remembered: Remembered,
    /// What its data says about its cluster, if it is a member and remembers no map.
    pub(crate) lost_map: Option<Holdings>,
    /// Writes votes and maps.
    pub(crate) disk: DiskThread,
}

/// The content of the file `identity`.
#[derive(Clone, Debug)]
struct StoredIdentity {
    id: NodeId,
    boot: u64,
    /// The cluster version that a program must speak to use the directory.
    version: Option<u16>,
    /// Fixed once the node knows a cluster.
    rules: TogetherRules,
}

/// The files of a node.
#[derive(Debug)]
pub(crate) struct Directory {
    path: PathBuf,
    /// Generation of the newest slot; 0 before the first write.
    generation: u64,
    /// As it is on disk, once the incarnation has begun.
    identity: StoredIdentity,
}

impl Directory {
    /// Begins an incarnation in `dir`, which is created if missing. Without a directory, the node is new and keeps
    /// nothing. `random` becomes the id of a new node. Blocks until the new incarnation is on disk; send nothing before
    /// that.
    ///
    /// # Errors
    /// [`StartError::Directory`], with the path and what to do.
    pub(crate) fn open(
        dir: Option<&Path>,
        wall_ms: Millis,
        random: u128,
        rules: &TogetherRules,
    ) -> Result<Opened, Error> {
        let Some(dir) = dir else {
            let (id, remembered) = (NodeId(random), Remembered::default());
            return Ok(Opened { id, boot: wall_ms, remembered, lost_map: None, disk: DiskThread::without_directory() });
        };
        make_directory(dir).map_err(|error| failed(dir, "cannot be created", &error))?;
        let lock = lock(&dir.join(LOCK))?;
        refuse_second_cluster(dir)?;
        let new = StoredIdentity { id: NodeId(random), boot: wall_ms, version: None, rules: rules.clone() };
        let mut directory = Directory { path: dir.to_owned(), generation: 0, identity: new.clone() };

        let known = directory.read_identity()?;
        let mut voter = directory.read_voter(known.is_some())?;
        raise_vote(&mut voter.accepted);
        let remembered = Remembered { map: directory.read_map(), voter };
        let mut identity = match known {
            Some(StoredIdentity { id, boot: last, version, rules: stored }) => {
                if remembered.known().is_some() {
                    require_rules(dir, &stored, rules)?;
                }
                // The map may name a higher number: an incarnation that was given up continues under a new number
                // without a restart.
                let named =
                    remembered.known().and_then(|map| map.last_life_of(id).map(|incarnation| incarnation.about.boot));
                let last = last.max(named.unwrap_or(0));
                let boot = boot_after(last, wall_ms).ok_or_else(|| directory.damaged_identity())?;
                StoredIdentity { id, boot, version, ..new }
            }
            None => new,
        };
        // An older program stores any value that it votes for, without reading it.
        identity.version = identity.version.max(version_of_vote(&remembered.voter));
        let StoredIdentity { id, boot, .. } = identity;
        directory.write_identity(identity).map_err(|error| failed(&dir.join(IDENTITY), "cannot be written", &error))?;

        let disk =
            DiskThread::start(directory, lock).map_err(|error| Error::os("starting the disk's thread", error))?;
        Ok(Opened { id, boot, remembered, lost_map: None, disk })
    }

    fn read_identity(&self) -> Result<Option<StoredIdentity>, Error> {
        let path = self.path.join(IDENTITY);
        match read_bounded(&path, MAX_IDENTITY) {
            Ok(bytes) => match str::from_utf8(&bytes).ok().and_then(parse_identity) {
                Some(StoredIdentity { version: Some(version), .. }) if version > HIGHEST_VERSION => {
                    Err(Error::directory(
                        &path,
                        &format!(
                            "is of cluster version {version}, and this program speaks only up to {HIGHEST_VERSION}"
                        ),
                        "start the node with the newer program",
                    ))
                }
                Some(identity) => Ok(Some(identity)),
                None => Err(self.damaged_identity()),
            },
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed(&path, "cannot be read", &error)),
        }
    }

    fn damaged_identity(&self) -> Error {
        Error::directory(
            &self.path.join(IDENTITY),
            "is damaged: it does not say `id = <32 hex digits>` and `boot = <number>`",
            &format!(
                "restore the file from a backup, with a `boot` at least as large as the last one; or {START_ANEW}"
            ),
        )
    }

    fn write_identity(&mut self, identity: StoredIdentity) -> io::Result<()> {
        let StoredIdentity { id, boot, version, ref rules } = identity;
        let rules = if rules.has_rules() { format!("together = {}\n", rules.placement()) } else { String::new() };
        let version = version.map(|version| format!("version = {version}\n")).unwrap_or_default();
        let text = format!("id = {id}\nboot = {boot}\n{version}{rules}");
        replace_file(&self.path.join(IDENTITY), text.as_bytes(), FileRole::Private)?;
        self.identity = identity;
        Ok(())
    }

    /// Raises the version in the identity, if it is lower.
    fn note_version(&mut self, version: Option<u16>) -> io::Result<()> {
        match version > self.identity.version {
            true => self.write_identity(StoredIdentity { version, ..self.identity.clone() }),
            false => Ok(()),
        }
    }

    /// Reads the voter's state. Both slots are created before the identity, so one that is missing later was lost.
    fn read_voter(&mut self, has_identity: bool) -> Result<AcceptorState, Error> {
        let mut found = [Vec::new(), Vec::new()];
        for (slot, bytes) in [Slot::A, Slot::B].into_iter().zip(&mut found) {
            let path = self.path.join(slot_name(slot));
            if !has_identity {
                OpenOptions::new()
                    .create(true)
                    .append(true)
                    .mode(0o600)
                    .open(&path)
                    .map_err(|error| failed(&path, "cannot be created", &error))?;
            }
            *bytes = match read_bounded(&path, slots::MAX_SLOT) {
                Ok(bytes) => bytes,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Err(Error::directory(&path, "is missing: votes of this node may be lost", &give_up()));
                }
                Err(error) => return Err(failed(&path, "cannot be read", &error)),
            };
        }
        let [a, b] = &found;
        if !has_identity {
            if found.iter().flatten().any(|&byte| byte != 0) {
                return Err(Error::directory(
                    &self.path.join(IDENTITY),
                    "is missing, but the files of a voter are there: they belong to another node",
                    &give_up(),
                ));
            }
            sync_directory(&self.path).map_err(|error| failed(&self.path, "cannot be synced", &error))?;
            return Ok(AcceptorState::default());
        }
        let recovered = slots::recover(a, b).map_err(|error| {
            Error::directory(&self.path.join(slot_name(Slot::A)), &format!("and voter.b: {error}"), &give_up())
        })?;
        let Some(recovered) = recovered else { return Ok(AcceptorState::default()) };
        // The state may never have reached the disk, if its writer was killed or failed to sync it. The next write
        // goes to the other slot, so make this one safe first.
        self.generation = recovered.generation;
        let slot = Slot::of(recovered.generation);
        self.put_slot(slot, &slots::encode_slot(recovered.generation, &recovered.state))
            .map_err(|error| failed(&self.path.join(slot_name(slot)), "cannot be written", &error))?;
        Ok(recovered.state)
    }

    /// Writes a state durably to the older slot.
    fn write_voter(&mut self, state: &[u8]) -> io::Result<()> {
        let state = slots::decode_state(state).expect("the acceptor encodes its own state");
        self.note_version(version_of_vote(&state))?;
        let generation = self.generation + 1;
        self.put_slot(Slot::of(generation), &slots::encode_slot(generation, &state))?;
        self.generation = generation;
        Ok(())
    }

    /// Writes a slot, whose file must exist: if somebody removed it, the data written to it would be lost.
    fn put_slot(&self, slot: Slot, bytes: &[u8]) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.path.join(slot_name(slot)))?;
        file.write_all_at(bytes, 0)?;
        file.sync_data()
    }

    fn read_map(&self) -> Option<Map> {
        map_in(&self.path)
    }

    fn write_map(&mut self, map: &[u8]) -> io::Result<()> {
        self.note_version(Map::version_of(map))?;
        write_map_in(&self.path, map)
    }
}

/// Replaces the file `map` of a directory by one with this encoded map.
pub(crate) fn write_map_in(dir: &Path, map: &[u8]) -> io::Result<()> {
    let bytes = [&MAP_MAGIC[..], &xxh3_64(map).to_le_bytes(), map].concat();
    replace_file(&dir.join(MAP), &bytes, FileRole::Private)
}

/// Refuses a directory with [`DiskThread::mark_second_cluster`]. The node would serve that cluster again.
fn refuse_second_cluster(dir: &Path) -> Result<(), Error> {
    let Ok(member) = read_bounded(&dir.join(SECOND_CLUSTER), MAX_IDENTITY) else { return Ok(()) };
    let member = String::from_utf8_lossy(&member).trim().parse::<SocketAddr>();
    let member = member.map_or_else(|_| "MEMBER".to_owned(), |member| member.to_string());
    Err(Error::directory(
        dir,
        "belongs to a second cluster, which this node has bootstrapped while its former one still ran",
        &format!(
            "move the directory away, and start the node with `--seed {member}`; `gridkv-node import --keep-existing \
             OLD_DIR` brings over its keys. To keep the second cluster, stop the former one, and remove the file \
             `{SECOND_CLUSTER}`"
        ),
    ))
}

const START_ANEW: &str = "move the directory away and keep it, because it may have the only copy of the data: with a \
                          --seed the node then joins as a new one; for a single node, \
                          `gridkv-node salvage DIR NEW_DIR` copies the data";

fn give_up() -> String {
    format!(
        "this node must not vote under its identity any more, because it could contradict an earlier vote; \
         {START_ANEW}; restore the file only if nothing was written since the backup"
    )
}

/// What to do when the disk has the state: it sends the answer.
type Done = Box<dyn FnOnce() + Send>;

enum Job {
    Voter(Option<Vec<u8>>, Done),
    Map(Vec<u8>, Option<(PathBuf, Holdings)>),
    SecondCluster(SocketAddr),
}

/// Writes to a node's directory on a separate thread, so that no core waits for a disk. Dropping it writes
/// everything queued and releases the directory.
#[derive(Debug)]
pub(crate) struct DiskThread {
    /// None without a directory; then everything is done at once.
    thread: Option<Running>,
    /// The voter's newest state, if the queue was too full to take its write. No answer has revealed it yet, but
    /// the next answer relies on it.
    owed: Option<Vec<u8>>,
}

#[derive(Debug)]
struct Running {
    jobs: flume::Sender<Job>,
    failed: Arc<AtomicBool>,
    handle: JoinHandle<()>,
    /// Released after the thread has ended.
    _lock: File,
}

impl DiskThread {
    /// For a node that keeps nothing.
    fn without_directory() -> DiskThread {
        DiskThread { thread: None, owed: None }
    }

    fn start(directory: Directory, lock: File) -> io::Result<DiskThread> {
        let (jobs, queue) = flume::bounded(QUEUE);
        let failed = Arc::new(AtomicBool::new(false));
        let flag = failed.clone();
        let handle =
            thread::Builder::new().name("gridkv-disk".into()).spawn(move || write(directory, &queue, &flag))?;
        Ok(DiskThread { thread: Some(Running { jobs, failed, handle, _lock: lock }), owed: None })
    }

    /// Writes the voter's `state`, if it changed, and all earlier states, then runs `done` on the disk thread. Without
    /// a directory, runs `done` at once. Never waits: if the queue is full or a write has failed, `done` is dropped.
    pub(crate) fn voter(&mut self, state: Option<Vec<u8>>, done: impl FnOnce() + Send + 'static) {
        let Some(Running { jobs, .. }) = &self.thread else { return done() };
        let state = state.or_else(|| self.owed.take());
        if let Err(flume::TrySendError::Full(Job::Voter(Some(state), _))) =
            jobs.try_send(Job::Voter(state, Box::new(done)))
        {
            self.owed = Some(state);
        } else {
            self.owed = None;
        }
    }

    /// Replaces the stored map. Never waits: if the queue is full, this map is skipped. Before, it notes
    /// `holdings` in their data directory.
    pub(crate) fn map(&self, map: Vec<u8>, holdings: Option<(PathBuf, Holdings)>) {
        if let Some(Running { jobs, .. }) = &self.thread {
            // The map is only a cache.
            let _ = jobs.try_send(Job::Map(map, holdings));
        }
    }

    /// Notes that this node's cluster was founded by mistake, beside that of `member`. The next start is refused.
    pub(crate) fn mark_second_cluster(&self, member: SocketAddr) {
        if let Some(Running { jobs, .. }) = &self.thread {
            // The queue of a node that is alone has room.
            let _ = jobs.try_send(Job::SecondCluster(member));
        }
    }

    /// Whether a write of the voter failed, so that it is silent: until there is room, or the node is restarted.
    pub(crate) fn failed(&self) -> bool {
        self.thread
            .as_ref()
            .is_some_and(|running| running.failed.load(Ordering::Acquire) || running.handle.is_finished())
    }
}

impl Drop for DiskThread {
    fn drop(&mut self) {
        let Some(Running { jobs, handle, _lock, .. }) = self.thread.take() else { return };
        drop(jobs);
        if handle.join().is_err() {
            tracing::error!("the disk's thread panicked");
        }
    }
}

/// Runs the disk thread: takes everything queued, writes the newest state, which includes the earlier ones, and
/// then runs all callbacks.
fn write(mut directory: Directory, queue: &flume::Receiver<Job>, failed: &AtomicBool) {
    // Both stay until they are written.
    let (mut state, mut map, mut map_failed) = (None, None, false);
    loop {
        let first = match state.is_some() || map.is_some() {
            true => queue.recv_timeout(AFTER_FULL),
            false => queue.recv().map_err(Into::into),
        };
        if matches!(first, Err(flume::RecvTimeoutError::Disconnected)) {
            return;
        }
        let mut waiting = Vec::new();
        for job in first.into_iter().chain(queue.try_iter().take(QUEUE - 1)) {
            match job {
                Job::Voter(newer, done) => {
                    state = newer.or(state);
                    waiting.push(done);
                }
                Job::Map(newer, holdings) => map = Some((newer, holdings)),
                Job::SecondCluster(member) => {
                    let path = directory.path.join(SECOND_CLUSTER);
                    if let Err(error) = replace_file(&path, format!("{member}\n").as_bytes(), FileRole::Private) {
                        tracing::error!(?path, %error, "a file cannot be written: do not use its directory again");
                    }
                }
            }
        }
        if let Some(Err(error)) = state.as_ref().map(|state| directory.write_voter(state)) {
            let is_news = !failed.swap(true, Ordering::AcqRel);
            let path = directory.path.join(slot_name(Slot::of(directory.generation + 1)));
            let (path, hint) = (path.display(), advice(&error));
            if !is_full(&error) {
                tracing::error!(%path, %error, hint, "a voter file cannot be written: this node does not vote until it is restarted");
                return;
            }
            if is_news {
                tracing::error!(%path, %error, hint, "the disk is full: this node does not vote until there is room");
            }
            // The next attempt writes all of the same slot again; the other one has the last state that was answered.
            continue;
        }
        state = None;
        if failed.swap(false, Ordering::AcqRel) {
            tracing::info!("the disk has room again: this node votes");
        }
        for done in waiting {
            done();
        }
        if let Some((bytes, holdings)) = &map {
            let noted = holdings.as_ref().map_or(Ok(()), |(data, held)| {
                replace_file(&data.join(SHARDS_FILE), held.text().as_bytes(), FileRole::Private)
            });
            let result = noted.and_then(|()| directory.write_map(bytes));
            if let Err(error) = &result
                && !map_failed
            {
                let path = directory.path.join(MAP);
                tracing::warn!(path = %path.display(), %error, hint = advice(error), "the map cannot be saved");
            }
            map_failed = result.is_err();
            map = map.filter(|_| map_failed);
        }
    }
}

/// Locks the directory for this process. The kernel releases the lock when the process ends, for whatever reason.
fn lock(path: &Path) -> Result<File, Error> {
    let opened = OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path);
    let mut file = opened.map_err(|error| failed(path, "cannot be opened", &error))?;
    match flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => {}
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut holder = String::new();
            // Only for the error text; the lock itself shows that there is a holder.
            let _ = file.take(32).read_to_string(&mut holder);
            let holder = holder.trim();
            let known = !holder.is_empty() && holder.bytes().all(|byte| byte.is_ascii_digit());
            let holder = if known { format!("process {holder}") } else { "another process".into() };
            return Err(StartError::DirectoryInUse { path: path.to_owned(), holder }.into());
        }
        Err(error) => return Err(failed(path, "cannot be locked", &error.into())),
    }
    file.set_len(0)
        .and_then(|()| writeln!(file, "{}", std::process::id()))
        .map_err(|error| failed(path, "cannot be written", &error))?;
    Ok(file)
}

fn parse_identity(text: &str) -> Option<StoredIdentity> {
    let (mut id, mut boot, mut version, mut rules) = (None, None, None, TogetherRules::NONE);
    for line in text.lines().filter(|line| !line.trim().is_empty()) {
        let (name, value) = line.split_once('=')?;
        match name.trim() {
            "id" => id = Some(value.trim().parse().ok()?),
            "boot" => boot = Some(value.trim().parse().ok()?),
            "together" => rules = value.parse().ok()?,
            "version" => version = Some(value.trim().parse().ok()?),
            _ => return None,
        }
    }
    Some(StoredIdentity { id: id?, boot: boot?, version, rules })
}

/// The cluster version of the map that a voter has accepted. A value that this program does not speak counts as its
/// highest: it must still be able to start there.
fn version_of_vote(voter: &AcceptorState) -> Option<u16> {
    Some(Map::version_of(&voter.accepted.as_ref()?.1)?.min(HIGHEST_VERSION))
}

/// The map that a node has saved in its directory.
pub(crate) fn map_in(dir: &Path) -> Option<Map> {
    let path = dir.join(MAP);
    let map = match read_bounded(&path, MAP_HEADER + MAX_VALUE) {
        Ok(bytes) => map_bytes(&bytes).and_then(read_stored_map),
        Err(error) if error.kind() == ErrorKind::NotFound => return None,
        Err(error) => Err(error.to_string()),
    };
    let warn = |why: &String| tracing::warn!(path = %path.display(), why, "the saved map is ignored");
    map.inspect_err(warn).ok()
}

/// Whether that map is of a cluster version that this program does not speak any more.
pub(crate) fn has_older_map(dir: &Path) -> bool {
    read_bounded(&dir.join(MAP), MAP_HEADER + MAX_VALUE).is_ok_and(|bytes| map_bytes(&bytes).is_ok_and(is_older_map))
}

/// The content of the file `map` behind its header.
fn map_bytes(bytes: &[u8]) -> Result<&[u8], String> {
    let (header, map) = bytes.split_at_checked(MAP_HEADER).ok_or("it is too short")?;
    let sum = header.strip_prefix(MAP_MAGIC).or_else(|| header.strip_prefix(FIRST_MAP_MAGIC));
    let sum = sum.ok_or("it is not a map of this version")?;
    if sum != xxh3_64(map).to_le_bytes() {
        return Err("its checksum is wrong".into());
    }
    Ok(map)
}

/// Reads a file of at most `most` bytes.
fn read_bounded(path: &Path, most: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)?.take(most as u64 + 1).read_to_end(&mut bytes)?;
    if bytes.len() > most {
        return Err(io::Error::new(ErrorKind::InvalidData, format!("it has more than {most} bytes")));
    }
    Ok(bytes)
}

fn failed(path: &Path, what: &str, error: &io::Error) -> Error {
    Error::directory(path, &format!("{what}: {error}"), advice(error))
}

fn advice(error: &io::Error) -> &'static str {
    match error.kind() {
        ErrorKind::PermissionDenied => {
            "the user that runs the node must own the directory and everything in it, and be allowed to enter the directories above it"
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "free some space, or move the directory to a larger disk while the node is stopped; 50 MiB are enough"
        }
        ErrorKind::ReadOnlyFilesystem => "the file system is mounted read-only; choose a directory that can be written",
        ErrorKind::NotADirectory | ErrorKind::AlreadyExists => {
            "a file is in the place of the directory; name a directory, which is created if it is missing"
        }
        ErrorKind::IsADirectory => "a directory is in the place of a file of the node; remove it",
        ErrorKind::InvalidData => {
            "the node did not write this file; check the path of the directory, or restore the file from a backup"
        }
        ErrorKind::Unsupported => "the file system cannot do this; use a directory on a local disk",
        _ => "check the system's log for disk errors, and use a directory on a local file system",
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use gridkv_cluster::map::OLDEST_VERSION;
    use gridkv_cluster::quorum::Quorums;
    use gridkv_cluster::register::Ballot;

    use super::*;
    use crate::commands::cluster::tests::candidate;
    use crate::scratch::Scratch;

    /// A path for a directory that does not exist yet.
    struct Place {
        dir: PathBuf,
        _parent: Scratch,
    }

    impl Place {
        fn new() -> Place {
            let parent = Scratch::new("directory");
            Place { dir: parent.join("node"), _parent: parent }
        }

        fn open(&self, wall_ms: Millis, random: u128) -> Result<Opened, Error> {
            open_plain(Some(&self.dir), wall_ms, random)
        }

        fn file(&self, name: &str) -> PathBuf {
            self.dir.join(name)
        }

        fn recover(&self) -> AcceptorState {
            recover_in(&self.dir)
        }
    }

    fn recover_in(dir: &Path) -> AcceptorState {
        let [a, b] = [Slot::A, Slot::B].map(|slot| fs::read(dir.join(slot_name(slot))).unwrap());
        slots::recover(&a, &b).unwrap().map_or_else(AcceptorState::default, |recovered| recovered.state)
    }

    fn state(counter: u64) -> AcceptorState {
        let ballot = Ballot { counter, ..Ballot::default() };
        AcceptorState { promised: ballot, accepted: Some((ballot, vec![counter as u8; 100])) }
    }

    fn write_states(disk: &mut DiskThread, counters: impl IntoIterator<Item = u64>) {
        for counter in counters {
            let (told, heard) = flume::bounded(1);
            disk.voter(Some(slots::encode_state(&state(counter))), move || told.send(()).unwrap());
            heard.recv().unwrap();
        }
    }

    fn map(cluster: u64) -> Map {
        Map::create(cluster, 7, 32, Quorums { n: 3, w: 2, r: 2 }, candidate(1))
    }

    fn why(result: Result<Opened, Error>) -> (String, String) {
        let error = result.expect_err("it opened");
        let hint = error.hint().expect("a hint").into_owned();
        (error.to_string(), hint)
    }

    fn open_plain(dir: Option<&Path>, wall_ms: Millis, random: u128) -> Result<Opened, Error> {
        Directory::open(dir, wall_ms, random, &TogetherRules::NONE)
    }

    #[test]
    fn a_restarted_node_is_the_same_and_its_incarnations_are_numbered_upwards() {
        let place = Place::new();
        let first = place.open(1000, 0xA1).unwrap();
        assert_eq!((first.id, first.boot), (NodeId(0xA1), 1000));
        assert_eq!(first.remembered.voter, AcceptorState::default());
        assert!(first.remembered.map.is_none());
        drop(first);
        for (wall_ms, boot) in [(5000, 5000), (5000, 10_001), (10, 10_012), (0, 10_013)] {
            let next = place.open(wall_ms, 0xB2).unwrap();
            assert_eq!((next.id, next.boot), (NodeId(0xA1), boot), "the clock said {wall_ms}");
            let saved = fs::read_to_string(place.file(IDENTITY)).unwrap();
            assert_eq!(saved, format!("id = {:032x}\nboot = {boot}\n", 0xA1));
        }
    }

    #[test]
    fn the_identity_has_the_cluster_version_before_a_vote_or_a_map_of_it_is_stored() {
        fn vote(disk: &mut DiskThread, map: &Map) {
            let ballot = Ballot { counter: 1, ..Ballot::default() };
            let state = AcceptorState { promised: ballot, accepted: Some((ballot, map.encode())) };
            disk.voter(Some(slots::encode_state(&state)), || ());
        }
        fn adopt(disk: &mut DiskThread, map: &Map) {
            disk.map(map.encode(), None);
        }
        for store in [vote, adopt] {
            let place = Place::new();
            let after = |map: &Map| {
                store(&mut place.open(1, 0xA1).unwrap().disk, map);
                fs::read_to_string(place.file(IDENTITY)).unwrap()
            };
            let older = Map { version: OLDEST_VERSION, ..map(5) };
            assert_eq!(after(&older), format!("id = {:032x}\nboot = 1\nversion = 10\n", 0xA1));
            assert_eq!(after(&map(5)), format!("id = {:032x}\nboot = 3\nversion = 11\n", 0xA1));
            assert!(after(&older).ends_with("boot = 5\nversion = 11\n"), "it never falls");
        }
    }

    #[test]
    fn a_directory_of_a_newer_cluster_version_is_refused_and_stays_as_it_is() {
        let place = Place::new();
        drop(place.open(1, 0xA1).unwrap());
        let newer = format!("id = {:032x}\nboot = 1\nversion = 99\n", 0xA1);
        fs::write(place.file(IDENTITY), &newer).unwrap();
        let (problem, hint) = why(place.open(2, 0xA1));
        assert!(problem.contains("cluster version 99") && hint.contains("the newer program"), "{problem}: {hint}");
        assert_eq!(fs::read_to_string(place.file(IDENTITY)).unwrap(), newer);
    }

    /// An incarnation that was given up continued under a new number, from a clock that was ahead; then the process
    /// ended. The number after that one must be on disk too, or two successive starts would be the same incarnation.
    #[test]
    fn a_number_above_the_one_in_the_map_is_on_disk_before_the_incarnation_begins() {
        let place = Place::new();
        drop(place.open(5, 1).unwrap());
        let mut named = map(1);
        named.members[0].about.boot = 9_000;
        let opened = place.open(6, 1).unwrap();
        opened.disk.map(named.encode(), None);
        drop(opened);
        for boot in [9_008, 9_016] {
            assert_eq!(place.open(7, 1).unwrap().boot, boot);
            let identity = format!("id = {:032x}\nboot = {boot}\nversion = {}\n", 1, named.version);
            assert_eq!(fs::read_to_string(place.file(IDENTITY)).unwrap(), identity);
        }
    }

    #[test]
    fn a_directory_that_is_ahead_of_the_clock_and_restored_twice_begins_two_incarnations() {
        let place = Place::new();
        drop(place.open(900_000, 1).unwrap());
        let backup = fs::read(place.file(IDENTITY)).unwrap();
        let boots = [1000, 2000].map(|wall_ms| {
            fs::write(place.file(IDENTITY), &backup).unwrap();
            place.open(wall_ms, 1).unwrap().boot
        });
        assert!(900_000 < boots[0] && boots[0] < boots[1], "{boots:?}");
    }

    #[test]
    fn a_directory_is_private_and_made_with_the_way_to_it() {
        use std::os::unix::fs::PermissionsExt;
        let place = Place::new();
        let inner = place.file("some/where");
        drop(open_plain(Some(&inner), 1, 1).unwrap());
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!(mode(&inner), 0o700);
        for name in [LOCK, IDENTITY, "voter.a", "voter.b"] {
            assert_eq!(mode(&inner.join(name)) & 0o077, 0, "{name}");
        }
    }

    #[test]
    fn two_nodes_never_share_a_directory() {
        let place = Place::new();
        let first = place.open(1, 1).unwrap();
        let (error, hint) = why(place.open(2, 2));
        assert!(error.contains(&format!("process {}", std::process::id())), "{error}");
        assert!(error.contains(place.file(LOCK).to_str().unwrap()), "{error}");
        assert!(hint.contains("stop the other node"), "{hint}");
        assert_eq!(fs::read_to_string(place.file(IDENTITY)).unwrap(), format!("id = {:032x}\nboot = 1\n", 1));
        drop(first);
        assert_eq!(place.open(2, 2).unwrap().id, NodeId(1));
    }

    #[test]
    fn without_a_directory_every_start_is_a_new_node() {
        let mut opened = open_plain(None, 77, 5).unwrap();
        assert_eq!((opened.id, opened.boot), (NodeId(5), 77));
        let (told, heard) = flume::bounded(1);
        opened.disk.voter(Some(slots::encode_state(&state(1))), move || told.send(()).unwrap());
        assert!(heard.try_recv().is_ok(), "done at once");
        opened.disk.map(map(1).encode(), None);
        assert!(!opened.disk.failed());
    }

    #[test]
    fn promises_and_the_map_survive_a_restart() {
        let place = Place::new();
        for incarnation in 0..4 {
            let mut opened = place.open(incarnation, 1).unwrap();
            if incarnation > 0 {
                assert_eq!(opened.remembered.voter, state(3 * incarnation), "incarnation {incarnation}");
                assert_eq!(opened.remembered.map, Some(map(incarnation)), "incarnation {incarnation}");
            }
            write_states(&mut opened.disk, 3 * incarnation + 1..=3 * incarnation + 3);
            opened.disk.map(map(incarnation + 100).encode(), None);
            opened.disk.map(map(incarnation + 1).encode(), None);
        }
    }

    #[test]
    fn an_answer_leaves_after_its_promise_is_on_disk_and_in_order() {
        let place = Place::new();
        let mut opened = place.open(1, 1).unwrap();
        let (told, heard) = flume::unbounded();
        for counter in 1..=40 {
            let (told, dir) = (told.clone(), place.dir.clone());
            // Every third answer promises nothing new.
            let new = (counter % 3 != 0).then(|| slots::encode_state(&state(counter)));
            let promised = if new.is_some() { counter } else { counter - 1 };
            opened.disk.voter(new, move || {
                let on_disk = recover_in(&dir).promised.counter;
                told.send((counter, on_disk >= promised)).unwrap();
            });
        }
        drop(opened);
        drop(told);
        assert_eq!(heard.into_iter().collect::<Vec<_>>(), (1..=40).map(|n| (n, true)).collect::<Vec<_>>());
        assert_eq!(place.recover(), state(40));
    }

    #[test]
    fn a_state_that_found_no_place_is_written_before_the_next_answer() {
        let place = Place::new();
        let mut opened = place.open(1, 1).unwrap();
        // The disk is busy: its thread waits inside a callback.
        let (go, wait) = flume::bounded::<()>(0);
        let (busy, is_busy) = flume::bounded(1);
        opened.disk.voter(None, move || {
            busy.send(()).unwrap();
            let _ = wait.recv();
        });
        is_busy.recv().unwrap();
        for _ in 0..QUEUE {
            opened.disk.voter(None, || {});
        }
        opened.disk.voter(Some(slots::encode_state(&state(9))), || panic!("there was no place for it"));
        opened.disk.voter(None, || panic!("there was no place for it"));
        drop(go);
        // A repeated question is answered from memory; the voter sees nothing new in it.
        let (told, heard) = flume::bounded(1);
        while opened.disk.owed.is_some() {
            let (told, dir) = (told.clone(), place.dir.clone());
            opened.disk.voter(None, move || told.send(recover_in(&dir)).unwrap());
            thread::yield_now();
        }
        drop(told);
        assert_eq!(heard.recv(), Ok(state(9)));
    }

    #[test]
    fn after_a_failed_write_the_voter_is_silent() {
        let place = Place::new();
        let mut opened = place.open(1, 1).unwrap();
        write_states(&mut opened.disk, 1..=2);
        fs::remove_file(place.file("voter.b")).unwrap();
        fs::create_dir(place.file("voter.b")).unwrap();
        let (told, heard) = flume::unbounded();
        let ask = |disk: &mut DiskThread, counter: u64, new: bool| {
            let told = told.clone();
            let new = new.then(|| slots::encode_state(&state(counter)));
            disk.voter(new, move || told.send(counter).unwrap());
        };
        ask(&mut opened.disk, 3, true);
        while !opened.disk.failed() {
            thread::yield_now();
        }
        // Even if the disk works again: nobody knows what it holds.
        fs::remove_dir(place.file("voter.b")).unwrap();
        fs::write(place.file("voter.b"), slots::encode_slot(1, &state(1))).unwrap();
        ask(&mut opened.disk, 3, false);
        ask(&mut opened.disk, 4, true);
        assert!(why(place.open(2, 2)).0.contains("is in use by"), "a silent node still has its directory");
        drop(opened);
        drop(told);
        assert_eq!(heard.recv(), Err(flume::RecvError::Disconnected), "somebody was answered");
        assert_eq!(place.open(2, 2).unwrap().remembered.voter, state(2));
        fs::remove_file(place.file("voter.b")).unwrap();
        fs::create_dir(place.file("voter.b")).unwrap();
        let (error, hint) = why(place.open(3, 3));
        assert!(error.contains("voter.b") && hint.contains("remove it"), "{error} {hint}");
    }

    #[test]
    fn a_torn_slot_costs_nothing_that_was_told_and_two_cost_the_vote() {
        let place = Place::new();
        write_states(&mut place.open(1, 1).unwrap().disk, 1..=4);
        let tear = |name: &str| {
            let bytes = fs::read(place.file(name)).unwrap();
            fs::write(place.file(name), &bytes[..bytes.len() / 2]).unwrap();
        };
        tear("voter.a");
        let mut opened = place.open(2, 2).unwrap();
        assert_eq!(opened.remembered.voter, state(3));
        write_states(&mut opened.disk, [7]);
        drop(opened);
        assert_eq!(place.recover(), state(7));
        tear("voter.a");
        tear("voter.b");
        let (error, hint) = why(place.open(3, 3));
        assert!(error.contains("damaged in both slots"), "{error}");
        assert!(hint.contains("must not vote") && hint.contains("keep it") && hint.contains("salvage"), "{hint}");
        fs::remove_file(place.file("voter.a")).unwrap();
        assert!(why(place.open(3, 3)).0.contains("is missing"));
    }

    #[test]
    fn promises_are_not_taken_over_by_another_identity() {
        let place = Place::new();
        write_states(&mut place.open(1, 1).unwrap().disk, 1..=2);
        fs::write(place.file(IDENTITY), "id = 1\n").unwrap();
        assert!(why(place.open(2, 2)).0.contains("is damaged"));
        fs::write(place.file(IDENTITY), format!("id = {:032x}\nboot = {}\n", 1, u64::MAX)).unwrap();
        assert!(why(place.open(2, 2)).0.contains("is damaged"), "there is no incarnation after the last");
        fs::remove_file(place.file(IDENTITY)).unwrap();
        assert!(why(place.open(2, 2)).0.contains("belong to another node"));
    }

    #[test]
    fn a_damaged_map_is_ignored() {
        let place = Place::new();
        place.open(1, 1).unwrap().disk.map(map(1).encode(), None);
        let whole = fs::read(place.file(MAP)).unwrap();
        for at in [0, 9, MAP_HEADER + 3, whole.len() - 1] {
            let mut bytes = whole.clone();
            bytes[at] ^= 1;
            fs::write(place.file(MAP), &bytes).unwrap();
            assert_eq!(place.open(1, 1).unwrap().remembered.map, None, "flipped at {at}");
            fs::write(place.file(MAP), &whole[..at]).unwrap();
            assert_eq!(place.open(1, 1).unwrap().remembered.map, None, "cut at {at}");
        }
        fs::write(place.file(MAP), &whole).unwrap();
        assert_eq!(place.open(1, 1).unwrap().remembered.map, Some(map(1)));
    }

    #[test]
    fn what_is_in_the_way_is_named() {
        let place = Place::new();
        fs::write(&place.dir, "").unwrap();
        let (error, hint) = why(place.open(1, 1));
        fs::remove_file(&place.dir).unwrap();
        assert!(error.contains(place.dir.to_str().unwrap()) && hint.contains("name a directory"), "{error} {hint}");
        fs::create_dir_all(place.file(IDENTITY)).unwrap();
        let (error, hint) = why(place.open(1, 1));
        assert!(error.contains(place.file(IDENTITY).to_str().unwrap()) && hint.contains("remove it"), "{error} {hint}");
    }
}
