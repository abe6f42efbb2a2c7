//! One backup in its place: verifies it, and gives its keys, a piece at a time.
//!
//! A lease keeps retention from its pieces. A reader that may not write to the place has none.
//!
//! Not here: sending them to a node (`import/remote.rs`).

use std::io::{self, Cursor, Read};
use std::sync::Arc;

use gridkv_engine::rdb::{KeyRecords, RdbEntry, RdbError};
use gridkv_net::feed::random_seed;
use gridkv_net::request::packed::fields;

use super::format::{LeaseNote, ObjectFault, PieceKind, RemoteManifest, UsedPiece, block_of};
use super::lease::BackupLease;
use super::place::{self, BackupPlace};
use super::shelf::{BackupShelf, faulty, manifest_object, read_contents, read_piece};
use crate::offline::written;
use crate::progress::{ProgressLine, size};
use crate::refusal::Refusal;

/// Most pieces that an error names.
const NAMED: usize = 20;
/// The opcode that selects a database. With it between them, records make a file.
const BETWEEN_RECORDS: u8 = 0xfe;

pub(crate) struct StoredBackup {
    place: Arc<dyn BackupPlace>,
    _lease: Option<BackupLease>,
    name: String,
    manifest: RemoteManifest,
    pieces: Vec<UsedPiece>,
    /// The rules that keep keys together.
    pub(crate) rules: Vec<String>,
    /// The commands that make the users and settings.
    pub(crate) commands: Vec<Vec<Vec<u8>>>,
    pub(crate) libraries: Vec<Vec<u8>>,
}

/// The keys of a piece, or a long one.
type PieceEntries<'a> = Box<dyn Iterator<Item = Result<RdbEntry, Refusal>> + 'a>;

fn owned_fields(bytes: &[u8]) -> Option<Vec<Vec<u8>>> {
    Some(fields(bytes)?.into_iter().map(<[u8]>::to_vec).collect())
}

fn is_listed(place: &dyn BackupPlace, name: &str) -> Result<bool, Refusal> {
    Ok(place.read(&manifest_object(name), 1)?.is_some())
}

impl StoredBackup {
    /// Opens what [`locate`](super::locate) has found.
    pub(crate) fn open((place, name): (&str, &str)) -> Result<StoredBackup, Refusal> {
        let place = place::open(place)?;
        let (name, manifest, _lease) = loop {
            let (name, manifest) = BackupShelf::find(&*place, name)?;
            let lease = BackupLease::take(&place, random_seed(), &LeaseNote { base: Some(manifest.clone()) }).ok();
            if is_listed(&*place, &name)? {
                break (name, manifest, lease);
            }
        };
        let faulty = |fault| faulty(&*place, &manifest.contents.object(), fault);
        let contents = read_contents(&*place, &manifest)?.map_err(faulty)?;
        let catalog = || {
            let [rules, commands, libraries] = fields(&contents.catalog)?[..] else { return None };
            let rules = String::from_utf8_lossy(rules).split_whitespace().map(str::to_owned).collect();
            let command = |bytes| owned_fields(bytes).filter(|words| words.len() > 2);
            Some((rules, fields(commands)?.into_iter().map(command).collect::<Option<_>>()?, owned_fields(libraries)?))
        };
        let (rules, mut commands, libraries) = catalog().ok_or_else(|| faulty(ObjectFault::Damaged))?;
        gridkv::config::table::convert_stored_commands(&mut commands);
        Ok(StoredBackup { place, _lease, name, manifest, pieces: contents.pieces, rules, commands, libraries })
    }

    /// Its address and its moment.
    pub(crate) fn shown(&self) -> String {
        format!("{} (as of {})", self.place.shown(&self.name), written(self.manifest.made))
    }

    pub(crate) fn keys(&self) -> u64 {
        self.manifest.keys
    }

    /// Reads all pieces, and names those that are missing or damaged.
    pub(crate) fn require_whole(&self) -> Result<(), Refusal> {
        let (mut line, mut faults) = (ProgressLine::new(), Vec::new());
        for (nth, UsedPiece { name, .. }) in self.pieces.iter().enumerate() {
            line.show(|_| format!("checking: {nth} of {} pieces", self.pieces.len()));
            let read = read_piece(&*self.place, name, self.manifest.seed)?;
            faults.extend(read.err().map(|fault| self.faulty(&name.object(), fault)).transpose()?);
        }
        let Some(first) = faults.first() else { return Ok(()) };
        let mut lines = Vec::from_iter(faults.iter().take(NAMED).map(|fault| fault.message.clone()));
        lines.push(format!("{} of {} pieces of {} cannot be used", faults.len(), self.pieces.len(), self.shown()));
        Err(Refusal { message: lines.join("\n       "), ..first.clone() })
    }

