//! `gridkv-node export`: writes all keys and functions of a running node or cluster as an RDB file.
//!
//! It is a client that scans each database and reads each key in parts. Every value is whole and of one moment, but
//! different keys are of different moments. The file gets its name when it is complete and synced.
//!
//! Not here: the export into a running server (`follow`).

mod fatal_library;
pub(crate) mod follow;
mod plain_lua;

use std::collections::HashSet;
use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, BufReader, BufWriter, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgMatches, Command, value_parser};
use gridkv_engine::Millis;
use gridkv_engine::database::Database;
use gridkv_engine::disk::sync_directory;
use gridkv_engine::rdb::{DumpPayload, RdbDialect, RdbWriter, WholeValue, join_parts};
use gridkv_net::feed::{
    FeedPart, FeedReply, LibraryCodes, LoadCounts, random_seed, read_part, read_reply, shown_library,
};
use gridkv_net::resp::encode_command;

use crate::client::{self, GIVE_PASSWORD, NodeAccess, NodeStream};
use crate::flag::flag;
use crate::import::{UNWANTED, now};
use crate::refusal::Refusal;
use crate::server::ServerFacts;
use fatal_library::{FATAL_CALL, is_fatal};
use plain_lua::{LoadedBy, loaded_by};

const NO_DATABASE: &str = "ERR DB index is out of range";
/// Most keys that are asked for at once, and their bytes. The requests must fit the sockets while replies wait.
const BATCH_KEYS: usize = 64;
const BATCH_BYTES: usize = 16 << 10;
const FORMATS: [(&str, RdbDialect); 5] = [
    ("redis-7.0", RdbDialect::Redis70),
    ("redis-7.4", RdbDialect::Redis74),
    ("redis-8.8", RdbDialect::Redis88),
    ("valkey-9.0", RdbDialect::Valkey90),
    ("valkey-9", RdbDialect::Valkey9),
];
/// Most keys that a warning names, and the bytes that it shows of each.
const NAMED_KEYS: usize = 20;
const NAMED_BYTES: usize = 200;

/// The export that the command line asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Export {
    file: PathBuf,
    from: NodeAccess,
    dialect: RdbDialect,
    skips_functions: bool,
}

/// Defines the command line of `export`.
pub(crate) fn command() -> Command {
    let format = Arg::new("format").long("format").value_name("SERVER").value_parser(FORMATS.map(|(name, _)| name));
    Command::new("export")
        .about("Writes all keys and functions of a running node or cluster to an RDB file, or into a Redis or Valkey")
        .after_help("For a file, each key is read at a moment of its own: stop the writers for an exact copy.")
        .arg(
            Arg::new("file")
                .value_name("FILE")
                .required_unless_present_any(["follow", "into"])
                .value_parser(value_parser!(PathBuf))
                .help("The file to write or replace, such as dump.rdb"),
        )
        .arg(format.default_value("redis-7.0").help(
            "The oldest server that loads the file. Every Valkey loads redis-7.0, in which hash fields do not expire. \
             A warning names streams that need the format of their server",
        ))
        .arg(flag("no-functions", "Writes only the keys, and leaves out the function libraries"))
        .args(client::options("from"))
        .args(follow::options())
}

/// Reads the command line of `export`.
pub(crate) fn export(matches: &ArgMatches) -> Export {
    let format = matches.get_one::<String>("format").expect("it has a default");
    Export {
        file: matches.get_one::<PathBuf>("file").expect("clap demands it").clone(),
        from: NodeAccess::from(matches, "from"),
        dialect: FORMATS.iter().find(|(name, _)| name == format).expect("clap has checked it").1,
        skips_functions: matches.get_flag("no-functions"),
    }
}

