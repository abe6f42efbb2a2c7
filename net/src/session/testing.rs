//! A node for testing sessions: its cores are plain stores, in one process and one thread, and answer when the
//! test lets them. The time is always [`NOW`]. Requests to a core are copied, as in the mesh.
//!
//! Compiled only for tests and, with the feature `testing`, for the fuzz targets.

use std::collections::VecDeque;

use gridkv_engine::backend::{DEFAULT_BACKEND, Registry};
use gridkv_engine::buffer::{ArgumentNeed, KeptTables};
use gridkv_engine::command::rights::Rights;
use gridkv_engine::command::{self, CommandContext, CommandId, Flags, Spec};
use gridkv_engine::hash::{KeyHash, Keyspace, ShardCount};
use gridkv_engine::reply::Reply;
use gridkv_engine::store::RequestName;
use gridkv_engine::store::{EventMark, Store, StoreConfig};

use super::*;
use crate::budget::MemoryNeed;
use crate::frame::{Batch, FrameHead};
use crate::mesh::CoreId;
use crate::request::packed::WatchedState;
use crate::request::packed::{Transaction, TransactionStep, joined, version_bytes};
use crate::request::{AccessRefusal, ClientAccess, KeyPlacement, PartedCall, Request, ShardSharing, shards_of};

/// The time of all commands, in Unix milliseconds.
pub const NOW: u64 = 1_700_000_000_000;

