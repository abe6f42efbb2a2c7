//! Whether a user may run a command line, and what the client and `ACL LOG` are told if not.
//!
//! Not here: the rules of a user and their meaning ([`gridkv_engine::command::rights`]).

use gridkv_engine::command::Spec;
use gridkv_engine::command::rights::{Rights, RightsDenial};
use gridkv_engine::database::Database;

use crate::errors::ErrorCode;

const NO_CHANNEL: &str = "NOPERM No permissions to access a channel";
const CHANGED: &str = "NOPERM ACLs rules changed between the moment the transaction was accumulated and the EXEC call. \
                       This command is no longer allowed for the following reason: no permission to";

/// A user, as requests see one.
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
pub struct CommandDenial {
    /// The error for the client.
    pub text: String,
    code: ErrorCode,
    kind: RefusalKind,
    object: Vec<u8>,
}

impl CommandDenial {
    /// A denial of the command as a whole.
    pub fn of_command(spec: &Spec, text: String) -> CommandDenial {
        CommandDenial { text, code: ErrorCode::NoPermission, kind: RefusalKind::Command, object: spec.name.into() }
    }

    /// Its entry for the log.
    pub fn refusal<'a>(&'a self, user: &'a str, context: RefusalContext) -> AccessRefusal<'a> {
        AccessRefusal { kind: self.kind, context, object: &self.object, user: user.as_bytes() }
    }

    /// The error in Redis's words for a command that was allowed when it was queued.
    pub fn text_at_exec(&self) -> String {
        match self.kind {
            RefusalKind::Channel => NO_CHANNEL.to_owned(),
            RefusalKind::Key => format!("{CHANGED} touch the specified keys"),
            _ => format!("{CHANGED} execute the command or subcommand"),
        }
    }

    /// The same for a command that a script has called.
    pub(super) fn in_script(mut self) -> CommandDenial {
        if self.code == ErrorCode::NoPermission {
            let why = self.text.split_once(' ').map_or("", |(_, why)| why);
            (self.code, self.text) = (ErrorCode::General, format!("ERR ACL failure in script: {why}"));
        }
        self
    }
}

impl SessionUser {
    /// Why the user may not run a command line while a database is selected, if so. The number is that of the
    /// node's databases.
    pub fn denial(&self, database: (Database, usize), spec: &Spec, args: &[&[u8]]) -> Option<CommandDenial> {
        let denial = self.rights.check_in(database, spec, args).err()?;
        let (name, command) = (&self.name, spec.name);
        let (kind, object, text) = match denial {
            _ if self.rights.allows_somewhere(spec, args) => {
                (RefusalKind::Database, command.as_bytes(), "NOPERM No permissions to access database".to_owned())
            }
            RightsDenial::Command => {
                let text = format!("NOPERM User {name} has no permissions to run the '{command}' command");
                (RefusalKind::Command, command.as_bytes(), text)
            }
            RightsDenial::Key(at) if spec.key_pattern(args) == Some(at) => {
                let option = String::from_utf8_lossy(args[at - 1]).to_ascii_uppercase();
                let text = format!("ERR {option} option of SORT denied due to insufficient ACL permissions.");
                let (code, kind) = (ErrorCode::General, RefusalKind::Key);
                return Some(CommandDenial { text, code, kind, object: args[at].to_vec() });
            }
            RightsDenial::Key(at) if spec.group == "pubsub" => (RefusalKind::Channel, args[at], NO_CHANNEL.to_owned()),
            RightsDenial::Key(at) => (RefusalKind::Key, args[at], "NOPERM No permissions to access a key".to_owned()),
        };
        Some(CommandDenial { text, code: ErrorCode::NoPermission, kind, object: object.to_vec() })
    }

    /// The same for a command that was admitted earlier, and so has inner keys. Those name their database.
    pub fn denial_of_admitted(
        &self,
        (selected, count): (Database, usize),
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
        self.denial((database, count), spec, &args)
    }
}

/// A refused command or login, for the log.
#[derive(Clone, Copy, Debug)]
pub struct AccessRefusal<'a> {
    /// What was refused.
    pub kind: RefusalKind,
    /// Where the command stood.
    pub context: RefusalContext,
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

/// Where a refused command stood.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RefusalContext {
    /// By itself.
    Alone,
    /// In a transaction.
    Transaction,
    /// In a script.
    Script,
}
