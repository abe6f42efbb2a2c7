//! What a core does for a session that listens, and how `CLIENT LIST` shows such a client.
//!
//! Not here: writing messages to connections (`connections/pushes.rs`).

use gridkv_engine::command::{Flags, Spec};
use gridkv_engine::reply::Reply;
use gridkv_net::resp::Writer;
use gridkv_net::session::Listening;

use crate::messages::CoreMessages;
use crate::messages::topics::{Subscriber, TopicKind};
use crate::messages::tracking::{Tracker, TrackingMode};

/// Runs a command about what a connection listens to.
pub(super) fn run(
    messages: &mut CoreMessages,
    (conn, is_at_sentinel): (u64, bool),
    spec: &Spec,
    args: &[&[u8]],
    out: &mut Writer<'_>,
) -> Result<Listening, String> {
    match spec.name {
        "monitor" => {
            messages.join(Subscriber::Connection(conn), TopicKind::Monitor, b"");
            out.ok();
        }
        "client|caching" => messages.make_exception(conn, args[2]).map(|()| out.ok())?,
        "client|getredir" => out.integer(messages.redirect_of(conn)),
        "client|trackinginfo" => messages.describe_tracking(conn, out),
        command => messages.subscribe((conn, is_at_sentinel), command, &args[1..], out)?,
    }
    Ok(messages.listening(conn))
}

/// Tracks the keys that a command reads. Of a script, only those that it declares are known here.
pub(super) fn track(messages: &mut CoreMessages, conn: u64, spec: &Spec, args: &[impl AsRef<[u8]>]) {
    if spec.flags.contains(Flags::READONLY) || spec.group == "scripting" {
        spec.keys(args).for_each(|at| messages.track(conn, args[at].as_ref()));
    } else if spec.name == "client|caching" {
        // In a transaction it is about the reads behind it. It gets its error when it runs.
        let _ = messages.make_exception(conn, args[2].as_ref());
    }
}

/// What a client listens to.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct ListeningView {
    conn: u64,
    /// Channels, patterns and sharded channels.
    pub(crate) subscriptions: [usize; 3],
    pub(crate) to: Listening,
    tracker: Option<Tracker>,
}

impl ListeningView {
    /// As far as its session knows.
    pub(super) fn new(conn: u64, to: Listening) -> ListeningView {
        ListeningView { conn, to, ..ListeningView::default() }
    }

    /// Adds what its core knows.
    pub(crate) fn complete(&mut self, messages: &CoreMessages) {
        (self.subscriptions, self.tracker) = (messages.subscriptions(self.conn), messages.tracker(self.conn));
    }

    pub(crate) fn redirect(&self) -> i64 {
        self.tracker.map_or(-1, |tracker| tracker.redirect as i64)
    }

    /// Redis's flags, each with whether it holds.
    pub(crate) fn flags(&self) -> [(bool, char); 5] {
        let Tracker { is_broken, mode, .. } = self.tracker.unwrap_or_default();
        let Listening { is_monitor, is_subscribed, is_tracking } = self.to;
        [
            (is_monitor, 'O'),
            (is_subscribed, 'P'),
            (is_tracking, 't'),
            (is_broken, 'R'),
            (mode == TrackingMode::Broadcast, 'B'),
        ]
    }
}
