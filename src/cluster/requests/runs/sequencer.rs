//! A piece of a run on the core of its primaries. The log has seen none of its keys, so they are checked here, all
//! before the first request runs: a run that stopped at a lock would let other clients in between its commands.

use std::sync::Arc;

use gridkv_cluster::generation::{PieceEnd, PieceRefusal};
use gridkv_cluster::log::UsedShards;
use gridkv_engine::command::{AtomicRole, Spec};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_net::budget::ClientBudget;
use gridkv_net::request::Request;
use gridkv_net::request::packed::Transaction;

use super::super::encoding::{self, LoggedRequest, MALFORMED};
use super::super::plan::{self, each_key, sets_expiry};
use super::bytes;
use super::progress::RunExecution;
use crate::data::atomic::is_in_the_way;
use crate::data::run::Runner;
use crate::data::run::whole::writes;
use crate::data::whole_reply::encoder_of;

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
pub(super) fn is_sound(request: &Request<'_>) -> bool {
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

/// Calls `each` with the keys whose values a piece may need. `bytes` are those behind its form.
pub(crate) fn each_needed_key(bytes: &[u8], each: &mut dyn FnMut(&[u8])) {
    for (_, request) in bytes::read_piece(bytes).into_iter().flat_map(|(_, requests)| requests) {
        with_request(request, |request| {
            let is_blind = |it: &Request<'_>| matches!(it, Request::Set(..));
            request.filter(|it| is_sound(it) && !is_blind(it)).inspect(|request| each_key(request, each));
        });
    }
}

/// Whether no request of a piece writes.
pub(crate) fn only_reads(bytes: &[u8]) -> bool {
    let is_read = |request: Request<'_>| match request {
        Request::Command(spec, ..) => !writes(spec),
        request => matches!(request, Request::Get(_)),
    };
    let mut requests = bytes::read_piece(bytes).into_iter().flat_map(|(_, requests)| requests);
    requests.all(|(_, request)| with_request(request, |request| request.is_some_and(is_read)))
}

/// Calls `each` with all keys of a piece, and with their commands.
pub(crate) fn each_key_of_piece(bytes: &[u8], each: &mut dyn FnMut(u32, &[u8])) {
    for (place, request) in bytes::read_piece(bytes).into_iter().flat_map(|(_, requests)| requests) {
        with_request(request, |request| {
            request.filter(is_sound).inspect(|request| each_key(request, &mut |key| each(place.command, key)));
        });
    }
}

/// The shards that a piece may use.
pub(crate) enum PieceShards<'a> {
    /// Those of its core, which its batch then holds.
    OfBatch(&'a mut UsedShards),
    /// It is a request of its own, in this shard.
    Only(ShardId),
}

impl PieceShards<'_> {
    #[inline]
    fn allow(&self, shard: ShardId) -> bool {
        match self {
            PieceShards::OfBatch(used) => used.may_add(shard),
            PieceShards::Only(own) => *own == shard,
        }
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
    /// Runs the commands below `limit` of a piece whose keys the layout of this version has named.
    pub(crate) fn run(
        self,
        (layout, bytes): (u64, &[u8]),
        (limit, mut shards): (u32, PieceShards<'_>),
        reply: &mut Vec<u8>,
    ) -> Result<PieceEnd, String> {
        let SequencerPlace { runner, budget, is_quarantined } = self;
        let (terms, requests) = bytes::read_piece(bytes).ok_or(MALFORMED)?;
        let requests = requests.take_while(|(place, _)| place.command < limit);
        let (now, mut is_contended) = (runner.now, false);
        for (_, request) in requests.clone() {
            with_request(request, |request| {
                let request = request.filter(is_sound).ok_or(MALFORMED)?;
                each_key(&request, &mut |key| {
                    let (hash, store) = (runner.store.locate(key), &mut *runner.store);
                    // It may have been divided for a generation with other primaries.
                    is_contended |= !shards.allow(store.keyspace().shard(hash)) || {
                        store.entries().prefetch_place(hash);
                        is_in_the_way(store, layout, (hash, key))
                    };
                });
                Ok::<_, &str>(())
            })?;
        }
        if is_contended {
            return Ok(PieceEnd::refusing(PieceRefusal::Contended));
        }
        let mut progress = RunExecution::new(runner, (budget, terms.most_replied), reply);
        for (place, request) in requests {
            with_request(request, |request| {
                let (request, store, mut first) = (request.expect("seen above"), &mut *progress.runner.store, None);
                // By itself it gets its error, or waits for the computation.
                let mut goes_alone = is_quarantined && sets_expiry(&request);
                each_key(&request, &mut |key| {
                    let hash = store.locate(key);
                    let shard = store.keyspace().shard(hash);
                    first.get_or_insert(hash);
                    if let PieceShards::OfBatch(used) = &mut shards {
                        used.add(shard);
                    }
                    goes_alone |= store.is_preparing() && store.waits_for_prepared(hash);
                    if store.entries().has_expiring(shard) && store.has_expired(hash, key, now) {
                        // The next primary's clock may be behind.
                        goes_alone |= store.remove_expired(hash, key, now).is_err();
                    }
                    if store.entries().is_tiered() && !matches!(request, Request::Set(..)) {
                        goes_alone |= store.bring(hash, key).is_err();
                    }
                });
                if let (false, Request::Command(spec, args, protocol)) = (goes_alone, request) {
                    goes_alone = spec.may_be_prepared(args)
                        && spec.needs_preparation(args, store, now, protocol.map(encoder_of));
                }
                match goes_alone {
                    true => progress.refuse(place.command),
                    false => progress.step(place, first.unwrap_or(KeyHash::MIN), request),
                }
            });
            if progress.has_refused() {
                break;
            }
        }
        let (is_cramped, end) = (progress.is_cramped && terms.may_grow, progress.end());
        Ok(if is_cramped { PieceEnd { refused: Some((0, PieceRefusal::Cramped)), ..end } } else { end })
    }
}
