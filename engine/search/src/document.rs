//! What the driver tells an index about a hash or a JSON document.
//!
//! An *identifier* is a field of a hash, or a path in a JSON document. Its *value* is the field's bytes, or the text of
//! a JSON array of all that the path selects. A value is `None` if the field is missing or the path selects nothing.

use crate::{LoadAllowance, SearchError};

/// The present state of a key, as far as an index needs it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IndexedDocument {
    /// The key as clients write it.
    pub key: Vec<u8>,
    /// The shard that has it. While a key moves, two shards may have it, and these are two documents.
    pub shard: u16,
    /// Differs whenever the content does. It means nothing on another core.
    pub version: u128,
    /// The Unix milliseconds at which the key or one of its fields expires; 0 = never.
    pub deadline: u64,
    /// The value of each identifier that the definition names as its inputs, in their order. An error says why they
    /// cannot be read, and the document counts as a failure.
    pub values: Result<Vec<Option<Vec<u8>>>, SearchError>,
}

/// What a query needs of a document.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WantedContent {
    /// All of it.
    pub whole: bool,
    /// The values of these identifiers.
    pub identifiers: Vec<Vec<u8>>,
}

/// The answer to a [`WantedContent`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadedDocument {
    /// As [`IndexedDocument::version`].
    pub version: u128,
    /// If it was wanted: the fields of a hash with their values, or `$` with the text of a JSON document.
    pub whole: Vec<(Vec<u8>, Vec<u8>)>,
    /// The value of each wanted identifier, in their order.
    pub values: Vec<Option<Vec<u8>>>,
}

/// Reads the documents of a core. Writes go on while a query pauses, so a document may be newer than its index.
pub trait DocumentLoader {
    /// `None` if the key has no document of the index's type any more. All work and all bytes count at the allowance.
    ///
    /// # Errors
    /// A path is malformed, the document cannot be read, or the allowance refuses.
    fn load(
        &mut self,
        key: &[u8],
        shard: u16,
        wanted: &WantedContent,
        allowance: &mut LoadAllowance<'_>,
    ) -> impl Future<Output = Result<Option<LoadedDocument>, SearchError>>;
}
