//! One field of a schema: its words in `FT.CREATE`, and its entry in `FT.INFO`.

use crate::error::shown;
use crate::options::{OptionReader, bad_option};
use crate::{ReplyValue, SearchError, VectorSchema};

/// The greatest weight of a field or a clause.
pub(crate) const MOST_WEIGHT: f64 = 1e6;

/// Whether a word that follows an identifier goes on with its field: `AS`, or a type.
fn continues_field(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"AS") || is_type(word)
}

fn is_type(word: &[u8]) -> bool {
    ["TEXT", "TAG", "NUMERIC", "GEO", "VECTOR", "GEOSHAPE"].iter().any(|own| word.eq_ignore_ascii_case(own.as_bytes()))
}

/// Whether these words can only be `identifier AS name type`, even if the identifier is also the name of an option.
/// The canonical form writes each field so. In Redis, an option before these three words is always an error.
fn begins_field(words: &[&[u8]]) -> bool {
    let [_, mark, name, kind, ..] = words else { return false };
    mark.eq_ignore_ascii_case(b"AS") && !continues_field(name) && is_type(kind)
}

/// A field that queries can name.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct SchemaField {
    /// The field of a hash, or the path in a JSON document.
    pub(crate) identifier: Vec<u8>,
    /// What queries call it.
    pub(crate) name: Vec<u8>,
    pub(crate) kind: SchemaFieldKind,
    /// The place of its identifier among the inputs of the definition.
    pub(crate) input: usize,
    pub(crate) is_sortable: bool,
    /// `UNF`: it is sorted as it is written, not in lower case.
    pub(crate) is_sorted_raw: bool,
    pub(crate) is_indexed: bool,
    pub(crate) indexes_missing: bool,
    pub(crate) indexes_empty: bool,
    /// Only shown: a suffix is always looked for in the whole dictionary.
    has_suffix_trie: bool,
}

/// The type of a field, with the options that only this type has.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum SchemaFieldKind {
    /// `number` counts the text fields of the schema.
    Text {
        number: usize,
        weight: f64,
        is_stemmed: bool,
    },
    Tag {
        separator: Option<u8>,
        is_case_sensitive: bool,
    },
    Numeric,
    Geo,
    Vector(VectorSchema),
}

impl SchemaFieldKind {
    pub(crate) fn name(&self) -> &'static str {
        match self {
            SchemaFieldKind::Text { .. } => "TEXT",
            SchemaFieldKind::Tag { .. } => "TAG",
            SchemaFieldKind::Numeric => "NUMERIC",
            SchemaFieldKind::Geo => "GEO",
            SchemaFieldKind::Vector(_) => "VECTOR",
        }
    }

    fn parse(words: &mut OptionReader, name: &[u8], is_json: bool) -> Result<SchemaFieldKind, SearchError> {
        let keyword = words.keyword();
        words.next();
        Ok(match keyword.as_str() {
            "TEXT" => SchemaFieldKind::Text { number: 0, weight: 1.0, is_stemmed: true },
            "TAG" => SchemaFieldKind::Tag { separator: (!is_json).then_some(b','), is_case_sensitive: false },
            "NUMERIC" => SchemaFieldKind::Numeric,
            "GEO" => SchemaFieldKind::Geo,
            "VECTOR" => {
                let (schema, read) = VectorSchema::parse(words.rest)?;
                words.rest = &words.rest[read..];
                SchemaFieldKind::Vector(schema)
            }
            "GEOSHAPE" => return Err(SearchError::unsupported("GEOSHAPE", "GridKV indexes points, but no polygons")),
            _ => return Err(SearchError::new(format!("ERR Invalid field type for field `{}`", shown(name)))),
        })
    }
}

