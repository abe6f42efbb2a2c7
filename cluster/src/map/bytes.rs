//! The bytes of a map, for the register, for disk and for peers.
//!
//! ```text
//!   archive of a MapBase | archive of the additions | their length: u32 | version: u16 | 16 bytes of 0xFF
//! ```
//!
//! The highest bit of the length marks [`RareAdditions`]. An archive does not describe its layout, so no type in this
//! file may change, nor the way in which they nest. The golden files in `cluster/tests/golden/` check that.
//!
//! Not here: stored maps of older versions ([`crate::migrations`]).

use rkyv::api::high::{HighDeserializer, HighValidator};
use rkyv::bytecheck::CheckBytes;
use rkyv::rancor::Error as Failure;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use super::{
    CatalogLog, ClusterFollowing, ClusterSequence, DEFAULT_DATABASES, HIGHEST_VERSION, LeftOutShard, Map, MapLineage,
    Member, ModeSwitch, NodeReturns, OLDEST_VERSION, Placement, Quorums, Replica, ReplicationMode, Stage,
};
use crate::ids::NodeNo;

const MARK: [u8; 16] = [0xFF; 16];
const HAS_RARE: u32 = 1 << 31;

/// The members, and which of them hold each shard.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct MapBase {
    cluster: u64,
    epoch: u64,
    seed: u64,
    quorums: Quorums,
    members: Vec<Member>,
    voters: Vec<NodeNo>,
    next_voters: Vec<NodeNo>,
    next_no: u16,
    placements: Vec<PlacementBase>,
}

#[derive(Archive, Serialize, Deserialize)]
struct PlacementBase {
    epoch: u64,
    replicas: Vec<Replica>,
    stage: Stage,
    joining: Option<NodeNo>,
    leaving: Option<NodeNo>,
    losses: u32,
}

/// What the replicated log adds.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct LogAdditions {
    /// By shard: the primary and its epoch. Empty in a leaderless cluster.
    primaries: Vec<(NodeNo, u64)>,
    switch: ModeSwitch,
    following: Option<ClusterFollowing>,
    returns: NodeReturns,
}

/// The same, and what a map remembers of its past.
#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct LineageAdditions {
    of_log: LogAdditions,
    /// By shard: the tag of its term, and the epoch of its last loss.
    terms: Vec<(u32, u64)>,
    lineage: MapLineage,
    resting: Vec<NodeNo>,
    catalog: Option<CatalogLog>,
}

/// The additions of most maps.
#[derive(Archive, Serialize, Deserialize)]
struct UsualAdditions {
    of_lineage: LineageAdditions,
    sequence: ClusterSequence,
}

/// The same while shards are left out of the sequence, or if the number of databases is not the default.
#[derive(Archive, Serialize, Deserialize)]
struct RareAdditions {
    usual: UsualAdditions,
    left_out: Vec<LeftOutShard>,
    databases: u8,
}

impl MapBase {
    fn of(map: &Map) -> MapBase {
        let placement = |placement: &Placement| {
            let Placement { epoch, stage, joining, leaving, losses, .. } = *placement;
            PlacementBase { epoch, replicas: placement.replicas.clone(), stage, joining, leaving, losses }
        };
        let Map { cluster, epoch, seed, quorums, next_no, .. } = *map;
        let (members, voters, next_voters) = (map.members.clone(), map.voters.clone(), map.next_voters.clone());
        let placements = map.placements.iter().map(placement).collect();
        MapBase { cluster, epoch, seed, quorums, members, voters, next_voters, next_no, placements }
    }

    /// The leaderless map of that version without additions.
    pub(crate) fn into_map(self, version: u16) -> Map {
        let placement = |PlacementBase { epoch, replicas, stage, joining, leaving, losses }| Placement {
            epoch,
            replicas,
            stage,
            joining,
            leaving,
            losses,
            primary: NodeNo(0),
            primary_epoch: 0,
            term_tag: 0,
            loss_epoch: 0,
        };
        let MapBase { cluster, epoch, seed, quorums, members, voters, next_voters, next_no, placements } = self;
        Map {
            cluster,
            epoch,
            seed,
            quorums,
            members,
            voters,
            next_voters,
            next_no,
            placements: placements.into_iter().map(placement).collect(),
            replication: ReplicationMode::Leaderless,
            version,
            switch: ModeSwitch::default(),
            following: None,
            returns: NodeReturns::default(),
            lineage: MapLineage::default(),
            resting: Vec::new(),
            catalog: None,
            sequence: ClusterSequence::default(),
            left_out: Vec::new(),
            databases: DEFAULT_DATABASES,
        }
    }
}

