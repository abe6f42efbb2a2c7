//! The methods of a hash.

use std::time::Duration;

use bytes::Bytes;

use super::call::{fields, integer, part};
use super::{CollectionCall, Decode, ElementPages, Encode, HashHandle};
use crate::handle::milliseconds;

impl<C: Decode> HashHandle<C> {
    /// The value of a field.
    pub fn get(&self, field: impl AsRef<[u8]>) -> CollectionCall<Option<C::Value>> {
        self.key.command("HGET").arg(field).optional::<C>()
    }

    /// Sets a field. Returns whether it is new.
    pub fn set(&self, field: impl AsRef<[u8]>, value: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("HSET").arg(field).value(value).flag()
    }

    /// Sets a field unless it exists. Returns whether it was set.
    pub fn set_if_absent(&self, field: impl AsRef<[u8]>, value: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("HSETNX").arg(field).value(value).flag()
    }

    /// Sets fields, all at once. Returns how many are new.
    pub fn set_many(
        &self,
        fields: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Encode<C>)>,
    ) -> CollectionCall<u64> {
        self.key.command("HSET").count_with(fields, |call, (field, value)| call.arg(field).value(value))
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&self, field: impl AsRef<[u8]>) -> CollectionCall<bool> {
        self.key.command("HDEL").arg(field).flag()
    }

    /// Whether a field exists.
    pub fn contains(&self, field: impl AsRef<[u8]>) -> CollectionCall<bool> {
        self.key.command("HEXISTS").arg(field).flag()
    }

    /// Adds to the integer in a field, or to 0. Returns the sum.
    pub fn incr(&self, field: impl AsRef<[u8]>, by: i64) -> CollectionCall<i64> {
        self.key.command("HINCRBY").arg(field).text(by).read(|_, reply| integer(&reply))
    }

    /// Lets a field expire after this time. Returns whether it existed.
    pub fn expire_field(&self, field: impl AsRef<[u8]>, ttl: Duration) -> CollectionCall<bool> {
        let call = self.key.command("HPEXPIRE").arg(milliseconds(ttl)).arg("FIELDS").arg("1").arg(field);
        call.read(|_, reply| Ok(integer(part(&reply, 0)?)? > 0))
    }

    /// All fields with their values, in any order.
    pub fn iter(&self) -> ElementPages<(Bytes, C::Value)> {
        ElementPages::scanned(self.key.clone(), ["HSCAN", "HGETALL"], fields::<C>)
    }
}
