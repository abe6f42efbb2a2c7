//! Refuses the commands and options that are newer than the version of the cluster. Pure.
//!
//! A request runs on another node, whose program may not know them: it would work for some keys only, and a transaction
//! in part. Replicas are not concerned, because they get the effects of a command.

use gridkv_engine::command::{VERSION_OF_ALL, novelty_refusal};
use gridkv_net::request::Request;
use gridkv_net::request::packed::Transaction;

/// Refuses a request that not every program of a cluster with this version can run.
#[inline]
pub(super) fn check(version: u16, request: Request<'_>) -> Result<(), String> {
    if version >= VERSION_OF_ALL {
        return Ok(());
    }
    let mut found = None;
    match request {
        Request::Command(spec, args, _) => found = spec.novelty(args, version),
        Request::Exec(packed, _) => {
            Transaction::each_command(packed, |spec, args| found = found.or(spec.novelty(args, version)))
        }
        _ => {}
    }
    found.map_or(Ok(()), |novelty| Err(novelty_refusal(novelty)))
}
