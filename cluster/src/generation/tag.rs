//! The number of a batch, and the tag that makes a record one of its parts.

/// The sum of the weights of a batch's parts. So nobody needs to know how many there will be.
pub(crate) const WHOLE_WEIGHT: u32 = 1 << 31;

/// Names a batch. A later one is higher.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct BatchNumber {
    pub(crate) generation: u64,
    /// From 1 on, without gaps.
    pub(crate) number: u64,
}

/// What makes a record a part.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct PartTag {
    pub(crate) batch: BatchNumber,
    pub(crate) weight: u32,
}

impl PartTag {
    pub(crate) const LEN: usize = 20;

    /// The generation, the number and the weight, little-endian.
    #[inline]
    pub(crate) fn to_bytes(self) -> [u8; PartTag::LEN] {
        let mut bytes = [0; PartTag::LEN];
        bytes[..8].copy_from_slice(&self.batch.generation.to_le_bytes());
        bytes[8..16].copy_from_slice(&self.batch.number.to_le_bytes());
        bytes[16..].copy_from_slice(&self.weight.to_le_bytes());
        bytes
    }

    /// Reads the tag that these bytes begin with.
    #[inline]
    pub(crate) fn read(bytes: &[u8]) -> Option<PartTag> {
        let (generation, rest) = bytes.split_first_chunk()?;
        let (number, rest) = rest.split_first_chunk()?;
        let batch = BatchNumber { generation: u64::from_le_bytes(*generation), number: u64::from_le_bytes(*number) };
        Some(PartTag { batch, weight: u32::from_le_bytes(*rest.first_chunk()?) })
    }
}
