//! Tells the keys of fenced locks, which eviction spares: a lock that is evicted would get a second holder.
//!
//! Only their shape marks them, so each replica knows them, also after a restart. The crate `gridkv` takes the locks.

use crate::Millis;
use crate::backend::place_of;
use crate::collection::{CollectionKind, CollectionView, LeafView};
use crate::record::Record;

/// The field with the last number. While the lock is held, a second field that expires is named after that number.
const FENCE: &[u8] = b"fence";
/// No lock has more bytes.
const LONGEST_VALUE: usize = 128;

/// Whether a record is a lock that somebody holds.
#[inline]
pub(super) fn is_held_lock(record: &Record, now: Millis) -> bool {
    record.is_collection() && has_holder(record, now)
}

fn has_holder(record: &Record, now: Millis) -> bool {
    let is_packed_hash = record.collection_kind() == Some(CollectionKind::Hash) && place_of(record).is_none();
    let Some(value) = record.collection_value().filter(|value| is_packed_hash && value.len() <= LONGEST_VALUE) else {
        return false;
    };
    let fields = CollectionView::packed(LeafView::new(value), 0);
    let number = fields.iter().find(|field| field.name == FENCE).filter(|_| fields.len() == 2);
    number.is_some_and(|number| fields.iter().any(|field| field.name == number.value && field.deadline() > now))
}
