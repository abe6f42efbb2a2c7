//! Commands that the session itself runs: they concern the connection, not data.

use std::borrow::Cow;

use gridkv_engine::command::{CommandId, CommandRefusal, Property, Route, Spec, number};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;

use super::memory;
use super::replies::Loudness;
use super::stateless::{answer_stateless, is_stateless};
use super::{
    Backplane, CallAccounts, CommandLine, CommandOutcome, CoreFacts, Dispatch, NodeLogins, ReplyMode, SequencedRuns,
    Session,
};
use crate::frame::{LEVEL_ALL, LEVEL_EXACTLY, LEVEL_ONE};
use crate::request::{AccessRefusal, CallEnd, ClientAccess, RefusalContext, RefusalKind, Requester, numbered};
use crate::resp::{Protocol, Writer};

/// The result of a command of the session. After an error it has written no reply.
pub(super) type OwnResult<T = ()> = Result<T, OwnError>;

/// Why a command of the session itself has failed.
pub(super) enum OwnError {
    /// A login has failed. The reply waits, so that guessing is slow.
    WrongPassword,
    /// The client gets this error at once.
    Refused(Cow<'static, str>),
}

impl OwnError {
    pub(super) fn text(&self) -> &str {
        match self {
            OwnError::WrongPassword => WRONG_PASSWORD,
            OwnError::Refused(text) => text,
        }
    }
}

impl<T: Into<Cow<'static, str>>> From<T> for OwnError {
    fn from(text: T) -> OwnError {
        OwnError::Refused(text.into())
    }
}

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const ODD_NAME: &str = "ERR Client names cannot contain spaces, newlines or special characters.";
const SYNTAX: &str = "ERR syntax error";

impl Session {
    /// Whether it is a `CLIENT REPLY` that changes nothing. Any other would tear the array that EXEC has announced.
    pub(super) fn keeps_replies_on(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        spec.name == "client|reply" && self.reply_mode == ReplyMode::On && args[2].eq_ignore_ascii_case(b"on")
    }

    pub(super) fn ok(&mut self, out: &mut Vec<u8>) {
        self.reply(out, |out| out.extend_from_slice(b"+OK\r\n"));
    }

    pub(super) fn say(&mut self, out: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
        let protocol = self.client.protocol;
        self.reply(out, |out| write(&mut Writer::new(protocol, out)));
    }

    /// Runs a command of [`gridkv_engine::command::Route::Session`].
    pub(super) fn own(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if let Some(step) = self.lacks(memory::of_own(spec, args), back, out) {
            return step;
        }
        self.run_own(spec, args, back, out)
    }

    /// As [`Session::own`], when there is room for the reply.
    pub(super) fn run_own(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if spec.id == CommandId::EXEC {
            return if self.awaits_copies_for_exec(back) { CommandOutcome::Later } else { self.exec(back, out) };
        }
        back.begin(spec, args);
        let result = match spec.name {
            "watch" => self.watch(args, back, out),
            _ if spec.has(Property::PUBLISHES) => self.publish(spec, args, back, out),
            _ => self.perform(spec, args, back, out).map(|()| CommandOutcome::Done),
        };
        match result {
            Ok(CommandOutcome::Later) => return CommandOutcome::Later,
            Ok(CommandOutcome::Done) if self.is_repeating() => {}
            Ok(CommandOutcome::Done) => back.end(spec, args, CallEnd::Done),
            Err(error) => {
                back.end(spec, args, CallEnd::Failed(error.text().as_bytes()));
                match error {
                    OwnError::WrongPassword => {
                        let slot = self.open_barrier();
                        back.refuse_later(slot, WRONG_PASSWORD);
                    }
                    OwnError::Refused(text) => self.say_error(&text, back, out),
                }
            }
        }
        CommandOutcome::Done
    }

