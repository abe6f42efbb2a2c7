//! [`GridKv::get_or_load`]: values that the application can recreate. Simultaneous requests for a key share one load.
//!
//! ```text
//!   fresh ──────────────────────────────────────▶ value
//!   absent or stale ─ no load runs ─▶ load ─ ok ─▶ store ─▶ value, also for waiting requests
//!                   │                      └ error, dropped, panic ─▶ a waiting request loads next
//!                   └ a load runs ─▶ the old value, or wait
//! ```
//!
//! A write or a delete of the key outdates a load (`permit.rs`). Its value then goes only to the requests that began
//! before, and the next request begins another load.
//!
//! Each process decides by itself who loads. A value is stored unchanged, so other nodes and Redis clients can
//! read it; its remaining TTL tells its age.
//!
//! At most [`MOST_LOADS`] loads run at once. A waiting request costs only its own future.

use std::collections::HashMap;
use std::fmt::Display;
use std::future::Future;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use crate::clock::unix_ms;
use crate::cores::lanes::hold;
use crate::handle::permit::RightToStore;
use crate::metrics::seldom::Seldom;
use crate::{Error, GridKv, SetOptions};

/// Most loads of a node at once.
const MOST_LOADS: usize = 4096;
/// After this many failed loads of others, a waiting request gives up.
const MOST_FAILED: usize = 2;

/// How long a loaded value lives; see [`GridKv::get_or_load`]. A `Duration` converts into it, as the TTL.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoadOptions {
    ttl: Option<Duration>,
    stale: Duration,
}

impl LoadOptions {
    /// Loads once and keeps the value without an expiry.
    pub fn new() -> LoadOptions {
        LoadOptions::default()
    }

    /// The value is fresh for this time; after it, the value is loaded again.
    pub fn ttl(mut self, ttl: Duration) -> LoadOptions {
        self.ttl = Some(ttl);
        self
    }

    /// How long an old value may be used after it was fresh: by others during a load, and by all if loading fails.
    /// Needs a [`LoadOptions::ttl`].
    pub fn stale(mut self, stale: Duration) -> LoadOptions {
        self.stale = stale;
        self
    }

    /// How long a value is stored, fresh or not.
    pub(crate) fn lifetime(self) -> Option<Duration> {
        self.ttl.map(|ttl| ttl.saturating_add(self.stale))
    }

    /// Whether a value with this remaining TTL is fresh.
    fn is_fresh(self, left: Option<Duration>) -> bool {
        left.is_none_or(|left| left > self.stale)
    }
}

impl From<Duration> for LoadOptions {
    fn from(ttl: Duration) -> LoadOptions {
        LoadOptions::new().ttl(ttl)
    }
}

/// The running loads of a node.
#[derive(Debug, Default)]
pub(crate) struct Loads {
    /// The loads that may be joined. Locked only for a short lookup or change.
    under_way: Mutex<HashMap<Box<[u8]>, Arc<Load>>>,
    /// The number of all loads, outdated ones included.
    running: AtomicUsize,
    troubles: Mutex<Seldom>,
}

/// One load, as seen by the requests that wait for it.
#[derive(Debug)]
struct Load {
    /// Set before the application's code runs.
    right: OnceLock<Result<RightToStore, Error>>,
    /// The value, or the error as text; empty if the load was dropped.
    outcome: OnceLock<Result<Bytes, String>>,
    /// Nothing is ever sent: the channel disconnects when the load is over.
    over: flume::Receiver<()>,
}

/// Held by the loader. When it is dropped, for whatever reason, the next request may load.
struct Loading<'a> {
    loads: &'a Loads,
    key: &'a [u8],
    load: Arc<Load>,
    _over: flume::Sender<()>,
}

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        self.loads.retire(self.key, &self.load);
        self.loads.running.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Who loads a key.
enum Loader<'a> {
    Me(Loading<'a>),
    Other(Arc<Load>),
}

