//! Whether a log has a record that it may have trimmed long ago.
//!
//! The *landmarks* of a log are some position, the first position of each later term, and its end. One term's records
//! come from one primary, so they are enough to tell:
//!
//! ```text
//!   landmarks   (3, 10)        (5, 21)    (8, 30)  (8, 44)
//!   kept           (3, 20)       (5, 29)
//!   undone               (3, 21)    (4, 25)
//!   forgotten  (2, 7)                                  open: (8, 45)
//! ```

use crate::ids::LogPosition;

/// What has become of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RecordFate {
    /// The log has it.
    Kept,
    /// The log has gone another way.
    Undone,
    /// The log ends before it.
    Open,
    /// The landmarks begin after its term.
    Forgotten,
}

impl RecordFate {
    pub(super) fn of(record: LogPosition, landmarks: impl Iterator<Item = LogPosition>) -> RecordFate {
        let mut term_before = None;
        for mark in landmarks {
            if mark.term > record.term {
                return match term_before {
                    _ if mark.index <= record.index => RecordFate::Undone,
                    Some(term) if term == record.term => RecordFate::Kept,
                    Some(_) => RecordFate::Undone,
                    None => RecordFate::Forgotten,
                };
            }
            if mark.term == record.term && mark.index >= record.index {
                return RecordFate::Kept;
            }
            term_before = Some(mark.term);
        }
        RecordFate::Open
    }
}

pub(super) fn pack_landmarks(landmarks: impl Iterator<Item = LogPosition>) -> Vec<u8> {
    landmarks.flat_map(|mark| [mark.term, mark.index]).flat_map(u64::to_le_bytes).collect()
}

pub(super) fn unpack_landmarks(bytes: &[u8]) -> impl Iterator<Item = LogPosition> {
    let pairs = bytes.as_chunks().0.as_chunks().0.iter();
    pairs.map(|&[term, index]| LogPosition { term: u64::from_le_bytes(term), index: u64::from_le_bytes(index) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn landmarks_tell_the_fate_of_each_record_since_the_first() {
        use RecordFate::{Forgotten, Kept, Open, Undone};
        let at = |(term, index)| LogPosition { term, index };
        let packed = pack_landmarks([(3, 10), (5, 21), (8, 30), (8, 44)].map(at).into_iter());
        for (fate, records) in [
            (Kept, &[(3, 2), (3, 20), (5, 21), (5, 29), (8, 44)][..]),
            (Undone, &[(2, 10), (3, 21), (4, 15), (5, 30), (7, 99)]),
            (Open, &[(8, 45), (9, 1)]),
            (Forgotten, &[(2, 9)]),
        ] {
            for &record in records {
                assert_eq!(RecordFate::of(at(record), unpack_landmarks(&packed)), fate, "{record:?}");
            }
        }
    }
}
