//! How much memory for clients a request takes on the core that owns its keys, and whether a sibling's request gets it.
//!
//! The need is known before the request runs, from the lengths of its values. So a request that gets no room has
//! changed nothing, and one that has run is never refused.
//!
//! Not here: the limit ([`gridkv_net::budget`]), and how a request waits ([`gridkv_net::returns`]).

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::command::forecast::{CommandForecast, ValueEffect};
use gridkv_engine::command::{CommandContext, Merge, Property, Route, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_engine::reply::Reply;
use gridkv_engine::store::Store;
use gridkv_net::budget::{ClientBudget, FREE_BYTES, MemoryNeed, Reservation, Urgency};
use gridkv_net::frame::{FrameHead, OF_PRIMARY};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::request::packed::{Transaction, TransactionStep};
use gridkv_net::returns::Returning;

use crate::data::LOCAL;

/// Bytes of a reply besides its value.
const FRAMING: usize = 16;

/// Whether a request must get its memory granted. Those of the application and of a followed primary are never refused.
#[inline]
pub(crate) fn is_limited(head: &FrameHead) -> bool {
    head.conn != LOCAL && head.level != OF_PRIMARY
}

/// The memory for the reply to a request, and for the values that it brings from disk.
#[inline]
pub(crate) fn need_of(store: &mut Store, now: Millis, hash: KeyHash, request: &Request<'_>) -> MemoryNeed {
    match *request {
        Request::Get(key) => MemoryNeed::of_value(length(store, now, hash, key) + FRAMING),
        Request::Set(..) | Request::Delete(_) | Request::Version(_) => MemoryNeed::default(),
        Request::Command(spec, args, _) => of_command(store, now, spec, args),
        Request::Exec(packed, _) => of_transaction(store, now, packed),
    }
}

/// The length of a value, also of one on disk; 0 if there is none.
#[inline]
pub(crate) fn length(store: &mut Store, now: Millis, hash: KeyHash, key: &[u8]) -> usize {
    store.describe(hash, key, now).map_or(0, |entry| entry.value_len)
}

/// As [`need_of`], for a command.
pub(crate) fn of_command(store: &mut Store, now: Millis, spec: &Spec, args: &[&[u8]]) -> MemoryNeed {
    let is_brought = store.entries().is_tiered() && spec.needs_values(args);
    if spec.route == Route::Every(Merge::Concat) {
        return MemoryNeed::of(measured(store, now, spec, args));
    } else if !is_brought && !spec.has(Property::LONG_REPLY) {
        return MemoryNeed::default();
    }
    let CommandForecast { effect, shown, besides, .. } =
        spec.forecast(args, &mut |at| length(store, now, store.locate(args[at]), args[at]));
    if shown == 0 && !is_brought {
        return MemoryNeed::of(besides);
    }
    // A value that comes from disk counts whole.
    let need = spec.keys(args).fold(MemoryNeed::of(besides), |need, at| {
        let (hash, key) = (store.locate(args[at]), args[at]);
        let len = length(store, now, hash, key);
        let is_read = shown < len && store.entries().is_tiered() && store.entries().is_cold(hash, key);
        need.and(MemoryNeed::of_value(if is_read { len } else { len.min(shown) } + FRAMING))
    });
    // The old value takes over the memory of the new one.
    let replaced = if effect == ValueEffect::Replace && spec.has(Property::LONG_REPLY) {
        args.get(2).map_or(0, |new| new.len())
    } else {
        0
    };
    need.with(need.bytes.saturating_sub(replaced))
}

pub(crate) fn of_transaction(store: &mut Store, now: Millis, packed: &[u8]) -> MemoryNeed {
    // A malformed transaction gets its error when it runs.
    let (Ok(mut steps), mut args) = (Transaction::read(packed), Vec::new()) else { return MemoryNeed::default() };
    let needs = std::iter::from_fn(|| match steps.next_step(&mut args).ok()?? {
        TransactionStep::Command(spec) => Some(of_command(store, now, spec, &args)),
        TransactionStep::Raw(reply) => Some(MemoryNeed::of(reply.len())),
    });
    needs.fold(MemoryNeed::default(), MemoryNeed::and)
}

/// The length of the reply to a command that changes nothing and answers with byte strings.
fn measured(store: &mut Store, now: Millis, spec: &Spec, args: &[&[u8]]) -> usize {
    let mut length = ReplyLength(0);
    if let Some(run) = spec.run {
        run(&mut CommandContext { store, args, now, out: &mut length, aux: 0 });
    }
    length.0
}

struct ReplyLength(usize);

impl Reply for ReplyLength {
    fn bulk(&mut self, value: &[u8]) {
        self.0 += value.len() + FRAMING / 2;
    }
    fn simple(&mut self, _: &str) {}
    fn error(&mut self, _: &str) {}
    fn integer(&mut self, _: i64) {}
    fn null(&mut self) {}
    fn null_array(&mut self) {}
    fn array(&mut self, _: usize) {}
    fn map(&mut self, _: usize) {}
    fn set(&mut self, _: usize) {}
    fn double(&mut self, _: f64) {}
    fn boolean(&mut self, _: bool) {}
    fn verbatim(&mut self, _: &str) {}
}

/// Adds a need to `holder` for a request that cannot wait any more. `reserved` bytes of it are granted already, and
/// `promised` of those stay with another holder.
///
/// # Errors
/// The error for the client.
pub(crate) fn insist(
    budget: &Arc<ClientBudget>,
    holder: &mut Reservation,
    need: MemoryNeed,
    (reserved, promised): (usize, usize),
) -> Result<(), String> {
    // Of its own: the holder may have the replies of other clients, too.
    let (mut more, missing) = (Reservation::default(), need.with(need.bytes.saturating_sub(reserved)));
    if missing.bytes > FREE_BYTES && !budget.grant(&mut more, missing, Urgency::Next) {
        return Err(budget.refusal(&more, need));
    }
    if need.bytes > FREE_BYTES {
        budget.count(holder, holder.bytes() + need.bytes - promised);
    }
    Ok(())
}

/// The memory for replies to the clients of another core.
pub(crate) struct ReplyRoom<'a> {
    pub(crate) budget: &'a Arc<ClientBudget>,
    pub(crate) returning: &'a mut Returning,
    /// The core that makes them.
    pub(crate) here: CoreId,
}

