//! Foresees the long copies of a command, from the lengths of its arguments and of the string under its first key.
//!
//! It is only a guess. A copy that it misses is made at once, and one too many wastes some slices of work.
//!
//! Not here: the work that is done ahead (`store/ahead/`), and writes that are computed ahead (`ahead.rs`).

use super::forecast::CommandForecast;
use super::forecast::ValueEffect::{Append, Carry, Combine, Expire, Nothing, Remove, Replace, Update, Write};
use super::{Property, Spec};
use crate::buffer::LONG;
use crate::store::{LoggedBytes, LongCopies, Store};
use crate::work::MANY_ITEMS;

const LONG_DIGITS: usize = LONG.ilog10() as usize + 1;

/// What an argument may add to an element that has another, long one.
fn short(arg: &&[u8]) -> usize {
    if arg.len() < LONG { arg.len() + size_of::<u32>() } else { 0 }
}

impl Spec {
    /// Whether [`Spec::prepare_copies`] may find any.
    #[inline]
    pub fn may_copy_much(&self, args: &[&[u8]], store: &Store) -> bool {
        let may_fill_much = self.has(Property::FILLS) && args.get(2).is_some_and(|offset| offset.len() >= LONG_DIGITS);
        store.has_long_strings() || may_fill_much || args.iter().take(MANY_ITEMS).any(|it| it.len() >= LONG)
    }

    /// Whether the command can run without waiting for its long copies; then run it in this turn. If not, the work for
    /// them has begun, and [`Store::take_unblocked`] will name its shard. `None` if it makes none.
    pub fn prepare_copies(&self, args: &[&[u8]], store: &mut Store) -> Option<bool> {
        let at = self.run.filter(|_| args.len() <= MANY_ITEMS).and_then(|_| self.keys(args).next())?;
        let (key, longest) = (args[at], args[at + 1..].iter().copied().max_by_key(|arg| arg.len()).unwrap_or_default());
        let given = longest.len();
        let hash = Some(store.locate(key)).filter(|hash| store.entries().owns(*hash))?;
        let stored = store.string_in_memory(hash, key);
        let (held, _) = stored.unwrap_or_default();
        let (logs, has_undo) = (store.logs_of(hash), store.has_undo(hash));
        let taken = |is_taken: bool| is_taken.then_some((key, held));
        let CommandForecast { effect, shown, .. } = self.forecast(args, &mut |_| held);
        let most = store.budget().longest_value();
        // A value stays in its record if that keeps its size.
        let record = |len, will_expire| if stored == Some((len, will_expire)) { 0 } else { key.len() + len };
        // The replicated log takes over a copy that is made ahead. That on disk copies for itself.
        let is_named = store.request_name().is_some();
        let (fills, mut logged, mut shows_taken, mut element) = (is_named && has_undo, None, false, 0);
        let mut copying_logs = |bytes| {
            logged = fills.then_some(bytes);
            logs - usize::from(fills)
        };
        let reply = (usize::from(shown > 0), held.min(shown));
        let (taken, record, buffers) = match effect {
            Nothing if shown == 0 => return None,
            Nothing if self.shows_elements() => (taken(true), 0, (0, 0)),
            Nothing => (None, 0, reply),
            Expire(_) => (None, record(held, self.sets_expiry(args)), reply),
            Remove => (taken(shown > 0 || has_undo), 0, reply),
            Carry => (taken(true), key.len() + held, (copying_logs(LoggedBytes::Taken), held)),
            Append | Write(..) => {
                let from = if let Write(from, _) = effect { from } else { held };
                let end = Some(from + given).filter(|end| *end <= most)?;
                // A record grows in its place by a part of its size.
                let record = if end >= held + LONG { key.len() + end } else { 0 };
                let replaces_much = held.saturating_sub(from).min(given) >= LONG;
                (taken(has_undo && replaces_much), record, (copying_logs(LoggedBytes::Given(longest)), given))
            }
            _ if given > most + LONG => return None,
            Replace => {
                let shows = shown > 0;
                shows_taken = shows && is_named && given >= LONG;
                let len = given.max(if shows && !shows_taken { held } else { 0 });
                let buffers = copying_logs(LoggedBytes::Given(longest)) + usize::from(shows && !shows_taken);
                (taken(shows || has_undo), record(given, self.sets_expiry(args)), (buffers, len))
            }
            // A long element is copied into the entry of a stream, into its edit, and into the logs. With a name, one
            // copy serves for all but the log on disk.
            Update | Combine => {
                let passes = usize::from(self.group == "stream") + logs.min(1) + usize::from(has_undo);
                logged = (is_named && passes > 0).then_some(LoggedBytes::Given(longest));
                element = if given < LONG { 0 } else { given + args[at + 1..].iter().map(short).sum::<usize>() };
                (None, 0, (logs - usize::from(has_undo) + if is_named { 0 } else { passes }, given))
            }
        };
        let is_unlogged = matches!(effect, Nothing | Expire(_) | Remove);
        store.prepare_copies(hash, LongCopies { taken, record, buffers, is_unlogged, logged, shows_taken, element })
    }

    /// Moves a reply into the buffer that was touched for the string which this command is about to show.
    #[inline(always)]
    pub fn reserve_reply<'a>(&self, args: &[&[u8]], store: &mut Store, out: impl FnOnce() -> Option<&'a mut Vec<u8>>) {
        if !store.ready_memory().is_empty() {
            self.supply_reply(args, store, out());
        }
    }

    #[cold]
    #[inline(never)]
    fn supply_reply(&self, args: &[&[u8]], store: &mut Store, reply: Option<&mut Vec<u8>>) -> Option<()> {
        let key = args[self.keys(args).next().filter(|_| store.has_long_strings())?];
        let hash = Some(store.locate(key)).filter(|hash| store.entries().owns(*hash))?;
        let (held, _) = store.string_in_memory(hash, key)?;
        let len = held.min(self.forecast(args, &mut |_| held).shown);
        reply.filter(|_| len >= LONG).map(|reply| store.ready_memory().supply(reply, len))
    }
}
