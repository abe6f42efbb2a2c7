//! The methods of a set.

use super::call::{CallWords, values};
use super::{CollectionCall, Decode, ElementPages, Encode, SetHandle};

impl<C: Decode> SetHandle<C> {
    /// Adds a member. Returns whether it is new.
    pub fn add(&self, member: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("SADD").value(member).flag()
    }

    /// Adds members, all at once. Returns how many are new.
    pub fn add_many(&self, members: impl IntoIterator<Item = impl Encode<C>>) -> CollectionCall<u64> {
        self.key.command("SADD").count_with(members, CallWords::value)
    }

    /// Removes a member. Returns whether it was one.
    pub fn remove(&self, member: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("SREM").value(member).flag()
    }

    /// Whether this is a member.
    pub fn contains(&self, member: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("SISMEMBER").value(member).flag()
    }

    /// A random member.
    pub fn random(&self) -> CollectionCall<Option<C::Value>> {
        self.key.command("SRANDMEMBER").optional::<C>()
    }

    /// Takes a random member out.
    pub fn pop(&self) -> CollectionCall<Option<C::Value>> {
        self.key.command("SPOP").optional::<C>()
    }

    /// Moves a member to the set under another key. Returns whether it was one.
    pub fn move_to(&self, target: impl AsRef<[u8]>, member: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("SMOVE").arg(target).value(member).flag()
    }

    /// All members, in any order.
    pub fn iter(&self) -> ElementPages<C::Value> {
        ElementPages::scanned(self.key.clone(), ["SSCAN", "SMEMBERS"], values::<C>)
    }
}