#[derive(Debug)]
enum Sent {
    Get(Vec<u8>),
    Set(Vec<u8>, Vec<u8>),
    Version(Vec<u8>),
    Command(&'static Spec, Vec<Vec<u8>>, Protocol),
    Exec(Vec<u8>, Protocol),
    Node,
    /// A script that will come back, with its arguments as fields.
    Script(Vec<u8>),
    Refusal(&'static str),
}

/// Several cores. The session runs on the first one.
#[derive(Debug)]
pub struct Cores {
    placement: KeyPlacement,
    stores: Vec<Store>,
    /// The commands that are paused.
    pub paused: Option<PausedCommands>,
    /// Limits of the session.
    pub limits: SessionLimits,
    /// Requests in flight to each core. Those for the node are with the session's own core.
    lanes: Vec<VecDeque<(KeyHash, u32, u32, Sent)>>,
    /// Most requests in a lane.
    pub room: usize,
    /// With a seed, a core serves its requests in any order, as if other nodes held copies of the data.
    pub overtaking: Option<u64>,
    /// What sessions are told. Only under [`ShardSharing::Logged`] do all writes to a core keep their order even then.
    pub sharing: ShardSharing,
    /// The password that clients must give.
    pub password: Option<&'static [u8]>,
    /// The user of all clients, and a number that changes with it. At 0 clients may do everything.
    pub user: (u64, Option<Arc<SessionUser>>),
    /// The objects of refused commands and logins.
    pub refused: Vec<String>,
    /// Data commands for which this returns true fail with an error and change nothing.
    pub refuses: fn(&[&[u8]]) -> bool,
    /// The result of `begin_every` for commands that write on all cores.
    pub whole: Result<(), &'static str>,
    /// Keys for which this returns true cannot be read for WATCH on other cores.
    pub hides: fn(&[u8]) -> bool,
}

fn limits() -> SessionLimits {
    SessionLimits {
        wire: WireLimits { max_bulk: 1 << 16, ..WireLimits::default() },
        max_key: 1000,
        query_buffer: 1 << 20,
        output_high_water: 1 << 16,
        max_pending: 64,
        multi_queue: 16,
        are_pipelines_ordered: false,
        are_runs_ordered: false,
    }
}

impl Cores {
    /// Makes that many empty cores, which divide 32 shards evenly.
    pub fn new(cores: usize) -> Cores {
        let keyspace = Keyspace { seed: 7, shards: ShardCount::new(32).unwrap(), by_slots: false };
        let store = |core: usize| {
            let shards = shards_of(core, cores, 32);
            let config =
                StoreConfig { keyspace, owned: shards.start as u16..shards.end as u16, ..StoreConfig::default() };
            let backend = Registry::default().make(DEFAULT_BACKEND, &config.backend()).unwrap();
            Store::new(config, backend)
        };
        let mut placement = KeyPlacement::new(keyspace, cores);
        placement.together = "loose".parse().unwrap();
        Cores {
            placement,
            stores: (0..cores).map(store).collect(),
            limits: limits(),
            lanes: (0..cores).map(|_| VecDeque::new()).collect(),
            room: 8,
            overtaking: None,
            paused: None,
            sharing: ShardSharing::Unordered,
            password: None,
            user: (0, None),
            refused: Vec::new(),
            refuses: |_| false,
            whole: Ok(()),
            hides: |_| false,
        }
    }

    /// Gives all clients a user with these rules, separated by spaces; `None` deletes it.
    ///
    /// # Panics
    /// If a rule is invalid.
    pub fn act_as(&mut self, rules: Option<&str>) {
        let user = rules.map(|rules| {
            let mut rights = Rights::default();
            rules.split(' ').for_each(|rule| rights.apply(rule.as_bytes()).expect("a rule"));
            Arc::new(SessionUser { id: 1, name: "tester".into(), rights })
        });
        self.user = (self.user.0 + 1, user);
    }

    fn run_on(&mut self, core: usize, spec: &Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64 {
        let mut writer = Writer::new(protocol, out);
        if (self.refuses)(args) {
            writer.error("ERR refused by the test");
            return 0;
        }
        let mut context = CommandContext { store: &mut self.stores[core], args, now: NOW, out: &mut writer, aux: 0 };
        (spec.run.expect("a command of the data"))(&mut context);
        context.aux
    }

    fn exec_on(&mut self, core: usize, packed: &[u8], protocol: Protocol, out: &mut Vec<u8>) {
        let (mut transaction, mut args) = (Transaction::read(packed).unwrap(), Vec::new());
        if !transaction.watched().all(|it| it.state == self.stores[core].version(it.hash, it.key, NOW).into()) {
            return Writer::new(protocol, out).null_array();
        }
        Writer::new(protocol, out).array(transaction.steps_left());
        while let Some(step) = transaction.next_step(&mut args).unwrap() {
            match step {
                TransactionStep::Raw(reply) => out.extend_from_slice(reply),
                TransactionStep::Command(spec) => {
                    self.run_on(core, spec, &args, protocol, out);
                }
            }
        }
    }

    /// The request that a core serves next: the oldest one, or with `overtaking` any, except that SETs of one key
    /// keep their order, or in a log all writes.
    fn next(&mut self, core: usize) -> Option<(KeyHash, u32, u32, Sent)> {
        let lane = &mut self.lanes[core];
        let Some(state) = &mut self.overtaking else { return lane.pop_front() };
        *state = state.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
        let mut at = (*state >> 33) as usize % lane.len().max(1);
        let writes = |(_, _, _, sent): &(KeyHash, u32, u32, Sent)| match sent {
            Sent::Command(spec, ..) => spec.flags.contains(Flags::WRITE),
            sent => matches!(sent, Sent::Set(..) | Sent::Exec(..)),
        };
        if self.sharing == ShardSharing::Logged && lane.get(at).is_some_and(writes) {
            at = lane.iter().position(writes).unwrap_or(at);
        } else if let Some((hash, _, _, Sent::Set(..))) = lane.get(at) {
            at = lane
                .iter()
                .position(|(other, _, _, sent)| other == hash && matches!(sent, Sent::Set(..)))
                .unwrap_or(at);
        }
        lane.remove(at)
    }

    /// Number of requests that no core has served yet.
    pub fn in_flight(&self) -> usize {
        self.lanes.iter().map(VecDeque::len).sum()
    }

    /// Serves a request of a core. Returns whether there was one.
    pub fn serve(&mut self, core: usize, session: &mut Session, out: &mut Vec<u8>) -> bool {
        self.next(core).map(|request| self.answer(core, request, session, out)).is_some()
    }

    /// Serves the requests that are in flight now, as in one round trip.
    pub fn serve_round(&mut self, session: &mut Session, out: &mut Vec<u8>) {
        let lanes = Vec::from_iter(self.lanes.iter_mut().map(std::mem::take));
        for (core, lane) in lanes.into_iter().enumerate() {
            lane.into_iter().for_each(|request| self.answer(core, request, session, out));
        }
    }

    fn answer(&mut self, core: usize, request: (KeyHash, u32, u32, Sent), session: &mut Session, out: &mut Vec<u8>) {
        let (hash, slot, index, sent) = request;
        let mut bytes = Vec::new();
        let (mut status, mut aux) = (ReplyStatus::Encoded, 0);
        match sent {
            Sent::Get(key) => match self.stores[core].get(hash, &key, NOW) {
                Some(entry) => {
                    bytes.extend_from_slice(entry.value);
                    status = ReplyStatus::Value;
                }
                None => status = ReplyStatus::Nil,
            },
            Sent::Set(key, value) => {
                self.stores[core].set(hash, &key, &value, 0, NOW).unwrap();
                status = ReplyStatus::Done;
            }
            Sent::Version(key) if (self.hides)(&key) => {
                bytes.extend_from_slice(b"CLUSTERDOWN hidden by the test");
                status = ReplyStatus::Error;
            }
            Sent::Version(key) => match self.stores[core].version(hash, &key, NOW) {
                Some(version) => {
                    bytes.extend_from_slice(&version_bytes(version));
                    status = ReplyStatus::Value;
                }
                None => status = ReplyStatus::Nil,
            },
            Sent::Command(spec, args, protocol) => {
                let args: Vec<&[u8]> = args.iter().map(Vec::as_slice).collect();
                aux = self.run_on(core, spec, &args, protocol, &mut bytes);
            }
            Sent::Exec(packed, protocol) => self.exec_on(core, &packed, protocol, &mut bytes),
            Sent::Node => bytes.extend_from_slice(b"+node\r\n"),
            Sent::Script(args) => (status, bytes) = (ReplyStatus::Done, args),
            Sent::Refusal(text) => {
                bytes.extend_from_slice(text.as_bytes());
                status = ReplyStatus::Error;
            }
        }
        session.answer(slot, index, &RemoteAnswer { status, aux, bytes: &bytes }, self, out);
        session.invariants(true);
    }

    /// Serves all requests, choosing cores by `order`, and resumes the session until it is done, or until `out`
    /// must be taken.
    ///
    /// # Panics
    /// If the session waits for something that never comes.
    pub fn settle(&mut self, session: &mut Session, out: &mut Vec<u8>, order: &mut impl FnMut() -> usize) {
        loop {
            session.invariants(self.in_flight() > 0);
            let busy: Vec<usize> = (0..self.lanes.len()).filter(|&core| !self.lanes[core].is_empty()).collect();
            if busy.is_empty() {
                let before = (out.len(), session.input_bytes());
                if !session.is_stalled() || out.len() > self.limits.output_high_water {
                    return;
                }
                session.resume(self, out);
                let idle = self.lanes.iter().all(VecDeque::is_empty);
                assert!(!idle || before != (out.len(), session.input_bytes()) || !session.is_stalled(), "stuck");
                continue;
            }
            self.serve(busy[order() % busy.len()], session, out);
            if order().is_multiple_of(3) {
                session.resume(self, out);
            }
        }
    }
}

impl CoreFacts for Cores {
    fn placement(&self) -> &KeyPlacement {
        &self.placement
    }
    fn rules(&self) -> &gridkv_engine::together::TogetherRules {
        &self.placement.together
    }
    fn databases(&self) -> usize {
        Database::COUNT
    }
    fn here(&self) -> CoreId {
        CoreId(0)
    }
    fn sharing(&self) -> ShardSharing {
        self.sharing
    }
    fn appearance(&self) -> super::NodeAppearance {
        super::NodeAppearance::default()
    }
    fn limits(&self) -> &SessionLimits {
        &self.limits
    }
    fn access(&self) -> ClientAccess {
        ClientAccess::Full
    }
    fn paused(&self) -> Option<PausedCommands> {
        self.paused
    }
    fn has_time(&mut self, _: &'static Spec, _: &[&[u8]]) -> bool {
        true
    }
}

impl OwnData for Cores {
    fn runs(&self, core: CoreId) -> bool {
        core == CoreId(0) && self.overtaking.is_none()
    }
    fn waits(&mut self, _: KeyHash, _: &Request<'_>) -> bool {
        false
    }
    fn get(&mut self, hash: KeyHash, key: &[u8], protocol: Protocol, out: &mut Vec<u8>, _: bool) -> MemoryVerdict {
        let mut writer = Writer::new(protocol, out);
        match self.stores[0].get(hash, key, NOW) {
            Some(entry) => writer.bulk(entry.value),
            None => writer.null(),
        }
        MemoryVerdict::Granted
    }
    fn get_many<'k, K>(
        &mut self,
        keys: &[K],
        located: impl Fn(&K) -> (KeyHash, &'k [u8]),
        protocol: Protocol,
        out: &mut Vec<u8>,
        mut ended: impl FnMut(usize),
    ) -> usize {
        let last = keys.iter().map(located).position(|(hash, key)| {
            self.get(hash, key, protocol, out, false);
            ended(out.len());
            out.len() > self.limits.output_high_water
        });
        last.map_or(keys.len(), |last| last + 1)
    }
    fn set(&mut self, hash: KeyHash, key: &[u8], value: &[u8], out: &mut Vec<u8>) {
        self.stores[0].set(hash, key, value, 0, NOW).unwrap();
        out.extend_from_slice(b"+OK\r\n");
    }
    fn run(&mut self, spec: &'static Spec, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> bool {
        self.run_on(0, spec, args, protocol, out);
        false
    }
    fn finish_later(&mut self, _: u32) {}
    fn run_part(&mut self, call: &mut PartedCall, args: &[&[u8]], protocol: Protocol, out: &mut Vec<u8>) -> i64 {
        self.run_on(0, call.spec, args, protocol, out)
    }
    fn exec(&mut self, transaction: &[u8], protocol: Protocol, out: &mut Vec<u8>) {
        self.exec_on(0, transaction, protocol, out);
    }
    fn watch(&mut self, hash: KeyHash, key: &[u8]) -> WatchedState {
        self.stores[0].version(hash, key, NOW).into()
    }
}

impl KeyHints for Cores {
    fn prefetch_place(&self, _: KeyHash) {}
    fn prefetch_entry(&self, _: KeyHash) {}
    fn prefetch_collections(&self, _: &[KeyHash]) {}
}

impl OwnCopies for Cores {
    fn has_hot_copies(&self) -> bool {
        false
    }
    fn has_hot_copy(&self, _: KeyHash) -> bool {
        false
    }
    fn get_hot(&mut self, _: KeyHash, _: &[u8], _: Protocol, _: &mut Vec<u8>) -> bool {
        false
    }
    fn reads_copies(&self) -> bool {
        false
    }
    fn shows<'k>(&mut self, _: impl Iterator<Item = (KeyHash, &'k [u8])>) -> bool {
        false
    }
    fn need_of_read(&mut self, _: &'static Spec, _: &[&[u8]]) -> MemoryNeed {
        MemoryNeed::default()
    }
}

impl Dispatch for Cores {
    fn set_level(&mut self, _: u32) {}
    fn has_room(&self, to: CoreId) -> bool {
        self.lanes[to.index()].len() < self.room
    }
    fn send(&mut self, to: CoreId, hash: KeyHash, slot: u32, index: u32, request: Request<'_>) {
        let own = |args: &[&[u8]]| args.iter().map(|arg| arg.to_vec()).collect();
        let sent = match request {
            Request::Get(key) => Sent::Get(key.to_vec()),
            Request::Set(key, value, _) => Sent::Set(key.to_vec(), value.to_vec()),
            Request::Version(key) => Sent::Version(key.to_vec()),
            Request::Command(spec, args, Some(protocol)) => Sent::Command(spec, own(args), protocol),
            Request::Exec(packed, protocol) => Sent::Exec(packed.to_vec(), protocol),
            Request::Delete(_) | Request::Command(..) => panic!("a session asks for replies in its protocol"),
        };
        // GETs that were read ahead ask once for all.
        let is_near = self.lanes[to.index()].len() < self.room + super::AHEAD;
        let beyond = matches!(sent, Sent::Version(_)) || matches!(sent, Sent::Get(_)) && is_near;
        assert!(beyond || self.has_room(to), "the session asks whether there is room");
        self.lanes[to.index()].push_back((hash, slot, index, sent));
    }
    fn send_beyond(&mut self, to: CoreId, hash: KeyHash, slot: u32, request: Request<'_>) {
        let room = self.room;
        self.room = room.max(self.lanes[to.index()].len() + 1);
        self.send(to, hash, slot, 0, request);
        self.room = room;
    }
    fn send_get(&mut self, to: CoreId, hash: KeyHash, slot: u32, key: &[u8]) {
        self.send(to, hash, slot, 0, Request::Get(key));
    }
    fn start_task(&mut self, slot: u32, _: &Client, _: &'static Spec, _: &[&[u8]]) {
        // Only a further script comes behind another task.
        let is_task = |(_, _, _, sent): &_| matches!(sent, Sent::Node);
        assert!(self.lanes.iter().flatten().all(is_task), "a command of the node waits for those before it");
        self.lanes[0].push_back((KeyHash(0), slot, 0, Sent::Node));
    }
    fn block(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]]) {
        self.start_task(slot, client, spec, args);
    }
    fn needs_task(&self, _: &Client, _: &Spec) -> bool {
        false
    }
    fn begin_every(&mut self, _: &Client, spec: &'static Spec) -> Result<(), &'static str> {
        if spec.flags.contains(Flags::WRITE) { self.whole } else { Ok(()) }
    }
}

