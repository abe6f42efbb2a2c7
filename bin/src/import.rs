//! `gridkv-node import`: sends the keys and functions of an RDB file, of append-only files or of a GridKV directory to
//! a running node.
//!
//! It is a client that writes without waiting for replies, so it works with any node, alone or in a cluster, and with
//! clients that use the node meanwhile. It waits only for `SELECT`, and between the parts of a large collection. What
//! is left out is counted and named at the end, and so are bytes of the file that were not understood.
//!
//! Not here: the import from a running server (`live`).

mod append_only;
mod cluster;
mod compressed;
mod libraries;
pub(crate) mod live;
mod remote;
mod server_mode;
mod users;

use std::fs::File;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use clap::{Arg, ArgMatches, Command};
use gridkv::StoredCluster;
use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::disk::{DataDirectory, DiskError, INCOMPLETE_FILE, read_entries, read_shards, require_whole};
use gridkv_engine::hash::{KeyHash, ShardId};
use gridkv_engine::ledger::is_hidden;
use gridkv_engine::rdb::{RdbEntry, RdbError, RdbFormat, RdbReader, WholeValue};
use gridkv_engine::store::Store;
use gridkv_net::feed::{
    CommandFeed, FeedPart, FeedRefusal, FeedReply, LibraryCodes, LoadCounts, RdbLoad, random_seed, read_part,
    read_reply,
};

use crate::backup;
use crate::client::{self, GIVE_PASSWORD, NodeAccess, NodeStream};
use crate::flag::flag;
use crate::offline;
use crate::offline::parts::{self, BackupParts};
use crate::progress::ProgressLine;
use crate::refusal::Refusal;
use crate::server::ServerFacts;
use append_only::{AppendOnlyFiles, begins_with_commands};
pub(crate) use libraries::UNWANTED;
use users::StoredUsers;

/// Bytes that are read from the file at once.
const BUFFER: usize = 1 << 20;
/// Bytes of a key that an error shows.
const SHOWN: usize = 64;
/// Refused libraries whose errors are shown.
const EXPLAINED: usize = 20;
/// Length of the mark that a server sends behind a snapshot. `redis-cli --rdb -` passes it on.
const MARK: usize = 40;

/// The import that the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Import {
    file: String,
    into: NodeAccess,
    keeps_existing: bool,
    skips_functions: bool,
    skips_users: bool,
    until: Option<SystemTime>,
}

/// Defines the command line of `import`.
pub(crate) fn command() -> Command {
    Command::new("import")
        .about("Sends the keys of a Redis or Valkey, of its snapshot or append-only file, or of a backup, to a node")
        .after_help(
            "Keys keep their databases and expiries. Those of a file replace keys and function libraries of the same \
             name; with --from, the node keeps its own. A snapshot needs no file:\n\n  \
             redis-cli -h OLD --rdb - | gridkv-node import -",
        )
        .arg(Arg::new("file").value_name("FILE").required_unless_present("from").help(
            "A file such as dump.rdb or appendonly.aof, `-` for standard input, an appendonlydir, PLACE/latest \
             or PLACE/NAME of `gridkv-node backup`, a node's backup, a folder with the parts of a cluster's backup, \
             the --dir of a stopped node, or a folder with those of all nodes of a cluster",
        ))
        .arg(
            Arg::new("until")
                .long("until")
                .value_name("TIME")
                .value_parser(offline::parse_time)
                .help("Imports a cluster's backup as of this point in time; in UTC, such as '2026-12-24 18:00:00'"),
        )
        .arg(flag(
            "keep-existing",
            "Imports only keys and function libraries that the node does not have, so that newer ones stay",
        ))
        .arg(flag("no-functions", "Imports only the keys, and leaves out the function libraries"))
        .arg(flag(
            "no-users",
            "Leaves out the users and settings of a backup, which a node without keys and users gets",
        ))
        .args(client::options("into"))
        .args(live::options())
}

/// Reads the command line of `import`.
pub(crate) fn import(matches: &ArgMatches) -> Import {
    let file = matches.get_one::<String>("file").expect("clap demands it").clone();
    let (keeps_existing, skips_functions) = (matches.get_flag("keep-existing"), matches.get_flag("no-functions"));
    Import {
        file,
        into: NodeAccess::from(matches, "into"),
        keeps_existing,
        skips_functions,
        skips_users: matches.get_flag("no-users"),
        until: matches.get_one::<SystemTime>("until").copied(),
    }
}

