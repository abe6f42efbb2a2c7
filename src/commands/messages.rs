//! The commands about messages that a task answers: `PUBLISH`, `PUBSUB`, `CLIENT TRACKING`; and the fields of `INFO`.
//!
//! Not here: `SUBSCRIBE` and the usual way of `PUBLISH`, which need no task (`clients/listening.rs`).

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use futures_channel::oneshot;
use gridkv_cluster::ids::NodeNo;
use gridkv_cluster::spanning::tickets::MessageTicket;
use gridkv_engine::command::{Property, Spec};
use gridkv_engine::events::KeyspaceEvents;
use gridkv_engine::reply::Reply;
use gridkv_net::request::CallEnd;
use gridkv_net::request::packed::Transaction;

use crate::clients::Caller;
use crate::cluster::part::ClusterPart;
use crate::commands::inquiries::{Inquiry, ask_about_clients};
use crate::commands::{Answered, Refused, SYNTAX, integer, word};
use crate::config::settings::SettingChange;
use crate::config::table::SETTINGS;
use crate::cores::CoreRc;
use crate::cores::gather::{each_core, pause_moves};
use crate::data::atomic::{DeferredCommand, MessageTurn};
use crate::executor;
use crate::messages::Confirmation;
use crate::messages::topics::{Subscriber, TopicKind};
use crate::messages::tracking::{Tracker, TrackingMode};

/// The pause of a publisher that finds no room.
const PAUSE: Duration = Duration::from_millis(1);
/// How long a starting node waits for a silent member.
const LONGEST_MEETING: Duration = Duration::from_secs(3);
/// The messages of one ticket leave in parts of about so many bytes.
const PART_OF_TICKET: usize = 64 << 10;

/// `PUBLISH`, `SPUBLISH` and `PUBSUB`.
pub(super) async fn answer(
    core: &CoreRc,
    caller: &Caller,
    spec: &Spec,
    args: &[&[u8]],
    out: &mut dyn Reply,
) -> Answered {
    if !spec.has(Property::PUBLISHES) {
        return Ok(core.state.borrow().messages.list(spec, args, out)?);
    }
    let (kind, channel, body) = (TopicKind::of_command(spec.name), args[1], args[2]);
    if core.state.borrow().messages.late_ticket_of(caller.client.id).is_none() {
        out.integer(publish_for(core, caller.client.id, (kind, channel, body)).await? as i64);
        return Ok(());
    }
    let name = {
        let messages = &mut core.state.borrow_mut().messages;
        messages.check_size(channel.len() + body.len())?;
        out.integer(messages.receivers(kind, channel) as i64);
        messages.new_name()
    };
    Box::pin(publish_in_turn(core, caller, &MessageTicket { name, after: Vec::new() }, vec![(kind, channel, body)]))
        .await;
    Ok(())
}

/// Publishes for the application, as soon as there is room. Returns the number of receivers.
pub(crate) async fn publish(core: &CoreRc, kind: TopicKind, channel: &[u8], body: &[u8]) -> Result<usize, String> {
    publish_for(core, 0, (kind, channel, body)).await
}

/// The same for the client with this id.
async fn publish_for(core: &CoreRc, client: u64, message: (TopicKind, &[u8], &[u8])) -> Result<usize, String> {
    loop {
        let sent = core.state.borrow_mut().messages.publish(message.0, message.1, message.2)?;
        core.kick();
        match sent {
            Some(receivers) => {
                await_other_nodes(core, client, &[message]).await;
                return Ok(receivers);
            }
            None => executor::sleep(PAUSE).await,
        }
    }
}

/// Keeps the reply of a publisher until the other nodes have these messages. A connection does so by itself.
async fn await_other_nodes(core: &CoreRc, client: u64, published: &[(TopicKind, &[u8], &[u8])]) {
    let relayed = {
        let state = &mut *core.state.borrow_mut();
        if state.solo || !published.iter().any(|(kind, channel, _)| state.messages.may_leave_node(*kind, channel)) {
            return;
        } else if client != 0 {
            return state.messages.relay_for_client(client);
        }
        state.messages.relay_for_task()
    };
    core.kick();
    _ = relayed.await;
}

