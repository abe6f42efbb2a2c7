//! The parts that RDB files and `DUMP` consist of: numbers, lengths and strings.
//!
//! ```text
//!   string:  00 + 6 bits | 01 + 14 bits | 80 + 32 bits | 81 + 64 bits   a length, big endian, then so many bytes
//!            C0 + 8 bits | C1 + 16 bits | C2 + 32 bits                  an integer, little endian, that is the text
//!            C3, length, length of the value                            then bytes compressed by LZF
//! ```
//!
//! Lengths are not trusted: no memory is reserved for them.

use std::io::{self, ErrorKind, Read};

use super::RdbError;
use super::crc64::crc64;
use crate::work::{STEP_BYTES, WorkMeter, without_pause};

/// Most bytes that are skipped at once.
const SKIPPED_AT_ONCE: u64 = 64 << 10;

/// Reads parts, and counts and sums up the bytes.
#[derive(Debug)]
pub(crate) struct RdbInput<R> {
    from: R,
    position: u64,
    /// The checksum of everything read. `None` if the caller has checked it.
    sum: Option<u64>,
    /// What the last value had that no node keeps, in the plural.
    pub(super) dropped: Option<&'static str>,
}

impl<R: Read> RdbInput<R> {
    /// Reads bytes whose checksum is checked at the end.
    pub(crate) fn summed(from: R) -> RdbInput<R> {
        RdbInput { from, position: 0, sum: Some(0), dropped: None }
    }

    /// Reads bytes whose checksum was checked before.
    pub(crate) fn checked(from: R) -> RdbInput<R> {
        RdbInput { from, position: 0, sum: None, dropped: None }
    }

    /// Number of bytes read.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// The checksum of everything read.
    pub(crate) fn sum(&self) -> u64 {
        self.sum.unwrap_or_default()
    }

    pub(crate) fn into_inner(self) -> R {
        self.from
    }

    pub(crate) fn damaged(&self, why: &'static str) -> RdbError {
        RdbError::Damaged { position: self.position, why }
    }

    fn failed(&self, error: io::Error) -> RdbError {
        match error.kind() {
            ErrorKind::UnexpectedEof => RdbError::Short { position: self.position },
            _ => RdbError::Read { position: self.position, source: error },
        }
    }

    fn note(&mut self, bytes: &[u8]) {
        self.position += bytes.len() as u64;
        if let Some(sum) = &mut self.sum {
            *sum = crc64(*sum, bytes);
        }
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], RdbError> {
        let mut bytes = [0; N];
        self.from.read_exact(&mut bytes).map_err(|error| self.failed(error))?;
        self.note(&bytes);
        Ok(bytes)
    }

    pub(crate) fn bytes(&mut self, len: u64) -> Result<Vec<u8>, RdbError> {
        let mut bytes = Vec::with_capacity(len.min(SKIPPED_AT_ONCE) as usize);
        self.from.by_ref().take(len).read_to_end(&mut bytes).map_err(|error| self.failed(error))?;
        self.note(&bytes);
        if (bytes.len() as u64) < len { Err(RdbError::Short { position: self.position }) } else { Ok(bytes) }
    }

    pub(crate) fn skip(&mut self, mut len: u64) -> Result<(), RdbError> {
        while len > 0 {
            len -= self.bytes(len.min(SKIPPED_AT_ONCE))?.len() as u64;
        }
        Ok(())
    }

    /// Reads a length, or the number of a special form of a string.
    fn length_or_form(&mut self) -> Result<Result<u64, u8>, RdbError> {
        let [first] = self.array()?;
        Ok(Ok(match first >> 6 {
            0 => u64::from(first),
            1 => u64::from(first & 0x3f) << 8 | u64::from(self.array::<1>()?[0]),
            2 if first == 0x80 => u64::from(u32::from_be_bytes(self.array()?)),
            2 if first == 0x81 => u64::from_be_bytes(self.array()?),
            3 => return Ok(Err(first & 0x3f)),
            _ => return Err(self.damaged("there is no such length")),
        }))
    }

    pub(crate) fn length(&mut self) -> Result<u64, RdbError> {
        self.length_or_form()?.map_err(|_| self.damaged("a length is missing"))
    }

    /// Reads a string. One that is longer than `most` is refused before all of it is in memory.
    pub(crate) fn string(&mut self, most: usize) -> Result<Vec<u8>, RdbError> {
        let form = self.length_or_form()?;
        self.string_of(form, most)
    }

    /// The same with pauses, for a string that may be all of a large value.
    pub(super) async fn string_in_slices(&mut self, most: usize) -> Result<Vec<u8>, RdbError> {
        let (stored, unpacked) = match self.length_or_form()? {
            Ok(len) => (len, None),
            Err(3) => (self.length()?, Some(self.length()?)),
            form => return self.string_of(form, most),
        };
        let (len, mut bytes) = (unpacked.unwrap_or(stored), Vec::new());
        if len > most as u64 {
            return Err(RdbError::TooLong { len });
        }
        // At worst each byte has its own control byte.
        let damaged = self.damaged("a compressed value makes no sense");
        if stored.div_ceil(2) > len {
            return Err(damaged);
        }
        while (bytes.len() as u64) < stored {
            if !bytes.is_empty() {
                WorkMeter::pause().await;
            }
            bytes.extend(self.bytes((stored - bytes.len() as u64).min(STEP_BYTES as u64))?);
        }
        if unpacked.is_some() { expanded(&bytes, len as usize, Vec::new()).await.ok_or(damaged) } else { Ok(bytes) }
    }

