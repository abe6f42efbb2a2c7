//! What a session needs from its core: data, lanes, memory, users and counters, behind one trait.
//!
//! Not here: its implementations, in the crate `gridkv` and in `testing`.

use std::sync::Arc;

use gridkv_engine::command::Spec;
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::hlc::Version;
use gridkv_engine::store::EventMark;
use gridkv_engine::together::TogetherRules;

use super::{
    AccessRefusal, Blame, Client, ClientAccess, Listening, MemoryVerdict, PausedCommands, SessionLimits, SessionUser,
};
use crate::budget::MemoryNeed;
use crate::mesh::CoreId;
use crate::request::Request;
use crate::resp::Protocol;
#[cfg(doc)]
use {
    super::{Session, transaction},
    crate::frame::HAS_REST,
    gridkv_engine::command::Route,
};

/// What a session needs from its core.
pub trait Backplane {
    /// How keys map to shards.
    fn keyspace(&self) -> Keyspace;
    /// Which keys are kept together. Rules need a keyspace [`Keyspace::by_slots`].
    #[inline]
    fn together(&self) -> &TogetherRules {
        const { &TogetherRules::NONE }
    }
    /// The core of this session.
    fn here(&self) -> CoreId;
    /// Number of cores.
    fn cores(&self) -> usize;
    /// The core that owns a hash.
    fn owner(&self, hash: KeyHash) -> CoreId;
    /// Whether requests to that core are function calls: it is this core, and no other node holds copies of its
    /// data. Otherwise requests are sent, even to this core.
    #[inline]
    fn runs(&self, core: CoreId) -> bool {
        core == self.here()
    }
    /// Whether a request may be done before an earlier one to the same core. That is so if other nodes hold copies
    /// of the data. SETs of one key always keep their order.
    #[inline]
    fn may_overtake(&self) -> bool {
        false
    }
    /// Whether all writes of one key keep their order even so, as they do in a replicated log.
    #[inline]
    fn orders_writes(&self) -> bool {
        false
    }
    /// Whether work is atomic over any keys, because no other node has data. A core then takes keys of several shards
    /// in one request, and [`Backplane::node`] those of several cores.
    fn holds_cores(&self) -> bool {
        false
    }
    /// Whether a transaction without WATCH should run in parts rather than hold cores or be refused.
    fn is_loose(&self) -> bool {
        true
    }
    /// Notes that a transaction runs in parts.
    fn count_split_transaction(&mut self) {}
    /// Whether a command for all cores is passed to [`Backplane::node`] at present.
    fn runs_as_task(&self, _client: &Client, _spec: &Spec) -> bool {
        false
    }
    /// Whether a request that [`Backplane::runs`] has to wait, because a value is on disk. Then it is sent instead,
    /// like one to another core. Requests for the same key keep their order.
    #[inline]
    fn waits(&mut self, _hash: KeyHash, _request: &Request<'_>) -> bool {
        false
    }
    /// Leaves a slot to the core, which answers it when it has written the rest of the last reply. Called if
    /// [`Backplane::run`] has returned [`HAS_REST`].
    fn finish_later(&mut self, _slot: u32) {}
    /// Whether the node is part of a cluster, as reported to clients.
    fn in_cluster(&self) -> bool {
        false
    }
    /// The limits of sessions.
    fn limits(&self) -> &SessionLimits;

    /// Prefetch hint: a key of that hash will be used soon. The hash may belong to another core.
    fn prefetch_place(&self, hash: KeyHash);
    /// The second half of the hint, a while later.
    fn prefetch_entry(&self, hash: KeyHash);

