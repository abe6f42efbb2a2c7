//! The commands for one key, as they are gathered. Pure. Elements that follow each other share a command of bounded
//! size.
//!
//! A collection that takes several transactions is built as a *draft*, under another name. The old value stays until
//! the draft is renamed.

use crate::server::{CommandWord, DatabaseKey, ServerCommand};

/// A command takes no further element beyond so many bytes.
const COMMAND_BYTES: usize = 32 << 10;

const DRAFT_PREFIX: &[u8] = b"gridkv:export:draft:";

pub(super) fn draft_of(key: &DatabaseKey) -> DatabaseKey {
    DatabaseKey { database: key.database, name: [DRAFT_PREFIX, &key.name].concat() }
}

pub(super) fn is_draft(key: &DatabaseKey) -> bool {
    key.name.starts_with(DRAFT_PREFIX)
}

pub(super) struct KeyCommands {
    pub(super) key: DatabaseKey,
    /// If there is one, the commands write to it instead.
    pub(super) draft: Option<DatabaseKey>,
    /// The commands that follow all others, in one transaction. They write to the key itself.
    pub(super) closing: Vec<ServerCommand>,
    done: Vec<ServerCommand>,
    /// The command that may take more elements, with the number and the bytes of its words behind the key.
    open: Option<(&'static str, usize, Vec<u8>)>,
    /// The places of the `LSET`s that wait for an item, each with its own rank and the rank that the item has on the
    /// target.
    wanted: Vec<(usize, usize, usize)>,
}

impl KeyCommands {
    pub(super) fn new(key: &DatabaseKey) -> KeyCommands {
        KeyCommands {
            key: key.clone(),
            draft: None,
            closing: Vec::new(),
            done: Vec::new(),
            open: None,
            wanted: Vec::new(),
        }
    }

    fn place(&self) -> &DatabaseKey {
        self.draft.as_ref().unwrap_or(&self.key)
    }

    /// Puts the draft, if there is one, in the place of the key.
    pub(super) fn publish(&mut self) {
        if let Some(draft) = &self.draft {
            // `RENAME` would free the old value while all clients wait.
            self.closing.push(ServerCommand::on(&self.key, "UNLINK", &[]));
            self.closing.push(ServerCommand::on(draft, "RENAME", &[&self.key.name]));
        }
    }

    pub(super) fn push(&mut self, name: &str, rest: &[&dyn CommandWord]) {
        self.close();
        self.done.push(ServerCommand::on(self.place(), name, rest));
    }

    /// Adds an element to a command that takes any number of them.
    pub(super) fn gather(&mut self, name: &'static str, element: &[&dyn CommandWord]) {
        if self.open.as_ref().is_some_and(|(open, _, bytes)| *open != name || bytes.len() >= COMMAND_BYTES) {
            self.close();
        }
        let (_, count, bytes) = self.open.get_or_insert((name, 0, Vec::new()));
        *count += element.len();
        element.iter().for_each(|word| word.write(bytes));
    }

    fn close(&mut self) {
        let Some((name, count, words)) = self.open.take() else { return };
        let mut bytes = format!("*{}\r\n", 2 + count).into_bytes();
        name.write(&mut bytes);
        self.place().name.write(&mut bytes);
        bytes.extend(words);
        self.done.push(ServerCommand { database: Some(self.key.database), bytes });
    }

    /// Sets an item of a list to the one that has `old_rank` before all these commands.
    pub(super) fn set_to_old_item(&mut self, rank: usize, old_rank: usize) {
        self.push("LSET", &[]);
        self.wanted.push((self.done.len() - 1, rank, old_rank));
    }

    /// The reads whose replies [`KeyCommands::finish`] needs.
    pub(super) fn questions(&self) -> impl Iterator<Item = ServerCommand> {
        self.wanted.iter().map(|(.., old_rank)| ServerCommand::on(self.place(), "LINDEX", &[old_rank]))
    }

    /// An `LSET` without an answer stays malformed, so that the target refuses its whole transaction.
    pub(super) fn finish<'a>(&mut self, answers: &mut impl Iterator<Item = Option<&'a [u8]>>) -> Vec<ServerCommand> {
        self.close();
        for (place, rank, _) in std::mem::take(&mut self.wanted) {
            if let Some(item) = answers.next().flatten() {
                self.done[place] = ServerCommand::on(self.place(), "LSET", &[&rank, &item]);
            }
        }
        std::mem::take(&mut self.done)
    }
}
