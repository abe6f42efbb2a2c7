//! [`GridKv::command`]: runs any Redis command from an application.
//!
//! A request takes the route of the command table, as a client's request does. Its reply is read as RESP2. A
//! command does the same for applications and clients, in a cluster too.
//!
//! Commands about a connection do not work here: they belong to client sessions ([`gridkv_net::session`]).

use std::borrow::Cow;
use std::future::{Future, IntoFuture};
use std::pin::Pin;

use bytes::Bytes;
use gridkv_engine::command::{self, Flags, Merge, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::together::apart;
use gridkv_net::frame::{Batch, FrameHead, ReplyStatus};
use gridkv_net::request::Request;
use gridkv_net::resp::Protocol;
use gridkv_net::session::PART_WRITTEN;

use crate::clients::Caller;
use crate::cluster::requests::level_word;
use crate::data::flush::{NO_FLUSH, empties};
use crate::data::replies::{OwnedReply, RespReply};
use crate::data::run::Asker;
use crate::data::terms::ReplyTerms;
use crate::data::{LOCAL, buffers};
use crate::handle::on_core::CoreHandle;
use crate::handle::{check_key, check_value};
use crate::{Error, GridKv, Level, commands};

const PROTOCOL: Protocol = Protocol::Resp2;

/// The reply of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandReply {
    /// Nothing is there, or a condition did not hold.
    Nil,
    /// `OK`, or another word.
    Status(String),
    /// A number.
    Integer(i64),
    /// A value or a text. It shares the buffer of the reply.
    Value(Bytes),
    /// Several replies.
    List(Vec<CommandReply>),
}

impl CommandReply {
    /// The number, if it is one.
    pub fn as_i64(&self) -> Option<i64> {
        if let CommandReply::Integer(number) = self { Some(*number) } else { None }
    }

    /// The bytes of a value or a status, if it is one.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            CommandReply::Value(value) => Some(value),
            CommandReply::Status(word) => Some(word.as_bytes()),
            _ => None,
        }
    }

    /// The same bytes as text, if they are UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        std::str::from_utf8(self.as_bytes()?).ok()
    }

    /// The replies of a list, if it is one.
    pub fn as_list(&self) -> Option<&[CommandReply]> {
        if let CommandReply::List(replies) = self { Some(replies) } else { None }
    }

    /// Reads a RESP reply.
    fn read(bytes: Vec<u8>) -> Result<CommandReply, Error> {
        let (bytes, mut at) = (Bytes::from(bytes), 0);
        next(&bytes, &mut at).unwrap_or_else(|| Err(Error::Reply("ERR the command has no reply".into())))
    }

    pub(super) fn of(reply: OwnedReply) -> Result<CommandReply, Error> {
        match reply.status {
            ReplyStatus::Encoded => next(&reply.bytes, &mut 0).expect("replies inside a node are whole"),
            ReplyStatus::Nil => Ok(CommandReply::Nil),
            ReplyStatus::Done => Ok(CommandReply::Status("OK".into())),
            ReplyStatus::Integer => Ok(CommandReply::Integer(reply.aux)),
            ReplyStatus::Value => Ok(CommandReply::Value(reply.bytes)),
            ReplyStatus::Error | ReplyStatus::Values => Err(Error::from_reply(&reply.bytes)),
        }
    }
}

/// Reads the reply at `at` and moves `at` behind it; `None` if it is cut short. An error inside a list becomes the
/// error of the whole list.
pub(super) fn next(bytes: &Bytes, at: &mut usize) -> Option<Result<CommandReply, Error>> {
    let line = bytes.get(*at..)?;
    let line = &line[..line.iter().position(|byte| *byte == b'\r')?];
    let (kind, text) = line.split_first()?;
    *at += line.len() + 2;
    let number = || std::str::from_utf8(text).ok()?.parse::<i64>().ok();
    Some(Ok(match kind {
        b'+' => CommandReply::Status(String::from_utf8_lossy(text).into_owned()),
        b'-' => return Some(Err(Error::from_reply(text))),
        b':' => CommandReply::Integer(number()?),
        _ => match (kind, usize::try_from(number()?)) {
            (_, Err(_)) => CommandReply::Nil,
            (b'$', Ok(len)) => {
                let value = *at..*at + len;
                *at = value.end + 2;
                CommandReply::Value(bytes.get(value.clone()).map(|_| bytes.slice(value))?)
            }
            (_, Ok(len)) => {
                let mut replies = Vec::new();
                for _ in 0..len {
                    replies.push(next(bytes, at)?);
                }
                return Some(replies.into_iter().collect::<Result<_, _>>().map(CommandReply::List));
            }
        },
    }))
}

