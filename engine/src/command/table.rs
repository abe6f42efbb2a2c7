//! The table of all commands: the rows of all types, and here those of no type. `row.rs` explains a row.
//!
//! Nodes send each other the id of a row. So a released row keeps its id, and a new one takes the next.

use super::row::commands;
use super::{Flags, Spec, dump, expire, keys, parts, sort};
use crate::types::string::{self, Clause};

/// Whether `name` is a subcommand of `container`.
const fn belongs(name: &[u8], container: &[u8]) -> bool {
    if name.len() <= container.len() || name[container.len()] != b'|' {
        return false;
    }
    let mut at = 0;
    while at < container.len() {
        if name[at] != container[at] {
            return false;
        }
        at += 1;
    }
    true
}

/// Returns the rows in the order of their ids, and copies of the subcommands by container.
const fn number<const N: usize>(mut lists: &[&[Spec]]) -> [[Spec; N]; 2] {
    let mut rows = [ROWS[0]; N];
    while let [list, later @ ..] = lists {
        let mut list = *list;
        while let [row, rest @ ..] = list {
            let writes = row.flags.contains(Flags::WRITE) && row.first_key != 0;
            assert!(!writes || row.event.is_some(), "the row of a writing command lacks `writes`");
            // The rows of tests count their ids back from the end.
            let at = (row.id.0 as i16).rem_euclid(N as i16) as usize;
            (rows[at], list) = (*row, rest);
            rows[at].id.0 = at as u16;
        }
        lists = later;
    }
    let (mut subcommands, mut found, mut at) = (rows, 0, 0);
    while at < N {
        assert!(rows[at].id.0 as usize == at, "a new row takes the next id");
        let (container, first, mut next) = (rows[at].name.as_bytes(), found, at + 1);
        while next < N && (found > first || next == at + 1) {
            if belongs(rows[next].name.as_bytes(), container) {
                subcommands[found] = rows[next];
                found += 1;
            }
            next += 1;
        }
        rows[at].subcommands = (first as u16, found as u16);
        at += 1;
    }
    [rows, subcommands]
}

/// The id of the first command about collections.
pub(super) const FIRST_OF_TYPES: u16 = 168;

