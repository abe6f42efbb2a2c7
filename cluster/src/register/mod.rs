//! The register that holds the map: one value, changed by agreement of a majority of voters.
//!
//! CASPaxos: no log and no leader. A node that wants a change asks the voters for their promises and their values,
//! makes the next value from the newest one, and has it accepted. Two nodes that do so at once disturb each other
//! and try again. A chosen value is never lost, and every chosen value is made from the previous one.
//!
//! ```text
//!   proposer                               voters (acceptors)
//!      │ Prepare{ballot} ─────────────────────▶│ promise: nothing below this ballot any more   (to disk, then answer)
//!      │◀──────────── Promise{accepted value} ─│
//!      │   majority: the value of the highest ballot; is it known to be chosen?
//!      │     no:  have that value accepted first, then begin again
//!      │     yes: next = apply(value, change)
//!      │ Accept{ballot, next} ────────────────▶│ accept, unless a higher ballot was promised   (to disk, then answer)
//!      │◀─────────────────────────── Accepted ─│
//!      │   majority: chosen
//! ```
//!
//! **Voters are part of the value.** A [`VoterSet`] has one group of voters, or two while they change. Every
//! request needs a majority of *each* group. Neighbouring values share a group. So a proposer that starts from an
//! older value is led, value by value, to the newest one.
//!
//! **Only chosen values are changed.** Plain CASPaxos may apply a change to a value that only some voter accepted.
//! With voters in the value that is wrong. After two changes of voters in a row, neither of them chosen, new
//! voters could decide without the old ones. So such a value is first made chosen as it is.
//!
//! **No change is applied twice.** An accept without an answer may have worked. The proposer continues only when a
//! chosen value of the same epoch shows whether it did. If the chain has already gone further, the outcome is
//! [`ProposalOutcome::Unknown`].
//!
//! Reference: Rystsov, "CASPaxos: Replicated State Machines without logs", arXiv 1802.07000; joint configurations as in
//! Ongaro, Ousterhout, "In Search of an Understandable Consensus Algorithm", USENIX ATC 2014, section 6.
//!
//! Not here: the meaning of the value ([`Rules`], given by the caller), files ([`slots`] is only their format),
//! links, and which node usually proposes.

// rkyv's derive copies the fields of enum variants without their docs.
#![allow(missing_docs)]

/// Whether a test has planted that bug in a machine. Always false outside of tests.
macro_rules! planted {
    ($machine:expr, $plant:ident) => {{
        #[cfg(test)]
        let planted = $machine.plant == Some($crate::register::Plant::$plant);
        #[cfg(not(test))]
        let planted = false;
        planted
    }};
}

mod acceptor;
mod proposer;
pub mod slots;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod world;

use rkyv::{Archive, Deserialize, Serialize};

use crate::ids::NodeNo;

pub use acceptor::{Acceptor, AcceptorState, Answer};
pub use proposer::{Busy, ProposalOutcome, Proposer, ProposerOutput};

/// Most bytes of a value.
pub const MAX_VALUE: usize = 16 << 20;
/// Most voters in a group. A map has 1, 3 or 5; this limits how many nodes a peer can make a proposer ask.
pub const MAX_VOTERS: usize = 9;

/// The number of an attempt. No two attempts share one, so a ballot stands for at most one value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Archive, Serialize, Deserialize)]
pub struct Ballot {
    /// Higher than all that the proposer has seen. 0 means no ballot.
    pub counter: u64,
    /// The seat of the node that made the attempt; 0 if it has none yet.
    pub node: NodeNo,
    /// A number that belongs to one incarnation of one node. It is needed because a restarted node counts from the
    /// beginning again, and several nodes may not have seats yet.
    pub incarnation: u64,
}

