//! Commands about the node: those whose route in the table is [`Route::Node`](gridkv_engine::command::Route::Node).
//!
//! ```text
//!   session ──answer(core, caller, spec, args)──▶ one reply, as bytes
//!                        │
//!                        └─ each_core ─▶ code that runs on every core and returns copies
//! ```
//!
//! A task of the caller's core makes the answer. It may await other cores and timers, and holds no borrow
//! meanwhile; the core goes on with other connections. Everything except the gathering of values uses only values,
//! and is tested that way.
//!
//! | file | contains |
//! |---|---|
//! | `pages` | the tasks that answer questions of connections; the metrics page |
//! | `web` | the content of the web page, and its login |
//! | `config` | `CONFIG` |
//! | `info` | `INFO` |
//! | `acl` | `ACL`: users and their rights |
//! | `coordinated`, `scripts` | scripts, and transactions or commands over several cores; `SCRIPT` |
//! | `new_rules` | the wait of `CLIENT PAUSE` and `ACL` for requests that are under way |
//! | `batch` | the coordinated work of a pipeline |
//! | `functions`, `function_file` | `FUNCTION`; the file of the libraries |
//! | `catalog` | the users, settings and functions that all nodes of a cluster share |
//! | `inquiries`, `findings` | questions and orders to the other nodes; the answers to theirs |
//! | `sentinel` | `SENTINEL`, and the events of the Sentinel port |
//! | `audit` | the log's lines about orders |
//! | `clients` | `CLIENT LIST`, `INFO`, `KILL` |
//! | `blocked` | `CLIENT UNBLOCK`, `PAUSE`, `UNPAUSE` |
//! | `messages` | `PUBLISH`, `PUBSUB`, `CLIENT TRACKING` |
//! | `slow` | `SLOWLOG`, `COMMANDLOG`, `LATENCY`; `metrics/` has their data |
//! | `memory` | `MEMORY` |
//! | `key_counts` | `INFO keyspace` of the whole cluster |
//! | `keys` | `SCAN`, `RANDOMKEY` of this node |
//! | `all_cores` | its `KEYS` and `DBSIZE` |
//! | `scans` | these, `KEYS` and `DBSIZE` of the whole cluster |
//! | `search`, `no_search` | `FT.*`, and what a program without that feature answers |
//! | `peer_searches` | the tasks that answer the searches of other nodes |
//! | `databases` | `FLUSHDB`; `FLUSHALL` in a cluster |
//! | `emptying` | both under the replicated log; `DELPREFIX` |
//! | `changes` | the change feed, and `CHANGES` |
//! | `debug` | `DEBUG` |
//! | `replication` | `REPLICAOF`, `ROLE` |
//! | `following` | `REPLICAOF` for a cluster of several nodes |
//! | `waiting` | `WAIT`, `WAITAOF` |
//! | `view` | the view of the cluster from all cores, and requests to them about it |
//! | `readiness` | whether clients should use this node |
//! | `cluster` | `CLUSTER`, for clients of Redis Cluster |
//! | `admin` | `CLUSTER GRIDKV`: commands for the operator of a cluster |
//! | `sequence` | what its status says about the sequencer, and about the order of pipelines |
//! | `saving`, `cluster_backup`, `backup_part`, `backup_thread` | snapshots; backups of a node, and of a cluster |
//! | `dumps` | `SYNC` and `DUMPALL`: all keys as of one moment |
//! | `tool_reports` | `TOOLREPORT`: the age of the last backup and the lag of exports, in the status and the metrics |
//! | `network` | round trips, critical zones and too few shards, in the status and the metrics |
//! | `lag` | how far replicas are behind, in the status and the metrics |
//! | `switch` | `CLUSTER GRIDKV REPLICATION`: the switch to the replicated log |
//! | `shutdown` | `CLUSTER GRIDKV SHUTDOWN`: stops the whole cluster |
//! | `hot_keys` | `CLUSTER GRIDKV HOTKEYS` |
//! | `together` | `CLUSTER GRIDKV TOGETHER` |
//! | `cost` | what such a command costs in copies and data |

