//! The bytes of a map, for the register, for disk and for peers.
//!
//! ```text
//!   version 6   archive of a ReleasedMap
//!   from 7 on   the same | archive of the additions | their length: u32 | version: u16 | 16 bytes of 0xFF
//!   8 and 10    each with further additions; from 10 on, the highest bit of their length marks the rare ones
//! ```
//!
//! rkyv finds its root at the end. So a program of version 6 refuses the longer form, where it would ignore bytes in
//! front, and drop them when it encodes the map again. An archive does not describe its layout: no archived type of a
//! released version may change, which the golden files in `cluster/tests/golden/` check.

use rkyv::rancor::Error as Failure;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::{
    CatalogLog, ClusterFollowing, ClusterSequence, DEFAULT_DATABASES, HIGHEST_VERSION, LEADERLESS_VERSION,
    LOG_2_VERSION, LOG_4_VERSION, LOG_VERSION, LeftOutShard, Map, MapLineage, ModeSwitch, NodeReturns, ReleasedMap,
    ReplicationMode,
};
use crate::ids::NodeNo;

const MARK: [u8; 16] = [0xFF; 16];
const HAS_RARE: u32 = 1 << 31;

/// The fields of a [`Map`] that version 6 lacks.
#[derive(Archive, Serialize, Deserialize)]
struct MapAdditions {
    /// By shard: the primary and its epoch. Empty in a leaderless cluster.
    primaries: Vec<(NodeNo, u64)>,
    switch: ModeSwitch,
    following: Option<ClusterFollowing>,
    returns: NodeReturns,
}

/// The same from version 8 on.
#[derive(Archive, Serialize, Deserialize)]
struct MapAdditionsOf8 {
    of_7: MapAdditions,
    /// By shard: the tag of its term, and the epoch of its last loss.
    terms: Vec<(u32, u64)>,
    lineage: MapLineage,
    resting: Vec<NodeNo>,
    catalog: Option<CatalogLog>,
}

/// The same from version 10 on.
#[derive(Archive, Serialize, Deserialize)]
struct MapAdditionsOf10 {
    of_8: MapAdditionsOf8,
    sequence: ClusterSequence,
}

/// The same while shards are left out of the sequence, or if the number of databases is not the default.
#[derive(Archive, Serialize, Deserialize)]
struct MapAdditionsWithRare {
    of_10: MapAdditionsOf10,
    left_out: Vec<LeftOutShard>,
    databases: u8,
}

impl MapAdditionsOf10 {
    fn of(map: &Map) -> MapAdditionsOf10 {
        MapAdditionsOf10 { of_8: MapAdditionsOf8::of(map), sequence: map.sequence }
    }

    fn add_to(self, map: &mut Map) -> Result<(), String> {
        map.sequence = self.sequence;
        self.of_8.add_to(map)
    }
}

impl MapAdditionsOf8 {
    fn of(map: &Map) -> MapAdditionsOf8 {
        let terms = map.placements.iter().map(|p| (p.term_tag, p.loss_epoch)).collect();
        MapAdditionsOf8 {
            of_7: MapAdditions::of(map),
            terms,
            lineage: map.lineage.clone(),
            resting: map.resting.clone(),
            catalog: map.catalog.clone(),
        }
    }

    fn add_to(self, map: &mut Map) -> Result<(), String> {
        (map.lineage, map.resting, map.catalog) = (self.lineage, self.resting, self.catalog);
        for (placement, term) in map.placements.iter_mut().zip(self.terms) {
            (placement.term_tag, placement.loss_epoch) = term;
        }
        self.of_7.add_to(map)
    }
}

fn aligned(bytes: &[u8]) -> AlignedVec<16> {
    let mut aligned = AlignedVec::with_capacity(bytes.len());
    aligned.extend_from_slice(bytes);
    aligned
}

/// The bytes before the version, and the version, if the map has the longer form.
fn split_version(bytes: &[u8]) -> Option<(&[u8], u16)> {
    let (rest, version) = bytes.strip_suffix(&MARK)?.split_last_chunk()?;
    Some((rest, u16::from_le_bytes(*version)))
}

