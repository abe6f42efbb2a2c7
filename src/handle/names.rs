//! Turns the keys of an application into inner keys: those of the first database, under the node's rules.

use std::borrow::Cow;

use gridkv_engine::database::Database;
use gridkv_engine::together::TogetherRules;
use gridkv_net::request::Request;

/// See the file's head.
#[derive(Clone, Copy)]
pub(super) struct KeyNames<'a>(pub(super) &'a TogetherRules);

impl KeyNames<'_> {
    #[inline]
    pub(super) fn inner(self, key: &[u8]) -> Cow<'_, [u8]> {
        self.0.inner(Database::FIRST, key)
    }

    /// Whether a key and its inner key differ.
    #[inline(always)]
    pub(super) fn differ(self, key: &[u8]) -> bool {
        self.0.mark(Database::FIRST, key).is_some()
    }

    /// The same for any key of a request. A transaction is packed with inner keys already.
    #[inline]
    pub(super) fn differ_in(self, key: &[u8], request: &Request<'_>) -> bool {
        let others = || match request {
            Request::Command(spec, args, _) => spec.keys(args).any(|at| self.differ(args[at])),
            _ => false,
        };
        self.differ(key) || others()
    }

    /// The arguments of a command with its keys replaced by inner keys; empty for other requests.
    pub(super) fn inner_arguments<'r>(self, request: &Request<'r>) -> Vec<Cow<'r, [u8]>> {
        let Request::Command(spec, args, _) = *request else { return Vec::new() };
        let mut inner: Vec<_> = args.iter().copied().map(Cow::Borrowed).collect();
        spec.keys(args).for_each(|at| inner[at] = self.inner(args[at]));
        inner
    }

    /// Calls `work` with the inner key. Out of line, it leaves the length of all other keys known to the compiler.
    #[cold]
    #[inline(never)]
    pub(super) fn with_inner<T>(self, key: &[u8], work: impl FnOnce(&[u8]) -> T) -> T {
        work(&self.inner(key))
    }
}
