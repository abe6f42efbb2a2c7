//! Turns the keys of an application into inner keys: those of the first database, under the node's rules.

use std::borrow::Cow;

use gridkv_engine::database::Database;
use gridkv_net::request::{PresentRules, Request};

/// The rules may change, so all keys of one request need the same value of this.
pub(super) struct KeyNames<'a>(pub(super) PresentRules<'a>);

impl KeyNames<'_> {
    #[inline]
    pub(super) fn inner<'k>(&self, key: &'k [u8]) -> Cow<'k, [u8]> {
        self.0.inner(Database::FIRST, key)
    }

    /// Whether a key and its inner key differ.
    #[inline(always)]
    pub(super) fn differ(&self, key: &[u8]) -> bool {
        self.0.mark(Database::FIRST, key).is_some()
    }

    /// The same for any key of a request. A transaction has inner keys already, and so has its `key`.
    #[inline]
    pub(super) fn differ_in(&self, key: &[u8], request: &Request<'_>) -> bool {
        match request {
            Request::Command(spec, args, _) => self.differ(key) || spec.keys(args).any(|at| self.differ(args[at])),
            Request::Exec(..) => false,
            _ => self.differ(key),
        }
    }

    /// The arguments of a command with its keys replaced by inner keys; empty for other requests.
    pub(super) fn inner_arguments<'r>(&self, request: &Request<'r>) -> Vec<Cow<'r, [u8]>> {
        let Request::Command(spec, args, _) = *request else { return Vec::new() };
        let mut inner: Vec<_> = args.iter().copied().map(Cow::Borrowed).collect();
        spec.keys(args).for_each(|at| inner[at] = self.inner(args[at]));
        inner
    }
}
