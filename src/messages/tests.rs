//! The messages of three nodes with two cores each, over links and under a clock that a test controls.

use std::collections::BTreeSet;

use futures_lite::StreamExt;
use futures_lite::future::{block_on, poll_once};
use gridkv_cluster::spanning::tickets::{MessageTicket, TicketName};
use gridkv_net::session::Push;
use gridkv_net::signal::Signal;
use gridkv_net::system::alarm;
use proptest::prelude::*;

use super::broker_message::FRAME_HEAD;
use super::stream::{Lagged, Subscription};
use super::*;

const NODES: [u16; 3] = [1, 2, 3];
const STEP_MS: Millis = 10;

struct NoConnections;

impl PushSink for NoConnections {
    fn push(&mut self, _: u64, _: Push<'_>) {}
    fn confirm(&mut self, _: u64, _: u32) {}
    fn disconnect(&mut self, _: u64) {}
}

struct MessageWorld {
    now: Millis,
    nodes: BTreeMap<u16, [CoreMessages; 2]>,
    /// The frames on each link that is up, by sender and receiver.
    links: BTreeMap<(u16, u16), Vec<Vec<u8>>>,
}

impl MessageWorld {
    fn unlinked() -> MessageWorld {
        let node = |me: u16| {
            let signals = (0..2).map(|_| Arc::new(Signal::new(alarm().unwrap().rung)));
            let post = Arc::new(PostOffice::new(u64::from(me) << 32, signals));
            let mut cores = [0, 1].map(|here| CoreMessages::new(here, post.clone(), Arc::default(), true));
            cores[0].on_members(1000, me, &NODES.into_iter().filter(|no| *no != me).collect());
            (me, cores)
        };
        MessageWorld { now: 1000, nodes: NODES.map(node).into(), links: BTreeMap::new() }
    }

    fn linked() -> MessageWorld {
        let mut world = MessageWorld::unlinked();
        world.heal();
        world
    }

    fn core(&mut self, node: u16, core: usize) -> &mut CoreMessages {
        &mut self.nodes.get_mut(&node).unwrap()[core]
    }

    fn set_link(&mut self, from: u16, to: u16, is_up: bool) {
        let now = self.now;
        if is_up && from != to && !self.links.contains_key(&(from, to)) {
            self.core(from, 0).on_link_up(now, to);
            self.links.insert((from, to), Vec::new());
        } else if !is_up && self.links.remove(&(from, to)).is_some() {
            self.core(from, 0).on_link_down(now, to, LinkEnding::Closed);
            self.core(to, 0).on_caller_down(from);
        }
    }

    fn cut(&mut self, one: u16, other: u16) {
        self.set_link(one, other, false);
        self.set_link(other, one, false);
    }

    fn heal(&mut self) {
        NODES.into_iter().for_each(|from| NODES.into_iter().for_each(|to| self.set_link(from, to, true)));
        self.run(1000);
    }

    fn run(&mut self, ms: Millis) {
        for _ in 0..ms / STEP_MS {
            self.now += STEP_MS;
            for (&me, cores) in &mut self.nodes {
                for (&(from, _), frames) in self.links.iter_mut().filter(|((_, to), _)| *to == me) {
                    frames.drain(..).for_each(|frame| cores[0].on_frame(from, &frame[FRAME_HEAD.len()..]));
                }
                for core in cores.iter_mut().filter(|core| core.needs_turn()) {
                    core.turn(self.now, (0, 0), &mut NoConnections);
                }
                cores[0].send_frames(|to, frame| {
                    self.links.get_mut(&(me, to)).unwrap().push(frame.to_vec());
                    true
                });
            }
        }
    }

    /// Returns how long it has taken.
    fn wait_for(&mut self, mut told: oneshot::Receiver<()>) -> Millis {
        let began = self.now;
        while told.try_recv().unwrap().is_none() {
            assert!(self.now < began + 20_000);
            self.run(STEP_MS);
        }
        self.now - began
    }

    fn subscribe(&mut self, node: u16, name: &str) -> Subscription {
        let kind = if name.contains('*') { TopicKind::Pattern } else { TopicKind::Channel };
        let (stream, (tell, told)) = (self.core(node, 1).open_stream(kind, &[name.into()]), oneshot::channel());
        self.core(node, 1).confirm(Confirmation::Task(tell));
        self.wait_for(told);
        stream.unwrap()
    }

    fn publish(&mut self, node: u16, channel: &str, body: &str) {
        self.core(node, 1).publish(TopicKind::Channel, channel.as_bytes(), body.as_bytes()).unwrap().unwrap();
    }

