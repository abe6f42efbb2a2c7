//! A tool's connection to a running node, or to a Redis or Valkey: its address, a login, and TLS.
//!
//! Not here: what is sent after the login.

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Arg, ArgMatches, value_parser};
use gridkv_net::feed::{FeedReply, read_reply};
use gridkv_net::line::OneLine;
use gridkv_net::resp::encode_command;
use gridkv_net::text::{
    self,
    password::{self, PasswordFile},
};
use gridkv_net::trust::client::{TlsStream, TrustedServers};
use gridkv_net::trust::{TrustError, exposure, identity};

use crate::refusal::Refusal;

/// How long connecting to a node may take, and how long its reply may take.
const CONNECT_PATIENCE: Duration = Duration::from_secs(5);
pub(crate) const ANSWER_PATIENCE: Duration = Duration::from_secs(30);

/// Longest file with certificates or a key.
const MAX_PEM: u64 = 16 << 20;

/// What to do when a node wants a password.
pub(crate) const GIVE_PASSWORD: &str = "give the password with --password-file, --password or GRIDKV_PASSWORD";

/// What to do when it wants TLS.
pub(crate) const GIVE_AUTHORITY: &str = "add --tls ca.crt";

/// How a tool reaches a node and logs in there.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct NodeAccess {
    /// Host and port for Redis clients, or the path of a Unix socket, which has a `/`.
    pub(crate) node: String,
    pub(crate) user: String,
    pub(crate) password: Option<String>,
    /// The file with the password, if it is not given itself.
    pub(crate) password_file: Option<PathBuf>,
    /// The file with the authority to trust; without it the connection is plain.
    pub(crate) tls: Option<PathBuf>,
    /// The files with a certificate that logs the user in, and with its key.
    pub(crate) certificate: Option<(PathBuf, PathBuf)>,
    /// How long the server may be silent in [`NodeAccess::connect_as`], if not for [`ANSWER_PATIENCE`].
    pub(crate) patience: Option<Duration>,
}

/// The names that the tools have for the option with the node's address.
pub(crate) const ADDRESS_OPTIONS: [&str; 3] = ["node", "from", "into"];

/// The options of [`NodeAccess`]; `node` is the name of the one with the address.
pub(crate) fn options(node: &'static str) -> [Arg; 7] {
    let option = |name: &'static str, value: &'static str, help: &'static str| {
        Arg::new(name).long(name).value_name(value).help(help)
    };
    [
        option(node, "HOST:PORT", "The node's address for Redis clients, or the path of its Unix socket (with a `/`)")
            .default_value("127.0.0.1:7379")
            .env("GRIDKV_NODE"),
        option("user", "NAME", "User to log in as").default_value("default"),
        option("password", "PASSWORD", "Password of the user; prefer --password-file: `ps` shows flags to everybody")
            .env("GRIDKV_PASSWORD")
            .hide_env_values(true),
        option("password-file", "FILE", "File whose first line is the user's password")
            .value_parser(value_parser!(PathBuf)),
        option("tls", "FILE", "Use TLS, and trust the CA in this file (`gridkv-node secret ca` prints it)")
            .value_parser(value_parser!(PathBuf)),
        option("cert", "FILE", "Certificate that logs the user in (`gridkv-node secret client` makes it)")
            .value_parser(value_parser!(PathBuf))
            .requires("key"),
        option("key", "FILE", "Private key of --cert").value_parser(value_parser!(PathBuf)).requires("tls"),
    ]
}

/// The same options for a tool's second server. All begin with `name`, which is the one with the address.
pub(crate) fn second_options(name: &'static str, help: &'static str) -> [Arg; 7] {
    let named = |option: &str| format!("{name}-{option}");
    let option = |option, value: &'static str, help: &str| {
        Arg::new(named(option)).long(named(option)).value_name(value).help(help.replace('@', &format!("--{name}")))
    };
    let file = |name, help| option(name, "FILE", help).value_parser(value_parser!(PathBuf));
    [
        Arg::new(name).long(name).value_name("HOST[:PORT]").help(help),
        option("user", "NAME", "User to log in as at @").default_value("default"),
        option("password", "PASSWORD", "Password at @; prefer @-password-file: `ps` shows flags to everybody")
            .env(format!("GRIDKV_{}_PASSWORD", name.to_uppercase()))
            .hide_env_values(true),
        file("password-file", "File whose first line is the password at @"),
        file("tls", "Use TLS with @, and trust the CAs in this file, such as /etc/ssl/certs/ca-certificates.crt"),
        file("cert", "Client certificate for @").requires(named("key")),
        file("key", "Private key of @-cert").requires(named("tls")).requires(named("cert")),
    ]
}

