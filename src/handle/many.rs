//! Calls for many keys: as one step, like `MGET`, `MSET` and `DEL`, or in parts.
//!
//! A call that is one step takes the first of these ways that fits. A way that fails has had no effect.
//!
//! | way | for |
//! |---|---|
//! | one message to the core that has all keys | a read, on a node that is alone |
//! | the read cache, and a message to each core for the rest | a read, if no stamp has changed by its end |
//! | a run | short calls: on a node that is alone, and reads in a cluster with a sequencer |
//! | a transaction | any |
//!
//! Where the settings ask for `MSET` in parts, these calls go in parts, too.

use std::borrow::Cow;

use bytes::Bytes;
use gridkv_engine::command::CommandId;
use gridkv_engine::database::Database;
use gridkv_net::frame::{Batch, FrameHead};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::request::packed::Packer;
use gridkv_net::resp::Protocol;
use gridkv_net::session::run_limits;

use super::hop::{self, OwnedKey};
use super::names::KeyNames;
use super::runs::push_request;
use super::transaction::read_exec;
use super::{check_key, check_value};
use crate::clients::Caller;
use crate::coordinate::run_as_one_step;
use crate::cores::spawn_counted;
use crate::cores::topology::Topology;
use crate::data::replies::OwnedReply;
use crate::data::sequenced::CallRun;
use crate::data::{LOCAL, buffers};
use crate::{CommandReply, CoreHandle, Error, GridKv, Values, commands};

type KeyReplies = Vec<Result<CommandReply, Error>>;

/// The inner keys of a call, all named by one layout.
struct NamedKeys<'k> {
    inner: Vec<Cow<'k, [u8]>>,
    layout: u64,
}

/// What a call does with each of its keys.
#[derive(Clone, Copy)]
enum KeyWork<'v> {
    Get,
    /// Writes the value at its position.
    Set(&'v [&'v [u8]]),
    Delete,
}

impl<'k> NamedKeys<'k> {
    fn new(names: &KeyNames<'_>, keys: impl Iterator<Item = &'k [u8]>) -> Result<NamedKeys<'k>, Error> {
        let inner = Vec::from_iter(keys.map(|key| names.inner(key)));
        inner.iter().try_for_each(|key| check_key(key))?;
        Ok(NamedKeys { inner, layout: names.0.version() })
    }

    /// The call as a run, unless it is too long for one, or cannot get one.
    fn run(&self, topology: &Topology, work: KeyWork<'_>) -> Option<CallRun> {
        let values = if let KeyWork::Set(values) = work { values } else { &[] };
        let bytes = self.inner.iter().map(|key| key.len()).chain(values.iter().map(|value| value.len()));
        let is_short = self.inner.len() <= run_limits::MOST_ARGUMENTS && bytes.sum::<usize>() <= run_limits::MOST_BYTES;
        let has_way = !topology.flushes.is_shared() || matches!(work, KeyWork::Get) && topology.owners.is_sequenced();
        (is_short && has_way).then_some(())?;
        let (mut frames, keyspace, set) = (buffers::take(), topology.owners.keyspace(), CommandId::SET.spec());
        for (at, key) in self.inner.iter().map(|key| &key[..]).enumerate() {
            let words = [&b"SET"[..], key, values.get(at).copied().unwrap_or_default()];
            let request = match work {
                KeyWork::Get => Request::Get(key),
                KeyWork::Set(_) => Request::Command(set, &words, Some(Protocol::Resp2)),
                KeyWork::Delete => Request::Delete(key),
            };
            push_request(&mut frames, (keyspace.locate(key), key), request);
        }
        Some(CallRun { frames, layout: self.layout, is_whole: true, is_insistent: false })
    }
}

