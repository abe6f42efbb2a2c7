//! The kinds of collections. Records and the journal name them, and know nothing else of collections.

/// Calls a macro with the line of each kind: its folder in `types/`, its variant, its stored number, what `TYPE`
/// answers, and its [`ElementShape`]. A number is below 16, and is not [`IN_THE_VALUE`].
macro_rules! all_kinds {
    ($then:ident) => {
        $then! {
            hash Hash 1 "hash" Fields "Fields with values."
            list List 2 "list" Items "Items in the order that its writers chose."
            set Set 3 "set" Members "Distinct members."
            sorted_set SortedSet 4 "zset" Scores "Distinct members in the order of their scores."
            stream Stream 5 "stream" SortedFields "Entries in the order of their IDs, and consumer groups."
            json Json 6 "ReJSON-RL" SortedFields "A JSON document, in pieces of its text."
            bloom Bloom 8 "MBbloom--" SortedFields "A Bloom filter."
            #[cfg(test)] test_tally Tally 15 "tally" Fields "How often each word was counted."
        }
    };
}
pub(crate) use all_kinds;

/// Stands for all higher numbers where a kind has only three bits. The value's last byte has the true one.
pub(crate) const IN_THE_VALUE: u8 = 7;

/// What the elements of a kind consist of, and how they are found. Storage, logs and the feed need no more.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ElementShape {
    /// Distinct names with values.
    Fields = 1,
    /// Names, by their ranks.
    Items,
    /// Distinct names.
    Members,
    /// Distinct names in the order of their scores.
    Scores,
    /// Distinct names with values, in the order of the names.
    SortedFields,
}

macro_rules! with_their_variants {
    ($($(#[cfg($when:meta)])? $folder:ident $kind:ident $number:tt $name:tt $shape:ident $doc:tt)*) => {
        /// The type of a value that is no string. The numbers are stored.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
        #[repr(u8)]
        #[non_exhaustive]
        pub enum CollectionKind {
            $($(#[cfg($when)])? #[doc = $doc] $kind = $number,)*
        }
        const _: () = { $(assert!($number < 16 && $number != IN_THE_VALUE);)* };

        impl CollectionKind {
            /// All kinds, in the order of their numbers.
            #[doc(hidden)]
            pub const EVERY: &[CollectionKind] = &[$($(#[cfg($when)])? Self::$kind),*];

            /// The kind of a stored number.
            #[inline]
            pub fn from_number(number: u8) -> Option<CollectionKind> {
                match number { $($(#[cfg($when)])? $number => Some(Self::$kind),)* _ => None }
            }

            /// What `TYPE` answers.
            pub fn name(self) -> &'static str {
                match self { $($(#[cfg($when)])? Self::$kind => $name),* }
            }

            #[doc(hidden)]
            #[inline(always)]
            pub fn shape(self) -> ElementShape {
                match self { $($(#[cfg($when)])? Self::$kind => ElementShape::$shape),* }
            }
        }
    };
}
all_kinds!(with_their_variants);

/// The kind of each number that has one.
static BY_NUMBER: [CollectionKind; 16] = {
    let (mut kinds, mut rest) = ([CollectionKind::Hash; 16], CollectionKind::EVERY);
    while let [kind, later @ ..] = rest {
        (kinds[*kind as usize], rest) = (*kind, later);
    }
    kinds
};

impl CollectionKind {
    /// The kind of a number that this program has written. Each view of a leaf asks, so it checks nothing.
    #[inline(always)]
    pub(crate) fn of_own_number(number: u8) -> CollectionKind {
        debug_assert!(Self::from_number(number).is_some(), "a leaf has its kind");
        BY_NUMBER[usize::from(number & 15)]
    }

    /// All kinds that Redis has without modules, in the order of their numbers.
    pub const ALL: [CollectionKind; 5] = [Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// Whether a hash of its name finds an element.
    #[inline]
    pub(crate) fn is_hashed(self) -> bool {
        matches!(self.shape(), ElementShape::Fields | ElementShape::Members | ElementShape::Scores)
    }

    /// Whether a part of an element's value can be replaced. Readers of the feed get the edits of streams, and know
    /// no such edit.
    #[inline]
    pub(crate) fn has_splices(self) -> bool {
        self.shape() == ElementShape::SortedFields && self != Self::Stream
    }

    /// Whether all replicas agree on the ranks.
    pub(crate) fn is_ordered(self) -> bool {
        matches!(self.shape(), ElementShape::Items | ElementShape::Scores | ElementShape::SortedFields)
    }
}
