//! Publishers, and subscribers that keep joining the channels on which messages are just being published.
//!
//! Channel 0 has its subscribers from the start of their connections, so it shows what faults do to old subscriptions.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

use super::client::{self, Client, QUIET};
use crate::judges::messages::{ChannelHistory, Publication, Subscription};
use crate::judges::{Fate, Violation};
use crate::model::time::{MILLI, SECOND};
use crate::stage::{Reply, Request, Stage};

#[derive(Default)]
struct MessageRecord {
    /// The highest channel that a client has begun to subscribe to.
    newest: u64,
    channels: BTreeMap<u64, ChannelHistory>,
    is_over: bool,
}

impl MessageRecord {
    fn subscription(&mut self, channel: u64, connection: u64) -> Option<&mut Subscription> {
        self.channels.get_mut(&channel)?.subscriptions.get_mut(&connection)
    }
}

/// Whether a channel is one of `SPUBLISH`.
fn is_sharded(channel: u64) -> bool {
    channel % 7 == 6
}

pub(super) async fn run(stage: &Rc<Stage>) {
    let record = Rc::default();
    let subscribers = client::start(stage, "subscribers", &record, subscribe);
    client::start(stage, "publishers", &record, publish).await;
    // A message may wait 5 s for an earlier one.
    stage.simulation.sleep(QUIET + 5 * SECOND).await;
    record.borrow_mut().is_over = true;
    subscribers.await;
    stage.report(record.borrow().channels.values().flat_map(|channel| channel.judge(&stage.excuses.borrow())));
}

async fn publish(mut client: Client, record: &RefCell<MessageRecord>) {
    while client.goes_on().await {
        let (mut plans, mut requests) = (Vec::new(), Vec::new());
        for id in client.next_ids().into_iter().take(6) {
            let channel =
                if client.chance.one_in(4) { 0 } else { record.borrow().newest + client.chance.between(0, 1) };
            let append = format!("RPUSH log:{channel} {id}");
            let publish = format!("{}PUBLISH channel:{channel} {id}", if is_sharded(channel) { "S" } else { "" });
            let first = requests.len();
            match client.chance.below(4) {
                0 => requests.extend([Request::single(id, append), Request::single(id, publish)]),
                1 => requests.push(client.atomically(id, vec![append, publish])),
                _ => {
                    let [count, last] = ["INCR log:count".into(), format!("SET log:last {id}")];
                    requests.push(client.atomically(id, vec![append, count, last, publish]));
                }
            }
            plans.push((channel, first, requests.len() - 1));
        }
        let exchanges = client.send(&requests).await;
        for (channel, first, last) in plans {
            let position = exchanges[first].reply.as_ref().and_then(|it| Some(it.items().first()?.number()? as usize));
            let publication = Publication { attempt: exchanges[last].attempt, position, is_atomic: first == last };
            record
                .borrow_mut()
                .channels
                .entry(channel)
                .or_default()
                .publications
                .insert(requests[last].id, publication);
        }
    }
}

async fn subscribe(mut client: Client, record: &RefCell<MessageRecord>) {
    let mut reader = Client::new(&client.stage, &format!("reader {}", client.chance.any()));
    while client.goes_on().await {
        let connection = client.connected().await.id;
        let channel = {
            let record = &mut record.borrow_mut();
            record.newest += u64::from(record.newest == 0 || client.chance.one_in(2));
            [0, record.newest].into_iter().find(|channel| record.subscription(*channel, connection).is_none())
        };
        if let Some(channel) = channel {
            join(&mut client, &mut reader, channel, record).await;
        }
        client.connection().listen(2 * MILLI).await;
        let Some((channel, id)) = file_pushes(&mut client, &mut record.borrow_mut()) else { continue };
        if reader.connected().await.call(format!("LPOS log:{channel} {id}")).await.reply == Some(Reply::Nil) {
            record.borrow_mut().subscription(channel, connection).into_iter().for_each(|it| it.early.push(id));
        }
    }
    while !record.borrow().is_over && client.connection().is_open() {
        client.connection().listen(100 * MILLI).await;
    }
    let record = &mut record.borrow_mut();
    file_pushes(&mut client, record);
    for channel in record.channels.values_mut() {
        let connection = client.connection();
        channel.subscriptions.entry(connection.id).and_modify(|it| it.has_lasted = connection.is_open());
    }
}

/// Subscribes to a channel and to the events of its log, and then reads the length of the log.
async fn join(client: &mut Client, reader: &mut Client, channel: u64, record: &RefCell<MessageRecord>) {
    let id = client.stage.next_id();
    let has_events = client.stage.scenario.sets("notify-keyspace-events") && client.chance.one_in(2);
    let mut commands = Vec::from_iter(has_events.then(|| format!("SUBSCRIBE __keyspace@0__:log:{channel}")));
    commands.push(match client.chance.one_in(6) {
        _ if is_sharded(channel) => format!("SSUBSCRIBE channel:{channel}"),
        true => format!("PSUBSCRIBE ch*:{channel}"),
        false => format!("SUBSCRIBE channel:{channel}"),
    });
    let attempt = client.connection().send(&[Request { id, commands }]).await[0].attempt;
    if attempt.fate != Fate::Done {
        client.connection().hang_up();
    }
    let look = reader.connected().await.call(format!("LLEN log:{channel}")).await;
    let first_look = look.reply.and_then(|len| Some((look.attempt.id, len.number()? as usize)));
    let (messages, early, events) = (Vec::new(), Vec::new(), has_events.then_some(0));
    let subscription = Subscription { attempt, first_look, messages, early, events, has_lasted: false };
    record.borrow_mut().channels.entry(channel).or_default().subscriptions.insert(attempt.connection, subscription);
}

/// Adds the pushes to their subscriptions. Returns the channel and the id of the last message.
fn file_pushes(client: &mut Client, record: &mut MessageRecord) -> Option<(u64, u64)> {
    let (connection, mut last) = (client.connection().id, None);
    let mut file = |push: &Reply| {
        let [.., name, body] = push.items() else { return None };
        let channel = name.text()?.rsplit(':').next()?.parse().ok()?;
        let subscription = record.subscription(channel, connection)?;
        if body.text() == Some("rpush") {
            return subscription.events.as_mut().map(|events| *events += 1);
        }
        let id = body.number()? as u64;
        subscription.messages.push(id);
        last = Some((channel, id));
        Some(())
    };
    for push in std::mem::take(&mut client.connection().pushes) {
        if file(&push).is_none() {
            client.stage.report([Violation::new("extra-message", format!("nobody has asked for {push}"), [])]);
        }
    }
    last
}
