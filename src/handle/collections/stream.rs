//! The methods of a stream.

use std::fmt;
use std::ops::{Bound, RangeBounds};
use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use gridkv_net::errors::ErrorCode;

use super::call::{CallWords, fields, integer, parsed, part, parts};
use super::pages::PAGE;
use super::{CollectionCall, Decode, ElementPages, Encode, StreamHandle};
use crate::handle::milliseconds;
use crate::{CommandReply, Error};

impl<C: Decode> StreamHandle<C> {
    /// Appends an entry with at least one field. Returns its ID.
    pub fn add(
        &self,
        fields: impl IntoIterator<Item = (impl AsRef<[u8]>, impl Encode<C>)>,
    ) -> CollectionCall<StreamId> {
        let call = self.key.command("XADD").arg("*");
        fields.into_iter().fold(call, |call, (field, value)| call.arg(field).value(value)).read(|_, id| parsed(&id))
    }

    /// Removes an entry. Returns whether it existed.
    pub fn remove(&self, id: StreamId) -> CollectionCall<bool> {
        self.key.command("XDEL").text(id).flag()
    }

    /// Keeps only so many of the newest entries. Returns how many were removed.
    pub fn trim(&self, len: u64) -> CollectionCall<u64> {
        self.key.command("XTRIM").arg("MAXLEN").text(len.min(i64::MAX as u64)).count()
    }

    /// The entries with these IDs, from the oldest.
    pub fn range(&self, ids: impl RangeBounds<StreamId>) -> ElementPages<StreamEntry<C::Value>> {
        let (key, start, end) = (self.key.clone(), ids.start_bound().cloned(), ids.end_bound().cloned());
        let ask = move |start| key.command("XRANGE").arg(limit(start, "-")).arg(limit(end, "+"));
        let whole = ask(start);
        ElementPages::new(Some(start), move |start| {
            ask(start).arg("COUNT").text(PAGE).read(|key, reply| {
                let page = entries::<C>(key, &reply)?;
                let next = page.get(PAGE - 1).map(|last| Bound::Excluded(last.id));
                Ok((page, next))
            })
        })
        .or_whole(Some(whole), entries::<C>)
    }

    /// All entries, from the oldest.
    pub fn iter(&self) -> ElementPages<StreamEntry<C::Value>> {
        self.range(..)
    }

    /// The next entries after an ID, `most` at most; waits if there are none. Empty after the timeout.
    pub fn read_wait(
        &self,
        after: StreamId,
        most: usize,
        timeout: Duration,
    ) -> CollectionCall<Vec<StreamEntry<C::Value>>> {
        self.wait_for_page(self.key.bare("XREAD"), after, most, timeout)
    }

    fn wait_for_page(
        &self,
        call: CallWords,
        after: impl fmt::Display,
        most: usize,
        timeout: Duration,
    ) -> CollectionCall<Vec<StreamEntry<C::Value>>> {
        if most == 0 {
            return CollectionCall::of(async { Ok(Vec::new()) });
        }
        let call = call.arg("COUNT").text(most.min(PAGE)).arg("BLOCK").arg(milliseconds(timeout));
        call.arg("STREAMS").arg(self.key()).text(after).read(|key, reply| match parts(&reply) {
            [stream] => entries::<C>(key, part(stream, 1)?),
            _ => Ok(Vec::new()),
        })
    }

    /// The consumer group of this name; see [`GroupHandle::create`].
    pub fn group(&self, name: impl AsRef<[u8]>) -> GroupHandle<C> {
        GroupHandle { stream: self.clone(), name: Bytes::copy_from_slice(name.as_ref()) }
    }
}

/// A consumer group. It gives each entry to one consumer, for which the entry is pending until it is acknowledged.
pub struct GroupHandle<C = super::Raw> {
    stream: StreamHandle<C>,
    name: Bytes,
}

impl<C: Decode> GroupHandle<C> {
    /// Creates the group, and the stream if needed. It delivers the entries after this ID. Returns whether it is new.
    pub fn create(&self, after: StreamId) -> CollectionCall<bool> {
        let call = self.administer("CREATE").text(after).arg("MKSTREAM").done();
        CollectionCall::of(async {
            match call.await {
                Err(error) if error.code() == Some(ErrorCode::BusyGroup) => Ok(false),
                done => done.map(|()| true),
            }
        })
    }

    /// Deletes the group. Returns whether it existed.
    pub fn delete(&self) -> CollectionCall<bool> {
        self.administer("DESTROY").flag()
    }

