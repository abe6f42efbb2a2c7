//! Turns the values of a document into its terms, with the places of its words, and into its vectors.
//!
//! The result depends only on the definition and the values. An index keeps it: to take the document out again, to
//! score it, and to judge a few candidates without reading long lists of the dictionary.
//!
//! Positions count the words that are no stop words, and run on from one text field into the next, as in Redis.

use std::borrow::Cow;
use std::cmp::Ordering;
use std::ops::Range;

use rkyv::{Archive, Deserialize, Serialize};
use xxhash_rust::xxh3::Xxh3Default;

use crate::definition::{SchemaField, SchemaFieldKind};
use crate::error::shown;
use crate::geo::IndexedPoint;
use crate::json_items::{JsonItems, copied, first_as_text, string_of};
use crate::options::number_of;
use crate::text::{MOST_WORD_BYTES, StemLanguage, is_word_byte, push_lowered, take_word};
use crate::{IndexDefinition, SearchError, SearchMeter, Vector, VectorSchema, sort_long_items, term};

/// The indexed values of one document, together.
const MOST_VALUE_BYTES: usize = 16 << 20;
/// The words, tags, numbers and points of one document, together.
const MOST_OCCURRENCES: usize = 1 << 20;
/// The memory of the vectors of one document in all fields, with their links in graphs.
const MOST_VECTOR_BYTES: usize = 16 << 20;
/// Only the beginning of a text decides its order.
const MOST_SORTED_BYTES: usize = 4096;
/// The positions between two texts of a JSON array, so that no phrase spans them.
const GAP_BETWEEN_TEXTS: u32 = 100;
const LEAST_STEMMED_LETTERS: usize = 4;
/// A place is `position << FIELD_BITS | the number of the text field`.
pub(crate) const FIELD_BITS: u32 = 7;
/// Lengths are whole multiples of the inverse of this, so that their sum does not depend on the order of documents.
pub(crate) const LENGTH_SCALE: f64 = 1024.0;

/// What a document is sorted by. All values of one field are of one kind.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) enum SortValue {
    Number(f64),
    Text(Vec<u8>),
}

impl SortValue {
    /// The sort value of a field whose input has this value: that of its first item.
    pub(crate) async fn of(
        definition: &IndexDefinition,
        field: &SchemaField,
        value: Option<&[u8]>,
        meter: &mut SearchMeter,
    ) -> Option<SortValue> {
        let text = match FieldItems::new(definition, value?).next(meter).await? {
            FieldItem::Text(text) => text,
            FieldItem::Other(text) => Cow::Borrowed(text),
        };
        let beginning = &text[..text.len().min(MOST_SORTED_BYTES)];
        meter.spend(4 + beginning.len() / 4).await;
        Some(match field.kind {
            SchemaFieldKind::Numeric => SortValue::Number(number_of(&text)? + 0.0),
            _ if field.is_sortable && !field.is_sorted_raw => SortValue::Text(crate::text::lowered(beginning)),
            _ => SortValue::Text(beginning.to_vec()),
        })
    }

    /// Whether an index has the sort values of a field. The others are read from the documents.
    pub(crate) fn is_kept(field: &SchemaField) -> bool {
        field.is_sortable || field.kind == SchemaFieldKind::Numeric
    }

    pub(crate) fn compare(&self, other: &SortValue) -> Ordering {
        match (self, other) {
            (SortValue::Number(own), SortValue::Number(other)) => own.total_cmp(other),
            (SortValue::Text(own), SortValue::Text(other)) => own.cmp(other),
            (SortValue::Number(_), SortValue::Text(_)) => Ordering::Less,
            (SortValue::Text(_), SortValue::Number(_)) => Ordering::Greater,
        }
    }

    pub(crate) fn bytes(&self) -> usize {
        if let SortValue::Text(text) = self { text.len() } else { 0 }
    }
}

