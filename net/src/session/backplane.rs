//! What a session needs from its core, as one trait for each job. No method has a default, so the node for tests must
//! answer every question that the product answers.
//!
//! Not here: the implementations, in the crate `gridkv` and in `testing`.

use std::sync::Arc;

use gridkv_engine::Millis;
use gridkv_engine::buffer::{ArgumentNeed, KeptTables};
use gridkv_engine::command::{CommandId, Spec};
use gridkv_engine::database::Database;
use gridkv_engine::hash::KeyHash;
use gridkv_engine::primary_cores::PrimaryCores;
use gridkv_engine::reply::LongReply;
use gridkv_engine::store::EventMark;
use gridkv_engine::store::RequestName;
use gridkv_engine::together::TogetherRules;

#[cfg(doc)]
use super::Session;
use super::{Client, Listening, MemoryVerdict, PausedCommands, ScriptHome, ScriptTry, SessionLimits};
use crate::budget::MemoryNeed;
use crate::frame::{Batch, FrameHead};
use crate::mesh::CoreId;
use crate::request::packed::WatchedState;
use crate::request::{
    AccessRefusal, CallEnd, ClientAccess, KeyPlacement, PartedCall, Request, SessionUser, ShardSharing,
};
use crate::resp::Protocol;
use crate::sequence::{ClusterSequencer, RunTerms};

/// All that a session needs from its core. Only its entrances and the way up to a command's route take this; every
/// other function names the traits that it uses.
pub trait Backplane:
    CoreFacts
    + OwnData
    + KeyHints
    + OwnCopies
    + Dispatch
    + SequencedRuns
    + DirectScripts
    + ReplyMemory
    + Listeners
    + NodeLogins
    + CallAccounts
{
}

impl<
    T: CoreFacts
        + OwnData
        + KeyHints
        + OwnCopies
        + Dispatch
        + SequencedRuns
        + DirectScripts
        + ReplyMemory
        + Listeners
        + NodeLogins
        + CallAccounts,
> Backplane for T
{
}

/// What it takes to run or send a request whose keys are known. It reaches no user, subscription, script or run.
pub(super) trait KeyedRequests:
    CoreFacts + OwnData + KeyHints + OwnCopies + Dispatch + ReplyMemory + CallAccounts
{
}

impl<T: CoreFacts + OwnData + KeyHints + OwnCopies + Dispatch + ReplyMemory + CallAccounts> KeyedRequests for T {}

