//! A question of the change feed to one shard, and the answer, as bytes. Pure. Both may come from another node.
//!
//! ```text
//!   question   kind:u8 │ room:u32 │ mark
//!   answer     changes │ mark │ needs:u32 │ state:u8 │ length of the mark:u8
//! ```
//!
//! The changes are [journal records](gridkv_engine::journal) of the kinds `Put`, `Remove` and `Clear`, and changes
//! of collections. The kind of a question that also takes `Patch` and `Meta` is higher by 2.

use gridkv_engine::coding::{take_array, take_u32};

use super::cursor::{ShardMark, read_mark, write_mark};

/// What a shard is asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FeedAsk {
    /// What follows a mark. Without one, a copy begins.
    Changes(Option<ShardMark>),
    /// The mark behind all that the shard has.
    Now,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FeedQuestion {
    pub(crate) ask: FeedAsk,
    /// Most bytes of the answer's changes.
    pub(crate) room: usize,
    pub(crate) takes_patches: bool,
}

impl FeedQuestion {
    pub(crate) fn to_bytes(self) -> Vec<u8> {
        let (kind, mark) = match self.ask {
            FeedAsk::Changes(mark) => (0, mark),
            FeedAsk::Now => (1, None),
        };
        let mut bytes = vec![kind | u8::from(self.takes_patches) << 1];
        bytes.extend((self.room as u32).to_le_bytes());
        write_mark(mark, &mut 0, &mut bytes);
        bytes
    }

    pub(super) fn read(mut bytes: &[u8]) -> Option<FeedQuestion> {
        let ([kind], room) = (take_array(&mut bytes)?, take_u32(&mut bytes)? as usize);
        let ask = match (kind, read_mark(&mut bytes, &mut 0)?) {
            (0 | 2, mark) => FeedAsk::Changes(mark),
            (1 | 3, None) => FeedAsk::Now,
            _ => return None,
        };
        bytes.is_empty().then_some(FeedQuestion { ask, room, takes_patches: kind >= 2 })
    }
}

/// Why an answer ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShardProgress {
    /// The reader has all.
    Through,
    /// There is more, and its first change needs so many bytes, if that is known.
    More(usize),
    /// Values are being read from disk, for so much room. Or a transaction has yet to end.
    Awaiting(usize),
    /// The records behind the reader's mark are gone, or that mark is not of this shard's history.
    Lost,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FeedAnswer<'a> {
    pub(crate) changes: &'a [u8],
    pub(crate) mark: ShardMark,
    pub(crate) progress: ShardProgress,
}

impl FeedAnswer<'_> {
    /// Makes an answer of its changes.
    pub(crate) fn finish(mut changes: Vec<u8>, mark: ShardMark, progress: ShardProgress) -> Vec<u8> {
        let (state, needs) = match progress {
            ShardProgress::Through => (0, 0),
            ShardProgress::More(needs) => (1, needs as u32),
            ShardProgress::Awaiting(room) => (2, room as u32),
            ShardProgress::Lost => (3, 0),
        };
        let start = changes.len();
        write_mark(Some(mark), &mut 0, &mut changes);
        let mark_len = (changes.len() - start) as u8;
        changes.extend(needs.to_le_bytes().into_iter().chain([state, mark_len]));
        changes
    }

    pub(crate) fn read(bytes: &[u8]) -> Option<FeedAnswer<'_>> {
        let (bytes, &[a, b, c, d, state, mark_len]) = bytes.split_last_chunk()?;
        let (changes, mut mark) = bytes.split_at(bytes.len().checked_sub(mark_len.into())?);
        let needs = u32::from_le_bytes([a, b, c, d]) as usize;
        let progress = match state {
            0 => ShardProgress::Through,
            1 => ShardProgress::More(needs),
            2 => ShardProgress::Awaiting(needs),
            3 => ShardProgress::Lost,
            _ => return None,
        };
        Some(FeedAnswer { changes, mark: read_mark(&mut mark, &mut 0)??, progress })
    }
}

#[cfg(test)]
mod tests {
    use gridkv_cluster::ids::LogPosition;

    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};
    use gridkv_engine::hash::KeyHash;
    use gridkv_engine::store::PiecePlace;

    #[test]
    fn the_bytes_between_nodes_stay_as_they_are() {
        let mark = ShardMark { at: LogPosition { term: 2, index: 130 }, offset: 5, copy: None, pieces: None };
        let question = FeedQuestion { ask: FeedAsk::Changes(Some(mark)), room: 256, takes_patches: false };
        let bytes = question.to_bytes();
        assert_eq!(bytes, [0, 0, 1, 0, 0, 7, 2, 130, 1, 5]);
        assert_eq!(FeedQuestion::read(&bytes), Some(question));
        assert!((0..bytes.len()).all(|cut| FeedQuestion::read(&bytes[..cut]).is_none()));

        let (progress, changes) = (ShardProgress::More(9), &b"c"[..]);
        let bytes = FeedAnswer::finish(changes.to_vec(), mark, progress);
        assert_eq!(bytes, [b'c', 7, 2, 130, 1, 5, 9, 0, 0, 0, 1, 5]);
        assert_eq!(FeedAnswer::read(&bytes), Some(FeedAnswer { changes, mark, progress }));
        assert!((2..bytes.len()).all(|cut| FeedAnswer::read(&bytes[cut..]).is_none()));
    }

    #[test]
    fn each_question_and_answer_has_its_recorded_bytes() {
        use ShardProgress::*;
        let pieces = Some(PiecePlace { version: 5, elements: 6, scan: 7 });
        let mark = ShardMark { at: LogPosition { term: 1, index: 2 }, offset: 3, copy: Some(KeyHash(4)), pieces };
        let asks = [FeedAsk::Changes(None), FeedAsk::Changes(Some(mark)), FeedAsk::Now];
        let states = [Through, More(8), Awaiting(9), Lost];
        assert_each_variant!(asks, FeedAsk::Changes(_), FeedAsk::Now);
        assert_each_variant!(states, Through, More(_), Awaiting(_), Lost);
        for (file, takes_patches) in [("feed-questions-7.txt", false), ("feed-questions-9.txt", true)] {
            assert_recorded(file, &asks, |&ask, to| *to = FeedQuestion { ask, room: 10, takes_patches }.to_bytes());
        }
        assert_recorded("feed-answers-7.txt", &states, |&state, to| *to = FeedAnswer::finish(vec![11], mark, state));
    }
}
