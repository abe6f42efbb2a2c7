//! One thread of load: a socket ring, its share of the connections, and a loop that polls during a run unless
//! `sleeps` is set.
//!
//! ```text
//!   turn ──► replies: popped off in_flight, latency noted ──► connections with room are ready
//!     ▲                                                                    │
//!     └── one send per ready connection ◄── requests copied from templates ◄┘
//! ```
//!
//! Closed loop: a connection sends `pipeline` requests at once, and the next batch when all are answered. So the
//! number of requests in flight is constant, and batches do not break up into single requests. Open loop: requests
//! become due by a schedule, whatever the server does. They are distributed over the connections with room, at
//! most `pipeline` on each, and their latency counts from when they were due.
//!
//! A run ends when all requests are answered. Closed loops with a time limit record nothing after their end. Open
//! loops record all requests that were due, because late replies are what they measure. A reply that is still
//! missing after a grace period counts as an error.
//!
//! No allocation per operation: queues and send buffers reach their size in the first rounds and keep it.
//!
//! Not here: the number of threads and their progress (`fleet`).

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use gridkv_net::ring::{ConnId, Io, Ring, RingConfig, RingEvent};
use gridkv_net::trust::TlsKeys;
use rand::Rng;
use rand::rngs::SmallRng;

use crate::figures::failure::RunFailure;
use crate::figures::interrupt;
use crate::load::distribution::KeyChooser;
use crate::load::pace::{Arrivals, Schedule};
use crate::load::random::seeded;
use crate::load::report::LoadReport;
use crate::load::requests::{RequestTemplates, command};
use crate::load::routes::SlotRoutes;
use crate::load::workload::{OperationKind, OperationMix};
use crate::servers::replies::{ReplyReader, ServerProtocol, ServerReply};

/// Time limits for connecting, and for a server that sends no replies although some are outstanding.
const CONNECT_PATIENCE: Duration = Duration::from_secs(10);
const REPLY_PATIENCE: Duration = Duration::from_secs(30);
/// Least time for which an open loop waits for late replies after its end. A long run waits as long as it took.
const GRACE: Duration = Duration::from_secs(5);
/// Most keys that wait for a connection to their place. Further ones are dropped.
const MOST_ELSEWHERE: usize = 4096;
/// The longest sleep. After it the thread checks for the end of the run and for an interrupt.
const REST: Duration = Duration::from_millis(20);

/// The part of a load that all threads share.
#[derive(Debug)]
pub(crate) struct SharedByWorkers {
    /// Never empty. Connections go to them in turn.
    pub(crate) addrs: Vec<SocketAddr>,
    /// The server of each key, if that matters.
    pub(crate) routes: Option<SlotRoutes>,
    pub(crate) protocol: ServerProtocol,
    pub(crate) requests: RequestTemplates,
    pub(crate) password: Option<String>,
    pub(crate) tls: Option<Arc<TlsKeys>>,
    /// Compare each value read with the one written.
    pub(crate) check: bool,
    /// Sleep when there is nothing to do. Open loops always poll.
    pub(crate) sleeps: bool,
    /// See [`LoadTarget::replicas`](super::fleet::LoadTarget::replicas).
    pub(crate) replicas: u8,
    pub(crate) waits_for_disks: bool,
    /// Number of keys before the first insert.
    pub(crate) keys: u64,
    /// The highest key written so far, plus one.
    pub(crate) newest: AtomicU64,
}

/// Operations done by one thread in the current run. The thread that shows progress reads it.
#[derive(Debug, Default)]
#[repr(align(128))]
pub(crate) struct OperationsDone(pub(crate) AtomicU64);

/// When a run ends.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum RunLimit {
    Time(Duration),
    /// Operations of this thread.
    Count(u64),
}

/// One run of one thread.
#[derive(Clone, Debug)]
pub(crate) struct WorkerJob {
    pub(crate) mix: OperationMix,
    pub(crate) chooser: KeyChooser,
    pub(crate) pipeline: usize,
    /// Requests per second of this thread; `None` is a closed loop.
    pub(crate) rate: Option<(f64, Arrivals)>,
    pub(crate) limit: RunLimit,
    pub(crate) random: SmallRng,
    /// Most requests that all threads together may have in flight. That many of the latest inserts may be
    /// unanswered, so reads do not use those keys.
    pub(crate) window: u64,
}