/// Runs the import. Returns the text to print.
///
/// # Errors
/// The file cannot be read, the node cannot be reached, or it refuses keys or libraries.
pub(crate) fn run(import: &Import) -> Result<String, Refusal> {
    let (path, began) = (Path::new(&import.file), Instant::now());
    if let Some(address) = backup::locate(&import.file) {
        return remote::run(import, address);
    }
    if let Some(until) = import.until {
        return run_until(import, offline::millis(until));
    }
    if path.is_dir() {
        return run_directory(import);
    }
    if append_only::is_manifest(path) {
        return send_replayed(import, AppendOnlyFiles::of_manifest(path)?, began);
    }
    match append_only::whole_of(path) {
        None => run_file(import),
        Some((manifest, true)) => {
            let note = format!("left out: later changes, which are in the other files of {}\n", manifest.display());
            Ok(run_file(import)? + &note)
        }
        Some((manifest, false)) => Err(Refusal::new(format!("{} has only changes of other files' data", import.file))
            .with_hint(format!("import all of them: name {}", manifest.display()))),
    }
}

/// Imports the backup of a cluster as of a moment.
fn run_until(import: &Import, until: Millis) -> Result<String, Refusal> {
    let Some(parts) = BackupParts::find(Path::new(&import.file))? else {
        return Err(Refusal::new(format!(
            "--until needs the parts of a cluster's backup, and {} has none",
            import.file
        ))
        .with_hint(
            "for the backup of a single node, run `gridkv-node restore BACKUP NEW --until TIME`, and import NEW",
        ));
    };
    parts.require_all()?;
    if until >= parts.0[0].1.made {
        let warning = "warning: the backup is older than that moment, so no change was left out; --until is in UTC\n";
        return Ok(send_parts(import, &parts, Instant::now())? + warning);
    }
    cluster::run(import, &Vec::from_iter(parts.0.into_iter().map(|(folder, _)| folder)), Some(until))
}

/// Imports one file. The node is not asked for anything before the file turns out to be one of Redis.
fn run_file(import: &Import) -> Result<String, Refusal> {
    let (name, began) = (import.file.as_str(), Instant::now());
    let (file, size, end): (Box<dyn Read>, u64, _) = match name {
        "-" => (Box::new(io::stdin()), 0, None),
        path => {
            let file = File::open(path).map_err(|error| Refusal::new(format!("{path} cannot be opened: {error}")))?;
            let (size, mut end) = (file.metadata().map_or(0, |about| about.len()), [0; 9]);
            let end = size.checked_sub(9).and_then(|at| file.read_exact_at(&mut end, at).ok()).map(|()| end);
            (Box::new(file), size, end)
        }
    };
    let (mut file, is_packed) = compressed::unpacked(name, file)?;
    let (size, end) = if is_packed { (0, Some([0xff; 9])) } else { (size, end) };
    if file.fill_buf().is_ok_and(<[u8]>::is_empty) {
        return Err(Refusal::new(format!("{name} is empty")).with_hint("check the program that should have written it"));
    }
    let (mut files, is_of_cluster) = (AppendOnlyFiles::new(), file.fill_buf().is_ok_and(server_mode::is_of_cluster));
    if !file.fill_buf().is_ok_and(begins_with_commands) {
        let mut reader = RdbReader::new(&mut file).map_err(|error| unreadable(name, &error))?;
        let first = reader.next_entry(random_seed()).map_err(|error| unreadable(name, &error))?;
        // A snapshot alone needs no memory. It ends with 0xFF and a checksum.
        let has_commands = match end {
            Some([.., b'\r', b'\n']) => true,
            Some([0xff, ..]) => false,
            _ => reader.begins_log(),
        };
        if !has_commands {
            refuse_damaged(name)?;
            let text = send_snapshot(import, first, reader, size, began)?;
            if !is_of_cluster {
                server_mode::advise(&import.into);
            }
            return Ok(text);
        }
        files.read_snapshot(name, first, &mut reader)?;
    }
    files.read_commands(name, file, true)?;
    send_replayed(import, files, began)
}