/// The memory for the reply to a running transaction. Its commands may read what earlier ones have made larger.
pub(crate) struct TransactionRoom<'a> {
    budget: &'a Arc<ClientBudget>,
    /// Granted before it began, and not used yet.
    left: usize,
    more: Reservation,
}

impl<'a> TransactionRoom<'a> {
    pub(crate) fn new(budget: &'a Arc<ClientBudget>, granted: usize) -> TransactionRoom<'a> {
        TransactionRoom { budget, left: granted + FREE_BYTES, more: Reservation::default() }
    }

    /// The memory that was granted after its beginning.
    pub(crate) fn into_reservation(self) -> Reservation {
        self.more
    }

    /// Takes the memory for the reply to one command.
    ///
    /// # Errors
    /// The error that stands for that reply.
    pub(crate) fn take(&mut self, need: MemoryNeed) -> Result<(), String> {
        let missing = need.with(need.bytes.saturating_sub(self.left));
        if missing.bytes > 0 && !self.budget.grant(&mut self.more, missing, Urgency::Next) {
            return Err(self.budget.refusal(&self.more, missing));
        }
        self.left = self.left.saturating_sub(need.bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
    use gridkv_engine::command;
    use gridkv_engine::store::StoreConfig;
    use gridkv_net::resp::{Protocol, Writer};

    use super::*;

    const LONG: usize = 20_000;

    fn store() -> Store {
        let config = StoreConfig::default();
        let mut store =
            Store::new(config.clone(), Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap());
        for key in [&b"{a}k"[..], b"{a}l", &[b'n'; LONG]] {
            store.set(store.locate(key), key, &[b'v'; LONG], 0, 1).unwrap();
        }
        let (huge, apart) = (b"1e308".to_vec(), b"ab".repeat(200));
        for (key, value) in [(b"{a}f", huge), (b"{a}x", apart), (b"{a}y", vec![b'a'; 200])] {
            store.set(store.locate(key), key, &value, 0, 1).unwrap();
        }
        store
    }

    /// A new command with a long reply must say so in its own row. A transaction adds up thousands of replies, so
    /// one may pass its need only by about what its queued request has counted.
    #[test]
    fn no_command_answers_with_much_more_than_its_need() {
        let words = ["{a}k", "{a}l", "0", "-1", "100", "-100", "GET", "*"];
        let mut lines: Vec<Vec<&str>> = vec![vec![]];
        for at in 0..1 + words.len() + words.len().pow(2) {
            let longer = words.map(|word| [&lines[at][..], &[word]].concat());
            lines.extend(longer);
        }
        lines.retain(|line| line.first().is_some_and(|first| ["{a}k", "*"].contains(first)));
        let others = ["{a}f 1", "{a}f BYFLOAT 1e307", "{a}x {a}y", "{a}x {a}y IDX", "{a}y {a}x IDX WITHMATCHLEN"];
        lines.extend(others.map(|line| line.split(' ').collect()));
        let mut large = 0;
        for spec in (0..).map_while(|id| command::by_id(command::CommandId(id))) {
            // `terms` bounds the replies about collections.
            let Some(run) = spec.run.filter(|_| !spec.shows_elements() || spec.name == "dump") else { continue };
            for line in &lines {
                let args: Vec<&[u8]> = spec.name.split('|').chain(line.iter().copied()).map(str::as_bytes).collect();
                if !spec.accepts(args.len()) || spec.first_key != 0 && spec.keys(&args).next().is_none() {
                    continue;
                }
                let (mut store, mut out) = (store(), Vec::new());
                let need = of_command(&mut store, 1, spec, &args).bytes;
                let reply = &mut Writer::new(Protocol::Resp2, &mut out);
                run(&mut CommandContext { store: &mut store, args: &args, now: 1, out: reply, aux: 0 });
                assert!(out.len() <= need + 192, "{} {line:?}: {} bytes, need {need}", spec.name, out.len());
                large += usize::from(out.len() > LONG);
            }
        }
        assert!(large > 10, "{large}");
    }

    #[test]
    fn a_part_of_a_value_needs_little_and_several_values_can_be_asked_for_apart() {
        let need = |line: &str| {
            let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            let need = of_command(&mut store(), 1, command::resolve(&args).unwrap(), &args);
            (need.bytes / LONG, need.is_one_value)
        };
        assert_eq!(need("GETRANGE {a}k 0 99").0 + need("GETRANGE {a}k -99 -1").0 + need("STRLEN {a}k").0, 0);
        assert_eq!([need("GETRANGE {a}k 5 -1"), need("MGET {a}k absent")], [(1, true); 2]);
        assert_eq!(need("MGET {a}k {a}k {a}l"), (3, false));
    }
}
