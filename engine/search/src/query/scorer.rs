//! The formulas that score a document. They read only the document and the counts of the whole index, so a score does
//! not depend on the core that computes it.

use rkyv::{Archive, Deserialize, Serialize};

use crate::SearchError;
use crate::analysis::{AnalysedDocument, LENGTH_SCALE};
use crate::error::shown;

/// How soon more occurrences of a word stop counting. Redis has it in single precision, and scores show that.
const SATURATION: f64 = 1.2_f32 as f64;

/// What `SCORER` names.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum ScoreFormula {
    /// Okapi BM25.
    Standard,
    /// The same, divided by the best score of all hits.
    Normalised,
    /// The hyperbolic tangent of the same, divided by this factor.
    Tangent(f64),
    /// The old `BM25`, which sees only the average length.
    Legacy,
    TfIdf,
    TfIdfByLength,
    DisMax,
    DocumentScore,
    Hamming,
}

/// The counts of some shards, or of all.
#[derive(Clone, Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct IndexCounts {
    pub(crate) documents: u64,
    /// The sum of [`AnalysedDocument::length`].
    pub(crate) length: u128,
    /// For each scored clause of words, the documents that have one of its words in any field.
    pub(crate) with_words: Vec<u64>,
}

impl IndexCounts {
    pub(crate) fn add(&mut self, other: &IndexCounts) {
        self.documents = self.documents.saturating_add(other.documents);
        self.length = self.length.saturating_add(other.length);
        self.with_words.resize(self.with_words.len().max(other.with_words.len()), 0);
        self.with_words.iter_mut().zip(&other.with_words).for_each(|(own, other)| *own = own.saturating_add(*other));
    }

    /// It is above 0, also if a document is newer than the counts.
    pub(super) fn average_length(&self) -> f64 {
        self.length.max(1) as f64 / LENGTH_SCALE / self.documents.max(1) as f64
    }
}

impl ScoreFormula {
    pub(super) fn parse(name: &[u8]) -> Result<ScoreFormula, SearchError> {
        Ok(match shown(name).to_ascii_uppercase().as_str() {
            "BM25STD" => ScoreFormula::Standard,
            "BM25STD.NORM" => ScoreFormula::Normalised,
            "BM25STD.TANH" => ScoreFormula::Tangent(4.0),
            "BM25" => ScoreFormula::Legacy,
            "TFIDF" => ScoreFormula::TfIdf,
            "TFIDF.DOCNORM" => ScoreFormula::TfIdfByLength,
            "DISMAX" => ScoreFormula::DisMax,
            "DOCSCORE" => ScoreFormula::DocumentScore,
            "HAMMING" => ScoreFormula::Hamming,
            _ => return Err(SearchError::new(format!("ERR No such scorer {}", shown(name)))),
        })
    }

    pub(super) fn needs_counts(self) -> bool {
        !matches!(self, ScoreFormula::DisMax | ScoreFormula::DocumentScore | ScoreFormula::Hamming)
    }

    /// Whether words that lie far apart lower a score.
    pub(super) fn minds_distance(self) -> bool {
        matches!(self, ScoreFormula::Legacy | ScoreFormula::TfIdf | ScoreFormula::TfIdfByLength)
    }

    /// Whether documents that match the same clauses without words can differ in more than their own score.
    pub(super) fn reads_document(self) -> bool {
        matches!(self, ScoreFormula::TfIdf | ScoreFormula::TfIdfByLength | ScoreFormula::Hamming)
    }

    /// The inverse document frequency of words that so many documents have.
    pub(super) fn rarity(self, with_words: u64, documents: u64) -> f64 {
        let (with_words, documents) = (with_words.max(1), documents.max(with_words).max(1));
        if self.minds_distance() {
            return f64::from((documents.saturating_add(1) / with_words).saturating_add(1).ilog2());
        }
        (1.0 + ((documents - with_words) as f64 + 0.5) / (with_words as f64 + 0.5)).ln()
    }

    /// The share of words whose occurrences in a document weigh `frequency` together.
    pub(super) fn of_words(self, frequency: f64, rarity: f64, document: &AnalysedDocument, average_length: f64) -> f64 {
        match self {
            ScoreFormula::Standard | ScoreFormula::Normalised | ScoreFormula::Tangent(_) => {
                let relative_length = document.length as f64 / LENGTH_SCALE / average_length;
                rarity * frequency * (SATURATION + 1.0) / (frequency + SATURATION * (0.25 + 0.75 * relative_length))
            }
            ScoreFormula::Legacy => rarity * frequency / (frequency + SATURATION * (0.5 + 0.5 * average_length)),
            ScoreFormula::TfIdf | ScoreFormula::TfIdfByLength => rarity * frequency,
            ScoreFormula::DisMax | ScoreFormula::DocumentScore | ScoreFormula::Hamming => frequency,
        }
    }

    /// The score of a document whose clauses have this sum, and whose words lie `spread` apart.
    pub(super) fn of_document(self, sum: f64, spread: f64, document: &AnalysedDocument, payload: &[u8]) -> f64 {
        let per = |amount: f64| sum * document.score / (if amount > 0.0 { amount } else { 1.0 }) / spread;
        let score = match self {
            ScoreFormula::Standard | ScoreFormula::Normalised | ScoreFormula::Legacy => per(1.0),
            ScoreFormula::Tangent(factor) => (per(1.0) / factor).tanh(),
            ScoreFormula::TfIdf => per(document.most_frequency),
            ScoreFormula::TfIdfByLength => per(document.length as f64 / LENGTH_SCALE),
            ScoreFormula::DisMax => sum,
            ScoreFormula::DocumentScore => document.score,
            ScoreFormula::Hamming => match &document.payload {
                Some(own) if own.len() == payload.len() && !own.is_empty() => {
                    1.0 / f64::from(1 + own.iter().zip(payload).map(|(a, b)| (a ^ b).count_ones()).sum::<u32>())
                }
                _ => 0.0,
            },
        };
        // Nested weights can overflow, and infinity times 0 has no order.
        if score.is_nan() { 0.0 } else { score + 0.0 }
    }

    /// What a client sees of a score, if `best` is the greatest score of all hits.
    pub(crate) fn shown(self, score: f64, best: f64) -> f64 {
        if self == ScoreFormula::Normalised && best > 0.0 && best.is_finite() { (score / best).min(1.0) } else { score }
    }
}
