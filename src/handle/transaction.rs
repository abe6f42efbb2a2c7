//! Transactions of an application: commands that run as one step, if no watched key has changed.
//!
//! Not here: running them ([`crate::data::run::exec`]).

use std::sync::Arc;

use bytes::Bytes;
use gridkv_engine::command::{AtomicRole, CommandId};
use gridkv_engine::database::Database;
use gridkv_engine::resp::RespToken;
use gridkv_net::errors::{ErrorCode, why_discarded};
use gridkv_net::request::packed::{Packer, QueuedCommand, Watched, WatchedState};
use gridkv_net::request::{Request, TransactionPlan};
use gridkv_net::resp::Protocol;

use super::collections::{CollectionCall, ReplyReader};
use super::{call, check_key};
use crate::cluster::requests::level_word;
use crate::data::calls::CallHints;
use crate::{Blocking, CommandReply, Error, GridKv, Level};

/// As for a connection.
const MOST_WATCHED: usize = 4096;

/// Commands that run as one step; made by [`GridKv::transaction`].
///
/// They may use any keys, also in a cluster. As in Redis, a command that fails does not undo
/// the others.
///
/// ```
/// # fn main() -> Result<(), gridkv::Error> {
/// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
/// let mut tx = db.transaction();
/// let sent = tx.incr("sent", 1);
/// tx.add(db.list("log").push_back("a mail"));
/// assert_eq!(tx.commit().wait()?.get(sent)?, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
#[must_use = "nothing runs before `commit`"]
pub struct TransactionBuilder {
    db: GridKv,
    /// Its address tells the replies of one transaction from those of another.
    identity: Arc<()>,
    pub(super) watched: Vec<Watched>,
    commands: Vec<Result<Vec<Vec<u8>>, Error>>,
    level: Level,
}

/// Stands for the reply to one command of a transaction, until [`TransactionReplies::get`] takes it.
pub struct QueuedReply<T> {
    identity: Arc<()>,
    index: usize,
    read: ReplyReader<T>,
}

impl<T> std::fmt::Debug for QueuedReply<T> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("QueuedReply").field(&self.index).finish()
    }
}

/// The replies of a transaction that has run.
#[derive(Debug)]
pub struct TransactionReplies {
    identity: Arc<()>,
    pub(super) replies: Vec<Result<CommandReply, Error>>,
}

impl GridKv {
    /// Begins a transaction.
    pub fn transaction(&self) -> TransactionBuilder {
        let (identity, watched, commands, level) = (Arc::new(()), Vec::new(), Vec::new(), Level::default());
        TransactionBuilder { db: self.clone(), identity, watched, commands, level }
    }
}

impl Blocking {
    /// See [`GridKv::transaction`]. End `watch` and `commit` with `wait()`.
    pub fn transaction(&self) -> TransactionBuilder {
        self.db.transaction()
    }
}

impl TransactionBuilder {
    /// In a cluster, how many replicas must have its changes.
    pub fn level(self, level: Level) -> TransactionBuilder {
        TransactionBuilder { level, ..self }
    }

    /// Makes the commit fail with [`Error::Conflict`] if this key changes from now on. Read the key afterwards.
    /// Without a replicated log, a key that is created and deleted again counts as unchanged.
    pub fn watch(mut self, key: impl AsRef<[u8]>) -> CollectionCall<TransactionBuilder> {
        let key = self.db.names().inner(key.as_ref()).into_owned();
        CollectionCall::of(async move {
            check_key(&key)?;
            if self.watched.len() == MOST_WATCHED {
                return Err(Error::Reply(format!("ERR a transaction may watch {MOST_WATCHED} keys")));
            }
            let located = self.db.locate(&key);
            let version = self
                .db
                .hop(located, level_word(self.level), &Request::Version(&key), CallHints::NONE)
                .await?
                .0
                .value()?;
            let (hash, state) = (located.1, WatchedState::from_bytes(&version.unwrap_or_default()));
            self.watched.push(Watched { key, hash, state });
            Ok(self)
        })
    }

    fn queue<T>(&mut self, words: Result<Vec<Vec<u8>>, Error>, read: ReplyReader<T>) -> QueuedReply<T> {
        self.commands.push(words);
        QueuedReply { identity: self.identity.clone(), index: self.commands.len() - 1, read }
    }

