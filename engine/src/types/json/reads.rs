//! The commands that read documents. Each works on frozen views, and leaves long work to its connection.
//!
//! A path with `$` gets one answer for each match. One of the old form gets that of its first match.

use std::collections::BTreeSet;

use super::canonical::{JsonKind, JsonNumber, inside, quoted, unescape};
use super::document::{JsonDocument, are_equal};
use super::edit::clamped;
use super::meter::{DAMAGED, JsonMeter, JsonResult, MOST_DEPTH, NestedWork};
use super::path::JsonPath;
use super::reply::{JsonReply, NO_KEY, ReplyToken, no_path, store_failure, wrong_kind};
use super::select::JsonMatch;
use super::style::TextStyle;
use super::{argument_list, parse_apart, read_path, wrong_arity};
use crate::buffer::make_room;
use crate::collection::Collection;
use crate::collection::CollectionKind::Json;
use crate::command::CommandContext;
use crate::command::elements::integer;
use crate::command::failure::{CommandFailure, CommandResult};
use crate::command::items::CopiedArguments;
use crate::command::long::{self, ELEMENT_BYTES};
use crate::store::StoreError;

/// Most paths of `JSON.GET`, and their bytes together. They are copied and compared without a pause.
const MOST_PATHS: usize = 1024;
const MOST_PATH_BYTES: usize = 1 << 20;
/// Most keys of `JSON.MGET`. All are frozen at one moment, which copies the small documents. So does lending them.
const MOST_KEYS: usize = 1000;

/// What a command asks about each match.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum JsonQuestion {
    Type,
    /// The length of a value of this kind.
    Length(JsonKind),
    Names,
    /// `value [start [stop]]`
    Index,
    Resp,
    Memory,
}

/// `JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [path ...]`
pub(super) fn get(ctx: &mut CommandContext<'_>) -> CommandResult {
    let Some(view) = ctx.store.collection(ctx.args[1], Json, ctx.now).map_err(store_failure)? else {
        // The arguments must be right all the same.
        get_options(&ctx.args[2..])?;
        ctx.out.null();
        return Ok(());
    };
    match (&ctx.args[2..], JsonDocument(view).short_text()) {
        ([] | [b"."], Some(text)) => ctx.out.bulk(text),
        ([b"$"], Some(text)) if ctx.out.bulk_part(text.len() + 2, 0, b"[") => {
            ctx.out.bulk_part(text.len() + 2, 1, text);
            ctx.out.bulk_part(text.len() + 2, text.len() + 1, b"]");
        }
        ([b"$"], Some(text)) => ctx.out.bulk(&[b"[", text, b"]"].concat()),
        _ => {
            let (frozen, weight) = (view.freeze(), view.memory_bytes() / ELEMENT_BYTES);
            get_options(&ctx.args[2..])?;
            let (args, mut meter) = (CopiedArguments::of(&ctx.args[2..], ctx.store), reading_meter(ctx));
            return long::compute(ctx, weight, async move {
                meter.allow_document(frozen.view());
                let (style, paths) = get_options(&argument_list(&args, &mut meter).await?)?;
                let mut reply = JsonReply::default();
                write_paths(JsonDocument(frozen.view()), &paths, &mut reply.bytes, &mut meter).await?;
                reply.bytes = style.apply(reply.bytes, &mut meter).await?;
                reply.push_bulk_from(0, &mut meter).await?;
                Ok(reply.into_parts(meter))
            });
        }
    }
    Ok(())
}

fn reading_meter(ctx: &mut CommandContext<'_>) -> JsonMeter {
    JsonMeter::for_reads(ctx.store.result_room())
}

