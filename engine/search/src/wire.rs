//! Questions and answers as bytes. They cross nodes, so all that is read is validated.
//!
//! ```text
//!   version (1 byte) │ length (4 bytes) head │ length frame │ length frame │ …
//! ```
//!
//! A head and a hit are small rkyv archives. The content of a document follows its hit in plain frames. So a message
//! of any size is written and read in small steps.

use rkyv::api::high::{HighDeserializer, HighSerializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Failure;
use rkyv::ser::allocator::ArenaHandle;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::hit::FoundHit;
use crate::json_items::{append, copied};
use crate::query::IndexCounts;
use crate::{LoadedDocument, SearchError, SearchMeter};

const VERSION: u8 = 1;
const BLOCK_BYTES: usize = 16 << 10;
/// One message, and all answers of a round together.
pub(crate) const MOST_MESSAGE_BYTES: usize = 512 << 20;

/// The head of a question.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) struct QuestionHead {
    /// The fingerprint of the coordinator's definition.
    pub(crate) definition: u64,
    pub(crate) task: QuestionTask,
    pub(crate) is_aggregation: bool,
    /// Those of the client behind the name of the index.
    pub(crate) arguments: Vec<Vec<u8>>,
    /// The coordinator's, for arguments without `DIALECT`.
    pub(crate) default_dialect: u8,
    /// Those of the whole index, if scores need them.
    pub(crate) counts: IndexCounts,
}

/// What a core is to do.
#[derive(Clone, Copy, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) enum QuestionTask {
    /// Count what scores need.
    Count,
    /// Give the number of hits and the first ones. Load them if they are few, or if `must_load`.
    Rank { must_load: bool },
    /// Load the hits that follow the head, as far as they still match.
    Load,
    /// Aggregate the hits; those of a `KNN` follow the head.
    Aggregate { best_score: f64 },
    /// For `FT.INFO`.
    Describe,
    /// Give the tags of the field with this number.
    ListTags(u16),
}

/// The head of an answer.
#[derive(Debug, Archive, Serialize, Deserialize)]
pub(crate) enum AnswerHead {
    Counted(IndexCounts),
    /// Hits follow.
    Ranked {
        total: u64,
        best_score: f64,
    },
    /// Hits follow.
    Loaded,
    /// A frame for each batch of the partial result follows.
    Aggregated {
        rows: u64,
    },
    Described(IndexCensus),
    /// A frame for each tag follows.
    Tags,
}

/// What `FT.INFO` tells of some shards. The numbers from `terms` on are those of whole cores.
#[derive(Debug, Default, Archive, Serialize, Deserialize)]
pub(crate) struct IndexCensus {
    pub(crate) documents: u64,
    pub(crate) failures: u64,
    /// The least key that cannot be indexed, and the reason.
    pub(crate) failure: Option<(Vec<u8>, String)>,
    /// The distinct terms of each document, and the places of its words, summed.
    pub(crate) records: u64,
    pub(crate) places: u64,
    pub(crate) terms: u64,
    pub(crate) dictionary_bytes: u64,
    pub(crate) table_bytes: u64,
    pub(crate) vector_bytes: u64,
}

/// A hit. With content, two frames follow for each field of the whole document, and one for each present value.
#[derive(Archive, Serialize, Deserialize)]
struct HitFrame {
    hit: FoundHit,
    content: Option<(u32, Vec<bool>)>,
}

/// A hit, and the content of its document if that is loaded.
pub(crate) type CarriedHit = (FoundHit, Option<LoadedDocument>);

pub(crate) fn malformed() -> SearchError {
    SearchError::new("ERR a node has sent a part of a search that this node cannot read: are their versions equal?")
}

pub(crate) fn too_large() -> SearchError {
    SearchError::new(format!("ERR the hits have more than {MOST_MESSAGE_BYTES} bytes: lower LIMIT, or use RETURN"))
}

fn archived(
    value: &impl for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Failure>>,
) -> Result<Vec<u8>, SearchError> {
    rkyv::api::high::to_bytes_in(value, Vec::with_capacity(192)).map_err(|_| too_large())
}

/// The frames of a message. Its head comes last, because it may count them.
#[derive(Default)]
pub(crate) struct MessageWriter {
    /// Short frames are joined into blocks, and a long one is a block of its own.
    blocks: Vec<Vec<u8>>,
    bytes: usize,
    /// The bytes that the room has admitted; `None` for a question.
    admitted: Option<usize>,
}

impl MessageWriter {
    pub(crate) fn of_answer() -> MessageWriter {
        MessageWriter { admitted: Some(0), ..MessageWriter::default() }
    }

