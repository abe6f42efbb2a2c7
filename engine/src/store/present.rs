//! Entries as they are now, as `Put`s of a bounded size: what the change feed copies of a shard.
//!
//! Unlike a [page](super::pages) they show a primary's tail, and never pass their bound: the caller learns how much
//! room the next one needs. Cold values are asked for under a ticket, and stay out of memory.

use super::expiry::lives;
use super::{PageObstacle, Store};
use crate::Millis;
use crate::backend::{Backend, UnloadedValue, WalkedValue};
use crate::hash::{KeyHash, ShardId};
use crate::hlc::Version;
use crate::journal::JournalChange;
use crate::record::Entry;

/// Most bytes of a `Put` besides its key and its value.
const PUT_OVERHEAD: usize = 26;

/// What a copy of entries may take.
#[derive(Clone, Copy, Debug)]
pub struct CopyRoom {
    /// Bytes of its `Put`s.
    pub bytes: usize,
    /// Entries that it looks at.
    pub entries: usize,
    /// The ticket for cold values.
    pub ticket: u64,
}

/// Where a copy of entries has ended.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CopyEnd {
    /// The first hash that it lacks; `None` if it lacks none.
    pub next: Option<KeyHash>,
    /// The bytes that the entries of that hash need, if they did not fit.
    pub needs: usize,
}

impl Store {
    /// Appends the live entries of a shard from a hash on. Entries with one hash come together.
    ///
    /// # Errors
    /// [`PageObstacle`]; nothing is appended.
    pub fn copy_entries(
        &mut self,
        shard: ShardId,
        (from, now): (KeyHash, Millis),
        room: CopyRoom,
        to: &mut Vec<u8>,
    ) -> Result<CopyEnd, PageObstacle> {
        let (start, mut end, mut awaited, mut damaged) = (to.len(), CopyEnd::default(), 0, None);
        // The present hash, with the length of `to` and the bytes before it.
        let (mut group, mut bytes, mut entries) = ((None, start, 0), 0, 0);
        let mut look = |hash, entry: Entry<'_>, cold: Option<UnloadedValue<'_>>| {
            if group.0 != Some(hash) {
                end.next = end.next.or((entries >= room.entries).then_some(hash));
                if end.next.is_some() {
                    return false;
                }
                group = (Some(hash), to.len(), bytes);
            }
            entries += 1;
            let (key, meta) = (entry.key, entry.meta());
            if !lives(meta, now) {
                return true;
            }
            let len = cold.as_ref().map_or(entry.value.len(), |cold| cold.len);
            bytes += PUT_OVERHEAD + key.len() + len;
            match cold {
                _ if bytes > room.bytes => {
                    to.truncate(group.1);
                    end = CopyEnd { next: Some(hash), needs: bytes - group.2 };
                }
                Some(UnloadedValue { place, len, keeper }) => match keeper.load_at_once(place, key, len) {
                    Some(Ok(value)) => JournalChange::Put { key, value: &value, meta }.write(to),
                    Some(Err(_)) => damaged = Some(key.to_vec()),
                    None => awaited += usize::from(keeper.ask(place, key, len, room.ticket)),
                },
                None => JournalChange::Put { key, value: entry.value, meta }.write(to),
            }
            true
        };
        match self.tiered() {
            Some(tables) => tables.visit_without_loading(shard, from, &mut |hash, entry, value| {
                look(hash, entry, if let WalkedValue::Cold(cold, None) = value { Some(cold) } else { None })
            }),
            None => self.backend.visit_while(shard, from, &mut |hash, entry| look(hash, entry, None)),
        };
        let obstacle = match damaged {
            _ if awaited > 0 => PageObstacle::Awaited(awaited),
            Some(key) => PageObstacle::Damaged(key),
            None => return Ok(end),
        };
        to.truncate(start);
        Err(obstacle)
    }

    /// Appends the entry of a key, expired or not, if it still has this version. If it does not fit, the result names
    /// its hash.
    ///
    /// # Errors
    /// [`PageObstacle`]; nothing is appended.
    pub fn copy_entry(
        &mut self,
        (key, version): (&[u8], Version),
        room: CopyRoom,
        to: &mut Vec<u8>,
    ) -> Result<CopyEnd, PageObstacle> {
        let hash = self.locate(key);
        let shard = self.shard_of(hash);
        let known = self.backend.describe(shard, hash, key).filter(|known| known.meta.version == version);
        let Some(needs) = known.map(|known| PUT_OVERHEAD + key.len() + known.value_len) else {
            return Ok(CopyEnd::default());
        };
        if needs > room.bytes {
            return Ok(CopyEnd { next: Some(hash), needs });
        }
        if self.is_tiered() && self.is_cold(hash, key) {
            let end = self.copy_entries(shard, (hash, 0), CopyRoom { entries: 1, ..room }, to)?;
            return Ok(if end.needs > 0 { end } else { CopyEnd::default() });
        }
        if let Some(entry) = self.raw(hash, key) {
            JournalChange::Put { key, value: entry.value, meta: entry.meta() }.write(to);
        }
        Ok(CopyEnd::default())
    }
}
