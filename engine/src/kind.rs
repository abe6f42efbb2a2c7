//! The kinds of collections. Records and the journal name them, and know nothing else of collections.

/// The type of a value that is no string. The numbers are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[repr(u8)]
#[non_exhaustive]
pub enum CollectionKind {
    /// Fields with values.
    Hash = 1,
    /// Items in the order that its writers chose.
    List = 2,
    /// Distinct members.
    Set = 3,
    /// Distinct members in the order of their scores.
    SortedSet = 4,
    /// Entries in the order of their IDs, and consumer groups.
    Stream = 5,
}

impl CollectionKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [CollectionKind; 5] = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// The kind of a stored number.
    #[inline]
    pub fn from_number(number: u8) -> Option<CollectionKind> {
        Self::ALL.get(usize::from(number).wrapping_sub(1)).copied()
    }

    /// What `TYPE` answers.
    pub fn name(self) -> &'static str {
        ["hash", "list", "set", "zset", "stream"][self as usize - 1]
    }

    /// Whether a hash of its name finds an element.
    #[inline]
    pub(crate) fn is_hashed(self) -> bool {
        matches!(self, Self::Hash | Self::Set | Self::SortedSet)
    }

    /// Whether all replicas agree on the ranks.
    pub(crate) fn is_ordered(self) -> bool {
        matches!(self, Self::List | Self::SortedSet | Self::Stream)
    }
}
