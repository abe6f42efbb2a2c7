//! What nodes say to each other about shards: one or two fixed heads and a payload, read in place.
//!
//! ```text
//!   0    8       16        20      22     23     24
//!   +----+-------+---------+-------+------+------+
//!   | op | epoch | left_ms | shard | kind | flag |                  all of a `Wrote`, `Refused` or `Digest`
//!   +----+-------+---------+-------+------+------+
//!   24     32    40        48    52     54        56
//!   +------+-----+---------+-----+------+---------+ - - - +- - - - +
//!   | hash | hlc | expires | len | node | key_len |  key  |  rest  |    follows in all others
//!   +------+-----+---------+-----+------+---------+ - - - +- - - - +
//! ```
//!
//! The heads are rkyv archives; the payload is bytes whose meaning follows from the kind. [`Message::read`] checks the
//! whole message once and lends its parts; nothing is copied. Numbers are little-endian on every machine.
//!
//! Every second message is a `Wrote`, and a secured link encrypts each byte: that is why there are two heads.
//!
//! | message | asks | answered by |
//! |---|---|---|
//! | [`Message::Write`] | store this entry if it is newer | `Wrote`, `Refused` |
//! | [`Message::Inherit`] | the same, for a write of the shard's last orderer | `Wrote`, `Refused` |
//! | [`Message::Read`] | what is stored under a key, or its version only | `Found`, `Refused` |
//! | [`Message::Order`] | run this command as the shard's orderer | `Ordered`, `Refused` |
//! | [`Message::Digest`] | the digest of a shard | `Digested`, `Refused` |
//! | [`Message::List`] | hashes and versions of some leaves | `Listed`, `Refused` |
//! | [`Message::Fetch`] | the entries of these hashes | `Entries`, `Refused` |
//! | [`Message::Stream`] | all entries from a place on | `Entries`, `Refused` |
//! | [`Message::Fence`] | refuse absent entries up to this version, and your digest up to it | `Digested`, `Refused` |
//! | [`Message::Purge`] | drop tombstones up to this version | `Wrote`, `Refused` |
//!
//! Every question names the shard epoch it was asked in. `op` is the asker's and comes back with the answer.
//!
//! Not here: the control plane, whose messages are rare ([`crate::control`]), and how bytes travel.

use std::mem::offset_of;

use gridkv_engine::Millis;
use gridkv_engine::digest::{Digest, LEAVES};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::hlc::{Hlc, Version};
use gridkv_engine::record::{Entry, MAX_VALUE_LEN};
use rkyv::Archive;
use rkyv::rancor::Error as Failure;
use rkyv::util::AlignedVec;

use crate::ids::NodeNo;
use crate::outbox::{Class, MESSAGE_ALIGN, Outbox, PeerMessage};

/// The first head of a message; see the drawing above.
#[derive(Archive, Clone, Copy, Debug, Default)]
struct AskHead {
    op: u64,
    epoch: u64,
    left_ms: u32,
    shard: u16,
    kind: u8,
    flag: u8,
}

/// The second head.
#[derive(Archive, Clone, Copy, Debug, Default)]
struct PayloadHead {
    hash: u64,
    hlc: u64,
    expires: u64,
    /// Bytes of key and rest.
    len: u32,
    node: u16,
    key_len: u16,
}

/// Bytes of the first head, and of both.
const ASK_LEN: usize = size_of::<ArchivedAskHead>();
const HEADS_LEN: usize = ASK_LEN + size_of::<ArchivedPayloadHead>();
const _: () = assert!(ASK_LEN == 24 && HEADS_LEN == 56);
const _: () = assert!(align_of::<ArchivedAskHead>() == MESSAGE_ALIGN);

/// Bytes of one item of a [`Message::Listed`].
const ITEM: usize = 24;

/// An entry that a message carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stored<'a> {
    /// Hash of its key.
    pub hash: KeyHash,
    /// The entry; without its value when only the version was asked for.
    pub entry: Entry<'a>,
}

