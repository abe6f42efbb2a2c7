//! Why the program ends with an error, and what to do about it.

use std::path::Path;

use gridkv::Error;
use gridkv_net::trust::TrustError;

/// Why the process ends with an error, with advice.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Refusal {
    pub(crate) message: String,
    /// What to do about it.
    pub(crate) hint: Option<String>,
}

impl Refusal {
    /// A refusal without advice.
    pub(crate) fn new(message: impl Into<String>) -> Refusal {
        Refusal { message: message.into(), hint: None }
    }

    /// A refusal because of what is in a file, or because it cannot be read.
    pub(crate) fn of_file(path: &Path, error: impl Into<TrustError>) -> Refusal {
        let error = error.into();
        Refusal::new(format!("{}: {}", path.display(), error.problem)).with_hint(error.hint)
    }

    /// The same, with advice.
    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Refusal {
        self.hint = Some(hint.into());
        self
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Refusal {
        Refusal { message: error.to_string(), hint: error.hint().map(|hint| hint.into_owned()) }
    }
}
