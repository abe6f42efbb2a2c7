//! The format of a directory, which its `layout` names. It is raised before the first record that needs it is written,
//! and never lowered. So older programs read a directory as long as they can, and refuse it from then on.
//!
//! | format | notes of a replicated log | collections |
//! |---|---|---|
//! | 1 | | |
//! | 2 | yes | |
//! | 3 | | yes |
//! | 4 | yes | yes |
//!
//! Rules of the setting `together` add 4; a directory that never had a key may lose them again.
//!
//! Joint changes add 8, and rules that were [changed or learned](crate::together::layout) 16. Learned rules with
//! groups of their own add 32 more, the mark of a long flush 64, joint changes that name their members 128, notes with
//! the parts of a cluster's batches 256, keys of databases above 15 add 512, and collections beyond the five classic
//! kinds, with their splices, 1024.
//!
//! The headers of the files say 1 in all of them.

use std::path::Path;
use std::sync::PoisonError;

use super::checksum::{read_checked, write_checked};
use super::{DataDirectory, DiskError, number_in};
pub(super) use crate::journal::FormatFeature;

pub(super) const LAST_FORMAT: u64 = 2048;

impl FormatFeature {
    /// Whether the text of a layout allows them.
    pub(super) fn is_in(self, layout: &str) -> bool {
        number_in(layout, "format").is_some_and(|format| format.saturating_sub(1) & self as u64 != 0)
    }

    /// The format of a layout, once it has them or has them no more.
    pub(super) fn format_of(self, layout: &str, has_them: bool) -> u64 {
        let others = number_in(layout, "format").unwrap_or(1).saturating_sub(1) & !(self as u64);
        1 + others + if has_them { self as u64 } else { 0 }
    }
}

fn layout_of(dir: &Path) -> String {
    read_checked(&dir.join("layout")).unwrap_or_default()
}

impl DataDirectory {
    /// Raises the format, if that is needed, and syncs it.
    pub(super) fn allow(&self, feature: FormatFeature) -> Result<(), DiskError> {
        let (_one, path) = (self.shortening.lock().unwrap_or_else(PoisonError::into_inner), self.dir.join("layout"));
        let text = self.layout_text()?;
        if feature.is_in(&text) {
            return Ok(());
        }
        let _loan = self.lend_for_append();
        let format = feature.format_of(&text, true);
        let others = text.lines().filter(|line| !line.starts_with("format")).flat_map(|line| [line, "\n"]);
        write_checked(&path, &format!("format = {format}\n{}", others.collect::<String>()))
    }

    pub(super) fn allows(&self, feature: FormatFeature) -> bool {
        feature.is_in(&layout_of(&self.dir))
    }

    /// Whether a node of a cluster with the replicated log has used the directory.
    #[doc(hidden)]
    pub fn has_notes(&self) -> bool {
        FormatFeature::Notes.is_in(&layout_of(&self.dir))
    }

    /// Whether a collection was ever written to the directory.
    #[doc(hidden)]
    pub fn has_had_collections(&self) -> bool {
        FormatFeature::Collections.is_in(&layout_of(&self.dir))
    }

    /// Whether the rules of `together` have ever changed in the directory.
    #[doc(hidden)]
    pub fn has_changed_rules(&self) -> bool {
        FormatFeature::ChangedRules.is_in(&layout_of(&self.dir))
    }

    /// Whether a newer program has made the layout in `dir`. That is no damage.
    #[doc(hidden)]
    pub fn is_of_later_format(dir: &Path) -> bool {
        number_in(&layout_of(dir), "format") > Some(LAST_FORMAT)
    }
}
