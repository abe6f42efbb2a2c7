//! The commands on hashes. `command/row.rs` explains a row.

use super::*;
use crate::command::{Spec, row::commands};
use crate::types::TypeDescription;
use crate::types::string::Clause;

pub(crate) const DESCRIPTION: TypeDescription = TypeDescription::CLASSIC;

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    168 "hset" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(set_fields, "hset", ItemsReply::Sum), writes("h:hset", Update, Verbatim); "hash" "2.0.0" "O(log N) for each field" "Sets fields of a hash, and answers how many are new."
    169 "hmset" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(set_fields, "hmset", ItemsReply::Ok), writes("h:hset", Update, Verbatim); "hash" "2.0.0" "O(log N) for each field" "Sets fields of a hash; the old form of HSET."
    170 "hsetnx" 4 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(hsetnx), writes("h:hset", Update, Verbatim); "hash" "2.0.0" "O(log N) with N fields" "Sets a field that does not exist."
    171 "hget" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(hget); "hash" "2.0.0" "O(log N) with N fields" "The value of a field."
    172 "hmget" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(hmget); "hash" "2.0.0" "O(log N) for each field" "Values of fields."
    173 "hexists" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(hexists); "hash" "2.0.0" "O(log N) with N fields" "Whether a hash has a field."
    174 "hstrlen" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(hstrlen); "hash" "3.2.0" "O(log N) with N fields" "Length of a field's value."
    175 "hlen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(hlen); "hash" "2.0.0" "O(1)" "Number of fields of a hash."
    176 "hdel" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(hdel), writes("h:hdel", Update, Verbatim); "hash" "2.0.0" "O(log N) for each field" "Deletes fields."
    177 "hincrby" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(hincrby), writes("h:hincrby", Update, Verbatim); "hash" "2.0.0" "O(log N) with N fields" "Adds to the number in a field."
    178 "hincrbyfloat" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(hincrbyfloat), writes("h:hincrbyfloat", Update, Unsent); "hash" "2.6.0" "O(log N) with N fields" "Adds to the floating-point number in a field."
    179 "hgetall" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hgetall); "hash" "2.0.0" "O(N) with N fields" "All fields of a hash with their values."
    180 "hkeys" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hkeys); "hash" "2.0.0" "O(N) with N fields" "All fields of a hash."
    181 "hvals" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hvals); "hash" "2.0.0" "O(N) with N fields" "All values of a hash."
    182 "hrandfield" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(hrandfield); "hash" "6.2.0" "O(log N) for each field" "Random fields of a hash."
    183 "hscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(elements::scan, Hash, Some(write_value)); "hash" "2.8.0" "O(log N) for a step; O(N) with N fields for all" "Fields of a hash, step by step."
    184 "hexpire" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::set_deadlines, Clause::Seconds, "hexpire"), writes("h:hexpire", Update, Unsent); "hash" "7.4.0" "O(log N) for each field" "Sets the time to live of fields in seconds."
    185 "hpexpire" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::set_deadlines, Clause::Millis, "hpexpire"), writes("h:hexpire", Update, Unsent); "hash" "7.4.0" "O(log N) for each field" "Sets the time to live of fields in milliseconds."
    186 "hexpireat" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::set_deadlines, Clause::AtSecond, "hexpireat"), writes("h:hexpire", Update, Verbatim); "hash" "7.4.0" "O(log N) for each field" "Sets when fields expire, in Unix seconds."
    187 "hpexpireat" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::set_deadlines, Clause::AtMilli, "hpexpireat"), writes("h:hexpire", Update, Verbatim); "hash" "7.4.0" "O(log N) for each field" "Sets when fields expire, in Unix milliseconds."
    188 "hpersist" -5 "write fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash_expiry::hpersist), writes("h:hpersist", Update, Verbatim); "hash" "7.4.0" "O(log N) for each field" "Takes the time to live of fields away."
    189 "httl" -5 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash_expiry::httl); "hash" "7.4.0" "O(log N) for each field" "Seconds that fields have left."
    190 "hpttl" -5 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash_expiry::hpttl); "hash" "7.4.0" "O(log N) for each field" "Milliseconds that fields have left."
    191 "hexpiretime" -5 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash_expiry::hexpiretime); "hash" "7.4.0" "O(log N) for each field" "When fields expire, in Unix seconds."
    192 "hpexpiretime" -5 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash_expiry::hpexpiretime); "hash" "7.4.0" "O(log N) for each field" "When fields expire, in Unix milliseconds."
    193 "hgetdel" -5 "write fast" (1 1 1 "RW access delete") "" {"items returns_elements"} Key, Some(hash_expiry::hgetdel), writes("h:hdel", Update, Verbatim); "hash" "8.0.0" "O(log N) for each field" "Deletes fields and answers their values."
    194 "hgetex" -5 "write fast" (1 1 1 "RW access") "" {"expiry_option items returns_elements"} Key, Some(hash_expiry::hgetex), writes("h:hexpire", Update, Unsent); "hash" "8.0.0" "O(log N) for each field" "Values of fields, their time to live changed."
    195 "hsetex" -6 "write denyoom fast" (1 1 1 "RW insert") "" {"expiry_option items"} Key, Some(hash_expiry::hsetex), writes("h:hset", Update, Verbatim); "hash" "8.0.0" "O(log N) for each field" "Sets fields, with conditions and a time to live if asked."
};
