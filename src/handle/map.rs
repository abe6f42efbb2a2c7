//! [`TypedMap`]: maps of typed values.
//!
//! A value is JSON, stored under the key `prefix:key`. JSON names its fields, so old and new versions of a type
//! can exist side by side while a service is updated node by node. `redis-cli` and every language can read it, and
//! it needs no further crate. A binary encoding is two to four times as small and fast for numbers, but hardly
//! better for texts. If that matters, encode values yourself and use [`GridKv`].

use std::fmt::Display;
use std::future::Future;
use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::handle::blocking::{block_on, items};
use crate::handle::json::{decode, encode};
use crate::handle::load::LoadOptions;
use crate::{Blocking, Error, GridKv, KeyLifetime, SetOptions, Values};

/// The keys under a prefix, with values of one type; made by [`GridKv::map`].
///
/// It holds a handle of the node. Create it once when the application starts, and clone it.
///
/// ```
/// # fn main() -> Result<(), gridkv::Error> {
/// use std::time::Duration;
///
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Session {
///     user: u64,
/// }
///
/// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
/// # futures_lite::future::block_on(async {
/// let sessions = db.map::<Session>("session").ttl(Duration::from_secs(1800));
/// sessions.set("9f3c", &Session { user: 7 }).await?;
/// assert_eq!(sessions.get("9f3c").await?.unwrap().user, 7);
/// # Ok(())
/// # })
/// # }
/// ```
pub struct TypedMap<V> {
    db: GridKv,
    prefix: Box<[u8]>,
    options: LoadOptions,
    value: PhantomData<fn() -> V>,
}

impl<V> Clone for TypedMap<V> {
    fn clone(&self) -> TypedMap<V> {
        TypedMap { db: self.db.clone(), prefix: self.prefix.clone(), options: self.options, value: PhantomData }
    }
}

impl<V> std::fmt::Debug for TypedMap<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let prefix = String::from_utf8_lossy(&self.prefix);
        f.debug_struct("TypedMap").field("prefix", &prefix).field("options", &self.options).finish_non_exhaustive()
    }
}

impl GridKv {
    /// The keys that begin with `prefix` and a colon, with values of type `V` as JSON.
    pub fn map<V: Serialize + DeserializeOwned>(&self, prefix: impl AsRef<[u8]>) -> TypedMap<V> {
        TypedMap {
            db: self.clone(),
            prefix: [prefix.as_ref(), b":"].concat().into(),
            options: LoadOptions::new(),
            value: PhantomData,
        }
    }
}

impl<V: Serialize + DeserializeOwned> TypedMap<V> {
    /// Values written from now on expire after this time. Without it they do not expire.
    pub fn ttl(mut self, ttl: Duration) -> TypedMap<V> {
        self.options = self.options.ttl(ttl);
        self
    }

    /// For [`TypedMap::get_or_load`]; see [`LoadOptions::stale`].
    pub fn stale(mut self, stale: Duration) -> TypedMap<V> {
        self.options = self.options.stale(stale);
        self
    }

    /// The full key in the node for `key` of the map.
    pub fn key(&self, key: impl AsRef<[u8]>) -> Vec<u8> {
        [&self.prefix, key.as_ref()].concat()
    }

