//! How a server keeps its data. A rate of writes means little without that, so results name it.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

use gridkv_net::trust::client::TrustedServers;

const PATIENCE: Duration = Duration::from_secs(2);
/// Those of GridKV, and those of Redis and Valkey.
const SETTINGS: [&str; 4] = ["backend", "fsync", "appendonly", "appendfsync"];
/// Most bytes of all replies.
const LONGEST: u64 = 4 << 10;

/// Such as `backend file, fsync always`. `None` if the server does not tell, as to a user who may not run `CONFIG`.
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
    let commands = Vec::from_iter(login.into_iter().chain(SETTINGS.map(|name| vec!["CONFIG", "GET", name])));
    let bulk = |word: &&str| format!("${}\r\n{word}\r\n", word.len());
    let request = |words: &Vec<&str>| format!("*{}\r\n{}", words.len(), String::from_iter(words.iter().map(bulk)));
    stream.write_all(String::from_iter(commands.iter().map(request)).as_bytes())?;
    stream.flush()?;
    read_settings(BufReader::new(stream.take(LONGEST)), commands.len())
}

/// Reads so many replies. All but a pair of a name and a value have one line.
fn read_settings(replies: impl BufRead, count: usize) -> io::Result<BTreeMap<String, String>> {
    let (mut lines, mut settings) = (replies.lines(), BTreeMap::new());
    for _ in 0..count {
        if lines.next().transpose()?.is_some_and(|line| line == "*2") {
            let pair = lines.by_ref().take(4).collect::<io::Result<Vec<_>>>()?;
            if let Ok([_, name, _, value]) = <[String; 4]>::try_from(pair) {
                settings.insert(name, value);
            }
        }
    }
    Ok(settings)
}

fn describe(settings: &BTreeMap<String, String>) -> Option<String> {
    let [backend, fsync, appendonly, appendfsync] = SETTINGS.map(|name| settings.get(name).map(String::as_str));
    Some(match (backend, appendonly?) {
        (Some(backend), "yes") => {
            format!("backend {backend}, fsync {}", fsync.filter(|it| !it.is_empty()).or(appendfsync)?)
        }
        (Some(backend), _) => format!("backend {backend}, keeps nothing on disk"),
        (None, "yes") => format!("appendonly yes, appendfsync {}", appendfsync?),
        (None, _) => "appendonly no".to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mode_is_named_in_the_words_of_its_server() {
        for (values, mode) in [
            (["file", "always", "yes", "always"], Some("backend file, fsync always")),
            (["tiered", "5s", "yes", "no"], Some("backend tiered, fsync 5s")),
            (["memory", "", "no", "no"], Some("backend memory, keeps nothing on disk")),
            (["*0", "*0", "yes", "everysec"], Some("appendonly yes, appendfsync everysec")),
            (["*0", "*0", "no", "everysec"], Some("appendonly no")),
            (["-NOPERM"; 4], None),
        ] {
            let reply = |(name, value): (&str, &str)| match value.starts_with(['*', '-']) {
                true => format!("{value}\r\n"),
                false => format!("*2\r\n${}\r\n{name}\r\n${}\r\n{value}\r\n", name.len(), value.len()),
            };
            let replies = "+OK\r\n".to_owned() + &String::from_iter(SETTINGS.into_iter().zip(values).map(reply));
            assert_eq!(describe(&read_settings(replies.as_bytes(), 5).unwrap()).as_deref(), mode);
        }
    }
}
