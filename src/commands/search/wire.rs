//! The bytes of a question about an index between two nodes, and those of its findings. Pure.
//!
//! ```text
//!   question   u64 index │ u64 level │ u64 takes any │ shards │ the question of the crate gridkv-search
//!   findings   0 │ u64 is behind │ u64 unbuilt │ shards │ each answer as a field         or: 1 │ an error text
//!   shards     a field of u16, ascending
//! ```
//!
//! Numbers are little endian, and a field has its length before it, as a u32.

use std::time::Duration;

use gridkv_engine::coding::{push_field, take_field, take_numbers};
use gridkv_engine::hash::ShardId;
use gridkv_search::SearchMeter;

use crate::cores::indexes::answering::{IndexFindings, IndexQuestion};

pub(super) const UNREADABLE: &str = "ERR a message of another node about a search cannot be read";

/// A node answers before the request of the other one times out.
const PEER_PATIENCE: Duration = Duration::from_millis(750);

fn push_shards(to: &mut Vec<u8>, shards: impl Iterator<Item = ShardId>) {
    let mut shards = Vec::from_iter(shards);
    shards.sort_unstable();
    push_field(to, &Vec::from_iter(shards.iter().flat_map(|shard| shard.0.to_le_bytes())));
}

fn take_shards(from: &mut &[u8]) -> Option<Vec<ShardId>> {
    let (numbers, []) = take_field(from)?.as_chunks() else { return None };
    let shards = Vec::from_iter(numbers.iter().map(|number| ShardId(u16::from_le_bytes(*number))));
    shards.is_sorted_by(|a, b| a < b).then_some(shards)
}

pub(super) fn write_question(question: &IndexQuestion, shards: &[ShardId]) -> Vec<u8> {
    let numbers = [question.index, question.level.into(), question.takes_any.into()];
    let mut bytes = numbers.map(u64::to_le_bytes).concat();
    push_shards(&mut bytes, shards.iter().copied());
    bytes.extend_from_slice(&question.bytes);
    bytes
}

/// `None` if it is malformed, or names a shard beyond so many.
pub(super) fn read_question(mut bytes: &[u8], all: u16) -> Option<(IndexQuestion, Vec<ShardId>)> {
    let [index, level, takes_any] = take_numbers(&mut bytes)?;
    let shards = take_shards(&mut bytes).filter(|shards| shards.last().is_some_and(|last| last.0 < all))?;
    let level = level.try_into().ok()?;
    Some((
        IndexQuestion { index, level, takes_any: takes_any != 0, patience: PEER_PATIENCE, bytes: bytes.to_vec() },
        shards,
    ))
}

/// Appends an answer, with pauses.
async fn append(to: &mut Vec<u8>, answer: &[u8], meter: &mut SearchMeter) {
    for part in answer.chunks(64 << 10) {
        to.extend_from_slice(part);
        meter.spend(part.len() / 16).await;
    }
}

pub(super) async fn write_findings(found: &Result<IndexFindings, String>) -> Vec<u8> {
    let found = match found {
        Ok(found) => found,
        Err(text) => return [&[1], text.as_bytes()].concat(),
    };
    let mut bytes = vec![0];
    bytes.extend([found.is_behind.into(), found.unbuilt as u64].map(u64::to_le_bytes).as_flattened());
    push_shards(&mut bytes, found.shards.iter().map(|(shard, _)| *shard));
    bytes.reserve_exact(found.bytes() + size_of::<u32>() * found.answers.len());
    let mut meter = SearchMeter::default();
    for answer in &found.answers {
        bytes.extend((answer.len() as u32).to_le_bytes());
        append(&mut bytes, answer, &mut meter).await;
    }
    bytes
}

/// The findings for some of the `asked` shards, which ascend. They have no setbacks.
pub(super) async fn read_findings(bytes: &[u8], asked: &[ShardId]) -> Result<IndexFindings, String> {
    let read = async |mut bytes: &[u8]| {
        let [is_behind, unbuilt] = take_numbers(&mut bytes)?;
        let shards = take_shards(&mut bytes).filter(|all| all.iter().all(|it| asked.binary_search(it).is_ok()))?;
        let (mut answers, mut meter) = (Vec::new(), SearchMeter::default());
        while let Some(field) = take_field(&mut bytes) {
            let mut answer = Vec::with_capacity(field.len());
            append(&mut answer, field, &mut meter).await;
            answers.push(answer);
        }
        let (shards, unbuilt) =
            (shards.into_iter().map(|shard| (shard, 0)).collect(), asked.len().min(unbuilt as usize));
        bytes.is_empty().then_some(IndexFindings { answers, shards, is_behind: is_behind != 0, unbuilt })
    };
    match bytes {
        [0, found @ ..] => read(found).await.ok_or_else(|| UNREADABLE.to_owned()),
        [1, text @ ..] => Err(String::from_utf8_lossy(text).replace(['\r', '\n'], " ")),
        _ => Err(UNREADABLE.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::assert_recorded;

    #[test]
    fn questions_and_findings_have_their_recorded_bytes_and_name_only_known_shards() {
        let write_findings = |found: &_| gridkv_search::without_pause(write_findings(found));
        let read_findings = |bytes: &[u8], asked: &[ShardId]| gridkv_search::without_pause(read_findings(bytes, asked));
        let shards = [ShardId(3), ShardId(9)];
        let question = write_question(
            &IndexQuestion { index: 7, level: 2, takes_any: true, patience: PEER_PATIENCE, bytes: b"q".into() },
            &shards,
        );
        let (answers, answered) = (vec![b"a".to_vec(), b"bc".to_vec()], vec![(shards[1], 5), (shards[0], 6)]);
        let found = write_findings(&Ok(IndexFindings { answers, shards: answered, is_behind: true, unbuilt: 1 }));
        let samples = [question, found, write_findings(&Err("ERR no".into()))];
        assert_recorded("searches-10.txt", &samples, |bytes, to| to.extend(bytes));
        let (read, named) = read_question(&samples[0], 10).unwrap();
        assert_eq!(write_question(&read, &named), samples[0]);
        assert_eq!(write_findings(&read_findings(&samples[1], &shards)), samples[1]);
        assert_eq!(read_findings(&samples[2], &shards).unwrap_err(), "ERR no");
        assert!(read_question(&samples[0], 9).is_none() && read_findings(&samples[1], &shards[..1]).is_err());
    }
}
