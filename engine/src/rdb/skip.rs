//! Skips values that are not strings: reads just enough to find their end.

use std::collections::BTreeMap;
use std::io::Read;

use super::input::RdbInput;
use super::packed::ListpackDraft;
use super::{RdbError, RdbFormat};
use crate::record::MAX_VALUE_LEN;

/// Most hash templates of a file, and most bytes of their names.
const MOST_TEMPLATES: usize = 1 << 20;
const TEMPLATE_BYTES: usize = 256 << 20;

/// The field names that hashes of a file share.
#[derive(Debug, Default)]
pub(super) struct HashTemplates {
    /// By their IDs: the number of names, and a listpack of them.
    all: BTreeMap<u64, (u64, Vec<u8>)>,
    bytes: usize,
}

impl HashTemplates {
    /// Reads a template: its id and the names of its fields.
    pub(super) fn read<R: Read>(&mut self, input: &mut RdbInput<R>) -> Result<(), RdbError> {
        let (id, names) = (input.length()?, Self::names(input, TEMPLATE_BYTES)?);
        self.bytes += names.1.len();
        if self.all.len() == MOST_TEMPLATES || self.bytes > TEMPLATE_BYTES {
            return Err(input.damaged("it has too many hash templates"));
        }
        self.all.insert(id, names).map_or(Ok(()), |_| Err(input.damaged("it has a hash template twice")))
    }

    /// Reads a count, and so many names into a listpack.
    pub(super) fn names<R: Read>(input: &mut RdbInput<R>, most_bytes: usize) -> Result<(u64, Vec<u8>), RdbError> {
        let (count, mut names, mut room) = (input.length()?, ListpackDraft::default(), most_bytes.min(TEMPLATE_BYTES));
        for _ in 0..count {
            let name = input.string(room)?;
            room = room.checked_sub(name.len() + 2).ok_or(input.damaged("a hash template is too long"))?;
            names.string(&name);
        }
        Ok((count, names.finish()))
    }

    pub(super) fn names_of(&self, id: u64) -> Option<&[u8]> {
        self.all.get(&id).map(|(_, names)| &names[..])
    }
}

/// Skips the value of a type. Returns what it is, in the plural.
pub(super) fn skip_value<R: Read>(
    input: &mut RdbInput<R>,
    kind: u8,
    format: RdbFormat,
    templates: &HashTemplates,
) -> Result<&'static str, RdbError> {
    let unknown = RdbError::Unknown { position: input.position(), code: kind };
    Ok(match kind {
        1 | 14 => strings(input, 1, "lists")?,
        2 => strings(input, 1, "sets")?,
        3 => {
            for _ in 0..input.length()? {
                input.skip_string()?;
                // The length of a number as text; higher values are infinities and the like.
                let [len] = input.array()?;
                input.skip(if len < 253 { len.into() } else { 0 })?;
            }
            "sorted sets"
        }
        4 => strings(input, 2, "hashes")?,
        5 => each(input, "sorted sets", |input| {
            input.skip_string()?;
            input.skip(8)
        })?,
        // One string contains the whole value.
        9 | 13 | 16 => packed(input, "hashes")?,
        10 => packed(input, "lists")?,
        11 | 20 => packed(input, "sets")?,
        12 | 17 => packed(input, "sorted sets")?,
        15 | 19 | 21 => {
            stream(input, kind)?;
            "streams"
        }
        26 | 27 if !format.valkey => {
            stream(input, kind)?;
            producers(input)?;
            "streams"
        }
        18 => each(input, "lists", |input| {
            input.length()?;
            input.skip_string()
        })?,
        22 if format.valkey => each(input, "hashes", |input| {
            input.skip_string()?;
            input.skip_string()?;
            input.skip(8)
        })?,
        // From here on the two families give one number to different types.
        _ if format.valkey => return Err(unknown),
        // Hashes whose fields expire. Candidates for Redis 7.4 wrote them without the earliest expiry.
        22 | 24 => {
            input.skip(if kind == 24 { 8 } else { 0 })?;
            each(input, "hashes", |input| {
                input.length()?;
                input.skip_string()?;
                input.skip_string()
            })?
        }
        23 | 25 => {
            input.skip(if kind == 25 { 8 } else { 0 })?;
            packed(input, "hashes")?
        }
        28 => array(input)?,
        // Hashes with a template: its fields or its id, then the values, packed or one by one.
        29 => {
            field_names(input)?;
            packed(input, "hashes")?
        }
        30 => packed(input, "hashes")?,
        31 | 32 => {
            let fields =
                if kind == 31 { field_names(input)? } else { templates.all.get(&input.length()?).map(|it| it.0) };
            (0..fields.ok_or(unknown)?).try_for_each(|_| input.skip_string())?;
            "hashes"
        }
        _ => return Err(unknown),
    })
}

