//! JSON documents, with the commands and paths of Redis 8.
//!
//! A document is stored as minified text, in pieces. No tree of values is ever built: paths walk through the text.
//!
//! ```text
//!   a client's text ─▶ minify ─▶ canonical text ─▶ editor, pages, pass ─▶ elements, as in layout
//!   a path's text ─▶ path ─▶ select ─▶ matches ─▶ edit ─┘                      │
//!                              └──────────────── document ◀────────────────────┘
//!   rows ─▶ reads ─▶ style ─▶ reply ◀─ writes ◀─ storing ◀─ rows               all of it pauses at the meter
//! ```
//!
//! Not here: indexes of documents (the crate `gridkv-search`).

mod canonical;
mod document;
mod edit;
mod editor;
mod layout;
mod meter;
mod minify;
mod pages;
mod pass;
mod path;
mod pattern;
mod rdb;
mod reads;
mod reply;
mod rows;
mod select;
mod storing;
mod style;
#[cfg(test)]
mod tests;
mod writes;

use std::cell::Cell;

pub use path::JsonPath;
pub(crate) use rows::{DESCRIPTION, ROWS};

use crate::collection::{Collection, CollectionDraft, CollectionKind, CollectionView};
use crate::command::failure::CommandFailure;
use crate::command::items::CopiedArguments;
use crate::command::long::ResultRoom;
use document::JsonDocument;
use editor::JsonEditor;
use meter::{JsonMeter, JsonResult};

/// The minified text of a document. The future pauses after each few microseconds, and wakes nobody: poll it again.
///
/// # Errors
/// The error for a client, if the elements are malformed.
pub async fn text(view: CollectionView<'_>) -> Result<Vec<u8>, String> {
    let (document, mut text, mut meter) = (JsonDocument(view), Vec::new(), JsonMeter::for_reads(ResultRoom::default()));
    meter.allow_document(view);
    let written = async { document.write_text(document.root()?, &mut text, &mut meter).await };
    written.await.map_err(|failure| failure.to_string())?;
    Ok(text)
}

/// The text of a document after these edits, if they give its root a value that is all of it.
pub fn text_after(edits: &[u8]) -> Option<&[u8]> {
    use crate::collection::{CollectionEdit, CollectionKind};
    match CollectionEdit::all(CollectionKind::Json, edits)
        .filter(|edit| match edit {
            CollectionEdit::Put(element) => element.name == layout::ROOT,
            CollectionEdit::Remove(name) | CollectionEdit::Splice(name, ..) => *name == layout::ROOT,
            CollectionEdit::Insert(rank, _) | CollectionEdit::Cut(rank, _) => *rank == 0,
        })
        .last()?
    {
        CollectionEdit::Put(root) => layout::references(root.value).next().is_none().then_some(root.value),
        _ => None,
    }
}

/// The text of an array of all matches of a path in either form; `None` if it has none. It pauses as [`text`] does.
/// Meanwhile `written` has the length of the text up to its last whole match.
///
/// # Errors
/// The error for a client, if the elements are malformed, or the path is too much work.
pub async fn select(
    view: CollectionView<'_>,
    path: &JsonPath,
    written: &Cell<usize>,
) -> Result<Option<Vec<u8>>, String> {
    let (document, mut meter) = (JsonDocument(view), JsonMeter::for_reads(ResultRoom::default()));
    meter.allow_document(view);
    let found = async {
        let (matches, mut text) = (document.select(&path.segments, false, &mut meter).await?.values, Vec::new());
        for found in &matches {
            text.push(if text.is_empty() { b'[' } else { b',' });
            document.write_text(found.value, &mut text, &mut meter).await?;
            written.set(text.len());
        }
        text.push(b']');
        Ok((!matches.is_empty()).then_some(text))
    };
    found.await.map_err(|failure: CommandFailure| failure.to_string())
}

/// Makes any JSON text the whole document of a draft of this kind. It pauses as [`text`] does.
///
/// # Errors
/// The error for a client: the text is no JSON, too deep, or has more than `longest` bytes when it is minified.
pub async fn fill_draft(draft: &mut CollectionDraft, text: &[u8], longest: usize) -> Result<(), String> {
    let mut meter = JsonMeter::for_writes(ResultRoom::default(), longest);
    meter.allow_argument(text.len());
    let filled = async {
        let minified = minify::minify(text, &mut meter).await?;
        JsonEditor::new(draft, &mut meter).replace_all(&minified.text).await
    };
    filled.await.map_err(|failure| failure.to_string())
}

/// An argument as a document of its own, so that a long one can be read like a stored one. Returns its depth, too.
async fn parse_apart(text: &[u8], meter: &mut JsonMeter) -> JsonResult<(Collection, usize)> {
    let minified = minify::minify(text, meter).await?;
    meter.allow_argument(text.len());
    // Sorted elements need no seed.
    let mut draft = CollectionDraft::new(Collection::new(CollectionKind::Json, 0));
    let longest = meter.swap_longest_document(usize::MAX);
    JsonEditor::new(&mut draft, meter).replace_all(&minified.text).await?;
    meter.swap_longest_document(longest);
    Ok((draft.into_collection(), minified.depth))
}

async fn read_path(text: &[u8], meter: &mut JsonMeter) -> JsonResult<JsonPath> {
    let path = JsonPath::read(text)?;
    meter.tick(path.work).await.map(|()| path)
}

/// The arguments in a copy. The meter allows the work for them.
async fn argument_list<'a>(copy: &'a CopiedArguments, meter: &mut JsonMeter) -> JsonResult<Vec<&'a [u8]>> {
    let mut args = Vec::new();
    for [arg] in copy.items() {
        meter.allow_argument(arg.len());
        meter.hold(arg.len() + size_of::<&[u8]>())?;
        meter.tick(0).await?;
        args.push(arg);
    }
    Ok(args)
}

fn wrong_arity(name: &str) -> CommandFailure {
    CommandFailure::Message(format!("ERR wrong number of arguments for '{name}' command"))
}