/// The state of the node, as far as admitting and planning need it.
pub trait CoreFacts {
    /// Which core owns which key.
    fn placement(&self) -> &KeyPlacement;
    /// The rules by which this core names keys. They change only between two calls of a session.
    fn rules(&self) -> &TogetherRules;
    /// How many databases clients may use.
    fn databases(&self) -> usize;
    /// The core of this session.
    fn here(&self) -> CoreId;
    /// Whether other nodes hold copies of the data.
    fn sharing(&self) -> ShardSharing;
    /// What the node says that it is.
    fn appearance(&self) -> NodeAppearance;
    /// The limits of sessions.
    fn limits(&self) -> &SessionLimits;
    /// What clients may do, except the primary.
    fn access(&self) -> ClientAccess;
    /// The commands that `CLIENT PAUSE` holds back at present.
    fn paused(&self) -> Option<PausedCommands>;
    /// Whether this command may begin now, or others get the core first. A plain GET or SET does not ask.
    fn has_time(&mut self, spec: &'static Spec, args: &[&[u8]]) -> bool;
}

/// What a node tells its clients about itself.
#[derive(Clone, Copy, Debug, Default)]
pub struct NodeAppearance {
    /// It is a part of a Redis Cluster.
    pub is_cluster: bool,
    /// It refuses even those commands of Redis Cluster that need no cluster.
    pub denies_cluster: bool,
    /// Sentinel clients are sent to another node.
    pub is_replica: bool,
    /// The version of Redis that it reports.
    pub version: super::RedisVersion,
}

/// Requests that run as function calls on this core's shards. Each writes its reply to `out`, and is accounted there.
pub trait OwnData {
    /// Whether requests to that core are such calls: it is this core, and no other node holds copies of its data.
    /// Otherwise requests are sent, even to this core.
    fn runs(&self, core: CoreId) -> bool;
    /// Whether a request has to wait, because a value is on disk. Then it is sent instead, like one to another core.
    /// Requests for the same key keep their order.
    fn waits(&mut self, hash: KeyHash, request: &Request<'_>) -> bool;
    /// Reads a key, if [`ReplyMemory::reserve`] grants the memory for the reply. Otherwise writes nothing.
    fn get(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        protocol: Protocol,
        out: &mut Vec<u8>,
        is_ahead: bool,
    ) -> MemoryVerdict;
    /// Reads each of `keys`, until `out` is above its high water, or the next one [waits](OwnData::waits) or has no
    /// room. Returns how many were read. `ended` gets the length of `out` after each.
    fn get_many<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        protocol: Protocol,
        out: &mut Vec<u8>,
        ended: impl FnMut(usize),
    ) -> usize;
    /// Writes a key.
    fn set(&mut self, hash: KeyHash, key: &[u8], value: &[u8], out: &mut Vec<u8>);
    /// Runs a command. Returns whether the core has the rest of the reply: then call [`OwnData::finish_later`].
    fn run(&mut self, spec: &'static Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> bool;
    /// Leaves a slot to the core, which answers it when it has written the rest of the last reply.
    fn finish_later(&mut self, slot: u32);
    /// Runs this core's part of a call, and only notes its time there. Returns the number that the part has set.
    fn run_part(&mut self, call: &mut PartedCall, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64;
    /// Runs a [packed](crate::request::packed) transaction.
    fn exec(&mut self, transaction: &[u8], protocol: Protocol, out: &mut Vec<u8>);
    /// The state of a key that a client begins to watch.
    fn watch(&mut self, hash: KeyHash, key: &[u8]) -> WatchedState;
}

/// Hints that let the cache misses of [such calls](OwnData) overlap.
pub trait KeyHints {
    /// Prefetch hint: a key of that hash will be used soon. The hash may belong to another core.
    fn prefetch_place(&self, hash: KeyHash);
    /// The second half of the hint, a while later.
    fn prefetch_entry(&self, hash: KeyHash);
    /// One more step after that, for keys that may hold collections.
    fn prefetch_collections(&self, hashes: &[KeyHash]);
}

/// Reads that run as [such calls](OwnData) on a copy: of a sibling's hot key, or of a shard that other nodes hold, too.
pub trait OwnCopies {
    /// Whether this core has copies of hot keys.
    fn has_hot_copies(&self) -> bool;
    /// Whether it has one with this hash, current or not. That changes only between two calls of a session.
    fn has_hot_copy(&self, hash: KeyHash) -> bool;
    /// Answers a GET from that copy. Returns false, and writes nothing, if the owner must be asked.
    fn get_hot(&mut self, hash: KeyHash, key: &[u8], protocol: Protocol, out: &mut Vec<u8>) -> bool;
    /// Whether this client's reads may run on the copies of shards, because it accepts old values or leases are on.
    fn reads_copies(&self) -> bool;
    /// If so, whether this core has copies of all these keys that may answer now.
    fn shows<'k>(&mut self, keys: impl Iterator<Item = (KeyHash, &'k [u8])>) -> bool;
    /// The memory that the reply to such a read will take.
    fn need_of_read(&mut self, spec: &'static Spec, args: &[&[u8]]) -> MemoryNeed;
}

/// Requests that run elsewhere or later, and are accounted there. Pass each reply to [`Session::answer`].
pub trait Dispatch {
    /// Sets how many replicas must answer the requests of this call; see [`Client::level`].
    fn set_level(&mut self, level: u32);
    /// Whether a request to that core would be accepted.
    fn has_room(&self, to: CoreId) -> bool;
    /// Sends a request to a core that has room.
    fn send(&mut self, to: CoreId, hash: KeyHash, slot: u32, index: u32, request: Request<'_>);
    /// The same for a command that was held, even if the core has no room.
    fn send_beyond(&mut self, to: CoreId, hash: KeyHash, slot: u32, request: Request<'_>);
    /// Sends a GET. Those of a pipeline may share one frame, and one question for room.
    fn send_get(&mut self, to: CoreId, hash: KeyHash, slot: u32, key: &[u8]);
    /// Starts the task of a command about the node, or of coordinated work. The one argument of an EXEC is its packed
    /// transaction. Scripts that follow each other run and answer in order.
    fn start_task(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]);
    /// Starts a command that may wait for data.
    fn block(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]);
    /// Whether a command for all cores needs a task at present, because it concerns other nodes, too.
    fn needs_task(&self, client: &Client, spec: &Spec) -> bool;
    /// Otherwise, whether it may run. If it may, every core must get its part.
    ///
    /// # Errors
    /// The error for the client.
    fn begin_every(&mut self, client: &Client, spec: &'static Spec) -> Result<(), &'static str>;
}

/// Plain commands that take one place in the node's [sequence](crate::sequence), and what keeps others in order.
pub trait SequencedRuns {
    /// Whether even a GET or a SET of this core may have to [wait](OwnData::waits).
    fn may_hold(&self) -> bool;
    /// Whether runs exist although the node is not alone.
    fn sequencer(&self) -> ClusterSequencer;
    /// The cores that run the requests of a sequencer.
    fn primary_cores(&self) -> PrimaryCores;
    /// Whether a sequencer may have answered the connection with more than this node's copies show.
    fn is_ahead_of_copies(&self) -> bool;
    /// Begins a run, if a further one is accepted now. Returns the head of its frames.
    fn begin_run(&mut self) -> Option<FrameHead>;
    /// Where its next frame for a core goes.
    fn sequenced_part(&mut self, to: CoreId, writes: bool) -> &mut Batch;

