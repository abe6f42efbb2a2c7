//! How the values of a collection become bytes. Names of fields are always bytes.

use std::marker::PhantomData;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::Error;
use crate::handle::json;

/// Values are bytes.
#[derive(Debug)]
#[non_exhaustive]
pub struct Raw;

/// Values are a `T`, stored as JSON. Members are compared by that text, so `T` should contain no `HashMap`.
#[derive(Debug)]
pub struct Json<T>(PhantomData<fn() -> T>);

/// How a handle reads values: [`Raw`] or [`Json`].
pub trait Decode: 'static {
    /// What reads return.
    type Value: Send + 'static;

    #[doc(hidden)]
    fn decode(key: &[u8], bytes: Bytes) -> Result<Self::Value, Error>;
}

/// What a handle can write: any bytes for [`Raw`], and `&T` for [`Json`].
pub trait Encode<C> {
    #[doc(hidden)]
    fn encode(self, key: &[u8]) -> Result<Vec<u8>, Error>;
}

impl Decode for Raw {
    type Value = Bytes;

    fn decode(_: &[u8], bytes: Bytes) -> Result<Bytes, Error> {
        Ok(bytes)
    }
}

impl<T: DeserializeOwned + Send + 'static> Decode for Json<T> {
    type Value = T;

    fn decode(key: &[u8], bytes: Bytes) -> Result<T, Error> {
        json::decode(key, &bytes)
    }
}

impl<T: AsRef<[u8]>> Encode<Raw> for T {
    fn encode(self, _: &[u8]) -> Result<Vec<u8>, Error> {
        Ok(self.as_ref().to_vec())
    }
}

impl<T: Serialize> Encode<Json<T>> for &T {
    fn encode(self, key: &[u8]) -> Result<Vec<u8>, Error> {
        json::encode(key, self)
    }
}
