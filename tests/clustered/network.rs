//! A network between nodes of one core, in which a test can cut links while the nodes run and serve clients.
//!
//! Each node advertises an address of the network, which forwards TCP and UDP to the node's own. A cut drops datagrams
//! and holds back the bytes of connections, as a dead switch does. It needs no privileges: the greeting tells which
//! node has made a connection.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use gridkv_net::peer::{HELLO_LEN, Hello, frame_len};

use crate::support::free_peer_address;

/// The links that are cut: the places of their ends.
type Cut = Arc<Mutex<Vec<[usize; 2]>>>;

/// The first frame of a connection, aligned so that it can be read in place.
#[repr(align(8))]
struct Greeting([u8; frame_len(HELLO_LEN)]);

pub(crate) struct Network {
    /// The address that each node must advertise.
    pub(crate) advertised: Vec<String>,
    cut: Cut,
}

impl Network {
    /// For nodes that listen for peers at these addresses.
    pub(crate) fn between(own: Vec<SocketAddr>) -> Network {
        let (outer, cut) = (Vec::from_iter(own.iter().map(|_| free_peer_address())), Cut::default());
        let sockets = Arc::new(Vec::from_iter(outer.iter().map(|address| UdpSocket::bind(address).unwrap())));
        for (to, address) in outer.iter().enumerate() {
            let (listener, target, tcp_cut) = (TcpListener::bind(address).unwrap(), own[to], cut.clone());
            let dialers = outer.clone();
            thread::spawn(move || {
                for near in listener.incoming().flatten() {
                    let (dialers, cut) = (dialers.clone(), tcp_cut.clone());
                    thread::spawn(move || connect(near, to, target, &dialers, &cut));
                }
            });
            let (sockets, own, cut) = (sockets.clone(), own.clone(), cut.clone());
            thread::spawn(move || {
                let mut packet = vec![0; 1 << 16];
                while let Ok((len, sender)) = sockets[to].recv_from(&mut packet) {
                    let Some(from) = own.iter().position(|address| *address == sender) else { continue };
                    if !is_cut(&cut, [from, to]) {
                        let _ = sockets[from].send_to(&packet[..len], target);
                    }
                }
            });
        }
        Network { advertised: outer.iter().map(ToString::to_string).collect(), cut }
    }

    pub(crate) fn cut_off(&self, at: usize) {
        (0..self.advertised.len()).for_each(|other| self.cut(at, other));
    }

    pub(crate) fn cut(&self, one: usize, other: usize) {
        self.cut.lock().unwrap().extend([[one, other], [other, one]]);
    }

    pub(crate) fn heal(&self) {
        self.cut.lock().unwrap().clear();
    }
}

/// Forwards a connection to the node at the place `to`.
fn connect(mut near: TcpStream, to: usize, target: SocketAddr, outer: &[SocketAddr], cut: &Cut) -> Option<()> {
    let mut greeting = Greeting([0; frame_len(HELLO_LEN)]);
    near.read_exact(&mut greeting.0).ok()?;
    let dialer = Hello::decode(&greeting.0[frame_len(0)..]).unwrap().from.peer;
    let ends = [outer.iter().position(|address| *address == dialer).unwrap(), to];
    let far = TcpStream::connect(target).ok()?;
    let (back, back_cut) = ((far.try_clone().unwrap(), near.try_clone().unwrap()), cut.clone());
    thread::spawn(move || forward(back.0, back.1, ends, &back_cut));
    forward(greeting.0.chain(near), far, ends, cut);
    Some(())
}

fn forward(mut from: impl Read, mut into: TcpStream, ends: [usize; 2], cut: &Cut) {
    let mut bytes = vec![0; 1 << 16];
    let _ = into.set_nodelay(true);
    loop {
        let len = from.read(&mut bytes).unwrap_or(0);
        while is_cut(cut, ends) {
            thread::sleep(Duration::from_millis(20));
        }
        if len == 0 || into.write_all(&bytes[..len]).is_err() {
            let _ = into.shutdown(Shutdown::Both);
            return;
        }
    }
}

fn is_cut(cut: &Cut, ends: [usize; 2]) -> bool {
    cut.lock().unwrap().contains(&ends)
}
