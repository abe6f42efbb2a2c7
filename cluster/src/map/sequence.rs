//! The map's part in [the sequence](crate::era): whether the cluster wants it, and the stage of its last era.
//!
//! ```text
//!   Over ── the primaries are in place ──▶ Open ── a new term ──▶ Closed ── open parts ──▶ Cut
//!     ▲                                                             │ no open part          │ no open part
//!     └─────────────────────────────────────────────────────────────┴───────────────────────┘
//! ```
//!
//! If every node has every shard, an era is *gathered*: one node has all primaries. With more nodes it is *spread*.
//!
//! Opening and closing follow from the rest of the map. The other steps need the reports of all primaries.
//!
//! Not here: which node gets all primaries (the planner), and who proposes a step (`control/eras.rs`).

use gridkv_engine::hash::{ShardCount, ShardId};
use gridkv_engine::primary_cores::PrimaryCores;
use rkyv::{Archive, Deserialize, Serialize};

use super::{LOG_4_VERSION, Map, MapRefusal, Quorums, invalid, majority};
use crate::ids::NodeNo;

/// How far an era is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum EraStage {
    /// All its parts that are in a log may be committed.
    #[default]
    Over,
    /// The sequencer numbers batches.
    Open,
    /// It numbers no more, and the primaries report their open parts.
    Closed,
    /// The batches up to this number take effect, and no others.
    Cut(u64),
}

/// See the file's head.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterSequence {
    /// Whether the operator has chosen the sequence.
    pub is_wanted: bool,
    /// Whether it may have spread eras. Only tests ask for them: a shard without a quorum stops all their batches.
    pub may_spread: bool,
    /// The epoch in which the last era has begun; 0 before the first.
    pub era: u64,
    /// The stage of that era.
    pub stage: EraStage,
}

impl ClusterSequence {
    /// Whether the era waits for the reports of the primaries.
    #[inline]
    pub fn is_ending(&self) -> bool {
        matches!(self.stage, EraStage::Closed | EraStage::Cut(_))
    }
}

/// What the reports of all primaries ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EraStep {
    /// Chooses the last batch that takes effect.
    Cut {
        /// Its number.
        number: u64,
        /// The shards with parts of later batches. Each begins a term, whose promotion drops them.
        shards: Vec<u16>,
    },
    /// No log has an open part.
    End,
}

/// Why a cluster with these quorums can have no era, whatever its nodes are.
pub fn obstacle_of_quorums(Quorums { n, w, r }: Quorums) -> Option<&'static str> {
    Some(match () {
        () if n < 2 => "each shard has a single copy",
        () if usize::from(w) != majority(n.into()) => "the write quorum differs from a majority",
        () if r + w <= n => "the read quorum may miss a write",
        () => return None,
    })
}