/// Publishes the messages of committed work, when the turn of its ticket has come.
pub(super) async fn publish_in_turn(
    core: &CoreRc,
    caller: &Caller,
    ticket: &MessageTicket,
    mut all: Vec<(TopicKind, &[u8], &[u8])>,
) {
    let bytes_of = |(_, channel, text): &(TopicKind, &[u8], &[u8])| channel.len() + text.len();
    all.retain(|message| {
        let messages = &core.state.borrow().messages;
        messages.check_size(bytes_of(message)).is_ok() && messages.may_be_heard(message.0, message.1)
    });
    // The calls of an application share one id, and have no order while they run at once.
    let client = (caller.writes.is_some() && !all.is_empty()).then_some(caller.client.id);
    let mut after = ticket.after.clone();
    after.extend(client.and_then(|client| core.state.borrow().messages.late_ticket_of(client)));
    let mut rest = &all[..];
    loop {
        while !core.state.borrow().messages.has_room() {
            executor::sleep(PAUSE).await;
        }
        let sums = rest.iter().scan(0, |sum, message| Some(std::mem::replace(sum, *sum + bytes_of(message) + 1)));
        let part;
        (part, rest) = rest.split_at(sums.take_while(|before| *before < PART_OF_TICKET).count());
        let released = {
            // The first part waits for earlier work, and later work for the last.
            let messages = &mut core.state.borrow_mut().messages;
            let name = if rest.is_empty() { ticket.name } else { messages.new_name() };
            messages.publish_in_turn(
                &MessageTicket { name, after: std::mem::replace(&mut after, vec![name]) },
                part,
                client,
            )
        };
        core.kick();
        if part.is_empty() || released.await.is_err() || rest.is_empty() {
            break;
        }
    }
    await_other_nodes(core, caller.client.id, &all).await;
}

/// Accounts a deferred `PUBLISH` whose turn has settled it, and returns its reply. `None` for any other command.
pub(super) fn reply_in_turn(
    core: &CoreRc,
    caller: &Caller,
    command: &DeferredCommand,
    turn: &MessageTurn,
) -> Option<Vec<u8>> {
    let ((kind, channel, text), state) = (command.message()?, &mut *core.state.borrow_mut());
    state.messages.check_size(channel.len() + text.len()).ok()?;
    let receivers = match turn {
        MessageTurn::Any => return None,
        MessageTurn::Unheard if state.solo => 0,
        // The primary has looked for subscribers before the commit.
        MessageTurn::Unheard => return None,
        MessageTurn::Ticket(_) => state.messages.receivers(kind, channel),
    };
    let (mut accounts, args) = (state.accounts(), [&command.args[0][..], channel, text]);
    let watch = accounts.begin(command.spec, &args);
    accounts.end(caller.sender(), command.spec, &args, watch, CallEnd::Done);
    Some(format!(":{receivers}\r\n").into_bytes())
}

/// Tells subscribers of the messages of a transaction whose result is unknown.
pub(super) fn on_unknown_result(core: &CoreRc, packed: &[u8]) {
    Transaction::each_command(packed, |spec, args| {
        if spec.has(Property::PUBLISHES) {
            core.state.borrow_mut().messages.lose(TopicKind::of_command(spec.name), args[1]);
        }
    });
    core.kick();
}

/// Ends the start of a node that has its settings. Waits on the first core until the node has exchanged subscriptions
/// with all members in reach, so that its first client is counted, and counts the others.
pub(crate) async fn meet_members(core: &CoreRc) {
    let has_met = |part: &ClusterPart| core.state.borrow().messages.has_met_members(|no| part.has_lost(NodeNo(no)));
    let until = Instant::now() + LONGEST_MEETING;
    while !core.cluster_part.borrow().as_ref().is_none_or(has_met) && Instant::now() < until && !core.stopping() {
        executor::sleep(PAUSE).await;
    }
    let end_start = |core: &CoreRc| {
        let state = &mut *core.state.borrow_mut();
        state.messages.end_start(state.settings.config.notify_keyspace_events);
    };
    each_core(core, end_start).await;
    core.kick();
}

/// Ends when all cores and nodes in reach know what this core has told them so far.
pub(crate) fn confirmed(core: &CoreRc) -> impl Future<Output = ()> + Send + use<> {
    let (tell, told) = oneshot::channel();
    core.state.borrow_mut().messages.confirm(Confirmation::Task(tell));
    core.kick();
    async move { told.await.unwrap_or(()) }
}

fn check_events(core: &CoreRc) -> Answered {
    if core.clustered && !core.state.borrow().settings.has_log {
        let text = "ERR a leaderless cluster does not report changes of keys, because no node sees them all; run \
                    `gridkv-node admin replication log`";
        return Err(text.into());
    }
    Ok(())
}

/// Gives all nodes the `notify-keyspace-events` of a checked `CONFIG SET`, if it has that, and no catalog does so.
pub(super) async fn share_settings(core: &CoreRc, changes: &[SettingChange]) -> Answered {
    let change = changes.iter().find(|(place, _)| SETTINGS[*place].name == "notify_keyspace_events");
    let Some((_, letters)) = change else { return Ok(()) };
    let chosen: KeyspaceEvents = gridkv_net::text::bare(letters).parse().map_err(|why| format!("ERR {why}"))?;
    if chosen.is_on() {
        check_events(core)?;
    }
    if core.topology.shares_catalog.load(Ordering::Acquire) {
        return Ok(());
    }
    let now = core.state.borrow().now;
    core.state.borrow_mut().messages.choose_events(now, chosen);
    confirmed(core).await;
    Ok(())
}

/// Invalidates all tracked keys at once, before `FLUSHDB` would do so one by one.
pub(super) async fn before_flush(core: &CoreRc) {
    if core.state.borrow().messages.receivers(TopicKind::Changes, b"") > 0 {
        core.state.borrow_mut().messages.outdate_all();
        confirmed(core).await;
    }
}