macro_rules! with_their_rows {
    ($($(#[cfg($when:meta)])? $folder:ident $kind:tt $number:tt $name:tt $shape:tt $doc:tt)*) => {
        const LISTS: &[&[Spec]] =
            &[ROWS, super::search_rows::ROWS, string::ROWS, $($(#[cfg($when)])? crate::types::$folder::ROWS),*];
    };
}
crate::kind::all_kinds!(with_their_rows);

const COUNT: usize = {
    let (mut count, mut rest) = (0, LISTS);
    while let [list, later @ ..] = rest {
        (count, rest) = (count + list.len(), later);
    }
    count
};

pub(super) static SPECS: [Spec; COUNT] = number(LISTS)[0];
pub(super) static SUBCOMMANDS: [Spec; COUNT] = number(LISTS)[1];

#[rustfmt::skip]
const ROWS: &[Spec] = &commands! {
    // Connection.
    0 "ping" -1 "fast" (0 0 0) "connection" [">all_shards <all_succeeded"] {"stateless of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Answers PONG, or what it was sent."
    1 "echo" 2 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "connection" "1.0.0" "O(1)" "Answers what it was sent."
    2 "hello" -1 "noscript loading stale fast no_auth no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "6.0.0" "O(1)" "Chooses the protocol version, and may authenticate and name the connection."
    3 "auth" -2 "noscript loading stale fast no_auth no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Authenticates the connection."
    4 "quit" -1 "noscript loading stale fast no_auth allow_busy" (0 0 0) "connection" {"unqueued resets of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Closes the connection after the replies to earlier requests."
    5 "reset" 1 "noscript loading stale fast no_auth allow_busy" (0 0 0) "connection" {"unqueued resets of_sentinel"} Session, None; "connection" "6.2.0" "O(1)" "Puts the connection back to how it was when it was opened."
    6 "select" 2 "loading stale fast allow_busy" (0 0 0) "connection" Session, None; "connection" "1.0.0" "O(1)" "Chooses the database; by default there are 0 to 15."
    7 "asking" 1 "fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    8 "readonly" 1 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    9 "readwrite" 1 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    10 "cluster" -2 "" (0 0 0) "" Node, None; "cluster" "3.0.0" "Depends on the subcommand." "Container of the commands about the cluster."
    11 "cluster|countkeysinslot" 3 "stale" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(N) with N keys of the node" "How many keys of a slot have a copy on this node."
    12 "cluster|getkeysinslot" 4 "stale" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N keys of the node" "Keys of a slot that have a copy on this node."
    13 "cluster|gridkv" -3 "admin noscript loading stale" (0 0 0) "" Node, None; "cluster" "7.2.0" "O(N) with N members and shards" "STATUS, MEMBERS, SHARDS as JSON; DRAIN, UNDRAIN, REMOVE a member; REPAIR of copies and REPAIR-STATUS; ACCEPT-LOSS of shards; TAKEOVER without the voters; REPLICAS for the number of copies; UPGRADE of the cluster version; REPLICATION LOG and REPLICATION-STATUS for the switch to the log; LINKS RESET; BACKUP of the data on disk; SHUTDOWN of all nodes; HOTKEYS of this node; TOGETHER for the rules that keep keys in one shard."
    14 "cluster|info" 2 "stale loading" (0 0 0) "" ["varies"] {"deferred"} Node, None; "cluster" "3.0.0" "O(1)" "The state of the cluster as this node sees it."
    15 "cluster|keyslot" 3 "stale" (0 0 0) "" {"deferred"} Node, None; "cluster" "3.0.0" "O(N) with the length of the key" "The slot of a key."
    16 "cluster|links" 2 "stale" (0 0 0) "" ["varies"] {"deferred"} Node, None; "cluster" "7.0.0" "O(1)" "No links: nodes are not joined as those of Redis Cluster."
    17 "cluster|myid" 2 "stale loading" (0 0 0) "" {"deferred"} Node, None; "cluster" "3.0.0" "O(1)" "The id of this node."
    18 "cluster|myshardid" 2 "stale loading" (0 0 0) "" ["varies"] {"deferred"} Node, None; "cluster" "7.2.0" "O(1)" "The id of this node, each being a shard in the sense of Redis."
    19 "cluster|nodes" 2 "stale loading" (0 0 0) "" ["varies"] {"deferred"} Node, None; "cluster" "3.0.0" "O(N) with N nodes" "The nodes and their slots."
    20 "cluster|shards" 2 "loading stale" (0 0 0) "" ["varies"] {"deferred"} Node, None; "cluster" "7.0.0" "O(N) with N nodes" "The nodes and their slots, by shards in the sense of Redis."
    21 "cluster|slots" 2 "loading stale" (0 0 0) "" ["varies"] {"deferred"} Node, None; "cluster" "3.0.0" "O(N) with N nodes" "Which node clients should ask for which slots."
    22 "cluster|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "cluster" "5.0.0" "O(1)" "Prints this help."
    23 "client" -2 "" (0 0 0) "" Session, None; "connection" "2.4.0" "Depends on the subcommand." "Container of the commands about connections."
    24 "client|id" 2 "noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "5.0.0" "O(1)" "The id of this connection."
    25 "client|getname" 2 "noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "2.6.9" "O(1)" "The name of this connection."
    26 "client|setname" 3 "noscript loading stale allow_busy" (0 0 0) "connection" [">all_nodes <all_succeeded"] {"of_sentinel"} Session, None; "connection" "2.6.9" "O(1)" "Names this connection."
    27 "client|setinfo" 4 "noscript loading stale allow_busy" (0 0 0) "connection" [">all_nodes <all_succeeded"] {"of_sentinel"} Session, None; "connection" "7.2.0" "O(1)" "Tells the name and version of the client's library."
    28 "client|reply" 3 "noscript loading stale no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "3.2.0" "O(1)" "Turns replies on, off, or off for the next command."
    29 "client|no-evict" 3 "admin noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "7.0.0" "O(1)" "Asks that this connection not be closed to save memory."
    30 "client|no-touch" 3 "noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "7.2.0" "O(1)" "Asks that this connection's reads not count as uses of keys."
    31 "client|consistency" -2 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "How many replicas answer this connection: one, quorum, all, default."
    32 "client|list" -2 "admin noscript loading stale" (0 0 0) "connection" ["varies"] {"deferred of_sentinel"} Node, None; "connection" "2.4.0" "O(N) with N connections" "Lists connections."
    33 "client|info" 2 "noscript loading stale" (0 0 0) "connection" ["varies"] {"deferred of_sentinel"} Node, None; "connection" "6.2.0" "O(1)" "Describes this connection."
    34 "client|kill" -3 "admin noscript loading stale" (0 0 0) "connection" {"audited"} Node, None; "connection" "2.4.0" "O(N) with N connections" "Closes connections."
    35 "client|help" 2 "loading stale" (0 0 0) "connection" {"stateless"} Session, None; "connection" "5.0.0" "O(1)" "Prints this help."
    36 "acl" -2 "" (0 0 0) "" Node, None; "server" "6.0.0" "Depends on the subcommand." "Container of the commands about users and their rights."
    37 "acl|cat" -2 "noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(N) with N commands" "Categories of commands, or the commands of one."
    38 "acl|deluser" -3 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N users and connections" "Deletes users and ends their connections."
    39 "acl|dryrun" -4 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "7.0.0" "O(N) with N rules of the user" "Whether a user may run a command; does not run it."
    40 "acl|genpass" -2 "noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(1)" "A random password."
    41 "acl|getuser" 3 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(N) with N rules of the user" "The rules of a user."
    42 "acl|list" 2 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(N) with N users" "All users, as in the file."
    43 "acl|load" 2 "admin noscript loading stale" (0 0 0) "" {"audited"} Node, None; "server" "6.0.0" "O(N) with N users" "Reads the users from the file `aclfile`."
    44 "acl|log" -2 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(N) with N entries" "The latest refused commands and logins; RESET forgets them."
    45 "acl|save" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"deferred audited"} Node, None; "server" "6.0.0" "O(N) with N users" "Writes the users to the file `aclfile`."
    46 "acl|setuser" -3 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N rules" "Makes a user, or changes one: all rules apply, or none."
    47 "acl|users" 2 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(N) with N users" "The names of all users."
    48 "acl|whoami" 2 "noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "6.0.0" "O(1)" "The user of this connection."
    49 "acl|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "6.0.0" "O(1)" "Prints this help."

    // Transactions.
    50 "multi" 1 "noscript loading stale fast allow_busy no_multi" (0 0 0) "" {"unqueued"} Session, None; "transactions" "1.2.0" "O(1)" "Begins a transaction: commands that follow are queued."
    51 "exec" 1 "noscript loading stale skip_commandlog" (0 0 0) "" {"unqueued"} Session, None; "transactions" "1.2.0" "Depends on the queued commands." "Runs the queued commands, unless a watched key was changed."
    52 "discard" 1 "noscript loading stale fast allow_busy" (0 0 0) "" {"unqueued"} Session, None; "transactions" "2.0.0" "O(N) with N queued commands" "Drops the transaction."
    53 "watch" -2 "noscript loading stale fast allow_busy no_multi" (1 -1 1 "RO") "" {"unqueued"} Session, None; "transactions" "2.2.0" "O(1) for each key" "Calls the next transaction off if one of the keys is changed before."
    54 "unwatch" 1 "noscript loading stale fast allow_busy" (0 0 0) "" Session, None; "transactions" "2.2.0" "O(1)" "Forgets the watched keys."

    // Server.
    55 "command" -1 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(N) with N commands" "Describes all commands."
    56 "command|count" 2 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(1)" "How many commands there are."
    57 "command|docs" -2 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "7.0.0" "O(N) with N commands asked about" "Explains commands to people."
    58 "command|getkeys" -3 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(N) with N arguments" "Which arguments of a command line are keys."
    59 "command|getkeysandflags" -3 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "7.0.0" "O(N) with N arguments" "Which arguments of a command line are keys, and what is done to them."
    60 "command|info" -2 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(N) with N commands asked about" "Describes commands."
    61 "command|list" -2 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "7.0.0" "O(N) with N commands" "Names of all commands, or of some."
    62 "command|help" 2 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    63 "config" -2 "" (0 0 0) "" Node, None; "server" "2.0.0" "Depends on the subcommand." "Container of the commands about the configuration."
    64 "config|get" -3 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "2.0.0" "O(N) with N parameters" "Values of the parameters that match the patterns."
    65 "config|set" -4 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.0.0" "O(N) with N parameters" "Changes parameters while the node runs."
    66 "config|resetstat" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"deferred audited"} Node, None; "server" "2.0.0" "O(1)" "Sets statistics to zero."
    67 "config|rewrite" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"deferred audited"} Node, None; "server" "2.8.0" "O(1)" "Would write the configuration file; refused here."
    68 "config|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    69 "info" -1 "loading stale" (0 0 0) "dangerous" ["varies >all_shards <special"] {"deferred of_sentinel"} Node, None; "server" "1.0.0" "O(1)" "Facts and statistics of the node."
    70 "bgrewriteaof" 1 "admin noscript no_async_loading" (0 0 0) "" {"deferred audited"} Node, None; "server" "1.0.0" "O(1)" "Has each core take a snapshot, which makes its log short."
    71 "bgsave" -1 "admin noscript no_async_loading" (0 0 0) "" {"deferred audited"} Node, None; "server" "1.0.0" "O(1)" "Has each core take a snapshot, which makes its log short."
    72 "lastsave" 1 "loading stale fast" (0 0 0) "admin dangerous" ["varies"] {"deferred"} Node, None; "server" "1.0.0" "O(1)" "Unix time of the last snapshot, or of the start."
    73 "time" 1 "loading stale fast" (0 0 0) "" ["varies"] {"deferred"} Node, None; "server" "2.6.0" "O(1)" "Unix time in seconds and microseconds."
    74 "replicaof" 3 "admin noscript loading stale no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "5.0.0" "O(1)" "Copies a Redis or Valkey server and follows its changes; NO ONE ends that."
    75 "slaveof" 3 "admin noscript loading stale no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "The same as REPLICAOF."
    76 "role" 1 "noscript loading stale fast" (0 0 0) "admin dangerous" {"deferred of_sentinel"} Node, None; "server" "2.8.12" "O(1)" "The role of this node in replication."
    77 "wait" 3 "blocking" (0 0 0) "connection blocking" [">all_shards <agg_min"] {"deferred"} Node, None; "generic" "3.0.0" "O(1)" "Waits until replicas have this connection's writes."
    78 "slowlog" -2 "" (0 0 0) "" Node, None; "server" "2.2.12" "Depends on the subcommand." "Container of the commands about slow requests."
    79 "slowlog|get" -2 "admin loading stale" (0 0 0) "" [">all_nodes varies"] {"deferred"} Node, None; "server" "2.2.12" "O(N) with N entries" "The latest slow requests."
    80 "slowlog|len" 2 "admin loading stale" (0 0 0) "" [">all_nodes <agg_sum varies"] {"deferred"} Node, None; "server" "2.2.12" "O(1)" "How many slow requests are kept."
    81 "slowlog|reset" 2 "admin loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"deferred audited"} Node, None; "server" "2.2.12" "O(N) with N entries" "Forgets slow requests."
    82 "slowlog|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "6.2.0" "O(1)" "Prints this help."
    83 "latency" -2 "" (0 0 0) "" Node, None; "server" "2.8.13" "Depends on the subcommand." "Container of the commands about latency."
    84 "latency|doctor" 2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] {"deferred"} Node, None; "server" "2.8.13" "O(1)" "Latency in words."
    85 "latency|graph" 3 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] {"deferred"} Node, None; "server" "2.8.13" "O(1)" "Latency of an event as a picture."
    86 "latency|histogram" -2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] {"deferred"} Node, None; "server" "7.0.0" "O(N) with N commands" "How long commands took."
    87 "latency|history" 3 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] {"deferred"} Node, None; "server" "2.8.13" "O(1)" "Samples of an event's latency."
    88 "latency|latest" 2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] {"deferred"} Node, None; "server" "2.8.13" "O(1)" "The latest sample of each event."
    89 "latency|reset" -2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <agg_sum"] {"deferred audited"} Node, None; "server" "2.8.13" "O(1)" "Forgets samples."
    90 "latency|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "2.8.13" "O(1)" "Prints this help."
    91 "memory" -2 "" (0 0 0) "" Node, None; "server" "4.0.0" "Depends on the subcommand." "Container of the commands about memory."
    92 "memory|usage" -3 "readonly" (2 2 1 "RO") "" {"no_values inspects"} Key, Some(keys::memory_usage); "server" "4.0.0" "O(1)" "Bytes that a key and its value take."
    93 "memory|stats" 2 "" (0 0 0) "" ["varies >all_shards <special"] {"deferred"} Node, None; "server" "4.0.0" "O(1)" "How memory is used."
    94 "memory|doctor" 2 "" (0 0 0) "" ["varies >all_shards <special"] {"deferred"} Node, None; "server" "4.0.0" "O(1)" "Memory in words."
    95 "memory|purge" 2 "loading" (0 0 0) "" [">all_shards <all_succeeded"] {"deferred audited"} Node, None; "server" "4.0.0" "O(1)" "Asks the allocator to return memory."
    96 "memory|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "4.0.0" "O(1)" "Prints this help."
    97 "debug" -2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "1.0.0" "Depends on the subcommand." "For tests of clients; only what does no harm."
    98 "shutdown" -1 "admin noscript loading stale no_multi allow_busy" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Stops the node."
    99 "dbsize" 1 "readonly fast" (0 0 0) "keyspace" [">all_shards <agg_sum"] {"all_shards"} Every(Sum), Some(keys::dbsize); "server" "1.0.0" "O(1)" "Number of keys of the database."
    100 "flushdb" -1 "write" (0 0 0) "keyspace dangerous" [">all_shards <all_succeeded"] {"all_shards"} Node, None; "server" "1.0.0" "O(N) with N keys" "Removes all keys of the database."
    101 "flushall" -1 "write" (0 0 0) "keyspace dangerous" [">all_shards <all_succeeded"] {"all_shards"} Every(Ok), Some(keys::flushall); "server" "1.0.0" "O(N) with N keys" "Removes all keys of all databases."

    // Keys.
    136 "del" -2 "write" (1 -1 1 "RM delete") "keyspace" [">multi_shard <agg_sum"] {"repeatable no_values bare"} Split(Sum), Some(keys::del), writes("g:del", Remove, Rewritten(keys::replay_del)); "generic" "1.0.0" "O(N) with N keys" "Deletes keys."
    137 "unlink" -2 "write fast" (1 -1 1 "RM delete") "keyspace" [">multi_shard <agg_sum"] {"repeatable no_values bare"} Split(Sum), Some(keys::del), writes("g:del", Remove, Rewritten(keys::replay_del)); "generic" "4.0.0" "O(N) with N keys" "Deletes keys; the same as DEL."
    138 "exists" -2 "readonly fast" (1 -1 1 "RO") "keyspace" [">multi_shard <agg_sum"] {"no_values bare"} Split(Sum), Some(keys::exists); "generic" "1.0.0" "O(N) with N keys" "How many of the keys exist."
    139 "touch" -2 "readonly fast" (1 -1 1 "RO") "keyspace" [">multi_shard <agg_sum"] {"no_values bare"} Split(Sum), Some(keys::touch); "generic" "3.2.1" "O(N) with N keys" "How many of the keys exist; counts as a use of them."
    140 "type" 2 "readonly fast" (1 1 1 "RO") "keyspace" {"no_values"} Key, Some(keys::kind); "generic" "1.0.0" "O(1)" "The type of a value: string, hash, list, set, zset, stream, or none."
    141 "rename" 3 "write" (1 2 1 "RW access delete" "OW update") "keyspace" {"fills sliced"} Shard, Some(keys::rename), writes("g:rename_to", Carry, Rewritten(keys::replay_carry)); "generic" "1.0.0" "O(N) with the length of the value" "Gives a value another key, in the same shard."
    142 "renamenx" 3 "write fast" (1 2 1 "RW access delete" "OW insert") "keyspace" {"fills sliced"} Shard, Some(keys::renamenx), writes("g:rename_to", Carry, Rewritten(keys::replay_carry)); "generic" "1.0.0" "O(N) with the length of the value" "Gives a value another key that does not exist, in the same shard."
    143 "copy" -3 "write denyoom" (1 2 1 "RO access" "OW update") "keyspace" {"other_database scans sliced"} Shard, Some(keys::copy), writes("g:copy_to", Carry, Rewritten(keys::replay_carry)); "generic" "6.2.0" "O(N) with the length of the value" "Copies a value to another key in the same shard, or to another database."
    144 "move" 3 "write fast" (1 2 1 "RW access update") "keyspace" {"other_database fills sliced"} Shard, Some(keys::shift), writes("g:move_to", Carry, Rewritten(keys::replay_move)); "generic" "1.0.0" "O(N) with the length of the value" "Moves a key to another database."
    145 "dump" 2 "readonly" (1 1 1 "RO access") "keyspace" ["varies"] {"shows_values in_parts"} Key, Some(dump::dump); "generic" "2.6.0" "O(N) with the length of the value" "A value in the format of Redis's files, for RESTORE."
    146 "restore" -4 "write denyoom" (1 1 1 "OW update") "keyspace dangerous" {"fills sliced payload ttl_argument"} Key, Some(dump::restore),
        writes("g:restore", Replace, Rewritten(dump::replay)) costs(dump::costs) short_if(dump::is_short); "generic" "2.6.0" "O(N) with the length of the value" "Sets a key to what DUMP has given, here or at a Redis."
    147 "randomkey" 1 "readonly" (0 0 0) "keyspace" [">all_shards <special varies"] {"all_shards"} Node, None; "generic" "1.0.0" "O(1)" "Some key of the database."
    148 "keys" 2 "readonly" (0 0 0) "keyspace dangerous" [">all_shards unordered"] {"all_shards scans"} Every(Concat), Some(keys::keys); "generic" "1.0.0" "O(N) with N keys" "All keys of the database that match a pattern."
    149 "scan" -2 "readonly" (0 0 0) "keyspace" ["varies >special <special"] {"all_shards"} Node, None; "generic" "2.8.0" "O(1) for a step; O(N) with N keys for all" "Keys of the database, step by step."
    150 "expire" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires no_values"} Key, Some(expire::set, "expire", Clause::Seconds),
        writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::Seconds)))
        costs(|it, args, _| expire::foresee(it, args, Clause::Seconds)); "generic" "1.0.0" "O(1)" "Sets a key's time to live in seconds."
    151 "pexpire" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires no_values"} Key, Some(expire::set, "pexpire", Clause::Millis),
        writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::Millis)))
        costs(|it, args, _| expire::foresee(it, args, Clause::Millis)); "generic" "2.6.0" "O(1)" "Sets a key's time to live in milliseconds."
    152 "expireat" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires no_values"} Key, Some(expire::set, "expireat", Clause::AtSecond),
        writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::AtSecond)))
        costs(|it, args, _| expire::foresee(it, args, Clause::AtSecond)); "generic" "1.2.0" "O(1)" "Sets when a key expires, in Unix seconds."
    153 "pexpireat" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires no_values"} Key, Some(expire::set, "pexpireat", Clause::AtMilli),
        writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::AtMilli)))
        costs(|it, args, _| expire::foresee(it, args, Clause::AtMilli)); "generic" "2.6.0" "O(1)" "Sets when a key expires, in Unix milliseconds."
    154 "ttl" 2 "readonly fast" (1 1 1 "RO access") "keyspace" ["varies"] {"no_values"} Key, Some(expire::ttl); "generic" "1.0.0" "O(1)" "Seconds that a key has left."
    155 "pttl" 2 "readonly fast" (1 1 1 "RO access") "keyspace" ["varies"] {"no_values"} Key, Some(expire::pttl); "generic" "2.6.0" "O(1)" "Milliseconds that a key has left."
    156 "expiretime" 2 "readonly fast" (1 1 1 "RO access") "keyspace" {"no_values"} Key, Some(expire::expiretime); "generic" "7.0.0" "O(1)" "When a key expires, in Unix seconds."
    157 "pexpiretime" 2 "readonly fast" (1 1 1 "RO access") "keyspace" {"no_values"} Key, Some(expire::pexpiretime); "generic" "7.0.0" "O(1)" "When a key expires, in Unix milliseconds."
    158 "persist" 2 "write fast" (1 1 1 "RW update") "keyspace" {"no_values"} Key, Some(expire::persist), writes("g:persist", Expire(u64::MAX), Rewritten(expire::replay_persist)); "generic" "2.2.0" "O(1)" "Takes a key's time to live away."
    159 "object" -2 "" (0 0 0) "" Session, None; "generic" "2.2.3" "Depends on the subcommand." "Container of the commands about how values are kept."
    160 "object|encoding" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects"} Key, Some(keys::object_encoding); "generic" "2.2.3" "O(1)" "How Redis would encode the value."
    161 "object|refcount" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects"} Key, Some(keys::object_refcount); "generic" "2.2.3" "O(1)" "Always 1: values are not shared."
    162 "object|idletime" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects of_primary"} Key, Some(keys::object_idletime); "generic" "2.2.3" "O(1)" "Seconds since the key was last read or written, or fewer."
    163 "object|freq" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"no_values inspects"} Key, Some(keys::object_freq); "generic" "4.0.0" "O(1)" "Uses of the key on this node, up to 7; needs an LFU policy."
    164 "object|help" 2 "loading stale" (0 0 0) "keyspace" {"stateless"} Session, None; "generic" "6.2.0" "O(1)" "Prints this help."

    165 "waitaof" 4 "blocking" (0 0 0) "connection blocking" [">all_shards <agg_min"] {"deferred"} Node, None; "generic" "7.2.0" "O(1)" "Waits until the primary and replicas have this connection's writes on disk."
    166 "changes" -2 "readonly noscript no_multi" (0 0 0) "keyspace blocking dangerous" Node, None; "generic" "7.2.0" "O(N) with N changes" "The changes of all keys behind a cursor."
    167 "delprefix" 2 "write noscript" (0 0 0) "keyspace dangerous" {"audited"} Node, None; "generic" "7.2.0" "O(N) with N keys in the database" "Removes all keys that begin with a prefix."

    // SORT.
    277 "sort" -2 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Sort) "set sortedset list dangerous" {"sliced returns_elements"} Shard, Some(sort::sort), writes("l:sortstore", Update, Derived); "generic" "1.0.0" "O(N log N) with N elements" "Sorts a list, a set or a sorted set, and may store the result."
    278 "sort_ro" -2 "readonly movablekeys" (1 1 1 "RO access", Sort) "set sortedset list dangerous" Key, Some(sort::sort_ro); "generic" "7.0.0" "O(N log N) with N elements" "Sorts a list, a set or a sorted set."

    // Values in parts.
    279 "dumppart" 3 "readonly" (1 1 1 "RO access") "keyspace" Key, Some(parts::dump_part); "generic" "7.2.0" "O(log N)" "A part of a value of any size, for gridkv-node export."
    280 "restorepart" -4 "write denyoom" (1 1 1 "RW access update") "keyspace dangerous" Key, Some(parts::restore_part),
        writes("", Update, Unsent); "generic" "7.2.0" "O(log N) for each element" "Writes a part of a collection, for gridkv-node import."

    // Mirrors and exports.
    306 "applyedits" -3 "write" (1 1 1 "RW access update") "keyspace dangerous" {"sliced payload"} Key, Some(super::mirror::applyedits),
        writes("", Update, Unsent)
        short_if(|args| args.iter().map(|arg| arg.len()).sum::<usize>() <= Spec::SHORT_PAYLOAD); "generic" "7.2.0" "O(log N) for each edit" "Writes changes of a collection to a mirror, for the Rust library."
    307 "scancluster" 1 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "Lets the scans of this connection cover the whole cluster."

    // Blocking.
    316 "client|unblock" -3 "admin noscript loading stale" (0 0 0) "connection" Node, None; "connection" "5.0.0" "O(N) with N blocked clients" "Ends the wait of a client's blocking command."
    317 "client|pause" -3 "admin noscript loading stale" (0 0 0) "connection" {"audited"} Node, None; "connection" "3.0.0" "O(1)" "Holds back the writes of clients, or all their commands, for a time."
    318 "client|unpause" 2 "admin noscript loading stale" (0 0 0) "connection" {"audited"} Node, None; "connection" "6.2.0" "O(N) with N paused clients" "Ends a pause."

    // Messages.
    319 "subscribe" -2 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Listens to channels."
    320 "unsubscribe" -1 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Stops listening to some channels, or to all."
    321 "psubscribe" -2 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Listens to patterns of channels."
    322 "punsubscribe" -1 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Stops listening to some patterns of channels, or to all."
    323 "ssubscribe" -2 "pubsub noscript loading stale no_multi" (1 -1 1 "not_key") "pubsub" {"subscribes listens"} Session, None; "pubsub" "7.0.0" "O(log N) for each name" "Listens to sharded channels."
    324 "sunsubscribe" -1 "pubsub noscript loading stale no_multi" (1 -1 1 "not_key") "pubsub" {"subscribes listens"} Session, None; "pubsub" "7.0.0" "O(log N) for each name" "Stops listening to some sharded channels, or to all."
    325 "publish" 3 "pubsub loading stale fast" (0 0 0) "pubsub" {"deferred publishes may_write"} Node, None; "pubsub" "2.0.0" "O(N + M) with N receivers and M patterns" "Sends a message to the subscribers of a channel."
    326 "spublish" 3 "pubsub loading stale fast" (1 1 1 "not_key") "pubsub" {"deferred publishes may_write"} Node, None; "pubsub" "7.0.0" "O(N) with N receivers" "Sends a message to the subscribers of a sharded channel."
    327 "pubsub" -2 "" (0 0 0) "" Session, None; "pubsub" "2.8.0" "Depends on the subcommand." "Container of the commands that describe subscriptions."
    328 "pubsub|channels" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "2.8.0" "O(N) with N channels" "The channels that have subscribers."
    329 "pubsub|numsub" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "2.8.0" "O(log N) for each channel" "How many subscribers some channels have."
    330 "pubsub|numpat" 2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "2.8.0" "O(1)" "How many patterns have subscribers."
    331 "pubsub|shardchannels" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "7.0.0" "O(N) with N channels" "The sharded channels that have subscribers."
    332 "pubsub|shardnumsub" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "7.0.0" "O(log N) for each channel" "How many subscribers some sharded channels have."
    333 "pubsub|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "pubsub" "6.2.0" "O(1)" "Prints this help."
    334 "monitor" 1 "admin noscript loading stale no_multi" (0 0 0) "" {"listens"} Session, None; "server" "1.0.0" "O(1)" "Shows the commands that clients send to this node."
    335 "client|tracking" -3 "noscript loading stale no_multi" (0 0 0) "connection" Node, None; "connection" "6.0.0" "O(1)" "Tells this connection when keys change that it may have cached."
    336 "client|caching" 3 "noscript loading stale allow_busy" (0 0 0) "connection" {"listens"} Session, None; "connection" "6.0.0" "O(1)" "Says whether the keys of the next command are tracked."
    337 "client|getredir" 2 "noscript loading stale allow_busy" (0 0 0) "connection" {"listens"} Session, None; "connection" "6.0.0" "O(1)" "The client that gets the invalidations of this connection."
    338 "client|trackinginfo" 2 "noscript loading stale" (0 0 0) "connection" {"listens"} Session, None; "connection" "6.2.0" "O(1)" "How this connection tracks keys."

    // Scripts.
    339 "eval" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "2.6.0" "Depends on the script." "Runs a Lua script."
    340 "evalsha" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "2.6.0" "Depends on the script." "Runs a Lua script that the node knows."
    341 "eval_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the script." "Runs a Lua script that may only read."
    342 "evalsha_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the script." "Runs a known Lua script that may only read."
    343 "script" -2 "" (0 0 0) "" Session, None; "scripting" "2.6.0" "Depends on the subcommand." "Container of the commands about scripts."
    344 "script|load" 3 "noscript stale" (0 0 0) "scripting" [">all_nodes <all_succeeded"] {"deferred"} Node, None; "scripting" "2.6.0" "O(N) with N bytes" "Has all nodes keep a script, and answers its hash."
    345 "script|exists" -3 "noscript stale" (0 0 0) "scripting" [">all_shards <agg_logical_and"] {"deferred"} Node, None; "scripting" "2.6.0" "O(N) with N hashes" "Whether this node knows scripts."
    346 "script|flush" -2 "noscript stale" (0 0 0) "scripting" [">all_nodes <all_succeeded"] Node, None; "scripting" "2.6.0" "O(N) with N scripts" "Has all nodes forget all scripts."
    347 "script|kill" 2 "noscript allow_busy" (0 0 0) "scripting" [">all_shards <one_succeeded"] {"deferred"} Node, None; "scripting" "2.6.0" "O(1)" "Ends the scripts that run on other cores, and undoes their changes."
    348 "script|show" 3 "noscript stale" (0 0 0) "scripting" {"deferred"} Node, None; "scripting" "7.2.0" "O(N) with N bytes" "The text of a known script."
    349 "script|help" 2 "loading stale" (0 0 0) "scripting" {"stateless"} Session, None; "scripting" "5.0.0" "O(1)" "Prints this help."
    350 "fcall" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "7.0.0" "Depends on the function." "Runs a function of a library."
    351 "fcall_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the function." "Runs a function that may only read."
    352 "function" -2 "" (0 0 0) "" Session, None; "scripting" "7.0.0" "Depends on the subcommand." "Container of the commands about libraries of functions."
    353 "function|load" -3 "write denyoom noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of code; on disk, of all libraries" "Adds or replaces a library, on all nodes."
    354 "function|delete" 3 "write noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(1); on disk, O(N) with N bytes of all libraries" "Removes a library."
    355 "function|flush" -2 "write noscript" (0 0 0) "scripting" [">all_shards <all_succeeded"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "Removes all libraries."
    356 "function|restore" -3 "write denyoom noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of code; on disk, of all libraries" "Adds the libraries of a dump."
    357 "function|dump" 2 "noscript" (0 0 0) "scripting" {"deferred"} Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "All libraries, in the format of Redis."
    358 "function|list" -2 "noscript" (0 0 0) "scripting" ["unordered"] {"deferred"} Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "The libraries and their functions."
    359 "function|stats" 2 "noscript allow_busy" (0 0 0) "scripting" ["varies >all_shards <special"] {"deferred"} Node, None; "scripting" "7.0.0" "O(1)" "The numbers of libraries and functions."
    360 "function|kill" 2 "noscript allow_busy" (0 0 0) "scripting" [">all_shards <one_succeeded"] {"deferred"} Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "The same as SCRIPT KILL."
    361 "function|help" 2 "loading stale" (0 0 0) "scripting" {"stateless"} Session, None; "scripting" "7.0.0" "O(1)" "Prints this help."

    362 "memory|malloc-stats" 2 "loading" (0 0 0) "" ["varies >all_shards <special"] {"deferred"} Node, None; "server" "4.0.0" "O(1)" "The memory that holds the data, in words."
    363 "client|ordered" 3 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "Whether this connection's pipelines keep their order across keys: on, off, default."

    // Sentinel.
    364 "sentinel" -2 "" (0 0 0) "" {"of_sentinel"} Session, None; "sentinel" "2.8.4" "Depends on the subcommand." "Container of the commands with which clients of Redis Sentinel find a node."
    365 "sentinel|get-master-addr-by-name" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "The address of a node that is ready."
    366 "sentinel|masters" 2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Describes that node, in a list of one."
    367 "sentinel|master" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Describes that node."
    368 "sentinel|replicas" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "5.0.0" "O(N) with N nodes" "Describes all nodes but that one."
    369 "sentinel|slaves" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.0" "O(N) with N nodes" "The same as REPLICAS."
    370 "sentinel|sentinels" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Describes all nodes but this one."
    371 "sentinel|help" 2 "loading stale" (0 0 0) "" {"stateless of_sentinel"} Session, None; "sentinel" "6.2.0" "O(1)" "Prints this help."

    374 "swapdb" 3 "write fast" (0 0 0) "keyspace dangerous" {"all_shards coordinated"} Node, None; "server" "4.0.0" "O(N) with N keys" "Exchanges the keys of two databases."
    375 "save" 1 "admin noscript no_async_loading no_multi" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(N) with N keys" "Has each core take a snapshot, and waits for that."
    376 "restore-asking" -4 "write denyoom asking" (1 1 1 "OW update") "keyspace dangerous" {"fills sliced payload ttl_argument"} Key, Some(dump::restore),
        writes("g:restore", Replace, Rewritten(dump::replay)) costs(dump::costs) short_if(dump::is_short); "server" "3.0.0" "O(N) with the length of the value" "RESTORE, as MIGRATE of a Redis Cluster sends it."

    377 "sentinel|primaries" 2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as MASTERS."
    378 "sentinel|primary" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as MASTER."
    379 "sentinel|get-primary-addr-by-name" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as GET-MASTER-ADDR-BY-NAME."
    380 "sentinel|myid" 2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "6.2.0" "O(N) with N nodes" "The id under which other nodes list this one."
    381 "sentinel|ckquorum" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Whether enough voters run for a failover."
    382 "sentinel|is-master-down-by-addr" 6 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Whether the master has this address, and is down."
    383 "sentinel|is-primary-down-by-addr" 6 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as IS-MASTER-DOWN-BY-ADDR."
    384 "sentinel|pending-scripts" 2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "No scripts: a failover runs none."
    385 "sentinel|info-cache" -2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "3.2.0" "O(N) with N nodes" "The role of each node, in the form of INFO."
    386 "sentinel|reset" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Counts the masters that match; no node needs to be forgotten."
    387 "sentinel|flushconfig" 2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Accepted; there is no file to write."
    388 "sentinel|failover" -3 "admin noscript loading stale" (0 0 0) "" {"audited of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Sends the clients to the next node that is ready."
    389 "module" -2 "" (0 0 0) "" Session, None; "server" "4.0.0" "Depends on the subcommand." "Container of the commands about modules."
    390 "module|list" 2 "admin noscript" (0 0 0) "" ["unordered"] {"stateless"} Session, None; "server" "4.0.0" "O(1)" "An empty list: there are no modules."
    391 "module|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    392 "commandlog" -2 "" (0 0 0) "" Session, None; "server" "8.1.0" "Depends on the subcommand." "Container of Valkey's commands about slow and large requests."
    393 "commandlog|get" 4 "admin loading stale" (0 0 0) "" [">all_nodes varies"] {"deferred"} Node, None; "server" "8.1.0" "O(N) with N entries" "The latest entries of a log."
    394 "commandlog|len" 3 "admin loading stale" (0 0 0) "" [">all_nodes <agg_sum varies"] {"deferred"} Node, None; "server" "8.1.0" "O(1)" "How many entries a log has."
    395 "commandlog|reset" 3 "admin loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"deferred audited"} Node, None; "server" "8.1.0" "O(N) with N entries" "Empties a log."
    396 "commandlog|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "8.1.0" "O(1)" "Prints this help."

    // Backups.
    397 "replconf" -1 "admin noscript loading stale allow_busy" (0 0 0) "" Session, None; "server" "3.0.0" "O(1)" "Says what the next SYNC is to send."
    398 "sync" 1 "admin noscript no_async_loading no_multi" (0 0 0) "" {"audited streamed"} Node, None; "server" "1.0.0" "O(N) with N keys" "Sends all keys as of one moment as an RDB file, for redis-cli --rdb."
    399 "dumpall" 1 "admin noscript no_multi" (0 0 0) "" {"audited streamed"} Node, None; "server" "7.2.0" "O(N) with N keys" "Sends all keys as of one moment, with users and settings, for gridkv-node backup."
    400 "toolreport" 4 "admin noscript loading stale no_multi" (0 0 0) "" Node, None; "server" "7.2.0" "O(N) with N nodes" "Tells all nodes of a finished backup or of the lag of an export, for monitoring."
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::{KeyFlags, KeyLayout, Property, Route};

    /// Nodes send each other the index of a row, also to those of the releases.
    #[test]
    fn released_rows_keep_their_places() {
        let names: Vec<_> = SPECS[..362].iter().map(|spec| spec.name).collect();
        let sum = names.join(" ").bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        assert_eq!(sum, 3860274084, "a released row keeps its id");
        assert_eq!(SPECS[usize::from(FIRST_OF_TYPES)].name, "hset");
    }

    #[test]
    fn the_table_is_sound() {
        for (at, spec) in SPECS.iter().enumerate() {
            assert_eq!(usize::from(spec.id.0), at);
            assert_eq!(spec.name, spec.name.to_ascii_lowercase());
            assert!(spec.summary.ends_with('.') && !spec.complexity.is_empty(), "{}", spec.name);
            let has_keys = spec.first_key != 0;
            match spec.route {
                Route::Key | Route::Shard | Route::Split(_) => {
                    assert!(has_keys && spec.run.is_some(), "{}", spec.name)
                }
                Route::Every(_) => assert!(!has_keys && spec.run.is_some(), "{}", spec.name),
                Route::Session | Route::Node => assert!(spec.run.is_none(), "{}", spec.name),
            }
            assert!(!matches!(spec.route, Route::Every(_)) || spec.has(Property::ALL_SHARDS), "{}", spec.name);
            let is_movable = spec.flags.contains(Flags::of("movablekeys"));
            assert_eq!(is_movable, spec.layout != KeyLayout::Fixed, "{}", spec.name);
            let names_keys = spec.places.0 != 0 || is_movable;
            assert_eq!(names_keys, spec.access != [KeyFlags::NONE; 2], "{}", spec.name);
            let writes = spec.flags.contains(Flags::WRITE);
            assert!(!(writes && spec.flags.contains(Flags::READONLY)), "{}", spec.name);
            if spec.name.contains('|') {
                let container = SPECS.iter().find(|s| spec.name.starts_with(&format!("{}|", s.name)));
                assert!(container.is_some_and(|c| c.subcommands().iter().any(|s| s.id == spec.id)), "{}", spec.name);
            }
        }
    }
}
