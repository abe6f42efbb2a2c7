//! The rules of the setting `together` that the keys of a directory follow. They are two lines of its `layout`:
//!
//! ```text
//!   together = db:2 bull:
//!   rules_checksum = 912384712     an edit of the rules would hide keys, so it counts as damage
//! ```
//!
//! Backups, restores and salvages copy the layout. Reading entries needs no rules: each inner key names its group.

use super::checksum::write_checked;
use super::format::FormatFeature;
use super::{DataDirectory, DiskError, number_in};
use crate::together::TogetherRules;

const RULES: &str = "together = ";
const CHECKSUM: &str = "rules_checksum";

/// The rules in the text of a layout.
///
/// # Errors
/// That they are damaged.
pub(super) fn rules_in(layout: &str) -> Result<TogetherRules, String> {
    let text = layout.lines().find_map(|line| line.strip_prefix(RULES)).unwrap_or_default();
    let is_whole = |rules: &TogetherRules| {
        rules.digest() == number_in(layout, CHECKSUM).unwrap_or(0)
            && rules.has_rules() == FormatFeature::Rules.is_in(layout)
    };
    text.parse().ok().filter(is_whole).ok_or_else(|| "it is damaged: `together` is not what was written".to_owned())
}

/// The text of a layout with other rules. Its last line stays the last.
fn with_rules(layout: &str, rules: &TogetherRules) -> String {
    let mut text = format!("format = {}\n", FormatFeature::Rules.format_of(layout, rules.has_rules()));
    if rules.has_rules() {
        text += &format!("{RULES}{}\n{CHECKSUM} = {}\n", rules.placement(), rules.digest());
    }
    let stays = |line: &&str| !["format", RULES, CHECKSUM].iter().any(|name| line.starts_with(name));
    text.extend(layout.split_inclusive('\n').filter(stays));
    text
}

impl DataDirectory {
    /// Gives these rules to a directory that never had a key, unless the first release made it. Returns the rules that
    /// the directory has afterwards. Call it before a core starts.
    ///
    /// # Errors
    /// [`DiskError`] if the layout cannot be read or written.
    #[doc(hidden)]
    pub fn offer_rules(&self, rules: &TogetherRules) -> Result<TogetherRules, DiskError> {
        let path = self.dir.join("layout");
        let layout = self.layout_text()?;
        let stored = rules_in(&layout).map_err(|why| DiskError::Layout { path: path.clone(), why })?;
        if stored.placement() == rules.placement() || !self.keyspace.by_slots || self.has_changes()? {
            return Ok(stored);
        }
        write_checked(&path, &with_rules(&layout, rules))?;
        Ok(rules.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_raise_the_format_and_no_edit_of_them_is_read() {
        let (plain, rules) = ("format = 2\nby_slots = 1\nseed = 5\nshards = 64\n", "db:2 bull:".parse().unwrap());
        let ruled = with_rules(plain, &rules);
        assert!(ruled.starts_with("format = 6\ntogether = db:2 bull:\n") && ruled.ends_with("shards = 64\n"));
        assert_eq!((rules_in(&ruled), rules_in(plain)), (Ok(rules), Ok(TogetherRules::NONE)));
        assert_eq!(with_rules(&ruled, &TogetherRules::NONE), plain);
        for (from, to) in [("db:2", "db:3"), ("together", "#"), ("format = 6", "format = 2")] {
            assert!(rules_in(&ruled.replace(from, to)).is_err(), "{to}");
        }
    }
}