/// Why a replica did not do what it was asked. Nothing was changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Why {
    /// The shard epoch of the question is older than the replica's.
    Stale = 1,
    /// The shard epoch of the question is newer than what the replica has adopted.
    Behind = 2,
    /// The replica does not hold everything yet.
    Filling = 3,
    /// It holds no copy of the shard.
    NotHere = 4,
    /// Its memory is full.
    Full = 5,
    /// The version lies too far in the future: a clock is wrong.
    Ahead = 6,
    /// The entry is absent and older than what may still appear.
    BelowFloor = 7,
    /// It has too much to do.
    Busy = 8,
    /// Something failed inside.
    Broken = 9,
    /// Its disk is nearly full.
    DiskFull = 10,
    /// A value on its disk cannot be read.
    Unreadable = 11,
}

impl Why {
    fn from_u8(n: u8) -> Option<Why> {
        const ALL: [Why; 11] = [
            Why::Stale,
            Why::Behind,
            Why::Filling,
            Why::NotHere,
            Why::Full,
            Why::Ahead,
            Why::BelowFloor,
            Why::Busy,
            Why::Broken,
            Why::DiskFull,
            Why::Unreadable,
        ];
        ALL.into_iter().find(|why| *why as u8 == n)
    }
}

/// A key's hash and version.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// Hash of the key.
    pub hash: KeyHash,
    /// Its version.
    pub version: Version,
}

/// Items as they travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Items<'a>(&'a [u8]);

impl<'a> Items<'a> {
    /// The items, in hash order.
    pub fn iter(self) -> impl ExactSizeIterator<Item = Item> + 'a {
        self.0.as_chunks::<ITEM>().0.iter().map(|bytes| {
            let word = |at: usize| u64::from_le_bytes(bytes[at..at + 8].try_into().expect("eight bytes"));
            Item { hash: KeyHash(word(0)), version: Version { hlc: Hlc(word(8)), node: word(16) as u16 } }
        })
    }
}

/// Hashes as they travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hashes<'a>(&'a [u8]);

impl<'a> Hashes<'a> {
    /// The hashes, in the order of the asker.
    pub fn iter(self) -> impl ExactSizeIterator<Item = KeyHash> + 'a {
        self.0.as_chunks::<8>().0.iter().map(|bytes| KeyHash(u64::from_le_bytes(*bytes)))
    }
}

/// Entries as they travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Packed<'a>(&'a [u8]);

/// Bytes before key and value of a packed entry: hash, hlc, expiry, value length, key length, node, tombstone, padding.
const PACKED: usize = 40;

impl<'a> Packed<'a> {
    /// The entries, up to the first that is malformed (none is, once [`Message::read`] has looked).
    pub fn iter(self) -> impl Iterator<Item = Stored<'a>> {
        let mut rest = self.0;
        std::iter::from_fn(move || {
            let (stored, tail) = unpack(rest)?;
            rest = tail;
            Some(stored)
        })
    }

    /// Bytes of all of them.
    pub fn bytes(self) -> usize {
        self.0.len()
    }

    fn is_whole(self) -> bool {
        let mut rest = self.0;
        while !rest.is_empty() {
            match unpack(rest) {
                Some((_, tail)) => rest = tail,
                None => return false,
            }
        }
        true
    }
}

#[inline]
fn unpack(bytes: &[u8]) -> Option<(Stored<'_>, &[u8])> {
    let (head, rest) = bytes.split_first_chunk::<PACKED>()?;
    let word = |at: usize| u64::from_le_bytes(head[at..at + 8].try_into().expect("eight bytes"));
    let (value_len, key_len) = ((word(24) & 0xffff_ffff) as usize, (word(24) >> 32 & 0xffff) as usize);
    let (key, rest) = rest.split_at_checked(key_len)?;
    let (value, rest) = rest.split_at_checked(value_len)?;
    let version = Version { hlc: Hlc(word(8)), node: (word(24) >> 48) as u16 };
    let entry = Entry { key, value, version, expires_at: word(16), tombstone: word(32) != 0 };
    Some((Stored { hash: KeyHash(word(0)), entry }, rest))
}

