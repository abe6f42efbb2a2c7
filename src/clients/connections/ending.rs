//! How a stopping node ends its connections: it begins no further request, and each client gets all other replies.
//!
//! Input for a closed socket makes the kernel reset the connection, and drop the output that it still has. So further
//! input is read and ignored, and a socket stays open until its client has all output and has stopped sending.
//!
//! Not here: when a node begins with this (`turn/`).

use std::time::{Duration, Instant};

use super::{ConnectionKind, Connections, mark};

/// A client that has sent nothing for so long is not in the middle of a pipeline.
const SILENCE: Duration = Duration::from_millis(20);
/// Clients that take no output for so long are given up, and so are waits that need not end.
const STANDSTILL: Duration = Duration::from_millis(1500);
/// The longest wait. It outlasts a script that runs to the default time limit.
const PATIENCE: Duration = Duration::from_secs(8);

/// What a core that ends its connections still waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum OwedToClients {
    Nothing,
    /// Clients have yet to take replies.
    Output,
    /// Requests are under way.
    Replies,
}

/// How far a core is with that.
pub(super) struct EndingProgress {
    began: Instant,
    /// The bytes of output at the last look, and since when there are so many and no request is under way.
    output: (usize, Instant),
    /// Whether requests could end at the last look. A core that has stood still since takes itself for cut off.
    had_hope: bool,
}

impl Connections {
    /// Takes no further clients.
    pub(crate) fn close_doors(&mut self) {
        self.table.resp.iter().for_each(|door| self.ring.unlisten(door.id));
    }

    /// Serves new connections again, because the node has to stay after all.
    pub(crate) fn call_off_ending(&mut self) {
        self.table.ending = None;
        self.table.conns.iter_mut().flatten().for_each(|conn| mark(&mut self.table.marked, conn));
    }

    /// Takes no further requests, and closes the connections that are through. Call it until nothing is owed.
    /// If the node `is_cut_off`, its requests may never end, and count as a standstill.
    pub(crate) fn end_all(&mut self, now: Instant, is_cut_off: bool) -> OwedToClients {
        let Connections { ring, table, .. } = self;
        table.held_back.clear();
        let (mut port, mut owed, mut output) = (ring.port(), OwedToClients::Nothing, 0);
        for conn in table.conns.iter_mut().flatten() {
            let mut bytes = conn.out.len() + conn.sending;
            match &mut conn.kind {
                ConnectionKind::Resp(session) => {
                    session.close();
                    bytes += port.undelivered(conn.id);
                    if session.is_waiting() && !session.may_wait_for_ever() && (bytes == 0 || !conn.has_long_reply) {
                        owed = OwedToClients::Replies;
                    }
                    if session.is_waiting() || bytes > 0 || now < conn.read_at + SILENCE {
                        owed = owed.max(OwedToClients::Output);
                        if !conn.eof && conn.leaving.is_none() {
                            port.resume_reads(conn.id);
                        }
                    } else {
                        port.finish(conn.id);
                    }
                }
                ConnectionKind::Http(page) => page.last = true,
                ConnectionKind::Surplus | ConnectionKind::Refused => {}
            }
            output += bytes;
            mark(&mut table.marked, conn);
        }
        let progress =
            table.ending.get_or_insert(EndingProgress { began: now, output: (output, now), had_hope: false });
        let has_hope = owed == OwedToClients::Replies && !is_cut_off;
        if std::mem::replace(&mut progress.had_hope, has_hope) || has_hope || progress.output.0 != output {
            progress.output = (output, now);
        }
        match now < (progress.began + PATIENCE).min(progress.output.1 + STANDSTILL) {
            true if output > 0 => owed.max(OwedToClients::Output),
            true => owed,
            false => OwedToClients::Nothing,
        }
    }
}
