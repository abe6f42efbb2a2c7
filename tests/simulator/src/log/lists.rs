//! The lists of a world with transactions: what their requests do to a store.
//!
//! A store has only the number of a list's last *cell*. The cells are kept here and never change, so a request is short
//! at any length, and each value names all appends that it has come from.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use gridkv_cluster::generation::{PieceEnd, PieceRefusal};
use gridkv_cluster::ids::LogPosition;
use gridkv_cluster::log::{RequestError, RequestRun, UsedShards};
use gridkv_cluster::map::Map;
use gridkv_cluster::planted::Planted;
use gridkv_cluster::spanning::moving::is_below_floor;
use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_engine::store::Store;
use gridkv_engine::together::TogetherRules;
use gridkv_engine::together::layout::{LearnedRule, RuleSet};

use super::marks::ShardMarks;
use crate::options::ListOptions;
use crate::random::Random;

/// No other request begins so.
const MARK: [u8; 8] = [253; 8];
/// Tokens with this bit are those of lists.
pub const LIST_TOKEN: u64 = 1 << 61;
/// The reply to a request below the floor of its shard.
pub const MOVED: &[u8] = b"M";
/// The stamp of a request under a lock.
pub const UNSTAMPED: u64 = u64::MAX;
/// So many lists of a world with moves are absent at first, and come into use one after the other.
const LATE_LISTS: usize = 24;
/// The random stream of the names.
const NAMES: u64 = 58;

/// The number of a cell; 0 is the empty list.
pub type CellNo = u32;

/// What a request does to one list. Its reply has the cell that it has found.
#[derive(Clone, Copy, Debug)]
pub enum ListAction {
    /// Nothing.
    Read,
    /// Appends the id of a transaction.
    Append(u32),
    /// Stores a cell that work has made elsewhere.
    Put(CellNo),
    /// As the check of a lock: it passes if the list has this cell, and tells nothing else.
    Expect(CellNo),
    /// As the first action of such a check: it passes, and the further ones tell their cells.
    Pass,
    /// Nothing, and the request does not name the list: it finds it as a scan does.
    Walk,
}

#[derive(Clone, Copy, Debug)]
struct ListCell {
    id: u32,
    before: CellNo,
    len: usize,
}

/// An append whose shard has answered.
#[derive(Clone, Debug)]
pub struct AnsweredAppend {
    #[expect(missing_docs)]
    pub list: usize,
    #[expect(missing_docs)]
    pub id: u32,
    /// From its call to its end, in microseconds.
    pub time: Range<u64>,
}

/// Where a piece of a sequenced request has run.
#[derive(Clone, Copy, Debug)]
pub struct PiecePlace {
    #[expect(missing_docs)]
    pub shard: ShardId,
    /// The last record that it has seen, or the one with its changes.
    pub position: LogPosition,
    /// That of the sequencer's map.
    pub epoch: u64,
}

#[derive(Debug, Default)]
pub struct ListCells {
    #[expect(missing_docs)]
    pub keyspace: Keyspace,
    /// The database of all lists.
    pub database: Database,
    /// The key of each list.
    pub keys: Vec<Vec<u8>>,
    /// So many of them are in use from the start.
    pub usual: usize,
    /// Each key begins with one of these.
    pub prefixes: Vec<String>,
    /// The inner keys that have been used, with their shards. A request has their numbers.
    pub names: Vec<(ShardId, Vec<u8>)>,
    #[expect(missing_docs)]
    pub appends: Vec<AnsweredAppend>,
    /// The lists of those.
    pub existing: BTreeSet<usize>,
    /// The rule that requests break, if any.
    pub planted: Planted,
    /// By list: the name under which it was last used, and its cell afterwards.
    last_uses: BTreeMap<usize, (Vec<u8>, CellNo)>,
    /// The lists that have had other contents under another name. Only a loss may cause that for good.
    pub split: BTreeSet<usize>,
    /// The first read that may be old and has missed a transaction of its node, which was answered before.
    pub missed: Option<String>,
    /// The transactions that a sequencer has answered.
    pub sequenced: u64,
    /// It has none if keys move.
    pub marks: ShardMarks,
    cells: Vec<ListCell>,
    /// The reply of a piece ends with its number here, counted from 1. That of a request on lent keys ends with 0.
    piece_places: Vec<PiecePlace>,
    /// The requests that have ended since the driver has last looked, by their tokens.
    pub ended: Vec<(u64, Result<Vec<u8>, RequestError>)>,
}

