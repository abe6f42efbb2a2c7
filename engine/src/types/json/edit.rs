//! What a write does to the values that its path has selected.
//!
//! All matches are found first, and their ways form a tree. One pass through that tree then edits each container once,
//! and inner values before outer ones. So no edit moves the target of another.
//!
//! Not here: arguments and replies (`writes.rs`), and elements (`editor.rs`).

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;

use super::canonical::{JsonKind, JsonNumber};
use super::document::{ChildPlace, JsonDocument, ValueIn};
use super::editor::JsonEditor;
use super::layout::JsonNode;
use super::meter::{DAMAGED, JsonMeter, JsonResult, MOST_DEPTH, NestedWork, TOO_DEEP};
use super::minify::MinifiedJson;
use super::pass::{ChildPass, ValueFate};
use super::path::PathSegment;
use super::reply::ReplyToken;
use crate::buffer::{filled, make_room};
use crate::collection::CollectionDraft;
use crate::command::failure::CommandFailure;
use crate::work::WorkMeter;

/// Most values that a write selects.
const MOST_TARGETS: usize = 1 << 20;
const TOO_MANY_TARGETS: CommandFailure = CommandFailure::Text(
    "ERR a command may change at most 1048576 JSON values; nothing was done: select fewer at once",
);

/// What is done with a stored number and a given one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonArithmetic {
    Add,
    Multiply,
    Power,
}

impl JsonArithmetic {
    /// Two integers give an integer.
    fn apply(self, stored: JsonNumber, given: JsonNumber) -> JsonResult<JsonNumber> {
        if let (JsonNumber::Integer(a), JsonNumber::Integer(b)) = (stored, given) {
            let result = match self {
                JsonArithmetic::Add => a.checked_add(b),
                JsonArithmetic::Multiply => a.checked_mul(b),
                JsonArithmetic::Power => u32::try_from(b).ok().and_then(|exponent| a.checked_pow(exponent)),
            };
            let result = result.filter(|result| i64::try_from(*result).is_ok());
            return result.map(JsonNumber::Integer).ok_or(CommandFailure::Text("ERR numeric overflow"));
        }
        let (a, b) = (stored.to_float(), given.to_float());
        let result = match self {
            JsonArithmetic::Add => a + b,
            JsonArithmetic::Multiply => a * b,
            JsonArithmetic::Power => a.powf(b),
        };
        result
            .is_finite()
            .then_some(JsonNumber::Float(result))
            .ok_or(CommandFailure::Text("ERR result is not a number"))
    }
}

/// What is done to each match.
#[derive(Clone, Copy, Debug)]
pub(super) enum JsonEdit<'a> {
    Set(&'a MinifiedJson<'a>),
    /// A patch as in RFC 7396, and its depth.
    Merge(ValueIn<'a>, usize),
    Delete,
    Clear,
    Toggle,
    Compute(JsonArithmetic, JsonNumber),
    /// The inside of this string is appended to strings, or that of this object to objects that lack its names.
    Append(&'a MinifiedJson<'a>),
    /// The items of this array are inserted before an index, or at the end.
    Insert(&'a MinifiedJson<'a>, Option<i64>),
    Pop(i64),
    /// The first and the last index that stay.
    Trim(i64, i64),
}

/// The results of an edit.
#[derive(Debug, Default)]
pub(super) struct EditResults {
    /// One for each match; `None` if the edit does not apply to it, or to a value that another edit has removed.
    pub(super) tokens: Vec<Option<ReplyToken>>,
    /// The bytes of these tokens.
    pub(super) bytes: Vec<u8>,
}

const NO_MATCH: u32 = u32::MAX;

/// The matches, and the values on the ways to them, each once. They have numbers; that of the root is 0.
#[derive(Debug, Default)]
struct TargetTree {
    children: BTreeMap<(u32, ChildPlace), u32>,
    /// For each value its first match, and for each match the next one of the same value; or [`NO_MATCH`].
    first_match: Vec<u32>,
    next_match: Vec<u32>,
}

