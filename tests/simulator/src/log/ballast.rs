//! Large collections that fill the memory of a world. They are in shards whose history nobody checks.

use gridkv_engine::Millis;
use gridkv_engine::collection::{CollectionKind, Element};
use gridkv_engine::store::{Growth, Store};

use crate::random::Random;

/// The token of a request that adds to one.
pub const BALLAST_TOKEN: u64 = 1 << 40;
const MARK: &[u8] = b"ballast:";
/// About the bytes that a request adds.
const BYTES: usize = 4000;

/// One such request.
#[derive(Clone, Copy, Debug)]
pub struct Ballast {
    /// Its key.
    pub key: [u8; 4],
    /// The kind of the collection, and the bytes of an element.
    pub elements: (CollectionKind, usize),
    /// For their names.
    pub seed: u64,
}

impl Ballast {
    /// Its bytes.
    pub fn to_bytes(self) -> Vec<u8> {
        let (kind, len) = self.elements;
        [MARK, &self.key, &[kind as u8], &(len as u16).to_le_bytes(), &self.seed.to_le_bytes()].concat()
    }

    /// `None` for any other request.
    pub fn read(request: &[u8]) -> Option<Ballast> {
        let (&key, rest) = request.strip_prefix(MARK)?.split_first_chunk()?;
        let (&[kind, low, high], seed) = rest.split_first_chunk()?;
        let kind = CollectionKind::ALL.into_iter().find(|known| *known as u8 == kind)?;
        let elements = (kind, u16::from_le_bytes([low, high]).into());
        Some(Ballast { key, elements, seed: u64::from_le_bytes(seed.try_into().ok()?) })
    }

    /// Adds its elements, unless the store is full.
    pub fn run(self, store: &mut Store, now: Millis) {
        let ((kind, len), r) = (self.elements, &mut Random::new(self.seed, 0));
        let Ok(mut writer) = store.write_collection(&self.key, kind, Growth::of(&[&[0; BYTES]]), now) else { return };
        for _ in 0..BYTES / len {
            let mut bytes = r.next().to_be_bytes().to_vec();
            bytes.resize(len, 0);
            writer.put(match kind {
                CollectionKind::List | CollectionKind::Set => Element::plain(&bytes),
                CollectionKind::SortedSet => Element::scored(&bytes, r.below(1000) as f64),
                _ => Element::pair(&bytes[..16], &bytes[16..]),
            });
        }
    }
}