    /// Runs a command that never has to wait.
    fn perform(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> OwnResult {
        match spec.name {
            "ping" if args.len() <= 2 && self.only_listens() => self.say(out, |w| {
                w.array(2);
                w.bulk(b"pong");
                w.bulk(args.get(1).copied().unwrap_or_default());
            }),
            "asking" | "cluster|help" if back.appearance().denies_cluster => return Err(Requester::NO_CLUSTER.into()),
            _ if is_stateless(spec, args) => self.say(out, |w| answer_stateless(spec, args, w)),
            "hello" => self.hello(args, back, out)?,
            "reset" => self.reset(back, out),
            "client|id" => {
                let id = self.client.id as i64;
                self.say(out, |w| w.integer(id));
            }
            "client|getname" => {
                let name = self.client.name.clone();
                self.say(out, |w| if name.is_empty() { w.null() } else { w.bulk(name.as_bytes()) });
            }
            "client|reply" => self.set_reply_mode(args[2], out)?,
            "client|consistency" if args.len() == 2 => {
                let name = match self.client.level {
                    0 => "quorum".to_owned(),
                    LEVEL_ONE => "one".to_owned(),
                    LEVEL_ALL => "all".to_owned(),
                    exactly => (exactly & 0xff).to_string(),
                };
                self.say(out, |w| w.bulk(name.as_bytes()));
            }
            _ if spec.has(Property::LISTENS) => self.listen(spec, args, back, out)?,
            _ => {
                self.change(spec, args, back)?;
                self.ok(out);
            }
        }
        Ok(())
    }

    /// Runs a command that changes the connection, and whose reply is OK.
    fn change(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        back: &mut (impl CoreFacts + Dispatch + NodeLogins + CallAccounts),
    ) -> OwnResult {
        match spec.name {
            "multi" => self.multi()?,
            "discard" if self.transaction.multi.is_none() => return Err("ERR DISCARD without MULTI".into()),
            "discard" => _ = self.end_multi(),
            "unwatch" => self.forget_watched(),
            "auth" => self.auth(args, back)?,
            "quit" => self.close(),
            "select" => self.client.database = numbered(args[1], back.databases())?,
            "scancluster" => self.client.scans_cluster = true,
            "replconf" => self.client.sync_options.note(&args[1..])?,
            "client|setname" => self.client.name = plain_text(args[2]).ok_or(ODD_NAME)?,
            "client|setinfo" => self.set_info(args)?,
            "client|no-evict" => self.client.no_evict = is_on(args[2])?,
            "client|no-touch" => self.client.no_touch = is_on(args[2])?,
            "client|ordered" => {
                let is_default = args[2].eq_ignore_ascii_case(b"default");
                let choice = || is_on(args[2]).map_err(|_| "ERR syntax error: CLIENT ORDERED takes ON, OFF or DEFAULT");
                self.client.is_ordered = (!is_default).then(choice).transpose()?;
                // The requests that are pending now may be of any shards.
                self.order.written_shard = None;
            }
            "client|consistency" => {
                self.client.level = level_named(args[2])?;
                back.set_level(self.client.level);
            }
            // A container without a subcommand, or `PING` with too many arguments.
            _ => return Err(CommandRefusal::arity(spec).to_string().into()),
        }
        Ok(())
    }

    /// Runs `CLIENT CONSISTENCY` behind sequenced requests. Reads at another level may go to this node's copies, so a
    /// task waits until those know what the connection has written and seen.
    #[cold]
    pub(super) fn leave_sequence(
        &mut self,
        call @ (spec, args): CommandLine<'_>,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        let Some(level @ 1..) = args.get(2).and_then(|name| level_named(name).ok()).filter(|_| args.len() == 3) else {
            return self.own(spec, args, back, out);
        };
        let outcome = self.in_task(call, back, out);
        if outcome == CommandOutcome::Done && self.is_waiting() {
            self.client.level = level;
            back.set_level(level);
        }
        outcome
    }