pub(crate) mod acl;
mod addresses;
pub(crate) mod admin;
mod advice;
mod all_cores;
mod audit;
pub(crate) mod backup_part;
mod backup_thread;
mod batch;
mod blocked;
pub(crate) mod catalog;
pub(crate) mod changes;
pub(crate) mod clients;
pub(crate) mod cluster;
mod cluster_backup;
pub(crate) mod cluster_metrics;
pub(crate) mod config;
pub(crate) mod coordinated;
mod cost;
pub(crate) mod databases;
pub(crate) mod debug;
mod dumps;
pub(crate) mod emptying;
pub(crate) mod findings;
mod following;
mod function_file;
pub(crate) mod functions;
pub(crate) mod health;
pub(crate) mod hot_keys;
pub(crate) mod info;
mod inquiries;
mod key_counts;
pub(crate) mod keys;
pub(crate) mod lag;
pub(crate) mod memory;
pub(crate) mod messages;
mod network;
mod new_rules;
pub(crate) mod pages;
pub(crate) mod peer_searches;
mod process_metrics;
pub(crate) mod readiness;
mod replication;
mod restart;
mod room_wait;
pub(crate) mod saving;
pub(crate) mod scans;
pub(crate) mod scripts;
#[cfg_attr(not(feature = "search"), path = "no_search.rs")]
pub(crate) mod search;
pub(crate) mod sentinel;
mod sequence;
pub(crate) mod shutdown;
pub(crate) mod slow;
mod switch;
mod together;
mod tool_reports;
mod transports;
mod troubles;
pub(crate) mod view;
mod waiting;
mod web;

use std::borrow::Cow;
use std::fmt;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use gridkv_engine::command::number::parse_i64;
use gridkv_engine::command::{CommandId, Property, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::request::CallEnd;
use gridkv_net::resp::Writer;
use gridkv_net::ring::ConnId;

use crate::clients::{Caller, WorkCall};
use crate::cluster::control::ControlInput;
use crate::cluster::requests::level_of;
use crate::coordinate::PlacedWork;
use crate::cores::CoreRc;
use crate::data::replies::{TaskReply, error_reply};
use crate::error::PANIC_REPLY;
use crate::metrics::slowlog;

/// The longest wait of `DEBUG SLEEP`, and of an application's `WAIT`; limits forgotten tasks.
const LONGEST_WAIT: Duration = Duration::from_secs(60);

const SYNTAX: &str = "ERR syntax error";
const NOT_A_NUMBER: &str = "ERR value is not an integer or out of range";

/// The error line of a refused command. Nothing was changed, and no part of a reply was written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused(Cow<'static, str>);

impl From<&'static str> for Refused {
    fn from(text: &'static str) -> Refused {
        Refused(text.into())
    }
}