    /// Reads a value.
    ///
    /// # Errors
    /// As [`GridKv::get`], and [`Error::Json`] when the value does not have this type.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<V>, Error> {
        let key = self.key(key);
        self.db.get(&key).await?.map(|json| decode(&key, &json)).transpose()
    }

    /// Reads many values at one moment, as [`GridKv::get_many`] does. They come in the order of their keys.
    ///
    /// # Errors
    /// As [`TypedMap::get`]; the first error of any key.
    pub async fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<V>>, Error> {
        let keys = Vec::from_iter(keys.iter().map(|key| self.key(key)));
        decode_all(&keys, &self.db.get_many(&keys).await?)
    }

    /// Reads any number of values, each at a moment of its own, as [`GridKv::get_many_in_parts`] does.
    ///
    /// # Errors
    /// As [`TypedMap::get_many`].
    pub async fn get_many_in_parts<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Option<V>>, Error> {
        let keys = Vec::from_iter(keys.iter().map(|key| self.key(key)));
        decode_all(&keys, &self.db.get_many_in_parts(&keys).await?)
    }

    /// Streams all keys of the map, without its prefix, each with its value; see [`GridKv::scan`]. A value that does
    /// not have this type gives [`Error::Json`], and the stream goes on. It includes any map whose prefix begins with
    /// this one's and a colon.
    pub fn iter(&self) -> impl Stream<Item = Result<(Bytes, V), Error>> + Send + Unpin + use<V> {
        let len = self.prefix.len();
        self.db.scan(&self.prefix).map(move |pair| {
            let (key, json) = pair?;
            Ok((key.slice(len..), decode(&key, &json)?))
        })
    }

    /// How long a value will exist.
    ///
    /// # Errors
    /// As [`GridKv::ttl`].
    pub async fn lifetime(&self, key: impl AsRef<[u8]>) -> Result<KeyLifetime, Error> {
        self.db.ttl(self.key(key)).await
    }

    /// Replaces a value by what `change` makes of it, as one step, and returns the new value; see [`GridKv::update`].
    /// In a map with a TTL, that begins again.
    ///
    /// # Errors
    /// As [`TypedMap::get`] and [`TypedMap::set`].
    pub async fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(Option<V>) -> Option<V>,
    ) -> Result<Option<V>, Error> {
        let key = &self.key(key);
        let change = |json: Option<&[u8]>| {
            let new = change(json.map(|json| decode(key, json)).transpose()?);
            Ok((new.as_ref().map(|new| encode(key, new)).transpose()?.map(Bytes::from), new))
        };
        self.db.update_with(key, self.options.lifetime(), change).await
    }

    /// Deletes all keys that begin with the prefix of the map and a colon, and returns their number; see
    /// [`GridKv::delete_prefix`].
    ///
    /// # Errors
    /// The same.
    pub async fn clear(&self) -> Result<u64, Error> {
        self.db.delete_prefix(&self.prefix).await
    }

    /// The same calls for threads that may block.
    pub fn blocking(&self) -> BlockingMap<V> {
        BlockingMap(self.clone())
    }

    /// Writes a value with the TTL of the map.
    ///
    /// # Errors
    /// As [`GridKv::set`], and [`Error::Json`] when JSON cannot hold the value, as with a NaN or an infinity.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: &V) -> Result<(), Error> {
        self.set_with(key, value, SetOptions::new()).await.map(drop)
    }

    /// Writes a value with options. Returns whether it was written. Uses the TTL of the map unless `options` say
    /// otherwise.
    ///
    /// # Errors
    /// As [`TypedMap::set`].
    pub async fn set_with(&self, key: impl AsRef<[u8]>, value: &V, options: SetOptions) -> Result<bool, Error> {
        let key = self.key(key);
        let json = encode(&key, value)?;
        Ok(self.db.set_with(&key, json, options.or_ttl(self.options.lifetime())).await?.applied)
    }

    /// Deletes a value. Returns whether there was one.
    ///
    /// # Errors
    /// As [`GridKv::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.db.delete(self.key(key)).await
    }

    /// Restarts the TTL of a value, for example of a session whose user is still active. Returns whether there is
    /// a value. A map without a TTL changes nothing.
    ///
    /// # Errors
    /// As [`GridKv::expire`].
    pub async fn renew(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        match self.options.lifetime() {
            Some(ttl) => self.db.expire(self.key(key), ttl).await,
            None => self.db.exists(self.key(key)).await,
        }
    }

    /// Reads a value, or loads, stores and returns it; see [`GridKv::get_or_load`]. A value that does not have
    /// this type counts as absent; an older version of the service may have left one.
    ///
    /// # Errors
    /// As [`GridKv::get_or_load`], and as `E` [`Error::Json`] when the value cannot be written as JSON.
    pub async fn get_or_load<E, F>(&self, key: impl AsRef<[u8]>, load: impl FnOnce() -> F) -> Result<V, E>
    where
        E: From<Error> + Display,
        F: Future<Output = Result<V, E>>,
    {
        let key = &self.key(key)[..];
        let load = || async move { encode(key, &load().await?).map_err(E::from) };
        self.db.read_or_load(key, self.options, |json| decode(key, &json), load).await
    }
}