/// Whether the settings ask for commands like `MSET` in parts. `None` if the cluster has no transactions over several
/// shards: then they go in parts unless the node refuses that.
fn asks_for_parts(topology: &Topology) -> Option<bool> {
    if topology.owners.together.is_loose() {
        return Some(true);
    }
    (!topology.flushes.is_shared() || topology.owners.spans()).then_some(false)
}

/// The replies of a run, in the order of its requests.
fn in_order(replies: Batch) -> KeyReplies {
    let mut all = vec![Ok(CommandReply::Nil); replies.len()];
    for frame in replies.frames().map(|frame| frame.expect("batches inside a node are whole")) {
        all[frame.head.slot as usize] = CommandReply::of(OwnedReply::copied(&frame));
    }
    buffers::keep(replies);
    all
}

fn values_of(replies: KeyReplies) -> Values {
    let mut values = Values::missing(replies.len());
    for (at, reply) in replies.into_iter().enumerate() {
        match reply {
            Ok(CommandReply::Value(value)) => values.place_whole(at, value),
            Ok(_) => {}
            Err(error) => values.fail(at, error),
        }
    }
    values
}

impl GridKv {
    /// Reads many keys at one moment, as `MGET` does: it never shows a part of a transaction or of a
    /// [`GridKv::set_many`].
    ///
    /// It has the limits of a transaction; [`GridKv::get_many_in_parts`] takes any number of keys. It works in parts,
    /// too, where `MGET` does: in a leaderless cluster, and with the rule `loose`.
    ///
    /// # Errors
    /// For the whole call, those of [`GridKv::get`], [`Error::Reply`] beyond the limits, and [`Error::CrossShard`]
    /// where a transaction would get it. A key that holds a collection has its own error, in the answer.
    pub async fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        let (topology, named) = (self.topology(), NamedKeys::new(&self.names(), keys.iter().map(AsRef::as_ref))?);
        let located: Vec<OwnedKey<'_>> = named.inner.iter().map(|key| self.locate(key)).collect();
        if keys.len() <= 1 || self.splits().await? {
            return self.read_by_core(&located).await;
        }
        // A key that moves, or that other nodes hold, takes a way of its own.
        let are_at_home = || !topology.flushes.is_shared() && topology.owners.layout_version() == 0;
        let read = match are_at_home() && located.iter().all(|(core, ..)| *core == located[0].0) {
            true => {
                let read = self.read_by_core(&located).await?;
                // They may have moved meanwhile.
                are_at_home().then_some(read)
            }
            false => self.read_unchanged(&located).await?,
        };
        if let Some(values) = read {
            return Ok(values);
        }
        let replies = match self.try_as_run(&named, KeyWork::Get).await? {
            Some(replies) => replies,
            None => self.transact(keys.iter().map(|key| [&b"GET"[..], key.as_ref()])).await?,
        };
        Ok(values_of(replies))
    }

    /// Writes many pairs without an expiry as one step, as `MSET` does: all or none, and nobody sees a part.
    ///
    /// It has the limits of a transaction; [`GridKv::set_many_in_parts`] takes any number of pairs. Where `MSET` works
    /// in parts (see [`GridKv::get_many`]), so does this call. Only then can a pair have an error of its own.
    ///
    /// # Errors
    /// For the whole call, those of [`GridKv::set`] and of [`GridKv::get_many`].
    pub async fn set_many<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(K, V)],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        if self.splits().await? {
            return self.set_many_in_parts(pairs).await;
        } else if pairs.len() <= 1 {
            return as_whole(self.set_many_in_parts(pairs).await?);
        }
        let values = Vec::from_iter(pairs.iter().map(|(_, value)| value.as_ref()));
        values.iter().try_for_each(|value| check_value(value))?;
        let named = NamedKeys::new(&self.names(), pairs.iter().map(|(key, _)| key.as_ref()))?;
        if let Some(replies) = self.try_as_run(&named, KeyWork::Set(&values)).await? {
            return Ok(replies.into_iter().map(|reply| reply.map(drop)).collect());
        }
        let mut words = vec![&b"MSET"[..]];
        pairs.iter().for_each(|(key, value)| words.extend([key.as_ref(), value.as_ref()]));
        self.transact([words]).await?.into_iter().try_for_each(|reply| reply.map(drop))?;
        Ok(vec![Ok(()); pairs.len()])
    }

    /// Deletes many keys as one step, as `DEL` does. Returns for each key whether it existed.
    ///
    /// It has the limits of a transaction; [`GridKv::delete_many_in_parts`] takes any number of keys.
    ///
    /// # Errors
    /// As [`GridKv::set_many`].
    pub async fn delete_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Result<bool, Error>>, Error> {
        if self.splits().await? {
            return self.delete_many_in_parts(keys).await;
        } else if keys.len() <= 1 {
            return as_whole(self.delete_many_in_parts(keys).await?);
        }
        let named = NamedKeys::new(&self.names(), keys.iter().map(AsRef::as_ref))?;
        let replies = match self.try_as_run(&named, KeyWork::Delete).await? {
            Some(replies) => replies,
            None => self.transact(keys.iter().map(|key| [&b"DEL"[..], key.as_ref()])).await?,
        };
        Ok(replies.into_iter().map(|reply| Ok(reply?.as_i64() == Some(1))).collect())
    }

    /// Reads any number of keys, each at a moment of its own: it may show a part of a transaction. The keys that the
    /// read cache lacks take one message for each core.
    ///
    /// # Errors
    /// [`Error::Closed`] and [`Error::KeyTooLong`] for the whole call; other errors are per key, in the answer.
    pub async fn get_many_in_parts<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        let named = NamedKeys::new(&self.names(), keys.iter().map(AsRef::as_ref))?;
        let located: Vec<OwnedKey<'_>> = named.inner.iter().map(|key| self.locate(key)).collect();
        self.read_by_core(&located).await
    }

    /// Writes any number of pairs without an expiry, with one message for each core. Each pair is a write of its own:
    /// others may see some before the rest, and some may fail.
    ///
    /// # Errors
    /// [`Error::Closed`], [`Error::KeyTooLong`] and [`Error::ValueTooLong`] for the whole call. After the last
    /// two, nothing was sent.
    pub async fn set_many_in_parts<K: AsRef<[u8]>, V: AsRef<[u8]>>(
        &self,
        pairs: &[(K, V)],
    ) -> Result<Vec<Result<(), Error>>, Error> {
        pairs.iter().try_for_each(|(_, value)| check_value(value.as_ref()))?;
        let batches = self.group(pairs.iter().map(|(key, _)| key.as_ref()), |head, key, batch| {
            Request::Set(key, pairs[head.index as usize].1.as_ref(), 0).write(head, batch);
        })?;
        self.collect(batches, pairs.len(), OwnedReply::done).await
    }

    /// Deletes any number of keys, each by itself. Returns for each key whether it existed.
    ///
    /// # Errors
    /// As [`GridKv::get_many_in_parts`].
    pub async fn delete_many_in_parts<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Vec<Result<bool, Error>>, Error> {
        let batches =
            self.group(keys.iter().map(AsRef::as_ref), |head, key, batch| Request::Delete(key).write(head, batch))?;
        self.collect(batches, keys.len(), |reply| Ok(reply.integer()? != 0)).await
    }

    /// Whether the calls for many keys go in parts.
    async fn splits(&self) -> Result<bool, Error> {
        match asks_for_parts(self.topology()) {
            Some(splits) => Ok(splits),
            None => self.lead_on(CoreId(0), async |core| !core.state.borrow().refuses_parts()).await,
        }
    }

    /// `None` if nothing was done.
    async fn try_as_run(&self, keys: &NamedKeys<'_>, work: KeyWork<'_>) -> Result<Option<KeyReplies>, Error> {
        let Some(run) = keys.run(self.topology(), work) else { return Ok(None) };
        if !self.may_send_run().await {
            return Ok(None);
        }
        let home = self.locate(&keys.inner[0]).0;
        Ok(self.lead_on(home, async move |core| run_as_one_step(&core, run).await).await??.map(in_order))
    }

    /// Runs commands as one transaction.
    async fn transact<'w>(
        &self,
        commands: impl IntoIterator<Item: IntoIterator<Item = &'w [u8]>>,
    ) -> Result<KeyReplies, Error> {
        let mut transaction = self.transaction();
        commands.into_iter().for_each(|words| _ = transaction.command(words));
        Ok(transaction.commit().await?.replies)
    }

    /// Writes a request for each key into the batch of its core. The `index` of its head is the position of the key.
    fn group<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        mut push: impl FnMut(FrameHead, &[u8], &mut Batch),
    ) -> Result<Vec<Batch>, Error> {
        // Keys spread almost evenly over the cores.
        let share = keys.size_hint().0 / self.cores();
        let mut batches: Vec<Batch> = (0..self.cores()).map(|_| hop::batch_for(share)).collect();
        let names = self.names();
        for (index, key) in (0..).zip(keys) {
            let key: &[u8] = &names.inner(key);
            check_key(key)?;
            let (owner, hash, _) = self.locate(key);
            push(
                FrameHead { conn: LOCAL, hash: hash.0, index, ..FrameHead::default() },
                key,
                &mut batches[owner.index()],
            );
        }
        Ok(batches)
    }

    pub(super) async fn collect<T>(
        &self,
        batches: Vec<Batch>,
        keys: usize,
        read: impl Fn(OwnedReply) -> Result<T, Error>,
    ) -> Result<Vec<Result<T, Error>>, Error> {
        let mut results: Vec<Result<T, Error>> = (0..keys).map(|_| Err(Error::Closed)).collect();
        for batch in self.ask_all(batches, None).await? {
            for frame in batch.frames() {
                let frame = frame.expect("batches inside a node are whole");
                results[frame.head.index as usize] = read(OwnedReply::copied(&frame));
            }
            buffers::keep(batch);
        }
        Ok(results)
    }
}

