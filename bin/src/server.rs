//! A tool's conversation with GridKV, Redis or Valkey: pipelines over several databases, scans, `INFO` and libraries.
//!
//! Not here: the address, TLS and the login (`client`).

mod resp;

use std::collections::BTreeMap;
use std::io::{self, BufReader, ErrorKind, Write};
use std::time::{SystemTime, UNIX_EPOCH};

use gridkv_net::feed::FeedRefusal;
use gridkv_net::feed::FeedReply;
use gridkv_net::line::OneLine;

use crate::client::{self, NodeAccess, NodeStream, ServerRole};
use crate::refusal::Refusal;
pub(crate) use resp::{CommandWord, DatabaseKey, ServerCommand, ServerReply};

/// Bytes of requests that are sent before their replies are read. They must fit the sockets while replies wait.
const WINDOW: usize = 32 << 10;
/// Clocks that are so far apart are worth a warning.
const CLOCKS_APART_S: u64 = 3;

/// The code of function libraries, by their names.
pub(crate) type ServerLibraries = BTreeMap<Vec<u8>, Vec<u8>>;

/// Why a conversation has ended. Its connection must not be used again.
#[derive(Debug)]
pub(crate) enum ServerFault {
    /// Another attempt may succeed. A write may have been applied.
    Passing(Refusal),
    /// The operator must act.
    Lasting(Refusal),
}

impl ServerFault {
    pub(crate) fn lasting(message: String, hint: &str) -> ServerFault {
        ServerFault::Lasting(Refusal::new(message).with_hint(hint))
    }
}

impl From<ServerFault> for Refusal {
    fn from((ServerFault::Passing(refusal) | ServerFault::Lasting(refusal)): ServerFault) -> Refusal {
        refusal
    }
}

/// The reply to `INFO`.
#[derive(Default)]
pub(crate) struct ServerFacts(String);

impl ServerFacts {
    /// Asks a node. `None` if its user may not see them.
    pub(crate) fn ask(node: &mut BufReader<NodeStream>) -> io::Result<Option<ServerFacts>> {
        let FeedReply::Value(Some(info)) = client::ask(node, &["INFO"])? else { return Ok(None) };
        Ok(Some(ServerFacts(String::from_utf8_lossy(&info).into_owned())))
    }

    fn fields(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.lines().filter_map(|line| line.split_once(':'))
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.fields().find(|field| field.0 == name).map(|field| field.1)
    }

    /// The number with which a field begins.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        self.get(name)?.split('.').next()?.parse().ok()
    }

    pub(crate) fn is_gridkv(&self) -> bool {
        self.get("gridkv_version").is_some()
    }

    pub(crate) fn is_redis_cluster(&self) -> bool {
        !self.is_gridkv() && self.get("cluster_enabled") == Some("1")
    }

    /// How many databases a node of GridKV lets its clients select.
    pub(crate) fn database_count(&self) -> usize {
        self.number("databases").map_or(gridkv_engine::database::Database::COUNT, |count| count as usize)
    }

    /// The databases that may have keys. A node's `INFO` covers only its own part of a cluster.
    pub(crate) fn databases(&self) -> Vec<u32> {
        let count = if self.is_gridkv() { self.database_count() as u32 } else { 0 };
        let used = self.fields().filter(|(_, counts)| !counts.starts_with("keys=0,"));
        let used = used.filter_map(|(name, _)| name.strip_prefix("db")?.parse().ok());
        (0..count).chain(used.filter(|number| *number >= count)).collect()
    }

    pub(crate) fn keys_of(&self, database: u32) -> usize {
        let counts = self.get(&format!("db{database}"));
        counts.and_then(|counts| counts.strip_prefix("keys=")?.split(',').next()?.parse().ok()).unwrap_or(0)
    }

    /// The addresses of the nodes that it names as its replicas or its primary.
    pub(crate) fn other_nodes(&self) -> impl Iterator<Item = String> {
        let replicas = self.fields().filter_map(|(_, about)| about.strip_prefix("ip=")?.split_once(",port="));
        replicas.chain(self.get("master_host").zip(self.get("master_port"))).filter_map(|(host, rest)| {
            Some(std::net::SocketAddr::new(host.parse().ok()?, rest.split(',').next()?.parse().ok()?).to_string())
        })
    }
}

/// Prints a line of progress. The tool goes on if nobody reads it.
pub(crate) fn say(line: &str) {
    _ = writeln!(io::stdout(), "{line}");
}

