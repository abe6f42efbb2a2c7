//! The header of a filter: the size of each layer, as Redis computes it, and the bounds on those sizes.
//!
//! ```text
//!   stored        options:u32 expansion:u32 layer…                    little endian
//!   BF.SCANDUMP   items:u64 layers:u32, and then the same
//!   layer         bytes:u64 bits:u64 items:u64 error:f64 bits_per_item:f64 hashes:u32 capacity:u64 0
//! ```
//!
//! Only a primary computes sizes. Replicas get them, so a logarithm that differs between machines does no harm.

use crate::collection::CollectionView;
use crate::command::failure::CommandFailure;
use crate::record::MAX_VALUE_LEN;

/// The name of the header's element.
pub(super) const HEADER: &[u8] = b"";
/// These two bound the work for one item.
const MOST_LAYERS: usize = 256;
const MOST_HASHES: u32 = 320;
/// The capacities of all layers add up to a signed number.
const MOST_CAPACITY: u64 = 1 << 48;
const LAYER_BYTES: usize = 53;

/// Redis's options for sizes that are no powers of two, and for hashes of 64 bits. Its oldest filters lack them.
const USUAL_OPTIONS: u32 = 1 | 4;
const NOT_SCALING: u32 = 8;
/// The square of ln 2, with as many digits as give the sizes of Redis.
const LN_2_SQUARED: f64 = 0.480_453_013_918_201;

const DAMAGED: CommandFailure =
    CommandFailure::Text("ERR the elements of this key are no Bloom filter; delete it, or restore it again");
const TOO_LARGE: &str = "ERR the filter would be larger than 'max_value', or than a core's share of 'maxmemory'; \
                         raise these, or spread the items over several filters";
const TOO_EXACT: &str = "ERR the filter would need more than 320 hashes for an item; use a higher error rate";
const TOO_MANY_LAYERS: &str =
    "ERR the filter has 256 sub-filters, and gets no more; use a higher capacity or expansion";
const FULL: &str = "ERR non scaling filter is full";

/// What a client asks of a new filter.
#[derive(Clone, Copy, Debug)]
pub(super) struct FilterTerms {
    pub(super) error: f64,
    pub(super) capacity: u64,
    /// With 0 it does not scale.
    pub(super) expansion: u32,
    pub(super) scales: bool,
}

impl FilterTerms {
    pub(super) const DEFAULT: FilterTerms = FilterTerms { error: 0.01, capacity: 100, expansion: 2, scales: true };
}

/// One array of bits.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct FilterLayer {
    pub(super) capacity: u64,
    pub(super) error: f64,
    pub(super) hashes: u32,
    pub(super) bits_per_item: f64,
    /// A multiple of 8.
    pub(super) bits: u64,
    pub(super) items: u64,
}

impl FilterLayer {
    /// An empty layer of at most so many bytes.
    fn new(capacity: u64, error: f64, room: usize) -> Result<FilterLayer, &'static str> {
        let bits_per_item = -error.ln() / LN_2_SQUARED;
        let hashes = (std::f64::consts::LN_2 * bits_per_item).ceil() as u32;
        let bits = ((capacity as f64 * bits_per_item) as u64).max(1).checked_next_multiple_of(64);
        let bits = bits.filter(|bits| bits / 8 <= room.min(MAX_VALUE_LEN) as u64 && capacity <= MOST_CAPACITY);
        (hashes <= MOST_HASHES).then_some(()).ok_or(TOO_EXACT)?;
        Ok(FilterLayer { capacity, error, hashes, bits_per_item, bits: bits.ok_or(TOO_LARGE)?, items: 0 })
    }

    pub(super) fn bytes(&self) -> usize {
        (self.bits / 8) as usize
    }

    fn is_sound(&self) -> bool {
        (1..=MOST_CAPACITY).contains(&self.capacity)
            && self.items <= MOST_CAPACITY
            && self.error > 0.0
            && self.error < 1.0
            && (1..=MOST_HASHES).contains(&self.hashes)
            && self.bits.is_multiple_of(8)
            && (1..=MAX_VALUE_LEN as u64).contains(&(self.bits / 8))
    }

    fn parse(bytes: &[u8; LAYER_BYTES]) -> Option<FilterLayer> {
        let word = |at: usize| u64::from_le_bytes(*bytes[at..].first_chunk().expect("it lies within a layer"));
        let (error, bits_per_item) = (f64::from_bits(word(24)), f64::from_bits(word(32)));
        let (bits, items, hashes, capacity) = (word(8), word(16), word(40) as u32, word(44));
        let layer = FilterLayer { capacity, error, hashes, bits_per_item, bits, items };
        (word(0) == bits / 8 && bytes[LAYER_BYTES - 1] == 0).then_some(layer)
    }

    fn write(&self, to: &mut Vec<u8>) {
        let words = [self.bits / 8, self.bits, self.items, self.error.to_bits(), self.bits_per_item.to_bits()];
        to.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
        to.extend(self.hashes.to_le_bytes());
        to.extend(self.capacity.to_le_bytes());
        to.push(0);
    }
}

