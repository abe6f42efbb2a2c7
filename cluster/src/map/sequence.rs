//! The map's part in [the sequence](crate::generation): whether the cluster wants it, and the stage of its last
//! generation.
//!
//! ```text
//!   Over ── the primaries are in place ──▶ Open ── a new term ──▶ Closed ── open parts ──▶ Cut
//!     ▲                                                             │ no open part          │ no open part
//!     └─────────────────────────────────────────────────────────────┴───────────────────────┘
//! ```
//!
//! If every node has every shard, a generation is *gathered*: one node has all primaries. With more nodes it is
//! *spread*.
//!
//! Opening and closing follow from the rest of the map. The other steps need the reports of all primaries. A spread
//! generation can end without some of them. Those shards are *left out* of later generations, and the map keeps their
//! cut until they have dropped the parts above it.
//!
//! Not here: which node gets all primaries (the planner), and who proposes a step (`control/generations.rs`).

use gridkv_engine::hash::{ShardCount, ShardId};
use gridkv_engine::primary_cores::PrimaryCores;
use rkyv::{Archive, Deserialize, Serialize};

use super::{Map, MapRefusal, Placement, Quorums, Standing, invalid, majority};
use crate::ids::NodeNo;

/// How far a generation is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum GenerationStage {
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

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ClusterSequence {
    /// Whether the sequence is chosen.
    pub is_wanted: bool,
    /// The epoch in which the last generation has begun; 0 before the first. A choice against the sequence counts as an
    /// empty generation, which tells it from no choice.
    pub generation: u64,
    /// The stage of that generation.
    pub stage: GenerationStage,
}

impl ClusterSequence {
    /// Whether the generation waits for the reports of the primaries.
    #[inline]
    pub fn is_ending(&self) -> bool {
        matches!(self.stage, GenerationStage::Closed | GenerationStage::Cut(_))
    }
}

/// A shard that takes part in no generation. It has begun a term whose promotion drops its parts above that cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct LeftOutShard {
    /// The shard.
    pub shard: u16,
    /// The last generation of which it may have parts.
    pub generation: u64,
    /// The last batch of that generation that takes effect.
    pub cut: u64,
}

/// What the reports of the primaries ask for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum GenerationStep {
    /// Chooses the last batch that takes effect.
    Cut {
        /// Its number.
        number: u64,
        /// The shards with parts of later batches. Each begins a term, whose promotion drops them.
        shards: Vec<u16>,
        /// The shards that are left out from now on.
        left_out: Vec<u16>,
    },
    /// No log has an open part, but for those of these shards. They are left out from now on, which needs a cut.
    End(Vec<u16>),
    /// The lead of an open generation cannot go on.
    Close,
    /// These shards have dropped their parts, and take part again. It does not matter which generation the map has.
    Readmit(Vec<LeftOutShard>),
}

