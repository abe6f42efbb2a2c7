//! The definition of a `VECTOR` field, and the vectors that fit it.
//!
//! A vector with a NaN or an infinity is refused, since it has no distance. A vector of zeros is accepted.

use super::distance::{Vector, VectorElement, VectorMetric, VectorSpace};
use crate::error::shown;
use crate::{ReplyValue, SearchError};
use std::ops::RangeInclusive;

const DIMENSIONS: RangeInclusive<u64> = 1..=32_768;
const LINKS: RangeInclusive<u64> = 1..=512;
const EF_CONSTRUCTION: RangeInclusive<u64> = 1..=4096;
const EF_RUNTIME: RangeInclusive<u64> = 1..=1_000_000;
const CAPACITY: RangeInclusive<u64> = 0..=u32::MAX as u64;
/// A node of the graph, and its places in bitmaps.
const NODE_BYTES: usize = 72;

const ELEMENTS: [(&str, VectorElement); 6] = [
    ("FLOAT16", VectorElement::Float16),
    ("BFLOAT16", VectorElement::BrainFloat16),
    ("FLOAT32", VectorElement::Float32),
    ("FLOAT64", VectorElement::Float64),
    ("INT8", VectorElement::Int8),
    ("UINT8", VectorElement::Uint8),
];
const METRICS: [(&str, VectorMetric); 3] =
    [("COSINE", VectorMetric::Cosine), ("L2", VectorMetric::L2), ("IP", VectorMetric::InnerProduct)];

/// What follows `VECTOR` in `FT.CREATE`.
#[derive(Clone, Debug, PartialEq)]
pub struct VectorSchema {
    pub(super) space: VectorSpace,
    /// `None` for `FLAT`.
    pub(super) hnsw: Option<HnswSettings>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct HnswSettings {
    /// The most links of a vector in an upper layer. The lowest layer has twice as many.
    pub(super) m: usize,
    pub(super) ef_construction: usize,
    pub(super) ef_runtime: usize,
    pub(super) epsilon: f64,
}

impl Default for HnswSettings {
    fn default() -> HnswSettings {
        HnswSettings { m: 16, ef_construction: 200, ef_runtime: 10, epsilon: 0.01 }
    }
}

impl VectorSchema {
    /// Reads the algorithm, the count and so many words. Returns the schema, and how many words it has taken.
    ///
    /// `INITIAL_CAP` and `BLOCK_SIZE` are checked and not kept: an index takes memory vector by vector.
    ///
    /// # Errors
    /// A word is missing, unknown or out of its range.
    pub fn parse(words: &[impl AsRef<[u8]>]) -> Result<(VectorSchema, usize), SearchError> {
        let word = |place: usize| words.get(place).map(AsRef::as_ref);
        let (algorithm, mut hnsw) = match word(0) {
            Some(name) if name.eq_ignore_ascii_case(b"FLAT") => ("FLAT", None),
            Some(name) if name.eq_ignore_ascii_case(b"HNSW") => ("HNSW", Some(HnswSettings::default())),
            Some(name) if name.eq_ignore_ascii_case(b"SVS-VAMANA") => {
                return Err(SearchError::unsupported("SVS-VAMANA", "use HNSW or FLAT"));
            }
            _ => return Err(bad("algorithm", "expected FLAT or HNSW")),
        };
        let count = whole(word(1).unwrap_or_default(), 0..=64).map_err(|why| bad("number of parameters", &why))?;
        if count % 2 == 1 {
            return Err(bad("number of parameters", &format!("expected even number, but got {count}")));
        }
        let Some(pairs) = words.get(2..2 + count) else {
            return Err(SearchError::new(format!("Expected {count} parameters but got {}", words.len() - 2)));
        };

        let (mut element, mut dimensions, mut metric) = (None, None, None);
        for [name, value] in pairs.as_chunks().0 {
            let (name, value) = (shown(name.as_ref()).to_ascii_uppercase(), value.as_ref());
            let refuse = |why: String| bad(&format!("{algorithm} index `{name}`"), &why);
            match (name.as_str(), &mut hnsw) {
                ("TYPE", _) => element = Some(named(value, &ELEMENTS).map_err(refuse)?),
                ("DIM", _) => dimensions = Some(whole(value, DIMENSIONS).map_err(refuse)?),
                ("DISTANCE_METRIC", _) => metric = Some(named(value, &METRICS).map_err(refuse)?),
                ("INITIAL_CAP" | "BLOCK_SIZE", _) => _ = whole(value, CAPACITY).map_err(refuse)?,
                ("M", Some(hnsw)) => hnsw.m = whole(value, LINKS).map_err(refuse)?,
                ("EF_CONSTRUCTION", Some(hnsw)) => {
                    hnsw.ef_construction = whole(value, EF_CONSTRUCTION).map_err(refuse)?;
                }
                ("EF_RUNTIME", Some(hnsw)) => hnsw.ef_runtime = whole(value, EF_RUNTIME).map_err(refuse)?,
                ("EPSILON", Some(hnsw)) => hnsw.epsilon = positive(value).map_err(refuse)?,
                _ => return Err(SearchError::new(format!("Bad arguments for algorithm {algorithm}: {name}"))),
            }
        }
        let missing = |name: &str| {
            SearchError::new(format!(
                "Missing mandatory parameter: cannot create {algorithm} index without specifying {name} argument"
            ))
        };
        let space = VectorSpace {
            element: element.ok_or_else(|| missing("TYPE"))?,
            dimensions: dimensions.ok_or_else(|| missing("DIM"))?,
            metric: metric.ok_or_else(|| missing("DISTANCE_METRIC"))?,
        };
        Ok((VectorSchema { space, hnsw }, 2 + count))
    }

