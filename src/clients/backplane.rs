//! The interface between a session and its core: data, lanes to siblings, tasks for commands about the whole node.
//!
//! Not here: running a request ([`crate::data::run`]).

use std::sync::Arc;

use gridkv_engine::command::Spec;
use gridkv_engine::hash::{KeyHash, Keyspace};
use gridkv_engine::hlc::Version;
use gridkv_net::frame::{FrameHead, GroupKey};
use gridkv_net::mesh::CoreId;
use gridkv_net::request::Request;
use gridkv_net::resp::Protocol;
use gridkv_net::ring::ConnId;
use gridkv_net::session::{AccessRefusal, Backplane, Blame, Client, ClientAccess, SessionLimits, SessionUser};

use crate::clients::connections::ConnectedClient;
use crate::clients::{About, Caller, CoreParts, Question};
use crate::cluster::{self, ClusterPart};
use crate::data::CoreState;
use crate::data::flush::{NO_FLUSH, empties};
use crate::data::replies::{ReplySink, RespReply};
use crate::data::run::{Asker, AskingClient, Way, is_fine, is_heavy};
use crate::metrics::Watch;

/// A core, borrowed by one session for one call.
pub(crate) struct CoreBackplane<'a> {
    pub(crate) core: &'a CoreParts<'a>,
    pub(crate) state: &'a mut CoreState,
    pub(crate) questions: &'a mut Vec<Question>,
    pub(crate) limits: &'a SessionLimits,
    pub(crate) conn: ConnId,
    pub(crate) client: &'a ConnectedClient,
    /// The consistency level for requests of this call.
    pub(crate) level: u32,
    /// Times commands that the session answers itself.
    pub(crate) watch: Option<Watch>,
}

/// The client of a connection, as the sender of requests to this core.
#[inline]
fn asker(client: &ConnectedClient) -> Asker<'_> {
    Asker::client(AskingClient::Here(&client.addr, &client.name))
}

