//! The connections of Redis clients and browsers: sessions, their output, HTTP pages.
//!
//! The connections of a core borrow the parts of it that they need ([`CoreParts`]). A command or a page about the
//! whole node becomes a [`Question`], which the turn has answered.

pub(crate) mod backplane;
mod balance;
pub(crate) mod connections;
pub(crate) mod http;
mod listening;
pub(crate) mod memory;
mod revocation;
mod runs;
mod scripts;
mod strangers;
pub(crate) mod writes;

use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use gridkv_cluster::ids::NodeNo;
use gridkv_engine::Millis;
use gridkv_engine::command::{AtomicRole, CommandId, Spec};
use gridkv_engine::database::Database;
use gridkv_net::frame::OF_PRIMARY;
use gridkv_net::mesh::CoreId;
use gridkv_net::peer::LinkProtection;
use gridkv_net::request::packed::{fields, joined};
use gridkv_net::request::{KeyPlacement, RequestSource, Requester, SessionUser};
use gridkv_net::resp::Protocol;
use gridkv_net::ring::{ConnId, Encryption, LocalSocket};
use gridkv_net::session::{ScriptTry, SyncOptions};
use gridkv_net::trust::TlsKeys;

use crate::cluster::ClusterPart;
use crate::config::TlsMode;
use crate::data::CoreState;
use crate::data::flush::Flushes;
use crate::data::lifecycle::Lifecycle;
use crate::data::run::CallSender;
use crate::messages::authors::TrackedWork;
use crate::users::DEFAULT_USER;
use crate::users::address::{APPLICATION, ClientAddress, ClientLabel};

/// The parts of a core that its connections borrow.
pub(crate) struct CoreParts<'a> {
    pub(crate) id: CoreId,
    pub(crate) owners: &'a KeyPlacement,
    pub(crate) lifecycle: &'a Lifecycle,
    pub(crate) busy: &'a crate::cluster::busy::BusyBoard,
    pub(crate) flushes: &'a Flushes,
    pub(crate) scripts: &'a crate::data::atomic::sources::KnownScripts,
    pub(crate) state: &'a RefCell<CoreState>,
    pub(crate) cluster_part: &'a RefCell<Option<ClusterPart>>,
}

/// A request that the connections of one core cannot answer, and the place of its reply.
pub(crate) struct Question {
    pub(crate) conn: ConnId,
    pub(crate) slot: u32,
    pub(crate) about: About,
}

