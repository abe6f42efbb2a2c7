//! A RESP client for tests: it can send any bytes, and parses replies into types.
//!
//! It shares no code with the server's decoder and encoder, so that it does not repeat their mistakes. It
//! understands RESP2 and RESP3, and panics on invalid replies.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use super::PATIENCE;

/// One reply.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    Simple(String),
    /// The whole text, including the prefix.
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Array(Vec<Reply>),
    Map(Vec<(Reply, Reply)>),
    Set(Vec<Reply>),
    Push(Vec<Reply>),
    Double(f64),
    Boolean(bool),
    Verbatim(String),
}

impl Reply {
    pub fn ok() -> Reply {
        Reply::Simple("OK".into())
    }

    pub fn bulk(bytes: impl AsRef<[u8]>) -> Reply {
        Reply::Bulk(bytes.as_ref().to_vec())
    }

    pub fn is_error(&self) -> bool {
        matches!(self, Reply::Error(_))
    }

    /// The bytes of a text-like reply.
    pub fn bytes(&self) -> &[u8] {
        match self {
            Reply::Bulk(bytes) => bytes,
            Reply::Simple(text) | Reply::Error(text) | Reply::Verbatim(text) => text.as_bytes(),
            other => panic!("expected text, got {other:?}"),
        }
    }

    /// The elements of an array.
    pub fn elements(&self) -> &[Reply] {
        match self {
            Reply::Array(elements) | Reply::Set(elements) | Reply::Push(elements) => elements,
            other => panic!("expected an array, got {other:?}"),
        }
    }

    pub fn integer(&self) -> i64 {
        match self {
            Reply::Integer(value) => *value,
            other => panic!("expected an integer, got {other:?}"),
        }
    }
}

/// The bytes of one command.
pub fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        let word = word.as_ref();
        bytes.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
        bytes.extend_from_slice(word);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}

/// One connection.
pub struct Client {
    stream: BufReader<TcpStream>,
}

impl Client {
    pub fn connect(address: SocketAddr) -> Client {
        Client::try_connect(address).unwrap_or_else(|error| panic!("cannot connect to {address}: {error}"))
    }

    /// For a node that may be ending.
    pub fn try_connect(address: SocketAddr) -> std::io::Result<Client> {
        let stream = TcpStream::connect_timeout(&address, PATIENCE)?;
        stream.set_nodelay(true).expect("an option of a socket");
        stream.set_read_timeout(Some(PATIENCE)).expect("an option of a socket");
        stream.set_write_timeout(Some(PATIENCE)).expect("an option of a socket");
        Ok(Client { stream: BufReader::new(stream) })
    }

    /// The socket itself, for tests that send or read in unusual ways.
    pub fn socket(&self) -> &TcpStream {
        self.stream.get_ref()
    }

    /// Sends bytes as they are.
    pub fn send_raw(&mut self, bytes: &[u8]) {
        self.stream.get_mut().write_all(bytes).expect("the server takes what we send");
    }

    /// Sends one command and reads its reply.
    pub fn call(&mut self, words: &[impl AsRef<[u8]>]) -> Reply {
        self.send_raw(&encode(words));
        self.receive()
    }

    /// As [`Client::call`]; `None` if the server has closed the connection.
    pub fn try_call(&mut self, words: &[impl AsRef<[u8]>]) -> Option<Reply> {
        self.stream.get_mut().write_all(&encode(words)).ok()?;
        self.try_receive()
    }

    /// Sends many commands at once, then reads all replies.
    pub fn pipeline(&mut self, commands: &[Vec<Vec<u8>>]) -> Vec<Reply> {
        let bytes: Vec<u8> = commands.iter().flat_map(|words| encode(words)).collect();
        self.send_raw(&bytes);
        commands.iter().map(|_| self.receive()).collect()
    }

    /// Reads the next reply. Panics if the connection ends first.
    pub fn receive(&mut self) -> Reply {
        self.try_receive().expect("a reply, and not the end of the connection")
    }

