//! `admin drain --wait`: watches a draining member until it can be stopped.
//!
//! Not here: the order itself. The drain goes on if the tool ends.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use gridkv_net::feed::FeedReply;
use serde_json::Value;

use super::{PROGRESS, plain};
use crate::refusal::Refusal;

/// Time between two lines of progress.
const BETWEEN_LINES: Duration = Duration::from_secs(5);

/// Whether the member is draining after this reply to the order. So the command can be repeated.
pub(super) fn is_under_way(reply: &FeedReply) -> bool {
    matches!(reply, FeedReply::Done) || matches!(reply, FeedReply::Error(text) if text.ends_with("is draining already"))
}

/// Whether a number, an id or an address names a row of `MEMBERS`.
fn is_named(member: &Value, id: &str) -> bool {
    let id = id.parse::<SocketAddr>().map_or(id.to_owned(), |address| address.to_string());
    ["no", "id", "redis_id", "peer", "client"].iter().any(|field| plain(&member[field]).eq_ignore_ascii_case(&id))
}

/// Returns the text to print. `members` asks the node for its list.
pub(super) fn wait(id: &str, mut members: impl FnMut() -> Result<Value, Refusal>) -> Result<String, Refusal> {
    let mut told = Instant::now();
    loop {
        let all = members().map_err(|why| why.with_hint("the drain goes on; repeat the command to wait for it"))?;
        let mut rows = all.as_array().into_iter().flatten();
        let Some(member) = rows.find(|member| member["standing"] == "draining" && is_named(member, id)) else {
            return Err(Refusal::new(format!("member {id} is no longer draining"))
                .with_hint("it was undrained, removed or declared dead; `gridkv-node admin members` shows which"));
        };
        let (no, vote) = (&member["no"], if member["voter"] == true { ", and its vote" } else { "" });
        if member["shards"] == 0 && vote.is_empty() {
            return Ok(format!("done: member {no} is empty; stop it, and then run `gridkv-node admin remove {no}`\n"));
        }
        if told.elapsed() >= BETWEEN_LINES {
            let advice = "if that stays so, `gridkv-node admin status` says why";
            eprintln!("member {no} still has {} shards{vote}; {advice}", member["shards"]);
            told = Instant::now();
        }
        std::thread::sleep(PROGRESS);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_wait_ends_with_the_last_shard_and_the_vote_or_with_the_drain() {
        let list = |standing, shards, voter| {
            json!([
                {"no": 1, "standing": "draining", "shards": 0, "voter": false, "client": "[::1]:1"},
                {"no": 2, "standing": standing, "shards": shards, "voter": voter, "client": "[::1]:2"},
            ])
        };
        for (last, words) in [("draining", "member 2 is empty"), ("up", "no longer draining")] {
            let mut lists = vec![list(last, 0, false), list("draining", 0, true), list("draining", 1, false)];
            let end = wait("[0::1]:2", || Ok(lists.pop().unwrap()));
            assert!(format!("{end:?}").contains(words) && lists.is_empty(), "{end:?}");
        }
    }
}