/// The command that an application names, if it may send it.
pub(super) fn checked_command(words: &[&[u8]]) -> Result<&'static Spec, Error> {
    let spec = command::resolve(words).map_err(|refusal| Error::Reply(refusal.text().to_owned()))?;
    spec.keys(words).try_for_each(|at| check_key(words[at]))?;
    words.iter().try_for_each(|word| check_value(word))?;
    let names_database = spec.name == "copy" && words.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"db"));
    if spec.name == "move" || names_database {
        return Err(Error::Reply("ERR an application has one database; give its keys prefixes instead".into()));
    }
    Ok(spec)
}

/// An application as the sender of a command.
pub(super) fn application(level: Level) -> Caller {
    let (level, database) = (level_word(level), Database::FIRST);
    Caller { client: 0, protocol: PROTOCOL, level, database, is_at_core: false, scans_cluster: false, user: None }
}

/// A command under construction; made by [`GridKv::command`]. It runs when it is awaited, or by [`CommandCall::wait`].
#[derive(Clone, Debug)]
#[must_use = "a command runs when it is awaited"]
pub struct CommandCall<'a> {
    db: &'a GridKv,
    words: Vec<Vec<u8>>,
    level: Level,
}

impl GridKv {
    /// Runs any Redis command that this node has, for those without a method here. Commands about a connection,
    /// such as MULTI and SELECT, are refused.
    ///
    /// ```
    /// # fn main() -> Result<(), gridkv::Error> {
    /// # let db = gridkv::GridKv::builder().cores("1")?.start()?;
    /// # futures_lite::future::block_on(async {
    /// db.command("SETRANGE").arg("text").arg("3").arg("def").await?;
    /// assert_eq!(db.command("STRLEN").arg("text").await?.as_i64(), Some(6));
    /// # Ok(())
    /// # })
    /// # }
    /// ```
    ///
    /// # Errors
    /// When awaited: as [`GridKv::set`], and [`Error::Reply`] with the error text that a Redis client would get.
    pub fn command(&self, name: impl AsRef<[u8]>) -> CommandCall<'_> {
        self.command_of(vec![name.as_ref().to_vec()])
    }

    pub(super) fn command_of(&self, words: Vec<Vec<u8>>) -> CommandCall<'_> {
        CommandCall { db: self, words, level: Level::default() }
    }
}

