//! A leaf: elements packed into one block of bytes. It is a small collection, or a part of a tree.
//!
//! ```text
//!   +--------+--------+ - - - +-----------------+ - - - - - - - +-----------+-------+
//!   | body 0 | body 1 | gap   | a length each   | a tag each    | count:u16 | flags |
//!   +--------+--------+ - - - +-----------------+ - - - - - - - +-----------+-------+
//!                               1 byte, or 4      if names are                 high four bits: the kind
//!                                                 hashed
//! ```
//!
//! The directory is at the end, so an append moves no body. A lookup searches the tags, adds up lengths, and reads one
//! body. A tag is a byte of an unseeded hash: names with equal tags cost a walk through one leaf, no more. In a record
//! there is no gap. Cold files have the bytes of records, so these are a stored format.
//!
//! A leaf in memory of its own has four more bytes at its end, which no record gets: where its bodies end. So lengths
//! are added up from the nearer end, and the first and the last element cost no sum.

use std::ops::Range;
use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64;

use super::{CollectionKind, Element, PutOutcome};
use crate::Millis;
use crate::buffer::{LONG, ReadyMemory};
use crate::kind::ElementShape;
use crate::record::{byte_sum, prefetch};
use crate::work::count_touch;

const TAGGED: u8 = 1;
/// A length has four bytes.
const WIDE: u8 = 2;
/// A field may have a deadline.
const DEADLINES: u8 = 4;
const TRAILER: usize = 3;
/// The counters of an `Arc`.
pub(super) const ARC_HEAD: usize = 16;
/// Behind the trailer of a [`Leaf`].
const USED: usize = size_of::<u32>();
/// What a [`Leaf`] takes besides the bytes of its view.
pub(super) const LEAF_OVERHEAD: usize = ARC_HEAD + USED;

/// An element with more bytes is *long*: it has a leaf to itself, and moves with that leaf instead of being copied.
const LONG_ELEMENT: usize = 16 << 10;

#[inline]
pub(super) fn is_long(element: Element<'_>) -> bool {
    element.name.len() + element.value.len() > LONG_ELEMENT
}

/// To hash a name of megabytes takes milliseconds. No record has one, so its tag is no stored format.
#[inline]
fn tag_of(name: &[u8]) -> u8 {
    if name.len() < LONG { xxh3_64(name) as u8 } else { name.len() as u8 }
}

/// Bytes of a length and of a tag.
#[inline(always)]
fn widths(flags: u8) -> (usize, usize) {
    (if flags & WIDE == 0 { 1 } else { 4 }, usize::from(flags & TAGGED))
}

/// The sum of the last `count` bytes.
#[inline]
fn sum(mut bytes: &[u8], mut count: usize) -> usize {
    /// From the index `n` on, it is a mask for the last `n` of sixteen bytes.
    static MASKS: [[u8; 16]; 2] = [[0; 16], [0xff; 16]];
    let mut total = 0;
    while let Some((rest, last)) = bytes.split_last_chunk() {
        let last = u128::from_le_bytes(*last);
        if count < 16 {
            let mask = MASKS.as_flattened()[count..].first_chunk().expect("sixteen are left");
            return total + byte_sum(last & u128::from_le_bytes(*mask));
        }
        (total, bytes, count) = (total + byte_sum(last), rest, count - 16);
    }
    bytes[bytes.len() - count..].iter().fold(total, |total, len| total + usize::from(*len))
}

/// The place of an element in a leaf, or the end.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeafSpot {
    pub(super) at: usize,
    /// Where its body begins.
    pub(super) offset: usize,
}

/// The place of an element that was found, or else where it belongs.
pub(super) type LeafSearch = Result<LeafSpot, LeafSpot>;

/// The bytes of a leaf, wherever they are.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LeafView<'a> {
    bytes: &'a [u8],
    /// Where the bodies end.
    used: usize,
    /// Where the lengths begin.
    directory: usize,
    count: usize,
    flags: u8,
    kind: CollectionKind,
}

