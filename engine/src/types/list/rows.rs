//! The commands on lists. `command/row.rs` explains a row.

use super::*;
use crate::command::{Spec, row::commands};
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription::CLASSIC;

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    196 "lpush" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(lpush), writes("l:lpush", Update, Verbatim); "list" "1.0.0" "O(log N) for each item" "Adds items at the head of a list."
    197 "rpush" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(rpush), writes("l:rpush", Update, Verbatim); "list" "1.0.0" "O(log N) for each item" "Adds items at the tail of a list."
    198 "lpushx" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(lpushx), writes("l:lpush", Update, Verbatim); "list" "2.2.0" "O(log N) for each item" "Adds items at the head of a list that exists."
    199 "rpushx" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(rpushx), writes("l:rpush", Update, Verbatim); "list" "2.2.0" "O(log N) for each item" "Adds items at the tail of a list that exists."
    200 "lpop" -2 "write fast" (1 1 1 "RW access delete") "" {"pops returns_elements"} Key, Some(pop, Left, "lpop"), writes("l:lpop", Update, Verbatim); "list" "1.0.0" "O(log N + M) with M items in the reply" "Takes items from the head of a list."
    201 "rpop" -2 "write fast" (1 1 1 "RW access delete") "" {"pops returns_elements"} Key, Some(pop, Right, "rpop"), writes("l:rpop", Update, Verbatim); "list" "1.0.0" "O(log N + M) with M items in the reply" "Takes items from the tail of a list."
    202 "lmpop" -4 "write movablekeys" (2 0 1 "RW access delete", Counted) "" {"pops first_found returns_elements"} Shard, Some(lmpop), writes("", Update, Unsent); "list" "7.0.0" "O(log N + M) with M items in the reply" "Takes items from the first list that has any; the keys must share a shard."
    203 "lmove" 5 "write denyoom" (1 2 1 "RW access delete" "RW insert") "" {"moves returns_elements"} Shard, Some(lmove), writes("", Update, Rewritten(replay_move)); "list" "6.2.0" "O(log N) with N items" "Moves an item from an end of one list to an end of another; the keys must share a shard."
    204 "rpoplpush" 3 "write denyoom" (1 2 1 "RW access delete" "RW insert") "" {"moves returns_elements"} Shard, Some(rpoplpush), writes("", Update, Rewritten(replay_move)); "list" "1.2.0" "O(log N) with N items" "Moves an item from the tail of one list to the head of another; the keys must share a shard."
    205 "llen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(elements::reply_len, List); "list" "1.0.0" "O(1)" "Number of items of a list."
    206 "lindex" 3 "readonly" (1 1 1 "RO access") "" Key, Some(lindex); "list" "1.0.0" "O(log N) with N items" "The item at an index."
    207 "lset" 4 "write denyoom" (1 1 1 "RW update") "" Key, Some(lset), writes("l:lset", Update, Verbatim); "list" "1.0.0" "O(log N) with N items" "Replaces the item at an index."
    208 "lrange" 4 "readonly" (1 1 1 "RO access") "" Key, Some(lrange); "list" "1.0.0" "O(log N + M) with M items in the reply" "The items between two indices."
    209 "ltrim" 4 "write" (1 1 1 "RW delete") "" Key, Some(ltrim), writes("l:ltrim", Update, Verbatim); "list" "1.0.0" "O(log N) with N items" "Keeps only the items between two indices."
    210 "linsert" 5 "write denyoom" (1 1 1 "RW insert") "" {"sliced"} Key, Some(linsert), writes("l:linsert", Update, Verbatim); "list" "2.2.0" "O(N) with N items" "Inserts an item beside another."
    211 "lrem" 4 "write" (1 1 1 "RW delete") "" {"sliced"} Key, Some(lrem), writes("l:lrem", Update, Verbatim); "list" "1.0.0" "O(N) with N items" "Removes items that equal a value."
    212 "lpos" -3 "readonly" (1 1 1 "RO access") "" Key, Some(lpos); "list" "6.0.6" "O(N) with N items" "Indices of items that equal a value."
    308 "blpop" -3 "write blocking" (1 -2 1 "RW access delete") "blocking" {"first_found returns_elements"} Shard, Some(pop_one_from_first, Left), writes("l:lpop", Update, Unsent); "list" "2.0.0" "O(N) with N keys" "Takes the first item of the first list that has any, or waits for one."
    309 "brpop" -3 "write blocking" (1 -2 1 "RW access delete") "blocking" {"first_found returns_elements"} Shard, Some(pop_one_from_first, Right), writes("l:rpop", Update, Unsent); "list" "2.0.0" "O(N) with N keys" "Takes the last item of the first list that has any, or waits for one."
    310 "blmpop" -5 "write blocking movablekeys" (3 0 1 "RW access delete", Counted) "blocking" {"pops first_found returns_elements"} Shard, Some(blmpop), writes("", Update, Unsent); "list" "7.0.0" "O(N + M) with N keys and M items in the reply" "Takes items from the first list that has any, or waits for some."
    311 "blmove" 6 "write denyoom blocking" (1 2 1 "RW access delete" "RW insert") "blocking" {"moves returns_elements"} Shard, Some(blmove), writes("", Update, Unsent); "list" "6.2.0" "O(log N) with N items" "Moves an item from one list to another, or waits for one."
    312 "brpoplpush" 4 "write denyoom blocking" (1 2 1 "RW access delete" "RW insert") "blocking" {"moves returns_elements"} Shard, Some(brpoplpush), writes("", Update, Unsent); "list" "2.2.0" "O(log N) with N items" "Moves an item from the tail of one list to the head of another, or waits for one."
};