/// These cores have no sequence. The node is loose, so it splits the commands over several cores.
impl SequencedRuns for Cores {
    fn is_ahead_of_copies(&self) -> bool {
        false
    }
    fn may_hold(&self) -> bool {
        false
    }
    fn remote_part(&mut self, _: CoreId) -> &mut Batch {
        unreachable!("there is no sequencer")
    }

    fn sequencer(&self) -> crate::sequence::ClusterSequencer {
        crate::sequence::ClusterSequencer::Missing
    }

    fn primary_cores(&self) -> gridkv_engine::primary_cores::PrimaryCores {
        Default::default()
    }
    fn begin_run(&mut self) -> Option<FrameHead> {
        unreachable!("this node forms no runs")
    }
    fn sequenced_part(&mut self, _: CoreId, _: bool) -> &mut Batch {
        unreachable!("no run has begun")
    }
    fn send_run(&mut self, _: &crate::sequence::RunTerms) {}
    fn finish_long(&mut self, _: u32, _: (Vec<u8>, gridkv_engine::reply::LongReply)) {}
    fn has_time_in_run(&mut self, _: Option<Database>, _: &'static Spec, _: &[&[u8]]) -> bool {
        true
    }
    fn log_position(&mut self) -> u64 {
        0
    }
    fn is_logged(&self, _: u64) -> bool {
        true
    }
}