/// The error of a single key is that of its whole call, as it would be beside other keys.
fn as_whole<T>(results: Vec<Result<T, Error>>) -> Result<Vec<Result<T, Error>>, Error> {
    results.into_iter().map(|result| result.map(Ok)).collect()
}

impl CoreHandle {
    /// Reads many keys at one moment; see [`GridKv::get_many`].
    ///
    /// # Errors
    /// The same.
    pub async fn get_many<K: AsRef<[u8]>>(&self, keys: &[K]) -> Result<Values, Error> {
        let core = self.core();
        let splits = asks_for_parts(&core.topology).unwrap_or_else(|| !core.state.borrow().refuses_parts());
        if keys.len() <= 1 || splits || self.reads_at_once(keys) {
            return self.get_many_in_parts(keys).await;
        }
        let named = NamedKeys::new(&self.names(), keys.iter().map(AsRef::as_ref))?;
        if let Some(run) = named.run(&core.topology, KeyWork::Get)
            && let Some(replies) = run_as_one_step(core, run).await?
        {
            return Ok(values_of(in_order(replies)));
        }
        let (mut packer, get) = (Packer::default(), CommandId::GET.spec());
        named.inner.iter().for_each(|key| packer.command_in(Database::FIRST, get, &[&b"GET"[..], key]));
        let words = vec![b"exec".to_vec(), packer.into_bytes()];
        // A transaction must get to its end even if this future is dropped.
        let reply = spawn_counted(core, async move |core| {
            commands::answer(core.clone(), Caller::application(0), CommandId::EXEC.spec(), words).await.bytes
        });
        Ok(values_of(read_exec(&Bytes::from(reply.await.map_err(|_| Error::Closed)?))?))
    }
}