/// What a server is to a tool.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ServerRole {
    /// A node of GridKV.
    Node,
    /// Any server, with the usual options.
    First,
    /// Any server, with the [`second_options`] of this name.
    Second(&'static str),
}

impl ServerRole {
    /// A hint that names options, with those of this server.
    pub(crate) fn own_flags(self, hint: &str) -> String {
        let ServerRole::Second(name) = self else { return hint.to_owned() };
        hint.replace(" --", &format!(" --{name}-")).replace(&format!("--{name}-tls-names"), "--tls-names")
    }
}

impl NodeAccess {
    /// Reads the [`second_options`] of a name, if they have an address. The default port is that of Redis.
    pub(crate) fn second(matches: &ArgMatches, name: &str) -> Option<NodeAccess> {
        let host = text::bare(matches.get_one::<String>(name)?);
        let has_port = host.contains([':', '/']) && !host.ends_with(']');
        let node = if has_port { host.to_owned() } else { format!("{host}:6379") };
        Some(NodeAccess::with_options(node, matches, &format!("{name}-")))
    }

    /// The same access for many connections: the file with the password may be a pipe.
    pub(crate) fn with_password_read(self) -> Result<NodeAccess, Refusal> {
        Ok(NodeAccess { password: self.password()?, password_file: None, ..self })
    }

    /// Reads the options from a command line.
    pub(crate) fn from(matches: &ArgMatches, node: &str) -> NodeAccess {
        let node = text::bare(matches.get_one::<String>(node).expect("it has a default"));
        NodeAccess::with_options(node.to_owned(), matches, "")
    }

    fn with_options(node: String, matches: &ArgMatches, prefix: &str) -> NodeAccess {
        let text = |name: &str| matches.get_one::<String>(&format!("{prefix}{name}")).cloned();
        let path = |name: &str| matches.get_one::<PathBuf>(&format!("{prefix}{name}")).cloned();
        NodeAccess {
            node,
            user: text("user").expect("it has a default"),
            password: text("password"),
            password_file: path("password-file"),
            tls: path("tls"),
            certificate: path("cert").zip(path("key")),
            patience: None,
        }
    }

    /// The flags of `admin` that repeat this access, for a shell, each with a blank behind it. Never a password.
    pub(crate) fn flags(&self, with_node: bool) -> String {
        let path = |path: &PathBuf| path.display().to_string();
        let given = [
            ("node", with_node.then(|| self.node.clone())),
            ("user", (self.user != "default").then(|| self.user.clone())),
            ("password-file", self.password_file.as_ref().map(path)),
            ("tls", self.tls.as_ref().map(path)),
            ("cert", self.certificate.as_ref().map(|(cert, _)| path(cert))),
            ("key", self.certificate.as_ref().map(|(_, key)| path(key))),
        ];
        let flag = |(name, value): (&str, Option<String>)| Some(format!("--{name} {} ", shell_word(value?)));
        given.into_iter().filter_map(flag).collect()
    }

    /// Whether it has a password or a certificate.
    pub(crate) fn logs_in(&self) -> bool {
        self.password.is_some() || self.password_file.is_some() || self.certificate.is_some()
    }

    /// The password, if there is one. A file beats the environment.
    fn password(&self) -> Result<Option<String>, Refusal> {
        let Some(path) = &self.password_file else { return Ok(self.password.clone()) };
        if let Some(warning) = exposure::warning(path) {
            eprintln!("warning: {warning}");
        }
        let file = PasswordFile::read(path).map_err(|error| Refusal::of_file(path, error))?;
        if let Some(warning) = file.warning {
            eprintln!("warning: {}: {warning}", path.display());
        }
        Ok(Some(file.password))
    }

    /// Connects to the node and logs in.
    ///
    /// # Errors
    /// The node cannot be reached, is not trusted, or refuses the login.
    pub(crate) fn connect(&self) -> Result<BufReader<NodeStream>, Refusal> {
        self.connect_with(ANSWER_PATIENCE)
    }

    /// The same, if each reply may take only so long.
    pub(crate) fn connect_with(&self, patience: Duration) -> Result<BufReader<NodeStream>, Refusal> {
        self.open(patience, ServerRole::Node)
    }

    /// The same for a tool that has two servers, whose errors must say which one is meant.
    pub(crate) fn connect_as(&self, role: ServerRole) -> Result<BufReader<NodeStream>, Refusal> {
        if self.node.contains("://") {
            // It may hold a password, so it is not shown.
            let hint = role.own_flags("give HOST:PORT, and the rest with --user, --password-file and --tls");
            return Err(Refusal::new("an address must not be a URL").with_hint(hint));
        }
        self.open(self.patience.unwrap_or(ANSWER_PATIENCE), role).map_err(|Refusal { message, hint }| Refusal {
            message: if message.contains(&self.node) { message } else { format!("{}: {message}", self.node) },
            hint: hint.map(|hint| role.own_flags(&hint)),
        })
    }

