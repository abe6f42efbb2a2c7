//! A few cores on one thread, each with a ring and the transport under test, and the verbs of the checks.
//!
//! Usually each core gets a turn in every step, due or not. So a missing wake-up fails only the check for it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::ledger::{PipeLedger, PipeLife, PipeRecord};
use crate::ring::{Io, Ring, RingConfig};
use crate::transport::{HostedTransport, PipeEvent, PipeId, TransportFactory, TransportSetup};
use crate::trust::{ClusterSecret, TlsKeys};

/// The pause after a step in which no core had work.
const NAP: Duration = Duration::from_micros(200);

/// The error says what went wrong.
pub(crate) type CheckOutcome<T = ()> = Result<T, String>;

/// What a check runs on.
#[derive(Clone)]
pub(crate) struct RigPlan {
    pub(crate) factory: Arc<dyn TransportFactory>,
    pub(crate) io: Io,
    pub(crate) secret: Option<ClusterSecret>,
    /// Every wait fails at this time.
    pub(crate) until: Instant,
}

impl RigPlan {
    pub(crate) fn rig(&self, cores: u16) -> CheckOutcome<TransportRig> {
        let cores = (0..cores).map(|number| self.core(number, 0)).collect::<CheckOutcome<_>>()?;
        Ok(TransportRig { plan: self.clone(), cores, pace: RigPace::Eager, last_tag: 0 })
    }

    pub(super) fn core(&self, number: u16, port: u16) -> CheckOutcome<RigCore> {
        let config = RingConfig { entries: 256, buffers: 32, ..RingConfig::default() };
        let mut ring = Ring::with_io(config, self.io).map_err(|error| error.to_string())?;
        let keys = self.secret.as_ref().map(ClusterSecret::link_keys).transpose().map_err(|error| error.problem)?;
        let keys = keys.map(|keys| Arc::new(TlsKeys::new(keys)));
        let setup = TransportSetup::new(number, (Ipv4Addr::LOCALHOST, port).into(), keys);
        let hosted = HostedTransport::open(&*self.factory, &setup, &mut ring.port());
        let hosted = hosted.map_err(|error| format!("it does not open at port {port}: {error}"))?;
        Ok(RigCore { hosted, ring, ledger: PipeLedger::default(), is_stalled: false })
    }
}

pub(super) struct RigCore {
    pub(super) hosted: HostedTransport,
    pub(super) ring: Ring,
    pub(super) ledger: PipeLedger,
    /// It gets no turns.
    pub(super) is_stalled: bool,
}

impl RigCore {
    /// Returns whether the transport's turn was due, or had an event.
    fn turn(&mut self, pace: RigPace) -> CheckOutcome<bool> {
        let RigCore { hosted, ring, ledger, .. } = self;
        let (mut outcome, mut has_events) = (Ok(()), false);
        let mut on = |event: PipeEvent<'_>| {
            has_events = true;
            if outcome.is_ok() {
                outcome = ledger.on_event(event);
            }
        };
        let turned = ring.turn(&mut |port, event| {
            if hosted.owns(&event) {
                hosted.on_ring(port, event).into_iter().for_each(&mut on);
            }
        });
        turned.map_err(|error| error.to_string())?;
        let port = &mut ring.port();
        let was_due = hosted.turn(Instant::now(), port, &mut on);
        if !was_due && pace == RigPace::Eager {
            hosted.enter(port);
            hosted.turn(Instant::now(), port, &mut on);
        }
        for (pipe, record) in &mut ledger.pipes {
            record.next_send().into_iter().for_each(|bytes| hosted.send(port, *pipe, bytes));
        }
        hosted.flush(port);
        ring.submit().map_err(|error| error.to_string())?;
        outcome.map(|()| was_due || has_events)
    }

    fn sleep(&mut self, until: Instant) -> CheckOutcome {
        if self.hosted.has_work() {
            return Ok(());
        }
        let until = self.hosted.next_deadline().map_or(until, |due| due.min(until));
        self.ring.wait(Some(until.saturating_duration_since(Instant::now()))).map_err(|error| error.to_string())
    }
}

/// When the cores of a rig get a turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RigPace {
    Eager,
    WhenDue,
    /// The same, and the only core sleeps in its ring meanwhile.
    Sleeping,
}

/// One end of a pipe.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RigEnd {
    pub(super) core: usize,
    pub(super) pipe: PipeId,
}

pub(crate) struct TransportRig {
    pub(crate) plan: RigPlan,
    pub(super) cores: Vec<RigCore>,
    pub(super) pace: RigPace,
    last_tag: u8,
}

impl TransportRig {
    pub(crate) fn address(&self, core: usize) -> SocketAddr {
        (Ipv4Addr::LOCALHOST, self.cores[core].hosted.local_port()).into()
    }

    pub(crate) fn change_secret(&self, core: usize, secret: &ClusterSecret) -> CheckOutcome {
        let keys = self.cores[core].hosted.held.keys.as_ref().expect("the plan has a secret");
        secret.link_keys().map(|new| keys.replace(new)).map_err(|error| error.problem)
    }

    pub(crate) fn pipe(&self, end: RigEnd) -> &PipeRecord {
        &self.cores[end.core].ledger.pipes[&end.pipe]
    }

    pub(super) fn pipe_mut(&mut self, end: RigEnd) -> &mut PipeRecord {
        self.cores[end.core].ledger.pipes.get_mut(&end.pipe).expect("a ledger forgets no pipe")
    }

