//! The commands that change documents: their arguments and replies.
//!
//! A path with `$` gets one result for each match. One of the old form also changes all matches, and gets the last
//! result. Not here: the edits (`edit.rs`), and how they reach the store (`storing.rs`).

use std::borrow::Cow;

use super::canonical::{JsonKind, JsonNumber};
use super::document::JsonDocument;
use super::edit::{EditResults, JsonArithmetic, JsonEdit, edit_matches};
use super::editor::JsonEditor;
use super::meter::{JsonMeter, JsonResult, LONGEST_NAME};
use super::minify::{MinifiedJson, minify};
use super::path::{JsonPath, PathSelector};
use super::reads::number_token;
use super::reply::{JsonReply, NO_KEY, ReplyToken, no_path, wrong_kind};
use super::{parse_apart, read_path, wrong_arity};
use crate::collection::CollectionDraft;
use crate::command::elements::integer;
use crate::command::failure::CommandFailure;

const OK: ReplyToken = ReplyToken::Status("OK");

/// A command that changes documents.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonWrite {
    /// `key path value [NX|XX]`
    Set,
    /// `key path value [key path value ...]`
    SetMany,
    /// `key path value`
    Merge,
    /// `key path`, where that is not the root.
    Delete,
    /// `key [path]`
    Clear,
    /// `key [path]`
    Toggle,
    /// `key path number`
    Compute(JsonArithmetic),
    /// `key [path] string`
    AppendString,
    /// `key path value [value ...]`
    AppendItems,
    /// `key path index value [value ...]`
    InsertItems,
    /// `key [path [index]]`
    Pop,
    /// `key path start stop`
    Trim,
}

/// Whether the path of `JSON.SET` must exist; `None` if that does not matter.
pub(super) fn condition(options: &[&[u8]]) -> JsonResult<Option<bool>> {
    let is = |option: &[u8], word: &str| option.eq_ignore_ascii_case(word.as_bytes());
    match options {
        [] => Ok(None),
        [option] if is(option, "nx") || is(option, "xx") => Ok(Some(is(option, "xx"))),
        _ if options.iter().take(2).any(|option| is(option, "fpha")) => {
            Err(CommandFailure::Text("ERR the option FPHA of JSON.SET is not supported: numbers keep 64 bits"))
        }
        _ => Err(CommandFailure::SYNTAX),
    }
}

impl JsonWrite {
    /// Checks the number of arguments, the name included, beyond what a row can say.
    pub(super) fn check_arity(self, args: &[&[u8]]) -> JsonResult<()> {
        let fits = match self {
            JsonWrite::SetMany => args.len() % 3 == 1,
            JsonWrite::Delete | JsonWrite::Clear | JsonWrite::Toggle => args.len() <= 3,
            JsonWrite::AppendString | JsonWrite::Pop => args.len() <= 4,
            _ => true,
        };
        if fits { Ok(()) } else { Err(wrong_arity(&String::from_utf8_lossy(args[0]).to_ascii_lowercase())) }
    }

