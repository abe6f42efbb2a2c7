//! What a blocking command waits for, and the commands that try to get it.
//!
//! The function of its row never waits: it answers null where the command would. Waiting is a series of *attempts*,
//! each of which is that row with some of the keys.
//!
//! Not here: when an attempt is made, and where (the crate `gridkv`).

use std::borrow::Cow;
use std::ops::Range;
use std::sync::atomic::{AtomicI64, Ordering::Relaxed};
use std::sync::{Arc, OnceLock};

use super::double::parse_double;
use super::failure::CommandFailure::{self, Text};
use super::{Flags, KeyLayout, Property, Spec};
use crate::Millis;
use crate::collection::CollectionKind;
use crate::database::Database;
use crate::store::Store;
use crate::stream::StreamView;
use crate::together::TogetherRules;
use crate::types::stream;

pub use crate::types::stream::IN_XREADGROUP;

/// Whether a command is an attempt of a reader that waits at streams. Only the store that has added an entry can still
/// have it once it is removed.
pub fn asks_for_arrivals(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.group == "stream" && args.get(1) == Some(&stream::MARK_OPTION)
}

/// Reads a timeout in seconds. Only 0 becomes 0 milliseconds, which means for ever.
pub(crate) fn timeout_ms(seconds: &[u8], now: Millis) -> Result<Millis, CommandFailure> {
    match (parse_double(seconds).ok_or(Text("ERR timeout is not a float or out of range"))? * 1000.0).ceil() {
        ms if ms < 0.0 => Err(Text("ERR timeout is negative")),
        ms if ms >= (i64::MAX - now as i64) as f64 => Err(Text("ERR timeout is out of range")),
        ms => Ok(ms as Millis),
    }
}

/// The keys of a command whose last argument is its timeout.
pub(crate) fn keys_before_timeout<'a>(args: &'a [&'a [u8]], now: Millis) -> Result<&'a [&'a [u8]], CommandFailure> {
    timeout_ms(args[args.len() - 1], now).map(|_| &args[1..args.len() - 1])
}

/// Whether a command that [awaits keys](Spec::awaits_keys) may wait with these arguments.
pub fn may_wait(spec: &Spec, args: &[&[u8]]) -> bool {
    spec.group != "stream"
        || stream::StreamsRequest::parse(&args[1..], spec.flags.contains(Flags::WRITE), 0)
            .is_ok_and(|it| it.block.is_some())
}

/// What a command wants of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum AwaitedElements {
    /// Items of a list.
    Items,
    /// Members of a sorted set.
    Members,
    /// Entries of a stream that this group has not delivered.
    Undelivered(Arc<[u8]>),
    /// Entries of a stream after an ID. Reading them takes nothing from others.
    Entries,
}

/// A command that awaits keys. Its methods number the keys that it waits for from 0.
#[derive(Debug)]
pub struct BlockingCommand {
    /// Its row.
    pub spec: &'static Spec,
    /// Its name and arguments, with inner keys.
    pub words: Vec<Arc<[u8]>>,
    /// What it waits for.
    pub awaits: AwaitedElements,
    /// How long: 0 is for ever, `None` not at all.
    pub timeout_ms: Option<Millis>,
    /// Set if it also takes pending entries that have been idle for so long. No change of a key announces those.
    pub min_idle_ms: Option<Millis>,
    keys: Range<usize>,
    /// Of a read of streams: its options but `BLOCK`, and for each key the ID that its `$` stands for.
    options: Vec<Vec<u8>>,
    newest: Vec<OnceLock<Vec<u8>>>,
    /// For each stream, the number that the last vain attempt has set besides its reply.
    marks: Vec<AtomicI64>,
}

impl BlockingCommand {
    /// Reads the keys and the timeout. The first attempt checks the rest.
    ///
    /// # Errors
    /// The text for the client.
    pub fn parse(spec: &'static Spec, args: &[&[u8]], now: Millis) -> Result<BlockingCommand, String> {
        BlockingCommand::read(spec, args, now).map_err(|failure| failure.to_string())
    }