impl ListCells {
    /// No list ever comes to the shard of `plain` requests.
    pub fn new(keyspace: Keyspace, options: &ListOptions, plain: u16) -> ListCells {
        let (r, has_moves) = (&mut Random::new(keyspace.seed, NAMES), options.errand_ms > 0);
        let shard_of = |inner: &[u8]| keyspace.shard(keyspace.locate(inner)).0;
        let (database, prefixes) = loop {
            let database = Database::new(r.below(Database::COUNT as u64) as i64).expect("there are so many");
            let prefixes = ["a", "b"].map(|letter| format!("{letter}{}:", r.below(100)));
            let rules = RuleSet {
                named: prefixes.join(" ").parse().expect("these are rules"),
                learned: vec![LearnedRule { database, stem: b"c:".into() }],
                apart: Vec::new(),
            };
            let mut groups = [&prefixes[0][..], &prefixes[1], "c:"].into_iter();
            if !has_moves {
                break (Database::FIRST, vec!["list".to_owned()]);
            } else if groups.all(|prefix| shard_of(&rules.inner(database, prefix.as_bytes())) != plain) {
                break (database, prefixes.to_vec());
            }
        };
        let named = |number: usize| format!("{}{number}", prefixes[number % prefixes.len()]).into_bytes();
        let home = |key: &[u8]| shard_of(&TogetherRules::NONE.inner(database, key));
        let of_shard = |&shard: &u16| (0..).map(named).filter(move |key| home(key) == shard).take(options.lists);
        let mut keys: Vec<_> = options.shards.iter().flat_map(of_shard).collect();
        let (usual, late) = (keys.len(), (r.within(1, 1000) as usize * 1000..).map(named));
        keys.extend(late.filter(|key| home(key) != plain).take(if has_moves { LATE_LISTS } else { 0 }));
        let marks = ShardMarks::new(keyspace, if has_moves { &[] } else { &options.shards });
        ListCells { keyspace, database, keys, usual, prefixes, marks, ..ListCells::default() }
    }

    /// The list with this key.
    pub fn list_named(&self, key: &[u8]) -> Option<usize> {
        self.keys.iter().position(|own| own == key)
    }

    /// The number of a list's inner key under some rules.
    pub fn name_of(&mut self, list: usize, rules: &TogetherRules) -> usize {
        let inner = rules.inner(self.database, &self.keys[list]);
        self.names.iter().position(|(_, name)| name[..] == inner[..]).unwrap_or_else(|| {
            self.names.push((self.keyspace.shard(self.keyspace.locate(&inner)), inner.into_owned()));
            self.names.len() - 1
        })
    }

    /// The bytes of a request for names of one shard. Its stamp is the version of the layout that has given them.
    pub fn request(stamp: u64, actions: impl IntoIterator<Item = (usize, ListAction)>) -> Vec<u8> {
        let bytes = |(name, action)| {
            let (kind, number) = match action {
                ListAction::Read => (0, 0),
                ListAction::Append(id) => (1, id),
                ListAction::Put(cell) => (2, cell),
                ListAction::Expect(cell) => (3, cell),
                ListAction::Pass => (4, 0),
                ListAction::Walk => (5, 0),
            };
            [name as u8, kind].into_iter().chain(number.to_le_bytes())
        };
        MARK.into_iter().chain(stamp.to_le_bytes()).chain(actions.into_iter().flat_map(bytes)).collect()
    }

    /// The stamp and the actions of a request, if it is one for lists.
    pub fn actions(request: &[u8]) -> Option<(u64, impl Iterator<Item = (usize, ListAction)>)> {
        let (stamp, actions) = request.strip_prefix(&MARK)?.split_first_chunk()?;
        let actions = actions.as_chunks::<6>().0.iter().map(|&[name, kind, number @ ..]| {
            let number = u32::from_le_bytes(number);
            use ListAction::*;
            (usize::from(name), [Read, Append(number), Put(number), Expect(number), Pass, Walk][usize::from(kind)])
        });
        Some((u64::from_le_bytes(*stamp), actions))
    }

    /// The cells in a reply.
    pub fn found(reply: &[u8]) -> impl Iterator<Item = CellNo> {
        reply.as_chunks().0.iter().map(|cell| CellNo::from_le_bytes(*cell))
    }

    /// The cell that a store has under an inner key.
    pub fn cell_in(&self, store: &mut Store, name: &[u8]) -> CellNo {
        store.peek(store.locate(name), name, 0).and_then(|entry| ListCells::found(entry.value).next()).unwrap_or(0)
    }

