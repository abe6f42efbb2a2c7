//! The parameters of Redis that are no settings here, and what `CONFIG SET` does with each.
//!
//! | kind | example | `CONFIG SET` |
//! |---|---|---|
//! | fixed | `port` | accepts its present value, because tools write back what they have read |
//! | translated | `lua-time-limit` | changes the settings that have its effect |
//! | a promise | `appendonly` | accepts a value if the node is at least as safe |
//! | tuning | `hz` | accepts any value: it tunes a part of Redis that a node does not have |

use std::time::Duration;

use super::Settings;
use crate::config::{Fsync, PATIENCE_MS, parse_size};

/// Changes of settings, by their names in `CONFIG`.
type NamedChanges = Vec<(&'static str, String)>;
type WordEffect = fn(&Settings, &str) -> Result<NamedChanges, String>;

/// A parameter that corresponds to another setting here, or to none.
pub(crate) struct RedisWord {
    pub(crate) name: &'static str,
    /// The corresponding setting; empty if there is none.
    pub(crate) setting: &'static str,
    /// More about that setting.
    pub(crate) more: &'static str,
    pub(super) get: fn(&Settings) -> String,
    /// What another value than the present one means; `None` if the parameter is fixed.
    pub(crate) set: Option<WordEffect>,
}

const fn word(
    name: &'static str,
    setting: &'static str,
    more: &'static str,
    get: fn(&Settings) -> String,
) -> RedisWord {
    RedisWord { name, setting, more, get, set: None }
}

impl RedisWord {
    const fn or(self, set: WordEffect) -> RedisWord {
        RedisWord { set: Some(set), ..self }
    }
}

const ON_DISK: &str = ": `file` keeps data on disk, in `dir`";
const NO_DISK: &str = "this node keeps no data on disk; start it with `--backend file`";

pub(crate) static REDIS_WORDS: &[RedisWord] = &[
    word("aclfile", "aclfile", "", |s| {
        s.config.aclfile.as_ref().map_or(String::new(), |file| file.display().to_string())
    }),
    word("appendfsync", "fsync", "", |s| FSYNC_WORDS[fsync_rank(s)].to_owned()).or(set_fsync),
    word("appendonly", "backend", ON_DISK, |s| yes(s.config.data.is_some()))
        .or(|s, value| promise(!is_yes(value)? || s.config.data.is_some(), NO_DISK)),
    word("bind", "listen", ", with a port: `127.0.0.1:7379`", |s| {
        s.facts.listen.map_or(String::new(), |addr| addr.ip().to_string())
    }),
    word("busy-reply-threshold", "script_time_limit", "", script_time).or(set_script_time),
    word("client-output-buffer-limit", "client_output_buffer_limit", "", output_limits).or(set_output_limits),
    word("client-query-buffer-limit", "query_buffer", "", |s| s.config.limits.query_buffer.to_string()),
    word("cluster-enabled", "server_mode", ": `auto` or `standalone`", |s| yes(s.config.shows_cluster())),
    word("commandlog-reply-larger-than", "", "", |_| "-1".to_owned()),
    word("commandlog-request-larger-than", "", "", |_| "-1".to_owned()),
    word("daemonize", "", "", |_| yes(false)),
    word("databases", "databases", "", |s| s.databases().to_string()),
    word("dir", "dir", "", |s| s.config.data.as_ref().map_or(String::new(), |data| data.dir.display().to_string())),
    word("io-threads", "cores", "", |s| s.facts.cores.to_string()),
    word("lua-time-limit", "script_time_limit", "", script_time).or(set_script_time),
    word("min-replicas-to-write", "write_quorum", "", |_| "0".to_owned()),
    word("port", "listen", ", with an address: `127.0.0.1:7379`", |s| {
        s.facts.listen.map_or(0, |addr| addr.port()).to_string()
    }),
    word("protected-mode", "insecure", " to open a port without a password", |s| yes(!s.config.insecure))
        .or(|_, value| promise(!is_yes(value)?, "this node is open to other machines; start it without `--insecure`")),
    word("replica-read-only", "", "", |s| yes(s.follows || s.config.sentinel_listen.is_none())),
    word("replicaof", "", "", |_| String::new()),
    word("save", "backend", ON_DISK, |_| String::new()).or(set_save),
    word("together", "together", "", |s| s.together.to_string()),
    word("unixsocket", "unixsocket", "", |s| {
        s.config.unixsocket.as_ref().map_or(String::new(), |path| path.display().to_string())
    }),
    word("unixsocketperm", "unixsocketperm", "", |s| format!("{:o}", s.config.unixsocketperm)),
];

/// The parameters that tune Redis's internals, each with a value that describes a node. A small collection has a limit
/// for all its bytes, which is thus also the limit for one element.
pub(super) const TUNING: &[(&str, &str)] = &[
    ("active-expire-effort", "1"),
    ("activedefrag", "yes"),
    ("activerehashing", "yes"),
    ("aof-load-truncated", "yes"),
    ("aof-rewrite-incremental-fsync", "yes"),
    ("aof-use-rdb-preamble", "yes"),
    ("auto-aof-rewrite-min-size", "67108864"),
    ("auto-aof-rewrite-percentage", "100"),
    ("dynamic-hz", "yes"),
    ("hash-max-listpack-entries", "512"),
    ("hash-max-listpack-value", "8000"),
    ("hash-max-ziplist-entries", "512"),
    ("hash-max-ziplist-value", "8000"),
    ("hll-sparse-max-bytes", "3000"),
    ("hz", "10"),
    ("latency-tracking", "yes"),
    ("lazyfree-lazy-eviction", "yes"),
    ("lazyfree-lazy-expire", "yes"),
    ("lazyfree-lazy-server-del", "yes"),
    ("lazyfree-lazy-user-del", "yes"),
    ("lazyfree-lazy-user-flush", "yes"),
    ("lfu-decay-time", "1"),
    ("lfu-log-factor", "10"),
    ("list-compress-depth", "0"),
    ("list-max-listpack-size", "128"),
    ("list-max-ziplist-size", "128"),
    ("maxmemory-eviction-tenacity", "10"),
    ("maxmemory-samples", "21"),
    ("no-appendfsync-on-rewrite", "no"),
    ("rdb-save-incremental-fsync", "yes"),
    ("rdbcompression", "no"),
    ("repl-backlog-size", "16777216"),
    ("repl-backlog-ttl", "0"),
    ("repl-diskless-sync", "yes"),
    ("repl-diskless-sync-delay", "0"),
    ("repl-timeout", "60"),
    ("replica-lazy-flush", "yes"),
    ("set-max-intset-entries", "512"),
    ("set-max-listpack-entries", "128"),
    ("set-max-listpack-value", "8000"),
    // A node whose disk fails takes no writes, whatever this says.
    ("stop-writes-on-bgsave-error", "yes"),
    ("stream-node-max-bytes", "0"),
    ("stream-node-max-entries", "100"),
    ("zset-max-listpack-entries", "128"),
    ("zset-max-listpack-value", "8000"),
    ("zset-max-ziplist-entries", "128"),
    ("zset-max-ziplist-value", "8000"),
];

/// Checks that a value for one of [`TUNING`] is of the kind of the `present` one.
pub(crate) fn check_tuning(present: &str, value: &str) -> Result<(), String> {
    match is_yes(present) {
        Ok(_) => is_yes(value).map(drop),
        Err(_) if value.parse::<i64>().is_ok() || parse_size(value).is_ok() => Ok(()),
        Err(_) => Err(NO_INTEGER.to_owned()),
    }
}

const NO_INTEGER: &str = "argument couldn't be parsed into an integer";

fn yes(is_so: bool) -> String {
    if is_so { "yes" } else { "no" }.to_owned()
}

fn is_yes(value: &str) -> Result<bool, String> {
    let known = ["no", "yes"].iter().position(|word| word.eq_ignore_ascii_case(value));
    known.map(|at| at == 1).ok_or_else(|| "argument must be 'yes' or 'no'".to_owned())
}

fn promise(is_kept: bool, why_not: &str) -> Result<NamedChanges, String> {
    if is_kept { Ok(Vec::new()) } else { Err(why_not.to_owned()) }
}

/// From the least safe on.
const FSYNC_WORDS: [&str; 3] = ["no", "everysec", "always"];

/// Without a disk the parameter means nothing, and has the default of Redis.
fn fsync_rank(settings: &Settings) -> usize {
    match settings.config.data.as_ref().map(|data| data.fsync) {
        Some(Fsync::Always) => 2,
        Some(Fsync::Every(interval)) => usize::from(interval <= Duration::from_secs(1)),
        Some(Fsync::Never) => 0,
        None => 1,
    }
}

fn set_fsync(settings: &Settings, value: &str) -> Result<NamedChanges, String> {
    let wanted = FSYNC_WORDS.iter().position(|word| word.eq_ignore_ascii_case(value));
    let wanted = wanted.ok_or("argument(s) must be one of the following: always, everysec, no")?;
    let slower = format!("this node syncs less often; start it with `--fsync {}`", FSYNC_WORDS[wanted]);
    promise(wanted <= fsync_rank(settings), if settings.config.data.is_some() { &slower } else { NO_DISK })
}

/// A journal has each write, and so is safer than any snapshots.
fn set_save(settings: &Settings, value: &str) -> Result<NamedChanges, String> {
    let numbers = value.split_whitespace().map(str::parse::<u64>).collect::<Result<Vec<_>, _>>().ok();
    let numbers = numbers.filter(|all| all.len() % 2 == 0).ok_or("Invalid save parameters")?;
    promise(numbers.is_empty() || settings.config.data.is_some(), NO_DISK)
}

fn script_time(settings: &Settings) -> String {
    settings.config.script_time_limit.as_millis().to_string()
}

/// Redis lets a script go on after this time, and a node ends it. So the limit never falls below that of the start.
fn set_script_time(settings: &Settings, value: &str) -> Result<NamedChanges, String> {
    let (wanted, least) = (value.parse::<u64>().map_err(|_| NO_INTEGER)?, settings.first().script_time_limit);
    let limit =
        if wanted == 0 || least.is_zero() && wanted <= 60_000 { 0 } else { least.as_millis().max(wanted.into()) };
    Ok(vec![("script-time-limit", limit.to_string())])
}

/// The limit for normal clients is shown as a soft one: a client that reads is never disconnected for it.
fn output_limits(settings: &Settings) -> String {
    let (limits, patience) = (&settings.config.limits, PATIENCE_MS / 1000);
    let (hard, soft, seconds) = (limits.pubsub_hard_limit, limits.pubsub_soft_limit, limits.pubsub_soft_time.as_secs());
    format!("normal 0 {} {patience} slave 0 0 0 pubsub {hard} {soft} {seconds}", limits.client_output_buffer_limit)
}

fn set_output_limits(settings: &Settings, value: &str) -> Result<NamedChanges, String> {
    let words = Vec::from_iter(value.split_whitespace());
    let (classes @ [_, ..], []) = words.as_chunks::<4>() else {
        return Err("Wrong number of arguments in buffer limit configuration.".to_owned());
    };
    let mut changes = Vec::new();
    for [class, hard, soft, seconds] in classes {
        let (Ok(hard), Ok(soft), Ok(seconds)) = (parse_size(hard), parse_size(soft), seconds.parse::<u64>()) else {
            return Err("Error in hard, soft or soft_seconds setting in buffer limit configuration.".to_owned());
        };
        match &*class.to_ascii_lowercase() {
            "normal" => {
                // There is always a limit, which slows a client down before it is closed.
                let limit = [soft, hard].into_iter().find(|limit| *limit > 0).map(|it| it.clamp(64 << 10, 1 << 30));
                let first = settings.first().limits.client_output_buffer_limit as u64;
                changes.push(("normal-output-limit", limit.unwrap_or(first)));
            }
            "pubsub" => {
                changes.extend([
                    ("pubsub-hard-limit", hard),
                    ("pubsub-soft-limit", soft),
                    ("pubsub-soft-time", seconds),
                ]);
            }
            // No client is a replica.
            "slave" | "replica" => {}
            _ => return Err("Invalid client class specified in buffer limit configuration.".to_owned()),
        }
    }
    Ok(changes.into_iter().map(|(name, number)| (name, number.to_string())).collect())
}