    /// Words from which [`VectorSchema::parse`] makes an equal schema.
    pub fn to_arguments(&self) -> Vec<Vec<u8>> {
        let mut pairs = vec![
            ("TYPE", name_of(self.space.element, &ELEMENTS).to_owned()),
            ("DIM", self.space.dimensions.to_string()),
            ("DISTANCE_METRIC", name_of(self.space.metric, &METRICS).to_owned()),
        ];
        if let Some(hnsw) = self.hnsw {
            pairs.extend([
                ("M", hnsw.m.to_string()),
                ("EF_CONSTRUCTION", hnsw.ef_construction.to_string()),
                ("EF_RUNTIME", hnsw.ef_runtime.to_string()),
                ("EPSILON", format!("{:e}", hnsw.epsilon)),
            ]);
        }
        let mut words = vec![self.algorithm().into(), (2 * pairs.len()).to_string().into_bytes()];
        words.extend(pairs.into_iter().flat_map(|(name, value)| [name.into(), value.into_bytes()]));
        words
    }

    /// The names and values that follow `type VECTOR` in the field's entry in `FT.INFO`, in Redis 8's order.
    pub fn info_entries(&self) -> Vec<(&'static str, ReplyValue)> {
        let number = |number: usize| ReplyValue::Integer(number as i64);
        let mut entries = vec![
            ("algorithm", ReplyValue::Simple(self.algorithm())),
            ("data_type", ReplyValue::Simple(name_of(self.space.element, &ELEMENTS))),
            ("dim", number(self.space.dimensions)),
            ("distance_metric", ReplyValue::Simple(name_of(self.space.metric, &METRICS))),
        ];
        if let Some(hnsw) = self.hnsw {
            entries.extend([("M", number(hnsw.m)), ("ef_construction", number(hnsw.ef_construction))]);
        }
        entries
    }

    fn algorithm(&self) -> &'static str {
        if self.is_hnsw() { "HNSW" } else { "FLAT" }
    }

    /// Whether the algorithm is `HNSW`, and not `FLAT`.
    pub fn is_hnsw(&self) -> bool {
        self.hnsw.is_some()
    }

    /// The number of elements of a vector.
    pub fn dimensions(&self) -> usize {
        self.space.dimensions
    }