impl From<String> for Refused {
    fn from(text: String) -> Refused {
        Refused(text.into())
    }
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The result of a command that writes its reply itself.
type Answered = Result<(), Refused>;

/// Runs and accounts a command about the node, or coordinated work. Returns exactly one reply in the caller's protocol.
/// The one argument of an EXEC is its packed transaction.
pub(crate) async fn answer(core: CoreRc, caller: Caller, spec: &'static Spec, args: Vec<Vec<u8>>) -> TaskReply {
    let began = Instant::now();
    let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
    let reply = if WorkCall::is_for(spec) {
        coordinated::answer(&core, &caller, PlacedWork::of(&core, &caller, spec, &args)).await
    } else {
        let mut out = Vec::new();
        let result = dispatch(&core, &caller, spec, &args, &mut out).await;
        audit::order(&core, &caller, spec, &args, &result);
        if let Err(refused) = result {
            debug_assert!(out.is_empty(), "a refused command has written nothing");
            out = error_reply(&refused.0);
        }
        out.into()
    };
    // As in Redis, the time for which a client has chosen to wait does not count.
    let took = if is_paced_by_client(spec) { Duration::ZERO } else { began.elapsed() };
    let (shown, took) = (|| shown(spec, &args), Some(took.into()));
    core.state.borrow_mut().accounts().account(caller.sender(), spec, &shown, took, CallEnd::of_reply(&reply.bytes));
    reply
}

/// Whether its client decides how long a command takes.
fn is_paced_by_client(spec: &Spec) -> bool {
    spec.categories.contains("blocking") || spec.has(Property::STREAMED)
}

/// The words of a command in the slow log: not the packed commands of an `EXEC`.
fn shown(spec: &Spec, args: &[&[u8]]) -> Vec<Vec<u8>> {
    slowlog::shown(if spec.id == CommandId::EXEC { &args[..args.len().min(1)] } else { args })
}

/// Hands an answer to its connection.
fn give(core: &CoreRc, conn: ConnId, slot: u32, answer: impl Into<TaskReply>) {
    if let Some(connections) = &mut *core.connections.borrow_mut() {
        connections.made(conn, slot, answer.into());
    }
    core.kick();
}

/// Counts the panic of a task, and returns the reply for its client.
fn after_panic(core: &CoreRc) -> Vec<u8> {
    let state = &mut *core.state.borrow_mut();
    state.metrics.panics += 1;
    state.accounts().refuse(None, PANIC_REPLY.as_bytes());
    error_reply(PANIC_REPLY)
}

async fn dispatch(core: &CoreRc, caller: &Caller, spec: &'static Spec, args: &[&[u8]], out: &mut Vec<u8>) -> Answered {
    if spec.name == "debug" {
        return debug::debug(core, caller, args, out).await;
    }
    if spec.has(Property::STREAMED) {
        return dumps::answer(core, caller, spec, args, out).await;
    }
    let out = &mut Writer::new(caller.protocol, out);
    match spec.name {
        "info" | "role" if caller.is_at_sentinel => sentinel::describe_port(core, spec, args, out).await,
        "info" => info::info(core, caller, args, out).await,
        "config|get" => config::get(core, args, out),
        "config|set" => config::set(core, caller, args, out).await,
        "config|resetstat" => config::reset_statistics(core, out).await,
        "config|rewrite" => Err("ERR a node does not write its configuration file: change the file, too".into()),
        "client|list" => clients::list(core, caller, args, out).await,
        "client|info" => clients::info(core, caller, args, out).await,
        "client|kill" => clients::kill(core, caller, args, out).await,
        "client|unblock" => blocked::unblock(core, args, out).await,
        "client|pause" => blocked::pause(core, caller, args, out).await,
        "client|unpause" => blocked::unpause(core, caller, out).await,
        "slowlog|get" => slow::get(core, args, out).await,
        "slowlog|len" => slow::len(core, out).await,
        "slowlog|reset" => slow::reset(core, out).await,
        "latency|doctor" => slow::doctor(core, out).await,
        "latency|graph" => slow::graph(core, args, out).await,
        "latency|histogram" => slow::histogram(core, args, out).await,
        "latency|history" => slow::history(core, args, out).await,
        "latency|latest" => slow::latest(core, out).await,
        "latency|reset" => slow::reset_latency(core, args, out).await,
        "memory|stats" => memory::stats(core, out).await,
        "memory|doctor" => memory::doctor(core, out).await,
        "memory|malloc-stats" => memory::allocator_stats(core, out).await,
        "memory|purge" => memory::purge(core, out).await,
        "scan" if scans::commands::asks_shards(core, caller) => scans::commands::scan(core, caller, args, out).await,
        "randomkey" if scans::covers_cluster(core) => scans::commands::random(core, caller, out).await,
        "keys" | "dbsize" if all_cores::covers(core, caller) => all_cores::answer(core, caller, spec, args, out).await,
        "keys" => scans::commands::keys(core, caller, args[1], out).await,
        "dbsize" => scans::commands::count(core, caller, out).await,
        "scan" => keys::scan(core, caller, args, out).await,
        "randomkey" => keys::random(core, caller.database, out).await,
        "delprefix" => {
            let deleted = emptying::delete_prefix(core, caller.database, args[1], level_of(caller.level)).await;
            deleted.map(|deleted| out.integer(deleted as i64))
        }
        "flushdb" => {
            messages::before_flush(core).await;
            databases::flush(core, caller, Some(caller.database), args, out).await
        }
        "flushall" => databases::flush(core, caller, None, args, out).await,
        "bgsave" | "bgrewriteaof" => saving::begin(core, spec, args, out).await,
        "changes" => changes::command::answer(core, caller, spec, args, out).await,
        "save" => saving::save(core, out).await,
        "lastsave" => saving::last(core, out).await,
        "toolreport" => tool_reports::answer(core, args, out).await,
        "replicaof" | "slaveof" => replication::follow(core, caller, args, out).await,
        "role" => replication::role(core, caller, out).await,
        "time" => {
            crate::clock::write_micros(core.topology.clock.now_us(), out);
            Ok(())
        }
        "client|consistency" => waiting::leave_sequence(core, caller, out).await,
        "wait" => waiting::wait(core, caller, args, out).await,
        "waitaof" => waiting::wait_for_disks(core, caller, args, out).await,
        "shutdown" => shutdown(core, args),
        // It concerns the disk of this node, in a cluster or not.
        "cluster|gridkv" if word(args[2], "backup") => saving::back_up(core, &args[3..], out).await,
        "cluster|gridkv" if word(args[2], "hotkeys") => hot_keys::list(core, caller, spec, args, out).await,
        "cluster|gridkv" if word(args[2], "together") => together::answer(core, caller, spec, args, out).await,
        "cluster|gridkv" => admin::answer(core, caller, &args[2..], out).await,
        "client|tracking" => messages::tracking(core, caller, args, out).await,
        _ if spec.group == "search" => search::answer(core, caller, spec, args, out).await,
        _ if spec.group == "pubsub" => messages::answer(core, caller, spec, args, out).await,
        name if name.starts_with("function|") => functions::answer(core, caller, spec, args, out).await,
        name if name.starts_with("script|") => scripts::answer(core, spec, args, out).await,
        name if name.starts_with("sentinel|") => sentinel::answer(core, caller, spec, args, out).await,
        name if name.starts_with("commandlog|") => slow::command_log(core, spec, args, out).await,
        name if name.starts_with("acl") => acl::answer(core, caller, spec, args, out).await,
        name if name.starts_with("cluster|") => {
            cluster::answer(core, caller, &name["cluster|".len()..], args, out).await
        }
        name => Err(format!("ERR '{name}' is not served by this node").into()),
    }
}

/// `SHUTDOWN`. A node with data on disk always saves, whatever the arguments. A node without refuses `SAVE`,
/// unless it is forced.
fn shutdown(core: &CoreRc, args: &[&[u8]]) -> Answered {
    let known = ["nosave", "save", "now", "force", "abort"];
    let (mut asked, rest) = ([false; 5], &args[1..]);
    for arg in rest {
        let option = known.iter().position(|option| word(arg, option)).ok_or(SYNTAX)?;
        asked[option] = true;
    }
    let [nosave, save, now, force, abort] = asked;
    if (nosave && save) || (abort && rest.len() > 1) {
        return Err(SYNTAX.into());
    }
    if abort {
        return Err("ERR No shutdown in progress.".into());
    }
    let keeps = core.state.borrow().kept.is_some();
    if save && !force && !keeps {
        return Err("ERR this node keeps no files and cannot save: use SHUTDOWN NOSAVE".into());
    }
    // As in Redis, the connection ends without a reply, and NOW does not wait for replicas that lag behind.
    match core.clustered && !now && !force {
        true => core.topology.tell_control(ControlInput::Stop),
        false => {
            if core.clustered && !keeps {
                tracing::warn!("SHUTDOWN ends this node without a hand-over: what only it has in memory is lost");
            }
            core.topology.lifecycle.stop();
        }
    }
    Ok(())
}

/// Writes lines of help in Redis's format.
fn help(lines: &[&str], out: &mut dyn Reply) {
    out.array(lines.len());
    for line in lines {
        out.simple(line);
    }
}

/// Compares an argument with a word, ignoring case.
fn word(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

fn integer(arg: &[u8]) -> Result<i64, Refused> {
    parse_i64(arg).ok_or(NOT_A_NUMBER.into())
}

/// Wall clock in unix microseconds.
fn unix_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_micros() as u64)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::block_on;
    use gridkv_engine::command;

