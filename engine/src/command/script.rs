//! What a command is to a transaction or a script, and the arguments of the commands that call a script.
//!
//! Not here: the interpreter (the crate `gridkv-lua`), and running such work (the crate `gridkv`).

use std::ops::Range;

use super::number::parse_i64;
use super::{KeyLayout, Property, Route, Spec};

/// How a command takes part in atomic work.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AtomicRole {
    /// The session answers it.
    Session,
    /// It runs beside its keys.
    Keyed,
    /// It reads or changes all shards.
    AllShards,
    /// It calls a script.
    Script,
    /// It touches no key and changes no setting, so it can run when the rest is safe.
    Deferred,
    /// It is an order to the node, which no core can wait for.
    Apart,
}

impl Spec {
    #[inline]
    pub fn atomic_role(&self) -> AtomicRole {
        match self.route {
            Route::Session => AtomicRole::Session,
            Route::Key | Route::Shard | Route::Split(_) => AtomicRole::Keyed,
            _ if self.layout == KeyLayout::Script => AtomicRole::Script,
            _ if self.has(Property::ALL_SHARDS) => AtomicRole::AllShards,
            _ if self.has(Property::DEFERRED) => AtomicRole::Deferred,
            _ => AtomicRole::Apart,
        }
    }
}

/// The places of the declared keys in `EVAL` and its like. The script's arguments follow them.
///
/// # Errors
/// Redis's error text.
pub fn script_keys<A: AsRef<[u8]>>(args: &[A]) -> Result<Range<usize>, &'static str> {
    let count = args.get(2).and_then(|count| parse_i64(count.as_ref()));
    let is_function = args[0].as_ref().first().is_some_and(|first| first.eq_ignore_ascii_case(&b'f'));
    let no_number =
        if is_function { "ERR Bad number of keys provided" } else { "ERR value is not an integer or out of range" };
    match usize::try_from(count.ok_or(no_number)?) {
        Ok(count) if count <= args.len() - 3 => Ok(3..3 + count),
        Ok(_) => Err("ERR Number of keys can't be greater than number of args"),
        Err(_) => Err("ERR Number of keys can't be negative"),
    }
}
