//! Refused commands and logins: the entries of `ACL LOG`, and lines of the node's log.
//!
//! Each core keeps its own entries; `ACL LOG` merges copies of them. Refusals of the same kind within a minute are one
//! entry with a count. Everything that a client can make longer or more frequent has a limit.

use std::collections::VecDeque;

use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::reply::Reply;
use gridkv_net::request::{AccessRefusal, RefusalContext, RefusalKind};

use crate::metrics::seldom::Seldom;
use crate::users::address::ClientLabel;

/// Refusals of the same kind within this time are one entry.
const SAME_WITHIN_MS: Millis = 60_000;
/// How many of the latest entries are compared with a new refusal.
const COMPARED: usize = 10;
/// Most bytes of a key, command or name that an entry keeps.
const LONGEST: usize = 128;

/// Refusals of the same kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct RefusalEntry {
    /// Unique in the node.
    id: u64,
    count: u64,
    kind: RefusalKind,
    context: RefusalContext,
    object: Vec<u8>,
    user: Vec<u8>,
    first_at: Millis,
    /// The latest one.
    at: Millis,
    /// Who was refused at that time, as in `CLIENT LIST`.
    client: String,
}

impl RefusalEntry {
    fn is_like(&self, other: &RefusalEntry) -> bool {
        let key = |entry: &RefusalEntry| (entry.kind, entry.context);
        key(self) == key(other)
            && self.object == other.object
            && self.user == other.user
            && self.at.abs_diff(other.at) <= SAME_WITHIN_MS
    }

    /// Writes the entry as in `ACL LOG`.
    pub(crate) fn write(&self, now: Millis, out: &mut dyn Reply) {
        let reason = reason_of(self.kind);
        out.map(10);
        out.bulk(b"count");
        out.integer(self.count as i64);
        let context = match self.context {
            RefusalContext::Alone => "toplevel",
            RefusalContext::Transaction => "multi",
            RefusalContext::Script => "lua",
        };
        for (field, value) in [
            ("reason", reason.as_bytes()),
            ("context", context.as_bytes()),
            ("object", &self.object),
            ("username", &self.user),
        ] {
            out.bulk(field.as_bytes());
            out.bulk(value);
        }
        out.bulk(b"age-seconds");
        out.double(now.saturating_sub(self.at) as f64 / 1000.0);
        out.bulk(b"client-info");
        out.bulk(self.client.as_bytes());
        for (field, value) in
            [("entry-id", self.id), ("timestamp-created", self.first_at), ("timestamp-last-updated", self.at)]
        {
            out.bulk(field.as_bytes());
            out.integer(value as i64);
        }
    }

    /// Makes this newer entry of the same kind one with an earlier one.
    fn join(&mut self, earlier: &RefusalEntry) {
        (self.id, self.first_at) = (earlier.id, earlier.first_at);
        self.count += earlier.count;
    }
}

fn reason_of(kind: RefusalKind) -> &'static str {
    match kind {
        RefusalKind::Command => "command",
        RefusalKind::Key => "key",
        RefusalKind::Channel => "channel",
        RefusalKind::Database => "database",
        RefusalKind::Login => "auth",
    }
}

/// The latest refusals of a core, newest first.
#[derive(Debug)]
pub(crate) struct Refusals {
    entries: VecDeque<RefusalEntry>,
    next_id: u64,
    step: u64,
    /// Limits the lines in the node's log: for commands, and for logins.
    lines: [Seldom; 2],
}

impl Refusals {
    /// Creates the log of core `core` of `cores`.
    pub(crate) fn new(core: usize, cores: usize) -> Refusals {
        Refusals { entries: VecDeque::new(), next_id: core as u64, step: cores as u64, lines: Default::default() }
    }