/// A connection to a server.
pub(crate) struct ServerLink {
    pub(crate) address: String,
    /// As of the last [`ServerLink::read_facts`].
    pub(crate) facts: ServerFacts,
    /// How far its clock was then ahead of this machine's. Redis tells that from 6.2 on.
    pub(crate) clock_ahead_ms: Option<i64>,
    /// Whether the conversation has ended because a reply did not come in time.
    pub(crate) was_silent: bool,
    role: ServerRole,
    stream: BufReader<NodeStream>,
    database: u32,
}

impl ServerLink {
    /// Connects to a server that has all keys.
    pub(crate) fn open(access: &NodeAccess, role: ServerRole) -> Result<ServerLink, ServerFault> {
        let link = ServerLink::open_any(access, role)?;
        if link.facts.is_redis_cluster() {
            let hint =
                "name a Redis or Valkey without cluster mode; `redis-cli --cluster import` fills a cluster from one";
            return Err(ServerFault::lasting(format!("{} is a node of a Redis Cluster", link.address), hint));
        }
        Ok(link)
    }

    /// The same, but it may be a node of a Redis Cluster.
    pub(crate) fn open_any(access: &NodeAccess, role: ServerRole) -> Result<ServerLink, ServerFault> {
        let (address, stream) = (access.node.clone(), access.connect_as(role).map_err(ServerFault::Passing)?);
        let mut link = ServerLink {
            address,
            facts: ServerFacts::default(),
            clock_ahead_ms: None,
            was_silent: false,
            role,
            stream,
            database: 0,
        };
        link.read_facts()?;
        if link.facts.is_gridkv() {
            link.ask(&[&"SCANCLUSTER"])?;
            // The node's default level may allow old values.
            link.ask(&[&"CLIENT", &"CONSISTENCY", &"quorum"])?;
            // Without a sequencer, the order across keys would take a round trip for each. A refusal only costs time.
            link.attempt(&[&"CLIENT", &"ORDERED", &"off"])?;
        } else if link.facts.get("sentinel_masters").is_some() {
            return Err(ServerFault::lasting(format!("{} is a Sentinel", link.address), "name the primary itself"));
        }
        Ok(link)
    }

    pub(crate) fn read_facts(&mut self) -> Result<(), ServerFault> {
        let asked_at = SystemTime::now();
        let reply = self.ask(&[&"INFO"])?;
        self.facts = ServerFacts(String::from_utf8_lossy(reply.text().ok_or_else(|| self.garbled())?).into_owned());
        // The server has read its clock at some moment of the round trip. Only what that cannot explain counts.
        let [first, last] =
            [asked_at, SystemTime::now()].map(|at| at.duration_since(UNIX_EPOCH).map_or(0, |it| it.as_millis() as i64));
        let told = self.facts.number("server_time_usec").map(|micros| (micros / 1000) as i64);
        self.clock_ahead_ms = told.map(|told| told - told.max(first).min(last));
        Ok(())
    }

    /// The line to print if this server's clock is far from that of the server whose expiry times it gets.
    pub(crate) fn clock_warning(&self, source: &ServerLink) -> Option<String> {
        let ahead_ms = self.clock_ahead_ms?.saturating_sub(source.clock_ahead_ms?);
        let (how, when) = if ahead_ms > 0 { ("ahead of", "earlier") } else { ("behind", "later") };
        let (seconds, own, other) = ((ahead_ms.unsigned_abs() + 500) / 1000, &self.address, &source.address);
        (seconds >= CLOCKS_APART_S).then(|| {
            format!(
                "warning: the clock of {own} is {seconds} s {how} that of {other}, so keys expire there that much \
                 {when}; set both clocks right, and copy all keys again"
            )
        })
    }

    /// Whether both are known to be one server, or nodes of one GridKV cluster.
    pub(crate) fn is_same_store(&mut self, other: &mut ServerLink) -> Result<bool, ServerFault> {
        if self.is_same_process(other) {
            return Ok(true);
        }
        let cluster = self.cluster()?;
        Ok(cluster.is_some() && cluster == other.cluster()?)
    }

    pub(crate) fn is_same_process(&self, other: &ServerLink) -> bool {
        self.facts.get("run_id").is_some_and(|id| other.facts.get("run_id") == Some(id))
    }

    /// The id of its GridKV cluster, if it has one and the user may know.
    fn cluster(&mut self) -> Result<Option<String>, ServerFault> {
        if !self.facts.is_gridkv() {
            return Ok(None);
        }
        let reply = self.attempt(&[&"CLUSTER", &"GRIDKV", &"STATUS"])?;
        let status = reply.text().and_then(|json| serde_json::from_slice::<serde_json::Value>(json).ok());
        Ok(status.and_then(|status| Some(status["cluster"].as_str()?.to_owned())))
    }