impl TargetTree {
    async fn of(document: JsonDocument<'_>, path: &[PathSegment], meter: &mut JsonMeter) -> JsonResult<TargetTree> {
        let matches = document.select(path, true, meter).await?;
        if matches.values.len() > MOST_TARGETS {
            return Err(TOO_MANY_TARGETS);
        }
        let next_match = filled(0, matches.values.len()).await;
        let mut tree = TargetTree { children: BTreeMap::new(), first_match: vec![NO_MATCH], next_match };
        // The number of the value at the end of each way; 0 while that is unknown.
        let (mut numbers, mut unknown) = (filled(0u32, matches.ways.len()).await, Vec::new());
        for (nth, found) in matches.values.iter().enumerate().rev() {
            let mut way = found.way as usize;
            while way != 0 && numbers[way] == 0 {
                unknown.push(way);
                way = matches.ways[way].0 as usize;
            }
            let mut number = numbers[way];
            while let Some(way) = unknown.pop() {
                number = *tree.children.entry((number, matches.ways[way].1)).or_insert_with(|| {
                    tree.first_match.push(NO_MATCH);
                    tree.first_match.len() as u32 - 1
                });
                numbers[way] = number;
                meter.hold(64)?;
                meter.count(64);
            }
            make_room(&mut tree.first_match, 0).await;
            tree.next_match[nth] = std::mem::replace(&mut tree.first_match[number as usize], nth as u32);
            meter.tick(0).await?;
        }
        Ok(tree)
    }
}

