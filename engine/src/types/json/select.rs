//! Finds the values that a path selects, in the order of RFC 9535.
//!
//! Not here: the grammar (`path.rs`), and what a write does with its matches (`edit.rs`).

use std::borrow::Cow;
use std::cmp::Ordering;

use super::canonical::{JsonKind, JsonNumber};
use super::document::{ChildPlace, JsonChild, JsonDocument, are_equal};
use super::meter::{DAMAGED, JsonMeter, JsonResult, MOST_DEPTH, NestedWork, STEP_WORK, TEST_TIME};
use super::path::{PathComparison, PathOperand, PathQuery, PathSegment, PathSelector, PathTest};
use super::pattern::StringPattern;
use crate::buffer::make_room;
use crate::command::failure::CommandFailure;

/// Most values that a path selects, also halfway.
const MOST_MATCHES: usize = 1 << 22;
const TOO_MANY_MATCHES: CommandFailure =
    CommandFailure::Text("ERR a JSON path may select at most 4194304 values; nothing was done: select fewer at once");

/// The number of a value among [`JsonMatches::ways`]; 0 is the root.
pub(super) type WayNumber = u32;

/// A value that a path has reached.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonMatch<'a> {
    pub(super) value: &'a [u8],
    pub(super) way: WayNumber,
}

/// The matches of a path.
#[derive(Debug)]
pub(super) struct JsonMatches<'a> {
    pub(super) values: Vec<JsonMatch<'a>>,
    /// If they were asked for: the parent of each value on the ways to the matches, and its place in that parent.
    pub(super) ways: Vec<(WayNumber, ChildPlace)>,
}

impl<'a> JsonDocument<'a> {
    pub(super) async fn select(
        self,
        segments: &[PathSegment],
        notes_ways: bool,
        meter: &mut JsonMeter,
    ) -> JsonResult<JsonMatches<'a>> {
        let (root, ways) = (self.root()?, if notes_ways { vec![(0, 0)] } else { Vec::new() });
        let mut search = PathSearch { document: self, root, ways, meter };
        let values = search.follow(root, segments).await?;
        Ok(JsonMatches { values, ways: search.ways })
    }
}

struct PathSearch<'a, 'm> {
    document: JsonDocument<'a>,
    root: &'a [u8],
    /// Empty while no ways are noted.
    ways: Vec<(WayNumber, ChildPlace)>,
    meter: &'m mut JsonMeter,
}

