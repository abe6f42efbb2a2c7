//! [`Blocking`]: the calls of [`GridKv`] for threads without a runtime.

use std::cell::{Cell, RefCell};
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt};
use parking::Parker;

use crate::cores::inbox::CoreInbox;
use crate::cores::{ON_CORE, on_core};
use crate::{
    Change, CoreHandle, Error, GridKv, KeyLifetime, Level, LoadOptions, SetOptions, SetOutcome, Stats, Values,
};

/// The operations of [`GridKv`] for threads that may block; see [`GridKv::blocking`].
#[derive(Clone, Debug)]
pub struct Blocking {
    pub(super) db: GridKv,
}

/// Writes the methods that only wait for their namesakes in [`GridKv`].
macro_rules! blocking {
    ($($name:ident($($arg:ident: $type:ty),*) -> $out:ty;)*) => {
        $(#[doc = concat!("See [`GridKv::", stringify!($name), "`].")]
        #[doc = ""]
        #[doc = "# Errors"]
        #[doc = "The same."]
        pub fn $name(&self, $($arg: $type),*) -> $out {
            block_on(self.db.$name($($arg),*))
        })*
    };
}

impl Blocking {
    blocking! {
        get(key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error>;
        get_with(key: impl AsRef<[u8]>, level: Level) -> Result<Option<Bytes>, Error>;
        set(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error>;
        set_with(key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, options: SetOptions) -> Result<SetOutcome, Error>;
        delete(key: impl AsRef<[u8]>) -> Result<bool, Error>;
        exists(key: impl AsRef<[u8]>) -> Result<bool, Error>;
        expire(key: impl AsRef<[u8]>, ttl: Duration) -> Result<bool, Error>;
        touch(key: impl AsRef<[u8]>) -> Result<bool, Error>;
        incr_with_ttl(key: impl AsRef<[u8]>, by: i64, ttl: Duration) -> Result<i64, Error>;
        ttl(key: impl AsRef<[u8]>) -> Result<KeyLifetime, Error>;
        compare_and_set(key: impl AsRef<[u8]>, expected: impl AsRef<[u8]>, value: impl AsRef<[u8]>)
            -> Result<bool, Error>;
        compare_and_delete(key: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) -> Result<bool, Error>;
        advance_clock(by: Duration) -> Result<(), Error>;
        ready() -> Result<(), Error>;
        incr(key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error>;
        decr(key: impl AsRef<[u8]>, by: i64) -> Result<i64, Error>;
        stats() -> Result<Stats, Error>;
        delete_prefix(prefix: impl AsRef<[u8]>) -> Result<u64, Error>;
        apply(changes: &[Change]) -> Result<(), Error>;
        clear() -> Result<(), Error>;
        close() -> Result<(), Error>;
    }

    /// See [`GridKv::get_or_load`]. `load` may block as well.
    ///
    /// # Errors
    /// The same.
    pub fn get_or_load<V: Into<Bytes>, E: From<Error> + std::fmt::Display>(
        &self,
        key: impl AsRef<[u8]>,
        options: impl Into<LoadOptions>,
        load: impl FnOnce() -> Result<V, E>,
    ) -> Result<Bytes, E> {
        block_on(self.db.get_or_load(key, options, || async { load() }))
    }

    /// See [`GridKv::update`].
    ///
    /// # Errors
    /// The same.
    pub fn update<V: Into<Bytes>>(
        &self,
        key: impl AsRef<[u8]>,
        change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<Bytes>, Error> {
        block_on(self.db.update(key, change))
    }

    /// See [`GridKv::get_many`].
    ///
    /// # Errors
    /// The same.
    pub fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        block_on(self.db.get_many(keys))
    }

    /// See [`GridKv::set_many`].
    ///
    /// # Errors
    /// The same.
    pub fn set_many<K: AsRef<[u8]>, V: AsRef<[u8]>>(&self, pairs: &[(K, V)]) -> Result<Vec<Result<(), Error>>, Error> {
        block_on(self.db.set_many(pairs))
    }

    /// See [`GridKv::delete_many`].
    ///
    /// # Errors
    /// The same.
    pub fn delete_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Result<bool, Error>>, Error> {
        block_on(self.db.delete_many(keys))
    }

    /// See [`GridKv::get_many_in_parts`].
    ///
    /// # Errors
    /// The same.
    pub fn get_many_in_parts<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        block_on(self.db.get_many_in_parts(keys))
    }

    /// See [`GridKv::set_many_in_parts`].
    ///
    /// # Errors
    /// The same.
    pub fn set_many_in_parts<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(K, V)],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        block_on(self.db.set_many_in_parts(pairs))
    }

