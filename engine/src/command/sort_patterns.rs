//! The patterns of SORT's BY and GET: which key each names for an element, and copies of what those keys hold.
//!
//! A store reads such keys only in the shard of the sorted one, the only shard that is surely here. A caller that has
//! all shards at hand gives the command a [`PatternReader`], and the keys may then be anywhere.

use std::ops::Range;

use super::failure::CommandFailure;
use super::long::{ResultRoom, SHORT_WORK, STEP, TOO_MUCH_WORK};
use super::movable::sort_patterns;
use super::{CommandContext, Spec};
use crate::Millis;
use crate::collection::CollectionKind::Hash;
use crate::collection::Element;
use crate::database::{Database, KeyGroup};
use crate::hash::{Keyspace, hash_tag};
use crate::store::{Store, StoreError};
use crate::together::TogetherRules;

pub(super) const ELSEWHERE: CommandFailure = CommandFailure::Text(
    "ERR in this cluster the keys of a BY or GET pattern of SORT must be in the shard of the sorted key; give both one \
     hash tag, as in SORT {user}:ids BY {user}:age:*, or one rule of the setting together",
);
const TOO_MUCH: CommandFailure =
    CommandFailure::Text("ERR the patterns of SORT read more than 256 MiB; sort fewer elements, or use LIMIT");
const MAX_FETCHED_BYTES: usize = 256 << 20;
/// What a lookup counts for, beside its key and its value.
const LOOKUP_BYTES: usize = 64;
/// Keys are read together when they count for so many bytes.
const BATCH_BYTES: usize = 256 << 10;

/// What a pattern names for one element: a string, or a field of a hash.
#[derive(Clone, Debug)]
pub struct PatternKey {
    /// An inner key.
    pub key: Vec<u8>,
    field: Option<Vec<u8>>,
}

impl PatternKey {
    /// Its value in the store that owns it. A key of another type counts as missing.
    ///
    /// # Errors
    /// The value is on disk, and cannot be read.
    pub fn read<'s>(&self, store: &'s mut Store, now: Millis) -> Result<Option<&'s [u8]>, StoreError> {
        let (hash, key) = (store.locate(&self.key), &self.key[..]);
        store.bring(hash, key)?;
        Ok(match (store.kind_of(hash, key, now), &self.field) {
            (None, None) => store.get(hash, key, now).map(|entry| entry.value),
            (Some(Hash), Some(field)) => {
                let found = store.collection(key, Hash, now)?.and_then(|fields| fields.get(field));
                found.filter(|found| found.lives(now)).map(|found| found.value)
            }
            _ => None,
        })
    }
}

/// Takes the value of the n-th key. Its error is the command's reply, and ends the reading.
pub type PatternValueSink<'s> = dyn FnMut(usize, &[u8]) -> Result<(), String> + 's;

/// Reads keys wherever they are, in any order, and hands over each value that exists.
pub type PatternReader<'r> = dyn FnMut(&[PatternKey], &mut PatternValueSink<'_>) -> Result<(), String> + 'r;

/// What BY or GET makes of an element.
#[derive(Clone, Copy, Debug)]
pub(super) enum SortPattern<'a> {
    /// `#`
    Itself,
    /// A pattern without a star.
    Nothing,
    /// `before*after` or `before*after->field`.
    Key { before: &'a [u8], after: &'a [u8], field: Option<&'a [u8]> },
}

impl<'a> SortPattern<'a> {
    fn parse(text: &'a [u8]) -> SortPattern<'a> {
        let Some(star) = memchr::memchr(b'*', text) else {
            return if text == b"#" { SortPattern::Itself } else { SortPattern::Nothing };
        };
        let arrow = memchr::memmem::find(&text[star..], b"->").map(|at| star + at).filter(|at| at + 2 < text.len());
        let (after, field) = (&text[star + 1..arrow.unwrap_or(text.len())], arrow.map(|at| &text[at + 2..]));
        SortPattern::Key { before: &text[..star], after, field }
    }
}

impl Spec {
    /// Whether a pattern of this command may name a key outside the shard of its first key, which is an inner key.
    #[inline(always)]
    pub fn may_leave_shard<A: AsRef<[u8]>>(&self, args: &[A], keyspace: Keyspace, together: &TogetherRules) -> bool {
        self.has_patterns() && Spec::patterns_may_leave(args, keyspace, together)
    }

