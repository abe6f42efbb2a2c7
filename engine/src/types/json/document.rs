//! Reads a stored document: the children of its values, and their text.
//!
//! `APPLYEDITS` and `RESTORE` can store any elements. So each loop here advances or fails, each recursion counts its
//! depth, and all work is metered: a malformed document gives an error or nonsense, and nothing worse.
//!
//! Not here: the format (`layout.rs`), and paths (`select.rs`).

use super::canonical::{JsonKind, JsonNumber, inside, take_child, unescape};
use super::layout::{
    JsonNode, LONGEST_PIECE, NodeHead, PageEntry, PieceClass, REFERENCE_LEN, ROOT, TOTALS, halves, name_hash,
    page_entry, references,
};
use super::meter::{CHILD_TIME, DAMAGED, JsonMeter, JsonResult, MOST_DEPTH, NestedWork};
use crate::collection::{CollectionView, Element};

/// What it costs to find an element.
pub(super) const LOOKUP_WORK: usize = 128;
/// No directory is higher.
const MOST_HEIGHT: u32 = 32;

/// The elements of a document.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonDocument<'a>(pub(super) CollectionView<'a>);

/// The place of a child in its container; places ascend in the order of the children. It is the child's number, except
/// in an object that is a node: there the high half is the label of a run, and the low half the number in that run.
pub(super) type ChildPlace = u64;

/// An item or a member.
#[derive(Clone, Copy, Debug)]
pub(super) struct JsonChild<'a> {
    pub(super) place: ChildPlace,
    /// In its quotes; empty for an item.
    pub(super) name: &'a [u8],
    pub(super) value: &'a [u8],
}

/// A run of an array, and the way to it.
#[derive(Debug, Default)]
pub(super) struct FoundRun {
    /// From the top: the label of each page, and the number of the entry in it.
    pub(super) pages: Vec<(u32, usize)>,
    pub(super) label: u32,
    /// The index of its first item, and the number of its items.
    pub(super) first: u64,
    pub(super) count: u32,
}

