//! The commands that a script calls: whether each may run, and in which database.
//!
//! Of the commands without keys, it answers those that one core can. The others become [questions](super::questions).
//!
//! Messages leave when the script's changes are safe. A lack of memory or disk after its first write undoes the script:
//! Redis never refuses such a command, so no script expects to end there.

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::rights::RightsDenial;
use gridkv_engine::command::{self, AtomicRole, CommandRefusal, Flags, Property, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::slot_of_inner;
use gridkv_engine::reply::Reply;
use gridkv_lua::{ScriptAbort, ScriptFlags, ScriptHost};
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::{answer_stateless, inner_arguments, is_stateless, numbered};

use super::questions::NodeQuestion;
use super::script::why_stop;
use super::work::{DeferredCommand, owned};
use super::{AtomicWork, KeySpan, WorkHalt, WorkReach};
use crate::clock;
use crate::messages::monitor::ScriptLines;
use crate::messages::topics::TopicKind;

const READ_ONLY: &str = "READONLY You can't write against a read only replica.";
const NOT_ALLOWED: &str = "ERR This Redis command is not allowed from script";
/// What a message takes besides its channel and its text.
const PER_MESSAGE: usize = 256;
/// The bytes of the arguments of a question.
const LONGEST_QUESTION: usize = 4096;
/// Lines of the log for one run, and the bytes of each.
const MOST_LINES: usize = 100;
const LONGEST_LINE: usize = 1024;

/// Why a script is undone.
pub(super) enum ScriptStop {
    /// This is its reply.
    Refused(String),
    /// So is the whole work.
    Halted(WorkHalt),
}

impl From<String> for ScriptStop {
    fn from(text: String) -> ScriptStop {
        ScriptStop::Refused(text)
    }
}

impl From<WorkHalt> for ScriptStop {
    fn from(halt: WorkHalt) -> ScriptStop {
        ScriptStop::Halted(halt)
    }
}

pub(super) struct ScriptCalls<'r, 'a, 'h> {
    work: &'r AtomicWork,
    reach: &'r mut WorkReach<'a, 'h>,
    /// `None` while nobody monitors.
    shown: Option<&'r mut ScriptLines>,
    database: Database,
    only_reads: bool,
    has_written: bool,
    lines: usize,
    most_message_bytes: usize,
    pub(super) messages: Vec<DeferredCommand>,
    pub(super) message_bytes: usize,
    pub(super) flush: Option<&'static Spec>,
    pub(super) stop: Option<ScriptStop>,
}

impl<'r, 'a, 'h> ScriptCalls<'r, 'a, 'h> {
    /// For a script with these flags, which that command calls. Fails if they forbid it to begin.
    pub(super) fn new(
        work: &'r AtomicWork,
        reach: &'r mut WorkReach<'a, 'h>,
        shown: &'r mut ScriptLines,
        database: Database,
        (spec, flags): (&Spec, ScriptFlags),
        most_message_bytes: usize,
    ) -> Result<Self, String> {
        let is_call_read_only = spec.flags.contains(Flags::READONLY);
        if flags.no_cluster && matches!(reach.span, KeySpan::Nothing | KeySpan::Shard(..)) {
            return Err("ERR Can not run script on cluster, 'no-cluster' flag is set.".into());
        }
        if flags.has_shebang && !flags.no_writes {
            match &reach.own.full {
                _ if is_call_read_only => {
                    return Err("ERR Can not execute a script with write flag using *_ro command.".into());
                }
                _ if work.is_read_only => return Err(READ_ONLY.into()),
                Some(why) if !flags.allow_oom => return Err(why.to_string()),
                _ => {}
            }
        }
        let only_reads = is_call_read_only || flags.no_writes;
        let (has_written, lines, messages, message_bytes, flush, stop) = Default::default();
        Ok(ScriptCalls {
            work,
            shown: reach.messages.is_monitored().then_some(shown),
            reach,
            database,
            only_reads,
            has_written,
            lines,
            most_message_bytes,
            messages,
            message_bytes,
            flush,
            stop,
        })
    }