    /// Records a refusal. Removes the oldest entries beyond `most`.
    pub(crate) fn record(
        &mut self,
        now: Millis,
        refusal: AccessRefusal<'_>,
        (ClientLabel { id, addr: from, name, since }, database): (&ClientLabel, Database),
        most: usize,
    ) {
        let cut = |text: &[u8]| text[..text.len().min(LONGEST)].to_vec();
        let AccessRefusal { kind, context, object, user } = refusal;
        let (object, user) = (cut(object), cut(user));
        let (what, by) = (String::from_utf8_lossy(&object), String::from_utf8_lossy(&user));
        if kind == RefusalKind::Login {
            if let Some(left_out) = self.lines[1].due(now) {
                tracing::warn!(target: "gridkv::audit", user = ?by, %from, left_out, "refused a login");
            }
        } else if let Some(left_out) = self.lines[0].due(now) {
            let kind = reason_of(kind);
            tracing::warn!(target: "gridkv::audit", user = ?by, %from, kind, ?what, left_out, "refused a command");
        }
        let (age, database) = (since.map_or(0, |since| now.saturating_sub(since) / 1000), database.index());
        // Libraries demand the numbers of subscriptions and buffers, too. Those are not recorded.
        let client = format!(
            "id={id} addr={from} name={name} age={age} idle=0 db={database} sub=0 psub=0 ssub=0 multi=-1 qbuf=0 \
             qbuf-free=0 argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 user={by}"
        );
        let (id, at, first_at) = (self.next_id, now, now);
        let mut new = RefusalEntry { id, count: 1, kind, context, object, user, first_at, at, client };
        let same = (0..self.entries.len().min(COMPARED)).find(|at| self.entries[*at].is_like(&new));
        match same.and_then(|at| self.entries.remove(at)) {
            Some(known) => new.join(&known),
            None => self.next_id += self.step,
        }
        self.entries.push_front(new);
        self.entries.truncate(most);
    }

    /// How many entries there are.
    pub(crate) fn count(&self) -> usize {
        self.entries.len()
    }

    /// The newest `most` entries.
    pub(crate) fn newest(&self, most: usize) -> Vec<RefusalEntry> {
        self.entries.iter().take(most).cloned().collect()
    }

    pub(crate) fn clear(&mut self) {
        self.entries.clear();
    }
}

/// The newest `most` of several cores' entries, newest first.
pub(crate) fn merge(cores: Vec<Vec<RefusalEntry>>, most: usize) -> Vec<RefusalEntry> {
    let mut all: Vec<RefusalEntry> = cores.into_iter().flatten().collect();
    all.sort_by_key(|entry| std::cmp::Reverse(entry.at));
    let mut merged: Vec<RefusalEntry> = Vec::new();
    for entry in all {
        let from = merged.len().saturating_sub(COMPARED);
        match merged[from..].iter().position(|known| known.is_like(&entry)) {
            Some(at) => merged[from + at].join(&entry),
            None if merged.len() == most => break,
            None => merged.push(entry),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(log: &mut Refusals, at: Millis, object: &str) {
        let refusal = AccessRefusal {
            kind: RefusalKind::Key,
            context: RefusalContext::Alone,
            object: object.as_bytes(),
            user: b"ann",
        };
        let addr = std::net::SocketAddr::from(([127, 0, 0, 1], 5)).into();
        log.record(at, refusal, (&ClientLabel { id: 7, addr, name: "me".into(), since: None }, Database::FIRST), 5);
    }

    fn counts(entries: &[RefusalEntry]) -> Vec<(String, u64)> {
        entries.iter().map(|entry| (String::from_utf8_lossy(&entry.object).into_owned(), entry.count)).collect()
    }

    #[test]
    fn the_same_within_a_minute_is_one_entry_also_from_several_cores() {
        let mut logs = [Refusals::new(0, 2), Refusals::new(1, 2)];
        for (core, at, object) in [(0, 1, "a"), (0, 2, "b"), (0, 3, "a"), (1, 4, "a"), (0, 99_000, "a")] {
            record(&mut logs[core], at, object);
        }
        assert_eq!(counts(&logs[0].newest(9)), [("a".into(), 1), ("a".into(), 2), ("b".into(), 1)]);
        let merged = merge(logs.iter().map(|log| log.newest(9)).collect(), 9);
        assert_eq!(counts(&merged), [("a".into(), 1), ("a".into(), 3), ("b".into(), 1)]);
        let entry = &merged[1];
        let client = "id=7 addr=127.0.0.1:5 name=me age=0 idle=0 db=0 sub=0 psub=0 ssub=0 multi=-1 qbuf=0 qbuf-free=0 \
                      argv-mem=0 obl=0 oll=0 omem=0 tot-mem=0 user=ann";
        assert_eq!(entry.client, client);
        assert_eq!((entry.id, entry.first_at, entry.at), (0, 1, 4), "it is the first one, continued");
    }

    #[test]
    fn the_log_stays_short() {
        let mut log = Refusals::new(0, 1);
        (0..20).for_each(|n| record(&mut log, 1, &format!("{n}{}", "k".repeat(1000))));
        assert_eq!(log.newest(99).len(), 5);
        assert!(log.newest(99).iter().all(|entry| entry.object.len() == LONGEST));
        assert_eq!(merge(vec![log.newest(99)], 2).len(), 2);
    }
}