fn decode_all<V: DeserializeOwned>(keys: &[Vec<u8>], values: &Values) -> Result<Vec<Option<V>>, Error> {
    keys.iter().zip(values.iter()).map(|(key, json)| json?.map(|json| decode(key, &json)).transpose()).collect()
}

/// The calls of a [`TypedMap`] for threads that may block; made by [`Blocking::map`] or [`TypedMap::blocking`].
pub struct BlockingMap<V>(TypedMap<V>);

impl<V> Clone for BlockingMap<V> {
    fn clone(&self) -> BlockingMap<V> {
        BlockingMap(self.0.clone())
    }
}

impl<V> std::fmt::Debug for BlockingMap<V> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("BlockingMap").field(&self.0).finish()
    }
}

impl Blocking {
    /// See [`GridKv::map`].
    pub fn map<V: Serialize + DeserializeOwned>(&self, prefix: impl AsRef<[u8]>) -> BlockingMap<V> {
        BlockingMap(self.db.map(prefix))
    }
}

/// Writes the methods that only wait for their namesakes in [`TypedMap`].
macro_rules! blocking {
    ($($name:ident($($arg:ident: $type:ty),*) -> $out:ty;)*) => {
        $(#[doc = concat!("See [`TypedMap::", stringify!($name), "`].\n\n# Errors\nThe same.")]
        pub fn $name(&self, $($arg: $type),*) -> Result<$out, Error> {
            block_on(self.0.$name($($arg),*))
        })*
    };
}

impl<V: Serialize + DeserializeOwned> BlockingMap<V> {
    /// See [`TypedMap::ttl`].
    pub fn ttl(self, ttl: Duration) -> BlockingMap<V> {
        BlockingMap(self.0.ttl(ttl))
    }

    /// See [`TypedMap::stale`].
    pub fn stale(self, stale: Duration) -> BlockingMap<V> {
        BlockingMap(self.0.stale(stale))
    }

    blocking! {
        get(key: impl AsRef<[u8]>) -> Option<V>;
        get_many(keys: &[impl AsRef<[u8]>]) -> Vec<Option<V>>;
        get_many_in_parts(keys: &[impl AsRef<[u8]>]) -> Vec<Option<V>>;
        lifetime(key: impl AsRef<[u8]>) -> KeyLifetime;
        set(key: impl AsRef<[u8]>, value: &V) -> ();
        set_with(key: impl AsRef<[u8]>, value: &V, options: SetOptions) -> bool;
        update(key: impl AsRef<[u8]>, change: impl FnMut(Option<V>) -> Option<V>) -> Option<V>;
        delete(key: impl AsRef<[u8]>) -> bool;
        renew(key: impl AsRef<[u8]>) -> bool;
        clear() -> u64;
    }

    /// See [`TypedMap::iter`].
    pub fn iter(&self) -> impl Iterator<Item = Result<(Bytes, V), Error>> + use<V> {
        items(self.0.iter())
    }

    /// See [`TypedMap::get_or_load`]. `load` may block as well.
    ///
    /// # Errors
    /// The same.
    pub fn get_or_load<E: From<Error> + Display>(
        &self,
        key: impl AsRef<[u8]>,
        load: impl FnOnce() -> Result<V, E>,
    ) -> Result<V, E> {
        block_on(self.0.get_or_load(key, || async { load() }))
    }
}
