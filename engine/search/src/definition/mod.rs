//! The definition of an index: what `FT.CREATE`, `FT.ALTER` and `FT.SYNUPDATE` say. A changed one is another.

mod field;
mod synonyms;

use std::collections::BTreeMap;

pub(crate) use field::{MOST_WEIGHT, SchemaField, SchemaFieldKind};
use synonyms::SynonymGroups;
use xxhash_rust::xxh3::Xxh3Default;

use crate::aggregate::DocumentFilter;
use crate::error::shown;
use crate::options::{OptionReader, bad_option, check_size, unknown_option};
use crate::text::{DEFAULT_STOP_WORDS, StemLanguage, lowered};
use crate::{ReplyValue, SearchError};

const MOST_FIELDS: usize = 1024;
/// A set of text fields is a `u128`.
const MOST_TEXT_FIELDS: usize = 128;
/// Each write of a key is compared with all prefixes.
const MOST_PREFIXES: usize = 128;
const MOST_NAME_BYTES: usize = 1024;
/// These two hold for the canonical form too, so that it can always be read again.
const MOST_ARGUMENTS: usize = 32_768;
const MOST_BYTES: usize = 512 << 10;
/// Options that save memory in Redis. They change no result here, and `FT.INFO` shows them.
const HINTS: [&str; 3] = ["MAXTEXTFIELDS", "NOHL", "NOOFFSETS"];

/// The type of the keys that an index has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DocumentSource {
    /// Hashes.
    Hash,
    /// JSON documents.
    Json,
}

/// Which keys an index has, and what it knows of them.
#[derive(Clone, Debug, PartialEq)]
pub struct IndexDefinition {
    name: Vec<u8>,
    source: DocumentSource,
    prefixes: Vec<Vec<u8>>,
    inputs: Vec<Vec<u8>>,
    field_numbers: BTreeMap<Vec<u8>, usize>,
    pub(crate) fields: Vec<SchemaField>,
    /// The weight of each text field, by its number.
    pub(crate) text_weights: Vec<f64>,
    pub(crate) language: StemLanguage,
    pub(crate) score: f64,
    /// The inputs that have a document's own language, score and payload.
    pub(crate) language_input: Option<usize>,
    pub(crate) score_input: Option<usize>,
    pub(crate) payload_input: Option<usize>,
    /// Ascending; `None` stands for the default list.
    pub(crate) stop_words: Option<Vec<Vec<u8>>>,
    /// The inputs that only it reads are the last ones.
    pub(crate) filter: Option<DocumentFilter>,
    pub(crate) synonym_groups: SynonymGroups,
    pub(crate) hints: Vec<&'static str>,
    /// A hash of the canonical form. A core answers only questions about the definition that it has.
    pub(crate) fingerprint: u64,
}

impl IndexDefinition {
    /// Reads the arguments behind `FT.CREATE`, the name first. It does not look into JSON paths.
    ///
    /// # Errors
    /// An argument is wrong, not supported or beyond a limit.
    pub fn parse(arguments: &[&[u8]]) -> Result<IndexDefinition, SearchError> {
        check_size(arguments, MOST_ARGUMENTS, MOST_BYTES)?;
        let mut words = OptionReader { rest: arguments };
        let mut definition = IndexDefinition {
            name: words.value("FT.CREATE")?.to_vec(),
            source: DocumentSource::Hash,
            prefixes: Vec::new(),
            inputs: Vec::new(),
            field_numbers: BTreeMap::new(),
            fields: Vec::new(),
            text_weights: Vec::new(),
            language: StemLanguage::ENGLISH,
            score: 1.0,
            language_input: None,
            score_input: None,
            payload_input: None,
            stop_words: None,
            filter: None,
            synonym_groups: SynonymGroups::default(),
            hints: Vec::new(),
            fingerprint: 0,
        };
        if definition.name.len() > MOST_NAME_BYTES {
            return Err(SearchError::new(format!("ERR the name of an index may have at most {MOST_NAME_BYTES} bytes")));
        }
        let mut special = [None; 4];
        while !words.takes("SCHEMA") {
            definition.read_option(&mut words, &mut special)?;
        }
        let [identifiers @ .., filter] = special;
        [definition.language_input, definition.score_input, definition.payload_input] =
            identifiers.map(|identifier| identifier.map(|identifier| definition.input_for(identifier)));
        if definition.prefixes.len() > MOST_PREFIXES {
            return Err(bad_option("PREFIX", &format!("an index may have at most {MOST_PREFIXES}")));
        } else if definition.prefixes.is_empty() {
            definition.prefixes.push(Vec::new());
        }
        definition.hints.sort_unstable();
        definition.hints.dedup();
        definition.synonym_groups.settle()?;
        definition.with_fields(words, filter)
    }