    fn open(&self, patience: Duration, role: ServerRole) -> Result<BufReader<NodeStream>, Refusal> {
        let password = self.password()?;
        let unreachable = |error| match role {
            ServerRole::Node => self.unreachable(error),
            _ => self.unreachable(error).with_hint("is the server running? If it demands TLS, check --tls and --cert"),
        };
        let mut node = BufReader::new(match (&self.tls, self.node.contains('/')) {
            (None, true) => NodeStream::Local(connect_locally(&self.node, patience).map_err(unreachable)?),
            (Some(_), true) => return Err(Refusal::new("a Unix socket speaks no TLS").with_hint("leave --tls out")),
            (None, false) => NodeStream::Plain(connect(&self.node, patience).map_err(unreachable)?),
            (Some(authority), false) => {
                let stream = connect(&self.node, patience).map_err(unreachable)?;
                NodeStream::Tls(Box::new(self.encrypt(authority, stream, role)?))
            }
        });
        if let Some(password) = password {
            if let Some(what) = password::suspicion(password.as_bytes()) {
                eprintln!("warning: the password {what}; remove that unless it is meant");
            }
            // Before Redis 6 there are no users.
            let head: &[&str] =
                if role != ServerRole::Node && self.user == "default" { &["AUTH"] } else { &["AUTH", &self.user] };
            let mut log_in = |password: &str| ask(&mut node, &[head, &[password]].concat()).map_err(unreachable);
            let mut answer = log_in(&password)?;
            let is_wrong = matches!(&answer, FeedReply::Error(text) if text.starts_with("WRONGPASS"));
            if is_wrong && let Some(meant) = password::meant(password.as_bytes()) {
                answer = log_in(&String::from_utf8_lossy(meant))?;
            }
            if let FeedReply::Error(text) = answer {
                let hint = match &text {
                    text if text.contains("TLS only") => GIVE_AUTHORITY,
                    text if text.contains("max number of clients") => "close some connections, or ask another node",
                    _ => "check --user and the password",
                };
                return Err(refused(&text).with_hint(hint));
            }
        }
        Ok(node)
    }

    fn encrypt(&self, authority: &Path, stream: TcpStream, role: ServerRole) -> Result<TlsStream, Refusal> {
        let host = self.node.rsplit_once(':').map_or(self.node.as_str(), |(host, _)| host);
        self.trusted(authority, role)?.connect(host, stream).map_err(|error| {
            if error.kind() == io::ErrorKind::WouldBlock {
                return self.unreachable(error);
            }
            let (problem, hint) = match TrustedServers::fault_of_node(&error) {
                Some(fault) => (fault.problem, fault.hint),
                None => (
                    error.to_string(),
                    "give the port for Redis clients of a node that has TLS, or leave out --tls; its log says more",
                ),
            };
            Refusal::new(format!("no TLS with {}: {}", self.node, OneLine(problem))).with_hint(hint)
        })
    }

    /// Reads the authority to trust, and the certificate to show.
    fn trusted(&self, authority: &Path, role: ServerRole) -> Result<TrustedServers, Refusal> {
        // Each file is checked by itself, so that an error names the right one.
        let read = |path: &Path, check: fn(&[u8]) -> Result<(), TrustError>| {
            let file = text::read_bytes(path, MAX_PEM).map_err(|error| Refusal::of_file(path, error))?;
            check(&file).map(|()| file).map_err(|error| Refusal::of_file(path, error))
        };
        let pem = read(authority, |pem| TrustedServers::new(pem).map(drop))?;
        // The operator's own CA may have signed a certificate without names, as is usual for Redis.
        let is_own = String::from_utf8_lossy(&pem).matches("BEGIN CERTIFICATE").count() == 1;
        let trust = |own: Option<(&[u8], &[u8])>| match (role, own) {
            (ServerRole::Node, None) => TrustedServers::new(&pem),
            (ServerRole::Node, Some((shown, private))) => TrustedServers::with_certificate(&pem, shown, private),
            _ => TrustedServers::of_primary(&pem, own, is_own),
        };
        let Some((certificate, key)) = &self.certificate else {
            return trust(None).map_err(|error| Refusal::of_file(authority, error));
        };
        let (shown, private) = (read(certificate, identity::check_certificate)?, read(key, identity::check_key)?);
        trust(Some((&shown, &private))).map_err(|error| Refusal::of_file(key, error))
    }