impl<'a> PathSearch<'a, '_> {
    async fn follow(&mut self, value: &'a [u8], segments: &[PathSegment]) -> JsonResult<Vec<JsonMatch<'a>>> {
        let (mut matches, mut next) = (vec![JsonMatch { value, way: 0 }], Vec::new());
        for segment in segments {
            for &from in &matches {
                self.meter.tick(0).await?;
                self.apply(from, &segment.selectors, &mut next).await?;
                if segment.descends {
                    self.descend(from, &segment.selectors, &mut next).await?;
                }
            }
            std::mem::swap(&mut matches, &mut next);
            next.clear();
            if matches.is_empty() {
                break;
            }
        }
        Ok(matches)
    }

    async fn reach(&mut self, parent: JsonMatch<'a>, child: JsonChild<'a>) -> JsonResult<JsonMatch<'a>> {
        let way = self.ways.len();
        if way > 4 * MOST_MATCHES {
            return Err(TOO_MANY_MATCHES);
        } else if way > 0 {
            self.meter.hold(size_of::<(WayNumber, ChildPlace)>())?;
            make_room(&mut self.ways, 1).await;
            self.ways.push((parent.way, child.place));
        }
        Ok(JsonMatch { value: child.value, way: way as WayNumber })
    }

    async fn add(
        &mut self,
        parent: JsonMatch<'a>,
        child: JsonChild<'a>,
        found: &mut Vec<JsonMatch<'a>>,
    ) -> JsonResult<()> {
        if found.len() == MOST_MATCHES {
            return Err(TOO_MANY_MATCHES);
        } else if size_of_val(&found[..]) >= STEP_WORK {
            // Short lists come and go, and a long one is used again for the next segment.
            let capacity = found.capacity();
            make_room(found, 1).await;
            self.meter.hold((found.capacity() - capacity) / 2 * size_of::<JsonMatch<'_>>())?;
        }
        found.push(self.reach(parent, child).await?);
        Ok(())
    }

    /// Applies selectors to all containers within a value, each before those within it.
    async fn descend(
        &mut self,
        from: JsonMatch<'a>,
        selectors: &[PathSelector],
        found: &mut Vec<JsonMatch<'a>>,
    ) -> JsonResult<()> {
        let mut open = vec![(from, self.document.children(from.value)?)];
        while let Some((parent, children)) = open.last_mut() {
            let Some(child) = children.next(self.meter).await? else {
                open.pop();
                continue;
            };
            if JsonKind::of(child.value).is_container() {
                let container = self.reach(*parent, child).await?;
                if open.len() > MOST_DEPTH {
                    return Err(DAMAGED);
                }
                self.apply(container, selectors, found).await?;
                open.push((container, self.document.children(child.value)?));
            }
        }
        Ok(())
    }

    async fn apply(
        &mut self,
        from: JsonMatch<'a>,
        selectors: &[PathSelector],
        found: &mut Vec<JsonMatch<'a>>,
    ) -> JsonResult<()> {
        let (document, kind) = (self.document, JsonKind::of(from.value));
        for selector in selectors.iter().take_while(|_| kind.is_container()) {
            self.meter.tick(0).await?;
            match (selector, kind) {
                (PathSelector::Name(name), JsonKind::Object) => {
                    if let Some(member) = document.member(from.value, name, self.meter).await? {
                        self.add(from, member, found).await?;
                    }
                }
                (&PathSelector::Index(mut index), JsonKind::Array) => {
                    if index < 0 {
                        index += document.count(from.value, self.meter).await? as i64;
                    }
                    if index >= 0
                        && let Some(item) = document.items_from(from.value, index as u64)?.next(self.meter).await?
                    {
                        self.add(from, item, found).await?;
                    }
                }
                (&PathSelector::Slice(start, end, step), JsonKind::Array) if step != 0 => {
                    self.slice(from, (start, end, step), found).await?;
                }
                (PathSelector::All | PathSelector::Filter(_), _) => {
                    let mut children = document.children(from.value)?;
                    while let Some(child) = children.next(self.meter).await? {
                        if let PathSelector::Filter(test) = selector
                            && !self.passes(child.value, test).await?
                        {
                            continue;
                        }
                        self.add(from, child, found).await?;
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn slice(
        &mut self,
        from: JsonMatch<'a>,
        (start, end, step): (Option<i64>, Option<i64>, i64),
        found: &mut Vec<JsonMatch<'a>>,
    ) -> JsonResult<()> {
        let count = self.document.count(from.value, self.meter).await? as i64;
        // Backwards, a bound names the item before a gap.
        let gap = |index: i64| (if index < 0 { index + count } else { index }).saturating_add((step < 0).into());
        let [low, high] = if step > 0 { [start, end] } else { [end, start] };
        let [low, high] = [low.map_or(0, gap), high.map_or(count, gap)].map(|gap| gap.clamp(0, count) as u64);
        let (mut items, before) = (self.document.items_from(from.value, low)?, found.len());
        while let Some(item) = items.next(self.meter).await?.filter(|item| item.place < high) {
            let distance = if step > 0 { item.place - low } else { high - 1 - item.place };
            if distance.is_multiple_of(step.unsigned_abs()) {
                self.add(from, item, found).await?;
            }
        }
        if step < 0 {
            found[before..].reverse();
        }
        Ok(())
    }

    /// The parser has bounded how deep this goes.
    fn passes<'b>(&'b mut self, current: &'a [u8], test: &'b PathTest) -> NestedWork<'b, bool> {
        Box::pin(async move {
            self.meter.count_time(TEST_TIME);
            self.meter.tick(0).await?;
            match test {
                PathTest::Any(tests) | PathTest::All(tests) => {
                    let deciding = matches!(test, PathTest::Any(_));
                    for test in tests {
                        if self.passes(current, test).await? == deciding {
                            return Ok(deciding);
                        }
                    }
                    Ok(!deciding)
                }
                PathTest::Not(test) => Ok(!self.passes(current, test).await?),
                PathTest::Exists(query) => Ok(!self.query(current, query).await?.is_empty()),
                PathTest::Compare(left, comparison, right) => {
                    let (left, right) = (self.operand(current, left).await?, self.operand(current, right).await?);
                    self.compare(left.as_deref(), *comparison, right.as_deref()).await
                }
                PathTest::Matches(string, pattern) => match self.string_operand(current, string).await? {
                    Some(string) => pattern.matches(&string, self.meter).await,
                    None => Ok(false),
                },
                PathTest::MatchesStored(string, pattern, is_whole) => {
                    let string = self.string_operand(current, string).await?;
                    let Some((string, text)) = string.zip(self.string_operand(current, pattern).await?) else {
                        return Ok(false);
                    };
                    self.meter.count(64 * text.len());
                    let Ok(pattern) = StringPattern::compile(&text, *is_whole)? else { return Ok(false) };
                    self.meter.count(pattern.compiling_work());
                    pattern.matches(&string, self.meter).await
                }
            }
        })
    }

    async fn query(&mut self, current: &'a [u8], query: &PathQuery) -> JsonResult<Vec<JsonMatch<'a>>> {
        let ways = std::mem::take(&mut self.ways);
        let matches = self.follow(if query.is_absolute { self.root } else { current }, &query.segments).await;
        self.ways = ways;
        matches
    }

    fn operand<'b, 'p: 'b>(
        &'b mut self,
        current: &'a [u8],
        operand: &'p PathOperand,
    ) -> NestedWork<'b, Option<Cow<'p, [u8]>>>
    where
        'a: 'p,
    {
        Box::pin(async move {
            let count = match operand {
                PathOperand::Literal(text) => return Ok(Some(Cow::Borrowed(&text[..]))),
                PathOperand::Value(query) => {
                    let matches = self.query(current, query).await?;
                    return Ok(if let [only] = matches[..] { Some(Cow::Borrowed(only.value)) } else { None });
                }
                PathOperand::Count(query) => self.query(current, query).await?.len(),
                PathOperand::Length(inner) => match self.operand(current, inner).await? {
                    Some(value) if JsonKind::of(&value).is_container() => {
                        self.document.count(&value, self.meter).await?
                    }
                    Some(value) if JsonKind::of(&value) == JsonKind::String => {
                        let (bytes, mut characters) = (self.bytes_of(&value).await?, 0);
                        for part in bytes.chunks(STEP_WORK) {
                            characters += part.iter().filter(|byte| **byte & 0xc0 != 0x80).count();
                            self.meter.tick(part.len()).await?;
                        }
                        characters
                    }
                    _ => return Ok(None),
                },
            };
            Ok(Some(Cow::Owned(count.to_string().into_bytes())))
        })
    }

    async fn bytes_of(&mut self, string: &[u8]) -> JsonResult<Vec<u8>> {
        let mut bytes = Vec::new();
        self.document.write_string(string, &mut bytes, self.meter).await.map(|()| bytes)
    }

    /// The string that a regular expression is, or searches.
    async fn string_operand(&mut self, current: &'a [u8], operand: &PathOperand) -> JsonResult<Option<String>> {
        match self.operand(current, operand).await? {
            Some(value) if JsonKind::of(&value) == JsonKind::String => {
                StringPattern::check_len(self.document.count(&value, self.meter).await?)?;
                String::from_utf8(self.bytes_of(&value).await?).map(Some).map_err(|_| DAMAGED)
            }
            _ => Ok(None),
        }
    }

    /// Only numbers and strings have an order. Nothing equals nothing.
    async fn compare(
        &mut self,
        left: Option<&[u8]>,
        comparison: PathComparison,
        right: Option<&[u8]>,
    ) -> JsonResult<bool> {
        let [if_less, if_equal, if_greater] = comparison;
        let Some((left, right)) = left.zip(right) else { return Ok(if_equal && left == right) };
        let kinds = [left, right].map(JsonKind::of);
        self.meter.count(left.len().min(right.len()));
        let order = if kinds.iter().all(|kind| kind.is_number()) {
            JsonNumber::parse(left).zip(JsonNumber::parse(right)).and_then(|(left, right)| left.compare(right))
        } else if kinds == [JsonKind::String; 2] && (if_less || if_greater) {
            Some(self.bytes_of(left).await?.cmp(&self.bytes_of(right).await?))
        } else {
            return Ok(if_equal && are_equal((self.document, left), (self.document, right), false, self.meter).await?);
        };
        Ok(match order.ok_or(DAMAGED)? {
            Ordering::Less => if_less,
            Ordering::Equal => if_equal,
            Ordering::Greater => if_greater,
        })
    }
}