impl<'a> JsonDocument<'a> {
    /// The whole text, if the document is one element.
    #[inline]
    pub(super) fn short_text(self) -> Option<&'a [u8]> {
        let is_text = |root: &Element<'_>| root.value.len() <= LONGEST_PIECE && root.value.first() > Some(&b' ');
        self.0.at(0).filter(|root| self.0.len() == 1 && root.name == ROOT && is_text(root)).map(|root| root.value)
    }

    pub(super) fn root(self) -> JsonResult<&'a [u8]> {
        self.piece(ROOT)
    }

    /// The length of its text, and the number of its next node.
    pub(super) fn totals(self) -> (usize, u64) {
        match self.0.get(TOTALS).map(|totals| totals.value.as_chunks().0) {
            Some(&[len, next]) => (u64::from_be_bytes(len).min(u32::MAX.into()) as usize, u64::from_be_bytes(next)),
            _ => (self.root().map_or(0, <[u8]>::len), 1),
        }
    }

    pub(super) fn piece(self, name: &[u8]) -> JsonResult<&'a [u8]> {
        checked(self.0.get(name).ok_or(DAMAGED)?.value)
    }

    pub(super) fn head(self, node: JsonNode) -> JsonResult<NodeHead> {
        NodeHead::parse(self.piece(node.name(PieceClass::Head, 0).bytes())?).ok_or(DAMAGED)
    }

    pub(super) fn run(self, node: JsonNode, label: u32) -> JsonResult<&'a [u8]> {
        self.piece(node.run_name(label).bytes())
    }

    pub(super) fn directory_page(self, node: JsonNode, label: u32) -> JsonResult<&'a [PageEntry]> {
        Ok(self.piece(node.name(PieceClass::Directory, label.into()).bytes())?.as_chunks().0)
    }

    /// The first piece of a class whose label is not below this one.
    pub(super) fn piece_from(
        self,
        node: JsonNode,
        class: PieceClass,
        label: u64,
    ) -> JsonResult<Option<(u64, &'a [u8])>> {
        if class != PieceClass::Index && label > u32::MAX.into() {
            return Ok(None);
        }
        let name = node.name(class, label);
        let found = self.0.at(self.0.rank_of(Element::plain(name.bytes())));
        found.and_then(|it| Some((name.label_of_sibling(it.name)?, it.value))).map(labelled).transpose()
    }

    /// The last piece of a class whose label is not above this one.
    pub(super) fn piece_until(
        self,
        node: JsonNode,
        class: PieceClass,
        label: u64,
    ) -> JsonResult<Option<(u64, &'a [u8])>> {
        let name = node.name(class, label);
        let rank = self.0.rank_of(Element::plain(name.bytes()));
        let found = self.0.at(rank).filter(|it| it.name == name.bytes()).or_else(|| self.0.at(rank.checked_sub(1)?));
        found.and_then(|it| Some((name.label_of_sibling(it.name)?, it.value))).map(labelled).transpose()
    }

    /// The run of an array that has this index, which is below the array's count.
    pub(super) fn find_run(
        self,
        node: JsonNode,
        head: NodeHead,
        index: u64,
        meter: &mut JsonMeter,
    ) -> JsonResult<FoundRun> {
        if head.height > MOST_HEIGHT || index >= head.count.into() {
            return Err(DAMAGED);
        }
        let mut found = FoundRun { pages: Vec::new(), label: head.top, first: 0, count: head.count };
        for _ in 0..head.height {
            let page = self.directory_page(node, found.label)?;
            let has_index = |entry: &PageEntry| {
                let end = found.first + u64::from(halves(*entry).1);
                found.first = if end > index { found.first } else { end };
                end > index
            };
            let at = page.iter().position(has_index).ok_or(DAMAGED)?;
            found.pages.push((found.label, at));
            (found.label, found.count) = halves(page[at]);
            meter.count(LOOKUP_WORK + at);
        }
        Ok(found)
    }

    /// The next run of a node, with the place of its first child. The `cursor` begins at 0, or at an index of an array.
    fn next_run(
        self,
        node: JsonNode,
        cursor: &mut u64,
        meter: &mut JsonMeter,
    ) -> JsonResult<Option<(ChildPlace, &'a [u8])>> {
        meter.count(2 * LOOKUP_WORK);
        let head = self.head(node)?;
        if node.kind != JsonKind::Array {
            let Some((label, run)) = self.piece_from(node, PieceClass::Run, *cursor)? else { return Ok(None) };
            *cursor = label + 1;
            return Ok(Some((label << 32, run)));
        } else if *cursor >= head.count.into() {
            return Ok(None);
        }
        let found = self.find_run(node, head, *cursor, meter)?;
        *cursor = found.first + u64::from(found.count);
        Ok(Some((found.first, self.run(node, found.label)?)))
    }

    /// The children of a value. A scalar has none.
    pub(super) fn children(self, value: &'a [u8]) -> JsonResult<JsonChildren<'a>> {
        self.items_from(value, 0)
    }

    /// The same from an index of an array.
    pub(super) fn items_from(self, value: &'a [u8], first: u64) -> JsonResult<JsonChildren<'a>> {
        let kind = JsonKind::of(value);
        let node = JsonNode::of(value)?.filter(|_| kind.is_container());
        let rest = if kind.is_container() && node.is_none() { inside(value) } else { &[] };
        Ok(JsonChildren {
            document: self,
            node,
            has_names: kind == JsonKind::Object,
            rest,
            place: 0,
            cursor: first,
            first,
        })
    }

    /// The member of an object that has this name, in its quotes.
    pub(super) async fn member(
        self,
        object: &'a [u8],
        name: &[u8],
        meter: &mut JsonMeter,
    ) -> JsonResult<Option<JsonChild<'a>>> {
        let Some(node) = JsonNode::of(object)? else { return find_member((0, inside(object)), name, meter).await };
        let (hash, index) = (name_hash(name), PieceClass::Index);
        let lowest = u64::from_be_bytes(page_entry(hash, 0));
        let mut page = self.piece_until(node, index, lowest)?;
        if page.is_none() {
            page = self.piece_from(node, index, lowest)?;
        }
        while let Some((label, entries)) = page {
            meter.tick(2 * LOOKUP_WORK + name.len()).await?;
            let entries: &[PageEntry] = entries.as_chunks().0;
            for entry in &entries[entries.partition_point(|entry| halves(*entry).0 < hash)..] {
                let (found_hash, run) = halves(*entry);
                if found_hash != hash {
                    return Ok(None);
                }
                meter.count(LOOKUP_WORK);
                if let Some(found) = find_member((u64::from(run) << 32, self.run(node, run)?), name, meter).await? {
                    return Ok(Some(found));
                }
            }
            page = if label == u64::MAX { None } else { self.piece_from(node, index, label + 1)? };
        }
        Ok(None)
    }

    /// The number of items or members, or of the bytes of a string.
    pub(super) async fn count(self, value: &[u8], meter: &mut JsonMeter) -> JsonResult<usize> {
        if let Some(node) = JsonNode::of(value)? {
            meter.tick(LOOKUP_WORK).await?;
            return Ok(self.head(node)?.count as usize);
        }
        meter.tick(value.len()).await?;
        let (kind, mut rest, mut count) = (JsonKind::of(value), inside(value), 0);
        if kind == JsonKind::String {
            let mut bytes = Vec::new();
            unescape(rest, &mut bytes);
            return Ok(bytes.len());
        }
        while !rest.is_empty() {
            take_child(&mut rest, kind == JsonKind::Object).ok_or(DAMAGED)?;
            count += 1;
        }
        Ok(count)
    }

    /// Appends the bytes that a string stands for.
    pub(super) async fn write_string(
        self,
        string: &[u8],
        bytes: &mut Vec<u8>,
        meter: &mut JsonMeter,
    ) -> JsonResult<()> {
        let (node, mut cursor, mut part) = (JsonNode::of(string)?, 0, Vec::new());
        let mut run = Some(if node.is_some() { &[] } else { inside(string) });
        while let Some(text) = run {
            part.clear();
            unescape(text, &mut part);
            meter.append(bytes, &part).await?;
            run = node.map_or(Ok(None), |node| self.next_run(node, &mut cursor, meter))?.map(|(_, run)| run);
        }
        Ok(())
    }

    /// Appends the whole text of a value.
    pub(super) async fn write_text(self, value: &[u8], text: &mut Vec<u8>, meter: &mut JsonMeter) -> JsonResult<()> {
        match JsonNode::of(value)? {
            Some(node) => self.write_node(node, text, 0, meter).await,
            None => meter.append(text, value).await,
        }
    }

    fn write_node<'b>(
        self,
        node: JsonNode,
        text: &'b mut Vec<u8>,
        depth: usize,
        meter: &'b mut JsonMeter,
    ) -> NestedWork<'b, ()>
    where
        'a: 'b,
    {
        Box::pin(async move {
            if depth > MOST_DEPTH {
                return Err(DAMAGED);
            }
            let ([opening, closing], mut cursor) = (node.kind.ends(), 0);
            meter.append(text, &[opening]).await?;
            while let Some((_, mut rest)) = self.next_run(node, &mut cursor, meter)? {
                while let Some(at) = { references(rest).next() } {
                    meter.append(text, &rest[..at]).await?;
                    self.write_node(JsonNode::of(&rest[at..])?.ok_or(DAMAGED)?, text, depth + 1, meter).await?;
                    rest = &rest[at + REFERENCE_LEN..];
                }
                meter.append(text, rest).await?;
            }
            text.pop_if(|last| node.kind.is_container() && *last == b',');
            text.push(closing);
            Ok(())
        })
    }
}