/// Reads a snapshot once before it is sent, unless it is a pipe: its checksum is at the end, and a damaged value would
/// have replaced a good one by then.
fn refuse_damaged(name: &str) -> Result<(), Refusal> {
    if name == "-" || !Path::new(name).is_file() {
        return Ok(());
    }
    let file = File::open(name).map_err(|error| Refusal::new(format!("{name} cannot be opened: {error}")))?;
    let (file, is_packed) = compressed::unpacked(name, file)?;
    let read = || {
        let mut reader = RdbReader::new(file)?;
        reader.skip_values_above(0);
        while reader.next_item()?.is_some() {}
        // The checksum of a compressed file is behind that.
        let (position, rest) = (reader.position(), &mut reader.into_rest().take(u64::from(is_packed)));
        io::copy(rest, &mut io::sink()).map(drop).map_err(|source| RdbError::Read { position, source })
    };
    match read() {
        Err(error)
            if matches!(error, RdbError::Damaged { .. }) || is_packed && matches!(error, RdbError::Read { .. }) =>
        {
            let mut refusal = unreadable(name, &error);
            refusal.message += "; nothing was imported";
            Err(refusal)
        }
        // What lies before another fault is imported.
        _ => Ok(()),
    }
}

/// Sends the keys of a snapshot while it is read. Its first item was read before.
fn send_snapshot(
    import: &Import,
    first: Option<RdbEntry>,
    mut reader: RdbReader<impl Read>,
    size: u64,
    began: Instant,
) -> Result<String, Refusal> {
    let (name, format) = (&import.file, reader.format());
    let next = || {
        let item = reader.next_entry(random_seed()).transpose()?;
        Some(item.map(|item| (item, reader.position())).map_err(|error| {
            let mut refusal = unreadable(name, &error);
            if let RdbError::Damaged { .. } = error {
                refusal.message += ", so any imported value may be wrong";
            }
            refusal
        }))
    };
    let items = first.map(|item| Ok((item, 0))).into_iter().chain(std::iter::from_fn(next));
    let mut counts = send(import, items, size, LoadCounts::default())?;
    let done = format!("{} before that were imported", counts.keys());
    let (mut rest, mut behind) = (reader.into_rest(), Vec::new());
    let more =
        rest.by_ref().take(MARK as u64).read_to_end(&mut behind).and_then(|_| io::copy(&mut rest, &mut io::sink()));
    let more = more.map_err(|error| Refusal::new(format!("{name} cannot be read to its end: {error}; {done}")))?;
    if begins_with_commands(&behind) {
        return Err(Refusal::new(format!("{name}: commands follow its snapshot, and were not read; {done}")).with_hint(
            "import it again from a file that ends with a whole command; `redis-check-aof --fix` cuts off half a one",
        ));
    }
    let is_mark = (behind.len(), more) == (MARK, 0) && behind.iter().all(u8::is_ascii_hexdigit);
    if !behind.is_empty() && !is_mark {
        counts.left_out.insert("bytes behind the end of the snapshot".to_owned(), behind.len() as u64 + more);
    }
    Ok(summary(name, Some(format), &counts, began.elapsed().as_secs_f64()))
}

/// Sends the keys that append-only files leave behind.
fn send_replayed(import: &Import, files: AppendOnlyFiles, began: Instant) -> Result<String, Refusal> {
    let mut strings = files.finish();
    let (counts, libraries) = (std::mem::take(&mut strings.counts), std::mem::take(&mut strings.libraries));
    let items = strings.into_stores().flat_map(|(database, store)| entries_of(store, Some(database), |_| true));
    let items = items.chain(libraries.0.into_values().map(RdbEntry::of_library));
    let counts = send(import, items.map(|item| Ok((item, 0))), 0, counts)?;
    server_mode::advise(&import.into);
    Ok(summary(&import.file, None, &counts, began.elapsed().as_secs_f64()))
}