/// A request that waits for its reply.
#[derive(Clone, Copy, Debug)]
struct RequestInFlight {
    what: RequestPurpose,
    key: u64,
    /// The time when it was sent or, in an open loop, due.
    since: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum RequestPurpose {
    /// A whole operation.
    Op(OperationKind),
    /// The SET of a read-modify-write. Its GET is `Op(Kind::Rmw)`.
    RmwSet,
    /// A write that counts only with the `WAIT` behind it.
    Unconfirmed,
    /// The `WAIT` behind a batch of writes of that kind. Its `key` is their number.
    Wait(OperationKind),
    /// The password.
    Auth,
}

/// Operations with the same start and end: recorded together.
#[derive(Clone, Copy, Debug)]
struct EqualOperations {
    kind: OperationKind,
    since: u64,
    count: u64,
}

#[derive(Debug)]
struct LoadConnection {
    id: ConnId,
    addr: SocketAddr,
    /// The index of its server.
    place: usize,
    replies: ReplyReader,
    in_flight: VecDeque<RequestInFlight>,
    /// Keys whose GET was answered and whose SET is next, with the start of the operation.
    followups: VecDeque<(u64, u64)>,
    buf: Vec<u8>,
    sending: bool,
    queued: bool,
    connected: bool,
}

impl LoadConnection {
    fn room(&self, pipeline: usize) -> usize {
        pipeline.saturating_sub(self.in_flight.len())
    }
}

/// The connections of a thread and their state. Must stay on that thread.
pub(crate) struct LoadWorker {
    ring: Ring,
    state: WorkerState,
}

/// Everything except the ring, which is borrowed during a turn.
struct WorkerState {
    shared: Arc<SharedByWorkers>,
    done: Arc<OperationsDone>,
    clock: Instant,
    conns: Vec<LoadConnection>,
    /// Connections that may send.
    ready: VecDeque<u32>,
    /// Due times of requests that are not sent yet, oldest first. Only in open loops.
    due: VecDeque<u64>,
    /// For each place, keys that were chosen for a connection to another place.
    elsewhere: Vec<VecDeque<u64>>,
    in_flight: usize,
    followups: usize,
    connected: usize,
    job: WorkerJob,
    /// Number of operations that may still begin.
    left: u64,
    /// Whether new operations begin.
    issuing: bool,
    /// Whether replies are recorded.
    noting: bool,
    /// Number of finished operations, including errors.
    ended: u64,
    last_reply: u64,
    report: LoadReport,
    failure: Option<RunFailure>,
}

fn ns(duration: Duration) -> u64 {
    duration.as_nanos() as u64
}

impl LoadWorker {
    /// Opens these connections of the load and authenticates. Returns when all are established.
    pub(crate) fn connect(
        shared: Arc<SharedByWorkers>,
        done: Arc<OperationsDone>,
        which: Range<usize>,
    ) -> Result<LoadWorker, RunFailure> {
        let connections = which.len();
        let idle = WorkerJob {
            mix: OperationMix::only(OperationKind::Get),
            chooser: KeyChooser::Uniform { count: 1 },
            pipeline: 1,
            rate: None,
            limit: RunLimit::Count(0),
            random: seeded(0, 0),
            window: 0,
        };
        let mut ring = Ring::with_io(
            RingConfig { max_connections: connections.max(1) as u32, ..RingConfig::default() },
            Io::Auto,
        )?;
        let mut conns = Vec::with_capacity(connections);
        for (expected, number) in which.enumerate() {
            let place = number % shared.addrs.len();
            let addr = shared.addrs[place];
            let id = match &shared.tls {
                None => ring.port().connect(addr)?,
                Some(keys) => ring.port().connect_tls(addr, keys)?,
            };
            assert_eq!(id.index(), expected, "a fresh ring gives its places in order");
            let replies = ReplyReader::new(shared.protocol, shared.check);
            conns.push(LoadConnection {
                id,
                addr,
                place,
                replies,
                in_flight: VecDeque::new(),
                followups: VecDeque::new(),
                buf: Vec::new(),
                sending: false,
                queued: false,
                connected: false,
            });
        }
        let state = WorkerState {
            elsewhere: vec![VecDeque::new(); shared.addrs.len()],
            shared,
            done,
            clock: Instant::now(),
            conns,
            ready: VecDeque::new(),
            due: VecDeque::new(),
            in_flight: 0,
            followups: 0,
            connected: 0,
            job: idle,
            left: 0,
            issuing: false,
            noting: false,
            ended: 0,
            last_reply: 0,
            report: LoadReport::new(),
            failure: None,
        };
        let mut worker = LoadWorker { ring, state };
        worker.wait_until("accept all connections", |state| state.connected == connections)?;
        if let Some(password) = worker.state.shared.password.clone() {
            let now = worker.state.now();
            for index in 0..connections {
                command(&[b"AUTH", password.as_bytes()], &mut worker.state.conns[index].buf);
                worker.state.asked(index, RequestPurpose::Auth, 0, now);
                worker.state.send(&mut worker.ring, index)?;
            }
            worker.wait_until("answer AUTH", |state| state.in_flight == 0)?;
        }
        Ok(worker)
    }

