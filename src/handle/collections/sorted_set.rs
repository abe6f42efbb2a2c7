//! The methods of a sorted set.

use std::ops::{Bound, RangeBounds};
use std::time::Duration;

use super::call::{parsed, parts, value};
use super::{CollectionCall, Decode, ElementPages, Encode, SortedSetHandle};
use crate::{CommandReply, Error};

impl<C: Decode> SortedSetHandle<C> {
    /// Gives a member this score. Returns whether it is new.
    pub fn add(&self, member: impl Encode<C>, score: f64) -> CollectionCall<bool> {
        self.key.command("ZADD").text(score).value(member).flag()
    }

    /// Gives members these scores, all at once. Returns how many are new.
    pub fn add_many(&self, members: impl IntoIterator<Item = (impl Encode<C>, f64)>) -> CollectionCall<u64> {
        self.key.command("ZADD").count_with(members, |call, (member, score)| call.text(score).value(member))
    }

    /// Adds to the score of a member, or to 0. Returns the sum.
    pub fn incr(&self, member: impl Encode<C>, by: f64) -> CollectionCall<f64> {
        self.key.command("ZINCRBY").text(by).value(member).read(|_, reply| parsed(&reply))
    }

    /// Removes a member. Returns whether it was one.
    pub fn remove(&self, member: impl Encode<C>) -> CollectionCall<bool> {
        self.key.command("ZREM").value(member).flag()
    }

    /// The score of a member.
    pub fn score(&self, member: impl Encode<C>) -> CollectionCall<Option<f64>> {
        self.key.command("ZSCORE").value(member).read(|_, reply| reply.as_bytes().map(|_| parsed(&reply)).transpose())
    }

    /// The rank of a member; the lowest score has 0.
    pub fn rank(&self, member: impl Encode<C>) -> CollectionCall<Option<usize>> {
        self.key.command("ZRANK").value(member).read(|_, reply| Ok(reply.as_i64().map(|rank| rank as usize)))
    }

    /// The rank of a member; the highest score has 0.
    pub fn rev_rank(&self, member: impl Encode<C>) -> CollectionCall<Option<usize>> {
        self.key.command("ZREVRANK").value(member).read(|_, reply| Ok(reply.as_i64().map(|rank| rank as usize)))
    }

    /// Takes the member with the lowest score out.
    pub fn pop_min(&self) -> CollectionCall<Option<(C::Value, f64)>> {
        self.key.command("ZPOPMIN").read(|key, reply| Ok(scored::<C>(key, &reply)?.pop()))
    }

    /// Takes the member with the highest score out.
    pub fn pop_max(&self) -> CollectionCall<Option<(C::Value, f64)>> {
        self.key.command("ZPOPMAX").read(|key, reply| Ok(scored::<C>(key, &reply)?.pop()))
    }

    /// Takes the member with the lowest score out, or waits for one. `None` after the timeout.
    pub fn pop_min_wait(&self, timeout: Duration) -> CollectionCall<Option<(C::Value, f64)>> {
        self.pop_wait("BZPOPMIN", timeout)
    }

    /// Takes the member with the highest score out, or waits for one. `None` after the timeout.
    pub fn pop_max_wait(&self, timeout: Duration) -> CollectionCall<Option<(C::Value, f64)>> {
        self.pop_wait("BZPOPMAX", timeout)
    }

    fn pop_wait(&self, command: &str, timeout: Duration) -> CollectionCall<Option<(C::Value, f64)>> {
        self.key.command(command).seconds(timeout).read(|key, reply| match parts(&reply) {
            [_, member, score] => Ok(Some((value::<C>(key, member)?, parsed(score)?))),
            _ => Ok(None),
        })
    }

    /// How many members have such a score.
    pub fn count(&self, scores: impl RangeBounds<f64>) -> CollectionCall<u64> {
        let [min, max] = limits(scores);
        self.key.command("ZCOUNT").arg(min).arg(max).count()
    }

    /// Removes the members with such a score. Returns how many.
    pub fn remove_by_score(&self, scores: impl RangeBounds<f64>) -> CollectionCall<u64> {
        let [min, max] = limits(scores);
        self.key.command("ZREMRANGEBYSCORE").arg(min).arg(max).count()
    }

    /// The members with such a score, from the lowest.
    pub fn range_by_score(&self, scores: impl RangeBounds<f64>) -> ElementPages<(C::Value, f64)> {
        let (key, [min, max]) = (self.key.clone(), limits(scores));
        let ask = move |first: usize, last: usize| {
            let call = key.command("ZRANGEBYSCORE").arg(&min).arg(&max).arg("WITHSCORES");
            call.arg("LIMIT").text(first).text(last + 1 - first)
        };
        ElementPages::ranked(.., ask, scored::<C>)
    }

    /// The members of these ranks, from the lowest score.
    pub fn range(&self, ranks: impl RangeBounds<usize>) -> ElementPages<(C::Value, f64)> {
        self.ranked("ZRANGE", ranks)
    }

    /// The members of these ranks, from the highest score: `..10` are the best ten.
    pub fn rev_range(&self, ranks: impl RangeBounds<usize>) -> ElementPages<(C::Value, f64)> {
        self.ranked("ZREVRANGE", ranks)
    }

    /// All members, from the lowest score.
    pub fn iter(&self) -> ElementPages<(C::Value, f64)> {
        self.range(..)
    }

    fn ranked(&self, command: &'static str, ranks: impl RangeBounds<usize>) -> ElementPages<(C::Value, f64)> {
        let key = self.key.clone();
        let ask = move |first, last| key.command(command).text(first).text(last).arg("WITHSCORES");
        ElementPages::ranked(ranks, ask, scored::<C>)
    }
}

fn limits(scores: impl RangeBounds<f64>) -> [String; 2] {
    [(scores.start_bound(), "-inf"), (scores.end_bound(), "+inf")].map(|(bound, open)| match bound {
        Bound::Included(score) => format!("{score:?}"),
        Bound::Excluded(score) => format!("({score:?}"),
        Bound::Unbounded => open.to_owned(),
    })
}

fn scored<C: Decode>(key: &[u8], reply: &CommandReply) -> Result<Vec<(C::Value, f64)>, Error> {
    parts(reply).as_chunks().0.iter().map(|[member, score]| Ok((value::<C>(key, member)?, parsed(score)?))).collect()
}