impl Loads {
    /// Makes the caller the loader of `key`, unless there is one already.
    fn begin<'a>(&'a self, key: &'a [u8]) -> Result<Loader<'a>, Error> {
        let mut under_way = hold(&self.under_way);
        if let Some(load) = under_way.get(key) {
            return Ok(Loader::Other(load.clone()));
        }
        if self.running.load(Ordering::Relaxed) >= MOST_LOADS {
            return Err(Error::TooManyLoads { most: MOST_LOADS });
        }
        self.running.fetch_add(1, Ordering::Relaxed);
        let (sender, over) = flume::bounded(0);
        let load = Arc::new(Load { right: OnceLock::new(), outcome: OnceLock::new(), over });
        under_way.insert(key.into(), load.clone());
        Ok(Loader::Me(Loading { loads: self, key, load, _over: sender }))
    }

    /// Lets no further request join a load.
    fn retire(&self, key: &[u8], load: &Arc<Load>) {
        let mut under_way = hold(&self.under_way);
        if under_way.get(key).is_some_and(|known| Arc::ptr_eq(known, load)) {
            under_way.remove(key);
        }
    }

    /// Logs an error that the caller does not get, at a limited rate.
    fn warn(&self, key: &[u8], what: &str, error: &dyn Display) {
        if let Some(left_out) = hold(&self.troubles).due(unix_ms()) {
            tracing::warn!(key = %String::from_utf8_lossy(key), %error, left_out, "{what}");
        }
    }
}

impl GridKv {
    /// Reads a key. If it has no fresh value, `load` makes one, which is stored and returned.
    ///
    /// If several requests want the key at once, one loads and the others wait for its value; with
    /// [`LoadOptions::stale`] they use the old value instead. If a load fails or its future is dropped, the next
    /// waiting request loads. A request that has waited for two failed loads ends with [`Error::LoadFailed`], so
    /// that a thousand waiting requests do not try one after the other. Each node of a cluster loads for itself.
    ///
    /// If any node or client writes or deletes the key during a load, even a key that is absent, the loaded value is
    /// not stored, and no later request gets it. So change your database first, and then set or delete the key.
    /// `docs/EMBEDDING.md` has the limits of a leaderless cluster.
    ///
    /// A value that cannot be stored is still returned, with a warning in the log.
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # use std::time::Duration;
    /// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
    /// # futures_lite::future::block_on(async {
    /// let page = db.get_or_load("page:7", Duration::from_secs(60), || async {
    ///     Ok::<_, gridkv::Error>("<h1>made with effort</h1>")
    /// });
    /// assert_eq!(page.await?, "<h1>made with effort</h1>");
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    ///
    /// # Errors
    /// Errors of `load`; as `E` also those of [`GridKv::get`], [`Error::LoadFailed`], and [`Error::TooManyLoads`]
    /// beyond 4096 loads at once.
    pub async fn get_or_load<V, E, F>(
        &self,
        key: impl AsRef<[u8]>,
        options: impl Into<LoadOptions>,
        load: impl FnOnce() -> F,
    ) -> Result<Bytes, E>
    where
        V: Into<Bytes>,
        E: From<Error> + Display,
        F: Future<Output = Result<V, E>>,
    {
        self.read_or_load(key.as_ref(), options.into(), Ok, load).await
    }