    fn denial(&self, spec: &Spec, args: &[&[u8]]) -> Option<String> {
        let user = self.work.user.as_ref()?;
        let why = match user.rights.check_in(self.database, spec, args).err()? {
            RightsDenial::Command => {
                &format!("User {} has no permissions to run the '{}' command", user.name, spec.name)
            }
            RightsDenial::Key(_) if spec.first_key == 0 => "No permissions to access a channel",
            RightsDenial::Key(_) => "No permissions to access a key",
        };
        Some(format!("ERR ACL failure in script: {why}"))
    }

    /// The command, or the error that the script gets.
    fn admit(&self, args: &[&[u8]]) -> Result<&'static Spec, String> {
        let spec = command::resolve(args).map_err(|refusal| match refusal.command() {
            Some(_) => "ERR Wrong number of args calling Redis command from script",
            None => "ERR Unknown Redis command called from script",
        })?;
        let writes = spec.flags.contains(Flags::WRITE);
        let refusal = match () {
            () if spec.flags.contains(Flags::NO_SCRIPT) => NOT_ALLOWED,
            () if self.only_reads && (writes || spec.has(Property::PUBLISHES)) => {
                "ERR Write commands are not allowed from read-only scripts."
            }
            () if writes && self.work.is_read_only => READ_ONLY,
            () => {
                let keyless = CommandRefusal::keyless(spec, args).map(|refusal| refusal.to_string());
                return keyless.or_else(|| self.denial(spec, args)).map_or(Ok(spec), Err);
            }
        };
        Err(refusal.into())
    }

    fn run(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), ScriptStop> {
        let start = reply.len();
        match spec.atomic_role() {
            AtomicRole::Keyed if self.has_inner_keys(spec, args) => self.reach.command(spec, args, protocol, reply)?,
            AtomicRole::Keyed => match inner_arguments(spec, args, self.database, &self.reach.settings.together) {
                Ok(inner) if spec.keys(&inner).any(|at| inner[at].len() > self.reach.settings.max_key) => {
                    Writer::new(protocol, reply)
                        .error(&format!("ERR key is longer than {} bytes", self.reach.settings.max_key));
                }
                Ok(inner) => {
                    self.reach.command(spec, &inner.iter().map(AsRef::as_ref).collect::<Vec<_>>(), protocol, reply)?
                }
                Err(text) => Writer::new(protocol, reply).error(text),
            },
            AtomicRole::AllShards => {
                if spec.flags.contains(Flags::WRITE) {
                    // A flush may fail halfway.
                    (self.has_written, self.flush) = (true, Some(spec));
                }
                self.reach.on_all_shards((spec, args, self.database), protocol, reply)?
            }
            _ => self.without_keys(spec, args, protocol, reply)?,
        }
        if let Some(shown) = self.shown.as_mut().filter(|_| !spec.flags.contains(Flags::ADMIN)) {
            shown.add(clock::unix_us(), self.database, args);
        }
        match &reply[start..] {
            [b'-', text @ ..] if self.has_written && (text.starts_with(b"OOM ") || text.starts_with(b"MISCONF ")) => {
                return Err(String::from_utf8_lossy(text.trim_ascii_end()).into_owned().into());
            }
            [b'-', ..] => {}
            _ => self.has_written |= spec.flags.contains(Flags::WRITE),
        }
        why_stop().map_or(Ok(()), |why| Err(why.to_owned().into()))
    }

    /// Whether the keys of a command are valid inner keys as they are.
    fn has_inner_keys(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        let settings = &self.reach.settings;
        let is_inner =
            |key: &[u8]| key.len() <= settings.max_key && settings.together.mark(self.database, key).is_none();
        !spec.has(Property::OTHER_DATABASE) && spec.keys(args).all(|at| is_inner(args[at]))
    }

    fn without_keys(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), ScriptStop> {
        let out = &mut Writer::new(protocol, reply);
        match spec.name {
            _ if spec.has(Property::PUBLISHES) => return Ok(self.publish(spec, args, out)?),
            _ if is_stateless(spec, args) => answer_stateless(spec, args, out),
            "ping" => out.error("ERR wrong number of arguments for 'ping' command"),
            "select" => match numbered(args[1]) {
                Ok(database) => {
                    self.database = database;
                    out.ok();
                }
                Err(text) => out.error(text),
            },
            "time" => clock::write_time(out),
            "cluster|keyslot" => {
                out.integer(slot_of_inner(&self.reach.settings.together.inner(self.database, args[2])).into());
            }
            _ if spec.group == "pubsub" => {
                self.reach.messages.list(spec, args, out).unwrap_or_else(|why| out.error(why))
            }
            // A primary shares its answers among all clients, and knows nothing of this one's earlier writes.
            "wait" | "waitaof" if matches!(self.reach.span, KeySpan::Shard(..)) => no_copies(args, out),
            _ if spec.route != Route::Node => out.error(NOT_ALLOWED),
            _ if args.iter().map(|arg| arg.len() + 1).sum::<usize>() > LONGEST_QUESTION => {
                out.error("ERR in a script the arguments of a command about the node may have 4 KiB");
            }
            _ => return Ok(self.ask_node(spec, args, protocol, reply)?),
        }
        self.reach.own.runner.metrics.record_command(spec, 1);
        Ok(())
    }

    fn publish(&mut self, spec: &'static Spec, args: &[&[u8]], out: &mut dyn Reply) -> Result<(), String> {
        let (channel, text) = (args[1], args[2]);
        self.reach.messages.check_size(channel.len() + text.len())?;
        self.message_bytes += PER_MESSAGE + channel.len() + text.len();
        if self.message_bytes > self.most_message_bytes {
            return Err("OOM the messages of a script must fit into the memory of scripts; nothing was done".into());
        }
        self.messages.push(DeferredCommand { at: None, spec, args: owned(args) });
        out.integer(self.reach.messages.receivers(TopicKind::of_command(spec.name), channel) as i64);
        Ok(())
    }

    fn ask_node(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        let mut args = owned(args);
        // In a script `WAIT` and `WAITAOF` answer at once. Their shortest timeout is 1 ms.
        let is_timeout = |text: &&mut Vec<u8>| spec.name.starts_with("wait") && parse_i64(text) >= Some(0);
        if let Some(timeout) = args.last_mut().filter(is_timeout) {
            *timeout = b"1".to_vec();
        }
        let question = NodeQuestion { spec, args, protocol, database: self.database };
        reply.extend_from_slice(self.reach.reply_to(question)?);
        Ok(())
    }
}