    /// Reads the next reply; `None` if the server has closed the connection.
    pub fn try_receive(&mut self) -> Option<Reply> {
        let line = self.line()?;
        let (kind, rest) = line.split_at(1);
        let length = || rest.parse::<i64>().unwrap_or_else(|_| panic!("no length in {line:?}"));
        Some(match kind {
            "+" => Reply::Simple(rest.into()),
            "-" => Reply::Error(rest.into()),
            ":" => Reply::Integer(rest.parse().unwrap_or_else(|_| panic!("no integer in {line:?}"))),
            "$" | "!" | "=" if length() < 0 => Reply::Null,
            "$" => Reply::Bulk(self.exactly(length() as usize)),
            "!" => Reply::Error(String::from_utf8(self.exactly(length() as usize)).expect("an error is text")),
            "=" => {
                let text = String::from_utf8(self.exactly(length() as usize)).expect("verbatim text is text");
                Reply::Verbatim(text[4..].into())
            }
            "*" if length() < 0 => Reply::Null,
            "*" => Reply::Array(self.many(length())),
            "~" => Reply::Set(self.many(length())),
            ">" => Reply::Push(self.many(length())),
            "%" => Reply::Map((0..length()).map(|_| (self.receive(), self.receive())).collect()),
            "_" => Reply::Null,
            "#" => Reply::Boolean(rest == "t"),
            "," => Reply::Double(match rest {
                "inf" => f64::INFINITY,
                "-inf" => f64::NEG_INFINITY,
                number => number.parse().unwrap_or_else(|_| panic!("no double in {line:?}")),
            }),
            "(" => Reply::Simple(rest.into()),
            _ => panic!("no RESP type starts like {line:?}"),
        })
    }

    /// Reads until the server closes the connection. Returns everything read.
    pub fn drain(&mut self) -> Vec<u8> {
        let mut bytes = Vec::new();
        // A reset ends it too: the server may close the connection before it has read all our bytes.
        let _ = self.stream.read_to_end(&mut bytes);
        bytes
    }

    fn many(&mut self, count: i64) -> Vec<Reply> {
        (0..count).map(|_| self.receive()).collect()
    }

    fn line(&mut self) -> Option<String> {
        let mut line = Vec::new();
        match self.stream.read_until(b'\n', &mut line) {
            Ok(0) => return None,
            Ok(_) => {}
            Err(error) if error.kind() == std::io::ErrorKind::ConnectionReset => return None,
            Err(error) => panic!("no reply: {error}"),
        }
        assert!(line.ends_with(b"\r\n"), "a line of RESP ends with CR LF: {:?}", String::from_utf8_lossy(&line));
        line.truncate(line.len() - 2);
        Some(String::from_utf8(line).expect("a header line of RESP is text"))
    }

    fn exactly(&mut self, length: usize) -> Vec<u8> {
        let mut bytes = vec![0; length + 2];
        self.stream.read_exact(&mut bytes).expect("the announced bytes");
        assert_eq!(&bytes[length..], b"\r\n", "a bulk string ends with CR LF");
        bytes.truncate(length);
        bytes
    }
}

/// Sends a command whose words are separated by blanks.
pub fn ask(client: &mut Client, line: &str) -> Reply {
    client.call(&line.split(' ').collect::<Vec<_>>())
}

/// The text of a reply.
pub fn text(reply: &Reply) -> String {
    String::from_utf8_lossy(reply.bytes()).into_owned()
}

/// The slot of a key, as a cluster client computes it: the CRC-16 of its hash tag, or else of the whole key.
pub fn slot_of(key: &[u8]) -> u16 {
    let rest = key.splitn(2, |byte| *byte == b'{').nth(1).unwrap_or_default();
    let hashed = rest.iter().position(|byte| *byte == b'}').filter(|len| *len > 0).map_or(key, |len| &rest[..len]);
    let shift = |sum: u16, _| if sum & 0x8000 == 0 { sum << 1 } else { (sum << 1) ^ 0x1021 };
    hashed.iter().fold(0, |sum, byte| (0..8).fold(sum ^ (u16::from(*byte) << 8), shift)) % 16384
}

/// A number from a section of `INFO`.
pub fn info_number(client: &mut Client, section: &str, field: &str) -> usize {
    let info = String::from_utf8_lossy(client.call(&["INFO", section]).bytes()).into_owned();
    info.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':')?.parse().ok()).expect("a field of INFO")
}
