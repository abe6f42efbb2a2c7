//! The fields of an entry. Most entries repeat their field names, so a stream keeps its first few lists of names as
//! *schemas*, which never change.
//!
//! ```text
//!   FF count (len field len value)* len field value   without a schema; the last value needs no length
//!   F8 + index  (len value)* value                    with a schema
//!   (len value)* value                                with the first schema, if that begins with less than F8
//! ```

use super::id::{ShortBytes, take_number};
use super::{EntryId, SCHEMA, StreamView};
use crate::buffer::{self, HeadedBuffer, LONG};
use crate::collection::{CollectionDraft, Element};

const SCHEMAS: usize = 7;
const SCHEMA_BYTES: usize = 512;
const FIRST_TAG: u8 = 0xF8;
/// An entry of up to so many bytes is put together on the stack.
const STACK_BYTES: usize = 512;

fn take_string<'a>(from: &mut &'a [u8]) -> &'a [u8] {
    let len = take_number(from).min(from.len() as u64);
    from.split_off(..len as usize).unwrap_or_default()
}

fn length_of(string: &[u8]) -> ShortBytes {
    ShortBytes::EMPTY.number(string.len() as u64)
}

/// The index of the schema of these fields, which is made if there is room; otherwise [`SCHEMAS`].
fn schema_for(draft: &mut CollectionDraft, pairs: &[&[u8]]) -> usize {
    let (fields, mut index) = (pairs.iter().step_by(2), 0);
    for mut schema in StreamView(draft.view()).stored_schemas() {
        if fields.clone().all(|field| !schema.is_empty() && take_string(&mut schema) == *field) && schema.is_empty() {
            return index;
        }
        index += 1;
    }
    if index == SCHEMAS || fields.clone().map(|field| field.len() + 2).sum::<usize>() > SCHEMA_BYTES {
        return SCHEMAS;
    }
    let schema: Vec<u8> = fields.flat_map(|field| [&length_of(field), *field].concat()).collect();
    draft.put(Element::pair(&[SCHEMA, index as u8], &schema));
    index
}

/// Adds an entry to a stream that has its header. Fields and values take turns in `pairs`, which is not empty.
pub(crate) fn append(draft: &mut CollectionDraft, id: EntryId, pairs: &[&[u8]]) {
    let schema = schema_for(draft, pairs);
    let (last, others) = pairs.split_last().expect("an entry has a field");
    let (most, mut stack) = (pairs.iter().map(|part| part.len() + 5).sum(), [0; STACK_BYTES]);
    let is_one_long_part = most >= LONG && pairs.iter().filter(|part| part.len() >= LONG).count() == 1;
    let mut heap = HeadedBuffer::default();
    if most > STACK_BYTES && !is_one_long_part {
        draft.ready_memory().supply(heap.end(), most);
        buffer::reserve(heap.end(), most);
    }
    let mut len = 0;
    let mut push = |bytes: &[u8]| {
        match most {
            ..=STACK_BYTES => stack[len..][..bytes.len()].copy_from_slice(bytes),
            _ => heap.append(bytes, draft.ready_memory()),
        }
        len += bytes.len();
    };
    push(&[FIRST_TAG + schema as u8]);
    if schema == SCHEMAS {
        push(&ShortBytes::EMPTY.number(pairs.len() as u64 / 2));
    }
    for (_, part) in others.iter().enumerate().filter(|(at, _)| schema == SCHEMAS || at % 2 == 1) {
        push(&length_of(part));
        push(part);
    }
    push(last);
    let value = if most > STACK_BYTES { &heap[..] } else { &stack[..] };
    let start = usize::from(schema == 0 && value[1] < FIRST_TAG);
    if heap.has_room_before() {
        heap.skip(start);
        return draft.put_long(&id.name(), heap);
    }
    draft.put(Element::pair(&id.name(), &value[start..len]));
}

/// The schemas of a stream, which reading its entries needs.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EntrySchemas<'a>([&'a [u8]; SCHEMAS]);

impl<'a> StreamView<'a> {
    fn stored_schemas(self) -> impl Iterator<Item = &'a [u8]> {
        self.0.range(1..1 + SCHEMAS).take_while(|it| it.name.first() == Some(&SCHEMA)).map(|it| it.value)
    }

    pub(crate) fn schemas(self) -> EntrySchemas<'a> {
        let mut schemas = EntrySchemas::default();
        schemas.0.iter_mut().zip(self.stored_schemas()).for_each(|(place, schema)| *place = schema);
        schemas
    }

    pub(crate) fn entry(self, id: EntryId) -> Option<Element<'a>> {
        self.0.get(&id.name())
    }
}

impl<'a> EntrySchemas<'a> {
    /// The fields of an entry, each with its value.
    pub(crate) fn fields(&self, entry: Element<'a>) -> impl ExactSizeIterator<Item = [&'a [u8]; 2]> + Clone + use<'a> {
        let (mut schema, mut rest) = match entry.value {
            [tag @ FIRST_TAG..=u8::MAX, rest @ ..] => (self.0.get(usize::from(tag - FIRST_TAG)).copied(), rest),
            rest => (Some(self.0[0]), rest),
        };
        let count = match schema {
            Some(mut names) => std::iter::from_fn(|| (!names.is_empty()).then(|| take_string(&mut names))).count(),
            None => take_number(&mut rest).min(rest.len() as u64) as usize,
        };
        (0..count).map(move |at| {
            let field = take_string(schema.as_mut().unwrap_or(&mut rest));
            [field, if at + 1 == count { rest } else { take_string(&mut rest) }]
        })
    }
}