impl<'a> CommandCall<'a> {
    /// Adds an argument.
    pub fn arg(mut self, arg: impl AsRef<[u8]>) -> CommandCall<'a> {
        self.words.push(arg.as_ref().to_vec());
        self
    }

    /// Adds arguments.
    pub fn args<T: AsRef<[u8]>>(mut self, args: impl IntoIterator<Item = T>) -> CommandCall<'a> {
        self.words.extend(args.into_iter().map(|arg| arg.as_ref().to_vec()));
        self
    }

    /// In a cluster, how many replicas must answer.
    pub fn level(mut self, level: Level) -> CommandCall<'a> {
        self.level = level;
        self
    }

    /// Runs the command, for threads that may block; see [`GridKv::blocking`].
    ///
    /// # Errors
    /// See [`GridKv::command`].
    pub fn wait(self) -> Result<CommandReply, Error> {
        super::blocking::block_on(self.run())
    }

    async fn run(self) -> Result<CommandReply, Error> {
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        let spec = checked_command(&words)?;
        let mut names: Vec<Cow<'_, [u8]>> = words.iter().map(|word| Cow::Borrowed(*word)).collect();
        spec.keys(&words).for_each(|at| names[at] = self.db.names().inner(words[at]));
        let words: Vec<&[u8]> = names.iter().map(|name| &**name).collect();
        match spec.route_of(&words) {
            Route::Shard
                if spec.awaits_keys()
                    && (command::blocking::may_wait(spec, &words)
                        || self.db.topology().flushes.is_shared() && spec.keys(&words).count() > 1) =>
            {
                CommandReply::read(self.db.block(spec, &words, level_word(self.level)).await?)
            }
            Route::Key | Route::Shard => self.one(spec, &words).await,
            Route::Split(merge) => self.split(spec, &words, merge).await,
            Route::Every(_) if self.is_for_cluster(spec).await? => self.node(spec).await,
            Route::Every(merge) => self.every(spec, merge).await,
            Route::Node if spec.name == "shutdown" => Err(Error::Reply("ERR an application calls `close`".into())),
            Route::Node => self.node(spec).await,
            Route::Session => {
                let name = spec.name.replace('|', " ");
                Err(Error::Reply(format!("ERR '{name}' is about a connection, and an application has none")))
            }
        }
    }

    /// Whether a command for all cores concerns other nodes, too.
    async fn is_for_cluster(&self, spec: &Spec) -> Result<bool, Error> {
        let covers_cluster = |core: &CoreHandle| commands::scans::covers_cluster(core.core());
        Ok(self.db.topology().flushes.is_shared() && (empties(spec) || self.db.call(0, covers_cluster).await?))
    }

    /// Runs a command that is one step, whatever its keys.
    async fn one(&self, spec: &'static Spec, words: &[&[u8]]) -> Result<CommandReply, Error> {
        let keyspace = self.db.topology().owners.keyspace();
        let mut keys = spec.keys(words).map(|at| words[at]);
        let refusal =
            || command::CommandRefusal::keyless(spec, words).unwrap_or_else(|| command::CommandRefusal::arity(spec));
        let first = keys.next().ok_or_else(|| Error::Reply(refusal().to_string()))?;
        let shard = keyspace.shard(keyspace.locate(first));
        if !self.db.topology().flushes.is_shared() {
            if spec.may_leave_shard(words, keyspace, &self.db.topology().owners.together)
                || keys.any(|key| self.db.locate(key).0 != self.db.locate(first).0)
            {
                return CommandCall { words: words.iter().map(|word| word.to_vec()).collect(), ..*self }
                    .node(spec)
                    .await;
            }
        } else if let Some(other) = keys.find(|key| keyspace.shard(keyspace.locate(key)) != shard) {
            return Err(Error::Reply(apart(first, other)));
        }
        let request = Request::Command(spec, words, Some(PROTOCOL));
        CommandReply::of(self.db.hop(self.db.locate(first), level_word(self.level), &request, false).await?.0)
    }

    /// Runs a command with independent keys: each core gets the keys that it owns.
    async fn split(&self, spec: &'static Spec, words: &[&[u8]], merge: Merge) -> Result<CommandReply, Error> {
        let (first, step, keys) = (spec.first_key as usize, spec.step.max(1) as usize, spec.keys(words).count());
        if keys == 0 || first == 1 && !(words.len() - 1).is_multiple_of(step) {
            return Err(Error::Reply(command::CommandRefusal::arity(spec).text().to_owned()));
        }
        let (groups, options) = words[first..].split_at(keys * step);
        let owners = &self.db.topology().owners;
        let hashes = groups.chunks(step).map(|group| owners.keyspace().locate(group[0]));
        let order: Vec<usize> = hashes.clone().map(|hash| owners.owner_of(hash).index()).collect();
        // If the command has a key count in front of its keys, each part gets its own count.
        let mut counts = vec![0; self.db.cores()];
        order.iter().for_each(|core| counts[*core] += 1);
        let counts: Vec<String> = counts.iter().map(usize::to_string).collect();
        let head = [words[0]].into_iter().chain((first > 1).then_some(&b""[..]));
        let mut parts: Vec<(KeyHash, Vec<&[u8]>)> = vec![(KeyHash::MIN, head.collect()); self.db.cores()];
        parts.iter_mut().zip(&counts).filter(|_| first > 1).for_each(|(part, count)| part.1[1] = count.as_bytes());
        for ((group, hash), core) in groups.chunks(step).zip(hashes).zip(&order) {
            parts[*core].0 = hash;
            parts[*core].1.extend(group);
        }
        let (mut batches, level) = (Vec::with_capacity(parts.len()), level_word(self.level));
        for (core, (hash, part)) in parts.iter().enumerate() {
            let mut batch: Batch = buffers::take();
            if part.len() > first {
                let part = &[part, options].concat();
                let head = FrameHead { conn: LOCAL, hash: hash.0, index: core as u32, level, ..FrameHead::default() };
                Request::Command(spec, part, Some(PROTOCOL)).write(head, &mut batch);
            }
            batches.push(batch);
        }
        let mut replies: Vec<Option<CommandReply>> = vec![None; parts.len()];
        let mut errors = Vec::new();
        for batch in self.db.ask_all(batches).await? {
            for frame in batch.frames() {
                let frame = frame.expect("batches inside a node are whole");
                match CommandReply::of(OwnedReply::copied(&frame)) {
                    Ok(reply) => replies[frame.head.index as usize] = Some(reply),
                    Err(error) => errors.push(error),
                }
            }
            buffers::keep(batch);
        }
        // A deletion that found nothing changed nothing.
        let changed = |reply: &CommandReply| spec.flags.contains(Flags::WRITE) && reply.as_i64() != Some(0);
        let is_part_done = replies.iter().flatten().any(changed);
        match errors.iter().position(|error| matches!(error, Error::Unknown(_))).or(errors.first().map(|_| 0)) {
            None => Ok(merged(merge, replies, &order)),
            Some(at) => Err(match errors.swap_remove(at) {
                // The refusal alone would suggest that nothing was done.
                error if is_part_done && !matches!(error, Error::Unknown(_)) => {
                    Error::Unknown(format!("{PART_WRITTEN}{error}"))
                }
                error => error,
            }),
        }
    }

    /// Runs a command on all cores.
    async fn every(self, spec: &'static Spec, merge: Merge) -> Result<CommandReply, Error> {
        if empties(spec) && !self.db.topology().flushes.begin(self.db.cores()) {
            return Err(Error::Reply(NO_FLUSH.into()));
        }
        let words = self.words;
        let run = move |core: CoreHandle| async move { CommandReply::read(core.run_part(spec, &words, merge)) };
        let replies = self.db.on_each_core(run);
        let replies: Vec<_> = replies.await?.into_iter().map(|reply| reply.map(Some)).collect::<Result<_, _>>()?;
        Ok(merged(merge, replies, &[]))
    }

    /// Runs a command about the node.
    async fn node(self, spec: &'static Spec) -> Result<CommandReply, Error> {
        let (caller, words) = (application(self.level), self.words);
        let answer = self
            .db
            .on_core(0, move |core| async move { commands::answer(core.core().clone(), caller, spec, words).await });
        CommandReply::read(answer.await?)
    }
}

