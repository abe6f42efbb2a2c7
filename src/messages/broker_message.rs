//! What brokers say to each other. The bytes are the same between cores and between nodes.
//!
//! ```text
//!   a message:  tag: 1 │ kind of topic: 1 │ number: 8 │ length: 4, name │ length: 4, body        little-endian
//!   a frame:    22 zeros │ 0xB0 │ messages                 the replication modes have their kind in that byte, too
//! ```

use gridkv_cluster::spanning::tickets::TicketName;
use gridkv_engine::coding::{push_field, take_array, take_field, take_u16, take_u64};

use super::merging::PartMark;
use super::topics::TopicKind;

/// What stands before the broker messages on a link.
pub(crate) const FRAME_HEAD: &[u8; 23] = b"\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\xB0";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum BrokerMessage<'a> {
    /// A message for the subscribers of a topic.
    Publish {
        kind: TopicKind,
        name: &'a [u8],
        body: &'a [u8],
    },
    /// So many subscribers are reached through the sender.
    Want {
        kind: TopicKind,
        name: &'a [u8],
        count: u32,
    },
    /// Answer when all cores behind you have my earlier broker messages.
    Ask(u64),
    Answer(u64),
    /// Forget my counts: all of them follow.
    Greet {
        wants_yours: bool,
    },
    /// The value of `notify-keyspace-events`. The highest stamp wins.
    Notify {
        stamp: u64,
        letters: &'a [u8],
    },
    /// Some or all libraries of functions of a node, to be merged. Only first cores get it.
    Functions(&'a [u8]),
    /// The application has dropped this stream.
    EndStream(u64),
    /// The bytes of a [ticket](gridkv_cluster::spanning::tickets), and its messages.
    Ordered {
        ticket: &'a [u8],
        broker_messages: &'a [u8],
    },
    /// Deliver my further messages only after those of this name. The same version.
    Await(TicketName),
    /// The names that have passed here, at the start of a link. The same version.
    Passed(&'a [u8]),
    /// The first core has let these messages go.
    Released(TicketName),
    /// The messages of this name wait for earlier ones that are overdue. Their client need not.
    Late(TicketName),
    /// Whether the first core needs all messages, because it does not know the subscriptions of some member.
    WantAll(bool),
    /// The sender stops, and has no subscriber any more.
    Farewell,
    /// A broker message between two nodes, which a third one may pass on. For the same programs.
    Carried {
        from: u16,
        to: u16,
        broker_message: &'a [u8],
    },
    /// The messages of this [tally](super::tally) may be lost. Between nodes it is carried, and its numbers rise.
    Gap {
        number: u64,
        tally: &'a [u8],
    },
    /// The answer to a carried gap.
    GapNoted(u64),
    /// A primary on the sending core has given this name to the messages of this tally.
    Expect(TicketName, &'a [u8]),
    /// Answer when the other nodes have my earlier messages; see [`relays`](super::relays). Only a first core gets it.
    Relay(u64),
    Relayed(u64),
    /// A mark for these cores, each of which has two bytes.
    Part(PartMark, &'a [u8]),
}

impl<'a> BrokerMessage<'a> {
    pub(super) fn write(self, out: &mut Vec<u8>) {
        let origin = match self {
            BrokerMessage::Await(name)
            | BrokerMessage::Released(name)
            | BrokerMessage::Late(name)
            | BrokerMessage::Expect(name, _) => name.origin,
            _ => 0,
        };
        let (origin, mut of_part) = (&origin.to_le_bytes(), [0; 10]);
        let (tag, kind, number, name, body): (u8, u8, u64, &[u8], &[u8]) = match self {
            BrokerMessage::Publish { kind, name, body } => (0, kind as u8, 0, name, body),
            BrokerMessage::Want { kind, name, count } => (1, kind as u8, count.into(), name, b""),
            BrokerMessage::Ask(round) => (2, 0, round, b"", b""),
            BrokerMessage::Answer(round) => (3, 0, round, b"", b""),
            BrokerMessage::Greet { wants_yours } => (4, 0, wants_yours.into(), b"", b""),
            BrokerMessage::Notify { stamp, letters } => (5, 0, stamp, b"", letters),
            BrokerMessage::Functions(body) => (7, 0, 0, b"", body),
            BrokerMessage::EndStream(id) => (6, 0, id, b"", b""),
            BrokerMessage::Ordered { ticket, broker_messages } => (8, 0, 0, ticket, broker_messages),
            BrokerMessage::Await(name) => (9, 0, name.number, origin, b""),
            BrokerMessage::Passed(runs) => (11, 0, 0, b"", runs),
            BrokerMessage::Released(name) => (10, 0, name.number, origin, b""),
            BrokerMessage::Late(name) => (12, 0, name.number, origin, b""),
            BrokerMessage::WantAll(is_on) => (13, 0, is_on.into(), b"", b""),
            BrokerMessage::Farewell => (14, 0, 0, b"", b""),
            BrokerMessage::Carried { from, to, broker_message } => {
                (15, 0, u64::from(from) << 16 | u64::from(to), b"", broker_message)
            }
            BrokerMessage::Gap { number, tally } => (16, 0, number, b"", tally),
            BrokerMessage::GapNoted(number) => (17, 0, number, b"", b""),
            BrokerMessage::Expect(name, tally) => (18, 0, name.number, origin, tally),
            BrokerMessage::Relay(number) => (20, 0, number, b"", b""),
            BrokerMessage::Relayed(number) => (21, 0, number, b"", b""),
            BrokerMessage::Part(PartMark { number, parts, place }, cores) => {
                of_part[..2].copy_from_slice(&parts.to_le_bytes());
                of_part[2..].copy_from_slice(&place.unwrap_or(0).to_le_bytes());
                (19, 0, number, cores, &of_part[..if place.is_some() { 10 } else { 2 }])
            }
        };
        out.extend_from_slice(&[tag, kind]);
        out.extend_from_slice(&number.to_le_bytes());
        push_field(out, name);
        push_field(out, body);
    }

    pub(super) fn to_bytes(self) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.write(&mut bytes);
        bytes
    }

    /// Takes the first broker message. `None` at the end, or if it is malformed.
    pub(super) fn take(bytes: &mut &'a [u8]) -> Option<BrokerMessage<'a>> {
        let [tag, kind] = take_array(bytes)?;
        let kind = *TopicKind::ALL.get(usize::from(kind))?;
        let (number, name, body) = (take_u64(bytes)?, take_field(bytes)?, take_field(bytes)?);
        let named = || Some(TicketName { origin: u64::from_le_bytes(name.try_into().ok()?), number });
        Some(match tag {
            0 => BrokerMessage::Publish { kind, name, body },
            1 => BrokerMessage::Want { kind, name, count: number.try_into().ok()? },
            2 => BrokerMessage::Ask(number),
            3 => BrokerMessage::Answer(number),
            4 => BrokerMessage::Greet { wants_yours: number != 0 },
            5 => BrokerMessage::Notify { stamp: number, letters: body },
            6 => BrokerMessage::EndStream(number),
            7 => BrokerMessage::Functions(body),
            8 => BrokerMessage::Ordered { ticket: name, broker_messages: body },
            9 => BrokerMessage::Await(named()?),
            10 => BrokerMessage::Released(named()?),
            11 => BrokerMessage::Passed(body),
            12 => BrokerMessage::Late(named()?),
            13 => BrokerMessage::WantAll(number != 0),
            14 => BrokerMessage::Farewell,
            15 => BrokerMessage::Carried {
                from: (number >> 16).try_into().ok()?,
                to: number as u16,
                broker_message: body,
            },
            16 => BrokerMessage::Gap { number, tally: body },
            17 => BrokerMessage::GapNoted(number),
            18 => BrokerMessage::Expect(named()?, body),
            19 => {
                let body = &mut { body };
                BrokerMessage::Part(PartMark { number, parts: take_u16(body)?, place: take_u64(body) }, name)
            }
            20 => BrokerMessage::Relay(number),
            21 => BrokerMessage::Relayed(number),
            _ => return None,
        })
    }

    /// Whether another node may send or get it, other than within a carried broker message.
    pub(super) fn crosses_nodes(self) -> bool {
        match self {
            BrokerMessage::Publish { kind, .. } | BrokerMessage::Want { kind, .. } => kind.crosses_nodes(),
            BrokerMessage::EndStream(_)
            | BrokerMessage::Released(_)
            | BrokerMessage::Late(_)
            | BrokerMessage::WantAll(_) => false,
            BrokerMessage::Gap { .. }
            | BrokerMessage::GapNoted(_)
            | BrokerMessage::Expect(..)
            | BrokerMessage::Relay(_)
            | BrokerMessage::Relayed(_)
            | BrokerMessage::Part(..) => false,
            _ => true,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::messages::tally::{ChannelTally, TallyEntry};
    use crate::recorded::{assert_each_variant, assert_recorded};

    #[test]
    fn a_broker_message_is_read_whole_or_not_at_all() {
        let (broker_message, mut bytes) =
            (BrokerMessage::Publish { kind: TopicKind::Sharded, name: b"a", body: b"bc" }, Vec::new());
        broker_message.write(&mut bytes);
        assert_eq!(bytes, b"\0\x02\0\0\0\0\0\0\0\0\x01\0\0\0a\x02\0\0\0bc");
        assert_eq!(BrokerMessage::take(&mut &bytes[..]), Some(broker_message));
        assert!((0..bytes.len()).all(|len| BrokerMessage::take(&mut &bytes[..len]).is_none()));
    }

    #[test]
    fn each_broker_message_has_its_recorded_bytes() {
        use BrokerMessage::*;
        let mut broker_messages = vec![
            Want { kind: TopicKind::Pattern, name: b"a*", count: 1 },
            Ask(2),
            Answer(3),
            Greet { wants_yours: true },
            Notify { stamp: 4, letters: b"KEA" },
            Functions(b"libraries"),
            EndStream(5),
        ];
        let (released, own) = TopicKind::ALL.split_at(TopicKind::SentinelChannel as usize);
        assert!(!own.iter().any(|kind| kind.crosses_nodes()));
        broker_messages.extend(released.iter().map(|&kind| Publish { kind, name: b"a", body: b"bc" }));
        let name = TicketName { origin: 6, number: 7 };
        let later =
            [Ordered { ticket: b"ticket", broker_messages: b"letters" }, Await(name), Released(name), Passed(b"runs")];
        assert_recorded("letters-9.txt", &later, |broker_message, to| broker_message.write(to));
        let mut tally = ChannelTally::default();
        tally.note(TopicKind::Channel, b"a", 8);
        tally.add(TallyEntry { kind: TopicKind::Sharded, name: b"b", is_prefix: true, messages: 9 });
        let (tally, carried) = (&tally.take_bytes().unwrap(), Carried { from: 1, to: 2, broker_message: b"letter" });
        let of_gaps =
            [Late(name), WantAll(true), Farewell, carried, Gap { number: 3, tally }, GapNoted(4), Expect(name, tally)];
        assert_recorded("letters-10.txt", &of_gaps, |broker_message, to| broker_message.write(to));
        let part = |place| Part(PartMark { number: 1, parts: 2, place }, b"\x04\0");
        let of_cores = [part(Some(3)), part(None), Relay(5), Relayed(6)];
        for broker_message in later.into_iter().chain(of_gaps).chain(of_cores) {
            let mut bytes = Vec::new();
            broker_message.write(&mut bytes);
            assert_eq!(BrokerMessage::take(&mut &bytes[..]), Some(broker_message));
        }
        assert_each_variant!(
            broker_messages.iter().chain(&later).chain(&of_gaps).chain(&of_cores),
            Publish { .. },
            Want { .. },
            Ask(_),
            Answer(_),
            Greet { .. },
            Notify { .. },
            Functions(_),
            EndStream(_),
            Ordered { .. },
            Await(_),
            Released(_),
            Passed(_),
            Late(_),
            WantAll(_),
            Farewell,
            Carried { .. },
            Gap { .. },
            GapNoted(_),
            Expect(..),
            Relay(_),
            Relayed(_),
            Part(..),
        );
        assert_recorded("letters-7.txt", &broker_messages, |broker_message, to| {
            to.extend(FRAME_HEAD);
            broker_message.write(to);
        });
    }
}
