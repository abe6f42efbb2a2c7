//! [`GridKv::command`]: runs any Redis command from an application.
//!
//! A request is admitted and planned as a client's request is. Its reply is read as RESP2. A
//! command does the same for applications and clients, in a cluster too.
//!
//! Commands about a connection do not work here: they belong to client sessions ([`gridkv_net::session`]).

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::time::Instant;

use bytes::Bytes;
use gridkv_engine::command::{self, CommandId, CommandRefusal, Flags, Property, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::LongReply;
use gridkv_engine::resp::RespToken;
use gridkv_net::frame::{Batch, FrameHead, ReplyStatus};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::{
    AdmittedCall, CallEnd, ClientAccess, CommandPart, Gathering, NodeRules, PartIndex, RemoteAnswer, Request,
    RequestPlan, RequestSource, Requester, ShardSharing, SplitCommand,
};
use gridkv_net::resp::Protocol;

use crate::clients::Caller;
use crate::cluster::requests::level_word;
use crate::cores::CoreRc;
use crate::cores::inbox::CoreMessage;
use crate::data::calls::CallHints;
use crate::data::flush::{NO_FLUSH, empties};
use crate::data::pace::SLICE;
use crate::data::replies::OwnedReply;
use crate::data::replies::TaskReply;
use crate::data::run::{CallSender, CoreAccounts, account};
use crate::data::whole_reply::WholeReply;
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
        let bytes = Bytes::from(bytes);
        next(&bytes, &mut &bytes[..]).unwrap_or_else(|| Err(Error::Reply("ERR the command has no reply".into())))
    }

    pub(super) fn of(reply: OwnedReply) -> Result<CommandReply, Error> {
        match reply.status {
            ReplyStatus::Encoded => next(&reply.bytes, &mut &reply.bytes[..]).expect("replies inside a node are whole"),
            ReplyStatus::Nil => Ok(CommandReply::Nil),
            ReplyStatus::Done => Ok(CommandReply::Status("OK".into())),
            ReplyStatus::Integer => Ok(CommandReply::Integer(reply.aux)),
            ReplyStatus::Value => Ok(CommandReply::Value(reply.bytes)),
            ReplyStatus::Error | ReplyStatus::Values => Err(Error::from_reply(&reply.bytes)),
        }
    }
}

/// Takes a reply from `rest`, which is a part of `bytes`; `None` if it is cut short. An error inside a list becomes the
/// error of the whole list.
pub(super) fn next(bytes: &Bytes, rest: &mut &[u8]) -> Option<Result<CommandReply, Error>> {
    Some(Ok(match RespToken::take(rest).ok()? {
        RespToken::Status(word) => CommandReply::Status(String::from_utf8_lossy(word).into_owned()),
        RespToken::Error(text) => return Some(Err(Error::from_reply(text))),
        RespToken::Integer(number) => CommandReply::Integer(number),
        RespToken::Nil => CommandReply::Nil,
        RespToken::Bulk(value) => CommandReply::Value(bytes.slice_ref(value)),
        RespToken::Array(len) => {
            let replies = (0..len).map(|_| next(bytes, rest)).collect::<Option<Vec<_>>>()?;
            return Some(replies.into_iter().collect::<Result<_, _>>().map(CommandReply::List));
        }
        // RESP2 has no others.
        _ => return None,
    }))
}

/// Writes the rest of a long reply on the caller's thread, so that it holds no core.
pub(super) async fn with_rest(bytes: Vec<u8>, rest: LongReply) -> Result<Vec<u8>, Error> {
    let mut reply = WholeReply::new(bytes, PROTOCOL, rest, false);
    while reply.write_slice(None, Instant::now() + SLICE).map_err(|text| Error::from_reply(text.as_bytes()))? {
        futures_lite::future::yield_now().await;
    }
    Ok(reply.bytes)
}

