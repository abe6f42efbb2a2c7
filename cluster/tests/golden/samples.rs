//! A map and the plain control messages, with every variant.

use gridkv_cluster::control::message::{Body, Envelope, Sender, Ticket};
use gridkv_cluster::founding::{FoundingHello, Instance};
use gridkv_cluster::ids::{NodeId, NodeNo};
use gridkv_cluster::map::{Candidate, Map, Member, NodeStorage, OLDEST_VERSION, Quorums, Replica, Stage, Standing};
use gridkv_cluster::register::{Ballot, RegisterMessage};

const QUORUMS: Quorums = Quorums { n: 3, w: 2, r: 1 };

fn candidate(n: u16, storage: NodeStorage) -> Candidate {
    Candidate {
        id: NodeId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f00 + u128::from(n)),
        boot: 1_700_000_000_000 + u64::from(n),
        peer: format!("10.0.0.{n}:7380").parse().unwrap(),
        client: format!("[2001:db8::{n}]:7379").parse().unwrap(),
        core_ports: 7400,
        cores: 8,
        zone: "rack ".repeat(n.into()),
        weight: 150,
        storage,
    }
}

pub(crate) fn map() -> Map {
    let mut map = Map::create(0x1122_3344_5566_7788, 99, 4, QUORUMS, candidate(1, NodeStorage::Memory));
    for (n, standing, storage) in [
        (2, Standing::Draining, NodeStorage::Scratch),
        (3, Standing::Lost, NodeStorage::EmptyDisk),
        (4, Standing::Away, NodeStorage::UsedDisk),
    ] {
        map.members.push(Member { no: NodeNo(n), seat: NodeNo(n - 1), about: candidate(n, storage), standing });
    }
    (map.epoch, map.next_no, map.next_voters) = (40, 5, vec![NodeNo(1), NodeNo(2), NodeNo(3)]);
    for (placement, stage) in map.placements[1..].iter_mut().zip([Stage::WriteBoth, Stage::ReadNew]) {
        placement.replicas.push(Replica { node: NodeNo(3), filling: true });
        (placement.stage, placement.joining, placement.leaving) = (stage, Some(NodeNo(2)), Some(NodeNo(3)));
        (placement.epoch, placement.losses) = (33, 2);
    }
    Map { version: OLDEST_VERSION, ..map }
}

/// The same with the log, and terms without tags.
pub(crate) fn logged() -> Map {
    let mut map = map().with_log();
    map.placements.iter_mut().for_each(|placement| placement.term_tag = 0);
    map
}

pub(crate) fn envelope(body: Body) -> Envelope {
    let Candidate { id, boot, peer, .. } = candidate(1, NodeStorage::Memory);
    Envelope { sender: Sender { cluster: 77, shards: 256, id, boot, no: NodeNo(2), peer, epoch: 12 }, body }
}

pub(crate) fn messages() -> Vec<Body> {
    let (ballot, ticket) = (Ballot { counter: 5, node: NodeNo(6), incarnation: 7 }, Ticket { boot: 3, at: 17 });
    let register = |message| Body::Register { to: NodeNo(1), from: NodeNo(2), message };
    let (joiner, instance) = (candidate(2, NodeStorage::UsedDisk), Instance { id: NodeId(9), boot: 10 });
    let (heard, follows, at) = (Some((instance, 11)), Some((instance, 13)), joiner.peer);
    let hello = FoundingHello { expect: 3, quorums: QUORUMS, sent: 4, heard, term: 5, follows, others: vec![at] };
    let (filled, leaving) = (vec![(1, 2), (3, 4)], Some(false));
    vec![
        register(RegisterMessage::Prepare { ballot }),
        register(RegisterMessage::Promise { ballot, accepted: Some((ballot, vec![1, 2, 3])) }),
        register(RegisterMessage::Accept { ballot, value: vec![1, 2, 3] }),
        register(RegisterMessage::Accepted { ballot }),
        register(RegisterMessage::Refused { ballot, promised: Ballot { counter: 8, ..ballot } }),
        Body::Gossip(vec![4, 5]),
        Body::Hello(hello),
        Body::Join { candidate: joiner, ticket: Some(ticket) },
        Body::JoinAgain { boot: 4, ticket },
        Body::Refused { boot: 3, why: "a reason that is not short".into() },
        Body::Taken { boot: 3, at },
        Body::MapWanted,
        Body::Map(vec![6, 7, 8]),
        Body::Status { adopted: 4, filled, quarantined: true, leaving, is_full: true },
        Body::ClockAsked { sent: 5 },
        Body::ClockTold { sent: 5, wall: 1 << 41 },
    ]
}
