//! Makes one backup: takes a lease, reads a moment into pieces, writes the manifest, and removes what is outdated.
//!
//! Invariant: a backup is listed only when the place has all its pieces. If a node fails, a new moment is read, and
//! the pieces that were written are used again.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use gridkv_net::feed::random_seed;

use super::format::{
    BackupContents, LeaseNote, OWNER, ObjectFault, PIECES, PlaceOwner, RemoteManifest, UsedPiece, backup_name, run_of,
    to_json, write_note, write_piece,
};
use super::lease::BackupLease;
use super::packing::PieceWriter;
use super::place::BackupPlace;
use super::retention::RetentionRule;
use super::shelf::{BackupShelf, faulty, manifest_object, read_contents, read_note};
use super::source::{DumpHead, DumpSource, probe};
use crate::client::NodeAccess;
use crate::offline::written;
use crate::progress::size;
use crate::refusal::Refusal;
use crate::server::ServerFault;

/// The pauses between the tries to read a moment. Together they outlast a failover.
const PAUSES_MS: [u64; 6] = [250, 1000, 2000, 4000, 8000, 16_000];

pub(super) struct BackupMaker<'a> {
    pub(super) place: &'a Arc<dyn BackupPlace>,
    /// Any of them will do.
    pub(super) nodes: &'a [NodeAccess],
    /// Whether the place may have had the backups of another cluster.
    pub(super) adopts: bool,
    pub(super) retention: RetentionRule,
}

