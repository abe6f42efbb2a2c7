//! How the commands of the table differ from those of Redis, and the test that makes `docs/COMMANDS.md` of it.
//!
//! Each command stands in [`AS_IN_REDIS`] or in [`DIFFERENCES`], so whoever adds one must decide which is true. Names
//! are those of the table, separated by blanks. A container covers its subcommands.
//!
//! Not here: bounds on sizes and counts (`docs/LIMITS.md`), and commands that GridKV lacks ([`super::absent`]).

use std::fs;

use super::absent::ABSENT;
use super::table::SPECS;
use super::{Route, Spec};

/// Commands with no known difference from Redis or Valkey on a standalone node.
const AS_IN_REDIS: &str = "\
    hdel hexists hexpire hexpireat hexpiretime hget hgetall hgetdel hgetex hincrby hkeys hmget hmset hpersist \
    hpexpire hpexpireat hpexpiretime hpttl hset hsetex hsetnx hstrlen httl hvals lindex linsert llen lpop lpos lpush \
    lpushx lrange lrem lset ltrim rpop rpush rpushx sadd scard sismember smembers smismember spop srem \
    append bitcount bitfield bitfield_ro bitpos client|getname client|id client|setinfo client|setname dbsize decr \
    decrby delex delifeq digest discard echo expire expireat expiretime flushall flushdb get getbit getdel getex \
    getrange getset incr incrby keys lastsave move multi object|refcount persist pexpire pexpireat pexpiretime ping \
    psetex pttl quit randomkey reset role set setbit setex setnx setrange strlen substr time ttl type unwatch \
    geoadd geodist geohash geopos georadius_ro georadiusbymember_ro pfselftest zadd zcard zcount zincrby zlexcount \
    zmscore zpopmax zpopmin zrank zrem zremrangebylex zremrangebyrank zremrangebyscore zrevrange zrevrank \
    restore-asking xack xackdel xdel xdelex xgroup xlen xpending xrange xrevrange xsetid";

const JSON_COMMANDS: &str = "\
    json.arrappend json.arrindex json.arrinsert json.arrlen json.arrpop json.arrtrim json.clear json.debug json.del \
    json.forget json.get json.merge json.mget json.mset json.numincrby json.nummultby json.numpowby json.objkeys \
    json.objlen json.resp json.set json.strappend json.strlen json.toggle json.type";