/// Adds an entry to the payload of a [`Message::Entries`].
#[inline]
pub fn pack(out: &mut Vec<u8>, hash: KeyHash, entry: &Entry<'_>) {
    let lens = entry.value.len() as u64 | (entry.key.len() as u64) << 32 | u64::from(entry.version.node) << 48;
    let words = [hash.0, entry.version.hlc.0, entry.expires_at, lens, u64::from(entry.tombstone)];
    out.reserve(PACKED + entry.key.len() + entry.value.len());
    out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
    out.extend_from_slice(entry.key);
    out.extend_from_slice(entry.value);
}

/// A [`Message::Entries`] that is written where it will be sent from: the heads last, when they are known.
#[derive(Debug)]
pub(crate) struct Packing<'a> {
    out: &'a mut Vec<u8>,
    start: usize,
}

impl<'a> Packing<'a> {
    /// Begins one at the end of `out`.
    pub(crate) fn new(out: &'a mut Vec<u8>) -> Packing<'a> {
        let start = out.len() + HEADS_LEN;
        out.resize(start, 0);
        Packing { out, start }
    }

    /// Bytes of the entries so far.
    pub(crate) fn bytes(&self) -> usize {
        self.out.len() - self.start
    }

    /// Adds an entry.
    #[inline]
    pub(crate) fn add(&mut self, hash: KeyHash, entry: &Entry<'_>) {
        pack(self.out, hash, entry);
    }

    /// Completes the message. Returns the bytes of its entries.
    pub(crate) fn finish(self, ask: Ask, next: Option<KeyHash>, busy: bool) -> usize {
        let len = self.bytes();
        let mut heads = Vec::with_capacity(HEADS_LEN);
        Message::Entries(ask, next, busy, Packed(&[])).write(&mut heads);
        heads[ASK_LEN + offset_of!(ArchivedPayloadHead, len)..][..4].copy_from_slice(&(len as u32).to_le_bytes());
        self.out[self.start - HEADS_LEN..self.start].copy_from_slice(&heads);
        len
    }
}

/// Adds an item to the payload of a [`Message::Listed`].
pub fn pack_item(out: &mut Vec<u8>, item: Item) {
    for word in [item.hash.0, item.version.hlc.0, u64::from(item.version.node)] {
        out.extend_from_slice(&word.to_le_bytes());
    }
}

/// A question about one shard: who asks, under which epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ask {
    /// The asker's number for it.
    pub op: u64,
    /// The shard.
    pub shard: ShardId,
    /// The shard epoch it is asked in.
    pub epoch: u64,
    /// In a question the milliseconds that are left for the answer. In a replica's answer those until it ends with
    /// copies that are needed. 0 = no deadline.
    pub left_ms: u32,
}