impl<'a> IntoFuture for CommandCall<'a> {
    type Output = Result<CommandReply, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

impl CoreHandle {
    /// Runs this core's part of a command that runs on all cores; returns the reply as bytes.
    fn run_part(&self, spec: &'static Spec, words: &[Vec<u8>], merge: Merge) -> Vec<u8> {
        let (words, mut out): (Vec<&[u8]>, _) = (words.iter().map(Vec::as_slice).collect(), Vec::new());
        let reply = &mut RespReply::new(PROTOCOL, &mut out);
        let count = self.core().state.borrow_mut().runner().command(
            spec,
            &words,
            Asker::APPLICATION,
            &mut ReplyTerms::default(),
            reply,
        );
        if merge == Merge::Concat && !out.starts_with(b"-") {
            // A part is written without its list head.
            out.splice(..0, format!("*{count}\r\n").into_bytes());
        }
        out
    }
}

/// Merges the replies of several cores; `order` says which core has the value of each key.
fn merged(merge: Merge, replies: Vec<Option<CommandReply>>, order: &[usize]) -> CommandReply {
    let list = |reply: Option<CommandReply>| match reply {
        Some(CommandReply::List(replies)) => replies,
        _ => Vec::new(),
    };
    match merge {
        Merge::Sum => CommandReply::Integer(replies.iter().flatten().filter_map(CommandReply::as_i64).sum()),
        Merge::Ok => CommandReply::Status("OK".into()),
        Merge::One => CommandReply::Integer(1),
        Merge::Concat => CommandReply::List(replies.into_iter().flat_map(list).collect()),
        Merge::Array => {
            let mut rest: Vec<_> = replies.into_iter().map(|reply| list(reply).into_iter()).collect();
            CommandReply::List(order.iter().map(|core| rest[*core].next().unwrap_or(CommandReply::Nil)).collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_is_read_as_it_was_written_and_every_cut_is_noticed() {
        let bytes = b"*4\r\n$3\r\na\r\n\r\n:-7\r\n*1\r\n+OK\r\n$-1\r\n".to_vec();
        let value = CommandReply::Value(Bytes::from_static(b"a\r\n"));
        let status = CommandReply::List(vec![CommandReply::Status("OK".into())]);
        let expected = CommandReply::List(vec![value, CommandReply::Integer(-7), status, CommandReply::Nil]);
        assert_eq!(CommandReply::read(bytes.clone()), Ok(expected));
        for cut in 0..bytes.len() - 2 {
            assert!(CommandReply::read(bytes[..cut].to_vec()).is_err(), "cut at {cut}");
        }
        let error = CommandReply::read(b"*2\r\n+OK\r\n-OOM too much\r\n".to_vec());
        assert_eq!(error, Err(Error::OutOfMemory));
    }
}
