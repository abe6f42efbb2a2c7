//! Replaces the links that began with a secret which is not accepted any more, one after the other.
//!
//! A link keeps its keys when the secret changes. So after a theft, links that the thief may have opened stay. The key
//! that the peer has shown tells them: whoever shows an old key today is refused, and a link on which it was shown
//! before is outdated.
//!
//! A member's link moves to a new connection without losing a message, and its dialer's owner notices nothing:
//!
//! ```text
//!   dialer                                        listener
//!     │ ◀──────────────────────────────── Renew ────┤   either side may begin
//!     ├──── Renew ────────────────────────────────▶ │   further messages are held
//!     │ ◀────────────────────────────── Drained ────┤   all earlier ones have arrived
//!     ├──── closes, dials, sends what it held ────▶ │   a new accepted link
//! ```
//!
//! A peer that does not take part, as a thief, loses its link after [`GREET_WITHIN`].

use super::{GREET_WITHIN, LinkFrameKind, LinkId, LinkStage, Links, PeerIdentity, PeerLink};
use crate::ring::RingPort;

/// Milliseconds between two links of a core, because core 0 of the peer does all handshakes.
const BETWEEN: u64 = 100;

/// A link on its way to a new connection.
#[derive(Debug)]
pub(super) struct LinkRenewal {
    /// When the old connection ends in any case.
    pub(super) until: u64,
    /// Who must answer on the new one.
    pub(super) peer: Option<PeerIdentity>,
    /// The messages of a dialer since its Renew, and their bytes.
    pub(super) held: Vec<(LinkFrameKind, Vec<u8>)>,
    pub(super) held_bytes: usize,
    /// The listener has sent its Drained.
    is_drained: bool,
}

impl Links {
    /// How many links began with a secret that is not accepted any more.
    pub fn outdated(&mut self, port: &mut RingPort<'_>) -> usize {
        self.outdated_links(port).len()
    }

    fn outdated_links(&mut self, port: &mut RingPort<'_>) -> Vec<LinkId> {
        let mut links: Vec<LinkId> = self.views().map(|view| view.link).filter(|id| self.is_up(*id)).collect();
        links.retain(|id| {
            let (conn, pipe) = self.get(*id).map_or((None, None), |link| (link.conn, link.pipe()));
            conn.is_some_and(|conn| self.tcp.is_outdated(port, conn))
                || pipe.zip(self.hosted_mut()).is_some_and(|(pipe, hosted)| hosted.is_outdated(port, pipe))
        });
        links
    }

    /// Replaces these links one after the other.
    pub fn renew(&mut self) {
        self.renew_at = Some(self.now);
        self.due(self.now);
    }

    /// Begins with the next outdated link, if it is time.
    pub(super) fn renew_next(&mut self, port: &mut RingPort<'_>) {
        if self.renew_at.is_some_and(|at| at <= self.now) {
            let outdated = self.outdated_links(port);
            let next = outdated.into_iter().find(|id| self.get(*id).is_some_and(|link| link.renewal.is_none()));
            next.into_iter().for_each(|id| self.begin_renewal(id));
            self.renew_at = next.map(|_| self.now + BETWEEN);
        }
        self.renew_at.into_iter().for_each(|at| self.due(at));
    }

    fn begin_renewal(&mut self, id: LinkId) {
        let until = self.now + GREET_WITHIN;
        let Some(link) = self.get_mut(id).filter(|link| link.renewal.is_none()) else { return };
        link.renewal = Some(LinkRenewal { until, peer: link.peer, held: Vec::new(), held_bytes: 0, is_drained: false });
        link.writer.push(&mut link.out, LinkFrameKind::Renew, &[]);
        self.mark(id);
    }

    /// Each side sends one Renew, and the listener then one Drained, whatever the peer repeats.
    pub(super) fn on_renew(&mut self, id: LinkId) {
        self.begin_renewal(id);
        if let Some(PeerLink { target: None, renewal: Some(renewal), writer, out, .. }) = self.get_mut(id)
            && !std::mem::replace(&mut renewal.is_drained, true)
        {
            writer.push(out, LinkFrameKind::Drained, &[]);
            self.mark(id);
        }
    }

    pub(super) fn on_drained(&mut self, id: LinkId) {
        if !self.get(id).is_some_and(|link| link.target.is_some() && link.renewal.is_some()) {
            return;
        }
        self.disconnect(id);
        let link = self.get_mut(id).expect("just found");
        let fresh = PeerLink { pause: link.pause, ..PeerLink::new(link.addr, link.target, LinkStage::Resting) };
        *link = PeerLink { marked: link.marked, renewal: link.renewal.take(), ..fresh };
        self.mark(id);
    }
}
