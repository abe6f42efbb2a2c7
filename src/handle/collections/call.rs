//! One command of a handle: its words, and how its reply becomes a value.

use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::FutureExt;
use futures_lite::future::Boxed;

use gridkv_net::errors::ErrorCode;

use super::{Decode, Encode};
use crate::handle::blocking::block_on;
use crate::{CommandReply, Error, GridKv};

/// A call of a handle: a future for any runtime that borrows nothing.
#[must_use = "a call runs when it is awaited, or by `wait`"]
pub struct CollectionCall<T>(CallStage<T>);

/// Makes the result of a call from the reply to its command.
pub(in crate::handle) type ReplyReader<T> = Box<dyn FnOnce(CommandReply) -> Result<T, Error> + Send>;
type CommandWords = Result<Vec<Vec<u8>>, Error>;

enum CallStage<T> {
    /// One command, which a transaction can still take.
    Unsent(GridKv, CommandWords, ReplyReader<T>),
    Sent(Boxed<Result<CommandReply, Error>>, ReplyReader<T>),
    Other(Boxed<Result<T, Error>>),
    Ended,
}

impl<T> CollectionCall<T> {
    pub(in crate::handle) fn of(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> CollectionCall<T> {
        CollectionCall(CallStage::Other(Box::pin(work)))
    }

    pub(in crate::handle) fn into_command(self) -> Option<(CommandWords, ReplyReader<T>)> {
        if let CallStage::Unsent(_, words, read) = self.0 { Some((words, read)) } else { None }
    }

    /// Runs the call, for threads that may block.
    ///
    /// # Errors
    /// Also when it is awaited: those of [`GridKv::set`], [`Error::WrongType`] and [`Error::Json`]. A popped value that
    /// does not match its type is gone.
    pub fn wait(self) -> Result<T, Error> {
        block_on(self)
    }
}

impl<T> Future for CollectionCall<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        if let CallStage::Other(work) = &mut self.0 {
            return work.poll(cx);
        }
        let (mut reply, read) = match std::mem::replace(&mut self.0, CallStage::Ended) {
            CallStage::Unsent(db, words, read) => (async move { db.command_of(words?).await }.boxed(), read),
            CallStage::Sent(reply, read) => (reply, read),
            CallStage::Other(_) | CallStage::Ended => panic!("a call is polled after its end"),
        };
        match reply.poll(cx) {
            Poll::Ready(Err(error)) if error.code() == Some(ErrorCode::CrossSlot) => {
                Poll::Ready(Err(Error::CrossShard))
            }
            Poll::Ready(reply) => Poll::Ready(reply.and_then(read)),
            Poll::Pending => {
                self.0 = CallStage::Sent(reply, read);
                Poll::Pending
            }
        }
    }
}

impl<T> std::fmt::Debug for CollectionCall<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CollectionCall").finish_non_exhaustive()
    }
}

#[derive(Clone)]
pub(super) struct CollectionKey {
    pub(super) db: GridKv,
    pub(super) name: Bytes,
}

impl CollectionKey {
    /// A command whose first argument is the key.
    pub(super) fn command(&self, name: &str) -> CallWords {
        self.bare(name).arg(&self.name)
    }

    pub(super) fn bare(&self, name: &str) -> CallWords {
        CallWords { key: self.clone(), words: vec![Ok(name.into())] }
    }
}

/// A command while it is built.
pub(super) struct CallWords {
    key: CollectionKey,
    words: Vec<Result<Vec<u8>, Error>>,
}

impl CallWords {
    pub(super) fn arg(mut self, arg: impl AsRef<[u8]>) -> CallWords {
        self.words.push(Ok(arg.as_ref().to_vec()));
        self
    }

    /// Adds a word, or makes the call fail.
    pub(super) fn checked(mut self, word: Result<Vec<u8>, Error>) -> CallWords {
        self.words.push(word);
        self
    }

    pub(super) fn text(self, arg: impl std::fmt::Display) -> CallWords {
        self.arg(format!("{arg}"))
    }

    /// Adds the timeout of a pop. It is never 0, which would mean for ever.
    pub(super) fn seconds(self, timeout: Duration) -> CallWords {
        self.text(format_args!("{}e-3", crate::handle::milliseconds(timeout)))
    }

    pub(super) fn value<C>(mut self, value: impl Encode<C>) -> CallWords {
        self.words.push(value.encode(&self.key.name));
        self
    }

    /// `read` gets the key and the reply.
    pub(super) fn read<T>(
        self,
        read: impl FnOnce(&[u8], CommandReply) -> Result<T, Error> + Send + 'static,
    ) -> CollectionCall<T> {
        let (key, words) = (self.key, self.words.into_iter().collect::<Result<Vec<_>, _>>());
        let CollectionKey { db, name } = key;
        CollectionCall(CallStage::Unsent(db, words, Box::new(move |reply| read(&name, reply))))
    }

    pub(super) fn count(self) -> CollectionCall<u64> {
        self.read(|_, reply| Ok(integer(&reply)?.unsigned_abs()))
    }

    /// Adds items, and reads a count. Without any item it is 0, and no command runs.
    pub(super) fn count_with<I>(
        self,
        items: impl IntoIterator<Item = I>,
        add: impl FnMut(CallWords, I) -> CallWords,
    ) -> CollectionCall<u64> {
        let before = self.words.len();
        let call = items.into_iter().fold(self, add);
        if call.words.len() > before { call.count() } else { CollectionCall::of(async { Ok(0) }) }
    }

    pub(super) fn flag(self) -> CollectionCall<bool> {
        self.read(|_, reply| Ok(integer(&reply)? > 0))
    }

    pub(super) fn done(self) -> CollectionCall<()> {
        self.read(|_, _| Ok(()))
    }

    pub(super) fn optional<C: Decode>(self) -> CollectionCall<Option<C::Value>> {
        self.read(|key, reply| (reply != CommandReply::Nil).then(|| value::<C>(key, &reply)).transpose())
    }
}

fn unexpected() -> Error {
    Error::Unknown("UNKNOWN the reply does not have the form that its command gives".into())
}

pub(super) fn integer(reply: &CommandReply) -> Result<i64, Error> {
    reply.as_i64().ok_or_else(unexpected)
}

pub(super) fn parsed<T: FromStr>(reply: &CommandReply) -> Result<T, Error> {
    reply.as_str().and_then(|text| text.parse().ok()).ok_or_else(unexpected)
}

pub(super) fn value<C: Decode>(key: &[u8], reply: &CommandReply) -> Result<C::Value, Error> {
    let CommandReply::Value(bytes) = reply else { return Err(unexpected()) };
    C::decode(key, bytes.clone())
}

/// The parts of a list; none of nil.
pub(super) fn parts(reply: &CommandReply) -> &[CommandReply] {
    reply.as_list().unwrap_or_default()
}

pub(super) fn part(reply: &CommandReply, at: usize) -> Result<&CommandReply, Error> {
    parts(reply).get(at).ok_or_else(unexpected)
}

pub(super) fn values<C: Decode>(key: &[u8], reply: &CommandReply) -> Result<Vec<C::Value>, Error> {
    parts(reply).iter().map(|part| value::<C>(key, part)).collect()
}

pub(super) fn fields<C: Decode>(key: &[u8], reply: &CommandReply) -> Result<Vec<(Bytes, C::Value)>, Error> {
    let pairs = parts(reply).as_chunks().0.iter();
    pairs.map(|[name, its]| Ok((value::<super::Raw>(key, name)?, value::<C>(key, its)?))).collect()
}