/// The content of a question.
pub(crate) enum About {
    /// A command about the node.
    Command { caller: Caller, spec: &'static Spec, args: Vec<Vec<u8>> },
    /// Coordinated work of one pipeline, in its order.
    Batch(Caller, Vec<WorkCall>),
    /// The error of a refused login, which the client gets later.
    RefusedLogin(&'static str),
    /// An HTTP page.
    Page(http::HttpRequest),
    /// A call of the web page.
    Web(Box<http::connection::WebQuestion>),
}

/// A script, a command over several shards or cores, or an `EXEC` with its packed commands; and the place of its reply.
pub(crate) struct WorkCall {
    pub(crate) slot: u32,
    pub(crate) spec: &'static Spec,
    args: Vec<u8>,
    /// What is known from earlier tries.
    pub(crate) tried: Cell<ScriptTry>,
}

impl WorkCall {
    /// Whether a task runs this command as coordinated work.
    pub(crate) fn is_for(spec: &Spec) -> bool {
        spec.id == CommandId::EXEC
            || matches!(spec.atomic_role(), AtomicRole::Keyed | AtomicRole::Script)
            || spec.has(gridkv_engine::command::Property::COORDINATED)
    }

    fn new(slot: u32, spec: &'static Spec, args: &[&[u8]]) -> WorkCall {
        WorkCall { slot, spec, args: joined(args), tried: Cell::default() }
    }

    pub(crate) fn args(&self) -> Vec<&[u8]> {
        fields(&self.args).expect("`new` has joined them")
    }

    pub(crate) fn bytes(&self) -> usize {
        self.args.capacity()
    }
}

/// The sender of a command.
#[derive(Clone, Debug)]
pub(crate) struct Caller {
    pub(crate) client: Arc<ClientLabel>,
    pub(crate) protocol: Protocol,
    /// The consistency level of its requests, in the encoding of a frame head.
    pub(crate) level: u32,
    /// The database that its keys belong to.
    pub(crate) database: Database,
    /// Whether it came to the port of one core, and asks each core for its keys.
    pub(crate) is_at_core: bool,
    /// Whether it came to the port for Sentinel clients.
    pub(crate) is_at_sentinel: bool,
    /// Set if it keeps a cache of its own.
    pub(crate) tracking: Option<TrackedWork>,
    /// Whether it has sent `SCANCLUSTER`.
    pub(crate) scans_cluster: bool,
    /// Whether its pipelines are ordered, on a single node and under the replicated log.
    pub(crate) is_ordered: bool,
    pub(crate) sync_options: SyncOptions,
    /// Its connection, and the slot of the reply there; `None` if it has no connection.
    pub(crate) reply_place: Option<(ConnId, u32)>,
    /// `None` for the embedding application, which may do everything.
    pub(crate) user: Option<Arc<SessionUser>>,
    /// The writes of its connection; `None` if it has no connection, so that any write of the node may be its own.
    pub(crate) writes: Option<Arc<writes::ConnectionWrites>>,
}

impl Caller {
    /// One who may do everything, in the first database and in RESP2.
    pub(crate) fn trusted(client: ClientLabel, level: u32) -> Caller {
        let (client, protocol, database) = (Arc::new(client), Protocol::Resp2, Database::FIRST);
        Caller {
            client,
            protocol,
            level,
            database,
            is_at_core: false,
            is_at_sentinel: false,
            tracking: None,
            scans_cluster: false,
            is_ordered: false,
            sync_options: SyncOptions::default(),
            reply_place: None,
            user: None,
            writes: None,
        }
    }

    /// The application that embeds the node.
    pub(crate) fn application(level: u32) -> Caller {
        Caller::trusted(APPLICATION.clone(), level)
    }

    /// For admitting its commands.
    pub(crate) fn requester(&self) -> Requester<'_> {
        let is_trusted = self.client.id == 0 || self.level == OF_PRIMARY;
        let source = if is_trusted { RequestSource::Trusted } else { RequestSource::Client };
        Requester { source, user: self.user.as_deref().filter(|_| !is_trusted), database: self.database }
    }

    /// For accounting them.
    pub(crate) fn sender(&self) -> CallSender<'_> {
        CallSender::Known(&self.client)
    }

    /// The name of the user.
    pub(crate) fn user_name(&self) -> &str {
        self.user.as_ref().map_or(DEFAULT_USER, |user| &user.name)
    }
}

/// The keys for a core's connections; all cores share them.
#[derive(Clone, Debug)]
pub(crate) struct ConnectionKeys {
    /// For links with other nodes; without them nothing between nodes is encrypted.
    pub(crate) links: Option<Arc<TlsKeys>>,
    /// Whether nodes without them are accepted.
    pub(crate) peers: LinkProtection,
    /// For clients and browsers that use TLS.
    pub(crate) clients: Option<Arc<TlsKeys>>,
    /// Whether these must.
    pub(crate) tls: TlsMode,
}

impl ConnectionKeys {
    /// Whether connections of clients are encrypted; whoever must use TLS and does not reads `refusal`.
    fn door(&self, refusal: Option<&'static [u8]>) -> Encryption {
        let refusal = refusal.filter(|_| self.tls == TlsMode::Required);
        self.clients.as_ref().map_or(Encryption::Plain, |keys| Encryption::Tls { keys: keys.clone(), refusal })
    }
}

/// The addresses where a core listens for clients.
#[derive(Clone, Debug)]
pub(crate) struct ClientAddresses {
    /// For RESP, shared by all cores.
    pub(crate) resp: Option<SocketAddr>,
    /// For RESP, of this core alone.
    pub(crate) own: Option<SocketAddr>,
    /// For HTTP, shared by all cores.
    pub(crate) http: Option<SocketAddr>,
    /// For Sentinel clients, shared by all cores.
    pub(crate) sentinel: Option<SocketAddr>,
    /// For RESP on this machine, shared by all cores.
    pub(crate) local: Option<Arc<LocalSocket>>,
}