/// Edits all matches of a path. The root is not among them if the edit removes values.
pub(super) async fn edit_matches(
    draft: &mut CollectionDraft,
    (path, edit): (&[PathSegment], JsonEdit<'_>),
    meter: &mut JsonMeter,
) -> JsonResult<EditResults> {
    let targets = TargetTree::of(JsonDocument(draft.view()), path, meter).await?;
    let root = JsonDocument(draft.view()).root()?.to_vec();
    let results = EditResults { tokens: filled(None, targets.next_match.len()).await, bytes: Vec::new() };
    let mut pass = EditPass { editor: JsonEditor::new(draft, meter), edit, results, has_changed: false };
    let fate = pass.visit(&targets, (0, 0), &root).await;
    // To free a million targets at once would hold the core.
    let mut freeing = WorkMeter::default();
    for _ in targets.children {
        freeing.tick().await;
    }
    let fate = fate?;
    if pass.has_changed {
        pass.editor.finish(if let ValueFate::Replaced(root) = &fate { Some(root) } else { None })?;
    }
    Ok(pass.results)
}

struct EditPass<'a, 'e> {
    editor: JsonEditor<'e>,
    edit: JsonEdit<'a>,
    results: EditResults,
    has_changed: bool,
}

impl<'a> EditPass<'a, '_> {
    /// Edits the targets within a value, and then that value if it is one. It has `depth` containers around it.
    fn visit<'b>(
        &'b mut self,
        targets: &'b TargetTree,
        (number, depth): (u32, usize),
        value: &'b [u8],
    ) -> NestedWork<'b, ValueFate<'a>> {
        Box::pin(async move {
            if depth > MOST_DEPTH {
                return Err(DAMAGED);
            }
            let (mut nth, mut fate) = (targets.first_match[number as usize], ValueFate::Kept);
            let replaces_all =
                nth != NO_MATCH && matches!(self.edit, JsonEdit::Set(_) | JsonEdit::Delete | JsonEdit::Clear);
            let mut children = targets.children.range((number, 0)..(number + 1, 0)).peekable();
            if !replaces_all && children.peek().is_some() {
                let mut pass = ChildPass::new(value)?;
                for (&(_, place), &child) in children {
                    let old = pass.take(&mut self.editor, place).await?;
                    let fate = self.visit(targets, (child, depth + 1), &old).await?;
                    pass.give(&mut self.editor, fate).await?;
                }
                fate = pass.finish(&mut self.editor).await?;
            }
            while nth != NO_MATCH {
                let present = if let ValueFate::Replaced(new) = &fate { new } else { value };
                let (next_fate, token) = self.apply(present, depth).await?;
                self.results.tokens[nth as usize] = token;
                if !matches!(next_fate, ValueFate::Kept) {
                    (fate, self.has_changed) = (next_fate, true);
                }
                nth = if replaces_all { NO_MATCH } else { targets.next_match[nth as usize] };
            }
            Ok(fate)
        })
    }

    async fn count(&mut self, value: &[u8]) -> JsonResult<usize> {
        let (document, meter) = self.editor.reader();
        document.count(value, meter).await
    }

    /// Returns what becomes of a match, and its result.
    async fn apply(&mut self, value: &[u8], depth: usize) -> JsonResult<(ValueFate<'a>, Option<ReplyToken>)> {
        let (kind, done) = (JsonKind::of(value), Some(ReplyToken::Integer(1)));
        let check_depth = |added: usize| if depth + added > MOST_DEPTH { Err(TOO_DEEP) } else { Ok(()) };
        let fixed = |text: &'static [u8]| ValueFate::Replaced(Cow::Borrowed(text));
        self.editor.meter.tick(0).await?;
        let new = match self.edit {
            JsonEdit::Set(new) => {
                check_depth(new.depth)?;
                self.editor.discard(value).await?;
                return Ok((ValueFate::Replaced(self.editor.value_of(&new.text).await?), done));
            }
            JsonEdit::Merge(patch, patch_depth) => {
                check_depth(patch_depth)?;
                return Ok((ValueFate::becomes(merge(&mut self.editor, value, patch).await?), done));
            }
            JsonEdit::Delete => return self.editor.discard(value).await.map(|()| (ValueFate::Removed, done)),
            JsonEdit::Clear if kind.is_container() => {
                if self.count(value).await? == 0 {
                    return Ok((ValueFate::Kept, None));
                }
                self.editor.discard(value).await?;
                return Ok((ValueFate::becomes(kind.ends().to_vec()), done));
            }
            JsonEdit::Clear if kind.is_number() && JsonNumber::parse(value).ok_or(DAMAGED)?.to_float() != 0.0 => {
                return Ok((fixed(b"0"), done));
            }
            JsonEdit::Toggle if value == b"true" => return Ok((fixed(b"false"), Some(ReplyToken::Integer(0)))),
            JsonEdit::Toggle if value == b"false" => return Ok((fixed(b"true"), done)),
            JsonEdit::Compute(arithmetic, given) if kind.is_number() => {
                let (mut text, start) = (Vec::new(), self.results.bytes.len());
                arithmetic.apply(JsonNumber::parse(value).ok_or(DAMAGED)?, given)?.write(&mut text);
                self.editor.meter.append(&mut self.results.bytes, &text).await?;
                return Ok((ValueFate::becomes(text), Some(ReplyToken::bulk(start..self.results.bytes.len()))));
            }
            JsonEdit::Append(added) if kind == JsonKind::of(&added.text) => {
                check_depth(added.depth)?;
                self.editor.append(value, &added.text).await?
            }
            JsonEdit::Insert(added, index) if kind == JsonKind::Array => {
                check_depth(added.depth)?;
                let count = self.count(value).await? as i64;
                let index = index.map_or(count, |index| if index < 0 { index + count } else { index });
                if !(0..=count).contains(&index) {
                    return Err(CommandFailure::Text("ERR index out of bounds"));
                }
                self.editor.insert(value, index as usize, &added.text).await?
            }
            JsonEdit::Pop(index) if kind == JsonKind::Array => {
                let count = self.count(value).await? as i64;
                if count == 0 {
                    return Ok((ValueFate::Kept, Some(ReplyToken::Null)));
                }
                let (index, start) = (clamped(index, count), self.results.bytes.len());
                let rest = self.remove_items(value, [index..index + 1, 0..0], true).await?;
                return Ok((ValueFate::becomes(rest), Some(ReplyToken::bulk(start..self.results.bytes.len()))));
            }
            JsonEdit::Trim(first, last) if kind == JsonKind::Array => {
                let count = self.count(value).await? as i64;
                let is_emptied = count == 0 || first >= count || clamped(first, count) > clamped(last, count);
                if is_emptied {
                    self.editor.discard(value).await?;
                    return Ok((fixed(b"[]"), Some(ReplyToken::Integer(0))));
                }
                self.remove_items(value, [0..clamped(first, count), clamped(last, count) + 1..count as u64], false)
                    .await?
            }
            _ => return Ok((ValueFate::Kept, None)),
        };
        let count = self.count(&new).await?;
        Ok((ValueFate::becomes(new), Some(ReplyToken::Integer(count as i64))))
    }

    /// Returns the array without these items. With `shows_them` their text is added to the results.
    async fn remove_items(&mut self, array: &[u8], ranges: [Range<u64>; 2], shows_them: bool) -> JsonResult<Vec<u8>> {
        let mut pass = ChildPass::new(array)?;
        for index in ranges.into_iter().flatten() {
            let item = pass.take(&mut self.editor, index).await?;
            if shows_them {
                let (document, meter) = self.editor.reader();
                document.write_text(&item, &mut self.results.bytes, meter).await?;
            }
            self.editor.discard(&item).await?;
            pass.give(&mut self.editor, ValueFate::Removed).await?;
        }
        Ok(new_value(pass.finish(&mut self.editor).await?, array))
    }
}

