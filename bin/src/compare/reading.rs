//! Reads one key in pages with ordinary commands, and makes a digest of it that all servers share. Pure.
//!
//! The digest leaves out what differs between exact copies: encodings, the order in hashes and sets, the spelling of
//! scores, and the idle times and `entries-read` of consumer groups.

use std::collections::HashSet;
use std::hash::{BuildHasher, Hash, RandomState};

use crate::server::{CommandWord, DatabaseKey, ServerCommand, ServerReply};

/// Elements of the first page, and of the longest. Pages grow while they stay below so many bytes.
const PAGES: (usize, usize) = (16, 1024);
const PAGE_BYTES: usize = 256 << 10;
/// How far expiry times may be apart if a server tells only the time that is left.
const SLACK_MS: u64 = 2000;

/// What a server can tell.
#[derive(Clone, Copy)]
pub(super) struct ReadAbilities {
    pub(super) expiry_time: bool,
    pub(super) field_expiry: bool,
}

/// What is compared of a key. The hashes of elements are added up, with their ranks where order matters.
#[derive(Debug, Default)]
pub(super) struct KeyDigest {
    /// `None` if there is no such key.
    kind: Option<String>,
    is_opaque: bool,
    has_changed: bool,
    expires_at: Option<u64>,
    slack_ms: u64,
    len: usize,
    content: u64,
    field_expiry: u64,
    last_id: u64,
    counters: Option<u64>,
    groups: u64,
    /// Redis does not tell its replicas all of this.
    consumers_and_deliveries: u64,
}

impl KeyDigest {
    /// How it differs from another one. `here` and `there` name the two servers.
    pub(super) fn difference(&self, other: &KeyDigest, [here, there]: [&str; 2]) -> Option<String> {
        let expiry = |digest: &KeyDigest| digest.expires_at.map_or("never".to_owned(), |at| format!("at {at}"));
        let apart = self.expires_at.unwrap_or(0).abs_diff(other.expires_at.unwrap_or(0));
        Some(match (&self.kind, &other.kind) {
            (None, None) => return None,
            (_, None) => format!("is only on {here}"),
            (None, _) => format!("is only on {there}"),
            (Some(a), Some(b)) if a != b => format!("is a {a} on {here}, and a {b} on {there}"),
            (Some(kind), _) if self.is_opaque => format!("has the type {kind}, which cannot be compared"),
            _ if self.has_changed || other.has_changed => "changes while it is read".to_owned(),
            _ if self.len != other.len => {
                format!("has the length {} on {here}, and {} on {there}", self.len, other.len)
            }
            _ if self.content != other.content => "differs in its content".to_owned(),
            _ if apart > self.slack_ms.max(other.slack_ms) => {
                format!("expires {} on {here}, and {} on {there}", expiry(self), expiry(other))
            }
            _ if self.field_expiry != other.field_expiry => "differs in the expiry of fields".to_owned(),
            _ if self.last_id != other.last_id => "differs in its last ID".to_owned(),
            _ if self.counters.zip(other.counters).is_some_and(|(a, b)| a != b) => {
                "differs in entries-added or max-deleted-entry-id".to_owned()
            }
            _ if self.groups != other.groups => "differs in groups or pending entries".to_owned(),
            _ if self.consumers_and_deliveries != other.consumers_and_deliveries => {
                "differs only in delivery counts, or in consumers without pending entries".to_owned()
            }
            _ => return None,
        })
    }
}

/// One command, with the cursor, ID or group that it needs.
#[derive(Clone)]
enum ReadingStep {
    Kind,
    Expiry,
    Bytes,
    Items,
    Scores,
    Members(u64),
    Fields(u64),
    FieldExpiry(Vec<Vec<u8>>),
    Stream,
    Entries(String),
    Groups,
    Consumers(Vec<u8>),
    Pending(Vec<u8>, String),
    Document,
    FilterChunk(u64),
}

