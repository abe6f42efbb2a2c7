//! The commands on streams. `command/row.rs` explains a row.

use super::*;
use crate::command::{Spec, row::commands};
use crate::types::TypeDescription;

pub(crate) const DESCRIPTION: TypeDescription =
    TypeDescription { encoding: Some("stream"), ..TypeDescription::CLASSIC };

#[rustfmt::skip]
pub(crate) const ROWS: &[Spec] = &commands! {
    281 "xadd" -5 "write denyoom fast" (1 1 1 "RW update") "" ["varies"] {"varies sliced"} Key, Some(xadd),
        writes("t:xadd", Update, Rewritten(|it| it.edit(plain_trim(it.words)))) short_if(trims_quickly); "stream" "5.0.0" "O(log N)" "Appends an entry to a stream, and may trim it."
    282 "xlen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(xlen); "stream" "5.0.0" "O(log N)" "The number of entries of a stream."
    283 "xrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(xrange); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries between two IDs."
    284 "xrevrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(xrevrange); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries between two IDs, the newest first."
    285 "xdel" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(xdel), writes("t:xdel", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Removes entries by their IDs."
    286 "xtrim" -4 "write" (1 1 1 "RW delete") "" ["varies"] {"sliced"} Key, Some(xtrim),
        writes("t:xtrim", Update, Rewritten(|it| it.edit(plain_trim(it.words)))) short_if(trims_quickly); "stream" "5.0.0" "O(log N)" "Removes the oldest entries."
    287 "xsetid" -3 "write denyoom fast" (1 1 1 "RW update") "" Key, Some(xsetid), writes("t:xsetid", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Sets the last ID and the counters of a stream."
    288 "xread" -4 "readonly blocking movablekeys" (1 0 1 "RO access", Streams(1)) "blocking" Shard, Some(xread); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries after an ID, of one stream or several."
    289 "xreadgroup" -7 "write blocking movablekeys" (1 0 1 "RO access", Streams(4)) "blocking" {"varies sliced returns_elements"} Shard, Some(xreadgroup), writes("", Update, Unsent) short_if(reads_few); "stream" "5.0.0" "O(log N) for each entry" "Delivers new entries, or its pending ones, to a consumer of a group."
    290 "xack" -4 "write fast" (1 1 1 "RW update") "" {"items"} Key, Some(xack), writes("", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Acknowledges pending entries."
    291 "xpending" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(xpending); "stream" "5.0.0" "O(log N) for each entry" "The entries that a group has delivered and nobody has acknowledged."
    292 "xclaim" -6 "write fast" (1 1 1 "RW update") "" ["varies"] {"varies items returns_elements"} Key, Some(xclaim), writes("", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Gives pending entries to another consumer."
    293 "xautoclaim" -6 "write fast" (1 1 1 "RW delete") "" ["varies"] {"varies sliced returns_elements"} Key, Some(xautoclaim), writes("", Update, Unsent); "stream" "6.2.0" "O(log N) for each entry" "Finds idle pending entries, and gives them to a consumer."
    294 "xgroup" -2 "" (0 0 0) "" Session, None; "stream" "5.0.0" "Depends on the subcommand." "Container of the commands about consumer groups."
    295 "xgroup|create" -5 "write denyoom" (2 2 1 "RW insert") "" Key, Some(create), writes("t:xgroup-create", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Creates a group."
    296 "xgroup|setid" -5 "write" (2 2 1 "RW update") "" Key, Some(set_id), writes("t:xgroup-setid", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Sets after which ID a group goes on."
    297 "xgroup|destroy" 4 "write" (2 2 1 "RW delete") "" {"sliced"} Key, Some(destroy), writes("t:xgroup-destroy", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Removes a group, with its consumers and pending entries."
    298 "xgroup|createconsumer" 5 "write denyoom" (2 2 1 "RW insert") "" Key, Some(create_consumer), writes("t:xgroup-createconsumer", Update, Verbatim); "stream" "6.2.0" "O(log N)" "Adds a consumer to a group."
    299 "xgroup|delconsumer" 5 "write" (2 2 1 "RW delete") "" {"sliced"} Key, Some(delete_consumer), writes("t:xgroup-delconsumer", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Removes a consumer and its pending entries."
    300 "xgroup|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "stream" "5.0.0" "O(1)" "Prints this help."
    301 "xinfo" -2 "" (0 0 0) "" Session, None; "stream" "5.0.0" "Depends on the subcommand." "Container of the commands that describe streams."
    302 "xinfo|stream" -3 "readonly" (2 2 1 "RO access") "" Key, Some(info_stream); "stream" "5.0.0" "O(log N + M) with M entries returned" "The counters of a stream, and with FULL its entries and groups."
    303 "xinfo|groups" 3 "readonly" (2 2 1 "RO access") "" Key, Some(info_groups); "stream" "5.0.0" "O(log N) for each group" "The groups of a stream."
    304 "xinfo|consumers" 4 "readonly" (2 2 1 "RO access") "" ["varies"] Key, Some(info_consumers); "stream" "5.0.0" "O(log N) for each consumer" "The consumers of a group."
    305 "xinfo|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "stream" "5.0.0" "O(1)" "Prints this help."
    372 "xdelex" -5 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(xdelex), writes("", Update, Verbatim); "stream" "8.2.0" "O(log N) for each entry and group" "Removes entries, with regard to the groups that need them."
    373 "xackdel" -6 "write fast" (1 1 1 "RW update delete") "" {"items"} Key, Some(xackdel), writes("", Update, Verbatim); "stream" "8.2.0" "O(log N) for each entry and group" "Acknowledges pending entries, and removes them."
};
