//! Reads the file of settings, and says what is wrong with one: its line, and which other format it seems to be.
//!
//! Not here: what the values mean, and which layer wins (`settings`). No message shows a value: it may be a password.

use std::collections::{BTreeMap, HashMap};
use std::path::Path;

use gridkv::config::table::{SETTINGS, Setting, instead_of, meant};
use gridkv_net::text::{TextFile, is_blank, oddity};
use toml::{Spanned, Value};

use crate::refusal::Refusal;

/// Most bytes of the file.
const MOST_BYTES: u64 = 16 << 20;
/// Most parameters of a `redis.conf` that a hint translates.
const MOST_TRANSLATED: usize = 20;
const LINE_FORMAT: &str = "write each line as name = value, with text in quotes: listen = \"127.0.0.1:7379\"";

/// The values of a file as text, by the name of their setting.
pub(crate) type FileValues = HashMap<&'static str, String>;

/// Reads the file.
pub(crate) fn read(path: &Path) -> Result<FileValues, Refusal> {
    let file = TextFile::read(path, MOST_BYTES).map_err(|error| Refusal::of_file(path, error))?;
    parse(&path.display().to_string(), &file)
}

pub(crate) fn parse(path: &str, file: &TextFile) -> Result<FileValues, Refusal> {
    let text = file.as_str();
    let line_at = |at: usize| text.as_bytes()[..at.min(text.len().saturating_sub(1))].split(|&c| c == b'\n').count();
    let table: BTreeMap<Spanned<String>, Value> = toml::from_str(text)
        .map_err(|error| not_toml(path, file, line_at(error.span().map_or(0, |span| span.start)), error.message()))?;
    let mut entries: Vec<_> = table.into_iter().collect();
    entries.sort_by_key(|(key, _)| key.span().start);
    let mut found = HashMap::new();
    for (key, value) in entries {
        let (line, key) = (line_at(key.span().start), key.into_inner());
        let wrong =
            |problem: String, hint: &str| Refusal::new(format!("{path}, line {line}: {problem}")).with_hint(hint);
        if value.is_table() {
            return Err(wrong(format!("there is no section {key:?}"), "the file has no sections: remove the heading"));
        }
        let Some(setting) = SETTINGS.iter().find(|setting| setting.name == key) else {
            let hint = closest(&key, |setting| setting.name.to_owned());
            return Err(wrong(format!("there is no setting {key:?}"), &hint));
        };
        let written = match value {
            Value::String(text) => text,
            Value::Integer(_) if setting.is_octal() => {
                let problem = format!("the value of {key} is a number, whose base is unknown");
                return Err(wrong(problem, "write its octal digits in quotes: \"770\""));
            }
            Value::Integer(number) => number.to_string(),
            Value::Boolean(is_so) if setting.takes_boolean() => is_so.to_string(),
            Value::Array(list) if setting.is_list() && list.iter().all(Value::is_str) => {
                list.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(",")
            }
            other => {
                let problem = format!("the value of {key} has the type {}", other.type_str());
                return Err(wrong(problem, "write text in quotes, or a whole number"));
            }
        };
        found.insert(setting.name, written);
    }
    Ok(found)
}

/// The name in a line `name value …`, as Redis has them.
fn directive(line: &str) -> Option<&str> {
    let (name, value) = line.trim_matches(is_blank).split_once([' ', '\t'])?;
    let is_name = name.chars().all(|c| c.is_ascii_alphanumeric() || "-_".contains(c)) && name != "export";
    (is_name && !value.trim_start_matches(is_blank).starts_with(['=', ':'])).then_some(name)
}

/// Why the file is no TOML from this line on.
fn not_toml(path: &str, file: &TextFile, number: usize, message: &str) -> Refusal {
    let whole = file.lines().nth(number - 1).map_or("", |(_, line)| line);
    let line = whole.trim_matches(is_blank);
    let (name, value) = line.split_once('=').unwrap_or((line, ""));
    let message = message.replace('\n', ", ");
    // What is wrong in a comment is not the cause, unless the line has nothing else.
    let before_comment = whole.split('#').find(|part| !part.trim_ascii().is_empty());
    let (problem, hint) = if directive(line).is_some() {
        ("this is the format of Redis's redis.conf, and the file must be TOML".to_owned(), translation(file.as_str()))
    } else if line.starts_with("GRIDKV_") || line.starts_with("export ") {
        ("this is a file of environment variables, and the file must be TOML".to_owned(), LINE_FORMAT.to_owned())
    } else if let Some(what) = oddity(before_comment.unwrap_or_default().as_bytes()) {
        (format!("the line has {what}"), "type it again with plain spaces and \" quotes, and save as UTF-8".to_owned())
    } else if name.contains(':') || line.starts_with('{') || line == "---" {
        ("this looks like YAML or JSON, and the file must be TOML".to_owned(), LINE_FORMAT.to_owned())
    } else if message.contains("duplicate") {
        (message, "an earlier line has the same name: leave one of the two".to_owned())
    } else if message.contains("escape") || value.contains('\\') {
        (message, "between \" quotes a backslash begins an escape; between ' quotes it is itself".to_owned())
    } else if line.starts_with(';') || line.starts_with("//") {
        (message, "a comment begins with #".to_owned())
    } else {
        (message, LINE_FORMAT.to_owned())
    };
    Refusal::new(format!("{path}, line {number}: {problem}")).with_hint(hint)
}

