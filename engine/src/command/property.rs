//! What GridKV must know of a command besides Redis's flags. Each is a word in the command's row of the table.
//!
//! Code that treats a kind of command in its own way asks for a property, and keeps no list of names.

use super::Spec;
use super::flags::{KeyFlags, bits};

/// One property of a command, or several.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Property(u32);

const NAMES: [&str; 30] = [
    "unqueued",
    "deferred",
    "all_shards",
    "stateless",
    "resets",
    "subscribes",
    "listens",
    "publishes",
    "may_write",
    "audited",
    "other_database",
    "expires",
    "expiry_option",
    "edits_expiry",
    "blind",
    "repeatable",
    "no_values",
    "shows_values",
    "inspects",
    "scans",
    "fills",
    "sliced",
    "pops",
    "items",
    "coordinated",
    "first_found",
    "moves",
    "varies",
    "timed",
    "of_sentinel",
];

impl Property {
    /// Inside `MULTI` it runs at once.
    pub const UNQUEUED: Property = Property::of("unqueued");
    /// It touches no key and changes no setting, so in a transaction it can run when the rest is safe.
    pub const DEFERRED: Property = Property::of("deferred");
    /// It has no keys, but reads or changes all shards.
    pub const ALL_SHARDS: Property = Property::of("all_shards");
    /// Its reply follows from its arguments alone.
    pub const STATELESS: Property = Property::of("stateless");
    /// It ends all that its connection listens to.
    pub const RESETS: Property = Property::of("resets");
    /// It begins or ends subscriptions.
    pub const SUBSCRIBES: Property = Property::of("subscribes");
    /// It is about what its connection listens to.
    pub const LISTENS: Property = Property::of("listens");
    /// It sends a message to subscribers.
    pub const PUBLISHES: Property = Property::of("publishes");
    /// It lacks the flag `write`, but `CLIENT PAUSE WRITE` holds it back.
    pub const MAY_WRITE: Property = Property::of("may_write");
    /// It changes the node for others than its sender, so the node's log records it.
    pub const AUDITED: Property = Property::of("audited");
    /// It can name a key of another database than the selected one.
    pub const OTHER_DATABASE: Property = Property::of("other_database");
    /// It always sets an expiry.
    pub const EXPIRES: Property = Property::of("expires");
    /// It sets an expiry with `EX`, `PX`, `EXAT` or `PXAT`.
    pub const EXPIRY_OPTION: Property = Property::of("expiry_option");
    /// It changes only the expiry of a key, which is an edit of a collection.
    pub const EDITS_EXPIRY: Property = Property::of("edits_expiry");
    /// What it writes does not depend on the present values, unless an option asks for them.
    pub const BLIND: Property = Property::of("blind");
    /// It deletes what it finds, and may run twice without harm.
    pub const REPEATABLE: Property = Property::of("repeatable");
    /// It needs only to know whether its keys exist, or until when.
    pub const NO_VALUES: Property = Property::of("no_values");
    /// Its reply has the whole values of its keys.
    pub const SHOWS_VALUES: Property = Property::of("shows_values");
    /// It looks at how a key is stored, which is no use of the key.
    pub const INSPECTS: Property = Property::of("inspects");
    /// Its purpose is to go through whole values or all keys, so that a short request may take long.
    pub const SCANS: Property = Property::of("scans");
    /// It may copy a value, or fill one with zeros.
    pub const FILLS: Property = Property::of("fills");
    /// It is a write that may be computed in slices.
    pub const SLICED: Property = Property::of("sliced");
    /// The same, if its last argument is a high count.
    pub const POPS: Property = Property::of("pops");
    /// The same, if it has many arguments.
    pub const ITEMS: Property = Property::of("items");
    /// It has no keys, and runs as one step on all shards even outside a transaction.
    pub const COORDINATED: Property = Property::of("coordinated");
    /// It uses only the first of its keys that exists.
    pub const FIRST_FOUND: Property = Property::of("first_found");
    /// It moves one element from its first key to its second.
    pub const MOVES: Property = Property::of("moves");
    /// It is a write that may give another result on equal data, by chance or by the time.
    pub const VARIES: Property = Property::of("varies");
    /// Its reply shows a deadline or an age, or depends on whether a given time has passed.
    pub const TIMED: Property = Property::of("timed");
    /// The port for Sentinel clients has it. That port may need no login, so it must show or change no data.
    pub const OF_SENTINEL: Property = Property::of("of_sentinel");

    pub(super) const fn of(words: &str) -> Property {
        Property(bits(words, &NAMES))
    }
}

#[doc(hidden)]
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

    /// Whether it may set an expiry with these arguments.
    pub fn sets_expiry(&self, args: &[&[u8]]) -> bool {
        match self.name {
            "restore" | "restore-asking" => args.get(2).is_some_and(|ttl| *ttl != b"0"),
            _ if self.has(Property::EXPIRY_OPTION) => {
                let is_option = |arg: &&&[u8]| self.group != "hash" || !arg.eq_ignore_ascii_case(b"fields");
                self.options(args).iter().take_while(is_option).any(|option| gives_expiry(option))
            }
            _ => self.has(Property::EXPIRES),
        }
    }

    /// Whether its reply may depend on the very time at which it runs, even if no key expires meanwhile.
    pub fn depends_on_time(&self, args: &[&[u8]]) -> bool {
        let compares = |arg: &&[u8]| {
            ["gt", "lt", "exat", "pxat", "absttl"].iter().any(|it| arg.eq_ignore_ascii_case(it.as_bytes()))
        };
        self.has(Property::TIMED) || self.sets_expiry(args) && args.iter().any(compares)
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
