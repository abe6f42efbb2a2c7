//! Reads a value of an RDB file or a `DUMP` into a collection, whatever its encoding.
//!
//! No count is trusted, and the collection's memory has a bound. Reading can pause between elements.
//!
//! Not here: streams (`stream.rs`), the values of modules (`module.rs`), and the forms within one string (`packed/`).

use std::io::Read;

use super::packed::PackedForm::{self, Intset, Listpack, Ziplist, Zipmap};
use super::packed::PackedItems;
use super::skip::HashTemplates;
use super::{MODULE, OWN_CODES, RdbError, RdbInput, expiry, plain_code};
use crate::Millis;
use crate::collection::CollectionKind::{self, Hash, List, Set, SortedSet, Stream};
use crate::collection::{CollectionDraft, Element, PutOutcome};
use crate::work::WorkMeter;

/// The kind of collection that a type code stands for. From 22 on, Redis and Valkey differ.
pub(super) fn kind_of(code: u8, is_valkey: bool) -> Option<CollectionKind> {
    Some(match code {
        OWN_CODES.. => CollectionKind::from_number(code - OWN_CODES).filter(|it| !CollectionKind::ALL.contains(it))?,
        23.. if is_valkey => return None,
        1 | 10 | 14 | 18 => List,
        2 | 11 | 20 => Set,
        3 | 5 | 12 | 17 => SortedSet,
        4 | 9 | 13 | 16 | 22..=25 | 29..=32 => Hash,
        15 | 19 | 21 | 26 | 27 => Stream,
        _ => return None,
    })
}

/// Fills an empty draft of the [right kind](kind_of).
pub(super) struct CollectionDecoder<'a, R> {
    pub(super) input: &'a mut RdbInput<R>,
    pub(super) draft: &'a mut CollectionDraft,
    pub(super) code: u8,
    pub(super) is_valkey: bool,
    pub(super) most_bytes: usize,
    pub(super) meter: WorkMeter,
}

/// The deadline of a field in a form of Redis, which keeps 48 bits of it; 0 = never.
fn deadline_of_redis(moment: u64) -> Option<Millis> {
    (moment < 1 << 48).then_some(moment)
}

fn score(text: &[u8]) -> Option<f64> {
    str::from_utf8(text).ok()?.parse().ok()
}