    /// Runs the actions of a request.
    pub fn run(
        &mut self,
        RequestRun { store, shard, wall, .. }: RequestRun<'_>,
        (stamp, actions): (u64, impl Iterator<Item = (usize, ListAction)>),
        reply: &mut Vec<u8>,
    ) {
        if is_below_floor(stamp, store.layout_floor(shard), self.planted) {
            return reply.extend(MOVED);
        }
        self.act(store, wall, actions, reply);
    }

    /// The same on any store that has their keys.
    pub fn act(
        &mut self,
        store: &mut Store,
        wall: Millis,
        actions: impl Iterator<Item = (usize, ListAction)>,
        reply: &mut Vec<u8>,
    ) {
        let start = reply.len();
        for (name, action) in actions {
            let found = self.cell_in(store, &self.names[name].1);
            let name = self.names[name].1.clone();
            self.note_use(&name, found, found);
            reply.extend(if matches!(action, ListAction::Pass) { [0; 4] } else { found.to_le_bytes() });
            let cell = match action {
                ListAction::Read | ListAction::Pass | ListAction::Walk => continue,
                ListAction::Expect(cell) => {
                    reply.splice(start.., [u8::from(cell != found)]);
                    if cell == found { continue } else { return }
                }
                ListAction::Append(id) => self.append(found, id),
                ListAction::Put(cell) => cell,
            };
            self.note_use(&name, found, cell);
            store.set(store.locate(&name), &name, &cell.to_le_bytes(), 0, wall).expect("such a world has no limits");
        }
    }

    /// The same for a piece of a request over several shards, which is a single command.
    pub fn run_piece(
        &mut self,
        run: RequestRun<'_>,
        map: &Map,
        used: &mut UsedShards,
        reply: &mut Vec<u8>,
    ) -> PieceEnd {
        let (stamp, actions) = ListCells::actions(run.request).expect("only lists are sequenced");
        let actions = Vec::from_iter(actions);
        let mut names = actions.iter().map(|(name, _)| &self.names[*name].1);
        if is_below_floor(stamp, run.store.layout_floor(run.shard), self.planted)
            || names.any(|name| run.store.is_barred(run.store.locate(name), name))
        {
            return PieceEnd::refusing(PieceRefusal::Contended);
        }
        used.add(run.shard);
        let writes = actions.iter().any(|(_, action)| matches!(action, ListAction::Append(_)));
        let (term, index) = (map.placement(run.shard).term(), run.history.index() + u64::from(writes));
        self.piece_places.push(PiecePlace {
            shard: run.shard,
            position: LogPosition { term, index },
            epoch: map.epoch,
        });
        self.run(run, (stamp, actions.into_iter()), reply);
        reply.extend((self.piece_places.len() as u32).to_le_bytes());
        PieceEnd::DONE
    }

    /// Where the piece with this reply has run.
    pub fn place_of_piece(&self, reply: &[u8]) -> Option<PiecePlace> {
        Some(self.piece_places[u32::from_le_bytes(*reply.last_chunk()?).checked_sub(1)? as usize])
    }

    /// Somebody has found a cell under this inner key, and leaves one.
    pub fn note_use(&mut self, name: &[u8], found: CellNo, left: CellNo) {
        let list = self.list_named(Database::of(name).1).expect("it is the name of a list");
        let last = self.last_uses.insert(list, (name.to_vec(), left));
        self.split.extend(last.filter(|(other, cell)| other != name && *cell != found).map(|_| list));
    }

    /// Makes the cell behind another.
    pub fn append(&mut self, before: CellNo, id: u32) -> CellNo {
        self.cells.push(ListCell { id, before, len: self.end_of(before).0 + 1 });
        self.cells.len() as CellNo
    }

    fn cell(&self, number: CellNo) -> Option<ListCell> {
        number.checked_sub(1).map(|at| self.cells[at as usize])
    }

    /// The length of the list that ends with a cell, and its last id.
    pub fn end_of(&self, cell: CellNo) -> (usize, Option<u64>) {
        self.cell(cell).map_or((0, None), |cell| (cell.len, Some(cell.id.into())))
    }

    /// All its ids.
    pub fn list_of(&self, cell: CellNo) -> Vec<u64> {
        let backwards = std::iter::successors(self.cell(cell), |cell| self.cell(cell.before));
        let mut ids: Vec<u64> = backwards.map(|cell| cell.id.into()).collect();
        ids.reverse();
        ids
    }
}
