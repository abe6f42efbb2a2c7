//! How a server keeps its data. A rate of writes means little without that, so results name it.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use gridkv_net::trust::client::TrustedServers;

const PATIENCE: Duration = Duration::from_secs(2);
/// The first is for GridKV, the others are for Redis and Valkey, too.
const QUESTIONS: [&str; 3] = ["INFO gridkv", "CONFIG GET appendonly", "CONFIG GET appendfsync"];
/// Most bytes of all replies.
const LONGEST: u64 = 1 << 20;

/// Such as `backend file, fsync always`. `None` if the server does not tell, as to a user without the right to ask.
pub(crate) fn ask_how_kept(addr: SocketAddr, password: Option<&str>, tls: Option<&TrustedServers>) -> Option<String> {
    let ask = || {
        let stream = TcpStream::connect_timeout(&addr, PATIENCE)?;
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        match tls {
            Some(trusted) => ask_settings(trusted.connect(&addr.ip().to_string(), stream)?, password),
            None => ask_settings(stream, password),
        }
    };
    describe(&ask().ok()?)
}

fn ask_settings(mut stream: impl Read + Write, password: Option<&str>) -> io::Result<BTreeMap<String, String>> {
    let login = password.map(|password| vec!["AUTH", password]);
    let commands = Vec::from_iter(login.into_iter().chain(QUESTIONS.map(|line| Vec::from_iter(line.split(' ')))));
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    let request = |words: &Vec<&str>| format!("*{}\r\n{}", words.len(), String::from_iter(words.iter().map(bulk)));
    stream.write_all(String::from_iter(commands.iter().map(request)).as_bytes())?;
    stream.flush()?;
    read_settings(BufReader::new(stream.take(LONGEST)), commands.len())
}

/// Reads so many replies: the fields of a text, and pairs of a name and a value. Any other reply has one line.
fn read_settings(mut replies: impl BufRead, count: usize) -> io::Result<BTreeMap<String, String>> {
    let mut settings = BTreeMap::new();
    for _ in 0..count {
        let head = replies.by_ref().lines().next().transpose()?.unwrap_or_default();
        if head == "*2" {
            let pair = replies.by_ref().lines().take(4).collect::<io::Result<Vec<_>>>()?;
            if let Ok([_, name, _, value]) = <[String; 4]>::try_from(pair) {
                settings.insert(name, value);
            }
        } else if let Some(length) = head.strip_prefix('$').and_then(|length| length.parse::<u32>().ok()) {
            let text = io::read_to_string(replies.by_ref().take(u64::from(length) + 2))?;
            let fields = text.lines().filter_map(|line| line.split_once(':'));
            settings.extend(fields.map(|(name, value)| (name.to_owned(), value.to_owned())));
        }
    }
    Ok(settings)
}

fn describe(settings: &BTreeMap<String, String>) -> Option<String> {
    let get = |name: &str| settings.get(name).map(String::as_str);
    Some(match (get("backend"), get("fsync"), get("appendonly")) {
        (Some(backend), Some(fsync), _) => format!("backend {backend}, fsync {fsync}"),
        // Releases up to 0.1.2 tell it only in the words of Redis.
        (Some(backend), None, Some("yes")) => format!("backend {backend}, appendfsync {}", get("appendfsync")?),
        (Some(backend), None, Some(_)) => format!("backend {backend}, keeps nothing on disk"),
        (Some(backend), None, None) => format!("backend {backend}"),
        (None, _, Some("yes")) => format!("appendonly yes, appendfsync {}", get("appendfsync")?),
        (None, _, appendonly) => format!("appendonly {}", appendonly?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mode_is_named_in_the_words_of_its_server() {
        let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
        let mode = |replies: &str| describe(&read_settings(replies.as_bytes(), 4).unwrap());
        for (info, appendonly, expected) in [
            ("# GridKV\r\nbackend:file\r\nfsync:5s\r\n", "yes", "backend file, fsync 5s"),
            ("backend:file\r\n", "yes", "backend file, appendfsync everysec"),
            ("backend:memory\r\n", "no", "backend memory, keeps nothing on disk"),
            ("", "yes", "appendonly yes, appendfsync everysec"),
            ("", "no", "appendonly no"),
        ] {
            let [info, a, b, c, d] = [info, "appendonly", appendonly, "appendfsync", "everysec"].map(bulk);
            assert_eq!(mode(&format!("+OK\r\n{info}*2\r\n{a}{b}*2\r\n{c}{d}")).as_deref(), Some(expected));
        }
        assert_eq!(mode(&"-NOPERM\r\n".repeat(4)), None);
    }
}