/// There is no interpreter, so each script comes back from its home.
impl DirectScripts for Cores {
    fn home_of(&mut self, _: &Client, _: &'static Spec, args: &[&[u8]]) -> Option<ScriptHome> {
        let hash = self.placement.keyspace().locate(args[command::script_keys(args).ok()?].first()?);
        let home = ScriptHome { core: self.placement.owner_of(hash), hash, name: [0; 40] };
        (self.sharing == ShardSharing::Alone).then_some(home)
    }
    fn run_script(
        &mut self,
        _: &Client,
        _: &ScriptHome,
        _: &'static Spec,
        _: &[&[u8]],
        _: &mut Vec<u8>,
    ) -> Result<(), ScriptTry> {
        Err(ScriptTry::default())
    }
    fn send_script(&mut self, (slot, _): (u32, bool), _: &Client, home: &ScriptHome, _: &Spec, args: &[&[u8]]) {
        self.lanes[home.core.index()].push_back((home.hash, slot, 0, Sent::Script(joined(args))));
    }
    fn retry_script(&mut self, slot: u32, client: &Client, spec: &'static Spec, args: &[&[u8]], _: ScriptTry) {
        self.start_task(slot, client, spec, args);
    }
}

/// Memory has no limit.
impl ReplyMemory for Cores {
    fn awaits_copies(&mut self, _: &Request<'_>) -> bool {
        false
    }
    fn awaits_buffer(&mut self, _: CoreId, _: KeyHash, _: usize) -> bool {
        false
    }
    fn awaits_tables(&mut self, _: ArgumentNeed) -> bool {
        false
    }
    fn kept_tables(&self) -> &KeptTables {
        self.stores[0].kept_tables()
    }
    fn has_patience(&self, _: &mut Option<gridkv_engine::Millis>) -> bool {
        true
    }
    fn name_request(&mut self, _: Option<RequestName>) {}
    fn need_of(&mut self, _: CoreId, _: KeyHash, _: &Request<'_>) -> MemoryNeed {
        MemoryNeed::default()
    }
    fn need_of_task(&mut self, _: &'static Spec, _: &[&[u8]]) -> MemoryNeed {
        MemoryNeed::default()
    }
    fn reserve(&mut self, _: MemoryNeed, _: bool) -> MemoryVerdict {
        MemoryVerdict::Granted
    }
    fn reserve_input(&mut self, _: MemoryNeed, _: bool) -> MemoryVerdict {
        MemoryVerdict::Granted
    }
    fn reserve_arrived(&mut self, _: MemoryNeed) -> Result<(), Box<str>> {
        Ok(())
    }
    fn is_short_of_memory(&self) -> bool {
        false
    }
}

