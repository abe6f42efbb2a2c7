//! [`GridKv::get_or_load`]: values that the application can recreate. Simultaneous requests for a key share one load.
//!
//! ```text
//!   fresh ──────────────────────────────────────▶ value
//!   absent or stale ─ no load runs ─▶ load ─ ok ─▶ store ─▶ value, also for waiting requests
//!                   │                      └ error, dropped, panic ─▶ a waiting request loads next
//!                   └ a load runs ─▶ the old value, or wait
//! ```
//!
//! Each process decides by itself who loads. A value is stored unchanged, so other nodes and Redis clients can
//! read it; its remaining TTL tells its age.
//!
//! At most [`MOST_LOADS`] loads run at once. A waiting request costs only its own future.

use std::collections::HashMap;
use std::fmt::Display;
use std::future::Future;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use bytes::Bytes;

use crate::clock::unix_ms;
use crate::cores::lanes::hold;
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
    /// Locked only for a short lookup or change.
    under_way: Mutex<HashMap<Box<[u8]>, Arc<Load>>>,
    troubles: Mutex<Seldom>,
}

/// One load, as seen by the requests that wait for it.
#[derive(Debug)]
struct Load {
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
        hold(&self.loads.under_way).remove(self.key);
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
        if under_way.len() >= MOST_LOADS {
            return Err(Error::TooManyLoads { most: MOST_LOADS });
        }
        let (sender, over) = flume::bounded(0);
        let load = Arc::new(Load { outcome: OnceLock::new(), over });
        under_way.insert(key.into(), load.clone());
        Ok(Loader::Me(Loading { loads: self, key, load, _over: sender }))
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
        let (key, options, mut failed) = (key.as_ref(), options.into(), 0);
        let loading = loop {
            let (known, is_fresh) = self.known(key, options).await?;
            if let Some(value) = known.clone().filter(|_| is_fresh) {
                return Ok(value);
            }
            let other = match self.handles.loads.begin(key)? {
                Loader::Me(loading) => break loading,
                Loader::Other(load) => load,
            };
            if let Some(old) = known {
                return Ok(old);
            }
            let _ = other.over.recv_async().await;
            match other.outcome.get() {
                Some(Ok(value)) => return Ok(value.clone()),
                Some(Err(why)) if failed + 1 == MOST_FAILED => return Err(Error::LoadFailed(why.clone()).into()),
                Some(Err(_)) => failed += 1,
                None => {}
            }
        };
        // Another request may have loaded it since the first check.
        let (known, is_fresh) = self.known(key, options).await?;
        if let Some(value) = known.clone().filter(|_| is_fresh) {
            return Ok(value);
        }
        let error = match load().await {
            Ok(value) => {
                let value = value.into();
                if let Err(error) = self.set_with(key, &value, SetOptions::new().or_ttl(options.lifetime())).await {
                    self.handles.loads.warn(key, "a loaded value cannot be stored", &error);
                }
                let _ = loading.load.outcome.set(Ok(value.clone()));
                return Ok(value);
            }
            Err(error) => error,
        };
        match known {
            Some(old) => {
                self.handles.loads.warn(key, "a load failed; the old value is used", &error);
                Ok(old)
            }
            None => {
                let _ = loading.load.outcome.set(Err(error.to_string()));
                Err(error)
            }
        }
    }

    /// The value of a key, and whether it is fresh.
    async fn known(&self, key: &[u8], options: LoadOptions) -> Result<(Option<Bytes>, bool), Error> {
        if options.stale.is_zero() {
            return Ok((self.get(key).await?, true));
        }
        let Some((value, left)) = self.read_with_ttl(key).await? else { return Ok((None, true)) };
        Ok((Some(value), options.is_fresh(left)))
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
