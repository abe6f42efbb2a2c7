//! A run of the application. Each call is one request, so a command over the primaries of several cores is not divided:
//! its whole run goes on lent keys.

use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_net::frame::Batch;
use gridkv_net::request::Request;
use gridkv_net::sequence::RunTerms;

use super::super::plan::each_key;
use gridkv_net::session::run_limits::{MOST_ARGUMENTS, MOST_MADE};

use super::each_request;
use super::sequencer::is_sound;
use crate::data::LOCAL;

/// Whether a request that does not block may be part of a run.
pub(crate) fn may_join_run(request: &Request<'_>) -> bool {
    let is_long = matches!(request, Request::Command(spec, args, _)
        if args.len() > MOST_ARGUMENTS || spec.filled_bytes(args) > MOST_MADE);
    is_sound(request) && !is_long
}

/// Calls `each` with all keys of a run.
pub(crate) fn keys_of_run(frames: &Batch, each: &mut dyn FnMut(&[u8])) {
    each_request(frames, |_, request| each_key(&request, each));
}

/// The terms of a run of calls, for a cluster with its primaries on these cores.
pub(crate) fn terms_of_calls(frames: &Batch, keyspace: Keyspace, cores: PrimaryCores) -> RunTerms {
    let (core_of, mut terms) = (|hash| cores.of(keyspace.shard(hash)), RunTerms::default());
    if cores.count() > 1 {
        each_request(frames, |head, request| {
            if matches!(request, Request::Command(..)) {
                let first = core_of(KeyHash(head.hash));
                each_key(&request, &mut |key| terms.needs_remote_reads |= core_of(keyspace.locate(key)) != first);
            }
        });
    }
    (terms.conn, terms.remote_cores) =
        (LOCAL, Some(if terms.needs_remote_reads { PrimaryCores::default() } else { cores }));
    terms
}