    fn read(spec: &'static Spec, args: &[&[u8]], now: Millis) -> Result<BlockingCommand, CommandFailure> {
        let (mut options, mut newest, mut min_idle_ms, last) = (Vec::new(), Vec::new(), None, args.len() - 1);
        let mut awaits = if spec.group == "list" { AwaitedElements::Items } else { AwaitedElements::Members };
        let (keys, timeout_ms) = match spec.layout {
            KeyLayout::Streams(_) => {
                let request = stream::StreamsRequest::parse(&args[1..], spec.flags.contains(Flags::WRITE), now)?;
                let (streams, group) = (request.keys.len(), request.reader.map(|[group, _]| group.into()));
                // No stream may deliver before a later one refuses its ID.
                if streams > 1 && request.reader.is_some() {
                    request.check_ids()?;
                }
                awaits = group.map_or(AwaitedElements::Entries, AwaitedElements::Undelivered);
                (options, newest, min_idle_ms) = (request.options(), vec![OnceLock::new(); streams], request.min_idle);
                (args.len() - 2 * streams..args.len() - streams, request.block)
            }
            KeyLayout::Counted => (super::movable::counted(spec.name, args, 3, 1)?, Some(timeout_ms(args[1], now)?)),
            _ if spec.has(Property::MOVES) => (1..2, Some(timeout_ms(args[last], now)?)),
            _ => (1..last, Some(timeout_ms(args[last], now)?)),
        };
        let words = args.iter().map(|&arg| arg.into()).collect();
        let marks = newest.iter().map(|_| 0.into()).collect();
        Ok(BlockingCommand { spec, words, awaits, timeout_ms, min_idle_ms, keys, options, newest, marks })
    }

    /// Whether any of its inner keys is outdated.
    pub fn is_outdated(&self, rules: &TogetherRules) -> bool {
        self.keys().iter().any(|key| rules.is_outdated(key))
    }

    /// The same command with the present inner keys. Each `$` still stands for what it did.
    #[must_use]
    pub fn renamed(&self, rules: &TogetherRules) -> BlockingCommand {
        let mut words = self.words.clone();
        self.spec.keys(&self.words).for_each(|at| words[at] = rules.renamed(&self.words[at]).into());
        let (awaits, keys, options, newest) =
            (self.awaits.clone(), self.keys.clone(), self.options.clone(), self.newest.clone());
        let marks = newest.iter().map(|_| 0.into()).collect();
        BlockingCommand { words, awaits, keys, options, newest, marks, ..*self }
    }

    /// The keys that it waits for; at least one.
    pub fn keys(&self) -> &[Arc<[u8]>] {
        &self.words[self.keys.clone()]
    }

    /// The list to which it moves an item.
    pub fn target(&self) -> Option<&[u8]> {
        self.spec.has(Property::MOVES).then(|| &*self.words[2])
    }

    /// Whether its reply lists all keys that have something, not only the first.
    pub fn reads_streams(&self) -> bool {
        !self.newest.is_empty()
    }

    fn id(&self, key: usize) -> &[u8] {
        self.newest[key].get().map_or(&self.words[self.keys.end + key], Vec::as_slice)
    }

    /// The command that finds out what a key's `$` stands for, if that is needed and not known yet.
    pub fn question_for_newest(&self, key: usize) -> Option<[&[u8]; 6]> {
        (self.awaits == AwaitedElements::Entries && self.timeout_ms.is_some() && self.id(key) == b"$")
            .then(|| [b"xrevrange", &*self.keys()[key], b"+", b"-", b"count", b"1"])
    }

    /// Takes the ID in the reply to that command.
    pub fn set_newest(&self, key: usize, id: Option<&[u8]>) {
        self.newest[key].get_or_init(|| id.filter(|id| *id != b"$").unwrap_or(b"0").to_vec());
    }

