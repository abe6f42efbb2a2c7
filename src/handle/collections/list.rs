//! The methods of a list.

use std::ops::RangeBounds;
use std::time::Duration;

use super::call::{CallWords, parts, value, values};
use super::{CollectionCall, Decode, ElementPages, Encode, ListHandle};

impl<C: Decode> ListHandle<C> {
    /// Adds an item at the front. Returns the new length.
    pub fn push_front(&self, item: impl Encode<C>) -> CollectionCall<u64> {
        self.key.command("LPUSH").value(item).count()
    }

    /// Adds an item at the back. Returns the new length.
    pub fn push_back(&self, item: impl Encode<C>) -> CollectionCall<u64> {
        self.key.command("RPUSH").value(item).count()
    }

    /// Adds items at the back, all at once. Returns the new length.
    pub fn extend(&self, items: impl IntoIterator<Item = impl Encode<C>>) -> CollectionCall<u64> {
        let mut items = items.into_iter().peekable();
        if items.peek().is_none() { self.len() } else { self.key.command("RPUSH").count_with(items, CallWords::value) }
    }

    /// Takes the first item out.
    pub fn pop_front(&self) -> CollectionCall<Option<C::Value>> {
        self.key.command("LPOP").optional::<C>()
    }

    /// Takes the last item out.
    pub fn pop_back(&self) -> CollectionCall<Option<C::Value>> {
        self.key.command("RPOP").optional::<C>()
    }

    /// Takes the first item out, or waits for one. `None` after the timeout.
    pub fn pop_front_wait(&self, timeout: Duration) -> CollectionCall<Option<C::Value>> {
        self.pop_wait("BLPOP", timeout)
    }

    /// Takes the last item out, or waits for one. `None` after the timeout.
    pub fn pop_back_wait(&self, timeout: Duration) -> CollectionCall<Option<C::Value>> {
        self.pop_wait("BRPOP", timeout)
    }

    fn pop_wait(&self, command: &str, timeout: Duration) -> CollectionCall<Option<C::Value>> {
        let call = self.key.command(command).seconds(timeout);
        call.read(|key, reply| parts(&reply).get(1).map(|item| value::<C>(key, item)).transpose())
    }

    /// As [`ListHandle::move_front_to`], but waits for an item. A call that is dropped may have moved one.
    pub fn move_front_to_wait(&self, target: impl AsRef<[u8]>, timeout: Duration) -> CollectionCall<Option<C::Value>> {
        self.key.command("BLMOVE").arg(target).arg("LEFT").arg("RIGHT").seconds(timeout).optional::<C>()
    }

    /// Moves the first item to the back of the list under another key, and returns it.
    pub fn move_front_to(&self, target: impl AsRef<[u8]>) -> CollectionCall<Option<C::Value>> {
        self.key.command("LMOVE").arg(target).arg("LEFT").arg("RIGHT").optional::<C>()
    }

    /// The item at an index; -1 is the last.
    pub fn get(&self, index: i64) -> CollectionCall<Option<C::Value>> {
        self.key.command("LINDEX").text(index).optional::<C>()
    }

    /// Replaces the item at an index, which must exist; -1 is the last.
    pub fn set(&self, index: i64, item: impl Encode<C>) -> CollectionCall<()> {
        self.key.command("LSET").text(index).value(item).done()
    }

    /// Removes the first equal item. Returns whether there was one.
    pub fn remove(&self, item: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("LREM").arg("1").value(item).flag()
    }

    /// Keeps only the items from one index to another, both included; -1 is the last.
    pub fn trim(&self, first: i64, last: i64) -> CollectionCall<()> {
        self.key.command("LTRIM").text(first).text(last).done()
    }

    /// The items of these ranks, from 0.
    pub fn range(&self, ranks: impl RangeBounds<usize>) -> ElementPages<C::Value> {
        let key = self.key.clone();
        ElementPages::ranked(ranks, move |first, last| key.command("LRANGE").text(first).text(last), values::<C>)
    }

    /// All items, from the front.
    pub fn iter(&self) -> ElementPages<C::Value> {
        self.range(..)
    }
}
