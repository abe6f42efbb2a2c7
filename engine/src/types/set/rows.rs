//! The commands on sets. `command/row.rs` explains a row.

use super::*;
use crate::command::{Spec, row::commands};
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription::CLASSIC;

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    213 "sadd" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(sadd), writes("s:sadd", Update, Verbatim); "set" "1.0.0" "O(log N) for each member" "Adds members to a set."
    214 "srem" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(srem), writes("s:srem", Update, Verbatim); "set" "1.0.0" "O(log N) for each member" "Removes members of a set."
    215 "smove" 4 "write fast" (1 2 1 "RW access delete" "RW insert") "" {"moves"} Shard, Some(smove), writes("", Update, Rewritten(replay_move)); "set" "1.0.0" "O(log N) with N members" "Moves a member to another set; the keys must share a shard."
    216 "scard" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(elements::reply_len, Set); "set" "1.0.0" "O(1)" "Number of members of a set."
    217 "sismember" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(sismember); "set" "1.0.0" "O(log N) with N members" "Whether a set has a member."
    218 "smismember" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(smismember); "set" "6.2.0" "O(log N) for each member" "Whether a set has each of several members."
    219 "smembers" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(smembers); "set" "1.0.0" "O(N) with N members" "All members of a set."
    220 "srandmember" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(elements::random, Set, None); "set" "1.0.0" "O(log N) for each member" "Random members of a set."
    221 "spop" -2 "write fast" (1 1 1 "RW access delete") "" ["varies"] {"varies pops returns_elements"} Key, Some(spop), writes("s:spop", Update, Unsent); "set" "1.0.0" "O(log N) for each member" "Takes random members from a set."
    222 "sscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(elements::scan, Set, None); "set" "2.8.0" "O(log N) for a step; O(N) with N members for all" "Members of a set, step by step."
    223 "sunion" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(combine, SetOperation::Union); "set" "1.0.0" "O(N log N) with N members of all sets" "The members that any of the sets has; the keys must share a shard."
    224 "sinter" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(combine, SetOperation::Intersection); "set" "1.0.0" "O(M N log N) with M sets and N members of the smallest" "The members that all the sets have; the keys must share a shard."
    225 "sdiff" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(combine, SetOperation::Difference); "set" "1.0.0" "O(M N log N) with M sets and N members of the first" "The members that only the first set has; the keys must share a shard."
    226 "sunionstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(combine_and_store, SetOperation::Union), writes("s:sunionstore", Update, Derived); "set" "1.0.0" "O(N log N) with N members of all sets" "Stores the result of SUNION; the keys must share a shard."
    227 "sinterstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(combine_and_store, SetOperation::Intersection), writes("s:sinterstore", Update, Derived); "set" "1.0.0" "O(M N log N) with M sets and N members of the smallest" "Stores the result of SINTER; the keys must share a shard."
    228 "sdiffstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(combine_and_store, SetOperation::Difference), writes("s:sdiffstore", Update, Derived); "set" "1.0.0" "O(M N log N) with M sets and N members of the first" "Stores the result of SDIFF; the keys must share a shard."
    229 "sintercard" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sintercard); "set" "7.0.0" "O(M N log N) with M sets and N members of the smallest" "How many members all the sets have; the keys must share a shard."
};