impl SchemaField {
    /// Reads up to the next field. The definition then sets `input`, and the number of a text field.
    pub(super) fn parse(words: &mut OptionReader, is_json: bool) -> Result<SchemaField, SearchError> {
        use SchemaFieldKind::{Geo, Numeric, Tag, Text};
        let identifier = words.value("SCHEMA")?;
        let name = if words.takes("AS") { words.value("AS")? } else { identifier };
        let mut field = SchemaField {
            identifier: identifier.to_vec(),
            name: name.to_vec(),
            kind: SchemaFieldKind::parse(words, name, is_json)?,
            input: 0,
            is_sortable: false,
            is_sorted_raw: false,
            is_indexed: true,
            indexes_missing: false,
            indexes_empty: false,
            has_suffix_trie: false,
        };
        while !begins_field(words.rest) {
            let keyword = words.keyword();
            let mut behind = OptionReader { rest: words.rest.get(1..).unwrap_or_default() };
            match (keyword.as_str(), &mut field.kind) {
                ("SORTABLE", Text { .. } | Tag { .. } | Numeric | Geo) => field.is_sortable = true,
                ("UNF", _) if field.is_sortable => field.is_sorted_raw = true,
                ("NOINDEX", _) => field.is_indexed = false,
                ("INDEXMISSING", _) => field.indexes_missing = true,
                ("INDEXEMPTY", Text { .. } | Tag { .. }) => field.indexes_empty = true,
                ("WITHSUFFIXTRIE", Text { .. } | Tag { .. }) => field.has_suffix_trie = true,
                ("NOSTEM", Text { is_stemmed, .. }) => *is_stemmed = false,
                ("WEIGHT", Text { weight, .. }) => *weight = behind.number("WEIGHT", MOST_WEIGHT)?,
                ("CASESENSITIVE", Tag { is_case_sensitive, .. }) => *is_case_sensitive = true,
                ("SEPARATOR", Tag { separator, .. }) => match behind.value("SEPARATOR")? {
                    [byte] => *separator = Some(*byte),
                    // `FT.INFO` shows this for a JSON field without one, and libraries send it back.
                    [] if is_json => *separator = None,
                    _ => return Err(bad_option("SEPARATOR", "it must be a single character")),
                },
                ("PHONETIC", Text { .. }) => {
                    return Err(SearchError::unsupported("PHONETIC", "GridKV does not match words by their sound"));
                }
                _ => break,
            }
            words.rest = behind.rest;
        }
        if field.indexes_missing && !field.is_indexed {
            return Err(bad_option("SCHEMA", "a field cannot be defined with both `NOINDEX` and `INDEXMISSING`"));
        }
        let keeps_case = is_json || matches!(field.kind, Numeric | Tag { is_case_sensitive: true, .. });
        field.is_sorted_raw |= field.is_sortable && keeps_case;
        Ok(field)
    }

    /// Refuses a field that the canonical form would read as an option of the field before it.
    pub(super) fn check_behind(&self, before: &SchemaField, is_json: bool) -> Result<(), SearchError> {
        if !continues_field(&self.name) {
            return Ok(());
        }
        let mut canonical = Vec::new();
        before.push_arguments(&mut canonical);
        let first = canonical.len();
        self.push_arguments(&mut canonical);
        let canonical = Vec::from_iter(canonical.iter().map(Vec::as_slice));
        let mut words = OptionReader { rest: &canonical };
        if SchemaField::parse(&mut words, is_json).is_ok() && words.rest.len() == canonical.len() - first {
            return Ok(());
        }
        let (identifier, name) = (shown(&self.identifier), shown(&self.name));
        Err(bad_option("SCHEMA", &format!("`{identifier} AS {name}` reads as an option: choose another name")))
    }

    /// Its options without a value, in the order of `FT.INFO`.
    fn flags(&self) -> impl Iterator<Item = &'static str> {
        let flags = [
            ("CASESENSITIVE", matches!(self.kind, SchemaFieldKind::Tag { is_case_sensitive: true, .. })),
            ("SORTABLE", self.is_sortable),
            ("UNF", self.is_sorted_raw),
            ("NOSTEM", matches!(self.kind, SchemaFieldKind::Text { is_stemmed: false, .. })),
            ("NOINDEX", !self.is_indexed),
            ("WITHSUFFIXTRIE", self.has_suffix_trie),
            ("INDEXEMPTY", self.indexes_empty),
            ("INDEXMISSING", self.indexes_missing),
        ];
        flags.into_iter().filter_map(|(flag, is_set)| is_set.then_some(flag))
    }

    pub(super) fn push_arguments(&self, out: &mut Vec<Vec<u8>>) {
        out.extend([self.identifier.clone(), "AS".into(), self.name.clone(), self.kind.name().into()]);
        match &self.kind {
            SchemaFieldKind::Text { weight, .. } => out.extend(["WEIGHT".into(), weight.to_string().into()]),
            SchemaFieldKind::Tag { separator: Some(byte), .. } => out.extend(["SEPARATOR".into(), vec![*byte]]),
            SchemaFieldKind::Vector(schema) => out.extend(schema.to_arguments()),
            _ => {}
        }
        out.extend(self.flags().map(Vec::from));
    }

    /// Libraries read the entry of RESP2 partly by position.
    pub(crate) fn description(&self, is_resp3: bool) -> ReplyValue {
        let mut entries = vec![
            ("identifier", ReplyValue::bulk(&self.identifier)),
            ("attribute", ReplyValue::bulk(&self.name)),
            ("type", ReplyValue::Simple(self.kind.name())),
        ];
        match &self.kind {
            SchemaFieldKind::Text { weight, .. } => entries.push(("WEIGHT", ReplyValue::Double(*weight))),
            SchemaFieldKind::Tag { separator, .. } => {
                entries.push(("SEPARATOR", ReplyValue::bulk(separator.as_slice())))
            }
            SchemaFieldKind::Vector(schema) => entries.extend(schema.info_entries()),
            _ => {}
        }
        let flags = self.flags().map(ReplyValue::Simple);
        if is_resp3 {
            entries.push(("flags", ReplyValue::Array(flags.collect())));
            return ReplyValue::named(entries);
        }
        let entries = entries.into_iter().flat_map(|(name, value)| [ReplyValue::Simple(name), value]);
        ReplyValue::Array(entries.chain(flags).collect())
    }
}
