//! What earlier releases stored in data directories and backups, in today's terms. Pure. The rest of the crate knows
//! one format, and calls the functions that this file names.
//!
//! | file | what the releases stored | what becomes of it |
//! |---|---|---|
//! | `layouts` | formats 1 to 2048, also without `by_slots` or a checksum | read as today's; a start replaces it |
//! | `joint_notes` | joint changes that name no members | read as changes of all logs |
//! | `backups` | lists of format 1; histories with reused numbers | read as they are; not used |
//!
//! Not here: migrations that read or write files (`disk/migrations/`). `tests/releases/stored/` has directories that
//! the releases themselves wrote.

mod backups;
mod joint_notes;
mod layouts;

pub(crate) use self::backups::{has_reused_cold_numbers, is_earlier_list};
pub(crate) use self::joint_notes::members_among;
pub(crate) use self::layouts::{MARK_PREFIX, is_mark, present_layout};
