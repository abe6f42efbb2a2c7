//! Commands and replies of RESP2, as the tools write and read them. Pure, but for reading from a buffer.

use std::fmt;
use std::io::{self, BufRead, ErrorKind};
use std::str::FromStr;

use gridkv_engine::resp::RespToken;

const DEEPEST: usize = 16;
/// Bytes of a key that a message shows.
const SHOWN: usize = 200;

/// A key of some database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct DatabaseKey {
    pub(crate) database: u32,
    pub(crate) name: Vec<u8>,
}

impl DatabaseKey {
    /// The key of database 0 in which `export --follow` keeps its position. It is nobody's data.
    pub(crate) const OF_EXPORT: &str = "gridkv:export";

    pub(crate) fn is_of_export(&self) -> bool {
        self.database == 0 && self.name == Self::OF_EXPORT.as_bytes()
    }
}

impl fmt::Display for DatabaseKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (shown, rest) = self.name.split_at(self.name.len().min(SHOWN));
        f.write_str("\"")?;
        for chunk in shown.utf8_chunks() {
            write!(f, "{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii())?;
        }
        write!(f, "\"{} in database {}", if rest.is_empty() { "" } else { "…" }, self.database)
    }
}

/// A whole reply.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum ServerReply {
    Null,
    Number(i64),
    Text(Vec<u8>),
    Error(String),
    Array(Vec<ServerReply>),
}

impl ServerReply {
    pub(crate) fn read(from: &mut impl BufRead) -> io::Result<ServerReply> {
        Self::read_nested(from, &mut Vec::new(), 0)
    }

    fn read_nested(from: &mut impl BufRead, buffer: &mut Vec<u8>, depth: usize) -> io::Result<ServerReply> {
        // The dump of a collection has no limit.
        Ok(match RespToken::read(from, buffer, usize::MAX)? {
            RespToken::Status(word) => Self::Text(word.to_vec()),
            RespToken::Error(text) => Self::Error(String::from_utf8_lossy(text).into_owned()),
            RespToken::Integer(number) => Self::Number(number),
            RespToken::Nil => Self::Null,
            RespToken::Bulk(_) => Self::Text(std::mem::take(buffer)),
            RespToken::Array(len) if depth < DEEPEST => {
                Self::Array((0..len).map(|_| Self::read_nested(from, buffer, depth + 1)).collect::<Result<_, _>>()?)
            }
            _ => return Err(io::Error::new(ErrorKind::InvalidData, "its reply is RESP3, or is nested too deeply")),
        })
    }

    pub(crate) fn text(&self) -> Option<&[u8]> {
        if let Self::Text(text) = self { Some(text) } else { None }
    }

    pub(crate) fn error(&self) -> Option<&str> {
        if let Self::Error(text) = self { Some(text) } else { None }
    }

    pub(crate) fn number<N: TryFrom<i64>>(&self) -> Option<N> {
        if let Self::Number(number) = self { N::try_from(*number).ok() } else { None }
    }

    /// What a text spells.
    pub(crate) fn parse<T: FromStr>(&self) -> Option<T> {
        str::from_utf8(self.text()?).ok()?.parse().ok()
    }

    pub(crate) fn items(&self) -> Option<&[ServerReply]> {
        if let Self::Array(items) = self { Some(items) } else { None }
    }

    /// The value of a name, in an array in which names and values take turns.
    pub(crate) fn field(&self, name: &str) -> Option<&ServerReply> {
        self.items()?
            .as_chunks::<2>()
            .0
            .iter()
            .find(|pair| pair[0].text() == Some(name.as_bytes()))
            .map(|pair| &pair[1])
    }

    /// The next cursor and the items of a scan.
    pub(crate) fn page(&self) -> Option<(u64, &[ServerReply])> {
        let [cursor, items] = self.items()? else { return None };
        cursor.parse().zip(items.items())
    }
}

/// One argument of a command.
pub(crate) trait CommandWord {
    fn write(&self, to: &mut Vec<u8>);
}

macro_rules! words {
    ($($kind:ty),* => |$word:ident| $bytes:expr) => {$(
        impl CommandWord for $kind {
            fn write(&self, to: &mut Vec<u8>) {
                let $word = self;
                write_bulk($bytes.as_ref(), to);
            }
        }
    )*};
}
words!(&str, String, &[u8], Vec<u8> => |word| word);
words!(u32, u64, usize, i64 => |word| word.to_string());

fn write_bulk(bytes: &[u8], to: &mut Vec<u8>) {
    [format!("${}\r\n", bytes.len()).as_bytes(), bytes, b"\r\n"].iter().for_each(|part| to.extend_from_slice(part));
}

/// A command, ready to be sent.
#[derive(Clone, Debug)]
pub(crate) struct ServerCommand {
    /// The database that it needs, if any.
    pub(crate) database: Option<u32>,
    pub(crate) bytes: Vec<u8>,
}

impl ServerCommand {
    pub(crate) fn new(words: &[&dyn CommandWord]) -> ServerCommand {
        let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
        words.iter().for_each(|word| word.write(&mut bytes));
        ServerCommand { database: None, bytes }
    }

    /// `name`, which may have a subcommand, then the key, then the rest.
    pub(crate) fn on(key: &DatabaseKey, name: &str, rest: &[&dyn CommandWord]) -> ServerCommand {
        let mut bytes = format!("*{}\r\n", name.split(' ').count() + 1 + rest.len()).into_bytes();
        name.split(' ').for_each(|word| word.write(&mut bytes));
        key.name.write(&mut bytes);
        rest.iter().for_each(|word| word.write(&mut bytes));
        ServerCommand { database: Some(key.database), bytes }
    }

    /// Whether it has this name.
    pub(crate) fn is(&self, name: &str) -> bool {
        RespToken::all(&self.bytes).nth(1) == Some(RespToken::Bulk(name.as_bytes()))
    }

    #[cfg(test)]
    pub(crate) fn line(&self) -> String {
        let words = ServerReply::read(&mut &self.bytes[..]).unwrap();
        Vec::from_iter(words.items().unwrap().iter().map(|word| word.parse::<String>().unwrap())).join(" ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_that_is_cut_off_foreign_or_too_deep_is_an_error() {
        let whole = b"*3\r\n$2\r\nab\r\n:-7\r\n*1\r\n$-1\r\n";
        assert_eq!(ServerReply::read(&mut &whole[..]).unwrap().field("ab"), Some(&ServerReply::Number(-7)));
        assert!((0..whole.len()).all(|len| ServerReply::read(&mut &whole[..len]).is_err()));
        for bytes in ["HTTP/1.1 400\r\n", "$99999999999999\r\n", "*99999999999999\r\n", &"*1\r\n".repeat(99_999)] {
            assert!(ServerReply::read(&mut bytes.as_bytes()).is_err());
        }
    }

    #[test]
    fn a_key_is_shown_as_one_line_of_text() {
        let key = DatabaseKey { database: 3, name: ["ü\n\x1b\"".as_bytes(), b"\xff"].concat() };
        assert_eq!(key.to_string(), r#""ü\n\u{1b}\"\xff" in database 3"#);
    }
}