/// Messages between proposers and voters. Answers repeat the ballot that they answer.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RegisterMessage {
    /// Promise this ballot, and send your value.
    Prepare { ballot: Ballot },
    /// The promise, with the value that the voter accepted last, and its ballot.
    Promise { ballot: Ballot, accepted: Option<(Ballot, Vec<u8>)> },
    /// Accept this value.
    Accept { ballot: Ballot, value: Vec<u8> },
    /// The value was accepted.
    Accepted { ballot: Ballot },
    /// Refused, because of a promise for a higher ballot.
    Refused { ballot: Ballot, promised: Ballot },
}

/// The voters.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VoterSet {
    /// The voters.
    pub voters: Vec<NodeNo>,
    /// While voters change: the new voters. Otherwise empty.
    pub next: Vec<NodeNo>,
}

impl VoterSet {
    /// The groups. Each one needs a majority.
    fn groups(&self) -> impl Iterator<Item = &[NodeNo]> {
        [self.voters.as_slice(), self.next.as_slice()].into_iter().filter(|group| !group.is_empty())
    }

    /// Whether the set is valid: it has voters, not too many, and none twice in a group. Peers are asked only if
    /// it is.
    fn is_sound(&self) -> bool {
        let sound = |group: &[NodeNo]| {
            group.len() <= MAX_VOTERS && group.iter().enumerate().all(|(at, node)| !group[..at].contains(node))
        };
        !self.voters.is_empty() && sound(&self.voters) && sound(&self.next)
    }

    /// Whether it may directly follow `before`: they must share a group, so that their majorities overlap.
    fn may_follow(&self, before: &VoterSet) -> bool {
        let same = |a: &[NodeNo], b: &[NodeNo]| a.len() == b.len() && a.iter().all(|node| b.contains(node));
        before.groups().any(|group| same(group, &self.voters))
    }
}

/// The parts of a value that a proposer needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterHead {
    /// Its number in the chain: one more than that of the previous chosen value.
    pub epoch: u64,
    /// The voters for the next value.
    pub config: VoterSet,
}

/// The meaning of a value's bytes. Pure functions: the same arguments give the same result on every node.
pub trait Rules {
    /// A requested change of the value.
    type Change;
    /// Why a change was refused.
    type Refusal;

    /// The epoch and the voters of a value; `None` if the bytes are invalid. They may come from a peer.
    fn head(&self, value: &[u8]) -> Option<RegisterHead>;

    /// Applies a change and returns the next value.
    ///
    /// # Errors
    /// The change does not apply to this value.
    fn apply(&self, current: &[u8], change: &Self::Change) -> Result<Vec<u8>, Self::Refusal>;

    /// Whether a change may add more than one to the epoch.
    fn may_leap(&self, _change: &Self::Change) -> bool {
        false
    }

    /// Whether a value is known to be neither the `chosen` one nor one that follows it. A voter that shows it counts as
    /// one that shows `chosen`. That matters only where voters have forgotten: otherwise one of any majority shows it.
    /// `value` is empty for a majority that has accepted nothing.
    fn is_superseded(&self, _value: &[u8], _chosen: &[u8]) -> bool {
        false
    }
}

/// Bugs that tests plant, to check that they are found.
#[cfg(test)]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Plant {
    /// A restarted voter remembers what it accepted, but not its promise.
    ForgetsPromise,
    /// A voter accepts below its promise.
    AcceptsBelowPromise,
    /// A majority of all voters together counts as a majority of each group.
    MajorityOfUnion,
    /// While voters change, only the next group's accepts are counted.
    AcceptsByNextOnly,
    /// A change is applied to a value that may not be chosen.
    BuildsOnUnchosen,
    /// The proposer does not ask the new voters after a value with other voters.
    StaysWithOldVoters,
    /// The first value received is used instead of the one with the highest ballot.
    TakesAnyValue,
    /// A read returns its value without making sure that it is chosen.
    ReadsUnchosen,
    /// A change with an unknown outcome is applied again.
    AppliesAgain,
    /// A voter answers before its state is on disk.
    AnswersBeforeDisk,
}
