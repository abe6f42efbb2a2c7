//! The layouts of the releases up to 0.1.2. Pure.
//!
//! Their formats are 1 to 2048: one more than a set of eleven bits, each raised before the first record of its kind.
//! Five of the bits are today's facts. The others only kept older programs out:
//!
//! | bit | from the first |
//! |---|---|
//! | 32 | learned rule with a group of its own |
//! | 64 | mark of a long flush |
//! | 128 | joint change that names its members |
//! | 256 | note with a part of a cluster's batch |
//! | 512 | key of a database above 15 |
//! | 1024 | JSON document or Bloom filter |
//!
//! b5790df wrote no line `by_slots`, and chose shards by the hash. Releases before a99fcc0a wrote no checksum.

use std::borrow::Cow;

use crate::facts::{DataFact, DataFacts};
use crate::lines::number_in;

/// The lines with which `disk/migrations/old_keys/` notes its progress begin with it.
pub(crate) const MARK_PREFIX: &str = "old_keys_";
const LAST_OF_BITS: u64 = 2048;
const BITS: [(u64, DataFact); 5] = [
    (1, DataFact::Notes),
    (2, DataFact::Collections),
    (4, DataFact::Rules),
    (8, DataFact::JointChanges),
    (16, DataFact::ChangedRules),
];

/// The text of a stored layout as this program would have written it, without a checksum. Any other text stays.
pub(crate) fn present_layout(stored: &str) -> Cow<'_, str> {
    let Some(format @ 1..=LAST_OF_BITS) = number_in(stored, "format") else { return stored.into() };
    let facts = DataFacts::from_iter(BITS.into_iter().filter(|(bit, _)| (format - 1) & bit != 0).map(|(_, fact)| fact));
    let mut text = format!("format = {}\n{}", LAST_OF_BITS + 1, facts.line());
    if number_in(stored, "by_slots").is_none() {
        text += "by_slots = 0\n";
    }
    text.extend(stored.split_inclusive('\n').filter(|line| !line.starts_with("format")));
    text.into()
}

/// Whether a migration has noted its progress in this line of a layout. The releases add such lines and keep the
/// checksum, so that leaves them out.
pub(crate) fn is_mark(line: &str) -> bool {
    line.starts_with(MARK_PREFIX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bits_of_a_format_become_facts() {
        let rest = "by_slots = 1\nseed = 5\nshards = 32\n";
        for (format, facts) in [
            (1, ""),
            (2, " notes"),
            (3, " collections"),
            (5, " rules"),
            (137, " joint-changes"),
            (18, " notes changed-rules"),
            (513, ""),
            (2048, " notes collections rules changed-rules joint-changes"),
        ] {
            let stored = format!("format_checksum = 1 0123\nformat = {format}\n{rest}");
            assert_eq!(present_layout(&stored), format!("format = 2049\nhas ={facts}\n{rest}"));
        }
    }

    #[test]
    fn the_first_release_had_no_slots() {
        assert_eq!(
            present_layout("old_keys_until = 7\nformat = 1\nseed = 5\nshards = 32\n"),
            "format = 2049\nhas =\nby_slots = 0\nold_keys_until = 7\nseed = 5\nshards = 32\n"
        );
    }
}