/// The reply of `WAIT` or `WAITAOF` that is never too high.
fn no_copies(args: &[&[u8]], out: &mut dyn Reply) {
    match args {
        _ if args[1..].iter().any(|arg| parse_i64(arg).is_none()) => {
            out.error("ERR value is not an integer or out of range");
        }
        [_wait, _replicas, _timeout] => out.integer(0),
        _ => {
            out.array(2);
            out.integer(0);
            out.integer(0);
        }
    }
}

impl ScriptHost for ScriptCalls<'_, '_, '_> {
    fn call(&mut self, args: &[&[u8]], resp3: bool, reply: &mut Vec<u8>) -> Result<(), ScriptAbort> {
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        match self.admit(args) {
            Ok(spec) => self.stop = self.run(spec, args, protocol, reply).err(),
            Err(text) => Writer::new(protocol, reply).error(&text),
        }
        if self.stop.is_some() { Err(ScriptAbort) } else { Ok(()) }
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, String> {
        let spec = command::resolve(args).map_err(|_| "ERR Invalid command passed to redis.acl_check_cmd()")?;
        Ok(self.denial(spec, args).is_none())
    }

    fn log(&mut self, level: u8, text: &[u8]) {
        self.lines += 1;
        let text = String::from_utf8_lossy(&text[..text.len().min(LONGEST_LINE)]);
        match level {
            _ if self.lines > MOST_LINES => {}
            0 | 1 => tracing::debug!(?text, "a script has called redis.log"),
            2 => tracing::info!(?text, "a script has called redis.log"),
            _ => tracing::warn!(?text, "a script has called redis.log"),
        }
    }
}