    /// Gives a consumer at most so many new entries. It does not wait for any.
    pub fn read(&self, consumer: impl AsRef<[u8]>, most: usize) -> ElementPages<StreamEntry<C::Value>> {
        let (group, consumer) = (self.clone(), consumer.as_ref().to_vec());
        ElementPages::new((most > 0).then_some(most), move |left| {
            let key = &group.stream.key;
            let call = key.bare("XREADGROUP").arg("GROUP").arg(&group.name).arg(&consumer);
            call.arg("COUNT").text(left.min(PAGE)).arg("STREAMS").arg(&key.name).arg(">").read(move |key, reply| {
                let Some(stream) = parts(&reply).first() else { return Ok((Vec::new(), None)) };
                let page = entries::<C>(key, part(stream, 1)?)?;
                let next = (page.len() == PAGE && left > PAGE).then(|| left - PAGE);
                Ok((page, next))
            })
        })
    }

    /// Gives a consumer the next new entries, `most` at most; waits if there are none. Empty after the timeout.
    ///
    /// Entries of a call that is dropped stay pending: [`GroupHandle::claim`] finds them.
    pub fn read_wait(
        &self,
        consumer: impl AsRef<[u8]>,
        most: usize,
        timeout: Duration,
    ) -> CollectionCall<Vec<StreamEntry<C::Value>>> {
        let call = self.stream.key.bare("XREADGROUP").arg("GROUP").arg(&self.name).arg(consumer);
        self.stream.wait_for_page(call, '>', most, timeout)
    }

    /// Acknowledges entries. Returns how many were pending.
    pub fn ack(&self, ids: impl IntoIterator<Item = StreamId>) -> CollectionCall<u64> {
        self.command("XACK").count_with(ids, CallWords::text)
    }

    /// Gives a consumer at most so many entries that have been pending for `idle` or longer.
    pub fn claim(
        &self,
        consumer: impl AsRef<[u8]>,
        idle: Duration,
        most: usize,
    ) -> ElementPages<StreamEntry<C::Value>> {
        let (group, consumer) = (self.clone(), consumer.as_ref().to_vec());
        let idle = idle.as_millis().min(i64::MAX as u128);
        ElementPages::new((most > 0).then_some((StreamId::ZERO, most)), move |(from, left)| {
            let call = group.command("XAUTOCLAIM").arg(&consumer).text(idle).text(from);
            call.arg("COUNT").text(left.min(PAGE)).read(move |key, reply| {
                let (next, page): (StreamId, _) = (parsed(part(&reply, 0)?)?, entries::<C>(key, part(&reply, 1)?)?);
                let left = left.saturating_sub(page.len());
                Ok((page, (next != StreamId::ZERO && left > 0).then_some((next, left))))
            })
        })
    }

    /// The number of pending entries.
    pub fn pending(&self) -> CollectionCall<u64> {
        self.command("XPENDING").read(|_, reply| Ok(integer(part(&reply, 0)?)?.unsigned_abs()))
    }

    fn command(&self, name: &str) -> CallWords {
        self.stream.key.command(name).arg(&self.name)
    }

    fn administer(&self, verb: &str) -> CallWords {
        self.stream.key.bare("XGROUP").arg(verb).arg(self.stream.key()).arg(&self.name)
    }
}

impl<C> Clone for GroupHandle<C> {
    fn clone(&self) -> Self {
        GroupHandle { stream: self.stream.clone(), name: self.name.clone() }
    }
}

impl<C> fmt::Debug for GroupHandle<C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("GroupHandle").field(&self.stream).field(&self.name).finish()
    }
}

/// The ID of an entry. It prints and parses as in Redis: `1700000000000-0`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[non_exhaustive]
pub struct StreamId {
    /// Unix milliseconds.
    pub time_ms: u64,
    /// Counts the entries of one millisecond.
    pub sequence: u64,
}

impl StreamId {
    /// Before all entries.
    pub const ZERO: StreamId = StreamId::new(0, 0);

    /// The ID with these parts.
    pub const fn new(time_ms: u64, sequence: u64) -> StreamId {
        StreamId { time_ms, sequence }
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.time_ms, self.sequence)
    }
}

impl FromStr for StreamId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<StreamId, Self::Err> {
        let (time_ms, sequence) = text.split_once('-').unwrap_or((text, "0"));
        Ok(StreamId::new(time_ms.parse()?, sequence.parse()?))
    }
}

/// An entry of a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StreamEntry<V = Bytes> {
    /// Its ID.
    pub id: StreamId,
    /// Its fields with their values, as they were added.
    pub fields: Vec<(Bytes, V)>,
}

fn limit(bound: Bound<StreamId>, open: &str) -> String {
    match bound {
        Bound::Included(id) => id.to_string(),
        Bound::Excluded(id) => format!("({id}"),
        Bound::Unbounded => open.to_owned(),
    }
}

fn entries<C: Decode>(key: &[u8], reply: &CommandReply) -> Result<Vec<StreamEntry<C::Value>>, Error> {
    let read = |entry| Ok(StreamEntry { id: parsed(part(entry, 0)?)?, fields: fields::<C>(key, part(entry, 1)?)? });
    parts(reply).iter().map(read).collect()
}