/// The style, and the distinct paths. Options may stand between paths.
fn get_options<'a>(mut args: &[&'a [u8]]) -> JsonResult<(TextStyle<'a>, Vec<&'a [u8]>)> {
    if args.len() > MOST_PATHS || args.iter().map(|arg| arg.len()).sum::<usize>() > MOST_PATH_BYTES {
        return Err(CommandFailure::Text("ERR JSON.GET takes at most 1024 paths and options, of 1 MiB together"));
    }
    let (mut style, mut paths, mut seen) = (TextStyle::default(), Vec::new(), BTreeSet::new());
    while let Some(&arg) = args.split_off_first() {
        let is = |word: &str| arg.eq_ignore_ascii_case(word.as_bytes());
        let setting = match () {
            () if is("indent") => &mut style.indent,
            () if is("newline") => &mut style.newline,
            () if is("space") => &mut style.space,
            () if is("noescape") => continue,
            () if is("format") && !args.is_empty() => {
                return Err(CommandFailure::Text("ERR the option FORMAT of JSON.GET is not supported"));
            }
            () => {
                paths.extend(seen.insert(arg).then_some(arg));
                continue;
            }
        };
        *setting = args.split_off_first().ok_or_else(|| wrong_arity("json.get"))?;
    }
    if paths.is_empty() {
        paths.push(b".");
    }
    style.check().map(|()| (style, paths))
}

/// Appends the answer to one path, or an object with the answer to each.
async fn write_paths(
    document: JsonDocument<'_>,
    texts: &[&[u8]],
    out: &mut Vec<u8>,
    meter: &mut JsonMeter,
) -> JsonResult<()> {
    let is_legacy = texts.iter().all(|text| JsonPath::has_old_form(text));
    for (nth, text) in texts.iter().enumerate() {
        let path = read_path(text, meter).await?;
        if texts.len() > 1 {
            out.push(if nth == 0 { b'{' } else { b',' });
            meter.append(out, &quoted(&String::from_utf8_lossy(text))).await?;
            out.push(b':');
        }
        let matches = document.select(&path.segments, false, meter).await?.values;
        match is_legacy {
            true => document.write_text(matches.first().ok_or_else(|| no_path(text, ""))?.value, out, meter).await?,
            false => write_matches(document, &matches, out, meter).await?,
        }
    }
    out.extend((texts.len() > 1).then_some(b'}'));
    Ok(())
}