/// The nearest index of an array with items. A negative one counts from the end.
pub(super) fn clamped(index: i64, count: i64) -> u64 {
    (if index < 0 { index + count } else { index }).clamp(0, count - 1) as u64
}

fn new_value(fate: ValueFate<'_>, old: &[u8]) -> Vec<u8> {
    if let ValueFate::Replaced(new) = fate { new.into_owned() } else { old.to_vec() }
}

/// Returns a value after a patch. The parser has bounded the depth of that.
fn merge<'a>(
    editor: &'a mut JsonEditor<'_>,
    value: &'a [u8],
    (patches, patch): ValueIn<'a>,
) -> NestedWork<'a, Vec<u8>> {
    Box::pin(async move {
        if [value, patch].map(JsonKind::of) != [JsonKind::Object; 2] {
            let mut text = Vec::new();
            write_without_nulls((patches, patch), &mut text, editor.meter).await?;
            editor.discard(value).await?;
            return Ok(editor.value_of(&text).await?.into_owned());
        }
        let (document, meter) = editor.reader();
        // A text has no index.
        let (is_text, mut places) = (JsonNode::of(value)?.is_none(), BTreeMap::new());
        let mut members = document.children(value)?;
        while is_text && let Some(member) = members.next(meter).await? {
            places.insert(member.name, member.place);
        }
        let (mut members, mut changed, mut added) = (patches.children(patch)?, BTreeMap::new(), vec![b'{']);
        while let Some(member) = members.next(meter).await? {
            let place = match is_text {
                true => places.get(member.name).copied(),
                false => document.member(value, member.name, meter).await?.map(|found| found.place),
            };
            match place {
                Some(_) if changed.len() == MOST_TARGETS => return Err(TOO_MANY_TARGETS),
                Some(place) => _ = changed.insert(place, member.value),
                None => write_member(member.name, (patches, member.value), &mut added, meter).await?,
            }
        }
        let mut pass = ChildPass::new(value)?;
        for (place, patch) in changed {
            let old = pass.take(editor, place).await?;
            let fate = match patch {
                b"null" => editor.discard(&old).await.map(|()| ValueFate::Removed)?,
                _ => ValueFate::becomes(merge(editor, &old, (patches, patch)).await?),
            };
            pass.give(editor, fate).await?;
        }
        let value = new_value(pass.finish(editor).await?, value);
        if added.pop_if(|last| *last == b',').is_none() {
            return Ok(value);
        }
        added.push(b'}');
        editor.append(&value, &added).await
    })
}

/// Appends what a patch makes of nothing.
fn write_without_nulls<'a>(
    (patches, patch): ValueIn<'a>,
    text: &'a mut Vec<u8>,
    meter: &'a mut JsonMeter,
) -> NestedWork<'a, ()> {
    Box::pin(async move {
        if JsonKind::of(patch) != JsonKind::Object {
            return patches.write_text(patch, text, meter).await;
        }
        text.push(b'{');
        let mut members = patches.children(patch)?;
        while let Some(member) = members.next(meter).await? {
            write_member(member.name, (patches, member.value), text, meter).await?;
        }
        text.pop_if(|last| *last == b',');
        text.push(b'}');
        Ok(())
    })
}

/// The same for one member, with a comma behind it.
async fn write_member(name: &[u8], patch: ValueIn<'_>, text: &mut Vec<u8>, meter: &mut JsonMeter) -> JsonResult<()> {
    if patch.1 != b"null" {
        meter.append(text, name).await?;
        text.push(b':');
        write_without_nulls(patch, text, meter).await?;
        text.push(b',');
    }
    Ok(())
}
