//! What a store is asked for a [capture](gridkv_engine::capture), and its replies, as bytes.
//!
//! ```text
//!   step    begin   u64 capture
//!           read    u64 capture, holder, number │ u8 flags
//!           end     u64 capture
//!   reply   u8 done, more, awaiting or busy │ begin: u64 holder, keys, whether fields expire │ read: a page
//!           u8 failed │ the reason
//! ```
//!
//! Not here: carrying them to the primary of a shard (`coordinate/spanning/capture.rs`).

use gridkv_engine::Millis;
use gridkv_engine::capture::CaptureProgress;
use gridkv_engine::coding::take_numbers;
use gridkv_engine::hash::ShardId;
use gridkv_engine::store::{CaptureQuestion, CaptureStart, Store};

use crate::clock::random_seed;

const PROGRESSES: [CaptureProgress; 4] =
    [CaptureProgress::Done, CaptureProgress::More, CaptureProgress::Awaiting, CaptureProgress::Busy];
const FAILED: u8 = 4;
pub(crate) const UNREADABLE_CAPTURE: &str = "the reply of another node cannot be read";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CaptureStep {
    /// Makes this moment that of the shard.
    Begin(u64),
    Read(CaptureQuestion),
    /// Frees what the shard's store holds for the capture.
    End(u64),
}

impl CaptureStep {
    /// Appends its bytes, and returns the two that stand before them.
    pub(crate) fn write(self, to: &mut Vec<u8>) -> [u8; 2] {
        let (head, numbers): (_, &[u64]) = match self {
            CaptureStep::Begin(id) => ([0, 0], &[id]),
            CaptureStep::Read(CaptureQuestion { id, holder, number, walks, is_exact }) => {
                ([1, u8::from(walks) + 2 * u8::from(is_exact)], &[id, holder, number])
            }
            CaptureStep::End(id) => ([2, 0], &[id]),
        };
        to.extend(numbers.iter().flat_map(|number| number.to_le_bytes()));
        head
    }

    pub(crate) fn read([kind, flags]: [u8; 2], mut rest: &[u8]) -> Option<CaptureStep> {
        let [id] = take_numbers(&mut rest)?;
        match kind {
            0 => Some(CaptureStep::Begin(id)),
            1 => take_numbers(&mut rest).map(|[holder, number]| {
                CaptureStep::Read(CaptureQuestion {
                    id,
                    holder,
                    number,
                    walks: flags & 1 != 0,
                    is_exact: flags & 2 != 0,
                })
            }),
            2 => Some(CaptureStep::End(id)),
            _ => None,
        }
    }

    /// Runs it for a shard of this store, and appends the reply. No key changes.
    pub(crate) fn run(self, store: &mut Store, shard: ShardId, now: Millis, reply: &mut Vec<u8>) {
        let first = reply.len();
        reply.push(0);
        let progress = match self {
            CaptureStep::Begin(id) => store.begin_capture((id, random_seed()), shard, now).map(|start| {
                let numbers = [start.holder, start.keys, start.has_expiring_fields.into()];
                reply.extend(numbers.map(u64::to_le_bytes).as_flattened());
                CaptureProgress::Done
            }),
            CaptureStep::Read(question) => store.read_capture(question, shard, now, reply),
            CaptureStep::End(id) => return store.end_capture(id),
        };
        reply[first] = match progress {
            Ok(progress) => PROGRESSES.iter().position(|it| *it == progress).expect("all are listed") as u8,
            Err(fault) => {
                reply.extend(fault.to_string().bytes());
                FAILED
            }
        };
    }
}

/// Reads the reply to [`CaptureStep::Read`].
pub(crate) fn page_in(reply: &[u8]) -> Result<(CaptureProgress, &[u8]), String> {
    match reply.split_first() {
        Some((&FAILED, why)) => Err(String::from_utf8_lossy(why).into_owned()),
        Some((&progress, page)) if progress < FAILED => Ok((PROGRESSES[usize::from(progress)], page)),
        _ => Err(UNREADABLE_CAPTURE.into()),
    }
}

/// Reads the reply to [`CaptureStep::Begin`].
pub(crate) fn start_in(reply: &[u8]) -> Result<CaptureStart, String> {
    let [holder, keys, expire] = take_numbers(&mut page_in(reply)?.1).ok_or(UNREADABLE_CAPTURE)?;
    Ok(CaptureStart { holder, keys, has_expiring_fields: expire != 0 })
}
