//! The table of all commands.
//!
//! ```text
//!   "del" -2 "write" (1 -1 1 "RM delete") "keyspace" [">multi_shard"] {"no_values"} Split(Sum), Some(keys::del); …
//!   name arity flags  keys                 categories  tips            properties    route       function
//! ```
//!
//! - **Keys**: first, last and step; what the command does to them, or to the first and to the others ([`KeyFlags`]);
//!   and a [`KeyLayout`] if their places depend on the arguments.
//! - **Categories**: those of the ACL that do not follow from flags and group.
//! - **Tips** for clients of a cluster, if any: `>` is the request policy and `<` the response policy. `varies` says
//!   that the reply is not deterministic, `unordered` that its order is not.
//! - **Properties**, if any: what else GridKV must know of the command ([`Property`]).
//! - Behind the `;`: group, first version of Redis, complexity, summary.
//!
//! All before the properties is as in Valkey 9.1, which `tests/valkey/descriptions.py` checks.
//!
//! Subcommands are called `container|name`. The first one follows its container; others may stand anywhere behind it,
//! because a released row keeps its place.

use super::KeyLayout::{Counted, Radius, Script, Sort, StoreCounted, Streams};
use super::Merge::{Array, Concat, Ok as AllOk, One, Sum};
use super::Route::{Every, Key, Node, Session, Shard, Split};
use super::{Categories, CommandFunction, CommandId, Flags, KeyFlags, KeyLayout, Property, Route, Spec};
use super::{bitfield, bits, compare, counter, dump, expire, keys, parts, stream, string};
use super::{geo, hyperloglog, sort, sorted_set};
use super::{hash, hash_expiry, list, set};

macro_rules! commands {
    ($($name:literal $arity:literal $flags:literal
       ($first:literal $last:literal $step:literal $($access:literal)* $(, $layout:expr)?) $categories:literal
       $([$tips:literal])? $({$properties:literal})? $route:ident $(($merge:expr))?, $run:expr;
       $group:literal $since:literal $cost:literal $summary:literal)*) => {
        // A constant for each row: the compiler limits the steps of one.
        [$(const { Spec {
            $(layout: $layout,)?
            $(tips: $tips,)?
            $(properties: Property::of($properties),)?
            ..row($name, $arity, $flags, ($first, $last, $step), &[$($access),*], $categories,
                  $route $(($merge))?, $run, [$group, $since, $cost, $summary])
        } }),*]
    };
}