    #[cold]
    fn patterns_may_leave<A: AsRef<[u8]>>(args: &[A], keyspace: Keyspace, together: &TogetherRules) -> bool {
        let shard = |key: &[u8]| keyspace.shard(keyspace.locate(key));
        let may_leave = |at: usize| {
            let SortPattern::Key { before, .. } = SortPattern::parse(args[at].as_ref()) else { return false };
            let start = together.inner(Database::of(args[1].as_ref()).0, before);
            // A rule wins over a hash tag, and an element may complete the prefix of one.
            let is_placed = KeyGroup::of(&start).is_some() || !together.has_rules() && hash_tag(before).is_some();
            !is_placed || together.layout().is_some() || shard(&start) != shard(args[1].as_ref())
        };
        sort_patterns(args).any(may_leave)
    }
}

/// Where the keys of patterns are read.
pub(super) enum PatternSource<'a, 'r> {
    /// In the command's store, and in the shard of the sorted key.
    OwnShard,
    Reader(&'a mut PatternReader<'r>),
}

impl PatternSource<'_, '_> {
    /// Parses a pattern. It is refused, whatever the elements, if most of its keys would be out of reach.
    pub(super) fn pattern<'t>(
        &self,
        text: &'t [u8],
        ctx: &CommandContext<'_>,
    ) -> Result<SortPattern<'t>, CommandFailure> {
        let pattern = SortPattern::parse(text);
        if let (PatternSource::OwnShard, SortPattern::Key { before, after, .. }) = (self, pattern) {
            let (key, inner) = (&text[..before.len() + 1 + after.len()], |key| inner_key(ctx, key));
            let is_tagged = hash_tag(key).is_some_and(|tag| !tag.contains(&b'*'));
            if !(is_tagged || KeyGroup::of(&inner(before)).is_some()) || !is_in_own_shard(ctx, &inner(key)) {
                return Err(ELSEWHERE);
            }
        }
        Ok(pattern)
    }

    fn read(
        &mut self,
        ctx: &mut CommandContext<'_>,
        keys: &[PatternKey],
        found: &mut PatternValueSink<'_>,
    ) -> Result<(), CommandFailure> {
        if let PatternSource::Reader(reader) = self {
            return reader(keys, found).map_err(CommandFailure::Message);
        }
        for (nth, key) in keys.iter().enumerate() {
            // An element before the pattern's hash tag may have a tag of its own.
            if !is_in_own_shard(ctx, &key.key) {
                return Err(ELSEWHERE);
            }
            if let Some(value) = key.read(ctx.store, ctx.now)? {
                found(nth, value).map_err(CommandFailure::Message)?;
            }
        }
        Ok(())
    }
}

/// The inner key of a key in the database of the sorted one.
fn inner_key(ctx: &CommandContext<'_>, key: &[u8]) -> Vec<u8> {
    ctx.store.together().inner(Database::of(ctx.args[1]).0, key).into_owned()
}

fn is_in_own_shard(ctx: &CommandContext<'_>, key: &[u8]) -> bool {
    let shard = |key| ctx.store.keyspace().shard(ctx.store.locate(key));
    shard(key) == shard(ctx.args[1])
}

/// Copies of what patterns have found.
#[derive(Debug, Default)]
pub(super) struct FetchedValues {
    bytes: Vec<u8>,
    places: Vec<Option<Range<usize>>>,
    /// What the lookups count for, beside their values.
    spent: usize,
    room: ResultRoom,
}