/// One connection, as its core described it on request.
#[derive(Clone, Debug)]
pub(crate) struct ClientView {
    pub(crate) id: u64,
    pub(crate) addr: ClientAddress,
    pub(crate) laddr: ClientAddress,
    /// Set by `CLIENT SETNAME`; otherwise empty.
    pub(crate) name: String,
    pub(crate) user: String,
    pub(crate) created: Millis,
    pub(crate) last_active: Millis,
    /// The core that serves it.
    pub(crate) core: usize,
    /// Commands queued since `MULTI`; -1 outside of a transaction.
    pub(crate) multi: i64,
    /// Keys under `WATCH`.
    pub(crate) watching: usize,
    pub(crate) listening: listening::ListeningView,
    /// Bytes of waiting and incomplete requests.
    pub(crate) input_bytes: usize,
    /// Bytes of waiting replies.
    pub(crate) output_bytes: usize,
    pub(crate) last_command: Option<CommandId>,
    pub(crate) protocol: Protocol,
    pub(crate) lib_name: String,
    pub(crate) lib_ver: String,
    /// Whether it waits for data, or for the end of a pause. Only `CLIENT LIST` finds that out.
    pub(crate) is_blocked: bool,
    pub(crate) no_evict: bool,
    pub(crate) no_touch: bool,
    /// Whether replies are turned off (`CLIENT REPLY`).
    pub(crate) reply_off: bool,
    pub(crate) total_commands: u64,
    pub(crate) database: Database,
}

/// Facts about clients that all cores share. Updated when a connection comes or goes, and now and then, but never
/// by a request.
#[derive(Debug, Default)]
pub(crate) struct Clients {
    /// Open client connections on all cores, for the limit.
    pub(crate) open: AtomicU64,
    /// Those of them that have not logged in, and must.
    pub(crate) strangers: AtomicU64,
    /// Those of them at the Sentinel port.
    at_sentinel: AtomicU64,
    /// Open HTTP connections, which have their own limit.
    pub(crate) pages: AtomicU64,
    /// Bytes of the names that clients have given to themselves and their libraries.
    pub(crate) names: AtomicU64,
    /// The clients that have connected so far.
    last_number: AtomicU64,
    /// For each core.
    burdens: Box<[balance::CoreBurden]>,
    /// Connections on their way to another core, and tasks that keep further ones from leaving.
    moves: AtomicU64,
    pauses: AtomicU64,
    /// Whether the log has warned of a password that could be read on its way.
    met_plain_login: AtomicBool,
    /// The same for a certificate that names no user.
    met_nameless: AtomicBool,
    /// The minute in which the log last told of a request without memory.
    no_room_in: AtomicU64,
}

/// So many client ids belong to one incarnation of a node.
const COUNTS: u64 = 1 << 37;

/// An id that names a node as that of a client does, and has the lower bits of `number`. It is not 0.
#[cfg(feature = "search")]
pub(crate) fn id_at_node(node: NodeNo, number: u64) -> u64 {
    u64::from(node.0.saturating_sub(1)) * COUNTS + number % (COUNTS - 1) + 1
}

/// The number that the node of a client had when that connected.
pub(crate) fn node_of_client(id: u64) -> Option<NodeNo> {
    (id / COUNTS + 1).try_into().ok().map(NodeNo)
}

impl Clients {
    pub(crate) fn new(cores: usize) -> Clients {
        Clients { burdens: (0..cores).map(|_| Default::default()).collect(), ..Clients::default() }
    }

    /// The id for a new client: `the node's incarnation less one: 16 │ a count: 37`. Lua and JavaScript have 53 bits.
    fn next_id(&self, core: &CoreParts<'_>) -> u64 {
        let incarnation = core.cluster_part.borrow().as_ref().map_or(0, |part| part.me().0.saturating_sub(1));
        u64::from(incarnation) * COUNTS + self.last_number.fetch_add(1, Ordering::Relaxed) % (COUNTS - 1) + 1
    }

    /// Warns once a minute that a request was refused for lack of memory.
    #[cold]
    fn note_no_room(&self, client: &impl std::fmt::Display, error: &[u8], now: Millis) {
        let minute = now / 60_000;
        if self.no_room_in.swap(minute, Ordering::Relaxed) != minute {
            let error = String::from_utf8_lossy(error);
            tracing::warn!(%client, %error, "refused a request: the memory for clients has no room");
        }
    }

    /// Sets the length of a connection's names, which was `known`.
    #[inline]
    fn note_names(&self, known: &mut usize, now: usize) {
        if *known != now {
            let before = std::mem::replace(known, now);
            self.names.fetch_add((now as u64).wrapping_sub(before as u64), Ordering::Relaxed);
        }
    }

    /// Warns once in the life of a node, if the client is on another machine.
    #[cold]
    fn note_plain_login(&self, client: &ClientAddress) {
        if !client.is_on_this_machine() && !self.met_plain_login.swap(true, Ordering::Relaxed) {
            let hint = "let clients use TLS, then set `tls` = `required`";
            tracing::warn!(%client, hint, "a client logged in without TLS: its password can be read on the network");
        }
    }
}