    /// `special` gets the identifiers of a document's language, score and payload, and then the filter.
    fn read_option<'a>(
        &mut self,
        words: &mut OptionReader<'a>,
        special: &mut [Option<&'a [u8]>; 4],
    ) -> Result<(), SearchError> {
        let option = words.keyword();
        let word = words.next().ok_or_else(|| SearchError::new("ERR No schema found"))?;
        let refused = |why| Err(SearchError::unsupported(&format!("{option} in FT.CREATE"), why));
        match option.as_str() {
            "ON" if words.takes("HASH") => self.source = DocumentSource::Hash,
            "ON" if words.takes("JSON") => self.source = DocumentSource::Json,
            "ON" => return Err(bad_option("ON", "it needs HASH or JSON")),
            "PREFIX" => self.prefixes.extend(words.list("PREFIX")?.iter().map(|prefix| prefix.to_vec())),
            "LANGUAGE" => self.language = StemLanguage::parse(words.value("LANGUAGE")?)?,
            "SCORE" => self.score = words.number("SCORE", 1.0)?,
            "LANGUAGE_FIELD" => special[0] = Some(words.value(&option)?),
            "SCORE_FIELD" => special[1] = Some(words.value(&option)?),
            "PAYLOAD_FIELD" => special[2] = Some(words.value(&option)?),
            "FILTER" if special[3].is_some() => return Err(bad_option("FILTER", "an index has only one")),
            "FILTER" => special[3] = Some(words.value(&option)?),
            "STOPWORDS" => {
                let mut list: Vec<Vec<u8>> = words.list("STOPWORDS")?.iter().map(|word| lowered(word)).collect();
                list.sort_unstable();
                list.dedup();
                self.stop_words = Some(list);
            }
            // Redis has no such option. With it, one command says all of a definition.
            "SYNONYMS" => self.synonym_groups.add(&option, words.value(&option)?, words.list(&option)?)?,
            // Every index keeps the set of its documents.
            "INDEXALL" if words.takes("ENABLE") || words.takes("DISABLE") => {}
            "SKIPINITIALSCAN" => return refused("an index has all keys with its prefixes, also after a restart"),
            "TEMPORARY" => return refused("drop the index with FT.DROPINDEX"),
            "NOFIELDS" | "NOFREQS" => return refused("an index always knows the fields and frequencies of its words"),
            _ => self.hints.push(HINTS.into_iter().find(|hint| *hint == option).ok_or_else(|| unknown_option(word))?),
        }
        Ok(())
    }

