//! The greeting on a link: who dials which core, and who answers.
//!
//! ```text
//! 0       8         10       12      14       16     18     20       22        24     32        40      48     64   80
//! +-------+---------+--------+-------+--------+------+------+--------+---------+------+---------+-------+------+----+
//! | magic | version | shards | cores | number | core | port | family | highest | boot | cluster | rules | node | ip |
//! +-------+---------+--------+-------+--------+------+------+--------+---------+------+---------+-------+------+----+
//! ```
//!
//! Hello and Welcome have the same layout, archived by rkyv. `core` is the core that a Hello asks for, and zero in
//! a Welcome. Magic and version have the same position in all versions, so that a node with another version gets a
//! useful error. A Refuse is a text.
//!
//! `highest` is the highest cluster version that the program speaks. Both ends of a link compare their `rules`.
//!
//! Pure. The owner of the links decides which peers are accepted.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use rkyv::rancor::Failure;
use rkyv::{Archive, Serialize};

/// The version of the greeting and the frames, which is no cluster version. Both ends of a link have the same.
pub const PROTOCOL: u16 = 6;
/// `gridlink` in ASCII.
const MAGIC: u64 = u64::from_le_bytes(*b"gridlink");
/// Bytes of a Hello and of a Welcome.
pub const HELLO_LEN: usize = 80;
/// The longest text of a Refuse.
pub const REFUSE_LEN: usize = 240;

/// The identity of a node. The owner of the links interprets the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PeerIdentity {
    /// The cluster it belongs to, 0 while it is joining one.
    pub cluster: u64,
    /// Its number in the cluster's map.
    pub number: u16,
    /// Its lasting id.
    pub node: u128,
    /// The number of its incarnation, greater than that of every earlier incarnation.
    pub boot: u64,
    /// Number of shards of the key space.
    pub shards: u16,
    /// Number of cores.
    pub cores: u16,
    /// The address on which it listens for links.
    pub peer: SocketAddr,
    /// The highest cluster version that its program speaks.
    pub highest: u16,
    /// The digest of its setting `together`; 0 without rules.
    pub rules: u64,
}

/// A dialer, and the core that it asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The dialer.
    pub from: PeerIdentity,
    /// The requested core.
    pub core: u16,
}

/// Why a greeting could not be read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HelloError {
    /// The bytes are not a greeting of GridKV.
    #[error("what came is no greeting")]
    Malformed,
    /// The peer has another protocol version.
    #[error("protocol version {theirs} meets version {}", PROTOCOL)]
    Version {
        /// The peer's version.
        theirs: u16,
    },
}

#[derive(Archive, Serialize)]
struct HelloBytes {
    magic: u64,
    version: u16,
    shards: u16,
    cores: u16,
    number: u16,
    core: u16,
    port: u16,
    family: u16,
    highest: u16,
    boot: u64,
    cluster: u64,
    rules: u64,
    node: [u8; 16],
    ip: [u8; 16],
}
const _: () = assert!(size_of::<ArchivedHelloBytes>() == HELLO_LEN && align_of::<ArchivedHelloBytes>() <= super::ALIGN);

impl Hello {
    /// The bytes of this Hello, or of a Welcome from `from`.
    pub fn encode(&self) -> [u8; HELLO_LEN] {
        let (family, ip) = match self.from.peer.ip() {
            IpAddr::V4(ip) => {
                let mut bytes = [0; 16];
                bytes[..4].copy_from_slice(&ip.octets());
                (4, bytes)
            }
            IpAddr::V6(ip) => (6, ip.octets()),
        };
        let wire = HelloBytes {
            magic: MAGIC,
            version: PROTOCOL,
            shards: self.from.shards,
            cores: self.from.cores,
            number: self.from.number,
            core: self.core,
            port: self.from.peer.port(),
            family,
            highest: self.from.highest,
            boot: self.from.boot,
            cluster: self.from.cluster,
            rules: self.from.rules,
            node: self.from.node.to_le_bytes(),
            ip,
        };
        let bytes = rkyv::to_bytes::<Failure>(&wire).expect("fixed fields are always archived");
        *bytes.first_chunk().expect("the size is asserted above")
    }