    /// About the memory of one vector in an index: its node, its elements, and on average its links.
    pub(crate) fn indexed_bytes(&self) -> usize {
        let links = self.hnsw.map_or(0, |hnsw| (2 * hnsw.m.max(2) + 4) * size_of::<u32>());
        NODE_BYTES + self.space.vector_bytes().next_multiple_of(16) + links.next_multiple_of(16)
    }

    /// The vector in a query's parameter or a hash's field: its elements, little-endian.
    ///
    /// # Errors
    /// The length is wrong, or an element is not finite. The text is that for a query.
    pub fn vector_of_bytes(&self, bytes: &[u8]) -> Result<Vector, SearchError> {
        let (size, expected) = (bytes.len(), self.space.vector_bytes());
        if size != expected {
            return Err(SearchError::new(format!(
                "Error parsing vector similarity query: query vector blob size ({size}) does not match index's \
                 expected size ({expected})."
            )));
        }
        self.checked(bytes.into())
    }

    /// As [`VectorSchema::vector_of_bytes`], with the error that `FT.INFO` shows for a hash that is not indexed.
    ///
    /// # Errors
    /// The length is wrong, or an element is not finite.
    pub fn vector_of_field(&self, bytes: &[u8]) -> Result<Vector, SearchError> {
        let (size, expected) = (bytes.len(), self.space.vector_bytes());
        if size != expected {
            let text = format!("Could not add vector with blob size {size} (expected size {expected})");
            return Err(SearchError::new(text));
        }
        self.checked(bytes.into())
    }

    /// The vector in a JSON array. Numbers are rounded to a type of floats, but never to one of integers.
    ///
    /// # Errors
    /// The length is wrong, or the type cannot hold a number.
    pub fn vector_of_numbers(&self, numbers: &[f64]) -> Result<Vector, SearchError> {
        let (length, expected) = (numbers.len(), self.space.dimensions);
        if length != expected {
            return Err(SearchError::new(format!("Invalid vector length. Expected {expected}, got {length}")));
        }
        let mut bytes = Vec::with_capacity(self.space.vector_bytes());
        match numbers.iter().position(|number| !self.space.element.encode(*number, &mut bytes)) {
            Some(place) => Err(SearchError::new(format!("Invalid vector element at index {place}"))),
            None => self.checked(bytes.into()),
        }
    }

    fn checked(&self, bytes: Box<[u8]>) -> Result<Vector, SearchError> {
        let refusal = || SearchError::new("Invalid vector: an element is NaN, infinite or too large");
        self.space.vector(bytes).ok_or_else(refusal)
    }

    /// The distance between two vectors of this schema. It is never NaN, and equal on all machines.
    pub fn distance(&self, a: &Vector, b: &Vector) -> f64 {
        self.space.distance(a, b)
    }
}

fn bad(subject: &str, why: &str) -> SearchError {
    SearchError::new(format!("Bad arguments for vector similarity {subject}: {why}"))
}

fn whole(word: &[u8], range: RangeInclusive<u64>) -> Result<usize, String> {
    let number = str::from_utf8(word).ok().and_then(|word| word.parse().ok()).filter(|number| range.contains(number));
    let why = || format!("expected a whole number from {} to {}", range.start(), range.end());
    number.map(|number: u64| number as usize).ok_or_else(why)
}

fn positive(word: &[u8]) -> Result<f64, String> {
    let number = str::from_utf8(word).ok().and_then(|word| word.parse::<f64>().ok());
    number.filter(|number| number.is_finite() && *number > 0.0).ok_or_else(|| "expected a number above 0".to_owned())
}

fn named<T: Copy>(word: &[u8], names: &[(&str, T)]) -> Result<T, String> {
    let found = names.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
    let why = || format!("expected one of {}", names.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(", "));
    found.map(|(_, value)| *value).ok_or_else(why)
}

fn name_of<T: PartialEq>(value: T, names: &[(&'static str, T)]) -> &'static str {
    names.iter().find(|(_, named)| *named == value).expect("the table has every variant").0
}