impl<R: Read> CollectionDecoder<'_, R> {
    pub(super) fn sound<T>(&self, part: Option<T>) -> Result<T, RdbError> {
        part.ok_or_else(|| self.input.damaged("a collection makes no sense"))
    }

    pub(super) fn require(&self, holds: bool) -> Result<(), RdbError> {
        self.sound(holds.then_some(()))
    }

    pub(super) fn string(&mut self) -> Result<Vec<u8>, RdbError> {
        self.input.string(self.most_bytes.min(u32::MAX as usize))
    }

    /// Follows each element. `held` are bytes outside the draft.
    pub(super) async fn step(&mut self, held: usize) -> Result<(), RdbError> {
        self.meter.tick().await;
        let len = self.draft.view().memory_bytes() + held;
        if len > self.most_bytes { Err(RdbError::TooLong { len: len as u64 }) } else { Ok(()) }
    }

    async fn add(&mut self, element: Element<'_>) -> Result<(), RdbError> {
        if self.draft.put(element) != PutOutcome::Added {
            return Err(self.input.damaged("a collection has an element twice"));
        }
        self.step(0).await
    }

    async fn add_scored(&mut self, name: &[u8], score: Option<f64>) -> Result<(), RdbError> {
        let score = self.sound(score.filter(|score| !score.is_nan()))?;
        self.add(Element::scored(name, score)).await
    }

    pub(super) async fn read(mut self, templates: &HashTemplates) -> Result<(), RdbError> {
        self.code = if self.code >= OWN_CODES { plain_code(self.draft.view().kind()) } else { self.code };
        let earliest = if matches!(self.code, 24 | 25) { u64::from_le_bytes(self.input.array()?) } else { 1 };
        match self.code {
            MODULE => {
                let id = self.input.length()?;
                self.module(id).await?.map_err(|_| self.input.damaged("the value of a module is of no use"))
            }
            9 => self.packed(Zipmap).await,
            10 | 12 | 13 => self.packed(Ziplist).await,
            11 => self.packed(Intset).await,
            16 | 17 | 20 | 23 | 25 => self.packed(Listpack).await,
            15 | 19 | 21 | 26 | 27 => self.stream().await,
            29..=32 => self.templated(templates).await,
            _ => {
                for _ in 0..self.input.length()? {
                    self.counted(earliest).await?;
                }
                Ok(())
            }
        }
    }

    /// One of the parts that follow a count: an element, or a node of a list.
    async fn counted(&mut self, earliest: u64) -> Result<(), RdbError> {
        let has_number = matches!((self.code, self.is_valkey), (18, _) | (22 | 24, false));
        let mut deadline = match (self.code, if has_number { self.input.length()? } else { 0 }) {
            (14, _) => return self.packed(Ziplist).await,
            (18, 2) => return self.packed(Listpack).await,
            (18, container) => self.sound((container == 1).then_some(0))?,
            (_, 0) => 0,
            (_, offset) => self.sound(deadline_of_redis(earliest.wrapping_add(offset - 1)))?,
        };
        let name = self.string()?;
        let score = match self.code {
            1 | 2 | 18 => return self.add(Element::plain(&name)).await,
            3 => match self.input.array()? {
                [255] => Some(f64::NEG_INFINITY),
                [254] => Some(f64::INFINITY),
                [253] => None,
                [len] => score(&self.input.bytes(len.into())?),
            },
            5 => Some(f64::from_le_bytes(self.input.array()?)),
            _ => {
                let value = self.string()?;
                if self.code == 22 && self.is_valkey {
                    let moment = i64::from_le_bytes(self.input.array()?);
                    deadline = self.sound((moment >= -1).then(|| expiry(moment)))?;
                }
                return self.add(Element::pair(&name, &value).until(deadline)).await;
            }
        };
        self.add_scored(&name, score).await
    }

    async fn packed(&mut self, form: PackedForm) -> Result<(), RdbError> {
        let (bytes, kind) = (self.string()?, self.draft.view().kind());
        let mut items = self.sound(PackedItems::new(form, &bytes))?;
        while !items.is_done() {
            let name = self.sound(items.item())?;
            match kind {
                SortedSet => self.add_scored(&name, items.item().and_then(|text| score(&text))).await?,
                Hash => {
                    let value = self.sound(items.item())?;
                    let deadline = if self.code >= 23 { items.natural().and_then(deadline_of_redis) } else { Some(0) };
                    self.add(Element::pair(&name, &value).until(self.sound(deadline)?)).await?;
                }
                _ => self.add(Element::plain(&name)).await?,
            }
        }
        Ok(())
    }

    /// A hash whose field names come first, or are those of a template. Packed values begin with the template's ID.
    async fn templated(&mut self, templates: &HashTemplates) -> Result<(), RdbError> {
        let own = match self.code {
            30 | 32 => None,
            _ => Some(match self.input.length()? {
                0 => self.string()?,
                1 => HashTemplates::names(self.input, self.most_bytes)?.1,
                _ => return self.require(false),
            }),
        };
        let packed = if self.code <= 30 { Some(self.string()?) } else { None };
        let mut values = packed.as_ref().map(|bytes| self.sound(PackedItems::new(Listpack, bytes))).transpose()?;
        let id = match &mut values {
            Some(values) => self.sound(values.number())? as u64,
            None if own.is_none() => self.input.length()?,
            None => 0,
        };
        let names = self.sound(own.as_deref().or(templates.names_of(id)))?;
        let mut names = self.sound(PackedItems::new(Listpack, names))?;
        while !names.is_done() {
            let name = self.sound(names.item())?;
            let value = match &mut values {
                Some(values) => self.sound(values.item())?,
                None => self.string()?.into(),
            };
            self.add(Element::pair(&name, &value)).await?;
        }
        self.require(values.is_none_or(|values| values.is_done()))
    }
}