    fn turn(&mut self) -> Result<usize, RunFailure> {
        let state = &mut self.state;
        let handled =
            self.ring.turn(&mut |_, event| state.on_event(event)).map_err(RunFailure::io("a turn of the ring"))?;
        match self.state.failure.take() {
            Some(failure) => Err(failure),
            None => Ok(handled),
        }
    }

    fn wait_until(&mut self, what: &'static str, done: impl Fn(&WorkerState) -> bool) -> Result<(), RunFailure> {
        let start = Instant::now();
        while !done(&self.state) {
            if self.turn()? == 0 {
                self.ring.wait(Some(Duration::from_millis(50))).map_err(RunFailure::io("waiting for the ring"))?;
            }
            if start.elapsed() > CONNECT_PATIENCE || interrupt::requested() {
                let seconds = start.elapsed().as_secs();
                return Err(RunFailure::Slow { addr: self.state.silent(), what, seconds });
            }
        }
        Ok(())
    }

    /// Runs a job to its end, or until an interrupt.
    pub(crate) fn run(&mut self, job: WorkerJob) -> Result<LoadReport, RunFailure> {
        let start = self.state.begin(job);
        let end = match self.state.job.limit {
            RunLimit::Time(length) => start + ns(length),
            RunLimit::Count(_) => u64::MAX,
        };
        let (open, grace) = match self.state.job.rate {
            Some(_) => (true, end.saturating_add(ns(GRACE).max(end.saturating_sub(start)))),
            None => (false, u64::MAX),
        };
        let mut schedule = self.state.job.rate.map(|(rate, arrivals)| {
            let random = seeded(self.state.job.random.next_u64(), 1);
            Schedule::new(rate, arrivals, start, random)
        });
        let mut before = start;
        let mut idle = 0;
        let mut noted_until = start;
        loop {
            let handled = self.turn()?;
            let state = &mut self.state;
            let now = state.now();
            let since_before = now - before;
            state.report.own_pause = state.report.own_pause.max(Duration::from_nanos(since_before));
            before = now;
            if now >= end && state.issuing && !open {
                state.issuing = false;
                state.noting = false;
                noted_until = now;
            }
            if let Some(schedule) = &mut schedule
                && state.issuing
            {
                state.take_due(schedule, now.min(end.saturating_sub(1)));
                if schedule.next_due() >= end {
                    state.issuing = false;
                }
            }
            let nothing_to_send =
                if open { state.due.is_empty() && state.followups == 0 } else { state.ready.is_empty() };
            match (nothing_to_send, open) {
                (false, true) => state.flush_open(&mut self.ring)?,
                (false, false) => state.flush_closed(&mut self.ring, now)?,
                (true, _) if handled == 0 => idle += since_before,
                (true, _) => {}
            }
            state.done.0.store(state.ended, Ordering::Relaxed);
            if state.left == 0 {
                state.issuing = false;
            }
            let rests = state.shared.sleeps && !open && nothing_to_send && handled == 0;
            if !state.issuing && state.in_flight == 0 && state.followups == 0 && state.due.is_empty() {
                break;
            }
            if interrupt::requested() {
                break;
            }
            if state.in_flight > 0 && now.saturating_sub(state.last_reply) > ns(REPLY_PATIENCE) {
                let seconds = REPLY_PATIENCE.as_secs();
                return Err(RunFailure::Slow { addr: state.silent(), what: "answer", seconds });
            }
            if rests {
                self.ring.wait(Some(REST)).map_err(RunFailure::io("waiting for the ring"))?;
                idle += self.state.now() - before;
                before = self.state.now();
                continue;
            }
            if now > grace {
                let missing = (state.in_flight + state.followups + state.due.len()) as u64;
                state.report.errors_by("UNANSWERED".into(), missing);
                break;
            }
        }
        let state = &mut self.state;
        if noted_until == start {
            // Everything was recorded, so the run lasted until its last reply.
            noted_until = if open && end != u64::MAX { end.max(state.last_reply) } else { state.last_reply };
        }
        let elapsed = Duration::from_nanos(noted_until.saturating_sub(start));
        let mut report = std::mem::replace(&mut state.report, LoadReport::new());
        report.elapsed = elapsed;
        report.busy = 1.0 - idle as f64 / before.saturating_sub(start).max(1) as f64;
        report.rate = report.operations() as f64 / elapsed.as_secs_f64().max(1e-9);
        Ok(report)
    }
}

impl WorkerState {
    #[inline]
    fn now(&self) -> u64 {
        self.clock.elapsed().as_nanos() as u64
    }