    /// The refusal after an error of the connection.
    pub(crate) fn unreachable(&self, error: io::Error) -> Refusal {
        if error.kind() == io::ErrorKind::WouldBlock {
            let hint = "it may be frozen, or busy with a long command; `gridkv-node admin status` at another node says";
            return Refusal::new(format!("no answer from {}: it takes connections, but is silent", self.node))
                .with_hint(format!("{hint} whether the cluster serves"));
        }
        let hint = match () {
            () if error.to_string().contains("fatal alert") => {
                "the node refuses this TLS client, and its log says why: give --cert and --key of a certificate that \
                 its `tls_client_ca` or its present secret has signed"
            }
            () if !self.node.contains([':', '/']) => "add the port for Redis clients, such as :7379",
            () => "is the node running? Give its address for Redis clients, with the port",
        };
        Refusal::new(format!("no answer from {}: {}", self.node, OneLine(error))).with_hint(hint)
    }
}

/// The error of a node, as a refusal.
pub(crate) fn refused(text: &str) -> Refusal {
    Refusal::new(OneLine(text.trim_start_matches("ERR ")).to_string())
}

/// Connects to a node within a few seconds.
fn connect(node: &str, patience: Duration) -> io::Result<TcpStream> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "it has no address");
    for addr in node.to_socket_addrs()? {
        match TcpStream::connect_timeout(&addr, CONNECT_PATIENCE.min(patience)) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(patience))?;
                stream.set_write_timeout(Some(patience))?;
                return Ok(stream);
            }
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn connect_locally(path: &str, patience: Duration) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(path)?;
    stream.set_read_timeout(Some(patience))?;
    stream.set_write_timeout(Some(patience))?;
    Ok(stream)
}

/// A connection, encrypted or not.
pub(crate) enum NodeStream {
    Plain(TcpStream),
    Local(UnixStream),
    Tls(Box<TlsStream>),
}

impl NodeStream {
    /// The end to write to and the end to read from, for two threads. Replies may then take as long as they like.
    pub(crate) fn split(self) -> io::Result<(Box<dyn Write + Send>, Box<dyn Read + Send>)> {
        match self {
            NodeStream::Plain(stream) => {
                stream.set_read_timeout(None)?;
                Ok((Box::new(stream.try_clone()?), Box::new(stream)))
            }
            NodeStream::Local(stream) => {
                stream.set_read_timeout(None)?;
                Ok((Box::new(stream.try_clone()?), Box::new(stream)))
            }
            NodeStream::Tls(stream) => {
                let (writer, reader) = stream.split()?;
                Ok((Box::new(writer), Box::new(reader)))
            }
        }
    }
}

impl Read for NodeStream {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        match self {
            NodeStream::Plain(stream) => stream.read(buf),
            NodeStream::Local(stream) => stream.read(buf),
            NodeStream::Tls(stream) => stream.read(buf),
        }
    }
}

impl Write for NodeStream {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        match self {
            NodeStream::Plain(stream) => stream.write(buf),
            NodeStream::Local(stream) => stream.write(buf),
            NodeStream::Tls(stream) => stream.write(buf),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            NodeStream::Plain(stream) => stream.flush(),
            NodeStream::Local(stream) => stream.flush(),
            NodeStream::Tls(stream) => stream.flush(),
        }
    }
}

/// Sends one command.
pub(crate) fn send(node: &mut BufReader<impl Read + Write>, words: &[impl AsRef<[u8]>]) -> io::Result<()> {
    node.get_mut().write_all(&encode_command(words))?;
    node.get_mut().flush()
}

/// Sends one command and reads its reply.
pub(crate) fn ask(node: &mut BufReader<impl Read + Write>, words: &[impl AsRef<[u8]>]) -> io::Result<FeedReply> {
    send(node, words)?;
    read_reply(node)
}

/// A text as one word of a shell's command.
fn shell_word(text: String) -> String {
    match !text.is_empty() && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./:@".contains(c)) {
        true => text,
        false => format!("'{}'", text.replace('\'', r"'\''")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commands_are_sent_with_the_length_of_their_bytes() {
        let mut node = BufReader::new(io::Cursor::new(Vec::new()));
        send(&mut node, &["CLUSTER", "ümlaut"]).unwrap();
        assert_eq!(node.into_inner().into_inner(), "*2\r\n$7\r\nCLUSTER\r\n$7\r\nümlaut\r\n".as_bytes());
    }

    #[test]
    fn a_password_is_the_first_line_of_its_file() {
        let path = std::env::temp_dir().join(format!("gridkv-password-{}", std::process::id()));
        std::fs::write(&path, "open sesame\r\nand more").unwrap();
        let access =
            NodeAccess { password: Some("other".into()), password_file: Some(path.clone()), ..Default::default() };
        assert_eq!(access.password().unwrap().as_deref(), Some("open sesame"));
        std::fs::remove_file(&path).unwrap();
        assert!(access.password().unwrap_err().to_string().contains("gridkv-password"));
    }
}