pub(super) struct KeyReading<'a> {
    key: &'a DatabaseKey,
    abilities: ReadAbilities,
    hasher: &'a RandomState,
    /// The next one is last.
    steps: Vec<ReadingStep>,
    page: usize,
    /// A scan may repeat an element.
    seen: HashSet<u64>,
    pub(super) digest: KeyDigest,
}

fn add(sum: &mut u64, hasher: &RandomState, part: impl Hash) {
    *sum = sum.wrapping_add(hasher.hash_one(part));
}

fn bytes_of(reply: &ServerReply) -> usize {
    reply.text().map_or_else(|| reply.items().unwrap_or_default().iter().map(bytes_of).sum(), <[u8]>::len)
}

/// The ID that follows the last row. Redis 5 has no exclusive ranges.
fn id_after(rows: &[ServerReply]) -> Option<String> {
    let last: String = rows.last()?.items()?.first()?.parse()?;
    let (time, sequence) = last.split_once('-')?;
    let next = (time.parse::<u128>().ok()? << 64 | sequence.parse::<u128>().ok()?).checked_add(1)?;
    Some(format!("{}-{}", next >> 64, next as u64))
}

impl<'a> KeyReading<'a> {
    pub(super) fn new(key: &'a DatabaseKey, abilities: ReadAbilities, hasher: &'a RandomState) -> Self {
        let (steps, digest) = (vec![ReadingStep::Kind], KeyDigest::default());
        KeyReading { key, abilities, hasher, steps, page: PAGES.0, seen: HashSet::new(), digest }
    }

    /// `None` when the digest is complete.
    pub(super) fn next_command(&self) -> Option<ServerCommand> {
        let on = |name, rest: &[&dyn CommandWord]| ServerCommand::on(self.key, name, rest);
        let (done, page) = (self.digest.len, self.page);
        Some(match self.steps.last()? {
            ReadingStep::Kind => on("TYPE", &[]),
            ReadingStep::Expiry => on(if self.abilities.expiry_time { "PEXPIRETIME" } else { "PTTL" }, &[]),
            ReadingStep::Bytes => on("GETRANGE", &[&done, &(done + PAGE_BYTES - 1)]),
            ReadingStep::Items => on("LRANGE", &[&done, &(done + page - 1)]),
            ReadingStep::Scores => on("ZRANGE", &[&done, &(done + page - 1), &"WITHSCORES"]),
            ReadingStep::Members(cursor) => on("SSCAN", &[cursor, &"COUNT", &page]),
            ReadingStep::Fields(cursor) => on("HSCAN", &[cursor, &"COUNT", &page]),
            ReadingStep::FieldExpiry(fields) => {
                let head: [&dyn CommandWord; 2] = [&"FIELDS", &fields.len()];
                on("HPEXPIRETIME", &Vec::from_iter(head.into_iter().chain(fields.iter().map(|it| it as _))))
            }
            ReadingStep::Stream => on("XINFO STREAM", &[]),
            ReadingStep::Entries(from) => on("XRANGE", &[from, &"+", &"COUNT", &page]),
            ReadingStep::Groups => on("XINFO GROUPS", &[]),
            ReadingStep::Consumers(group) => on("XINFO CONSUMERS", &[group]),
            ReadingStep::Pending(group, from) => on("XPENDING", &[group, from, &"+", &page]),
            ReadingStep::Document => on("JSON.GET", &[]),
            ReadingStep::FilterChunk(cursor) => on("BF.SCANDUMP", &[cursor]),
        })
    }

    /// Takes the reply to the next command. `None` if the key cannot be read.
    pub(super) fn on_reply(&mut self, now_ms: u64, reply: &ServerReply) -> Option<()> {
        match reply.error() {
            Some(error) if ["WRONGTYPE", "NOGROUP", "ERR no such key"].iter().any(|it| error.starts_with(it)) => {
                self.digest.has_changed = true;
                self.steps.clear();
            }
            // The reply may have been too long.
            Some(_) if self.page > 1 => self.page = 1,
            Some(_) => return None,
            None => {
                let step = self.steps.pop()?;
                self.take(step, now_ms, reply)?;
                if reply.items().is_some() {
                    let page = if bytes_of(reply) < PAGE_BYTES { 2 * self.page } else { self.page / 2 };
                    self.page = page.clamp(1, PAGES.1);
                }
            }
        }
        Some(())
    }