    /// Sends one command, which must succeed.
    pub(crate) fn ask(&mut self, words: &[&dyn CommandWord]) -> Result<ServerReply, ServerFault> {
        self.run(ServerCommand::new(words))
    }

    /// The same for a command that is ready.
    pub(crate) fn run(&mut self, command: ServerCommand) -> Result<ServerReply, ServerFault> {
        Ok(self.run_all(&[command])?.remove(0))
    }

    /// Sends one command, whose reply may be an error.
    pub(crate) fn attempt(&mut self, words: &[&dyn CommandWord]) -> Result<ServerReply, ServerFault> {
        self.send(&ServerCommand::new(words).bytes).and_then(|()| self.receive())
    }

    /// Sends commands, which must all succeed.
    pub(crate) fn run_all(&mut self, commands: &[ServerCommand]) -> Result<Vec<ServerReply>, ServerFault> {
        let mut replies = Vec::new();
        self.pipeline(commands, |reply| replies.push(reply))?;
        match replies.iter().find_map(ServerReply::error) {
            Some(error) => Err(self.refused(error)),
            None => Ok(replies),
        }
    }

    /// Sends commands, and shows each reply as it arrives. Returns for all that was sent whether it was a `SELECT`.
    pub(crate) fn pipeline(
        &mut self,
        commands: &[ServerCommand],
        mut take: impl FnMut(ServerReply),
    ) -> Result<Vec<bool>, ServerFault> {
        let (mut bytes, mut selects, mut answered) = (Vec::new(), Vec::new(), 0);
        // Redis reads on while its replies wait.
        let window = if self.facts.is_gridkv() { WINDOW } else { 32 * WINDOW };
        for (nth, command) in commands.iter().enumerate() {
            if let Some(database) = command.database.filter(|database| *database != self.database) {
                bytes.extend(ServerCommand::new(&[&"SELECT", &database]).bytes);
                selects.push(true);
                self.database = database;
            }
            bytes.extend_from_slice(&command.bytes);
            selects.push(false);
            if commands.get(nth + 1).is_none_or(|next| bytes.len() + next.bytes.len() > window) {
                self.send(&std::mem::take(&mut bytes))?;
                for is_select in &selects[std::mem::replace(&mut answered, selects.len())..] {
                    match self.receive()? {
                        reply if !is_select => take(reply),
                        ServerReply::Error(error) => return Err(self.refused(&error)),
                        _ => {}
                    }
                }
            }
        }
        Ok(selects)
    }

    /// Runs commands as one transaction, and returns their replies; `None` if a watched key has changed.
    pub(crate) fn transact(&mut self, commands: &[ServerCommand]) -> Result<Option<Vec<ServerReply>>, ServerFault> {
        // Behind a refused MULTI the commands would run one by one.
        self.ask(&[&"MULTI"])?;
        let (before, mut refusal) = (self.database, None);
        let sent = self.pipeline(commands, |reply| refusal = refusal.take().or(reply.error().map(str::to_owned)));
        if let Some(error) = refusal {
            return Err(self.refused(&error));
        }
        let selects = sent?;
        match self.ask(&[&"EXEC"])? {
            ServerReply::Array(replies) if replies.len() == selects.len() => {
                Ok(Some(replies.into_iter().zip(selects).filter(|it| !it.1).map(|it| it.0).collect()))
            }
            ServerReply::Null => {
                self.database = before;
                Ok(None)
            }
            _ => Err(self.garbled()),
        }
    }

    /// Whether the server has a database. Inside a transaction it is too late to find that out.
    pub(crate) fn has_database(&mut self, database: u32) -> Result<bool, ServerFault> {
        if database != self.database {
            match self.attempt(&[&"SELECT", &database])?.error() {
                Some(error) if error.starts_with("ERR") => return Ok(false),
                Some(error) => return Err(self.refused(error)),
                None => self.database = database,
            }
        }
        Ok(true)
    }

    /// Whether fields of hashes can expire.
    pub(crate) fn has_field_expiry(&mut self) -> Result<bool, ServerFault> {
        self.knows(&[&"HPEXPIRETIME", &DatabaseKey::OF_EXPORT, &"FIELDS", &"1", &""])
    }

    /// The longest argument that the server takes; `usize::MAX` if the user may not see its configuration.
    pub(crate) fn longest_word(&mut self) -> Result<usize, ServerFault> {
        let reply = self.attempt(&[&"CONFIG", &"GET", &"proto-max-bulk-len"])?;
        Ok(reply.field("proto-max-bulk-len").and_then(ServerReply::parse).unwrap_or(usize::MAX))
    }

