//! Bounds the work of a core on one question. `TIMEOUT` counts work, not time, so a busy machine gives no error.

use crate::{SearchError, SearchMeter};

const UNITS_PER_MS: u64 = 100_000;

/// A meter with an end.
pub(crate) struct WorkAllowance<'a> {
    /// What is spent here directly is noticed by the next [`WorkAllowance::spend`].
    pub(crate) meter: &'a mut SearchMeter,
    end: u64,
}

impl<'a> WorkAllowance<'a> {
    pub(crate) fn new(meter: &'a mut SearchMeter, milliseconds: u64) -> WorkAllowance<'a> {
        WorkAllowance { end: meter.spent().saturating_add(milliseconds.saturating_mul(UNITS_PER_MS)), meter }
    }

    #[inline]
    pub(crate) async fn spend(&mut self, units: usize) -> Result<(), SearchError> {
        self.meter.spend(units).await;
        if self.meter.spent() > self.end { Err(timed_out()) } else { Ok(()) }
    }
}

#[cold]
fn timed_out() -> SearchError {
    SearchError::new("ERR Timeout limit was reached: narrow the query, or raise its TIMEOUT")
}