/// Runs the export. Returns the text to print.
///
/// # Errors
/// The node cannot give all keys, or the file cannot be written. An earlier file of that name stays.
pub(crate) fn run(export: &Export) -> Result<String, Refusal> {
    let path = fs::canonicalize(&export.file).unwrap_or_else(|_| Path::new(".").join(&export.file));
    if export.file == Path::new("-") || path.exists() && !path.is_file() {
        return Err(Refusal::new(format!("{} is not a regular file", export.file.display()))
            .with_hint("name a file such as dump.rdb"));
    }
    // A link that leads somewhere is resolved by now. This one may point into a disk that is not mounted.
    if let Ok(target) = fs::read_link(&path) {
        let (link, target) = (export.file.display(), target.display());
        return Err(Refusal::new(format!("{link} is a symbolic link to {target}, which cannot be found"))
            .with_hint("name that file itself, or remove the link"));
    }
    let mut node = ExportedNode { access: &export.from, stream: export.from.connect()?, seed: random_seed() };
    node.ask(&[b"SCANCLUSTER"])?;
    let draft = path.with_extension(format!("{:x}.unfinished", random_seed()));
    let unwritable = |error| export.unwritable(error);
    let file = File::options().write(true).create_new(true).mode(0o600).open(&draft).map_err(unwritable)?;
    let written = export.write(&mut node, &file).and_then(|text| {
        file.sync_all().and_then(|()| fs::rename(&draft, &path)).map_err(unwritable)?;
        sync_directory(&path.with_file_name(".")).map_err(unwritable).map(|()| text)
    });
    written.inspect_err(|_| _ = fs::remove_file(&draft))
}

impl Export {
    fn unwritable(&self, error: io::Error) -> Refusal {
        Refusal::new(format!("{} cannot be written: {error}", self.file.display()))
    }

    fn write(&self, node: &mut ExportedNode<'_>, file: &File) -> Result<String, Refusal> {
        let mut writer = RdbWriter::new(BufWriter::with_capacity(1 << 20, file), self.dialect);
        let (mut counts, mut timed_hashes, mut of_modules) = (LoadCounts::default(), 0, 0);
        let warnings = self.write_libraries(node, &mut writer, &mut counts)?;
        let mut disputed = DisputedStreams::default();
        for database in node.databases()? {
            node.walk(database, |key, value, expires_at| {
                let Some(value) = value.alive_at(now()) else { return Ok(()) };
                *counts.of(value.collection().is_some()) += 1;
                timed_hashes += u64::from(value.collection().is_some_and(|it| it.earliest_deadline() < Millis::MAX));
                of_modules += u64::from(value.collection().is_some_and(|it| it.kind().module().is_some()));
                writer.write(database, key, &value, expires_at).map_err(|error| self.unwritable(error))?;
                if writer.wrote_disputed_length() {
                    disputed.add(database, key);
                }
                Ok(())
            })?;
        }
        writer.finish().map_err(|error| self.unwritable(error))?;
        let mut text = format!("{} were exported to {}\n", counts.keys(), self.file.display());
        text += &disputed.warning(self.dialect);
        if timed_hashes > 0 && self.dialect == RdbDialect::Redis70 {
            text += &format!(
                "warning: fields of {timed_hashes} hashes expire here, and never in this file; to keep their expiry, \
                 give --format valkey-9 or --format redis-7.4\n"
            );
        }
        if of_modules > 0 {
            text += &format!(
                "warning: {of_modules} keys are JSON documents or Bloom filters; a server without these types refuses \
                 the whole file\n"
            );
        }
        if !counts.left_out.is_empty() {
            text += &format!("left out: {counts}\n");
        }
        Ok(text + &warnings)
    }

    /// Writes the libraries that the servers of the format can load: they would refuse the whole file for another one.
    /// Returns warnings.
    fn write_libraries(
        &self,
        node: &mut ExportedNode<'_>,
        writer: &mut RdbWriter<impl Write>,
        counts: &mut LoadCounts,
    ) -> Result<String, Refusal> {
        let libraries = match node.libraries() {
            Ok(libraries) => libraries,
            Err(_) if self.skips_functions => return Ok("left out: all function libraries\n".to_owned()),
            // Such a user could always export the keys.
            Err(refusal) if refusal.message.contains("NOPERM") => {
                return Ok("left out: all function libraries, because the user lacks +function|dump\n".to_owned());
            }
            Err(refusal) => return Err(refusal),
        };
        let mut warnings = String::new();
        for (name, code) in &libraries.0 {
            let (shown, mut leave_out) = (shown_library(name), |what| counts.leave_out_library(what, name));
            match loaded_by(code) {
                _ if self.skips_functions => leave_out(UNWANTED),
                LoadedBy::None(line) => {
                    leave_out("function libraries that only Luau compiles");
                    warnings += &format!("warning: line {line} of the library {shown} is not Lua 5.1\n");
                }
                LoadedBy::Valkey if !matches!(self.dialect, RdbDialect::Valkey9 | RdbDialect::Valkey90) => {
                    leave_out("function libraries that only Valkey loads");
                    warnings += &format!(
                        "warning: the library {shown} uses `server`; write `redis` there, or give --format valkey-9\n"
                    );
                }
                _ if self.dialect == RdbDialect::Valkey9 && is_fatal(code) => {
                    leave_out("function libraries that crash Valkey");
                    warnings += &format!("warning: the library {shown} {FATAL_CALL}; remove that call\n");
                }
                _ => {
                    if matches!(self.dialect, RdbDialect::Redis70 | RdbDialect::Valkey90) && is_fatal(code) {
                        warnings += &format!("warning: the library {shown} {FATAL_CALL}; --format valkey-9 omits it\n");
                    }
                    writer.add_library(code);
                    counts.libraries += 1;
                }
            }
        }
        Ok(warnings)
    }
}