    /// See [`GridKv::delete_many_in_parts`].
    ///
    /// # Errors
    /// The same.
    pub fn delete_many_in_parts<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Result<bool, Error>>, Error> {
        block_on(self.db.delete_many_in_parts(keys))
    }

    /// All pairs whose key starts with `prefix`, page by page; see [`GridKv::scan`].
    pub fn scan(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Result<(Bytes, Bytes), Error>> {
        items(self.db.scan(prefix))
    }

    /// All keys that start with `prefix`; see [`GridKv::scan_keys`].
    pub fn scan_keys(&self, prefix: impl AsRef<[u8]>) -> impl Iterator<Item = Result<Bytes, Error>> {
        items(self.db.scan_keys(prefix))
    }

    /// See [`GridKv::on_core`].
    ///
    /// # Errors
    /// The same.
    pub fn on_core<F, Fut, T>(&self, core: usize, work: F) -> Result<T, Error>
    where
        F: FnOnce(CoreHandle) -> Fut + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        block_on(self.db.on_core(core, work))
    }

    /// See [`GridKv::on_each_core`].
    ///
    /// # Errors
    /// The same.
    pub fn on_each_core<F, Fut, T>(&self, work: F) -> Result<Vec<T>, Error>
    where
        F: FnOnce(CoreHandle) -> Fut + Clone + Send + 'static,
        Fut: Future<Output = T> + 'static,
        T: Send + 'static,
    {
        block_on(self.db.on_each_core(work))
    }
}

thread_local! {
    /// Whether this thread is a core, and inside a blocking call.
    static BLOCKS_CORE: Cell<bool> = const { Cell::new(false) };
}

/// Restores `BLOCKS_CORE`, also after a panic.
struct BlockedCore(bool);

impl Drop for BlockedCore {
    fn drop(&mut self) {
        BLOCKS_CORE.set(self.0);
    }
}

/// Call this before a message is sent whose answer the caller waits for.
///
/// # Panics
/// If a core would wait for itself. That ends its task, and not the core.
#[inline]
pub(super) fn refuse_deadlock(inbox: &CoreInbox) {
    assert!(
        !BLOCKS_CORE.get() || ON_CORE.get() != Some(Arc::as_ptr(&inbox.signal)),
        "a blocking call on a core would wait for that core: await the call, or use the CoreHandle"
    );
}

/// Runs a future on this thread. Unlike the usual ones it also works while the thread ends: an application may write
/// its last values from the destructor of a thread-local.
pub(super) fn block_on<T>(future: impl Future<Output = T>) -> T {
    fn parker() -> (Parker, Waker) {
        let (parker, unparker) = parking::pair();
        (parker, unparker.into())
    }
    thread_local! {
        static PARKER: RefCell<(Parker, Waker)> = RefCell::new(parker());
    }
    let _blocks = on_core().then(|| BlockedCore(BLOCKS_CORE.replace(true)));
    let mut future = pin!(future);
    let mut run = |(parker, waker): &(Parker, Waker)| loop {
        match future.as_mut().poll(&mut Context::from_waker(waker)) {
            Poll::Ready(output) => return output,
            Poll::Pending => parker.park(),
        }
    };
    // A call inside another one, as from a loader, must not take that one's wake-up.
    let output = PARKER.try_with(|own| own.try_borrow_mut().ok().map(|own| run(&own)));
    output.ok().flatten().unwrap_or_else(|| run(&parker()))
}

pub(super) fn items<S: Stream + Unpin>(mut stream: S) -> impl Iterator<Item = S::Item> {
    std::iter::from_fn(move || block_on(stream.next()))
}
