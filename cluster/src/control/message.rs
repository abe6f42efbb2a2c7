//! The messages between the control planes of two nodes: rare, small, and deserialised by copying.
//!
//! Every message contains its sender, the sender's cluster and the epoch of its map. So a node that missed a map
//! notices it with the next message of any kind. Messages go to a peer address, and answers go to the sender's
//! peer address. A node that is not a member yet is addressed like any other.
//!
//! **A new message** is a variant at the end of [`Body`], no larger than the largest one: put more behind a `Box` or
//! into a `Vec`. Then the bytes of all others stay as they are, which `cluster/tests/golden.rs` checks. An older
//! program drops it, so send it only if [`crate::map::Map::version`] says that all members know it.

// rkyv's derive copies the fields of enum variants without their docs.
#![allow(missing_docs)]

use std::net::SocketAddr;

use rkyv::rancor::Error as Failure;
use rkyv::util::AlignedVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::founding::FoundingHello;
use crate::generation::GenerationReport;
use crate::hand_over::{HandOverOrder, HandOverReport};
use crate::health::{HealthReport, Sighting};
use crate::ids::{LogPosition, NodeId, NodeNo};
use crate::map::Candidate;
use crate::register::RegisterMessage;

/// Most bytes of a message. The largest map fits.
pub const MAX_CONTROL: usize = 16 << 20;
/// Most completed shards in one status.
pub const MAX_FILLED: usize = 16384;
/// Most bytes of a call.
pub const MAX_CALL: usize = 12 << 20;

/// The sender of a message.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Sender {
    /// The cluster; 0 if the sender does not know it yet.
    pub cluster: u64,
    /// Number of shards of that cluster, or the sender's own setting.
    pub shards: u16,
    /// The node.
    pub id: NodeId,
    /// The number of its incarnation.
    pub boot: u64,
    /// The number of that incarnation in the map; 0 before it is admitted.
    pub no: NodeNo,
    /// The address for answers.
    pub peer: SocketAddr,
    /// The epoch of its map.
    pub epoch: u64,
}

/// Proves to the node that issued it that its holder was there a moment ago. Without it, a request to be admitted
/// may be old: it can wait in a paused process, and be read when another machine has the sender's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Ticket {
    /// The incarnation that issued it.
    pub boot: u64,
    /// The time on its monotonic clock, in milliseconds.
    pub at: u64,
}

/// A [`crate::outbox::PrimaryDoubt`], as it travels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardDoubt {
    /// The shard.
    pub shard: u16,
    /// The epoch in which its primary was named.
    pub term: u64,
    /// The end of the sender's log, if the sender can take over.
    pub last: Option<LogPosition>,
    /// Set if the sender is the primary, and hands the shard to that replica. It names itself if none has a log.
    pub best: Option<NodeNo>,
}

/// The content of a message.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum Body {
    /// A message of the register, between seats.
    Register { to: NodeNo, from: NodeNo, message: RegisterMessage },
    /// A message of the membership.
    Gossip(Vec<u8>),
    /// The sender knows no cluster, and will found one with others if nobody does.
    Hello(FoundingHello),
    /// The sender wants to be admitted. Includes the ticket, if it has received one.
    Join { candidate: Candidate, ticket: Option<Ticket> },
    /// Ask again with this ticket. Addressed to the incarnation `boot`, which asked.
    JoinAgain { boot: u64, ticket: Ticket },
    /// The incarnation `boot` is not admitted, for this reason. Asking again does not help.
    Refused { boot: u64, why: String },
    /// The incarnation `boot` is not admitted while another process with its id is alive at this address.
    Taken { boot: u64, at: SocketAddr },
    /// Send me your map.
    MapWanted,
    /// A chosen map.
    Map(Vec<u8>),
    /// The sender's status: the epoch that all its cores have adopted; the shards that it has completely; whether its
    /// clock is wrong, so that others make its versions; whether it is stopping: `Some(true)` if it will return;
    /// whether it has no room for further shards.
    Status { adopted: u64, filled: Vec<(u16, u64)>, quarantined: bool, leaving: Option<bool>, is_full: bool },
    /// Asks for the receiver's clock. `sent` is the sender's time and is returned.
    ClockAsked { sent: u64 },
    /// The wall clock of the sender, in unix milliseconds.
    ClockTold { sent: u64, wall: u64 },
    /// To the node that switches the cluster to the log, about the stage in the sender's map.
    Switch(SwitchReport),
    /// Shards that need another primary; and whether the sender would rather not be one, because it is stopping or its
    /// clock is wrong. Only under the replicated log.
    Doubts { doubts: Vec<ShardDoubt>, is_unfit: bool },
    /// Precedes each status while a replica of the sender is in a full sync, though the map calls it complete. Only
    /// under the replicated log.
    Syncing,
    /// Bytes from one member's driver for another's. The control plane does not read them.
    Call(Vec<u8>),
    /// Asks for the receiver's health, as it is from now on.
    HealthAsked { round: u64 },
    /// The answer to that round.
    HealthTold { round: u64, report: Box<HealthReport> },
    /// Asks for an echo of `sent`, and tells what the sender's probes show of each member.
    Probe { sent: u64, sightings: Vec<Sighting> },
    /// The answer to a probe.
    Echo { sent: u64, pace: NodePace },
    /// The members to which the sender has a lossy link. It goes with each probe while there are any.
    LossyLinks(Vec<NodeNo>),
    /// From the leader to all members: some shards are about to get other primaries.
    HandOver(HandOverOrder),
    /// The answer of a core that has such a primary.
    HandedOver(HandOverReport),
    /// From the leader to the incarnation `boot`, which is stopping: the others need it no more.
    Relieved { boot: u64 },
    /// The answer of a node in memory, once its clients have no request under way.
    Answered,
    /// To the primary of the first shard: what the primaries of a core hold of a generation that is ending.
    GenerationReport(Box<GenerationReport>),
}