/// Appends an array of the matches.
async fn write_matches(
    document: JsonDocument<'_>,
    matches: &[JsonMatch<'_>],
    out: &mut Vec<u8>,
    meter: &mut JsonMeter,
) -> JsonResult<()> {
    out.push(b'[');
    for (nth, found) in matches.iter().enumerate() {
        out.extend((nth > 0).then_some(b','));
        document.write_text(found.value, out, meter).await?;
    }
    out.push(b']');
    Ok(())
}

/// `JSON.MGET key [key ...] path`. A key of another type counts as missing.
pub(super) fn mget(ctx: &mut CommandContext<'_>) -> CommandResult {
    let (path, keys) = ctx.args[1..].split_last().expect("the arity is checked");
    if keys.len() > MOST_KEYS {
        return Err(CommandFailure::Text("ERR JSON.MGET takes at most 1000 keys; use several commands"));
    } else if let Some(result) = long::reply_prepared(ctx) {
        // Its dry run has counted no hits and misses.
        keys.iter().for_each(|key| _ = ctx.store.collection(key, Json, ctx.now));
        return result;
    }
    let (path, mut meter, mut weight) = (JsonPath::read(path)?, reading_meter(ctx), keys.len());
    let mut documents: Vec<Option<Collection>> = Vec::with_capacity(keys.len());
    for key in keys {
        let view = match ctx.store.collection(key, Json, ctx.now) {
            Err(StoreError::WrongType) => None,
            found => found?,
        };
        meter.allow_argument(key.len());
        if let Some(view) = view {
            meter.allow_document(view);
            // A packed document is copied.
            meter.hold(if view.is_packed() { view.memory_bytes() } else { 0 })?;
            weight += view.memory_bytes() / ELEMENT_BYTES;
        }
        documents.push(view.map(|view| view.freeze()));
    }
    long::compute(ctx, weight, async move {
        let mut reply = JsonReply::of(ReplyToken::Array(documents.len()));
        for frozen in documents {
            let start = reply.bytes.len();
            if let Some(document) = frozen.as_ref().map(|frozen| JsonDocument(frozen.view())) {
                let matches = document.select(&path.segments, false, &mut meter).await?.values;
                if !path.is_legacy {
                    write_matches(document, &matches, &mut reply.bytes, &mut meter).await?;
                } else if let Some(first) = matches.first() {
                    document.write_text(first.value, &mut reply.bytes, &mut meter).await?;
                }
            }
            let found = start..reply.bytes.len();
            reply.push(if found.is_empty() { ReplyToken::Null } else { ReplyToken::bulk(found) }, &mut meter).await?;
        }
        Ok(reply.into_parts(meter))
    })
}

/// `JSON.TYPE key [path]` and all other commands that answer a question about each match.
pub(super) fn ask(ctx: &mut CommandContext<'_>, question: JsonQuestion, name: &'static str) -> CommandResult {
    let (key, rest) =
        ctx.args[1 + usize::from(question == JsonQuestion::Memory)..].split_first().expect("it has a key");
    if rest.len() > if question == JsonQuestion::Index { 4 } else { 1 } {
        return Err(wrong_arity(name));
    }
    let frozen = ctx.store.collection(key, Json, ctx.now).map_err(store_failure)?.map(|view| view.freeze());
    let weight = frozen.as_ref().map_or(0, |frozen| frozen.view().memory_bytes() / ELEMENT_BYTES);
    let (args, mut meter, is_resp3) = (CopiedArguments::of(rest, ctx.store), reading_meter(ctx), ctx.out.is_resp3());
    long::compute(ctx, weight, async move {
        let (args, mut reply) = (argument_list(&args, &mut meter).await?, JsonReply::default());
        if question == JsonQuestion::Type && is_resp3 {
            reply.tokens.push(ReplyToken::Array(1));
        }
        question.answer(frozen.as_ref().map(|it| JsonDocument(it.view())), &args, &mut reply, &mut meter).await?;
        Ok(reply.into_parts(meter))
    })
}

impl JsonQuestion {
    async fn answer(
        self,
        document: Option<JsonDocument<'_>>,
        args: &[&[u8]],
        reply: &mut JsonReply,
        meter: &mut JsonMeter,
    ) -> JsonResult<()> {
        let text = args.first().copied().unwrap_or(b".");
        let path = read_path(text, meter).await?;
        let Some(document) = document else { return reply.push(self.without_key(text, path.is_legacy)?, meter).await };
        meter.allow_document(document.0);
        let bound = |nth: usize| args.get(nth).map_or(Ok(0), |arg| integer(arg));
        let (bounds, mut wanted) = ([bound(2)?, bound(3)?], None);
        if let Some(value) = args.get(1) {
            wanted = Some(parse_apart(value, meter).await?.0);
        }
        let matches = document.select(&path.segments, false, meter).await?.values;
        if !path.is_legacy {
            reply.push(ReplyToken::Array(matches.len()), meter).await?;
        } else if matches.is_empty() {
            return match self {
                JsonQuestion::Type | JsonQuestion::Names | JsonQuestion::Length(JsonKind::Object) => {
                    reply.push(ReplyToken::Null, meter).await
                }
                _ => Err(no_path(text, "")),
            };
        }
        for &JsonMatch { value, .. } in &matches[..if path.is_legacy { 1 } else { matches.len() }] {
            let kind = JsonKind::of(value);
            let token = match (self, &wanted) {
                _ if self.needed_kind().is_some_and(|needed| needed != kind) => match self {
                    _ if !path.is_legacy => ReplyToken::Null,
                    JsonQuestion::Names => return Err(no_path(text, " or not an object")),
                    _ => return Err(wrong_kind(self.needed_kind().unwrap_or(kind), kind)),
                },
                (JsonQuestion::Length(_), _) => ReplyToken::Integer(document.count(value, meter).await? as i64),
                (JsonQuestion::Index, Some(wanted)) => {
                    ReplyToken::Integer(index_of((document, value), JsonDocument(wanted.view()), bounds, meter).await?)
                }
                (JsonQuestion::Memory, _) if path.segments.is_empty() => {
                    ReplyToken::Integer(document.0.memory_bytes() as i64)
                }
                (JsonQuestion::Memory, _) => {
                    let mut text = Vec::new();
                    document.write_text(value, &mut text, meter).await?;
                    ReplyToken::Integer(text.len() as i64)
                }
                (JsonQuestion::Names | JsonQuestion::Resp, _) => {
                    write_resp((document, value), (self == JsonQuestion::Resp, 0), reply, meter).await?;
                    continue;
                }
                _ => ReplyToken::Word(kind.name()),
            };
            reply.push(token, meter).await?;
        }
        Ok(())
    }

    fn needed_kind(self) -> Option<JsonKind> {
        match self {
            JsonQuestion::Length(kind) => Some(kind),
            JsonQuestion::Names => Some(JsonKind::Object),
            JsonQuestion::Index => Some(JsonKind::Array),
            _ => None,
        }
    }

    /// The commands of Redis disagree on this.
    fn without_key(self, path: &[u8], is_legacy: bool) -> JsonResult<ReplyToken> {
        match (self, is_legacy) {
            (JsonQuestion::Index, _) => Err(no_path(path, "")),
            (JsonQuestion::Memory, true) => Ok(ReplyToken::Integer(0)),
            (JsonQuestion::Memory, false) => Ok(ReplyToken::Array(0)),
            (JsonQuestion::Type | JsonQuestion::Resp, _) | (_, true) => Ok(ReplyToken::Null),
            (JsonQuestion::Length(JsonKind::Object), _) => Err(no_path(path, " or not an object")),
            _ => Err(NO_KEY),
        }
    }
}

/// Where an array first has the root of `wanted`, or -1. A `stop` of 0 is the end.
async fn index_of(
    (document, array): (JsonDocument<'_>, &[u8]),
    wanted: JsonDocument<'_>,
    [start, stop]: [i64; 2],
    meter: &mut JsonMeter,
) -> JsonResult<i64> {
    let (count, root) = (document.count(array, meter).await? as i64, wanted.root()?);
    let stop = if stop <= 0 { stop + count } else { stop };
    let mut items = document.items_from(array, clamped(start, count.max(1)))?;
    while let Some(item) = items.next(meter).await?.filter(|item| (item.place as i64) < stop) {
        if are_equal((document, item.value), (wanted, root), true, meter).await? {
            return Ok(item.place as i64);
        }
    }
    Ok(-1)
}

/// A number as `JSON.RESP` shows it.
pub(super) fn number_token(text: &[u8]) -> JsonResult<ReplyToken> {
    let number = JsonNumber::parse(text).ok_or(DAMAGED)?;
    let integer = if let JsonNumber::Integer(integer) = number { i64::try_from(integer).ok() } else { None };
    Ok(integer.map_or(ReplyToken::Double(number.to_float()), ReplyToken::Integer))
}

/// Adds a value as `JSON.RESP` shows it, or without `has_values` only the names of an object.
fn write_resp<'a>(
    (document, value): (JsonDocument<'a>, &'a [u8]),
    (has_values, depth): (bool, usize),
    reply: &'a mut JsonReply,
    meter: &'a mut JsonMeter,
) -> NestedWork<'a, ()> {
    Box::pin(async move {
        let (kind, start) = (JsonKind::of(value), reply.bytes.len());
        let bracket = match kind {
            _ if depth > MOST_DEPTH => return Err(DAMAGED),
            JsonKind::Null => return reply.push(ReplyToken::Null, meter).await,
            JsonKind::Boolean => {
                return reply.push(ReplyToken::Status(if value == b"true" { "true" } else { "false" }), meter).await;
            }
            JsonKind::Integer | JsonKind::Float => return reply.push(number_token(value)?, meter).await,
            JsonKind::String => {
                document.write_string(value, &mut reply.bytes, meter).await?;
                return reply.push_bulk_from(start, meter).await;
            }
            JsonKind::Array => "[",
            JsonKind::Object => "{",
        };
        let (header, mut len, mut children) = (reply.tokens.len(), usize::from(has_values), document.children(value)?);
        reply.push(ReplyToken::Null, meter).await?;
        reply.tokens.extend(has_values.then_some(ReplyToken::Status(bracket)));
        while let Some(child) = children.next(meter).await? {
            if kind == JsonKind::Object {
                let start = reply.bytes.len();
                meter.hold(child.name.len())?;
                make_room(&mut reply.bytes, child.name.len()).await;
                unescape(inside(child.name), &mut reply.bytes);
                reply.push_bulk_from(start, meter).await?;
            }
            if has_values {
                write_resp((document, child.value), (true, depth + 1), reply, meter).await?;
            }
            len += usize::from(kind == JsonKind::Object) + usize::from(has_values);
        }
        reply.tokens[header] = ReplyToken::Array(len);
        Ok(())
    })
}