    /// The same for any frame of a run that goes to a cluster's sequencer. `owner` has its key on this node.
    fn remote_part(&mut self, owner: CoreId) -> &mut Batch;
    /// Sends it. Pass each reply to [`Session::answer_sequenced`].
    fn send_run(&mut self, terms: &RunTerms);
    /// Leaves a slot to the core, with the beginning and the rest of a long reply.
    fn finish_long(&mut self, slot: u32, reply: (Vec<u8>, LongReply));
    /// Whether a command still goes on in place, behind others of its run, when their time is over. Without a
    /// database it has inner keys.
    fn has_time_in_run(&mut self, database: Option<Database>, spec: &'static Spec, args: &[&[u8]]) -> bool;
    /// The position at which this core's log has all changes so far; 0 if no other log could get ahead of it.
    fn log_position(&mut self) -> u64;
    /// Whether the log is safe up to there. If not, the session is resumed when it has got further.
    fn is_logged(&self, position: u64) -> bool;
}

/// Scripts that run without a task.
pub trait DirectScripts {
    /// Where a script can run like that; `None` if it is known to need a task.
    fn home_of(&mut self, client: &Client, spec: &'static Spec, args: &[&[u8]]) -> Option<ScriptHome>;
    /// Runs and accounts a script whose home is this core.
    ///
    /// # Errors
    /// If it needs a task. Nothing was done or written.
    fn run_script(
        &mut self,
        client: &Client,
        home: &ScriptHome,
        spec: &'static Spec,
        args: &[&[u8]],
        out: &mut Vec<u8>,
    ) -> Result<(), ScriptTry>;
    /// Sends one to its home, which has room. `place` is its slot, and whether it follows others of a run. If it comes
    /// back, its reply has the status `Done`, a [`ScriptTry`] as its number, and the arguments as fields.
    fn send_script(&mut self, place: (u32, bool), client: &Client, home: &ScriptHome, spec: &Spec, args: &[&[u8]]);
    /// As [`Dispatch::start_task`], for one that has come back.
    fn retry_script(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]], tried: ScriptTry);
}

/// The memory for clients.
pub trait ReplyMemory {
    /// The memory that a request to that core will take, as far as this core knows.
    fn need_of(&mut self, to: CoreId, hash: KeyHash, request: &Request<'_>) -> MemoryNeed;
    /// The memory that the task of a command will take.
    fn need_of_task(&mut self, spec: &'static Spec, args: &[&[u8]]) -> MemoryNeed;
    /// Reserves memory for a reply, until the session's call ends. `is_ahead`: the client has earlier replies to read.
    fn reserve(&mut self, need: MemoryNeed, is_ahead: bool) -> MemoryVerdict;
    /// The same for a request that is still to come, or to be kept. It may take all room at once, because its client
    /// may not read before it has sent it.
    fn reserve_input(&mut self, need: MemoryNeed, is_ahead: bool) -> MemoryVerdict;
    /// The same for input that has arrived and cannot wait.
    ///
    /// # Errors
    /// The error for the client.
    fn reserve_arrived(&mut self, need: MemoryNeed) -> Result<(), Box<str>>;
    /// Whether buffers should grow by little more than they must.
    fn is_short_of_memory(&self) -> bool;
    /// Whether this core is still preparing the long copies of a request that runs here. Then it stays in the input,
    /// and the session is resumed in the next turn.
    fn awaits_copies(&mut self, request: &Request<'_>) -> bool;
    /// The same for the copy that sending a long request to that core makes.
    fn awaits_buffer(&mut self, to: CoreId, hash: KeyHash, len: usize) -> bool;
    /// The same for the tables and the copy of very many arguments.
    fn awaits_tables(&mut self, need: ArgumentNeed) -> bool;
    /// Those tables.
    fn kept_tables(&self) -> &KeptTables;
    /// Whether a request may still wait for these, which has first asked at that time. Others may take what was made.
    fn has_patience(&self, since: &mut Option<Millis>) -> bool;
    /// Says which long request is handled from now on; `None` after that.
    fn name_request(&mut self, name: Option<RequestName>);
}

/// Subscriptions, tracked keys and monitors.
pub trait Listeners {
    /// Runs a command about what the client listens to, writes the reply, and returns the new state.
    ///
    /// # Errors
    /// The error for the client. Nothing was changed.
    fn listen(&mut self, client: &Client, spec: &Spec, args: &[&[u8]], out: &mut Vec<u8>) -> Result<Listening, String>;
    /// Answers a slot with nothing, when all cores and nodes in reach know that state.
    fn confirm_later(&mut self, slot: u32);
    /// Ends all that the client listens to.
    fn stop_listening(&mut self);
    /// Runs PUBLISH or SPUBLISH. Returns the number of receivers, or `None` if the command has to wait.
    ///
    /// # Errors
    /// The error for the client.
    fn publish(&mut self, spec: &Spec, args: &[&[u8]]) -> Result<Option<usize>, String>;
    /// Called before a command of a client that tracks keys.
    fn track(&mut self, spec: &Spec, args: &[impl AsRef<[u8]>]);
    /// The present moment among the events of this core's keys.
    fn event_mark(&self) -> EventMark;
    /// Called after such a command, which has caused the events `since` then. `keeps_caching`: CLIENT CACHING holds on.
    fn end_tracked(&mut self, since: EventMark, keeps_caching: bool);
    /// Whether `CLIENT CACHING` holds for the next command.
    fn has_exception(&self) -> bool;
    /// Lets it hold again, for a command that is repeated.
    fn renew_exception(&mut self);
    /// Called after it, too. Returns the invalidations for what it writes, as in [`super::Push::Invalidation`].
    /// `is_vain`: it has ended, and no single key has changed.
    fn own_invalidations(&mut self, is_vain: bool) -> Vec<Vec<u8>>;
    /// Whether a client of the node has sent MONITOR.
    fn is_monitored(&self) -> bool;
    /// Shows a command to those clients.
    fn show_to_monitors(&mut self, database: Database, args: &[&[u8]]);
}

/// The users of the node.
pub trait NodeLogins {
    /// The user with that name, if the password is right and the user may log in.
    fn login(&mut self, user: &[u8], password: &[u8]) -> Option<Arc<SessionUser>>;
    /// Passes this error to [`Session::answer`] after a while, so that nobody can try many passwords.
    fn refuse_later(&mut self, slot: u32, text: &'static str);
    /// Whether clients must log in.
    fn needs_password(&self) -> bool;
    /// Changes whenever a user does. At 0, clients may do everything.
    fn users_version(&self) -> u64;
    /// The present state of a user; of the user `default`, if `None`. Returns `None` if that user was deleted.
    fn user(&self, known: Option<&SessionUser>) -> Option<Arc<SessionUser>>;
}

/// The statistics and logs, for the commands that end in the session.
pub trait CallAccounts {
    /// Called before the session itself runs a command.
    fn begin(&mut self, spec: &'static Spec, args: &[&[u8]]);
    /// Accounts that command.
    fn end(&mut self, spec: &'static Spec, args: &[&[u8]], end: CallEnd<'_>);
    /// Called before the parts of a command begin.
    fn begin_parts(&mut self, spec: &'static Spec, args: &[&[u8]]) -> PartedCall;
    /// Accounts that command.
    fn end_parts(&mut self, call: &PartedCall, end: CallEnd<'_>);
    /// Accounts an error for a command that has not run, or for no command.
    fn refuse(&mut self, command: Option<CommandId>, text: &[u8]);
    /// Adds an entry to `ACL LOG`.
    fn deny(&mut self, client: &Client, refusal: AccessRefusal<'_>);
    /// Whether the slow log wants every command, also the GETs and SETs that are not timed when they are read ahead.
    fn logs_all(&self) -> bool;
    /// Whether a request that cannot run as one step is refused, instead of running in parts.
    fn refuses_parts(&self) -> bool;
    /// Tells the node's log of something that an operator may want to know.
    fn note(&mut self, note: SessionNote<'_>);
}

/// What a session tells the node's log.
#[derive(Clone, Copy, Debug)]
pub enum SessionNote<'a> {
    /// The client gets this error.
    Error(&'a [u8]),
    /// The session ends for this reason, because its client violates the protocol.
    CutOff(&'a str),
    /// The order of a Sentinel was refused for this reason.
    SentinelRefused(&'static str),
    /// A transaction runs in parts.
    TransactionInParts,
}