    /// Reads each key as a restore would. Returns the text to print.
    pub(super) fn check(&self) -> Result<String, Refusal> {
        let (mut line, mut keys) = (ProgressLine::new(), 0u64);
        for entry in self.entries() {
            if let Err(first) = entry {
                drop(line);
                return self.require_whole().and(Err(first));
            }
            keys += 1;
            if keys.is_multiple_of(1024) {
                line.show(|_| format!("checking: {keys} of {} keys", self.keys()));
            }
        }
        if keys != self.keys() {
            return Err(Refusal::new(format!("{} has {keys} keys instead of {}", self.shown(), self.keys())));
        }
        let users = self.commands.iter().filter(|words| words[0] == b"ACL").count();
        Ok(format!(
            "{} is whole: {keys} keys, {users} users, {} settings, {} libraries and {} rules in {}\n",
            self.shown(),
            self.commands.len() - users,
            self.libraries.len(),
            self.rules.len(),
            size(self.manifest.bytes)
        ))
    }

    /// All keys. Stop at the first error.
    pub(crate) fn entries(&self) -> impl Iterator<Item = Result<RdbEntry, Refusal>> {
        let groups = self.pieces.chunk_by(|first, _| first.kind == PieceKind::Long { is_last: false });
        groups.flat_map(|group| self.entries_of(group).unwrap_or_else(|refusal| Box::new([Err(refusal)].into_iter())))
    }

    fn block(&self, piece: &UsedPiece) -> Result<Vec<u8>, Refusal> {
        let bytes = read_piece(&*self.place, &piece.name, self.manifest.seed)?;
        let block = bytes.and_then(|bytes| block_of(&bytes, piece.prints_len()).ok_or(ObjectFault::Damaged));
        block.or_else(|fault| Err(self.faulty(&piece.name.object(), fault)?))
    }

    /// The refusal for one of its pieces. Fails if the whole backup is gone.
    fn faulty(&self, object: &str, fault: ObjectFault) -> Result<Refusal, Refusal> {
        if fault == ObjectFault::Missing && !is_listed(&*self.place, &self.name)? {
            return Err(Refusal::new(format!("{} was removed while it was read", self.shown())).with_hint(
                "use another backup, and stop the schedule meanwhile, or let this tool write to the place",
            ));
        }
        Ok(faulty(&*self.place, object, fault))
    }

    fn entries_of<'a>(&'a self, group: &'a [UsedPiece]) -> Result<PieceEntries<'a>, Refusal> {
        let (piece, block) = (&group[0], self.block(&group[0])?);
        let damaged = || faulty(&*self.place, &piece.name.object(), ObjectFault::Damaged);
        let block = match piece.kind {
            PieceKind::Long { .. } => block,
            _ => {
                let mut records = piece.records_in(&block).ok_or_else(damaged)?;
                // By database, so that few SELECTs are needed.
                records.sort_by_key(|record| (record[0], record.get(1).filter(|_| record[0] >= 64).copied()));
                records.join(&BETWEEN_RECORDS)
            }
        };
        let mut reader = KeyRecords::reader(BlockChain { backup: self, block: Cursor::new(block), rest: &group[1..] });
        Ok(Box::new((0..group.iter().map(UsedPiece::keys).sum()).map(
            move |_| match reader.next_entry(random_seed()) {
                Ok(Some(entry)) if entry.value.is_ok() => Ok(entry),
                Err(RdbError::Read { source, .. }) => Err(source.downcast().unwrap_or_else(|_| damaged())),
                _ => Err(damaged()),
            },
        )))
    }
}

/// The blocks of some pieces, each read when its turn has come.
struct BlockChain<'a> {
    backup: &'a StoredBackup,
    block: Cursor<Vec<u8>>,
    rest: &'a [UsedPiece],
}

impl Read for BlockChain<'_> {
    fn read(&mut self, to: &mut [u8]) -> io::Result<usize> {
        while self.block.position() == self.block.get_ref().len() as u64
            && let Some(next) = self.rest.split_off_first()
        {
            self.block = Cursor::new(self.backup.block(next).map_err(io::Error::other)?);
        }
        self.block.read(to)
    }
}
