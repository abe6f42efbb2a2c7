//! Terms: all that an index knows of a document, as byte strings in one order.
//!
//! ```text
//!   g field row longitude latitude    a point        t field tag    a tag
//!   m field                           it is missing  w word         a word of any text field
//!   n field number                    a number       x stem         the stem of a word that is not its own stem
//! ```
//!
//! Numbers are written so that their bytes have their order. So every condition on a field is a [`TermSieve`]: some
//! ranges of terms, and a test. The same sieve reads the dictionary of an index and the terms of one document.

use crate::geo::{IndexedPoint, SearchCircle};
use crate::text::WordPattern;

pub(crate) const WORD: [u8; 1] = *b"w";
/// Stems are the last terms.
pub(crate) const STEM: [u8; 1] = *b"x";
/// A circle that touches more rows reads them whole.
const MOST_SOUGHT_ROWS: usize = 64;

fn head(kind: u8, field: usize) -> [u8; 3] {
    let [high, low] = (field as u16).to_be_bytes();
    [kind, high, low]
}

pub(crate) fn tag_head(field: usize) -> [u8; 3] {
    head(b't', field)
}

pub(crate) fn missing_term(field: usize) -> [u8; 3] {
    head(b'm', field)
}

pub(crate) fn number_term(field: usize, number: f64) -> Vec<u8> {
    [&head(b'n', field)[..], &ordered(number)].concat()
}

pub(crate) fn point_term(field: usize, point: IndexedPoint) -> Vec<u8> {
    [&row_term(field, point.row(), point.longitude)[..], &ordered(point.latitude)].concat()
}

fn row_term(field: usize, row: u16, longitude: f64) -> Vec<u8> {
    [&head(b'g', field)[..], &row.to_be_bytes(), &ordered(longitude)].concat()
}

fn point_of(term: &[u8]) -> Option<IndexedPoint> {
    let number = |at: usize| {
        let bits = u64::from_be_bytes(*term.get(at..)?.first_chunk()?);
        Some(f64::from_bits(if bits >> 63 == 1 { bits ^ (1 << 63) } else { !bits }))
    };
    Some(IndexedPoint { longitude: number(5)?, latitude: number(13)? })
}

fn ordered(number: f64) -> [u8; 8] {
    // The sum makes the two zeros one.
    let bits = (number + 0.0).to_bits();
    (if bits >> 63 == 0 { bits ^ (1 << 63) } else { !bits }).to_be_bytes()
}

/// The first byte string behind all that begin with a term.
fn behind(mut term: Vec<u8>) -> Vec<u8> {
    while term.pop_if(|byte| *byte == u8::MAX).is_some() {}
    *term.last_mut().expect("a term begins with a letter") += 1;
    term
}

/// A set of terms.
#[derive(Debug)]
pub(crate) struct TermSieve {
    /// From the first term up to, but without, the second. They ascend, and none is empty or overlaps another.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
    test: TermTest,
}

#[derive(Debug)]
enum TermTest {
    None,
    /// The pattern is for what follows a head of so many bytes.
    Pattern(usize, WordPattern),
    Circle(SearchCircle),
}

impl TermSieve {
    pub(crate) fn exactly(mut terms: Vec<Vec<u8>>) -> TermSieve {
        terms.sort_unstable();
        terms.dedup();
        let ranges = terms.into_iter().map(|term| {
            let next = [&term[..], &[0]].concat();
            (term, next)
        });
        TermSieve { ranges: ranges.collect(), test: TermTest::None }
    }

    pub(crate) fn prefix(head: &[u8], beginning: &[u8]) -> TermSieve {
        let first = [head, beginning].concat();
        TermSieve { ranges: vec![(first.clone(), behind(first))], test: TermTest::None }
    }

    /// All words that match the pattern have this beginning.
    pub(crate) fn pattern(head: &[u8], beginning: &[u8], pattern: WordPattern) -> TermSieve {
        TermSieve { test: TermTest::Pattern(head.len(), pattern), ..TermSieve::prefix(head, beginning) }
    }

    /// Each bound is a number, and whether that is excluded.
    pub(crate) fn numbers(field: usize, least: (f64, bool), most: (f64, bool)) -> TermSieve {
        let border = |number, is_behind| match number_term(field, number) {
            term if is_behind => behind(term),
            term => term,
        };
        let range = Some((border(least.0, least.1), border(most.0, !most.1))).filter(|(from, to)| from < to);
        TermSieve { ranges: range.into_iter().collect(), test: TermTest::None }
    }

    pub(crate) fn circle(field: usize, circle: SearchCircle) -> TermSieve {
        let (rows, longitudes) = circle.cover();
        let range = |first, last, (west, east)| (row_term(field, first, west), behind(row_term(field, last, east)));
        let ranges = if rows.len() > MOST_SOUGHT_ROWS {
            vec![range(*rows.start(), *rows.end(), (-180.0, 180.0))]
        } else {
            rows.flat_map(|row| longitudes.iter().map(move |part| range(row, row, *part))).collect()
        };
        TermSieve { ranges, test: TermTest::Circle(circle) }
    }

    pub(crate) fn ranges(&self) -> &[(Vec<u8>, Vec<u8>)] {
        &self.ranges
    }

    /// One range that has all its terms.
    pub(crate) fn hull(&self) -> Option<(&[u8], &[u8])> {
        Some((&self.ranges.first()?.0, &self.ranges.last()?.1))
    }

    /// Whether a term of its hull is in one of its ranges.
    pub(crate) fn spans(&self, term: &[u8]) -> bool {
        self.ranges.len() == 1 || {
            let at = self.ranges.partition_point(|(_, end)| &end[..] <= term);
            self.ranges.get(at).is_some_and(|(start, _)| &start[..] <= term)
        }
    }

    /// Whether a term of its ranges belongs to it.
    pub(crate) fn passes(&self, term: &[u8]) -> bool {
        match &self.test {
            TermTest::None => true,
            TermTest::Pattern(head, pattern) => pattern.matches(&term[*head..]),
            TermTest::Circle(circle) => point_of(term).is_some_and(|point| circle.contains(point)),
        }
    }

    /// The work of reading and testing a term, in the units of the meter.
    pub(crate) fn units(&self, term: &[u8]) -> usize {
        match &self.test {
            TermTest::None => 2 + term.len() / 128,
            TermTest::Pattern(_, pattern) => 2 + pattern.units(term),
            TermTest::Circle(_) => 10,
        }
    }
}