impl MapAdditions {
    fn of(map: &Map) -> MapAdditions {
        let primaries = match map.replication {
            ReplicationMode::Leaderless => Vec::new(),
            ReplicationMode::Log => map.placements.iter().map(|p| (p.primary, p.primary_epoch)).collect(),
        };
        MapAdditions { primaries, switch: map.switch, following: map.following, returns: map.returns.clone() }
    }

    fn add_to(self, map: &mut Map) -> Result<(), String> {
        (map.switch, map.following, map.returns) = (self.switch, self.following, self.returns);
        if !self.primaries.is_empty() {
            if self.primaries.len() != map.placements.len() {
                return Err("not a map: it does not name one primary for each shard".into());
            }
            map.replication = ReplicationMode::Log;
        }
        for (placement, primary) in map.placements.iter_mut().zip(self.primaries) {
            (placement.primary, placement.primary_epoch) = primary;
        }
        Ok(())
    }
}

impl Map {
    /// The cluster version of an encoded map, without decoding it.
    #[doc(hidden)]
    pub fn version_of(bytes: &[u8]) -> u16 {
        split_version(bytes).map_or(LEADERLESS_VERSION, |(_, version)| version)
    }

    /// Serialises the map for the register, for disk and for peers.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = rkyv::to_bytes::<Failure>(&self.fields_of_version_6()).expect("a map is plain data").to_vec();
        if self.version >= LOG_VERSION {
            let has_rare =
                self.version >= LOG_4_VERSION && (!self.left_out.is_empty() || self.databases != DEFAULT_DATABASES);
            let additions = match self.version {
                _ if has_rare => rkyv::to_bytes::<Failure>(&MapAdditionsWithRare {
                    of_10: MapAdditionsOf10::of(self),
                    left_out: self.left_out.clone(),
                    databases: self.databases,
                }),
                LOG_4_VERSION.. => rkyv::to_bytes::<Failure>(&MapAdditionsOf10::of(self)),
                LOG_2_VERSION.. => rkyv::to_bytes::<Failure>(&MapAdditionsOf8::of(self)),
                _ => rkyv::to_bytes::<Failure>(&MapAdditions::of(self)),
            };
            let additions = additions.expect("they are plain data");
            bytes.extend_from_slice(&additions);
            bytes.extend_from_slice(&(additions.len() as u32 | if has_rare { HAS_RARE } else { 0 }).to_le_bytes());
            bytes.extend_from_slice(&self.version.to_le_bytes());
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
        let mut has_rare = false;
        let (first, additions) = match split_version(bytes) {
            Some((rest, version @ LOG_VERSION..=HIGHEST_VERSION)) => {
                let (rest, len) = rest.split_last_chunk().ok_or("not a map: too short")?;
                let len = u32::from_le_bytes(*len);
                has_rare = version >= LOG_4_VERSION && len & HAS_RARE != 0;
                let len = if has_rare { len - HAS_RARE } else { len };
                let at = rest.len().checked_sub(len as usize).ok_or("not a map: too short")?;
                (&rest[..at], Some(&rest[at..]))
            }
            Some((_, version)) => return Err(format!("a map of version {version}, which this program does not speak")),
            None => (bytes, None),
        };
        let mut map = Map::of_version_6(rkyv::from_bytes::<ReleasedMap, Failure>(&aligned(first)).map_err(wrong)?);
        map.version = Map::version_of(bytes);
        match additions.map(aligned) {
            Some(bytes) if has_rare => {
                let additions = rkyv::from_bytes::<MapAdditionsWithRare, Failure>(&bytes).map_err(wrong)?;
                (map.left_out, map.databases) = (additions.left_out, additions.databases);
                additions.of_10.add_to(&mut map)?
            }
            Some(bytes) if map.version >= LOG_4_VERSION => {
                rkyv::from_bytes::<MapAdditionsOf10, Failure>(&bytes).map_err(wrong)?.add_to(&mut map)?
            }
            Some(bytes) if map.version >= LOG_2_VERSION => {
                rkyv::from_bytes::<MapAdditionsOf8, Failure>(&bytes).map_err(wrong)?.add_to(&mut map)?
            }
            Some(bytes) => rkyv::from_bytes::<MapAdditions, Failure>(&bytes).map_err(wrong)?.add_to(&mut map)?,
            None => {}
        }
        map.check()?;
        Ok(map)
    }
}
