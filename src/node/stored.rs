//! The keys in the files of a cluster's nodes, with whole transactions; for `gridkv-node import`.
//!
//! A first pass over all files finds the newest copy of each shard, and where it ends: by
//! [the ledger](gridkv_cluster::spanning::cut), and by [the batches](gridkv_cluster::generation::stored) of a
//! sequencer. A second reads the chosen shards of one node at a time, and runs the shares that are still open.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::Path;

use gridkv_cluster::generation::stored::{PartTrail, StoredPlace, ends_of_whole_batches};
use gridkv_cluster::ids::LogPosition;
use gridkv_cluster::log::LogRecovery;
use gridkv_cluster::spanning::cut::{LedgerTrail, OpenShare, WINDOW_MS, settle};
use gridkv_engine::Millis;
use gridkv_engine::command::CommandContext;
use gridkv_engine::database::{Database, DatabaseSet};
use gridkv_engine::disk::{DiskError, StoredItem, StoredNode, read_shards_file};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::store::{RemoteEntry, Store, StoreError};
use gridkv_net::request::packed::Transaction;
use gridkv_net::resp::Writer;

use crate::clock::random_seed;
use crate::cluster::directory::map_in;
use crate::data::share::ShareRequest;
use crate::messages::authors::KeyAuthor;

/// So many moments are tried, each a little earlier, if the ledger and the batches need different ends.
const MOST_MOMENTS: u32 = 20;
const BETWEEN_MOMENTS_MS: Millis = 20;

/// What the files of one node have of a shard.
#[derive(Clone, Debug, Default)]
struct StoredCopy {
    trail: LedgerTrail,
    parts: PartTrail,
    /// The last turn up to the moment that has changed its ledger.
    last_edit: Option<u64>,
    /// At the moment; `None` if the copy was not whole, or under no log.
    position: Option<LogPosition>,
    changes: u64,
}

/// The newest copy of each shard among the files of a cluster's nodes.
#[derive(Debug)]
pub struct StoredCluster {
    nodes: Vec<StoredNode>,
    /// For each shard the node with its best copy, and its last turn there.
    chosen: Vec<(usize, Option<u64>)>,
    /// For each shard, where it ends sooner because a batch lacks a part.
    ends: Vec<Option<StoredPlace>>,
    shares: Vec<OpenShare>,
    /// How many shards have no whole copy in these files; `None` if they are not those of a replicated log.
    pub incomplete: Option<usize>,
}

/// The rest of a line in the file `shards` of a directory.
fn field_of(dir: &Path, start: &str) -> Result<Option<String>, DiskError> {
    Ok(read_shards_file(dir)?
        .and_then(|text| text.lines().find_map(|line| line.strip_prefix(start).map(str::to_owned))))
}

/// The copies as of a moment. The ledger of one that has an end is that of its end.
fn copies_in(
    node: &StoredNode,
    moment: Millis,
    end_of: impl Fn(ShardId) -> Option<StoredPlace>,
) -> Result<Vec<StoredCopy>, DiskError> {
    let shards = node.keyspace().shards.get();
    let (mut copies, mut logs) = (vec![StoredCopy::default(); shards.into()], LogRecovery::new(0..shards, 0, false, 0));
    let mut touched = BTreeSet::new();
    node.replay(|item| {
        match item {
            StoredItem::Change(shard, change) => {
                let copy = &mut copies[shard.index()];
                if end_of(shard).is_none_or(|end| copy.parts.notes() <= end.notes) {
                    copy.trail.on_change(&change);
                }
                touched.insert(shard);
            }
            StoredItem::Note(note) => {
                logs.on_note(note)?;
                copies[note.shard.index()].parts.on_note(logs.parts_in(note));
                touched.insert(note.shard);
            }
            StoredItem::EndOfTurn(turn, time) => {
                for shard in std::mem::take(&mut touched) {
                    let copy = &mut copies[shard.index()];
                    let has_edits = copy.trail.has_pending_edits();
                    let is_before_moment = copy.trail.on_turn(turn, time, moment);
                    copy.parts.on_turn(turn, time, is_before_moment);
                    if is_before_moment {
                        (copy.position, copy.changes) = (logs.position(shard), copy.changes + 1);
                        copy.last_edit = has_edits.then_some(turn).or(copy.last_edit);
                    }
                }
            }
        }
        Ok(())
    })?;
    Ok(copies)
}