/// All that an index knows of a document, but its vectors.
#[derive(Debug, Default)]
pub(crate) struct AnalysedDocument {
    /// Its distinct terms, ascending, one behind the other.
    text: Box<[u8]>,
    /// For each term, where it ends in `text`, and where its places end in `places`.
    ends: Box<[[u32; 2]]>,
    /// Ascending for each word and stem. Other terms have none.
    places: Box<[u32]>,
    /// By the number of the field, ascending.
    sort_values: Box<[(usize, SortValue)]>,
    /// A hash of the value of each vector field, by its number. An unchanged vector stays in its graph.
    pub(crate) vector_hashes: Box<[(usize, u128)]>,
    pub(crate) payload: Option<Box<[u8]>>,
    /// The sum of the weights of its words, times [`LENGTH_SCALE`].
    pub(crate) length: u64,
    /// The greatest sum of weights that one word has.
    pub(crate) most_frequency: f64,
    pub(crate) score: f64,
}

/// The vectors of a document, for each vector field that has some, by its number.
pub(crate) type DocumentVectors = Vec<(usize, Vec<Vector>)>;

/// Why no query finds a document.
#[derive(Debug)]
pub(crate) enum DocumentRefusal {
    /// The `FILTER` of the definition rejects it.
    Filtered,
    /// It cannot be indexed, for this reason.
    Failed(String),
}

impl DocumentRefusal {
    /// The reason of a failure.
    pub(crate) fn failure(&self) -> Option<&String> {
        if let DocumentRefusal::Failed(reason) = self { Some(reason) } else { None }
    }
}

impl AnalysedDocument {
    /// The filter comes first, so a document that it rejects may have any values.
    pub(crate) async fn of(
        definition: &IndexDefinition,
        key: &[u8],
        values: &[Option<Vec<u8>>],
        meter: &mut SearchMeter,
    ) -> Result<(AnalysedDocument, DocumentVectors), DocumentRefusal> {
        if let Some(filter) = &definition.filter {
            let failure = |error: SearchError| DocumentRefusal::Failed(format!("{} in the FILTER", error.reason()));
            if !filter.admits(key, values, meter).await.map_err(failure)? {
                return Err(DocumentRefusal::Filtered);
            }
        }
        AnalysedDocument::of_admitted(definition, values, meter).await.map_err(DocumentRefusal::Failed)
    }

    /// # Errors
    /// The reason why the document cannot be indexed.
    async fn of_admitted(
        definition: &IndexDefinition,
        values: &[Option<Vec<u8>>],
        meter: &mut SearchMeter,
    ) -> Result<(AnalysedDocument, DocumentVectors), String> {
        let value = |input: usize| values.get(input).and_then(Option::as_deref);
        let inputs = definition.fields.iter().map(|field| field.input).chain(definition.payload_input);
        if inputs.filter_map(value).map(<[u8]>::len).sum::<usize>() > MOST_VALUE_BYTES {
            return Err(format!("The indexed values have more than {MOST_VALUE_BYTES} bytes"));
        }
        let (mut found, mut vectors) = (TermOccurrences::default(), Vec::new());
        let (mut sort_values, mut vector_hashes, mut vector_room) = (Vec::new(), Vec::new(), MOST_VECTOR_BYTES);
        for (number, field) in definition.fields.iter().enumerate() {
            meter.spend(4).await;
            let failure = |why: String| format!("{why} in the field `{}`", shown(&field.name));
            let Some(value) = value(field.input) else {
                if field.indexes_missing {
                    found.push(&term::missing_term(number), b"", 0).map_err(failure)?;
                }
                continue;
            };
            match &field.kind {
                _ if !field.is_indexed => {}
                SchemaFieldKind::Vector(schema) => {
                    let own = vectors_of(definition, schema, value, &mut vector_room, meter).await;
                    vectors.push((number, own.map_err(failure)?));
                    let mut hash = Xxh3Default::new();
                    hash_with_pauses(&mut hash, value, meter).await;
                    vector_hashes.push((number, hash.digest128()));
                }
                _ => found.add_field(definition, number, value, meter).await.map_err(failure)?,
            }
            if SortValue::is_kept(field) {
                sort_values.extend(SortValue::of(definition, field, Some(value), meter).await.map(|own| (number, own)));
            }
        }

        let mut special = [None, None, None];
        let inputs = [definition.language_input, definition.score_input, definition.payload_input];
        for (text, input) in special.iter_mut().zip(inputs) {
            *text = match input.and_then(value) {
                Some(value) if definition.is_json() => first_as_text(value, meter).await,
                Some(value) => Some(copied(value, meter).await),
                None => None,
            };
        }
        let [language, score, payload] = special;
        let language = language.filter(|name| !name.is_empty()).map(|name| StemLanguage::parse(&name)).transpose();
        let language = language.map_err(|error| format!("{} in the LANGUAGE_FIELD", error.reason()))?;
        let language = language.unwrap_or(definition.language);
        let score = score.filter(|score| !score.is_empty()).map(|score| {
            let refusal = || format!("`{}` in the SCORE_FIELD is no number from 0 to 1", shown(&score));
            number_of(&score).filter(|score| (0.0..=1.0).contains(score)).ok_or_else(refusal)
        });
        let score = score.transpose()?;
        let document = AnalysedDocument {
            sort_values: sort_values.into(),
            vector_hashes: vector_hashes.into(),
            payload: payload.map(Vec::into_boxed_slice),
            score: score.unwrap_or(definition.score),
            ..found.into_document(definition, language, meter).await
        };
        Ok((document, vectors))
    }

