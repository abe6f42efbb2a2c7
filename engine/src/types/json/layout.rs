//! Which elements hold a document. **This is a stored format**, of logs, snapshots and replicas.
//!
//! A *value* is [canonical text](super::canonical) of up to [`PIECE`] bytes, or else a *reference* to a *node*: a long
//! string, array or object with elements of its own. Text in brackets never has a reference in it. So a small document
//! is one element, and an edit rewrites one piece.
//!
//! ```text
//!   name                     value
//!   (empty)                  the root's value
//!   00                       the length of the document's text:8, the next node's number:8; if there are nodes
//!   node:5 00                its head: count:4 next label:4 top:4 height:4
//!   node:5 01 label:4        a run of an array       1,"two",[3],\x010000000002,
//!                                  of an object      "a":1,"b":\x020000000003,
//!                                  of a string       a part of its inside, with whole escapes
//!   node:5 02 label:4        a page of an array's directory:  (label:4 count:4)...
//!   node:5 03 lowest:8       a page of an object's index:     (hash:4 label:4)..., ascending, none below `lowest`
//!
//!   a reference              01 (array), 02 (object) or 03 (string), and the node's number in ten hex digits
//! ```
//!
//! Numbers are big endian. A node counts its items, its members, or the bytes that its string stands for.
//!
//! - The runs of **objects and strings** are in the order of their labels, since they grow only at their end. The index
//!   names the runs that have a member of some hash: the low half of XXH3-64 of the name in its quotes.
//! - The runs of an **array** are the leaves of a tree of directory pages, which count the items below each entry. The
//!   head names its top, which is a run at height 0.
//!
//! A run is filled to [`PIECE`] bytes, and edits may let it grow to twice that; beyond it only by numbers and other
//! short values. Readers rely on none of these sizes but [`LONGEST_PIECE`].

use super::canonical::{ARRAY_MARK, JsonKind, OBJECT_MARK, STRING_MARK};
use super::meter::{DAMAGED, JsonResult};

/// Most bytes of a value's text.
pub(super) const PIECE: usize = if cfg!(test) { 64 } else { 4 << 10 };
/// A longer element is malformed.
pub(super) const LONGEST_PIECE: usize = 256 << 10;

pub(super) const REFERENCE_LEN: usize = 11;

pub(super) const ROOT: &[u8] = b"";
pub(super) const TOTALS: &[u8] = b"\0";
/// All numbers of nodes are below it, so that the names of the last one have an end.
pub(super) const NODE_LIMIT: u64 = (1 << 40) - 1;

/// What an element of a node is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PieceClass {
    Head = 0,
    Run = 1,
    Directory = 2,
    Index = 3,
}

/// The name of an element of a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct PieceName([u8; 14]);

impl PieceName {
    const PREFIX: usize = 6;

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0[..PieceName::PREFIX + [0, 4, 4, 8][usize::from(self.0[5])]]
    }

    /// The label in another name of the same node and class.
    pub(super) fn label_of_sibling(&self, name: &[u8]) -> Option<u64> {
        let label = name.strip_prefix(&self.0[..PieceName::PREFIX]).filter(|_| name.len() == self.bytes().len())?;
        Some(label.iter().fold(0, |label, byte| label << 8 | u64::from(*byte)))
    }
}

/// A long string, array or object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct JsonNode {
    pub(super) kind: JsonKind,
    pub(super) number: u64,
}

impl JsonNode {
    /// The node that a value refers to; `None` for text.
    #[inline]
    pub(super) fn of(value: &[u8]) -> JsonResult<Option<JsonNode>> {
        let [ARRAY_MARK | OBJECT_MARK | STRING_MARK, digits @ ..] = value else { return Ok(None) };
        let digits = digits.get(..REFERENCE_LEN - 1).ok_or(DAMAGED)?;
        let number =
            digits.iter().try_fold(0, |number, it| Some(number << 4 | u64::from(char::from(*it).to_digit(16)?)));
        let number = number.filter(|number| (1..NODE_LIMIT).contains(number)).ok_or(DAMAGED)?;
        Ok(Some(JsonNode { kind: JsonKind::of(value), number }))
    }

    pub(super) fn reference(self) -> Vec<u8> {
        let mark = match self.kind {
            JsonKind::Array => ARRAY_MARK,
            JsonKind::Object => OBJECT_MARK,
            _ => STRING_MARK,
        };
        format!("{}{:010x}", char::from(mark), self.number).into_bytes()
    }

    pub(super) fn name(self, class: PieceClass, label: u64) -> PieceName {
        let mut name = [0; 14];
        name[..5].copy_from_slice(&self.number.to_be_bytes()[3..]);
        name[5] = class as u8;
        name[6..].copy_from_slice(&(if class == PieceClass::Index { label } else { label << 32 }).to_be_bytes());
        PieceName(name)
    }

    pub(super) fn run_name(self, label: u32) -> PieceName {
        self.name(PieceClass::Run, label.into())
    }
}

/// The head of a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct NodeHead {
    pub(super) count: u32,
    pub(super) next_label: u32,
    /// Of an array with items: the label of its top page or its only run, and the number of pages above each run.
    pub(super) top: u32,
    pub(super) height: u32,
}

impl NodeHead {
    pub(super) fn parse(bytes: &[u8]) -> Option<NodeHead> {
        let (&[count, next_label, top, height], []) = bytes.as_chunks() else { return None };
        let [count, next_label, top, height] = [count, next_label, top, height].map(u32::from_be_bytes);
        Some(NodeHead { count, next_label, top, height })
    }

    pub(super) fn to_bytes(self) -> [[u8; 4]; 4] {
        [self.count, self.next_label, self.top, self.height].map(u32::to_be_bytes)
    }

    /// What a node's text has besides its runs. The last comma of a container stands for its closing bracket.
    pub(super) fn own_text(self, kind: JsonKind) -> usize {
        if kind.is_container() && self.count > 0 { 1 } else { 2 }
    }
}

/// An entry of a directory or of an index: two numbers.
pub(super) type PageEntry = [u8; 8];

pub(super) fn page_entry(first: u32, second: u32) -> PageEntry {
    (u64::from(first) << 32 | u64::from(second)).to_be_bytes()
}

#[inline]
pub(super) fn halves(entry: PageEntry) -> (u32, u32) {
    let both = u64::from_be_bytes(entry);
    ((both >> 32) as u32, both as u32)
}

/// The hash of a name in its quotes.
pub(super) fn name_hash(name: &[u8]) -> u32 {
    xxhash_rust::xxh3::xxh3_64(name) as u32
}

/// Where the references of a piece begin.
#[inline]
pub(super) fn references(piece: &[u8]) -> impl Iterator<Item = usize> + '_ {
    memchr::memchr3_iter(ARRAY_MARK, OBJECT_MARK, STRING_MARK, piece)
}

/// What a run or a root adds to the text of its document.
pub(super) fn text_len(piece: &[u8]) -> usize {
    piece.len().saturating_sub(REFERENCE_LEN * references(piece).count())
}
