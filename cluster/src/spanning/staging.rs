//! Shares that are too long for one `Commit`, and wait in the ledgers of their own shards.
//!
//! ```text
//!   'p' name of a try, u32 number    one piece of that try's share; the numbers begin with 0, and have no gap
//! ```
//!
//! The pieces arrive behind the lock and before the commit, whose outcome then has only their length. They end with the
//! lock, so a try that is given up leaves none.
//!
//! Not here: when a share is staged (`coordinator`), and running it (`table`).

use gridkv_engine::collection::{CollectionDraft, CollectionView, Element};

use super::step::{HOLDER, TryField};

const PIECE: u8 = b'p';

pub(super) type PieceField = [u8; 21];

/// The field of a piece of the try that has this field for its locks.
pub(super) fn piece_field(holder: &TryField, number: u32) -> PieceField {
    let mut field = [PIECE; 21];
    field[1..17].copy_from_slice(&holder[1..]);
    field[17..].copy_from_slice(&number.to_le_bytes());
    field
}

pub(super) fn holder_of(piece: &PieceField) -> TryField {
    std::array::from_fn(|at| if at == 0 { HOLDER } else { piece[at] })
}

pub(super) fn as_piece(name: &[u8]) -> Option<PieceField> {
    PieceField::try_from(name).ok().filter(|field| field[0] == PIECE)
}

/// Whether a try has a lock, and all pieces before this one.
pub(super) fn is_next(ledger: CollectionView<'_>, holder: &TryField, number: u32) -> bool {
    let has_earlier = number.checked_sub(1).is_none_or(|last| ledger.get(&piece_field(holder, last)).is_some());
    ledger.get(holder).is_some() && has_earlier
}

pub(super) fn put(ledger: &mut CollectionDraft, holder: &TryField, number: u32, piece: &[u8]) {
    ledger.put(Element::pair(&piece_field(holder, number), piece));
}

pub(super) fn remove_all(ledger: &mut CollectionDraft, holder: &TryField) {
    for field in (0..).map(|number| piece_field(holder, number)) {
        if ledger.view().get(&field).is_none() {
            break;
        }
        ledger.remove(&field);
    }
}

/// The share that the pieces of a try make. `None` unless it has this length: the shard has lost records.
pub(super) fn joined<'a>(
    holder: &TryField,
    length: u64,
    piece: impl Fn(&PieceField) -> Option<&'a [u8]>,
) -> Option<Vec<u8>> {
    let share = Vec::from_iter((0..).map_while(|number| piece(&piece_field(holder, number)))).concat();
    (share.len() as u64 == length).then_some(share)
}
