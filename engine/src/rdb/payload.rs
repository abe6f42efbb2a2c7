//! The payload of `DUMP` and `RESTORE`: one value of an RDB file.
//!
//! ```text
//!   type:u8 value version:u16 crc:u64        little endian; the checksum covers all before it
//! ```
//!
//! A written payload names the oldest version that has its encoding, so that most servers take it. Where servers
//! have no common encoding, it has that of Valkey 9.1 and names Valkey's version, which Redis and Valkey 8 refuse.

use std::borrow::Cow;

use super::input::{StoredString, expanded};
use super::module::kind_of_module;
use super::packed::BackLength;
use super::skip::{self, HashTemplates};
use super::value::{CollectionDecoder, kind_of};
use super::write::RdbOutput;
use super::{LIBRARY, MODULE, NO_EVICTION, RdbDialect, RdbError, RdbInput, STRING, WholeValue, crc64, encoded_bytes};
use crate::collection::{Collection, CollectionDraft, CollectionKind, CollectionView};
use crate::work::{STEP_BYTES, WorkMeter, without_pause};

/// Valkey's own versions begin here.
const VALKEY_VERSION: u16 = 80;

async fn sealed(RdbOutput(mut bytes): RdbOutput, version: u16) -> Vec<u8> {
    bytes.extend(version.to_le_bytes());
    let mut sum = 0;
    for part in bytes.chunks(STEP_BYTES) {
        sum = crc64(sum, part);
        if part.len() == STEP_BYTES {
            WorkMeter::pause().await;
        }
    }
    bytes.extend(sum.to_le_bytes());
    bytes
}

pub(crate) fn dump_string(value: &[u8]) -> Vec<u8> {
    without_pause(dump_string_in_slices(value))
}

pub(crate) async fn dump_string_in_slices(value: &[u8]) -> Vec<u8> {
    let mut out = RdbOutput(Vec::with_capacity(value.len() + 16));
    out.0.push(STRING);
    out.length(value.len() as u64);
    for part in value.chunks(STEP_BYTES) {
        out.0.extend_from_slice(part);
        if part.len() == STEP_BYTES {
            WorkMeter::pause().await;
        }
    }
    sealed(out, 6).await
}

/// `None` if it is malformed.
pub(crate) async fn dump_collection(view: CollectionView<'_>) -> Option<Vec<u8>> {
    let code =
        if view.kind() == CollectionKind::Hash { RdbDialect::Valkey9 } else { RdbDialect::Redis70 }.code_of(view);
    let (mut out, mut meter) = (RdbOutput(Vec::with_capacity(encoded_bytes(view))), WorkMeter::default());
    out.0.push(code);
    let is_disputed = out.collection(view, code, BackLength::Shortest, &mut meter).await?;
    let version = match code {
        22 => VALKEY_VERSION,
        // Every version that Redis 8.8 and Valkey 9.1 both take is taken by older servers, too, which would abort.
        19 if is_disputed => VALKEY_VERSION,
        19 => 10,
        5 | MODULE => 8,
        _ => 6,
    };
    Some(sealed(out, version).await)
}

/// The payload of `FUNCTION DUMP`, with the code of these libraries.
pub fn dump_libraries<'a>(codes: impl Iterator<Item = &'a [u8]>) -> Vec<u8> {
    let mut out = RdbOutput(Vec::new());
    for code in codes {
        out.0.push(LIBRARY);
        out.string(code);
    }
    without_pause(sealed(out, 10))
}

/// A payload whose checksum is right.
#[derive(Clone, Copy, Debug)]
pub struct DumpPayload<'a> {
    code: Option<u8>,
    is_valkey: bool,
    value: &'a [u8],
}

