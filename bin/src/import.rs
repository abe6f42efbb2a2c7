//! `gridkv-node import`: sends the strings of an RDB file, or the data of a GridKV directory, to a running node.
//!
//! It is a client that writes without waiting for replies, so it works with any node, alone or in a cluster, and with
//! clients that use the node meanwhile. What is not a string is counted and named at the end.

use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use clap::{Arg, ArgAction, ArgMatches, Command};
use gridkv::engine::database::Database;
use gridkv::engine::disk::{DataDirectory, DiskError, read_entries};
use gridkv::engine::hash::{KeyHash, ShardId};
use gridkv::engine::rdb::{RdbError, RdbFormat, RdbItem, RdbReader};
use gridkv::engine::store::Store;
use gridkv_net::feed::{CommandFeed, FeedReply, LoadCounts, RdbLoad, read_reply, refuses_all};

use crate::client::{self, GIVE_PASSWORD, NodeAccess, NodeStream};
use crate::offline;
use crate::refusal::Refusal;

/// Bytes that are read from the file at once.
const BUFFER: usize = 1 << 20;
/// Time between two lines of progress.
const PROGRESS: Duration = Duration::from_millis(500);
/// Bytes of a key that an error shows.
const SHOWN: usize = 64;

/// The import that the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Import {
    file: String,
    into: NodeAccess,
    keeps_existing: bool,
}

/// Defines the command line of `import`.
pub(crate) fn command() -> Command {
    Command::new("import")
        .about("Sends the strings of a Redis or Valkey snapshot (RDB file), or a backup, to a running node")
        .after_help(
            "Keys keep their databases and expiries, and replace keys of the same name. Without a file:\n\n  \
             redis-cli -h OLD --rdb - | gridkv-node import -",
        )
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required(true)
                .help("A file such as dump.rdb, `-` for standard input, a backup, or the --dir of a stopped node"),
        )
        .arg(
            Arg::new("keep-existing")
                .long("keep-existing")
                .action(ArgAction::SetTrue)
                .help("Imports only keys that the node does not have, so that newer values stay"),
        )
        .args(client::options("into"))
}

/// Reads the command line of `import`.
pub(crate) fn import(matches: &ArgMatches) -> Import {
    let file = matches.get_one::<String>("file").expect("clap demands it").clone();
    Import { file, into: NodeAccess::from(matches, "into"), keeps_existing: matches.get_flag("keep-existing") }
}

/// Runs the import. Returns the text to print.
///
/// # Errors
/// The file cannot be read, the node cannot be reached, or it refuses keys.
pub(crate) fn run(import: &Import) -> Result<String, Refusal> {
    if Path::new(&import.file).is_dir() {
        return run_directory(import);
    }
    let (file, size): (Box<dyn Read>, u64) = match import.file.as_str() {
        "-" => (Box::new(io::stdin()), 0),
        path => {
            let file = File::open(path).map_err(|error| Refusal::new(format!("{path} cannot be opened: {error}")))?;
            let size = file.metadata().map_or(0, |about| about.len());
            (Box::new(file), size)
        }
    };
    // The node is not asked for anything before the file turns out to be one of Redis.
    let mut reader =
        RdbReader::new(BufReader::with_capacity(BUFFER, file)).map_err(|error| unreadable(import, &error))?;
    let format = reader.format();
    let began = Instant::now();
    let next = || {
        Some(
            reader
                .next_item()
                .transpose()?
                .map(|item| (item, reader.position()))
                .map_err(|error| unreadable(import, &error)),
        )
    };
    let counts = send(import, std::iter::from_fn(next), size)?;
    let took = began.elapsed().as_secs_f64();
    Ok(summary(&import.file, format, &counts, took))
}

/// Imports a backup, or the directory of a stopped node.
fn run_directory(import: &Import) -> Result<String, Refusal> {
    let (dir, began) = (Path::new(&import.file), Instant::now());
    let data = offline::data_of(dir);
    if !DataDirectory::exists(&data) {
        return Err(Refusal::new(format!("{} is a directory without data of GridKV", import.file))
            .with_hint("name a file such as dump.rdb, a backup (DIR/data/backups/NAME), or the --dir of a node"));
    }
    let store = read_entries(&data).map_err(|error| match error {
        DiskError::Locked(_) => Refusal::new(error.to_string()).with_hint("import a backup of that node, or stop it"),
        error => offline::refused(error),
    })?;
    let counts = send(import, strings_of(store).map(|item| Ok((item, 0))), 0)?;
    let (strings, seconds) = (counts.strings, began.elapsed().as_secs_f64());
    Ok(format!("{strings} strings were imported from {} in {seconds:.1} s\nleft out: {counts}\n", import.file))
}

