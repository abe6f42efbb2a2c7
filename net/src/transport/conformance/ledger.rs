//! What each pipe of a core has sent and heard, and which events the contract allows next. It has no I/O.
//!
//! The first byte of a stream is its *tag*, from which all further bytes follow. So the receiver can check each byte,
//! and tells which pipe is at the other end. An accepted pipe answers with the complement of the tag that it heard.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::sync::LazyLock;

use crate::transport::{PipeEvent, PipeId};

/// A prime, so that no lost or repeated buffer of a usual size goes unnoticed.
const PERIOD: usize = 65_521;

/// Appends `len` bytes of the stream with this tag, from position `at`.
fn append(out: &mut Vec<u8>, tag: u8, at: usize, len: usize) {
    static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
        (0..PERIOD as u64).map(|nth| (nth.pow(3).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 56) as u8).collect()
    });
    let start = out.len();
    while out.len() < start + len {
        let done = out.len() - start;
        let noise = &NOISE[(at + done + 251 * usize::from(tag)) % PERIOD..];
        out.extend_from_slice(&noise[..noise.len().min(len - done)]);
    }
    if at == 0 {
        out[start] = tag;
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum PipeLife {
    #[default]
    Dialled,
    Open,
    /// Its owner has closed it.
    Closing,
    Closed,
}

#[derive(Debug, Default)]
pub(crate) struct PipeRecord {
    pub(crate) life: PipeLife,
    pub(crate) error: Option<io::Error>,
    /// Of the stream that it sends. An accepted pipe has none until it hears a byte.
    pub(crate) tag: Option<u8>,
    pub(crate) sent: usize,
    pub(crate) heard: usize,
    /// The lengths of its next sends.
    pub(crate) planned: VecDeque<usize>,
    pub(crate) is_sending: bool,
    spare: Vec<u8>,
}

impl PipeRecord {
    /// The next send, if the contract allows one now.
    pub(super) fn next_send(&mut self) -> Option<Vec<u8>> {
        let tag = self.tag.filter(|_| self.life == PipeLife::Open && !self.is_sending)?;
        let (len, mut bytes) = (self.planned.pop_front()?, std::mem::take(&mut self.spare));
        append(&mut bytes, tag, self.sent, len);
        (self.sent, self.is_sending) = (self.sent + len, true);
        Some(bytes)
    }

    fn on_data(&mut self, bytes: &[u8]) -> Result<(), String> {
        let first = bytes.first().ok_or("Data has no bytes")?;
        let mut expected = Vec::new();
        append(&mut expected, !*self.tag.get_or_insert(!first), self.heard, bytes.len());
        if bytes != expected {
            let at = self.heard + bytes.iter().zip(&expected).take_while(|(is, expected)| is == expected).count();
            return Err(format!("byte {at} of a pipe is not the one that was sent"));
        }
        self.heard += bytes.len();
        Ok(())
    }
}

/// All pipes that a core ever had.
#[derive(Debug, Default)]
pub(super) struct PipeLedger {
    pub(super) pipes: BTreeMap<PipeId, PipeRecord>,
}

impl PipeLedger {
    pub(super) fn add(&mut self, pipe: PipeId, life: PipeLife, tag: Option<u8>) -> Result<(), String> {
        match self.pipes.insert(pipe, PipeRecord { life, tag, ..PipeRecord::default() }) {
            Some(_) => Err(format!("{pipe:?} is used again")),
            None => Ok(()),
        }
    }

    fn expecting(&mut self, event: &str, pipe: PipeId, allowed: &[PipeLife]) -> Result<&mut PipeRecord, String> {
        match self.pipes.get_mut(&pipe) {
            Some(record) if allowed.contains(&record.life) => Ok(record),
            Some(record) => Err(format!("{event} came for a pipe that is {:?}", record.life)),
            None => Err(format!("{event} came for the unknown {pipe:?}")),
        }
    }

    pub(super) fn on_event(&mut self, event: PipeEvent<'_>) -> Result<(), String> {
        use PipeLife::{Closed, Closing, Dialled, Open};
        match event {
            PipeEvent::Accepted { pipe, .. } => self.add(pipe, Open, None)?,
            PipeEvent::Connected { pipe } => self.expecting("Connected", pipe, &[Dialled])?.life = Open,
            PipeEvent::Data { pipe, bytes } => self.expecting("Data", pipe, &[Open])?.on_data(bytes)?,
            PipeEvent::Sent { pipe, buf } => {
                let record = self.expecting("Sent", pipe, &[Open])?;
                if !record.is_sending || !buf.is_empty() {
                    return Err("Sent came without a send, or with a buffer that is not empty".into());
                }
                (record.is_sending, record.spare) = (false, buf);
            }
            PipeEvent::Closed { pipe, error } => {
                let record = self.expecting("Closed", pipe, &[Dialled, Open, Closing])?;
                (record.life, record.error, record.spare) = (Closed, error, Vec::new());
            }
        }
        Ok(())
    }
}