/// Imports a backup, the directory of a stopped node, or a directory of append-only files.
fn run_directory(import: &Import) -> Result<String, Refusal> {
    let (dir, began) = (Path::new(&import.file), Instant::now());
    if let Some(parts) = BackupParts::find(dir)? {
        return send_parts(import, &parts, began);
    }
    let data = offline::data_of(dir);
    if !DataDirectory::exists(&data) {
        if let Some(manifest) = append_only::manifest_in(dir)? {
            return send_replayed(import, AppendOnlyFiles::of_manifest(&manifest)?, began);
        }
        if let directories @ [_, ..] = &cluster::directories_in(dir)[..] {
            return cluster::run(import, directories, None);
        }
        return Err(Refusal::new(format!("{} is a directory without data of GridKV", import.file)).with_hint(
            "name a file such as dump.rdb or appendonly.aof, an appendonlydir with its manifest, a backup \
             (DIR/data/backups/NAME), or the --dir of a node",
        ));
    }
    let has_replicas = cluster::has_replicas(&data);
    let read = || if has_replicas { StoredCluster::open(&[&data], None)?.read(0) } else { read_entries(&data) };
    let store = read().map_err(|error| match error {
        DiskError::Locked(_) => Refusal::new(error.to_string()).with_hint("import a backup of that node, or stop it"),
        error => offline::refused(error),
    })?;
    let (libraries, counts) = libraries_in(import, &[&data])?;
    let users = StoredUsers::read(import, &data)?;
    let items = entries_of(store, None, |_| true).chain(libraries).map(|item| Ok((item, 0)));
    let counts = send(import, users.marking(import, items), 0, counts)?;
    let (keys, seconds) = (counts.keys(), began.elapsed().as_secs_f64());
    let mut text = format!("{keys} were imported from {} in {seconds:.1} s\nleft out: {counts}\n", import.file);
    text += &users.send(import)?;
    if data.join(INCOMPLETE_FILE).exists() {
        text += "warning: that node was stopped while it copied a primary, so these are only a part of the keys\n";
    }
    if let Some((here, all)) = offline::part_of_shards(&data) {
        text +=
            &format!("warning: that node of a cluster had {here} of {all} shards; other nodes have the other keys\n");
    }
    if has_replicas {
        text += "warning: one node of a cluster may lack the last writes, and have only a part of a transaction; to keep \
            transactions whole, import a folder with the directories of all nodes\n";
    }
    Ok(text)
}

/// The libraries of functions in directories of GridKV, and what is left out of them so far.
fn libraries_in(import: &Import, dirs: &[&Path]) -> Result<(Vec<RdbEntry>, LoadCounts), Refusal> {
    let mut counts = LoadCounts::default();
    match gridkv::stored_libraries(dirs) {
        Ok(codes) => return Ok((codes.into_iter().map(RdbEntry::of_library).collect(), counts)),
        Err(_) if import.skips_functions => counts.leave_out("files of function libraries that cannot be read"),
        Err(error) => {
            let hint = "copy that file again; --no-functions imports the keys alone";
            return Err(Refusal::new(format!("{error}; nothing was imported")).with_hint(hint));
        }
    };
    Ok((Vec::new(), counts))
}

/// Imports the backup of a cluster: each shard from the part that the manifest names, or else from a replica.
fn send_parts(import: &Import, parts: &BackupParts, began: Instant) -> Result<String, Refusal> {
    let stand_ins = parts.stand_ins()?;
    // Nothing is sent of a backup with a damaged part.
    parts.0.iter().try_for_each(|(folder, _)| require_whole(folder)).map_err(parts::faulty)?;
    let (libraries, counts) = libraries_in(import, &Vec::from_iter(parts.0.iter().map(|(folder, _)| &**folder)))?;
    let users = StoredUsers::read(import, &parts.0[0].0)?;
    let of_primaries = parts.0.iter().map(|(folder, manifest)| {
        let own = manifest.own_shards();
        (read_shards(folder, |shard| own[usize::from(shard)]), own)
    });
    let stores = of_primaries.chain(stand_ins.iter().map(|part| (part.read(), part.has_shards.clone())));
    let items = stores.flat_map(|(store, shards)| {
        let (strings, failure) = match store {
            Ok(store) => (Some(entries_of(store, None, move |shard| shards[usize::from(shard)])), None),
            Err(error) => (None, Some(Err(parts::faulty(error)))),
        };
        strings.into_iter().flatten().map(|item| Ok((item, 0))).chain(failure)
    });
    let items = items.chain(libraries.into_iter().map(|item| Ok((item, 0))));
    let counts = send(import, users.marking(import, items), 0, counts)?;
    let (keys, seconds, made) = (counts.keys(), began.elapsed().as_secs_f64(), parts.made());
    Ok(format!(
        "{keys} were imported from {} ({} parts, as of {made}) in {seconds:.1} s\nleft out: {counts}\n",
        import.file,
        parts.0.len()
    ) + &parts.missing().map_or(String::new(), |missing| format!("{missing}; their replicas have stood in\n"))
        + &users.send(import)?)
}