/// All entries of a store, a buffer's worth at a time.
fn strings_of(mut store: Store) -> impl Iterator<Item = RdbItem> {
    let (mut shards, mut next) = (store.owned().map(ShardId), None);
    let page = move || {
        let (shard, from) = next.or_else(|| Some((shards.next()?, KeyHash::MIN)))?;
        let (mut items, mut bytes) = (Vec::new(), 0);
        let rest = store.stream(shard, from, &mut |_, entry| {
            let (database, key) = Database::of(entry.key);
            let (database, key, value) = (database.index() as u64, key.to_vec(), entry.value.to_vec());
            bytes += key.len() + value.len();
            items.extend((!entry.tombstone).then_some(RdbItem::String {
                database,
                key,
                value,
                expires_at: entry.expires_at,
            }));
            bytes < BUFFER
        });
        next = rest.map(|from| (shard, from));
        Some(items)
    };
    std::iter::from_fn(page).flatten()
}

fn summary(file: &str, format: RdbFormat, counts: &LoadCounts, seconds: f64) -> String {
    let RdbFormat { valkey, version } = format;
    let kind = if valkey { "Valkey" } else { "Redis" };
    let mut text =
        format!("{} strings were imported from {file} ({kind} format {version}) in {seconds:.1} s\n", counts.strings);
    if !counts.left_out.is_empty() {
        text += &format!("left out: {counts}\n");
    }
    text
}

fn unreadable(import: &Import, error: &RdbError) -> Refusal {
    let refusal = Refusal::new(format!("{}: {error}", import.file));
    match error {
        RdbError::Foreign => refusal.with_hint("use the file that BGSAVE of Redis or Valkey writes, usually dump.rdb"),
        RdbError::Unknown { .. } => refusal.with_hint(
            "the file is of a newer server, or has data of a module; copy its strings with a client that uses SCAN, \
             DUMP and RESTORE",
        ),
        RdbError::Read { .. } => refusal.with_hint("check the disk or the connection that the file comes from"),
        RdbError::Short { .. } | RdbError::Damaged { .. } | RdbError::TooLong { .. } => {
            refusal.with_hint("copy the file again, when BGSAVE has finished (rdb_bgsave_in_progress:0 in INFO)")
        }
    }
}

/// A key that the node refused, and its error.
type Refused = (String, String);

/// Connects to the node and sends all strings. Each comes with its position in a file of `size` bytes.
fn send(
    import: &Import,
    mut items: impl Iterator<Item = Result<(RdbItem, u64), Refusal>>,
    size: u64,
) -> Result<LoadCounts, Refusal> {
    let failed = |error: io::Error| import.into.unreachable(error);
    let mut node = import.into.connect()?;
    let max_value = longest_value(&mut node).map_err(failed)?;
    let (refuse, refused) = channel::<Refused>();
    // The next key, and so the next reply, may take long to come through a pipe.
    let (to, from) = node.into_inner().split().map_err(failed)?;
    let kept = Arc::new(AtomicU64::new(0));
    let count_kept = kept.clone();
    let mut feed = CommandFeed::start(to, from, move |key: Box<[u8]>, reply| match reply {
        // Nobody listens any more after an error of the connection.
        FeedReply::Error(text) => _ = refuse.send((String::from_utf8_lossy(&key).into_owned(), text)),
        FeedReply::Value(None) => _ = count_kept.fetch_add(1, Ordering::Relaxed),
        _ => {}
    })
    .map_err(failed)?;

    let (mut load, mut progress) = (RdbLoad::new(0, max_value), Progress::new(size));
    load.keeps_existing = import.keeps_existing;
    let mut refusals = Refusals::default();
    let about = |key: &[u8]| Box::from(&key[..key.len().min(SHOWN)]);
    let end = loop {
        let (item, position) = match items.next() {
            Some(Ok(next)) => next,
            end => break end.and_then(Result::err),
        };
        load.send(&item, now(), &mut feed, about).map_err(failed)?;
        progress.show(position, load.counts.strings);
        if refusals.take(&refused) {
            break None;
        }
    };
    feed.finish().map_err(failed)?;
    refusals.take(&refused);
    progress.end();
    let kept = kept.load(Ordering::Relaxed);
    if kept > 0 {
        load.counts.left_out.insert("keys that the node had", kept);
    }
    load.counts.strings = load.counts.strings.saturating_sub(refusals.count + kept);
    let done = load.counts.strings;
    if let Some(mut refusal) = end {
        refusal.message += &format!("; {done} strings before that were imported");
        return Err(refusal);
    }
    match refusals.first {
        None => Ok(load.counts),
        Some((key, text)) => {
            let (count, hint) = (refusals.count, hint(&text));
            let message = format!(
                "{} refused {count} keys, {done} were imported; the first was {key:?}: {text}",
                import.into.node
            );
            Err(Refusal::new(message).with_hint(hint))
        }
    }
}

