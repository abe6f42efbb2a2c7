//! Commands that the session itself runs: they concern the connection, not data.

use gridkv_engine::command::{Property, Spec, number};
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;

use super::databases::numbered;
use super::memory;
use super::replies::Loudness;
use super::stateless::{answer_stateless, is_stateless};
use super::{AccessRefusal, Backplane, Blame, ClientAccess, CommandOutcome, RefusalKind, ReplyMode, Session};
use crate::resp::{Protocol, Writer};

const WRONG_PASSWORD: &str = "WRONGPASS invalid username-password pair or user is disabled.";
const SYNTAX: &str = "ERR syntax error";
/// Levels in [`crate::frame::FrameHead::level`]; 0 is the cluster's own quorum.
const LEVEL_ONE: u32 = 1;
const LEVEL_ALL: u32 = 2;
const LEVEL_EXACTLY: u32 = 0x100;
/// The server version reported to clients, which decide by it what they may use.
const REDIS_VERSION: &str = "7.2.0";

impl Session {
    /// Whether it is a `CLIENT REPLY` that changes nothing. Any other would tear the array that EXEC has announced.
    pub(super) fn keeps_replies_on(&self, spec: &Spec, args: &[&[u8]]) -> bool {
        spec.name == "client|reply" && self.reply_mode == ReplyMode::On && args[2].eq_ignore_ascii_case(b"on")
    }

    pub(super) fn ok(&mut self, loudness: Loudness, out: &mut Vec<u8>) {
        self.reply(loudness, out, |out| out.extend_from_slice(b"+OK\r\n"));
    }

    fn say(&mut self, loudness: Loudness, out: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
        let protocol = self.client.protocol;
        self.reply(loudness, out, |out| write(&mut Writer::new(protocol, out)));
    }

    /// Runs a command of [`gridkv_engine::command::Route::Session`].
    pub(super) fn own(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        if let Some(step) = self.lacks(memory::of_own(spec, args), loudness, back, out) {
            return step;
        }
        self.run_own(spec, args, loudness, back, out)
    }