    /// Reads a greeting, whose bytes must start at a multiple of 8.
    ///
    /// # Errors
    /// See [`HelloError`]. Another version is recognised, whatever else has changed in it.
    pub fn decode(bytes: &[u8]) -> Result<Hello, HelloError> {
        let prefix = bytes.first_chunk::<10>().ok_or(HelloError::Malformed)?;
        let (magic, version) = prefix.split_at(8);
        if magic != MAGIC.to_le_bytes() {
            return Err(HelloError::Malformed);
        }
        let version = u16::from_le_bytes([version[0], version[1]]);
        if version != PROTOCOL {
            return Err(HelloError::Version { theirs: version });
        }
        if bytes.len() != HELLO_LEN {
            return Err(HelloError::Malformed);
        }
        let wire = rkyv::access::<ArchivedHelloBytes, Failure>(bytes).map_err(|_| HelloError::Malformed)?;
        let ip = match (wire.family.to_native(), wire.ip) {
            (4, [a, b, c, d, ..]) => IpAddr::V4(Ipv4Addr::new(a, b, c, d)),
            (6, octets) => IpAddr::V6(Ipv6Addr::from(octets)),
            _ => return Err(HelloError::Malformed),
        };
        let from = PeerIdentity {
            cluster: wire.cluster.to_native(),
            number: wire.number.to_native(),
            node: u128::from_le_bytes(wire.node),
            boot: wire.boot.to_native(),
            shards: wire.shards.to_native(),
            cores: wire.cores.to_native(),
            peer: SocketAddr::new(ip, wire.port.to_native()),
            highest: wire.highest.to_native(),
            rules: wire.rules.to_native(),
        };
        if from.cores == 0 || from.shards == 0 {
            return Err(HelloError::Malformed);
        }
        Ok(Hello { from, core: wire.core.to_native() })
    }
}

/// The text of a Refuse, shortened and on one line, for the log.
pub(super) fn refusal(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(REFUSE_LEN)]);
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::assert_recorded;
    use proptest::prelude::*;
    use rkyv::util::AlignedVec;

    fn hello(peer: &str) -> Hello {
        let peer = peer.parse().unwrap();
        let from = PeerIdentity {
            cluster: 7,
            number: 3,
            node: 1 << 100,
            boot: 9,
            shards: 4096,
            cores: 16,
            peer,
            highest: 7,
            rules: 11,
        };
        Hello { from, core: 5 }
    }

    fn aligned(bytes: &[u8]) -> AlignedVec<16> {
        let mut aligned = AlignedVec::new();
        aligned.extend_from_slice(bytes);
        aligned
    }

    #[test]
    fn first_words_come_out_as_they_went_in() {
        for peer in ["10.1.2.3:7000", "[fe80::1]:7000"] {
            assert_eq!(Hello::decode(&aligned(&hello(peer).encode())), Ok(hello(peer)));
        }
    }

    #[test]
    fn another_version_is_told_apart_from_nonsense() {
        let mut bytes = aligned(&hello("10.1.2.3:1").encode());
        assert_eq!(bytes[..8], *b"gridlink");
        bytes[8] = 9;
        assert_eq!(Hello::decode(&bytes[..60]), Err(HelloError::Version { theirs: 9 }));
        bytes[0] = 0;
        assert_eq!(Hello::decode(&bytes), Err(HelloError::Malformed));
    }

    #[test]
    fn a_refusal_is_one_short_line() {
        assert_eq!(refusal(b"no\r\nway\x1b["), "no  way [");
        assert_eq!(refusal(&[b'x'; 1000]).len(), REFUSE_LEN);
    }

    proptest! {
        #[test]
        fn whatever_comes_is_read_or_refused(at in 10usize..HELLO_LEN, byte: u8, cut in 0usize..=HELLO_LEN) {
            let mut bytes = aligned(&hello("10.1.2.3:1").encode());
            bytes[at] = byte;
            let _ = Hello::decode(&bytes);
            prop_assert_eq!(Hello::decode(&bytes[..cut]).is_ok() && cut < HELLO_LEN, false);
        }
    }

    #[test]
    fn a_greeting_has_its_recorded_bytes() {
        let greetings = ["10.1.2.3:7000", "[fe80::1]:7000"].map(hello);
        assert_recorded("greetings-7.txt", &greetings, |hello, to| to.extend(hello.encode()));
    }
}
