//! Asks the owners in a cluster for keys, and for the replies of steps on [distant](crate::data::atomic::distant) ones.
//!
//! Each such read shows at least the writes of its core, and so the lock.

use std::collections::BTreeMap;

use gridkv_cluster::quorum::Level;
use gridkv_engine::hash::ShardId;
use gridkv_net::request::packed::joined;

use super::ShardHost;
use crate::cluster::requests::{ShareAnswer, ShareKind};
use crate::coordinate::work::PlacedWork;
use crate::cores::CoreRc;
use crate::data::atomic::distant::DistantKeys;
use crate::data::atomic::remote_reads::{KeyListing, RemoteRead};
use crate::data::atomic::{WorkError, WorkHalt};
use crate::data::share::{READ_DONE, READ_REFUSED, ShareRequest};

/// The answers of shards, each with the bytes behind its [`READ_DONE`]; `None` for one that is too large.
async fn read(
    core: &CoreRc,
    placed: &PlacedWork,
    requests: Vec<(ShardId, Vec<u8>)>,
) -> Result<Vec<Option<ShareAnswer>>, WorkHalt> {
    let checked = |reply: Result<ShareAnswer, WorkError>| {
        let answer = reply?;
        match &answer.bytes[..] {
            [READ_REFUSED, text @ ..] => Err(WorkHalt::Error(WorkError::decode(String::from_utf8_lossy(text)))),
            bytes => Ok((bytes.first() == Some(&READ_DONE)).then_some(answer)),
        }
    };
    ShardHost::of(core, placed)
        .at(Level::One)
        .request(ShareKind::Read, requests)
        .await
        .into_iter()
        .map(checked)
        .collect()
}

/// Fetches keys and listings. A shard whose keys `may_stay` keeps its large collections.
pub(super) async fn of_shards(
    (core, placed): (&CoreRc, &PlacedWork),
    (keys, listings): (BTreeMap<ShardId, Vec<&[u8]>>, &[KeyListing]),
    may_stay: impl Fn(&[&[u8]]) -> bool,
) -> Result<Vec<RemoteRead>, WorkHalt> {
    let (listings, keyspace) = (joined(listings.iter().map(KeyListing::to_bytes)), core.topology.owners.keyspace());
    let request = |(shard, keys): (ShardId, Vec<&[u8]>)| {
        let wanted = &joined([&listings[..]].iter().chain(&keys));
        (shard, if may_stay(&keys) { ShareRequest::LendSmall(wanted) } else { ShareRequest::Lend(wanted) }.to_bytes())
    };
    let remote_read = |ShareAnswer { bytes, lent, .. }| lent.or_else(|| RemoteRead::read(&bytes[1..], keyspace));
    let answers = read(core, placed, keys.into_iter().map(request).collect()).await?;
    answers.into_iter().map(|answer| answer.and_then(remote_read).ok_or(WorkHalt::TooLarge)).collect()
}

/// Sends the [questions](DistantKeys::questions) of a run. Returns the keys whose values are needed after all.
pub(super) async fn exchange(
    (core, placed): (&CoreRc, &PlacedWork),
    distant: &mut DistantKeys,
    questions: Vec<(Vec<u8>, Option<Vec<u8>>)>,
) -> Result<Vec<Vec<u8>>, WorkHalt> {
    let (keyspace, mut needed, mut asked, mut requests) =
        (core.topology.owners.keyspace(), Vec::new(), Vec::new(), Vec::new());
    for (key, steps) in questions {
        match steps {
            Some(steps) => {
                requests.push((keyspace.shard(keyspace.locate(&key)), ShareRequest::Distant(&steps).to_bytes()));
                asked.push(key);
            }
            None => needed.push(key),
        }
    }
    for (key, answer) in asked.into_iter().zip(read(core, placed, requests).await?) {
        if answer.and_then(|answer| distant.on_answer(&key, &answer.bytes[1..], keyspace)).is_none() {
            needed.push(key);
        }
    }
    Ok(needed)
}