impl LogAdditions {
    fn of(map: &Map) -> LogAdditions {
        let primaries = match map.replication {
            ReplicationMode::Leaderless => Vec::new(),
            ReplicationMode::Log => map.placements.iter().map(|p| (p.primary, p.primary_epoch)).collect(),
        };
        LogAdditions { primaries, switch: map.switch, following: map.following, returns: map.returns.clone() }
    }

    pub(crate) fn add_to(self, map: &mut Map) -> Result<(), String> {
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

impl LineageAdditions {
    fn of(map: &Map) -> LineageAdditions {
        LineageAdditions {
            of_log: LogAdditions::of(map),
            terms: map.placements.iter().map(|p| (p.term_tag, p.loss_epoch)).collect(),
            lineage: map.lineage.clone(),
            resting: map.resting.clone(),
            catalog: map.catalog.clone(),
        }
    }

    pub(crate) fn add_to(self, map: &mut Map) -> Result<(), String> {
        (map.lineage, map.resting, map.catalog) = (self.lineage, self.resting, self.catalog);
        for (placement, term) in map.placements.iter_mut().zip(self.terms) {
            (placement.term_tag, placement.loss_epoch) = term;
        }
        self.of_log.add_to(map)
    }
}

/// Reads an archive from untrusted bytes.
pub(crate) fn unarchive<T: Archive>(bytes: &[u8]) -> Result<T, String>
where
    T::Archived: for<'a> CheckBytes<HighValidator<'a, Failure>> + Deserialize<T, HighDeserializer<Failure>>,
{
    let mut aligned = AlignedVec::<16>::with_capacity(bytes.len());
    aligned.extend_from_slice(bytes);
    rkyv::from_bytes::<T, Failure>(&aligned).map_err(|error| format!("not a map: {error}"))
}

/// The bytes of a map, taken apart.
pub(crate) struct MapParts<'a> {
    pub(crate) base: &'a [u8],
    pub(crate) additions: &'a [u8],
    has_rare: bool,
    pub(crate) version: u16,
}

impl MapParts<'_> {
    pub(crate) fn of(bytes: &[u8]) -> Option<MapParts<'_>> {
        let (rest, version) = bytes.strip_suffix(&MARK)?.split_last_chunk()?;
        let (rest, len) = rest.split_last_chunk()?;
        let len = u32::from_le_bytes(*len);
        let (base, additions) = rest.split_at(rest.len().checked_sub((len & !HAS_RARE) as usize)?);
        Some(MapParts { base, additions, has_rare: len & HAS_RARE != 0, version: u16::from_le_bytes(*version) })
    }
}

impl Map {
    /// The cluster version that an encoded map names, without decoding it.
    #[doc(hidden)]
    pub fn version_of(bytes: &[u8]) -> Option<u16> {
        MapParts::of(bytes).map(|parts| parts.version)
    }

    /// Serialises the map for the register, for disk and for peers.
    pub fn encode(&self) -> Vec<u8> {
        let usual = UsualAdditions { of_lineage: LineageAdditions::of(self), sequence: self.sequence };
        let (left_out, databases) = (self.left_out.clone(), self.databases);
        let (additions, flag) = match left_out.is_empty() && databases == DEFAULT_DATABASES {
            true => (rkyv::to_bytes::<Failure>(&usual), 0),
            false => (rkyv::to_bytes::<Failure>(&RareAdditions { usual, left_out, databases }), HAS_RARE),
        };
        let [base, additions] =
            [rkyv::to_bytes::<Failure>(&MapBase::of(self)), additions].map(|it| it.expect("a map is plain data"));
        let len = additions.len() as u32 | flag;
        [&base[..], &additions, &len.to_le_bytes(), &self.version.to_le_bytes(), &MARK].concat()
    }

    /// Reads a map from untrusted bytes.
    ///
    /// # Errors
    /// If they are not a map of a version that this program speaks, or one that violates its invariants
    /// ([`Map::check`]).
    pub fn decode(bytes: &[u8]) -> Result<Map, String> {
        let MapParts { base, additions, has_rare, version } = MapParts::of(bytes).ok_or("not a map: it has no end")?;
        if !(OLDEST_VERSION..=HIGHEST_VERSION).contains(&version) {
            return Err(format!("a map of version {version}, which this program does not speak"));
        }
        let mut map = unarchive::<MapBase>(base)?.into_map(version);
        let usual: UsualAdditions = if has_rare {
            let rare: RareAdditions = unarchive(additions)?;
            (map.left_out, map.databases) = (rare.left_out, rare.databases);
            rare.usual
        } else {
            unarchive(additions)?
        };
        map.sequence = usual.sequence;
        usual.of_lineage.add_to(&mut map)?;
        map.check()?;
        Ok(map)
    }
}