    /// This definition with more fields. The arguments are those behind the name in `FT.ALTER`.
    ///
    /// # Errors
    /// As for [`IndexDefinition::parse`].
    pub fn altered(&self, arguments: &[&[u8]]) -> Result<IndexDefinition, SearchError> {
        check_size(arguments, MOST_ARGUMENTS, MOST_BYTES)?;
        let mut words = OptionReader { rest: arguments };
        if words.takes("SKIPINITIALSCAN") {
            return Err(SearchError::unsupported("SKIPINITIALSCAN in FT.ALTER", "an altered index is built anew"));
        } else if !words.takes("SCHEMA") || !words.takes("ADD") {
            return Err(bad_option("FT.ALTER", "SCHEMA ADD must follow the name of the index"));
        }
        // A new field may be one that the filter names, so the filter is read again.
        let mut definition = self.clone();
        let special = [self.language_input, self.score_input, self.payload_input].into_iter().flatten();
        let last = self.fields.iter().map(|field| field.input).chain(special).max();
        definition.inputs.truncate(last.map_or(0, |last| last + 1));
        definition.with_fields(words, self.filter.as_ref().map(DocumentFilter::text))
    }

    /// This definition with more words in a group of synonyms. The arguments are those behind the name in
    /// `FT.SYNUPDATE`.
    ///
    /// # Errors
    /// An argument is missing, or a limit is exceeded.
    pub fn with_synonyms(&self, arguments: &[&[u8]]) -> Result<IndexDefinition, SearchError> {
        check_size(arguments, MOST_ARGUMENTS, MOST_BYTES)?;
        let (mut words, mut definition) = (OptionReader { rest: arguments }, self.clone());
        let group = words.value("FT.SYNUPDATE")?;
        if words.takes("SKIPINITIALSCAN") {
            return Err(SearchError::unsupported("SKIPINITIALSCAN in FT.SYNUPDATE", "synonyms hold for all documents"));
        }
        definition.synonym_groups.add("FT.SYNUPDATE", group, words.rest)?;
        definition.synonym_groups.settle()?;
        definition.with_fingerprint()
    }

    /// The reply of `FT.SYNDUMP`: each word with the names of its groups, all ascending.
    pub fn synonyms(&self, is_resp3: bool) -> ReplyValue {
        let words = self.synonym_groups.listed();
        if is_resp3 {
            ReplyValue::Map(words.collect())
        } else {
            ReplyValue::Array(words.flat_map(<[ReplyValue; 2]>::from).collect())
        }
    }

    fn with_fields(mut self, mut words: OptionReader, filter: Option<&[u8]>) -> Result<IndexDefinition, SearchError> {
        if words.rest.is_empty() {
            return Err(SearchError::new("ERR Fields arguments are missing"));
        }
        while !words.rest.is_empty() {
            let mut field = SchemaField::parse(&mut words, self.source == DocumentSource::Json)?;
            if self.field_numbers.insert(field.name.clone(), self.fields.len()).is_some() {
                return Err(SearchError::new(format!("ERR Duplicate field in schema - {}", shown(&field.name))));
            }
            if let Some(before) = self.fields.last() {
                field.check_behind(before, self.is_json())?;
            }
            field.input = self.input_for(&field.identifier);
            if let SchemaFieldKind::Text { number, weight, .. } = &mut field.kind {
                *number = self.text_weights.len();
                self.text_weights.push(*weight);
            }
            self.fields.push(field);
            if self.fields.len() > MOST_FIELDS || self.text_weights.len() > MOST_TEXT_FIELDS {
                let limits = format!("{MOST_FIELDS} fields, and to {MOST_TEXT_FIELDS} TEXT fields");
                return Err(SearchError::new(format!("ERR Schema is limited to {limits}")));
            }
        }
        let is_json = self.is_json();
        let parse = |text| DocumentFilter::parse(text, is_json, |name| self.filtered_input(name));
        self.filter = filter.map(parse).transpose()?;
        self.with_fingerprint()
    }

    /// The input of a property of the filter, and whether it is numeric. A hash also shows fields outside the schema.
    fn filtered_input(&mut self, name: &[u8]) -> Option<(usize, bool)> {
        match self.field_number(name).map(|number| &self.fields[number]) {
            Some(field) => Some((field.input, field.kind == SchemaFieldKind::Numeric)),
            None if self.is_json() => None,
            None => Some((self.input_for(name), false)),
        }
    }