/// The streams that some servers would load, and not survive; see [`RdbWriter::wrote_disputed_length`].
#[derive(Default)]
struct DisputedStreams {
    count: usize,
    /// A line for each of the first ones.
    lines: String,
}

impl DisputedStreams {
    fn add(&mut self, database: Database, key: &[u8]) {
        self.count += 1;
        if self.count <= NAMED_KEYS {
            let key = key[..key.len().min(NAMED_BYTES)].escape_ascii();
            self.lines += &format!("  \"{key}\" in database {}\n", database.index());
        } else if self.count == NAMED_KEYS + 1 {
            self.lines += "  and others\n";
        }
    }

    /// Empty if every server that loads the file can read it.
    fn warning(&self, dialect: RdbDialect) -> String {
        let (servers, formats) = match dialect {
            _ if self.count == 0 => return String::new(),
            RdbDialect::Redis88 => return String::new(),
            RdbDialect::Redis70 => ("Valkey from 9.1 and Redis from 8.8", "valkey-9 or --format redis-8.8"),
            RdbDialect::Redis74 => ("Redis from 8.8", "redis-8.8"),
            RdbDialect::Valkey90 => ("Valkey from 9.1", "valkey-9"),
            _ => ("Valkey 9.0", "valkey-9.0"),
        };
        format!(
            "warning: {servers} would load this file, and crash when a client reads a stream listed below ({} in all); \
             for such a server give --format {formats}\n{}",
            self.count, self.lines
        )
    }
}

/// The connection over which keys are read.
struct ExportedNode<'a> {
    access: &'a NodeAccess,
    stream: BufReader<NodeStream>,
    seed: u64,
}

