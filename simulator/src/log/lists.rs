//! The lists of a world with transactions: what their requests do to a store.
//!
//! A store has only the number of a list's last *cell*. The cells are kept here and never change, so a request is short
//! at any length, and each value names all appends that it has come from.

use gridkv_cluster::log::RequestError;
use gridkv_engine::Millis;
use gridkv_engine::hash::{Keyspace, ShardId};
use gridkv_engine::store::Store;

/// No other request begins so.
const MARK: [u8; 8] = [253; 8];
/// Tokens with this bit are those of lists.
pub const LIST_TOKEN: u64 = 1 << 61;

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
}

#[derive(Clone, Copy, Debug)]
struct ListCell {
    id: u32,
    before: CellNo,
    len: usize,
}

/// See the file's head.
#[derive(Debug, Default)]
pub struct ListCells {
    /// The shard and the name of each list.
    pub keys: Vec<(ShardId, Vec<u8>)>,
    cells: Vec<ListCell>,
    /// The requests that have ended since the driver has last looked, by their tokens.
    pub ended: Vec<(u64, Result<Vec<u8>, RequestError>)>,
}

impl ListCells {
    /// With so many lists in each of these shards.
    pub fn new(keyspace: Keyspace, shards: &[u16], lists: usize) -> ListCells {
        let of_shard = |&shard: &u16| {
            let names = (0..).map(|number: u64| format!("list{number}").into_bytes());
            let own = names.filter(move |name| keyspace.shard(keyspace.locate(name)).0 == shard);
            own.take(lists).map(move |name| (ShardId(shard), name))
        };
        ListCells { keys: shards.iter().flat_map(of_shard).collect(), ..ListCells::default() }
    }

    /// The bytes of a request for lists of one shard.
    pub fn request(actions: impl IntoIterator<Item = (usize, ListAction)>) -> Vec<u8> {
        let bytes = |(list, action)| {
            let (kind, number) = match action {
                ListAction::Read => (0, 0),
                ListAction::Append(id) => (1, id),
                ListAction::Put(cell) => (2, cell),
            };
            [list as u8, kind].into_iter().chain(number.to_le_bytes())
        };
        MARK.into_iter().chain(actions.into_iter().flat_map(bytes)).collect()
    }

    /// The actions of a request, if it is one for lists.
    pub fn actions(request: &[u8]) -> Option<impl Iterator<Item = (usize, ListAction)>> {
        Some(request.strip_prefix(&MARK)?.as_chunks::<6>().0.iter().map(|&[list, kind, number @ ..]| {
            let number = u32::from_le_bytes(number);
            (
                usize::from(list),
                [ListAction::Read, ListAction::Append(number), ListAction::Put(number)][usize::from(kind)],
            )
        }))
    }

    /// The cells in a reply.
    pub fn found(reply: &[u8]) -> impl Iterator<Item = CellNo> {
        reply.as_chunks().0.iter().map(|cell| CellNo::from_le_bytes(*cell))
    }

    /// The cell that a store has for a list.
    pub fn cell_in(&self, store: &mut Store, list: usize) -> CellNo {
        let name = &self.keys[list].1;
        store.peek(store.locate(name), name, 0).and_then(|entry| ListCells::found(entry.value).next()).unwrap_or(0)
    }

    /// Runs the actions of a request.
    pub fn run(
        &mut self,
        store: &mut Store,
        actions: impl Iterator<Item = (usize, ListAction)>,
        wall: Millis,
        reply: &mut Vec<u8>,
    ) {
        for (list, action) in actions {
            let found = self.cell_in(store, list);
            reply.extend(found.to_le_bytes());
            let cell = match action {
                ListAction::Read => continue,
                ListAction::Append(id) => self.append(found, id),
                ListAction::Put(cell) => cell,
            };
            let name = &self.keys[list].1;
            store.set(store.locate(name), name, &cell.to_le_bytes(), 0, wall).expect("such a world has no limits");
        }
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