    /// The same wait, before a transaction that has such a command. Its task gives no reply.
    #[inline]
    fn awaits_copies_for_exec(&mut self, back: &mut (impl Dispatch + SequencedRuns)) -> bool {
        let queue = self.transaction.multi.iter().filter(|_| back.is_ahead_of_copies()).flat_map(|multi| &multi.queue);
        let is_choice = |spec: &&Spec| spec.route == Route::Session && spec.name == "client|consistency";
        let Some(spec) = queue.map(|step| step.spec).find(is_choice) else { return false };
        if !self.is_waiting() && !self.is_drafting() {
            let slot = *self.barrier.slot.insert(self.replies.wait(self.client.protocol, Loudness::Quiet));
            back.start_task(slot, &self.client, spec, &[b"client", b"consistency"]);
        }
        true
    }

    fn hello(
        &mut self,
        args: &[&[u8]],
        back: &mut (impl CoreFacts + NodeLogins + CallAccounts),
        out: &mut Vec<u8>,
    ) -> OwnResult {
        let mut protocol = self.client.protocol;
        let mut name = None;
        let mut login = None;
        if let Some(version) = args.get(1) {
            protocol = match number::parse_i64(version) {
                Some(2) => Protocol::Resp2,
                Some(3) => Protocol::Resp3,
                Some(_) => return Err("NOPROTO unsupported protocol version".into()),
                None => return Err("ERR Protocol version is not an integer or out of range".into()),
            };
        }
        let mut rest = args.get(2..).unwrap_or_default();
        loop {
            match rest {
                [] => break,
                [word, user, password, tail @ ..] if word.eq_ignore_ascii_case(b"auth") => {
                    login = Some((*user, *password));
                    rest = tail;
                }
                [word, text, tail @ ..] if word.eq_ignore_ascii_case(b"setname") => {
                    name = Some(plain_text(text).ok_or(ODD_NAME)?);
                    rest = tail;
                }
                [word, ..] => return Err(format!("ERR Syntax error in HELLO option '{}'", shown(word)).into()),
            }
        }
        if let Some((user, password)) = login {
            self.log_in(args[0], user, password, back)?;
        }
        if !self.login.is_authenticated {
            let text = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
                        AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
                        version at the same time";
            return Err(text.into());
        }
        if let Some(name) = name {
            self.client.name = name;
        }
        self.client.protocol = protocol;
        let id = self.client.id as i64;
        let (node, is_at_sentinel) = (back.appearance(), self.client.is_at_sentinel);
        let role = if back.access() == ClientAccess::Full && !node.is_replica { "master" } else { "replica" };
        let is_cluster = node.is_cluster && (self.client.is_at_core || !back.placement().together.has_rules());
        let mode = if is_cluster { "cluster" } else { "standalone" };
        let kind: &[_] = if is_at_sentinel { &[("mode", "sentinel")] } else { &[("mode", mode), ("role", role)] };
        self.say(out, |w| {
            w.map(5 + kind.len());
            for (field, value) in [("server", "redis"), ("version", &node.version.to_string())] {
                w.bulk(field.as_bytes());
                w.bulk(value.as_bytes());
            }
            w.bulk(b"proto");
            w.integer(i64::from(protocol.flag()));
            w.bulk(b"id");
            w.integer(id);
            for (field, value) in kind {
                w.bulk(field.as_bytes());
                w.bulk(value.as_bytes());
            }
            w.bulk(b"modules");
            gridkv_engine::command::introspect::list_modules(w);
        });
        Ok(())
    }

    fn log_in(
        &mut self,
        command: &[u8],
        user: &[u8],
        password: &[u8],
        back: &mut (impl NodeLogins + CallAccounts),
    ) -> OwnResult {
        let Some(user) = back.login(user, password) else {
            let (kind, context) = (RefusalKind::Login, RefusalContext::Alone);
            back.deny(&self.client, AccessRefusal { kind, context, object: command, user });
            return Err(OwnError::WrongPassword);
        };
        self.login.is_authenticated = true;
        self.act_as(user, back);
        Ok(())
    }

