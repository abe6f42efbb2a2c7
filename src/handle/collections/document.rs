//! The handle of a JSON document, whose values are any types of serde.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::call::{CallWords, CollectionKey, integer, parts, value};
use super::{CollectionCall, Json};
use crate::handle::milliseconds;
use crate::{Blocking, CommandReply, Error, GridKv};

/// The JSON document under a key; made by [`GridKv::document`]. Redis clients see it with `JSON.GET`.
///
/// A path is a JSONPath such as `$.items[0].price`, and may select several values. It is `$`, or begins with `$.`
/// or `$[`.
///
/// ```
/// # fn main() -> Result<(), gridkv::Error> {
/// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
/// #[derive(serde::Serialize, serde::Deserialize)]
/// struct Cart {
///     owner: String,
///     items: Vec<u32>,
/// }
///
/// let cart = db.document("cart:7");
/// cart.set(&Cart { owner: "ann".into(), items: vec![3] }).wait()?;
/// cart.push_at("$.items", &5).wait()?;
/// assert_eq!(cart.get_at::<u32>("$.items[*]").wait()?, [3, 5]);
/// assert_eq!(cart.get::<Cart>().wait()?.map(|cart| cart.owner), Some("ann".into()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct DocumentHandle(CollectionKey);

impl GridKv {
    /// The JSON document under a key. [`DocumentHandle::set`] creates it.
    pub fn document(&self, key: impl AsRef<[u8]>) -> DocumentHandle {
        DocumentHandle(CollectionKey { db: self.clone(), name: Bytes::copy_from_slice(key.as_ref()) })
    }
}

impl Blocking {
    /// See [`GridKv::document`]. End each call with `wait()`.
    pub fn document(&self, key: impl AsRef<[u8]>) -> DocumentHandle {
        self.db.document(key)
    }
}

impl DocumentHandle {
    /// Its key.
    pub fn key(&self) -> &[u8] {
        &self.0.name
    }

    /// A command on a path. One in Redis's old form would get replies of another shape.
    fn at(&self, command: &str, path: &str) -> CallWords {
        let refusal = || Error::Reply(format!("ERR the path {path:?} must be $, or begin with $. or $["));
        let is_jsonpath = matches!(path.as_bytes(), [b'$'] | [b'$', b'.' | b'[', ..]);
        self.0.command(command).checked(if is_jsonpath { Ok(path.into()) } else { Err(refusal()) })
    }

    /// The whole document.
    pub fn get<T: DeserializeOwned + Send + 'static>(&self) -> CollectionCall<Option<T>> {
        self.0.command("JSON.GET").optional::<Json<T>>()
    }

    /// All values that a path selects; none if there is no document.
    pub fn get_at<T: DeserializeOwned + Send + 'static>(&self, path: &str) -> CollectionCall<Vec<T>> {
        self.at("JSON.GET", path).read(|key, reply| match reply {
            CommandReply::Nil => Ok(Vec::new()),
            reply => value::<Json<Vec<T>>>(key, &reply),
        })
    }

    /// Creates or replaces the document. An expiry stays.
    pub fn set<T: Serialize>(&self, document: &T) -> CollectionCall<()> {
        self.at("JSON.SET", "$").value::<Json<T>>(document).done()
    }

    /// Creates the document unless it exists. Returns whether it was created.
    pub fn set_if_absent<T: Serialize>(&self, document: &T) -> CollectionCall<bool> {
        self.at("JSON.SET", "$").value::<Json<T>>(document).arg("NX").read(|_, reply| Ok(reply != CommandReply::Nil))
    }

    /// Replaces the values that a path selects, or adds the member that it names. Returns whether it has found a place.
    pub fn set_at<T: Serialize>(&self, path: &str, value: &T) -> CollectionCall<bool> {
        self.at("JSON.SET", path).value::<Json<T>>(value).read(|_, reply| Ok(reply != CommandReply::Nil))
    }

    /// Applies a merge patch (RFC 7396) to the values that a path selects. A member that is `null` is removed.
    /// Returns whether it has found a place, as [`DocumentHandle::set_at`] does.
    pub fn merge_at<T: Serialize>(&self, path: &str, patch: &T) -> CollectionCall<bool> {
        self.at("JSON.MERGE", path).value::<Json<T>>(patch).read(|_, reply| Ok(reply != CommandReply::Nil))
    }

    /// Appends an item to the arrays that a path selects. Returns their new lengths.
    pub fn push_at<T: Serialize>(&self, path: &str, item: &T) -> CollectionCall<Vec<u64>> {
        self.at("JSON.ARRAPPEND", path).value::<Json<T>>(item).read(|_, reply| {
            let lengths = parts(&reply).iter().filter(|length| **length != CommandReply::Nil);
            lengths.map(|length| Ok(integer(length)?.unsigned_abs())).collect()
        })
    }

    /// Adds to the numbers that a path selects. Returns the sums.
    pub fn incr_at<N: Serialize + DeserializeOwned + Send + 'static>(
        &self,
        path: &str,
        by: N,
    ) -> CollectionCall<Vec<N>> {
        let call = self.at("JSON.NUMINCRBY", path).value::<Json<N>>(&by);
        call.read(|key, reply| Ok(value::<Json<Vec<Option<N>>>>(key, &reply)?.into_iter().flatten().collect()))
    }

    /// Removes the values that a path selects. Returns how many there were.
    pub fn remove_at(&self, path: &str) -> CollectionCall<u64> {
        self.at("JSON.DEL", path).count()
    }

    /// Lets the key expire after this time. Returns whether it exists.
    pub fn expire(&self, ttl: Duration) -> CollectionCall<bool> {
        self.0.command("PEXPIRE").arg(milliseconds(ttl)).flag()
    }

    /// Deletes the key. Returns whether it existed.
    pub fn delete(&self) -> CollectionCall<bool> {
        self.0.command("DEL").flag()
    }
}

impl std::fmt::Debug for DocumentHandle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("DocumentHandle").field(&self.0.name).finish()
    }
}