    fn plain<T: 'static>(&mut self, words: &[&[u8]], read: fn(CommandReply) -> T) -> QueuedReply<T> {
        self.queue(Ok(words.iter().map(|word| word.to_vec()).collect()), Box::new(move |reply| Ok(read(reply))))
    }

    /// Adds a call of a hash, list, set, sorted set or stream. A waiting call answers at once. One that has nothing to
    /// send, such as the removal of no members, makes the commit fail, and so does the creation of a consumer group.
    pub fn add<T>(&mut self, call: CollectionCall<T>) -> QueuedReply<T> {
        let number = self.commands.len() + 1;
        let unfit = move || {
            Error::Reply(format!("ERR call {number} is empty or no single command: make it outside the transaction"))
        };
        let (words, read) = call.into_command().unwrap_or_else(|| (Err(unfit()), Box::new(move |_| Err(unfit()))));
        self.queue(words, read)
    }

    /// Adds a command of Redis, with its name first.
    pub fn command(&mut self, words: impl IntoIterator<Item = impl AsRef<[u8]>>) -> QueuedReply<CommandReply> {
        self.queue(Ok(words.into_iter().map(|word| word.as_ref().to_vec()).collect()), Box::new(Ok))
    }

    /// Reads a string.
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> QueuedReply<Option<Bytes>> {
        self.plain(&[b"GET", key.as_ref()], |reply| if let CommandReply::Value(it) = reply { Some(it) } else { None })
    }

    /// Writes a string.
    pub fn set(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> QueuedReply<()> {
        self.plain(&[b"SET", key.as_ref(), value.as_ref()], drop)
    }

    /// Deletes a key. The reply is whether it existed.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) -> QueuedReply<bool> {
        self.plain(&[b"DEL", key.as_ref()], |reply| reply.as_i64() == Some(1))
    }

    /// Adds to a counter. The reply is its new value.
    pub fn incr(&mut self, key: impl AsRef<[u8]>, by: i64) -> QueuedReply<i64> {
        self.plain(&[b"INCRBY", key.as_ref(), by.to_string().as_bytes()], |reply| reply.as_i64().unwrap_or_default())
    }

    /// Runs the commands. After [`Error::Conflict`] and [`Error::CrossShard`] none has run. The error of a single
    /// command is in the replies.
    pub fn commit(self) -> CollectionCall<TransactionReplies> {
        let TransactionBuilder { db, identity, watched, commands, level } = self;
        CollectionCall::of(async move {
            db.before_reading_at(level).await?;
            let (mut queue, mut packer) = (Vec::with_capacity(commands.len()), Packer::new(&watched));
            for words in commands {
                let step = queued(&db, words?)?;
                packer.command_in(Database::FIRST, step.spec, &step.args);
                queue.push(step);
            }
            let (packed, first) =
                (packer.into_bytes(), QueuedCommand::keys(&queue, &watched).next().map(|key| db.locate(key)));
            let reply = match (db.topology().owners.plan_transaction(db.sharing(), &queue, &watched, false), first) {
                (Err(_), _) => return Err(Error::CrossShard),
                (Ok(TransactionPlan::Owner(_)), Some(first)) => {
                    db.hop(first, level_word(level), &Request::Exec(&packed, Protocol::Resp2), CallHints::NONE)
                        .await?
                        .0
                        .bytes
                }
                _ => {
                    let home = first.map_or(0, |(core, ..)| core.index());
                    db.in_task(home, level, CommandId::EXEC.spec(), vec![b"exec".to_vec(), packed]).await?.bytes.into()
                }
            };
            let replies =
                read_exec(&reply)?.into_iter().zip(&queue).map(|(reply, step)| match step.spec.atomic_role() {
                    AtomicRole::Script => reply.map_err(Error::of_script),
                    _ => reply,
                });
            Ok(TransactionReplies { identity, replies: replies.collect() })
        })
    }
}

/// A command with inner keys, if a transaction may have it.
fn queued(db: &GridKv, words: Vec<Vec<u8>>) -> Result<QueuedCommand, Error> {
    let args: Vec<&[u8]> = if words.is_empty() { vec![b""] } else { words.iter().map(Vec::as_slice).collect() };
    let (spec, call) = db.admit(&args)?;
    if matches!(spec.atomic_role(), AtomicRole::Session | AtomicRole::Apart) {
        return Err(Error::Reply(format!("ERR a transaction cannot have '{}'; nothing was done", spec.name)));
    }
    Ok(QueuedCommand { spec, args: call.args(&mut Vec::new()).iter().map(|arg| arg.to_vec()).collect() })
}

pub(super) fn read_exec(reply: &Bytes) -> Result<Vec<Result<CommandReply, Error>>, Error> {
    let mut rest = &reply[..];
    let text = match RespToken::take(&mut rest) {
        Ok(RespToken::Nil) => return Err(Error::Conflict),
        Ok(RespToken::Array(_)) => return Ok(std::iter::from_fn(|| call::next(reply, &mut rest)).collect()),
        Ok(RespToken::Error(text)) => text,
        // An error that is not encoded.
        _ => reply.trim_ascii_end(),
    };
    Err(if ErrorCode::of(text) == ErrorCode::CrossSlot {
        Error::CrossShard
    } else {
        Error::from_reply(why_discarded(text))
    })
}

impl TransactionReplies {
    /// The reply to one command.
    ///
    /// # Errors
    /// That of the command.
    ///
    /// # Panics
    /// If the command is of another transaction.
    pub fn get<T>(&self, queued: QueuedReply<T>) -> Result<T, Error> {
        assert!(Arc::ptr_eq(&self.identity, &queued.identity), "the command is of another transaction");
        (queued.read)(self.replies[queued.index].clone()?)
    }

    /// Checks that no command has failed.
    ///
    /// # Errors
    /// That of the first one which has.
    pub fn check(&self) -> Result<(), Error> {
        self.replies.iter().try_for_each(|reply| reply.as_ref().map(drop).map_err(Error::clone))
    }
}