    use super::*;
    use crate::GridKv;

    fn ask(db: &GridKv, core: usize, line: &str) -> String {
        let args: Vec<Vec<u8>> = line.split(' ').map(|word| word.as_bytes().to_vec()).collect();
        let words: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
        let spec = command::resolve(&words).unwrap_or_else(|refusal| panic!("{refusal}"));
        let answered = db.on_core(core, move |handle| async move {
            let caller = Caller::application(0);
            answer(handle.core().clone(), caller, spec, args).await.bytes
        });
        String::from_utf8(block_on(answered).expect("the node runs")).expect("the replies asked for are text")
    }

    /// The bulk strings of a reply, in order.
    fn bulks(reply: &str) -> Vec<&str> {
        let lines: Vec<&str> = reply.split("\r\n").collect();
        lines.windows(2).filter(|pair| pair[0].starts_with('$')).map(|pair| pair[1]).collect()
    }

    #[test]
    fn all_cores_are_asked_and_agree() {
        let cpus = std::thread::available_parallelism().map_or(1, |cpus| cpus.get().min(2));
        let db = GridKv::builder().cores(&cpus.to_string()).unwrap().start().unwrap();
        let last = db.cores() - 1;
        let keys: Vec<String> = (0..300).map(|number| format!("key:{number}")).collect();
        for key in &keys {
            db.blocking().set(key, "v").unwrap();
        }

        // A busy machine makes any command slow, but the checks below need an empty log.
        let change = "CONFIG SET maxmemory 64mb slowlog-max-len 3 slowlog-log-slower-than 100000000";
        assert_eq!(ask(&db, 0, change), "+OK\r\n");
        assert_eq!(bulks(&ask(&db, last, "config get maxmemory")), ["maxmemory", "67108864"]);
        let stats = block_on(db.stats()).unwrap();
        assert!(stats.cores.iter().all(|core| core.max_memory == (64 << 20) / db.cores() as u64));
        assert!(ask(&db, last, "config set maxmemory 1 port 1").starts_with("-ERR CONFIG SET failed"));
        assert_eq!(bulks(&ask(&db, 0, "config get maxmemory")), ["maxmemory", "67108864"]);

        for core in [0, last] {
            let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
            loop {
                let reply = ask(&db, core, &format!("SCAN {cursor} COUNT 7"));
                let parts = bulks(&reply);
                found.extend(parts[1..].iter().map(|key| (*key).to_owned()));
                cursor = parts[0].to_owned();
                if cursor == "0" {
                    break;
                }
            }
            found.sort();
            let mut expected = keys.clone();
            expected.sort();
            assert_eq!(found, expected, "each key once, asked from core {core}");
        }
        let random = ask(&db, last, "RANDOMKEY");
        assert!(keys.iter().any(|key| bulks(&random) == [key]), "{random}");

        let info = ask(&db, last, "INFO keyspace");
        assert!(info.contains("db0:keys=300,expires=0"), "{info}");
        assert!(ask(&db, 0, "DEBUG OBJECT key:1").starts_with("+Value at:0x0 refcount:1 "));
        assert_eq!(ask(&db, last, "debug object nothing"), "-ERR no such key\r\n");
        assert_eq!(ask(&db, 0, "SLOWLOG LEN"), ":0\r\n");
        assert_eq!(ask(&db, 0, "WAIT 0 0"), ":0\r\n");
        assert!(ask(&db, 0, "CLUSTER NODES").starts_with("-ERR This instance has cluster support disabled"));
        assert_eq!(ask(&db, 0, "ROLE"), "*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n");
        assert_eq!(ask(&db, 0, "SHUTDOWN ABORT"), "-ERR No shutdown in progress.\r\n");
        assert!(ask(&db, 0, "SHUTDOWN SAVE").starts_with("-ERR this node keeps no files"));
        block_on(db.close()).unwrap();
    }
}