impl Map {
    /// Why this cluster can have no era at present, wherever its primaries are.
    pub fn obstacle_to_eras(&self) -> Option<&'static str> {
        Some(match () {
            () if !self.has_log() || self.version < LOG_4_VERSION => {
                "it needs the replicated log and the newest cluster version"
            }
            () if self.following.is_some() => "the cluster follows a server",
            () if self.has_more_nodes_than_copies() && !(self.sequence.may_spread && self.quorums.n >= 3) => {
                "the cluster has more nodes than copies"
            }
            () if self.present().count() < 2 => "the cluster has one node",
            () => return obstacle_of_quorums(self.quorums),
        })
    }

    fn has_more_nodes_than_copies(&self) -> bool {
        self.present().count() > usize::from(self.quorums.n)
    }

    /// Whether an era is open, or will be.
    pub fn keeps_sequence(&self) -> bool {
        self.sequence.is_wanted && self.obstacle_to_eras().is_none()
    }

    /// Whether one node should have all primaries.
    pub fn gathers_primaries(&self) -> bool {
        self.keeps_sequence() && !self.has_more_nodes_than_copies()
    }

    /// Where the primaries of the open era are, or probably those of the next one.
    pub(crate) fn primary_cores(&self) -> PrimaryCores {
        let shards = ShardCount::new(self.placements.len() as u32).filter(|_| self.keeps_sequence());
        let is_gathered = self.gathers_primaries();
        let primary_of = |shard| {
            let primary = self.placement(if is_gathered { ShardId(0) } else { shard }).primary;
            (primary.0, self.member(primary).map_or(1, |member| member.about.cores))
        };
        shards.map(|shards| PrimaryCores::new(shards, primary_of)).unwrap_or_default()
    }

    /// The node that numbers batches, while an era is open.
    #[inline]
    pub fn sequencer(&self) -> Option<NodeNo> {
        (self.sequence.stage == EraStage::Open).then(|| self.placements[0].primary)
    }

    fn has_primaries_in_place(&self) -> bool {
        let (first, is_gathered) = (self.placements[0].primary, self.gathers_primaries());
        let is_in_place = |no| (no == first || !is_gathered) && self.member(no).is_some_and(|it| !it.is_over());
        self.keeps_sequence() && self.placements.iter().all(|placement| is_in_place(placement.primary))
    }

    /// The map in which the operator has made this choice.
    pub(super) fn wanting_sequence(&self, is_wanted: bool) -> Result<Map, MapRefusal> {
        if self.version < LOG_4_VERSION || !self.has_log() {
            return Err(invalid(
                "the sequence needs the newest cluster version and the replicated log: run `gridkv-node admin \
                 upgrade`, and in a leaderless cluster then `gridkv-node admin replication log`",
            ));
        }
        Ok(Map { epoch: self.epoch + 1, sequence: ClusterSequence { is_wanted, ..self.sequence }, ..self.clone() })
    }

    /// The same for a sequence that may have spread eras.
    pub(super) fn wanting_spread_sequence(&self) -> Result<Map, MapRefusal> {
        let next = self.wanting_sequence(true)?;
        Ok(Map { sequence: ClusterSequence { may_spread: true, ..next.sequence }, ..next })
    }

    /// The map after a step of that era.
    pub(super) fn after_era_step(&self, era: u64, step: &EraStep) -> Result<Map, MapRefusal> {
        let mut next = Map { epoch: self.epoch + 1, ..self.clone() };
        next.sequence.stage = match (step, self.sequence.stage) {
            _ if era != self.sequence.era => return Err(MapRefusal::Stale),
            (EraStep::Cut { number, shards }, EraStage::Closed) => {
                let shards = shards.iter().map(|&shard| usize::from(shard));
                shards.filter(|&shard| shard < self.placements.len()).for_each(|shard| next.begin_term(shard));
                EraStage::Cut(*number)
            }
            (EraStep::End, EraStage::Closed | EraStage::Cut(_)) => EraStage::Over,
            _ => return Err(MapRefusal::Stale),
        };
        Ok(next)
    }

    /// Whether any shard has counted a loss since that earlier map.
    pub(crate) fn has_lost_since(&self, before: &Map) -> bool {
        self.placements.iter().zip(&before.placements).any(|(new, old)| new.losses != old.losses)
    }

    /// Closes or opens an era, as the change from the map `before` demands.
    pub(super) fn settle_era(&mut self, before: &Map) {
        if self.sequence == ClusterSequence::default() {
            return;
        }
        if self.sequence.era == before.sequence.era {
            let mut pairs = self.placements.iter().zip(&before.placements);
            let has_new_term = pairs.any(|(new, old)| new.primary_epoch != old.primary_epoch);
            let has_new_form = self.gathers_primaries() != before.gathers_primaries();
            (self.sequence.era, self.sequence.stage) = match self.sequence.stage {
                // After a takeover or a fork, logs may have parts of eras that this map has never known.
                _ if self.epoch > before.epoch + 1 || self.lineage.reunions != before.lineage.reunions => {
                    (self.epoch - 1, EraStage::Over)
                }
                // A missing part may be a lost one of a batch that was answered. So all other parts stay.
                EraStage::Open | EraStage::Closed if self.has_lost_since(before) => (self.sequence.era, EraStage::Over),
                EraStage::Open if has_new_term || has_new_form || !self.has_primaries_in_place() => {
                    (self.sequence.era, EraStage::Closed)
                }
                stage => (self.sequence.era, stage),
            };
        }
        if self.sequence.stage == EraStage::Over && self.has_primaries_in_place() {
            (self.sequence.era, self.sequence.stage) = (self.epoch, EraStage::Open);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::{candidate, three};
    use crate::map::{Candidate, HIGHEST_VERSION, MapChange, MapProposal, ShardStep, Transition};

    /// The map after this transition of some shards.
    fn after_steps(map: &Map, shards: std::ops::Range<u16>, transition: Transition) -> Map {
        let step = |shard: u16| ShardStep { shard, epoch: map.placements[usize::from(shard)].epoch, transition };
        map.after(&MapChange::Steps(shards.map(step).collect()).into()).unwrap()
    }

    /// Three nodes, of which the first is the sequencer.
    fn gathered() -> Map {
        let mut map = Map { version: HIGHEST_VERSION, ..three().with_log() };
        map.placements.iter_mut().for_each(|placement| placement.primary = NodeNo(1));
        map.after(&MapProposal::Sequence(true)).unwrap()
    }

    const TO_SECOND: Transition = Transition::First { node: NodeNo(2) };

    #[test]
    fn the_next_era_opens_only_after_the_end_of_the_last_one() {
        let open = gathered();
        let era = open.sequence.era;
        assert_eq!((open.sequencer(), era), (Some(NodeNo(1)), open.epoch));
        let closed = after_steps(&open, 0..32, TO_SECOND);
        assert_eq!((closed.sequencer(), closed.sequence.stage), (None, EraStage::Closed));

        let cut = MapProposal::Era { era, step: EraStep::Cut { number: 7, shards: vec![3] } };
        let decided = closed.after(&cut).unwrap();
        let renamed = (0..32).filter(|&at| decided.placements[at].term() != closed.placements[at].term());
        assert_eq!((decided.sequence.stage, Vec::from_iter(renamed)), (EraStage::Cut(7), vec![3]));
        assert_eq!(decided.after(&cut), Err(MapRefusal::Stale));

        let end = MapProposal::Era { era, step: EraStep::End };
        let next = decided.after(&end).unwrap();
        assert_eq!((next.sequencer(), next.sequence.era), (Some(NodeNo(2)), next.epoch));
        assert_eq!(next.after(&end), Err(MapRefusal::Stale));
        assert_eq!(Map::decode(&decided.encode()), Ok(decided));
    }

    #[test]
    fn an_era_closes_when_its_cluster_is_no_longer_covered() {
        let changes =
            [MapProposal::Sequence(false), MapChange::Admit(candidate(4, 1)).into(), MapChange::Lose(NodeNo(1)).into()];
        for change in changes {
            assert_eq!(gathered().after(&change).unwrap().sequence.stage, EraStage::Closed, "{change:?}");
        }
        let restarted = gathered().after(&MapChange::Admit(Candidate { cores: 2, ..candidate(3, 2) }).into()).unwrap();
        assert_eq!(restarted.sequence, gathered().sequence, "a replica comes and goes within an era");
    }

    #[test]
    fn a_loss_ends_an_era_without_a_cut_and_keeps_one_that_is_chosen() {
        let closed = after_steps(&gathered(), 0..1, TO_SECOND);
        assert_eq!(after_steps(&closed, 5..6, Transition::AcceptLoss).sequence.stage, EraStage::Over);
        let step = EraStep::Cut { number: 7, shards: Vec::new() };
        let decided = closed.after(&MapProposal::Era { era: closed.sequence.era, step }).unwrap();
        assert_eq!(after_steps(&decided, 5..6, Transition::AcceptLoss).sequence.stage, EraStage::Cut(7));
    }
}