/// What the round trip of a probe does not show about the node that answers it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct NodePace {
    /// A count that rises while its first core is late because it works. Such a node is busy, and not slow.
    pub long_works: u32,
    /// For how long the output of its slowest core waits for the disk, or for a CPU.
    pub delay_ms: u16,
    /// Whether that is a wait for the disk, however short.
    pub is_of_disk: bool,
    /// The share of a CPU that its first core has lately used; 0 if it has had time to spare.
    pub cpu_percent: u8,
    /// Whether that core has lately got more than one turn could take.
    pub has_backlog: bool,
}

/// How far a member is in a stage of the switch to the replicated log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum SwitchReport {
    /// Some core is not ready.
    Working,
    /// All cores are ready. None has turned an entry into a tombstone that expires after this time.
    Ready { expired_until: u64 },
    /// Its clock is wrong.
    WrongClock,
    /// It is stopping.
    Stopping,
}

/// A whole message.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Envelope {
    /// The sender.
    pub sender: Sender,
    /// The content.
    pub body: Body,
}

impl Envelope {
    /// Encodes the message.
    pub fn encode(&self) -> Vec<u8> {
        rkyv::to_bytes::<Failure>(self).expect("a control message is plain data").to_vec()
    }

    /// Decodes untrusted bytes.
    ///
    /// # Errors
    /// If they are not a valid message within the limits.
    pub fn decode(bytes: &[u8]) -> Result<Envelope, String> {
        if bytes.len() > MAX_CONTROL {
            return Err(format!("a control message of {} bytes", bytes.len()));
        }
        let mut aligned = AlignedVec::<16>::with_capacity(bytes.len());
        aligned.extend_from_slice(bytes);
        let envelope =
            rkyv::from_bytes::<Envelope, Failure>(&aligned).map_err(|e| format!("not a control message: {e}"))?;
        match &envelope.body {
            Body::Status { filled, .. } if filled.len() > MAX_FILLED => {
                Err("a status that names too many shards".into())
            }
            Body::Call(bytes) if bytes.len() > MAX_CALL => Err(format!("a call of {} bytes", bytes.len())),
            _ => Ok(envelope),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn envelope(body: Body) -> Envelope {
        let peer = SocketAddr::from(([10, 0, 0, 1], 7380));
        let sender = Sender { cluster: 7, shards: 32, id: NodeId(9), boot: 3, no: NodeNo(2), peer, epoch: 12 };
        Envelope { sender, body }
    }

    #[test]
    fn messages_survive_their_bytes_and_cut_ones_do_not() {
        let bodies = [
            Body::MapWanted,
            Body::Map(vec![1, 2, 3]),
            Body::Status {
                adopted: 4,
                filled: vec![(1, 2), (3, 4)],
                quarantined: true,
                leaving: Some(false),
                is_full: true,
            },
            Body::Call(vec![4, 5]),
            Body::ClockAsked { sent: 5 },
            Body::ClockTold { sent: 5, wall: 1 << 41 },
            Body::Refused { boot: 3, why: "no".into() },
            Body::JoinAgain { boot: 4, ticket: Ticket { boot: 3, at: 17 } },
        ];
        for body in bodies {
            let bytes = envelope(body.clone()).encode();
            assert_eq!(Envelope::decode(&bytes), Ok(envelope(body)));
            assert!(Envelope::decode(&bytes[..bytes.len() / 2]).is_err());
        }
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = Envelope::decode(&bytes);
        }
    }
}