    /// Prepares a job. Returns its start time.
    fn begin(&mut self, job: WorkerJob) -> u64 {
        self.left = match job.limit {
            RunLimit::Time(_) => u64::MAX,
            RunLimit::Count(count) => count,
        };
        self.job = job;
        (self.issuing, self.noting, self.ended) = (self.left > 0, true, 0);
        self.report = LoadReport::new();
        self.due.clear();
        self.done.0.store(0, Ordering::Relaxed);
        for index in 0..self.conns.len() {
            self.make_ready(index);
        }
        let start = self.now();
        self.last_reply = start;
        start
    }

    fn on_event(&mut self, event: RingEvent<'_>) {
        match event {
            RingEvent::Connected { conn } => {
                self.connected += 1;
                self.conns[conn.index()].connected = true;
            }
            RingEvent::Data { conn, bytes } => self.on_data(conn.index(), bytes),
            RingEvent::Sent { conn, buf } => {
                let conn_state = &mut self.conns[conn.index()];
                conn_state.buf = buf;
                conn_state.sending = false;
                self.make_ready(conn.index());
            }
            RingEvent::Eof { conn } => {
                let addr = self.conns[conn.index()].addr;
                self.fail(RunFailure::HungUp { addr, reason: "it ended the connection".into() });
            }
            RingEvent::Closed { conn, error } => {
                let addr = self.conns[conn.index()].addr;
                let error = error.unwrap_or_else(|| std::io::ErrorKind::ConnectionAborted.into());
                self.fail(match self.conns[conn.index()].connected {
                    true => RunFailure::HungUp { addr, reason: error.to_string() },
                    false => RunFailure::Connect { addr, source: error },
                });
            }
            _ => {}
        }
    }

    /// A server with outstanding replies.
    fn silent(&self) -> SocketAddr {
        let owes = |conn: &&LoadConnection| !conn.connected || !conn.in_flight.is_empty();
        self.conns.iter().find(owes).map_or(self.shared.addrs[0], |conn| conn.addr)
    }

    /// Keeps the first failure; later ones are its consequences.
    fn fail(&mut self, failure: RunFailure) {
        self.failure.get_or_insert(failure);
    }

