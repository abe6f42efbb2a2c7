//! What a change of users means for clients that send nothing, because they wait or listen.
//!
//! | the client | its user has lost | result |
//! |---|---|---|
//! | any | its existence | the connection ends |
//! | waits in a blocking command | the command, a key or the database | `NOPERM` |
//! | subscribes | one of its channels | the connection ends |
//! | monitors | `MONITOR` | the connection ends |
//!
//! Not here: the next command of a client, which its session checks, and `CHANGES`, which checks after each look.

use gridkv_engine::command;
use gridkv_engine::database::Database;
use gridkv_net::request::{AccessRefusal, CommandDenial, RefusalContext, RefusalKind, SessionUser};
use gridkv_net::ring::ConnId;
use gridkv_net::session::Session;

use super::{ClientConnection, ConnectionKind, Connections, end};
use crate::data::CoreState;
use crate::messages::CoreMessages;
use crate::messages::topics::{Subscriber, TopicKind};

impl Connections {
    /// Ends the connections and the waits that the core's present users do not allow.
    pub(crate) fn follow_users(&mut self, state: &mut CoreState) {
        let users = state.users.clone();
        for conn in self.table.conns.iter_mut().flatten() {
            let Some(session) = conn.session() else { continue };
            if let Some(user) = users.present(session.client().user.as_deref()) {
                let Some((kind, object)) = lost_topic(user, session, conn.id, &state.messages) else { continue };
                let user = user.name.as_bytes();
                state.deny(
                    (&conn.client.label, session.client().database),
                    AccessRefusal { kind, context: RefusalContext::Alone, object: &object, user },
                );
            }
            if let ConnectionKind::Resp(session) = &mut conn.kind {
                session.close();
            }
            state.blocked.on_closing(conn.id);
            end(&mut self.ring, &mut self.table.marked, conn);
        }
        let denied = state.blocked.callers.of_clients().filter_map(|(conn, call)| {
            let client = self.connection(conn)?.session()?.client();
            let user = users.present(client.user.as_deref())?;
            Some((
                call.clone(),
                user.denial_of_admitted((client.database, Database::MOST), call.command.spec, &call.command.words)?,
            ))
        });
        for (call, denial) in denied.collect::<Vec<_>>() {
            state.blocked.deny(&call, denial);
        }
    }

    /// Adds an entry to `ACL LOG` for a command of a connection that was refused after it had begun.
    pub(crate) fn log_denial(&self, id: ConnId, denial: &CommandDenial, state: &mut CoreState) {
        if let Some(conn) = self.connection(id)
            && let Some(session) = conn.session()
        {
            state.deny(
                (&conn.client.label, session.client().database),
                denial.refusal(session.client().user_name(), RefusalContext::Alone),
            );
        }
    }

    fn connection(&self, id: ConnId) -> Option<&ClientConnection> {
        self.table.conns.get(id.index())?.as_ref().filter(|conn| conn.id == id)
    }
}

/// Something that a client listens to, and that its user may not hear.
fn lost_topic(
    user: &SessionUser,
    session: &Session,
    conn: ConnId,
    messages: &CoreMessages,
) -> Option<(RefusalKind, Vec<u8>)> {
    if session.is_closing() {
        return None;
    }
    let monitor = command::lookup(b"monitor").filter(|_| session.listening().is_monitor);
    if monitor.is_some_and(|spec| !user.rights.allows_somewhere(spec, &[b"monitor"])) {
        return Some((RefusalKind::Command, b"monitor".to_vec()));
    }
    TopicKind::OF_CHANNELS.into_iter().find_map(|kind| {
        let mut names = messages.topics().of(Subscriber::Connection(conn.to_bits()), kind);
        let lost = names.find(|name| !user.rights.has_channel(name, kind == TopicKind::Pattern))?;
        Some((RefusalKind::Channel, lost.to_vec()))
    })
}