impl Map {
    /// Why a cluster with these quorums can have no generation, whatever its nodes are.
    pub(crate) fn obstacle_of_quorums(&self) -> Option<&'static str> {
        let Quorums { n, w, r } = self.quorums;
        Some(match () {
            () if n < 2 => "each shard has a single copy",
            () if usize::from(w) != majority(n.into()) => "the write quorum differs from a majority",
            () if r + w <= n => "the read quorum may miss a write",
            () => return None,
        })
    }

    /// Why this cluster can have no generation at present, wherever its primaries are.
    pub fn obstacle_to_generations(&self) -> Option<&'static str> {
        Some(match () {
            () if !self.has_log() => "it needs the replicated log",
            () if self.following.is_some() => "the cluster follows a server",
            () if self.lacks_copies_for_generations() => {
                "the cluster has more nodes than copies, and fewer than three copies"
            }
            () if self.present().count() < 2 => "the cluster has one node",
            () => return self.obstacle_of_quorums(),
        })
    }

    /// Whether the loss of the sequencer would also take the quorum of some shards, and so leave no cut.
    pub fn lacks_copies_for_generations(&self) -> bool {
        self.has_more_nodes_than_copies() && self.quorums.n < 3
    }

    pub(super) fn has_more_nodes_than_copies(&self) -> bool {
        self.present().count() > usize::from(self.quorums.n)
    }

    /// Whether a generation is open, or will be.
    pub fn keeps_sequence(&self) -> bool {
        self.sequence.is_wanted && self.obstacle_to_generations().is_none()
    }

    /// Whether one node should have all primaries.
    pub fn gathers_primaries(&self) -> bool {
        self.keeps_sequence() && !self.has_more_nodes_than_copies()
    }

    /// Whether a generation may end without the reports of some shards.
    pub(crate) fn may_leave_out(&self) -> bool {
        self.has_more_nodes_than_copies()
    }

    /// Set if a shard is left out.
    pub fn left_out(&self, shard: ShardId) -> Option<LeftOutShard> {
        self.left_out.binary_search_by_key(&shard.0, |it| it.shard).ok().map(|at| self.left_out[at])
    }

    /// The first shard that is not left out. The core of its primary is the lead.
    #[inline]
    pub(crate) fn lead_shard(&self) -> ShardId {
        let before = (0..).zip(&self.left_out).take_while(|(nth, it)| it.shard == *nth).count();
        ShardId((before % self.placements.len()) as u16)
    }

    /// Where the primaries of the open generation are, or probably those of the next one. The shards that are left out
    /// count as a further core.
    pub(crate) fn primary_cores(&self) -> PrimaryCores {
        let shards = ShardCount::new(self.placements.len() as u32).filter(|_| self.keeps_sequence());
        let is_gathered = self.gathers_primaries();
        let primary_of = |shard| {
            let primary = self.placement(if is_gathered { ShardId(0) } else { shard }).primary;
            let core = (primary.0, self.member(primary).map_or(1, |member| member.about.cores));
            if is_gathered || self.left_out(shard).is_none() { core } else { (0, 1) }
        };
        shards.map(|shards| PrimaryCores::new(shards, primary_of)).unwrap_or_default()
    }

    /// The node that numbers batches, while a generation is open.
    #[inline]
    pub fn sequencer(&self) -> Option<NodeNo> {
        (self.sequence.stage == GenerationStage::Open).then(|| self.placement(self.lead_shard()).primary)
    }

    fn has_primaries_in_place(&self) -> bool {
        let (first, is_gathered) = (self.placements[0].primary, self.gathers_primaries());
        let is_in_place = |no| (no == first || !is_gathered) && self.member(no).is_some_and(|it| !it.is_over());
        let takes_part = |(shard, _): &(u16, _)| self.left_out(ShardId(*shard)).is_none();
        self.keeps_sequence()
            && self.left_out.len() < if is_gathered { 1 } else { self.placements.len() }
            && (0..).zip(&self.placements).filter(takes_part).all(|(_, placement)| is_in_place(placement.primary))
    }

    /// Whether nobody has chosen for or against the sequence, and the map could keep a choice.
    pub fn awaits_sequence_choice(&self) -> bool {
        self.sequence == ClusterSequence::default() && self.has_log()
    }

    /// Keeps a choice that is made in this epoch.
    pub(crate) fn choose_sequence(&mut self, is_wanted: bool) {
        self.sequence.is_wanted = is_wanted;
        if self.sequence == ClusterSequence::default() {
            self.sequence.generation = self.epoch;
        }
    }

    /// The map after this choice.
    pub(super) fn wanting_sequence(&self, is_wanted: bool) -> Result<Map, MapRefusal> {
        if !self.has_log() {
            return Err(invalid("the sequence needs the replicated log: run `gridkv-node admin replication log`"));
        }
        let mut next = Map { epoch: self.epoch + 1, ..self.clone() };
        next.choose_sequence(is_wanted);
        Ok(next)
    }

    /// The map after a step of that generation.
    pub(super) fn after_generation_step(&self, generation: u64, step: &GenerationStep) -> Result<Map, MapRefusal> {
        let mut next = Map { epoch: self.epoch + 1, ..self.clone() };
        next.sequence.stage = match (step, self.sequence.stage) {
            (GenerationStep::Readmit(shards), stage) if shards.iter().any(|it| self.left_out.contains(it)) => {
                next.left_out.retain(|it| !shards.contains(it));
                stage
            }
            _ if generation != self.sequence.generation => return Err(MapRefusal::Stale),
            (GenerationStep::Close, GenerationStage::Open) => GenerationStage::Closed,
            (GenerationStep::Cut { number, shards, left_out }, GenerationStage::Closed) => {
                // The part that a dropped batch lacks may be a lost one. So the batch may have been answered.
                let mut lossy = (0..).zip(&self.placements).filter(|(_, placement)| placement.loss_epoch > generation);
                let may_lose = lossy.any(|(shard, _)| self.left_out(ShardId(shard)).is_none());
                for shard in shards.iter().map(|&shard| usize::from(shard)).filter(|&at| at < self.placements.len()) {
                    next.begin_term(shard);
                    if may_lose {
                        let placement = &mut next.placements[shard];
                        (placement.losses, placement.loss_epoch) = (placement.losses + 1, next.epoch);
                    }
                }
                next.leave_out(left_out, *number);
                // No report would end it.
                if next.left_out.len() == self.placements.len() {
                    GenerationStage::Over
                } else {
                    GenerationStage::Cut(*number)
                }
            }
            (GenerationStep::End(shards), GenerationStage::Closed) if shards.is_empty() => GenerationStage::Over,
            (GenerationStep::End(shards), GenerationStage::Cut(number)) => {
                next.leave_out(shards, number);
                GenerationStage::Over
            }
            _ => return Err(MapRefusal::Stale),
        };
        Ok(next)
    }

    fn leave_out(&mut self, shards: &[u16], cut: u64) {
        for &shard in shards {
            if let Err(at) = self.left_out.binary_search_by_key(&shard, |it| it.shard)
                && usize::from(shard) < self.placements.len()
            {
                self.left_out.insert(at, LeftOutShard { shard, generation: self.sequence.generation, cut });
                self.begin_term(shard.into());
            }
        }
    }

    /// Whether any shard has counted a loss since that earlier map.
    pub(crate) fn has_lost_since(&self, before: &Map) -> bool {
        self.placements.iter().zip(&before.placements).any(|(new, old)| new.losses != old.losses)
    }

    /// Whether the copies that are left of a shard have every write, unless a disk has lost it. A loss that is counted
    /// then is merely possible: the nodes cannot tell a kill from a power failure.
    fn may_have_all_writes(&self, placement: &Placement) -> bool {
        let is_left = |no| self.member(no).is_some_and(|member| member.standing != Standing::Lost);
        let complete = placement.replicas.iter().filter(|it| !it.filling && is_left(it.node));
        self.is_on_disk() && complete.count() >= self.sources(placement.replicas.len())
    }

    /// Closes or opens a generation, as the change from the map `before` demands.
    pub(super) fn settle_generation(&mut self, before: &Map) {
        if self.sequence == ClusterSequence::default() {
            return;
        }
        if self.sequence.generation == before.sequence.generation {
            let takes_part = |(shard, _): &(u16, _)| before.left_out(ShardId(*shard)).is_none();
            let mut pairs = (0..).zip(self.placements.iter().zip(&before.placements)).filter(takes_part);
            let has_lost_copies =
                pairs.clone().any(|(_, (new, old))| new.losses != old.losses && !before.may_have_all_writes(old));
            // The cores give up their admitted requests at any loss.
            let must_close = pairs.any(|(_, (new, old))| new.primary_epoch != old.primary_epoch)
                || self.gathers_primaries() != before.gathers_primaries()
                || self.left_out != before.left_out
                || self.has_lost_since(before)
                || !self.has_primaries_in_place();
            (self.sequence.generation, self.sequence.stage) = match self.sequence.stage {
                // After a takeover or a fork, logs may have parts of generations that this map has never known.
                _ if self.epoch > before.epoch + 1 || self.lineage.reunions != before.lineage.reunions => {
                    (self.epoch - 1, GenerationStage::Over)
                }
                // A missing part may be a lost one of a batch that was answered. So all other parts stay.
                GenerationStage::Open | GenerationStage::Closed if has_lost_copies => {
                    (self.sequence.generation, GenerationStage::Over)
                }
                GenerationStage::Open if must_close => (self.sequence.generation, GenerationStage::Closed),
                stage => (self.sequence.generation, stage),
            };
        }
        if self.sequence.stage == GenerationStage::Over && self.has_primaries_in_place() {
            (self.sequence.generation, self.sequence.stage) = (self.epoch, GenerationStage::Open);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::map::testing::{candidate, three};
    use crate::map::{Candidate, MapChange, NodeStorage, ShardStep, Transition};

    /// The map after this transition of some shards.
    fn after_steps(map: &Map, shards: std::ops::Range<u16>, transition: Transition) -> Map {
        let step = |shard: u16| ShardStep { shard, epoch: map.placements[usize::from(shard)].epoch, transition };
        map.after(&MapChange::Steps(shards.map(step).collect())).unwrap()
    }

    /// Three nodes, of which the first is the sequencer.
    fn gathered() -> Map {
        let mut map = three().with_log();
        map.placements.iter_mut().for_each(|placement| placement.primary = NodeNo(1));
        map.after(&MapChange::Sequence(true)).unwrap()
    }

    const TO_SECOND: Transition = Transition::First { node: NodeNo(2) };

    #[test]
    fn the_next_generation_opens_only_after_the_end_of_the_last_one() {
        let open = gathered();
        let generation = open.sequence.generation;
        assert_eq!((open.sequencer(), generation), (Some(NodeNo(1)), open.epoch));
        let closed = after_steps(&open, 0..32, TO_SECOND);
        assert_eq!((closed.sequencer(), closed.sequence.stage), (None, GenerationStage::Closed));

        let cut = MapChange::Generation {
            generation,
            step: GenerationStep::Cut { number: 7, shards: vec![3], left_out: Vec::new() },
        };
        let decided = closed.after(&cut).unwrap();
        let renamed = (0..32).filter(|&at| decided.placements[at].term() != closed.placements[at].term());
        assert_eq!((decided.sequence.stage, Vec::from_iter(renamed)), (GenerationStage::Cut(7), vec![3]));
        assert_eq!(decided.after(&cut), Err(MapRefusal::Stale));

        let end = MapChange::Generation { generation, step: GenerationStep::End(Vec::new()) };
        let next = decided.after(&end).unwrap();
        assert_eq!((next.sequencer(), next.sequence.generation), (Some(NodeNo(2)), next.epoch));
        assert_eq!(next.after(&end), Err(MapRefusal::Stale));
        assert_eq!(Map::decode(&decided.encode()), Ok(decided));
    }

    #[test]
    fn a_generation_closes_when_it_is_unwanted_or_needs_other_primaries() {
        let changes = [MapChange::Sequence(false), MapChange::Admit(candidate(4, 1)), MapChange::Lose(NodeNo(1))];
        for change in changes {
            assert_eq!(gathered().after(&change).unwrap().sequence.stage, GenerationStage::Closed, "{change:?}");
        }
        let restarted = gathered().after(&MapChange::Admit(Candidate { cores: 2, ..candidate(3, 2) })).unwrap();
        assert_eq!(restarted.sequence, gathered().sequence, "a replica comes and goes within a generation");
    }

    /// Four nodes in an open generation, with the primaries on two of them.
    fn spread() -> Map {
        let four = after_steps(&gathered(), 1..32, TO_SECOND).after(&MapChange::Admit(candidate(4, 1))).unwrap();
        after_step(&four, GenerationStep::End(Vec::new()))
    }

    fn after_step(map: &Map, step: GenerationStep) -> Map {
        map.after(&MapChange::Generation { generation: map.sequence.generation, step }).unwrap()
    }

    fn after_leaving_out(map: &Map, left_out: Vec<u16>) -> Map {
        after_step(
            &after_step(map, GenerationStep::Close),
            GenerationStep::Cut { number: 7, shards: Vec::new(), left_out },
        )
    }

    #[test]
    fn a_shard_that_is_left_out_keeps_its_cut_through_later_generations_and_hinders_none() {
        let first = spread();
        assert_eq!((first.sequencer(), first.primary_cores().count()), (Some(NodeNo(1)), 2));
        let second = after_step(&after_leaving_out(&first, vec![0]), GenerationStep::End(Vec::new()));
        let entry = LeftOutShard { shard: 0, generation: first.sequence.generation, cut: 7 };
        assert_eq!((second.sequencer(), &second.left_out[..]), (Some(NodeNo(2)), &[entry][..]));
        assert!(second.placements[0].term() > first.placements[0].term());
        assert_eq!(Map::decode(&second.encode()).as_ref(), Ok(&second));
        assert_eq!(after_steps(&second, 0..1, TO_SECOND).sequence, second.sequence);
        // The batches of the other shards still get a cut.
        let accepted = after_steps(&second, 0..1, Transition::AcceptLoss);
        let cut = GenerationStep::Cut { number: 7, shards: vec![3], left_out: Vec::new() };
        assert_eq!((accepted.sequence.stage, after_step(&accepted, cut).losses()), (GenerationStage::Closed, 1));

        let third = after_step(&after_leaving_out(&second, vec![0]), GenerationStep::End(vec![5]));
        assert_eq!(third.left_out, [entry, LeftOutShard { shard: 5, generation: second.sequence.generation, cut: 7 }]);
        let stale = GenerationStep::Readmit(vec![LeftOutShard { generation: 1, ..entry }]);
        assert_eq!(
            third.after(&MapChange::Generation { generation: third.sequence.generation, step: stale }),
            Err(MapRefusal::Stale)
        );
        let returned = after_step(&third, GenerationStep::Readmit(vec![entry]));
        assert_eq!((returned.sequence.stage, returned.left_out.len()), (GenerationStage::Closed, 1));
    }

    #[test]
    fn a_generation_that_leaves_out_all_shards_is_over_and_the_first_to_return_opens_the_next() {
        let over = after_leaving_out(&spread(), (0..32).collect());
        assert_eq!(over.sequence.stage, GenerationStage::Over);
        assert_eq!(after_step(&over, GenerationStep::Readmit(vec![over.left_out[9]])).sequencer(), Some(NodeNo(2)));
    }

    #[test]
    fn a_loss_ends_a_generation_without_a_cut_and_keeps_one_that_is_chosen() {
        let closed = after_steps(&gathered(), 0..1, TO_SECOND);
        assert_eq!(after_steps(&closed, 5..6, Transition::AcceptLoss).sequence.stage, GenerationStage::Over);
        let step = GenerationStep::Cut { number: 7, shards: Vec::new(), left_out: Vec::new() };
        let decided = closed.after(&MapChange::Generation { generation: closed.sequence.generation, step }).unwrap();
        assert_eq!(after_steps(&decided, 5..6, Transition::AcceptLoss).sequence.stage, GenerationStage::Cut(7));
    }

    #[test]
    fn a_loss_that_is_merely_possible_leaves_the_cut_which_counts_one_where_it_drops_parts() {
        let mut open = gathered();
        open.members.iter_mut().for_each(|member| member.about.storage = NodeStorage::UsedDisk);
        let cut = || GenerationStep::Cut { number: 7, shards: vec![3], left_out: Vec::new() };
        assert_eq!(after_step(&after_step(&open, GenerationStep::Close), cut()).losses(), 0);

        let closed = after_steps(&open, 5..6, Transition::AcceptLoss);
        assert_eq!(closed.sequence, ClusterSequence { stage: GenerationStage::Closed, ..open.sequence });
        let decided = after_step(&closed, cut());
        assert_eq!((decided.sequence.stage, decided.losses()), (GenerationStage::Cut(7), 2));
        assert!(decided.placements[3].has_counted_loss_since(closed.placements[3].term()));
        let next = after_step(&decided, GenerationStep::End(Vec::new()));
        assert_eq!(after_step(&after_step(&next, GenerationStep::Close), cut()).losses(), 2);

        let without = |map: Map, no| map.after(&MapChange::Lose(NodeNo(no))).unwrap();
        let alone = [1, 2].into_iter().fold(open, without);
        assert_eq!(after_steps(&alone, 5..6, Transition::AcceptLoss).sequence.stage, GenerationStage::Over);
    }
}
