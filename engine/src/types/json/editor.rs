//! Writes the elements of a document into a draft: it cuts long text into nodes, lets them grow, and removes them.
//!
//! After an error the draft is of no use. Not here: the format (`layout.rs`), directories and indexes (`pages.rs`), and
//! changes of single children (`pass.rs`).

use std::borrow::Cow;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

use super::canonical::{JsonKind, escape_len, inside, plain_len, string_len, take_child, value_len};
use super::document::{FoundRun, JsonDocument, LOOKUP_WORK};
use super::layout::{
    JsonNode, NODE_LIMIT, NodeHead, PIECE, PageEntry, PieceClass, ROOT, TOTALS, name_hash, page_entry, references,
    text_len,
};
use super::meter::{DAMAGED, JsonMeter, JsonResult, MOST_DEPTH, NestedWork};
use crate::collection::{CollectionDraft, Element};
use crate::command::failure::CommandFailure;

const WORN_OUT: CommandFailure = CommandFailure::Text(
    "ERR the JSON document has used up the numbers of its pieces; nothing was done: get its root, and set it again",
);

/// So many entries for the index of an object are quick to move.
const MANY_NAMES: usize = 1 << 15;

/// Its edits are whole only after [`JsonEditor::finish`].
#[derive(Debug)]
pub(super) struct JsonEditor<'a> {
    draft: &'a mut CollectionDraft,
    pub(super) meter: &'a mut JsonMeter,
    /// The length of the document's text now, and before the edits.
    text_len: usize,
    old_text_len: usize,
    next_node: u64,
}

/// Adds to a node: it fills one run after the other.
#[derive(Debug)]
struct NodeFilling {
    node: JsonNode,
    head: NodeHead,
    /// The present run, its label if it has one yet, and the number of its children.
    run: Vec<u8>,
    label: Option<u32>,
    count: u32,
    /// The run ends before it would pass so many bytes.
    limit: usize,
    /// Of an array: the entries of the finished runs, and the way to the run that they replace.
    entries: Vec<PageEntry>,
    replaced: FoundRun,
    /// Of an object: the entries for its index.
    names: BinaryHeap<Reverse<PageEntry>>,
}

impl NodeFilling {
    fn new(node: JsonNode, head: NodeHead) -> NodeFilling {
        let (run, entries, replaced, names) = Default::default();
        NodeFilling { node, head, run, label: None, count: 0, limit: PIECE, entries, replaced, names }
    }

    fn label(&mut self) -> JsonResult<u32> {
        let label = self.label.map_or_else(|| new_label(&mut self.head), Ok)?;
        Ok(*self.label.insert(label))
    }

    fn count_new(&mut self, count: usize) -> JsonResult<()> {
        self.head.count = u32::try_from(self.head.count as usize + count).map_err(|_| DAMAGED)?;
        Ok(())
    }
}

pub(super) fn new_label(head: &mut NodeHead) -> JsonResult<u32> {
    head.next_label = head.next_label.checked_add(1).ok_or(WORN_OUT)?;
    Ok(head.next_label - 1)
}