/// Commands, and how they differ on every node.
#[rustfmt::skip]
const DIFFERENCES: &[(&str, &str)] = &[
    ("publish spublish pubsub", "Count the subscribers of the whole cluster. A sharded channel is no key, and every node serves it. See [MESSAGES](MESSAGES.md)."),
    ("subscribe psubscribe ssubscribe unsubscribe punsubscribe sunsubscribe monitor", "Refused in a transaction. `MONITOR` shows the commands of one when they are queued."),
    ("client|tracking client|caching client|getredir client|trackinginfo", "May invalidate [more keys](MESSAGES.md#client-side-caching). `CLIENT TRACKING` is refused in a transaction."),
    (ONE_SHARD, "Atomic over any keys, also in a cluster. A [leaderless one](TRANSACTIONS.md#clusters-without-spanning-transactions) needs them in one shard."),
    ("mget mset msetex del unlink exists touch", "Atomic over any keys, unless they [run in parts](TRANSACTIONS.md#transactions-in-parts). `MSETEX` with `NX` or `XX` never does, like `MSETNX`."),
    ("exec watch", "Atomic over any keys, also in a cluster; [TRANSACTIONS](TRANSACTIONS.md) has the exceptions. `-OOM` comes at `EXEC`, not when a command is queued. A leaderless cluster does not notice that a watched key was created and deleted again."),
    ("eval evalsha eval_ro evalsha_ro script fcall fcall_ro function", "Run on Luau. A script that exceeds its time or memory limit is rolled back; no client gets `-BUSY`. [SCRIPTS](SCRIPTS.md#differences-from-rediss-lua) lists each difference from Redis's Lua. A function [cannot count](SCRIPTS.md#variables-of-a-library) in its library's variables."),
    ("auth hello client|reply", "Refused inside `MULTI`; `CLIENT REPLY` only if it would turn replies off or on."),
    ("rename renamenx", "At the memory limit, longer names may exceed it by a sixteenth in all; if the two names belong to different cores, the command is refused there."),
    ("incrbyfloat increx hincrbyfloat", "Fractions are decimal: 1000 + 1.8 is 1001.8. Beyond ±1.7e19 they are 64-bit floats. Hexadecimal numbers are refused."),
    ("scan", "A step looks at 10,000 keys at most, whatever `COUNT` says. An unknown `TYPE` matches no key. A cursor has 10 digits at most, or 14 once keys have moved between groups."),
    ("dump restore", "Exchange all types with Redis and Valkey, and JSON and Bloom filters with Redis 8, but no other values of modules. A hash whose fields expire is dumped for Valkey 9 only, and [a stream with a value of one of three lengths](MOVING.md#streams-that-need-the-format-of-their-server) for Valkey 9.1 only. `IDLETIME` and `FREQ` have no effect."),
    ("bf.reserve bf.add bf.madd bf.insert bf.exists bf.mexists bf.card bf.info bf.debug bf.scandump bf.loadchunk", "A filter has at most `max_value` bytes, and takes memory as it fills. See [BLOOM](BLOOM.md#differences-from-redis)."),
    ("hscan sscan zscan", "A step looks at 2,048 elements at most, whatever `COUNT` says. A cursor has 8 digits at most."),
    ("hrandfield srandmember zrandmember", "A negative count is refused if its repetitions would make the reply longer than about 256 MiB."),
    ("hlen", "Never counts an expired field."),
    ("smove", "Refused at the memory limit, like `SADD`."),
    ("object|encoding", "For a string it follows from the value alone. A collection has Redis's name for a small or a large one, and changes between them at the sizes that `CONFIG GET *-max-*` shows."),
    ("object|idletime", "Is [coarse](CACHE.md#idle-keys): it is never too long, but may be five minutes too short, and begins at 0 after a restart or a failover."),
    ("object|freq", "Under an LFU policy, the use count from 0 to 7. Under others it is no error: the accesses per second of a [hot key](CACHE.md#hot-keys), or 0."),
    (SHARD_BY_SHARD, "In a cluster, waiting clients are served [after a batch of commands](BLOCKING.md#order), not after each."),
    ("client|pause client|unpause", "Apply to [all nodes of one server](CONNECT.md#one-server). `CLIENT UNPAUSE` also ends a pause of `ALL`."),
    ("client|unblock", "Does not end `WAIT`, `WAITAOF` or `CHANGES`."),
    ("xadd xtrim", "`~` removes blocks of 100 entries, whatever their size. No `IDMP` or `IDMPAUTO`."),
    (JSON_COMMANDS, "As in Redis 8.0, within [limits and with a few differences](JSON.md#differences-from-redis)."),
    ("swapdb", "Moves each key of both databases, while other clients wait. It is refused if they have [too much data](LIMITS.md#swapdb)."),
    ("sentinel", "With a setting about Sentinel, every node [answers as one](CONNECT.md#sentinel-clients), and takes writes. Fields about pings and offsets are 0."),
    ("module", "Lists `ReJSON`, `bf` and `search`, which are built in."),
    ("ft.create ft.alter ft.dropindex ft.drop ft.aliasadd ft.aliasupdate ft.aliasdel ft._list ft.info ft.search ft.aggregate ft.cursor ft.tagvals ft.explain ft.explaincli ft.profile ft.get ft.mget ft.del ft.config ft.synupdate ft.syndump", "Refused in a transaction, in a script, and outside database 0. A query waits for an index that is being built. See [SEARCH](SEARCH.md)."),
    ("commandlog", "The log `slow` is that of `SLOWLOG`. Those of large requests and replies are turned off, and empty."),
    ("xreadgroup xclaim xautoclaim", "At the memory limit, a new consumer gets `-OOM`, and so may a call for more than 1,024 entries. `XREADGROUP … CLAIM` looks at all pending entries of the group, and does so every 200 ms for a consumer that waits."),
    ("xinfo", "`radix-tree-keys` and `radix-tree-nodes` follow from the length alone."),
    ("select", "At most 255 databases."),
    ("hello info", "Report Redis 8.4.0, or the setting `redis_version`; `INFO` adds `gridkv_version`. The mode is `standalone`. With `--server-mode auto` it is `cluster`, unless the node has `--peer-listen none` or rules in the setting `together`; on the ports of `--core-ports` it always is. Fields about features that GridKV lacks are 0 or missing."),
    ("client|list client|info client|kill", "`LIST` filters by `TYPE` and `ID` only, `KILL` also by `ADDR`, `LADDR`, `USER`, `MAXAGE` and `SKIPME`. Most fields about buffers are always 0."),
    ("client|no-evict client|no-touch asking readonly readwrite", "Accepted, without effect."),
    ("client|consistency", "Only in GridKV. Sets the connection's [consistency level](CONSISTENCY.md)."),
    ("client|ordered", "Only in GridKV. Keeps the [order of a pipeline](CONSISTENCY.md#the-order-of-a-pipeline) across keys."),
    ("scancluster", "Only in GridKV. Until `RESET`, this connection's [scans](CONSISTENCY.md#scans) cover the whole cluster, whatever the setting and the port."),
    ("dumppart restorepart", "Only in GridKV. [`export` and `import`](MOVING.md) move values of any size with them."),
    ("delprefix", "Only in GridKV. `DELPREFIX prefix` deletes all keys of the database with that prefix, in the whole cluster, and returns their number. The prefix is no pattern, and must not be empty. [Not atomic](CONSISTENCY.md#scans)."),
    ("applyedits", "Only in GridKV. The library writes the [change feed](FEED.md) to a mirror with it."),
    ("sync replconf", "Only for [`redis-cli --rdb`](BACKUPS.md#an-rdb-file-with-redis-cli): no changes follow the file, and a server that wants to be a replica is refused."),
    ("dumpall toolreport", "Only in GridKV. [`gridkv-node backup`](BACKUPS.md) reads all keys with the first. With the second, it and `export --follow` report to [monitoring](MONITORING.md)."),
    ("changes", "Only in GridKV. Reads the [change feed](FEED.md)."),
    ("cluster", "Needs `--server-mode auto` or `--core-ports`. Every node serves every key: no `MOVED` or `ASK`. All nodes are listed as masters, and `LINKS` is empty. `GRIDKV` carries the [admin commands](CONFIGURATION.md); its `BACKUP` and `HOTKEYS` work on every node."),
    ("acl", "See [USERS](USERS.md)."),
    ("command", "`DOCS` lists no arguments, and key specs have no `notes`. `INFO` answers as Valkey 9.1 does, with three exceptions: every command that `MULTI` refuses has the flag `no_multi`, `REPLICAOF` has `loading`, and `FUNCTION LOAD`, `DELETE` and `RESTORE` have no tips, because one node serves the cluster. `GETKEYS` refuses a line with a wrong number of keys, and names only the last target of `GEORADIUS`."),
    ("config", "Has only the parameters that `CONFIG GET *` lists; [REDIS_CONF](REDIS_CONF.md#config-set) says what `SET` does with each. `requirepass` reads as `(redacted)`. `maxmemory-clients` takes no percentage. A `listpack` holds 8,000 bytes in all, which the `…-value` parameters show. `REWRITE` is refused."),
    ("save bgsave bgrewriteaof", "All take a snapshot of this node, and only the client of `SAVE` waits; refused without [data on disk](DURABILITY.md). No `CANCEL`."),
    ("shutdown", "With data on disk, `NOSAVE` has no effect. Without, `SAVE` is refused unless `FORCE` is given."),
    ("replicaof slaveof", "Follow a Redis or Valkey server until the next restart, never a GridKV node: see [MOVING](MOVING.md)."),
    ("wait waitaof", "Also end within a second after the client has closed its sending side."),
    ("waitaof", "Starts a sync, whatever `fsync` says. `numlocal` needs [data on disk](DURABILITY.md). Inside `MULTI` it may report fewer copies than there are."),
    ("zscore", "The score `-0` is stored as `0`."),
    ("zrange zrangestore zrangebyscore zrevrangebyscore zrangebylex zrevrangebylex", "A negative offset of `LIMIT` selects nothing; in Valkey that depends on the encoding."),
    ("sort sort_ro", "Patterns may name any keys; in an older or leaderless cluster only those with the hash tag of the sorted key. They read at most 256 MiB, and the clients of one core wait meanwhile. `ALPHA` compares bytes, in any locale."),
    ("geosearch geosearchstore", "`BYPOLYGON` finds all points of a polygon that spans much of the earth; Valkey misses some."),
    ("pfcount", "Never changes the string: it computes the count each time."),
    ("pfadd pfdebug", "A HyperLogLog becomes dense beyond 3000 bytes; there is no setting for that, and no `PFDEBUG SIMD`."),
    ("slowlog latency", "`LATENCY` has only the events `command` and `fast-command`. A node without a cluster records a plain `GET` or `SET` only if `slowlog-log-slower-than` is 0."),
    ("memory", "In `STATS`, `total.allocated` counts the data and its hash tables, and `overhead.total` those tables. All databases share them, so `db.0` has its part by the number of keys. `peak.allocated` is the most resident memory of the whole process, as is `used_memory_peak` in `INFO`. Fields about features that GridKV lacks are 0. `USAGE` is exact and ignores `SAMPLES`."),
    ("debug", "Only `CHANGE-REPL-ID` (no effect), `OBJECT`, `PROTOCOL`, `SET-ACTIVE-EXPIRE` and `SLEEP`, which delays only its own connection."),
];

