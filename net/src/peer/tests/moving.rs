//! Links that move to another transport: here a second TCP, with a port for each core.

use super::*;
use crate::transport::{Transport, TransportFactory, TransportPort, TransportSecurity, TransportSetup};

struct Named(&'static str);

impl TransportFactory for Named {
    fn name(&self) -> &'static str {
        self.0
    }

    fn security(&self) -> TransportSecurity {
        Tcp::default().security()
    }

    fn open(&self, setup: &TransportSetup, port: &mut TransportPort<'_>) -> io::Result<Box<dyn Transport>> {
        Tcp::default().open(setup, port)
    }
}

impl Core {
    fn choosing(mut self, name: &'static str) -> Core {
        self.links.choose(&mut self.ring.port(), &Named(name), "127.0.0.1:0".parse().unwrap()).unwrap();
        self
    }

    fn is_on(&self, transport: &str) -> bool {
        self.links.carriers().map(|link| link.transport).eq([transport])
    }

    fn problem(&self) -> Option<String> {
        self.links.carriers().find_map(|link| link.problem)
    }

    fn is_down(&self) -> bool {
        self.event(|event| matches!(event, LinkEvent::Down { .. }))
    }

    fn second_address(&self) -> SocketAddr {
        ([127, 0, 0, 1], self.links.hosted().unwrap().local_port()).into()
    }
}

/// A dialer, its listener, and their link, which has just come up.
fn linked(client: Core, server: Core) -> (Core, Core, LinkId) {
    let (mut client, mut server) = (client.choosing("second"), server.choosing("second"));
    let link = client.links.dial(server.listen(), 0);
    both(0, &mut client, &mut server, |client, _| client.up().is_some());
    (client, server, link)
}

fn have_moved(client: &mut Core, server: &mut Core) -> bool {
    client.is_on("second") && server.is_on("second")
}

/// Lets time pass in steps, in each of which a message goes there and back.
fn talk(client: &mut Core, server: &mut Core, link: LinkId, until: u64) {
    server.owner.echo = true;
    for now in (client.links.now..=until).step_by(250) {
        client.links.send(link, Priority::Request, b"still there?").unwrap();
        both(now, client, server, |client, _| client.owner.frames.pop().is_some());
    }
}

#[test]
fn a_link_moves_while_both_ends_send_and_no_message_is_lost() {
    for (len, client_turns, server_turns) in [(8, 1, 1), (8, 5, 1), (8, 1, 5), (100_000, 1, 1), (10_000, 1, 4)] {
        let (mut client, mut server, _) = linked(Core::new(2, 0), Core::new(1, 0));
        assert!(client.is_on("tcp"));
        let (mut sent, mut since) = ([Vec::new(), Vec::new()], 0);
        both(0, &mut client, &mut server, |client, server| {
            since += usize::from(have_moved(client, server));
            for ((core, turns), sent) in [(client, client_turns), (server, server_turns)].into_iter().zip(&mut sent) {
                for _ in 0..turns {
                    let body = vec![sent.len() as u8; len];
                    sent.extend(core.links.send(core.up().unwrap(), Priority::Request, &body).map(|()| body));
                    core.turn(0);
                    assert!(!core.is_down(), "{:?}", core.owner.events);
                }
            }
            since == 3
        });
        both(0, &mut client, &mut server, |client, server| {
            (server.owner.frames.len(), client.owner.frames.len()) == (sent[0].len(), sent[1].len())
        });
        assert!([server.owner.frames, client.owner.frames] == sent);
    }
}