impl FetchedValues {
    /// Applies each pattern to each element.
    pub(super) fn new<'e>(
        ctx: &mut CommandContext<'_>,
        source: &mut PatternSource<'_, '_>,
        elements: impl Iterator<Item = Element<'e>>,
        patterns: &[SortPattern<'_>],
    ) -> Result<FetchedValues, CommandFailure> {
        let mut all = FetchedValues { room: ctx.store.result_room(), ..FetchedValues::default() };
        let mut pairs = elements.flat_map(|element| patterns.iter().map(move |pattern| (element, pattern))).peekable();
        let (mut keys, mut places_of_keys) = (Vec::new(), Vec::new());
        while pairs.peek().is_some() {
            let full = all.spent + BATCH_BYTES;
            while let Some((element, pattern)) = pairs.next_if(|_| all.spent < full) {
                let place = all.places.len();
                all.places.push(None);
                all.spent += LOOKUP_BYTES;
                match *pattern {
                    SortPattern::Itself => all.put(place, element.name)?,
                    SortPattern::Nothing => {}
                    SortPattern::Key { before, after, field } => {
                        let key = inner_key(ctx, &[before, element.name, after].concat());
                        all.spent += key.len() + field.map_or(0, <[u8]>::len);
                        keys.push(PatternKey { key, field: field.map(<[u8]>::to_vec) });
                        places_of_keys.push(place);
                    }
                }
                if all.len() > SHORT_WORK && all.len().is_multiple_of(STEP) && !ctx.out.spend(1) {
                    return Err(TOO_MUCH_WORK);
                }
            }
            all.make_room(0)?;
            let mut found = |nth: usize, value: &[u8]| all.put(places_of_keys[nth], value).map_err(|it| it.to_string());
            source.read(ctx, &keys, &mut found)?;
            keys.clear();
            places_of_keys.clear();
        }
        Ok(all)
    }

    fn put(&mut self, place: usize, value: &[u8]) -> Result<(), CommandFailure> {
        self.make_room(value.len())?;
        self.places[place] = Some(self.bytes.len()..self.bytes.len() + value.len());
        self.bytes.extend_from_slice(value);
        Ok(())
    }

    fn make_room(&mut self, more: usize) -> Result<(), CommandFailure> {
        let bytes = self.bytes.len() + more;
        if self.spent + bytes > MAX_FETCHED_BYTES {
            return Err(TOO_MUCH);
        }
        Ok(self.room.hold(bytes + size_of_val(&self.places[..]))?)
    }

    pub(super) fn len(&self) -> usize {
        self.places.len()
    }

    pub(super) fn get(&self, nth: usize) -> Option<&[u8]> {
        self.places[nth].clone().map(|place| &self.bytes[place])
    }
}

#[cfg(test)]
mod tests {
    use super::super::resolve;
    use super::*;
    use crate::store::StoreConfig;

    #[test]
    fn only_a_tag_or_a_rule_in_front_of_the_star_keeps_a_pattern_in_the_shard() {
        let keyspace = Keyspace { by_slots: true, ..StoreConfig::default().keyspace };
        for (rules, key, options, may_leave) in [
            ("", "ids", "by nosort get # store w*", false),
            ("", "ids", "by w*", true),
            ("", "{t}", "by {t}* get {t}:*->f", false),
            ("", "{t}", "by {t}* get {u}*", true),
            ("", "{t}", "by *{t}", true),
            ("", "{t}", "by {t*}", true),
            ("app:", "app:ids", "by app:w*", false),
            ("app:", "app:ids", "by app*", true),
            ("*:", "{t}", "by {t}*", true),
            ("db:0", "ids", "get *", false),
        ] {
            let together: TogetherRules = rules.parse().unwrap();
            let key = together.inner(Database::FIRST, key.as_bytes());
            let args: Vec<&[u8]> = [b"sort", &*key].into_iter().chain(options.split(' ').map(str::as_bytes)).collect();
            assert_eq!(resolve(&args).unwrap().may_leave_shard(&args, keyspace, &together), may_leave, "{options}");
        }
    }
}