/// What to do when a node refuses a write.
fn hint(text: &str) -> &'static str {
    match text.split(' ').next().unwrap_or_default() {
        "NOAUTH" | "WRONGPASS" | "NOPERM" => GIVE_PASSWORD,
        "OOM" => "raise maxmemory (CONFIG SET maxmemory 8gb) and import again",
        "MISCONF" => "free some space on the node's disk and import again",
        "READONLY" => "the node follows another server; send it REPLICAOF NO ONE first",
        _ => "`gridkv-node admin status` says what to do; then import again",
    }
}

/// The keys that the node refused.
#[derive(Default)]
struct Refusals {
    count: u64,
    first: Option<Refused>,
}

impl Refusals {
    /// Counts new refusals. Returns whether all further keys would be refused, too.
    fn take(&mut self, refused: &Receiver<Refused>) -> bool {
        let mut is_general = false;
        for (key, text) in refused.try_iter() {
            is_general |= refuses_all(&text);
            self.count += 1;
            self.first.get_or_insert((key, text));
        }
        is_general
    }
}

/// The longest value that the node takes. It would close the connection for a longer one.
fn longest_value(node: &mut BufReader<NodeStream>) -> io::Result<usize> {
    client::send(node, &["CONFIG", "GET", "proto-max-bulk-len"])?;
    let mut found = usize::MAX;
    if node.fill_buf()?.first() != Some(&b'*') {
        // A user may be allowed to write and not to see the configuration.
        read_reply(node)?;
        return Ok(found);
    }
    let mut line = String::new();
    node.read_line(&mut line)?;
    for _ in 0..line[1..].trim().parse::<usize>().unwrap_or(0) {
        if let FeedReply::Value(Some(word)) = read_reply(node)? {
            found = String::from_utf8_lossy(&word).parse().unwrap_or(found);
        }
    }
    Ok(found)
}

fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// One line that is overwritten, if a person watches.
struct Progress {
    size: u64,
    shown: Instant,
    began: Instant,
    watched: bool,
}

impl Progress {
    fn new(size: u64) -> Progress {
        Progress { size, shown: Instant::now(), began: Instant::now(), watched: io::stderr().is_terminal() }
    }

    fn show(&mut self, position: u64, strings: u64) {
        if !self.watched || !strings.is_multiple_of(256) || self.shown.elapsed() < PROGRESS {
            return;
        }
        self.shown = Instant::now();
        let rate = strings as f64 / self.began.elapsed().as_secs_f64() / 1000.0;
        let part = (position * 100).checked_div(self.size).map_or(String::new(), |part| format!("{part} %, "));
        eprint!("\r\x1b[K{part}{strings} strings, {rate:.0} k/s");
    }

    fn end(&self) {
        if self.watched {
            eprint!("\r\x1b[K");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_names_a_file_and_a_node() {
        command().debug_assert();
        let asked =
            |words: &[&str]| command().try_get_matches_from([&["import"], words].concat()).map(|found| import(&found));
        let into = NodeAccess {
            node: "a:1".into(),
            user: "ann".into(),
            password_file: Some("pass".into()),
            tls: Some("ca.crt".into()),
            ..NodeAccess::default()
        };
        let words = ["dump.rdb", "--into", "a:1", "--user", "ann", "--password-file", "pass", "--tls", "ca.crt"];
        assert_eq!(asked(&words).unwrap(), Import { file: "dump.rdb".into(), into, keeps_existing: false });
        assert_eq!(asked(&["-"]).unwrap().file, "-");
        assert!(asked(&[]).is_err());
    }

    #[test]
    fn the_end_says_what_was_left_out() {
        let mut counts = LoadCounts { strings: 7, ..LoadCounts::default() };
        let format = RdbFormat { valkey: false, version: 10 };
        assert_eq!(
            summary("a.rdb", format, &counts, 0.26),
            "7 strings were imported from a.rdb (Redis format 10) in 0.3 s\n"
        );
        counts.left_out = [("lists", 2), ("hashes", 1)].into();
        assert!(summary("a.rdb", format, &counts, 1.0).ends_with("\nleft out: 1 hashes, 2 lists\n"));
    }
}