    /// All ends that the cores ever had.
    pub(super) fn ends(&self) -> impl Iterator<Item = RigEnd> + '_ {
        let cores = self.cores.iter().enumerate();
        cores.flat_map(|(core, own)| own.ledger.pipes.keys().map(move |&pipe| RigEnd { core, pipe }))
    }

    /// The open end that has heard the first byte of a dialled one.
    pub(crate) fn other_end(&self, near: RigEnd) -> Option<RigEnd> {
        let tag = self.pipe(near).tag.map(|tag| !tag);
        self.ends().find(|end| self.pipe(*end).tag == tag && self.pipe(*end).life == PipeLife::Open)
    }

    pub(crate) fn has_delivered(&self, from: RigEnd, to: RigEnd) -> bool {
        let from = self.pipe(from);
        from.planned.is_empty() && !from.is_sending && from.sent == self.pipe(to).heard
    }

    /// Begins a pipe, which sends one byte as soon as it can.
    pub(crate) fn dial(&mut self, core: usize, to: SocketAddr) -> CheckOutcome<RigEnd> {
        self.try_dial(core, to)?.map_err(|error| format!("a dial fails: {error}"))
    }

    /// The same for a dial that the transport may refuse.
    pub(super) fn try_dial(&mut self, core: usize, to: SocketAddr) -> CheckOutcome<std::io::Result<RigEnd>> {
        let RigCore { hosted, ring, ledger, .. } = &mut self.cores[core];
        let dialled = hosted.dial(&mut ring.port(), to).map(|pipe| RigEnd { core, pipe });
        if let Ok(end) = dialled {
            self.last_tag = (self.last_tag + 1) % 128;
            ledger.add(end.pipe, PipeLife::Dialled, Some(self.last_tag))?;
            self.send(end, [1]);
        }
        Ok(dialled)
    }

    /// Makes so many pipes at once, and returns the dialled and the accepted end of each.
    pub(super) fn join_many(&mut self, from: usize, to: usize, count: usize) -> CheckOutcome<Vec<[RigEnd; 2]>> {
        let dialled: Vec<_> = (0..count).map(|_| self.dial(from, self.address(to))).collect::<CheckOutcome<_>>()?;
        let joined = |near| {
            self.while_open(&[near], "the first byte of a new pipe", |rig| rig.other_end(near).is_some())?;
            match self.other_end(near).expect("just found") {
                far if far.core == to => Ok([near, far]),
                far => Err(format!("a pipe to core {to} has arrived at core {}", far.core)),
            }
        };
        dialled.into_iter().map(joined).collect()
    }

    pub(super) fn join(&mut self, from: usize, to: usize) -> CheckOutcome<[RigEnd; 2]> {
        self.join_many(from, to, 1).map(|pipes| pipes[0])
    }

    /// Plans sends of these lengths.
    pub(crate) fn send(&mut self, end: RigEnd, lengths: impl IntoIterator<Item = usize>) {
        self.pipe_mut(end).planned.extend(lengths);
    }

    /// Sends these lengths both ways, and waits until all that was planned has arrived.
    pub(super) fn exchange(&mut self, ends @ [near, far]: [RigEnd; 2], lengths: &[usize]) -> CheckOutcome {
        ends.into_iter().for_each(|end| self.send(end, lengths.iter().copied()));
        let is_done = |rig: &Self| rig.has_delivered(near, far) && rig.has_delivered(far, near);
        self.while_open(&ends, "all bytes, and a Sent for each send", is_done)
    }

    pub(crate) fn close(&mut self, end: RigEnd) {
        if self.pipe(end).life != PipeLife::Closed {
            self.pipe_mut(end).life = PipeLife::Closing;
        }
        let RigCore { hosted, ring, .. } = &mut self.cores[end.core];
        hosted.close(&mut ring.port(), end.pipe);
    }

    /// Gives each core that runs a turn. Returns whether one of them had work.
    fn step(&mut self) -> CheckOutcome<bool> {
        let mut running = self.cores.iter_mut().filter(|core| !core.is_stalled);
        running.try_fold(false, |had_work, core| Ok(core.turn(self.pace)? || had_work))
    }

    /// Takes so many steps, at least a millisecond apart. Returns how many of them had work.
    pub(super) fn linger(&mut self, steps: usize) -> CheckOutcome<usize> {
        let step = |_| {
            std::thread::sleep(Duration::from_millis(1));
            self.step().map(usize::from)
        };
        (0..steps).map(step).sum()
    }

    /// Fails if the time for the check is over.
    pub(super) fn may_wait_for(&self, what: &str) -> CheckOutcome {
        if Instant::now() < self.plan.until { Ok(()) } else { Err(format!("waited in vain for {what}")) }
    }

    pub(crate) fn until(&mut self, what: &str, mut is_done: impl FnMut(&Self) -> bool) -> CheckOutcome {
        loop {
            let had_work = self.step()?;
            if is_done(self) {
                return Ok(());
            }
            match self.pace {
                RigPace::Sleeping => self.cores[0].sleep(self.plan.until)?,
                _ if had_work => {}
                _ => std::thread::sleep(NAP),
            }
            self.may_wait_for(what)?;
        }
    }

    /// As [`TransportRig::until`], but fails as soon as one of `ends` closes.
    pub(super) fn while_open(&mut self, ends: &[RigEnd], what: &str, is_done: impl Fn(&Self) -> bool) -> CheckOutcome {
        let closed = |rig: &Self| ends.iter().copied().find(|end| rig.pipe(*end).life == PipeLife::Closed);
        self.until(what, |rig| is_done(rig) || closed(rig).is_some())?;
        let why = closed(self).map(|end| &self.pipe(end).error);
        why.map_or(Ok(()), |error| Err(format!("a pipe has closed by itself, with the error {error:?}")))
    }

    pub(crate) fn until_closed(&mut self, ends: &[RigEnd]) -> CheckOutcome {
        self.until("Closed", |rig| ends.iter().all(|end| rig.pipe(*end).life == PipeLife::Closed))
    }
}
