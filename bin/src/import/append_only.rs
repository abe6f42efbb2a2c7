//! Reads the append-only files of Redis and Valkey, and finds the keys that their server would have after a start.
//!
//! ```text
//!   up to Redis 6    appendonly.aof          [snapshot] commands
//!   since Redis 7    appendonlydir/*.manifest names a base file (snapshot or commands), then files of commands
//! ```
//!
//! All keys are held in memory until the last command has run ([`ReplayedKeys`] says why). So a damaged file
//! imports nothing. An unfinished command at the very end is left out and counted; the server drops it, too.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use gridkv_engine::rdb::{RdbEntry, RdbReader};
use gridkv_engine::record::MAX_VALUE_LEN;
use gridkv_net::feed::random_seed;
use gridkv_net::feed::replay::{CommandSplitter, Replay, ReplayOutcome, ReplayedKeys};
use gridkv_net::resp::{DecodeLimits, Decoder, ParsedInput};
use gridkv_net::text::TextFile;

use super::{BUFFER, now, unreadable};
use crate::refusal::Refusal;

const IN_MEMORY: &str = "a target in memory is always reached";
const REPAIR: &str = "`redis-check-aof --fix` cuts a copy of the file off before the fault; or import the snapshot that \
                      BGSAVE writes";

/// Whether a file that begins with these bytes holds commands.
pub(super) fn begins_with_commands(bytes: &[u8]) -> bool {
    matches!(bytes, [b'*', ..] | [b'#', b'T', b'S', b':', ..])
}

/// The data of a server while its files are read.
pub(super) struct AppendOnlyFiles(Replay<ReplayedKeys>);

impl AppendOnlyFiles {
    pub(super) fn new() -> AppendOnlyFiles {
        AppendOnlyFiles(Replay::new(ReplayedKeys::default(), MAX_VALUE_LEN))
    }

    /// Reads the files that a manifest names.
    pub(super) fn of_manifest(manifest: &Path) -> Result<AppendOnlyFiles, Refusal> {
        let open = |path: PathBuf| match File::open(&path) {
            Ok(file) => Ok((path.display().to_string(), BufReader::with_capacity(BUFFER, file))),
            Err(error) => Err(Refusal::new(format!("{} cannot be opened: {error}", path.display()))
                .with_hint("copy the whole directory, while the server rewrites nothing (aof_rewrite_in_progress:0)")),
        };
        // A server that runs removes files when it has rewritten them, so all are opened first.
        let files = files_of(manifest)?.into_iter().map(open).collect::<Result<Vec<_>, _>>()?;
        let (mut all, count) = (AppendOnlyFiles::new(), files.len());
        for (nth, (name, mut file)) in files.into_iter().enumerate() {
            if name.ends_with(".rdb")
                || matches!(file.fill_buf().map_err(|error| unread(&name, &error))?, [b'R' | b'V', ..])
            {
                let mut snapshot = RdbReader::new(&mut file).map_err(|error| unreadable(&name, &error))?;
                let first = snapshot.next_entry(random_seed()).map_err(|error| unreadable(&name, &error))?;
                all.read_snapshot(&name, first, &mut snapshot)?;
            }
            all.read_commands(&name, file, nth + 1 == count)?;
        }
        for _ in 0..unlisted_files(manifest) {
            all.0.target().counts.leave_out("files of changes that the manifest does not name");
        }
        Ok(all)
    }

    /// Reads a snapshot, whose first item was read before.
    pub(super) fn read_snapshot(
        &mut self,
        name: &str,
        mut next: Option<RdbEntry>,
        snapshot: &mut RdbReader<impl BufRead>,
    ) -> Result<(), Refusal> {
        while let Some(item) = next {
            if let Some(code) = item.library {
                self.0.target().libraries.add(code);
            } else if let Some(what) = self.0.load(&item).expect(IN_MEMORY) {
                self.0.target().counts.leave_out(what);
            }
            next = snapshot.next_entry(random_seed()).map_err(|error| unreadable(name, &error))?;
        }
        Ok(())
    }

    /// Reads commands up to the end of a file.
    pub(super) fn read_commands(&mut self, name: &str, mut file: impl BufRead, is_last: bool) -> Result<(), Refusal> {
        let (mut splitter, mut whole) = (CommandSplitter::new(MAX_VALUE_LEN, usize::MAX), 0);
        let damaged = |whole: u64, why: &dyn std::fmt::Display| {
            let message = format!("{name} has {why}, behind {whole} bytes of commands; nothing was imported");
            Refusal::new(message).with_hint(REPAIR)
        };
        self.0.select(0);
        loop {
            let mut bytes = file.fill_buf().map_err(|error| unread(name, &error))?;
            let (len, now) = (bytes.len(), now());
            if len == 0 {
                break;
            }
            while splitter.take(&mut bytes).map_err(|error| damaged(whole, &error))? {
                for words in splitter.commands() {
                    if let ReplayOutcome::Whole(change) = self.0.apply(&words, now).expect(IN_MEMORY) {
                        self.0.change_whole(&change).expect(IN_MEMORY);
                    }
                }
                whole += splitter.taken();
            }
            file.consume(len);
        }
        match splitter.taken() {
            0 => {}
            _ if !is_last => return Err(damaged(whole, &"an unfinished command")),
            bytes => {
                let what = "bytes of an unfinished command or transaction at the end";
                self.0.target().counts.left_out.insert(what.to_owned(), bytes);
            }
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> ReplayedKeys {
        self.0.settle().expect(IN_MEMORY);
        self.0.into_target()
    }
}

fn unread(name: &str, error: &io::Error) -> Refusal {
    Refusal::new(format!("{name} cannot be read: {error}; nothing was imported"))
}

fn manifests_in(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    // The server writes a new one under such a name, and renames it.
    let is_temporary = |path: &Path| path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"temp-"));
    paths.filter(|path| is_manifest(path) && !is_temporary(path)).collect()
}