fn checked(piece: &[u8]) -> JsonResult<&[u8]> {
    if (1..=LONGEST_PIECE).contains(&piece.len()) { Ok(piece) } else { Err(DAMAGED) }
}

fn labelled((label, piece): (u64, &[u8])) -> JsonResult<(u64, &[u8])> {
    Ok((label, checked(piece)?))
}

/// Looks through members, of which the first has this place.
async fn find_member<'a>(
    (mut place, members): (ChildPlace, &'a [u8]),
    wanted: &[u8],
    meter: &mut JsonMeter,
) -> JsonResult<Option<JsonChild<'a>>> {
    let (mut rest, mut found) = (members, None);
    while !rest.is_empty() && found.is_none() {
        let (name, value) = take_child(&mut rest, true).ok_or(DAMAGED)?;
        found = (name == wanted).then_some(JsonChild { place, name, value });
        place += 1;
    }
    meter.tick(members.len() - rest.len()).await?;
    Ok(found)
}

/// The children of a container, in their order.
#[derive(Debug)]
pub(super) struct JsonChildren<'a> {
    document: JsonDocument<'a>,
    node: Option<JsonNode>,
    has_names: bool,
    /// What is left of the present run, and the place of the first child there.
    rest: &'a [u8],
    place: ChildPlace,
    cursor: u64,
    /// Children before this place are left out.
    first: ChildPlace,
}