impl ExportedNode<'_> {
    /// The databases that may have keys.
    fn databases(&mut self) -> Result<Vec<Database>, Refusal> {
        let unreachable = |error| self.access.unreachable(error);
        if let Some(facts) = ServerFacts::ask(&mut self.stream).map_err(unreachable)? {
            return Ok(facts.databases().into_iter().filter_map(Database::any).collect());
        }
        let mut found = Vec::new();
        for database in Database::all_of(Database::MOST) {
            match client::ask(&mut self.stream, &["SELECT", &database.index().to_string()]).map_err(unreachable)? {
                FeedReply::Error(text) if text.starts_with(NO_DATABASE) => break,
                _ => found.push(database),
            }
        }
        Ok(found)
    }

    /// Shows each key of a database once, with its value and expiry.
    fn walk(
        &mut self,
        database: Database,
        mut take: impl FnMut(&[u8], WholeValue, Millis) -> Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        self.ask(&[b"SELECT", database.index().to_string().as_bytes()])?;
        if self.ask(&[b"DBSIZE"])? == FeedReply::Number(0) {
            return Ok(());
        }
        // A scan may repeat a key.
        let (mut seen, hashers) = (HashSet::new(), [RandomState::new(), RandomState::new()]);
        let mut cursor = b"0".to_vec();
        loop {
            self.send(&[&[b"SCAN", &cursor, b"COUNT", b"1000"]])?;
            self.array()?;
            cursor = self.bulk()?.ok_or_else(|| self.garbled())?;
            let mut keys = (0..self.array()?).filter_map(|_| self.bulk().transpose()).collect::<Result<Vec<_>, _>>()?;
            keys.retain(|key| seen.insert(hashers.each_ref().map(|hasher| hasher.hash_one(key))));
            let longest = keys.iter().map(Vec::len).fold(1, usize::max);
            for batch in keys.chunks((BATCH_BYTES / longest).clamp(1, BATCH_KEYS)) {
                let requests: Vec<_> = batch.iter().map(|key| [&b"DUMPPART"[..], key, b"0"]).collect();
                self.send(&requests.iter().map(|words| &words[..]).collect::<Vec<_>>())?;
                let firsts = batch.iter().map(|_| self.bulk()).collect::<Result<Vec<_>, _>>()?;
                for (key, first) in batch.iter().zip(firsts).filter_map(|(key, first)| Some((key, first?))) {
                    self.value(key, first)?.map_or(Ok(()), |(value, expires_at)| take(key, value, expires_at))?;
                }
            }
            if cursor == b"0" {
                return Ok(());
            }
        }
    }

    fn libraries(&mut self) -> Result<LibraryCodes, Refusal> {
        self.send(&[&[b"FUNCTION", b"DUMP"]])?;
        self.bulk()?.and_then(|payload| LibraryCodes::of_payload(&payload)).ok_or_else(|| self.garbled())
    }

    /// `None` if the key has gone since its first part.
    fn value(&mut self, key: &[u8], first: Vec<u8>) -> Result<Option<(WholeValue, Millis)>, Refusal> {
        let joined = join_parts(first, self.seed, |start| {
            self.send(&[&[b"DUMPPART", key, start.to_string().as_bytes()]]).and_then(|()| self.bulk())
        })?;
        if joined.is_some() {
            return Ok(joined);
        }
        // It is being written. One reply shows one moment, if it fits.
        let dumped = self.ask(&[b"DUMP", key]).map_err(|refusal| {
            let key = key[..key.len().min(64)].escape_ascii();
            Refusal::new(format!("\"{key}\" changes, and cannot be read at once: {}", refusal.message))
                .with_hint("stop the writers of that key, and export again")
        })?;
        let (FeedReply::Value(Some(payload)), FeedReply::Number(expiry @ -1..)) =
            (dumped, self.ask(&[b"PEXPIRETIME", key])?)
        else {
            return Ok(None);
        };
        let value = DumpPayload::open(&payload).and_then(|payload| payload.value(self.seed, isize::MAX as usize).ok());
        Ok(Some((value.ok_or_else(|| self.garbled())?, expiry.max(0) as Millis)))
    }

    fn send(&mut self, commands: &[&[&[u8]]]) -> Result<(), Refusal> {
        let bytes = Vec::from_iter(commands.iter().copied().flat_map(encode_command));
        let stream = self.stream.get_mut();
        stream.write_all(&bytes).and_then(|()| stream.flush()).map_err(|error| self.access.unreachable(error))
    }

    fn ask(&mut self, words: &[&[u8]]) -> Result<FeedReply, Refusal> {
        self.send(&[words]).and_then(|()| self.reply())
    }

    fn reply(&mut self) -> Result<FeedReply, Refusal> {
        let reply = read_reply(&mut self.stream).map_err(|error| self.access.unreachable(error))?;
        Self::unless_error(reply)
    }

    fn unless_error(reply: FeedReply) -> Result<FeedReply, Refusal> {
        let FeedReply::Error(text) = &reply else { return Ok(reply) };
        Err(client::refused(text).with_hint(match text.split(' ').next() {
            Some("NOAUTH") => GIVE_PASSWORD,
            Some("NOPERM") => "the user needs ~* +@read +@connection",
            _ if text.starts_with(NO_DATABASE) => "it has keys beyond its last database: raise its setting databases",
            _ if text.starts_with("ERR unknown") => "all nodes must be GridKV, of this version or a later one",
            _ => "nothing was written; `gridkv-node admin status` says what to do, then export again",
        }))
    }

    fn bulk(&mut self) -> Result<Option<Vec<u8>>, Refusal> {
        if let FeedReply::Value(value) = self.reply()? { Ok(value) } else { Err(self.garbled()) }
    }

    /// Reads the beginning of an array, and returns its length.
    fn array(&mut self) -> Result<usize, Refusal> {
        match read_part(&mut self.stream).map_err(|error| self.access.unreachable(error))? {
            FeedPart::List(len) => Ok(len),
            FeedPart::Scalar(reply) => Self::unless_error(reply).and(Err(self.garbled())),
        }
    }

    fn garbled(&self) -> Refusal {
        self.access.unreachable(io::Error::new(ErrorKind::InvalidData, "a reply makes no sense"))
    }
}