/// `CLIENT TRACKING`.
pub(super) async fn tracking(core: &CoreRc, caller: &Caller, args: &[&[u8]], out: &mut dyn Reply) -> Answered {
    let (tracker, prefixes) = tracking_options(&args[3..])?;
    let is_on = word(args[2], "on");
    if is_on {
        check_events(core)?;
        open_redirect(core, tracker.redirect).await?;
    } else if !word(args[2], "off") {
        return Err(SYNTAX.into());
    }
    {
        let (mut connections, messages) = (core.connections.borrow_mut(), &mut core.state.borrow_mut().messages);
        let found = connections.as_mut().and_then(|all| all.session_of(caller.client.id));
        let (conn, session) =
            found.ok_or("ERR 'client tracking' is about a connection, and an application has none")?;
        match is_on {
            true => messages.start_tracking(conn, tracker, &prefixes)?,
            false => messages.stop_tracking(conn),
        }
        session.set_listening(messages.listening(conn));
    }
    confirmed(core).await;
    out.ok();
    Ok(())
}

/// Lets the client with this id, unless it is 0, get the invalidations of others.
async fn open_redirect(core: &CoreRc, id: u64) -> Answered {
    let exists = id == 0
        || open_redirect_here(core, id).await
        || ask_about_clients(core, [id], Inquiry::OpenRedirect(id)).await?.contains(&true);
    if exists { Ok(()) } else { Err("ERR The client ID you want redirect to does not exist".into()) }
}

/// The same for a client of this node. Returns whether there is one, when all cores and nodes in reach know.
pub(super) async fn open_redirect_here(core: &CoreRc, id: u64) -> bool {
    let _paused = pause_moves(core).await;
    let opened = each_core(core, move |core| {
        let (conn, _) =
            core.connections.borrow_mut().as_mut()?.session_of(id).filter(|(_, it)| !it.client().is_at_sentinel)?;
        core.state.borrow_mut().messages.join(Subscriber::Connection(conn), TopicKind::Redirect, &id.to_le_bytes());
        Some(confirmed(core))
    });
    let Some(known) = opened.await.into_iter().flatten().next() else { return false };
    known.await;
    true
}

fn tracking_options<'a>(options: &[&'a [u8]]) -> Result<(Tracker, Vec<&'a [u8]>), Refused> {
    let modes = [("bcast", TrackingMode::Broadcast), ("optin", TrackingMode::OptIn), ("optout", TrackingMode::OptOut)];
    let (mut tracker, mut prefixes, mut options) = (Tracker::default(), Vec::new(), options.iter().copied());
    while let Some(option) = options.next() {
        if let Some((_, mode)) = modes.into_iter().find(|(name, _)| word(option, name)) {
            if ![TrackingMode::Reads, mode].contains(&std::mem::replace(&mut tracker.mode, mode)) {
                return Err("ERR give only one of BCAST, OPTIN and OPTOUT".into());
            }
        } else if word(option, "noloop") {
            tracker.is_noloop = true;
        } else if word(option, "prefix") {
            prefixes.push(options.next().ok_or(SYNTAX)?);
        } else if word(option, "redirect") && tracker.redirect == 0 {
            let id = u64::try_from(integer(options.next().ok_or(SYNTAX)?)?).ok().filter(|id| *id > 0);
            tracker.redirect = id.ok_or("ERR client-id should be greater than 0")?;
        } else {
            return Err(SYNTAX.into());
        }
    }
    match (tracker.mode == TrackingMode::Broadcast, prefixes.is_empty()) {
        (true, true) => prefixes.push(b""),
        (false, false) => return Err("ERR PREFIX needs BCAST".into()),
        _ => {}
    }
    Ok((tracker, prefixes))
}

/// The fields of `INFO`: two of the section `Clients`, then those of `Stats`.
pub(super) const INFO_FIELDS: [&str; 10] = [
    "pubsub_clients",
    "tracking_clients",
    "pubsub_channels",
    "pubsub_patterns",
    "pubsubshard_channels",
    "tracking_total_keys",
    "tracking_total_items",
    "tracking_total_prefixes",
    "pubsub_dropped_messages",
    "pubsub_closed_clients",
];

/// One core's part of each.
pub(super) fn info_counts(core: &CoreRc) -> [usize; INFO_FIELDS.len()] {
    let messages = &core.state.borrow().messages;
    // Each core knows all channels.
    let [channels, patterns, sharded] =
        TopicKind::OF_CHANNELS.map(|kind| if core.id.0 == 0 { messages.topics().names(kind).len() } else { 0 });
    let [trackers, keys, pairs, prefixes] = messages.tracking_counts();
    let (dropped, closed) = (messages.dropped as usize, messages.closed as usize);
    [messages.subscribers(), trackers, channels, patterns, sharded, keys, pairs, prefixes, dropped, closed]
}