    /// As [`Session::own`], when there is room for the reply.
    pub(super) fn run_own(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> CommandOutcome {
        self.blame = Blame::Failed(spec.id);
        // EXEC is measured where it runs.
        if spec.name != "exec" {
            back.begin(spec);
        }
        let step = match spec.name {
            "watch" => self.watch(args, loudness, back, out),
            "exec" => self.exec(loudness, back, out),
            _ => CommandOutcome::Done,
        };
        if step == CommandOutcome::Later {
            return CommandOutcome::Later;
        }
        self.perform(spec, args, loudness, back, out);
        back.count(spec, args);
        CommandOutcome::Done
    }

    /// Runs a command that never has to wait.
    fn perform(
        &mut self,
        spec: &'static Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) {
        match spec.name {
            "watch" | "exec" => {}
            "ping" if args.len() <= 2 && self.only_listens() => self.say(loudness, out, |w| {
                w.array(2);
                w.bulk(b"pong");
                w.bulk(args.get(1).copied().unwrap_or_default());
            }),
            _ if is_stateless(spec, args) => self.say(loudness, out, |w| answer_stateless(spec, args, w)),
            "hello" => self.hello(args, loudness, back, out),
            "auth" => self.auth(args, loudness, back, out),
            "quit" => {
                self.ok(loudness, out);
                self.close();
            }
            "reset" => self.reset(back, out),
            "select" => match numbered(args[1]) {
                Ok(database) => {
                    self.client.database = database;
                    self.ok(loudness, out);
                }
                Err(text) => self.refuse(text, loudness, back, out),
            },
            "multi" => self.multi(loudness, back, out),
            "discard" => self.discard(loudness, back, out),
            "unwatch" => {
                self.forget_watched();
                self.ok(loudness, out);
            }
            "client|id" => {
                let id = self.client.id as i64;
                self.say(loudness, out, |w| w.integer(id));
            }
            "client|getname" => {
                let name = self.client.name.clone();
                self.say(loudness, out, |w| if name.is_empty() { w.null() } else { w.bulk(name.as_bytes()) });
            }
            "client|setname" => match plain_text(args[2]) {
                Some(name) => {
                    self.client.name = name;
                    self.ok(loudness, out);
                }
                None => self.refuse(
                    "ERR Client names cannot contain spaces, newlines or special characters.",
                    loudness,
                    back,
                    out,
                ),
            },
            "client|setinfo" => self.set_info(args, loudness, back, out),
            "client|reply" => self.set_reply_mode(args[2], loudness, back, out),
            "client|consistency" => self.set_level(args, loudness, back, out),
            "scancluster" => {
                self.client.scans_cluster = true;
                self.ok(loudness, out);
            }
            "client|no-evict" | "client|no-touch" => {
                let on = if args[2].eq_ignore_ascii_case(b"on") {
                    true
                } else if args[2].eq_ignore_ascii_case(b"off") {
                    false
                } else {
                    return self.refuse(SYNTAX, loudness, back, out);
                };
                if spec.name == "client|no-evict" {
                    self.client.no_evict = on
                } else {
                    self.client.no_touch = on
                }
                self.ok(loudness, out);
            }
            _ if spec.has(Property::LISTENS) => self.listen(spec, args, loudness, back, out),
            // A container without a subcommand, or `PING` with too many arguments.
            name => {
                let text = format!("ERR wrong number of arguments for '{name}' command");
                self.refuse(&text, loudness, back, out);
            }
        }
    }

    fn hello(&mut self, args: &[&[u8]], loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let mut protocol = self.client.protocol;
        let mut name = None;
        let mut login = None;
        if let Some(version) = args.get(1) {
            protocol = match number::parse_i64(version) {
                Some(2) => Protocol::Resp2,
                Some(3) => Protocol::Resp3,
                Some(_) => return self.refuse("NOPROTO unsupported protocol version", loudness, back, out),
                None => {
                    let text = "ERR Protocol version is not an integer or out of range";
                    return self.refuse(text, loudness, back, out);
                }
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
                    let Some(text) = plain_text(text) else {
                        let text = "ERR Client names cannot contain spaces, newlines or special characters.";
                        return self.refuse(text, loudness, back, out);
                    };
                    name = Some(text);
                    rest = tail;
                }
                [word, ..] => {
                    let text = format!("ERR Syntax error in HELLO option '{}'", shown(word));
                    return self.refuse(&text, loudness, back, out);
                }
            }
        }
        if let Some((user, password)) = login
            && !self.log_in(args[0], user, password, loudness, back)
        {
            return;
        }
        if !self.authenticated {
            let text = "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> \
                        AUTH <user> <pass> option can be used to authenticate the client and select the RESP protocol \
                        version at the same time";
            return self.refuse(text, loudness, back, out);
        }
        if let Some(name) = name {
            self.client.name = name;
        }
        self.client.protocol = protocol;
        let id = self.client.id as i64;
        let role = if back.access() == ClientAccess::Full { "master" } else { "replica" };
        let is_cluster = back.in_cluster() && (self.client.is_at_core || !back.together().has_rules());
        let mode = if is_cluster { "cluster" } else { "standalone" };
        self.say(loudness, out, |w| {
            w.map(7);
            for (field, value) in [("server", "redis"), ("version", REDIS_VERSION)] {
                w.bulk(field.as_bytes());
                w.bulk(value.as_bytes());
            }
            w.bulk(b"proto");
            w.integer(i64::from(protocol.flag()));
            w.bulk(b"id");
            w.integer(id);
            for (field, value) in [("mode", mode), ("role", role)] {
                w.bulk(field.as_bytes());
                w.bulk(value.as_bytes());
            }
            w.bulk(b"modules");
            w.array(0);
        });
    }

    /// Logs a client in. If that fails, the client gets its error later, and no other reply.
    fn log_in(
        &mut self,
        command: &[u8],
        user: &[u8],
        password: &[u8],
        loudness: Loudness,
        back: &mut impl Backplane,
    ) -> bool {
        if let Some(user) = back.login(user, password) {
            self.authenticated = true;
            self.act_as(user, back);
            return true;
        }
        let refusal = AccessRefusal { kind: RefusalKind::Login, in_transaction: false, object: command, user };
        back.refused(&self.client, refusal);
        let slot = self.replies.wait(self.client.protocol, loudness);
        self.barrier = Some(slot);
        back.refuse_later(slot, self.blame, WRONG_PASSWORD);
        false
    }

