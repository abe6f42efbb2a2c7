//! Gives Redis's names to the changes that a command has made.
//!
//! The store notes which keys change, so a command that changes nothing has no events. A changed key gets the names
//! that the command has announced for it, or else the event of its row.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use super::forecast::ValueEffect;
use super::table::SPECS;
use super::{CommandContext, KeyFlags, Property, Spec};
use crate::Millis;
use crate::events::{KeyEvent, KeyspaceEvents};
use crate::store::Store;

impl CommandContext<'_> {
    /// Announces one or two events of a key. They count only if the command changes it, and a later call replaces them.
    #[inline]
    pub(crate) fn notify(&mut self, key: &[u8], names: &[&'static str]) {
        self.store.observers_mut().announce(key, names);
    }
}

impl Spec {
    /// Calls `run`, which runs this command on a store that notes events, and names them.
    pub fn with_events<T>(
        &self,
        args: &[&[u8]],
        store: &mut Store,
        now: Millis,
        run: impl FnOnce(&mut Store) -> T,
    ) -> T {
        let Some(usual) = self.event.map(|event| event.get(2..).unwrap_or_default()) else { return run(store) };
        self.keys(args).for_each(|at| store.expire_before_write(store.locate(args[at]), args[at], now));
        let mark = store.observers().event_mark();
        store.observers_mut().swap_announced(Some(BTreeMap::new()));
        let result = run(store);
        let announced = store.observers_mut().swap_announced(None).unwrap_or_default();
        let mut events = store.observers_mut().remove_events_since(mark);
        events.dedup_by(|later, first| {
            let is_same = later.key == first.key && !later.is_upkeep() && !first.is_upkeep();
            if is_same {
                (first.is_gone, first.expires) = (later.is_gone, later.expires);
            }
            is_same
        });
        events.sort_by_key(|it| announced.get(&it.key).filter(|_| !it.is_upkeep()).map(|(turn, _)| *turn));
        let takes_elements = self.access[0].contains(const { KeyFlags::of("RW delete") });
        // Redis removes a key before a whole value takes its place.
        let renews = self.effect == ValueEffect::Carry || self.has(Property::TTL_ARGUMENT);
        for mut event in events {
            event.is_new |= renews && !event.is_gone && !event.is_upkeep();
            let own = announced.get(&event.key).map(|(_, names)| *names);
            event.names = match own.unwrap_or([usual, ""]) {
                _ if event.is_upkeep() => event.names,
                names if !event.is_gone => names,
                _ if own.is_none() && !takes_elements => ["del", ""],
                [name, ""] if class_of(name) == 'g' => [name, ""],
                // The key has gone with its last element.
                [name, ""] => [name, "del"],
                names => names,
            };
            store.add_event(event);
        }
        result
    }
}

impl KeyEvent {
    /// The names under which it is published, in order.
    pub fn names(&self, chosen: KeyspaceEvents) -> impl Iterator<Item = &'static str> {
        let new = (self.is_new && !self.names[0].is_empty()).then_some("new");
        let gone = (self.is_gone && !matches!(self.names[1], "" | "del")).then_some("del");
        new.into_iter().chain(self.names).chain(gone).filter(move |name| !name.is_empty() && chosen.has(class_of(name)))
    }
}

/// Nodes send each other an event without its class. One that no row names is generic.
fn class_of(name: &str) -> char {
    static CLASSES: LazyLock<BTreeMap<&str, char>> = LazyLock::new(|| {
        let all = SPECS.iter().filter_map(|spec| spec.event).chain(["n:new", "x:expired", "e:evicted", "h:hexpired"]);
        all.filter_map(|event| Some((event.get(2..)?, event.chars().next()?))).collect()
    });
    CLASSES.get(name).copied().unwrap_or('g')
}