/// The newest copy of each shard with the index of its node, and where each ends so that all batches are whole.
type BestCopies = (Vec<(usize, StoredCopy)>, Vec<Option<StoredPlace>>);

fn best_copies(nodes: &[StoredNode], moment: Millis) -> Result<BestCopies, DiskError> {
    let mut best = Vec::<(usize, StoredCopy)>::new();
    for (at, node) in nodes.iter().enumerate() {
        let copies = copies_in(node, moment, |_| None)?;
        best.resize_with(copies.len(), Default::default);
        for (known, copy) in best.iter_mut().zip(copies) {
            if (copy.position, copy.changes) > (known.1.position, known.1.changes) {
                *known = (at, copy);
            }
        }
    }
    let ends = ends_of_whole_batches(&Vec::from_iter(best.iter().map(|(_, copy)| &copy.parts)));
    let has_later_edit =
        |copy: &StoredCopy, end: &Option<StoredPlace>| end.is_some_and(|it| copy.last_edit >= Some(it.turn));
    for (at, node) in nodes.iter().enumerate() {
        if best.iter().zip(&ends).any(|((owner, copy), end)| *owner == at && has_later_edit(copy, end)) {
            let copies = copies_in(node, moment, |shard| ends[shard.index()])?;
            best.iter_mut().zip(copies).filter(|(known, _)| known.0 == at).for_each(|(known, copy)| known.1 = copy);
        }
    }
    Ok((best, ends))
}

impl StoredCluster {
    /// Looks through some data directories, or through the parts of a backup as of a moment. There is at least one.
    ///
    /// # Errors
    /// [`DiskError`]: one is in use or damaged, its history does not reach the moment, or they do not belong together.
    pub fn open(dirs: &[&Path], until: Option<Millis>) -> Result<StoredCluster, DiskError> {
        let mut nodes = Vec::<StoredNode>::new();
        for dir in dirs {
            let links = || std::env::temp_dir().join(format!("gridkv-import-{:016x}", random_seed()));
            // A snapshot no longer shows which transactions have ended shortly before it.
            let since = |moment: Millis| {
                let earlier = StoredNode::since(dir, moment.saturating_sub(WINDOW_MS), links());
                earlier.or_else(|_| StoredNode::since(dir, moment, links()))
            };
            let node = until.map_or_else(|| StoredNode::open(dir), since)?;
            let has_other_shards = nodes.first().is_some_and(|first| first.keyspace().shards != node.keyspace().shards);
            if has_other_shards || field_of(dir, "cluster = ")? != field_of(dirs[0], "cluster = ")? {
                let why = format!("it is not of the same cluster as {}", dirs[0].display());
                return Err(DiskError::Layout { path: dir.to_path_buf(), why });
            }
            nodes.push(node);
        }
        let (mut moment, mut tries) = (until.unwrap_or(Millis::MAX), if until.is_some() { MOST_MOMENTS } else { 1 });
        loop {
            let (best, ends) = best_copies(&nodes, moment)?;
            let lacking = best.iter().filter(|(_, copy)| copy.position.is_none()).count();
            let incomplete = (lacking < best.len()).then_some(lacking);
            let mut trails = Vec::from_iter(best.iter().map(|(_, copy)| copy.trail.clone()));
            let shares = settle(&mut trails);
            // The ledger may need a turn behind the moment, which must not bring a part of a batch along.
            let meets_part =
                |((trail, (_, copy)), end): ((&LedgerTrail, &(usize, StoredCopy)), &Option<StoredPlace>)| {
                    let is_beyond = copy.parts.first_beyond.is_some_and(|turn| trail.last_turn >= Some(turn));
                    is_beyond || end.is_some() && trail.last_turn > copy.trail.last_turn
                };
            tries -= 1;
            if !trails.iter().zip(&best).zip(&ends).any(meets_part) {
                let chosen = best.iter().zip(trails).map(|((node, _), trail)| (*node, trail.last_turn)).collect();
                return Ok(StoredCluster { nodes, chosen, ends, shares, incomplete });
            } else if tries == 0 {
                let why = "no moment shortly before that time has whole transactions: choose another time".to_owned();
                return Err(DiskError::Layout { path: dirs[0].to_path_buf(), why });
            }
            moment = moment.saturating_sub(BETWEEN_MOMENTS_MS);
        }
    }