    fn on_data(&mut self, index: usize, bytes: &[u8]) {
        let now = self.now();
        let pause = Duration::from_nanos(now - self.last_reply.min(now));
        self.last_reply = now;
        if self.noting {
            self.report.longest_pause = self.report.longest_pause.max(pause);
        }
        let LoadConnection { replies, in_flight, followups, .. } = &mut self.conns[index];
        let mut streak = EqualOperations { kind: OperationKind::Get, since: 0, count: 0 };
        let mut unasked = false;
        let mut refused = None;
        let (report, noting, shared) = (&mut self.report, self.noting, &*self.shared);
        let (mut answered, mut ended, mut followed) = (0, 0, 0);
        let fed = replies.feed(bytes, &mut |reply| {
            let Some(asked) = in_flight.pop_front() else {
                // Servers with too many clients report that before the first request.
                match reply {
                    ServerReply::Error(text) => refused = Some(String::from_utf8_lossy(text).into_owned()),
                    _ => unasked = true,
                }
                return;
            };
            answered += 1;
            let mut reads = false;
            let kind = match asked.what {
                RequestPurpose::Auth => {
                    if let ServerReply::Error(text) = reply {
                        refused.get_or_insert_with(|| String::from_utf8_lossy(text).into_owned());
                    }
                    return;
                }
                RequestPurpose::Unconfirmed => {
                    if let (ServerReply::Error(text), true) = (reply, noting) {
                        report.error(text);
                    }
                    return;
                }
                RequestPurpose::Wait(kind) => {
                    ended += asked.key;
                    // Without a time limit, the only number that it returns is a sufficient one.
                    match reply {
                        ServerReply::Error(text) if noting => report.error(text),
                        _ if noting => report.record(kind, now.saturating_sub(asked.since), asked.key),
                        _ => {}
                    }
                    return;
                }
                RequestPurpose::Op(kind) => {
                    reads = matches!(kind, OperationKind::Get | OperationKind::Rmw);
                    kind
                }
                RequestPurpose::RmwSet => OperationKind::Rmw,
            };
            match reply {
                ServerReply::Error(text) => {
                    // That report may also come after the first request has left.
                    if text.starts_with(b"ERR max number of clients") {
                        refused = Some(String::from_utf8_lossy(text).into_owned());
                    }
                    ended += 1;
                    if noting {
                        report.error(text);
                    }
                    return;
                }
                ServerReply::Nil if reads && noting => report.misses += 1,
                ServerReply::Bulk(body) if reads && shared.check && noting => {
                    report.wrong += u64::from(body != shared.requests.expected(asked.key));
                }
                _ => {}
            }
            if asked.what == RequestPurpose::Op(OperationKind::Rmw) {
                followups.push_back((asked.key, asked.since));
                followed += 1;
                return;
            }
            ended += 1;
            if streak.kind == kind && streak.since == asked.since {
                streak.count += 1;
                return;
            }
            if noting && streak.count > 0 {
                report.record(streak.kind, now.saturating_sub(streak.since), streak.count);
            }
            streak = EqualOperations { kind, since: asked.since, count: 1 };
        });
        if noting && streak.count > 0 {
            report.record(streak.kind, now.saturating_sub(streak.since), streak.count);
        }
        self.in_flight -= answered;
        self.followups += followed;
        self.ended += ended;
        let addr = self.conns[index].addr;
        if let Err(malformed) = fed {
            self.fail(RunFailure::Malformed { addr, what: format!("{:?}", malformed.0) });
        }
        if unasked {
            self.fail(RunFailure::Malformed { addr, what: "a reply that nothing had asked for".into() });
        }
        if let Some(reply) = refused {
            self.fail(RunFailure::Refused { addr, reply });
        }
        self.make_ready(index);
    }

    /// Queues a connection if it can send something now.
    fn make_ready(&mut self, index: usize) {
        let open = self.job.rate.is_some();
        let conn = &mut self.conns[index];
        let room = match open {
            true => conn.in_flight.len() < self.job.pipeline,
            false => conn.in_flight.is_empty(),
        };
        if room && !conn.sending && !conn.queued && (self.issuing || !conn.followups.is_empty() || open) {
            conn.queued = true;
            self.ready.push_back(index as u32);
        }
    }

    fn asked(&mut self, index: usize, what: RequestPurpose, key: u64, since: u64) {
        self.conns[index].in_flight.push_back(RequestInFlight { what, key, since });
        self.in_flight += 1;
    }

    /// Queues requests that became due, up to the number that can be sent.
    fn take_due(&mut self, schedule: &mut Schedule, now: u64) {
        let most = self.conns.len() * self.job.pipeline;
        while self.due.len() < most && self.left > 0 {
            let Some(due) = schedule.take(now) else { break };
            self.due.push_back(due);
            self.left -= 1;
        }
    }

    /// Sends a batch on each connection whose last one is answered.
    fn flush_closed(&mut self, ring: &mut Ring, now: u64) -> Result<(), RunFailure> {
        while let Some(index) = self.ready.pop_front() {
            let index = index as usize;
            self.conns[index].queued = false;
            if self.conns[index].sending || !self.conns[index].in_flight.is_empty() {
                continue;
            }
            self.follow_up(index);
            if self.issuing {
                for _ in 0..self.conns[index].room(self.job.pipeline) {
                    if self.left == 0 {
                        break;
                    }
                    self.left -= 1;
                    self.issue(index, now);
                }
            }
            if self.shared.replicas > 0 && !self.job.mix.has(OperationKind::Get) {
                self.wait_for_replicas(index, now);
            }
            self.send(ring, index)?;
        }
        Ok(())
    }