    /// Reads a key of this core and writes the reply to `out`.
    fn get(&mut self, hash: KeyHash, key: &[u8], protocol: Protocol, out: &mut Vec<u8>);
    /// As [`Backplane::get`], if [`Backplane::reserve`] grants the memory for the reply. Otherwise writes nothing.
    #[inline]
    fn try_get(
        &mut self,
        hash: KeyHash,
        key: &[u8],
        protocol: Protocol,
        out: &mut Vec<u8>,
        _is_ahead: bool,
    ) -> MemoryVerdict {
        self.get(hash, key, protocol, out);
        MemoryVerdict::Granted
    }
    /// As [`Backplane::get`] for each of `keys`, until `out` is above its high water, or the next one
    /// [`Backplane::waits`] or has no room. Returns how many were read. `ended` gets the length of `out` after each.
    fn get_many<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        protocol: Protocol,
        out: &mut Vec<u8>,
        ended: impl FnMut(usize),
    ) -> usize;
    /// Writes a key of this core and the reply to `out`.
    fn set(&mut self, hash: KeyHash, key: &[u8], value: &[u8], out: &mut Vec<u8>);
    /// Runs a command on this core's data and writes the reply. Returns the context's `aux`.
    fn run(&mut self, spec: &'static Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64;
    /// Whether a command of [`Route::Every`] may run. If it may, every core gets its part. If not, no core does
    /// anything, and the client gets the error.
    ///
    /// # Errors
    /// The error text, with its prefix.
    fn begin_every(&mut self, _client: &Client, _spec: &'static Spec) -> Result<(), &'static str> {
        Ok(())
    }
    /// Runs a [`transaction`] on this core's data and writes the reply.
    fn exec(&mut self, transaction: &[u8], protocol: Protocol, out: &mut Vec<u8>);
    /// The version of a key of this core.
    fn version(&mut self, hash: KeyHash, key: &[u8]) -> Option<Version>;

    /// The memory that a request to that core will take, as far as this core knows.
    #[inline]
    fn need_of(&mut self, _to: CoreId, _hash: KeyHash, _request: &Request<'_>) -> MemoryNeed {
        MemoryNeed::default()
    }
    /// The memory for the reply to a command of [`Route::Node`].
    fn need_of_node(&mut self, _spec: &'static Spec, _args: &[&[u8]]) -> MemoryNeed {
        MemoryNeed::default()
    }
    /// Reserves memory for a reply, until the session's call ends. `is_ahead`: the client has earlier replies to read.
    fn reserve(&mut self, _need: MemoryNeed, _is_ahead: bool) -> MemoryVerdict {
        MemoryVerdict::Granted
    }
    /// As [`Backplane::reserve`], for a request that is still to come, or to be kept. It may take all room at once,
    /// because its client may not read before it has sent it.
    fn reserve_input(&mut self, _need: MemoryNeed, _is_ahead: bool) -> MemoryVerdict {
        MemoryVerdict::Granted
    }
    /// Whether buffers should grow by little more than they must.
    fn is_short_of_memory(&self) -> bool {
        false
    }
    /// As [`Backplane::reserve`], for input that has arrived and cannot wait.
    ///
    /// # Errors
    /// The error for the client.
    fn reserve_arrived(&mut self, _need: MemoryNeed) -> Result<(), Box<str>> {
        Ok(())
    }

    /// Whether this command may begin now, or others get the core first. A plain GET or SET does not ask.
    #[inline]
    fn has_time(&mut self, _spec: &'static Spec, _args: &[&[u8]]) -> bool {
        true
    }

    /// Sets how many replicas must answer the requests of this call; see [`Client::level`].
    fn set_level(&mut self, _level: u32) {}
    /// Whether a request to that core would be accepted.
    fn has_room(&self, to: CoreId) -> bool;
    /// Sends a request to another core that has room. Pass its reply to [`Session::answer`] with the same numbers.
    fn send(&mut self, to: CoreId, hash: KeyHash, slot: u32, index: u32, request: Request<'_>);
    /// Sends a GET. Those of a pipeline may share one frame, and one question for room.
    #[inline]
    fn send_get(&mut self, to: CoreId, hash: KeyHash, slot: u32, key: &[u8]) {
        self.send(to, hash, slot, 0, Request::Get(key));
    }
    /// Starts a command of [`Route::Node`]. Pass its reply to [`Session::answer`]. The one argument of an EXEC is a
    /// [`transaction`].
    fn node(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]);
    /// Whether [`Backplane::node`] takes a further script right after one, and runs and answers them in order.
    fn batches_scripts(&self) -> bool {
        false
    }
    /// Whether [`Backplane::block`] is provided. Otherwise blocking commands answer at once.
    fn can_block(&self) -> bool {
        false
    }
    /// Starts a command that may wait for data. Pass its reply to [`Session::answer`].
    fn block(&mut self, _slot: u32, _client: &Client, _spec: &'static Spec, _args: &[&[u8]]) {}
    /// The commands that `CLIENT PAUSE` holds back at present.
    #[inline]
    fn paused(&self) -> Option<PausedCommands> {
        None
    }

    /// What clients may do, except the primary.
    #[inline]
    fn access(&self) -> ClientAccess {
        ClientAccess::Full
    }
    /// Runs a command about what the client listens to, writes the reply, and returns the new state.
    ///
    /// # Errors
    /// The error for the client. Nothing was changed.
    fn listen(&mut self, _: &Client, _: &Spec, _args: &[&[u8]], _out: &mut Vec<u8>) -> Result<Listening, String> {
        Err("ERR this core carries no messages".to_owned())
    }
    /// Answers a slot with nothing, when all cores and nodes in reach know that state.
    fn confirm_later(&mut self, _slot: u32) {}
    /// Ends all that the client listens to.
    fn stop_listening(&mut self) {}
    /// Runs PUBLISH or SPUBLISH. Returns the number of receivers, or `None` if the command has to wait.
    ///
    /// # Errors
    /// The error for the client.
    fn publish(&mut self, _spec: &Spec, _args: &[&[u8]]) -> Result<Option<usize>, String> {
        Ok(Some(0))
    }
    /// Called before a command of a client that tracks keys.
    fn track(&mut self, _spec: &Spec, _args: &[impl AsRef<[u8]>]) {}
    /// The present moment among the events of this core's keys.
    fn event_mark(&self) -> EventMark {
        EventMark::default()
    }
    /// Called after such a command, which has caused the events `since` then. `keeps_caching`: CLIENT CACHING holds on.
    fn end_tracked(&mut self, _since: EventMark, _keeps_caching: bool) {}
    /// Whether a client of the node has sent MONITOR.
    #[inline]
    fn is_monitored(&self) -> bool {
        false
    }
    /// Shows a command to those clients.
    fn show_to_monitors(&mut self, _client: &Client, _args: &[&[u8]]) {}
    /// Whether the slow log wants every command, also the GETs and SETs that are not timed when they are read ahead.
    #[inline]
    fn logs_all(&self) -> bool {
        false
    }
    /// Notes that the order of a Sentinel was refused.
    fn refused_sentinel(&mut self, _why: &'static str) {}
    /// The user with that name, if the password is right and the user may log in.
    fn login(&mut self, user: &[u8], password: &[u8]) -> Option<Arc<SessionUser>>;
    /// Whether clients must log in.
    fn needs_password(&self) -> bool;
    /// Changes whenever a user does. At 0, clients may do everything.
    #[inline]
    fn users_version(&self) -> u64 {
        0
    }
    /// The present state of a user; of the user `default`, if `None`. Returns `None` if that user was deleted.
    fn user(&self, _known: Option<&SessionUser>) -> Option<Arc<SessionUser>> {
        None
    }
    /// Logs a refused command or login.
    fn refused(&mut self, _client: &Client, _refusal: AccessRefusal<'_>) {}
    /// Passes this error to [`Session::answer`] after a while, so that nobody can try many passwords.
    fn refuse_later(&mut self, slot: u32, blame: Blame, text: &'static str);
    /// Called before the session itself runs a command.
    fn begin(&mut self, _spec: &'static Spec) {}
    /// Counts a command that the session itself has run.
    fn count(&mut self, spec: &'static Spec, args: &[&[u8]]);
    /// Counts an error reply. `text` includes its prefix.
    fn count_error(&mut self, blame: Blame, text: &[u8]);
    /// Called when the session ends because its client violates the protocol.
    fn cut_off(&mut self, _why: &str) {}
}
