//! Replaces and removes children of a container, in one pass from its front to its back.
//!
//! It reads only the runs with such children, and writes each once, however many of its children change.

use std::borrow::Cow;

use super::canonical::{JsonKind, inside, take_child};
use super::document::{ChildPlace, FoundRun};
use super::editor::JsonEditor;
use super::layout::{JsonNode, PIECE, halves, name_hash, page_entry};
use super::meter::{DAMAGED, JsonResult};

/// A value that is not longer never becomes a node. Every number is as short.
const SHORT_VALUE: usize = 32;

/// What becomes of a value. Whoever replaces or removes one [discards](JsonEditor::discard) its nodes.
#[derive(Debug)]
pub(super) enum ValueFate<'a> {
    Kept,
    Replaced(Cow<'a, [u8]>),
    Removed,
}

impl ValueFate<'_> {
    pub(super) fn becomes(value: Vec<u8>) -> Self {
        ValueFate::Replaced(Cow::Owned(value))
    }
}

/// Call [`take`](ChildPass::take) and [`give`](ChildPass::give) in turn, with ascending places.
#[derive(Debug)]
pub(super) struct ChildPass {
    kind: JsonKind,
    node: Option<JsonNode>,
    /// The present run of a node, as it was found.
    run: Option<FoundRun>,
    /// That run or the inside of a text; how much of it is read, and the place of the child there.
    old: Vec<u8>,
    read: usize,
    place: ChildPlace,
    /// Where the child that was taken last begins, and the length of its name.
    taken: (usize, usize),
    /// What takes the place of the first `copied` bytes of `old`.
    new: Vec<u8>,
    copied: usize,
    /// The hashes of the names that were removed from the present run; for an array one for each item.
    removed: Vec<u32>,
    /// How many items were removed from earlier runs. Places count them still.
    shift: u64,
}

impl ChildPass {
    pub(super) fn new(container: &[u8]) -> JsonResult<ChildPass> {
        let (kind, node) = (JsonKind::of(container), JsonNode::of(container)?);
        let old = if node.is_some() { Vec::new() } else { [inside(container), b","].concat() };
        let (run, read, place, taken, new, copied, removed, shift) = Default::default();
        Ok(ChildPass { kind, node, run, old, read, place, taken, new, copied, removed, shift })
    }

    /// The value of the child at this place.
    pub(super) async fn take(&mut self, editor: &mut JsonEditor<'_>, place: ChildPlace) -> JsonResult<Vec<u8>> {
        let has_names = self.kind == JsonKind::Object;
        let is_in = |run: &FoundRun| match has_names {
            true => place >> 32 == u64::from(run.label),
            false => place < run.first + self.shift + u64::from(run.count),
        };
        if let Some(node) = self.node.filter(|_| !self.run.as_ref().is_some_and(is_in)) {
            self.end_run(editor).await?;
            let (document, meter) = editor.reader();
            let run = match has_names {
                true => FoundRun { label: (place >> 32) as u32, first: place >> 32 << 32, ..FoundRun::default() },
                false => document.find_run(node, document.head(node)?, place.wrapping_sub(self.shift), meter)?,
            };
            self.old = document.run(node, run.label)?.to_vec();
            (self.read, self.place, self.run) = (0, run.first + self.shift, Some(run));
        }
        let mut rest = &self.old[self.read..];
        for _ in self.place..place {
            take_child(&mut rest, has_names).ok_or(DAMAGED)?;
        }
        let start = self.old.len() - rest.len();
        let (name, value) = take_child(&mut rest, has_names).ok_or(DAMAGED)?;
        let end = self.old.len() - rest.len();
        editor.meter.tick(end - self.read).await?;
        (self.taken, self.read, self.place) = ((start, name.len()), end, place.saturating_add(1));
        Ok(value.to_vec())
    }

    /// Says what becomes of the child that was taken last.
    pub(super) async fn give(&mut self, editor: &mut JsonEditor<'_>, fate: ValueFate<'_>) -> JsonResult<()> {
        let (start, name_len) = self.taken;
        let value_start = start + name_len + usize::from(name_len > 0);
        match fate {
            ValueFate::Kept => return Ok(()),
            ValueFate::Removed => {
                self.new.extend_from_slice(&self.old[self.copied..start]);
                self.removed.push(name_hash(&self.old[start..start + name_len]));
            }
            ValueFate::Replaced(mut value) => {
                self.new.extend_from_slice(&self.old[self.copied..value_start]);
                // The members of an object stay in their run, so that its index stays right.
                let is_full = self.new.len() + value.len() + self.old.len() - self.read > 2 * PIECE;
                if self.node.is_some() && is_full && value.len() > SHORT_VALUE.max(self.read - value_start) {
                    value = Cow::Owned(editor.node_of(&value).await?.reference());
                }
                editor.meter.append(&mut self.new, &value).await?;
                self.new.push(b',');
            }
        }
        self.copied = self.read;
        Ok(())
    }

    /// Writes the present run of a node, if it has changed.
    async fn end_run(&mut self, editor: &mut JsonEditor<'_>) -> JsonResult<()> {
        let Some((node, run)) = self.node.zip(self.run.take()).filter(|_| self.copied > 0) else { return Ok(()) };
        self.new.extend_from_slice(&self.old[self.copied..]);
        editor.put_text(node.run_name(run.label).bytes(), &self.new)?;
        if !self.removed.is_empty() {
            let (mut head, removed) = (editor.document().head(node)?, self.removed.len() as u32);
            head.count = head.count.checked_sub(removed).ok_or(DAMAGED)?;
            if self.kind == JsonKind::Array {
                let entry = page_entry(run.label, run.count.checked_sub(removed).ok_or(DAMAGED)?);
                let entries = Vec::from_iter(Some(entry).filter(|entry| halves(*entry).1 > 0));
                editor.replace_in_directory(node, &mut head, &run, entries).await?;
                self.shift += u64::from(removed);
            } else {
                self.forget_names(editor, node, run.label).await?;
            }
            editor.put_head(node, head)?;
        }
        self.new.clear();
        self.removed.clear();
        self.copied = 0;
        Ok(())
    }

    /// Takes the removed members out of the index. Those of one hash share an entry.
    async fn forget_names(&mut self, editor: &mut JsonEditor<'_>, node: JsonNode, label: u32) -> JsonResult<()> {
        self.removed.sort_unstable();
        self.removed.dedup();
        let mut rest = &self.new[..];
        while let Some((name, _)) = take_child(&mut rest, true) {
            if let Ok(at) = self.removed.binary_search(&name_hash(name)) {
                self.removed.remove(at);
            }
        }
        for hash in &self.removed {
            editor.remove_from_index(node, page_entry(*hash, label)).await?;
        }
        Ok(())
    }

    /// What becomes of the container. A node stays one.
    pub(super) async fn finish(mut self, editor: &mut JsonEditor<'_>) -> JsonResult<ValueFate<'static>> {
        self.end_run(editor).await?;
        if self.copied == 0 {
            return Ok(ValueFate::Kept);
        }
        let [opening, closing] = self.kind.ends();
        let mut text = [&[opening], &self.new[..], &self.old[self.copied..]].concat();
        text.pop_if(|last| *last == b',');
        text.push(closing);
        let reference = match editor.value_of(&text).await? {
            Cow::Borrowed(_) => None,
            Cow::Owned(reference) => Some(reference),
        };
        Ok(ValueFate::becomes(reference.unwrap_or(text)))
    }
}
