//! Transports that an application brings.

use std::io;
use std::net::SocketAddr;
use std::sync::mpsc;
use std::time::{Duration, Instant};

use gridkv::GridKv;
use gridkv::config::Io;
use gridkv::transport::{
    PipeEvent, PipeId, Tcp, Transport, TransportFactory, TransportPort, TransportSecurity, TransportSetup,
};

use crate::support::{self, Scratch, new_secret, until};

/// A transport with this name that claims no protection.
struct Unprotected(&'static str);

impl TransportFactory for Unprotected {
    fn name(&self) -> &'static str {
        self.0
    }

    fn security(&self) -> TransportSecurity {
        TransportSecurity::Open
    }

    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        if self.0 == "broken" { Err(io::Error::other("no such device")) } else { Tcp::default().open(setup, port) }
    }
}

#[test]
fn a_custom_transport_must_fit_the_secret_have_a_name_and_open() {
    let folder = Scratch::new("custom");
    let secret = new_secret(&folder);
    let with = |name| {
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().shutdown_timeout(Duration::ZERO);
        builder.peer_listen(([127, 0, 0, 1], 0).into()).transport(Unprotected(name))
    };
    for (builder, why) in [
        (with("open").secret_file(&secret), "neither authenticates"),
        (with("tcp"), "cannot have the name"),
        (with("two words"), "cannot have the name"),
        (with("broken"), "no such device"),
    ] {
        let error = builder.start().expect_err(why).to_string();
        assert!(error.contains(why), "{error}");
    }
    with("open").start().unwrap();
    with("open").secret_file(&secret).insecure().start().unwrap();
}

/// A transport without pipes that wants a turn each millisecond, and tells when it got one.
#[derive(Clone)]
struct Ticking(mpsc::Sender<Instant>);

impl TransportFactory for Ticking {
    fn name(&self) -> &'static str {
        "ticking"
    }

    fn security(&self) -> TransportSecurity {
        TransportSecurity::Own
    }

    fn open(&self, _: &TransportSetup, _: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        Ok(Box::new(self.clone()))
    }
}

impl Transport for Ticking {
    fn local_port(&self) -> u16 {
        1
    }

    fn dial(&mut self, _: &mut TransportPort<'_>, _: SocketAddr) -> io::Result<PipeId> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn send(&mut self, _: &mut TransportPort<'_>, _: PipeId, _: Vec<u8>) {}

    fn close(&mut self, _: &mut TransportPort<'_>, _: PipeId) {}

    fn turn(&mut self, now: Instant, _: &mut TransportPort<'_>, _: &mut dyn FnMut(PipeEvent<'_>)) {
        let _ = self.0.send(now);
    }

    fn next_deadline(&self) -> Option<Instant> {
        Some(Instant::now() + Duration::from_millis(1))
    }
}

/// A core's own ticks come every 5 ms at best, which is too seldom for the timers of QUIC.
#[test]
fn the_deadline_of_a_transport_ends_the_sleep_of_its_core() {
    for io in [Io::Auto, Io::Poll] {
        let (ticks, turns) = mpsc::channel();
        let builder = GridKv::builder().cores("1").unwrap().shards(32).unwrap().io(io);
        let _node = builder.peer_listen(([127, 0, 0, 1], 0).into()).transport(Ticking(ticks)).start().unwrap();
        until("most turns are on time", || {
            let times: Vec<Instant> = (0..100).map(|_| turns.recv_timeout(support::PATIENCE).unwrap()).collect();
            (times.windows(2).filter(|two| two[1] - two[0] < Duration::from_millis(3)).count() > 60).then_some(())
        });
    }
}
