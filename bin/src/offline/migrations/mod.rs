//! The orders that only the directories of earlier releases need.

pub(super) mod convert_keys;
