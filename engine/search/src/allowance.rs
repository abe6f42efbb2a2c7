//! Bounds the work of a core on one question, and what it loads of one document.
//!
//! `TIMEOUT` counts work, not time, so a busy machine gives no error.

use crate::{SearchError, SearchMeter};

const UNITS_PER_MS: u64 = 100_000;
/// The values of all inputs of one document: those that are indexed, and those that only a filter reads.
pub(crate) const MOST_INPUT_BYTES: usize = 24 << 20;
/// The work to read them, or to evaluate a filter on them.
pub(crate) const MOST_INPUT_MS: u64 = 2000;

/// Gives a meter an end, for as long as it lives.
pub(crate) struct WorkAllowance<'a> {
    pub(crate) meter: &'a mut SearchMeter,
}

impl<'a> WorkAllowance<'a> {
    pub(crate) fn new(meter: &'a mut SearchMeter, milliseconds: u64) -> WorkAllowance<'a> {
        meter.end = Some(meter.spent().saturating_add(milliseconds.saturating_mul(UNITS_PER_MS)));
        WorkAllowance { meter }
    }

    #[inline]
    pub(crate) fn spend(&mut self, units: usize) -> impl Future<Output = Result<(), SearchError>> {
        self.meter.work(units)
    }
}

impl Drop for WorkAllowance<'_> {
    fn drop(&mut self) {
        self.meter.end = None;
    }
}

/// What a loader may still take and do for one document. It asks before it copies, and ends at the first error.
#[derive(Debug)]
pub struct LoadAllowance<'a> {
    meter: &'a mut SearchMeter,
    taken: usize,
    most: usize,
    /// Where the work of an index ends. That of a query ends with its meter.
    end: u64,
}

impl<'a> LoadAllowance<'a> {
    pub(crate) fn new(meter: &'a mut SearchMeter, most: usize) -> LoadAllowance<'a> {
        LoadAllowance { meter, taken: 0, most, end: u64::MAX }
    }

    /// For the values of an [`IndexedDocument`](crate::IndexedDocument). An error is that document's failure.
    pub fn of_inputs(meter: &'a mut SearchMeter) -> LoadAllowance<'a> {
        let end = meter.spent() + MOST_INPUT_MS * UNITS_PER_MS;
        LoadAllowance { meter, taken: 0, most: MOST_INPUT_BYTES, end }
    }

    /// Counts so many units of about 10 ns. The loader may pause here.
    ///
    /// # Errors
    /// The work is overdue.
    pub async fn spend(&mut self, units: usize) -> Result<(), SearchError> {
        self.meter.work(units).await?;
        if self.meter.spent() > self.end {
            return Err(SearchError::new("ERR the paths of the schema do too much work on the document"));
        }
        Ok(())
    }

    /// Asks whether so many more bytes may be loaded, without counting them.
    ///
    /// # Errors
    /// They exceed the limit, or the query has no room for them.
    pub fn foresee(&mut self, bytes: usize) -> Result<(), SearchError> {
        let (all, most) = (self.taken.saturating_add(bytes), self.most);
        if all > most {
            let text = format!("ERR what is loaded of a document would exceed the limit of {most} bytes");
            return Err(SearchError::new(text));
        }
        self.meter.hold(all)
    }

    /// Counts bytes that are loaded.
    ///
    /// # Errors
    /// As for [`LoadAllowance::foresee`].
    pub fn take(&mut self, bytes: usize) -> Result<(), SearchError> {
        self.foresee(bytes)?;
        self.taken += bytes;
        Ok(())
    }

    /// Counts a value, and then copies it with pauses.
    ///
    /// # Errors
    /// As for [`LoadAllowance::take`] and [`LoadAllowance::spend`].
    pub async fn copy(&mut self, value: &[u8]) -> Result<Vec<u8>, SearchError> {
        self.take(value.len())?;
        let mut copy = Vec::with_capacity(value.len());
        for part in value.chunks(64 << 10) {
            copy.extend_from_slice(part);
            self.spend(4 + part.len() / 32).await?;
        }
        Ok(copy)
    }
}