    /// Tries whether the server has a command.
    pub(crate) fn knows(&mut self, words: &[&dyn CommandWord]) -> Result<bool, ServerFault> {
        Ok(!self.attempt(words)?.error().is_some_and(|error| error.starts_with("ERR unknown command")))
    }

    /// One step of `SCAN`: the next cursor, and some keys.
    pub(crate) fn scan(&mut self, database: u32, cursor: u64) -> Result<(u64, Vec<DatabaseKey>), ServerFault> {
        let scan = ServerCommand::new(&[&"SCAN", &cursor, &"COUNT", &"1000"]);
        let reply = self.run(ServerCommand { database: Some(database), ..scan })?;
        let (cursor, names) = reply.page().ok_or_else(|| self.garbled())?;
        let keys = names.iter().filter_map(ServerReply::text).map(|name| DatabaseKey { database, name: name.to_vec() });
        Ok((cursor, keys.filter(|key| !key.is_of_export()).collect()))
    }

    /// Its function libraries; none if it has no functions at all.
    pub(crate) fn libraries(&mut self) -> Result<ServerLibraries, ServerFault> {
        let reply = self.attempt(&[&"FUNCTION", &"LIST", &"WITHCODE"])?;
        let text = |library: &ServerReply, name| Some(library.field(name)?.text()?.to_vec());
        let library = |it| text(it, "library_name").zip(text(it, "library_code"));
        match reply.error() {
            Some(error) if FeedRefusal::of(error) == FeedRefusal::NoSuchCommand => Ok(ServerLibraries::new()),
            Some(error) => Err(self.refused(error)),
            None => reply.items().and_then(|all| all.iter().map(library).collect()).ok_or_else(|| self.garbled()),
        }
    }

    fn send(&mut self, bytes: &[u8]) -> Result<(), ServerFault> {
        let stream = self.stream.get_mut();
        stream.write_all(bytes).and_then(|()| stream.flush()).map_err(|error| self.broken(&error))
    }

    fn receive(&mut self) -> Result<ServerReply, ServerFault> {
        ServerReply::read(&mut self.stream).map_err(|error| self.broken(&error))
    }

    fn broken(&mut self, error: &io::Error) -> ServerFault {
        self.was_silent = error.kind() == ErrorKind::WouldBlock;
        let why = if self.was_silent { "it is silent".to_owned() } else { error.to_string() };
        let hint = match self.facts.0.is_empty() {
            _ if self.was_silent || self.facts.is_gridkv() => "if that goes on, read its log".to_owned(),
            true => self.role.own_flags("if the server demands TLS, give --tls, and perhaps --cert and --key"),
            false => "if that goes on, read its log; a value may exceed its proto-max-bulk-len".to_owned(),
        };
        ServerFault::Passing(Refusal::new(format!("no answer from {}: {}", self.address, OneLine(why))).with_hint(hint))
    }

    pub(crate) fn garbled(&self) -> ServerFault {
        let hint = "name GridKV, Redis or Valkey itself, not a proxy, and use the gridkv-node of the newest node";
        ServerFault::lasting(format!("a reply of {} makes no sense", self.address), hint)
    }

    /// What an error of the server means for the conversation.
    pub(crate) fn refused(&self, error: &str) -> ServerFault {
        let refusal = Refusal::new(format!("{} answers: {}", self.address, OneLine(error)));
        let is = |starts: &[&str]| starts.iter().any(|start| error.starts_with(start));
        ServerFault::Lasting(refusal.clone().with_hint(self.role.own_flags(match () {
            () if is(&["NOAUTH"]) => "give the password with --password-file",
            () if is(&["NOPERM"]) => "docs/MOVING.md lists the rights that the user needs",
            () if is(&["MOVED", "CROSSSLOT"]) => "name a server or a port that serves all keys",
            () if is(&["ERR unknown"]) => "the server is too old, or that command is switched off",
            () if is(&["ERR Protocol"]) => "raise the server's proto-max-bulk-len",
            () if error.contains("TLS only") => "add --tls ca.crt",
            () if is(&["NOREPLICAS"]) => {
                return ServerFault::Passing(refusal.with_hint("check its min-replicas-to-write"));
            }
            () if is(&["OOM"]) => return ServerFault::Passing(refusal.with_hint("give that server more memory")),
            () => return ServerFault::Passing(refusal),
        })))
    }
}
