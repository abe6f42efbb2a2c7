//! The *catalog* of a cluster as values and bytes: its users, its settings and its libraries of functions. Pure.
//!
//! A whole catalog is the change that makes it of an empty one. A file has the xxh3 of the rest in 16 hexadecimal
//! digits, then JSON. Not here: the order of changes ([`CatalogLog`]), and what a node does with them
//! (`commands/catalog/`).

use std::collections::BTreeMap;

use gridkv_cluster::map::{CatalogLog, CatalogRecord};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use crate::users::shared::SharedUsers;

/// The number of the file's format.
const FORMAT: u32 = 1;

/// What a record of the catalog's log says. `None` removes a user or a setting.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CatalogChange {
    pub(crate) users: SharedUsers,
    /// By Redis's names, and as `CONFIG GET` shows them.
    #[serde(with = "crate::config::migrations::retired_settings")]
    pub(crate) settings: BTreeMap<String, Option<String>>,
    /// The bytes of [`LibraryRecords`](crate::data::atomic::libraries::LibraryRecords), in their order.
    pub(crate) functions: Vec<String>,
}

impl CatalogChange {
    pub(crate) fn record(&self, id: u64) -> CatalogRecord {
        CatalogRecord { id, bytes: serde_json::to_vec(self).expect("it has only text and numbers") }
    }

    /// What these records do together.
    pub(crate) fn of(records: &[CatalogRecord]) -> CatalogChange {
        let changes = records.iter().filter_map(|record| serde_json::from_slice(&record.bytes).ok());
        changes.fold(CatalogChange::default(), CatalogChange::then)
    }

    /// This change, and then the next.
    pub(crate) fn then(mut self, next: CatalogChange) -> CatalogChange {
        self.users.extend(next.users);
        self.settings.extend(next.settings);
        self.functions.extend(next.functions);
        self
    }

    /// The catalog that it makes of an empty one.
    pub(crate) fn whole(mut self) -> CatalogChange {
        self.users.retain(|_, user| user.is_some());
        self.settings.retain(|_, value| value.is_some());
        self
    }
}

/// A whole catalog, as of one change.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct CatalogCopy {
    pub(crate) head: u64,
    pub(crate) all: CatalogChange,
}

impl CatalogCopy {
    /// The catalog at the head of a log; `None` if the log does not go back to this copy.
    pub(crate) fn at_head_of(self, log: &CatalogLog) -> Option<CatalogChange> {
        Some(self.all.then(CatalogChange::of(log.after(self.head)?)).whole())
    }

    pub(crate) fn to_file(&self) -> Vec<u8> {
        let json = serde_json::to_string(&(FORMAT, self)).expect("it has only text and numbers");
        format!("{:016x}{json}", xxh3_64(json.as_bytes())).into_bytes()
    }

    pub(crate) fn from_file(bytes: &[u8]) -> Option<CatalogCopy> {
        let (_, json) =
            bytes.split_at_checked(16).filter(|(sum, json)| *sum == format!("{:016x}", xxh3_64(json)).as_bytes())?;
        let (FORMAT, copy) = serde_json::from_slice(json).ok()? else { return None };
        Some(copy)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::assert_recorded;
    use crate::users::NodeUsers;

    fn setting(name: &str, value: Option<&str>) -> CatalogChange {
        CatalogChange { settings: [(name.to_owned(), value.map(str::to_owned))].into(), ..CatalogChange::default() }
    }

    #[test]
    fn a_copy_catches_up_only_with_a_log_that_goes_back_to_it() {
        let records = vec![setting("timeout", None).record(6), setting("slowlog-max-len", Some("7")).record(4)];
        let log = CatalogLog { base: 5, records };
        let caught_up = |head| CatalogCopy { head, all: setting("timeout", Some("1")) }.at_head_of(&log);
        assert!(caught_up(5) == Some(setting("slowlog-max-len", Some("7"))));
        assert!(caught_up(0).is_none() && caught_up(3).is_none());
    }

    #[test]
    fn a_file_has_its_recorded_bytes_and_damage_is_noticed() {
        let users = NodeUsers::new(Some(b"sesame")).shared_since(None, &SharedUsers::new(), 3).unwrap();
        let all = CatalogChange { users, functions: vec!["f".into()], ..setting("timeout", Some("1")) };
        let (record, mut file) = (all.record(9).bytes, CatalogCopy { head: 9, all: all.clone() }.to_file());
        assert_recorded("catalog-8.txt", &[record, file.clone()], |bytes, to| to.extend(bytes));
        assert!(CatalogCopy::from_file(&file).is_some_and(|copy| copy.head == 9 && copy.all == all));
        file[30] ^= 1;
        assert!(CatalogCopy::from_file(&file).is_none());
    }
}