    fn with_fingerprint(mut self) -> Result<IndexDefinition, SearchError> {
        let canonical = self.to_arguments();
        check_size(&canonical.iter().map(Vec::as_slice).collect::<Vec<_>>(), MOST_ARGUMENTS, MOST_BYTES)?;
        let mut hash = Xxh3Default::new();
        for word in canonical {
            hash.update(&(word.len() as u64).to_le_bytes());
            hash.update(&word);
        }
        self.fingerprint = hash.digest();
        Ok(self)
    }

    fn input_for(&mut self, identifier: &[u8]) -> usize {
        self.inputs.iter().position(|input| input == identifier).unwrap_or_else(|| {
            self.inputs.push(identifier.to_vec());
            self.inputs.len() - 1
        })
    }

    /// A canonical form, from which [`IndexDefinition::parse`] makes an equal definition.
    pub fn to_arguments(&self) -> Vec<Vec<u8>> {
        let mut out = vec![self.name.clone(), "ON".into(), self.source_name().into()];
        for (option, list) in [("PREFIX", Some(&self.prefixes)), ("STOPWORDS", self.stop_words.as_ref())] {
            if let Some(list) = list {
                out.extend([option.into(), list.len().to_string().into()]);
                out.extend_from_slice(list);
            }
        }
        out.extend(["LANGUAGE", self.language.name(), "SCORE", &self.score.to_string()].map(Vec::from));
        let options = ["LANGUAGE_FIELD", "SCORE_FIELD", "PAYLOAD_FIELD"];
        for (option, input) in options.into_iter().zip([self.language_input, self.score_input, self.payload_input]) {
            out.extend(input.into_iter().flat_map(|input| [option.into(), self.inputs[input].clone()]));
        }
        out.extend(self.filter.iter().flat_map(|filter| ["FILTER".into(), filter.text().to_vec()]));
        self.synonym_groups.push_arguments(&mut out);
        out.extend(self.hints.iter().chain(&["SCHEMA"]).map(|word| Vec::from(*word)));
        self.fields.iter().for_each(|field| field.push_arguments(&mut out));
        out
    }

    /// The name of the index.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The type of its keys.
    pub fn source(&self) -> DocumentSource {
        self.source
    }

    /// It has the keys that begin with one of these. There is at least one, which may be empty.
    pub fn prefixes(&self) -> &[Vec<u8>] {
        &self.prefixes
    }

    /// The identifiers whose values an [`IndexedDocument`](crate::IndexedDocument) has, each once.
    pub fn inputs(&self) -> &[Vec<u8>] {
        &self.inputs
    }

    pub(crate) fn is_json(&self) -> bool {
        self.source == DocumentSource::Json
    }

    pub(crate) fn source_name(&self) -> &'static str {
        if self.is_json() { "JSON" } else { "HASH" }
    }

    /// The place in `fields` of the field with this name.
    pub(crate) fn field_number(&self, name: &[u8]) -> Option<usize> {
        self.field_numbers.get(name).copied()
    }

    /// `word` is in lower case.
    pub(crate) fn is_stop_word(&self, word: &[u8]) -> bool {
        match &self.stop_words {
            Some(list) => list.binary_search_by(|known| known[..].cmp(word)).is_ok(),
            None => word.len() <= 5 && DEFAULT_STOP_WORDS.binary_search_by(|known| known.as_bytes().cmp(word)).is_ok(),
        }
    }

    /// The indexed text fields that have a quality, as a bit for each number.
    pub(crate) fn text_fields(&self, has_quality: impl Fn(&SchemaField) -> bool) -> u128 {
        let bit = |field: &SchemaField| match field.kind {
            SchemaFieldKind::Text { number, .. } if field.is_indexed && has_quality(field) => 1 << number,
            _ => 0_u128,
        };
        self.fields.iter().map(bit).sum()
    }
}
