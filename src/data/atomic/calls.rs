//! The commands that a script calls: whether each may run, and in which database.
//!
//! Of the commands without keys, it answers those that one core can. The others become [questions](super::questions).
//!
//! Messages leave when the script's changes are safe. A lack of memory or disk after its first write undoes the script:
//! Redis never refuses such a command, so no script expects to end there. A script that begins by removing something
//! may exceed a full store's limit by a little. Otherwise no worker could take a job from a queue that has filled it.

use gridkv_engine::collection::CollectionKind;
use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::{self, AtomicRole, CommandId, Flags, Property, Route, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::slot_of_inner;
use gridkv_engine::reply::Reply;
use gridkv_lua::{ScriptAbort, ScriptFlags, ScriptHost};
use gridkv_net::request::{CallRefusal, ClientAccess, NodeRules, RefusalContext, RequestSource, Requester, numbered};
use gridkv_net::resp::{Protocol, Writer};
use gridkv_net::session::{answer_stateless, is_stateless};

use super::questions::NodeQuestion;
use super::work::{DeferredCommand, owned};
use super::{KeySpan, WorkHalt, WorkReach};
use crate::clock;
use crate::config::ServerMode;
use crate::data::run::{Runner, whole};
use crate::messages::authors::UsedKeys;
use crate::messages::monitor::ScriptLines;
use crate::messages::topics::TopicKind;
use crate::metrics::slowlog;

/// What a message takes besides its channel and its text.
const PER_MESSAGE: usize = 256;
/// The bytes of the arguments of a question.
const LONGEST_QUESTION: usize = 4096;
/// Lines of the log for one run, and the bytes of each.
const MOST_LINES: usize = 100;
const LONGEST_LINE: usize = 1024;
/// The clock is read after each command without the flag `fast`, and after so many in a row that have it.
const FAST_CALLS_PER_LOOK: usize = 4;

/// Why a script is undone.
pub(super) enum ScriptStop {
    /// This is its reply.
    Refused(String),
    /// It has met a limit that Redis lacks. This is its reply, or the reason why its whole transaction is undone.
    AtLimit(String),
    /// It has run for too long. That is such a limit, too.
    OutOfTime,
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
    reach: &'r mut WorkReach<'a, 'h>,
    /// `None` while nobody monitors.
    shown: Option<&'r mut ScriptLines>,
    /// `None` unless its client keeps a cache.
    used: Option<&'r mut UsedKeys>,
    database: Database,
    only_reads: bool,
    has_written: bool,
    lines: usize,
    /// Since the last look at the clock.
    fast_calls: usize,
    most_message_bytes: usize,
    pub(super) messages: Vec<DeferredCommand>,
    pub(super) message_bytes: usize,
    pub(super) flush: Option<&'static Spec>,
    pub(super) stop: Option<ScriptStop>,
}

impl<'r, 'a, 'h> ScriptCalls<'r, 'a, 'h> {
    /// For a script with these flags, which that command calls. Fails if they forbid it to begin.
    pub(super) fn new(
        reach: &'r mut WorkReach<'a, 'h>,
        (shown, used): (&'r mut ScriptLines, &'r mut Option<Box<UsedKeys>>),
        database: Database,
        (spec, flags): (&Spec, ScriptFlags),
        most_message_bytes: usize,
    ) -> Result<Self, String> {
        let is_call_read_only = spec.flags.contains(Flags::READONLY);
        if flags.no_cluster && !reach.is_alone() && reach.settings.config.shows_cluster() {
            return Err("ERR Can not run script on cluster, 'no-cluster' flag is set.".into());
        }
        if flags.has_shebang && !flags.no_writes {
            match &reach.own.full {
                _ if is_call_read_only => {
                    return Err("ERR Can not execute a script with write flag using *_ro command.".into());
                }
                _ if reach.work.is_read_only => return Err(Requester::READ_ONLY.into()),
                Some(why) if !flags.allow_oom => return Err(why.to_string()),
                _ if flags.allow_oom => reach.let_finish(),
                _ => {}
            }
        }
        let only_reads = is_call_read_only || flags.no_writes;
        let (has_written, lines, fast_calls, messages, message_bytes, flush, stop) = Default::default();
        shown.are_for_sender = reach.work.is_monitored;
        Ok(ScriptCalls {
            shown: (reach.work.is_monitored || reach.messages.is_monitored()).then_some(shown),
            used: reach.work.tracking.map(|_| &mut **used.get_or_insert_default()),
            reach,
            database,
            only_reads,
            has_written,
            lines,
            fast_calls,
            most_message_bytes,
            messages,
            message_bytes,
            flush,
            stop,
        })
    }

    fn requester(&self) -> Requester<'a> {
        let source = RequestSource::Script { only_reads: self.only_reads };
        Requester { source, user: self.reach.work.user.as_deref(), database: self.database }
    }

    /// Answers a call that does not run, and accounts it.
    #[cold]
    fn refuse(&mut self, command: Option<CommandId>, refusal: &CallRefusal, out: &mut dyn Reply) {
        if self.reach.work.is_direct && matches!(refusal, CallRefusal::Denied(_)) {
            // `ACL LOG` describes the client, whom only its own core knows.
            self.stop = Some(WorkHalt::NeedsTask.into());
            return;
        }
        out.error(refusal.text());
        self.reach.last_error = Some(refusal.text().into());
        if !self.reach.are_new(1) {
            return;
        }
        let (work, accounts) = (self.reach.work, &mut self.reach.own.runner.accounts);
        accounts.refuse(command, refusal.text().as_bytes());
        if let (CallRefusal::Denied(denial), Some(user)) = (refusal, &work.user) {
            accounts.deny((&work.client, self.database), denial.refusal(&user.name, RefusalContext::Script));
        }
    }

    /// Runs an admitted command.
    fn run(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), ScriptStop> {
        let (start, watch, mut has_ended) = (reply.len(), self.reach.own.runner.accounts.begin(spec, args), true);
        match spec.atomic_role() {
            AtomicRole::Keyed if spec.has_patterns() => self.sort(spec, args, protocol, reply)?,
            AtomicRole::Keyed => self.reach.command(spec, args, protocol, reply)?,
            AtomicRole::AllShards => {
                if spec.flags.contains(Flags::WRITE) {
                    // A flush may fail halfway.
                    (self.has_written, self.flush) = (true, Some(spec));
                }
                self.reach.on_all_shards((spec, args, self.database), protocol, reply)?
            }
            _ => has_ended = self.without_keys(spec, args, protocol, reply)?,
        }
        if let Some(used) = &mut self.used {
            used.note(spec, args);
        }
        if has_ended {
            self.reach.account(spec, args, watch, &reply[start..]);
        }
        if let KeySpan::Lent(lent) = &mut self.reach.span {
            lent.on_reply(&reply[start..]);
        }
        if let Some(shown) = self.shown.as_mut().filter(|_| !spec.flags.contains(Flags::ADMIN)) {
            shown.add(clock::unix_us(), self.database, &slowlog::as_sent(args));
        }
        if let Some(why) = whole::limit_in(&reply[start..]).filter(|_| self.has_written) {
            return Err(ScriptStop::AtLimit(why));
        } else if !self.has_written && whole::writes(spec) && !reply[start..].starts_with(b"-") {
            self.has_written = true;
            if !spec.flags.contains(Flags::DENYOOM) {
                self.reach.let_finish();
            }
        }
        self.fast_calls += 1;
        if spec.flags.contains(Flags::FAST) && self.fast_calls < FAST_CALLS_PER_LOOK {
            return Ok(());
        }
        self.fast_calls = 0;
        self.reach.tools.lua.why_stop().map_or(Ok(()), Err)
    }

    /// What a script does must not depend on the shape of a set.
    #[cold]
    fn sort(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<(), WorkHalt> {
        self.reach.admit_keys(spec, args)?;
        let Runner { store, now, .. } = &mut self.reach.own.runner;
        let is_set = store.kind_of(store.locate(args[1]), args[1], *now) == Some(CollectionKind::Set);
        self.reach.command(
            spec,
            spec.in_order_of_bytes(args).filter(|_| is_set).as_deref().unwrap_or(args),
            protocol,
            reply,
        )
    }

    /// Returns whether the command has ended here. Otherwise a task runs and accounts it.
    fn without_keys(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        protocol: Protocol,
        reply: &mut Vec<u8>,
    ) -> Result<bool, ScriptStop> {
        let out = &mut Writer::new(protocol, reply);
        match spec.name {
            _ if spec.has(Property::PUBLISHES) && self.reach.work.is_direct => return Err(WorkHalt::NeedsTask.into()),
            _ if spec.has(Property::PUBLISHES) => {
                return self.publish(spec, args, out).map(|()| false).map_err(ScriptStop::AtLimit);
            }
            _ if spec.group == "cluster" && self.reach.settings.config.mode() == ServerMode::Standalone => {
                out.error(Requester::NO_CLUSTER)
            }
            _ if is_stateless(spec, args) => answer_stateless(spec, args, out),
            "ping" => out.error("ERR wrong number of arguments for 'ping' command"),
            "select" => match numbered(args[1], self.reach.settings.databases()) {
                Ok(database) => {
                    self.database = database;
                    out.ok();
                }
                Err(text) => out.error(text),
            },
            "time" => match &self.reach.span {
                KeySpan::Lent(lent) => clock::write_micros(lent.time_us(), out),
                _ => clock::write_micros(clock::unix_us().max(1000 * self.reach.own.runner.now), out),
            },
            "cluster|keyslot" => {
                out.integer(slot_of_inner(&self.reach.together.inner(self.database, args[2])).into());
            }
            _ if spec.group == "pubsub" => {
                self.reach.messages.list(spec, args, out).unwrap_or_else(|why| out.error(why))
            }
            // A primary shares its answers among all clients, and knows nothing of this one's earlier writes.
            "wait" | "waitaof" if self.reach.is_on_primary() => no_copies(args, out),
            _ if spec.route != Route::Node => out.error(Requester::NOT_IN_SCRIPT),
            _ if args.iter().map(|arg| arg.len() + 1).sum::<usize>() > LONGEST_QUESTION => {
                out.error("ERR in a script the arguments of a command about the node may have 4 KiB");
            }
            _ => return Ok(self.ask_node(spec, args, protocol, reply).map(|()| false)?),
        }
        Ok(true)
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
        let WorkReach { work, settings, together, .. } = &self.reach;
        let access = if work.is_read_only { ClientAccess::ReadOnly } else { ClientAccess::Full };
        let rules =
            NodeRules { access, together, max_key: settings.config.limits.max_key, databases: settings.databases() };
        match command::resolve(args).map(|spec| (spec, self.requester().admit(&rules, spec, args))) {
            Ok((spec, Ok(call))) => self.stop = self.run(spec, call.args(&mut Vec::new()), protocol, reply).err(),
            Ok((spec, Err(refusal))) => self.refuse(Some(spec.id), &refusal, &mut Writer::new(protocol, reply)),
            Err(refusal) => {
                let text = match refusal.command() {
                    Some(_) => "ERR Wrong number of args calling command from script",
                    None => "ERR Unknown command called from script",
                };
                self.refuse(refusal.command(), &text.into(), &mut Writer::new(protocol, reply));
            }
        }
        if self.stop.is_some() { Err(ScriptAbort) } else { Ok(()) }
    }

    fn may_call(&mut self, args: &[&[u8]]) -> Result<bool, String> {
        let spec = command::resolve(args).map_err(|_| "ERR Invalid command passed to redis.acl_check_cmd()")?;
        let database = (self.database, self.reach.settings.databases());
        Ok(self.requester().user.is_none_or(|user| user.denial(database, spec, args).is_none()))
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
