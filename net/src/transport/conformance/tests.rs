//! TCP passes the suite. TCP with one flaw passes all checks before the one for that flaw, and fails there.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::net::SocketAddr;

use super::ConformanceCheck::*;
use super::*;
use crate::transport::{PipeEvent, PipeId, Tcp, Transport, TransportPort, TransportSetup};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Flaw {
    Reorders,
    Blocks,
    CutsLongSends,
    RemembersOneCore,
    QueuesWithoutBound,
    ClosesTwice,
    NeverReportsClosed,
    ClosesAnotherPipe,
    PanicsWhenRefused,
    ForgetsItsDeadline,
    Polls,
    KeepsDescriptors,
    IgnoresTheSecret,
    IsNeverOutdated,
}

impl TransportFactory for Flaw {
    fn name(&self) -> &'static str {
        "flawed"
    }

    fn security(&self) -> TransportSecurity {
        match self {
            Flaw::IgnoresTheSecret | Flaw::IsNeverOutdated => TransportSecurity::NeedsSecret,
            _ => TransportSecurity::Open,
        }
    }

    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        let local_port = self.with_port(port, |port| port.listen(setup.listen))?.port();
        let (dialled, events, queues, files) = Default::default();
        Ok(Box::new(Flawed { flaw: *self, local_port, dialled, events, queues, files, turns: 0 }))
    }
}

impl Flaw {
    fn with_port<T>(self, port: &mut TransportPort<'_>, act: impl FnOnce(&mut TransportPort<'_>) -> T) -> T {
        let keys = port.held.keys.clone();
        port.held.keys.take_if(|_| self == Flaw::IgnoresTheSecret);
        let result = act(port);
        port.held.keys = keys;
        result
    }
}

struct Flawed {
    flaw: Flaw,
    local_port: u16,
    dialled: Vec<(SocketAddr, PipeId)>,
    /// For a later turn, and the turns since the last of them.
    events: Vec<PipeEvent<'static>>,
    turns: usize,
    /// The bytes behind a send in progress.
    queues: BTreeMap<PipeId, Vec<u8>>,
    files: Vec<File>,
}

impl Transport for Flawed {
    fn local_port(&self) -> u16 {
        self.local_port
    }

    fn dial(&mut self, port: &mut TransportPort<'_>, mut to: SocketAddr) -> io::Result<PipeId> {
        match (self.flaw, self.dialled.first()) {
            (Flaw::RemembersOneCore, Some((first, _))) => to = *first,
            (Flaw::KeepsDescriptors, _) => self.files.push(File::open("/dev/null")?),
            (Flaw::Blocks, _) => std::thread::sleep(PATIENCE),
            _ => {}
        }
        self.flaw.with_port(port, |port| port.connect(to)).inspect(|pipe| self.dialled.push((to, *pipe)))
    }

    fn send(&mut self, port: &mut TransportPort<'_>, pipe: PipeId, mut bytes: Vec<u8>) {
        match self.flaw {
            Flaw::Reorders if bytes.len() == 150 => bytes.rotate_left(75),
            Flaw::CutsLongSends => bytes.truncate(1 << 20),
            Flaw::QueuesWithoutBound => {
                self.events.push(PipeEvent::Sent { pipe, buf: Vec::new() });
                if let Some(queue) = self.queues.get_mut(&pipe) {
                    return queue.append(&mut bytes);
                }
                self.queues.insert(pipe, Vec::new());
            }
            _ => {}
        }
        port.send(pipe, bytes);
    }

    fn close(&mut self, port: &mut TransportPort<'_>, pipe: PipeId) {
        match (self.flaw, self.dialled.last()) {
            (Flaw::ClosesAnotherPipe, Some((_, last))) if port.conn(pipe).is_none() => port.close(*last),
            _ => port.close(pipe),
        }
    }

    fn turn(&mut self, _: Instant, _: &mut TransportPort<'_>, on: &mut dyn FnMut(PipeEvent<'_>)) {
        self.turns += 1;
        if self.flaw != Flaw::ForgetsItsDeadline || self.turns > 3 {
            self.events.drain(..).for_each(on);
        }
    }

    fn next_deadline(&self) -> Option<Instant> {
        (self.flaw == Flaw::Polls).then(|| Instant::now() + Duration::from_millis(1))
    }

    fn on_stream<'a>(&mut self, port: &mut TransportPort<'_>, event: PipeEvent<'a>) -> Option<PipeEvent<'a>> {
        match (self.flaw, &event) {
            (Flaw::QueuesWithoutBound, &PipeEvent::Sent { pipe, .. }) => {
                port.send(pipe, self.queues.remove(&pipe).filter(|queue| !queue.is_empty())?);
                self.queues.insert(pipe, Vec::new());
                None
            }
            (Flaw::ClosesTwice | Flaw::ForgetsItsDeadline, &PipeEvent::Closed { pipe, .. }) => {
                self.events.push(PipeEvent::Closed { pipe, error: None });
                self.turns = 0;
                (self.flaw == Flaw::ClosesTwice).then_some(event)
            }
            (Flaw::NeverReportsClosed, PipeEvent::Closed { .. }) => None,
            (Flaw::PanicsWhenRefused, PipeEvent::Closed { error: Some(error), .. }) => {
                assert_ne!(error.kind(), io::ErrorKind::ConnectionRefused);
                Some(event)
            }
            _ => Some(event),
        }
    }
}

#[test]
fn tcp_conforms_without_and_with_tls() {
    run(Tcp::default()).unwrap();
}

#[test]
fn each_flaw_fails_the_check_that_is_meant_for_it() {
    const IN_VAIN: &str = "waited in vain";
    let flaws = [
        (Flaw::Reorders, Order, "not the one that was sent"),
        (Flaw::Blocks, Order, "blocks"),
        (Flaw::CutsLongSends, Splits, "not the one that was sent"),
        (Flaw::RemembersOneCore, RightCore, "a pipe to core 2 has arrived at core 1"),
        (Flaw::QueuesWithoutBound, StalledReader, "128 MiB"),
        (Flaw::ClosesTwice, Closing, "Closed came for a pipe that is Closed"),
        (Flaw::NeverReportsClosed, Closing, IN_VAIN),
        (Flaw::ClosesAnotherPipe, StaleIds, "closed by itself"),
        (Flaw::PanicsWhenRefused, DeadPeer, "panicked"),
        (Flaw::ForgetsItsDeadline, Waking, IN_VAIN),
        (Flaw::Polls, Resting, IN_VAIN),
        (Flaw::KeepsDescriptors, Leaks, "descriptors"),
        (Flaw::IgnoresTheSecret, Strangers, "different secrets"),
        (Flaw::IsNeverOutdated, Rotation, "is not outdated"),
    ];
    assert!(checks::ALL.iter().all(|(check, _)| flaws.iter().any(|(_, meant, _)| meant == check)));
    for (flaw, meant, words) in flaws {
        let runs_out = |check| check == meant && [IN_VAIN, "blocks"].contains(&words);
        let patience = |check| if runs_out(check) { Duration::from_millis(700) } else { PATIENCE };
        let failure = run_within(Arc::new(flaw), patience).expect_err(&format!("{flaw:?} passes"));
        assert!(failure.check == meant && failure.problem.contains(words), "{flaw:?}: {failure}");
    }
}