impl<'a> LeafView<'a> {
    /// Of bytes without a gap that this file has written.
    #[inline(always)]
    pub(crate) fn new(bytes: &'a [u8]) -> LeafView<'a> {
        LeafView::with_gap(bytes, 0)
    }

    #[inline(always)]
    pub(super) fn with_gap(bytes: &'a [u8], gap: usize) -> LeafView<'a> {
        let [.., low, high, flags] = *bytes else { unreachable!("a leaf has its trailer") };
        let (count, (len, tag)) = (usize::from(u16::from_le_bytes([low, high])), widths(flags));
        let kind = CollectionKind::of_own_number(flags >> 4);
        let directory = bytes.len() - TRAILER - count * (len + tag);
        LeafView { bytes, used: directory - gap, directory, count, flags, kind }
    }

    /// The bytes of a packed collection without elements.
    pub(crate) fn empty(kind: CollectionKind) -> [u8; TRAILER] {
        [0, 0, (kind as u8) << 4 | u8::from(kind.is_hashed())]
    }

    #[inline]
    pub(super) fn kind(&self) -> CollectionKind {
        self.kind
    }

    #[inline]
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Where the lengths begin.
    #[inline]
    pub(super) fn directory(&self) -> usize {
        self.directory
    }

    /// Whether a field may have a deadline.
    #[inline]
    pub(crate) fn may_have_deadlines(&self) -> bool {
        self.flags & DEADLINES != 0
    }

    /// The bytes before and behind the gap.
    #[inline]
    pub(crate) fn parts(&self) -> [&'a [u8]; 2] {
        [&self.bytes[..self.used], &self.bytes[self.directory..]]
    }

    /// Its bytes without the gap.
    #[inline]
    pub(super) fn needed_bytes(&self) -> usize {
        self.used + self.bytes.len() - self.directory
    }

    /// The bytes of these bodies.
    #[inline(always)]
    fn bytes_of(&self, range: Range<usize>) -> usize {
        match range.len() {
            0 => 0,
            1 => self.body_len(range.start),
            _ => self.bytes_of_many(range),
        }
    }

    #[inline]
    fn bytes_of_many(&self, range: Range<usize>) -> usize {
        match self.flags & WIDE {
            0 => sum(&self.bytes[..self.directory + range.end], range.len()),
            _ => range.map(|at| self.body_len(at)).sum(),
        }
    }

    #[inline(always)]
    pub(super) fn body_len(&self, at: usize) -> usize {
        match self.flags & WIDE {
            0 => usize::from(self.bytes[self.directory + at]),
            _ => u32::from_le_bytes(*self.bytes[self.directory + 4 * at..].first_chunk().expect("a length")) as usize,
        }
    }

    /// The element whose body has these bytes.
    #[inline(always)]
    pub(super) fn element(&self, body: Range<usize>) -> Element<'a> {
        count_touch();
        Element::parse(self.kind, &self.bytes[body]).expect("this file has written it")
    }

    /// The place of an index, which may be that of the end.
    #[inline(always)]
    pub(super) fn spot(&self, at: usize) -> LeafSpot {
        let is_near_start = at <= self.count / 2;
        let bytes = self.bytes_of(if is_near_start { 0..at } else { at..self.count });
        LeafSpot { at, offset: if is_near_start { bytes } else { self.used - bytes } }
    }

    #[inline(always)]
    pub(super) fn end(&self) -> LeafSpot {
        LeafSpot { at: self.count, offset: self.used }
    }

    #[inline(always)]
    pub(super) fn on(&self, LeafSpot { at, offset }: LeafSpot) -> Element<'a> {
        self.element(offset..offset + self.body_len(at))
    }