impl BackupMaker<'_> {
    /// Returns the manifest, and the text to print.
    pub(super) fn make(&self) -> Result<(RemoteManifest, String), Refusal> {
        let (place, began, run) = (&**self.place, Instant::now(), random_seed());
        let latest = BackupShelf::read(place)?.take_latest(place)?;
        let note = LeaseNote { base: latest.as_ref().map(|(_, manifest)| manifest.clone()) };
        let lease = BackupLease::take(self.place, run, &note)?;
        let seed = note.base.as_ref().map_or_else(random_seed, |base| base.seed);
        let writer = PieceWriter { place, run, seed, begun: 0.into(), sent: 0.into() };
        let manifest = self.write_pieces(&writer, latest.as_ref()).and_then(|it| lease.require().map(|()| it));
        let manifest = manifest.inspect_err(|_| self.remove_pieces(&writer))?;
        let name = self.publish(&manifest, &lease)?;
        let mut text = format!(
            "{} has {} keys as of {} in {}; {} were sent in {:.1} s\n",
            place.shown(&name),
            manifest.keys,
            written(manifest.made),
            size(manifest.bytes),
            size(manifest.sent),
            began.elapsed().as_secs_f64()
        );
        if manifest.keys == 0 && note.base.as_ref().is_some_and(|base| base.keys > 0) {
            eprintln!("warning: this backup has no keys, unlike the one before it, which stays");
        }
        match self.retention.apply(place, run, &name) {
            Ok(0) => {}
            Ok(removed) => text += &format!("{removed} older backups were removed\n"),
            Err(why) => eprintln!("warning: the backup is whole, but no space was freed: {why}"),
        }
        Ok((manifest, text))
    }

    /// The pieces of the backup that the lease names, if that is still listed.
    fn pieces_of(&self, (name, base): &(String, RemoteManifest)) -> Result<Vec<UsedPiece>, Refusal> {
        if read_note(&**self.place, &manifest_object(name))?.as_ref() != Ok(base) {
            return Ok(Vec::new());
        }
        Ok(read_contents(&**self.place, base)?.map(|contents| contents.pieces).unwrap_or_else(|fault| {
            eprintln!("warning: {}, so all keys are sent again", faulty(&**self.place, &base.contents.object(), fault));
            Vec::new()
        }))
    }

    /// Writes all but the manifest, which it returns.
    fn write_pieces(
        &self,
        writer: &PieceWriter<'_>,
        latest: Option<&(String, RemoteManifest)>,
    ) -> Result<RemoteManifest, Refusal> {
        let known = latest.map(|latest| self.pieces_of(latest)).transpose()?.unwrap_or_default();
        let base = latest.map(|(_, manifest)| manifest);
        let (DumpHead { source, losses, made, .. }, contents) = self.read_moment(writer, base, known)?;
        let name = writer.write(&write_piece(&[], &to_json(&contents)))?;
        let there: HashMap<_, _> = self.place.list(PIECES)?.into_iter().map(|it| (it.name, it.bytes)).collect();
        let all = || contents.pieces.iter().map(|piece| &piece.name).chain([&name]);
        if let Some(lost) = all().find(|piece| there.get(&piece.object()) != Some(&(piece.bytes as u64))) {
            return Err(Refusal::new(format!("{} has vanished during the backup", self.place.shown(&lost.object())))
                .with_hint("let nothing else remove objects there, such as a lifecycle rule, and run it again"));
        }
        // Others may have ended meanwhile. Among equal numbers, the moments decide.
        let earlier = BackupShelf::read(&**self.place)?.backups.into_iter().filter(|(_, other)| other.made <= made);
        let number = base.map_or(1, |base| base.number.saturating_add(1));
        Ok(RemoteManifest {
            number: earlier.fold(number, |number, (_, other)| number.max(other.number)),
            source,
            losses,
            made,
            keys: contents.pieces.iter().map(|piece| piece.keys() as u64).sum(),
            bytes: all().map(|piece| piece.bytes as u64).sum(),
            sent: writer.sent.load(Ordering::Relaxed),
            seed: writer.seed,
            contents: name,
        })
    }

    fn read_moment(
        &self,
        writer: &PieceWriter<'_>,
        base: Option<&RemoteManifest>,
        mut known: Vec<UsedPiece>,
    ) -> Result<(DumpHead, BackupContents), Refusal> {
        let (mut pauses, mut is_admitted, mut nodes) = (PAUSES_MS.into_iter(), false, Vec::from_iter(self.nodes));
        loop {
            let (mut last_fault, mut has_answered) = (None, is_admitted);
            for left in (0..nodes.len()).rev() {
                // A node that fails goes to the end of the line.
                let node = nodes[0];
                nodes.rotate_left(1);
                let probed = probe(node, left > 0).inspect(|()| has_answered = true);
                let read = probed.and_then(|()| DumpSource::open(node)).and_then(|(mut source, head, catalog)| {
                    let adopts = self.adopts && !is_admitted;
                    self.admit(&head.source, base, adopts).map_err(ServerFault::Lasting)?;
                    if !self.adopts {
                        refuse_emptied(&head, base).map_err(ServerFault::Lasting)?;
                    }
                    is_admitted = true;
                    if base.is_some_and(|base| base.source != head.source) {
                        known.retain(|piece| piece.name.run == writer.run);
                    }
                    let pieces = writer.pack(&mut source, head.keys, &mut known)?;
                    Ok((head, BackupContents { catalog, pieces }))
                });
                match read {
                    Err(ServerFault::Passing(why)) if left > 0 => eprintln!("warning: the next node is asked: {why}"),
                    Err(ServerFault::Passing(why)) => last_fault = Some(why),
                    end => return Ok(end?),
                }
            }
            // If no node has ever let it in, the command line is probably wrong.
            let why = last_fault.expect("there is a node");
            let Some(pause) = pauses.next().filter(|_| has_answered) else { return Err(why) };
            eprintln!("warning: the backup begins again, and keeps what it has sent: {why}");
            std::thread::sleep(Duration::from_millis(pause));
        }
    }

    /// Makes the place that of this source, unless it is another's.
    fn admit(&self, source: &str, base: Option<&RemoteManifest>, adopts: bool) -> Result<(), Refusal> {
        let (place, note) = (&**self.place, |source: &str| write_note(&PlaceOwner { source: source.to_owned() }));
        let mut owner = read_note::<PlaceOwner>(place, OWNER)?;
        if matches!(owner, Err(ObjectFault::Missing)) {
            place.write_new(OWNER, &note(base.map_or(source, |base| &base.source)))?;
            owner = read_note(place, OWNER)?;
        }
        match owner {
            Ok(owner) if owner.source == source => Ok(()),
            Err(fault @ ObjectFault::Newer(_)) => Err(Refusal::new(format!("{} {fault}", place.shown(OWNER)))),
            _ if adopts => place.write(OWNER, &note(source)).map(drop),
            Err(fault) => Err(faulty(place, OWNER, fault).with_hint("run the backup once with --adopt")),
            Ok(PlaceOwner { source: owner }) => {
                Err(Refusal::new(format!("{} has the backups of {owner}, and this is {source}", place.shown("")))
                    .with_hint("choose another place. If this one has replaced that, run the backup once with --adopt"))
            }
        }
    }

    /// Lists the backup, and returns its name.
    fn publish(&self, manifest: &RemoteManifest, lease: &BackupLease) -> Result<String, Refusal> {
        let (place, note) = (&**self.place, write_note(manifest));
        let mut names = (1..).map(|nth| backup_name(manifest.made, nth));
        loop {
            let name = names.next().expect("they have no end");
            let object = manifest_object(&name);
            match place.write_new(&object, &note).and_then(|is_new| lease.require().map(|()| is_new)) {
                Ok(true) => return Ok(name),
                Ok(false) => {}
                Err(why) => {
                    // It may have arrived. If it cannot be taken back, it is a whole backup.
                    if place.read(&object, note.len()).is_ok_and(|there| there.is_some_and(|it| it.bytes == note)) {
                        _ = place.remove(&object);
                    }
                    return Err(why);
                }
            }
        }
    }

    /// Frees the space of a run that has failed. What stays goes after the next backup.
    fn remove_pieces(&self, writer: &PieceWriter<'_>) {
        if writer.sent.load(Ordering::Relaxed) > 0 {
            let mut own =
                self.place.list(PIECES).into_iter().flatten().filter(|it| run_of(&it.name) == Some(writer.run));
            _ = own.try_for_each(|piece| self.place.remove(&piece.name));
        }
    }
}

/// A cluster in memory keeps its name over a restart, but not its keys. Such a backup must not become the latest.
fn refuse_emptied(head: &DumpHead, base: Option<&RemoteManifest>) -> Result<(), Refusal> {
    let Some(base) = base.filter(|base| base.source == head.source && base.losses != head.losses) else {
        return Ok(());
    };
    if head.keys >= base.keys.div_ceil(2) {
        return Ok(());
    }
    let (source, now, before) = (&head.source, head.keys, base.keys);
    Err(Refusal::new(format!("{source} has lost data since its last backup: it has {now} keys, and that has {before}"))
        .with_hint(
            "restore that backup with `gridkv-node import`; or run the backup once with --adopt to go on as it is",
        ))
}