/// Says which settings take the place of the parameters in a `redis.conf`.
fn translation(text: &str) -> String {
    let mut pairs: Vec<String> = Vec::new();
    for name in text.lines().filter_map(directive) {
        let pair = meant(name).map(|(setting, _)| format!("{name} is `{}`", setting.name));
        pairs.extend(pair.filter(|pair| !pairs.contains(pair) && pairs.len() < MOST_TRANSLATED));
    }
    if pairs.is_empty() { LINE_FORMAT.to_owned() } else { format!("{LINE_FORMAT}; here {}", pairs.join(", ")) }
}

/// A suggestion for an unknown name, written in the style of its source.
pub(crate) fn closest(word: &str, written: impl Fn(&Setting) -> String) -> String {
    match (meant(word), instead_of(word)) {
        (Some((setting, "")), _) => format!("did you mean `{}`?", written(setting)),
        (Some((setting, more)), _) => format!("use `{}`{more}", written(setting)),
        (None, Some(advice)) => advice.to_owned(),
        (None, None) => "`gridkv-node --help` lists all settings; in the file, write `_` instead of `-`".to_owned(),
    }
}

/// The path that a file of settings means by `path`, and a warning if it may mean another.
///
/// A relative path begins at the working directory, as in Redis. A file to read that is only beside the file of
/// settings is taken from there. What the node makes itself never moves: it would leave data behind.
pub(crate) fn locate(setting: &Setting, path: &Path, file: &Path) -> (Option<String>, Option<String>) {
    let folder = file.parent().filter(|_| file.is_file()).and_then(|folder| folder.canonicalize().ok());
    let (Some(folder), Ok(here), true) = (folder, std::env::current_dir(), path.is_relative()) else {
        return (None, None);
    };
    let (beside, is_made) = (folder.join(path), ["dir", "unixsocket"].contains(&setting.name));
    match beside.exists() {
        _ if folder == here => (None, None),
        false if !is_made => (None, None),
        true if !is_made && !path.exists() => (beside.to_str().map(str::to_owned), None),
        _ => {
            let (name, used, other) = (setting.name, here.join(path), beside.display());
            let warning = format!(
                "{name} is relative to the working directory: it means {}, not {other}; write the whole path",
                used.display()
            );
            (None, Some(warning))
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn parsed(bytes: impl AsRef<[u8]>) -> Result<FileValues, Refusal> {
        parse("f.toml", &TextFile::decode(bytes.as_ref()).expect("text"))
    }

    #[test]
    fn a_refusal_names_line_cause_and_cure() {
        for (text, said, hint) in [
            (&b"lissten = 'none'"[..], "\"lissten\"", "`listen`"),
            (b"max-key = 1", "\"max-key\"", "`max_key`"),
            (b"maxclients = 1", "\"maxclients\"", "`max_connections`"),
            (b"appendonly = 'yes'", "\"appendonly\"", "`backend`"),
            (b"maxmem = '1gb'", "\"maxmem\"", "`maxmemory`"),
            (b"logfile = 'x'", "\"logfile\"", "standard error"),
            (b"rack = 7", "\"rack\"", "--help"),
            (b"[server]\nlisten = 'none'", "\"server\"", "no sections"),
            (b"shards = 2.5", "shards", "whole number"),
            (b"listen = 127.0.0.1:7379", "", "in quotes"),
            (b"listen = = 3", "", "name = value"),
            (b"weight = 2", "duplicate", "earlier line"),
            (b"bind 127.0.0.1\nrequirepass secret", "redis.conf", "bind is `listen`"),
            (b"requirepass: secret", "YAML", "name = value"),
            (b"GRIDKV_MAXMEMORY=4gb", "environment variables", "name = value"),
            (b"requirepass = \"se\\cret\"", "", "backslash"),
            ("requirepass = “secret”".as_bytes(), "typographic quote", "plain"),
            ("zone\u{a0}= 'a'".as_bytes(), "non-breaking space", "plain"),
        ] {
            let error = parsed([b"weight = 1\r", text].concat()).expect_err(said);
            let message = error.to_string();
            assert!(message.starts_with("f.toml, line 2: ") && message.contains(said), "{error:?}");
            assert!(!message.contains('\n') && error.hint.as_ref().unwrap().contains(hint), "{error:?}");
            assert!(!format!("{error:?}").contains("secr"), "{error:?}");
        }
    }

    #[test]
    fn a_comment_may_have_any_character() {
        let read = parsed("# Größe\r\nzone = 'a' # “ä”\r\ntls = false").unwrap();
        assert_eq!(read, FileValues::from([("zone", "a".to_owned()), ("tls", "false".to_owned())]));
    }
}
