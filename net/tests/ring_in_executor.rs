//! The ring as a core drives it: a task of an executor that must never block, asleep on the ring's eventfd between
//! requests. A lost wake-up would hang the client, whose read has a deadline.

#![cfg(all(target_os = "linux", any(feature = "glommio", feature = "glommio-ng")))]

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use glommio::{LocalExecutorBuilder, Placement};
#[cfg(feature = "glommio-ng")]
use glommio_ng as glommio;
use gridkv_net::ring::{Ring, RingConfig, RingEvent};
use gridkv_net::signal::Signal;
use gridkv_net::sleeper::Sleeper;
use rustix::event::{EventfdFlags, eventfd};

#[test]
#[ignore = "needs io_uring"]
fn a_sleeping_core_is_woken_by_each_request() {
    static IS_ASLEEP: AtomicBool = AtomicBool::new(false);
    let (tell, told) = channel::<SocketAddr>();
    let core = LocalExecutorBuilder::new(Placement::Unbound)
        .io_memory(64 << 10)
        .spawn(move || async move {
            let mut ring = Ring::new(RingConfig::default()).unwrap();
            let (_, addr) = ring.listen("127.0.0.1:0".parse().unwrap(), 16).unwrap();
            tell.send(addr).unwrap();
            let sleeper = Sleeper::new(ring.wake_fd().try_clone_to_owned().unwrap());
            let (mut open, mut served, mut slept) = (true, 0, 0);
            while open || ring.has_work() {
                ring.turn(&mut |port, event| match event {
                    RingEvent::Data { conn, bytes } => {
                        served += bytes.len();
                        port.send(conn, bytes.to_vec()).unwrap();
                    }
                    RingEvent::Eof { conn } => port.close(conn),
                    RingEvent::Closed { .. } => open = false,
                    _ => {}
                })
                .unwrap();
                if ring.has_work() {
                    continue;
                }
                // No spinning: sleep whenever there is nothing to do.
                ring.set_wakeups(true);
                if open && !ring.has_work() {
                    slept += 1;
                    IS_ASLEEP.store(true, Ordering::SeqCst);
                    sleeper.sleep().await;
                    IS_ASLEEP.store(false, Ordering::SeqCst);
                }
                ring.set_wakeups(false);
            }
            (served, slept)
        })
        .unwrap();
    let mut client = TcpStream::connect(told.recv().unwrap()).unwrap();
    client.set_read_timeout(Some(Duration::from_secs(30))).unwrap();
    for round in 0..500u16 {
        // On one CPU, each request could otherwise be there before the core looks for work.
        while !IS_ASLEEP.load(Ordering::SeqCst) {
            std::thread::yield_now();
        }
        client.write_all(&round.to_le_bytes()).unwrap();
        let mut back = [0; 2];
        client.read_exact(&mut back).expect("the core woke up");
        assert_eq!(u16::from_le_bytes(back), round);
    }
    drop(client);
    let (served, slept) = core.join().unwrap();
    assert_eq!(served, 1000);
    assert!(slept >= 500);
}

/// A core waits for its siblings in two ways: briefly inside the ring, then in its executor.
#[test]
#[ignore = "needs io_uring"]
fn each_signal_of_another_thread_ends_a_nap_or_a_sleep() {
    const ROUNDS: u32 = 500;
    let alarm = eventfd(0, EventfdFlags::empty()).unwrap();
    let signal = Arc::new(Signal::new(alarm.try_clone().unwrap()));
    let [asked, answered] = [0, 0].map(|zero| Arc::new(AtomicU32::new(zero)));
    let (theirs, question, answer) = (signal.clone(), asked.clone(), answered.clone());
    let core = LocalExecutorBuilder::new(Placement::Unbound)
        .io_memory(64 << 10)
        .spawn(move || async move {
            let mut ring = Ring::new(RingConfig::default()).unwrap();
            ring.watch_alarm(alarm);
            let sleeper = Sleeper::new(ring.wake_fd().try_clone_to_owned().unwrap());
            let (mut seen, mut waits) = (0, 0);
            while seen < ROUNDS {
                ring.turn(&mut |_, event| unreachable!("nobody reads the alarm: {event:?}")).unwrap();
                theirs.announce_sleep();
                if question.load(Ordering::SeqCst) != seen {
                    seen += 1;
                    theirs.awake();
                    answer.store(seen, Ordering::SeqCst);
                    continue;
                }
                waits += 1;
                if seen % 2 == 0 {
                    ring.wait(None).unwrap();
                } else {
                    ring.set_wakeups(true);
                    if !ring.has_work() {
                        sleeper.sleep().await;
                    }
                    ring.set_wakeups(false);
                }
                theirs.awake();
            }
            waits
        })
        .unwrap();
    let deadline = Instant::now() + Duration::from_secs(30);
    for round in 1..=ROUNDS {
        asked.store(round, Ordering::SeqCst);
        signal.wake();
        while answered.load(Ordering::SeqCst) < round {
            assert!(Instant::now() < deadline, "signal {round} woke nobody");
            std::thread::yield_now();
        }
    }
    assert!(core.join().unwrap() > 0);
}