impl<'a> DumpPayload<'a> {
    /// `None` if the checksum is wrong.
    pub fn open(bytes: &'a [u8]) -> Option<DumpPayload<'a>> {
        bytes.split_last_chunk().filter(|(summed, sum)| crc64(0, summed).to_le_bytes() == **sum)?;
        DumpPayload::unchecked(bytes)
    }

    fn unchecked(bytes: &'a [u8]) -> Option<DumpPayload<'a>> {
        let (summed, _) = bytes.split_last_chunk::<8>()?;
        let (mut value, version) = summed.split_last_chunk()?;
        let mut code = value.split_off_first();
        if code == Some(&NO_EVICTION) {
            code = value.split_off_first();
        }
        if code == Some(&243) {
            code = skip::key_notes(&mut RdbInput::checked(&mut value)).ok().and(value.split_off_first());
        }
        Some(DumpPayload { code: code.copied(), is_valkey: u16::from_le_bytes(*version) >= VALKEY_VERSION, value })
    }

    /// The code of its libraries; `None` if it has something else, or more than `most_bytes`.
    pub fn libraries(&self, mut most_bytes: usize) -> Option<Vec<Vec<u8>>> {
        let (mut input, mut next, mut codes) = (RdbInput::checked(self.value), self.code, Vec::new());
        while let Some(kind) = next {
            let code = input.string(most_bytes).ok().filter(|_| kind == LIBRARY)?;
            most_bytes = most_bytes.checked_sub(code.len() + size_of::<Vec<u8>>())?;
            codes.push(code);
            next = input.array().ok().map(|[kind]| kind);
        }
        Some(codes)
    }

    /// `None` unless it has a collection.
    pub(crate) fn kind(&self) -> Option<CollectionKind> {
        match self.code? {
            MODULE => kind_of_module(RdbInput::checked(self.value).length().ok()?),
            code => kind_of(code, self.is_valkey),
        }
    }

    pub(crate) fn string(&self, most_bytes: usize) -> Result<Cow<'a, [u8]>, RdbError> {
        let mut input = RdbInput::checked(self.value);
        match (self.code.ok_or(RdbError::Short { position: 0 })?, StoredString::of(self.value)) {
            (STRING, Some(StoredString::Plain(value))) if value.len() <= most_bytes => Ok(value.into()),
            (STRING, _) => input.string(most_bytes).and_then(|value| ended(input).map(|()| value.into())),
            (code, _) => Err(RdbError::Unknown { position: 0, code }),
        }
    }

    /// Whether these bytes begin like the payload of a string that needs no unpacking.
    pub(crate) fn is_plain_string(bytes: &[u8]) -> bool {
        matches!(bytes, [STRING, ..0xc0, ..])
    }

    /// For a compressed string: its length, and the work of unpacking it, which has its own copy of the bytes. The work
    /// takes the memory for that length when it begins.
    pub(crate) fn unpacking(&self) -> Option<(usize, impl Future<Output = Option<Vec<u8>>> + use<>)> {
        let (STRING, StoredString::Compressed(packed, len)) = (self.code?, StoredString::of(self.value)?) else {
            return None;
        };
        let packed = packed.to_vec();
        Some((len, async move { expanded(&packed, len, Vec::with_capacity(len)).await }))
    }

    /// Fills an empty draft of its kind. The work has its own copy of the bytes.
    pub(crate) fn fill(
        &self,
        mut draft: CollectionDraft,
        most_bytes: usize,
    ) -> impl Future<Output = Result<CollectionDraft, RdbError>> + Send + use<> {
        let (bytes, code, is_valkey) = (self.value.to_vec(), self.code.unwrap_or_default(), self.is_valkey);
        async move {
            let (mut input, meter) = (RdbInput::checked(&bytes[..]), WorkMeter::default());
            let reader = CollectionDecoder { input: &mut input, draft: &mut draft, code, is_valkey, most_bytes, meter };
            reader.read(&HashTemplates::default()).await?;
            if draft.view().is_empty() {
                Err(input.damaged("a collection is empty"))
            } else {
                ended(input).map(|()| draft)
            }
        }
    }

    /// Its value. `seed` is as in [`Collection::new`].
    ///
    /// # Errors
    /// It takes more than `most_bytes` of memory, is of an unknown type, or makes no sense.
    pub fn value(&self, seed: u64, most_bytes: usize) -> Result<WholeValue, RdbError> {
        let Some(kind) = self.kind() else {
            return self.string(most_bytes).map(|value| WholeValue::String(value.into()));
        };
        let draft = without_pause(self.fill(CollectionDraft::new(Collection::new(kind, seed)), most_bytes))?;
        Ok(WholeValue::Collection(draft.into_collection()))
    }
}

fn ended(mut input: RdbInput<&[u8]>) -> Result<(), RdbError> {
    if input.array::<1>().is_ok() { Err(input.damaged("bytes follow the value")) } else { Ok(()) }
}