    pub(crate) fn term_count(&self) -> usize {
        self.ends.len()
    }

    pub(crate) fn place_count(&self) -> usize {
        self.places.len()
    }

    fn span(&self, at: usize, part: usize) -> Range<usize> {
        at.checked_sub(1).map_or(0, |before| self.ends[before][part] as usize)..self.ends[at][part] as usize
    }

    pub(crate) fn term(&self, at: usize) -> &[u8] {
        &self.text[self.span(at, 0)]
    }

    pub(crate) fn places(&self, at: usize) -> &[u32] {
        &self.places[self.span(at, 1)]
    }

    /// The number of its terms that are less than this one.
    pub(crate) fn terms_below(&self, term: &[u8]) -> usize {
        let (mut low, mut high) = (0, self.ends.len());
        while low < high {
            let middle = low.midpoint(high);
            if self.term(middle) < term { low = middle + 1 } else { high = middle }
        }
        low
    }

    pub(crate) fn sort_value(&self, field: usize) -> Option<&SortValue> {
        self.sort_values.binary_search_by_key(&field, |own| own.0).ok().map(|at| &self.sort_values[at].1)
    }

    /// What it has allocated.
    pub(crate) fn heap_bytes(&self) -> usize {
        let lists = [self.text.len(), size_of_val(&*self.ends), size_of_val(&*self.places)];
        let rare = [size_of_val(&*self.sort_values), size_of_val(&*self.vector_hashes)];
        let texts = self.sort_values.iter().map(|own| own.1.bytes()).chain(self.payload.as_deref().map(<[u8]>::len));
        lists.into_iter().chain(rare).chain(texts).map(|bytes| bytes.next_multiple_of(16)).sum()
    }
}

/// A hash of the values of a document. If two are equal, no query can tell the documents apart.
pub(crate) async fn fingerprint_of(values: &[Option<Vec<u8>>], meter: &mut SearchMeter) -> u128 {
    let mut hash = Xxh3Default::new();
    for value in values {
        hash.update(&value.as_ref().map_or(u64::MAX, |value| value.len() as u64).to_le_bytes());
        hash_with_pauses(&mut hash, value.as_deref().unwrap_or_default(), meter).await;
    }
    hash.digest128()
}

async fn hash_with_pauses(hash: &mut Xxh3Default, bytes: &[u8], meter: &mut SearchMeter) {
    for chunk in bytes.chunks(64 << 10) {
        hash.update(chunk);
        meter.spend(2 + chunk.len() / 64).await;
    }
}

