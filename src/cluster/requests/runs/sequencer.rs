//! A run on the sequencer. The log has seen none of its keys, so they are checked here, all before the first request
//! runs: a run that stopped at a lock would let other clients in between its commands.

use std::sync::Arc;

use gridkv_cluster::log::UsedShards;
use gridkv_engine::command::{AtomicRole, Spec};
use gridkv_engine::hash::KeyHash;
use gridkv_net::budget::ClientBudget;
use gridkv_net::request::Request;
use gridkv_net::request::packed::Transaction;
use gridkv_net::sequence::RunRefusal;

use super::super::encoding::{self, LoggedRequest, MALFORMED};
use super::super::plan::{self, each_key, sets_expiry};
use super::bytes;
use super::progress::RunExecution;
use crate::data::atomic::is_in_the_way;
use crate::data::run::Runner;

/// Calls `then` with a request of a run; with `None` if it is malformed.
#[inline]
fn with_request<T>(bytes: &[u8], then: impl FnOnce(Option<Request<'_>>) -> T) -> T {
    encoding::with_request(bytes, None, |request| match request {
        Ok(LoggedRequest::Keyed(request, _)) => then(Some(request)),
        _ => then(None),
    })
}

/// Whether a request uses only the keys that it names, and none of their history.
#[inline]
fn is_sound(request: &Request<'_>) -> bool {
    let is_keyed = |spec: &'static Spec, args: &[&[u8]]| {
        spec.atomic_role() == AtomicRole::Keyed && plan::fits(spec, args).is_ok() && spec.key_pattern(args).is_none()
    };
    match *request {
        Request::Get(_) | Request::Set(..) => true,
        Request::Command(spec, args, protocol) => protocol.is_some() && is_keyed(spec, args),
        Request::Exec(packed, _) => Transaction::read(packed)
            .is_ok_and(|all| all.watched().next().is_none() && !all.any(|spec, args| !is_keyed(spec, args))),
        Request::Delete(_) | Request::Version(_) => false,
    }
}

/// The parts of the sequencer's core that a run needs.
pub(crate) struct SequencerPlace<'a> {
    pub(crate) runner: Runner<'a>,
    pub(crate) budget: &'a Arc<ClientBudget>,
    /// Whether this node's clock is wrong.
    pub(crate) is_quarantined: bool,
}

impl SequencerPlace<'_> {
    /// Runs a run whose keys the layout of this version has named. Without `used` no era is open, and it is refused.
    pub(crate) fn run(
        self,
        (layout, bytes): (u64, &[u8]),
        used: Option<&mut UsedShards>,
        reply: &mut Vec<u8>,
    ) -> Result<(), String> {
        let SequencerPlace { runner, budget, is_quarantined } = self;
        let (most_replied, requests) = bytes::read_run(bytes).ok_or(MALFORMED)?;
        let (now, mut is_contended) = (runner.now, false);
        for request in requests.clone() {
            with_request(request, |request| {
                let request = request.filter(is_sound).ok_or(MALFORMED)?;
                each_key(&request, &mut |key| {
                    let hash = runner.store.locate(key);
                    runner.store.entries().prefetch_place(hash);
                    is_contended |= is_in_the_way(runner.store, layout, (hash, key));
                });
                Ok::<_, &str>(())
            })?;
        }
        let Some(used) = used.filter(|_| !is_contended) else {
            let why = if is_contended { RunRefusal::Contended } else { RunRefusal::TooMuch };
            bytes::end_reply(reply, reply.len(), Some(why), (0, 0));
            return Ok(());
        };
        let mut progress = RunExecution::new(runner, (budget, most_replied), reply);
        for request in requests {
            with_request(request, |request| {
                let (request, store, mut first) = (request.expect("seen above"), &mut *progress.runner.store, None);
                // By itself it gets its error, or waits for the computation.
                let mut goes_alone = is_quarantined && sets_expiry(&request);
                each_key(&request, &mut |key| {
                    let hash = store.locate(key);
                    let shard = store.keyspace().shard(hash);
                    first.get_or_insert(hash);
                    used.add(shard);
                    goes_alone |= store.is_preparing() && store.waits_for_prepared(hash);
                    if store.entries().has_expiring(shard) && store.has_expired(hash, key, now) {
                        // The next primary's clock may be behind.
                        goes_alone |= store.remove_expired(hash, key, now).is_err();
                    }
                });
                progress.refusal = goes_alone.then_some(RunRefusal::TooMuch);
                progress.step(first.unwrap_or(KeyHash::MIN), request);
            });
            if progress.refusal.is_some() {
                break;
            }
        }
        progress.end();
        Ok(())
    }
}
