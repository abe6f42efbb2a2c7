//! Chooses the next operation on a key.
//!
//! Most keys are written again and again. That hides lost writes, because the next write replaces them. So every
//! fourth key is left alone after its first acknowledged write, or after that and one deletion. Some of these are
//! not even read before the end, because a read repairs what it finds.

use rand::RngExt;
use rand::rngs::SmallRng;

use super::ledger::{KeyLedger, SureWrite};

/// A cold key is written or deleted in one of this many draws, until that is done.
const COLD_STEP: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyOperation {
    Read,
    Write,
    Delete,
}

/// How a key is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyHabit {
    /// Written, read and deleted all the time.
    Busy,
    /// Written once, perhaps then deleted once, and perhaps read after that.
    Cold { deleted: bool, read: bool },
}

impl KeyHabit {
    /// The habit of a key by its number. Of 16 keys in a row 4 are cold, one of each kind.
    pub(super) fn of(key: usize) -> KeyHabit {
        match key % 4 {
            3 => KeyHabit::Cold { deleted: key / 4 % 2 == 1, read: key / 8 % 2 == 1 },
            _ => KeyHabit::Busy,
        }
    }

    /// The next operation on the key with this ledger; `None` if the key is left alone.
    pub(super) fn next(self, ledger: &KeyLedger, random: &mut SmallRng) -> Option<KeyOperation> {
        match self {
            KeyHabit::Busy => Some(match random.random_range(0..20) {
                0..10 => KeyOperation::Read,
                10..19 => KeyOperation::Write,
                _ => KeyOperation::Delete,
            }),
            KeyHabit::Cold { deleted, read } => {
                // Delayed at random, so that cold keys are written during the whole run.
                let now = random.random_range(..COLD_STEP) == 0;
                KeyHabit::step(deleted, ledger).filter(|_| now).or(read.then_some(KeyOperation::Read))
            }
        }
    }

    /// The next write or deletion that a cold key needs.
    pub(super) fn step(deleted: bool, ledger: &KeyLedger) -> Option<KeyOperation> {
        match ledger.floor() {
            SureWrite::Never => Some(KeyOperation::Write),
            SureWrite::Written if deleted => Some(KeyOperation::Delete),
            SureWrite::Written => ledger.is_open().then_some(KeyOperation::Write),
            SureWrite::Deleted => ledger.is_open().then_some(KeyOperation::Delete),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::ledger::WriteEnding;
    use super::*;
    use crate::load::random::seeded;
    use crate::servers::mode::ClusterMode;

    #[test]
    fn a_cold_key_is_written_once_and_left_alone() {
        let mut random = seeded(1, 1);
        for key in [3, 7, 11, 15] {
            let KeyHabit::Cold { deleted, read } = KeyHabit::of(key) else { panic!("{key} is cold") };
            let (mut ledger, mut done) = (KeyLedger::new(ClusterMode::Leaderless), Vec::new());
            for _ in 0..4000 {
                let Some(op) = KeyHabit::of(key).next(&ledger, &mut random) else { continue };
                // The first attempt of each has an unknown outcome, so it is repeated.
                if op != KeyOperation::Read {
                    let number = ledger.next();
                    let again = done.contains(&op);
                    ledger.ended(
                        number,
                        op == KeyOperation::Delete,
                        if again { WriteEnding::Acknowledged } else { WriteEnding::Unknown },
                    );
                }
                done.push(op);
            }
            assert_eq!(done.contains(&KeyOperation::Read), read, "key {key}");
            done.retain(|&op| op != KeyOperation::Read);
            let expected = [KeyOperation::Write, KeyOperation::Write, KeyOperation::Delete, KeyOperation::Delete];
            assert_eq!(done, expected[..if deleted { 4 } else { 2 }], "key {key}");
        }
        assert_eq!((0..16).filter(|&key| KeyHabit::of(key) == KeyHabit::Busy).count(), 12);
    }
}
