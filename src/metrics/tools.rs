//! What `gridkv-node backup` and `export --follow` have reported. Pure.
//!
//! Each node keeps a copy, and copies merge in any order. A tool that has stopped reports nothing, so the age of a
//! backup and the lag of an export grow by themselves.
//!
//! Not here: the command, and how copies travel (`commands/tool_reports.rs`).

use std::collections::BTreeMap;

use gridkv_engine::Millis;
use serde::{Deserialize, Serialize};

/// Most exports that are known; the one that has been silent for longest gives way.
const MOST_EXPORTS: usize = 8;
/// An export that has been silent for so long is forgotten.
const FORGOTTEN_MS: Millis = 24 * 3600 * 1000;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ToolReports {
    /// The moment of the last backup; 0 if there is none.
    pub(crate) backup_made: Millis,
    /// When a schedule last said how old that backup may get, and that age; 0 is no limit.
    pub(crate) backup_limit: (Millis, Millis),
    /// By the target: when its export reported, and its lag then. `None` says that it has finished.
    pub(crate) exports: BTreeMap<String, (Millis, Option<Millis>)>,
}

impl ToolReports {
    /// Keeps what is newer in either.
    pub(crate) fn merge(&mut self, other: ToolReports) {
        self.backup_made = self.backup_made.max(other.backup_made);
        self.backup_limit = self.backup_limit.max(other.backup_limit);
        for (target, report) in other.exports {
            let known = self.exports.entry(target).or_insert(report);
            if report.0 >= known.0 {
                *known = report;
            }
        }
        while self.exports.len() > MOST_EXPORTS {
            let oldest = self.exports.iter().min_by_key(|(_, (at, _))| *at).map(|(target, _)| target.clone());
            self.exports.remove(&oldest.expect("there are some"));
        }
    }

    /// Whether a backup was reported, or is expected.
    pub(crate) fn knows_backups(&self) -> bool {
        self.backup_made > 0 || self.backup_limit.1 > 0
    }

    /// Whether a schedule should have made a newer backup by now.
    pub(crate) fn is_backup_overdue(&self, now: Millis) -> bool {
        self.backup_limit.1 > 0 && now.saturating_sub(self.backup_made) > self.backup_limit.1
    }

    /// The target of each export that has not finished, and how far it may be behind by now.
    pub(crate) fn lags(&self, now: Millis) -> impl Iterator<Item = (&str, Millis)> {
        self.exports.iter().filter_map(move |(target, (at, lag))| {
            let silence = Some(now.saturating_sub(*at)).filter(|silence| *silence < FORGOTTEN_MS)?;
            Some((&**target, (*lag)?.saturating_add(silence)))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn export(target: &str, at: Millis, lag: Option<Millis>) -> ToolReports {
        ToolReports { exports: [(target.to_owned(), (at, lag))].into(), ..ToolReports::default() }
    }

    #[test]
    fn the_lag_of_a_silent_export_grows_until_it_finishes_or_is_forgotten() {
        let mut all = export("a", 1000, Some(5));
        all.merge(export("a", 900, Some(70)));
        assert_eq!(Vec::from_iter(all.lags(3000)), [("a", 2005)]);
        assert_eq!(all.lags(1000 + FORGOTTEN_MS).count(), 0);
        all.merge(export("a", 1100, None));
        assert_eq!(all.lags(3000).count(), 0);
        (0..20).for_each(|nth| all.merge(export(&nth.to_string(), 2000 + nth, Some(0))));
        assert!(all.exports.len() == MOST_EXPORTS && all.exports.contains_key("19"));
    }

    #[test]
    fn a_backup_by_hand_keeps_the_limit_of_the_schedule() {
        let mut all = ToolReports { backup_limit: (10, 100), ..ToolReports::default() };
        all.merge(ToolReports { backup_made: 500, ..ToolReports::default() });
        assert!(!all.is_backup_overdue(600) && all.is_backup_overdue(601));
        all.merge(ToolReports { backup_limit: (11, 0), ..ToolReports::default() });
        assert!(all.knows_backups() && !all.is_backup_overdue(9999));
    }
}
