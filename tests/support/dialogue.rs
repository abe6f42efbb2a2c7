//! Checks commands and their replies, which a test writes as lines of text.

use crate::resp::{Client, Reply, ask, text};

/// A reply in one line.
pub fn flat(reply: &Reply) -> String {
    match reply {
        Reply::Null => "nil".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Simple(line) | Reply::Error(line) | Reply::Verbatim(line) => line.clone(),
        Reply::Array(all) | Reply::Push(all) => all.iter().map(flat).collect::<Vec<_>>().join(" "),
        other => text(other),
    }
}

/// Runs lines of `command => reply`, or of `command =~ a part of the reply`.
#[track_caller]
pub fn check(client: &mut Client, script: &str) {
    for line in script.lines().map(str::trim) {
        let (command, expected) = line.split_once(" => ").or(line.split_once(" =~ ")).unwrap();
        let reply = flat(&ask(client, command));
        assert!(reply == expected || line.contains(" =~ ") && reply.contains(expected), "{line}, but {reply}");
    }
}
