//! The commands on strings, their bits, and HyperLogLogs. `command/row.rs` explains a row.

use super::*;
use crate::command::{Spec, keys, row::commands};

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    102 "get" 2 "readonly fast" (1 1 1 "RO access") "" {"shows_values"} Key, Some(get); "string" "1.0.0" "O(1)" "The value of a key."
    103 "set" -3 "write denyoom" (1 1 1 "RW access update variable_flags") "" {"expiry_option blind no_values sized compares bare"} Key, Some(set),
        writes("$:set", Replace, Rewritten(replay_set)) costs(set_costs) accesses(set_access); "string" "1.0.0" "O(1)" "Sets a key, with conditions and a time to live if asked."
    104 "setnx" 3 "write denyoom fast" (1 1 1 "OW insert") "" {"no_values"} Key, Some(setnx), writes("$:set", Replace, Rewritten(replay_set)); "string" "1.0.0" "O(1)" "Sets a key that does not exist."
    105 "setex" 4 "write denyoom" (1 1 1 "OW update") "" {"expires blind no_values"} Key, Some(set_for, Clause::Seconds, "setex"),
        writes("$:set", Replace, Rewritten(|it| replay_setex(it, Clause::Seconds))); "string" "2.0.0" "O(1)" "Sets a key with a time to live in seconds."
    106 "psetex" 4 "write denyoom" (1 1 1 "OW update") "" {"expires blind no_values"} Key, Some(set_for, Clause::Millis, "psetex"),
        writes("$:set", Replace, Rewritten(|it| replay_setex(it, Clause::Millis))); "string" "2.6.0" "O(1)" "Sets a key with a time to live in milliseconds."
    107 "getset" 3 "write denyoom fast" (1 1 1 "RW access update") "" {"shows_values"} Key, Some(getset), writes("$:set", Replace, Rewritten(replay_set)); "string" "1.0.0" "O(1)" "Sets a key and answers its old value."
    108 "getdel" 2 "write fast" (1 1 1 "RW access delete") "" {"shows_values"} Key, Some(get_and_delete), writes("g:del", Remove, Rewritten(keys::replay_del)); "string" "6.2.0" "O(1)" "Deletes a key and answers its value."
    109 "getex" -2 "write fast" (1 1 1 "RW access update") "" {"expiry_option shows_values"} Key, Some(getex), writes("g:expire", Expire(0), Rewritten(replay_getex)) costs(getex_costs); "string" "6.2.0" "O(1)" "The value of a key, its time to live changed."
    110 "mget" -2 "readonly fast" (1 -1 1 "RO access") "" [">multi_shard"] {"shows_values"} Split(Array), Some(mget); "string" "1.0.0" "O(N) with N keys" "Values of keys."
    111 "mset" -3 "write denyoom" (1 -1 2 "OW update") "" [">multi_shard <all_succeeded"] {"blind no_values bare"} Split(Ok), Some(mset), writes("$:set", Replace, Rewritten(replay_set)); "string" "1.0.1" "O(N) with N keys" "Sets several keys."
    112 "msetnx" -3 "write denyoom" (1 -1 2 "OW insert") "" {"bare"} Shard, Some(msetnx), writes("$:set", Replace, Rewritten(replay_set)); "string" "1.0.1" "O(N) with N keys" "Sets keys if none of them exists; they must share a shard."
    113 "msetex" -4 "write denyoom movablekeys" (2 0 2 "OW update", Counted) "" [">multi_shard <all_succeeded"] {"expiry_option blind no_values"} Split(One), Some(msetex), writes("$:set", Replace, Rewritten(replay_set)); "string" "8.4.0" "O(N) with N keys" "Sets keys with one time to live; on condition all or none, then they must share a shard."
    114 "digest" 2 "readonly fast" (1 1 1 "RO access") "" {"scans"} Key, Some(compare::digest), costs(|it, _, length| it.work = length(1)); "string" "8.4.0" "O(N) with the length of the value" "The XXH3 of a value, for comparing."
    115 "delex" -2 "write fast" (1 1 1 "RW access delete variable_flags") "" {"compares"} Key, Some(compare::delex),
        writes("g:del", Remove, Rewritten(keys::replay_del)) costs(compare::delex_costs) accesses(compare::delex_access); "string" "8.4.0" "O(1); O(N) with the length of the value for digests" "Deletes a key if its value, or its digest, is as expected."
    116 "delifeq" 3 "write fast" (1 1 1 "RM delete") "" {"compares"} Key, Some(compare::delifeq),
        writes("g:del", Remove, Rewritten(keys::replay_del)) costs(|it, _, _| it.compares = true); "string" "9.0.0" "O(1)" "Deletes a key if its value is as expected."
    117 "append" 3 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(append), writes("$:append", Append, Rewritten(replay_append)); "string" "2.0.0" "O(N) with the length of the value" "Adds to the end of a value."
    118 "strlen" 2 "readonly fast" (1 1 1 "RO") "" {"no_values"} Key, Some(strlen); "string" "2.2.0" "O(1)" "Length of a value."
    119 "getrange" 4 "readonly" (1 1 1 "RO access") "" {"sized"} Key, Some(getrange), costs(getrange_costs); "string" "2.4.0" "O(N) with the length of the range" "Part of a value."
    120 "setrange" 4 "write denyoom" (1 1 1 "RW update") "" {"fills"} Key, Some(setrange),
        writes("$:setrange", Write(0, 0), Rewritten(replay_setrange)) costs(setrange_costs); "string" "2.2.0" "O(N) with the length of the part; of the value when it grows" "Overwrites part of a value, which grows with zeros as needed."
    121 "substr" 4 "readonly" (1 1 1 "RO access") "" {"sized"} Key, Some(getrange), costs(getrange_costs); "string" "1.0.0" "O(N) with the length of the range" "Part of a value; the old name of GETRANGE."
    122 "incr" 2 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(add, 1), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Adds one to a number."
    123 "decr" 2 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(add, -1), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Takes one from a number."
    124 "incrby" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(incrby), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Adds to a number."
    125 "decrby" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(decrby), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Takes from a number."
    126 "increx" -2 "write denyoom fast" (1 1 1 "RW access update") "" {"expiry_option sized"} Key, Some(counter::increx), writes("$:incrby", Update, Unsent) costs(sum_costs); "string" "8.8.0" "O(1)" "Adds to a number within bounds, and sets its time to live."
    127 "incrbyfloat" 3 "write denyoom fast" (1 1 1 "RW access update") "" {"sized"} Key, Some(incrbyfloat), writes("$:incrbyfloat", Update, Rewritten(|it| it.reaching(0))) costs(sum_costs); "string" "2.6.0" "O(1)" "Adds to a floating-point number."
    128 "setbit" 4 "write denyoom" (1 1 1 "RW access update") "" {"fills"} Key, Some(bits::setbit),
        writes("$:setbit", Write(0, 0), Rewritten(bits::replay_setbit)) costs(bits::setbit_costs); "bitmap" "2.2.0" "O(1); O(N) when the value grows" "Sets or clears a bit and answers what it was."
    129 "getbit" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(bits::getbit); "bitmap" "2.2.0" "O(1)" "A bit of a value."
    130 "bitcount" -2 "readonly" (1 1 1 "RO access") "" {"scans"} Key, Some(bits::bitcount),
        costs(|it, args, length| it.work = bits::scanned(&args[2..], length(1))); "bitmap" "2.6.0" "O(N) with the length of the range" "Counts bits that are set."
    131 "bitpos" -3 "readonly" (1 1 1 "RO access") "" {"scans"} Key, Some(bits::bitpos),
        costs(|it, args, length| it.work = bits::scanned(&args[3..], length(1))); "bitmap" "2.8.7" "O(N) with the length of the range" "Where the first bit is that is set, or clear."
    132 "bitop" -4 "write denyoom" (2 -1 1 "OW update" "RO access") "" {"scans sliced"} Shard, Some(bits::bitop),
        writes("$:set", Combine, Derived) costs(bits::bitop_costs) short_if(bits::has_many_sources); "bitmap" "2.6.0" "O(N) with the length of the values" "Combines values bit by bit; the keys must share a shard."
    133 "bitfield" -2 "write denyoom" (1 1 1 "RW access update variable_flags") "" {"fills"} Key, Some(bitfield::bitfield),
        writes("$:setbit", Write(0, 0), Rewritten(bitfield::replay)) costs(bitfield::costs) accesses(bitfield::access); "bitmap" "3.2.0" "O(1) for each part" "Reads and writes integers of any number of bits in a value."
    134 "bitfield_ro" -2 "readonly fast" (1 1 1 "RO access") "" Key, Some(bitfield::bitfield_ro); "bitmap" "6.0.0" "O(1) for each part" "Reads integers of any number of bits in a value."
    135 "lcs" -3 "readonly" (1 2 1 "RO access") "" {"scans sized in_parts"} Shard, Some(lcs), costs(lcs_costs); "string" "7.0.0" "O(N*M) with the lengths of the values" "Longest common subsequence of two values; the keys must share a shard."
    272 "pfadd" -2 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(hyperloglog::pfadd), writes("$:pfadd", Update, Verbatim); "hyperloglog" "2.8.9" "O(N) with N items" "Adds items to a HyperLogLog."
    273 "pfcount" -2 "readonly" (1 -1 1 "RW access") "" {"may_write"} Shard, Some(hyperloglog::pfcount),
        replayed(Rewritten(|it| if it.words.len() == 2 { it.reaching(0) } else { it.spoil() })); "hyperloglog" "2.8.9" "O(N) with N keys" "Estimates the number of distinct items in HyperLogLogs."
    274 "pfmerge" -2 "write denyoom" (1 -1 1 "RW access insert" "RO access") "" Shard, Some(hyperloglog::pfmerge), writes("$:pfadd", Update, Derived); "hyperloglog" "2.8.9" "O(N) with N keys" "Adds the items of other HyperLogLogs to one."
    275 "pfdebug" 3 "write denyoom admin" (2 2 1 "RW access") "" Key, Some(hyperloglog::pfdebug), writes("", Update, Unsent); "hyperloglog" "2.8.9" "O(1)" "Shows or changes the encoding of a HyperLogLog."
    276 "pfselftest" 1 "admin" (0 0 0) "" {"stateless"} Session, None; "hyperloglog" "2.8.9" "O(1)" "Checks the encodings and the estimate of HyperLogLogs."
};
