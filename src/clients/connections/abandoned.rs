//! A node that has stood still runs nothing from the connections that their clients have closed meanwhile.
//!
//! The cluster has gone on without it. A client that has given up may have written newer values through another node,
//! and its old requests would replace those. Any other node runs all that a client has sent before it hung up.
//!
//! Not here: noticing that the process has stood still ([`BusyBoard::has_stood_still`]).

use std::time::{Duration, Instant};

use gridkv_net::ring::{ConnId, RingPort};

use super::{ConnectionKind, ConnectionTable, Connections};
use crate::clients::CoreParts;
use crate::cluster::busy::{BusyBoard, STANDSTILL};

/// Connections that were made meanwhile wait in the listeners. They count as such for so long after the standstill or
/// after the last of them, but at most for the second time.
const BACKLOG: (Duration, Duration) = (Duration::from_millis(20), Duration::from_secs(1));

#[derive(Debug)]
pub(super) struct StandstillLookout {
    looked_at: Instant,
    /// When the last standstill was noticed, and when a connection has last come from before that.
    backlog: Option<(Instant, Instant)>,
}

impl Default for StandstillLookout {
    fn default() -> StandstillLookout {
        StandstillLookout { looked_at: Instant::now(), backlog: None }
    }
}

impl Connections {
    /// Call it now and then, also while no client sends anything.
    pub(crate) fn look_for_standstill(&mut self, core: &CoreParts<'_>, now: Instant) {
        self.table.look_for_standstill(core.busy, &mut self.ring.port(), now);
    }
}

impl ConnectionTable {
    /// The time of this turn's input. Call it before any of that is used.
    #[inline(always)]
    pub(super) fn time_of_input(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>) -> Instant {
        self.times.turn.unwrap_or_else(|| {
            let now = *self.times.turn.insert(Instant::now());
            self.look_for_standstill(core.busy, port, now);
            now
        })
    }

    #[inline]
    fn look_for_standstill(&mut self, board: &BusyBoard, port: &mut RingPort<'_>, now: Instant) {
        let before = std::mem::replace(&mut self.standstill.looked_at, now);
        if now.saturating_duration_since(before) >= STANDSTILL && board.has_stood_still(before, now) {
            self.on_standstill(port, now);
        }
    }

    #[cold]
    fn on_standstill(&mut self, port: &mut RingPort<'_>, now: Instant) {
        self.standstill.backlog = Some((now, now));
        let all = Vec::from_iter(self.conns.iter().flatten().map(|conn| conn.id));
        let dropped = all.into_iter().filter(|id| self.drop_if_abandoned(port, *id)).count();
        if dropped > 0 {
            tracing::warn!(
                "this node has stood still, and runs no request of {dropped} clients that have hung up meanwhile"
            );
        }
    }

    /// A client has just been accepted. Returns whether it was dropped.
    pub(super) fn drop_if_of_backlog(&mut self, core: &CoreParts<'_>, port: &mut RingPort<'_>, id: ConnId) -> bool {
        let now = self.time_of_input(core, port);
        let is_over = |(first, last): &mut (Instant, Instant)| now > (*last + BACKLOG.0).min(*first + BACKLOG.1);
        self.standstill.backlog.take_if(is_over);
        self.standstill.backlog.as_mut().map(|(_, last)| *last = now).is_some() && self.drop_if_abandoned(port, id)
    }

    fn drop_if_abandoned(&mut self, port: &mut RingPort<'_>, id: ConnId) -> bool {
        let Some(conn) = super::live(&mut self.conns, id) else { return false };
        let ConnectionKind::Resp(session) = &mut conn.kind else { return false };
        let is_abandoned = !session.client().is_primary && port.has_hung_up(id);
        if is_abandoned {
            session.close();
            port.close(id);
        }
        is_abandoned
    }
}