/// One value of a field.
enum FieldItem<'a> {
    /// The field of a hash, or the content of a JSON string.
    Text(Cow<'a, [u8]>),
    /// The text of another JSON value.
    Other(&'a [u8]),
}

/// The values of a field. A path may have several matches, and each may be an array of values; `null` is skipped.
enum FieldItems<'a> {
    Hash(Option<&'a [u8]>),
    Json { matches: JsonItems<'a>, array: JsonItems<'a> },
}

impl<'a> FieldItems<'a> {
    fn new(definition: &IndexDefinition, value: &'a [u8]) -> FieldItems<'a> {
        match definition.source() {
            crate::DocumentSource::Hash => FieldItems::Hash(Some(value)),
            crate::DocumentSource::Json => {
                FieldItems::Json { matches: JsonItems::of(value), array: JsonItems::of(b"") }
            }
        }
    }

    async fn next(&mut self, meter: &mut SearchMeter) -> Option<FieldItem<'a>> {
        let (matches, array) = match self {
            FieldItems::Hash(value) => return value.take().map(|text| FieldItem::Text(Cow::Borrowed(text))),
            FieldItems::Json { matches, array } => (matches, array),
        };
        loop {
            match array.next(meter).await {
                None => *array = JsonItems::of(matches.next(meter).await?),
                Some(b"null") => {}
                Some(item) => {
                    return Some(string_of(item, meter).await.map_or(FieldItem::Other(item), FieldItem::Text));
                }
            }
        }
    }
}

/// `room` has the bytes that the vectors of the document may still take.
async fn vectors_of(
    definition: &IndexDefinition,
    schema: &VectorSchema,
    value: &[u8],
    room: &mut usize,
    meter: &mut SearchMeter,
) -> Result<Vec<Vector>, String> {
    let reason = |error: SearchError| error.reason();
    let mut count_one = || {
        let refusal = || format!("The vectors of the document would take more than {MOST_VECTOR_BYTES} bytes");
        room.checked_sub(schema.indexed_bytes()).map(|left| *room = left).ok_or_else(refusal)
    };
    if !definition.is_json() {
        count_one()?;
        meter.spend(schema.dimensions() / 4).await;
        return Ok(vec![schema.vector_of_field(value).map_err(reason)?]);
    }
    let (mut matches, mut vectors, mut numbers) = (JsonItems::of(value), Vec::new(), Vec::new());
    while let Some(item) = matches.next(meter).await {
        if item == b"null" {
            continue;
        } else if !item.starts_with(b"[") {
            return Err("A vector is no array".into());
        }
        count_one()?;
        let mut elements = JsonItems::of(item);
        numbers.clear();
        while numbers.len() <= schema.dimensions()
            && let Some(element) = elements.next(meter).await
        {
            numbers.push(number_of(element).ok_or("An element of a vector is no number")?);
            meter.spend(3).await;
        }
        vectors.push(schema.vector_of_numbers(&numbers).map_err(reason)?);
    }
    Ok(vectors)
}

/// One occurrence of a term: where its bytes are, and its place.
#[derive(Clone, Copy)]
struct TermOccurrence {
    start: u32,
    end: u32,
    place: u32,
}

impl TermOccurrence {
    fn term(self, bytes: &[u8]) -> &[u8] {
        &bytes[self.start as usize..self.end as usize]
    }
}

/// The terms of a document in the order in which they were found.
#[derive(Default)]
struct TermOccurrences {
    bytes: Vec<u8>,
    list: Vec<TermOccurrence>,
    /// The position of the next word.
    position: u32,
}

impl TermOccurrences {
    fn push(&mut self, head: &[u8], rest: &[u8], place: u32) -> Result<(), String> {
        if rest.len() > MOST_WORD_BYTES {
            // No query can name it, and the rest of its document must still be found.
            return Ok(());
        } else if self.list.len() >= MOST_OCCURRENCES || self.position >= 1 << (32 - FIELD_BITS) {
            return Err("The document has too many words and values".into());
        }
        let start = self.bytes.len() as u32;
        self.bytes.extend_from_slice(head);
        self.bytes.extend_from_slice(rest);
        self.list.push(TermOccurrence { start, end: self.bytes.len() as u32, place });
        Ok(())
    }

    async fn add_field(
        &mut self,
        definition: &IndexDefinition,
        number: usize,
        value: &[u8],
        meter: &mut SearchMeter,
    ) -> Result<(), String> {
        let (field, mut items, mut is_first) = (&definition.fields[number], FieldItems::new(definition, value), true);
        while let Some(item) = items.next(meter).await {
            meter.spend(8).await;
            let parsed = |text| number_of(text).ok_or_else(|| format!("Invalid numeric value `{}`", shown(text)));
            match (&field.kind, &item) {
                (SchemaFieldKind::Text { number, .. }, FieldItem::Text(text)) => {
                    if !std::mem::take(&mut is_first) {
                        self.position = self.position.saturating_add(GAP_BETWEEN_TEXTS);
                    }
                    if text.is_empty() && field.indexes_empty {
                        self.push(&term::WORD, b"", self.position << FIELD_BITS | *number as u32)?;
                    }
                    self.add_words(definition, *number, text, meter).await?;
                }
                (SchemaFieldKind::Tag { .. }, FieldItem::Text(text)) => {
                    self.add_tags(field, number, text, meter).await?
                }
                (SchemaFieldKind::Tag { .. }, FieldItem::Other(text @ (b"true" | b"false"))) => {
                    self.push(&term::tag_head(number), text, 0)?;
                }
                (SchemaFieldKind::Numeric, FieldItem::Text(text)) if !definition.is_json() => {
                    self.push(&term::number_term(number, parsed(text)?), b"", 0)?;
                }
                (SchemaFieldKind::Numeric, FieldItem::Other(text)) => {
                    self.push(&term::number_term(number, parsed(text)?), b"", 0)?;
                }
                (SchemaFieldKind::Geo, FieldItem::Text(text)) => {
                    let point = IndexedPoint::parse(text).ok_or_else(|| format!("Invalid point `{}`", shown(text)))?;
                    self.push(&term::point_term(number, point), b"", 0)?;
                }
                (kind, _) => return Err(format!("Invalid JSON type for {}", kind.name())),
            }
        }
        Ok(())
    }

    async fn add_words(
        &mut self,
        definition: &IndexDefinition,
        text_field: usize,
        mut text: &[u8],
        meter: &mut SearchMeter,
    ) -> Result<(), String> {
        let mut word = Vec::new();
        while let [first, ..] = *text {
            let (before, goes_on) =
                (text.len(), word.len() > MOST_WORD_BYTES && (is_word_byte(first) || first == b'\\'));
            take_word(&mut text, &mut word);
            if !goes_on && !word.is_empty() && !definition.is_stop_word(&word) {
                self.push(&term::WORD, &word, self.position << FIELD_BITS | text_field as u32)?;
                self.position += 1;
            }
            meter.spend(6 + (before - text.len()) / 2).await;
        }
        Ok(())
    }

    async fn add_tags(
        &mut self,
        field: &SchemaField,
        number: usize,
        text: &[u8],
        meter: &mut SearchMeter,
    ) -> Result<(), String> {
        let SchemaFieldKind::Tag { separator, is_case_sensitive } = field.kind else { return Ok(()) };
        let (mut rest, mut lower) = (Some(text), Vec::new());
        while let Some(text) = rest {
            let end = separator.and_then(|separator| memchr::memchr(separator, text));
            let whole = &text[..end.unwrap_or(text.len())];
            rest = end.map(|end| &text[end + 1..]);
            let mut tag =
                if separator.is_some() && whole.len() <= MOST_WORD_BYTES { whole.trim_ascii() } else { whole };
            if !is_case_sensitive && tag.len() <= MOST_WORD_BYTES {
                lower.clear();
                push_lowered(tag, &mut lower);
                tag = &lower;
            }
            if !tag.is_empty() || field.indexes_empty {
                self.push(&term::tag_head(number), tag, 0)?;
            }
            meter.spend(4 + whole.len() / 2).await;
        }
        Ok(())
    }

    async fn sort(&mut self, meter: &mut SearchMeter) {
        let bytes = &self.bytes;
        let compare = |a: &TermOccurrence, b: &TermOccurrence| (a.term(bytes), a.place).cmp(&(b.term(bytes), b.place));
        if self.list.len() <= 2048 && bytes.len() <= 64 << 10 {
            self.list.sort_unstable_by(compare);
            meter.spend(self.list.len() * 8).await;
        } else {
            sort_long_items(&mut self.list, meter, |own| own.term(bytes).len(), compare).await;
        }
    }

    async fn into_document(
        mut self,
        definition: &IndexDefinition,
        language: StemLanguage,
        meter: &mut SearchMeter,
    ) -> AnalysedDocument {
        let stemmed =
            definition.text_fields(|field| matches!(field.kind, SchemaFieldKind::Text { is_stemmed: true, .. }));
        let (mut packed, mut stems) = (PackedTerms::default(), TermOccurrences::default());
        let (mut length, mut most_frequency) = (0.0, 0.0_f64);
        self.sort(meter).await;
        packed.append(&self, meter).await;
        let mut starts = [0, 0];
        for &[text_end, places_end] in &packed.ends {
            let term = &packed.text[starts[0] as usize..text_end as usize];
            let places = &packed.places[starts[1] as usize..places_end as usize];
            starts = [text_end, places_end];
            meter.spend(1 + places.len() / 2).await;
            let Some(word) = term.strip_prefix(&term::WORD).filter(|word| !word.is_empty()) else { continue };
            let frequency: f64 = places.iter().map(|place| definition.text_weights[field_of(*place)]).sum();
            (length, most_frequency) = (length + frequency, most_frequency.max(frequency));

            let mut places = places.iter().filter(|place| stemmed >> field_of(**place) & 1 == 1).peekable();
            let is_long = word.iter().filter(|byte| **byte & 0xc0 != 0x80).nth(LEAST_STEMMED_LETTERS - 1).is_some();
            if is_long && places.peek().is_some() {
                if let Cow::Owned(stem) = language.stem(word) {
                    let start = stems.bytes.len() as u32;
                    stems.bytes.extend(term::STEM.iter().chain(&stem));
                    let end = stems.bytes.len() as u32;
                    stems.list.extend(places.map(|&place| TermOccurrence { start, end, place }));
                }
                meter.spend(50).await;
            }
        }
        stems.sort(meter).await;
        packed.append(&stems, meter).await;
        AnalysedDocument {
            text: packed.text.into(),
            ends: packed.ends.into(),
            places: packed.places.into(),
            length: (length * LENGTH_SCALE).round() as u64,
            most_frequency,
            ..AnalysedDocument::default()
        }
    }
}

/// The number of the text field of a place.
pub(crate) fn field_of(place: u32) -> usize {
    (place & ((1 << FIELD_BITS) - 1)) as usize
}

/// The lists of an [`AnalysedDocument`] while they grow.
#[derive(Default)]
struct PackedTerms {
    text: Vec<u8>,
    ends: Vec<[u32; 2]>,
    places: Vec<u32>,
}

impl PackedTerms {
    /// The occurrences are sorted, and their terms are greater than all that it has.
    async fn append(&mut self, found: &TermOccurrences, meter: &mut SearchMeter) {
        let mut last: &[u8] = &[];
        for occurrence in &found.list {
            let term = occurrence.term(&found.bytes);
            if term != last {
                self.text.extend_from_slice(term);
                self.ends.push([self.text.len() as u32, self.places.len() as u32]);
                last = term;
            }
            if term[0] >= term::WORD[0] {
                self.places.push(occurrence.place);
                self.ends.last_mut().expect("no term is empty")[1] += 1;
            }
            meter.spend(2 + term.len() / 64).await;
        }
    }
}