/// The entries of a store's wanted shards, a buffer's worth at a time. Its keys are those of `database`, or else inner
/// keys.
fn entries_of(
    mut store: Store,
    database: Option<Database>,
    is_wanted: impl Fn(u16) -> bool,
) -> impl Iterator<Item = RdbEntry> {
    let (mut shards, mut next) = (store.owned().filter(move |shard| is_wanted(*shard)).map(ShardId), None);
    let page = move || {
        let (shard, from) = next.or_else(|| Some((shards.next()?, KeyHash::MIN)))?;
        // By database, so that few SELECTs are needed.
        let (mut items, mut bytes, mut found) = (Vec::new(), 0, Vec::new());
        let rest = store.entries_mut().stream(shard, from, &mut |hash, entry| {
            let is_key = !entry.tombstone && !is_hidden(entry.key);
            found.extend(is_key.then(|| (hash, entry.key.to_vec(), entry.value.to_vec(), entry.expires_at)));
            bytes += entry.key.len() + entry.value.len();
            // A packed collection shows no value here, and is copied below.
            bytes < BUFFER && found.len() < 1024
        });
        for (hash, key, string, expires_at) in found {
            let collection = store.frozen_collection(hash, &key).map(WholeValue::Collection);
            let (database, key) = database.map_or_else(|| Database::of(&key), |database| (database, &key[..]));
            let value = collection.unwrap_or(WholeValue::String(string));
            items.push(RdbEntry::new(database.index() as u64, key.to_vec(), value, expires_at));
        }
        items.sort_by_key(|item| item.database);
        next = rest.map(|from| (shard, from));
        Some(items)
    };
    std::iter::from_fn(page).flatten()
}

/// `format` is that of a snapshot; append-only files have none.
fn summary(file: &str, format: Option<RdbFormat>, counts: &LoadCounts, seconds: f64) -> String {
    let kind = match format {
        Some(RdbFormat { valkey: true, version }) => format!("Valkey format {version}"),
        Some(RdbFormat { valkey: false, version }) => format!("Redis format {version}"),
        None => "append-only".to_owned(),
    };
    let mut text = format!("{} were imported from {file} ({kind}) in {seconds:.1} s\n", counts.keys());
    if !counts.left_out.is_empty() {
        text += &format!("left out: {counts}\n");
    }
    text
}

fn unreadable(file: &str, error: &RdbError) -> Refusal {
    let refusal = Refusal::new(format!("{file}: {error}"));
    match error {
        RdbError::Foreign => refusal
            .with_hint("use the file that BGSAVE of Redis or Valkey writes, usually dump.rdb, or an append-only file"),
        RdbError::Unknown { code, .. } => {
            let meaning = match code {
                23 => "that is a path hash of a Valkey after 9.1",
                33..=36 => {
                    "that is a type of a Redis after 8.8: a bitmap, a set whose members expire, or a rate limiter"
                }
                242 => "that is a command within a snapshot, which a Valkey after 9.1 sends to a replica",
                _ => "the file is of a newer server, or has data of a module",
            };
            refusal.with_hint(format!("{meaning}; `gridkv-node import --from HOST` copies all keys of known types"))
        }
        RdbError::Read { .. } => refusal.with_hint("check the disk or the connection that the file comes from"),
        RdbError::Short { .. } | RdbError::Damaged { .. } | RdbError::TooLong { .. } => {
            refusal.with_hint("copy the file again, when BGSAVE has finished (rdb_bgsave_in_progress:0 in INFO)")
        }
    }
}

/// A key that the node refused, and its error.
type Refused = (String, String);

/// What a command writes.
struct SentKey {
    shown: Box<[u8]>,
    is_collection: bool,
    /// The next part of the collection waits for the reply.
    has_more: bool,
}

