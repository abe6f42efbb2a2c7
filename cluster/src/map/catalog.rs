//! The log of the *catalog*: the users, settings and libraries of functions that all nodes of a cluster share.
//!
//! The map has only the last changes, so a large catalog does not slow down a failover. The nodes keep what the earlier
//! ones add up to.
//!
//! ```text
//!   in files of the nodes        in the map
//!   all changes up to `base` ──▶ record ──▶ record ──▶ record (the head)
//! ```
//!
//! Ids are random, so two branches of the map never share one by accident. Not here: what a record says, and when the
//! log is trimmed (`docs/internals/protocols/catalog.md`).

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

use super::{Map, MapRefusal, invalid};

/// A log with more bytes takes no further record until it is trimmed.
const FULL_BYTES: usize = 2 << 20;

/// One change of the catalog.
#[derive(Clone, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CatalogRecord {
    /// Not 0.
    pub id: u64,
    /// The change. It may have hashes of passwords.
    pub bytes: Vec<u8>,
}

impl fmt::Debug for CatalogRecord {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CatalogRecord({:x}, {} bytes)", self.id, self.bytes.len())
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct CatalogLog {
    /// The id of the last record that was trimmed; 0 stands for the empty catalog.
    pub base: u64,
    /// The changes since.
    pub records: Vec<CatalogRecord>,
}

impl CatalogLog {
    /// The id of the last change.
    pub fn head(&self) -> u64 {
        self.records.last().map_or(self.base, |record| record.id)
    }

    /// The records that follow a change; `None` if the log does not know it.
    pub fn after(&self, id: u64) -> Option<&[CatalogRecord]> {
        let behind = self.records.iter().position(|record| record.id == id).map(|at| at + 1);
        behind.or((id == self.base).then_some(0)).map(|at| &self.records[at..])
    }

    /// What it adds to each map.
    pub fn bytes(&self) -> usize {
        self.records.iter().map(|record| size_of::<CatalogRecord>() + record.bytes.len()).sum()
    }
}

/// A change of [`Map::catalog`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CatalogStep {
    /// Adds a record. A cluster without a catalog gets one.
    Append(CatalogRecord),
    /// Forgets all changes, and begins with this one.
    Restart(CatalogRecord),
    /// Drops the records up to the one that the proposal names, even if others have followed it.
    Trim,
    /// Lets each node keep its own again.
    End,
    /// Changes nothing, and is refused as [`MapRefusal::CatalogUpToDate`] unless it is stale.
    Check,
}

impl Map {
    /// The map after a step that was planned at this head of the catalog; `None` if the cluster had none.
    pub(super) fn with_catalog_step(&self, head: Option<u64>, step: &CatalogStep) -> Result<Map, MapRefusal> {
        let log = self.catalog.clone().unwrap_or_default();
        let catalog = match step {
            CatalogStep::Trim => {
                let base = head.filter(|head| *head != log.base).ok_or(MapRefusal::Stale)?;
                Some(CatalogLog { base, records: log.after(base).ok_or(MapRefusal::Stale)?.to_vec() })
            }
            _ if head != self.catalog.as_ref().map(CatalogLog::head) => return Err(MapRefusal::Stale),
            CatalogStep::Append(_) if log.bytes() > FULL_BYTES => {
                return Err(invalid("too few voters could save the earlier changes; their logs say why"));
            }
            CatalogStep::Append(record) => {
                Some(CatalogLog { records: [log.records, vec![record.clone()]].concat(), ..log })
            }
            CatalogStep::Restart(record) => Some(CatalogLog { base: 0, records: vec![record.clone()] }),
            CatalogStep::End => None,
            CatalogStep::Check => return Err(MapRefusal::CatalogUpToDate),
        };
        Ok(Map { epoch: self.epoch + 1, catalog, ..self.clone() })
    }
}

#[cfg(test)]
mod tests {
    use super::super::{MapChange, testing::three};
    use super::*;

    fn step(map: &Map, head: Option<u64>, step: CatalogStep) -> Result<Map, MapRefusal> {
        let next = map.after(&MapChange::Catalog { head, step })?;
        assert_eq!(Map::decode(&next.encode()).as_ref(), Ok(&next));
        Ok(next)
    }

    fn append(id: u64, len: usize) -> CatalogStep {
        CatalogStep::Append(CatalogRecord { id, bytes: vec![7; len] })
    }

    #[test]
    fn of_two_changes_at_one_head_the_second_is_stale() {
        let first = step(&three(), None, append(5, 1)).unwrap();
        let second = step(&first, Some(5), append(9, 1)).unwrap();
        for late in [append(3, 1), CatalogStep::Check, CatalogStep::End] {
            assert_eq!(step(&second, Some(5), late.clone()), Err(MapRefusal::Stale));
            assert_eq!(step(&second, None, late), Err(MapRefusal::Stale));
        }
        assert_eq!(step(&second, Some(9), CatalogStep::Check), Err(MapRefusal::CatalogUpToDate));
        assert_eq!(step(&second, Some(9), CatalogStep::End).unwrap().catalog, None);
    }

    #[test]
    fn a_trim_keeps_later_records_and_makes_room() {
        let map = step(&step(&three(), None, append(5, 1)).unwrap(), Some(5), append(9, FULL_BYTES)).unwrap();
        assert!(matches!(step(&map, Some(9), append(3, 1)), Err(MapRefusal::Invalid(_))));
        let map = step(&map, Some(5), CatalogStep::Trim).unwrap();
        let lacking = |id| map.catalog.as_ref().unwrap().after(id).map(<[_]>::len);
        assert_eq!([0, 5, 9].map(lacking), [None, Some(1), Some(0)]);
        let map = step(&map, Some(9), CatalogStep::Trim).unwrap();
        assert_eq!(step(&map, Some(5), CatalogStep::Trim), Err(MapRefusal::Stale));
        assert_eq!(step(&map, Some(9), append(3, 1)).unwrap().catalog.unwrap().head(), 3);
    }
}