impl Backplane for CoreBackplane<'_> {
    #[inline]
    fn keyspace(&self) -> Keyspace {
        self.core.owners.keyspace()
    }

    #[inline]
    fn here(&self) -> CoreId {
        self.core.id
    }

    #[inline]
    fn cores(&self) -> usize {
        self.core.owners.cores()
    }

    #[inline]
    fn owner(&self, hash: KeyHash) -> CoreId {
        self.core.owners.owner_of(hash)
    }

    #[inline]
    fn runs(&self, core: CoreId) -> bool {
        self.state.way_to(core) == Way::Here
    }

    #[inline]
    fn waits(&mut self, hash: KeyHash, request: &Request<'_>) -> bool {
        self.state.waits(hash, request)
    }

    #[inline]
    fn may_linger(&self) -> bool {
        self.state.store.is_tiered()
    }

    // Requests sent to siblings before the node began to share its shards are not considered: they end within a turn,
    // or before their core shares (`cluster/sharing.rs`).
    #[inline]
    fn may_overtake(&self) -> bool {
        self.core.flushes.is_shared()
    }

    fn in_cluster(&self) -> bool {
        self.state.settings.config.cluster.is_some()
    }

    #[inline]
    fn limits(&self) -> &SessionLimits {
        self.limits
    }

    #[inline]
    fn prefetch_place(&self, hash: KeyHash) {
        self.state.store.prefetch_place(hash);
    }

    #[inline]
    fn prefetch_entry(&self, hash: KeyHash) {
        self.state.store.prefetch_entry(hash);
    }

    #[inline]
    fn get(&mut self, hash: KeyHash, key: &[u8], protocol: Protocol, out: &mut Vec<u8>) {
        self.state.short().get(hash, key, asker(self.client), &mut RespReply::new(protocol, out));
    }

    #[inline(never)]
    fn get_many<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        protocol: Protocol,
        out: &mut Vec<u8>,
        mut ended: impl FnMut(usize),
    ) -> usize {
        let high_water = self.limits.output_high_water;
        let CoreState { store, cold, .. } = &*self.state;
        let keys = if store.is_tiered() { cold.at_hand(store, keys, &located) } else { keys };
        if keys.is_empty() {
            return 0;
        }
        self.state.runner().get_many(
            keys,
            located,
            asker(self.client),
            #[inline(always)]
            |_, value| {
                match value {
                    Ok(value) => RespReply::new(protocol, out).put_value(value),
                    Err(text) => RespReply::new(protocol, out).put_error(text),
                }
                ended(out.len());
                out.len() <= high_water
            },
        )
    }

    #[inline]
    fn set(&mut self, hash: KeyHash, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        let reply = &mut RespReply::new(Protocol::Resp2, out);
        self.state.short().set(hash, key, value, 0, asker(self.client), reply);
    }

    fn begin_every(&mut self, client: &Client, spec: &'static Spec) -> Result<(), &'static str> {
        if !empties(spec) {
            return Ok(());
        }
        self.state.log_flush(client.user_name(), || self.client.addr.to_string(), "FLUSHALL");
        let may = self.core.flushes.begin(self.cores());
        if may { Ok(()) } else { Err(NO_FLUSH) }
    }

    fn run(&mut self, spec: &'static Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64 {
        let mut runner = self.state.runner().at_time_of(self.level);
        runner.command(spec, args, asker(self.client), &mut RespReply::new(protocol, out))
    }

    fn exec(&mut self, packed: &[u8], protocol: Protocol, out: &mut Vec<u8>) {
        self.state.runner().exec(packed, protocol, asker(self.client), &mut RespReply::new(protocol, out));
    }

    fn version(&mut self, hash: KeyHash, key: &[u8]) -> Option<Version> {
        self.state.store.version(hash, key, self.state.now)
    }

    fn set_level(&mut self, level: u32) {
        self.level = level;
    }

    #[inline]
    fn has_room(&self, to: CoreId) -> bool {
        match self.state.way_to(to) {
            Way::Lane => self.state.mesh.has_room(to),
            Way::Here if self.state.store.is_tiered() => !self.state.cold.is_full(),
            Way::Here | Way::Replicas => self.core.cluster_part.borrow().as_ref().is_some_and(ClusterPart::has_room),
        }
    }

    #[inline]
    fn send(&mut self, to: CoreId, hash: KeyHash, slot: u32, index: u32, request: Request<'_>) {
        let head = FrameHead {
            conn: self.conn.to_bits(),
            hash: hash.0,
            slot,
            index,
            level: self.level,
            ..FrameHead::default()
        };
        match (self.state.way_to(to), request) {
            (Way::Here, _) if self.state.store.is_tiered() => self.state.wait_here(head, request),
            (Way::Here | Way::Replicas, _) => cluster::begin_here(self.core.cluster_part, self.state, head, request),
            (Way::Lane, Request::Version(_)) => self.state.mesh.request_beyond(to, head, request),
            (Way::Lane, _) => {
                self.state.mesh.request(to, head, request).expect("the session asked whether there is room");
            }
        }
    }

    #[inline(always)]
    fn send_get(&mut self, to: CoreId, hash: KeyHash, slot: u32, key: &[u8]) {
        if !matches!(self.state.way_to(to), Way::Lane) {
            return self.send(to, hash, slot, 0, Request::Get(key));
        }
        let (conn, level) = (self.conn.to_bits(), self.level);
        let head = FrameHead { conn, hash: hash.0, slot, level, ..FrameHead::default() };
        let head = head.in_group();
        self.state.mesh.keys(to, &head, [GroupKey { hash: hash.0, index: head.index, bytes: key }].into_iter());
    }

    fn node(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]) {
        let Client { id, protocol, database, is_at_core, ref user, .. } = *client;
        let caller = Caller { client: id, protocol, level: self.level, database, is_at_core, user: user.clone() };
        let args = args.iter().map(|arg| arg.to_vec()).collect();
        self.questions.push(Question { conn: self.conn, slot, about: About::Command { caller, spec, args } });
    }

    #[inline]
    fn access(&self) -> ClientAccess {
        self.state.following.primary.as_ref().map_or(ClientAccess::Full, |link| link.access())
    }

    fn login(&mut self, user: &[u8], password: &[u8]) -> Option<Arc<SessionUser>> {
        self.state.users.login(user, password)
    }

    fn needs_password(&self) -> bool {
        self.state.users.need_login()
    }

    #[inline]
    fn users_version(&self) -> u64 {
        self.state.users.version
    }

    fn user(&self, known: Option<&SessionUser>) -> Option<Arc<SessionUser>> {
        self.state.users.present(known).cloned()
    }

    fn refused(&mut self, client: &Client, refusal: AccessRefusal<'_>) {
        let CoreState { refusals, now, settings, users, .. } = &mut *self.state;
        // Name and password may have been exchanged.
        let user = if users.get(refusal.user).is_some() { refusal.user } else { b"(unknown)" };
        let refusal = AccessRefusal { user, ..refusal };
        refusals.record(*now, refusal, (client.id, &self.client.addr, &client.name), settings.config.acllog_len);
    }

    fn refuse_later(&mut self, slot: u32, blame: Blame, text: &'static str) {
        if let Blame::Refused(id) | Blame::Failed(id) = blame {
            self.state.metrics.record_failed(id);
        }
        self.questions.push(Question { conn: self.conn, slot, about: About::RefusedLogin(text) });
    }

    fn begin(&mut self, spec: &'static Spec) {
        self.watch = if is_fine(&self.state.settings) || is_heavy(spec, &[]) {
            Some(Watch::each())
        } else {
            self.state.metrics.is_next_due(spec.id).then(Watch::sample)
        };
    }

    fn count(&mut self, spec: &'static Spec, args: &[&[u8]]) {
        self.state.metrics.record_command(spec, 1);
        if let Some(watch) = self.watch.take() {
            let took = self.state.metrics.record_time(spec.id, &watch, 1);
            self.state.runner().note(spec, took, args, asker(self.client));
        }
    }

    fn count_error(&mut self, blame: Blame, text: &[u8]) {
        let (text, metrics) = (text.trim_ascii_end(), &mut self.state.metrics);
        metrics.record_error(text);
        match blame {
            Blame::Refused(id) => metrics.record_rejected(id),
            Blame::Failed(id) => metrics.record_failed(id),
            Blame::Counted => {}
        }
    }

    fn cut_off(&mut self, why: &str) {
        self.state.log_stranger(&self.client.addr, why);
    }
}