    /// Ends a batch of equal writes with `WAIT`.
    fn wait_for_replicas(&mut self, index: usize, since: u64) {
        let conn = &mut self.conns[index];
        let Some(RequestPurpose::Op(kind)) = conn.in_flight.front().map(|asked| asked.what) else { return };
        conn.in_flight.iter_mut().for_each(|asked| asked.what = RequestPurpose::Unconfirmed);
        let mut digits = itoa::Buffer::new();
        let replicas = digits.format(self.shared.replicas).as_bytes();
        match self.shared.waits_for_disks {
            true => command(&[b"WAITAOF", b"1", replicas, b"0"], &mut conn.buf),
            false => command(&[b"WAIT", replicas, b"0"], &mut conn.buf),
        }
        let writes = conn.in_flight.len() as u64;
        self.asked(index, RequestPurpose::Wait(kind), writes, since);
    }

    /// Distributes due requests over the connections with room.
    fn flush_open(&mut self, ring: &mut Ring) -> Result<(), RunFailure> {
        let mut candidates = self.ready.len();
        while candidates > 0 && (!self.due.is_empty() || self.followups > 0) {
            let share = self.due.len().div_ceil(candidates);
            candidates -= 1;
            let index = self.ready.pop_front().expect("as many as were counted") as usize;
            let conn = &mut self.conns[index];
            conn.queued = false;
            if conn.sending {
                continue;
            }
            self.follow_up(index);
            for _ in 0..self.conns[index].room(self.job.pipeline).min(share) {
                let Some(due) = self.due.pop_front() else { break };
                self.issue(index, due);
            }
            if self.conns[index].buf.is_empty() {
                self.make_ready(index);
            }
            self.send(ring, index)?;
        }
        Ok(())
    }

    /// Writes the SETs of read-modify-writes whose GET was answered.
    fn follow_up(&mut self, index: usize) {
        while let Some((key, since)) = self.conns[index].followups.pop_front() {
            self.followups -= 1;
            self.shared.requests.set(key, &mut self.conns[index].buf);
            self.asked(index, RequestPurpose::RmwSet, key, since);
        }
    }

    /// Writes a new operation.
    #[inline]
    fn issue(&mut self, index: usize, since: u64) {
        let kind = self.job.mix.next(&mut self.job.random);
        let key = match kind {
            OperationKind::Insert => self.shared.newest.fetch_add(1, Ordering::Relaxed),
            _ => self.choose(index),
        };
        let requests = &self.shared.requests;
        let buf = &mut self.conns[index].buf;
        match kind {
            OperationKind::Get | OperationKind::Rmw => requests.get(key, buf),
            OperationKind::Set | OperationKind::Insert => requests.set(key, buf),
            OperationKind::Del => requests.del(key, buf),
            OperationKind::Incr => requests.incr(key, buf),
        }
        self.asked(index, RequestPurpose::Op(kind), key, since);
    }

    /// Chooses a key for a connection: any key, or one that belongs to its place.
    #[inline]
    fn choose(&mut self, index: usize) -> u64 {
        let newest = self.shared.newest.load(Ordering::Relaxed);
        let answered = newest.saturating_sub(self.job.window).max(self.shared.keys);
        let Some(routes) = &self.shared.routes else { return self.job.chooser.next(&mut self.job.random, answered) };
        let here = self.conns[index].place;
        if let Some(key) = self.elsewhere[here].pop_front() {
            return key;
        }
        let mut tries = 0;
        loop {
            let key = self.job.chooser.next(&mut self.job.random, answered);
            tries += 1;
            let place = routes.place(key);
            // Initial writes go in key order, each key once, to any place. If there are few keys, possibly none
            // belongs here.
            let is_any = matches!(self.job.chooser, KeyChooser::Sequential { .. }) || tries > MOST_ELSEWHERE;
            if place == here || is_any {
                return key;
            }
            if self.elsewhere[place].len() < MOST_ELSEWHERE {
                self.elsewhere[place].push_back(key);
            }
        }
    }

    /// Sends the pending bytes of a connection, if there are any.
    fn send(&mut self, ring: &mut Ring, index: usize) -> Result<(), RunFailure> {
        let conn = &mut self.conns[index];
        if conn.buf.is_empty() {
            return Ok(());
        }
        if self.in_flight == conn.in_flight.len() {
            // No reply was expected before this, so a pause of the server cannot have begun earlier.
            self.last_reply = self.clock.elapsed().as_nanos() as u64;
        }
        conn.sending = true;
        match ring.port().send(conn.id, std::mem::take(&mut conn.buf)) {
            Ok(()) => Ok(()),
            Err(_) => Err(RunFailure::HungUp { addr: conn.addr, reason: "it is gone".into() }),
        }
    }
}