/// Has a core account what has ended on a thread of the application.
fn accounting(account: impl FnOnce(CoreAccounts<'_>) + Send + 'static) -> impl FnOnce(&CoreRc) + Send {
    |core: &CoreRc| account(core.state.borrow_mut().accounts())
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

    /// Admits a command of the application.
    pub(super) fn admit<'a>(&self, words: &'a [&'a [u8]]) -> Result<(&'static Spec, AdmittedCall<'a>), Error> {
        let spec = command::resolve(words).map_err(|refusal| self.refuse(refusal.command(), refusal.to_string()))?;
        spec.keys(words).try_for_each(|at| check_key(words[at]))?;
        words.iter().try_for_each(|word| check_value(word))?;
        let names_database =
            || spec.name == "move" || words.iter().skip(3).any(|word| word.eq_ignore_ascii_case(b"db"));
        let who = Requester { source: RequestSource::Trusted, user: None, database: Database::FIRST };
        let together = self.topology().owners.rules();
        let rules = NodeRules { access: ClientAccess::Full, together: &together, max_key: usize::MAX, databases: 1 };
        let admitted = match CommandRefusal::keyless(spec, words) {
            Some(refusal) => Err(refusal.to_string().into()),
            None if spec.has(Property::OTHER_DATABASE) && names_database() => {
                Err("ERR an application has one database; give its keys prefixes instead".into())
            }
            None => who.admit(&rules, spec, words),
        };
        Ok((spec, admitted.map_err(|refusal| self.refuse(Some(spec.id), refusal.text().to_owned()))?))
    }

    /// Returns the error of a command that does not run. A core accounts it, unless its inbox is full.
    fn refuse(&self, command: Option<CommandId>, text: String) -> Error {
        let error = Error::Reply(text.clone());
        let account = accounting(move |mut accounts| accounts.refuse(command, text.as_bytes()));
        let _ = self.topology().inboxes[0].try_send(CoreMessage::Run(Box::new(account)));
        error
    }

    /// For planning. An application awaits each request, so their order does not matter.
    pub(super) fn sharing(&self) -> ShardSharing {
        if self.topology().flushes.is_shared() { ShardSharing::Unordered } else { ShardSharing::Alone }
    }

    /// Has a task of that core run a command about the node, or coordinated work. Returns its reply.
    pub(super) async fn in_task(
        &self,
        core: usize,
        level: Level,
        spec: &'static Spec,
        words: Vec<Vec<u8>>,
    ) -> Result<TaskReply, Error> {
        let caller = Caller::application(level_word(level));
        self.task_on(core, move |core| commands::answer(core.core().clone(), caller, spec, words)).await
    }
}

/// The end of a command that its node has served.
pub(super) enum CommandEnd {
    Replied(CommandReply),
    /// The reply of a script, in RESP. It may be an error.
    OfScript(Vec<u8>),
}

impl CommandEnd {
    pub(super) fn into_result(self) -> Result<CommandReply, Error> {
        match self {
            CommandEnd::Replied(reply) => Ok(reply),
            CommandEnd::OfScript(bytes) => CommandReply::read(bytes).map_err(Error::of_script),
        }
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
        self.run_to_end().await?.into_result()
    }

    /// As `run`, but the result of a script stays apart from the errors of its cluster.
    pub(super) async fn run_to_end(self) -> Result<CommandEnd, Error> {
        self.db.before_reading_at(self.level).await?;
        let words: Vec<&[u8]> = self.words.iter().map(Vec::as_slice).collect();
        let (db, (spec, call), mut list) = (self.db, self.db.admit(&words)?, Vec::new());
        let (words, owners, level) = (call.args(&mut list), &db.topology().owners, level_word(self.level));
        let reply = match owners.plan(db.sharing(), spec, words, true) {
            Ok(RequestPlan::Owner(hash)) => {
                let key = words[spec.keys(words).next().expect("it has an owner")];
                let request = Request::Command(spec, words, Some(PROTOCOL));
                match db.hop((owners.owner_of(hash), hash, key), level, &request, CallHints::NONE).await?.0 {
                    OwnedReply { bytes, rest: Some(rest), .. } => with_rest(bytes.into(), *rest).await?,
                    reply => return CommandReply::of(reply).map(CommandEnd::Replied),
                }
            }
            Ok(RequestPlan::Wait) => db.block(spec, words, level).await?,
            Ok(RequestPlan::Split(merge)) => {
                if let Some(cause) = owners.why_split(db.sharing(), spec)
                    && db.lead_on(CoreId(0), async |core| core.state.borrow().refuses_parts()).await?
                {
                    return Err(db.refuse(Some(spec.id), cause.refusal()));
                }
                let split = SplitCommand::new(spec, words, owners.keyspace(), |hash| owners.owner_of(hash).0);
                self.in_parts(spec, words, split.parts().collect(), split.gathering(merge)).await?
            }
            Ok(RequestPlan::Every(merge)) if !self.needs_task(spec).await? => {
                if empties(spec) && !db.topology().flushes.begin(db.cores()) {
                    return Err(db.refuse(Some(spec.id), NO_FLUSH.into()));
                }
                let part = |place| CommandPart { place, hash: KeyHash::MIN, args: words.to_vec() };
                let gathering = Gathering::new(merge, db.cores(), Vec::new(), spec.flags.contains(Flags::WRITE));
                self.in_parts(spec, words, (0..db.cores() as u16).map(part).collect(), gathering).await?
            }
            Ok(RequestPlan::Node) if spec.name == "shutdown" => {
                return Err(Error::Reply("ERR an application calls `close`".into()));
            }
            Ok(RequestPlan::Every(_) | RequestPlan::Node | RequestPlan::Coordinated) => {
                match db.in_task(0, self.level, spec, words.iter().map(|word| word.to_vec()).collect()).await? {
                    TaskReply { bytes, is_of_script: true } => return Ok(CommandEnd::OfScript(bytes)),
                    TaskReply { bytes, .. } => bytes,
                }
            }
            Ok(RequestPlan::Session) => {
                let name = spec.name.replace('|', " ");
                return Err(Error::Reply(format!("ERR '{name}' is about a connection, and an application has none")));
            }
            Err(text) => return Err(db.refuse(Some(spec.id), text)),
        };
        CommandReply::read(reply).map(CommandEnd::Replied)
    }

    /// Whether a command for all cores concerns other nodes, too, or keys that move, or must be one step on all.
    async fn needs_task(&self, spec: &Spec) -> Result<bool, Error> {
        let covers_cluster = |core: &CoreHandle| commands::scans::covers_cluster(core.core());
        match self.db.topology().flushes.is_shared() {
            true => Ok(empties(spec) || self.db.call(0, covers_cluster).await?),
            false => {
                let topology = self.db.topology();
                let spans_cores = self.db.cores() > 1 && (empties(spec) || !topology.owners.together.is_loose());
                Ok(topology.owners.rules().is_changing()
                    || spans_cores
                    || empties(spec) && topology.scripts.functions.has_indexes())
            }
        }
    }

    /// Sends each core its part of a command. Returns the merged reply.
    async fn in_parts(
        &self,
        spec: &'static Spec,
        words: &[&[u8]],
        parts: Vec<CommandPart<'_>>,
        mut gathering: Gathering,
    ) -> Result<Vec<u8>, Error> {
        let (mut call, level) = (account::parted(spec, words, Some(false), true), level_word(self.level));
        let mut batches: Vec<Batch> = (0..self.db.cores()).map(|_| buffers::take()).collect();
        for (number, CommandPart { place, hash, args }) in parts.iter().enumerate() {
            let head = FrameHead {
                conn: LOCAL,
                hash: hash.0,
                index: PartIndex::of(&call, number),
                level,
                ..FrameHead::default()
            };
            Request::Command(spec, args, Some(PROTOCOL)).write(head, &mut batches[usize::from(*place)]);
        }
        for batch in self.db.ask_all(batches, None).await? {
            for frame in batch.frames().map(|frame| frame.expect("batches inside a node are whole")) {
                let answer = RemoteAnswer { status: frame.status(), aux: frame.head.aux, bytes: frame.payload };
                gathering.add(PartIndex::number(frame.head.index), &answer);
                call.took = call.took.max(frame.took());
            }
            buffers::keep(batch);
        }
        let mut reply = Vec::new();
        gathering.finish(PROTOCOL, &mut reply);
        let error = if reply.starts_with(b"-") { reply.clone() } else { Vec::new() };
        let end = move |mut accounts: CoreAccounts<'_>| {
            accounts.end_parts(CallSender::APPLICATION, &call, CallEnd::of_reply(&error))
        };
        // A node that has closed meanwhile has no accounts.
        let _ = self.db.tell(parts[0].place.into(), accounting(end)).await;
        Ok(reply)
    }
}

impl<'a> IntoFuture for CommandCall<'a> {
    type Output = Result<CommandReply, Error>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send + 'a>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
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
