//! Why a definition or a query is refused.

/// The whole text of an error reply. The sender must act; nothing has changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SearchError(String);

impl SearchError {
    /// Line breaks become spaces, because the text may quote a client.
    pub fn new(text: impl Into<String>) -> SearchError {
        SearchError(text.into().replace(['\r', '\n'], " "))
    }

    /// For a feature of Redis that GridKV does not have.
    pub fn unsupported(feature: &str, why: &str) -> SearchError {
        SearchError::new(format!("ERR {feature} is not supported: {why}"))
    }

    /// The text without its prefix, as the reason why a document cannot be indexed.
    pub(crate) fn reason(&self) -> String {
        self.0.trim_start_matches("ERR ").to_owned()
    }

    /// The text of the reply.
    pub fn text(&self) -> &str {
        &self.0
    }
}

/// For two different values that are to have one name in a row or a hit.
pub(crate) fn named_twice(name: &[u8]) -> SearchError {
    SearchError::new(format!("ERR Property `{}` specified more than once", shown(name)))
}

/// The beginning of a client's argument, for the text of an error.
pub(crate) fn shown(argument: &[u8]) -> String {
    String::from_utf8_lossy(&argument[..argument.len().min(128)]).into_owned()
}
