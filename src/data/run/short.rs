//! The short path of plain GET, SET and DEL on the core's own shards: no command line, and few counters.
//!
//! They are guarded and counted like commands, but only their samples are timed, and the slow log does not see them.

use std::panic::{AssertUnwindSafe, catch_unwind};

use gridkv_engine::Millis;
use gridkv_engine::command::CommandId;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::hot::KeyUse;
use gridkv_engine::store::{Store, StoreError};

use crate::data::replies::ReplySink;
use crate::error::PANIC_REPLY;
use crate::metrics::{CoreMetrics, Watch};

/// The parts of a core that the short path needs. Passed by value, so that it stays in registers.
pub(crate) struct ShortRunner<'a> {
    pub(crate) store: &'a mut Store,
    pub(crate) metrics: &'a mut CoreMetrics,
    pub(crate) now: Millis,
}

impl<'a> ShortRunner<'a> {
    /// Reads a key.
    #[inline(always)]
    pub(crate) fn get(self, hash: KeyHash, key: &[u8], answer: &mut impl ReplySink) {
        CommandId::GET.spec().reserve_reply(&[b"get", key], self.store, || answer.buffer());
        self.get_if(hash, key, answer, |_| true);
    }

    /// As [`ShortRunner::get`], if `fits` says yes to the length of the value. Otherwise nothing is written or counted.
    #[inline(always)]
    pub(crate) fn get_if(
        self,
        hash: KeyHash,
        key: &[u8],
        answer: &mut impl ReplySink,
        fits: impl FnOnce(usize) -> bool,
    ) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Read);
        let (due, mut is_read) = (metrics.record_gets(1), true);
        short(metrics, due, CommandId::GET, answer, |answer| {
            inject_fault(&[key]);
            let value = store.value(hash, key, now)?;
            is_read = value.is_none_or(|value| fits(value.len()));
            if is_read {
                answer.put_value(value);
            }
            Ok(())
        });
        if !is_read {
            ShortRunner { store, metrics, now }.take_back_get();
        }
    }

    /// Reads `keys` in order, and passes each value or error text to `put`, until that returns false. Returns how many
    /// keys were read. Each counts as a GET.
    #[inline]
    pub(crate) fn get_many<'k, K>(
        self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        mut put: impl FnMut(&K, Result<Option<&[u8]>, &str>) -> bool,
    ) -> usize {
        let get = CommandId::GET;
        let watch = self.metrics.is_next_due(get).then(Watch::sample);
        let mut read = 0;
        while read < keys.len() {
            let ended = catch_unwind(AssertUnwindSafe(|| {
                let (rest, mut more) = (&keys[read..], true);
                // An injected fault comes before its key is looked up, as it does in a single request.
                #[cfg(test)]
                let rest = rest.split(|key| located(key).1.starts_with(crate::fault::PANIC)).next().unwrap_or(rest);
                self.store.values(
                    rest,
                    &located,
                    self.now,
                    #[inline(always)]
                    |key, value| {
                        more = match value {
                            Ok(value) => put(key, Ok(value)),
                            Err(error) => put(key, Err(&count_failed_get(self.metrics, &error))),
                        };
                        read += 1;
                        more
                    },
                );
                if more && let Some(key) = keys.get(read) {
                    inject_fault(&[located(key).1]);
                }
            }));
            if ended.is_ok() {
                break;
            }
            self.metrics.panics += 1;
            count_error(self.metrics, get, PANIC_REPLY.as_bytes());
            read += 1;
            if !put(&keys[read - 1], Err(PANIC_REPLY)) {
                break;
            }
        }
        self.metrics.record_gets(read as u64);
        self.store.heat().note_reads(&keys[..read], &located);
        if let Some(watch) = watch {
            self.metrics.record_time(get, &watch, read as u64);
        }
        read
    }

    /// Uncounts a GET whose value was found and not used.
    #[cold]
    pub(crate) fn take_back_get(self) {
        let (hits, misses) = self.store.take_reads();
        self.store.count_reads(hits.saturating_sub(1), misses);
        self.metrics.take_back_get();
    }

    /// Writes a key.
    #[inline(always)]
    pub(crate) fn set(self, hash: KeyHash, key: &[u8], value: &[u8], expires_at: Millis, answer: &mut impl ReplySink) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Write);
        let due = metrics.record_sets(1);
        short(metrics, due, CommandId::SET, answer, |answer| {
            inject_fault(&[key, value]);
            store.set(hash, key, value, expires_at, now).map(|_| answer.put_done())
        });
    }

    pub(super) fn delete(self, hash: KeyHash, key: &[u8], answer: &mut impl ReplySink) {
        let ShortRunner { store, metrics, now } = self;
        store.heat().note(hash, key, KeyUse::Write);
        let due = metrics.record_deletes(1);
        short(metrics, due, CommandId::DEL, answer, |answer| {
            inject_fault(&[key]);
            store.delete(hash, key, now).map(|deleted| answer.put_integer(i64::from(deleted)))
        });
    }

    /// Finds the value of a key for code that reads it in place. Counts as a GET. A panic in that code ends its task.
    #[inline(always)]
    pub(crate) fn get_in_place(self, hash: KeyHash, key: &[u8]) -> Result<Option<&'a [u8]>, StoreError> {
        self.store.heat().note_read_in_place(hash, key);
        self.store.value(hash, key, self.now).inspect_err(|error| _ = count_failed_get(self.metrics, error))
    }

    /// Writes a key as a plain function call. Counts as a SET.
    #[inline(always)]
    pub(crate) fn set_in_place(self, hash: KeyHash, key: &[u8], value: &[u8]) -> Result<(), StoreError> {
        self.metrics.sets_in_place += 1;
        self.store.heat().note(hash, key, KeyUse::Write);
        let written = self.store.set(hash, key, value, 0, self.now).map(drop);
        if let Err(error) = &written {
            self.metrics.count_in_place();
            count_error(self.metrics, CommandId::SET, error.to_string().as_bytes());
        }
        written
    }
}