    /// The addresses of the nodes that have copies by the newest map, and no directory here. `None` without a map.
    pub fn absent_nodes(&self) -> Option<Vec<SocketAddr>> {
        let dirs = || self.nodes.iter().map(StoredNode::dir);
        let map = dirs().flat_map(|dir| dir.ancestors().take(2).find_map(map_in)).max_by_key(|map| map.epoch)?;
        let here = BTreeSet::from_iter(dirs().filter_map(|dir| field_of(dir, "node = ").ok().flatten()));
        let holders = map.holders().into_iter().filter_map(|no| map.member(no));
        let absent = holders.filter(|it| !here.contains(&it.about.id.to_string())).map(|it| it.about.peer);
        Some(BTreeSet::from_iter(absent).into_iter().collect())
    }

    /// Whether a shard is taken from the directory with this index.
    pub fn is_from(&self, node: usize, shard: u16) -> bool {
        self.chosen[usize::from(shard)].0 == node
    }

    /// A store with those shards. Its others mean nothing.
    ///
    /// # Errors
    /// [`DiskError`]: a file is damaged.
    pub fn read(&self, node: usize) -> Result<Store, DiskError> {
        let last_turn = |shard| self.chosen[usize::from(shard)].1.filter(|_| self.is_from(node, shard));
        let most_notes = |shard| self.ends[usize::from(shard)].map_or(u64::MAX, |end: StoredPlace| end.notes);
        let mut store = self.nodes[node].read(last_turn, most_notes)?;
        for share in self.shares.iter().filter(|share| self.is_from(node, share.shard.0)) {
            let request = match &share.request {
                Some(bytes) => KeyAuthor::split_from(bytes).1.get(1..).and_then(ShareRequest::read),
                None => Some(ShareRequest::Changes { flushed: DatabaseSet::ALL, entries: &[] }),
            };
            if let Some(Err(error)) = request.map(|request| run(&mut store, share.shard, request, share.locked_at)) {
                let why = format!("a transaction in shard {} cannot be finished: {error}", share.shard.0);
                return Err(DiskError::Layout { path: self.nodes[node].dir().to_owned(), why });
            }
        }
        Ok(store)
    }
}

/// Does what a primary would.
fn run(store: &mut Store, shard: ShardId, request: ShareRequest<'_>, now: Millis) -> Result<(), StoreError> {
    match request {
        ShareRequest::Publishing { share, .. } => {
            ShareRequest::read(share).map_or(Ok(()), |share| run(store, shard, share, now))
        }
        ShareRequest::CommandsAt { time, packed, protocol, is_limited } => {
            run(store, shard, ShareRequest::Commands { packed, protocol, is_limited }, time)
        }
        ShareRequest::Commands { packed, protocol, .. } => {
            let mut result = Ok(());
            Transaction::each_command(packed, |spec, args| {
                for at in spec.keys(args) {
                    result = result.clone().and_then(|()| store.bring(store.locate(args[at]), args[at]).map(drop));
                }
                let mut reply = Vec::new();
                let out = &mut Writer::new(protocol, &mut reply);
                spec.run.into_iter().for_each(|run| run(&mut CommandContext { store, args, now, out, aux: 0 }));
            });
            result
        }
        ShareRequest::Flush(database) | ShareRequest::BeginFlush(database) => {
            run(store, shard, ShareRequest::Changes { flushed: DatabaseSet::of(database), entries: &[] }, now)
        }
        ShareRequest::Changes { flushed, entries } => {
            let is_chosen = |key: &[u8]| flushed.has(Database::of(key).0);
            if !flushed.is_empty() {
                store.delete_in(shard, &is_chosen, KeyHash::MIN, (usize::MAX, usize::MAX), now)?;
            }
            let mut entries = RemoteEntry::read_all(entries, store.keyspace(), false).into_iter().flatten();
            entries.try_for_each(|entry| store.take_over(entry, now))
        }
        _ => Ok(()),
    }
}