/// The commands with [`Route::Shard`], except MOVE: a key has the same shard in all databases.
const ONE_SHARD: &str = "json.mget json.mset \
    msetnx bitop lcs rename renamenx copy \
    zrangestore zmpop zunion zunionstore zinter zinterstore zintercard zdiff zdiffstore \
    geosearchstore georadius georadiusbymember pfcount pfmerge sort \
    lmpop lmove rpoplpush smove sunion sinter sdiff sunionstore sinterstore sdiffstore sintercard blmove brpoplpush";
/// Those with that route that are served shard by shard.
const SHARD_BY_SHARD: &str = "blpop brpop blmpop bzpopmin bzpopmax bzmpop xread xreadgroup";

/// Commands, and how else they differ in a cluster.
#[rustfmt::skip]
const IN_A_CLUSTER: &[(&str, &str)] = &[
    ("scan keys dbsize randomkey", "Cover the whole cluster, unless `--scan-scope` [chooses otherwise](CONSISTENCY.md#scans). On a port for clients of Redis Cluster (one of `--core-ports`; without those, the client port with `--server-mode auto`), all but `RANDOMKEY` cover that port's slots."),
    ("flushall flushdb", "Empty the whole cluster, [as a rule in one step](CACHE.md#emptying-the-cache); after `-UNKNOWN` some keys may be left. A leaderless cluster refuses them, or with `--replicas 1` empties only the node that gets them."),
    ("exec", "On leaderless replicas the keys are written one by one: a reader may see some before the others."),
    ("rename renamenx", "On leaderless replicas, `-OOM` at the memory limit."),
    ("select move", "Work, unlike in Redis Cluster."),
    ("wait", "Returns at once if the consistency levels of the connection's writes have reached enough replicas. Otherwise it waits for them, under the replicated log; a leaderless cluster returns the levels' number after the timeout. It is an error if [a failover has undone a write](CONSISTENCY.md#waiting-for-replicas)."),
    ("waitaof", "The local copy is that of each key's primary. Under the replicated log it waits for a majority of the copies at least, and fails as `WAIT` does. A leaderless cluster needs `--fsync always` on every node."),
    ("replicaof slaveof", "One node follows, and the whole cluster is read-only until `REPLICAOF NO ONE`, over restarts too. Refused by a leaderless cluster of several nodes."),
    ("shutdown", "Hands the node's data over first, unless `NOW` or `FORCE` is given."),
    ("acl config", "Users and [most settings](OPERATIONS.md#changing-settings) change on all nodes. `ACL LOG` and `CONFIG RESETSTAT` are about this node."),
    ("client|list client|kill client|unblock", "`CLIENT LIST CLUSTER`, `CLIENT KILL USER name`, the filter `ID` and `CLIENT UNBLOCK` always cover all nodes; the other forms [by default](CONNECT.md#one-server)."),
    ("role", "Every node is a master. As many other nodes as `WAIT` can count are its replicas, with the offset 0. With [`--sentinel-listen`](CONNECT.md#sentinel-clients), all nodes but one say that they are replicas, and still take writes."),
    ("function|load function|restore function|delete", "Change the libraries of all nodes. For cluster clients, which send them to each primary, the same command succeeds once at each other node within a minute."),
];