pub(super) fn is_manifest(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "manifest")
}

/// The manifest in a directory of append-only files, or in the directory of a server.
pub(super) fn manifest_in(dir: &Path) -> Result<Option<PathBuf>, Refusal> {
    let mut found = manifests_in(dir);
    if found.is_empty() {
        found = manifests_in(&dir.join("appendonlydir"));
    }
    if found.len() > 1 {
        return Err(Refusal::new(format!("{} has the append-only files of several servers", dir.display()))
            .with_hint(format!("name the manifest of one, such as {}", found[0].display())));
    }
    Ok(found.pop())
}

/// The manifest beside `file` that names it and others, and whether `file` is the first of them.
pub(super) fn whole_of(file: &Path) -> Option<(PathBuf, bool)> {
    let dir = file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."));
    manifests_in(dir).into_iter().find_map(|manifest| {
        let files = files_of(&manifest).ok().filter(|files| files.len() > 1)?;
        let nth = files.iter().position(|part| part.file_name() == file.file_name())?;
        Some((manifest, nth == 0))
    })
}

/// How many files of the manifest's server have changes, and are not in it. A manifest that is cut short lacks them.
fn unlisted_files(manifest: &Path) -> usize {
    let text = TextFile::read(manifest, BUFFER as u64).map(|text| text.as_str().to_owned()).unwrap_or_default();
    let prefix = format!("{}.", manifest.file_stem().unwrap_or_default().to_string_lossy());
    let is_unlisted = |entry: &fs::DirEntry| {
        let name = entry.file_name().to_string_lossy().into_owned();
        // The prefix may be quoted in the manifest.
        let end = name.strip_prefix(&prefix).filter(|end| end.ends_with(".incr.aof"));
        end.is_some_and(|end| !text.contains(&format!(".{end}"))) && entry.metadata().is_ok_and(|file| file.len() > 0)
    };
    fs::read_dir(manifest.with_file_name(".")).into_iter().flatten().flatten().filter(is_unlisted).count()
}

/// The files of a manifest, in the order in which they are read.
fn files_of(manifest: &Path) -> Result<Vec<PathBuf>, Refusal> {
    let text = fs::read(manifest).map_err(|error| unread(&manifest.display().to_string(), &error))?;
    match listed(&text) {
        Some(names) => Ok(names.iter().map(|name| manifest.with_file_name(name)).collect()),
        None => Err(Refusal::new(format!("{} is no manifest of append-only files, or is damaged", manifest.display()))
            .with_hint("copy it again, or import the snapshot that BGSAVE writes")),
    }
}

/// Each line has pairs of words, such as `file appendonly.aof.1.base.rdb seq 1 type b`, with quotes as in a command.
fn listed(manifest: &[u8]) -> Option<Vec<String>> {
    let (mut base, mut later) = (None, Vec::new());
    let manifest = TextFile::decode(manifest).ok()?;
    for line in manifest.lines().map(|(_, line)| line.as_bytes().trim_ascii()) {
        if matches!(line, [] | [b'#', ..]) {
            continue;
        }
        let (mut decoder, mut spans) = (Decoder::new(), Vec::new());
        let parsed = decoder.parse(&[line, b"\n"].concat(), &DecodeLimits::default(), &mut spans);
        let Ok(ParsedInput::Line { .. }) = parsed else { return None };
        let words: Vec<&[u8]> = spans.iter().map(|span| span.of(decoder.line())).collect();
        let value =
            |name: &[u8]| Some(words.as_chunks::<2>().0.iter().find(|pair| pair[0].eq_ignore_ascii_case(name))?[1]);
        let name = String::from_utf8(value(b"file")?.to_vec()).ok().filter(|name| !name.contains('/'))?;
        match value(b"type")? {
            b"b" if base.is_none() => base = Some(name),
            b"i" => later.push(name),
            // History: a rewrite has replaced it.
            b"h" => {}
            _ => return None,
        }
    }
    Some(base.into_iter().chain(later).collect::<Vec<_>>()).filter(|names| !names.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manifest_lists_its_base_first_and_no_history() {
        let text = b"# a remark\nfile a.1.aof seq 1 type h\nfile a.2.aof seq 2 type i startoffset 0\r\n\
                     type b seq 2 file \"my a.rdb\"\nfile a.3.aof seq 3 type i";
        assert_eq!(listed(text).unwrap(), ["my a.rdb", "a.2.aof", "a.3.aof"]);
        for text in
            ["", "file a", "file ../a type b", "file a type x", "file a type b\nfile b type b", "file \"a type b"]
        {
            assert_eq!(listed(text.as_bytes()), None, "{text}");
        }
    }
}
