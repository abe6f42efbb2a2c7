//! Restores the indexes, users and settings of a backup, after its keys.
//!
//! Only a node without keys and users gets them. Any other is in use, and an old backup must not bring deleted users
//! back there. An import that has logged in leaves the user `default` as it is, so that its login keeps working.
//!
//! Meanwhile a key marks the node as new, so that the repetition of an import that has broken off restores them, too.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::Path;

use gridkv_net::feed::FeedReply;

use super::Import;
use crate::client;
use crate::refusal::Refusal;

/// The key that says that a node was new when an import began. Its value stands for that backup's users and settings.
const MARK: &str = "gridkv:import:users";
/// A node that has been in use for a day is no longer new.
const MARK_SECONDS: &str = "86400";

/// The commands that restore them, and whether the node is to get them.
pub(super) struct StoredUsers {
    commands: Vec<Vec<Vec<u8>>>,
    why_not: Option<&'static str>,
}

impl StoredUsers {
    /// Reads them, and looks at the node. Call it before any key is sent.
    pub(super) fn read(import: &Import, dir: &Path) -> Result<StoredUsers, Refusal> {
        let commands = match gridkv::stored_catalog(dir) {
            Ok(commands) => commands,
            Err(_) if import.skips_users => Vec::new(),
            Err(error) => {
                let hint = "copy that file again; --no-users imports the rest";
                return Err(Refusal::new(format!("{error}; nothing was imported")).with_hint(hint));
            }
        };
        Ok(StoredUsers::of(import, commands))
    }

    /// The same for commands that were read before.
    pub(super) fn of(import: &Import, commands: Vec<Vec<Vec<u8>>>) -> StoredUsers {
        let why_not = match () {
            () if import.skips_users => Some("of --no-users"),
            () if commands.is_empty() || is_new(import, &commands) => None,
            () => Some("the node has keys or users already, or does not show them"),
        };
        StoredUsers { commands, why_not }
    }

    /// The same items. The node gets its mark before the first of them, unless that is an error.
    pub(super) fn marking<T>(
        &self,
        import: &Import,
        items: impl Iterator<Item = Result<T, Refusal>>,
    ) -> impl Iterator<Item = Result<T, Refusal>> {
        let mut is_due = self.why_not.is_none() && !self.commands.is_empty();
        items.inspect(move |item| {
            // A node that refuses the mark refuses the keys, too, which is reported.
            if std::mem::take(&mut is_due) && item.is_ok() && remove_mark(import) {
                ask(import, &["SET", MARK, &mark_of(&self.commands), "EX", MARK_SECONDS]);
            }
        })
    }

    /// Returns the lines to print.
    pub(super) fn send(mut self, import: &Import) -> Result<String, Refusal> {
        if self.why_not.is_none() && !self.commands.is_empty() {
            remove_mark(import);
        }
        let is_default = |words: &Vec<Vec<u8>>| words[0] == b"ACL" && words[2] == b"default";
        let note = match self.why_not.is_none() && self.commands.iter().any(is_default) {
            true if import.into.logs_in() => {
                self.commands.retain(|words| !is_default(words));
                "left out: the user default, because this import has logged in; it keeps its password and rules\n"
            }
            true => "the user default now has the passwords and rules of the backup\n",
            false => "",
        };
        let count = |name: &str| self.commands.iter().filter(|words| words[0] == name.as_bytes()).count();
        let indexes = Some(count("FT.CREATE")).filter(|count| *count > 0).map(|count| format!("{count} indexes, "));
        let what = format!("{}{} users and {} settings", indexes.unwrap_or_default(), count("ACL"), count("CONFIG"));
        match self.why_not {
            _ if self.commands.is_empty() => return Ok(note.to_owned()),
            Some(why) => return Ok(format!("left out: {what}, because {why}\n")),
            None => {}
        }
        // An index that is refused must not leave the node without its passwords.
        let (mut node, mut refused) = (import.into.connect()?, Vec::new());
        let mut kept = String::new();
        for words in &self.commands {
            let reply = client::ask(&mut node, words).map_err(|it| import.into.unreachable(it))?;
            let (FeedReply::Error(text), is_of_index) = (reply, words[0].starts_with(b"FT.")) else { continue };
            let name = String::from_utf8_lossy(&words[if is_of_index { 1 } else { 2 }]);
            if words[0] == b"FT.CREATE" && text.contains("already exists") {
                kept += &format!("but the node keeps its own index {name:?}, which may differ from the backup's\n");
                continue;
            }
            refused.push(format!("{name:?}: {text}"));
            if !is_of_index {
                break;
            }
        }
        if !refused.is_empty() {
            return Err(Refusal::new(format!("the keys were imported, but the node refused {}", refused.join("; ")))
                .with_hint("make the rest with FT.CREATE, ACL SETUSER and CONFIG SET"));
        }
        Ok(format!("{what} were restored\n{kept}{note}"))
    }
}

fn ask(import: &Import, words: &[&str]) -> Option<FeedReply> {
    client::ask(&mut import.into.connect().ok()?, words).ok()
}

fn mark_of(commands: &[Vec<Vec<u8>>]) -> String {
    let mut hasher = DefaultHasher::new();
    commands.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
}

/// Returns whether the user may do that.
fn remove_mark(import: &Import) -> bool {
    matches!(ask(import, &["DEL", MARK]), Some(FeedReply::Number(_)))
}

fn is_new(import: &Import, commands: &[Vec<Vec<u8>>]) -> bool {
    let Some(FeedReply::Value(Some(info))) = ask(import, &["INFO", "server", "keyspace"]) else { return false };
    let info = String::from_utf8_lossy(&info);
    let is_marked = || ask(import, &["GET", MARK]) == Some(FeedReply::Value(Some(mark_of(commands).into_bytes())));
    info.lines().any(|line| line == "acl_users:1") && (!info.contains(":keys=") || is_marked())
}
