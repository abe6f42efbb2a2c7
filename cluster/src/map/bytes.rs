//! The bytes of a map, for the register, for disk and for peers.
//!
//! ```text
//!   version 6   archive of the map
//!   version 7   archive of the map | archive of the additions | their length: u32 | 16 bytes of 0xFF
//! ```
//!
//! rkyv finds its root at the end. So a program of version 6 refuses the longer form, where it would ignore bytes in
//! front, and drop them when it encodes the map again.

use rkyv::rancor::Error as Failure;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Map, ReplicationMode};
use crate::ids::NodeNo;

const MARK: [u8; 16] = [0xFF; 16];

/// The fields that the archive of a [`Map`] skips.
#[derive(Archive, Serialize, Deserialize)]
struct MapAdditions {
    /// By shard: the primary and its epoch.
    primaries: Vec<(NodeNo, u64)>,
}

fn aligned(bytes: &[u8]) -> AlignedVec<16> {
    let mut aligned = AlignedVec::with_capacity(bytes.len());
    aligned.extend_from_slice(bytes);
    aligned
}

impl Map {
    /// Serialises the map for the register, for disk and for peers.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = rkyv::to_bytes::<Failure>(self).expect("a map is plain data").to_vec();
        if self.replication == ReplicationMode::Log {
            let primaries = self.placements.iter().map(|p| (p.primary, p.primary_epoch)).collect();
            let additions = rkyv::to_bytes::<Failure>(&MapAdditions { primaries }).expect("they are plain data");
            bytes.extend_from_slice(&additions);
            bytes.extend_from_slice(&(additions.len() as u32).to_le_bytes());
            bytes.extend_from_slice(&MARK);
        }
        bytes
    }

    /// Reads a map from untrusted bytes.
    ///
    /// # Errors
    /// If they are not a map, or one that violates its invariants ([`Map::check`]).
    pub fn decode(bytes: &[u8]) -> Result<Map, String> {
        let wrong = |error: Failure| format!("not a map: {error}");
        let (first, additions) = match bytes.strip_suffix(&MARK).and_then(<[u8]>::split_last_chunk) {
            Some((rest, len)) => {
                let at = rest.len().checked_sub(u32::from_le_bytes(*len) as usize).ok_or("not a map: too short")?;
                (&rest[..at], Some(&rest[at..]))
            }
            None => (bytes, None),
        };
        let mut map = rkyv::from_bytes::<Map, Failure>(&aligned(first)).map_err(wrong)?;
        if let Some(additions) = additions {
            let additions = rkyv::from_bytes::<MapAdditions, Failure>(&aligned(additions)).map_err(wrong)?;
            map.replication = ReplicationMode::Log;
            for (placement, primary) in map.placements.iter_mut().zip(additions.primaries) {
                (placement.primary, placement.primary_epoch) = primary;
            }
        }
        map.check()?;
        Ok(map)
    }
}
