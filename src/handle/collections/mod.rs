//! Handles of hashes, lists, sets, sorted sets, streams and JSON documents.
//!
//! A handle names one key, and may go to any thread. Its methods return a [`CollectionCall`]: await it, or `wait()` for
//! it in a thread that may block. Values are bytes, or after `.json::<T>()` of that type.
//!
//! ```
//! # fn main() -> Result<(), gridkv::Error> {
//! # let db = gridkv::GridKv::builder().cores("1")?.start()?;
//! let moves = db.list("moves").json::<(u8, u8)>();
//! moves.push_back(&(3, 4)).wait()?;
//! assert_eq!(moves.pop_front().wait()?, Some((3, 4)));
//! # Ok(())
//! # }
//! ```
//!
//! Methods that end in `_wait` wait for an element, for their timeout at most: [`Duration::MAX`] is for ever. Dropping
//! such a call ends the wait. An element that it has popped and not returned is put back.
//!
//! A call is one Redis command. So is a read of many elements, an [`ElementPages`], unless you use it as a stream. For
//! commands without a method here, use [`GridKv::command`].

mod call;
mod codec;
mod document;
mod hash;
mod list;
mod pages;
mod set;
mod sorted_set;
mod stream;

use std::marker::PhantomData;
use std::time::Duration;

use bytes::Bytes;

use super::milliseconds;
use crate::{Blocking, GridKv};
use call::CollectionKey;

pub use call::CollectionCall;
pub(super) use call::ReplyReader;
pub use codec::{Decode, Encode, Json, Raw};
pub use document::DocumentHandle;
pub use pages::ElementPages;
pub use stream::{GroupHandle, StreamEntry, StreamId};

/// Defines the handles, with the methods that all have.
macro_rules! handles {
    ($($handle:ident $make:ident $noun:literal $len:literal;)*) => {$(
        #[doc = concat!("The ", $noun, " under a key; made by [`GridKv::", stringify!($make), "`].")]
        pub struct $handle<C = Raw> {
            key: CollectionKey,
            codec: PhantomData<fn() -> C>,
        }

        impl GridKv {
            #[doc = concat!("The ", $noun, " under a key. The first write creates it.")]
            pub fn $make(&self, key: impl AsRef<[u8]>) -> $handle {
                let key = CollectionKey { db: self.clone(), name: Bytes::copy_from_slice(key.as_ref()) };
                $handle { key, codec: PhantomData }
            }
        }

        impl Blocking {
            #[doc = concat!("See [`GridKv::", stringify!($make), "`]. End each call with `wait()`.")]
            pub fn $make(&self, key: impl AsRef<[u8]>) -> $handle {
                self.db.$make(key)
            }
        }

        impl<C> $handle<C> {
            /// The same collection, with values of type `T` as JSON.
            pub fn json<T>(self) -> $handle<Json<T>> {
                $handle { key: self.key, codec: PhantomData }
            }

            /// Its key.
            pub fn key(&self) -> &[u8] {
                &self.key.name
            }

            /// The number of its elements.
            pub fn len(&self) -> CollectionCall<u64> {
                self.key.command($len).count()
            }

            /// Whether it has no element.
            pub fn is_empty(&self) -> CollectionCall<bool> {
                self.key.command($len).read(|_, reply| Ok(reply.as_i64() == Some(0)))
            }

            /// Lets the key expire after this time. Returns whether it exists.
            pub fn expire(&self, ttl: Duration) -> CollectionCall<bool> {
                self.key.command("PEXPIRE").arg(milliseconds(ttl)).flag()
            }

            /// Deletes the key. Returns whether it existed.
            pub fn delete(&self) -> CollectionCall<bool> {
                self.key.command("DEL").flag()
            }
        }

        impl<C> Clone for $handle<C> {
            fn clone(&self) -> Self {
                $handle { key: self.key.clone(), codec: PhantomData }
            }
        }

        impl<C> std::fmt::Debug for $handle<C> {
            fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
                f.debug_tuple(stringify!($handle)).field(&self.key.name).finish()
            }
        }
    )*};
}

handles! {
    HashHandle hash "hash" "HLEN";
    ListHandle list "list" "LLEN";
    SetHandle members "set" "SCARD";
    SortedSetHandle sorted_set "sorted set" "ZCARD";
    StreamHandle stream "stream" "XLEN";
}
