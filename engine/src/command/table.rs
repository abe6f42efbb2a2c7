//! The table of all commands: the rows of all types, and here those of no type. `row.rs` explains a row.
//!
//! Nodes send each other the id of a row. So a released row keeps its id, and a new one takes the next.

use super::row::commands;
use super::string::Clause;
use super::{Flags, Spec};
use super::{bitfield, bits, compare, counter, dump, expire, keys, parts, stream, string};
use super::{geo, hyperloglog, sort, sorted_set};
use super::{hash, hash_expiry, list, set};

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
            (rows[row.id.0 as usize], list) = (*row, rest);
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

pub(super) static SPECS: [Spec; ROWS.len()] = number(&[ROWS])[0];
pub(super) static SUBCOMMANDS: [Spec; ROWS.len()] = number(&[ROWS])[1];

/// The cluster version from which all nodes know all commands and options.
pub const VERSION_OF_ALL: u16 = {
    let (mut newest, mut rest) = (0, SPECS.as_slice());
    while let [Spec { version: (version, _), .. }, later @ ..] = rest {
        (newest, rest) = (if *version > newest { *version } else { newest }, later);
    }
    newest
};

#[rustfmt::skip]
const ROWS: &[Spec] = &commands! {
    // Connection.
    0 "ping" -1 "fast" (0 0 0) "connection" [">all_shards <all_succeeded"] {"stateless of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Answers PONG, or what it was sent."
    1 "echo" 2 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "connection" "1.0.0" "O(1)" "Answers what it was sent."
    2 "hello" -1 "noscript loading stale fast no_auth no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "6.0.0" "O(1)" "Chooses the protocol version, and may authenticate and name the connection."
    3 "auth" -2 "noscript loading stale fast no_auth no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Authenticates the connection."
    4 "quit" -1 "noscript loading stale fast no_auth allow_busy" (0 0 0) "connection" {"unqueued resets of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Closes the connection after the replies to earlier requests."
    5 "reset" 1 "noscript loading stale fast no_auth allow_busy" (0 0 0) "connection" {"unqueued resets of_sentinel"} Session, None; "connection" "6.2.0" "O(1)" "Puts the connection back to how it was when it was opened."
    6 "select" 2 "loading stale fast allow_busy" (0 0 0) "connection" Session, None; "connection" "1.0.0" "O(1)" "Chooses the database, 0 to 15."
    7 "asking" 1 "fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    8 "readonly" 1 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    9 "readwrite" 1 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    10 "cluster" -2 "" (0 0 0) "" Node, None; "cluster" "3.0.0" "Depends on the subcommand." "Container of the commands about the cluster."
    11 "cluster|countkeysinslot" 3 "stale" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(N) with N keys of the node" "How many keys of a slot have a copy on this node."
    12 "cluster|getkeysinslot" 4 "stale" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N keys of the node" "Keys of a slot that have a copy on this node."
    13 "cluster|gridkv" -3 "admin noscript loading stale" (0 0 0) "" Node, None; "cluster" "7.2.0" "O(N) with N members and shards" "STATUS, MEMBERS, SHARDS as JSON; DRAIN, UNDRAIN, REMOVE a member; REPAIR of copies and REPAIR-STATUS; ACCEPT-LOSS of shards; TAKEOVER without the voters; REPLICAS for the number of copies; UPGRADE of the cluster version; REPLICATION LOG and REPLICATION-STATUS for the switch to the log; LINKS RESET; BACKUP of the data on disk; SHUTDOWN of all nodes; HOTKEYS of this node; TOGETHER for the rules that keep keys in one shard."
    14 "cluster|info" 2 "stale loading" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(1)" "The state of the cluster as this node sees it."
    15 "cluster|keyslot" 3 "stale" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(N) with the length of the key" "The slot of a key."
    16 "cluster|links" 2 "stale" (0 0 0) "" ["varies"] Node, None; "cluster" "7.0.0" "O(1)" "No links: nodes are not joined as those of Redis Cluster."
    17 "cluster|myid" 2 "stale loading" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(1)" "The id of this node."
    18 "cluster|myshardid" 2 "stale loading" (0 0 0) "" ["varies"] Node, None; "cluster" "7.2.0" "O(1)" "The id of this node, each being a shard in the sense of Redis."
    19 "cluster|nodes" 2 "stale loading" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N nodes" "The nodes and their slots."
    20 "cluster|shards" 2 "loading stale" (0 0 0) "" ["varies"] Node, None; "cluster" "7.0.0" "O(N) with N nodes" "The nodes and their slots, by shards in the sense of Redis."
    21 "cluster|slots" 2 "loading stale" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N nodes" "Which node clients should ask for which slots."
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
    37 "acl|cat" -2 "noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N commands" "Categories of commands, or the commands of one."
    38 "acl|deluser" -3 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N users and connections" "Deletes users and ends their connections."
    39 "acl|dryrun" -4 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "7.0.0" "O(N) with N rules of the user" "Whether a user may run a command; does not run it."
    40 "acl|genpass" -2 "noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(1)" "A random password."
    41 "acl|getuser" 3 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N rules of the user" "The rules of a user."
    42 "acl|list" 2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N users" "All users, as in the file."
    43 "acl|load" 2 "admin noscript loading stale" (0 0 0) "" {"audited"} Node, None; "server" "6.0.0" "O(N) with N users" "Reads the users from the file `aclfile`."
    44 "acl|log" -2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N entries" "The latest refused commands and logins; RESET forgets them."
    45 "acl|save" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N users" "Writes the users to the file `aclfile`."
    46 "acl|setuser" -3 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N rules" "Makes a user, or changes one: all rules apply, or none."
    47 "acl|users" 2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N users" "The names of all users."
    48 "acl|whoami" 2 "noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(1)" "The user of this connection."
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
    66 "config|resetstat" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.0.0" "O(1)" "Sets statistics to zero."
    67 "config|rewrite" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.8.0" "O(1)" "Would write the configuration file; refused here."
    68 "config|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    69 "info" -1 "loading stale" (0 0 0) "dangerous" ["varies >all_shards <special"] {"deferred of_sentinel"} Node, None; "server" "1.0.0" "O(1)" "Facts and statistics of the node."
    70 "bgrewriteaof" 1 "admin noscript no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Has each core take a snapshot, which makes its log short."
    71 "bgsave" -1 "admin noscript no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Has each core take a snapshot, which makes its log short."
    72 "lastsave" 1 "loading stale fast" (0 0 0) "admin dangerous" ["varies"] {"deferred"} Node, None; "server" "1.0.0" "O(1)" "Unix time of the last snapshot, or of the start."
    73 "time" 1 "loading stale fast" (0 0 0) "" ["varies"] {"deferred"} Node, None; "server" "2.6.0" "O(1)" "Unix time in seconds and microseconds."
    74 "replicaof" 3 "admin noscript loading stale no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "5.0.0" "O(1)" "Copies a Redis or Valkey server and follows its changes; NO ONE ends that."
    75 "slaveof" 3 "admin noscript loading stale no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "The same as REPLICAOF."
    76 "role" 1 "noscript loading stale fast" (0 0 0) "admin dangerous" {"deferred of_sentinel"} Node, None; "server" "2.8.12" "O(1)" "The role of this node in replication."
    77 "wait" 3 "blocking" (0 0 0) "connection blocking" [">all_shards <agg_min"] {"deferred"} Node, None; "generic" "3.0.0" "O(1)" "Waits until replicas have this connection's writes."
    78 "slowlog" -2 "" (0 0 0) "" Node, None; "server" "2.2.12" "Depends on the subcommand." "Container of the commands about slow requests."
    79 "slowlog|get" -2 "admin loading stale" (0 0 0) "" [">all_nodes varies"] Node, None; "server" "2.2.12" "O(N) with N entries" "The latest slow requests."
    80 "slowlog|len" 2 "admin loading stale" (0 0 0) "" [">all_nodes <agg_sum varies"] Node, None; "server" "2.2.12" "O(1)" "How many slow requests are kept."
    81 "slowlog|reset" 2 "admin loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.2.12" "O(N) with N entries" "Forgets slow requests."
    82 "slowlog|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "6.2.0" "O(1)" "Prints this help."
    83 "latency" -2 "" (0 0 0) "" Node, None; "server" "2.8.13" "Depends on the subcommand." "Container of the commands about latency."
    84 "latency|doctor" 2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "Latency in words."
    85 "latency|graph" 3 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "Latency of an event as a picture."
    86 "latency|histogram" -2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "7.0.0" "O(N) with N commands" "How long commands took."
    87 "latency|history" 3 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "Samples of an event's latency."
    88 "latency|latest" 2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "The latest sample of each event."
    89 "latency|reset" -2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <agg_sum"] {"audited"} Node, None; "server" "2.8.13" "O(1)" "Forgets samples."
    90 "latency|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "2.8.13" "O(1)" "Prints this help."
    91 "memory" -2 "" (0 0 0) "" Node, None; "server" "4.0.0" "Depends on the subcommand." "Container of the commands about memory."
    92 "memory|usage" -3 "readonly" (2 2 1 "RO") "" {"no_values inspects"} Key, Some(keys::memory_usage); "server" "4.0.0" "O(1)" "Bytes that a key and its value take."
    93 "memory|stats" 2 "" (0 0 0) "" ["varies >all_shards <special"] Node, None; "server" "4.0.0" "O(1)" "How memory is used."
    94 "memory|doctor" 2 "" (0 0 0) "" ["varies >all_shards <special"] Node, None; "server" "4.0.0" "O(1)" "Memory in words."
    95 "memory|purge" 2 "loading" (0 0 0) "" [">all_shards <all_succeeded"] {"audited"} Node, None; "server" "4.0.0" "O(1)" "Asks the allocator to return memory."
    96 "memory|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "4.0.0" "O(1)" "Prints this help."
    97 "debug" -2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "1.0.0" "Depends on the subcommand." "For tests of clients; only what does no harm."
    98 "shutdown" -1 "admin noscript loading stale no_multi allow_busy" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Stops the node."
    99 "dbsize" 1 "readonly fast" (0 0 0) "keyspace" [">all_shards <agg_sum"] {"all_shards"} Every(Sum), Some(keys::dbsize); "server" "1.0.0" "O(1)" "Number of keys of the database."
    100 "flushdb" -1 "write" (0 0 0) "keyspace dangerous" [">all_shards <all_succeeded"] {"all_shards"} Node, None; "server" "1.0.0" "O(N) with N keys" "Removes all keys of the database."
    101 "flushall" -1 "write" (0 0 0) "keyspace dangerous" [">all_shards <all_succeeded"] {"all_shards"} Every(Ok), Some(keys::flushall); "server" "1.0.0" "O(N) with N keys" "Removes all keys of all databases."

    // Strings.
    102 "get" 2 "readonly fast" (1 1 1 "RO access") "" {"shows_values"} Key, Some(string::get); "string" "1.0.0" "O(1)" "The value of a key."
    103 "set" -3 "write denyoom" (1 1 1 "RW access update variable_flags") "" {"expiry_option blind no_values sized compares bare"} Key, Some(string::set), writes("$:set", Replace, Rewritten(string::replay_set)) costs(string::set_costs) accesses(string::set_access); "string" "1.0.0" "O(1)" "Sets a key, with conditions and a time to live if asked."
    104 "setnx" 3 "write denyoom fast" (1 1 1 "OW insert") "" {"no_values"} Key, Some(string::setnx), writes("$:set", Replace, Rewritten(string::replay_set)); "string" "1.0.0" "O(1)" "Sets a key that does not exist."
    105 "setex" 4 "write denyoom" (1 1 1 "OW update") "" {"expires blind no_values"} Key, Some(string::setex), writes("$:set", Replace, Rewritten(|it| string::replay_setex(it, Clause::Seconds))); "string" "2.0.0" "O(1)" "Sets a key with a time to live in seconds."
    106 "psetex" 4 "write denyoom" (1 1 1 "OW update") "" {"expires blind no_values"} Key, Some(string::psetex), writes("$:set", Replace, Rewritten(|it| string::replay_setex(it, Clause::Millis))); "string" "2.6.0" "O(1)" "Sets a key with a time to live in milliseconds."
    107 "getset" 3 "write denyoom fast" (1 1 1 "RW access update") "" {"shows_values"} Key, Some(string::getset), writes("$:set", Replace, Rewritten(string::replay_set)); "string" "1.0.0" "O(1)" "Sets a key and answers its old value."
    108 "getdel" 2 "write fast" (1 1 1 "RW access delete") "" {"shows_values"} Key, Some(string::getdel), writes("g:del", Remove, Rewritten(keys::replay_del)); "string" "6.2.0" "O(1)" "Deletes a key and answers its value."
    109 "getex" -2 "write fast" (1 1 1 "RW access update") "" {"expiry_option shows_values"} Key, Some(string::getex), writes("g:expire", Expire(0), Rewritten(string::replay_getex)) costs(string::getex_costs); "string" "6.2.0" "O(1)" "The value of a key, its time to live changed."
    110 "mget" -2 "readonly fast" (1 -1 1 "RO access") "" [">multi_shard"] {"shows_values"} Split(Array), Some(string::mget); "string" "1.0.0" "O(N) with N keys" "Values of keys."
    111 "mset" -3 "write denyoom" (1 -1 2 "OW update") "" [">multi_shard <all_succeeded"] {"blind no_values bare"} Split(Ok), Some(string::mset), writes("$:set", Replace, Rewritten(string::replay_set)); "string" "1.0.1" "O(N) with N keys" "Sets several keys."
    112 "msetnx" -3 "write denyoom" (1 -1 2 "OW insert") "" {"bare"} Shard, Some(string::msetnx), writes("$:set", Replace, Rewritten(string::replay_set)); "string" "1.0.1" "O(N) with N keys" "Sets keys if none of them exists; they must share a shard."
    113 "msetex" -4 "write denyoom movablekeys" (2 0 2 "OW update", Counted) "" [">multi_shard <all_succeeded"] {"expiry_option blind no_values"} Split(One), Some(string::msetex), writes("$:set", Replace, Rewritten(string::replay_set)); "string" "8.4.0" "O(N) with N keys" "Sets keys with one time to live; on condition all or none, then they must share a shard."
    114 "digest" 2 "readonly fast" (1 1 1 "RO access") "" {"scans"} Key, Some(compare::digest), costs(|it, _, length| it.work = length(1)); "string" "8.4.0" "O(N) with the length of the value" "The XXH3 of a value, for comparing."
    115 "delex" -2 "write fast" (1 1 1 "RW access delete variable_flags") "" {"compares"} Key, Some(compare::delex), writes("g:del", Remove, Rewritten(keys::replay_del)) costs(compare::delex_costs) accesses(compare::delex_access); "string" "8.4.0" "O(1); O(N) with the length of the value for digests" "Deletes a key if its value, or its digest, is as expected."
    116 "delifeq" 3 "write fast" (1 1 1 "RM delete") "" {"compares"} Key, Some(compare::delifeq), writes("g:del", Remove, Rewritten(keys::replay_del)) costs(|it, _, _| it.compares = true); "string" "9.0.0" "O(1)" "Deletes a key if its value is as expected."
    117 "append" 3 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(string::append), writes("$:append", Append, Rewritten(string::replay_append)); "string" "2.0.0" "O(N) with the length of the value" "Adds to the end of a value."
    118 "strlen" 2 "readonly fast" (1 1 1 "RO") "" {"no_values"} Key, Some(string::strlen); "string" "2.2.0" "O(1)" "Length of a value."
    119 "getrange" 4 "readonly" (1 1 1 "RO access") "" {"sized"} Key, Some(string::getrange), costs(string::getrange_costs); "string" "2.4.0" "O(N) with the length of the range" "Part of a value."
    120 "setrange" 4 "write denyoom" (1 1 1 "RW update") "" {"fills"} Key, Some(string::setrange), writes("$:setrange", Write(0, 0), Rewritten(string::replay_setrange)) costs(string::setrange_costs); "string" "2.2.0" "O(N) with the length of the part; of the value when it grows" "Overwrites part of a value, which grows with zeros as needed."
    121 "substr" 4 "readonly" (1 1 1 "RO access") "" {"sized"} Key, Some(string::getrange), costs(string::getrange_costs); "string" "1.0.0" "O(N) with the length of the range" "Part of a value; the old name of GETRANGE."
    122 "incr" 2 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::incr), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Adds one to a number."
    123 "decr" 2 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::decr), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Takes one from a number."
    124 "incrby" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::incrby), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Adds to a number."
    125 "decrby" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::decrby), writes("$:incrby", Update, Rewritten(|it| it.reaching(0))); "string" "1.0.0" "O(1)" "Takes from a number."
    126 "increx" -2 "write denyoom fast" (1 1 1 "RW access update") "" {"expiry_option sized"} Key, Some(counter::increx), writes("$:incrby", Update, Unsent) costs(string::sum_costs); "string" "8.8.0" "O(1)" "Adds to a number within bounds, and sets its time to live."
    127 "incrbyfloat" 3 "write denyoom fast" (1 1 1 "RW access update") "" {"sized"} Key, Some(string::incrbyfloat), writes("$:incrbyfloat", Update, Rewritten(|it| it.reaching(0))) costs(string::sum_costs); "string" "2.6.0" "O(1)" "Adds to a floating-point number."
    128 "setbit" 4 "write denyoom" (1 1 1 "RW access update") "" {"fills"} Key, Some(bits::setbit), writes("$:setbit", Write(0, 0), Rewritten(bits::replay_setbit)) costs(bits::setbit_costs); "bitmap" "2.2.0" "O(1); O(N) when the value grows" "Sets or clears a bit and answers what it was."
    129 "getbit" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(bits::getbit); "bitmap" "2.2.0" "O(1)" "A bit of a value."
    130 "bitcount" -2 "readonly" (1 1 1 "RO access") "" {"scans"} Key, Some(bits::bitcount), costs(|it, args, length| it.work = bits::scanned(&args[2..], length(1))); "bitmap" "2.6.0" "O(N) with the length of the range" "Counts bits that are set."
    131 "bitpos" -3 "readonly" (1 1 1 "RO access") "" {"scans"} Key, Some(bits::bitpos), costs(|it, args, length| it.work = bits::scanned(&args[3..], length(1))); "bitmap" "2.8.7" "O(N) with the length of the range" "Where the first bit is that is set, or clear."
    132 "bitop" -4 "write denyoom" (2 -1 1 "OW update" "RO access") "" {"scans sliced"} Shard, Some(bits::bitop), writes("$:set", Combine, Derived) costs(bits::bitop_costs) short_if(bits::has_many_sources); "bitmap" "2.6.0" "O(N) with the length of the values" "Combines values bit by bit; the keys must share a shard."
    133 "bitfield" -2 "write denyoom" (1 1 1 "RW access update variable_flags") "" {"fills"} Key, Some(bitfield::bitfield), writes("$:setbit", Write(0, 0), Rewritten(bitfield::replay)) costs(bitfield::costs) accesses(bitfield::access); "bitmap" "3.2.0" "O(1) for each part" "Reads and writes integers of any number of bits in a value."
    134 "bitfield_ro" -2 "readonly fast" (1 1 1 "RO access") "" Key, Some(bitfield::bitfield_ro); "bitmap" "6.0.0" "O(1) for each part" "Reads integers of any number of bits in a value."
    135 "lcs" -3 "readonly" (1 2 1 "RO access") "" {"scans sized in_parts"} Shard, Some(string::lcs), costs(string::lcs_costs); "string" "7.0.0" "O(N*M) with the lengths of the values" "Longest common subsequence of two values; the keys must share a shard."

    // Keys.
    136 "del" -2 "write" (1 -1 1 "RM delete") "keyspace" [">multi_shard <agg_sum"] {"repeatable no_values bare"} Split(Sum), Some(keys::del), writes("g:del", Remove, Rewritten(keys::replay_del)); "generic" "1.0.0" "O(N) with N keys" "Deletes keys."
    137 "unlink" -2 "write fast" (1 -1 1 "RM delete") "keyspace" [">multi_shard <agg_sum"] {"repeatable no_values bare"} Split(Sum), Some(keys::del), writes("g:del", Remove, Rewritten(keys::replay_del)); "generic" "4.0.0" "O(N) with N keys" "Deletes keys; the same as DEL."
    138 "exists" -2 "readonly fast" (1 -1 1 "RO") "keyspace" [">multi_shard <agg_sum"] {"no_values bare"} Split(Sum), Some(keys::exists); "generic" "1.0.0" "O(N) with N keys" "How many of the keys exist."
    139 "touch" -2 "readonly fast" (1 -1 1 "RO") "keyspace" [">multi_shard <agg_sum"] {"no_values bare"} Split(Sum), Some(keys::exists); "generic" "3.2.1" "O(N) with N keys" "How many of the keys exist; counts as a use of them."
    140 "type" 2 "readonly fast" (1 1 1 "RO") "keyspace" {"no_values"} Key, Some(keys::kind); "generic" "1.0.0" "O(1)" "The type of a value: string, hash, list, set, zset, stream, or none."
    141 "rename" 3 "write" (1 2 1 "RW access delete" "OW update") "keyspace" {"fills sliced"} Shard, Some(keys::rename), writes("g:rename_to", Carry, Rewritten(keys::replay_carry)); "generic" "1.0.0" "O(N) with the length of the value" "Gives a value another key, in the same shard."
    142 "renamenx" 3 "write fast" (1 2 1 "RW access delete" "OW insert") "keyspace" {"fills sliced"} Shard, Some(keys::renamenx), writes("g:rename_to", Carry, Rewritten(keys::replay_carry)); "generic" "1.0.0" "O(N) with the length of the value" "Gives a value another key that does not exist, in the same shard."
    143 "copy" -3 "write denyoom" (1 2 1 "RO access" "OW update") "keyspace" {"other_database scans sliced"} Shard, Some(keys::copy), writes("g:copy_to", Carry, Rewritten(keys::replay_carry)); "generic" "6.2.0" "O(N) with the length of the value" "Copies a value to another key in the same shard, or to another database."
    144 "move" 3 "write fast" (1 2 1 "RW access update") "keyspace" {"other_database fills sliced"} Shard, Some(keys::shift), writes("g:move_to", Carry, Rewritten(keys::replay_move)); "generic" "1.0.0" "O(N) with the length of the value" "Moves a key to another database."
    145 "dump" 2 "readonly" (1 1 1 "RO access") "keyspace" ["varies"] {"shows_values timed in_parts"} Key, Some(dump::dump); "generic" "2.6.0" "O(N) with the length of the value" "A value in the format of Redis's files, for RESTORE."
    146 "restore" -4 "write denyoom" (1 1 1 "OW update") "keyspace dangerous" {"fills sliced timed payload ttl_argument"} Key, Some(dump::restore), writes("g:restore", Replace, Rewritten(dump::replay)) costs(dump::costs) short_if(dump::is_short); "generic" "2.6.0" "O(N) with the length of the value" "Sets a key to what DUMP has given, here or at a Redis."
    147 "randomkey" 1 "readonly" (0 0 0) "keyspace" [">all_shards <special varies"] {"all_shards"} Node, None; "generic" "1.0.0" "O(1)" "Some key of the database."
    148 "keys" 2 "readonly" (0 0 0) "keyspace dangerous" [">all_shards unordered"] {"all_shards scans"} Every(Concat), Some(keys::keys); "generic" "1.0.0" "O(N) with N keys" "All keys of the database that match a pattern."
    149 "scan" -2 "readonly" (0 0 0) "keyspace" ["varies >special <special"] {"all_shards"} Node, None; "generic" "2.8.0" "O(1) for a step; O(N) with N keys for all" "Keys of the database, step by step."
    150 "expire" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values"} Key, Some(expire::expire), writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::Seconds))) costs(|it, args, _| expire::foresee(it, args, Clause::Seconds)); "generic" "1.0.0" "O(1)" "Sets a key's time to live in seconds."
    151 "pexpire" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values"} Key, Some(expire::pexpire), writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::Millis))) costs(|it, args, _| expire::foresee(it, args, Clause::Millis)); "generic" "2.6.0" "O(1)" "Sets a key's time to live in milliseconds."
    152 "expireat" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values timed"} Key, Some(expire::expireat), writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::AtSecond))) costs(|it, args, _| expire::foresee(it, args, Clause::AtSecond)); "generic" "1.2.0" "O(1)" "Sets when a key expires, in Unix seconds."
    153 "pexpireat" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values timed"} Key, Some(expire::pexpireat), writes("g:expire", Expire(0), Rewritten(|it| expire::replay(it, Clause::AtMilli))) costs(|it, args, _| expire::foresee(it, args, Clause::AtMilli)); "generic" "2.6.0" "O(1)" "Sets when a key expires, in Unix milliseconds."
    154 "ttl" 2 "readonly fast" (1 1 1 "RO access") "keyspace" ["varies"] {"no_values timed"} Key, Some(expire::ttl); "generic" "1.0.0" "O(1)" "Seconds that a key has left."
    155 "pttl" 2 "readonly fast" (1 1 1 "RO access") "keyspace" ["varies"] {"no_values timed"} Key, Some(expire::pttl); "generic" "2.6.0" "O(1)" "Milliseconds that a key has left."
    156 "expiretime" 2 "readonly fast" (1 1 1 "RO access") "keyspace" {"no_values timed"} Key, Some(expire::expiretime); "generic" "7.0.0" "O(1)" "When a key expires, in Unix seconds."
    157 "pexpiretime" 2 "readonly fast" (1 1 1 "RO access") "keyspace" {"no_values timed"} Key, Some(expire::pexpiretime); "generic" "7.0.0" "O(1)" "When a key expires, in Unix milliseconds."
    158 "persist" 2 "write fast" (1 1 1 "RW update") "keyspace" {"edits_expiry no_values"} Key, Some(expire::persist), writes("g:persist", Expire(u64::MAX), Rewritten(expire::replay_persist)); "generic" "2.2.0" "O(1)" "Takes a key's time to live away."
    159 "object" -2 "" (0 0 0) "" Session, None; "generic" "2.2.3" "Depends on the subcommand." "Container of the commands about how values are kept."
    160 "object|encoding" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects"} Key, Some(keys::object_encoding); "generic" "2.2.3" "O(1)" "How Redis would encode the value."
    161 "object|refcount" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects"} Key, Some(keys::object_refcount); "generic" "2.2.3" "O(1)" "Always 1: values are not shared."
    162 "object|idletime" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects timed"} Key, Some(keys::object_idletime); "generic" "2.2.3" "O(1)" "Seconds since the last write of the value; reads are not tracked."
    163 "object|freq" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"no_values inspects"} Key, Some(keys::object_freq); "generic" "4.0.0" "O(1)" "Uses of the key on this node, up to 7; needs an LFU policy."
    164 "object|help" 2 "loading stale" (0 0 0) "keyspace" {"stateless"} Session, None; "generic" "6.2.0" "O(1)" "Prints this help."

    165 "waitaof" 4 "blocking" (0 0 0) "connection blocking" [">all_shards <agg_min"] {"deferred"} Node, None; "generic" "7.2.0" "O(1)" "Waits until the primary and replicas have this connection's writes on disk."
    166 "changes" -2 "readonly noscript no_multi" (0 0 0) "keyspace blocking dangerous" Node, None; "generic" "7.2.0" "O(N) with N changes" "The changes of all keys behind a cursor."
    167 "delprefix" 2 "write noscript" (0 0 0) "keyspace dangerous" {"audited"} Node, None; "generic" "7.2.0" "O(N) with N keys in the database" "Removes all keys that begin with a prefix."

    // Hashes.
    168 "hset" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash::hset), writes("h:hset", Update, Verbatim); "hash" "2.0.0" "O(log N) for each field" "Sets fields of a hash, and answers how many are new."
    169 "hmset" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash::hmset), writes("h:hset", Update, Verbatim); "hash" "2.0.0" "O(log N) for each field" "Sets fields of a hash; the old form of HSET."
    170 "hsetnx" 4 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(hash::hsetnx), writes("h:hset", Update, Verbatim); "hash" "2.0.0" "O(log N) with N fields" "Sets a field that does not exist."
    171 "hget" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash::hget); "hash" "2.0.0" "O(log N) with N fields" "The value of a field."
    172 "hmget" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash::hmget); "hash" "2.0.0" "O(log N) for each field" "Values of fields."
    173 "hexists" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(hash::hexists); "hash" "2.0.0" "O(log N) with N fields" "Whether a hash has a field."
    174 "hstrlen" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(hash::hstrlen); "hash" "3.2.0" "O(log N) with N fields" "Length of a field's value."
    175 "hlen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(hash::hlen); "hash" "2.0.0" "O(1)" "Number of fields of a hash."
    176 "hdel" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(hash::hdel), writes("h:hdel", Update, Verbatim); "hash" "2.0.0" "O(log N) for each field" "Deletes fields."
    177 "hincrby" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(hash::hincrby), writes("h:hincrby", Update, Verbatim); "hash" "2.0.0" "O(log N) with N fields" "Adds to the number in a field."
    178 "hincrbyfloat" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(hash::hincrbyfloat), writes("h:hincrbyfloat", Update, Unsent); "hash" "2.6.0" "O(log N) with N fields" "Adds to the floating-point number in a field."
    179 "hgetall" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hash::hgetall); "hash" "2.0.0" "O(N) with N fields" "All fields of a hash with their values."
    180 "hkeys" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hash::hkeys); "hash" "2.0.0" "O(N) with N fields" "All fields of a hash."
    181 "hvals" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hash::hvals); "hash" "2.0.0" "O(N) with N fields" "All values of a hash."
    182 "hrandfield" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(hash::hrandfield); "hash" "6.2.0" "O(log N) for each field" "Random fields of a hash."
    183 "hscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(hash::hscan); "hash" "2.8.0" "O(log N) for a step; O(N) with N fields for all" "Fields of a hash, step by step."
    184 "hexpire" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::hexpire), writes("h:hexpire", Update, Unsent); "hash" "7.4.0" "O(log N) for each field" "Sets the time to live of fields in seconds."
    185 "hpexpire" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::hpexpire), writes("h:hexpire", Update, Unsent); "hash" "7.4.0" "O(log N) for each field" "Sets the time to live of fields in milliseconds."
    186 "hexpireat" -6 "write fast" (1 1 1 "RW update") "" {"expires items timed"} Key, Some(hash_expiry::hexpireat), writes("h:hexpire", Update, Verbatim); "hash" "7.4.0" "O(log N) for each field" "Sets when fields expire, in Unix seconds."
    187 "hpexpireat" -6 "write fast" (1 1 1 "RW update") "" {"expires items timed"} Key, Some(hash_expiry::hpexpireat), writes("h:hexpire", Update, Verbatim); "hash" "7.4.0" "O(log N) for each field" "Sets when fields expire, in Unix milliseconds."
    188 "hpersist" -5 "write fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash_expiry::hpersist), writes("h:hpersist", Update, Verbatim); "hash" "7.4.0" "O(log N) for each field" "Takes the time to live of fields away."
    189 "httl" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::httl); "hash" "7.4.0" "O(log N) for each field" "Seconds that fields have left."
    190 "hpttl" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::hpttl); "hash" "7.4.0" "O(log N) for each field" "Milliseconds that fields have left."
    191 "hexpiretime" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::hexpiretime); "hash" "7.4.0" "O(log N) for each field" "When fields expire, in Unix seconds."
    192 "hpexpiretime" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::hpexpiretime); "hash" "7.4.0" "O(log N) for each field" "When fields expire, in Unix milliseconds."
    193 "hgetdel" -5 "write fast" (1 1 1 "RW access delete") "" {"items shows_elements"} Key, Some(hash_expiry::hgetdel), writes("h:hdel", Update, Verbatim); "hash" "8.0.0" "O(log N) for each field" "Deletes fields and answers their values."
    194 "hgetex" -5 "write fast" (1 1 1 "RW access") "" {"expiry_option items shows_elements"} Key, Some(hash_expiry::hgetex), writes("h:hexpire", Update, Unsent); "hash" "8.0.0" "O(log N) for each field" "Values of fields, their time to live changed."
    195 "hsetex" -6 "write denyoom fast" (1 1 1 "RW insert") "" {"expiry_option items"} Key, Some(hash_expiry::hsetex), writes("h:hset", Update, Verbatim); "hash" "8.0.0" "O(log N) for each field" "Sets fields, with conditions and a time to live if asked."

    // Lists.
    196 "lpush" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::lpush), writes("l:lpush", Update, Verbatim); "list" "1.0.0" "O(log N) for each item" "Adds items at the head of a list."
    197 "rpush" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::rpush), writes("l:rpush", Update, Verbatim); "list" "1.0.0" "O(log N) for each item" "Adds items at the tail of a list."
    198 "lpushx" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::lpushx), writes("l:lpush", Update, Verbatim); "list" "2.2.0" "O(log N) for each item" "Adds items at the head of a list that exists."
    199 "rpushx" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::rpushx), writes("l:rpush", Update, Verbatim); "list" "2.2.0" "O(log N) for each item" "Adds items at the tail of a list that exists."
    200 "lpop" -2 "write fast" (1 1 1 "RW access delete") "" {"pops shows_elements"} Key, Some(list::lpop), writes("l:lpop", Update, Verbatim); "list" "1.0.0" "O(log N + M) with M items in the reply" "Takes items from the head of a list."
    201 "rpop" -2 "write fast" (1 1 1 "RW access delete") "" {"pops shows_elements"} Key, Some(list::rpop), writes("l:rpop", Update, Verbatim); "list" "1.0.0" "O(log N + M) with M items in the reply" "Takes items from the tail of a list."
    202 "lmpop" -4 "write movablekeys" (2 0 1 "RW access delete", Counted) "" {"pops first_found shows_elements"} Shard, Some(list::lmpop), writes("", Update, Unsent); "list" "7.0.0" "O(log N + M) with M items in the reply" "Takes items from the first list that has any; the keys must share a shard."
    203 "lmove" 5 "write denyoom" (1 2 1 "RW access delete" "RW insert") "" {"moves shows_elements"} Shard, Some(list::lmove), writes("", Update, Rewritten(list::replay_move)); "list" "6.2.0" "O(log N) with N items" "Moves an item from an end of one list to an end of another; the keys must share a shard."
    204 "rpoplpush" 3 "write denyoom" (1 2 1 "RW access delete" "RW insert") "" {"moves shows_elements"} Shard, Some(list::rpoplpush), writes("", Update, Rewritten(list::replay_move)); "list" "1.2.0" "O(log N) with N items" "Moves an item from the tail of one list to the head of another; the keys must share a shard."
    205 "llen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(list::llen); "list" "1.0.0" "O(1)" "Number of items of a list."
    206 "lindex" 3 "readonly" (1 1 1 "RO access") "" Key, Some(list::lindex); "list" "1.0.0" "O(log N) with N items" "The item at an index."
    207 "lset" 4 "write denyoom" (1 1 1 "RW update") "" Key, Some(list::lset), writes("l:lset", Update, Verbatim); "list" "1.0.0" "O(log N) with N items" "Replaces the item at an index."
    208 "lrange" 4 "readonly" (1 1 1 "RO access") "" Key, Some(list::lrange); "list" "1.0.0" "O(log N + M) with M items in the reply" "The items between two indices."
    209 "ltrim" 4 "write" (1 1 1 "RW delete") "" Key, Some(list::ltrim), writes("l:ltrim", Update, Verbatim); "list" "1.0.0" "O(log N) with N items" "Keeps only the items between two indices."
    210 "linsert" 5 "write denyoom" (1 1 1 "RW insert") "" {"sliced"} Key, Some(list::linsert), writes("l:linsert", Update, Verbatim); "list" "2.2.0" "O(N) with N items" "Inserts an item beside another."
    211 "lrem" 4 "write" (1 1 1 "RW delete") "" {"sliced"} Key, Some(list::lrem), writes("l:lrem", Update, Verbatim); "list" "1.0.0" "O(N) with N items" "Removes items that equal a value."
    212 "lpos" -3 "readonly" (1 1 1 "RO access") "" Key, Some(list::lpos); "list" "6.0.6" "O(N) with N items" "Indices of items that equal a value."

    // Sets.
    213 "sadd" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(set::sadd), writes("s:sadd", Update, Verbatim); "set" "1.0.0" "O(log N) for each member" "Adds members to a set."
    214 "srem" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(set::srem), writes("s:srem", Update, Verbatim); "set" "1.0.0" "O(log N) for each member" "Removes members of a set."
    215 "smove" 4 "write fast" (1 2 1 "RW access delete" "RW insert") "" {"moves"} Shard, Some(set::smove), writes("", Update, Rewritten(set::replay_move)); "set" "1.0.0" "O(log N) with N members" "Moves a member to another set; the keys must share a shard."
    216 "scard" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(set::scard); "set" "1.0.0" "O(1)" "Number of members of a set."
    217 "sismember" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(set::sismember); "set" "1.0.0" "O(log N) with N members" "Whether a set has a member."
    218 "smismember" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(set::smismember); "set" "6.2.0" "O(log N) for each member" "Whether a set has each of several members."
    219 "smembers" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(set::smembers); "set" "1.0.0" "O(N) with N members" "All members of a set."
    220 "srandmember" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(set::srandmember); "set" "1.0.0" "O(log N) for each member" "Random members of a set."
    221 "spop" -2 "write fast" (1 1 1 "RW access delete") "" ["varies"] {"varies pops shows_elements"} Key, Some(set::spop), writes("s:spop", Update, Unsent); "set" "1.0.0" "O(log N) for each member" "Takes random members from a set."
    222 "sscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(set::sscan); "set" "2.8.0" "O(log N) for a step; O(N) with N members for all" "Members of a set, step by step."
    223 "sunion" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(set::sunion); "set" "1.0.0" "O(N log N) with N members of all sets" "The members that any of the sets has; the keys must share a shard."
    224 "sinter" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(set::sinter); "set" "1.0.0" "O(M N log N) with M sets and N members of the smallest" "The members that all the sets have; the keys must share a shard."
    225 "sdiff" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(set::sdiff); "set" "1.0.0" "O(M N log N) with M sets and N members of the first" "The members that only the first set has; the keys must share a shard."
    226 "sunionstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(set::sunionstore), writes("s:sunionstore", Update, Derived); "set" "1.0.0" "O(N log N) with N members of all sets" "Stores the result of SUNION; the keys must share a shard."
    227 "sinterstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(set::sinterstore), writes("s:sinterstore", Update, Derived); "set" "1.0.0" "O(M N log N) with M sets and N members of the smallest" "Stores the result of SINTER; the keys must share a shard."
    228 "sdiffstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(set::sdiffstore), writes("s:sdiffstore", Update, Derived); "set" "1.0.0" "O(M N log N) with M sets and N members of the first" "Stores the result of SDIFF; the keys must share a shard."
    229 "sintercard" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(set::sintercard); "set" "7.0.0" "O(M N log N) with M sets and N members of the smallest" "How many members all the sets have; the keys must share a shard."

    // Sorted sets.
    230 "zadd" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(sorted_set::zadd), writes("z:zadd", Update, Verbatim); "sorted-set" "1.2.0" "O(log N) for each named member, with N members" "Adds members, or changes their scores."
    231 "zincrby" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(sorted_set::zincrby), writes("z:zincr", Update, Verbatim); "sorted-set" "1.2.0" "O(log N) with N members" "Adds to the score of a member."
    232 "zrem" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(sorted_set::zrem), writes("z:zrem", Update, Verbatim); "sorted-set" "1.2.0" "O(log N) for each named member, with N members" "Removes members."
    233 "zcard" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(sorted_set::zcard); "sorted-set" "1.2.0" "O(1)" "The number of members."
    234 "zscore" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zscore); "sorted-set" "1.2.0" "O(log N) with N members" "The score of a member."
    235 "zmscore" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zmscore); "sorted-set" "6.2.0" "O(log N) for each named member, with N members" "The scores of members."
    236 "zrank" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zrank); "sorted-set" "2.0.0" "O(log N) with N members" "The rank of a member, from the lowest score."
    237 "zrevrank" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrank); "sorted-set" "2.0.0" "O(log N) with N members" "The rank of a member, from the highest score."
    238 "zcount" 4 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zcount); "sorted-set" "2.0.0" "O(log N) with N members" "The number of members between two scores."
    239 "zlexcount" 4 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zlexcount); "sorted-set" "2.8.9" "O(log N) with N members" "The number of members between two names."
    240 "zrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrange); "sorted-set" "1.2.0" "O(log N + M) with M of N members" "Members between two ranks, scores or names."
    241 "zrevrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrange); "sorted-set" "1.2.0" "O(log N + M) with M of N members" "Members between two ranks, highest first."
    242 "zrangebyscore" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrangebyscore); "sorted-set" "1.0.5" "O(log N + M) with M of N members" "Members between two scores."
    243 "zrevrangebyscore" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrangebyscore); "sorted-set" "2.2.0" "O(log N + M) with M of N members" "Members between two scores, highest first."
    244 "zrangebylex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrangebylex); "sorted-set" "2.8.9" "O(log N + M) with M of N members" "Members between two names."
    245 "zrevrangebylex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrangebylex); "sorted-set" "2.8.9" "O(log N + M) with M of N members" "Members between two names, last first."
    246 "zrangestore" -5 "write denyoom" (1 2 1 "OW update" "RO access") "" {"sliced"} Shard, Some(sorted_set::zrangestore), writes("z:zrangestore", Update, Derived); "sorted-set" "6.2.0" "O(M log N) with M of N members" "Stores a range of members under another key."
    247 "zremrangebyrank" 4 "write" (1 1 1 "RW delete") "" Key, Some(sorted_set::zremrangebyrank), writes("z:zremrangebyrank", Update, Verbatim); "sorted-set" "2.0.0" "O(M log N) with M of N members" "Removes the members between two ranks."
    248 "zremrangebyscore" 4 "write" (1 1 1 "RW delete") "" Key, Some(sorted_set::zremrangebyscore), writes("z:zremrangebyscore", Update, Verbatim); "sorted-set" "1.2.0" "O(M log N) with M of N members" "Removes the members between two scores."
    249 "zremrangebylex" 4 "write" (1 1 1 "RW delete") "" Key, Some(sorted_set::zremrangebylex), writes("z:zremrangebylex", Update, Verbatim); "sorted-set" "2.8.9" "O(M log N) with M of N members" "Removes the members between two names."
    250 "zpopmin" -2 "write fast" (1 1 1 "RW access delete") "" {"pops shows_elements"} Key, Some(sorted_set::zpopmin), writes("z:zpopmin", Update, Verbatim); "sorted-set" "5.0.0" "O(M log N) with M of N members" "Takes the members with the lowest scores."
    251 "zpopmax" -2 "write fast" (1 1 1 "RW access delete") "" {"pops shows_elements"} Key, Some(sorted_set::zpopmax), writes("z:zpopmax", Update, Verbatim); "sorted-set" "5.0.0" "O(M log N) with M of N members" "Takes the members with the highest scores."
    252 "zmpop" -4 "write movablekeys" (2 0 1 "RW access delete", Counted) "" {"pops first_found shows_elements"} Shard, Some(sorted_set::zmpop), writes("", Update, Unsent); "sorted-set" "7.0.0" "O(M log N) with M of N members" "Takes members from the first of some keys that has any."
    253 "zrandmember" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(sorted_set::zrandmember); "sorted-set" "6.2.0" "O(M log N) with M of N members" "Members chosen at random."
    254 "zscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(sorted_set::zscan); "sorted-set" "2.8.0" "O(1) for a step; O(N) with N members for all" "Members and scores, step by step."
    255 "zunion" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zunion); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that any of some keys has."
    256 "zunionstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(sorted_set::zunionstore), writes("z:zunionstore", Update, Derived); "sorted-set" "2.0.0" "O(N log N) with N members of all keys" "Stores the members that any of some keys has."
    257 "zinter" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zinter); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that all of some keys have."
    258 "zinterstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(sorted_set::zinterstore), writes("z:zinterstore", Update, Derived); "sorted-set" "2.0.0" "O(N log N) with N members of all keys" "Stores the members that all of some keys have."
    259 "zintercard" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zintercard); "sorted-set" "7.0.0" "O(N log N) with N members of all keys" "Counts the members that all of some keys have."
    260 "zdiff" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zdiff); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that only the first of some keys has."
    261 "zdiffstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(sorted_set::zdiffstore), writes("z:zdiffstore", Update, Derived); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "Stores the members that only the first of some keys has."

    // Geo.
    262 "geoadd" -5 "write denyoom" (1 1 1 "RW update") "" {"items"} Key, Some(geo::geoadd), writes("z:zadd", Update, Verbatim); "geo" "3.2.0" "O(log N) for each named member, with N members" "Adds members with positions, or moves them."
    263 "geopos" -2 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geopos); "geo" "3.2.0" "O(log N) for each named member, with N members" "The positions of members."
    264 "geohash" -2 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geohash); "geo" "3.2.0" "O(log N) for each named member, with N members" "The positions of members as geohashes."
    265 "geodist" -4 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geodist); "geo" "3.2.0" "O(log N) with N members" "The distance between two members."
    266 "geosearch" -7 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geosearch); "geo" "6.2.0" "O(N log N) with N members near the area" "The members in a circle, a box or a polygon."
    267 "geosearchstore" -8 "write denyoom" (1 2 1 "OW update" "RO access") "" {"sliced"} Shard, Some(geo::geosearchstore), writes("z:geosearchstore", Update, Derived); "geo" "6.2.0" "O(N log N) with N members near the area" "Stores the members in a circle, a box or a polygon."
    268 "georadius" -6 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Radius(6)) "" {"sliced shows_elements"} Shard, Some(geo::georadius), writes("z:georadiusstore", Update, Derived); "geo" "3.2.0" "O(N log N) with N members near the area" "Lists or stores the members around a position."
    269 "georadius_ro" -6 "readonly" (1 1 1 "RO access") "" Key, Some(geo::georadius_ro); "geo" "3.2.10" "O(N log N) with N members near the area" "The members around a position."
    270 "georadiusbymember" -5 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Radius(5)) "" {"sliced shows_elements"} Shard, Some(geo::georadiusbymember), writes("z:georadiusstore", Update, Derived); "geo" "3.2.0" "O(N log N) with N members near the area" "Lists or stores the members around a member."
    271 "georadiusbymember_ro" -5 "readonly" (1 1 1 "RO access") "" Key, Some(geo::georadiusbymember_ro); "geo" "3.2.10" "O(N log N) with N members near the area" "The members around a member."

    // HyperLogLog and SORT.
    272 "pfadd" -2 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(hyperloglog::pfadd), writes("$:pfadd", Update, Verbatim); "hyperloglog" "2.8.9" "O(N) with N items" "Adds items to a HyperLogLog."
    273 "pfcount" -2 "readonly" (1 -1 1 "RW access") "" {"may_write"} Shard, Some(hyperloglog::pfcount), replayed(Rewritten(|it| if it.words.len() == 2 { it.reaching(0) } else { it.spoil() })); "hyperloglog" "2.8.9" "O(N) with N keys" "Estimates the number of distinct items in HyperLogLogs."
    274 "pfmerge" -2 "write denyoom" (1 -1 1 "RW access insert" "RO access") "" Shard, Some(hyperloglog::pfmerge), writes("$:pfadd", Update, Derived); "hyperloglog" "2.8.9" "O(N) with N keys" "Adds the items of other HyperLogLogs to one."
    275 "pfdebug" 3 "write denyoom admin" (2 2 1 "RW access") "" Key, Some(hyperloglog::pfdebug), writes("", Update, Unsent); "hyperloglog" "2.8.9" "O(1)" "Shows or changes the encoding of a HyperLogLog."
    276 "pfselftest" 1 "admin" (0 0 0) "" {"stateless"} Session, None; "hyperloglog" "2.8.9" "O(1)" "Checks the encodings and the estimate of HyperLogLogs."
    277 "sort" -2 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Sort) "set sortedset list dangerous" {"sliced shows_elements"} Shard, Some(sort::sort), writes("l:sortstore", Update, Derived); "generic" "1.0.0" "O(N log N) with N elements" "Sorts a list, a set or a sorted set, and may store the result."
    278 "sort_ro" -2 "readonly movablekeys" (1 1 1 "RO access", Sort) "set sortedset list dangerous" Key, Some(sort::sort_ro); "generic" "7.0.0" "O(N log N) with N elements" "Sorts a list, a set or a sorted set."

    // Values in parts.
    279 "dumppart" 3 "readonly" (1 1 1 "RO access") "keyspace" Key, Some(parts::dump_part); "generic" "7.2.0" "O(log N)" "A part of a value of any size, for gridkv-node export."
    280 "restorepart" -4 "write denyoom" (1 1 1 "RW access update") "keyspace dangerous" Key, Some(parts::restore_part), writes("", Update, Unsent); "generic" "7.2.0" "O(log N) for each element" "Writes a part of a collection, for gridkv-node import."

    // Streams.
    281 "xadd" -5 "write denyoom fast" (1 1 1 "RW update") "" ["varies"] {"varies sliced"} Key, Some(stream::xadd), writes("t:xadd", Update, Rewritten(|it| it.edit(stream::plain_trim(it.words)))) short_if(stream::trims_quickly) option_needs(8, stream::policy_option); "stream" "5.0.0" "O(log N)" "Appends an entry to a stream, and may trim it."
    282 "xlen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(stream::xlen); "stream" "5.0.0" "O(log N)" "The number of entries of a stream."
    283 "xrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(stream::xrange); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries between two IDs."
    284 "xrevrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(stream::xrevrange); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries between two IDs, the newest first."
    285 "xdel" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(stream::xdel), writes("t:xdel", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Removes entries by their IDs."
    286 "xtrim" -4 "write" (1 1 1 "RW delete") "" ["varies"] {"sliced"} Key, Some(stream::xtrim), writes("t:xtrim", Update, Rewritten(|it| it.edit(stream::plain_trim(it.words)))) short_if(stream::trims_quickly) option_needs(8, stream::policy_option); "stream" "5.0.0" "O(log N)" "Removes the oldest entries."
    287 "xsetid" -3 "write denyoom fast" (1 1 1 "RW update") "" Key, Some(stream::xsetid), writes("t:xsetid", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Sets the last ID and the counters of a stream."
    288 "xread" -4 "readonly blocking movablekeys" (1 0 1 "RO access", Streams(1)) "blocking" Shard, Some(stream::xread); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries after an ID, of one stream or several."
    289 "xreadgroup" -7 "write blocking movablekeys" (1 0 1 "RO access", Streams(4)) "blocking" {"varies sliced shows_elements"} Shard, Some(stream::xreadgroup), writes("", Update, Unsent) short_if(stream::reads_few); "stream" "5.0.0" "O(log N) for each entry" "Delivers new entries, or its pending ones, to a consumer of a group."
    290 "xack" -4 "write fast" (1 1 1 "RW update") "" {"items"} Key, Some(stream::xack), writes("", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Acknowledges pending entries."
    291 "xpending" -3 "readonly" (1 1 1 "RO access") "" ["varies"] {"timed"} Key, Some(stream::xpending); "stream" "5.0.0" "O(log N) for each entry" "The entries that a group has delivered and nobody has acknowledged."
    292 "xclaim" -6 "write fast" (1 1 1 "RW update") "" ["varies"] {"varies items shows_elements"} Key, Some(stream::xclaim), writes("", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Gives pending entries to another consumer."
    293 "xautoclaim" -6 "write fast" (1 1 1 "RW delete") "" ["varies"] {"varies sliced shows_elements"} Key, Some(stream::xautoclaim), writes("", Update, Unsent); "stream" "6.2.0" "O(log N) for each entry" "Finds idle pending entries, and gives them to a consumer."
    294 "xgroup" -2 "" (0 0 0) "" Session, None; "stream" "5.0.0" "Depends on the subcommand." "Container of the commands about consumer groups."
    295 "xgroup|create" -5 "write denyoom" (2 2 1 "RW insert") "" Key, Some(stream::create), writes("t:xgroup-create", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Creates a group."
    296 "xgroup|setid" -5 "write" (2 2 1 "RW update") "" Key, Some(stream::set_id), writes("t:xgroup-setid", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Sets after which ID a group goes on."
    297 "xgroup|destroy" 4 "write" (2 2 1 "RW delete") "" {"sliced"} Key, Some(stream::destroy), writes("t:xgroup-destroy", Update, Verbatim); "stream" "5.0.0" "O(log N)" "Removes a group, with its consumers and pending entries."
    298 "xgroup|createconsumer" 5 "write denyoom" (2 2 1 "RW insert") "" Key, Some(stream::create_consumer), writes("t:xgroup-createconsumer", Update, Verbatim); "stream" "6.2.0" "O(log N)" "Adds a consumer to a group."
    299 "xgroup|delconsumer" 5 "write" (2 2 1 "RW delete") "" {"sliced"} Key, Some(stream::delete_consumer), writes("t:xgroup-delconsumer", Update, Verbatim); "stream" "5.0.0" "O(log N) for each entry" "Removes a consumer and its pending entries."
    300 "xgroup|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "stream" "5.0.0" "O(1)" "Prints this help."
    301 "xinfo" -2 "" (0 0 0) "" Session, None; "stream" "5.0.0" "Depends on the subcommand." "Container of the commands that describe streams."
    302 "xinfo|stream" -3 "readonly" (2 2 1 "RO access") "" {"timed"} Key, Some(stream::info_stream); "stream" "5.0.0" "O(log N + M) with M entries returned" "The counters of a stream, and with FULL its entries and groups."
    303 "xinfo|groups" 3 "readonly" (2 2 1 "RO access") "" Key, Some(stream::info_groups); "stream" "5.0.0" "O(log N) for each group" "The groups of a stream."
    304 "xinfo|consumers" 4 "readonly" (2 2 1 "RO access") "" ["varies"] {"timed"} Key, Some(stream::info_consumers); "stream" "5.0.0" "O(log N) for each consumer" "The consumers of a group."
    305 "xinfo|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "stream" "5.0.0" "O(1)" "Prints this help."

    // Mirrors and exports.
    306 "applyedits" -3 "write" (1 1 1 "RW access update") "keyspace dangerous" {"sliced payload"} Key, Some(super::mirror::applyedits), writes("", Update, Unsent) short_if(|args| args.iter().map(|arg| arg.len()).sum::<usize>() <= Spec::SHORT_PAYLOAD); "generic" "7.2.0" "O(log N) for each edit" "Writes changes of a collection to a mirror, for the Rust library."
    307 "scancluster" 1 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "Lets the scans of this connection cover the whole cluster."

    // Blocking. The functions do not wait.
    308 "blpop" -3 "write blocking" (1 -2 1 "RW access delete") "blocking" {"first_found shows_elements"} Shard, Some(list::blpop), writes("l:lpop", Update, Unsent); "list" "2.0.0" "O(N) with N keys" "Takes the first item of the first list that has any, or waits for one."
    309 "brpop" -3 "write blocking" (1 -2 1 "RW access delete") "blocking" {"first_found shows_elements"} Shard, Some(list::brpop), writes("l:rpop", Update, Unsent); "list" "2.0.0" "O(N) with N keys" "Takes the last item of the first list that has any, or waits for one."
    310 "blmpop" -5 "write blocking movablekeys" (3 0 1 "RW access delete", Counted) "blocking" {"pops first_found shows_elements"} Shard, Some(list::blmpop), writes("", Update, Unsent); "list" "7.0.0" "O(N + M) with N keys and M items in the reply" "Takes items from the first list that has any, or waits for some."
    311 "blmove" 6 "write denyoom blocking" (1 2 1 "RW access delete" "RW insert") "blocking" {"moves shows_elements"} Shard, Some(list::blmove), writes("", Update, Unsent); "list" "6.2.0" "O(log N) with N items" "Moves an item from one list to another, or waits for one."
    312 "brpoplpush" 4 "write denyoom blocking" (1 2 1 "RW access delete" "RW insert") "blocking" {"moves shows_elements"} Shard, Some(list::brpoplpush), writes("", Update, Unsent); "list" "2.2.0" "O(log N) with N items" "Moves an item from the tail of one list to the head of another, or waits for one."
    313 "bzpopmin" -3 "write blocking fast" (1 -2 1 "RW access delete") "blocking" {"first_found shows_elements"} Shard, Some(sorted_set::bzpopmin), writes("z:zpopmin", Update, Unsent); "sorted-set" "5.0.0" "O(log N) with N members" "Takes the member with the lowest score, or waits for one."
    314 "bzpopmax" -3 "write blocking fast" (1 -2 1 "RW access delete") "blocking" {"first_found shows_elements"} Shard, Some(sorted_set::bzpopmax), writes("z:zpopmax", Update, Unsent); "sorted-set" "5.0.0" "O(log N) with N members" "Takes the member with the highest score, or waits for one."
    315 "bzmpop" -5 "write blocking movablekeys" (3 0 1 "RW access delete", Counted) "blocking" {"pops first_found shows_elements"} Shard, Some(sorted_set::bzmpop), writes("", Update, Unsent); "sorted-set" "7.0.0" "O(M log N) with M of N members" "Takes members from the first sorted set that has any, or waits for some."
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
    344 "script|load" 3 "noscript stale" (0 0 0) "scripting" [">all_nodes <all_succeeded"] Node, None; "scripting" "2.6.0" "O(N) with N bytes" "Has all nodes keep a script, and answers its hash."
    345 "script|exists" -3 "noscript stale" (0 0 0) "scripting" [">all_shards <agg_logical_and"] {"deferred"} Node, None; "scripting" "2.6.0" "O(N) with N hashes" "Whether this node knows scripts."
    346 "script|flush" -2 "noscript stale" (0 0 0) "scripting" [">all_nodes <all_succeeded"] Node, None; "scripting" "2.6.0" "O(N) with N scripts" "Has all nodes forget all scripts."
    347 "script|kill" 2 "noscript allow_busy" (0 0 0) "scripting" [">all_shards <one_succeeded"] Node, None; "scripting" "2.6.0" "O(1)" "Ends the scripts that run on other cores, and undoes their changes."
    348 "script|show" 3 "noscript stale" (0 0 0) "scripting" Node, None; "scripting" "7.2.0" "O(N) with N bytes" "The text of a known script."
    349 "script|help" 2 "loading stale" (0 0 0) "scripting" {"stateless"} Session, None; "scripting" "5.0.0" "O(1)" "Prints this help."
    350 "fcall" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "7.0.0" "Depends on the function." "Runs a function of a library."
    351 "fcall_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the function." "Runs a function that may only read."
    352 "function" -2 "" (0 0 0) "" Session, None; "scripting" "7.0.0" "Depends on the subcommand." "Container of the commands about libraries of functions."
    353 "function|load" -3 "write denyoom noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of code; on disk, of all libraries" "Adds or replaces a library, on all nodes."
    354 "function|delete" 3 "write noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(1); on disk, O(N) with N bytes of all libraries" "Removes a library."
    355 "function|flush" -2 "write noscript" (0 0 0) "scripting" [">all_shards <all_succeeded"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "Removes all libraries."
    356 "function|restore" -3 "write denyoom noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of code; on disk, of all libraries" "Adds the libraries of a dump."
    357 "function|dump" 2 "noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "All libraries, in the format of Redis."
    358 "function|list" -2 "noscript" (0 0 0) "scripting" ["unordered"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "The libraries and their functions."
    359 "function|stats" 2 "noscript allow_busy" (0 0 0) "scripting" ["varies >all_shards <special"] Node, None; "scripting" "7.0.0" "O(1)" "The numbers of libraries and functions."
    360 "function|kill" 2 "noscript allow_busy" (0 0 0) "scripting" [">all_shards <one_succeeded"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "The same as SCRIPT KILL."
    361 "function|help" 2 "loading stale" (0 0 0) "scripting" {"stateless"} Session, None; "scripting" "7.0.0" "O(1)" "Prints this help."

    362 "memory|malloc-stats" 2 "loading" (0 0 0) "" ["varies >all_shards <special"] Node, None; "server" "4.0.0" "O(1)" "The memory that holds the data, in words."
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

    372 "xdelex" -5 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(stream::xdelex), writes("", Update, Verbatim) needs(8); "stream" "8.2.0" "O(log N) for each entry and group" "Removes entries, with regard to the groups that need them."
    373 "xackdel" -6 "write fast" (1 1 1 "RW update delete") "" {"items"} Key, Some(stream::xackdel), writes("", Update, Verbatim) needs(8); "stream" "8.2.0" "O(log N) for each entry and group" "Acknowledges pending entries, and removes them."
    374 "swapdb" 3 "write fast" (0 0 0) "keyspace dangerous" {"all_shards coordinated"} Node, None; "server" "4.0.0" "O(N) with N keys" "Exchanges the keys of two databases."
    375 "save" 1 "admin noscript no_async_loading no_multi" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(N) with N keys" "Has each core take a snapshot, and waits for that."
    376 "restore-asking" -4 "write denyoom asking" (1 1 1 "OW update") "keyspace dangerous" {"fills sliced timed payload ttl_argument"} Key, Some(dump::restore), writes("g:restore", Replace, Rewritten(dump::replay)) costs(dump::costs) short_if(dump::is_short) needs(8); "server" "3.0.0" "O(N) with the length of the value" "RESTORE, as MIGRATE of a Redis Cluster sends it."

    377 "sentinel|primaries" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as MASTERS."
    378 "sentinel|primary" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as MASTER."
    379 "sentinel|get-primary-addr-by-name" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as GET-MASTER-ADDR-BY-NAME."
    380 "sentinel|myid" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "6.2.0" "O(N) with N nodes" "The id under which other nodes list this one."
    381 "sentinel|ckquorum" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Whether enough voters run for a failover."
    382 "sentinel|is-master-down-by-addr" 6 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Whether the master has this address, and is down."
    383 "sentinel|is-primary-down-by-addr" 6 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as IS-MASTER-DOWN-BY-ADDR."
    384 "sentinel|pending-scripts" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "No scripts: a failover runs none."
    385 "sentinel|info-cache" -2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "3.2.0" "O(N) with N nodes" "The role of each node, in the form of INFO."
    386 "sentinel|reset" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Counts the masters that match; no node needs to be forgotten."
    387 "sentinel|flushconfig" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Accepted; there is no file to write."
    388 "sentinel|failover" -3 "admin noscript loading stale" (0 0 0) "" {"audited of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Sends the clients to the next node that is ready."
    389 "module" -2 "" (0 0 0) "" Session, None; "server" "4.0.0" "Depends on the subcommand." "Container of the commands about modules."
    390 "module|list" 2 "admin noscript" (0 0 0) "" ["unordered"] {"stateless"} Session, None; "server" "4.0.0" "O(1)" "An empty list: there are no modules."
    391 "module|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    392 "commandlog" -2 "" (0 0 0) "" Session, None; "server" "8.1.0" "Depends on the subcommand." "Container of Valkey's commands about slow and large requests."
    393 "commandlog|get" 4 "admin loading stale" (0 0 0) "" [">all_nodes varies"] Node, None; "server" "8.1.0" "O(N) with N entries" "The latest entries of a log."
    394 "commandlog|len" 3 "admin loading stale" (0 0 0) "" [">all_nodes <agg_sum varies"] Node, None; "server" "8.1.0" "O(1)" "How many entries a log has."
    395 "commandlog|reset" 3 "admin loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "8.1.0" "O(N) with N entries" "Empties a log."
    396 "commandlog|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "8.1.0" "O(1)" "Prints this help."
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