/// A message; see the table above.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Message<'a> {
    /// Store this entry if it is newer than what is there.
    Write(Ask, Stored<'a>),
    /// The replica holds that version, or a newer one.
    Wrote(Ask),
    /// What is stored under this key? With its value, or its version only.
    /// The last flag says that a delete asks, which ends the key's permits.
    Read(Ask, KeyHash, &'a [u8], bool, bool),
    /// That is stored; `None` when nothing is. The key is left out, and the value unless it was asked for.
    Found(Ask, Option<Stored<'a>>, bool),
    /// Run this request as the orderer of the shard. What the bytes mean is between the drivers.
    Order(Ask, KeyHash, &'a [u8]),
    /// What came of it.
    Ordered(Ask, &'a [u8]),
    /// Nothing was done. `Ask::epoch` is the refusing replica's.
    Refused(Ask, Why),
    /// What is your digest?
    Digest(Ask),
    /// The digest, and the floor: see [`gridkv_engine::store::StoredEntries::tombstone_floor`].
    Digested(Ask, Digest, Version),
    /// Hashes and versions of the leaves in the mask, from a place on.
    List(Ask, KeyHash, u16),
    /// They are these; go on from there, if it is not the end. The flag is set while clients work with the sender's
    /// core.
    Listed(Ask, Option<KeyHash>, bool, Items<'a>),
    /// The entries of these hashes.
    Fetch(Ask, Hashes<'a>),
    /// All entries from a place on. The flag is set while clients work with the asker's core.
    Stream(Ask, KeyHash, bool),
    /// Entries; go on from there, if it is not the end. The flag is set while clients work with the sender's core.
    Entries(Ask, Option<KeyHash>, bool, Packed<'a>),
    /// What is your digest up to this version? When the flag is set: from now on refuse entries up to it unless
    /// present.
    Fence(Ask, Version, bool),
    /// Drop tombstones up to this version.
    Purge(Ask, Version),
    /// Store this entry, which a command of mine wrote before you became the shard's orderer.
    Inherit(Ask, Stored<'a>),
}

/// A message that breaks the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// It ends before its time, or goes on after it.
    #[error("a message of {len} bytes does not fit its own lengths")]
    Length {
        /// Bytes received.
        len: usize,
    },
    /// Nobody knows what it asks.
    #[error("unknown message kind {0}: a newer or a broken sender")]
    Kind(u8),
    /// A part of it means nothing.
    #[error("a message of kind {0} with a field that means nothing")]
    Field(u8),
}

const WHOLE: u8 = 1;
const TOMBSTONE: u8 = 2;
const PRESENT: u8 = 4;
const MORE: u8 = 8;
const BUSY: u8 = 16;

impl<'a> Message<'a> {
    /// Who asks what, or is answered.
    pub fn ask(&self) -> Ask {
        match *self {
            Message::Write(ask, ..)
            | Message::Wrote(ask)
            | Message::Read(ask, ..)
            | Message::Found(ask, ..)
            | Message::Order(ask, ..)
            | Message::Ordered(ask, _)
            | Message::Refused(ask, _)
            | Message::Digest(ask)
            | Message::Digested(ask, ..)
            | Message::List(ask, ..)
            | Message::Listed(ask, ..)
            | Message::Fetch(ask, _)
            | Message::Stream(ask, ..)
            | Message::Entries(ask, ..)
            | Message::Fence(ask, ..)
            | Message::Purge(ask, _)
            | Message::Inherit(ask, ..) => ask,
        }
    }

    fn kind(&self) -> u8 {
        match self {
            Message::Write(..) => 1,
            Message::Wrote(_) => 2,
            Message::Read(..) => 3,
            Message::Found(..) => 4,
            Message::Order(..) => 5,
            Message::Ordered(..) => 6,
            Message::Refused(..) => 7,
            Message::Digest(_) => 8,
            Message::Digested(..) => 9,
            Message::List(..) => 10,
            Message::Listed(..) => 11,
            Message::Fetch(..) => 12,
            Message::Stream(..) => 13,
            Message::Entries(..) => 14,
            Message::Fence(..) => 15,
            Message::Purge(..) => 16,
            Message::Inherit(..) => 17,
        }
    }

    /// Appends the message to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let Ask { op, shard, epoch, left_ms } = self.ask();
        let first = AskHead { op, epoch, left_ms, shard: shard.0, kind: self.kind(), flag: self.flag() };
        let mut head = PayloadHead::default();
        let mut words = [0; 8 * (LEAVES + 1)];
        let (key, rest): (&[u8], &[u8]) = match *self {
            Message::Wrote(_) | Message::Digest(_) | Message::Refused(..) => return first.write(out),
            Message::Write(_, stored) | Message::Inherit(_, stored) => {
                head = PayloadHead::of(&stored);
                (stored.entry.key, stored.entry.value)
            }
            Message::Read(_, hash, key, ..) => {
                head.hash = hash.0;
                (key, &[])
            }
            Message::Found(_, None, _) => (&[], &[]),
            Message::Found(_, Some(stored), _) => {
                head = PayloadHead::of(&stored);
                (&[], stored.entry.value)
            }
            Message::Order(_, hash, bytes) => {
                head.hash = hash.0;
                (&[], bytes)
            }
            Message::Ordered(_, bytes) | Message::Fetch(_, Hashes(bytes)) => (&[], bytes),
            Message::Digested(_, digest, floor) => {
                (head.hlc, head.node) = (floor.hlc.0, floor.node);
                let all = std::iter::once(digest.count).chain(digest.leaves);
                words.as_chunks_mut::<8>().0.iter_mut().zip(all).for_each(|(to, word)| *to = word.to_le_bytes());
                (&[], &words)
            }
            Message::List(_, from, leaves) => {
                head.hash = from.0;
                words[..2].copy_from_slice(&leaves.to_le_bytes());
                (&[], &words[..2])
            }
            Message::Listed(_, next, _, Items(bytes)) | Message::Entries(_, next, _, Packed(bytes)) => {
                head.hash = next.map_or(0, |next| next.0);
                (&[], bytes)
            }
            Message::Stream(_, from, _) => {
                head.hash = from.0;
                (&[], &[])
            }
            Message::Fence(_, version, _) | Message::Purge(_, version) => {
                (head.hlc, head.node) = (version.hlc.0, version.node);
                (&[], &[])
            }
        };
        head.key_len = key.len() as u16;
        head.len = (key.len() + rest.len()) as u32;
        out.reserve(HEADS_LEN + key.len() + rest.len());
        first.write(out);
        head.write(out);
        out.extend_from_slice(key);
        out.extend_from_slice(rest);
    }

    fn flag(&self) -> u8 {
        let bit = |is_set: bool, bit: u8| if is_set { bit } else { 0 };
        match *self {
            Message::Write(_, stored) | Message::Inherit(_, stored) => bit(stored.entry.tombstone, TOMBSTONE),
            Message::Read(.., whole, deletes) => bit(whole, WHOLE) | bit(deletes, TOMBSTONE),
            Message::Fence(.., whole) => bit(whole, WHOLE),
            Message::Found(_, found, whole) => {
                bit(whole, WHOLE) | found.map_or(0, |stored| PRESENT | bit(stored.entry.tombstone, TOMBSTONE))
            }
            Message::Refused(_, why) => why as u8,
            Message::Listed(_, next, busy, _) | Message::Entries(_, next, busy, _) => {
                bit(next.is_some(), MORE) | bit(busy, BUSY)
            }
            Message::Stream(.., busy) => bit(busy, BUSY),
            Message::Wrote(_)
            | Message::Order(..)
            | Message::Ordered(..)
            | Message::Digest(_)
            | Message::Digested(..)
            | Message::List(..)
            | Message::Fetch(..)
            | Message::Purge(..) => 0,
        }
    }

    /// A copy that [`Message::read`] can read later.
    pub(crate) fn to_aligned(self) -> AlignedVec {
        let (mut bytes, mut aligned) = (Vec::new(), AlignedVec::new());
        self.write(&mut bytes);
        aligned.extend_from_slice(&bytes);
        aligned
    }

    /// Reads a message in place.
    ///
    /// # Errors
    /// [`WireError`]; then nothing of it may be used.
    pub fn read(bytes: &'a [u8]) -> Result<Message<'a>, WireError> {
        let length = WireError::Length { len: bytes.len() };
        let (raw, second) = bytes.split_at_checked(ASK_LEN).ok_or(length)?;
        let AskHead { op, epoch, left_ms, shard, kind, flag } = AskHead::read(raw).ok_or(length)?;
        let (ask, field) = (Ask { op, shard: ShardId(shard), epoch, left_ms }, WireError::Field(kind));
        match kind {
            2 | 7 | 8 if !second.is_empty() => return Err(length),
            2 => return Ok(Message::Wrote(ask)),
            7 => return Ok(Message::Refused(ask, Why::from_u8(flag).ok_or(field)?)),
            8 => return Ok(Message::Digest(ask)),
            _ => {}
        }
        let (raw, payload) = second.split_at_checked(HEADS_LEN - ASK_LEN).ok_or(length)?;
        let head = PayloadHead::read(raw).ok_or(length)?;
        if payload.len() != head.len as usize {
            return Err(length);
        }
        let (key, rest) = payload.split_at_checked(usize::from(head.key_len)).ok_or(length)?;
        if rest.len() > MAX_VALUE_LEN {
            return Err(length);
        }
        let version = Version { hlc: Hlc(head.hlc), node: head.node };
        let tombstone = flag & TOMBSTONE != 0;
        let entry = Entry { key, value: rest, version, expires_at: head.expires as Millis, tombstone };
        let stored = Stored { hash: KeyHash(head.hash), entry };
        let next = (flag & MORE != 0).then_some(KeyHash(head.hash));
        Ok(match kind {
            1 | 17 if tombstone && !rest.is_empty() => return Err(field),
            1 => Message::Write(ask, stored),
            3 => Message::Read(ask, KeyHash(head.hash), key, flag & WHOLE != 0, tombstone),
            4 => Message::Found(ask, (flag & PRESENT != 0).then_some(stored), flag & WHOLE != 0),
            5 => Message::Order(ask, KeyHash(head.hash), rest),
            6 => Message::Ordered(ask, rest),
            9 => {
                let (words, odd) = rest.as_chunks::<8>();
                if words.len() != LEAVES + 1 || !odd.is_empty() {
                    return Err(length);
                }
                let mut digest = Digest { count: u64::from_le_bytes(words[0]), ..Digest::default() };
                digest.leaves.iter_mut().zip(&words[1..]).for_each(|(leaf, word)| *leaf = u64::from_le_bytes(*word));
                Message::Digested(ask, digest, version)
            }
            10 => Message::List(ask, KeyHash(head.hash), u16::from_le_bytes(rest.try_into().map_err(|_| length)?)),
            11 if !rest.len().is_multiple_of(ITEM) => return Err(length),
            11 => Message::Listed(ask, next, flag & BUSY != 0, Items(rest)),
            12 if !rest.len().is_multiple_of(8) => return Err(length),
            12 => Message::Fetch(ask, Hashes(rest)),
            13 => Message::Stream(ask, KeyHash(head.hash), flag & BUSY != 0),
            14 if !Packed(rest).is_whole() => return Err(field),
            14 => Message::Entries(ask, next, flag & BUSY != 0, Packed(rest)),
            15 => Message::Fence(ask, version, flag & WHOLE != 0),
            16 => Message::Purge(ask, version),
            17 => Message::Inherit(ask, stored),
            kind => return Err(WireError::Kind(kind)),
        })
    }

    /// Items for a [`Message::Listed`], from what [`pack_item`] made.
    pub fn items(bytes: &[u8]) -> Items<'_> {
        debug_assert!(bytes.len().is_multiple_of(ITEM));
        Items(bytes)
    }

    /// Hashes for a [`Message::Fetch`]: eight little-endian bytes each.
    pub fn hashes(bytes: &[u8]) -> Hashes<'_> {
        debug_assert!(bytes.len().is_multiple_of(8));
        Hashes(bytes)
    }

    /// Entries for a [`Message::Entries`], from what [`pack`] made.
    pub fn packed(bytes: &[u8]) -> Packed<'_> {
        Packed(bytes)
    }
}

// Every field of a head is a number, so its archive is its bytes, without a serializer's buffers.
impl AskHead {
    fn write(&self, out: &mut Vec<u8>) {
        let small = u64::from(self.shard) | u64::from(self.kind) << 16 | u64::from(self.flag) << 24;
        let words = [self.op, self.epoch, u64::from(self.left_ms) | small << 32];
        out.extend_from_slice(words.map(u64::to_le_bytes).as_flattened());
    }

    fn read(raw: &[u8]) -> Option<AskHead> {
        let head = rkyv::access::<ArchivedAskHead, Failure>(raw).ok()?;
        Some(AskHead {
            op: head.op.to_native(),
            epoch: head.epoch.to_native(),
            left_ms: head.left_ms.to_native(),
            shard: head.shard.to_native(),
            kind: head.kind,
            flag: head.flag,
        })
    }
}

impl PayloadHead {
    fn of(stored: &Stored<'_>) -> PayloadHead {
        let Entry { version, expires_at, .. } = stored.entry;
        PayloadHead {
            hash: stored.hash.0,
            hlc: version.hlc.0,
            expires: expires_at,
            node: version.node,
            len: 0,
            key_len: 0,
        }
    }

    fn write(&self, out: &mut Vec<u8>) {
        let small = u64::from(self.len) | u64::from(self.node) << 32 | u64::from(self.key_len) << 48;
        out.extend_from_slice([self.hash, self.hlc, self.expires, small].map(u64::to_le_bytes).as_flattened());
    }

    fn read(raw: &[u8]) -> Option<PayloadHead> {
        let head = rkyv::access::<ArchivedPayloadHead, Failure>(raw).ok()?;
        Some(PayloadHead {
            hash: head.hash.to_native(),
            hlc: head.hlc.to_native(),
            expires: head.expires.to_native(),
            len: head.len.to_native(),
            node: head.node.to_native(),
            key_len: head.key_len.to_native(),
        })
    }
}

impl PeerMessage for Message<'_> {
    fn subject(&self) -> (ShardId, u64) {
        let ask = self.ask();
        (ask.shard, ask.op)
    }

    fn append_to(&self, bytes: &mut Vec<u8>) {
        self.write(bytes);
    }
}

/// Writes an answer of many entries for a peer. `pack` adds them where they will be sent from, and returns where the
/// next answer goes on. Returns how many bytes of entries there are.
pub(crate) fn send_entries(
    out: &mut Outbox,
    to: NodeNo,
    ask: Ask,
    busy: bool,
    pack: impl FnOnce(&mut Packing<'_>) -> Option<KeyHash>,
) -> u64 {
    out.send_in_place(&[to], Class::Bulk, (ask.shard, ask.op), |bytes| {
        let mut packing = Packing::new(bytes);
        let next = pack(&mut packing);
        packing.finish(ask, next, busy) as u64
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::recorded::{assert_each_variant, assert_recorded};
    use proptest::prelude::*;
    use rkyv::util::AlignedVec;

    fn aligned(bytes: &[u8]) -> AlignedVec<16> {
        let mut copy = AlignedVec::new();
        copy.extend_from_slice(bytes);
        copy
    }

    fn all<'a>(items: &'a [u8], entries: &'a [u8]) -> Vec<Message<'a>> {
        let ask = Ask { op: 77, shard: ShardId(255), epoch: 12, left_ms: 900 };
        let version = Version { hlc: Hlc::new(5_000, 3), node: 9 };
        let entry = Entry { key: b"key", value: b"value", version, expires_at: 99, tombstone: false };
        let stored = Stored { hash: KeyHash(1 << 60), entry };
        let bare = Entry { key: b"", ..entry };
        let grave = Entry { value: b"", expires_at: 0, tombstone: true, ..entry };
        let digest = Digest { count: 3, leaves: std::array::from_fn(|i| i as u64 * 7) };
        vec![
            Message::Write(ask, stored),
            Message::Write(ask, Stored { entry: grave, ..stored }),
            Message::Wrote(ask),
            Message::Read(ask, KeyHash(4), b"key", true, false),
            Message::Read(ask, KeyHash(4), b"", false, false),
            Message::Found(ask, None, true),
            Message::Found(ask, Some(Stored { entry: bare, ..stored }), false),
            Message::Order(ask, KeyHash(8), b"INCR"),
            Message::Ordered(ask, b":1\r\n"),
            Message::Refused(ask, Why::Behind),
            Message::Digest(ask),
            Message::Digested(ask, digest, version),
            Message::List(ask, KeyHash(5), 0xf00f),
            Message::Listed(ask, Some(KeyHash(6)), true, Message::items(items)),
            Message::Listed(ask, None, false, Message::items(&[])),
            Message::Fetch(ask, Message::hashes(&[1; 16])),
            Message::Stream(ask, KeyHash(3), true),
            Message::Entries(ask, Some(KeyHash(3)), true, Message::packed(entries)),
            Message::Fence(ask, version, true),
            Message::Fence(ask, version, false),
            Message::Purge(ask, version),
            Message::Inherit(ask, stored),
        ]
    }

    #[test]
    fn messages_come_out_as_they_went_in() {
        let version = Version { hlc: Hlc::new(5_000, 3), node: 9 };
        let (mut items, mut entries) = (Vec::new(), Vec::new());
        pack_item(&mut items, Item { hash: KeyHash(11), version });
        let entry = Entry { key: b"k", value: b"some value", version, expires_at: 1, tombstone: false };
        pack(&mut entries, KeyHash(1), &entry);
        pack(&mut entries, KeyHash(2), &Entry { value: b"", tombstone: true, ..entry });
        for message in all(&items, &entries) {
            let mut bytes = Vec::new();
            message.write(&mut bytes);
            let bytes = aligned(&bytes);
            let read = Message::read(&bytes).unwrap();
            assert_eq!(read, message);
            match read {
                Message::Listed(_, Some(_), _, items) => {
                    assert_eq!(items.iter().collect::<Vec<_>>(), [Item { hash: KeyHash(11), version }]);
                }
                Message::Entries(.., packed) => {
                    let found: Vec<_> = packed.iter().collect();
                    assert_eq!((found.len(), found[0].entry), (2, entry));
                    assert!(found[1].entry.tombstone);
                }
                _ => {}
            }
            for cut in 0..bytes.len() {
                assert!(Message::read(&aligned(&bytes[..cut])).is_err(), "{message:?} cut at {cut}");
            }
        }
    }

    #[test]
    fn entries_that_are_packed_in_place_are_the_same_message() {
        let ask = Ask { op: 77, shard: ShardId(255), epoch: 12, left_ms: 900 };
        let version = Version { hlc: Hlc::new(5_000, 3), node: 9 };
        let entry = Entry { key: b"k", value: b"some value", version, expires_at: 1, tombstone: false };
        let (mut entries, mut expected, mut packed) = (Vec::new(), Vec::new(), Vec::new());
        (1..4).for_each(|n| pack(&mut entries, KeyHash(n), &entry));
        Message::Entries(ask, Some(KeyHash(9)), true, Message::packed(&entries)).write(&mut expected);
        let mut packing = Packing::new(&mut packed);
        (1..4).for_each(|n| packing.add(KeyHash(n), &entry));
        assert_eq!(packing.finish(ask, Some(KeyHash(9)), true), entries.len());
        assert_eq!(packed, expected);
    }

    proptest! {
        /// Whatever bytes arrive: they are refused, or read without leaving them.
        #[test]
        fn arbitrary_bytes_never_panic(mut bytes in proptest::collection::vec(any::<u8>(), 64..300), kind in 0u8..18) {
            bytes[22] = kind;
            let payload = bytes.len() - HEADS_LEN;
            bytes[48..52].copy_from_slice(&(payload as u32).to_le_bytes());
            bytes[54..56].copy_from_slice(&((payload / 2) as u16).to_le_bytes());
            let bytes = aligned(&bytes);
            if let Ok(Message::Entries(.., packed)) = Message::read(&bytes) {
                prop_assert!(packed.iter().count() <= bytes.len());
            }
        }
    }

    #[test]
    fn the_read_of_a_delete_has_its_recorded_bytes() {
        let read = Message::Read(Ask { op: 1, shard: ShardId(2), epoch: 3, left_ms: 4 }, KeyHash(5), b"k", false, true);
        assert_eq!(Message::read(&read.to_aligned()), Ok(read));
        assert_recorded("deletes-10.txt", &[read], |read, to| to.extend_from_slice(&read.to_aligned()));
    }

    #[test]
    fn each_message_has_its_recorded_bytes() {
        use {Message::*, Why::*};
        let (version, mut items, mut entries) = (Version { hlc: Hlc(1), node: 2 }, Vec::new(), Vec::new());
        pack_item(&mut items, Item { hash: KeyHash(3), version });
        pack(&mut entries, KeyHash(4), &Entry { key: b"k", value: b"value", version, expires_at: 5, tombstone: false });
        let reasons = [Stale, Behind, Filling, NotHere, Full, Ahead, BelowFloor, Busy, Broken, DiskFull, Unreadable];
        let (mut messages, ask) = (all(&items, &entries), Ask { op: 1, shard: ShardId(2), epoch: 3, left_ms: 4 });
        messages.extend(reasons.map(|why| Refused(ask, why)));
        assert_each_variant!(
            reasons, Stale, Behind, Filling, NotHere, Full, Ahead, BelowFloor, Busy, Broken, DiskFull, Unreadable
        );
        assert_each_variant!(
            &messages,
            Write(..),
            Wrote(_),
            Read(..),
            Found(..),
            Order(..),
            Ordered(..),
            Refused(..),
            Message::Digest(_),
            Digested(..),
            List(..),
            Listed(..),
            Fetch(..),
            Stream(..),
            Entries(..),
            Fence(..),
            Purge(..),
            Inherit(..),
        );
        assert_recorded("leaderless-6.txt", &messages, |message, to| message.write(to));
    }
}
