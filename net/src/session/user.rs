//! The user of a connection, and whether that user may run a command.
//!
//! A user who may do everything costs nothing: [`UserChecks`] says so once, when the connection gets its user. After a
//! change of any user ([`Backplane::users_version`]) each session looks its own up again, with its next input.
//!
//! Not here: a client that already waits or listens when its user changes. The core checks that one.

use std::sync::Arc;

use gridkv_engine::command::Spec;
use gridkv_engine::command::rights::{Rights, RightsDenial};
use gridkv_engine::database::Database;

use super::replies::Loudness;
use super::{Backplane, Client, Queued, Session};

const NO_CHANNEL: &str = "NOPERM No permissions to access a channel; the rule &pattern allows channels";

/// A user, as sessions see one.
#[derive(Debug)]
pub struct SessionUser {
    /// Differs from that of an earlier user with the same name.
    pub id: u64,
    /// The name.
    pub name: Box<str>,
    /// What the user may do.
    pub rights: Rights,
}

/// Why a user may not run a command line.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CommandDenial {
    /// The error for the client.
    pub text: String,
    kind: RefusalKind,
    object: Vec<u8>,
}

impl CommandDenial {
    /// A denial of the command as a whole.
    pub fn of_command(spec: &Spec, text: String) -> CommandDenial {
        CommandDenial { text, kind: RefusalKind::Command, object: spec.name.into() }
    }

    /// Its entry for the log.
    pub fn refusal<'a>(&'a self, user: &'a str, in_transaction: bool) -> AccessRefusal<'a> {
        AccessRefusal { kind: self.kind, in_transaction, object: &self.object, user: user.as_bytes() }
    }
}

impl SessionUser {
    /// Why the user may not run a command line while `database` is selected, if so.
    pub fn denial(&self, database: Database, spec: &Spec, args: &[&[u8]]) -> Option<CommandDenial> {
        let denial = self.rights.check_in(database, spec, args).err()?;
        let (name, command) = (&self.name, spec.name);
        if self.rights.allows_somewhere(spec, args) {
            let text = "NOPERM No permissions to access database".to_owned();
            return Some(CommandDenial { text, kind: RefusalKind::Database, object: command.into() });
        }
        let text = match denial {
            RightsDenial::Command => format!("NOPERM User {name} has no permissions to run the '{command}' command"),
            RightsDenial::Key(at) if spec.key_pattern(args) == Some(at) => {
                let option = String::from_utf8_lossy(args[at - 1]).to_ascii_uppercase();
                format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")
            }
            RightsDenial::Key(_) if spec.group == "pubsub" => NO_CHANNEL.to_owned(),
            RightsDenial::Key(_) => "NOPERM No permissions to access a key".to_owned(),
        };
        let RightsDenial::Key(at) = denial else { return Some(CommandDenial::of_command(spec, text)) };
        let kind = if spec.group == "pubsub" { RefusalKind::Channel } else { RefusalKind::Key };
        Some(CommandDenial { text, kind, object: args[at].to_vec() })
    }

    /// The same for a command that was admitted earlier, and so has inner keys. Those name their database.
    pub fn denial_of_admitted(
        &self,
        selected: Database,
        spec: &Spec,
        inner: &[impl AsRef<[u8]>],
    ) -> Option<CommandDenial> {
        let mut args: Vec<&[u8]> = inner.iter().map(AsRef::as_ref).collect();
        // Those of a script are no inner keys.
        let inner_keys = spec.keys(&args).filter(|_| spec.first_key != 0);
        let database = inner_keys.clone().next().map_or(selected, |at| Database::of(args[at]).0);
        let moved_to = (spec.name == "move").then(|| Database::of(args[2]).0.index().to_string());
        // Rules are about the keys and databases that the client named.
        inner_keys.for_each(|at| args[at] = Database::of(args[at]).1);
        if let Some(number) = &moved_to {
            args[2] = number.as_bytes();
        }
        self.denial(database, spec, &args)
    }
}

/// A refused command or login, for the log.
#[derive(Clone, Copy, Debug)]
pub struct AccessRefusal<'a> {
    /// What was refused.
    pub kind: RefusalKind,
    /// Whether a transaction is open or runs.
    pub in_transaction: bool,
    /// The command, the key, or the command with which the client tried to log in.
    pub object: &'a [u8],
    /// Who was refused.
    pub user: &'a [u8],
}

