//! The commands on sorted sets and positions. `command/row.rs` explains a row.

use super::algebra::{ScoredOperator::*, ScoredResult::*};
use super::ranges::RangeUnit::*;
use super::*;
use crate::command::{Spec, row::commands};
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription::CLASSIC;

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    230 "zadd" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(zadd), writes("z:zadd", Update, Verbatim); "sorted-set" "1.2.0" "O(log N) for each named member, with N members" "Adds members, or changes their scores."
    231 "zincrby" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(zincrby), writes("z:zincr", Update, Verbatim); "sorted-set" "1.2.0" "O(log N) with N members" "Adds to the score of a member."
    232 "zrem" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(zrem), writes("z:zrem", Update, Verbatim); "sorted-set" "1.2.0" "O(log N) for each named member, with N members" "Removes members."
    233 "zcard" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(elements::reply_len, SortedSet); "sorted-set" "1.2.0" "O(1)" "The number of members."
    234 "zscore" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(zscore); "sorted-set" "1.2.0" "O(log N) with N members" "The score of a member."
    235 "zmscore" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(reply_scores, score_or_null); "sorted-set" "6.2.0" "O(log N) for each named member, with N members" "The scores of members."
    236 "zrank" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(zrank); "sorted-set" "2.0.0" "O(log N) with N members" "The rank of a member, from the lowest score."
    237 "zrevrank" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(zrevrank); "sorted-set" "2.0.0" "O(log N) with N members" "The rank of a member, from the highest score."
    238 "zcount" 4 "readonly fast" (1 1 1 "RO access") "" Key, Some(ranges::count, Score); "sorted-set" "2.0.0" "O(log N) with N members" "The number of members between two scores."
    239 "zlexcount" 4 "readonly fast" (1 1 1 "RO access") "" Key, Some(ranges::count, Name); "sorted-set" "2.8.9" "O(log N) with N members" "The number of members between two names."
    240 "zrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(zrange); "sorted-set" "1.2.0" "O(log N + M) with M of N members" "Members between two ranks, scores or names."
    241 "zrevrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(zrevrange); "sorted-set" "1.2.0" "O(log N + M) with M of N members" "Members between two ranks, highest first."
    242 "zrangebyscore" -4 "readonly" (1 1 1 "RO access") "" Key, Some(zrangebyscore); "sorted-set" "1.0.5" "O(log N + M) with M of N members" "Members between two scores."
    243 "zrevrangebyscore" -4 "readonly" (1 1 1 "RO access") "" Key, Some(zrevrangebyscore); "sorted-set" "2.2.0" "O(log N + M) with M of N members" "Members between two scores, highest first."
    244 "zrangebylex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(zrangebylex); "sorted-set" "2.8.9" "O(log N + M) with M of N members" "Members between two names."
    245 "zrevrangebylex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(zrevrangebylex); "sorted-set" "2.8.9" "O(log N + M) with M of N members" "Members between two names, last first."
    246 "zrangestore" -5 "write denyoom" (1 2 1 "OW update" "RO access") "" {"sliced"} Shard, Some(ranges::store), writes("z:zrangestore", Update, Derived); "sorted-set" "6.2.0" "O(M log N) with M of N members" "Stores a range of members under another key."
    247 "zremrangebyrank" 4 "write" (1 1 1 "RW delete") "" Key, Some(ranges::remove, Rank), writes("z:zremrangebyrank", Update, Verbatim); "sorted-set" "2.0.0" "O(M log N) with M of N members" "Removes the members between two ranks."
    248 "zremrangebyscore" 4 "write" (1 1 1 "RW delete") "" Key, Some(ranges::remove, Score), writes("z:zremrangebyscore", Update, Verbatim); "sorted-set" "1.2.0" "O(M log N) with M of N members" "Removes the members between two scores."
    249 "zremrangebylex" 4 "write" (1 1 1 "RW delete") "" Key, Some(ranges::remove, Name), writes("z:zremrangebylex", Update, Verbatim); "sorted-set" "2.8.9" "O(M log N) with M of N members" "Removes the members between two names."
    250 "zpopmin" -2 "write fast" (1 1 1 "RW access delete") "" {"pops returns_elements"} Key, Some(zpopmin), writes("z:zpopmin", Update, Verbatim); "sorted-set" "5.0.0" "O(M log N) with M of N members" "Takes the members with the lowest scores."
    251 "zpopmax" -2 "write fast" (1 1 1 "RW access delete") "" {"pops returns_elements"} Key, Some(zpopmax), writes("z:zpopmax", Update, Verbatim); "sorted-set" "5.0.0" "O(M log N) with M of N members" "Takes the members with the highest scores."
    252 "zmpop" -4 "write movablekeys" (2 0 1 "RW access delete", Counted) "" {"pops first_found returns_elements"} Shard, Some(zmpop), writes("", Update, Unsent); "sorted-set" "7.0.0" "O(M log N) with M of N members" "Takes members from the first of some keys that has any."
    253 "zrandmember" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(zrandmember); "sorted-set" "6.2.0" "O(M log N) with M of N members" "Members chosen at random."
    254 "zscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(zscan); "sorted-set" "2.8.0" "O(1) for a step; O(N) with N members for all" "Members and scores, step by step."
    255 "zunion" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(algebra::run, "zunion", Union, Listed); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that any of some keys has."
    256 "zunionstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(algebra::run, "zunionstore", Union, Stored), writes("z:zunionstore", Update, Derived); "sorted-set" "2.0.0" "O(N log N) with N members of all keys" "Stores the members that any of some keys has."
    257 "zinter" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(algebra::run, "zinter", Intersection, Listed); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that all of some keys have."
    258 "zinterstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(algebra::run, "zinterstore", Intersection, Stored),
        writes("z:zinterstore", Update, Derived); "sorted-set" "2.0.0" "O(N log N) with N members of all keys" "Stores the members that all of some keys have."
    259 "zintercard" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(algebra::run, "zintercard", Intersection, Counted); "sorted-set" "7.0.0" "O(N log N) with N members of all keys" "Counts the members that all of some keys have."
    260 "zdiff" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(algebra::run, "zdiff", Difference, Listed); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that only the first of some keys has."
    261 "zdiffstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(algebra::run, "zdiffstore", Difference, Stored), writes("z:zdiffstore", Update, Derived); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "Stores the members that only the first of some keys has."
    262 "geoadd" -5 "write denyoom" (1 1 1 "RW update") "" {"items"} Key, Some(geo::geoadd), writes("z:zadd", Update, Verbatim); "geo" "3.2.0" "O(log N) for each named member, with N members" "Adds members with positions, or moves them."
    263 "geopos" -2 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geopos); "geo" "3.2.0" "O(log N) for each named member, with N members" "The positions of members."
    264 "geohash" -2 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geohash); "geo" "3.2.0" "O(log N) for each named member, with N members" "The positions of members as geohashes."
    265 "geodist" -4 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geodist); "geo" "3.2.0" "O(log N) with N members" "The distance between two members."
    266 "geosearch" -7 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geosearch); "geo" "6.2.0" "O(N log N) with N members near the area" "The members in a circle, a box or a polygon."
    267 "geosearchstore" -8 "write denyoom" (1 2 1 "OW update" "RO access") "" {"sliced"} Shard, Some(geo::geosearchstore), writes("z:geosearchstore", Update, Derived); "geo" "6.2.0" "O(N log N) with N members near the area" "Stores the members in a circle, a box or a polygon."
    268 "georadius" -6 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Radius(6)) "" {"sliced returns_elements"} Shard, Some(geo::georadius), writes("z:georadiusstore", Update, Derived); "geo" "3.2.0" "O(N log N) with N members near the area" "Lists or stores the members around a position."
    269 "georadius_ro" -6 "readonly" (1 1 1 "RO access") "" Key, Some(geo::georadius_ro); "geo" "3.2.10" "O(N log N) with N members near the area" "The members around a position."
    270 "georadiusbymember" -5 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Radius(5)) "" {"sliced returns_elements"} Shard, Some(geo::georadiusbymember), writes("z:georadiusstore", Update, Derived); "geo" "3.2.0" "O(N log N) with N members near the area" "Lists or stores the members around a member."
    271 "georadiusbymember_ro" -5 "readonly" (1 1 1 "RO access") "" Key, Some(geo::georadiusbymember_ro); "geo" "3.2.10" "O(N log N) with N members near the area" "The members around a member."
    313 "bzpopmin" -3 "write blocking fast" (1 -2 1 "RW access delete") "blocking" {"first_found returns_elements"} Shard, Some(bzpopmin), writes("z:zpopmin", Update, Unsent); "sorted-set" "5.0.0" "O(log N) with N members" "Takes the member with the lowest score, or waits for one."
    314 "bzpopmax" -3 "write blocking fast" (1 -2 1 "RW access delete") "blocking" {"first_found returns_elements"} Shard, Some(bzpopmax), writes("z:zpopmax", Update, Unsent); "sorted-set" "5.0.0" "O(log N) with N members" "Takes the member with the highest score, or waits for one."
    315 "bzmpop" -5 "write blocking movablekeys" (3 0 1 "RW access delete", Counted) "blocking" {"pops first_found returns_elements"} Shard, Some(bzmpop), writes("", Update, Unsent); "sorted-set" "7.0.0" "O(M log N) with M of N members" "Takes members from the first sorted set that has any, or waits for some."
};
