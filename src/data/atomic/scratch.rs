//! The scratch store of a core, in which commands run on copies of keys.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

use gridkv_engine::Millis;
use gridkv_engine::backend::Registry;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::store::{RemoteEntry, Store, StoreConfig};
use gridkv_net::request::packed::Transaction;
use gridkv_net::resp::Protocol;

use super::WorkTools;
use crate::data::run::{CallSender, CoreAccounts, Runner, StoreRole, WorkPart};
use crate::data::share::{MOST_FORESEEN, MOST_SHARED, push_shared};
use crate::data::terms::ReplyTerms;

/// Holds the empty store between two works.
#[derive(Default)]
pub(super) struct ScratchSlot {
    idle: Cell<Option<Box<Store>>>,
    /// The hashes of the remote keys that were read. A store itself may be dropped, as if another has taken its place.
    read: RefCell<Vec<KeyHash>>,
}

impl ScratchSlot {
    pub(super) fn take_for(&self, own: &mut Store) -> Box<Store> {
        let (keyspace, max_value) = (own.keyspace(), own.config().max_value);
        let fits = |it: &Store| it.keyspace() == keyspace && it.config().max_value == max_value;
        let mut scratch = self.idle.take().filter(|it| fits(it)).unwrap_or_else(|| {
            let config = StoreConfig { keyspace, owned: 0..keyspace.shards.get(), max_value, ..StoreConfig::default() };
            let backend = Registry::default().make("memory-single", &config.backend()).expect("it is built in");
            Box::new(Store::new(config, backend))
        });
        scratch.work_for(own);
        scratch
    }

    /// The hashes of the remote keys that were read since the last call.
    pub(super) fn take_first_reads(&mut self) -> Vec<KeyHash> {
        self.read.take()
    }

    /// Keeps an empty scratch store for the next use. Returns its hits and misses.
    pub(super) fn keep(&self, mut scratch: Box<Store>) -> (u64, u64) {
        let reads = scratch.take_reads();
        scratch.move_first_reads(&mut self.read.borrow_mut());
        scratch.take_unblocked();
        self.idle.set(Some(scratch).filter(|scratch| !scratch.is_preparing()));
        reads
    }
}

/// Runs the commands of a share on copies of their keys. Returns their replies and the bytes of their changes, unless
/// any of that is large.
pub(crate) fn foresee(
    (own, tools, accounts, now): (&mut Store, &WorkTools, CoreAccounts<'_>, Millis),
    all: Transaction<'_>,
    protocol: Protocol,
) -> Option<(Vec<u8>, Vec<u8>)> {
    let (mut keys, mut copied) = (BTreeSet::new(), 0);
    all.any(|spec, args| {
        keys.extend(spec.keys(args).map(|at| args[at]));
        false
    });
    let lend = |key: &[u8]| {
        let entry = own.lend(key.to_vec(), true, 0).ok()?;
        copied += entry.copied_bytes();
        (copied <= MOST_SHARED).then_some(entry)
    };
    let lent = keys.into_iter().map(lend).collect::<Option<Vec<_>>>()?;
    let (mut scratch, mut replies, mut changes) = (tools.scratch.take_for(own), Vec::new(), Vec::new());
    scratch.budget_mut().seed_draws(own.budget_mut().draw());
    let changed = scratch.run_on_lent(lent, now, |store| {
        let runner = Runner { store, role: StoreRole::Lent, now, sender: CallSender::APPLICATION, accounts };
        let (mut part, mut reply) = (WorkPart::new(runner, ReplyTerms::new(None, false), 0), Vec::new());
        all.any(|spec, args| {
            reply.clear();
            let aux = part.command(spec, args, protocol, &mut reply);
            push_shared(&mut replies, aux, &reply);
            false
        });
    });
    tools.scratch.keep(scratch);
    (changed.iter().map(RemoteEntry::bytes).sum::<usize>().max(replies.len()) <= MOST_FORESEEN).then_some(())?;
    changed.iter().for_each(|entry| entry.write(&mut changes));
    Some((replies, changes))
}