    /// Reads a string, or skips it if it is longer than `most`.
    pub(crate) fn short_string(&mut self, most: usize) -> Result<Option<Vec<u8>>, RdbError> {
        match self.length_or_form()? {
            Ok(len) if len > most as u64 => self.skip(len).map(|()| None),
            Err(3) => match (self.length()?, self.length()?) {
                (packed, len) if len > most as u64 => self.skip(packed).map(|()| None),
                (packed, len) => self.compressed(packed, len as usize).map(Some),
            },
            form => Ok(Some(self.string_of(form, most)?).filter(|string| string.len() <= most)),
        }
    }

    fn compressed(&mut self, packed: u64, len: usize) -> Result<Vec<u8>, RdbError> {
        // At worst each byte has its own control byte.
        let value = if packed.div_ceil(2) <= len as u64 {
            without_pause(expanded(&self.bytes(packed)?, len, Vec::new()))
        } else {
            None
        };
        value.ok_or(self.damaged("a compressed value makes no sense"))
    }

    fn string_of(&mut self, form: Result<u64, u8>, most: usize) -> Result<Vec<u8>, RdbError> {
        Ok(match form {
            Ok(len) => {
                let value = self.bytes(len.min(most as u64 + 1))?;
                if value.len() as u64 == len && value.len() <= most {
                    value
                } else {
                    return Err(RdbError::TooLong { len });
                }
            }
            Err(0) => i8::from_le_bytes(self.array()?).to_string().into_bytes(),
            Err(1) => i16::from_le_bytes(self.array()?).to_string().into_bytes(),
            Err(2) => i32::from_le_bytes(self.array()?).to_string().into_bytes(),
            Err(3) => {
                let (packed, len) = (self.length()?, self.length()?);
                if len > most as u64 {
                    return Err(RdbError::TooLong { len });
                }
                self.compressed(packed, len as usize)?
            }
            Err(_) => return Err(self.damaged("there is no such form of a string")),
        })
    }

    pub(crate) fn skip_string(&mut self) -> Result<(), RdbError> {
        match self.length_or_form()? {
            Ok(len) => self.skip(len),
            Err(form @ 0..=2) => self.skip(1 << form),
            Err(3) => {
                let packed = self.length()?;
                self.length()?;
                self.skip(packed)
            }
            Err(_) => Err(self.damaged("there is no such form of a string")),
        }
    }
}

/// The bytes of a string where they lie.
#[derive(Clone, Copy, Debug)]
pub(super) enum StoredString<'a> {
    Plain(&'a [u8]),
    /// With the length that it claims.
    Compressed(&'a [u8], usize),
}

impl<'a> StoredString<'a> {
    /// `None` unless these bytes are exactly one string in one of the two forms.
    pub(super) fn of(bytes: &'a [u8]) -> Option<StoredString<'a>> {
        let mut input = RdbInput::checked(bytes);
        let (stored, len) = match input.length_or_form().ok()? {
            Ok(len) => (len, None),
            Err(3) => (input.length().ok()?, Some(usize::try_from(input.length().ok()?).ok()?)),
            Err(_) => return None,
        };
        let rest = Some(input.from).filter(|rest| rest.len() as u64 == stored)?;
        Some(len.map_or(StoredString::Plain(rest), |len| StoredString::Compressed(rest, len)))
    }
}

/// Expands `len` bytes compressed by LZF. A control byte below 32 announces that many literal bytes plus one. Any
/// other control byte, sometimes with the next one, gives the length of a repeat, and the byte after it tells how
/// far back the repeat starts. `value` is empty.
pub(super) async fn expanded(packed: &[u8], len: usize, mut value: Vec<u8>) -> Option<Vec<u8>> {
    let (mut rest, mut pause_at) = (packed, STEP_BYTES);
    while let Some((&control, after)) = rest.split_first() {
        let control = usize::from(control);
        if control < 32 {
            let (literal, after) = after.split_at_checked(control + 1)?;
            value.extend_from_slice(literal);
            rest = after;
        } else {
            let (more, after) = if control >> 5 == 7 { after.split_first()? } else { (&0, after) };
            let (&near, after) = after.split_first()?;
            let again = (control >> 5) + 2 + usize::from(*more);
            let from = value.len().checked_sub(((control & 0x1f) << 8 | usize::from(near)) + 1)?;
            if from + again <= value.len() {
                value.extend_from_within(from..from + again);
            } else {
                // The repeat overlaps its own output.
                (from..from + again).for_each(|at| value.push(value[at]));
            }
            rest = after;
        }
        if value.len() > len {
            return None;
        }
        if value.len() >= pause_at {
            pause_at += STEP_BYTES;
            WorkMeter::pause().await;
        }
    }
    (value.len() == len).then_some(value)
}