/// All of a filter but its bits. It has a layer at least, and keeps all bounds.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct FilterHeader {
    pub(super) scales: bool,
    pub(super) expansion: u32,
    pub(super) layers: Vec<FilterLayer>,
}

impl FilterHeader {
    /// Of a new filter of at most so many bytes.
    pub(super) fn new(terms: FilterTerms, most_bytes: usize) -> Result<FilterHeader, CommandFailure> {
        let scales = terms.scales && terms.expansion > 0;
        // The errors of all layers add up to the one that was asked for.
        let first = FilterLayer::new(terms.capacity, terms.error * if scales { 0.5 } else { 1.0 }, most_bytes);
        Ok(FilterHeader { scales, expansion: terms.expansion, layers: vec![first.map_err(CommandFailure::Text)?] })
    }

    /// `None` if these make no sense, or are beyond the bounds.
    pub(super) fn checked(options: u32, expansion: u32, layers: Vec<FilterLayer>) -> Option<FilterHeader> {
        let header = FilterHeader { scales: options & NOT_SCALING == 0, expansion, layers };
        let is_sound = header.options() == options
            && (expansion > 0 || !header.scales)
            && (1..=MOST_LAYERS).contains(&header.layers.len())
            && header.layers.iter().all(FilterLayer::is_sound)
            && header.bytes() <= MAX_VALUE_LEN;
        is_sound.then_some(header)
    }

    /// Of a stored filter.
    pub(super) fn of(view: CollectionView<'_>) -> Result<FilterHeader, CommandFailure> {
        view.get(HEADER).and_then(|element| FilterHeader::parse(element.value)).ok_or(DAMAGED)
    }

    fn parse(bytes: &[u8]) -> Option<FilterHeader> {
        let (options, bytes) = bytes.split_first_chunk()?;
        let (expansion, bytes) = bytes.split_first_chunk()?;
        let (layers, []) = bytes.as_chunks() else { return None };
        let layers = layers.iter().take(MOST_LAYERS + 1).map(FilterLayer::parse).collect::<Option<_>>()?;
        FilterHeader::checked(u32::from_le_bytes(*options), u32::from_le_bytes(*expansion), layers)
    }

    /// Of the first chunk of `BF.SCANDUMP`.
    pub(super) fn of_dump(bytes: &[u8]) -> Option<FilterHeader> {
        FilterHeader::parse(bytes.get(12..)?).filter(|header| header.dumped() == bytes)
    }

    pub(super) fn stored(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(8 + LAYER_BYTES * self.layers.len());
        bytes.extend_from_slice([self.options(), self.expansion].map(u32::to_le_bytes).as_flattened());
        self.layers.iter().for_each(|layer| layer.write(&mut bytes));
        bytes
    }

    pub(super) fn dumped(&self) -> Vec<u8> {
        [&self.items().to_le_bytes()[..], &(self.layers.len() as u32).to_le_bytes(), &self.stored()].concat()
    }

    pub(super) fn options(&self) -> u32 {
        USUAL_OPTIONS | if self.scales { 0 } else { NOT_SCALING }
    }

    pub(super) fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    /// The bytes of all bits, be they stored or not.
    pub(super) fn bytes(&self) -> usize {
        self.layers.iter().map(FilterLayer::bytes).sum()
    }

    pub(super) fn check_size(&self, most_bytes: usize) -> Result<(), CommandFailure> {
        if self.bytes() <= most_bytes { Ok(()) } else { Err(CommandFailure::Text(TOO_LARGE)) }
    }

    /// The layer of a byte among those of all layers, and its place there.
    pub(super) fn place_of(&self, mut byte: usize) -> Option<(usize, usize)> {
        for (number, layer) in self.layers.iter().enumerate() {
            let Some(later) = byte.checked_sub(layer.bytes()) else { return Some((number, byte)) };
            byte = later;
        }
        None
    }

    /// Counts a new item in the last layer, which it adds first if that is needed. Returns the number of that layer,
    /// or the error for the item.
    pub(super) fn count_item(&mut self, most_bytes: usize) -> Result<usize, &'static str> {
        let last = self.layers[self.layers.len() - 1];
        if last.items >= last.capacity {
            self.scales.then_some(()).ok_or(FULL)?;
            (self.layers.len() < MOST_LAYERS).then_some(()).ok_or(TOO_MANY_LAYERS)?;
            let room = most_bytes.min(MAX_VALUE_LEN).saturating_sub(self.bytes());
            let capacity = last.capacity.saturating_mul(self.expansion.into());
            self.layers.push(FilterLayer::new(capacity, last.error * 0.5, room)?);
        }
        let number = self.layers.len() - 1;
        self.layers[number].items += 1;
        Ok(number)
    }
}