    fn auth(&mut self, args: &[&[u8]], loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let (user, password): (&[u8], &[u8]) = match args {
            [_, password] => {
                if !back.needs_password() {
                    let text = "ERR AUTH <password> called without any password configured for the default user. \
                                Are you sure your configuration is correct?";
                    return self.refuse(text, loudness, back, out);
                }
                (b"default", password)
            }
            [_, user, password] => (user, password),
            _ => return self.refuse(SYNTAX, loudness, back, out),
        };
        if self.log_in(args[0], user, password, loudness, back) {
            self.ok(loudness, out);
        }
    }

    fn reset(&mut self, back: &mut impl Backplane, out: &mut Vec<u8>) {
        self.end_multi();
        self.client.protocol = Protocol::Resp2;
        self.client.database = Database::FIRST;
        self.client.name.clear();
        (self.client.no_evict, self.client.no_touch, self.client.level) = (false, false, 0);
        self.client.scans_cluster = false;
        back.set_level(0);
        let loudness = if self.reply_mode == ReplyMode::SkipNext { Loudness::Quiet } else { Loudness::Heard };
        self.reply_mode = ReplyMode::On;
        let certified = self.certified.as_deref().and_then(|user| back.user(Some(user)));
        self.authenticated = certified.is_some() || !back.needs_password();
        if let Some(user) = certified.or_else(|| back.user(None)) {
            self.act_as(user, back);
        }
        self.update_plain();
        self.say(loudness, out, |w| w.simple("RESET"));
    }

    /// CLIENT CONSISTENCY: sets how many replicas must answer this connection. Without an argument, replies with
    /// the current setting.
    fn set_level(&mut self, args: &[&[u8]], loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let Some(word) = args.get(2) else {
            let level = self.client.level;
            let name = match level {
                0 => "quorum".to_owned(),
                LEVEL_ONE => "one".to_owned(),
                LEVEL_ALL => "all".to_owned(),
                exactly => (exactly & 0xff).to_string(),
            };
            return self.say(loudness, out, |w| w.bulk(name.as_bytes()));
        };
        let level = match word.to_ascii_lowercase().as_slice() {
            b"quorum" | b"default" => 0,
            b"one" => LEVEL_ONE,
            b"all" => LEVEL_ALL,
            [digit @ b'1'..=b'7'] => LEVEL_EXACTLY | u32::from(digit - b'0'),
            _ => {
                return self.refuse(
                    "ERR a level is one, quorum, all, default or a number from 1 to 7",
                    loudness,
                    back,
                    out,
                );
            }
        };
        self.client.level = level;
        back.set_level(level);
        self.ok(loudness, out);
    }

    fn set_info(&mut self, args: &[&[u8]], loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        let option = args[2].to_ascii_lowercase();
        let (name, field) = match option.as_slice() {
            b"lib-name" => ("lib-name", &mut self.client.lib_name),
            b"lib-ver" => ("lib-ver", &mut self.client.lib_ver),
            _ => {
                let text = format!("ERR Unrecognized option '{}'", shown(args[2]));
                return self.refuse(&text, loudness, back, out);
            }
        };
        match plain_text(args[3]) {
            Some(text) => {
                *field = text;
                self.ok(loudness, out);
            }
            None => {
                let text = format!("ERR {name} cannot contain spaces, newlines or special characters.");
                self.refuse(&text, loudness, back, out);
            }
        }
    }

    fn set_reply_mode(&mut self, mode: &[u8], loudness: Loudness, back: &mut impl Backplane, out: &mut Vec<u8>) {
        if mode.eq_ignore_ascii_case(b"on") {
            self.reply_mode = ReplyMode::On;
            self.ok(Loudness::Heard, out);
        } else if mode.eq_ignore_ascii_case(b"off") {
            self.reply_mode = ReplyMode::Off;
        } else if mode.eq_ignore_ascii_case(b"skip") {
            if self.reply_mode != ReplyMode::Off {
                self.reply_mode = ReplyMode::SkipNext;
            }
        } else {
            self.refuse(SYNTAX, loudness, back, out);
        }
        self.update_plain();
    }
}

/// Longest name that a client may give to itself or its library.
const MAX_NAME: usize = 1024;

/// The beginning of a word, for an error.
fn shown(word: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(&word[..word.len().min(MAX_NAME)])
}

/// A name as Redis allows it: printable ASCII without spaces.
fn plain_text(bytes: &[u8]) -> Option<String> {
    let fits = bytes.len() <= MAX_NAME && bytes.iter().all(|c| (b'!'..=b'~').contains(c));
    if fits { String::from_utf8(bytes.to_vec()).ok() } else { None }
}