    #[inline]
    pub(super) fn at(&self, at: usize) -> Element<'a> {
        self.on(self.spot(at))
    }

    /// In a stream: whether the element belongs behind the last one, which is there.
    #[inline]
    pub(super) fn ends_before(&self, element: Element<'_>) -> bool {
        self.count > 0 && self.at(self.count - 1).order(&element, self.kind).is_lt()
    }

    #[inline]
    fn tags(&self) -> &'a [u8] {
        &self.bytes[self.directory + self.count * widths(self.flags).0..self.bytes.len() - TRAILER]
    }

    pub(super) fn entries(self) -> impl Iterator<Item = LeafEntry<'a>> {
        let (mut rest, tags) = (self.bytes, self.tags());
        (0..self.count).map(move |at| {
            let body;
            (body, rest) = rest.split_at(self.body_len(at));
            LeafEntry { body, tag: tags.get(at).copied().unwrap_or(0), flags: self.flags, alone_in: None, key: None }
        })
    }

    pub(super) fn iter(self) -> impl Iterator<Item = Element<'a>> {
        self.entries().map(move |entry| entry.element(self.kind))
    }

    /// Looks for the element of a name.
    #[inline]
    pub(super) fn find(&self, name: &[u8]) -> LeafSearch {
        self.locate(Element::plain(name))
    }

    /// The same by name if there are tags, and else by order.
    #[inline]
    pub(super) fn locate(&self, element: Element<'_>) -> LeafSearch {
        if self.flags & TAGGED == 0 {
            return self.search(element);
        }
        let mut candidates = memchr::memchr_iter(tag_of(element.name), self.tags()).map(|at| self.spot(at));
        candidates.find(|spot| self.on(*spot).name == element.name).ok_or(self.end())
    }

    /// The same among sorted elements.
    pub(super) fn search(&self, element: Element<'_>) -> LeafSearch {
        if self.kind.shape() == ElementShape::SortedFields && self.ends_before(element) {
            return Err(self.end());
        }
        let mut is_there = false;
        let spot = self.partition_point(|other| {
            let order = other.order(&element, self.kind);
            is_there |= order.is_eq();
            order.is_lt()
        });
        if is_there { Ok(spot) } else { Err(spot) }
    }

    #[inline]
    pub(super) fn partition_point(&self, mut is_before: impl FnMut(Element<'a>) -> bool) -> LeafSpot {
        let (mut low, mut high, mut offset) = (0, self.count, 0);
        while low < high {
            let middle = (low + high) / 2;
            let from = offset + self.bytes_of(low..middle);
            let to = from + self.body_len(middle);
            match is_before(self.element(from..to)) {
                true => (low, offset) = (middle + 1, to),
                false => high = middle,
            }
        }
        LeafSpot { at: low, offset }
    }

    /// When the first field expires; `Millis::MAX` if none does.
    #[inline]
    pub(super) fn earliest_deadline(&self) -> Millis {
        if self.flags & DEADLINES == 0 {
            return Millis::MAX;
        }
        self.iter().map(|field| field.deadline()).filter(|at| *at != 0).min().unwrap_or(Millis::MAX)
    }
}

/// An element on its way from one leaf to another.
#[derive(Clone, Copy, Debug)]
pub(super) struct LeafEntry<'a> {
    pub(super) body: &'a [u8],
    tag: u8,
    /// Those of its leaf.
    flags: u8,
    /// The leaf of a long element.
    alone_in: Option<&'a Leaf>,
    /// Its place in the order of a tree, once a split has hashed its name.
    pub(super) key: Option<u64>,
}

impl<'a> LeafEntry<'a> {
    pub(super) fn element(&self, kind: CollectionKind) -> Element<'a> {
        count_touch();
        Element::parse(kind, self.body).expect("this file has written it")
    }

    /// The flags that a leaf needs for it.
    fn own_flags(&self) -> u8 {
        self.flags & !WIDE | if self.body.len() > 0xff { WIDE } else { 0 }
    }
}