#[expect(clippy::too_many_arguments, reason = "one per column of the table")]
const fn row(
    name: &'static str,
    arity: i16,
    flags: &'static str,
    places: (i16, i16, i16),
    access: &[&str],
    categories: &'static str,
    route: Route,
    run: Option<CommandFunction>,
    [group, since, complexity, summary]: [&'static str; 4],
) -> Spec {
    let flags = Flags::of(flags);
    let access = match access {
        [] => [KeyFlags::NONE; 2],
        [all] => [KeyFlags::of(all); 2],
        [first, others] => [KeyFlags::of(first), KeyFlags::of(others)],
        _ => panic!("a row has the flags of its first key, and of the others"),
    };
    let (first_key, last_key, step) = if access[0].contains(KeyFlags::NOT_KEY) { (0, 0, 0) } else { places };
    Spec {
        id: CommandId(0),
        name,
        arity,
        flags,
        categories: Categories::of(categories, flags, group),
        first_key,
        last_key,
        step,
        route,
        run,
        summary,
        since,
        group,
        complexity,
        subcommands: (0, 0),
        layout: KeyLayout::Fixed,
        places,
        access,
        tips: "",
        properties: Property::of(""),
    }
}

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

/// Gives rows their ids and containers their subcommands. Returns the rows, and copies of the subcommands by container.
const fn number<const N: usize>(rows: &[Spec]) -> [[Spec; N]; 2] {
    let mut rows = *rows.first_chunk::<N>().expect("so many rows");
    let (mut subcommands, mut found, mut at) = (rows, 0, 0);
    while at < N {
        rows[at].id = CommandId(at as u16);
        let (container, first, mut next) = (rows[at].name.as_bytes(), found, at + 1);
        while next < N && (found > first || next == at + 1) {
            if belongs(rows[next].name.as_bytes(), container) {
                subcommands[found] = Spec { id: CommandId(next as u16), ..rows[next] };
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

pub(super) static SPECS: [Spec; ROWS.len()] = number(ROWS)[0];
pub(super) static SUBCOMMANDS: [Spec; ROWS.len()] = number(ROWS)[1];

#[rustfmt::skip]
const ROWS: &[Spec] = &commands! {
    // Connection.
    "ping" -1 "fast" (0 0 0) "connection" [">all_shards <all_succeeded"] {"stateless of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Answers PONG, or what it was sent."
    "echo" 2 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "connection" "1.0.0" "O(1)" "Answers what it was sent."
    "hello" -1 "noscript loading stale fast no_auth no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "6.0.0" "O(1)" "Chooses the protocol version, and may authenticate and name the connection."
    "auth" -2 "noscript loading stale fast no_auth no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Authenticates the connection."
    "quit" -1 "noscript loading stale fast no_auth allow_busy" (0 0 0) "connection" {"unqueued resets of_sentinel"} Session, None; "connection" "1.0.0" "O(1)" "Closes the connection after the replies to earlier requests."
    "reset" 1 "noscript loading stale fast no_auth allow_busy" (0 0 0) "connection" {"unqueued resets of_sentinel"} Session, None; "connection" "6.2.0" "O(1)" "Puts the connection back to how it was when it was opened."
    "select" 2 "loading stale fast allow_busy" (0 0 0) "connection" Session, None; "connection" "1.0.0" "O(1)" "Chooses the database, 0 to 15."
    "asking" 1 "fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    "readonly" 1 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    "readwrite" 1 "loading stale fast" (0 0 0) "connection" {"stateless"} Session, None; "cluster" "3.0.0" "O(1)" "Accepted for cluster clients; changes nothing."
    "cluster" -2 "" (0 0 0) "" Node, None; "cluster" "3.0.0" "Depends on the subcommand." "Container of the commands about the cluster."
    "cluster|countkeysinslot" 3 "stale" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(N) with N keys of the node" "How many keys of a slot have a copy on this node."
    "cluster|getkeysinslot" 4 "stale" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N keys of the node" "Keys of a slot that have a copy on this node."
    "cluster|gridkv" -3 "admin noscript loading stale" (0 0 0) "" Node, None; "cluster" "7.2.0" "O(N) with N members and shards" "STATUS, MEMBERS, SHARDS as JSON; DRAIN, UNDRAIN, REMOVE a member; REPAIR of copies and REPAIR-STATUS; ACCEPT-LOSS of shards; TAKEOVER without the voters; REPLICAS for the number of copies; UPGRADE of the cluster version; REPLICATION LOG and REPLICATION-STATUS for the switch to the log; LINKS RESET; BACKUP of the data on disk; SHUTDOWN of all nodes; HOTKEYS of this node; TOGETHER for the rules that keep keys in one shard."
    "cluster|info" 2 "stale loading" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(1)" "The state of the cluster as this node sees it."
    "cluster|keyslot" 3 "stale" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(N) with the length of the key" "The slot of a key."
    "cluster|links" 2 "stale" (0 0 0) "" ["varies"] Node, None; "cluster" "7.0.0" "O(1)" "No links: nodes are not joined as those of Redis Cluster."
    "cluster|myid" 2 "stale loading" (0 0 0) "" Node, None; "cluster" "3.0.0" "O(1)" "The id of this node."
    "cluster|myshardid" 2 "stale loading" (0 0 0) "" ["varies"] Node, None; "cluster" "7.2.0" "O(1)" "The id of this node, each being a shard in the sense of Redis."
    "cluster|nodes" 2 "stale loading" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N nodes" "The nodes and their slots."
    "cluster|shards" 2 "loading stale" (0 0 0) "" ["varies"] Node, None; "cluster" "7.0.0" "O(N) with N nodes" "The nodes and their slots, by shards in the sense of Redis."
    "cluster|slots" 2 "loading stale" (0 0 0) "" ["varies"] Node, None; "cluster" "3.0.0" "O(N) with N nodes" "Which node clients should ask for which slots."
    "cluster|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "cluster" "5.0.0" "O(1)" "Prints this help."
    "client" -2 "" (0 0 0) "" Session, None; "connection" "2.4.0" "Depends on the subcommand." "Container of the commands about connections."
    "client|id" 2 "noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "5.0.0" "O(1)" "The id of this connection."
    "client|getname" 2 "noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "2.6.9" "O(1)" "The name of this connection."
    "client|setname" 3 "noscript loading stale allow_busy" (0 0 0) "connection" [">all_nodes <all_succeeded"] {"of_sentinel"} Session, None; "connection" "2.6.9" "O(1)" "Names this connection."
    "client|setinfo" 4 "noscript loading stale allow_busy" (0 0 0) "connection" [">all_nodes <all_succeeded"] {"of_sentinel"} Session, None; "connection" "7.2.0" "O(1)" "Tells the name and version of the client's library."
    "client|reply" 3 "noscript loading stale no_multi allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "3.2.0" "O(1)" "Turns replies on, off, or off for the next command."
    "client|no-evict" 3 "admin noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "7.0.0" "O(1)" "Asks that this connection not be closed to save memory."
    "client|no-touch" 3 "noscript loading stale allow_busy" (0 0 0) "connection" {"of_sentinel"} Session, None; "connection" "7.2.0" "O(1)" "Asks that this connection's reads not count as uses of keys."
    "client|consistency" -2 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "How many replicas answer this connection: one, quorum, all, default."
    "client|list" -2 "admin noscript loading stale" (0 0 0) "connection" ["varies"] {"deferred of_sentinel"} Node, None; "connection" "2.4.0" "O(N) with N connections" "Lists connections."
    "client|info" 2 "noscript loading stale" (0 0 0) "connection" ["varies"] {"deferred of_sentinel"} Node, None; "connection" "6.2.0" "O(1)" "Describes this connection."
    "client|kill" -3 "admin noscript loading stale" (0 0 0) "connection" {"audited"} Node, None; "connection" "2.4.0" "O(N) with N connections" "Closes connections."
    "client|help" 2 "loading stale" (0 0 0) "connection" {"stateless"} Session, None; "connection" "5.0.0" "O(1)" "Prints this help."
    "acl" -2 "" (0 0 0) "" Node, None; "server" "6.0.0" "Depends on the subcommand." "Container of the commands about users and their rights."
    "acl|cat" -2 "noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N commands" "Categories of commands, or the commands of one."
    "acl|deluser" -3 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N users and connections" "Deletes users and ends their connections."
    "acl|dryrun" -4 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "7.0.0" "O(N) with N rules of the user" "Whether a user may run a command; does not run it."
    "acl|genpass" -2 "noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(1)" "A random password."
    "acl|getuser" 3 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N rules of the user" "The rules of a user."
    "acl|list" 2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N users" "All users, as in the file."
    "acl|load" 2 "admin noscript loading stale" (0 0 0) "" {"audited"} Node, None; "server" "6.0.0" "O(N) with N users" "Reads the users from the file `aclfile`."
    "acl|log" -2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N entries" "The latest refused commands and logins; RESET forgets them."
    "acl|save" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N users" "Writes the users to the file `aclfile`."
    "acl|setuser" -3 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "6.0.0" "O(N) with N rules" "Makes a user, or changes one: all rules apply, or none."
    "acl|users" 2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(N) with N users" "The names of all users."
    "acl|whoami" 2 "noscript loading stale" (0 0 0) "" Node, None; "server" "6.0.0" "O(1)" "The user of this connection."
    "acl|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "6.0.0" "O(1)" "Prints this help."

    // Transactions.
    "multi" 1 "noscript loading stale fast allow_busy no_multi" (0 0 0) "" {"unqueued"} Session, None; "transactions" "1.2.0" "O(1)" "Begins a transaction: commands that follow are queued."
    "exec" 1 "noscript loading stale skip_commandlog" (0 0 0) "" {"unqueued"} Session, None; "transactions" "1.2.0" "Depends on the queued commands." "Runs the queued commands, unless a watched key was changed."
    "discard" 1 "noscript loading stale fast allow_busy" (0 0 0) "" {"unqueued"} Session, None; "transactions" "2.0.0" "O(N) with N queued commands" "Drops the transaction."
    "watch" -2 "noscript loading stale fast allow_busy no_multi" (1 -1 1 "RO") "" {"unqueued"} Session, None; "transactions" "2.2.0" "O(1) for each key" "Calls the next transaction off if one of the keys is changed before."
    "unwatch" 1 "noscript loading stale fast allow_busy" (0 0 0) "" Session, None; "transactions" "2.2.0" "O(1)" "Forgets the watched keys."

    // Server.
    "command" -1 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(N) with N commands" "Describes all commands."
    "command|count" 2 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(1)" "How many commands there are."
    "command|docs" -2 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "7.0.0" "O(N) with N commands asked about" "Explains commands to people."
    "command|getkeys" -3 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(N) with N arguments" "Which arguments of a command line are keys."
    "command|getkeysandflags" -3 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "7.0.0" "O(N) with N arguments" "Which arguments of a command line are keys, and what is done to them."
    "command|info" -2 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "2.8.13" "O(N) with N commands asked about" "Describes commands."
    "command|list" -2 "loading stale" (0 0 0) "connection" ["unordered"] {"stateless of_sentinel"} Session, None; "server" "7.0.0" "O(N) with N commands" "Names of all commands, or of some."
    "command|help" 2 "loading stale" (0 0 0) "connection" {"stateless of_sentinel"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    "config" -2 "" (0 0 0) "" Node, None; "server" "2.0.0" "Depends on the subcommand." "Container of the commands about the configuration."
    "config|get" -3 "admin noscript loading stale" (0 0 0) "" {"deferred"} Node, None; "server" "2.0.0" "O(N) with N parameters" "Values of the parameters that match the patterns."
    "config|set" -4 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.0.0" "O(N) with N parameters" "Changes parameters while the node runs."
    "config|resetstat" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.0.0" "O(1)" "Sets statistics to zero."
    "config|rewrite" 2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.8.0" "O(1)" "Would write the configuration file; refused here."
    "config|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    "info" -1 "loading stale" (0 0 0) "dangerous" ["varies >all_shards <special"] {"deferred of_sentinel"} Node, None; "server" "1.0.0" "O(1)" "Facts and statistics of the node."
    "bgrewriteaof" 1 "admin noscript no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Has each core take a snapshot, which makes its log short."
    "bgsave" -1 "admin noscript no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Has each core take a snapshot, which makes its log short."
    "lastsave" 1 "loading stale fast" (0 0 0) "admin dangerous" ["varies"] {"deferred"} Node, None; "server" "1.0.0" "O(1)" "Unix time of the last snapshot, or of the start."
    "time" 1 "loading stale fast" (0 0 0) "" ["varies"] {"deferred"} Node, None; "server" "2.6.0" "O(1)" "Unix time in seconds and microseconds."
    "replicaof" 3 "admin noscript loading stale no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "5.0.0" "O(1)" "Copies a Redis or Valkey server and follows its changes; NO ONE ends that."
    "slaveof" 3 "admin noscript loading stale no_async_loading" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "The same as REPLICAOF."
    "role" 1 "noscript loading stale fast" (0 0 0) "admin dangerous" {"deferred of_sentinel"} Node, None; "server" "2.8.12" "O(1)" "The role of this node in replication."
    "wait" 3 "blocking" (0 0 0) "connection blocking" [">all_shards <agg_min"] {"deferred"} Node, None; "generic" "3.0.0" "O(1)" "Waits until replicas have this connection's writes."
    "slowlog" -2 "" (0 0 0) "" Node, None; "server" "2.2.12" "Depends on the subcommand." "Container of the commands about slow requests."
    "slowlog|get" -2 "admin loading stale" (0 0 0) "" [">all_nodes varies"] Node, None; "server" "2.2.12" "O(N) with N entries" "The latest slow requests."
    "slowlog|len" 2 "admin loading stale" (0 0 0) "" [">all_nodes <agg_sum varies"] Node, None; "server" "2.2.12" "O(1)" "How many slow requests are kept."
    "slowlog|reset" 2 "admin loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "2.2.12" "O(N) with N entries" "Forgets slow requests."
    "slowlog|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "6.2.0" "O(1)" "Prints this help."
    "latency" -2 "" (0 0 0) "" Node, None; "server" "2.8.13" "Depends on the subcommand." "Container of the commands about latency."
    "latency|doctor" 2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "Latency in words."
    "latency|graph" 3 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "Latency of an event as a picture."
    "latency|histogram" -2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "7.0.0" "O(N) with N commands" "How long commands took."
    "latency|history" 3 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "Samples of an event's latency."
    "latency|latest" 2 "admin noscript loading stale" (0 0 0) "" ["varies >all_nodes <special"] Node, None; "server" "2.8.13" "O(1)" "The latest sample of each event."
    "latency|reset" -2 "admin noscript loading stale" (0 0 0) "" [">all_nodes <agg_sum"] {"audited"} Node, None; "server" "2.8.13" "O(1)" "Forgets samples."
    "latency|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "2.8.13" "O(1)" "Prints this help."
    "memory" -2 "" (0 0 0) "" Node, None; "server" "4.0.0" "Depends on the subcommand." "Container of the commands about memory."
    "memory|usage" -3 "readonly" (2 2 1 "RO") "" {"no_values inspects"} Key, Some(keys::memory_usage); "server" "4.0.0" "O(1)" "Bytes that a key and its value take."
    "memory|stats" 2 "" (0 0 0) "" ["varies >all_shards <special"] Node, None; "server" "4.0.0" "O(1)" "How memory is used."
    "memory|doctor" 2 "" (0 0 0) "" ["varies >all_shards <special"] Node, None; "server" "4.0.0" "O(1)" "Memory in words."
    "memory|purge" 2 "loading" (0 0 0) "" [">all_shards <all_succeeded"] {"audited"} Node, None; "server" "4.0.0" "O(1)" "Asks the allocator to return memory."
    "memory|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "4.0.0" "O(1)" "Prints this help."
    "debug" -2 "admin noscript loading stale" (0 0 0) "" Node, None; "server" "1.0.0" "Depends on the subcommand." "For tests of clients; only what does no harm."
    "shutdown" -1 "admin noscript loading stale no_multi allow_busy" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(1)" "Stops the node."
    "dbsize" 1 "readonly fast" (0 0 0) "keyspace" [">all_shards <agg_sum"] {"all_shards"} Every(Sum), Some(keys::dbsize); "server" "1.0.0" "O(1)" "Number of keys of the database."
    "flushdb" -1 "write" (0 0 0) "keyspace dangerous" [">all_shards <all_succeeded"] {"all_shards"} Node, None; "server" "1.0.0" "O(N) with N keys" "Removes all keys of the database."
    "flushall" -1 "write" (0 0 0) "keyspace dangerous" [">all_shards <all_succeeded"] {"all_shards"} Every(AllOk), Some(keys::flushall); "server" "1.0.0" "O(N) with N keys" "Removes all keys of all databases."

    // Strings.
    "get" 2 "readonly fast" (1 1 1 "RO access") "" {"shows_values"} Key, Some(string::get); "string" "1.0.0" "O(1)" "The value of a key."
    "set" -3 "write denyoom" (1 1 1 "RW access update variable_flags") "" {"expiry_option blind"} Key, Some(string::set); "string" "1.0.0" "O(1)" "Sets a key, with conditions and a time to live if asked."
    "setnx" 3 "write denyoom fast" (1 1 1 "OW insert") "" {"no_values"} Key, Some(string::setnx); "string" "1.0.0" "O(1)" "Sets a key that does not exist."
    "setex" 4 "write denyoom" (1 1 1 "OW update") "" {"expires blind no_values"} Key, Some(string::setex); "string" "2.0.0" "O(1)" "Sets a key with a time to live in seconds."
    "psetex" 4 "write denyoom" (1 1 1 "OW update") "" {"expires blind no_values"} Key, Some(string::psetex); "string" "2.6.0" "O(1)" "Sets a key with a time to live in milliseconds."
    "getset" 3 "write denyoom fast" (1 1 1 "RW access update") "" {"shows_values"} Key, Some(string::getset); "string" "1.0.0" "O(1)" "Sets a key and answers its old value."
    "getdel" 2 "write fast" (1 1 1 "RW access delete") "" {"shows_values"} Key, Some(string::getdel); "string" "6.2.0" "O(1)" "Deletes a key and answers its value."
    "getex" -2 "write fast" (1 1 1 "RW access update") "" {"expiry_option shows_values"} Key, Some(string::getex); "string" "6.2.0" "O(1)" "The value of a key, its time to live changed."
    "mget" -2 "readonly fast" (1 -1 1 "RO access") "" [">multi_shard"] {"shows_values"} Split(Array), Some(string::mget); "string" "1.0.0" "O(N) with N keys" "Values of keys."
    "mset" -3 "write denyoom" (1 -1 2 "OW update") "" [">multi_shard <all_succeeded"] {"blind no_values"} Split(AllOk), Some(string::mset); "string" "1.0.1" "O(N) with N keys" "Sets several keys."
    "msetnx" -3 "write denyoom" (1 -1 2 "OW insert") "" Shard, Some(string::msetnx); "string" "1.0.1" "O(N) with N keys" "Sets keys if none of them exists; they must share a shard."
    "msetex" -4 "write denyoom movablekeys" (2 0 2 "OW update", Counted) "" [">multi_shard <all_succeeded"] {"expiry_option blind no_values"} Split(One), Some(string::msetex); "string" "8.4.0" "O(N) with N keys" "Sets keys with one time to live; on condition all or none, then they must share a shard."
    "digest" 2 "readonly fast" (1 1 1 "RO access") "" {"scans"} Key, Some(compare::digest); "string" "8.4.0" "O(N) with the length of the value" "The XXH3 of a value, for comparing."
    "delex" -2 "write fast" (1 1 1 "RW access delete variable_flags") "" Key, Some(compare::delex); "string" "8.4.0" "O(1); O(N) with the length of the value for digests" "Deletes a key if its value, or its digest, is as expected."
    "delifeq" 3 "write fast" (1 1 1 "RM delete") "" Key, Some(compare::delifeq); "string" "9.0.0" "O(1)" "Deletes a key if its value is as expected."
    "append" 3 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(string::append); "string" "2.0.0" "O(N) with the length of the value" "Adds to the end of a value."
    "strlen" 2 "readonly fast" (1 1 1 "RO") "" {"no_values"} Key, Some(string::strlen); "string" "2.2.0" "O(1)" "Length of a value."
    "getrange" 4 "readonly" (1 1 1 "RO access") "" Key, Some(string::getrange); "string" "2.4.0" "O(N) with the length of the range" "Part of a value."
    "setrange" 4 "write denyoom" (1 1 1 "RW update") "" {"fills"} Key, Some(string::setrange); "string" "2.2.0" "O(N) with the length of the part; of the value when it grows" "Overwrites part of a value, which grows with zeros as needed."
    "substr" 4 "readonly" (1 1 1 "RO access") "" Key, Some(string::getrange); "string" "1.0.0" "O(N) with the length of the range" "Part of a value; the old name of GETRANGE."
    "incr" 2 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::incr); "string" "1.0.0" "O(1)" "Adds one to a number."
    "decr" 2 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::decr); "string" "1.0.0" "O(1)" "Takes one from a number."
    "incrby" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::incrby); "string" "1.0.0" "O(1)" "Adds to a number."
    "decrby" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::decrby); "string" "1.0.0" "O(1)" "Takes from a number."
    "increx" -2 "write denyoom fast" (1 1 1 "RW access update") "" {"expiry_option"} Key, Some(counter::increx); "string" "8.8.0" "O(1)" "Adds to a number within bounds, and sets its time to live."
    "incrbyfloat" 3 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(string::incrbyfloat); "string" "2.6.0" "O(1)" "Adds to a floating-point number."
    "setbit" 4 "write denyoom" (1 1 1 "RW access update") "" {"fills"} Key, Some(bits::setbit); "bitmap" "2.2.0" "O(1); O(N) when the value grows" "Sets or clears a bit and answers what it was."
    "getbit" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(bits::getbit); "bitmap" "2.2.0" "O(1)" "A bit of a value."
    "bitcount" -2 "readonly" (1 1 1 "RO access") "" {"scans"} Key, Some(bits::bitcount); "bitmap" "2.6.0" "O(N) with the length of the range" "Counts bits that are set."
    "bitpos" -3 "readonly" (1 1 1 "RO access") "" {"scans"} Key, Some(bits::bitpos); "bitmap" "2.8.7" "O(N) with the length of the range" "Where the first bit is that is set, or clear."
    "bitop" -4 "write denyoom" (2 -1 1 "OW update" "RO access") "" {"scans sliced"} Shard, Some(bits::bitop); "bitmap" "2.6.0" "O(N) with the length of the values" "Combines values bit by bit; the keys must share a shard."
    "bitfield" -2 "write denyoom" (1 1 1 "RW access update variable_flags") "" {"fills"} Key, Some(bitfield::bitfield); "bitmap" "3.2.0" "O(1) for each part" "Reads and writes integers of any number of bits in a value."
    "bitfield_ro" -2 "readonly fast" (1 1 1 "RO access") "" Key, Some(bitfield::bitfield_ro); "bitmap" "6.0.0" "O(1) for each part" "Reads integers of any number of bits in a value."
    "lcs" -3 "readonly" (1 2 1 "RO access") "" {"scans"} Shard, Some(string::lcs); "string" "7.0.0" "O(N*M) with the lengths of the values" "Longest common subsequence of two values; the keys must share a shard."

    // Keys.
    "del" -2 "write" (1 -1 1 "RM delete") "keyspace" [">multi_shard <agg_sum"] {"repeatable no_values"} Split(Sum), Some(keys::del); "generic" "1.0.0" "O(N) with N keys" "Deletes keys."
    "unlink" -2 "write fast" (1 -1 1 "RM delete") "keyspace" [">multi_shard <agg_sum"] {"repeatable no_values"} Split(Sum), Some(keys::del); "generic" "4.0.0" "O(N) with N keys" "Deletes keys; the same as DEL."
    "exists" -2 "readonly fast" (1 -1 1 "RO") "keyspace" [">multi_shard <agg_sum"] {"no_values"} Split(Sum), Some(keys::exists); "generic" "1.0.0" "O(N) with N keys" "How many of the keys exist."
    "touch" -2 "readonly fast" (1 -1 1 "RO") "keyspace" [">multi_shard <agg_sum"] {"no_values"} Split(Sum), Some(keys::exists); "generic" "3.2.1" "O(N) with N keys" "How many of the keys exist; counts as a use of them."
    "type" 2 "readonly fast" (1 1 1 "RO") "keyspace" {"no_values"} Key, Some(keys::kind); "generic" "1.0.0" "O(1)" "The type of a value: string, hash, list, set, zset, stream, or none."
    "rename" 3 "write" (1 2 1 "RW access delete" "OW update") "keyspace" {"fills sliced"} Shard, Some(keys::rename); "generic" "1.0.0" "O(N) with the length of the value" "Gives a value another key, in the same shard."
    "renamenx" 3 "write fast" (1 2 1 "RW access delete" "OW insert") "keyspace" {"fills sliced"} Shard, Some(keys::renamenx); "generic" "1.0.0" "O(N) with the length of the value" "Gives a value another key that does not exist, in the same shard."
    "copy" -3 "write denyoom" (1 2 1 "RO access" "OW update") "keyspace" {"other_database scans sliced"} Shard, Some(keys::copy); "generic" "6.2.0" "O(N) with the length of the value" "Copies a value to another key in the same shard, or to another database."
    "move" 3 "write fast" (1 2 1 "RW access update") "keyspace" {"other_database fills sliced"} Shard, Some(keys::shift); "generic" "1.0.0" "O(N) with the length of the value" "Moves a key to another database."
    "dump" 2 "readonly" (1 1 1 "RO access") "keyspace" ["varies"] {"shows_values timed"} Key, Some(dump::dump); "generic" "2.6.0" "O(N) with the length of the value" "A value in the format of Redis's files, for RESTORE."
    "restore" -4 "write denyoom" (1 1 1 "OW update") "keyspace dangerous" {"fills sliced timed"} Key, Some(dump::restore); "generic" "2.6.0" "O(N) with the length of the value" "Sets a key to what DUMP has given, here or at a Redis."
    "randomkey" 1 "readonly" (0 0 0) "keyspace" [">all_shards <special varies"] {"all_shards"} Node, None; "generic" "1.0.0" "O(1)" "Some key of the database."
    "keys" 2 "readonly" (0 0 0) "keyspace dangerous" [">all_shards unordered"] {"all_shards scans"} Every(Concat), Some(keys::keys); "generic" "1.0.0" "O(N) with N keys" "All keys of the database that match a pattern."
    "scan" -2 "readonly" (0 0 0) "keyspace" ["varies >special <special"] {"all_shards"} Node, None; "generic" "2.8.0" "O(1) for a step; O(N) with N keys for all" "Keys of the database, step by step."
    "expire" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values"} Key, Some(expire::expire); "generic" "1.0.0" "O(1)" "Sets a key's time to live in seconds."
    "pexpire" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values"} Key, Some(expire::pexpire); "generic" "2.6.0" "O(1)" "Sets a key's time to live in milliseconds."
    "expireat" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values timed"} Key, Some(expire::expireat); "generic" "1.2.0" "O(1)" "Sets when a key expires, in Unix seconds."
    "pexpireat" -3 "write fast" (1 1 1 "RW update") "keyspace" {"expires edits_expiry no_values timed"} Key, Some(expire::pexpireat); "generic" "2.6.0" "O(1)" "Sets when a key expires, in Unix milliseconds."
    "ttl" 2 "readonly fast" (1 1 1 "RO access") "keyspace" ["varies"] {"no_values timed"} Key, Some(expire::ttl); "generic" "1.0.0" "O(1)" "Seconds that a key has left."
    "pttl" 2 "readonly fast" (1 1 1 "RO access") "keyspace" ["varies"] {"no_values timed"} Key, Some(expire::pttl); "generic" "2.6.0" "O(1)" "Milliseconds that a key has left."
    "expiretime" 2 "readonly fast" (1 1 1 "RO access") "keyspace" {"no_values timed"} Key, Some(expire::expiretime); "generic" "7.0.0" "O(1)" "When a key expires, in Unix seconds."
    "pexpiretime" 2 "readonly fast" (1 1 1 "RO access") "keyspace" {"no_values timed"} Key, Some(expire::pexpiretime); "generic" "7.0.0" "O(1)" "When a key expires, in Unix milliseconds."
    "persist" 2 "write fast" (1 1 1 "RW update") "keyspace" {"edits_expiry no_values"} Key, Some(expire::persist); "generic" "2.2.0" "O(1)" "Takes a key's time to live away."
    "object" -2 "" (0 0 0) "" Session, None; "generic" "2.2.3" "Depends on the subcommand." "Container of the commands about how values are kept."
    "object|encoding" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects"} Key, Some(keys::object_encoding); "generic" "2.2.3" "O(1)" "How Redis would encode the value."
    "object|refcount" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects"} Key, Some(keys::object_refcount); "generic" "2.2.3" "O(1)" "Always 1: values are not shared."
    "object|idletime" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"inspects timed"} Key, Some(keys::object_idletime); "generic" "2.2.3" "O(1)" "Seconds since the last write of the value; reads are not tracked."
    "object|freq" 3 "readonly" (2 2 1 "RO") "keyspace" ["varies"] {"no_values inspects"} Key, Some(keys::object_freq); "generic" "4.0.0" "O(1)" "Uses of the key on this node, up to 7; needs an LFU policy."
    "object|help" 2 "loading stale" (0 0 0) "keyspace" {"stateless"} Session, None; "generic" "6.2.0" "O(1)" "Prints this help."

    // Later commands. Nodes send each other the index of a row, so a new one comes last.
    "waitaof" 4 "blocking" (0 0 0) "connection blocking" [">all_shards <agg_min"] {"deferred"} Node, None; "generic" "7.2.0" "O(1)" "Waits until the primary and replicas have this connection's writes on disk."
    "changes" -2 "readonly noscript no_multi" (0 0 0) "keyspace blocking dangerous" Node, None; "generic" "7.2.0" "O(N) with N changes" "The changes of all keys behind a cursor."
    "delprefix" 2 "write noscript" (0 0 0) "keyspace dangerous" {"audited"} Node, None; "generic" "7.2.0" "O(N) with N keys in the database" "Removes all keys that begin with a prefix."

    // Hashes.
    "hset" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash::hset); "hash" "2.0.0" "O(log N) for each field" "Sets fields of a hash, and answers how many are new."
    "hmset" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash::hmset); "hash" "2.0.0" "O(log N) for each field" "Sets fields of a hash; the old form of HSET."
    "hsetnx" 4 "write denyoom fast" (1 1 1 "RW insert") "" Key, Some(hash::hsetnx); "hash" "2.0.0" "O(log N) with N fields" "Sets a field that does not exist."
    "hget" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash::hget); "hash" "2.0.0" "O(log N) with N fields" "The value of a field."
    "hmget" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(hash::hmget); "hash" "2.0.0" "O(log N) for each field" "Values of fields."
    "hexists" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(hash::hexists); "hash" "2.0.0" "O(log N) with N fields" "Whether a hash has a field."
    "hstrlen" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(hash::hstrlen); "hash" "3.2.0" "O(log N) with N fields" "Length of a field's value."
    "hlen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(hash::hlen); "hash" "2.0.0" "O(1)" "Number of fields of a hash."
    "hdel" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(hash::hdel); "hash" "2.0.0" "O(log N) for each field" "Deletes fields."
    "hincrby" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(hash::hincrby); "hash" "2.0.0" "O(log N) with N fields" "Adds to the number in a field."
    "hincrbyfloat" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(hash::hincrbyfloat); "hash" "2.6.0" "O(log N) with N fields" "Adds to the floating-point number in a field."
    "hgetall" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hash::hgetall); "hash" "2.0.0" "O(N) with N fields" "All fields of a hash with their values."
    "hkeys" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hash::hkeys); "hash" "2.0.0" "O(N) with N fields" "All fields of a hash."
    "hvals" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(hash::hvals); "hash" "2.0.0" "O(N) with N fields" "All values of a hash."
    "hrandfield" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(hash::hrandfield); "hash" "6.2.0" "O(log N) for each field" "Random fields of a hash."
    "hscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(hash::hscan); "hash" "2.8.0" "O(log N) for a step; O(N) with N fields for all" "Fields of a hash, step by step."
    "hexpire" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::hexpire); "hash" "7.4.0" "O(log N) for each field" "Sets the time to live of fields in seconds."
    "hpexpire" -6 "write fast" (1 1 1 "RW update") "" {"expires items"} Key, Some(hash_expiry::hpexpire); "hash" "7.4.0" "O(log N) for each field" "Sets the time to live of fields in milliseconds."
    "hexpireat" -6 "write fast" (1 1 1 "RW update") "" {"expires items timed"} Key, Some(hash_expiry::hexpireat); "hash" "7.4.0" "O(log N) for each field" "Sets when fields expire, in Unix seconds."
    "hpexpireat" -6 "write fast" (1 1 1 "RW update") "" {"expires items timed"} Key, Some(hash_expiry::hpexpireat); "hash" "7.4.0" "O(log N) for each field" "Sets when fields expire, in Unix milliseconds."
    "hpersist" -5 "write fast" (1 1 1 "RW update") "" {"items"} Key, Some(hash_expiry::hpersist); "hash" "7.4.0" "O(log N) for each field" "Takes the time to live of fields away."
    "httl" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::httl); "hash" "7.4.0" "O(log N) for each field" "Seconds that fields have left."
    "hpttl" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::hpttl); "hash" "7.4.0" "O(log N) for each field" "Milliseconds that fields have left."
    "hexpiretime" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::hexpiretime); "hash" "7.4.0" "O(log N) for each field" "When fields expire, in Unix seconds."
    "hpexpiretime" -5 "readonly fast" (1 1 1 "RO access") "" {"timed"} Key, Some(hash_expiry::hpexpiretime); "hash" "7.4.0" "O(log N) for each field" "When fields expire, in Unix milliseconds."
    "hgetdel" -5 "write fast" (1 1 1 "RW access delete") "" {"items"} Key, Some(hash_expiry::hgetdel); "hash" "8.0.0" "O(log N) for each field" "Deletes fields and answers their values."
    "hgetex" -5 "write fast" (1 1 1 "RW access") "" {"expiry_option items"} Key, Some(hash_expiry::hgetex); "hash" "8.0.0" "O(log N) for each field" "Values of fields, their time to live changed."
    "hsetex" -6 "write denyoom fast" (1 1 1 "RW insert") "" {"expiry_option items"} Key, Some(hash_expiry::hsetex); "hash" "8.0.0" "O(log N) for each field" "Sets fields, with conditions and a time to live if asked."

    // Lists.
    "lpush" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::lpush); "list" "1.0.0" "O(log N) for each item" "Adds items at the head of a list."
    "rpush" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::rpush); "list" "1.0.0" "O(log N) for each item" "Adds items at the tail of a list."
    "lpushx" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::lpushx); "list" "2.2.0" "O(log N) for each item" "Adds items at the head of a list that exists."
    "rpushx" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(list::rpushx); "list" "2.2.0" "O(log N) for each item" "Adds items at the tail of a list that exists."
    "lpop" -2 "write fast" (1 1 1 "RW access delete") "" {"pops"} Key, Some(list::lpop); "list" "1.0.0" "O(log N + M) with M items in the reply" "Takes items from the head of a list."
    "rpop" -2 "write fast" (1 1 1 "RW access delete") "" {"pops"} Key, Some(list::rpop); "list" "1.0.0" "O(log N + M) with M items in the reply" "Takes items from the tail of a list."
    "lmpop" -4 "write movablekeys" (2 0 1 "RW access delete", Counted) "" {"pops first_found"} Shard, Some(list::lmpop); "list" "7.0.0" "O(log N + M) with M items in the reply" "Takes items from the first list that has any; the keys must share a shard."
    "lmove" 5 "write denyoom" (1 2 1 "RW access delete" "RW insert") "" {"moves"} Shard, Some(list::lmove); "list" "6.2.0" "O(log N) with N items" "Moves an item from an end of one list to an end of another; the keys must share a shard."
    "rpoplpush" 3 "write denyoom" (1 2 1 "RW access delete" "RW insert") "" {"moves"} Shard, Some(list::rpoplpush); "list" "1.2.0" "O(log N) with N items" "Moves an item from the tail of one list to the head of another; the keys must share a shard."
    "llen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(list::llen); "list" "1.0.0" "O(1)" "Number of items of a list."
    "lindex" 3 "readonly" (1 1 1 "RO access") "" Key, Some(list::lindex); "list" "1.0.0" "O(log N) with N items" "The item at an index."
    "lset" 4 "write denyoom" (1 1 1 "RW update") "" Key, Some(list::lset); "list" "1.0.0" "O(log N) with N items" "Replaces the item at an index."
    "lrange" 4 "readonly" (1 1 1 "RO access") "" Key, Some(list::lrange); "list" "1.0.0" "O(log N + M) with M items in the reply" "The items between two indices."
    "ltrim" 4 "write" (1 1 1 "RW delete") "" Key, Some(list::ltrim); "list" "1.0.0" "O(log N) with N items" "Keeps only the items between two indices."
    "linsert" 5 "write denyoom" (1 1 1 "RW insert") "" {"sliced"} Key, Some(list::linsert); "list" "2.2.0" "O(N) with N items" "Inserts an item beside another."
    "lrem" 4 "write" (1 1 1 "RW delete") "" {"sliced"} Key, Some(list::lrem); "list" "1.0.0" "O(N) with N items" "Removes items that equal a value."
    "lpos" -3 "readonly" (1 1 1 "RO access") "" Key, Some(list::lpos); "list" "6.0.6" "O(N) with N items" "Indices of items that equal a value."

    // Sets.
    "sadd" -3 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(set::sadd); "set" "1.0.0" "O(log N) for each member" "Adds members to a set."
    "srem" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(set::srem); "set" "1.0.0" "O(log N) for each member" "Removes members of a set."
    "smove" 4 "write fast" (1 2 1 "RW access delete" "RW insert") "" {"moves"} Shard, Some(set::smove); "set" "1.0.0" "O(log N) with N members" "Moves a member to another set; the keys must share a shard."
    "scard" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(set::scard); "set" "1.0.0" "O(1)" "Number of members of a set."
    "sismember" 3 "readonly fast" (1 1 1 "RO") "" Key, Some(set::sismember); "set" "1.0.0" "O(log N) with N members" "Whether a set has a member."
    "smismember" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(set::smismember); "set" "6.2.0" "O(log N) for each member" "Whether a set has each of several members."
    "smembers" 2 "readonly" (1 1 1 "RO access") "" ["unordered"] Key, Some(set::smembers); "set" "1.0.0" "O(N) with N members" "All members of a set."
    "srandmember" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(set::srandmember); "set" "1.0.0" "O(log N) for each member" "Random members of a set."
    "spop" -2 "write fast" (1 1 1 "RW access delete") "" ["varies"] {"varies pops"} Key, Some(set::spop); "set" "1.0.0" "O(log N) for each member" "Takes random members from a set."
    "sscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(set::sscan); "set" "2.8.0" "O(log N) for a step; O(N) with N members for all" "Members of a set, step by step."
    "sunion" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(set::sunion); "set" "1.0.0" "O(N log N) with N members of all sets" "The members that any of the sets has; the keys must share a shard."
    "sinter" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(set::sinter); "set" "1.0.0" "O(M N log N) with M sets and N members of the smallest" "The members that all the sets have; the keys must share a shard."
    "sdiff" -2 "readonly" (1 -1 1 "RO access") "" ["unordered"] Shard, Some(set::sdiff); "set" "1.0.0" "O(M N log N) with M sets and N members of the first" "The members that only the first set has; the keys must share a shard."
    "sunionstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(set::sunionstore); "set" "1.0.0" "O(N log N) with N members of all sets" "Stores the result of SUNION; the keys must share a shard."
    "sinterstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(set::sinterstore); "set" "1.0.0" "O(M N log N) with M sets and N members of the smallest" "Stores the result of SINTER; the keys must share a shard."
    "sdiffstore" -3 "write denyoom" (1 -1 1 "OW update" "RO access") "" {"sliced"} Shard, Some(set::sdiffstore); "set" "1.0.0" "O(M N log N) with M sets and N members of the first" "Stores the result of SDIFF; the keys must share a shard."
    "sintercard" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(set::sintercard); "set" "7.0.0" "O(M N log N) with M sets and N members of the smallest" "How many members all the sets have; the keys must share a shard."

    // Sorted sets.
    "zadd" -4 "write denyoom fast" (1 1 1 "RW update") "" {"items"} Key, Some(sorted_set::zadd); "sorted-set" "1.2.0" "O(log N) for each named member, with N members" "Adds members, or changes their scores."
    "zincrby" 4 "write denyoom fast" (1 1 1 "RW access update") "" Key, Some(sorted_set::zincrby); "sorted-set" "1.2.0" "O(log N) with N members" "Adds to the score of a member."
    "zrem" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(sorted_set::zrem); "sorted-set" "1.2.0" "O(log N) for each named member, with N members" "Removes members."
    "zcard" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(sorted_set::zcard); "sorted-set" "1.2.0" "O(1)" "The number of members."
    "zscore" 3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zscore); "sorted-set" "1.2.0" "O(log N) with N members" "The score of a member."
    "zmscore" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zmscore); "sorted-set" "6.2.0" "O(log N) for each named member, with N members" "The scores of members."
    "zrank" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zrank); "sorted-set" "2.0.0" "O(log N) with N members" "The rank of a member, from the lowest score."
    "zrevrank" -3 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrank); "sorted-set" "2.0.0" "O(log N) with N members" "The rank of a member, from the highest score."
    "zcount" 4 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zcount); "sorted-set" "2.0.0" "O(log N) with N members" "The number of members between two scores."
    "zlexcount" 4 "readonly fast" (1 1 1 "RO access") "" Key, Some(sorted_set::zlexcount); "sorted-set" "2.8.9" "O(log N) with N members" "The number of members between two names."
    "zrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrange); "sorted-set" "1.2.0" "O(log N + M) with M of N members" "Members between two ranks, scores or names."
    "zrevrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrange); "sorted-set" "1.2.0" "O(log N + M) with M of N members" "Members between two ranks, highest first."
    "zrangebyscore" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrangebyscore); "sorted-set" "1.0.5" "O(log N + M) with M of N members" "Members between two scores."
    "zrevrangebyscore" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrangebyscore); "sorted-set" "2.2.0" "O(log N + M) with M of N members" "Members between two scores, highest first."
    "zrangebylex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrangebylex); "sorted-set" "2.8.9" "O(log N + M) with M of N members" "Members between two names."
    "zrevrangebylex" -4 "readonly" (1 1 1 "RO access") "" Key, Some(sorted_set::zrevrangebylex); "sorted-set" "2.8.9" "O(log N + M) with M of N members" "Members between two names, last first."
    "zrangestore" -5 "write denyoom" (1 2 1 "OW update" "RO access") "" {"sliced"} Shard, Some(sorted_set::zrangestore); "sorted-set" "6.2.0" "O(M log N) with M of N members" "Stores a range of members under another key."
    "zremrangebyrank" 4 "write" (1 1 1 "RW delete") "" Key, Some(sorted_set::zremrangebyrank); "sorted-set" "2.0.0" "O(M log N) with M of N members" "Removes the members between two ranks."
    "zremrangebyscore" 4 "write" (1 1 1 "RW delete") "" Key, Some(sorted_set::zremrangebyscore); "sorted-set" "1.2.0" "O(M log N) with M of N members" "Removes the members between two scores."
    "zremrangebylex" 4 "write" (1 1 1 "RW delete") "" Key, Some(sorted_set::zremrangebylex); "sorted-set" "2.8.9" "O(M log N) with M of N members" "Removes the members between two names."
    "zpopmin" -2 "write fast" (1 1 1 "RW access delete") "" {"pops"} Key, Some(sorted_set::zpopmin); "sorted-set" "5.0.0" "O(M log N) with M of N members" "Takes the members with the lowest scores."
    "zpopmax" -2 "write fast" (1 1 1 "RW access delete") "" {"pops"} Key, Some(sorted_set::zpopmax); "sorted-set" "5.0.0" "O(M log N) with M of N members" "Takes the members with the highest scores."
    "zmpop" -4 "write movablekeys" (2 0 1 "RW access delete", Counted) "" {"pops first_found"} Shard, Some(sorted_set::zmpop); "sorted-set" "7.0.0" "O(M log N) with M of N members" "Takes members from the first of some keys that has any."
    "zrandmember" -2 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(sorted_set::zrandmember); "sorted-set" "6.2.0" "O(M log N) with M of N members" "Members chosen at random."
    "zscan" -3 "readonly" (1 1 1 "RO access") "" ["varies"] Key, Some(sorted_set::zscan); "sorted-set" "2.8.0" "O(1) for a step; O(N) with N members for all" "Members and scores, step by step."
    "zunion" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zunion); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that any of some keys has."
    "zunionstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(sorted_set::zunionstore); "sorted-set" "2.0.0" "O(N log N) with N members of all keys" "Stores the members that any of some keys has."
    "zinter" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zinter); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that all of some keys have."
    "zinterstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(sorted_set::zinterstore); "sorted-set" "2.0.0" "O(N log N) with N members of all keys" "Stores the members that all of some keys have."
    "zintercard" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zintercard); "sorted-set" "7.0.0" "O(N log N) with N members of all keys" "Counts the members that all of some keys have."
    "zdiff" -3 "readonly movablekeys" (2 0 1 "RO access", Counted) "" Shard, Some(sorted_set::zdiff); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "The members that only the first of some keys has."
    "zdiffstore" -4 "write denyoom movablekeys" (1 1 1 "OW update" "RO access", StoreCounted) "" {"sliced"} Shard, Some(sorted_set::zdiffstore); "sorted-set" "6.2.0" "O(N log N) with N members of all keys" "Stores the members that only the first of some keys has."

    // Geo.
    "geoadd" -5 "write denyoom" (1 1 1 "RW update") "" {"items"} Key, Some(geo::geoadd); "geo" "3.2.0" "O(log N) for each named member, with N members" "Adds members with positions, or moves them."
    "geopos" -2 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geopos); "geo" "3.2.0" "O(log N) for each named member, with N members" "The positions of members."
    "geohash" -2 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geohash); "geo" "3.2.0" "O(log N) for each named member, with N members" "The positions of members as geohashes."
    "geodist" -4 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geodist); "geo" "3.2.0" "O(log N) with N members" "The distance between two members."
    "geosearch" -7 "readonly" (1 1 1 "RO access") "" Key, Some(geo::geosearch); "geo" "6.2.0" "O(N log N) with N members near the area" "The members in a circle, a box or a polygon."
    "geosearchstore" -8 "write denyoom" (1 2 1 "OW update" "RO access") "" {"sliced"} Shard, Some(geo::geosearchstore); "geo" "6.2.0" "O(N log N) with N members near the area" "Stores the members in a circle, a box or a polygon."
    "georadius" -6 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Radius(6)) "" {"sliced"} Shard, Some(geo::georadius); "geo" "3.2.0" "O(N log N) with N members near the area" "Lists or stores the members around a position."
    "georadius_ro" -6 "readonly" (1 1 1 "RO access") "" Key, Some(geo::georadius_ro); "geo" "3.2.10" "O(N log N) with N members near the area" "The members around a position."
    "georadiusbymember" -5 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Radius(5)) "" {"sliced"} Shard, Some(geo::georadiusbymember); "geo" "3.2.0" "O(N log N) with N members near the area" "Lists or stores the members around a member."
    "georadiusbymember_ro" -5 "readonly" (1 1 1 "RO access") "" Key, Some(geo::georadiusbymember_ro); "geo" "3.2.10" "O(N log N) with N members near the area" "The members around a member."

    // HyperLogLog and SORT.
    "pfadd" -2 "write denyoom fast" (1 1 1 "RW insert") "" {"items"} Key, Some(hyperloglog::pfadd); "hyperloglog" "2.8.9" "O(N) with N items" "Adds items to a HyperLogLog."
    "pfcount" -2 "readonly" (1 -1 1 "RW access") "" {"may_write"} Shard, Some(hyperloglog::pfcount); "hyperloglog" "2.8.9" "O(N) with N keys" "Estimates the number of distinct items in HyperLogLogs."
    "pfmerge" -2 "write denyoom" (1 -1 1 "RW access insert" "RO access") "" Shard, Some(hyperloglog::pfmerge); "hyperloglog" "2.8.9" "O(N) with N keys" "Adds the items of other HyperLogLogs to one."
    "pfdebug" 3 "write denyoom admin" (2 2 1 "RW access") "" Key, Some(hyperloglog::pfdebug); "hyperloglog" "2.8.9" "O(1)" "Shows or changes the encoding of a HyperLogLog."
    "pfselftest" 1 "admin" (0 0 0) "" {"stateless"} Session, None; "hyperloglog" "2.8.9" "O(1)" "Checks the encodings and the estimate of HyperLogLogs."
    "sort" -2 "write denyoom movablekeys" (1 1 1 "RO access" "OW update", Sort) "set sortedset list dangerous" {"sliced"} Shard, Some(sort::sort); "generic" "1.0.0" "O(N log N) with N elements" "Sorts a list, a set or a sorted set, and may store the result."
    "sort_ro" -2 "readonly movablekeys" (1 1 1 "RO access", Sort) "set sortedset list dangerous" Key, Some(sort::sort_ro); "generic" "7.0.0" "O(N log N) with N elements" "Sorts a list, a set or a sorted set."

    // Values in parts.
    "dumppart" 3 "readonly" (1 1 1 "RO access") "keyspace" Key, Some(parts::dump_part); "generic" "7.2.0" "O(log N)" "A part of a value of any size, for gridkv-node export."
    "restorepart" -4 "write denyoom" (1 1 1 "RW access update") "keyspace dangerous" Key, Some(parts::restore_part); "generic" "7.2.0" "O(log N) for each element" "Writes a part of a collection, for gridkv-node import."

    // Streams.
    "xadd" -5 "write denyoom fast" (1 1 1 "RW update") "" ["varies"] {"varies sliced"} Key, Some(stream::xadd); "stream" "5.0.0" "O(log N)" "Appends an entry to a stream, and may trim it."
    "xlen" 2 "readonly fast" (1 1 1 "RO") "" Key, Some(stream::xlen); "stream" "5.0.0" "O(log N)" "The number of entries of a stream."
    "xrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(stream::xrange); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries between two IDs."
    "xrevrange" -4 "readonly" (1 1 1 "RO access") "" Key, Some(stream::xrevrange); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries between two IDs, the newest first."
    "xdel" -3 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(stream::xdel); "stream" "5.0.0" "O(log N) for each entry" "Removes entries by their IDs."
    "xtrim" -4 "write" (1 1 1 "RW delete") "" ["varies"] {"sliced"} Key, Some(stream::xtrim); "stream" "5.0.0" "O(log N)" "Removes the oldest entries."
    "xsetid" -3 "write denyoom fast" (1 1 1 "RW update") "" Key, Some(stream::xsetid); "stream" "5.0.0" "O(log N)" "Sets the last ID and the counters of a stream."
    "xread" -4 "readonly blocking movablekeys" (1 0 1 "RO access", Streams(1)) "blocking" Shard, Some(stream::xread); "stream" "5.0.0" "O(log N + M) with M entries returned" "The entries after an ID, of one stream or several."
    "xreadgroup" -7 "write blocking movablekeys" (1 0 1 "RO access", Streams(4)) "blocking" {"varies sliced"} Shard, Some(stream::xreadgroup); "stream" "5.0.0" "O(log N) for each entry" "Delivers new entries, or its pending ones, to a consumer of a group."
    "xack" -4 "write fast" (1 1 1 "RW update") "" {"items"} Key, Some(stream::xack); "stream" "5.0.0" "O(log N) for each entry" "Acknowledges pending entries."
    "xpending" -3 "readonly" (1 1 1 "RO access") "" ["varies"] {"timed"} Key, Some(stream::xpending); "stream" "5.0.0" "O(log N) for each entry" "The entries that a group has delivered and nobody has acknowledged."
    "xclaim" -6 "write fast" (1 1 1 "RW update") "" ["varies"] {"varies items"} Key, Some(stream::xclaim); "stream" "5.0.0" "O(log N) for each entry" "Gives pending entries to another consumer."
    "xautoclaim" -6 "write fast" (1 1 1 "RW delete") "" ["varies"] {"varies sliced"} Key, Some(stream::xautoclaim); "stream" "6.2.0" "O(log N) for each entry" "Finds idle pending entries, and gives them to a consumer."
    "xgroup" -2 "" (0 0 0) "" Session, None; "stream" "5.0.0" "Depends on the subcommand." "Container of the commands about consumer groups."
    "xgroup|create" -5 "write denyoom" (2 2 1 "RW insert") "" Key, Some(stream::create); "stream" "5.0.0" "O(log N)" "Creates a group."
    "xgroup|setid" -5 "write" (2 2 1 "RW update") "" Key, Some(stream::set_id); "stream" "5.0.0" "O(log N)" "Sets after which ID a group goes on."
    "xgroup|destroy" 4 "write" (2 2 1 "RW delete") "" {"sliced"} Key, Some(stream::destroy); "stream" "5.0.0" "O(log N)" "Removes a group, with its consumers and pending entries."
    "xgroup|createconsumer" 5 "write denyoom" (2 2 1 "RW insert") "" Key, Some(stream::create_consumer); "stream" "6.2.0" "O(log N)" "Adds a consumer to a group."
    "xgroup|delconsumer" 5 "write" (2 2 1 "RW delete") "" {"sliced"} Key, Some(stream::delete_consumer); "stream" "5.0.0" "O(log N) for each entry" "Removes a consumer and its pending entries."
    "xgroup|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "stream" "5.0.0" "O(1)" "Prints this help."
    "xinfo" -2 "" (0 0 0) "" Session, None; "stream" "5.0.0" "Depends on the subcommand." "Container of the commands that describe streams."
    "xinfo|stream" -3 "readonly" (2 2 1 "RO access") "" {"timed"} Key, Some(stream::info_stream); "stream" "5.0.0" "O(log N + M) with M entries returned" "The counters of a stream, and with FULL its entries and groups."
    "xinfo|groups" 3 "readonly" (2 2 1 "RO access") "" Key, Some(stream::info_groups); "stream" "5.0.0" "O(log N) for each group" "The groups of a stream."
    "xinfo|consumers" 4 "readonly" (2 2 1 "RO access") "" ["varies"] {"timed"} Key, Some(stream::info_consumers); "stream" "5.0.0" "O(log N) for each consumer" "The consumers of a group."
    "xinfo|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "stream" "5.0.0" "O(1)" "Prints this help."

    // Mirrors and exports.
    "applyedits" -3 "write" (1 1 1 "RW access update") "keyspace dangerous" {"sliced"} Key, Some(super::mirror::applyedits); "generic" "7.2.0" "O(log N) for each edit" "Writes changes of a collection to a mirror, for the Rust library."
    "scancluster" 1 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "Lets the scans of this connection cover the whole cluster."

    // Blocking. The functions do not wait.
    "blpop" -3 "write blocking" (1 -2 1 "RW access delete") "blocking" {"first_found"} Shard, Some(list::blpop); "list" "2.0.0" "O(N) with N keys" "Takes the first item of the first list that has any, or waits for one."
    "brpop" -3 "write blocking" (1 -2 1 "RW access delete") "blocking" {"first_found"} Shard, Some(list::brpop); "list" "2.0.0" "O(N) with N keys" "Takes the last item of the first list that has any, or waits for one."
    "blmpop" -5 "write blocking movablekeys" (3 0 1 "RW access delete", Counted) "blocking" {"pops first_found"} Shard, Some(list::blmpop); "list" "7.0.0" "O(N + M) with N keys and M items in the reply" "Takes items from the first list that has any, or waits for some."
    "blmove" 6 "write denyoom blocking" (1 2 1 "RW access delete" "RW insert") "blocking" {"moves"} Shard, Some(list::blmove); "list" "6.2.0" "O(log N) with N items" "Moves an item from one list to another, or waits for one."
    "brpoplpush" 4 "write denyoom blocking" (1 2 1 "RW access delete" "RW insert") "blocking" {"moves"} Shard, Some(list::brpoplpush); "list" "2.2.0" "O(log N) with N items" "Moves an item from the tail of one list to the head of another, or waits for one."
    "bzpopmin" -3 "write blocking fast" (1 -2 1 "RW access delete") "blocking" {"first_found"} Shard, Some(sorted_set::bzpopmin); "sorted-set" "5.0.0" "O(log N) with N members" "Takes the member with the lowest score, or waits for one."
    "bzpopmax" -3 "write blocking fast" (1 -2 1 "RW access delete") "blocking" {"first_found"} Shard, Some(sorted_set::bzpopmax); "sorted-set" "5.0.0" "O(log N) with N members" "Takes the member with the highest score, or waits for one."
    "bzmpop" -5 "write blocking movablekeys" (3 0 1 "RW access delete", Counted) "blocking" {"pops first_found"} Shard, Some(sorted_set::bzmpop); "sorted-set" "7.0.0" "O(M log N) with M of N members" "Takes members from the first sorted set that has any, or waits for some."
    "client|unblock" -3 "admin noscript loading stale" (0 0 0) "connection" Node, None; "connection" "5.0.0" "O(N) with N blocked clients" "Ends the wait of a client's blocking command."
    "client|pause" -3 "admin noscript loading stale" (0 0 0) "connection" {"audited"} Node, None; "connection" "3.0.0" "O(1)" "Holds back the writes of clients, or all their commands, for a time."
    "client|unpause" 2 "admin noscript loading stale" (0 0 0) "connection" {"audited"} Node, None; "connection" "6.2.0" "O(N) with N paused clients" "Ends a pause."

    // Messages.
    "subscribe" -2 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Listens to channels."
    "unsubscribe" -1 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Stops listening to some channels, or to all."
    "psubscribe" -2 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Listens to patterns of channels."
    "punsubscribe" -1 "pubsub noscript loading stale no_multi" (0 0 0) "pubsub" {"subscribes listens of_sentinel"} Session, None; "pubsub" "2.0.0" "O(log N) for each name" "Stops listening to some patterns of channels, or to all."
    "ssubscribe" -2 "pubsub noscript loading stale no_multi" (1 -1 1 "not_key") "pubsub" {"subscribes listens"} Session, None; "pubsub" "7.0.0" "O(log N) for each name" "Listens to sharded channels."
    "sunsubscribe" -1 "pubsub noscript loading stale no_multi" (1 -1 1 "not_key") "pubsub" {"subscribes listens"} Session, None; "pubsub" "7.0.0" "O(log N) for each name" "Stops listening to some sharded channels, or to all."
    "publish" 3 "pubsub loading stale fast" (0 0 0) "pubsub" {"deferred publishes may_write"} Node, None; "pubsub" "2.0.0" "O(N + M) with N receivers and M patterns" "Sends a message to the subscribers of a channel."
    "spublish" 3 "pubsub loading stale fast" (1 1 1 "not_key") "pubsub" {"deferred publishes may_write"} Node, None; "pubsub" "7.0.0" "O(N) with N receivers" "Sends a message to the subscribers of a sharded channel."
    "pubsub" -2 "" (0 0 0) "" Session, None; "pubsub" "2.8.0" "Depends on the subcommand." "Container of the commands that describe subscriptions."
    "pubsub|channels" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "2.8.0" "O(N) with N channels" "The channels that have subscribers."
    "pubsub|numsub" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "2.8.0" "O(log N) for each channel" "How many subscribers some channels have."
    "pubsub|numpat" 2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "2.8.0" "O(1)" "How many patterns have subscribers."
    "pubsub|shardchannels" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "7.0.0" "O(N) with N channels" "The sharded channels that have subscribers."
    "pubsub|shardnumsub" -2 "pubsub loading stale" (0 0 0) "pubsub" {"deferred"} Node, None; "pubsub" "7.0.0" "O(log N) for each channel" "How many subscribers some sharded channels have."
    "pubsub|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "pubsub" "6.2.0" "O(1)" "Prints this help."
    "monitor" 1 "admin noscript loading stale no_multi" (0 0 0) "" {"listens"} Session, None; "server" "1.0.0" "O(1)" "Shows the commands that clients send to this node."
    "client|tracking" -3 "noscript loading stale no_multi" (0 0 0) "connection" Node, None; "connection" "6.0.0" "O(1)" "Tells this connection when keys change that it may have cached."
    "client|caching" 3 "noscript loading stale allow_busy" (0 0 0) "connection" {"listens"} Session, None; "connection" "6.0.0" "O(1)" "Says whether the keys of the next command are tracked."
    "client|getredir" 2 "noscript loading stale allow_busy" (0 0 0) "connection" {"listens"} Session, None; "connection" "6.0.0" "O(1)" "The client that gets the invalidations of this connection."
    "client|trackinginfo" 2 "noscript loading stale" (0 0 0) "connection" {"listens"} Session, None; "connection" "6.2.0" "O(1)" "How this connection tracks keys."

    // Scripts.
    "eval" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "2.6.0" "Depends on the script." "Runs a Lua script."
    "evalsha" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "2.6.0" "Depends on the script." "Runs a Lua script that the node knows."
    "eval_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the script." "Runs a Lua script that may only read."
    "evalsha_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the script." "Runs a known Lua script that may only read."
    "script" -2 "" (0 0 0) "" Session, None; "scripting" "2.6.0" "Depends on the subcommand." "Container of the commands about scripts."
    "script|load" 3 "noscript stale" (0 0 0) "scripting" [">all_nodes <all_succeeded"] Node, None; "scripting" "2.6.0" "O(N) with N bytes" "Has all nodes keep a script, and answers its hash."
    "script|exists" -3 "noscript stale" (0 0 0) "scripting" [">all_shards <agg_logical_and"] {"deferred"} Node, None; "scripting" "2.6.0" "O(N) with N hashes" "Whether this node knows scripts."
    "script|flush" -2 "noscript stale" (0 0 0) "scripting" [">all_nodes <all_succeeded"] Node, None; "scripting" "2.6.0" "O(N) with N scripts" "Has all nodes forget all scripts."
    "script|kill" 2 "noscript allow_busy" (0 0 0) "scripting" [">all_shards <one_succeeded"] Node, None; "scripting" "2.6.0" "O(1)" "Ends the scripts that run on other cores, and undoes their changes."
    "script|show" 3 "noscript stale" (0 0 0) "scripting" Node, None; "scripting" "7.2.0" "O(N) with N bytes" "The text of a known script."
    "script|help" 2 "loading stale" (0 0 0) "scripting" {"stateless"} Session, None; "scripting" "5.0.0" "O(1)" "Prints this help."
    "fcall" -3 "noscript stale movablekeys skip_monitor no_mandatory_keys" (0 0 0 "RW access update", Script) "scripting" {"may_write"} Node, None; "scripting" "7.0.0" "Depends on the function." "Runs a function of a library."
    "fcall_ro" -3 "noscript stale movablekeys readonly skip_monitor no_mandatory_keys" (0 0 0 "RO access", Script) "scripting" Node, None; "scripting" "7.0.0" "Depends on the function." "Runs a function that may only read."
    "function" -2 "" (0 0 0) "" Session, None; "scripting" "7.0.0" "Depends on the subcommand." "Container of the commands about libraries of functions."
    "function|load" -3 "write denyoom noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of code; on disk, of all libraries" "Adds or replaces a library, on all nodes."
    "function|delete" 3 "write noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(1); on disk, O(N) with N bytes of all libraries" "Removes a library."
    "function|flush" -2 "write noscript" (0 0 0) "scripting" [">all_shards <all_succeeded"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "Removes all libraries."
    "function|restore" -3 "write denyoom noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of code; on disk, of all libraries" "Adds the libraries of a dump."
    "function|dump" 2 "noscript" (0 0 0) "scripting" Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "All libraries, in the format of Redis."
    "function|list" -2 "noscript" (0 0 0) "scripting" ["unordered"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "The libraries and their functions."
    "function|stats" 2 "noscript allow_busy" (0 0 0) "scripting" ["varies >all_shards <special"] Node, None; "scripting" "7.0.0" "O(1)" "The numbers of libraries and functions."
    "function|kill" 2 "noscript allow_busy" (0 0 0) "scripting" [">all_shards <one_succeeded"] Node, None; "scripting" "7.0.0" "O(N) with N bytes of all libraries" "The same as SCRIPT KILL."
    "function|help" 2 "loading stale" (0 0 0) "scripting" {"stateless"} Session, None; "scripting" "7.0.0" "O(1)" "Prints this help."

    "memory|malloc-stats" 2 "loading" (0 0 0) "" ["varies >all_shards <special"] Node, None; "server" "4.0.0" "O(1)" "The memory that holds the data, in words."
    "client|ordered" 3 "noscript loading stale" (0 0 0) "connection" Session, None; "connection" "7.2.0" "O(1)" "Whether this connection's pipelines keep their order across keys: on, off, default."

    // Sentinel.
    "sentinel" -2 "" (0 0 0) "" {"of_sentinel"} Session, None; "sentinel" "2.8.4" "Depends on the subcommand." "Container of the commands with which clients of Redis Sentinel find a node."
    "sentinel|get-master-addr-by-name" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "The address of a node that is ready."
    "sentinel|masters" 2 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Describes that node, in a list of one."
    "sentinel|master" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Describes that node."
    "sentinel|replicas" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "5.0.0" "O(N) with N nodes" "Describes all nodes but that one."
    "sentinel|slaves" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.0" "O(N) with N nodes" "The same as REPLICAS."
    "sentinel|sentinels" 3 "noscript loading stale" (0 0 0) "connection" {"deferred of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Describes all nodes but this one."
    "sentinel|help" 2 "loading stale" (0 0 0) "" {"stateless of_sentinel"} Session, None; "sentinel" "6.2.0" "O(1)" "Prints this help."

    "xdelex" -5 "write fast" (1 1 1 "RW delete") "" {"items"} Key, Some(stream::xdelex); "stream" "8.2.0" "O(log N) for each entry and group" "Removes entries, with regard to the groups that need them."
    "xackdel" -6 "write fast" (1 1 1 "RW update delete") "" {"items"} Key, Some(stream::xackdel); "stream" "8.2.0" "O(log N) for each entry and group" "Acknowledges pending entries, and removes them."
    "swapdb" 3 "write fast" (0 0 0) "keyspace dangerous" {"all_shards coordinated"} Node, None; "server" "4.0.0" "O(N) with N keys" "Exchanges the keys of two databases."
    "save" 1 "admin noscript no_async_loading no_multi" (0 0 0) "" {"audited"} Node, None; "server" "1.0.0" "O(N) with N keys" "Has each core take a snapshot, and waits for that."
    "restore-asking" -4 "write denyoom asking" (1 1 1 "OW update") "keyspace dangerous" {"fills sliced timed"} Key, Some(dump::restore); "server" "3.0.0" "O(N) with the length of the value" "RESTORE, as MIGRATE of a Redis Cluster sends it."

    "sentinel|primaries" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as MASTERS."
    "sentinel|primary" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as MASTER."
    "sentinel|get-primary-addr-by-name" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as GET-MASTER-ADDR-BY-NAME."
    "sentinel|myid" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "6.2.0" "O(N) with N nodes" "The id under which other nodes list this one."
    "sentinel|ckquorum" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Whether enough voters run for a failover."
    "sentinel|is-master-down-by-addr" 6 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Whether the master has this address, and is down."
    "sentinel|is-primary-down-by-addr" 6 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "8.0.0" "O(N) with N nodes" "The same as IS-MASTER-DOWN-BY-ADDR."
    "sentinel|pending-scripts" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "No scripts: a failover runs none."
    "sentinel|info-cache" -2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "3.2.0" "O(N) with N nodes" "The role of each node, in the form of INFO."
    "sentinel|reset" 3 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Counts the masters that match; no node needs to be forgotten."
    "sentinel|flushconfig" 2 "noscript loading stale" (0 0 0) "connection" {"of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Accepted; there is no file to write."
    "sentinel|failover" -3 "admin noscript loading stale" (0 0 0) "" {"audited of_sentinel"} Node, None; "sentinel" "2.8.4" "O(N) with N nodes" "Sends the clients to the next node that is ready."
    "module" -2 "" (0 0 0) "" Session, None; "server" "4.0.0" "Depends on the subcommand." "Container of the commands about modules."
    "module|list" 2 "admin noscript" (0 0 0) "" ["unordered"] {"stateless"} Session, None; "server" "4.0.0" "O(1)" "An empty list: there are no modules."
    "module|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "5.0.0" "O(1)" "Prints this help."
    "commandlog" -2 "" (0 0 0) "" Session, None; "server" "8.1.0" "Depends on the subcommand." "Container of Valkey's commands about slow and large requests."
    "commandlog|get" 4 "admin loading stale" (0 0 0) "" [">all_nodes varies"] Node, None; "server" "8.1.0" "O(N) with N entries" "The latest entries of a log."
    "commandlog|len" 3 "admin loading stale" (0 0 0) "" [">all_nodes <agg_sum varies"] Node, None; "server" "8.1.0" "O(1)" "How many entries a log has."
    "commandlog|reset" 3 "admin loading stale" (0 0 0) "" [">all_nodes <all_succeeded"] {"audited"} Node, None; "server" "8.1.0" "O(N) with N entries" "Empties a log."
    "commandlog|help" 2 "loading stale" (0 0 0) "" {"stateless"} Session, None; "server" "8.1.0" "O(1)" "Prints this help."
};

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes send each other the index of a row, also to those of the releases.
    #[test]
    fn released_rows_keep_their_places() {
        let names: Vec<_> = SPECS[..362].iter().map(|spec| spec.name).collect();
        let sum = names.join(" ").bytes().fold(0u32, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte.into()));
        assert_eq!(sum, 3860274084, "a new row belongs at the end of the table");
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