/// Nobody listens.
impl Listeners for Cores {
    fn listen(&mut self, _: &Client, _: &Spec, _: &[&[u8]], _: &mut Vec<u8>) -> Result<Listening, String> {
        Err("ERR this core carries no messages".to_owned())
    }
    fn confirm_later(&mut self, _: u32) {}
    fn stop_listening(&mut self) {}
    fn publish(&mut self, _: &Spec, _: &[&[u8]]) -> Result<Option<usize>, String> {
        Ok(Some(0))
    }
    fn track(&mut self, _: &Spec, _: &[impl AsRef<[u8]>]) {}
    fn event_mark(&self) -> EventMark {
        EventMark::default()
    }
    fn end_tracked(&mut self, _: EventMark, _: bool) {}
    fn has_exception(&self) -> bool {
        false
    }
    fn renew_exception(&mut self) {}
    fn own_invalidations(&mut self, _: bool) -> Vec<Vec<u8>> {
        Vec::new()
    }
    fn is_monitored(&self) -> bool {
        false
    }
    fn show_to_monitors(&mut self, _: Database, _: &[&[u8]]) {}
}

impl NodeLogins for Cores {
    fn login(&mut self, user: &[u8], password: &[u8]) -> Option<Arc<SessionUser>> {
        let is_right = self.password.is_none_or(|known| known == password);
        let welcome = || Arc::new(SessionUser { id: 1, name: "default".into(), rights: Rights::all() });
        (user == b"default" && is_right).then(welcome)
    }
    fn users_version(&self) -> u64 {
        self.user.0
    }
    fn user(&self, _: Option<&SessionUser>) -> Option<Arc<SessionUser>> {
        self.user.1.clone()
    }
    fn refuse_later(&mut self, slot: u32, text: &'static str) {
        self.lanes[0].push_back((KeyHash(0), slot, 0, Sent::Refusal(text)));
    }
    fn needs_password(&self) -> bool {
        self.password.is_some()
    }
}

/// Only `ACL LOG` is kept.
impl CallAccounts for Cores {
    fn begin(&mut self, _: &'static Spec, _: &[&[u8]]) {}
    fn end(&mut self, _: &'static Spec, _: &[&[u8]], _: CallEnd<'_>) {}
    fn begin_parts(&mut self, spec: &'static Spec, _: &[&[u8]]) -> PartedCall {
        PartedCall { spec, is_sample: None, took: Duration::ZERO, shown: Vec::new() }
    }
    fn end_parts(&mut self, _: &PartedCall, _: CallEnd<'_>) {}
    fn refuse(&mut self, _: Option<CommandId>, _: &[u8]) {}
    fn deny(&mut self, _: &Client, refusal: AccessRefusal<'_>) {
        self.refused.push(String::from_utf8_lossy(refusal.object).into_owned());
    }
    fn refuses_parts(&self) -> bool {
        false
    }

    fn logs_all(&self) -> bool {
        false
    }
    fn note(&mut self, _: SessionNote<'_>) {}
}