impl<'a> JsonChildren<'a> {
    pub(super) async fn next(&mut self, meter: &mut JsonMeter) -> JsonResult<Option<JsonChild<'a>>> {
        loop {
            if self.rest.is_empty() {
                let Some(node) = self.node else { return Ok(None) };
                let Some(run) = self.document.next_run(node, &mut self.cursor, meter)? else { return Ok(None) };
                (self.place, self.rest) = run;
            }
            let (before, mut found) = (self.rest.len(), None);
            while found.is_none() && !self.rest.is_empty() {
                let (name, value) = take_child(&mut self.rest, self.has_names).ok_or(DAMAGED)?;
                found = (self.place >= self.first).then_some(JsonChild { place: self.place, name, value });
                self.place = self.place.checked_add(1).ok_or(DAMAGED)?;
            }
            meter.count_time(CHILD_TIME);
            meter.tick(before - self.rest.len()).await?;
            if found.is_some() {
                return Ok(found);
            }
        }
    }
}

/// A value, and the document that has its nodes.
pub(super) type ValueIn<'a> = (JsonDocument<'a>, &'a [u8]);

/// Whether two values are equal. The order of members does not count. With `is_strict`, 1 differs from 1.0.
pub(super) async fn are_equal(
    a: ValueIn<'_>,
    b: ValueIn<'_>,
    is_strict: bool,
    meter: &mut JsonMeter,
) -> JsonResult<bool> {
    match compare_short(a.1, b.1, is_strict)? {
        Some(is_equal) => Ok(is_equal),
        None => compare_long(a, b, (is_strict, 0), meter).await,
    }
}

/// `None` for containers and long strings of one kind.
fn compare_short(a: &[u8], b: &[u8], is_strict: bool) -> JsonResult<Option<bool>> {
    let kinds = [a, b].map(JsonKind::of);
    Ok(if kinds[0].is_number() && kinds[1].is_number() && (kinds[0] == kinds[1] || !is_strict) {
        Some(
            JsonNumber::parse(a)
                .zip(JsonNumber::parse(b))
                .is_some_and(|(a, b)| a.compare(b).is_some_and(|it| it.is_eq())),
        )
    } else if kinds[0] != kinds[1] {
        Some(false)
    } else {
        (!kinds[0].is_container() && JsonNode::of(a)?.is_none() && JsonNode::of(b)?.is_none()).then(|| a == b)
    })
}

fn compare_long<'a>(
    a: ValueIn<'a>,
    b: ValueIn<'a>,
    (is_strict, depth): (bool, usize),
    meter: &'a mut JsonMeter,
) -> NestedWork<'a, bool> {
    Box::pin(async move {
        if depth > MOST_DEPTH {
            return Err(DAMAGED);
        } else if a.0.count(a.1, meter).await? != b.0.count(b.1, meter).await? {
            return Ok(false);
        } else if JsonKind::of(a.1) == JsonKind::String {
            let (mut left, mut right) = (Vec::new(), Vec::new());
            a.0.write_string(a.1, &mut left, meter).await?;
            b.0.write_string(b.1, &mut right, meter).await?;
            return Ok(left == right);
        }
        let (mut ours, mut theirs) = (a.0.children(a.1)?, b.0.children(b.1)?);
        while let Some(our) = ours.next(meter).await? {
            let their = match theirs.next(meter).await? {
                Some(their) if their.name != our.name => b.0.member(b.1, our.name, meter).await?,
                their => their,
            };
            let Some(their) = their else { return Ok(false) };
            let is_equal = match compare_short(our.value, their.value, is_strict)? {
                Some(is_equal) => is_equal,
                None => compare_long((a.0, our.value), (b.0, their.value), (is_strict, depth + 1), meter).await?,
            };
            if !is_equal {
                return Ok(false);
            }
        }
        Ok(true)
    })
}