impl<'a> JsonEditor<'a> {
    pub(super) fn new(draft: &'a mut CollectionDraft, meter: &'a mut JsonMeter) -> JsonEditor<'a> {
        let (text_len, next_node) = JsonDocument(draft.view()).totals();
        JsonEditor { draft, meter, text_len, old_text_len: text_len, next_node }
    }

    pub(super) fn document(&self) -> JsonDocument<'_> {
        JsonDocument(self.draft.view())
    }

    /// The document, and the meter to read it with.
    pub(super) fn reader(&mut self) -> (JsonDocument<'_>, &mut JsonMeter) {
        (JsonDocument(self.draft.view()), self.meter)
    }

    /// Makes this text the whole document, whatever the draft had.
    pub(super) async fn replace_all(mut self, text: &[u8]) -> JsonResult<()> {
        self.meter.check_document(text.len())?;
        self.draft.cut(0..self.draft.view().len());
        (self.text_len, self.next_node) = (0, 1);
        let root = self.value_of(text).await?;
        self.finish(Some(&root))
    }

    /// Ends the edits, with the new value of the root if that has one.
    pub(super) fn finish(mut self, root: Option<&[u8]>) -> JsonResult<()> {
        if let Some(root) = root {
            self.put_text(ROOT, root)?;
        }
        // A document that is too long for the present setting may still shrink.
        if self.text_len > self.old_text_len {
            self.meter.check_document(self.text_len)?;
        }
        if JsonNode::of(self.document().root()?)?.is_some() {
            self.draft.revise(TOTALS, [self.text_len as u64, self.next_node].map(u64::to_be_bytes).as_flattened());
        } else {
            self.draft.remove(TOTALS);
        }
        self.draft.touch();
        Ok(())
    }

    /// Writes an element, or removes it if it is empty.
    pub(super) fn put(&mut self, name: &[u8], piece: &[u8]) -> JsonResult<()> {
        self.meter.count(2 * LOOKUP_WORK + piece.len());
        if piece.is_empty() {
            self.draft.remove(name);
            return Ok(());
        }
        // The draft has it, and so has the draft's change.
        let old_len = self.draft.view().get(name).map_or(0, |old| old.value.len());
        self.meter.hold(2 * piece.len().saturating_sub(old_len))?;
        self.meter.on_piece(piece.len())?;
        self.draft.revise(name, piece);
        Ok(())
    }

    /// The same for a run or the root.
    pub(super) fn put_text(&mut self, name: &[u8], piece: &[u8]) -> JsonResult<()> {
        let old_len = self.draft.view().get(name).map_or(0, |old| text_len(old.value));
        self.text_len = (self.text_len + text_len(piece)).saturating_sub(old_len);
        // Later edits may remove what the document had, but no more.
        self.meter.check_document(self.text_len.saturating_sub(self.old_text_len))?;
        self.put(name, piece)
    }

    pub(super) fn put_head(&mut self, node: JsonNode, head: NodeHead) -> JsonResult<()> {
        let old_len = self.document().head(node).map_or(0, |old| old.own_text(node.kind));
        self.text_len = (self.text_len + head.own_text(node.kind)).saturating_sub(old_len);
        self.put(node.name(PieceClass::Head, 0).bytes(), head.to_bytes().as_flattened())
    }

    /// The value for a text: that text if it is short, and else a reference to a new node. The children of the text may
    /// be references.
    pub(super) async fn value_of<'t>(&mut self, text: &'t [u8]) -> JsonResult<Cow<'t, [u8]>> {
        let is_text = text.len() <= PIECE && references(text).next().is_none();
        Ok(if is_text { Cow::Borrowed(text) } else { Cow::Owned(self.node_of(text).await?.reference()) })
    }

    /// The node that a string or a container is, or becomes now.
    pub(super) async fn node_of(&mut self, value: &[u8]) -> JsonResult<JsonNode> {
        match JsonNode::of(value)? {
            Some(node) => Ok(node),
            None => Ok(self.build_node(value, 0).await?.0),
        }
    }

    /// Makes a node of the value with which the text begins. Returns the length of that value, too.
    fn build_node<'b>(&'b mut self, text: &'b [u8], depth: usize) -> NestedWork<'b, (JsonNode, usize)> {
        Box::pin(async move {
            let node = JsonNode { kind: JsonKind::of(text), number: self.next_node };
            if depth > MOST_DEPTH || text.first() != Some(&node.kind.ends()[0]) {
                return Err(DAMAGED);
            } else if !(1..NODE_LIMIT).contains(&node.number) {
                return Err(WORN_OUT);
            }
            self.next_node += 1;
            let mut filling = NodeFilling::new(node, NodeHead::default());
            let len = self.fill(&mut filling, text, depth).await?;
            self.end_filling(filling).await?;
            Ok((node, len))
        })
    }

    /// Adds the inside of the value with which the text begins. Returns the length of that value.
    async fn fill(&mut self, filling: &mut NodeFilling, text: &[u8], depth: usize) -> JsonResult<usize> {
        let (kind, mut at) = (filling.node.kind, 1);
        while *text.get(at).ok_or(DAMAGED)? != kind.ends()[1] {
            if kind == JsonKind::String {
                at += self.add_characters(filling, &text[at..]).await?;
                continue;
            }
            let name =
                &text[at..][..if kind == JsonKind::Object { string_len(&text[at..]).ok_or(DAMAGED)? } else { 0 }];
            at += name.len() + usize::from(kind == JsonKind::Object);
            let rest = text.get(at..).ok_or(DAMAGED)?;
            if filling.names.len() == MANY_NAMES {
                // A heap cannot move in steps. This room is only addresses, until it is written to.
                let _ = filling.names.try_reserve(rest.len() / r#""":0,"#.len());
            }
            if let Some(len) = value_len(&rest[..rest.len().min(PIECE)]) {
                self.add_child(filling, name, &rest[..len])?;
                self.meter.tick(name.len() + len).await?;
                at += len;
            } else {
                self.meter.tick(PIECE).await?;
                let (node, len) = self.build_node(rest, depth + 1).await?;
                self.add_child(filling, name, &node.reference())?;
                at += len;
            }
            filling.count_new(1)?;
            at += usize::from(text.get(at) == Some(&b','));
        }
        Ok(at + 1)
    }

    fn add_child(&mut self, filling: &mut NodeFilling, name: &[u8], value: &[u8]) -> JsonResult<()> {
        if filling.run.len() + name.len() + value.len() + 2 > filling.limit {
            self.end_run(filling)?;
        }
        if !name.is_empty() {
            let label = filling.label()?;
            self.meter.hold(size_of::<PageEntry>())?;
            filling.names.push(Reverse(page_entry(name_hash(name), label)));
            filling.run.extend_from_slice(name);
            filling.run.push(b':');
        }
        filling.run.extend_from_slice(value);
        filling.run.push(b',');
        filling.count = filling.count.saturating_add(1);
        Ok(())
    }

    /// Adds one escape of a string, or some plain bytes. Returns the length of their text.
    async fn add_characters(&mut self, filling: &mut NodeFilling, text: &[u8]) -> JsonResult<usize> {
        if filling.run.len() >= PIECE {
            self.end_run(filling)?;
        }
        let plain = plain_len(&text[..text.len().min(PIECE - filling.run.len())]);
        let len = if plain > 0 { plain } else { escape_len(text) };
        filling.run.extend_from_slice(&text[..len]);
        filling.count_new(plain.max(1))?;
        self.meter.tick(plain).await?;
        Ok(len)
    }

    fn end_run(&mut self, filling: &mut NodeFilling) -> JsonResult<()> {
        if !filling.run.is_empty() {
            let label = filling.label()?;
            self.put_text(filling.node.run_name(label).bytes(), &filling.run)?;
            filling.entries.push(page_entry(label, filling.count));
            filling.run.clear();
            (filling.label, filling.count) = (None, 0);
        }
        Ok(())
    }

    async fn end_filling(&mut self, mut filling: NodeFilling) -> JsonResult<()> {
        self.end_run(&mut filling)?;
        let NodeFilling { node, mut head, entries, replaced, names, .. } = filling;
        match node.kind {
            JsonKind::Array => self.replace_in_directory(node, &mut head, &replaced, entries).await?,
            _ => self.add_to_index(node, names).await?,
        }
        self.put_head(node, head)
    }

    /// Appends the inside of a string or an object to a value of that kind, which has none of these names. Returns the
    /// new value.
    pub(super) async fn append(&mut self, value: &[u8], added: &[u8]) -> JsonResult<Vec<u8>> {
        if JsonNode::of(value)?.is_none() && value.len() + added.len() <= PIECE {
            let has_comma = JsonKind::of(value).is_container() && value.len() > 2 && added.len() > 2;
            return Ok([&value[..value.len() - 1], &b","[..usize::from(has_comma)], &added[1..]].concat());
        }
        let node = self.node_of(value).await?;
        let mut filling = NodeFilling::new(node, self.document().head(node)?);
        if let Some((label, run)) = self.document().piece_until(node, PieceClass::Run, u32::MAX.into())? {
            (filling.label, filling.run) = (Some(label as u32), run.to_vec());
        }
        self.fill(&mut filling, added, 0).await?;
        self.end_filling(filling).await?;
        Ok(node.reference())
    }

    /// Inserts the inside of an array into another, before an index that is at most its count. Returns the new value.
    pub(super) async fn insert(&mut self, array: &[u8], index: usize, added: &[u8]) -> JsonResult<Vec<u8>> {
        if JsonNode::of(array)?.is_none() && array.len() + added.len() <= PIECE {
            let (items, mut rest) = (inside(array), inside(array));
            (0..index).try_for_each(|_| take_child(&mut rest, false).map(drop)).ok_or(DAMAGED)?;
            let before = &items[..items.len() - rest.len()];
            let parts = [before.strip_suffix(b",").unwrap_or(before), inside(added), rest];
            let parts = Vec::from_iter(parts.into_iter().filter(|part| !part.is_empty()));
            return Ok([&b"["[..], &parts.join(&b','), b"]"].concat());
        }
        let node = self.node_of(array).await?;
        let (head, mut old) = (self.document().head(node)?, Vec::new());
        let mut filling = NodeFilling::new(node, head);
        if head.count > 0 {
            let (document, meter) = self.reader();
            filling.replaced = document.find_run(node, head, index.min(head.count as usize - 1) as u64, meter)?;
            old = document.run(node, filling.replaced.label)?.to_vec();
            filling.label = Some(filling.replaced.label);
        }
        if index >= head.count as usize {
            (filling.run, filling.count) = (std::mem::take(&mut old), filling.replaced.count);
        } else if old.len() + added.len() <= 2 * PIECE {
            // Otherwise each insertion into a full run would spill a tiny one.
            filling.limit = usize::MAX;
        }
        let mut rest = &old[..];
        self.keep_items(&mut filling, &mut rest, index as u64)?;
        self.fill(&mut filling, added, 0).await?;
        self.keep_items(&mut filling, &mut rest, u64::MAX)?;
        self.end_filling(filling).await?;
        Ok(node.reference())
    }

    /// Takes the items before an index from the run that is replaced, and adds them again.
    fn keep_items(&mut self, filling: &mut NodeFilling, rest: &mut &[u8], end: u64) -> JsonResult<()> {
        self.meter.count(rest.len());
        for _ in filling.replaced.first..end {
            if rest.is_empty() {
                break;
            }
            self.add_child(filling, &[], take_child(rest, false).ok_or(DAMAGED)?.1)?;
        }
        Ok(())
    }

    /// Removes the nodes of a value that is replaced or removed, each with one cut.
    pub(super) async fn discard(&mut self, value: &[u8]) -> JsonResult<()> {
        let mut nodes = Vec::from_iter(JsonNode::of(value)?);
        while let Some(node) = nodes.pop() {
            let (document, meter) = self.reader();
            // A node that two references name has no head when the second is followed.
            let (mut len, mut next) = (document.head(node)?.own_text(node.kind), 0);
            while let Some((label, run)) = document.piece_from(node, PieceClass::Run, next)? {
                for at in references(run) {
                    nodes.extend(JsonNode::of(&run[at..])?);
                }
                (len, next) = (len + text_len(run), label + 1);
                meter.tick(LOOKUP_WORK + run.len()).await?;
            }
            meter.tick(4 * LOOKUP_WORK).await?;
            let rank = |number| {
                document.0.rank_of(Element::plain(JsonNode { number, ..node }.name(PieceClass::Head, 0).bytes()))
            };
            let ranks = rank(node.number)..rank(node.number + 1);
            self.draft.cut(ranks);
            self.text_len = self.text_len.saturating_sub(len);
        }
        Ok(())
    }
}