    /// Edits the draft of a key, which is empty if there is none. `args` follow the key.
    pub(super) async fn run(
        self,
        draft: &mut CollectionDraft,
        args: &[&[u8]],
        meter: &mut JsonMeter,
    ) -> JsonResult<JsonReply> {
        let has_path = args.len() > usize::from(self == JsonWrite::AppendString);
        let (text, args) = if has_path { (args[0], &args[1..]) } else { (&b"."[..], args) };
        let path = read_path(text, meter).await?;
        let given;
        let (edit, unfit) = match self {
            JsonWrite::Set | JsonWrite::SetMany => {
                let must_exist = condition(&args[1..])?;
                return match set(draft, &path, &minify(args[0], meter).await?, must_exist, meter).await? {
                    true => Ok(JsonReply::of(OK)),
                    false if self == JsonWrite::Set => Ok(JsonReply::of(ReplyToken::Null)),
                    false => Err(no_path(text, "")),
                };
            }
            JsonWrite::Merge => {
                let is_done = merge(draft, &path, args[0], meter).await?;
                return Ok(JsonReply::of(if is_done { OK } else { ReplyToken::Null }));
            }
            JsonWrite::Delete if draft.view().is_empty() => return Ok(JsonReply::of(ReplyToken::Integer(0))),
            JsonWrite::Delete => (JsonEdit::Delete, ""),
            JsonWrite::Clear => (JsonEdit::Clear, ""),
            JsonWrite::Toggle => (JsonEdit::Toggle, " or not a bool"),
            JsonWrite::Compute(arithmetic) => {
                given = minify(args[0], meter).await?;
                let number = given
                    .text
                    .first()
                    .filter(|it| matches!(it, b'-' | b'0'..=b'9'))
                    .and_then(|_| JsonNumber::parse(&given.text));
                let number = number.ok_or(CommandFailure::Text("ERR bad input number"))?;
                (JsonEdit::Compute(arithmetic, number), " or does not contains a number")
            }
            JsonWrite::AppendString => {
                given = minify(args[0], meter).await?;
                match JsonKind::of(&given.text) {
                    JsonKind::String => (JsonEdit::Append(&given), " or not a string"),
                    other => return Err(wrong_kind(JsonKind::String, other)),
                }
            }
            JsonWrite::AppendItems | JsonWrite::InsertItems => {
                let (index, items) = args.split_at(usize::from(self == JsonWrite::InsertItems));
                let index = index.first().map(|index| integer(index)).transpose()?;
                given = array_of(items, meter).await?;
                (JsonEdit::Insert(&given, index), " or not an array")
            }
            JsonWrite::Pop => (JsonEdit::Pop(args.first().map_or(Ok(-1), |it| integer(it))?), " or not an array"),
            JsonWrite::Trim => (JsonEdit::Trim(integer(args[0])?, integer(args[1])?), " or not an array"),
        };
        if draft.view().is_empty() {
            return Err(NO_KEY);
        }
        let EditResults { tokens, bytes } = edit_matches(draft, (&path.segments, edit), meter).await?;
        let (mut reply, last) = (JsonReply { bytes, ..JsonReply::default() }, tokens.iter().rev().flatten().next());
        match (self, last) {
            (JsonWrite::Delete | JsonWrite::Clear, _) => {
                reply.tokens.push(ReplyToken::Integer(tokens.iter().flatten().count() as i64));
            }
            (JsonWrite::Compute(_), _) => {
                let legacy = path.is_legacy.then(|| last.copied().ok_or_else(|| no_path(text, unfit)));
                write_numbers(&tokens, legacy, &mut reply, meter).await?;
            }
            _ if !path.is_legacy => {
                reply.tokens.push(ReplyToken::Array(tokens.len()));
                for token in &tokens {
                    reply.push(token.unwrap_or(ReplyToken::Null), meter).await?;
                }
            }
            (_, None) => return Err(no_path(text, unfit)),
            (JsonWrite::Toggle, Some(last)) => {
                reply.tokens.push(ReplyToken::Word(if *last == ReplyToken::Integer(1) { "true" } else { "false" }));
            }
            (_, Some(last)) => reply.tokens.push(*last),
        }
        Ok(reply)
    }
}

/// One array of these values.
async fn array_of(items: &[&[u8]], meter: &mut JsonMeter) -> JsonResult<MinifiedJson<'static>> {
    let (mut text, mut depth) = (Vec::new(), 0);
    for item in items {
        let item = minify(item, meter).await?;
        text.push(if text.is_empty() { b'[' } else { b',' });
        meter.append(&mut text, &item.text).await?;
        depth = depth.max(item.depth);
    }
    text.push(b']');
    Ok(MinifiedJson { text: Cow::Owned(text), depth: depth + 1 })
}