/// Runs a request that is so short that it is timed only when a sample is due.
#[inline(always)]
fn short<A: ReplySink>(
    metrics: &mut CoreMetrics,
    due: bool,
    id: CommandId,
    answer: &mut A,
    work: impl FnOnce(&mut A) -> Result<(), StoreError>,
) {
    // `work` is called in one place only, or the compiler would not inline it.
    let watch = due.then(Watch::sample);
    let ((), panicked) = guarded(answer, work);
    if let Some(text) = answer.error_text() {
        metrics.panics += u64::from(panicked);
        count_error(metrics, id, text);
    }
    if let Some(watch) = &watch {
        metrics.record_time(id, watch, 1);
    }
}

/// Runs `work`, which answers a request unless it fails or panics. Returns its result, and whether it panicked.
#[inline(always)]
pub(super) fn guarded<A: ReplySink, T: Default>(
    answer: &mut A,
    work: impl FnOnce(&mut A) -> Result<T, StoreError>,
) -> (T, bool) {
    match catch_unwind(AssertUnwindSafe(|| work(answer))) {
        Ok(Ok(result)) => (result, false),
        Ok(Err(error)) => {
            answer.put_error(&error.to_string());
            (T::default(), false)
        }
        Err(_) => {
            answer.take_back();
            answer.put_error(PANIC_REPLY);
            (T::default(), true)
        }
    }
}

/// Returns the error's text.
#[cold]
fn count_failed_get(metrics: &mut CoreMetrics, error: &StoreError) -> String {
    let text = error.to_string();
    count_error(metrics, CommandId::GET, text.as_bytes());
    text
}

#[cold]
fn count_error(metrics: &mut CoreMetrics, id: CommandId, text: &[u8]) {
    metrics.record_error(text);
    metrics.record_end(id, text);
}

#[inline(always)]
pub(crate) fn inject_fault(_args: &[&[u8]]) {
    #[cfg(feature = "fault-injection")]
    crate::fault::maybe_panic(_args);
}