fn each<R: Read>(
    input: &mut RdbInput<R>,
    what: &'static str,
    skip: impl Fn(&mut RdbInput<R>) -> Result<(), RdbError>,
) -> Result<&'static str, RdbError> {
    for _ in 0..input.length()? {
        skip(input)?;
    }
    Ok(what)
}

/// Skips elements of `parts` strings each.
fn strings<R: Read>(input: &mut RdbInput<R>, parts: u8, what: &'static str) -> Result<&'static str, RdbError> {
    each(input, what, |input| (0..parts).try_for_each(|_| input.skip_string()))
}

fn packed<R: Read>(input: &mut RdbInput<R>, what: &'static str) -> Result<&'static str, RdbError> {
    input.skip_string()?;
    Ok(what)
}

fn array<R: Read>(input: &mut RdbInput<R>) -> Result<&'static str, RdbError> {
    let elements = input.length()?;
    // Where the next element is inserted, if any was.
    if input.length()? == 1 {
        input.length()?;
    }
    for _ in 0..elements {
        let (_index, form) = (input.length()?, input.length()?);
        match form {
            0 | 3 => input.skip_string()?,
            1 | 2 => input.skip(8)?,
            _ => return Err(input.damaged("an element of an array makes no sense")),
        }
    }
    Ok("arrays")
}

/// Skips the names of the fields of a hash. Returns their number, if it is written down.
fn field_names<R: Read>(input: &mut RdbInput<R>) -> Result<Option<u64>, RdbError> {
    if input.length()? == 0 {
        // A listpack: four bytes of its size, then two of its count.
        let names = input.string(MAX_VALUE_LEN)?;
        let count = names.get(4..6).map(|count| u16::from_le_bytes([count[0], count[1]]));
        return Ok(count.filter(|count| *count != u16::MAX).map(u64::from));
    }
    let count = input.length()?;
    (0..count).try_for_each(|_| input.skip_string())?;
    Ok(Some(count))
}

/// Skips what modules have noted about the next key.
pub(super) fn key_notes<R: Read>(input: &mut RdbInput<R>) -> Result<(), RdbError> {
    for _ in 0..input.length()? {
        input.skip(4)?;
        module(input)?;
    }
    Ok(())
}

/// Skips a migration of slots into a Valkey: its name, and its ranges.
pub(super) fn slot_import<R: Read>(input: &mut RdbInput<R>) -> Result<&'static str, RdbError> {
    input.skip_string()?;
    each(input, "unfinished imports of slots", |input| lengths(input, 2))
}

/// Skips the parts that a module has written, up to their end mark.
pub(super) fn module<R: Read>(input: &mut RdbInput<R>) -> Result<(), RdbError> {
    loop {
        match input.length()? {
            0 => return Ok(()),
            1 | 2 => drop(input.length()?),
            3 => input.skip(4)?,
            4 => input.skip(8)?,
            5 => input.skip_string()?,
            _ => return Err(input.damaged("the value of a module makes no sense")),
        }
    }
}

fn lengths<R: Read>(input: &mut RdbInput<R>, count: u8) -> Result<(), RdbError> {
    (0..count).try_for_each(|_| input.length().map(drop))
}

fn stream<R: Read>(input: &mut RdbInput<R>, kind: u8) -> Result<(), RdbError> {
    strings(input, 2, "")?;
    // Number of entries and last id; later also the first id, the last deleted id, and all entries ever added.
    lengths(input, if kind == 15 { 3 } else { 8 })?;
    for _ in 0..input.length()? {
        input.skip_string()?;
        lengths(input, if kind == 15 { 2 } else { 3 })?;
        for _ in 0..input.length()? {
            // An id that was delivered, when, and how often.
            input.skip(16 + 8)?;
            input.length()?;
        }
        for _ in 0..input.length()? {
            input.skip_string()?;
            input.skip(if kind >= 21 { 16 } else { 8 })?;
            ids(input)?;
        }
        if kind == 27 {
            // Entries that a consumer gave back.
            ids(input)?;
        }
    }
    Ok(())
}

/// Skips ids of entries.
fn ids<R: Read>(input: &mut RdbInput<R>) -> Result<(), RdbError> {
    let count = input.length()?;
    input.skip(count.saturating_mul(16))
}

/// Skips what a stream remembers of its producers: settings, the last messages of each, and two counters.
pub(super) fn producers<R: Read>(input: &mut RdbInput<R>) -> Result<(), RdbError> {
    lengths(input, 2)?;
    for _ in 0..input.length()? {
        input.dropped = Some("lists of idempotent producers of streams");
        input.skip_string()?;
        for _ in 0..input.length()? {
            input.skip_string()?;
            lengths(input, 2)?;
        }
    }
    lengths(input, 2)
}