/// Connects to the node and sends all keys, then the libraries. Each comes with its position in a file of `size` bytes.
/// `counts` has what was left out before.
fn send(
    import: &Import,
    mut items: impl Iterator<Item = Result<(RdbEntry, u64), Refusal>>,
    size: u64,
    counts: LoadCounts,
) -> Result<LoadCounts, Refusal> {
    let failed = |error: io::Error| import.into.unreachable(error);
    let mut node = import.into.connect()?;
    // Without a login the node would end the connection at the first long value, and say nothing.
    if let FeedReply::Error(text) = client::ask(&mut node, &["PING"]).map_err(failed)?
        && text.starts_with("NOAUTH")
    {
        return Err(client::refused(&text).with_hint(GIVE_PASSWORD));
    }
    let max_value = longest_value(&mut node).map_err(failed)?;
    // If their number is unknown, the node refuses a `SELECT` beyond it.
    let databases = ServerFacts::ask(&mut node).map_err(failed)?.map_or(Database::MOST, |it| it.database_count());
    let evicted_before = evicted_keys(&mut node);
    let (refuse, refused) = channel();
    // The next key, and so the next reply, may take long to come through a pipe.
    let (to, from) = node.into_inner().split().map_err(failed)?;
    let (answer, answers) = channel();
    // A command is about a key, or else it is a SELECT. Nobody listens any more after an error of the connection.
    let mut feed = CommandFeed::start(to, from, move |key: Option<SentKey>, reply| {
        if key.as_ref().is_none_or(|key| key.has_more) {
            _ = answer.send(reply.clone());
        }
        if let Some(key) = key.filter(|_| reply != FeedReply::Done) {
            _ = refuse.send((key, reply));
        }
    })
    .map_err(failed)?;

    let (mut load, mut progress) = (RdbLoad::new(max_value), ProgressLine::new());
    (load.keeps_existing, load.counts, load.databases) = (import.keeps_existing, counts, databases);
    let mut libraries = LibraryCodes::default();
    let (mut refusals, mut present) = (Refusals::default(), Database::FIRST);
    let end = loop {
        let (mut item, position) = match items.next() {
            Some(Ok(next)) => next,
            end => break end.and_then(Result::err),
        };
        if let Some(code) = item.library {
            libraries.add(code);
            continue;
        }
        let Some(database) = load.admit(&mut item, now()) else { continue };
        if database != present {
            let number = database.index().to_string();
            feed.send(&[b"SELECT", number.as_bytes()], None).and_then(|()| feed.flush()).map_err(failed)?;
            if let FeedReply::Error(text) = answers.recv().map_err(|_| failed(ErrorKind::UnexpectedEof.into()))? {
                let hint = if text.starts_with("NOPERM") { "allow the user to select: +select" } else { hint(&text) };
                break Some(
                    Refusal::new(format!("{} refused SELECT {number}: {text}", import.into.node)).with_hint(hint),
                );
            }
            present = database;
        }
        let is_collection = item.value.as_ref().is_ok_and(|value| value.collection().is_some());
        let about =
            |has_more| Some(SentKey { shown: item.key[..item.key.len().min(SHOWN)].into(), is_collection, has_more });
        load.send(&item, &mut feed, about, || answers.recv() == Ok(FeedReply::Done)).map_err(failed)?;
        let keys = load.counts.strings + load.counts.collections;
        if keys.is_multiple_of(256) {
            let part = (position * 100).checked_div(size).map_or(String::new(), |part| format!("{part} %, "));
            progress.show(|seconds| format!("{part}{keys} keys, {:.0} k/s", keys as f64 / seconds / 1000.0));
        }
        if refusals.take(&refused, &mut load.counts) {
            break None;
        }
    };
    feed.finish().map_err(failed)?;
    refusals.take(&refused, &mut load.counts);
    drop(progress);
    let evicted_now = evicted_before.and_then(|_| evicted_keys(&mut import.into.connect().ok()?));
    if let Some(evicted) = evicted_now.zip(evicted_before).map(|(now, before)| now.saturating_sub(before))
        && evicted > 0
    {
        eprintln!("warning: the node evicted {evicted} keys meanwhile; to keep all, raise maxmemory and import again");
    }
    let (mut counts, mut refused_libraries) = (load.counts, Vec::new());
    if import.skips_functions {
        libraries.0.keys().for_each(|name| counts.leave_out_library(UNWANTED, name));
    } else if !libraries.0.is_empty() {
        let (mut node, limits) = (import.into.connect()?, (import.keeps_existing, max_value));
        refused_libraries = libraries::send(libraries, &mut node, limits, &mut counts).map_err(failed)?;
    }
    let (node, done) = (&import.into.node, counts.keys());
    let mut refusal = match (end, refusals.first, refused_libraries.first()) {
        (None, None, None) => return Ok(counts),
        (Some(end), ..) => Refusal { message: format!("{}; {done} before that were imported", end.message), ..end },
        (None, Some((key, text)), _) => {
            let count = refusals.count;
            Refusal::new(format!("{node} refused {count} keys, {done} were imported; the first was {key:?}: {text}"))
                .with_hint(hint(&text))
        }
        (None, None, Some((_, text))) => {
            Refusal::new(format!("{node} refused {} function libraries, {done} were imported", refused_libraries.len()))
                .with_hint(libraries::hint(text).unwrap_or(hint(text)))
        }
    };
    for (name, text) in refused_libraries.iter().take(EXPLAINED) {
        // The error may quote the library's code.
        refusal.message += &format!("\n       library {name}: {}", text.replace(char::is_control, " "));
    }
    if !counts.left_out.is_empty() {
        refusal.message += &format!("\n       left out: {counts}");
    }
    Err(refusal)
}