/// What was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalKind {
    /// A command.
    Command,
    /// A key of a command.
    Key,
    /// A channel of a command.
    Channel,
    /// A database of a command.
    Database,
    /// A login.
    Login,
}

/// What must be checked for a connection's user.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct UserChecks {
    /// The version of the users when this was found out.
    seen: u64,
    /// Commands must be checked.
    pub(super) commands: bool,
    /// So must the keys of the GETs and SETs that are read ahead.
    pub(super) short: bool,
}

impl Client {
    /// The name of the user.
    pub fn user_name(&self) -> &str {
        self.user.as_ref().map_or("default", |user| &user.name)
    }
}

impl Session {
    /// Looks the user up again if users have changed.
    #[inline]
    pub(super) fn follow_users(&mut self, back: &impl Backplane) {
        if back.users_version() != self.checks.seen && !self.client.is_primary {
            self.look_up_user(back);
        }
    }

    /// Logs in the user whom the client's certificate names. Called before the first input.
    pub fn certify(&mut self, user: Arc<SessionUser>) {
        self.authenticated = true;
        // With the first input the user is looked up, as after a change.
        self.checks = UserChecks::default();
        (self.client.user, self.certified) = (Some(user.clone()), Some(user));
        self.plain = false;
    }

    /// Whether the client may run more than the commands of a login.
    #[inline]
    pub fn is_authenticated(&self) -> bool {
        self.authenticated
    }

    #[cold]
    fn look_up_user(&mut self, back: &impl Backplane) {
        match back.user(self.client.user.as_deref()) {
            Some(user) => {
                // Whoever could not log in yet may need no password any more.
                self.authenticated |= !back.needs_password();
                self.act_as(user, back);
            }
            // The user was deleted.
            None => self.close(),
        }
    }

    /// Makes `user` the user of this connection.
    pub(super) fn act_as(&mut self, user: Arc<SessionUser>, back: &impl Backplane) {
        let hot = [self.hot.get, self.hot.set];
        self.checks = UserChecks {
            seen: back.users_version(),
            commands: !user.rights.needs_no_check(),
            short: !user.rights.has_on_all_keys(&hot),
        };
        self.client.user = Some(user);
        self.update_plain();
    }

    /// Whether the user may run a GET (`writes` is false) or SET that was read ahead. If not, it is handled as any
    /// other command, and refused there.
    #[inline]
    pub(super) fn may_run_short(&self, key: &[u8], writes: bool) -> bool {
        !self.checks.short || self.may_touch(key, writes)
    }

    fn may_touch(&self, key: &[u8], writes: bool) -> bool {
        self.client.user.as_ref().is_none_or(|user| match writes {
            true => user.rights.may_set(self.hot.set, key),
            false => user.rights.may_get(self.hot.get, key),
        })
    }

    /// Refuses a command that the user may not run. Returns whether it did.
    pub(super) fn is_forbidden(
        &mut self,
        spec: &Spec,
        args: &[&[u8]],
        loudness: Loudness,
        back: &mut impl Backplane,
        out: &mut Vec<u8>,
    ) -> bool {
        let database = self.multi.as_ref().map_or(self.client.database, |multi| multi.database);
        let Some(denial) = self.client.user.as_ref().and_then(|user| user.denial(database, spec, args)) else {
            return false;
        };
        back.refused(&self.client, denial.refusal(self.client.user_name(), self.multi.is_some()));
        self.refuse(&denial.text, loudness, back, out);
        true
    }

    /// Checks a queued command again when it is to run: rights may have changed, or the user. Returns the error.
    pub(super) fn forbids_queued(&self, step: &Queued, back: &mut impl Backplane) -> Option<&'static str> {
        let user = self.client.user.as_ref().filter(|_| self.checks.commands)?;
        let denial = user.denial_of_admitted(self.client.database, step.spec, &step.args)?;
        back.refused(&self.client, denial.refusal(&user.name, true));
        Some(match denial.kind {
            RefusalKind::Command | RefusalKind::Database | RefusalKind::Login => {
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
                 command is no longer allowed for the following reason: no permission to execute the command or \
                 subcommand"
            }
            RefusalKind::Channel => NO_CHANNEL,
            RefusalKind::Key => {
                "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. This \
                 command is no longer allowed for the following reason: no permission to touch the specified keys"
            }
        })
    }
}