    pub(crate) fn push(&mut self, frame: Vec<u8>, meter: &mut SearchMeter) -> Result<(), SearchError> {
        self.bytes += 4 + frame.len();
        if self.bytes > MOST_MESSAGE_BYTES {
            return Err(too_large());
        }
        if let (Some(room), Some(admitted)) = (&meter.room, &mut self.admitted)
            && self.bytes - *admitted > 4 * BLOCK_BYTES
        {
            room.admit_answer(self.bytes - std::mem::replace(admitted, self.bytes))?;
        }
        // The blocks are copied into the message.
        meter.hold(2 * self.bytes)?;
        let length = (frame.len() as u32).to_le_bytes();
        match self.blocks.last_mut().filter(|block| block.len() < BLOCK_BYTES) {
            Some(block) => block.extend_from_slice(&length),
            None => self.blocks.push(length.to_vec()),
        }
        match self.blocks.last_mut().filter(|_| frame.len() < BLOCK_BYTES) {
            Some(block) => block.extend_from_slice(&frame),
            None => self.blocks.push(frame),
        }
        Ok(())
    }

    /// Frees a message that will not be sent.
    pub(crate) async fn shed(self, meter: &mut SearchMeter) {
        meter.drop_each(self.blocks, BLOCK_BYTES / 64).await;
    }

    pub(crate) async fn push_hit(
        &mut self,
        (hit, content): CarriedHit,
        meter: &mut SearchMeter,
    ) -> Result<(), SearchError> {
        let shape = |own: &LoadedDocument| (own.whole.len() as u32, own.values.iter().map(Option::is_some).collect());
        meter.spend(20 + hit.key.len() / 32).await;
        self.push(archived(&HitFrame { hit, content: content.as_ref().map(shape) })?, meter)?;
        let LoadedDocument { whole, values, .. } = content.unwrap_or_default();
        for frame in whole.into_iter().flat_map(<[Vec<u8>; 2]>::from).chain(values.into_iter().flatten()) {
            meter.spend(2 + frame.len().min(BLOCK_BYTES) / 32).await;
            self.push(frame, meter)?;
        }
        Ok(())
    }

    pub(crate) async fn finish(
        self,
        head: &impl for<'a> Serialize<HighSerializer<Vec<u8>, ArenaHandle<'a>, Failure>>,
        meter: &mut SearchMeter,
    ) -> Result<Vec<u8>, SearchError> {
        let head = archived(head)?;
        let mut message = Vec::with_capacity(5 + head.len() + self.bytes);
        message.push(VERSION);
        message.extend_from_slice(&(head.len() as u32).to_le_bytes());
        for block in std::iter::once(head).chain(self.blocks) {
            append(&mut message, &block, meter).await;
        }
        Ok(message)
    }
}

/// The frames of a message that are not read yet.
pub(crate) struct MessageReader<'a>(&'a [u8]);

impl<'a> MessageReader<'a> {
    pub(crate) fn new(message: &'a [u8]) -> Result<MessageReader<'a>, SearchError> {
        message.strip_prefix(&[VERSION]).map(MessageReader).ok_or_else(malformed)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn frame(&mut self) -> Result<&'a [u8], SearchError> {
        let (length, rest) = self.0.split_first_chunk().ok_or_else(malformed)?;
        let frame;
        (frame, self.0) = rest.split_at_checked(u32::from_le_bytes(*length) as usize).ok_or_else(malformed)?;
        Ok(frame)
    }

    pub(crate) async fn value<T: Archive>(&mut self, meter: &mut SearchMeter) -> Result<T, SearchError>
    where
        T::Archived: for<'b> CheckBytes<HighValidator<'b, Failure>> + Deserialize<T, HighDeserializer<Failure>>,
    {
        let frame = self.frame()?;
        let mut aligned = AlignedVec::<16>::with_capacity(frame.len());
        for chunk in frame.chunks(64 << 10) {
            aligned.extend_from_slice(chunk);
            meter.spend(20 + chunk.len() / 16).await;
        }
        rkyv::from_bytes::<T, Failure>(&aligned).map_err(|_| malformed())
    }

    /// The next hit, if there is one. It must have so many distances.
    pub(crate) async fn hit(
        &mut self,
        distances: usize,
        meter: &mut SearchMeter,
    ) -> Result<Option<CarriedHit>, SearchError> {
        if self.is_empty() {
            return Ok(None);
        }
        let HitFrame { hit, content } = self.value(meter).await?;
        if hit.distances.len() != distances {
            return Err(malformed());
        }
        let Some((fields, present)) = content else { return Ok(Some((hit, None))) };
        let mut content = LoadedDocument::default();
        for _ in 0..fields {
            content.whole.push((copied(self.frame()?, meter).await, copied(self.frame()?, meter).await));
            meter.spend(4).await;
        }
        for is_present in present {
            content.values.push(if is_present { Some(copied(self.frame()?, meter).await) } else { None });
        }
        Ok(Some((hit, Some(content))))
    }
}
