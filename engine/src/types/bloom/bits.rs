//! Which bits an item has, and where they are stored.
//!
//! The bytes of a layer are cut into *pages*, and each is an element: its name is the layer's number in one byte, and
//! its own in three, big endian. A page exists once it has a bit, so a new filter takes no time and little memory.
//! Bytes that no element has are zeros.
//!
//! Not here: the sizes of layers (`header.rs`).

use std::collections::BTreeMap;
use std::ops::Range;

use super::header::{FilterHeader, FilterLayer, HEADER};
use crate::buffer::make_room;
use crate::collection::{CollectionDraft, CollectionEditor, CollectionView, Element};
use crate::work::{STEP_BYTES, WorkMeter};

/// The first bit of a page logs all of it, so pages are short. With its name, the length of one fits a leaf's byte.
pub(super) const PAGE_BYTES: usize = 248;
/// What a page takes in a leaf or in a log, at most.
pub(super) const STORED_PAGE_BYTES: usize = PAGE_BYTES + 8;
/// For up to so many changed bytes of a page, a splice for each is shorter than one for all.
const FEW_BYTES: usize = 12;

const MURMUR: u64 = 0xc6a4_a793_5bd1_e995;

/// Austin Appleby's MurmurHash64A. Unlike that of HyperLogLogs, it has a seed and pauses.
async fn murmur(item: &[u8], seed: u64) -> u64 {
    let (scale, fold) = (|word: u64| word.wrapping_mul(MURMUR), |word: u64| word ^ word >> 47);
    let ((words, tail), mut hash) = (item.as_chunks(), seed ^ scale(item.len() as u64));
    for step in words.chunks(STEP_BYTES / 8) {
        hash = step.iter().fold(hash, |hash, word| scale(hash ^ scale(fold(scale(u64::from_le_bytes(*word))))));
        // Many items of this length must pause, too.
        if step.len() >= STEP_BYTES / 64 {
            WorkMeter::pause().await;
        }
    }
    if !tail.is_empty() {
        hash = scale(hash ^ tail.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(scale(fold(hash)))
}

/// The two numbers from which the bits of an item follow, in every layer.
#[derive(Clone, Copy, Debug)]
pub(super) struct ItemHashes(u64, u64);

impl ItemHashes {
    pub(super) async fn of(item: &[u8]) -> ItemHashes {
        let first = murmur(item, MURMUR).await;
        ItemHashes(first, murmur(item, first).await)
    }

    /// The byte of a layer that has the item's bit of this number, and the mask for that bit.
    fn bit(self, nth: u32, layer: &FilterLayer) -> (usize, u8) {
        let bit = self.0.wrapping_add(self.1.wrapping_mul(nth.into())) % layer.bits;
        ((bit / 8) as usize, 1 << (bit % 8))
    }
}

/// The name of the page with this byte of a layer, as a number.
fn page_of(layer: usize, byte: usize) -> u32 {
    ((layer << 24) | (byte / PAGE_BYTES)) as u32
}

/// Makes a filter without bits of an empty collection.
pub(super) fn begin(editor: &mut CollectionEditor<'_>, header: &FilterHeader) {
    editor.put(Element::pair(HEADER, &header.stored()));
}

/// Gives a layer of such a filter its bytes.
pub(super) async fn fill(draft: &mut CollectionDraft, layer: usize, bytes: &[u8]) {
    let mut meter = WorkMeter::default();
    for (nth, page) in bytes.chunks(PAGE_BYTES).enumerate() {
        if !is_blank(page) {
            draft.put(Element::pair(&page_of(layer, nth * PAGE_BYTES).to_be_bytes(), page));
        }
        meter.tick().await;
    }
}

fn is_blank(page: &[u8]) -> bool {
    *page == [0; PAGE_BYTES][..page.len()]
}

/// These bytes of a layer.
pub(super) fn bytes_of(view: CollectionView<'_>, layer: usize, range: Range<usize>) -> Vec<u8> {
    let (first, end) = (page_of(layer, range.start), range.end.div_ceil(PAGE_BYTES));
    let (rank, skipped) = (view.rank_of(Element::plain(&first.to_be_bytes())), range.start % PAGE_BYTES);
    let mut bytes = vec![0; (end - range.start / PAGE_BYTES) * PAGE_BYTES];
    for element in view.range(rank..rank + bytes.len() / PAGE_BYTES) {
        let Ok(page) = element.name.try_into().map(u32::from_be_bytes) else { continue };
        let Some(to) = bytes.chunks_mut(PAGE_BYTES).nth((page - first) as usize) else { break };
        let len = element.value.len().min(PAGE_BYTES);
        to[..len].copy_from_slice(&element.value[..len]);
    }
    bytes.truncate(skipped + range.len());
    bytes.drain(..skipped);
    bytes
}

/// Copies of the pages that a write changes.
#[derive(Debug, Default)]
pub(super) struct ChangedPages {
    /// By their names: where each is among the copies.
    places: BTreeMap<u32, u32>,
    copies: Vec<[u8; PAGE_BYTES]>,
    /// How many the filter does not have yet.
    pub(super) new: usize,
}

impl ChangedPages {
    pub(super) fn len(&self) -> usize {
        self.copies.len()
    }

    /// Makes the edits, in the filter that they were copied from.
    pub(super) async fn store(self, editor: &mut CollectionEditor<'_>, header: &FilterHeader) {
        let (mut meter, mut changed) = (WorkMeter::default(), Vec::new());
        for (page, place) in self.places {
            let (name, from) = (page.to_be_bytes(), (page & 0xff_ffff) as usize * PAGE_BYTES);
            let len = (header.layers[(page >> 24) as usize].bytes() - from).min(PAGE_BYTES);
            let (new, view) = (&self.copies[place as usize][..len], editor.view());
            let old = view.get(&name).map(|old| old.value).filter(|old| old.len() == len);
            changed.clear();
            changed.extend(old.iter().flat_map(|old| (0..len).filter(|at| old[*at] != new[*at])).take(FEW_BYTES + 1));
            if is_blank(new) {
                editor.remove(&name);
            } else if old.is_some() && changed.len() <= FEW_BYTES {
                for &at in &changed {
                    editor.splice(&name, at..at + 1, &new[at..=at]);
                    meter.tick().await;
                }
            } else {
                editor.revise(&name, new);
            }
            meter.tick().await;
        }
    }
}

/// The bits of a filter. It changes only copies, so a write can still be refused when all of it is known.
#[derive(Debug)]
pub(super) struct FilterBits<'a> {
    stored: CollectionView<'a>,
    pub(super) changed: ChangedPages,
}

impl<'a> FilterBits<'a> {
    pub(super) fn new(stored: CollectionView<'a>) -> FilterBits<'a> {
        FilterBits { stored, changed: ChangedPages::default() }
    }

    fn byte(&self, layer: usize, byte: usize) -> u8 {
        let page = page_of(layer, byte);
        let bytes = match self.changed.places.get(&page) {
            Some(place) => &self.changed.copies[*place as usize],
            None => self.stored.get(&page.to_be_bytes()).map_or(&[][..], |page| page.value),
        };
        bytes.get(byte % PAGE_BYTES).copied().unwrap_or(0)
    }

    /// The bytes of a layer from this one to the end of its page.
    fn bytes_mut(&mut self, layer: usize, byte: usize) -> &mut [u8] {
        let (ChangedPages { places, copies, new }, page) = (&mut self.changed, page_of(layer, byte));
        let place = *places.entry(page).or_insert_with(|| {
            let (mut copy, old) = ([0; PAGE_BYTES], self.stored.get(&page.to_be_bytes()));
            copy.iter_mut().zip(old.map_or(&[][..], |old| old.value)).for_each(|(to, from)| *to = *from);
            *new += usize::from(old.is_none());
            copies.push(copy);
            copies.len() as u32 - 1
        });
        &mut copies[place as usize][byte % PAGE_BYTES..]
    }

    /// Call it before a page may be changed.
    pub(super) async fn make_room(&mut self) {
        make_room(&mut self.changed.copies, 1).await;
    }

    /// Whether any layer has all bits of an item.
    pub(super) async fn has(&self, header: &FilterHeader, item: ItemHashes, meter: &mut WorkMeter) -> bool {
        'layers: for (number, layer) in header.layers.iter().enumerate().rev() {
            for nth in 0..layer.hashes {
                meter.tick().await;
                let (byte, mask) = item.bit(nth, layer);
                if self.byte(number, byte) & mask == 0 {
                    continue 'layers;
                }
            }
            return true;
        }
        false
    }

    /// Sets the bits of an item in the layer of this number.
    pub(super) async fn set(&mut self, number: usize, layer: &FilterLayer, item: ItemHashes, meter: &mut WorkMeter) {
        for nth in 0..layer.hashes {
            meter.tick().await;
            self.make_room().await;
            let (byte, mask) = item.bit(nth, layer);
            self.bytes_mut(number, byte)[0] |= mask;
        }
    }

    /// Writes the first of these bytes at a place of a layer, up to the end of its page. Returns how many.
    pub(super) fn overwrite(&mut self, layer: usize, byte: usize, bytes: &[u8]) -> usize {
        let (bytes, page) = (&bytes[..bytes.len().min(PAGE_BYTES - byte % PAGE_BYTES)], page_of(layer, byte));
        if !is_blank(bytes) || self.changed.places.contains_key(&page) || self.stored.get(&page.to_be_bytes()).is_some()
        {
            self.bytes_mut(layer, byte)[..bytes.len()].copy_from_slice(bytes);
        }
        bytes.len()
    }
}