/// The page; each `{name}` stands for a table.
const PAGE: &str = "\
# Redis commands

Which commands of Redis and Valkey work, over RESP2 and RESP3, and how they differ. [LIMITS](LIMITS.md) has the bounds
on sizes and counts. This page is generated from `engine/src/command/`: edit `differences.rs` there.

## Supported commands

† has [a difference](#differences), ‡ has one [in a cluster](#differences-in-a-cluster). Each command with subcommands
also has `HELP`.

| group | commands |
|---|---|
{supported}
## Differences

| commands | difference |
|---|---|
{differences}
## Differences in a cluster

[CONSISTENCY](CONSISTENCY.md) says what reads and writes guarantee, and which errors a cluster adds.

| commands | difference |
|---|---|
{cluster}
## Locks and rate limits

These need no script, and also work in a leaderless cluster:

| to | send |
|---|---|
| take a lock | `SET lock me NX PX 30000` |
| extend it | `SET lock me IFEQ me PX 30000` |
| release it | `DELIFEQ lock me` |
| count up to 100 requests a minute (at the limit, its second number is 0) | `INCREX visits:me UBOUND 100 EX 60 ENX` |

## Unsupported commands

Each of these commands gets an error with the reason.

| reason, or what to use | commands |
|---|---|
{absent}";

/// Redis's groups of commands, with their titles.
const GROUPS: [(&str, &str); 20] = [
    ("string", "strings"),
    ("bitmap", "bitmaps"),
    ("hash", "hashes"),
    ("list", "lists"),
    ("set", "sets"),
    ("sorted-set", "sorted sets"),
    ("stream", "streams"),
    ("json", "JSON"),
    ("search", "search"),
    ("pubsub", "publish and subscribe"),
    ("geo", "geo"),
    ("hyperloglog", "HyperLogLog"),
    ("bf", "Bloom filters"),
    ("generic", "keys"),
    ("transactions", "transactions"),
    ("scripting", "scripts"),
    ("connection", "connection"),
    ("server", "server"),
    ("cluster", "cluster"),
    ("sentinel", "Sentinel"),
];

fn covers(names: &str, spec: &Spec) -> bool {
    names.split(' ').any(|name| name == spec.name || spec.name.split('|').next() == Some(name))
}

/// Names as a client types them. Subcommands of one container share its name: `CLIENT LIST / KILL`.
fn typed<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let (mut text, mut last) = (String::new(), None);
    for name in names {
        match name.split_once('|') {
            Some((container, subcommand)) if last == Some(container) => text += &format!(" / {subcommand}"),
            _ if name.ends_with('.') => text += &format!(", {name}…"),
            _ => text += &format!(", {}", name.replace('|', " ")),
        }
        last = name.split_once('|').map(|(container, _)| container);
    }
    text.trim_start_matches(", ").to_uppercase()
}