    /// As [`GridKv::get_or_load`]. A value that `decode` refuses counts as absent, unless `load` has made it.
    pub(super) async fn read_or_load<T, V, E, F>(
        &self,
        key: &[u8],
        options: LoadOptions,
        decode: impl Fn(Bytes) -> Result<T, Error>,
        load: impl FnOnce() -> F,
    ) -> Result<T, E>
    where
        V: Into<Bytes>,
        E: From<Error> + Display,
        F: Future<Output = Result<V, E>>,
    {
        let (loads, mut failed, mut has_met_load) = (&self.handles.loads, 0, false);
        let usable = |value: Option<Bytes>| decode(value?).ok();
        let loading = loop {
            let (fresh, stale) = self.known(key, options).await?;
            if let Some(value) = usable(fresh) {
                return Ok(value);
            }
            let other = match loads.begin(key)? {
                Loader::Me(loading) => break loading,
                Loader::Other(load) => load,
            };
            if let Some(old) = usable(stale) {
                return Ok(old);
            }
            // A load that began after this request is new enough, whatever is written meanwhile.
            let may_be_older = !std::mem::replace(&mut has_met_load, true);
            let is_current = match other.right.get().filter(|_| may_be_older) {
                Some(Ok(right)) => Box::pin(right.holds(self, key)).await.ok(),
                Some(Err(_)) => None,
                None => Some(true),
            };
            if is_current == Some(false) {
                loads.retire(key, &other);
                continue;
            }
            // In doubt it waits too, so that a cluster in trouble does not multiply the loads.
            let _ = other.over.recv_async().await;
            match other.outcome.get() {
                Some(Ok(value)) => {
                    if let Some(value) = usable(is_current.map(|_| value.clone())) {
                        return Ok(value);
                    }
                }
                Some(Err(why)) if failed + 1 == MOST_FAILED => return Err(Error::LoadFailed(why.clone()).into()),
                Some(Err(_)) => failed += 1,
                None => {}
            }
        };
        // Boxed, so that a hit has a small future.
        let right = Box::pin(RightToStore::acquire(self, key)).await;
        let right = loading.load.right.get_or_init(|| right);
        // The key may have been written before the right began.
        let (fresh, stale) = self.known(key, options).await?;
        if let Some(value) = usable(fresh) {
            return Ok(value);
        }
        let error = match load().await {
            Ok(value) => {
                let (value, options): (Bytes, _) = (value.into(), SetOptions::new().or_ttl(options.lifetime()));
                let stored = match right {
                    Ok(right) => Box::pin(right.store(self, key, &value, options)).await,
                    Err(error) => Err(error.clone()),
                };
                if let Err(error) = stored {
                    loads.warn(key, "a loaded value cannot be stored", &error);
                }
                let _ = loading.load.outcome.set(Ok(value.clone()));
                return Ok(decode(value)?);
            }
            Err(error) => error,
        };
        match usable(stale) {
            Some(old) => {
                loads.warn(key, "a load failed; the old value is used", &error);
                Ok(old)
            }
            None => {
                let _ = loading.load.outcome.set(Err(error.to_string()));
                Err(error)
            }
        }
    }

    /// The value of a key: as the first if it is fresh, and as the second if it is stale.
    async fn known(&self, key: &[u8], options: LoadOptions) -> Result<(Option<Bytes>, Option<Bytes>), Error> {
        if options.stale.is_zero() {
            return Ok((self.get(key).await?, None));
        }
        let Some((value, left)) = self.read_with_ttl(key).await? else { return Ok((None, None)) };
        Ok(if options.is_fresh(left) { (Some(value), None) } else { (None, Some(value)) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loads_are_bounded_and_leave_nothing_behind() {
        let loads = Loads::default();
        let keys: Vec<Vec<u8>> = (0..=MOST_LOADS).map(|number| number.to_string().into_bytes()).collect();
        let mut under_way: Vec<_> = keys[..MOST_LOADS].iter().map(|key| loads.begin(key).unwrap()).collect();
        assert!(matches!(loads.begin(&keys[0]), Ok(Loader::Other(_))), "who waits takes no place");
        assert!(matches!(loads.begin(&keys[MOST_LOADS]), Err(Error::TooManyLoads { most: MOST_LOADS })));
        under_way.pop();
        assert!(matches!(loads.begin(&keys[MOST_LOADS]), Ok(Loader::Me(_))));
        drop(under_way);
        assert!(hold(&loads.under_way).is_empty());
    }
}
