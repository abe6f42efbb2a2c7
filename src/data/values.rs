//! The values of a grouped read, without a copy per value.
//!
//! A reply batch from a core holds all values of that core, end to end. [`Values`] keeps these buffers and the
//! position of each key's value. A value that it returns is a reference-counted slice of them.

use bytes::Bytes;

use crate::Error;

/// The position of one value.
#[derive(Clone, Copy, Debug)]
enum ValueSpan {
    Missing,
    At { part: u32, at: usize, len: usize },
    Failed(u32),
}

/// One result per key, in the order of the keys.
#[derive(Debug, Default)]
pub struct Values {
    parts: Vec<Bytes>,
    spans: Vec<ValueSpan>,
    errors: Vec<Error>,
}

impl Values {
    pub(crate) fn missing(keys: usize) -> Values {
        Values { parts: Vec::new(), spans: vec![ValueSpan::Missing; keys], errors: Vec::new() }
    }

    /// Adds a buffer. Returns its number for [`Values::place`].
    pub(crate) fn add_part(&mut self, part: Bytes) -> u32 {
        self.parts.push(part);
        self.parts.len() as u32 - 1
    }

    #[inline]
    pub(crate) fn place(&mut self, key: usize, part: u32, at: usize, len: usize) {
        self.spans[key] = ValueSpan::At { part, at, len };
    }

    /// Adds a value that is a buffer of its own.
    #[inline]
    pub(crate) fn place_whole(&mut self, key: usize, value: Bytes) {
        let len = value.len();
        let part = self.add_part(value);
        self.place(key, part, 0, len);
    }

    pub(crate) fn has_failed(&self, key: usize) -> bool {
        matches!(self.spans[key], ValueSpan::Failed(_))
    }

    pub(crate) fn fail(&mut self, key: usize, error: Error) {
        self.errors.push(error);
        self.spans[key] = ValueSpan::Failed(self.errors.len() as u32 - 1);
    }

    /// Number of requested keys.
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether no key was requested.
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Borrows the value of the key at this position; `None` if there is none or its read failed.
    ///
    /// # Panics
    /// When `index` is not less than [`Values::len`].
    #[inline]
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        match self.spans[index] {
            ValueSpan::At { part, at, len } => Some(&self.parts[part as usize][at..at + len]),
            ValueSpan::Missing | ValueSpan::Failed(_) => None,
        }
    }

    /// The result for the key at this position. The value is not copied.
    ///
    /// # Errors
    /// The error of this key only; other keys are not affected.
    ///
    /// # Panics
    /// When `index` is not less than [`Values::len`].
    pub fn result(&self, index: usize) -> Result<Option<Bytes>, Error> {
        match self.spans[index] {
            ValueSpan::At { part, at, len } => Ok(Some(self.parts[part as usize].slice(at..at + len))),
            ValueSpan::Missing => Ok(None),
            ValueSpan::Failed(error) => Err(self.errors[error as usize].clone()),
        }
    }

    /// All results in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = Result<Option<Bytes>, Error>> + '_ {
        (0..self.len()).map(|i| self.result(i))
    }

    /// Number of keys that had a value.
    pub fn found(&self) -> usize {
        self.spans.iter().filter(|s| matches!(s, ValueSpan::At { .. })).count()
    }
}