    fn auth(&mut self, args: &[&[u8]], back: &mut (impl NodeLogins + CallAccounts)) -> OwnResult {
        match args {
            // Clients often give their Sentinels the password of the data.
            [_, _] if self.client.is_at_sentinel && !back.needs_password() => Ok(()),
            [_, _] if !back.needs_password() => Err("ERR AUTH <password> called without any password configured for \
                the default user. Are you sure your configuration is correct?"
                .into()),
            [name, password] => self.log_in(name, b"default", password, back),
            [name, user, password] => self.log_in(name, user, password, back),
            _ => Err(SYNTAX.into()),
        }
    }

    fn reset(&mut self, back: &mut (impl Dispatch + NodeLogins), out: &mut Vec<u8>) {
        self.end_multi();
        self.client.protocol = Protocol::Resp2;
        self.client.database = Database::FIRST;
        self.client.name.clear();
        (self.client.no_evict, self.client.no_touch, self.client.level) = (false, false, 0);
        (self.client.scans_cluster, self.client.is_ordered, self.client.sync_options) = Default::default();
        back.set_level(0);
        if std::mem::replace(&mut self.reply_mode, ReplyMode::On) != ReplyMode::SkipNext {
            self.say(out, |w| w.simple("RESET"));
        }
        let certified = self.login.certified.as_deref().and_then(|user| back.user(Some(user)));
        self.login.is_authenticated = certified.is_some() || !back.needs_password();
        if let Some(user) = certified.or_else(|| back.user(None)) {
            self.act_as(user, back);
        }
        self.update_plain();
    }

    fn set_info(&mut self, args: &[&[u8]]) -> OwnResult {
        let (name, field) = match args[2].to_ascii_lowercase().as_slice() {
            b"lib-name" => ("lib-name", &mut self.client.lib_name),
            b"lib-ver" => ("lib-ver", &mut self.client.lib_ver),
            _ => return Err(format!("ERR Unrecognized option '{}'", shown(args[2])).into()),
        };
        let odd = || format!("ERR {name} cannot contain spaces, newlines or special characters.");
        *field = plain_text(args[3]).ok_or_else(odd)?;
        Ok(())
    }

    fn set_reply_mode(&mut self, mode: &[u8], out: &mut Vec<u8>) -> OwnResult {
        self.reply_mode = match mode.to_ascii_lowercase().as_slice() {
            b"on" => ReplyMode::On,
            b"skip" if self.reply_mode != ReplyMode::Off => ReplyMode::SkipNext,
            b"skip" | b"off" => ReplyMode::Off,
            _ => return Err(SYNTAX.into()),
        };
        self.update_plain();
        self.ok(out);
        Ok(())
    }
}

/// The argument of CLIENT CONSISTENCY: how many replicas must answer this connection.
fn level_named(word: &[u8]) -> OwnResult<u32> {
    Ok(match word.to_ascii_lowercase().as_slice() {
        b"quorum" | b"default" => 0,
        b"one" => LEVEL_ONE,
        b"all" => LEVEL_ALL,
        [digit @ b'1'..=b'7'] => LEVEL_EXACTLY | u32::from(digit - b'0'),
        _ => return Err("ERR a level is one, quorum, all, default or a number from 1 to 7".into()),
    })
}

fn is_on(word: &[u8]) -> OwnResult<bool> {
    let is_on = word.eq_ignore_ascii_case(b"on");
    if is_on || word.eq_ignore_ascii_case(b"off") { Ok(is_on) } else { Err(SYNTAX.into()) }
}

/// Longest name that a client may give to itself or its library.
const MAX_NAME: usize = 1024;

/// The beginning of a word, for an error.
fn shown(word: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(MAX_NAME)])
}

/// A name as Redis allows it: printable ASCII without spaces.
fn plain_text(bytes: &[u8]) -> Option<String> {
    let fits = bytes.len() <= MAX_NAME && bytes.iter().all(|c| (b'!'..=b'~').contains(c));
    if fits { String::from_utf8(bytes.to_vec()).ok() } else { None }
}