/// What to do when a node refuses a write.
fn hint(text: &str) -> &'static str {
    if text.starts_with("ERR unknown command") {
        return "collections need a node of this version of GridKV; Redis and Valkey load the file at their start";
    }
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
    fn take(&mut self, refused: &Receiver<(SentKey, FeedReply)>, counts: &mut LoadCounts) -> bool {
        let mut is_general = false;
        for (key, reply) in refused.try_iter() {
            *counts.of(key.is_collection) -= 1;
            match reply {
                FeedReply::Error(text) if FeedRefusal::of(&text) == FeedRefusal::StringsOnly => {
                    counts.leave_out("collections, because the node stores strings only");
                }
                FeedReply::Error(text) => {
                    is_general |= FeedRefusal::of(&text) == FeedRefusal::OfNode;
                    self.count += 1;
                    self.first.get_or_insert((String::from_utf8_lossy(&key.shown).into_owned(), text));
                }
                _ => _ = counts.leave_out("keys that the node had"),
            }
        }
        is_general
    }
}

/// The longest value that the node takes. It would close the connection for a longer one.
fn longest_value(node: &mut BufReader<NodeStream>) -> io::Result<usize> {
    client::send(node, &["CONFIG", "GET", "proto-max-bulk-len"])?;
    let mut found = usize::MAX;
    // A user may be allowed to write and not to see the configuration.
    let FeedPart::List(count) = read_part(node)? else { return Ok(found) };
    for _ in 0..count {
        if let FeedReply::Value(Some(word)) = read_reply(node)? {
            found = String::from_utf8_lossy(&word).parse().unwrap_or(found);
        }
    }
    Ok(found)
}

/// How many keys the node has evicted so far, if the user may know.
fn evicted_keys(node: &mut BufReader<NodeStream>) -> Option<u64> {
    let FeedReply::Value(Some(info)) = client::ask(node, &["INFO", "stats"]).ok()? else { return None };
    String::from_utf8_lossy(&info).lines().find_map(|line| line.strip_prefix("evicted_keys:")?.parse().ok())
}

pub(crate) fn now() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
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
        let plain = Import {
            file: "dump.rdb".into(),
            into,
            keeps_existing: false,
            skips_functions: false,
            skips_users: false,
            until: None,
        };
        assert_eq!(asked(&words).unwrap(), plain);
        assert_eq!(asked(&["-"]).unwrap().file, "-");
        assert!(asked(&[]).is_err());
    }

    #[test]
    fn the_end_says_what_was_left_out() {
        let mut counts = LoadCounts { strings: 7, ..LoadCounts::default() };
        let format = Some(RdbFormat { valkey: false, version: 10 });
        assert_eq!(
            summary("a.rdb", format, &counts, 0.26),
            "7 strings were imported from a.rdb (Redis format 10) in 0.3 s\n"
        );
        counts.left_out = [("lists".into(), 2), ("hashes".into(), 1)].into();
        assert!(summary("a.rdb", format, &counts, 1.0).ends_with("\nleft out: 1 hashes, 2 lists\n"));
    }
}