/// The name of a command with its marks, and its subcommands.
fn marked(spec: &Spec) -> String {
    let mut text = spec.last_name().to_uppercase();
    for (notes, mark) in [(DIFFERENCES, '†'), (IN_A_CLUSTER, '‡')] {
        if notes.iter().any(|(names, _)| names.split(' ').any(|name| name == spec.name)) {
            text.push(mark);
        }
    }
    if spec.is_container() { format!("{text} ({})", listed(spec.subcommands().iter())) } else { text }
}

fn listed(specs: impl Iterator<Item = &'static Spec>) -> String {
    let mut names: Vec<String> = specs.filter(|spec| spec.last_name() != "help").map(marked).collect();
    names.sort_by_key(|name| name.replace(['†', '‡'], ""));
    names.join(", ")
}

fn page() -> String {
    let row = |left: &str, right: &str| format!("| {left} | {right} |\n");
    let notes = |notes: &[(&str, &str)]| -> String {
        notes.iter().map(|(names, text)| row(&typed(names.split(' ')), text)).collect()
    };
    let supported = GROUPS.map(|(group, title)| row(title, &listed(super::all().filter(|spec| spec.group == group))));
    let absent = ABSENT.iter().map(|absence| row(absence.why, &typed(absence.names.iter().copied())));
    PAGE.replace("{supported}", &supported.concat())
        .replace("{differences}", &notes(DIFFERENCES))
        .replace("{cluster}", &notes(IN_A_CLUSTER))
        .replace("{absent}", &absent.collect::<String>())
}

#[test]
fn each_command_is_as_in_redis_or_has_a_difference() {
    for spec in SPECS.iter().filter(|spec| !spec.is_container() && spec.last_name() != "help" && spec.group != "test") {
        let (name, differs) = (spec.name, DIFFERENCES.iter().any(|(names, _)| covers(names, spec)));
        assert_ne!(covers(AS_IN_REDIS, spec), differs, "name '{name}' either in AS_IN_REDIS or in DIFFERENCES");
        assert_eq!(
            covers(ONE_SHARD, spec) || covers(SHARD_BY_SHARD, spec),
            spec.route == Route::Shard && name != "move",
            "ONE_SHARD and '{name}'"
        );
        assert!(GROUPS.iter().any(|(group, _)| *group == spec.group), "add the group of '{name}' to GROUPS");
    }
    let lists = DIFFERENCES.iter().chain(IN_A_CLUSTER).map(|(names, _)| *names).chain([AS_IN_REDIS]);
    for name in lists.flat_map(|names| names.split(' ')) {
        assert!(SPECS.iter().any(|spec| spec.name == name), "the table has no command '{name}'");
    }
}

#[test]
fn the_page_of_commands_follows_from_the_tables() {
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/COMMANDS.md");
    let expected = page();
    if !fs::read_to_string(path).is_ok_and(|written| written == expected) {
        fs::write(path, expected).unwrap_or_else(|error| panic!("{path}: {error}"));
        panic!("docs/COMMANDS.md did not follow from the tables of commands. It is written anew: commit it");
    }
}
