//! `FT.PROFILE`: runs a query, and tells how long each of its rounds took.

use std::time::{Duration, Instant};

use gridkv_engine::reply::Reply;
use gridkv_search::{InquiryKind, ReplyValue};

use super::rounds::{QueryOutcome, QueryRounds, RoundCost};
use super::{SearchCall, replies};
use crate::commands::{Answered, word};
use crate::cores::indexes::pacing::SlicedTask;

const USAGE: &str = "ERR write FT.PROFILE index SEARCH|AGGREGATE [LIMITED] QUERY query …";

pub(super) async fn answer(call: SearchCall<'_>, out: &mut dyn Reply) -> Answered {
    let kind = match call.args[2] {
        kind if word(kind, "search") => InquiryKind::Search,
        kind if word(kind, "aggregate") => InquiryKind::Aggregate,
        _ => return Err(USAGE.into()),
    };
    let query = match &call.args[3 + usize::from(word(call.args[3], "limited"))..] {
        [first, query @ ..] if word(first, "query") && !query.is_empty() => query,
        _ => return Err(USAGE.into()),
    };
    let (index, task, began) = (call.index(call.args[1])?, SlicedTask::new(call.core), Instant::now());
    let _permit = call.core.indexes.queries.take().await;
    let mut rounds = QueryRounds::new(call, &index, &task);
    let QueryOutcome::Reply(result) = rounds.run(kind, query, out.is_resp3()).await? else {
        return Err("ERR FT.PROFILE does not support WITHCURSOR".into());
    };
    let shards = ReplyValue::Array(rounds.costs.iter().map(describe).collect());
    let profile = map([("Shards", shards), ("Coordinator", map([("Total profile time", millis(began.elapsed()))]))]);
    let reply = match out.is_resp3() {
        true => map([("Results", result), ("Profile", profile)]),
        false => ReplyValue::Array(vec![result, profile]),
    };
    task.run(replies::write(reply, out)).await;
    Ok(())
}

fn describe(round: &RoundCost) -> ReplyValue {
    let count = |number: usize| ReplyValue::Integer(number as i64);
    map([("Total profile time", millis(round.took)), ("Shards", count(round.shards)), ("Bytes", count(round.bytes))])
}

fn millis(time: Duration) -> ReplyValue {
    ReplyValue::Double(time.as_micros() as f64 / 1000.0)
}

fn map<const N: usize>(pairs: [(&'static str, ReplyValue); N]) -> ReplyValue {
    ReplyValue::Map(pairs.into_iter().map(|(name, value)| (ReplyValue::Simple(name), value)).collect())
}