/// In RESP3 the new numbers are an array, whatever the path. In RESP2 they are JSON, or else the `legacy` reply.
async fn write_numbers(
    numbers: &[Option<ReplyToken>],
    legacy: Option<JsonResult<ReplyToken>>,
    reply: &mut JsonReply,
    meter: &mut JsonMeter,
) -> JsonResult<()> {
    reply.tokens = vec![ReplyToken::Null, ReplyToken::Array(numbers.len())];
    reply.first_of_resp3 = Some(1);
    let mut list = vec![b'['];
    for (nth, number) in numbers.iter().enumerate() {
        let text = if let Some(ReplyToken::Bulk(start, end)) = *number { Some(&reply.bytes[start..end]) } else { None };
        list.extend((nth > 0).then_some(b','));
        meter.append(&mut list, text.unwrap_or(b"null")).await?;
        reply.push(text.map_or(Ok(ReplyToken::Null), number_token)?, meter).await?;
    }
    list.push(b']');
    reply.tokens[0] = match legacy {
        Some(Ok(last)) => last,
        Some(Err(failure)) => {
            reply.bytes = failure.to_string().into_bytes();
            ReplyToken::Error(0, reply.bytes.len())
        }
        None => {
            reply.bytes = list;
            ReplyToken::bulk(0..reply.bytes.len())
        }
    };
    Ok(())
}

/// Replaces the matches of a path, or else adds the member that it names. Returns whether it has done either.
async fn set(
    draft: &mut CollectionDraft,
    path: &JsonPath,
    value: &MinifiedJson<'_>,
    must_exist: Option<bool>,
    meter: &mut JsonMeter,
) -> JsonResult<bool> {
    let has_key = !draft.view().is_empty();
    let Some((last, parents)) = path.segments.split_last() else {
        if must_exist == Some(!has_key) {
            return Ok(false);
        }
        return JsonEditor::new(draft, meter).replace_all(&value.text).await.map(|()| true);
    };
    let exists = match must_exist {
        _ if !has_key => false,
        Some(false) => !JsonDocument(draft.view()).select(&path.segments, false, meter).await?.values.is_empty(),
        _ => !edit_matches(draft, (&path.segments, JsonEdit::Set(value)), meter).await?.tokens.is_empty(),
    };
    if exists || must_exist == Some(true) {
        return Ok(exists && must_exist != Some(false));
    }
    match &last.selectors[..] {
        _ if !has_key => Err(CommandFailure::Text("ERR new objects must be created at the root")),
        _ if !path.is_singular() => Err(CommandFailure::Text("ERR wrong static path")),
        [PathSelector::Name(name)] => {
            if name.len() > LONGEST_NAME {
                return Err(CommandFailure::Text("ERR the name of a member exceeds 64 KiB"));
            }
            let mut text = [&b"{"[..], name, b":"].concat();
            meter.append(&mut text, &value.text).await?;
            text.push(b'}');
            let member = MinifiedJson { text: Cow::Owned(text), depth: value.depth + 1 };
            Ok(edit_matches(draft, (parents, JsonEdit::Append(&member)), meter)
                .await?
                .tokens
                .iter()
                .any(Option::is_some))
        }
        _ => Err(CommandFailure::Text("ERR array index out of range")),
    }
}

/// Patches the matches of a path. Without any it is [`set`].
async fn merge(draft: &mut CollectionDraft, path: &JsonPath, patch: &[u8], meter: &mut JsonMeter) -> JsonResult<bool> {
    if !draft.view().is_empty() {
        let (patches, depth) = parse_apart(patch, meter).await?;
        let patches = JsonDocument(patches.view());
        let edit = JsonEdit::Merge((patches, patches.root()?), depth);
        if !edit_matches(draft, (&path.segments, edit), meter).await?.tokens.is_empty() {
            return Ok(true);
        }
    }
    set(draft, path, &minify(patch, meter).await?, Some(false), meter).await
}