#[test]
fn the_end_of_either_pipe_takes_a_moved_link_down_at_once_and_it_moves_again() {
    for is_tcp in [true, false] {
        let (mut client, mut server, link) = linked(Core::new(2, 0), Core::new(1, 0));
        both(0, &mut client, &mut server, have_moved);
        talk(&mut client, &mut server, link, 25_000);
        assert!(!client.is_down(), "the bytes that keep TCP alive do no harm");
        let accepted = server.links.get(server.up().unwrap()).unwrap();
        let (conn, pipe) = (accepted.conn.unwrap(), accepted.pipe().unwrap());
        let port = &mut server.ring.port();
        if is_tcp {
            server.links.tcp.close(port, conn)
        } else {
            server.links.hosted_mut().unwrap().close(port, pipe)
        }
        client.until(25_000, |client| client.is_down());
        both(25_100, &mut client, &mut server, have_moved);
        client.links.hang_up(link);
        both(25_100, &mut client, &mut server, |a, b| a.ring.connections() + b.ring.connections() == 0);
    }
}

#[test]
fn a_link_works_on_tcp_while_its_pipes_fail_and_moves_when_one_does_not() {
    let (mut client, mut server) = (Core::new(2, 0).choosing("second"), Core::new(1, 0).choosing("second"));
    let link = client.links.dial(server.listen(), 0);
    both(0, &mut client, &mut server, |_, server| server.up().is_some());
    server.links.config.max_waiting = 0;
    both(0, &mut client, &mut server, |client, _| client.problem().is_some());
    talk(&mut client, &mut server, link, 10_000);
    assert!(client.is_on("tcp") && server.links.counters().turned_away < 8, "the pauses grow");
    server.links.config.max_waiting = 1;
    talk(&mut client, &mut server, link, 15_000);
    both(15_000, &mut client, &mut server, have_moved);
    assert_eq!((client.problem(), client.is_down()), (None, false));
}

#[test]
fn a_link_stays_on_tcp_with_a_node_of_another_choice() {
    for theirs in [None, Some("third")] {
        let mut client = Core::new(2, 0).choosing("second");
        let mut server = theirs.into_iter().fold(Core::new(1, 0), Core::choosing);
        let link = client.links.dial(server.listen(), 0);
        both(0, &mut client, &mut server, |client, _| client.up().is_some());
        talk(&mut client, &mut server, link, 4000);
        assert!(client.is_on("tcp") && client.problem().unwrap().contains("has not chosen"), "{theirs:?}");
    }
}

#[test]
fn a_pipe_without_the_ticket_gets_no_link() {
    let (mut client, mut server) = (Core::new(2, 0), Core::new(1, 0).choosing("second"));
    let link = client.links.dial(server.listen(), 0);
    both(0, &mut client, &mut server, |client, _| client.up().is_some());
    let mut said = Vec::new();
    for len in [16, 1000] {
        let mut stranger = raw(server.second_address());
        stranger.write_all(&vec![0; len]).unwrap();
        server.until(0, |_| ended(&mut stranger, &mut said) || !said.is_empty());
    }
    let mut silent = raw(server.second_address());
    talk(&mut client, &mut server, link, 5000);
    server.until(5000, |_| ended(&mut silent, &mut said));
    assert_eq!((said, server.is_on("tcp"), server.links.counters().turned_away), (vec![], true, 3));
}

#[test]
fn a_moved_link_of_an_old_secret_is_replaced_without_losing_a_message() {
    let keys = keys();
    let (mut client, mut server, link) = linked(Core::secured(2, 0, &keys), Core::secured(1, 0, &keys));
    both(0, &mut client, &mut server, have_moved);
    keys.replace(ClusterSecret::random().unwrap().link_keys().unwrap());
    assert_eq!((outdated(&mut client), outdated(&mut server)), (1, 1));
    server.links.renew();
    let mut sent = Vec::new();
    both(0, &mut client, &mut server, |client, server| {
        let body = sent.len().to_le_bytes().to_vec();
        sent.extend(client.links.send(link, Priority::Request, &body).map(|()| body));
        outdated(client) + outdated(server) == 0 && have_moved(client, server)
    });
    both(0, &mut client, &mut server, |_, server| server.owner.frames.len() == sent.len());
    assert!(server.owner.frames == sent && !client.is_down());
}