    fn take(&mut self, step: ReadingStep, now_ms: u64, reply: &ServerReply) -> Option<()> {
        use ReadingStep::*;
        let KeyReading { digest, steps, hasher, .. } = self;
        match step {
            Kind => {
                match reply.text()? {
                    b"none" => return Some(()),
                    b"string" => steps.push(Bytes),
                    b"list" => steps.push(Items),
                    b"zset" => steps.push(Scores),
                    b"set" => steps.push(Members(0)),
                    b"hash" => steps.push(Fields(0)),
                    b"stream" => steps.extend([Stream, Groups, Entries("-".to_owned())]),
                    b"ReJSON-RL" => steps.push(Document),
                    b"MBbloom--" => steps.push(FilterChunk(0)),
                    _ => digest.is_opaque = true,
                }
                digest.kind = Some(reply.text()?.escape_ascii().to_string());
                steps.push(Expiry);
            }
            Expiry if self.abilities.expiry_time => digest.expires_at = reply.number(),
            Expiry => (digest.expires_at, digest.slack_ms) = (reply.number().map(|left: u64| now_ms + left), SLACK_MS),
            Bytes => {
                let parts = match reply.text()? {
                    // PFCOUNT caches its result in these bytes of a HyperLogLog.
                    all @ [b'H', b'Y', b'L', b'L', 0 | 1, 0, 0, 0, ..] if digest.len == 0 && all.len() > 16 => {
                        [&all[..8], &all[16..]]
                    }
                    all => [all, &[]],
                };
                add(&mut digest.content, hasher, (digest.len, parts));
                digest.len += reply.text()?.len();
                steps.extend((reply.text()?.len() == PAGE_BYTES).then_some(Bytes));
            }
            Items | Entries(_) => {
                let rows = reply.items()?;
                (digest.len..).zip(rows).for_each(|row| add(&mut digest.content, hasher, row));
                digest.len += rows.len();
                let next = if let Items = step { Some(Items) } else { id_after(rows).map(Entries) };
                steps.extend(next.filter(|_| rows.len() == self.page));
            }
            Scores => {
                for pair in reply.items()?.as_chunks::<2>().0 {
                    // Some encodings drop the sign of zero.
                    add(&mut digest.content, hasher, (&pair[0], (pair[1].parse::<f64>()? + 0.0).to_bits()));
                    digest.len += 1;
                }
                steps.extend((reply.items()?.len() == 2 * self.page).then_some(Scores));
            }
            Members(_) | Fields(_) => {
                let ((cursor, items), is_hash, mut fields) = (reply.page()?, matches!(step, Fields(_)), Vec::new());
                let elements = items.chunks_exact(1 + usize::from(is_hash));
                for element in elements.filter(|element| self.seen.insert(hasher.hash_one(&element[0]))) {
                    add(&mut digest.content, hasher, element);
                    digest.len += 1;
                    fields.extend(element[0].text().filter(|_| is_hash && self.abilities.field_expiry).map(Vec::from));
                }
                steps.extend((cursor != 0).then_some(if is_hash { Fields(cursor) } else { Members(cursor) }));
                steps.extend((!fields.is_empty()).then_some(FieldExpiry(fields)));
            }
            FieldExpiry(fields) => {
                let timed = fields.iter().zip(reply.items()?).filter(|(_, at)| at.number::<u64>().is_some());
                timed.for_each(|field| add(&mut digest.field_expiry, hasher, field));
            }
            Document => {
                // Servers may differ in how they write a number, and in the order of members.
                let text = reply.text().unwrap_or_default();
                let value = serde_json::from_slice::<serde_json::Value>(text).map(|mut value| {
                    value.sort_all_objects();
                    value.to_string()
                });
                add(&mut digest.content, hasher, value.as_ref().map_or(text, String::as_bytes));
            }
            FilterChunk(cursor) => {
                let [next, chunk] = reply.items()? else { return None };
                let (next, chunk): (u64, _) = (next.number()?, chunk.text().unwrap_or_default());
                // Servers cut the bits into different chunks. The cursor lies behind one, and is 1 behind the head.
                let first = if cursor == 0 { u64::MAX / 2 } else { next.saturating_sub(chunk.len() as u64) };
                (first..)
                    .zip(chunk)
                    .filter(|(_, byte)| **byte != 0)
                    .for_each(|it| add(&mut digest.content, hasher, it));
                steps.extend((next != 0).then_some(FilterChunk(next)));
            }
            Stream => {
                digest.last_id = hasher.hash_one(reply.field("last-generated-id")?);
                let counters = reply.field("entries-added").zip(reply.field("max-deleted-entry-id"));
                digest.counters = counters.map(|counters| hasher.hash_one(counters));
            }
            Groups => {
                for group in reply.items()? {
                    let name = group.field("name")?.text()?;
                    add(&mut digest.groups, hasher, ("group", name, group.field("last-delivered-id")?));
                    steps.extend([Consumers(name.to_vec()), Pending(name.to_vec(), "-".to_owned())]);
                }
            }
            Consumers(group) => {
                reply
                    .items()?
                    .iter()
                    .for_each(|it| add(&mut digest.consumers_and_deliveries, hasher, (&group, it.field("name"))));
            }
            Pending(group, _) => {
                let rows = reply.items()?;
                for row in rows {
                    let [id, consumer, _idle, deliveries] = row.items()? else { return None };
                    add(&mut digest.groups, hasher, (&group, id, consumer));
                    add(&mut digest.consumers_and_deliveries, hasher, (&group, id, deliveries));
                }
                steps.extend(id_after(rows).filter(|_| rows.len() == self.page).map(|from| Pending(group, from)));
            }
        }
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each side is all the replies of a server, with blanks for the ends of lines.
    fn difference(sides: [&str; 2]) -> Option<String> {
        let (key, hasher) = (DatabaseKey { database: 0, name: b"k".to_vec() }, RandomState::new());
        let [a, b] = sides.map(|side| {
            let mut reading = KeyReading::new(&key, ReadAbilities { expiry_time: false, field_expiry: false }, &hasher);
            let mut replies = std::io::Cursor::new(side.replace(' ', "\r\n") + "\r\n");
            while reading.next_command().is_some() {
                reading.on_reply(1 << 40, &ServerReply::read(&mut replies).unwrap()).unwrap();
            }
            reading.digest
        });
        a.difference(&b, ["A", "B"])
    }

    #[test]
    fn the_cached_count_of_a_hyperloglog_makes_no_difference() {
        let [counted, stale, other] =
            ["00000000a", "11111111a", "00000000b"].map(|it| format!("+string :-1 $17 HYLL\0\0\0\0{it}"));
        assert_eq!(difference([&counted, &stale]), None);
        assert_eq!(difference([&counted, &other]).as_deref(), Some("differs in its content"));
    }

    #[test]
    fn repeated_members_the_spelling_of_scores_and_a_delay_make_no_difference() {
        assert_eq!(difference(["+set :-1 *2 +0 *2 +a +b", "+set :-1 *2 +7 *1 +b *2 +0 *2 +b +a"]), None);
        assert_eq!(difference(["+zset :900 *2 +a +0.1", "+zset :870 *2 +a +0.10000000000000001"]), None);
    }

    #[test]
    fn a_key_that_was_not_read_whole_is_never_equal() {
        assert!(difference(["+TSDB-TYPE :-1"; 2]).unwrap().contains("cannot be compared"));
        assert!(difference(["+list :-1 -WRONGTYPE"; 2]).unwrap().contains("changes"));
    }
}
