//! The bytes of one element: its *body*, in leaves, logs and snapshots alike.
//!
//! ```text
//!   list, set      name
//!   sorted set     score:f64 name
//!   hash, stream   varint(2 * name_len + has_deadline) [deadline:u64] name value
//! ```
//!
//! Numbers are little endian; a varint has seven bits in each byte, the lowest first. Whoever holds a body knows its
//! length.

use std::cmp::Ordering;

use crate::Millis;
use crate::coding::{LONGEST_VARINT, take_u64, take_varint, write_varint};
use crate::kind::CollectionKind;
use crate::kind::ElementShape;

/// A field, an item, a member, or a part of a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Element<'a> {
    /// The field, the item or the member.
    pub name: &'a [u8],
    /// In a hash or a stream; otherwise empty.
    pub value: &'a [u8],
    /// The bits of the score, or the deadline.
    number: u64,
}

impl<'a> Element<'a> {
    /// An item of a list, or a member of a set.
    #[inline]
    pub fn plain(name: &'a [u8]) -> Element<'a> {
        Element { name, value: &[], number: 0 }
    }

    /// A field of a hash, or a part of a stream.
    #[inline]
    pub fn pair(name: &'a [u8], value: &'a [u8]) -> Element<'a> {
        Element { name, value, number: 0 }
    }

    /// A member of a sorted set.
    ///
    /// # Panics
    /// If the score is not a number.
    #[inline]
    pub fn scored(name: &'a [u8], score: f64) -> Element<'a> {
        assert!(!score.is_nan(), "commands refuse such a score");
        Element { name, value: &[], number: score.to_bits() }
    }

    /// The same field of a hash, which expires at that time; 0 = never.
    #[inline]
    pub fn until(self, deadline: Millis) -> Element<'a> {
        Element { number: deadline, ..self }
    }

    /// The score of a member of a sorted set.
    #[inline]
    pub fn score(&self) -> f64 {
        f64::from_bits(self.number)
    }

    /// When a field of a hash expires; 0 = never.
    #[inline]
    pub fn deadline(&self) -> Millis {
        self.number
    }

    /// Whether a field of a hash has not expired at `now`.
    #[inline]
    pub fn lives(&self, now: Millis) -> bool {
        self.number == 0 || self.number > now
    }

    /// A number that ascends with the order of a sorted set or a stream. Names decide among equal ones.
    #[inline]
    pub(super) fn sort_key(&self, kind: CollectionKind) -> u64 {
        if kind.shape() == ElementShape::Scores {
            // The sum makes -0 equal to 0.
            let bits = (self.score() + 0.0).to_bits();
            return if bits >> 63 == 0 { bits | 1 << 63 } else { !bits };
        }
        match self.name.first_chunk() {
            Some(first) => u64::from_be_bytes(*first),
            None => self.name.iter().enumerate().fold(0, |key, (at, byte)| key | u64::from(*byte) << (56 - 8 * at)),
        }
    }

    #[inline]
    pub(super) fn order(&self, other: &Element<'_>, kind: CollectionKind) -> Ordering {
        self.sort_key(kind).cmp(&other.sort_key(kind)).then_with(|| self.name.cmp(other.name))
    }

    /// Calls `take` with the three parts of its body.
    #[inline]
    pub(super) fn with_body<T>(&self, kind: CollectionKind, take: impl FnOnce([&[u8]; 3]) -> T) -> T {
        let (mut head, mut len) = ([0; LONGEST_VARINT + 8], 0);
        let is_pair = matches!(kind.shape(), ElementShape::Fields | ElementShape::SortedFields);
        if is_pair {
            len = write_varint(2 * self.name.len() as u64 + u64::from(self.number != 0), &mut head);
        }
        if kind.shape() == ElementShape::Scores || is_pair && self.number != 0 {
            head[len..len + 8].copy_from_slice(&self.number.to_le_bytes());
            len += 8;
        }
        take([&head[..len], self.name, if is_pair { self.value } else { &[] }])
    }

    /// The element of a body; `None` if it is malformed.
    #[inline(always)]
    pub(super) fn parse(kind: CollectionKind, mut body: &'a [u8]) -> Option<Element<'a>> {
        match kind.shape() {
            ElementShape::Items | ElementShape::Members => Some(Element::plain(body)),
            ElementShape::Scores => {
                let number = take_u64(&mut body).filter(|bits| !f64::from_bits(*bits).is_nan())?;
                Some(Element { name: body, value: &[], number })
            }
            ElementShape::Fields | ElementShape::SortedFields => {
                let head = take_varint(&mut body)?;
                let number = if head & 1 == 0 { 0 } else { take_u64(&mut body)? };
                let (name, value) = body.split_at_checked(usize::try_from(head / 2).ok()?)?;
                Some(Element { name, value, number })
            }
        }
    }
}