fn flags_of(entries: &[LeafEntry<'_>]) -> u8 {
    entries.iter().fold(0, |flags, entry| flags | entry.own_flags())
}

/// The bytes that a leaf of these entries needs.
pub(super) fn bytes_for(entries: &[LeafEntry<'_>]) -> usize {
    let (width, tag) = widths(flags_of(entries));
    entries.iter().map(|entry| entry.body.len() + width + tag).sum::<usize>() + TRAILER
}

/// The memory of a leaf that needs so many bytes. Allocators have four sizes for each power of two.
fn allocated(bytes: usize) -> usize {
    let step = ((bytes + LEAF_OVERHEAD).next_power_of_two() / 8).clamp(16, 4096);
    (bytes + LEAF_OVERHEAD).next_multiple_of(step)
}

/// How many of the first entries make the leaf that wastes least, if each leaf costs `overhead` bytes more. It is a
/// number that `may_end` allows, and never all.
pub(super) fn tightest_prefix(
    entries: &[LeafEntry<'_>],
    overhead: usize,
    may_end: impl Fn(usize) -> bool,
) -> Option<usize> {
    let (mut bodies, mut flags, mut best) = (0, 0, None);
    for (count, entry) in (1..entries.len()).zip(entries) {
        (bodies, flags) = (bodies + entry.body.len(), flags | entry.own_flags());
        let (width, tag) = widths(flags);
        let (cost, held) = (allocated(bodies + count * (width + tag) + TRAILER) + overhead, bodies + count);
        if best.is_none_or(|(_, least, of)| cost * of <= least * held) && may_end(count) {
            best = Some((count, cost, held));
        }
    }
    best.map(|(count, ..)| count)
}

/// A leaf in memory of its own. A change copies it if it has clones.
#[derive(Clone, Debug)]
pub(super) struct Leaf(Arc<[u8]>);

impl Leaf {
    pub(super) fn empty(kind: CollectionKind, is_tagged: bool) -> Leaf {
        Leaf(Arc::new([0, 0, (kind as u8) << 4 | u8::from(is_tagged), 0, 0, 0, 0]))
    }

    /// Zeros. The rest of the allocation is free to use.
    fn with_room(bytes: usize) -> Leaf {
        static ZEROS: [u8; 16 << 10] = [0; _];
        let room = allocated(bytes) - ARC_HEAD;
        Leaf(ZEROS.get(..room).map_or_else(|| std::iter::repeat_n(0, room).collect(), Arc::from))
    }

    pub(super) fn copy_of(view: LeafView<'_>) -> Leaf {
        Leaf::copy_with(view, 0)
    }

    fn copy_with(view: LeafView<'_>, least_bytes: usize) -> Leaf {
        let mut leaf = Leaf::with_room(view.needed_bytes().max(least_bytes));
        leaf.load(view);
        leaf
    }

    /// Becomes a copy of another leaf.
    #[inline]
    pub(super) fn load(&mut self, view: LeafView<'_>) {
        let [bodies, directory] = view.parts();
        if self.0.len() < bodies.len() + directory.len() + USED {
            *self = Leaf::with_room(bodies.len() + directory.len());
        }
        let bytes = self.bytes_mut(bodies.len());
        let end = bytes.len() - directory.len();
        bytes[..bodies.len()].copy_from_slice(bodies);
        bytes[end..].copy_from_slice(directory);
    }

    /// Its bytes, in which the bodies will end at `used`.
    #[inline(always)]
    fn bytes_mut(&mut self, used: usize) -> &mut [u8] {
        let (bytes, end) = Arc::make_mut(&mut self.0).split_last_chunk_mut().expect("a leaf has its end");
        *end = u32::try_from(used).expect("a name and a value have 1 GiB at most").to_le_bytes();
        bytes
    }

    /// A leaf of these entries, which are one at least.
    pub(super) fn of(entries: &[LeafEntry<'_>]) -> Leaf {
        match entries {
            [LeafEntry { alone_in: Some(leaf), .. }] => Leaf::clone(leaf),
            _ => Leaf::with_flags(entries, flags_of(entries)),
        }
    }

    /// A leaf for the same tree that has only this element.
    pub(super) fn sibling_with(&self, element: Element<'_>, ready: &mut ReadyMemory) -> Leaf {
        let mut leaf = Leaf::empty(self.view().kind, self.view().flags & TAGGED != 0);
        if let Some(block) = ready.take_block(element.name.len() + element.value.len()) {
            leaf.widen();
            let empty = std::mem::replace(&mut leaf, Leaf(block));
            leaf.load(empty.view());
        }
        leaf.insert(0, element);
        leaf
    }

    pub(super) fn entries(&self) -> Vec<LeafEntry<'_>> {
        let alone_in = self.has_long_element().then_some(self);
        self.view().entries().map(|entry| LeafEntry { alone_in, ..entry }).collect()
    }

    #[inline]
    pub(super) fn has_long_element(&self) -> bool {
        self.0.len() > LONG_ELEMENT && self.view().len() == 1 && self.view().body_len(0) > LONG_ELEMENT
    }

    fn with_flags(entries: &[LeafEntry<'_>], flags: u8) -> Leaf {
        let ((width, tag), count) = (widths(flags), entries.len());
        let directory = count * (width + tag) + TRAILER;
        let used = entries.iter().map(|entry| entry.body.len()).sum();
        let mut leaf = Leaf::with_room(used + directory);
        let bytes = leaf.bytes_mut(used);
        let (lens, mut offset) = (bytes.len() - directory, 0);
        for (at, entry) in entries.iter().enumerate() {
            bytes[offset..offset + entry.body.len()].copy_from_slice(entry.body);
            offset += entry.body.len();
            describe(&mut bytes[lens..], flags, (at, count), entry.body.len(), || entry.tag);
        }
        close(bytes, count, flags);
        leaf
    }

    #[inline]
    pub(super) fn memory_bytes(&self) -> usize {
        self.0.len() + ARC_HEAD
    }

    pub(super) fn address(&self) -> usize {
        self.0.as_ptr().addr()
    }

    /// The same in other memory, with its address and bytes; `None` if a clone would keep the present memory.
    pub(super) fn moved(&self) -> Option<(Leaf, usize, usize)> {
        let new = (!self.is_shared()).then(|| Leaf(Arc::from(&self.0[..])))?;
        let address = new.address();
        Some((new, address, self.memory_bytes()))
    }

    /// Whether a change copies it.
    #[inline]
    pub(super) fn is_shared(&self) -> bool {
        Arc::strong_count(&self.0) > 1
    }

    /// Begins to load its counters and so many of its last bytes, so that their cache misses overlap.
    #[inline]
    pub(super) fn prefetch(&self, last: usize) {
        let Range { start, end } = self.0.as_ptr_range();
        prefetch(start.wrapping_sub(ARC_HEAD));
        (0..last.min(self.0.len()).div_ceil(64)).for_each(|line| prefetch(end.wrapping_sub(1 + 64 * line)));
    }
}

impl LeafMemory for Leaf {
    #[inline(always)]
    fn view(&self) -> LeafView<'_> {
        let (bytes, used) = self.0.split_last_chunk().expect("a leaf has its end");
        LeafView { used: u32::from_le_bytes(*used) as usize, ..LeafView::new(bytes) }
    }

    #[inline]
    fn room_for(&mut self, needed: usize, used: usize) -> &mut [u8] {
        if needed + USED > self.0.len() {
            *self = Leaf::copy_with(self.view(), needed);
        }
        self.bytes_mut(used)
    }

    #[cold]
    fn widen(&mut self) {
        *self = Leaf::with_flags(&self.view().entries().collect::<Vec<_>>(), self.view().flags | WIDE);
    }
}

/// Where a leaf is edited: in memory of its own, or in a record.
pub(super) trait LeafMemory: Sized {
    fn view(&self) -> LeafView<'_>;

    /// Its bytes, with a longer gap if they were fewer than `needed`. The caller makes of them a leaf that needs so
    /// many, and whose bodies end at `used`.
    fn room_for(&mut self, needed: usize, used: usize) -> &mut [u8];

    /// Gives each length four bytes.
    fn widen(&mut self);

    #[inline]
    fn insert(&mut self, at: usize, element: Element<'_>) {
        self.put(Err(self.view().spot(at)), element, &mut |_| {});
    }

    #[inline]
    fn cut(&mut self, range: Range<usize>) {
        splice(self, (self.view().spot(range.start), range.len()), None, 0);
    }

    /// Puts an element at the place that a search has found. `old` sees one that it replaces.
    #[inline]
    fn put(&mut self, place: LeafSearch, element: Element<'_>, old: &mut dyn FnMut(Element<'_>)) -> PutOutcome {
        let view = self.view();
        let (replaced, outcome) = match place.map(|spot| (spot, view.on(spot))) {
            Ok((_, known)) if known == element => return PutOutcome::Same,
            Ok((spot, known)) => {
                old(known);
                ((spot, 1), PutOutcome::Replaced)
            }
            Err(spot) => ((spot, 0), PutOutcome::Added),
        };
        let flag = if view.kind == CollectionKind::Hash && element.deadline() != 0 { DEADLINES } else { 0 };
        element.with_body(view.kind, |body| splice(self, replaced, Some(body), flag));
        outcome
    }

    /// Writes over bytes that the value of a name has, and moves nothing. Returns the index of the element.
    fn overwrite(&mut self, name: &[u8], offset: usize, bytes: &[u8]) -> usize {
        let view = self.view();
        let spot = view.find(name).expect("the caller has found it");
        let from = spot.offset + view.body_len(spot.at) - view.on(spot).value.len() + offset;
        let (needed, used) = (view.needed_bytes(), view.used);
        self.room_for(needed, used)[from..from + bytes.len()].copy_from_slice(bytes);
        spot.at
    }

    /// Removes the element that a search has found, which `old` sees.
    #[inline]
    fn remove(&mut self, place: LeafSearch, old: &mut dyn FnMut(Element<'_>)) -> bool {
        let Ok(spot) = place else { return false };
        old(self.view().on(spot));
        splice(self, (spot, 1), None, 0);
        true
    }
}

/// Removes so many elements from a spot on. A body takes their place; it replaces one of its own name at most.
#[inline(always)]
fn splice(leaf: &mut impl LeafMemory, (spot, count): (LeafSpot, usize), body: Option<[&[u8]; 3]>, flag: u8) {
    count_touch();
    let len = body.map_or(0, |[head, name, value]| head.len() + name.len() + value.len());
    if len > 0xff && leaf.view().flags & WIDE == 0 {
        leaf.widen();
    }
    let (view, range, added) = (leaf.view(), spot.at..spot.at + count, usize::from(body.is_some()));
    let (flags, before, (width, tag)) = (view.flags | flag, view.count, widths(view.flags));
    let (from, to, used) = (spot.offset, spot.offset + view.bytes_of(range.clone()), view.used);
    let (after, used_after) = (before - count + added, used - (to - from) + len);
    let bytes = leaf.room_for(used_after + after * (width + tag) + TRAILER, used_after);
    if to != from + len && to != used {
        bytes.copy_within(to..used, from + len);
    }
    // The tags behind the range stay. Two pieces move: the lengths before it, and all from there to its tags.
    let end = bytes.len() - TRAILER;
    let (old, new) = (end - before * (width + tag), end - after * (width + tag));
    if old != new {
        let first = (old..old + range.start * width, new);
        let second = (old + range.end * width..end - (before - range.start) * tag, new + (range.start + added) * width);
        let (sooner, later) = if new < old { (first, second) } else { (second, first) };
        for (piece, start) in [sooner, later] {
            if !piece.is_empty() && piece.start != start {
                bytes.copy_within(piece, start);
            }
        }
    }
    if let Some([head, name, value]) = body {
        let mut rest = &mut bytes[from..from + len];
        for part in [head, name, value].into_iter().filter(|part| !part.is_empty()) {
            rest.split_off_mut(..part.len()).expect("the parts are the body").copy_from_slice(part);
        }
        if old != new || to != from + len {
            describe(&mut bytes[new..], flags, (range.start, after), len, || tag_of(name));
        }
    }
    close(bytes, after, flags);
}

/// Writes the length and the tag of one of so many elements.
#[inline]
fn describe(directory: &mut [u8], flags: u8, (at, count): (usize, usize), len: usize, tag: impl FnOnce() -> u8) {
    match flags & WIDE {
        0 => directory[at] = len as u8,
        _ => directory[4 * at..][..4].copy_from_slice(&(len as u32).to_le_bytes()),
    }
    if flags & TAGGED != 0 {
        directory[count * widths(flags).0 + at] = tag();
    }
}

#[inline]
fn close(bytes: &mut [u8], count: usize, flags: u8) {
    let [low, high] = u16::try_from(count).expect("a leaf is split long before").to_le_bytes();
    *bytes.last_chunk_mut().expect("a leaf has room for its trailer") = [low, high, flags];
}