    /// An attempt on some keys. Only the first may change a key in vain: it notes that a consumer was seen.
    pub fn attempt(&self, keys: Range<usize>, is_first: bool) -> Vec<Cow<'_, [u8]>> {
        let part = |places: Range<usize>| self.words[places].iter().map(|word| Cow::Borrowed(&**word));
        let named = part(self.keys.start + keys.start..self.keys.start + keys.end);
        if self.reads_streams() {
            let end: &[&[u8]] = if is_first { &[b"streams"] } else { &[b"block", b"0", b"streams"] };
            let options = self.options.iter().map(Vec::as_slice).chain(end.iter().copied()).map(Cow::Borrowed);
            return part(0..1).chain(options).chain(named).chain(keys.map(|key| self.id(key).into())).collect();
        }
        let mut words: Vec<_> =
            part(0..self.keys.start).chain(named).chain(part(self.keys.end..self.words.len())).collect();
        if self.keys.start > 1 {
            words[2] = keys.len().to_string().into_bytes().into();
        }
        words
    }

    /// The same, with which a reader that waits also gets entries that have come and gone since its last attempt.
    pub fn marked_attempt(&self, keys: Range<usize>, is_first: bool) -> Vec<Cow<'_, [u8]>> {
        let mut words = self.attempt(keys.clone(), is_first);
        if let Some(mark) = self.marks.get(keys.start).filter(|_| self.timeout_ms.is_some()) {
            words.splice(1..1, [stream::MARK_OPTION.into(), mark.load(Relaxed).to_string().into_bytes().into()]);
        }
        words
    }

    /// Takes the number that such an attempt has set when it found nothing.
    pub fn set_mark(&self, keys: Range<usize>, mark: i64) {
        self.marks.get(keys).into_iter().flatten().for_each(|known| known.store(mark, Relaxed));
    }

    /// For a read as a group: a command that changes nothing, and fails if a key lacks that group.
    pub fn question_for_group(&self, key: usize) -> Option<[&[u8]; 6]> {
        let AwaitedElements::Undelivered(group) = &self.awaits else { return None };
        Some([b"xpending", &self.keys()[key], group, b"-", b"+", b"0"])
    }

    /// About how many such commands would get an answer from this store's copy of a key; 0 only if none would.
    pub fn supply(&self, key: usize, store: &mut Store, now: Millis) -> usize {
        let (name, hash) = (&self.keys()[key], store.locate(&self.keys()[key]));
        if store.entries().is_cold(hash, name) {
            return 1;
        }
        let view = store.entries_mut().raw_collection(hash, name).map(|(view, _)| view);
        let of_kind = |kind| view.filter(|view| view.kind() == kind);
        let entries = of_kind(CollectionKind::Stream).map(StreamView);
        // A new entry may have gone again, also with its stream.
        let top = entries.map(|all| all.header().last);
        match &self.awaits {
            AwaitedElements::Items => of_kind(CollectionKind::List).map_or(0, |list| list.len()),
            AwaitedElements::Members => of_kind(CollectionKind::SortedSet).map_or(0, |set| set.len()),
            // Without its group the answer is an error.
            AwaitedElements::Undelivered(group) => {
                let Some((entries, group)) = entries.and_then(|it| Some((it, it.group(group)?))) else { return 1 };
                let has_idle = |ms| stream::has_claimable(entries, group, ms, now);
                (top > Some(group.last) || self.min_idle_ms.is_some_and(has_idle)).into()
            }
            AwaitedElements::Entries => (top.is_none() || top > stream::parse_id(self.id(key)).ok()).into(),
        }
    }

    /// The command that undoes a pop, from the strings of its reply. `None` if no element has left the store.
    pub fn undo<'a>(&'a self, reply: &[&'a [u8]]) -> Option<Vec<&'a [u8]>> {
        let (name, taken) = reply.split_first().filter(|_| !self.reads_streams() && self.target().is_none())?;
        let key = &**self.keys().iter().find(|key| Database::of(key).1 == *name)?;
        let mut words: Vec<&[u8]> = match self.spec.event {
            // A member that was added again keeps its newer score.
            _ if self.awaits == AwaitedElements::Members => vec![b"zadd", key, b"nx"],
            Some("l:lpop") => vec![b"lpush", key],
            _ if self.words.get(self.keys.end)?.eq_ignore_ascii_case(b"left") => vec![b"lpush", key],
            _ => vec![b"rpush", key],
        };
        // This also puts each score before its member.
        words.extend(taken.iter().rev());
        Some(words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::resolve;

    fn words(line: &str) -> Vec<&[u8]> {
        line.split_whitespace().map(str::as_bytes).collect()
    }

    #[test]
    fn a_pop_is_undone_at_its_end_and_in_its_order() {
        for (line, reply, undo) in [
            ("blpop a b 0", "b x", "lpush b x"),
            ("brpop a 0", "a x", "rpush a x"),
            ("blmpop 0 2 a b LEFT count 2", "a x y", "lpush a y x"),
            ("bzmpop 0 1 a min count 2", "a x 1 y 2", "zadd a nx 2 y 1 x"),
            ("brpoplpush a b 0", "a", ""),
            ("xread block 0 streams a 0", "a 1-0 f v", ""),
            ("blpop a 0", "", ""),
        ] {
            let command = BlockingCommand::parse(resolve(&words(line)).unwrap(), &words(line), 0).unwrap();
            assert_eq!(command.undo(&words(reply)).unwrap_or_default(), words(undo), "{line}");
        }
    }
}