    /// Publishes news for the client 7. Returns the ticket's name, and how long the client has waited.
    fn publish_after(&mut self, node: u16, after: &[TicketName], body: &str) -> (TicketName, Millis) {
        let ticket = MessageTicket { name: self.core(node, 1).new_name(), after: after.to_vec() };
        let told =
            self.core(node, 1).publish_in_turn(&ticket, &[(TopicKind::Channel, b"news", body.as_bytes())], Some(7));
        (ticket.name, self.wait_for(told))
    }
}

fn heard(stream: &mut Subscription) -> Vec<String> {
    let all = std::iter::from_fn(|| block_on(poll_once(stream.next()))?);
    all.map(|it| it.map_or_else(|Lagged(n)| format!("lost {n}"), |it| it.payload.escape_ascii().to_string())).collect()
}

#[test]
fn messages_wait_for_the_first_link_to_a_member() {
    let mut world = MessageWorld::unlinked();
    let mut news = world.subscribe(1, "news");
    world.publish(3, "news", "a");
    world.publish_after(3, &[], "b");
    assert!(!world.core(3, 0).has_met_members(|_| false));
    world.heal();
    assert_eq!(heard(&mut news), ["a", "b"]);
    assert!(world.core(3, 0).has_met_members(|_| false));
}

#[test]
fn a_loss_is_told_once_and_only_to_those_whom_it_concerns() {
    let mut world = MessageWorld::linked();
    let mut streams = [(1, "news"), (1, "n*"), (1, "quiet"), (3, "news")].map(|(at, name)| world.subscribe(at, name));
    world.publish(2, "quiet", "before");
    world.run(100);
    world.cut(1, 2);
    ["news", "news", "unheard"].into_iter().for_each(|channel| world.publish(2, channel, "x"));
    world.run(100);
    assert_eq!(streams.each_mut().map(|stream| heard(stream).join(",")), ["lost 2", "lost 2", "before", "x,x"]);
    world.heal();
    assert!(streams.iter_mut().all(|stream| heard(stream).is_empty()));
    assert_eq!(NODES.map(|node| world.core(node, 0).dropped), [2, 0, 0]);
}

#[test]
fn a_node_that_no_notice_can_reach_gives_up_its_own_subscribers_only() {
    let mut world = MessageWorld::linked();
    let [mut lonely, mut other] = [1, 2].map(|node| world.subscribe(node, "n*"));
    world.cut(1, 2);
    world.core(1, 0).set_isolated(true);
    world.run(6000);
    assert!(heard(&mut lonely).is_empty());
    world.cut(1, 3);
    world.run(12_000);
    assert_eq!(heard(&mut lonely), ["lost 1"]);
    world.core(1, 0).on_members(0, 4, &[2, 3].into());
    world.run(100);
    assert_eq!(heard(&mut lonely), ["lost 1"]);
    assert!(heard(&mut other).is_empty());
}

#[test]
fn a_message_that_cannot_be_published_is_a_gap_on_all_nodes() {
    let mut world = MessageWorld::linked();
    let mut streams = NODES.map(|node| world.subscribe(node, "news"));
    world.core(2, 1).lose(TopicKind::Channel, b"news");
    world.run(100);
    assert_eq!(streams.each_mut().map(heard), [["lost 1"]; 3]);
}

#[test]
fn a_ticket_that_nobody_publishes_is_a_gap_if_a_link_has_broken() {
    for (is_published, is_broken) in [(false, false), (true, true), (false, true)] {
        let mut world = MessageWorld::linked();
        let (mut news, name, now) = (world.subscribe(3, "news"), world.core(1, 1).new_name(), world.now);
        world.core(1, 1).expect_ticket(now, name, [(TopicKind::Channel, &b"news"[..], &b""[..])].into_iter());
        if is_broken {
            world.cut(1, 2);
        }
        if is_published {
            drop(world.core(2, 1).publish_in_turn(&MessageTicket { name, after: Vec::new() }, &[], None));
        }
        world.run(6000);
        assert_eq!(heard(&mut news).len(), usize::from(is_broken && !is_published));
    }
}

/// A core learns of the end of a link before it reads the link's last broker messages.
#[test]
fn an_unused_ticket_is_no_gap_if_a_node_stops_in_order() {
    let mut world = MessageWorld::linked();
    let (mut news, name, now) = (world.subscribe(3, "news"), world.core(1, 1).new_name(), world.now);
    world.core(1, 1).expect_ticket(now, name, [(TopicKind::Channel, &b"news"[..], &b""[..])].into_iter());
    world.run(100);
    world.core(1, 0).on_frame(2, &BrokerMessage::Farewell.to_bytes());
    world.cut(1, 2);
    world.run(6000);
    assert_eq!(heard(&mut news), [""; 0]);
}

#[test]
fn no_client_waits_for_a_name_behind_a_broken_link() {
    let mut world = MessageWorld::linked();
    world.cut(1, 2);
    world.run(30_000);
    let (first, _) = world.publish_after(1, &[], "a");
    assert!(world.publish_after(2, &[first], "b").1 < 100);
}

#[test]
fn a_name_that_does_not_come_delays_one_reply_for_a_moment_and_keeps_the_order() {
    let mut world = MessageWorld::linked();
    let (mut news, name) = (world.subscribe(3, "news"), world.core(1, 1).new_name());
    let (second, long) = world.publish_after(2, &[name], "b");
    let (third, short) = world.publish_after(2, &[second], "c");
    assert!(long < 300 && short < 50, "{long}, {short}");
    assert_eq!(world.core(2, 1).late_ticket_of(7), Some(third));
    world.run(3000);
    let first = MessageTicket { name, after: Vec::new() };
    drop(world.core(1, 1).publish_in_turn(&first, &[(TopicKind::Channel, b"news", b"a")], None));
    world.run(100);
    assert_eq!(heard(&mut news), ["a", "b", "c"]);
    assert_eq!(world.core(2, 1).late_ticket_of(7), None);
}

#[test]
fn a_ticket_behind_an_await_is_not_taken_for_lost() {
    let mut world = MessageWorld::linked();
    let (mut news, now) = (world.subscribe(3, "news"), world.now);
    // Node 3 alone has missed these two.
    let (lost, mut run) = ([1, 2].map(|number| TicketName { origin: 9, number }), Vec::new());
    lost.iter().for_each(|name| name.write(&mut run));
    for node in [1, 2] {
        world.core(node, 0).on_ticket(now, Some(Neighbour::Node(3)), BrokerMessage::Passed(&run));
    }
    world.publish_after(1, &lost[..1], "a");
    let (second, _) = world.publish_after(1, &lost[1..], "b");
    world.publish(1, "news", "c");
    world.run(100);
    world.publish_after(2, &[second], "d");
    world.run(20_000);
    let mut heard = heard(&mut news);
    heard[2..].sort();
    assert_eq!(heard, ["a", "b", "c", "d"]);
}

/// A node that has stood still finds its own links closed, and the last broker messages of the others in its sockets.
#[test]
fn an_await_holds_messages_back_while_the_link_to_its_sender_is_down() {
    let mut world = MessageWorld::linked();
    let (mut news, now, lost) = (world.subscribe(3, "news"), world.now, TicketName { origin: 9, number: 1 });
    let mut run = Vec::new();
    [lost; 2].iter().for_each(|name| name.write(&mut run));
    world.core(1, 0).on_ticket(now, Some(Neighbour::Node(2)), BrokerMessage::Passed(&run));
    world.core(3, 0).on_link_down(now, 1, LinkEnding::Closed);
    world.publish_after(1, &[lost], "a");
    world.publish(1, "news", "b");
    world.run(1000);
    assert_eq!(heard(&mut news), ["a", "b"]);
}

#[test]
fn an_await_leaves_no_hole_in_the_names_of_the_core_that_waits() {
    let mut world = MessageWorld::linked();
    let (before, now) = (world.core(3, 0).new_name(), world.now);
    world.core(3, 0).on_ticket(
        now,
        Some(Neighbour::Node(1)),
        BrokerMessage::Await(TicketName { origin: 9, number: 1 }),
    );
    assert_eq!(world.core(3, 0).new_name().number, before.number + 1);
}

#[test]
fn a_node_stops_when_the_messages_of_all_its_cores_have_arrived() {
    let mut world = MessageWorld::linked();
    let mut news = world.subscribe(1, "news");
    world.publish(3, "news", "last");
    while [0, 1].map(|core| world.core(3, core).say_farewell()) != [true; 2] {
        assert!(world.now < 3000);
        world.run(STEP_MS);
    }
    assert_eq!(heard(&mut news), ["last"]);
    world.run(STEP_MS);
    world.cut(1, 3);
    world.run(100);
    assert!(!world.core(1, 1).may_be_heard(TopicKind::Channel, b"other"));
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, max_shrink_iters: 200, ..ProptestConfig::default() })]

    #[test]
    fn a_subscriber_gets_each_later_message_once_or_hears_of_a_gap(
        steps in prop::collection::vec((0..8u8, 1..4u16, 1..4u16, 0..3u64), 60),
    ) {
        let (mut world, mut subscribers) = (MessageWorld::unlinked(), Vec::new());
        for (nth, (what, node, other, pause)) in steps.into_iter().enumerate() {
            // Each channel gets few messages, so that one gap does not excuse another.
            let channel = subscribers.len().saturating_sub(other.into());
            match what {
                0..4 => world.set_link(node, other, what > 0),
                4 | 5 => subscribers.push((world.subscribe(node, &subscribers.len().to_string()), BTreeSet::new())),
                _ if subscribers.is_empty() => {}
                _ => {
                    world.publish(node, &channel.to_string(), &nth.to_string());
                    subscribers[channel].1.insert(nth.to_string());
                }
            }
            world.run(pause * STEP_MS);
        }
        world.heal();
        prop_assert!(world.nodes.values().flatten().all(|core| !core.needs_turn() && !core.broker.wants_all));
        for (mut stream, mut owed) in subscribers {
            let (gaps, got): (Vec<_>, Vec<_>) = heard(&mut stream).into_iter().partition(|it| it.starts_with("lost"));
            prop_assert!(got.iter().all(|body| owed.remove(body)) && (owed.is_empty() || !gaps.is_empty()));
        }
    }
}
