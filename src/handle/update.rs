//! Calls that depend on a key's present value or lifetime: [`GridKv::update`], compare-and-set, and the TTL.

use std::time::Duration;

use bytes::Bytes;
use gridkv_net::request::packed::WatchedState;

use super::writes::ShortWrite;
use super::{SetArgs, check_value};
use crate::{Error, GridKv, SetOptions};

/// How long a key will exist; the result of [`GridKv::ttl`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum KeyLifetime {
    /// There is no such key.
    Absent,
    /// It does not expire.
    Forever,
    /// It expires after this time, in whole milliseconds.
    Left(Duration),
}

impl KeyLifetime {
    /// The time that is left, if the key exists and expires.
    pub fn left(self) -> Option<Duration> {
        if let KeyLifetime::Left(left) = self { Some(left) } else { None }
    }
}

impl GridKv {
    /// How long a key of any type will exist.
    ///
    /// # Errors
    /// As [`GridKv::get`].
    pub async fn ttl(&self, key: impl AsRef<[u8]>) -> Result<KeyLifetime, Error> {
        let key = key.as_ref();
        Ok(match self.run(key, &[b"PTTL", key]).await?.integer()? {
            -1 => KeyLifetime::Forever,
            ms => u64::try_from(ms).map_or(KeyLifetime::Absent, |ms| KeyLifetime::Left(Duration::from_millis(ms))),
        })
    }

    /// Writes `value` only if the key has the value `expected`. Returns whether it has written. The expiry stays. To
    /// write only if the key is absent, use [`SetOptions::nx`].
    ///
    /// # Errors
    /// As [`GridKv::set`], and [`Error::WrongType`] if the key holds a collection.
    pub async fn compare_and_set(
        &self,
        key: impl AsRef<[u8]>,
        expected: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<bool, Error> {
        self.replace(key.as_ref(), expected.as_ref(), Some(value.as_ref())).await
    }

    /// Deletes a key only if it has the value `expected`. Returns whether it has deleted it.
    ///
    /// # Errors
    /// As [`GridKv::compare_and_set`].
    pub async fn compare_and_delete(&self, key: impl AsRef<[u8]>, expected: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.replace(key.as_ref(), expected.as_ref(), None).await
    }

    /// Replaces the value of a key by what `change` makes of it, as one step, and returns the new value. `None` stands
    /// for an absent key, both ways. The expiry stays.
    ///
    /// If another write comes in between, `change` is called again with the newer value. So it should have no other
    /// effect. That holds whatever the read quorum is. Each update counts as a write, even one that leaves an absent
    /// key absent: a [load](GridKv::get_or_load) of the key that has begun earlier does not store its value.
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
    /// # futures_lite::future::block_on(async {
    /// let path = db.update("path", |old| Some([old.unwrap_or(b"/"), b"home/"].concat())).await?;
    /// assert_eq!(path.unwrap(), "/home/");
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`GridKv::compare_and_set`].
    pub async fn update<V: Into<Bytes>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<&[u8]>) -> Option<V>,
    ) -> Result<Option<Bytes>, Error> {
        let change = |old: Option<&[u8]>| {
            let new = change(old).map(Into::into);
            Ok((new.clone(), new))
        };
        self.update_with(key.as_ref(), None, change).await
    }

    /// The same, where `change` gives the new value and the result. With a `ttl`, each write restarts the expiry.
    pub(super) async fn update_with<T>(
        &self,
        key: &[u8],
        ttl: Option<Duration>,
        mut change: impl FnMut(Option<&[u8]>) -> Result<(Option<Bytes>, T), Error>,
    ) -> Result<T, Error> {
        loop {
            let old = self.get(key).await?;
            let (new, result) = change(old.as_deref())?;
            let options = SetOptions::new().or_ttl(ttl);
            let is_done = match (&old, &new, ttl) {
                (None, None, _) => self.delete_if_absent(key).await?,
                (None, Some(new), _) => self.set_with(key, new, options.nx()).await?.applied,
                (Some(old), Some(new), Some(_)) => self.replace_with(key, old, new, options).await?,
                (Some(old), new, _) => self.replace(key, old, new.as_deref()).await?,
            };
            if is_done {
                return Ok(result);
            }
        }
    }

    /// Returns whether the key is absent where its writes are ordered: the read before may have been old, or a write
    /// may have come since. The delete changes nothing, but ends the loads of the key.
    async fn delete_if_absent(&self, key: &[u8]) -> Result<bool, Error> {
        let mut transaction = self.transaction().watch(key).await?;
        if matches!(transaction.watched[0].state, WatchedState::Present(_)) {
            return Ok(false);
        }
        transaction.delete(key);
        match transaction.commit().await {
            // The second means that the key has moved.
            Err(Error::Conflict | Error::CrossShard) => Ok(false),
            replies => replies?.check().map(|()| true),
        }
    }

    async fn replace(&self, key: &[u8], expected: &[u8], value: Option<&[u8]>) -> Result<bool, Error> {
        let Some(value) = value else {
            check_value(expected)?;
            return match self.post(key, &ShortWrite::Replace(expected, None)).await {
                Ok(deleted) => Ok(deleted != 0),
                Err(hints) => {
                    Ok(self.run_with_hints(key, &[b"DELIFEQ", key, expected], 0, hints).await?.integer()? != 0)
                }
            };
        };
        self.replace_with(key, expected, value, SetOptions::new().keep_ttl()).await
    }

    async fn replace_with(
        &self,
        key: &[u8],
        expected: &[u8],
        value: &[u8],
        options: SetOptions,
    ) -> Result<bool, Error> {
        check_value(expected).and(check_value(value))?;
        let hints = match self.post(key, &ShortWrite::Replace(expected, Some((value, options.ttl)))).await {
            Ok(applied) => return Ok(applied != 0),
            Err(hints) => hints,
        };
        let args = SetArgs::new(options);
        let words = [&args.words(key, value)[..], &[b"IFEQ", expected]].concat();
        Ok(args.outcome(self.run_with_hints(key, &words, 0, hints).await?)?.applied)
    }
}
