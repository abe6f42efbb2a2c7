//! What GridKV must know of a command besides Redis's flags. Each is a word in the command's row of the table.
//!
//! Code that treats a kind of command in its own way asks for a property, and keeps no list of names.

use super::Spec;
use super::flags::{KeyFlags, bits};

/// One property of a command, or several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Property(u64);

macro_rules! properties {
    ($($(#[$doc:meta])* $name:ident $word:literal)*) => {
        const NAMES: &[&str] = &[$($word),*];
        impl Property {
            $($(#[$doc])* pub const $name: Property = Property::of($word);)*
        }
    };
}

properties! {
    /// Inside `MULTI` it runs at once.
    UNQUEUED "unqueued"
    /// It touches no key and changes no setting, so in a transaction it can run when the rest is safe.
    DEFERRED "deferred"
    /// It has no keys, but reads or changes all shards.
    ALL_SHARDS "all_shards"
    /// Its reply follows from its arguments alone.
    STATELESS "stateless"
    /// It ends all that its connection listens to.
    RESETS "resets"
    /// It begins or ends subscriptions.
    SUBSCRIBES "subscribes"
    /// It is about what its connection listens to.
    LISTENS "listens"
    /// It sends a message to subscribers.
    PUBLISHES "publishes"
    /// It lacks the flag `write`, but `CLIENT PAUSE WRITE` holds it back.
    MAY_WRITE "may_write"
    /// It changes the node for others than its sender, so the node's log records it.
    AUDITED "audited"
    /// It can name a key of another database than the selected one.
    OTHER_DATABASE "other_database"
    /// It always sets an expiry.
    EXPIRES "expires"
    /// It sets an expiry with `EX`, `PX`, `EXAT` or `PXAT`.
    EXPIRY_OPTION "expiry_option"
    /// What it writes does not depend on the present values, unless an option asks for them.
    BLIND "blind"
    /// It deletes what it finds, and may run twice without harm.
    REPEATABLE "repeatable"
    /// It needs only to know whether its keys exist, or until when.
    NO_VALUES "no_values"
    /// Its reply has the whole values of its keys.
    SHOWS_VALUES "shows_values"
    /// It looks at how a key is stored, which is no use of the key.
    INSPECTS "inspects"
    /// It is a read that only the primary of its key can answer well.
    OF_PRIMARY "of_primary"
    /// Its purpose is to go through whole values or all keys, so that a short request may take long.
    SCANS "scans"
    /// It may copy a value, or fill one with zeros.
    FILLS "fills"
    /// It is a write that may be computed in slices.
    SLICED "sliced"
    /// The same, if its last argument is a high count.
    POPS "pops"
    /// The same, if it has many arguments.
    ITEMS "items"
    /// It has no keys, and runs as one step on all shards even outside a transaction.
    COORDINATED "coordinated"
    /// It uses only the first of its keys that exists.
    FIRST_FOUND "first_found"
    /// It moves one element from its first key to its second.
    MOVES "moves"
    /// It is a write that may give another result on equal data, by chance or by the time.
    VARIES "varies"
    /// The port for Sentinel clients has it. That port may need no login, so it must show or change no data.
    OF_SENTINEL "of_sentinel"
    /// Its forecast tells how long its reply may be.
    SIZED "sized"
    /// It is a write whose reply has elements of a collection.
    RETURNS_ELEMENTS "returns_elements"
    /// It is older than the collections, but writes its reply in parts as their commands do.
    IN_PARTS "in_parts"
    /// It may have a condition on the value; its forecast tells.
    COMPARES "compares"
    /// Without options it does the same whatever the values of its keys are, and leaves none of them half replaced.
    BARE "bare"
    /// Its reply leaves in parts while it runs, as fast as its client reads. That time is no latency.
    STREAMED "streamed"
    /// Its work follows from a payload among its arguments, so it may need slices in a store without large values.
    PAYLOAD "payload"
    /// Its work follows from the bytes of its arguments and collections, and not from their numbers of elements.
    BY_BYTES "by_bytes"
    /// The argument behind its key is a time to live, or 0.
    TTL_ARGUMENT "ttl_argument"
}

impl Property {
    /// Either reason for which the reply about strings may be long.
    pub const LONG_REPLY: Property = Property::of("shows_values sized");

    pub(super) const fn of(words: &str) -> Property {
        Property(bits(words, NAMES))
    }
}

impl Spec {
    /// Whether its row names this property.
    #[inline]
    pub fn has(&self, property: Property) -> bool {
        self.properties.0 & property.0 != 0
    }

    /// Whether it may change the key with this number among its keys.
    pub fn may_change_key(&self, nth: usize) -> bool {
        !self.access[nth.min(1)].contains(const { KeyFlags::of("RO") })
    }

    pub(super) fn reads_key(&self, nth: usize) -> bool {
        self.access[nth.min(1)].contains(const { KeyFlags::of("access") })
    }

    /// Whether it may set an expiry with these arguments.
    pub fn sets_expiry(&self, args: &[&[u8]]) -> bool {
        match () {
            () if self.has(Property::TTL_ARGUMENT) => args.get(2).is_some_and(|ttl| *ttl != b"0"),
            _ if self.has(Property::EXPIRY_OPTION) => {
                let is_option = |arg: &&&[u8]| self.group != "hash" || !arg.eq_ignore_ascii_case(b"fields");
                self.options(args).iter().take_while(is_option).any(|option| gives_expiry(option))
            }
            _ => self.has(Property::EXPIRES),
        }
    }

    /// Whether its writes with these arguments do not depend on the present values.
    pub fn is_blind(&self, args: &[&[u8]]) -> bool {
        // Options that set an expiry read nothing; NX, XX, GET, KEEPTTL and similar ones do.
        self.has(Property::BLIND)
            && (!self.has(Property::EXPIRY_OPTION) || self.options(args).iter().step_by(2).all(|it| gives_expiry(it)))
    }

    /// The arguments behind its last key, and behind the value that a blind write gives to that key.
    fn options<'a>(&self, args: &'a [&'a [u8]]) -> &'a [&'a [u8]] {
        let behind = self.keys(args).last().map_or(args.len(), |key| key + 1);
        args.get(behind + usize::from(self.has(Property::BLIND))..).unwrap_or_default()
    }
}

fn gives_expiry(option: &[u8]) -> bool {
    ["EX", "PX", "EXAT", "PXAT"].iter().any(|name| option.eq_ignore_ascii_case(name.as_bytes()))
}
